"""Any text is either a Caddyfile or a CaddyfileError, never another exception."""

import random

import pytest

from zlayer.convert.proxies.caddy import routes_of
from zlayer.convert.proxies.caddyfile import CaddyfileError, ImportSources, read_caddyfile, split_words

PIECES = (
    *("a.example", " ", "\n", "\r\n", "{", "}", '""', "``", "\\", "/x*", "*", "@m", "(s)", "import", "path", "not"),
    *("reverse_proxy", "app:80", "handle", "route", "respond", "redir", "header", "basic_auth", "remote_ip", "tls"),
)


@pytest.mark.long
def test_damaged_caddyfiles_are_read_or_refused() -> None:
    draw = random.Random(3)
    texts = [" ".join(draw.choices(PIECES, k=draw.randrange(2, 14))) for _ in range(20_000)]
    for text in ("a.example {\n{\n}\n}", "* \n { \n }", *texts):
        routes_of(text, {})


def test_imports_cannot_multiply_their_arguments_without_limit() -> None:
    snippets = "".join(f"(s{n}) {{\nimport s{n + 1} x{'{args[0]}' * 10}\n}}\n" for n in range(12))
    with pytest.raises(CaddyfileError, match="characters, imports included"):
        read_caddyfile(f"{snippets}(s12) {{\n}}\na.example {{\nimport s0 x\n}}\n", ImportSources())


def test_imported_files_count_even_if_they_have_only_comments() -> None:
    with pytest.raises(CaddyfileError, match="characters, imports included"):
        read_caddyfile("import big\n" * 5000, ImportSources(read=lambda _: "#" * (1 << 20)))


def test_a_long_caddyfile_is_not_taken_for_a_loop_of_imports() -> None:
    text = "(s) {\n" + "header a b\n" * 30 + "}\n" + "".join(f"a{n}.example {{\nimport s\n}}\n" for n in range(400))
    assert len(read_caddyfile(text, ImportSources())) == 400


def test_heredocs_end_at_their_marker() -> None:
    assert split_words("respond <<A\n  one\n\n    two\n  A 200") == ["respond", "one\n\n  two", "200"]
    assert split_words("respond <<A\nA") == ["respond", ""]
    with pytest.raises(CaddyfileError, match="heredoc that is not closed"):
        read_caddyfile("<<A\n" * 15_000, ImportSources())
