"""Builds the listeners, routes and backends that a node's data plane serves. Pure; equal input gives equal output.

Each endpoint listens on its service's virtual addresses at its own port, for any host. A public endpoint also listens
on the node's addresses at `listen`, or on the one address that it names; only there may a PROXY header come first.
Where an endpoint opens a port to the cluster, public endpoints with that port listen on the node's addresses alone.

Replicas of an old revision are reached as their revision declares: at its port, in its protocol, with or without the
route's prefix. When an endpoint gets another port, containers that are about to be replaced still reach it at the old
port.

While a deployment is being deleted, its routes stay without backends, so that open requests finish. A service that was
removed from its file keeps its internal routes while its last replicas drain; its public routes are removed at once,
since another service may claim them.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import partial
from itertools import chain
from types import MappingProxyType
from typing import Literal, TypeAlias
from urllib.parse import unquote

import msgspec

from zlayer.config import Config
from zlayer.control.dispatch.cache_routing_core import RunningVersions, cache_state
from zlayer.control.dispatch.canary_routing_core import with_canary
from zlayer.control.dispatch.cluster_state_core import (
    ClusterState,
    DeploymentIndexes,
    ServiceIndex,
    ServiceKey,
    auth_services,
)
from zlayer.control.dispatch.memo import Memo
from zlayer.control.dispatch.routing_tls_core import (
    redirects_of,
    tls_end,
    upstream_tls,
    with_any_host,
    with_on_demand,
    without_served,
)
from zlayer.control.dispatch.seen_ports_core import list_waiting_listeners
from zlayer.control.dispatch.unready_core import (
    SUCCESSOR_WAIT_S,
    expects_replicas,
    follows_network,
    has_network,
    has_peers,
    is_being_replaced,
    is_running,
    keeps_requests,
)
from zlayer.model.allocation import AllocationView, find_ports
from zlayer.model.deployment import PROXY_IN, AdaptiveScale, Endpoint, Monitors, Service, Targets, needs_plain_http
from zlayer.model.edge.cache import CacheState
from zlayer.model.edge.direct_path import why_proxied
from zlayer.model.edge.http_rules import NO_RULES, BasicAuth, ForwardAuth, HttpRules, OidcAuth, Redirect, RedirectTable
from zlayer.model.edge.routing import Backend, BackendProtocol, Listener, ListenerKind, Route, Routing, UpstreamTls
from zlayer.model.edge.site_guards import CLOSED_SITE, GUARDS_HEADER, MAX_GUARDS_CHARS, describe_guards
from zlayer.model.edge.static import GUARDED_HEADER
from zlayer.model.edge.wide_ranges import container_ranges, narrow_allow
from zlayer.model.ids import AllocationId
from zlayer.model.records import CanaryRecord, PauseRecord, ScaleRecord, VirtualAddress

_ListenerKey: TypeAlias = tuple[str, int, bool, ListenerKind]  # address, port, whether it is internal, kind

_Replicas: TypeAlias = tuple[tuple[AllocationView, Service], ...]  # each replica with the service that it runs

# Protocol → kind of listener; all other protocols need an http listener
_KINDS: dict[str, ListenerKind] = {"tcp": "tcp", "udp": "udp"}
_PROXY_OUT: dict[str, Literal[0, 1, 2]] = {"out": 2, "both": 2, "out_v1": 1, "both_v1": 1}


class _RouteSource(msgspec.Struct, frozen=True, kw_only=True):
    """Everything that the routes of one service depend on."""

    deployment: str  # the name as in the deployment file, with upper-case letters
    name: str
    service: Service
    is_declared: bool  # False: the service was removed from the file, and its last replicas drain
    address: VirtualAddress
    replicas: _Replicas
    unready: _Replicas  # see `Route.unready`
    awaits_successor: bool
    is_growing: bool
    pause: PauseRecord | None
    scale: ScaleRecord | None
    canary: CanaryRecord | None
    cache: CacheState | None  # None: no cache answers
    former_ports: tuple[tuple[str, int], ...]
    auth_endpoints: Mapping[str, str]  # SERVICE.DEPLOYMENT → the endpoint that is asked about requests
    users_since: Mapping[str, float]  # by endpoint; see DeploymentRecord
    allow_omits_containers: bool  # see DeploymentRecord
    waiting: tuple[Listener, ...]  # see `seen_ports_core`


class _Routes(msgspec.Struct, frozen=True):
    """The routes of one service, or of all services of a deployment, and what else their endpoints need."""

    internal: tuple[Listener, ...] = ()  # on virtual addresses, which belong to one service each
    public: tuple[tuple[_ListenerKey, Endpoint, Route], ...] = ()
    redirected: tuple[Endpoint, ...] = ()  # public endpoints, whose hosts may redirect http to https
    plain: tuple[_ListenerKey, ...] = ()  # listeners that are needed even without a route: for redirects and ACME


class Router:
    """Builds one routing after another. Parts that have not changed are the same objects as before."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._replicas: Memo[ServiceKey, _Replicas] = Memo()
        self._services: Memo[ServiceKey, _Routes] = Memo()
        self._deployments: Memo[str, _Routes] = Memo()
        self._listeners: Memo[_ListenerKey, Listener] = Memo()

    def build(self, state: ClusterState, indexes: Mapping[str, ServiceIndex] | None = None) -> Routing:
        """Return the routing at the state's revision. `indexes`: those of `state`. Raises StoreError as
        `ServiceIndex.service_of` does."""
        internal: list[Listener] = []
        public: dict[_ListenerKey, list[tuple[Endpoint, Route]]] = {}
        redirected: list[Endpoint] = []
        for deployment, index in (DeploymentIndexes().update(state) if indexes is None else indexes).items():
            auth_endpoints = {asked: _auth_endpoint(asked, deployment, state) for asked in index.auth_services}
            make = partial(self._deployment_routes, deployment, index, auth_endpoints)
            routes = self._deployments.get(deployment, (index, auth_endpoints), make)
            internal += routes.internal
            for key in routes.plain:
                public.setdefault(key, [])
            for key, endpoint, route in routes.public:
                public.setdefault(key, []).append((endpoint, route))
            redirected += routes.redirected
        redirects = redirects_of(redirected, self._config)
        on_demand = tuple(host for host in state.on_demand if ("acme", host) in state.certificates)
        listeners = []
        for key, served in sorted(public.items(), key=lambda item: item[0]):
            # A tcp endpoint takes precedence over a listener that only redirects
            if served or (*key[:3], "tcp") not in public:
                make_listener = partial(_make_listener, key, served, self._config, redirects, on_demand)
                listeners.append(self._listeners.get(key, (served, redirects, on_demand), make_listener))
        for memo, keys in ((self._replicas, state.addresses), (self._services, state.addresses)):
            memo.keep(keys)
        self._deployments.keep(indexes or ())
        self._listeners.keep(public)
        records = sorted(state.deployments.values(), key=lambda record: (record.updated_at, record.spec.name))
        unchanged = tuple(record.spec.name for record in records)
        return Routing(revision=state.revision, listeners=(*listeners, *internal), longest_unchanged=unchanged)

    def _deployment_routes(self, deployment: str, index: ServiceIndex, auth_endpoints: Mapping[str, str]) -> _Routes:
        services = [
            self._services.get(key, source, partial(_service_routes, source, self._config))
            for key, source in _route_sources(deployment, index, auth_endpoints, self._replicas)
        ]
        return _Routes(
            *(tuple(chain.from_iterable(parts)) for parts in zip(*map(msgspec.structs.astuple, services), strict=True))
        )


