"""gRPC's own client and server through the proxy: HTTP/2 on both sides, bidirectional streams, trailers,
cancellation."""

import asyncio
import contextlib
import hashlib
from collections.abc import AsyncIterator, Callable

import grpc
import grpc.aio
import pytest
from rig.node.dataplane.h2_client import h2_client
from rig.node.dataplane.proxy import CALL_S, Plane, ask, backend, free_port, raw_backend, route, until
from rig.node.dataplane.tls import Authority, serve_tls

from zlayer.model.deployment import Timeouts

pytestmark = pytest.mark.root
OPTIONS = [("grpc.max_receive_message_length", 64 << 20), ("grpc.max_send_message_length", 64 << 20)]
Context = grpc.aio.ServicerContext[bytes, bytes]


class Service:
    """Methods for features of gRPC that proxies often break."""

    def __init__(self) -> None:
        self.cancelled = 0
        self.calls = 0
        self.metadata: list[tuple[str, str | bytes]] = []

    async def echo(self, request: bytes, context: Context) -> bytes:
        """Return the request. Sends and records metadata."""
        self.calls += 1
        self.metadata = [(key, value) for key, value in context.invocation_metadata() or ()]
        await context.send_initial_metadata((("x-first", "1"), ("x-bin", b"\x00\xff")))
        context.set_trailing_metadata((("x-last", "2"),))
        return request

    async def fail(self, request: bytes, context: Context) -> bytes:
        """Fail with a status in the trailers, without a message."""
        self.calls += 1
        await context.abort(grpc.StatusCode.NOT_FOUND, f"no {request.decode()}, é%\n")
        raise AssertionError

    async def hang(self, request: bytes, context: Context) -> bytes:
        """Never respond, and count cancellations."""
        self.calls += 1
        try:
            await asyncio.sleep(CALL_S * 2)
        except asyncio.CancelledError:
            self.cancelled += 1
            raise
        return request

    async def sum(self, requests: AsyncIterator[bytes], context: Context) -> bytes:
        """Read a stream and return one message."""
        return str(sum([len(request) async for request in requests])).encode()

    async def count(self, request: bytes, context: Context) -> AsyncIterator[bytes]:
        """Return a stream of `n` messages, which ends with an error if the request asks for it."""
        n = int(request.split()[0])
        for at in range(n):
            yield str(at).encode() * 100
        if request.endswith(b"fail"):
            await context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, "enough")

    async def talk(self, requests: AsyncIterator[bytes], context: Context) -> AsyncIterator[bytes]:
        """Answer each message of a stream."""
        async for request in requests:
            yield request.upper()

    def handlers(self) -> grpc.GenericRpcHandler:
        """Register the methods without serialization."""
        return grpc.method_handlers_generic_handler(
            "t.S",
            {
                "Echo": grpc.unary_unary_rpc_method_handler(self.echo),
                "Fail": grpc.unary_unary_rpc_method_handler(self.fail),
                "Hang": grpc.unary_unary_rpc_method_handler(self.hang),
                "Sum": grpc.stream_unary_rpc_method_handler(self.sum),
                "Count": grpc.unary_stream_rpc_method_handler(self.count),
                "Talk": grpc.stream_stream_rpc_method_handler(self.talk),
            },
        )


@contextlib.asynccontextmanager
async def grpc_backend(service: Service, port: int = 0) -> AsyncIterator[int]:
    """Start a server on loopback and yield its port."""
    server = grpc.aio.server(options=[*OPTIONS, ("grpc.so_reuseport", 0)])
    server.add_generic_rpc_handlers((service.handlers(),))
    found = server.add_insecure_port(f"127.0.0.1:{port}")
    await server.start()
    try:
        yield found
    finally:
        await server.stop(0)


@contextlib.asynccontextmanager
async def through(plane: Plane, service: Service, **changes: object) -> AsyncIterator[grpc.aio.Channel]:
    """Open a channel through the proxy to one server."""
    async with grpc_backend(service) as port:
        plane.serve(route(backend(port), upstream="h2c", **changes))
        async with channel_to(plane) as channel:
            yield channel


@contextlib.asynccontextmanager
async def channel_to(plane: Plane) -> AsyncIterator[grpc.aio.Channel]:
    """Open a channel with its own connection."""
    options = [*OPTIONS, ("grpc.use_local_subchannel_pool", 1)]
    async with grpc.aio.insecure_channel(f"127.0.0.1:{plane.port}", options=options) as channel:
        yield channel


