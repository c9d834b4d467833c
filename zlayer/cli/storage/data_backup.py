"""Backups of one service's data: `zlayer backup create|ls DEPLOYMENT/SERVICE`, and `zlayer restore`."""

import contextlib
import http
import itertools
import re
import time
from collections.abc import Iterator, Sequence
from pathlib import Path, PurePosixPath
from urllib.parse import quote

import click

from zlayer.base.units import format_size
from zlayer.cli.confirm import confirm
from zlayer.cli.connection import connect, read_response
from zlayer.cli.deleted_files import DELETE_FILES, send_guarded
from zlayer.cli.families import see_also
from zlayer.cli.output import Rows, format_age, format_local_time, print_response, printable
from zlayer.cli.storage.continuous import (
    advise_histories,
    advise_moments,
    describe_moment,
    format_moment,
    list_changes,
    read_continuous,
    refuse_other_moment,
    select_moment,
    span_lines,
)
from zlayer.cli.storage.download import save_download
from zlayer.cli.storage.restore_choice import print_emptied, print_later_releases, print_newer, read_choice
from zlayer.cli.storage.table_advice_core import advise_table
from zlayer.cli.storage.times_core import NEWEST, read_time
from zlayer.cli.storage.waiting_services import find_waiting
from zlayer.client.api_client import ApiClient, ApiError, deployment_path
from zlayer.client.target import parse_target
from zlayer.errors import DataBackupError, InvalidError, NotFoundError, ZlayerError
from zlayer.model.api import DeploymentProgress
from zlayer.model.previews import PREVIEW
from zlayer.model.storage.continuous import ContinuousRecord
from zlayer.model.storage.data import (
    NOT_TESTED,
    BackupRequest,
    DataBackup,
    DataRestored,
    DataRestoreRequest,
    Moment,
    Proof,
    ProofRequest,
    RestoreRecord,
    TableRequest,
    TableRestored,
)
from zlayer.model.storage.moments_core import find_covering, is_newer
from zlayer.model.storage.volumes import VolumeView

SERVICE = "DEPLOYMENT/SERVICE"
FUTURE_S = 86400.0  # a backup that is dated so far ahead was made with a wrong clock, and is not the newest
_ID = re.compile(r"[a-z][a-z0-9]{5}")


def create_data_backup(name: str, target: str) -> None:
    """Back up a service's data, and print the result."""
    raw = connect().raw("POST", _path(name, "backups"), body=BackupRequest(target=target), timeout_s=None)
    backup = read_response(raw, DataBackup)
    click.echo(
        f"{name}: {backup.method}, {format_size(backup.read_bytes)} read, {format_size(backup.stored_bytes)} new at "
        f"{backup.target}, {backup.took_s:.0f} s: backup {backup.id}"
    )
    if backup.note:
        click.echo(f"the files were copied instead of a dump: {backup.note}", err=True)


def list_data_backups(name: str, output: str) -> None:
    """Print the backups of a service's data."""
    client = connect()
    raw = client.raw("GET", _path(name, "backups"))
    for line in span_lines(read_continuous(client, _path(name, "backups"))) if output == "table" else ():
        click.echo(printable(line))
    print_response(raw, output, list[DataBackup], _table, lambda backups: [backup.id for backup in backups])
    backups = read_response(raw, list[DataBackup]) if output == "table" else []
    if backups and backups[0].note:
        click.echo(f"the files were copied instead of a dump: {backups[0].note}", err=True)


def list_data_changes(name: str, age_s: float, output: str) -> None:
    """Print the large changes in a service's continuous backup."""
    list_changes(connect(), name, _path(name, "backups"), age_s, output)


def verify_data_backup(name: str) -> None:
    """Restore the newest backup of a service as a test, and the newest moment of its continuous backup. Print the
    results. Raises DataBackupError when one is not proven."""
    client = connect()
    has_moments = any(one.is_active and one.spans for one in read_continuous(client, _path(name, "backups")).targets)
    if not has_moments or client.get(_path(name, "backups"), list[DataBackup]):
        _verify(client, name, ProofRequest())
    if has_moments:
        _verify(client, name, ProofRequest(at="newest"))


def _verify(client: ApiClient, name: str, request: ProofRequest) -> None:
    backup = read_response(client.raw("POST", _path(name, "backups/verify"), body=request, timeout_s=None), DataBackup)
    proof = backup.proof or Proof(at=0.0, problem="the node reported no result")
    tested = f"{'the newest moment' if request.at else f'backup {backup.id}'} of {name}"
    if proof.is_put_off:
        raise DataBackupError(f"{tested} was not tested", why=proof.problem.removeprefix(f"{NOT_TESTED}: "))
    if proof.problem:
        raise DataBackupError(f"{tested} is not proven", why=proof.problem)
    click.echo(f"{tested}, {format_age(backup.made_at)} old, was restored as a test: {proof.found}")


