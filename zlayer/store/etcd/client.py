"""Calls the members of an etcd cluster. One member is in use at a time; when it fails, the next one is tried.

Every call requires a member with a leader. A member that is cut off would otherwise not answer at all.
"""

import asyncio
import contextlib
import re
from collections.abc import AsyncIterator, Sequence
from typing import Any, TypeVar

import grpc
import grpc.aio
from google.protobuf.message import Message

from zlayer.config import StoreLimits
from zlayer.errors import CompactedError, InvalidError, LeaseExpiredError, StoreError, StoreUnavailableError
from zlayer.model.cluster import EtcdTls
from zlayer.store.etcd.calls import Method
from zlayer.store.protocol import UnconfirmedWriteError

Request = TypeVar("Request", bound=Message)
Answer = TypeVar("Answer", bound=Message)

NEEDS_LEADER = (("hasleader", "true"),)
PAUSE_FIRST_S, PAUSE_CAP_S = 0.02, 0.5  # first and longest pause between two attempts
_IS_LEARNER = "not supported for learner"
# Errors after which the request was certainly not executed: it was not sent, or refused.
_NOT_DONE = re.compile(
    rf"failed to connect to all addresses|: no leader$|{_IS_LEARNER}|too many requests$|proposal dropped$"
)
_MEANING: tuple[tuple[str, type[StoreError | InvalidError], str], ...] = (
    ("requested lease not found", LeaseExpiredError, "grant a new one"),
    ("has been compacted", CompactedError, "list again, and watch from the list's revision + 1"),
    ("is a future revision", InvalidError, "ask for an earlier one"),
    ("request is too large", InvalidError, "split it into several transactions"),
    ("too many operations", InvalidError, "split it into several transactions"),
)
_FULL = "database space exceeded"


