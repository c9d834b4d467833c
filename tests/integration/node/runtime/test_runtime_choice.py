"""Which runtime a node selects: the first one that works. The choice is recorded, and changed only while no container
exists."""

import asyncio
import json
import shutil
import sys

import msgspec
import pytest
from rig.node.containerd import Containerd

from zlayer.daemon.installation.runtime_choice import read_choice, set_runtime, with_chosen_runtime
from zlayer.errors import ConfigError, ConflictError, MissingToolError
from zlayer.node.runtime import create_runtime, find_oci_problem
from zlayer.node.runtime.bundle import apparmor
from zlayer.node.runtime.oci.conmon import SEARCH_PATH

pytestmark = pytest.mark.root


@pytest.fixture
def config(machine):
    return msgspec.structs.replace(machine.config, runtime="auto", oci_binary="auto", containerd_socket="/nowhere")


@pytest.fixture
def crun_profile(tmp_path, monkeypatch):
    """The list of loaded AppArmor profiles has one for crun. AppArmor itself counts as disabled: no profile is used."""
    (tmp_path / "profiles").write_text("runc (unconfined)\ncrun (unconfined)\n")
    monkeypatch.setattr(apparmor, "LOADED", tmp_path / "profiles")
    monkeypatch.setattr(apparmor, "ENABLED", tmp_path / "missing")


def crun_without(call, folder):
    """Return a real crun whose containers lack a system call. It saves the config.json that it gets as `seen`."""
    program = folder / "crun"
    program.write_text(f"""#!{sys.executable}
import json, os, pathlib, sys
if "--bundle" in sys.argv:
    path = pathlib.Path(sys.argv[sys.argv.index("--bundle") + 1], "config.json")
    config = json.loads(path.read_text())
    pathlib.Path("{folder}/seen").write_text(json.dumps(config))
    denial = dict(names=["{call}"], action="SCMP_ACT_ERRNO", errnoRet=13)
    config["linux"]["seccomp"] = dict(defaultAction="SCMP_ACT_ALLOW", syscalls=[denial])
    config["annotations"] = dict()
    config["process"].pop("apparmorProfile", None)
    path.write_text(json.dumps(config))
os.execv("{shutil.which("crun")}", sys.argv)
""")
    program.chmod(0o755)
    return program


async def test_the_self_test_opens_a_socket_in_a_confined_container(machine, monkeypatch):
    monkeypatch.setattr(apparmor.AppArmor, "profile", lambda _: "zt-default")
    problem = await find_oci_problem(str(crun_without("socket", machine.base)), machine.tag, machine.paths)
    assert problem.startswith("a container cannot open a socket")
    assert problem.endswith("Permission denied")
    seen = json.loads((machine.base / "seen").read_text())
    assert (seen["process"]["noNewPrivileges"], seen["process"]["apparmorProfile"]) == (True, "zt-default")
    assert seen["linux"]["seccomp"]["defaultAction"] == "SCMP_ACT_ERRNO"
    await machine.runtime().uninstall()


async def test_the_self_test_sends_a_signal_inside_its_container(machine):
    problem = await find_oci_problem(str(crun_without("kill", machine.base)), machine.tag, machine.paths)
    assert problem.endswith("signal to a child: Permission denied")
    await machine.runtime().uninstall()


@pytest.mark.usefixtures("crun_profile")
@pytest.mark.parametrize(("configured", "chosen"), [("auto", "runc"), ("crun", "crun")])
async def test_a_new_node_prefers_runc_where_apparmor_has_a_profile_for_crun(machine, config, configured, chosen):
    config = msgspec.structs.replace(config, oci_binary=configured)
    assert (await with_chosen_runtime(config, machine.paths)).oci_binary == chosen
    await machine.runtime().uninstall()


