"""`zlayer env`: variables that the server keeps for a deployment, beside its file."""

import re
import sys
import time
from collections.abc import Sequence
from pathlib import Path

import click

from zlayer.base.files import decode_text
from zlayer.base.redact import is_secret_name
from zlayer.cli.connection import connect
from zlayer.cli.deleted_files import DELETE_FILES
from zlayer.cli.lazy import AliasGroup
from zlayer.cli.output import Rows, names_of, output_option, print_response, printable
from zlayer.cli.parameters import DEPLOYMENT, environment_option
from zlayer.cli.project_folder import read_project
from zlayer.cli.secrets.secret_input import read_bytes, read_value
from zlayer.cli.secrets.stored_variables import read_variables, send_variables
from zlayer.client.api_client import ApiClient
from zlayer.errors import ConflictError, DeployFailedError, TimedOutError
from zlayer.model.security.variables import (
    VARIABLE_NAME,
    VariablesRequest,
    VariableView,
)

_SOURCES = {"stored": "zlayer env", "file": "the file", "node": "the node"}
_DOTTED_NAME = re.compile(r"[A-Za-z_]\w*(?:[.-]\w+)+", re.ASCII)


@click.group(cls=AliasGroup)
def env() -> None:
    """Environment variables that the server keeps, encrypted. A change needs no build and no edit of the file.

    Every later `ship` or `deploy` keeps them, also from CI.

    \b
    Examples:
      zlayer env set shop STRIPE_KEY LOG_LEVEL=debug
      zlayer env ls shop
      zlayer env rm shop LOG_LEVEL
    """


@env.command("ls")
@click.argument("deployment", type=DEPLOYMENT)
@environment_option
@output_option
def list_variables(deployment: str, environment: str, output: str) -> None:
    """List each variable with its source and its services. Secret and stored values are never shown.

    \b
    Example:
      zlayer env ls shop --env staging
    """
    print_response(read_variables(connect(), deployment, environment), output, list[VariableView], _table, names_of)


@env.command("set")
@click.argument("deployment", type=DEPLOYMENT)
@click.argument("variables", metavar="[NAME[=VALUE]]...", nargs=-1)
@click.option(
    "--from-file",
    type=click.Path(path_type=Path),
    help="Read a .env file; with one NAME, read its value. -: from standard input.",
)
@click.option(
    "--service",
    "services",
    multiple=True,
    metavar="NAME",
    help="Only this service gets them; may be repeated. [as before; else all that insert ${NAME}, or whose image "
    "`ship` has built]",
)
@environment_option
@DELETE_FILES
def set_variables(
    deployment: str, variables: tuple[str, ...], from_file: Path | None, services: tuple[str, ...], environment: str
) -> None:
    """Store variables, and wait until the services run with them. A result that is not healthy is rolled back.

    The value of a NAME without `=` is asked for, or read from a pipe. Do that for keys and passwords: other processes
    can read a command line.

    \b
    Examples:
      zlayer env set shop STRIPE_KEY LOG_LEVEL=debug
      zlayer env set shop --from-file .env.production
      zlayer env set shop --env preview --service worker QUEUE=slow

    In a compose project, the value replaces ${NAME} in the services' variables. Of a .env file, values for a laptop
    are skipped, such as DEBUG=1 and addresses on localhost. `--env preview` sets the variables of all previews. A
    paused rollout stays paused: the value is stored, and the command exits 1.
    """
    values, asked = _parse_arguments(variables)
    if not variables and from_file is None:
        raise click.UsageError(f"name a variable, for example: zlayer env set {deployment} LOG_LEVEL=debug")
    if len(asked) > 1 and (from_file is not None or not sys.stdin.isatty()):
        raise click.UsageError("a file or pipe gives the value of one NAME; for several, read a .env by --from-file")
    client = connect()
    read_variables(client, deployment, environment)  # a wrong name fails before a value is typed
    if exposed := [name for name, value in values.items() if value and is_secret_name(name)]:
        click.echo(f"note: your shell's history now has {', '.join(exposed)}. Without =VALUE, zlayer asks", err=True)
    values |= {name: _read_text(name, from_file) for name in asked}
    dotenv = decode_text(read_bytes(from_file), errors="replace") if from_file is not None and not asked else ""
    request = VariablesRequest(
        environment=environment,
        is_declared=_is_declared(deployment, environment),
        values=values,
        dotenv=dotenv,
        services=services,
    )
    _change(client, deployment, request)


