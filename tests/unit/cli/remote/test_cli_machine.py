"""`zlayer doctor` and `zlayer setup`, also without root and without zlayer's native parts."""

import fcntl
import json
import os
import re
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor, wait
from functools import partial
from pathlib import Path

import pytest

from zlayer.cli.doctor import machine
from zlayer.cli.doctor.listeners import find_listener
from zlayer.cli.node import packages
from zlayer.control.certificates.system_authorities import BUNDLES

ROOT = Path(__file__).parents[4]
NO_NATIVE = "import sys; sys.modules['zlayer.native'] = None; from zlayer.cli.main import main; main()"


def run(*argv: str, prefix: tuple[str, ...] = (), **env: str) -> subprocess.CompletedProcess[str]:
    """Run the command line without the native parts."""
    return subprocess.run(
        [*prefix, sys.executable, "-c", NO_NATIVE, *argv],
        capture_output=True,
        text=True,
        timeout=25,
        stdin=subprocess.DEVNULL,
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": str(ROOT), **env},
    )


def test_the_packages_are_those_in_apt_txt() -> None:
    section = (ROOT / "packaging" / "apt.txt").read_text().partition("[node]")[2].partition("\n[")[0]
    listed = {line.split("#")[0].strip() for line in section.splitlines()} - {""}
    needed = (*packages.REQUIREMENTS, *packages.FOR_REPOS, packages.ENCRYPTION, packages.PROFILES)
    assert {requirement.debian for requirement in needed} == listed


def test_apparmor_parser_is_required_if_the_kernel_has_apparmor(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(packages, "APPARMOR", tmp_path / "enabled")
    monkeypatch.setattr(packages, "find", lambda _: None)
    assert packages.PROFILES not in packages.missing_requirements()
    (tmp_path / "enabled").write_text("N\n")
    assert packages.PROFILES not in packages.missing_requirements()
    (tmp_path / "enabled").write_text("Y\n")
    assert packages.PROFILES in packages.missing_requirements()


@pytest.mark.parametrize(("manager", "has_runc"), [("apt-get", True), ("dnf", False)])
def test_dnf_is_not_asked_for_runc(monkeypatch: pytest.MonkeyPatch, manager: str, has_runc: bool) -> None:
    """RHEL 10 has no such package, and dnf would install nothing."""
    monkeypatch.setattr(packages.shutil, "which", lambda name, **_: name if name == manager else None)
    command = packages.install_commands(packages.missing_requirements())[-1]
    assert (command[0], "crun" in command, "runc" in command) == (manager, True, has_runc)


def test_the_certificates_of_fedora_44_are_found(monkeypatch: pytest.MonkeyPatch) -> None:
    bundle = "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem"
    [requirement] = [entry for entry in packages.REQUIREMENTS if entry.kind == "certificates"]
    with monkeypatch.context() as patch:
        patch.setattr(Path, "exists", lambda path: str(path) == bundle)
        found = packages.find(requirement)
    assert (found, bundle in BUNDLES) == (bundle, True)


@pytest.mark.parametrize(("version", "is_good"), [("0.12.1", False), ("0.14.0", True), ("1.0.0", True)])
def test_a_restic_that_cannot_open_other_backups_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, version: str, is_good: bool
) -> None:
    (tmp_path / "restic").write_text(f"#!/bin/sh\necho restic {version} compiled with go1.18.1 on linux/amd64\n")
    (tmp_path / "restic").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    finding = machine._requirement(next(entry for entry in packages.REQUIREMENTS if entry.name == "restic"))
    assert (finding.is_good, "restic 0.14 or newer" in finding.fix) == (is_good, not is_good)


