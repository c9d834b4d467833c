"""Sends the output of this node's containers, at least once. Containers never wait for the receiver."""

import asyncio
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path

from zlayer.base.aio import Wakeup, in_thread
from zlayer.base.clock import Clock
from zlayer.model.allocation import Assignment
from zlayer.model.ids import AllocationId
from zlayer.node.agent import KEPT_LOGS
from zlayer.observability.exporter import LOG_LINES_LOST
from zlayer.observability.log_export.backlog import Backlog, Part
from zlayer.observability.log_export.encoding import encode_lines
from zlayer.observability.log_export.receiver import LogReceiver

INTERVAL_S = 1.0
MAX_LINES_PER_S = 20_000  # so that a flood of lines leaves CPU time for the node's other work
BACKLOG_BYTES = 256 << 20


class ContainerLogs:
    """`collect` and `send` are the turns of two loops, so that files are also kept while the receiver hangs."""

    def __init__(
        self,
        folder: Path,
        receiver: LogReceiver,
        common: Mapping[str, str],
        assignments: Callable[[], Sequence[Assignment]],
        log_path: Callable[[AllocationId, int], Path],
        clock: Clock,
    ) -> None:
        """`folder`: for the backlog, on the file system of the logs. `common`: resource attributes of all lines.
        Raises OSError."""
        self._backlog = Backlog(folder, BACKLOG_BYTES, time.time_ns())
        self.receiver = receiver
        self._common = common
        self._assignments = assignments
        self._log_path = log_path
        self._clock = clock
        self._lock = asyncio.Lock()  # for the backlog
        self._collected = Wakeup()

    async def collect(self) -> None:
        """Find new lines and files, store the positions, then pause."""
        async with self._lock:
            dropped = await in_thread(self._backlog.collect, self._sources(self._assignments()))
        LOG_LINES_LOST.labels("backlog").inc(dropped)
        self._collected.notify()
        await self._clock.sleep(INTERVAL_S)

    async def send(self) -> None:
        """Wait for new lines, and send the whole backlog."""
        await self._collected.wait()
        while True:
            started_at = self._clock.now()
            async with self._lock:
                parts, body = await in_thread(self._next_batch)
            if not parts:
                return
            if lines := sum(len(part.lines) for part in parts):
                await self.receiver.deliver(body, lines)
            async with self._lock:
                if not await in_thread(self._backlog.advance, parts):
                    return
            await self._clock.sleep(max(0.0, started_at + lines / MAX_LINES_PER_S - self._clock.now()))

    async def close(self) -> None:
        """Store the positions, after both loops have ended. The next process sends the rest."""
        try:
            await in_thread(self._backlog.save)
        finally:
            await self.receiver.close()

    def _next_batch(self) -> tuple[list[Part], bytes]:
        parts = self._backlog.read(time.time_ns())
        groups = [(part.resource, part.lines) for part in parts if part.lines]
        return parts, encode_lines(groups, is_local=self.receiver.is_local) if groups else b""

    def _sources(self, assignments: Sequence[Assignment]) -> Iterator[tuple[Path, Callable[[], dict[str, str]]]]:
        for assignment in assignments:
            allocation = assignment.allocation
            for attempt in range(max(1, allocation.attempt - KEPT_LOGS + 1), allocation.attempt + 1):
                yield self._log_path(allocation.id, attempt), partial(self._resource, assignment)

    def _resource(self, assignment: Assignment) -> dict[str, str]:
        allocation = assignment.allocation
        return {
            **service_resource(self._common, allocation.deployment, allocation.service, assignment.environment),
            # Loki starts a stream for each value, so neither the run nor the allocation is in it
            "service.instance.id": f"{allocation.deployment}.{allocation.service}.{allocation.replica}",
            "service.version": assignment.note,
            "zlayer.allocation": allocation.id,
            "zlayer.run": allocation.run,
        }


def service_resource(common: Mapping[str, str], deployment: str, service: str, environment: str) -> dict[str, str]:
    """Return OpenTelemetry's resource attributes of a service. A file without `--env` is production, unless the
    operator's attributes name the cluster's environment."""
    own = {"service.name": service, "service.namespace": deployment}
    environment = environment or common.get("deployment.environment.name", "production")
    return {**common, **own, "deployment.environment.name": environment}
