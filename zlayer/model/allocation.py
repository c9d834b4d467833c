"""The records of one replica: its desired state (Allocation) and the state that its node observed (AllocationStatus).

Observed state is ordered by (attempt, phase) and only advances. Health and rotation are separate fields.
"""

from collections.abc import Container, Iterable, Mapping
from http import HTTPStatus
from typing import Literal

import msgspec

from zlayer.model.deployment import Health, Service
from zlayer.model.diagnosis.conditions import Reason
from zlayer.model.exits import EndCause, ExitRecord
from zlayer.model.ids import AllocationId, NodeId, replica_name
from zlayer.model.storage.data_files import DataPath

__all__ = [
    "BY_THE_MACHINE",
    "HOLDER",
    "PHASES",
    "READ_OUTPUT",
    "STATE_UNWRITTEN",
    "WAITS_FOR_VOLUME",
    "Allocation",
    "AllocationStatus",
    "AllocationView",
    "Answer",
    "Assignment",
    "Desired",
    "EndCause",
    "ExitRecord",
    "HealthState",
    "Phase",
    "Rotation",
    "RunCommand",
]

Desired = Literal["prepared", "running", "frozen", "stopped"]
Phase = Literal["waiting", "pulling", "creating", "running", "stopping", "stopped"]
HealthState = Literal["unknown", "starting", "healthy", "unhealthy"]
Rotation = Literal["in", "draining", "out"]

BY_THE_MACHINE: frozenset[EndCause] = frozenset({"gone", "cut-off", "shut-down"})
"""Causes that are no fault of the workload."""

HOLDER = "/.zlayer-holder"  # in the container of an interactive run: waits, and starts commands
READ_OUTPUT = "--zlayer-read"  # the command of a session that reads the output of a streamed run

STATE_UNWRITTEN = "cannot write the allocation's state"  # start of a status message
WAITS_FOR_VOLUME = "waits: volume"  # start of `Allocation.unplaced` while a move or a restore has locked a volume

PHASES: tuple[Phase, ...] = ("waiting", "pulling", "creating", "running", "stopping", "stopped")


class RunCommand(msgspec.Struct, frozen=True, kw_only=True):
    """What one run does in place of its service's own command. Empty fields keep the service's values."""

    args: tuple[str, ...] | None = None
    env: dict[str, str] = {}  # added to the service's variables; `$S:` and `$E:` are text here
    user: str = ""
    workdir: str = ""
    is_interactive: bool = False  # the container waits for the command, which comes with its terminal
    is_streamed: bool = False  # the command waits up to a minute for a session that reads its output

    def apply_to(self, service: Service) -> Service:
        """Return the service as this run's containers get it: without a health check, because the command ends."""
        command = msgspec.structs.replace(
            service.command,
            args=("-",) if self.is_interactive else service.command.args if self.args is None else self.args,
            workdir=self.workdir or service.command.workdir,
        )
        env = {name: f"${value}" if value.startswith(("$E:", "$S:")) else value for name, value in self.env.items()}
        return msgspec.structs.replace(
            service,
            command=command,
            env={**service.env, **env},
            filled=tuple(place for place in service.filled if place.removeprefix("env.") not in env),
            user=self.user or service.user,
            health=Health(),
            stop=msgspec.structs.replace(service.stop, signal="SIGTERM") if self.is_interactive else service.stop,
        )


