"""What a run adds to `zlayer ship`: the question about the plan, the care of a push, and the choice of a builder."""

import sys
from collections.abc import Callable
from pathlib import Path

import click
from msgspec.structs import replace

from zlayer.cli.app.plan import show_plan
from zlayer.cli.confirm import confirm
from zlayer.cli.repo.job.advice_core import explain_missing_builder
from zlayer.cli.repo.job.errors import NeedsPersonError
from zlayer.cli.repo.job.leader import Leader
from zlayer.cli.repo.job.pasted_core import check_needs_no_files
from zlayer.cli.ship.deployment_file import Source
from zlayer.cli.ship.node_builder import PATH as BUILDS
from zlayer.cli.ship.orders import shared_builds
from zlayer.client.api_client import ApiError, node_path
from zlayer.errors import NotFoundError
from zlayer.model.api import LabelRequest
from zlayer.model.builds import BuilderView
from zlayer.model.deployment import Deployment
from zlayer.model.plan import PlanView
from zlayer.model.repos.api import PUSH_IS_ROOT
from zlayer.model.repos.job import Planned
from zlayer.model.repos.records import NO_BUILDER


class Review:
    """The hooks of one run. `is_committed`: tells whether the repository has a file."""

    def __init__(self, leader: Leader, is_committed: Callable[[Path], bool]) -> None:
        self._leader, self._order = leader, leader.order
        self._is_committed = is_committed
        self.name = leader.order.name
        self.branch = leader.order.branch
        self._is_agreed = False

    def review(self, source: Source, plan: PlanView) -> int | None:
        """See `ShipHooks.review`. Raises NeedsPersonError, ApiError, and the errors of `confirm`."""
        order = self._order
        if order.access is None:
            check_needs_no_files(source.parse())
        self._leader.send(Planned(deployment=plan.deployment, has_own_file=self._is_committed(source.path)))
        self.name = plan.deployment
        if order.is_push:
            if reasons := list_waiting_reasons(source.parse(), plan):
                raise NeedsPersonError("the push needs a person's consent", why="; ".join(reasons))
            return None
        if self._is_agreed:  # `ship` plans again after a correction, to which the person has agreed
            return plan.revision
        show_plan(plan if plan.revision else replace(plan, fields=()), "text")
        question = f"Deploy {plan.deployment}?"
        if order.checks_push:
            if shared_builds(source.parse()):
                click.echo(PUSH_IS_ROOT, err=True)
            question = f"Deploy it, and then each push to {self.branch}?"
        if order.options.can_answer:  # as with `ship`, a script needs --yes only for a loss
            confirm(question, yes=order.options.yes)
        self._is_agreed = True
        return plan.revision

    def ensure_builder(self) -> None:
        """See `ShipHooks.before_build`. Only an admin's own answer makes a node a builder. Raises NotFoundError."""
        client, node = self._leader.api, self._order.node
        try:
            client.get(f"{BUILDS}/builder", BuilderView)
        except ApiError as refusal:  # a push may not list the nodes, so the refusal names the silent builders
            silent = refusal.where if refusal.is_unknown_name else "the builder"
        else:
            return
        if self._order.is_admin and sys.stdin.isatty():
            missing = f"No builder answers ({silent})" if silent else "The cluster has no builder"
            click.echo(f"{missing}. {PUSH_IS_ROOT}", err=True)
            click.echo("A separate node is safer: zlayer machine add root@HOST --label builder=yes", err=True)
            if click.confirm(f"Make {node} a builder?", err=True):
                client.raw("POST", node_path(node, "/labels"), body=LabelRequest(labels={"builder": "yes"}))
                return
        self.fail_without_builder(silent)

    def fail_without_builder(self, silent: str) -> None:
        """Raise NotFoundError. `silent`: the builders that do not answer."""
        why, fix = explain_missing_builder(silent, self._order.node)
        if not self._order.is_first:  # a first run has to be repeated with its --env-file
            fix += f"; then: zlayer repo deploy {self.name}"
        error = NotFoundError(NO_BUILDER, why=why, fix=fix)
        error.epilogue = (PUSH_IS_ROOT,)
        raise error


def list_waiting_reasons(asked: Deployment, plan: PlanView) -> list[str]:
    """Return what a push must not do unseen: every loss of the plan, except the removal of a service."""
    services = asked.services
    losses = [loss.what for loss in plan.losses if loss.kind != "service" or loss.name in services or loss.confirmed_by]
    return list(dict.fromkeys([*losses, *(risk.what for risk in plan.files)]))
