"""`zlayer sign-in`: identity providers with which people sign in, and the roles of these people."""

import ipaddress
from pathlib import Path
from urllib.parse import quote, urlsplit

import click
import msgspec

from zlayer.cli.confirm import confirm
from zlayer.cli.connection import connect
from zlayer.cli.families import see_also
from zlayer.cli.lazy import AliasGroup
from zlayer.cli.output import Rows, format_age, format_table, output_option, print_for_programs
from zlayer.cli.remote.access import ROLES, deployment_option
from zlayer.cli.secrets.secret_input import read_value
from zlayer.model.security.sign_in import GrantRequest, GrantView, ProviderRequest, ProviderView

_PROVIDERS = "/api/v1/access/providers"
_GRANTS = "/api/v1/access/grants"
_WHERE = {
    "google": "at console.cloud.google.com, for an OAuth client of a web application",
    "github": "at github.com/settings/developers, for an OAuth app",
}


class _Overview(msgspec.Struct, frozen=True):
    """The output of `zlayer sign-in ls -o json`."""

    providers: list[ProviderView]
    grants: list[GrantView]


@click.group("sign-in", cls=AliasGroup, epilog=see_also("sign-in"))
def sign_in() -> None:
    """People sign in to the dashboard and the command line with Google, GitHub, Keycloak, Authelia or another provider
    of OpenID Connect.

    \b
    Examples:
      zlayer sign-in add google --client-id 123.apps.googleusercontent.com --host zlayer.example.com
      zlayer sign-in grant @example.com --role reader
      zlayer sign-in grant ada@example.com --role operator --deployment shop
      zlayer sign-in ls
    """


@sign_in.command()
@click.argument("name")
@click.option("--client-id", required=True, metavar="ID", help="From the provider, where you register zlayer.")
@click.option("--issuer", default="", metavar="URL", help="The provider. [known for google and github]")
@click.option(
    "--host", default="", metavar="NAME[:PORT]", help="Where browsers reach the API. [its first address, port 3669]"
)
@click.option("--secret-file", type=click.Path(path_type=Path), help="Read the client secret from a file.")
@click.option("--no-secret", is_flag=True, help="The provider gave no client secret.")
@click.option(
    "--issuer-ca",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="The CA of the provider in PEM, if the nodes do not trust it.",
)
@click.option(
    "--trust-emails",
    is_flag=True,
    help="Accept addresses that the provider does not call verified. Only if people cannot choose their address there.",
)
def add(
    name: str,
    client_id: str,
    issuer: str,
    host: str,
    secret_file: Path | None,
    no_secret: bool,
    issuer_ca: Path | None,
    trust_emails: bool,
) -> None:
    """Let people sign in with the provider NAME, or change its settings.

    They also need a role: `zlayer sign-in grant`.
    The client secret is read from the terminal, from standard input or from a file, and stored encrypted.

    \b
    Examples:
      zlayer sign-in add google --client-id 123.apps.googleusercontent.com --host zlayer.example.com
      zlayer sign-in add keycloak --client-id zlayer --issuer https://sso.example.com/realms/acme < secret.txt

    zlayer requests the scopes openid, email and groups, or profile if the provider has no groups; the command line also
    offline_access. If the provider refuses these, zlayer tries without offline_access, then without groups. A name of
    --host stays until you give another. With an address instead of a name, browsers warn until they trust the cluster's
    CA.
    """
    if no_secret and secret_file is not None:
        raise click.UsageError("--no-secret and --secret-file exclude each other")
    secret = "" if no_secret else read_value("the client secret", secret_file, is_random=False, is_raw=False).text
    if secret is None:
        raise click.UsageError("this is no client secret: it is not text")
    request = ProviderRequest(
        client_id=client_id,
        client_secret=secret,
        issuer=issuer,
        issuer_ca=issuer_ca.read_text(errors="replace") if issuer_ca else "",
        host=host,
        trusts_emails=trust_emails,
    )
    provider = connect().send("PUT", f"{_PROVIDERS}/{quote(name, safe='')}", request, ProviderView)
    click.echo(f"Register this redirect URI {_WHERE.get(name, f'with {name}')}:", err=True)
    click.echo(provider.redirect_uri)
    if name == "google" and _is_address(provider.redirect_uri):
        click.echo("Google accepts only host names: add --host NAME", err=True)
    if not any(grant.provider == name for grant in connect().get(_GRANTS, list[GrantView])):
        click.echo("Nobody may sign in yet. Next: zlayer sign-in grant ADDRESS --role reader", err=True)


