"""The node's data plane as the control process sees it: supervises its processes, delivers snapshots, reads its
counters.
"""

import asyncio
import logging
import os
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Literal

import msgspec

from zlayer.base.aio import cancel_and_wait
from zlayer.base.clock import Clock, round_to_second
from zlayer.config import ProxyLimits
from zlayer.errors import DataPlaneError, ZlayerError
from zlayer.model.edge.names import Names
from zlayer.model.edge.routing import Backend, LeftOut, Listener, Routing, RoutingApplied
from zlayer.model.edge.traffic import Arrivals, FirstRequest, RecentLatency, Traffic
from zlayer.model.ids import AllocationId
from zlayer.model.security.certificates import NodeCertificates
from zlayer.node.dataplane import buffer_files, control, handover, layout, supervisor
from zlayer.node.dataplane.control import Reply, WorkerLimits
from zlayer.node.dataplane.counters import Counters
from zlayer.node.dataplane.delivery import APPLY_TIMEOUT_S, Delivery
from zlayer.node.dataplane.traffic import (
    TrafficReader,
    read_caches,
    read_held_requests,
    read_latencies,
    read_recent_latency,
)
from zlayer.node.dataplane.watcher import ReportEvent, Watcher

if TYPE_CHECKING:
    from zlayer.node.dataplane.old_forms import TrafficHistory

log = logging.getLogger(__name__)

RETRY_BIND_S = 5.0
QUIC_DRAIN_S = 300.0  # the longest time for which open connections keep a port that no longer offers HTTP/3
WORKER_POLL_S = 0.05


