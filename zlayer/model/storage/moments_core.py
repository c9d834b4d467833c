"""Restores of PostgreSQL to a moment: which history has that moment, and what the servers and a node exchange. Pure."""

import math
from collections.abc import Callable, Iterable, Sequence
from datetime import UTC, datetime
from typing import Literal

import msgspec

from zlayer.errors import NotFoundError
from zlayer.model.storage.continuous import ChangeTarget, ContinuousRecord, Span
from zlayer.model.storage.data import DataBackup
from zlayer.model.storage.histories_core import Base, TableFile

MANY_ROWS = 1000  # a transaction that deletes or updates so many rows of a table gets a mark
MAX_MARKS = 5000
FIRST_USER_FILE = 16384  # lower numbers are of system catalogs
ChangeKind = Literal["deleted", "updated", "removed", "database"]
_PRINTED_S = 1e-6  # advice names the ends of a history, rounded to microseconds
_REMOVED = "dropped, emptied or rewritten"


class Covering(msgspec.Struct, frozen=True):
    """The backup target and history from which a moment is restored."""

    target: str
    span: Span
    at: float | None  # None: its last commit


class ReplayRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Write a server's files as they were at a moment, in a container that runs nothing else."""

    target: ChangeTarget
    covering: Covering
    base: Base
    server_version: int
    folder: str  # in the container
    is_copy: bool  # the server will run beside the original: it gets settings that keep it from acting as that


class FileChange(msgspec.Struct, frozen=True):
    """A transaction's large change, with the WAL's numbers for database and table."""

    before: float  # the last moment without it
    kind: ChangeKind
    database_oid: int
    file: int = 0
    rows: int = 0


class ChangesRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Search a continuous backup for large changes."""

    since: float  # Unix seconds


class ChangeMark(msgspec.Struct, frozen=True, kw_only=True):
    """A large change of one table."""

    before: float  # Unix seconds: a restore to this moment has all earlier commits, and not this one
    kind: ChangeKind  # `removed`: the table was dropped, emptied or rewritten. `database`: a database was dropped
    table: str  # [DATABASE/][SCHEMA.]TABLE; empty: its name is not known
    rows: int = 0
    text: str  # all of it in words


class ChangeMarks(msgspec.Struct, frozen=True, kw_only=True):
    """The large changes since a time."""

    marks: tuple[ChangeMark, ...]  # the newest last
    since: float  # later than was asked for if the backup is younger, or if there are too many marks


def format_utc(at: float) -> str:
    """Return a moment as `zlayer restore --at` reads it."""
    moment = datetime.fromtimestamp(at, UTC)
    return moment.isoformat(timespec="microseconds" if moment.microsecond else "seconds").replace("+00:00", "Z")


def find_covering(record: ContinuousRecord, at: float | None) -> Covering | None:
    """Return the history that has a moment; with `at` None, the one that reaches furthest, except that of an
    emptied database. If several have it, the first target's newest one counts."""
    if at is None:
        end = record.emptied_at or math.inf
        kept = {known.target: span for known in record.targets for span in known.spans if span.since < end}
        return max((Covering(*one, None) for one in kept.items()), key=lambda one: one.span.until, default=None)
    spans = ((known.target, span) for known in record.targets for span in reversed(known.spans))
    for target, span in spans:
        if span.since - _PRINTED_S < at < span.until + _PRINTED_S:
            return Covering(target, span, min(max(at, span.since), span.until))
    return None


def is_newer(record: ContinuousRecord, backups: Iterable[DataBackup]) -> bool:
    """Return whether a target has a moment that is later than these backups, except those of an emptied database."""
    newest, end = find_covering(record, None), record.emptied_at or math.inf
    return newest is not None and not any(newest.span.until < backup.made_at < end for backup in backups)


def refuse_moment(
    name: str, record: ContinuousRecord, at: float | None, dump: str = "", write: Callable[[float], str] = format_utc
) -> NotFoundError:
    """Return the error for a moment that no history has, with the nearest ones. `name`: DEPLOYMENT/SERVICE. `dump`: the
    ID of the last backup before it, if there is one."""
    spans = [span for known in record.targets for span in known.spans]
    if at is None or not spans:
        problems = [known.problem for known in record.targets if known.problem]
        why = problems[0] if problems else "its first base is not complete" if record.targets else ""
        fix = f"repeat this with --at {dump}" if dump else f"zlayer backup ls {name}"
        return NotFoundError(f"{name} has no continuous backup", why=why, fix=fix)
    before = max((span.until for span in spans if span.until < at), default=None)
    after = min((span.since for span in spans if span.since > at), default=None)
    nearest = [write(one) for one in (before, after) if one is not None]
    if before is not None and after is not None:
        why = f"no target has the changes from {nearest[0]} to {nearest[1]}"
    else:
        why = f"the {'first' if before is None else 'last'} moment that a target has is {nearest[0]}"
    choices = [*nearest, *([f"{dump} (the last backup before)"] if dump and before is None else [])]
    fix = f"repeat this with --at {', or --at '.join(choices)}"  # a whole command would lose --beside or --table
    return NotFoundError(f"{name} cannot be restored to {write(at)}", why=why, fix=fix)


def name_changes(changes: Sequence[FileChange], tables: Iterable[TableFile]) -> list[ChangeMark]:
    """Return the marks of these changes. `tables`: of two with the same numbers, the later one counts."""
    files = {(table.database_oid, table.file): table for table in tables}
    databases = {table.database_oid: table.database for table in files.values()}
    has_several = len({table.database for table in files.values() if table.name}) > 1
    named = {one.before for one in changes if (table := files.get((one.database_oid, one.file))) and table.name}
    marks: dict[tuple[float, str], ChangeMark] = {}
    for one in changes:
        table, name = files.get((one.database_oid, one.file)), ""
        if one.kind == "database":
            text = f"database {databases.get(one.database_oid, f'number {one.database_oid}')}: dropped"
        elif table is not None and table.name:
            name = f"{f'{table.database}/' if has_several else ''}{table.name.removeprefix('public.')}"
            text = f"{name}: {_REMOVED if one.kind == 'removed' else f'{one.rows} rows {one.kind}'}"
        elif table is not None or (one.kind == "removed" and one.before in named):
            continue  # an index or another file that belongs to a table
        elif one.kind == "removed":
            text = f"a table or index without a known name: {_REMOVED}"
        else:
            text = f"the table in file {one.file}: {one.rows} rows {one.kind}"
        marks[one.before, text] = ChangeMark(before=one.before, kind=one.kind, table=name, rows=one.rows, text=text)
    return list(marks.values())
