"""The worker node's side of the link: a `dispatch.Upstream` that tolerates absent servers.

Reports are retried until a server accepts them. Requests that something waits for fail after a deadline. The stream of
orders shows whether a server is there; it is reopened within seconds after any failure.
"""

import asyncio
import contextlib
import logging
import random
from collections.abc import AsyncIterator, Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

import msgspec

from zlayer.base.clock import Clock
from zlayer.config import LinkLimits
from zlayer.errors import ConflictError, StoreUnavailableError
from zlayer.link.connection import (
    CHANNEL_CLOSED,
    UNAVAILABLE_CODES,
    Credentials,
    ServerConnection,
    is_cancelled,
    open_channel,
)
from zlayer.link.order_acceptance_core import FollowedState, accept_orders, refusal_reason, with_local_revisions
from zlayer.link.reverse_calls import AnswerPart, ReadLogs, ReverseCall, UnknownCall, answer_log_request
from zlayer.link.stream_core import ReceivedOrders
from zlayer.link.wire_core import (
    ANSWER,
    CALLS,
    ORDERS,
    QUESTIONS,
    SERVICE,
    WORK,
    Greeting,
    ImageName,
    SecretVersion,
    decode,
    decode_server_error,
    encode,
    is_store_unavailable,
)
from zlayer.link.work import DoWork
from zlayer.link.work_calls import do_work, refuse_work
from zlayer.model.allocation import AllocationStatus
from zlayer.model.deployment import PullPolicy
from zlayer.model.editions import KNOWN, find_edition_conflict
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.image import ServerImage
from zlayer.model.node import NodeRecord, NodeStats
from zlayer.model.orders import NodeOrders
from zlayer.model.records import Decision
from zlayer.model.security.registry_secrets import SealedCredential
from zlayer.model.security.secrets import SealedSecret

if TYPE_CHECKING:
    import grpc
    import grpc.aio
else:
    from zlayer.link.connection import grpc

log = logging.getLogger(__name__)

LAST_WRITE_S = 5.0

_REFUSAL_S = 0.2  # grpc.aio may report a connection shortly before the refusal that arrived with it

_MOVED_HINT = "; if the servers have other addresses now: zlayer token create there, then zlayer join TOKEN here"
READ_IMAGE_S = 600.0  # a server may have to read a large archive first