@click.command(epilog=see_also("restore"))
@click.argument("name", metavar=f"{SERVICE}[/REPLICA]", required=False)
@click.option(
    "--at",
    default="",
    metavar="WHEN",
    help="A backup's ID, or a time: that moment of a continuous backup, else the last backup before it. 10m ago, "
    "14:07, yesterday, '2026-12-21 03:00 UTC', now. [default: the newest backup of the service's volumes, except the "
    "extra ones after a restore, load, upgrade or failover]",
)
@click.option(
    "--from",
    "source",
    default="",
    metavar=SERVICE,
    help="Use a backup of this other service, even of a removed one. A database keeps its own login.",
)
@click.option("--beside", is_flag=True, help="Restore into a new deployment or volume, and change nothing else.")
@click.option(
    "--undo",
    is_flag=True,
    help="Bring back the data that the last restore replaced; with --at ID, an earlier one.",
)
@click.option(
    "--table", metavar="NAME", help="Only this table, into a separate database of the same PostgreSQL server."
)
@click.option("--file", metavar="PATH", help="Only this file or folder of the service's volume, to your machine.")
@click.option(
    "--to", metavar="DIR", default=".", type=click.Path(path_type=Path), help="With --file: the folder for it."
)
@click.option(
    "--overwrite-folders",
    is_flag=True,
    help="Also restore files into bind mounts that have some. Replaced files move to a subfolder.",
)
@click.option("--all", "is_all", is_flag=True, help="Every service whose data was on a lost server or a removed node.")
@click.option("-y", "--yes", is_flag=True, envvar="ZLAYER_AUTO_CONFIRM", help="Do not ask.")
@DELETE_FILES
def restore(
    name: str | None,
    at: str,
    source: str,
    beside: bool,
    undo: bool,
    table: str | None,
    file: str | None,
    to: Path,
    overwrite_folders: bool,
    is_all: bool,
    yes: bool,
) -> None:
    """Replace the data of a service by that of a backup.

    The data is restored while the service runs, which is then stopped for seconds. The former data is kept for 7 days.
    With --beside, a database becomes the new deployment NAME-restored, and files become volumes of that name. With the
    number of a replica that has its own volumes, only these are replaced. Bind mounts get files only if they are
    missing or empty, or if they hold all data of the backup and no other deployment mounts them.

    \b
    Examples:
      zlayer restore shop/db --at yesterday
      zlayer restore shop/db --at 14:07
      zlayer restore shop/db --undo
      zlayer restore shop-staging/db --from shop/db
      zlayer restore shop/search/2
      zlayer restore shop/db --beside
      zlayer db shell shop-restored/db
      zlayer restore shop/db --table orders
      zlayer restore shop/uploads --file img/a.png

    To give a restored database its present passwords, zlayer needs the earlier values, which are kept while a revision
    uses them. PostgreSQL keeps its present configuration files.
    """
    if (source or overwrite_folders) and (beside or undo or table or file or is_all):
        raise click.UsageError(
            f"{'--from' if source else '--overwrite-folders'} is only for the restore of one service in place"
        )
    client = connect()
    if is_all:
        if name or at or beside or undo or table or file:
            raise click.UsageError("--all takes no service and no other option")
        from zlayer.cli.storage.restore_all import restore_all  # imports the parser, which takes time

        if not restore_all(client):
            raise click.exceptions.Exit(1)
        return
    if name is None:
        raise click.UsageError(f"name a service: zlayer restore {SERVICE}")
    replica = parse_target(name).replica
    if replica and (beside or table or file):
        raise click.UsageError("only a restore in place can be limited to one replica: leave out its number")
    if undo:
        if beside or table or file:
            raise click.UsageError("--undo brings back former data; it takes no other option than --at")
        _undo(client, name, replica, at, yes=yes)
        return
    if source:
        other = parse_target(source)
        if not other.service or other.replica:
            raise click.UsageError(f"--from {source!r} names no service; write {SERVICE}")
        source = f"{other.deployment}/{other.service}"
    if file is not None and table is None:
        backups = _list_for_restore(client, name, at)
        at = at or _find_default(read_continuous(client, _path(name, "backups")), backups)
        backup = select_backup(backups, at, time.time(), name)
        print_newer(read_choice(client, _path(name, "restore")), backup.made_at)
        _restore_file(client, name, backup, file, to)
        return
    chosen = _choose(client, name, source, at, is_in_place=not beside and table is None)
    if isinstance(chosen, DataBackup) and not source and chosen.service != parse_target(name).service:
        source = f"{chosen.deployment}/{chosen.service}"
    backup_id, moment = (chosen.id, None) if isinstance(chosen, DataBackup) else ("", chosen)
    if table is not None:
        _restore_table(client, name, TableRequest(table=table, backup=backup_id, at=moment))
        return
    kept = f"The current data of {name} is kept for 7 days."
    if not beside and isinstance(chosen, DataBackup):
        confirm(f"{_describe(chosen)} {kept}\nRestore the backup?", yes=yes)
    elif not beside:
        confirm(f"{kept}\nReplace all of it by the data of that moment?", yes=yes)
    request = DataRestoreRequest(
        backup=backup_id,
        at=moment,
        is_beside=beside,
        replica=replica,
        overwrites_folders=overwrite_folders,
        source=source,
    )

    def send(path: str) -> bytes:
        with contextlib.nullcontext() if beside else continuing(name):
            return client.raw("POST", path, body=request, timeout_s=None)

    restored = read_response(send_guarded(_path(name, "restore"), send), DataRestored)
    data = f"of {restored.backup.id}"
    if restored.committed_at:
        data = f"up to its commit of {format_moment(restored.committed_at)}"
    if restored.found and moment is None:
        click.echo(f"checked: {restored.found}")
    if beside:
        _print_beside(
            restored, _describe(chosen) if isinstance(chosen, DataBackup) else f"The copy has the data {data}."
        )
    else:
        _print_replaced(name, restored, data)
    print_emptied(restored)


