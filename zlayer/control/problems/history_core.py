"""Remembers since when each problem exists, and keeps solved ones for a week. Pure."""

from collections.abc import Mapping
from typing import get_args

import msgspec

from zlayer.control.problems.kinds_core import Observation, Problem, without_output
from zlayer.model.problems import ProblemList, ProblemRecord, ProblemView, Severity

KEEP_S = 7 * 86400.0
MAX_SOLVED = 500
RETURN_S = 120.0  # a problem that returns this soon continues its record
Records = Mapping[str, ProblemRecord]  # by ID and start


def update_history(records: Records, observation: Observation, now: float, shortest_s: float) -> Records:
    """Return the records after an observation. Problems that lasted less than `shortest_s` are forgotten.

    A record keeps its first texts, which name the first failure of a series, and its worst severity.
    """
    updated = dict(records)
    continued = _find_continued(records, observation, now)
    for problem in observation.problems.values():
        if (key := continued.get(problem.id)) is None:
            if problem.severity != "notice":
                view = msgspec.structs.replace(view_of(problem, now), cause=without_output(problem.cause))
                updated[f"{problem.id}@{now:.3f}"] = ProblemRecord(problem=view, occurrence=problem.occurrence)
            continue
        record = records[key]
        severity = "error" if problem.severity == "error" else record.problem.severity
        view = msgspec.structs.replace(record.problem, severity=severity, solved_at=None)
        if problem.concurrent and not view.concurrent:  # the cause may be noticed after its effect
            view = msgspec.structs.replace(
                view, concurrent=problem.concurrent, concurrent_service=problem.concurrent_service
            )
        updated[key] = msgspec.structs.replace(record, problem=view)
    for key in records.keys() - continued.values():
        view = records[key].problem
        if view.solved_at is None and now - view.since >= shortest_s:
            updated[key] = msgspec.structs.replace(records[key], problem=msgspec.structs.replace(view, solved_at=now))
        elif view.solved_at is None or view.solved_at < now - KEEP_S:
            del updated[key]
    solved = sorted((record.problem.solved_at, key) for key, record in updated.items() if record.problem.solved_at)
    for _, key in solved[:-MAX_SOLVED]:
        del updated[key]
    return updated


def list_problems(records: Records, observation: Observation, now: float, since: float | None = None) -> ProblemList:
    """Return the problems of an observation, errors first. `since`: also those that were solved after that time."""
    continued = _find_continued(records, observation, now)
    views = [
        view_of(problem, records[continued[key]].problem.since if key in continued else now)
        for key, problem in observation.problems.items()
    ]
    # The leader may not have noticed yet that a problem is solved
    ended = (records[key].problem for key in (records.keys() - continued.values() if since is not None else ()))
    solved = (msgspec.structs.replace(view, solved_at=view.solved_at or now) for view in ended)
    return ProblemList(
        problems=tuple(sorted(views, key=lambda view: get_args(Severity).index(view.severity))),
        solved=tuple(sorted((view for view in solved if (view.solved_at or now) > (since or 0.0)), key=_by_start)),
        changes=tuple(
            ProblemView(kind="change", severity="error", **msgspec.structs.asdict(change))
            for change in observation.changes
        ),
    )


def _by_start(view: ProblemView) -> tuple[float, str]:
    return view.since, view.subject


def _find_continued(records: Records, observation: Observation, now: float) -> Mapping[str, str]:
    """Return, by ID, the key of the record that a present problem continues."""
    continued = {}
    for key, record in records.items():
        problem, solved_at = observation.problems.get(key.rpartition("@")[0]), record.problem.solved_at
        is_recent = solved_at is None or now - solved_at <= RETURN_S
        if problem is not None and problem.occurrence == record.occurrence and is_recent:
            continued[problem.id] = key
    return continued


def view_of(problem: Problem, observed_at: float) -> ProblemView:
    """Return the problem as clients get it."""
    return ProblemView(
        kind=problem.kind,
        subject=problem.subject,
        severity=problem.severity,
        summary=problem.summary,
        cause=problem.cause,
        command=problem.command,
        deployment=problem.deployment,
        services=problem.services,
        since=min(problem.since or observed_at, observed_at),
        fix=problem.fix,
        condition=problem.condition,
        concurrent=problem.concurrent,
        concurrent_service=problem.concurrent_service,
        part_of=problem.part_of,
    )