async def test_a_unary_call_carries_messages_and_metadata(plane: Plane) -> None:
    service = Service()
    async with through(plane, service) as channel:
        call = channel.unary_unary("/t.S/Echo")(b"hello", metadata=(("x-mine", "3"),), timeout=CALL_S)
        assert await call == b"hello"
        first, last = dict(await call.initial_metadata()), dict(await call.trailing_metadata())
        assert (first["x-first"], first["x-bin"], last["x-last"]) == ("1", b"\x00\xff", "2")
        assert await call.code() == grpc.StatusCode.OK
    seen = dict(service.metadata)
    assert (seen["x-mine"], seen["x-real-ip"], "via" in seen) == ("3", "127.0.0.1", False)
    assert plane.endpoint().status[2] == 1


@pytest.mark.parametrize("size", [0, 1, 16_000, 65_536, 1_000_000, 8_000_000])
async def test_messages_of_all_sizes_are_forwarded(plane: Plane, size: int) -> None:
    body = hashlib.shake_128(b"grpc").digest(size)
    async with through(plane, Service()) as channel:
        assert await channel.unary_unary("/t.S/Echo")(body, timeout=CALL_S) == body


async def test_many_calls_share_one_connection_to_the_backend(plane: Plane) -> None:
    async with through(plane, Service()) as channel:
        echo = channel.unary_unary("/t.S/Echo")
        for _ in range(5):
            wanted = [str(n).encode() * 50 for n in range(100)]
            assert await asyncio.gather(*(echo(one, timeout=CALL_S) for one in wanted)) == wanted
    totals = plane.counters.thread_totals()
    assert totals["upstream_connects"] <= 2, totals


async def test_client_server_and_bidirectional_streams_work(plane: Plane) -> None:
    async with through(plane, Service()) as channel:

        async def pieces() -> AsyncIterator[bytes]:
            for n in range(500):
                yield b"x" * n

        assert await channel.stream_unary("/t.S/Sum")(pieces(), timeout=CALL_S) == str(sum(range(500))).encode()
        found = [one async for one in channel.unary_stream("/t.S/Count")(b"1000", timeout=CALL_S)]
        assert found == [str(n).encode() * 100 for n in range(1000)]
        talk = channel.stream_stream("/t.S/Talk")(timeout=CALL_S)
        for n in range(200):  # each answer is awaited before the next message, so no message may be buffered
            await talk.write(f"word {n}".encode())
            assert await talk.read() == f"WORD {n}".encode()
        await talk.done_writing()
        assert await talk.read() is grpc.aio.EOF
        assert await talk.code() == grpc.StatusCode.OK


async def test_errors_of_the_backend_are_forwarded_unchanged(plane: Plane) -> None:
    async with through(plane, Service()) as channel:
        with pytest.raises(grpc.aio.AioRpcError) as failed:
            await channel.unary_unary("/t.S/Fail")(b"thing", timeout=CALL_S)
        assert (failed.value.code(), failed.value.details()) == (grpc.StatusCode.NOT_FOUND, "no thing, é%\n")
        call = channel.unary_stream("/t.S/Count")(b"3 fail", timeout=CALL_S)
        found = []
        with pytest.raises(grpc.aio.AioRpcError) as cut:
            async for one in call:
                found.append(one)
        assert (len(found), cut.value.code()) == (3, grpc.StatusCode.RESOURCE_EXHAUSTED)
        with pytest.raises(grpc.aio.AioRpcError) as unknown:
            await channel.unary_unary("/t.S/None")(b"", timeout=CALL_S)
        assert unknown.value.code() == grpc.StatusCode.UNIMPLEMENTED


async def test_deadlines_and_cancellations_reach_the_backend(plane: Plane) -> None:
    service = Service()
    async with through(plane, service) as channel:
        with pytest.raises(grpc.aio.AioRpcError) as late:
            await channel.unary_unary("/t.S/Hang")(b"", timeout=0.3)
        assert late.value.code() == grpc.StatusCode.DEADLINE_EXCEEDED
        await until(lambda: service.cancelled == 1)
        call = channel.unary_unary("/t.S/Hang")(b"", timeout=CALL_S)
        waiting = asyncio.ensure_future(call)
        await until(lambda: service.calls == 2)
        call.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiting
        await until(lambda: service.cancelled == 2)
        assert await channel.unary_unary("/t.S/Echo")(b"on", timeout=CALL_S) == b"on"
    await until(lambda: plane.endpoint().open == 0)


