"""Measures what each container uses: CPU time as an average between two samples, everything else as of the last
sample."""

from collections.abc import Callable, Mapping

import msgspec

from zlayer.base.clock import Clock
from zlayer.errors import NotFoundError, RuntimeFailedError
from zlayer.model.allocation import AllocationStatus
from zlayer.model.ids import AllocationId, ContainerId
from zlayer.model.node import AllocationUsage
from zlayer.node.runtime import Runtime, Usage

# A sample reads several files of every container; `read` is called every 3 s, so every third call takes a sample
EVERY_S = 8.5
NEW_EVERY_S = 2.5
NEW_SAMPLES = 3  # the first samples of a new container come sooner: the autoscaler waits for them


class _Sample(msgspec.Struct, frozen=True):
    """The last sample of one container, and how many samples were taken."""

    count: int = 0
    at: float = 0.0  # time of the last sample; 0: none succeeded yet
    cpu_ns: int = 0


class UsageMeter:
    """Samples the running containers, each no more often than needed."""

    def __init__(
        self, runtime: Runtime, clock: Clock, on_usage: Callable[[AllocationId, Usage], None] = lambda *_: None
    ) -> None:
        self._runtime = runtime
        self._clock = clock
        self._on_usage = on_usage
        self._running: dict[AllocationId, ContainerId] = {}
        self._samples: dict[ContainerId, _Sample] = {}
        self._usages: dict[AllocationId, AllocationUsage] = {}
        self._all_at = self._new_at = 0.0

    def note(self, status: AllocationStatus) -> None:
        """Remember which container belongs to which allocation."""
        if status.phase == "running":
            self._running[status.id] = ContainerId(status.container)
        else:
            self._running.pop(status.id, None)

    async def read(self) -> tuple[AllocationUsage, ...]:
        """Return the known usage of all containers, after sampling those that are due."""
        now = self._clock.now()
        if not self._all_at <= now < self._all_at + EVERY_S:
            self._all_at = self._new_at = now
            await self._sample(self._running)
        elif not self._new_at <= now < self._new_at + NEW_EVERY_S:
            self._new_at = now
            await self._sample({key: container for key, container in self._running.items() if self._is_new(container)})
        self._samples = {
            container: self._samples[container] for container in self._running.values() if container in self._samples
        }
        self._usages = {key: container for key, container in self._usages.items() if key in self._running}
        return tuple(self._usages[key] for key in sorted(self._usages))

    def latest(self) -> list[AllocationUsage]:
        """Return the last samples of the containers that run now."""
        return [usage for allocation, usage in self._usages.items() if allocation in self._running]

    def _is_new(self, container: ContainerId) -> bool:
        return self._samples.get(container, _Sample()).count < NEW_SAMPLES

    async def _sample(self, containers: Mapping[AllocationId, ContainerId]) -> None:
        for allocation, container in sorted(containers.items()):
            before = self._samples.get(container, _Sample())
            self._samples[container] = msgspec.structs.replace(before, count=before.count + 1)
            try:
                usage = await self._runtime.usage(container)
            except (RuntimeFailedError, NotFoundError):
                self._usages.pop(allocation, None)
                continue  # the container has exited; its status reports that
            self._on_usage(allocation, usage)
            now = self._clock.now()
            self._samples[container] = _Sample(before.count + 1, now, usage.cpu_ns)
            self._usages[allocation] = _usage(allocation, usage, before, now)


def _usage(allocation: AllocationId, usage: Usage, before: _Sample, now: float) -> AllocationUsage:
    elapsed_s = now - before.at
    is_known = before.at > 0 and elapsed_s > 0
    return AllocationUsage(
        id=allocation,
        cpu_millicores=round((usage.cpu_ns - before.cpu_ns) / elapsed_s / 1e6) if is_known else 0,
        cpu_since=round(before.at, 3) if is_known else 0.0,
        memory_bytes=usage.memory_bytes,
        memory_limit_bytes=usage.memory_limit_bytes,
        pids=usage.pids,
        cpu_pressure=usage.cpu_pressure,
        memory_pressure=usage.memory_pressure,
        io_pressure=usage.io_pressure,
    )
