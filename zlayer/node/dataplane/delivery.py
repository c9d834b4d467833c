"""Delivers each routing to the data plane as a snapshot, leaves out endpoints that it refuses, and records what it
serves.
"""

import asyncio
import errno
import logging
import os
import socket
from collections.abc import Mapping
from pathlib import Path

import msgspec

from zlayer.base.aio import in_thread
from zlayer.config import ProxyLimits
from zlayer.errors import RoutingRefusedError, RoutingSetAsideError
from zlayer.model.edge.names import Names
from zlayer.model.edge.routing import Backend, LeftOut, Routing, RoutingApplied
from zlayer.model.ids import AllocationId
from zlayer.model.security.certificates import NodeCertificates
from zlayer.node.dataplane import control, layout
from zlayer.node.dataplane.control import Reply
from zlayer.node.dataplane.counters import Counters
from zlayer.node.dataplane.filter import (
    close_endpoints,
    find_newer_endpoints,
    find_refused_endpoints,
    fit_listeners,
    for_first_release,
    without_backend_details,
    without_balancing_hints,
    without_http3,
    without_switches,
)
from zlayer.node.dataplane.slots import assign_slots
from zlayer.node.dataplane.snapshot import backends_by_key, encode, endpoints_by_key, quic_listeners
from zlayer.node.dataplane.watcher import ReportEvent, Watcher

log = logging.getLogger(__name__)

APPLY_TIMEOUT_S = 15.0  # above the 10 s that the supervisor waits for a worker that is restarting
_LACKS_HTTP3 = (
    "this proxy was built without the libraries of HTTP/3, so visitors use TCP; "
    "try: install a release archive, or run packaging/http3.sh in the source before you compile zlayer"
)


class _Encoded(msgspec.Struct, frozen=True):
    """A snapshot, with the backends and endpoints that its keys and slots stand for."""

    block: bytes
    backends: dict[int, Backend]
    backend_slots: dict[int, int]
    endpoints: dict[int, tuple[str, str, str]]
    endpoint_slots: dict[int, int]


