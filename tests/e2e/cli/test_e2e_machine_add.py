"""`zlayer machine add`: servers with systemd and sshd become nodes, by commands on a laptop."""

import json
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
import yaml
from rig.cli.builder_node import write_project
from rig.cli.git import commit_all, git
from rig.cli.package_proxy import PORT, package_proxy
from rig.cli.release import OF_THIS_CHECKOUT, write_release
from rig.cli.ssh_machines import NET, Laptop
from rig.instance import ROOT
from rig.next_release import NEXT, next_release
from rig.node.firewalls import BOOT, script_for_saved_rules
from rig.systemd import Systemd

from zlayer import __version__
from zlayer.client.invitation import read_invitation

pytestmark = [pytest.mark.root, pytest.mark.timeout(400)]

READY = f'{NET}.1  ready. Context "prod" leads there, by ssh'
TRIP = "starting a container, and requesting it from here ... done in N s"
SHIP = "next: zlayer ship, in a folder with a Dockerfile, or with an app for Node.js, Python or Go"
FIREWALL = "on the machine now? [y/N]"
OFFER = "become root there. [y/N]"
FIRST = [
    f"{NET}.1  SYSTEM, no zlayer yet",
    f"{NET}.1  installing {__version__} (0 MB) ... done in N s",
    f"{NET}.1  {TRIP}",
    READY,
    f"Certificates come from Let's Encrypt. Accept its terms (https://letsencrypt.org/repository/)? [y/N] {SHIP}",
]
SECOND = [
    "Web-2  SYSTEM, no zlayer yet; root by sudo",
    f"Web-2  installing {__version__} (0 MB) ... done in N s",
    "zlayer: the machine does not reach the cluster at 3669/tcp",
]
ONLY_SSH = """table inet own { chain entry { type filter hook input priority 0; policy drop;
iifname lo accept; ct state established,related accept; tcp dport 22 accept; }; }"""
# As cloud-init writes it before root's keys
OTHER_USER = r"""command="echo 'Please login as the user \"ubuntu\" rather than the user \"root\".';echo;exit 142" """
CLOSED = "table inet closed { chain in { type filter hook input priority 0; tcp dport 3669 reject; }; }"


@pytest.fixture
def laptop(tmp_path: Path) -> Iterator[Laptop]:
    archive = write_release(tmp_path / "release", __version__, program=OF_THIS_CHECKOUT)
    (tmp_path / "laptop").mkdir()
    made = Laptop(tmp_path / "laptop", archive.parent)
    yield made
    made.close()


def plain(text: str) -> list[str]:
    """Return a transcript's lines without durations and the test machine's own system."""
    text = re.sub(r"done in \d+ s", "done in N s", text)
    return re.sub(r"  \w+ [\d.]+, (x86-64|arm64), ", "  SYSTEM, ", text).splitlines()


def run(server: Systemd, script: str) -> None:
    done = server.run("sh", "-ec", script)
    assert done.returncode == 0, done.stderr


def test_two_empty_servers_become_a_cluster(tmp_path: Path, laptop: Laptop) -> None:
    with Systemd(tmp_path, is_installed=False) as first, Systemd(tmp_path, is_installed=False) as second:
        laptop.connect(first, 1, "web-1")
        laptop.connect(second, 2, "web-2")
        run(second, "useradd -m -p '*' ubuntu; echo 'ubuntu ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/ubuntu")

        done = laptop.add(f"root@{NET}.1", answer="y")
        assert (done.code, plain(done.text)) == (0, FIRST), done.text
        assert "acme_agree_terms: true" in first.path("/etc/zlayer/config.yaml").read_text()
        again = laptop.add(f" ssh://root@{NET}.1/ ", answer="")
        assert (again.code, plain(again.text)[1:]) == (0, [f"{NET}.1  {TRIP}", READY, SHIP]), again.text

        run(first, f"nft '{CLOSED}'")
        done = laptop.add("Web-2", "--label", "disk=ssd")
        assert (done.code, plain(done.text)[:3]) == (1, SECOND), done.text
        assert "usually the provider's firewall is closed" in done.text
        run(first, "nft delete table inet closed")
        laptop.interrupt_add("Web-2", "root by sudo")  # the program is there since the failed attempt
        done = laptop.add("Web-2", "--label", "disk=ssd")
        # the machine may have joined after the interruption
        joined = {"Web-2  joined prod as web-2", "Web-2  is web-2 in prod"}
        assert set(plain(done.text)[-2:]) - joined == {f"Web-2  {TRIP}"}, done.text
        assert re.search(r"web-2 .* disk=ssd", laptop.zlayer("node", "ls").text)
        assert laptop.zlayer("backup", "target", "add", "local", "/var/backups/zlayer").code == 0
        again = laptop.add(f"ubuntu@{NET}.2")
        assert (again.code, again.text.endswith(f"{NET}.2  is web-2 in prod\n")) == (0, True), again.text
        assert "warning: the backup target local is the folder /var/backups/zlayer" in again.text


