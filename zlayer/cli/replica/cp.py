"""`zlayer cp SRC DST`: copies files and folders between this machine and a replica."""

import contextlib
import os
import re
from collections.abc import Iterator

import click

from zlayer.base.archive import PLACE, Unpacker, archive_name, open_destination, pack
from zlayer.cli.connection import connect
from zlayer.cli.parameters import REPLICA
from zlayer.client.api_client import ApiClient, service_path
from zlayer.client.target import Target
from zlayer.errors import InvalidError, NotFoundError

_REPLICA_PATH = re.compile(r"(?![./])([^:]+):(.+)", re.DOTALL)  # ./a:b and /a:b are local files


@click.command()
@click.argument("source", metavar="SRC")
@click.argument("target", metavar="DST")
@click.option("--isolated", is_flag=True, help="Copy from the crashed container that `on_panic: isolate` has kept.")
def cp(source: str, target: str, isolated: bool) -> None:
    """Copy a file or folder into a replica, or out of it.

    One of SRC and DST is DEPLOYMENT/SERVICE[/REPLICA]:PATH. The image needs no tar or cp. As with cp, an existing
    folder DST gets the copy inside, any other DST is the copy's name, and `folder/.` means the folder's content.
    Permissions and times are kept. Files copied into a replica belong to the user that its program runs as.

    \b
    Examples:
      zlayer cp settings.json my-app/web:/etc/app/
      zlayer cp my-app/web/2:/var/log/app ./logs
      zlayer cp ./site/. my-app/web:/www
      zlayer cp --isolated my-app/web:/tmp/core .

    The command never follows a link out of the container's file system. It works in paused containers, but not in
    stopped ones.
    """
    remote_source, remote_target = _REPLICA_PATH.fullmatch(source), _REPLICA_PATH.fullmatch(target)
    if (remote_source is None) == (remote_target is None):
        raise click.UsageError("one of SRC and DST must be in a replica: DEPLOYMENT/SERVICE[/REPLICA]:PATH")
    if isolated and remote_source is None:
        raise click.UsageError("--isolated only reads: SRC must be DEPLOYMENT/SERVICE[/REPLICA]:PATH")
    if remote_source is not None:
        _copy_out(connect(), REPLICA.convert(remote_source[1], None, None), remote_source[2], target, isolated=isolated)
    elif remote_target is not None:
        _copy_in(connect(), source, REPLICA.convert(remote_target[1], None, None), remote_target[2])


def _copy_out(client: ApiClient, replica: Target, path: str, target: str, *, isolated: bool) -> None:
    query = {"isolated": True} if isolated else {}
    with (
        client.download(_files_path(replica), path=path, replica=replica.replica, **query) as pieces,
        _translated_errors(target),
        Unpacker(*open_destination(target, os.open)) as unpacker,
    ):
        for piece in pieces:
            unpacker.feed(piece)
        unpacker.finish()


def _copy_in(client: ApiClient, source: str, replica: Target, path: str) -> None:
    with _translated_errors(source):
        descriptor = os.open(source, PLACE)
    try:
        client.upload(_files_path(replica), pack(descriptor, archive_name(source)), path=path, replica=replica.replica)
    finally:
        os.close(descriptor)


def _files_path(replica: Target) -> str:
    return service_path(replica.deployment, replica.service, "/files")


@contextlib.contextmanager
def _translated_errors(path: str) -> Iterator[None]:
    """Turn errors about local files into NotFoundError or InvalidError."""
    try:
        yield
    except FileNotFoundError as exc:
        raise NotFoundError(f"there is no {exc.filename or path} on this machine") from exc
    except OSError as exc:
        raise InvalidError(f"cannot copy {path}", why=exc.strerror or str(exc)) from exc
