"""`zlayer db`: a prompt, a dump, a load and a URL for the database of a service, whatever its engine."""

import contextlib
import os
import stat
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO
from urllib.parse import quote

import click

from zlayer.base.units import format_size
from zlayer.cli.confirm import confirm
from zlayer.cli.connection import connect, read_response
from zlayer.cli.deleted_files import DELETE_FILES, send_guarded
from zlayer.cli.families import see_also
from zlayer.cli.images.status_line import StatusLine
from zlayer.cli.lazy import AliasGroup
from zlayer.cli.output import printable
from zlayer.cli.parameters import SERVICE
from zlayer.cli.replica.port_forward import MAX_PORT, forward_forever, listen
from zlayer.cli.replica.session import run_session, write_output
from zlayer.cli.storage.data_backup import continuing
from zlayer.client.api_client import service_path
from zlayer.client.session import run_command
from zlayer.client.target import Target
from zlayer.errors import DataBackupError
from zlayer.model.api import SessionRequest
from zlayer.model.storage.data import DatabaseCommands, DatabaseLogin, DumpLoaded
from zlayer.model.storage.dump_formats_core import HEAD_BYTES, find_format
from zlayer.model.storage.row_security_core import advise_login, describe_exposure

CHUNK_BYTES = 256 * 1024
LOOPBACK = "127.0.0.1"
_SCHEMES = {"postgres": "postgresql"}
_OPTIONS = {"mongodb": "?authSource=admin&directConnection=true"}


@click.group(cls=AliasGroup)
def db() -> None:
    """Work with PostgreSQL, MySQL, MariaDB, MongoDB and Redis, without looking up a password.

    \b
    Examples:
      zlayer db shell shop/db
      zlayer db dump shop/db > shop.sql
    """


@db.command(context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False})
@click.argument("service", type=SERVICE)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def shell(service: Target, arguments: tuple[str, ...]) -> int:
    """Open the prompt of the application's database, or run standard input there. The engine's client gets ARGUMENTS.

    \b
    Examples:
      zlayer db shell shop/db
      echo 'select count(*) from orders' | zlayer db shell shop/db
      zlayer db shell shop/db -- -U zlayer_admin
      zlayer db shell shop/cache -- dbsize
    """
    words = arguments[1:] if arguments[:1] == ("--",) else arguments
    commands, has_terminal = _read_commands(service), sys.stdin.isatty() and sys.stdout.isatty()
    strict = ("-v", "ON_ERROR_STOP=1") if commands.engine == "postgres" and not has_terminal else ()
    return run_session(
        connect(),
        service,
        [*commands.shell, *strict, *words],
        has_input=True,
        has_terminal=has_terminal,
        timeout_s=None,
        env={},
        user="",
        workdir="",
    )


@db.command()
@click.argument("service", type=SERVICE)
def dump(service: Target) -> None:
    """Write the application's database to standard output: as SQL, as an archive of mongodump, or as an RDB file.

    \b
    Examples:
      zlayer db dump shop/db > shop.sql
      zlayer db dump shop/db | zlayer db load shop-staging/db
    """
    if sys.stdout.isatty():
        raise click.UsageError("a dump is not printed to a terminal: add > FILE")
    request, size_bytes = SessionRequest(command=list(_read_commands(service).dump)), 0
    with StatusLine() as status:

        def write(stream: str, data: bytes) -> None:
            nonlocal size_bytes
            if stream == "stderr":
                status.clear()
            else:
                size_bytes += len(data)
                status.show(f"{_name(service)}: {format_size(size_bytes)} dumped")
            write_output(stream, data)

        code = run_command(connect(), service, request, on_output=write)
    if code != 0:
        raise DataBackupError(f"the dump of {_name(service)} is incomplete", why=f"its program exited with {code}")
    click.echo(f"{_name(service)}: {format_size(size_bytes)} dumped", err=True)


