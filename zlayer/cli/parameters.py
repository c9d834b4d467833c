"""Types of arguments and options that several commands take: deployments, services, replicas and durations."""

import os
import re
from typing import Any

import click

from zlayer.client.target import Target, parse_target
from zlayer.errors import InvalidError

KUBECTL_KINDS = ("deployment", "deployments", "deploy")  # kubectl users write `deployment/shop`


class TargetType(click.ParamType[Target]):
    """`DEPLOYMENT/SERVICE`, and with `takes_replica` one replica of the service."""

    def __init__(self, *, takes_replica: bool, replica_name: str = "REPLICA") -> None:
        self._takes_replica = takes_replica
        self.name = f"DEPLOYMENT/SERVICE[/{replica_name}]" if takes_replica else "DEPLOYMENT/SERVICE"

    def get_metavar(self, param: click.Parameter, ctx: click.Context) -> str:
        """Return the text for the usage line."""
        return self.name

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> Target:
        """Parse, or fail with the part that is wrong."""
        if isinstance(value, Target):
            return value
        text = str(value)
        try:
            target = parse_target(text) if text else Target("")
        except InvalidError as exc:
            self.fail(f"{exc.what}; the argument is {self.name}", param, ctx)
        if not target.service:
            example = text if re.fullmatch(r"[A-Za-z0-9][\w-]*", text, re.ASCII) else "web"
            other = f" or {text}/web" if example == text != "web" else ""
            self.fail(f"{text!r} is not {self.name}, e.g. my-app/{example}{other}", param, ctx)
        if target.replica and not self._takes_replica:
            service = f"{target.deployment}/{target.service}"
            self.fail(f"{text!r} names one replica, but the command is for a whole service: {service}", param, ctx)
        return target


class DeploymentOrServiceType(click.ParamType[Target]):
    """`DEPLOYMENT[/SERVICE]`. Without a service, the target's `service` is empty."""

    name = "DEPLOYMENT[/SERVICE]"

    def get_metavar(self, param: click.Parameter, ctx: click.Context) -> str:
        """Return the text for the usage line."""
        return self.name

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> Target:
        """Parse, or fail with the part that is wrong."""
        if isinstance(value, Target):
            return value
        text = str(value)
        return SERVICE.convert(text, param, ctx) if "/" in text or "." in text or not text else Target(text)


class TextType(click.ParamType[str]):
    """Text that the command parses itself, because other options complete it. The usage line shows `name`."""

    def __init__(self, name: str) -> None:
        self.name = name

    def get_metavar(self, param: click.Parameter, ctx: click.Context) -> str:
        """Return the text for the usage line."""
        return self.name


class DeploymentType(click.ParamType[str]):
    """A deployment's name."""

    name = "DEPLOYMENT"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Refuse the name of a service or replica: the command would affect the whole deployment."""
        text = str(value)
        if "=" in text:  # as in `env set KEY=value`; no message may repeat that word
            self.fail("the deployment's name is missing before NAME=VALUE", param, ctx)
        kind, _, name = text.partition("/")
        if kind in KUBECTL_KINDS and name and "/" not in name:
            return name
        if "/" in text:
            self.fail(f"{text!r} is a part of a deployment, but the command is for all of it: {kind}", param, ctx)
        return text


class DurationType(click.ParamType[float]):
    """A duration in the grammar of deployment files, such as `90s` or `1m30s`, as seconds."""

    name = "duration"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        """Parse, or fail with an example."""
        if isinstance(value, int | float):
            return float(value)
        from zlayer.spec import parse_duration  # slow to import

        try:
            return parse_duration(value)
        except ValueError as exc:
            why = f": {exc}" if str(exc) else ""
            self.fail(f"{value!r} is not a duration such as 30s or 1m30s{why}", param, ctx)


DEPLOYMENT = DeploymentType()
SERVICE = TargetType(takes_replica=False)
DEPLOYMENT_OR_SERVICE = DeploymentOrServiceType()
REPLICA = TargetType(takes_replica=True)
RUN = TargetType(takes_replica=True, replica_name="RUN")
DURATION = DurationType()


def combine_target(text: str, deployment: str | None, replica: int | None) -> Target:
    """Return the target `DEPLOYMENT[/SERVICE[/REPLICA]]`, whose first and last part may be given by options."""
    if deployment is None and replica is None:
        return REPLICA.convert(text, None, None) if "/" in text or "." in text or not text else Target(text)
    name = text if deployment is None else f"{deployment}/{text}"
    if replica is not None and REPLICA.convert(name, None, None).replica:
        raise click.UsageError(f"{text!r} names a replica already: leave out -i.")
    return REPLICA.convert(name if replica is None else f"{name}/{replica}", None, None)


def parse_variable(text: str) -> tuple[str, str]:
    """Return name and value of `--env NAME=VALUE`, or of `--env NAME` with the caller's own value."""
    name, has_value, value = text.partition("=")
    if not name:
        raise click.UsageError(f"--env {text!r} is not NAME=VALUE")
    if not has_value and name not in os.environ:
        raise click.UsageError(f"--env {name}: there is no such variable here; type NAME=VALUE")
    return name, value if has_value else os.environ[name]


def check_environment(_context: click.Context, _option: click.Parameter, name: str | None) -> str:
    """Return the name of an environment, or "" without the option. An unset variable must not mean production."""
    if name == "":
        raise click.BadParameter("it is empty; name an environment, or production")
    if name is not None and "=" in name:
        raise click.BadParameter("it names an environment, such as staging; write variables below env in the file")
    return name or ""


environment_option = click.option(
    "--env",
    "environment",
    metavar="NAME",
    callback=check_environment,
    help="An entry of the file's `environments`. [production]",
)
