"""The nftables table of one instance: its rules, its set elements, the text of changes, and parsing nft's listing.
Pure.

The number of rules does not grow with the containers: sets store who may reach whom. A packet's source address is
mapped to its network (a number in the packet's mark, reset to 0 on acceptance), and `destination . network` must be in
the set of members. That takes one element per container and network instead of one per pair of containers. A container
is in at most two networks, its service's and its deployment's, hence the two maps `first` and `second`.

A service's virtual address accepts connections only at its endpoints (`endpoint`). Otherwise the kernel would deliver
packets for other ports to programs that listen on all addresses: another service's public endpoint, or a program of the
machine.

Containers reach the node's own addresses only on ports that the data plane has bound (`public`, `bound`). IPv4 and IPv6
have separate sets: a program that uses a port of only one family stays unreachable. The address of a router in front of
the node (`front`) leads to the last address of the service range, which no service gets.

A container reaches programs of the machine at the address of the DNS service, on the ports that its service names and
the node allows. `machine4` leads them to the data plane's ports.

Named counters show why packets were dropped. The name of an empty chain contains a digest of the rules, so that a table
of another version, or a damaged one, is detected and replaced. A comment would not work: nft before 1.0.6 omits
comments from its JSON output.
"""

import functools
import hashlib
from collections.abc import Iterable
from ipaddress import IPv4Address, ip_address
from socket import IPPROTO_ICMP, IPPROTO_ICMPV6, IPPROTO_TCP, IPPROTO_UDP

import msgspec

from zlayer.errors import InvalidError, NetworkError
from zlayer.model.network import FIRST_MACHINE_PORT, Attachment, Policy, PolicyService
from zlayer.network.layout import Layout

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
    "unlisted4": "set unlisted4 { type ipv4_addr; }",  # services whose endpoints are missing in the policy
    "unlisted6": "set unlisted6 { type ipv6_addr; }",
}
_COUNTERS = (
    "spoofed",
    "to_node_refused",
    "to_container_refused",
    "to_overlay_refused",
    "from_outside_refused",
    "no_endpoint_refused",
    "offline_refused",
)
_DIGEST_CHAIN = "rules_"
_CACHE_SIZE = 16384  # consecutive policies mostly contain the same services
Modules = frozenset[str]  # kernel modules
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


def check_policy(policy: Policy) -> None:
    """Raise InvalidError for a container in more than two networks."""
    for container in policy.containers:
        if len(container.networks) > 2:
            raise InvalidError(
                f"container {container.id} is in {len(container.networks)} networks",
                why="a container can only be in its service's and its deployment's network",
            )


def compute_elements(layout: Layout, attachments: Iterable[Attachment], policy: Policy) -> Elements:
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
        for place, network in zip(("first", "second"), sorted(set(container.networks)), strict=False):
            elements_by_set[f"{place}4"].add(((container.address4,), numbers[network]))
            elements_by_set[f"{place}6"].add(((container.address6,), numbers[network]))
        members = _members(container.address4, container.address6, [numbers[network] for network in container.networks])
        for name, element in members:
            elements_by_set[name].add(element)
    for service in policy.services:
        for name, element in _service_elements(service, tuple(numbers[network] for network in service.networks)):
            elements_by_set[name].add(element)
    for public in policy.public or ():
        address, port = _canonical(public.address), (_PROTOCOLS[public.protocol], str(public.port))
        name, key = ("public", port) if address in _ALL_ADDRESSES else ("bound", (address, *port))
        if "%" not in address:  # link-local addresses with a zone cannot be in a set
            elements_by_set[f"{name}{6 if ':' in address else 4}"].add((key, None))
    for machine in policy.machine:
        elements_by_set["machine4"].add(((machine.container4, str(machine.port)), machine.listen))
    for address in map(_canonical, policy.fronts or ()):
        elements_by_set["front6" if ":" in address else "front4"].add(((address,), None))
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
    return msgspec.structs.replace(
        policy,
        public=previous.public if policy.public is None else policy.public,
        fronts=previous.fronts if policy.fronts is None else policy.fronts,
    )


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
    return "".join(lines)


