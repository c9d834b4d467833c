"""Containers survive the control process that created them; the next one finds them and everything a kill -9 leaves."""

import asyncio
import contextlib
import os
import random
import shutil
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest
from rig.seeds import choose_seed
from rig.waiting import DEADLINE_S, until

from zlayer.base.clock import SteadyClock
from zlayer.errors import RuntimeFailedError
from zlayer.node.runtime import Phase, create_runtime

pytestmark = pytest.mark.root
TESTS = Path(__file__).parents[2]


def creator(machine, script, *, count=1, command=None):
    """Start a control process that creates containers; the caller kills it."""
    words = [sys.executable, "-m", "rig.node.runtime_creator", msgspec.json.encode(machine.config).decode()]
    words += [str(machine.layer), script, str(count), *([command] if command else [])]
    return subprocess.Popen(
        words, stdout=subprocess.PIPE, stdin=subprocess.DEVNULL, env={**os.environ, "PYTHONPATH": str(TESTS)}
    )


@pytest.fixture
def abandoned(machine, runtime):
    """`abandoned(script)` starts a container with a control process, kills the process with SIGKILL, and returns the
    id."""

    def make(script: str) -> str:
        with creator(machine, script) as process:
            assert process.stdout.readline() == b"started\n"
            process.kill()
        return f"zl-{0:016x}"

    return make


async def test_a_new_process_finds_runs_in_and_stops_a_container(machine, runtime, abandoned):
    container_id = abandoned("trap 'exit 5' TERM; echo up; while :; do sleep 0.05; done")
    (state,) = await runtime.list()
    assert (state.id, state.phase, state.labels) == (container_id, Phase.RUNNING, {"service": "web"})
    async with contextlib.aclosing(runtime.logs(state.log_path, follow=True)) as lines:
        assert (await anext(lines)).text == "up"
    assert (await runtime.exec(container_id, ("echo", "hi"), timeout_s=20)).stdout == b"hi\n"
    assert (await runtime.stop(container_id, None, 20)).code == 5


async def test_the_exit_code_is_there_though_nobody_lived_to_see_it(machine, runtime, abandoned):
    container_id = abandoned("exit 6")
    async with asyncio.timeout(DEADLINE_S):
        assert (await runtime.wait(container_id)).code == 6


async def test_logs_go_on_and_are_bounded_after_a_kill(machine, runtime, abandoned):
    abandoned("sleep 0.5; for i in $(seq 1 2000); do echo $i; done")
    (state,) = await runtime.list()
    assert [line.text async for line in runtime.logs(state.log_path, follow=True)] == [str(n) for n in range(1, 2001)]


async def test_a_kill_at_any_moment_leaves_what_list_and_delete_remove(machine, runtime):
    moments = random.Random(choose_seed())
    for _ in range(5):
        with creator(machine, "sleep 1000 & sleep 1000", count=5) as process:
            assert process.stdout.readline() == b"started\n"
            await asyncio.sleep(moments.uniform(0, 0.25))  # some containers are created or started at this moment
            process.kill()
        async with contextlib.AsyncExitStack() as stack:
            fresh = machine.runtime()
            stack.push_async_callback(fresh.close)
            states = await fresh.list()
            assert states
            for state in states:
                await fresh.delete(state.id)
            assert await fresh.list() == ()
        assert machine.leftovers() == []


async def test_a_command_of_a_killed_process_is_ended(machine, runtime):
    with creator(machine, "while :; do sleep 0.1; done", command="sleep 7654 & sleep 7654") as process:
        process.stdout.readline()
        container_id = f"zl-{0:016x}"
        group = machine.group("pids", container_id)
        await until(lambda: len(b"".join(file.read_bytes() for file in group.glob("exec-*/cgroup.procs")).split()) >= 3)
        process.kill()
    await runtime.list()
    assert list(group.glob("exec-*")) == []
    assert b"7654" not in (await runtime.exec(container_id, ("ps",), timeout_s=20)).stdout


