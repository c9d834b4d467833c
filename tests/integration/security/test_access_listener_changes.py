"""The API over TCP moves to another address or port while it is used."""

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from rig.api.remote import Remote, reached
from rig.control.control_plane import serving, shop
from rig.node.dataplane.proxy import free_port, until
from rig.waiting import DEADLINE_S

LIST = "/api/v1/deployments"


class Moving:
    """A client of the API, and the port at which machines join."""

    def __init__(self, remote: Remote, join_port: int) -> None:
        self.remote = remote
        self.join_port = join_port

    async def status(self, port: int) -> int:
        """Return the status of one request to this port."""
        self.remote.port = port
        return (await self.remote.get(LIST, await self.remote.token())).status

    async def move(self, port: int, host: str = "127.0.0.1") -> None:
        """Change the API's address, and wait until it listens there."""
        self.remote.want(f"{host}:{port}")
        place = ("" if host == "0.0.0.0" else host, port)
        await until(lambda: self.remote.listening._enrolling.api_place == place)


def is_closed(port: int) -> bool:
    """Return whether no process listens on this port."""
    try:
        socket.create_connection(("127.0.0.1", port)).close()
    except ConnectionRefusedError:
        return True
    return False


@pytest.fixture
async def moving(tmp_path: Path) -> AsyncIterator[Moving]:
    join_port = free_port()
    async with serving(tmp_path) as plane, reached(plane, join_port) as remote:
        yield Moving(remote, join_port)


async def test_the_old_port_closes_and_its_open_request_continues(moving: Moving) -> None:
    remote, old, new = moving.remote, moving.remote.port, free_port()
    await remote.plane.deploy(shop())
    head = f"GET {LIST}/shop/watch HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {await remote.token()}\r\n\r\n"
    async with remote.connected(head.encode()) as (reader, _), asyncio.timeout(DEADLINE_S):
        await reader.readuntil(b"200 OK")
        await moving.move(new)
        assert await moving.status(new) == 200
        await until(lambda: is_closed(old))
        await remote.plane.deploy(shop(replicas=3))
        assert b'"desired_replicas":3' in await reader.readuntil(b'"desired_replicas":3')


async def test_an_idle_connection_closes_with_its_port(moving: Moving) -> None:
    async with (
        moving.remote.connected(b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n") as (reader, _),
        asyncio.timeout(DEADLINE_S),
    ):
        await reader.readuntil(b"}")
        await moving.move(free_port())
        with contextlib.suppress(ConnectionResetError):
            await reader.read()  # until the connection is closed


async def test_a_port_in_use_changes_nothing_and_is_reported(moving: Moving) -> None:
    remote, old = moving.remote, moving.remote.port
    with socket.create_server(("127.0.0.1", 0)) as other:
        taken = other.getsockname()[1]
        remote.want(f"127.0.0.1:{taken}")
        await until(lambda: remote.listening.problem != "")
        assert f"cannot listen on port {taken}" in remote.listening.problem
        assert "Address already in use" in remote.listening.problem
        assert await moving.status(old) == 200
        new = free_port()
        await moving.move(new)  # a new setting is tried at once
    assert remote.listening.problem == ""
    assert await moving.status(new) == 200
    await until(lambda: is_closed(old))


async def test_the_api_changes_between_one_and_all_addresses_of_a_port(moving: Moving) -> None:
    port = free_port()
    await moving.move(port)
    await moving.move(port, "0.0.0.0")
    assert await moving.status(port) == 200
    await moving.move(port)
    assert await moving.status(port) == 200


async def test_the_api_moves_to_the_port_for_joining_and_away(moving: Moving) -> None:
    old, new = moving.remote.port, free_port()
    await moving.move(moving.join_port)
    assert await moving.status(moving.join_port) == 200
    await until(lambda: is_closed(old))
    await moving.move(new)
    assert await moving.status(new) == 200
    await until(lambda: is_closed(moving.join_port))


async def test_an_empty_address_closes_the_listener(moving: Moving) -> None:
    remote, old = moving.remote, moving.remote.port
    remote.want("")
    await until(lambda: is_closed(old))


async def test_the_address_of_another_machine_is_named_as_the_cause(moving: Moving) -> None:
    moving.remote.want("203.0.113.9:3669")
    await until(lambda: moving.remote.listening.problem != "")
    assert "one of this machine's addresses" in moving.remote.listening.problem
