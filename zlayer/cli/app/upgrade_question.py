"""Asks before a deploy or an undo changes the major version of a database, and waits until that is done."""

import sys
from collections.abc import Callable

import click

from zlayer.cli.app.progress import continues_after_interrupt
from zlayer.cli.confirm import confirm
from zlayer.cli.output import printable
from zlayer.client.api_client import ApiClient, ApiError, deployment_path
from zlayer.client.deploy import submit
from zlayer.errors import UpgradeNotConfirmedError
from zlayer.model.api import DeploymentDetails, DeployRequest
from zlayer.model.plan import UndoRequest


def submit_with_upgrades(
    client: ApiClient, request: DeployRequest, *, if_revision: int | None, yes: bool
) -> DeploymentDetails:
    """Send the file, as `submit` does. If the node has to upgrade data for it, ask first."""
    try:
        return submit(client, request, if_revision=if_revision)
    except ApiError as exc:
        _confirm(exc, yes=yes)
    return _wait(lambda: submit(client, request, if_revision=if_revision, upgrades_data=True))


def send_undo(client: ApiClient, deployment: str, to: int, if_revision: int | None) -> DeploymentDetails:
    """Deploy an earlier revision again. At a terminal, ask before a database gets its former data for that."""
    path, request = deployment_path(deployment, "/undo"), UndoRequest(to=to)
    try:
        return client.send("POST", path, request, DeploymentDetails, if_match=if_revision)
    except ApiError as exc:
        _confirm(exc, yes=not sys.stdin.isatty())
    path += "?restores_data=true"
    return _wait(lambda: client.send("POST", path, request, DeploymentDetails, if_match=if_revision, timeout_s=None))


def _confirm(refusal: ApiError, *, yes: bool) -> None:
    """Ask the question that the node's refusal contains. Raises any other refusal."""
    if not refusal.problem_type.endswith(f":{UpgradeNotConfirmedError.code}"):
        raise refusal
    if yes:
        click.echo(printable(refusal.what), err=True)
    confirm(f"{printable(refusal.what)}. Continue?", yes=yes)


def _wait(send: Callable[[], DeploymentDetails]) -> DeploymentDetails:
    with continues_after_interrupt("the change of the version", "zlayer events"):
        accepted = send()
    for report in accepted.upgrades:
        click.echo(printable(report), err=True)
    return accepted
