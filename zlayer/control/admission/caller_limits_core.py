"""Decides whether a caller who is limited to some deployments may deploy a spec. Pure.

The caller may keep everything that its deployments have now, and add what is free for all. Anything else needs one
deploy by a caller without a limit. So the stored spec is the grant, and a spec without the name takes the grant away.
A deleted deployment keeps its grant: deleted_core.py.
"""

import itertools
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

import msgspec

from zlayer.config import Config
from zlayer.control.admission.outside_names_core import OutsideName, find_outside_names
from zlayer.control.status.why_url_core import normalize_path
from zlayer.errors import ForbiddenError
from zlayer.model.cluster import IMAGES_PORT, JOIN_PORT, LINK_PORT, MESH_PORT, PEER_PORT, STORE_PORT
from zlayer.model.deployment import Deployment, needs_plain_http
from zlayer.model.previews import PREVIEW
from zlayer.spec import ANY_HOST, Claim, claims_of

_MAX_SHOWN = 5


class CallerLimits(msgspec.Struct, frozen=True):
    """The deployments that a caller may change, and what registries have answered for this caller."""

    deployments: tuple[str, ...] = ()  # in lower case; empty: all, and nothing is checked
    private_images: Mapping[str, str] = {}  # repository → why its registry does not send it without others' logins
    inherited: tuple[str, ...] = ()  # those of `deployments` that the caller has only as environments of the others


UNLIMITED = CallerLimits()


class _Site(msgspec.Struct, frozen=True):
    """Where a public endpoint gets requests."""

    host: str
    port: int
    path: str
    options: tuple[object, ...]  # settings that apply to all paths of the host
    owner: str
    where: str


def check_caller_limits(
    spec: Deployment,
    deployed: Iterable[Deployment],
    limits: CallerLimits,
    config: Config,
    api_hosts: Sequence[str] = (),
) -> None:
    """Raise ForbiddenError if `spec` reaches further than the caller's deployments do now. `deployed`: the specs of all
    deployments. `api_hosts`: the names of the dashboard. The error names no other deployment."""
    if not limits.deployments:
        return
    own: list[Deployment] = []
    others: list[Deployment] = []
    for other in deployed:
        (own if other.key in limits.deployments else others).append(other)
    refusals: dict[str, str] = {}  # reason → first place in the file
    found = (
        _refuse_new_environment(spec, own, limits),
        _refuse_hosts(spec, own, others, config),
        _refuse_ports(spec, own, config),
        refuse_proxy_headers(spec, (*own, *others), config),
        _refuse_host_uses(spec, own, others, api_hosts, config),
    )
    for why, where in itertools.chain(*found, _refuse_names(spec, own, others, limits)):
        refusals.setdefault(why, where)
    if refusals:
        more = f"; and {len(refusals) - _MAX_SHOWN} more" if len(refusals) > _MAX_SHOWN else ""
        shown = list(refusals)[:_MAX_SHOWN]
        raise ForbiddenError(
            f"your access is limited to {', '.join(limits.deployments)}, and this reaches further",
            where=", ".join(dict.fromkeys(refusals[why] for why in shown)),
            why="; ".join(shown) + more,
            fix="have someone without this limit deploy it once; your later deploys may keep what it has then",
        )


def shared_host_warnings(spec: Deployment, deployed: Mapping[str, Deployment], config: Config) -> tuple[str, ...]:
    """Return a warning for each host that is new in `spec` and that another deployment serves: a limited caller may
    have taken a path of the host while the name was free. `deployed`: all specs by key."""
    before = {site.host for site in _find_sites([deployed[spec.key]] if spec.key in deployed else [], config)}
    new = {site.host for site in _find_sites([spec], config)} - before - {ANY_HOST}
    others = _find_sites((other for other in deployed.values() if other.key != spec.key), config) if new else ()
    shared = {(site.host, site.owner): site.path for site in others if site.host in new}
    return tuple(
        f"{spec.name} shares {host} with {owner}, which gets the requests for {path} with their cookies and passwords"
        for (host, owner), path in list(shared.items())[:_MAX_SHOWN]
    )


