"""Checks and watches the room for temporary copies of services, such as proofs and seeds, on this node."""

import asyncio
import contextlib
import re
from collections.abc import Callable, Collection, Mapping

from zlayer.base.disk_guard import Demand, DiskGuard
from zlayer.base.files import read_small_file
from zlayer.base.paths import Paths
from zlayer.errors import ConflictError, ZlayerError
from zlayer.node.agent.machine_meter import find_free_memory, list_memory_groups, read_memory
from zlayer.node.runtime import ContainerState, Runtime
from zlayer.node.runtime.cgroups.cgroups import Cgroups

_OOM_KILLS = re.compile(rb"^oom_kill (\d+)$", re.MULTILINE)


class NodeRoom:
    """The disk and the memory that the services of this node leave."""

    def __init__(
        self,
        paths: Paths,
        instance: str,
        runtime: Runtime,
        guard: DiskGuard,
        count_kills: Callable[[], Mapping[str, int]] = dict,
    ) -> None:
        """`count_kills`: returns how many exited containers had lost a process for lack of memory, by deployment."""
        self._count_kills = count_kills
        self._paths = paths
        self._instance = instance
        self._runtime = runtime
        self._guard = guard

    async def admit(self, work: str, disk_bytes: int, memory_bytes: int, own: Collection[str] = ()) -> int:
        """Raise ConflictError unless so much is free. Return a count that rises when the kernel kills a process of the
        `own` deployments for lack of memory; without any, a process of the machine."""
        free_bytes = await asyncio.to_thread(self._read_free_memory)
        if free_bytes < memory_bytes:
            raise ConflictError(
                f"{work} was not done: it needs about {memory_bytes >> 20} MiB of memory",
                why=f"the services leave {free_bytes >> 20} MiB",
                fix="stop a service or a preview for that time, or add memory",
            )
        await self._guard.at(self._paths.volumes).admit(Demand(work, disk_bytes))
        if own:
            return await self._count_own_kills(own)
        kills = _OOM_KILLS.search(read_small_file("/proc/vmstat"))
        return int(kills[1]) if kills else 0

    async def watch(self, work: str, deployments: Collection[str]) -> None:
        """Wait until the disk is at its reserve. Then kill the containers of the deployments, and raise ConflictError.

        A database keeps writing after its client has gone, and writes its buffers when it is stopped.
        """
        refusal = await self._guard.at(self._paths.volumes).watch(Demand(work))
        await asyncio.shield(self._kill(deployments))  # the first failure ends the call
        raise refusal

    async def _count_own_kills(self, deployments: Collection[str]) -> int:
        """A database outlives its killed child, so the control groups of running containers count, too. They are read
        first: the agent counts an exit before it removes the group."""
        containers, cgroups = (
            await self._list_containers(deployments),
            Cgroups.here(self._instance, exec_everywhere=False),
        )
        present = sum(cgroups.oom_kills(container.id) for container in containers)
        return present + sum(self._count_kills().get(name, 0) for name in deployments)

    async def _kill(self, deployments: Collection[str]) -> None:
        for container in await self._list_containers(deployments):
            with contextlib.suppress(ZlayerError):  # it has exited
                await self._runtime.stop(container.id, "SIGKILL", 0.0)

    async def _list_containers(self, deployments: Collection[str]) -> list[ContainerState]:
        containers = await self._runtime.list()
        return [one for one in containers if one.labels.get("zlayer.deployment", "").lower() in deployments]

    def _read_free_memory(self) -> int:
        used_bytes, total_bytes = read_memory(read_small_file("/proc/meminfo").decode())
        return find_free_memory(total_bytes - used_bytes, list_memory_groups(self._instance))
