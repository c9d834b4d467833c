"""Finds the endpoint that answers a URL, or else the most similar one. Pure.

Routes are chosen as the data plane does it: the exact host, then wildcards from the longest suffix, then any host; for
each of them the longest path prefix at segment borders. Paths are compared decoded, and several slashes in a row count
as one.
"""

import heapq
import itertools
import posixpath
import string
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Literal
from urllib.parse import quote, unquote, urljoin, urlsplit

import msgspec

from zlayer.base.units import format_duration, format_size
from zlayer.errors import InvalidError
from zlayer.model.deployment import Deployment, Endpoint
from zlayer.model.diagnosis.advice_core import UNKNOWN_DEPLOY
from zlayer.model.edge.address_hosts import url_host
from zlayer.model.edge.cache import FILLS, HITS, MISSES
from zlayer.model.edge.dns_zones import DnsHostRecord
from zlayer.model.edge.http_rules import BasicAuth, ForwardAuth, OidcAuth, find_redirect, redirect_target
from zlayer.model.edge.proxy import ProxyRequest
from zlayer.model.edge.zone import ZONE, is_reserved
from zlayer.model.why import Resolved, WhyFact, WhyView
from zlayer.spec import ANY_HOST, Claim, claims_of

Scheme = Literal["http", "https"]
_MAX_COMPARED = 500
_RECORDED_HOST_CHARS = 40
_MAX_REDIRECTS = 10  # browsers follow 20
_SCHEMES: dict[str, Scheme] = {"http": "http", "https": "https", "ws": "http", "wss": "https"}
_UNKNOWN_CACHE = WhyFact(
    name="cache", state="ok", text="this node's proxy has no recent request for this URL: request it, and ask again"
)


class RequestedUrl(msgspec.Struct, frozen=True, kw_only=True):
    """A URL without user, query and fragment, which may be secret."""

    scheme: Scheme
    host: str  # lower case, without a final dot; IPv6 addresses with brackets
    port: int | None  # None: the default port
    path: str

    @property
    def url(self) -> str:
        """Return the URL as text."""
        return url_of(self.scheme, self.host, self.port, self.path)


class Ports(msgspec.Struct, frozen=True, kw_only=True):
    """The ports of the nodes for endpoints without `listen`."""

    http: int
    https: int


class UrlMatch(msgspec.Struct, frozen=True, kw_only=True):
    """The endpoint that answers a URL, and the facts found on the way."""

    claim: Claim | None
    url: str  # where the endpoint is served, after redirects and with the port
    facts: tuple[WhyFact, ...]
    auth_service: str = ""  # SERVICE.DEPLOYMENT that is asked about the request
    deployment: str = ""  # without a claim: the one whose file refuses the URL


def parse_url(text: str) -> RequestedUrl:
    """Parse a URL. Raises InvalidError."""
    try:
        parts = urlsplit(text.strip())
        host, port = url_host((parts.hostname or "").rstrip(".")), parts.port
        host = host if host.isascii() else host.encode("idna").decode()
    except ValueError as exc:
        raise InvalidError(f"{_without_secrets(text)!r} is not a URL", why=str(exc), fix=_EXAMPLE) from exc
    if parts.scheme not in _SCHEMES or not host:
        why = "it has no host" if parts.scheme in _SCHEMES else f"{parts.scheme}:// is not served by host and path"
        raise InvalidError(f"{_without_secrets(text)!r} cannot be checked", why=why, fix=_EXAMPLE)
    return RequestedUrl(scheme=_SCHEMES[parts.scheme], host=host.lower(), port=port, path=parts.path or "/")


_EXAMPLE = "use a URL such as https://www.example.com/shop, or DEPLOYMENT/SERVICE"


def url_of(scheme: str, host: str, port: int | None, path: str) -> str:
    """Return the URL, without the port if it is the scheme's default."""
    default_port = {"http": 80, "https": 443}.get(scheme)
    return f"{scheme}://{url_host(host)}{'' if port in (None, default_port) else f':{port}'}{path}"


