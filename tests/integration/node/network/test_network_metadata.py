"""The rules for the metadata services of clouds. No packet goes to a real one: `outside` takes their place."""

import asyncio
import re
import socket
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from rig.waiting import DEADLINE_S

from zlayer.config import NetworkConfig

InWorld = Callable[[Callable[[Any], Awaitable[None]]], None]

pytestmark = pytest.mark.root


def test_the_rules_of_containers_and_builds_list_the_clouds_addresses(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        await world.network.prepare()
        expected = set(NetworkConfig().metadata_addresses)
        assert {"169.254.169.254", "100.100.100.200", "168.63.129.16", "fd00:ec2::254", "fd20:ce::254"} <= expected
        async with world.network.refuse_metadata(Path("/sys/fs/cgroup")) as is_loaded:
            assert is_loaded
            for table in (world.instance, f"{world.instance}_build"):
                lists = re.findall(
                    r"daddr \{ ([^}]*) \} jump to_metadata", world.run("nft", "list", "table", "inet", table)
                )
                assert set(re.split(r",\s+", ", ".join(lists))) == expected
            assert await world.network.reconcile() == []

    in_world(body)


def test_containers_reach_only_the_resolver_at_a_metadata_address(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        addresses = world.outside4, world.outside6
        world.network.close()
        world.config = replace(world.config, metadata_addresses=addresses)
        network, loop = world.start(), asyncio.get_running_loop()
        web, api, other = await world.two_deployments()
        first, *rest = world.policy.containers
        await network.apply_policy(
            lambda: replace(world.policy, containers=(replace(first, reaches_metadata=True), *rest))
        )
        for address in addresses:
            assert await world.connect(web.netns, world.outside, address)
            assert await world.connect(world.node, world.outside, address)
            with (
                world.open_socket(world.outside, address, socket.SOCK_DGRAM, 53) as resolver,
                world.open_socket(api.netns, "", socket.SOCK_DGRAM, 0, six=":" in address) as client,
            ):
                client.sendto(b"question", (address, 53))
                assert await asyncio.wait_for(loop.sock_recv(resolver, 99), DEADLINE_S) == b"question"
        assert network.list_refused_links() == set()
        for container, address in zip((api, other), addresses, strict=True):
            assert await world.refused(container.netns, world.outside, address)
        assert network.list_refused_links() == {api.host_link, other.host_link}
        network.close()
        assert await world.start().reconcile() == []  # a new process keeps the rules, and what they have recorded

    in_world(body)
