"""Encodes routing as the binary snapshot that the data plane maps (csrc/include/zl/snapshot.h). Pure."""

import functools
import hashlib
import ipaddress
import zlib
from collections.abc import Collection, Iterable, Mapping, Sequence

from zlayer.config import ProxyLimits
from zlayer.model.deployment import HashOn, Monitors, Rate, Timeouts
from zlayer.model.edge.names import PORT, Names
from zlayer.model.edge.routing import Backend, BackendProtocol, Listener, Route, Routing
from zlayer.model.ids import AllocationId
from zlayer.model.security.certificates import NodeCertificates
from zlayer.node.dataplane import layout
from zlayer.node.dataplane.snapshot_cache import cache_rules
from zlayer.node.dataplane.snapshot_distances import Distances
from zlayer.node.dataplane.snapshot_names import encode_names
from zlayer.node.dataplane.snapshot_rules import RuleSections, canonical_hosts
from zlayer.node.dataplane.snapshot_tls import TlsSections, no_tls, strictest_tls

_LB = {
    "round_robin": layout.LB_ROUND_ROBIN,
    "least_conn": layout.LB_LEAST_CONN,
    "p2c_ewma": layout.LB_P2C_EWMA,
    "hash": layout.LB_HASH,
    "random": layout.LB_RANDOM,
}
_MAX_U32 = 2**32 - 1
_HOUR_S = 3600.0
_CACHE_SIZE = 16384  # consecutive snapshots mostly contain the same names
_HOST_FIELDS = ("tls", "redirects", "routes", "proxy_in")  # what the hosts of a listener depend on
_HASH_ON = {"ip": layout.HASH_ON_IP, "header": layout.HASH_ON_HEADER, "cookie": layout.HASH_ON_COOKIE}

_ACCESS_LOG = {
    "off": layout.ACCESS_LOG_OFF,
    "json": layout.ACCESS_LOG_JSON,
    "combined": layout.ACCESS_LOG_COMBINED,
}
_UPSTREAM = {"h1": layout.UPSTREAM_H1, "h2c": layout.UPSTREAM_H2C, "tls": layout.UPSTREAM_TLS}
_KINDS = {"http": layout.LISTENER_HTTP, "tcp": layout.LISTENER_TCP, "udp": layout.LISTENER_UDP}


def backend_key(allocation: AllocationId, port: int) -> int:
    """Return the key that identifies a backend in all snapshots: 64 bits, never 0."""
    return _key(f"{allocation}:{port}")


def endpoint_key(deployment: str, service: str, endpoint: str) -> int:
    """Return the key that identifies an endpoint in all snapshots: 64 bits, never 0."""
    return _key(f"{deployment}/{service}/{endpoint}")


def backends_by_key(routing: Routing) -> dict[int, Backend]:
    """Return every backend by its key, including draining ones: their open requests keep their slot."""
    backends: dict[int, Backend] = {}
    for route in _routes(routing):
        for backend in route.backends:
            backends.setdefault(backend_key(backend.allocation, backend.port), backend)
    return backends


def endpoints_by_key(routing: Routing) -> dict[int, tuple[str, str, str]]:
    """Return every endpoint by its key, as (deployment, service, endpoint)."""
    return {
        endpoint_key(route.deployment, route.service, route.endpoint): (route.deployment, route.service, route.endpoint)
        for route in _routes(routing)
    }


def quic_listeners(routing: Routing, names: Names, draining: Collection[tuple[str, int]]) -> list[Listener]:
    """Return the listeners that get a second one for HTTP/3, as far as the snapshot has room for them.

    `draining`: addresses and ports that no longer offer HTTP/3, but still serve its open requests.
    """
    room = layout.SNAPSHOT_MAX_LISTENERS - len(routing.listeners) - 2 * len(names.listen)
    listeners = [listener for listener in routing.listeners if listener.offers_http3]
    if draining:
        taken = {listener.port for listener in routing.listeners if listener.kind == "udp" and not listener.internal}
        listeners += (
            listener
            for listener in routing.listeners
            if (listener.address, listener.port) in draining and listener.tls and listener.port not in taken
            if not listener.offers_http3 and not listener.proxy_in
        )
    return listeners[: max(0, room)]


