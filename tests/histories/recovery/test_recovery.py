"""A fixed sample of the histories of recoveries, and cases that need a step of their own."""

import asyncio
import re
import tempfile
from collections.abc import Awaitable, Callable
from pathlib import Path

import msgspec
import pytest

from histories.recovery.apps import WHOLE_APP
from histories.recovery.buckets import Buckets
from histories.recovery.invariants import MEMORY, History, make_history, run, simulate
from histories.recovery.site import simulated_programs
from histories.recovery.story import CATCH_UP_S, DAY_S, STEPS, Story, read_rows, restore_all
from histories.simulated_server import CommandFailedError
from zlayer.cli.storage import restore_all as restore_all_command
from zlayer.config import BackupConfig, SpecLimits
from zlayer.control.jobs.cron_core import check_schedule
from zlayer.data.backups.restore_actions_core import RestoreActions
from zlayer.data.volumes.lost_data import MissingData, is_waiting
from zlayer.errors import ConflictError
from zlayer.model.jobs import JobRecord
from zlayer.model.security.access import ApiKeyRecord
from zlayer.model.storage.data import DataRestoreRequest
from zlayer.model.storage.lineage_core import Lineage
from zlayer.spec import parse

SETTLED_FORK = History(("recovery", "old_server_returns", "settle", "days_pass"), True, 3)
UPLOADS = History(("upload", "upload", "days_pass", "recovery"), False, app=WHOLE_APP)
# A change of the steps changes what a seed draws. The tests `test_the_seeds_find_*` then fail: choose other seeds
SLOW_DISK_SEED = 6
UNREACHABLE_TARGET_SEED = 1904  # its restored state lists no backup
SAMPLE = [
    SETTLED_FORK,
    UPLOADS,
    History(("hurried_recovery",), False, app=WHOLE_APP),
    History(("lose_worker",), True),
    History(("drill", "settle"), True),
    History(("forgotten_drill", "move_to_used_machine"), False),
    History(("new_key", "rehearsal"), False, 1),
    History(("recovery", "new_key", "days_pass"), True, 1),
    History(("recovery", "old_server_returns"), True, 1),
    History(("move_to_worker", "recovery"), True),
    History(("recreate", "backup"), True, 1),
    History(("wipe", "older_state", "days_pass"), True, 2),
    History(("load", "older_state"), False),
    History(("upgrade", "undo"), True, 1),
    History(("rename", "restore_moment"), True, 1),
    History(("wipe", "empty_target", "rename"), True, 2),
    History(("takeover", "restore"), False, 1),
    History(("takeover", "backup", "add_target", "remove_target", "restore"), False, 4),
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
        ("model.storage.lineage_core.Lineage.may_remove", True, ("backup", "forgotten_drill"), "3:"),
        ("data.state.succession.has_foreign_folders", False, ("drill", "move_to_used_machine"), "the recovery has"),
    ],
)
def test_a_broken_rule_is_found(monkeypatch, broken: str, result: bool, steps: tuple[str, ...], violation: str) -> None:
    monkeypatch.setattr(f"zlayer.{broken}", lambda *_, **__: result)
    assert simulate(History(steps, False))[0].startswith(violation)


def test_the_sample_finds_a_volume_that_is_filled_twice(monkeypatch) -> None:
    monkeypatch.setattr("zlayer.data.backups.recoveries.plan_restore", lambda *_: RestoreActions())
    assert re.search("10: .*(lacks the data that the plan has named|has not kept its files)", simulate(UPLOADS)[0])


def test_the_sample_finds_the_deletion_of_what_a_replaced_server_wrote_later(monkeypatch) -> None:
    monkeypatch.setattr(Lineage, "is_inherited", lambda self, item: 0 <= self.depth_of(item) < len(self.writers) - 1)
    assert simulate(SETTLED_FORK)[0].startswith("3:")


def test_a_random_history_draws_only_possible_steps() -> None:
    violation, done = simulate(history := make_history(3))
    assert (violation, len(done)) == ("", len(history.steps))


@pytest.mark.parametrize("seed", [SLOW_DISK_SEED, UNREACHABLE_TARGET_SEED])
def test_a_random_history_with_an_outage_breaks_no_rule(seed: int) -> None:
    assert simulate(make_history(seed))[0] == ""


def test_a_restore_right_after_an_outage_of_the_only_target_takes_the_newest_moment() -> None:
    assert simulate(make_history(1761))[0] == ""


@pytest.mark.parametrize("seed", [435, 1551], ids=["singleton", "stopped"])
def test_the_restore_of_a_released_volume_names_the_step_that_it_needs(seed: int) -> None:
    assert simulate(make_history(seed))[0] == ""


