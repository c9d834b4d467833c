"""Limits of memory, CPU and processes apply, and a kill that they cause is reported."""

import asyncio
import os
import time
from pathlib import Path

import pytest
from rig.waiting import DEADLINE_S

pytestmark = pytest.mark.root
MIB = 1 << 20


async def test_out_of_memory_names_the_limit(machine, runtime, run):
    ran = await run(runtime, machine.spec("/bin/dd", "if=/dev/zero", "of=/dev/null", "bs=200M", memory_bytes=32 * MIB))
    assert (ran.exit.code, ran.exit.signal, ran.exit.oom_killed) == (137, 9, True)
    assert ran.exit.reason == "out of memory: limit 32Mi"


async def test_a_child_that_ran_out_of_memory_is_not_the_containers_end(machine, runtime, run):
    script = "dd if=/dev/zero of=/dev/null bs=200M; echo $?; exit 3"
    ran = await run(runtime, machine.sh(script, memory_bytes=32 * MIB))
    assert "137" in ran.text
    assert (ran.exit.code, ran.exit.oom_killed, ran.exit.reason) == (3, False, "exited with code 3")
    assert ran.exit.has_oom_kills


async def test_swap_does_not_extend_memory(machine, runtime):
    spec = machine.spec("/bin/sleep", "60", memory_bytes=32 * MIB)
    await runtime.create(spec)
    group = machine.group("memory", spec.id)
    if (group / "memory.memsw.limit_in_bytes").exists():
        assert int((group / "memory.memsw.limit_in_bytes").read_text()) == 32 * MIB
    else:
        assert int((group / "memory.swap.max").read_text()) == 0


async def test_a_share_of_a_core_is_all_that_it_gets(machine, runtime):
    spec = machine.sh("while :; do :; done", cpu_millicores=50)
    await runtime.create(spec)
    await runtime.start(spec.id)
    begun, before = time.monotonic(), await runtime.usage(spec.id)
    await asyncio.sleep(2)  # measures CPU time over this interval
    after, passed_s = await runtime.usage(spec.id), time.monotonic() - begun
    cores = (after.cpu_ns - before.cpu_ns) / 1e9 / passed_s
    assert cores < 0.06
    stat = (machine.group("cpu", spec.id) / "cpu.stat").read_text().split()
    assert int(stat[stat.index("nr_throttled") + 1]) > 0  # the CPU limit throttled the container, not other load


async def test_processes_are_bounded(machine, runtime, run):
    ran = await run(runtime, machine.sh("for i in 1 2 3 4 5 6 7 8 9 10 11 12; do sleep 5 & done; echo all", pids=8))
    assert "all" not in ran.text
    assert any("can't fork" in line for line in ran.text)


async def test_a_fork_bomb_stays_inside_and_ends_with_its_container(machine, runtime):
    spec = machine.sh("bomb() { bomb | bomb & }; while :; do bomb; sleep 0.1; done", pids=48, memory_bytes=128 * MIB)
    await runtime.create(spec)
    await runtime.start(spec.id)
    async with asyncio.timeout(DEADLINE_S):
        while (usage := await runtime.usage(spec.id)).forks_refused == 0:
            assert usage.pids <= 48
            await asyncio.sleep(0.01)  # polls a counter of the kernel, which has no event
        await runtime.delete(spec.id)
    assert machine.processes(spec.id) == []


async def test_usage_counts_memory_and_processes(machine, runtime):
    script = "sleep 60 & head -c 20000000 /dev/zero > /dev/shm/x; echo up; wait"
    spec = machine.sh(script, memory_bytes=64 * MIB)
    await runtime.create(spec)
    await runtime.start(spec.id)
    async for line in runtime.logs(spec.log_path, follow=True):
        assert line.text == "up"
        break
    usage = await runtime.usage(spec.id)
    assert usage.memory_limit_bytes == 64 * MIB
    assert 20_000_000 <= usage.memory_bytes < 40 * MIB
    assert usage.pids == 2
    assert usage.cpu_ns > 0


async def test_the_share_of_a_busy_core_follows_the_weight(machine, runtime):
    mask = f"{1 << min(os.sched_getaffinity(0)):x}"
    specs = [
        machine.spec("/bin/taskset", mask, "sh", "-c", "while :; do :; done", cpu_weight=weight) for weight in (30, 300)
    ]
    for spec in specs:
        await runtime.create(spec)
    for spec in specs:
        await runtime.start(spec.id)
    before = [(await runtime.usage(spec.id)).cpu_ns for spec in specs]
    await asyncio.sleep(1.5)  # measures CPU time over this interval
    light, heavy = [(await runtime.usage(spec.id)).cpu_ns - start for spec, start in zip(specs, before, strict=True)]
    assert heavy > 3 * light  # the weights are 10 to 1; other load on that core lowers the ratio


async def test_what_it_waits_for_is_told(machine, runtime):
    spec = machine.sh("while :; do :; done", cpu_millicores=20)
    await runtime.create(spec)
    await runtime.start(spec.id)
    async with asyncio.timeout(DEADLINE_S):
        while not (usage := await runtime.usage(spec.id)).cpu_pressure:  # noqa: ASYNC110
            await asyncio.sleep(0.1)  # polls: the kernel updates the averages every 2 s without an event
    assert usage.memory_pressure is not None
    assert usage.io_pressure is not None


def held_files(container_id):
    """Return the descriptors of this process that refer to files of the container."""
    return {str(entry) for entry in Path("/proc/self/fd").iterdir() if container_id in str(entry.resolve())}


async def test_usage_is_read_from_files_that_stay_open(machine, runtime):
    spec = machine.spec("/bin/sleep", "60")
    await runtime.create(spec)
    await runtime.start(spec.id)
    await runtime.usage(spec.id)
    held = held_files(spec.id)
    await runtime.usage(spec.id)
    assert (len(held), held_files(spec.id)) == (8, held)
    await runtime.delete(spec.id)
    assert held_files(spec.id) == set()
