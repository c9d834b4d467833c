"""The CPU time and the processes of one platform: its daemons, everything that they start, and its containers."""

import contextlib
import os
import resource
from collections.abc import Iterator
from pathlib import Path

from rig.namespaces import Namespaces

from benchmarks.children import wait_until

_ROOT = Path("/sys/fs/cgroup")
_HIERARCHY = _ROOT / "cpuacct" if (_ROOT / "cpuacct").exists() else _ROOT  # cgroup v1, or v2


class Meter:
    """Counts by control groups, which also keep the time of processes that have exited."""

    def __init__(self, tag: str) -> None:
        """`tag` names the group that has the platform's containers."""
        self._containers, self._daemons = _HIERARCHY / tag, _HIERARCHY / f"{tag}-daemons"

    @contextlib.contextmanager
    def opened(self) -> Iterator[None]:
        """Create the daemons' group. The platform must have stopped before the context ends."""
        self._daemons.mkdir()
        try:
            yield
        finally:
            wait_until(lambda: not _pids_in(self._daemons), f"the processes of {self._daemons} to exit")
            self._daemons.rmdir()

    def add_daemons(self, space: Namespaces, ignored: frozenset[int] = frozenset()) -> None:
        """Count the processes in the namespaces from now on, and their future children."""
        for pid in set(space.processes()) - ignored - _pids_in(self._containers):
            with contextlib.suppress(ProcessLookupError):
                (self._daemons / "cgroup.procs").write_text(str(pid))

    def cpu_s(self) -> float:
        """Return the CPU time so far."""
        return sum(_usage_s(group) for group in (self._containers, self._daemons) if group.exists())

    def processes(self) -> dict[int, str]:
        """Return the program's name for each pid."""
        names = {}
        for pid in _pids_in(self._containers) | _pids_in(self._daemons):
            with contextlib.suppress(OSError):  # the process has just exited
                names[pid] = Path(f"/proc/{pid}/comm").read_text().strip()
        return names


def commands_cpu_s() -> float:
    """Return the CPU time of the commands that this process has waited for."""
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def _usage_s(group: Path) -> float:
    if _HIERARCHY == _ROOT:
        return int((group / "cpu.stat").read_text().split()[1]) / 1e6  # the first line is usage_usec
    return int((group / "cpuacct.usage").read_text()) / 1e9


def _pids_in(group: Path) -> set[int]:
    pids: set[int] = set()
    for folder, _, _ in os.walk(group):  # unlike glob, skips groups that are removed meanwhile
        with contextlib.suppress(OSError):
            pids.update(map(int, Path(folder, "cgroup.procs").read_text().split()))
    return pids
