"""A slow visitor occupies no worker of the app, streams stay streams, and buffering fails no request."""

import asyncio
import contextlib
import gzip
from pathlib import Path

import msgspec
import pytest
from rig.data.small_disk import small_disk
from rig.earlier_release import earlier_release
from rig.node.dataplane.h2_client import h2_client
from rig.node.dataplane.proxy import (
    Plane,
    allow_streams,
    backend,
    connected,
    get,
    is_sanitized,
    listening,
    raw_backend,
    read_head,
    read_response,
    route,
    routing,
    running_plane,
    until,
)
from rig.node.dataplane.visitors import NOISE, ask_for, give_disk, running_app, total, upload_head, visitor

from zlayer.base.clock import SteadyClock
from zlayer.config import MIB, ProxyLimits
from zlayer.errors import DataPlaneError
from zlayer.model.deployment import Timeouts
from zlayer.model.edge.http_rules import HttpRules
from zlayer.model.edge.routing import Listener
from zlayer.model.security.certificates import NodeCertificates
from zlayer.node.dataplane import control
from zlayer.node.dataplane.plane import DataPlane
from zlayer.node.dataplane.supervisor import binary_path

pytestmark = pytest.mark.root
LARGE = len(NOISE)


# -- responses -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_compressed", [False, True])
async def test_the_app_is_free_before_a_slow_client_has_read_its_download(
    plane: Plane, tmp_path: Path, *, is_compressed: bool
) -> None:
    give_disk(plane, tmp_path)
    async with running_app() as app:
        plane.serve(route(backend(app.port), rules=HttpRules(compress=is_compressed)))
        async with visitor(plane.port) as (reader, writer):
            writer.write(ask_for("length", LARGE, "Accept-Encoding: gzip"))
            await until(
                lambda: app.finished == 1 and plane.backend_state(backend(app.port))["open"] == 0, "the app is free"
            )
            assert total(plane, "buffer_disk_bytes") > 4 * MIB
            assert not await asyncio.to_thread(lambda: list(tmp_path.iterdir()))
            body = (await read_response(reader)).body
            assert (gzip.decompress(body) if is_compressed else body) == NOISE
            writer.write(ask_for("length", 2))
            assert (await read_response(reader)).body == NOISE[:2]
            await until(lambda: total(plane, "buffer_disk_bytes") == total(plane, "buffer_bytes") == 0, "all is freed")
            assert total(plane, "upstream_connects") == 1


@pytest.mark.parametrize("kind", ["length", "chunked", "close"])
async def test_so_it_is_while_a_stream_of_http_2_has_no_window(plane: Plane, kind: str) -> None:
    async with running_app() as app:
        plane.serve(route(backend(app.port)))
        async with h2_client(plane.port, reads_all=False, initial_window=1000) as client:
            stream = await client.begin(client.fields("GET", f"/{kind}/900000"), end=True)
            await until(lambda: app.finished == 1 and plane.backend_state(backend(app.port))["open"] == 0, "it is free")
            client.h2.increment_flow_control_window(MIB, stream)
            client.h2.increment_flow_control_window(MIB)
            await client.flush()
            assert (await client.finished(stream)).body == NOISE[:900_000]


@pytest.mark.parametrize("kind", ["chunked", "close"])
async def test_a_response_of_unknown_length_keeps_its_back_pressure(plane: Plane, tmp_path: Path, kind: str) -> None:
    give_disk(plane, tmp_path)
    async with running_app() as app:
        plane.serve(route(backend(app.port)))
        async with visitor(plane.port) as (reader, writer):
            writer.write(ask_for(kind, LARGE))
            await until(lambda: total(plane, "buffer_bytes") >= MIB, "a MiB is read ahead")
            await get(plane.port, "/length/1")
            assert total(plane, "buffer_bytes") <= MIB + MIB // 8
            assert (await read_response(reader)).body == NOISE


