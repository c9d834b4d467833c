"""Finds conflicts between the addresses, hosts and paths that public endpoints claim on the nodes.

The parser uses it for one file, admission for all deployments. Two claims conflict if a connection or request could
belong to both. On the same port:
- tcp and udp never conflict with each other; two tcp claims, or two udp claims, always do;
- tcp conflicts with http and https, and http with https;
- udp conflicts with https that has HTTP/3;
- claims of http, or of https, conflict if host and path are equal;
- a TLS passthrough conflicts with any claim on its host.
"""

from collections.abc import Iterable, Iterator
from typing import Literal, TypeAlias

import msgspec

from zlayer.model.deployment import PROXY_IN, Deployment, needs_plain_http

Transport: TypeAlias = Literal["http", "https", "tcp", "udp"]  # websocket is http

ANY_HOST = "*"


class Claim(msgspec.Struct, frozen=True, kw_only=True):
    """A port, host and path of one public endpoint. tcp and udp claim the whole port: any host and path `/`."""

    listen: int
    address: str = ""  # the only address on which the port is open; empty: all addresses of the nodes
    transport: Transport
    host: str = ANY_HOST  # lower case
    path: str = "/"  # without a final slash
    passthrough: bool = False  # claims every path of the host
    has_header: bool = False  # connections of clients start with a PROXY header
    has_http3: bool = False  # https: also needs the port of UDP
    is_aside: bool = False  # the plain http port that an https endpoint also needs (`needs_plain_http`)
    deployment: str = ""
    service: str = ""
    endpoint: str = ""
    place: int = 0  # index of the endpoint in the caller's list

    @property
    def is_routed(self) -> bool:
        """Whether the endpoint gets the connections or requests of a shared port by their host and path."""
        return self.transport in ("http", "https") and not self.is_aside

    @property
    def owner(self) -> str:
        """Return `deployment.service.endpoint`, without unknown parts."""
        return ".".join(name for name in (self.deployment, self.service, self.endpoint) if name)


def claims_of(deployment: Deployment, *, http_port: int, https_port: int) -> list[Claim]:
    """Return the claims of the deployment's public endpoints. `http_port`, `https_port`: the nodes' default ports."""
    found: list[Claim] = []
    for service in deployment.services.values():
        for endpoint in service.endpoints:
            if not endpoint.is_public:
                continue
            usual = https_port if endpoint.protocol == "https" else http_port
            owner = Claim(
                listen=endpoint.listen or (usual if endpoint.is_http else endpoint.port),
                address=endpoint.listen_address,
                transport=transport_of(endpoint.protocol),
                path=endpoint.path,
                passthrough=endpoint.tls == "passthrough",
                has_header=endpoint.proxy_protocol in PROXY_IN,
                has_http3=endpoint.http3,
                deployment=deployment.name,
                service=service.name,
                endpoint=endpoint.name,
            )
            found += for_hosts(owner, endpoint.hosts)
            if needs_plain_http(endpoint.protocol, endpoint.tls, redirects=endpoint.redirect_https):
                found += plain_http_claims(owner, http_port)
    return found


def transport_of(protocol: str) -> Transport:
    """Return the transport; only endpoints with the same one can share a port."""
    match protocol:
        case "https" | "tcp" | "udp":
            return protocol
        case _:
            return "http"


def for_hosts(claim: Claim, hosts: tuple[str, ...]) -> list[Claim]:
    """Return the claim for each host, or for any host if there are none or the transport is tcp or udp."""
    if claim.transport in ("tcp", "udp"):
        return [msgspec.structs.replace(claim, path="/", passthrough=False)]
    return [msgspec.structs.replace(claim, host=host) for host in hosts] or [claim]


def plain_http_claims(claim: Claim, http_port: int) -> list[Claim]:
    """Return the additional claim of an https endpoint that `needs_plain_http`, or nothing if it has that port
    itself."""
    if claim.listen == http_port:
        return []
    plain = msgspec.structs.replace(claim, listen=http_port, address="", transport="http", passthrough=False)
    return [msgspec.structs.replace(plain, is_aside=True, has_http3=False)]


