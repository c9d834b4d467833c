"""TCP listeners, with or without TLS.

They are open to everyone, so everything is limited: the number of connections in total and per address, and the time
for a handshake, a request head, chunks of a body, and pauses between requests.

A listener can move while it serves: it opens the new address before it closes the old one. If the new address cannot be
used, the old one stays.
"""

import asyncio
import contextlib
import errno
import logging
import os
import socket
import ssl
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, TypeAlias

import uvicorn
from uvicorn.server import ServerState

from zlayer.api.listeners.connection_limits import LimitedProtocol, TcpLimits
from zlayer.api.listeners.http_protocol import HttpProtocol
from zlayer.base import system_calls
from zlayer.base.aio import Wakeup
from zlayer.errors import HostError, TimedOutError, ZlayerError
from zlayer.security.keys import Leaf

log = logging.getLogger(__name__)

BindAddress: TypeAlias = tuple[str, int]  # address (empty: all) and port

RENEW_S = 86400.0  # certificates of the cluster's CA are valid for a week
RETRY_S = 10.0
OPENED_S = 150.0  # timeout for opening the listener: over a minute on an emulated machine; clients wait for 180 s
BACKLOG = 128
_TLS_CLOSE_S = 2.0  # wait for the peer's TLS close
_DEAD_AFTER_S = 60  # seconds after which a peer that acknowledges nothing is disconnected, such as a suspended laptop
_PAUSE_S = 0.5  # pause after accept() failed, for example because too many files are open
_WAIT_S = 0.05  # how long a new connection waits for a free slot: closed connections are noticed late
_MAX_WAITING = 16  # connections that may wait for a free slot


class _BoundSocket:
    """A listening socket and the connections that it accepted."""

    def __init__(
        self, listener: socket.socket, on_accept: "Callable[[_BoundSocket, socket.socket, str], None]"
    ) -> None:
        self.socket = listener
        self.protocols: set[LimitedProtocol] = set()
        self.is_open = True
        self._on_accept = on_accept
        self._loop = asyncio.get_running_loop()
        self._watch()

    def accept_all(self) -> None:
        """Accept all waiting connections."""
        try:
            for _ in range(BACKLOG):
                client, address = self.socket.accept()
                client.setblocking(False)
                self._on_accept(self, client, address[0])
        except BlockingIOError:
            pass
        except OSError as exc:  # the error of one connection, or too many open files
            log.warning("connection not accepted", extra={"why": str(exc)})
            self._loop.remove_reader(self.socket)
            self._loop.call_later(_PAUSE_S, self._watch)

    def close(self) -> None:
        """Stop listening. Accepted connections finish their current response. Safe to call twice."""
        if self.is_open:
            self.is_open = False
            self._loop.remove_reader(self.socket)
            self.socket.close()
            for protocol in self.protocols:
                protocol.close_gracefully()

    def _watch(self) -> None:
        if self.is_open:
            self._loop.add_reader(self.socket, self.accept_all)


