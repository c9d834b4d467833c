"""Features of the containerd runtime only: a containerd that stops, returns and loses its state."""

import asyncio
import contextlib
import os
import shutil
import signal

import msgspec
import pytest
from rig.node.containerd import Containerd
from rig.node.runtimes import clean_runtime, new_machine, run_to_end
from rig.waiting import DEADLINE_S

from zlayer.base import system_calls
from zlayer.base.clock import SteadyClock
from zlayer.errors import RuntimeUnavailableError
from zlayer.node.runtime import Phase, create_runtime
from zlayer.node.runtime.containerd.runtime import shims_of
from zlayer.node.runtime.linux import pidfd

pytestmark = pytest.mark.root


@pytest.fixture
def daemon():
    """A containerd that the test may stop."""
    made = Containerd()
    made.start()
    yield made
    made.close()


@pytest.fixture
def machine(layer, daemon):
    with new_machine(layer, "containerd-runc", daemon) as made:
        yield made


@pytest.fixture
async def runtime(machine):
    async with clean_runtime(machine) as made:
        yield made


async def start_and_wait(runtime, spec):
    """Create and start a container, and return when it has printed its first line."""
    await runtime.create(spec)
    pid = await runtime.start(spec.id)
    async with contextlib.aclosing(runtime.logs(spec.log_path, follow=True)) as lines:
        await anext(lines)
    return pid


async def wait_for_exit_file(machine, spec):
    """Wait for the container's exit file without calling the runtime: its own watch must write the file."""
    exit_file = machine.paths.containers / spec.id / "exit" / spec.id
    while not exit_file.exists():  # noqa: ASYNC110
        await asyncio.sleep(0.002)


async def test_a_container_survives_a_killed_daemon_and_is_adopted(machine, runtime, daemon):
    spec = machine.sh("trap 'exit 5' TERM; echo up; while :; do sleep 0.05; done")
    pid = await start_and_wait(runtime, spec)
    daemon.kill()
    (state,) = await runtime.list()
    assert (state.phase, state.pid) == (Phase.RUNNING, pid)
    assert (await runtime.usage(spec.id)).pids >= 1
    daemon.start()
    assert (await runtime.exec(spec.id, ("echo", "hi"), timeout_s=20)).stdout == b"hi\n"
    assert (await runtime.stop(spec.id, None, 20)).code == 5


async def test_an_exit_during_an_outage_of_the_daemon_is_reported_after_it(machine, runtime, daemon):
    spec = machine.sh("trap 'exit 7' TERM; echo up; while :; do sleep 0.05; done")
    await start_and_wait(runtime, spec)
    daemon.kill()
    waiting = asyncio.create_task(runtime.wait(spec.id))
    await runtime.signal(spec.id, "TERM")  # works without the daemon
    await asyncio.wait([waiting], timeout=0.5)
    assert not waiting.done()
    daemon.start()
    async with asyncio.timeout(DEADLINE_S):
        assert (await waiting).code == 7


async def test_without_a_daemon_create_fails_with_the_reason(machine, runtime, daemon):
    daemon.stop()
    with pytest.raises(RuntimeUnavailableError, match="containerd does not answer"):
        await runtime.create(machine.sh("true"))
    daemon.start()
    assert (await run_to_end(runtime, machine.sh("exit 3"))).exit.code == 3


async def test_a_daemon_without_cpu_time_is_waited_for(machine, runtime, daemon):
    os.kill(daemon.pid, signal.SIGSTOP)
    try:
        running = asyncio.create_task(run_to_end(runtime, machine.sh("exit 3")))
        await asyncio.wait([running], timeout=0.5)
    finally:
        os.kill(daemon.pid, signal.SIGCONT)
    assert (await running).exit.code == 3


async def test_exits_are_recorded_across_a_restart_without_a_caller_of_wait(machine, runtime, daemon):
    specs = [machine.sh("trap 'exit 4' TERM; echo up; while :; do sleep 0.05; done") for _ in range(2)]
    for spec in specs:
        await start_and_wait(runtime, spec)
    watching = asyncio.create_task(runtime.watch())
    try:
        daemon.kill()
        await runtime.signal(specs[0].id, "TERM")
        daemon.start()
        await runtime.signal(specs[1].id, "TERM")
        async with asyncio.timeout(DEADLINE_S):
            for spec in specs:
                await wait_for_exit_file(machine, spec)
        assert [state.exit.code for state in await runtime.list()] == [4, 4]
        assert shims_of(machine.tag, specs[0].id) == []
    finally:
        watching.cancel()
        await asyncio.gather(watching, return_exceptions=True)


