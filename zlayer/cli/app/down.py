"""`zlayer down DEPLOYMENT`: deletes a deployment."""

import contextlib
import sys
from http import HTTPStatus

import click

from zlayer.cli.app.progress import continues_after_interrupt
from zlayer.cli.app.wait import wait_until_removed
from zlayer.cli.confirm import confirm
from zlayer.cli.connection import connect
from zlayer.cli.families import see_also
from zlayer.cli.output import printable
from zlayer.cli.parameters import DEPLOYMENT, DURATION
from zlayer.client.api_client import ApiClient, ApiError, deployment_path
from zlayer.errors import UnreachableError
from zlayer.model.api import DeploymentDetails, DeploymentSummary, KnownNames
from zlayer.model.previews import PREVIEW, preview_deployment
from zlayer.model.problems import ProblemList


def _refuse_volumes(ctx: click.Context, _: click.Parameter, is_given: bool) -> None:
    """Refuse docker compose's `--volumes`: deleted data could not be restored."""
    if is_given and not ctx.resilient_parsing:
        raise click.UsageError(
            "volumes stay when a deployment is deleted. `zlayer volume ls` lists them, `zlayer volume rm "
            "DEPLOYMENT/NAME` removes one.",
            ctx,
        )


@click.command(epilog=see_also("down"))
@click.argument("deployment", type=DEPLOYMENT)
@click.option("-v", "--volumes", is_flag=True, hidden=True, is_eager=True, expose_value=False, callback=_refuse_volumes)
@click.option(
    "--if-revision", type=click.IntRange(0), default=None, help="Only when the deployment is at this revision."
)
@click.option("--preview", metavar="BRANCH", help="Delete only the preview of this branch, if DEPLOYMENT has one.")
@click.option("--wait/--no-wait", default=True, show_default=True, help="Wait until everything is removed.")
@click.option("--timeout", type=DURATION, default="5m", show_default=True, help="Exit 124 when not removed by then.")
@click.option("-y", "--yes", is_flag=True, envvar="ZLAYER_AUTO_CONFIRM", help="Do not ask, as without a terminal.")
def down(deployment: str, if_revision: int | None, preview: str | None, wait: bool, timeout: float, yes: bool) -> None:
    """Delete DEPLOYMENT: drain and stop its replicas, then remove its containers, network and certificates' endpoints.
    Its volumes stay, except those of a preview. Asks at a terminal.

    \b
    Examples:
      zlayer down my-app
      zlayer down my-app --no-wait
      zlayer down my-app --preview fix/cart
    """
    if preview == "":
        raise click.UsageError("--preview takes the name of a branch")
    client = connect()
    if preview is not None:
        if not _has_preview(client, deployment, preview):
            click.echo(printable(f"{deployment} has no preview of {preview}"))
            return
        deployment = preview_deployment(deployment, preview)
    _warn_of_unkept_data(client, deployment)
    if not yes and sys.stdin.isatty():
        _confirm_deletion(client, deployment)
    client.raw("DELETE", deployment_path(deployment), if_match=if_revision)
    if wait:
        with continues_after_interrupt(f"the deletion of {deployment}", f"zlayer status {deployment}"):
            try:
                wait_until_removed(client, deployment, timeout_s=timeout)
            except ApiError as exc:  # a key for production has access to an environment only while that exists
                if exc.status != HTTPStatus.FORBIDDEN:
                    raise
    click.echo(f"{deployment} is {'deleted' if wait else 'being deleted'}")
    if preview is None:
        _name_environments(client, deployment)


def _warn_of_unkept_data(client: ApiClient, deployment: str) -> None:
    """Name the data outside of volumes that the replicas have reported."""
    with contextlib.suppress(ApiError):  # an earlier release has no list, and a limited key may not read it
        for problem in client.get("/api/v1/problems", ProblemList).problems:
            if (problem.kind, problem.deployment.lower()) == ("no-volume", deployment.lower()):
                click.echo(printable(f"warning: {problem.summary}. `zlayer down` deletes that data"), err=True)


def _name_environments(client: ApiClient, app: str) -> None:
    """Name the environments and previews that keep running, perhaps with copies of the app's data."""
    # A limited key may have lost its access, and the node of `make run` stops with its deployment.
    with contextlib.suppress(ApiError, UnreachableError):
        following = client.get("/api/v1/deployments", list[DeploymentSummary], after=app.lower())
        if names := [one.name for one in following if one.base.lower() == app.lower()]:
            click.echo(f"These stay until you delete them, too: {', '.join(names)}", err=True)


def _has_preview(client: ApiClient, app: str, branch: str) -> bool:
    """Look into the list, because a limited key is refused for a name that does not exist."""
    name = preview_deployment(app, branch).lower()
    following = client.get("/api/v1/deployments", list[DeploymentSummary], after=name[:-1])
    return any(
        (one.name.lower(), one.base.lower(), one.environment) == (name, app.lower(), PREVIEW) for one in following
    )


def _confirm_deletion(client: ApiClient, deployment: str) -> None:
    """Ask, and name what is deleted and which volumes stay."""
    details = client.get(deployment_path(deployment), DeploymentDetails)
    click.echo(f"Deletes {deployment} with {', '.join(details.services)}.", err=True)
    volumes = [name for name in client.get("/api/v1/names", KnownNames).volumes if name.startswith(f"{deployment}/")]
    if volumes:
        fate = "are deleted, too" if details.environment == PREVIEW else "stay"
        click.echo(f"Its volumes {fate}: {', '.join(volumes)}.", err=True)
    confirm(f"Delete {deployment}?", yes=False)