@pytest.mark.long
def test_a_server_behind_nat_and_a_firewall_is_tried_from_the_laptop(tmp_path: Path, laptop: Laptop) -> None:
    place = f"root@{NET}.1"
    with Systemd(tmp_path, is_installed=False) as server:
        laptop.connect(server, 1, "web-1")
        private = laptop.put_behind_nat(server, 1)
        run(server, f"nft '{ONLY_SSH}'")
        done = laptop.add(place)
        assert done.code == 0, done.text
        assert f"warning: visitors do not reach port 80 and 443 at {NET}.1" in done.text
        [command] = re.findall(r"^  try: (ssh .*)$", done.text, re.MULTILINE)
        subprocess.run(laptop.space.enter(["sh", "-c", command]), stdin=subprocess.DEVNULL, check=True, timeout=60)

        answers = {
            "repository/)? [y/N]": "y",
            "slack://…? [y/N]": "y",
            "Address of alerts:": "https://127.0.0.1:9/alerts",
            "empty: later):": "/var/lib/offsite",
        }
        shown = laptop.type_at_terminal(["machine", "add", place, "--from", str(laptop.release)], answers)
        assert "warning" not in shown, shown
        settings = server.path("/etc/zlayer/config.yaml")
        assert f'advertise: ["{private}", "{NET}.1"]' in settings.read_text()
        assert json.loads(laptop.zlayer("get", "node", "-o", "json").text)["public_host"] == f"{NET}.1"
        assert laptop.zlayer("notify", "ls", "-o", "name").text == "alerts\n"
        assert laptop.zlayer("backup", "target", "ls", "-o", "name").text == "offsite\n"
        assert "zlayer-trip" not in laptop.zlayer("status").text + laptop.zlayer("images").text
        assert "behind NAT" not in laptop.add(place).text

        settings.write_text("advertise: [home.internal]\n")
        run(server, "systemctl restart zlayer")
        assert (laptop.add(place).code, settings.read_text()) == (0, "advertise: [home.internal]\n")


def test_a_closed_firewall_is_opened_before_the_installation_and_only_after_a_yes(
    tmp_path: Path, laptop: Laptop
) -> None:
    place = f"ubuntu@{NET}.1"
    with Systemd(tmp_path, is_installed=False) as server:
        laptop.connect(server, 1, "web-1")
        run(server, "useradd -m -p '*' ubuntu; echo 'ubuntu ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/ubuntu")
        run(server, script_for_saved_rules())
        before = server.run("iptables", "-S").stdout
        refused = laptop.add(place)
        assert (refused.code, refused.text.endswith("; netfilter-persistent save'\"\n")) == (1, True), refused.text
        assert (server.run("iptables", "-S").stdout, server.path("/opt/zlayer").exists()) == (before, False)

        answers = {FIREWALL: "y", "repository/)? [y/N]": "n", "slack://…? [y/N]": "n", "empty: later):": ""}
        shown = laptop.type_at_terminal(["machine", "add", place, "--from", str(laptop.release)], answers)
        assert "warning" not in shown, shown
        run(server, BOOT)
        again = laptop.add(place)
        assert (again.code, "warning" in again.text) == (0, False), again.text