class LinkUpstream:
    """Follows one server at a time, for one node, in one event loop. Call `close` at the end."""

    def __init__(
        self,
        followed: FollowedState,
        servers: tuple[str, ...],
        credentials: Callable[[], Credentials],
        save: Callable[[FollowedState], None],
        clock: Clock,
        limits: LinkLimits,
        rng: random.Random,
    ) -> None:
        """`servers` are those of the enrolment; orders name the others. `save` stores the last accepted state for the
        next start.

        The servers of the enrolment are tried first: after a restore on another machine, `followed` still names the
        servers that were lost.
        """
        self._followed = followed
        self._saved = followed
        self._saved_at = 0.0
        self._store_state = save
        self._clock = clock
        self._limits = limits
        self._writer = ThreadPoolExecutor(1, "followed state")
        self._write: Future[None] | None = None
        self._first_servers = servers
        all_servers = tuple(dict.fromkeys((*servers, *followed.servers)))
        self._connection = ServerConnection(all_servers, credentials, clock, limits, rng)
        self._credentials = credentials
        self._node: NodeRecord | None = None
        self._connected = asyncio.Event()
        self._has_orders_of_stream = asyncio.Event()  # accepted or refused
        self._refused: NodeOrders | None = None
        self._stream: grpc.aio.UnaryStreamCall[bytes, bytes] | None = None
        self.problem = "no server has answered yet"  # empty: orders arrive and are accepted

    @property
    def server(self) -> str:
        """The server that is connected or tried now, as address:port."""
        return self._connection.server

    async def close(self) -> None:
        """Close the connection. Open calls fail."""
        self._save_state(is_last=True)
        await self._connection.close()

    # -- orders from the server ----------------------------------------------------------------------------------------

    async def register(self, node: NodeRecord) -> None:
        """Remember the node's record, which is sent with each request for orders."""
        self._node = node

    async def orders(self, node: NodeId) -> AsyncIterator[NodeOrders]:
        """Yield accepted orders. Reconnects forever and never ends by itself."""
        assert self._node is not None and self._node.id == node  # noqa: S101, PT018  (the agent registers first)
        while True:
            channel = self._connection.channel()
            received = ReceivedOrders()
            stream = self._stream = self._request_orders(channel)
            try:
                async with asyncio.timeout(self._limits.connect_s):
                    await stream.wait_for_connection()
                self._connected.set()
                while isinstance(message := await stream.read(), bytes):  # otherwise EOF
                    orders = received.take(message)
                    if self._accept(orders):
                        yield with_local_revisions(orders, self._followed)
                why = "the server ended the stream"
            except asyncio.CancelledError:
                if is_cancelled():
                    raise
                why = CHANNEL_CLOSED
            except (grpc.aio.AioRpcError, TimeoutError, ValueError) as exc:
                why = _describe_failure(exc)
            finally:
                self._connected.clear()
                self._has_orders_of_stream.clear()
                stream.cancel()
            if self._refused is None:
                why += _MOVED_HINT if self._connection.has_failed_everywhere else ""
                if self.problem != why:
                    log.warning("no orders received", extra={"server": self._connection.server, "why": why})
                self.problem = why
            await self._connection.drop(channel)
            await self._connection.wait_before_retry()

    def _request_orders(self, channel: "grpc.aio.Channel") -> "grpc.aio.UnaryStreamCall[bytes, bytes]":
        assert self._node is not None  # noqa: S101  (the agent registers first)
        followed = self._followed
        greeting = Greeting(cluster=followed.cluster, epoch=followed.epoch, node=self._node, takes_differences=True)
        method: grpc.aio.UnaryStreamMultiCallable[bytes, bytes] = channel.unary_stream(f"/{SERVICE}/{ORDERS}")
        return method(encode(greeting))

    def _accept(self, orders: NodeOrders) -> bool:
        self._has_orders_of_stream.set()
        reason = refusal_reason(self._followed, orders)
        if reason:
            if self.problem != reason:
                log.error("orders refused", extra={"why": reason})
            self._refused, self.problem = orders, reason
            return False
        if self.problem:
            log.info("orders received", extra={"server": self._connection.server, "revision": orders.revision})
        self._refused, self.problem = None, ""
        former_servers = self._followed.servers
        self._followed = accept_orders(self._followed, orders)
        if self._followed.servers != former_servers:
            self._connection.use(self._followed.servers or self._first_servers)
        self._connection.reset_failures()
        self._save_state()
        return True

    async def is_following(self) -> bool:
        """Return whether the node accepts its server's orders. After a new connection, waits for the first ones."""
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._has_orders_of_stream.wait(), self._limits.connect_s)
        return not self.problem

    @property
    def can_confirm(self) -> bool:
        """Whether the node refuses orders that `confirm` would accept."""
        refused = self._refused
        if refused is None or refused.cluster != self._followed.cluster:
            return False
        return not find_edition_conflict(KNOWN, refused.edition)

    def confirm(self) -> str:
        """Accept the refused orders, because an operator confirms the server's state. Returns why they were refused.

        Raises ConflictError when there is nothing to confirm.
        """
        refused, why = self._refused, self.problem
        if refused is None:
            raise ConflictError("there is nothing to confirm", why=why or "this node follows its server")
        if refused.cluster != self._followed.cluster:
            raise ConflictError(
                "another cluster's orders cannot be confirmed", why=why, fix="zlayer uninstall, then zlayer join TOKEN"
            )
        if find_edition_conflict(KNOWN, refused.edition):
            raise ConflictError("orders for another release of zlayer cannot be confirmed", why=why)
        self._followed = accept_orders(self._followed, refused)
        self._refused = None
        self._has_orders_of_stream.clear()
        self._save_state(is_last=True)
        if self._stream is not None:
            self._stream.cancel()  # the next stream begins with the newest orders
        return why

    def _save_state(self, *, is_last: bool = False) -> None:
        """Save the accepted state, but not for each revision: detecting an old backup does not need the last
        seconds. Only the last write is awaited, because a node whose disk hangs must go on reporting."""
        now = self._clock.now()
        is_idle = self._write is None or self._write.done()
        is_due = is_last or (is_idle and now >= self._saved_at + self._limits.keep_every_s)
        if self._followed != self._saved and is_due:
            self._write = self._writer.submit(self._store_state, self._followed)
            self._saved, self._saved_at = self._followed, now
        if is_last and self._write is not None:
            with contextlib.suppress(TimeoutError):
                self._write.result(LAST_WRITE_S)

    # -- calls to the server -------------------------------------------------------------------------------------------

    async def report_status(self, statuses: Sequence[AllocationStatus]) -> None:
        """Return once a server has accepted the statuses."""
        await self._report("report_status", tuple(statuses))

    async def report_stats(self, stats: NodeStats) -> None:
        """Report stats, with the routing revision converted back to the store's count."""
        revision = max(0, stats.routing_revision - self._followed.ahead)
        await self._report("report_stats", msgspec.structs.replace(stats, routing_revision=revision))

    async def record(self, decisions: Sequence[Decision]) -> None:
        await self._report("record", tuple(decisions))

    async def registry_secret(self, name: str) -> SealedCredential | None:
        credential: SealedCredential | None = await self._request("registry_secret", name)
        return credential

    async def secret(self, name: str, version: int) -> SealedSecret | None:
        secret: SealedSecret | None = await self._request("secret", SecretVersion(name=name, version=version))
        return secret

    async def certify(self, request_pem: str) -> str:
        """Return a new certificate for this node, followed by the CA's."""
        chain_pem: str = await self._request("certify", request_pem)
        return chain_pem

    async def given_image(self, reference: str, policy: PullPolicy) -> ServerImage | None:
        """Return the image that users sent to a server under that name. None if there is none, or no server answers."""
        try:
            image = ImageName(reference=reference, policy=policy)
            given: ServerImage | None = await self._request("given_image", image, READ_IMAGE_S)
        except _NoServerError:
            return None
        return given

    async def note_missing(self, host: str) -> None:
        """Report a requested host name that has no certificate. Dropped when no server answers."""
        with contextlib.suppress(StoreUnavailableError):
            await self._request("note_missing", host)

    async def wake_replica(self, allocation: str) -> None:
        """Ask the servers to wake an allocation on another node. Dropped when no server answers: they notice the
        request later."""
        with contextlib.suppress(StoreUnavailableError):
            await self._request("rouse", allocation)

    async def answer(self, read_logs: ReadLogs, do: DoWork, wake_replica: Callable[[AllocationId], object]) -> None:
        """Answer the server's reverse calls while the connection lasts. One turn of a loop."""
        await self._connected.wait()
        channel = self._connection.channel()
        receive: grpc.aio.UnaryStreamMultiCallable[bytes, bytes] = channel.unary_stream(f"/{SERVICE}/{QUESTIONS}")
        send: grpc.aio.StreamUnaryMultiCallable[bytes, bytes] = channel.stream_unary(f"/{SERVICE}/{ANSWER}")
        work: grpc.aio.StreamStreamMultiCallable[bytes, bytes] = channel.stream_stream(f"/{SERVICE}/{WORK}")
        answers: set[asyncio.Task[None]] = set()

        async def answer_call(call: ReverseCall | UnknownCall) -> None:
            with contextlib.suppress(grpc.aio.AioRpcError):  # the reader has left
                if isinstance(call, UnknownCall):
                    await refuse_work(work(), encode(AnswerPart(id=call.id)))
                elif call.work is not None:
                    await do_work(work(), encode(AnswerPart(id=call.id)), call.work, do)
                elif call.logs is not None:
                    async with contextlib.aclosing(answer_log_request(call.id, call.logs, read_logs)) as parts:
                        await send(parts)

        stream = receive(b"")
        try:
            while isinstance(message := await stream.read(), bytes):
                call: ReverseCall | UnknownCall
                try:
                    call = decode(message, ReverseCall)
                except ValueError:  # a request of a newer release; the others continue
                    call = decode(message, UnknownCall)
                if isinstance(call, ReverseCall) and call.wake_replica is not None:
                    wake_replica(call.wake_replica)
                    continue
                task = asyncio.create_task(answer_call(call), name="answer to a server")
                answers.add(task)
                task.add_done_callback(answers.discard)
        except asyncio.CancelledError:
            if is_cancelled():
                raise
        except grpc.aio.AioRpcError as exc:
            log.debug("no calls received", extra={"why": _describe_failure(exc)})
        finally:
            stream.cancel()
            for task in answers:
                task.cancel()
            await asyncio.gather(*answers, return_exceptions=True)
        await self._clock.sleep(self._limits.redial_first_s)

    async def _report(self, name: str, value: object) -> None:
        """Call the server, and retry while none is available. Raises what a server refuses."""
        while True:
            await self._connected.wait()
            stream = self._stream
            try:
                await self._call(name, value)
            except _NoAnswerError as exc:
                log.info("report not accepted yet", extra={"call": name, "why": str(exc)})
                await self._switch_server(stream)
                await self._clock.sleep(self._limits.redial_first_s)
            else:
                return

    async def _switch_server(self, stream: "grpc.aio.UnaryStreamCall[bytes, bytes] | None") -> None:
        """Switch to another server that reaches the store: the current one may have lost contact with the others.

        If there is none, keep the current one, which still forwards operators' requests to this node.
        """
        candidates = self._connection.other_servers
        answers = await asyncio.gather(*map(self._has_orders, candidates))
        server = next((server for server, has_orders in zip(candidates, answers, strict=True) if has_orders), None)
        if server and stream is not None and stream is self._stream and self._connected.is_set():
            log.warning("following another server", extra={"from": self._connection.server, "to": server})
            self._connected.clear()
            self._connection.prefer(server)
            stream.cancel()

    async def _has_orders(self, server: str) -> bool:
        """Return whether `server` can send orders to this node, for which it has to read the store."""
        channel = open_channel(server, self._credentials(), self._limits)
        stream = self._request_orders(channel)
        try:
            async with asyncio.timeout(self._limits.connect_s):
                await stream.wait_for_connection()
            refused = asyncio.ensure_future(stream.code())
            await asyncio.wait([refused], timeout=_REFUSAL_S)
            return not refused.done()
        except (grpc.aio.AioRpcError, TimeoutError):
            return False
        finally:
            stream.cancel()
            await channel.close()

    async def _request(self, name: str, value: object, within_s: float = 0.0) -> Any:
        try:
            async with asyncio.timeout(self._limits.call_s):
                await self._connected.wait()
            return await self._call(name, value, within_s)
        except TimeoutError:
            why = self.problem or f"no answer within {self._limits.call_s:g} s"
        except _NoAnswerError as exc:
            why = str(exc)
        raise _NoServerError("no server answers this node", where=self._connection.server, why=why, fix="try again")

    async def _call(self, name: str, value: object, within_s: float = 0.0) -> Any:
        """Call the server once. Raises _NoAnswerError, and the server's error."""
        _, answer_type = CALLS[name]
        call: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = self._connection.channel().unary_unary(
            f"/{SERVICE}/{name}"
        )
        try:
            return decode(await call(encode(value), timeout=within_s or self._limits.call_s), answer_type)
        except asyncio.CancelledError:
            if is_cancelled():
                raise
            raise _NoAnswerError(CHANNEL_CLOSED) from None
        except grpc.aio.AioRpcError as exc:
            if exc.code().name in UNAVAILABLE_CODES or is_store_unavailable(exc.details() or ""):
                raise _NoAnswerError(_describe_failure(exc)) from None
            raise decode_server_error(exc.details() or "") from None


class _NoServerError(StoreUnavailableError):
    """No server is available."""


class _NoAnswerError(Exception):
    """The server did not answer, or cannot reach the store."""


def _describe_failure(exc: Exception) -> str:
    if isinstance(exc, TimeoutError):
        return "it does not answer"
    if not isinstance(exc, grpc.aio.AioRpcError):
        return f"its orders cannot be read: {exc}"
    if exc.code().name in UNAVAILABLE_CODES:
        return exc.details() or exc.code().name.lower()
    return str(decode_server_error(exc.details() or ""))
