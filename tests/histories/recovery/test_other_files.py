"""A folder with files of unknown origin keeps its services waiting, until an operator keeps or replaces the files."""

import asyncio

import pytest

from histories.recovery.apps import read_files
from histories.recovery.disks import COPIED, COPIED_ROW, prepare_folder
from histories.recovery.hurry import PAUSE_S
from histories.recovery.machine import FILES
from histories.recovery.plans import list_kept
from histories.recovery.site import Site
from histories.recovery.story import CATCH_UP_S, DAY_S, Story, read_rows, restore_all
from histories.recovery.test_missing_data import list_marked, lose_server
from histories.recovery.test_new_machine import UPLOADS, recover_state
from histories.recovery.test_recovery import play
from histories.simulated_server import DATA, CommandFailedError
from zlayer.client.api_client import ApiError
from zlayer.errors import ConflictError, LossNotConfirmedError


async def fail_recovery(site: Site) -> str:
    with pytest.raises(CommandFailedError) as failed:
        await restore_all(site)
    return str(failed.value)


@pytest.mark.parametrize("is_continuous", [False, True])
@pytest.mark.parametrize("is_copied_later", [False, True])
def test_the_services_wait_for_weeks_and_the_advice_restores_them(is_copied_later: bool, is_continuous: bool) -> None:
    async def steps(story: Story) -> None:
        site = await recover_state(story, {} if is_copied_later else dict.fromkeys((DATA, UPLOADS), COPIED))
        for key in (DATA, UPLOADS) if is_copied_later else ():
            prepare_folder(site.machine, key, COPIED)
        advice = list_kept(await fail_recovery(site))
        for days in (2, 6, 2):
            await story.pass_time(days * DAY_S)
        with pytest.raises(ConflictError, match="lacks its data"):
            await site.control.run("scale shop/db 1")
        assert list_kept(await fail_recovery(site)) == advice
        assert (await site.read_service(), list_marked(site)) == (None, {DATA, UPLOADS})
        assert site.machine.folders[DATA, ""].rows == site.machine.folders[UPLOADS, ""].rows == {COPIED_ROW}

        for command in advice.values():
            await site.control.run(command)
        assert (await read_rows(site), read_files(site)) == (story.saved, story.saved_files)
        assert "warning" not in await restore_all(site)

    play(steps, app=("uploads",), is_continuous=is_continuous)


@pytest.mark.parametrize("service", ["uploads", "report"])
def test_a_confirmed_start_keeps_the_files(service: str) -> None:
    async def steps(story: Story) -> None:
        site = await recover_state(story, {FILES[service]: COPIED})
        assert f"zlayer start shop/{service} --yes" in await fail_recovery(site)
        with pytest.raises(LossNotConfirmedError, match="has other files"):
            await site.control.run(f"start shop/{service}")
        answer = await site.control.run(f"start shop/{service} --yes")
        assert "starts without the data of" in answer.warnings[0]
        await asyncio.sleep(PAUSE_S)
        assert (list_marked(site), read_files(site)[FILES[service]]) == (set(), {COPIED_ROW})
        assert "warning" not in await restore_all(site)

        await asyncio.sleep(CATCH_UP_S)
        story.site = site
        assert "warning" not in await restore_all(await lose_server(story))

    play(steps, app=(service,))


def test_a_restore_without_consent_for_the_bind_mount_starts_nothing() -> None:
    async def steps(story: Story) -> None:
        site = await recover_state(story, {UPLOADS: COPIED})
        with pytest.raises(ApiError, match=r"(?s)has other files.*--overwrite-folders"):
            await site.control.run("restore shop/uploads")
        assert UPLOADS in list_marked(site)

    play(steps, app=("uploads",))


def test_a_folder_that_was_emptied_is_filled() -> None:
    async def steps(story: Story) -> None:
        site = await recover_state(story, {DATA: COPIED})
        await fail_recovery(site)
        del site.machine.folders[DATA, ""]
        assert "warning" not in await restore_all(site)
        assert await read_rows(site) == story.saved

    play(steps)


def test_a_restore_of_the_state_on_the_same_machine_stops_nothing() -> None:
    async def steps(story: Story) -> None:
        await story.older_state()
        assert not list_marked(story.site)

    play(steps, app=("uploads",))


def test_the_advice_says_how_long_the_present_files_are_kept() -> None:
    async def steps(story: Story) -> None:
        site = await recover_state(story, dict.fromkeys((DATA, UPLOADS), COPIED))
        warnings = [line for line in (await fail_recovery(site)).splitlines() if line.startswith("warning: ")]
        (expiring,) = (line for line in warnings if "deleted after 7 days" in line)
        (lasting,) = (line for line in warnings if ".zlayer-former-ID" in line)
        assert "volume shop/data" in expiring
        assert "bind mount" in lasting

    play(steps, app=("uploads",))
