"""A server that boots from a snapshot has forgotten its votes, so the members of etcd can get two histories."""

import asyncio
import re
import time

import pytest
from histories.failover.real import real_world
from histories.failover.rules import settle
from histories.failover.steps import History

from zlayer.model.cluster import PEER_PORT

pytestmark = [pytest.mark.root, pytest.mark.timeout(1200)]

STALLED_S = 60  # longer than a server waits for an etcd that does not follow


@pytest.mark.long
def test_the_app_recovers_with_all_rows_after_the_members_of_the_store_have_diverged() -> None:
    with real_world(History("three servers", True, ())) as world:
        asyncio.run(settle(world))
        servers = world.machines["node-1"].cluster_status()["servers"]
        # etcd's leader fails first, so the snapshot's member also forgets an election
        early, witness, forgetful = (one["name"] for one in sorted(servers, key=lambda one: not one["is_leader"]))
        asyncio.run(world.take_snapshot(forgetful))
        asyncio.run(world.power_off(early))
        world.machines[witness].wait(lambda: world.type("secret", "set", "last", piped="1") is not None, "a write", 60)
        for name in (forgetful, witness):
            asyncio.run(world.power_off(name))
        asyncio.run(world.restore_snapshot(forgetful))

        asyncio.run(world.boot(early, forgetful))
        world.machines[early].wait(lambda: world.machines[early].cluster_status()["may_fail"] == 0, "a majority", 60)
        asyncio.run(world.repair(""))
        server = world.machines[witness]
        server.wait(lambda: server.cluster_status()["may_fail"] == 1, "three members that answer", 60)
        asyncio.run(world.restart_control(witness))  # the control process may have connected to another server's etcd
        assert asyncio.run(settle(world, 180))[1] == set()
        world.machines[early].zlayer("restart", f"shop/app-{witness}", timeout_s=120)
        server.wait(lambda: server.cluster_status()["may_fail"] == 1, "three voters", 60)
        assert "differs from the others, replacing it" in server.log.read_text()


def read_status(server):
    done = server.zlayer("status", check=False, timeout_s=30)
    return " ".join(done.stdout.split())


def forget_a_failover(world):
    """Let the servers forget a failover. Return the machines of the former and of the newer database."""
    roles = asyncio.run(settle(world))[0].roles
    former, newer, third = roles["primary"], roles["standby"], roles["spare"]
    asyncio.run(world.take_snapshot(third))
    asyncio.run(world.power_off(former))
    world.machines[newer].wait(lambda: asyncio.run(world.read_standby()).get("failover"), "the failover", 120)
    before = len(world.acks)
    world.machines[newer].wait(lambda: len(world.acks) > before + 20, "rows of the new database", 60)
    for name in (third, newer):
        asyncio.run(world.power_off(name))
    asyncio.run(world.restore_snapshot(third))
    asyncio.run(world.boot(former, third))
    server = world.machines[former]
    server.wait(lambda: server.cluster_status()["may_fail"] == 0, "a majority", 60)
    asyncio.run(world.repair(""))
    server.wait(lambda: "from a failover that the servers have forgotten" in read_status(server), "the error", 90)
    return server, world.machines[newer]


def test_the_old_database_gets_no_clients_after_the_servers_have_forgotten_a_failover() -> None:
    with real_world(History("three servers", True, ())) as world:
        server, newer = forget_a_failover(world)
        assert server.zlayer("status", check=False).returncode == 1
        advice = re.compile(r"try: [^;]+; to use that data: zlayer (.+?);")
        found = server.wait(lambda: advice.search(read_status(server)), "the advice below the error", 30)
        assert "node lost" not in found.string
        assert "volume rm" not in found.string
        assert "until you delete it" in server.zlayer(*found[1].split(), "--yes", timeout_s=180).stderr
        assert asyncio.run(settle(world, 180))[1] == set()
        assert f"{server.name} has a former copy of volume shop/data, which may have commits" in read_status(server)

        warning = f"may lack changes that only {newer.name} had"
        server.wait(lambda: warning in read_status(server), "the warning of lost changes", 90)
        newer.inside(*re.search(r"on that server: (rm -r \S+)", read_status(server))[1].split())
        server.wait(lambda: warning not in read_status(server), "the end of the warning", 60)


@pytest.mark.long
def test_the_newer_data_stays_after_a_standby_from_a_snapshot_has_taken_over() -> None:
    with real_world(History("three servers", True, ())) as world:
        roles = asyncio.run(settle(world))[0].roles
        former, old, third = roles["primary"], roles["standby"], roles["spare"]
        server = world.machines[old]
        asyncio.run(world.power_off(third))
        server.wait(lambda: server.cluster_status()["may_fail"] == 0, "a majority", 60)
        asyncio.run(world.take_snapshot(old))
        before = len(world.acks)
        server.wait(lambda: len(world.acks) > before + 20, "further rows", 60)
        server.wait(lambda: world.type("secret", "set", "last", piped="1") is not None, "a write", 60)
        for name in (old, former):
            asyncio.run(world.power_off(name))
        asyncio.run(world.restore_snapshot(old))
        asyncio.run(world.boot(old, third))
        server.wait(lambda: asyncio.run(world.read_standby()).get("failover"), "the failover", 60)
        asyncio.run(world.repair(""))
        warning = f"{former} has a former copy of volume shop/data, which may have commits"
        server.wait(lambda: warning in read_status(server), "the warning", 60)
        episode, lacking = asyncio.run(settle(world, 180))
        assert (episode.kept_copies, bool(lacking)) == (1, True)

        volume = next(one for one in server.json("volume", "ls") if one["name"] == "shop/data")
        (kept,) = (one["id"] for one in volume["formers"] if one.get("left_s") is None)
        server.zlayer("volume", "move", "shop/data", former, "--former", kept, "--yes", timeout_s=180)
        assert lacking.isdisjoint(asyncio.run(settle(world, 180))[1])


def test_a_healthy_member_behind_a_closed_port_keeps_its_data_and_its_vote() -> None:
    with real_world(History("three servers", True, ())) as world:
        roles = asyncio.run(settle(world))[0].roles
        server, closed = world.machines[roles["primary"]], world.machines[roles["spare"]]
        asyncio.run(world.close_peer_port(closed.name))
        server.wait(lambda: f":{PEER_PORT}, so open that TCP port" in read_status(server), "the port's name", 90)
        time.sleep(STALLED_S)
        assert world.list_wrongly_replaced() == []
        asyncio.run(world.repair(""))
        server.wait(lambda: server.cluster_status()["may_fail"] == 1, "three voters", 60)
        assert world.list_wrongly_replaced() == []
