"""The API for machines that want to join: it returns the CA's certificate, accepts join requests, and
renews the expired certificates of workers.

A separate small application, because its listener is open to everyone.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Any, TypeAlias, TypeVar

import msgspec

from zlayer.api.problems import JSON, to_problem
from zlayer.errors import InvalidError, NotFoundError, TooLargeError, ZlayerError
from zlayer.model.cluster import CA_PATH, JOIN_PATH, RETURN_PATH, Enrolment, JoinRequest, ReturnRequest

log = logging.getLogger(__name__)

MAX_BODY_BYTES = 64 << 10  # a request has about 2 KiB
REFUSAL_S = 2.0  # delay after a wrong token
READ_S = 30.0  # timeout for receiving the whole body

T = TypeVar("T")
Scope: TypeAlias = dict[str, Any]
Receive: TypeAlias = Callable[[], Awaitable[dict[str, Any]]]
Send: TypeAlias = Callable[[dict[str, Any]], Awaitable[None]]


class JoinApp:
    """The ASGI application of the join listener."""

    def __init__(
        self,
        join: Callable[[JoinRequest], Awaitable[Enrolment]],
        authority_pem: Callable[[], Awaitable[str]],
        readmit: Callable[[ReturnRequest], Awaitable[str]] | None = None,
    ) -> None:
        self._join = join
        self._authority_pem = authority_pem
        self._readmit = readmit

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request."""
        client = (scope.get("client") or ("",))[0]
        try:
            match scope["method"], scope["path"]:
                case "GET", path if path == CA_PATH:
                    await _respond(send, 200, "application/x-pem-file", (await self._authority_pem()).encode())
                case "POST", path if path == JOIN_PATH:
                    enrolment = await self._join(await self._read_request(receive, JoinRequest))
                    await _respond(send, 200, "application/json", msgspec.json.encode(enrolment))
                case "POST", path if path == RETURN_PATH and self._readmit is not None:
                    chain_pem = await self._readmit(await self._read_request(receive, ReturnRequest))
                    await _respond(send, 200, "application/x-pem-file", chain_pem.encode())
                case _:
                    raise NotFoundError(
                        "this address only accepts machines that join the cluster", fix="zlayer join TOKEN"
                    )
        except Exception as exc:  # no other code handles errors of this listener
            problem = to_problem(exc, "")
            if isinstance(exc, ZlayerError):
                level = logging.DEBUG if isinstance(exc, NotFoundError) else logging.WARNING  # port scans are normal
                log.log(level, "join request refused", extra={"client": client, "why": str(exc)})
            else:
                log.exception("join request failed", extra={"client": client})
            if problem.status < 500:
                await asyncio.sleep(REFUSAL_S)
            await _respond(send, problem.status, JSON, msgspec.json.encode(problem))

    async def _read_request(self, receive: Receive, kind: type[T]) -> T:
        try:
            async with asyncio.timeout(READ_S):
                return await self._read_body(receive, kind)
        except TimeoutError as exc:
            raise InvalidError("the join request did not arrive in time") from exc

    async def _read_body(self, receive: Receive, kind: type[T]) -> T:
        body, is_more = b"", True
        while is_more:
            message = await receive()
            if message["type"] != "http.request":
                raise InvalidError("the join request is incomplete")
            body += message.get("body", b"")
            is_more = message.get("more_body", False)
            if len(body) > MAX_BODY_BYTES:
                raise TooLargeError(f"a join request has at most {MAX_BODY_BYTES} bytes")
        try:
            return msgspec.json.decode(body, type=kind)
        except (msgspec.MsgspecError, ValueError, RecursionError) as exc:
            raise InvalidError("this is not a join request", why=str(exc), fix="zlayer join TOKEN") from exc


async def _respond(send: Send, status: int, media_type: str, body: bytes) -> None:
    headers = [
        (b"content-type", media_type.encode()),
        (b"content-length", str(len(body)).encode()),
        (b"cache-control", b"no-store"),
        (b"connection", b"close"),
    ]
    await send({"type": "http.response.start", "status": status, "headers": headers})
    await send({"type": "http.response.body", "body": body})