@pytest.mark.long
def test_the_command_of_a_refusal_opens_the_firewall_and_closed_ports_only_warn(tmp_path: Path, laptop: Laptop) -> None:
    place = f"ubuntu@{NET}.1"
    with Systemd(tmp_path, is_installed=False) as server:
        laptop.connect(server, 1, "web-1")
        run(server, "useradd -m -p '*' ubuntu; echo 'ubuntu ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/ubuntu")
        run(server, script_for_saved_rules())
        [command] = re.findall(r"^  try: (ssh .*)$", laptop.add(place).text, re.MULTILINE)
        subprocess.run(laptop.space.enter(["sh", "-c", command]), stdin=subprocess.DEVNULL, check=True, timeout=60)
        run(server, f"sed -i /multiport/d /etc/iptables/rules.v4; {BOOT}")
        done = laptop.add(place)
        assert (done.code, done.text.index("drops visitors") < done.text.index("installing")) == (0, True), done.text
        [command] = re.findall(r"^  try: (ssh .*)$", done.text, re.MULTILINE)
        assert "netfilter-persistent save" in command

        answers = {FIREWALL: "n", "repository/)? [y/N]": "n", "slack://…? [y/N]": "n", "empty: later):": ""}
        shown = laptop.type_at_terminal(["machine", "add", place, "--from", str(laptop.release)], answers)
        assert "visitors do not reach port 80 and 443" in shown


@pytest.mark.long
def test_a_worker_behind_a_closed_firewall_joins_in_one_attempt(tmp_path: Path, laptop: Laptop) -> None:
    """The worker has no nft yet, which lists the rules."""
    laptop.within_s = 300  # apt reads its lists
    with (
        Systemd(tmp_path, is_installed=False) as first,
        Systemd(tmp_path, is_installed=False) as second,
        package_proxy(laptop.space),
    ):
        laptop.connect(first, 1, "web-1")
        laptop.connect(second, 2, "web-2")
        remove_package(second, "nftables")
        run(second, script_for_saved_rules())
        assert laptop.add(f"root@{NET}.1").code == 0
        words = ["machine", "add", f"root@{NET}.2", "--from", str(laptop.release)]
        shown = laptop.type_at_terminal(words, {FIREWALL: "y"})
        assert ("joined prod as web-2" in shown, "warning" in shown) == (True, False), shown


def remove_package(server: Systemd, name: str) -> None:
    """Remove a package, and let apt reach its mirror through `package_proxy`."""
    proxies = "".join(f'Acquire::{scheme}::Proxy "http://{NET}.9:{PORT}";' for scheme in ("http", "https"))
    run(server, "rm -f /var/lib/man-db/auto-update")  # its index of all manuals would take minutes
    run(server, f"dpkg --remove --force-depends {name}; echo '{proxies}' >/etc/apt/apt.conf.d/zz-proxy")


def decline_builds(tmp_path: Path, laptop: Laptop) -> list[str]:
    """Add the first server from a laptop without a builder. Return the arguments that the refusal of `ship` names."""
    (programs := tmp_path / "bin").mkdir()
    for name in ("nsenter", "ssh", "sh"):
        (programs / name).symlink_to(str(shutil.which(name)))
    laptop.variables["PATH"] = str(programs)
    add_at_terminal(laptop, {"repository/)? [y/N]": "n", OFFER: "n"})
    refused = " ".join(laptop.zlayer("ship", str(write_project(tmp_path / "shop"))).text.split())
    [command] = re.findall(r"zlayer machine add (\S+ --label builder=yes)", refused)
    return str(command).split()


def add_at_terminal(laptop: Laptop, answers: dict[str, str]) -> None:
    add = ["machine", "add", f"root@{NET}.1", "--from", str(laptop.release)]
    laptop.type_at_terminal(add, answers | {"slack://…? [y/N]": "n", "empty: later):": ""})


def test_a_laptop_without_docker_lets_the_server_build(tmp_path: Path, laptop: Laptop) -> None:
    with Systemd(tmp_path, is_installed=False) as server:
        laptop.connect(server, 1, "web-1")
        decline_builds(tmp_path, laptop)
        add_at_terminal(laptop, {OFFER: "y"})
        shipped = laptop.zlayer("ship", str(tmp_path / "shop"))
        assert (shipped.code, "with web-1" in shipped.text) == (0, True), shipped.text


