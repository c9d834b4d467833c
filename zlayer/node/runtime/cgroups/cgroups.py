"""Control groups of an instance: `/INSTANCE/ID` in every hierarchy, with cgroup v1, v2 or both (cgroups(7)).

runc and crun create the groups and move the container into them. This module reads them (usage, processes), kills all
their processes, and removes them. An empty parent group must not stay behind: it would keep a v1 controller from
returning to v2.
"""

import asyncio
import contextlib
import itertools
import os
import resource
import signal
from collections.abc import Iterator, Mapping
from pathlib import Path

import msgspec

from zlayer.base.pids import open_pid
from zlayer.errors import ConflictError, RuntimeFailedError
from zlayer.node.runtime.cgroups.cgroup_limits import writes_v1, writes_v2
from zlayer.node.runtime.cgroups.statistics import FILES, CgroupStatistics, add_processes
from zlayer.node.runtime.linux import pidfd
from zlayer.node.runtime.protocol import CONTAINER_ID, ResourceLimits, Usage

FREEZE_CHECK_S = 0.001  # between two checks whether all processes are frozen
FREEZE_CHECKS = 20  # checks in the first try; the second try has twice as many, the third three times


class Hierarchies(msgspec.Struct, frozen=True):
    """Where the cgroup file systems are mounted."""

    controllers: Mapping[str, Path]  # v1: controller or name=… → mount point; empty with v2 alone
    unified: Path | None  # mount point of v2; set together with `controllers` on a hybrid machine

    def all(self) -> tuple[Path, ...]:
        mounts = dict.fromkeys(self.controllers.values())
        if self.unified is not None:
            mounts[self.unified] = None
        return tuple(mounts)


def parse_hierarchies(mountinfo: str) -> Hierarchies:
    """Parse /proc/self/mountinfo (proc_pid_mountinfo(5)). Pure. The first mount of each hierarchy counts."""
    controllers: dict[str, Path] = {}
    unified = None
    for line in mountinfo.splitlines():
        before, _, after = line.partition(" - ")
        kind, _, options = after.split(" ", 2)
        point = Path(before.split(" ")[4])
        if kind == "cgroup2" and unified is None:
            unified = point
        elif kind == "cgroup":
            for option in options.split(","):
                if option not in ("rw", "ro", "xattr", "clone_children"):
                    controllers.setdefault(option, point)
    return Hierarchies(controllers, unified)


