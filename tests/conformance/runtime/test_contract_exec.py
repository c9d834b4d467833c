"""Commands inside a running container."""

import contextlib
import os
from pathlib import Path

import pytest

from zlayer.errors import InvalidError, RuntimeFailedError, TimedOutError

pytestmark = pytest.mark.root
NULL = Path(os.devnull).stat()


@pytest.fixture
async def sleeping(machine, runtime):
    """A container whose first process reaps orphans, so that no zombies remain."""
    spec = machine.sh("trap 'exit 0' TERM; echo up; while :; do sleep 0.1; done", env=(("PATH", "/bin"), ("A", "b")))
    await runtime.create(spec)
    await runtime.start(spec.id)
    async with contextlib.aclosing(runtime.logs(spec.log_path, follow=True)) as lines:
        await anext(lines)
    return spec.id


async def test_code_and_both_streams_come_back(runtime, sleeping):
    result = await runtime.exec(sleeping, ("sh", "-c", "echo out; echo err >&2; exit 3"), timeout_s=20)
    assert (result.code, result.stdout, result.stderr, result.truncated) == (3, b"out\n", b"err\n", False)


async def test_it_has_the_containers_env_and_its_own(runtime, sleeping):
    result = await runtime.exec(sleeping, ("sh", "-c", "echo $A $B"), timeout_s=20, env={"B": "c d"})
    assert result.stdout == b"b c d\n"


async def test_it_runs_as_whom_and_where_it_is_told_to(runtime, sleeping):
    command = ("sh", "-c", "echo $(id -u):$(id -g) $HOME $PWD $A")
    plain = await runtime.exec(sleeping, command, timeout_s=20)
    assert plain.stdout == b"0:0 /root / b\n"
    one = await runtime.exec(sleeping, command, timeout_s=20, user="1234:77", cwd="/bin")
    assert one.stdout == b"1234:77 / /bin b\n"
    write = ("sh", "-c", "echo late:x:4711:99::/var/late:/bin/sh >> /etc/passwd")
    await runtime.exec(sleeping, write, timeout_s=20)
    named = await runtime.exec(sleeping, command, timeout_s=20, user="late", env={"A": "own"})
    assert named.stdout == b"4711:99 /var/late / own\n"  # the user as currently defined in the container
    with_home = await runtime.exec(sleeping, command, timeout_s=20, user="late", env={"HOME": "/tmp"})
    assert with_home.stdout == b"4711:99 /tmp / b\n"


async def test_no_stream_is_the_hosts_null_device(runtime, sleeping):
    script = "cat && stat -Lc %d:%i /proc/self/fd/[012] /proc/1/fd/[012]"
    result = await runtime.exec(sleeping, ("sh", "-c", script), timeout_s=20)
    streams = result.stdout.decode().split()
    assert (result.code, len(streams)) == (0, 6), result.stderr
    assert f"{NULL.st_dev}:{NULL.st_ino}" not in streams


# runc without containerd copies the input through a pipe of its own
@pytest.mark.parametrize("kind", ["oci-crun", "containerd-runc"])
async def test_a_command_without_input_reads_the_containers_null_device(runtime, sleeping):
    script = "stat -Lc %d:%i /proc/self/fd/0 /dev/null"
    result = await runtime.exec(sleeping, ("sh", "-c", script), timeout_s=20, user="4711")
    given, null = result.stdout.split()
    assert given == null


async def test_a_user_or_folder_that_is_not_there_is_told(runtime, sleeping):
    with pytest.raises(InvalidError, match="no user 'nobody-here'"):
        await runtime.exec(sleeping, ("id",), timeout_s=20, user="nobody-here")
    with pytest.raises(InvalidError, match="not absolute"):
        await runtime.exec(sleeping, ("id",), timeout_s=20, cwd="bin")
    with pytest.raises(RuntimeFailedError, match="/nowhere"):
        await runtime.exec(sleeping, ("id",), timeout_s=20, cwd="/nowhere")


async def test_words_are_not_taken_as_options(runtime, sleeping):
    result = await runtime.exec(sleeping, ("echo", "-x", "--cgroup=nope", "--"), timeout_s=20)
    assert result.stdout == b"-x --cgroup=nope --\n"


async def test_an_unknown_program_is_127(runtime, sleeping):
    result = await runtime.exec(sleeping, ("no-such-program",), timeout_s=20)
    assert result.code == 127
    assert b"no-such-program" in result.stderr


async def test_a_file_that_is_no_program_is_126(runtime, sleeping):
    assert (await runtime.exec(sleeping, ("/etc/passwd",), timeout_s=20)).code == 126


async def test_the_time_out_kills_the_command_with_its_children(runtime, sleeping):
    script = "sleep 987 & sh -c 'trap \"\" TERM; sleep 986 & sleep 985' & echo begun; wait"
    with pytest.raises(TimedOutError, match="it printed: begun"):
        await runtime.exec(sleeping, ("sh", "-c", script), timeout_s=1)
    listed = await runtime.exec(sleeping, ("ps",), timeout_s=20)
    assert b"98" not in b"".join(line for line in listed.stdout.splitlines() if b"sleep" in line)
    assert b"while" in listed.stdout  # the container itself still runs


async def test_a_background_child_does_not_hold_it_and_does_not_stay(runtime, sleeping):
    result = await runtime.exec(sleeping, ("sh", "-c", "sleep 987 & echo done"), timeout_s=20)
    assert (result.code, result.stdout) == (0, b"done\n")
    assert b"987" not in (await runtime.exec(sleeping, ("ps",), timeout_s=20)).stdout


async def test_output_is_kept_up_to_the_bound(runtime, sleeping):
    result = await runtime.exec(
        sleeping, ("sh", "-c", "yes | head -c 3000000; echo end >&2"), timeout_s=20, max_output_bytes=1000
    )
    assert (len(result.stdout), result.truncated, result.code) == (1000, True, 0)
    assert result.stderr == b"end\n"


async def test_a_container_that_has_ended_runs_nothing(machine, runtime):
    spec = machine.sh("exit 4")
    await runtime.create(spec)
    with pytest.raises(RuntimeFailedError, match="never started"):
        await runtime.exec(spec.id, ("true",), timeout_s=20)
    await runtime.start(spec.id)
    await runtime.wait(spec.id)
    with pytest.raises(RuntimeFailedError, match="exited with code 4"):
        await runtime.exec(spec.id, ("true",), timeout_s=20)
