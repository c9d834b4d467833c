"""`zlayer secret`: passwords, keys and tokens that deployment files use by name."""

from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import quote

import click

from zlayer.cli.confirm import confirm
from zlayer.cli.connection import connect
from zlayer.cli.deleted_files import DELETE_FILES, send_guarded
from zlayer.cli.lazy import AliasGroup
from zlayer.cli.output import Rows, format_age, names_of, output_option, print_response, printable
from zlayer.cli.secrets.secret_input import PATH, read_bytes, read_value
from zlayer.cli.secrets.secret_value import Value
from zlayer.model.edge.dns_zones import SECRET_PREFIX as ZONE_PREFIX
from zlayer.model.previews import PREVIEW
from zlayer.model.security.secrets import EVERYONE, SecretRequest, SecretView, describe_preview_readers


@click.group(cls=AliasGroup)
def secret() -> None:
    """Secrets of services. They are stored encrypted, and decrypted only on nodes where a container needs them.

    A deployment file uses one as `$S:NAME` in `env`, or as `secret: NAME` in `files`. For registries use `zlayer login
    --secret`, for certificates `zlayer certificate add`.

    \b
    Examples:
      zlayer secret set db-password --grant shop
      zlayer secret set tls/client-key --from-file client.key --grant shop
      zlayer secret ls
    """


