"""Changes to running containers: pause, resume and new limits."""

import asyncio
import contextlib
import os
import time

import pytest
from rig.waiting import DEADLINE_S

from zlayer.errors import ConflictError, RuntimeFailedError
from zlayer.node.runtime import CommandSpec, Phase, ResourceLimits

pytestmark = pytest.mark.root
MIB = 1 << 20
COUNTING = "trap 'echo bye; exit 5' TERM; i=0; while :; do i=$((i+1)); echo $i; sleep 0.01; done"


async def up(runtime, spec):
    """Create and start the container, and wait for its first line of output."""
    await runtime.create(spec)
    await runtime.start(spec.id)
    async with contextlib.aclosing(runtime.logs(spec.log_path, follow=True)) as lines:
        await anext(lines)


async def test_a_paused_container_stands_still_and_goes_on(machine, runtime):
    spec = machine.sh("(while :; do :; done) & " + COUNTING)
    await up(runtime, spec)
    await runtime.pause(spec.id)
    await runtime.pause(spec.id)
    before = await runtime.usage(spec.id)
    assert [(state.phase, state.is_paused) for state in await runtime.list()] == [(Phase.RUNNING, True)]
    await asyncio.sleep(0.2)  # measures CPU time over this interval
    assert (await runtime.usage(spec.id)).cpu_ns == before.cpu_ns
    await runtime.resume(spec.id)
    await runtime.resume(spec.id)
    async with contextlib.aclosing(runtime.logs(spec.log_path, lines=0, follow=True)) as lines:
        assert (await anext(lines)).text.isdecimal()
    assert [state.is_paused for state in await runtime.list()] == [False]


async def test_nothing_is_done_inside_a_paused_container(machine, runtime):
    spec = machine.sh(COUNTING)
    await up(runtime, spec)
    await runtime.pause(spec.id)
    with pytest.raises(RuntimeFailedError, match="is paused"):
        await runtime.exec(spec.id, ("true",), timeout_s=5)
    await runtime.resume(spec.id)
    assert (await runtime.exec(spec.id, ("true",), timeout_s=20)).code == 0


async def test_a_paused_container_is_stopped_in_order(machine, runtime):
    spec = machine.sh(COUNTING)
    await up(runtime, spec)
    await runtime.pause(spec.id)
    assert (await runtime.stop(spec.id, None, 20)).code == 5
    with pytest.raises(RuntimeFailedError, match="does not run"):
        await runtime.pause(spec.id)


async def test_a_paused_container_is_deleted(machine, runtime):
    spec = machine.sh(COUNTING)
    await up(runtime, spec)
    await runtime.pause(spec.id)
    await runtime.delete(spec.id)
    assert await runtime.list() == ()


async def code_of_greedy_command(runtime, container):
    """Run a command that exceeds the memory limit after its start; runc reports a process killed earlier as a failed
    start."""
    script = "read go; exec dd if=/dev/zero of=/dev/null bs=200M count=1"
    command = await runtime.open_command(container, CommandSpec(("sh", "-c", script), has_input=True))
    try:
        os.write(command.input, b"go\n")
        async with asyncio.timeout(DEADLINE_S):
            return await command.wait()
    finally:
        await command.end()
        for descriptor in (command.input, *command.outputs.values()):
            os.close(descriptor)


async def test_limits_change_while_it_runs(machine, runtime):
    """While runc starts a command, its own threads count as processes of the container: at times seven of them."""
    spec = machine.sh("echo up; while :; do :; done", memory_bytes=32 * MIB, pids=200, cpu_millicores=100)
    await up(runtime, spec)
    for memory in (96 * MIB, 16 * MIB, None, 64 * MIB):  # raised, lowered, removed, set again
        await runtime.update(spec.id, ResourceLimits(memory_bytes=memory, pids=70, cpu_millicores=50, cpu_weight=200))
        assert (await runtime.usage(spec.id)).memory_limit_bytes == memory
    assert (machine.group("pids", spec.id) / "pids.max").read_text() == "70\n"
    assert await code_of_greedy_command(runtime, spec.id) == 137  # the new memory limit applies
    begun, before = time.monotonic(), await runtime.usage(spec.id)
    await asyncio.sleep(1)  # measures CPU time over this interval
    assert (await runtime.usage(spec.id)).cpu_ns - before.cpu_ns < 0.08e9 * (time.monotonic() - begun)


async def test_memory_in_use_is_not_taken_away(machine, runtime):
    script = "mkdir -p /dev/shm/x; dd if=/dev/zero of=/dev/shm/x/a bs=1M count=20 2>/dev/null; echo up; exec sleep 1000"
    spec = machine.sh(script, memory_bytes=64 * MIB)
    await up(runtime, spec)
    with pytest.raises(ConflictError, match="cannot be limited"):
        await runtime.update(spec.id, ResourceLimits(memory_bytes=8 * MIB, pids=10))
    assert (await runtime.usage(spec.id)).memory_limit_bytes == 64 * MIB
    assert [state.phase for state in await runtime.list()] == [Phase.RUNNING]
