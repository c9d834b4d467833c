"""A recovery fills each folder that has no data, and names each backup that it leaves unused."""

import asyncio
import re

import pytest
from msgspec.structs import replace

from histories.recovery.apps import WHOLE_APP, read_files, read_spec
from histories.recovery.disks import COPIED, WITHOUT_DATA, prepare_folder
from histories.recovery.hurry import PAUSE_S
from histories.recovery.invariants import make_history, simulate
from histories.recovery.machine import FILES
from histories.recovery.site import Site
from histories.recovery.story import CATCH_UP_S, Story, read_rows, restore_all
from histories.recovery.test_missing_data import deploy, list_marked, lose_server
from histories.recovery.test_recovery import play
from histories.routes import call_route
from histories.simulated_nodes import Folder
from histories.simulated_server import DATA, SERVER, CommandFailedError
from zlayer.data.volumes.lost_data import is_waiting
from zlayer.errors import ConflictError
from zlayer.model.deployment import Dependency
from zlayer.model.storage.data import DataRestoreRequest
from zlayer.model.verdict_core import awaits_missing_data

UPLOADS = FILES["uploads"]


async def recover_state(story: Story, states: dict[tuple[str, ...], str]) -> Site:
    machine = story.new_machine(is_prepared=False)
    for key, state in states.items():
        prepare_folder(machine, key, state)
    await story.site.stop()
    site = await story.restore_state(machine)
    await asyncio.sleep(PAUSE_S)
    return site


@pytest.mark.parametrize("state", WITHOUT_DATA)
def test_a_folder_without_data_is_filled(state: str) -> None:
    async def steps(story: Story) -> None:
        site = await recover_state(story, dict.fromkeys((DATA, *FILES.values()), state))
        assert list_marked(site) == {DATA, *FILES.values()}
        assert "warning" not in await restore_all(site)
        assert (await read_rows(site), read_files(site)) == (story.saved, story.saved_files)

    play(steps, app=WHOLE_APP)


def test_the_seeds_find_a_service_that_starts_on_unknown_files(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("zlayer.data.state.folders_core.FolderFacts.is_prepared", False)
    assert simulate(make_history(3))[0]


def test_a_restore_that_would_deviate_from_the_plan_is_refused() -> None:
    async def steps(story: Story) -> None:
        site = await lose_server(story)
        plan = await call_route(site.control.deps, "POST", "/api/v1/recovery-plan")
        planned = {volume.name: volume.backup for step in plan.steps for volume in step.volumes}
        prepare_folder(site.machine, UPLOADS, COPIED)
        with pytest.raises(ConflictError, match="has other files than backup"):
            await site.control.call(
                "restore_data", "shop", "uploads", DataRestoreRequest(is_beside=False, planned=planned)
            )
        other = DataRestoreRequest(is_beside=False, planned=dict.fromkeys(planned, "other"))
        with pytest.raises(ConflictError, match="which the plan does not name"):
            await site.control.call("restore_data", "shop", "db", other)
        assert DATA in list_marked(site)

    play(steps, app=("uploads",))


@pytest.mark.parametrize("saved_bytes", [0, 1])
def test_the_same_machine_stops_a_service_only_if_its_empty_folder_had_files(saved_bytes: int) -> None:
    async def steps(story: Story) -> None:
        site, tables = story.site, story.site.tables
        for stored in await tables.data_backups.all():
            parts = tuple(replace(part, read_bytes=saved_bytes) for part in stored.value.parts)
            await tables.data_backups.put(stored.key, replace(stored.value, parts=parts))
        await site.control.data.state_backups.create()
        await asyncio.sleep(CATCH_UP_S)
        await site.stop()
        for key in (UPLOADS, FILES["app"]):
            site.machine.folders[key, ""] = Folder()
        site = await story.restore_state(site.machine)
        waiting = {name for name in read_spec(site).services if is_waiting(site.cache, site.tables, "shop", name)}
        assert waiting == ({"uploads", "app"} if saved_bytes else set())

    play(steps, app=("uploads", "app"))


def test_a_bind_mount_that_its_node_does_not_allow_keeps_its_service_waiting() -> None:
    async def steps(story: Story) -> None:
        site = await lose_server(story)
        site.machine.forbidden.add(UPLOADS)
        with pytest.raises(CommandFailedError, match=rf"{SERVER} does not allow the folder /srv.*allow_host_path"):
            await restore_all(site)
        site.machine.forbidden.clear()
        await restore_all(site)
        assert read_files(site) == story.saved_files

    play(steps, app=("uploads",))


def test_a_change_does_not_wait_for_a_service_that_needs_missing_data() -> None:
    async def steps(story: Story) -> None:
        spec = read_spec(story.site)
        web = replace(spec.services["app"], name="web", volumes=(), backup=None, depends=(Dependency(service="db"),))
        await deploy(story.site, spec := replace(spec, services={**spec.services, "web": web}))
        await story.backup()
        site = await lose_server(story)
        await deploy(site, replace(spec, services={**spec.services, "web": replace(web, env={"KEY": "2"})}))
        state = await call_route(site.control.deps, "GET", "/api/v1/deployments/shop/status")
        assert awaits_missing_data(getattr(state, "content", state).services)

    play(steps, app=("app",))


def test_status_warns_if_a_changed_state_has_not_reached_its_target_for_10_minutes() -> None:
    def list_warnings(site: Site) -> list[str]:
        return [one.message for one in site.control.data.schedule.summary().problems if one.service == "state"]

    async def steps(story: Story) -> None:
        site, saving = story.site, story.site.machine.data.save_state
        released = asyncio.Event()

        async def wait_for_lock(*arguments: object) -> None:
            await released.wait()
            await saving(*arguments)

        site.machine.data.save_state = wait_for_lock
        await story.deploy("db", "postgres:17-format0", "stop: {drain: 9s}")
        await story.pass_time(400.0)
        assert not list_warnings(site)
        await story.pass_time(200.0)
        (warning,) = list_warnings(site)
        assert re.match(r"its last changes have not reached nas-\d+", warning)
        released.set()
        await asyncio.sleep(CATCH_UP_S)
        assert not list_warnings(site)
        assert not await (await lose_server(story)).tables.state_delays.all()

    play(steps, is_continuous=True)


def test_without_a_target_the_summary_claims_no_backup_of_the_state() -> None:
    async def steps(story: Story) -> None:
        schedule = story.site.control.data.schedule
        assert schedule.summary().has_backups
        await story.remove_target()
        await asyncio.sleep(CATCH_UP_S)
        assert not schedule.summary().has_backups

    play(steps, is_continuous=True)
