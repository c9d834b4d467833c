"""Records in the store about deployments: `deployments/D`, `revisions/D/N`, `scale/D/S`, `rollouts/D/S`, `vips/D/S`,
`decisions/…` (docs/architecture.md, "Records")."""

from typing import Literal

import msgspec

from zlayer.model.allocation import Allocation
from zlayer.model.decision import Decision, Level, StepTime
from zlayer.model.deployment import Deployment
from zlayer.model.diagnosis.conditions import Reason
from zlayer.model.edge.http_rules import Maintenance
from zlayer.model.edge.traffic import AllocationLatency, AllocationTraffic
from zlayer.model.ids import NodeId
from zlayer.model.origins import Origins, Sender
from zlayer.model.previews import PreviewPolicy
from zlayer.model.trace import TraceContext

__all__ = [
    "DEPLOYED",
    "AdmissionRecord",
    "CanaryRecord",
    "Decision",
    "DeletedRecord",
    "DeploymentRecord",
    "Level",
    "MemoryMark",
    "PauseRecord",
    "RevisionRecord",
    "RolloutRecord",
    "ScaleRecord",
    "StepTime",
    "VirtualAddress",
    "decided",
]

DEPLOYED = "deployed"  # value of `RevisionRecord.why` for a revision that a user deployed


class DeploymentRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`deployments/D`: the desired state. Admission writes it; the rollout controller deletes it after the deployment
    was deleted."""

    spec: Deployment
    revision: int  # counts accepted specs, from 1
    created_at: float  # Unix seconds
    updated_at: float
    deleting: bool = False
    is_cleared: bool = False  # of a preview that is being deleted: its volumes, secrets and images are gone
    rolled_back_from: int | None = None  # the failed revision that this one replaces automatically
    restores: int | None = None  # the earlier revision whose spec this one copies
    rolled_back_because: str = ""  # why the replaced revision failed
    # By service and endpoint with `auth: {oidc: …}`: when its provider or users last changed. Sessions depend on this
    # time, which is not in the spec, so that no roll-back restores ended ones.
    users_since: dict[str, dict[str, float]] = {}
    # Generated secrets whose value in `spec` the database has yet to get. New replicas of their other users wait.
    unset_passwords: tuple[str, ...] = ()
    # Databases whose data may have another login than `spec`, each with why it has refused; empty: it has not yet. New
    # replicas of their clients wait.
    unset_logins: dict[str, str] = {}
    rolled_back_reason: Reason | None = None  # None also in records of releases up to 0.5.0
    # If only variables or secrets have changed: the revision whose deploy, and whose pause, this one continues
    continues: int = 0
    # A wide network in `allow` admits no containers of other deployments (edge/wide_ranges.py). The first deploy of a
    # file with such a network sets it for good; until then, a revision of 0.7.0 admits them.
    allow_omits_containers: bool = False

    def expires_at(self, production: "DeploymentRecord | None") -> float:
        """Return when this preview is removed. `production`: the record of its app, if that exists."""
        policy = (production.spec.previews if production is not None else None) or PreviewPolicy()
        return self.updated_at + policy.keep_s


class DeletedRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`deleted/D`: what a deployment was allowed when it was deleted. It counts while no deployment has the name."""

    spec: Deployment  # only the fields that name something outside the deployment
    deleted_at: float
    shared_hosts: tuple[tuple[str, str], ...] = ()  # (deployment, host) of others that overlapped its hosts then
    sent: Deployment | None = None  # variables, files and mounts, for a sender who lacks their sources
    origins: Origins | None = None  # of `sent`


class SiteCheck(msgspec.Struct, frozen=True, kw_only=True):
    """A public URL that answered before a deploy of the services behind it, and has to do so again."""

    before: int  # its status
    failure: str = ""  # for users; empty: not judged yet
    may_roll_back: bool = True
    fix: str = ""  # the advice in `failure`


class RevisionRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`revisions/D/N`: an accepted spec. The newest `RolloutLimits.keep_revisions` are kept."""

    spec: Deployment
    revision: int
    created_at: float
    rolled_back_from: int | None = None
    good: bool = False  # the rollout of every service finished, so a roll-back may return to this revision
    # Services whose last answer failed the deploy while the revision was current; an operator's undo skips it
    failing_services: tuple[str, ...] = ()
    by: str = ""  # the user who requested the revision; empty: not known
    why: str = ""  # DEPLOYED, `restart of web`, `back to revision 3` …
    restores: int | None = None  # the earlier revision whose spec this one copies
    note: str = ""  # the caller's note, such as a git commit
    trace: TraceContext | None = None  # trace of the deploy request; None: the request was not traced
    origins: Origins | None = None  # a restart keeps them, and a roll-back restores them
    sender: Sender | None = None
    # Hashes of a caller and what it has agreed to, the newest last. Each revision takes those of the one before
    consents: tuple[str, ...] = ()
    sites: dict[str, SiteCheck] = {}  # by service, whose rollout does not finish until its entry is removed
    backups: dict[str, str] = {}  # by service: the ID of the backup that was made before this revision
    releases: tuple[str, ...] = ()  # of a restart: the jobs that it runs
    sqlite_releases: tuple[str, ...] = ()  # the `release` jobs whose volumes had SQLite: their services stop first
    # The services and jobs whose program has started in the revision before this one, each with a time before that
    started_before: dict[str, float] = {}
    # It was current in a restored state. It may have been in use before the loss, so no automatic roll-back undoes it
    is_recovered: bool = False

    @property
    def file(self) -> str:
        """The file from which the revision stems, as its sender has named it; empty: not known."""
        return self.sender.file if self.sender is not None else ""

    @property
    def is_way_back(self) -> bool:
        """Whether it restores an earlier spec, after a failure or on request."""
        return self.rolled_back_from is not None or self.restores is not None


class MemoryMark(msgspec.Struct, frozen=True, kw_only=True):
    """Memory use before the last change of the replica count. It shows whether memory use depends on the count at
    all."""

    percent: float  # memory use in percent of the limit, averaged over the replicas
    replicas: int
    is_flat: bool = False  # memory use did not change with the count: each replica uses this much in any case


class ScaleRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`scale/D/S`: the desired number of replicas, who set it and why. Only the rollout controller acts on it."""

    wanted: int
    by: Literal["spec", "operator", "autoscale", "demand"]
    reason: str
    at: float
    memory: MemoryMark | None = None  # set by the autoscaler when memory is a target
    wakes_to: int = 0  # with `by` demand and 0 replicas: the service is asleep, and a request restores this count
    stopped: int = 0  # with `by` operator and 0 replicas: the count before, which `zlayer start` restores
    has_marks: bool = False  # of a wait for data: `VolumeRecord.missing` shows what it lacks. Not so before 0.6.0
    is_yielding: bool = False  # the count was lowered for a deploy or a run of the deployment; see `room_for`
    yields_on: NodeId | None = None  # with `is_yielding`: the node on which a replica has to leave
    room_for: int = 0  # with `is_yielding`: the count may rise to this number, for which the nodes have room again


class PauseRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`pauses/D/S`: the proxy holds the service's requests, or answers them with a maintenance page. Without this
    record, it forwards them."""

    at: float
    hold_s: float  # how long a request waits before it is refused; 0: requests are not held
    maintenance: Maintenance | None = None


class CanaryRecord(msgspec.Struct, frozen=True, kw_only=True):
    """The first part of a rollout: some new replicas get a share of the requests, while the other replicas are not
    replaced yet."""

    workload: str  # fingerprint of the new replicas, by which the routing recognizes them
    weight_percent: int
    replicas: int
    began_at: float
    routed_at: float | None = None  # when all of the canary's replicas began to get requests
    passed_at: float | None = None  # when the rollout continued with the other replicas
    is_waiting: bool = False  # there were too few requests for a verdict: an operator has to decide
    counted: tuple[AllocationTraffic, ...] = ()  # traffic of each new replica since the canary started
    last_read: tuple[AllocationTraffic, ...] = ()  # the data planes' counters at the last evaluation
    counted_old: tuple[AllocationTraffic, ...] = ()  # traffic of each old replica since the canary's first request
    last_read_old: tuple[AllocationTraffic, ...] = ()
    latency: tuple[int, ...] = ()  # histogram of the new replicas, with buckets as in AllocationLatency
    latency_before: tuple[int, ...] = ()  # histogram of the old replicas over the same time
    last_latency: tuple[AllocationLatency, ...] = ()  # the data planes' histograms at the last evaluation
    is_in_place: bool = False  # the new replicas took over the volumes of as many old ones, which were stopped
    skipped: str = ""  # why there was no canary although the service declares one

    @property
    def is_running(self) -> bool:
        """Whether the canary is still running, so that the other replicas are not replaced yet."""
        return self.passed_at is None

    @property
    def requests(self) -> int:
        """Requests that the new replicas received."""
        return sum(traffic.requests for traffic in self.counted)

    @property
    def errors(self) -> int:
        """Requests to the new replicas that were answered with a 5xx status."""
        return sum(traffic.errors for traffic in self.counted)


class RolloutRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`rollouts/D/S`: progress of a service's rollout to `revision`. Written by the rollout controller; operators pause
    and promote it."""

    revision: int
    state: Literal["rolling", "done", "failed", "rolled-back"]
    started_at: float
    # when `available` last grew, or the last time that only draining replicas were left to wait for; otherwise the
    # rollout's start or end
    progress_at: float
    # the rollout finished without any replica; the first replicas decide whether the revision is good
    is_unproven: bool = False
    available: int = 0  # the highest number of new replicas that were ready for `min_healthy_time` at the same time
    message: str = ""
    canary: CanaryRecord | None = None
    paused_at: float | None = None  # when an operator paused the rollout; no old replica is replaced meanwhile
    # The newest revision in which a replica with data was ready, and so may have converted the data; 0: none
    data_revision: int = 0
    reason: Reason | None = None  # of `message` when the rollout has failed; None also up to release 0.5.0

    def is_paused_since(self, revision: int) -> bool:
        """Return whether this is a paused rollout to `revision` or a later one."""
        return self.state == "rolling" and self.paused_at is not None and self.revision >= revision


class VirtualAddress(msgspec.Struct, frozen=True, kw_only=True):
    """`vips/D/S`: the addresses of a service. They stay the same as long as the deployment contains the service."""

    deployment: str
    service: str
    address4: str
    address6: str


def decided(
    allocation: Allocation,
    kind: str,
    message: str,
    *,
    at: float,
    level: Level = "info",
    took_s: float = 0.0,
    steps: tuple[StepTime, ...] = (),
) -> Decision:
    """Return an event about one allocation. `at` is in Unix seconds."""
    if allocation.run:
        part = f", container {allocation.replica}" if allocation.replica > 1 else ""
        message = f"run {allocation.run}{part}: {message}"
    return Decision(
        at=at,
        kind=kind,
        deployment=allocation.deployment,
        service=allocation.service,
        replica=0 if allocation.run else allocation.replica,
        allocation=allocation.id,
        revision=allocation.revision,
        message=message,
        level=level,
        took_s=took_s,
        steps=steps,
    )


class AdmissionRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`admission/last`: updated by every transaction that assigns or releases names, public endpoints or addresses. So
    two such transactions cannot both succeed on the same state."""

    deployment: str
    at: float
