"""Asks for the plan of a request, and prints the mistakes of a refused one."""

import contextlib
from collections.abc import Iterator

from zlayer.cli.deleted_files import send_guarded
from zlayer.cli.spec.source_lines import echo_mistakes
from zlayer.client.api_client import ApiClient, ApiError
from zlayer.model.api import DeployRequest
from zlayer.model.plan import PlanView


def request_plan(client: ApiClient, request: DeployRequest, *, is_quiet: bool = False) -> PlanView:
    """Return what the node would do. Prints all mistakes of an invalid file, and raises ApiError."""
    with print_mistakes(request, is_quiet=is_quiet):
        return send_guarded("/api/v1/plan", lambda to: client.send("POST", to, request, PlanView))


@contextlib.contextmanager
def print_mistakes(request: DeployRequest, *, is_quiet: bool = False) -> Iterator[None]:
    """When the `with` block raises an ApiError, print each mistake that it names, and re-raise it without them."""
    try:
        yield
    except ApiError as exc:
        if exc.details and not is_quiet:
            echo_mistakes(exc.details, request.source, request.spec)
            exc.why = ""
        raise
