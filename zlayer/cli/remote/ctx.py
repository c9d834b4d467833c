"""`zlayer ctx`: adds, lists and selects the remote nodes of this user's command line."""

import os
import sys
import time
from contextlib import suppress
from http import HTTPStatus

import click
import msgspec

from zlayer.cli.connection import connect, read_contexts
from zlayer.cli.families import see_also
from zlayer.cli.lazy import AliasGroup
from zlayer.cli.output import Rows, format_local_time, names_of, output_option, print_response
from zlayer.cli.parameters import DURATION
from zlayer.cli.public_address import api_places_from_here
from zlayer.cli.remote.access import deployment_option, describe_rights, role_option
from zlayer.client.address import read_authority, split_urls, transport_to
from zlayer.client.api_client import ApiClient, ApiError
from zlayer.client.contexts import LOCAL, Context, Contexts, check_name, edit_contexts
from zlayer.client.invitation import Invitation, fetch_authority, is_invitation, read_invitation, write_invitation
from zlayer.client.transport import api_url, parse_api_url
from zlayer.errors import ZlayerError
from zlayer.model.api import NodeView
from zlayer.model.security.access import ApiKeyRequest, ApiPlace, NewInvitation, PrincipalView
from zlayer.model.security.sign_in import SignInOption

MAX_INVITATION_BYTES = 1 << 16
SIGN_OUT_TIMEOUT_S = 3.0


provider_option = click.option(
    "--provider", default="", metavar="NAME", help="With whom to sign in. [needed if there are several]"
)


class _ContextView(msgspec.Struct, frozen=True, kw_only=True):
    """A context without its token."""

    name: str
    hosts: tuple[str, ...] = ()
    expires_at: float | None = None
    is_used: bool


@click.group(cls=AliasGroup)
def ctx() -> None:
    """Remote nodes: after you add one, all commands use it.

    `--context NAME` or ZLAYER_CONTEXT select another context for a single command; `local` is this machine's own node.

    \b
    Examples:
      zlayer ctx invite                             on the node: prints what to type on the laptop
      zlayer ctx add lab ssh://root@lab.example     with ssh access, no invitation is needed
      zlayer ctx ls
      zlayer ctx use local
    """


@ctx.command()
@click.argument("name")
@click.argument("source", metavar="INVITATION|URL", nargs=-1, required=True)
@click.option(
    "--ca", metavar="FILE", envvar="ZLAYER_CA", help="The cluster's CA, for https://: `zlayer certificate ca`."
)
@click.option(
    "--use/--no-use", "is_used", default=True, show_default=True, help="Use this context for all commands from now on."
)
@provider_option
def add(name: str, source: tuple[str, ...], ca: str | None, is_used: bool, provider: str) -> None:
    """Add a node or cluster as NAME, or replace it. The node must answer.

    INVITATION is what `zlayer ctx invite` prints on the node; `-` reads it from standard input. URL is
    ssh://[USER@]HOST if you may log in there, or https://ADDRESS[:PORT] with --ca and a token in ZLAYER_TOKEN.
    Without a token you sign in through a browser, if the cluster has a provider for that (`zlayer sign-in`).
    With the URLs of several servers of one cluster, commands use one that answers.

    \b
    Examples:
      zlayer ctx add prod zlc13Qp8b…
      zlayer ctx add lab ssh://root@lab.example
      zlayer ctx add prod ssh://root@web-1 ssh://root@web-2 ssh://root@web-3
      zlayer ctx add ci https://192.0.2.10 --ca ca.pem
    """
    check_name(name)
    text = " ".join(source)
    if text == "-":  # ignore what editors add: byte order marks, and the NULs of UTF-16
        text = sys.stdin.buffer.read(MAX_INVITATION_BYTES).decode("ascii", errors="ignore")
    context = _parse_source(text, ca or "")
    if _must_sign_in(context):
        context = _sign_in(context, provider)
    _save(name, context, is_used=is_used)
    _print_end(None if context.is_signed_in else context.expires_at)


def _print_end(expires_at: float | None) -> None:
    if expires_at:
        click.echo(f"The key ends at {format_local_time(expires_at)}; `zlayer ctx invite --ttl` sets that.", err=True)


@ctx.command("sign-in", epilog=see_also("ctx sign-in"))
@click.argument("name", required=False)
@provider_option
def sign_in_again(name: str | None, provider: str) -> None:
    """Sign in again through a browser, to the context NAME or to the one in use.

    \b
    Example:
      zlayer ctx sign-in prod
    """
    contexts = read_contexts()
    name = name or contexts.current
    if name == LOCAL or not (context := contexts.get(name)).hosts[0].startswith("https://"):
        raise click.UsageError(f"{name} needs no sign-in")
    _save(name, _sign_in(context, provider), is_used=contexts.current == name)


