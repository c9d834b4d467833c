"""The exchange of data in a restore in place, when it fails or its result is not known."""

import asyncio
from pathlib import Path

import msgspec
import pytest
from rig.api.remote import reached
from rig.control.control_plane import NODE, ControlPlane, serving, shop
from rig.waiting import DEADLINE_S

from zlayer.base.clock import WallClock
from zlayer.control.scheduler import Scheduler
from zlayer.data import DataBackups, DataRestores, DataTargets, Volumes
from zlayer.errors import ConflictError, HostError, InvalidError, NotFoundError, UnreachableError
from zlayer.link import work as w
from zlayer.model.ids import NodeId
from zlayer.model.storage.data import WITHOUT_DATA, DataBackup, DataPart, Repository, TargetRequest
from zlayer.model.storage.volumes import VolumeKey, VolumeUse
from zlayer.store import VolumeClaims, WatchCache

DATA: VolumeKey = ("shop", "data")
LOGS: VolumeKey = ("shop", "logs")
SPEC = shop(replicas=1) + "    volumes: [{name: data, target: /data}]\n"
TWO_VOLUMES = shop(replicas=1) + "    volumes: [{name: data, target: /data}, {name: logs, target: /logs}]\n"
OWN_VOLUMES = shop(replicas=3) + "    volumes: [{name: data, target: /data, per_replica: true}]\n"
FILES_OF_TWO = tuple(DataPart(name=name, file=name, snapshot="1") for name in ("data", "logs"))
BACKUP = DataBackup(
    id="abc123",
    deployment="shop",
    service="web",
    method="files",
    made_at=1.0,
    target="nas",
    parts=(DataPart(name="data", file="data", snapshot="1"),),
)


class Disk:
    """The volumes of a node, each with a text. The backup has the text `backup`."""

    def __init__(self, *volumes: VolumeKey) -> None:
        self.volumes = dict.fromkeys(volumes or (DATA,), "former")
        self.fails = ""  # the next exchange fails `before` or `after` the data was exchanged
        self.lost: VolumeKey = ()  # the node does not answer after it was asked to exchange this volume
        self.is_lost = False
        self.steps_left = -1  # then the caller is killed; negative: never
        self.killed = asyncio.Event()

    async def _step(self) -> None:
        """Never return when the caller was killed."""
        self.steps_left -= 1
        if self.steps_left == -1:
            self.killed.set()
            await asyncio.Event().wait()

    async def ask(self, node: NodeId, call: w.Work) -> object:
        """Answer as `Nodes` does."""
        match call:
            case w.RestoreVolume():
                return await self.restore_volume(call.volume)
            case w.CheckOrders() | w.CheckSnapshots():
                return None
            case w.MeasureVolumes():
                return [VolumeUse(folder="", is_empty=self.volumes.get(volume) == "") for volume in call.volumes]
            case w.IdentifyVolume() if self.is_lost:
                raise UnreachableError("node-1 does not answer")
            case w.IdentifyVolume():
                return f"inode of {self.volumes[call.volume]}"
            case w.ExchangeVolumes():
                return await self._exchange(call.one, call.other)
            case w.RemoveVolume():
                return self.volumes.pop(call.volume, None)
        raise AssertionError(call)

    async def restore_volume(self, volume: VolumeKey) -> None:
        await self._step()
        self.volumes[volume] = "backup"
        await self._step()

    async def _exchange(self, one: VolumeKey, other: VolumeKey) -> None:
        await self._step()
        self.is_lost = self.is_lost or one == self.lost
        if self.is_lost:
            raise UnreachableError("node-1 does not answer")
        fails, self.fails = self.fails, ""
        if fails != "before":
            self.volumes[one], self.volumes[other] = self.volumes[other], self.volumes[one]
        if fails:
            raise HostError("the connection was lost")
        await self._step()


