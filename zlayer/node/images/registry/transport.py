"""Sends requests to registries: redirects, proxies, TLS, and pauses before retries.

Registries on loopback addresses are contacted by plain HTTP (`Config.loopback_registries_plain`), all others by TLS,
unless hosts.toml says otherwise. Redirects are followed here and not by aiohttp: an Authorization header must not reach
another host, and TLS must not lead to plain HTTP (`responses.is_redirect_allowed`).
"""

import ipaddress
import logging
import math
import ssl
import urllib.request
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import aiohttp
from yarl import URL

from zlayer import __version__
from zlayer.base import metrics
from zlayer.base.ca_bundles import create_tls_context
from zlayer.base.clock import Clock
from zlayer.base.http_bodies import read_whole
from zlayer.config import ImageLimits
from zlayer.errors import InvalidError, PullDeniedError, RegistryUnavailableError
from zlayer.node.images.registry.authorization import Access, Authorization, login_name
from zlayer.node.images.registry.credentials import Credentials
from zlayer.node.images.registry.hosts import Capability, Host, is_loopback, peer_hosts, read_hosts
from zlayer.node.images.registry.responses import (
    REDIRECTS,
    TemporaryFailure,
    check_status,
    read_error_message,
    resolve_redirect,
    unreachable_error,
)
from zlayer.node.images.shared_tasks import in_thread
from zlayer.node.images.storage.downloads import REQUESTER_HEADER, BlobDownloads

log = logging.getLogger(__name__)

HUB_NAME = "docker.io"
HUB_HOST = "registry-1.docker.io"  # address of the registry that is called docker.io
MAX_REDIRECTS = 5
UNREACHABLE_S = 60.0  # an unreachable node is not asked for so long
PEER_CONNECT_S = 2.0  # short, because nodes of a cluster are close to each other
UPLOADED_PATH = "/sent"  # URL path by which servers ask each other for uploaded images
NODE_TIMEOUT_S = 1.0  # short, because the start of a replica waits for the answer
MAX_NODE_RESPONSE_BYTES = 4096
READ_BYTES = 512 << 10  # how much of a response's body is buffered

RATE_LEFT = metrics.gauge(
    "zlayer_registry_rate_limit_remaining", "Pulls that a registry still allows, from its last response", ("registry",)
)

Body = bytes | Callable[[], AsyncIterator[bytes]] | None