def find_shared_hosts(spec: Deployment, others: Iterable[Deployment], config: Config) -> set[tuple[str, str]]:
    """Return deployment and host of each site of `others` that overlaps a site of `spec`."""
    own = _SiteIndex(_find_sites([spec], config))
    return {(site.owner, site.host) for site in _find_sites(others, config) if own.overlaps(site)}


def own_port_warnings(spec: Deployment, config: Config) -> tuple[str, ...]:
    """Return a warning for each public port that zlayer itself needs."""
    written = (text.rpartition(":")[2] for text in (config.api_listen, config.metrics_listen))
    tcp = (JOIN_PORT, LINK_PORT, IMAGES_PORT, STORE_PORT, PEER_PORT, *(int(text) for text in written if text.isdigit()))
    own = {f"{MESH_PORT}/udp", *(f"{port}/tcp" for port in tcp)}
    return tuple(
        f"{where} takes port {port}, which zlayer itself needs for its API or its nodes; choose another `listen`"
        for port, where in _find_ports(spec, config).items()
        if port in own
    )


def _find_ports(spec: Deployment, config: Config) -> Mapping[str, str]:
    """Return the public ports except those of HTTP and HTTPS on the nodes' usual ones: NUMBER/tcp → place."""
    usual = {(config.http_port, "http"), (config.https_port, "https")}
    return {
        f"{claim.listen}/{'udp' if claim.transport == 'udp' else 'tcp'}": (
            f"services.{claim.service}.endpoints.{claim.endpoint}"
        )
        for claim in claims_of(spec, http_port=config.http_port, https_port=config.https_port)
        if (claim.listen, claim.transport) not in usual
    }


def _refuse_new_environment(
    spec: Deployment, own: Sequence[Deployment], limits: CallerLimits
) -> Iterator[tuple[str, str]]:
    """A new environment needs the rights for both names. It gets the grants and volumes that its own name has, and the
    callers of its base get access to it."""
    named = set(limits.deployments).difference(limits.inherited)
    is_new = all(one.key != spec.key for one in own)
    if is_new and (spec.key in limits.inherited or (spec.base and not {spec.key, spec.base.lower()} <= named)):
        yield f"{spec.name} is new", f"environments.{spec.environment}" if spec.base else "deployment"
    hosts = {one.previews.host for one in own if one.key == spec.key and one.previews is not None}
    if spec.previews is not None and spec.previews.host not in hosts:
        yield f"previews at {spec.previews.host or 'no host'} are new", f"environments.{PREVIEW}"


def _refuse_ports(spec: Deployment, own: Sequence[Deployment], config: Config) -> Iterator[tuple[str, str]]:
    """No port is free: the proxy gets it from a program of the machine, such as sshd or the API, when that restarts."""
    kept = {port for one in own for port in _find_ports(one, config)}
    return ((f"port {port} is new", where) for port, where in _find_ports(spec, config).items() if port not in kept)


def refuse_proxy_headers(spec: Deployment, deployed: Iterable[Deployment], config: Config) -> Iterator[tuple[str, str]]:
    """Yield reason and place for each endpoint that would make a port of HTTP or HTTPS expect a PROXY header. The port
    would then refuse the visitors of all deployments, also those that it only redirects to https."""

    def find_claims(one: Deployment) -> Iterator[Claim]:
        claims = claims_of(one, http_port=config.http_port, https_port=config.https_port)
        return (claim for claim in claims if claim.has_header and claim.is_routed)

    asked = list(find_claims(spec))
    trusted = (one for one in deployed if asked and not one.branch)
    expecting = {(claim.address, claim.listen) for one in trusted for claim in find_claims(one)}
    for claim in asked:
        if (claim.address, claim.listen) not in expecting:
            why = f"port {claim.listen} does not expect a PROXY header, and all its clients would have to send one"
            yield why, f"services.{claim.service}.endpoints.{claim.endpoint}.proxy_protocol"


