"""A terminal obeys nothing in a log except its colours."""

import pytest

from zlayer.cli.replica.logs import for_terminal


@pytest.mark.parametrize(
    ("line", "shown"),
    [
        ("a\tü\n", "a\tü\n"),
        ("\x1b[2J\x1b[Ha\x1b]0;title\x07b\x1b]52;c;QQ==\x1b\\\x9bc\r\x1bc\n", "abcc\n"),
        ("\x1b[1;31merror\n", "\x1b[1;31merror\x1b[0m\n"),
    ],
)
def test_only_colours_pass(line, shown):
    assert for_terminal(line.encode()) == shown.encode()
