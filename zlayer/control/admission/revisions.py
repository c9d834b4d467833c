"""Creates the revisions of a deployment: from a file, by a restart, an operator's undo or a roll-back.

Pure: each function decides over the stored records. admission_core turns a spec into records; the functions here add
everything else that the transaction writes.
"""

from collections.abc import Mapping, Sequence
from typing import Literal, TypeVar

import msgspec

from zlayer.control.admission.admission_core import (
    AdmissionPlan,
    ExistingRecords,
    carry_over,
    check_providers,
    check_zones,
    plan_admission,
)
from zlayer.control.admission.caller_limits_core import UNLIMITED, CallerLimits, check_caller_limits
from zlayer.control.admission.deleted_core import find_kept_spec
from zlayer.control.admission.edits_core import find_note
from zlayer.control.admission.generated_secrets import Generate, find_new_secrets, write_secrets
from zlayer.control.admission.missing_data import list_missing
from zlayer.control.admission.previews_core import check_preview
from zlayer.control.admission.revived_core import add_revived
from zlayer.control.admission.senders import (
    Submission,
    add_consents,
    check_order,
    choose_origins,
    find_revision,
    note_unchanged,
    read_context,
    write_staged,
)
from zlayer.control.changes import Change, StoredState, check_not_deleting, check_revision, require_service
from zlayer.control.rollout.attempts_core import list_started
from zlayer.control.rollout.deployment_core import before_current, is_one_step_back, newly_good, why_no_undo
from zlayer.control.rollout.site_checks import plan_checks
from zlayer.control.secrets.rollback_values_core import with_current_logins, with_kept_values
from zlayer.control.secrets.secrets_core import (
    check_secrets,
    restored_secrets,
    uses_older_version,
    with_version,
    with_versions,
)
from zlayer.control.secrets.variables_core import restore_variables, with_rotation, with_variables
from zlayer.errors import ConflictError, InvalidError, NotFoundError, NotServedError, TooLargeError
from zlayer.model.deployment import Deployment
from zlayer.model.diagnosis.conditions import Reason
from zlayer.model.edge.dns_zones import zones_of
from zlayer.model.editions import FIRST_EDITION, newer_fields
from zlayer.model.jobs import has_runs
from zlayer.model.origins import Origins, Sender
from zlayer.model.records import (
    DEPLOYED,
    AdmissionRecord,
    Decision,
    DeploymentRecord,
    Level,
    PauseRecord,
    RevisionRecord,
)
from zlayer.model.security.secrets import generated_prefix
from zlayer.model.security.sign_in import api_hosts
from zlayer.model.storage.volumes import has_replica
from zlayer.model.trace import TraceContext, read_traceparent, span_id_of, trace_id_of
from zlayer.store import (
    ADMISSION,
    CLUSTER,
    Compare,
    Operation,
    find_written,
    replica_views,
    revision_key,
    run_views,
    service_key,
    unchanged,
    views_of,
)

T = TypeVar("T")

AUTOMATIC = "zlayer"  # `by` of revisions that no user asked for


class AdmissionResult(msgspec.Struct, frozen=True, kw_only=True):
    """The desired state of the deployment after a deploy. `is_changed` False: the spec was deployed already, and at
    most a number of replicas was reset that an operator had changed."""

    record: DeploymentRecord
    is_changed: bool
    removed: tuple[str, ...] = ()  # services that the spec no longer has


class Restart(msgspec.Struct, frozen=True, kw_only=True):
    """A request to replace containers."""

    service: str = ""  # empty: all
    digests: Mapping[str, str] = {}  # the images' current ones, by service; those of other services restart them, too
    releases: tuple[str, ...] = ()  # see `RevisionRecord`, as for the next ones
    sqlite_releases: tuple[str, ...] = ()
    backups: Mapping[str, str] = {}


