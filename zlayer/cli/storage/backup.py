"""`zlayer backup`: backs up and restores the cluster's state with its keys. A new machine can continue from a
backup."""

import asyncio
import contextlib
import re
import shlex
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import quote

import click
import msgspec

from zlayer.base.paths import Paths
from zlayer.base.units import format_size
from zlayer.cli.confirm import confirm
from zlayer.cli.connection import connect, read_response
from zlayer.cli.families import see_also
from zlayer.cli.node.unit import Unit
from zlayer.cli.output import (
    Rows,
    format_age,
    format_local_time,
    names_of,
    output_option,
    print_response,
    printable,
)
from zlayer.cli.parameters import DURATION
from zlayer.cli.settings.installed import installed_config
from zlayer.cli.storage.backup_target import read_credentials, target
from zlayer.cli.storage.data_backup import create_data_backup, list_data_backups, list_data_changes, verify_data_backup
from zlayer.cli.storage.download import save_download
from zlayer.cli.storage.recovery_key import borrow_key, print_key
from zlayer.client.api_client import ApiError, service_path
from zlayer.config import Config
from zlayer.errors import HostError, NotFoundError, SealError, ZlayerError
from zlayer.model.api import NodeView
from zlayer.model.storage.backups import BackupView
from zlayer.model.storage.data_summary import REHEARSAL, DataSummary

if TYPE_CHECKING:
    from zlayer.data import StateSource
    from zlayer.security.keys import SealingKey

PATH = "/api/v1/backups"
CREATE_TIMEOUT_S = 600.0
_SERVICE = re.compile(r"[A-Za-z0-9-]+/[a-z0-9-]+")  # names of files contain a dot
KEY_FILE = click.option(
    "--key-file",
    metavar="FILE",
    help="A file with the recovery key; - is standard input. [this machine's keys, else you are asked]",
)


@click.group()
def backup() -> None:
    """Backups of databases, and of the state: deployments, secrets, certificates, keys, settings.

    A server makes and verifies a backup of the state each day, and keeps seven. It is one encrypted file: copy it to
    another place. Databases are backed up to a target. Other machines need the recovery key to open either: print it
    once, and keep it elsewhere.

    \b
    Examples:
      zlayer backup key
      zlayer backup create
      zlayer backup restore web-1.zlbackup
      zlayer backup target add offsite s3:https://s3.example.com/acme-backups --all
      zlayer backup create shop/db
    """


backup.add_command(target)


@backup.command()
@click.argument("service", required=False, metavar="[DEPLOYMENT/SERVICE]")
@click.option("-o", "--output", metavar="FILE", help="Also write a copy to this file on your machine.")
@click.option(
    "--to", default="", metavar="TARGET", help="For a service: where to store it.  [default: the first target]"
)
def create(service: str | None, output: str | None, to: str) -> None:
    """Back up the cluster's state, or a service's data. The state contains no volumes. Services keep running.

    \b
    Examples:
      zlayer backup create
      zlayer --context prod backup create -o prod.zlbackup
      zlayer backup create shop/db
    """
    if service is not None:
        if output is not None:
            raise click.UsageError("-o is for backups of the state; those of a service are stored at a target")
        create_data_backup(service, to)
        return
    client = connect()
    created = client.send("POST", PATH, {}, BackupView, timeout_s=CREATE_TIMEOUT_S)
    click.echo(f"{format_size(created.size_bytes)} in {created.path}")
    if output is not None:
        with client.download(f"{PATH}/{quote(created.name, safe='')}") as pieces:
            save_download(Path(output), pieces)
        click.echo(f"copied to {output}")
    click.echo("This backup contains no volumes. For those: zlayer backup create DEPLOYMENT/SERVICE", err=True)
    if not client.get("/api/v1/node", NodeView).is_backup_key_known:
        click.echo("A new machine needs the recovery key, which was never printed: zlayer backup key", err=True)


@backup.command("ls")
@click.argument("service", required=False, metavar="[DEPLOYMENT/SERVICE]")
@click.option(
    "--changes",
    is_flag=False,
    flag_value="24h",
    metavar="[AGE]",
    help="Find when tables were dropped, or many rows deleted, in a continuous backup. [default: the last 24h]",
)
@output_option
def list_backups(service: str | None, changes: str | None, output: str) -> None:
    """List the backups of the state, or of a service's data.

    \b
    Examples:
      zlayer backup ls
      zlayer backup ls shop/db
      zlayer backup ls shop/db --changes 3h
    """
    if changes is not None:
        if service is None and "/" in changes:  # the option has taken the service for its value
            service, changes = changes, "24h"
        if service is None:
            raise click.UsageError("--changes needs a service: zlayer backup ls DEPLOYMENT/SERVICE --changes")
        list_data_changes(service, DURATION.convert(changes, None, None), output)
        return
    if service is not None:
        list_data_backups(service, output)
        return
    client = connect()
    print_response(client.raw("GET", PATH), output, list[BackupView], _table, names_of)
    with contextlib.suppress(ApiError):  # an earlier release lacks the route
        if leftovers := client.get("/api/v1/data-backups", DataSummary).leftovers:
            click.echo(f"removed services that still have backups: {', '.join(leftovers)}", err=True)


