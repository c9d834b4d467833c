"""The control group of a build: beside those of all containers, because weights only count among siblings."""

import contextlib
import re
from pathlib import Path

from zlayer.base.aio import in_thread
from zlayer.errors import RuntimeFailedError
from zlayer.node.builds.limits_core import MAX_PROCESSES, WRITE_BYTES_PER_S, BuildLimits, cores_for
from zlayer.node.runtime.cgroups.cgroup_limits import writes_v1, writes_v2
from zlayer.node.runtime.cgroups.cgroups import (
    Cgroups,
    Hierarchies,
    parse_hierarchies,
    remove_groups,
    write_cgroup_file,
)
from zlayer.node.runtime.protocol import ResourceLimits

CONTROLLERS = ("cpu", "memory", "pids", "blkio", "cpuset")  # of v1
KILL_TIMEOUT_S = 10.0
CPUS = Path("/sys/devices/system/cpu")
DISKS = Path("/sys/block")  # whole disks; the kernel refuses limits for partitions
UNLIMITED_BYTES = 1 << 62  # what v1 reports for a new group is slightly more
# Not every kernel has these files. The weights are the lowest allowed.
OPTIONAL_V1 = (
    ("memory", "memory.swappiness", "0"),
    ("blkio", "blkio.weight", "10"),
    ("blkio", "blkio.bfq.weight", "1"),
)
OPTIONAL_V2 = (
    ("memory", "memory.oom.group", "1"),
    ("io", "io.weight", "default 1"),
    ("io", "io.bfq.weight", "default 1"),
)