class EtcdClient:
    """For one event loop. The first endpoint is tried first, so it should be the member on this machine."""

    def __init__(self, endpoints: Sequence[str], tls: EtcdTls, limits: StoreLimits) -> None:
        """`endpoints`: address:port of each member."""
        self.limits = limits
        self._endpoints = tuple(endpoints)
        self._tls = tls
        self._channels: dict[str, grpc.aio.Channel] = {}
        self._former: list[grpc.aio.Channel] = []  # channels with older certificates; open streams still use them
        self._at = 0
        self._deadlines: dict[str, set[asyncio.Timeout]] = {}  # of `while_in_use`, by endpoint
        self.removals = 0  # how often a member was removed; its data may have differed from that of the others
        self.is_closed = False

    @property
    def endpoint(self) -> str:
        """The address of the member that is currently in use."""
        return self._endpoints[self._at % len(self._endpoints)]

    @property
    def endpoints(self) -> tuple[str, ...]:
        return self._endpoints

    def set_endpoints(self, endpoints: Sequence[str]) -> None:
        """Replace the list of members. The current one stays in use if the list contains it."""
        current = self.endpoint
        self._endpoints = tuple(endpoints)
        self._at = self._endpoints.index(current) if current in self._endpoints else 0

    def use_tls(self, tls: EtcdTls) -> None:
        """Use new certificates for new connections. Open calls continue with the old ones."""
        self._tls = tls
        self._former += self._channels.values()
        self._channels.clear()

    def skip_endpoint(self, endpoint: str) -> None:
        """Use the next member for further calls, because this one failed. Open calls to it continue."""
        if endpoint == self.endpoint:
            self._at += 1
        if endpoint != self.endpoint:
            for deadline in self._deadlines.pop(endpoint, ()):
                deadline.reschedule(0)

    @contextlib.asynccontextmanager
    async def while_in_use(self, endpoint: str) -> AsyncIterator[None]:
        """Raise TimeoutError in the block when calls leave this member."""
        if endpoint != self.endpoint:
            raise TimeoutError
        async with asyncio.timeout(None) as deadline:
            deadlines = self._deadlines.setdefault(endpoint, set())
            deadlines.add(deadline)
            try:
                yield
            finally:
                deadlines.discard(deadline)

    async def close(self) -> None:
        """Close all connections. Open calls raise StoreUnavailableError."""
        self.is_closed = True
        channels = [*self._channels.values(), *self._former]
        self._former.clear()
        self._channels.clear()
        for channel in channels:
            await channel.close()

    async def call(
        self, method: Method[Request, Answer], request: Request, *, at: str = "", timeout_s: float | None = None
    ) -> Answer:
        """Call a method. Repeat it after a failure if it cannot be executed twice. With `at`, only call that member.

        Raises LeaseExpiredError, CompactedError, InvalidError, and StoreUnavailableError. The latter is an
        UnconfirmedWriteError if a write may have been executed.
        """
        loop = asyncio.get_running_loop()
        deadline, pause_s = loop.time() + (timeout_s or self.limits.call_timeout_s), PAUSE_FIRST_S
        is_alone = bool(at) or len(self._endpoints) == 1
        while True:
            endpoint, left_s = at or self.endpoint, deadline - loop.time()
            try:
                return await self._once(method, request, endpoint, left_s if is_alone else self._share(left_s))
            except grpc.aio.AioRpcError as exc:
                check_refused(exc, method.path)
                if at and _IS_LEARNER in (exc.details() or ""):
                    raise unreachable(at, _why(exc)) from exc
                if method.writes and not _NOT_DONE.search(exc.details() or ""):
                    self.skip_endpoint(endpoint)
                    raise _unconfirmed(endpoint, exc) from exc
                if loop.time() + pause_s >= deadline:
                    raise unreachable(endpoint, _why(exc)) from exc
                self.skip_endpoint(endpoint)
            await asyncio.sleep(pause_s)
            pause_s = min(pause_s * 2, PAUSE_CAP_S)

    def stream(self, method: Method[Request, Answer], endpoint: str) -> "grpc.aio.StreamStreamCall[Request, Answer]":
        """Open a stream of requests and responses. Raises StoreUnavailableError when the client is closed."""
        stub: Any = self._channel(endpoint).stream_stream(
            method.path,
            request_serializer=method.request.SerializeToString,
            response_deserializer=method.answer.FromString,
        )
        opened: grpc.aio.StreamStreamCall[Request, Answer] = stub(metadata=NEEDS_LEADER)
        return opened

    async def _once(self, method: Method[Request, Answer], request: Request, endpoint: str, timeout_s: float) -> Answer:
        stub: Any = self._channel(endpoint).unary_unary(
            method.path,
            request_serializer=method.request.SerializeToString,
            response_deserializer=method.answer.FromString,
        )
        try:
            answer: Answer = await stub(request, metadata=NEEDS_LEADER, timeout=max(timeout_s, 0.001))
        except asyncio.CancelledError:
            self.check_open()  # closing a channel cancels the tasks that wait for it
            raise
        return answer

    def _share(self, left_s: float) -> float:
        return min(left_s, self.limits.try_timeout_s)

    def check_open(self) -> None:
        """Raise StoreUnavailableError if the client was closed, unless the calling task itself is being cancelled."""
        task = asyncio.current_task()
        if self.is_closed and not (task is not None and task.cancelling()):
            raise closed_error()

    def _channel(self, endpoint: str) -> grpc.aio.Channel:
        if self.is_closed:
            raise closed_error()
        if endpoint not in self._channels:
            tls = self._tls
            self._channels[endpoint] = grpc.aio.secure_channel(
                endpoint,
                grpc.ssl_channel_credentials(tls.authority, tls.key, tls.chain),
                options=(
                    ("grpc.ssl_target_name_override", tls.name),
                    ("grpc.enable_http_proxy", 0),
                    ("grpc.enable_retries", 0),
                    ("grpc.use_local_subchannel_pool", 1),
                    # gRPC's default back-off grows from a second to two minutes, but a restarted member is back within
                    # moments.
                    ("grpc.initial_reconnect_backoff_ms", 50),
                    ("grpc.min_reconnect_backoff_ms", 3000),  # despite its name, the time limit of a connection attempt
                    ("grpc.max_reconnect_backoff_ms", 500),
                    # a page of large records exceeds the default limit of 4 MiB
                    ("grpc.max_receive_message_length", -1),
                    ("grpc.max_send_message_length", -1),
                    ("grpc.keepalive_time_ms", 6000),  # etcd closes connections with intervals below 5 s
                    ("grpc.keepalive_timeout_ms", 4000),
                    ("grpc.http2.max_pings_without_data", 0),
                ),
            )
        return self._channels[endpoint]


def check_refused(exc: grpc.aio.AioRpcError, where: str) -> None:
    """Raise the matching error when repeating the call would not help."""
    text = exc.details() or ""
    for words, kind, fix in _MEANING:
        if words in text:
            raise kind("the store refused the request", where=where, why=text, fix=fix) from exc
    if _FULL in text:
        raise StoreUnavailableError(
            "the store is full",
            where=where,
            why=text,
            fix="try again in half a minute: it frees space automatically; zlayer cluster status shows its size",
        ) from exc
    if exc.code() in (grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.FAILED_PRECONDITION):
        raise InvalidError("the store refused the request", where=where, why=text) from exc


def unreachable(endpoint: str, why: str) -> StoreUnavailableError:
    return StoreUnavailableError(
        "the store does not answer",
        where=endpoint,
        why=why or "no answer in time",
        fix="check on each server that zlayer runs and reaches the others: zlayer doctor",
    )


def _why(exc: grpc.aio.AioRpcError) -> str:
    return exc.details() or exc.code().name


def _unconfirmed(endpoint: str, exc: grpc.aio.AioRpcError) -> UnconfirmedWriteError:
    return UnconfirmedWriteError(
        "the store did not confirm a write",
        where=endpoint,
        why=f"{_why(exc)}; it may still be written",
        fix="check whether the change was made before you repeat it",
    )


def closed_error() -> StoreUnavailableError:
    return StoreUnavailableError(
        "the store is closed", why="zlayer serve is stopping or starting", fix="try again in a moment"
    )
