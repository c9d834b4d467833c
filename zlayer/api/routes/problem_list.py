"""The route that lists what is wrong in the cluster."""

from typing import Annotated

from litestar import get
from litestar.params import QueryParameter

from zlayer.api.auth.authorization import visible_to
from zlayer.api.deps import Deps
from zlayer.api.problems import problems
from zlayer.api.routes.events import Caller
from zlayer.api.visible_problems import select_visible
from zlayer.errors import NotServedError
from zlayer.model.problems import ProblemList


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
    return select_visible(deps.problems.list(since), visible_to(request))