@env.command("rm")
@click.argument("deployment", type=DEPLOYMENT)
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
@environment_option
@DELETE_FILES
def remove_variables(deployment: str, names: tuple[str, ...], environment: str) -> None:
    """Remove stored variables, and wait until the services run without them. `zlayer rollout undo` returns them.

    \b
    Example:
      zlayer env rm shop LOG_LEVEL
    """
    _change(connect(), deployment, VariablesRequest(environment=environment, remove=tuple(dict.fromkeys(names))))


def _parse_arguments(words: Sequence[str]) -> tuple[dict[str, str], list[str]]:
    """Return the values on the command line, and the names without one. No message repeats a word: it may be a key."""
    values, asked = dict[str, str](), dict[str, None]()
    for position, word in enumerate(words, start=1):
        name, has_value, value = word.partition("=")
        if has_value and _DOTTED_NAME.fullmatch(name):
            raise click.UsageError(
                f"the name of variable {position} has a dot or a hyphen. Write underscores, as in "
                "SPRING_PROFILES_ACTIVE, or put the variable into `env` of the deployment file"
            )
        if not VARIABLE_NAME.fullmatch(name):
            raise click.UsageError(f"variable {position} is neither NAME nor NAME=VALUE; put no spaces around the =")
        if not has_value:
            asked[name] = None
            continue
        try:
            values[name] = value.encode().decode()
        except UnicodeEncodeError as exc:
            raise click.UsageError(f"the value of {name} is not UTF-8 text") from exc
    if asked and any(not name.isupper() for name in asked) and len(words) == len(asked) > 1:
        raise click.UsageError("write NAME=VALUE, or only NAME to be asked for the value")  # as in `env set A value`
    return values, list(asked)


def _is_declared(deployment: str, environment: str) -> bool:
    """Return whether this folder's deployment file has the environment."""
    project = read_project(Path()) if environment else None
    is_same_app = project is not None and project.deployment.lower() == deployment.lower()
    return project is not None and is_same_app and environment in project.keys_of_environments


def _read_text(name: str, path: Path | None) -> str:
    value = read_value(name, path, is_random=False, is_raw=False)
    if value.text is None:
        raise click.UsageError(f"the value of {name} is not text; encode it, for example with base64")
    return value.text


def _change(client: ApiClient, deployment: str, request: VariablesRequest) -> None:
    from zlayer.cli.secrets.variable_rollout import VariableChange, follow_change  # slow to import; `ls` needs none

    started_at = time.monotonic()
    result = send_variables(client, deployment, request)
    words = f"{deployment} --env {request.environment}" if request.environment else deployment
    if not result.revisions and (result.changed or not result.unchanged):
        names = ", ".join(result.changed)
        click.echo(f"{names}: changed for the next deploy; no service runs now" if names else "nothing has changed")
    failures = []
    for revision in result.revisions:
        try:
            click.echo(follow_change(client, VariableChange(words, request, result, started_at), revision))
        except (DeployFailedError, TimedOutError) as exc:
            # `--env preview` makes a revision in each preview, so wait for the rest before the command fails.
            failures.append(exc)
    for failure in failures[1:]:
        click.echo(f"error: {printable(str(failure))}", err=True)
    if failures:
        raise failures[0]
    if result.unchanged:
        raise ConflictError(
            f"the services keep the old value of {printable(', '.join(result.unchanged))}",
            why="the file has another one, which this command cannot store",
            fix="follow the warning above",
        )


def _table(views: list[VariableView]) -> Rows:
    return ("NAME", "SOURCE", "SERVICES", "VALUE"), [
        (
            view.name,
            _SOURCES.get(view.source, f"the secret {view.secret}"),
            ", ".join(view.services) or "-",
            view.value if view.source in ("file", "node") else "(hidden)",
        )
        for view in views
    ]
