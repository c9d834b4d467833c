"""Decides which addresses the A and AAAA records of `dns: auto` hosts contain. Pure.

Each server checks all nodes at their public addresses. An address does not answer if 4 of its last 12 checks failed,
which also removes a node that is up and down every few seconds. It returns after two good minutes, and later each time.
"""

import ipaddress
from collections.abc import Collection, Iterable, Mapping, Sequence, Set
from typing import TypeAlias

import msgspec

from zlayer.model.edge.dns_zones import RecordChange, RecordKind

CHECKS, MAX_FAILED = 12, 4
RETURN_S = 75.0  # after 9 good checks, so that a removed address returns after two good minutes. Doubles each time
MAX_DOUBLINGS = 4
REMOVAL_PAUSE_S = 60.0
HOST_KINDS = ("A", "AAAA", "CNAME")  # the records that decide where a host leads
READ_BACK_PAUSES_S = (0.0, 0.5, 2.5)  # before each attempt to read a change back: some servers show it with a delay
_CNAME = "CNAME "  # precedes the target of a CNAME record in a list of addresses

# What is known about an address now. None: nothing, because no other server has checked it.
Answers: TypeAlias = Mapping[str, bool | None]

_PRIVATE = [
    ipaddress.ip_network(text)
    for text in ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7")
]


def is_answering(checks: Sequence[bool]) -> bool:
    """Whether an address counts as answering after these checks, of which the last 12 matter."""
    return checks[-CHECKS:].count(False) < MAX_FAILED


class AddressHistory(msgspec.Struct, frozen=True):
    """What the leader remembers about one address."""

    good_since: float | None = None  # None: it does not answer
    returns: int = 0  # how often it was served again after a removal
    was_drained: bool = False  # its absence was planned, so it returns without a wait


class ServedAddresses(msgspec.Struct, frozen=True, kw_only=True):
    """The addresses of one kind, IPv4 or IPv6, that the records contain."""

    served: frozenset[str] = frozenset()
    histories: Mapping[str, AddressHistory] = {}
    removed_at: float = float("-inf")


def follow_health(
    state: ServedAddresses,
    answers: Answers,
    now: float,
    drained: Set[str] = frozenset(),
    unready: Set[str] = frozenset(),
) -> ServedAddresses:
    """Return the next state. `answers` has the addresses of all nodes; `unready` those of silent and arriving nodes.

    At most one failing address is removed per minute, and only while another one answers: so the last record stays, and
    all records stay when every node is down or the checks themselves do not work. The address of a node that has left
    the cluster is removed at once. So is that of a drained node, unless it is the last good one.
    """
    served = frozenset(state.served & answers.keys())
    alive = frozenset(address for address, answer in answers.items() if answer is not False)
    good = alive - drained - unready
    if not served:  # the first round, or all nodes were replaced
        served = good or alive or frozenset(answers)
    elif not served & (alive - drained):
        substitutes = good if good or served & alive else alive - unready
        served |= {address for address in substitutes if answers[address]}
    histories = {}
    for address, answer in answers.items():
        history = state.histories.get(address, AddressHistory())
        good_since = history.good_since if answer is None else None
        if answer:
            good_since = now if history.good_since is None else history.good_since
        returns = history.returns
        wait_s = RETURN_S * 2 ** min(returns, MAX_DOUBLINGS)
        if address in good and history.was_drained:
            served |= {address}
        elif address in good - served and good_since is not None and now - good_since >= wait_s:
            served, returns = served | {address}, returns + 1
        was_drained = address in drained or (history.was_drained and address not in served)
        histories[address] = AddressHistory(good_since, returns, was_drained)
    if served & good:
        served -= drained
    removed_at = state.removed_at
    failing = sorted(address for address in served if answers[address] is False)
    if failing and now - removed_at >= REMOVAL_PAUSE_S and any(answers[address] for address in served):
        served, removed_at = served - {failing[0]}, now
    return ServedAddresses(served=served, histories=histories, removed_at=removed_at)


