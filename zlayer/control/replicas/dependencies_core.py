"""Decides whether a service may start, by its `depends`. Pure. The rollout, restarts and runs of jobs all use this.

A dependency is judged by its current declaration: while an update replaces it, dependent services wait for the new
replicas. Its `timeout` starts when the dependency may start itself, so timeouts in a chain add up. A sleeping
dependency counts as met, since a request wakes it. One that cannot start, or that an operator stopped or froze, fails
at once. A failed gate still opens as soon as the condition is met, without another deploy.
"""

from collections.abc import Mapping, Sequence
from graphlib import TopologicalSorter
from typing import Literal

import msgspec

from zlayer.control.jobs.job_status_core import JobProgress
from zlayer.control.replicas.readiness_core import is_about_to_listen, is_due, is_healthy, is_ready, why_not_ready
from zlayer.control.replicas.restart_core import is_given_up
from zlayer.model.allocation import AllocationView
from zlayer.model.deployment import AdaptiveScale, Dependency, Service
from zlayer.model.ids import replica_name
from zlayer.model.node import NodeStats
from zlayer.model.records import DeploymentRecord, ScaleRecord
from zlayer.model.storage.data import WITHOUT_DATA
from zlayer.model.storage.stored_passwords import unset_passwords
from zlayer.model.workload import fingerprint

NOT_REPORTED = "waits until the nodes have reported"


class Gate(msgspec.Struct, frozen=True, kw_only=True):
    """Whether a service may start. `why`: what it waits for, why it failed, or why it may start."""

    state: Literal["open", "waiting", "failed"] = "open"
    why: str = ""
    is_warning: bool = False  # the service may start although a dependency is not met
    ask_at: float | None = None  # when the result can change without a change of records

    @property
    def is_open(self) -> bool:
        return self.state == "open"


OPEN = Gate()


class Target(msgspec.Struct, frozen=True, kw_only=True):
    """A service that others depend on."""

    deployment: str
    spec: Service
    wanted: int = 0  # replicas
    is_manual: bool = False  # an operator set the number of replicas
    lacks_data: bool = False  # stopped until its data is restored on a new machine
    views: tuple[AllocationView, ...] = ()  # live replicas of the current declaration


class Dependencies(msgspec.Struct, frozen=True, kw_only=True):
    """The services of one deployment that others depend on. `is_known`: every node has reported since this control
    process started; statuses stored before that may be older than a reboot."""

    targets: Mapping[str, Target] = {}
    jobs: Mapping[str, JobProgress] = {}
    stats: tuple[NodeStats, ...] = ()
    is_known: bool = True
    failed: frozenset[str] = frozenset()  # services whose rollout to the current revision has failed


def target_of(deployment: str, spec: Service, scale: ScaleRecord | None, views: Sequence[AllocationView]) -> Target:
    """Return the service `spec` with the live ones of its allocations (`views`) that run this spec."""
    workload = fingerprint(spec)
    live = tuple(
        view
        for view in views
        if view.allocation.workload == workload
        and view.allocation.desired != "stopped"
        and view.allocation.draining_since is None
    )
    return Target(
        deployment=deployment,
        spec=spec,
        wanted=scale.wanted if scale is not None else 0,
        is_manual=scale is not None and scale.by == "operator",
        lacks_data=scale is not None and scale.reason == WITHOUT_DATA,
        views=live,
    )


def dependencies_of(
    record: DeploymentRecord,
    scales: Mapping[str, ScaleRecord],
    views: Mapping[str, Sequence[AllocationView]],
    stats: tuple[NodeStats, ...],
    started_at: float,
    jobs: Mapping[str, JobProgress] | None = None,
    more: Sequence[Dependency] = (),
) -> Dependencies:
    """Return what the gates of a deployment's services depend on. Mappings are by service. `started_at`: when this
    control process started. Services that neither another service nor `more` depends on are skipped."""
    services = record.spec.services
    written = (dependency for service in services.values() for dependency in service.depends)
    named = {dependency.service for dependency in (*written, *more)} & services.keys()
    targets = {
        name: target_of(record.spec.name, services[name], scales.get(name), views.get(name, ())) for name in named
    }
    return Dependencies(
        targets=targets, jobs=jobs or {}, stats=stats, is_known=not named or has_reported(stats, started_at)
    )


def has_reported(stats: Sequence[NodeStats], started_at: float) -> bool:
    """Return whether every node that reports has done so after `started_at`, when this control process started."""
    return bool(stats) and all(node.at >= started_at for node in stats)


