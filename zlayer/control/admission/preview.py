"""Predicts what a deploy would do: with admission's own decisions, and the rollout's own steps for each service."""

from collections.abc import Iterator, Mapping, Sequence

from zlayer.control.admission.dry_run_core import predict_changes
from zlayer.control.admission.revisions import Proposal, accept_proposal, propose_revision
from zlayer.control.admission.senders import Submission
from zlayer.control.changes import StoredState
from zlayer.control.jobs.deploy_trigger_core import trigger_of
from zlayer.control.nodes.node_reports import read_reports
from zlayer.control.rollout.canary_core import start_canary
from zlayer.control.rollout.deployment_core import stop_of, wants_canary
from zlayer.control.rollout.service_core import ServiceState
from zlayer.control.secrets.secrets_core import changed_secrets
from zlayer.model.allocation import AllocationView
from zlayer.model.deployment import Deployment
from zlayer.model.ids import replica_name
from zlayer.model.jobs import JobRecord
from zlayer.model.plan import PlanView, ReplicaChange
from zlayer.model.records import DEPLOYED, DeploymentRecord, RevisionRecord
from zlayer.model.workload import fingerprint
from zlayer.spec import differences
from zlayer.store import service_key, views_of


def preview_deploy(
    stored: StoredState, asked: Deployment, if_revision: int | None = None, submission: Submission | None = None
) -> PlanView:
    """Return what admitting `asked` would do now, without `losses`. Raises what admitting it would raise."""
    proposal = propose_revision(stored, asked, if_revision, generate="plan", submission=submission)
    accept_proposal(stored, proposal, by="")  # raises TooLargeError
    before = proposal.existing.record
    next_record = proposal.planned.record or before
    revision = before.revision if before is not None else 0
    spec = before.spec if before is not None else None
    states = _service_states(stored, proposal) if not proposal.is_empty else ()
    revisions = _revisions_after(stored, proposal)
    return PlanView(
        deployment=proposal.spec.name,
        revision=revision,
        next_revision=next_record.revision if next_record is not None else revision,
        is_changed=not proposal.is_empty,
        fields=differences(spec, proposal.spec),
        replicas=(
            *(change for state in states for change in predict_changes(state, stored.now, stored.config.rollout)),
            *(
                _predict_runs(stored, next_record, revisions)
                if next_record is not None and not proposal.is_empty
                else ()
            ),
        ),
        notes=(
            *_new_secrets(stored, asked),
            *_other_reasons(proposal),
            *_predict_canaries(stored, next_record, revisions, states),
        ),
    )


def describe_undo(before: DeploymentRecord, after: DeploymentRecord) -> PlanView:
    """Return the fields that an undo changes. `after` is `before` if it changes nothing."""
    is_changed = after.revision != before.revision
    return PlanView(
        deployment=before.spec.name,
        revision=before.revision,
        next_revision=after.revision,
        is_changed=is_changed,
        fields=differences(before.spec, after.spec),
        restores=after.restores if is_changed else None,
    )


def _new_secrets(stored: StoredState, asked: Deployment) -> tuple[str, ...]:
    names = [name for name in asked.generated if stored.find(stored.tables.secrets, name).value is None]
    return (f"secrets to generate: {', '.join(names)}",) if names else ()


def _other_reasons(proposal: Proposal) -> tuple[str, ...]:
    before = proposal.existing.record
    if before is not None and (names := changed_secrets(before.spec, proposal.spec)):
        return tuple(f"secret {name} has a new value" for name in names)
    planned = proposal.planned.record
    if before is not None and planned is not None and planned.allow_omits_containers != before.allow_omits_containers:
        return ("a wide network in `allow` admits no containers of other deployments; name their range to admit them",)
    if proposal.retried:
        return ("its last rollout failed and is tried again, with a new deadline",)
    if proposal.planned.record is not None and before is not None and before.spec == proposal.spec:
        return ("a roll-back restored this spec; deploying it makes it the desired state",)
    return ()


def _revisions_after(stored: StoredState, proposal: Proposal) -> Mapping[int, RevisionRecord]:
    """Return the kept revisions, and the one that the deploy would create."""
    kept = stored.cache.snapshot(stored.tables.revisions).items()
    revisions = {record.value.revision: record.value for key, record in kept if key[0] == proposal.spec.key}
    if proposal.planned.record is not None:
        number = proposal.planned.record.revision
        revisions[number] = RevisionRecord(spec=proposal.spec, revision=number, created_at=stored.now, why=DEPLOYED)
    return revisions


def _predict_runs(
    stored: StoredState, record: DeploymentRecord, revisions: Mapping[int, RevisionRecord]
) -> Iterator[ReplicaChange]:
    """Yield the runs of jobs that the deploy starts."""
    for name, service in sorted(record.spec.services.items()):
        job = stored.find(stored.tables.jobs, *service_key(record.spec.key, name)).value or JobRecord()
        is_job = service.rtype == "job" and service.job.on_deploy == "run"
        if is_job and trigger_of(name, job.revision, record.revision, revisions) == "run":
            run = replica_name(record.spec.name, name, job.runs + 1)
            yield ReplicaChange(name=run, kind="add", why="the deploy starts a run of this job")


def _predict_canaries(
    stored: StoredState,
    record: DeploymentRecord | None,
    revisions: Mapping[int, RevisionRecord],
    states: Sequence[ServiceState],
) -> Iterator[str]:
    if record is None:
        return
    for state in states:
        canary = start_canary(state, stored.now) if wants_canary(state.service, record, revisions) else None
        if canary is not None and canary.skipped:
            yield f"{state.service}: {canary.skipped}"
        elif canary is not None and state.spec is not None and state.spec.update.canary is not None:
            share, hold_s = f"{canary.weight_percent} % of its requests", state.spec.update.canary.hold_s
            yield f"{state.service}: new replicas ({canary.replicas}) get {share} first, for {hold_s:g} s"


def _service_states(stored: StoredState, proposal: Proposal) -> Sequence[ServiceState]:
    """Return each service in the state in which the rollout will find it."""
    record = proposal.planned.record or proposal.existing.record
    if record is None:
        return ()
    views: dict[str, list[AllocationView]] = {}
    for view in views_of(stored.cache, stored.tables).values():
        if view.allocation.deployment.lower() == proposal.spec.key and not view.allocation.run:
            views.setdefault(view.allocation.service, []).append(view)
    states = []
    for name in sorted(proposal.spec.services.keys() | views.keys()):
        service = proposal.spec.services.get(name)
        scale = proposal.planned.scales.get(name) or proposal.existing.scales.get(name)
        states.append(
            ServiceState(
                deployment=proposal.spec.name,
                service=name,
                revision=record.revision,
                spec=service,
                workload=fingerprint(service) if service is not None else "",
                stop=stop_of(name, record, {}),
                wanted=scale.wanted if scale is not None else 0,
                views=tuple(views.get(name, ())),
                stats=read_reports(stored.cache, stored.tables),
            )
        )
    return states