def find_endpoint(
    requested: RequestedUrl, deployments: Iterable[Deployment], ports: Ports, followed: int = 0
) -> UrlMatch:
    """Return the public endpoint that answers the URL. `followed`: how many redirects led to this URL."""
    specs = list(deployments)
    if is_reserved(requested.host):
        return _find_internal(requested, specs)
    claims = [claim for spec in specs for claim in claims_of(spec, http_port=ports.http, https_port=ports.https)]
    default_port = ports.https if requested.scheme == "https" else ports.http
    port = requested.port or default_port
    on_port = [claim for claim in claims if claim.listen == port and claim.transport != "udp" and not claim.is_aside]
    url = url_of(requested.scheme, requested.host, port, requested.path)
    if tcp_claim := next((claim for claim in on_port if claim.transport == "tcp"), None):
        text = f"port {port} belongs to {tcp_claim.owner}, a tcp endpoint, which has no hosts or paths"
        return UrlMatch(
            claim=tcp_claim, url=url, facts=(WhyFact(name="listener", state="note", text=text, cause=text),)
        )
    same_scheme = [claim for claim in on_port if claim.transport == requested.scheme]
    claim = choose_claim(same_scheme, requested.host, requested.path)
    if claim is not None:
        fact = _hidden_fact(requested, claim, specs)
        if fact is not None:
            return UrlMatch(claim=None, url=url, facts=(fact,), deployment=claim.deployment)
        if redirected := _follow_rule(requested, claim, specs, ports, followed):
            return redirected
        text = f"{claim.deployment}/{claim.service}/{claim.endpoint} serves {_describe_place(claim)}"
        endpoint = _endpoint_of(claim, specs)
        facts = [*_access_facts(endpoint), *_limit_facts(endpoint), *_cors_facts(endpoint)]
        facts.append(WhyFact(name="route", state="ok", text=text))
        if endpoint is not None and endpoint.cache is not None:
            facts.append(_UNKNOWN_CACHE)
        if requested.port is None and port != (443 if requested.scheme == "https" else 80):
            text = f"{requested.scheme} is on port {port} of these nodes: without a port, a URL needs a load balancer"
            facts.insert(
                0, WhyFact(name="port", state="note", text=text, cause=f"{requested.url} is served as {url}: {text}")
            )
        return UrlMatch(claim=claim, url=url, facts=tuple(facts), auth_service=_auth_service(endpoint, requested.path))
    if requested.scheme == "http" and port == ports.http:
        redirected = _find_redirect(requested, specs, ports, followed)
        if redirected is not None:
            return redirected
    return UrlMatch(claim=None, url=url, facts=(_not_found_fact(requested, port, on_port, claims),))


def with_deploy_command(match: UrlMatch, command: str) -> UrlMatch:
    """Return the match with advice that names the project's own command."""
    facts = (msgspec.structs.replace(fact, fix=fact.fix.replace(UNKNOWN_DEPLOY, command)) for fact in match.facts)
    return msgspec.structs.replace(match, facts=tuple(facts))


