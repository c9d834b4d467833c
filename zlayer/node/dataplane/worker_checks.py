"""Replaces a proxy worker that hangs, or that still uses a library which an update has replaced."""

import asyncio
import logging

from zlayer.base.clock import Clock, round_to_second
from zlayer.errors import DataPlaneError, ZlayerError
from zlayer.node.dataplane import handover, supervisor
from zlayer.node.dataplane.control import WorkerLimits
from zlayer.node.dataplane.plane import DataPlane

log = logging.getLogger(__name__)

CHECK_S = 10.0  # above the longest sleep of a data thread (MAX_SLEEP_MS in csrc/proxy/worker/data_thread.c)
# Checks are counted instead of seconds: a machine that was suspended has stopped this process, too
HANGING_CHECKS = 3
LIBRARY_CHECKS = 6  # the libraries are read at every sixth check


class WorkerChecks:
    """Checks the worker of one data plane."""

    def __init__(self, plane: DataPlane, clock: Clock) -> None:
        self._plane = plane
        self._clock = clock
        self._count = 0
        self._unchanged: dict[tuple[int, int, int], int] = {}  # (pid, thread, its turns) → checks without a turn
        self._replaced: frozenset[tuple[str, str]] = frozenset()  # libraries, at the last check
        self._tried: frozenset[tuple[str, str]] = frozenset()  # those of the last hand-over

    async def turn(self) -> None:
        """Wait for the next check, and run it. Raises DataPlaneError."""
        await self._clock.sleep(round_to_second(CHECK_S))
        await self.check_threads()
        self._count += 1
        if self._count % LIBRARY_CHECKS == 0:
            await self.check_libraries()

    async def check_threads(self) -> None:
        """Kill the worker if one of its threads has made no turn for some checks. The supervisor starts another."""
        counters = self._plane.counters
        pid, start_ticks, turns = counters.serving_turns() if counters is not None else (0, 0, ())
        keys = ((pid, thread, count) for thread, count in enumerate(turns))
        self._unchanged = {key: self._unchanged.get(key, -1) + 1 for key in keys}
        if max(self._unchanged.values(), default=0) < HANGING_CHECKS:
            return
        self._unchanged = {}
        if await asyncio.to_thread(handover.is_other_executable, pid, supervisor.binary_path()):
            return  # the idle threads of earlier releases sleep without a limit
        log.warning("the proxy's worker hangs, killing it", extra={"pid": pid})
        self._plane.report("dataplane-hung", f"the proxy's worker (pid {pid}) did not respond, and is replaced")
        supervisor.kill(pid, start_ticks)
        try:
            await self._plane.ask()
        except DataPlaneError:  # the supervisor hangs, too
            self._plane.kill_supervisor()

    async def check_libraries(self) -> None:
        """Hand over to a new worker once the same libraries were missing at two checks, so that the update is complete.
        Each set of libraries gets one attempt."""
        counters = self._plane.counters
        pid = counters.worker_pid if counters is not None else 0
        before, self._replaced = self._replaced, await asyncio.to_thread(handover.replaced_libraries, pid)
        if not self._replaced or self._replaced != before or self._replaced == self._tried:
            return
        self._tried, names = self._replaced, ", ".join(sorted(name for name, _ in self._replaced))
        try:
            await self._plane.upgrade(WorkerLimits(), why=f"an update has replaced {names}")
        except ZlayerError as exc:
            text = f"the proxy keeps running with the old {names}: {exc}. Try: zlayer proxy upgrade"
            self._plane.report("dataplane-not-upgraded", text)