def _choose(client: ApiClient, name: str, source: str, at: str, *, is_in_place: bool) -> DataBackup | Moment:
    """Return what `--at` names, and print how a moment was read. Without it, only a service that has no data gets a
    moment, and the backup may be that of another service with the same volumes. `source`: that of `--from`."""
    owner = source or name
    record = read_continuous(client, _path(owner, "backups"))
    is_empty = bool(record.targets) and not source and (record.emptied_at > 0 or _is_waiting(client, name))
    backups = _list_for_restore(client, owner, at, is_empty=is_empty)
    choice = read_choice(client, _path(name, "restore"))
    if is_in_place and not source and not at:
        choice.check(name)
        if (other := choice.backup) is not None:
            click.echo(f"{other.deployment}/{other.service} has made the newest backup of the data of {name}", err=True)
            return other
    if is_empty or not at:  # the node may just have read its targets
        record = read_continuous(client, _path(owner, "backups"))
        is_empty = is_empty or (bool(record.targets) and not source and _is_waiting(client, name))  # under a new name
    if is_empty and not at and (record.default == "now" if record.default else is_newer(record, backups)):
        at = "now"  # an older server names no default
    if (moment := select_moment(owner, record, backups, at, time.time())) is not None:
        if not source:
            click.echo(f"restoring {name} as of {describe_moment(record, moment)}", err=True)
            for line in advise_histories(name, record) if moment == "newest" and not is_empty else ():
                click.echo(line, err=True)
            if moment != "newest":
                print_newer(choice, moment)
            return moment
        receiver = client.get(deployment_path(parse_target(name).deployment, "/status"), DeploymentProgress)
        if receiver.deployment.environment != PREVIEW:  # the node refuses a preview, which must get no unmasked rows
            raise refuse_other_moment(name, source, moment)
    wanted = at or _find_default(record, backups)
    backup = select_backup(backups, wanted, time.time(), owner, has_moments=find_covering(record, None) is not None)
    print_newer(choice, backup.made_at)
    for line in () if at else advise_moments(owner, record, backup):
        click.echo(line, err=True)
    if not at and (newest := max(backups, key=lambda one: one.made_at)).is_initial and newest.made_at > backup.made_at:
        skipped = f"backup {newest.id} of {format_local_time(newest.made_at)} is newer than {backup.id}"
        why = "it is skipped, because it was made right after a restore, load, upgrade or failover"
        click.echo(f"warning: {skipped}; {why}. To take it, add: --at {newest.id}", err=True)
    return backup


def _find_default(record: ContinuousRecord, backups: Sequence[DataBackup]) -> str:
    return next((one.id for one in backups if one.id == record.default), "")


def _describe(backup: DataBackup) -> str:
    tested = " and was restored as a test" if backup.proof is not None and not backup.proof.problem else ""
    return f"Backup {backup.id} of {format_local_time(backup.made_at)} is {format_age(backup.made_at)} old{tested}."


