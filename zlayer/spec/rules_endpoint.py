"""Checks the fields of an endpoint against each other, and the endpoints of a service and a file."""

import msgspec

from zlayer.config import Config
from zlayer.model.deployment import HTTP_PROTOCOLS, PROXY_IN, ListenAt, needs_plain_http
from zlayer.model.edge.zone import is_reserved
from zlayer.model.security.certificates import service_host
from zlayer.spec.claims import (
    Claim,
    conflict_fix,
    find_conflicts,
    find_mixed_headers,
    for_hosts,
    plain_http_claims,
    transport_of,
)
from zlayer.spec.fields_endpoint import HTTP_ONLY, REQUEST_LIMITS
from zlayer.spec.fields_http import HTTP_RULES
from zlayer.spec.fields_service import JOB_KINDS
from zlayer.spec.mistakes import Report
from zlayer.spec.rules_http import check_http_rules
from zlayer.spec.scalars import RESERVED_HOST
from zlayer.spec.shapes import INVALID
from zlayer.spec.tables import Draft

_INSIDE = ("internal", "cluster")  # values of `expose` for endpoints that are not served on the nodes' addresses
_MAX_HIDDEN = 20  # maximum number of hidden paths: the proxy compares each with every request
_HTTP_PORT = Config().http_port
_HTTPS_PORT = Config().https_port


def check_endpoints(service: Draft, report: Report) -> None:
    """Check the endpoints of one service, and set their dependent defaults."""
    names: dict[str, int] = {}
    for endpoint in service.drafts("endpoints"):
        name = endpoint.text("name")
        if name and name in names:
            text = f"duplicate endpoint {name}"
            report.error(endpoint.index("name"), (*endpoint.path, "name"), text, "give each endpoint a different name")
        names.setdefault(name, 0)
        _check_protocol(endpoint, service, report)
        _check_hidden(endpoint, report)
        check_http_rules(endpoint, report)
        _check_tls(endpoint, report)
        _check_tls_options(endpoint, report)
        _check_http3(endpoint, report)
        _check_upstream_tls(endpoint, report)
        _check_balance(endpoint, report)
        _check_listen(endpoint, report)
        _check_dns(endpoint, report)
        _check_proxy_protocol(endpoint, report)
    _check_shared_ports(service, report)


def check_cluster_names(deployment: str, services: dict[str, Draft], report: Report) -> None:
    """Report hosts that are cluster names of other services. A service may have its own name as a host."""
    text, fix = RESERVED_HOST
    for name, service in services.items():
        for endpoint in service.drafts("endpoints"):
            hosts = endpoint.get("host")
            for host in hosts if isinstance(hosts, tuple) else ():
                if is_reserved(host) and host != service_host(deployment, name):
                    report.error(endpoint.index("host"), (*endpoint.path, "host"), f'found "{host}", {text}', fix)


def check_public_conflicts(services: dict[str, Draft], report: Report) -> None:
    """Report public endpoints of the file that claim the same address, host and path."""
    drafts: list[Draft] = []
    claims: list[Claim] = []
    for name, service in services.items():
        for endpoint in service.drafts("endpoints"):
            drafts.append(endpoint)
            if endpoint.get("expose") == "public":
                claims += _public_claims(endpoint, name, len(drafts) - 1)
    _check_same_tls(drafts, claims, report)
    _check_same_header(drafts, claims, report)
    for first, second, why in find_conflicts(claims):
        endpoint = drafts[second.place]
        is_http_against_https = {first.transport, second.transport} == {"http", "https"}
        is_own = first.service == second.service and drafts[first.place].get("port") == endpoint.get("port")
        if is_own and not is_http_against_https and not first.is_aside and not second.is_aside:
            continue  # _check_shared_ports reports it
        field, fix = "listen" if endpoint.is_written("listen") else "port", conflict_fix(first, second)
        if second.is_aside:
            field, fix = "protocol", "choose another `listen` there, or tls: manual with redirect_https: false"
        report.error(endpoint.index(field), (*endpoint.path, field), f"{why} by endpoint {first.owner}", fix)


def _check_same_tls(drafts: list[Draft], claims: list[Claim], report: Report) -> None:
    """Report endpoints that share a host and port but have different TLS options: the TLS handshake comes before the
    path."""
    first_claims: dict[tuple[str, int, str], Claim] = {}
    reported: set[int] = set()
    for claim in claims:
        endpoint = drafts[claim.place]
        if claim.transport != "https" or claim.passthrough or claim.place in reported:
            continue
        first = first_claims.setdefault((claim.address, claim.listen, claim.host), claim)
        if first.place != claim.place and not _has_same_tls(drafts[first.place], endpoint):
            reported.add(claim.place)
            text = f"endpoint {first.service}.{first.endpoint} has different TLS options for {claim.host}"
            fix = "write the same tls_options in both"
            report.error(endpoint.key_index("tls_options"), (*endpoint.path, "tls_options"), text, fix)


