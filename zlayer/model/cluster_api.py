"""Bodies of the API about the cluster: join tokens and nodes."""

from collections.abc import Sequence
from typing import Literal

import msgspec

from zlayer.errors import ConflictError
from zlayer.model.editions import FIRST, Editions
from zlayer.model.machine import MachineUsage

TOKEN_LIFE_S = 86400.0
_SHOWN_VOLUMES = 5

NodeRole = Literal["server", "worker"]


class TokenRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Request a join token for one machine."""

    ttl_s: float = TOKEN_LIFE_S  # seconds until the token expires
    service: str = ""  # deployment/service: the machine may only run replicas of this service
    is_server: bool = False  # the machine may become a server, and gets all secrets of the cluster


class NewToken(msgspec.Struct, frozen=True, kw_only=True):
    """A new join token. This response is the only one that contains its text."""

    token: str
    id: str
    expires_at: float
    servers: tuple[str, ...]  # addresses that the joining machine tries in this order
    service: str = ""

    def __repr__(self) -> str:
        return f"NewToken(id={self.id!r})"


class TokenView(msgspec.Struct, frozen=True, kw_only=True):
    """A join token without its text."""

    id: str
    state: Literal["unused", "used", "expired"]
    made_at: float
    expires_at: float
    by: str = ""
    service: str = ""
    used_at: float | None = None
    used_by: str = ""  # name of the node that used the token
    is_server: bool = False


NodeState = Literal["joined", "ready", "behind", "unknown", "lost", "gone"]


class NodeSummary(msgspec.Struct, frozen=True, kw_only=True):
    """A node of the cluster, as its servers see it.

    joined: it has never connected. behind: its proxy does not apply the newest routing, or it has just started and
    does not reach all other nodes yet. unknown: it does not report. lost: it has not reported for so long that its
    replicas are replaced. gone: after even longer, so it has certainly stopped its singletons.
    """

    name: str
    id: str
    role: NodeRole
    state: NodeState
    since: float | None = None  # Unix seconds; None: unknown, or the node is ready
    version: str
    replicas: int  # number of replicas that should run on the node
    is_drained: bool = False  # the node stops its replicas, and gets no new ones
    is_cordoned: bool = False  # the node keeps its replicas, but gets no new ones
    labels: dict[str, str] = {}
    cpu_millicores: int = 0
    memory_bytes: int = 0
    message: str = ""  # description of a problem with the node, and how to fix it
    service: str = ""  # deployment/service: the node only runs replicas of this service
    is_leader: bool = False  # this server leads the cluster
    editions: Editions = Editions()  # editions that the node's version of zlayer knows
    usage: MachineUsage | None = None  # None: the node does not report, or runs an older version
    gpus: int = 0  # graphics cards that services may use


class NodeDetails(msgspec.Struct, frozen=True, kw_only=True):
    """Everything that a server knows about a node."""

    node: NodeSummary
    started_at: float | None
    container_range: str  # address range of the node's containers
    addresses: tuple[str, ...] = ()  # address:port where other nodes reach this one
    replicas: tuple[str, ...] = ()
    volumes: tuple[str, ...] = ()  # volumes whose data is on the node
    # problems of the node's proxy: ports in use by other programs, endpoints that are not served
    problems: tuple[str, ...] = ()
    switching: tuple[str, ...] = ()  # databases that a drain hands over to their standbys, as DEPLOYMENT/SERVICE
    only_volumes: tuple[str, ...] = ()  # the `volumes` whose data no standby or primary on another node can continue


def check_no_only_data(node: str, volumes: Sequence[str]) -> None:
    """Raise ConflictError if the removal of a node would give up these volumes."""
    if volumes:
        more = len(volumes) - _SHOWN_VOLUMES
        raise ConflictError(
            f"node {node} has the only data of {len(volumes)} volumes",
            why=", ".join(volumes[:_SHOWN_VOLUMES]) + (f" and {more} more" if more > 0 else ""),
            fix=f"zlayer volume move {volumes[0]} NODE; or give it up: zlayer volume release {volumes[0]}; "
            "or decide later, with --force",
        )


DependentKind = Literal["quorum", "service", "room", "volume", "standby", "image", "host"]


class Dependent(msgspec.Struct, frozen=True, kw_only=True):
    """Something that suffers if one node fails."""

    kind: DependentKind
    subject: str  # DEPLOYMENT/SERVICE, or the name of a volume or host; empty for the quorum
    text: str
    fix: str = ""
    down_s: float | None = None  # the longest expected interruption; None: until the node returns
    may_lose_commits: bool = False
    is_leaving: bool = False  # zlayer is about to end this dependency
    left_s: float = 0.0  # of a host: the rest of its removed record's TTL

    @property
    def line(self) -> str:
        """The text with its remedy."""
        return f"{self.text}. Try: {self.fix}" if self.fix else self.text


class LeaderMove(msgspec.Struct, frozen=True, kw_only=True):
    """The former and the new leader, by node name."""

    before: str
    now: str


class ServerView(msgspec.Struct, frozen=True, kw_only=True):
    """A server that stores the cluster's state."""

    name: str  # name of the server's node; empty: the server has never started
    id: str
    host: str
    state: Literal["votes", "follows", "silent"]
    is_leader: bool = False  # leader of the etcd members, which handles all writes
    decides: bool = False  # leader of zlayer, as shown by `zlayer node ls`
    version: str = ""  # version of the server's etcd
    size_bytes: int = 0


class ClusterView(msgspec.Struct, frozen=True, kw_only=True):
    """Where the cluster's state is stored, and how many servers may fail."""

    store: Literal["sqlite", "etcd"]
    may_fail: int  # how many more servers may fail before writes stop; below 0: writes have stopped
    servers: tuple[ServerView, ...] = ()
    message: str = ""  # description of a problem with the servers, and how to fix it
    edition: int = FIRST  # edition of the records: the newest that all nodes know
    authority: str = ""  # a warning about the authority by which servers authenticate each other
    # expiry of that authority in Unix seconds, long after its replacement is due; 0: none, or not known yet
    authority_until: float = 0.0
    # which servers lack uploaded images; then the loss of a server can stop a service, whatever `may_fail` says
    missing_images: str = ""
    dependents: dict[str, tuple[Dependent, ...]] = {}  # by the name of each node that reports; only on request
