"""Notices a build that waits for the CPU, because the services of its node use all of it."""

import contextlib
from pathlib import Path

import msgspec

WINDOW_S = 20.0
SAMPLE_EVERY_S = 4.0  # a sample reads several files for each process, on the cores of the services
LEAST_SHARE = 0.05  # of one core
TICKS_PER_S = 100  # USER_HZ, the unit of /proc/PID/stat on x86-64 and arm64


class CpuSample(msgspec.Struct, frozen=True):
    """The processes of a build at one moment."""

    at: float  # monotonic
    used_s: float  # CPU time so far
    is_runnable: bool  # a thread runs, or waits for a CPU


class Starvation:
    """Judges the samples of one program, a window at a time. A build that downloads or sleeps is not starved."""

    def __init__(self) -> None:
        self._window: list[CpuSample] = []
        self.share: float | None = None  # of one core in the last window, if the build was starved; else None

    def is_due(self, now: float) -> bool:
        """Return whether it is time for the next sample."""
        return not self._window or now - self._window[-1].at >= SAMPLE_EVERY_S

    def add(self, sample: CpuSample) -> None:
        """Add a sample, and update `share` if it completes a window."""
        self._window.append(sample)
        first = self._window[0]
        if sample.at - first.at >= WINDOW_S:
            share = max(0.0, sample.used_s - first.used_s) / (sample.at - first.at)
            is_waiting = sum(other.is_runnable for other in self._window) > len(self._window) / 2
            self.share = share if is_waiting and share < LEAST_SHARE else None
            self._window = [sample]


def sample_cpu(members: Path, now: float, proc: Path = Path("/proc")) -> CpuSample:
    """Return a sample of the processes in the file `members`, a cgroup.procs. See proc_pid_stat(5) for the fields."""
    ticks, is_runnable = 0, False
    for pid in members.read_text().split():
        with contextlib.suppress(OSError):  # the process has exited
            ticks += sum(map(int, _fields(proc / pid)[11:15]))  # its own times, and those of its exited children
            is_runnable = is_runnable or any(_fields(task)[0] == b"R" for task in (proc / pid / "task").iterdir())
    return CpuSample(now, ticks / TICKS_PER_S, is_runnable)


def _fields(folder: Path) -> list[bytes]:
    """Return the fields after the program's name, which may contain any character."""
    return (folder / "stat").read_bytes().rpartition(b")")[2].split()
