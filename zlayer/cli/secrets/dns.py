"""`zlayer dns`: the DNS zones in which zlayer writes records, to get certificates for wildcards and internal hosts."""

import contextlib
import ipaddress
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from urllib.parse import quote, urlsplit

import click
import msgspec

from zlayer.cli.confirm import confirm
from zlayer.cli.connection import connect, read_response
from zlayer.cli.lazy import AliasGroup
from zlayer.cli.output import (
    format_age,
    format_time_left,
    join_responses,
    output_option,
    print_for_programs,
    printable,
)
from zlayer.cli.secrets.secret_input import PATH, read_value
from zlayer.client.api_client import ApiClient, ApiError
from zlayer.model.api import CertificateView, NodeView
from zlayer.model.edge.address_hosts import address_of, is_public_address
from zlayer.model.edge.dns_zones import (
    SECRET_PREFIX,
    DnsHostRecord,
    DnsZone,
    HostedZone,
    ProviderField,
    ProviderView,
    ZoneCheck,
    ZoneCheckRequest,
    find_zone,
    is_name,
    parse_credentials,
    parse_key,
    zones_of,
)
from zlayer.model.security.secrets import SecretRequest, SecretView

DNS_PATH = "/api/v1/dns"
PROVIDER_TIMEOUT_S = 60.0
CHECK_TIMEOUT_S = 240.0  # more than the node needs to report silent name servers
ADOPT_TIMEOUT_S = 150.0  # more than the leader may take for one zone
_POLL_S = 0.5
_SECRET_WORDS = ("key", "secret", "token", "pass", "psw", "info", "2fa")  # in the names of credentials


class _Zone(msgspec.Struct, frozen=True):
    """A zone, as `zlayer dns ls` prints it."""

    name: str
    changed_at: float  # Unix seconds
    is_lost: bool  # its credentials cannot be decrypted any more


@click.group(cls=AliasGroup)
def dns() -> None:
    """DNS zones in which zlayer may write records. Wildcard hosts, and hosts that the internet cannot reach, then get
    public certificates, and the addresses of endpoints with `dns: auto` follow the nodes.

    \b
    Examples:
      zlayer dns add example.com --provider cloudflare
      zlayer dns add example.com --provider rfc2136 --server ns1.example.com --key-file zlayer.key
      zlayer dns ls
    """


@dns.command()
@click.argument("domain")
@click.option(
    "--provider",
    required=True,
    metavar="NAME",
    help="Who hosts the zone: cloudflare, hetzner, route53, digitalocean, … (a wrong name lists all), or rfc2136 for "
    "your own name server.",
)
@click.option("--server", metavar="HOST[:PORT]", help="For rfc2136: the primary name server of the zone.")
@click.option(
    "--key-file",
    type=click.Path(path_type=Path),
    help="The provider's credentials as lines NAME=VALUE, or a TSIG key as `tsig-keygen` prints it; -: from standard "
    "input.",
)
@click.option(
    "--no-check", is_flag=True, help="Store the credentials without a test, such as for name servers that are slow."
)
def add(domain: str, provider: str, server: str | None, key_file: Path | None, no_check: bool) -> None:
    """Let zlayer write records in the zone DOMAIN, or change its settings.

    Credentials are read from the terminal, from standard input or from a file. With them, a test record is written,
    read from every name server of the zone, and removed. Then they are stored encrypted.

    \b
    Examples:
      zlayer dns add example.com --provider cloudflare
      pass show dns | zlayer dns add example.com --provider hetzner
      zlayer dns add example.com --provider rfc2136 --server 192.0.2.53 --key-file zlayer.key

    Failed orders of hosts in known zones are then repeated at once. Also add a zone that its parent delegates by NS
    records, and the zone of the target if _acme-challenge.HOST is a CNAME. The certificate for *.example.com is not
    valid for a.b.example.com.
    """
    name = _parse_domain(domain)
    zone = _read_zone(server, key_file) if provider == "rfc2136" else _read_hosted_zone(provider, server, key_file)
    settings = msgspec.json.encode(zone).decode()
    node = connect()
    text = "stored without a test."
    if not no_check:
        if isinstance(zone, HostedZone):
            click.echo("writing a test record; this can take a minute", err=True)
        path, body = f"{DNS_PATH}/{quote(name)}/check", ZoneCheckRequest(settings=settings)
        check = node.send("POST", path, body, ZoneCheck, timeout_s=CHECK_TIMEOUT_S)
        if check.error:
            raise click.ClickException(f"nothing was stored, because the test failed: {check.error}")
        text = f"a test record was written, read from {', '.join(check.servers)}, and removed."
    node.send("PUT", _path(name), SecretRequest(text=settings), SecretView)
    click.echo(f"{name}: {text} Wildcard hosts now get certificates.")
    nodes = node.nodes()
    if len(nodes) > 1 and sum(one.role == "server" for one in nodes) < 3:
        click.echo("note: `dns: auto` needs three servers to change records while one of them is down", err=True)


