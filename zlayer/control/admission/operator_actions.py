"""What operators change at run time: scale, pause, freeze, drain. Pure: functions decide over the stored records."""

from collections.abc import Callable

import msgspec

from zlayer.control.admission.admission_core import check_addresses, check_scale
from zlayer.control.admission.deleted_core import MAX_DELETED, record_deletion
from zlayer.control.admission.missing_data import START, MissingWrites, list_missing
from zlayer.control.admission.revisions import check_edition
from zlayer.control.admission.senders import with_sources
from zlayer.control.changes import Change, StoredState, check_not_deleting, require_service
from zlayer.control.scaling.autoscale_core import has_targets
from zlayer.errors import ConflictError, InvalidError, NotFoundError
from zlayer.model.allocation import AllocationView, Desired
from zlayer.model.deployment import PerNodeScale, Service
from zlayer.model.edge.cache import PurgeRecord, PurgeRequest
from zlayer.model.edge.http_rules import Maintenance
from zlayer.model.ids import NodeId
from zlayer.model.jobs import has_runs
from zlayer.model.name_lists import first_names
from zlayer.model.node import OutageRecord
from zlayer.model.records import Decision, DeploymentRecord, PauseRecord, RolloutRecord, ScaleRecord, decided
from zlayer.model.storage.missing_data_core import (
    advise_restore,
    describe_mount,
    is_unconverted,
    select_mounted,
    waits_for_data,
)
from zlayer.model.storage.standbys import TAKING_OVER, StandbyRecord
from zlayer.store import Operation, Record, absent, check_unclaimed, replica_views, service_key, unchanged, views_of


def scale_service(
    stored: StoredState, deployment: str, service: str, replicas: int, reason: str, if_revision: int | None
) -> Change[ScaleRecord]:
    """Set the number of replicas. Raises NotFoundError, InvalidError, ConflictError, PreconditionFailedError."""
    tables, record = stored.tables, stored.deployment(deployment, if_revision)
    check_not_deleting(record.value)
    declared = require_service(record.value, service)
    if isinstance(declared.scale, PerNodeScale) and replicas and reason != START:
        raise InvalidError(
            f"cannot scale {record.value.spec.name}/{service} to {replicas}",
            why="it has one replica per node (scale.mode is per_node)",
            fix="stop it with 0, or choose its nodes: placement.node_selector and zlayer node label",
        )
    if declared.network.share and replicas and reason != START:
        other = f"{record.value.spec.name}/{declared.network.share}"
        raise InvalidError(
            f"cannot scale {record.value.spec.name}/{service} to {replicas}",
            why=f"it has as many replicas as {other}, whose network it uses",
            fix=f"zlayer scale {other} {replicas}",
        )
    check_scale(declared, replicas, record.value.spec.name)
    if record.value.spec.branch and replicas > 1:
        raise InvalidError(
            f"cannot scale {record.value.spec.name}/{service} to {replicas}",
            why="it is a preview",
            fix="ask for 0 or 1",
        )
    current = stored.find(tables.scale, *service_key(deployment, service))
    if replicas and reason != START:
        _check_has_data(stored, record.value, declared, current.value)
    is_same = current.value is not None and current.value.wanted == replicas
    if current.value is not None and is_same and (replicas == 0 or not has_targets(declared.scale)):
        return Change(answer=current.value)
    before = current.value.wanted if current.value is not None else 0
    total = stored.replicas(deployment)
    check_addresses(record.value.spec.name, total, total - before + replicas, stored.free_addresses(deployment))
    wanted = ScaleRecord(
        wanted=replicas,
        by="operator",
        reason=reason or "set by an operator",
        at=stored.now,
        stopped=0 if replicas else before,
    )
    text = f"{f'stays at {replicas}' if is_same else f'{before} → {replicas}'}: {wanted.reason}"
    return Change(
        answer=wanted,
        guards=[tables.deployments.compare(record), tables.scale.compare(current)],
        writes=[tables.scale.op_put(current.key, wanted)],
        decisions=[_event(record.value, service, "scaled", text, stored.now)],
    )


def _check_has_data(stored: StoredState, record: DeploymentRecord, service: Service, scale: ScaleRecord | None) -> None:
    """Raise ConflictError if the service's replicas would start without their data."""
    marks, name = list_missing(stored.cache, stored.tables, record.spec.key), f"{record.spec.name}/{service.name}"
    causes = [f"{describe_mount(key)} lacks its data: {marks[key].cause}" for key in select_mounted(service, marks)]
    if causes or is_unconverted(scale):
        why = causes[0] if causes else "it waits for the data of its volumes"
        raise ConflictError(f"{name} is not scaled", why=why, fix=advise_restore(name))


