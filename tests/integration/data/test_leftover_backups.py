"""The backups of services that are no longer deployed."""

import time
from types import SimpleNamespace

import pytest
from rig.control.control_plane import NODE, serving, shop

from zlayer.base.clock import WallClock
from zlayer.data import DataBackups, DataTargets
from zlayer.data.backups.leftover_backups import LeftoverBackups
from zlayer.errors import ConflictError
from zlayer.model.storage.data import DataBackup, TargetRequest


async def answer(*_):
    return 0.1


async def test_the_backups_of_a_removed_service_stay_until_they_are_removed(tmp_path):
    async with serving(tmp_path) as plane:
        await plane.deployed(shop(replicas=1))
        state, clock = (plane.tables, plane.cache), WallClock()
        targets = DataTargets(*state, plane.certificates.sealer, clock, plane.backups.recovery_keys, answer)
        await targets.put("near", TargetRequest(address="/near"))
        backups = DataBackups(*state, targets, clock, SimpleNamespace(own=NODE, ask=answer))
        ages = {("shop", "web"): (400, 500), ("shop", "db"): (100, 300, 400), ("blog", "db"): (400, 500)}
        for (deployment, service), all_days in ages.items():
            for days in all_days:
                names = {"id": str(999 - days), "deployment": deployment, "service": service, "target": "near"}
                backup = DataBackup(method="files", made_at=time.time() - days * 86400, **names)
                put = plane.tables.data_backups.op_put((deployment, service, backup.id), backup)
                await plane.cache.write(plane.tables, (), (put,))
        leftovers = LeftoverBackups(*state, backups)
        assert not [name for name in plane.deps().data.loops(plane.tables.store) if "removed services" in name]
        assert await leftovers.remove_all("blog", "db") == 2
        left = {key: [999 - int(backup.id) for backup in backups.list(*key)] for key in list(ages)[:2]}
        assert left == {("shop", "web"): [400, 500], ("shop", "db"): [100, 300, 400]}
        with pytest.raises(ConflictError, match="is deployed"):
            await leftovers.remove_all("shop", "web")