def value_options(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options that say where a value comes from. It is never an argument, which other processes could read."""
    for option in (
        click.option("--raw", is_flag=True, help="Keep every byte, also a newline at the end."),
        click.option("--random", "is_random", is_flag=True, help="Generate a value of 43 random characters."),
        click.option(
            "--from-file", type=click.Path(path_type=Path), help="Read the value from a file; -: from standard input."
        ),
    ):
        function = option(function)
    return function


@secret.command("set", context_settings={"allow_extra_args": True})
@click.argument("name")
@value_options
@click.option(
    "--grant", multiple=True, metavar="DEPLOYMENT", help="Let this deployment use the secret; may be repeated."
)
@DELETE_FILES
@click.pass_context
def set_secret(
    ctx: click.Context, name: str, from_file: Path | None, is_random: bool, raw: bool, grant: tuple[str, ...]
) -> None:
    """Create the secret NAME, or change its value. Services that use it are updated.

    The value is read from the terminal, from standard input or from a file.

    \b
    Examples:
      zlayer secret set db-password --grant shop
      pass show shop/db | zlayer secret set db-password
    """
    _refuse_value(ctx, name)
    _store(name, read_value(name, from_file, is_random=is_random, is_raw=raw), grant)


@secret.command("import")
@click.argument("file", type=click.Path(dir_okay=False, allow_dash=True, path_type=Path))
@click.option("--grant", multiple=True, metavar="DEPLOYMENT", help="Let this deployment use them; may be repeated.")
@DELETE_FILES
def import_secrets(file: Path, grant: tuple[str, ...]) -> None:
    """Store the secrets in FILE, which has lines NAME=VALUE as a `.env` file; -: from standard input.

    Existing secrets get the new values, and names without a value are skipped. Write a value with $ in single quotes.

    \b
    Examples:
      zlayer secret import shop.secrets --grant shop
      sops -d secrets.env | zlayer secret import - --grant shop
    """
    import_file(file, grant)


def import_file(file: Path, grant: tuple[str, ...]) -> None:
    """Store the secrets in a file with lines NAME=VALUE. Raises click.UsageError, ZlayerError."""
    from zlayer.cli.secrets.secret_file import parse_secret_file

    values, notes = parse_secret_file(read_bytes(file), str(file))
    for note in notes:
        click.echo(f"note: {note}", err=True)
    for name, value in values.items():
        _store(name, Value(value), grant)


@secret.command(context_settings={"allow_extra_args": True})
@click.argument("name")
@value_options
@DELETE_FILES
@click.pass_context
def rotate(ctx: click.Context, name: str, from_file: Path | None, is_random: bool, raw: bool) -> None:
    """Change the value of the existing secret NAME, and update the services that use it.

    The old value is kept for roll-backs. A database gets the new value of its generated password; other passwords
    must be changed in the database first. Until its clients are replaced, they cannot open new connections.

    \b
    Examples:
      zlayer secret rotate smtp-password
      zlayer secret rotate shop/db --random

    After a roll-back, the old value is the current one, also for later deploys, unless another deployment runs with the
    new one. The passwords of databases are POSTGRES_PASSWORD, MYSQL_PASSWORD, MYSQL_ROOT_PASSWORD, their MARIADB_
    forms, and MONGO_INITDB_ROOT_PASSWORD. They are checked if the data is in a named volume, a bind mount or the
    image's own volume, also by `zlayer rollout undo`.
    """
    _refuse_value(ctx, name)
    views = connect().get(PATH, list[SecretView])
    if name not in names_of(views):
        used = [view.name for view in views if view.used_by]
        endings = (f"/env/{name}", f".{name}", f"-{name.lower().replace('_', '-')}")  # of `env set` and `ship`
        if meant := [f"`zlayer secret rotate {secret}`" for secret in used if secret.endswith(endings)]:
            raise click.UsageError(f"there is no secret {name}; for the variable of that name: {' or '.join(meant)}")
        raise click.UsageError(f"there is no secret {name}; `zlayer secret set {name}` creates it")
    _store(name, read_value(name, from_file, is_random=is_random, is_raw=raw), ())


@secret.command()
@click.argument("name")
@click.argument("deployments", nargs=-1)
@click.option("--all", "is_all", is_flag=True, help="Every deployment, also future ones.")
@click.option("--revoke", is_flag=True, help="Take the right away instead.")
def grant(name: str, deployments: tuple[str, ...], is_all: bool, revoke: bool) -> None:
    """Let DEPLOYMENTS use the secret NAME.

    \b
    Examples:
      zlayer secret grant db-password shop billing
      zlayer secret grant db-password billing --revoke
    """
    if bool(deployments) == is_all:
        raise click.UsageError("name the deployments, or use --all")
    names = (EVERYONE,) if is_all else deployments
    body = SecretRequest(revoke=names) if revoke else SecretRequest(grant=names)
    view = connect().send("PUT", _path(name), body, SecretView)
    click.echo(f"{view.name}: for {_format_users(view.may_use)}")
    if not revoke:
        _warn_of_previews(view)


@secret.command("ls")
@output_option
def list_secrets(output: str) -> None:
    """List secrets, the deployments that may use them, and those that do. Values are never shown.

    \b
    Example:
      zlayer secret ls -o json
    """
    print_response(connect().raw("GET", PATH), output, list[SecretView], _table, names_of)


@secret.command("rm")
@click.argument("name")
@click.option("-y", "--yes", is_flag=True, envvar="ZLAYER_AUTO_CONFIRM", help="Do not ask.")
def remove(name: str, yes: bool) -> None:
    """Delete the secret NAME with its old values. Refused while a service uses it.

    \b
    Example:
      zlayer secret rm db-password
    """
    if name.startswith(ZONE_PREFIX):
        from zlayer.cli.secrets.dns import describe_dependents  # slow to import

        domain = name.removeprefix(ZONE_PREFIX)
        for line in (f"this removes the DNS zone {domain}", *describe_dependents(connect(), domain)):
            click.echo(line, err=True)
    confirm(f"Delete the secret {name!r} and its old values?", yes=yes)
    connect().raw("DELETE", _path(name))
    click.echo(f"{name} removed")


def _refuse_value(ctx: click.Context, name: str) -> None:
    """Refuse a value on the command line, without repeating it in the message."""
    if ctx.args or "=" in name:
        raise click.UsageError(
            "other processes can read a value on the command line, and it stays in the shell's history: leave it out "
            "and type it when asked, or pipe it in. If the value is in use already, change it."
        )


def _warn_of_previews(view: SecretView) -> None:
    """Warn if both a deployment and its previews may use the secret."""
    for user in view.may_use:
        base = user.removesuffix(f"-{PREVIEW}")
        if base != user and (base in view.may_use or EVERYONE in view.may_use):
            undo = f"zlayer secret grant {view.name} {user} --revoke"
            click.echo(f"warning: {describe_preview_readers(view.name)}, which {base} has, too. Undo: {undo}", err=True)


def _store(name: str, value: Value, grant: tuple[str, ...]) -> None:
    body = SecretRequest(text=value.text, data=value.data, grant=grant)
    view = send_guarded(_path(name), lambda to: connect().send("PUT", to, body, SecretView))
    text = f"{view.name}: version {view.version}, for {_format_users(view.may_use)}"
    if not view.is_changed:
        text += "; it has this value already"
    elif view.used_by:
        text += f"; being rolled out to {', '.join(view.used_by)}: zlayer status"
    elif not view.may_use:
        text += f": zlayer secret grant {view.name} DEPLOYMENT"
    click.echo(text)
    _warn_of_previews(view)
    for warning in view.warnings:
        click.echo(f"warning: {printable(warning)}", err=True)
    for database in view.interrupted:
        click.echo(f"note: until the rollout has ended, new connections to the database {database} may fail", err=True)
    for database in view.locked_out:
        advice = f"zlayer down {database.partition('/')[0]}, then ship it again"
        click.echo(f"warning: the preview's database {database} keeps the former password. Try: {advice}", err=True)


def _format_users(may_use: tuple[str, ...]) -> str:
    return "every deployment" if EVERYONE in may_use else ", ".join(may_use) or "no deployment yet"


def _format_purpose(secret: SecretView) -> str:
    if secret.name.startswith(ZONE_PREFIX) and not secret.may_use:
        return f"DNS zone {secret.name.removeprefix(ZONE_PREFIX)}"
    return _format_users(secret.may_use)


def _table(data: list[SecretView]) -> Rows:
    return ("NAME", "VERSION", "CHANGED", "FOR", "USED BY"), [
        (
            secret.name,
            f"{secret.version} (lost)" if secret.is_lost else str(secret.version),
            format_age(secret.changed_at),
            _format_purpose(secret),
            ", ".join(secret.used_by) or "-",
        )
        for secret in data
    ]


def _path(name: str) -> str:
    return f"{PATH}/{quote(name)}"