def _refuse_names(
    spec: Deployment, own: Sequence[Deployment], others: Sequence[Deployment], limits: CallerLimits
) -> Iterator[tuple[str, str]]:
    kept = {name for one in own for name, _ in find_outside_names(one)}
    new = [(name, where) for name, where in find_outside_names(spec) if name not in kept]
    has_variables = any(name.kind == "variable" for name, _ in new)
    of_others = {name for other in others for name, _ in find_outside_names(other)} if has_variables else set()
    by_key = {other.key: other for other in others}
    for name, where in new:
        if why := _why_refused(name, of_others, by_key, limits):
            yield why, where


def _why_refused(
    name: OutsideName, of_others: Collection[OutsideName], others: Mapping[str, Deployment], limits: CallerLimits
) -> str:
    """Return why the caller may not add the name; empty: it may."""
    match name.kind:
        case "image":
            answer = limits.private_images.get(name.name)
            why = f"{name.name} is new, and its registry has to send it without another login: {answer}" * bool(answer)
        case "variable":
            why = f"another deployment uses the variable {name.name} of the node" * (name in of_others)
        case "service":
            service, _, deployment = name.name.partition(".")
            is_open = deployment.lower() in limits.deployments or _is_open(others.get(deployment.lower()), service)
            why = "" if is_open else f"{name.name} is not open to other deployments (`expose: cluster`, no `hidden`)"
        case "login":
            why = f"the pull secret {name.name} is new"
        case "certificate":
            why = f"the certificate {name.name} is new"
        case "provider":
            why = f"the identity provider {name.name} is new"
        case "dns":
            why = f"the DNS records of {name.name} are new"
        case "node":
            why = f"`mode: {name.name}` is new on these nodes, and keeps other services from them"
        case "http3":
            why = "`http3` is new, and opens a UDP port of the proxy that all deployments share"
        case "machine":
            why = f"it asks these nodes for something new: {name.name}"
    return why


def _is_open(target: Deployment | None, service: str) -> bool:
    """Return whether every container may send any request to the port that `auth: {forward: …}` would ask. The proxy
    asks without applying the rules of a public endpoint."""
    asked = target.auth_endpoint(service, asking="") if target is not None else None
    return (
        target is not None
        and asked is not None
        and any(
            endpoint.for_cluster and endpoint.port == asked.port and not endpoint.hidden
            for endpoint in target.services[service].endpoints
        )
    )


def _refuse_hosts(
    spec: Deployment, own: Sequence[Deployment], others: Sequence[Deployment], config: Config
) -> Iterator[tuple[str, str]]:
    kept, rivals = _SiteIndex(_find_sites(own, config)), _SiteIndex(_find_sites(others, config))
    for site in _find_sites([spec], config):
        if not rivals.overlaps(site):
            continue
        subject = f"hosts on port {site.port}" if site.host == ANY_HOST else site.host
        mine, theirs = kept.serving(site), rivals.serving(site)
        longest = max((len(one.path) for one in mine), default=0)
        if not mine or any(len(one.path) > longest for one in theirs):
            yield f"another deployment serves {subject}", site.where
        elif all(one.options != site.options for one in mine) and (rivals.has(site) or not kept.has_root(site)):
            yield f"another deployment shares {subject}, so its protocol and TLS settings must stay", site.where


def _refuse_host_uses(
    spec: Deployment, own: Sequence[Deployment], others: Sequence[Deployment], api_hosts: Sequence[str], config: Config
) -> Iterator[tuple[str, str]]:
    """Refuse what a host gives besides its requests: a certificate, or a rule for its subdomains."""
    kept = {(use, host) for one in own for use, host, _ in _find_host_uses(one)}
    theirs = {*api_hosts, *(site.host for site in _find_sites(others, config))}
    above = {wildcard for host in theirs for wildcard in _wildcards_of(host)}
    for use, host, where in _find_host_uses(spec):
        if (use, host) in kept:
            continue
        if any(host in (name, *_wildcards_of(name)) for name in api_hosts):
            yield f"{host} includes the name of the dashboard", where
        elif use == "certificate" and host.startswith("*."):
            yield f"the wildcard certificate for {host} is new", where
        elif use == "certificate" and host in theirs:
            yield f"another deployment serves {host}", where
        elif use == "hsts" and f"*.{host}" in above:
            yield f"HSTS would apply to hosts of others below {host}", where


