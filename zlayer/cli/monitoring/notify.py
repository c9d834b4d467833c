"""`zlayer notify`: where messages about problems go."""

import sys
from urllib.parse import quote

import click

from zlayer.base.redact import hide_passwords
from zlayer.cli.confirm import confirm
from zlayer.cli.connection import connect
from zlayer.cli.lazy import AliasGroup
from zlayer.cli.output import Rows, format_age, names_of, output_option, print_response
from zlayer.cli.secrets.secret_input import read_value
from zlayer.model.notices import NoticeTargetRequest, NoticeTargetView, SendResult

PATH = "/api/v1/notices/targets"
SEND_TIMEOUT_S = 90.0  # more than the node needs to report a silent receiver


@click.group(cls=AliasGroup)
def notify() -> None:
    """Messages when something fails, and when it works again: by ntfy, Slack, Discord, Telegram, mail, a webhook and
    others.

    \b
    Examples:
      zlayer notify add phone ntfys://ntfy.example.com/acme-alerts
      zlayer notify test phone
      zlayer notify ls
    """


@notify.command()
@click.argument("name", required=False)
@click.argument("address", required=False)
@click.option("--heartbeat", metavar="URL", help="Call this URL every 5 minutes; -: ask for it.")
def add(name: str | None, address: str | None, heartbeat: str | None) -> None:
    """Send messages to ADDRESS, or change the address of the target NAME.

    The address is one of Apprise's (ntfys://, slack://, discord://, tgram://, mailtos:// …), or an https:// URL, which
    gets JSON. Without ADDRESS, it is read from the terminal or from standard input: do that if it contains a password.
    Addresses are stored encrypted.

    With --heartbeat, an outside monitor notices when the whole cluster is down: it expects the calls, and reports when
    they stop.

    \b
    Examples:
      zlayer notify add phone ntfys://ntfy.example.com/acme-alerts
      zlayer notify add mail < address.txt
      zlayer notify add --heartbeat https://hc-ping.com/1f0c2d3e

    A message waits 30 seconds for further problems and names all of them; that about a lost node also lists its
    services. A target gets at most 10 messages an hour; beyond that, only a new error or a failover is sent at once.
    """
    if heartbeat is not None:
        name, address = name or "heartbeat", None if heartbeat == "-" else heartbeat
    elif name is None:
        raise click.UsageError("name the target: zlayer notify add NAME ADDRESS")
    elif "://" in name:
        raise click.UsageError("a name comes before the address: zlayer notify add NAME ADDRESS")
    if address is None:
        address = _read_address(name)
    elif hide_passwords(address) != address:
        raise click.UsageError(
            "other processes can read a password on the command line, and it stays in the shell's history: leave the "
            f"address out (zlayer notify add {name}), and type it when asked, or pipe it in"
        )
    request = NoticeTargetRequest(address=address, is_heartbeat=heartbeat is not None)
    view = connect().send("PUT", _path(name), request, NoticeTargetView, timeout_s=SEND_TIMEOUT_S)
    what = "is called every 5 minutes" if view.channel == "heartbeat" else "gets messages when something fails"
    click.echo(f"{view.name}: {view.service} {what}. To test it: zlayer notify test {view.name}")


@notify.command("ls")
@output_option
def list_targets(output: str) -> None:
    """List the targets, and when the last message was sent. Addresses are never shown.

    \b
    Example:
      zlayer notify ls
    """
    print_response(connect().raw("GET", PATH), output, list[NoticeTargetView], _table, names_of)


@notify.command()
@click.argument("name")
def test(name: str) -> None:
    """Send a test message to the target NAME. Exits 1 if it is not accepted.

    \b
    Example:
      zlayer notify test phone
    """
    result = connect().send("POST", f"{_path(name)}/test", None, SendResult, timeout_s=SEND_TIMEOUT_S)
    if result.error:
        raise click.ClickException(f"{name}: not sent: {result.error}")
    click.echo(f"{name}: sent in {result.took_s:.1f} s")


@notify.command("rm")
@click.argument("name")
@click.option("-y", "--yes", is_flag=True, envvar="ZLAYER_AUTO_CONFIRM", help="Do not ask.")
def remove(name: str, yes: bool) -> None:
    """Send no more messages to the target NAME, and forget its address.

    \b
    Example:
      zlayer notify rm phone
    """
    confirm(f"Send no more messages to {name}?", yes=yes)
    connect().raw("DELETE", _path(name))
    click.echo(f"{name} removed")


def _read_address(name: str) -> str:
    if sys.stdin is not None and sys.stdin.isatty():
        return str(click.prompt(f"Address of {name}", hide_input=True, err=True))
    return read_value(f"the address of {name}", None, is_random=False, is_raw=False).text or ""


def _table(targets: list[NoticeTargetView]) -> Rows:
    return ("NAME", "RECEIVER", "LAST SENT", "PROBLEM"), [
        (
            target.name,
            f"{target.service} (heartbeat)" if target.channel == "heartbeat" else target.service,
            f"{format_age(target.sent_at)} ago" if target.sent_at else "-",
            target.problem or "-",
        )
        for target in targets
    ]


def _path(name: str) -> str:
    return f"{PATH}/{quote(name, safe='')}"
