"""`zlayer repo`: the server deploys each push to a branch."""

import sys
from pathlib import Path

import click

from zlayer.base.files import decode_text, write_atomically
from zlayer.cli.app.consent import ALLOW_MACHINE, LEAVE_VOLUME, YES
from zlayer.cli.app.update_backup import NO_BACKUP, is_backup_skipped
from zlayer.cli.confirm import confirm
from zlayer.cli.connection import connect
from zlayer.cli.deleted_files import DELETE_FILES, list_given_up
from zlayer.cli.lazy import AliasGroup
from zlayer.cli.output import Rows, names_of, output_option, print_response, printable
from zlayer.cli.parameters import environment_option
from zlayer.cli.public_address import host_from_here
from zlayer.cli.repo.following import PATH, follow_own_run, follow_run, print_output, repo_path
from zlayer.cli.secrets.secret_input import read_bytes, read_value
from zlayer.cli.ship.repository import ask_git, find_root
from zlayer.errors import InvalidError
from zlayer.model.repos.address_core import is_inner_path, parse_address
from zlayer.model.repos.api import AddRequest, KeptFiles, RepoView, RunOutput, RunRequest
from zlayer.model.repos.records import ShipOptions, short_commit

ENV_FILE = click.option(
    "--env-file",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Values for this run, as in a .env beside the project. The server keeps those that the app needs.",
)


@click.group(cls=AliasGroup)
def repo() -> None:
    """Let the server deploy each push to a branch of a git repository. It needs no CI and no open port.

    \b
    Examples:
      zlayer repo add git@github.com:acme/shop.git --host shop.example.com
      zlayer repo ls
      zlayer repo logs shop
    """


@repo.command()
@click.argument("url", required=False)
@click.option("--branch", default="", metavar="NAME", help="The branch to follow. [the repository's default]")
@environment_option
@click.option("--file", default="", metavar="PATH", help="What `zlayer ship` would get, from the repository's top.")
@click.option(
    "--token", "has_token", is_flag=True, help="Read a token for an https address from the terminal or input."
)
@click.option("--host", "hosts", multiple=True, help="As for `zlayer ship`: serve the app by HTTPS under this name.")
@click.option("--port", type=click.IntRange(1, 65535), help="The port on which the program listens in its container.")
@ENV_FILE
@YES
@ALLOW_MACHINE
@LEAVE_VOLUME
@DELETE_FILES
def add(
    url: str | None,
    branch: str,
    environment: str,
    file: str,
    has_token: bool,
    hosts: tuple[str, ...],
    port: int | None,
    env_file: Path | None,
    yes: bool,
    allow_machine: bool,
    left_volumes: tuple[str, ...],
) -> int:
    """Deploy the repository at URL as `zlayer ship` would, and then each push to it. Needs an admin.

    URL is an ssh or https address; by default, that of this folder's `origin`. For ssh, the command prints a deploy
    key. Whoever can push runs commands as root on the builder. Repeat the command to change the branch or the token.
    The guide is docs/git.md.

    \b
    Examples:
      zlayer repo add git@github.com:acme/shop.git --host shop.example.com --env-file .env
      zlayer repo add https://github.com/acme/shop.git --token
      zlayer repo add --env staging --branch develop
    """
    if url is None:
        url, file = _read_origin(file)
    if parse_address(url).scheme != "https" and has_token:
        raise InvalidError("a token needs an https address", fix="leave --token out, or give the https address")
    client = connect()
    request = AddRequest(
        url=url,
        branch=branch,
        token=_read_token() if has_token else "",
        environment=environment,
        file=file,
        hosts=hosts,
        port=port or 0,
        server_host=host_from_here(client.transport.where) if client.is_remote else "",
        options=_collect_options(left_volumes, yes=yes, allows_machine=allow_machine),
        env_file=_read_env_file(env_file),
    )
    view = client.send("POST", PATH, request, RepoView)
    if (code := _follow(view)) != 0 and client.get(repo_path(view.id), RepoView).state == "new":
        click.echo("pushes are not deployed until this command has succeeded", err=True)
    return code


@repo.command("ls")
@output_option
def list_repos(output: str) -> None:
    """List the repositories, with the head of each branch and the commit that runs.

    \b
    Example:
      zlayer repo ls
    """
    print_response(connect().raw("GET", PATH), output, list[RepoView], _table, names_of)


@repo.command()
@click.argument("name")
@click.option("-f", "--follow", is_flag=True, help="Print further output until the run has ended.")
def logs(name: str, follow: bool) -> None:
    """Print the output of the last run for the deployment NAME.

    \b
    Example:
      zlayer repo logs shop
    """
    client = connect()
    output = client.get(repo_path(name, "/output"), RunOutput)
    run = output.run
    if follow and run.ended_at is None:
        run = follow_run(client, name, run.number)
    else:
        print_output(output.text, output.skipped, err=False)
    trouble = f": {run.trouble.what}" if run.trouble is not None else ""
    click.echo(printable(f"run {run.number}, by {run.by or 'a push'}, {run.state}{trouble}"), err=True)