def start_service(stored: StoredState, deployment: str, service: str) -> Change[ScaleRecord]:
    """Start a stopped service with the number of replicas that it had, else with the initial number of its spec. A
    service with replicas keeps their number. Data that its volumes lack is given up. Raises as `scale_service`."""
    record = stored.deployment(deployment).value
    declared = require_service(record, service)
    started, events = _start_replicas(stored, deployment, declared), []
    given_up = MissingWrites(stored.cache, stored.tables, deployment, stored.now)
    for key in select_mounted(declared, list_missing(stored.cache, stored.tables, deployment)):
        given_up.unmark(key)
        event = _event(record, service, "volume", f"starts without the data of {describe_mount(key)}", stored.now)
        events.append(msgspec.structs.replace(event, level="warning"))
    return Change(
        answer=started.answer,
        guards=[*started.guards, *given_up.guards],
        writes=[*started.writes, *given_up.writes],
        decisions=[*started.decisions, *events],
    )


def _start_replicas(stored: StoredState, deployment: str, declared: Service) -> Change[ScaleRecord]:
    service = declared.name
    current = stored.find(stored.tables.scale, *service_key(deployment, service)).value
    if current is not None and current.wanted > 0:
        return Change(answer=current)
    if waits_for_data(current) and has_runs(declared):
        free = ScaleRecord(wanted=declared.initial_replicas, by="operator", reason=START, at=stored.now)
        return Change(answer=free, writes=(stored.tables.scale.op_put(service_key(deployment, service), free),))
    wanted = (current.stopped or current.wakes_to if current is not None else 0) or declared.initial_replicas or 1
    return scale_service(stored, deployment, service, wanted, START, None)


def pause_requests(stored: StoredState, deployment: str, service: str, hold_s: float) -> Change[PauseRecord]:
    """Let the proxy hold requests. Raises NotFoundError, ConflictError, InvalidError (the service has no http
    or tcp endpoint)."""
    tables, record = stored.tables, stored.deployment(deployment)
    check_not_deleting(record.value)
    declared = require_service(record.value, service)
    if all(endpoint.protocol == "udp" for endpoint in declared.endpoints):
        raise InvalidError(
            f"{record.value.spec.name}/{service} cannot be paused",
            why="the proxy can hold http requests and tcp connections, and the service has no endpoint for either",
            fix=f"stop the service instead: zlayer stop {record.value.spec.name}/{service}",
        )
    current = stored.find(tables.pauses, *service_key(deployment, service))
    maintenance = current.value.maintenance if current.value is not None else None
    paused = PauseRecord(at=stored.now, hold_s=hold_s, maintenance=maintenance)
    return Change(
        answer=paused,
        guards=[tables.deployments.compare(record), tables.pauses.compare(current)],
        writes=[tables.pauses.op_put(current.key, paused)],
        decisions=[
            _event(
                record.value, service, "paused", f"the proxy holds requests, each for up to {hold_s:g} s", stored.now
            )
        ],
    )


def resume_requests(stored: StoredState, deployment: str, service: str) -> Change[None]:
    """Forward requests again; does nothing without a pause. Raises NotFoundError."""
    tables, record = stored.tables, stored.deployment(deployment)
    require_service(record.value, service)
    paused = stored.find(tables.pauses, *service_key(deployment, service))
    if paused.value is None or not paused.value.hold_s:
        return Change(answer=None)
    rest = msgspec.structs.replace(paused.value, hold_s=0.0)
    return Change(
        answer=None,
        guards=[tables.deployments.compare(record), tables.pauses.compare(paused)],
        writes=[tables.pauses.op_put(paused.key, rest) if rest.maintenance else tables.pauses.op_delete(paused.key)],
        decisions=[_event(record.value, service, "resumed", "the proxy forwards requests again", stored.now)],
    )


