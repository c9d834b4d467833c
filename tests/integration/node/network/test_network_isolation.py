"""Network isolation, tested with real connections over IPv4 and IPv6."""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from ipaddress import ip_address
from typing import Any

import msgspec
import pytest
from rig.waiting import DEADLINE_S

InWorld = Callable[[Callable[[Any], Awaitable[None]]], None]

pytestmark = pytest.mark.root


def test_containers_of_one_deployment_reach_each_other(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        web, api, _ = await world.two_deployments()
        for source, target in ((web, api), (api, web)):
            assert await world.connect(source.netns, target.netns, target.address4) == source.address4
            assert await world.connect(source.netns, target.netns, target.address6) == source.address6

    in_world(body)


def test_containers_of_different_deployments_cannot_connect(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        web, _, other = await world.two_deployments()
        for source, target in ((web, other), (other, web)):
            for address in (target.address4, target.address6):
                before = world.counter("to_container_refused")
                assert await world.refused(source.netns, target.netns, address)
                assert world.counter("to_container_refused") > before

    in_world(body)


def test_containers_without_a_common_network_cannot_connect(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        web, api, _ = await world.two_deployments()
        policy = world.policy
        alone = [c if c.id != api.id else _with_networks(c, "service:shop/api") for c in policy.containers]
        await world.network.apply_policy(lambda: _with_containers(policy, alone))
        for address in (api.address4, api.address6):
            assert await world.refused(web.netns, api.netns, address)

    in_world(body)


def test_a_virtual_address_is_reachable_only_from_its_deployment(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        web, _, other = await world.two_deployments()
        assert await world.connect(web.netns, world.node, world.vip4) == web.address4
        assert await world.connect(web.netns, world.node, world.vip6) == web.address6
        for address in (world.vip4, world.vip6):
            before = world.counter("to_node_refused")
            assert await world.refused(other.netns, world.node, address)
            assert world.counter("to_node_refused") > before

    in_world(body)


def test_containers_cannot_reach_the_nodes_own_addresses(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        web, _, _ = await world.two_deployments()
        for address in (world.node4, world.node6):
            before = world.counter("to_node_refused")
            assert await world.refused(web.netns, world.node, address)
            assert world.counter("to_node_refused") > before

    in_world(body)


def test_the_node_reaches_its_containers(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        web, _, _ = await world.two_deployments()
        assert await world.connect(world.node, web.netns, web.address4) == world.node4
        assert await world.connect(world.node, web.netns, web.address6) == world.node6

    in_world(body)


def test_containers_reach_the_outside_with_the_nodes_address(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        web, _, _ = await world.two_deployments()
        assert await world.connect(web.netns, world.outside, world.outside4) == world.node4
        assert await world.connect(web.netns, world.outside, world.outside6) == world.node6

    in_world(body)


def test_an_offline_container_reaches_nothing_and_answers_the_node(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        web, api, _ = await world.two_deployments()
        first, *others = world.policy.containers
        policy = msgspec.structs.replace(
            world.policy, containers=(msgspec.structs.replace(first, is_offline=True), *others)
        )
        await world.network.apply_policy(lambda: policy)
        for target, address in (
            *((world.outside, address) for address in (world.outside4, world.outside6)),
            *((world.node, address) for address in (world.vip4, world.vip6, world.node4)),
            (api.netns, api.address4),
        ):
            before = await world.network.count_offline_packets()
            assert await world.refused(web.netns, target, address)
            assert await world.network.count_offline_packets() > before
        assert await world.connect(world.node, web.netns, web.address4)
        assert await world.network.reconcile() == []

    in_world(body)


def test_the_outside_reaches_neither_containers_nor_virtual_addresses(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        web, _, _ = await world.two_deployments()
        for target, address in (
            (web.netns, web.address4),
            (web.netns, web.address6),
            (world.node, world.vip4),
            (world.node, world.vip6),
        ):
            before = world.counter("from_outside_refused")
            assert await world.refused(world.outside, target, address)
            assert world.counter("from_outside_refused") > before
        # proves that the route itself works
        assert await world.connect(world.outside, world.node, world.node4) == world.outside4

    in_world(body)


def test_packets_with_a_forged_source_are_dropped(in_world: InWorld) -> None:
    """A container of another deployment sends with the address of an allowed one."""

    async def body(world: Any) -> None:
        web, api, other = await world.two_deployments()
        for honest, target in ((web.address4, api.address4), (web.address6, api.address6)):
            flags = ("nodad",) if ":" in honest else ()
            world.ip(other.netns, "address", "add", honest, "dev", "eth0", *flags)
            receiver = world.open_socket(api.netns, target, socket.SOCK_DGRAM, 7000)
            before = world.counter("spoofed")
            # packets on one node arrive in this order
            for place, text in ((other.netns, b"forged"), (web.netns, b"honest")):
                sender = world.open_socket(place, honest, socket.SOCK_DGRAM, 0)
                sender.sendto(text, (target, 7000))
                sender.close()
            async with asyncio.timeout(DEADLINE_S):
                data, _ = await asyncio.get_running_loop().sock_recvfrom(receiver, 100)
            receiver.close()
            assert data == b"honest"
            assert world.counter("spoofed") > before

    in_world(body)


def test_packets_to_unused_overlay_addresses_are_not_sent_outside(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        web, _, _ = await world.two_deployments()
        for address in ("10.200.77.1", "fd7a:6c61:7965:77::1"):
            before = world.counter("to_overlay_refused")
            assert await world.refused(web.netns, world.outside, address)
            assert world.counter("to_overlay_refused") > before

    in_world(body)


def test_a_container_without_a_policy_reaches_only_the_outside(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        await world.two_deployments()
        new = await world.network.attach("zl-new")
        assert await world.refused(new.netns, world.node, world.vip4)
        assert await world.connect(new.netns, world.outside, world.outside4) == world.node4

    in_world(body)


def test_an_outdated_policy_grants_nothing_to_the_next_owner_of_an_address(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        world.config = type(world.config)(reuse_after_s=0.0, container_prefix4="10.200.1.0/29")
        world.network.close()
        world.start()
        web, api, _ = await world.two_deployments()
        await world.network.detach(api.id)
        owners = [await world.network.attach(f"zl-next{place}") for place in range(3)]
        heir = next(owner for owner in owners if owner.address4 == api.address4)
        await world.network.apply_policy(lambda: world.policy)  # the policy still assigns the address to shop/api
        assert await world.refused(web.netns, heir.netns, heir.address4)

    in_world(body)


def test_connections_of_a_detached_container_are_removed_from_conntrack(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        web, _, other = await world.two_deployments()
        for address in (world.outside4, world.outside6):
            await world.connect(web.netns, world.outside, address)
            await world.connect(other.netns, world.outside, address)
        await world.network.detach(web.id)
        text = world.read("/proc/self/net/nf_conntrack")
        for gone, kept in ((web.address4, other.address4), (web.address6, other.address6)):
            assert f"src={ip_address(kept).exploded} " in text
            assert f"src={ip_address(gone).exploded} " not in text

    in_world(body)


def test_a_link_is_raised_only_after_its_isolation_is_loaded(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        await world.network.prepare()
        seen: list[tuple[str, bool]] = []
        apply = world.network._isolation._table.apply

        async def watched(wanted: Any) -> None:
            await apply(wanted)
            for line in world.ip(None, "-o", "link").splitlines():
                name = line.split()[1].split("@")[0]
                if name.startswith("zlv"):
                    seen.append((name, ",UP" in line))

        world.network._isolation._table.apply = watched
        attachment = await world.network.attach("zl-web")
        assert seen == [(attachment.host_link, False)]

    in_world(body)


def _with_networks(container: Any, *networks: str) -> Any:
    return type(container)(id=container.id, address4=container.address4, address6=container.address6, networks=networks)


def _with_containers(policy: Any, containers: list[Any]) -> Any:
    return type(policy)(containers=tuple(containers), services=policy.services)
