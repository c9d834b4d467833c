"""A server that boots from a snapshot has forgotten its votes, so the members of etcd can get two histories."""

import asyncio

import pytest
from histories.failover.real import real_world
from histories.failover.rules import settle
from histories.failover.steps import History

pytestmark = [pytest.mark.root, pytest.mark.timeout(1200)]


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
