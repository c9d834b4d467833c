"""What the API reports about the data plane: `zlayer proxy status`, `top`, `slow` and `trace`."""

from typing import Annotated

import msgspec

from zlayer.model.edge.histogram import Histogram
from zlayer.model.edge.routing import LeftOut


class ProxyEndpoint(msgspec.Struct, frozen=True, kw_only=True):
    """Counters of one endpoint since the data plane started."""

    endpoint: str  # deployment/service/endpoint
    open: int
    requests: int  # answered or aborted
    errors: int  # requests answered with a 5xx status
    gone: int  # the client disconnected before a response
    bytes_in: int
    bytes_out: int
    retries: int
    failures: dict[str, int]  # number of failures by reason
    latency: Histogram


class ProxyBackend(msgspec.Struct, frozen=True, kw_only=True):
    """Counters of one backend since it was added to the routing. `latency` is the time from sending a request to the
    response's first byte."""

    backend: str  # ID of the allocation
    address: str
    open: int
    connections: int
    requests: int
    errors: int
    failures: dict[str, int]
    ejections: int
    ejected_s: float  # remaining time without requests after failures; 0: not ejected
    latency: Histogram


class ProxyTop(msgspec.Struct, frozen=True, kw_only=True):
    """The counters at one moment. The difference between two of these is what happened in between."""

    at: float  # Unix seconds
    generation: int  # changes when the data plane restarts its counters at zero
    connections: int
    backend_connections: int
    endpoints: tuple[ProxyEndpoint, ...]
    backends: tuple[ProxyBackend, ...]


class TrafficSeries(msgspec.Struct, frozen=True, kw_only=True):
    """Traffic and memory over time, the oldest value first. null: not measured, or no requests."""

    at: float  # time of the newest value, in Unix seconds; 0: there are none
    every_s: float  # time between two values
    rate: tuple[float | None, ...] = ()  # requests per second
    errors: tuple[float | None, ...] = ()  # responses with status 5xx per second
    p50: tuple[float | None, ...] = ()  # median latency in µs
    p99: tuple[float | None, ...] = ()
    memory_bytes: tuple[float | None, ...] = ()  # the peak of the replicas on this node


class ProxyStep(msgspec.Struct, frozen=True, kw_only=True):
    """A step that a request reached, in µs after its head was complete."""

    name: str
    at_us: int


class ProxyRequest(msgspec.Struct, frozen=True, kw_only=True):
    """One recorded request. `host` and `target` may be truncated. It can also be a TCP connection or UDP session (see
    `protocol`), without method, host, target, status and trace."""

    at: float  # Unix seconds
    endpoint: str
    backend: str
    client: str
    method: str
    host: str
    target: str
    is_cut: bool  # the target is truncated
    status: int  # 0: no response was sent
    reason: str  # why the request failed; empty: it succeeded
    protocol: str
    tls: str
    attempts: int
    bytes_in: int
    bytes_out: int
    head_us: int  # time that the client took to send the head; precedes all steps
    duration_us: int
    steps: tuple[ProxyStep, ...]
    trace_id: str
    span_id: str
    parent_id: str
    is_sampled: bool
    cache: str = ""  # what the cache did, such as `hit` or `set-cookie`; empty: it took no part


class ProxyProcess(msgspec.Struct, frozen=True, kw_only=True):
    """The supervisor or the worker of the data plane. `generation` counts its predecessors."""

    pid: int  # 0: the process is not running
    generation: int


class ProxyUnbound(msgspec.Struct, frozen=True, kw_only=True):
    """An address and port on which the data plane cannot listen. It retries."""

    address: str
    port: int
    why: str


class ProxyStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The data plane's processes, limits and routing."""

    state: str  # serving; no-worker: the worker is starting; draining: shutting down
    software: str
    keeper: ProxyProcess
    worker: ProxyProcess
    draining: int  # former workers that finish their open connections
    threads: int
    max_connections: int
    max_memory_mib: int  # memory limit of the worker; 0: no limit
    confined: bool  # a filter restricts the worker's system calls
    listeners: int
    unbound: tuple[ProxyUnbound, ...]
    left_out: tuple[LeftOut, ...] = ()  # endpoints that the data plane refused
    revision: int  # revision of the routing that all threads use; 0: none
    set_aside_revision: int  # revision of the last quarantined routing, which workers refused or crashed on; 0: none
    tls_records: str = "own"  # which implementation encrypts TLS 1.3 after the handshake: own or libssl


class ProxyUpgradeRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Start parameters of the next worker. Missing ones stay unchanged."""

    threads: Annotated[int, msgspec.Meta(ge=1, le=128)] | None = None
    max_connections: Annotated[int, msgspec.Meta(ge=1, le=1_000_000)] | None = None
    max_memory_mib: Annotated[int, msgspec.Meta(ge=16, le=16 << 20)] | None = None
