"""Decides which problems are open, and when a target gets a message about them. Pure.

A message is due for what a target does not know yet, which follows from the stored problems alone. So the next leader
sends what the former one did not: a message may arrive twice, but is not lost.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Literal, get_args

import msgspec

from zlayer.config import NoticeLimits
from zlayer.control.problems.kinds_core import Observation, Problem, problem_id, without_output
from zlayer.model.diagnosis.problem_kinds import row_of
from zlayer.model.notices import DeliveryRecord, Notified, OpenProblem, ProblemKind

Problems = Mapping[str, OpenProblem]  # by ID
_STORED_KINDS: Mapping[str, ProblemKind] = {kind: kind for kind in get_args(ProblemKind)}


class News(msgspec.Struct, frozen=True):
    """Something about a problem that a target does not know yet."""

    id: str
    state: Literal["new", "open", "resolved"]  # open: known, but to be repeated
    at: float  # when it became worth a message


class Due(msgspec.Struct, frozen=True):
    """What to send to a target, and when. Without news, nothing is to be sent."""

    news: tuple[News, ...] = ()
    at: float = 0.0


def update_problems(
    problems: Problems, observation: Observation, now: float, limits: NoticeLimits
) -> dict[str, OpenProblem]:
    """Return the problems after an observation. Those that were solved before anybody had to know are left out."""
    updated: dict[str, OpenProblem] = {}
    for key in sorted(problems.keys() | observation.problems.keys()):
        before, problem = problems.get(key), observation.problems.get(key)
        after: OpenProblem | None
        if problem is not None and not problem.is_silent:
            after = _update_present(before, problem, now, limits)
        elif before is None or before.severity == "notice" or not row_of(before.real_kind).solved:  # the end is no news
            after = None
        elif problem is not None or key in observation.undecided or before.resolved_at is not None:
            after = before if before.notified or before.resolved_at is not None else _while_unknown(before, now)
        else:
            is_gone = row_of(before.real_kind).has_good and key not in observation.good
            after = _update_absent(before, now, limits, is_gone=is_gone)
        if after is not None:
            updated[key] = after
    linked = {
        key: _with_parent(problem, _find_link(problem, observation, updated), updated, now, limits)
        for key, problem in updated.items()
    }
    for part in [part for part in linked.values() if part.part_of and part.keeps_entry and not part.notified]:
        # Waiting for the cause must not delay the message about its effect. But each kill is a short outage
        parent, is_urgent = linked[part.part_of], part.absent_since is None and part.real_kind != "restarts"
        if is_urgent and not parent.notified and part.due_at < parent.due_at:
            linked[part.part_of] = msgspec.structs.replace(parent, due_at=part.due_at)
    return linked


def _find_link(problem: OpenProblem, observation: Observation, problems: Problems) -> Problem | None:
    """Return the problem as it is observed. Failing requests are also a part of their own service's outage: they are
    not observed during it, and still count for some seconds after it."""
    present, key = observation.problems.get(problem_id(problem.real_kind, problem.subject)), problem.subject
    outage = problems.get(problem_id("service", key))
    if problem.real_kind != "requests" or outage is None or (present is not None and present.part_of):
        return present
    part_of = outage.part_of or problem_id("service", key)
    return Problem(kind="requests", subject=key, summary=problem.summary, part_of=part_of, keeps_entry=True)


def _while_unknown(before: OpenProblem, now: float) -> OpenProblem:
    """Hold back the first message about a problem that may be solved already, unless it was due before."""
    is_decided = before.absent_since is not None or before.due_at <= now
    return before if is_decided else msgspec.structs.replace(before, absent_since=now)


def _update_present(before: OpenProblem | None, problem: Problem, now: float, limits: NoticeLimits) -> OpenProblem:
    since = min(problem.since if problem.since is not None else now, now)
    cause = ". ".join(filter(None, (without_output(problem.cause), problem.consequence)))
    is_known = before is not None and before.occurrence == problem.occurrence
    if before is not None and is_known and before.resolved_at is None:
        services = tuple(sorted({*before.services, *problem.services}))  # a lost node's services move to other nodes
        after = msgspec.structs.replace(before, services=services, absent_since=None, **_count_return(before, now))
        if problem.is_due and now < before.due_at and not before.part_of:
            after = msgspec.structs.replace(after, due_at=now)
        is_told = any(last.at >= after.due_at for last in before.notified.values())
        if is_told or (before.notified and before.part_of):
            return after
        if now < after.due_at and not before.part_of:  # it may end before its message, which then names the cause
            return msgspec.structs.replace(after, concurrent=problem.concurrent or after.concurrent)
        # The first message has the newest texts
        texts = {"summary": problem.summary, "cause": cause, "command": problem.command, "fix": problem.fix}
        texts["concurrent"] = problem.concurrent or (after.concurrent if before.part_of else "")
        return msgspec.structs.replace(after, severity=problem.severity, **texts)
    # Solved meanwhile, but no target knows of it yet: the message that is due must not get lost
    is_unreported = before is not None and not before.notified and not before.part_of and before.due_at <= now
    due_at = now if problem.is_due else since + _delay_s(problem.kind, limits)
    opened = OpenProblem(
        kind=_STORED_KINDS.get(problem.kind, "service" if problem.deployment else "node"),
        later_kind="" if problem.kind in _STORED_KINDS else problem.kind,
        severity=problem.severity,
        subject=problem.subject,
        summary=problem.summary,
        cause=cause,
        command=problem.command,
        fix=problem.fix,
        concurrent=problem.concurrent,
        occurrence=problem.occurrence,
        services=problem.services,
        opened_at=before.opened_at if before is not None and is_unreported else since,
        due_at=before.due_at if before is not None and is_unreported else due_at,
        notified=before.notified if before is not None else {},
    )
    return msgspec.structs.replace(opened, **_count_return(before, now)) if before and is_unreported else opened


def _count_return(before: OpenProblem, now: float) -> dict[str, float]:
    """Return the counters of a problem that is present now, and may have been absent."""
    if before.absent_since is None:
        return {"returns": before.returns, "absent_s": before.absent_s}
    return {"returns": before.returns + 1, "absent_s": before.absent_s + max(0.0, now - before.absent_since)}


def _update_absent(before: OpenProblem, now: float, limits: NoticeLimits, *, is_gone: bool) -> OpenProblem | None:
    """`is_gone`: the subject does not exist any more, or an operator stopped it."""
    absent_since = before.absent_since if before.absent_since is not None else now
    if is_gone:
        return (
            msgspec.structs.replace(before, resolved_at=now, absent_since=now, is_gone=True)
            if before.notified
            else None
        )
    if now < absent_since + _absent_s(before.real_kind, limits):
        return msgspec.structs.replace(before, absent_since=absent_since)
    if not before.notified and (before.part_of or absent_since < before.due_at):
        return None
    return msgspec.structs.replace(before, absent_since=absent_since, resolved_at=now)


def _with_parent(
    problem: OpenProblem, present: Problem | None, problems: Problems, now: float, limits: NoticeLimits
) -> OpenProblem:
    """Make a problem a part of the one that causes it, as long as that one is open; then it gets its full delay."""
    if problem.part_of:
        parent = problems.get(problem.part_of)
        if parent is not None and problem.keeps_entry and _has_passed_untold(parent):
            return msgspec.structs.replace(problem, part_of="")
        if parent is not None and parent.resolved_at is None:
            return problem
        delay_s = _delay_s(problem.real_kind, limits)
        if problem.notified and not (delay_s and problem.absent_since is None):  # a second message would add nothing
            told_at = min(last.at for last in problem.notified.values())
            return msgspec.structs.replace(problem, part_of="", due_at=min(problem.due_at, told_at))
        return msgspec.structs.replace(problem, part_of="", due_at=now + delay_s)
    if present is None or not present.part_of or problem.notified:
        return problem
    parent = problems.get(present.part_of)
    is_proven = present.keeps_entry and not present.concurrent  # then its start may be much later
    if parent is None or parent.resolved_at is not None or (present.keeps_entry and _has_passed_untold(parent)):
        return problem
    if abs(problem.opened_at - parent.opened_at) > limits.caused_within_s and not is_proven:
        return problem
    return msgspec.structs.replace(problem, part_of=present.part_of, keeps_entry=present.keeps_entry)


def _has_passed_untold(problem: OpenProblem) -> bool:
    """Return whether the problem has ended before its first message, so that its effects need their own."""
    return problem.absent_since is not None and not problem.notified


def next_update_at(problems: Problems, now: float, limits: NoticeLimits) -> float:
    """Return when a problem becomes worth a message or counts as solved, if nothing else changes."""
    unsolved = [problem for problem in problems.values() if problem.resolved_at is None]
    times = [problem.due_at for problem in unsolved]
    times += [
        problem.absent_since + _absent_s(problem.real_kind, limits)
        for problem in unsolved
        if problem.absent_since is not None
    ]
    return min((at for at in times if at > now), default=now + limits.recheck_s)


def find_due(
    target: str, added_at: float, delivery: DeliveryRecord, problems: Problems, now: float, limits: NoticeLimits
) -> Due:
    """Return what a target has to know, and when to send it. `target`: its ID; `added_at`: when it was added."""
    added_at = min(added_at, now)  # another server's clock may be ahead
    candidates = (_find_news(key, target, added_at, problem, now, limits) for key, problem in sorted(problems.items()))
    news = _with_notices([item for item in candidates if item is not None], delivery, problems, now, limits)
    if not news:
        return Due()
    if any(item.state == "open" for item in news):  # repeat everything in one message a day
        included = {item.id for item in news}
        news += [
            News(key, "open", now)
            for key, problem in sorted(problems.items())
            if key not in included and _knows(target, problem) and _is_repeated(problem)
        ]
    is_immediate = any(row_of(problems[item.id].real_kind).is_immediate for item in news)
    at = min(item.at for item in news) + (0.0 if is_immediate else limits.group_s)
    if delivery.failures:
        at = max(at, retry_at(delivery, now, limits))
    recent = _recent(delivery, now, limits)
    if len(recent) >= limits.max_messages and not (is_immediate or _find_urgent(news, delivery, problems, now, limits)):
        at = max(at, recent[-limits.max_messages] + limits.window_s)
    return Due((*news, *_find_entries(target, news, problems, now)), at)


def _find_entries(target: str, news: Sequence[News], problems: Problems, now: float) -> Iterator[News]:
    """Yield the parts of problems that a message lists, although they cause none."""
    states = {item.id: item.state for item in news}
    for key, problem in sorted(problems.items()):
        last = problem.notified.get(target)
        if not (problem.part_of and problem.keeps_entry):
            continue
        if problem.resolved_at is not None:
            if last is not None and not last.is_resolved:
                yield News(key, "resolved", now)
        elif problem.part_of in states and problem.absent_since is None:
            yield News(key, "new" if last is None or last.is_resolved else "open", now)


def _find_urgent(
    news: Iterable[News], delivery: DeliveryRecord, problems: Problems, now: float, limits: NoticeLimits
) -> list[str]:
    """Return the IDs of new errors, which the limit of messages does not hold back: each once within its window."""
    errors = (item.id for item in news if item.state == "new" and item.id in problems)
    told = _recent_urgent(delivery, now, limits)
    return [key for key in errors if problems[key].severity == "error" and key not in told]


def _recent_urgent(delivery: DeliveryRecord, now: float, limits: NoticeLimits) -> dict[str, float]:
    return {key: at for key, at in delivery.urgent.items() if now - limits.window_s < at <= now}


def _with_notices(
    news: Sequence[News], delivery: DeliveryRecord, problems: Problems, now: float, limits: NoticeLimits
) -> list[News]:
    """Leave out notices until a week after the last ones were sent. Then a new one is sent with all that still hold."""
    others = [item for item in news if problems[item.id].severity != "notice"]
    if len(others) == len(news) or delivery.updates_at <= now < delivery.updates_at + limits.updates_s:
        return others
    new = {item.id: item for item in news}
    notices = (key for key, problem in sorted(problems.items()) if problem.severity == "notice")
    return [*others, *(new.get(key, News(key, "new", now)) for key in notices)]


def _is_repeated(problem: OpenProblem) -> bool:
    return problem.severity != "notice" and row_of(problem.real_kind).is_repeated


def retry_at(delivery: DeliveryRecord, now: float, limits: NoticeLimits) -> float:
    """Return when to try again after a failure."""
    pause_s = min(limits.retry_first_s * 2.0 ** min(delivery.failures - 1, 16), limits.retry_cap_s)
    return min(delivery.tried_at, now) + pause_s


def is_last(delivery: DeliveryRecord, now: float, limits: NoticeLimits) -> bool:
    """Return whether the target gets no further message for a while after the next one."""
    return len(_recent(delivery, now, limits)) + 1 >= limits.max_messages


def _recent(delivery: DeliveryRecord, now: float, limits: NoticeLimits) -> tuple[float, ...]:
    return tuple(at for at in delivery.sent if now - limits.window_s < at <= now)


def _find_news(
    key: str, target: str, added_at: float, problem: OpenProblem, now: float, limits: NoticeLimits
) -> News | None:
    last = problem.notified.get(target)
    if problem.part_of:
        return None
    if problem.resolved_at is not None:
        if last is None:
            return News(key, "resolved", problem.due_at) if added_at <= problem.due_at else None
        return None if last.is_resolved else News(key, "resolved", problem.resolved_at)
    if problem.absent_since is not None:
        return None  # wait until it is back or solved: one message instead of two
    if last is None or not _knows(target, problem):
        return News(key, "new", max(problem.due_at, added_at)) if now >= problem.due_at else None
    is_due = _is_repeated(problem) and now >= last.at + limits.repeat_s
    return News(key, "open", last.at + limits.repeat_s) if is_due else None


def _knows(target: str, problem: OpenProblem) -> bool:
    """Return whether the target knows that the problem is open."""
    last, is_open = problem.notified.get(target), problem.resolved_at is None and not problem.part_of
    return is_open and last is not None and not last.is_resolved and last.at >= problem.due_at


def note_sent(
    target: str,
    news: Sequence[News],
    created_at: float,
    delivery: DeliveryRecord,
    problems: Problems,
    now: float,
    limits: NoticeLimits,
) -> tuple[DeliveryRecord, dict[str, OpenProblem]]:
    """Return the records after a message has arrived. `created_at`: the state of the problems in it is that of then."""
    updated, updates_at = dict(problems), delivery.updates_at
    for item in news:
        if item.id in updated:
            problem = updated[item.id]
            updates_at = now if problem.severity == "notice" else updates_at
            notified = {**problem.notified, target: Notified(at=created_at, is_resolved=item.state == "resolved")}
            updated[item.id] = msgspec.structs.replace(problem, notified=notified)
    sent = (*_recent(delivery, now, limits), now)
    urgent = _recent_urgent(delivery, now, limits)
    if len(sent) > limits.max_messages:
        urgent |= dict.fromkeys(_find_urgent(news, delivery, problems, now, limits), now)
    return DeliveryRecord(sent=sent, sent_at=now, tried_at=now, updates_at=updates_at, urgent=urgent), updated


def note_failed(delivery: DeliveryRecord, problem: str, now: float) -> DeliveryRecord:
    """Return the record after a message was not accepted."""
    return msgspec.structs.replace(delivery, tried_at=now, failures=delivery.failures + 1, problem=problem)


def count_held_back(due: Due, delivery: DeliveryRecord, now: float, limits: NoticeLimits) -> DeliveryRecord:
    """Count the changes that are not sent in time, because the target already got too many messages."""
    late = [item.at for item in due.news if delivery.held_until < item.at <= now - limits.group_s]
    if not late or due.at <= now or delivery.failures:
        return delivery
    return msgspec.structs.replace(delivery, held_back=delivery.held_back + len(late), held_until=max(late))


def without_finished(problems: Problems, targets: Mapping[str, float]) -> dict[str, OpenProblem]:
    """Leave out solved problems of which every target knows. `targets`: by ID, when each was added."""
    return {
        key: problem
        for key, problem in problems.items()
        if problem.resolved_at is None or any(_must_know(problem, name, added_at) for name, added_at in targets.items())
    }


def _must_know(problem: OpenProblem, target: str, added_at: float) -> bool:
    last = problem.notified.get(target)
    return added_at <= problem.due_at if last is None else not last.is_resolved


def affected_services(key: str, problems: Problems) -> Sequence[str]:
    """Return the services without a ready replica because of a problem."""
    return sorted(
        problem.subject for problem in problems.values() if problem.part_of == key and problem.real_kind == "service"
    )


def _delay_s(kind: str, limits: NoticeLimits) -> float:
    return float(getattr(limits, row_of(kind).delay, 0.0))


def _absent_s(kind: str, limits: NoticeLimits) -> float:
    return float(getattr(limits, row_of(kind).absent, 0.0))