def _read_zone(server: str | None, key_file: Path | None) -> DnsZone:
    """Read the TSIG key of a zone on a name server that accepts updates."""
    if server is None:
        raise click.UsageError("rfc2136 needs --server: the primary name server of the zone")
    host, port = _parse_server(server)
    key = parse_key(read_value("the TSIG key (NAME:SECRET)", key_file, is_random=False, is_raw=False).text or "")
    if key is None:
        raise click.UsageError(
            "this is no TSIG key: give the output of `tsig-keygen -a hmac-sha256 zlayer`, or NAME:SECRET with the "
            "secret in Base64; HMAC-SHA256, -384 and -512 are supported"
        )
    settings = {"provider": "rfc2136", "server": host, "port": port, "algorithm": key[0], "key_name": key[1]}
    return msgspec.convert({**settings, "key": key[2]}, DnsZone)


def _read_hosted_zone(provider: str, server: str | None, key_file: Path | None) -> HostedZone:
    """Read the credentials that a provider needs."""
    if server is not None:
        raise click.UsageError("--server belongs to --provider rfc2136")
    path = f"{DNS_PATH}/providers/{quote(provider, safe='')}"
    fields = connect().send("GET", path, None, ProviderView, timeout_s=PROVIDER_TIMEOUT_S).fields
    if key_file is None and sys.stdin is not None and sys.stdin.isatty():
        credentials = _ask_credentials(fields)
    else:
        text = read_value("the credentials", key_file, is_random=False, is_raw=False).text or ""
        credentials = parse_credentials(text, fields)
    if not credentials:
        names = "\n".join(f"  {field.name}={'…' if field.is_needed else ''}  {field.text}" for field in fields)
        raise click.UsageError(f"these are no credentials for {provider}; write one per line:\n{names}")
    return HostedZone(provider=provider, fields=credentials)


def _ask_credentials(fields: Sequence[ProviderField]) -> dict[str, str]:
    needed = [field for field in fields if field.is_needed]
    if len(needed) > 1:
        click.echo("Press Enter for what your account does not need.", err=True)
    credentials = {}
    for field in needed:
        note = f" ({field.text})" if len(needed) > 1 else ""
        is_secret = any(word in field.name for word in _SECRET_WORDS)
        value = click.prompt(
            f"Value of {field.name}{note}", hide_input=is_secret, default="", show_default=False, err=True
        ).strip()
        if value:
            credentials[field.name] = value
    return credentials


@dns.command("ls")
@output_option
def list_zones(output: str) -> None:
    """List the zones, and the records of hosts with `dns: auto`. Credentials are never shown.

    \b
    Example:
      zlayer dns ls
    """
    node = connect()
    zones = [
        _Zone(secret.name.removeprefix(SECRET_PREFIX), secret.changed_at, secret.is_lost)
        for secret in node.get(PATH, list[SecretView])
        if secret.name.startswith(SECRET_PREFIX)
    ]
    raw_hosts = node.raw("GET", f"{DNS_PATH}/hosts")
    if print_for_programs(
        join_responses(zones=msgspec.json.encode(zones), hosts=raw_hosts), output, lambda: [zone.name for zone in zones]
    ):
        return
    for zone in zones:
        key = "; its credentials are lost: zlayer dns add" if zone.is_lost else ""
        click.echo(f"{zone.name}  changed {format_age(zone.changed_at)} ago{key}")
    for host in read_response(raw_hosts, list[DnsHostRecord]):
        text = " ".join(host.present) or "no records yet"
        if host.others:
            text = f"has records of others, {' '.join(host.others)}; to replace them: zlayer dns adopt {host.host}"
        click.echo(printable(f"{host.host}  {f'{text}; {host.error}' if host.error else text}"))


