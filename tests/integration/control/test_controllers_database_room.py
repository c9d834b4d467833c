"""A replica with data keeps its room, and replicas above `min` yield to it: all controllers, with fake nodes."""

from pathlib import Path

import msgspec
import pytest
from rig.control.fake_nodes import NODE, Cluster, running, shop

from zlayer.control.scaling.room import RoomController
from zlayer.model.deployment import AdaptiveScale, Deployment, FixedScale, Placement, Resources, Targets, Volume
from zlayer.model.editions import KNOWN, EditionRecord
from zlayer.model.ids import NodeId
from zlayer.model.records import ScaleRecord
from zlayer.model.storage.data import TEMPORARY_LABEL
from zlayer.model.storage.volume_moves import MoveRecord
from zlayer.model.storage.volumes import VolumeRecord
from zlayer.store import CLUSTER

GIB = 2**30  # a fake node offers 24
DATA, DB, WEB = ("store", "data"), ("store", "web"), ("shop", "web")
OTHER = NodeId("n2")


async def deploy_database(cluster: Cluster, gib: int = 12) -> None:
    await cluster.tables.edition.put(CLUSTER, EditionRecord(edition=KNOWN.newest))
    await cluster.until(lambda: cluster.cache.snapshot(cluster.tables.edition))
    size, volumes = Resources(memory_bytes=gib * GIB), (Volume(name="data", target="/data"),)
    spec = shop("db:1", FixedScale(replicas=1), name="store", host="store.test", resources=size, volumes=volumes)
    await cluster.admission.admit(spec)
    await cluster.settled("store")


async def fill_with_web(cluster: Cluster, ready: int, *, least: int = 1, node: NodeId = NODE) -> None:
    """Let another deployment's autoscaler want more replicas of 6 GiB than fit."""
    scale, size = AdaptiveScale(min=least, max=20, targets=Targets(rps=1)), Resources(memory_bytes=6 * GIB)
    await cluster.admission.admit(shop("web:1", scale, resources=size, placement=Placement(nodes=(node,))))
    await cluster.settled("shop")
    await cluster.tables.scale.put(WEB, ScaleRecord(wanted=8, by="autoscale", reason="load", at=1.0))
    await cluster.until(lambda: (len(cluster.places("shop")), count_ready(cluster, "shop")) == (8, ready))


def count_ready(cluster: Cluster, deployment: str) -> int:
    return sum(replica.is_ready for replica in cluster.deployments.service(deployment, "web").instances)


async def list_changes(cluster: Cluster) -> list[str]:
    return [event.message for event in await cluster.decisions.list("shop") if event.kind == "scaled"]


async def test_waiting_replicas_do_not_get_the_room_of_a_locked_volume(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await deploy_database(cluster)
        await fill_with_web(cluster, 2)
        async with cluster.volumes.lock(DATA, "is being restored", may_be_used=True):
            (view,) = cluster.deployments.allocations("store")
            stopped = msgspec.structs.replace(view.allocation, desired="stopped", stopped_at=cluster.clock.now())
            await cluster.tables.allocations.put(stopped.id, stopped)
            await cluster.until(
                lambda: any(one.allocation.unplaced for one in cluster.deployments.allocations("store"))
            )
        await cluster.until(lambda: count_ready(cluster, "store") == 1)
        assert (count_ready(cluster, "shop"), await list_changes(cluster)) == (2, [])


@pytest.mark.parametrize(("least", "left"), [(1, 2), (3, 4)])
async def test_replicas_above_min_yield_if_that_lets_a_database_start(tmp_path: Path, least: int, left: int) -> None:
    async with running(tmp_path) as cluster:
        await deploy_database(cluster)
        await cluster.admission.scale(*DB, 0)
        await fill_with_web(cluster, 4, least=least)
        await cluster.admission.scale(*DB, 1)
        if left < 4:
            await cluster.until(lambda: count_ready(cluster, "store") == 1)
            assert await list_changes(cluster) == ["8 → 2: makes room for store/web"]
        else:
            await cluster.until(
                lambda: any(one.allocation.unplaced for one in cluster.deployments.allocations("store"))
            )
            assert await list_changes(cluster) == []
        assert count_ready(cluster, "shop") == left


async def test_replicas_yield_on_the_target_of_a_move_while_it_still_copies(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await deploy_database(cluster)
        await cluster.join(OTHER)
        await fill_with_web(cluster, 4, node=OTHER)
        await cluster.tables.volume_moves.put(
            DATA, MoveRecord(volumes=(DATA,), source=NODE, target=OTHER, started_at=1.0)
        )
        await cluster.until(
            lambda: (
                not cluster.cache.snapshot(cluster.tables.scale)[WEB].value.is_yielding
                and len(cluster.places("shop")) == 2
            )
        )
        await cluster.tables.scale.put(WEB, ScaleRecord(wanted=3, by="autoscale", reason="load", at=2.0))
        await cluster.until(
            lambda: any(
                one.allocation.unplaced
                for one in cluster.deployments.allocations("shop")
                if one.allocation.desired == "running"
            )
        )
        assert (count_ready(cluster, "shop"), count_ready(cluster, "store")) == (2, 1)


async def test_replicas_yield_to_the_server_that_loads_a_restore(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await deploy_database(cluster, gib=6)
        await fill_with_web(cluster, 3)
        (database,) = cluster.cache.find(cluster.tables.deployments, "store").value.spec.services.values()
        loader = msgspec.structs.replace(database, endpoints=(), copy_of="store", labels={TEMPORARY_LABEL: "restore"})
        await cluster.tables.volumes.put(("store-restored", "data"), VolumeRecord(node=NODE))
        await cluster.admission.admit(Deployment(name="store-restored", services={"web": loader}))
        await cluster.until(lambda: cluster.places("store-restored").get("store-restored.web.1") == NODE)
        assert await list_changes(cluster) == ["8 → 2: makes room for store-restored/web"]


async def test_replicas_on_a_silent_node_do_not_count_towards_min(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await deploy_database(cluster, gib=18)
        await cluster.admission.scale(*DB, 0)
        await cluster.join(OTHER)
        scale, size = AdaptiveScale(min=2, max=20, targets=Targets(rps=1)), Resources(memory_bytes=6 * GIB)
        await cluster.admission.admit(shop("web:1", scale, resources=size))
        await cluster.settled("shop")
        await cluster.tables.scale.put(WEB, ScaleRecord(wanted=4, by="autoscale", reason="load", at=1.0))
        await cluster.until(lambda: count_ready(cluster, "shop") == 4)
        await cluster.silence(OTHER)
        await cluster.tables.stats.delete(OTHER)
        await cluster.until(lambda: cluster.cache.snapshot(cluster.tables.outages))
        await cluster.admission.scale(*DB, 1)
        await cluster.until(lambda: any(one.allocation.unplaced for one in cluster.deployments.allocations("store")))
        await RoomController(cluster.tables, cluster.cache, cluster.clock, cluster.config).run_once()
        assert await list_changes(cluster) == []
