"""A process without the privileges of a node is told which ones it lacks, and how to get them."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from zlayer.base import privileges
from zlayer.base.privileges import MissingPrivileges, find_missing_privileges

ROOT = Path(__file__).parents[3]
ALL, DOCKER_DEFAULT = "000001ffffffffff", "00000000a80425fb"
WITHOUT_CAPABILITIES = ("setpriv", "--bounding-set=-sys_admin,-net_admin")


@pytest.mark.parametrize(
    ("mask", "names"),
    [(ALL, None), (DOCKER_DEFAULT, ("CAP_SYS_ADMIN", "CAP_NET_ADMIN")), ("00000000a82425fb", ("CAP_NET_ADMIN",))],
)
def test_the_effective_capabilities_decide(tmp_path, monkeypatch, mask, names):
    (tmp_path / "status").write_text(f"Name:\tpython\nCapEff:\t{mask}\nCapBnd:\t{ALL}\n")
    monkeypatch.setattr(privileges, "STATUS", tmp_path / "status")
    monkeypatch.setattr(privileges, "CGROUP_ROOT", tmp_path)
    missing = find_missing_privileges()
    assert (missing and missing.names) == names


@pytest.mark.parametrize(
    ("user_id", "is_root_enough", "is_in_container", "advice"),
    [
        (1000, True, True, "run x as root"),
        (1000, False, True, "docker run --privileged --cgroupns=host"),
        (0, True, True, "docker run --privileged --cgroupns=host"),
        (0, False, False, "ProtectControlGroups="),
    ],
)
def test_the_advice_fits_the_situation(user_id, is_root_enough, is_in_container, advice):
    assert MissingPrivileges(user_id, ("CAP_NET_ADMIN",), is_root_enough, is_in_container).advise("x").endswith(advice)


def run(*argv):
    return subprocess.run(argv, cwd=ROOT, capture_output=True, text=True, timeout=60)


@pytest.mark.root
@pytest.mark.parametrize(("read_only", "is_refused"), [("", False), ("/pids", True)])
def test_only_the_hierarchy_of_cgroup_v1_must_be_writable(read_only, is_refused):
    script = (
        "cd /sys/fs && mount -t tmpfs none cgroup && mkdir cgroup/pids && mount -t tmpfs none cgroup/pids && "
        f"mount -o remount,ro cgroup{read_only} && cd {ROOT} && exec {sys.executable} -m zlayer.base.privileges x"
    )
    done = run("unshare", "--mount", "sh", "-c", script)
    assert (done.returncode, "lacks write access to /sys/fs/cgroup" in done.stderr) == (int(is_refused), is_refused)


@pytest.mark.root
@pytest.mark.parametrize("command", ["zlayer serve", "devctl run"])
def test_root_without_capabilities_is_refused_before_anything_is_created(tmp_path, command):
    program, *words = command.split()
    words += [os.devnull] if program == "devctl" else ["--config-dir", tmp_path]
    folders = ("--data-dir", tmp_path / "data", "--run-dir", tmp_path / "run", "--instance", "zt-none")
    done = run("unshare", "--net", *WITHOUT_CAPABILITIES, Path(sys.executable).with_name(program), *words, *folders)
    assert (done.returncode, list(tmp_path.iterdir())) == (1, [])
    assert "uid 0 lacks CAP_SYS_ADMIN and CAP_NET_ADMIN" in done.stderr
    assert "--privileged" in done.stderr


@pytest.mark.root
@pytest.mark.parametrize("target", ["run", "test-more"])
def test_make_refuses_before_its_set_up(target):
    done = run("unshare", "--net", *WITHOUT_CAPABILITIES, "make", target, "MAKEFLAGS=")
    assert (done.returncode, f"`make {target}`" in done.stderr, "need-privileges" in done.stderr) == (2, True, True)


@pytest.mark.root
def test_doctor_names_the_capabilities_and_no_kernel_module():
    done = run(*WITHOUT_CAPABILITIES, sys.executable, "-m", "zlayer", "doctor", "-o", "json")
    findings = {finding["name"]: finding for finding in json.loads(done.stdout)}
    assert findings["root"]["found"] == "uid 0 lacks CAP_SYS_ADMIN and CAP_NET_ADMIN"
    assert "--privileged" in findings["nftables"]["fix"]
