"""Logs: order, timestamps, limits, rotation, following."""

import asyncio
import contextlib
import time
from datetime import UTC, datetime

import pytest
from rig.node.runtimes import LOGGING_KINDS, NEWEST_RUNC_KIND
from rig.waiting import DEADLINE_S

from zlayer.node.runtime import remove_log
from zlayer.node.runtime.logs.log_files import is_cut, log_files

pytestmark = pytest.mark.root


@pytest.fixture(params=[*LOGGING_KINDS, pytest.param(NEWEST_RUNC_KIND, marks=pytest.mark.long)])
def kind(request):
    """The name of the runtime; runtimes with the same logger are tested once."""
    return request.param


async def collect(lines):
    return [line async for line in lines]


async def test_both_streams_keep_their_order_and_time(machine, runtime, run):
    begun = time.time()
    script = "for i in 1 2 3 4 5; do echo out $i; sleep 0.02; echo err $i >&2; sleep 0.02; done"
    ran = await run(runtime, machine.sh(script))
    assert ran.text == [f"{stream} {number}" for number in range(1, 6) for stream in ("out", "err")]
    assert {line.stream for line in ran.lines if line.text.startswith("err")} == {"stderr"}
    times = [line.at for line in ran.lines]
    assert times == sorted(times)
    assert begun - 1 <= times[0] <= times[-1] <= time.time() + 1, datetime.fromtimestamp(times[0], UTC)


async def test_a_long_line_is_one_line(machine, runtime, run):
    ran = await run(runtime, machine.sh("head -c 12000 /dev/zero | tr '\\0' x; echo; echo next; printf unfinished"))
    assert ran.text == ["x" * 12000, "next", "unfinished"]
    assert [line.partial for line in ran.lines] == [False, False, True]


async def test_a_line_past_the_bound_comes_in_parts(machine, runtime, run):
    ran = await run(runtime, machine.sh("head -c 50000 /dev/zero | tr '\\0' x; echo; echo next"))
    assert ran.text[-1] == "next"
    assert "".join(ran.text[:-1]) == "x" * 50000
    assert {line.partial for line in ran.lines[:-2]} == {True}


async def test_bytes_that_are_no_text_do_not_stop_the_log(machine, runtime, run):
    ran = await run(runtime, machine.sh("printf '\\377\\376\\n'; echo after"))
    assert ran.text == ["\ufffd\ufffd", "after"]


async def test_the_last_lines_and_since(machine, runtime):
    spec = machine.sh("for i in $(seq 1 3000); do echo $i; done; sleep 0.3; echo late")
    await runtime.create(spec)
    await runtime.start(spec.id)
    await runtime.wait(spec.id)
    last = await collect(runtime.logs(spec.log_path, lines=3))
    assert [line.text for line in last] == ["2999", "3000", "late"]
    assert [line.text for line in await collect(runtime.logs(spec.log_path, since=last[-1].at))] == ["late"]
    assert [line.text for line in await collect(runtime.logs(spec.log_path, lines=2, since=0))] == ["3000", "late"]
    assert await collect(runtime.logs(spec.log_path, lines=0)) == []
    assert len(await collect(runtime.logs(spec.log_path))) == 3001


async def test_following_ends_with_the_container(machine, runtime):
    spec = machine.sh("echo first; sleep 0.3; echo second; exit 1")
    await runtime.create(spec)
    async with asyncio.TaskGroup() as group:
        following = group.create_task(collect(runtime.logs(spec.log_path, follow=True)))
        await asyncio.sleep(0)
        group.create_task(runtime.start(spec.id))
    assert [line.text for line in following.result()] == ["first", "second"]
    assert [line.text for line in await collect(runtime.logs(spec.log_path, lines=1, follow=True))] == ["second"]


async def test_following_shows_a_line_when_it_is_written(machine, runtime):
    spec = machine.sh("echo early; sleep 60")
    await runtime.create(spec)
    await runtime.start(spec.id)
    async with asyncio.timeout(DEADLINE_S), contextlib.aclosing(runtime.logs(spec.log_path, follow=True)) as lines:
        assert (await anext(lines)).text == "early"


