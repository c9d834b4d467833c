"""Replicas above `min` yield to deploys and runs: all controllers and the scheduler, with fake nodes."""

import random
from pathlib import Path

import msgspec
import pytest
from rig.control.fake_nodes import Cluster, running, shop
from rig.seeds import choose_seed

from zlayer.config import SpecLimits
from zlayer.control import JobRequests
from zlayer.control.scaling.room import RoomController
from zlayer.model.deployment import AdaptiveScale, Canary, Deployment, FixedScale, Resources, Stop, Targets, Update
from zlayer.model.records import ScaleRecord
from zlayer.spec import parse

GIB = 2**30
NODE_GIB = 24  # what a fake node offers, with overcommitment
KEY = ("shop", "web")
JOB = """\
version: v1
deployment: shop
services:
  bills: {{rtype: cron, schedule: "0 3 1 1 *", image: {{name: "bills:1"}}, resources: {{memory: {gib}Gi}}, {more}}}
"""


def scaled_shop(
    image: str = "web:1", *, gib: int = 6, least: int = 1, job_gib: int = 6, job: str = "", **more: object
) -> Deployment:
    """Return a service with a target, of which a node has room for `NODE_GIB // gib` replicas, and a cron."""
    scale = AdaptiveScale(min=least, max=20, targets=Targets(rps=1))
    settings = {"update": Update(min_healthy_time_s=0.02, healthy_deadline_s=10.0)} | more
    spec = shop(image, scale, resources=Resources(memory_bytes=gib * GIB), **settings)
    cron = parse(JOB.format(gib=job_gib, more=job), source="shop.yaml", limits=SpecLimits()).deployment.services
    return msgspec.structs.replace(spec, services={**spec.services, **cron})


async def autoscale(cluster: Cluster, wanted: int, running_count: int) -> None:
    """Write the autoscaler's decision, and wait until the replicas that fit are ready."""
    await cluster.settled("shop")
    await cluster.tables.scale.put(KEY, ScaleRecord(wanted=wanted, by="autoscale", reason="load", at=1.0))
    await cluster.until(lambda: (count_created(cluster), count_ready(cluster)) == (wanted, running_count))


def count_created(cluster: Cluster) -> int:
    return sum(name.startswith("shop.web.") for name in cluster.places("shop"))


def count_ready(cluster: Cluster) -> int:
    return sum(replica.is_ready for replica in cluster.deployments.service("shop", "web").instances)


def scale_of(cluster: Cluster) -> ScaleRecord:
    return cluster.cache.snapshot(cluster.tables.scale)[KEY].value


def rollout_of(cluster: Cluster) -> tuple[int, str]:
    rollout = cluster.cache.snapshot(cluster.tables.rollouts)[KEY].value
    return rollout.revision, rollout.state


async def changes(cluster: Cluster) -> list[str]:
    return [event.message.partition(":")[0] for event in await cluster.decisions.list("shop") if event.kind == "scaled"]


async def start_run(cluster: Cluster) -> None:
    await JobRequests(cluster.tables, cluster.cache, cluster.clock, cluster.config).trigger("shop.bills")
    await cluster.until(lambda: any(one.node or one.unplaced for one in runs(cluster)))


def runs(cluster: Cluster) -> list:
    return [one.value for one in cluster.cache.snapshot(cluster.tables.allocations).values() if one.value.run]


