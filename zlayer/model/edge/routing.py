"""The routing of a node's data plane at one store revision: listeners, routes and backends (dispatch → dataplane)."""

from typing import Literal

import msgspec

from zlayer.model.deployment import AccessLog, Balance, HashOn, Monitors, Rate, Timeouts, Upstream
from zlayer.model.edge.cache import CacheState
from zlayer.model.edge.http_rules import NO_RULES, HttpRules, Maintenance
from zlayer.model.ids import AllocationId

ListenerKind = Literal["http", "tcp", "udp"]


class UpstreamTls(msgspec.Struct, frozen=True, kw_only=True):
    """How to verify a backend that uses TLS.

    `server_name` is sent as SNI and must be in the certificate; when empty, the backend's address must be. `authority`
    is the CA that must have signed the certificate; None: no CA is accepted, so only unverified backends work.
    """

    server_name: str = ""
    authority: str | None = None
    is_verified: bool = True


class BackendProtocol(msgspec.Struct, frozen=True, kw_only=True):
    """The protocol between the proxy and a backend."""

    upstream: Upstream = "h1"
    upstream_tls: UpstreamTls = UpstreamTls()  # used when `upstream` is `tls`
    proxy_out: Literal[0, 1, 2] = 0  # version of the PROXY header that the backend gets; 0: none
    strip_prefix: bool | None = None  # None: as the route says


class Backend(msgspec.Struct, frozen=True, kw_only=True):
    """One port of one replica. A draining backend gets no new requests, but its open requests are still counted."""

    allocation: AllocationId
    address4: str
    address6: str
    port: int
    weight: int = 1
    draining: bool = False
    asleep: bool = False  # the replica's processes are paused; the data plane reports the first request, which wakes it
    is_compared: bool = False  # a canary is running, so latencies are reported per backend
    dialect: BackendProtocol | None = None  # protocol of the replica's own revision, if it differs from the route's
    workload: str = ""  # fingerprint of what the replica runs, while the route's backends run different ones
    has_last_files: bool = False  # it drains, and its version has no other replica: it is still asked for files
    is_last_resort: bool = False  # it gets requests only while no other backend is available
    is_failing: bool = False  # its check fails, and it is in the routing only because no replica is healthy
    revision: int = 0  # from which the replica was created, for the history; 0: not known


class ClientCertificates(msgspec.Struct, frozen=True, kw_only=True):
    """Requires client certificates signed by `authority` (an ID in NodeCertificates.authorities)."""

    authority: str
    is_required: bool = True


class TlsEnd(msgspec.Struct, frozen=True, kw_only=True):
    """TLS settings for a route's hosts when TLS ends at the proxy. If several routes of a host differ, the strictest
    value applies."""

    # host → certificate ID, as in model.certificates.certificate_ids; "" stands for any host
    certificates: dict[str, str]
    client_certificates: ClientCertificates | None = None
    min_version: Literal["1.2", "1.3"] = "1.2"
    hsts_s: int = 0  # max-age of Strict-Transport-Security (RFC 6797); 0: not sent
    hsts_subdomains: bool = False


