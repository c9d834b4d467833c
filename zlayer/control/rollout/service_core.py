"""The state of one service, and its allocations in groups: the input of `rollout_core`. Pure."""

from collections.abc import Mapping

import msgspec

from zlayer.control.replicas.dependencies_core import OPEN, Gate
from zlayer.control.replicas.readiness_core import available_at, is_due, is_gone, is_healthy, is_ready
from zlayer.control.rollout.broken_disk_core import is_abandoned, is_untied
from zlayer.control.rollout.startup_core import Others, has_image_volume
from zlayer.model.allocation import AllocationStatus, AllocationView
from zlayer.model.deployment import Service, Stop
from zlayer.model.diagnosis.former_messages_core import read_message
from zlayer.model.ids import NodeId
from zlayer.model.node import NodeStats
from zlayer.model.records import RolloutRecord, SiteCheck


class Origin(msgspec.Struct, frozen=True):
    """What a replica runs."""

    revision: int
    workload: str


class ServiceState(msgspec.Struct, frozen=True, kw_only=True):
    """The records of one service of a deployment, as rollout decisions need them."""

    deployment: str
    service: str
    revision: int  # of the deployment
    rolled_back_from: int | None = None
    continues: int = 0  # see `DeploymentRecord`
    keeps_newer_image: bool = False  # the roll-back has left the service with the image that wrote its data
    spec: Service | None  # None: no longer declared, or the deployment is being deleted
    last_spec: Service | None = None  # `spec`, else that of the last revision that had the service
    workload: str = ""  # fingerprint of `spec`
    stop: Stop = Stop()  # stop settings of `spec`, else of the last revision that had the service
    wanted: int = 0
    views: tuple[AllocationView, ...] = ()
    rollout: RolloutRecord | None = None
    stats: tuple[NodeStats, ...] = ()
    can_roll_back: bool = False  # an earlier good revision exists
    proven: frozenset[str] = frozenset()  # workloads of revisions that were rolled out completely
    repeatable: frozenset[str] = frozenset()  # those of `proven` that allow stand-ins (stand_in_core.py)
    last_good: Origin | None = None  # the service in the revision of a roll-back
    drained: frozenset[NodeId] = frozenset()  # nodes that replicas have to leave
    broken: frozenset[NodeId] = frozenset()  # the same for replicas without data, because of the nodes' disks
    # The node of each replica of the service whose network this one uses, by number
    homes: Mapping[int, NodeId] = {}
    # Start of this control process: deadlines count from here, since before it no replica could get ready
    watched_since: float = 0.0
    gate: Gate = OPEN  # whether its dependencies let it start
    stops_for_release: bool = False  # its replicas stop while a job migrates their database (release_stops_core.py)
    has_stopping_dependents: bool = False  # its replicas stop after theirs
    others: Others = Others()  # how far the other services of the revision have started
    site: SiteCheck | None = None  # its public URL has yet to answer with the other services of the revision
    is_autoscaled: bool = False  # the autoscaler has set `wanted`
    is_network_shared: bool = False  # its replicas and those of another service use the same networks, by number
    yields_on: NodeId | None = None  # see ScaleRecord
    awaits_room: bool = False  # a replica of the deployment drains, whose room a replica without a node may get

    @property
    def has_own_data(self) -> bool:
        """Return whether the data of a replica is for its successor alone: in its own volumes, or in those that its
        image declares. Ports on the node count, too."""
        if self.spec is None:
            return False
        return self.spec.replaces_in_place or has_image_volume(self.views)


class Groups:
    """The allocations of a service by state, each group in order of replica number and age."""

    def __init__(self, state: ServiceState, now: float) -> None:
        views = sorted(state.views, key=lambda view: (view.allocation.replica, view.allocation.created_at))
        self.current: list[AllocationView] = []  # live replicas that run the desired workload
        # Live, of another workload, or on a drained node until a successor is ready
        self.old: list[AllocationView] = []
        self.unneeded: list[AllocationView] = []  # prepared replicas of another workload, which never ran
        # Live replicas on a drained node that no successor can replace, or not beside the replica with their network,
        # or unable to start on a full disk
        self.evicted: list[AllocationView] = []
        self.draining: list[AllocationView] = []
        self.stopping: list[AllocationView] = []
        self.gone: list[AllocationView] = []
        self.lost: list[AllocationView] = []  # replicas on a node that was given up; they may still run
        unplaced = sum(_is_unplaceable(view, state) for view in views)
        for view in views:
            if view.allocation.desired == "stopped":
                is_over = is_gone(view, state.stats, now, state.stop) or _is_left_on_broken_disk(view, state, now)
                (self.gone if is_over else self.stopping).append(view)
            elif view.is_lost:
                self.lost.append(view)
            elif view.allocation.draining_since is not None:
                self.draining.append(view)
            elif _is_apart_from_network(view, state) or is_stuck_on_full_disk(view, state):
                self.evicted.append(view)
            elif view.allocation.node in state.drained:
                if _can_move(view, state) and unplaced == 0:
                    self.old.append(view)
                else:  # for each successor that fits on no node, one replica stops without a replacement
                    self.evicted.append(view)
                    unplaced = max(0, unplaced - 1)
            elif leaves_broken_disk(view, state):
                (self.old if is_healthy(view) else self.evicted).append(view)
            elif state.spec is not None and view.allocation.workload == state.workload:
                self.current.append(view)
            elif view.allocation.desired == "prepared":
                self.unneeded.append(view)
            else:
                self.old.append(view)
        kept: dict[int, AllocationView] = {}
        # Of two replicas with the same number, the healthy one stays, else the older one
        for view in sorted(self.current, key=lambda other: not is_healthy(other)):
            kept.setdefault(view.allocation.replica, view)
        self.duplicates = [view for view in self.current if kept[view.allocation.replica] is not view]
        self.current = [view for view in self.current if kept[view.allocation.replica] is view]