class Proposal(msgspec.Struct, frozen=True, kw_only=True):
    """What deploying a file would write. `retried`: resets services whose rollout to this same spec failed, and failed
    jobs."""

    spec: Deployment
    existing: ExistingRecords
    planned: AdmissionPlan
    retried: Sequence[Compare | Operation] = ()
    secrets: Sequence[Compare | Operation] = ()  # guards for the secrets that the spec names; writes of new values
    submission: Submission | None = None  # None: the revision keeps the origins of the one before
    answered: Mapping[str, int] | None = None  # `Submission.answered` of a revision without a submission

    @property
    def is_empty(self) -> bool:
        """Return whether there is nothing to write."""
        return self.planned.is_empty and not self.retried


def propose_revision(
    stored: StoredState,
    asked: Deployment,
    if_revision: int | None = None,
    limits: CallerLimits = UNLIMITED,
    generate: Generate | Literal["plan"] | None = None,
    submission: Submission | None = None,
) -> Proposal:
    """Return what deploying `asked` writes. `generate`: for missing secrets of `$R:`; None: they are refused.

    Raises what `admission_core.plan_admission` raises, PreconditionFailedError, SecretRefusedError, NotServedError,
    ForbiddenError.
    """
    check_limits(stored, asked, limits)
    check_edition(stored, asked, asked.name)
    existing = _read_existing(stored, asked.key)
    before = existing.record
    check_revision(before, asked.name, if_revision)
    edits = submission.edits if submission is not None else 0
    check_revision(before, asked.name, edits or None)
    secrets = {key[0]: record for key, record in stored.cache.snapshot(stored.tables.secrets).items()}
    check_zones(asked, zones_of(secrets))
    check_providers(asked, {key[0] for key in stored.cache.snapshot(stored.tables.access_providers, partial=True)})
    spec = carry_over(asked, before.spec if before is not None else None)
    new = find_new_secrets(stored, asked) if generate else ()
    known = {name: record.value for name, record in secrets.items()} | {record.name: record for record in new}
    staged = submission.secrets if submission is not None else ()
    sent = write_staged(stored, staged) if generate != "plan" else ()
    known |= {secret.after.name: secret.after for secret in staged}
    spec = with_versions(with_variables(spec, known, read_context(stored, spec, known, submission)), known)
    is_file = submission is not None and submission.overridden is not None
    planned = plan_admission(spec, existing, stored.now, stored.config, is_file=is_file)
    if edits and before is not None:  # an operator's `scale` and `stop` stay
        old = {name: (service.rtype, service.scale) for name, service in before.spec.services.items()}
        same = {name for name, service in spec.services.items() if old.get(name) == (service.rtype, service.scale)}
        planned = msgspec.structs.replace(
            planned, scales={name: one for name, one in planned.scales.items() if name not in same}
        )
    if (record := planned.record or before) is not None:
        spec = record.spec  # with the former sites
    if before is not None and submission is not None and planned.record is not None:
        check_order(stored, before, submission)
    retried = _failed_jobs(stored, spec)  # the change may fix what made them fail
    if planned.record is None:
        retried = [*_failed_rollouts(stored, spec.key), *retried]
    names = sorted({name for service in spec.services.values() for name in service.secrets})
    guards = [stored.tables.secrets.compare(secrets[name]) for name in names if name in secrets]
    created = write_secrets(stored, new, generate if callable(generate) else None)
    return Proposal(
        spec=spec,
        existing=existing,
        planned=planned,
        retried=retried,
        secrets=(*guards, *created, *sent),
        submission=submission,
    )


def continue_revision(planned: AdmissionPlan, before: DeploymentRecord) -> AdmissionPlan:
    """Return the plan of a revision that changes only variables or secrets: an operator's `scale` and pause stay."""
    record = planned.record and msgspec.structs.replace(planned.record, continues=before.continues or before.revision)
    return msgspec.structs.replace(planned, record=record, scales={})


def check_limits(stored: StoredState, spec: Deployment, limits: CallerLimits) -> None:
    """Raise ForbiddenError if the caller may not deploy `spec`. The `admission` record guards the decision."""
    deployed = [record.value.spec for record in stored.cache.snapshot(stored.tables.deployments).values()]
    providers = stored.cache.snapshot(stored.tables.access_providers, partial=True).values()
    own_hosts = api_hosts(record.value for record in providers)
    if spec.branch:
        records = {key[0]: record.value for key, record in stored.cache.snapshot(stored.tables.deployments).items()}
        check_preview(spec, records, own_hosts, stored.config, has_leftovers=_has_leftovers(stored, spec.key))
    deleted = stored.find(stored.tables.deleted, spec.key).value if spec.key in limits.deployments else None
    if deleted is not None and all(one.key != spec.key for one in deployed):
        kept = find_kept_spec(spec, deleted, deployed, own_hosts, stored.config)
        deployed += [kept] if kept is not None else []
    check_caller_limits(spec, deployed, limits, stored.config, own_hosts)