async def restores_of(
    plane: ControlPlane, disk: Disk, spec: str = SPEC, backup: DataBackup = BACKUP, server: NodeId = NODE
) -> DataRestores:
    """Deploy the service, and return its restores with one backup."""

    async def check(repository: Repository) -> float:
        return 0.1

    if spec:
        await plane.deployed(spec)
    state, clock = (plane.tables, plane.cache), WallClock()
    targets = DataTargets(*state, plane.certificates.sealer, clock, plane.backups.recovery_keys, check)
    await targets.put("nas", TargetRequest(address="/nas"))
    stored = plane.tables.data_backups.op_put(("shop", "web", backup.id), backup)
    await plane.cache.write(plane.tables, (), (stored,))
    backups = DataBackups(*state, targets, clock, disk)  # type: ignore[arg-type]  # only restores are tested
    volumes = Volumes(*state, plane.clock, plane.config)
    return DataRestores(*state, backups, clock, disk, plane.admission, volumes, server)  # type: ignore[arg-type]


@pytest.mark.parametrize(("fails", "data"), [("before", "former"), ("after", "backup")])
async def test_undo_after_a_failed_exchange_brings_the_former_data(tmp_path: Path, fails: str, data: str) -> None:
    async with serving(tmp_path) as plane:
        disk = Disk()
        restores = await restores_of(plane, disk)
        disk.fails = fails
        with pytest.raises(HostError):
            await restores.restore("shop", "web", is_beside=False)
        assert disk.volumes[DATA] == data
        await plane.until(lambda: plane.deployments.get("shop").status == "ready")
        await restores.undo("shop", "web")
        assert disk.volumes[DATA] == "former"


@pytest.mark.parametrize("second", ["", "newer"])
async def test_a_service_that_waits_for_its_data_keeps_the_volumes_of_intact_replicas(
    tmp_path: Path, second: str
) -> None:
    async with serving(tmp_path) as plane:
        own = [(*DATA, number) for number in "123"]
        disk = Disk(*own)
        parts = tuple(DataPart(name="data", file="data", snapshot="1", replica=number) for number in (1, 2, 3))
        restores = await restores_of(plane, disk, OWN_VOLUMES, msgspec.structs.replace(BACKUP, parts=parts))
        await plane.admission.scale("shop", "web", 0, WITHOUT_DATA)
        disk.volumes[own[1]] = second
        await restores.restore("shop", "web", is_beside=False)
        assert [disk.volumes[key] for key in own] == ["former", second or "backup", "former"]
        assert plane.cache.find(plane.tables.scale, "shop", "web").value.wanted == 3


async def test_the_data_of_a_failed_restore_is_removed(tmp_path: Path) -> None:
    async with serving(tmp_path) as plane:
        disk = Disk()
        restores = await restores_of(plane, disk)
        disk.fails = "before"
        with pytest.raises(HostError):
            await restores.restore("shop", "web", is_beside=False)
        await restores.turn()
        assert disk.volumes == {DATA: "former"}
        with pytest.raises(NotFoundError, match="no former data"):
            await restores.undo("shop", "web")


async def test_undo_changes_back_and_forth(tmp_path: Path) -> None:
    async with serving(tmp_path) as plane:
        disk = Disk()
        restores = await restores_of(plane, disk)
        await restores.restore("shop", "web", is_beside=False)
        found = [disk.volumes[DATA]]
        for _ in range(2):
            await restores.undo("shop", "web")
            await restores.turn()
            found.append(disk.volumes[DATA])
        assert found == ["backup", "former", "backup"]


async def test_the_data_from_before_an_earlier_restore_comes_back_by_its_id(tmp_path: Path) -> None:
    async with serving(tmp_path) as plane:
        disk = Disk()
        restores = await restores_of(plane, disk)
        for changed in ("first", "second"):
            await restores.restore("shop", "web", is_beside=False)
            disk.volumes[DATA] = changed
        listed = Volumes(plane.tables, plane.cache, plane.clock, plane.config).get(DATA).formers
        later, earlier = (one.command.split()[-1] for one in listed)
        found = []
        for former in (earlier, earlier, earlier, later, later, earlier):
            await restores.undo("shop", "web", former=former)
            await restores.turn()
            found.append(disk.volumes[DATA])
        assert found == ["former", "second", "former", "first", "former", "second"]
        with pytest.raises(NotFoundError, match="no former data other"):
            await restores.undo("shop", "web", former="other")


