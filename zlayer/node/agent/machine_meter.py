"""Measures what all programs use on this machine."""

import contextlib
import logging
import math
import os
import re
from collections.abc import Iterable, Sequence
from pathlib import Path

import msgspec

from zlayer.base.clock import Clock
from zlayer.base.disk_space import read_disk_space
from zlayer.base.files import read_small_file
from zlayer.base.metrics import gauge
from zlayer.model.machine import MachineUsage
from zlayer.node.runtime.cgroups.cgroups import parse_hierarchies

log = logging.getLogger(__name__)

MIN_INTERVAL_S = 2.5  # while replicas start, the node sends many reports per second
REBOOT_MARK = Path("/run/reboot-required")  # packages of Debian and Ubuntu create it; a reboot removes it
_IDLE, _IOWAIT, _GUEST = (
    3,
    4,
    8,
)  # columns of a processor in /proc/stat; the time of guests is in the first columns, too
_MEMORY_LINE = re.compile(r"(MemTotal|MemAvailable): +(\d+)")
# Limit, usage, and the prefix of the lines in memory.stat that include subgroups: cgroup v2, then v1
_MEMORY_FILES = (("memory.max", "memory.current", ""), ("memory.limit_in_bytes", "memory.usage_in_bytes", "total_"))
_NO_LIMIT_BYTES = 1 << 62  # cgroup v1 shows nearly 2**63 for that
_TICKS_PER_S = os.sysconf("SC_CLK_TCK")

_CPU = gauge("zlayer_node_cpu_cores", "Cores that all programs on the machine use")
_CPU_CAPACITY = gauge("zlayer_node_cpu_capacity_cores", "Cores of the machine")
_MEMORY = gauge("zlayer_node_memory_bytes", "Memory that all programs on the machine use")
_MEMORY_CAPACITY = gauge("zlayer_node_memory_capacity_bytes", "Memory of the machine")
_DISK = gauge("zlayer_node_disk_bytes", "Used space of the disk with the node's data")
_DISK_CAPACITY = gauge("zlayer_node_disk_capacity_bytes", "Size of the disk with the node's data")


class _CpuTime(msgspec.Struct, frozen=True):
    """The CPU time that the machine had used at one moment."""

    at: float
    used_s: float

    def millicores_since(self, before: "_CpuTime | None") -> int | None:
        """Return the average CPU use since `before`; None: there is no earlier reading."""
        if before is None or self.at <= before.at:
            return None
        return max(0, round((self.used_s - before.used_s) / (self.at - before.at) * 1000))


