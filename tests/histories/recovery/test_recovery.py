"""A fixed sample of the histories of recoveries, and cases that need a step of their own."""

import asyncio
import tempfile
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from histories.recovery.buckets import Buckets
from histories.recovery.invariants import MEMORY, History, run, simulate
from histories.recovery.site import simulated_programs
from histories.recovery.story import CATCH_UP_S, STEPS, Story, read_rows, restore_all
from zlayer.data.volumes.lost_data import is_waiting
from zlayer.errors import ConflictError
from zlayer.model.storage.data import DataRestoreRequest

SAMPLE = [
    History(("drill", "settle"), True),
    History(("forgotten_drill", "move_to_used_machine"), False),
    History(("new_key", "rehearsal"), False, 1),
    History(("recovery", "old_server_returns"), True, 1),
    History(("move_to_worker", "recovery"), True),
    History(("recreate", "backup"), True, 1),
    History(("wipe", "older_state", "days_pass"), True, 2),
    History(("load", "older_state"), False),
    History(("upgrade", "undo"), True, 1),
    History(("rename", "restore_moment"), True, 1),
    History(("takeover", "restore"), False, 1),
    History(("add_target", "remove_target", "drill"), False, 2),
    History(("move_target", "empty_target", "lose_repository"), True),
]


@pytest.mark.parametrize("history", SAMPLE, ids=lambda history: "-".join(history.steps))
def test_a_recovery_returns_the_right_rows(history: History) -> None:
    assert simulate(history) == ("", list(history.steps))


def test_the_sample_has_every_step() -> None:
    assert {step for history in SAMPLE for step in history.steps} == STEPS.keys()


@pytest.mark.parametrize(
    ("broken", "result", "steps", "violation"),
    [
        ("data.backups.recovery_core._is_present", True, ("load",), "1:"),
        ("model.storage.lineage_core.Lineage.is_heir", True, ("backup", "forgotten_drill"), "3:"),
        ("data.state.succession.has_foreign_folders", False, ("drill", "move_to_used_machine"), "the recovery has"),
    ],
)
def test_a_broken_rule_is_found(monkeypatch, broken: str, result: bool, steps: tuple[str, ...], violation: str) -> None:
    monkeypatch.setattr(f"zlayer.{broken}", lambda *_, **__: result)
    assert simulate(History(steps, False))[0].startswith(violation)


def play(steps: Callable[[Story], Awaitable[None]], *, is_continuous: bool = False) -> None:
    async def begin_and_play() -> None:
        story = Story(buckets, Path(folder), is_continuous=is_continuous)
        await story.begin()
        await steps(story)

    with simulated_programs(buckets := Buckets()), tempfile.TemporaryDirectory(dir=MEMORY) as folder:
        run(begin_and_play())


@pytest.mark.parametrize("step", [Story.load, Story.wipe])
def test_a_plain_restore_does_not_take_the_backup_of_the_mistake(step: Callable[[Story], Awaitable[None]]) -> None:
    async def steps(story: Story) -> None:
        rows = story.saved
        await step(story)
        await asyncio.sleep(CATCH_UP_S)
        assert story.site.control.backups.list("shop", "db")[0].is_initial
        await story.restore()
        assert story.saved == rows

    play(steps)


def test_a_recovery_names_the_data_from_before_an_empty_start() -> None:
    async def steps(story: Story) -> None:
        rows = story.saved
        await story.wipe()
        await story.days_pass()
        await story.site.stop()
        site = await story.restore_state(story.new_machine())
        request = DataRestoreRequest(backup=(await restore_all(site)).earlier_data, is_beside=False)
        assert not (await site.control.call("restore_data", "shop", "db", request)).earlier_data
        assert await read_rows(site) == rows

    play(steps)


