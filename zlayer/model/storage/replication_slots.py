"""What standbys and continuous backups need of PostgreSQL, and the guard that keeps their slots from filling its disk.

A slot keeps the write-ahead log that its standby or backup target lacks. The scripts are input for psql.
"""

from collections.abc import Iterable

from zlayer.model.storage.database_logins import POSTGRES_ASK, POSTGRES_LOGIN

OLDEST_VERSION = 130000  # has wal_status and max_slot_wal_keep_size
BACKUP_SLOT = "zlayer_backup_"  # the start of the name
OWN_SLOTS = f"slot_name ~ '^(zlayer_standby$|{BACKUP_SLOT})'"
SYNCHRONOUS_NAMES = "synchronous_standby_names"
OWN_NAMES = "zlayer_standby, zlayer_period_"  # how the values start that zlayer gives to that setting
STANDBY_SENDER = """pg_stat_replication
    where pid = (select active_pid from pg_replication_slots where slot_name = 'zlayer_standby')"""
# Clients that are no superusers do not get the reserved connections
IS_EXHAUSTED = """(select count(*) >= current_setting('max_connections')::int
        - current_setting('superuser_reserved_connections')::int
        - coalesce(current_setting('reserved_connections', true)::int, 0)
    from pg_stat_activity where backend_type = 'client backend' and pid <> pg_backend_pid())"""
# A standby's role exists before its slot
_IS_USED = f"""(exists (select from pg_replication_slots where {OWN_SLOTS})
    or exists (select from pg_roles where rolname = 'zlayer_standby'))"""  # noqa: S608 - constants

# PostgreSQL applies max_slot_wal_keep_size only at checkpoints, and other files may grow after it was set. The setting
# zlayer.slot_limit has the last two values of zlayer; any other value is the user's, and stays. Before PostgreSQL 17,
# `alter system` accepts only a setting that the session knows. The script leaves the free space in :free_bytes.
LIMIT_SLOTS = f"""\
select current_setting('data_directory') folder \\gset
\\set free_kib `df -Pk :'folder'/pg_wal/ | awk 'END {{ print $4 }}'`
select :'free_kib'::bigint * 1024 free_bytes, coalesce(max(pg_current_wal_lsn() - restart_lsn), 0) held
from pg_replication_slots where {OWN_SLOTS} \\gset
select format('select pg_drop_replication_slot(%L)', slot_name), 'checkpoint' from pg_replication_slots
where {OWN_SLOTS} and not active
    and pg_current_wal_lsn() - restart_lsn > greatest(:free_bytes / 2, 16 * 1048576) \\gexec
select 'set zlayer.slot_limit = 0', format('alter system set zlayer.slot_limit = %L', setting || ' ' || quarter),
    format('alter system set max_slot_wal_keep_size = %s', quarter), 'select pg_reload_conf()'
from pg_settings, (select greatest(floor((:free_bytes::numeric + :held) / 4194304), 1) quarter) wanted
where name = 'max_slot_wal_keep_size' and source <> 'command line' and {_IS_USED}
    and setting = any(string_to_array(concat('-1 ', current_setting('zlayer.slot_limit', true)), ' '))
    and abs(setting::numeric - quarter) > quarter / 4 \\gexec
"""  # noqa: S608 - constants
# The limit also applies to the user's slots, so it ends with zlayer's last one
RELEASE_LIMIT = f"""\
select case when setting = any(string_to_array(own, ' ')) then 'alter system reset max_slot_wal_keep_size' end,
    'alter system reset zlayer.slot_limit', 'select pg_reload_conf()'
from pg_settings, current_setting('zlayer.slot_limit', true) own
where name = 'max_slot_wal_keep_size' and own <> '' and not {_IS_USED} \\gexec
"""  # noqa: S608 - constants


def backup_slot(target: str) -> str:
    """Return the name of a backup target's slot."""
    return BACKUP_SLOT + target.replace("-", "_")


def drop_backup_slots(kept: Iterable[str]) -> str:
    """Return the script that drops the slots of all backup targets except those with these names."""
    names = ",".join(map(backup_slot, kept))  # `check_target` allows no quote
    return f"""\
select pg_drop_replication_slot(slot_name) from pg_replication_slots
where slot_name ~ '^{BACKUP_SLOT}' and slot_name <> all('{{{names}}}');
"""  # noqa: S608


def psql_command(script: str, *options: str, before: str = "") -> tuple[str, ...]:
    """Return the command that runs a script in a database's container, up to its first error. `before`: shell code.

    It needs no free connection, unless `options` name another database.
    """
    login = f"{before}{POSTGRES_LOGIN}{POSTGRES_ASK}export PGCONNECT_TIMEOUT=10\n"
    return ("sh", "-c", f"""{login}ask "$@" <<'end'\n{script}end\n""", "sh", *options)


def find_obstacle(version: int, wal_level: str, tablespaces: int) -> str:
    """Return why a server's log cannot be replayed on a copy of its data folder; empty: it can."""
    if version < OLDEST_VERSION:
        return "PostgreSQL 13 or newer is needed"
    if wal_level == "minimal":
        return "its wal_level is minimal, but replica is needed"
    return "it has tablespaces outside of its data folder" if tablespaces > 0 else ""
