"""Messages to operators. Pure. Webhooks get them as JSON (docs/notify.md), other services their title and text."""

import re
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Literal, TypeAlias

import msgspec

from zlayer.base.redact import without_controls
from zlayer.base.units import format_duration
from zlayer.model.diagnosis.problem_kinds import row_of
from zlayer.model.notices import OpenProblem
from zlayer.model.problems import Severity, name_cause_first
from zlayer.observability.notifications.notices_core import News, Problems, affected_services

Kind: TypeAlias = Literal["info", "success", "failure"]
MAX_PROBLEMS = 20  # in the text; services cut longer messages
MAX_NAMES = 10
# Starts of mentions: @name in Mattermost, @everyone in Discord also inside a word, <!channel> and <@ID> in Slack
_MENTION = re.compile(r"(?<![A-Za-z0-9])@(?=[\w&])|@(?=everyone|here)|<(?=!)")


class ProblemNote(msgspec.Struct, frozen=True, kw_only=True):
    """One problem in a message."""

    id: str
    kind: str
    subject: str  # what has the problem: shop/web, a host, the name of a node
    state: Literal["new", "open", "resolved"]  # open: repeated, because the problem was not solved
    summary: str
    cause: str = ""
    command: str = ""  # shows more, or solves the problem
    since: float  # Unix seconds
    resolved_at: float | None = None
    is_gone: bool = False  # resolved, because the subject was removed or stopped by an operator
    services: tuple[str, ...] = ()  # services that the problem affects
    severity: Severity = "error"
    fix: str = ""  # see `ProblemView`, as for the next two
    concurrent: str = ""
    part_of: str = ""

    @property
    def headline(self) -> str:
        """The summary. A first message puts the probable cause before it; a reminder may be outdated in that."""
        return name_cause_first(self.concurrent if self.state == "new" else "", self.summary)


class Message(msgspec.Struct, frozen=True, kw_only=True):
    """One message. `text` is complete without the other fields; Slack and Mattermost show only that."""

    title: str
    text: str
    kind: Kind
    node: str  # the server that sent the message
    at: float
    problems: tuple[ProblemNote, ...] = ()


def create_test_message(node: str, target: str, now: float) -> Message:
    """Return the message of `zlayer notify test`."""
    text = f"{node} can send messages to {target}. They come when something fails, and when it works again."
    return Message(title="Test message from zlayer", text=text, kind="info", node=node, at=now)


def create_message(
    node: str, news: Sequence[News], problems: Problems, now: float, *, held_back: int = 0, is_last: bool = False
) -> Message:
    """Return one message about all news. `held_back`: number of changes that were not sent in time. `is_last`: the
    target gets no further message for a while."""
    entries = sorted((_describe(item, problems) for item in news), key=_rank)
    listed = {note.id for note in entries}
    notes = [note for note in entries if note.part_of not in listed or note.state == "resolved"]
    paragraphs = [_render(note, entries, problems, now) for note in notes[:MAX_PROBLEMS]]
    if len(notes) > MAX_PROBLEMS:
        paragraphs.append(f"and {len(notes) - MAX_PROBLEMS} more: zlayer status")
    if held_back:
        paragraphs.append(
            f"{held_back} changes were held back, because there were too many messages. This is the present state."
        )
    if is_last:
        paragraphs.append(
            "There were many messages within an hour: all but new errors are collected for up to an hour."
        )
    return Message(
        title=_without_mentions(_title(notes, problems)),
        text=_without_mentions("\n\n".join(paragraphs)) + f"\n\nSent by {node}",
        kind="info" if notes[0].severity == "notice" else "success" if notes[0].state == "resolved" else "failure",
        node=node,
        at=now,
        problems=tuple(entries),
    )


def _rank(note: ProblemNote) -> tuple[bool, bool, bool, bool, str]:
    is_effect = bool(note.part_of or note.concurrent)
    return note.severity == "notice", note.state == "resolved", note.severity != "error", is_effect, note.id


def _without_mentions(text: str) -> str:
    """Put a space without width into each mention, so that the output of a program calls nobody in a chat."""
    return _MENTION.sub("\\g<0>\u200b", text)


