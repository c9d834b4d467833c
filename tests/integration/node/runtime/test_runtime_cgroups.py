"""Killing and removing real control groups with v1 and v2 (whose hierarchy exists on a hybrid machine)."""

import asyncio
import contextlib
import os
import secrets
import select
import subprocess
from pathlib import Path

import pytest
from rig.namespaces import need
from rig.waiting import DEADLINE_S

from zlayer.errors import RuntimeFailedError
from zlayer.node.runtime.cgroups.cgroups import Cgroups, Hierarchies, parse_hierarchies
from zlayer.node.runtime.cgroups.exec_groups import ExecGroups

pytestmark = pytest.mark.root
CONTAINER = "zl-0123456789abcdef"
EXECUTES_ITSELF = """
#include <pthread.h>
#include <unistd.h>
static void *wait_for_signals(void *unused) { for (;;) pause(); return unused; }
int main(int count, char **words) {
    pthread_t thread;
    for (int i = 0; i < 20; i++) pthread_create(&thread, 0, wait_for_signals, 0);
    if (write(1, "x", 1) == 1) execv(words[0], words);
    return count;
}
"""


@pytest.fixture(params=["v1", "v2"])
def cgroups(request):
    """One instance in one hierarchy of the machine, removed afterwards."""
    hierarchies = parse_hierarchies(Path("/proc/self/mountinfo").read_text())
    if request.param == "v1":
        if "pids" not in hierarchies.controllers:
            pytest.skip("this machine has no v1 hierarchies, so their code has nothing to do here")
        chosen = Hierarchies({"pids": hierarchies.controllers["pids"]}, None)
    else:
        assert hierarchies.unified is not None, (
            "mount cgroup2: mkdir -p /sys/fs/cgroup/unified && mount -t cgroup2 none $_"
        )
        chosen = Hierarchies({}, hierarchies.unified)
    made = Cgroups(chosen, f"zt{secrets.token_hex(3)}")
    folder = made.members_folder(CONTAINER)
    folder.mkdir(parents=True)
    yield made
    with contextlib.suppress(FileNotFoundError):
        made.remove(CONTAINER)
    made.remove_instance()
    assert not folder.parent.exists()


def inside(folder, script):
    """Start a shell that joins the group before it runs the script."""
    command = f"echo $$ > {folder}/cgroup.procs; echo in; {script}"
    process = subprocess.Popen(["sh", "-c", command], stdout=subprocess.PIPE, stdin=subprocess.DEVNULL)
    assert process.stdout.readline() == b"in\n"
    return process


# In Perl, because a shell exits when it cannot fork any more.
FORKING = """\
$SIG{TERM} = q(IGNORE);
for (1 .. 8) { my $child = fork; exec qw(sleep 100) if defined $child && !$child }
while (1) {
    my $child = fork;
    exit if defined $child && !$child;
    waitpid $child, 0 if $child;
    select undef, undef, undef, 0.001;
}
"""


async def test_kill_ends_every_process_including_new_forks(cgroups):
    with inside(cgroups.members_folder(CONTAINER), f"exec perl -e '{FORKING}'") as process:
        await cgroups.kill(CONTAINER, 10)
        assert await asyncio.to_thread(process.wait, 10) == -9
    assert (cgroups.members_folder(CONTAINER) / "cgroup.procs").read_text() == ""
    cgroups.remove(CONTAINER)
    assert not cgroups.members_folder(CONTAINER).exists()


async def test_a_group_in_use_is_not_removed(cgroups):
    with inside(cgroups.members_folder(CONTAINER), "exec sleep 100"):
        with pytest.raises(RuntimeFailedError, match="cannot remove a control group"):
            cgroups.remove(CONTAINER)
        with pytest.raises(RuntimeFailedError, match="1 containers are left"):
            cgroups.remove_instance()
        await cgroups.kill(CONTAINER, 10)


async def test_the_group_of_a_command_is_killed_separately(cgroups):
    ExecGroups(cgroups).make(CONTAINER, "ab12")
    assert ExecGroups(cgroups).names(CONTAINER) == ("ab12",)
    folder = cgroups.members_folder(CONTAINER)
    with inside(folder, "exec sleep 100") as main, inside(folder / "exec-ab12", "sleep 100 & wait") as command:
        await ExecGroups(cgroups).end(CONTAINER, "ab12", 10)
        assert await asyncio.to_thread(command.wait, 10) == -9
        assert main.poll() is None
        assert ExecGroups(cgroups).names(CONTAINER) == ()
        assert cgroups.contains(CONTAINER, main.pid)
        await cgroups.kill(CONTAINER, 10)
    assert not cgroups.contains(CONTAINER, main.pid)


async def test_a_process_that_joins_an_empty_command_group_is_not_killed(cgroups, monkeypatch):
    """The process may already have children, which would become children of the container's process 1."""
    ExecGroups(cgroups).make(CONTAINER, "ab12")
    kill, late = cgroups.kill_folder, []

    async def kill_later(folder, timeout_s):
        late.append(inside(folder, "exec sleep 100"))
        await kill(folder, timeout_s)

    monkeypatch.setattr(cgroups, "kill_folder", kill_later)
    await ExecGroups(cgroups).kill(CONTAINER, "ab12", 10)
    for process in late:
        process.communicate()
    assert [process.returncode for process in late] == []


async def test_removing_a_missing_group_is_no_error(cgroups):
    cgroups.remove(CONTAINER)
    cgroups.remove(CONTAINER)
    await cgroups.kill(CONTAINER, 10)
    assert ExecGroups(cgroups).names(CONTAINER) == ()
    assert cgroups.container_ids() == set()


@pytest.fixture
def program(tmp_path):
    """A program whose threads wait while one of them executes the program again, repeatedly."""
    (tmp_path / "program.c").write_text(EXECUTES_ITSELF)
    subprocess.run([need("gcc", "gcc"), "-pthread", "-o", tmp_path / "program", tmp_path / "program.c"], check=True)
    return tmp_path / "program"


@pytest.fixture
def freezable():
    """An instance in all hierarchies of the machine, and the container's groups for listing and for freezing."""
    hierarchies = parse_hierarchies(Path("/proc/self/mountinfo").read_text())
    made = Cgroups(hierarchies, f"zt{secrets.token_hex(3)}")
    folders = [
        hierarchies.controllers.get(name, hierarchies.unified) / made.path(CONTAINER)[1:]
        for name in ("pids", "freezer")
    ]
    for folder in folders:
        folder.mkdir(parents=True, exist_ok=True)
    yield made, folders
    made.remove(CONTAINER)
    made.remove_instance()


async def test_a_program_whose_threads_call_execve_can_be_frozen(program, freezable):
    """execve(2) waits for the other threads to exit. Frozen ones do not on v1, so both would wait forever."""
    cgroups, (members, freezer) = freezable
    with inside(members, f"echo $$ > {freezer}/cgroup.procs; exec {program}") as process:
        output = process.stdout.fileno()
        try:
            for _ in range(100):
                await cgroups.freeze(CONTAINER, 10)
                while select.select([output], [], [], 0)[0]:
                    os.read(output, 4096)
                cgroups.thaw(CONTAINER)
                async with asyncio.timeout(DEADLINE_S):
                    await asyncio.to_thread(os.read, output, 1)  # the program continues
        finally:
            await cgroups.kill(CONTAINER, 10)
