"""Derives from a deployment's snapshot what the rollout of one service depends on, and the events of its steps."""

from collections.abc import Sequence

import msgspec

from zlayer.control.replicas.dependencies_core import OPEN, Dependencies, Gate, evaluate_gate
from zlayer.control.replicas.deploy_order_core import Order, with_order
from zlayer.control.replicas.readiness_core import is_gone
from zlayer.control.replicas.release_stops_core import list_stops
from zlayer.control.rollout.broken_disk_core import is_abandoned
from zlayer.control.rollout.deployment_core import find_last_spec, last_good, list_newer_services, stop_of
from zlayer.control.rollout.deployment_snapshot import DeploymentSnapshot
from zlayer.control.rollout.images_core import gate_of_images
from zlayer.control.rollout.service_core import Origin, ServiceState
from zlayer.control.rollout.stand_in_core import allows_stand_ins
from zlayer.control.rollout.startup_core import Startup, startup_of
from zlayer.model.deployment import Service
from zlayer.model.ids import NodeId
from zlayer.model.jobs import has_runs
from zlayer.model.records import (
    Decision,
    Level,
    RolloutRecord,
)
from zlayer.model.workload import fingerprint


def state_of_service(snapshot: DeploymentSnapshot, name: str, watched_since: float) -> ServiceState:
    """Return everything that decides the rollout of one service, except its gate and the other services."""
    record = snapshot.record.value
    spec = None if record.deleting else record.spec.services.get(name)
    scale, rollout = snapshot.scales.get(name), snapshot.rollouts.get(name)
    revision = snapshot.revisions.get(record.revision)
    proven, good = _proven_services(snapshot, name), last_good(record, snapshot.specs)
    earlier = good.spec.services.get(name) if good is not None else None
    return ServiceState(
        deployment=record.spec.name,
        service=name,
        revision=record.revision,
        rolled_back_from=record.rolled_back_from,
        continues=record.continues,
        keeps_newer_image=name in list_newer_services(record, snapshot.specs.get(record.restores or 0)),
        spec=spec,
        last_spec=find_last_spec(name, record, snapshot.specs),
        workload=fingerprint(spec) if spec is not None else "",
        stop=stop_of(name, record, snapshot.specs),
        wanted=scale.value.wanted if scale is not None and not (spec is not None and has_runs(spec)) else 0,
        views=tuple(snapshot.views.get(name, ())),
        rollout=rollout.value if rollout is not None else None,
        stats=snapshot.stats,
        can_roll_back=good is not None,
        last_good=Origin(good.revision, fingerprint(earlier)) if good is not None and earlier is not None else None,
        proven=frozenset(proven),
        repeatable=frozenset(workload for workload, service in proven.items() if allows_stand_ins(service)),
        watched_since=watched_since,
        drained=frozenset() if name in snapshot.switching else snapshot.drained,
        broken=snapshot.broken,
        homes=_homes_of(snapshot, spec.network.share) if spec is not None and spec.network.share else {},
        has_stopping_dependents=_has_stopping_dependents(snapshot, name),
        site=revision.value.sites.get(name) if revision is not None else None,
        is_autoscaled=scale is not None and scale.value.by == "autoscale",
        is_network_shared=any(other.network.share == name for other in record.spec.services.values()),
        yields_on=scale.value.yields_on if scale is not None else None,
        awaits_room=_awaits_room(snapshot, name),
    )


def list_active_services(snapshot: DeploymentSnapshot, now: float) -> frozenset[str]:
    """Return the services with a replica or run that may still run, and whose stop is awaited."""
    record, active = snapshot.record.value, set()
    for name, views in (*snapshot.views.items(), *snapshot.runs.items()):
        spec, stop = find_last_spec(name, record, snapshot.specs), stop_of(name, record, snapshot.specs)
        for view in views:
            is_stuck = view.allocation.node in snapshot.broken and not view.allocation.run
            is_left = is_stuck and spec is not None and is_abandoned(view, spec, views, now)
            if not (is_left or is_gone(view, snapshot.stats, now, stop)):
                active.add(name)
                break
    return frozenset(active)


def _awaits_room(snapshot: DeploymentSnapshot, name: str) -> bool:
    """Return whether a replica has no node while one of its own service, or of a service that yields, drains."""
    if all(view.allocation.node is not None for view in snapshot.views.get(name, ())):
        return False
    names = {name, *(other for other, scale in snapshot.scales.items() if scale.value.is_yielding)}
    allocations = (view.allocation for other in names for view in snapshot.views.get(other, ()))
    return any(one.draining_since is not None and one.desired != "stopped" for one in allocations)


