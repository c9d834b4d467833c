"""Firewalls as providers' images have them."""

from pathlib import Path

UNPACKED = Path(__file__).parents[3] / "build" / "netfilter-persistent"
BOOT = "netfilter-persistent start"  # replaces the rules in the kernel by those of the files

# /etc/iptables/rules.v4 of Ubuntu at Oracle Cloud, without the rules for outgoing packets
ONLY_SSH_BY_IPTABLES = """\
*filter
:INPUT ACCEPT [0:0]
:FORWARD ACCEPT [0:0]
:OUTPUT ACCEPT [0:0]
-A INPUT -m state --state RELATED,ESTABLISHED -j ACCEPT
-A INPUT -p icmp -j ACCEPT
-A INPUT -i lo -j ACCEPT
-A INPUT -p udp --sport 123 -j ACCEPT
-A INPUT -p tcp -m state --state NEW -m tcp --dport 22 -j ACCEPT
-A INPUT -j REJECT --reject-with icmp-host-prohibited
-A FORWARD -j REJECT --reject-with icmp-host-prohibited
COMMIT
"""


def script_for_saved_rules(rules: str = ONLY_SSH_BY_IPTABLES) -> str:
    """Return a script that installs netfilter-persistent with these rules, and loads them as a boot does. Run it only
    in a network namespace of the test, whose /etc and /usr are copies."""
    assert UNPACKED.exists(), "netfilter-persistent is missing: type `make setup-debian13`"
    return f"""cp {UNPACKED}/usr/sbin/netfilter-persistent /usr/sbin
cp -r {UNPACKED}/usr/share/netfilter-persistent /usr/share
mkdir -p /etc/iptables
: >/etc/iptables/rules.v6
cat >/etc/iptables/rules.v4 <<'END'
{rules}END
{BOOT}"""
