"""Stands in for the caller's terminal: output goes to the run's log, and each read of the input is a question.

So every question of `zlayer ship` reaches the caller, without a list of them.
"""

import contextlib
import io
import re
import sys
import threading
from collections.abc import Callable, Iterator
from typing import Any

from zlayer.base.redact import without_controls
from zlayer.errors import ZlayerError
from zlayer.model.repos.job import Ask, Message, Output

SEND_EVERY_S = 0.2
WARNING = "warning: "
_MAX_WARNINGS = 10
_MAX_WARNING_CHARS = 300
_MAX_LINE_CHARS = 4000
_YES_NO = re.compile(r"\[[yY]/[nN]\]:$")  # as click.confirm ends its prompt


class Terminal:
    """`rewrite`: gets each line before it leaves the job."""

    def __init__(self, send: Callable[[Message], str], rewrite: Callable[[str], str], *, can_answer: bool) -> None:
        self._send, self._rewrite = send, rewrite
        self.can_answer = can_answer
        self.warnings: dict[str, None] = {}  # in their order, each once
        self._unsent = b""
        self._buffer_lock, self._send_lock = threading.Lock(), threading.RLock()

    @contextlib.contextmanager
    def attached(self) -> Iterator[None]:
        """Replace the standard streams during the block."""
        before, has_ended = (sys.stdin, sys.stdout, sys.stderr), threading.Event()
        output = io.TextIOWrapper(_Writer(self), encoding="utf-8", errors="replace", write_through=True)  # type: ignore[type-var]
        sys.stdin, sys.stdout, sys.stderr = _Reader(self), output, output
        sender = threading.Thread(target=self._keep_sending, args=(has_ended,), name="output", daemon=True)
        sender.start()
        try:
            yield
        finally:
            sys.stdin, sys.stdout, sys.stderr = before
            has_ended.set()
            self.send_lines()

    def write(self, data: bytes) -> None:
        """Take output."""
        with self._buffer_lock:
            self._unsent += data

    def send_lines(self) -> None:
        """Send the complete lines. The rest may become a question."""
        with self._send_lock:
            with self._buffer_lock:
                complete, end, self._unsent = self._unsent.rpartition(b"\n")
            lines = [self._clean(line) for line in complete.split(b"\n")] if end else []
            for line in lines:
                if line.startswith(WARNING) and len(self.warnings) < _MAX_WARNINGS:
                    self.warnings[line.removeprefix(WARNING)[:_MAX_WARNING_CHARS]] = None
            if lines:
                self._send(Output(text="\n".join(lines) + "\n"))

    def ask(self) -> str:
        """Return the answer to the incomplete line, which the log then gets together with it."""
        with self._send_lock:
            self.send_lines()
            with self._buffer_lock:
                question, self._unsent = self._clean(self._unsent).strip(), b""
            answer = self._send(Ask(text=question, is_yes_no=bool(_YES_NO.search(question))))
            self.write(f"{question} {answer}\n".encode())
        return answer

    def _clean(self, line: bytes) -> str:
        return without_controls(self._rewrite(line.decode(errors="replace")))[:_MAX_LINE_CHARS]

    def _keep_sending(self, has_ended: threading.Event) -> None:
        with contextlib.suppress(ZlayerError):  # the run has ended, and the main thread notices that, too
            while not has_ended.wait(SEND_EVERY_S):
                self.send_lines()


class _Writer(io.RawIOBase):
    def __init__(self, terminal: Terminal) -> None:
        self._terminal = terminal

    def writable(self) -> bool:
        return True

    def write(self, data: Any, /) -> int:
        self._terminal.write(bytes(data))
        return len(data)


class _Reader(io.StringIO):
    def __init__(self, terminal: Terminal) -> None:
        super().__init__()
        self._terminal = terminal

    def isatty(self) -> bool:
        return self._terminal.can_answer

    def readline(self, _size: int = -1, /) -> str:  # type: ignore[override]
        return f"{self._terminal.ask()}\n" if self._terminal.can_answer else ""