async def test_a_failed_second_undo_keeps_the_data_that_the_service_has_changed(tmp_path: Path) -> None:
    async with serving(tmp_path) as plane:
        disk = Disk()
        restores = await restores_of(plane, disk)
        await restores.restore("shop", "web", is_beside=False)
        await restores.undo("shop", "web")
        disk.fails = "before"
        with pytest.raises(HostError):
            await restores.undo("shop", "web")
        await restores.turn()
        assert sorted(disk.volumes.values()) == ["backup", "former"]


async def test_an_undo_never_brings_an_empty_volume(tmp_path: Path) -> None:
    async with serving(tmp_path) as plane:
        disk = Disk()
        disk.volumes[DATA] = ""
        restores = await restores_of(plane, disk)
        await restores.restore("shop", "web", is_beside=False)
        with pytest.raises(NotFoundError, match="no former data"):
            await restores.undo("shop", "web")
        assert disk.volumes[DATA] == "backup"


async def test_a_kill_leaves_all_volumes_with_data_of_the_same_time(tmp_path: Path) -> None:
    backup = msgspec.structs.replace(BACKUP, parts=FILES_OF_TWO)
    async with serving(tmp_path) as plane:
        killed: list[asyncio.Task[object]] = []
        results: list[str] = []
        mixed = 0
        while True:
            disk = Disk(DATA, LOGS)
            restores = await restores_of(plane, disk, TWO_VOLUMES, backup)
            disk.steps_left = len(killed)  # later each time
            restoring = asyncio.create_task(restores.restore("shop", "web", is_beside=False))
            dying = asyncio.create_task(disk.killed.wait())
            await asyncio.wait({restoring, dying}, return_when=asyncio.FIRST_COMPLETED)
            if restoring.done():
                dying.cancel()
                break
            killed.append(restoring)
            if disk.volumes[DATA] != disk.volumes[LOGS]:
                mixed += 1
                await Volumes(plane.tables, plane.cache, plane.clock, plane.config).unlock([DATA, LOGS], "is being")
                scheduler = Scheduler(plane.store, plane.tables, plane.cache, plane.clock, plane.config)
                assert [decision.result.node for decision in scheduler.decide()] == [None]
            await (await restores_of(plane, disk, "", backup)).turn()  # the server starts again
            results.append(disk.volumes[DATA])
            assert disk.volumes[LOGS] == results[-1]
            assert len(disk.volumes) == (2 if results[-1] == "former" else 4)
            await plane.until(lambda: plane.deployments.get("shop").status == "ready")
        assert {disk.volumes[DATA], disk.volumes[LOGS]} == {"backup"}
        assert results == ["former"] * 7 + ["backup"]
        assert mixed == 2
        for task in killed:
            task.cancel()
        await asyncio.gather(*killed, return_exceptions=True)


async def test_a_service_waits_for_a_lost_node_with_half_of_its_data(tmp_path: Path) -> None:
    async with serving(tmp_path) as plane:
        disk = Disk(DATA, LOGS)
        restores = await restores_of(plane, disk, TWO_VOLUMES, msgspec.structs.replace(BACKUP, parts=FILES_OF_TWO))
        disk.lost = LOGS
        with pytest.raises(ConflictError, match="gets its present data back"):
            await restores.restore("shop", "web", is_beside=False)
        await restores.turn()
        assert (disk.volumes[DATA], disk.volumes[LOGS]) == ("backup", "former")
        await plane.until(lambda: "volume data is being restored" in plane.deployments.get("shop").message)
        disk.lost, disk.is_lost = (), False
        await restores.turn()
        assert disk.volumes == {DATA: "former", LOGS: "former"}
        await plane.until(lambda: plane.deployments.get("shop").status == "ready")


