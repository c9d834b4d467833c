"""The progress line at a terminal."""

import io
import queue
import re
import sys
from types import SimpleNamespace

import pytest

from zlayer.cli.images import status_line
from zlayer.cli.images.status_line import StatusLine


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def test_a_line_replaces_the_last_one_and_is_erased_at_the_end(monkeypatch: pytest.MonkeyPatch) -> None:
    terminal = Terminal()
    monkeypatch.setattr(sys, "stderr", terminal)
    monkeypatch.setattr(status_line, "MIN_INTERVAL_S", 0.0)
    with StatusLine() as line:
        line.show("read 10 MiB")
        line.show("blob 1")
    assert terminal.getvalue() == "\rread 10 MiB\rblob 1     \r      \r"


def test_without_a_terminal_nothing_is_printed(capsys: pytest.CaptureFixture[str]) -> None:
    with StatusLine() as line:
        line.show("read 10 MiB")
    assert capsys.readouterr().err == ""


def test_a_log_gets_the_text_repeatedly_while_the_work_is_silent(monkeypatch: pytest.MonkeyPatch) -> None:
    lines: queue.Queue[str] = queue.Queue()
    monkeypatch.setattr(sys, "stderr", SimpleNamespace(isatty=lambda: False, write=lines.put, flush=lambda: None))
    monkeypatch.setattr(status_line, "LOG_INTERVAL_S", 0.002)
    line = StatusLine(is_logged=True)
    line.show("#7 RUN npm ci")
    with line:
        for _ in range(2):
            assert re.fullmatch(r"working   \d+ s  #7 RUN npm ci\n", lines.get(timeout=30))
