"""The server's side of the node link: sends orders to nodes and receives their reports.

A node may report only about itself. Its certificate says which node it is.
"""

import asyncio
import contextlib
import importlib
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import TYPE_CHECKING, Any, Protocol, TypeAlias

import msgspec

from zlayer.base.aio import in_thread
from zlayer.base.clock import Clock
from zlayer.config import LinkLimits
from zlayer.errors import ConflictError, ForbiddenError, InvalidError, UnreachableError, ZlayerError
from zlayer.link.connection import Credentials
from zlayer.link.forwarded_calls import ForwardedCall, LocalNode, answer_forwarded_call
from zlayer.link.reverse_calls import ReverseCalls
from zlayer.link.sealing_core import Rewrap, Rewrapped
from zlayer.link.stream_core import SharedOrders
from zlayer.link.times_core import (
    NodeClock,
    clamp_status_times,
    estimate_clock,
    shift_stats_times,
    shift_status_times,
)
from zlayer.link.wire_core import (
    ANSWER,
    CALLS,
    ORDERS,
    QUESTIONS,
    RELAY,
    SERVICE,
    WORK,
    Greeting,
    ImageName,
    SecretVersion,
    decode,
    encode,
    encode_error,
    join_parts,
    own_orders,
    pack,
)
from zlayer.model.allocation import AllocationStatus
from zlayer.model.deployment import PullPolicy
from zlayer.model.edge.http_rules import BasicAuth
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.image import ServerImage
from zlayer.model.node import NodeRecord, NodeStats
from zlayer.model.orders import NodeOrders, Upstream
from zlayer.model.records import Decision
from zlayer.model.security.registry_secrets import SealedCredential
from zlayer.model.security.secrets import SealedSecret
from zlayer.security.keys import find_named_node
from zlayer.spec import parse_reference

if TYPE_CHECKING:
    import grpc
    import grpc.aio
else:
    from zlayer.link.connection import grpc

_REMOVED = "this node was removed from the cluster"

log = logging.getLogger(__name__)

Context: TypeAlias = "grpc.aio.ServicerContext[Any, Any]"
HANDSHAKE_S = 10.0


class Members(Protocol):
    """What the link needs to know about the nodes of the cluster."""

    @property
    def cluster(self) -> str:
        """The cluster's id, or an empty string while it is not known."""

    def find(self, node: NodeId) -> NodeRecord | None:
        """Return the node's record, or None for a node that never joined or was removed. Raises
        StoreUnavailableError."""

    async def rewrap(self, node: NodeId) -> Rewrap:
        """Return a function that re-encrypts secrets for this node's key. Raises SealError, StoreError."""

    async def certify(self, node: NodeId, request_pem: str) -> str:
        """Return a new certificate for the node, followed by the CA's. Raises InvalidError, SealError."""

    async def given_image(self, reference: str, policy: PullPolicy, secret: str) -> ServerImage | None:
        """Return the image that users sent to this server under that name, or None. `secret` names the pull secret;
        empty: no login. Raises ImageError."""

    def note_missing(self, host: str) -> object:
        """Report a requested host name that has no certificate."""

    def wake_replica(self, allocation: AllocationId) -> object:
        """Wake an allocation that is asleep, on whichever node it is."""


