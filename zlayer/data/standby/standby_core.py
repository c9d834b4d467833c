"""How a PostgreSQL standby is built, watched and promoted. Pure.

All commands run in the containers of the service's own image. The standby logs in as its own role, which can only
replicate. zlayer sets that role's password; PostgreSQL gets only its hash, which may appear in its log.
"""

import base64
import hashlib
import hmac

import msgspec

from zlayer.data.standby.settings_core import (
    FOR_STANDBY,
    LIMITS,
    MARK,
    RAISE_LIMITS,
    READ_PART,
    SETTINGS_FILES,
    WRITE_PARTS,
)
from zlayer.model.deployment import (
    BackupPolicy,
    Deployment,
    ErrorPolicy,
    FixedScale,
    Health,
    Init,
    InitStep,
    OnInitFailure,
    Placement,
    RunCommand,
    Service,
    Update,
)
from zlayer.model.storage.database_logins import POSTGRES_ASK, POSTGRES_LOGIN, POSTGRES_TOOLS
from zlayer.model.storage.replication_slots import LIMIT_SLOTS, OWN_SLOTS, RELEASE_LIMIT, find_obstacle

PASSWORD = "PGPASSWORD"  # noqa: S105 - the variable
MAX_NAME = 63
SCRAM_ROUNDS = 4096
MAX_UNREPLICATED = 10  # names in a message
COPY_S = 7 * 86400.0  # time for copying the database