def routing_of(state: ClusterState, config: Config) -> Routing:
    """Return the routing of a single state."""
    return Router(config).build(state)


def _route_sources(
    deployment: str, index: ServiceIndex, auth_endpoints: Mapping[str, str], memo: Memo[ServiceKey, _Replicas]
) -> Iterable[tuple[ServiceKey, _RouteSource]]:
    state, versions = index.state, RunningVersions(index)
    users_since = state.deployments[deployment].users_since if deployment in state.deployments else {}
    omits = deployment in state.deployments and state.deployments[deployment].allow_omits_containers
    for key, service in index.routed_services.items():
        views, scale = index.replicas.get(key, []), state.scales.get(key)
        replicas = memo.get(key, (views, index.sources_of(key)), partial(_routed_replicas, views, index))
        if service.network.share:
            replicas = tuple(replica for replica in replicas if _is_connected(*replica, key, index))
        is_served = any(not view.allocation.is_leaving and _has_backend(view) for view, _ in replicas)
        awaits_successor, unready = (False, ()) if is_served else _without_healthy_replica(key, service, index)
        unready = tuple(replica for replica in unready if not keeps_requests(*replica))
        if service.like_docker and unready and not awaits_successor:  # Docker's ports do not depend on health
            replicas, unready = (*replicas, *unready), ()
        name = state.deployments[deployment].spec.name if deployment in state.deployments else deployment
        waiting = list_waiting_listeners(
            name, service, state.addresses[key].address4, views, awaits_successor=awaits_successor
        )
        yield (
            key,
            _RouteSource(
                deployment=name,
                name=key[1],
                service=service,
                is_declared=index.current_service(*key) is not None,
                address=state.addresses[key],
                replicas=replicas,
                unready=unready,
                awaits_successor=awaits_successor,
                is_growing=is_served and scale is not None and expects_replicas(views, scale.wanted),
                pause=state.pauses.get(key),
                scale=scale,
                canary=state.canaries.get(key),
                cache=cache_state(state, key, service, (view for view, _ in replicas), versions),
                former_ports=index.former_ports(deployment, service),
                auth_endpoints={asked: auth_endpoints[asked] for asked in auth_services(service)},
                users_since=users_since.get(key[1], {}),
                allow_omits_containers=omits,
                waiting=tuple(waiting),
            ),
        )