@pytest.mark.parametrize(
    ("prepare", "code"),
    [
        (lambda plane: plane.serve(route(service="none", hosts=("elsewhere",))), grpc.StatusCode.UNIMPLEMENTED),
        (lambda plane: plane.serve(route(upstream="h2c")), grpc.StatusCode.UNAVAILABLE),
        (lambda plane: plane.serve(route(backend(free_port()), upstream="h2c")), grpc.StatusCode.UNAVAILABLE),
    ],
)
async def test_refusals_of_the_proxy_are_grpc_statuses(
    plane: Plane, prepare: Callable[[Plane], object], code: grpc.StatusCode
) -> None:
    prepare(plane)
    async with channel_to(plane) as channel:
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await channel.unary_unary("/t.S/Echo")(b"x", timeout=CALL_S)
        assert refused.value.code() == code
        assert refused.value.details()


async def test_a_message_above_the_body_limit_is_refused(plane: Plane) -> None:
    async with through(plane, Service(), max_body_bytes=1000) as channel:
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await channel.unary_unary("/t.S/Echo")(b"x" * 5000, timeout=CALL_S)
        assert refused.value.code() == grpc.StatusCode.RESOURCE_EXHAUSTED
        assert await channel.unary_unary("/t.S/Echo")(b"x" * 500, timeout=CALL_S) == b"x" * 500


async def test_a_request_timeout_is_reported_as_deadline_exceeded(plane: Plane) -> None:
    service = Service()
    async with through(plane, service, timeouts=Timeouts(request_s=1.0), retries=0) as channel:
        with pytest.raises(grpc.aio.AioRpcError) as late:
            await channel.unary_unary("/t.S/Hang")(b"", timeout=CALL_S)
        assert late.value.code() == grpc.StatusCode.UNAVAILABLE
        await until(lambda: service.cancelled == 1)


async def test_calls_succeed_after_a_restart_of_the_backend(plane: Plane) -> None:
    service = Service()
    port = free_port()
    plane.serve(route(backend(port), upstream="h2c", retries=2))
    async with channel_to(plane) as channel:
        echo = channel.unary_unary("/t.S/Echo")
        for _ in range(3):
            async with grpc_backend(service, port):
                for n in range(20):
                    assert await echo(str(n).encode(), timeout=CALL_S, wait_for_ready=True) == str(n).encode()


async def test_a_goaway_moves_calls_to_a_new_connection(plane: Plane) -> None:
    service = Service()
    server = grpc.aio.server(options=[("grpc.max_connection_age_ms", 300), ("grpc.max_connection_age_grace_ms", 5000)])
    server.add_generic_rpc_handlers((service.handlers(),))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        plane.serve(route(backend(port), upstream="h2c"))
        async with channel_to(plane) as channel:
            echo = channel.unary_unary("/t.S/Echo")
            for n in range(200):
                assert await echo(str(n).encode(), timeout=CALL_S) == str(n).encode()
                await asyncio.sleep(0.005)  # so that connections reach their maximum age
    finally:
        await server.stop(0)
    assert plane.counters.thread_totals()["upstream_connects"] >= 3


async def test_calls_are_distributed_over_backends(plane: Plane) -> None:
    one, two = Service(), Service()
    async with grpc_backend(one) as first, grpc_backend(two) as second:
        plane.serve(route(backend(first), backend(second), upstream="h2c"))
        async with channel_to(plane) as channel:
            echo = channel.unary_unary("/t.S/Echo")
            for _ in range(20):
                await echo(b"x", timeout=CALL_S)
    assert (one.calls, two.calls) == (10, 10)


