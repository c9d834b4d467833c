"""When a scheduled backup waits, and what a restore reports about later migrations."""

import asyncio
from pathlib import Path

import msgspec
from rig.control.control_plane import NODE, serving, shop

from zlayer.config import SpecLimits
from zlayer.data.backups.data_core import find_later_jobs, find_later_releases, note_result
from zlayer.model.deployment import BackupPolicy
from zlayer.model.jobs import RunRecord
from zlayer.model.storage.data import DataBackup, ExchangedVolume, TargetRecord
from zlayer.model.storage.major_upgrades import UpgradeRecord
from zlayer.spec import parse

KEY = ("shop", "web")
SPEC = shop(replicas=1) + "    volumes: [{name: data, target: /data}]\n"


async def test_a_backup_that_is_due_during_an_upgrade_waits_and_does_not_fail(tmp_path: Path) -> None:
    async with serving(tmp_path) as plane:
        await plane.deployed(SPEC)
        data, spec, now = plane.deps().data, plane.deployments.record("shop").spec.services["web"], plane.clock.now()
        await data.schedule._update_plans({KEY: BackupPolicy()}, now)
        assert data.schedule._can_begin(KEY, now)
        volume = ExchangedVolume(volume=("shop", "data"), kept=("copy", "data"), node=NODE)
        upgrade = UpgradeRecord(
            at=now, deployment="shop", exchanges=(volume,), before=spec, before_major="1", after=spec, after_major="2"
        )
        target = plane.tables.data_targets.op_put(("nas",), TargetRecord(address="/nas", added_at=now))
        await plane.cache.write(plane.tables, (), (plane.tables.data_upgrades.op_put(KEY, upgrade), target))
        assert not data.schedule._can_begin(KEY, now)
        assert not await data.backups.make_due(*KEY)
        assert (data.schedule.plans()[KEY].failures, data.schedule.plans()[KEY].good_at) == (0, 0.0)


async def test_a_backup_waits_for_a_new_replica_until_its_start_grace_ends(tmp_path: Path) -> None:
    async with serving(tmp_path) as plane:
        await plane.deployed(SPEC + "    health: {start_grace: 2m}\n")
        schedule, (stored,) = plane.deps().data.schedule, plane.cache.snapshot(plane.tables.status).values()
        now = plane.clock.now()
        starting = msgspec.structs.replace(stored.value, health="starting", started_at=now)
        await plane.cache.write(plane.tables, (), (plane.tables.status.op_put(stored.key, starting),))
        assert [schedule._can_begin(KEY, now + after_s) for after_s in (1, 121)] == [False, True]


async def test_a_service_with_backup_but_without_to_uses_the_first_target_and_those_for_all(tmp_path: Path) -> None:
    async with serving(tmp_path) as plane:
        await plane.deployed(SPEC)
        plane.deployments.record("shop").spec.services["web"] = msgspec.structs.replace(
            plane.deployments.record("shop").spec.services["web"], backup=BackupPolicy()
        )  # the rig's node has the first edition, which lacks the field
        for at, (name, has_all) in enumerate({"local": False, "spare": False, "offsite": True}.items()):
            record = TargetRecord(address=f"/{name}", added_at=at, has_all=has_all)
            await plane.cache.write(plane.tables, (), (plane.tables.data_targets.op_put((name,), record),))
        assert plane.deps().data.backups.targets_of(*KEY) == ["local", "offsite"]


def test_only_a_release_that_ran_after_the_backup_is_named() -> None:
    text = "{version: v1, deployment: shop, services: {db: {postgres: 17}, web: {image: {name: a}, release: [m]}}}"
    spec = parse(text, source="shop.yaml", limits=SpecLimits()).require()
    backup = DataBackup(id="a", deployment="shop", service="db", method="postgres", made_at=10.0)
    run = RunRecord(deployment="shop", service="web-release", run=1, revision=1, trigger="deploy", code=0)
    found = [find_later_releases(spec, "db", backup, [msgspec.structs.replace(run, ended_at=at)]) for at in (9, 11)]
    assert found == [(), ("shop/web-release",)]


def test_only_a_job_that_wrote_to_a_restored_volume_after_the_backup_is_named() -> None:
    job = "{rtype: job, image: {name: a}, volumes: [{name: static, target: /static}]}"
    text = f"{{version: v1, deployment: shop, services: {{assets: {job}}}}}"
    spec = parse(text, source="shop.yaml", limits=SpecLimits()).require()
    backup = DataBackup(id="a", deployment="shop", service="web", method="files", made_at=10.0)
    run = RunRecord(deployment="shop", service="assets", run=1, revision=1, trigger="deploy", code=0)
    found = [
        find_later_jobs(spec, [("shop", volume)], backup, [msgspec.structs.replace(run, ended_at=at)])
        for volume, at in (("static", 9), ("uploads", 11), ("static", 11))
    ]
    assert found == [(), (), ("shop/assets",)]


async def test_removing_a_target_names_the_services_that_have_no_other_backup(tmp_path: Path) -> None:
    async with serving(tmp_path) as plane:
        for service, target in (("db", "old"), ("web", "old"), ("web", "new")):
            backup = DataBackup(
                id=target, deployment="shop", service=service, method="files", made_at=1.0, target=target
            )
            await plane.tables.data_backups.put(("shop", service, target), backup)
            await plane.tables.data_targets.put(target, TargetRecord(address=f"/{target}", added_at=1.0))
        removed = await plane.zlayer("backup", "target", "rm", "old", "--yes")
        assert (removed.code, removed.err.splitlines()[0]) == (0, "warning: only old has backups of shop/db")


async def test_a_failed_backup_is_tried_again_at_once_after_a_restore(tmp_path: Path) -> None:
    async with serving(tmp_path) as plane:
        await plane.deployed(SPEC)
        services = plane.deployments.record("shop").spec.services
        services["web"] = msgspec.structs.replace(services["web"], backup=BackupPolicy())
        schedule, tables, now = plane.deps().data.schedule, plane.tables, plane.clock.now()
        plan = (await schedule._update_plans({KEY: BackupPolicy()}, now))[KEY]
        failed = note_result(plan, now - 1, "its node does not answer", now - 1)
        restored = msgspec.structs.replace(plane.cache.find(tables.volumes, "shop", "data").value, replaced_at=now)
        writes = (tables.data_plans.op_put(KEY, failed), tables.volumes.op_put(("shop", "data"), restored))
        await plane.cache.write(tables, (), writes)
        await asyncio.wait_for(schedule.turn(), 30)
        assert schedule.plans()[KEY].started_at >= now