def set_maintenance(
    stored: StoredState, deployment: str, service: str, maintenance: Maintenance | None
) -> Change[None]:
    """Let the proxy answer public requests with a maintenance page, or (None) forward them again. Raises NotFoundError,
    ConflictError, InvalidError (no public http endpoint), NotServedError (some nodes are too old)."""
    tables, record = stored.tables, stored.deployment(deployment)
    declared, name = require_service(record.value, service), f"{record.value.spec.name}/{service}"
    current = stored.find(tables.pauses, *service_key(deployment, service))
    before = current.value or PauseRecord(at=stored.now, hold_s=0.0)
    if before.maintenance == maintenance:
        return Change(answer=None)
    changed = msgspec.structs.replace(before, maintenance=maintenance)
    if maintenance is not None:
        check_not_deleting(record.value)
        check_edition(stored, changed, name)
        if not any(endpoint.has_http_rules for endpoint in declared.endpoints):
            raise InvalidError(
                f"{name} cannot show a maintenance page",
                why="it has no public http or https endpoint whose requests the proxy can answer",
                fix=f"stop the service instead: zlayer stop {name}",
            )
    is_needed = changed.hold_s > 0 or maintenance is not None
    kind, text = ("maintenance-off", "the proxy forwards requests again")
    if maintenance is not None:
        kind, text = "maintenance-on", f"the proxy answers requests with status 503: {maintenance.message}"
    return Change(
        answer=None,
        guards=[tables.deployments.compare(record), tables.pauses.compare(current)],
        writes=[tables.pauses.op_put(current.key, changed) if is_needed else tables.pauses.op_delete(current.key)],
        decisions=[_event(record.value, service, kind, text, stored.now)],
    )


def purge_cache(stored: StoredState, deployment: str, service: str, request: PurgeRequest) -> Change[None]:
    """Invalidate stored responses on all nodes. Raises NotFoundError, ConflictError, InvalidError (no cache)."""
    tables, record = stored.tables, stored.deployment(deployment)
    check_not_deleting(record.value)
    if all(endpoint.cache is None for endpoint in require_service(record.value, service).endpoints):
        raise InvalidError(
            f"{record.value.spec.name}/{service} has no endpoint with a cache",
            fix="write `cache: true` at a public endpoint",
        )
    current = stored.find(tables.purges, *service_key(deployment, service))
    purged = (current.value or PurgeRecord()).add(request.all_tags, request.paths, stored.now)
    subjects = first_names([*(f"tag {tag}" for tag in request.tags), *request.paths]) or "all responses"
    return Change(
        answer=None,
        guards=[tables.deployments.compare(record), tables.purges.compare(current)],
        writes=[tables.purges.op_put(current.key, purged)],
        decisions=[_event(record.value, service, "cache-purged", f"purged from the cache: {subjects}", stored.now)],
    )


def freeze_replicas(stored: StoredState, deployment: str, service: str, replica: int, *, frozen: bool) -> Change[bool]:
    """Freeze or thaw replicas (0: all), as many as one transaction takes. The answer: whether more are left. Raises
    NotFoundError, ConflictError."""
    record = stored.deployment(deployment)
    check_not_deleting(record.value)
    require_service(record.value, service)
    views = [
        view
        for view in views_of(stored.cache, stored.tables).values()
        if (view.allocation.deployment.lower(), view.allocation.service) == (record.value.spec.key, service)
        and not view.allocation.run
        and view.allocation.desired in ("running", "frozen")
        and view.allocation.draining_since is None
        and replica in (0, view.allocation.replica)
    ]
    if not views:
        subject = f"replica {replica}" if replica else "replicas"
        raise NotFoundError(f"{deployment}/{service} has no {subject}", fix=f"zlayer status {deployment}")
    desired: Desired = "frozen" if frozen else "running"
    due = [view for view in views if view.allocation.desired != desired]
    size = stored.config.store.batch_operations // 2
    return _set_desired(stored, due[:size], desired, has_more=len(due) > size)


def _set_desired(stored: StoredState, views: list[AllocationView], desired: Desired, *, has_more: bool) -> Change[bool]:
    changed = [msgspec.structs.replace(view.allocation, desired=desired) for view in views]
    kind, why = ("freezing", "an operator froze it") if desired == "frozen" else ("thawing", "an operator thawed it")
    puts = [stored.tables.allocations.op_put(allocation.id, allocation) for allocation in changed]
    return Change(
        answer=has_more,
        guards=[unchanged(put.key, view.mod_revision) for put, view in zip(puts, views, strict=True)],
        writes=puts,
        decisions=[decided(allocation, kind, why, at=stored.now) for allocation in changed],
    )