class LinkServer:
    """Listens for nodes between `open` and `close`, which may be called repeatedly."""

    def __init__(
        self,
        upstream: Upstream,
        members: Members,
        credentials: Callable[[], Credentials],
        limits: LinkLimits,
        clock: Clock,
    ) -> None:
        """`credentials` is called for each connection, so that a renewed certificate takes effect at once."""
        self._clock = clock
        self._clocks: dict[NodeId, NodeClock] = {}
        self._upstream = upstream
        self._members = members
        self._credentials = credentials
        self._limits = limits
        self._server: grpc.aio.Server | None = None
        self.reverse_calls = ReverseCalls()
        self.local_node: LocalNode | None = None  # serves calls that other servers forward; None during start
        self._packing = asyncio.Lock()
        self._newest_shared: SharedOrders | None = None
        self._allowed_secrets: dict[NodeId, frozenset[tuple[str, str]]] = {}  # that the node's services use
        self._pull_secrets: dict[NodeId, dict[str, str]] = {}  # by image reference, for each node

    async def open(self, address: str) -> int:
        """Listen at address:port and return the port. Raises ConflictError when the port is in use."""
        await in_thread(importlib.import_module, "grpc.aio")
        server = grpc.aio.server(
            options=(
                ("grpc.so_reuseport", 0),
                ("grpc.max_receive_message_length", self._limits.max_report_bytes),
                ("grpc.server_handshake_timeout_ms", int(HANDSHAKE_S * 1000)),
                ("grpc.keepalive_time_ms", int(self._limits.ping_every_s * 1000)),
                ("grpc.keepalive_timeout_ms", int(self._limits.ping_timeout_s * 1000)),
                ("grpc.http2.min_ping_interval_without_data_ms", int(self._limits.ping_every_s * 500)),
                ("grpc.http2.max_ping_strikes", 0),
            )
        )
        handlers: dict[str, Any] = {name: grpc.unary_unary_rpc_method_handler(self._handler(name)) for name in CALLS}
        handlers[ORDERS] = grpc.unary_stream_rpc_method_handler(self._send_orders)
        handlers[QUESTIONS] = grpc.unary_stream_rpc_method_handler(self._send_calls)
        handlers[ANSWER] = grpc.stream_unary_rpc_method_handler(self._receive_answer)
        handlers[WORK] = grpc.stream_stream_rpc_method_handler(self._exchange_work)
        handlers[RELAY] = grpc.stream_stream_rpc_method_handler(self._answer_other_server)
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(SERVICE, handlers),))
        try:
            port = server.add_secure_port(address, _follow_credentials(self._credentials))
        except RuntimeError as exc:
            raise ConflictError(
                "nodes cannot reach this server",
                where=address,
                why=str(exc),
                fix="find the program that uses the port: ss -ltnp",
            ) from exc
        await server.start()
        self._server = server
        log.info("node link open", extra={"address": address, "port": port})
        return port

    async def close(self) -> None:
        """Stop listening. The nodes connect to another server, or to this one once it is back."""
        server, self._server = self._server, None
        if server is not None:
            await server.stop(self._limits.close_s)

    # -- orders for nodes ----------------------------------------------------------------------------------------------

    async def _send_orders(self, request: bytes, context: Context) -> AsyncIterator[bytes]:
        caller: NodeId | None = None
        try:
            caller = self._caller(context)
            greeting = _decode_request(request, Greeting)
            _check_same_node(caller, greeting.node.id)
            rewrapped = Rewrapped(await self._members.rewrap(caller))
            await context.send_initial_metadata(())
            await self._upstream.register(self._with_assigned_fields(caller, greeting.node))
            log.info("node connected", extra={"node": greeting.node.name, "version": greeting.version})
            last_node_part, node_bytes = None, b""
            received: SharedOrders | None = None  # what this stream sent last
            async for orders in self._upstream.orders(caller):
                self._caller(context)  # checks again: the node may have been removed
                certificates = rewrapped.certificates(orders.certificates)
                node_part = own_orders(msgspec.structs.replace(orders, certificates=certificates))
                if node_part != last_node_part:  # most changes concern other nodes
                    self._allowed_secrets[caller] = _used_secrets(orders)
                    self._pull_secrets[caller] = _pull_secrets(orders)
                    last_node_part, node_bytes = node_part, await asyncio.to_thread(pack, node_part)
                shared, shared_bytes = await self._encode_shared(orders, received)
                yield join_parts(shared_bytes, node_bytes)
                if greeting.takes_differences:
                    received, node_bytes = shared, b""
        except ZlayerError as exc:
            log.warning(
                "a node's request for orders was refused", extra={"node": caller or context.peer(), "why": str(exc)}
            )
            await _abort(context, exc)

    async def _encode_shared(self, orders: NodeOrders, received: SharedOrders | None) -> tuple[SharedOrders, bytes]:
        """Return the part of the orders that all nodes share, and its encoding for a node that received `received`
        last."""
        async with self._packing:
            shared = self._newest_shared
            if shared is None or shared.routing is not orders.routing:
                shared = self._newest_shared = await asyncio.to_thread(SharedOrders, orders)
            if (encoded := shared.cached(received)) is None:
                encoded = await asyncio.to_thread(shared.packed, received)
            return shared, encoded

    def _with_assigned_fields(self, caller: NodeId, node: NodeRecord) -> NodeRecord:
        """Replace name, role and subnet by what the cluster assigned: a node cannot change them."""
        assigned = self._members.find(caller)
        assert assigned is not None  # noqa: S101  (`_caller` has just found it)
        return msgspec.structs.replace(node, name=assigned.name, role=assigned.role, slice=assigned.slice)

    # -- calls from nodes ----------------------------------------------------------------------------------------------

    def _handler(self, name: str) -> Callable[[bytes, Context], Awaitable[bytes]]:
        request_type, _ = CALLS[name]
        method: Callable[[NodeId, Any], Awaitable[object]] = getattr(self, f"_{name}")

        async def handle(request: bytes, context: Context) -> bytes:
            try:
                return encode(await method(self._caller(context), _decode_request(request, request_type)))
            except ZlayerError as exc:
                log.info("a node's call failed", extra={"call": name, "peer": context.peer(), "why": str(exc)})
                await _abort(context, exc)
                return b""  # unreachable: `abort` raises

        return handle

    async def _report_status(self, caller: NodeId, statuses: tuple[AllocationStatus, ...]) -> None:
        for status in statuses:
            _check_same_node(caller, status.node)
        behind_s, now = self._clocks.get(caller, NodeClock()).behind_s, self._clock.now()
        await self._upstream.report_status(
            [clamp_status_times(shift_status_times(status, behind_s), now) for status in statuses]
        )

    async def _report_stats(self, caller: NodeId, stats: NodeStats) -> None:
        _check_same_node(caller, stats.node)
        former = self._clocks.get(caller, NodeClock())
        clock = self._clocks[caller] = estimate_clock(former, stats.at, self._clock.now())
        if clock.behind_s != former.behind_s:
            log.warning("a node's clock differs", extra={"node": caller, "behind_s": round(clock.behind_s, 1)})
        await self._upstream.report_stats(shift_stats_times(stats, clock.behind_s))

    async def _record(self, _: NodeId, decisions: tuple[Decision, ...]) -> None:
        await self._upstream.record(decisions)

    async def _registry_secret(self, caller: NodeId, name: str) -> SealedCredential | None:
        self._check_secret_access(caller, "pull secret", name)
        sealed = await self._upstream.registry_secret(name)
        if sealed is None:
            return None
        rewrap = await self._members.rewrap(caller)
        return msgspec.structs.replace(sealed, credential=rewrap(sealed.credential, sealed.place))

    async def _secret(self, caller: NodeId, version: SecretVersion) -> SealedSecret | None:
        self._check_secret_access(caller, "secret", version.name)
        secret = await self._upstream.secret(version.name, version.version)
        if secret is None:
            return None
        rewrap = await self._members.rewrap(caller)
        return msgspec.structs.replace(secret, value=rewrap(secret.value, secret.place))

    async def _certify(self, caller: NodeId, request_pem: str) -> str:
        return await self._members.certify(caller, request_pem)

    async def _given_image(self, caller: NodeId, image: ImageName) -> ServerImage | None:
        secret = self._pull_secrets.get(caller, {}).get(image.reference, "")
        return await self._members.given_image(image.reference, image.policy, secret)

    async def _note_missing(self, _: NodeId, host: str) -> None:
        self._members.note_missing(host)

    async def _rouse(self, _: NodeId, allocation: str) -> None:
        self._members.wake_replica(AllocationId(allocation))

    # -- calls to nodes ------------------------------------------------------------------------------------------------

    async def _send_calls(self, _: bytes, context: Context) -> AsyncIterator[bytes]:
        try:
            caller = self._caller(context)
        except ZlayerError as exc:
            await _abort(context, exc)
            return
        async with contextlib.aclosing(self.reverse_calls.calls_for(caller)) as calls:
            async for call in calls:
                yield call

    async def _receive_answer(self, parts: AsyncIterator[bytes], context: Context) -> bytes:
        try:
            await self.reverse_calls.handle_answer(self._caller(context), parts)
        except ZlayerError as exc:
            await _abort(context, exc)
        return b""

    async def _exchange_work(self, messages: AsyncIterator[bytes], context: Context) -> AsyncIterator[bytes]:
        try:
            caller = self._caller(context)
        except ZlayerError as exc:
            await _abort(context, exc)
            return
        async with contextlib.aclosing(self.reverse_calls.handle_work(caller, messages)) as chunks:
            async for chunk in chunks:
                yield chunk

    async def _answer_other_server(self, messages: AsyncIterator[bytes], context: Context) -> None:
        """Answer a call that another server forwards, for this server's node or a node that follows it."""
        try:
            caller = self._members.find(self._caller(context))
            if caller is None or caller.role != "server":
                raise ForbiddenError("only servers may call this")
            forwarded = _decode_request(await anext(messages, b""), ForwardedCall)
            if self.local_node is None:
                raise UnreachableError(
                    "the node cannot be reached through this server", why="this server has just started"
                )
            await answer_forwarded_call(forwarded, messages, context.write, self.local_node, self.reverse_calls)
        except ZlayerError as exc:
            await _abort(context, exc)

    # -- authentication ------------------------------------------------------------------------------------------------

    def _caller(self, context: Context) -> NodeId:
        """Return the node that the client certificate belongs to. Raises ForbiddenError."""
        names = [
            name.decode(errors="replace") for name in context.auth_context().get("x509_subject_alternative_name", ())
        ]
        node = find_named_node(names, self._members.cluster)
        if node is None:
            raise ForbiddenError("this certificate belongs to no node of this cluster", fix="zlayer join TOKEN")
        if self._members.find(node) is None:
            raise ForbiddenError(
                _REMOVED,
                where=node,
                fix="stop zlayer serve here, then: zlayer join TOKEN",
            )
        return node

    def _check_secret_access(self, caller: NodeId, secret_kind: str, name: str) -> None:
        """Raise ForbiddenError unless a service on that node uses the secret."""
        if (secret_kind, name) not in self._allowed_secrets.get(caller, ()):
            raise ForbiddenError(f"{secret_kind} {name} is not for this node", why="no service there uses it")