def _check_same_header(drafts: list[Draft], claims: list[Claim], report: Report) -> None:
    reported: set[int] = set()
    for first, second, why in find_mixed_headers(claims):
        if second.place not in reported:
            reported.add(second.place)
            endpoint, fix = drafts[second.place], conflict_fix(first, second)
            path = (*endpoint.path, "proxy_protocol")
            report.error(endpoint.index("proxy_protocol"), path, f"{why} by endpoint {first.owner}", fix)


def _has_same_tls(one: Draft, other: Draft) -> bool:
    left, right = one.child("tls_options"), other.child("tls_options")
    hsts = [draft.variant("hsts") for draft in (left, right)]
    pairs = [(draft.get("max_age"), draft.get("include_subdomains")) if draft is not None else None for draft in hsts]
    names = ("min_version", "client_auth", "client_ca")
    return pairs[0] == pairs[1] and all(left.get(name) == right.get(name) for name in names)


def _public_claims(endpoint: Draft, service: str, place: int) -> list[Claim]:
    protocol, port, listen = endpoint.get("protocol"), endpoint.get("port"), endpoint.get("listen")
    if listen is INVALID or not isinstance(port, int):
        return []
    usual = port if protocol in ("tcp", "udp") else _HTTPS_PORT if protocol == "https" else _HTTP_PORT
    if isinstance(listen, ListenAt):
        claims = [
            msgspec.structs.replace(claim, address=listen.address)
            for claim in _claims(endpoint, listen.port, service, place)
        ]
    else:
        claims = _claims(endpoint, listen if isinstance(listen, int) else usual, service, place)
    if claims and needs_plain_http(protocol, endpoint.get("tls"), redirects=endpoint.get("redirect_https") is True):
        claims += plain_http_claims(claims[0], _HTTP_PORT)
    return claims


def _claims(endpoint: Draft, listen: int, service: str, place: int) -> list[Claim]:
    """Return what the endpoint claims on this port, or nothing if one of its fields is invalid."""
    protocol, hosts, path = endpoint.get("protocol"), endpoint.get("host"), endpoint.get("path")
    if not isinstance(protocol, str) or not isinstance(hosts, tuple) or not isinstance(path, str):
        return []
    claim = Claim(
        listen=listen,
        transport=transport_of(protocol),
        path=path,
        passthrough=endpoint.get("tls") == "passthrough",
        has_header=endpoint.get("proxy_protocol") in PROXY_IN,
        has_http3=endpoint.get("http3") is True and protocol == "https",
        service=service,
        endpoint=endpoint.text("name"),
        place=place,
    )
    return for_hosts(claim, hosts)


def _check_protocol(endpoint: Draft, service: Draft, report: Report) -> None:
    protocol = endpoint.get("protocol")
    if not isinstance(protocol, str):
        return
    if service.get("rtype") in JOB_KINDS:
        text = f"found an endpoint on a {service.get('rtype')}, whose runs end and cannot serve clients"
        trigger = "POST /api/v1/jobs/DEPLOYMENT.SERVICE/trigger?wait=1m"
        fix = f"remove the endpoint; {trigger} starts a run and returns its result"
        report.error(endpoint.index("protocol"), (*endpoint.path, "protocol"), text, fix)
    if protocol in HTTP_PROTOCOLS:
        return
    for name in HTTP_ONLY:
        if endpoint.is_written(name):
            text = f"{name} is only for http, https and websocket; this endpoint is {protocol}"
            report.error(
                endpoint.key_index(name), (*endpoint.path, name), text, f"remove {name}, or change the protocol"
            )
    limits = endpoint.child("limits")
    for name, what in REQUEST_LIMITS.items():
        if limits.is_written(name):
            text = f"{name} limits request {what}, but {protocol} has none"
            report.error(limits.key_index(name), (*limits.path, name), text, f"remove {name}")


def _check_hidden(endpoint: Draft, report: Report) -> None:
    found = endpoint.get("hidden")
    if isinstance(found, tuple) and len(found) > _MAX_HIDDEN:
        text = f"found {len(found)} texts, at most {_MAX_HIDDEN} are allowed"
        report.error(
            endpoint.index("hidden"), (*endpoint.path, "hidden"), text, "write a shorter text for several of them"
        )


