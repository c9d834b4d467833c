"""`zlayer machine add`: from an empty server to a ready node, by ssh."""

import re
import shlex
import sys
from pathlib import Path

import click

from zlayer.cli.connection import connect, read_contexts
from zlayer.cli.families import see_also
from zlayer.cli.lazy import AliasGroup
from zlayer.cli.remote.machine_core import complete_url, suggest_other_user
from zlayer.cli.remote.machine_steps import NodeOptions, join_cluster, start_cluster
from zlayer.cli.remote.release import ReleaseSource
from zlayer.client.address import transport_to_context
from zlayer.client.api_client import ApiClient
from zlayer.client.contexts import check_name
from zlayer.client.ssh_transport import parse_ssh_url
from zlayer.errors import ConflictError, InvalidError, NotFoundError, ProcessFailedError

FIRST_CONTEXT = "prod"
_NODE_NAME = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9._-]{0,61}[A-Za-z0-9])?", re.ASCII)


@click.group(cls=AliasGroup)
def machine() -> None:
    """Install zlayer on servers that you reach by ssh. `zlayer node` lists, drains and removes them later.

    \b
    Example:
      zlayer machine add root@203.0.113.5
    """


def _refuse_ssh_option(_: click.Context, option: click.Parameter, value: str | None) -> None:
    """Name the replacement of an option of ssh, as providers print them. Later commands log in by the context, too."""
    if value is None:
        return
    fixes = {
        "i": f"ssh-add {shlex.quote(value)}, or write `IdentityFile {value}` for the host in ~/.ssh/config",
        "p": f"write the port after the host: USER@HOST:{value}",
    }
    raise click.UsageError(f"-{option.name} is an option of ssh. Instead: {fixes[str(option.name)]}")


@machine.command(epilog=see_also("machine add"))
@click.argument("place", metavar="[USER@]HOST[:PORT]")
@click.option("-i", hidden=True, expose_value=False, callback=_refuse_ssh_option)
@click.option("-p", hidden=True, expose_value=False, callback=_refuse_ssh_option)
@click.option("--name", default="", help="The node's name in the cluster. [the host's]")
@click.option("--label", "labels", multiple=True, metavar="NAME=VALUE", help="For `placement.node_selector`.")
@click.option("--server", "is_server", is_flag=True, help="Also store the cluster's state there.")
@click.option("--new", "is_new", is_flag=True, help="Start another cluster, with its own context.")
@click.option(
    "--from",
    "folder",
    metavar="FOLDER",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="Install the archives that `make release` wrote into this folder.",
)
@click.option("--context", default="", metavar="NAME", help="The cluster's context. [the one in use; at first: prod]")
@click.option("--http-port", type=click.IntRange(1, 65535), help="Public port for HTTP of a new cluster. [80]")
@click.option("--https-port", type=click.IntRange(1, 65535), help="Public port for HTTPS of a new cluster. [443]")
def add(
    place: str,
    name: str,
    labels: tuple[str, ...],
    is_server: bool,
    is_new: bool,
    folder: Path | None,
    context: str,
    http_port: int | None,
    https_port: int | None,
) -> None:
    """Install zlayer on a server, and make it a node of the cluster in use.

    The server compiles the source from which this command line was installed, unless that is a published release.
    The first machine starts a cluster, and a context that leads there by ssh. You need root's login, or that of a user
    with sudo without a password. Keys, jump hosts and aliases come from your ssh. After a failure, type the same
    command again: it continues where it stopped. It also upgrades a machine with an older release or another build.

    If the server's firewall is closed, the commands that open it are shown first. At a terminal, a yes runs them.
    At the end, a test container starts there, and is requested from here at the public ports. A closed port is a
    warning. A machine behind NAT gets the address that worked as its setting `advertise`, unless you have set that.

    \b
    Examples:
      zlayer machine add root@203.0.113.5
      zlayer machine add ubuntu@203.0.113.6 --name web-2 --label disk=ssd
      zlayer machine add root@198.51.100.7 --new --context staging
    """
    url = complete_url(place)
    parse_ssh_url(url)  # raises ConfigError
    if name and not _NODE_NAME.fullmatch(name):
        raise InvalidError(
            f"{name[:80]!r} is not a valid node name",
            fix="use up to 63 letters, digits, dots and hyphens, with a letter or digit at both ends",
        )
    ports = {name: port for name, port in (("http_port", http_port), ("https_port", https_port)) if port is not None}
    options = NodeOptions(name=name, labels=dict(map(_parse_label, labels)), is_server=is_server, ports=ports)
    source = ReleaseSource(folder)
    context_name, cluster = _choose_cluster(url, context, is_new=is_new, is_server=is_server)
    try:
        if cluster is None:
            start_cluster(url, source, options, context_name)
        else:
            join_cluster(url, source, options, cluster, context_name)
    except ProcessFailedError as exc:
        if fix := suggest_other_user(exc.why, place, sys.argv[1:]):
            raise ProcessFailedError("the machine wants another user", where=exc.where, why=exc.why, fix=fix) from exc
        raise


def _choose_cluster(url: str, option: str, *, is_new: bool, is_server: bool = False) -> tuple[str, ApiClient | None]:
    """Return the name of the context, and the API of the cluster that the machine joins; None if it starts one, or did.

    `option`: the context that the user named. Raises InvalidError, ConflictError, NotFoundError.
    """
    if option:
        check_name(option)
    contexts = read_contexts()
    own_name = next((name for name in contexts.names if contexts.get(name).hosts[:1] == (url,)), "")
    if is_new:
        free_names = (FIRST_CONTEXT, *(f"{FIRST_CONTEXT}-{number}" for number in range(2, len(contexts.names) + 3)))
        name = option or own_name or next(name for name in free_names if name not in contexts.names)
        if name in contexts.names and name != own_name:
            raise ConflictError(
                f"the context {name} leads to another cluster",
                fix=f"leave out --new to add the machine there; or choose another name: --context {name}-2",
            )
        return name, None
    selected = click.get_current_context().find_root().obj
    name = option or selected.get("context") or contexts.current
    if option and not contexts.names:
        return option, None
    if name == own_name and not selected.get("host") and not (is_server and len(contexts.get(name).hosts) > 1):
        return name, None
    if option:
        if option not in contexts.names:
            known = ", ".join(contexts.names)
            raise NotFoundError(
                f"there is no context {option!r}", why=f"known: {known}", fix="--new, to start another cluster"
            )
        transport = transport_to_context(contexts, option)
        assert transport is not None  # noqa: S101  # check_name refuses `local`
        client = ApiClient(transport)
        click.get_current_context().call_on_close(client.close)
        return option, client
    client = connect()
    if client.is_remote:
        return "the cluster" if selected.get("host") else name, client
    if Path(client.transport.where).exists():
        return "this machine's cluster", client
    if contexts.names:
        raise InvalidError(
            "no cluster is in use",
            why=f"known contexts: {', '.join(contexts.names)}",
            fix=f"--context {contexts.names[0]} adds the machine there; --new starts another cluster",
        )
    return FIRST_CONTEXT, None


def _parse_label(text: str) -> tuple[str, str]:
    name, equals_sign, value = text.partition("=")
    if not equals_sign or not name.strip():
        raise click.UsageError(f"{text!r} is not NAME=VALUE")
    return name.strip(), value.strip()