def test_a_database_that_was_renamed_while_the_targets_were_unreachable_is_recovered() -> None:
    history = History(("add_target", "hurried_recovery"), True, 2, ("uploads",), seed=119)
    assert simulate(history) == ("", list(history.steps))


def test_the_seeds_find_a_start_that_ignores_an_unreachable_target(monkeypatch) -> None:
    monkeypatch.setattr(
        "zlayer.data.backups.recovery_plans.RecoveryPlans._read_targets", lambda *_: asyncio.sleep(0, True)
    )
    assert simulate(make_history(UNREACHABLE_TARGET_SEED))[0].startswith("8: the database runs without")


def test_the_seeds_find_an_unchecked_volume_that_counts_as_filled(monkeypatch) -> None:
    has_files = MissingData._has_files

    async def assume_files(*arguments: object) -> bool:
        return await has_files(*arguments) is not False

    monkeypatch.setattr(MissingData, "_has_files", assume_files)
    monkeypatch.setattr(MissingData, "_needs_choice", lambda *_: False)  # or the files would end no mark
    assert simulate(make_history(SLOW_DISK_SEED))[0].startswith("8:")


def test_the_seeds_find_a_failed_recovery_that_exits_with_0(monkeypatch) -> None:
    monkeypatch.setattr(
        "histories.terminal.restore_all", lambda client: restore_all_command.restore_all(client) or True
    )
    assert simulate(make_history(SLOW_DISK_SEED))[0].startswith(("9:", "10:"))


def play(steps: Callable[[Story], Awaitable[None]], *, is_continuous: bool = False, app: tuple[str, ...] = ()) -> None:
    async def begin_and_play() -> None:
        story = Story(buckets, Path(folder), is_continuous=is_continuous, app=app)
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


def test_a_service_that_gets_its_former_name_back_is_recovered_with_the_rows_since() -> None:
    async def steps(story: Story) -> None:
        for step in (story.rename, story.backup, story.rename):
            await step()
        await asyncio.sleep(CATCH_UP_S)
        await story.site.control.backups.copy_state(*story.targets)  # as the backup of any other service does
        await story.site.stop()
        await restore_all(site := await story.restore_state(story.new_machine()))
        assert await read_rows(site) == story.saved

    play(steps)


def test_a_recovery_names_the_data_from_before_an_empty_start() -> None:
    async def steps(story: Story) -> None:
        rows = story.saved
        await story.wipe()
        await story.days_pass()
        await story.site.stop()
        site = await story.restore_state(story.new_machine())
        earlier = re.search(r"zlayer restore shop/db --at (\w+)", await restore_all(site))
        request = DataRestoreRequest(backup=earlier[1], is_beside=False)
        assert not (await site.control.call("restore_data", "shop", "db", request)).earlier_data
        assert await read_rows(site) == rows

    play(steps)


@pytest.mark.parametrize("has_label", [True, False])  # 0.6.0 gave the server of a load none
def test_a_state_from_the_middle_of_a_load_leaves_only_the_service(monkeypatch, has_label: bool) -> None:
    if not has_label:
        monkeypatch.setattr("zlayer.data.backups.copies_core.TEMPORARY_LABEL", "other")

    async def steps(story: Story) -> None:
        async def dump():
            await story.site.control.data.state_backups.create()
            await story.site.control.backups.copy_state(*story.targets)
            await asyncio.sleep(3600)
            yield b"1"

        await asyncio.wait([asyncio.create_task(story.site.control.restores.load("shop", "db", dump()))], timeout=30)
        await story.site.stop()
        site = await story.restore_state(story.new_machine())
        names = [name for (name,) in sorted(site.cache.snapshot(site.tables.deployments))]
        assert [is_waiting(site.cache, site.tables, name, "db") for name in names] == [True, not has_label]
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
        with pytest.raises(CommandFailedError, match="another branch"):
            await restore_all(await story.restore_state(story.new_machine(), file[0]))

    play(steps)


def test_a_drill_cannot_remove_productions_backups_and_an_heir_can() -> None:
    async def steps(story: Story) -> None:
        await story.recovery()
        await story.site.control.restores.copies.stop("shop")
        with pytest.raises(ConflictError, match="may still need them"):
            await story.site.control.call("remove_data_backups", "shop", "db")
        await asyncio.sleep(CATCH_UP_S)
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


def test_a_recovery_that_takes_a_drill_names_productions_state() -> None:
    async def steps(story: Story) -> None:
        await story.site.stop()
        await restore_all(drill := await story.restore_state(story.new_machine()))
        drill.write()
        await drill.control.backups.create("shop", "db")
        await drill.stop()
        await restore_all(site := await story.restore_state(story.new_machine()))
        assert (drill.source.alternatives, await read_rows(site) > story.saved) == ((), True)
        await site.stop()
        *_, address, _, branch = site.source.alternatives[-1].split()
        await site.restore_state(address, story.key, branch)
        await site.start()
        await restore_all(site)
        assert (site.source.alternatives, await read_rows(site)) == ((), story.saved)

    play(steps)