@repo.command()
@click.argument("name")
@ENV_FILE
@YES
@ALLOW_MACHINE
@LEAVE_VOLUME
@DELETE_FILES
@NO_BACKUP
def deploy(name: str, env_file: Path | None, yes: bool, allow_machine: bool, left_volumes: tuple[str, ...]) -> int:
    """Show the plan for the head of the branch, ask, and deploy it with your rights. Exits as `zlayer ship` does.

    This answers a push that waits, and follows the repository again after a recovery or `zlayer down`.

    \b
    Examples:
      zlayer repo deploy shop
      zlayer repo deploy shop --env-file .env
    """
    client = connect()
    options = _collect_options(left_volumes, yes=yes, allows_machine=allow_machine)
    request = RunRequest(options=options, env_file=_read_env_file(env_file))
    view = client.get(repo_path(name), RepoView)
    if view.run is not None and view.run.ended_at is None and not view.run.by:
        click.echo("waiting   for the run of a push", err=True)
        follow_run(client, view.id, view.run.number)
    return _follow(client.send("POST", repo_path(view.id, "/runs"), request, RepoView))


@repo.command()
@click.argument("name")
@click.option("-y", "--yes", is_flag=True, envvar="ZLAYER_AUTO_CONFIRM", help="Replace files that differ.")
def files(name: str, yes: bool) -> None:
    """Write the files that only the server has, such as zlayer.yaml, into this checkout.

    Edit and commit them: a committed file wins over the server's.

    \b
    Example:
      zlayer repo files shop
    """
    kept, root = connect().get(repo_path(name, "/files"), KeptFiles).files, find_root(Path())
    texts = {_locate_file(root, path): text.encode() for path, text in kept.items()}
    if differing := [
        str(path.relative_to(root)) for path in texts if path.exists() and path.read_bytes() != texts[path]
    ]:
        confirm(printable(f"Replace your {', '.join(differing)}?"), yes=yes)
    for path, text in texts.items():
        write_atomically(path, text, mode=0o644)
        click.echo(printable(f"wrote {path.relative_to(root)}"))
    if not texts:
        click.echo(f"the server keeps no files for {printable(name)}: the repository has all of them", err=True)


@repo.command("rm")
@click.argument("name")
@click.option("-y", "--yes", is_flag=True, envvar="ZLAYER_AUTO_CONFIRM", help="Do not ask.")
def remove(name: str, yes: bool) -> None:
    """Deploy no more pushes to NAME, and delete the key or token. The deployment stays. Needs an admin.

    \b
    Example:
      zlayer repo rm shop
    """
    client = connect()
    view = client.get(repo_path(name), RepoView)
    question = f"Deploy no more pushes to {view.name}?"
    if view.files:
        question = f"Only the server has {', '.join(view.files)} (zlayer repo files {view.name}). {question}"
    confirm(printable(question), yes=yes)
    client.raw("DELETE", repo_path(view.id))
    click.echo(
        f"{view.name} is no longer followed" + ("; remove its deploy key at the host" if view.deploy_key else "")
    )


def _follow(view: RepoView) -> int:
    for warning in view.warnings:
        click.echo(f"warning: {printable(warning)}", err=True)
    return follow_own_run(connect(), view.id, view.run.number if view.run is not None else 0)


def _collect_options(left_volumes: tuple[str, ...], *, yes: bool, allows_machine: bool) -> ShipOptions:
    return ShipOptions(
        yes=yes,
        allows_machine=allows_machine,
        leave_volumes=left_volumes,
        delete_files=tuple(list_given_up()),
        no_backup=is_backup_skipped(),
        can_answer=_has_terminal(),
    )


def _has_terminal() -> bool:
    return sys.stdin is not None and sys.stdin.isatty()


def _read_origin(file: str) -> tuple[str, str]:
    """Return the address of this folder's repository, and the path of the project in it."""
    urls = ask_git(Path(), "config", "-z", "--get", "remote.origin.url")
    if not urls:
        raise click.UsageError("this folder has no git repository with the remote `origin`: zlayer repo add URL")
    inner = Path.cwd().relative_to(find_root(Path()))
    return urls[0], file or ("" if inner == Path() else inner.as_posix())


def _read_token() -> str:
    if _has_terminal():
        return str(click.prompt("Token", hide_input=True, err=True)).strip()
    return (read_value("the token", None, is_random=False, is_raw=False).text or "").strip()


def _read_env_file(path: Path | None) -> str | None:
    try:
        return None if path is None else decode_text(read_bytes(path))
    except UnicodeDecodeError as exc:
        raise InvalidError(f"{path} is not UTF-8 text", fix="save it as UTF-8") from exc


def _locate_file(root: Path, name: str) -> Path:
    path = root / name
    if not is_inner_path(name) or not path.parent.is_dir() or not path.resolve().is_relative_to(root):
        raise InvalidError(
            f"this checkout has no place for {printable(name)}", fix="type this in the repository's clone"
        )
    return path


def _table(repos: list[RepoView]) -> Rows:
    return ("NAME", "REPOSITORY", "BRANCH", "HEAD", "RUNS", "STATE"), [
        (
            one.name,
            one.url or "(pasted)",
            one.branch or "-",
            short_commit(one.head) or "-",
            one.running or "-",
            f"{one.state}: {one.message}" if one.message else one.state,
        )
        for one in repos
    ]