@backup.command("rm")
@click.argument("service", metavar="DEPLOYMENT/SERVICE")
@click.option("-y", "--yes", is_flag=True, envvar="ZLAYER_AUTO_CONFIRM", help="Do not ask.")
def remove_backups(service: str, yes: bool) -> None:
    """Remove all backups of a service that is no longer deployed.

    Without this command, they stay for ever.

    \b
    Example:
      zlayer backup rm old-shop/db
    """
    if not _SERVICE.fullmatch(service):
        raise click.UsageError(f"{service!r} is not DEPLOYMENT/SERVICE; `zlayer backup ls` names removed services")
    deployment, name = service.split("/")
    client, path = connect(), service_path(deployment, name, "/backups")
    confirm(f"Remove all backups of {service}, at all targets? That cannot be undone.", yes=yes)
    removed = read_response(client.raw("DELETE", path, timeout_s=None), dict[str, int])["removed"]
    click.echo(f"{service}: {removed} backups removed")


@backup.command(epilog=see_also("backup key"))
@click.option("--new", "is_new", is_flag=True, help="Create a new key for later backups, and back up the state.")
@click.option(
    "--restic",
    "deployment",
    metavar="DEPLOYMENT",
    help="Print restic's password for this deployment's backups instead.",
)
@click.option("--key-file", metavar="FILE", help="With --restic: a file with the recovery key; needs no running node.")
def key(is_new: bool, deployment: str | None, key_file: str | None) -> None:
    """Print the recovery key, which opens backups on any machine. Keep it apart from the backups.

    \b
    Examples:
      zlayer backup key
      zlayer backup key > /media/safe/zlayer.key
      zlayer backup key --restic shop
    """
    if deployment is not None:
        from zlayer.data import read_key, repository_password

        secret = _read_recovery_key(key_file) if key_file is not None else read_key(borrow_key(connect()))
        click.echo(repository_password(secret, deployment.lower()))
        return
    print_key(connect(), is_new=is_new)


@backup.command()
@click.argument("file", required=False)
@KEY_FILE
def verify(file: str | None, key_file: str | None) -> None:
    """Check that a backup is complete. It is opened in a temporary folder, and nothing is changed.

    FILE is a path or a name from `zlayer backup ls`; by default this machine's newest backup. Needs no running node.
    With DEPLOYMENT/SERVICE instead of a file, the newest backup of that service is restored as a test.

    \b
    Examples:
      zlayer backup verify
      zlayer backup verify prod.zlbackup --key-file zlayer.key
      zlayer backup verify shop/db

    A backup of the state is encrypted with AES-256-GCM. The recovery key opens it, and so does the sealing key that the
    node had at that time. Without a key, it reveals only the node's name, the time and the version.
    """
    if file is not None and _SERVICE.fullmatch(file) and not Path(file).exists():
        verify_data_backup(file)
        return
    from zlayer.data import open_backup

    config = installed_config()
    path = _find_backup(file, config)
    keys = _load_keys(path, key_file, config)
    with tempfile.TemporaryDirectory(prefix="zlayer-verify-") as folder:
        opened = asyncio.run(open_backup(path, Path(folder, "node"), keys))
    header = opened.header
    click.echo(
        f"{path} is complete: {header.node}, {format_local_time(header.made_at)}, "
        f"{len(opened.deployments)} deployments, {opened.records} records, {len(opened.files)} files"
    )
    if opened.doubt:
        raise HostError("the state in the backup has faults", why=opened.doubt)