class Allocation(msgspec.Struct, frozen=True, kw_only=True):
    """`allocations/ID`: written by the rollout controller (desired state), the scheduler (node) and the restart
    controller (attempt). Each write is guarded by the record's revision."""

    id: AllocationId
    deployment: str
    service: str
    replica: int  # number of the replica, from 1
    revision: int  # revision of the deployment from which the replica was created
    workload: str  # fingerprint of everything that requires a new container when it changes (model.workload)
    desired: Desired = "running"
    node: NodeId | None = None  # None: not placed yet
    attempt: int = 1
    start_at: float = 0.0  # Unix seconds: the earliest start of the attempt
    failures: int = 0  # consecutive ones, for the back-off
    late_restarts: int = 0  # consecutive restarts of attempts that stayed unhealthy, for their back-off
    interruptions: int = 0  # attempts that the machine ended; they do not count as restarts of the workload
    released_at: float = 0.0  # when a prepared allocation may start, because the replica that it replaces has stopped
    # the replica will stop as soon as it has no open requests, and serves until then
    yielding_since: float | None = None
    draining_since: float | None = None  # start of draining: the replica gets no new requests
    drain_s: float | None = None  # time limit for open requests while draining; None: `stop.drain` of the service
    stopped_at: float | None = None  # when `stopped` became the desired state
    created_at: float = 0.0
    epoch: int = 0
    unplaced: str = ""  # why the scheduler found no node
    run: str = ""  # number of the run that the container belongs to; empty: the allocation is a replica
    command: RunCommand | None = None  # what the run does instead of the service's command
    # the replica's processes are paused; it stays in the routing, and a request wakes it
    asleep_since: float | None = None
    waits_for: str = ""  # what a prepared allocation waits for in addition, for users
    waits_since: float = 0.0  # Unix seconds
    inherits_data: bool = False  # the replica takes over its predecessor's data in volumes that only the image declares
    is_too_large: bool = False  # the replica does not fit any known node, not even an empty one
    killed_at: tuple[float, ...] = ()  # the last three times that it was killed, or crashed after it had started
    expected_ports: tuple[int, ...] = ()  # `AllocationView.ports` of the service's newest replica before this one
    unplaced_reason: Reason | None = None  # None: `unplaced` is empty, or of a release up to 0.5.0
    crashed_at: tuple[float, ...] = ()  # the last three crashes soon after a start, which `killed_at` lacks

    @property
    def name(self) -> str:
        """The displayed name: `deployment.service.replica`, or `deployment.service.run` for a run. A run's further
        containers have their number appended."""
        if not self.run:
            return replica_name(self.deployment, self.service, self.replica)
        number = f"-{self.replica}" if self.replica > 1 else ""
        return f"{self.deployment}.{self.service}.{self.run}{number}"

    @property
    def is_leaving(self) -> bool:
        """Whether it gets no new requests, but may finish the open ones."""
        return self.draining_since is not None or self.desired == "frozen"


class Answer(msgspec.Struct, frozen=True, kw_only=True):
    """How a replica that serves last answered the request of `health.first_request`."""

    status: int  # 0: it did not answer
    text: str  # for users
    is_failure: bool = False  # a deploy fails because of it

    @property
    def is_missing(self) -> bool:
        """Whether the request got no answer. While the replica is unconfirmed, the request is still open."""
        return self.is_failure and not self.status

    @property
    def is_error(self) -> bool:
        """Whether it is reported, and the request is repeated. A server without GET answers 501."""
        return self.is_failure or (self.status >= 500 and self.status != 501)


# How the check of an unhealthy replica fails, if the replica was healthy and may still serve; empty: in another way
CheckFailure = Literal["", "timeout", "maintenance"]
Hold = Literal["", "uncompared", "behind"]
HOLD_TEXTS: Mapping[Hold, str] = {
    "uncompared": "waits up to a minute for the position of its standby, because its machine has booted",
    "behind": "gets no clients, because it lacks commits that it once had, as after a snapshot of its machine",
}


def is_maintenance(status: int, headers: Container[str]) -> bool:
    """Return whether an answer is an app's maintenance page (RFC 9110 section 15.6.4). `headers`: in lower case."""
    return status == HTTPStatus.SERVICE_UNAVAILABLE and "retry-after" in headers


