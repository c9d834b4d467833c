"""Statistics of one container's control groups. The files stay open, so a sample costs one system call per file."""

import contextlib
import os
from collections.abc import Iterable
from pathlib import Path

from zlayer.node.runtime.protocol import Usage

FILES = 8  # most open files per container
READ_BYTES = 16 * 1024  # memory.stat, the longest file, has about 2 KiB


class CgroupStatistics:
    """Raises FileNotFoundError when the container has no control groups. `close` it after use."""

    def __init__(self, is_v1: bool, folders: dict[str, Path], pressure: Path | None) -> None:
        """`folders`: control groups by controller. `pressure`: the group in the v2 hierarchy, which alone has pressure
        files (PSI)."""
        self._is_v1 = is_v1
        self._descriptors: list[int] = []
        try:
            if is_v1:
                self._cpu = self._open_file(folders["cpuacct"] / "cpuacct.usage")
                self._memory = self._open_file(folders["memory"] / "memory.usage_in_bytes")
            else:
                self._cpu = self._open_file(folders["cpu"] / "cpu.stat")
                self._memory = self._open_file(folders["memory"] / "memory.current")
            self._memory_stat = self._open_file(folders["memory"] / "memory.stat")
            self._pids = self._open_file(folders["pids"] / "pids.current")
            self._forks = self._open_file(folders["pids"] / "pids.events")
            names = () if pressure is None else ("cpu", "memory", "io")
            self._pressure = [self._open_if_exists(pressure / f"{name}.pressure") for name in names if pressure]
        except BaseException:
            self.close()
            raise

    def read(self, memory_limit_bytes: int | None) -> Usage:
        """Return the present usage. Raises OSError when the control groups were removed."""
        cpu, memory = _read(self._cpu), int(_read(self._memory))
        stat, prefix = _read(self._memory_stat), b"total_" if self._is_v1 else b""
        # The kernel moves cached files between both lists at any time, and reclaims from both. tmpfs is on neither.
        cached = _field(stat, prefix + b"inactive_file") + _field(stat, prefix + b"active_file")
        shares = [
            None if descriptor is None else _pressure_10s(_read(descriptor)) for descriptor in self._pressure
        ] or [None] * 3
        return Usage(
            int(cpu) if self._is_v1 else _field(cpu, b"usage_usec") * 1000,
            max(0, memory - cached),
            memory_limit_bytes,
            int(_read(self._pids)),
            _field(_read(self._forks), b"max"),
            *shares,
        )

    def close(self) -> None:
        """Close the files. Idempotent."""
        descriptors, self._descriptors = self._descriptors, []
        for descriptor in descriptors:
            os.close(descriptor)

    def _open_file(self, file: Path) -> int:
        descriptor = os.open(file, os.O_RDONLY | os.O_CLOEXEC)
        self._descriptors.append(descriptor)
        return descriptor

    def _open_if_exists(self, file: Path) -> int | None:
        with contextlib.suppress(FileNotFoundError):  # the kernel has no PSI, or was booted with psi=0
            return self._open_file(file)
        return None


def add_processes(group: Path, members: Iterable[Path]) -> None:
    """Move a container's processes into its group of the v2 hierarchy. A process that exits meanwhile is no error."""
    group.mkdir(parents=True, exist_ok=True)
    for file in members:
        for pid in file.read_text().split():
            with contextlib.suppress(ProcessLookupError):
                (group / "cgroup.procs").write_text(pid)


def _read(descriptor: int) -> bytes:
    return os.pread(descriptor, READ_BYTES, 0)


def _field(text: bytes, name: bytes) -> int:
    """Return one value from lines of the form `name number`; 0 if it is missing."""
    _, is_found, rest = (b"\n" + text).partition(b"\n" + name + b" ")
    return int(rest.partition(b"\n")[0]) if is_found else 0


def _pressure_10s(text: bytes) -> float | None:
    """Return the percentage of the last ten seconds in which some process waited (psi.rst: `some avg10=1.23
    avg60=…`)."""
    try:
        return float(text.partition(b"avg10=")[2].partition(b" ")[0])
    except ValueError:
        return None
