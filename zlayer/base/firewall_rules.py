"""Finds firewall rules of other programs that block the traffic of containers. Pure: takes nft's listing, returns
chains and rules.

An `accept` in one table does not override a `drop` in another (nft(8), "verdict statements"). Where only the chain's
policy drops, as with Docker and ufw, an accept rule at the end of that chain lets containers through, and all its own
rules still apply. Where a final rule refuses everything that is left, only the owner of the chain can add a rule before
it.
"""

import json
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import msgspec

LINKS = "zlv"  # prefix of the containers' network interfaces, in every instance
OWN_CHAIN = "container_to_node"  # marks a table as zlayer's own
RANGE4, RANGE6 = "10.200.0.0/16", "fd7a:6c61:7965::/48"  # default address ranges of containers and services
_FAMILIES = ("ip", "ip6", "inet")
_HOOKS = ("input", "forward")
_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_./-]*")
_OWN_LINKS = re.compile(rf'"{LINKS}[0-9a-f]{{3}}\*"')  # the interfaces of one instance
_LINK_NAME = re.compile(r"[\w.-]{1,15}", re.ASCII)
_TO_DOCKER = {"jump": {"target": "DOCKER"}}
_OUTGOING_LINK = {"meta": {"key": "oifname"}}
_NEUTRAL_STATEMENTS = ("counter", "log", "comment")  # statements without a condition or verdict

Rule = Mapping[str, Any]


class BlockingChain(msgspec.Struct, frozen=True):
    """A chain that drops packets from or to containers."""

    family: str
    table: str
    name: str
    hook: str
    is_final: bool  # a rule drops them, not the policy: a rule at the chain's end has no effect
    owner: str  # the program that manages the chain: ufw, firewalld, iptables, nft

    def __str__(self) -> str:
        return f"{self.family} {self.table} {self.name}"


def find_blocking_chains(
    ruleset: Iterable[Mapping[str, Any]], ranges: Sequence[str] = (RANGE4, RANGE6), links: str = LINKS
) -> list[BlockingChain]:
    """Return the chains that block containers: those that drop by default and mention neither the containers'
    interfaces nor their addresses.

    `ruleset` is the list in the output of `nft -j`. `links` is the interface prefix of one instance; accept rules that
    `build_accept_rules` added for other instances are then ignored.
    """
    tables = _OtherTables(ruleset)
    names = [f'"{LINKS}', *(f'"{text.partition("/")[0]}"' for text in ranges)]
    blocking = []
    for chain, is_final in tables.dropping_chains():
        reachable_expressions = json.dumps(tables.reachable_expressions(chain["name"], _table(chain)))
        counted = {
            text for text in _OWN_LINKS.findall(reachable_expressions) if not is_final and text.startswith(f'"{links}')
        }
        if not counted:  # accept rules of `build_accept_rules` after a final drop rule have no effect
            reachable_expressions = _OWN_LINKS.sub("", reachable_expressions)
        if not any(name in reachable_expressions for name in names):
            owner = tables.owner(chain["name"], _table(chain))
            blocking.append(BlockingChain(*_table(chain), chain["name"], chain["hook"], is_final, owner))
    return blocking


def build_accept_rules(
    ruleset: Iterable[Mapping[str, Any]], links: str, ranges: Sequence[str] = (RANGE4, RANGE6)
) -> tuple[str, list[str]]:
    """Return nft commands that let `links*` pass in each chain where only the policy drops them, and the names of these
    chains.

    These rules stay at the end of the chain, beside those of other instances. When another program has added rules
    behind them, they are moved to the end again.
    """
    objects = list(ruleset)
    tables = _OtherTables(objects)
    unnamed = {str(chain_name) for chain_name in find_blocking_chains(objects, ranges, links)}
    text, changed = [], []
    for chain, is_final in tables.dropping_chains():
        place = " ".join((*_table(chain), chain["name"]))
        rules = tables.rules(chain["name"], _table(chain))
        own = [rule for rule in rules if _is_own(rule, links)]
        is_there = bool(own) and all(_accepted_links(rule) for rule in rules[rules.index(own[0]) :])
        if is_final or is_there or not (own or place in unnamed) or not all(map(_NAME.fullmatch, place.split())):
            continue
        text += [f"delete rule {place} handle {rule['handle']}\n" for rule in own]
        # In the form that iptables writes: it calls the chain incompatible otherwise. Which containers may communicate
        # is decided in zlayer's own table.
        keys = ("iifname", "oifname") if chain["hook"] == "forward" else ("iifname",)
        text += [f'add rule {place} {key} "{links}*" counter accept\n' for key in keys]
        changed.append(place)
    return "".join(text), changed


