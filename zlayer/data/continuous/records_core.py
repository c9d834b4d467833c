"""Turns the reports of a database's node into the record of its continuous backup. Pure."""

import heapq
from collections.abc import Collection, Mapping, Sequence

import msgspec

from zlayer.model.deployment import ContinuousPolicy
from zlayer.model.storage.continuous import ChangeReport, ContinuousRecord, Span, TargetChanges
from zlayer.model.storage.data import Proof

SLACK_S = 30.0  # an upload may take so long before its changes count as waiting


def with_targets(
    record: ContinuousRecord, wanted: Sequence[str], existing: Collection[str], policy: ContinuousPolicy | None
) -> ContinuousRecord:
    """Return the record with an active entry for each wanted target. Other entries stay while their target exists.
    Without a policy, no target is wanted: the service may have been removed since `wanted` was read."""
    wanted = wanted if policy is not None else ()
    known = {one.target: one for one in record.targets}
    active = [
        msgspec.structs.replace(known.get(name) or TargetChanges(target=name), is_active=True, policy=policy)
        for name in wanted
    ]
    others = [
        msgspec.structs.replace(one, is_active=False, waiting_since=0.0, problem="")
        for one in record.targets
        if one.target not in wanted and one.target in existing
    ]
    return msgspec.structs.replace(record, targets=(*active, *others))


def note_report(known: TargetChanges, report: ChangeReport, now: float) -> TargetChanges:
    """Return a target's entry after a report. Ordinary uploads change it only once each."""
    since = now - report.waiting_s if report.problem or report.waiting_s > known.policy.every_s + SLACK_S else 0.0
    is_same = abs(known.waiting_since - since) < SLACK_S
    if known.waiting_since and (is_same or (not report.has_uploaded and not 0 < since < known.waiting_since)):
        since = known.waiting_since
    return msgspec.structs.replace(
        known if report.spans is None else note_spans(known, report.spans),
        waiting_since=since,
        problem=report.problem or (known.problem if since and not report.has_uploaded else ""),
        lost_at=report.lost_at or known.lost_at,
    )


def with_former_names(record: ContinuousRecord, others: Mapping[str, ContinuousRecord]) -> ContinuousRecord:
    """Return the record with the histories that its volume has under other names of the service."""

    def merge(known: TargetChanges) -> TargetChanges:
        former = (
            [msgspec.structs.replace(span, service=name) for span in one.spans]
            for name, other in others.items()
            for one in other.targets
            if one.target == known.target
        )
        return msgspec.structs.replace(known, spans=tuple(heapq.merge(*former, known.spans, key=lambda one: one.since)))

    return msgspec.structs.replace(record, targets=tuple(map(merge, record.targets)))


def note_proof(known: TargetChanges, history: str, proof: Proof) -> TargetChanges:
    """Return a target's entry after a test of this history. The last result stays if the test could not run."""
    if proof.is_put_off:
        return msgspec.structs.replace(known, put_off=proof.problem)
    return msgspec.structs.replace(known, proof=proof, tested_history=history, put_off="")


def note_spans(known: TargetChanges, spans: Sequence[Span]) -> TargetChanges:
    """Return a target's entry with these spans. Only the entry knows for how long a history was idle at its end."""
    idle_until = {(span.history, span.end): span.until for span in known.spans}
    extended = (
        msgspec.structs.replace(span, until=max(span.until, idle_until.get((span.history, span.end), 0.0)))
        for span in spans
    )
    return msgspec.structs.replace(known, spans=tuple(extended))
