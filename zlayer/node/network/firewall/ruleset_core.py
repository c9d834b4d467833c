"""The nftables table of one instance: its sets and their elements, the text of changes, and parsing nft's listing.
Pure. `chains_core.py` has the rules.

Named counters show why packets were dropped. The name of an empty chain contains a digest of the rules, so that a table
of another version, or a damaged one, is detected and replaced. A comment would not work: nft before 1.0.6 omits
comments from its JSON output.
"""

import functools
import hashlib
from collections.abc import Iterable
from ipaddress import IPv4Address, ip_address
from socket import IPPROTO_TCP, IPPROTO_UDP

import msgspec

from zlayer.errors import InvalidError, NetworkError
from zlayer.model.network import Attachment, Policy, PolicyContainer, PolicyService, PrivatePort
from zlayer.node.network.firewall.chains_core import (
    ALLOW_DNS,
    REFUSED_LINKS,
    Modules,
    build_chains,
    direct_rule,
    every_port_rules,
    match_metadata,
)
from zlayer.node.network.layout import Layout

_ALL_ADDRESSES = ("0.0.0.0", "::")  # noqa: S104

Element = tuple[tuple[str, ...], int | None]  # key, and the value in a map
Elements = dict[str, frozenset[Element]]  # by set name

_SETS = {
    "local4": "set local4 { type ifname . ipv4_addr; }",
    "local6": "set local6 { type ifname . ipv6_addr; }",
    "first4": "map first4 { type ipv4_addr : mark; }",
    "first6": "map first6 { type ipv6_addr : mark; }",
    "second4": "map second4 { type ipv4_addr : mark; }",
    "second6": "map second6 { type ipv6_addr : mark; }",
    "member4": "set member4 { type ipv4_addr . mark; }",
    "member6": "set member6 { type ipv6_addr . mark; }",
    "endpoint4": "set endpoint4 { type ipv4_addr . inet_proto . inet_service; }",
    "endpoint6": "set endpoint6 { type ipv6_addr . inet_proto . inet_service; }",
    "cluster4": "set cluster4 { type ipv4_addr . inet_proto . inet_service; }",  # reachable by every container
    "cluster6": "set cluster6 { type ipv6_addr . inet_proto . inet_service; }",
    "public4": "set public4 { type inet_proto . inet_service; }",  # bound by the data plane on all addresses
    "public6": "set public6 { type inet_proto . inet_service; }",
    "bound4": "set bound4 { type ipv4_addr . inet_proto . inet_service; }",  # bound by the data plane on one address
    "bound6": "set bound6 { type ipv6_addr . inet_proto . inet_service; }",
    "front4": "set front4 { type ipv4_addr; }",  # addresses of routers in front of the node
    "front6": "set front6 { type ipv6_addr; }",
    "machine4": "map machine4 { type ipv4_addr . inet_service : inet_service; }",  # → port of the data plane
    "offline4": "set offline4 { type ipv4_addr; }",  # containers that may only answer the node
    "offline6": "set offline6 { type ipv6_addr; }",
    "enclosed4": "set enclosed4 { type ipv4_addr; }",  # containers that reach only their networks
    "enclosed6": "set enclosed6 { type ipv6_addr; }",
    "closed4": "set closed4 { type ipv4_addr . mark; }",  # a destination, and a service's network that it refuses
    "closed6": "set closed6 { type ipv6_addr . mark; }",
    "every4": "set every4 { type ipv4_addr . ipv4_addr; }",  # a service, and a replica to which its other ports lead
    "preview4": "set preview4 { type ipv4_addr; }",  # containers for which `cluster` and `open` do not count
    "preview6": "set preview6 { type ipv6_addr; }",
    "private4": "map private4 { type ipv4_addr . inet_proto . inet_service : inet_service; }",  # → the same
    "private6": "map private6 { type ipv6_addr . inet_proto . inet_service : inet_service; }",
    "direct4": "set direct4 { type ipv4_addr . inet_service . ipv4_addr; }",  # endpoint, and its only replica
    "own4": "set own4 { type ipv4_addr . ipv4_addr; }",  # such a replica, and its service's address
    "open4": "set open4 { type ipv4_addr . inet_service; }",  # such replicas that every container may reach
    "served4": "set served4 { type ipv4_addr . inet_service; }",  # such replicas on this node
    "published4": "set published4 { type ipv4_addr . inet_proto . inet_service; }",
    "proxy_user": "set proxy_user { type uid; }",
    "bridges": "set bridges { type ifname; }",  # named br-…, but not Docker's
    "bridges_of_docker": "set bridges_of_docker { type ifname; }",  # as Docker's rules name them
    "unlisted4": "set unlisted4 { type ipv4_addr; }",  # services whose endpoints are missing in the policy
    "unlisted6": "set unlisted6 { type ipv6_addr; }",
    "metadata_allowed": "set metadata_allowed { type ifname; }",
}
_REFUSED_SET = f"set {REFUSED_LINKS} {{ type ifname; flags dynamic, timeout; timeout 1h; size 4096; }}"
# Before Linux 6.12, levels count from the machine's root group, which a server that is a container cannot see.
_BUILD_LEVELS = range(1, 9)
_COUNTERS = (
    "spoofed",
    "to_node_refused",
    "to_container_refused",
    "to_overlay_refused",
    "from_outside_refused",
    "no_endpoint_refused",
    "offline_refused",
    "enclosed_refused",
)
_DIGEST_CHAIN = "rules_"
_CACHE_SIZE = 16384  # consecutive policies mostly contain the same services
MODULES: Modules = frozenset({"nft_socket", "nft_fib_inet"})
# Combinations of modules that kernels have, in the order in which they are tried. WSL lacks nft_socket: there,
# connections to an endpoint that is declared but not bound yet reach a program that listens on all addresses.
KERNELS = (MODULES, MODULES - {"nft_socket"}, MODULES - {"nft_fib_inet"}, Modules())
# Numbers, here and in the listing: nft knows protocol names only where /etc/protocols exists (Debian's netbase).
_PROTOCOLS = {"tcp": str(IPPROTO_TCP), "udp": str(IPPROTO_UDP)}