def _has_leftovers(stored: StoredState, deployment: str) -> bool:
    """Return whether there are volumes or generated secrets of a deployment with this key."""
    prefix = generated_prefix(deployment)
    volumes = stored.cache.snapshot(stored.tables.volumes).items()
    return any(key[0] == deployment and not record.value.is_for_preview for key, record in volumes) or any(
        key[0].startswith(prefix) for key in stored.cache.snapshot(stored.tables.secrets)
    )


def check_edition(stored: StoredState, asked: Deployment | PauseRecord, where: str) -> None:
    """Raise NotServedError for fields that nodes with an older release would ignore."""
    newer = newer_fields(asked, (stored.find(stored.tables.edition, CLUSTER).value or FIRST_EDITION).edition)
    if newer:
        raise NotServedError(
            f"{', '.join(name.rpartition('.')[2] for name in newer)} cannot be used yet",
            where=where,
            why="some nodes of the cluster have an older release that does not support it",
            fix="to see which node to upgrade next: zlayer upgrade",
        )


def accept_proposal(
    stored: StoredState, proposal: Proposal, by: str, traceparent: str = "", note: str = "", why: str = DEPLOYED
) -> Change[AdmissionResult]:
    """Return the change that creates the revision of a file. Raises TooLargeError."""
    record = proposal.planned.record or proposal.existing.record
    if record is None:
        raise AssertionError("a deployment without a record gets one")
    before = proposal.existing.record.spec.services if proposal.existing.record is not None else {}
    removed = tuple(sorted(before.keys() - record.spec.services.keys()))
    answer = AdmissionResult(record=record, is_changed=proposal.planned.record is not None, removed=removed)
    submission, sent, noted = proposal.submission, None, []
    if submission is not None and submission.edits:
        kept = _read_history(stored, record)
        note = note or find_note(kept, submission.edits)
        edited = kept[submission.edits]
        submission = msgspec.structs.replace(submission, origins=edited.origins, file=edited.file)
    if submission is not None:
        sender = Sender(
            began_at=min(submission.began_at or stored.now, stored.now), by=by, note=note, file=submission.file
        )
        if answer.is_changed:
            sent = choose_origins(stored, proposal.existing.record, record.spec, submission.origins), sender
        else:
            noted = note_unchanged(stored, record, submission, sender)
    if proposal.is_empty:
        guards = [part for part in noted if isinstance(part, Compare)]
        return Change(answer=answer, guards=guards, writes=[part for part in noted if not isinstance(part, Compare)])
    text = f"revision {record.revision} accepted"
    extra = (*proposal.retried, *proposal.secrets, *noted)
    trace = _trace_of(stored, record, traceparent)
    return _revision_change(
        stored,
        proposal.spec,
        proposal.planned,
        answer,
        text,
        extra,
        by=by,
        why=why,
        trace=trace,
        note=note,
        sent=sent,
        submission=submission or Submission(answered=proposal.answered),
    )


