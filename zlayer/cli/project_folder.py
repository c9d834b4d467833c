"""Lets users leave out the deployment's name in a project's folder: `zlayer logs web` for `zlayer logs shop/web`.

The name is added only at a terminal, and only where the command would fail without it. Commands that delete or replace
data are not in the table. A project with `environments` gets the name only for commands that change nothing.
"""

import http
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Literal, NamedTuple

import click

from zlayer.cli.connection import connect
from zlayer.client.api_client import ApiClient, ApiError, deployment_path
from zlayer.model.api import DeploymentProgress, ServiceDetails

FILE = "zlayer.yaml"
_MAX_FILE_BYTES = 1 << 20
_TOP_LEVEL = re.compile(r"""(?m)^["']?(deployment|environments)["']?[ \t]*:[ \t]*["']?([\w-]*)""")
_KEY = re.compile(r"""([\w-]+)["']?[ \t]*:""")
_VARIABLE = re.compile(r"\w+=.*|[A-Z_][A-Z0-9_]*", re.ASCII | re.DOTALL)

# What a command takes first: either a deployment or one of its services, only one of these, or a deployment before
# variables. Without an argument, `service` and `database` take the only one that the deployment has.
Argument = Literal["either", "deployment", "service", "database", "variables"]
READING: Mapping[str, Argument] = {
    **dict.fromkeys(("logs", "why", "describe", "cache status"), "either"),
    **dict.fromkeys(("rollout status", "rollout history", "env ls"), "deployment"),
    **dict.fromkeys(("get replicas", "attach", "job logs", "port-forward", "backup ls"), "service"),
    **dict.fromkeys(("db url", "db dump"), "database"),
}
CHANGING: Mapping[str, Argument] = {
    **dict.fromkeys(("restart", "start", "stop", "rollout restart"), "either"),
    **dict.fromkeys(("rollout pause", "rollout resume", "rollout promote"), "either"),
    **dict.fromkeys(("scale", "exec", "run", "freeze", "thaw", "backup create", "cache purge"), "service"),
    **dict.fromkeys(("job run", "job cancel", "cron enable", "cron disable", "cron trigger"), "service"),
    **dict.fromkeys(("maintenance on", "maintenance off", "proxy pause", "proxy resume"), "service"),
    "db shell": "database",
    **dict.fromkeys(("env set", "env rm"), "variables"),
}


class Project(NamedTuple):
    """What the deployment file in a folder says about itself."""

    deployment: str
    has_environments: bool
    keys_of_environments: frozenset[str]  # all keys from there on, at any depth


def read_project(folder: Path) -> Project | None:
    """Return the project in a folder; None: it has no file with a name. Reads no more, so mistakes do not matter."""
    from zlayer.base.files import decode_text

    try:
        with (folder / FILE).open("rb") as file:
            text = decode_text(file.read(_MAX_FILE_BYTES), errors="replace")
    except OSError:
        return None
    found = {line[1]: line for line in _TOP_LEVEL.finditer(text)}
    if "deployment" not in found or not found["deployment"][2]:
        return None
    below = text[found["environments"].end() :] if "environments" in found else ""
    return Project(found["deployment"][2], "environments" in found, frozenset(_KEY.findall(below)))


def add_project_name(root: click.Context, name: str, command: click.Command, words: list[str]) -> list[str]:
    """Return the words after a command's `name`, with the project's deployment where that is missing.

    Raises click.UsageError if the user has to type the name, and ZlayerError if the server does not answer.
    """
    path, start = [name], 0
    while isinstance(command, click.Group) and start < len(words):
        if (below := command.get_command(root, words[start])) is None:
            return words
        path.append(words[start])
        command, start = below, start + 1
    key, arguments = " ".join(path), words[start:]
    kind = READING.get(key) or CHANGING.get(key)
    if kind is None or (project := read_project(Path())) is None:
        return words
    first = next(param for param in command.params if isinstance(param, click.Argument))
    parsed = _parse(root, command, arguments)
    if parsed is None or parsed.get("help") is True:
        return words
    if first.name != "deployment" and isinstance(parsed.get("deployment"), str):  # `logs --deployment`
        return words
    word = parsed.get(first.name or "")
    root.obj.update(root.params)  # the group's own function, which selects the server, runs only later
    if isinstance(word, str):
        target = _complete_word(connect(), project.deployment, kind, word)
    else:
        target = _choose_target(connect(), project.deployment, kind) if first.required else ""
    if not target:
        return words
    if key in CHANGING and project.has_environments:
        environment = parsed.get("environment")
        if isinstance(environment, str):
            example = f"zlayer {key} {target} --env {environment} …"
        else:
            example = f"for production, zlayer {key} {target} …"
        raise click.UsageError(f"{FILE} has environments, so a change needs the name: {example}")
    click.echo(f"using {target}, from {FILE}", err=True)
    if not isinstance(word, str) or kind == "variables":
        return [*words[:start], target, *arguments]
    # An option's value can equal `word`, so `_parse` decides which occurrence is the positional argument.
    for index in (index for index, one in enumerate(arguments) if one == word):
        changed = [*arguments[:index], target, *arguments[index + 1 :]]
        if (_parse(root, command, changed) or {}).get(first.name or "") == target:
            return [*words[:start], *changed]
    return words


def _parse(root: click.Context, command: click.Command, arguments: Sequence[str]) -> Mapping[str, object] | None:
    """Return the words of each parameter; None: the command refuses an option."""
    context = click.Context(command, parent=root, **command.context_settings)
    try:
        return command.make_parser(context).parse_args(list(arguments))[0]
    except click.UsageError:
        return None


def _choose_target(client: ApiClient, deployment: str, kind: Argument) -> str:
    """Return the argument of a command that has none; empty: there is no single candidate."""
    if kind not in ("service", "database"):
        return deployment
    services = [service for service in _list_services(client, deployment) or () if service.rtype == "service"]
    if kind == "database":  # beside another database, Redis is usually a cache
        databases = [service for service in services if service.database]
        services = [service for service in databases if service.database != "redis"] or databases
    return f"{deployment}/{services[0].name}" if len(services) == 1 else ""


def _complete_word(client: ApiClient, deployment: str, kind: Argument, word: str) -> str:
    """Return what replaces a first argument that is a service's name, or what precedes a variable; else nothing."""
    if kind == "deployment" or (kind == "variables" and not _VARIABLE.fullmatch(word)):
        return ""
    if kind == "variables":
        return deployment if "=" in word or _list_services(client, word) is None else ""
    if not re.fullmatch(r"[\w-]+", word) or word.lower() == deployment.lower():
        return ""
    if all(service.name != word for service in _list_services(client, deployment) or ()):
        return ""
    is_deployment = kind == "either" and _list_services(client, word) is not None
    return "" if is_deployment else f"{deployment}/{word}"


def _list_services(client: ApiClient, deployment: str) -> Sequence[ServiceDetails] | None:
    """Return the services of a deployment; None: there is no such deployment for this caller."""
    try:
        return client.get(deployment_path(deployment, "/status"), DeploymentProgress).services
    except ApiError as exc:
        if exc.status in (http.HTTPStatus.NOT_FOUND, http.HTTPStatus.FORBIDDEN, http.HTTPStatus.BAD_REQUEST):
            return None
        raise
