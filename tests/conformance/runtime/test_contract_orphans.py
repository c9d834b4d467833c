"""Processes that a command leaves behind never become children of the container's first process."""

import asyncio
import contextlib
import os
import subprocess

import pytest
from rig.waiting import DEADLINE_S

from zlayer.errors import RuntimeFailedError, TimedOutError
from zlayer.node.runtime import CommandSpec, Size

pytestmark = pytest.mark.root

JUDGE = """
#include <stdio.h>
#include <sys/wait.h>
#include <unistd.h>
int main(void) {
    for (puts("up"), fflush(stdout);; usleep(1000)) {
        int status;
        for (pid_t pid; (pid = waitpid(-1, &status, WNOHANG)) > 0; fflush(stdout))
            printf("a child that is not mine: status %x\\n", (unsigned)status);
    }
}
"""  # like PostgreSQL's first process, this one reaps and reports every child
ORPHANS = "(sleep 981 & sleep 982 &); sh -c 'trap \"\" TERM; sleep 983 & sleep 984' & "


@pytest.fixture(scope="module")
def reaper_layer(tmp_path_factory):
    layer = tmp_path_factory.mktemp("judge")
    layer.chmod(0o755)
    subprocess.run(["gcc", "-static", "-x", "c", "-", "-o", layer / "judge"], input=JUDGE.encode(), check=True)
    return layer


@pytest.fixture
async def reaping_container(machine, runtime, reaper_layer):
    """`async with reaping_container(**fields) as id`: a container whose first process must never
    reap a child."""

    @contextlib.asynccontextmanager
    async def run(**fields):
        spec = machine.spec("/judge", layers=(machine.layer, reaper_layer), **fields)
        await runtime.create(spec)
        await runtime.start(spec.id)
        async with contextlib.aclosing(runtime.logs(spec.log_path, follow=True)) as lines:
            assert (await anext(lines)).text == "up"
        yield spec.id
        assert b"sleep" not in (await runtime.exec(spec.id, ("ps",), timeout_s=20)).stdout
        await asyncio.sleep(0.01)  # the first process calls waitpid every 1 ms: by now it would have reported an orphan
        assert [line.text async for line in runtime.logs(spec.log_path)] == ["up"]

    return run


async def test_a_command_that_took_too_long_leaves_it_no_child(runtime, reaping_container):
    async with reaping_container() as container:
        with pytest.raises(TimedOutError):
            await runtime.exec(container, ("sh", "-c", f"{ORPHANS} sleep 985; true"), timeout_s=0.3)


async def test_a_command_that_left_children_behind_leaves_it_none(runtime, reaping_container):
    async with reaping_container(read_only_root=True, user="web") as container:
        done = await runtime.exec(container, ("sh", "-c", f"{ORPHANS} exit 7"), timeout_s=20)
        assert done.code == 7


async def test_a_terminal_that_is_closed_leaves_it_no_child(runtime, reaping_container):
    async with reaping_container() as container:
        spec = CommandSpec(("sh", "-c", f"{ORPHANS} echo on; sleep 985; true"), terminal=Size(80, 24))
        command = await runtime.open_command(container, spec)
        await _readable(command.outputs["stdout"])
        await command.end()
        for descriptor in (command.input, *command.outputs.values()):
            os.close(descriptor)


async def test_a_command_that_is_cancelled_at_any_moment_leaves_it_no_child(runtime, reaping_container):
    async with reaping_container() as container:
        for number in range(12):  # a command needs about 30 ms to start
            running = asyncio.create_task(runtime.exec(container, ("sh", "-c", f"{ORPHANS} sleep 985"), timeout_s=20))
            await asyncio.sleep(0.005 * number)
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)


async def test_a_command_of_a_killed_process_leaves_it_no_child(machine, runtime, reaping_container):
    async with reaping_container() as container:
        command = await runtime.open_command(container, CommandSpec(("sh", "-c", f"{ORPHANS} echo on; sleep 985")))
        await _readable(command.outputs["stdout"])
        after = machine.runtime()  # like another control process, for which the command is a stale one
        await after.list()
        await after.close()
        with contextlib.suppress(RuntimeFailedError):  # containerd no longer knows the command
            assert await command.wait() == 137
        await command.end()
        for descriptor in command.outputs.values():
            os.close(descriptor)


@pytest.mark.parametrize("kind", ["oci-crun", pytest.param("containerd-crun", marks=pytest.mark.long)])
async def test_a_container_at_its_limit_of_processes_still_takes_a_command(machine, runtime):
    """Only with crun: runc's own threads would exceed the limit."""
    spec = machine.sh("echo up; while :; do sleep 1000; done", pids=2)
    await runtime.create(spec)
    await runtime.start(spec.id)
    async with contextlib.aclosing(runtime.logs(spec.log_path, follow=True)) as lines:
        await anext(lines)
    async with asyncio.timeout(DEADLINE_S):
        while (await runtime.usage(spec.id)).pids < 2:  # noqa: ASYNC110 - the container's own doing
            await asyncio.sleep(0.01)
    assert (await runtime.exec(spec.id, ("echo", "hi"), timeout_s=20)).stdout == b"hi\n"
    command = await runtime.open_command(spec.id, CommandSpec(("tty",), terminal=Size(80, 24)))
    assert await command.wait() == 0
    await command.end()
    for descriptor in (command.input, *command.outputs.values()):
        os.close(descriptor)


async def _readable(descriptor):
    ready, loop = asyncio.Event(), asyncio.get_running_loop()
    loop.add_reader(descriptor, ready.set)
    try:
        async with asyncio.timeout(DEADLINE_S):
            await ready.wait()
    finally:
        loop.remove_reader(descriptor)