def find_docker_bridges(ruleset: Iterable[Mapping[str, Any]]) -> tuple[str, ...]:
    """Return the bridges of Docker's networks, whatever their names: Docker adds `-o BRIDGE -j DOCKER` for each."""
    rules = (entry["rule"].get("expr", ()) for entry in ruleset if "rule" in entry)
    matches = (part["match"] for parts in rules if _TO_DOCKER in parts for part in parts if "match" in part)
    names = {str(match["right"]) for match in matches if (match["op"], match["left"]) == ("==", _OUTGOING_LINK)}
    return tuple(sorted(filter(_LINK_NAME.fullmatch, names)))


def build_rule_removal(ruleset: Iterable[Mapping[str, Any]], links: str) -> str:
    """Return nft commands that remove the rules added by `build_accept_rules`."""
    rules = [entry["rule"] for entry in ruleset if "rule" in entry]
    own = [rule for rule in rules if _is_own(rule, links)]
    return "".join(
        f"delete rule {rule['family']} {rule['table']} {rule['chain']} handle {rule['handle']}\n" for rule in own
    )


def suggest_commands(chains: Sequence[BlockingChain], ranges: Sequence[str] = (RANGE4, RANGE6)) -> str:
    """Return the commands of `list_chain_commands` as one line."""
    return "; ".join(list_chain_commands(chains, ranges))


def list_chain_commands(chains: Sequence[BlockingChain], ranges: Sequence[str] = (RANGE4, RANGE6)) -> list[str]:
    """Return the shell commands with which a user can let containers pass, for the program that manages each chain."""
    commands: dict[str, None] = {}
    for chain in chains:
        if chain.owner == "ufw":
            commands[f"ufw {'route ' if chain.hook == 'forward' else ''}allow in on {LINKS}+"] = None
        elif chain.owner == "firewalld":
            sources = " ".join(f"--add-source={text}" for text in ranges)
            commands[f"firewall-cmd --permanent --zone=trusted {sources}"] = None
            commands["firewall-cmd --reload"] = None
        elif chain.owner == "iptables":
            program = "ip6tables" if chain.family == "ip6" else "iptables"
            for option in ("-i", "-o") if chain.hook == "forward" else ("-i",):
                commands[f"{program} -I {chain.name} {option} {LINKS}+ -j ACCEPT"] = None
        else:
            for key in ("iifname", "oifname") if chain.hook == "forward" else ("iifname",):
                commands[f"nft insert rule {chain} {key} '{LINKS}*' accept"] = None
    return list(commands)