def merge_answers(reports: Mapping[str, Mapping[str, bool]], owners: Mapping[str, str]) -> Answers:
    """Combine the reports of all servers. `reports`: server → address → whether it answers; `owners`: address → node.

    An address answers if at least half of the other servers reach it. What a node reports about its own address counts
    only if it is good and nobody else has checked it: many networks do not let a machine reach its own public address.
    """
    merged: dict[str, bool | None] = {}
    for address, node in owners.items():
        others = [report[address] for server, report in reports.items() if server != node and address in report]
        is_reached_by_itself = reports.get(node, {}).get(address, False)
        merged[address] = sum(others) * 2 >= len(others) if others else is_reached_by_itself or None
    return merged


def choose_addresses(nodes: Mapping[str, Iterable[str]]) -> Mapping[str, str]:
    """Return the addresses for DNS records with their nodes: the first IPv4 and the first IPv6 address of each node.

    `nodes`: node → its addresses, best first. Private addresses are used only if no node has a public one.
    """
    candidates = [
        (address, node)
        for node, texts in nodes.items()
        for address in map(_parse_address, texts)
        if address is not None
    ]
    public = [(address, node) for address, node in candidates if not any(address in network for network in _PRIVATE)]
    chosen: dict[tuple[str, int], str] = {}
    for address, node in public or candidates:
        chosen.setdefault((node, address.version), str(address))
    return {address: node for (node, _), address in chosen.items()}


def normalize_address(text: str) -> str:
    """Return an address as `choose_addresses` writes it: name servers abbreviate IPv6 addresses in other ways."""
    return str(_parse_address(text) or text)


def normalize_value(kind: str, text: str) -> str:
    """Return a record's value in one notation for all name servers and providers."""
    if kind == "TXT":
        return text.strip('"')
    return text.lower().rstrip(".") if kind == "CNAME" else normalize_address(text)


def format_host_record(kind: str, value: str) -> str:
    """Return an A, AAAA or CNAME record as DnsHostRecord lists it."""
    return _CNAME + value if kind == "CNAME" else value


def _parse_address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Return None for a host name."""
    try:
        return ipaddress.ip_address(text)
    except ValueError:
        return None


class RecordPlan(msgspec.Struct, frozen=True, kw_only=True):
    """How to change the records of a host. Additions come first, so that the host is never without records."""

    add: tuple[str, ...] = ()
    remove: tuple[str, ...] = ()
    others: tuple[str, ...] = ()  # records that zlayer did not write; if there are any, nothing is changed


def wildcards_above(host: str, domain: str) -> list[str]:
    """Return the wildcard names of a zone that may answer for a host without records, the nearest first."""
    labels = host.removesuffix(domain).split(".")[:-1]
    names = (".".join(("*", *labels[start:], domain)) for start in range(1, len(labels) + 1))
    return [name for name in names if name != host]


def plan_records(
    wanted: Collection[str], found: Collection[str], written: Collection[str], inherited: Collection[str] = ()
) -> RecordPlan:
    """Compare the addresses that a host should have, those that it has, and those that zlayer has written.

    `inherited`: the records of others at a wildcard above the host. The host's first records would hide them.
    """
    others = set(found) - set(written) if found or written else set(inherited) - set(wanted)
    if others or not wanted:
        return RecordPlan(others=tuple(sorted(others)))
    return RecordPlan(add=tuple(sorted(set(wanted) - set(found))), remove=tuple(sorted(set(found) - set(wanted))))


def list_changes(host: str, plan: RecordPlan) -> list[RecordChange]:
    """Return the changes that carry out a plan."""
    return [
        *(RecordChange(action="add", name=host, kind=_kind_of(text), value=text) for text in plan.add),
        *(
            RecordChange(action="remove", name=host, kind=_kind_of(text), value=text.removeprefix(_CNAME))
            for text in plan.remove
        ),
    ]


def _kind_of(text: str) -> RecordKind:
    return "CNAME" if text.startswith(_CNAME) else "AAAA" if ":" in text else "A"


def explain_missed_change(change: RecordChange, records: Collection[tuple[str, str]]) -> str:
    """Return how the records of the change's name, as kinds and values, contradict the change; empty: it was made."""
    if ((change.kind, change.value) in records) == (change.action == "add"):
        return ""
    if change.action == "remove":
        return f"{change.name} still has the record {change.kind} {change.value} after its removal"
    if target := next((value for kind, value in records if kind == "CNAME"), ""):
        return f"{change.name} is a CNAME of {target}, so it cannot have the record {change.kind} {change.value}"
    return f"{change.name} does not have the record {change.kind} {change.value} after it was added"