class AllocationStatus(msgspec.Struct, frozen=True, kw_only=True):
    """`status/ID`: what the node observed. Only the allocation's node writes it, through dispatch."""

    id: AllocationId
    node: NodeId
    attempt: int
    phase: Phase
    health: HealthState = "unknown"
    rotation: Rotation = "out"
    frozen: bool = False
    address4: str = ""
    address6: str = ""
    container: str = ""
    pid: int = 0
    image_digest: str = ""
    prepared: bool = False  # the image is available, and all checks before the start have passed
    started_at: float | None = None
    healthy_since: float | None = None  # start of the current healthy period
    unhealthy_since: float | None = None  # None: it is not unhealthy, or the attempt was never healthy
    exit: ExitRecord | None = None  # how the current attempt ended
    last_exit: ExitRecord | None = None  # how the previous attempt ended
    message: str = ""  # what the replica is doing, or why it failed, for users
    at: float = 0.0
    asleep: bool = False  # the replica's processes are paused until a request arrives; it can stay in the routing
    roused_from: float | None = None  # the `asleep_since` of the sleep that a request ended
    initializing: bool = False  # an init step is running
    initialized_at: float | None = None  # when the init steps first completed
    isolated: str = ""  # container of a crashed attempt, kept for inspection; empty: none
    # the image declares volumes, so the replica must stop before the next one with its number starts
    keeps_data: bool = False
    unmounted_databases: tuple[str, ...] = ()  # some SQLite files and PostgreSQL lock files outside the volumes
    unmounted_data: tuple[DataPath, ...] = ()  # some of the data there: databases, and with `disposable` all kinds
    is_unconfirmed: bool = False  # it must answer its first request again before an old replica stops
    error: Answer | None = None  # the last answer of a healthy replica, if it is an error
    # the node admits and counts connections that do not pass the proxy (model.direct_path); earlier releases do not
    takes_direct: bool = False
    boot: str = ""  # the start of the machine's boot id; empty: unknown
    is_overloaded: bool = False  # unhealthy only because its check waits behind requests, which it answers
    is_exhausted: bool = False  # a database counts as healthy, although it had no connection for its check
    is_completed: bool = False  # the replica has exited with 0, and its service's `restart` lets it stay so
    check_failure: CheckFailure = ""
    maintenance_until: float | None = None  # when the check of the unhealthy replica stopped getting that page
    runs_command: bool = False  # a command of `exec` runs in the unhealthy replica
    # With `like_docker`: TCP ports on which the node has seen the replica listen; None: not known yet
    ports: tuple[int, ...] | None = None
    is_grace_ending: bool = False  # the replica is still stopping, `Stop.streams_s` after its signal
    set_aside: tuple[str, ...] | None = None  # the volume of which a failed first start has become a former copy
    reason: Reason | None = None  # of `message`; None: the node runs a release up to 0.5.0
    # Set by the servers: why a running database gets no connections (`find_hold` in storage/standby_holds.py)
    hold: Hold = ""

    @property
    def order(self) -> tuple[int, int]:
        """(attempt, phase), which only increases: a report with a smaller value is outdated."""
        return (self.attempt, PHASES.index(self.phase))

    @property
    def is_ready(self) -> bool:
        """Whether the routing may contain the replica."""
        return self.phase == "running" and self.health == "healthy" and not (self.frozen or self.hold)

    def with_report(self, report: "AllocationStatus") -> "AllocationStatus | None":
        """Return what replaces this stored status when its node sends `report`; None: the report is outdated.

        In a power cut, a node can lose its record of a start, and then repeats the attempt. Its reports look outdated
        until the container runs again, but they show that the stored health is not true any more.
        """
        if report.order >= self.order:
            return report
        if self.phase != "running" or not (self.boot and report.boot) or self.boot == report.boot:
            return None
        return msgspec.structs.replace(
            self, health="unknown", healthy_since=None, pid=0, message="starts again: the node was restarted"
        )


class Assignment(msgspec.Struct, frozen=True, kw_only=True):
    """Everything that a node needs to run one allocation, without further requests."""

    allocation: Allocation
    service: Service
    hosts: tuple[tuple[str, str], ...] = ()  # (name, address) for /etc/hosts: reachable virtual addresses
    networks: tuple[str, ...] = ()  # networks of the container, for isolation
    note: str = ""  # of the allocation's revision, such as a git commit; for exported logs
    environment: str = ""  # of the deployment, for exported logs; empty: production
    deployment_created_at: float = 0.0  # distinguishes the logs of deployments that had the same name; 0: unknown


class AllocationView(msgspec.Struct, frozen=True, kw_only=True):
    """An allocation with its last status, as controllers and the API read them."""

    allocation: Allocation
    status: AllocationStatus | None
    mod_revision: int = 0  # mod_revision of the allocation record
    status_revision: int = 0  # mod_revision of the status record; 0: there is none yet
    # an earlier revision of the status, from which on the routing contains the replica without a break; 0: not known
    routed_from: int = 0
    node_name: str = ""  # the displayed name; empty: the node's ID is used
    silent_since: float | None = None  # the allocation's node does not report since then: `status` is outdated
    is_lost: bool = False  # the node has not reported for so long that another replica may take this one's place
    is_node_lost: bool = False  # the node was given up, even if the replica has to wait for it

    @property
    def node(self) -> str:
        """The displayed name of its node; empty: not placed yet."""
        return self.node_name or self.allocation.node or ""

    @property
    def ports(self) -> tuple[int, ...]:
        """The TCP ports on which the replica listens, or probably will."""
        seen = self.status.ports if self.status is not None else None
        return self.allocation.expected_ports if seen is None else seen

    @property
    def is_completed(self) -> bool:
        """Whether the replica has done its work, and does not start again."""
        return self.status is not None and self.status.is_completed and self.status.attempt == self.allocation.attempt


def find_ports(views: Iterable[AllocationView]) -> tuple[int, ...]:
    """Return the ports of a service's newest replica."""
    replicas = (view for view in views if not view.allocation.run)
    newest = max(replicas, key=lambda view: view.allocation.created_at, default=None)
    return newest.ports if newest is not None else ()
