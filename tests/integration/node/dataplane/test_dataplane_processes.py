"""The processes of the data plane and their control socket: what each one owns, and what survives the end of
another."""

import array
import asyncio
import fcntl
import os
import re
import shutil
import signal
import socket
import subprocess
import time
from pathlib import Path
from typing import IO

import pytest
from rig.node.dataplane.proxy import (
    CALL_S,
    Message,
    Plane,
    backend,
    connected,
    free_port,
    get,
    http_backend,
    is_sanitized,
    ok,
    read_response,
    route,
    routing,
    running_plane,
    until,
)

from zlayer import __version__
from zlayer.base import system_calls
from zlayer.errors import DataPlaneError
from zlayer.node.dataplane import control, layout
from zlayer.node.dataplane.supervisor import binary_path

GET = b"GET / HTTP/1.1\r\nHost: test\r\n\r\n"
pytestmark = pytest.mark.root


def status_of(pid: int) -> dict[str, str]:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return {name: value.strip() for name, _, value in (line.partition(":") for line in lines)}


def test_the_worker_keeps_only_the_capability_for_addresses_of_clients(plane: Plane) -> None:
    plane.serve(route())  # the worker has finished its start when it has answered
    found = status_of(plane.hello().worker_pid)
    assert found["Uid"].split() != ["0"] * 4
    assert set(found["Uid"].split()) == set(found["Uid"].split()[:1])
    assert found["Groups"] == ""
    assert {found[name] for name in ("CapInh", "CapBnd", "CapAmb")} == {"0" * 16}
    assert {int(found[name], 16) for name in ("CapPrm", "CapEff")} == {1 << 13}  # CAP_NET_RAW, for IP_TRANSPARENT
    assert found["NoNewPrivs"] == "1"
    if not is_sanitized():  # a sanitizer's runtime needs more system calls, so such a build has no filter
        assert (found["Seccomp"], plane.hello().is_confined) == ("2", True)
    limits = Path(f"/proc/{plane.hello().worker_pid}/limits").read_text()
    assert re.search(r"Max core file size +0 +0 ", limits)
    inherited = sorted(int(path.name) for path in Path(f"/proc/{plane.hello().worker_pid}/fd").iterdir())[:5]
    assert inherited[:4] == [0, 1, 2, 3]
    # owned by root, because the process is not dumpable
    assert Path(f"/proc/{plane.hello().worker_pid}/environ").stat().st_uid == 0


def test_top_shows_the_programs_name_for_both_processes(plane: Plane) -> None:
    plane.serve(route())  # the worker has finished its start when it has answered
    for reply in (plane.hello(), plane.upgrade_supervisor()):
        assert {status_of(pid)["Name"] for pid in (reply.supervisor_pid, reply.worker_pid)} == {"zlayer-dataplan"}


def test_only_the_owner_can_use_the_sockets(plane: Plane) -> None:
    for name in ("control.sock", "worker.sock", "keeper.lock"):
        assert (plane.folder / name).stat().st_mode & 0o777 == 0o600, name
    pid, ticks = (plane.folder / "keeper.lock").read_text().split()
    reply = plane.hello()
    assert (int(pid), int(ticks)) == (reply.supervisor_pid, reply.supervisor_start_ticks)


def test_a_second_supervisor_is_refused(plane: Plane) -> None:
    done = subprocess.run(
        [str(binary_path()), "keeper", "--run", str(plane.folder)], capture_output=True, text=True, timeout=CALL_S
    )
    assert done.returncode == 3
    assert "another keeper holds" in done.stderr
    assert plane.hello().state == layout.CONTROL_SERVING


@pytest.mark.parametrize(
    ("argv", "text"),
    [
        ([], "a command is missing"),
        (["keeper"], "--run is missing"),
        (["keeper", "--run", "/tmp", "--threads", "0"], "--threads takes"),
        (["keeper", "--run", "/tmp", "--user", "no-such-user"], "names no user"),
        (["worker"], "started by the keeper"),
    ],
)
def test_invalid_arguments_are_a_usage_error(argv: list[str], text: str) -> None:
    done = subprocess.run([str(binary_path()), *argv], capture_output=True, text=True, timeout=CALL_S)
    assert (done.returncode, text in done.stderr) == (2, True)


