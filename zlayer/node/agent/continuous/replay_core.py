"""Which pieces a moment needs, and the commands that replay them on a base. Pure.

The commands run in a container of the server's image, in which no server runs. The WAL stays outside of the data's
volume, which may have room only for the data.
"""

import tarfile
from collections.abc import Iterable, Sequence

import msgspec

from zlayer.errors import DataBackupError
from zlayer.model.storage.database_logins import POSTGRES_TOOLS
from zlayer.model.storage.histories_core import Base, Piece, Run, format_lsn, parse_lsn
from zlayer.model.storage.moments_core import Covering, format_utc
from zlayer.model.storage.replication_slots import OWN_NAMES
from zlayer.node.agent.data.dumps_core import TOOL_MISSING

WAL_FOLDER = "/tmp/zlayer-wal"  # noqa: S108 - in the container
FLUSH_S = 10.0  # a commit reaches the disk after its time, so it may be in a later piece
_ROUNDED_S = 2e-6  # listings have the time of a base in whole microseconds
UNKNOWN_RECORD = "resource manager with ID"  # in PostgreSQL's error for a record of an extension that is not loaded
_START = f"{POSTGRES_TOOLS}set -e\nexport LC_ALL=C TZ=UTC0\n"
# $1: the data folder. Prints its owner, and the manifest's line with the range of WAL that the base needs.
_UNPACK = f"""\
{_START}for tool in pg_controldata pg_verifybackup pg_waldump postgres tar; do
  command -v $tool >/dev/null || {{ echo "the image has no $tool" >&2; exit {TOOL_MISSING}; }}
done
umask 022
mkdir -p "$1"
cd "$1"
rm -rf ./* ./.[!.]*
tar -x --numeric-owner
pg_verifybackup -nq . >&2
owner=$(stat -c %u:%g PG_VERSION)
chown "$owner" . 2>/dev/null || :
chmod 700 .
echo "$owner"
grep '^{{ "Timeline"' backup_manifest
"""
# $1: the data folder. $2: settings to append; the others are options of the server.
# It reads none of the user's settings, accepts no login and starts no worker. Line 8 of postmaster.pid is its state.
_REPLAY = f"""\
{_START}cd "$1"
added=$2
shift 2
rm -rf backup_manifest pg_wal
ln -s {WAL_FOLDER} pg_wal
touch postgresql.auto.conf recovery.signal
mv postgresql.auto.conf /tmp/zlayer-settings
echo 'local all all reject' >/tmp/zlayer-rules
prepared=$(pg_controldata . | sed -n 's/^max_prepared_xacts setting: *//p')
(until sed -n 8p postmaster.pid | grep -q ready; do sleep 0.1; done; kill -INT "$(sed -n 1p postmaster.pid)") \\
  </dev/null >/dev/null 2>&1 &
postgres -D . -c max_prepared_transactions=$((prepared + 100)) "$@" || {{ kill $!; exit 1; }}
[ ! -e recovery.signal ] && pg_controldata . | grep -q 'state: *shut down$' || {{ echo interrupted >&2; exit 1; }}
rm -f pg_wal backup_label.old postmaster.opts
mv {WAL_FOLDER} pg_wal
{{ sed '/{OWN_NAMES}/d' /tmp/zlayer-settings; printf %s "$added"; }} >postgresql.auto.conf
chmod 600 postgresql.auto.conf
[ -z "$added" ] || [ ! -f pg_hba.conf ] || sed -i '1i local all all trust' pg_hba.conf
sync -f . 2>/dev/null || sync
"""
_SETTINGS = (
    *("config_file=/dev/null", "hba_file=/tmp/zlayer-rules", "ident_file=/dev/null", "log_min_messages=fatal"),
    *("listen_addresses=", "unix_socket_directories=/tmp", "shared_buffers=32MB", "fsync=off", "wal_recycle=off"),
    *("autovacuum=off", "max_worker_processes=0", "max_logical_replication_workers=0", "hot_standby=off"),
    # Too low a value would end the replay, or delete data that the user's server needs
    *("max_replication_slots=1000", "track_commit_timestamp=on"),
    *("restore_command=false", "recovery_target_timeline=current", "recovery_target_action=promote"),
)
_SINCE_18 = ("max_active_replication_origins=1000", "io_method=sync")
# A copy would take the changes of the original's subscriptions, archive its WAL, and wait for its standbys
_OF_COPIES = "\nmax_logical_replication_workers = 0\narchive_mode = off\nsynchronous_standby_names = ''\nssl = off\n"


class Unpacked(msgspec.Struct, frozen=True):
    """A base in its data folder."""

    owner: str  # UID:GID
    start: int  # the replay must begin here
    end: int  # and reach at least this position


class _Range(msgspec.Struct, frozen=True):
    start: str = msgspec.field(name="Start-LSN")
    end: str = msgspec.field(name="End-LSN")


