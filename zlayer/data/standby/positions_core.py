"""Decides whether a database is behind its standby, or behind what it once had. Pure.

A machine that returns from a snapshot has the same database with a shorter log. New commits would soon hide that, and
the standby would mix the two logs. So after each boot, neither clients nor the standby reach the database until its
log was compared (`find_hold` in standby_holds.py). Positions are bytes of the write-ahead log.
"""

from typing import Literal, NamedTuple

import msgspec

from zlayer.data.standby.commits_core import Commits
from zlayer.model.storage.replication_slots import psql_command
from zlayer.model.storage.standbys import LogMark

WAIT_S = 60.0  # for the standby's position, after a boot
MARK_EVERY_S = 10.0
PAGE_BYTES = 8192  # a flush that ends within a record ends with a page
RECORD_BYTES = 1 << 20  # a standby may have so much of a record that a crash has left incomplete

# Prints nothing until the standby has replayed the log on its own disk, after which it first asks for more. The
# variable is the password of the role that replicates.
POSITION_COMMAND = psql_command(
    """\
select json_build_object('timeline', greatest(timeline_id, min_recovery_end_timeline),
    'replayed', pg_last_wal_replay_lsn() - '0/0',
    'received', greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) - '0/0')
from pg_control_checkpoint(), pg_control_recovery() where pg_is_in_recovery() and pg_last_wal_receive_lsn() is not null;
""",
    before="unset PGPASSWORD\n",
)
_LOGIN = """\
set synchronous_commit = local;
select 'alter role zlayer_standby {}' from pg_roles where rolname = 'zlayer_standby' and {} rolcanlogin \\gexec
"""
ADMIT_COMMAND = psql_command(_LOGIN.format("login", "not"))
REFUSE_COMMAND = psql_command(_LOGIN.format("nologin", ""))

Verdict = Literal[
    "serve",
    "wait",  # for the standby's position
    "serve uncompared",  # the standby is absent, and may not connect until it was compared
    "replace",  # the standby has everything, and takes over
    "keep both",  # an operator decides
]


class StandbyLog(msgspec.Struct, frozen=True, kw_only=True):
    """The output of POSITION_COMMAND."""

    timeline: int
    replayed: int
    received: int


class Start(NamedTuple):
    """How the database has started."""

    is_new_boot: bool  # nobody has reached it since its machine's boot
    expects_standby: bool  # a standby has a copy of the database
    waited_s: float = 0.0


def judge(mark: LogMark, primary: Commits, standby: StandbyLog | None, start: Start) -> Verdict:
    """Return what happens with a running database. `standby`: None if it has not answered."""
    is_unserved = start.is_new_boot and mark.uncompared is None
    end = primary.started_at if start.is_new_boot and primary.started_at is not None else primary.position
    is_behind = mark.is_behind or (primary.timeline, end) < (mark.timeline, mark.position)
    if not is_behind and (mark.uncompared is not None or (start.is_new_boot and start.expects_standby)):
        # A standby that is connected may have what the database has written since its start
        shared = (mark.uncompared or end) if primary.flushed is None else None
        lead = _compare(standby, primary.timeline, shared)
        if lead == "unknown" and is_unserved and start.waited_s < WAIT_S:
            return "wait"
        if lead == "unknown":
            return "serve uncompared"
        is_behind = lead == "ahead"
    if not is_behind:
        return "serve"
    has_all = standby is not None and (standby.timeline, standby.received) >= (mark.timeline, max(mark.position, end))
    return "replace" if is_unserved and has_all else "keep both"


def _compare(standby: StandbyLog | None, timeline: int, end: int | None) -> Literal["ahead", "within", "unknown"]:
    """Return whether the standby has records after `end`. None: there is nothing to compare."""
    if end is None:
        return "within"
    if standby is None:
        return "unknown"
    if (standby.timeline, standby.replayed) > (timeline, end) or standby.received > end + RECORD_BYTES:
        return "ahead"
    return "within" if standby.received <= end or standby.replayed == end else "unknown"


def advance(mark: LogMark, primary: Commits, now: float, *, is_synchronous: bool) -> LogMark:
    """Return the mark after an answer of a database that is not behind. It changes at most every MARK_EVERY_S."""
    if mark.at <= now < mark.at + MARK_EVERY_S:
        return mark
    position = primary.position if primary.position % PAGE_BYTES else mark.position
    flushed = primary.flushed if is_synchronous and primary.flushed and primary.flushed % PAGE_BYTES else mark.flushed
    changed = msgspec.structs.replace(mark, timeline=primary.timeline, position=position, flushed=flushed)
    return mark if changed == mark else msgspec.structs.replace(changed, at=now)
