"""The interface between servers and nodes: assignments and routing go down; status, stats and decisions come up.

`store_upstream.py` implements it in the servers, and the node link carries the calls of other nodes to it.
"""

from collections.abc import AsyncIterator, Sequence
from typing import Protocol

import msgspec

from zlayer.model.allocation import AllocationStatus, Assignment
from zlayer.model.cluster import ClusterSettings, MeshPeer
from zlayer.model.edge.names import NamedService
from zlayer.model.edge.routing import Routing
from zlayer.model.editions import FIRST_EDITION, EditionRecord
from zlayer.model.ids import NodeId
from zlayer.model.image import NeededImage
from zlayer.model.network import PolicyContainer, PolicyService
from zlayer.model.node import NodeRecord, NodeStats
from zlayer.model.records import Decision
from zlayer.model.security.certificates import SealedCertificates
from zlayer.model.security.registry_secrets import SealedCredential
from zlayer.model.security.secrets import SealedSecret


class DeploymentVersion(msgspec.Struct, frozen=True):
    """What a node's history needs to know of a deployment, also without one of its replicas. 0: not known."""

    key: str
    created_at: float = 0.0
    revision: int = 0


class NodeOrders(msgspec.Struct, frozen=True, kw_only=True):
    """Everything that a node has to do, complete at one revision: what is not in the orders must not run.

    `revision` (and `routing.revision`) is the highest mod_revision among the records that orders are made of:
    deployments, allocations, status, vips, scale, certificates, challenges, ticket keys. Stats, nodes and decisions do
    not count, since a node answers new orders with a stats record: that would cause new orders for ever. Every change
    of the other records yields new orders, even if the routing stays the same, since `ready` and `drained` compare a
    record's revision with the applied one.
    """

    revision: int
    assignments: tuple[Assignment, ...]
    routing: Routing
    services: tuple[PolicyService, ...]  # virtual addresses, and which containers may reach them
    certificates: SealedCertificates = SealedCertificates()  # certificates for the TLS listeners of the routing
    cluster: str = ""  # ClusterIdentity of the servers that sent the orders
    epoch: int = 0  # increases with each restore of the state
    settings: ClusterSettings | None = None  # settings that all nodes share; None: not known yet
    peers: tuple[MeshPeer, ...] = ()  # the other nodes of the mesh
    names: tuple[NamedService, ...] = ()  # every service of the cluster, for the node's DNS service
    # Running containers by node; empty in a cluster of one node
    containers: dict[NodeId, tuple[PolicyContainer, ...]] = {}
    servers: tuple[str, ...] = ()  # address:port of every server's node link; a server may have several
    edition: EditionRecord = FIRST_EDITION  # the cluster's edition: orders hold no newer fields
    images: tuple[NeededImage, ...] = ()  # of the whole cluster: the node keeps those that it has
    # Deployment's key and name of each service and job of the cluster, whose logs and history the node keeps. None: an
    # earlier release sent the orders.
    declared: tuple[tuple[str, str], ...] | None = None
    versions: tuple[DeploymentVersion, ...] = ()
    drained: tuple[NodeId, ...] = ()  # nodes that visitors should avoid; also those with a broken disk
    silent: tuple[NodeId, ...] = ()  # nodes that do not report


class Upstream(Protocol):
    """What a node's agent calls on the servers. Every call may raise StoreUnavailableError: keep everything running and
    try again."""

    async def register(self, node: NodeRecord) -> None:
        """Register this node; called at each start."""

    def orders(self, node: NodeId) -> AsyncIterator[NodeOrders]:
        """Yield the node's orders now and after each change. Intermediate states may be skipped, the newest never."""

    async def report_status(self, statuses: Sequence[AllocationStatus]) -> None:
        """Write observed statuses; a report older than the stored one is dropped."""

    async def report_stats(self, stats: NodeStats) -> None:
        """Renew the node's leased record."""

    async def registry_secret(self, name: str) -> SealedCredential | None:
        """Return a pull secret, still sealed; None: there is none of that name."""

    async def secret(self, name: str, version: int) -> SealedSecret | None:
        """Return one version of a service's secret, still sealed; None: it was removed."""

    async def record(self, decisions: Sequence[Decision]) -> None:
        """Append decision records."""
