"""HTTP/3 while workers, supervisors and listeners change."""

import asyncio
import socket

import pytest
from rig.node.dataplane import h3_client as h3
from rig.node.dataplane.h3_client import HOST, h3_client, serve_h3, with_http3
from rig.node.dataplane.proxy import Message, Plane, backend, http_backend, listening, ok, route, running_plane, until
from rig.node.dataplane.tls import client_context, tls_ask, tls_listener

from zlayer.base.clock import SteadyClock
from zlayer.config import ProxyLimits
from zlayer.model.edge.routing import Listener
from zlayer.node.dataplane import control
from zlayer.node.dataplane.plane import QUIC_DRAIN_S, RETRY_BIND_S, DataPlane

pytestmark = pytest.mark.root


class HastyClock(SteadyClock):
    async def sleep(self, seconds: float) -> None:
        await super().sleep(seconds / 1000)


async def test_connections_stay_with_their_workers_through_upgrades() -> None:
    async with http_backend() as up:
        with running_plane(threads=2) as plane:
            serve_h3(plane, with_http3(route(backend(up.port))))
            async with h3_client(plane.port) as first:
                await first.ask()
                plane.upgrade(threads=3)
                async with h3_client(plane.port) as second:
                    await second.ask()
                    plane.upgrade_supervisor()
                    plane.upgrade(threads=1)
                    async with h3_client(plane.port) as third:
                        for client in (first, second, third):
                            assert (await client.ask()).status == 200
                        assert plane.hello().draining == 2
            await until(lambda: plane.hello().draining == 0)
            assert plane.counters.thread_totals()["h3_connections"] == 3


@pytest.mark.parametrize("has_successor", [True, False])
async def test_a_worker_that_must_exit_answers_and_then_closes(has_successor: bool) -> None:
    may_answer = asyncio.Event()

    async def answer(_request: Message, writer: asyncio.StreamWriter) -> None:
        await may_answer.wait()
        writer.write(ok())

    async with http_backend(answer) as up:
        with running_plane(threads=2) as plane:
            serve_h3(plane, with_http3(route(backend(up.port))))
            async with h3_client(plane.port) as client:
                stream = client.start()
                await client.until(lambda: up.requests)
                if has_successor:
                    plane.upgrade(grace_s=8)
                else:
                    control.shutdown(plane.folder, grace_s=30, timeout_s=5)
                may_answer.set()
                assert (await client.finish(stream)).body == b"ok"
                await client.until(lambda: client.is_closed, 7)  # before the grace ends
                assert client.close_code == h3.NO_ERROR
            if not has_successor:
                assert plane.wait_supervisor() == 0


async def test_after_a_crash_the_next_worker_resets_the_connections() -> None:
    with running_plane(threads=2) as plane:
        serve_h3(plane, with_http3(route()))
        async with h3_client(plane.port) as client:
            await client.ask()
            token = client.quic._peer_cid.stateless_reset_token
            crashed = plane.kill_worker()
            await until(lambda: plane.hello().worker_pid not in (0, crashed))
            client.start()
            await client.until(lambda: client.last_datagram.endswith(token))
        async with h3_client(plane.port) as client:
            assert (await client.ask()).status == 503


@pytest.mark.parametrize("is_draining", [False, True])
async def test_turning_http3_off_closes_its_connections_and_its_port(plane: Plane, is_draining: bool) -> None:
    serve_h3(plane, with_http3(route()))
    async with h3_client(plane.port) as client:
        await client.ask()
        if is_draining:
            plane.upgrade()
        serve_h3(plane, route(hosts=(HOST,)))
        await client.until(lambda: client.is_closed)
        assert client.close_code == h3.NO_ERROR
    await until(lambda: plane.hello().draining == 0)
    with socket.socket(type=socket.SOCK_DGRAM) as other:
        other.bind(("127.0.0.1", plane.port))