@pytest.mark.long
def test_a_builder_whose_buildah_cannot_build_is_reported_by_each_add(tmp_path: Path, laptop: Laptop) -> None:
    with Systemd(tmp_path, is_installed=False) as server:
        laptop.connect(server, 1, "web-1")
        added = laptop.add(f"root@{NET}.1", "--label", "builder=yes")
        assert (added.code, "warning" in added.text) == (0, False), added.text
        run(server, "mkdir -p /etc/containers; echo 'broken = [' >/etc/containers/containers.conf")
        run(server, "rm -f /etc/apt/sources.list /etc/apt/sources.list.d/*")  # the server reaches no mirror
        again = laptop.add(f"root@{NET}.1")
        assert again.code == 0, again.text
        assert re.search(r"warning: this node cannot build images: .*test build failed.*containers\.conf", again.text)
        run(server, "! ls -d /var/lib/zlayer/test-build.*")


@pytest.mark.long
@pytest.mark.timeout(1200)
def test_the_offer_and_the_advised_command_install_buildah(tmp_path: Path, laptop: Laptop) -> None:
    laptop.within_s = 400  # apt reads its lists
    with Systemd(tmp_path, is_installed=False) as server, package_proxy(laptop.space):
        laptop.connect(server, 1, "web-1")
        remove_package(server, "buildah")
        advised = decline_builds(tmp_path, laptop)
        assert not server.path("/usr/bin/buildah").exists()

        add_at_terminal(laptop, {OFFER: "y"})
        assert "builder=yes" in laptop.zlayer("node", "ls").text
        run(server, "command -v buildah; dpkg --remove --force-depends buildah")
        assert laptop.add(*advised).code == 0
        shipped = laptop.zlayer("ship", str(tmp_path / "shop"))
        assert (shipped.code, "with web-1" in shipped.text) == (0, True), shipped.text


@pytest.mark.long
def test_a_context_that_does_not_work_fails_the_command(tmp_path: Path, laptop: Laptop) -> None:
    with Systemd(tmp_path, is_installed=False) as server:
        laptop.connect(server, 1, "web-1")
        run(server, "mkdir -p /etc/zlayer; echo 'run_dir: /run/elsewhere' >/etc/zlayer/config.yaml")
        done = laptop.add(f"root@{NET}.1")
        assert (done.code, 'installed, but the context "prod" does not work' in done.text) == (1, True), done.text
        assert "ready" not in done.text


def test_an_unfit_server_is_refused_and_stays_as_it_is(tmp_path: Path, laptop: Laptop) -> None:
    with Systemd(tmp_path, is_installed=False) as server:
        laptop.connect(server, 1, "web-1")
        run(server, "useradd -m -p '*' bob")

        laptop.know()
        done = laptop.add(f"root@{NET}.1")
        assert (done.code, "Host key verification failed" in done.text) == (1, True), done.text
        assert f"try: ssh root@{NET}.1 once, and compare its fingerprint" in done.text
        laptop.know(f"{NET}.1")

        keys = server.path("/etc/ssh/authorized_keys")
        keys.write_text(OTHER_USER + keys.read_text())
        done = laptop.add(f"root@{NET}.1", "--name", "web")
        assert f"try: zlayer machine add ubuntu@{NET}.1 --from {laptop.release} --name web\n" in done.text
        keys.write_text(keys.read_text().removeprefix(OTHER_USER))

        done = laptop.add(f"bob@{NET}.1")
        assert "bob may not become root\n  try: root@HOST, or a user with sudo without a password" in done.text

        run(
            server,
            "setsid python3 -m http.server 80 >/dev/null 2>&1 & until ss -Hltn | grep -q :80; do sleep 0.1; done",
        )
        done = laptop.add(f"root@{NET}.1")
        assert re.search(r"port 80 is in use on the machine\n  why: python3 \(pid \d+\) listens there", done.text)
        assert "--http-port" in done.text

        run(
            server,
            "printf '#!/bin/sh\necho zlayer, version 99.1.0\n' >/usr/local/bin/zlayer; chmod +x /usr/local/bin/zlayer",
        )
        done = laptop.add(f"root@{NET}.1")
        assert f"the machine has zlayer 99.1.0, which is newer than {__version__}\n  try: pipx upgrade" in done.text
        assert not server.path("/opt/zlayer").exists()
        assert laptop.zlayer("ctx", "ls", "-o", "name").text == "local\n"