async def test_an_exit_while_the_watch_starts_is_recorded(machine, runtime):
    specs = sorted((machine.sh("echo up; exec sleep 1000") for _ in range(6)), key=lambda spec: spec.id)
    for spec in specs:
        await start_and_wait(runtime, spec)
    alive, *ended = specs  # the watch checks the containers in this order
    for spec in ended:
        await runtime.signal(spec.id, "KILL")
    watching = asyncio.create_task(runtime.watch())
    try:
        async with asyncio.timeout(DEADLINE_S):
            await wait_for_exit_file(machine, ended[0])
            await runtime.signal(alive.id, "KILL")  # this container was already checked, and others were not
            await wait_for_exit_file(machine, alive)
    finally:
        watching.cancel()
        await asyncio.gather(watching, return_exceptions=True)


async def test_a_killed_shim_is_reported_as_an_exit(machine, runtime):
    spec = machine.sh("echo up; exec sleep 1000")
    await start_and_wait(runtime, spec)
    (shim,) = shims_of(machine.tag, spec.id)
    os.kill(shim.pid, signal.SIGKILL)  # containerd then kills the container too
    async with asyncio.timeout(DEADLINE_S):
        ended = await runtime.wait(spec.id)
    assert ended.code in (137, 255), ended
    await runtime.delete(spec.id)


async def test_a_new_process_records_exits_that_happened_while_nothing_ran(machine, runtime, daemon):
    spec = machine.sh("trap 'exit 9' TERM; echo up; while :; do sleep 0.05; done")
    descriptor = system_calls.pidfd_open(await start_and_wait(runtime, spec))
    daemon.stop()
    await runtime.signal(spec.id, "TERM")
    await pidfd.wait_for_end(descriptor)
    os.close(descriptor)
    daemon.start()
    fresh = create_runtime(machine.config, machine.paths, SteadyClock())
    try:
        (state,) = await fresh.list()
        assert (state.phase, state.exit.code) == (Phase.STOPPED, 9)
    finally:
        await fresh.close()


async def test_a_shim_that_containerd_has_lost_is_stopped_with_its_container(machine, runtime, daemon):
    spec = machine.sh("echo up; exec sleep 1000")
    await start_and_wait(runtime, spec)
    daemon.kill()
    shutil.rmtree(daemon.state / machine.tag / spec.id, ignore_errors=True)  # so that containerd does not find the shim
    daemon.start()
    await runtime.delete(spec.id)
    assert shims_of(machine.tag, spec.id) == []


async def test_crun_works_below_containerd(machine, runtime):
    config = msgspec.structs.replace(machine.config, oci_binary="crun")
    crun = create_runtime(config, machine.paths, SteadyClock())
    try:
        spec = machine.sh("echo up; echo err >&2; exec sleep 1000")
        await start_and_wait(crun, spec)
        result = await crun.exec(spec.id, ("sh", "-c", "sleep 987 & echo in; exit 3"), timeout_s=20)
        assert (result.code, result.stdout) == (3, b"in\n")
        assert b"987" not in (await crun.exec(spec.id, ("ps",), timeout_s=20)).stdout
        assert (await crun.exec(spec.id, ("nope",), timeout_s=20)).code == 127
        assert (await crun.stop(spec.id, "KILL", 10)).code == 137
        await crun.delete(spec.id)
    finally:
        await crun.close()


async def test_ctr_lists_the_containers(machine, runtime, daemon):
    spec = machine.sh("echo up; exec sleep 1000")
    pid = await start_and_wait(runtime, spec)
    words = ["ctr", "--address", str(daemon.socket), "--namespace", machine.tag, "tasks", "ls"]
    child = await asyncio.create_subprocess_exec(*words, stdout=asyncio.subprocess.PIPE)
    text = (await child.communicate())[0].decode()
    assert any(line.split() == [spec.id, str(pid), "RUNNING"] for line in text.splitlines()), text