@backup.command(epilog=see_also("backup restore"))
@click.argument("file", required=False)
@click.option(
    "--from",
    "address",
    metavar="ADDRESS",
    help="Get the newest backup from a target of `zlayer backup target add`.",
)
@click.option("--at", "branch", default="", metavar="ID", help="With --from: take this branch of a fork.")
@click.option("--rehearsal", is_flag=True, help="Practise on a spare machine, which then changes nothing outside.")
@KEY_FILE
@click.option("--stopped", is_flag=True, expose_value=False, help="Has no effect: services always wait for their data.")
@click.option("--data-dir", type=click.Path(path_type=Path), envvar="ZLAYER_DATA_DIR", help="[as the unit has it]")
@click.option("--run-dir", type=click.Path(path_type=Path), envvar="ZLAYER_RUN_DIR", help="[as the node had it]")
@click.option("--config-dir", type=click.Path(path_type=Path), envvar="ZLAYER_CONFIG_DIR", help="[as the unit has it]")
@click.option("--instance", envvar="ZLAYER_INSTANCE", help="[as the node had it]")
@click.option("-y", "--yes", is_flag=True, envvar="ZLAYER_AUTO_CONFIRM", help="Do not ask.")
def restore(
    file: str | None,
    address: str | None,
    branch: str,
    rehearsal: bool,
    key_file: str | None,
    data_dir: Path | None,
    run_dir: Path | None,
    config_dir: Path | None,
    instance: str | None,
    yes: bool,
) -> None:
    """Make this machine the server in the backup, and start it.

    The systemd unit is stopped meanwhile; without the unit, stop `zlayer serve` first. On an empty machine, all
    deployments start again; services with volumes wait for their data. Running containers keep running; those that the
    backup does not contain are removed only after `zlayer node confirm`. The old state is kept, and a failed restore
    changes nothing. In a cluster with several servers, restore on one remaining server or a new machine, and let the
    others join again.

    \b
    Examples:
      zlayer backup restore web-1.zlbackup
      zlayer backup restore web-1.zlbackup --key-file zlayer.key
      zlayer backup restore --from s3:https://s3.example.com/acme-backups

    --from also restores the pushed and shipped images that the target has. That target keeps the address and the keys
    that you give here. If several servers have continued the cluster, the command lists their branches for --at.

    With --rehearsal, the server only reads its targets. It runs no cron, sends no message, changes no DNS record,
    orders no certificate and contacts no other node, and its containers cannot connect to the outside. A restore
    without the option ends the rehearsal.

    Settings that the machine already has are kept. Until `zlayer node confirm`, the node's volumes cannot be replaced,
    moved or removed, and backups of their data cannot be tested. A recovery key that is newer than the backup stays. If
    the present store is damaged or in etcd, first restore a backup that was made with the new key, and then the earlier
    one.

    The node then searches its targets for later backups of data; until it restarts, also for deployments and targets
    that you add again. A target that cannot be read is tried every five minutes. `zlayer restore` first finishes or
    repeats the search, unless --at names a listed backup; so does POST /api/v1/data-backups/DEPLOYMENT/refresh. Listed
    backups that have expired in the meantime cannot be restored.
    """
    if (file is None) == (address is None):
        raise click.UsageError("name a FILE, or a target with --from")
    if branch and address is None:
        raise click.UsageError("--at names a branch at a target, and needs --from")
    from zlayer.base.decoding import prepare_decoders
    from zlayer.data import fetch_branch

    prepare_decoders()

    config = installed_config(data_dir, run_dir, instance)
    if config_dir is not None:
        config = msgspec.structs.replace(config, config_dir=str(config_dir.resolve()))
    source = None
    with contextlib.ExitStack() as stack:
        if address is not None:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="zlayer-restore-")))
            credentials = read_credentials(address, is_key_piped=key_file == "-")
            keys: Sequence[SealingKey] = (_read_recovery_key(key_file),)
            options = " --rehearsal" * rehearsal + (f" --key-file {shlex.quote(key_file)}" if key_file else "")
            path, source = asyncio.run(fetch_branch(address, credentials, keys[0], folder, branch, options))
            for line in source.alternatives:  # first, because a drill's state may need another key
                click.echo(printable(line), err=True)
        else:
            path = _find_backup(file, config)
            keys = _load_keys(path, key_file, config)
        _restore(config, path, keys, source, rehearsal=rehearsal, yes=yes)


def _restore_images(config: Config, source: "StateSource", key: "SealingKey") -> None:
    """Bring back the uploaded images. A failure is only reported: the other services must start."""
    from zlayer.cli.node.serve import restore_images

    try:
        problems = asyncio.run(restore_images(config, source, key))
    except (ZlayerError, OSError) as exc:
        why = exc.summary if isinstance(exc, ZlayerError) else exc
        click.echo(f"uploaded images not restored: {why}. Repeat this command, or ship them again", err=True)
        return
    if restored := [upload for upload, problem in problems.items() if not problem]:
        click.echo(f"uploaded images restored: {len(restored)}")
    for upload, problem in problems.items():
        if problem:
            click.echo(f"{upload.image.name} not restored: {problem}. Push or ship it again", err=True)


