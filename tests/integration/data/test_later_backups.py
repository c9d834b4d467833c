"""Backups of data that are newer than a restored state, at targets that fail."""

from pathlib import Path

import msgspec
from rig.control.control_plane import NODE, serving, shop

from zlayer.base.clock import WallClock
from zlayer.data import DataBackups, DataTargets
from zlayer.data.backups.later_backups import LaterBackups
from zlayer.errors import DataBackupError
from zlayer.model.storage.data import DataBackup, TargetRequest

SPEC = shop(replicas=1) + "    volumes: [{name: data, target: /data}]\n"
BACKUP = DataBackup(id="", deployment="shop", service="web", method="files", made_at=1.0, target="", parts=())


class Targets:
    """Answers as `Nodes` does. Each target has one backup, with the target's name as id."""

    own = NODE

    def __init__(self):
        self.down = {"far"}
        self.reads = 0

    async def ask(self, node, call):
        self.reads += 1
        name = call.repository.address.split("/")[1]
        if name in self.down:
            raise DataBackupError("the connection was refused")
        return (msgspec.structs.replace(BACKUP, id=name),)


class NoWait(WallClock):
    async def sleep(self, seconds):
        pass


def later_backups(plane, mark):
    async def check(repository):
        return 0.1

    state, clock, nodes = (plane.tables, plane.cache), WallClock(), Targets()
    targets = DataTargets(*state, plane.certificates.sealer, clock, plane.backups.recovery_keys, check)
    return LaterBackups(*state, DataBackups(*state, targets, clock, nodes), NoWait(), mark), targets, nodes


def listed(plane):
    return {key[2] for key in plane.cache.snapshot(plane.tables.data_backups)}


async def test_a_target_that_failed_is_read_again_although_another_answered(tmp_path: Path) -> None:
    async with serving(tmp_path) as plane:
        await plane.deployed(SPEC)
        later, targets, nodes = later_backups(plane, tmp_path / "mark")
        for name in ("near", "far"):
            await targets.put(name, TargetRequest(address=f"/{name}"))

        (tmp_path / "mark").touch()
        await later.turn()
        assert listed(plane) == {"near"}
        assert "the connection was refused" in later.problem()
        assert later.is_unread("Shop")
        assert (tmp_path / "mark").exists()
        nodes.down.clear()
        await later.turn()
        assert listed(plane) == {"near", "far"}
        assert (later.problem(), later.is_unread("Shop"), (tmp_path / "mark").exists()) == ("", False, False)
        reads = nodes.reads
        await later.turn()
        assert nodes.reads == reads


async def test_a_deployment_and_a_target_that_are_added_again_are_read(tmp_path: Path) -> None:
    async with serving(tmp_path) as plane:
        later, targets, _ = later_backups(plane, tmp_path / "mark")
        await targets.put("one", TargetRequest(address="/one"))
        await later.turn()
        await plane.deployed(SPEC)
        await later.turn()
        assert listed(plane) == {"one"}
        await targets.put("two", TargetRequest(address="/two"))
        await later.turn()
        assert listed(plane) == {"one", "two"}


async def test_refresh_returns_the_number_of_added_backups(tmp_path: Path) -> None:
    async with serving(tmp_path) as plane:
        _, targets, nodes = later_backups(plane, tmp_path / "mark")
        await targets.put("one", TargetRequest(address="/one"))
        assert await DataBackups(plane.tables, plane.cache, targets, WallClock(), nodes).refresh("shop") == 1


async def test_a_target_that_is_added_under_another_name_gets_its_backups_back(tmp_path: Path) -> None:
    async with serving(tmp_path) as plane:
        later, targets, _ = later_backups(plane, None)
        await targets.put("old", TargetRequest(address="/nas"))
        await later.search("shop")
        await targets.remove("old")
        await targets.put("new", TargetRequest(address="/nas"))
        await later._backups.search_orphans()
        assert [(backup.id, backup.target) for backup in later._backups.list("shop", "web")] == [("nas", "new")]
