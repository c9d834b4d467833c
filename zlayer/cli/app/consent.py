"""Gets the user's consent to what a deploy or an undo loses, and sends the request with it.

The server decides what is a loss, and refuses those that need a confirmation. A user at a terminal is also asked about
the others.
"""

from collections.abc import Callable, Sequence
from contextlib import nullcontext
from urllib.parse import urlencode

import click
import msgspec

from zlayer.cli.app.progress import continues_after_interrupt
from zlayer.cli.app.update_backup import describe_backups, is_backup_skipped, show_backups
from zlayer.cli.deleted_files import ask_on_refusal, list_given_up
from zlayer.cli.ship.dialog import Dialog
from zlayer.client.api_client import ApiClient, ApiError, deployment_path
from zlayer.client.deploy import find_missing_confirmation, submit
from zlayer.model.api import DeploymentDetails, DeployRequest
from zlayer.model.plan import PlanView, UndoRequest

YES = click.option(
    "-y", "--yes", is_flag=True, envvar="ZLAYER_AUTO_CONFIRM", help="Confirm removals, upgrades and losses of data."
)
ALLOW_MACHINE = click.option(
    "--allow-machine",
    is_flag=True,
    help="Give this deployment the folders, devices and privileges that it asks of nodes. Needs an admin.",
)
LEAVE_VOLUME = click.option(
    "--leave-volume",
    "left_volumes",
    multiple=True,
    metavar="NAME",
    help="Let a newly written zlayer.yaml lack this volume of the deployment, whose files stay; may be repeated.",
)


class Consent:
    """What the caller of one command has agreed to."""

    def __init__(self, client: ApiClient, dialog: Dialog) -> None:
        self._client = client
        self._dialog = dialog
        self._fields: set[str] = set()  # those of the request that the user has confirmed
        self.revision: int | None = None  # with which the user has compared the file

    def review(self, plan: PlanView, secrets: Sequence[str] = ()) -> None:
        """Ask about the losses in the server's plan, and a user at a terminal also about the `secrets` that get another
        value. A Python program gets the server's own refusal later."""
        dialog = self._dialog
        losses = [loss for loss in plan.losses if dialog.can_ask or loss.confirmed_by]
        if secrets and dialog.can_ask:
            dialog.confirm(f"Replace the server's value of {', '.join(secrets)}?")
        if dialog.yes or dialog.is_quiet or not losses:
            return
        for loss in losses:
            dialog.say(loss.line)
        dialog.confirm(f"Deploy {plan.deployment} anyway?")
        self._fields |= {loss.confirmed_by for loss in losses if loss.confirmed_by}
        self.revision = plan.revision

    def deploy(self, request: DeployRequest, deployment: str = "") -> DeploymentDetails:
        """Send the file, as `submit` does. `deployment`: its name, if the progress of its backups is to be shown."""

        def send() -> DeploymentDetails:
            confirmed = msgspec.structs.replace(request, **dict.fromkeys(self._fields, True))
            with show_backups(self._client, deployment, self._dialog.say) if deployment else nullcontext():
                return submit(
                    self._client,
                    confirmed,
                    if_revision=self.revision,
                    strict_upgrades=self._dialog.yes,
                    delete_files=list_given_up(),
                    no_backup=is_backup_skipped(),
                )

        accepted = ask_on_refusal(lambda: self._send(send))
        if accepted.backups:
            self._dialog.say(describe_backups(accepted.backups))
        return accepted

    def undo(self, deployment: str, to: int, if_revision: int | None) -> DeploymentDetails:
        """Deploy an earlier revision again."""
        path, request = deployment_path(deployment, "/undo"), UndoRequest(to=to)

        def send() -> DeploymentDetails:
            if not self._fields:
                return self._client.send("POST", path, request, DeploymentDetails, if_match=if_revision)
            names = ("restores_data" if field == "upgrades_data" else field for field in self._fields)
            confirmed = f"{path}?{urlencode(dict.fromkeys(names, 'true'))}"
            return self._client.send(
                "POST", confirmed, request, DeploymentDetails, if_match=if_revision, timeout_s=None
            )

        # The undo of PostgreSQL's upgrade keeps the newer data, and scripts have always got it without --yes
        return self._send(send, implied="" if self._dialog.can_ask else "upgrades_data")

    def _send(self, send: Callable[[], DeploymentDetails], implied: str = "") -> DeploymentDetails:
        """Call `send` until the server misses no confirmation. `implied`: the field that needs no question."""
        while True:
            is_slow = self._fields and not self._dialog.is_quiet
            try:
                with continues_after_interrupt("the change", "zlayer events") if is_slow else nullcontext():
                    accepted = send()
            except ApiError as refusal:
                field = find_missing_confirmation(refusal)
                if not field or field in self._fields or (self._dialog.is_quiet and not self._dialog.yes):
                    raise
                _ask(refusal, self._dialog._replace(yes=self._dialog.yes or field == implied))
                self._fields.add(field)
            else:
                for report in accepted.upgrades:
                    self._dialog.say(report)
                return accepted


def _ask(refusal: ApiError, dialog: Dialog) -> None:
    """Ask the question that the server's refusal contains, with its other ways out."""
    if dialog.yes:
        dialog.say(refusal.what)
    older = refusal.fix.rpartition("; to confirm it: ")[:1]  # a server before 0.4.0 has them only in this text
    ways = older if refusal.alternatives is None else refusal.alternatives
    dialog.confirm(f"{'; '.join(filter(None, (refusal.what, *ways)))}. Continue?")
