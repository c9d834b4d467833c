"""Tests clocks, wake-ups, supervised loops, child processes and atomic writes."""

import asyncio
import hashlib
import itertools
import os
import sys
from pathlib import Path

import pytest
from rig.waiting import DEADLINE_S

from zlayer.base.aio import Wakeup, cancel_and_wait, failing_loops, supervise
from zlayer.base.clock import ManualClock, SteadyClock, round_to_second
from zlayer.base.files import remove_with_temporaries, write_atomically
from zlayer.base.paths import Paths
from zlayer.base.process import Child, run
from zlayer.config import Config, LoopLimits
from zlayer.errors import MissingToolError, ProcessFailedError


def test_a_jump_of_the_wall_clock_does_not_change_now() -> None:
    wall, boot = [1000.0], [5.0]
    clock = SteadyClock(lambda: wall[0], lambda: boot[0])
    wall[0], boot[0] = 9000.0, 6.0
    assert clock.now() == 1001.0
    assert clock.wall_jump_s() == 7999.0


def test_periodic_tasks_wake_up_at_whole_seconds() -> None:
    for every_s in (1.0, 2.0, 3.0, 5.0):
        now = 100.3
        for _ in range(10):
            now += round_to_second(every_s, lambda now=now: now) + 0.004  # duration of the task's work
            assert now % 1 == pytest.approx(0.004)
        assert now - 100.3 == pytest.approx(10 * every_s, abs=0.5)
    assert round_to_second(0.3, lambda: 100.3) == 0.3


async def test_wake_ups_are_coalesced() -> None:
    wakeup = Wakeup()
    wakeup.notify()
    wakeup.notify()
    assert await wakeup.wait(1.0)
    assert not await wakeup.wait(0.0)


async def test_a_notification_outlives_a_cancelled_wait() -> None:
    wakeup, is_waiting = Wakeup(), asyncio.Event()

    async def wait() -> None:
        is_waiting.set()  # the test continues only after the next line has suspended this task
        await wakeup.wait()

    waiting = asyncio.create_task(wait())
    await asyncio.wait_for(is_waiting.wait(), DEADLINE_S)
    wakeup.notify()
    waiting.cancel()
    await asyncio.wait([waiting], timeout=5)
    assert waiting.cancelled()
    assert await wakeup.wait(0.0)
    assert not await wakeup.wait(-1.0)


async def test_a_failed_turn_is_repeated_after_a_pause() -> None:
    clock, turns = ManualClock(), []

    async def turn() -> None:
        turns.append(clock.now())
        if len(turns) < 3:
            raise ValueError("broken")
        await asyncio.Event().wait()

    task = asyncio.create_task(supervise("test", turn, clock, LoopLimits(pause_s=1.0)))
    while len(turns) < 3:
        await asyncio.sleep(0)
        clock.advance(0.5)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert turns[1] - turns[0] >= 1.0
    assert turns[2] - turns[1] >= 2.0


async def test_a_loop_is_reported_while_it_has_failed_for_five_minutes() -> None:
    clock, is_broken = ManualClock(), True

    async def turn() -> None:
        if is_broken:
            raise ValueError("broken")
        await asyncio.Event().wait()

    async def failing_after(seconds: int) -> dict[str, str]:
        for _ in range(seconds):
            await asyncio.sleep(0)
            clock.advance(1.0)
        return failing_loops(300.0)

    task = asyncio.create_task(supervise("test", turn, clock, LoopLimits()))
    assert await failing_after(290) == {}
    assert await failing_after(60) == {"test": "ValueError: broken"}
    is_broken = False
    assert await failing_after(60) == {}
    await cancel_and_wait(task)


async def test_rare_failures_do_not_increase_the_pause() -> None:
    clock, turns = ManualClock(), []

    async def turn() -> None:
        turns.append(clock.now())
        await clock.sleep(3600.0)  # a turn that follows a stream ends only when the stream breaks
        raise ValueError("broken")

    task = asyncio.create_task(supervise("test", turn, clock, LoopLimits(pause_s=1.0)))
    while len(turns) < 6:
        await asyncio.sleep(0)
        clock.advance(0.2)
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
    assert max(after - before for before, after in itertools.pairwise(turns)) <= 3602.0