async def test_one_replica_yields_to_a_deploy_on_a_full_node(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(scaled_shop())
        await autoscale(cluster, 8, 4)
        cluster.node.least_routed = 4
        await cluster.admission.admit(scaled_shop("web:2"))
        await cluster.settled("shop")
        assert cluster.deployments.get("shop").revision == 2
        assert (await changes(cluster), cluster.node.least_routed) == (["8 → 4", "4 → 3"], 3)
        await cluster.until(lambda: not scale_of(cluster).is_yielding)


def with_service(spec: Deployment, name: str, image: str, scale: AdaptiveScale | FixedScale) -> Deployment:
    service = msgspec.structs.replace(
        scaled_shop(image).services["web"], name=name, scale=scale, endpoints=spec.services["web"].endpoints[1:]
    )
    return msgspec.structs.replace(spec, services={**spec.services, name: service})


async def test_the_proven_revision_gets_free_room_back_while_a_deploy_fails(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        slow = Update(min_healthy_time_s=0.02, healthy_deadline_s=600.0)
        await cluster.admission.admit(with_service(scaled_shop(), "worker", "worker:1", FixedScale(replicas=1)))
        await autoscale(cluster, 8, 3)
        broken = scaled_shop("sick:2", update=slow)
        await cluster.admission.admit(with_service(broken, "worker", "worker:2", FixedScale(replicas=1)))
        await cluster.until(lambda: (scale_of(cluster).wanted, scale_of(cluster).room_for) == (1, 2))
        await cluster.tables.scale.put(KEY, msgspec.structs.replace(scale_of(cluster), wanted=2, room_for=0))
        await cluster.until(lambda: count_ready(cluster) == 2)
        assert (rollout_of(cluster), scale_of(cluster).room_for) == ((2, "rolling"), 0)


async def test_a_replica_yields_to_the_start_of_a_stopped_service(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(with_service(scaled_shop(), "admin", "admin:1", AdaptiveScale(min=0, max=1)))
        await cluster.settled("shop")
        await cluster.tables.scale.put(("shop", "admin"), ScaleRecord(wanted=0, by="demand", reason="idle", at=1.0))
        await cluster.until(lambda: "shop.admin.1" not in cluster.places("shop"))
        await autoscale(cluster, 8, 4)
        await cluster.tables.scale.put(("shop", "admin"), ScaleRecord(wanted=1, by="demand", reason="request", at=2.0))
        await cluster.until(lambda: cluster.places("shop").get("shop.admin.1") is not None)
        assert await changes(cluster) == ["8 → 4", "4 → 3"]
        assert scale_of(cluster).reason == "makes room for the start of admin, which fits on no node"


async def test_a_replica_yields_to_a_run_during_a_canary(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        update = Update(min_healthy_time_s=0.02, canary=Canary(weight_percent=10, hold_s=600.0))
        await cluster.admission.admit(scaled_shop())
        await cluster.settled("shop")
        await cluster.admission.admit(scaled_shop("web:2", update=update))
        await cluster.until(lambda: count_ready(cluster) == 2)
        await cluster.tables.scale.put(KEY, ScaleRecord(wanted=8, by="autoscale", reason="load", at=1.0))
        await cluster.until(lambda: count_ready(cluster) == 4)
        await start_run(cluster)
        await cluster.until(lambda: runs(cluster)[0].node is not None)
        assert (scale_of(cluster).wanted, count_ready(cluster)) == (2, 3)


@pytest.mark.parametrize(("job_gib", "left"), [(6, 3), (10, 2)])
async def test_as_many_replicas_yield_as_a_run_needs(tmp_path: Path, job_gib: int, left: int) -> None:
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(scaled_shop(job_gib=job_gib))
        await autoscale(cluster, 8, 4)
        await start_run(cluster)
        await cluster.until(lambda: runs(cluster)[0].node is not None and not scale_of(cluster).is_yielding)
        assert (scale_of(cluster).wanted, count_ready(cluster)) == (left, left)


@pytest.mark.parametrize(
    "settings",
    [{"least": 4}, {"least": 3, "job_gib": 10}, {"job": "placement: {node_selector: {disk: ssd}}"}],
    ids=["at min", "too few above min", "another node"],
)
async def test_no_replica_yields_to_a_run_that_would_not_fit_anyway(tmp_path: Path, settings: dict) -> None:
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(scaled_shop(**settings))
        await autoscale(cluster, 4, 4)
        await start_run(cluster)
        assert await RoomController(cluster.tables, cluster.cache, cluster.clock, cluster.config).run_once()
        assert await changes(cluster) == []


async def test_another_deployment_gets_no_room_from_them(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(scaled_shop())
        await autoscale(cluster, 4, 4)
        await cluster.admission.admit(shop(name="blog", host="blog.test", resources=Resources(memory_bytes=6 * GIB)))
        await cluster.until(lambda: any(one.allocation.unplaced for one in cluster.deployments.allocations("blog")))
        await start_run(cluster)
        await cluster.until(lambda: runs(cluster)[0].node is not None)
        assert (await changes(cluster), set(cluster.places("blog").values())) == (["4 → 3"], {None})


async def test_a_rollout_does_not_wait_for_replicas_that_a_scale_down_left_draining(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        settings = {"gib": 1, "stop": Stop(drain_s=600.0, grace_s=1.0)}
        await cluster.admission.admit(scaled_shop(**settings))
        await autoscale(cluster, 5, 5)
        views = cluster.deployments.allocations("shop")
        cluster.node.open_requests = {view.allocation.id for view in views if view.allocation.replica > 1}
        await cluster.tables.scale.put(KEY, ScaleRecord(wanted=1, by="autoscale", reason="load", at=2.0))
        await cluster.until(lambda: count_ready(cluster) == 1)
        await cluster.admission.admit(scaled_shop("web:2", **settings))
        await cluster.until(lambda: rollout_of(cluster) == (2, "done"))
        replicas = cluster.deployments.service("shop", "web").instances
        assert {one.replica for one in replicas if one.is_draining and one.desired == "running"} == {2, 3, 4, 5}
        await cluster.settled("shop")
        assert cluster.deployments.get("shop").status == "ready"
        assert sum(one.is_draining for one in cluster.deployments.service("shop", "web").instances) == 4


@pytest.mark.parametrize("rounds", [2, pytest.param(40, marks=[pytest.mark.long, pytest.mark.timeout(600)])])
async def test_a_deploy_that_fits_beside_min_succeeds_and_min_replicas_serve(tmp_path: Path, rounds: int) -> None:
    drawn = random.Random(choose_seed())
    for number in range(rounds):
        nodes, gib, new_gib = drawn.randint(1, 3), drawn.choice((4, 6, 8)), drawn.choice((4, 6, 8))
        least, room = drawn.randint(1, 2), nodes * (NODE_GIB // gib)
        update = Update(max_parallel=drawn.randint(1, 3), min_healthy_time_s=0.02, healthy_deadline_s=10.0)
        print(f"{nodes} nodes, from {gib} to {new_gib} GiB, min {least}, {update.max_parallel} in parallel")
        (tmp_path / str(number)).mkdir()
        async with running(tmp_path / str(number)) as cluster:
            for node in range(1, nodes):
                await cluster.join(f"w{node}")
            await cluster.admission.admit(scaled_shop(gib=gib, least=least, update=update))
            await autoscale(cluster, min(20, room + drawn.randint(0, 3)), room)
            cluster.node.least_routed = room
            await cluster.admission.admit(scaled_shop("web:2", gib=new_gib, least=least, update=update))
            await cluster.settled("shop", within_s=60.0)
            assert cluster.deployments.get("shop").revision == 2
            assert cluster.node.least_routed >= least
            assert scale_of(cluster).wanted >= min(room, nodes * (NODE_GIB // new_gib)) - nodes - 1


async def test_a_replica_yields_to_the_only_replica_of_a_service_whose_node_is_lost(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.join("n2")
        await cluster.admission.admit(with_service(scaled_shop(), "worker", "worker:1", FixedScale(replicas=1)))
        await autoscale(cluster, 7, 7)
        home = cluster.places("shop")["shop.worker.1"]
        await cluster.silence(home)
        await cluster.tables.stats.delete(home)
        await cluster.until(lambda: cluster.cache.snapshot(cluster.tables.outages))
        await cluster.admission.give_up_node(home)
        await cluster.until(lambda: cluster.places("shop").get("shop.worker.1") not in (None, home))
        assert scale_of(cluster).reason == "makes room for the start of worker, which fits on no node"


async def test_waiting_replicas_do_not_fail_a_deploy_that_replaces_none(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(scaled_shop())
        await autoscale(cluster, 8, 4)
        await cluster.admission.admit(scaled_shop(least=2))
        await cluster.until(lambda: rollout_of(cluster) != (1, "done") and rollout_of(cluster)[1] != "rolling")
        assert (rollout_of(cluster), await changes(cluster)) == ((2, "done"), ["8 → 4"])
