"""Turns the records of a container's log into lines with distinct times. Pure.

Unlike `LineJoiner`, it keeps nanoseconds, and its state can be stored: a restart continues within a line.
"""

from datetime import datetime
from functools import lru_cache
from typing import TypeAlias

import msgspec

LINE_BYTES = 64 * 1024  # a longer line is sent in parts; Loki refuses lines above 256 KB
_SAME_READ_NS = 1_000_000
_NO_HEAD = b"\n"  # no record starts with it

Line: TypeAlias = tuple[int, str, bytes]  # Unix nanoseconds, `stdout` or `stderr`, text in any encoding
_STREAMS = {b"stdout": "stdout", b"stderr": "stderr"}


class LineState(msgspec.Struct, frozen=True):
    """What earlier records leave for the next ones."""

    last_ns: int = 0  # time of the last line
    begun: dict[str, bytes] = {}  # by stream: the text after its last newline


def parse_lines(records: list[bytes], state: LineState, since_ns: int) -> tuple[list[Line], LineState]:
    """Return the lines that the records complete, without damaged records and those before `since_ns`.

    All lines of one write have the same time in the file. Each gets a nanosecond more than the one before: receivers
    sort by time, and Loki drops a line that repeats time and text. A repeated call gives the same times.
    """
    lines: list[Line] = []
    last_ns, begun = state.last_ns, dict(state.begun)
    # Of the last record, if that was a whole line: the bytes before its text, and those around the fraction of its time
    head, second, after_fraction = _NO_HEAD, _NO_HEAD, b""
    head_bytes, second_ns, stream = 0, 0, ""
    for record in records:
        if record.startswith(head):  # most lines of a flood: conmon has read them together
            last_ns += 1
            lines.append((last_ns, stream, record[head_bytes:]))
            continue
        fraction = record[20:29]
        if record.startswith(second) and record.startswith(after_fraction, 29) and fraction.isdigit():
            stamp_ns = second_ns + int(fraction)  # the other lines of a flood differ only in this part of their head
            if stamp_ns >= since_ns:
                last_ns = last_ns + 1 if 0 <= last_ns - stamp_ns < _SAME_READ_NS else stamp_ns
                lines.append((last_ns, stream, record[head_bytes:]))
                head = record[:head_bytes]
            continue
        head, second, parts = _NO_HEAD, _NO_HEAD, record.split(b" ", 3)
        if len(parts) != 4 or not (stream := _STREAMS.get(parts[1], "")):
            continue
        stamp, _, tag, text = parts
        if (stamp_ns := _nanoseconds(stamp)) < since_ns:
            continue
        last_ns = last_ns + 1 if 0 <= last_ns - stamp_ns < _SAME_READ_NS else stamp_ns
        if tag == b"F":
            head_bytes = len(record) - len(text)
            head, second, after_fraction = record[:head_bytes], record[:20], record[29:head_bytes]
            second_ns = stamp_ns - stamp_ns % 10**9
        if begun:
            text = begun.pop(stream, b"") + text
        if tag == b"P" and len(text) < LINE_BYTES:
            begun[stream] = text
        else:
            lines.append((last_ns, stream, text))
    return lines, LineState(last_ns, begun)


def finish_lines(state: LineState) -> tuple[list[Line], LineState]:
    """Return the lines that lack their newline."""
    begun = enumerate(state.begun.items(), state.last_ns + 1)
    lines = [(at_ns, stream, text) for at_ns, (stream, text) in begun]
    return lines, LineState(state.last_ns + len(lines))


def _nanoseconds(stamp: bytes) -> int:
    """Parse a time as conmon writes it, 2026-11-23T22:40:00.123456789+00:00. Return -1 for other bytes."""
    fraction = stamp[20:29]
    seconds = _whole_seconds(stamp[:19] + stamp[29:]) if fraction.isdigit() else -1
    return seconds * 10**9 + int(fraction) if seconds >= 0 else -1


@lru_cache(maxsize=64)
def _whole_seconds(stamp: bytes) -> int:
    try:
        seconds = int(datetime.fromisoformat(stamp.decode("ascii")).timestamp())
    except ValueError:
        return -1
    return seconds if seconds < 2**33 else -1  # OTLP has 64 bits for nanoseconds
