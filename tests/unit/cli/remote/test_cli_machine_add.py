"""What `zlayer machine add` understands of its argument, of a machine's report, and of failures. No connections."""

import json
import time
from pathlib import Path

import pytest
from click.testing import CliRunner

from zlayer.cli.main import cli
from zlayer.cli.remote import machine_steps
from zlayer.cli.remote.machine_core import (
    Machine,
    Visit,
    check_machine,
    choose_advertised,
    complete_url,
    describe_machine,
    explain_closed_ports,
    explain_login_failure,
    is_older_there,
    read_inspection,
    remote_error,
)
from zlayer.cli.remote.machine_setup import Finding
from zlayer.cli.remote.ssh_shell import SshShell
from zlayer.client.api_client import ApiClient
from zlayer.client.contexts import Context, edit_contexts
from zlayer.client.ssh_transport import parse_ssh_url
from zlayer.client.transport import UnixTransport
from zlayer.errors import ConfigError, ConflictError, UnreachableError, ZlayerError

DEBIAN = Machine(
    user="bob",
    root="yes",
    kernel="Linux",
    machine="x86_64",
    system="Debian 12",
    has_systemd=True,
    free_mb=9000,
    listeners={},
)
REPORT = """\
Welcome to web-1!
zl:root=sudo
zl:user=ubuntu
zl:kernel=Linux
zl:machine=aarch64
zl:system=Debian GNU/Linux 12
zl:systemd=yes
zl:free_mb=8123
zl:listeners=LISTEN 0      511     0.0.0.0:80        0.0.0.0:*    users:(("nginx",pid=12,fd=5),("nginx",pid=9,fd=5));\
LISTEN 0 4096 [::]:22 [::]:* ;
zl:archive=ab12
zl:node={"node": "web-1", "version": "0.2.0", "id": "n-1", "role": "worker", "later": 1}
"""


@pytest.mark.parametrize(
    ("typed", "url", "destination"),
    [
        ("root@203.0.113.5", "ssh://root@203.0.113.5", ("root@203.0.113.5", 0)),
        (" ssh://root@web-1:2222/ ", "ssh://root@web-1:2222", ("root@web-1", 2222)),
        ("ssh root@web-1", "ssh://root@web-1", ("root@web-1", 0)),
        ("SSH://Web-1", "ssh://Web-1", ("Web-1", 0)),  # a name in ~/.ssh/config, which is case-sensitive
        ("root@2001:db8::7", "ssh://root@[2001:db8::7]", ("root@2001:db8::7", 0)),
        ("root@[2001:db8::7]:22", "ssh://root@[2001:db8::7]:22", ("root@2001:db8::7", 22)),
        ("bob@corp.example@web-1", "ssh://bob@corp.example@web-1", ("bob@corp.example@web-1", 0)),
    ],
)
def test_an_address_is_understood_as_people_type_it(typed: str, url: str, destination: tuple[str, int]) -> None:
    assert complete_url(typed) == url
    assert parse_ssh_url(url)[:2] == destination


@pytest.mark.parametrize("typed", ["", "root@", "https://web-1", "web-1:/srv", "-oProxyCommand=x", "a b", "web:port"])
def test_something_else_is_refused(typed: str) -> None:
    with pytest.raises(ConfigError):
        parse_ssh_url(complete_url(typed))


def test_a_report_is_read_among_the_lines_of_login_scripts() -> None:
    machine = read_inspection(REPORT)
    assert describe_machine(machine) == "Debian 12, arm64, zlayer 0.2.0; root by sudo"
    assert machine.listeners == {80: "nginx (pid 12)", 22: "another program"}
    assert machine.node is not None
    assert (machine.node.node, machine.node.role, machine.free_mb) == ("web-1", "worker", 8123)


def test_a_machine_without_zlayer_says_so() -> None:
    assert describe_machine(DEBIAN) == "Debian 12, x86-64, no zlayer yet"


@pytest.mark.parametrize(
    ("change", "what", "fix"),
    [
        ({"root": "no"}, "bob may not become root", "root@HOST, or a user with sudo without a password"),
        ({"listeners": {443: "nginx (pid 9)"}}, "port 443 is in use on the machine", "--https-port"),
        ({"listeners": {80: "nginx (pid 9)"}}, "port 80 is in use on the machine", "--http-port"),
        ({"machine": "riscv64"}, "zlayer does not run on Linux, riscv64", "x86-64 or arm64"),
        ({"kernel": "Darwin"}, "zlayer does not run on Darwin, x86_64", "a Linux server"),
        ({"has_systemd": False}, "the machine has no systemd", "sh install.sh"),
        ({"free_mb": 80}, "the machine's disk is almost full", "larger disk"),
    ],
)
def test_an_unfit_machine_is_refused_before_the_installation(change: dict[str, object], what: str, fix: str) -> None:
    machine = Machine(**{name: getattr(DEBIAN, name) for name in DEBIAN.__struct_fields__} | change)  # type: ignore[arg-type]
    with pytest.raises(ZlayerError) as raised:
        check_machine(machine, (80, 443))
    assert what in raised.value.what
    assert fix in raised.value.fix