def render_table(elements_by_set: Elements, layout: Layout, modules: Modules = MODULES) -> str:
    """Return nft commands that create or replace the table in one transaction. `modules`: those that the kernel has."""
    table = layout.table
    head = f"table inet {table}\ndelete table inet {table}\n"  # the first line lets the second succeed without a table
    return head + _body(layout, compute_digest(layout, modules), modules) + render_change({}, elements_by_set, layout)


def render_removal(layout: Layout) -> str:
    """Return nft commands that remove the table. They also succeed when there is none."""
    return f"table inet {layout.table}\ndelete table inet {layout.table}\n"


def compute_digest(layout: Layout, modules: Modules = MODULES) -> str:
    """Return a digest of the rules that this version writes for this layout."""
    return hashlib.sha256(_body(layout, "", modules).encode()).hexdigest()[:16]


def is_intact(table: TableState, layout: Layout) -> bool:
    """Whether the rules equal those that `render_table` writes for any kernel. Elements are compared separately."""
    return any(
        table.digest == compute_digest(layout, modules)
        and table.rules == {name: len(rules) for name, (_, rules) in _chains(layout, modules).items()}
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
                elements_by_set[body["name"]] = frozenset(
                    _element_of(raw, "map" in entry) for raw in body.get("elem", ())
                )
    except (msgspec.DecodeError, KeyError, TypeError, ValueError) as exc:
        raise NetworkError(
            "cannot read nft's listing", why=str(exc), fix="check the output of `nft -j list ruleset`"
        ) from exc
    return TableState(rules_digest, rules, elements_by_set)


def _chains(layout: Layout, modules: Modules) -> dict[str, tuple[str, tuple[str, ...]]]:
    ours = f'"{layout.link_prefix}*"'
    elsewhere = f'iifname != "lo" iifname != {ours}'
    established = "ct state established,related accept"
    mesh = _mesh_rules(layout)
    offline = ("ip saddr @offline4 goto offline", "ip6 saddr @offline6 goto offline")
    # Without IPv6 on the machine, the kernel sends an ICMP error while connect(2) still holds the socket. TCP ignores
    # it and retries after a second (tcp_v6_err in net/ipv6/tcp_ipv6.c). A reset ends the connection attempt at once.
    unreachable = f"ip6 daddr != {layout.overlay6} tcp flags & (syn | ack) == syn fib daddr type unreachable"
    no_route = {
        "no_route": (
            "type filter hook prerouting priority 0; policy accept;",
            (f"iifname {ours} {unreachable} reject with tcp reset",),
        )
    }
    fronts = tuple(
        (f"iifname {ours}", f"{ip} daddr @front{v} meta l4proto . th dport @public{v}", ip, service)
        for ip, v, service in (("ip", 4, layout.service4), ("ip6", 6, layout.service6))
    )
    return {
        # before conntrack (priority raw, -300): a forged packet creates no entry there
        "spoofing": (
            "type filter hook prerouting priority -300; policy accept;",
            (
                f'iifname {ours} meta nfproto ipv4 iifname . ip saddr != @local4 counter name "spoofed" drop',
                f"iifname {ours} ip6 saddr :: drop",  # multicast reports of links without an address yet
                f'iifname {ours} meta nfproto ipv6 iifname . ip6 saddr != @local6 counter name "spoofed" drop',
                *mesh.get("spoofing", ()),
            ),
        ),
        "reach": (
            "",
            tuple(
                f"meta mark set {ip} saddr map @{place}{v} {ip} daddr . meta mark @member{v} meta mark set 0x0 accept"
                for place in ("first", "second")
                for ip, v in (("ip", 4), ("ip6", 6))
            ),
        ),
        # Runs before other tables change the destination (-100), as Docker does for each port that it publishes on all
        # local addresses. The first destination counts, and this rule keeps the original one.
        "straight_in": (
            "type nat hook prerouting priority -110; policy accept;",
            (
                f"iifname {ours} ip daddr {layout.service4[0]} meta l4proto {IPPROTO_TCP} "
                f"dnat ip to {layout.service4[0]} : ip saddr . tcp dport map @machine4",
                *(f"{source} {to_front} dnat {ip} to {service[-1]}" for source, to_front, ip, service in fronts),
                *_straight(layout),
            ),
        ),
        "straight_out": ("type nat hook output priority -110; policy accept;", _straight(layout)),
        **(no_route if "nft_fib_inet" in modules else {}),
        # Before the filters of other tables (0, mangle -150): a packet that they drop causes a timeout, while this
        # chain sends an error.
        "to_node": (
            "type filter hook input priority -160; policy accept;",
            (
                *offline,
                f'{elsewhere} ip daddr {layout.service4} counter name "from_outside_refused" drop',
                f'{elsewhere} ip6 daddr {layout.service6} counter name "from_outside_refused" drop',
                *(f"{source} ct original {to_front} accept" for source, to_front, _, _ in fronts),
                f"ip daddr {layout.service4} goto to_service",
                f"ip6 daddr {layout.service6} goto to_service",
                f"iifname {ours} jump container_to_node",
                *mesh.get("to_node", ()),
            ),
        ),
        "to_service": (
            "",
            (
                "ct direction reply accept",  # answers to the node's own requests, whose source is in this range
                "tcp flags & (syn | ack) != syn accept",  # belongs to an accepted connection, or to none
                f"ct status dnat ip daddr {layout.service4[0]} tcp dport >= {FIRST_MACHINE_PORT} accept",
                f"meta l4proto != {{ {IPPROTO_ICMP}, {IPPROTO_ICMPV6} }} jump to_endpoint",
                'iifname "lo" accept',
                "ct state related accept",
                "ip daddr . meta l4proto . th dport @cluster4 accept",
                "ip6 daddr . meta l4proto . th dport @cluster6 accept",
                "jump reach",
                'counter name "to_node_refused" goto refuse',
            ),
        ),
        "to_endpoint": (
            "",
            (
                "ip daddr . meta l4proto . th dport != @endpoint4 ip daddr != @unlisted4 goto no_endpoint",
                "ip6 daddr . meta l4proto . th dport != @endpoint6 ip6 daddr != @unlisted6 goto no_endpoint",
                # The endpoint is not bound yet, or cannot be: only a socket for all addresses would match.
                *(("socket wildcard 1 goto no_endpoint",) if "nft_socket" in modules else ()),
            ),
        ),
        "offline": ("", ("ct direction reply accept", 'counter name "offline_refused" goto refuse')),
        "no_endpoint": ("", ('counter name "no_endpoint_refused" goto refuse',)),
        "refuse": ("", ("meta mark set 0x0", f"meta l4proto {IPPROTO_TCP} reject with tcp reset", "reject")),
        "container_to_node": (
            "",
            (
                established,
                "meta nfproto ipv4 meta l4proto . th dport @public4 accept",
                "meta nfproto ipv6 meta l4proto . th dport @public6 accept",
                "ip daddr . meta l4proto . th dport @bound4 accept",
                "ip6 daddr . meta l4proto . th dport @bound6 accept",
                'counter name "to_node_refused" drop',
            ),
        ),
        "through": (
            "type filter hook forward priority 0; policy accept;",
            (
                *offline,
                *mesh.get("sizes", ()),
                f"iifname {ours} jump container_to_any",
                *mesh.get("through", ()),
                f"oifname {ours} jump any_to_container",
                f"ip daddr {layout.container4} jump any_to_container",  # also for unassigned addresses
                f"ip6 daddr {layout.container6} jump any_to_container",
            ),
        ),
        "container_to_any": (
            "",
            (
                established,
                f"oifname {ours} jump container_to_container",
                *mesh.get("container_to_any", ()),
                f'ip daddr {layout.overlay4} counter name "to_overlay_refused" drop',
                f'ip6 daddr {layout.overlay6} counter name "to_overlay_refused" drop',
                "tcp flags syn tcp option maxseg size set rt mtu",  # for routes with an MTU below the link's
                "accept",
            ),
        ),
        "container_to_container": ("", ("jump reach", 'counter name "to_container_refused" drop')),
        "any_to_container": ("", (established, 'counter name "from_outside_refused" drop')),
        "egress": (
            "type nat hook postrouting priority 100; policy accept;",
            (
                f"iifname {ours} oifname != {ours} ip daddr != {layout.overlay4} masquerade",
                f"iifname {ours} oifname != {ours} ip6 daddr != {layout.overlay6} masquerade",
            ),
        ),
        **({"from_node": ("type filter hook output priority 0; policy accept;", mesh["from_node"])} if mesh else {}),
    }


def _mesh_rules(layout: Layout) -> dict[str, tuple[str, ...]]:
    """Return additional rules for the link to other nodes, by chain; none if there is no such link.

    WireGuard accepts only source addresses in the sending node's subnet. The first address there is the node's own,
    used by its proxy; all others belong to containers and are checked by the same sets as local ones.
    """
    if not layout.mesh_link:
        return {}
    mesh = f'"{layout.mesh_link}"'
    nodes = ("ip saddr & 0.0.0.255 == 0.0.0.1", "ip6 saddr & ::ffff:ffff:ffff:ffff == ::1")
    own = ((4, "ip", layout.overlay4, layout.container4), (6, "ip6", layout.overlay6, layout.container6))
    refused = 'counter name "from_outside_refused" drop'
    return {
        "spoofing": tuple(
            f'iifname {mesh} meta nfproto ipv{v} {ip} saddr {source} counter name "spoofed" drop'
            for v, ip, overlay, container in own
            for source in (f"!= {overlay}", str(container))
        ),
        "to_node": (
            f"iifname {mesh} ct state established,related accept",
            *(f"iifname {mesh} {node} accept" for node in nodes),
            f'iifname {mesh} counter name "to_node_refused" drop',
        ),
        # A container's link has a greater MTU than the mesh: TCP connections agree on smaller segments from the start.
        "sizes": (f"oifname {mesh} tcp flags syn tcp option maxseg size set rt mtu",),
        "through": (
            f"oifname {mesh} {refused}",  # forwarded from outside: containers' packets were checked before
            f"iifname {mesh} ct state established,related accept",
            f'iifname {mesh} oifname != "{layout.link_prefix}*" {refused}',  # the mesh leads only to containers
            *(f"iifname {mesh} {node} accept" for node in nodes),
            f"iifname {mesh} jump container_to_container",
        ),
        "container_to_any": (f"oifname {mesh} jump container_to_container",),
        # While the link is missing, the default route would send packets for other nodes unencrypted.
        "from_node": tuple(
            f'oifname != "lo" oifname != "{layout.link_prefix}*" oifname != {mesh} {ip} daddr {overlay} goto refuse'
            for _, ip, overlay, _ in own
        ),
    }


def _straight(layout: Layout) -> tuple[str, ...]:
    return (f"ip daddr {layout.service4} dnat ip to ip daddr", f"ip6 daddr {layout.service6} dnat ip6 to ip6 daddr")


def _body(layout: Layout, stamp: str, modules: Modules) -> str:
    lines = [f"table inet {layout.table} {{", f"chain {_DIGEST_CHAIN}{stamp} {{ }}"]
    lines += [f"counter {name} {{ }}" for name in _COUNTERS]
    lines += list(_SETS.values())
    chains = _chains(layout, modules)
    # A chain must exist before a rule jumps to it.
    lines += [f"chain {name} {{ {header}\n}}" for name, (header, _) in chains.items()]
    for name, (_, rules) in chains.items():
        lines.append(f"chain {name} {{")
        lines += rules
        lines.append("}")
    lines.append("}\n")
    return "\n".join(lines)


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


def _order(element: Element) -> tuple[tuple[str, ...], int]:
    return element[0], element[1] or 0


def _text(name: str, element: Element, *, with_value: bool) -> str:
    key, value = element
    key_text = f'"{key[0]}" . {key[1]}' if name.startswith("local") else " . ".join(key)
    return f"{key_text} : {value:#x}" if with_value and value is not None else key_text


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