@sign_in.command()
@click.argument("who", metavar="ADDRESS|@DOMAIN|group:NAME")
@click.option("--role", type=ROLES, default="reader", show_default=True, help="The rights, as those of tokens.")
@deployment_option
@click.option("--provider", default="", metavar="NAME", help="Who confirms the address. [needed if there are several]")
@click.option("--revoke", is_flag=True, help="Take the role away instead, which ends the sessions that use it.")
def grant(who: str, role: str, deployments: tuple[str, ...], provider: str, revoke: bool) -> None:
    """Give a role to people who sign in, in place of an earlier one.

    A role for an address counts before those for groups, and these before that for the domain. Groups come from the
    claim `groups`; those of GitHub are organizations, and teams as ORGANIZATION/TEAM.

    \b
    Examples:
      zlayer sign-in grant @example.com
      zlayer sign-in grant group:ops --role admin
      zlayer sign-in grant ada@example.com --revoke

    * is no wildcard, and @example.com does not cover subdomains. Repeating a grant ends all sessions that use it. A new
    role for an address ends that person's sessions. A role for a group that gives less than a role for a domain ends
    all sessions that use the domain's role.
    """
    client = connect()
    if not revoke:
        request = GrantRequest(who=who, role=role, deployments=deployments, provider=provider)  # type: ignore[arg-type]
        made = client.send("POST", _GRANTS, request, GrantView)
        click.echo(f"{made.who}: {made.role} of {', '.join(made.deployments) or 'everything'}, by {made.provider}")
        return
    grants = [one for one in client.get(_GRANTS, list[GrantView]) if provider in ("", one.provider)]
    found = [one for one in grants if one.who == who or one.who == who.lower()]
    if not found:
        raise click.UsageError(f"{who} has no role of its own; `zlayer sign-in ls` lists all")
    for one in found:
        client.raw("DELETE", f"{_GRANTS}/{one.id}")
        click.echo(f"{one.who}: no longer {one.role}, by {one.provider}")


@sign_in.command("ls")
@output_option
def list_all(output: str) -> None:
    """List the providers, and who may sign in with which role.

    \b
    Example:
      zlayer sign-in ls
    """
    client = connect()
    overview = _Overview(
        providers=client.get(_PROVIDERS, list[ProviderView]), grants=client.get(_GRANTS, list[GrantView])
    )
    names = (provider.name for provider in overview.providers)
    if not print_for_programs(msgspec.json.encode(overview), output, lambda: names):
        click.echo(format_table(*_provider_table(overview.providers)))
        click.echo(format_table(*_grant_table(overview.grants)), nl=False)
        for provider in overview.providers:
            if provider.trusts_emails:
                click.echo(f"{provider.name}: addresses count without verification (--trust-emails)", err=True)


@sign_in.command("rm")
@click.argument("name")
@click.option("-y", "--yes", is_flag=True, envvar="ZLAYER_AUTO_CONFIRM", help="Do not ask.")
def remove(name: str, yes: bool) -> None:
    """Remove the provider NAME with the roles of its people, which ends their sessions.

    \b
    Example:
      zlayer sign-in rm google
    """
    confirm(f"Remove {name}? All who signed in with it lose their access.", yes=yes)
    connect().raw("DELETE", f"{_PROVIDERS}/{quote(name, safe='')}")
    click.echo(f"{name} removed")


def _is_address(url: str) -> bool:
    try:
        ipaddress.ip_address(urlsplit(url).hostname or "")
    except ValueError:
        return False
    return True


def _provider_table(data: list[ProviderView]) -> Rows:
    return ("PROVIDER", "ISSUER", "REDIRECT URI", "AGE", "BY"), [
        (provider.name, provider.issuer, provider.redirect_uri, format_age(provider.made_at), provider.by or "-")
        for provider in data
    ]


def _grant_table(data: list[GrantView]) -> Rows:
    return ("WHO", "ROLE", "DEPLOYMENTS", "PROVIDER", "AGE", "BY"), [
        (
            grant.who,
            grant.role,
            ", ".join(grant.deployments) or "all",
            grant.provider,
            format_age(grant.made_at),
            grant.by or "-",
        )
        for grant in data
    ]