def test_a_newer_release_is_not_replaced() -> None:
    there = read_inspection(REPORT)
    assert [is_older_there(there, version) for version in ("0.2.0", "0.10.0")] == [False, True]
    with pytest.raises(ConflictError, match="pipx upgrade zlayer-client"):
        is_older_there(there, "0.1.9")


@pytest.mark.parametrize(
    ("messages", "what", "fix"),
    [
        ("Host key verification failed.\r\n", "host key is not known", "ssh root@web-1 once, and compare"),
        (
            "@ WARNING: REMOTE HOST IDENTIFICATION HAS CHANGED! @\nHost key verification failed.",
            "another host key than before",
            "installed again",
        ),
        ("bob@web-1: Permission denied (publickey).", "ssh cannot log in", "ssh root@web-1, by hand"),
        ("", "ssh cannot log in", "by hand"),
    ],
)
def test_a_failed_login_shows_the_line_of_ssh(messages: str, what: str, fix: str) -> None:
    error = explain_login_failure(messages, "web-1", "ssh root@web-1")
    assert what in error.what
    assert fix in error.fix
    assert error.why == (messages.strip().splitlines() or ["ssh exited without a message"])[-1]


@pytest.mark.parametrize(
    ("line", "port", "entry"),
    [
        ("", 22, "web-1"),
        ("", 2299, "'[web-1]:2299'"),
        ("Host key for [192.0.2.7]:2299 has changed and you have requested strict checking.", 0, "'[192.0.2.7]:2299'"),
    ],
)
def test_a_changed_host_key_is_removed_under_the_name_that_ssh_stores(line: str, port: int, entry: str) -> None:
    messages = f"@ WARNING: REMOTE HOST IDENTIFICATION HAS CHANGED! @\r\n{line}\r\nHost key verification failed."
    assert f"ssh-keygen -R {entry}, " in explain_login_failure(messages, "web-1", "ssh web-1", port).fix


def test_an_error_of_the_machine_keeps_its_parts() -> None:
    output = "downloading\nzlayer: the cluster already has a node web-2\n  where: web-1\n  try: --name web-2-2\n"
    error = remote_error(output, 1, "web-2")
    assert (error.what, error.where) == ("the cluster already has a node web-2", "web-2: web-1")
    assert error.fix == "--name web-2-2"
    missing = "Get:1 x\nE: Unable to fetch crun\ninstall.sh: packages that zlayer needs are missing\n"
    assert remote_error(missing, 1, "web-2").why == "E: Unable to fetch crun"
    problems = "PROBLEM  port 80  nginx\ninstall.sh: this machine cannot run it yet\n  try: fix the problems\n"
    assert remote_error(problems, 1, "web-2").why == "PROBLEM  port 80  nginx"
    assert remote_error("sh: 1: Syntax error\n", 2, "web-2").why == "sh: 1: Syntax error"
    assert remote_error("", 137, "web-2").why == "it exited with 137"


