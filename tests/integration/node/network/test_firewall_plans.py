"""The commands that `machine add` and `doctor` advise, on real firewalls in a namespace, also after a boot."""

import json
import random
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.namespaces import Namespaces
from rig.node.firewalls import BOOT, ONLY_SSH_BY_IPTABLES, script_for_saved_rules
from rig.seeds import choose_seed

from zlayer.base.firewall_saving import SAVE
from zlayer.cli.remote.machine_firewall_core import READ_FIREWALL, FirewallPlan, plan_firewall

pytestmark = pytest.mark.root

DOCKER = "iptables -N DOCKER-USER; iptables -A DOCKER-USER -j RETURN; iptables -I FORWARD -j DOCKER-USER"
WALL = "nft 'table inet {} {{ chain entry {{ type filter hook input priority 0; tcp dport 22 accept; reject; }}; }}'"
SAVED_RULES = (
    "-A INPUT -i lo -j ACCEPT",
    "[0:0] -A INPUT -p udp --sport 123 -j ACCEPT",
    "-A INPUT -p tcp --dport 80 -j ACCEPT",
    "-A INPUT -p tcp --dport 443 -j DROP",
    "-A INPUT -p tcp -m multiport --dports 22,8443 -j ACCEPT",
    "# -A INPUT -i zlv+ -j ACCEPT",
    "-A INPUT -j REJECT",
    "-A FORWARD -j DROP",
    "-A FORWARD -j REJECT",
)


class Server:
    """A network of its own, and /etc and /usr as copies in memory."""

    def __init__(self, space: Namespaces, folder: Path) -> None:
        self._space = space
        self._folder = folder
        self.run(f"""mount -t tmpfs copies {folder}
for name in etc usr; do
  mkdir {folder}/$name {folder}/$name.work
  mount -t overlay copy -o lowerdir=/$name,upperdir={folder}/$name,workdir={folder}/$name.work /$name
done
rm -rf /etc/zlayer /etc/iptables""")

    def run(self, script: str, options: str = "-ec") -> str:
        done = subprocess.run(self._space.enter(["sh", options, script]), capture_output=True, text=True, timeout=60)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def plan(self, ports: tuple[int, int] = (80, 443)) -> FirewallPlan:
        return plan_firewall(self.run(READ_FIREWALL, "-c"), ports)

    def ask_doctor(self) -> dict[str, dict[str, str]]:
        output = self.run(f"{sys.executable} -m zlayer doctor --data-dir {self._folder} -o json || true")
        return {finding["name"]: finding for finding in json.loads(output)}


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    space = Namespaces()
    try:
        yield Server(space, tmp_path)
    finally:
        space.close()


def test_oracles_rules_need_one_list_of_commands(server: Server) -> None:
    server.run(script_for_saved_rules())
    plan = server.plan()
    assert plan.commands == (
        "iptables -I INPUT -i zlv+ -j ACCEPT",
        "iptables -I FORWARD -i zlv+ -j ACCEPT",
        "iptables -I FORWARD -o zlv+ -j ACCEPT",
        "iptables -I INPUT -p tcp -m multiport --dports 80,443 -j ACCEPT",
        SAVE,
    )
    assert (plan.blocks_containers, plan.remarks) == (True, ())


def test_after_the_commands_and_a_boot_nothing_is_left_to_do(server: Server) -> None:
    chance = random.Random(choose_seed(145))
    for _ in range(12):
        rules = chance.sample(SAVED_RULES, chance.randint(1, 6))
        policy, ports = chance.choice(("ACCEPT", "DROP")), chance.choice(((80, 443), (8080, 8443)))
        lines = ("*filter", f":INPUT {policy} [0:0]", ":FORWARD ACCEPT [0:0]", *rules, "COMMIT", "")
        server.run(script_for_saved_rules("\n".join(lines)))
        plan = server.plan(ports)
        server.run("\n".join((*plan.commands, BOOT)))
        assert (plan.remarks, server.plan(ports)) == ((), FirewallPlan()), lines


def test_other_programs_rules_are_named_before_they_are_saved(server: Server) -> None:
    server.run(f"{script_for_saved_rules()}\n{DOCKER}")
    remark = "saving also stores other programs' rules in DOCKER-USER, FORWARD"
    assert remark in server.plan().remarks[0]
    findings = server.ask_doctor()
    for name, key in (("firewalls", "fix"), ("public ports", "advice")):
        assert (remark in findings[name]["found"], findings[name][key].endswith(f"; {SAVE}")) == (True, True)


def test_rules_that_were_typed_but_not_saved_are_found(server: Server) -> None:
    server.run(script_for_saved_rules())
    server.run("\n".join(server.plan().commands[:-1]))
    plan, finding = server.plan(), server.ask_doctor()["firewalls"]
    assert (plan.commands, plan.blocks_containers) == ((SAVE,), False)
    assert (finding["is_good"], finding["advice"]) == (True, SAVE)


@pytest.mark.parametrize(
    ("script", "file"),
    [
        (WALL.format("own"), "/etc/nftables.conf"),
        (f"iptables-restore <<'END'\n{ONLY_SSH_BY_IPTABLES}END", "the file that loads your iptables"),
    ],
)
def test_a_file_that_no_command_saves_is_only_named(server: Server, script: str, file: str) -> None:
    server.run(script)
    plan = server.plan()
    assert (plan.remarks[0].endswith(file), "/etc" in " ".join(plan.commands)) == (True, False)
    server.run("\n".join(plan.commands))
    assert server.plan() == FirewallPlan()


@pytest.mark.parametrize(
    ("script", "addresses"),
    [
        ("ip route add 10.0.0.0/8 dev eth0", "172.29.0.0/16"),
        ("mkdir /etc/zlayer; echo 'address_range: \"10.9.0.0/16\"' >/etc/zlayer/config.yaml", "10.9.0.0/16"),
    ],
)
def test_firewalld_gets_the_addresses_that_containers_will_have(server: Server, script: str, addresses: str) -> None:
    server.run(f"{script}\n{WALL.format('firewalld')}")
    assert f"--add-source={addresses} " in server.plan().commands[0]
