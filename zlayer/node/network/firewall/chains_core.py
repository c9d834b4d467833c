"""The chains and rules of an instance's nftables table. Pure. `ruleset_core.py` fills the sets that they use.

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

The data plane never binds a container's port: `private` leads each port of a virtual address to a port from 61000.
Before that, `direct` leads containers to the only replica of a `tcp` endpoint. The client's node checks such a
connection; the replica's node admits it (`served`), since it may not know the client yet. `every_port` leads the
ports without an endpoint to the replicas of a service with `like_docker`; both nodes check those like any connection
between containers.

The data plane marks connections for public clients by their DSCP. If one comes from the client's address, the replica's
answers get a mark by which they return to the data plane (linux/return_route.py). Otherwise the replica sees an address
that nobody trusts.

Only the containers in `metadata_allowed` reach the metadata services of clouds. The links of the others' attempts stay
in `metadata_refused` for an hour. Port 53 is open to all, since the resolvers of Google and Azure have such an address.
"""

from collections.abc import Sequence
from socket import IPPROTO_ICMP, IPPROTO_ICMPV6, IPPROTO_TCP, IPPROTO_UDP

from zlayer.model.network import DOCKER_DNS, FIRST_MACHINE_PORT, PUBLIC_DSCP, UNTRUSTED_ADDRESS
from zlayer.node.network.layout import RETURN_MARK, Layout

Modules = frozenset[str]  # kernel modules
REFUSED_LINKS = "metadata_refused"  # the set that the rules fill
ALLOW_DNS = f"meta l4proto {{ {IPPROTO_TCP}, {IPPROTO_UDP} }} th dport 53 return"


def match_metadata(layout: Layout) -> tuple[str, ...]:
    """Return a condition for the metadata addresses of each family. Another table may have redirected the packet."""
    families = (
        ("ip", [address for address in layout.metadata if ":" not in address]),
        ("ip6", [address for address in layout.metadata if ":" in address]),
    )
    return tuple(f"ct original {ip} daddr {{ {', '.join(addresses)} }}" for ip, addresses in families if addresses)


def direct_rule(paths: Sequence[tuple[str, ...]]) -> str:
    """Return the only rule of the chain `direct`. `paths`: address and port of each endpoint, and its replica's
    address.

    The map has no name: after a downgrade, earlier releases refuse a table with a named map to addresses.
    """
    entries = ", ".join(f"{address} . {port} : {replica}" for address, port, replica in paths)
    return f"dnat ip to ip daddr . tcp dport map {{ {entries} }}" if paths else "return"


def every_port_rules(paths: Sequence[tuple[str, ...]]) -> tuple[str, ...]:
    """Return the rules of the chain `every_port`. `paths`: addresses of services, each with that of a replica.

    A service with several replicas needs its own rule: nft cannot look up an address together with a random number.
    """
    replicas: dict[str, list[str]] = {}
    for address, replica in paths:
        replicas.setdefault(address, []).append(replica)
    single = ", ".join(f"{address} : {own[0]}" for address, own in replicas.items() if len(own) == 1)
    rules = [f"dnat ip to ip daddr map {{ {single} }}" if single else "continue"]
    for address, own in replicas.items():
        if len(own) > 1:
            entries = ", ".join(f"{number} : {replica}" for number, replica in enumerate(own))
            rules.append(f"ip daddr {address} dnat ip to numgen random mod {len(own)} map {{ {entries} }}")
    return tuple(rules)


