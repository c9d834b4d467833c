"""Prints the way back after an update that may have changed data."""

import contextlib
from collections.abc import Iterator

import click

from zlayer.cli.connection import read_response
from zlayer.cli.output import format_age, format_local_time, printable
from zlayer.client.api_client import ApiClient, deployment_path
from zlayer.errors import DeployFailedError, ZlayerError
from zlayer.model.storage.updates import WayBack


@contextlib.contextmanager
def with_way_back(client: ApiClient, deployment: str) -> Iterator[None]:
    """Add the way back to the error of an update that fails in this block."""
    try:
        yield
    except DeployFailedError as failure:
        failure.epilogue = _read_lines(client, deployment)
        raise


def print_way_back(client: ApiClient, deployment: str) -> None:
    """Print the way back to standard error, if there is one."""
    for line in _read_lines(client, deployment):
        click.echo(printable(line), err=True)


def print_named_way_back(client: ApiClient, deployment: str, timeout_s: float) -> None:
    """Print the way back to standard error, under the deployment's name, if the server answers in time."""
    with contextlib.suppress(ZlayerError):
        raw = client.raw("GET", deployment_path(deployment, "/way-back"), timeout_s=timeout_s)
        for way in read_response(raw, list[WayBack]):
            click.echo("\n".join(map(printable, ("", f"{deployment}:", *list_lines(way)))), err=True)


def list_lines(way: WayBack) -> Iterator[str]:
    """Yield the text. Each command has its own line."""
    yield f"{way.summary[0].upper()}{way.summary[1:]}."
    if way.data:
        oldest = min(data.at for data in way.data)
        yield f"The data before that is of {format_local_time(oldest)}, {format_age(oldest)} old. To look at it first:"
        yield f"  {way.look_first}"
        yield "To return to it, and lose all rows and files that were written later:"
        yield from (f"  {command}" for command in way.commands)
    yield from (f"note: {note}" for note in way.notes)


def _read_lines(client: ApiClient, deployment: str) -> tuple[str, ...]:
    with contextlib.suppress(ZlayerError):  # the server is of an earlier release, or the caller reports its error
        for way in client.get(deployment_path(deployment, "/way-back"), list[WayBack]):
            return ("", *list_lines(way))
    return ()
