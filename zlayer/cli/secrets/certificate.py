"""`zlayer certificate`: lists, adds, renews and revokes the certificates of endpoints."""

from pathlib import Path
from urllib.parse import quote

import click

from zlayer.cli.confirm import confirm
from zlayer.cli.connection import connect, read_response
from zlayer.cli.families import see_also
from zlayer.cli.lazy import AliasGroup
from zlayer.cli.output import (
    Rows,
    format_table,
    format_utc,
    names_of,
    output_option,
    print_for_programs,
    print_response,
    printable,
)
from zlayer.cli.secrets.certificate_files import pem_of
from zlayer.cli.tables import certificate_table
from zlayer.model.api import CertificateDetails, CertificateRequest, CertificateView, RevokeRequest

PATH = "/api/v1/certificates"
FILE = click.Path(exists=True, dir_okay=False, path_type=Path)
REVOKE_TIMEOUT_S = 120.0
REASONS = ("unspecified", "key-compromise", "affiliation-changed", "superseded", "cessation-of-operation")


@click.group(cls=AliasGroup)
def certificate() -> None:
    """Certificates: issued by ACME or by the cluster's own CA, or added by you.

    \b
    Examples:
      zlayer certificate ls
      zlayer certificate show www.example.com
      zlayer certificate add shop --cert shop.pem --key shop.key
    """


@certificate.command("ls")
@output_option
def list_certificates(output: str) -> int:
    """List certificates with their state. Exits 1 when one is failing, expiring, expired or missing.

    \b
    Example:
      zlayer certificate ls -o json

    \b
    States:
    ok           in use; renewal is not due, or works
    issuing      an order is in progress; the cluster's own one is in use
    self-signed  ACME is off; the cluster's own one is in use
    failing      still valid, but an order failed or its DNS zone is gone
    expiring     less than a sixth of the lifetime is left
    expired      clients refuse it; `zlayer status` exits 1
    missing      `tls_secret` names none that exists; `zlayer status` exits 1
    """
    raw = connect().raw("GET", PATH)
    print_response(raw, output, list[CertificateView], certificate_table, names_of)
    return 1 if any(entry.state in PROBLEM_STATES for entry in read_response(raw, list[CertificateView])) else 0


@certificate.command("show")
@click.argument("name")
@output_option
def show_certificate(name: str, output: str) -> None:
    """Show one certificate by its host or name.

    \b
    Example:
      zlayer certificate show www.example.com
    """
    raw = connect().raw("GET", _path(name))
    if not print_for_programs(raw, output, lambda: [read_response(raw, CertificateDetails).certificate.name]):
        click.echo(format_table(*_details_table(read_response(raw, CertificateDetails))), nl=False)


@certificate.command("add")
@click.argument("name")
@click.option("--cert", "cert", required=True, type=FILE, help="The certificate with its chain.")
@click.option("--key", "key", type=FILE, help="The private key, unencrypted. [in the same file]")
def add(name: str, cert: Path, key: Path | None) -> None:
    """Add your own certificate as NAME, or replace it. Deployment files use it by `tls: manual` and `tls_secret: NAME`.

    The files may be PEM, DER or PKCS #7, with certificates in any order. The node first checks key, chain, names, dates
    and key strength.

    \b
    Examples:
      zlayer certificate add shop --cert fullchain.pem --key privkey.pem
      zlayer certificate add shop --cert all-in-one.pem
    """
    body = CertificateRequest(name=name, certificate=pem_of(cert), key=pem_of(key or cert))
    added = connect().send("POST", PATH, body, CertificateDetails).certificate
    click.echo(f"{added.name}: for {', '.join(added.names)}, valid until {format_utc(added.not_after)}")


@certificate.command("rm")
@click.argument("name")
@click.option("-y", "--yes", is_flag=True, envvar="ZLAYER_AUTO_CONFIRM", help="Do not ask.")
def remove(name: str, yes: bool) -> None:
    """Remove a certificate that was added by `zlayer certificate add`.

    \b
    Example:
      zlayer certificate rm shop
    """
    confirm(f"Remove the certificate {name!r} and its key?", yes=yes)
    connect().raw("DELETE", _path(name))
    click.echo(f"{name} removed")


@certificate.command()
@click.argument("host")
def renew(host: str) -> None:
    """Renew the certificate of HOST by ACME now, also after failures.

    \b
    Example:
      zlayer certificate renew www.example.com
    """
    view = connect().send("POST", _path(host, "/renew"), {}, CertificateDetails).certificate
    click.echo(f"{view.name}: renewal started; see `zlayer certificate show {view.name}` and `zlayer events`")


@certificate.command()
@click.argument("host")
@click.option("--reason", type=click.Choice(REASONS), default="unspecified", show_default=True)
@click.option("-y", "--yes", is_flag=True, envvar="ZLAYER_AUTO_CONFIRM", help="Do not ask.")
def revoke(host: str, reason: str, yes: bool) -> None:
    """Let the CA revoke the certificate of HOST. If an endpoint still needs one, a new certificate is issued.

    \b
    Example:
      zlayer certificate revoke www.example.com --reason key-compromise
    """
    confirm(f"Revoke the certificate of {host}? Clients will refuse it.", yes=yes)
    body = RevokeRequest(reason=reason)
    view = connect().send("POST", _path(host, "/revoke"), body, CertificateView, timeout_s=REVOKE_TIMEOUT_S)
    click.echo(f"{view.name}: revoked; its endpoints use now: {view.source or 'none'} ({view.state})")


@certificate.command()
def ca() -> None:
    """Print the certificate of the cluster's own CA, for clients that should trust it.

    \b
    Example:
      zlayer certificate ca > zlayer-ca.pem && curl --cacert zlayer-ca.pem https://…
    """
    click.echo(connect().raw("GET", f"{PATH}/ca").decode(), nl=False)


@certificate.command("rotate-ca", epilog=see_also("certificate rotate-ca"))
def rotate_ca() -> None:
    """Replace the cluster's own CA, and print the certificate of the new one.

    Certificates of the old CA, and clients that trust only that one, work for another 90 days. Nodes switch
    automatically.

    \b
    Example:
      zlayer certificate rotate-ca > zlayer-ca.pem
    """
    click.echo(connect().raw("POST", f"{PATH}/ca/rotate", body={}).decode(), nl=False)


PROBLEM_STATES = ("failing", "expiring", "expired", "missing")


def _details_table(data: CertificateDetails) -> Rows:
    certificate = data.certificate
    rows = [
        ("name", certificate.name),
        ("state", certificate.state + (f": {certificate.message}" if certificate.message else "")),
        ("source", certificate.source or "-"),
        ("names", ", ".join(certificate.names) or "-"),
        ("issuer", certificate.issuer or "-"),
        ("valid", f"{format_utc(certificate.not_before)} to {format_utc(certificate.not_after)}"),
        ("next", format_utc(certificate.next_at)),
        ("failures", str(certificate.failures)),
        ("serial", certificate.serial or "-"),
        ("SHA-256", data.fingerprint or "-"),
        ("key", data.key_kind or "-"),
        ("OCSP until", format_utc(certificate.ocsp_until)),
        ("endpoints", ", ".join(certificate.endpoints) or "-"),
    ]
    return ("PROPERTY", "VALUE"), [(name, printable(text)) for name, text in rows]


def _path(name: str, rest: str = "") -> str:
    return f"{PATH}/{quote(name, safe='')}{rest}"