def _find_internal(requested: RequestedUrl, specs: Sequence[Deployment]) -> UrlMatch:
    """Return the endpoint behind a service's own name, SERVICE.DEPLOYMENT.zlayer.internal, which containers use with
    the endpoint's own port."""
    name, _, deployment = requested.host.removesuffix(f".{ZONE}").partition(".")
    services = [spec.services[name] for spec in specs if spec.key == deployment and name in spec.services]
    port = requested.port or (443 if requested.scheme == "https" else 80)
    if not services:
        cause = f"{requested.url} names no service: {requested.host} would be {name} of {deployment or 'no deployment'}"
        fact = WhyFact(name="route", state="wrong", text="no such service", cause=cause, fix="zlayer get deployments")
        return UrlMatch(claim=None, url=requested.url, facts=(fact,))
    for endpoint in services[0].endpoints:
        if endpoint.port == port:
            clients = "every deployment" if endpoint.for_cluster else f"{deployment} alone"
            text = f"{deployment}/{name}/{endpoint.name} on port {port}, for containers of {clients}"
            claim = Claim(listen=port, transport="http", deployment=deployment, service=name, endpoint=endpoint.name)
            if hidden := _hidden_fact(requested, claim, specs):
                return UrlMatch(claim=None, url=requested.url, facts=(hidden,), deployment=deployment)
            return UrlMatch(claim=claim, url=requested.url, facts=(WhyFact(name="route", state="ok", text=text),))
    ports = _join_some([f"{endpoint.port} ({endpoint.name})" for endpoint in services[0].endpoints]) or "none"
    text = f"{deployment}/{name} has no endpoint with port {port}; its ports: {ports}"
    fix = f"use one of its ports, or add an endpoint to {name}"
    fact = WhyFact(name="route", state="wrong", text=text, cause=f"{requested.url} is not served: {text}", fix=fix)
    return UrlMatch(claim=None, url=requested.url, facts=(fact,))


def _hidden_fact(requested: RequestedUrl, claim: Claim, specs: Sequence[Deployment]) -> WhyFact | None:
    """Return the fact that `hidden` of the endpoint makes the proxy answer 404; None: it does not."""
    endpoint, path = _endpoint_of(claim, specs), normalize_path(requested.path)
    hidden = endpoint.hidden if endpoint is not None else ()
    prefix = next((hidden_path for hidden_path in hidden if path.startswith(unquote(hidden_path))), None)
    if prefix is None:
        return None
    owner = f"{claim.deployment}/{claim.service}/{claim.endpoint}"
    return WhyFact(
        name="route",
        state="wrong",
        text=f"`hidden` of {owner} has {prefix}",
        cause=f"{requested.url} is answered with 404: `hidden` of {owner} has {prefix}",
        fix=f"to serve it, remove {prefix} from `hidden` of {owner}, then: {UNKNOWN_DEPLOY}",
    )


def _endpoint_of(claim: Claim, specs: Sequence[Deployment]) -> Endpoint | None:
    service = next(spec for spec in specs if spec.key == claim.deployment.lower()).services[claim.service]
    return service.endpoint(claim.endpoint)


def _access_facts(endpoint: Endpoint | None) -> Iterator[WhyFact]:
    """Yield which clients the proxy refuses."""
    if endpoint is not None and endpoint.is_guarded:
        networks = f"`allow` admits {_join_some(endpoint.allow)}" if endpoint.allow else ""
        denied = f"`deny` refuses {_join_some(endpoint.deny)}" if endpoint.deny else ""
        login = ""
        if isinstance(endpoint.auth, BasicAuth):
            login = f"`auth` requires a login of the secret {endpoint.auth.secret}"
        elif isinstance(endpoint.auth, ForwardAuth):
            login = f"`auth` asks {endpoint.auth.service} about each request"
        elif isinstance(endpoint.auth, OidcAuth):
            login = f"`auth` admits {_join_some(endpoint.auth.users)} after a sign-in with {endpoint.auth.provider}"
        yield WhyFact(name="access", state="ok", text="; ".join(filter(None, (denied, networks, login))))


def _limit_facts(endpoint: Endpoint | None) -> Iterator[WhyFact]:
    """Yield the limits beyond which the proxy refuses requests."""
    if endpoint is None:
        return
    limits, texts = endpoint.limits, []
    if limits.rate is not None:
        rate = f"{limits.rate.requests} requests in {format_duration(limits.rate.per_s)}"
        texts.append(f"`limits.rate`: a client gets status 429 beyond {rate}")
    if limits.max_body_bytes is not None:
        texts.append(f"`limits.max_body`: status 413 for a body beyond {format_size(limits.max_body_bytes)}")
    if limits.max_connections is not None:
        texts.append(f"`limits.max_connections`: {limits.max_connections}")
    if texts:
        yield WhyFact(name="limits", state="ok", text="; ".join(texts))