@pytest.mark.usefixtures("crun_profile")
@pytest.mark.parametrize("has_sockets", [True, False])
async def test_a_node_keeps_crun_beside_its_profile_and_logs_if_it_fails(
    machine, config, monkeypatch, caplog, has_sockets
):
    if not has_sockets:
        monkeypatch.setattr("zlayer.node.runtime.oci.command_line.SEARCH_PATH", f"{machine.base}:{SEARCH_PATH}")
        crun_without("socket", machine.base)
    machine.paths.runtime_choice.parent.mkdir(parents=True)
    machine.paths.runtime_choice.write_text('{"runtime": "oci", "oci_binary": "crun"}')
    assert (await with_chosen_runtime(config, machine.paths)).oci_binary == "crun"
    advice = [record.fix for record in caplog.records if record.levelname == "ERROR"]
    assert ["set-runtime oci --oci-binary runc" in text for text in advice] == ([] if has_sockets else [True])
    await machine.runtime().uninstall()


async def test_both_oci_runtimes_work_on_this_machine(machine):
    for name in ("runc", "crun"):
        assert await find_oci_problem(name, machine.tag, machine.paths) == ""
    assert [*machine.leftovers(), *machine.group("pids", "x").parent.glob("zl-*")] == []
    await machine.runtime().uninstall()


async def test_a_runtime_that_does_not_work_reports_the_reason(machine):
    broken = machine.base / "crun"
    broken.write_text("#!/bin/sh\necho 'cannot do that here' >&2\nexit 1\n")
    broken.chmod(0o755)
    assert await find_oci_problem(str(broken), machine.tag, machine.paths) == "cannot do that here"
    assert "not installed" in await find_oci_problem("no-such-runtime", machine.tag, machine.paths)


async def test_the_first_start_chooses_a_runtime_and_later_starts_keep_it(machine, config):
    found = await with_chosen_runtime(config, machine.paths)
    assert (found.runtime, found.oci_binary) == ("oci", "crun")
    assert read_choice(machine.paths).why == "conmon is installed, and no daemon is needed; crun works here"
    machine.paths.runtime_choice.write_text('{"runtime": "oci", "oci_binary": "runc"}')
    assert (await with_chosen_runtime(config, machine.paths)).oci_binary == "runc"
    await machine.runtime().uninstall()


async def test_a_runtime_other_than_the_chosen_one_is_refused(machine, config):
    machine.paths.runtime_choice.parent.mkdir(parents=True)
    machine.paths.runtime_choice.write_text('{"runtime": "oci", "oci_binary": "runc"}')
    for asked in ({"runtime": "containerd"}, {"oci_binary": "crun"}):
        with pytest.raises(ConfigError, match="this node uses"):
            await with_chosen_runtime(msgspec.structs.replace(config, **asked), machine.paths)


async def test_a_daemon_that_does_not_answer_cannot_be_chosen(machine, config):
    with pytest.raises(MissingToolError, match="containerd does not answer"):
        await with_chosen_runtime(msgspec.structs.replace(config, runtime="containerd"), machine.paths)


async def test_the_runtime_is_changed_only_without_containers(machine, config, runtime):
    machine.paths.runtime_choice.parent.mkdir(parents=True)
    machine.paths.runtime_choice.write_text('{"runtime": "oci", "oci_binary": "runc"}')
    daemon = Containerd()
    await asyncio.to_thread(daemon.start)
    try:
        wanted = msgspec.structs.replace(config, runtime="containerd", containerd_socket=str(daemon.socket))
        spec = machine.spec("/bin/sleep", "1000")
        await runtime.create(spec)
        with pytest.raises(ConflictError, match="oci has 1 running containers on this node"):
            await set_runtime(wanted)
        await runtime.delete(spec.id)
        assert (await set_runtime(wanted)).startswith("containerd with crun: configured")
        found = await with_chosen_runtime(wanted, machine.paths)
        other = create_runtime(found, machine.paths)
        try:
            await other.create(spec)
            await other.start(spec.id)
            assert (await other.list())[0].id == spec.id
            await other.delete(spec.id)
            await other.uninstall()
        finally:
            await other.close()
    finally:
        await asyncio.to_thread(daemon.close)
