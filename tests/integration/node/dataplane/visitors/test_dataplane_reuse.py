"""A request that cannot be repeated reuses a connection only if the app keeps connections."""

import asyncio
import socket

import pytest
from rig.node.dataplane.proxy import (
    Message,
    Plane,
    ask,
    backend,
    get,
    http_backend,
    ok,
    raw_backend,
    read_head,
    route,
    until,
)

from zlayer.model.edge.http_rules import HttpRules

pytestmark = pytest.mark.root


async def post(plane: Plane, target: str = "/") -> int:
    return (await ask(plane.port, f"POST {target} HTTP/1.1\r\nHost: test\r\nContent-Length: 0\r\n\r\n".encode())).status


@pytest.mark.parametrize("retries", [0, 1])
async def test_no_request_is_lost_to_an_app_that_closes_connections_unannounced(plane: Plane, retries: int) -> None:
    async def answer_once(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(ok())
        await asyncio.sleep(0.05)  # the app cleans up
        writer.close()

    async with raw_backend(answer_once) as port:
        plane.serve(route(backend(port), retries=retries))
        for _ in range(5):
            assert [await post(plane), await post(plane), (await get(plane.port)).status] == [200] * 3


async def test_posts_alone_show_within_a_second_that_the_app_keeps_connections(plane: Plane) -> None:
    async with http_backend() as app:
        plane.serve(route(backend(app.port)))
        assert {await post(plane) for _ in range(5)} == {200}
        await until(lambda: len(app.writers) <= 1, "the connection on trial is closed")
        before = app.connections
        assert {await post(plane) for _ in range(20)} == {200}
        assert app.connections <= before + 1


async def test_after_a_lost_post_the_next_ones_get_new_connections(plane: Plane) -> None:
    async def answer(request: Message, writer: asyncio.StreamWriter) -> None:
        if request.target == "/lost":
            writer.close()
        else:
            writer.write(ok())

    async with http_backend(answer) as app:
        plane.serve(route(backend(app.port)))
        assert [(await get(plane.port)).status for _ in range(2)] == [200, 200]
        assert (await post(plane), await post(plane, "/lost"), app.connections) == (200, 502, 1)
        assert {await post(plane) for _ in range(5)} == {(await get(plane.port)).status} == {200}
        assert (app.connections, len(app.requests)) == (6, 10)


async def test_a_worker_that_closes_all_its_connections_at_once_loses_one_post(plane: Plane) -> None:
    together, old = asyncio.Barrier(4), set[asyncio.StreamWriter]()

    async def answer(_: Message, writer: asyncio.StreamWriter) -> None:
        await together.wait()
        if writer in old:
            writer.close()
        else:
            writer.write(ok())

    async with http_backend(answer) as app:
        plane.serve(route(backend(app.port)))
        for _ in range(2):
            await asyncio.gather(*(get(plane.port) for _ in range(4)))
        old.update(app.writers)
        assert sorted(await asyncio.gather(*(post(plane) for _ in range(4)))) == [200, 200, 200, 502]


async def test_connection_close_in_the_request_headers_turns_reuse_off_and_keeps_upgrades(plane: Plane) -> None:
    async with http_backend() as app:
        plane.serve(route(backend(app.port), rules=HttpRules(request_headers={"Connection": "close"})))
        for fields in ("", "Connection: keep-alive\r\n", "Connection: upgrade\r\nUpgrade: websocket\r\n"):
            assert (await ask(plane.port, f"GET / HTTP/1.1\r\nHost: test\r\n{fields}\r\n".encode())).status == 200
        values = [value for request in app.requests for name, value in request.headers if name == "connection"]
        assert (values, app.connections) == (["close", "close", "upgrade"], 3)


async def test_idle_connections_give_their_workers_to_new_ones(plane: Plane) -> None:
    workers = asyncio.Semaphore(2)

    async def serve_connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async with workers:
            while await read_head(reader):
                await asyncio.sleep(0.2)
                writer.write(ok())

    async with raw_backend(serve_connection) as port:
        plane.serve(route(backend(port)))
        assert {one.status for one in await asyncio.gather(*(get(plane.port) for _ in range(6)))} == {200}


async def test_a_request_waits_for_the_full_listen_queue_of_an_app_that_answers(plane: Plane) -> None:
    loop = asyncio.get_running_loop()

    async def answer(connection: socket.socket) -> None:
        await loop.sock_recv(connection, 4096)
        connection.send(ok())

    with socket.create_server(("127.0.0.1", 0), backlog=0) as listener:
        listener.setblocking(False)
        plane.serve(route(backend(listener.getsockname()[1])))
        async with asyncio.timeout(20), asyncio.TaskGroup() as group:
            first = group.create_task(post(plane))
            with (await loop.sock_accept(listener))[0] as busy, socket.create_connection(listener.getsockname()):
                second = group.create_task(post(plane))
                await asyncio.sleep(4)
                await answer(busy)
                await asyncio.sleep(1.5)
                assert (await first, second.done()) == (200, False)
                listener.accept()[0].close()
            with (await loop.sock_accept(listener))[0] as late:
                await answer(late)
                assert await second == 200
