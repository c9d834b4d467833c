"""`zlayer access`: tokens and API keys for the API over TCP, and the log of changes."""

import sys
import time
from collections.abc import Sequence

import click

from zlayer.cli.connection import connect, node_option
from zlayer.cli.families import see_also
from zlayer.cli.output import Rows, format_age, format_local_time, output_option, print_response
from zlayer.cli.parameters import DURATION
from zlayer.cli.remote.revocation import Credentials
from zlayer.cli.remote.trust import trust
from zlayer.model.security.access import (
    AccessToken,
    AccessTokenRequest,
    AccessTokenView,
    ApiKeyRequest,
    ApiKeyView,
    NewApiKey,
    RotateRequest,
    SigningKeyView,
    WriteEntry,
)

PATH = "/api/v1/access"
ROLES = click.Choice(["admin", "operator", "deployer", "reader"])
_OBJECTS = ("url", "host", "to", "provider", "secret", "key", "token", "rule", "grant", "target", "node", "reference")

role_option = click.option(
    "--role",
    type=ROLES,
    default="admin",
    show_default=True,
    help="The rights. Each role includes those of the next ones.",
)
deployment_option = click.option(
    "--deployment", "deployments", multiple=True, metavar="NAME", help="Allow only this deployment; may be repeated."
)


@click.group()
def access() -> None:
    """Tokens and API keys for the API over TCP (`zlayer serve --api-listen`).

    Roles: a reader can see everything except secrets. A deployer can also deploy. An operator can also scale, restart
    and stop services, and run commands in containers. An admin can do everything.

    \b
    Examples:
      zlayer access token create
      zlayer access key create ci --role deployer --deployment shop
      zlayer access trust add github acme/shop --deployment shop
      zlayer access revoke 5f0c21d8a9b3e417
    """


access.add_command(trust)


@access.group(epilog=see_also("access token"))
def token() -> None:
    """Tokens for people. Each expires.

    \b
    Example:
      zlayer access token create --role reader
    """


@token.command("create")
@role_option
@deployment_option
@click.option("--ttl", type=DURATION, default="24h", show_default=True, help="How long the token is valid.")
@click.option("--name", default="", help="The owner's name. [yours]")
def create_token(role: str, deployments: tuple[str, ...], ttl: float, name: str) -> None:
    """Create a token. Only the token goes to standard output, and it is never shown again.

    If you use an API key or have signed in, the token ends with your key or your grant.

    \b
    Examples:
      zlayer access token create
      zlayer access token create --role deployer --deployment shop --ttl 1h
      export ZLAYER_TOKEN=$(zlayer access token create --role reader)
    """
    request = AccessTokenRequest(role=role, deployments=deployments, ttl_s=ttl, name=name)  # type: ignore[arg-type]
    token = connect().send("POST", f"{PATH}/tokens", request, AccessToken)
    until = format_local_time(token.expires_at)
    click.echo(
        f"For {token.name}: {describe_rights(token.roles, token.deployments)}, until {until}. Its id: {token.id}",
        err=True,
    )
    if token.is_shortened:
        click.echo(
            "warning: the token ends before its --ttl, because your key expires then. For a program, create a key: "
            "zlayer access key create NAME",
            err=True,
        )
    click.echo(token.token)


@token.command("ls")
@output_option
def list_tokens(output: str) -> None:
    """List the valid tokens of `zlayer access token create`. Those from before zlayer 0.5.0 have no record.

    \b
    Example:
      zlayer access token ls
    """
    raw = connect().raw("GET", f"{PATH}/tokens")
    print_response(raw, output, list[AccessTokenView], _token_table, lambda views: [view.id for view in views])


@access.group(epilog=see_also("access key"))
def key() -> None:
    """API keys for programs. Each is valid until it is removed or expires.

    \b
    Examples:
      zlayer access key create ci --role deployer
      zlayer access key ls
    """


@key.command("create")
@click.argument("name")
@click.option("--role", type=ROLES, default="reader", show_default=True, help="The rights of the key.")
@deployment_option
@click.option("--ttl", type=DURATION, help="How long the key is valid. [until it is removed]")
def create_key(name: str, role: str, deployments: tuple[str, ...], ttl: float | None) -> None:
    """Create an API key. Only the key goes to standard output, and it is never shown again.

    \b
    Example:
      zlayer access key create ci --role deployer --deployment shop
    """
    request = ApiKeyRequest(name=name, role=role, deployments=deployments, ttl_s=ttl or 0.0)  # type: ignore[arg-type]
    created = connect().send("POST", f"{PATH}/keys", request, NewApiKey)
    click.echo(
        f"For {name}: {describe_rights(created.view.roles, created.view.deployments)}. Its id: {created.view.id}",
        err=True,
    )
    click.echo(created.key)


