"""Keeps the image of a service together with its data when PostgreSQL's major version changes. Pure."""

from collections.abc import Callable, Sequence

import msgspec

from zlayer.control.admission.admission_core import plan_admission
from zlayer.control.admission.revisions import AdmissionResult, accept_proposal, propose_revision
from zlayer.control.changes import Change, StoredState, require_service
from zlayer.model.deployment import Deployment, Service
from zlayer.model.records import DEPLOYED
from zlayer.model.storage.stored_passwords import stored_passwords
from zlayer.store import Compare, Operation


def switch_service(
    stored: StoredState,
    deployment: str,
    service: Service,
    more: Callable[[int], Sequence[Compare | Operation]],
    *,
    by: str,
    note: str,
    traceparent: str,
    restores: int | None,
) -> Change[AdmissionResult]:
    """Create a revision in which only this service differs. `more` returns further parts of the transaction for the
    revision's number. `restores`: the revision that had the service, whose versions of secrets it keeps; None: it keeps
    the present ones, which its clients have.

    Raises NotFoundError, and what `propose_revision` raises.
    """
    record = stored.deployment(deployment).value
    present = require_service(record, service.name).secrets
    proposal = propose_revision(stored, with_service(record.spec, service))
    if restores is None:
        proposed = proposal.spec.services[service.name]
        versions = {name: present.get(name, newest) for name, newest in proposed.secrets.items()}
        service = msgspec.structs.replace(proposed, secrets=versions)
    spec = with_service(record.spec, service)
    planned = plan_admission(spec, proposal.existing, stored.now, stored.config, restores=restores)
    scales = {name: scale for name, scale in planned.scales.items() if name == service.name}
    proposal = msgspec.structs.replace(
        proposal,
        spec=spec,
        planned=msgspec.structs.replace(planned, scales=scales),
        retried=more((planned.record or record).revision),
    )
    why = DEPLOYED if restores is None else f"{service.name} and its data back to revision {restores}"
    return accept_proposal(stored, proposal, by, traceparent, note, why)


def with_service(spec: Deployment, service: Service) -> Deployment:
    """Return the deployment with this service of another revision, which may name services that `spec` lacks. A
    generated password keeps the version that its clients have."""
    known = spec.services
    present = known.get(service.name, service).secrets
    passwords = {name: present[name] for name in stored_passwords(spec, service).values() if name in present}
    near = tuple(name for name in service.placement.near if name in known)
    fitting = msgspec.structs.replace(
        service,
        secrets=service.secrets | passwords,
        depends=tuple(dependency for dependency in service.depends if dependency.service in known),
        placement=msgspec.structs.replace(service.placement, near=near),
    )
    return msgspec.structs.replace(spec, services={**known, service.name: fitting})