def test_the_program_has_the_version_of_the_release() -> None:
    done = subprocess.run([str(binary_path()), "--version"], capture_output=True, text=True, timeout=CALL_S)
    assert done.stdout == f"zlayer-dataplane {__version__}\n"


async def test_a_killed_worker_is_replaced(plane: Plane) -> None:
    async with http_backend() as up:
        plane.serve(route(backend(up.port)))
        for _ in range(3):
            assert (await get(plane.port)).status == 200
            generation = plane.hello().generation
            async with connected(plane.port) as (reader, writer):
                writer.write(GET)
                await read_response(reader)
                killed = plane.kill_worker()
                assert await reader.read() == b""
            assert (await get(plane.port)).status == 200  # the request waits in the listener's queue meanwhile
            reply = plane.hello()
            assert reply.worker_pid != killed
            assert reply.generation == generation + 1
    totals = plane.counters.thread_totals()
    assert totals["open_connections"] <= 1
    assert plane.endpoint().open == 0


async def test_the_open_requests_of_a_killed_worker_are_no_longer_counted(plane: Plane) -> None:
    async def never(_: Message, writer: asyncio.StreamWriter) -> None:
        await writer.drain()

    async with http_backend(never) as up:
        which = backend(up.port)
        plane.serve(route(which))
        async with connected(plane.port) as (reader, writer):
            writer.write(GET)
            await until(lambda: plane.backend_state(which)["open"] == 1)
            plane.kill_worker()
            assert await reader.read() == b""
        await until(lambda: plane.backend_state(which)["open"] == 0 and plane.endpoint().open == 0)


async def test_a_worker_that_keeps_dying_is_restarted_with_a_delay(plane: Plane) -> None:
    killed = set()
    started = time.monotonic()
    while time.monotonic() - started < 1.5:
        pid = plane.hello().worker_pid
        if pid and pid not in killed:
            os.kill(pid, signal.SIGKILL)
            killed.add(pid)
        await asyncio.sleep(0.005)
    assert 3 <= len(killed) <= 8
    await until(lambda: plane.hello().worker_pid not in {0, *killed})


async def test_the_worker_survives_its_supervisor_and_a_new_one_adopts_it() -> None:
    with running_plane(threads=2) as plane:
        async with http_backend() as up:
            one = route(backend(up.port))
            wanted = routing(plane.port, one, more=[routing(free_port(), one).listeners[0] for _ in range(120)])
            assert plane.apply(wanted).failed == ()  # 121 listeners have 242 sockets, more than fit in one message
            async with connected(plane.port) as (reader, writer):
                worker = plane.hello().worker_pid
                for _ in range(3):
                    plane.kill_supervisor()
                    for _ in range(20):
                        writer.write(GET)
                        assert (await read_response(reader)).status == 200
                    assert (await get(plane.port)).status == 200
                    reply = plane.start_supervisor()
                    assert (reply.worker_pid, reply.revision, reply.listeners) == (worker, wanted.revision, 121)
                    assert reply.snapshot_bytes == len(plane.encode(wanted))
                assert plane.endpoint().status[2] >= 60  # the counters are kept
                plane.serve(one)  # the worker obeys the new supervisor
                assert plane.hello().listeners == 1
            plane.kill_worker()  # the supervisor must also notice the death of an adopted worker
            assert (await get(plane.port)).status == 200
            assert plane.hello().worker_pid != worker


async def test_requests_are_served_again_after_both_processes_died(plane: Plane) -> None:
    async with http_backend() as up:
        plane.serve(route(backend(up.port)))
        worker = plane.hello().worker_pid
        plane.kill_supervisor()
        os.kill(worker, signal.SIGKILL)
        reply = plane.start_supervisor()
        assert (reply.revision, reply.snapshot_bytes, reply.generation) == (
            0,
            0,
            1,
        )  # an empty state: the control process sends the snapshot again
        plane.serve(route(backend(up.port)))
        assert (await get(plane.port)).status == 200


