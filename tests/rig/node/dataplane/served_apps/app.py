"""The app for WSGI and ASGI servers. See app_servers.py."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any


def _record(query: str) -> None:
    with Path("requests.log").open("a") as log:
        log.write(f"{query}\n")


def application(environ: dict[str, Any], respond: Callable[[str, list[tuple[str, str]]], object]) -> Iterator[bytes]:
    """Answer as Django does: it reads only a body with a length, and cleans up after the response."""
    _record(environ["QUERY_STRING"])
    length = int(environ.get("CONTENT_LENGTH") or 0)
    body = b"%d" % len(environ["wsgi.input"].read(length) if length else b"")
    time.sleep(environ["QUERY_STRING"] == "slow")
    respond("200 OK", [("Content-Length", str(len(body)))])
    yield body
    time.sleep(0.002)


async def asgi(
    scope: dict[str, Any], receive: Callable[[], Awaitable[Any]], send: Callable[[object], Awaitable[None]]
) -> None:
    """Answer one request."""
    _record(scope["query_string"].decode())
    size, has_more = 0, True
    while has_more:
        message = await receive()
        size, has_more = size + len(message.get("body", b"")), message.get("more_body", False)
    await asyncio.sleep(scope["query_string"] == b"slow")
    await send({"type": "http.response.start", "status": 200, "headers": [(b"content-length", b"%d" % len(str(size)))]})
    await send({"type": "http.response.body", "body": b"%d" % size})