def find_conflicts(claims: Iterable[Claim]) -> Iterator[tuple[Claim, Claim, str]]:
    """Yield (earlier claim, later claim, why) for each conflict. Takes linear time."""
    first_of_port: dict[tuple[str, int, bool], Claim] = {}
    spread: dict[tuple[int, bool, bool], Claim] = {}  # key: port, is udp, is on all addresses
    by_path: dict[tuple[str, int, str, str], Claim] = {}
    by_host: dict[tuple[str, int, str], Claim] = {}
    passthroughs: dict[tuple[str, int, str], Claim] = {}
    on_udp: dict[int, dict[tuple[str, bool], Claim]] = {}
    for claim in claims:
        if rival := _find_udp_rival(on_udp, claim):
            yield (
                rival,
                claim,
                f"port {claim.listen}/udp is already in use for {'HTTP/3' if rival.has_http3 else 'udp'}",
            )
            continue
        is_udp = claim.transport == "udp"
        spread.setdefault((claim.listen, is_udp, claim.address == ""), claim)
        across = spread.get((claim.listen, is_udp, claim.address != ""))
        if across is not None:  # a listener on one address gets its connections instead of the one on all addresses
            yield across, claim, f"port {claim.listen} is already in use on {across.address or 'all addresses'}"
            continue
        first = first_of_port.setdefault((claim.address, claim.listen, is_udp), claim)
        if first is not claim and (first.transport != claim.transport or claim.transport in ("tcp", "udp")):
            yield first, claim, _why_port(first, claim)
            continue
        if not claim.is_routed:
            continue
        place = (claim.address, claim.listen, claim.host)
        other = passthroughs.get(place) or (by_host.get(place) if claim.passthrough else None)
        other = other or by_path.get((*place, claim.path))
        host = "any host" if claim.host == ANY_HOST else f"host {claim.host}"
        if other is not None:
            what = f"{host}, path {claim.path}" if not (other.passthrough or claim.passthrough) else host
            yield other, claim, f"port {claim.listen}, {what} is already in use"
            continue
        by_path[(*place, claim.path)] = claim
        by_host.setdefault(place, claim)
        if claim.passthrough:
            passthroughs[place] = claim


def find_mixed_headers(claims: Iterable[Claim]) -> Iterator[tuple[Claim, Claim, str]]:
    """Yield, like `find_conflicts`, http and https claims that share a port but differ in whether clients send a PROXY
    header. Claims for redirects are ignored: they work with both."""
    found: dict[tuple[str, int, bool], Claim] = {}
    for claim in claims:
        if not claim.is_routed:
            continue
        found.setdefault((claim.address, claim.listen, claim.has_header), claim)
        other = found.get((claim.address, claim.listen, not claim.has_header))
        if other is not None:
            kind = "with" if other.has_header else "without"
            yield other, claim, f"port {claim.listen} is already in use for connections {kind} a PROXY header"


def conflict_fix(first: Claim, claim: Claim) -> str:
    """Return how to resolve a conflict between two claims."""
    if "udp" in (first.transport, claim.transport) and (first.has_http3 or claim.has_http3):
        return "choose another `listen`, or remove `http3`"
    if first.transport != claim.transport or first.transport in ("tcp", "udp"):
        return "choose another `listen`"
    if first.has_header != claim.has_header:
        return "choose another `listen`, or write the same `proxy_protocol`"
    return "choose another `listen`, `host` or `path`"


def _find_udp_rival(on_udp: dict[int, dict[tuple[str, bool], Claim]], claim: Claim) -> Claim | None:
    """Return an earlier claim of udp that conflicts with one of HTTP/3, or the reverse; else add the claim.

    `on_udp`: by port, then by address and `has_http3`. The address "*" has the first claim on any address.
    """
    if claim.transport != "udp" and not claim.has_http3:
        return None
    known = on_udp.setdefault(claim.listen, {})
    for address in (claim.address, "") if claim.address else ("*",):
        if rival := known.get((address, not claim.has_http3)):
            return rival
    known.setdefault((claim.address, claim.has_http3), claim)
    known.setdefault(("*", claim.has_http3), claim)
    return None


def _why_port(first: Claim, claim: Claim) -> str:
    if claim.is_aside:
        needed = "which redirects to https and ACME challenges need"
        return f"port {claim.listen}, {needed}, is already in use for {first.transport}"
    what = "redirects to https and ACME challenges" if first.is_aside else first.transport
    return f"port {claim.listen} is already in use for {what}"