def pause_rollout(stored: StoredState, deployment: str, service: str) -> Change[tuple[str, ...]]:
    """Replace no more old replicas until `resume_rollout`. `service` empty: of all services. The answer: the services
    whose rollout was paused. Raises NotFoundError, ConflictError (no rollout is in progress)."""

    def paused(rollout: RolloutRecord) -> RolloutRecord | None:
        is_running = rollout.state == "rolling" and rollout.paused_at is None
        return msgspec.structs.replace(rollout, paused_at=stored.now) if is_running else None

    return _change_rollouts(
        stored, deployment, service, paused, "rollout-paused", "no more replicas are replaced until it is resumed"
    )


def resume_rollout(stored: StoredState, deployment: str, service: str) -> Change[tuple[str, ...]]:
    """Continue paused rollouts, each with a new deadline. Raises NotFoundError, ConflictError (none is paused)."""

    def resumed(rollout: RolloutRecord) -> RolloutRecord | None:
        if rollout.paused_at is None:
            return None
        return msgspec.structs.replace(rollout, paused_at=None, progress_at=stored.now)

    return _change_rollouts(
        stored, deployment, service, resumed, "rollout-resumed", "the remaining replicas are replaced"
    )


def promote_canary(stored: StoredState, deployment: str, service: str) -> Change[tuple[str, ...]]:
    """End the canary phase successfully, whatever the canary's figures are. Raises NotFoundError, ConflictError (no
    canary is running)."""

    def promoted(rollout: RolloutRecord) -> RolloutRecord | None:
        if rollout.canary is None or not rollout.canary.is_running:
            return None
        passed = msgspec.structs.replace(rollout.canary, passed_at=stored.now)
        return msgspec.structs.replace(
            rollout, state="rolling", canary=passed, progress_at=stored.now, paused_at=None, message=""
        )

    return _change_rollouts(
        stored,
        deployment,
        service,
        promoted,
        "canary-promoted",
        "an operator promoted the canary: the other replicas are replaced now",
    )


def _change_rollouts(
    stored: StoredState,
    deployment: str,
    service: str,
    change: Callable[[RolloutRecord], RolloutRecord | None],
    kind: str,
    text: str,
) -> Change[tuple[str, ...]]:
    tables, record = stored.tables, stored.deployment(deployment)
    check_not_deleting(record.value)
    if service:
        require_service(record.value, service)
    changes = [
        (rollout, changed)
        for rollout in stored.cache.snapshot(tables.rollouts).values()
        if rollout.key[0] == record.value.spec.key
        and service in ("", rollout.key[1])
        and rollout.value.revision == record.value.revision
        and (changed := change(rollout.value)) is not None
    ]
    if not changes:
        subject = f"{record.value.spec.name}/{service}" if service else record.value.spec.name
        raise ConflictError(
            f"{subject} has no rollout that this command applies to",
            why={"rollout-paused": "no rollout is in progress", "rollout-resumed": "no rollout is paused"}.get(
                kind, "no canary is running"
            ),
            fix=f"zlayer rollout status {record.value.spec.name} --no-wait",
        )
    return Change(
        answer=tuple(rollout.key[1] for rollout, _ in changes),
        guards=[tables.deployments.compare(record), *(tables.rollouts.compare(rollout) for rollout, _ in changes)],
        writes=[tables.rollouts.op_put(rollout.key, changed) for rollout, changed in changes],
        decisions=[_event(record.value, rollout.key[1], kind, text, stored.now) for rollout, _ in changes],
    )


def drain_node(stored: StoredState, node: NodeId, *, drained: bool, is_forced: bool = False) -> Change[None]:
    """Drain a node, so that its replicas move to other nodes, or let it take replicas again. Raises NotFoundError,
    and unless `is_forced`, ConflictError while a database is on its way there: it could not start."""
    stored_node = stored.find(stored.tables.nodes, node)
    if stored_node.value is None:
        raise NotFoundError(f"there is no node {node}", fix="zlayer get node")
    changed = msgspec.structs.replace(
        stored_node.value, is_drained=drained, is_cordoned=stored_node.value.is_cordoned and drained
    )
    if changed == stored_node.value:
        return Change(answer=None)
    standbys = stored.cache.snapshot(stored.tables.standbys).values() if drained and not is_forced else ()
    if arriving := next((one for one in standbys if _is_arriving(stored, one, node)), None):
        raise ConflictError(
            f"{stored_node.value.name} is not drained: {'/'.join(arriving.key)} is taking over there",
            fix="repeat this when the database runs; to leave it stopped: --force",
        )
    kind = "node-drained" if drained else "node-undrained"
    text = "its replicas move to other nodes, and it gets no new ones" if drained else "it takes replicas again"
    why = f"{stored_node.value.name}: {text}"
    return Change(
        answer=None,
        guards=[stored.tables.nodes.compare(stored_node)],
        writes=[stored.tables.nodes.op_put(node, changed)],
        decisions=[Decision(at=stored.now, kind=kind, deployment="", message=why)],
    )


