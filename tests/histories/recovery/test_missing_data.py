"""No command starts a service without its data, unless it says so."""

import asyncio
import re
import shlex

import msgspec
import pytest

from histories.recovery.apps import WHOLE_APP, read_files, read_spec
from histories.recovery.hurry import PAUSE_S
from histories.recovery.machine import FILES, WRITERS
from histories.recovery.site import Site
from histories.recovery.story import CATCH_UP_S, Story, read_rows, restore_all, until
from histories.recovery.test_recovery import play
from histories.routes import call_route
from histories.rules import ViolationError
from histories.simulated_nodes import Folder
from histories.simulated_server import DATA
from zlayer.cli.app.job import print_data_wait
from zlayer.control.admission.missing_data import list_missing
from zlayer.errors import ConflictError, LossNotConfirmedError
from zlayer.model.deployment import Deployment
from zlayer.model.records import ScaleRecord
from zlayer.model.storage.data import DataRestoreRequest

FIRST_ROWS = (["follow why shop/db"], ["scale shop/db 1"], ["down and deploy"])


async def lose_server(story: Story) -> Site:
    await story.site.stop()
    site = await story.restore_state(story.new_machine())
    await asyncio.sleep(PAUSE_S)
    return site


def list_marked(site: Site) -> set[tuple[str, ...]]:
    return set(list_missing(site.cache, site.tables, "shop"))


async def store_as_before(site: Site) -> None:
    """Leave the waits as 0.5.0 stores them, in one transaction."""
    tables, replace = site.tables, msgspec.structs.replace
    writes = [tables.scale.op_put(one.key, replace(one.value, has_marks=False)) for one in await tables.scale.all()]
    for one in await tables.volumes.all():
        unmarked = tables.volumes.op_put(one.key, replace(one.value, missing=None))
        writes.append(unmarked if one.value.node else tables.volumes.op_delete(one.key))
    await site.cache.write(tables, (), writes)


def test_no_hurried_command_hides_the_data_of_a_whole_app() -> None:
    steps = [
        *("scale shop/db 1", "start shop/db", "start shop/uploads", "start shop/report", "job run shop/report"),
        *("restart shop", "deploy", "rollout undo shop", "add a writer", "down and deploy", "follow status"),
    ]
    play(lambda story: story.hurried_recovery(steps), app=WHOLE_APP)


@pytest.mark.parametrize("is_continuous", [False, True])
def test_a_renamed_database_waits_and_gets_the_newest_data_of_its_former_name(is_continuous: bool) -> None:
    async def steps(story: Story) -> None:
        if is_continuous:
            story.site.write()
            await asyncio.sleep(CATCH_UP_S)
            story.saved = await read_rows(story.site)
        await story.hurried_recovery(["rename the database", "scale shop/main 1", "follow why shop/main"])

    play(steps, is_continuous=is_continuous)


def test_the_advice_for_a_removed_node_restores_the_backup() -> None:
    play(lambda story: story.lose_worker(["follow why shop/db"]))


@pytest.mark.parametrize("steps", FIRST_ROWS, ids=" ".join)
def test_the_search_finds_an_empty_start_without_the_marks(monkeypatch: pytest.MonkeyPatch, steps: list[str]) -> None:
    monkeypatch.setattr("zlayer.data.state.adapt_state._mark_missing", lambda *_, **__: asyncio.sleep(0, []))
    monkeypatch.setattr("zlayer.control.diagnosis.service_core.waits_for_data", lambda _: False)
    with pytest.raises(ViolationError, match="runs without the rows"):
        play(lambda story: story.hurried_recovery(steps))


def test_scale_and_start_name_the_recovery_and_a_confirmed_start_names_the_backup() -> None:
    async def steps(story: Story) -> None:
        site = await lose_server(story)
        with pytest.raises(ConflictError, match=r"volume shop/data lacks its data.*zlayer restore --all"):
            await site.control.run("scale shop/db 1")
        with pytest.raises(LossNotConfirmedError, match=r"backup \w+ of shop/db.*zlayer start shop/db --yes"):
            await site.control.run("start shop/db")
        (warning,) = (await site.control.run("start shop/db --yes")).warnings
        assert "without the data of volume shop/data: its data is in backup" in warning
        assert (await read_rows(site), list_marked(site)) == (set(), set())

    play(steps)


def test_a_start_needs_a_confirmation_while_a_target_is_unreadable_and_none_without_a_target() -> None:
    async def steps(story: Story) -> None:
        site, (target,) = await lose_server(story), story.targets
        story.buckets.repositories.clear()
        await site.cache.write(
            site.tables,
            (),
            [site.tables.data_backups.op_delete(one.key) for one in await site.tables.data_backups.all()],
        )
        with pytest.raises(LossNotConfirmedError, match="cannot be read may have a backup"):
            await site.control.run("start shop/db")
        await site.control.run(f"backup target rm {target}")
        (warning,) = (await site.control.run("start shop/db")).warnings
        assert (warning.endswith("it has no backup or copy"), await read_rows(site)) == (True, set())

    play(steps)


