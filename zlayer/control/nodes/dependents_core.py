"""Lists what depends on a node: what would happen if it failed now. Pure.

The outcome of a failure must never be worse than this prediction, so a doubtful case counts as the worse one.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence, Set

import msgspec

from zlayer.base.units import format_rounded_duration, format_short_duration
from zlayer.config import NodeLimits
from zlayer.control.replicas.readiness_core import is_healthy
from zlayer.model.allocation import AllocationView
from zlayer.model.cluster_api import ClusterView, Dependent
from zlayer.model.deployment import PerNodeScale, Service
from zlayer.model.fencing_core import has_fence, is_fenced_on
from zlayer.model.ids import NodeId
from zlayer.model.node import NodeRecord
from zlayer.model.storage.standbys import TAKING_OVER, StandbyRecord, describe_unreplicated
from zlayer.model.storage.volume_copies import CopyRecord
from zlayer.model.storage.volumes import volume_name
from zlayer.model.workload import fingerprint

START_S = 25.0  # an election, and the start of a replacement
FAILOVER_S = 30.0  # with a synchronous standby
COMMIT_PAUSE_S = 25.0  # until commits no longer wait for a lost standby
DNS_REMOVAL_S = 30.0  # until the checks have found a dead address
_DOWN = "is down until the node returns"
_ADD_SERVER = "zlayer machine add --server root@HOST"


class ServiceFacts(msgspec.Struct, frozen=True, kw_only=True):
    """A service that should run."""

    deployment: str
    spec: Service
    replicas: Sequence[AllocationView]  # those that are to stay
    homes: Set[NodeId] = frozenset()  # the nodes with its volumes
    backup_age_s: float | None = None  # None: it has no backup
    copy: CopyRecord | None = None  # a complete regular copy of its volumes
    copy_age_s: float = 0.0
    standby: StandbyRecord | None = None
    is_standby_running: bool = False
    is_busy: bool = False  # an operation on its volume delays a takeover

    @property
    def name(self) -> str:
        """DEPLOYMENT/SERVICE."""
        return f"{self.deployment}/{self.spec.name}"


class HostFacts(msgspec.Struct, frozen=True, kw_only=True):
    """Where the DNS records of a host lead."""

    name: str
    nodes: Set[NodeId]
    has_others: bool = False  # also to addresses of no node
    is_auto: bool = False
    problem: str = ""  # why the records do not follow the nodes
    ttl_s: float = 0.0
    cached_s: Mapping[NodeId, float] = {}  # for so long, resolvers may still lead to these nodes


class ClusterFacts(msgspec.Struct, frozen=True, kw_only=True):
    """What the consequences of a failure follow from."""

    nodes: Mapping[NodeId, NodeRecord]  # those that report
    servers: ClusterView
    limits: NodeLimits
    is_single: bool = False  # the cluster has one node
    services: Sequence[ServiceFacts] = ()
    hosts: Sequence[HostFacts] = ()
    idle_volumes: Mapping[str, NodeId] = {}  # that none of `services` uses
    only_images: Mapping[str, NodeId] = {}  # services whose uploaded image is on a single server
    # Returns the services of which a replica on this node would fit on no other one
    find_unplaced: Callable[[NodeId, Sequence[ServiceFacts]], Set[str]] = lambda *_: frozenset()
    # Returns whether a new standby would fit after the loss of this node, and the replacement of the movable services
    has_standby_room: Callable[[NodeId, Sequence[ServiceFacts], ServiceFacts], bool] = lambda *_: True


def list_dependents(cluster: ClusterFacts, node: NodeId) -> tuple[Dependent, ...]:
    """Return what suffers if this node fails; nothing: no service and no visitor notices it."""
    failure = _Failure(cluster, cluster.nodes[node])
    services = (*failure.judge_services(), *failure.judge_new_standbys())
    return (*failure.judge_quorum(), *services, *failure.judge_files(), *failure.judge_hosts())


def _advise_on_quorum(cluster: ClusterFacts) -> str:
    silent = [server for server in cluster.servers.servers if server.state == "silent" and server.name]
    broken = {node.name for node in cluster.nodes.values() if node.broken_disk}
    # An etcd that reports its version runs, although it stores no changes
    stuck = [server.name for server in silent if server.version or server.name in broken]
    stopped = [server.name for server in silent if server.name not in stuck]
    steps = (
        f"{verb} {', '.join(names)}" for verb, names in (("start", stopped), ("repair or replace", stuck)) if names
    )
    return "; ".join(steps) or _ADD_SERVER


class _Failure:
    """The loss of one node."""

    def __init__(self, cluster: ClusterFacts, node: NodeRecord) -> None:
        self._cluster, self._node, self._limits = cluster, node, cluster.limits
        self._others = {key: other for key, other in cluster.nodes.items() if key != node.id}
        view = cluster.servers
        votes = any(server.name == node.name and server.state == "votes" for server in view.servers)
        self._has_quorum = node.role != "server" if view.store == "sqlite" else view.may_fail >= votes
        self._movable = [one for one in cluster.services if not one.homes and self._runs_here(one)]
        self._unplaced = cluster.find_unplaced(node.id, self._movable)
        self._quorum_fix = _advise_on_quorum(cluster)

    def judge_quorum(self) -> Iterator[Dependent]:
        if not self._has_quorum:
            text = "everything stops" if self._cluster.is_single else "nothing is deployed, replaced or failed over"
            yield Dependent(kind="quorum", subject="", text=text, fix=self._quorum_fix)

    def judge_services(self) -> Iterator[Dependent]:
        services = [one for one in self._cluster.services if one.homes or not self._cluster.is_single]
        found = {one.name: dependent for one in services if (dependent := self._judge_service(one))}
        moving = [one for one in services if one.name in found and self._runs_here(one)]
        is_changed = True
        while is_changed:  # a replacement waits for the services in its `depends`
            is_changed = False
            for service in moving:
                for dependency in service.spec.depends:
                    own, other = found[service.name], found.get(f"{service.deployment}/{dependency.service}")
                    if other and own.down_s and (other.down_s is None or other.down_s > own.down_s):
                        text = f"{service.name} is down until {other.subject} is back"
                        found[service.name] = msgspec.structs.replace(own, text=text, down_s=other.down_s)
                        is_changed = True
        yield from found.values()

    def judge_new_standbys(self) -> Iterator[Dependent]:
        """Yield the databases that would stay without a standby only for lack of room."""
        for service in self._cluster.services if self._has_quorum else ():
            is_affected = service.standby is not None and self._node.id in (*service.homes, service.standby.node)
            if is_affected and not self._cluster.has_standby_room(self._node.id, self._movable, service):
                text = f"{service.name} has no standby until the node returns: no other node has room for one"
                subject = f"standby of {service.name}"
                yield Dependent(kind="room", subject=subject, text=text, fix="add a node, or memory", down_s=0.0)

    def _runs_here(self, service: ServiceFacts) -> bool:
        return any(view.allocation.node == self._node.id for view in service.replicas)

    def _serves_elsewhere(self, service: ServiceFacts) -> bool:
        return any(is_healthy(view) and view.allocation.node in self._others for view in service.replicas)

    def _judge_service(self, service: ServiceFacts) -> Dependent | None:
        if service.standby is not None:
            return self._judge_database(service, service.standby)
        has_data = self._node.id in service.homes
        if not (has_data or self._runs_here(service)):
            return self._judge_bystander(service)
        has_twin = self._serves_elsewhere(service)
        if has_data or (service.spec.writes_to_host and not has_twin):
            return self._judge_data(service, has_twin=has_twin)
        if not has_twin:
            return self._judge_replacement(service)
        if service.name not in self._unplaced or isinstance(service.spec.scale, PerNodeScale):
            return None
        text = f"{service.name} continues with fewer replicas: no other node can take them"
        return Dependent(kind="room", subject=service.name, text=text, fix="add a node", down_s=0.0)

    def _judge_bystander(self, service: ServiceFacts) -> Dependent | None:
        """Judge a service on other nodes, which may need the servers."""
        if self._has_quorum:
            return None
        if not self._serves_elsewhere(service):
            return _describe(service, "is not ready, and may not start without the servers", self._quorum_fix)
        hosts = (self._others.get(view.allocation.node or self._node.id) for view in service.replicas)
        if any(host is not None and is_fenced_on(host, service.spec) for host in hosts):
            return _describe(service, f"stops after {self._limits.fence_s:g} s without the servers", self._quorum_fix)
        return None

    def _judge_data(self, service: ServiceFacts, *, has_twin: bool) -> Dependent:
        text = "lacks the data of a replica until the node returns" if has_twin else _DOWN
        fix = "standby: {} for PostgreSQL, else standby: {every: 5m}"
        if service.copy is not None and service.copy.target in self._others:
            volume, other = volume_name(service.copy.volumes[0]), self._others[service.copy.target].name
            text += f", or you use its copy, which is {format_short_duration(service.copy_age_s)} old"
            fix = f"after the failure, zlayer volume move {volume} {other} --from-standby"
        elif not service.homes:
            fix = "a named volume with a standby, in place of the bind mount"
        elif self._cluster.is_single:
            fix = _ADD_SERVER if service.backup_age_s is not None else "zlayer backup target add"
        text = f"{service.name} {text}; {_describe_backup(service)}"
        return Dependent(kind="volume", subject=service.name, text=text, fix=fix, down_s=0.0 if has_twin else None)

    def _judge_replacement(self, service: ServiceFacts) -> Dependent:
        """Judge a service without data that serves only on this node."""
        spec, down_s = service.spec, self._limits.lost_s
        fix = f"zlayer restart {service.name}, which spreads its replicas"
        if spec.placement.singleton:
            fix, down_s = "", self._limits.gone_s
        elif len(service.replicas) < 2:
            fix = "two replicas, with `scale` in its file"
        elif spec.placement.strategy == "pack":
            fix = "placement: {strategy: spread}"
        if service.name in self._unplaced:
            text, fix = f"{service.name} {_DOWN}: no other node can take it", "add a node, or widen its `placement`"
            return Dependent(kind="room", subject=service.name, text=text, fix=fix)
        if not self._has_quorum:
            return _describe(service, _DOWN, fix or self._quorum_fix)
        if self._cluster.only_images.get(service.name) == self._node.id:
            return _describe(service, f"{_DOWN}: no other server has its image", fix)
        if spec.placement.singleton and not is_fenced_on(self._node, spec):
            return _describe(service, _DOWN, f"after the failure, zlayer node lost {self._node.name}")
        text = f"is down for about {format_rounded_duration(down_s)}, and then starts on another node"
        return _describe(service, text, fix, down_s + START_S)

    def _judge_database(self, service: ServiceFacts, standby: StandbyRecord) -> Dependent | None:
        is_home, has_standby = self._node.id in service.homes, standby.node == self._node.id
        is_serving = any(is_healthy(view) and view.allocation.node in self._cluster.nodes for view in service.replicas)
        is_moving = standby.state in TAKING_OVER or any(
            home not in self._cluster.nodes or self._cluster.nodes[home].is_drained for home in service.homes
        )
        if (is_moving or not is_serving) and (is_home or has_standby or not self._has_quorum):
            why = "it is leaving its node" if is_serving else "it is not ready"
            return _describe(service, f"may be down until the node returns: {why}", "zlayer status", may_lose=True)
        if is_home:
            outcome = self._judge_failover(service, standby)
            outcome = msgspec.structs.replace(outcome, text=outcome.text + describe_unreplicated(standby.unreplicated))
            if outcome.down_s and any(
                view.allocation.workload != fingerprint(service.spec) for view in service.replicas
            ):
                text = f"{outcome.text}; it stays down for longer if its present update fails"
                return msgspec.structs.replace(outcome, text=text, down_s=None)
            return outcome
        is_streaming = standby.state == "streaming" and standby.node in self._others and service.is_standby_running
        if not self._has_quorum and not is_streaming:
            if standby.waiting_volume:
                return _describe(service, "accepts no commit until the node returns", self._quorum_fix)
            if fenced := self._judge_bystander(service):
                # The only voter still decides when it is cut off, and lets its standby take over
                may_lose = has_standby and not has_fence(self._node)
                text = fenced.text + "; if the node is only cut off, the commits of that time are lost" * may_lose
                return msgspec.structs.replace(fenced, text=text, may_lose_commits=may_lose)
        if not has_standby:
            return None
        pause_s = COMMIT_PAUSE_S if standby.waiting_volume or self._should_wait(service, self._node) else 0.0
        text = f"{service.name} continues without its standby" + f"; commits pause for up to {pause_s:g} s" * bool(
            pause_s
        )
        return Dependent(kind="standby", subject=service.name, text=text, down_s=pause_s)

    @staticmethod
    def _should_wait(service: ServiceFacts, standby_node: NodeRecord) -> bool:
        return service.spec.standby is not None and service.spec.standby.synchronous and has_fence(standby_node)

    def _judge_failover(self, service: ServiceFacts, standby: StandbyRecord) -> Dependent:
        heir, fix = self._others.get(standby.node or self._node.id), standby.fix or "zlayer status"
        if not self._has_quorum:
            why, fix = "too few servers remain", self._quorum_fix
        elif heir is not None and (heir.is_drained or heir.is_cordoned):
            why, fix = f"its standby's node {heir.name} accepts no database", f"zlayer node undrain {heir.name}"
        elif heir is None or not (standby.build and standby.state == "streaming" and service.is_standby_running):
            why = "its standby is not ready"
        elif service.is_busy:
            why, fix = "its volume is being changed", "zlayer volume ls"
        elif self._should_wait(service, heir):
            if standby.is_synchronous:
                return _describe(service, "fails over in about 20 s, and loses no commit", "", FAILOVER_S)
            why = "its standby is not synchronous yet"
        elif is_fenced_on(self._node, service.spec):
            text = f"fails over in about {format_rounded_duration(self._limits.gone_s)}, and may lose its last commits"
            fix = "standby: {synchronous: true}" if has_fence(heir) else _ADD_SERVER
            return _describe(service, text, fix, self._limits.gone_s + START_S, may_lose=True)
        else:
            why, fix = "the node would not stop it", f"after the failure, zlayer node lost {self._node.name}"
        return _describe(service, f"{_DOWN}: {why}; {_describe_backup(service)}", fix, may_lose=True)

    def judge_files(self) -> Iterator[Dependent]:
        if self._cluster.is_single:
            return
        for name in sorted(name for name, home in self._cluster.idle_volumes.items() if home == self._node.id):
            text = f"volume {name} is unavailable until the node returns"
            yield Dependent(kind="volume", subject=name, text=text, fix=f"zlayer volume move {name} NODE")
        if any(other.role == "server" for other in self._others.values()):
            for name in sorted(name for name, home in self._cluster.only_images.items() if home == self._node.id):
                text = f"{name} cannot start on further nodes: no other server has its image yet"
                yield Dependent(kind="image", subject=name, text=text, fix="wait for the copy", is_leaving=True)

    def judge_hosts(self) -> Iterator[Dependent]:
        for host in () if self._cluster.is_single else self._cluster.hosts:
            if self._node.id in host.nodes:
                yield self._judge_host(host)
            elif (left_s := host.cached_s.get(self._node.id, 0.0)) > 0:
                text = f"{host.name} fails for some visitors: the TTL of its removed record ends in {left_s:.0f} s"
                yield Dependent(kind="host", subject=host.name, text=text, down_s=left_s, left_s=left_s)

    def _judge_host(self, host: HostFacts) -> Dependent:
        others = [other for key, other in self._others.items() if key in host.nodes]
        effect = "fails for some visitors" if others or host.has_others else "is unreachable"
        follows = host.is_auto and not host.problem
        is_leaving = follows and self._node.is_drained and not all(one.is_drained for one in self._others.values())
        down_s = None
        if follows and self._has_quorum:
            down_s = DNS_REMOVAL_S + host.ttl_s
            text, fix = f"{effect} for about {format_rounded_duration(down_s)}, until DNS follows", ""
        else:
            text = f"{effect}: it {'also points' if others or host.has_others else 'points only'} here"
            fix = self._quorum_fix if follows else "zlayer dns ls" if host.is_auto else "dns: auto, or a load balancer"
        return Dependent(
            kind="host", subject=host.name, text=f"{host.name} {text}", fix=fix, down_s=down_s, is_leaving=is_leaving
        )


def _describe(
    service: ServiceFacts, text: str, fix: str, down_s: float | None = None, *, may_lose: bool = False
) -> Dependent:
    name = service.name
    return Dependent(
        kind="service", subject=name, text=f"{name} {text}", fix=fix, down_s=down_s, may_lose_commits=may_lose
    )


def _describe_backup(service: ServiceFacts) -> str:
    age_s = service.backup_age_s
    return "it has no backup" if age_s is None else f"its last backup is {format_short_duration(age_s)} old"