def restart_services(
    stored: StoredState, deployment: str, restart: Restart, if_revision: int | None, by: str, traceparent: str = ""
) -> Change[DeploymentRecord]:
    """Create a revision with the same spec and new containers. Raises NotFoundError, InvalidError, ConflictError."""
    record = stored.deployment(deployment, if_revision).value
    services = dict(record.spec.services)
    for name, digest in _list_restarted(record, restart).items():
        service = services[name]
        image = service.image
        if digest not in ("", image.digest):
            image = msgspec.structs.replace(image, digest=digest, architectures=())
        restarts = service.restarts if has_runs(service) else service.restarts + 1
        services[name] = msgspec.structs.replace(service, image=image, restarts=restarts)
    spec = msgspec.structs.replace(record.spec, services=services)
    planned = plan_admission(spec, _read_existing(stored, spec.key), stored.now, stored.config)
    record_after = planned.record
    if record_after is None:
        raise AssertionError("one more restart is a change")
    why = f"restart of {restart.service or 'all services'}"
    return _revision_change(
        stored,
        spec,
        msgspec.structs.replace(planned, scales={}),
        record_after,
        f"{why} by an operator",
        by=by,
        why=why,
        trace=_trace_of(stored, record_after, traceparent),
        submission=Submission(
            backups=restart.backups, releases=restart.releases, sqlite_releases=restart.sqlite_releases
        ),
    )


def _list_restarted(record: DeploymentRecord, restart: Restart) -> dict[str, str]:
    """Return the digest of each service that restarts, and of each job whose next runs use the new image."""
    services = record.spec.services
    if not restart.service:
        if all(map(has_runs, services.values())):
            raise InvalidError(f"{record.spec.name} has no services", why="its jobs have runs", fix="zlayer job run")
        return {name: restart.digests.get(name, "") for name in services}
    current = require_service(record, restart.service)
    if current.rtype != "service":
        subject = f"{record.spec.name}.{current.name} is a {current.rtype}"
        raise InvalidError(subject, why="it has runs, not replicas", fix="restart a service")
    digest = restart.digests.get(current.name, "")
    jobs = {name: digest for name, one in services.items() if has_runs(one) and one.image.name == current.image.name}
    others = {name: one for name, one in restart.digests.items() if name in services}
    return {current.name: digest, **jobs, **others}


def renew_secret(stored: StoredState, deployment: str, name: str, version: int) -> Change[bool]:
    """Create a revision with this version of a secret if a service uses an older one. The answer: whether one does."""
    existing = _read_existing(stored, deployment)
    record = existing.record
    if record is None or record.deleting or not uses_older_version(record.spec, name, version):
        return Change(answer=False)
    secrets = {key[0]: secret.value for key, secret in stored.cache.snapshot(stored.tables.secrets).items()}
    spec = with_rotation(record.spec, name, secrets, read_context(stored, record.spec, secrets))
    spec = with_version(spec, name, version)
    planned = continue_revision(plan_admission(spec, existing, stored.now, stored.config), record)
    text = f"secret {name} has changed"
    trace = _trace_of(stored, planned.record or record)
    return _revision_change(stored, spec, planned, True, text, by=AUTOMATIC, why=text, trace=trace)


def restore_revision(
    stored: StoredState,
    deployment: str,
    to: int,
    if_revision: int | None,
    by: str,
    traceparent: str = "",
    limits: CallerLimits = UNLIMITED,
) -> Change[AdmissionResult]:
    """Create a revision with the spec of revision `to`; 0: of the last revision that ran well and differs from the
    current one.

    Raises NotFoundError (the revision is not kept), ConflictError (there is none to go back to, the deployment is being
    deleted, or an endpoint is claimed), SecretRefusedError, ForbiddenError.
    """
    record = stored.deployment(deployment, if_revision).value
    check_not_deleting(record)
    history = _read_history(stored, record)
    kept = {number: _keep_values(stored, one, record, is_one_step=True) for number, one in history.items()}
    earlier = kept.get(to) if to else before_current(record, kept)
    if to in history and not is_one_step_back(record, history, to):
        earlier = _keep_values(stored, history[to], record, is_one_step=False)
    if earlier is None and to:
        numbers = ", ".join(map(str, sorted(kept)))
        raise NotFoundError(
            f"revision {to} of {record.spec.name} is not kept",
            why=f"the kept revisions are {numbers}",
            fix="name one of them",
        )
    if earlier is None:
        raise ConflictError(
            f"{record.spec.name} has no earlier revision to restore",
            why=why_no_undo(record, kept),
            fix=f"choose one from `zlayer rollout history {record.spec.name}`, then: "
            f"zlayer rollout undo {record.spec.name} --to N",
        )
    check_limits(stored, earlier.spec, limits)
    check_secrets(
        earlier.spec, {key[0]: secret.value for key, secret in stored.cache.snapshot(stored.tables.secrets).items()}
    )
    planned = plan_admission(
        earlier.spec, _read_existing(stored, record.spec.key), stored.now, stored.config, restores=earlier.revision
    )
    if planned.record is None:
        return Change(answer=AdmissionResult(record=record, is_changed=False))
    answer = AdmissionResult(record=planned.record, is_changed=True)
    text = f"revision {record.revision} undone: back to the spec of revision {earlier.revision}"
    why = f"back to revision {earlier.revision}"
    trace = _trace_of(stored, planned.record, traceparent)
    extra = _restore_secrets(stored, record, earlier)
    sent = earlier.origins, Sender(began_at=stored.now, by=by, note=why, file=earlier.file)
    return _revision_change(stored, earlier.spec, planned, answer, text, extra, by=by, why=why, trace=trace, sent=sent)