def _is_connected(view: AllocationView, spec: Service, key: ServiceKey, index: ServiceIndex) -> bool:
    """Return whether a replica keeps its network: its own, or that of another service's replica."""
    return not spec.network.share or has_network(view, index.replicas.get((key[0], spec.network.share), []))


def _without_healthy_replica(key: ServiceKey, service: Service, index: ServiceIndex) -> tuple[bool, _Replicas]:
    """Return whether requests wait for a successor, and the replicas that containers reach meanwhile."""
    record, scale = index.state.deployments.get(key[0]), index.state.scales.get(key)
    if record is None or record.deleting or key[1] not in record.spec.services or _holds_requests(service, scale):
        return False, ()
    views = index.replicas.get(key, [])
    owners = index.replicas.get((key[0], service.network.share or ""), [])
    is_expected = is_being_replaced(views) or (bool(owners) and follows_network(views, owners))
    awaits_successor = scale is not None and scale.wanted > 0 and is_expected
    running = sorted(filter(is_running, views), key=lambda view: (view.allocation.replica, view.allocation.id))
    # A worker may have the image and the `expose` of a server, but does not listen
    others = (one for one in record.spec.services.values() if not find_ports(views) or _may_listen(key[0], one, index))
    if running and awaits_successor and not has_peers(service, others):
        running = []
    return awaits_successor, tuple((view, index.service_of(view.allocation)) for view in running)


def _may_listen(deployment: str, service: Service, index: ServiceIndex) -> bool:
    views = index.replicas.get((deployment, service.name), ())
    return bool(find_ports(views)) or all(view.status is None or view.status.ports is None for view in views)