class TableState(msgspec.Struct, frozen=True):
    """The table's content according to `nft -jn list table`."""

    digest: str
    rules: dict[str, int]  # chain → number of rules
    elements: Elements


class MachineFacts(msgspec.Struct, frozen=True):
    """What the rules need to know about the machine."""

    proxy_user: int | None = None  # ID of the user that the data plane's worker runs as
    bridges: tuple[str, ...] = ()  # links whose names start like those of Docker's networks, but that are none
    docker_bridges: tuple[str, ...] = ()  # links that Docker's rules name


def check_policy(policy: Policy) -> None:
    """Raise InvalidError for a container in more than two networks."""
    for container in policy.containers:
        if len(container.networks) > 2:
            raise InvalidError(
                f"container {container.id} is in {len(container.networks)} networks",
                why="a container can only be in its service's and its deployment's network",
            )


def compute_elements(
    layout: Layout, attachments: Iterable[Attachment], policy: Policy, facts: MachineFacts = MachineFacts()
) -> Elements:
    """Return all set elements for these containers under this policy. Raises InvalidError as `check_policy` does.

    A policy entry with an address of this node counts only while its container holds the address: an outdated policy
    must not open anything for the next owner.
    """
    check_policy(policy)
    elements_by_set: dict[str, set[Element]] = {name: set() for name in _SETS}
    holders: dict[str, str] = {}
    for attachment in attachments:
        holders[attachment.address4] = attachment.id
        elements_by_set["local4"].add(((attachment.host_link, attachment.address4), None))
        elements_by_set["local6"].add(((attachment.host_link, attachment.address6), None))
    numbers = _network_numbers(policy)
    for container in policy.containers:
        is_held = holders.get(container.address4) == container.id
        if not is_held and IPv4Address(container.address4) in layout.container4:
            continue
        if container.is_offline:
            elements_by_set["offline4"].add(((container.address4,), None))
            elements_by_set["offline6"].add(((container.address6,), None))
        if container.is_enclosed:
            elements_by_set["enclosed4"].add(((container.address4,), None))
            elements_by_set["enclosed6"].add(((container.address6,), None))
        if container.reaches_metadata and is_held:
            elements_by_set["metadata_allowed"].add(((layout.host_link(container.id),), None))
        _add_closed(elements_by_set, container, numbers)
        if container.is_preview or container.is_enclosed:
            elements_by_set["preview4"].add(((container.address4,), None))
            elements_by_set["preview6"].add(((container.address6,), None))
        for number in container.direct_ports:
            elements_by_set["served4"].add(((container.address4, str(number)), None))
        for place, network in zip(("first", "second"), sorted(set(container.networks)), strict=False):
            elements_by_set[f"{place}4"].add(((container.address4,), numbers[network]))
            elements_by_set[f"{place}6"].add(((container.address6,), numbers[network]))
        members = _members(container.address4, container.address6, [numbers[network] for network in container.networks])
        for name, element in members:
            elements_by_set[name].add(element)
    for service in policy.services:
        for name, element in _service_elements(service, tuple(numbers[network] for network in service.networks)):
            elements_by_set[name].add(element)
        _add_closed(elements_by_set, service, numbers)
        for replica4 in service.replicas4:
            if replica4 in holders or IPv4Address(replica4) not in layout.container4:
                elements_by_set["every4"].add(((service.address4, replica4), None))
    for public in policy.public or ():
        address, port = _canonical(public.address), (_PROTOCOLS[public.protocol], str(public.port))
        name, key = ("public", port) if address in _ALL_ADDRESSES else ("bound", (address, *port))
        if "%" not in address:  # link-local addresses with a zone cannot be in a set
            elements_by_set[f"{name}{6 if ':' in address else 4}"].add((key, None))
    for machine in policy.machine:
        elements_by_set["machine4"].add(((machine.container4, str(machine.port)), machine.listen))
    for address in map(_canonical, policy.fronts or ()):
        elements_by_set["front6" if ":" in address else "front4"].add(((address,), None))
    _add_translations(elements_by_set, layout, holders, policy)
    elements_by_set["bridges"] = {((name,), None) for name in facts.bridges}
    elements_by_set["bridges_of_docker"] = {((name,), None) for name in facts.docker_bridges}
    if facts.proxy_user is not None:
        elements_by_set["proxy_user"].add(((str(facts.proxy_user),), None))
    return {name: frozenset(set_elements) for name, set_elements in elements_by_set.items()}


