"""The life cycle of a container."""

import asyncio
import contextlib
import random
from pathlib import Path

import pytest
from rig.node.containerd import Containerd
from rig.node.runtimes import Machine, disk_at
from rig.seeds import choose_seed
from rig.waiting import DEADLINE_S

from zlayer.errors import (
    ConflictError,
    ContainerStartError,
    InvalidError,
    NotFoundError,
    RuntimeFailedError,
)
from zlayer.node.runtime import Phase

pytestmark = pytest.mark.root


@pytest.mark.parametrize("code", [0, 7])
async def test_the_exit_code_is_the_programs(machine, runtime, run, code):
    ran = await run(runtime, machine.sh(f"exit {code}"))
    assert (ran.exit.code, ran.exit.signal, ran.exit.reason) == (code, None, f"exited with code {code}")


async def test_a_signal_is_named(machine, runtime, run):
    ran = await run(runtime, machine.sh("sh -c 'kill -USR1 $$'; exit $?"))
    assert (ran.exit.code, ran.exit.signal, ran.exit.reason) == (138, 10, "ended by SIGUSR1 (10)")


async def test_phases_go_created_running_stopped(machine, runtime):
    spec = machine.sh("exec sleep 60")
    await runtime.create(spec)
    (created,) = await runtime.list()
    assert (created.phase, created.started_at, created.exit) == (Phase.CREATED, None, None)
    pid = await runtime.start(spec.id)
    (running,) = await runtime.list()
    assert (running.phase, running.pid, running.labels) == (Phase.RUNNING, pid, spec.labels)
    assert running.started_at is not None
    await runtime.stop(spec.id, "KILL", 5)
    (stopped,) = await runtime.list()
    assert stopped.phase is Phase.STOPPED
    assert stopped.exit is not None
    assert stopped.exit.code == 137


async def test_nothing_runs_before_start(machine, runtime):
    spec = machine.sh("echo ran")
    await runtime.create(spec)
    assert spec.log_path.read_bytes() == b""
    await runtime.start(spec.id)
    await runtime.wait(spec.id)
    assert b"ran" in spec.log_path.read_bytes()


async def test_starting_twice_is_refused(machine, runtime):
    spec = machine.spec("/bin/sleep", "60")
    await runtime.create(spec)
    await runtime.start(spec.id)
    with pytest.raises(ContainerStartError):
        await runtime.start(spec.id)


async def test_stop_lets_a_program_end_by_itself(machine, runtime):
    spec = machine.sh("trap 'exit 3' TERM; echo ready; while :; do sleep 0.05; done")
    await runtime.create(spec)
    await runtime.start(spec.id)
    async with contextlib.aclosing(runtime.logs(spec.log_path, follow=True)) as lines:
        assert (await anext(lines)).text == "ready"
    ended = await runtime.stop(spec.id, None, 20)
    assert (ended.code, ended.reason) == (3, "exited with code 3")


async def test_stop_kills_everything_after_the_grace(machine, runtime):
    spec = machine.sh("trap '' TERM; sleep 1000 & sleep 1000 & sleep 1000; sleep 1000")
    await runtime.create(spec)
    await runtime.start(spec.id)
    ended = await runtime.stop(spec.id, "SIGTERM", 0.2)
    assert (ended.code, ended.signal) == (137, 9)
    assert ended.reason == "killed: it did not exit within 0.2 s of SIGTERM"
    assert not ended.oom_killed


async def test_stop_uses_the_specs_signal(machine, runtime):
    spec = machine.sh("trap 'exit 4' HUP; echo ready; while :; do sleep 0.05; done", stop_signal="SIGHUP")
    await runtime.create(spec)
    await runtime.start(spec.id)
    async with contextlib.aclosing(runtime.logs(spec.log_path, follow=True)) as lines:
        await anext(lines)
    assert (await runtime.stop(spec.id, None, 20)).code == 4


async def test_stop_of_an_ended_container_gives_its_exit(machine, runtime):
    spec = machine.sh("exit 9")
    await runtime.create(spec)
    await runtime.start(spec.id)
    await runtime.wait(spec.id)
    assert (await runtime.stop(spec.id, None, 5)).code == 9


async def test_a_created_container_can_be_stopped(machine, runtime):
    spec = machine.sh("exit 0")
    await runtime.create(spec)
    assert (await runtime.stop(spec.id, None, 5)).code == 137