class BuildGroup:
    """The control group of the one build that runs on a node."""

    def __init__(
        self,
        instance: str,
        hierarchies: Hierarchies | None = None,
        cpus: Path = CPUS,
        disks: Path = DISKS,
    ) -> None:
        """`hierarchies`: where control groups are mounted; None: as in this process."""
        self._name = f"{instance}-build"
        self._hierarchies = hierarchies or parse_hierarchies(Path("/proc/self/mountinfo").read_text())
        self._cgroups = Cgroups(self._hierarchies, self._name)
        self._cpus = cpus
        self._disks = disks
        self._are_writes_limited = False

    def create(self, limits: BuildLimits) -> tuple[Path, ...]:
        """Create the group, and return the files to which its first process writes its PID.

        Raises RuntimeFailedError.
        """
        if not self._cgroups.is_v1:
            self._enable_controllers()
        folders = self._folders()
        for folder in folders:
            folder.mkdir(exist_ok=True)
        has_own_cpus = self._restrict_cpus()
        resources = ResourceLimits(
            cpu_millicores=None if has_own_cpus else limits.cpu_millicores,
            cpu_weight=1,
            memory_bytes=limits.memory_bytes,
            pids=MAX_PROCESSES,
        )
        if self._cgroups.is_v1:
            writes = writes_v1(resources, UNLIMITED_BYTES, limits_swap=self._cgroups.limits_swap)
        else:
            writes = writes_v2(resources)
        for controller, name, text in writes:
            file = self._folder(controller) / name
            if not write_cgroup_file(file, text) and "swap" not in name:  # the kernel may be built without swap
                raise RuntimeFailedError(
                    "a build cannot be limited on this node", where=str(file), why=f"the kernel has no {name}"
                )
        # With cpu.idle, all other processes run first. But the scheduler then considers a CPU that only a build uses as
        # free, and starts services there.
        idle = [] if has_own_cpus else [("cpu", "cpu.idle", "1")]
        for controller, name, text in (*idle, *(OPTIONAL_V1 if self._cgroups.is_v1 else OPTIONAL_V2)):
            with contextlib.suppress(RuntimeFailedError):
                write_cgroup_file(self._folder(controller) / name, text)
        return tuple(folder / "cgroup.procs" for folder in folders)

    async def limit_writes(self, *, is_limited: bool) -> None:
        """Set or lift the limit of the group's writes to each disk. Does nothing if the kernel cannot limit them."""
        if is_limited != self._are_writes_limited:
            await in_thread(self._write_disk_limits, WRITE_BYTES_PER_S if is_limited else 0)
            self._are_writes_limited = is_limited

    def _write_disk_limits(self, bytes_per_s: int) -> None:
        """0: no limit. All disks get one, because btrfs and ZFS do not report the disk of a file."""
        if self._cgroups.is_v1:
            name, limit = "blkio.throttle.write_bps_device", str(bytes_per_s)
        else:
            name, limit = "io.max", f"wbps={bytes_per_s or 'max'}"
        for disk in self._disks.glob("*"):
            with contextlib.suppress(RuntimeFailedError, OSError):  # for example, the disk was removed meanwhile
                if (disk / "size").read_text().strip() != "0":
                    write_cgroup_file(self._folder("blkio") / name, f"{(disk / 'dev').read_text().strip()} {limit}")

    async def remove(self) -> None:
        """KILL all processes of the group, and remove it. Raises RuntimeFailedError when a process does not exit."""
        await in_thread(self._write_disk_limits, 0)  # a killed process exits only when its writes are done
        await self._cgroups.kill_folder(self._cgroups.members, KILL_TIMEOUT_S)
        for folder in self._folders():
            remove_groups(folder)

    def _restrict_cpus(self) -> bool:
        """Restrict the build to half of the CPUs. Return False if the node has only one, or cannot do that.

        Priority is not enough: most kernels do not interrupt a system call, and a write can take milliseconds.
        """
        try:
            folder = self._folder("cpuset")
            if self._cgroups.is_v1:  # a new group has no CPUs and no memory, and accepts no process
                for name in ("cpuset.mems", "cpuset.cpus"):
                    write_cgroup_file(folder / name, (folder.parent / name).read_text())
            cpus = ",".join(map(str, _find_build_cpus(self._cpus)))
            if not cpus or not write_cgroup_file(folder / "cpuset.cpus", cpus):
                return False
        except (RuntimeFailedError, OSError):
            return False
        return True

    @property
    def members(self) -> Path:
        """The file that lists the group's processes."""
        return self._folder("cpu") / "cgroup.procs"

    @property
    def unified(self) -> Path | None:
        """The group in the hierarchy of v2, by which the firewall knows a build; None: the machine has only v1."""
        mount = self._hierarchies.unified
        return None if mount is None else mount / self._name

    def has_exceeded_memory(self) -> bool:
        """Return whether the kernel killed a process because the group had used all its memory."""
        file = self._folder("memory") / ("memory.oom_control" if self._cgroups.is_v1 else "memory.events")
        try:
            lines = file.read_text().splitlines()
        except OSError:
            return False
        return any(line.startswith("oom_kill ") and line != "oom_kill 0" for line in lines)

    def _folders(self) -> tuple[Path, ...]:
        if not self._cgroups.is_v1:
            return (self._cgroups.members,)
        mounts = self._hierarchies.controllers
        folders = tuple(dict.fromkeys(mounts[name] / self._name for name in CONTROLLERS if name in mounts))
        return folders if self.unified is None else (*folders, self.unified)

    def _folder(self, controller: str) -> Path:
        if not self._cgroups.is_v1:
            return self._cgroups.members
        if controller not in self._hierarchies.controllers:
            raise RuntimeFailedError("a build cannot be limited on this node", why=f"it has no cgroup for {controller}")
        return self._hierarchies.controllers[controller] / self._name

    def _enable_controllers(self) -> None:
        for name in ("cpu", "memory", "pids", "io", "cpuset"):
            with contextlib.suppress(RuntimeFailedError):  # a limit that is missing then is reported by `create`
                write_cgroup_file(self._cgroups.members.parent / "cgroup.subtree_control", f"+{name}")


def _find_build_cpus(cpus: Path) -> tuple[int, ...]:
    """Return the CPUs that a build may use. `cpus`: the kernel's folder of CPUs."""
    lists = cpus.glob("cpu*/topology/thread_siblings_list")  # such as `0-1` or `0,4`; only online CPUs have this file
    return cores_for({int(file.parts[-3][3:]): int(re.split(r"\D", file.read_text())[0]) for file in lists})
