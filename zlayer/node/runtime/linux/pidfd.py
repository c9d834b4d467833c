"""Processes that are not our children: held by pidfd, and distinguished from a reused pid by their start time
(pidfd_open(2))."""

import asyncio
import contextlib
import os
import signal
from collections.abc import Callable
from pathlib import Path

import msgspec

from zlayer.base import system_calls
from zlayer.base.files import read_small_file
from zlayer.base.pids import open_pid


class ProcessRef(msgspec.Struct, frozen=True):
    """Identifies a process across restarts of the control process: a pid is reused, the pair (pid, start time) is
    not."""

    pid: int
    start_ticks: int  # clock ticks since boot, proc_pid_stat(5) field 22


def start_ticks(pid: int) -> int | None:
    """Return the process's start time in clock ticks since boot; None if there is no such process."""
    try:
        stat = read_small_file(f"/proc/{pid}/stat")
    except (FileNotFoundError, ProcessLookupError):
        return None
    return int(stat[stat.rindex(b")") + 2 :].split()[19])  # the process name in parentheses may contain any character


def is_alive(ref: ProcessRef) -> bool:
    """Whether this process exists and is not a zombie."""
    try:
        stat = read_small_file(f"/proc/{ref.pid}/stat")
    except (FileNotFoundError, ProcessLookupError):
        return False
    fields = stat[stat.rindex(b")") + 2 :].split()
    return int(fields[19]) == ref.start_ticks and fields[0] not in (b"Z", b"X")


def name_and_parent(pid: int) -> tuple[str, int]:
    """Return the process's name and its parent's pid; ("", 0) if the process does not exist."""
    try:
        stat = read_small_file(f"/proc/{pid}/stat")
    except (FileNotFoundError, ProcessLookupError):
        return "", 0
    end = stat.rindex(b")")
    return stat[stat.index(b"(") + 1 : end].decode(errors="replace"), int(stat[end + 2 :].split()[1])


def program_id(pid: int) -> tuple[int, int] | None:
    """Return device and inode of the program that the process runs; None if the process does not exist."""
    try:
        status = Path(f"/proc/{pid}/exe").stat()
    except (FileNotFoundError, ProcessLookupError):
        return None
    return status.st_dev, status.st_ino


def find_process(pid: int) -> ProcessRef | None:
    """Return a reference to the process with this pid; None if no such process exists."""
    ticks = start_ticks(pid)
    return None if ticks is None else ProcessRef(pid, ticks)


def open_process(ref: ProcessRef) -> int | None:
    """Return a pidfd of this process, which the caller closes; None if it has exited, even if its pid was reused."""
    try:
        descriptor = open_pid(ref.pid)
    except ProcessLookupError:
        return None
    if start_ticks(ref.pid) != ref.start_ticks:  # checked after opening: a pidfd always refers to the same process
        os.close(descriptor)
        return None
    return descriptor


def send(descriptor: int, number: int) -> bool:
    """Send a signal by pidfd. Return False if the process has exited."""
    try:
        system_calls.pidfd_send_signal(descriptor, number)
    except ProcessLookupError:
        return False
    return True


class EndWatch:
    """Calls back once in the event loop when the process exits, or soon if it has already exited. `close` it after
    use."""

    def __init__(self, ref: ProcessRef, callback: Callable[[], None]) -> None:
        self._callback = callback
        self._loop = asyncio.get_running_loop()
        self._descriptor = open_process(ref)
        if self._descriptor is None:
            self._loop.call_soon(callback)
        else:
            self._loop.add_reader(self._descriptor, self._ended)

    def close(self) -> None:
        if self._descriptor is not None:
            self._loop.remove_reader(self._descriptor)
            os.close(self._descriptor)
            self._descriptor = None

    def _ended(self) -> None:
        self.close()
        self._callback()


async def wait_for_end(descriptor: int) -> None:
    """Return when the process behind the pidfd has exited. The pidfd becomes readable then, for zombies too."""
    loop = asyncio.get_running_loop()
    has_ended: asyncio.Future[None] = loop.create_future()

    def readable() -> None:
        loop.remove_reader(descriptor)
        if not has_ended.done():
            has_ended.set_result(None)

    loop.add_reader(descriptor, readable)
    try:
        await has_ended
    finally:
        loop.remove_reader(descriptor)


async def has_ended_within(ref: ProcessRef, timeout_s: float) -> bool:
    """Whether the process exits within the time."""
    descriptor = open_process(ref)
    if descriptor is None:
        return True
    try:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await wait_for_end(descriptor)
                return True
        return False
    finally:
        os.close(descriptor)


async def kill(ref: ProcessRef, timeout_s: float) -> bool:
    """Send KILL and wait. Return False if the process has not exited in time."""
    descriptor = open_process(ref)
    if descriptor is None:
        return True
    try:
        send(descriptor, signal.SIGKILL)
    finally:
        os.close(descriptor)
    return await has_ended_within(ref, timeout_s)
