"""A progress line at a terminal, which is erased at the end. Without a terminal, quick work prints nothing."""

import contextlib
import shutil
import sys
import threading
import time
from types import TracebackType
from typing import Self

MIN_INTERVAL_S = 0.1
LOG_INTERVAL_S = 20.0
MAX_LOGGED_CHARS = 200


class StatusLine:
    """Use as a context manager, which erases the line at the end."""

    def __init__(self, *, is_logged: bool = False) -> None:
        """`is_logged`: without a terminal, print the text as a line each LOG_INTERVAL_S, also if it stays the same. CI
        services and agents end commands that are silent for long."""
        self._is_shown = sys.stderr.isatty()
        self._logger = threading.Thread(target=self._log, daemon=True) if is_logged and not self._is_shown else None
        self._has_ended = threading.Event()
        self._text = ""
        self._shown_at = 0.0
        self._width = 0

    def __enter__(self) -> Self:
        if self._logger is not None:
            self._logger.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._has_ended.set()
        if self._logger is not None:
            self._logger.join(LOG_INTERVAL_S)
        self.clear()

    def clear(self) -> None:
        """Erase the line, so that other output can follow."""
        self._text = ""
        if self._width:
            self._write("")

    def show(self, text: str, *, is_last: bool = False) -> None:
        """Replace the line: at most once per MIN_INTERVAL_S, unless no other text will follow."""
        self._text, now = text, time.monotonic()
        if self._is_shown and (is_last or now - self._shown_at >= MIN_INTERVAL_S):
            self._shown_at = now
            self._write(text[: shutil.get_terminal_size().columns - 1])  # a line that wraps cannot be erased

    def _log(self) -> None:
        started_at = time.monotonic()
        with contextlib.suppress(OSError):  # the reader has closed the pipe
            while not self._has_ended.wait(LOG_INTERVAL_S):
                line = f"working   {time.monotonic() - started_at:.0f} s  {self._text[:MAX_LOGGED_CHARS]}"
                sys.stderr.write(f"{line.rstrip()}\n")
                sys.stderr.flush()

    def _write(self, text: str) -> None:
        blanks = " " * (self._width - len(text))
        sys.stderr.write(f"\r{text}{blanks}" if text else f"\r{blanks}\r")
        sys.stderr.flush()
        self._width = len(text)
