"""Reads the kinds of failures from the records of replicas and revisions. Pure."""

import msgspec

from zlayer.control.replicas.restart_core import is_given_up
from zlayer.model.allocation import AllocationView, ExitRecord
from zlayer.model.deployment import Service
from zlayer.model.diagnosis.advice_core import TOO_LARGE_FIX, Place
from zlayer.model.diagnosis.conditions import Reason
from zlayer.model.diagnosis.former_messages_core import read_message
from zlayer.model.previews import PREVIEW
from zlayer.model.records import DeploymentRecord


def read_unplaced(view: AllocationView) -> tuple[str, Reason]:
    """Return why the scheduler found no node, without advice."""
    allocation = view.allocation
    text, reason = read_message(allocation.unplaced, allocation.unplaced_reason)
    if reason.kind:
        return text, reason
    return text, Reason(kind="too-large", fix=TOO_LARGE_FIX) if allocation.is_too_large else Reason(kind="no-room")


def read_exit(view: AllocationView, exited: ExitRecord, service: Service) -> tuple[str, Reason]:
    """Return how an attempt ended, without advice."""
    text, reason = read_message(exited.reason, exited.meaning)
    if exited.cause == "never-started":
        kind = reason.kind or "cannot-start"
    elif exited.cause == "init":
        kind = "init-failed"
    elif exited.oom_killed:
        kind = "machine-out-of-memory" if service.resources.memory_bytes is None else "out-of-memory"
    elif is_given_up(view, service):
        kind = "given-up"
    else:
        kind = "exited" if exited.code == 0 else "crashed"
    return text, Reason(kind=kind, fix=reason.fix, node=view.node)


def find_failure(view: AllocationView, service: Service) -> Reason:
    """Return why a replica is not ready, for the record of a rollout that fails because of it."""
    allocation, status, reason = view.allocation, view.status, Reason()
    exited = (status.exit or status.last_exit) if status is not None else None
    if allocation.node is None and allocation.unplaced:
        reason = read_unplaced(view)[1]
    elif exited is not None:
        reason = read_exit(view, exited, service)[1]
    return msgspec.structs.replace(reason, service=allocation.service, replica=allocation.replica)


def read_roll_back(record: DeploymentRecord) -> tuple[str, Reason]:
    """Return why the revision before was rolled back, without advice; empty: it was not."""
    return read_message(record.rolled_back_because, record.rolled_back_reason, deployment=record.spec.name)


def place_of(reason: Reason, place: Place) -> Place:
    """Return the names for the advice about a reason."""
    is_preview = reason.kind == "out-of-memory" and f"-{PREVIEW}-" in place.deployment
    other = " in production, which limits its previews" if is_preview else reason.other_volume or place.other
    return msgspec.structs.replace(place, node=reason.node or place.node, volume=reason.volume, other=other)