@ctx.command()
@click.argument("name", required=False)
@role_option
@deployment_option
@click.option(
    "--ttl",
    type=DURATION,
    default="90d",
    show_default=True,
    help="How long the invitation's key is valid; 0s: until it is removed.",
)
@click.option("--sign-in", "is_open", is_flag=True, help="Without a key: people sign in, see `zlayer sign-in`.")
@click.option("--previews", is_flag=True, help="The key only reads its deployments, but deploys their previews.")
@click.option("--name", "owner", default="", help="The person who gets the key, for lists and logs. [ctx NAME]")
def invite(
    name: str | None, role: str, deployments: tuple[str, ...], ttl: float, is_open: bool, previews: bool, owner: str
) -> None:
    """Print a command that gives another machine access to this node. It is shown only once.

    NAME is the name of the new context. Only the command goes to standard output. It contains an API key, which `zlayer
    access key rm` revokes. With --sign-in it contains no secret, and everyone may have it.

    \b
    Examples:
      zlayer ctx invite
      zlayer ctx invite prod --name ada --role deployer --deployment shop --ttl 30d
      zlayer ctx invite prod --sign-in
      zlayer ctx invite agent --deployment shop --previews
    """
    has_role = click.get_current_context().get_parameter_source("role") != click.core.ParameterSource.DEFAULT
    if previews and (is_open or has_role or not deployments):
        raise click.UsageError("--previews needs --deployment, and takes neither --role nor --sign-in")
    if owner and is_open:
        raise click.UsageError("--name names a key, and --sign-in creates none")
    client = connect()
    context_name = name or client.get("/api/v1/node", NodeView).node.partition(".")[0]
    check_name(context_name)
    if is_open:
        place = client.get("/api/v1/access/invitations", ApiPlace)
        places = api_places_from_here(place.places, client.transport.where)
        invitation = Invitation(hosts=places, ca_fingerprint=place.ca_fingerprint, token="")
        if not client.get("/auth/sign-in", list[SignInOption]):
            click.echo("Nobody can sign in yet. First: zlayer sign-in add", err=True)
        click.echo(f"Type this on each laptop, which must reach {' or '.join(places)}.", err=True)
        click.echo(f"zlayer ctx add {context_name} {write_invitation(invitation)}")
        return
    request = ApiKeyRequest(name=owner or f"ctx {context_name}", role=role, deployments=deployments, ttl_s=ttl)  # type: ignore[arg-type]
    if previews:
        request = msgspec.structs.replace(request, role="reader", previews=True)
    created = client.send("POST", "/api/v1/access/invitations", request, NewInvitation)
    view = created.key.view
    places = api_places_from_here(created.places, client.transport.where)
    invitation = Invitation(
        hosts=places,
        ca_fingerprint=created.ca_fingerprint,
        token=created.key.key,
        expires_at=view.expires_at or None,
    )
    click.echo(f"Type this on the laptop, which must reach {' or '.join(places)}. Its key: {view.id}", err=True)
    click.echo(f"For {view.name}: {describe_rights(view.roles, view.deployments)}.", err=True)
    _print_end(view.expires_at)
    click.echo(f"zlayer ctx add {context_name} {write_invitation(invitation)}")


@ctx.command("ls")
@output_option
def list_contexts(output: str) -> None:
    """List all contexts. `*` marks the one in use.

    \b
    Example:
      zlayer ctx ls
    """
    contexts = read_contexts()
    views = [_ContextView(name=LOCAL, is_used=contexts.current == LOCAL)]
    for name in contexts.names:
        context = contexts.get(name)
        views.append(
            _ContextView(
                name=name,
                hosts=tuple(context.hosts),
                expires_at=None if context.refresh_token else context.expires_at,  # it is renewed
                is_used=contexts.current == name,
            )
        )
    print_response(msgspec.json.encode(views), output, list[_ContextView], _table, names_of)


@ctx.command()
@click.argument("name")
def use(name: str) -> None:
    """Use the context NAME for all commands from now on.

    \b
    Examples:
      zlayer ctx use lab
      zlayer ctx use local
    """
    with edit_contexts() as contexts:
        contexts.use(name)
    click.echo(f"in use: {name}")