@db.command(epilog=see_also("db load"))
@click.argument("service", type=SERVICE)
@click.argument("file", type=click.File("rb"), default="-", metavar="[FILE]")
@click.option("-y", "--yes", is_flag=True, envvar="ZLAYER_AUTO_CONFIRM", help="Do not ask.")
@DELETE_FILES
def load(service: Target, file: BinaryIO, yes: bool) -> None:
    """Replace the application's database by the dump in FILE or standard input. A bad dump changes nothing.

    The dump is loaded into a new server, and the service is then stopped for seconds. Its former data is kept for 7
    days: `zlayer restore --undo`. The server's accounts, settings and other databases are copied before the stop.
    Writes to those databases wait meanwhile; stop the writers of MongoDB yourself.

    A dump is SQL, an archive of pg_dump or mongodump, or an RDB file, each also compressed by gzip. It may have another
    database's name. The application's user gets the objects of unknown owners. In PostgreSQL, roles with grants or
    policies are created without a login, and a dump whose row security does not restrict the application's user needs
    --yes until such a role has one.

    \b
    Examples:
      zlayer db load shop/db latest.dump
      ssh old-server mysqldump shop | zlayer db load shop/db
    """
    if file.isatty():
        raise click.UsageError("there is no dump: name its FILE, or pipe it in")
    name, engine, head = _name(service), _read_commands(service).engine, file.read(HEAD_BYTES)
    find_format(engine, head)
    with _terminal_as_input():
        confirm(f"The current data of {name} is kept for 7 days.\nReplace it by the dump?", yes=yes)
    after_head = file.tell() if file.seekable() else None

    def send(path: str) -> bytes:
        if after_head is not None:
            file.seek(after_head)
        with contextlib.ExitStack() as sent, StatusLine() as status:

            def read() -> Iterator[bytes]:
                yield from _read_with_progress(file, head, name, status)
                sent.enter_context(continuing(name))  # until then, Ctrl-C changes nothing

            return connect().upload(path, read(), accepts_losses="true" if yes else "false")

    with _terminal_as_input():
        answer = send_guarded(_path(service, "/dump"), send, can_repeat=after_head is not None)
    loaded = read_response(answer, DumpLoaded)
    click.echo(f"{name} has the data of the dump: {loaded.found}")
    if loaded.kept:
        click.echo(f"other databases, as they were just before: {', '.join(loaded.kept)}")
    click.echo(f"it was stopped for {loaded.stopped_s:.0f} s. To undo this: zlayer restore {name} --undo")
    for job in loaded.releases:
        click.echo(f"if the dump lacks a migration: zlayer job run {job}")
    if security := loaded.row_security:
        click.echo(printable(f"warning: {describe_exposure(security)}; {advise_login(security, name)}"), err=True)


@db.command()
@click.argument("service", type=SERVICE)
@click.option("--port", type=click.IntRange(0, MAX_PORT), default=0, help="The local port. [any free one]")
def url(service: Target, port: int) -> None:
    """Print a URL with the application's login, for a client on this machine. It works until Ctrl-C.

    \b
    Example:
      zlayer db url shop/db --port 5433
    """
    client, engine = connect(), _read_commands(service).engine
    login = read_response(client.raw("POST", _path(service, "/login")), DatabaseLogin)
    user, password, database = (quote(part, safe="") for part in (login.user, login.password, login.database))
    account = f"{user}{':' if password else ''}{password}@" if user else ""
    with listen(LOOPBACK, port) as listener:
        address = f"{LOOPBACK}:{listener.getsockname()[1]}"
        click.echo(f"{_SCHEMES.get(engine, engine)}://{account}{address}/{database}{_OPTIONS.get(engine, '')}")
        click.echo(f"{address} leads to {_name(service)} until Ctrl-C", err=True)
        forward_forever(client, service, {listener: login.port})


def _read_commands(service: Target) -> DatabaseCommands:
    return connect().get(_path(service, ""), DatabaseCommands)


def _read_with_progress(file: BinaryIO, head: bytes, name: str, status: StatusLine) -> Iterator[bytes]:
    found, piece, sent_bytes = os.fstat(file.fileno()), head, 0
    total = f" of {format_size(found.st_size)}" if stat.S_ISREG(found.st_mode) else ""
    while piece:
        yield piece
        sent_bytes += len(piece)
        status.show(f"{name}: {format_size(sent_bytes)}{total} loaded")
        piece = file.read(CHUNK_BYTES)
    status.show(f"{name}: {format_size(sent_bytes)} sent; building indexes, and switching over", is_last=True)


@contextlib.contextmanager
def _terminal_as_input() -> Iterator[None]:
    """Let a question read the terminal, although standard input is the dump."""
    piped = sys.stdin
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError):  # there is no terminal
            if sys.stderr.isatty() and not piped.isatty():
                sys.stdin = stack.enter_context(Path("/dev/tty").open(encoding="utf-8"))
        try:
            yield
        finally:
            sys.stdin = piped


def _name(service: Target) -> str:
    return f"{service.deployment}/{service.service}"


def _path(service: Target, rest: str) -> str:
    return service_path(service.deployment, service.service, f"/database{rest}")
