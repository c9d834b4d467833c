"""The API that a command uses: an option selects it, else a variable, else the context in use, else this machine's
node."""

import os
from pathlib import Path
from typing import TypeVar

import click
from click.core import ParameterSource

from zlayer.cli import API_OPTIONS
from zlayer.client.address import transport_for_ci, transport_to_context, transport_to_url
from zlayer.client.api_client import ApiClient
from zlayer.client.contexts import Contexts
from zlayer.client.contexts import read_contexts as read_contexts_file
from zlayer.client.responses import decode_response
from zlayer.client.transport import Transport, UnixTransport

T = TypeVar("T")


def connect() -> ApiClient:
    """Return the client of the current command line. Each call returns the same one, so that ssh logs in once."""
    root = click.get_current_context().find_root()
    if "client" not in root.obj:
        log = _print_request if root.obj.get("verbose") else None
        client = ApiClient(_selected_transport(root), log=log)
        root.call_on_close(client.close)
        root.obj["client"] = client
    connected: ApiClient = root.obj["client"]
    return connected


def pinned_options() -> list[str]:
    """Return options that select the current command's API, also after `zlayer ctx use` has chosen another."""
    name, value = _selected_option(click.get_current_context().find_root()) or ("context", read_contexts().current)
    return [f"--{name}={value}"]


def find_context_name() -> str:
    """Return the name of the context that `connect()` uses; empty if it uses none."""
    selected = _selected_option(click.get_current_context().find_root())
    if not connect().is_remote or (selected is None and os.environ.get("ZLAYER_SERVER", "").strip()):
        return ""
    option, value = selected or ("context", read_contexts_file().current)
    return value if option == "context" else ""


def read_response(raw: bytes, type_: type[T]) -> T:
    """Return the record, or list of records, in a response to `connect()`. Raises AnswerUnreadableError."""
    context = click.get_current_context(silent=True)
    client = (context.find_root().obj or {}).get("client") if context is not None else None
    return decode_response(raw, type_, "" if client is None else client.transport.where)


def read_contexts() -> Contexts:
    """Read the user's contexts, and print a warning if others may read the file. Raises ConfigError."""
    contexts = read_contexts_file()
    if contexts.warning:
        click.echo(f"warning: {contexts.warning}", err=True)
    return contexts


def _select_node(_: click.Context, __: click.Parameter, name: str | None) -> None:
    if name:
        connect().node = name


node_option = click.option(
    "--node",
    metavar="NAME",
    expose_value=False,
    callback=_select_node,
    help="The node of the cluster that the command concerns.  [default: the one that answers]",
)


def _print_request(text: str) -> None:
    click.echo(text, err=True)


def _selected_transport(root: click.Context) -> Transport:
    """Raises ConfigError, NotFoundError, click.UsageError."""
    name = ""
    match _selected_option(root):
        case "socket", path:
            return UnixTransport(path)
        case "host", url:
            return transport_to_url(url)
        case "context", name:
            pass
    transport = None if name else transport_for_ci()
    transport = transport or transport_to_context(read_contexts(), name)
    if transport is not None:
        return transport
    return _local_transport(str(root.obj["socket"]))


def _selected_option(root: click.Context) -> tuple[str, str] | None:
    """Return the name and value of the option or variable that selects the API. Options precede variables."""
    values = {name: str(root.obj[name]) for name in API_OPTIONS if root.obj.get(name)}
    for source in (ParameterSource.COMMANDLINE, ParameterSource.ENVIRONMENT):
        names = [name for name in values if root.get_parameter_source(name) is source]
        if len(names) > 1:
            is_option = source is ParameterSource.COMMANDLINE
            shown = [f"--{name}" if is_option else f"ZLAYER_{name.upper()}" for name in names]
            raise click.UsageError(f"{' and '.join(shown)} may name different nodes: give one of them.")
        if names:
            return names[0], values[names[0]]
    return None


def _local_transport(default_socket: str) -> Transport:
    """Return the transport to this machine's node, which may use another run folder."""
    path = Path(default_socket)
    if not path.exists():
        from zlayer.cli.settings.installed import installed_config  # slow to import, and rarely needed

        path = Path(installed_config().run_dir, path.name)
    return UnixTransport(str(path))