async def test_a_response_that_breaks_off_is_delivered_as_far_as_it_came(plane: Plane) -> None:
    async with running_app() as app:
        plane.serve(route(backend(app.port)))
        async with visitor(plane.port) as (reader, writer):
            writer.write(ask_for("cut", 2 * MIB))
            await until(lambda: app.finished == 1 and total(plane, "upstream_open") == 0, "the app has closed")
            await read_head(reader)
            assert await reader.read() == NOISE[: 2 * MIB]
        assert plane.endpoint().failures == {"backend-closed": 1}


async def test_the_app_and_the_endpoint_can_turn_reading_ahead_off(plane: Plane) -> None:
    async with running_app() as app, contextlib.AsyncExitStack() as stack:
        plain = route(backend(app.port), hosts=("plain",), service="plain")
        plane.serve(route(backend(app.port)), msgspec.structs.replace(plain, buffering=False))
        requests = (ask_for("direct", LARGE), ask_for("length", LARGE).replace(b"test", b"plain"))
        for number, request in enumerate((*requests, ask_for("length", 2 * MIB)), 1):
            (await stack.enter_async_context(visitor(plane.port)))[1].write(request)
            await until(lambda: len(app.heads) == number, "the request arrives")  # noqa: B023
        await until(lambda: plane.backend_state(backend(app.port))["open"] == 2, "the last response is read ahead")
        assert total(plane, "buffered_responses") == 1


async def test_a_client_that_reads_nothing_of_a_buffered_response_is_cut_off(plane: Plane) -> None:
    async with running_app() as app:
        plane.serve(route(backend(app.port), timeouts=Timeouts(idle_s=0.4)))
        async with visitor(plane.port) as (_, writer):
            writer.write(ask_for("length", 2 * MIB))
            await until(lambda: plane.endpoint().failures == {"client-timeout": 1}, "the client is cut off")
            assert (total(plane, "buffered_responses"), total(plane, "buffer_bytes")) == (1, 0)