def complete_policy(policy: Policy, previous: Policy) -> Policy:
    """Return the policy, with the parts of the previous one that the new one does not know.

    A control process that has just started has not asked the data plane yet, and has no orders until a server answers.
    """
    if policy.is_partial:
        containers = {item.address4: item for item in (*previous.containers, *policy.containers)}
        services = {item.address4: item for item in (*previous.services, *policy.services)}
        policy = msgspec.structs.replace(
            policy,
            containers=tuple(sorted(containers.values(), key=lambda item: item.id)),
            services=tuple(services.values()),
            is_partial=False,
        )
    unknown = [name for name in ("public", "fronts", "private", "direct", "published") if getattr(policy, name) is None]
    return msgspec.structs.replace(policy, **{name: getattr(previous, name) for name in unknown})


def render_change(before: Elements, after: Elements, layout: Layout) -> str:
    """Return nft commands that change the elements from `before` to `after` in one transaction; empty: no
    difference.
    """
    lines = []
    for verb, left, right in (("delete", before, after), ("add", after, before)):
        for name in _SETS:
            differing = left.get(name, frozenset()) - right.get(name, frozenset())
            if differing:
                shown = ", ".join(
                    _text(name, element, with_value=verb == "add") for element in sorted(differing, key=_order)
                )
                lines.append(f"{verb} element inet {layout.table} {name} {{ {shown} }}\n")
    if (paths := after.get("direct4", frozenset())) != before.get("direct4", frozenset()):
        lines.append(f"flush chain inet {layout.table} direct\n")
        lines.append(f"add rule inet {layout.table} direct {direct_rule(sorted(key for key, _ in paths))}\n")
    if (paths := after.get("every4", frozenset())) != before.get("every4", frozenset()):
        rules = every_port_rules(sorted(key for key, _ in paths))
        lines.append(f"flush chain inet {layout.table} every_port\n")
        lines += [f"add rule inet {layout.table} every_port {rule}\n" for rule in rules]
    return "".join(lines)


def render_table(elements_by_set: Elements, layout: Layout, modules: Modules = MODULES) -> str:
    """Return nft commands that create or replace the table in one transaction. `modules`: those that the kernel has."""
    table = layout.table
    head = f"table inet {table}\ndelete table inet {table}\n"  # the first line lets the second succeed without a table
    return head + _body(layout, compute_digest(layout, modules), modules) + render_change({}, elements_by_set, layout)


def render_removal(layout: Layout) -> str:
    """Return nft commands that remove the tables. They also succeed when there are none."""
    return f"table inet {layout.table}\ndelete table inet {layout.table}\n{render_build_removal(layout)}"


