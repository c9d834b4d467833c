"""Real machines that are broken, or return with old data."""

import asyncio
import json
import time
from pathlib import Path

import pytest
from histories.failover.real import real_world, run_on_nodes, set_link
from histories.failover.rules import settle
from histories.failover.steps import History, Step
from rig.block_disk import BlockDisk
from rig.cluster import cluster_of
from rig.specs import deployment, service

from zlayer.config import NodeLimits

pytestmark = [pytest.mark.root, pytest.mark.timeout(1200)]


def test_a_hung_disk_and_a_snapshot_lose_no_row() -> None:
    steps = (Step("hang_disk"), Step("boot_site_snapshot"))
    with real_world(History("two workers", True, (steps,))) as world:
        server = world.machines["node-1"]
        roles = asyncio.run(settle(world, 180))[0].roles
        asyncio.run(world.take_snapshot(roles["primary"]))
        count = len(world.acks)
        server.wait(lambda: len(world.acks) > count + 10, "further rows")
        for name in (roles["standby"], roles["primary"]):
            asyncio.run(world.freeze(name))
        for name in (roles["standby"], roles["primary"]):
            asyncio.run(world.power_off(name))
        asyncio.run(world.restore_snapshot(roles["primary"]))
        asyncio.run(world.repair(""))
        episode, lacking = asyncio.run(settle(world, 300))
        assert (episode.roles["primary"], lacking) == (roles["standby"], set())

        former = world.acks[-1].server
        asyncio.run(world.hang_disk(roles["standby"]))
        server.wait(lambda: world.acks[-1].server != former, "writes after the disk hangs", 60)
        assert {ack.row for ack in world.acks} <= asyncio.run(world.read_database())[0]
        server.wait(lambda: asyncio.run(world.read_standby())["state"] == "streaming", "the next standby", 120)
        assert set(server.node_states().values()) == {"ready"}, "the disk has blocked the node's reports"
        problem = f"the disk of {roles['standby']} does not work"  # the failover may end before this report
        server.wait(lambda: problem in server.zlayer("status", check=False).stdout, "the problem of the disk")
        assert server.zlayer("status", check=False).returncode == 1


def test_a_node_without_its_private_network_is_ready_only_if_it_can_serve_a_site() -> None:
    with cluster_of(2) as cluster:
        cluster.start()
        server, worker = cluster.machines
        server.deploy(deployment("site", web=service("web:v1", placement={"nodes": [server.name]})))
        worker.wait(lambda: worker.try_get("/.zlayer/ready") == worker.try_get("/") == 200, "its first page", 60)
        set_link(server, worker, is_cut=True)
        worker.wait(lambda: worker.try_get("/.zlayer/ready") == 503, "that visitors avoid it", 90)
        assert (server.try_get("/.zlayer/ready"), server.try_get("/")) == (200, 200)
        set_link(server, worker, is_cut=False)
        worker.wait(lambda: worker.try_get("/.zlayer/ready") == worker.try_get("/") == 200, "its return", 90)


@pytest.mark.long
def test_visitors_avoid_the_only_server_while_its_disk_hangs(tmp_path: Path) -> None:
    with cluster_of(2) as cluster:
        server, worker = cluster.machines
        server.data.mkdir()
        with BlockDisk(server.space, tmp_path / "disk", server.data) as disk:
            cluster.start()
            server.deploy(deployment("site", web=service("web:v1", placement={"nodes": [worker.name]})))
            server.wait(lambda: server.try_get("/.zlayer/ready") == server.try_get("/") == 200, "its first page", 60)
            disk.hang()
            server.wait(lambda: server.try_get("/.zlayer/ready") == 503, "that visitors avoid it", 90)
            assert (worker.try_get("/.zlayer/ready"), worker.try_get("/")) == (200, 200)
            disk.thaw()
            server.wait(lambda: server.try_get("/.zlayer/ready") == server.try_get("/") == 200, "its return", 90)


def test_a_deploy_ends_although_a_hung_disk_keeps_a_replica_from_stopping(tmp_path: Path) -> None:
    with cluster_of(2) as cluster:
        server, worker = cluster.machines
        worker.data.mkdir()
        with BlockDisk(worker.space, tmp_path / "disk", worker.data) as disk:
            cluster.start()
            server.deploy(deployment("site", web=service("web:v1", 2)))
            disk.hang()
            server.deploy(deployment("site", web=service("web:v1", 2, env={"COLOR": "green"})))
            assert [replica["node"] for replica in server.replicas("site/web")] == [server.name] * 2
            assert server.try_get("/") == 200


@pytest.mark.long
def test_a_hung_disk_of_the_leader_of_etcd_loses_no_other_node() -> None:
    with real_world(History("three servers", True, ((Step("hang_disk"),),)), NodeLimits()) as world:
        asyncio.run(settle(world))
        servers = world.machines["node-1"].cluster_status()["servers"]
        (name,) = (one["name"] for one in servers if one["is_leader"])
        other = next(machine for machine in world.machines.values() if machine.name != name)
        asyncio.run(world.hang_disk(name))
        problem = f"the disk of {name} does not work"
        other.wait(lambda: problem in other.zlayer("status", check=False).stdout, "the report of the disk", 60)
        reported_at = time.monotonic()
        other.wait(lambda: world.acks[-1].sent_at > reported_at, "writes while the disk hangs", 30)
        assert set(other.node_states().values()) == {"ready"}
        shown = other.zlayer("cluster", "status", check=False)
        assert (shown.returncode, "0 more may fail" in shown.stdout) == (1, True), shown.stdout
        assert f"the etcd of {name} runs, but stores no changes" in shown.stdout
        asyncio.run(world.repair(""))
        assert asyncio.run(settle(world))[1] == set()
        other.wait(lambda: other.cluster_status()["may_fail"] == 1, "all three members", 60)


def test_a_drain_names_what_the_standby_lacks() -> None:
    with real_world(History("two workers", True, ())) as world:
        server = world.machines["node-1"]
        world.sql("create unlogged table carts as select 1 as n; create unlogged table empty (n int)")
        world.sql("select pg_create_physical_replication_slot('reports', true)")
        roles = asyncio.run(settle(world, 180))[0].roles
        server.zlayer("node", "drain", roles["primary"], "--yes", check=False)
        events = json.dumps(server.json("events", "shop/db"))
        assert 'loses: replication slot reports, unlogged table postgres/carts"' in events


@pytest.mark.long
@pytest.mark.parametrize(
    ("layout", "step"),
    [
        ("three servers", Step("hang_disk")),
        ("three servers", Step("break_disk", "leader")),
        ("two workers", Step("hang_disk", "standby")),
        ("two workers", Step("slow_disk")),
        ("three servers", Step("boot_site_snapshot")),
        ("three servers", Step("lose_private_network", "spare", 0.0, "primary")),
    ],
    ids=str,
)
def test_a_broken_machine_breaks_no_promise(layout: str, step: Step) -> None:
    violation, log = run_on_nodes(History(layout, True, ((step,),)))
    assert not violation, "\n".join((violation, *log))