def _check_tls(endpoint: Draft, report: Report) -> None:
    protocol, tls = endpoint.get("protocol"), endpoint.get("tls")
    if protocol == "https" and not endpoint.is_written("tls"):
        endpoint.filled["tls"] = tls = "auto"
    if protocol in ("http", "websocket") and endpoint.is_written("tls"):
        text = f"tls is only for https; this endpoint is {protocol}"
        report.error(endpoint.key_index("tls"), (*endpoint.path, "tls"), text, "write `protocol: https`, or remove tls")
    if protocol == "https" and tls == "auto" and endpoint.get("expose") == "public":
        hosts = endpoint.get("host")
        if isinstance(hosts, tuple) and not hosts:  # admission checks wildcards, because it knows the DNS zones
            field = "tls" if endpoint.is_written("tls") else "protocol"
            text = "found no host; tls: auto on a public endpoint needs names that a certificate can be issued for"
            fix = "write e.g. `host: www.example.com`, or `tls: on_demand`, or tls: manual with tls_secret"
            report.error(endpoint.index(field), (*endpoint.path, field), text, fix)
    if tls == "on_demand" and protocol == "https" and endpoint.get("expose") in _INSIDE:
        text = (
            f"found on_demand on an endpoint that is {endpoint.get('expose')}; public authorities issue no "
            "certificates "
            "for its names"
        )
        report.error(endpoint.index("tls"), (*endpoint.path, "tls"), text, "write `tls: auto`, or `expose: public`")
    if endpoint.is_written("tls_secret") and tls != "manual" and tls is not INVALID:
        text = "tls_secret is only for tls: manual"
        report.error(
            endpoint.key_index("tls_secret"), (*endpoint.path, "tls_secret"), text, "write `tls: manual`, or remove it"
        )
    if tls == "manual" and not endpoint.is_written("tls_secret"):
        text = "the key tls_secret is missing; tls: manual needs it for the certificate and key"
        report.error(
            endpoint.at, (*endpoint.path, "tls_secret"), text, "add the name that `zlayer certificate add` gave it"
        )
    if tls == "passthrough":
        is_used = {
            "path": endpoint.is_written("path"),
            "strip_prefix": endpoint.get("strip_prefix") is True,
            "hidden": endpoint.is_written("hidden"),
            "sticky": endpoint.get("sticky") is True,
            "upstream": endpoint.get("upstream") not in ("h1", INVALID),
            **{name: endpoint.is_written(name) for name in HTTP_RULES},
        }
        for name, used in is_used.items():
            if used:
                text = f"{name} needs decrypted requests, but tls: passthrough does not decrypt them"
                report.error(
                    endpoint.key_index(name), (*endpoint.path, name), text, f"remove {name}, or use another tls"
                )
        limits = endpoint.child("limits")
        for name, what in REQUEST_LIMITS.items():
            if limits.is_written(name):
                text = f"{name} limits request {what}, but tls: passthrough does not decrypt them"
                report.error(limits.key_index(name), (*limits.path, name), text, f"remove {name}, or use another tls")


def _check_tls_options(endpoint: Draft, report: Report) -> None:
    options = endpoint.child("tls_options")
    protocol, tls = endpoint.get("protocol"), endpoint.get("tls")
    if (
        endpoint.is_written("tls_options")
        and protocol in HTTP_PROTOCOLS
        and (protocol != "https" or tls == "passthrough")
    ):
        why = "tls: passthrough leaves it to the container" if protocol == "https" else f"this endpoint is {protocol}"
        text = f"tls_options is only for endpoints whose TLS the proxy terminates; {why}"
        fix = "write `protocol: https`, or remove tls_options" if protocol != "https" else "remove tls_options"
        report.error(endpoint.key_index("tls_options"), (*endpoint.path, "tls_options"), text, fix)
    auth = options.get("client_auth")
    if options.is_written("client_ca") and not options.is_written("client_auth"):
        endpoint.fill_child("tls_options", "client_auth", "required")
    elif options.is_written("client_ca") and auth == "none":
        text = "found none, but client_ca has the CA that signs client certificates"
        report.error(
            options.index("client_auth"), (*options.path, "client_auth"), text, "write `required`, or remove client_ca"
        )
    elif auth in ("optional", "required") and not options.is_written("client_ca"):
        text = f"the key client_ca is missing; client_auth: {auth} needs the CA that signs client certificates"
        report.error(options.at, (*options.path, "client_ca"), text, "add client_ca with the CA certificates as PEM")