class MachineMeter:
    """Samples this machine when the node sends a report."""

    def __init__(self, folder: Path, clock: Clock, proc: Path = Path("/proc"), groups: Sequence[Path] = ()) -> None:
        """`folder` holds the node's data. `proc`: see proc(5). `groups`: see `list_memory_groups`."""
        self._groups = groups
        self._folder = folder
        self._clock = clock
        self._stat, self._meminfo = proc / "stat", proc / "meminfo"
        self.disk_users: tuple[tuple[str, int], ...] = ()  # these three are set by DiskSurvey, and have no history
        self.disk_files: tuple[int, ...] = ()
        self.full_volumes: tuple[tuple[str, str, str], ...] = ()
        self._last: _CpuTime | None = None
        self._last_averaged: _CpuTime | None = None
        self._usage: MachineUsage | None = None

    def read(self) -> MachineUsage | None:
        """Return the newest sample, after taking one if the last one is old. None: the machine cannot be measured."""
        now = self._clock.now()
        if self._last is None or not self._last.at <= now < self._last.at + MIN_INTERVAL_S:
            try:
                self._usage = self._sample(now)
            except (OSError, ValueError, LookupError) as exc:
                log.debug("machine not measured", extra={"why": str(exc)})
                self._usage = None
        return self._usage

    def read_average(self) -> MachineUsage | None:
        """Like `read`, with the average CPU use since the last call."""
        usage = self.read()
        if usage is None or self._last is None:
            return None
        before, self._last_averaged = self._last_averaged, self._last
        return msgspec.structs.replace(usage, cpu_millicores=self._last.millicores_since(before))

    def _sample(self, now: float) -> MachineUsage:
        cores = os.sched_getaffinity(0)
        cpu = _CpuTime(now, read_cpu_s(read_small_file(self._stat).decode(), cores))
        memory_bytes, memory_total_bytes = read_memory(read_small_file(self._meminfo).decode())
        disk = read_disk_space(self._folder)
        usage = MachineUsage(
            cpu_millicores=cpu.millicores_since(self._last),
            memory_bytes=memory_bytes,
            disk_bytes=disk.used_bytes,
            disk_total_bytes=disk.total_bytes,
            available_bytes=find_free_memory(memory_total_bytes - memory_bytes, self._groups),
            inode_percent=disk.inode_percent,
            reboot_needed_since=read_reboot_need(REBOOT_MARK, self._usage.reboot_needed_since if self._usage else 0.0),
        )
        self._last = cpu
        _CPU.set(math.nan if usage.cpu_millicores is None else usage.cpu_millicores / 1000)
        _CPU_CAPACITY.set(len(cores))
        _MEMORY.set(usage.memory_bytes)
        _MEMORY_CAPACITY.set(memory_total_bytes)
        _DISK.set(usage.disk_bytes)
        _DISK_CAPACITY.set(usage.disk_total_bytes)
        return msgspec.structs.replace(
            usage, disk_users=self.disk_users, disk_files=self.disk_files, full_volumes=self.full_volumes
        )


def read_reboot_need(mark: Path, since: float) -> float:
    """Return since when the machine needs a reboot; 0: it does not. `since`: the last result, which is kept, because
    each further update writes the file again."""
    return (since or mark.stat().st_mtime) if mark.exists() else 0.0


def read_cpu_s(stat: str, cores: set[int]) -> float:
    """Return the seconds for which these cores were not idle, from the text of /proc/stat. Raises ValueError."""
    names = {f"cpu{core}" for core in cores}
    ticks = 0
    for line in stat.splitlines():
        name, *columns = line.split(maxsplit=_GUEST + 1)[: _GUEST + 1]
        if name in names:
            ticks += sum(map(int, columns)) - int(columns[_IDLE]) - int(columns[_IOWAIT])
    return ticks / _TICKS_PER_S


def read_memory(meminfo: str) -> tuple[int, int]:
    """Return the used and the total memory in bytes, from the text of /proc/meminfo. Memory that the kernel can free at
    once, such as its file cache, is not used. Raises LookupError, ValueError."""
    kib = {name: int(value) for name, value in _MEMORY_LINE.findall(meminfo)}
    return (kib["MemTotal"] - kib["MemAvailable"]) * 1024, kib["MemTotal"] * 1024


def list_memory_groups(instance: str) -> tuple[Path, ...]:
    """Return the control groups whose limit of memory applies to all containers of the instance."""
    hierarchies = parse_hierarchies(Path("/proc/self/mountinfo").read_text())
    root = hierarchies.controllers.get("memory") or hierarchies.unified
    return (root, root / instance) if root else ()


def find_free_memory(machine_bytes: int, groups: Iterable[Path]) -> int:
    """Return the least that the machine and these control groups have free. The file cache counts as free."""
    free = [machine_bytes]
    for group in groups:
        for limit, usage, prefix in _MEMORY_FILES:
            with contextlib.suppress(OSError, ValueError):  # the other version, or the limit is `max`
                limit_bytes = int(read_small_file(group / limit))
                if limit_bytes >= _NO_LIMIT_BYTES:
                    continue
                unused_bytes = limit_bytes - int(read_small_file(group / usage))
                stat = read_small_file(group / "memory.stat").decode()
                cached = re.findall(rf"^{prefix}(?:in)?active_file (\d+)$", stat, re.MULTILINE)
                free.append(max(0, unused_bytes + sum(map(int, cached))))
    return min(free)
