"""Stores changed variables, in one transaction with the revision that gives them to a deployment's services. Pure."""

from collections.abc import Collection, Mapping, Sequence

import msgspec

from zlayer.control.admission.revisions import accept_proposal, continue_revision, propose_revision
from zlayer.control.admission.senders import Submission, can_insert, find_revision, read_context, write_staged
from zlayer.control.changes import Change, StoredState
from zlayer.control.secrets.secrets import StagedSecret
from zlayer.control.secrets.variable_state_core import VariableState
from zlayer.control.secrets.variables_core import list_default_services, list_receivers, list_stored
from zlayer.errors import ConflictError, NotFoundError, NotServedError
from zlayer.model.deployment import Deployment
from zlayer.model.editions import FIRST_EDITION, INTRODUCED_IN
from zlayer.model.origins import BUILT_SERVICES
from zlayer.model.previews import PREVIEW
from zlayer.model.records import AdmissionRecord, DeploymentRecord
from zlayer.model.security.variables import VariableOwner, VariablesRevision
from zlayer.model.storage.roles import treatment_of
from zlayer.store import ADMISSION, CLUSTER, Compare


def read_variable_state(stored: StoredState, name: str, environment: str) -> VariableState:
    """Return the records of an environment's variables. `name`: an app, or one of its environments or previews.

    Raises NotFoundError if the app is neither deployed nor has left variables, and ConflictError.
    """
    records = (record.value for record in stored.cache.snapshot(stored.tables.deployments).values())
    specs = {record.spec.key: record.spec for record in records if not record.deleting and _is_own(record.spec)}
    secrets = {key[0]: record.value for key, record in stored.cache.snapshot(stored.tables.secrets).items()}
    named = specs.get(name.lower())
    if named is not None and named.base and environment:
        raise ConflictError(f"{named.name} is an environment already", fix=f"name {named.base}, or leave out --env")
    owner = VariableOwner.of(named) if named is not None and named.base else VariableOwner.named(name, environment)
    own = [spec for spec in specs.values() if VariableOwner.of(spec) == owner]
    was_deployed = stored.find(stored.tables.deleted, owner.base).value is not None
    has_variables = any(owner.owns(secret.variable) for secret in secrets.values())
    if not (own or owner.base in specs or was_deployed or has_variables):
        raise NotFoundError(
            f"there is no deployment {name[:100]}", fix="zlayer status; a new app needs zlayer ship first"
        )
    if (other := specs.get(owner.grantee)) is not None and other not in own:
        raise ConflictError(f"{other.name} is no environment of {owner.base}", fix="name another environment")
    if named is not None and named.branch:
        own = [named]
    keys = {spec.key for spec in own}
    current = {key: find_revision(stored, key, stored.deployment(key).value.revision).value for key in keys}
    return VariableState(
        owner=owner,
        specs=own,
        production=specs.get(owner.base),
        secrets=secrets,
        origins={key: one.origins for key, one in sorted(current.items()) if one is not None and one.origins},
        revisions=[one.value for key, one in stored.cache.snapshot(stored.tables.revisions).items() if key[0] in keys],
        can_insert=can_insert(stored),
    )


def _is_own(spec: Deployment) -> bool:
    """Return whether a user has deployed it: zlayer also deploys standbys and restored copies."""
    return treatment_of(spec).has_own_settings


def list_stored_for(stored: StoredState, target: Deployment) -> dict[str, tuple[str, ...]]:
    """Return `OriginsView.variables` for a sender of this deployment."""
    secrets = {key[0]: record.value for key, record in stored.cache.snapshot(stored.tables.secrets).items()}
    variables = list_stored(VariableOwner.of(target), secrets.values())
    if not variables or not can_insert(stored):
        return {}
    production, before, *_ = read_context(stored, target, secrets)
    defaults = [BUILT_SERVICES, *(list_default_services(before, production, before) if before is not None else ())]
    return {name: list_receivers(variable, defaults) for name, variable in variables.items()}


def check_may_change(stored: StoredState, state: VariableState, name: str) -> None:
    """Raise NotServedError if nodes would ignore the variables, and ConflictError if `name` is a single preview."""
    edition = (stored.find(stored.tables.edition, CLUSTER).value or FIRST_EDITION).edition
    if edition < INTRODUCED_IN["Service.variables"]:
        raise NotServedError(
            "variables cannot be stored yet",
            why="some nodes of the cluster have an older release that does not support them",
            fix="to see which node to upgrade next: zlayer upgrade",
        )
    if state.owner.environment == PREVIEW and any(spec.key == name.lower() for spec in state.specs):
        raise ConflictError("all previews of an app have the same variables", fix=f"name {state.owner.words} instead")


def store_variables(
    stored: StoredState,
    deployment: str,
    staged: Sequence[StagedSecret],
    *,
    by: str,
    why: str,
    traceparent: str,
    answered: Mapping[str, int] | None,
    reclaimed: Collection[str] = (),
) -> Change[VariablesRevision | None]:
    """Return the change that stores the secrets, with a revision if they change the deployment with this key.

    `answered`, `reclaimed`: see `Submission`. Raises StaleSecretError, and what `propose_revision` raises.
    """
    record = stored.find(stored.tables.deployments, deployment).value
    if record is None or record.deleting:
        return _store_without_revision(stored, deployment, staged)
    proposal = propose_revision(stored, record.spec, submission=Submission(secrets=staged, reclaimed=reclaimed))
    if proposal.spec == record.spec:
        return _store_without_revision(stored, deployment, staged)
    # The sender's origins and an operator's `scale` stay, and a ship that has begun before is not refused
    planned = continue_revision(proposal.planned, record)
    proposal = msgspec.structs.replace(proposal, planned=planned, submission=None, answered=answered)
    change = accept_proposal(stored, proposal, by, traceparent, why=why)
    answer = VariablesRevision(
        deployment=record.spec.name,
        revision=change.answer.record.revision,
        services=list_changed_services(record.spec, proposal.spec),
        paused=_list_paused(stored, record),
    )
    return Change(answer=answer, guards=change.guards, writes=change.writes, decisions=change.decisions)


def list_changed_services(before: Deployment, after: Deployment) -> tuple[str, ...]:
    """Return the services whose secrets or stored variables differ."""
    return tuple(
        name
        for name, new in after.services.items()
        if (new.secrets, new.replaced) != (before.services[name].secrets, before.services[name].replaced)
    )


def _list_paused(stored: StoredState, record: DeploymentRecord) -> tuple[str, ...]:
    """Return the services whose pause the next revision inherits."""
    rollouts = stored.cache.snapshot(stored.tables.rollouts).items()
    return tuple(
        key[1]
        for key, rollout in sorted(rollouts)
        if key[0] == record.spec.key and rollout.value.is_paused_since(record.continues or record.revision)
    )


def _store_without_revision(
    stored: StoredState, deployment: str, staged: Sequence[StagedSecret]
) -> Change[VariablesRevision | None]:
    """Writes the record of admission, so that a concurrent deploy is decided again, with these variables."""
    if not staged:
        return Change(answer=None)
    parts, table = write_staged(stored, staged), stored.tables.admission
    guards = [table.compare(stored.find(table, ADMISSION)), *(part for part in parts if isinstance(part, Compare))]
    admitted = table.op_put(ADMISSION, AdmissionRecord(deployment=deployment, at=stored.now))
    return Change(
        answer=None, guards=guards, writes=[admitted, *(one for one in parts if not isinstance(one, Compare))]
    )