def _check_http3(endpoint: Draft, report: Report) -> None:
    protocol = endpoint.get("protocol")
    if endpoint.get("http3") is not True or protocol not in HTTP_PROTOCOLS:
        return
    if protocol != "https":
        text = f"http3 is only for https; this endpoint is {protocol}"
        fix = "write `protocol: https`, or remove http3"
    elif endpoint.get("expose") in _INSIDE:
        text = f"http3 is only for public endpoints; this one is {endpoint.get('expose')}"
        fix = "write `expose: public`, or remove http3"
    elif endpoint.get("tls") == "passthrough":
        text = "http3 needs decrypted requests, but tls: passthrough does not decrypt them"
        fix = "remove http3, or use another tls"
    elif endpoint.get("proxy_protocol") in PROXY_IN:
        text = "clients of this endpoint send a PROXY header, which HTTP/3 does not have"
        fix = "remove http3, and turn HTTP/3 on at the load balancer"
    else:
        return
    report.error(endpoint.key_index("http3"), (*endpoint.path, "http3"), text, fix)


def _check_upstream_tls(endpoint: Draft, report: Report) -> None:
    upstream = endpoint.get("upstream")
    if endpoint.is_written("upstream_tls") and upstream not in ("tls", INVALID):
        text = f"upstream_tls is only for upstream: tls; upstream is {upstream}"
        fix = "write `upstream: tls`, or remove upstream_tls"
        report.error(endpoint.key_index("upstream_tls"), (*endpoint.path, "upstream_tls"), text, fix)


def _check_balance(endpoint: Draft, report: Report) -> None:
    balance = endpoint.get("lb")
    hash_on = endpoint.get("hash_on")
    if endpoint.is_written("hash_on") and balance not in ("hash", INVALID):
        text = f"hash_on is only for lb: hash; lb is {balance}"
        report.error(
            endpoint.key_index("hash_on"), (*endpoint.path, "hash_on"), text, "write `lb: hash`, or remove hash_on"
        )
    if balance == "hash" and not endpoint.is_written("hash_on"):
        text = "the key hash_on is missing; lb: hash needs ip, header:NAME or cookie:NAME"
        report.error(endpoint.at, (*endpoint.path, "hash_on"), text, "add `hash_on: ip`")
    if endpoint.get("protocol") in ("tcp", "udp") and getattr(hash_on, "kind", "ip") != "ip":
        text = f"found {getattr(hash_on, 'kind', '')}, but {endpoint.get('protocol')} has none, expected ip"
        report.error(endpoint.index("hash_on"), (*endpoint.path, "hash_on"), text, "write `hash_on: ip`")
    if endpoint.get("sticky") is True and endpoint.get("protocol") in HTTP_PROTOCOLS:
        _check_sticky(endpoint, report)


def _check_sticky(endpoint: Draft, report: Report) -> None:
    text, fix = "", ""
    if endpoint.get("expose") in _INSIDE:
        text = f"sticky is only for public endpoints; this one is {endpoint.get('expose')}"
        fix = "write `expose: public`, or `lb: hash` and `hash_on: ip` in place of sticky"
    elif endpoint.get("lb") == "hash":
        text, fix = "sticky and lb: hash both select a client's replica", "remove sticky, or lb and hash_on"
    if text:
        report.error(endpoint.key_index("sticky"), (*endpoint.path, "sticky"), text, fix)


def _check_listen(endpoint: Draft, report: Report) -> None:
    protocol, port, listen = endpoint.get("protocol"), endpoint.get("port"), endpoint.get("listen")
    is_public = endpoint.get("expose") == "public"
    if endpoint.is_written("listen") and endpoint.get("expose") in _INSIDE:
        text = f"listen is only for public endpoints; this one is {endpoint.get('expose')}"
        fix = "write `expose: public`, or remove listen: containers reach the endpoint at `port`"
        report.error(endpoint.key_index("listen"), (*endpoint.path, "listen"), text, fix)
    if is_public and protocol in ("tcp", "udp") and not endpoint.is_written("listen") and isinstance(port, int):
        endpoint.filled["listen"] = port
    is_public_https = is_public and protocol == "https"
    if not endpoint.is_written("redirect_https"):
        endpoint.filled["redirect_https"] = is_public_https and listen in (None, _HTTPS_PORT)
    elif endpoint.get("expose") is INVALID:
        return
    elif endpoint.get("redirect_https") is True and protocol in HTTP_PROTOCOLS and not is_public_https:
        text = f"redirect_https is only for public https endpoints; this one is {endpoint.get('expose')} {protocol}"
        fix = "write it on the public https endpoint that requests should go to"
        report.error(endpoint.key_index("redirect_https"), (*endpoint.path, "redirect_https"), text, fix)