def _auth_endpoint(asked: str, deployment: str, state: ClusterState) -> str:
    """Return the endpoint that is asked about requests to services of `deployment`; empty: there is none."""
    name, _, owner = asked.partition(".")
    record = state.deployments.get(owner.lower())
    target = record.spec.auth_endpoint(name, deployment) if record is not None else None
    return f"{record.spec.name}/{name}/{target.name}" if record is not None and target is not None else ""


def _routed_replicas(views: Sequence[AllocationView], index: ServiceIndex) -> _Replicas:
    """Return the replicas that requests may be sent to, by number."""
    routed = list(filter(_has_backend, views))
    if not any(view.status is not None and view.status.is_ready and not view.allocation.is_leaving for view in routed):
        failing = (view for view in views if is_running(view) and not _has_backend(view))
        routed += (view for view in failing if keeps_requests(view, index.service_of(view.allocation)))
    routed += (view for view in views if _keeps_streams(view, index))
    routed.sort(key=lambda view: (view.allocation.replica, view.allocation.id))
    return tuple((view, index.service_of(view.allocation)) for view in routed)


def _service_routes(source: _RouteSource, config: Config) -> _Routes:
    service, address = source.service, source.address
    cluster_ports = {
        (endpoint.port, endpoint.protocol == "udp") for endpoint in service.endpoints if endpoint.for_cluster
    }
    internal: dict[_ListenerKey, list[tuple[Endpoint, Route]]] = {}
    public: list[tuple[_ListenerKey, Endpoint, Route]] = []
    redirected: list[Endpoint] = []
    plain: list[_ListenerKey] = []
    inner = {endpoint.name: endpoint for endpoint in service.inner_endpoints}
    for endpoint in service.endpoints:
        # A program in the node's own network could not listen on a port that is in use at the virtual address
        is_node_only = service.network.host or (
            endpoint.is_public and (endpoint.port, endpoint.protocol == "udp") in cluster_ports
        )
        route = with_canary(_make_route(source, endpoint), source.canary, (view for view, _ in source.replicas))
        kind = _KINDS.get(endpoint.protocol, "http")
        ports = (endpoint.port, *(port for name, port in source.former_ports if name == endpoint.name))
        if (own := inner.get(endpoint.name)) is not None and not is_node_only:
            own_route = route if own is endpoint else _make_route(source, own)
            for key in ((ip, port, True, kind) for ip in (address.address4, address.address6) if ip for port in ports):
                internal.setdefault(key, []).append((own, own_route))
        if source.is_declared and endpoint.is_public:
            all_addresses = [ip for ip in (config.public_address4, config.public_address6) if ip]
            node_addresses = [endpoint.listen_address] if endpoint.listen_address else all_addresses
            port = _public_port(endpoint, config)
            public += [((ip, port, False, kind), endpoint, route) for ip in node_addresses]
            redirected.append(endpoint)
            if needs_plain_http(endpoint.protocol, endpoint.tls, redirects=endpoint.redirect_https):
                plain += [(ip, config.http_port, False, "http") for ip in all_addresses]
    listeners = []
    for key, routes in sorted(internal.items(), key=lambda item: item[0]):
        http = [route for route in routes if route[0].protocol != "https"]
        listeners.append(_make_listener(key, http or routes, config))  # on a virtual address, http wins over https
    used = {port for _, port, _, kind in internal if kind != "udp"}  # also former ports
    listeners += [listener for listener in source.waiting if listener.port not in used]
    return _Routes(tuple(listeners), tuple(public), tuple(redirected), tuple(plain))


def _public_port(endpoint: Endpoint, config: Config) -> int:
    if endpoint.listen is not None:
        return endpoint.listen
    return config.https_port if endpoint.protocol == "https" else config.http_port


