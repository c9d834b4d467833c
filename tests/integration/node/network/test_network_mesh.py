"""Nodes that reach each other through the encrypted mesh, with the WireGuard implementation of this machine."""

import asyncio
import contextlib
import os
import signal
import socket
import subprocess
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
from rig.node.mesh_nodes import BRIDGE, PORT, MeshNode, cluster_of, end_daemons, ip, run
from rig.waiting import DEADLINE_S

from zlayer.base.aio import supervise
from zlayer.base.clock import SteadyClock
from zlayer.cli.doctor.machine import Finding
from zlayer.cli.doctor.mesh_checks import mesh_findings
from zlayer.config import LoopLimits
from zlayer.errors import NetworkError
from zlayer.model.network import Attachment, Policy, PolicyContainer
from zlayer.node.network.linux import namespace

InWorld = Callable[[Callable[[Any], Awaitable[None]]], None]

pytestmark = pytest.mark.root


@pytest.fixture(autouse=True)
def _tidy() -> Iterator[None]:
    yield
    end_daemons()


def test_nodes_reach_each_other_and_only_wireguard_packets_are_sent(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        async with cluster_of(3) as nodes:
            capture = _capture("not arp and not icmp6 and not ether multicast")
            for node in nodes:
                assert await node.join(nodes) == (), "a second look found something to do"
                for other in nodes:
                    if other is not node:
                        assert await world.connect(node.place, other.place, other.own4) == node.own4
                        assert await world.connect(node.place, other.place, other.own6) == node.own6
            frames = _frames(capture)
            assert len(frames) > 12
            assert [frame for frame in frames if f".{PORT}: UDP" not in frame] == []

    in_world(body)


def test_only_containers_with_a_common_network_connect_across_nodes(in_world: InWorld) -> None:
    """service, deployment, host, outside × tcp, udp, icmp × IPv4, IPv6, to a container on the same node and on another
    one."""

    async def body(world: Any) -> None:
        async with cluster_of(2) as nodes:
            near, far = nodes
            web, api, other = [await near.attach(f"near-{name}") for name in ("web", "api", "other")]
            target, local = await far.attach("far-api"), await near.attach("near-target")
            both = Policy(
                containers=(
                    _member(web, "service:shop/web", "global:shop"),
                    _member(api, "service:shop/api"),
                    _member(other, "service:other/web", "global:other"),
                    _member(target, "service:shop/api", "global:shop"),
                    _member(local, "service:shop/api", "global:shop"),
                )
            )
            for node in nodes:
                await node.do(lambda node=node: node.network.apply_policy(lambda: both))
            sources = {
                "service": (api.netns, True),
                "deployment": (web.netns, True),
                "host": (near.place, True),
                "stranger": (other.netns, False),
                "outside": (None, False),
            }
            for node, end in ((near, local), (far, target)):  # routes that an attacker would add
                ip("route", "add", end.address4, "via", node.underlay4)
                ip("-6", "route", "add", end.address6, "via", node.underlay6)
            asked = {
                (name, kind, place, address): _reaches(source, end.netns, kind, address)
                for name, (source, _) in sources.items()
                for place, end in (("here", local), ("there", target))
                for kind in ("tcp", "udp", "icmp")
                for address in (end.address4, end.address6)
            }
            found = dict(zip(asked, await asyncio.gather(*asked.values()), strict=True))
            wrong = {what: reached for what, reached in found.items() if reached != sources[what[0]][1]}
            assert wrong == {}
            assert len(found) == 5 * 2 * 3 * 2

    in_world(body)


def test_a_policy_that_only_one_node_has_grants_no_access(in_world: InWorld) -> None:
    """A node with an outdated policy, or one that an attacker controls, does not open the containers of other nodes."""

    async def body(world: Any) -> None:
        async with cluster_of(2) as (near, far):
            web, api = await near.attach("web"), await far.attach("api")
            policy = Policy(containers=(_member(web, "global:shop"), _member(api, "global:shop")))
            await near.do(lambda: near.network.apply_policy(lambda: policy))
            assert not await _reaches(web.netns, api.netns, "tcp", api.address4)
            await far.do(lambda: far.network.apply_policy(lambda: policy))
            assert await _reaches(web.netns, api.netns, "tcp", api.address4)
            for address in (api.address4, api.address6):
                assert await _carries(web.netns, api.netns, address, 3 << 20), "its packets do not fit encrypted"

    in_world(body)


def test_a_killed_wireguard_go_or_a_deleted_link_is_restored_at_once(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        async with cluster_of(2) as (one, other):
            daemon = _daemon_of(one)
            if daemon is None:
                return  # WireGuard in the kernel has no process
            async with asyncio.TaskGroup() as group:
                turning = group.create_task(one.do(lambda: _turns(one)))
                await world.connect(one.place, other.place, other.own4)
                before = _routes(one)
                os.kill(daemon, signal.SIGKILL)
                assert _routes(one) == before
                assert await world.connect(one.place, other.place, other.own4) == one.own4
                assert _daemon_of(one) not in (None, daemon)
                namespace.run_inside(one.place, lambda: ip("link", "delete", one.config.mesh_link))
                async with asyncio.timeout(DEADLINE_S):
                    while not await _reaches(one.place, other.place, "tcp", other.own4):  # noqa: ASYNC110 (it is told)
                        await asyncio.sleep(0.01)
                assert "persist on" in namespace.run_inside(
                    one.place, lambda: ip("-d", "link", "show", one.config.mesh_link)
                )
                turning.cancel()

    in_world(body)


@pytest.mark.long
def test_an_idle_mesh_recovers_from_a_killed_wireguard_go(in_world: InWorld) -> None:
    """For some milliseconds, the dying wireguard-go still accepts connections."""

    async def body(world: Any) -> None:
        async with cluster_of(2) as (one, other), asyncio.TaskGroup() as group:
            turning = group.create_task(one.do(lambda: _turns(one)))
            for _ in range(5 if _daemon_of(one) is not None else 0):
                await world.connect(one.place, other.place, other.own4)
                async with asyncio.timeout(DEADLINE_S):
                    while one.mesh._pause_s < one.config.repair_every_s:  # noqa: ASYNC110 (no event tells of it)
                        await asyncio.sleep(0.05)
                daemon = _daemon_of(one)
                assert daemon is not None
                os.kill(daemon, signal.SIGKILL)
                async with asyncio.timeout(DEADLINE_S):
                    while _daemon_of(one) in (None, daemon):  # noqa: ASYNC110 (no event tells of it)
                        await asyncio.sleep(0.05)
            turning.cancel()

    in_world(body)


def test_a_failed_repair_is_repeated_before_the_regular_check(in_world: InWorld) -> None:
    """The repair fails if wireguard-go exits during it."""

    def fail(_: object) -> None:
        raise NetworkError("wireguard-go does not answer")

    async def body(_: Any) -> None:
        async with cluster_of(2) as (one, _other):
            one.mesh._pause_s, one.mesh._repair_now = one.config.repair_every_s, fail
            one.mesh._woken.notify()
            async with asyncio.timeout(DEADLINE_S):
                for _ in range(5):  # more turns than changes of the link can cause
                    with pytest.raises(NetworkError):
                        await one.do(one.mesh.turn)

    in_world(body)


def test_a_new_control_process_repairs_the_mesh_before_a_server_answers(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        async with cluster_of(2) as (one, other):
            await one.stop()
            assert await world.connect(one.place, other.place, other.own4) == one.own4, "it ended with its process"
            namespace.run_inside(one.place, lambda: ip("link", "delete", one.config.mesh_link))
            await one.start()  # `prepare` must recognize the mesh's routes as its own
            await one.do(one.mesh.turn)
            assert await world.connect(one.place, other.place, other.own4) == one.own4

    in_world(body)


def test_without_the_mesh_link_no_packet_is_sent_unencrypted(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        async with cluster_of(2) as (one, other):
            target = await other.attach("web")
            capture = _capture("net 10.200.0.0/16 or net fd7a:6c61:7965::/48")
            namespace.run_inside(one.place, lambda: ip("link", "delete", one.config.mesh_link))
            for address in (other.own4, other.own6, target.address4, target.address6):
                for kind in ("tcp", "udp", "icmp"):
                    assert not await _reaches(one.place, other.place, kind, address, 0.3)
            assert _frames(capture) == []

    in_world(body)


def test_a_removed_node_disappears_from_link_and_routes(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        async with cluster_of(3) as nodes:
            first = nodes[0]
            await first.join(nodes[:2])
            assert "10.200.3.0/24" not in _routes(first)
            assert "10.200.2.0/24" in _routes(first)
            twin = msgspec.structs.replace(nodes[1].as_peer(), public_key=nodes[2].mesh.public_key())
            assert await first.do(lambda: first.mesh.apply([nodes[1].as_peer(), twin])) == ()
            assert await world.connect(first.place, nodes[1].place, nodes[1].own6) == first.own6

    in_world(body)


def test_large_responses_pass_a_smaller_link_that_sends_no_icmp_errors(in_world: InWorld) -> None:
    def sizes(node: MeshNode) -> dict[str, int]:
        """Return the `mtu` of the routes to other nodes; 0 if a route has none."""
        lines = [line.split() for line in _routes(node).splitlines() if line.startswith("10.200.")]
        return {words[0]: int(words[words.index("mtu") + 1]) if "mtu" in words else 0 for words in lines}

    async def body(world: Any) -> None:
        async with cluster_of(3) as (one, other, third):
            for node in (other, third):
                assert await world.connect(one.place, node.place, node.own4)
            ip("link", "set", "port2", "mtu", "1380")  # a bridge drops larger packets without an ICMP error
            for node in (one, other):
                await node.do(node.mesh.measure)
                await node.do(node.mesh.turn)
            found = sizes(one)
            assert 1200 <= found["10.200.2.0/24"] <= 1312
            assert found["10.200.3.0/24"] == 0
            for near, far in ((one, other), (other, one)):
                for address in (far.own4, far.own6):
                    assert await _carries(near.place, far.place, address, 1 << 20)
            await one.stop()
            await one.start()
            await one.join([other])
            assert sizes(one) == {"10.200.2.0/24": found["10.200.2.0/24"]}, "a new process forgot it"
            ip("link", "set", "port2", "mtu", "1500")
            await one.do(one.mesh.measure)
            await one.do(one.mesh.turn)
            assert sizes(one) == {"10.200.2.0/24": 0}

    in_world(body)


def test_nodes_behind_nat_find_each_other_through_a_server(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        async with cluster_of(3, hidden=(2, 3)) as nodes:
            server, one, other = nodes
            for node in (one, other):
                assert await world.connect(node.place, server.place, server.own4) == node.own4
            assert not await _reaches(one.place, other.place, "tcp", other.own4, 0.5)
            assert await server.join(nodes) == ()
            heard = await server.do(server.mesh.wait_for_endpoints)
            assert heard == {node.name: f"{node.outside4}:{PORT}" for node in (one, other)}
            async with asyncio.TaskGroup() as group:
                turning = [group.create_task(node.do(lambda node=node: _turns(node))) for node in (one, other)]
                for node in (one, other):
                    await node.join(nodes, heard_at=heard)
                assert await world.connect(one.place, other.place, other.own4) == one.own4
                for task in turning:
                    task.cancel()

    in_world(body)


def test_doctor_names_silent_nodes_and_closed_firewalls(in_world: InWorld) -> None:
    def told(node: MeshNode) -> dict[str, Finding]:
        return namespace.run_inside(
            node.place, lambda: {finding.name: finding for finding in mesh_findings(node.paths)}
        )

    async def body(world: Any) -> None:
        async with cluster_of(2) as (one, _):
            assert [finding for finding in told(one).values() if not finding.is_good] == []
            closed = "table ip filter { chain INPUT { type filter hook input priority 0; policy drop;\n}\n}"
            namespace.run_inside(one.place, lambda: run("nft", closed))
            found = told(one)
            assert "no answer from node-2" in found["other nodes"].found
            assert "ip filter INPUT" in found["other firewalls"].found
            assert f"ufw allow {PORT}/udp" in found["other firewalls"].fix
            opened = f"add rule ip filter INPUT udp dport {PORT} accept; add rule ip filter INPUT iifname zlm* accept"
            namespace.run_inside(one.place, lambda: run("nft", opened))
            assert [finding for finding in told(one).values() if not finding.is_good] == []

    in_world(body)


def _member(attachment: Attachment, *networks: str) -> PolicyContainer:
    return PolicyContainer(
        id=attachment.id, address4=attachment.address4, address6=attachment.address6, networks=networks
    )


async def _turns(node: MeshNode) -> None:
    """Run the mesh's loop as a control process does."""
    await supervise("mesh", node.mesh.turn, SteadyClock(), LoopLimits())


def _daemon_of(node: MeshNode) -> int | None:
    """Return the pid of the node's wireguard-go, or None if the kernel implements WireGuard."""
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):
            if path.read_bytes().split(b"\0")[1:2] == [node.config.mesh_link.encode()]:
                return int(path.parent.name)
    return None


def _routes(node: MeshNode) -> str:
    return namespace.run_inside(
        node.place, lambda: ip("route", "show", "proto", "99") + ip("-6", "route", "show", "proto", "99")
    ).replace(" linkdown", "")


def _capture(what: str) -> subprocess.Popen[str]:
    """Start tcpdump on the network between the nodes."""
    # without --immediate-mode, packets appear a second later
    command = ["tcpdump", "-i", BRIDGE, "-nlU", "--immediate-mode", what]
    found = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    assert found.stderr is not None
    while "listening on" not in (line := found.stderr.readline()):
        assert line, "tcpdump ended"
    return found


def _frames(capture: subprocess.Popen[str]) -> list[str]:
    capture.send_signal(signal.SIGINT)
    return [line for line in capture.communicate(timeout=DEADLINE_S)[0].splitlines() if line]


async def _reaches(source: Path | None, target: Path, kind: str, address: str, within_s: float = 2.0) -> bool:
    """Return whether an answer arrives."""
    loop = asyncio.get_running_loop()
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    types = {"tcp": (socket.SOCK_STREAM, 0), "udp": (socket.SOCK_DGRAM, 0)}
    types["icmp"] = (socket.SOCK_RAW, socket.IPPROTO_ICMPV6 if ":" in address else socket.IPPROTO_ICMP)

    def make(kind: str) -> socket.socket:
        found = socket.socket(family, *types[kind])
        found.setblocking(False)
        return found

    server = namespace.run_inside(target, lambda: make("udp" if kind == "icmp" else kind))
    client = make(kind) if source is None else namespace.run_inside(source, lambda: make(kind))
    with server, client:
        try:
            async with asyncio.timeout(within_s):
                if kind == "icmp":
                    await loop.sock_sendto(client, _echo(address), (address, 0))
                    while (await loop.sock_recv(client, 256))[-8:] != _ECHOED:
                        pass
                    return True
                server.bind((address, 0))
                if kind == "tcp":
                    server.listen()
                    await loop.sock_connect(client, server.getsockname())
                    return True
                await loop.sock_sendto(client, b"question", server.getsockname())
                _, asker = await loop.sock_recvfrom(server, 16)
                await loop.sock_sendto(server, b"answer", asker)
                return await loop.sock_recv(client, 16) == b"answer"
        except (TimeoutError, OSError):
            return False


async def _carries(source: Path, target: Path, address: str, count: int) -> bool:
    """Return whether `count` bytes arrive in packets of the size of the containers' links."""
    loop = asyncio.get_running_loop()
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    server, client = (namespace.run_inside(place, lambda: socket.socket(family)) for place in (target, source))
    with server, client:
        for one in (server, client):
            one.setblocking(False)
        server.bind((address, 0))
        server.listen()
        async with asyncio.timeout(DEADLINE_S):
            await loop.sock_connect(client, server.getsockname())
            accepted, _ = await loop.sock_accept(server)
            with accepted:
                sending = asyncio.ensure_future(loop.sock_sendall(client, bytes(count)))
                got = 0
                while got < count:
                    got += len(await loop.sock_recv(accepted, 1 << 16))
                await sending
        return got == count


_ECHOED = b"are you?"


def _echo(address: str) -> bytes:
    """Return an echo request (RFC 792, RFC 4443). The kernel computes the checksum of ICMPv6."""
    kind = 128 if ":" in address else 8
    packet = bytes([kind, 0, 0, 0, 0, 1, 0, 1]) + _ECHOED
    total = sum(int.from_bytes(packet[at : at + 2], "big") for at in range(0, len(packet), 2))
    total = (total & 0xFFFF) + (total >> 16)
    return packet[:2] + (~total & 0xFFFF).to_bytes(2, "big") + packet[4:]