def evaluate_gate(depends: Sequence[Dependency], dependencies: Dependencies, waiting_since: float, now: float) -> Gate:
    """Return whether a service may start that waits since `waiting_since`. The worst dependency decides."""
    if not depends:
        return OPEN
    if not dependencies.is_known:
        return Gate(state="waiting", why=NOT_REPORTED)
    gates = [_gate_of_service(dependency, dependencies, waiting_since, now) for dependency in depends]
    for state in ("failed", "waiting"):
        worst = [gate for gate in gates if gate.state == state]
        if worst:
            times = [gate.ask_at for gate in gates if gate.ask_at is not None]
            return Gate(state=state, why=", and ".join(gate.why for gate in worst), ask_at=min(times, default=None))
    return Gate(why=", and ".join(gate.why for gate in gates), is_warning=any(gate.is_warning for gate in gates))


def gate_of_databases(waits: Sequence[Dependency], dependencies: Dependencies, since: float, now: float) -> Gate:
    """Return whether a `release` that waits since `since` may start, by its `list_database_waits`.

    The file has not asked for these waits, so none fails or lasts for ever: the command may not need the database.
    """
    if waits and not dependencies.is_known:
        return Gate(state="waiting", why=NOT_REPORTED)
    for wait in waits:
        target = dependencies.targets.get(wait.service)
        if target is None or target.lacks_data:
            continue
        has_started = _started_at(target) is not None
        gate = _gate_of_service(wait, dependencies, since, now)
        if gate.is_open or (has_started and not _is_trying(target)):
            continue
        if has_started:
            return gate
        if not is_due(since + wait.timeout_s, now, wait.timeout_s):
            return msgspec.structs.replace(gate, ask_at=since + wait.timeout_s)
    return OPEN


def gate_of_passwords(record: DeploymentRecord, service: Service) -> Gate:
    """Return whether the databases have the passwords with which the service would start. Databases never wait."""
    unset = unset_passwords(record)
    for database, secrets in unset.items() if service.name not in unset else ():
        if not service.secrets.keys().isdisjoint(secrets):
            return Gate(state="waiting", why=f"waits until {database} runs and its password is changed")
    for name, why in record.unset_logins.items() if service.name not in record.unset_logins else ():
        server = record.spec.services[name]
        is_client = _depends_on(service, name) or not service.secrets.keys().isdisjoint(server.secrets)
        if is_client and not _depends_on(server, service.name):
            return Gate(state="failed" if why else "waiting", why=why or f"waits until {name} accepts its login")
    return OPEN


def _depends_on(service: Service, name: str) -> bool:
    return any(dependency.service == name for dependency in service.depends)


def longest_start_s(services: Mapping[str, Service]) -> float:
    """Return the longest time until a revision is judged: all waits in a row, then the time to become healthy."""
    order = TopologicalSorter(
        {name: [dependency.service for dependency in service.depends] for name, service in services.items()}
    )
    waits_s: dict[str, float] = {}
    for name in order.static_order():
        depends = services[name].depends if name in services else ()
        waits_s[name] = max((waits_s[dependency.service] + dependency.timeout_s for dependency in depends), default=0.0)
    return max((waits_s[name] + _own_start_s(service) for name, service in services.items()), default=0.0)


def _own_start_s(service: Service) -> float:
    steps_s = sum(step.timeout_s * (step.retry + 1) for step in service.init.steps)
    canary = service.update.canary
    return steps_s + service.update.healthy_deadline_s + (canary.hold_s if canary is not None else 0.0)


def _gate_of_service(dependency: Dependency, dependencies: Dependencies, waiting_since: float, now: float) -> Gate:
    if dependency.service in dependencies.jobs:
        return _gate_of_job(dependency, dependencies.jobs[dependency.service], waiting_since, now)
    target = dependencies.targets.get(dependency.service)
    if target is None:  # `zlayer validate` refuses this; older records must not block the service for ever
        return Gate(why=f"{dependency.service} is not declared", is_warning=True)
    name, condition = dependency.service, dependency.condition
    if _is_asleep(target):
        return Gate(why=f"{name} sleeps, and a request wakes it")
    if target.lacks_data:
        return Gate(state="waiting", why=f"waits until {name} has its data: zlayer restore --all")
    if problem := _why_unmeetable(target):
        return _unmet_gate(dependency, f"{name} {problem}")
    if any(view.is_completed for view in target.views):
        return Gate(why=f"{name} has completed")
    if _is_met(condition, target, dependencies.stats):
        return Gate(why=f"{name} {_HAS[condition]}")
    if dependency.on_timeout == "fail" and name in dependencies.failed and not _is_trying(target):
        return Gate(state="failed", why=f"{name} has failed: {_describe_unready(target, dependencies.stats)}")
    started_at = _started_at(target)
    if started_at is None:  # the dependency waits for its own dependencies
        return Gate(state="waiting", why=f"waits until {name} {_HAS[condition]}")
    until = max(waiting_since, started_at) + dependency.timeout_s
    if not is_due(until, now, dependency.timeout_s):
        return Gate(state="waiting", why=f"waits until {name} {_HAS[condition]}", ask_at=until)
    if condition == "started" and any(map(_is_running, target.views)):  # the new version may need no port
        return Gate(why=f"{name} {_HAS[condition]}")
    text = f"{name} {_HAD_NOT[condition]} within {dependency.timeout_s:g} s"
    return _unmet_gate(dependency, f"{text}: {_describe_unready(target, dependencies.stats)}")


