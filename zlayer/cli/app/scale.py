"""`zlayer scale DEPLOYMENT/SERVICE N`: sets how many replicas a service has."""

import time

import click

from zlayer.cli.app.wait import wait_for_service
from zlayer.cli.connection import connect
from zlayer.cli.deleted_files import DELETE_FILES, send_guarded
from zlayer.cli.output import printable
from zlayer.cli.parameters import DURATION, TargetType
from zlayer.client.api_client import service_path
from zlayer.client.target import Target
from zlayer.model.api import ScaleRequest, ServiceDetails


class _ServiceType(TargetType):
    """Explains what to type instead of docker compose's `web=3`."""

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> Target:
        """Parse, or fail with the part that is wrong."""
        name, equals_sign, count = str(value).partition("=")
        if equals_sign and name:
            target = name if "/" in name else f"DEPLOYMENT/{name}"
            self.fail(f"{value!r} contains the number; type: zlayer scale {target} {count or 'N'}", param, ctx)
        return super().convert(value, param, ctx)


@click.command()
@click.argument("service", type=_ServiceType(takes_replica=False))
@click.argument("replicas", type=click.IntRange(0))
@click.option("--if-revision", type=click.IntRange(0), default=None, help="Only when the deployment is at this one.")
@click.option("--wait/--no-wait", default=True, show_default=True, help="Wait until they are ready.")
@click.option("--timeout", type=DURATION, default="5m", show_default=True, help="Exit 124 when not there by then.")
@DELETE_FILES
def scale(service: Target, replicas: int, if_revision: int | None, wait: bool, timeout: float) -> None:
    """Set how many REPLICAS a service has.

    With `mode: fixed` the number holds until the next deploy. With targets it holds for the service's `cooldown`; 0
    holds until you change it.

    \b
    Example:
      zlayer scale my-app/web 5
    """
    leaving = _list_leaving(service) if wait else []
    accepted = request_scale(service, replicas, "zlayer scale", if_revision=if_revision)
    for warning in accepted.warnings:
        click.echo(f"warning: {printable(warning)}", err=True)
    count = replicas
    if wait:
        count = wait_for_service(connect(), service, timeout_s=timeout, ignored=leaving).desired_replicas
    text = "1 replica" if count == 1 else f"{count} replicas"
    state = "wanted" if not wait else "runs" if count == 1 else "run"
    changed = f", not {replicas}: the number was changed again meanwhile" if count != replicas else ""
    click.echo(f"{service}: {text} {state}{changed}")
    if accepted.scale is not None and accepted.scale.held_until is not None:
        left_s = accepted.scale.held_until - time.time()
        click.echo(
            f"held for another {left_s:.0f} s; then its targets decide" if left_s > 0 else "its targets decide now"
        )


def _list_leaving(service: Target) -> list[str]:
    """Return the allocations that already drain or stop."""
    details = connect().get(service_path(service.deployment, service.service), ServiceDetails)
    return [replica.allocation for replica in details.instances if replica.is_leaving]


def request_scale(
    service: Target, replicas: int, reason: str, *, if_revision: int | None = None, checks_all: bool = False
) -> ServiceDetails:
    """Set how many replicas a service should have. `checks_all`: the deployment's other services stop next, so the
    server also refuses for their files."""
    path = service_path(service.deployment, service.service, "/scale?checks_all=true" if checks_all else "/scale")
    request = ScaleRequest(replicas=replicas, reason=reason)
    return send_guarded(path, lambda to: connect().send("POST", to, request, ServiceDetails, if_match=if_revision))
