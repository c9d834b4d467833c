"""Rebuilds the indexes of a PostgreSQL whose image sorts text differently, before the replica counts as healthy.

An index that another C library or ICU has sorted misses rows. Each database records the version of its library, so
this also covers restarts, undos and restored files. One transaction changes a database's indexes and that version:
after a failure, the former image finds its own order.
"""

from collections.abc import Awaitable, Callable

from zlayer.errors import ZlayerError
from zlayer.model.deployment import Service
from zlayer.model.ids import ContainerId
from zlayer.model.records import Level, decided
from zlayer.model.storage.database_logins import POSTGRES_ADMIN, POSTGRES_LOGIN
from zlayer.model.storage.written_data import find_database
from zlayer.node.agent.replica.state import ReplicaState
from zlayer.node.agent.services import NodeServices
from zlayer.node.probes import Outcome

CHECK_S = 120.0
REBUILD_S = 86400.0  # the rollout's deadline comes first, and stops the container
LISTEN_S = 30.0  # a container in which no server answers after this time has none
REBUILDING = "rebuilds its indexes, because this image sorts text differently"
_STARTING, _SILENT = 71, 72  # exit codes: 70 + that of pg_isready
_NO_TOOL = (126, 127, 70 + 127)  # the image has no shell, or no PostgreSQL

# 100 is the database's default collation. musl has no version, so NULL counts as one.
_FIND_STALE = """\
set search_path = pg_catalog; set statement_timeout = 0; set lock_timeout = 0; set default_transaction_read_only = off;
select current_setting('server_version_num')::int >= 150000 as has_version \\gset
\\if :has_version
select datcollversion is distinct from pg_database_collation_actual_version(oid) as is_stale
from pg_database where datname = current_database() \\gset
\\else
select exists (select from pg_collation c, pg_database where datname = current_database() and case
  when collname = datcollate then collversion is distinct from pg_collation_actual_version(c.oid) end)
as is_stale \\gset
\\endif
select array(select oid from pg_collation where case when oid = 100 then :'is_stale'::bool
  when oid in (select unnest(indcollation::oid[]) from pg_index)
  then collversion is distinct from pg_collation_actual_version(oid) end) as stale \\gset
select :'stale' <> '{}' and not pg_is_in_recovery() as is_due \\gset
"""
_REBUILD = """\
begin;
select array(select indexrelid::regclass::text from pg_index join pg_class on oid = indexrelid
  where relkind = 'i' and relpersistence <> 't' and indisvalid
  and (indcollation::oid[] && :'stale'::oid[] or indexprs is not null or indpred is not null)) as indexes \\gset
\\if :has_version
update pg_database set datcollversion = pg_database_collation_actual_version(oid) where datname = current_database();
\\endif
update pg_collation set collversion = pg_collation_actual_version(oid) where oid <> 100 and (oid = any (:'stale')
  or collname = (select datcollate from pg_database where datname = current_database()));
select 'reset search_path' union all select 'reindex index ' || unnest(:'indexes'::text[]) \\gexec
commit;
"""
# $1: SQL for each database. Prints the databases that are due. Only the log gets the warnings of each login.
_EACH_DATABASE = f"""\
[ -s "$PGDATA/PG_VERSION" ] && grep -qaE 'postgres|entrypoint' /proc/1/cmdline || exit 0
[ ! -e "$PGDATA/standby.signal" ] || exit 0
{POSTGRES_LOGIN}pg_isready -q || exit $((70 + $?))
{POSTGRES_ADMIN}[ -n "$admin" ] || {{ echo "no superuser can log in" >&2; exit 1; }}
export PGOPTIONS='-c client_min_messages=error'
ask -c 'select datname from pg_catalog.pg_database where datallowconn and datconnlimit <> -2' | {{
  code=0
  while IFS= read -r name; do
    ask_database=$name
    printf '%s\\n' "$1" | ask -v VERBOSITY=verbose || code=1
  done
  exit $code
}}
"""  # noqa: S608 - only constants
_CHECK = f"{_FIND_STALE}\\if :is_due\n\\echo :DBNAME\n\\endif"
_REPAIR = f"{_FIND_STALE}\\if :is_due\n{_REBUILD}\\endif"
_DUPLICATE = "23505"  # SQLSTATE: the index was damaged before this start, so no other image helps


def has_sort_order(service: Service) -> bool:
    """Return whether the service may be a PostgreSQL server whose indexes are its own."""
    database = find_database(service)
    return database is not None and database.engine == "postgres"


async def fit_sort_order(
    state: ReplicaState, services: NodeServices, container: ContainerId, wait: Callable[[str], Awaitable[None]]
) -> Outcome:
    """Return whether the replica may serve; if not, the caller repeats this. `wait` reports what takes long."""
    allocation, update = state.assignment.allocation, state.assignment.service.update
    running_s = services.clock.now() - (state.started_at or 0.0)

    def note(text: str, level: Level) -> Outcome:
        services.events.note(decided(allocation, "sort-order", text, at=services.clock.now(), level=level))
        return Outcome(True, text)

    code, databases, error = await _run(services, container, _CHECK, CHECK_S)
    if code == _STARTING or (code == _SILENT and running_s < LISTEN_S):
        return Outcome(False, "PostgreSQL does not accept connections yet")
    if not databases:
        is_checked = code in (0, _SILENT, *_NO_TOOL)
        return Outcome(True, "") if is_checked else note(f"its sort order was not checked: {error}", "warning")
    await wait(REBUILDING)
    code, _, error = await _run(services, container, _REPAIR, REBUILD_S)
    if code == 0:
        return note(f"indexes of {', '.join(databases)} rebuilt: this image sorts text differently", "info")
    # The rollout fails first, and brings back the former image. If there is none, wrong results are better than none.
    if _DUPLICATE not in error and running_s < 2 * update.healthy_deadline_s:
        return Outcome(False, f"this image sorts text differently, and the indexes cannot be rebuilt: {error}")
    place = f"{allocation.deployment}/{allocation.service}"
    return note(f"its indexes may miss rows: {error}. Repair this, then: zlayer restart {place}", "error")


async def _run(
    services: NodeServices, container: ContainerId, sql: str, timeout_s: float
) -> tuple[int, list[str], str]:
    """Return the exit code, the lines of the output, and the first error."""
    try:
        result = await services.runtime.exec(container, ("sh", "-c", _EACH_DATABASE, "sh", sql), timeout_s=timeout_s)
    except ZlayerError as exc:
        return 1, [], exc.summary
    lines = result.stderr.decode(errors="replace").splitlines() or ["no output"]
    error = next((line for line in lines if "ERROR" in line or "FATAL" in line), lines[-1])
    return result.code, result.stdout.decode(errors="replace").splitlines(), error[:300]