def _gate_of_job(dependency: Dependency, job: JobProgress, waiting_since: float, now: float) -> Gate:
    """Return whether a job that a service depends on has started, or has completed successfully."""
    name, condition = dependency.service, dependency.condition
    if job.outcome == "succeeded" or (condition == "started" and job.begun_at is not None):
        return Gate(why=f"{name} {_HAS[condition]}")
    if job.outcome == "failed":
        return _unmet_gate(dependency, f"{name} has failed: {job.why}")
    until = max(waiting_since, job.begun_at) + dependency.timeout_s if job.begun_at is not None else None
    if until is None or not is_due(until, now, dependency.timeout_s):
        return Gate(state="waiting", why=f"waits until {name} {_HAS[condition]}", ask_at=until)
    return _unmet_gate(dependency, f"{name} {_HAD_NOT[condition]} within {dependency.timeout_s:g} s")


_HAS = {"started": "runs", "healthy": "is healthy", "ready": "is ready", "completed": "has completed"}
_HAD_NOT = {
    "started": "did not run",
    "healthy": "was not healthy",
    "ready": "was not ready",
    "completed": "did not complete",
}


def _unmet_gate(dependency: Dependency, why: str) -> Gate:
    """Return the gate for a dependency that is not met, as `on_timeout` says."""
    if dependency.on_timeout == "fail":
        return Gate(state="failed", why=why)
    return Gate(why=f"{why}; on_timeout: {dependency.on_timeout}", is_warning=dependency.on_timeout == "warn")


def _is_met(condition: str, target: Target, stats: Sequence[NodeStats]) -> bool:
    """One ready replica is enough: the service can be reached through it."""
    match condition:
        case "started":
            # Until a successor listens, the proxy accepts its connections. A client that waits for the port, as
            # wait-for-it.sh does, would continue too early.
            return any(_is_running(view) and not is_about_to_listen(view) for view in target.views)
        case "healthy":
            return any(is_healthy(view) for view in target.views)
        case "ready":
            return any(is_ready(view, stats) for view in target.views)
        case _:
            return False


def _is_running(view: AllocationView) -> bool:
    status = view.status
    return status is not None and status.phase == "running" and status.attempt == view.allocation.attempt


def _is_trying(target: Target) -> bool:
    """Return whether a replica runs, or a restart may succeed."""
    for view in target.views:
        is_lasting = view.status is not None and view.status.exit is not None and not view.status.exit.temporary
        if not (view.allocation.desired == "prepared" or is_lasting or is_given_up(view, target.spec)):
            return True
    return False


def _may_sleep(target: Target) -> bool:
    return isinstance(target.spec.scale, AdaptiveScale) and target.spec.scale.min == 0


def _is_frozen(target: Target) -> bool:
    return bool(target.views) and all(view.allocation.desired == "frozen" for view in target.views)


def _is_asleep(target: Target) -> bool:
    has_none = _may_sleep(target) and target.wanted == 0 and not target.is_manual
    return has_none or any(view.allocation.asleep_since is not None for view in target.views)


def _why_unmeetable(target: Target) -> str:
    """Return why the condition cannot be met by waiting; empty: it can."""
    place = f"{target.deployment}/{target.spec.name}"
    if target.spec.rtype != "service":
        return ""
    if target.wanted == 0:
        return f"has no replicas; to start one: zlayer scale {place} 1"
    return f"is frozen; to undo: zlayer thaw {place}" if _is_frozen(target) else ""


def _started_at(target: Target) -> float | None:
    """Return the time since which the dependency itself may start; None: it may not yet."""
    views = [view.allocation for view in target.views if view.allocation.desired != "prepared"]
    return min((max(allocation.created_at, allocation.released_at) for allocation in views), default=None)


def _describe_unready(target: Target, stats: Sequence[NodeStats]) -> str:
    """Return the state of the first replica that is not ready, for messages."""
    first = next((view for view in target.views if not is_ready(view, stats)), None)
    if first is None:
        return "it has no replica"
    allocation = first.allocation
    name = replica_name(allocation.deployment, allocation.service, allocation.replica)
    return f"{name}: {why_not_ready(first, stats)}"
