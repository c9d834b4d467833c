"""Gives each command inside a container its own control group below the container's, so that it can be killed as a
whole."""

import asyncio
import contextlib
import os
import signal
from collections.abc import Sequence
from pathlib import Path

from zlayer.errors import RuntimeFailedError
from zlayer.node.runtime.cgroups.cgroups import Cgroups, processes_below, processes_in, remove_groups, write_cgroup_file
from zlayer.node.runtime.linux import pidfd

PREFIX = "exec-"
REAPER = "zlayer-reaper"  # csrc/oci/reaper.h
REAPER_CHECKS = 100  # a command's first process becomes the reaper within this time, unless it is starved
REAPER_CHECK_S = 0.002
REAPER_END_S = 2.0  # its children are dead by then; it takes longer only in a paused container, until that resumes


class ExecGroups:
    """The control groups of commands in one instance's containers. zlayer-oci moves the commands into them."""

    def __init__(self, cgroups: Cgroups) -> None:
        self._cgroups = cgroups

    def place(self) -> tuple[Path, str]:
        """Return the folder of the containers' groups, and what `exec --cgroup` expects before a group's name."""
        is_pids_alone = self._cgroups.is_v1 and not self._cgroups.exec_everywhere
        return self._cgroups.members, f"{'pids:' if is_pids_alone else ''}{PREFIX}"

    def make(self, container_id: str, name: str) -> None:
        """Create the control group for one command."""
        group = f"{PREFIX}{name}"
        (self._cgroups.members_folder(container_id) / group).mkdir()
        for parent in self._cgroups.command_parents(container_id):
            (parent / group).mkdir(exist_ok=True)
            # Empty in a new group, and then the group accepts no process
            for setting in ("cpuset.cpus", "cpuset.mems"):
                if (parent / setting).exists():
                    write_cgroup_file(parent / group / setting, (parent / setting).read_text())

    def names(self, container_id: str) -> tuple[str, ...]:
        """Return the names of the commands that have a group."""
        try:
            entries = list(self._cgroups.members_folder(container_id).iterdir())
        except FileNotFoundError:
            return ()
        return tuple(entry.name.removeprefix(PREFIX) for entry in entries if entry.name.startswith(PREFIX))

    async def kill(self, container_id: str, name: str, timeout_s: float) -> None:
        """KILL all processes in the command's group except its reaper, which reaps them and exits.

        The OCI runtime moves one process into the group, which becomes the reaper. Until that has happened nothing may
        be killed: between a check and the KILL the process could become the reaper and have children.
        """
        group = f"{PREFIX}{name}"
        folder = self._cgroups.members_folder(container_id) / group
        for _ in range(REAPER_CHECKS):
            reaper = self._release_reaper(container_id, group)
            if reaper is not None:
                break
            members = processes_below(folder)
            if not members:
                return
            if not self._is_starting(container_id, members):
                break
            await asyncio.sleep(REAPER_CHECK_S)
        else:  # the process is starved: it must get no child between the last check and the KILL
            write_cgroup_file(folder / "pids.max", "0")
            reaper = self._release_reaper(container_id, group)
        await self._cgroups.kill_folder(folder, timeout_s)
        if reaper is not None:
            await pidfd.has_ended_within(reaper, REAPER_END_S)

    async def end(self, container_id: str, name: str, timeout_s: float) -> None:
        """KILL what is left of the command and remove its group."""
        await self.kill(container_id, name, timeout_s)
        for parent in self._cgroups.command_parents(container_id):
            remove_groups(parent / f"{PREFIX}{name}")

    def _release_reaper(self, container_id: str, group: str) -> pidfd.ProcessRef | None:
        """Move the command's reaper out of the group, so that the group can be killed as a whole, and ask it to exit.

        No process of the container can imitate the reaper: the reaper's parent is outside the container.
        """
        for pid in processes_in(self._cgroups.members_folder(container_id) / group):
            reaper = pidfd.find_process(pid)
            name, parent = pidfd.name_and_parent(pid)
            descriptor = None
            if reaper is not None and name == REAPER and not self._cgroups.contains(container_id, parent):
                descriptor = pidfd.open_process(reaper)
            if descriptor is not None:
                try:
                    for folder in self._cgroups.command_parents(container_id):
                        with contextlib.suppress(RuntimeFailedError):  # the reaper has just exited
                            write_cgroup_file(folder / "cgroup.procs", str(pid))
                    pidfd.send(descriptor, signal.SIGTERM)  # also ends children that the reaper starts from now on
                finally:
                    os.close(descriptor)
                return reaper
        return None

    def _is_starting(self, container_id: str, members: Sequence[int]) -> bool:
        """Whether one of the processes came from outside the container and may still become the reaper. If it were
        killed after that, its children would be left to the container's process 1. Where the container's process limit
        left no space for a reaper, the process stays the command itself."""
        processes = [pidfd.name_and_parent(pid) for pid in members]
        return any(parent and not self._cgroups.contains(container_id, parent) for _, parent in processes)
