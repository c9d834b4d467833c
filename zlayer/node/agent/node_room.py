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
from zlayer.node.runtime import Runtime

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
        """`count_kills`: returns how often containers were killed for lack of memory, by deployment."""
        self._count_kills = count_kills
        self._paths = paths
        self._instance = instance
        self._runtime = runtime
        self._guard = guard

    async def admit(self, work: str, disk_bytes: int, memory_bytes: int, own: Collection[str] = ()) -> int:
        """Raise ConflictError unless so much is free. Return how many processes the kernel has killed for lack of
        memory since the boot, less the killed containers of deployments other than the `own` ones."""
        free_bytes = await asyncio.to_thread(self._read_free_memory)
        if free_bytes < memory_bytes:
            raise ConflictError(
                f"{work} was not done: it needs about {memory_bytes >> 20} MiB of memory",
                why=f"the services leave {free_bytes >> 20} MiB",
                fix="stop a service or a preview for that time, or add memory",
            )
        await self._guard.at(self._paths.volumes).admit(Demand(work, disk_bytes))
        kills = _OOM_KILLS.search(read_small_file("/proc/vmstat"))
        others = sum(count for name, count in self._count_kills().items() if own and name not in own)
        return int(kills[1]) - others if kills else 0

    async def watch(self, work: str, deployments: Collection[str]) -> None:
        """Wait until the disk is at its reserve. Then kill the containers of the deployments, and raise ConflictError.

        A database keeps writing after its client has gone, and writes its buffers when it is stopped.
        """
        refusal = await self._guard.at(self._paths.volumes).watch(Demand(work))
        await asyncio.shield(self._kill(deployments))  # the first failure ends the call
        raise refusal

    async def _kill(self, deployments: Collection[str]) -> None:
        for container in await self._runtime.list():
            if container.labels.get("zlayer.deployment", "").lower() in deployments:
                with contextlib.suppress(ZlayerError):  # it has exited
                    await self._runtime.stop(container.id, "SIGKILL", 0.0)

    def _read_free_memory(self) -> int:
        used_bytes, total_bytes = read_memory(read_small_file("/proc/meminfo").decode())
        return find_free_memory(total_bytes - used_bytes, list_memory_groups(self._instance))