_ADMIN = f"""\
{POSTGRES_LOGIN}if ! command -v psql >/dev/null; then
    echo 'its image has no psql: `standby: {{}}` is for PostgreSQL; for other data, write `standby: {{every: 15m}}`' >&2
    exit 1
fi
export PGCONNECT_TIMEOUT=10
{POSTGRES_ASK}set -e
"""
_IN_FOLDER = _ADMIN + """folder=$(ask -c 'show data_directory')\ncd "$folder"\n"""
_ON_STANDBY = f"unset {PASSWORD}\n"  # there, it is the password of the role that replicates
_RECEIVED = "coalesce(greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) - '0/0', 0)"
_LIMIT_SLOT = f"limit_slot() {{\nask <<'end'\n{LIMIT_SLOTS}end\n}}\n"
_PREPARE = """\
ask <<'end'
\\set hash `printf %s "$STANDBY_HASH"`
set synchronous_commit = local;
set log_statement = none;
set log_min_duration_statement = -1;
set log_min_error_statement = panic;
select 'create role zlayer_standby' where not exists (select from pg_roles where rolname = 'zlayer_standby') \\gexec
alter role zlayer_standby with login replication nosuperuser nocreatedb nocreaterole password :'hash';
end
# An earlier standby may still be connected. A sender that waits for a lost machine needs more than one signal.
tries=0
while [ "$(ask -c "select count(pg_terminate_backend(pid)) from pg_stat_replication
    where usename = 'zlayer_standby'")" != 0 ]; do
    tries=$((tries + 1))
    [ $tries -lt 30 ] || { echo 'the sender for an earlier standby does not end' >&2; exit 1; }
    sleep 1
done
rules=$(ask -c 'show hba_file')
grep -q zlayer_standby "$rules" || printf '\\nhost replication zlayer_standby all scram-sha-256\\n' >>"$rules"
limit_slot >/dev/null
ask -c 'select pg_reload_conf()' >/dev/null
ask -F ' ' -c "select current_setting('server_version_num'), current_setting('port'), current_setting('wal_level'),
    (select count(*) from pg_tablespace) - 2, current_setting('data_directory')"
"""
_COPY = """\
folder=$1 address=$2 port=$3 build=$4
if [ "$(cat "$folder/zlayer-standby" 2>/dev/null)" = "$build" ]; then  # an earlier attempt has copied everything
    cd "$folder" && raise_limits
    exit
fi
set -e
unset PGOPTIONS PGSERVICE PGSSLMODE PGHOSTADDR PGTARGETSESSIONATTRS
primary="host=$address port=$port user=zlayer_standby application_name=zlayer_standby"
# After a restore of the state, the folder may have a later copy, and the primary may be lost
psql --no-psqlrc -qw "$primary replication=true connect_timeout=20" -c IDENTIFY_SYSTEM >/dev/null
umask 022
mkdir -p "${folder%/*}/"  # PostgreSQL 18 has its data two levels below the volume, and its user must pass the upper one
umask 077
mkdir -p "$folder"
rm -rf "$folder"/* "$folder"/.[!.]*
psql --no-psqlrc -qw "$primary replication=true" -c 'DROP_REPLICATION_SLOT zlayer_standby' >/dev/null 2>&1 || true
if ! said=$(pg_basebackup -w -d "$primary" -D "$folder" -R -X stream -C -S zlayer_standby -c fast 2>&1); then
    printf '%s\\n' "$said" | grep -v 'data directory "' >&2  # its last line only says that it cleans up
    exit 1
fi
settings=$folder/postgresql.auto.conf
for_standby "$settings" >"$settings.new"  # without the password, which is in the environment
printf "primary_conninfo = '%s'\\nprimary_slot_name = 'zlayer_standby'\\n" "$primary" >>"$settings.new"
mv "$settings.new" "$settings"
rm -f "$folder/zlayer-settings"
(cd "$folder"; raise_limits)
printf %s "$build" >"$folder/zlayer-standby"
[ "$(id -u)" != 0 ] || chown -R postgres: "$folder"
sync
"""
_WATCH = """\
limit_slot >/dev/null || true
ask -F ' ' <<'end'
select coalesce(max(state), '-'), coalesce(extract(epoch from max(replay_lag)), 0),
    coalesce((select wal_status from pg_replication_slots where slot_name = 'zlayer_standby'), 'lost'),
    (select system_identifier from pg_control_system()), coalesce(extract(epoch from max(reply_time)), 0),
    pg_current_wal_flush_lsn() - '0/0'
from pg_stat_replication where application_name = 'zlayer_standby'
end
from_archive digest || echo unknown
"""
_INSPECT = f"""\
{LIMITS}ask -F ' ' -v limits="$(limits | while read -r name least; do printf %s "$name=$least,"; done)" <<'end'
select {_RECEIVED}, coalesce(pg_last_wal_replay_lsn() - '0/0', 0), coalesce(string_agg(one, ','), '-')
from unnest(string_to_array(rtrim(:'limits', ','), ',')) one
where current_setting(split_part(one, '=', 1), true)::int < split_part(one, '=', 2)::int
end
cat zlayer-settings 2>/dev/null || echo -
"""  # noqa: S608 - constants
# pg_isready exits with 2 if there is no answer; a server that starts or refuses the login has answered
_PROBE = f"""\
code=0
(unset PGSERVICE PGSSLMODE PGHOSTADDR; pg_isready -q -h "$PRIMARY_HOST" -p "$PRIMARY_PORT" -t 3) || code=$?
ask -F ' ' -c "select ($code <> 2)::int, {_RECEIVED}"
"""
_UNREPLICATED = f"""\
ask -c "select 'replication slot ' || slot_name from pg_replication_slots where not (temporary or {OWN_SLOTS})"
ask -c 'select datname from pg_database where datallowconn' | while IFS= read -r name; do
    ask_database=$name
    ask -v ON_ERROR_STOP=0 2>/dev/null <<'end' || true
set statement_timeout = '2s';
select format('select %L where exists (select from %s)',
    'unlogged table ' || current_database() || '/' || oid::regclass, oid::regclass)
from pg_class where case when relpersistence = 'u' and relkind = 'r' then pg_relation_size(oid) > 0 end
order by relname limit {MAX_UNREPLICATED + 1} \\gexec
end
done
"""  # noqa: S608 - constants
_FORGET = f"""\
ask <<'end'
set synchronous_commit = local;
select pg_drop_replication_slot(slot_name) from pg_replication_slots where slot_name = 'zlayer_standby';
drop role if exists zlayer_standby;
{RELEASE_LIMIT}end
"""  # noqa: S608 - constants
# A fast shutdown ends all sessions, writes a checkpoint, and waits until the standby has it
_SHUT_DOWN = """\
kill -INT "$(sed -n 1p "$(ask -c 'show data_directory')/postmaster.pid")"
"""
# `checkpoint` makes the last replayed checkpoint that of pg_control. Only the checkpoint of a shutdown is its own redo
# point. Its record has 114 bytes, and may span a page header of up to 40.
_LAST_SHUTDOWN = """\
ask -c checkpoint -c "select coalesce(max(extract(epoch from checkpoint_time)), 0) from pg_control_checkpoint()
    where checkpoint_lsn = redo_lsn and pg_last_wal_replay_lsn() - checkpoint_lsn <= 160"
"""
_PROMOTE = f"""\
[ "$(ask -c 'select pg_is_in_recovery()')" = f ] || [ "$(ask -c 'select pg_promote(true, 50)')" = t ]
ask -F ' ' -c "select coalesce(extract(epoch from pg_last_xact_replay_timestamp()), 0), {_RECEIVED}"
cp -p postgresql.auto.conf zlayer-settings
sed '/{MARK}$/d' postgresql.auto.conf >zlayer-settings
mv zlayer-settings postgresql.auto.conf
ask -c 'alter system reset primary_conninfo' -c 'alter system reset primary_slot_name' -c checkpoint
"""  # noqa: S608 - constants