async def test_the_volumes_of_all_replicas_or_of_one_are_replaced(tmp_path: Path) -> None:
    keys = [("shop", "data", str(number)) for number in (1, 2, 3)]
    parts = tuple(DataPart(name="data", file=str(number), snapshot="1", replica=number) for number in (1, 2))
    async with serving(tmp_path) as plane:
        disk = Disk(*keys)
        restores = await restores_of(plane, disk, OWN_VOLUMES, msgspec.structs.replace(BACKUP, parts=parts))

        def found() -> list[str]:
            return [disk.volumes[key] for key in keys]

        restored = await restores.restore("shop", "web", is_beside=False)
        assert restored.unchanged_volumes == ("shop/data/3",)
        assert found() == ["backup", "backup", "former"]
        await restores.undo("shop", "web")
        assert found() == ["former"] * 3
        await restores.restore("shop", "web", is_beside=False, replica=2)
        assert found() == ["former", "backup", "former"]
        with pytest.raises(InvalidError, match="shop/web/4 cannot be replaced"):
            await restores.restore("shop", "web", is_beside=False, replica=4)


async def test_other_operations_are_refused_during_a_restore(tmp_path: Path) -> None:
    async with serving(tmp_path) as plane:
        disk = Disk()
        restores = await restores_of(plane, disk)
        restore_volume = disk.restore_volume
        volumes = Volumes(plane.tables, plane.cache, plane.clock, plane.config)
        of_other_server = await restores_of(plane, disk, "", server=NodeId("n0000000other"))

        async def try_others(*given: object) -> None:
            for operation in (
                lambda: plane.admission.delete("shop"),
                lambda: volumes.release("shop/data"),
                lambda: volumes.claim(DATA, "is being removed").__aenter__(),
                lambda: of_other_server.restore("shop", "web", is_beside=False),
            ):
                with pytest.raises(ConflictError, match="volume shop/data is being restored"):
                    await operation()
            await restore_volume(*given)

        disk.restore_volume = try_others
        await restores.restore("shop", "web", is_beside=False)
        assert disk.volumes[DATA] == "backup"
        await plane.admission.delete("shop")


async def test_only_the_next_process_of_a_server_ends_its_claims(tmp_path: Path) -> None:
    async with serving(tmp_path) as plane:
        await plane.deployed(SPEC)
        first = plane.deps().data
        async with first.volumes.claims.hold([DATA], "is being moved to node-2"):
            await first.restores.turn()
            await (await restores_of(plane, Disk(), "", server=NodeId("n0000000other"))).turn()
            assert first.volumes.get(DATA).activity == "is being moved to node-2"
            restarted = plane.deps().data
            await restarted.restores.turn()
            assert restarted.volumes.get(DATA).activity == ""


async def test_the_loop_that_ends_claims_waits_until_the_store_was_read(tmp_path: Path) -> None:
    async with serving(tmp_path) as plane:
        await plane.deployed(SPEC)
        cache = WatchCache(plane.store, plane.tables.watched, plane.clock, plane.config.store, plane.config.loop)
        async with plane.deps().data.volumes.claims.hold([DATA], "is being moved to node-2"):
            watching = asyncio.create_task(VolumeClaims(plane.tables, cache, plane.clock, NODE).watch())
            reading = asyncio.create_task(cache.run())  # tasks start in the order of their creation
            try:
                await asyncio.wait_for(watching, DEADLINE_S)
            finally:
                reading.cancel()
                await asyncio.gather(reading, return_exceptions=True)
            assert (await plane.tables.volume_claims.get(*DATA)).value is None


async def events_of(plane: ControlPlane) -> list[str]:
    """Return what `zlayer events shop` reports about restores."""
    events = await plane.decisions.list("shop", "", limit=1000)
    return [event.message for event in events if event.kind in ("volume", "not-restored")]


@pytest.mark.parametrize(
    ("steps", "data", "event"),
    [
        (0, "former", "the restore of abc123 did not finish, and the data was not replaced"),
        (2, "former", "the restore of abc123 did not finish, and the data was not replaced"),
        (3, "backup", "volume shop/data got other data by `zlayer restore`"),
    ],
)
async def test_a_killed_restore_gets_one_true_event(tmp_path: Path, steps: int, data: str, event: str) -> None:
    async with serving(tmp_path) as plane:
        disk = Disk()
        restores = await restores_of(plane, disk)
        volumes = Volumes(plane.tables, plane.cache, plane.clock, plane.config)
        disk.steps_left = steps
        restoring = asyncio.create_task(restores.restore("shop", "web", is_beside=False))
        await asyncio.wait_for(disk.killed.wait(), DEADLINE_S)
        assert volumes.get(DATA).activity == "is being restored"
        await (await restores_of(plane, disk, "")).turn()  # the server starts again
        assert (disk.volumes[DATA], await events_of(plane)) == (data, [event])
        volume = volumes.get(DATA)
        assert (volume.activity, [one.backup for one in volume.formers]) == ("", ["abc123"] * (data == "backup"))
        restoring.cancel()
        await asyncio.gather(restoring, return_exceptions=True)