def render_build_removal(layout: Layout) -> str:
    """Return nft commands that remove the table of a build, if there is one."""
    return f"table inet {layout.table}_build\ndelete table inet {layout.table}_build\n"


def render_build_table(layout: Layout, group: str) -> str:
    """Return nft commands for a table that keeps a control group from the metadata addresses. `group`: its path."""
    lines = (
        f"table inet {layout.table}_build {{",
        "chain refuse {",
        f"meta l4proto {IPPROTO_TCP} reject with tcp reset",
        "reject",
        "}",
        "chain to_metadata {",
        ALLOW_DNS,
        *(f'socket cgroupv2 level {level} "{group}" goto refuse' for level in _BUILD_LEVELS),
        "}",
        "chain from_node { type filter hook output priority 0; policy accept;",
        *(f"ct direction original {condition} jump to_metadata" for condition in match_metadata(layout)),
        "}",
        "}\n",
    )
    return render_build_removal(layout) + "\n".join(lines)


def compute_digest(layout: Layout, modules: Modules = MODULES) -> str:
    """Return a digest of the rules that this version writes for this layout."""
    return hashlib.sha256(_body(layout, "", modules).encode()).hexdigest()[:16]


def is_intact(table: TableState, layout: Layout) -> bool:
    """Whether the rules equal those that `render_table` writes for any kernel. Elements are compared separately."""
    every_port = len(every_port_rules([key for key, _ in table.elements.get("every4", ())]))
    return any(
        table.digest == compute_digest(layout, modules)
        and table.rules
        == {name: len(rules) for name, (_, rules) in build_chains(layout, modules).items()} | {"every_port": every_port}
        for modules in KERNELS
    )


def read_listing(listing: bytes) -> TableState:
    """Parse the output of `nft -jn list table inet NAME`. Raises NetworkError for unexpected output."""
    try:
        entries = msgspec.json.decode(listing)["nftables"]
        rules_digest = ""
        rules: dict[str, int] = {}
        elements_by_set: Elements = {name: frozenset() for name in _SETS}
        for entry in entries:
            if "chain" in entry and entry["chain"]["name"].startswith(_DIGEST_CHAIN):
                rules_digest = entry["chain"]["name"].removeprefix(_DIGEST_CHAIN)
            elif "chain" in entry:
                rules.setdefault(entry["chain"]["name"], 0)
            elif "rule" in entry:
                chain = entry["rule"]["chain"]
                rules[chain] = rules.get(chain, 0) + 1
            elif "set" in entry or "map" in entry:
                body = entry.get("set") or entry["map"]
                if body["name"] != REFUSED_LINKS:
                    elements = (_element_of(raw, "map" in entry) for raw in body.get("elem", ()))
                    elements_by_set[body["name"]] = frozenset(elements)
    except (msgspec.DecodeError, KeyError, TypeError, ValueError) as exc:
        raise NetworkError(
            "cannot read nft's listing", why=str(exc), fix="check the output of `nft -j list ruleset`"
        ) from exc
    return TableState(rules_digest, rules, elements_by_set)


def _body(layout: Layout, stamp: str, modules: Modules) -> str:
    lines = [f"table inet {layout.table} {{", f"chain {_DIGEST_CHAIN}{stamp} {{ }}"]
    lines += [f"counter {name} {{ }}" for name in _COUNTERS]
    lines += [*_SETS.values(), _REFUSED_SET]
    chains = build_chains(layout, modules)
    # A chain must exist before a rule jumps to it.
    lines += [f"chain {name} {{ {header}\n}}" for name, (header, _) in chains.items()]
    for name, (_, rules) in chains.items():
        lines.append(f"chain {name} {{")
        lines += rules
        lines.append("}")
    lines.append("}\n")
    return "\n".join(lines)


def _add_closed(
    elements_by_set: dict[str, set[Element]], target: PolicyContainer | PolicyService, numbers: dict[str, int]
) -> None:
    for number in (numbers[network] for network in target.closed_to if network in numbers):
        elements_by_set["closed4"].add(((target.address4, str(number)), None))
        elements_by_set["closed6"].add(((target.address6, str(number)), None))


