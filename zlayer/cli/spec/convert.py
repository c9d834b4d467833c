"""`zlayer convert`: converts compose files to a deployment file. Needs no running node."""

import os
import shutil
from pathlib import Path

import click
import msgspec

from zlayer.cli.ship.build_core import PROGRAMS
from zlayer.cli.spec.convert_steps import first_steps
from zlayer.cli.spec.files import is_stdin, list_names, read_bytes, read_if_exists
from zlayer.errors import InvalidError

FILE = click.Path(exists=True, dir_okay=False, allow_dash=True, path_type=Path)


@click.command()
@click.argument("files", nargs=-1, type=FILE)
@click.option(
    "-o",
    "--output",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Write the deployment file there, unless it exists.",
)
@click.option(
    "--secrets",
    "secrets_file",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Write passwords there and only refer to them. `zlayer secret import` stores them.",
)
@click.option("--profile", "profiles", multiple=True, help="Include the services of this profile; *: of all profiles.")
@click.option(
    "--host",
    "hosts",
    multiple=True,
    metavar="[SERVICE=]HOST",
    help="Serve the public port of SERVICE by HTTPS at HOST. SERVICE is needed if several have public ports.",
)
def convert(
    files: tuple[Path, ...],
    output: Path | None,
    secrets_file: Path | None,
    profiles: tuple[str, ...],
    hosts: tuple[str, ...],
) -> None:
    """Convert compose FILES to a deployment file; later ones change earlier ones, as with `docker compose -f`.

    Without FILES it reads those that docker compose would read here; `-` is standard input. Settings that could not be
    converted are listed on standard error with their lines, and then the steps before the first deploy.

    \b
    Examples:
      zlayer convert -o shop.yaml && zlayer deploy shop.yaml
      zlayer convert compose.yaml --host www.example.com
      zlayer convert -o shop.yaml --secrets shop.secrets
      zlayer convert compose.yaml compose.prod.yaml --profile monitoring

    Passwords are recognized by the names of variables and options, and in URLs. Their values are then also found in
    other places, unless they are short or plain words such as `postgres`. With --secrets, one in a variable or a
    mounted text file becomes a reference to the secret. One in a command or health check becomes a variable that a
    shell inserts, if the command is a shell script already or the image is the official one of Redis, Valkey,
    PostgreSQL, MySQL, MariaDB or MongoDB. A build argument from a variable becomes $E:NAME. Any other place gets a
    warning.
    """
    from zlayer.convert import Disk, write_env_line
    from zlayer.convert import convert as convert_files

    for new in filter(None, (output, secrets_file)):
        if new.exists():
            raise InvalidError(f"{new} exists already", fix="name another file, or remove it")
    files = files or _named_files() or _default_files()
    stdin_content = {str(Path("stdin").absolute()): read_bytes(Path("-"))} if any(map(is_stdin, files)) else {}
    names = tuple(str(Path("stdin" if is_stdin(file) else file).absolute()) for file in files)
    disk = Disk(lambda path: stdin_content[path] if path in stdin_content else read_if_exists(path), list_names)
    folder = str((output or Path("file")).absolute().parent)
    converted = convert_files(
        names, disk, os.environ, frozenset(profiles), hosts, folder, moves_passwords=secrets_file is not None
    )
    if output is None:
        click.echo(converted.text, nl=False)
    else:
        _write_private(output, converted.text)
    if secrets_file is not None and converted.secrets:
        _write_private(secrets_file, "".join(write_env_line(*entry) for entry in converted.secrets.items()))
    current_folder = f"{Path.cwd()}/"
    for remark in converted.remarks:
        click.echo(str(remark).removeprefix(current_folder), err=True)
    can_ship = bool(converted.needs.images) and any(map(shutil.which, PROGRAMS))
    needs = msgspec.structs.replace(converted.needs, images=()) if can_ship else converted.needs
    steps = first_steps(needs, hosts[0].rpartition("=")[2] if hosts else "SERVER")
    if secrets_file is not None and converted.secrets:
        steps = [f"zlayer secret import {secrets_file} --grant {converted.deployment} && rm {secrets_file}", *steps]
    name = output or "FILE"
    if output is not None:
        click.echo(f"{output}: valid; {'first' if steps else 'next'}:", err=True)
    elif steps:
        click.echo("before the first deploy:", err=True)
    if output is not None or steps:
        click.echo(
            "".join(f"  {step}\n" for step in (*steps, f"zlayer {'ship' if can_ship else 'deploy'} {name}")),
            err=True,
            nl=False,
        )


def _write_private(file: Path, text: str) -> None:
    """Write a new file that only its owner can read, since it may contain passwords."""
    file.touch(0o600, exist_ok=False)
    file.write_text(text, encoding="utf-8")


def _named_files() -> tuple[Path, ...]:
    """Return the files that COMPOSE_FILE names. Raises InvalidError."""
    from zlayer.convert import named_files

    files = tuple(map(Path, named_files(str(Path.cwd()), read_if_exists, os.environ)))
    for file in files:
        if not file.is_file():
            raise InvalidError(f"there is no file {file}", why="COMPOSE_FILE names it", fix="correct the variable")
    return files


def _default_files() -> tuple[Path, ...]:
    """Return the compose files of the current folder, or of its nearest parent that has some. Raises InvalidError."""
    from zlayer.convert import usual_files

    current_folder = Path.cwd()
    for folder in (current_folder, *current_folder.parents):
        if names := usual_files([path.name for path in folder.iterdir()]):
            return tuple(folder / name if folder != current_folder else Path(name) for name in names)
    raise InvalidError("there is no compose.yaml here", fix="name the file: `zlayer convert FILE`")