def _describe(news: News, problems: Problems) -> ProblemNote:
    problem = problems[news.id]
    return ProblemNote(
        id=news.id,
        kind=problem.real_kind,
        subject=problem.subject,
        state=news.state,
        summary=without_controls(problem.summary),
        cause=without_controls(problem.cause),
        command=without_controls(problem.command),
        since=problem.opened_at,
        resolved_at=problem.absent_since if news.state == "resolved" else None,
        is_gone=problem.is_gone,
        services=problem.services,
        severity=problem.severity,
        fix=without_controls(problem.fix),
        concurrent=without_controls(problem.concurrent),
        part_of=problem.part_of,
    )


def _title(notes: Sequence[ProblemNote], problems: Problems) -> str:
    if notes[0].severity == "notice":
        return notes[0].summary if len(notes) == 1 else f"{len(notes)} updates"
    notes = [note for note in notes if note.severity != "notice"]
    present = [note for note in notes if note.state != "resolved"]
    if not present:
        return _solution(problems[notes[0].id]) if len(notes) == 1 else f"{len(notes)} problems are solved"
    if len(present) == 1:
        title = f"{'Still: ' if present[0].state == 'open' else ''}{present[0].headline}"
    else:
        title = f"{len(present)} problems: {_join_names([note.subject for note in present], 3)}"
    return title if len(present) == len(notes) else f"{title}; {len(notes) - len(present)} solved"


def _render(note: ProblemNote, entries: Sequence[ProblemNote], problems: Problems, now: float) -> str:
    if note.resolved_at is not None:
        return _render_solved(note, problems[note.id], note.resolved_at)
    is_old = now - note.since >= 60 and note.severity != "notice"
    lines = [f"{note.headline}, for {format_duration(now - note.since)}" if is_old else note.headline]
    if note.cause:
        lines.append(f"Cause: {note.cause}")
    if note.services and not note.subject.endswith(note.services[0]):
        lines.append(f"Services: {_join_names(note.services, MAX_NAMES)}")
    if down := affected_services(note.id, problems):
        lines.append(f"Without a ready replica: {_join_names(down, MAX_NAMES)}")
    parts = [part for part in entries if part.part_of == note.id and part.state != "resolved"]
    if others := [part.summary for part in parts if part.concurrent and part.kind != "service"]:
        lines.append(f"At the same time: {_join_names(others, MAX_NAMES)}")
    if others := [part.summary for part in parts if not part.concurrent and part.kind != "service"]:
        lines.append(f"Also: {_join_names(others, MAX_NAMES)}")
    if note.fix:
        lines.append(f"Try: {note.fix}")
    if note.command:
        lines.append(f"Type: {note.command}")
    return "\n".join(lines)


def _render_solved(note: ProblemNote, problem: OpenProblem, resolved_at: float) -> str:
    """The message may arrive minutes later, even during the next outage, so it has the times."""
    lines = [f"{_solution(problem)}, after {format_duration(resolved_at - note.since)}"]
    if outage := row_of(note.kind).outage:
        start, end = (datetime.fromtimestamp(at, UTC) for at in (note.since, resolved_at))
        end_format = "%H:%M:%S" if start.date() == end.date() else "%Y-%m-%d %H:%M:%S"
        span = f"from {start:%Y-%m-%d %H:%M:%S} to {end:{end_format}} UTC"
        if problem.returns:
            total = format_duration(max(0.0, resolved_at - note.since - problem.absent_s))
            span = f"{problem.returns + 1} times {span}, for {total} in all"
        lines.append(f"{outage.format(note.subject)} {span}")
        if note.concurrent:
            lines.append(f"At the same time: {note.concurrent}")
        if note.cause:
            lines.append(f"Cause: {note.cause}")
    return "\n".join(lines)


def _solution(problem: OpenProblem) -> str:
    if problem.is_gone:
        return f"{problem.subject} was stopped or removed"
    kind = row_of(problem.real_kind)
    return kind.solved_by_occurrence.get(problem.occurrence, kind.solved).format(problem.subject)


def _join_names(names: Sequence[str], count: int) -> str:
    return ", ".join(names[:count]) + (f" and {len(names) - count} more" if len(names) > count else "")
