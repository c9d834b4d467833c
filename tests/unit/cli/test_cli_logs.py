from collections.abc import Iterator
from typing import Any

import pytest

from zlayer.cli.replica.logs import ServiceColours, for_terminal
from zlayer.client.logs import follow_logs

LINES = [b"web.2 | 2026-12-21T05:00:02.000Z two\n", b"web.1 | 2026-12-21T05:00:01.000Z one\n"]


class Streams:
    """A server that ends its first stream without an error, so that the client reconnects."""

    def __init__(self, *streams: list[bytes]) -> None:
        self._streams = iter(streams)

    def raw(self, _method: str, _path: str) -> bytes:
        return b""

    def lines(self, _path: str, **_query: Any) -> Iterator[bytes]:
        yield from next(self._streams)


class SlowStart:
    """A server that restarts after its first line, and delays the next request for five seconds."""

    def __init__(self) -> None:
        self.now, self.requested_from = 100.0, 0.0
        self._wait_s = 0.0

    def raw(self, _method: str, _path: str) -> bytes:
        self.now, self._wait_s = self.now + self._wait_s, 0.0
        return b""

    def lines(self, _path: str, *, since_s: float | None, **_query: Any) -> Iterator[bytes]:
        self.raw("", "")
        if since_s is not None:
            self.requested_from = self.now - since_s
            return
        yield LINES[0]
        self._wait_s = 5.0


def test_lines_of_several_replicas_keep_their_order_after_a_reconnect() -> None:
    older, newer = b"web.1 | 2026-12-21T05:00:00.000Z zero\n", b"web.1 | 2026-12-21T05:00:03.000Z three\n"
    over = iter([False, True])
    client: Any = Streams(LINES, [older, *LINES, newer])
    lines = follow_logs(client, "/logs", 10, None, is_over=lambda: next(over))
    assert list(lines) == [*LINES, newer]  # older lines, which the first request did not include, are left out


def test_no_line_is_lost_when_the_server_takes_long_to_start() -> None:
    over = iter([False, True])
    client: Any = SlowStart()
    options = {"is_over": lambda: next(over), "now": lambda: client.now}
    assert list(follow_logs(client, "/logs", 1, None, **options)) == LINES[:1]
    assert 0 < client.requested_from < 100.0  # the time at which the line was read


def test_each_service_has_its_own_colour() -> None:
    colours = ServiceColours()
    web, again, api = (colours.colour(line) for line in (b"web.1 | a | b\n", b"web.2 | c\n", b"api.1 | d\n"))
    assert web.endswith(b"web.1 |\x1b[0m a | b\n")
    assert web[:5] == again[:5] != api[:5]
    assert colours.colour(b"no name\n") == b"no name\n"


@pytest.mark.parametrize(
    ("line", "shown"),
    [
        ("a\tü\n", "a\tü\n"),
        ("\x1b[2J\x1b[Ha\x1b]0;title\x07b\x1b]52;c;QQ==\x1b\\\x9bc\r\x1bc\n", "abcc\n"),
        ("\x1b[1;31merror\n", "\x1b[1;31merror\x1b[0m\n"),
    ],
)
def test_a_terminal_obeys_nothing_in_a_log_except_its_colours(line, shown):
    assert for_terminal(line.encode()) == shown.encode()
