"""Decides which request a new replica must answer before it is healthy. Pure.

An open port proves little: gunicorn, uWSGI and others listen before they have loaded the app. The request is the one
that the proxy would send for the endpoint's path. Nearly any status counts, because that path may need a login or not
exist.
"""

from collections.abc import Mapping
from http import HTTPStatus
from urllib.parse import quote, urljoin

import msgspec

from zlayer.model.allocation import Answer, is_maintenance
from zlayer.model.deployment import Endpoint, Service, TcpCheck
from zlayer.model.edge.routing import Backend, BackendProtocol, Route

MAX_REDIRECTS = 8
_REDIRECTS = (301, 302, 303, 307, 308)
# By version: a PROXY header without addresses, as for health checks (haproxy's proxy-protocol.txt, 2.1 and 2.2)
_PROXY_HEADERS = (b"", b"PROXY UNKNOWN\r\n", b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0")
# Browsers and the proxy always send these, so an app may fail without them
_VISITOR_HEADERS = {
    "User-Agent": "zlayer-health",
    "Accept": "*/*",
    "Accept-Language": "en",
    "X-Forwarded-For": "127.0.0.1",
}
_UPGRADE_HEADERS = {  # RFC 6455 section 4.1; the key is any 16 bytes in base64
    "Connection": "Upgrade",
    "Upgrade": "websocket",
    "Sec-WebSocket-Version": "13",
    "Sec-WebSocket-Key": "emxheWVyLWhlYWx0aC0wMQ==",
}


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """A GET request to one port of a replica."""

    address: str
    port: int
    target: str
    headers: dict[str, str]
    proxy_header: bytes = b""  # sent first, also before a TLS handshake
    is_tls: bool = False
    server_name: str = ""

    @property
    def text(self) -> str:
        """The request in a few words, for users."""
        return f"GET {self.target} on port {self.port}"

    def encode(self, *, is_upgrade: bool) -> bytes:
        """Return the request's head. `is_upgrade`: as a WebSocket handshake."""
        headers = self.headers | (_UPGRADE_HEADERS if is_upgrade else {"Connection": "close"})
        lines = [f"GET {self.target} HTTP/1.1", *(f"{name}: {value}" for name, value in headers.items())]
        return "\r\n".join([*lines, "", ""]).encode()


def choose_endpoint(service: Service) -> Endpoint | None:
    """Return the endpoint that must answer: the first public one with HTTP, else the one with the checked port.

    None also if the proxy speaks no HTTP/1.1 to it. For HTTP/2 and TLS, `protocol_check` awaits the handshake, which
    only a running server completes.
    """
    check = service.health.check
    with_http = [endpoint for endpoint in service.endpoints if endpoint.is_http and service.health.first_request]
    public = [endpoint for endpoint in with_http if endpoint.is_public]
    checked = [endpoint for endpoint in with_http if not isinstance(check, TcpCheck) or endpoint.port == check.port]
    chosen = next(iter(public + checked), None)
    return None if chosen is None or chosen.upstream == "h2c" or chosen.tls == "passthrough" else chosen


def make_request(service: str, endpoint: Endpoint, address: str) -> Request:
    """Return the request for the endpoint's path, as the proxy would send it to a replica at `address`."""
    host = endpoint.canonical_host or next(iter(endpoint.hosts), "localhost" if endpoint.is_public else service)
    host = host.replace("*", "www")
    headers = {"Host": host, **_VISITOR_HEADERS, "X-Forwarded-Host": host}
    # Without this header, many apps only redirect to https, and so hide their errors
    headers["X-Forwarded-Proto"] = "https" if endpoint.ends_tls else "http"
    headers |= {name.title(): value for name, value in endpoint.request_headers.items()}
    version = {"out": 2, "both": 2, "out_v1": 1, "both_v1": 1}.get(endpoint.proxy_protocol, 0)
    return Request(
        address=address,
        port=endpoint.port,
        target=_target(endpoint, is_stripped=endpoint.strip_prefix),
        headers={name: value for name, value in headers.items() if value},
        proxy_header=_PROXY_HEADERS[version],
        is_tls=endpoint.upstream == "tls",
        server_name=endpoint.upstream_tls.server_name or "",
    )


def request_for_route(route: Route, backend: Backend) -> Request:
    """Return the request for the route's path to one of its backends, which may run on another node."""
    host = next(iter(route.hosts), "*").replace("*.", "www.").replace("*", "localhost")
    protocol = backend.dialect or route
    return Request(
        address=backend.address4 or backend.address6,
        port=backend.port,
        target=quote("/" if route.strip_prefix else route.path, safe="/%"),
        headers={"Host": host, **_VISITOR_HEADERS, "X-Forwarded-Host": host, "X-Forwarded-Proto": "https"},
        proxy_header=_PROXY_HEADERS[protocol.proxy_out],
        is_tls=protocol.upstream == "tls",
        server_name=protocol.upstream_tls.server_name,
    )


def in_dialect(request: Request, endpoint: Endpoint, dialect: BackendProtocol) -> Request:
    """Return the request for a replica whose revision has another protocol than `endpoint`."""
    is_stripped = endpoint.strip_prefix if dialect.strip_prefix is None else dialect.strip_prefix
    return msgspec.structs.replace(
        request,
        target=_target(endpoint, is_stripped=is_stripped),
        proxy_header=_PROXY_HEADERS[dialect.proxy_out],
        is_tls=dialect.upstream == "tls",
        server_name=dialect.upstream_tls.server_name,
    )


def follow_redirect(request: Request, endpoint: Endpoint, status: int, headers: Mapping[str, str]) -> Request | None:
    """Return the request that a browser would send next to the same endpoint; None: there is none, or it is not known.

    An app with a login redirects its start page without asking its database.
    """
    is_rewritten = endpoint.strip_prefix or bool(endpoint.add_prefix)
    if status not in _REDIRECTS or "location" not in headers or is_rewritten:
        return None
    origin = f"{request.headers.get('X-Forwarded-Proto')}://{request.headers.get('Host')}"
    try:
        url = urljoin(origin + request.target, headers["location"]).partition("#")[0]
    except ValueError:
        return None
    if not url.startswith(origin + endpoint.path):
        return None
    cookie = {"Cookie": headers["set-cookie"].partition(";")[0]} if "set-cookie" in headers else {}
    target = quote(url.removeprefix(origin), safe="/%!$&'()*+,;=:@?", encoding="latin-1")
    return msgspec.structs.replace(request, target=target, headers=request.headers | cookie)


def is_server_error(status: int) -> bool:
    """Return whether the status is a 5xx."""
    return status >= HTTPStatus.INTERNAL_SERVER_ERROR


def is_broken_site(endpoint: Endpoint, status: int, headers: Mapping[str, str]) -> bool:
    """Return whether visitors get a server error that the app does not intend."""
    return endpoint.is_public and is_unintended_error(status, headers)


def is_unintended_error(status: int, headers: Mapping[str, str]) -> bool:
    """Return whether the answer is a server error that the app does not intend. A server without GET answers 501, and a
    maintenance page 503 with Retry-After (RFC 9110 sections 15.6.2 and 15.6.4)."""
    return is_server_error(status) and not (is_maintenance(status, headers) or status == HTTPStatus.NOT_IMPLEMENTED)


def missing_answer(before: Answer | None, endpoint: Endpoint, text: str) -> Answer | None:
    """Return the failure of a replica that has answered `before` and now does not; None: that fails no deploy. A
    private server may serve one connection at a time, which its client may hold."""
    is_failure = endpoint.is_public and (before is None or before.is_missing or not before.is_error)
    return Answer(status=0, text=text, is_failure=True) if is_failure else None


def _target(endpoint: Endpoint, *, is_stripped: bool) -> str:
    path = (endpoint.add_prefix or "").rstrip("/") + ("/" if is_stripped else endpoint.path)
    return quote(path, safe="/%!$&'()*+,;=:@")