class Cgroups:
    """The control groups of one instance. Blocking calls are short; calls that kill or freeze are async."""

    def __init__(self, hierarchies: Hierarchies, instance: str, *, exec_everywhere: bool = False) -> None:
        self._hierarchies = hierarchies
        self._instance = instance
        self.exec_everywhere = exec_everywhere  # on v1, crun's exec uses one group name for all hierarchies
        # One hierarchy determines which processes belong to a container: `pids`, which every v1 machine has that runc
        # supports.
        self.is_v1 = "pids" in hierarchies.controllers
        if not self.is_v1 and hierarchies.unified is None:
            raise RuntimeFailedError("no cgroup file system is mounted", fix="mount cgroup2 on /sys/fs/cgroup")
        members = hierarchies.controllers["pids"] if self.is_v1 else hierarchies.unified
        assert members is not None  # noqa: S101  # narrows the type; both cases are checked above
        self._members = members
        self._statistics: dict[str, CgroupStatistics] = {}
        # Half of the open file limit; the rest is for everything else
        self._max_measured = resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 2 // FILES

    @classmethod
    def here(cls, instance: str, *, exec_everywhere: bool) -> "Cgroups":
        """Return the control groups in this process's mount namespace."""
        return cls(
            parse_hierarchies(Path("/proc/self/mountinfo").read_text()), instance, exec_everywhere=exec_everywhere
        )

    def path(self, container_id: str) -> str:
        """Return the container's `linux.cgroupsPath`."""
        return f"/{self._instance}/{container_id}"

    @property
    def limits_swap(self) -> bool:
        """Whether memory and swap can be limited together: a v1 machine may be booted with swapaccount=0."""
        if not self.is_v1:
            return True
        memory = self._hierarchies.controllers.get("memory")
        return memory is not None and (memory / "memory.memsw.limit_in_bytes").exists()

    @property
    def is_hybrid(self) -> bool:
        return self.is_v1 and self._hierarchies.unified is not None

    @property
    def unified(self) -> Path | None:
        return self._hierarchies.unified

    @property
    def members(self) -> Path:
        """The folder with the containers' groups whose cgroup.procs list their processes."""
        return self._members / self._instance

    def members_folder(self, container_id: str) -> Path:
        """Return the folder whose cgroup.procs lists the container's processes."""
        return self.members / container_id

    def command_parents(self, container_id: str) -> list[Path]:
        """Return the container's groups that get a subgroup for each command: the one with its processes, or all of
        them with crun on v1."""
        mounts = [self._members]
        if self.is_v1 and self.exec_everywhere:
            mounts = list(dict.fromkeys(self._hierarchies.controllers.values()))
        return [group for mount in mounts if (group := mount / self._instance / container_id).exists()]

    def contains(self, container_id: str, pid: int) -> bool:
        """Whether a process belongs to the container, in any hierarchy. False if the process has exited."""
        try:
            text = Path(f"/proc/{pid}/cgroup").read_text()
        except (FileNotFoundError, ProcessLookupError):
            return False
        own = self.path(container_id)
        return any(f"{line.split(':', 2)[2]}/".startswith(f"{own}/") for line in text.splitlines())

    def container_ids(self) -> set[str]:
        """Return the ids of all containers that have a control group in any hierarchy."""
        ids = set()
        for mount in self._hierarchies.all():
            with contextlib.suppress(FileNotFoundError):
                ids |= {
                    entry.name for entry in (mount / self._instance).iterdir() if CONTAINER_ID.fullmatch(entry.name)
                }
        return ids

    def has_group(self, container_id: str) -> bool:
        """Whether the container has a control group in any hierarchy."""
        # Not with pathlib, which would take three times as long
        return any(os.path.lexists(f"{mount}/{self._instance}/{container_id}") for mount in self._hierarchies.all())

    async def kill(self, container_id: str, timeout_s: float) -> None:
        """KILL every process of the container and wait until all have exited. Raises RuntimeFailedError after the
        time."""
        self.thaw(container_id)  # a process that is frozen by v1 does not react to KILL
        await self.kill_folder(self.members_folder(container_id), timeout_s)

    # -- changes while it runs -----------------------------------------------------------------------------------------

    def is_frozen(self, container_id: str) -> bool:
        """Whether the container's processes are frozen or being frozen."""
        file, _, thawed = self._freezer(container_id)
        try:
            return file.read_text().strip() != thawed
        except (FileNotFoundError, OSError):  # ENODEV: removed between opening and reading
            return False

    async def freeze(self, container_id: str, timeout_s: float) -> None:
        """Return when every process is frozen. Raises RuntimeFailedError after the time; all processes run again then.

        On v1 a thread in execve(2) waits for the other threads of its process to exit, which they do not while frozen.
        So a try that does not finish is undone for a moment.
        """
        file, frozen, thawed = self._freezer(container_id)
        try:
            async with asyncio.timeout(timeout_s):
                for tries in itertools.count(1):
                    for _ in range(tries * FREEZE_CHECKS):
                        if not write_cgroup_file(
                            file, frozen
                        ):  # written in each round: v1 misses processes that fork meanwhile
                            why = "it has no such control group"
                            raise RuntimeFailedError("cannot pause", where=str(file), why=why)
                        if self._is_fully_frozen(file, frozen):
                            return
                        await asyncio.sleep(FREEZE_CHECK_S)
                    write_cgroup_file(file, thawed)
                    await asyncio.sleep(tries * FREEZE_CHECK_S)  # a busy machine needs more time to make progress
        except BaseException as exc:
            write_cgroup_file(file, thawed)
            if isinstance(exc, TimeoutError):
                why = f"a process still waits in the kernel after {timeout_s:g} s, often for a disk or a network mount"
                raise RuntimeFailedError("cannot pause", where=str(file.parent), why=why, fix="try again") from exc
            raise

    def thaw(self, container_id: str) -> None:
        """Let the container's processes run again."""
        file, _, thawed = self._freezer(container_id)
        write_cgroup_file(file, thawed)

    def set_limits(self, container_id: str, limits: ResourceLimits, used_bytes: int) -> None:
        """Change the limits. Raises ConflictError when the container uses more memory than `limits` allows,
        FileNotFoundError when it has no control groups any more."""
        if limits.memory_bytes is not None and used_bytes > limits.memory_bytes:  # v2 would kill the container for that
            raise ConflictError(
                f"container {container_id} cannot be limited to {limits.memory_bytes} bytes of memory",
                why=f"it uses {-(-used_bytes >> 20)}Mi",
                fix="raise the limit, or replace the container",
            )
        if self.is_v1:
            now = int((self._folder("memory", container_id) / "memory.limit_in_bytes").read_text())
            writes = writes_v1(limits, now, limits_swap=self.limits_swap)
        else:
            writes = writes_v2(limits)
        for controller, name, text in writes:
            write_cgroup_file(self._folder(controller, container_id) / name, text)
        self._reserve_memory()

    def _reserve_memory(self) -> None:
        """Set the instance's `memory.low` to the sum of its containers': the kernel limits the protection of a group to
        that of its parent (cgroup-v2.rst, Reclaim Protection)."""
        if self.is_v1:
            return
        sizes = [_read_bytes(file) for file in self.members.glob("*/memory.low")]
        if _read_bytes(self.members / "memory.low") != sum(sizes):
            write_cgroup_file(self.members / "memory.low", str(sum(sizes)))

    def _folder(self, controller: str, container_id: str) -> Path:
        """Return the container's group in the hierarchy of this controller."""
        return self._hierarchies.controllers.get(controller, self._members) / self._instance / container_id

    def _freezer(self, container_id: str) -> tuple[Path, str, str]:
        """Return the file that freezes the container, with the values for frozen and thawed."""
        folder = self._folder("freezer", container_id)
        return (folder / "freezer.state", "FROZEN", "THAWED") if self.is_v1 else (folder / "cgroup.freeze", "1", "0")

    def _is_fully_frozen(self, file: Path, frozen: str) -> bool:
        if self.is_v1:
            return file.read_text().strip() == frozen
        return _parse_numbers(file.with_name("cgroup.events")).get("frozen") == 1

    # -- removing ------------------------------------------------------------------------------------------------------

    def remove(self, container_id: str) -> None:
        """Remove the container's empty groups in every hierarchy. Raises RuntimeFailedError when a group still has
        processes."""
        for mount in self._hierarchies.all():
            remove_groups(mount / self._instance / container_id)

    def remove_instance(self) -> None:
        """Remove the instance's parent groups. Raises RuntimeFailedError when containers are left."""
        remaining_ids = self.container_ids()
        if remaining_ids:
            raise RuntimeFailedError(
                "cannot remove the instance's control groups",
                where=f"/{self._instance}",
                why=f"{len(remaining_ids)} containers are left, {min(remaining_ids)} first",
                fix="delete the containers first",
            )
        for mount in self._hierarchies.all():
            remove_groups(mount / self._instance)

    # -- usage -------------------------------------------------------------------------------------------------------

    def is_measured(self, container_id: str) -> bool:
        """Whether the container's statistics files are open, so that `usage` is cheap."""
        return container_id in self._statistics

    def measure(self, container_id: str) -> None:
        """Open the container's statistics files for `usage`. Raises FileNotFoundError when it has no control groups."""
        names = ("cpu", "cpuacct", "memory", "pids")
        folders = {name: self._folder(name, container_id) for name in names}
        unified = self._hierarchies.unified
        group = None if unified is None else unified / self._instance / container_id
        if self.is_hybrid and group is not None and folders["pids"].exists() and not group.exists():
            # crun does not create the v2 group on a hybrid machine
            add_processes(group, [folder / "cgroup.procs" for folder in _groups(folders["pids"])])
        statistics = CgroupStatistics(self.is_v1, folders, group)
        self.forget(container_id)
        self._statistics[container_id] = statistics
        self._reserve_memory()

    def forget(self, container_id: str) -> None:
        """Close the container's statistics files."""
        statistics = self._statistics.pop(container_id, None)
        if statistics is not None:
            statistics.close()

    def close(self) -> None:
        """Close all statistics files."""
        for container_id in tuple(self._statistics):
            self.forget(container_id)

    def usage(self, container_id: str, memory_limit_bytes: int | None) -> Usage:
        """Return the present usage; call `measure` before. Raises OSError when the container's control groups were
        removed."""
        is_kept = False
        try:
            usage = self._statistics[container_id].read(memory_limit_bytes)
            is_kept = len(self._statistics) <= self._max_measured
            return usage
        finally:
            if not is_kept:
                self.forget(container_id)

    def oom_kills(self, container_id: str) -> int:
        """Return how many of the container's processes the kernel has killed for lack of memory; 0 when the group was
        removed."""
        try:
            if self.is_v1:
                folder = self._hierarchies.controllers["memory"] / self._instance / container_id
                return _parse_numbers(folder / "memory.oom_control").get("oom_kill", 0)
            return _parse_numbers(self.members_folder(container_id) / "memory.events").get("oom_kill", 0)
        except (FileNotFoundError, KeyError):
            return 0

    async def kill_folder(self, folder: Path, timeout_s: float) -> None:
        """KILL all processes in a group and its subgroups. Uses cgroup.kill where the kernel has it; otherwise forbids
        forks and kills each process by pidfd. Raises RuntimeFailedError after the time."""
        try:
            async with asyncio.timeout(timeout_s):
                while members := processes_below(folder):
                    if not write_cgroup_file(folder / "cgroup.kill", "1"):
                        write_cgroup_file(folder / "pids.max", "0")
                    await _kill_members(folder, members)
        except TimeoutError as exc:
            raise RuntimeFailedError(
                "processes do not exit after KILL",
                where=str(folder),
                why=f"KILL was {timeout_s:g} s ago; one waits in the kernel, often for a disk or a network mount",
                fix="check /proc/PID/stack of the pids in its cgroup.procs",
            ) from exc