@contextlib.contextmanager
def continuing(name: str) -> Iterator[None]:
    """After Ctrl-C, say that the node may still replace the service's data."""
    try:
        yield
    except KeyboardInterrupt:
        click.echo(f"\nthe node may go on, and replace the data of {name}: `zlayer volume ls` shows that", err=True)
        click.echo(f"to get the present data back afterwards: zlayer restore {name} --undo", err=True)
        raise


def _is_waiting(client: ApiClient, name: str) -> bool:
    target = parse_target(name)
    with contextlib.suppress(ApiError):  # it is not deployed
        return target.service in find_waiting(client, target.deployment)
    return False


def _print_beside(restored: DataRestored, described: str) -> None:
    if restored.unchanged_folders:
        click.echo(f"left out, for lack of room on the node's disk: {', '.join(restored.unchanged_folders)}")
    if restored.volumes:
        volumes = " ".join(restored.volumes)
        click.echo(f"{described} Its files are in the volume {volumes}")
        click.echo(f"get them: zlayer volume backup {restored.volumes[0]}; remove them: zlayer volume rm {volumes}")
    else:
        copy = f"{restored.deployment}/{restored.service}"
        click.echo(f"{described} It was restored as {copy} in {restored.took_s:.0f} s")
        click.echo(f"open it: zlayer exec {copy} -- sh")
        remove = "".join(f" && zlayer volume rm {name}" for name in restored.used_volumes)
        click.echo(f"remove it: zlayer down {restored.deployment}{remove}")


def _print_replaced(name: str, restored: DataRestored, data: str) -> None:
    click.echo(f"{name} has the data {data} after {restored.took_s:.0f} s")
    if restored.unchanged_volumes:
        click.echo(f"unchanged, because the backup has no files of them: {', '.join(restored.unchanged_volumes)}")
    if restored.spared:
        click.echo(f"unchanged, because this fills only what the recovery had skipped: {', '.join(restored.spared)}")
    if restored.filled_folders:
        click.echo(f"host folders that got its files: {', '.join(restored.filled_folders)}")
    if restored.former_files:
        click.echo(f"the files that these replaced stay until you delete them: {', '.join(restored.former_files)}")
    if restored.unchanged_folders:
        click.echo(f"unchanged host folders: {', '.join(restored.unchanged_folders)}")
        click.echo("  to restore files into a folder that has some, and is in the backup: --overwrite-folders")
    undone = "the restore of its volumes" if restored.filled_folders else "this"
    undo = f" To undo {undone}: zlayer restore {name} --undo" if restored.can_undo else ""
    click.echo(f"it was stopped for {restored.stopped_s:.0f} s.{undo}")
    print_later_releases(restored)


def _undo(client: ApiClient, name: str, replica: int | None, former: str, *, yes: bool) -> None:
    if former:  # an older server lists no such copy, and would undo the last restore
        listed = (one for volume in client.get("/api/v1/volumes", list[VolumeView]) for one in volume.formers)
        if not any(one.id.partition("/")[0].endswith(f"-{former}") for one in listed):
            raise NotFoundError(f"there is no former data {former} of {name}", fix="zlayer volume ls")
    wanted = f"the former copy {former}" if former else "the data that the last restore or upgrade replaced"
    confirm(f"Stop {name} for a moment, and bring back {wanted}?", yes=yes)
    query: dict[str, object] = {key: value for key, value in (("replica", replica), ("former", former)) if value}
    record = read_response(client.raw("POST", _path(name, "restore/undo"), query=query, timeout_s=None), RestoreRecord)
    is_former = record.is_former or not record.restored_id  # an older server does not report it
    data = "its former data" if is_former or former else f"the data of {record.backup}"
    if record.version is not None:
        data = f"the image and the data of {record.version.engine} {record.version.given_major}"
    click.echo(f"{name} has {data} again. The same command changes back.")


def _restore_table(client: ApiClient, name: str, request: TableRequest) -> None:
    raw = client.raw("POST", _path(name, "restore/table"), body=request, timeout_s=None)
    restored = read_response(raw, TableRestored)
    when = (format_local_time if request.at is None else format_moment)(restored.backup.made_at)
    click.echo(
        f"{restored.table} of {when}, {restored.rows} rows, is in the database "
        f"{restored.database}_restored, without its indexes and sequences"
    )
    for line in advise_table(name, restored, restored.backup.id):
        click.echo(printable(line))


