"""The restore of one service, and each message that names a backup, choose by volume."""

import asyncio
import re

import msgspec
import pytest

from histories.recovery.apps import read_files, read_spec
from histories.recovery.hurry import PAUSE_S
from histories.recovery.machine import WRITERS
from histories.recovery.site import Site
from histories.recovery.story import Story, read_rows, restore_all
from histories.recovery.test_missing_data import deploy, lose_server
from histories.recovery.test_recovery import play
from zlayer.data.backups.later_backups import LaterBackups
from zlayer.errors import ConflictError, LossNotConfirmedError
from zlayer.model.storage.data import DataRestoreRequest


def find_newest(site: Site, service: str) -> str:
    return site.control.backups.list("shop", service)[0].id


async def upload_by_app(story: Story) -> tuple[str, str]:
    """Return the worker's last backup, and the later one of the app, which has a further file."""
    for name in ("worker", "app"):
        await asyncio.sleep(PAUSE_S)
        story.site.machine.folders[("shop", "media"), ""].rows.add(len(name) * 1000)
        await story.site.control.run(f"backup create shop/{name}")
    story.saved_files = read_files(story.site)
    return find_newest(story.site, "worker"), find_newest(story.site, "app")


@pytest.mark.parametrize("action", ["", "release and ", "empty and ", "hide and "])
def test_a_writer_gets_the_newer_backup_of_the_other_writer(action: str) -> None:
    async def steps(story: Story) -> None:
        await upload_by_app(story)
        await story.hurried_recovery([f"{action}restore shop/worker"])

    play(steps, app=WRITERS)


@pytest.mark.parametrize("is_continuous", [False, True])
@pytest.mark.parametrize("action", ["", "release and ", "empty and ", "hide and "])
def test_a_database_gets_the_newer_backup_of_its_other_name(action: str, is_continuous: bool) -> None:
    async def steps(story: Story) -> None:
        await story.rename()
        await story.backup()
        await story.hurried_recovery(["rename the database", f"{action}restore shop/db"])

    play(steps, is_continuous=is_continuous)


def test_a_target_that_has_failed_its_last_check_still_gives_the_newest_backup() -> None:
    async def steps(story: Story) -> None:
        await upload_by_app(story)
        site = await lose_server(story)
        for stored in await site.tables.data_targets.all():
            failed = msgspec.structs.replace(stored.value, problem="no answer")
            await site.cache.write(site.tables, (), [site.tables.data_targets.op_put(stored.key, failed)])
        await site.control.run("restore shop/worker")
        assert read_files(site)["shop", "media"] == story.saved_files["shop", "media"]

    play(steps, app=WRITERS)


def test_a_request_without_a_backup_gives_a_running_writer_the_newest_one_of_its_volume() -> None:
    async def steps(story: Story) -> None:
        _, newer = await upload_by_app(story)
        restored = await story.site.control.call("restore_data", "shop", "worker", DataRestoreRequest(is_beside=False))
        assert (restored.backup.id, read_files(story.site)) == (newer, story.saved_files)

    play(steps, app=WRITERS)


def test_the_data_of_another_writer_does_not_count_as_begun_on_an_empty_volume() -> None:
    async def steps(story: Story) -> None:
        await upload_by_app(story)
        await story.hurried_recovery(["empty and restore shop/worker"])
        assert "began on an empty volume" not in await restore_all(await lose_server(story))

    play(steps, app=WRITERS)


def test_an_older_choice_names_the_newer_backup_and_the_recovery_does_not_claim_that_one() -> None:
    async def steps(story: Story) -> None:
        older, newer = await upload_by_app(story)
        site = await lose_server(story)
        printed = await site.control.run(f"restore shop/worker --at {older}")
        assert f"to restore it: zlayer restore shop/worker --from shop/app --at {newer}" in printed
        assert "shop/app was not restored, because its volumes have files" in await restore_all(site)
        await site.control.run("restore shop/app")
        assert read_files(site) == story.saved_files

    play(steps, app=WRITERS)


def test_a_waiting_service_whose_volumes_need_different_backups_is_left_to_the_recovery() -> None:
    async def steps(story: Story) -> None:
        await upload_by_app(story)
        site, replace = await lose_server(story), msgspec.structs.replace
        spec = read_spec(site)
        mounts = (*spec.services["worker"].volumes, *spec.services["report"].volumes)
        worker = replace(spec.services["worker"], volumes=mounts)
        await deploy(site, replace(spec, services={**spec.services, "worker": worker}))
        with pytest.raises(ConflictError, match=r"shop/media is in backup \w+ of shop/app.*zlayer restore --all"):
            await site.control.run("restore shop/worker")
        await restore_all(site)
        assert (await read_rows(site), read_files(site)) == (story.saved, story.saved_files)

    play(steps, app=(*WRITERS, "report"))


async def lose_server_with_outdated_list(story: Story, monkeypatch: pytest.MonkeyPatch) -> tuple[Site, str]:
    """Return a restored server that has not read its target yet, and the backup that its state lacks."""
    with monkeypatch.context() as patch:
        patch.setattr("zlayer.data.backups.data_backups.DataBackups.copy_state", lambda *_, **__: asyncio.sleep(0))
        _, newer = await upload_by_app(story)
    monkeypatch.setattr(LaterBackups, "turn", lambda _: asyncio.sleep(3600.0))
    await story.site.stop()
    site = await story.restore_state(story.new_machine())
    assert find_newest(site, "app") != newer
    return site, newer


def test_a_release_reads_the_targets_before_it_names_a_backup(monkeypatch: pytest.MonkeyPatch) -> None:
    async def steps(story: Story) -> None:
        site, newer = await lose_server_with_outdated_list(story, monkeypatch)
        assert f"its data is in backup {newer}" in (await site.control.run("volume release shop/media")).warnings[0]

    play(steps, app=WRITERS)


def test_no_backup_counts_as_the_data_while_a_target_cannot_be_read(monkeypatch: pytest.MonkeyPatch) -> None:
    async def steps(story: Story) -> None:
        site, _ = await lose_server_with_outdated_list(story, monkeypatch)
        with site.suffer("targets"):
            with pytest.raises(LossNotConfirmedError, match="cannot be read may have a backup that is newer than"):
                await site.control.run("start shop/app")
            warning = (await site.control.run("volume release shop/media")).warnings[0]
        assert re.search("newest backup is not known, because a target cannot be read", warning)

    play(steps, app=WRITERS)
