"""Plays a history, and checks after each step:

1. Each target that `status` calls good would alone recover the files, and the rows except the last interval's.
2. After the next listing, `status` calls the backups good, or reports a fork that exists.
3. No server deletes a snapshot of another branch, or one of its ancestor within 7 days.
4. A rehearsal changes nothing at a target.
5. The last backup from before a volume was emptied stays.
6. A replaced recovery key opens nothing, except during a fork and for 7 days after a restore of the state.
7. Each service keeps the backups that its own `keep` names.
8. No command and no advice starts a service without the data that a backup has; see `hurry.py`.
9. `restore --all` exits with 0 only if all data is back, also during an outage of the targets or of a disk.
10. If it exits with 0, each volume has the source that the plan has named. A folder with files keeps them, and the plan
    and the last lines name the command that restores its backup. See `plans.py`, and `disks.py` for the new machine.
"""

import asyncio
import itertools
import logging
import random
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import click
import msgspec

from histories.recovery.apps import PARTS, WHOLE_APP, read_files
from histories.recovery.buckets import Buckets, Repository
from histories.recovery.disks import COPIED, COPIED_ROW, draw_folders
from histories.recovery.machine import WRITERS, Machine
from histories.recovery.plans import list_kept
from histories.recovery.site import Site, simulated_programs
from histories.recovery.story import (
    CATCH_UP_S,
    DAY_S,
    STEPS,
    SkippedError,
    Story,
    read_rows,
    require,
    restore_all,
)
from histories.rules import ViolationError
from histories.simulated import Crashes
from histories.simulated_nodes import Folder
from histories.simulated_server import DATA, SERVER, CommandFailedError
from histories.virtual_time import VirtualLoop
from zlayer.data import repository_password
from zlayer.errors import ConflictError, SealError, ZlayerError
from zlayer.security.keys import SealingKey

LISTING_S = 2 * 3600.0
MEMORY = "/dev/shm"  # each backup of the state syncs its files
ANY = "any"  # a step that is drawn from the possible ones
_REPLACING = ("restore", "restore_moment", "undo", "load", "upgrade", "recreate", "wipe", "move_target", "empty_target")


class History(NamedTuple):
    steps: tuple[str, ...]
    is_continuous: bool
    first_checked: int = 0  # the recoveries after earlier steps belong to a shorter history
    app: tuple[str, ...] = ()  # the services besides the database
    seed: int = 0


class Loss(NamedTuple):
    """All machines and all other targets are lost at this moment."""

    when: str
    loop_s: float
    address: str
    repositories: dict[str, Repository]
    key: SealingKey
    branch: str  # see `Story.branch`
    is_reported: bool  # the server has reported a fork at this target
    least: set[int]
    most: set[int]
    files: dict[tuple[str, ...], set[int]]


def list_pairs() -> list[History]:
    """Return each step alone, and all ordered pairs, with and without a continuous backup."""
    orders = (steps for length in (1, 2) for steps in itertools.product(STEPS, repeat=length))
    return [
        History(steps, is_continuous, len(steps) - 1, WHOLE_APP if "upload" in steps else ())
        for steps in orders
        for is_continuous in (False, True)
    ]


def make_history(seed: int) -> History:
    """Return a random history. Days pass at its end, because most deletions wait for a week."""
    chance = random.Random(seed)
    steps = [ANY] * chance.randint(3, 6)
    if seed % 3 == 0:
        steps[chance.randrange(len(steps))] = chance.choice(("hurried_recovery", "hurried_recovery", "lose_worker"))
    parts = chance.sample(PARTS, chance.randint(1, len(PARTS))) if seed % 4 > 1 else []
    return History((*steps, "days_pass"), bool(seed % 2), 2, tuple(name for part in parts for name in part), seed)