async def test_shutdown_lets_open_requests_finish(plane: Plane) -> None:
    release = asyncio.Event()

    async def slow(_: Message, writer: asyncio.StreamWriter) -> None:
        await release.wait()
        writer.write(ok())

    async with http_backend(slow) as up:
        which = backend(up.port)
        plane.serve(route(which))
        async with connected(plane.port) as (reader, writer), connected(plane.port) as (idle, _):
            writer.write(GET)
            await until(lambda: plane.backend_state(which)["open"] == 1)
            control.shutdown(plane.folder, grace_s=10.0, timeout_s=CALL_S)
            assert await idle.read() == b""  # an idle connection is closed
            await wait_until_refused(plane.port)
            with pytest.raises(DataPlaneError, match="refused the request"):
                plane.serve(route(which))
            release.set()
            response = await read_response(reader)
            assert (response.body, response.header("connection")) == (b"ok", "close")
            assert await reader.read() == b""
        assert await asyncio.to_thread(plane.wait_supervisor) == 0
    assert sorted(path.name for path in plane.folder.iterdir()) == ["keeper.lock", "keeper.log"]


async def wait_until_refused(port: int) -> None:
    """Wait until the port refuses connections."""
    while True:
        try:
            async with connected(port) as (reader, _):
                await reader.read()
        except ConnectionRefusedError:
            return
        except ConnectionError:
            continue


async def test_shutdown_ends_when_the_grace_period_is_over(plane: Plane) -> None:
    async def never(_: Message, writer: asyncio.StreamWriter) -> None:
        await writer.drain()

    async with http_backend(never) as up:
        plane.serve(route(backend(up.port)))
        async with connected(plane.port) as (reader, writer):
            writer.write(GET)
            await until(lambda: len(up.requests) == 1)
            started = time.monotonic()
            control.shutdown(plane.folder, grace_s=0.3, timeout_s=CALL_S)
            assert await asyncio.to_thread(plane.wait_supervisor) == 0
            assert time.monotonic() - started > 0.25
            assert await reader.read() == b""


async def test_a_supervisor_that_dies_while_draining_is_replaced_by_a_serving_one(plane: Plane) -> None:
    release = asyncio.Event()

    async def slow(_: Message, writer: asyncio.StreamWriter) -> None:
        await release.wait()
        writer.write(ok())

    async with http_backend(slow) as up:
        plane.serve(route(backend(up.port)))
        async with connected(plane.port) as (reader, writer):
            writer.write(GET)
            await until(lambda: len(up.requests) == 1)
            draining = plane.hello().worker_pid
            control.shutdown(plane.folder, grace_s=10.0, timeout_s=CALL_S)
            await wait_until_refused(plane.port)
            plane.kill_supervisor()
            reply = plane.start_supervisor()
            assert (reply.draining, reply.worker_pid != draining) == (1, True)  # a new worker serves at once
            release.set()
            assert (await read_response(reader)).status == 200
        await until(lambda: plane.hello().draining == 0)
        assert (await get(plane.port)).status == 200
        assert plane.hello().listeners == 1


async def test_sigterm_to_the_supervisor_drains_the_data_plane(plane: Plane) -> None:
    os.kill(plane.hello().supervisor_pid, signal.SIGTERM)
    assert await asyncio.to_thread(plane.wait_supervisor) == 0