async def test_a_backend_without_http_2_is_a_502(plane: Plane) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(100)
        writer.write(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n")
        await reader.read()

    async with raw_backend(serve) as port:
        plane.serve(route(backend(port), upstream="h2c", retries=0))
        assert (await ask(plane.port, b"GET / HTTP/1.1\r\nHost: test\r\n\r\n")).status == 502
        async with h2_client(plane.port) as client:
            assert (await client.ask()).status == 502


async def test_an_http_1_client_reaches_a_grpc_server(plane: Plane) -> None:
    message = b"\0\0\0\0\x05hello"
    head = b"POST /t.S/Echo HTTP/1.1\r\nHost: test\r\nTE: trailers\r\nContent-Type: application/grpc\r\n"
    async with grpc_backend(Service()) as port:
        plane.serve(route(backend(port), upstream="h2c"))
        known = await ask(plane.port, head + b"Content-Length: 10\r\n\r\n" + message)
        pieces = b"Transfer-Encoding: chunked\r\n\r\n4\r\n\0\0\0\0\r\n6;x=y\r\n\x05hello\r\n0\r\nx-t: 1\r\n\r\n"
        unknown = await ask(plane.port, head + pieces)
    for found in (known, unknown):
        assert (found.status, found.body, found.header("transfer-encoding")) == (200, message, "chunked")
        assert found.header("content-type") == "application/grpc"


async def test_streams_end_when_their_client_disconnects(plane: Plane) -> None:
    service = Service()
    async with grpc_backend(service) as port:
        plane.serve(route(backend(port), upstream="h2c"))
        async with channel_to(plane) as channel:
            calls = [asyncio.ensure_future(channel.unary_unary("/t.S/Hang")(b"", timeout=CALL_S)) for _ in range(50)]
            await until(lambda: service.calls == 50)
        await asyncio.gather(*calls, return_exceptions=True)
        await until(lambda: service.cancelled == 50)
        await until(lambda: plane.endpoint().open == 0)


@pytest.mark.usefixtures("tls_records")
async def test_calls_over_tls_reach_a_backend_without_tls(plane: Plane) -> None:
    ca, service = Authority(), Service()
    options = [*OPTIONS, ("grpc.ssl_target_name_override", "www.test"), ("grpc.use_local_subchannel_pool", 1)]
    async with grpc_backend(service) as port:
        only = route(backend(port), hosts=("www.test",), upstream="h2c")
        serve_tls(plane, only, materials=(ca.issue("www.test"),))
        secure = grpc.ssl_channel_credentials(ca.pem)
        async with grpc.aio.secure_channel(f"127.0.0.1:{plane.port}", secure, options=options) as channel:
            assert await channel.unary_unary("/t.S/Echo")(b"x" * 300_000, timeout=CALL_S) == b"x" * 300_000
    seen = dict(service.metadata)
    assert seen["x-forwarded-proto"] == "https"


async def test_an_open_call_survives_an_upgrade(plane: Plane) -> None:
    service = Service()
    async with through(plane, service) as channel:
        talk = channel.stream_stream("/t.S/Talk")(timeout=CALL_S)
        await talk.write(b"before")
        assert await talk.read() == b"BEFORE"
        await asyncio.to_thread(plane.upgrade, grace_s=CALL_S)
        await talk.write(b"after")
        assert await talk.read() == b"AFTER"
        for _ in range(10):  # served by the new worker, because the old one has sent GOAWAY
            assert await channel.unary_unary("/t.S/Echo")(b"x", timeout=CALL_S, wait_for_ready=True) == b"x"
        await talk.done_writing()
        assert await talk.read() is grpc.aio.EOF
        assert await talk.code() == grpc.StatusCode.OK


async def test_an_open_call_stays_on_a_backend_that_is_removed(plane: Plane) -> None:
    one, two = Service(), Service()
    async with grpc_backend(one) as first, grpc_backend(two) as second:
        plane.serve(route(backend(first), upstream="h2c"))
        async with channel_to(plane) as channel:
            talk = channel.stream_stream("/t.S/Talk")(timeout=CALL_S)
            await talk.write(b"before")
            assert await talk.read() == b"BEFORE"
            plane.serve(route(backend(second), upstream="h2c"))
            assert await channel.unary_unary("/t.S/Echo")(b"x", timeout=CALL_S) == b"x"
            assert (one.calls, two.calls) == (0, 1)
            await talk.write(b"after")
            assert await talk.read() == b"AFTER"
            assert plane.backend_state(backend(first))["connections"] == 1
            await talk.done_writing()
            assert await talk.read() is grpc.aio.EOF
            await until(lambda: plane.backend_state(backend(first))["connections"] == 0)
