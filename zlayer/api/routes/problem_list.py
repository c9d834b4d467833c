"""The route that lists what is wrong in the cluster."""

from collections.abc import Callable, Iterable
from typing import Annotated

import msgspec
from litestar import get
from litestar.params import QueryParameter

from zlayer.api.auth.authorization import visible_to
from zlayer.api.deps import Deps
from zlayer.api.problems import problems
from zlayer.api.routes.events import Caller
from zlayer.errors import NotServedError
from zlayer.model.problems import ProblemList, ProblemView


@get("/api/v1/problems", tags=["Events"], responses=problems(400), opt={"role": "reader", "scope": "own"})
async def list_problems(
    deps: Deps, request: Caller, since: Annotated[float | None, QueryParameter(ge=0)] = None
) -> ProblemList:
    """List the problems that exist now, errors first, and the changes in progress.

    With `since`, in Unix seconds, also list the problems that were solved after that time, for up to a week. A caller
    that is limited to deployments gets only what affects them.
    """
    if deps.problems is None:
        raise NotServedError("this program does not list problems", why="it was written for an earlier release")
    listed, is_visible = deps.problems.list(since), visible_to(request)
    if is_visible(""):
        return listed
    return ProblemList(
        problems=_select(listed.problems, is_visible),
        solved=_select(listed.solved, is_visible),
        changes=_select(listed.changes, is_visible),
    )


def _select(views: Iterable[ProblemView], is_visible: Callable[[str], bool]) -> tuple[ProblemView, ...]:
    """Return the problems that affect a limited caller. The cause of a node's problem may name other deployments."""
    selected = []
    for view in views:
        services = tuple(name for name in view.services if is_visible(name.partition("/")[0]))
        if view.deployment and is_visible(view.deployment):
            selected.append(msgspec.structs.replace(view, services=services))
        elif services:
            selected.append(msgspec.structs.replace(view, services=services, cause="", command="", deployment=""))
    return tuple(selected)
