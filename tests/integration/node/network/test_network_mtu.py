"""A route to the outside with a smaller MTU than a container's link, as behind PPPoE or in many clouds."""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from rig.waiting import DEADLINE_S

InWorld = Callable[[Callable[[Any], Awaitable[None]]], None]

pytestmark = pytest.mark.root

MTU, PORT = 1400, 7000


def test_peers_of_a_container_send_no_segments_above_the_nodes_mtu(in_world: InWorld) -> None:
    """Larger segments would make the connection hang where ICMP errors are lost."""

    async def body(world: Any) -> None:
        web, _, _ = await world.two_deployments()
        world.run("ip", "link", "set", "eth0", "mtu", str(MTU))
        loop = asyncio.get_running_loop()
        for address, heads in ((world.outside4, 40), (world.outside6, 60)):
            listener = world.open_socket(world.outside, address, socket.SOCK_STREAM, PORT)
            listener.listen(1)
            client = world.open_socket(web.netns, "", socket.SOCK_STREAM, 0, six=":" in address)
            async with asyncio.timeout(DEADLINE_S):
                await loop.sock_connect(client, (address, PORT))
                peer, _ = await loop.sock_accept(listener)
            assert peer.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) <= MTU - heads
            for one in (peer, client, listener):
                one.close()

    in_world(body)