def _has_backend(view: AllocationView) -> bool:
    """Return whether requests may be sent to the replica: it is ready or overloaded, or drains and still runs.
    Containers of jobs get none."""
    allocation, status = view.allocation, view.status
    if status is None or allocation.run or allocation.desired not in ("running", "frozen") or status.phase != "running":
        return False
    if allocation.is_leaving:
        return bool(status.address4 or status.address6) and not status.frozen
    return (status.is_ready or status.is_overloaded) and status.attempt == allocation.attempt


def _keeps_streams(view: AllocationView, index: ServiceIndex) -> bool:
    """Return whether a replica that was told to stop may still finish its event streams. The proxy closes them when
    the draining backend leaves the routing."""
    allocation, status = view.allocation, view.status
    if allocation.desired != "stopped" or allocation.draining_since is None or allocation.run:
        return False
    if status is None or view.silent_since is not None or status.phase not in ("running", "stopping"):
        return False
    return not (status.is_grace_ending or status.frozen) and index.service_of(allocation).stop.streams_s > 0


def _holds_requests(service: Service, scale: ScaleRecord | None) -> bool:
    """Return whether requests wait for a replica when there is none: a sleeping service wakes up for them, one that an
    operator stopped does not."""
    is_stopped = scale is not None and scale.wanted == 0 and scale.by != "demand"
    return isinstance(service.scale, AdaptiveScale) and service.scale.min == 0 and not is_stopped


def _backend_protocol(endpoint: Endpoint, route_endpoint: Endpoint) -> BackendProtocol:
    """Return how a replica with `endpoint` is reached, in a route that was made for `route_endpoint`."""
    return BackendProtocol(
        upstream=endpoint.upstream,
        upstream_tls=upstream_tls(endpoint) if endpoint.upstream == "tls" else UpstreamTls(),
        proxy_out=_PROXY_OUT.get(endpoint.proxy_protocol, 0),
        strip_prefix=endpoint.strip_prefix if endpoint.strip_prefix != route_endpoint.strip_prefix else None,
    )


def _old_endpoint(endpoint: Endpoint, spec: Service, current: Service) -> Endpoint | None:
    """Return the endpoint of an old revision (`spec`) that corresponds to `endpoint`: the one of the same name, else a
    renamed one that served the same address and path."""
    own = spec.endpoint(endpoint.name)
    if own is not None or spec is current:
        return own
    renamed = (
        old for old in spec.endpoints if current.endpoint(old.name) is None and _served_at(old) == _served_at(endpoint)
    )
    return next(renamed, None)


def _served_at(endpoint: Endpoint) -> tuple[object, ...]:
    listen = (endpoint.listen_address, endpoint.listen) if endpoint.is_public else endpoint.port
    return endpoint.exposure, _KINDS.get(endpoint.protocol, "http"), listen, frozenset(endpoint.hosts), endpoint.path


def _http_rules(endpoint: Endpoint, source: _RouteSource) -> HttpRules:
    """Return the rules of a public endpoint without its other fields."""
    rules = HttpRules(**{name: getattr(endpoint, name) for name in HttpRules.__struct_fields__})
    if isinstance(rules.auth, BasicAuth):
        basic = msgspec.structs.replace(rules.auth, version=source.service.secrets.get(rules.auth.secret, 0))
        rules = msgspec.structs.replace(rules, auth=basic)
    elif isinstance(rules.auth, ForwardAuth):
        forward = msgspec.structs.replace(rules.auth, endpoint=source.auth_endpoints[rules.auth.service])
        rules = msgspec.structs.replace(rules, auth=forward)
    elif isinstance(rules.auth, OidcAuth):
        oidc = msgspec.structs.replace(rules.auth, users_since=source.users_since.get(endpoint.name, 0.0))
        rules = msgspec.structs.replace(rules, auth=oidc)
    if source.service.static is not None:
        rules = _with_site_rules(rules, endpoint, source.service)
    return rules if endpoint.is_public and rules != NO_RULES else NO_RULES