def _find_host_uses(spec: Deployment) -> Iterator[tuple[str, str, str]]:
    """Yield use, host and place for all endpoints, also those that are not public."""
    for service in spec.services.values():
        for endpoint in service.endpoints:
            is_https, hsts = endpoint.protocol == "https", endpoint.tls_options.hsts
            uses = ["certificate" if is_https and endpoint.tls == "auto" else "requests"]
            uses += ["hsts"] if hsts is not None and hsts.include_subdomains else []
            where = f"services.{service.name}.endpoints.{endpoint.name}"
            yield from ((use, host, where) for use in uses for host in endpoint.hosts)


class _SiteIndex:
    """Sites by host. A look-up does not depend on the number of other hosts."""

    def __init__(self, sites: Iterable[_Site]) -> None:
        self._by_place: dict[tuple[str, int], dict[str, list[_Site]]] = {}
        for site in sites:
            self._by_place.setdefault((site.host, site.port), {}).setdefault(site.path, []).append(site)
        self._hosts = {host for host, _ in self._by_place}
        self._ports = {port for _, port in self._by_place}
        self._wildcards = {wildcard for host in self._hosts for wildcard in _wildcards_of(host)}

    def overlaps(self, site: _Site) -> bool:
        """Return whether a request for one of the sites could also be for `site`. Names count on every port, because
        browsers send their cookies to all ports."""
        if site.host == ANY_HOST:
            return site.port in self._ports
        return (
            (ANY_HOST, site.port) in self._by_place
            or site.host in self._wildcards
            or not self._hosts.isdisjoint((site.host, *_wildcards_of(site.host)))
        )

    def serving(self, site: _Site) -> Sequence[_Site]:
        """Return the sites with the same host and port whose path contains that of `site`."""
        by_path, parts = self._by_place.get((site.host, site.port), {}), site.path.split("/")
        paths = {"/", *("/".join(parts[:count]) for count in range(2, len(parts) + 1))}
        return [one for path in paths for one in by_path.get(path, ())]

    def has(self, site: _Site) -> bool:
        """Return whether a site has the same host and port."""
        return (site.host, site.port) in self._by_place

    def has_root(self, site: _Site) -> bool:
        """Return whether a site with the same host and port has the path `/`."""
        return "/" in self._by_place.get((site.host, site.port), {})


def _wildcards_of(host: str) -> Sequence[str]:
    """Return the wildcards that match the host."""
    labels = host.split(".")
    return ["*." + ".".join(labels[at:]) for at in range(1, len(labels))]


def _find_sites(specs: Iterable[Deployment], config: Config) -> Iterator[_Site]:
    """Yield the sites of the public http and https endpoints, also those of their redirects to https. Ports of tcp and
    udp endpoints are never shared (zlayer.spec.claims)."""
    for spec in specs:
        for service in spec.services.values():
            for endpoint in service.endpoints:
                if not (endpoint.is_public and endpoint.is_http):
                    continue
                is_https = endpoint.protocol == "https"
                port = endpoint.listen or (config.https_port if is_https else config.http_port)
                tls = (endpoint.tls, endpoint.tls_secret, endpoint.tls_options, endpoint.redirect_https)
                ports: dict[int, tuple[object, ...]] = {port: (endpoint.listen_address, *(tls if is_https else ()))}
                if needs_plain_http(endpoint.protocol, endpoint.tls, redirects=endpoint.redirect_https):
                    ports.setdefault(config.http_port, ("redirect",))
                where = f"services.{service.name}.endpoints.{endpoint.name}"
                path = normalize_path(endpoint.path)
                for host in endpoint.hosts or (ANY_HOST,):
                    for number, options in ports.items():
                        yield _Site(host, number, path, options, spec.name, where)
