"""Reads the server's list of problems for `status` and `top`."""

from http import HTTPStatus

from zlayer.client.api_client import ApiClient, ApiError
from zlayer.model.problems import ProblemList, ProblemView


def read_problems(client: ApiClient, deployment: str = "") -> ProblemList | None:
    """Return all problems, or those that affect a deployment. None: a worker, an older server, or one that cannot read
    all of its state."""
    try:
        listed = client.get("/api/v1/problems", ProblemList)
    except ApiError as exc:
        if exc.status == HTTPStatus.UNAUTHORIZED:
            raise
        return None
    if not deployment:
        return listed
    return ProblemList(
        problems=tuple(problem for problem in listed.problems if _affects(problem, deployment)),
        changes=tuple(change for change in listed.changes if _affects(change, deployment)),
    )


def has_error(listed: ProblemList) -> bool:
    """Return whether `status` exits with 1."""
    return any(problem.severity == "error" for problem in (*listed.problems, *listed.changes))


def _affects(problem: ProblemView, deployment: str) -> bool:
    """An error that names no deployment affects all."""
    names = {problem.deployment, *(service.partition("/")[0] for service in problem.services)} - {""}
    return deployment.lower() in map(str.lower, names) if names else problem.severity == "error"