def encode(
    routing: Routing,
    backend_slots: Mapping[int, int],
    endpoint_slots: Mapping[int, int],
    limits: ProxyLimits = ProxyLimits(),
    certificates: NodeCertificates = NodeCertificates(),
    names: Names = Names(),
    local_range: str = "",
    draining: Collection[tuple[str, int]] = (),
) -> bytes:
    """Return the snapshot. Both slot maps must hold every key of `backends_by_key` and `endpoints_by_key`.

    `local_range`: the IPv4 range of this node's containers. The routing's listeners come first, then
    `quic_listeners`, then those of the DNS service.
    """
    writer = _Writer(routing, backend_slots, endpoint_slots, limits, certificates, local_range)
    for listener in quic_listeners(routing, names, draining):
        writer.add_listener(listener, is_quic=True)
    if names.listen:
        writer.add_names(names)
    return writer.block()


class _Writer:
    """Collects the sections in an order in which each record refers only to earlier ones."""

    def __init__(
        self,
        routing: Routing,
        backend_slots: Mapping[int, int],
        endpoint_slots: Mapping[int, int],
        limits: ProxyLimits,
        certificates: NodeCertificates,
        local_range: str,
    ) -> None:
        self._revision = routing.revision
        self._limits = limits
        self._sections: list[list[bytes]] = [[] for _ in range(layout.SECTION_COUNT)]
        self._strings = bytearray()
        self._blobs: dict[int, bytes | bytearray] = {layout.SECTION_STRINGS: self._strings}  # as bytes, not records
        self._string_at: dict[bytes, int] = {}
        self._sets: dict[tuple[str, HashOn | None, tuple[tuple[int, int], ...], tuple[int, ...], int], int] = {}
        self._tls = TlsSections(certificates, self._add, self._bytes)
        self._rules = RuleSections(
            self._add, self._bytes, lambda name: endpoint_slots.get(_key(name), layout.SNAPSHOT_NONE)
        )
        self._canonical_hosts = canonical_hosts(routing.listeners)
        backends = backends_by_key(routing)
        self._local_allocations = _find_local(backends.values(), local_range)
        self._transparent = routing.transparent
        self._distances = Distances(routing.far_nodes)
        self._public_flags = 0 if routing.is_ready else layout.LISTENER_UNREADY
        if limits.congestion_control == "machine":
            self._public_flags |= layout.LISTENER_NO_BBR
        self._backend_index = self._add_backends(backends, backend_slots)
        self._prefixes: dict[tuple[str, ...], tuple[int, int]] = {}
        self._hosts: dict[object, tuple[Listener, tuple[int, int, int, int]]] = {}
        self._endpoint_index = self._add_endpoints(_routes(routing), endpoint_slots)
        for listener in routing.listeners:
            self.add_listener(listener)

    def add_names(self, names: Names) -> None:
        """Add the DNS service: port 53 of each of its addresses, over UDP and TCP."""
        self._blobs[layout.SECTION_NAMES] = encode_names(names)
        for text in names.listen:
            address, family = _address(text)
            for kind in (layout.LISTENER_DNS_UDP, layout.LISTENER_DNS_TCP):
                head = (address, PORT, family, kind, layout.LISTENER_FREEBIND)
                none = layout.SNAPSHOT_NONE
                self._add(layout.SECTION_LISTENERS, layout.SNAPSHOT_LISTENER.pack(*head, 0, 0, 0, 0, none, none, 0, 0))

    def block(self) -> bytes:
        body = bytearray()
        table: list[int] = []
        for index, records in enumerate(self._sections):
            data = self._blobs[index] if index in self._blobs else b"".join(records)
            count = len(data) if index in self._blobs else len(records)
            table += [layout.SNAPSHOT_HEADER.size + len(body) if count else 0, count]
            body += data + b"\0" * (-len(data) % 8)
        size = layout.SNAPSHOT_HEADER.size + len(body)
        table += [0] * (2 * layout.SNAPSHOT_TABLE - len(table))
        head = (layout.SNAPSHOT_MAGIC, layout.SNAPSHOT_VERSION, layout.SNAPSHOT_HEADER.size, size, self._revision)
        blank = layout.SNAPSHOT_HEADER.pack(*head, 0, 0, *table)
        checksum = zlib.crc32(bytes(body), zlib.crc32(blank))
        return layout.SNAPSHOT_HEADER.pack(*head, checksum, 0, *table) + bytes(body)

    def _add(self, section: int, record: bytes) -> int:
        self._sections[section].append(record)
        return len(self._sections[section]) - 1

    def _string(self, text: str) -> tuple[int, int]:
        return self._bytes(text.encode())

    def _bytes(self, raw: bytes) -> tuple[int, int]:
        if raw not in self._string_at:
            self._string_at[raw] = len(self._strings)
            self._strings += raw
        return self._string_at[raw], len(raw)

    def _add_backends(self, backends: Mapping[int, Backend], slots: Mapping[int, int]) -> dict[int, int]:
        index = {}
        for key, backend in backends.items():
            address, family = _address(backend.address4 or backend.address6)
            flags = layout.BACKEND_ASLEEP if backend.asleep else 0
            flags |= layout.BACKEND_LAST_RESORT if backend.is_last_resort else 0
            flags |= layout.BACKEND_OWN if backend.allocation in self._local_allocations else 0
            flags |= layout.BACKEND_TRANSPARENT if backend.allocation in self._transparent else 0
            flags |= self._distances.flags_of(backend.address4)
            workload = _key(backend.workload) % _MAX_U32 + 1 if backend.workload else 0
            fields = (backend.port, family, flags, slots[key], backend.weight, workload)
            record = layout.SNAPSHOT_BACKEND.pack(key, address, *fields)
            index[key] = self._add(layout.SECTION_BACKENDS, record)
        return index

    def _add_endpoints(self, routes: Iterable[Route], slots: Mapping[int, int]) -> dict[int, int]:
        """Add each endpoint once: its routes at virtual and public addresses carry the same settings."""
        index: dict[int, int] = {}
        for route in routes:
            key = _endpoint_key_of(route)
            if key in index:
                continue
            name = self._string("/".join((route.deployment, route.service, route.endpoint)))
            protocol = (_UPSTREAM[route.upstream], route.proxy_out, _ACCESS_LOG[route.access_log])
            flags, *limits = self._endpoint_limits(route)
            cache = cache_rules(route, self._limits.cache_memory_mib << 20, _backend_key_of)
            flags |= self._rules.flags(route.rules, route.maintenance, cache)
            tls_flags, *tls = self._upstream_tls(route)
            monitors = monitor_lines(route.monitors)
            monitor_string = self._string(monitors) if monitors else (0, 0)
            fields = (flags | tls_flags, *limits, route.access_sample, route.trace_sample, *tls, *monitor_string)
            fields += self._add_protocols(route)
            record = layout.SNAPSHOT_ENDPOINT.pack(key, slots[key], *name, *protocol, *fields)
            index[key] = self._add(layout.SECTION_ENDPOINTS, record)
        return index

    def _add_protocols(self, route: Route) -> tuple[int, int]:
        """Add the protocol settings of backends that differ from their endpoint's; return their range in the
        section.
        """
        first = len(self._sections[layout.SECTION_PROTOCOLS])
        for backend in route.backends:
            if (dialect := backend.dialect) is not None and (backend.has_last_files or not backend.draining):
                index = self._backend_index[backend_key(backend.allocation, backend.port)]
                protocol = (_UPSTREAM[dialect.upstream], dialect.proxy_out)
                flags, *tls = self._upstream_tls(dialect)
                if dialect.strip_prefix not in (None, route.strip_prefix):
                    flags |= layout.PROTOCOL_OTHER_STRIP
                record = layout.SNAPSHOT_PROTOCOL.pack(index, *protocol, flags, *tls)
                self._add(layout.SECTION_PROTOCOLS, record)
        count = len(self._sections[layout.SECTION_PROTOCOLS]) - first
        return first if count else 0, count

    def _upstream_tls(self, route: Route | BackendProtocol) -> tuple[int, ...]:
        """Return flags, server name and authority for a backend that speaks TLS."""
        tls = route.upstream_tls
        if route.upstream != "tls":
            return 0, 0, 0, layout.SNAPSHOT_NONE
        authority = layout.SNAPSHOT_NONE if tls.authority is None else self._tls.authority(tls.authority)
        flags = 0 if tls.is_verified else layout.ENDPOINT_TLS_INSECURE
        return flags, *(self._string(tls.server_name) if tls.server_name else (0, 0)), authority

    def _endpoint_limits(self, route: Route) -> tuple[int, ...]:
        """Return the record's fields from `flags` to `retry_percent`."""
        limits = self._limits
        flags = (layout.ENDPOINT_HOLD if route.holds else 0) | (layout.ENDPOINT_PAUSED if route.paused else 0)
        flags |= layout.ENDPOINT_STICKY if route.sticky else 0
        flags |= 0 if route.buffering else layout.ENDPOINT_NO_BUFFERING
        flags |= 0 if route.load_shedding else layout.ENDPOINT_NO_SHEDDING
        flags |= layout.ENDPOINT_GROWING if route.is_growing else 0
        rate = route.rate
        burst = 0 if rate is None else min(rate.requests, _MAX_U32)
        return (
            flags,
            route.max_connections or 0,
            _rate_milli(rate),
            burst,
            min(route.max_head_bytes or 0, _MAX_U32),  # 0: the data plane's own limit
            limits.min_rate_bytes,
            limits.hold_requests,
            _milliseconds(limits.hold_s if route.hold_s is None else route.hold_s),
            limits.retry_percent,
        )

    def add_listener(self, listener: Listener, *, is_quic: bool = False) -> None:
        """Add the listener with its hosts, or the one that serves these hosts over HTTP/3."""
        if listener.kind == "http":
            only_route, counts = layout.SNAPSHOT_NONE, self._hosts_of(listener)
        else:
            (route,) = listener.routes
            only_route, counts = self._add_route(route, is_tcp=listener.kind == "tcp"), (0, 0, 0, 0)
        address, family = _address(listener.address)
        flags = layout.LISTENER_FREEBIND if listener.internal else self._public_flags
        flags |= layout.LISTENER_TLS if listener.tls else 0
        flags |= layout.LISTENER_PROXY_IN if listener.proxy_in else 0
        kind = layout.LISTENER_QUIC if is_quic else _KINDS[listener.kind]
        certificate = layout.SNAPSHOT_NONE
        if listener.tls:
            certificate = self._tls.listener_certificate(listener.certificate)
        prefixes = self._prefix_range(listener.trusted)
        record = layout.SNAPSHOT_LISTENER.pack(
            address,
            listener.private_port or listener.port,
            family,
            kind,
            flags,
            *counts,
            only_route,
            certificate,
            *prefixes,
        )
        self._add(layout.SECTION_LISTENERS, record)

    def _hosts_of(self, listener: Listener) -> tuple[int, int, int, int]:
        """Return the same as `_add_hosts`. The listeners for IPv4 and IPv6 mostly have the same hosts: they share
        them."""
        key = listener.port, listener.internal, _endpoint_key_of(listener.routes[0]) if listener.routes else 0
        other, counts = self._hosts.get(key, (None, (0, 0, 0, 0)))
        if other is None or any(getattr(other, name) != getattr(listener, name) for name in _HOST_FIELDS):
            counts = self._add_hosts(listener)
            self._hosts[key] = listener, counts
        return counts

    def _add_hosts(self, listener: Listener) -> tuple[int, int, int, int]:
        """Add the listener's hosts with their routes. Return the first host's index and the numbers of exact, wildcard
        and catch-all hosts.
        """
        by_host: dict[str, list[Route]] = {host: [] for host in listener.redirects}
        for route in listener.routes:
            for host in route.hosts or ("",):
                by_host.setdefault(host, []).append(route)
        exact = sorted((host for host in by_host if host and not host.startswith("*")), key=str.encode)
        wildcards = sorted((host for host in by_host if host.startswith("*")), key=str.encode)
        catch_all = [""] if "" in by_host else []
        first = len(self._sections[layout.SECTION_HOSTS])
        for host in (*exact, *wildcards, *catch_all):
            routes = sorted(by_host[host], key=lambda route: (-len(route.path.encode()), route.path.encode()))
            route_first = len(self._sections[layout.SECTION_ROUTES])
            for route in routes:
                self._add_route(route, is_tcp=route.passthrough)
            name = self._string(host.removeprefix("*"))
            routes_of = (*name, route_first if routes else 0, len(routes))
            record = layout.SNAPSHOT_HOST.pack(*routes_of, *self._host_rules(listener, host, routes))
            self._add(layout.SECTION_HOSTS, record)
        return first, len(exact), len(wildcards), len(catch_all)

    def _host_rules(self, listener: Listener, host: str, routes: Sequence[Route]) -> tuple[int, ...]:
        """Return the record's fields from `flags` on."""
        redirect_port = listener.redirects.get(host, 0)
        if redirect_port:
            canonical_host = self._canonical_hosts.get((host, redirect_port), "")
            flags = layout.HOST_REDIRECT_HTTPS | self._rules.canonical_flags(canonical_host)
            return flags, *no_tls(redirect_port)
        flags = layout.HOST_PASSTHROUGH if any(route.passthrough for route in routes) else 0
        tls = strictest_tls(route.tls for route in routes if route.tls is not None) if listener.tls else None
        flags |= layout.HOST_HSTS_SUBDOMAINS if tls is not None and tls.hsts_subdomains else 0
        if any(route.http3 for route in routes) and listener.offers_http3:
            flags |= layout.HOST_HTTP3
        return flags, *self._tls.host(host, tls)

    def _prefix_range(self, networks: tuple[str, ...]) -> tuple[int, int]:
        if networks not in self._prefixes:
            first = len(self._sections[layout.SECTION_PREFIXES])
            for text in networks:
                network = ipaddress.ip_network(text)
                address = network.network_address.packed.ljust(16, b"\0")
                record = layout.SNAPSHOT_PREFIX.pack(address, network.version, network.prefixlen)
                self._add(layout.SECTION_PREFIXES, record)
            self._prefixes[networks] = (first if networks else 0, len(networks))
        return self._prefixes[networks]

    def _add_route(self, route: Route, *, is_tcp: bool) -> int:
        hidden = "".join(f"{text}\n" for text in route.hidden)
        hidden_offset, hidden_bytes = self._string(hidden) if hidden else (0, 0)
        limit = layout.SNAPSHOT_NO_LIMIT if route.max_body_bytes is None else route.max_body_bytes
        record = layout.SNAPSHOT_ROUTE.pack(
            *self._string(route.path),
            self._set_of(route),
            self._endpoint_index[_endpoint_key_of(route)],
            *_timeouts_ms(route.timeouts, is_tcp),
            layout.ROUTE_STRIP_PREFIX if route.strip_prefix else 0,
            limit,
            min(route.retries, layout.SNAPSHOT_MAX_RETRIES),
            hidden_bytes,
            hidden_offset,
        )
        return self._add(layout.SECTION_ROUTES, record)

    def _set_of(self, route: Route) -> int:
        """Return the set of these backends. Equal backends under equal rules share one set, so that public and virtual
        addresses balance together.
        """
        members = tuple(
            (self._backend_index[backend_key(backend.allocation, backend.port)], backend.weight)
            for backend in route.backends
            if not backend.draining
        )
        leaving = tuple(
            self._backend_index[backend_key(backend.allocation, backend.port)]
            for backend in route.backends
            if backend.has_last_files and members
        )
        identity = (route.lb, route.hash_on, members, leaving, route.release_limit)
        if identity not in self._sets:
            first = len(self._sections[layout.SECTION_MEMBERS])
            for index in (*(index for index, _ in members), *leaving):
                self._add(layout.SECTION_MEMBERS, layout.SNAPSHOT_MEMBER.pack(index))
            weight, rules = sum(weight for _, weight in members), self._set_rules(route.hash_on)
            record = layout.SNAPSHOT_SET.pack(
                _LB[route.lb], first if members else 0, len(members), weight, *rules, len(leaving), route.release_limit
            )
            self._sets[identity] = self._add(layout.SECTION_SETS, record)
        return self._sets[identity]

    def _set_rules(self, hash_on: HashOn | None) -> tuple[int, ...]:
        """Return the record's fields from `hash_on` to `failures_in_row`."""
        limits = self._limits
        return (
            layout.HASH_ON_IP if hash_on is None else _HASH_ON[hash_on.kind],
            *(self._string(hash_on.name) if hash_on is not None and hash_on.name else (0, 0)),
            round(limits.slow_start_s * 1000),
            limits.backend_connections,
            limits.backend_pending,
            limits.backend_requests,
            limits.eject_percent,
            limits.panic_percent,
            limits.failures_in_row,
        )


