"""The fence: singletons run only while a server answers."""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest
from rig.waiting import wait_until

from zlayer.config import NodeLimits
from zlayer.node.agent import fence_watch
from zlayer.node.agent.fence import Fence
from zlayer.node.runtime import start_ticks

LIMITS = NodeLimits(fence_s=90.0)
QUICK = NodeLimits(fence_s=0.2, fence_grace_s=0.1)


def sleeper() -> "subprocess.Popen[bytes]":
    return subprocess.Popen([sys.executable, "-S", "-c", "import time; time.sleep(60)"])


def test_the_fence_is_open_while_servers_answer(tmp_path: Path) -> None:
    now, changes = [1000.0], []
    fence = Fence(tmp_path / "fence.json", LIMITS, lambda: changes.append(fence.is_closed), lambda: now[0])
    assert fence.is_closed  # no server has answered yet
    fence.record_answer(1000.0)
    now[0] = 1089.0
    fence.report_change()
    assert not fence.is_closed
    now[0] = 1090.0
    fence.report_change()
    fence.report_change()
    fence.record_answer(1090.0)
    assert changes == [False, True, False]


def test_a_new_process_continues_from_the_last_answer_of_the_previous_one(tmp_path: Path) -> None:
    now, child = [1000.0], sleeper()
    try:
        before = Fence(tmp_path / "fence.json", LIMITS, now=lambda: now[0])
        before.record_answer(1000.0)
        before.guard([child.pid])
        now[0] = 1089.0
        assert not Fence(tmp_path / "fence.json", LIMITS, now=lambda: now[0]).is_closed
        now[0] = 1091.0
        assert Fence(tmp_path / "fence.json", LIMITS, now=lambda: now[0]).is_closed
        before.guard([])  # its watcher exits
    finally:
        child.kill()
        child.wait()


def test_a_singleton_is_killed_even_if_the_control_process_hangs(tmp_path: Path) -> None:
    child = sleeper()
    try:
        fence = Fence(tmp_path / "fence.json", QUICK)
        fence.record_answer(fence.now())
        fence.guard([child.pid])
        assert child.wait(10.0) == -signal.SIGKILL
        fence.guard([])
    finally:
        child.kill()
        child.wait()


def test_a_process_with_a_reused_pid_is_not_killed() -> None:
    child = sleeper()
    try:
        ticks = start_ticks(child.pid)
        assert ticks is not None
        fence_watch.kill(child.pid, ticks + 1)
        time.sleep(0.05)
        assert child.poll() is None
        fence_watch.kill(child.pid, ticks)
        assert child.wait(10.0) == -signal.SIGKILL
        fence_watch.kill(child.pid, ticks)  # the process does not exist any more: nothing happens
    finally:
        child.kill()
        child.wait()


def test_a_second_control_process_starts_no_second_watcher(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    child, started, spawn = sleeper(), [], os.posix_spawn

    def count(*args: Any, **more: Any) -> int:
        started.append(spawn(*args, **more))
        return started[-1]

    monkeypatch.setattr(os, "posix_spawn", count)
    try:
        first = Fence(tmp_path / "fence.json", LIMITS)
        first.record_answer(first.now())
        first.guard([child.pid])
        second = Fence(tmp_path / "fence.json", LIMITS)  # as after a restart of the control process
        wait_until(lambda: second.is_watched, "the watcher")
        second.guard([child.pid])
        assert len(started) == 1
        second.guard([])
        assert os.waitpid(started[0], 0)[1] == 0  # the watcher exits, since no process is listed
    finally:
        child.kill()
        child.wait()