def _restore(
    config: Config,
    path: Path,
    keys: "Sequence[SealingKey]",
    source: "StateSource | None",
    *,
    rehearsal: bool,
    yes: bool,
) -> None:
    """Restore the backup at `path`, and print what to type next."""
    from zlayer.cli.node.serve import restore_backup

    if Paths.of(config).store.exists():
        confirm(f"Replace the state in {config.data_dir} by the backup {path}?", yes=yes)
    unit = Unit.of(config)
    was_active = unit is not None and unit.stop()
    try:
        restored = asyncio.run(restore_backup(config, path, keys, source=source, is_rehearsal=rehearsal))
    except BaseException:
        if unit is not None and was_active:
            unit.start_after_failure()
        raise
    header = restored.header
    names = ", ".join(restored.deployments) or "none"
    click.echo(f"restored: {header.node} as it was {format_local_time(header.made_at)}; deployments: {names}")
    if source is not None:
        if source.branch:
            click.echo(f"that is the branch {printable(source.branch)}")
        if restored.moved_target:
            click.echo(f"the target {restored.moved_target} has the address {source.address} from now on")
        _restore_images(config, source, keys[0])
    if rehearsal:
        click.echo(REHEARSAL)
    elif restored.services_without_data:
        click.echo("this server now backs up, sends messages and runs crons as production. To practise: --rehearsal")
    if restored.has_foreign_folders:
        click.echo("the volumes on this machine are of another branch, and are kept as former copies: zlayer volume ls")
    if restored.kept is not None:
        click.echo(f"the old state is kept in {restored.kept}")
    for name in restored.settings_left:
        click.echo(f"not restored, because it exists here: {Path(config.config_dir, name)}")
    for name in restored.services_without_data:
        click.echo(f"{name} stays stopped without its data. Once the node runs: zlayer restore --all")
    for name in restored.with_other_files:
        click.echo(printable(f"{name} has files already. You choose between them and the backup: zlayer restore --all"))
    for line in _steps_on_other_nodes(restored.servers, restored.workers):
        click.echo(line)
    if restored.doubt:
        click.echo(f"the state in the backup has faults: {restored.doubt}", err=True)
    if unit is None:
        click.echo("next: zlayer serve")
    else:
        unit.start()
        click.echo("the node runs: zlayer status")


def _steps_on_other_nodes(servers: Sequence[str], workers: Sequence[str]) -> Iterator[str]:
    """Yield the commands to type on the cluster's other nodes."""
    if servers:
        names = ", ".join(servers)
        yield (
            f"this server is alone. To add {names} again: zlayer cluster init and zlayer token create --server here, "
            "then zlayer join --server TOKEN there. For a server that is lost for good: zlayer node rm NAME --force"
        )
    if workers:
        yield f"{', '.join(workers)} keep running; to reconnect each, type there: zlayer node confirm"
    if servers or workers:
        yield "to restore the volumes of lost machines, remove those nodes, and then type: zlayer restore --all"


def _find_backup(file: str | None, config: Config) -> Path:
    """Return a backup by path, or by name in this machine's folder of backups; by default the newest. Raises
    NotFoundError."""
    if file is not None and Path(file).exists():
        return Path(file).resolve()
    folder = Path(config.backups.folder or Paths.of(config).backups)
    try:
        backups = sorted(folder.glob("*.zlbackup"), key=lambda path: path.stat().st_mtime)
    except OSError:
        backups = []
    path = folder / file if file is not None else backups[-1] if backups else folder / "*.zlbackup"
    if not path.exists():
        raise NotFoundError(
            f"there is no {file or 'backup on this machine'}",
            where=str(folder),
            why=f"there are: {', '.join(backup.name for backup in backups[-5:])}" if backups else "",
            fix="name the file; `zlayer backup create` makes one",
        )
    return path


def _load_keys(path: Path, key_file: str | None, config: Config) -> "Sequence[SealingKey]":
    """Return the keys that may open the backup. Raises TokenInvalidError, NotFoundError, BackupBrokenError."""
    from zlayer.data import is_opened_by
    from zlayer.security.keys import KeyringFile

    if key_file is not None:
        return (_read_recovery_key(key_file),)
    try:
        own_keys = KeyringFile(Paths.of(config).sealing_keys).load().keys
    except SealError:  # a new machine has no keys, and only root may read them
        own_keys = ()
    if not is_opened_by(path, own_keys) and sys.stdin.isatty():
        return (_read_recovery_key(None),)
    return own_keys


def _read_recovery_key(key_file: str | None) -> "SealingKey":
    """Read the recovery key from a file, or ask for it. Raises TokenInvalidError, NotFoundError."""
    from zlayer.data import read_key, read_key_file

    if key_file is None:
        return read_key(click.prompt("Recovery key", hide_input=True, err=True))
    try:
        return read_key_file(sys.stdin.buffer.read() if key_file == "-" else Path(key_file).read_bytes())
    except OSError as exc:
        raise NotFoundError(f"cannot read {key_file}", why=exc.strerror or str(exc)) from exc


def _table(data: list[BackupView]) -> Rows:
    return ("NAME", "AGE", "SIZE", "REVISION", "VERSION", "PROBLEM"), [
        (
            backup.name,
            format_age(backup.made_at),
            format_size(backup.size_bytes),
            str(backup.revision or "-"),
            backup.version or "-",
            backup.problem or "-",
        )
        for backup in data
    ]
