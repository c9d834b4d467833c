"""Slow visitors, and an app whose workers they could occupy."""

import asyncio
import contextlib
import random
import socket
from collections.abc import AsyncIterator
from pathlib import Path

from rig.node.dataplane.proxy import CALL_S, Message, Plane, raw_backend, read_head
from zlayer.config import MIB
from zlayer.node.dataplane import control

NOISE = random.Random(1).randbytes(8 * MIB)
Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


def give_disk(plane: Plane, folder: Path, *, max_mib: int = 1024) -> None:
    """Let the plane buffer in this folder."""
    control.set_buffer(plane.folder, folder, max_bytes=max_mib * MIB, reserve_bytes=0, timeout_s=CALL_S)


def total(plane: Plane, name: str) -> int:
    """Return a counter of the threads."""
    return plane.counters.thread_totals()[name]


@contextlib.asynccontextmanager
async def visitor(port: int, number: int = 0) -> AsyncIterator[Streams]:
    """Connect from an address of the visitor's own, with small buffers in the kernel and in asyncio."""
    with socket.socket() as client:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16384)
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)  # limits the sender's buffer
        client.bind((f"127.1.{number // 250}.{number % 250 + 1}", 0))
        client.setblocking(False)
        await asyncio.get_running_loop().sock_connect(client, ("127.0.0.1", port))
        reader, writer = await asyncio.open_connection(sock=client, limit=4096)
        try:
            yield reader, writer
        finally:
            writer.transport.abort()
            await asyncio.sleep(0)


class App:
    """Answers `/KIND/SIZE` with so many bytes of NOISE, and a request with a body with that body.

    KIND: length, chunked, close (ends with the connection), cut (one byte is missing) or direct (X-Accel-Buffering).
    """

    def __init__(self) -> None:
        self.port = 0
        self.heads: list[Message] = []
        self.finished = 0  # responses that the kernel has taken

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one connection."""
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 65536)
        writer.transport.set_write_buffer_limits(0)
        kind = "length"
        while kind not in ("close", "cut"):
            head = await read_head(reader)
            self.heads.append(head)
            if length := head.header("content-length"):
                kind, body = "length", memoryview(await reader.readexactly(int(length)))
            else:
                _, kind, size = head.target.split("/")
                body = memoryview(NOISE)[: int(size)]
            await _respond(writer, kind, body)
            self.finished += 1


async def _respond(writer: asyncio.StreamWriter, kind: str, body: memoryview) -> None:
    length = f"Content-Length: {len(body) + (kind == 'cut')}"
    fields = {
        "chunked": "Transfer-Encoding: chunked",
        "close": "Connection: close",
        "direct": f"{length}\r\nX-Accel-Buffering: no",
    }
    writer.write(f"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\n{fields.get(kind, length)}\r\n\r\n".encode())
    for start in range(0, len(body), 50_000):
        part = bytes(body[start : start + 50_000])
        writer.write(b"%x\r\n%b\r\n" % (len(part), part) if kind == "chunked" else part)
        await writer.drain()
    writer.write(b"0\r\n\r\n" if kind == "chunked" else b"")


@contextlib.asynccontextmanager
async def running_app() -> AsyncIterator[App]:
    """Run the app on a loopback port."""
    app = App()
    async with raw_backend(app.serve) as app.port:
        yield app


def ask_for(kind: str, size: int, *fields: str) -> bytes:
    """Return the request for a download from the app."""
    return "\r\n".join((f"GET /{kind}/{size} HTTP/1.1", "Host: test", *fields, "", "")).encode()


def upload_head(size: int, *fields: str) -> bytes:
    """Return the head of an upload to the app."""
    return "\r\n".join(("POST / HTTP/1.1", "Host: test", f"Content-Length: {size}", *fields, "", "")).encode()
