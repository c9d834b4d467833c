"""Decides which commands open a machine's own firewall, before zlayer is installed there. Pure."""

import contextlib
import json
import re
import shlex
from collections.abc import Mapping, Sequence
from ipaddress import ip_network
from typing import Any

import msgspec

from zlayer.base.firewall_ports import InputChains, describe_drops, list_port_commands
from zlayer.base.firewall_rules import find_blocking_chains, list_chain_commands
from zlayer.base.firewall_saving import READ_SAVING, add_saving, explain_saving, list_values, read_saving
from zlayer.base.host_routes import SUGGESTED4, SUGGESTED6, choose_free_range, select_other_routes

PATH = "PATH=$PATH:/usr/sbin:/sbin"
# Only nft lists the rules of all firewalls. Every node needs it, so it is installed early where iptables drops packets.
READ_FIREWALL = rf"""{PATH}
if ! command -v nft >/dev/null && iptables -S 2>/dev/null | grep -qE 'DROP|REJECT'; then
  export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
  apt-get update
  apt-get -o DPkg::Lock::Timeout=300 install -y --no-install-recommends nftables
fi >/dev/null 2>&1
report() {{ name=$1; shift; printf 'zl:%s=%s\n' "$name" "$("$@" 2>/dev/null | tr -d '\n')"; }}
report ruleset nft -j list ruleset
report routes4 ip -N -j -4 route show table all
report routes6 ip -N -j -6 route show table all
report ranges grep -hE '^[^#]*(address_range|ula_prefix)' /var/lib/zlayer/agent/ranges.json /etc/zlayer/config.yaml
{READ_SAVING}"""

_RANGE = re.compile(r"""(address_range|ula_prefix)["']? *: *["']?([0-9a-fA-F.:]+/\d+)""")
_UNSAVED = "the rules that open the machine's firewall for zlayer are lost at the next boot"


class FirewallPlan(msgspec.Struct, frozen=True):
    """What a machine's firewall drops, and how to open it. Without commands, nothing is to do."""

    problems: tuple[str, ...] = ()
    commands: tuple[str, ...] = ()
    remarks: tuple[str, ...] = ()  # on the next boot
    blocks_containers: bool = False  # install.sh starts no node then


def plan_firewall(output: str, ports: Sequence[int]) -> FirewallPlan:
    """Return the plan for what READ_FIREWALL has printed. `ports`: the public TCP ports."""
    listing, saving = _read_json(output, "ruleset"), read_saving(output)
    ruleset = listing.get("nftables", []) if isinstance(listing, dict) else []
    routes = {"ip": _read_json(output, "routes4") or [], "ip6": _read_json(output, "routes6") or []}
    ranges = _find_ranges(output, [*routes["ip"], *routes["ip6"]])
    # The node itself opens a chain that drops only by its policy.
    blocking = [chain for chain in find_blocking_chains(ruleset, ranges) if chain.is_final]
    inputs = (InputChains(ruleset, family) for family in _list_routed_families(routes))
    asked = [("tcp", port) for port in ports]
    closed = list(dict.fromkeys(chain for chains in inputs for chain in chains.find_closed(asked)))

    problems, owners = [], {chain.owner for chain in blocking} | {chain.owner for chain in closed}
    if blocking:
        problems.append(f"the machine's firewall ({', '.join(map(str, blocking))}) drops what containers send")
    if closed:
        problems.append(describe_drops(closed))
    if saving.is_due:
        problems.append(_UNSAVED)
        owners.add("iptables")
    commands = [*list_chain_commands(blocking, ranges), *list_port_commands(closed)]
    return FirewallPlan(
        problems=tuple(problems),
        commands=tuple(add_saving(commands, owners, saving)),
        remarks=tuple(explain_saving(owners, saving)),
        blocks_containers=bool(blocking),
    )


def write_remote_command(command: str, login: str, *, has_sudo: bool) -> str:
    """Return what a user types on the laptop to run a command of sh(1) as root. `login`: the ssh command."""
    if re.fullmatch(r"[\w ,/-]+", command):
        return f"{login} {'sudo ' * has_sudo}{command}"
    if has_sudo and not re.search(r"""["'$`\\!]""", command):
        return f'''{login} "sudo sh -c '{command}'"'''  # easier to read than shlex's nested quotes
    return f"{login} {shlex.quote(shlex.join(['sudo', 'sh', '-c', command]) if has_sudo else command)}"


def _read_json(output: str, name: str) -> Any:
    """Return a reported value; None if its program is missing or has failed."""
    try:
        return json.loads("".join(list_values(output, name)))
    except ValueError:
        return None


def _list_routed_families(routes: Mapping[str, Sequence[Mapping[str, Any]]]) -> list[str]:
    """Return the IP versions over which visitors can arrive, as `read_routed_families` does on the machine."""
    routed = [
        family
        for family, entries in routes.items()
        if any(route.get("dst") == "default" and route.get("dev") != "lo" for route in entries)
    ]
    return routed or ["ip"]


def _find_ranges(output: str, routes: Sequence[Mapping[str, Any]]) -> tuple[str, str]:
    """Return the addresses of containers: those that are set or were chosen, else those of a first start."""
    others = select_other_routes(routes)
    ranges = {
        "address_range": choose_free_range(SUGGESTED4, others),
        "ula_prefix": choose_free_range(SUGGESTED6, others),
    }
    for name, text in _RANGE.findall("".join(list_values(output, "ranges"))):
        with contextlib.suppress(ValueError):  # `zlayer serve` reports it
            ranges[name] = str(ip_network(text))
    return ranges["address_range"], ranges["ula_prefix"]