def roll_back_revision(
    stored: StoredState,
    record: DeploymentRecord,
    good: RevisionRecord,
    why: str,
    extra: Sequence[Compare | Operation],
    meaning: Reason | None = None,
) -> Change[bool]:
    """Create a revision with the spec of `good`, because the current one failed. The answer: whether `record` still is
    the current state."""
    existing = _read_existing(stored, good.spec.key)
    if existing.record != record:
        return Change(answer=False)
    failed, good = record.revision, _keep_values(stored, good, record, is_one_step=True, has_failed=True)
    why = add_revived(why, meaning.fix if meaning is not None else "", record.spec, good.spec)
    planned = plan_admission(
        good.spec, existing, stored.now, stored.config, rolled_back_from=failed, restores=good.revision, because=why
    )
    if planned.record is not None:
        back = msgspec.structs.replace(planned.record, rolled_back_reason=meaning)
        planned = msgspec.structs.replace(planned, record=back)
    text = f"revision {failed} failed, back to the spec of revision {good.revision}: {why}"
    reason = f"revision {failed} failed: {why}"
    trace = _trace_of_failed(stored, record)
    return _revision_change(
        stored,
        good.spec,
        planned,
        True,
        text,
        (*extra, *_restore_secrets(stored, record, good)),
        by=AUTOMATIC,
        why=reason,
        trace=trace,
        kind="rolled-back",
        level="warning",
    )


def _read_history(stored: StoredState, record: DeploymentRecord) -> dict[int, RevisionRecord]:
    revisions = stored.cache.snapshot(stored.tables.revisions).items()
    return {one.value.revision: one.value for key, one in revisions if key[0] == record.spec.key}


def _keep_values(
    stored: StoredState,
    earlier: RevisionRecord,
    record: DeploymentRecord,
    *,
    is_one_step: bool,
    has_failed: bool = False,
) -> RevisionRecord:
    """Return the revision with the secrets and stored variables that a rollback to it has."""
    key = record.spec.key
    secrets = {name[0]: secret.value for name, secret in stored.cache.snapshot(stored.tables.secrets).items()}
    current = find_revision(stored, key, record.revision).value
    spec = earlier.spec
    if current is not None and earlier.revision != record.revision:
        previous = find_revision(stored, key, record.revision - 1).value if is_one_step else None
        spec = with_kept_values(earlier, current, previous, secrets, read_context(stored, record.spec, secrets))
    return msgspec.structs.replace(earlier, spec=with_current_logins(spec, record.spec, secrets, has_failed=has_failed))


def _restore_secrets(
    stored: StoredState, record: DeploymentRecord, earlier: RevisionRecord
) -> Sequence[Compare | Operation]:
    """Return what makes the secrets and stored variables of the `earlier` revision current."""
    table = stored.tables.secrets
    secrets = {key[0]: secret.value for key, secret in stored.cache.snapshot(table).items()}
    others = [other.value.spec for other in stored.cache.snapshot(stored.tables.deployments).values()]
    restored = {secret.name: secret for secret in restored_secrets(record.spec, earlier, secrets, others)}
    restored |= {secret.name: secret for secret in restore_variables(record.spec, earlier, secrets | restored, others)}
    return [
        part
        for secret in restored.values()
        for part in (table.compare(stored.find(table, secret.name)), table.op_put(secret.name, secret))
    ]


