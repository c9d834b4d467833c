"""The commands of a continuous backup, and what their output says about the server. Pure.

They run in the database's container, with the tools of its own version.
"""

from collections.abc import Collection

import msgspec

from zlayer.model.storage.database_logins import POSTGRES_LOGIN
from zlayer.model.storage.histories_core import Piece, format_lsn
from zlayer.model.storage.replication_slots import (
    BACKUP_SLOT,
    LIMIT_SLOTS,
    RELEASE_LIMIT,
    backup_slot,
    drop_backup_slots,
    find_obstacle,
    psql_command,
)

# The time is taken before the position, so that the position includes the commits up to that time
_DESCRIBE = f"""\
select json_build_object('at', extract(epoch from statement_timestamp()), 'end', flushed - '0/0',
    'timeline', ('x' || left(pg_walfile_name(flushed), 8))::bit(32)::bigint,
    'segment_bytes', pg_size_bytes(current_setting('wal_segment_size')),
    'version', current_setting('server_version_num')::int, 'wal_level', current_setting('wal_level'),
    'tablespaces', (select count(*) - 2 from pg_tablespace),
    'libraries', current_setting('shared_preload_libraries'),
    'folder', current_setting('data_directory'), 'free_bytes', :free_bytes,
    'slots', (select coalesce(json_object_agg(slot_name, restart_lsn - '0/0'), '{{}}') from pg_replication_slots
        where slot_name ~ '^{BACKUP_SLOT}'))
from pg_current_wal_flush_lsn() flushed;
"""  # noqa: S608 - constants
# A database without tables gets one entry, so that its own name is known
_TABLES = """\
select json_agg(json_build_object('database', datname, 'database_oid', d.oid::bigint,
    'name', case when relkind in ('r', 'm') then format('%I.%I', nspname, relname) else '' end,
    'file', coalesce(relfilenode::bigint, 0), 'is_unlogged', relpersistence is not distinct from 'u'))
from pg_database d left join pg_class c on c.oid >= 16384 and relfilenode <> 0 and relpersistence <> 't'
left join pg_namespace n on n.oid = relnamespace where datname = current_database();
"""
# PostgreSQL renames a segment before it writes to it again, and the oldest one first
_READ = """\
cd "$1/pg_wal" || exit
first=$2
shift
while [ $# -gt 0 ]; do head -c "$2" "$1" || exit; shift 2; done
ls "$first" >/dev/null
"""


class Server(msgspec.Struct, frozen=True, kw_only=True):
    """A running server at one moment."""

    at: float  # Unix seconds
    end: int  # the WAL is flushed up to this position; later bytes may still change
    timeline: int
    segment_bytes: int
    version: int
    wal_level: str = "replica"
    tablespaces: int = 0
    libraries: str = ""  # shared_preload_libraries
    folder: str
    free_bytes: int  # of the disk with the WAL
    slots: dict[str, int | None]  # the position from which each keeps the WAL; None: PostgreSQL has given it up

    @property
    def obstacle(self) -> str:
        """Why it cannot have a continuous backup; empty: it can."""
        return find_obstacle(self.version, self.wal_level, self.tablespaces)

    def kept_from(self, target: str) -> int | None:
        """Return the position of a target's slot; None: no WAL is kept for it."""
        return self.slots.get(backup_slot(target))


def check_command(targets: Collection[str] | None, change: str = "") -> tuple[str, ...]:
    """Return the command that runs the script `change`, guards the disk, and prints a `Server`. It drops the slots of
    other targets than these; None: the targets are not known."""
    dropping = drop_backup_slots(targets) if targets is not None else ""
    # A limit that cannot be set, as with allow_alter_system=off, stops no upload: slots are still dropped
    limiting = f"\\set ON_ERROR_STOP 0\n{LIMIT_SLOTS}\\set ON_ERROR_STOP 1\n"
    releasing = RELEASE_LIMIT if targets is not None and not targets else ""
    return psql_command(f"\\o /dev/null\n{dropping}{change}{limiting}{releasing}\\o\n{_DESCRIBE}")


def read_server(output: str) -> Server:
    """Return what `check_command` has printed. Raises ValueError."""
    return msgspec.json.decode(output, type=Server)


def renew_slot(target: str) -> str:
    """Return the script that lets a target's slot keep the WAL from the last checkpoint on."""
    slot = backup_slot(target)
    return f"""\
select pg_drop_replication_slot(slot_name) from pg_replication_slots where slot_name = '{slot}';
select pg_create_physical_replication_slot('{slot}', true);
"""  # noqa: S608 - `check_target` allows no quote


def advance_slot(target: str, position: int) -> str:
    """Return the script that releases the WAL before a position."""
    lsn = format_lsn(position)
    return f"""\
select pg_replication_slot_advance(slot_name, '{lsn}') from pg_replication_slots
where slot_name = '{backup_slot(target)}' and restart_lsn < '{lsn}';
"""  # noqa: S608 - `check_target` allows no quote


def piece_command(folder: str, piece: Piece) -> tuple[str, ...]:
    """Return the command that prints a piece. It fails if the server has reused a segment meanwhile."""
    return ("sh", "-c", _READ, "sh", folder, *(str(word) for segment in piece.segments() for word in segment))


def base_command() -> tuple[str, ...]:
    """Return the command that prints a base."""
    return ("sh", "-c", f"{POSTGRES_LOGIN}PGCONNECT_TIMEOUT=10 exec pg_basebackup -w -D - -Ft -X none -c fast")


def tables_command(connection: str) -> tuple[str, ...]:
    """Return the command that prints a list of `TableFile` for the database of a connection string. Like a base,
    it needs none of the app's connections."""
    return psql_command(f"set client_encoding = 'UTF8';\n{_TABLES}", "-d", f"{connection} replication=database")
