"""What the API's routes need from the process. zlayer.daemon provides it."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import TypeAlias

import msgspec
from litestar.di import NamedDependency, Provide
from litestar.params import SkipValidation

from zlayer.api.auth.audit import WriteLog
from zlayer.base.clock import Clock
from zlayer.config import ApiLimits, SpecLimits
from zlayer.control import (
    Admission,
    ClusterNodes,
    Decisions,
    Deployments,
    Diagnostics,
    JobRequests,
    JoinTokens,
    Secrets,
)
from zlayer.control.certificates import Certificates
from zlayer.control.problems.problems import Problems
from zlayer.control.repos.requests import Repos
from zlayer.control.scheduler import NodeChanges
from zlayer.data import Data
from zlayer.link import Nodes
from zlayer.link.work import ContainerRef
from zlayer.model.api import NodeView, ReplicaView, SettingView
from zlayer.model.cluster_api import ClusterView, LeaderMove
from zlayer.model.deployment import Deployment, Service
from zlayer.model.edge.proxy import TrafficSeries
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.machine import MachineHistory
from zlayer.node.agent import ImageUse
from zlayer.node.dataplane import DataPlane
from zlayer.node.images import Images, PullSecrets
from zlayer.observability.notifications import NoticeTargets
from zlayer.security.access import Access

MACHINE = "machine"  # in a route's `opt`: it is about one machine, and `?node=` can select another one
DEPENDENCIES = "zlayer.dependencies"  # key in the ASGI scope: the values that are injected into routes


class NodeDeps(msgspec.Struct, frozen=True, kw_only=True):
    """What routes of every node need, including worker nodes."""

    view: Callable[[], NodeView]
    clock: Clock
    images: Images
    image_use: Callable[[], ImageUse]  # images that replicas on this node use
    image_users: Callable[[], Mapping[str, Sequence[str]]]  # replicas on all nodes, by digest; empty on a worker node
    proxy: DataPlane
    settings: Callable[[], tuple[SettingView, ...]]
    confirm: Callable[[], str]  # accept the orders of a restored state; returns why they were refused
    # What the machine used in the last hour, or in the given number of seconds. Blocks.
    history: Callable[..., MachineHistory] = lambda *_: MachineHistory()
    traffic_history: Callable[[str, float], TrafficSeries] | None = None  # likewise, of a service

    @property
    def id(self) -> NodeId:
        """The id of this node."""
        return NodeId(self.view().id)


class ServerDeps(msgspec.Struct, frozen=True, kw_only=True):
    """What routes of a server need."""

    node: NodeDeps
    spec: SpecLimits = SpecLimits()
    revision: Callable[[], int]  # the store's revision that `deployments` has read; 0: unknown

    admission: Admission
    deployments: Deployments
    decisions: Decisions
    diagnostics: Diagnostics
    jobs: JobRequests
    node_changes: NodeChanges
    certificates: Certificates
    secrets: Secrets
    secret_values: Callable[[Service], Awaitable[frozenset[str]]]  # secret texts that `zlayer why` must not show
    pull_secrets: PullSecrets

    access: Access
    write_log: WriteLog
    data: Data
    notices: NoticeTargets
    problems: Problems | None = None  # None: a program that was written for an earlier release
    repos: Repos | None = None  # likewise

    ask_sites: Callable[[Deployment], Awaitable[dict[str, int]]] | None = None  # None: no loop judges sites

    cluster_nodes: ClusterNodes
    join_tokens: JoinTokens
    open_join_listener: Callable[[], Awaitable[None]]  # returns once machines can join
    api_addresses: Callable[[], Awaitable[tuple[str, ...]]]  # address:port of the API over TCP; empty: not served
    cluster: Callable[[], Awaitable[ClusterView]]
    move_leader: Callable[[], Awaitable[LeaderMove]]
    rotate_authority: Callable[[], Awaitable[None]]

    nodes: Nodes
    wake: Callable[[AllocationId], Awaitable[None]]  # a sleeping allocation of this node

    async def wake_replica(self, replica: ReplicaView) -> ReplicaView:
        """Return the replica once it is awake: a command in a sleeping one would be frozen.

        A replica on another node is woken there, by the work that is sent to it.
        """
        await self.wake(AllocationId(replica.allocation))
        return replica

    def is_here(self, replica: ReplicaView) -> bool:
        """Return whether the replica is on this node."""
        return replica.node == self.node.view().node

    def node_of(self, replica: ReplicaView) -> NodeId:
        """Return the id of a replica's node."""
        if self.is_here(replica):
            return self.nodes.own
        nodes = (node for node, _ in self.deployments.nodes())
        return next((node.id for node in nodes if node.name == replica.node), NodeId(replica.node))

    def node_of_session(self, session: str) -> NodeId:
        """Return the node of a session, with whose id that of the session starts."""
        return NodeId(session.rpartition(".")[0]) or self.nodes.own


def container_ref(replica: ReplicaView, container: str = "") -> ContainerRef:
    """Return how the replica's node identifies a container of the replica; empty `container`: the current one."""
    allocation = AllocationId(replica.allocation)
    return ContainerRef(container=container or replica.container, allocation=allocation, attempt=replica.attempt)


def provided(value: object) -> Provide:
    """Return a Litestar dependency with a fixed value."""
    return Provide(lambda: value, use_cache=True, sync_to_thread=False)


# Types of injected parameters. Litestar's validation would refuse the subclass in old_forms.py
Deps: TypeAlias = NamedDependency[SkipValidation[ServerDeps]]
OwnNode: TypeAlias = NamedDependency[NodeDeps]
Limits: TypeAlias = NamedDependency[ApiLimits]
