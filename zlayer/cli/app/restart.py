"""`zlayer restart DEPLOYMENT[/SERVICE]`: replaces the containers of deployed services."""

import time
from contextlib import nullcontext
from functools import partial

import click

from zlayer.cli.app.deploy import wait_for_revision
from zlayer.cli.app.plan import short_digests
from zlayer.cli.app.update_backup import NO_BACKUP, describe_backups, is_backup_skipped, show_backups
from zlayer.cli.app.way_back import with_way_back
from zlayer.cli.connection import connect
from zlayer.cli.deleted_files import DELETE_FILES, send_guarded
from zlayer.cli.parameters import DEPLOYMENT_OR_SERVICE, DURATION
from zlayer.cli.ship.dialog import ASKING
from zlayer.client.api_client import REQUEST_TIMEOUT_S, ApiClient, deployment_path, service_path
from zlayer.client.deploy import BACKUP_S, wait_for_verdict, with_backup_choice
from zlayer.client.target import Target
from zlayer.model.api import DeploymentDetails, ServiceDetails
from zlayer.model.plan import RevisionView

SAME_IMAGE = click.option(
    "--same-image", is_flag=True, help="Keep the running image, even if its tag now names another."
)


def send_restart(
    client: ApiClient, target: Target, *, same_image: bool, if_revision: int | None = None
) -> tuple[str, int]:
    """Restart a service or a deployment, and print its backups and warnings. Return the deployment's name, and the new
    revision."""
    action = with_backup_choice(
        "/restart?same_image=true" if same_image else "/restart", is_skipped=is_backup_skipped()
    )
    may_wait = not same_image and client.get(deployment_path(target.deployment), DeploymentDetails).backs_up_updates

    def send(path: str) -> ServiceDetails | DeploymentDetails:
        post = partial(
            client.send, "POST", path, {}, if_match=if_revision, timeout_s=BACKUP_S if may_wait else REQUEST_TIMEOUT_S
        )
        with show_backups(client, target.deployment, ASKING.say) if may_wait else nullcontext():
            return post(ServiceDetails) if target.service else post(DeploymentDetails)

    if target.service:
        answer = send_guarded(service_path(target.deployment, target.service, action), send)
    else:
        answer = send_guarded(deployment_path(target.deployment, action), send)
    if answer.backups:
        ASKING.say(describe_backups(answer.backups))
    for warning in answer.warnings:
        ASKING.say(f"warning: {warning}")
    return answer.deployment if isinstance(answer, ServiceDetails) else answer.name, answer.revision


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
@NO_BACKUP
def restart(service: Target, same_image: bool, if_revision: int | None, wait: bool, timeout: float | None) -> None:
    """Replace the replicas of a service, or of all services of a deployment, as an update would: by default no request
    is lost.

    They start from the image that its tag names now: the one pushed last, or the registry's.

    \b
    Examples:
      zlayer restart my-app/web
      zlayer restart my-app --same-image

    A new image is the last one pushed under its name, else the registry's. Jobs and crons with the same image name
    then use the new image, too. With `update: {backup: true}`, so do all services, after a backup and the `release`.
    """
    client = connect()
    deployment, revision = send_restart(client, service, same_image=same_image, if_revision=if_revision)
    name = f"{deployment}/{service.service}" if service.service else deployment
    with with_way_back(client, deployment), client.restarts.tolerate(timeout):
        print_changed_images(client, deployment, revision)
        if wait:
            started_at = time.monotonic()
            ready = wait_for_revision(client, deployment, revision, timeout_s=timeout)
            left_s = None if timeout is None else started_at + timeout - time.monotonic()
            wait_for_verdict(client, ready, timeout_s=left_s, service=service.service)
    click.echo(f"{name} {'has restarted' if wait else 'restarts'}")