class Route(msgspec.Struct, frozen=True, kw_only=True):
    """One endpoint at one listener.

    Hosts are in lower case; `*.suffix` is a wildcard. Without hosts, or with ANY_HOST, the route matches any host.
    """

    deployment: str
    service: str
    endpoint: str
    hosts: tuple[str, ...]
    path: str  # prefix that ends at a segment border
    strip_prefix: bool
    lb: Balance
    retries: int
    timeouts: Timeouts
    max_body_bytes: int | None
    backends: tuple[Backend, ...]
    proxy_out: Literal[0, 1, 2] = 0  # version of the PROXY header that backends get; 0: none
    passthrough: bool = False  # https: forward TLS to the backends without decrypting it
    tls: TlsEnd | None = None  # TLS settings at a listener with TLS; None there: use the listener's own certificate
    upstream: Upstream = "h1"
    upstream_tls: UpstreamTls = UpstreamTls()  # used when `upstream` is `tls`
    hash_on: HashOn | None = None  # used when `lb` is `hash`
    # http: size limit of the request line and headers; None: the data plane's default
    max_head_bytes: int | None = None
    max_connections: int | None = None  # clients with an open request, connection or session; None: no limit
    rate: Rate | None = None  # rate limit per client: requests, connections (tcp, passthrough) or datagrams (udp)
    holds: bool = False  # requests wait while there is no backend
    paused: bool = False  # requests wait although there are backends
    hold_s: float | None = None  # how long a request waits; None: the node's default
    access_log: AccessLog = "off"
    access_sample: int = 1
    trace_sample: int = 0
    monitors: Monitors = Monitors()  # requests that the data plane answers itself while all backends are asleep
    hidden: tuple[str, ...] = ()  # path prefixes that are answered with status 404
    rules: HttpRules = NO_RULES  # applied at listeners that are not internal
    maintenance: Maintenance | None = None  # as `rules`
    awaits_successor: bool = False  # the route `holds` because a replica is being replaced, not because it sleeps
    # replicas that run but are not healthy; at virtual addresses they get connections while no backend does
    unready: tuple[Backend, ...] = ()
    direct: AllocationId | None = None  # the replica to which the kernel may connect containers (model.direct_path)
    cache: CacheState | None = None  # set if `rules` has a cache
    sticky: bool = False  # as `rules`: a cookie names the client's backend
    buffering: bool = True  # see Endpoint
    load_shedding: bool = True  # see Endpoint
    scales_by_requests: bool = False  # the node reports a surge of requests at once
    release_limit: int = 0  # held requests that a backend gets at a time; 0: the data plane's default
    is_growing: bool = False  # further backends are expected, so the first ones do not get all held requests
    http3: bool = False  # see Endpoint and `Listener.offers_http3`
    allow_omits_containers: bool = False  # see DeploymentRecord; the agent applies it to `rules.allow`

    @property
    def has_rules(self) -> bool:
        """Whether the data plane answers or changes some requests by rules."""
        return self.rules != NO_RULES or self.maintenance is not None


class Listener(msgspec.Struct, frozen=True, kw_only=True):
    """An address and port with its routes.

    `internal` ones are virtual addresses (bound with IP_FREEBIND). Listeners for tcp and udp have exactly one route.
    X-Forwarded-* and PROXY headers are trusted only from the networks in `trusted`.
    """

    address: str  # "0.0.0.0", "::", or one virtual address
    port: int
    internal: bool
    routes: tuple[Route, ...]
    kind: ListenerKind = "http"
    tls: bool = False  # http: every connection starts with a ClientHello
    certificate: str | None = None  # with tls: for clients that name no known host; None: their handshake is refused
    redirects: dict[str, int] = {}  # http without tls: host → https port to which requests are redirected
    # every connection must start with a PROXY header and come from a `trusted` network, or is closed
    proxy_in: bool = False
    trusted: tuple[str, ...] = ()
    private_port: int = 0  # what the data plane binds, if nftables translates `port`; added by the agent

    @property
    def offers_http3(self) -> bool:
        """Whether the same port of UDP is to serve HTTP/3. QUIC has no PROXY header."""
        is_possible = self.tls and not self.internal and not self.proxy_in
        return is_possible and any(route.http3 for route in self.routes)


class Routing(msgspec.Struct, frozen=True, kw_only=True):
    """The complete routing of one node at one store revision."""

    revision: int
    listeners: tuple[Listener, ...]
    longest_unchanged: tuple[
        str, ...
    ] = ()  # deployments in this order: where two do not go together, the later one gives way
    unreached: tuple[str, ...] = ()  # virtual addresses that no container of the node can reach; added by the agent
    # replicas of this node to which the data plane may connect from a client's address; added by the agent
    transparent: frozenset[AllocationId] = frozenset()
    is_ready: bool = True  # False: `/.zlayer/ready` fails; set by the agent
    # round trip in seconds to each node at another site, by the IPv4 range of its containers; added by the agent
    far_nodes: dict[str, float] = {}


class LeftOut(msgspec.Struct, frozen=True, kw_only=True):
    """An endpoint that the data plane refused. It is left out so that the others are served."""

    deployment: str
    service: str
    endpoint: str
    why: str


class RoutingApplied(msgspec.Struct, frozen=True, kw_only=True):
    """The data plane's response to a routing: the revision in use, and what of it is not served."""

    revision: int
    failed: tuple[tuple[str, int, str], ...] = ()  # address, port and reason of listeners that could not be opened
    left_out: tuple[LeftOut, ...] = ()
    names_at: tuple[str, ...] = ()  # addresses of the DNS service
    http3_problem: str = ""  # why endpoints with `http3` are served only over TCP, and what to do
