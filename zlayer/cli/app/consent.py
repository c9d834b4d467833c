"""Gets the user's consent to what a deploy or an undo loses, and sends the request with it.

The server decides what is a loss, and refuses those that need a confirmation. A user at a terminal is also asked about
the others.
"""

import sys
from collections.abc import Callable
from contextlib import nullcontext
from urllib.parse import urlencode

import click
import msgspec

from zlayer.cli.app.plan import request_plan
from zlayer.cli.app.progress import continues_after_interrupt
from zlayer.cli.confirm import confirm
from zlayer.cli.output import printable
from zlayer.client.api_client import ApiClient, ApiError, deployment_path
from zlayer.client.deploy import find_missing_confirmation, submit
from zlayer.model.api import DeploymentDetails, DeployRequest
from zlayer.model.plan import UndoRequest

YES = click.option(
    "-y", "--yes", is_flag=True, envvar="ZLAYER_AUTO_CONFIRM", help="Confirm removals, upgrades and losses of data."
)
ALLOW_MACHINE = click.option(
    "--allow-machine",
    is_flag=True,
    help="Give this deployment the folders, devices and privileges that it asks of nodes. Needs an admin.",
)


class Consent:
    """What the user of one command has agreed to. `yes`: all losses. `allows_machine`: rights on the machine."""

    def __init__(self, client: ApiClient, *, yes: bool, allows_machine: bool = False) -> None:
        self._allows_machine = allows_machine
        self._client = client
        self._yes = yes
        self._can_ask = not yes and sys.stdin.isatty()
        self._fields: set[str] = set()  # those of the request that the user has confirmed
        self.revision: int | None = None  # with which the user has compared the file

    def review(self, request: DeployRequest, *, is_plan_needed: bool = False) -> None:
        """Ask about the losses in the server's plan. Without a question to ask, the plan is only requested if
        `is_plan_needed`: then a file that the server would refuse ends the command now. Raises ApiError."""
        if not (self._can_ask or is_plan_needed):
            return
        plan = request_plan(self._client, msgspec.structs.replace(request, allows_machine=self._allows_machine))
        losses = [loss for loss in plan.losses if self._can_ask or loss.confirmed_by]
        if self._yes or not losses:
            return
        for loss in losses:
            click.echo(printable(loss.line), err=True)
        confirm(f"Deploy {plan.deployment} anyway?", yes=False)
        self._fields |= {loss.confirmed_by for loss in losses if loss.confirmed_by}
        self.revision = plan.revision

    def deploy(self, request: DeployRequest) -> DeploymentDetails:
        """Send the file, as `submit` does."""

        def send() -> DeploymentDetails:
            confirmed = msgspec.structs.replace(request, **dict.fromkeys(self._fields, True))
            confirmed = msgspec.structs.replace(confirmed, allows_machine=self._allows_machine)
            return submit(self._client, confirmed, if_revision=self.revision, strict_upgrades=self._yes)

        return self._send(send)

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
        return self._send(send, implied="" if self._can_ask else "upgrades_data")

    def _send(self, send: Callable[[], DeploymentDetails], implied: str = "") -> DeploymentDetails:
        """Call `send` until the server misses no confirmation. `implied`: the field that needs no question."""
        while True:
            try:
                with continues_after_interrupt("the change", "zlayer events") if self._fields else nullcontext():
                    accepted = send()
            except ApiError as refusal:
                field = find_missing_confirmation(refusal)
                if not field or field in self._fields:
                    raise
                _ask(refusal, yes=self._yes or field == implied)
                self._fields.add(field)
            else:
                for report in accepted.upgrades:
                    click.echo(printable(report), err=True)
                return accepted


def _ask(refusal: ApiError, *, yes: bool) -> None:
    """Ask the question that the server's refusal contains, with its other ways out."""
    if yes:
        click.echo(printable(refusal.what), err=True)
    other_ways = refusal.fix.rpartition("; to confirm it: ")[0]
    confirm(printable(f"{refusal.what}{'; ' if other_ways else ''}{other_ways}. Continue?"), yes=yes)