def monitor_lines(monitors: Monitors) -> str:
    """Return the monitors in the format of the endpoint's record."""
    agents = (f"a{agent.lower()}\n" for agent in monitors.agents)
    return "".join((*agents, *(f"p{path}\n" for path in monitors.paths)))


def _rate_milli(rate: Rate | None) -> int:
    """Return the rate in the format of the endpoint's record: requests per 1000 s, or requests per hour with a flag.

    Hourly rates have their own format because a few requests an hour round to 0 per 1000 s.
    """
    if rate is None:
        return 0
    if rate.per_s == _HOUR_S and rate.requests * 1000 < layout.SNAPSHOT_RATE_HOURLY:
        return layout.SNAPSHOT_RATE_HOURLY | rate.requests * 1000
    return max(1, min(round(rate.requests * 1000 / rate.per_s), layout.SNAPSHOT_RATE_HOURLY - 1))


def _find_local(backends: Iterable[Backend], local_range: str) -> frozenset[AllocationId]:
    """Return the allocations in this node's range; none if all are, because then there is nothing to prefer."""
    addresses = {backend.allocation: backend.address4 for backend in backends}
    local = frozenset(
        allocation for allocation, address in addresses.items() if local_range and _is_in(address, local_range)
    )
    return local if len(local) < len(addresses) else frozenset()