def test_a_login_that_refuses_commands_shows_its_message(tmp_path, monkeypatch) -> None:
    (tmp_path / "ssh").write_text("#!/bin/sh\necho 'Password change required but no TTY available.' >&2; exit 1")
    (tmp_path / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    with SshShell("ssh://root@web-1") as shell, pytest.raises(ZlayerError, match="Password change required"):
        shell.run("true")


def test_a_node_that_answers_more_than_known_is_read() -> None:
    node = json.dumps({"node": "web-1", "version": "0.2.0", "checks": {}})
    assert read_inspection(f"zl:root=yes\nzl:machine=x86_64\nzl:node={node}").node is not None
    with pytest.raises(ZlayerError, match="does not run scripts"):
        read_inspection("This account is not available.")


@pytest.mark.parametrize(
    ("words", "what", "fix"),
    [
        ("--context prdo", "there is no context 'prdo'", "--new"),
        ("--context local", "local is always this machine's own node", "choose another name"),
        ("--new --context prod", "the context prod leads to another cluster", "leave out --new"),
        ("--name web/2", "'web/2' is not a valid node name", "letters, digits, dots and hyphens"),
        ("-i key.pem", "ssh-add key.pem, or write `IdentityFile key.pem`", ""),
        ("-p 2222", "USER@HOST:2222", ""),
        ("--label disk", "'disk' is not NAME=VALUE", ""),
        ("", "no cluster is in use", "--context prod adds the machine there; --new starts another cluster"),
    ],
)
def test_a_wrong_cluster_is_refused_before_the_login(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, words: str, what: str, fix: str
) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    with edit_contexts() as contexts:
        contexts.put("prod", Context(hosts=("ssh://root@web-1",)))
    (tmp_path / "install.sh").touch()
    (tmp_path / "release.json").write_text('{"version": "0.1.0", "archives": {}}')
    argv = ["--socket", str(tmp_path / "none"), "machine", "add", "web-2", "--from", str(tmp_path), *words.split()]
    done = CliRunner().invoke(cli, argv, obj={})
    assert what in str(done.exception) or what in done.output
    assert fix in str(done.exception)


def test_a_checkout_has_no_release_to_install() -> None:
    done = CliRunner().invoke(cli, ["machine", "add", "web-1"], obj={})
    assert "--from FOLDER" in str(done.exception)


class SlowMachine:
    """A machine on which a check takes longer than MESH_TIMEOUT_S. The first ones fail."""

    def __init__(self, failures: int) -> None:
        self._failures = failures

    def mesh_problem(self) -> Finding | None:
        self._failures -= 1
        time.sleep(0.002)
        return Finding("other nodes", False, "no answer from web-1") if self._failures >= 0 else None


def test_a_slow_check_of_the_network_is_repeated_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machine_steps, "MESH_TIMEOUT_S", 0.001)
    machine_steps._check_mesh(SlowMachine(1), "web-2")  # type: ignore[arg-type]
    with pytest.raises(UnreachableError, match="web-2 joined, but"):
        machine_steps._check_mesh(SlowMachine(2), "web-2")  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("own", "reached", "advertised"),
    [
        (["172.31.5.9"], "203.0.113.5", ["172.31.5.9", "203.0.113.5"]),
        (["172.31.5.9", "2001:db8::7"], "203.0.113.5", ["172.31.5.9", "2001:db8::7", "203.0.113.5"]),
        (["172.31.5.9", "2001:db8::7"], "2001:db8::7", []),
        (["198.51.100.7"], "203.0.113.5", []),  # a second address, which the provider may move to another machine
        (["192.168.1.5"], "100.64.0.5", []),  # a VPN
    ],
)
def test_only_a_public_address_in_front_is_stored(own: list[str], reached: str, advertised: list[str]) -> None:
    visits = [Visit(reached, 80, ""), Visit(reached, 443, ""), Visit("203.0.113.99", 80, "timed out")]
    assert choose_advertised(own, visits) == advertised


@pytest.mark.parametrize(
    ("firewall", "fix"),
    [
        ("", "open 443/tcp in the provider's firewall, or in the router"),
        ("drops; try: ufw allow 80,443/tcp", "ssh bob@web-1 sudo ufw allow 80,443/tcp"),
        ("drops; try: a && b", """ssh bob@web-1 "sudo sh -c 'a && b'\""""),
        ("drops; try: a $b", """ssh bob@web-1 'sudo sh -c '"'"'a $b'"'"''"""),
    ],
)
def test_a_closed_port_is_named_with_the_command_that_opens_it(firewall: str, fix: str) -> None:
    no_ipv6 = Visit("2001:db8::7", 80, "Network is unreachable")
    visits = [Visit("203.0.113.5", 80, ""), Visit("203.0.113.5", 443, "timed out"), no_ipv6]
    lines = explain_closed_ports(visits, firewall, "ssh bob@web-1", has_sudo=True).splitlines()
    assert (lines[0], lines[2]) == ("warning: visitors do not reach port 443 at 203.0.113.5", f"  try: {fix}")
    assert explain_closed_ports([visits[0], no_ipv6], firewall, "ssh bob@web-1", has_sudo=True) == ""


def test_a_machine_for_a_lost_cluster_gets_the_option_for_a_new_one(tmp_path: Path) -> None:
    cluster = ApiClient(UnixTransport(str(tmp_path / "lost.sock")))
    options = machine_steps.NodeOptions(name="", labels={}, is_server=False, ports={})
    with pytest.raises(UnreachableError) as refusal:
        machine_steps.join_cluster("ssh://root@198.51.100.7", None, options, cluster, "prod")
    assert refusal.value.fix.endswith("zlayer machine add ssh://root@198.51.100.7 --new")