async def _kill_members(folder: Path, pids: list[int]) -> None:
    """KILL the processes that are still in the group once their pidfd is open, and wait until they have exited."""
    descriptors = []
    try:
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                descriptors.append((pid, open_pid(pid)))
        still = set(processes_below(folder))
        ending = []
        for pid, descriptor in descriptors:
            if pid in still:  # still in the group after opening, so the pidfd refers to the group's process
                pidfd.send(descriptor, signal.SIGKILL)
                ending.append(pidfd.wait_for_end(descriptor))
        if ending:
            await asyncio.gather(*ending)
        await asyncio.sleep(0)  # yield, so that a zombie still listed in the group does not block the event loop
    finally:
        for _, descriptor in descriptors:
            os.close(descriptor)


def _groups(folder: Path) -> Iterator[Path]:
    for name, _, _ in os.walk(folder):
        yield Path(name)


def processes_below(folder: Path) -> list[int]:
    """Return the pids in a group and all its subgroups."""
    return [pid for group in _groups(folder) for pid in processes_in(group)]


def processes_in(folder: Path) -> list[int]:
    """Return the pids in a group, without its subgroups."""
    try:
        text = (folder / "cgroup.procs").read_text()
    except (FileNotFoundError, OSError):  # ENODEV: removed between opening and reading
        return []
    return [int(pid) for pid in text.split() if pid != "0"]