@pytest.mark.long
def test_machines_are_upgraded_in_the_right_order(tmp_path: Path, laptop: Laptop) -> None:
    package = next_release(tmp_path / "next")
    program = f"case $1 in -I*) shift ;; esac\nexport PYTHONPATH={package} PYTHONSAFEPATH=1\n{OF_THIS_CHECKOUT}"
    newer = write_release(tmp_path / "newer", NEXT, program=program).parent
    with Systemd(tmp_path, is_installed=False) as first, Systemd(tmp_path, is_installed=False) as second:
        places = [f"root@{NET}.1", f"root@{NET}.2"]
        for number, server in enumerate((first, second), 1):
            laptop.connect(server, number, f"web-{number}")
            done = laptop.add(places[number - 1])
            assert done.code == 0, done.text
        older, laptop.release = laptop.release, newer
        assert "web-1 is upgraded before web-2" in laptop.add(places[1]).text
        for place in places:
            done = laptop.add(place)
            assert (done.code, f"installing {NEXT}" in done.text) == (0, True), done.text
        assert laptop.zlayer("node", "ls").text.count(f" {NEXT} ") == 2
        laptop.release = older
        assert f"the machine has zlayer {NEXT}, which is newer than {__version__}" in laptop.add(places[1]).text


@pytest.mark.long
@pytest.mark.timeout(2400)
def test_the_source_replaces_another_build_only_when_it_compiles(tmp_path: Path, laptop: Laptop) -> None:
    """The server has the compiler of this machine, and a folder in the place of the package index."""
    subprocess.run([sys.executable, ROOT / "packaging/release/source.py", tmp_path / "source"], check=True, timeout=60)
    locks = [f"--requirement={ROOT}/packaging/{name}.lock" for name in ("pip", "release/release", "release/build")]
    download = [sys.executable, "-m", "pip", "download", "-qq", "--no-deps", "-d", tmp_path / "wheels", *locks]
    subprocess.run(download, check=True, timeout=900)
    laptop.within_s = 1500
    place = f"root@{NET}.1"
    with Systemd(tmp_path, is_installed=False) as server:
        laptop.connect(server, 1, "web-1")
        assert laptop.add(place).code == 0
        link, main_pid = server.path("/usr/local/bin/zlayer"), ("systemctl", "show", "-p", "MainPID", "zlayer")
        before = (link.readlink(), server.run(*main_pid).stdout)
        settings = "[global]\\nno-index = true\\nfind-links = /srv/wheels\\n"
        run(server, f"mkdir -p /root/.config/pip; printf '{settings}' >/root/.config/pip/pip.conf")

        laptop.release = tmp_path / "source"
        done = laptop.add(place)
        assert (done.code, "zlayer: Python's libraries cannot be installed" in done.text) == (1, True), done.text
        assert re.search(r"why: ERROR: .*pip==.*\n  try: .*/opt/zlayer/build.log", done.text), done.text
        assert (link.readlink(), server.run(*main_pid).stdout) == before
        assert not [*server.path("/opt/zlayer").glob(".new-*")]

        run(server, f"ln -s {tmp_path}/wheels /srv/wheels")
        done = laptop.add(place)
        assert (done.code, f"compiling and installing {__version__}" in done.text) == (0, True), done.text
        assert link.readlink().parts[-3].startswith(f"{__version__}-")
        assert server.path("/opt/zlayer/previous").readlink() == before[0].parents[1]
        assert server.run(*main_pid).stdout != before[1]
        assert re.search(r"web-1 +ready", laptop.zlayer("node", "ls").text)
        again = laptop.add(place)
        assert (again.code, "installing" in again.text) == (0, False), again.text