def _trace_of(stored: StoredState, record: DeploymentRecord, traceparent: str = "") -> TraceContext | None:
    """Return the trace that the revision belongs to: the caller's, else a new one; None: traces are not exported."""
    if not stored.config.traces.url:
        return None
    own = trace_id_of(record.spec.key, record.revision, record.updated_at)
    return read_traceparent(traceparent) or TraceContext(trace_id=own)


def _trace_of_failed(stored: StoredState, failed: DeploymentRecord) -> TraceContext | None:
    """Return the trace of the failed revision: its roll-back belongs to it."""
    revision = stored.find(stored.tables.revisions, *revision_key(failed.spec.key, failed.revision)).value
    if revision is None or revision.trace is None:
        return None
    parent_id = span_id_of(revision.trace.trace_id, failed.spec.key, failed.revision)
    return msgspec.structs.replace(revision.trace, parent_id=parent_id, is_sent=False)


def _read_existing(stored: StoredState, key: str) -> ExistingRecords:
    tables, cache = stored.tables, stored.cache
    deployments = cache.snapshot(tables.deployments)
    record = deployments.get((key,))
    return ExistingRecords(
        record=record.value if record is not None else None,
        scales={scale.key[1]: scale.value for scale in cache.snapshot(tables.scale).values() if scale.key[0] == key},
        others=[other.value.spec for other in deployments.values() if other.key != (key,)],
        addresses={(address.key[0], address.key[1]): address.value for address in cache.snapshot(tables.vips).values()},
        free_addresses=stored.free_addresses(key),
        with_replicas={scale.key[0] for scale in cache.snapshot(tables.scale).values() if scale.value.wanted},
        nodes=len(cache.snapshot(tables.nodes)),
        missing=list_missing(cache, tables, key),
        written={
            volume[1]: find_written(tables, cache, volume)
            for volume, one in cache.snapshot(tables.volumes).items()
            if volume[0] == key and not has_replica(volume) and not one.value.is_for_preview
        },
    )


