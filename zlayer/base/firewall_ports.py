"""Finds input chains of other firewalls that drop every visitor of a port. Pure: takes the listing of `nft -j`.

Follows the first packet of a connection from outside, over IPv4 or IPv6. A condition that cannot be judged, such as a
source address, may or may not match. A port is closed only if no path accepts the packet, so a port that is open to
some addresses counts as open.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, TypeAlias

import msgspec

from zlayer.base.firewall_rules import LINKS, OWN_CHAIN
from zlayer.base.firewall_saving import Saving, write_advice

Port: TypeAlias = tuple[str, int]  # tcp or udp, and the number
_Table: TypeAlias = tuple[str, str]  # family and name
_INNER_LINKS = ("lo", LINKS, "docker", "br-", "veth", "virbr", "podman")
_PROTOCOLS = {6: "tcp", 17: "udp"}
_MAX_DEPTH = 16  # of jumps, as in the kernel


class ClosedPorts(msgspec.Struct, frozen=True):
    """An input chain, and the ports whose visitors it drops."""

    chain: str  # family, table and name
    owner: str  # the program that manages the chain: ufw, firewalld, iptables, nft
    ports: tuple[Port, ...]


class InputChains:
    """The rules that other programs apply to incoming packets."""

    def __init__(self, ruleset: Iterable[Mapping[str, Any]], family: str = "ip") -> None:
        """`family`: that of the packets, `ip` or `ip6`."""
        self._family = family
        objects = list(ruleset)
        self._chains = [entry["chain"] for entry in objects if "chain" in entry]
        own = {_table(chain) for chain in self._chains if chain["name"] == OWN_CHAIN}
        self._inputs = [
            chain
            for chain in self._chains
            if chain.get("hook") == "input" and chain["family"] in (family, "inet") and _table(chain) not in own
        ]
        tables = set(map(_table, self._inputs))
        self._rules: dict[tuple[_Table, str], list[Sequence[Any]]] = {}
        for rule in (entry["rule"] for entry in objects if "rule" in entry):
            if _table(rule) in tables:
                self._rules.setdefault((_table(rule), rule["chain"]), []).append(rule.get("expr", ()))

    def find_closed(self, ports: Iterable[Port]) -> tuple[ClosedPorts, ...]:
        """Return the chains that close some of the ports."""
        asked, found = sorted(ports), []
        for chain in self._inputs:
            passing = {"accept"} if chain.get("policy") == "drop" else {"accept", "return"}
            closed = tuple(port for port in asked if not passing & self._follow(_table(chain), chain["name"], port, 0))
            if closed:
                found.append(ClosedPorts(" ".join((*_table(chain), chain["name"])), self._owner(chain), closed))
        return tuple(found)

    def _follow(self, table: _Table, chain: str, port: Port, depth: int) -> set[str]:
        """Return what the chain may do with the packet: accept, drop, return."""
        if depth > _MAX_DEPTH:
            return {"accept"}
        verdicts: set[str] = set()
        for rule in self._rules.get((table, chain), ()):
            parts = [part for part in rule if isinstance(part, dict)]
            results = {_matches(part, parts, port, self._family) for part in parts}
            if False in results:
                continue
            of_rule = self._apply(table, parts, port, depth)
            verdicts |= of_rule - {"next"}
            if None not in results and "next" not in of_rule:
                return verdicts
        return verdicts | {"return"}

    def _apply(self, table: _Table, parts: Sequence[Mapping[str, Any]], port: Port, depth: int) -> set[str]:
        """Return the possible verdicts of a rule that matches; `next`: the following rule decides."""
        for part in parts:
            kind, value = next(iter(part.items()))
            if kind in ("accept", "queue"):
                return {"accept"}
            if kind in ("drop", "reject") or (
                kind == "xt" and isinstance(value, dict) and value.get("name") == "REJECT"
            ):
                return {"drop"}
            if kind == "return":
                return {"return"}
            if kind in ("jump", "goto"):
                verdicts = self._follow(table, value["target"], port, depth + 1)
                return {"next" if verdict == "return" and kind == "jump" else verdict for verdict in verdicts}
            if kind == "vmap":
                entries = value["data"].get("set") if isinstance(value["data"], dict) else None
                if entries is None:  # a named map
                    return {"accept"}
                results = [(_compare(value["key"], key, port, self._family), verdict) for key, verdict in entries]
                chosen = (
                    self._apply(table, [verdict], port, depth) for is_equal, verdict in results if is_equal is not False
                )
                return set().union(*chosen, () if any(is_equal for is_equal, _ in results) else {"next"})
        return {"next"}

    def _owner(self, chain: Mapping[str, Any]) -> str:
        if chain["table"] == "firewalld":
            return "firewalld"
        if any(_table(other) == _table(chain) and other["name"].startswith("ufw") for other in self._chains):
            return "ufw"
        return "iptables" if chain["table"] == "filter" and chain["name"].isupper() else "nft"


def describe_closed_ports(closed: Sequence[ClosedPorts], saving: Saving = Saving()) -> str:
    """Return which ports are closed, and after "; try: " the commands that open them; empty if none is closed."""
    if not closed:
        return ""
    return write_advice(describe_drops(closed), list_port_commands(closed), {chain.owner for chain in closed}, saving)


def describe_drops(closed: Sequence[ClosedPorts]) -> str:
    """Return which chains close which ports."""
    ports = sorted({port for chain in closed for port in chain.ports})
    names = ", ".join(f"{number}/{protocol}" for protocol, number in ports)
    chains = ", ".join(chain.chain for chain in closed)
    return f"the machine's firewall ({chains}) drops visitors of port {names}"


def list_port_commands(closed: Sequence[ClosedPorts]) -> list[str]:
    """Return the shell commands that open the ports, for the program that manages each chain."""
    return list(dict.fromkeys(command for chain in closed for command in _commands(chain)))


def parse_closed_ports(text: str) -> list[Port]:
    """Return the ports that a text of `describe_closed_ports` names as closed."""
    names = text.partition("; try: ")[0].rpartition(" of port ")[2]
    return [(protocol, int(number)) for number, protocol in re.findall(r"(\d+)/(tcp|udp)", names)]


def _commands(closed: ClosedPorts) -> list[str]:
    commands = []
    for protocol in sorted({protocol for protocol, _ in closed.ports}):
        numbers = {number for other, number in closed.ports if other == protocol}
        if protocol == "tcp" and numbers & {80, 443}:  # certificates need the one, and HTTPS the other
            numbers |= {80, 443}
        listed = ",".join(map(str, sorted(numbers)))
        match closed.owner:
            case "ufw":
                commands.append(f"ufw allow {listed}/{protocol}")
            case "firewalld":
                options = " ".join(f"--add-port={number}/{protocol}" for number in sorted(numbers))
                commands.append(f"firewall-cmd --permanent {options} && firewall-cmd --reload")
            case "iptables":
                name = closed.chain.rpartition(" ")[2]
                program = "ip6tables" if closed.chain.startswith("ip6 ") else "iptables"
                commands.append(f"{program} -I {name} -p {protocol} -m multiport --dports {listed} -j ACCEPT")
            case _:
                commands.append(f"nft insert rule {closed.chain} {protocol} dport '{{{listed}}}' accept")
    return commands


def _matches(part: Mapping[str, Any], rule: Sequence[Mapping[str, Any]], port: Port, family: str) -> bool | None:
    """Return whether one part of a rule lets the packet go on to the next part; None: that is not known."""
    if "match" in part:
        is_equal = _compare(part["match"]["left"], part["match"]["right"], port, family)
        if is_equal is None or part["match"]["op"] not in ("==", "in", "!="):
            return None
        return not is_equal if part["match"]["op"] == "!=" else is_equal
    if "xt" in part:  # an extension of iptables, of which nft shows at most the name
        extension = part["xt"] if isinstance(part["xt"], dict) else {}
        if extension.get("type") == "target":
            return True
        # A rule about the state alone concerns established or invalid packets
        is_about_state = extension.get("name") in ("conntrack", "state")
        return False if is_about_state and sum("match" in other or "xt" in other for other in rule) == 1 else None
    return None if "limit" in part or "quota" in part or "meter" in part else True


def _compare(left: Any, right: Any, port: Port, family: str) -> bool | None:
    """Return whether the packet's field `left` has one of the values `right`; None: that is not known."""
    values = (
        right["set"] if isinstance(right, dict) and "set" in right else right if isinstance(right, list) else [right]
    )
    if not isinstance(left, dict) or any(isinstance(value, str) and value.startswith("@") for value in values):
        return None
    payload, meta = left.get("payload", {}), left.get("meta", {}).get("key")
    if meta == "l4proto" or (payload.get("protocol") == family and payload.get("field") in ("protocol", "nexthdr")):
        return any((_PROTOCOLS.get(value) if isinstance(value, int) else value) == port[0] for value in values)
    if meta in ("iif", "iifname"):
        return False if all(str(value).startswith(_INNER_LINKS) for value in values) else None
    if meta == "nfproto":
        return ("ipv6" if family == "ip6" else "ipv4") in values
    if left.get("ct", {}).get("key") == "state":
        return "new" in values
    if left.get("ct", {}).get("key") == "status" and values == ["dnat"]:
        return False
    if payload.get("protocol") not in (None, family, "th", port[0]):
        return False
    if payload.get("field") == "dport":
        ranges = [value.get("range", ()) if isinstance(value, dict) else [value, value] for value in values]
        if all(pair and isinstance(pair[0], int) for pair in ranges):
            return any(first <= port[1] <= last for first, last in ranges)
    return None


def _table(entry: Mapping[str, Any]) -> _Table:
    return entry["family"], entry["table"]