@functools.lru_cache(maxsize=_CACHE_SIZE)
def _is_in(address: str, prefix: str) -> bool:
    return bool(address) and ipaddress.ip_address(address) in ipaddress.ip_network(prefix)


def _backend_key_of(backend: Backend) -> int:
    return backend_key(backend.allocation, backend.port)


def _endpoint_key_of(route: Route) -> int:
    return endpoint_key(route.deployment, route.service, route.endpoint)


def _routes(routing: Routing) -> Iterable[Route]:
    return (route for listener in routing.listeners for route in listener.routes)


@functools.lru_cache(maxsize=_CACHE_SIZE)
def _key(text: str) -> int:
    return int.from_bytes(hashlib.sha256(text.encode()).digest()[:8], "little") or 1


@functools.lru_cache(maxsize=_CACHE_SIZE)
def _address(text: str) -> tuple[bytes, int]:
    address = ipaddress.ip_address(text)
    return address.packed.ljust(16, b"\0"), address.version


@functools.lru_cache(maxsize=_CACHE_SIZE)
def _timeouts_ms(timeouts: Timeouts, is_tcp: bool) -> tuple[int, int, int]:
    idle_ms = _milliseconds(timeouts.idle_s)
    if not timeouts.has_idle_limit:
        idle_ms = layout.IDLE_UNLIMITED_MS if is_tcp else layout.IDLE_DEFAULT_MS
    elif idle_ms == layout.IDLE_DEFAULT_MS:
        idle_ms += 1  # the exact value stands for the default
    return _milliseconds(timeouts.connect_s), _milliseconds(timeouts.request_s), idle_ms


def _milliseconds(duration_s: float) -> int:
    return max(1, min(round(duration_s * 1000), layout.SNAPSHOT_MAX_TIMEOUT_MS))
