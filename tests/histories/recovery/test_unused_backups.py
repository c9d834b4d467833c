"""A backup that a recovery leaves unused is named until an operator restores it or gives it up."""

import asyncio

import pytest

from histories.recovery.apps import read_files
from histories.recovery.disks import COPIED, COPIED_ROW, prepare_folder
from histories.recovery.machine import FILES
from histories.recovery.site import Site
from histories.recovery.story import CATCH_UP_S, DAY_S, Story, read_rows, restore_all
from histories.recovery.test_missing_data import lose_server
from histories.recovery.test_new_machine import UPLOADS, recover_state
from histories.recovery.test_recovery import play
from histories.simulated_nodes import Folder
from histories.simulated_server import DATA, CommandFailedError

UNREADABLE_FORMAT = 9  # the database exits on such files


def list_advice(site: Site) -> list[tuple[str, str]]:
    """Return, for each warning of `status`, the command that restores the backup and the one that gives it up."""
    commands = (one.command for one in site.control.problems.list().problems if one.kind == "unused-backup")
    parts = (command.split("; to give that data up: ") for command in commands)
    return [(restore.removeprefix("zlayer "), give_up.removeprefix("zlayer ")) for restore, give_up in parts]


@pytest.mark.parametrize("is_continuous", [False, True])
@pytest.mark.parametrize("is_copied_later", [False, True])
def test_the_warning_survives_weeks_and_a_further_recovery(is_copied_later: bool, is_continuous: bool) -> None:
    async def steps(story: Story) -> None:
        site = await recover_state(story, {} if is_copied_later else dict.fromkeys((DATA, UPLOADS), COPIED))
        for key in (DATA, UPLOADS) if is_copied_later else ():
            prepare_folder(site.machine, key, COPIED)
        await restore_all(site)
        advice = list_advice(site)
        assert len(advice) == 2
        for service in ("db", "uploads"):
            await site.control.run(f"backup create shop/{service}")
        await site.control.run("restore shop/uploads")  # has only the copied files
        for days in (2, 6, 2):
            await story.pass_time(days * DAY_S)
        assert list_advice(site) == advice

        story.site = site
        site = await lose_server(story)
        printed = await restore_all(site)
        assert (list_advice(site), read_files(site)[UPLOADS]) == (advice, {COPIED_ROW})
        for restore, _ in advice:
            assert f"to restore it: zlayer {restore}" in printed
            await site.control.run(restore)
        assert (await read_rows(site), read_files(site)) == (story.saved, story.saved_files)
        assert not list_advice(site)
        assert "warning" not in await restore_all(site)

    play(steps, app=("uploads",), is_continuous=is_continuous)


@pytest.mark.parametrize("service", ["uploads", "report"])
def test_a_backup_that_was_given_up_is_not_named_again(service: str) -> None:
    async def steps(story: Story) -> None:
        site = await recover_state(story, {FILES[service]: COPIED})
        await restore_all(site)
        await site.control.run("start shop/db --yes")
        if service == "uploads":
            await site.control.run("start shop/uploads")
        ((_, give_up),) = list_advice(site)
        answer = await site.control.run(give_up.removesuffix(" --no-wait"))
        assert "stays without the data of backup" in answer.warnings[0]
        assert (list_advice(site), read_files(site)[FILES[service]]) == ([], {COPIED_ROW})
        assert "warning" not in await restore_all(site)

        await asyncio.sleep(CATCH_UP_S)
        story.site = site
        assert "warning" not in await restore_all(await lose_server(story))

    play(steps, app=(service,))


def test_a_restore_of_the_state_on_the_same_machine_causes_no_warning() -> None:
    async def steps(story: Story) -> None:
        await story.older_state()
        assert not list_advice(story.site)

    play(steps, app=("uploads",))


def test_a_service_that_does_not_run_with_its_kept_files_fails_the_recovery() -> None:
    async def steps(story: Story) -> None:
        machine = story.new_machine(is_prepared=False)
        machine.folders[DATA, ""] = Folder(rows={COPIED_ROW}, system_id=1, format=UNREADABLE_FORMAT)
        await story.site.stop()
        site = await story.restore_state(machine)
        with pytest.raises(CommandFailedError, match=r"(?s)shop/db has .*but is not ready.*to restore it: ") as failed:
            await restore_all(site)
        assert "shop/uploads runs with" in str(failed.value)
        await site.control.run("stop shop/db")
        assert "keeps its files" in await restore_all(site)

    play(steps, app=("uploads",))


def test_the_advice_says_how_long_the_present_files_are_kept() -> None:
    async def steps(story: Story) -> None:
        site = await recover_state(story, dict.fromkeys((DATA, UPLOADS), COPIED))
        printed = (await restore_all(site)).splitlines()
        listed = [f"{one.summary}: {one.cause}" for one in site.control.problems.list().problems]
        for lines in (printed, listed):
            (expiring,) = (line for line in lines if "deleted after 7 days" in line)
            (lasting,) = (line for line in lines if ".zlayer-former-ID" in line)
            assert "volume shop/data" in expiring
            assert "bind mount" in lasting

    play(steps, app=("uploads",))