def test_a_state_from_the_middle_of_a_load_lets_only_the_service_wait() -> None:
    async def steps(story: Story) -> None:
        async def dump():
            await story.site.control.backups.copy_state(*story.targets)
            await asyncio.sleep(3600)
            yield b"1"

        await asyncio.wait([asyncio.create_task(story.site.control.restores.load("shop", "db", dump()))], timeout=30)
        await story.site.stop()
        site = await story.restore_state(story.new_machine())
        names = [name for (name,) in sorted(site.cache.snapshot(site.tables.deployments))]
        assert [is_waiting(site.cache, site.tables, name, "db") for name in names] == [True, False]
        await restore_all(site)
        await asyncio.sleep(CATCH_UP_S)
        assert ([*site.cache.snapshot(site.tables.deployments)], await read_rows(site)) == ([("shop",)], story.saved)

    play(steps)


def test_a_file_from_before_a_recovery_does_not_hide_the_data_since() -> None:
    async def steps(story: Story) -> None:
        file = story.state_file
        await story.recovery()
        await story.backup()
        await story.site.stop()
        story.state_file = file
        with pytest.raises(ConflictError, match="another branch"):
            await restore_all(await story.restore_state(story.new_machine(), file[0]))

    play(steps)


def test_a_drill_cannot_remove_productions_backups_and_an_heir_can() -> None:
    async def steps(story: Story) -> None:
        await story.recovery()
        await story.site.control.restores.copies.stop("shop")
        with pytest.raises(ConflictError, match="may still need them"):
            await story.site.control.call("remove_data_backups", "shop", "db")
        await story.pass_time(8 * 86400.0)
        await story.site.control.call("remove_data_backups", "shop", "db")
        assert not [name for name, one in story.buckets.repositories.items() if "/shop" in name and one.snapshots]

    play(steps, is_continuous=True)


def test_a_day_lists_the_state_16_times_and_a_deployment_once() -> None:
    async def steps(story: Story) -> None:
        asked, machine = [], story.site.machine
        listing = machine.data.list_snapshots
        machine.data.list_snapshots = lambda one: asked.append(one.address.rpartition("/")[2]) or listing(one)
        for _ in range(49):
            await story.pass_time(1800.0 - CATCH_UP_S + 1)
        assert (asked.count("@cluster"), asked.count("shop"), len(asked)) == (16, 1, 17)

    play(steps)


def test_a_worker_of_the_last_release_causes_no_fork_and_its_rows_are_recovered() -> None:
    async def steps(story: Story) -> None:
        await story.move_to_worker()
        (worker,) = story.site.workers
        worker.is_older = True
        await asyncio.sleep(CATCH_UP_S)
        await story.recovery()
        await story.backup()
        await story.pass_time(7200.0)
        assert story.site.control.data.schedule.summary().good == 1
        await story.site.stop()
        await restore_all(site := await story.restore_state(story.new_machine()))
        assert await read_rows(site) == story.saved

    play(steps, is_continuous=True)


def test_a_target_that_gets_its_address_back_lists_its_backups_again() -> None:
    async def steps(story: Story) -> None:
        backups, ((name, address),) = story.site.control.backups, story.targets.items()
        before = [one.id for one in backups.list("shop", "db")]
        for place in ("/mistyped", address):
            await story.put_target(name, place)
            await asyncio.sleep(CATCH_UP_S)
        assert {*before} <= {one.id for one in backups.list("shop", "db")}

    play(steps)


def test_one_machine_rehearses_a_service_that_is_pinned_to_a_worker() -> None:
    async def steps(story: Story) -> None:
        await story.move_to_worker()
        await story.deploy("db", "postgres:17-format0", f"placement: {{nodes: [{story.site.workers[0].name}]}}")
        await story.backup()
        await story.rehearsal()
        assert [*story.spare.cache.snapshot(story.spare.tables.nodes)] == [("node-1",)]

    play(steps)


@pytest.mark.parametrize("delay_s", [0.0, 0.5, 1.0])
def test_two_readers_replace_the_password_of_a_former_key_at_the_same_time(delay_s: float) -> None:
    async def steps(story: Story) -> None:
        await story.new_key()
        _, repository = await story.site.control.backups.targets.open("", "shop")
        first = asyncio.create_task(story.site.machine.data.open_repository(repository))
        await asyncio.sleep(delay_s)
        await asyncio.gather(first, story.site.machine.data.open_repository(repository))
        assert story.buckets.repositories[repository.address].passwords == {repository.password}

    play(steps)
