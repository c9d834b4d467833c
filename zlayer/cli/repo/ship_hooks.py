"""Where the job that deploys from a repository takes part in `zlayer ship`."""

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import NamedTuple

import click

from zlayer.cli.ship.deployment_file import Source
from zlayer.model.plan import PlanView

KEY = "ship hooks"  # in the `obj` of the command line's context


class ShipHooks(NamedTuple):
    """The defaults are those of a user's own machine."""

    is_on_server: bool = False  # the written files stay on the server, and visitors come from elsewhere
    # The project's .env has the caller's values only within this block, so they enter no image
    with_values: Callable[[], AbstractContextManager[object]] = nullcontext
    # Gets the plan before anything is built. Returns the revision for which alone the caller has agreed, if any
    review: Callable[[Source, PlanView], int | None] = lambda _source, _plan: None
    before_build: Callable[[], None] = lambda: None
    # Gets the builder node that the server cannot reach during a build. May raise a more specific error
    on_lost_builder: Callable[[str], None] = lambda _node: None


def current_hooks() -> ShipHooks:
    """Return the hooks of the running command."""
    context = click.get_current_context(silent=True)
    settings = context.find_root().obj if context is not None else None
    hooks: ShipHooks = (settings or {}).get(KEY) or ShipHooks()
    return hooks
