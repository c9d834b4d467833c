"""Attaching and detaching containers, repairing the network, and restoring the machine's original state."""

import asyncio
import contextlib
import os
import resource
import shutil
import signal
import socket
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest
from rig.waiting import DEADLINE_S

from zlayer.errors import AddressesExhaustedError, InvalidError, PrefixOverlapError, ProcessFailedError
from zlayer.node.network.firewall import nft, ruleset_core
from zlayer.node.network.plan_core import SetSysctl

InWorld = Callable[[Callable[[Any], Awaitable[None]]], None]

pytestmark = pytest.mark.root

# Kills itself by SIGKILL before its Nth step: writing a file, creating or entering a namespace, a netlink list, or an
# nft transaction. Prints "done" if it needs fewer steps.
KILLED_AT_STEP = """
import asyncio, os, signal, sys
from pathlib import Path
from zlayer import process
from zlayer.base.clock import SteadyClock
from zlayer.config import NetworkConfig
from zlayer.node.network import NodeNetwork
from zlayer.node.network.addressing import address_file
from zlayer.node.network.firewall import nft, ruleset_core
from zlayer.node.network.linux import conntrack, namespace
from zlayer.node.network.linux.netlink_socket import NetlinkSocket
from zlayer.base.paths import Paths

left = int(sys.argv[2])
counting = False

def counted(function):
    def wrapped(*arguments, **options):
        global left
        if counting:
            if left == 0:
                os.kill(os.getpid(), signal.SIGKILL)
            left -= 1
        return function(*arguments, **options)
    return wrapped

address_file.save = counted(address_file.save)
namespace.create = counted(namespace.create)
namespace.prepare_namespace = counted(namespace.prepare_namespace)
namespace.run_inside = counted(namespace.run_inside)
namespace.remove = counted(namespace.remove)
conntrack.delete_entries = counted(conntrack.delete_entries)
process.run = counted(process.run)
nft.load = counted(nft.load)
NetlinkSocket.apply = counted(NetlinkSocket.apply)

async def main():
    global counting
    paths = Paths(Path("/run/data"), Path("/run/zt"), Path("/run/etc"))
    network = NodeNetwork(NetworkConfig(), sys.argv[1], paths, SteadyClock())
    await network.prepare()
    if sys.argv[3] == "detach":
        await network.attach("zl-web")
    counting = True
    if sys.argv[3] == "attach":
        await network.reserve("zl-web")
    await (network.attach if sys.argv[3] == "attach" else network.detach)("zl-web")
    print("done")

asyncio.run(main())
"""