def _used_secrets(orders: NodeOrders) -> frozenset[tuple[str, str]]:
    secrets: set[tuple[str, str]] = set()
    for assignment in orders.assignments:
        service = assignment.service
        secrets |= {("secret", name) for name in service.secret_places}
        if service.image.pull_secret is not None:
            secrets.add(("pull secret", service.image.pull_secret))
    routes = (route for listener in orders.routing.listeners for route in listener.routes)
    secrets |= {("secret", route.rules.auth.secret) for route in routes if isinstance(route.rules.auth, BasicAuth)}
    return frozenset(secrets)


def _pull_secrets(orders: NodeOrders) -> dict[str, str]:
    """Return the pull secret of each image, by the reference with which nodes request the image."""
    images = (assignment.service.image for assignment in orders.assignments)
    return {str(parse_reference(image.name)): image.pull_secret for image in images if image.pull_secret is not None}


def _check_same_node(caller: NodeId, node: NodeId) -> None:
    if node != caller:
        raise ForbiddenError(f"node {caller} cannot report for {node}")


def _decode_request(data: bytes, message_type: Any) -> Any:
    try:
        return decode(data, message_type)
    except ValueError as exc:
        raise InvalidError(
            "a node's message cannot be decoded", why=str(exc), fix="run the same version everywhere"
        ) from exc