@key.command("ls")
@output_option
def list_keys(output: str) -> None:
    """List the API keys.

    \b
    Example:
      zlayer access key ls
    """
    print_response(
        connect().raw("GET", f"{PATH}/keys"), output, list[ApiKeyView], _table, lambda keys: [key.id for key in keys]
    )


@key.command("rm")
@click.argument("keys", metavar="ID...", nargs=-1, required=True)
def remove_key(keys: tuple[str, ...]) -> None:
    """Revoke API keys by ID or name, and every token that was created with them.

    \b
    Examples:
      zlayer access key rm ci
      zlayer access key rm 9d41e07b66c2a3f8
    """
    credentials = Credentials(connect())
    for text in keys:
        credentials.revoke(text, is_key=True)


@access.command()
@click.argument("text", metavar="TOKEN")
def revoke(text: str) -> None:
    """Revoke a token or an API key. Give its ID, or `-` and its text on standard input.

    \b
    Examples:
      zlayer access revoke 5f0c21d8a9b3e417
      zlayer access revoke - < token.txt
    """
    if text == "-":
        text = sys.stdin.read(1 << 16)  # no token is longer
    Credentials(connect()).revoke(text.strip(), is_key=False)


@access.command(epilog=see_also("access rotate"))
@click.option("--algorithm", type=click.Choice(["EdDSA", "HS256"]), default="EdDSA", show_default=True)
@click.option("--revoke-all", is_flag=True, help="Also revoke every existing token.")
def rotate(algorithm: str, revoke_all: bool) -> None:
    """Sign new tokens with a new key. Existing tokens stay valid. API keys are not affected.

    \b
    Examples:
      zlayer access rotate
      zlayer access rotate --revoke-all
    """
    request = RotateRequest(algorithm=algorithm, is_forced=revoke_all)  # type: ignore[arg-type]
    key = connect().send("POST", f"{PATH}/rotate", request, SigningKeyView)
    click.echo(f"new tokens are signed by {key.id} ({key.algorithm}); older keys: {key.older}")


@access.command("log")
@click.option(
    "-n",
    "--limit",
    type=click.IntRange(1, 10_000),
    default=50,
    show_default=True,
    help="How many of the newest entries.",
)
@output_option
@node_option
def show_log(limit: int, output: str) -> None:
    """Show who changed what through this node's API, what was refused, and who signed in at its public endpoints. Each
    server has its own log.

    \b
    Examples:
      zlayer access log -n 10
      zlayer access log --node server-2
    """
    raw = connect().raw("GET", f"{PATH}/log", query={"limit": limit})
    print_response(raw, output, list[WriteEntry], _log_table, _request_ids)


def _request_ids(entries: list[WriteEntry]) -> list[str]:
    return [entry.request_id for entry in entries if entry.request_id]  # sign-ins at endpoints have none


def _log_table(data: list[WriteEntry]) -> Rows:
    return ("TIME", "USER", "FROM", "STATUS", "ACTION", "OBJECT"), [
        (
            time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(entry.at)),
            entry.caller or "-",
            entry.origin,
            str(entry.status or "cut"),
            entry.action,
            "/".join(filter(None, (entry.deployment, entry.details.get("service", ""))))
            or next(filter(None, map(entry.details.get, _OBJECTS)), "-"),
        )
        for entry in data
    ]


def describe_rights(roles: tuple[str, ...], deployments: tuple[str, ...]) -> str:
    return f"{', '.join(roles)} of {', '.join(deployments) or 'everything'}"


def _token_table(data: list[AccessTokenView]) -> Rows:
    header, rows = _table(data)
    bases = (view.ends_with for view in data)
    ends = (f"key {basis.key}" if basis.key else f"grant of {basis.person}" if basis.person else "-" for basis in bases)
    return (*header, "ENDS WITH"), [(*row, end) for row, end in zip(rows, ends, strict=True)]


def _table(data: Sequence[ApiKeyView | AccessTokenView]) -> Rows:
    return ("ID", "NAME", "ROLE", "DEPLOYMENTS", "AGE", "BY", "EXPIRES"), [
        (
            key.id,
            key.name,
            ", ".join(key.roles) + ("+previews" if isinstance(key, ApiKeyView) and key.previews else ""),
            ", ".join(key.deployments) or "all",
            format_age(key.made_at),
            key.by or "-",
            format_local_time(key.expires_at) if key.expires_at else "never",
        )
        for key in data
    ]