class TcpListener:
    """Listens at the address that `get_address` returns. When `turn` ends, open requests get `grace_s`."""

    def __init__(
        self,
        name: str,
        app: Any,
        limits: TcpLimits,
        *,
        get_address: Callable[[], BindAddress | None],
        changed: Wakeup | None = None,
        certify: Callable[[], Awaitable[Leaf]] | None = None,
        certify_hosts: Callable[[], Awaitable[Mapping[str, Leaf]]] | None = None,
        grace_s: float = 3.0,
    ) -> None:
        """`get_address` returns None for nowhere. It is called again when `changed` wakes. `certify`
        returns the certificate, for each new address and every day; None: plain HTTP. `certify_hosts` returns those
        for clients that name a certain host (RFC 6066 §3)."""
        self._name = name
        self.app = app  # the ASGI application; callers may replace it before `turn` runs
        self.limits = limits  # for new connections
        self._get_address = get_address
        self._changed = changed or Wakeup()
        self._certify = certify
        self._certify_hosts = certify_hosts
        self._grace_s = grace_s
        self._state = ServerState()
        self._bound_socket: _BoundSocket | None = None
        self._bound_address: BindAddress | None = None
        self._context: ssl.SSLContext | None = None
        self._failure: tuple[BindAddress, ZlayerError] | None = None  # address that cannot be used, and the reason
        self._needs_certificate = False  # the certificate must be renewed
        self._moved = asyncio.Event()
        self._connections_by_address: Counter[str] = Counter()
        self._waiting = 0  # connections that wait for a free slot

    @property
    def port(self) -> int:
        """The port of the listening socket. Raises HostError when the listener is closed."""
        if self._bound_socket is None:
            raise HostError(f"{self._name} is not open")
        return int(self._bound_socket.socket.getsockname()[1])

    @property
    def problem(self) -> str:
        """Why the listener is not open at its configured address, or an empty string."""
        return str(self._failure[1]) if self._failure is not None and self._failure[0] == self._get_address() else ""

    def recheck(self) -> None:
        """Call `get_address` again, because its result may have changed."""
        self._changed.notify()

    def renew_certificate(self) -> None:
        """Use a new certificate for new connections."""
        self._needs_certificate = True
        self._changed.notify()

    async def wait_until_open(self) -> None:
        """Wait until the listener is open at its configured address. Raises HostError, SealError, TimedOutError."""
        try:
            async with asyncio.timeout(OPENED_S):
                while self._bound_socket is None or self._bound_address != self._get_address():
                    if self._failure is not None and self._failure[0] == self._get_address():
                        raise self._failure[1]
                    await self._moved.wait()
        except TimeoutError as exc:
            raise TimedOutError("the listener does not open", fix="see the log of `zlayer serve`") from exc

    def close(self) -> None:
        """Stop listening. Safe to call twice."""
        if self._bound_socket is not None:
            self._bound_socket.close()
        self._bound_socket, self._bound_address = None, None

    async def turn(self) -> None:
        """Listen until cancelled. Runs as a loop."""
        config = uvicorn.Config(
            self.app, http=HttpProtocol, ws="none", lifespan="off", log_config=None, access_log=False,
            server_header=False, proxy_headers=False,
        )  # fmt: skip
        async with asyncio.TaskGroup() as group:

            def on_accept(bound: _BoundSocket, client: socket.socket, address: str) -> None:
                serving = group.create_task(
                    self._serve(bound, client, address, config), name=f"{self._name} connection"
                )
                # Closes the socket even if the task is cancelled before it starts
                serving.add_done_callback(lambda _: client.close())

            try:
                while True:
                    address = self._get_address()
                    if address is None:
                        self.close()
                    if address is None or address == self._bound_address:
                        self._failure = None
                    else:
                        await self._open_address(address, on_accept)
                    has_failed = self._failure is not None
                    is_woken = await self._changed.wait(RETRY_S if has_failed else RENEW_S)
                    if self._needs_certificate or (not is_woken and not has_failed):
                        self._needs_certificate = False
                        await self._renew()
            finally:
                self.close()  # stop accepting first: a task group that is ending refuses new tasks

    # -- opening -------------------------------------------------------------------------------------------------------

    async def _open_address(
        self, address: BindAddress, on_accept: Callable[[_BoundSocket, socket.socket, str], None]
    ) -> None:
        """Open the new address, then close the old one. A failure is kept for `wait_until_open` and retried."""
        host, port = address
        problem: ZlayerError | None = None
        try:
            if self._certify is not None:  # the current certificate may lack the new address
                self._context = await self._create_context(self._certify)
            former = self._bound_socket
            bound = _BoundSocket(_create_listener(host, port, None if former is None else former.socket), on_accept)
        except OSError as exc:
            problem = HostError(
                f"{self._name}: cannot listen on port {port}",
                where=host,
                why=exc.strerror or str(exc),
                fix="write one of this machine's addresses into /etc/zlayer/config.yaml, then: systemctl reload zlayer"
                if exc.errno == errno.EADDRNOTAVAIL
                else f"find the program that uses it: ss -ltnp sport = :{port}",
            )
        except ZlayerError as exc:
            problem = exc
        else:
            if former is not None:
                former.accept_all()
            self.close()
            self._bound_socket, self._bound_address = bound, address
            log.info("listening", extra={"listener": self._name, "address": host or "all", "port": self.port})
        if problem is not None and (self._failure is None or str(self._failure[1]) != str(problem)):
            listening = self._bound_address
            current = "nowhere" if listening is None else f"{listening[0] or 'all'} port {listening[1]}"
            log.error("cannot listen", extra={"listener": self._name, "why": str(problem), "listens": current})
        self._failure = None if problem is None else (address, problem)
        self._moved.set()
        self._moved = asyncio.Event()

    async def _renew(self) -> None:
        """Get a new certificate for new connections. If that fails, the old one is still valid for days."""
        if self._certify is None or self._bound_socket is None:
            return
        try:
            self._context = await self._create_context(self._certify)
        except ZlayerError as exc:
            log.warning("the listener's certificate was not renewed", extra={"why": str(exc)})

    async def _create_context(self, certify: Callable[[], Awaitable[Leaf]]) -> ssl.SSLContext:
        """Raises SealError, ConfigError."""
        context = await server_context(await certify())
        leaves = await self._certify_hosts() if self._certify_hosts is not None else {}
        contexts = {host: await server_context(leaf) for host, leaf in leaves.items()}

        def select(connection: ssl.SSLObject, host: str | None, _: ssl.SSLContext) -> None:
            connection.context = contexts.get((host or "").lower(), context)

        if contexts:
            context.sni_callback = select
        return context

    # -- serving -------------------------------------------------------------------------------------------------------

    async def _wait_for_slot(self, address: str) -> bool:
        """Return whether another connection is allowed. A few may wait briefly, because closed ones are noticed
        late."""
        if self._is_full(address) and self._waiting < _MAX_WAITING:
            self._waiting += 1
            try:
                await asyncio.sleep(_WAIT_S)
            finally:
                self._waiting -= 1
        return not self._is_full(address)

    def _is_full(self, address: str) -> bool:
        limits, connections = self.limits, self._connections_by_address
        return connections.total() >= limits.connections or connections.get(address, 0) >= limits.of_address

    async def _serve(self, bound: _BoundSocket, client: socket.socket, address: str, config: uvicorn.Config) -> None:
        if not await self._wait_for_slot(address):
            client.close()
            return
        self._connections_by_address[address] += 1
        protocol = LimitedProtocol(config, self._state, self.limits)
        bound.protocols.add(protocol)
        try:
            async with asyncio.timeout(self.limits.connection_s):
                await self._connect(client, protocol)
                if not bound.is_open:
                    protocol.close_gracefully()
                try:
                    await protocol.ended.wait()
                except asyncio.CancelledError:
                    protocol.close_gracefully()
                    with contextlib.suppress(TimeoutError):
                        async with asyncio.timeout(self._grace_s):
                            await protocol.ended.wait()
                    raise
        except (OSError, TimeoutError) as exc:  # SSLError is an OSError
            log.debug("connection closed", extra={"listener": self._name, "client": address, "why": str(exc)})
        except Exception:  # an error here would cancel the task group and so every other connection
            log.exception("connection failed", extra={"listener": self._name, "client": address})
        finally:
            protocol.abort()
            client.close()
            bound.protocols.discard(protocol)
            self._connections_by_address[address] -= 1
            if not self._connections_by_address[address]:
                del self._connections_by_address[address]

    async def _connect(self, client: socket.socket, protocol: LimitedProtocol) -> None:
        """Start the protocol. Raises OSError when the peer refuses our certificate or disconnects."""
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        client.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, _DEAD_AFTER_S)
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, _DEAD_AFTER_S * 1000)
        loop = asyncio.get_running_loop()
        if self._context is None:
            await loop.connect_accepted_socket(lambda: protocol, client)
            return
        await loop.connect_accepted_socket(
            lambda: protocol,
            client,
            ssl=self._context,
            ssl_handshake_timeout=self.limits.handshake_s,
            ssl_shutdown_timeout=_TLS_CLOSE_S,
        )


