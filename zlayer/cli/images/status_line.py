"""A progress line at a terminal, which is erased at the end. Without a terminal, nothing is printed."""

import shutil
import sys
import time
from types import TracebackType
from typing import Self

MIN_INTERVAL_S = 0.1


class StatusLine:
    """Use as a context manager, which erases the line at the end."""

    def __init__(self) -> None:
        self._is_shown = sys.stderr.isatty()
        self._shown_at = 0.0
        self._width = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.clear()

    def clear(self) -> None:
        """Erase the line, so that other output can follow."""
        if self._width:
            self._write("")

    def show(self, text: str, *, is_last: bool = False) -> None:
        """Replace the line: at most once per MIN_INTERVAL_S, unless no other text will follow."""
        now = time.monotonic()
        if self._is_shown and (is_last or now - self._shown_at >= MIN_INTERVAL_S):
            self._shown_at = now
            self._write(text[: shutil.get_terminal_size().columns - 1])  # a line that wraps cannot be erased

    def _write(self, text: str) -> None:
        blanks = " " * (self._width - len(text))
        sys.stderr.write(f"\r{text}{blanks}" if text else f"\r{blanks}\r")
        sys.stderr.flush()
        self._width = len(text)