def test_a_drill_that_was_off_for_a_week_lists_before_it_removes_anything() -> None:
    async def steps(story: Story) -> None:
        await restore_all(drill := await story.restore_state(story.new_machine()))
        await asyncio.sleep(CATCH_UP_S)
        await drill.stop()
        await story.days_pass()
        await drill.start()
        await drill.control.data.state_backups.show_key(is_new=True)
        await asyncio.sleep(CATCH_UP_S)
        await story.backup()
        assert {saved.author for name, _, saved in story.buckets.deletions if name == drill.name} <= {drill.name}

    play(steps)


def test_production_opens_a_repository_that_a_drill_has_created_with_a_new_key() -> None:
    async def steps(story: Story) -> None:
        drill = await story.restore_state(story.new_machine())
        await drill.control.data.state_backups.show_key(is_new=True)
        for site in (drill, story.site):
            _, repository = await site.control.backups.targets.open("", "blog")
            await site.machine.data.create_repository(repository)
        assert len(story.buckets.repositories[repository.address].passwords) == 2

    play(steps)


def test_a_worker_of_the_last_release_gets_a_new_key_and_keeps_the_ancestors() -> None:
    async def steps(story: Story) -> None:
        await story.move_to_worker()
        story.site.workers[0].is_older = True
        await asyncio.sleep(CATCH_UP_S)
        await story.recovery()
        await story.new_key()
        await asyncio.sleep(CATCH_UP_S)
        await story.backup()
        assert {len(one.passwords) for one in story.buckets.repositories.values()} == {2}

    play(steps, is_continuous=True)


def test_a_drill_and_production_keep_each_others_files_in_a_shared_backup_dir(tmp_path: Path) -> None:
    async def steps(story: Story) -> None:
        await story.site.stop()
        for machine in (story.site.machine, spare := story.new_machine()):
            machine.config = msgspec.structs.replace(machine.config, backups=BackupConfig(folder=str(tmp_path), keep=1))
        await story.site.start()
        production = story.site.control.data.state_backups
        first = await production.create()
        drill = (await story.restore_state(spare)).control.data.state_backups
        practice = await drill.create()
        assert await production.list() == [practice, first]
        await asyncio.sleep(5.0)
        assert [await production.create(), practice] == await production.list()
        await story.pass_time(8 * DAY_S)
        assert len(await production.list()) == 2

    play(steps)


@pytest.mark.parametrize("catch_up", ["none", "once"])
def test_a_new_server_does_not_repeat_the_last_run_of_a_cron(catch_up: str) -> None:
    cron = f"{{rtype: cron, schedule: '0 * * * *', catch_up: {catch_up}, image: {{name: 'mail:1'}}}}"
    text = f"version: v1\ndeployment: mail\nservices: {{send: {cron}}}"
    spec = parse(text, source="mail.yaml", limits=SpecLimits()).require()

    async def steps(story: Story) -> None:
        await story.site.control.admission.admit(spec)
        for _ in range(2):
            await story.pass_time(3600 - story.clock.now() % 3600)
            await story.site.tables.jobs.put(("mail", "send"), JobRecord(scheduled_at=story.clock.now() // 3600 * 3600))
            await story.site.control.backups.create("shop", "db")
        await story.site.stop()
        site = await story.restore_state(story.new_machine())
        job = (await site.tables.jobs.get("mail", "send")).value
        assert check_schedule(spec.services["send"], job.scheduled_at, story.clock.now()).due_at is None

    play(steps)


def test_a_recovery_from_a_former_address_names_the_new_one() -> None:
    async def steps(story: Story) -> None:
        [(name, former)] = story.targets.items()
        await story.put_target(name, "/new,bucket")
        await asyncio.sleep(CATCH_UP_S)
        await story.site.stop()
        await story.site.restore_state(former, story.key)
        assert story.site.source.alternatives[-1].split()[-2:] == ["--from", "/new,bucket"]
        await story.site.start()
        assert story.targets == {name: former}

    play(steps)


def test_a_removed_api_key_does_not_return_with_a_recovery() -> None:
    async def steps(story: Story) -> None:
        await story.site.tables.access_keys.put("k", ApiKeyRecord(id="k", name="bob", sha256="", roles=("admin",)))
        await story.backup()
        await asyncio.sleep(CATCH_UP_S)
        await story.site.tables.access_keys.delete("k")
        await asyncio.sleep(CATCH_UP_S)
        await story.recovery()
        assert not await story.site.tables.access_keys.all()

    play(steps)