def _failed_rollouts(stored: StoredState, key: str) -> list[Compare | Operation]:
    """Return the writes that reset failed rollouts: deploying a failed revision again gives it a new deadline, and its
    next attempt starts at once."""
    tables = stored.tables
    failed = [
        rollout
        for rollout in stored.cache.snapshot(tables.rollouts).values()
        if rollout.key[0] == key and rollout.value.state == "failed"
    ]
    parts: list[Compare | Operation] = [tables.rollouts.compare(rollout) for rollout in failed]
    parts += [tables.rollouts.op_delete(rollout.key) for rollout in failed]
    services = {rollout.key[1] for rollout in failed}
    waiting = [
        view
        for view in views_of(stored.cache, tables).values()
        if view.allocation.deployment.lower() == key
        and view.allocation.service in services
        and not view.allocation.run
        and view.allocation.start_at > stored.now
    ]
    for view in waiting[: stored.config.store.batch_operations // 4]:
        reset = msgspec.structs.replace(view.allocation, start_at=0.0, failures=0)
        put = tables.allocations.op_put(reset.id, reset)
        parts += [unchanged(put.key, view.mod_revision), put]
    return parts


def _failed_jobs(stored: StoredState, spec: Deployment) -> list[Compare | Operation]:
    """Return the writes that repeat failed jobs: each deploy repeats jobs whose last run for a deploy failed."""
    parts: list[Compare | Operation] = []
    for name in spec.services:
        job = stored.find(stored.tables.jobs, *service_key(spec.key, name))
        if job.value is not None and job.value.outcome == "failed" and not job.value.is_due:
            due = msgspec.structs.replace(job.value, is_due=True)
            parts += [stored.tables.jobs.compare(job), stored.tables.jobs.op_put(job.key, due)]
    return parts


def _list_started(stored: StoredState, key: str) -> dict[str, float]:
    """Return `list_started` of the current revision, whose allocations are removed soon after the next one."""
    record = stored.find(stored.tables.deployments, key).value
    if record is None:
        return {}
    replicas, runs = replica_views(stored.cache, stored.tables), run_views(stored.cache, stored.tables)
    keys = [service_key(key, name) for name in record.spec.services]
    views = (view for one in keys for view in (*replicas.get(one, ()), *runs.get(one, ())))
    return list_started(record.revision, record.spec, views)


def _mark_replaced_good(stored: StoredState, key: str) -> Sequence[Compare | Operation]:
    """Return what marks the current revision as good before another one replaces it. If its last services finish in
    the same turn, clients see it ready a moment before the rollout controller marks it."""
    tables, record = stored.tables, stored.find(stored.tables.deployments, key).value
    if record is None or (current := find_revision(stored, key, record.revision)).value is None:
        return ()
    found = {name: stored.find(tables.rollouts, *service_key(key, name)).value for name in record.spec.services}
    rollouts = {name: rollout for name, rollout in found.items() if rollout is not None}
    marked = newly_good(record, {record.revision: current.value}, rollouts)
    return () if marked is None else (tables.revisions.compare(current), tables.revisions.op_put(current.key, marked))


def _revision_change(
    stored: StoredState,
    spec: Deployment,
    planned: AdmissionPlan,
    answer: T,
    text: str,
    extra: Sequence[Compare | Operation] = (),
    *,
    by: str,
    why: str,
    trace: TraceContext | None,
    note: str = "",
    kind: str = "deployed",
    level: Level = "info",
    sent: tuple[Origins | None, Sender] | None = None,
    submission: Submission = Submission(),
) -> Change[T]:
    """Return the plan as one change. `sent` None: as in the revision whose spec it copies. Raises TooLargeError."""
    tables, key, now = stored.tables, spec.key, stored.now
    guards: list[Compare] = [
        tables.deployments.compare(stored.find(tables.deployments, key)),
        tables.admission.compare(stored.find(tables.admission, ADMISSION)),
    ]
    writes: list[Operation] = [tables.admission.op_put(ADMISSION, AdmissionRecord(deployment=spec.name, at=now))]
    decisions = []
    record = planned.record
    if record is not None:
        copied = find_revision(stored, key, record.restores or record.revision - 1).value
        origins, sender = sent or ((copied.origins, copied.sender) if copied is not None else (None, None))
        revision = RevisionRecord(
            spec=record.spec,
            revision=record.revision,
            created_at=now,
            rolled_back_from=record.rolled_back_from,
            by=by,
            why=why,
            restores=record.restores,
            note=note,
            trace=trace,
            origins=origins,
            sender=sender,
            consents=add_consents(find_revision(stored, key, record.revision - 1).value, submission.consents),
            sites={} if submission.answered is None else plan_checks(tables, stored.cache, spec, submission.answered),
            backups=dict(submission.backups),
            releases=submission.releases,
            sqlite_releases=submission.sqlite_releases,
            started_before=_list_started(stored, key),
        )
        writes.append(tables.deployments.op_put(key, record))
        writes.append(tables.revisions.op_put(revision_key(key, record.revision), revision))
        if record.rolled_back_from is None:
            extra = (*extra, *_mark_replaced_good(stored, key))
        decisions = [
            Decision(at=now, kind=kind, deployment=spec.name, revision=record.revision, message=text, level=level)
        ]
    for name, scale in planned.scales.items():
        current = stored.find(tables.scale, *service_key(key, name))
        guards.append(tables.scale.compare(current))
        writes.append(tables.scale.op_put(current.key, scale))
    writes += [tables.vips.op_put(service_key(key, name), address) for name, address in planned.addresses.items()]
    guards += [part for part in extra if isinstance(part, Compare)]
    writes += [part for part in extra if not isinstance(part, Compare)]
    limit, needed = stored.config.store.max_txn_operations, len(writes) + len(decisions)
    if max(len(guards), needed) > limit:
        raise TooLargeError(
            f"deployment {spec.name} is too large for one transaction",
            where=f"{len(spec.services)} services",
            why=f"it needs {needed} records, and the store accepts {limit} at once",
            fix="split it into several deployments",
        )
    return Change(answer=answer, guards=guards, writes=writes, decisions=decisions)