async def test_a_restore_that_is_completed_after_a_kill_starts_the_service_and_sets_its_passwords(
    tmp_path: Path,
) -> None:
    async with serving(tmp_path) as plane:
        disk = Disk()
        restores = await restores_of(plane, disk)
        await plane.admission.stop("shop", "web")
        disk.steps_left = 3
        restoring = asyncio.create_task(restores.restore("shop", "web", is_beside=False))
        await asyncio.wait_for(disk.killed.wait(), DEADLINE_S)
        restarted, ready = await restores_of(plane, disk, ""), []

        async def set_passwords(*_: object) -> tuple[str, ...]:
            ready.append(plane.deployments.service("shop", "web").replicas)
            return ()

        restarted._read_values, restarted._backups.restore_passwords = set_passwords, set_passwords
        await restarted.turn()
        await plane.until(lambda: plane.deployments.service("shop", "web").replicas == 1)
        await restarted.turn()
        await restarted.turn()
        assert (disk.volumes[DATA], ready) == ("backup", [1])
        restoring.cancel()
        await asyncio.gather(restoring, return_exceptions=True)


async def test_a_failed_exchange_is_not_reported_as_done(tmp_path: Path) -> None:
    async with serving(tmp_path) as plane:
        disk = Disk()
        restores = await restores_of(plane, disk)
        disk.fails = "before"
        with pytest.raises(HostError):
            await restores.restore("shop", "web", is_beside=False)
        await restores.turn()
        assert await events_of(plane) == ["the restore of abc123 did not finish, and the data was not replaced"]


async def test_the_backup_of_another_service_needs_rights_on_both(tmp_path: Path) -> None:
    async with serving(tmp_path) as plane, reached(plane) as remote:
        await plane.deployed(SPEC)
        path, request = "/api/v1/deployments/shop/services/web/restore", {"is_beside": False, "source": "blog/db"}
        for allowed, status in ((["shop"], 403), (["blog"], 403), (["shop", "blog"], 404)):
            key = {"name": "-".join(allowed), "role": "operator", "deployments": allowed}
            made = await plane.request("POST", "/api/v1/access/keys", key)
            assert (await remote.request("POST", path, request, token=made.json["key"])).status == status


async def test_half_a_restore_of_an_earlier_release_is_taken_back(tmp_path: Path) -> None:
    async with serving(tmp_path) as plane:
        disk, backup = Disk(DATA, LOGS), msgspec.structs.replace(BACKUP, parts=FILES_OF_TWO)
        restores = await restores_of(plane, disk, TWO_VOLUMES, backup)
        disk.steps_left = 5
        restoring = asyncio.create_task(restores.restore("shop", "web", is_beside=False))
        await asyncio.wait_for(disk.killed.wait(), DEADLINE_S)
        assert disk.volumes[DATA] != disk.volumes[LOGS]
        for table, older in (
            (plane.tables.volumes, {"claim": ""}),
            (plane.tables.data_restores, {"is_claimed": False}),
        ):
            records = plane.cache.snapshot(table).values()
            writes = [table.op_put(one.key, msgspec.structs.replace(one.value, **older)) for one in records]
            await plane.cache.write(plane.tables, (), writes)
        await (await restores_of(plane, disk, "", backup)).turn()
        assert disk.volumes == {DATA: "former", LOGS: "former"}
        await plane.until(lambda: plane.deployments.get("shop").status == "ready")
        restoring.cancel()
        await asyncio.gather(restoring, return_exceptions=True)