@pytest.mark.parametrize(
    ("words", "is_pi", "fix"),
    [
        ("cgroup_disable=memory rw", True, "add cgroup_enable=memory to the line in"),
        ("cgroup_disable=memory rw", False, "remove cgroup_disable=memory"),
        ("rw", True, "cgroup.subtree_control"),
    ],
)
def test_a_memory_controller_that_is_off_since_the_boot_is_explained(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, words: str, is_pi: bool, fix: str
) -> None:
    (tmp_path / "cgroup.controllers").write_text("cpuset cpu io pids\n")
    (tmp_path / "cmdline").write_text(words)
    monkeypatch.setattr(machine, "CGROUP_ROOT", tmp_path)
    monkeypatch.setattr(machine, "KERNEL_COMMAND_LINE", tmp_path / "cmdline")
    monkeypatch.setattr(machine, "PI_COMMAND_LINE", tmp_path / ("cmdline" if is_pi else "none"))
    assert fix in machine._cgroups().fix


def test_a_library_that_no_compiled_part_loads_is_not_required(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(packages, "__file__", str(tmp_path / "cli" / "node" / "packages.py"))
    (tmp_path / "_bin").mkdir()
    library = packages.Requirement("libzlayer-none.so.9", "library", "x", "x")
    assert packages.find(library) is None  # no compiled parts: it is not known
    (tmp_path / "_bin" / "program").write_bytes(b"\0libc.so.6\0")
    assert packages.find(library) == "contained in zlayer"
    (tmp_path / "_bin" / "program").write_bytes(b"\0libc.so.6\0libzlayer-none.so.9\0")
    assert packages.find(library) is None


def test_every_failed_check_of_doctor_has_a_fix() -> None:
    done = run("doctor", "-o", "json")
    findings = json.loads(done.stdout)
    assert {entry["name"] for entry in findings} >= {requirement.name for requirement in packages.REQUIREMENTS} | {
        "kernel",
        "root",
    }
    assert all(bool(entry["fix"]) != entry["is_good"] for entry in findings)
    installed = {entry.name for entry in packages.REQUIREMENTS if packages.find(entry) is not None}
    assert [entry["found"] for entry in findings if entry["name"] in installed and not entry["is_good"]] == []
    assert done.returncode == (0 if all(entry["is_good"] for entry in findings) else 1)


def test_doctor_works_where_nothing_is_installed(tmp_path: Path) -> None:
    """Without programs in PATH, doctor only finds what it searches in other folders, and does not fail."""
    done = run("doctor", "-o", "json", PATH=str(tmp_path), ZLAYER_DATAPLANE=str(tmp_path / "none"))
    found = {entry["name"]: entry for entry in json.loads(done.stdout)}
    assert done.returncode == 1
    assert not found["zlayer-dataplane"]["is_good"]


def test_a_broken_program_is_reported(tmp_path: Path) -> None:
    for name in ("runc", "conmon", "nft", "ip"):
        (tmp_path / name).write_text("#!/bin/sh\nexit 3\n")
        (tmp_path / name).chmod(0o755)
    found = {entry["name"]: entry for entry in json.loads(run("doctor", "-o", "json", PATH=str(tmp_path)).stdout)}
    assert "exited with 3" in found["runc"]["found"]
    assert found["runc"]["fix"]


@pytest.mark.parametrize(
    ("there", "chosen", "missed"),
    [("crun", "", []), ("runc", "", []), ("crun", "crun", []), ("crun", "runc", ["runc"]), ("", "", ["runc", "crun"])],
    ids=["crun alone", "runc alone", "crun, which was chosen", "the chosen one is gone", "neither"],
)
def test_one_oci_runtime_is_enough(monkeypatch: pytest.MonkeyPatch, there: str, chosen: str, missed: list[str]) -> None:
    missing = set(packages.OCI_BINARIES) - {there}
    monkeypatch.setattr(machine, "find", lambda entry: None if entry.name in missing else packages.find(entry))
    findings = machine.machine_findings(1, oci_binary=chosen)
    assert [entry.name for entry in findings if entry.name in packages.OCI_BINARIES and not entry.is_good] == missed


@pytest.mark.root
@pytest.mark.parametrize(
    ("route", "settings", "taken"),
    [
        ("10.200.7.0/24 via 192.0.2.1", "", False),
        ("10.0.0.0/8 via 192.0.2.1", "address_range: 10.200.0.0/16", False),
        ("10.0.0.0/8 via 192.0.2.1 table 52", "address_range: 10.200.0.0/16", True),
        ("172.30.0.0/16 via 192.0.2.1", "address_range: 172.30.0.0/16", True),
        ("local 10.200.240.0/20 dev lo proto 99", "address_range: 10.200.0.0/16", False),
    ],
    ids=["free ones are chosen", "wider", "wider in another table", "the set ones are taken", "of a node that runs"],
)
@pytest.mark.long
def test_addresses_in_use_by_another_route_are_reported(tmp_path: Path, route: str, settings: str, taken: bool) -> None:
    (tmp_path / "config.yaml").write_text(settings)
    network_setup = (
        "ip link add eth0 type veth peer name uplink && ip link set uplink up && ip link set eth0 up && "
        f'ip addr add 192.0.2.2/24 dev eth0 && ip route add default via 192.0.2.1 && ip route add {route} && exec "$@"'
    )
    prefix = ("unshare", "--net", "sh", "-c", network_setup, "sh")
    done = run("doctor", "-o", "json", prefix=prefix, ZLAYER_CONFIG_DIR=str(tmp_path))
    (addresses,) = [entry for entry in json.loads(done.stdout) if entry["name"] == "addresses"]
    assert (not addresses["is_good"], route.split()[0] in addresses["found"]) == (taken, taken)


@pytest.mark.root
def test_forwarding_that_is_off_while_containers_run_is_reported(tmp_path: Path) -> None:
    """Containers outlive `zlayer serve`, which repairs the setting."""
    for links, is_on, is_good in (("eth0", 0, True), ("zlv12345678", 0, False), ("zlv12345678", 1, True)):
        setup = (
            f"ip link add {links} type veth peer name peer && echo {is_on} >/proc/sys/net/ipv4/ip_forward && "
            'echo 1 >/proc/sys/net/ipv6/conf/all/forwarding && exec "$@"'
        )
        done = run("doctor", "-o", "json", prefix=("unshare", "--net", "sh", "-c", setup, "sh"))
        (forwarding,) = [entry for entry in json.loads(done.stdout) if entry["name"] == "forwarding"]
        assert forwarding["is_good"] == is_good
        assert ("sysctl -w net.ipv4.ip_forward=1" in forwarding["fix"]) == (not is_good)


@pytest.mark.root
def test_a_kernel_module_that_can_be_loaded_is_not_missing(tmp_path: Path) -> None:
    """On a machine that has just booted, the module overlay is not loaded yet."""
    (tmp_path / "filesystems").write_text("nodev\ttmpfs\n")
    modprobe = tmp_path / "modprobe"
    hide = f'mount --bind {tmp_path}/filesystems /proc/filesystems && PATH={tmp_path}:$PATH exec "$@"'
    for code in (0, 1):
        modprobe.write_text(f'#!/bin/sh\n[ "$*" = "--dry-run --quiet overlay" ] && exit {code}\nexit 2\n')
        modprobe.chmod(0o755)
        done = run("doctor", "-o", "json", prefix=("unshare", "--mount", "sh", "-c", hide, "sh"))
        (overlay,) = [entry for entry in json.loads(done.stdout) if entry["name"] == "overlayfs"]
        assert overlay["is_good"] == (code == 0)


@pytest.mark.root
def test_doctor_and_setup_work_without_root() -> None:
    may_read = ("--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search")  # a checkout below /root
    prefix = ("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", *may_read)
    found = {entry["name"]: entry for entry in json.loads(run("doctor", "-o", "json", prefix=prefix).stdout)}
    assert found["root"] == {
        "advice": "",
        "name": "root",
        "is_good": False,
        "found": "uid 65534 lacks CAP_SYS_ADMIN, CAP_NET_ADMIN and write access to /sys/fs/cgroup",
        "fix": "run zlayer serve as root",
    }
    assert run("setup", "--print", prefix=prefix).returncode == 0


def test_a_port_in_use_is_reported_with_its_program() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        program = find_listener(port)
        assert program is not None
        assert program.endswith(f"(pid {os.getpid()})")
        finding = machine._port(port)
        assert not finding.is_good
        assert str(port) in finding.name
    assert find_listener(port) is None


@pytest.mark.parametrize(("address", "is_good"), [("0100007F", True), ("00000000", False)])
def test_a_program_with_port_53_on_all_addresses_is_reported_with_a_fix(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, address: str, is_good: bool
) -> None:
    """dnsmasq listens on all addresses with its default configuration."""
    (tmp_path / "net").mkdir()
    (tmp_path / "net" / "tcp").write_text(f"head\n0: {address}:0035 00000000:0000 0A 0:0 0:0 0 0 0 4711\n")
    monkeypatch.setattr(machine, "find_listener", partial(find_listener, proc=tmp_path))
    finding = machine._dns_port()
    assert finding.is_good == is_good
    assert ("bind-interfaces" in finding.fix) != is_good


def test_packages_are_installed_by_the_distribution_s_package_manager(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "dnf").touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert packages.install_commands(packages.REQUIREMENTS[:1]) == [["dnf", "install", "-y", "runc"]]
    (tmp_path / "apt-get").touch(0o755)
    update, install = packages.install_commands(packages.REQUIREMENTS[2:4])
    assert update == ["apt-get", "update"]
    assert install[-2:] == ["nftables", "iproute2"]


FAKE_APT = """#!/bin/sh
echo "$@" >> "$APT_LOG"
[ "$1" != update ] || exit "${APT_UPDATE_CODE:-0}"
[ "$NEEDRESTART_SUSPEND" = 1 ] || exit 99
case " $* " in *" ${APT_UNKNOWN:-?} "*) exit 100 ;; esac
exit "$APT_CODE"
"""


@pytest.fixture
def lacking(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A folder with a fake apt-get, which logs its arguments."""
    (tmp_path / "apt-get").write_text(FAKE_APT)
    (tmp_path / "apt-get").chmod(0o755)
    return tmp_path


def setup(
    folder: Path, *argv: str, code: int = 0, stdout=subprocess.PIPE, before: str = ""
) -> subprocess.CompletedProcess[str]:
    """Run `zlayer setup` on a machine without conmon and git. `before`: statements that change that machine."""
    script = (
        "import pathlib, sys; from zlayer.cli.node import packages, setup; packages.MORE_PATH = '';"
        f"setup.APT_LOCKS = (pathlib.Path({str(folder / 'lock')!r}),);"
        f"packages.REQUIREMENTS = packages.REQUIREMENTS[1:2]; {before} from zlayer.cli.main import main; main()"
    )
    return subprocess.run(
        [sys.executable, "-c", script, "setup", *argv],
        stdout=stdout,
        stderr=subprocess.PIPE,
        text=True,
        timeout=20,
        stdin=subprocess.DEVNULL,
        cwd=ROOT,
        env={**os.environ, "PATH": str(folder), "APT_LOG": str(folder / "log"), "APT_CODE": str(code)},
    )


@pytest.mark.root
def test_setup_waits_for_another_apt_get(lacking: Path) -> None:
    """A new server installs its updates at the first boot; `apt-get update` would fail at once."""
    output, waiting = lacking / "output", f"waiting for another apt-get, which holds {lacking / 'lock'}"
    with (lacking / "lock").open("w") as lock, output.open("w") as stdout, ThreadPoolExecutor(1) as pool:
        fcntl.lockf(lock, fcntl.LOCK_EX)
        done = pool.submit(setup, lacking, "--yes", stdout=stdout)
        while waiting not in output.read_text():  # `setup` has a timeout
            assert not wait([done], timeout=0.05).done, output.read_text()
        assert not (lacking / "log").exists()
        fcntl.lockf(lock, fcntl.LOCK_UN)
        assert done.result().returncode == 0
    assert (lacking / "log").read_text().startswith("update\ninstall")


def test_setup_with_print_runs_nothing(lacking: Path) -> None:
    done = setup(lacking, "--print")
    assert (done.returncode, re.findall("^apt-get .* conmon ", done.stdout, re.MULTILINE) != []) == (0, True)
    assert not (lacking / "log").exists()


@pytest.mark.root
def test_setup_without_a_terminal_needs_yes(lacking: Path) -> None:
    done = setup(lacking)
    assert (done.returncode, "--yes" in done.stderr) == (2, True)
    assert not (lacking / "log").exists()


@pytest.mark.root
def test_setup_runs_the_commands_that_it_prints(lacking: Path) -> None:
    assert setup(lacking, "--yes").returncode == 0
    assert (lacking / "log").read_text().splitlines()[-1].endswith("conmon git git-lfs openssh-client")


@pytest.mark.root
def test_a_dead_repository_does_not_end_the_setup(lacking: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("APT_UPDATE_CODE", "100")
    assert setup(lacking, "--yes").returncode == 0
    assert (lacking / "log").read_text().splitlines()[-1].endswith("conmon git git-lfs openssh-client")


@pytest.mark.root
def test_a_failed_install_is_a_failure(lacking: Path) -> None:
    done = setup(lacking, "--yes", code=100)
    assert (done.returncode, "exited with 100" in done.stderr) == (1, True)


@pytest.mark.root
@pytest.mark.parametrize(
    ("argv", "obstacle"),
    [
        pytest.param(["--yes"], "", id="no mirror"),
        pytest.param([], "", id="no terminal"),
        pytest.param(["--yes"], "setup.os.geteuid = lambda: 1000;", id="not root"),
        pytest.param(["--yes"], "setup.os.environ['PATH'] = '/nonexistent';", id="no package manager"),
    ],
)
def test_a_node_that_lacks_only_git_gets_a_warning(lacking: Path, argv: list[str], obstacle: str) -> None:
    """install.sh runs `setup --yes` in each upgrade, and ends if that fails."""
    complete = (
        "packages.REQUIREMENTS = (); packages.find = lambda one: None if one in packages.FOR_REPOS else one.name;"
    )
    done = setup(lacking, *argv, code=100, before=complete + obstacle)
    assert (done.returncode, "warning: `zlayer repo` needs git, git-lfs, ssh" in done.stderr) == (0, True)


@pytest.mark.root
def test_a_mirror_without_git_lfs_does_not_end_the_setup(lacking: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("APT_UNKNOWN", "git-lfs")
    done = setup(lacking, "--yes")
    assert (done.returncode, "warning: `zlayer repo` needs" in done.stderr) == (0, True)
    assert (lacking / "log").read_text().splitlines()[-1].endswith("conmon")


def test_the_compilation_continues_without_the_libraries_of_http3(lacking: Path) -> None:
    """The server reaches none of their sources."""
    functions = (ROOT / "packaging/release/compile.sh").read_text().partition("\ncommand -v apt-get")[0]
    (lacking / "packaging/release").mkdir(parents=True)
    (lacking / "packaging/http3.sh").write_text("exit 1")
    argv = ["sh", "-c", f"{functions}\ninstall_http3", lacking / "packaging/release/compile.sh", lacking, "build.log"]
    done = subprocess.run(argv, capture_output=True, text=True, timeout=20)
    assert (done.returncode, "without HTTP/3" in done.stderr) == (0, True)


def test_uninstall_without_a_terminal_needs_yes(tmp_path: Path) -> None:
    done = run("uninstall", "--data-dir", str(tmp_path / "d"), "--run-dir", str(tmp_path / "r"))
    assert (done.returncode, "--yes" in done.stderr) == (2, True)