class Delivery:
    """Delivers snapshots to the supervisor in one folder.

    One call at a time, except `set_desired`. `counters` arguments belong to the running supervisor.
    """

    def __init__(
        self, folder: Path, limits: ProxyLimits, local_range: str, watcher: Watcher, tell: ReportEvent
    ) -> None:
        self._folder = folder
        self._limits = limits
        self._local_range = local_range
        self._watcher = watcher
        self._tell = tell
        self.routing: Routing | None = None  # the desired routing; None before the first `set_desired`
        self._certificates = NodeCertificates()
        self._names = Names()
        self._is_first = False  # the first release's data plane runs and is about to be upgraded
        self._takes_names = True  # whether the running data plane accepts a snapshot with DNS names
        self._takes_details = True  # the same for what `without_backend_details` removes
        self._takes_hints = True  # the same for `without_balancing_hints`
        self._takes_switches = True  # the same for `without_switches`
        self._reads_unready = True  # the same for `Routing.is_ready`
        self._reads_congestion = True  # the same for `ProxyLimits.congestion_control`
        self._serves_http3 = True
        self.quic_ports: frozenset[tuple[str, int]] = frozenset()  # address and port of each bound QUIC listener
        self.draining_quic_ports: frozenset[tuple[str, int]] = frozenset()  # those that no longer offer HTTP/3
        self._sent: object = None  # what is served, as `_content` returns it; None: unknown
        self.applied: RoutingApplied | None = None
        self.allocation_slots: dict[AllocationId, list[int]] = {}
        self.endpoint_slots: dict[tuple[str, str, str], int] = {}
        self.scaled_slots: dict[str, int] = {}  # of endpoints with `scales_by_requests`, by their name
        self.backend_slots: dict[int, tuple[Backend, int]] = {}
        self.last_file_slots: list[tuple[AllocationId, int]] = []  # of backends with `has_last_files`

    def set_desired(self, routing: Routing, certificates: NodeCertificates, names: Names) -> None:
        """Set what the next call delivers."""
        self.routing, self._certificates, self._names = routing, certificates, names

    def set_limits(self, limits: ProxyLimits) -> None:
        """Set the limits of the next snapshot."""
        self._limits = limits

    def reset(
        self,
        *,
        is_first: bool,
        takes_switches: bool = True,
        reads_unready: bool = True,
        reads_congestion: bool = True,
        serves_http3: bool = True,
    ) -> None:
        """Forget what is served, because another supervisor runs. `is_first`: it is the first release's."""
        self._takes_switches = takes_switches
        self._reads_unready = reads_unready
        self._reads_congestion = reads_congestion
        self._serves_http3 = serves_http3
        self._sent = None
        self._is_first = is_first
        self._takes_names = self._takes_details = self._takes_hints = not is_first

    @property
    def is_partial(self) -> bool:
        """Whether some listeners, or addresses of the DNS service, could not be bound yet."""
        applied = self.applied
        lacks_names = self._takes_names and applied is not None and applied.names_at != self._names.listen
        lacks_quic = self._serves_http3 and applied is not None and bool(applied.http3_problem)
        return applied is not None and (bool(applied.failed) or lacks_names or lacks_quic)

    async def deliver_if_changed(self, counters: Counters) -> RoutingApplied:
        """Return once every data thread serves the desired routing. Sends no snapshot when nothing changed. Raises
        DataPlaneError.
        """
        routing, applied = self._desired, self.applied
        is_same = self._sent == self._content(fit_listeners(routing, self._max_listeners)[0])
        if applied is None or applied.failed or not is_same:
            return await self.deliver(counters)
        self.applied = msgspec.structs.replace(applied, revision=routing.revision)
        return self.applied

    async def deliver(self, counters: Counters) -> RoutingApplied:
        """Send the desired routing even if it is served already. Leaves out endpoints that the data plane refuses."""
        routing = self._desired
        fitting, surplus = fit_listeners(routing, self._max_listeners)
        left_out: tuple[LeftOut, ...] = ()
        served = fitting
        self._sent = None  # unknown until the answer comes: a lost answer does not undo the snapshot
        offering = {(listener.address, listener.port) for listener in fitting.listeners if listener.offers_http3}
        former = self.quic_ports | self.draining_quic_ports if self._serves_http3 else frozenset()
        if self.applied is None and self._serves_http3 and counters.thread_totals()["h3_open"] > 0:
            former = _find_bound_quic_ports(fitting)  # the last control process may have left some to drain
        self.draining_quic_ports = former - offering
        try:
            reply = await self._send_with_hints(fitting, counters)
        except RoutingRefusedError as exc:
            if isinstance(exc, RoutingSetAsideError):  # checks would accept this snapshot; only workers refuse it
                left_out = find_newer_endpoints(fitting)
            else:
                left_out = await find_refused_endpoints(
                    fitting, lambda candidate: self._why_refused(candidate, counters)
                )
            if not left_out:
                raise
            served = close_endpoints(
                fitting, [(endpoint.deployment, endpoint.service, endpoint.endpoint) for endpoint in left_out]
            )
            reply = await self._send(served, counters)
        self._sent = self._content(fitting)
        left_out = (*surplus, *left_out)
        listeners = served.listeners
        failed = tuple(
            (listeners[index].address, listeners[index].port, os.strerror(error))
            for index, error in reply.failed
            if index < len(listeners)
        )
        known = self.applied.left_out if self.applied is not None else ()
        names = self._names if self._takes_names else Names()
        quic = quic_listeners(served, names, self.draining_quic_ports) if self._serves_http3 else []
        errors = dict(reply.failed)
        quic_errors = {(one.address, one.port): errors.get(at, 0) for at, one in enumerate(quic, len(listeners))}
        self.quic_ports = frozenset(place for place, error in quic_errors.items() if not error and place in offering)
        self.applied = RoutingApplied(
            revision=routing.revision,
            failed=failed,
            left_out=left_out,
            names_at=self._names_at(reply, len(listeners) + len(quic)),
            http3_problem=self._describe_http3(served, quic_errors),
        )
        for endpoint in left_out:
            if endpoint not in known:
                name = f"{endpoint.deployment}.{endpoint.service}: endpoint {endpoint.endpoint}"
                self._tell(
                    "endpoint-left-out", f"{name} is not served, because the proxy refuses it: {endpoint.why}", "error"
                )
        return self.applied

    def _describe_http3(self, served: Routing, errors: Mapping[tuple[str, int], int]) -> str:
        """Return why HTTP/3 is not served somewhere; empty: it is. `errors`: errno or 0, by address and port."""
        for listener in served.listeners:
            if not listener.offers_http3:
                continue
            if not self._serves_http3:
                return _LACKS_HTTP3
            error = errors.get((listener.address, listener.port))
            place = f"cannot listen on {listener.address} port {listener.port}/udp"
            if error is None:
                return f"{place}: the proxy has its maximum of listeners, so visitors use TCP"
            if error:
                return f"{place}: {os.strerror(error)}, so visitors use TCP; try: ss -lunp sport = :{listener.port}"
        return ""

    @property
    def _desired(self) -> Routing:
        assert self.routing is not None  # noqa: S101  (callers call `set_desired` first)
        return self.routing

    @property
    def _max_listeners(self) -> int:
        """Return how many listeners the routing may have. Each address of the DNS service takes two more."""
        return layout.SNAPSHOT_MAX_LISTENERS - 2 * len(self._names.listen)

    def _content(self, routing: Routing) -> object:
        from_agent = routing.transparent, routing.is_ready, routing.far_nodes
        return routing.listeners, from_agent, self._certificates, self._names, self._limits

    async def _send_with_hints(self, routing: Routing, counters: Counters) -> Reply:
        """Send the snapshot; without hints for the balancer if the data plane is too old for them."""
        try:
            return await self._send_with_details(routing, counters)
        except RoutingRefusedError:
            if not self._takes_hints or without_balancing_hints(routing) is routing:
                raise
        self._takes_hints = False
        try:
            return await self._send_with_details(routing, counters)
        except RoutingRefusedError:
            self._takes_hints = True  # the hints were not the reason
            raise

    async def _send_with_details(self, routing: Routing, counters: Counters) -> Reply:
        """Send the snapshot; without details of backends if the data plane is too old for them."""
        try:
            return await self._send_with_names(routing, counters)
        except RoutingRefusedError:
            if not self._takes_details or without_backend_details(routing) is routing:
                raise
        self._takes_details = False
        try:
            return await self._send_with_names(routing, counters)
        except RoutingRefusedError:
            self._takes_details = True  # the details were not the reason
            raise

    async def _send_with_names(self, routing: Routing, counters: Counters) -> Reply:
        """Send the snapshot; without DNS names if the data plane refuses them, since they must not block the
        routing.
        """
        try:
            return await self._send(routing, counters)
        except RoutingRefusedError:
            if not self._takes_names or not self._names.listen:
                raise
        self._takes_names = False
        try:
            return await self._send(routing, counters)
        except RoutingRefusedError:
            self._takes_names = True  # names were not the reason
            raise

    def _names_at(self, reply: Reply, first: int) -> tuple[str, ...]:
        """Return the addresses that serve names. Their listeners, two per address, follow the routing's from index
        `first`.
        """
        if not self._takes_names:
            return ()
        failed = {(index - first) // 2: error for index, error in reply.failed if index >= first}
        served = tuple(address for number, address in enumerate(self._names.listen) if number not in failed)
        previous = self.applied.names_at if self.applied is not None else ()
        if failed and served != previous:
            why = os.strerror(next(iter(failed.values())))
            log.warning("names are not served everywhere", extra={"addresses": self._names.listen, "why": why})
        return served

    async def _why_refused(self, routing: Routing, counters: Counters) -> str:
        """Return why the data plane would refuse this routing; empty: it would not."""
        try:
            block = (await in_thread(self._encode, routing, counters)).block
            await asyncio.to_thread(control.check_snapshot, self._folder, block, timeout_s=APPLY_TIMEOUT_S)
        except RoutingRefusedError as exc:
            return exc.why
        return ""

    async def _send(self, routing: Routing, counters: Counters) -> Reply:
        """Send one snapshot. Raises RoutingRefusedError if the data plane refuses any of it; the previous one stays in
        use.
        """
        encoded = await in_thread(self._encode, routing, counters)  # about 0.1 ms per service
        reply = await asyncio.to_thread(control.send_snapshot, self._folder, encoded.block, timeout_s=APPLY_TIMEOUT_S)
        by_allocation: dict[AllocationId, list[int]] = {}
        for key, backend in encoded.backends.items():
            by_allocation.setdefault(backend.allocation, []).append(encoded.backend_slots[key])
        self.allocation_slots = by_allocation
        self.endpoint_slots = {encoded.endpoints[key]: slot for key, slot in encoded.endpoint_slots.items()}
        routes = (route for listener in routing.listeners for route in listener.routes)
        scaled = {(route.deployment, route.service, route.endpoint) for route in routes if route.scales_by_requests}
        self.scaled_slots = {"/".join(name): slot for name, slot in self.endpoint_slots.items() if name in scaled}
        self.backend_slots = {key: (backend, encoded.backend_slots[key]) for key, backend in encoded.backends.items()}
        served = self.backend_slots.values()
        self.last_file_slots = [(backend.allocation, slot) for backend, slot in served if backend.has_last_files]
        self._watcher.set_names(encoded.endpoints, encoded.backends)
        return reply

    def _encode(self, routing: Routing, counters: Counters) -> _Encoded:
        names, local_range = self._names if self._takes_names else Names(), self._local_range
        if not self._takes_details:
            routing = without_backend_details(routing)
        if not self._takes_hints:
            routing = without_balancing_hints(routing)
        if not self._takes_switches:
            routing = without_switches(routing)
        if not self._serves_http3:
            routing = without_http3(routing)
        if not self._reads_unready:
            routing = msgspec.structs.replace(routing, is_ready=True)
        limits = self._limits
        if not self._reads_congestion:  # such a data plane never chooses BBR
            limits = msgspec.structs.replace(limits, congestion_control="bbr")
        if self._is_first:  # which refuses fields that it does not know
            routing, local_range = for_first_release(routing), ""
        backends, endpoints = backends_by_key(routing), endpoints_by_key(routing)
        backend_slots = assign_slots(
            backends,
            counters.backend_keys(),
            counters.backend_slots,
            lambda slot: counters.open_requests(slot) > 0,
            table="backends",
        )
        endpoint_slots = assign_slots(
            endpoints, counters.endpoint_keys(), counters.endpoint_slots, lambda slot: False, table="endpoints"
        )
        certificates, draining = self._certificates, self.draining_quic_ports
        block = encode(routing, backend_slots, endpoint_slots, limits, certificates, names, local_range, draining)
        return _Encoded(block, backends, backend_slots, endpoints, endpoint_slots)


def _find_bound_quic_ports(routing: Routing) -> frozenset[tuple[str, int]]:
    """Return address and port of the public TLS listeners whose port is also in use for UDP."""
    places = ((one.address, one.port) for one in routing.listeners if one.tls and not one.internal)
    return frozenset(place for place in places if _is_udp_bound(*place))


def _is_udp_bound(address: str, port: int) -> bool:
    try:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.bind((address, port))
    except OSError as exc:
        return exc.errno == errno.EADDRINUSE
    return False