def _choose_steps(history: History, story: Story) -> Iterator[tuple[int, str]]:
    """Yield the possible steps with their numbers. Half of the draws take one that the last step has made possible."""
    chance, before = random.Random(history.seed), [name for name in STEPS if name != "upload"]
    for number, name in enumerate(history.steps):
        possible = story.list_possible()
        new, before = [step for step in possible if step not in before], possible
        if name == ANY:
            yield number, chance.choice(chance.choice((new, possible)) or possible)
        elif name in possible:
            yield number, name


def simulate(history: History) -> tuple[str, Sequence[str]]:
    """Return the violation (empty: none), and the steps that have succeeded."""
    buckets, crashes, logger, done = Buckets(), Crashes(), logging.getLogger("zlayer"), []
    logger.addHandler(crashes)
    when = ""
    try:
        with simulated_programs(buckets), tempfile.TemporaryDirectory(prefix="zlayer-history-", dir=MEMORY) as folder:
            chance = random.Random(f"disks {history}")
            for number, loss in enumerate(run(_play(history, buckets, Path(folder), done))):
                when, buckets.repositories = f"1: a loss {loss.when}: ", loss.repositories
                run(_recover(loss, buckets, Path(folder, f"loss-{number}"), chance))
    except (ViolationError, ZlayerError, click.UsageError) as exc:
        return "\n".join((f"{when}{exc}", *crashes.found[:1])), done
    finally:
        logger.removeHandler(crashes)
    return f"a loop has crashed: {crashes.found[0]}" if crashes.found else "", done


def run(work):
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        runner.get_loop().set_exception_handler(lambda *_: None)  # tasks of killed processes end with errors
        return runner.run(work)


async def _play(history: History, buckets: Buckets, folder: Path, done: list[str]) -> list[Loss]:
    story = Story(buckets, folder, is_continuous=history.is_continuous, app=history.app, seed=history.seed)
    losses: list[Loss] = []
    await story.begin()
    for number, name in _choose_steps(history, story):
        try:
            await STEPS[name](story)
        except SkippedError:
            continue
        done.append(name)
        is_checked = number >= history.first_checked
        await asyncio.sleep(1.0)
        if is_checked and name in _REPLACING and _is_good(story):
            losses += _list_losses(story, f"right after {name}", await read_rows(story.site))
        await read_rows(story.site)
        story.site.write()
        await asyncio.sleep(CATCH_UP_S)
        rows = await read_rows(story.site)
        story.saved = rows if story.is_continuous else story.saved
        if is_checked and name == "drill":
            # The drill's `--at` has settled an earlier fork, which production reports until its next listing
            early = _list_losses(story, "before the listing after a drill", rows)
            losses += (loss._replace(is_reported=False) for loss in early)
        await story.pass_time(LISTING_S)
        _check_status(story)
        _check_targets(story)
        _check_keys(story)
        _check_retention(story)
        if is_checked:
            losses += _list_losses(story, f"after {name}", rows)
    await story.site.stop()
    return losses


def _is_good(story: Story) -> bool:
    return story.site.control.data.schedule.summary().good == 1 + len(story.app)


def _check_status(story: Story) -> None:
    is_reported = story.site.control.backups.targets.lineage.is_forked
    require(story.is_forked or not is_reported, "2: a fork is reported, and there is none")
    require(_is_good(story) != is_reported, f"2: {story.site.control.data.schedule.summary()}")
    story.is_forked = is_reported  # a fork ends with its target; otherwise the next recovery is refused


def _check_targets(story: Story) -> None:
    buckets, sites = story.buckets, {site.name: site for site in story.sites}
    for name, at, saved in buckets.deletions:
        if name != saved.author:
            line = (*sites[name].ancestors, name)
            require(saved.author in line, f"3: a snapshot of another branch was deleted: {saved.tags}")
            child = sites[line[line.index(saved.author) + 1]]
            is_shared = saved.at < child.since + 60
            require(is_shared and at > sites[name].since + 7 * DAY_S, f"3: an ancestor lost a snapshot: {saved.tags}")
    require(not buckets.changers & story.rehearsals, "4: a rehearsal has changed a target")
    snapshots = [one for repository in buckets.repositories.values() for one in repository.snapshots.values()]
    for rows in story.emptied:
        copies = (one.content for one in snapshots if one.file in ("data", "base.tar"))
        logs = b"".join(one.content for one in snapshots if one.file == "wal")
        unlogged = {row for row in rows if row.to_bytes(32) not in logs}
        is_kept = any(unlogged <= msgspec.json.decode(copy, type=Folder).rows for copy in copies)
        require(is_kept, "5: an emptied volume has pushed its backups out")


