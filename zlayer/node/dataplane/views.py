"""Builds the API's views of the data plane: processes, counters and recorded requests."""

import time
from collections.abc import Iterator

import msgspec

from zlayer.base.clock import Clock
from zlayer.errors import DataPlaneError
from zlayer.model.edge.proxy import (
    ProxyBackend,
    ProxyEndpoint,
    ProxyProcess,
    ProxyRequest,
    ProxyStatus,
    ProxyStep,
    ProxyTop,
    ProxyUnbound,
)
from zlayer.node.dataplane import layout
from zlayer.node.dataplane.plane import DataPlane
from zlayer.node.dataplane.recorder import PHASES, Request, request_hash

_FIX = "check `zlayer get node` and `zlayer events`; the supervisor logs to dataplane/keeper.log in the run folder"


_STATES = {
    layout.CONTROL_SERVING: "serving",
    layout.CONTROL_NO_WORKER: "no-worker",
    layout.CONTROL_DRAINING: "draining",
}


async def proxy_status(plane: DataPlane) -> ProxyStatus:
    """Return the data plane's processes and limits. Raises DataPlaneError while the data plane is not connected."""
    if plane.counters is None:
        raise DataPlaneError("the data plane is not connected", fix=_FIX)
    reply = await plane.ask()
    return ProxyStatus(
        state=_STATES.get(reply.state, f"state {reply.state}"),
        software=reply.software,
        keeper=ProxyProcess(pid=reply.supervisor_pid, generation=reply.supervisor_generation),
        worker=ProxyProcess(pid=reply.worker_pid, generation=max(0, reply.generation - 1)),
        draining=reply.draining,
        threads=reply.threads,
        max_connections=reply.max_connections,
        max_memory_mib=reply.max_memory_mib,
        confined=reply.is_confined,
        listeners=reply.listeners,
        unbound=tuple(ProxyUnbound(address=address, port=port, why=why) for address, port, why in plane.unbound()),
        left_out=plane.left_out(),
        revision=reply.revision,
        set_aside_revision=plane.set_aside_revision,
        tls_records="own" if reply.has_own_records else "libssl",
    )


def proxy_top(plane: DataPlane, clock: Clock) -> ProxyTop:
    """Return every served endpoint and backend. Raises DataPlaneError while the data plane is not connected."""
    counters = plane.counters
    if counters is None:
        raise DataPlaneError("the data plane is not connected", fix=_FIX)
    totals = counters.thread_totals()
    return ProxyTop(
        at=clock.now(),
        generation=plane.keeper_id,
        connections=totals["open_connections"],
        backend_connections=totals["upstream_open"],
        endpoints=tuple(_endpoints(plane)),
        backends=tuple(_backends(plane)),
    )


def _endpoints(plane: DataPlane) -> Iterator[ProxyEndpoint]:
    assert plane.counters is not None  # noqa: S101  (checked by the caller)
    for names, slot in sorted(plane.endpoint_slots.items()):
        counts = plane.counters.endpoint(slot)
        yield ProxyEndpoint(
            endpoint="/".join(names),
            open=counts.open,
            requests=sum(counts.status),
            errors=counts.status[5],
            gone=counts.status[0],
            bytes_in=counts.bytes_in,
            bytes_out=counts.bytes_out,
            retries=counts.retries,
            failures=counts.failures,
            latency=counts.latency_us,
        )


def _backends(plane: DataPlane) -> Iterator[ProxyBackend]:
    assert plane.counters is not None  # noqa: S101  (checked by the caller)
    now_ns = time.monotonic_ns()
    for backend, slot in plane.backend_slots.values():
        shared, counts = plane.counters.backend(slot), plane.counters.upstream(slot)
        address = backend.address4 or f"[{backend.address6}]"
        yield ProxyBackend(
            backend=backend.allocation,
            address=f"{address}:{backend.port}",
            open=shared["open"],
            connections=counts.connections,
            requests=counts.requests,
            errors=counts.status[5],
            failures=counts.failures,
            ejections=counts.ejections,
            ejected_s=max(0.0, (shared["ejected_until_ns"] - now_ns) / 1e9),
            latency=counts.first_byte_us,
        )


_LONG_LIVED = ("tcp", "udp", "websocket")  # open for as long as the client likes, so never "slow"


def proxy_requests(
    plane: DataPlane,
    clock: Clock,
    *,
    limit: int,
    trace: str = "",
    endpoint: str = "",
    host: str = "",
    path: str = "",
    slowest: bool = False,
    has_queries: bool = True,
) -> list[ProxyRequest]:
    """Return requests from the flight recorder: the latest first, or the slowest.

    `trace`: a trace id, span id or request id. `endpoint`, `host` and `path` are prefixes. Without `has_queries`,
    targets end before `?`, also for `path`, by which a caller could guess a query. Raises DataPlaneError.
    """
    if not plane.watcher.has_recorder:
        raise DataPlaneError("the data plane's flight recorder cannot be read", fix=_FIX)
    hashed = request_hash(trace) if trace else 0
    names: dict[int, str] = {}

    def is_wanted(request: Request) -> bool:
        name = names.setdefault(request.endpoint_key, plane.watcher.endpoint_name(request.endpoint_key))
        return (
            not (slowest and request.protocol in _LONG_LIVED)
            and (not trace or trace.lower() in (request.trace_id, request.span_id) or request.request_hash == hashed)
            and name.startswith(endpoint)
            and request.host.lower().startswith(host.lower())
            and request.target.startswith(path)
        )

    recorded = plane.watcher.requests()
    matches = list(filter(is_wanted, recorded if has_queries else map(_without_query, recorded)))
    matches.sort(key=lambda request: (request.end_us or 0) if slowest else request.start_ns, reverse=True)
    offset_s = clock.now() - time.monotonic()
    return [_view(plane, request, offset_s) for request in matches[:limit]]


def _without_query(request: Request) -> Request:
    return msgspec.structs.replace(request, target=request.target.partition("?")[0])


def _view(plane: DataPlane, request: Request, offset_s: float) -> ProxyRequest:
    phases = [(name, getattr(request, f"{name}_us")) for name in PHASES]
    return ProxyRequest(
        at=request.start_ns / 1e9 + offset_s,
        endpoint=plane.watcher.endpoint_name(request.endpoint_key),
        backend=plane.watcher.backend_name(request.backend_key),
        client=request.client,
        method=request.method,
        host=request.host,
        target=request.target,
        is_cut=request.target_bytes > len(request.target),
        status=request.status,
        reason=request.reason,
        protocol=request.protocol,
        tls=request.tls,
        attempts=request.attempts,
        bytes_in=request.bytes_in,
        bytes_out=request.bytes_out,
        head_us=request.head_us,
        duration_us=request.end_us or 0,
        steps=tuple(ProxyStep(name=name, at_us=at_us) for name, at_us in phases if at_us is not None),
        trace_id=request.trace_id,
        span_id=request.span_id if request.is_sampled else "",
        parent_id=request.parent_id,
        is_sampled=request.is_sampled,
        cache=request.cache,
    )