def test_a_release_names_the_backup_and_leaves_a_waiting_service_to_the_recovery() -> None:
    async def steps(story: Story) -> None:
        site = await lose_server(story)
        backup, wait = (await site.control.run("volume release shop/data")).warnings
        assert re.search(r"backup (\w+) of shop/db.*restore it: zlayer restore shop/db --at \1$", backup)
        assert wait.startswith("shop/db stays stopped: zlayer restore --all")
        await asyncio.sleep(PAUSE_S)
        await restore_all(site)
        assert await read_rows(site) == story.saved

    play(steps)


def test_a_wait_of_the_last_release_is_converted_only_for_empty_volumes() -> None:
    async def steps(story: Story) -> None:
        site = await lose_server(story)
        site.machine.folders[FILES["app"], ""] = Folder(rows={7}, system_id=1)
        await store_as_before(site)
        with pytest.raises(ConflictError, match="waits for the data"):
            await site.control.admission.scale("shop", "db", 1)
        await asyncio.sleep(PAUSE_S)
        assert list_marked(site) == {DATA, FILES["report"], FILES["uploads"]}
        assert "shop/app was not restored, because its volumes have files" in await restore_all(site)
        assert (await read_rows(site), read_files(site)) == (story.saved, story.saved_files | {FILES["app"]: {7}})

    play(steps, app=WHOLE_APP)


def test_an_outdated_mark_never_lets_a_recovery_replace_files() -> None:
    async def steps(story: Story) -> None:
        site = await lose_server(story)
        site.machine.folders[DATA, ""] = Folder(rows={7}, system_id=1)
        with pytest.raises(ConflictError, match="has other files"):
            await site.control.call("restore_data", "shop", "db", DataRestoreRequest(is_beside=False))
        assert (site.machine.folders[DATA, ""].rows, list_marked(site)) == ({7}, {DATA})

    play(steps)


def test_a_service_that_a_server_of_the_last_release_has_scaled_gets_no_node_and_waits_again() -> None:
    async def steps(story: Story) -> None:
        site = await lose_server(story)
        await site.tables.scale.put(("shop", "db"), ScaleRecord(wanted=1, by="operator", reason="", at=1.0))
        await asyncio.sleep(PAUSE_S)
        assert (DATA, "") not in site.machine.folders
        assert site.control.problems.list().problems[0].command == "zlayer restore --all"
        await restore_all(site)
        assert await read_rows(site) == story.saved

    play(steps)


def test_the_plan_has_a_source_for_each_volume_and_the_command_prints_it() -> None:
    async def steps(story: Story) -> None:
        site = await lose_server(story)
        plan = await call_route(site.control.deps, "POST", "/api/v1/recovery-plan")
        assert {step.service for step in plan.steps} == {"db", *WRITERS}
        printed = await restore_all(site)
        assert [line.split()[2] for line in printed.splitlines() if line.startswith("plan:")] == [
            *dict.fromkeys(step.volumes[0].name.split()[1] for step in plan.steps)
        ]
        assert ("(3 of 3)" in printed, "warning" in printed, list_marked(site)) == (True, False, set())

    play(steps, app=WRITERS)


def rename_volume(spec: Deployment, old: str, new: str) -> Deployment:
    replace = msgspec.structs.replace
    services = {
        name: replace(service, volumes=tuple(replace(v, name=new) if v.name == old else v for v in service.volumes))
        for name, service in spec.services.items()
    }
    return replace(spec, services=services)


async def deploy(site: Site, spec: Deployment) -> None:
    """Deploy as with `--yes`."""
    await site.control.admission.admit(spec)
    await asyncio.sleep(PAUSE_S)


@pytest.mark.parametrize(("volume", "is_continuous"), [("media", False), ("data", False), ("data", True)])
def test_a_volume_gets_its_newest_backup_although_later_ones_lack_it(volume: str, is_continuous: bool) -> None:
    async def steps(story: Story) -> None:
        site = await lose_server(story)
        spec = read_spec(site)
        await deploy(site, rename_volume(spec, volume, "other"))
        for name in ("db",) if volume == "data" else WRITERS:
            await site.control.run(f"start shop/{name} --yes")
            await asyncio.sleep(CATCH_UP_S)
            await site.control.run(f"backup create shop/{name}")
        await asyncio.sleep(CATCH_UP_S)
        await deploy(site, spec)
        await restore_all(site)
        assert (await read_rows(site), read_files(site)) == (story.saved, story.saved_files)

    play(steps, is_continuous=is_continuous, app=WRITERS)


def list_unmounted(site: Site) -> dict[str, str]:
    return {one.subject: one.command for one in site.control.problems.list().problems if one.kind == "missing-data"}


