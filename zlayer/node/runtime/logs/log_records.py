"""The format of conmon's `k8s-file` log: `TIME STREAM TAG text`, with TAG `F` for a full line and `P` for a partial
one.

Pure. conmon reads its pipes in chunks of 8 KiB, so a longer line, or one written in several steps, becomes several
records.
"""

from datetime import UTC, datetime
from functools import lru_cache

from zlayer.node.runtime.protocol import LogLine


def parse_record(line: bytes) -> LogLine | None:
    """Parse one record without its newline; None for invalid bytes (a write that a crash cut off)."""
    parts = line.split(b" ", 3)
    if len(parts) != 4 or parts[1] not in (b"stdout", b"stderr") or parts[2] not in (b"F", b"P"):
        return None
    at = _seconds(parts[0])
    if at is None:
        return None
    return LogLine(at, parts[1].decode(), parts[3].decode("utf-8", errors="replace"), parts[2] == b"P")


def format_record(at: float, stream: str, text: str) -> bytes:
    """Return one full line in the format that `parse_record` reads."""
    seconds, nanoseconds = divmod(int(at * 1e9), 10**9)
    stamp = datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%S")
    return f"{stamp}.{nanoseconds:09d}+00:00 {stream} F {text}\n".encode()


class LineJoiner:
    """Joins partial records into lines, separately for each stream. A line longer than `line_bytes` is returned in
    parts.

    A line has the time of its first part.
    """

    def __init__(self, line_bytes: int) -> None:
        self._line_bytes = line_bytes
        self._partial: dict[str, LogLine] = {}

    @property
    def has_partial(self) -> bool:
        """Whether a line is incomplete."""
        return bool(self._partial)

    def add(self, record: LogLine) -> LogLine | None:
        """Return the line that this record completes; None if the line is still incomplete."""
        partial = self._partial.pop(record.stream, None)
        if partial is not None:
            record = LogLine(partial.at, record.stream, partial.text + record.text, record.partial)
        if record.partial and len(record.text) < self._line_bytes:
            self._partial[record.stream] = record
            return None
        return record

    def unfinished(self) -> list[LogLine]:
        """Return the incomplete lines, and forget them."""
        partial = list(self._partial.values())
        self._partial.clear()
        return partial


def _seconds(stamp: bytes) -> float | None:
    """Parse an RFC 3339 time with nanoseconds, as conmon writes it: 2026-11-23T22:40:00.123456789+00:00."""
    if len(stamp) < 30 or stamp[19:20] != b"." or not stamp[20:29].isdigit():
        return None
    seconds = _whole_seconds(stamp[:19] + stamp[29:])
    return None if seconds is None else seconds + int(stamp[20:29]) / 1e9


@lru_cache(maxsize=64)
def _whole_seconds(stamp: bytes) -> float | None:
    """Cached: in a burst, thousands of lines have the same second."""
    try:
        return datetime.fromisoformat(stamp.decode("ascii")).timestamp()
    except ValueError:
        return None
