"""Tests the node's disks by writing and flushing a small file. A hung disk blocks only the probe's own thread."""

import asyncio
import errno
import logging
import os
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from zlayer.base.clock import Clock, round_to_second
from zlayer.node.agent.disk_health_core import DEADLINE_S, DiskHealth, note_failure, note_success

log = logging.getLogger(__name__)

EVERY_S = 5.0
TICK_S = 1.0
FILE_NAME = ".disk-probe"
# A full disk has its own report, and a missing folder is no fault of the disk
_NO_FAULTS = (errno.ENOSPC, errno.EDQUOT, errno.ENOENT, errno.EMFILE, errno.ENFILE, errno.ENOMEM)


class DiskProbe:
    """The loop that tests the disks of some folders."""

    def __init__(self, folders: Sequence[Path], clock: Clock, on_change: Callable[[], None]) -> None:
        """Of `folders` on the same disk, only the first one gets a file. `on_change`: one of the properties has
        changed."""
        self._folders = folders
        self._clock = clock
        self._on_change = on_change
        self._health = DiskHealth()
        self._tested = folders[0]  # the folder of the newest write

    @property
    def problem(self) -> str:
        """Why the disk counts as broken; empty: it does not."""
        return self._health.why if self._health.has_failed else ""

    @property
    def is_suspect(self) -> bool:
        """Whether the last write has failed or is late."""
        return self._health.is_suspect

    @property
    def is_recovering(self) -> bool:
        """Whether the disk still counts as broken, although the last write has succeeded."""
        return self._health.is_recovering

    async def turn(self) -> None:
        """Test the disks regularly, until cancelled."""
        thread = ThreadPoolExecutor(1, "disk probe")  # the shared threads may all wait for a hung disk
        try:
            while True:
                await self._clock.sleep(round_to_second(EVERY_S))
                await self._await_write(asyncio.get_running_loop().run_in_executor(thread, self._write_all))
        finally:
            thread.shutdown(wait=False)

    async def _await_write(self, write: asyncio.Future[str]) -> None:
        """Wait without a limit, because a second write would hang like the first one. The wait itself is reported."""
        waited_s = 0.0
        while not (await asyncio.wait((write,), timeout=TICK_S))[0]:
            waited_s += TICK_S
            if waited_s >= DEADLINE_S:
                passed_s = waited_s if waited_s == DEADLINE_S else TICK_S
                self._note(note_failure(self._health, passed_s, f"writes to {self._tested} do not finish"))
        if error := write.result():
            self._note(note_failure(self._health, EVERY_S, error))
        elif waited_s < DEADLINE_S:
            self._note(note_success(self._health))

    def _note(self, health: DiskHealth) -> None:
        before, self._health = (self.problem, self.is_suspect, self.is_recovering), health
        if before != (self.problem, self.is_suspect, self.is_recovering):
            why = "a write has succeeded" if health.is_recovering else health.why
            log.warning("disk changed", extra={"why": why or "it works again"})
            self._on_change()

    def _write_all(self) -> str:
        """Return the first error; empty: all disks work."""
        devices: set[int] = set()
        for folder in self._folders:
            self._tested = folder
            try:
                if (device := folder.stat().st_dev) not in devices:
                    devices.add(device)
                    _write_and_flush(folder / FILE_NAME)
            except OSError as exc:
                if exc.errno not in _NO_FAULTS:
                    return f"writes to {folder} fail: {exc.strerror}"
        return ""


def _write_and_flush(path: Path) -> None:
    """Overwrite the file in place: without a new size, fdatasync(2) need not wait for the file system's journal."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
    try:
        os.write(descriptor, b"zlayer tests the disk with this file\n")
        os.fdatasync(descriptor)
    finally:
        os.close(descriptor)
