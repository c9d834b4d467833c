"""Nodes without an address of their own, or without IPv6."""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from rig.waiting import DEADLINE_S

InWorld = Callable[[Callable[[Any], Awaitable[None]]], None]

pytestmark = pytest.mark.root


def test_a_node_without_an_address_reaches_its_containers(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        world.ip(None, "address", "del", f"{world.node4}/24", "dev", "eth0")
        web, _, _ = await world.two_deployments()
        assert await world.connect(world.node, web.netns, web.address4) == "10.200.240.0"
        world.ip(None, "address", "add", f"{world.node4}/24", "dev", "eth0")
        await world.network.reconcile()
        assert await world.connect(world.node, web.netns, web.address4) == world.node4
        assert await world.network.reconcile() == []

    in_world(body)


def test_a_lost_address_is_reported_and_its_connections_to_containers_are_closed(in_world: InWorld) -> None:
    """A request on a kept connection of the data plane would hang, because no response can return."""

    async def body(world: Any) -> None:
        web, _, _ = await world.two_deployments()
        await world.network.reconcile()
        loop, heard = asyncio.get_running_loop(), asyncio.Event()
        listener = world.open_socket(web.netns, web.address4, socket.SOCK_STREAM, 7000)
        listener.listen(8)
        client = world.open_socket(None, "", socket.SOCK_STREAM, 0)
        with world.network.disturbances(heard.set):
            await loop.sock_connect(client, (web.address4, 7000))
            world.ip(None, "address", "del", f"{world.node4}/24", "dev", "eth0")
            await asyncio.wait_for(heard.wait(), DEADLINE_S)
        await world.network.reconcile()
        with pytest.raises(ConnectionAbortedError):
            await asyncio.wait_for(loop.sock_recv(client, 1), DEADLINE_S)
        assert await world.connect(world.node, web.netns, web.address4) == "10.200.240.0"
        client.close()
        listener.close()

    in_world(body)


def test_ipv6_disabled_by_an_administrator_is_enabled_only_on_our_links(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        for name in ("all", "default"):
            world.write(f"/proc/sys/net/ipv6/conf/{name}/disable_ipv6", "1")
        before = world.snapshot()
        web, api, _ = await world.two_deployments()
        for again in (False, True):
            if again:  # disabled again for all existing links, including ours
                world.write("/proc/sys/net/ipv6/conf/all/disable_ipv6", "0")
                world.write("/proc/sys/net/ipv6/conf/all/disable_ipv6", "1")
                assert await world.network.reconcile() != []
            assert await world.connect(web.netns, api.netns, api.address6) == web.address6
            assert await world.connect(web.netns, world.node, world.vip6) == web.address6
            assert world.read("/proc/sys/net/ipv6/conf/eth0/disable_ipv6") == "1\n"
        await world.network.remove_all()
        assert world.snapshot() == before

    in_world(body)


def test_connecting_over_ipv6_without_a_route_is_refused_at_once(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        web, _, _ = await world.two_deployments()
        assert await world.connect(web.netns, world.outside, world.outside6) == world.node6
        world.ip(None, "-6", "route", "del", "default")
        client = world.open_socket(web.netns, "", socket.SOCK_STREAM, 0, six=True)
        with pytest.raises(ConnectionRefusedError):
            await asyncio.wait_for(asyncio.get_running_loop().sock_connect(client, ("2001:db8:9::1", 443)), 0.9)
        client.close()

    in_world(body)


def test_connecting_over_ipv4_without_a_route_is_refused_each_time(in_world: InWorld) -> None:
    """The kernel sends only a few ICMP errors in a second."""

    async def body(world: Any) -> None:
        web, api, _ = await world.two_deployments()
        assert await world.connect(web.netns, world.outside, world.outside4) == world.node4
        world.ip(None, "route", "del", "default")
        for _ in range(10):
            with (
                world.open_socket(web.netns, "", socket.SOCK_STREAM, 0) as client,
                pytest.raises(ConnectionRefusedError),
            ):
                await asyncio.wait_for(asyncio.get_running_loop().sock_connect(client, ("203.0.113.9", 443)), 0.9)
        assert await world.connect(web.netns, api.netns, api.address4) == web.address4

    in_world(body)