def _with_site_rules(rules: HttpRules, endpoint: Endpoint, service: Service) -> HttpRules:
    """Add what a static site's file server cannot see: the endpoint's login, the guarded paths, and a missing slash
    after a prefix that is stripped. Without that slash, relative links would leave the site."""
    guards = describe_guards(endpoint, service.endpoints)
    headers = {
        **rules.request_headers,
        GUARDED_HEADER: "1" if rules.auth is not None else "",
        GUARDS_HEADER: guards if len(guards) <= MAX_GUARDS_CHARS else CLOSED_SITE,  # admitted by an earlier release
    }
    path, redirects = endpoint.path, rules.redirects
    has_own_rule = path in rules.respond or RedirectTable(redirects).find(unquote(path)) or f"{path}/" in redirects
    if endpoint.strip_prefix and path != "/" and not has_own_rule:
        redirects = {**redirects, path: Redirect(to=f"{path}/")}
    return msgspec.structs.replace(rules, request_headers=headers, redirects=redirects)


def _backends(replicas: _Replicas, endpoint: Endpoint, current: Service) -> tuple[Backend, ...]:
    protocol = _backend_protocol(endpoint, endpoint)
    serving = {view.allocation.workload for view, _ in replicas if not view.allocation.is_leaving}
    last = {view.allocation.id for view, _ in replicas if endpoint.is_http and _has_last_files(view, serving)}
    is_mixed = len(serving) > 1 or bool(last)
    backends = []
    for view, spec in replicas:
        own = _old_endpoint(endpoint, spec, current)
        if own is None or view.status is None:
            continue  # the replica's revision had no such endpoint
        if view.allocation.desired == "stopped" and not own.is_http:
            continue  # only event streams keep such a replica in the routing
        own_protocol = _backend_protocol(own, endpoint)
        is_failing = keeps_requests(view, spec) and not view.status.is_overloaded
        backends.append(
            Backend(
                allocation=view.allocation.id,
                address4=view.status.address4,
                address6=view.status.address6,
                port=own.port,
                draining=view.allocation.is_leaving,
                asleep=view.allocation.asleep_since is not None,
                dialect=own_protocol if own_protocol != protocol else None,
                workload=view.allocation.workload if is_mixed and endpoint.is_http else "",
                has_last_files=view.allocation.id in last,
                is_last_resort=view.status.is_overloaded or is_failing,
                is_failing=is_failing,
                revision=view.allocation.revision,
            )
        )
    return tuple(backends)


def _has_last_files(view: AllocationView, serving: set[str]) -> bool:
    """Return whether the replica drains, can still answer, and runs another workload than all that serve."""
    allocation = view.allocation
    is_awake = allocation.desired == "running" and allocation.asleep_since is None
    is_well = view.status is not None and view.status.is_ready and view.silent_since is None
    return bool(serving) and allocation.workload not in serving and is_awake and is_well


def _direct_replica(source: _RouteSource, endpoint: Endpoint) -> AllocationId | None:
    """Return the replica to which the kernel connects containers; of two during an update, the newer one."""
    if why_proxied(source.service, endpoint) or (source.scale is not None and source.scale.wanted > 1):
        return None
    serving = [replica for replica in (*source.replicas, *source.unready) if not replica[0].allocation.is_leaving]
    if not serving:
        return None
    view, spec = max(serving, key=lambda replica: replica[0].allocation.created_at)
    own = spec.endpoint(endpoint.name)
    is_able = view.status is not None and view.status.takes_direct and view.silent_since is None
    return view.allocation.id if is_able and own is not None and not why_proxied(spec, own) else None


