"""When zlayer's own work yields the disk, and which processes the kernel kills first."""

import asyncio
from pathlib import Path

import pytest

from zlayer.base import disk_guard, process
from zlayer.base.disk_guard import Demand, DiskGuard
from zlayer.base.disk_space import DiskSpace, limit_log_bytes
from zlayer.base.files import read_small_file
from zlayer.errors import ConflictError

MIB = 1 << 20


class Disk:
    """A disk of 1000 MiB and 1000 inodes, with a cache."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *, free_mib: int, cached_mib: int = 0) -> None:
        self.free_mib, self.cached_mib, self.free_inodes = free_mib, cached_mib, 1000
        self.guard = DiskGuard(Path("/data"), self._make_room)
        monkeypatch.setattr(disk_guard, "read_disk_space", lambda _: self.read())

    def read(self) -> DiskSpace:
        free_bytes = self.free_mib * MIB
        return DiskSpace(total_bytes=1000 * MIB, free_bytes=free_bytes, total_inodes=1000, free_inodes=self.free_inodes)

    async def _make_room(self, need_bytes: int) -> None:
        while self.cached_mib and self.read().usable_bytes < need_bytes:
            self.cached_mib, self.free_mib = self.cached_mib - 1, self.free_mib + 1


async def test_the_cache_is_freed_before_work_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    disk = Disk(monkeypatch, free_mib=100, cached_mib=100)
    await disk.guard.admit(Demand("the push", 80 * MIB))
    assert disk.cached_mib == 70
    with pytest.raises(ConflictError, match="the push was not done: it needs about 151 MiB"):
        await disk.guard.admit(Demand("the push", 151 * MIB))


async def test_urgent_work_may_use_the_reserve(monkeypatch: pytest.MonkeyPatch) -> None:
    await Disk(monkeypatch, free_mib=40).guard.admit(Demand("the restore", 30 * MIB, is_urgent=True))


@pytest.mark.parametrize(("scarce", "need"), [("free_mib", "more than 11 MiB"), ("free_inodes", "more inodes")])
async def test_work_is_stopped_at_the_reserve(monkeypatch: pytest.MonkeyPatch, scarce: str, need: str) -> None:
    disk = Disk(monkeypatch, free_mib=60)
    with pytest.raises(ConflictError, match=f"the pull was not done: it needs {need}"):
        async with disk.guard.guarding(Demand("the pull")):
            await asyncio.sleep(0)
            setattr(disk, scarce, 49)
            await asyncio.Event().wait()


async def test_a_timeout_of_the_work_stays_one(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(TimeoutError):
        async with Disk(monkeypatch, free_mib=900).guard.guarding(Demand("the pull")), asyncio.timeout(0):
            await asyncio.Event().wait()


def test_a_disk_without_inodes_is_full_unless_it_counts_none() -> None:
    assert "inodes" in DiskSpace(total_bytes=MIB, free_bytes=MIB, total_inodes=100, free_inodes=1).describe_shortage()
    assert not DiskSpace(total_bytes=MIB, free_bytes=MIB).describe_shortage()


def test_a_log_gets_a_share_of_a_small_disk(tmp_path: Path) -> None:
    log = tmp_path / "not yet" / "access.log"
    assert (limit_log_bytes(log, MIB, 1.0), limit_log_bytes(log, MIB, 1e-15)) == (MIB, 64 << 10)


@pytest.mark.parametrize("is_vital", [False, True])
async def test_a_child_is_killed_first_unless_it_is_vital(is_vital: bool) -> None:
    child = process.Child(["sleep", "60"], is_vital=is_vital)
    score = read_small_file(f"/proc/{child.pid}/oom_score_adj")
    await process.stop_process_group(child)
    assert score == (read_small_file("/proc/self/oom_score_adj") if is_vital else b"1000\n")