async def test_a_command_that_cannot_be_ended_keeps_no_process_from_finding_the_containers(machine, runtime):
    """With cgroup v1, a frozen process only dies after it is thawed."""
    with creator(machine, "while :; do sleep 0.1; done", command="exec sleep 7654") as process:
        process.stdout.readline()
        container_id = f"zl-{0:016x}"
        group = machine.group("pids", container_id)
        await until(lambda: any(file.read_bytes() for file in group.glob("exec-*/cgroup.procs")))
        process.kill()
    await runtime.pause(container_id)
    oci = msgspec.structs.replace(machine.config.oci, kill_timeout_s=0.5)
    after = create_runtime(msgspec.structs.replace(machine.config, oci=oci), machine.paths, SteadyClock())
    try:
        (state,) = await after.list()
        assert (state.phase, state.is_paused) == (Phase.RUNNING, True)
        await after.resume(container_id)
        await until(lambda: not any(file.read_bytes() for file in group.glob("exec-*/cgroup.procs")))
    finally:
        await after.close()


async def test_after_a_reboot_containers_are_lost_and_can_be_deleted(machine, runtime):
    spec = machine.spec("/bin/sleep", "1000")
    await runtime.create(spec)
    await runtime.start(spec.id)
    after = create_runtime(machine.config, machine.paths, SteadyClock(), boot_id="another boot")
    try:
        async with asyncio.timeout(DEADLINE_S):
            ended = await after.wait(spec.id)
        assert (ended.code, ended.reason) == (255, "lost: the machine was restarted")
        (state,) = await after.list()
        assert (state.phase, state.labels) == (Phase.STOPPED, spec.labels)
        await after.delete(spec.id)
        assert await after.list() == ()
    finally:
        await after.close()


async def test_what_survives_an_empty_run_folder_is_found(machine, runtime):
    spec = machine.spec("/bin/sleep", "1000")
    await runtime.create(spec)
    await runtime.stop(spec.id, None, 5)
    await until(lambda: machine.monitors() == [])  # the monitor process removes files until it exits
    shutil.rmtree(machine.paths.run)  # like a reboot, which empties /run; the writable layer is on disk
    after = machine.runtime()
    try:
        (state,) = await after.list()
        assert (state.id, state.phase, state.labels) == (spec.id, Phase.STOPPED, {})
        await after.create(spec)  # its id can be used again
        (state,) = await after.list()
        assert state.phase is Phase.CREATED
    finally:
        await after.close()


async def test_two_instances_do_not_see_each_other(machine, runtime):
    other_machine = machine.sibling()
    other = other_machine.runtime()
    try:
        spec = machine.spec("/bin/sleep", "1000")
        await runtime.create(spec)
        pid = await runtime.start(spec.id)
        assert await other.list() == ()
        await other.delete(spec.id)
        theirs = other_machine.spec("/bin/sleep", "1000", id=spec.id)  # both instances may use the same id
        await other.create(theirs)
        await other.start(spec.id)
        await other.delete(spec.id)
        (state,) = await runtime.list()
        assert (state.phase, state.pid) == (Phase.RUNNING, pid)
    finally:
        for state in await other.list():
            await other.delete(state.id)
        await other.uninstall()
        await other.close()
        shutil.rmtree(other_machine.base, ignore_errors=True)
    assert [*other_machine.leftovers(), *other_machine.groups()] == []


async def test_no_mount_is_left_in_our_namespace_while_it_runs(machine, runtime):
    spec = machine.spec("/bin/sleep", "1000")
    await runtime.create(spec)
    await runtime.start(spec.id)
    mounts = Path("/proc/self/mountinfo").read_text()  # noqa: ASYNC240 - a file of the kernel
    assert [line for line in mounts.splitlines() if machine.tag in line] == []


async def test_an_instance_with_containers_is_not_uninstalled(machine, runtime):
    spec = machine.spec("/bin/sleep", "1000")
    await runtime.create(spec)
    with pytest.raises(RuntimeFailedError, match="1 containers are left"):
        await runtime.uninstall()
    assert (await runtime.list())[0].phase is Phase.CREATED
