"""Decides when commits wait for the standby. Pure.

`StandbyRecord.is_synchronous` means that the standby has every acknowledged commit. So waiting starts in PostgreSQL
before the field is set, and ends there after the field was cleared. The primary's silence never clears it.

Each period of waiting has a new ID, which is stored first and is part of PostgreSQL's setting. A command changes the
setting only from the value that its sender saw. So a former leader's late command cannot end a later period.
"""

from typing import Literal

import msgspec

from zlayer.model.storage.replication_slots import (
    IS_EXHAUSTED,
    OWN_NAMES,
    STANDBY_SENDER,
    SYNCHRONOUS_NAMES,
    psql_command,
)
from zlayer.model.storage.standbys import StandbyRecord

STALLED_S = 5.0  # commits wait so long for a standby that is absent, or flushes nothing
STUCK_S = 30.0  # a database that finishes no write to its log for so long has lost its disk
CAUGHT_UP_BYTES = 16 << 20  # commits start to wait only for a standby that lacks less
CHANGED_BY_USER = f"{SYNCHRONOUS_NAMES} was changed in the database"

_IN_FILES = f"""coalesce((select setting from pg_file_settings where name = '{SYNCHRONOUS_NAMES}'
    order by seqno desc limit 1), '')"""  # noqa: S608 - constants
# After a crash, pg_last_wal_replay_lsn keeps the end of the log that the server has found. After a shutdown, the log
# ended with the checkpoint of pg_control, whose record has at most 160 bytes.
READ_COMMAND = psql_command(f"""\
select json_build_object('names', setting, 'saved_names', {_IN_FILES}, 'is_fixed', source = 'command line',
    'level', current_setting('synchronous_commit'), 'position', pg_current_wal_flush_lsn() - '0/0',
    'flushed', (select flush_lsn - '0/0' from {STANDBY_SENDER} and state = 'streaming'),
    'is_awaited', exists (select from {STANDBY_SENDER} and sync_state = 'sync'),
    'system_id', (select system_identifier::text from pg_control_system()),
    'timeline', ('x' || left(pg_walfile_name(pg_current_wal_flush_lsn()), 8))::bit(32)::int,
    'started_at', coalesce(pg_last_wal_replay_lsn() - '0/0', (select checkpoint_lsn - '0/0' + 160
        from pg_control_checkpoint() where checkpoint_time < date_trunc('second', pg_postmaster_start_time()))),
    'is_flushing', exists (select from pg_stat_activity
        where wait_event_type = 'IO' and wait_event ~* '^wal(init)?(write|sync)$'),
    'is_exhausted', {IS_EXHAUSTED})
from pg_settings where name = '{SYNCHRONOUS_NAMES}';
""")  # noqa: S608 - constants
# Changes the setting from $FROM_NAMES to $TO_NAMES. The lock ends with the session; its number is "zlayer" in ASCII.
CHANGE_COMMAND = psql_command(f"""\
\\set old `printf %s "$FROM_NAMES"`
\\set new `printf %s "$TO_NAMES"`
set lock_timeout = '5s';
select pg_advisory_lock(134605910402418);
select case :'new' when '' then 'alter system reset {SYNCHRONOUS_NAMES}'
    else format('alter system set {SYNCHRONOUS_NAMES} = %L', :'new') end where {_IN_FILES} = :'old' \\gexec
select pg_reload_conf();
""")
# Sessions wait only once the checkpointer has read the setting (SyncRepUpdateSyncStandbysDefined in syncrep.c), which
# it does before its next checkpoint. Prints a position that no commit has passed without waiting.
BARRIER_COMMAND = psql_command("checkpoint;\nselect pg_current_wal_flush_lsn() - '0/0';\n")
RELOAD_COMMAND = psql_command("select pg_reload_conf();\n")

