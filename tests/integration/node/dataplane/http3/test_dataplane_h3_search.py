"""Random requests, cancellations and junk on HTTP/3 streams. Invariants: an untouched request gets its own whole
response, the worker survives, and nothing is left when the clients have gone."""

import asyncio
import contextlib
import random

import pytest
from rig.node.dataplane import h3_client as h3
from rig.node.dataplane.h3_client import H3Client, h3_client, serve_h3, with_http3
from rig.node.dataplane.proxy import Message, Plane, backend, http_backend, ok, route, until
from rig.seeds import choose_seed

pytestmark = pytest.mark.root
SIZES = (0, 1, 1500, 17_000, 70_000, 200_000)
FRAME_TYPES = (0, 1, 3, 4, 7, 0x0D, 0x21)


def body_of(target: str) -> bytes:
    return random.Random(target).randbytes(int(target.rpartition("/")[2]))


async def answer(request: Message, writer: asyncio.StreamWriter) -> None:
    writer.write(ok(body_of(request.target)))


def disturb(client: H3Client, stream: int, chance: random.Random, *, with_junk: bool) -> None:
    """Do something unusual to a stream whose request has not ended."""
    match chance.randrange(5 if with_junk else 3):
        case 0:
            client.quic.reset_stream(stream, h3.REQUEST_CANCELLED)
        case 1:
            client.quic.stop_stream(stream, h3.REQUEST_CANCELLED)
        case 2:
            client.h3.send_data(stream, b"", end_stream=True)
            client.transmit()
            client.quic.stop_stream(stream, h3.REQUEST_CANCELLED)
        case kind:
            place = stream if kind == 3 else 2  # the client's control stream
            frame = bytes([chance.choice(FRAME_TYPES), chance.randrange(12)]) + chance.randbytes(chance.randrange(12))
            client.quic.send_stream_data(place, frame, end_stream=place == stream and chance.random() < 0.5)


async def visit(port: int, chance: random.Random, *, with_junk: bool) -> None:
    async with h3_client(port) as client:
        loss = chance.choice((0.0, 0.03))
        client.loses = lambda: chance.random() < loss
        expected: dict[int, str] = {}
        for number in range(12):
            target = f"/{number}/{chance.choice(SIZES)}"
            try:
                stream = client.start(target, method="POST", ends=False)
            except h3.InvalidConnectionStateError:
                assert with_junk, "the proxy has closed the connection without a reason"
                break
            is_disturbed = chance.random() < 0.5
            client.h3.send_data(stream, bytes(chance.choice(SIZES[:5])), end_stream=not is_disturbed)
            if chance.random() < 0.5:
                with contextlib.suppress(TimeoutError):
                    await client.until(lambda: False, 0.002)
            if is_disturbed:
                # aioquic raises these if the proxy has ended the stream or the connection.
                with contextlib.suppress(AssertionError, ValueError, h3.InvalidConnectionStateError):
                    disturb(client, stream, chance, with_junk=with_junk)
            else:
                expected[stream] = target
        for stream, target in expected.items():
            response = await client.finish(stream)
            assert (response.is_ended and response.body == body_of(target)) or (with_junk and client.is_closed)
        client.loses = lambda: False


@pytest.mark.parametrize("with_junk", [False, True])
async def test_disturbed_streams_harm_nothing_else(plane: Plane, with_junk: bool) -> None:
    async with http_backend(answer) as up:
        serve_h3(plane, with_http3(route(backend(up.port))))
        worker = plane.hello().worker_pid
        for number in range(12):
            await visit(plane.port, random.Random(f"{choose_seed()}/{number}"), with_junk=with_junk)
        await until(lambda: plane.counters.thread_totals()["h3_memory_bytes"] == 0, deadline_s=40)
        assert plane.counters.thread_totals()["open_connections"] == 0
        assert plane.backend_state(backend(up.port))["open"] == 0
        assert plane.hello().worker_pid == worker
