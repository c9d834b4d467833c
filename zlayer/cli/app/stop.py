"""`zlayer stop` and `zlayer start DEPLOYMENT[/SERVICE]`: stops all replicas, and starts as many again."""

import sys
import time
from collections.abc import Sequence
from graphlib import TopologicalSorter

import click

from zlayer.cli.app.scale import request_scale
from zlayer.cli.app.wait import wait_for_service
from zlayer.cli.confirm import confirm
from zlayer.cli.connection import connect
from zlayer.cli.deleted_files import DELETE_FILES
from zlayer.cli.families import see_also
from zlayer.cli.output import printable
from zlayer.cli.parameters import DEPLOYMENT_OR_SERVICE, DURATION, SERVICE, TextType
from zlayer.client.api_client import ApiError, deployment_path, service_path
from zlayer.client.target import Target
from zlayer.errors import InvalidError, LossNotConfirmedError
from zlayer.model.api import DeploymentProgress, ServiceDetails

TARGETS_S = 600.0  # before a start without data, the server searches the targets for backups


@click.command(epilog=see_also("stop"))
@click.argument("service", type=TextType(DEPLOYMENT_OR_SERVICE.name))
@click.option("-s", "--service", "part", metavar="NAME", help="One service of the deployment.")
@click.option("--wait/--no-wait", default=True, show_default=True, help="Wait until the last one has exited.")
@click.option("--timeout", type=DURATION, default="5m", show_default=True, help="Exit 124 when not there by then.")
@DELETE_FILES
def stop(service: str, part: str | None, wait: bool, timeout: float) -> None:
    """Drain and stop all replicas of a service, or of all services of a deployment.

    `zlayer start` starts them again. So does the next deploy, except with `scale: {mode: manual}`.

    \b
    Examples:
      zlayer stop my-app/web
      zlayer stop my-app
    """
    name = service if part is None else f"{service}/{part}"
    services = [SERVICE.convert(name, None, None)] if "/" in name or "." in name else _running_services(name)
    first, *others = _dependents_first(services)
    # The first request checks all services, so a refusal leaves them all running
    for warning in request_scale(first, 0, "zlayer stop", checks_all=bool(others)).warnings:
        click.echo(f"warning: {printable(warning)}", err=True)
    for target in others:
        request_scale(target, 0, "zlayer stop")
    _report(services, "is stopped" if wait else "is stopping", timeout if wait else None)


@click.command()
@click.argument("service", type=DEPLOYMENT_OR_SERVICE)
@click.option("--wait/--no-wait", default=True, show_default=True, help="Wait until they are ready.")
@click.option("--timeout", type=DURATION, default="5m", show_default=True, help="Exit 124 when not there by then.")
@click.option("-y", "--yes", is_flag=True, envvar="ZLAYER_AUTO_CONFIRM", help="Start without data that a backup has.")
def start(service: Target, wait: bool, timeout: float, yes: bool) -> None:
    """Start stopped services again, with as many replicas as before `zlayer stop`. Running services stay as they are.

    If a volume's data is missing, as on a new server, this gives the data up: the service starts with an empty volume.
    You are asked if a backup or a copy has the data, which `zlayer restore --all` would bring back.
    With --yes, a service that lacks no data gives up the backups that a recovery has left unused.

    \b
    Examples:
      zlayer start my-app/web
      zlayer start my-app
    """
    services = [service] if service.service else _running_services(service.deployment)
    for target in services:
        for warning in _request_start(target, yes=yes).warnings:
            click.echo(f"warning: {warning}", err=True)
    _report(services, "runs" if wait else "starts", timeout if wait else None)


def _request_start(target: Target, *, yes: bool) -> ServiceDetails:
    """Start a service. If it would lack data that can be restored, ask first; without a terminal, raise ApiError."""
    path = service_path(target.deployment, target.service, "/start")
    if not yes:
        try:
            return connect().send("POST", path, {}, ServiceDetails, timeout_s=TARGETS_S)
        except ApiError as exc:
            if not (exc.problem_type.endswith(LossNotConfirmedError.code) and sys.stdin.isatty()):
                raise
            confirm(f"{exc.what}.\nTo restore it: {exc.fix.partition(';')[0]}\nStart without that data?", yes=False)
    return connect().send("POST", f"{path}?accepts_losses=true", {}, ServiceDetails, timeout_s=TARGETS_S)


def _running_services(deployment: str) -> list[Target]:
    """Return the deployment's services except jobs and crons. Raises InvalidError when there are none."""
    details = connect().get(deployment_path(deployment, "/services"), list[ServiceDetails])
    services = [Target(deployment, service.name) for service in details if service.rtype == "service"]
    if not services:
        raise InvalidError(f"{deployment} has no services", why="it only has jobs", fix="zlayer job ls")
    return services


def _dependents_first(services: Sequence[Target]) -> Sequence[Target]:
    """Return services of one deployment so that the server learns of a dependent's stop before it stops the other."""
    if len(services) == 1:
        return services
    details = connect().get(deployment_path(services[0].deployment, "/status"), DeploymentProgress).services
    order = [*TopologicalSorter({service.name: service.depends for service in details}).static_order()]
    places = {name: place for place, name in enumerate(order) if any(name in one.depends for one in details)}
    return sorted(services, key=lambda target: -places.get(target.service, len(order)))


def _report(services: Sequence[Target], state: str, timeout_s: float | None) -> None:
    """Print each service's new state; with `timeout_s`, after it was reached."""
    deadline = time.monotonic() + (timeout_s or 0.0)
    for service in services:
        if timeout_s is not None:
            wait_for_service(connect(), service, timeout_s=max(0.0, deadline - time.monotonic()))
        click.echo(f"{service} {state}")
