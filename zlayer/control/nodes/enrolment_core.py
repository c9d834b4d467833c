"""Decides whether a machine may become a node, and with which record. Pure.

Each refusal says what to do next. A machine that was refused may try again with the same token.
"""

import re
from collections.abc import Collection, Sequence
from ipaddress import ip_network

import msgspec

from zlayer.base.host_routes import HostRoute, find_conflicts
from zlayer.base.units import format_elapsed
from zlayer.errors import InvalidError, JoinRefusedError
from zlayer.model.cluster import ClusterIdentity, ClusterSettings, JoinRequest, TokenRecord
from zlayer.model.editions import FIRST_EDITION, EditionRecord, find_edition_conflict
from zlayer.model.ids import NodeId
from zlayer.model.node import NodeRecord
from zlayer.security.keys import JoinToken

MAX_CLOCK_DIFFERENCE_S = 30.0  # deadlines in records are compared with the clocks of other machines
_NAME = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9._-]{0,61}[A-Za-z0-9])?", re.ASCII)
_VERSION = re.compile(r"(\d+)\.(\d+)")
_ASK_FOR_ANOTHER = "create a new token on a server: zlayer token create"


class ClusterView(msgspec.Struct, frozen=True, kw_only=True):
    """The state of the cluster when a machine asks to join, at one revision of the store."""

    cluster: ClusterIdentity
    nodes: Sequence[NodeRecord]
    subnet_numbers: Sequence[int]  # subnets that nodes may have, lowest first
    token: TokenRecord | None  # None: the token was removed
    now: float
    version: str  # version of this server
    edition: EditionRecord = FIRST_EDITION  # the cluster's edition
    reporting: Collection[str] = ()  # the IDs of the nodes that report


def check_token(claims: JoinToken, state: ClusterView, machine_key: str) -> NodeRecord | None:
    """Return the node that this machine has become with the token already; None: the token is unused.

    Raises JoinRefusedError.
    """
    if claims.cluster != state.cluster.id:
        raise JoinRefusedError(
            "the join token belongs to another cluster",
            why=f"it is for cluster {claims.cluster[:8]}, this is {state.cluster.id[:8]}",
            fix=_ASK_FOR_ANOTHER,
        )
    if state.token is None and claims.expires_at > state.now:
        raise JoinRefusedError("the join token was revoked", fix=_ASK_FOR_ANOTHER)
    if state.token is not None and state.token.used_by is not None:
        node = next((other for other in state.nodes if other.id == state.token.used_by), None)
        if state.token.used_key == machine_key and node is not None:
            return node
        user = f"{node.name} joined with it" if node is not None else "the node that joined with it was removed"
        raise JoinRefusedError(
            "the join token was already used", why=f"a token admits one machine, and {user}", fix=_ASK_FOR_ANOTHER
        )
    if claims.expires_at <= state.now:
        raise JoinRefusedError(
            "the join token has expired",
            why=f"{format_elapsed(state.now - claims.expires_at)} ago",
            fix=_ASK_FOR_ANOTHER,
        )
    return None


def check_role(request: JoinRequest, token: TokenRecord) -> None:
    """Raise JoinRefusedError when the token does not allow the requested role."""
    if request.is_server and not token.is_server:
        raise JoinRefusedError(
            "the join token is for a worker, not for a server",
            why="a server has access to all secrets of the cluster",
            fix="create one on a server: zlayer token create --server; or join as a worker, without --server",
        )
    if token.is_server and not request.is_server:
        raise JoinRefusedError("the join token is for a server", fix="zlayer join --server TOKEN")


def check_machine(request: JoinRequest, state: ClusterView) -> None:
    """Raise JoinRefusedError when the machine's clock or release does not fit the cluster."""
    ahead_s = request.at - state.now
    if abs(ahead_s) > MAX_CLOCK_DIFFERENCE_S:
        raise JoinRefusedError(
            "the clock of this machine differs from the cluster's",
            why=f"it is {format_elapsed(abs(ahead_s))} {'ahead' if ahead_s > 0 else 'behind'}",
            fix="correct it: timedatectl set-ntp true",
        )
    if _is_too_old(request.version, state.version):
        raise JoinRefusedError(
            f"zlayer {request.version or 'of this machine'} is too old for this cluster",
            why=f"its servers have {state.version}",
            fix=f"install {state.version} here",
        )
    if why := find_edition_conflict(request.editions, state.edition):
        raise JoinRefusedError(
            f"zlayer {request.version} cannot join this cluster",
            why=why,
            fix="to see the releases of all nodes: zlayer node ls, on a server",
        )