def _make_route(source: _RouteSource, endpoint: Endpoint) -> Route:
    current, pause, protocol = source.service, source.pause, _backend_protocol(endpoint, endpoint)
    pause_s = pause.hold_s if pause is not None else 0.0
    timeouts = endpoint.timeouts
    targets = current.scale.targets if isinstance(current.scale, AdaptiveScale) else Targets()
    may_sleep = isinstance(current.scale, AdaptiveScale) and current.scale.min == 0
    if may_sleep:
        timeouts = msgspec.structs.replace(timeouts, is_idle_written=True)  # else a quiet connection prevents sleep
    return Route(
        deployment=source.deployment,
        service=source.name,
        endpoint=endpoint.name,
        hosts=tuple(sorted(endpoint.hosts)),
        path=endpoint.path,
        strip_prefix=endpoint.strip_prefix,
        hidden=endpoint.hidden,
        rules=_http_rules(endpoint, source),
        allow_omits_containers=source.allow_omits_containers and bool(endpoint.allow),
        lb=endpoint.lb,
        hash_on=endpoint.hash_on,
        sticky=endpoint.sticky,
        buffering=endpoint.buffering,
        load_shedding=endpoint.load_shedding,
        http3=endpoint.http3,
        scales_by_requests=targets.counts_requests,
        release_limit=(targets.concurrency or 0) if may_sleep or source.is_growing else 0,
        is_growing=source.is_growing,
        retries=endpoint.retries,
        timeouts=timeouts,
        max_body_bytes=endpoint.limits.max_body_bytes,
        max_head_bytes=endpoint.limits.max_head_bytes,
        max_connections=endpoint.limits.max_connections,
        rate=endpoint.limits.rate,
        holds=source.awaits_successor or _holds_requests(current, source.scale),
        awaits_successor=source.awaits_successor,
        maintenance=pause.maintenance if pause is not None and endpoint.has_http_rules else None,
        paused=pause_s > 0,
        hold_s=pause_s or (SUCCESSOR_WAIT_S if source.awaits_successor else None),
        access_log=endpoint.access_log,
        access_sample=endpoint.access_log_sample,
        trace_sample=endpoint.trace_sample,
        backends=_backends(source.replicas, endpoint, current),
        unready=_backends(source.unready, endpoint, current) if source.unready else (),
        direct=None if pause_s else _direct_replica(source, endpoint),
        proxy_out=protocol.proxy_out,
        passthrough=endpoint.tls == "passthrough",
        tls=tls_end(source.deployment, source.name, endpoint),
        upstream=protocol.upstream,
        upstream_tls=protocol.upstream_tls,
        cache=source.cache if endpoint.is_public and endpoint.cache is not None else None,
        monitors=current.scale.monitors if isinstance(current.scale, AdaptiveScale) else Monitors(),
    )


def _make_listener(
    key: _ListenerKey,
    served: Sequence[tuple[Endpoint, Route]],
    config: Config,
    redirects: Mapping[str, int] = MappingProxyType({}),
    on_demand: Collection[str] = (),
) -> Listener:
    """Return one listener. `redirects` and `on_demand` (hosts) concern only public ones."""
    address, port, internal, kind = key
    routes = [route for _, route in served]
    sorted_routes = sorted(
        with_any_host(routes) if internal and kind == "http" else routes,
        key=lambda route: (route.hosts, route.path, route.deployment, route.service, route.endpoint),
    )
    if on_demand:
        sorted_routes = with_on_demand(sorted_routes, on_demand)
    trusted = config.trusted_proxies
    if trusted and not internal:  # a trusted container could pass `allow` by naming any client
        trusted = narrow_allow(trusted, container_ranges(config.network))
    may_redirect = port == config.http_port and not internal and kind == "http"
    return Listener(
        address=address,
        port=port,
        internal=internal,
        routes=tuple(sorted_routes[:1] if kind != "http" else sorted_routes),
        kind=kind,
        tls=any(endpoint.protocol == "https" for endpoint, _ in served),
        # A port expects the PROXY header from all its clients or from none, so all of its endpoints must ask for it.
        proxy_in=not internal and bool(served) and all(endpoint.proxy_protocol in PROXY_IN for endpoint, _ in served),
        trusted=trusted,
        redirects=without_served(redirects, sorted_routes) if may_redirect else {},
    )