def _auth_service(endpoint: Endpoint | None, path: str) -> str:
    if endpoint is None or not isinstance(endpoint.auth, ForwardAuth):
        return ""
    is_open = any(_is_below(normalize_path(path), prefix) for prefix in endpoint.auth.open_paths)
    return "" if is_open else endpoint.auth.service


def _cors_facts(endpoint: Endpoint | None) -> Iterator[WhyFact]:
    """Yield which pages of other sites may use the endpoint."""
    if endpoint is not None and endpoint.cors is not None:
        origins = endpoint.cors.origins
        pages = "all other sites" if "*" in origins else _join_some(origins)
        yield WhyFact(name="cors", state="ok", text=f"`cors` lets pages of {pages} use it from a browser")


def _follow_rule(
    requested: RequestedUrl, claim: Claim, specs: Sequence[Deployment], ports: Ports, followed: int
) -> UrlMatch | None:
    """Return where `canonical_host`, `redirects` or `respond` of the endpoint lead; None: they do not apply."""
    endpoint, path = _endpoint_of(claim, specs), normalize_path(requested.path)
    if endpoint is None:
        return None
    if endpoint.canonical_host and requested.host != endpoint.canonical_host:
        target, rule = msgspec.structs.replace(requested, host=endpoint.canonical_host).url, "`canonical_host`"
    elif source := find_redirect(endpoint.redirects, path):
        target = redirect_target(source, endpoint.redirects[source], path)
        target = urljoin(requested.url, target) if target.startswith("/") else target
        rule = f"{source} in `redirects`"
    elif path in {unquote(source) for source in endpoint.respond}:
        text = f"answered by the proxy: `respond` of {claim.deployment}/{claim.service}/{claim.endpoint} has {path}"
        fact = WhyFact(name="respond", state="note", text=text, cause=f"{requested.url} is {text}")
        return UrlMatch(claim=claim, url=requested.url, facts=(fact,))
    else:
        return None
    text = f"redirected to {target} by {rule} of {claim.deployment}/{claim.service}/{claim.endpoint}"
    if followed == _MAX_REDIRECTS:
        cause = f"{requested.url} is redirected without end, last by {rule}"
        fact = WhyFact(name="redirect", state="wrong", text=text, cause=cause, fix="correct `redirects`")
        return UrlMatch(claim=None, url=target, facts=(fact,))
    match = find_endpoint(parse_url(target), specs, ports, followed + 1)
    is_served = match.claim is not None or match.facts[0].name != "route"
    if not is_served and parse_url(target).host not in endpoint.hosts:  # another site
        fact = WhyFact(name="redirect", state="note", text=text, cause=f"{requested.url} is {text}")
        return UrlMatch(claim=claim, url=target, facts=(fact,))
    fact = WhyFact(name="redirect", state="ok", text=text, cause=f"{requested.url} is {text}")
    return msgspec.structs.replace(match, facts=(fact, *match.facts))


def with_cache_result(view: WhyView, asked: str, requests: Iterable[ProxyRequest]) -> WhyView:
    """Return the view of a URL with what the cache did with its latest GET. `asked`: the URL with its query, which the
    view lacks. `requests`: the newest first."""
    if "://" not in view.target:  # a deployment with a service that is named cache
        return view
    url, query = parse_url(view.target), urlsplit(asked.strip()).query
    target = quote(f"{url.path}?{query}" if query else url.path, safe=string.punctuation)
    results = (request.cache for request in requests if _is_get_of(url.host, target, request))
    result = next(filter(None, results), "")
    if not result:
        return view
    reason, fix = MISSES.get(result, ("", ""))
    text = f"not cached: {reason}" if reason else f"cached: {(HITS | FILLS)[result]}"
    fact = WhyFact(name="cache", state="ok", text=f"{text} (the last request at this node)", fix=fix)
    view = msgspec.structs.replace(view, facts=tuple(fact if old.name == "cache" else old for old in view.facts))
    return (
        msgspec.structs.replace(view, cause=f"{view.cause}; {text}", fix=fix)
        if view.state in ("ok", "note") and not view.fix
        else view
    )