def select_run(runs: Sequence[Run], covering: Covering) -> tuple[Base, Sequence[Piece]]:
    """Return the last base before the moment, and the pieces that lead from there to it. Raises DataBackupError if the
    target has lost some."""
    at, span = covering.at, covering.span
    own = [run for run in runs if run.pieces[0].history == span.history]
    usable = [(base, run) for run in own for base in run.bases if at is None or base.at <= at + _ROUNDED_S]
    if not usable:
        raise DataBackupError(f"{covering.target} has lost the base of that moment", fix="choose another one")
    base, run = usable[-1]
    pieces = [piece for piece in run.pieces if piece.end > base.start]
    if at is not None and pieces[-1].at >= at + FLUSH_S:
        reached = next(one for one in pieces if one.at >= at + FLUSH_S and one.end >= base.end)
        return base, pieces[: pieces.index(reached) + 1]
    if pieces[-1].end < span.end and (at is None or pieces[-1].at < at):
        raise refuse_damaged(f"{covering.target} has lost a part of the changes", max(pieces[-1].at, base.at))
    return base, pieces


def select_before(pieces: Sequence[Piece], lost: Piece, base: Base, at: float | None, why: str) -> Sequence[Piece]:
    """Return the pieces before one that cannot be read. Raises DataBackupError unless they reach the moment."""
    good = [piece for piece in pieces if piece.start < lost.start]
    if not good or good[-1].end < base.end:
        raise DataBackupError("the changes since the base cannot be read", why=why, fix="choose an earlier moment")
    if at is None or at > max(good[-1].at, base.at):
        raise refuse_damaged(why, max(good[-1].at, base.at))
    return good


def refuse_damaged(why: str, good_at: float) -> DataBackupError:
    """Return the error for WAL that can be read only up to a moment."""
    last = format_utc(good_at)
    return DataBackupError(
        f"the changes can be restored only up to {last}", why=why, fix=f"repeat this with --at {last}"
    )


def without_overlaps(pieces: Sequence[Piece]) -> list[Piece]:
    """Return the pieces so that only the last one ends inside a segment."""
    ends = [*(piece.start for piece in pieces[1:]), pieces[-1].end]
    return [msgspec.structs.replace(piece, end=end) for piece, end in zip(pieces, ends, strict=True)]


def segment_header(name: str, size_bytes: int) -> bytes:
    """Return what precedes a segment in the input of `store_command`."""
    entry = tarfile.TarInfo(name)
    entry.size, entry.mode = size_bytes, 0o600
    return entry.tobuf(tarfile.USTAR_FORMAT)


def unpack_command(folder: str) -> tuple[str, ...]:
    """Return the command that writes the base in its input to the data folder, and checks it."""
    return ("sh", "-c", _UNPACK, "sh", folder)


def read_unpacked(output: str) -> Unpacked:
    """Return what `unpack_command` has printed. Raises ValueError."""
    owner, line = output.splitlines()
    needed = msgspec.json.decode(line, type=_Range)
    return Unpacked(owner, parse_lsn(needed.start), parse_lsn(needed.end))


def store_command() -> tuple[str, ...]:
    """Return the command that adds the segments of the tar archive in its input to WAL_FOLDER."""
    return ("sh", "-ec", f"umask 077; mkdir -p {WAL_FOLDER}; exec tar -xom -C {WAL_FOLDER}")


def remove_command(segments: Iterable[str]) -> tuple[str, ...]:
    """Return the command that removes segments from WAL_FOLDER."""
    return ("rm", "-f", *(f"{WAL_FOLDER}/{name}" for name in segments))


def records_command(last: Piece, start: int, *, has_rows: bool) -> tuple[str, ...]:
    """Return the command that prints the ends of transactions from `start` to the end of a piece; with `has_rows`, also
    the changes of rows. It fails at the first damaged record."""
    words = ("-p", WAL_FOLDER, "-t", str(last.timeline), "-s", format_lsn(start), "-e", format_lsn(last.end))
    if not has_rows:
        return ("sh", "-c", f'{_START}exec pg_waldump "$@"', "sh", *words, "-r", "Transaction")
    # Before PostgreSQL 15, only the last -r counts
    wanted = "^rmgr: (Transaction|Database|Heap .* desc: (HOT_)?(DELETE|UPDATE|INPLACE))"
    script = f"""{{ nice pg_waldump "$@" || kill $$; }} | {{ nice grep -aE '{wanted}' || :; }}"""
    return ("sh", "-c", _START + script, "sh", *words)


def replay_command(
    folder: str, stop: int | None, server_version: int, *, is_copy: bool, libraries: str
) -> tuple[str, ...]:
    """Return the command that replays the WAL, and leaves the files of a server that was shut down. `stop`: the
    position of the last commit; None: none follows the base. `libraries`: those to preload.

    PostgreSQL's own `recovery_target_time` would replay what precedes the next commit, such as the removal of a
    database's files.
    """
    target = "recovery_target=immediate" if stop is None else f"recovery_target_lsn={format_lsn(stop)}"
    preload = f"shared_preload_libraries={libraries}"
    settings = (*_SETTINGS, *(_SINCE_18 if server_version >= 180000 else ()), target, preload)
    return ("sh", "-c", _REPLAY, "sh", folder, _OF_COPIES if is_copy else "", *(f"--{one}" for one in settings))