@pytest.mark.parametrize("is_removed", [False, True])
def test_missing_data_that_no_service_mounts_is_reported_until_it_is_restored(is_removed: bool) -> None:
    async def steps(story: Story) -> None:
        site = await lose_server(story)
        spec = read_spec(site)
        assert not list_unmounted(site)
        if is_removed:
            await site.control.run("down shop")
            await until(lambda: site.control.admission.find_record("shop") is None, "the removal")
        else:
            await deploy(site, rename_volume(spec, "data", "other"))
            await site.control.run("start shop/db --yes")
        assert len(list_unmounted(site)) == (4 if is_removed else 1), list_unmounted(site)
        assert re.search(r"warning: volume shop/data lacks its data.*backup \w+ of shop/db", await restore_all(site))
        await deploy(site, spec)
        await restore_all(site)
        assert (await read_rows(site), read_files(site), list_unmounted(site)) == (story.saved, story.saved_files, {})

    play(steps, app=WHOLE_APP)


def test_an_unmounted_volume_with_only_a_continuous_backup_is_reported() -> None:
    async def steps(story: Story) -> None:
        story.site.write()
        await asyncio.sleep(CATCH_UP_S)
        site = await lose_server(story)
        await site.control.run("down shop")
        await until(lambda: site.control.admission.find_record("shop") is None, "the removal")
        backups = site.tables.data_backups
        await site.cache.write(site.tables, (), [backups.op_delete(one.key) for one in await backups.all()])
        causes = {one.subject: one.cause for one in site.control.problems.list().problems if one.kind == "missing-data"}
        assert "the continuous backup of shop/db" in causes["shop/data"]

    play(steps, is_continuous=True)


def test_the_advice_gives_up_missing_data_that_no_service_mounts() -> None:
    async def steps(story: Story) -> None:
        site = await lose_server(story)
        await site.control.run("down shop")
        await until(lambda: site.control.admission.find_record("shop") is None, "the removal")
        assert len(list_unmounted(site)) == 2
        for command in list_unmounted(site).values():
            name = shlex.split(command.partition("zlayer volume release ")[2])[0]
            await site.control.data.volumes.release(name)
        assert (list_unmounted(site), "warning" in await restore_all(site)) == ({}, False)

    play(steps, app=("uploads",))


def change_job(spec: Deployment, value: str) -> Deployment:
    """Return the deployment with a change of its job, which the deploy then runs."""
    replace, job = msgspec.structs.replace, spec.services["report"]
    changed = replace(job, env={"VERSION": value}, job=replace(job.job, on_deploy="run"))
    return replace(spec, services={**spec.services, "report": changed})


def test_a_deploy_does_not_wait_for_a_run_whose_volume_lacks_its_data() -> None:
    async def steps(story: Story) -> None:
        site = await lose_server(story)
        await deploy(site, change_job(read_spec(site), "2"))
        details = site.control.deployments.get("shop")
        assert (details.is_settled, details.status) == (True, "stopped")
        assert details.verdict.fix.startswith("zlayer restore --all")
        await restore_all(site)
        assert (read_files(site), site.control.deployments.get("shop").status) == (story.saved_files, "ready")

    play(steps, app=("report",))


@pytest.mark.parametrize("volume", ["reports", "other"])
def test_a_later_deploy_replaces_a_run_that_waits_for_data(volume: str) -> None:
    async def steps(story: Story) -> None:
        site = await lose_server(story)
        await deploy(site, change_job(read_spec(site), "2"))
        await deploy(site, change_job(rename_volume(read_spec(site), "reports", volume), "3"))
        assert [one.value.state for one in await site.tables.runs.all()][1] == "cancelled"
        if volume == "other":
            await site.control.run("start shop/report --yes")
        await restore_all(site)
        await asyncio.sleep(PAUSE_S)
        assert [one.value.state for one in await site.tables.runs.all()][1:] == ["cancelled", "succeeded"]

    play(steps, app=("report",))


def test_a_new_run_names_the_volume_that_it_waits_for(capsys: pytest.CaptureFixture[str]) -> None:
    async def steps(story: Story) -> None:
        site = await lose_server(story)
        print_data_wait((await site.control.run("job run shop/report")).content)
        assert "waits until volume shop/reports has its data: zlayer restore --all" in capsys.readouterr().err

    play(steps, app=("report",))


def test_why_names_the_recovery_for_a_cron_that_waits_with_its_deployment() -> None:
    async def steps(story: Story) -> None:
        site, replace = await lose_server(story), msgspec.structs.replace
        spec = read_spec(site)
        cron = replace(
            spec.services["report"], name="tidy", rtype="cron", schedule="0 0 1 1 *", volumes=(), backup=None
        )
        await deploy(site, replace(spec, services={**spec.services, "tidy": cron}))
        assert (await site.control.why.explain("shop/tidy")).fix == "zlayer restore --all"
        await restore_all(site)
        assert (await site.control.why.explain("shop/tidy")).state == "ok"

    play(steps, app=("report",))


def test_a_recovery_advises_no_restore_for_a_volume_that_no_backup_has() -> None:
    async def steps(story: Story) -> None:
        site = await lose_server(story)
        await deploy(site, rename_volume(read_spec(site), "media", "other"))
        printed = await restore_all(site)
        assert "shop/app was not restored, because no backup has its volumes" in printed
        assert "zlayer restore shop/app" not in printed

    play(steps, app=WRITERS)