def _is_get_of(host: str, target: str, request: ProxyRequest) -> bool:
    """The flight recorder keeps only the start of a long host or target."""
    recorded = request.host.lower().strip("[]").rstrip(".")
    is_host = host == recorded or (len(request.host) >= _RECORDED_HOST_CHARS and host.startswith(recorded))
    is_target = target.startswith(request.target) if request.is_cut else target == request.target
    return request.method == "GET" and is_host and is_target


def name_fact(host: str, resolved: Resolved | None, record: DnsHostRecord | None = None) -> WhyFact | None:
    """Return the fact about the host's DNS records; None: they are not known. `record`: for a host with `dns: auto`."""
    if record is not None and record.others:
        text = f"the DNS records of {record.host} are not zlayer's, so they do not follow the nodes"
        return WhyFact(name="name", state="note", text=text, cause=text, fix=f"zlayer dns adopt {record.host}")
    if record is not None and record.error:
        text = f"the DNS records of {record.host} cannot be written: {record.error}"
        return WhyFact(name="name", state="note", text=text, cause=text, fix="zlayer dns ls")
    if resolved is None:
        return None
    if not resolved.addresses:
        cause = f"{host} has no DNS record, as far as this node can see: clients cannot find it"
        fix = f"add a DNS record for {host} with this node's address, or a line to /etc/hosts of the client for a test"
        return WhyFact(name="name", state="note", text=f"{host} has no address", cause=cause, fix=fix)
    shown = _join_some(resolved.addresses)
    if resolved.own:
        return WhyFact(name="name", state="ok", text=f"{host} is {shown}")
    text = f"{host} is {shown}, which is no address of this node: correct if a load balancer or NAT is in front"
    return WhyFact(name="name", state="note", text=text)


def choose_claim(claims: Sequence[Claim], host: str, path: str) -> Claim | None:
    """Return the claim of the endpoint that the data plane would send the request to."""
    path = normalize_path(path)
    labels = host.split(".")
    wildcards = ["*." + ".".join(labels[at:]) for at in range(1, len(labels))]
    for level in (host, *wildcards, ANY_HOST):
        matching = [
            claim for claim in claims if claim.host == level and (claim.passthrough or _is_below(path, claim.path))
        ]
        if matching:
            return max(matching, key=lambda claim: len(claim.path))
    return None


def normalize_path(path: str) -> str:
    """Return the path decoded, without dot segments, and with several slashes in a row as one."""
    text = unquote(path)
    normalized = posixpath.normpath(f"/{text.lstrip('/')}")
    return f"{normalized}/" if text.endswith("/") and normalized != "/" else normalized


def _is_below(path: str, prefix: str) -> bool:
    prefix = unquote(prefix)
    return prefix == "/" or path == prefix or path.startswith(f"{prefix}/")


def _find_redirect(
    requested: RequestedUrl, specs: Sequence[Deployment], ports: Ports, followed: int
) -> UrlMatch | None:
    """Return the https endpoint that http requests for its hosts are redirected to; None: there is none."""
    redirecting = {
        (spec.name, service.name, endpoint.name)
        for spec in specs
        for service in spec.services.values()
        for endpoint in service.endpoints
        if endpoint.redirect_https and endpoint.is_public
    }
    claims = [claim for spec in specs for claim in claims_of(spec, http_port=ports.http, https_port=ports.https)]
    redirecting_claims = [
        claim
        for claim in claims
        if claim.transport == "https" and (claim.deployment, claim.service, claim.endpoint) in redirecting
    ]
    claim = choose_claim(
        [msgspec.structs.replace(claim, path="/") for claim in redirecting_claims], requested.host, requested.path
    )
    if claim is None:
        return None
    target = msgspec.structs.replace(requested, scheme="https", port=claim.listen)
    text = f"redirected to {target.url}"
    match = find_endpoint(target, specs, ports, followed)
    return msgspec.structs.replace(match, facts=(WhyFact(name="redirect", state="ok", text=text), *match.facts))


