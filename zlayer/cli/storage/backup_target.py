"""`zlayer backup target`: where backups of databases and volumes are stored."""

import shlex
import sys
from urllib.parse import quote

import click

from zlayer.cli.confirm import confirm, is_ci, is_script
from zlayer.cli.connection import connect
from zlayer.cli.lazy import AliasGroup
from zlayer.cli.output import Rows, format_age, names_of, output_option, print_response
from zlayer.cli.storage.recovery_key import print_key
from zlayer.model.api import NodeView
from zlayer.model.storage.data import CREDENTIALS, BackupTarget, TargetRequest, scheme_of
from zlayer.model.storage.data_summary import DataSummary

PATH = "/api/v1/backup-targets"
TEST_TIMEOUT_S = 600.0  # more than the node waits for a target that does not answer
MAX_BYTES = 1 << 16


@click.group(cls=AliasGroup)
def target() -> None:
    """Places for backups of databases and volumes. Use one that survives the loss of your servers.

    \b
    Examples:
      zlayer backup target add offsite s3:https://s3.example.com/acme-backups
      zlayer backup target ls
    """


@target.command()
@click.argument("name")
@click.argument("address", required=False)
@click.option(
    "--all/--no-all",
    "has_all",
    default=None,
    help="Back up each night every service with a volume or bind mount whose file names no targets.",
)
@click.option(
    "--images/--no-images",
    "has_images",
    default=None,
    help="Keep the pushed and shipped images that services need there. [yes for a new target]",
)
def add(name: str, address: str | None, has_all: bool | None, has_images: bool | None) -> None:
    """Store a target after a test: a file is written, read and removed there. The same NAME changes it.

    ADDRESS is one of restic's: s3:https://HOST/BUCKET, b2:BUCKET, azure:CONTAINER, sftp:USER@HOST:/FOLDER,
    rest:https://HOST/, rclone:REMOTE:FOLDER, or a /FOLDER that all nodes share. You are asked for the credentials; in a
    script, write each on its own line of standard input. They are stored encrypted. SFTP and rclone use the settings of
    root on each node. Without ADDRESS, only the options of an existing target change.

    At a terminal, this also prints the recovery key, unless somebody has it already. A script gets it by `zlayer backup
    key`; until then, no backup counts as good.

    \b
    Examples:
      zlayer backup target add offsite s3:https://s3.example.com/acme-backups --all
      printf '%s\\n' "$KEY_ID" "$SECRET_KEY" | zlayer backup target add offsite s3:https://s3.example.com/acme-backups
      zlayer backup target add offsite --images
    """
    if address is None and has_all is None and has_images is None:
        raise click.UsageError("Missing argument 'ADDRESS'.")
    credentials = read_credentials(address) if address is not None else {}
    request = TargetRequest(address=address or "", credentials=credentials, has_all=has_all, has_images=has_images)
    client = connect()
    added = client.send("PUT", f"{PATH}/{quote(name, safe='')}", request, BackupTarget, timeout_s=TEST_TIMEOUT_S)
    click.echo(f"{added.name}: wrote, read and removed a test file in {added.took_s:.1f} s")
    if has_images:
        click.echo("Pushed and shipped images that services need are copied now, and after each deploy")
    if added.has_all:
        click.echo("All services with data in volumes are backed up each night, the first time now: zlayer status")
    else:
        _print_coverage(client.get("/api/v1/data-backups", DataSummary))
    if client.get("/api/v1/node", NodeView).is_backup_key_known:
        return
    if is_script() or is_ci():
        click.echo("No backup counts as good until you save the recovery key: zlayer backup key", err=True)
    else:
        click.echo("If this server is lost, only the recovery key opens the backups.", err=True)
        print_key(client)


def _print_coverage(summary: DataSummary) -> None:
    """Print which backups the new target starts, and which services it does not get."""
    if summary.total - len(summary.unprotected) > summary.good:
        click.echo("Services with `backup` that have no recent one are backed up now: zlayer status")
    if summary.unprotected:
        click.echo(
            f"In no backup yet: {', '.join(summary.unprotected)}. Write `backup: {{}}` in the deployment file, or "
            "repeat this with --all",
            err=True,
        )


@target.command("ls")
@output_option
def list_targets(output: str) -> None:
    """List the targets. The first one is the default. Credentials are never shown.

    \b
    Example:
      zlayer backup target ls
    """
    print_response(connect().raw("GET", PATH), output, list[BackupTarget], _table, names_of)


@target.command("rm")
@click.argument("name")
@click.option("-y", "--yes", is_flag=True, envvar="ZLAYER_AUTO_CONFIRM", help="Do not ask.")
def remove(name: str, yes: bool) -> None:
    """Forget a target and its credentials. The backups there are not deleted.

    \b
    Example:
      zlayer backup target rm offsite
    """
    client = connect()
    for listed in client.get(PATH, list[BackupTarget]):
        if listed.name == name and listed.only_backups:
            click.echo(f"warning: only {name} has backups of {', '.join(listed.only_backups)}", err=True)
            click.echo(
                f"  to restore them later: zlayer backup target add {name} {shlex.quote(listed.address)}", err=True
            )
    confirm(f"Forget the target {name}? Its backups stay there, but no new ones are made.", yes=yes)
    client.raw("DELETE", f"{PATH}/{quote(name, safe='')}")
    click.echo(f"{name} removed")


def read_credentials(address: str, *, is_key_piped: bool = False) -> dict[str, str]:
    """Ask for the credentials that the address needs, or read them from standard input. `is_key_piped`: that has the
    recovery key. Raises InvalidError, UsageError."""
    fields = CREDENTIALS[scheme_of(address)]
    if not fields:
        return {}
    if is_key_piped:
        raise click.UsageError(
            "standard input cannot have both the recovery key and credentials: put the key in a file"
        )
    if sys.stdin is not None and sys.stdin.isatty():
        return {
            variable: click.prompt(question, hide_input=number > 0, err=True)
            for number, (variable, question) in enumerate(fields)
        }
    text = sys.stdin.buffer.read(MAX_BYTES).decode(errors="replace") if sys.stdin is not None else ""
    values = [line.strip() for line in text.lstrip("\ufeff").splitlines() if line.strip()]
    if not values and address.startswith("rest:"):
        return {}  # a REST server may need no login
    if len(values) != len(fields):
        questions = " and ".join(question.lower() for _, question in fields)
        raise click.UsageError(
            f"write {questions} to standard input, each on its own line; found {len(values)} of them"
        )
    return {variable: value for (variable, _), value in zip(fields, values, strict=True)}


def _table(data: list[BackupTarget]) -> Rows:
    return ("NAME", "ADDRESS", "AGE", "ALL", "IMAGES"), [
        (
            entry.name,
            entry.address,
            format_age(entry.added_at),
            *("yes" if has else "-" for has in (entry.has_all, entry.has_images)),
        )
        for entry in data
    ]