def _is_arriving(stored: StoredState, standby: Record[StandbyRecord], node: NodeId) -> bool:
    """Return whether a standby on the node takes over, or has done so and its service has no replica there yet."""
    if standby.value.state in TAKING_OVER:
        return standby.value.node == node
    moves = (one.value for one in stored.cache.snapshot(stored.tables.volume_moves).values())
    started = {
        name.lower() for move in moves if (move.target, move.state) == (node, "starting") for name in move.services
    }
    views = replica_views(stored.cache, stored.tables).get((standby.key[0], standby.key[1]), ())
    is_placed = any(view.allocation.node == node and view.allocation.desired != "stopped" for view in views)
    return "/".join(standby.key).lower() in started and not is_placed


def give_up_node(stored: StoredState, node: NodeId) -> Change[None]:
    """Record that an operator has confirmed that nothing runs on a node. Raises NotFoundError, ConflictError while it
    reports."""
    stored_node = stored.find(stored.tables.nodes, node)
    if stored_node.value is None:
        raise NotFoundError(f"there is no node {node}", fix="zlayer get node")
    name, stats = stored_node.value.name, stored.tables.stats.store_key(node)
    if stored.find(stored.tables.stats, node).value is not None:
        raise ConflictError(
            f"node {name} is not lost", why="it reports", fix=f"to move its replicas: zlayer node drain {name}"
        )
    before = stored.find(stored.tables.outages, node)
    since = before.value.since if before.value is not None else stored.now
    why = f"{name}: an operator confirmed that it runs nothing: its replicas are replaced on other nodes where possible"
    return Change(
        answer=None,
        guards=[stored.tables.outages.compare(before), absent(stats)],
        writes=[stored.tables.outages.op_put(node, OutageRecord(state="gone", since=since, is_confirmed=True))],
        decisions=[Decision(at=stored.now, kind="node-gone", deployment="", message=why, level="warning")],
    )


def delete_deployment(
    stored: StoredState, deployment: str, if_revision: int | None, why: str = ""
) -> Change[DeploymentRecord]:
    """Mark a deployment for deletion. Raises NotFoundError, PreconditionFailedError, and ConflictError while an
    operation works on one of its volumes."""
    record = stored.deployment(deployment, if_revision)
    if record.value.deleting:
        return Change(answer=record.value)
    volumes = [key for key in stored.cache.snapshot(stored.tables.volumes) if key[0] == record.key[0]]
    check_unclaimed(stored.cache, stored.tables, volumes, stored.now)
    deleted = msgspec.structs.replace(record.value, deleting=True, updated_at=stored.now)
    return Change(
        answer=deleted,
        guards=[stored.tables.deployments.compare(record)],
        writes=[stored.tables.deployments.op_put(record.key, deleted), *_keep_grants(stored, deleted)],
        decisions=[_event(deleted, "", "deleting", why or "by an operator", stored.now)],
    )


def _keep_grants(stored: StoredState, deleted: DeploymentRecord) -> list[Operation]:
    """Return the writes that record what a deployment was allowed and sent, and remove the oldest such record."""
    table, spec = stored.tables.deleted, deleted.spec
    specs = (record.value.spec for record in stored.cache.snapshot(stored.tables.deployments).values())
    kept = record_deletion(spec, [other for other in specs if other.key != spec.key], stored.config, stored.now)
    if kept is None:
        return []
    kept = with_sources(stored, kept, deleted)
    older = sorted(
        (one.value.deleted_at, key) for key, one in stored.cache.snapshot(table).items() if key[0] != spec.key
    )
    return [table.op_put(spec.key, kept), *([table.op_delete(older[0][1])] if len(older) >= MAX_DELETED else [])]


def _event(record: DeploymentRecord, service: str, kind: str, message: str, now: float) -> Decision:
    return Decision(
        at=now,
        kind=kind,
        deployment=record.spec.name,
        service=service,
        revision=record.revision,
        message=message,
    )
