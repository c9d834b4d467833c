"""When a node's disk counts as broken."""

import asyncio
import errno
import threading
from pathlib import Path

import pytest

from zlayer.base.clock import SteadyClock
from zlayer.node.agent import disk_probe
from zlayer.node.agent.disk_health_core import DiskHealth, note_failure, note_success


def test_a_freeze_of_ten_seconds_each_minute_is_no_failure() -> None:
    health = DiskHealth()
    for _ in range(30):
        health = note_failure(health, 12.0, "late")
        assert (health.is_suspect, health.has_failed) == (True, False)
        health = note_success(health)


def test_a_failed_disk_needs_three_good_writes_in_a_row() -> None:
    health = note_success(note_success(note_failure(DiskHealth(), 30.0, "late")))
    assert note_success(note_success(note_failure(health, 5.0, "late"))).has_failed
    assert note_success(health) == DiskHealth()


@pytest.mark.parametrize(
    ("error", "problem"), [(errno.EIO, "fail: Broken"), (errno.EROFS, "fail: Broken"), (errno.ENOSPC, "")]
)
def test_only_errors_of_the_disk_count(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error, problem) -> None:
    def fail(_: Path) -> None:
        raise OSError(error, "Broken")

    monkeypatch.setattr(disk_probe, "_write_and_flush", fail)
    found = disk_probe.DiskProbe((tmp_path,), SteadyClock(), lambda: None)._write_all()
    assert found.removeprefix(f"writes to {tmp_path} ") == problem


async def test_a_write_that_hangs_is_reported_while_it_hangs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    is_thawed, changed = threading.Event(), asyncio.Event()
    probe = disk_probe.DiskProbe((tmp_path,), SteadyClock(), changed.set)
    wait = asyncio.wait
    monkeypatch.setattr(asyncio, "wait", lambda writes, timeout: wait(writes, timeout=timeout / 1000))
    waiting = asyncio.create_task(probe._await_write(asyncio.ensure_future(asyncio.to_thread(is_thawed.wait, 30))))
    async with asyncio.timeout(20):
        while not probe.problem:
            await changed.wait()
            changed.clear()
    assert probe.problem == f"writes to {tmp_path} do not finish"
    waiting.cancel()
    is_thawed.set()