@ctx.command("rm")
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
def remove(names: tuple[str, ...]) -> None:
    """Remove contexts. Their keys stay valid: to revoke them, type `zlayer access key rm` on the node.

    If you signed in to a context, that session ends; so does a login by ssh.

    \b
    Example:
      zlayer ctx rm lab
    """
    for name in names:
        _sign_out(read_contexts(), name)
    with edit_contexts() as contexts:
        current_before = contexts.current
        for name in names:
            contexts.remove(name)
        current = contexts.current
    click.echo(f"removed: {', '.join(names)}")
    if current != current_before:
        click.echo(f"in use: {current}, this machine's own node", err=True)


def _parse_source(source: str, ca: str) -> Context:
    """Return the context for an invitation or URL. Raises ConfigError, TokenInvalidError, UntrustedError."""
    if is_invitation(source):
        invitation = read_invitation(source, time.time())
        hosts = tuple(api_url(*parse_api_url(host)) for host in invitation.hosts)
        return Context(
            hosts=hosts, ca=fetch_authority(invitation), token=invitation.token, expires_at=invitation.expires_at
        )
    if source.partition("://")[0] in ("ssh", "unix"):
        return Context(hosts=split_urls(source))
    hosts = tuple(api_url(*parse_api_url(url)) for url in split_urls(source))
    return Context(hosts=hosts, ca=read_authority(ca), token=os.environ.get("ZLAYER_TOKEN", ""))


def _must_sign_in(context: Context) -> bool:
    """Return whether the node requires a token that the context lacks, and lets people sign in."""
    if context.token or not context.hosts[0].startswith("https://"):
        return False
    client = ApiClient(transport_to(context.hosts, context.ca, ""))
    try:
        client.raw("GET", "/api/v1/auth/verify")
    except ApiError as exc:
        with suppress(ApiError):  # an older release has no such route
            return exc.status == HTTPStatus.UNAUTHORIZED and bool(client.get("/auth/sign-in", list[SignInOption]))
    finally:
        client.close()
    return False


def _sign_in(context: Context, provider: str) -> Context:
    """Return the context with the token of a person who signs in now. Raises ApiError, UnreachableError."""
    from zlayer.cli.remote.browser_sign_in import choose_provider, sign_in  # slow to import
    from zlayer.client.signed_in import signed_in

    client = ApiClient(transport_to(context.hosts, context.ca, ""))
    try:
        provider = choose_provider(client, provider, context.provider)
        return signed_in(msgspec.structs.replace(context, provider=provider), sign_in(client, provider))
    finally:
        client.close()


def _sign_out(contexts: Contexts, name: str) -> None:
    """End the context's logins by ssh, or the session of a person who signed in, if the node answers soon."""
    if name not in contexts.names:
        return
    _end_ssh_logins(contexts.get(name))
    if not contexts.get(name).is_signed_in:
        return
    client = ApiClient(transport_to(contexts.get(name).hosts, contexts.get(name).ca, contexts.get(name).token))
    with suppress(ZlayerError):  # the session ends by itself
        client.raw("POST", "/auth/sign-out", timeout_s=SIGN_OUT_TIMEOUT_S)
    client.close()


def _end_ssh_logins(context: Context) -> None:
    from zlayer.client.ssh_transport import end_logins  # slow to import

    for url in context.hosts:
        end_logins(url)


def _save(name: str, context: Context, *, is_used: bool) -> None:
    """Add the context to the user's file, if the node accepts its credentials."""
    _end_ssh_logins(context)  # an earlier login would not show that the key still works
    client = ApiClient(transport_to(context.hosts, context.ca, context.token))
    try:
        rights = _describe_rights(client)
    finally:
        client.close()
    with edit_contexts() as contexts:
        contexts.put(name, context)
        if is_used:
            contexts.use(name)
    click.echo(f"{name}: {rights}")
    if is_used:
        click.echo(f"in use: {name}; to use this machine's own node again: zlayer ctx use {LOCAL}", err=True)


def _describe_rights(client: ApiClient) -> str:
    """Return the user's name and roles on the node, for the user. Raises ApiError, UnreachableError."""
    try:
        principal = client.get("/api/v1/auth/verify", PrincipalView)
    except ApiError as exc:
        if exc.status != HTTPStatus.NOT_FOUND:
            raise
        return "it answers"  # a server of an older release does not report the token's role
    scope = f" of {', '.join(principal.deployments)}" if principal.deployments else ""
    return f"you are {principal.name} there ({', '.join(principal.roles)}{scope})"


def _table(data: list[_ContextView]) -> Rows:
    return ("", "NAME", "WHERE", "TOKEN UNTIL"), [
        (
            "*" * context.is_used,
            context.name,
            ", ".join(context.hosts) or "this machine",
            format_local_time(context.expires_at),
        )
        for context in data
    ]
