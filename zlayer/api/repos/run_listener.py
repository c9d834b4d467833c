"""Serves the API to the job of one run, on an abstract unix socket that exists only as long as the run."""

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator
from typing import Any

import msgspec
import uvicorn
from litestar.types import Receive, Send

from zlayer.api.listeners.unix_socket import BACKLOG, QuietServer
from zlayer.api.middleware import ApiMiddleware
from zlayer.api.problems import JSON, to_problem
from zlayer.control.repos.run_session import RunSession
from zlayer.errors import InvalidError, ZlayerError
from zlayer.link.in_process import FORWARDED_CALLER
from zlayer.model.repos.job import PATH, Message

_DEPLOY = ("POST", "/api/v1/deployments")
_MAX_MESSAGE_BYTES = 4 << 20
_CLOSE_S = 5.0


@contextlib.asynccontextmanager
async def serve_run(api: ApiMiddleware, session: RunSession) -> AsyncIterator[None]:
    """Serve during the block. Its end also ends open requests, such as a build. Raises OSError."""
    # uvicorn's own protocol, because that of the node's socket makes each caller an administrator
    config = uvicorn.Config(
        _RunApp(api, session),
        ws="none",
        lifespan="off",
        interface="asgi3",
        log_config=None,
        access_log=False,
        proxy_headers=False,
        timeout_keep_alive=3600,
        timeout_graceful_shutdown=1,
    )
    server = QuietServer(config)
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as listener:
        listener.bind(f"\0{session.socket}")
        listener.listen(BACKLOG)
        listener.setblocking(False)
        serving = asyncio.create_task(server.serve(sockets=[listener]), name="listener of a run")
        try:
            yield
        finally:
            server.should_exit = True
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_CLOSE_S):
                    await serving


class _RunApp:
    """Answers the job's messages, and passes its other requests to the API with the run's rights."""

    def __init__(self, api: ApiMiddleware, session: RunSession) -> None:
        self._api = api
        self._session = session

    async def __call__(self, scope: Any, receive: Receive, send: Send) -> None:
        token = dict(scope["headers"]).get(b"authorization", b"").decode("latin-1").removeprefix("Bearer ")
        try:
            if (scope["method"], scope["path"]) == ("GET", PATH):
                return await _respond(send, 200, self._session.start(token))
            scope[FORWARDED_CALLER] = self._session.authenticate(token)
            if scope["path"] == PATH:
                return await _respond(send, 200, await self._session.handle(await _read_message(receive)))
            if (scope["method"], scope["path"]) == _DEPLOY:
                self._session.check_may_deploy()
        except ZlayerError as exc:
            problem = to_problem(exc, "")
            return await _respond(send, problem.status, problem)
        return await self._api(scope, receive, send)


async def _read_message(receive: Receive) -> Message:
    body, has_more = b"", True
    while has_more and len(body) <= _MAX_MESSAGE_BYTES:
        event: Any = await receive()
        body += event.get("body", b"")
        has_more = event.get("more_body", False)
    try:
        message: Message = msgspec.json.decode(body, type=Message)
    except msgspec.MsgspecError as exc:
        raise InvalidError("the job's message cannot be read", why=str(exc)) from exc
    return message


async def _respond(send: Send, status: int, value: object) -> None:
    body = msgspec.json.encode(value)
    headers = [(b"content-type", JSON.encode()), (b"content-length", str(len(body)).encode())]
    await send({"type": "http.response.start", "status": status, "headers": headers})
    await send({"type": "http.response.body", "body": body, "more_body": False})