def write_cgroup_file(file: Path, text: str) -> bool:
    """Write to a control group file. Return False if it does not exist. Raises RuntimeFailedError."""
    try:
        descriptor = os.open(file, os.O_WRONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return False
    try:
        os.write(descriptor, text.encode())
    except OSError as exc:
        raise RuntimeFailedError("cannot write to a control group", where=str(file), why=str(exc)) from exc
    finally:
        os.close(descriptor)
    return True


def remove_groups(folder: Path) -> None:
    """Remove a group with its subgroups. A missing group is no error. Raises RuntimeFailedError when one still has
    processes."""
    for name, _, _ in os.walk(folder, topdown=False):
        try:
            Path(name).rmdir()
        except FileNotFoundError:
            continue
        except OSError as exc:
            raise RuntimeFailedError("cannot remove a control group", where=name, why=str(exc)) from exc


def _read_bytes(file: Path) -> int:
    """Return the size in a file such as `memory.low`; 0 if the group was removed."""
    try:
        text = file.read_text().strip()
    except OSError:
        return 0
    return int(text) if text.isdigit() else 0


def _parse_numbers(file: Path) -> dict[str, int]:
    """Parse lines of the form `name number`."""
    pairs = (line.split() for line in file.read_text().splitlines())
    return {pair[0]: int(pair[1]) for pair in pairs if len(pair) == 2}