@dns.command()
@click.argument("host")
@click.option("-y", "--yes", is_flag=True, envvar="ZLAYER_AUTO_CONFIRM", help="Do not ask.")
def adopt(host: str, yes: bool) -> None:
    """Let zlayer replace the A, AAAA or CNAME records of HOST that others have written. Its endpoint needs `dns: auto`.

    The command waits until the records have been changed and read back.

    \b
    Example:
      zlayer dns adopt www.example.com

    If the new records are refused, the former ones stay. Cloudflare's proxy stays on if it was on. A host without
    records must be adopted, too, if a wildcard record above it leads elsewhere than to the nodes; the wildcard stays,
    and the host's first certificate is ordered only then.
    """
    node = connect()
    name = host.lower().rstrip(".")
    record = _find_host(node, name)
    if record is not None and record.others:
        others = printable(", ".join(record.others))
        _warn_of_private_address(node, record)
        confirm(f"Replace the records of {name} ({others}) by the addresses of the nodes?", yes=yes)
    record = node.send("POST", f"{DNS_PATH}/hosts/{quote(name)}/adopt", None, DnsHostRecord)
    deadline = time.monotonic() + ADOPT_TIMEOUT_S
    while record.is_due and time.monotonic() < deadline:
        time.sleep(_POLL_S)
        record = _find_host(node, name) or record
    problem = f"it has records of others again: {' '.join(record.others)}" if record.others else record.error
    if problem or record.is_due:
        why = printable(problem) or f"the leader has not finished within {ADOPT_TIMEOUT_S:.0f} s"
        raise click.ClickException(f"the records of {name} are not replaced yet: {why}; see `zlayer dns ls`")
    click.echo(f"{name}: its records follow the nodes from now on; see `zlayer dns ls`")


def _warn_of_private_address(node: ApiClient, record: DnsHostRecord) -> None:
    """Warn if a public address may be replaced by a private one, which takes the site off the internet."""
    if not any(map(is_public_address, record.others)):
        return
    with contextlib.suppress(ApiError):  # the caller's role does not include the node
        own = node.get("/api/v1/node", NodeView).public_host
        if address_of(own) is not None and not is_public_address(own):
            fix = "repeat `zlayer machine add` first, or write its public address into its setting `advertise`"
            click.echo(f"warning: this node knows only its private address {own}. Behind NAT, {fix}", err=True)


def _find_host(node: ApiClient, name: str) -> DnsHostRecord | None:
    return next((record for record in node.get(f"{DNS_PATH}/hosts", list[DnsHostRecord]) if record.host == name), None)


@dns.command("rm")
@click.argument("domain")
@click.option("-y", "--yes", is_flag=True, envvar="ZLAYER_AUTO_CONFIRM", help="Do not ask.")
def remove(domain: str, yes: bool) -> None:
    """Forget the zone DOMAIN and its credentials. Its wildcard certificates stay in use until they expire.

    \b
    Example:
      zlayer dns rm example.com
    """
    name = _parse_domain(domain)
    node = connect()
    for line in describe_dependents(node, name):
        click.echo(line, err=True)
    confirm(f"Forget the DNS zone {name} and its credentials?", yes=yes)
    node.raw("DELETE", _path(name))
    click.echo(f"{name} removed")


def describe_dependents(node: ApiClient, domain: str) -> Iterator[str]:
    """Yield what happens to each host whose certificate depends on the zone."""
    zones = zones_of(secret.name for secret in node.get(PATH, list[SecretView]))
    if domain not in zones:
        raise click.ClickException(f"there is no DNS zone {domain}; `zlayer dns ls` lists them")
    others = [zone for zone in zones if zone != domain]
    for record in node.get(f"{DNS_PATH}/hosts", list[DnsHostRecord]):
        if record.addresses and find_zone(record.host, zones) == domain and not find_zone(record.host, others):
            yield f"{record.host}: its A and AAAA records stay, but no longer follow the nodes"
    for certificate in node.get("/api/v1/certificates", list[CertificateView]):
        host = certificate.name
        is_public = certificate.source == "acme" or certificate.state in ("issuing", "failing")
        if not is_public or find_zone(host, zones) != domain or find_zone(host, others):
            continue
        users = ", ".join(certificate.endpoints)
        if not host.startswith("*"):
            yield f"{host} ({users}): port 80 or 443 must be reachable from the internet for the next renewal"
        elif certificate.source == "acme":
            left = format_time_left(certificate.not_after)
            yield f"{host} ({users}): the certificate expires in {left} and is not renewed; deploys are refused"
        else:
            yield f"{host} ({users}): gets no public certificate; deploys are refused"


def _parse_domain(text: str) -> str:
    name = text.lower().rstrip(".")
    if "." not in name or not is_name(name):
        raise click.UsageError(f"{text!r} is not the name of a DNS zone; write e.g. example.com, without *.")
    return name


def _parse_server(text: str) -> tuple[str, int]:
    try:
        return str(ipaddress.ip_address(text)), 53
    except ValueError:
        pass
    try:
        url = urlsplit(f"//{text}")
        host, port = url.hostname or "", url.port or 53
        if url.netloc == text and is_name(host):
            return host, port
        return str(ipaddress.ip_address(host)), port
    except ValueError:
        pass
    raise click.UsageError(f"--server {text!r} is not a name or address; write e.g. 192.0.2.53 or ns1.example.com:53")


def _path(domain: str) -> str:
    return f"{PATH}/{quote(SECRET_PREFIX + domain)}"