@pytest.mark.long
def test_a_further_server_is_checked_first_and_then_known_to_the_laptop(tmp_path: Path, laptop: Laptop) -> None:
    place = f"ubuntu@{NET}.2"
    with Systemd(tmp_path, is_installed=False) as first, Systemd(tmp_path, is_installed=False) as second:
        laptop.connect(first, 1, "web-1")
        laptop.connect(second, 2, "web-2")
        run(second, "useradd -m -p '*' ubuntu; echo 'ubuntu ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/ubuntu")
        run(first, "mkdir -p /etc/zlayer; echo 'api_listen: 0.0.0.0' >/etc/zlayer/config.yaml")
        assert laptop.add(f"root@{NET}.1").code == 0
        for server in (first, second):
            run(server, f"nft '{CLOSED.replace('3669 reject', '3673 drop')}'")
            assert "does not reach the other server at 3673/tcp" in laptop.add(place, "--server", answer="y").text
            run(server, "nft delete table inet closed")
        run(first, "printf '#!/bin/sh\\necho etcd Version: 3.9.0' >/usr/local/bin/etcd; chmod +x /usr/local/bin/etcd")
        assert "use the same distribution" in laptop.add(place, "--server", answer="y").text
        run(first, "rm /usr/local/bin/etcd")
        member = json.dumps({"node": "n1", "cluster": "another", "host": f"{NET}.2", "began_with": []})
        run(second, f"mkdir -p /var/lib/zlayer/member; echo '{member}' >/var/lib/zlayer/member/member.json")
        assert "this machine is a server of a cluster" in laptop.add(place, "--server", answer="y").text
        run(second, "rm -r /var/lib/zlayer/member")
        assert "does not share its state" in laptop.zlayer("cluster", "status").text

        done = laptop.add(place, "--server", answer="y")
        assert done.code == 0, done.text
        assert laptop.add(f"root@{NET}.1").code == 0
        assert f"{NET}.2:3669" in laptop.zlayer("ctx", "invite").text
        run(first, "systemctl stop zlayer")
        assert json.loads(laptop.zlayer("get", "node", "-o", "json").text)["node"] == "web-2"
        run(first, "systemctl start zlayer")
        done = laptop.zlayer("node", "rm", "web-2", "--yes")
        assert (done.code, place in laptop.zlayer("ctx", "ls").text) == (0, False), done.text


def test_one_command_in_the_projects_folder_sets_up_deploys_by_push(tmp_path: Path, laptop: Laptop) -> None:
    project, words = tmp_path / "repository" / "shop", ("access", "trust", "add", "github")
    project.mkdir(parents=True)
    (project / "zlayer.yaml").write_text(
        "version: v1\ndeployment: shop\nservices: {web: {image: {name: 'a.test/a'}}}\n"
    )
    commit_all(project.parent)
    git(project, "remote", "add", "origin", "git@github.com:acme/shop.git")
    (project / "api").mkdir()
    for name in ("api/zlayer.Dockerfile", "api/zlayer.Dockerfile.dockerignore", "notes.txt"):
        (project / name).touch()
    workflow = project.parent / ".github/workflows/deploy.yml"
    with Systemd(tmp_path, is_installed=False) as server:
        laptop.connect(server, 1, "web-1")
        assert laptop.add(f"root@{NET}.1").code == 0
        typed = partial(laptop.zlayer, folder=project)
        assert typed("deploy", "zlayer.yaml", "--detach").code == 0
        assert (typed(*words).code, typed(*words, answer="n").code) == (2, 1)
        assert (workflow.exists(), "acme" in typed("access", "trust", "ls").text) == (False, False)
        run(server, f"nft '{CLOSED}'")
        closed = typed(*words, answer="y")
        assert (closed.code != 0, "ufw allow 3669/tcp" in closed.text) == (True, True), closed.text
        run(server, "nft delete table inet closed")
        done = typed(*words, answer="")
        assert (done.code, "next: git add ../.github/workflows/deploy.yml" in done.text) == (0, True), done.text
        assert ".whl api/zlayer.Dockerfile api/zlayer.Dockerfile.dockerignore && git commit" in done.text
        assert typed("access", "trust", "ls").text.count("acme/shop") == 1
    job = yaml.safe_load(workflow.read_text())
    [wheel] = (project / ".ci").glob("*.whl")
    assert job["defaults"] == {"run": {"working-directory": "shop"}}
    assert job["jobs"]["deploy"]["steps"][1] == {"run": f"pipx install ./.ci/{wheel.name}"}
    assert read_invitation(job["jobs"]["deploy"]["steps"][2]["env"]["ZLAYER_SERVER"], 0).hosts[0] == f"{NET}.1:3669"