class Transport:
    """An HTTP session for all registries. The constructor does no I/O; `close` closes the connections."""

    def __init__(
        self, limits: ImageLimits, clock: Clock, credentials: Credentials, hosts: Path, *, loopback_plain: bool
    ) -> None:
        self.limits = limits
        self.clock = clock
        self._authorization = Authorization(credentials, clock, self._ask_for_token)
        self._hosts = hosts
        self._loopback_plain = loopback_plain
        self.blob_downloads = BlobDownloads()
        self._peers = self._hosts_at(limits.peers)
        self._unreachable: dict[URL, float] = {}  # base URL of a peer → Unix time until which it is skipped
        self._timed_out: dict[str, float] = {}  # address of a node that timed out → Unix time until which it is skipped
        self._session: aiohttp.ClientSession | None = None
        self._contexts: dict[Host, ssl.SSLContext] = {}
        self._tls: ssl.SSLContext | None = None  # TLS context for hosts without their own TLS settings

    async def close(self) -> None:
        if self._session is not None:
            await self._session.close()
            self._session = None

    def base(self, registry: str) -> URL:
        """Return the registry's root URL: plain HTTP for loopback if allowed, else TLS. Raises InvalidError."""
        try:
            url = URL(f"https://{HUB_HOST if registry == HUB_NAME else registry}/")
        except ValueError as exc:
            raise InvalidError(
                f"{registry!r} is not a registry", why=str(exc), fix="host[:port], or [IPv6][:port]"
            ) from exc
        return url.with_scheme("http") if self._loopback_plain and is_loopback(url) else url

    async def hosts(self, registry: str) -> tuple[Host, ...]:
        """Return the hosts to try, in this order: peers, mirrors, the registry itself. Raises ConfigError."""
        upstream = self.base(registry).with_path("/v2/")
        now = self.clock.now()
        peers = tuple(host for host in self._peers if self._unreachable.get(host.base, 0.0) <= now)
        return peers + await in_thread(partial(read_hosts, registry, self._hosts, upstream))

    async def registry_host(self, access: Access, capability: Capability) -> Host:
        """Return the host that represents the registry, never a mirror. A request with its own credential goes to the
        registry for which the credential is.

        Raises RegistryUnavailableError, ConfigError.
        """
        for host in await self.hosts(access.reference.registry):
            if capability in host.capabilities and not host.is_mirror:
                if access.credential is not None and not host.is_registry:
                    return Host(base=self.base(access.reference.registry).with_path("/v2/"))
                return host
        raise RegistryUnavailableError(
            access.failure,
            where=access.reference.registry,
            why=f"hosts.toml does not let the registry itself {capability}",
            fix=f'add "{capability}" to its capabilities',
        )

    def set_peers(self, addresses: Sequence[str]) -> None:
        """Set the nodes to ask before any registry, in addition to those in the configuration."""
        self._peers = self._hosts_at((*self.limits.peers, *addresses))

    def peer_at(self, address: str) -> tuple[Host, ...]:
        """Return the hosts to try for content that the node at `address` has. Other nodes come first: they may have
        it by now."""
        first = self._hosts_at((address,))
        return (*(host for host in self._peers if host not in first), *first)

    async def query_node(self, address: str, path: str, timeout_s: float | None = None, /, **query: str) -> bytes:
        """Return a short response of the node at `host:port`; empty: it has none, or is unreachable."""
        url = URL(f"http://{address}{path}").with_query(query)
        try:
            async with self._get_session().get(
                url, timeout=aiohttp.ClientTimeout(total=timeout_s or NODE_TIMEOUT_S)
            ) as response:
                self._timed_out.pop(address, None)
                return await read_whole(response, MAX_NODE_RESPONSE_BYTES) if response.ok else b""
        except TimeoutError:
            self._timed_out[address] = self.clock.now() + UNREACHABLE_S
            return b""
        # these errors are immediate: ask the node again next time, because it may just be starting
        except (aiohttp.ClientError, OSError, ValueError):
            return b""

    def has_timed_out(self, address: str) -> bool:
        """Whether `query_node` timed out for this node a moment ago."""
        return self._timed_out.get(address, 0.0) > self.clock.now()

    def note_unreachable(self, host: Host) -> None:
        """Do not ask a node for the next UNREACHABLE_S, because it did not respond."""
        self._unreachable[host.base] = self.clock.now() + UNREACHABLE_S

    def _hosts_at(self, addresses: Sequence[str]) -> tuple[Host, ...]:
        return peer_hosts(tuple(addresses), ((REQUESTER_HEADER, self.blob_downloads.token),))

    @asynccontextmanager
    async def request(
        self,
        method: str,
        access: Access,
        host: Host,
        target: str | URL,
        *,
        headers: dict[str, str] | None = None,
        body: Body = None,
        expects: frozenset[int] = frozenset(),
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Send one request. `target`: a path in the repository, or a URL that this host has returned before.

        Yields a response with a status of 2xx or in `expects`; its body is unread. Raises ImageNotFoundError,
        PullDeniedError, RegistryUnavailableError, ConfigError, and TemporaryFailure for errors that may go away.
        """
        url = target if isinstance(target, URL) else self._url(access, host, target)
        what, registry = access.failure, login_name(access, host)
        try:
            authorization = await self._authorization.cached_header(access, host)
            response = await self._send(method, access, host, url, headers or {}, body, authorization)
            # Only the host itself may ask for its login. After a redirect, another host could name any token server,
            # and get the login (CVE-2020-15157).
            if response.status == 401 and response.url.origin() == host.base.origin():
                challenge = ", ".join(response.headers.getall("WWW-Authenticate", []))
                response.release()
                authorization = await self._authorization.header_for_challenge(access, host, challenge)
                response = await self._send(method, access, host, url, headers or {}, body, authorization)
        except PullDeniedError as exc:
            self._authorization.add_login_problems(exc, access, registry)
            raise
        except (aiohttp.ClientError, TimeoutError) as exc:
            raise TemporaryFailure(unreachable_error(what, registry, exc)) from exc
        try:
            _record_rate_limit(access.reference.registry, response)
            if response.status not in expects:
                check_status(response, what, registry, self.clock.now(), await read_error_message(response))
            yield response
        except PullDeniedError as exc:
            self._authorization.add_login_problems(exc, access, registry)
            raise
        except (aiohttp.ClientError, TimeoutError) as exc:
            raise TemporaryFailure(unreachable_error(what, registry, exc)) from exc
        finally:
            response.close()  # never reuse a connection with a half-read response

    async def wait_for_retry(self, error: TemporaryFailure, failures: int) -> None:
        """Wait before the next attempt, at least as long as the registry asked for. Raises the error if that was the
        last attempt, or if the registry asks for a longer pause than a pull may wait."""
        after_s = error.after_s or 0.0
        if after_s > self.limits.retry_after_cap_s:
            error.error.why += f" and accepts no requests for {after_s:.0f} s"
            alternative = f", or {error.error.fix}" if error.error.fix else ""
            error.error.fix = f"try again in {math.ceil(after_s / 60)} minutes{alternative}"
            raise error.error from error.__cause__
        if failures >= self.limits.attempts:
            raise error.error from error.__cause__
        wait_s = max(after_s, min(self.limits.retry_first_s * 2 ** (failures - 1), self.limits.retry_cap_s))
        log.warning("registry request failed", extra={"error": str(error.error), "next_s": wait_s})
        await self.clock.sleep(wait_s)

    def _url(self, access: Access, host: Host, target: str) -> URL:
        path = f"{access.reference.repository}/{target}" if access.reference.repository else target
        url = host.base.join(URL(path, encoded=True))
        return url if host.is_registry else url.update_query(ns=access.reference.registry)

    async def _send(
        self,
        method: str,
        access: Access,
        host: Host,
        url: URL,
        headers: dict[str, str],
        body: Body,
        authorization: str,
    ) -> aiohttp.ClientResponse:
        """Send a request, and follow redirects. Only the host itself gets its configured headers and the
        Authorization header."""
        home = host.base.origin()
        for _ in range(MAX_REDIRECTS + 1):
            sent = {**dict(host.headers), **headers} if url.origin() == home else dict(headers)
            if url.origin() == home and authorization:
                sent["Authorization"] = authorization
            response = await self._send_once(method, access, host, url, sent, body)
            if response.status not in REDIRECTS:
                return response
            response.release()
            url = resolve_redirect(access.failure, url, response.headers.get("Location", ""))
        raise RegistryUnavailableError(
            access.failure, where=access.reference.registry, why=f"more than {MAX_REDIRECTS} redirects"
        )

    async def _send_once(
        self,
        method: str,
        access: Access,
        host: Host,
        url: URL,
        headers: dict[str, str],
        body: Body,
        *,
        is_for_token: bool = False,
    ) -> aiohttp.ClientResponse:
        """Send a request without following redirects. The host's TLS settings apply to the host itself and to its
        token server."""
        is_own_server = is_for_token or url.origin() == host.base.origin()
        context: ssl.SSLContext | bool = True  # the TLS context is not used for http
        if url.scheme == "https":
            context = self._context(host) if host.needs_own_context and is_own_server else self._default_context()
        try:
            return await self._get_session().request(
                method,
                url,
                headers=headers,
                data=body() if callable(body) else body,
                allow_redirects=False,
                ssl=context,
                proxy=None if host.is_peer else proxy_for(url),
                timeout=self._timeout(PEER_CONNECT_S if host.is_peer else self.limits.connect_timeout_s),
            )
        except (aiohttp.ClientSSLError, ssl.SSLError) as exc:  # retries do not help against an invalid certificate
            raise RegistryUnavailableError(
                access.failure,
                where=url.host or "",
                why=f"TLS failed: {_describe_tls_error(exc)}",
                fix=f"install the registry's CA as {self._hosts / access.reference.registry}/ca.crt, or use a valid "
                "certificate",
            ) from exc
        except (aiohttp.ClientError, TimeoutError, OSError) as exc:
            raise TemporaryFailure(
                unreachable_error(access.failure, url.host_port_subcomponent or access.reference.registry, exc)
            ) from exc

    async def _ask_for_token(
        self, method: str, access: Access, host: Host, url: URL, headers: dict[str, str], body: bytes | None
    ) -> aiohttp.ClientResponse:
        return await self._send_once(method, access, host, url, headers, body, is_for_token=True)

    def _context(self, host: Host) -> ssl.SSLContext:
        if host not in self._contexts:
            self._contexts[host] = host.context()
        return self._contexts[host]

    def _default_context(self) -> ssl.SSLContext:
        if self._tls is None:
            self._tls = create_tls_context()
        return self._tls

    def _timeout(self, connect_s: float) -> aiohttp.ClientTimeout:
        return aiohttp.ClientTimeout(total=None, sock_connect=connect_s, sock_read=self.limits.stall_timeout_s)

    def _get_session(self) -> aiohttp.ClientSession:
        if self._session is None:
            self._session = aiohttp.ClientSession(
                read_bufsize=READ_BYTES,
                auto_decompress=False,  # a layer's digest is that of its compressed bytes
                cookie_jar=aiohttp.DummyCookieJar(),
                headers={"User-Agent": f"zlayer/{__version__}", "Accept-Encoding": "identity"},
            )
        return self._session


def proxy_for(url: URL) -> URL | None:
    """Return the proxy for this URL from the environment (HTTP_PROXY, HTTPS_PROXY, NO_PROXY); never one for loopback.

    ALL_PROXY is used if it is an HTTP proxy. NO_PROXY may contain networks, as for Docker and containerd.
    """
    if url.host is None or is_loopback(url):
        return None
    proxies = urllib.request.getproxies_environment()
    address = proxies.get(url.scheme) or proxies.get("all")
    where = f"{url.host}:{url.port}"  # without the brackets of IPv6 addresses, like the entries of NO_PROXY
    if not address or urllib.request.proxy_bypass_environment(where, proxies):  # type: ignore[attr-defined]
        return None
    if any(_is_in_network(url.host, network.strip()) for network in proxies.get("no", "").split(",")):
        return None
    proxy = URL(address if "://" in address else f"http://{address}")
    return proxy if proxy.scheme in ("http", "https") else None


def _is_in_network(host: str, network: str) -> bool:
    try:
        return "/" in network and ipaddress.ip_address(host) in ipaddress.ip_network(network, strict=False)
    except ValueError:
        return False


def _record_rate_limit(registry: str, response: aiohttp.ClientResponse) -> None:
    """Record how many pulls the registry still allows. Docker Hub sends `ratelimit-remaining: 76;w=21600`: 76 pulls
    in a window of 21600 seconds."""
    remaining = response.headers.get("RateLimit-Remaining", "").partition(";")[0].strip()
    if remaining.isascii() and remaining.isdigit() and len(remaining) < 10:
        RATE_LEFT.labels(registry).set(int(remaining))
        if int(remaining) == 0:
            log.warning("the registry allows no more pulls for now", extra={"registry": registry})


def _describe_tls_error(exc: BaseException) -> str:
    """Return OpenSSL's reason. aiohttp's own text contains the representation of Python objects."""
    error = exc.certificate_error if isinstance(exc, aiohttp.ClientConnectorCertificateError) else exc
    if isinstance(error, aiohttp.ClientConnectorError):
        error = error.os_error
    return getattr(error, "verify_message", "") or getattr(error, "reason", "") or str(error)
