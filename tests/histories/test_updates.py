"""The search of `histories.updates`, and that it finds planted faults."""

import asyncio

import pytest

from histories import updates
from histories.simulated_server import CONFIG
from histories.virtual_time import VirtualLoop
from zlayer.base.aio import supervise
from zlayer.config import NoticeLimits
from zlayer.control.rollout import deployment_core
from zlayer.data.updates import update_backups, way_back_core
from zlayer.model.storage.data import DataBackup
from zlayer.observability.notifications.message import create_message
from zlayer.observability.notifications.notices_core import News, update_problems

SEEDS = range(12)


def test_the_printed_commands_return_each_earlier_row() -> None:
    assert sum(updates.run(seed).ways_back for seed in SEEDS) >= len(SEEDS) / 2


@pytest.mark.long
@pytest.mark.parametrize(
    ("owner", "name", "fault", "violation"),
    [
        (update_backups.UpdateBackups, "list_planned", lambda *_: (), "without a backup"),
        (DataBackup, "is_kept", lambda *_: False, "expires within 7 days"),
        (deployment_core, "list_needed_revisions", lambda *_: set(), "still has the migrations"),
        (way_back_core, "_has_moment", lambda *_: False, "no way back|has lost the rows"),
    ],
)
def test_the_search_finds_a_planted_fault(
    monkeypatch: pytest.MonkeyPatch, owner: object, name: str, fault: object, violation: str
) -> None:
    monkeypatch.setattr(owner, name, fault)
    with pytest.raises(updates.ViolationError, match=violation):
        [updates.run(seed) for seed in range(200)]


def test_without_a_schedule_old_backups_before_updates_expire_and_a_users_own_stay() -> None:
    async def play() -> tuple[list[str], list[str]]:
        history = updates.History(0, has_field=True)
        world = history.world
        await world.start()
        await history.deploy(1, "", has_schedule=False)
        await world.sleep(60.0)
        await world.type("backup create shop/db")
        for version in (2, 3, 4):
            await history.deploy(version, "", has_schedule=False)
            await world.sleep(60.0)
        made = [backup.id for backup in history.list_backups()]
        await world._restart(ahead_s=9 * updates.DAY_S)
        turn = world._server.data.schedule.turn
        world._tasks.append(asyncio.create_task(supervise("schedule", turn, world._clock, CONFIG.loop)))
        await world.sleep(60.0)
        left = [backup.id for backup in history.list_backups()]
        await world.stop()
        return made, left

    with asyncio.Runner(loop_factory=VirtualLoop) as runner, updates.without_checks():
        (newest, _, _, own), left = runner.run(play())
    assert left == [newest, own]


def test_the_message_about_a_failed_migration_names_the_database_and_the_way_back() -> None:
    async def play() -> str:
        history = updates.History(0, has_field=True)
        world = history.world
        await world.start()
        for version, fault in ((1, ""), (2, "release")):
            await history.deploy(version, fault)
            await world.sleep(60.0)
        now = world._clock.now()
        problems = update_problems({}, world._server.problems.observe(), now, NoticeLimits())
        await world.stop()
        return create_message("server", [News("deploy/shop", "new", now)], problems, now).text

    with asyncio.Runner(loop_factory=VirtualLoop) as runner, updates.without_checks():
        assert "may have changed the database db. For the way back: zlayer why shop\n" in runner.run(play())
