"""A named volume is on one node. Replicas that mount it run there or wait; they never start elsewhere with an empty
volume."""

import contextlib
from functools import partial
from pathlib import Path

import pytest
from rig.control.fake_nodes import NODE, Cluster, running, shop

from zlayer.base.paths import Paths
from zlayer.data.volumes import volumes
from zlayer.errors import ConflictError, NotFoundError, StoreUnavailableError
from zlayer.model.deployment import Deployment, FixedScale, Update, Volume
from zlayer.model.ids import NodeId
from zlayer.node.agent import find_unknown_volumes
from zlayer.store import Tables, TxnResult

DATA = Volume(name="data", target="/data")
OWN = Volume(name="data", target="/data", per_replica=True)


def deployment_with_volume(volume: Volume = DATA, replicas: int = 1, image: str = "db:1") -> Deployment:
    strategy = "rolling" if volume.per_replica else "recreate"
    update = Update(min_healthy_time_s=0.0, strategy=strategy)
    return shop(image, FixedScale(replicas=replicas), volumes=(volume,), update=update)


class UnreachableStore:
    """A store that accepts no transactions."""

    async def txn(self, *_: object) -> TxnResult:
        raise StoreUnavailableError("the store does not answer")


def unreachable_tables(cluster: Cluster) -> Tables:
    """Return the cluster's tables with a store that refuses every write."""
    tables = Tables(cluster.store)
    tables.store = UnreachableStore()
    return tables


def unplaced(cluster: Cluster) -> str:
    return next(
        (view.allocation.unplaced for view in cluster.deployments.allocations("shop") if view.allocation.unplaced), ""
    )


