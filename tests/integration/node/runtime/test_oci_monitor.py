"""Features of the daemonless runtime only: one conmon for each container, which can be killed separately."""

import asyncio
import contextlib
import os
import signal
import subprocess

import msgspec
import pytest
from rig.node.runtimes import clean_runtime, new_machine
from rig.waiting import DEADLINE_S

from zlayer.base.clock import SteadyClock
from zlayer.errors import MissingToolError, RuntimeFailedError
from zlayer.node.runtime import Phase, create_runtime
from zlayer.node.runtime.logs.log_files import log_files

pytestmark = pytest.mark.root


async def test_a_container_survives_its_killed_conmon(machine, runtime):
    spec = machine.spec("/bin/sleep", "1000")
    await runtime.create(spec)
    await runtime.start(spec.id)
    waiting = asyncio.create_task(runtime.wait(spec.id))
    os.kill(runtime._resources.bundle(spec.id).processes().monitor.pid, signal.SIGKILL)
    assert (await runtime.list())[0].phase is Phase.RUNNING
    async with asyncio.timeout(DEADLINE_S):
        async with contextlib.aclosing(runtime.logs(spec.log_path, follow=True)) as lines:
            assert "its output is not recorded" in (await anext(lines)).text
    assert "conmon" in runtime.take_warning(spec.id)
    assert runtime.take_warning(spec.id) == ""
    assert (await runtime.exec(spec.id, ("echo", "hi"), timeout_s=20)).stdout == b"hi\n"
    ended = await runtime.stop(spec.id, None, 0.1)
    assert (ended.code, ended.reason) == (255, "lost: conmon ended before the container, and the exit code with it")
    assert (await waiting).reason == ended.reason


async def test_a_start_that_was_killed_before_its_last_step_is_completed(layer):
    with new_machine(layer, "oci-crun") as machine:
        async with clean_runtime(machine) as runtime:
            spec = machine.spec("/bin/sleep", "1000")
            await runtime.create(spec)
            pid = await runtime.start(spec.id)
            os.mkfifo(machine.paths.oci_state / spec.id / "exec.fifo")  # removed last
            assert (await runtime.list())[0].phase is Phase.CREATED
            assert await runtime.start(spec.id) == pid
            assert (await runtime.list())[0].phase is Phase.RUNNING


async def test_a_container_is_removed_despite_a_mount_left_by_a_killed_runc(machine, runtime):
    spec = machine.spec("/bin/sleep", "1000")
    await runtime.create(spec)
    left = machine.paths.oci_state / spec.id / "runc.nZOU9L"
    left.touch()
    await asyncio.to_thread(subprocess.run, ["mount", "--bind", "/bin/true", left], check=True)
    await runtime.delete(spec.id)
    assert await runtime.list() == ()


def test_a_missing_runtime_is_named(machine):
    config = msgspec.structs.replace(machine.config, oci_binary="no-such-runtime")
    with pytest.raises(MissingToolError, match="no-such-runtime"):
        create_runtime(config, machine.paths, SteadyClock())


async def test_the_size_limit_of_a_log_holds_without_rotation(machine, runtime):
    spec = machine.sh(
        "i=0; while [ $i -lt 9000 ]; do echo line $i; i=$((i+1)); done", log_max_bytes=64 * 1024, log_max_files=3
    )
    await runtime.create(spec)
    runtime._engine._log_watches.pop(spec.id).close()  # as if the control process had been killed here
    await runtime.start(spec.id)
    await runtime.wait(spec.id)
    files = log_files(spec.log_path)
    assert sum(file.stat().st_size for file in files) <= 3 * 64 * 1024
    assert [line.text async for line in runtime.logs(spec.log_path, lines=1)] == ["line 8999"]


async def test_a_command_whose_children_cannot_be_killed_reports_it(machine, runtime, monkeypatch):
    async def refuse(container_id, name, timeout_s):
        raise RuntimeFailedError("processes do not exit after KILL")

    spec = machine.spec("/bin/sleep", "1000")
    await runtime.create(spec)
    await runtime.start(spec.id)
    with monkeypatch.context() as patch, pytest.raises(RuntimeFailedError, match="do not exit"):
        patch.setattr(runtime._engine._exec.groups, "kill", refuse)
        await runtime.exec(spec.id, ("sh", "-c", "sleep 7655 & true"), timeout_s=20)
    await runtime._engine._exec.end_stale(spec.id)


async def test_the_log_of_a_container_that_is_removed_while_it_is_opened_ends(machine, runtime, monkeypatch):
    spec = machine.sh("echo last")
    await runtime.create(spec)
    await runtime.start(spec.id)
    await runtime.wait(spec.id)
    finder = runtime._monitoring._finder
    owner = finder.owner(spec.log_path)
    await runtime.delete(spec.id)
    monkeypatch.setattr(finder, "owner", lambda _: owner)
    assert [line.text async for line in runtime.logs(spec.log_path, follow=True)] == ["last"]
