"""`zlayer restart DEPLOYMENT[/SERVICE]`: replaces the containers of deployed services."""

import time

import click

from zlayer.cli.app.deploy import wait_for_revision
from zlayer.cli.app.plan import short_digests
from zlayer.cli.connection import connect
from zlayer.cli.deleted_files import DELETE_FILES, send_guarded
from zlayer.cli.parameters import DEPLOYMENT_OR_SERVICE, DURATION
from zlayer.client.api_client import ApiClient, deployment_path, service_path
from zlayer.client.deploy import wait_for_verdict
from zlayer.client.target import Target
from zlayer.model.api import DeploymentDetails, ServiceDetails
from zlayer.model.plan import RevisionView

SAME_IMAGE = click.option(
    "--same-image", is_flag=True, help="Keep the running image, even if its tag now names another."
)


def restart_action(*, same_image: bool) -> str:
    """Return the last part of the API's path for a restart."""
    return "/restart?same_image=true" if same_image else "/restart"


def print_changed_images(client: ApiClient, deployment: str, revision: int) -> None:
    """Print which images a revision changed."""
    history = client.get(deployment_path(deployment, "/revisions"), list[RevisionView])
    for change in next((entry.fields for entry in history if entry.revision == revision), ()):
        service, _, field = change.field.removeprefix("services.").partition(".")
        if field == "image" and change.after:
            before = f" (was {short_digests(change.before)})" if change.before else ""
            click.echo(f"{deployment}/{service}: image is now {short_digests(change.after)}{before}", err=True)


@click.command()
@click.argument("service", type=DEPLOYMENT_OR_SERVICE)
@SAME_IMAGE
@click.option("--if-revision", type=click.IntRange(0), default=None, help="Only when the deployment is at this one.")
@click.option("--wait/--no-wait", default=True, show_default=True, help="Wait until the new ones are ready.")
@click.option("--timeout", type=DURATION, help="Exit 124 when not ready by then. [until it is ready or has failed]")
@DELETE_FILES
def restart(service: Target, same_image: bool, if_revision: int | None, wait: bool, timeout: float | None) -> None:
    """Replace the replicas of a service, or of all services of a deployment, as an update would: by default no request
    is lost.

    They start from the image that its tag names now: the one pushed last, or the registry's.

    \b
    Examples:
      zlayer restart my-app/web
      zlayer restart my-app --same-image

    A new image is the last one pushed under its name, else the registry's. Jobs and crons with the same image name
    then use the new image, too.
    """
    client = connect()
    if service.service:
        path = service_path(service.deployment, service.service, restart_action(same_image=same_image))
        restarted = send_guarded(path, lambda to: client.send("POST", to, {}, ServiceDetails, if_match=if_revision))
        deployment, revision, warnings = restarted.deployment, restarted.revision, restarted.warnings
        name = f"{restarted.deployment}/{restarted.name}"
    else:
        path = deployment_path(service.deployment, restart_action(same_image=same_image))
        accepted = send_guarded(path, lambda to: client.send("POST", to, {}, DeploymentDetails, if_match=if_revision))
        deployment, revision, name, warnings = accepted.name, accepted.revision, accepted.name, accepted.warnings
    for warning in warnings:
        click.echo(f"warning: {warning}", err=True)
    with client.restarts.tolerate(timeout):
        print_changed_images(client, deployment, revision)
        if wait:
            started_at = time.monotonic()
            ready = wait_for_revision(client, deployment, revision, timeout_s=timeout)
            left_s = None if timeout is None else started_at + timeout - time.monotonic()
            wait_for_verdict(client, ready, timeout_s=left_s, service=service.service)
    click.echo(f"{name} {'has restarted' if wait else 'restarts'}")