Step = Literal[
    "wait",
    "begin",  # the ID of a new period is stored, and then set in PostgreSQL
    "note barrier",
    "confirm",  # `is_synchronous` is set
    "end",  # the period and `is_synchronous` are cleared, and then the setting
]


class Commits(msgspec.Struct, frozen=True, kw_only=True):
    """The output of READ_COMMAND. Positions are bytes of the write-ahead log."""

    names: str = ""  # the setting in effect
    saved_names: str = ""  # the setting after the next reload or restart
    is_fixed: bool = False  # the server's command line has the setting
    level: str = "on"  # `synchronous_commit`
    position: int = 0
    flushed: int | None = None  # by the standby; None: it does not stream
    is_awaited: bool = False
    system_id: str = ""
    timeline: int = 0
    started_at: int | None = None  # the position at which the server has started; None: no longer known
    is_flushing: bool = False  # a process waits for the disk with the log
    is_exhausted: bool = False  # clients hold all connections

    @property
    def own_names(self) -> str:
        """The value that zlayer has set; empty: none."""
        return next((names for names in (self.saved_names, self.names) if names.startswith(OWN_NAMES)), "")


class Stall(msgspec.Struct, frozen=True):
    """A standby that is absent, or has not flushed everything."""

    flushed: int | None
    since: float


def names_of(period: str) -> str:
    """Return the setting for a period. Commits wait for the first connected standby; none has the second name."""
    return f"{OWN_NAMES}{period}"


def follow_stall(before: Stall | None, commits: Commits, now: float) -> Stall | None:
    """Return since when the standby has made no progress; None: it has everything."""
    if commits.flushed is not None and commits.flushed >= commits.position:
        return None
    has_advanced = before is None or (commits.flushed is not None and commits.flushed != before.flushed)
    return Stall(commits.flushed, now) if has_advanced else before


def follow_flush(before: Stall | None, commits: Commits, now: float) -> Stall | None:
    """Return since when the primary has waited for its own disk without progress; None: it does not wait."""
    if not commits.is_flushing:
        return None
    return before if before is not None and before.flushed == commits.position else Stall(commits.position, now)


def next_step(
    record: StandbyRecord, commits: Commits, *, obstacle: str, stalled_s: float, barrier: int | None, earlier: int = 0
) -> tuple[Step, str]:
    """Return the step after an answer of the primary, and why commits have one copy.

    `obstacle`: why commits must not wait, by the records. `barrier`: the output of BARRIER_COMMAND in this period.
    `earlier`: the primary's position at the check before. On a slow link, even a few bytes would delay commits.
    """
    obstacle = obstacle or _find_obstacle(commits, stalled_s)
    if record.mark is not None and commits.flushed is not None and commits.flushed < record.mark.flushed:
        obstacle = obstacle or "the standby has returned with old data"
    if not record.period:
        if commits.own_names:
            return "end", obstacle
        is_near = commits.flushed is not None and commits.flushed >= max(
            earlier, commits.position - CAUGHT_UP_BYTES + 1
        )
        return "begin" if is_near and not obstacle and record.state == "streaming" else "wait", obstacle
    wanted = names_of(record.period)
    if obstacle or not commits.names == commits.saved_names == wanted:
        return "end", obstacle or (CHANGED_BY_USER if record.is_synchronous else "")
    if record.is_synchronous or not commits.is_awaited or commits.flushed is None:
        return "wait", ""
    if barrier is None:
        return "note barrier", ""
    return "confirm" if commits.flushed >= barrier else "wait", ""


def _find_obstacle(commits: Commits, stalled_s: float) -> str:
    if commits.is_fixed or any(one and not one.startswith(OWN_NAMES) for one in (commits.names, commits.saved_names)):
        return f"the database has its own {SYNCHRONOUS_NAMES}; remove that setting"
    if commits.level not in ("on", "remote_apply"):
        return f"the database has synchronous_commit = {commits.level}; remove that setting"
    return "the standby does not confirm them" if stalled_s >= STALLED_S else ""
