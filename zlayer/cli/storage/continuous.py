"""Continuous backups on the command line: their lines in `zlayer backup ls`, `--changes`, and the moment of `--at`."""

import http
import math
import time
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime

import click

from zlayer.cli.connection import read_response
from zlayer.cli.output import Rows, format_age, print_response, printable
from zlayer.cli.storage.times_core import NEWEST, read_time
from zlayer.client.api_client import ApiClient, ApiError
from zlayer.errors import InvalidError
from zlayer.model.storage.continuous import ContinuousRecord, TargetChanges
from zlayer.model.storage.data import DataBackup, Moment, restored_name
from zlayer.model.storage.moments_core import (
    MANY_ROWS,
    ChangeMarks,
    ChangesRequest,
    find_covering,
    is_newer,
    refuse_moment,
)

SHOWN_HISTORIES = 3
AHEAD_S = 60.0  # the database's clock may be this far ahead of this machine's clock


def read_continuous(client: ApiClient, backups_path: str) -> ContinuousRecord:
    """Return the state of a service's continuous backup. An older server has none."""
    try:
        return client.get(f"{backups_path}/continuous", ContinuousRecord)
    except ApiError as exc:
        if exc.status != http.HTTPStatus.NOT_FOUND:
            raise
        return ContinuousRecord()


def span_lines(record: ContinuousRecord) -> Iterator[str]:
    """Yield a line for each history of each target, the newest first, after one about waiting changes."""
    for known in record.targets:
        name = known.target or "continuous"
        if state := _describe_state(known):
            yield f"{name}: {state}"
        for span in reversed(known.spans):
            is_current = known.is_active and span is known.spans[-1]
            until = f"{format_age(span.until)} ago" if is_current else _format_second(span.until)
            proof = _describe_proof(known) if is_current else ""
            # Rounded up, so that the printed moment is inside the span
            yield f"{name}: any moment from {_format_second(math.ceil(span.since))} to {until}{proof}"


def _describe_state(known: TargetChanges) -> str:
    if not known.is_active:
        return "changes are no longer uploaded"
    if known.waiting_since:
        return f"changes have waited for {format_age(known.waiting_since)}: {known.problem or 'the upload is slow'}"
    return "" if known.spans else "no moment yet: the first base is not complete"


def _describe_proof(known: TargetChanges) -> str:
    proof = known.proof if known.tested_history == known.spans[-1].history else None
    if proof is None:
        return f"; {known.put_off}" if known.put_off else ""
    if proof.problem:
        return f"; not proven: {proof.problem}"
    return f"; {'proven' if proof.is_healthy else 'only restored'} {format_age(proof.at)} ago"


def _format_second(at: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(at))


def format_moment(at: float) -> str:
    """Return a moment in this machine's zone, as `--at` reads it."""
    return datetime.fromtimestamp(at, UTC).astimezone().isoformat()


def list_changes(client: ApiClient, name: str, backups_path: str, age_s: float, output: str) -> None:
    """Print the large changes of the last `age_s` seconds, each with the moment before it."""
    click.echo(f"reading the changes of {name} from its target", err=True)
    request = ChangesRequest(since=time.time() - age_s)
    raw = client.raw("POST", f"{backups_path}/changes", body=request, timeout_s=None)
    found = read_response(raw, ChangeMarks)
    if found.marks or output != "table":
        print_response(raw, output, ChangeMarks, _table, lambda _: [format_moment(one.before) for one in found.marks])
    searched = f"dropped a table, or deleted or updated {MANY_ROWS} of its rows, since {_format_second(found.since)}"
    click.echo(f"{'these' if found.marks else 'no'} transactions {searched}", err=True)
    if found.marks:
        look = f"zlayer restore {name} --beside --at {format_moment(found.marks[-1].before)}"
        click.echo(f"to look at the data before the last one: {look}", err=True)


def _table(found: ChangeMarks) -> Rows:
    return ("JUST BEFORE", "CHANGE"), [(format_moment(mark.before), printable(mark.text)) for mark in found.marks]


def select_moment(
    name: str, record: ContinuousRecord, backups: Sequence[DataBackup], text: str, now: float
) -> Moment | None:
    """Return the moment that `--at` names; None: it names a backup. Raises InvalidError, NotFoundError."""
    is_active = any(known.is_active for known in record.targets)
    if not record.targets or not text or any(backup.id == text for backup in backups):
        return None
    if text.lower() in NEWEST:
        return "newest" if is_active or is_newer(record, backups) else None
    reading = read_time(text, now)
    at, is_covered = reading.at, find_covering(record, reading.at) is not None
    dump = next((backup for backup in backups if backup.made_at <= at), None)
    spans = (span for known in record.targets for span in known.spans)
    if not (is_active or any(span.since <= at and span.until > (dump.made_at if dump else 0.0) for span in spans)):
        return None
    if reading.other is not None:
        raise InvalidError(
            f"--at {text!r} is ambiguous",
            why="the clocks were changed in that hour",
            fix=f"write --at {' or --at '.join(map(format_moment, sorted((at, reading.other))))}",
        )
    if reading.is_day and at - 86400 < now < at:
        return "newest"
    if at > now + AHEAD_S and not is_covered:
        raise InvalidError(
            f"--at {text!r} is in the future",
            why=f"it was read as {format_moment(at)}, and now is {format_moment(int(now))}",
            fix="name its day or zone, such as 'yesterday 14:07' or '14:07 +01:00'",
        )
    newest = find_covering(record, None)
    if is_covered or newest is None or (is_active and at > newest.span.until):  # the node uploads its last changes
        return at
    raise refuse_moment(name, record, at, dump.id if dump else "", format_moment)


def refuse_other_moment(name: str, source: str, at: Moment) -> InvalidError:
    """Return the error for `--from` with a moment: only a dump can get the receiver's login."""
    deployment, _, service = source.partition("/")
    copy = f"{restored_name(deployment)}/{service}"
    return InvalidError(
        f"--from takes only dumps, and this time is a moment of the continuous backup of {source}",
        fix=f"zlayer restore {source} --beside --at {'now' if at == 'newest' else format_moment(at)}, and then: "
        f"zlayer db dump {copy} | zlayer db load {name} --yes; or give --at the ID of a dump",
    )


def describe_moment(record: ContinuousRecord, at: Moment) -> str:
    """Return how a moment was read."""
    if at != "newest":
        return f"{format_moment(at)} ({format_age(at)} ago)"
    newest = find_covering(record, None)
    if newest is not None and record.emptied_at:
        return f"{format_moment(newest.span.until)}, its last moment before it started without data"
    return "its newest moment" + (f", {format_age(newest.span.until)} ago or later" if newest is not None else "")


def advise_moments(name: str, record: ContinuousRecord, backup: DataBackup) -> Iterator[str]:
    """Yield lines about the moments that are later than a backup."""
    if not any(span.until > backup.made_at for known in record.targets for span in known.spans):
        return
    yield f"{name} can also be restored to a later moment, by --at TIME. To find it: zlayer backup ls {name} --changes"
    yield from advise_histories(name, record)


def advise_histories(name: str, record: ContinuousRecord) -> Iterator[str]:
    """Yield the ends of the last histories before the present one, which may be that of an empty database."""
    ended = max((known.spans[:-1] for known in record.targets), key=len, default=())[-SHOWN_HISTORIES:]
    if ended:
        yield f"{name} had other data before a loss, restore or takeover. The last moments of that data:"
    for span in reversed(ended):
        yield f"  --at {format_moment(span.until)}   which had served since {_format_second(span.since)}"