def is_own_removal(error: ZlayerError) -> bool:
    """Return whether a server has refused a call because the calling node was removed. That says nothing about the
    subject of the call, so a leader in its last seconds must not store it."""
    return error.what == _REMOVED


async def _abort(context: Context, exc: ZlayerError) -> None:
    code = grpc.StatusCode.PERMISSION_DENIED if isinstance(exc, ForbiddenError) else grpc.StatusCode.ABORTED
    await context.abort(code, encode_error(exc))


def _follow_credentials(read: Callable[[], Credentials]) -> "grpc.ServerCredentials":
    """Return credentials that are replaced only when `read` returns others. gRPC frees the former ones even if another
    thread is starting a handshake with them, which crashes the process (grpc/grpc#36693)."""
    shown = read()

    def configure() -> "grpc.ServerCertificateConfiguration":
        return grpc.ssl_server_certificate_configuration([(shown.key, shown.chain)], shown.authority)

    def fetch_if_changed() -> "grpc.ServerCertificateConfiguration | None":
        nonlocal shown  # gRPC holds a lock during this call
        former, shown = shown, read()
        return None if shown == former else configure()

    return grpc.dynamic_ssl_server_credentials(configure(), fetch_if_changed, True)  # type: ignore[arg-type]  # the stubs omit None