def _add_translations(
    elements_by_set: dict[str, set[Element]], layout: Layout, holders: dict[str, str], policy: Policy
) -> None:
    """Add the elements for private ports, direct paths and published ports. The endpoints' are there already."""
    for private in policy.private or ():
        version, key, translated = _private_keys(private)
        elements_by_set[f"private{version}"].add((key, private.listen))
        if (key, None) in elements_by_set[f"cluster{version}"]:  # checked after the translation
            elements_by_set[f"cluster{version}"].add((translated, None))
    for path in policy.direct or ():
        if holders.get(path.replica4) != path.container and IPv4Address(path.replica4) in layout.container4:
            continue
        elements_by_set["direct4"].add(((path.address4, str(path.port), path.replica4), None))
        elements_by_set["own4"].add(((path.replica4, path.address4), None))
        if ((path.address4, _PROTOCOLS["tcp"], str(path.port)), None) in elements_by_set["cluster4"]:
            elements_by_set["open4"].add(((path.replica4, str(path.port)), None))
    for published in policy.published or ():
        elements_by_set["published4"].add(
            ((published.address4, _PROTOCOLS[published.protocol], str(published.port)), None)
        )


@functools.lru_cache(maxsize=2 * _CACHE_SIZE)
def _private_keys(private: PrivatePort) -> tuple[int, tuple[str, ...], tuple[str, ...]]:
    """Return the IP version, and address, protocol and port before and after the translation."""
    place = _canonical(private.address), _PROTOCOLS[private.protocol]
    return 6 if ":" in private.address else 4, (*place, str(private.port)), (*place, str(private.listen))


def _network_numbers(policy: Policy) -> dict[str, int]:
    """Return a number from 1 to 2**31 for each network name, derived from its hash: adding a network changes no other
    number.
    """
    names = {name for container in policy.containers for name in container.networks}
    names |= {name for service in policy.services for name in service.networks}
    numbers: dict[str, int] = {}
    used: set[int] = set()
    for name in sorted(names):
        number = _hash_network(name)
        while number == 0 or number in used:
            number = (number + 1) & 0x7FFFFFFF
        numbers[name] = number
        used.add(number)
    return numbers


@functools.lru_cache(maxsize=2 * _CACHE_SIZE)
def _hash_network(name: str) -> int:
    return int.from_bytes(hashlib.sha256(name.encode()).digest()[:4], "big") >> 1


def _members(address4: str, address6: str, networks: Iterable[int]) -> tuple[tuple[str, Element], ...]:
    """Return the elements that admit the networks with these numbers, with the names of their sets."""
    return tuple(
        (name, ((address, str(network)), None))
        for network in networks
        for name, address in (("member4", address4), ("member6", address6))
    )


@functools.lru_cache(maxsize=_CACHE_SIZE)
def _service_elements(service: PolicyService, networks: tuple[int, ...]) -> tuple[tuple[str, Element], ...]:
    """Return the elements for a service's virtual addresses, with the names of their sets. `networks`: the numbers of
    its networks."""
    elements = list(_members(service.address4, service.address6, networks))
    for address, version in ((service.address4, 4), (service.address6, 6)):
        if not address:
            continue
        if service.endpoints is None:
            elements.append((f"unlisted{version}", ((address,), None)))
        for endpoint in service.endpoints or ():
            element = ((address, _PROTOCOLS[endpoint.protocol], str(endpoint.port)), None)
            elements.append((f"endpoint{version}", element))
            if endpoint.for_cluster:
                elements.append((f"cluster{version}", element))
    return tuple(elements)


def _order(element: Element) -> tuple[str, ...]:
    return element[0]


def _text(name: str, element: Element, *, with_value: bool) -> str:
    key, value = element
    key_text = " . ".join((f'"{key[0]}"', *key[1:]) if name.startswith(("local", "bridges", "metadata")) else key)
    if not with_value or value is None:
        return key_text
    return f"{key_text} : {value:#x}"


def _element_of(raw: object, is_map: bool) -> Element:
    value: int | None = None
    if is_map:
        if not isinstance(raw, list) or len(raw) != 2 or not isinstance(raw[1], int):
            raise ValueError(f"unexpected map element {raw!r}")
        raw, value = raw
    if isinstance(raw, dict) and "elem" in raw:
        raw = raw["elem"]["val"]
    parts = raw["concat"] if isinstance(raw, dict) else [raw]
    return tuple(_canonical(str(part)) for part in parts), value


def _canonical(part: str) -> str:
    try:
        return str(ip_address(part)) if ":" in part or "." in part else part
    except ValueError:
        return part