def _not_found_fact(requested: RequestedUrl, port: int, on_port: Sequence[Claim], claims: Sequence[Claim]) -> WhyFact:
    """Return the fact that no endpoint serves the URL, with the reason and the most similar endpoint."""
    http = [claim for claim in claims if claim.transport in ("http", "https") and not claim.is_aside]
    same_scheme = [claim for claim in on_port if claim.transport == requested.scheme]
    others = [claim for claim in http if (claim.listen, claim.transport) != (port, requested.scheme)]
    elsewhere = choose_claim(others, requested.host, requested.path)
    hosts = {claim.host for claim in same_scheme}
    if not on_port:
        text = f"no endpoint listens on port {port}"
    elif not same_scheme:
        text = f"port {port} speaks {on_port[0].transport}, not {requested.scheme}"
    elif requested.host in hosts:
        paths = sorted({claim.path for claim in same_scheme if claim.host == requested.host})
        text = f"{requested.host} serves {_join_some(paths)} on port {port}, not {requested.path}"
    else:
        text = f"no endpoint has the host {requested.host} on port {port}"
    similar = (None if requested.host in hosts else elsewhere) or most_similar(requested, same_scheme or http)
    fix = f"add an endpoint with `expose: public`, then: {UNKNOWN_DEPLOY}"
    if similar is not None:
        text += f"; the most similar URL is {_claim_url(similar, requested)} of {similar.deployment}/{similar.service}"
        owner = f"{similar.deployment}/{similar.service}"
        fix = f"use {_claim_url(similar, requested)}, or correct `host` and `path` of {owner}"
    return WhyFact(
        name="route", state="wrong", text=text, cause=f"{requested.url} is not served by any endpoint: {text}", fix=fix
    )


def most_similar(requested: RequestedUrl, claims: Sequence[Claim]) -> Claim | None:
    """Return the claim whose host, then path, is most similar to the requested URL."""
    if not claims:
        return None
    host = _closest_match(requested.host, {claim.host for claim in claims})
    by_path = {claim.path: claim for claim in claims if claim.host == host}
    return by_path[_closest_match(requested.path, by_path)]


def _closest_match(text: str, others: Collection[str]) -> str:
    """Return the text that was probably meant. The exact comparison is slow, so only the best by common pairs of
    letters are compared."""
    if text in others:
        return text
    pairs = set(itertools.pairwise(text))
    best = heapq.nlargest(
        _MAX_COMPARED, sorted(others), key=lambda other: len(pairs.intersection(itertools.pairwise(other)))
    )
    import difflib  # imported here to save memory: only a mistyped URL needs difflib

    return difflib.get_close_matches(text, best, n=1, cutoff=0.0)[0]


def _claim_url(claim: Claim, requested: RequestedUrl) -> str:
    host = requested.host if claim.host == ANY_HOST else claim.host
    return url_of(claim.transport, host, claim.listen, claim.path)


def _describe_place(claim: Claim) -> str:
    host = "any host" if claim.host == ANY_HOST else claim.host
    return f"{host}, path {claim.path}, on port {claim.listen}"


def _join_some(paths: Sequence[str]) -> str:
    return ", ".join(paths[:5]) + (f" and {len(paths) - 5} more" if len(paths) > 5 else "")


def _without_secrets(text: str) -> str:
    return text.partition("?")[0].rpartition("@")[2][:200]