def test_a_second_attach_returns_the_same_and_changes_nothing(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        first = (await world.two_deployments())[0]
        before = world.snapshot()
        assert await world.network.attach(first.id) == first
        assert world.snapshot() == before
        assert first in await world.network.attachments()

    in_world(body)


def test_a_new_namespace_allows_unprivileged_ports_below_1024(in_world: InWorld) -> None:
    """ip_local_port_range can include such ports only then, and runc sets sysctls in any order."""

    async def body(world: Any) -> None:
        await world.network.prepare()
        web = await world.network.attach("zl-web")
        start = "/proc/sys/net/ipv4/ip_unprivileged_port_start"
        assert world.run("nsenter", f"--net={web.netns}", "cat", start).strip() == "0"

    in_world(body)


def test_attach_repairs_deleted_links_and_routes(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        web, api, _ = await world.two_deployments()
        for place, *damage in (
            (None, "link", "delete", web.host_link),
            (None, "link", "set", web.host_link, "down"),
            (None, "route", "delete", web.address4),
            (None, "-6", "neigh", "delete", web.address6, "dev", web.host_link),
            (web.netns, "link", "set", "eth0", "down"),
        ):
            world.ip(place, *damage)
            assert await world.network.attach(web.id) == web
            assert await world.connect(api.netns, web.netns, web.address4) == api.address4
            assert await world.connect(api.netns, web.netns, web.address6) == api.address6

    in_world(body)


def test_reconcile_repairs_everything_in_one_pass(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        web, api, other = await world.two_deployments()
        assert await world.network.reconcile() == []
        world.ip(None, "link", "delete", web.host_link)
        world.ip(None, "route", "delete", api.address4)
        world.ip(None, "route", "delete", "local", "10.200.240.0/20", "table", "local")
        world.ip(None, "route", "add", "10.200.1.200/32", "dev", other.host_link, "proto", "99")
        world.write("/proc/sys/net/ipv4/ip_forward", "0")
        names = {type(operation).__name__ for operation in await world.network.reconcile()}
        assert names >= {"CreatePair", "ConfigureInside", "RaiseLink", "AddRoute", "AddLocalRoute", "DeleteRoute"}
        assert "SetSysctl" in names
        assert await world.network.reconcile() == []
        assert await world.connect(web.netns, api.netns, api.address4) == web.address4
        assert await world.connect(web.netns, world.node, world.vip4) == web.address4

    in_world(body)


def test_a_flushed_ruleset_is_restored(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        web, api, other = await world.two_deployments()
        before = world.snapshot()["nftables"]
        await _run("nft", "flush", "ruleset")
        names = [type(operation).__name__ for operation in await world.network.reconcile()]
        assert names == ["LoadTable"]
        assert await world.network.reconcile() == []
        assert world.snapshot()["nftables"] == before
        assert await world.refused(other.netns, web.netns, web.address4)
        assert await world.connect(api.netns, web.netns, web.address4) == api.address4

    in_world(body)


def test_unchanged_tables_are_not_read_again(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        await world.two_deployments()
        assert await world.network.reconcile() == []
        path = os.environ["PATH"]
        os.environ["PATH"] = "/nowhere"  # without `nft`, any read would fail
        assert await world.network.reconcile() == []
        os.environ["PATH"] = path
        await _run("nft", "delete", "table", "inet", world.instance)
        assert [type(operation).__name__ for operation in await world.network.reconcile()] == ["LoadTable"]

    in_world(body)


def test_a_table_is_read_again_only_after_changes_by_other_programs(
    in_world: InWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    reads: list[bytes] = []
    read_listing = ruleset_core.read_listing
    monkeypatch.setattr(ruleset_core, "read_listing", lambda text: reads.append(text) or read_listing(text))

    async def body(world: Any) -> None:
        await world.two_deployments()
        assert await world.network.reconcile() == []
        reads.clear()
        await world.network.apply_policy(lambda: msgspec.structs.replace(world.policy, containers=()))
        assert await world.network.reconcile() == []
        assert not reads
        await _run("nft", "flush", "set", "inet", world.instance, "local4")
        await world.network.apply_policy(lambda: world.policy)
        assert [type(operation).__name__ for operation in await world.network.reconcile()] == ["ChangeElements"]
        assert reads

    in_world(body)


def test_a_deleted_rule_or_set_element_is_restored(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        web, _, other = await world.two_deployments()
        await _run("nft", "flush", "chain", "inet", world.instance, "through")
        assert [type(operation).__name__ for operation in await world.network.reconcile()] == ["LoadTable"]
        await _run("nft", "flush", "set", "inet", world.instance, "local4")
        assert [type(operation).__name__ for operation in await world.network.reconcile()] == ["ChangeElements"]
        assert await world.refused(other.netns, web.netns, web.address4)

    in_world(body)


def test_attach_loads_a_flushed_table_again(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        web, _, other = await world.two_deployments()
        await _run("nft", "flush", "ruleset")
        await world.network.attach("zl-new")
        assert await world.refused(other.netns, web.netns, web.address4)

    in_world(body)


def test_a_new_process_continues_with_policy_and_addresses(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        web, api, other = await world.two_deployments()
        world.network.close()
        await _run("nft", "flush", "ruleset")
        network = world.start()
        await network.prepare()
        assert await network.reconcile() == []
        assert set(await network.attachments()) == {web, api, other}
        assert await world.connect(web.netns, api.netns, api.address4) == web.address4
        assert await world.refused(other.netns, api.netns, api.address4)

    in_world(body)


def test_a_lost_address_file_is_rebuilt_from_the_kernels_state(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        held = set(await world.two_deployments())
        world.network.close()
        (world.paths.agent / "addresses.json").unlink()
        network = world.start()
        assert set(await network.attachments()) == held
        new = await network.attach("zl-new")
        assert new.address4 not in {attachment.address4 for attachment in held}

    in_world(body)


def test_remove_all_restores_the_machines_original_state(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        before = world.snapshot()
        await world.two_deployments()
        assert world.snapshot() != before
        await world.network.remove_all()
        assert world.snapshot() == before

    in_world(body)


def test_remove_all_removes_what_a_former_process_created(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        before = world.snapshot()
        await world.two_deployments()
        world.network.close()
        await world.start().remove_all()
        assert world.snapshot() == before

    in_world(body)


def test_forwarding_that_was_enabled_before_stays_enabled(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        for name in ("ipv4/ip_forward", "ipv6/conf/all/forwarding"):
            world.write(f"/proc/sys/net/{name}", "1")
        before = world.snapshot()
        await world.two_deployments()
        await world.network.remove_all()
        assert world.snapshot() == before

    in_world(body)


def test_a_default_route_from_a_router_advertisement_survives(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        world.ip(None, "-6", "route", "delete", "default")
        world.ip(None, "link", "set", "eth0", "down")
        world.ip(None, "link", "set", "eth0", "up")
        before = world.read("/proc/sys/net/ipv6/conf/eth0/accept_ra")
        await _advertise_router(world)
        await world.network.prepare()
        assert "proto ra" in world.ip(None, "-6", "route", "show", "default")
        await world.network.remove_all()
        assert world.read("/proc/sys/net/ipv6/conf/eth0/accept_ra") == before
        assert "proto ra" in world.ip(None, "-6", "route", "show", "default")

    in_world(body)


def test_a_router_that_starts_after_the_node_provides_a_default_route(in_world: InWorld) -> None:
    """On an existing link and on one that is added later. Advertisements from a container are ignored."""

    async def body(world: Any) -> None:
        world.ip(None, "-6", "route", "delete", "default")
        before = world.snapshot()
        web, _, _ = await world.two_deployments()
        await _advertise_router(world)
        world.ip(None, "link", "add", "eth1", "type", "veth", "peer", "name", "eth2")
        assert world.read("/proc/sys/net/ipv6/conf/eth1/accept_ra") == "2\n"
        assert world.read(f"/proc/sys/net/ipv6/conf/{web.host_link}/accept_ra") == "0\n"
        world.ip(None, "link", "delete", "eth1")
        world.ip(None, "-6", "route", "delete", "default")
        assert await world.network.reconcile() == []
        await world.network.remove_all()
        assert world.snapshot() == before

    in_world(body)


def test_a_damaged_sysctl_record_does_not_prevent_a_start(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        await world.network.prepare()
        world.write(str(world.paths.network / "sysctls.json"), "{")
        world.network.close()
        await world.start().prepare()

    in_world(body)


def test_disabled_icmp_redirects_stay_disabled(in_world: InWorld) -> None:
    """Linux accepts ICMP redirects again when forwarding is switched off."""

    async def body(world: Any) -> None:
        world.write("/proc/sys/net/ipv4/conf/all/accept_redirects", "0")
        await world.network.prepare()
        await world.network.remove_all()
        assert world.read("/proc/sys/net/ipv4/conf/all/accept_redirects") == "0\n"

    in_world(body)


@pytest.mark.parametrize("name", ["ipv4/ip_forward", "ipv4/conf/eth0/forwarding", "ipv6/conf/all/forwarding"])
def test_forwarding_disabled_by_another_program_is_repaired(in_world: InWorld, name: str) -> None:
    async def body(world: Any) -> None:
        web, _, _ = await world.two_deployments()
        heard = asyncio.Event()
        with world.network.disturbances(heard.set):
            world.write(f"/proc/sys/net/{name}", "0")
            await asyncio.wait_for(heard.wait(), DEADLINE_S)
        assert await world.network.reconcile() == [SetSysctl(name, "1")]
        for address in (world.outside4, world.outside6):
            await world.connect(web.netns, world.outside, address)
        assert await world.network.reconcile() == []

    in_world(body)


def test_a_prefix_that_the_host_routes_is_refused_with_both_names(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        world.ip(None, "route", "add", "10.200.7.0/24", "dev", "eth0")
        before = world.snapshot()
        with pytest.raises(
            PrefixOverlapError, match=r"--address-range 10\.200\.0\.0/16 .* 10\.200\.7\.0/24 dev eth0"
        ) as refused:
            await world.network.check()
        assert refused.value.fix == "zlayer serve --address-range 172.29.0.0/16, or remove the route"
        assert world.snapshot() == before

    in_world(body)


def test_a_route_that_takes_addresses_of_containers_is_reported_while_it_exists(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        world.ip(None, "route", "add", "10.0.0.0/8", "dev", "eth0")  # the node's own routes are narrower, and win
        await world.network.check()
        await world.network.prepare()
        assert world.network.route_problem == ""
        for route in (("10.200.7.0/24", "dev", "eth0"), ("10.128.0.0/9", "dev", "eth0", "table", "52")):
            world.ip(None, "route", "add", *route)
            await world.network.prepare()
            assert f"{route[0]} dev eth0" in world.network.route_problem
            world.ip(None, "route", "del", *route)
            await world.network.reconcile()
            assert world.network.route_problem == ""

    in_world(body)


def test_two_instances_in_one_namespace_do_not_affect_each_other(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        before = world.snapshot()
        own = await world.two_deployments()
        second = world.second_instance()
        await second.prepare()
        await second.attach("zl-web")
        assert await second.reconcile() == []
        await second.remove_all()
        second.close()
        assert await world.network.reconcile() == []
        assert await world.connect(own[0].netns, own[1].netns, own[1].address4) == own[0].address4
        await world.network.remove_all()
        assert world.snapshot() == before

    in_world(body)


def test_detach_leaves_nothing_and_accepts_an_unknown_container(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        await world.network.prepare()
        await world.network.attach("zl-stays")
        before = _kernel(world)
        await world.network.attach("zl-web")
        await world.network.detach("zl-web")
        await world.network.detach("zl-web")
        await world.network.detach("zl-never-seen")
        assert _kernel(world) == before

    in_world(body)


def test_a_failed_attach_leaves_nothing(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        await world.network.prepare()
        before = _kernel(world)
        loads = nft.load

        async def refusing(text: str, *, timeout_s: float) -> None:
            if "add element" in text:
                raise ProcessFailedError("nftables refused a change", why="no more elements")
            await loads(text, timeout_s=timeout_s)

        nft.load = refusing  # safe, because each test has its own process
        try:
            with pytest.raises(ProcessFailedError, match="no more elements"):
                await world.network.attach("zl-web")
            with pytest.raises(ProcessFailedError, match="no more elements"):
                await world.network.reserve("zl-web")
                await world.network.attach("zl-web")
            await world.network.detach("zl-web")  # a reservation stays until its owner releases it
        finally:
            nft.load = loads
        assert await world.network.attachments() == ()
        assert _kernel(world) == before
        assert await world.network.reconcile() == []

    in_world(body)


def test_attaching_a_reserved_network_gives_the_same_result(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        await world.network.prepare()
        before = _kernel(world)
        reserved = await world.network.reserve("zl-web")
        assert await world.network.reserve("zl-web") == reserved
        assert await world.network.attach("zl-web") == reserved
        assert await world.network.reconcile() == []
        assert await world.connect(reserved.netns, world.outside, world.outside4) == world.node4
        await world.network.detach("zl-web")
        await world.network.reserve("zl-web")
        assert await world.network.reconcile() == []  # reconcile completes a reservation without reporting a repair
        await world.network.attach("zl-web")
        await world.network.detach("zl-web")
        assert _kernel(world) == before

    in_world(body)


@pytest.mark.parametrize("has_library", [True, False])
def test_a_refused_nftables_change_reports_the_reason(in_world: InWorld, has_library: bool) -> None:
    async def body(world: Any) -> None:
        if not has_library:
            nft.LIBRARY = "libnothing.so"  # safe, because each test has its own process
        await nft.load("add table inet zt\n", timeout_s=20)
        with pytest.raises(ProcessFailedError, match="syntax error"):
            await nft.load("add nonsense\n", timeout_s=20)
        await nft.load("delete table inet zt\n", timeout_s=20)

    in_world(body)


def test_rules_load_in_a_process_with_thousands_of_open_files(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, 4096), hard))
        held = [os.open(os.devnull, os.O_RDONLY) for _ in range(2000)]
        await nft.load("add table inet zt\n", timeout_s=20)
        await nft.load("delete table inet zt\n", timeout_s=20)
        assert held[-1] > 1024

    in_world(body)


def test_a_cancelled_attach_leaves_nothing(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        await world.network.prepare()
        before = _kernel(world)
        for turns in range(0, 60, 3):  # cancelled after an increasing number of loop turns
            task = asyncio.create_task(world.network.attach("zl-web"))
            for _ in range(turns):
                await asyncio.sleep(0)
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await task
                await world.network.detach("zl-web")  # the attach had finished before the cancellation
            assert _kernel(world) == before, turns
        assert await world.network.reconcile() == []

    in_world(body)


@pytest.mark.parametrize("verb", ["attach", "detach"])
@pytest.mark.long
def test_the_next_process_repairs_the_state_after_a_kill_at_any_step(in_world: InWorld, verb: str) -> None:
    async def body(world: Any) -> None:
        await world.network.prepare()
        before = _kernel(world)
        steps = 0
        for steps in range(40):
            ended = await asyncio.to_thread(world.script, KILLED_AT_STEP, world.instance, str(steps), verb)
            assert ended.returncode in (0, -signal.SIGKILL), ended.stderr
            network = world.start()
            await network.prepare()
            await network.reconcile()
            assert await network.reconcile() == [], steps
            attached = await network.attach("zl-web")  # completes a partial attach
            assert await world.connect(attached.netns, world.outside, world.outside4) == world.node4
            await network.detach("zl-web")
            assert _kernel(world) == before, steps
            await network.remove_all()
            network.close()
            if "done" in ended.stdout:
                break
            await world.start().prepare()
        assert 5 <= steps < 39

    in_world(body)


def test_remove_all_cleans_up_after_a_kill_at_any_step(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        before = world.snapshot()
        for steps in range(40):
            ended = await asyncio.to_thread(world.script, KILLED_AT_STEP, world.instance, str(steps), "attach")
            network = world.start()
            await network.remove_all()
            network.close()
            assert world.snapshot() == before, steps
            if "done" in ended.stdout:
                return
        raise AssertionError("attach never ended")

    in_world(body)


def test_exhausted_addresses_are_an_error_and_released_ones_rest_before_reuse(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        world.network.close()
        world.config = type(world.config)(container_prefix4="10.200.1.0/29")
        network = world.start()
        await network.prepare()
        held = [await network.attach(f"zl-{place}") for place in range(5)]
        assert [entry.address4 for entry in held] == [f"10.200.1.{host}" for host in range(2, 7)]
        await network.detach("zl-0")
        with pytest.raises(AddressesExhaustedError, match="4 are in use and 1 rest for 6 s"):
            await network.attach("zl-new")

    in_world(body)


def test_an_id_that_is_no_file_name_is_refused(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        for name in ("../x", "", "a/b", "." * 3):
            with pytest.raises(InvalidError):
                await world.network.attach(name)

    in_world(body)


def test_a_hundred_concurrent_attaches_get_distinct_networks(in_world: InWorld) -> None:
    async def body(world: Any) -> None:
        await world.network.prepare()
        names = [f"zl-{place:016x}" for place in range(100)]
        held = await asyncio.gather(*(world.network.attach(name) for name in names))
        assert len({entry.address4 for entry in held}) == 100
        assert len({entry.host_link for entry in held}) == 100
        assert await world.network.reconcile() == []
        assert await world.connect(held[99].netns, world.outside, world.outside6) == world.node6
        await asyncio.gather(*(world.network.detach(name) for name in names))
        assert await world.network.reconcile() == []

    in_world(body)


async def _run(*command: str) -> None:
    child = await asyncio.create_subprocess_exec(*command)
    assert await child.wait() == 0, command


async def _advertise_router(world: Any) -> None:
    """Send router advertisements (RFC 4861 §4.2) from the outside until the node has the route."""
    async with asyncio.timeout(DEADLINE_S):
        while True:
            router = world.open_raw(world.outside)
            router.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
            try:
                router.sendto(bytes([134, 0, 0, 0, 64, 0, 0x07, 0x08]) + bytes(8), ("ff02::1%eth0", 0))
            except OSError:  # the link-local address is not assigned yet
                await asyncio.sleep(0.05)
                continue
            finally:
                router.close()
            if "proto ra" in world.ip(None, "-6", "route", "show", "default"):
                return
            await asyncio.sleep(0.05)


def _kernel(world: Any) -> dict[str, str]:
    """Return the snapshot without files: the address file remembers which released addresses must rest."""
    found: dict[str, str] = world.snapshot()
    return found | {"files": ""}


def test_an_nft_that_lists_no_comments_loads_the_table_only_once(in_world: InWorld, tmp_path: Path) -> None:
    """nft before 1.0.6 omits comments of counters from its JSON output."""
    old = tmp_path / "nft"
    old.write_text(f'#!/bin/bash\nset -o pipefail\n{shutil.which("nft")} "$@" | sed -E \'s/, "comment": "[^"]*"//g\'\n')
    old.chmod(0o755)

    async def body(world: Any) -> None:
        os.environ["PATH"] = f"{tmp_path}:{os.environ['PATH']}"
        await world.two_deployments()
        world.network.close()
        world.start()  # reads the existing table
        assert await world.network.reconcile() == []

    in_world(body)
