"""Restored copies, and services that were never backed up, in a recovery."""

import asyncio

import pytest
from msgspec.structs import replace

from histories.recovery.apps import read_spec
from histories.recovery.hurry import PAUSE_S
from histories.recovery.story import CATCH_UP_S, Story, read_rows, restore_all
from histories.recovery.test_missing_data import deploy, lose_server
from histories.recovery.test_recovery import play
from histories.simulated_server import CommandFailedError
from zlayer.control.nodes.dependents import _list_deployments
from zlayer.data.volumes.lost_data import is_waiting
from zlayer.model.deployment import BackupPolicy, Volume


async def save_state(story: Story) -> None:
    await story.site.control.data.state_backups.create()
    await asyncio.sleep(CATCH_UP_S)


def test_a_forgotten_copy_fails_no_recovery_and_its_advice_removes_it() -> None:
    async def steps(story: Story) -> None:
        await story.site.control.run("restore shop/db --beside")
        await save_state(story)
        site = await lose_server(story)
        assert "try: zlayer down shop-restored" in await restore_all(site)
        assert (await read_rows(site), is_waiting(site.cache, site.tables, "shop-restored", "db")) == (
            story.saved,
            True,
        )
        (problem,) = (one for one in site.control.problems.list().problems if one.deployment == "shop-restored")
        assert (problem.severity, problem.advice) == ("warning", "zlayer down shop-restored")
        await site.control.run("down shop-restored")
        await asyncio.sleep(PAUSE_S)
        assert "warning" not in await restore_all(site)

    play(steps)


def test_the_status_of_the_cluster_leaves_a_copy_out() -> None:
    async def steps(story: Story) -> None:
        await story.site.control.run("restore shop/db --beside")
        assert [spec.name for spec in _list_deployments(story.site)] == ["shop"]

    play(steps)


def test_a_service_that_was_never_backed_up_stays_stopped_and_the_advice_starts_it() -> None:
    async def steps(story: Story) -> None:
        spec = read_spec(story.site)
        volumes = (Volume(name="scratch", target="/scratch"),)
        late = replace(spec.services["app"], name="late", volumes=volumes, backup=BackupPolicy(schedule="never"))
        await deploy(story.site, replace(spec, services={**spec.services, "late": late}))
        await save_state(story)
        site = await lose_server(story)
        with pytest.raises(CommandFailedError) as failed:
            await restore_all(site)
        assert "plan: shop/late has no backup: it has `schedule: never`, and was never backed up" in str(failed.value)
        assert "Try: start it without data: zlayer start shop/late" in str(failed.value)
        assert (await read_rows(site), is_waiting(site.cache, site.tables, "shop", "late")) == (story.saved, True)
        await site.control.run("start shop/late")
        assert "no service waits" in await restore_all(site)

    play(steps, app=("app",))