class PrimarySettings(msgspec.Struct, frozen=True, kw_only=True):
    """What a standby needs to know of the running database."""

    port: int
    folder: str
    problem: str = ""  # why it cannot have a standby


class Replication(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a standby, as the primary sees it."""

    is_streaming: bool
    delay_s: float = 0.0
    is_lost: bool = False  # the primary no longer has the changes that the standby needs
    is_catching_up: bool = False
    system_id: str = ""  # of the primary; another one means that its database was created again
    replied_at: float = 0.0  # the standby's last reply, by its own clock; it replies every 10 s. 0: not known
    position: int = 0  # the end of the primary's write-ahead log, in bytes
    settings: str = "-"  # a digest of the primary's configuration files


class Replay(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a standby, as it sees itself. Positions are bytes of the write-ahead log."""

    received: int
    replayed: int
    lacking: str = ""  # the settings that it needs to replay further, as NAME=VALUE,…
    settings: str = "-"  # `Replication.settings` of the files that it got last


def standby_name(deployment: str, service: str) -> str:
    """Return the name of the deployment that runs a service's standby."""
    name = f"{deployment}-{service}-standby"
    if len(name) <= MAX_NAME:
        return name
    digest = hashlib.sha256(f"{deployment.lower()}/{service}".encode()).hexdigest()[:8]
    return f"{name[:40].rstrip('-')}-{digest}-standby"


def hash_password(password: str, salt: bytes) -> str:
    """Return the SCRAM-SHA-256 secret that PostgreSQL stores in place of a password (RFC 5803)."""
    salted = hashlib.pbkdf2_hmac("sha256", password.encode(), salt, SCRAM_ROUNDS)
    stored = hashlib.sha256(hmac.digest(salted, b"Client Key", "sha256")).digest()
    server = hmac.digest(salted, b"Server Key", "sha256")
    encoded = [base64.b64encode(part).decode() for part in (salt, stored, server)]
    return f"SCRAM-SHA-256${SCRAM_ROUNDS}:{encoded[0]}${encoded[1]}:{encoded[2]}"


def prepare_command() -> tuple[str, ...]:
    """Return the command that lets a standby log in to the primary. It needs the variable STANDBY_HASH; its output is
    for `read_settings`."""
    return ("sh", "-c", _ADMIN + _LIMIT_SLOT + _PREPARE)


def read_settings(output: str) -> PrimarySettings:
    """Return the settings of the primary. Raises ValueError."""
    version, port, wal_level, tablespaces, folder = output.strip().splitlines()[-1].split(" ", 4)
    problem = find_obstacle(int(version), wal_level, int(tablespaces))
    return PrimarySettings(port=int(port), folder=folder, problem=problem)


def watch_command() -> tuple[str, ...]:
    """Return the command that asks the primary about the standby, for `read_replication`. It also keeps the
    standby's slot from filling the primary's disk."""
    return ("sh", "-c", _IN_FOLDER + SETTINGS_FILES + _LIMIT_SLOT + _WATCH)


def read_replication(output: str) -> Replication:
    """Return the state of the standby. Raises ValueError."""
    state, delay, slot, system_id, replied_at, position, settings, *_ = *output.split(), "", "", "", ""
    return Replication(
        is_streaming=state == "streaming",
        delay_s=max(0.0, float(delay)),
        is_lost=slot == "lost",
        is_catching_up=state not in ("streaming", "-"),
        system_id=system_id,
        replied_at=float(replied_at or 0),
        position=int(position or 0),
        settings=settings or "-",
    )


def inspect_command() -> tuple[str, ...]:
    """Return the command that asks the standby whether it replays, for `read_replay`."""
    return ("sh", "-c", _ON_STANDBY + _IN_FOLDER + _INSPECT)


def read_replay(output: str) -> Replay:
    """Return the standby's own state. Raises ValueError."""
    received, replayed, lacking, settings, *_ = *output.split(), "-"
    return Replay(received=int(received), replayed=int(replayed), lacking=lacking.strip("-"), settings=settings)


def probe_command() -> tuple[str, ...]:
    """Return the command by which the standby calls PRIMARY_HOST at PRIMARY_PORT. It prints 1 if the primary answers,
    else 0, and then the position that the standby has received."""
    return ("sh", "-c", _ON_STANDBY + _ADMIN + _PROBE)


def read_part_command() -> tuple[str, ...]:
    """Return the command that prints the digest of the configuration files, `|`, and the part with the number PART
    of their archive."""
    return ("sh", "-c", _IN_FOLDER + READ_PART)


def write_parts_command() -> tuple[str, ...]:
    """Return the command that gives the standby the archive in PART0, PART1 and so on, whose files have DIGEST."""
    return ("sh", "-c", _ON_STANDBY + _IN_FOLDER + WRITE_PARTS)


def unreplicated_command() -> tuple[str, ...]:
    """Return the command that lists what a standby lacks in any case, for `read_unreplicated`."""
    return ("sh", "-c", _ADMIN + _UNREPLICATED)


def read_unreplicated(output: str) -> tuple[str, ...]:
    """Return the user's replication slots, and the unlogged tables with rows."""
    names = [line for line in output.splitlines() if line.startswith(("replication slot ", "unlogged table "))]
    return (*names[:MAX_UNREPLICATED], "and more") if len(names) > MAX_UNREPLICATED else tuple(names)


def forget_command() -> tuple[str, ...]:
    """Return the command that undoes `prepare_command`, once no standby is connected."""
    return ("sh", "-c", _ADMIN + _FORGET)


def shut_down_command() -> tuple[str, ...]:
    """Return the command that shuts the primary down, whatever stop signal its image has."""
    return ("sh", "-c", _ADMIN + _SHUT_DOWN)


def last_shutdown_command() -> tuple[str, ...]:
    """Return the command that prints when the primary shut down, if that is the last thing which the standby has
    replayed, so that it lacks nothing; else 0."""
    return ("sh", "-c", _ON_STANDBY + _ADMIN + _LAST_SHUTDOWN)


def promote_command() -> tuple[str, ...]:
    """Return the command that makes the standby a primary, and prints the time of its last transaction and the
    position that it had received. It can be repeated."""
    return ("sh", "-c", _ON_STANDBY + _IN_FOLDER + _PROMOTE)


def standby_deployment(
    name: str,
    source: str,
    spec: Service,
    *,
    nodes: tuple[str, ...],
    secret: str,
    copy_args: tuple[str, ...],
    limits: str = "",
) -> Deployment:
    """Return the deployment that runs the standby of the service `source` (DEPLOYMENT/SERVICE).

    It has its own volume and no endpoints, and starts on one of `nodes`. `copy_args`: the database's folder, the
    address and port of the primary, and what identifies this copy. Other `limits` restart it.
    """
    script = (
        "sh",
        "-c",
        f"# copies the running database\n# {limits}\n{POSTGRES_TOOLS}{RAISE_LIMITS}{FOR_STANDBY}{_COPY}",
        "sh",
        *copy_args,
    )
    copy = InitStep(id="copy", action=RunCommand(argv=script), timeout_s=COPY_S)
    service = msgspec.structs.replace(
        spec,
        env={**spec.env, PASSWORD: f"$S:{secret}"},
        filled=tuple(place for place in spec.filled if place != f"env.{PASSWORD}"),
        endpoints=(),
        depends=(),
        init=Init(steps=(copy,)),
        errors=ErrorPolicy(on_init_failure=OnInitFailure(action="backoff")),
        health=Health(image_check=not spec.like_docker),
        scale=FixedScale(replicas=1),
        update=Update(strategy="recreate", auto_rollback=False, healthy_deadline_s=COPY_S, min_healthy_time_s=0.0),
        placement=Placement(node_selector=spec.placement.node_selector, nodes=nodes),
        labels={},
        backup=BackupPolicy(schedule="never"),
        standby=None,
        follows=source,
        restarts=0,
        secrets={},
    )
    return Deployment(name=name, services={spec.name: service})