@pytest.mark.parametrize("is_restarted", [False, True])
async def test_an_open_request_is_answered_after_http3_was_removed(plane: Plane, is_restarted: bool) -> None:
    may_answer = asyncio.Event()

    async def answer(_request: Message, writer: asyncio.StreamWriter) -> None:
        await may_answer.wait()
        writer.write(ok())

    serve_h3(plane, route(hosts=(HOST,)))
    ours = DataPlane(plane.folder, ProxyLimits(threads=1), HastyClock(), lambda *_: None)
    await ours.start()
    async with http_backend(answer) as up:
        served = route(backend(up.port), hosts=(HOST,))
        await ours.apply(listening(tls_listener(plane.port, with_http3(served), certificate=HOST)), plane.certificates)
        async with h3_client(plane.port) as client:
            order = client.start(method="POST")
            await client.until(lambda: up.requests)
            await ours.apply(listening(tls_listener(plane.port, served, certificate=HOST)), plane.certificates)
            if is_restarted:
                ours.close()
                ours = DataPlane(plane.folder, ProxyLimits(threads=1), HastyClock(), lambda *_: None)
                await ours.start()
                await ours.apply(listening(tls_listener(plane.port, served, certificate=HOST)), plane.certificates)
            await ours.retry_bind()
            may_answer.set()
            assert (await client.finish(order)).body == b"ok"
            assert (await asyncio.to_thread(tls_ask, plane.port, client_context(None))).header("alt-svc") is None
            assert (await client.ask()).status == 421
            assert ("udp", plane.port) not in ours.public_ports
            for _ in range(int(QUIC_DRAIN_S / RETRY_BIND_S)):
                await ours.retry_bind()
            await client.until(lambda: client.is_closed)
    with socket.socket(type=socket.SOCK_DGRAM) as other:
        other.bind(("127.0.0.1", plane.port))
    ours.close()


@pytest.mark.parametrize("has_udp_endpoint", [False, True])
async def test_the_port_of_http3_is_free_once_nobody_uses_it(plane: Plane, has_udp_endpoint: bool) -> None:
    serve_h3(plane, route(hosts=(HOST,)))
    ours = DataPlane(plane.folder, ProxyLimits(threads=1), HastyClock(), lambda *_: None)
    await ours.start()
    await ours.apply(listening(tls_listener(plane.port, with_http3(route()), certificate=HOST)), plane.certificates)
    tcp = tls_listener(plane.port, route(hosts=(HOST,)), certificate=HOST)
    udp = Listener(address="0.0.0.0", port=plane.port, internal=False, kind="udp", routes=(route(service="game"),))
    await ours.apply(listening(tcp, udp) if has_udp_endpoint else listening(tcp), plane.certificates)
    await ours.retry_bind()
    if has_udp_endpoint:
        assert (await ours.apply(listening(tcp, udp), plane.certificates)).failed == ()
    else:
        with socket.socket(type=socket.SOCK_DGRAM) as other:
            other.bind(("127.0.0.1", plane.port))
    ours.close()


async def test_http3_follows_a_udp_endpoint_on_its_port(plane: Plane) -> None:
    serve_h3(plane, route(hosts=(HOST,)))
    udp = Listener(address="127.0.0.1", port=plane.port, internal=False, kind="udp", routes=(route(service="game"),))
    assert plane.apply(listening(udp)).failed == ()
    assert plane.apply(listening(tls_listener(plane.port, with_http3(route()), certificate=HOST))).failed
    serve_h3(plane, with_http3(route()))  # the control process repeats a snapshot with such a failure
    async with h3_client(plane.port) as client:
        assert (await client.ask()).status == 503


async def test_while_the_udp_port_is_in_use_tcp_is_served_and_the_reason_is_reported(plane: Plane) -> None:
    serve_h3(plane, route(hosts=(HOST,)))
    ours = DataPlane(plane.folder, ProxyLimits(threads=1), SteadyClock(), lambda *_: None)
    await ours.start()
    wanted = listening(tls_listener(plane.port, with_http3(route()), certificate=HOST))
    with socket.socket(type=socket.SOCK_DGRAM) as other:
        other.bind(("127.0.0.1", plane.port))
        assert (await ours.apply(wanted, plane.certificates)).failed == ()
        assert f"port {plane.port}/udp: Address already in use" in ours.http3_problem()
        assert tls_ask(plane.port, client_context(None)).header("alt-svc") is None
    await ours.retry_bind()
    assert ours.http3_problem() == ""
    assert tls_ask(plane.port, client_context(None)).header("alt-svc") is not None
    ours.close()


async def test_a_proxy_without_the_libraries_serves_tcp_and_says_so(
    plane: Plane, monkeypatch: pytest.MonkeyPatch
) -> None:
    serve_h3(plane, route(hosts=(HOST,)))
    monkeypatch.setattr(control.Reply, "serves_http3", False)
    ours = DataPlane(plane.folder, ProxyLimits(threads=1), SteadyClock(), lambda *_: None)
    await ours.start()
    wanted = listening(tls_listener(plane.port, with_http3(route()), certificate=HOST))
    assert (await ours.apply(wanted, plane.certificates)).failed == ()
    assert "without the libraries of HTTP/3" in ours.http3_problem()
    assert tls_ask(plane.port, client_context(None)).header("alt-svc") is None
    ours.close()