# -- streams -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "head",
    [
        "200 OK\r\nContent-Type: text/event-stream",
        "200 OK\r\nContent-Type: text/html\r\nContent-Length: 99999999",
        "200 OK\r\nContent-Type: text/html\r\nContent-Length: 3000000",
        "200 OK\r\nContent-Type: application/grpc",
        "101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket",
    ],
)
async def test_each_piece_of_a_stream_arrives_before_the_next_is_sent(plane: Plane, head: str) -> None:
    """Also after the client has fallen behind once."""
    pieces: asyncio.Queue[bytes] = asyncio.Queue()

    async def stream(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(f"HTTP/1.1 {head}\r\n\r\n".encode())
        while True:
            writer.write(await pieces.get())

    async with raw_backend(stream) as port:
        plane.serve(route(backend(port)))
        async with visitor(plane.port) as (reader, writer):
            upgrade = b"1\r\nConnection: upgrade\r\nUpgrade: websocket" if head.startswith("101") else b"0"
            writer.write(b"GET / HTTP/1.%b\r\nHost: test\r\n\r\n" % upgrade)
            await read_head(reader)
            for piece in (b"a", NOISE[: 2 * MIB], b"b", b"c"):
                pieces.put_nowait(piece)
                if len(piece) > 1 and ("3000000" in head or "event" in head):
                    await until(lambda: total(plane, "buffered_responses") == 1, "it is read ahead")
                assert await reader.readexactly(len(piece)) == piece


@pytest.mark.parametrize(
    "fields",
    [
        "Expect: 100-continue\r\nContent-Length: 9999",  # S3
        "Transfer-Encoding: chunked",  # git push
        "Tus-Resumable: 1.0.0\r\nContent-Length: 9999",
        "upload-offset: 0\r\nContent-Length: 9999",
        "Content-Range: bytes 0-9998/20000\r\nContent-Length: 9999",
        "Connection: upgrade\r\nUpgrade: other\r\nContent-Length: 9999",
        f"Content-Length: {64 * MIB + 1}",
        "internal",
        "off",
    ],
)
async def test_such_an_upload_reaches_the_app_with_its_first_byte(plane: Plane, fields: str) -> None:
    async def refuse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        await reader.readexactly(1)
        writer.write(b"HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\n\r\n")
        await reader.read()

    await allow_streams(plane)
    async with raw_backend(refuse) as port:
        routes = (msgspec.structs.replace(route(backend(port)), buffering=fields != "off"),)
        plane.apply(
            listening(Listener(address="127.0.0.1", port=plane.port, internal=fields == "internal", routes=routes))
        )
        async with connected(plane.port) as (reader, writer):
            fields = fields if ":" in fields else "Content-Length: 9999"
            writer.write(f"PUT / HTTP/1.1\r\nHost: test\r\n{fields}\r\n\r\n1\r\na\r\n".encode())
            assert (await read_response(reader)).status == 401


async def test_a_grpc_call_reaches_the_app_with_its_head(plane: Plane) -> None:
    async with running_app() as app:
        plane.serve(route(backend(app.port)))
        async with h2_client(plane.port) as client:
            fields = [("content-type", "application/grpc"), ("content-length", "9999")]
            await client.begin(client.fields("POST", "/", fields), end=False)
            await until(lambda: len(app.heads) == 1, "the head arrives")


# -- uploads -------------------------------------------------------------------------------------------------------


async def _send_slowly(plane: Plane, writer: asyncio.StreamWriter, size: int, *fields: str) -> None:
    """Send the start of an upload, and wait until it counts as slow."""
    before = total(plane, "buffer_bytes")
    writer.write(upload_head(size, *fields) + NOISE[:1])
    await until(lambda: plane.endpoint().open > 0, "the head arrives")
    writer.write(NOISE[1:1000])
    await until(lambda: total(plane, "buffer_bytes") > before, "the upload is collected")


async def test_the_app_gets_a_slow_upload_when_it_is_complete(plane: Plane, tmp_path: Path) -> None:
    give_disk(plane, tmp_path)
    async with running_app() as app:
        plane.serve(route(backend(app.port)))
        async with connected(plane.port) as (reader, writer), h2_client(plane.port) as client:
            await _send_slowly(plane, writer, 3 * MIB)
            stream = await client.begin(client.fields("POST", "/", [("content-length", str(2 * MIB))]), end=False)
            await asyncio.sleep(1.1)  # the proxy's own time, after which an upload is slow
            writer.write(NOISE[1000 : 3 * MIB - 1])
            await client.send(stream, NOISE[: 2 * MIB - 1], end=False)
            await until(lambda: total(plane, "buffer_bytes") >= 5 * MIB - 3, "both are collected")
            assert not app.heads
            assert total(plane, "buffer_disk_bytes") > 0
            writer.write(NOISE[3 * MIB - 1 : 3 * MIB] + ask_for("length", 2))
            await client.send(stream, NOISE[2 * MIB - 1 : 2 * MIB])
            assert [(await read_response(reader)).body for _ in range(2)] == [NOISE[: 3 * MIB], NOISE[:2]]
            assert (await client.finished(stream)).body == NOISE[: 2 * MIB]
        assert plane.endpoint().bytes_in == 5 * MIB


async def test_a_fast_upload_streams(plane: Plane) -> None:
    async with running_app() as app:
        plane.serve(route(backend(app.port)))
        async with connected(plane.port) as (_, writer):
            writer.write(upload_head(200_000) + NOISE[:190_000])
            await until(lambda: len(app.heads) == 1, "the head arrives before the body's end")


async def test_an_upload_that_stalls_or_ends_early_never_reaches_the_app(plane: Plane) -> None:
    async with running_app() as app:
        plane.serve(route(backend(app.port), timeouts=Timeouts(idle_s=0.3)))
        async with connected(plane.port) as (reader, writer), h2_client(plane.port) as client:
            stream = await client.begin(client.fields("POST", "/", [("content-length", "9999")]), end=False)
            writer.write(upload_head(9999) + b"a")
            assert ((await read_response(reader)).status, (await client.finished(stream)).status) == (408, 408)
        async with connected(plane.port) as (_, writer):
            writer.write(upload_head(9999) + b"a")
        await until(lambda: plane.endpoint().failures == {"client-timeout": 2, "client-gone": 1}, "all have ended")
        assert not app.heads


async def test_a_collected_upload_that_was_sent_is_not_sent_again(plane: Plane) -> None:
    bodies = []

    async def drop(reader: asyncio.StreamReader, _: asyncio.StreamWriter) -> None:
        await read_head(reader)
        bodies.append(await reader.readexactly(2000))

    async with raw_backend(drop) as first, raw_backend(drop) as second:
        plane.serve(route(backend(first), backend(second)))
        async with connected(plane.port) as (reader, writer):
            writer.write(upload_head(2000).replace(b"POST", b"PUT"))
            await until(lambda: plane.endpoint().open == 1, "the head arrives")
            writer.write(NOISE[:2000])
            assert (await read_response(reader)).status == 502
    assert bodies == [NOISE[:2000]]


# -- limits and upgrades -------------------------------------------------------------------------------------------


async def test_a_full_disk_fails_no_request() -> None:
    async def download(number: int) -> None:
        async with visitor(plane.port, number) as (reader, writer):
            writer.write(ask_for("length", 3 * MIB))
            await is_full.wait()
            assert (await read_response(reader)).body == NOISE[: 3 * MIB]

    is_full = asyncio.Event()
    with small_disk(2) as disk, running_plane(threads=2, extra=("--max-memory", "0")) as plane:
        give_disk(plane, disk)
        async with running_app() as app, asyncio.TaskGroup() as group:
            plane.serve(route(backend(app.port)))
            async with connected(plane.port) as (reader, writer):
                await _send_slowly(plane, writer, LARGE)
                for number in range(3):
                    group.create_task(download(number))
                await until(lambda: total(plane, "buffer_unwritten") > 0, "the disk is full")
                await asyncio.sleep(1.1)  # the proxy's own time, after which an upload is slow
                writer.write(NOISE[1000:])
                assert (await read_response(reader)).body == NOISE
                is_full.set()
            await until(lambda: sum(plane.endpoint().status) == 4, "all are answered")
        assert plane.endpoint().failures == {}


async def test_an_upgrade_loses_no_buffered_body_and_both_workers_share_one_budget(
    plane: Plane, tmp_path: Path
) -> None:
    give_disk(plane, tmp_path, max_mib=8)
    async with running_app() as app:
        plane.serve(route(backend(app.port)))
        async with visitor(plane.port, 1) as old, visitor(plane.port, 2) as upload:
            await _send_slowly(plane, upload[1], 5000)
            old[1].write(ask_for("length", LARGE))
            await until(lambda: total(plane, "buffer_disk_bytes") >= 4 * MIB, "the old worker uses the disk")
            await asyncio.to_thread(plane.upgrade)
            async with visitor(plane.port, 3) as new:
                new[1].write(ask_for("length", LARGE))
                await until(lambda: total(plane, "buffer_unwritten") > 0, "the new worker reaches the budget")
                assert 7 * MIB <= total(plane, "buffer_disk_bytes") <= 8 * MIB
                upload[1].write(NOISE[1000:5000])
                bodies = [(await read_response(reader)).body for reader, _ in (old, upload, new)]
                assert bodies == [NOISE, NOISE[:5000], NOISE]


async def test_a_killed_worker_returns_its_part_of_the_budget(plane: Plane, tmp_path: Path) -> None:
    give_disk(plane, tmp_path)
    async with running_app() as app:
        plane.serve(route(backend(app.port)))
        for _ in range(2):  # the next worker gets a file, too
            async with visitor(plane.port) as (_, writer):
                writer.write(ask_for("length", 4 * MIB))
                await until(lambda: total(plane, "buffer_disk_bytes") > 0, "the disk is used")
                plane.kill_worker()
                await until(lambda: total(plane, "buffer_disk_bytes") == 0, "the space is free")


@pytest.mark.long
@pytest.mark.timeout(900)  # may have to build the release
async def test_the_proxy_of_the_last_release_serves_the_new_fields_until_it_is_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    old, new = earlier_release(tmp_path / "release", "4e13353f") / "zlayer/_bin/zlayer-dataplane", binary_path()
    monkeypatch.setenv("ZLAYER_DATAPLANE", str(old))
    async with running_app() as app:
        plain = route(backend(app.port), hosts=("plain",), service="plain")
        routes = route(backend(app.port)), msgspec.structs.replace(plain, buffering=False, load_shedding=False)
        with running_plane() as plane:
            ours = DataPlane(plane.folder, ProxyLimits(threads=1), SteadyClock(), buffer_folder=tmp_path)
            await ours.start()
            assert (await ours.apply(routing(plane.port, *routes), NodeCertificates())).left_out == ()
            async with visitor(plane.port) as before:
                before[1].write(ask_for("length", LARGE))
                assert (await get(plane.port, "/length/1", "plain")).status == 200
                monkeypatch.setenv("ZLAYER_DATAPLANE", str(new))
                await ours.upgrade(control.WorkerLimits(), why="a test")
                async with visitor(plane.port) as after:
                    after[1].write(ask_for("length", LARGE))
                    await until(lambda: total(plane, "buffer_disk_bytes") > 0, "the new worker uses the disk")
                    assert [(await read_response(reader)).body for reader, _ in (before, after)] == [NOISE, NOISE]
            with pytest.raises(DataPlaneError, match="format"):  # the snapshot has the new fields now
                await asyncio.to_thread(plane.upgrade_supervisor, old)
            ours.close()


def _peak_mib(pid: int) -> float:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmHWM")) / 1024


async def _peak_mib_with_slow_visitors(folder: Path, *, is_buffering: bool) -> float:
    """Half of the visitors download 512 KiB, and half upload as much."""
    size, patient = MIB // 2, Timeouts(connect_s=600, request_s=600, idle_s=600)
    with running_plane(threads=2) as plane:
        give_disk(plane, folder, max_mib=2048)
        async with running_app() as app, contextlib.AsyncExitStack() as stack:
            plane.serve(msgspec.structs.replace(route(backend(app.port), timeouts=patient), buffering=is_buffering))
            visitors = [await stack.enter_async_context(visitor(plane.port, number)) for number in range(1000)]
            for number, (_, writer) in enumerate(visitors):
                writer.write(upload_head(size) if number % 2 else ask_for("length", size))
                await asyncio.sleep(0.002)  # paces the connections to the app, whose backlog is short
            await asyncio.sleep(1.1)  # the proxy's own time, after which an upload is slow
            for _, writer in visitors[1::2]:
                writer.write(NOISE[: size - 1])
                await writer.drain()
            if is_buffering:
                await until(lambda: app.finished == 500, "the app is free", deadline_s=120)
                assert len(app.heads) == 500
            for number, (reader, writer) in enumerate(visitors):
                writer.write(NOISE[size - 1 : size] if number % 2 else b"")
                assert (await read_response(reader)).body == NOISE[:size]
            return _peak_mib(plane.hello().worker_pid)


@pytest.mark.long
@pytest.mark.timeout(900)
async def test_a_thousand_slow_visitors_need_at_most_64_mib_more_memory(tmp_path: Path) -> None:
    buffered_mib = await _peak_mib_with_slow_visitors(tmp_path, is_buffering=True)
    direct_mib = await _peak_mib_with_slow_visitors(tmp_path, is_buffering=False)
    print(f"peak of the worker: {buffered_mib:.0f} MiB, and {direct_mib:.0f} MiB without buffering")
    assert is_sanitized() or buffered_mib <= direct_mib + 64
