"""Finds a text in a log file without an index: searches blocks as bytes, and parses only the records that may match."""

import re
import time
from collections.abc import Iterator
from typing import BinaryIO

from zlayer.node.runtime.logs.log_records import LineJoiner, parse_record
from zlayer.node.runtime.protocol import LogLine

BLOCK_BYTES = 256 * 1024
_find_partial = re.compile(rb"P(?<=std(?:out|err) P) ").search  # a rare first letter makes the search fast


def search_log(file: BinaryIO, text: str, joiner: LineJoiner, deadline: float) -> Iterator[LogLine]:
    """Yield the lines that contain `text` in any letter case. Raises TimeoutError at the monotonic `deadline`."""
    text = text.lower()
    return (line for line in _read_candidates(file, text, joiner, deadline) if text in line.text.lower())


def _read_candidates(file: BinaryIO, text: str, joiner: LineJoiner, deadline: float) -> Iterator[LogLine]:
    """Yield the lines whose record has the text, and all that span several records."""
    find_text = re.compile(b"".join(map(_in_both_cases, text))).search
    while block := file.read(BLOCK_BYTES) + file.readline(BLOCK_BYTES):
        if time.monotonic() > deadline:
            raise TimeoutError
        lowered, at, text_at, partial_at = block.lower(), 0, -1, -1
        while True:
            if not joiner.has_partial:
                if text_at < at:
                    text_at = match.start() if (match := find_text(lowered, at)) else len(block)
                if partial_at < at:
                    partial_at = match.start() if (match := _find_partial(block, at)) else len(block)
                at = block.rfind(b"\n", 0, min(text_at, partial_at)) + 1
            if (end := block.find(b"\n", at)) < 0:
                break
            if (record := parse_record(block[at:end])) is not None and (line := joiner.add(record)) is not None:
                yield line
            at = end + 1
    yield from joiner.unfinished()


def _in_both_cases(letter: str) -> bytes:
    """`bytes.lower` changes only ASCII."""
    forms = {re.escape(form.encode(errors="replace").lower()) for form in (letter, letter.upper())}
    return b"(?:%s)" % b"|".join(sorted(forms))
