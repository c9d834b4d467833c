"""Which ports a firewall closes, by the listing of rules that the real nft and iptables have loaded."""

import json
import subprocess
import sys

import pytest
from rig.namespaces import need

from zlayer.base.firewall_ports import InputChains, describe_closed_ports

pytestmark = pytest.mark.root

PORTS = [("tcp", 80), ("tcp", 443), ("udp", 53)]
UFW = """*filter
:INPUT DROP [0:0]
:ufw-before-input - [0:0]
:ufw-not-local - [0:0]
:ufw-user-input - [0:0]
-A INPUT -j ufw-before-input
-A INPUT -m limit --limit 3/min -j LOG
-A ufw-before-input -i lo -j ACCEPT
-A ufw-before-input -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A ufw-before-input -m conntrack --ctstate INVALID -j DROP
-A ufw-before-input -p icmp --icmp-type echo-request -j ACCEPT
-A ufw-before-input -p udp --sport 67 --dport 68 -j ACCEPT
-A ufw-before-input -j ufw-not-local
-A ufw-before-input -j ufw-user-input
-A ufw-not-local -m addrtype --dst-type LOCAL -j RETURN
-A ufw-not-local -j DROP
-A ufw-user-input -p tcp --dport 22 -m comment --comment ssh -j ACCEPT
-A ufw-user-input -p udp --dport 53 -j ACCEPT
{}
COMMIT
"""


def closed(program: str, rules: str, family: str = "ip") -> str:
    argv = [need("unshare", "util-linux"), "--net", "sh", "-c", f"{program} && nft -j list ruleset"]
    listing = subprocess.run(argv, input=rules, capture_output=True, text=True, check=True, timeout=60).stdout
    found = InputChains(json.loads(listing)["nftables"], family).find_closed(PORTS)
    return describe_closed_ports(found).partition("of port ")[2]


@pytest.mark.parametrize(
    ("rule", "text"),
    [
        ("", "80/tcp, 443/tcp; try: ufw allow 80,443/tcp"),
        ("-A ufw-user-input -p tcp --dport 80 -j ACCEPT", "443/tcp; try: ufw allow 80,443/tcp"),
        ("-A ufw-user-input -p tcp -m multiport --dports 80,443 -j ACCEPT", ""),
        ("-A ufw-user-input -s 198.51.100.0/24 -j ACCEPT", ""),
        ("-A ufw-user-input -i tailscale0 -j ACCEPT", ""),
        ("-A ufw-user-input -i zlv+ -j ACCEPT", "80/tcp, 443/tcp; try: ufw allow 80,443/tcp"),
    ],
)
def test_rules_in_the_form_of_ufw(rule: str, text: str) -> None:
    assert closed(need("iptables-nft-restore", "iptables"), UFW.format(rule)) == text


@pytest.mark.parametrize(
    ("rules", "ports"),
    [
        ("policy accept;", ""),
        ("policy accept; ip saddr 203.0.113.9 drop;", ""),
        ("policy accept; tcp dport 443 reject;", "443/tcp"),
        ("policy drop; tcp dport { 22, 80-443 } accept;", "53/udp"),
        ("policy drop; meta l4proto { tcp, udp } th dport != 443 accept;", "443/tcp"),
        (
            "policy drop; ct state vmap { established : accept, invalid : drop }; udp dport 53 accept;",
            "80/tcp, 443/tcp",
        ),
        ("policy accept; tcp dport vmap { 80 : accept, 443 : accept }; ct state new counter drop;", "53/udp"),
        ("policy drop; ip6 saddr fe80::/10 accept; ip protocol udp accept;", "80/tcp, 443/tcp"),
    ],
)
def test_rules_of_nft(rules: str, ports: str) -> None:
    table = f"table inet mine {{ chain input {{ type filter hook input priority 0; {rules} }}; }}"
    assert closed("nft -f -", table).partition(";")[0] == ports


def test_rules_for_one_ip_version_do_not_open_the_other() -> None:
    rules = "policy drop; meta nfproto ipv4 tcp dport 80 accept; ip6 nexthdr udp accept; tcp dport 443 accept;"
    table = f"table inet mine {{ chain input {{ type filter hook input priority 0; {rules} }}; }}"
    assert [closed("nft -f -", table, family).partition(";")[0] for family in ("ip", "ip6")] == ["53/udp", "80/tcp"]


@pytest.mark.parametrize("has_ipv6", [True, False])
def test_doctor_warns_of_ports_that_ip6tables_closes_on_a_machine_with_ipv6(tmp_path, has_ipv6: bool) -> None:
    doctor = (
        "import runpy, socket; join = socket.create_server(('', 3669)); runpy.run_module('zlayer', None, '__main__')"
    )
    script = f"""ip link add zt0 up type veth peer name zt1; ip link set zt1 up; ip route add default dev zt0
        {"ip -6 route add default dev zt0" if has_ipv6 else ""}
        ip6tables-nft -P INPUT DROP; {sys.executable} -c "{doctor}" doctor --data-dir {tmp_path} -o json"""
    done = subprocess.run(["unshare", "--net", "sh", "-ec", script], capture_output=True, text=True, timeout=120)
    advice = {finding["name"]: finding["advice"] for finding in json.loads(done.stdout)}
    for name, ports in (("public ports", "80,443"), ("clients of port 3669", "3669")):
        assert advice[name] == f"ip6tables -I INPUT -p tcp -m multiport --dports {ports} -j ACCEPT" * has_ipv6