def _check_dns(endpoint: Draft, report: Report) -> None:
    if endpoint.get("dns") != "auto" or endpoint.get("protocol") not in HTTP_PROTOCOLS:
        return
    text, fix = "", ""
    if endpoint.get("expose") in _INSIDE:
        text = f"dns: auto is only for public endpoints; this one is {endpoint.get('expose')}"
        fix = "write `expose: public`, or remove dns"
    elif not endpoint.is_written("host"):
        text, fix = "found no host whose DNS records could be written", "write e.g. `host: www.example.com`"
    if text:
        report.error(endpoint.index("dns"), (*endpoint.path, "dns"), text, fix)


def _check_proxy_protocol(endpoint: Draft, report: Report) -> None:
    header = endpoint.get("proxy_protocol")
    if not endpoint.is_written("proxy_protocol") or header in ("none", INVALID):
        return
    where = (*endpoint.path, "proxy_protocol")
    if endpoint.get("protocol") == "udp":
        text = "proxy_protocol is a header of connections, but udp has none"
        report.error(endpoint.key_index("proxy_protocol"), where, text, "remove proxy_protocol")
    elif header not in ("in", INVALID) and endpoint.get("upstream") in ("h2c", "tls"):
        text = f"found {header}, but connections that speak {endpoint.get('upstream')} serve many clients"
        report.error(endpoint.index("proxy_protocol"), where, text, "write `upstream: h1`, or remove proxy_protocol")
    elif header in PROXY_IN and endpoint.get("expose") in _INSIDE:
        text = (
            f"found {header} on an endpoint that is {endpoint.get('expose')}; a load balancer in front of the nodes "
            "reaches only public ones"
        )
        fix = "write `expose: public`" if header == "in" else "write `expose: public`, or `out`"
        report.error(endpoint.index("proxy_protocol"), where, text, fix)


def _check_shared_ports(service: Draft, report: Report) -> None:
    """Report conflicts on the service's virtual address, where each endpoint, public or not, is served at its `port`.
    Exceptions are served only on the nodes' addresses: public https endpoints whose port also serves plain http, and
    public endpoints whose port an endpoint with `expose: cluster` opens; with `like_docker`, all public ones."""
    endpoints = service.drafts("endpoints")
    opened = _opened_ports(endpoints)
    plain = {one.get("port") for one in endpoints if one.get("protocol") in ("http", "websocket")}
    claims: list[Claim] = []
    for place, endpoint in enumerate(endpoints):
        port = endpoint.get("port")
        is_aside = _port_of(endpoint) in opened or (endpoint.get("protocol") == "https" and port in plain)
        is_outside = endpoint.get("expose") == "public" and (is_aside or service.get("like_docker") is True)
        if isinstance(port, int) and not is_outside:
            claims += _claims(endpoint, port, "", place)
    for first, second, why in find_conflicts(claims):
        endpoint = endpoints[second.place]
        fix = "give one of them another port; http kinds may share one when host or path differ"
        if "https" in (first.transport, second.transport) and first.transport != second.transport:
            fix = "give one of them another port, or make the https one public"
        report.error(endpoint.index("port"), (*endpoint.path, "port"), f"{why} by endpoint {first.owner}", fix)
    for endpoint in endpoints:
        if endpoint.get("expose") == "internal" and _port_of(endpoint) in opened:
            name, port = opened[_port_of(endpoint)], endpoint.get("port")
            text = f"found internal, but endpoint {name} opens port {port} to all deployments"
            fix = "give one of them another port, or write expose: cluster in both"
            report.error(endpoint.index("expose"), (*endpoint.path, "expose"), text, fix)


def _opened_ports(endpoints: list[Draft]) -> dict[tuple[object, bool], str]:
    """Return the ports that `expose: cluster` opens, with their endpoint. Other deployments reach everything on
    them."""
    found = (one for one in endpoints if one.get("expose") == "cluster" and isinstance(one.get("port"), int))
    return {_port_of(one): one.text("name") for one in found}


def _port_of(endpoint: Draft) -> tuple[object, bool]:
    return endpoint.get("port"), endpoint.get("protocol") == "udp"