async def test_following_over_rotations_loses_no_line(machine, runtime):
    # 20 bursts of 1,000 lines; a file of 192 KiB holds three and a half bursts, so no file is rotated twice in one
    # burst
    script = "i=0; while [ $i -lt 20000 ]; do echo line $i; i=$((i+1)); [ $((i%1000)) = 0 ] && sleep 0.1; done"
    spec = machine.sh(script, log_max_bytes=256 * 1024, log_max_files=3)
    await runtime.create(spec)
    async with asyncio.TaskGroup() as group:
        following = group.create_task(collect(runtime.logs(spec.log_path, follow=True)))
        await asyncio.sleep(0)
        group.create_task(runtime.start(spec.id))
    assert [line.text for line in following.result()] == [f"line {number}" for number in range(20000)]
    files = log_files(spec.log_path)
    assert len(files) == 3
    texts = [line.text for line in await collect(runtime.logs(spec.log_path))]
    assert texts == [f"line {number}" for number in range(20000 - len(texts), 20000)]  # the newest lines, without a gap
    assert sum(file.stat().st_size for file in files) <= 3 * 256 * 1024


def on_disk(log_path):
    """Return the bytes that the log uses on disk; ignores files that are removed meanwhile."""
    total = 0
    for file in log_files(log_path):
        with contextlib.suppress(FileNotFoundError):
            total += file.stat().st_blocks * 512
    return total


@pytest.mark.long
@pytest.mark.timeout(280)
async def test_a_gigabyte_leaves_no_more_than_the_bound(machine, runtime):
    script = "yes 0123456789012345678901234567890123456789012345678901234567890123456789 | head -c 1000000000"
    spec = machine.sh(script, log_max_bytes=4_000_000, log_max_files=3)
    await runtime.create(spec)
    await runtime.start(spec.id)
    ended = asyncio.create_task(runtime.wait(spec.id))
    most = 0
    while not ended.done():
        most = max(most, on_disk(spec.log_path))
        await asyncio.wait({ended}, timeout=0.1)
    assert (await ended).code == 0
    # tolerance: a removed file may have been counted together with its successor
    assert 4_000_000 < most <= 1.1 * 3 * 4_000_000
    assert is_cut(spec.log_path)
    # two names for each file
    assert sum(file.stat().st_size for file in spec.log_path.parent.iterdir()) <= 3 * 2 * 4_000_000


@pytest.mark.long
@pytest.mark.timeout(280)
async def test_a_gigabyte_is_bounded_while_no_control_process_runs(machine, runtime):
    script = "yes 0123456789012345678901234567890123456789012345678901234567890123456789 | head -c 1000000000"
    spec = machine.sh(script, log_max_bytes=4_000_000, log_max_files=3)
    former = machine.runtime()
    await former.create(spec)
    await former.start(spec.id)
    await former.close()
    async with asyncio.timeout(270):
        while machine.processes(spec.id):  # noqa: ASYNC110 - of nobody here
            await asyncio.sleep(0.2)
    assert (await runtime.wait(spec.id)).code == 0
    assert sum(file.stat().st_size for file in log_files(spec.log_path)) <= 3 * 4_000_000


async def test_one_file_is_one_file(machine, runtime):
    spec = machine.sh(
        "i=0; while [ $i -lt 5000 ]; do echo line $i; i=$((i+1)); done", log_max_bytes=32 * 1024, log_max_files=1
    )
    await runtime.create(spec)
    await runtime.start(spec.id)
    await runtime.wait(spec.id)
    assert log_files(spec.log_path) == [spec.log_path]
    assert spec.log_path.stat().st_size <= 32 * 1024


async def test_a_log_outlives_its_container_and_can_be_removed(machine, runtime, run):
    spec = machine.sh("echo x")
    await run(runtime, spec)
    assert [line.text for line in await collect(runtime.logs(spec.log_path, follow=True))] == ["x"]
    remove_log(spec.log_path)
    assert list(spec.log_path.parent.iterdir()) == []
    assert await collect(runtime.logs(spec.log_path, follow=True)) == []


async def test_ten_megabytes_come_whole_and_in_order(machine, runtime):
    words = "for (i = 0; i < 100000; i++) print i, pad"
    script = f'BEGIN {{ pad = sprintf("%100s", ""); gsub(/ /, "x", pad); {words} }}'
    spec = machine.spec("/bin/awk", script, log_max_bytes=32 * 1024 * 1024, log_max_files=2)
    await runtime.create(spec)
    await runtime.start(spec.id)
    assert (await runtime.wait(spec.id)).code == 0
    found = await collect(runtime.logs(spec.log_path))
    assert sum(len(line.text) + 1 for line in found) > 10_000_000
    assert [line.text for line in found] == [f"{number} {'x' * 100}" for number in range(100_000)]