class DataPlane:
    """Implements the agent's `Proxy`. Only one task at a time may call `apply`."""

    def __init__(
        self,
        folder: Path,
        limits: ProxyLimits,
        clock: Clock,
        tell: ReportEvent = lambda *_: None,
        local_range: str = "",
        buffer_folder: Path | None = None,
    ) -> None:
        """`tell` reports node events. `local_range`: the IPv4 range of this node's containers; the proxy prefers them
        unless backends elsewhere answer faster. `buffer_folder`: on the disk for bodies of slow clients; None: they are
        buffered in memory only.
        """
        self._folder = folder
        self._limits = limits
        self._buffer_folder = buffer_folder
        self._clock = clock
        self._tell = tell
        self.watcher = Watcher(clock, tell)
        self._delivery = Delivery(folder, limits, local_range, self.watcher, tell)
        self._lock = asyncio.Lock()
        self._is_checked = False  # whether executable and limits of the running processes were compared with ours
        self._upgraded = asyncio.Event()  # our own upgrade replaced the processes: no process crashed
        self._reply: Reply | None = None
        self.was_down = False  # no data plane ran before `start`
        self._quic_drained_s = 0.0  # since a port stopped offering HTTP/3
        self._descriptor = -1
        self._counters: Counters | None = None
        self._traffic = TrafficReader()
        self.history: TrafficHistory | None = None  # set only by programs that were written for earlier releases

    # -- lifecycle -------------------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Connect to the running supervisor, or start one. Raises DataPlaneError, MissingToolError."""
        async with self._lock:
            self.was_down = not await asyncio.to_thread(supervisor.is_listening, self._folder)
            await self._connect()

    async def watch(self) -> None:
        """Run one turn of supervision: return after the supervisor or its worker exited and a successor serves the same
        routing.
        """
        reply = self._reply
        if reply is None:  # the last turn failed before it had recovered
            await self._recover()
            return
        if not self._is_checked:
            self._is_checked = True  # one attempt per start: an upgrade that fails now would soon fail again
            await self._bring_up_to_date(reply)
            return
        exited = await self._wait_for_end(reply)
        async with self._lock:  # an upgrade in progress stops the old processes on purpose
            if self._reply is not reply:
                return
        if exited == "supervisor":
            log.warning("keeper ended, starting another", extra={"pid": reply.supervisor_pid})
            self._tell(
                "dataplane-restarted", f"the data plane's supervisor (pid {reply.supervisor_pid}) exited", "warning"
            )
            self._reply = None
            await self._recover()
        else:
            await self._note_new_worker(reply)

    async def _bring_up_to_date(self, reply: Reply) -> None:
        """Upgrade the data plane if its executable or limits differ from ours. After a failure the running processes
        keep serving.
        """
        try:
            reason = await handover.upgrade_reason(reply, supervisor.binary_path(), self._limits)
            if reason:
                await self.upgrade(handover.worker_limits(self._limits), why=reason)
        except ZlayerError as exc:
            log.warning("data plane not upgraded", extra={"why": str(exc)})
            self._tell(
                "dataplane-not-upgraded",
                f"the data plane keeps running with its old executable or limits: {exc}",
                "warning",
            )

    async def adapt(self, limits: ProxyLimits) -> None:
        """Apply `threads`, `tls_records` and `congestion_control` of these limits. A failed upgrade is reported as an
        event, and the running processes keep serving.
        """
        if limits.congestion_control != self._limits.congestion_control:
            self._limits = msgspec.structs.replace(self._limits, congestion_control=limits.congestion_control)
            async with self._lock:
                self._delivery.set_limits(self._limits)
                await self._connected()
                await self._deliver_again()
        changes = {"threads": limits.threads, "tls_records": limits.tls_records}
        self._limits = msgspec.structs.replace(self._limits, **changes)
        await self._bring_up_to_date(await self.ask())

    async def upgrade(self, limits: WorkerLimits, *, why: str) -> Reply:
        """Hand over to a worker of our executable with these limits (0: unchanged) without losing a request. Raises
        DataPlaneError.
        """
        async with self._lock:
            grace_s = self._limits.upgrade_grace_s
            await handover.upgrade(self._folder, supervisor.binary_path(), self._limits, limits, grace_s=grace_s)
            await self._connect()
            await self._deliver_again()
            reply = self._reply
            assert reply is not None  # noqa: S101  (connected)
            self._upgraded.set()
        log.info("data plane upgraded", extra={"why": why, "pid": reply.worker_pid, "threads": reply.threads})
        self._tell("dataplane-upgraded", f"{why}: {reply.software} now serves with {reply.threads} threads", "info")
        return reply

    async def _recover(self) -> None:
        async with self._lock:
            await self._connect()
            try:
                await self._deliver_again()
            except BaseException:
                self._reply = None  # the next turn of `watch` recovers again
                raise

    async def _note_new_worker(self, old_reply: Reply) -> None:
        """Wait until the supervisor reports a new worker, which it starts automatically with the last snapshot."""
        deadline = self._clock.now() + self._limits.ready_timeout_s
        while True:
            reply = await self.ask()
            if reply.worker_pid != 0 and reply.worker_start_ticks != old_reply.worker_start_ticks:
                break
            if reply.supervisor_pid != old_reply.supervisor_pid or self._clock.now() > deadline:
                raise DataPlaneError("the data plane's worker exited and no new one started", where=str(self._folder))
            await self._clock.sleep(WORKER_POLL_S)  # polls, because the supervisor cannot notify callers
        log.warning("worker ended, another one serves", extra={"ended": old_reply.worker_pid, "pid": reply.worker_pid})
        text = f"the data plane's worker (pid {old_reply.worker_pid}) exited; pid {reply.worker_pid} serves now"
        self._tell("dataplane-restarted", text, "warning")
        self._reply = reply

    async def retry_bind(self) -> None:
        """Run one turn: try again to bind the listeners that could not be bound, and close drained ports of HTTP/3."""
        draining = self._delivery.draining_quic_ports
        await self._clock.sleep(round_to_second(RETRY_BIND_S))
        is_unchanged = bool(draining) and draining == self._delivery.draining_quic_ports
        self._quic_drained_s = self._quic_drained_s + RETRY_BIND_S if is_unchanged else 0.0
        is_drained = is_unchanged and (self._quic_drained_s >= QUIC_DRAIN_S or not self._has_http3_clients())
        if is_drained or self._delivery.is_partial:
            async with self._lock:
                if is_drained:
                    self._delivery.draining_quic_ports -= draining
                await self._deliver_again()

    def _has_http3_clients(self) -> bool:
        return self._counters is not None and self._counters.thread_totals()["h3_open"] > 0

    async def shutdown(self, grace_s: float) -> None:
        """Stop the data plane, for an uninstall. Open requests get `grace_s` to finish. Return when both processes have
        exited.
        """
        try:
            reply, descriptor = await asyncio.to_thread(
                control.hello, self._folder, timeout_s=supervisor.HELLO_TIMEOUT_S
            )
        except DataPlaneError:
            if not (self._folder / layout.CONTROL_WORKER_SOCKET).exists():
                return  # no process runs
            # The worker may have outlived its supervisor, and only a supervisor can stop it.
            reply, descriptor = await supervisor.find_or_start(self._folder, self._limits)
        os.close(descriptor)
        pidfds = [
            supervisor.open_pidfd(reply.supervisor_pid, reply.supervisor_start_ticks),
            supervisor.open_pidfd(reply.worker_pid, reply.worker_start_ticks),
        ]
        try:
            await asyncio.to_thread(control.shutdown, self._folder, grace_s=grace_s, timeout_s=APPLY_TIMEOUT_S)
            for pidfd in pidfds:
                await _wait_pidfd(pidfd, grace_s + 5.0)
        finally:
            _close_pidfds(pidfds)

    async def ask(self) -> Reply:
        """Return the supervisor's current report about itself and its worker. Raises DataPlaneError."""
        reply, descriptor = await asyncio.to_thread(control.hello, self._folder, timeout_s=supervisor.HELLO_TIMEOUT_S)
        os.close(descriptor)
        return reply

    async def has_former_worker(self) -> bool:
        """Return whether a replaced worker may still finish its connections."""
        try:
            async with self._lock:  # waits for an upgrade in progress
                return (await self.ask()).draining > 0
        except DataPlaneError:
            return True

    def report(self, kind: str, text: str) -> None:
        """Record a warning as an event of the node."""
        self._tell(kind, text, "warning")

    def kill_supervisor(self) -> None:
        """Kill a supervisor that does not answer; `watch` starts another."""
        if self._reply is not None:
            supervisor.kill(self._reply.supervisor_pid, self._reply.supervisor_start_ticks)

    def close(self) -> None:
        """Close counters, ring and flight recorder. The data plane keeps running."""
        self._drop_counters()
        self.watcher.close()

    # -- routing ---------------------------------------------------------------------------------------------------

    async def apply(self, routing: Routing, certificates: NodeCertificates, names: Names = Names()) -> RoutingApplied:
        """Return once every data thread serves this routing. Sends no snapshot when nothing changed. Raises
        DataPlaneError.
        """
        async with self._lock:
            self._delivery.set_desired(routing, certificates, names)
            return await self._delivery.deliver_if_changed(await self._connected())

    async def _deliver_again(self) -> None:
        """Send the last routing to the processes that run now; do nothing before the first `apply`."""
        if self._delivery.routing is not None:
            await self._delivery.deliver(await self._connected())

    def left_out(self) -> tuple[LeftOut, ...]:
        """Return the endpoints of the applied routing that the data plane refused; the others are served."""
        return self._delivery.applied.left_out if self._delivery.applied is not None else ()

    def names_at(self) -> tuple[str, ...]:
        """Return the addresses at which the DNS service answers."""
        return self._delivery.applied.names_at if self._delivery.applied is not None else ()

    def unbound(self) -> tuple[tuple[str, int, str], ...]:
        """Return the listeners of the applied routing that could not be bound yet: address, port, reason."""
        return self._delivery.applied.failed if self._delivery.applied is not None else ()

    def http3_problem(self) -> str:
        """Return why endpoints with `http3` are served only over TCP; empty: none is."""
        return self._delivery.applied.http3_problem if self._delivery.applied is not None else ""

    # -- counters --------------------------------------------------------------------------------------------------

    def open_requests(self) -> Mapping[AllocationId, int]:
        """Return the number of open requests per allocation, over all its ports."""
        counters = self._counters
        if counters is None:
            return {}
        return {
            allocation: sum(counters.open_requests(slot) for slot in slots)
            for allocation, slots in self._delivery.allocation_slots.items()
        }

    def old_event_streams(self, allocation: AllocationId, age_s: float) -> int:
        """Return how many open requests of the replica are known to be event streams older than `age_s`."""
        counters, before_ns = self._counters, time.monotonic_ns() - int(age_s * 1e9)
        slots = self._delivery.allocation_slots.get(allocation, ())
        return sum(counters.event_streams(slot, before_ns) for slot in slots) if counters is not None else 0

    def recent_latency(self, allocation: AllocationId) -> RecentLatency | None:
        """Return how fast the replica has last answered requests of this node; None: it has answered none."""
        slots = self._delivery.allocation_slots.get(allocation, ())
        return read_recent_latency(self._counters, slots) if self._counters is not None else None

    def last_page_servers(self) -> frozenset[AllocationId]:
        """Return the draining replicas that have served pages whose files no other replica has."""
        counters, slots = self._counters, self._delivery.last_file_slots
        return frozenset(allocation for allocation, slot in slots if counters is not None and counters.pages(slot))

    def first_request(self, allocation: AllocationId) -> FirstRequest | None:
        """Return the first request that an allocation served, once finished, while the flight recorder still holds the
        request.
        """
        counters, slots = self._counters, self._delivery.allocation_slots.get(allocation, ())
        if counters is None or not any(counters.backend(slot)["requests"] for slot in slots):
            return None
        served = self._delivery.backend_slots.items()
        keys = frozenset(key for key, (backend, _) in served if backend.allocation == allocation)
        finished = [request for request in self.watcher.requests(keys) if request.end_us is not None]
        if not finished:
            return None
        first = min(finished, key=lambda request: request.start_ns)
        duration_s = (first.end_us or 0) / 1e6
        finished_at = self._clock.now() - (time.monotonic_ns() - first.start_ns) / 1e9 + duration_s
        result = f"{first.method} was answered with {first.status}" if first.status else first.protocol
        text = f"first request: {result}" + (f" ({first.reason})" if first.reason else "")
        return FirstRequest(at=finished_at, took_s=duration_s, text=text)

    def held_requests(self) -> int:
        """Return how many requests wait for a backend or for the end of a pause."""
        return self._counters.held_open() if self._counters is not None else 0

    def arrivals(self) -> Mapping[str, Arrivals]:
        """Return the requests of each endpoint whose service scales by them, by the endpoint's name."""
        counters, slots = self._counters, self._delivery.scaled_slots
        return {name: Arrivals(*counters.arrivals(slot)) for name, slot in slots.items() if counters is not None}

    def traffic(self) -> Traffic | None:
        """Return the traffic of each allocation since the data plane started; None while the counters cannot be
        read.
        """
        counters, routing = self._counters, self._delivery.routing
        if counters is None or routing is None:
            return None
        routes = [route for listener in routing.listeners for route in listener.routes]
        holding = {(route.deployment, route.service, route.endpoint) for route in routes if route.holds or route.paused}
        cached = {(route.deployment, route.service, route.endpoint) for route in routes if route.cache is not None}
        return Traffic(
            at=self._clock.now(),
            generation=self.keeper_id,
            allocations=self._traffic.allocations(counters, self._delivery.backend_slots),
            held=read_held_requests(counters, self._delivery.endpoint_slots, holding),
            latencies=read_latencies(counters, self._delivery.backend_slots),
            caches=read_caches(counters, self._delivery.endpoint_slots, cached),
        )

    @property
    def counters(self) -> Counters | None:
        """Return the counters in shared memory; None before the connection."""
        return self._counters

    @property
    def listeners(self) -> tuple[Listener, ...]:
        """Return the listeners of the desired routing."""
        return self._delivery.routing.listeners if self._delivery.routing is not None else ()

    @property
    def public_ports(self) -> Mapping[tuple[str, int], set[str]]:
        """Return, by protocol and port, the services that other machines reach there, as DEPLOYMENT/SERVICE."""
        ports: dict[tuple[str, int], set[str]] = {}
        for listener in self.listeners:
            if not listener.internal and not listener.address.startswith(("127.", "::1")):
                port = ("udp" if listener.kind == "udp" else "tcp", listener.port)
                ports.setdefault(port, set()).update(f"{route.deployment}/{route.service}" for route in listener.routes)
                if (listener.address, listener.port) in self._delivery.quic_ports:
                    services = (f"{route.deployment}/{route.service}" for route in listener.routes if route.http3)
                    ports.setdefault(("udp", listener.port), set()).update(services)
        return ports

    @property
    def endpoint_slots(self) -> Mapping[tuple[str, str, str], int]:
        """Return the slots of the served endpoints by (deployment, service, endpoint)."""
        return self._delivery.endpoint_slots

    @property
    def backend_slots(self) -> Mapping[int, tuple[Backend, int]]:
        """Return the served backends and their slots by backend key."""
        return self._delivery.backend_slots

    @property
    def keeper_id(self) -> int:
        """Return a number that identifies the supervisor process and its counters memory; 0: not connected."""
        return self._reply.supervisor_start_ticks if self._reply is not None else 0

    @property
    def set_aside_revision(self) -> int:
        """Return the revision of the last quarantined snapshot, which crashed workers or was refused by one; 0:
        none.
        """
        return max(self.watcher.set_aside_revision, self._reply.set_aside_revision if self._reply is not None else 0)

    @property
    def routing_revision(self) -> int:
        """Return the revision of the served routing; 0: none yet."""
        return self._delivery.applied.revision if self._delivery.applied is not None else 0

    def describe(self) -> dict[str, str]:
        """Return the state as text by label, for `zlayer get node`."""
        if self._reply is None:
            return {"state": "not connected"}
        reply, applied = self._reply, self._delivery.applied
        text = {
            "version": reply.software,
            "keeper": f"pid {reply.supervisor_pid}",
            "threads": str(reply.threads),
            "revision": str(applied.revision) if applied is not None else "none",
        }
        if applied is not None and applied.failed:
            text["not bound"] = ", ".join(f"{address} port {port}: {why}" for address, port, why in applied.failed)
        return text

    # -- connection ------------------------------------------------------------------------------------------------

    async def _connected(self) -> Counters:
        """Return the counters of the running supervisor, after connecting if necessary. Raises DataPlaneError,
        MissingToolError.
        """
        if self._counters is None:
            await self._connect()
        assert self._counters is not None  # noqa: S101  (connected)
        return self._counters

    async def _connect(self) -> None:
        reply, descriptor = await supervisor.find_or_start(self._folder, self._limits)
        self._drop_counters()
        self._reply, self._descriptor = reply, descriptor
        self._counters = Counters(descriptor)
        is_first = reply.tls_records == 0  # only the first release's does not report this
        self._delivery.reset(
            is_first=is_first,
            takes_switches=reply.takes_switches,
            reads_unready=reply.reads_unready,
            reads_congestion=reply.reads_congestion,
            serves_http3=reply.serves_http3,
        )
        await asyncio.to_thread(self.watcher.attach, self._folder)
        if self._buffer_folder is not None:
            await asyncio.to_thread(buffer_files.offer_folder, self._folder, self._buffer_folder)

    def _drop_counters(self) -> None:
        if self._counters is not None:
            self._counters.close()
            self._counters = None
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1

    async def _wait_for_end(self, reply: Reply) -> Literal["supervisor", "worker"]:
        """Return which process exited first: "supervisor" when both did. After an upgrade of ours the value means
        nothing.
        """
        self._upgraded.clear()
        supervisor_fd = supervisor.open_pidfd(reply.supervisor_pid, reply.supervisor_start_ticks)
        worker_fd = supervisor.open_pidfd(reply.worker_pid, reply.worker_start_ticks)
        waits = [asyncio.create_task(_wait_pidfd(pidfd, None)) for pidfd in (supervisor_fd, worker_fd)]
        waits.append(asyncio.create_task(_set(self._upgraded)))
        try:
            await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
            return "supervisor" if waits[0].done() else "worker"
        finally:
            await cancel_and_wait(*waits)
            _close_pidfds([supervisor_fd, worker_fd])


async def _set(event: asyncio.Event) -> None:
    await event.wait()


def _close_pidfds(pidfds: Iterable[int | None]) -> None:
    for pidfd in pidfds:
        if pidfd is not None:
            os.close(pidfd)


async def _wait_pidfd(pidfd: int | None, timeout_s: float | None) -> None:
    """Return when the process has exited, or immediately for None. Raises DataPlaneError after `timeout_s`."""
    if pidfd is None:
        return
    loop = asyncio.get_running_loop()
    exited: asyncio.Future[None] = loop.create_future()

    def note() -> None:
        if not exited.done():
            exited.set_result(None)

    loop.add_reader(pidfd, note)
    try:
        async with asyncio.timeout(timeout_s):
            await exited
    except TimeoutError as exc:
        raise DataPlaneError(
            f"the data plane did not exit within {timeout_s:g} s", fix="kill its zlayer-dataplane processes, then retry"
        ) from exc
    finally:
        loop.remove_reader(pidfd)