class _OtherTables:
    """The chains and rules of all programs except zlayer."""

    def __init__(self, ruleset: Iterable[Mapping[str, Any]]) -> None:
        objects = list(ruleset)
        self._chains = [entry["chain"] for entry in objects if "chain" in entry]
        self._own = {_table(chain) for chain in self._chains if chain["name"] == OWN_CHAIN}
        self._rules: dict[tuple[str, str, str], list[Rule]] = {}
        for rule in (entry["rule"] for entry in objects if "rule" in entry):
            self._rules.setdefault((*_table(rule), rule["chain"]), []).append(rule)

    def rules(self, name: str, table: tuple[str, str]) -> list[Rule]:
        return self._rules.get((*table, name), [])

    def owner(self, name: str, table: tuple[str, str]) -> str:
        """Return the program that manages a base chain, recognized by its naming scheme."""
        if table[1] == "firewalld":
            return "firewalld"
        if any(_table(chain) == table and chain["name"].startswith("ufw") for chain in self._chains):
            return "ufw"
        return "iptables" if table[1] == "filter" and name.isupper() else "nft"

    def dropping_chains(self) -> list[tuple[Mapping[str, Any], bool]]:
        """Return base chains that drop packets that match none of their rules. True: a final rule drops them, not the
        policy."""
        dropping = []
        for chain in self._chains:
            if chain.get("hook") in _HOOKS and chain["family"] in _FAMILIES and _table(chain) not in self._own:
                verdict = self._final_verdict(chain["name"], _table(chain), ())
                if verdict == "drop" or (verdict == "" and chain.get("policy") == "drop"):
                    dropping.append((chain, verdict == "drop"))
        return dropping

    def reachable_expressions(self, name: str, table: tuple[str, str], visited: tuple[str, ...] = ()) -> list[Any]:
        """Return the expressions of all rules in a chain and in the chains that it jumps to."""
        expressions: list[Any] = []
        for rule in self.rules(name, table):
            expressions.append(rule.get("expr", ()))
            for part in rule.get("expr", ()):
                target = _jump_target(part)
                if target and target not in visited and target != name:
                    expressions += self.reachable_expressions(target, table, (*visited, name))
        return expressions

    def _final_verdict(self, name: str, table: tuple[str, str], visited: tuple[str, ...]) -> str:
        """Return the verdict for a packet that matches no condition: `accept`, `drop`, or an empty string when the
        packet returns to the calling chain. A rule with conditions could return it earlier; that counts as empty,
        too."""
        for rule in self.rules(name, table):
            parts = [_convert_iptables_target(part) for part in rule.get("expr", ()) if isinstance(part, dict)]
            statements = [part for part in parts if next(iter(part)) not in _NEUTRAL_STATEMENTS]
            if len(statements) != 1:
                if any("return" in part for part in statements):
                    return ""
                continue
            kind = next(iter(statements[0]))
            if kind in ("drop", "reject"):
                return "drop"
            if kind == "accept":
                return "accept"
            if kind == "return":
                return ""
            target = _jump_target(statements[0])
            if target and target not in visited:
                verdict = self._final_verdict(target, table, (*visited, name))
                if verdict or kind == "goto":
                    return verdict
        return ""


def _table(entry: Mapping[str, Any]) -> tuple[str, str]:
    return entry["family"], entry["table"]


def _convert_iptables_target(part: Mapping[str, Any]) -> Mapping[str, Any]:
    """Translate a target extension of iptables, which nft shows only by name: REJECT refuses, all others do not matter
    here."""
    extension = part.get("xt")
    if not isinstance(extension, dict) or extension.get("type") != "target":
        return part
    return {"reject": None} if extension.get("name") == "REJECT" else {"log": None}


def _jump_target(part: Any) -> str:
    """Return the chain that an expression jumps to, or an empty string."""
    if not isinstance(part, dict):
        return ""
    jump = part.get("jump") or part.get("goto")
    return str(jump["target"]) if isinstance(jump, dict) else ""


def _is_own(rule: Rule, links: str) -> bool:
    """Whether `build_accept_rules` made the rule: only it uses the instance's number."""
    return _accepted_links(rule) == f"{links}*"


def _accepted_links(rule: Rule) -> str:
    """Return the interface pattern of an accept rule that `build_accept_rules` made; empty for other rules."""
    parts = [part for part in rule.get("expr", ()) if isinstance(part, dict)]
    matches = [part["match"] for part in parts if "match" in part]
    links = str(matches[0].get("right")) if len(matches) == 1 and any("accept" in part for part in parts) else ""
    return links if _OWN_LINKS.fullmatch(f'"{links}"') else ""
