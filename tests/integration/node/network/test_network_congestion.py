"""TCP congestion control of containers on a node that uses BBR."""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from rig.waiting import DEADLINE_S

InWorld = Callable[[Callable[[Any], Awaitable[None]]], None]

pytestmark = pytest.mark.root

DEFAULT = "net.ipv4.tcp_congestion_control"
AVAILABLE = Path("/proc/sys/net/ipv4/tcp_available_congestion_control")
PORT = 7000


def test_a_container_and_its_node_do_not_use_bbr_between_them(in_world: InWorld) -> None:
    if "bbr" not in AVAILABLE.read_text().split():
        pytest.skip("this kernel has no BBR: `modprobe tcp_bbr`")

    async def body(world: Any) -> None:
        world.run("sysctl", "-q", f"{DEFAULT}=bbr")
        web, _, _ = await world.two_deployments()
        world.run("nsenter", f"--net={web.netns}", "sysctl", "-q", f"{DEFAULT}=bbr")
        for source, target, address, expected in (
            (world.node, web.netns, web.address4, "cubic"),
            (web.netns, world.node, world.vip4, "cubic"),
            (web.netns, world.node, world.vip6, "cubic"),
            (web.netns, world.outside, world.outside4, "bbr"),
        ):
            assert await _congestion(world, source, target, address) == (expected, expected), address
        assert await world.network.reconcile() == []

    in_world(body)


async def _congestion(world: Any, source: Path | None, target: Path | None, address: str) -> tuple[str, str]:
    """Return the congestion control of both ends of a new connection: the client's, and the one that accepted it."""
    loop = asyncio.get_running_loop()
    listener = world.open_socket(target, address, socket.SOCK_STREAM, PORT)
    listener.listen(1)
    client = world.open_socket(source, "", socket.SOCK_STREAM, 0, six=":" in address)
    async with asyncio.timeout(DEADLINE_S):
        await loop.sock_connect(client, (address, PORT))
        accepted, _ = await loop.sock_accept(listener)
    ends = [end.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, 16) for end in (client, accepted)]
    for one in (client, accepted, listener):
        one.close()
    first, second = (end.rstrip(b"\0").decode() for end in ends)
    return first, second