async def test_wait_gives_the_exit_of_a_container_that_nobody_watched(machine, runtime):
    spec = machine.sh("exit 5")
    await runtime.create(spec)
    await runtime.start(spec.id)
    async with asyncio.timeout(DEADLINE_S):
        while (await runtime.list())[0].phase is not Phase.STOPPED:  # noqa: ASYNC110 - by looking only, not by wait
            await asyncio.sleep(0.02)
    assert (await runtime.wait(spec.id)).code == 5
    assert (await runtime.wait(spec.id)).code == 5


async def test_several_can_wait_for_one_container(machine, runtime):
    spec = machine.sh("exec sleep 60")
    await runtime.create(spec)
    await runtime.start(spec.id)
    async with asyncio.TaskGroup() as group:
        waits = [group.create_task(runtime.wait(spec.id)) for _ in range(3)]
        await asyncio.sleep(0)
        group.create_task(runtime.signal(spec.id, "KILL"))
    assert {wait.result().code for wait in waits} == {137}


async def test_wait_for_a_container_that_is_deleted_ends(machine, runtime):
    spec = machine.spec("/bin/sleep", "60")
    await runtime.create(spec)
    await runtime.start(spec.id)

    async def watch() -> str:
        try:
            return (await runtime.wait(spec.id)).reason
        except NotFoundError:
            return "gone"

    async with asyncio.TaskGroup() as group:
        wait = group.create_task(watch())
        await asyncio.sleep(0)
        group.create_task(runtime.delete(spec.id))
    assert wait.result() in ("gone", "killed: it was deleted")


async def test_delete_is_idempotent_and_kills(machine, runtime):
    spec = machine.sh("trap '' TERM; sleep 1000 & sleep 1000")
    await runtime.create(spec)
    await runtime.start(spec.id)
    await runtime.delete(spec.id)
    await runtime.delete(spec.id)
    assert await runtime.list() == ()
    assert machine.leftovers() == []


async def test_deleting_what_never_was_is_fine(runtime):
    await runtime.delete("zl-0123456789abcdef")


async def test_an_id_that_is_none_is_refused(machine, runtime):
    for bad in ("web", "zl-1", "../../etc", "zl-0123456789ABCDEF"):
        with pytest.raises(InvalidError):
            await runtime.delete(bad)
        with pytest.raises(InvalidError):
            await runtime.create(machine.spec("/bin/true", id=bad))


async def test_unknown_containers_are_not_found(runtime):
    for call in (runtime.start, runtime.wait, runtime.usage):
        with pytest.raises(NotFoundError):
            await call("zl-0123456789abcdef")


async def test_a_taken_id_is_a_conflict_and_the_first_lives(machine, runtime):
    spec = machine.spec("/bin/sleep", "60")
    await runtime.create(spec)
    pid = await runtime.start(spec.id)
    with pytest.raises(ConflictError):
        await runtime.create(spec)
    (state,) = await runtime.list()
    assert (state.phase, state.pid) == (Phase.RUNNING, pid)


async def test_the_same_spec_can_be_created_again_after_delete(machine, runtime, run):
    spec = machine.sh("cat /tmp/mark; echo x > /tmp/mark; exit 6")
    first, second = await run(runtime, spec), await run(runtime, spec)
    assert first.exit.code == second.exit.code == 6
    assert sum("No such file" in line for line in second.text) == 2  # each attempt had a new writable layer


async def test_a_missing_program_is_told_in_the_runtimes_words(machine, runtime):
    spec = machine.spec("/bin/nope")
    with pytest.raises(ContainerStartError, match="/bin/nope"):
        await runtime.create(spec)
    assert await runtime.list() == ()
    assert not spec.log_path.exists()


async def test_a_missing_layer_is_named(machine, runtime):
    with pytest.raises(RuntimeFailedError, match="the layer /nowhere does not exist"):
        await runtime.create(machine.spec("/bin/true", layers=(Path("/nowhere"),)))
    assert await runtime.list() == ()


async def test_delete_while_creating_leaves_nothing(machine, runtime):
    spec = machine.spec("/bin/sleep", "60")
    async with asyncio.TaskGroup() as group:
        group.create_task(runtime.create(spec))
        await asyncio.sleep(0)
        group.create_task(runtime.delete(spec.id))
    assert await runtime.list() == ()