async def test_a_drained_node_keeps_its_volume_and_the_replica_waits(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.join("n2")
        await cluster.admission.admit(deployment_with_volume())
        await cluster.settled("shop")
        (home,) = cluster.places("shop").values()
        assert home is not None
        await cluster.admission.drain_node(home, drained=True)
        await cluster.until(lambda: bool(unplaced(cluster)))
        assert (
            unplaced(cluster)
            == f"waits for volume data on {home}, which is drained; to undo: zlayer node undrain {home}"
        )
        assert cluster.deployments.service("shop", "web").message.endswith(unplaced(cluster))
        await cluster.admission.drain_node(home, drained=False)
        await cluster.settled("shop")
        assert cluster.places("shop") == {"shop.web.1": home}


async def test_a_volume_outlives_its_deployment_and_places_the_next_one(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(deployment_with_volume())
        await cluster.settled("shop")
        await cluster.join("a2")  # of two empty nodes, the first by name is chosen
        await cluster.admission.delete("shop")
        await cluster.until(lambda: not cluster.deployments.list())
        await cluster.admission.admit(deployment_with_volume())
        await cluster.settled("shop")
        assert cluster.places("shop") == {"shop.web.1": NODE}


async def test_replicas_with_separate_volumes_are_bound_individually(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.join("n2")
        await cluster.admission.admit(deployment_with_volume(OWN, 2))
        await cluster.settled("shop")
        before = cluster.places("shop")
        assert sorted(filter(None, before.values())) == ["n1", "n2"]
        await cluster.admission.admit(deployment_with_volume(OWN, 2, "db:2"))
        await cluster.settled("shop")
        assert cluster.places("shop") == before
        assert [volume.name for volume in cluster.volumes.list()] == ["shop/data/1", "shop/data/2"]


async def test_data_declared_by_the_image_binds_its_replica_until_the_service_is_removed(
    tmp_path: Path,
) -> None:
    async with running(tmp_path) as cluster:
        await cluster.join("n2")
        await cluster.admission.admit(shop("keep:1", FixedScale(replicas=2)))
        await cluster.settled("shop")
        before = cluster.places("shop")
        assert sorted(filter(None, before.values())) == ["n1", "n2"]
        await cluster.until(lambda: len(cluster.volumes.list()) == 2)
        await cluster.admission.admit(shop("keep:2", FixedScale(replicas=2)))
        await cluster.settled("shop")
        assert cluster.places("shop") == before
        await cluster.admission.scale("shop", "web", 0, "")
        await cluster.until(lambda: not cluster.places("shop"))
        home = before["shop.web.1"]
        assert home is not None
        await cluster.admission.drain_node(NodeId(home), drained=True)
        await cluster.admission.scale("shop", "web", 1, "")
        await cluster.until(lambda: bool(unplaced(cluster)))
        drained = f"which is drained; to undo: zlayer node undrain {home}"
        assert unplaced(cluster) == f"waits for volume @web/1 (declared by its image) on {home}, {drained}"
        assert (await cluster.volumes.release("shop/@web/1")).node == ""
        await cluster.settled("shop")
        assert cluster.places("shop") != {"shop.web.1": home}
        await cluster.admission.delete("shop")
        await cluster.until(lambda: not cluster.deployments.list())
        assert cluster.volumes.list() == []


async def test_a_released_volume_lets_its_replica_start_elsewhere(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(deployment_with_volume())
        await cluster.settled("shop")
        await cluster.join("n2")
        with pytest.raises(ConflictError, match=r"shop\.web\.1 on n1 may write to it"):
            await cluster.volumes.release("shop/data")
        with pytest.raises(NotFoundError, match="shop/data"):
            await cluster.volumes.release("shop/date")
        await cluster.admission.drain_node(NODE, drained=True)
        await cluster.until(lambda: "waits for volume" in unplaced(cluster) and not cluster.volumes.list()[0].users)
        assert (await cluster.volumes.release("Shop/data")).node == ""
        await cluster.settled("shop")
        assert cluster.places("shop") == {"shop.web.1": "n2"}
        assert [volume.node for volume in cluster.volumes.list()] == ["n2"]


async def test_volumes_of_the_first_release_are_bound_to_the_node_that_has_them(tmp_path: Path) -> None:
    paths = Paths(tmp_path / "data", tmp_path / "run", tmp_path / "etc")
    for folder in ("shop/data/15", "gone/files/1", "own/data/2"):
        (paths.volumes / folder).mkdir(parents=True)
    (paths.volumes / "shop/.data.ext4").touch()
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(deployment_with_volume())
        own = shop(name="own", volumes=(OWN,), endpoints=())
        await cluster.admission.admit(own)
        await cluster.until(lambda: len(cluster.cache.snapshot(cluster.tables.volumes)) == 3)
        for key in tuple(cluster.cache.snapshot(cluster.tables.volumes)):
            await cluster.tables.volumes.delete(key)  # the first release wrote no such records
        for _ in range(2):
            await cluster.volumes.adopt(NODE, partial(find_unknown_volumes, paths))
        bound = {record.key for record in (await cluster.tables.volumes.list()).items if record.value.node == NODE}
        assert bound == {("shop", "data"), ("own", "data", "2"), ("gone", "files"), ("gone", "files", "1")}


async def test_no_replica_starts_while_its_volume_is_being_restored(tmp_path: Path) -> None:
    key = ("shop", "data")
    async with running(tmp_path) as cluster:
        async with cluster.volumes.lock(key, "is being restored", NODE):
            await cluster.admission.admit(deployment_with_volume())
            await cluster.until(lambda: bool(unplaced(cluster)))
            assert unplaced(cluster) == "waits: volume data is being restored"
            assert cluster.volumes.get(key).problem == "is being restored"
            with pytest.raises(ConflictError, match="shop/data is being restored"):
                await cluster.volumes.release("shop/data")
        await cluster.settled("shop")
        with pytest.raises(ConflictError, match=r"shop\.web\.1 may write to it"):
            async with cluster.volumes.lock(key, "is being removed"):
                pass


async def test_a_replica_placed_while_the_store_was_unreachable_keeps_its_volume(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    key = ("shop", "data")
    monkeypatch.setattr(volumes, "LOCK_S", 0.3)
    async with running(tmp_path) as cluster:
        with pytest.raises(InterruptedError):
            async with cluster.volumes.lock(key, "is being restored", NODE):
                with monkeypatch.context() as meanwhile:
                    meanwhile.setattr(cluster.volumes, "_tables", unreachable_tables(cluster))
                    await cluster.admission.admit(deployment_with_volume())
                    await cluster.settled("shop")
                raise InterruptedError
        assert cluster.volumes.get(key).node == "n1"
        assert cluster.volumes.get(key).users == ("shop.web.1",)


async def test_a_restore_fails_if_the_volume_was_used_meanwhile(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(volumes, "LOCK_S", 0.3)
    async with running(tmp_path) as cluster:
        with pytest.raises(ConflictError, match="volume shop/data was used by others"):
            async with cluster.volumes.lock(("shop", "data"), "is being restored", NODE):
                for _ in range(10):
                    with monkeypatch.context() as meanwhile:
                        meanwhile.setattr(cluster.volumes, "_tables", unreachable_tables(cluster))
                        await cluster.until(lambda: cluster.volumes.get(("shop", "data")).problem == "")
                    with contextlib.suppress(ConflictError):  # the lock was renewed first
                        await cluster.volumes.release("shop/data")
                        break
        assert [volume.node for volume in cluster.volumes.list()] == [""]


async def test_a_failed_restore_leaves_the_volumes_records_unchanged(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        for name in ("new", "old"):
            with pytest.raises(InterruptedError):
                async with cluster.volumes.lock(("shop", name), "is being restored", NODE):
                    raise InterruptedError
            assert cluster.volumes.list() == []
        async with cluster.volumes.lock(("shop", "old"), "is being restored", NODE):
            pass
        with pytest.raises(InterruptedError):
            async with cluster.volumes.lock(("shop", "old"), "is being removed") as lock:
                lock.is_removed = True
                raise InterruptedError
        assert [volume.node for volume in cluster.volumes.list()] == ["n1"]
        assert cluster.volumes.get(("shop", "old")).problem == ""
        with pytest.raises(ConflictError, match="all replicas share the volume shop/old"):
            async with cluster.volumes.lock(("shop", "old", "1"), "is being restored", NODE):
                pass
