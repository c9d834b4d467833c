"""Requests the URLs of a first deploy as a visitor would, and reports those that do not work.

The node has only asked the container. A firewall, or an app that refuses its host name, shows only from outside.
"""

import contextlib
import http.client
import socket
import ssl
import time
from collections.abc import Iterable, Iterator
from http import HTTPStatus
from urllib.parse import quote, urljoin, urlsplit

from zlayer.base.firewall_ports import parse_closed_ports
from zlayer.cli.public_address import address_from_here, host_from_here, public_address
from zlayer.cli.repo.ship_hooks import current_hooks
from zlayer.cli.ship.mixed_content_core import find_blocked_address
from zlayer.client.api_client import ApiClient, ApiError
from zlayer.model.api import EndpointView, NodeView, ServiceDetails
from zlayer.model.storage.missing_data_core import RESTORE_ALL, waits_for_data

CONNECT_S = 5.0
ANSWER_S = 15.0
PAGE_S = 3.0  # for the rest of a page, which may be a stream
MAX_PAGE_BYTES = 1 << 19
MAX_REDIRECTS = 3
_TRUST_PROXY = (
    "let the app trust the proxy's X-Forwarded-Proto, as by trustProxies in Laravel, `trust proxy` in Express, or "
    "ProxyFix in Flask"
)


def site_warnings(client: ApiClient, services: Iterable[ServiceDetails]) -> Iterator[str]:
    """Yield a warning for each public URL that answers with an error, cannot be reached, or has blocked scripts."""
    if client.is_remote and not host_from_here(client.transport.where):
        return  # behind a jump host or a forwarded port, the server's address is unknown
    closed: set[str] = set()
    for service in services:
        for endpoint in service.endpoints:
            url = public_address(endpoint)
            if not endpoint.url or "*" in url or endpoint.public_address in closed:
                continue
            address, port = _server_of(client, endpoint)
            try:
                channel = socket.create_connection((address, port), CONNECT_S)
            except OSError as exc:
                closed.add(endpoint.public_address)
                if current_hooks().is_on_server:  # behind NAT, a server may not reach its own public address
                    continue
                why = f"{address} port {port}: {exc.strerror or exc}"
                yield f"{url} cannot be reached from here ({why}). Try: {_advise_on_port(client, port)}"
                continue
            with channel:
                problem, blocked = _find_problem(channel, url)
            if blocked:
                yield f"{url} loads {blocked[:200]}, which browsers block on an HTTPS page. Try: {_TRUST_PROXY}"
            if problem and waits_for_data(service.scale):
                yield f"{url} {problem}, because {service.name} waits for its data. Try: {RESTORE_ALL}"
            elif problem:
                yield f"{url} {problem}. Try: zlayer logs {service.deployment}/{service.name}"


def _advise_on_port(client: ApiClient, port: int) -> str:
    """Return how to open the port: in the machine's own firewall, if the node has found that it drops visitors."""
    with contextlib.suppress(ApiError):  # the caller's role does not include the node
        problem, _, fix = client.get("/api/v1/node", NodeView).checks.get("public ports", "").partition("; try: ")
        if ("tcp", port) in parse_closed_ports(problem):
            return f"as root on the server, whose own firewall is closed: {fix}"
    return "open that port in the provider's firewall"


def _server_of(client: ApiClient, endpoint: EndpointView) -> tuple[str, int]:
    """Return the server's address and the endpoint's port. The URL's host may still lead to an earlier server."""
    place = endpoint.public_address
    if client.is_remote and not endpoint.is_address_fixed:
        place = address_from_here(place, client.transport.where)
    host, _, port = place.rpartition(":")
    return host.strip("[]"), int(port)


def _find_problem(channel: socket.socket, url: str) -> tuple[str, str]:
    """Request the URL on the connection. Return what is wrong with the answer, and an address in the page that browsers
    block; each may be empty."""
    parts = urlsplit(url)
    channel.settimeout(ANSWER_S)
    with contextlib.closing(http.client.HTTPConnection(parts.netloc)) as connection:
        try:
            connection.sock = start_tls(channel, parts.hostname) if parts.scheme == "https" else channel
            connection.auto_open = 0  # the URL's host may still lead to an earlier server
            response = _request(connection, url)
        except ssl.SSLError:
            return "", ""  # there is no certificate yet, which has its own warning, or clients need one
        except (OSError, http.client.HTTPException) as exc:
            return f"does not answer: {exc}", ""
        with response:
            page = _read_page(connection, response, url) if parts.scheme == "https" else b""
    return _describe_status(response.status, url), find_blocked_address(page, parts.hostname or "")


def _request(connection: http.client.HTTPConnection, url: str) -> http.client.HTTPResponse:
    parts = urlsplit(url)
    headers = {"Host": parts.netloc, "User-Agent": "zlayer-ship", "Accept": "*/*"}
    connection.request("GET", quote(parts.path or "/", safe="/%"), headers=headers)
    return connection.getresponse()


def _read_page(connection: http.client.HTTPConnection, response: http.client.HTTPResponse, url: str) -> bytes:
    """Return the start of the page that a visitor gets, such as the login to which the app redirects; or nothing."""
    with contextlib.suppress(OSError, ValueError, http.client.HTTPException):
        for _ in range(MAX_REDIRECTS + 1):
            with response:
                is_page = response.status != HTTPStatus.OK or "html" in response.getheader("Content-Type", "")
                body = _read_start(response) if is_page else b""  # the next request needs a redirect's body read
            target = urljoin(url, response.getheader("Location", ""))
            if response.status == HTTPStatus.OK:
                return body
            if target == url or urlsplit(target).netloc != urlsplit(url).netloc:
                break
            url, response = target, _request(connection, target)
        response.close()
    return b""


def _read_start(response: http.client.HTTPResponse) -> bytes:
    body, deadline = b"", time.monotonic() + PAGE_S
    with contextlib.suppress(TimeoutError):
        while len(body) < MAX_PAGE_BYTES and time.monotonic() < deadline and (piece := response.read1(1 << 16)):
            body += piece
    return body


def _describe_status(status: int, url: str) -> str:
    parts = urlsplit(url)
    if status == HTTPStatus.BAD_REQUEST:
        return f"answers 400; the app may not allow the host {parts.hostname}, as Django's ALLOWED_HOSTS"
    if status == HTTPStatus.NOT_FOUND and parts.path.strip("/"):
        return ""  # an API at /api has its routes below that path
    return f"answers {status}" if status > HTTPStatus.UNAUTHORIZED else ""  # 401: the site asks for a login


def start_tls(channel: socket.socket, host: str | None) -> ssl.SSLSocket:
    """Start TLS without verifying the certificate: the request carries no secret, and `certificate_warnings` judges
    it."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context.wrap_socket(channel, server_hostname=host)