def check_routes(request: JoinRequest, settings: ClusterSettings) -> None:
    """Raise JoinRefusedError when the machine already uses the cluster's addresses. Raises InvalidError."""
    try:
        routes = [HostRoute(ip_network(route.prefix), route.link, route.is_in_main_table) for route in request.routes]
    except ValueError as exc:
        raise InvalidError("the join request has an invalid route", why=str(exc)[:200]) from exc
    for prefix in (settings.address_range, settings.ula_prefix):
        if conflicts := find_conflicts(prefix, routes):
            raise JoinRefusedError(
                "the cluster's addresses are in use on this machine",
                why=f"{prefix} overlaps its route {conflicts[0]}",
                fix="remove that route, and repeat the command",
            )


def new_node(request: JoinRequest, state: ClusterView, node: NodeId, service: str = "") -> NodeRecord:
    """Return the record of a new node, with its name and the next free subnet. Raises JoinRefusedError.

    `service`: the only service that it may run, as its token says.
    """
    return NodeRecord(
        id=node,
        name=free_name(request.name, state.nodes, state.reporting),
        version=request.version,
        cpu_millicores=0,  # reported when the node registers
        memory_bytes=0,
        labels=request.labels,
        service=service or request.service,
        role="server" if request.is_server else "worker",
        slice=next_subnet(state.subnet_numbers, {other.slice for other in state.nodes}),
        editions=request.editions,
    )


def rejoined_node(node: NodeRecord, request: JoinRequest) -> NodeRecord:
    """Return the record of a machine that joins again as the node it was: it keeps its name, addresses and data."""
    return msgspec.structs.replace(
        node,
        version=request.version,
        labels={**node.labels, **request.labels},
        role="server" if request.is_server else "worker",
        editions=request.editions,
    )


def free_name(name: str, nodes: Sequence[NodeRecord], reporting: Collection[str] = ()) -> str:
    """Return the name if no other node has it, whatever its case. Raises JoinRefusedError."""
    if not _NAME.fullmatch(name):
        raise JoinRefusedError(
            f"{name[:80]!r} is not a valid node name",
            fix="use up to 63 letters, digits, dots and hyphens, with a letter or digit at both ends: --name NAME",
        )
    taken = {text.lower(): node for node in nodes for text in (node.name, node.id)}
    if name.lower() in taken:
        number = next(count for count in range(2, len(taken) + 3) if f"{name}-{count}".lower() not in taken)
        holder, why, fix = taken[name.lower()], "", f"give this machine another name: --name {name}-{number}"
        if holder.id in reporting:  # such as the machine on which this one's state was restored
            why = f"that node reports from {', '.join(holder.mesh_hosts) or 'its machine'}"
        else:
            fix += f"; or, if it is the same machine, first run `zlayer node rm {name}` on a server"
        raise JoinRefusedError(f"the cluster already has a node {name}", why=why, fix=fix)
    return name


def next_subnet(subnet_numbers: Sequence[int], taken: Collection[int]) -> int:
    """Return the subnet after the highest in use, so that the addresses of a removed node are not soon reused; else the
    lowest free one. Raises JoinRefusedError."""
    free = [number for number in subnet_numbers if number not in taken]
    if not free:
        raise JoinRefusedError(
            "the cluster is full",
            why=f"it has {len(taken)} nodes and no subnet for another",
            fix="remove nodes that will not come back: `zlayer node rm NAME --force` on a server",
        )
    return next((number for number in free if number > max(taken, default=0)), free[0])


def _is_too_old(theirs: str, ours: str) -> bool:
    """Return whether a node is more than one minor version behind: only neighbouring versions can work together."""
    their_version, our_version = _VERSION.match(theirs), _VERSION.match(ours)
    if their_version is None or our_version is None:
        return their_version is None
    (major, minor), (own_major, own_minor) = map(int, their_version.groups()), map(int, our_version.groups())
    return major < own_major or (major == own_major and minor < own_minor - 1)