def _check_retention(story: Story) -> None:
    """The writers keep a backup of each day for longer than any history lasts, the database only for one day."""
    for name in WRITERS:
        made = [one for one in story.buckets.written if f"service:{name}" in one.tags and one.file == "data"]
        last_of_days = {one.at // DAY_S: one for one in made}.values()
        require(not any(saved in last_of_days for *_, saved in story.buckets.deletions), f"7: {name} has lost a day")


def _check_keys(story: Story) -> None:
    if story.is_forked or (story.site.ancestors and story.clock.now() < story.site.since + 7 * DAY_S + LISTING_S):
        return
    for address, repository in story.buckets.repositories.items():
        former = {repository_password(key, address.rpartition("/")[2]) for key in story.former_keys}
        require(not former & repository.passwords, f"6: a replaced key opens {address}")


def _list_losses(story: Story, when: str, rows: set[int]) -> Iterator[Loss]:
    site, now = story.site, asyncio.get_running_loop().time()
    for stored in site.cache.snapshot(site.tables.data_targets).values():
        address, is_reported = stored.value.address, bool(stored.value.rivals)
        yield Loss(
            when,
            now,
            address,
            story.buckets.copy(address),
            story.key,
            story.branch,
            is_reported,
            story.saved,
            rows,
            story.saved_files,
        )


async def _recover(loss: Loss, buckets: Buckets, folder: Path, chance: random.Random) -> None:
    asyncio.get_running_loop()._now = loss.loop_s + 60.0
    site = Site(buckets, Machine(SERVER, folder))
    states = draw_folders(site.machine, {DATA, *loss.files}, chance, may_copy=True)
    try:
        await site.restore_state(loss.address, loss.key)
        require(not loss.is_reported, "the recovery has guessed at a fork")
    except (ConflictError, SealError) as exc:  # a drill's state has the drill's key
        advice = str(exc) if isinstance(exc, ConflictError) else "".join(site.source.alternatives)
        require(isinstance(exc, ConflictError) or not loss.is_reported, "the recovery has guessed at a fork")
        require(loss.branch and f"--at {loss.branch}" in advice, str(exc))
        await site.restore_state(loss.address, loss.key, loss.branch)
    await site.start()
    await asyncio.sleep(chance.choice((0.0, 2 * CATCH_UP_S)))  # in which a service would start on the copied files
    was_on_worker = site.control.data.volumes.node_of(DATA) != SERVER
    try:
        printed, has_failed = await restore_all(site), False
    except CommandFailedError as exc:
        printed, has_failed = str(exc), True
    kept = list_kept(printed)
    require(has_failed == bool(kept), f"10: the exit code does not say whether a service waits: {printed}")
    require(DATA not in kept or await site.read_service() is None, "10: the database serves the copied files")
    copied = {key for key in states if states[key] == COPIED}
    if was_on_worker and DATA in copied:  # the files are a former copy
        require("node-1 has other data of volume shop/data" in printed, f"10: it does not name the files: {printed}")
        copied.remove(DATA)
    require(kept.keys() == copied, f"10: {states}, but it names {kept}")
    for key, command in kept.items():
        require(site.machine.folders[key, ""].rows == {COPIED_ROW}, "10: the recovery has overwritten files")
        await site.control.run(command)
    require(not kept or not list_kept(await restore_all(site)), "10: a restored backup still counts as unused")
    rows = await read_rows(site)
    require(loss.least <= rows <= loss.most, f"{len(loss.least - rows)} rows missing, {len(rows - loss.most)} wrong")
    require(read_files(site) == loss.files, "the app has other files")
    await site.stop()
