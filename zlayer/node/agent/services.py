"""What the tasks of all replicas on this node share: the packages below the agent, and the agent's own parts."""

from collections import Counter, deque
from collections.abc import Callable, Mapping
from typing import Protocol

import msgspec

from zlayer.base.clock import Clock
from zlayer.base.paths import Paths
from zlayer.config import Config
from zlayer.model.allocation import Allocation, Assignment
from zlayer.model.deployment import Service
from zlayer.model.edge.routing import Backend
from zlayer.model.edge.traffic import RecentLatency
from zlayer.model.ids import AllocationId, ContainerId, NodeId
from zlayer.model.network import Attachment, Policy
from zlayer.node.agent.container.service_secrets import ServiceSecrets
from zlayer.node.agent.events import NodeEvents
from zlayer.node.agent.network.dns import NodeDns
from zlayer.node.agent.replica.state import ReplicaState, StateFolder
from zlayer.node.images import Images
from zlayer.node.network import NodeNetwork
from zlayer.node.runtime import Runtime

MAX_UNREAD_KILLS = 1000


class ReplicaRouting(Protocol):
    """What a replica asks of the node's routing; `NodeRouting` implements it."""

    def policy_for_new_container(self) -> Policy:
        """Return the isolation rules for all attached containers."""

    def is_served(self, address: str, port: int) -> bool:
        """Whether a connection to this address will reach a replica; True for all but virtual addresses."""

    def recent_latency(self, allocation: AllocationId) -> RecentLatency | None:
        """Return how fast the replica has last answered requests of this node; None: it has answered none."""

    def find_other_backend(self, allocation: Allocation, endpoint: str) -> Backend | None:
        """Return another replica that serves an endpoint of the allocation's service; None: there is none."""

    def wake_other_backend(self, allocation: Allocation, endpoint: str) -> Backend | None:
        """Return the result of `find_other_backend`, and wake that replica if it sleeps on this node."""

    async def wait_until_idle(self, allocation: AllocationId) -> None:
        """Return when the newest routing is served and the allocation has no open request."""


class NodeReplicas(Protocol):
    """What a replica asks about the node's other replicas and the fence; `Agent` implements it."""

    def is_fenced(self, service: Service, allocation: AllocationId) -> bool:
        """Whether the service must not run here now, because another node may start it soon."""

    def awaits_orders(self, service: Service) -> bool:
        """Whether the service must not start before this process has heard what the servers want."""

    def awaits_stray(self, allocation: Allocation) -> bool:
        """Whether the replica must not start yet, because one that the servers do not know may use its volumes."""

    def ended_before(self, allocation: Allocation) -> tuple[AllocationId, ...]:
        """Return the stopped allocations of the same replica number on this node, the newest first."""

    def find_successor(self, allocation: Allocation) -> Assignment | None:
        """Return the later allocation of the same replica number that is to run on this node."""

    def find_former(self, allocation: Allocation) -> ReplicaState | None:
        """Return the newest replica on this node that has run an earlier revision of the allocation's service."""

    def other_services(self, allocation: Allocation) -> tuple[Assignment, ...]:
        """Return the allocations of the deployment's other services on this node."""

    def running_beside(self, allocation: Allocation) -> tuple[Assignment, ...]:
        """Return the deployment's other allocations that may have a container on this node, also runs."""

    def network_of(self, allocation: Allocation, service: str) -> Attachment | None:
        """Return the network of the running replica of `service` with the allocation's number; None: none runs."""

    def gpus_in_use(self, allocation: Allocation) -> frozenset[str]:
        """Return the graphics cards of the node's other replicas."""

    def note_detached(self, container: ContainerId) -> None:
        """Restart the replicas that used the container's network."""


class NodeServices(msgspec.Struct, frozen=True, kw_only=True):
    """Shared by all replicas of a node."""

    node: NodeId
    node_name: str
    config: Config
    paths: Paths
    clock: Clock
    runtime: Runtime
    images: Images
    network: NodeNetwork
    states: StateFolder
    events: NodeEvents
    workload_env: Callable[[], Mapping[str, str]]  # variables that `$E:` may use; read again at each start
    secrets: ServiceSecrets
    dns: NodeDns
    routing: ReplicaRouting
    replicas: NodeReplicas
    edition: Callable[[], int]  # the cluster's
    # By deployment and service: the revision that last answered here, and the status. A 5xx: it fails deploys
    answered_revisions: dict[tuple[str, str], tuple[int, int]] = {}
    # An allocation for each kill for lack of memory that the history has not taken yet
    oom_kills: deque[Allocation] = msgspec.field(default_factory=lambda: deque(maxlen=MAX_UNREAD_KILLS))
    # By deployment in lower case: the containers that have exited since the agent's start, and in which the kernel had
    # killed any process for lack of memory
    oom_counts: Counter[str] = msgspec.field(default_factory=Counter)