@pytest.mark.parametrize("is_handled", [True, False])
async def test_a_loop_can_be_cancelled_while_a_task_fails(is_handled: bool) -> None:
    begun = asyncio.Event()

    async def fail_when_ended() -> None:
        is_first = not begun.is_set()
        begun.set()
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            if is_first:
                raise KeyError("lost in that moment") from None
            raise

    async def turn() -> None:
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(fail_when_ended())
        except* KeyError:
            if not is_handled:
                raise

    task = asyncio.create_task(supervise("test", turn, SteadyClock(), LoopLimits()))
    await begun.wait()
    task.cancel()
    done, _ = await asyncio.wait([task], timeout=DEADLINE_S)
    task.cancel()
    assert done
    assert task.cancelled()


async def test_the_error_for_a_missing_program_contains_advice() -> None:
    with pytest.raises(MissingToolError, match="zlayer setup"):
        await run(["no-such-program-anywhere"], timeout_s=5)


async def test_the_error_for_a_failed_program_contains_its_output() -> None:
    with pytest.raises(ProcessFailedError, match="last words"):
        await run(["sh", "-c", "echo last words >&2; exit 3"], timeout_s=5)


async def test_a_program_that_hangs_is_killed_with_its_children() -> None:
    with pytest.raises(ProcessFailedError, match="did not end"):
        await run(["sh", "-c", "sleep 60 & sleep 60"], timeout_s=0.2)


async def test_excessive_output_is_truncated_and_does_not_block() -> None:
    done = await run([sys.executable, "-c", "print('x' * 5_000_000)"], timeout_s=20)
    assert len(done.stdout) == 1 << 20


async def test_a_program_gets_its_whole_input() -> None:
    data = bytes(range(256)) * 4096
    done = await run(["sha256sum"], stdin=data, timeout_s=20)
    assert done.stdout.split()[0].decode() == hashlib.sha256(data).hexdigest()


async def test_a_child_is_reaped_even_if_no_task_waits() -> None:
    child = Child(["sh", "-c", "exit 7"])
    async with asyncio.timeout(DEADLINE_S):
        while child.returncode is None:  # noqa: ASYNC110 - nobody waits for it: that is what is shown
            await asyncio.sleep(0.001)
    assert (child.returncode, await child.wait()) == (7, 7)
    assert not os.path.exists(f"/proc/{child.pid}")  # noqa: ASYNC240, PTH110 - no file of a disk


def test_an_atomic_write_leaves_no_temporary_file(tmp_path: Path) -> None:
    path = tmp_path / "state"
    write_atomically(path, b"one")
    write_atomically(path, b"two", mode=0o640)
    assert path.read_bytes() == b"two"
    assert [entry.name for entry in tmp_path.iterdir()] == ["state"]


def test_a_failed_write_leaves_the_old_file(tmp_path: Path) -> None:
    path = tmp_path / "folder" / "state"
    with pytest.raises(FileNotFoundError):
        write_atomically(path, b"one")
    assert list(tmp_path.iterdir()) == []


def test_every_path_is_below_one_of_the_three_folders() -> None:
    paths = Paths.of(Config(data_dir="/d", run_dir="/r", config_dir="/c"))
    roots = {"data": Path("/d"), "run": Path("/r"), "config": Path("/c")}
    for name in dir(Paths):
        if isinstance(getattr(Paths, name), property):
            found = getattr(paths, name)
            assert any(root in found.parents for root in roots.values()), name


def test_temporary_files_of_killed_writers_are_deleted(tmp_path: Path) -> None:
    for name in ("state", ".state.0123abcd.tmp", ".other.0123abcd.tmp"):
        (tmp_path / name).touch()
    remove_with_temporaries(tmp_path / "state")
    assert [entry.name for entry in tmp_path.iterdir()] == [".other.0123abcd.tmp"]
