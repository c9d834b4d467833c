"""Records about nodes: properties (`nodes/N`), outages (`outages/N`) and measurements (`stats/N`)."""

from collections.abc import Container, Iterable
from typing import Literal

import msgspec

from zlayer.model.allocation import Allocation
from zlayer.model.cluster_api import NodeRole
from zlayer.model.deployment import Placement, Service
from zlayer.model.edge.cache import AskedPurge
from zlayer.model.edge.results import FailingEndpoint, FailingPath, HungReplica, TurnedAway
from zlayer.model.edge.routing import LeftOut
from zlayer.model.edge.traffic import Traffic
from zlayer.model.editions import Editions
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.machine import MachineUsage

ARRIVING = "it has just started, and does not reach all other nodes yet"
ARCHITECTURE_LABEL = "zlayer.arch"  # set by the node: its processor as named in image indexes, for example arm64


class NodeRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`nodes/N`: written by the node at its start. Only operators set `is_drained`, which a restart keeps."""

    id: NodeId
    name: str
    version: str
    cpu_millicores: int
    memory_bytes: int
    boot_id: str = ""
    labels: dict[str, str] = {}
    public_addresses: tuple[str, ...] = ()
    started_at: float = 0.0
    is_drained: bool = False  # the node accepts no replicas, and stops those that it has
    role: NodeRole = "server"
    slice: int = 1  # number of the node's subnet: the /24 of the cluster's address range for its containers
    mesh_key: str = ""  # public WireGuard key in base64; empty: the node is not in a mesh
    mesh_endpoints: tuple[str, ...] = ()  # address:port where other nodes may reach it
    is_cordoned: bool = False  # the node accepts no replicas, but keeps those that it has
    service: str = ""  # deployment/service: the node only runs replicas of this service; empty: of all services
    # source address of the node's mesh packets, as a server sees it, if not in `mesh_endpoints`
    mesh_heard_at: str = ""
    editions: Editions = Editions()  # editions that the node's version of zlayer knows
    gpus: int = 0  # graphics cards that services may use
    # a server that stops singletons when it has lost contact to the store for long, see fencing_core.py
    is_fenced: bool = False
    # Set by the leader: why the node gets no new work and no visitors. Its disk fails while another node is healthy
    broken_disk: str = ""

    @property
    def mesh_hosts(self) -> tuple[str, ...]:
        """The addresses in `mesh_endpoints`, without ports and brackets. A server's other ports are reachable there,
        too."""
        return tuple(dict.fromkeys(endpoint.rpartition(":")[0].strip("[]") for endpoint in self.mesh_endpoints))


def describe_mismatch(node: NodeRecord, placement: Placement) -> str:
    """Return why the node's name or labels do not match the placement; empty: they do."""
    if placement.nodes and node.name not in placement.nodes:
        return f"is not one of placement.nodes: {', '.join(placement.nodes)}"
    for name, value in sorted(placement.node_selector.items()):
        label = node.labels.get(name)
        if label != value:
            return f"lacks label {name}={value}" + (f": its {name} is {label}" if label is not None else "")
    return ""


def list_standby_nodes(
    service: Service, home: NodeId, nodes: Iterable[NodeRecord], gone: Container[NodeId]
) -> list[NodeRecord]:
    """Return the nodes to which a database on `home` could switch over, once its standby runs there. While there is
    one, a drain does not stop the database. `gone`: the nodes that an operator has declared lost."""
    if service.standby is None or not service.standby.is_streaming:
        return []
    return [
        node
        for node in nodes
        if node.id != home and node.id not in gone and not (node.is_drained or node.is_cordoned or node.service)
        if not describe_mismatch(node, service.placement)
    ]


class OutageRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`outages/N`: a problem with a node, as observed by the others. Written by the node controller; a working node has
    no such record.

    behind: it reports, but its proxy has not applied the newest routing for some seconds, so rollouts no longer wait
    for it. unknown: it does not report. lost: it has not reported for so long that its replicas are replaced. gone: it
    has certainly stopped its singletons by itself, or an operator confirmed that it does not run.
    """

    state: Literal["behind", "unknown", "lost", "gone"]
    since: float  # Unix seconds
    is_confirmed: bool = False  # an operator confirmed that the node does not run


def can_be_replaced(allocation: Allocation, service: Service | None, outage: OutageRecord, *, has_data: bool) -> bool:
    """Whether another replica may take the place of an allocation whose node is lost. Pure.

    A singleton is replaced only after its node has certainly stopped it (`fencing_core.outage_for`).
    An allocation whose data is on that node
    (`has_data`) is not replaced: its successor would lack the data, and it may still be running.
    """
    if outage.state not in ("lost", "gone"):
        return False
    if service is not None and service.placement.singleton and outage.state != "gone":
        return False
    may_have_data = has_data or (service is not None and service.writes_to_host and not outage.is_confirmed)
    return allocation.desired == "stopped" or not may_have_data


class AllocationUsage(msgspec.Struct, frozen=True, kw_only=True):
    """Resources used by one allocation. `cpu_millicores` is the average since the previous sample."""

    id: AllocationId
    cpu_millicores: int
    memory_bytes: int
    memory_limit_bytes: int | None = None
    pids: int = 0
    cpu_pressure: float | None = None  # percent of the last ten seconds in which a process waited for cpu time
    memory_pressure: float | None = None
    io_pressure: float | None = None
    # start of that average, in Unix seconds; 0: there is only one sample, so the average is not known
    cpu_since: float = 0.0


class NodeCheck(msgspec.Struct, frozen=True):
    """A check of a node that fails."""

    name: str  # as in `NodeView.checks`
    text: str  # may end with "; try: COMMAND"
    services: tuple[str, ...] = ()  # DEPLOYMENT/SERVICE; empty: it affects no service in particular


class NodeStats(msgspec.Struct, frozen=True, kw_only=True):
    """`stats/N`: one leased record per node. A node without it is unknown, not empty."""

    node: NodeId
    at: float
    routing_revision: int = 0  # store revision of the routing that the node's data plane uses
    draining_open: tuple[AllocationId, ...] = ()  # draining allocations that still have open requests on this node
    usage: tuple[AllocationUsage, ...] = ()
    # listeners that the data plane could not open: address, port, reason
    unbound: tuple[tuple[str, int, str], ...] = ()
    left_out: tuple[LeftOut, ...] = ()  # endpoints that the data plane refused
    traffic: Traffic | None = None  # None: the traffic is unknown, not zero
    name: str = ""  # the displayed name; empty: the node's ID is used
    is_behind: bool = False  # never stored: set from `outages/N` when the record is read
    unreached: tuple[NodeId, ...] = ()  # nodes of the mesh that do not answer this node
    clock_behind_s: float = 0.0  # how far a worker's clock is behind its server's; negative: ahead
    full_disk: str = ""  # why the node has no space for another replica; empty: it has, or runs an older version
    # the server that a worker is connected to, which stored this record; empty: stored by an older version
    server: NodeId = NodeId("")
    machine: MachineUsage | None = None  # None: not measured, or reported by an older version
    purges: tuple[AskedPurge, ...] = ()  # never stored: the server writes them to `purges/D/S`
    checks: tuple[NodeCheck, ...] = ()  # only those that fail
    failing: tuple[FailingEndpoint, ...] | None = ()  # None: the node has not watched the requests for long enough
    failing_paths: tuple[FailingPath, ...] = ()
    is_arriving: bool = False  # the machine has just started or joined, and does not reach all other nodes yet
    failed_disk: str = ""  # why test writes have failed for 30 s; empty: they have not, or it runs an older version
    is_disk_suspect: bool = False  # the last test write has failed or is late, or the disk has failed
    is_disk_recovering: bool = False  # the disk has failed, but the last test write has succeeded
    turned_away: tuple[TurnedAway, ...] = ()
    hung: tuple[HungReplica, ...] = ()
    metadata_refused: tuple[str, ...] = ()  # DEPLOYMENT/SERVICE that tried a metadata address in the last hour

    @property
    def shown(self) -> str:
        """The displayed name of the node."""
        return self.name or self.node
