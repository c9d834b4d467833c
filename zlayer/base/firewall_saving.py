"""Completes advice about a firewall, so that the new rules outlast a boot. Pure: takes the output of READ_SAVING.

ufw and firewalld store their rules. Those of iptables and nft exist only in the kernel until a file has them.
"""

import re
from collections import Counter
from collections.abc import Collection, Sequence

import msgspec

from zlayer.base.firewall_rules import LINKS

FOLDER = "/etc/iptables"  # of netfilter-persistent(8)
SAVE = "netfilter-persistent save"
NFTABLES_CONF = "/etc/nftables.conf"
# Prints the rules of iptables in the kernel and in their files, if netfilter-persistent loads them. Changes nothing.
READ_SAVING = f"""
PATH=$PATH:/usr/sbin:/sbin
if command -v netfilter-persistent >/dev/null && ls {FOLDER}/rules.v[46] >/dev/null 2>&1; then
  echo zl:can_save=yes
  {{ iptables-save; ip6tables-save; }} 2>/dev/null | sed 's/^/zl:loaded=/'
  for file in {FOLDER}/rules.v[46]; do awk '{{print "zl:saved=" $0}}' "$file"; done
fi
"""

_RULE = re.compile(r"(?:\[\d+:\d+\] +)?-[AI] +(\S+) +(.*)")  # a file may have counters
_ADVISED = re.compile(rf"-[io] ({LINKS}\+) -j ACCEPT|-p \w+ -m multiport --dports ([\d,]+) -j ACCEPT")
_OF_NODE = re.compile(rf"-[io] {LINKS}\w+\+ -j ACCEPT")  # see `build_accept_rules`
_REFUSAL = re.compile(r"\b(?:DROP|REJECT)\b")
_BASE_CHAINS = ("INPUT", "FORWARD")
_MAX_NAMES = 4


class Saving(msgspec.Struct, frozen=True):
    """What `netfilter-persistent save` would do on a machine."""

    is_possible: bool = False
    other_chains: tuple[str, ...] = ()  # have rules of other programs that the files lack
    is_due: bool = False  # the files lack rules that zlayer has advised, and drop packets without them


def read_saving(output: str) -> Saving:
    """Return what READ_SAVING has printed."""
    if not list_values(output, "can_save"):
        return Saving()
    saved_lines = [line.strip() for line in list_values(output, "saved") if not line.lstrip().startswith("#")]
    saved_text = "\n".join(saved_lines)
    loaded = _list_rules(list_values(output, "loaded"))
    # iptables-save prints a rule in other words than people write it, so only the numbers of rules are compared.
    added = _count_other_rules(loaded) - _count_other_rules(_list_rules(saved_lines))
    advised = (_ADVISED.fullmatch(rule) for chain, rule in loaded if chain in _BASE_CHAINS)
    lacks_advised = any((match[1] or match[2]) not in saved_text for match in advised if match)
    return Saving(True, tuple(sorted(added)), lacks_advised and bool(_REFUSAL.search(saved_text)))


def add_saving(commands: Sequence[str], owners: Collection[str], saving: Saving) -> list[str]:
    """Return the commands, and then the one that saves their rules. `owners`: the programs that manage the chains."""
    if "iptables" in owners and saving.is_possible:
        return [*commands, SAVE]
    return list(commands)


def explain_saving(owners: Collection[str], saving: Saving) -> list[str]:
    """Return what a user must know or do besides the commands of `add_saving`."""
    remarks = []
    if "nft" in owners:
        remarks.append(f"to keep the new rules after a boot, also write them into {NFTABLES_CONF}")
    if "iptables" in owners and not saving.is_possible:
        remarks.append("to keep the new rules after a boot, also write them into the file that loads your iptables")
    if "iptables" in owners and saving.other_chains:
        names = ", ".join(saving.other_chains[:_MAX_NAMES])
        if len(saving.other_chains) > _MAX_NAMES:
            names += ", …"
        remarks.append(f"saving also stores other programs' rules in {names}; to avoid that, edit {FOLDER}/rules.v*")
    return remarks


def write_advice(problem: str, commands: Sequence[str], owners: Collection[str], saving: Saving) -> str:
    """Return the problem with the remarks on saving, and after "; try: " all commands."""
    text = "; ".join((problem, *explain_saving(owners, saving)))
    return f"{text}; try: {'; '.join(add_saving(commands, owners, saving))}"


def list_values(output: str, name: str) -> list[str]:
    """Return the values of a script's lines `zl:NAME=VALUE`."""
    prefix = f"zl:{name}="
    return [line.removeprefix(prefix) for line in output.splitlines() if line.startswith(prefix)]


def _list_rules(lines: Sequence[str]) -> list[tuple[str, str]]:
    """Return the chain and the text of each rule."""
    return [(match[1], match[2]) for match in map(_RULE.fullmatch, lines) if match]


def _count_other_rules(rules: Sequence[tuple[str, str]]) -> Counter[str]:
    return Counter(chain for chain, rule in rules if not (_ADVISED.fullmatch(rule) or _OF_NODE.fullmatch(rule)))