async def server_context(leaf: Leaf) -> ssl.SSLContext:
    """Return a TLS 1.3 context with this certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.num_tickets = 0  # clients rarely reconnect
    context.set_alpn_protocols(["http/1.1"])
    descriptor = system_calls.memfd_create("leaf")  # OpenSSL reads keys only from files
    try:
        os.write(descriptor, leaf.key_pem + leaf.chain_pem.encode())
        context.load_cert_chain(f"/proc/self/fd/{descriptor}")
    finally:
        os.close(descriptor)
    return context


def _create_listener(host: str, port: int, current: socket.socket | None) -> socket.socket:
    """Return a listening socket: for IPv4 and IPv6 when `host` is empty, or IPv4 alone without IPv6. Raises OSError.

    `current` is the present socket. Both may briefly use the same port, for example when the address changes to all
    addresses, so that no connection is refused (socket(7), SO_REUSEPORT).
    """
    is_shared = current is not None and current.getsockname()[1] == port
    if current is not None and is_shared:
        current.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    try:
        listener = _create_server(host, port, is_shared=is_shared)
    finally:
        if current is not None and is_shared:
            current.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 0)
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 0)
    listener.setblocking(False)
    return listener


def _create_server(host: str, port: int, *, is_shared: bool) -> socket.socket:
    with contextlib.suppress(OSError):
        if not host and socket.has_dualstack_ipv6():
            both = socket.AF_INET6
            return socket.create_server(
                ("", port), family=both, dualstack_ipv6=True, backlog=BACKLOG, reuse_port=is_shared
            )
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    return socket.create_server((host, port), family=family, backlog=BACKLOG, reuse_port=is_shared)