async def test_delete_while_starting_leaves_nothing(machine, runtime):
    spec = machine.spec("/bin/sleep", "60")
    await runtime.create(spec)
    async with asyncio.TaskGroup() as group:
        group.create_task(runtime.start(spec.id))
        await asyncio.sleep(0)
        group.create_task(runtime.delete(spec.id))
    assert await runtime.list() == ()


async def test_a_cancelled_create_leaves_nothing(machine, runtime):
    moments = random.Random(choose_seed())
    for _ in range(5):
        spec = machine.spec("/bin/sleep", "60")
        creating = asyncio.create_task(runtime.create(spec))
        await asyncio.wait([creating], timeout=moments.uniform(0, 0.06))
        creating.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await creating
            await runtime.delete(spec.id)
    assert await runtime.list() == ()
    assert machine.leftovers() == []


async def test_sixty_layers_are_mounted_in_order(machine, runtime, run, layer):
    layers = [layer]
    for number in range(1, 60):
        upper = machine.base / "layers" / f"sha256-{number:064x}"
        upper.mkdir(parents=True)
        (upper / "top").write_text(str(number))
        (upper / f"own-{number}").write_text("")
        layers.append(upper)
    ran = await run(runtime, machine.sh("cat /top; echo; ls -d /own-* | wc -l", layers=tuple(layers)))
    assert ran.text == ["59", "59"]


async def test_writes_do_not_reach_the_layer(machine, runtime, run, layer):
    ran = await run(runtime, machine.sh("echo broken > /etc/passwd; rm /bin/ls; cat /etc/passwd"))
    assert ran.text == ["broken"]
    assert "web" in (layer / "etc/passwd").read_text()
    assert (layer / "bin/ls").is_symlink()


async def test_ten_containers_at_once(machine, runtime):
    specs = [machine.sh(f"exit {number}") for number in range(10)]

    async def life(spec):
        await runtime.create(spec)
        await runtime.start(spec.id)
        return (await runtime.wait(spec.id)).code

    assert await asyncio.gather(*(life(spec) for spec in specs)) == list(range(10))


async def test_standard_input_is_empty(machine, runtime, run):
    ran = await run(runtime, machine.sh("read line; echo $? [$line]"))
    assert ran.text == ["1 []"]


async def test_a_program_that_may_not_be_run_is_refused(machine, runtime):
    with pytest.raises(ContainerStartError, match=r"(?i)permission denied"):
        await runtime.create(machine.spec("/etc/passwd"))
    assert await runtime.list() == ()


async def test_a_signal_to_what_has_ended_is_no_error(machine, runtime):
    spec = machine.sh("exit 0")
    await runtime.create(spec)
    await runtime.start(spec.id)
    await runtime.wait(spec.id)
    await runtime.signal(spec.id, "KILL")


async def test_fifty_children_die_with_the_first_process(machine, runtime):
    spec = machine.sh("for i in $(seq 1 50); do sleep 1000 & done; echo up; exec sleep 1000")
    await runtime.create(spec)
    await runtime.start(spec.id)
    async with contextlib.aclosing(runtime.logs(spec.log_path, follow=True)) as lines:
        await anext(lines)
    await runtime.signal(spec.id, "KILL")
    assert (await runtime.wait(spec.id)).code == 137
    assert machine.processes(spec.id) == []


async def test_folders_where_no_program_may_be_run_are_fine(machine):
    """For example /run on Debian and Ubuntu, and /var on hardened machines."""
    with disk_at(machine.base, "64m", more=",noexec,nosuid,nodev"), contextlib.ExitStack() as stack:
        if machine.containerd is not None:  # the shared daemon does not see this mount
            daemon = Containerd()
            stack.callback(daemon.close)
            daemon.start()
            machine = Machine(machine.tag, machine.layer, machine.kind, daemon)
        runtime = machine.runtime()
        spec = machine.sh("echo up; while :; do sleep 0.1; done")
        try:
            await runtime.create(spec)
            await runtime.start(spec.id)
            assert (await runtime.exec(spec.id, ("echo", "hi"), timeout_s=20)).stdout == b"hi\n"
        finally:
            await runtime.delete(spec.id)
            await runtime.uninstall()
            await runtime.close()