def call(plane: Plane, packet: bytes, descriptors: list[int]) -> tuple[int, int]:
    """Send a packet. Return code and detail of the response."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as channel:
        channel.settimeout(CALL_S)
        channel.connect(str(plane.folder / layout.CONTROL_SOCKET))
        rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", descriptors))] if descriptors else []
        channel.sendmsg([packet], rights)
        named = dict(
            zip(
                layout.CONTROL_REPLY_FIELDS,
                layout.CONTROL_REPLY.unpack(channel.recv(layout.CONTROL_REPLY.size)),
                strict=True,
            )
        )
        return named["code"], named["detail"]


def request(kind: int, *, magic: int = layout.CONTROL_MAGIC, version: int = layout.CONTROL_VERSION) -> bytes:
    return layout.CONTROL_REQUEST.pack(magic, version, kind, 7, *[0] * 5)


def sealed_memfd(data: bytes, seals: int = control.SEALS) -> int:
    descriptor = system_calls.memfd_create("test", allows_sealing=True)
    os.write(descriptor, data)
    fcntl.fcntl(descriptor, system_calls.F_ADD_SEALS, seals)
    return descriptor


def open_null() -> IO[str]:
    return Path("/dev/null").open()


async def test_invalid_control_messages_are_refused_and_change_nothing(plane: Plane) -> None:
    async with http_backend() as up:
        wanted = routing(plane.port, route(backend(up.port)))
        plane.apply(wanted)
        good = plane.encode(wanted)
        snapshot = request(layout.CONTROL_SNAPSHOT)
        with open_null() as null:
            cases: list[tuple[bytes, list[int], int]] = [
                (b"x", [], layout.CONTROL_ESIZE),
                (snapshot + b"x", [], layout.CONTROL_ESIZE),
                (request(layout.CONTROL_HELLO, magic=1), [], layout.CONTROL_EMAGIC),
                (request(layout.CONTROL_HELLO, version=layout.CONTROL_VERSION + 1), [], layout.CONTROL_ENEWER),
                (request(99), [], layout.CONTROL_ETYPE),
                (snapshot, [], layout.CONTROL_EFD),
                (snapshot, [null.fileno()], layout.CONTROL_EFD),
                (snapshot, [sealed_memfd(good), sealed_memfd(good)], layout.CONTROL_EFD),
                (snapshot, [sealed_memfd(good, control.SEALS & ~8)], layout.CONTROL_ESEAL),
                (snapshot, [sealed_memfd(good[:-8])], layout.CONTROL_ESNAPSHOT),
                (snapshot, [sealed_memfd(good[:-1] + b"\1")], layout.CONTROL_ESNAPSHOT),
                (snapshot, [sealed_memfd(b"")], layout.CONTROL_ESNAPSHOT),
            ]
            for packet, descriptors, code in cases:
                assert call(plane, packet, descriptors)[0] == code
                for descriptor in descriptors:
                    if descriptor != null.fileno():
                        os.close(descriptor)
        reply = plane.hello()
        assert (reply.revision, reply.snapshot_bytes) == (wanted.revision, len(good))
        assert (await get(plane.port)).status == 200


async def test_the_last_snapshot_can_be_fetched(plane: Plane) -> None:
    assert call(plane, request(layout.CONTROL_FETCH_SNAPSHOT), []) == (layout.CONTROL_ENONE, 0)
    wanted = routing(plane.port, route())
    plane.apply(wanted)
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as channel:
        channel.settimeout(CALL_S)
        channel.connect(str(plane.folder / layout.CONTROL_SOCKET))
        channel.send(request(layout.CONTROL_FETCH_SNAPSHOT))
        _, descriptors, _, _ = socket.recv_fds(channel, 4096, 4)
    with os.fdopen(descriptors[0], "rb") as found:
        found.seek(0)
        assert found.read() == plane.encode(wanted)


async def test_disconnected_and_numerous_control_clients_do_no_harm(plane: Plane) -> None:
    wanted = plane.encode(routing(plane.port, route()))
    for _ in range(100):
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as channel:
            channel.connect(str(plane.folder / layout.CONTROL_SOCKET))
            descriptor = sealed_memfd(wanted)
            socket.send_fds(channel, [request(layout.CONTROL_SNAPSHOT)], [descriptor])
            os.close(descriptor)
    open_ones = []
    for _ in range(60):  # more than the supervisor keeps; the oldest are closed
        channel = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        channel.connect(str(plane.folder / layout.CONTROL_SOCKET))
        open_ones.append(channel)
    assert plane.hello().state == layout.CONTROL_SERVING
    for channel in open_ones:
        channel.close()
    keeper = plane.hello().supervisor_pid
    await until(lambda: len(list(Path(f"/proc/{keeper}/fd").iterdir())) < 30)


def test_200_snapshot_swaps_under_load_fail_no_request() -> None:
    with running_plane(threads=2) as plane:
        asyncio.run(swap_under_load(plane))


async def swap_under_load(plane: Plane) -> None:
    wrk = shutil.which("wrk")
    assert wrk is not None, "wrk is missing: apt-get install wrk"
    async with http_backend() as one, http_backend() as other:
        choices = [
            (route(backend(one.port)),),
            (route(backend(other.port)),),
            (route(backend(one.port), backend(other.port), lb="p2c_ewma"), route(backend(one.port), path="/x")),
        ]
        plane.serve(*choices[0])
        argv = [wrk, "-t1", "-c16", "-d4s", "--timeout", "10s", f"http://127.0.0.1:{plane.port}/"]
        load = await asyncio.create_subprocess_exec(*argv, stdout=subprocess.PIPE)
        for turn in range(200):
            await asyncio.to_thread(plane.serve, *choices[turn % 3])
        text = (await load.communicate())[0].decode()
    assert "Socket errors" not in text, text
    assert "Non-2xx" not in text, text
    assert " 0 requests in" not in text, text
    await until(lambda: plane.endpoint().open == 0)