def _restore_file(client: ApiClient, name: str, backup: DataBackup, file: str, folder: Path) -> None:
    path = _path(name, f"backups/{backup.id}/file")
    target = folder / (PurePosixPath(file).name or "volume")
    with client.download(path, path=file) as pieces:
        head = next(pieces, b"")
        if head[257:262] == b"ustar" and not file.endswith(".tar"):
            target = target.with_name(f"{target.name}.tar")  # a folder
        if target.exists():
            raise click.UsageError(f"{target} exists already: give another folder with --to")
        save_download(target, itertools.chain((head,), pieces))
    click.echo(f"{file} of {format_local_time(backup.made_at)} is in {target}")


def _list_for_restore(client: ApiClient, name: str, at: str, *, is_empty: bool = False) -> Sequence[DataBackup]:
    """Return the service's backups. The node first looks at its targets if it has not done so since its state was
    restored, if there is no backup, if there is none with the ID `at`, or if the service `is_empty`."""
    path = _path(name, f"backups?including={at}" if _ID.fullmatch(at) else "backups")
    backups = client.get(path, list[DataBackup])
    if any(backup.id == at for backup in backups):
        return backups
    if_unread = bool(backups) and not (_ID.fullmatch(at) or is_empty)
    if why := _search_targets(client, parse_target(name).deployment, if_unread=if_unread):
        click.echo(f"warning: a target may have newer backups of {name}: {printable(why)}", err=True)
    return client.get(path, list[DataBackup])


def _search_targets(client: ApiClient, deployment: str, *, if_unread: bool) -> str:
    """Let the node list the backups at its targets. Return why one was not read; empty: all were."""
    query: dict[str, object] = {"if_unread": "true"} if if_unread else {}
    try:
        raw = client.raw("POST", f"/api/v1/data-backups/{quote(deployment)}/refresh", query=query)
    except ZlayerError as exc:
        is_forbidden = isinstance(exc, ApiError) and exc.status == http.HTTPStatus.FORBIDDEN  # a reader's token
        return "" if is_forbidden else exc.summary
    return "it cannot be read; `zlayer status` may say why" if read_response(raw, dict[str, int]).get("unread") else ""


def select_backup(
    backups: Sequence[DataBackup], at: str, now: float, name: str, *, has_moments: bool = False
) -> DataBackup:
    """Return the backup with the ID `at`, or the last one before that time; empty: the newest one. Times without a zone
    are local. Raises NotFoundError, UsageError."""
    newest_first = sorted(backups, key=lambda backup: (backup.made_at < now + FUTURE_S, backup.made_at), reverse=True)
    if not newest_first and has_moments:
        fix = f"name a moment with --at TIME; to find it: zlayer backup ls {name} --changes"
        raise NotFoundError(f"{name} has no dump, only a continuous backup", fix=fix)
    if not newest_first:
        raise NotFoundError(f"{name} has no backup", fix=f"zlayer backup create {name}")
    if not at or at.lower() in NEWEST:
        return newest_first[0]
    for backup in newest_first:
        if backup.id == at:
            return backup
    moment = _read_backup_time(at, now)
    for backup in newest_first:
        if backup.made_at <= moment:
            return backup
    oldest = format_local_time(newest_first[-1].made_at)
    raise NotFoundError(
        f"{name} has no backup from before {format_local_time(moment)}",
        why=f"the oldest is of {oldest}",
        fix=f"zlayer backup ls {name}",
    )


def _read_backup_time(text: str, now: float) -> float:
    try:
        return read_time(text, now).at
    except InvalidError as exc:
        raise click.UsageError(f"{exc.what}; {exc.fix}") from None


def _path(name: str, action: str) -> str:
    parsed = parse_target(name)
    if not parsed.service:
        raise click.UsageError(f"{name!r} names no service; write {SERVICE}")
    return f"/api/v1/deployments/{quote(parsed.deployment)}/services/{quote(parsed.service)}/{action}"


def _table(data: list[DataBackup]) -> Rows:
    return ("ID", "AGE", "METHOD", "READ", "NEW", "TARGET", "PROVEN"), [
        (
            backup.id,
            format_age(backup.made_at),
            backup.method,
            format_size(backup.read_bytes),
            format_size(backup.stored_bytes),
            backup.target,
            _format_proof(backup.proof),
        )
        for backup in data
    ]


def _format_proof(proof: Proof | None) -> str:
    if proof is None:
        return "-"
    if proof.problem:
        return f"no: {proof.problem}"
    return f"{'' if proof.is_healthy else 'only restored, '}{format_age(proof.at)} ago: {proof.found}"