def _can_move(view: AllocationView, state: ServiceState) -> bool:
    """Return whether a replica on a drained node serves until its successor on another node does. An unhealthy one need
    not stay, and data on the node cannot move."""
    return state.spec is not None and not state.has_own_data and is_healthy(view)


def leaves_broken_disk(view: AllocationView, state: ServiceState) -> bool:
    """Return whether a replica is on a node with a broken disk, and has no data or other tie there."""
    if view.allocation.node not in state.broken or state.spec is None:
        return False
    return is_untied(view, state.spec, state.views)


def _is_left_on_broken_disk(view: AllocationView, state: ServiceState, now: float) -> bool:
    spec = state.spec or state.last_spec
    if view.allocation.node not in state.broken or spec is None:
        return False
    return is_abandoned(view, spec, state.views, now)


def _is_apart_from_network(view: AllocationView, state: ServiceState) -> bool:
    return view.allocation.node not in (None, state.homes.get(view.allocation.replica, view.allocation.node))


def is_stuck_on_full_disk(view: AllocationView, state: ServiceState) -> bool:
    """Return whether a new replica was placed before its node reported a full disk, and could start elsewhere.

    A pull that fills the disk does not count: its end frees the space, and the replica would be placed there again.
    With the node's spare space, the replica can write its state, and its pull or its start fails instead.
    """
    allocation, status = view.allocation, view.status
    if status is None:
        return False
    never_had_image = status.attempt > 1 and status.last_exit is not None and not status.image_digest
    has_failed = never_had_image or _has_failed_in_rollout(view, state)
    could_start_elsewhere = has_failed and any(not one.full_disk for one in state.stats)
    cannot_write = status.phase == "pulling" and _cannot_write_state(status) and allocation.attempt == 1
    if not (could_start_elsewhere or cannot_write):
        return False
    is_bound = state.spec is not None and any(volume.name for volume in state.spec.volumes)
    may_have_data = allocation.inherits_data or state.has_own_data or is_bound
    return not may_have_data and any(node.full_disk for node in state.stats if node.node == allocation.node)


def _cannot_write_state(status: AllocationStatus) -> bool:
    return read_message(status.message, status.reason)[1].kind == "state-unwritten"


def _has_failed_in_rollout(view: AllocationView, state: ServiceState) -> bool:
    """Return whether a replica that the running rollout created is down after a failed start.

    Each replacement has a new deadline, and may fit only on the same node. So replicas that were created after a whole
    deadline without progress do not count: they stay, and fail the rollout.
    """
    allocation, status, rollout = view.allocation, view.status, state.rollout
    if status is None or state.spec is None or rollout is None or rollout.state != "rolling" or view.is_completed:
        return False
    is_new = rollout.started_at <= allocation.created_at < rollout.progress_at + state.spec.update.healthy_deadline_s
    has_failed = allocation.attempt > 1 or _cannot_write_state(status)
    return is_new and has_failed and status.phase != "running"


def _is_unplaceable(view: AllocationView, state: ServiceState) -> bool:
    """Return whether the scheduler finds no node for a replica of the desired workload."""
    allocation = view.allocation
    is_wanted = allocation.desired != "stopped" and allocation.workload == state.workload
    return is_wanted and allocation.node is None and bool(allocation.unplaced)


def is_untried(view: AllocationView, state: ServiceState) -> bool:
    """Return whether no revision with the replica's workload was ever rolled out completely: it was a canary, or part
    of a rollout that a newer revision replaced."""
    return bool(state.proven) and view.allocation.workload not in state.proven


def must_wait(state: ServiceState, groups: Groups) -> bool:
    """Return whether new replicas have to wait for dependencies. A ready replica proves that these are met."""
    return not state.gate.is_open and not any(is_ready(view, state.stats) for view in groups.current)


def is_available(view: AllocationView, state: ServiceState, now: float) -> bool:
    """Return whether the replica has been ready for long enough that an old one may stop. The clock of its node may be
    ahead by less than that time; such a difference is tolerated."""
    if view.is_completed:
        return True
    span_s = state.spec.update.min_healthy_time_s if state.spec is not None else 0.0
    at = available_at(view, span_s)
    return at is not None and is_due(at, now, 2 * span_s) and is_ready(view, state.stats)


def is_ready_or_frozen(view: AllocationView, state: ServiceState) -> bool:
    """Return whether the replica is ready, completed, or frozen by an operator: rollouts wait for none of these."""
    return view.allocation.desired == "frozen" or view.is_completed or is_ready(view, state.stats)