def build_chains(layout: Layout, modules: Modules) -> dict[str, tuple[str, tuple[str, ...]]]:
    """Return the header and the rules of each chain, for a kernel with these modules."""
    ours = f'"{layout.link_prefix}*"'
    elsewhere = f'iifname != "lo" iifname != {ours}'
    established = "ct state established,related accept"
    admit = "@member{} meta mark set 0x0 accept"
    both = f"meta l4proto {{ {IPPROTO_TCP}, {IPPROTO_UDP} }}"
    enclosed = ("ip saddr @enclosed4 goto enclosed", "ip6 saddr @enclosed6 goto enclosed")
    mesh = _mesh_rules(layout)
    offline = ("ip saddr @offline4 goto offline", "ip6 saddr @offline6 goto offline")
    # Without IPv6 on the machine, the kernel sends an ICMP error while connect(2) still holds the socket. TCP ignores
    # it and retries after a second (tcp_v6_err in net/ipv6/tcp_ipv6.c). A reset ends the connection attempt at once.
    # Without IPv4, the kernel limits the rate of that error, so most attempts would wait for their timeout. nft reports
    # an IPv4 address without a route as `unicast`.
    syn = "tcp flags & (syn | ack) == syn"
    unreachable = (
        f"ip6 daddr != {layout.overlay6} {syn} fib daddr type unreachable",
        f"ip daddr != {layout.overlay4} {syn} fib daddr type unicast fib daddr . mark oif missing",
    )
    no_route = {
        "no_route": (
            "type filter hook prerouting priority 0; policy accept;",
            (
                f"ct mark {RETURN_MARK:#x} iifname {ours} meta mark set {RETURN_MARK:#x}",
                *(f"iifname {ours} {condition} reject with tcp reset" for condition in unreachable),
            ),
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
                f"meta mark set {ip} saddr map @{place}{v} {ip} daddr . meta mark {verdict.format(v)}"
                for place, verdict in (("second", "@closed{} return"), ("first", admit), ("second", admit))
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
                # Not for the replica itself, whose kernel would drop a packet from its own address.
                f"iifname {ours} ip saddr . ip daddr != @own4 jump direct",
                f"iifname {ours} ip daddr {layout.service4} {both} "
                "ip daddr . meta l4proto . th dport != @endpoint4 jump every_port",
                f"iifname {ours} ip daddr {DOCKER_DNS} {both} th dport 53 dnat ip to {layout.service4[0]}",
                *_straight(layout),
            ),
        ),
        "direct": ("", (direct_rule(()),)),
        "every_port": ("", every_port_rules(())),
        "straight_out": (
            "type nat hook output priority -110; policy accept;",
            (
                *(_foreign_sources(ours) if "nft_fib_inet" in modules else ()),
                *_late_answers(layout),
                *_straight(layout),
            ),
        ),
        **(no_route if "nft_fib_inet" in modules else {}),
        # Before the filters of other tables (0, mangle -150): a packet that they drop causes a timeout, while this
        # chain sends an error.
        "to_node": (
            "type filter hook input priority -160; policy accept;",
            (
                *offline,
                f'{elsewhere} ip daddr {layout.service4} counter name "from_outside_refused" drop',
                f'{elsewhere} ip6 daddr {layout.service6} counter name "from_outside_refused" drop',
                *(f"{source} ct original {to_front} goto to_front" for source, to_front, _, _ in fronts),
                f"ip daddr {layout.service4} goto to_service",
                f"ip6 daddr {layout.service6} goto to_service",
                f"iifname {ours} jump container_to_node",
                *mesh.get("to_node", ()),
            ),
        ),
        "to_front": ("", (*enclosed, "accept")),
        "to_service": (
            "",
            (
                "ct direction reply accept",  # answers to the node's own requests, whose source is in this range
                "tcp flags & (syn | ack) != syn accept",  # belongs to an accepted connection, or to none
                f"ct status dnat ip daddr {layout.service4[0]} tcp dport >= {FIRST_MACHINE_PORT} accept",
                f"meta l4proto != {{ {IPPROTO_ICMP}, {IPPROTO_ICMPV6} }} jump to_endpoint",
                'iifname "lo" accept',
                "ct state related accept",
                f"ip saddr @preview4 ip daddr != {layout.service4[0]} goto to_own_service",  # except for DNS
                f"ip6 saddr @preview6 ip6 daddr != {layout.service6[0]} goto to_own_service",
                "ip daddr . meta l4proto . th dport @cluster4 accept",
                "ip6 daddr . meta l4proto . th dport @cluster6 accept",
                "goto to_own_service",
            ),
        ),
        "to_own_service": ("", ("jump reach", 'counter name "to_node_refused" goto refuse')),
        "to_endpoint": (
            "",
            (
                # The endpoint is not bound yet, or cannot be: only a socket for all addresses would match.
                *(("socket wildcard 1 goto no_endpoint",) if "nft_socket" in modules else ()),
                "ct status dnat return",  # to a private port, which cannot be reached by its own number
                "ip daddr . meta l4proto . th dport != @endpoint4 ip daddr != @unlisted4 goto no_endpoint",
                "ip6 daddr . meta l4proto . th dport != @endpoint6 ip6 daddr != @unlisted6 goto no_endpoint",
            ),
        ),
        "offline": ("", ("ct direction reply accept", 'counter name "offline_refused" goto refuse')),
        "enclosed": ("", ('counter name "enclosed_refused" goto refuse',)),
        "no_endpoint": ("", ('counter name "no_endpoint_refused" goto refuse',)),
        "refuse": ("", ("meta mark set 0x0", f"meta l4proto {IPPROTO_TCP} reject with tcp reset", "reject")),
        "container_to_node": (
            "",
            (
                established,
                *enclosed,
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
                *enclosed,
                *(f"{condition} jump to_metadata" for condition in match_metadata(layout)),
                f'ip daddr {layout.overlay4} counter name "to_overlay_refused" drop',
                f'ip6 daddr {layout.overlay6} counter name "to_overlay_refused" drop',
                'oifname "docker*" jump to_docker',
                "oifname @bridges_of_docker jump to_docker",
                'oifname "br-*" oifname != @bridges jump to_docker',
                "tcp flags syn tcp option maxseg size set rt mtu",  # for routes with an MTU below the link's
                "accept",
            ),
        ),
        "to_metadata": (
            "",
            (ALLOW_DNS, "iifname @metadata_allowed return", f"update @{REFUSED_LINKS} {{ iifname }}", "goto refuse"),
        ),
        # Docker's own protection is the policy of its forward chain, which `other_firewalls.py` opens.
        "to_docker": ("", ("ct status dnat return", 'counter name "to_container_refused" drop')),
        "container_to_container": (
            "",
            (
                "ct status dnat ip saddr != @preview4 ip daddr . tcp dport @open4 accept",
                "jump reach",
                f'ct original ip daddr {layout.service4} counter name "to_container_refused" goto refuse',
                'counter name "to_container_refused" drop',
            ),
        ),
        "any_to_container": ("", (established, 'counter name "from_outside_refused" drop')),
        "egress": (
            "type nat hook postrouting priority 100; policy accept;",
            (
                f"oifname {ours} ct mark {RETURN_MARK:#x} snat ip to ip saddr",  # other tables keep the source
                f"oifname {ours} ip dscp {PUBLIC_DSCP} snat ip to {UNTRUSTED_ADDRESS}",
                # a replica that calls its own service would drop a packet from its own address
                f"oifname {ours} ct status dnat iifname . ip daddr @local4 masquerade",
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
            f"iifname {mesh} ip daddr . tcp dport @served4 accept",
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
    """Return the rules for destinations in the service range. One rule per protocol, and a map for the port alone: nft
    0.9.8 knows no other form."""
    rules = []
    for ip, version, services in (("ip", 4, layout.service4), ("ip6", 6, layout.service6)):
        keep = f"dnat {ip} to {ip} daddr"
        port = f"{ip} daddr . meta l4proto . th dport map @private{version}"
        rules += [f"{ip} daddr {services} meta l4proto {kind} {keep} : {port}" for kind in (IPPROTO_TCP, IPPROTO_UDP)]
        rules.append(f"{ip} daddr {services} {keep}")
    return tuple(rules)


def _late_answers(layout: Layout) -> tuple[str, ...]:
    """Return rules that drop a UDP answer from an endpoint's own port whose conntrack entry was deleted, as in the move
    to private ports. The answer would create an entry by which the client's datagrams are never translated."""
    return tuple(
        f"meta l4proto {IPPROTO_UDP} {ip} saddr != {dns} {ip} saddr . meta l4proto . th sport @endpoint{version} drop"
        for ip, version, dns in (("ip", 4, layout.service4[0]), ("ip6", 6, layout.service6[0]))
    )


def _foreign_sources(ours: str) -> tuple[str, ...]:
    """Return the rules for connections from an address that the node does not have. The data plane may make them to
    published ports only. They are in a nat chain, which sees only the first packet of a connection."""
    foreign, refused = "fib saddr type != local", 'counter name "spoofed" drop'
    published = "ip daddr . meta l4proto . th dport @published4"
    return (
        f"oifname {ours} ip dscp {PUBLIC_DSCP} {published} {foreign} ct mark set {RETURN_MARK:#x} accept",
        f"meta skuid @proxy_user ip saddr != 0.0.0.0 {foreign} {refused}",
        f"meta skuid @proxy_user ip6 saddr != fe80::/10 {foreign} {refused}",
    )
