"""The times in the flight recorder, with clients and backends of known delays."""

import asyncio
import contextlib
import os
import socket
import time
from pathlib import Path

from hyperframe.frame import ContinuationFrame
from rig.node.dataplane.h2_client import raw_h2
from rig.node.dataplane.proxy import (
    Plane,
    backend,
    connected,
    http_backend,
    ok,
    raw_backend,
    read_head,
    read_response,
    route,
    until,
)

from zlayer.node.dataplane import control
from zlayer.node.dataplane.recorder import Recorder, Request

DELAY_S = 0.12
MARGIN_US = 20_000  # one turn of the loop, and the difference of two clocks
GET = b"GET / HTTP/1.1\r\nHost: test\r\n\r\n"


async def recorded(plane: Plane, count: int = 1) -> list[Request]:
    """Wait for `count` recorded requests and return them, oldest first."""
    ring_fd, event_fd, recorder_fd = control.observe(plane.folder, timeout_s=10)
    os.close(ring_fd)
    os.close(event_fd)
    recorder = Recorder(recorder_fd)
    try:
        await until(lambda: len(recorder.requests()) >= count)
        return sorted(recorder.requests(), key=lambda one: one.start_ns)
    finally:
        recorder.close()


def elapsed_us(later: int | None, earlier: int | None) -> int:
    """Return the microseconds between two recorded steps."""
    assert later is not None
    assert earlier is not None
    return later - earlier


def is_about(us: int, delay_s: float, most_us: int) -> bool:
    """Return whether a time is at least the delay, and at most the whole request's time."""
    return delay_s * 1e6 - MARGIN_US <= us <= most_us + MARGIN_US


async def delay_after_read(delay_s: float, *, local: int = 0, remote: int = 0) -> None:
    """Wait until the proxy has emptied its socket with this local or remote port, and then for the delay.

    The proxy's times begin when it reads, which is late on a busy machine.
    """
    column, address = (1, f"0100007F:{local:04X}") if local else (2, f"0100007F:{remote:04X}")

    def is_read() -> bool:
        rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
        queues = [row[4] for row in rows if row[column] == address and row[3] == "01"]  # 01: established
        return bool(queues) and all(queue.endswith(":00000000") for queue in queues)

    await until(is_read)
    await asyncio.sleep(delay_s)


async def test_the_time_of_a_split_request_head_is_recorded(plane: Plane) -> None:
    async with http_backend() as up:
        plane.serve(route(backend(up.port)))
        async with connected(plane.port) as (reader, writer):
            started = time.monotonic()
            for part in (GET[:9], GET[9:20]):
                writer.write(part)
                await delay_after_read(DELAY_S, local=plane.port)
            writer.write(GET[20:])
            await read_response(reader)
            whole_us = int((time.monotonic() - started) * 1e6)
            writer.write(GET)
            await read_response(reader)
        slow, quick = await recorded(plane, 2)
    assert is_about(slow.head_us, 2 * DELAY_S, whole_us)
    assert quick.head_us == 0
    assert elapsed_us(slow.end_us, 0) + slow.head_us <= whole_us + MARGIN_US


async def test_the_time_of_a_head_in_several_frames_is_recorded(plane: Plane) -> None:
    fields = [(":method", "GET"), (":scheme", "http"), (":path", "/"), (":authority", "test")]
    async with http_backend() as up:
        plane.serve(route(backend(up.port)))
        async with raw_h2(plane.port) as client:
            started = time.monotonic()
            await client.write(client.request(1, fields, "END_STREAM"))
            await delay_after_read(DELAY_S, local=plane.port)
            await client.write(ContinuationFrame(1, data=client.block([("x-more", "1")]), flags=["END_HEADERS"]))
            assert (await client.outcome(1))[0] == "status"
            whole_us = int((time.monotonic() - started) * 1e6)
        (only,) = await recorded(plane)
    assert only.protocol == "h2"
    assert is_about(only.head_us, DELAY_S, whole_us)


async def test_each_delay_is_recorded_in_its_own_step(plane: Plane) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        await asyncio.sleep(DELAY_S)
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nab")
        await delay_after_read(2 * DELAY_S, remote=writer.get_extra_info("sockname")[1])
        writer.write(b"cd")
        await reader.read()

    async with raw_backend(serve) as port:
        plane.serve(route(backend(port)))
        started = time.monotonic()
        async with connected(plane.port) as (reader, writer):
            writer.write(GET)
            assert (await read_response(reader)).body == b"abcd"
        whole_us = int((time.monotonic() - started) * 1e6)
        (only,) = await recorded(plane)
    assert is_about(elapsed_us(only.first_byte_us, only.sent_us), DELAY_S, whole_us)
    assert is_about(elapsed_us(only.end_us, only.first_byte_us), 2 * DELAY_S, whole_us)
    assert elapsed_us(only.sent_us, 0) <= whole_us - int(3 * DELAY_S * 1e6) + 2 * MARGIN_US


async def test_waiting_for_a_backend_is_recorded_before_its_selection(plane: Plane) -> None:
    plane.serve(route(holds=True))
    async with http_backend() as up, connected(plane.port) as (reader, writer):
        started = time.monotonic()
        writer.write(GET)
        await until(lambda: plane.endpoint().held_open == 1)
        held = time.monotonic()
        await asyncio.sleep(DELAY_S)
        waited_s = time.monotonic() - held
        plane.serve(route(backend(up.port), holds=True))
        assert (await read_response(reader)).status == 200
        (only,) = await recorded(plane)
    assert elapsed_us(only.chosen_us, only.routed_us) >= waited_s * 1e6 - MARGIN_US
    assert elapsed_us(only.routed_us, 0) <= (held - started) * 1e6 + MARGIN_US


async def test_the_time_to_connect_is_recorded_separately(plane: Plane) -> None:
    """A backend with a full queue does not answer a SYN. The kernel sends the next one after a second (tcp(7))."""
    with socket.socket() as listener, contextlib.ExitStack() as stack:
        listener.bind(("127.0.0.1", 0))
        listener.listen(0)
        listener.setblocking(False)
        port = listener.getsockname()[1]
        for _ in range(2):  # one connection more than the queue holds
            one = stack.enter_context(socket.socket())
            one.setblocking(False)
            with contextlib.suppress(BlockingIOError):
                one.connect(("127.0.0.1", port))
        plane.serve(route(backend(port), retries=0))
        loop = asyncio.get_running_loop()
        async with connected(plane.port) as (reader, writer):
            writer.write(GET)
            await asyncio.sleep(DELAY_S)
            while True:  # empty the queue, and serve the first connection with a request
                accepted = stack.enter_context((await loop.sock_accept(listener))[0])
                accepted.setblocking(False)
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(0.05):
                        if (await loop.sock_recv(accepted, 1000)).startswith(b"GET"):
                            break
            await loop.sock_sendall(accepted, ok(b"ok"))
            assert (await read_response(reader)).status == 200
        (only,) = await recorded(plane)
    assert elapsed_us(only.connected_us, only.chosen_us) >= DELAY_S * 1e6 - MARGIN_US
    assert elapsed_us(only.connected_us, only.chosen_us) <= elapsed_us(only.end_us, 0)