def _has_stopping_dependents(snapshot: DeploymentSnapshot, name: str) -> bool:
    """Return whether a service with `like_docker` has dependents that are stopped or deleted, and still run."""
    record, scales = snapshot.record.value, snapshot.scales
    service = record.spec.services.get(name)
    if service is None or not service.like_docker:
        return False
    return any(
        view.status is not None and view.status.phase in ("running", "stopping") and view.silent_since is None
        for other in record.spec.services.values()
        if record.deleting or (other.name in scales and scales[other.name].value.wanted == 0)
        if any(dependency.service == name for dependency in other.depends)
        for view in snapshot.views.get(other.name, ())
        if view.allocation.node not in snapshot.broken  # a hung disk keeps them from stopping
    )


def _homes_of(snapshot: DeploymentSnapshot, service: str) -> dict[int, NodeId]:
    """Return the node of each replica of the service; that of the successor while a replica is being replaced."""
    allocations = [view.allocation for view in snapshot.views.get(service, ()) if not view.is_lost]
    return {
        allocation.replica: allocation.node
        for allocation in sorted(allocations, key=lambda allocation: allocation.created_at)
        if allocation.node is not None and allocation.desired != "stopped" and allocation.draining_since is None
    }


def _proven_services(snapshot: DeploymentSnapshot, name: str) -> dict[str, Service]:
    """Return the service in the revisions that were rolled out completely, by workload."""
    services = (revision.spec.services.get(name) for revision in snapshot.specs.values() if revision.good)
    return {fingerprint(service): service for service in services if service is not None}


def read_startups(snapshot: DeploymentSnapshot, now: float) -> dict[str, Startup]:
    """Return how far each declared service has started."""
    record = snapshot.record.value
    good, startups = last_good(record, snapshot.specs), {}
    for name, service in record.spec.services.items():
        rollout, scale = snapshot.rollouts.get(name), snapshot.scales.get(name)
        startups[name] = startup_of(
            service,
            (snapshot.runs if has_runs(service) else snapshot.views).get(name, ()),
            rollout.value if rollout is not None else None,
            scale.value.wanted if scale is not None else 0,
            record.revision,
            snapshot.stats,
            good.revision if good is not None else 0,
            now,
        )
    return startups


def gate_of_service(
    state: ServiceState, dependencies: Dependencies, missing: Sequence[str], now: float, order: Order
) -> Gate:
    """Return whether the service's dependencies, the deploy's order and the images allow its replicas to start."""
    if state.spec is None:
        return OPEN
    waiting_since = [
        view.allocation.waits_since
        for view in state.views
        if view.allocation.desired == "prepared" and view.allocation.workload == state.workload
        if view.allocation.waits_for
    ]
    depends = with_order(state.spec, order).depends
    gate = evaluate_gate(depends, dependencies, max(state.watched_since, min(waiting_since, default=now)), now)
    images = gate_of_images(state.service, missing, state.views, state.workload)
    # If the service may start, the gate of its dependencies has the reason
    return images if gate.is_open and not images.is_open else gate


def find_release(snapshot: DeploymentSnapshot, name: str) -> str:
    """Return the `release` that is about to migrate, or migrates, the service's SQLite database; empty: none."""
    stops = list_stops(snapshot.record.value, snapshot.specs, snapshot.stopping_jobs).items()
    users = ((job, service) for job, services in stops for service in services if service.rtype == "service")
    return next((job for job, service in users if service.name == name), "")


def with_release(state: ServiceState, release: str, dependencies: Dependencies) -> ServiceState:
    """Return the state of a service that must not run beside this job. If it is unchanged, it also starts again after
    the job has failed."""
    progress, gate = dependencies.jobs.get(release), state.gate
    if progress is not None and progress.has_open_run:
        gate = Gate(state="waiting", why=f"waits until {release} has completed") if gate.is_open else gate
        return msgspec.structs.replace(state, gate=gate, stops_for_release=gate.state == "waiting")
    is_unchanged = state.last_good is not None and state.last_good.workload == state.workload
    return msgspec.structs.replace(state, gate=OPEN) if gate.state == "failed" and is_unchanged else state


def rollout_event(state: ServiceState, rollout: RolloutRecord, now: float) -> Decision | None:
    """Return the event to record when a rollout starts, ends, or takes too long without a roll-back."""
    before = state.rollout
    kind = {"rolling": "rolling", "done": "rolled-out"}.get(rollout.state, rollout.state)
    level: Level = "error" if rollout.state == "failed" else "info"
    if before is not None and (before.revision, before.state) == (rollout.revision, rollout.state):
        # The canary's messages are in `canary_decision`
        has_canary = rollout.canary is not None and rollout.canary.is_running
        if rollout.state != "rolling" or has_canary or before.message or not rollout.message:
            return None
        kind, level = "late", "warning"
    texts = {
        "rolling": "rollout started",
        "done": "all replicas are ready",
        "rolled-back": "the earlier spec is running again",
    }
    if state.keeps_newer_image:
        texts["rolled-back"] = "the newer image keeps running, because it may have converted its data"
    return Decision(
        at=now,
        kind=kind,
        deployment=state.deployment,
        service=state.service,
        revision=rollout.revision,
        message=rollout.message or texts.get(rollout.state, ""),
        level=level,
    )
