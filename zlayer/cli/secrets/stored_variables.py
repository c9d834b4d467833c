"""The requests for the variables of `zlayer env`, which `ship` and `export` send, too."""

from http import HTTPStatus
from urllib.parse import urlencode

import click

from zlayer.cli.deleted_files import send_guarded
from zlayer.cli.output import printable
from zlayer.client.api_client import ApiClient, ApiError, deployment_path
from zlayer.client.responses import decode_response
from zlayer.model.security.variables import VariablesRequest, VariablesResult, VariableView


def read_variables(client: ApiClient, deployment: str, environment: str = "") -> bytes:
    """Return the server's list of `VariableView`. Raises ApiError."""
    query = f"?{urlencode({'environment': environment})}" if environment else ""
    return client.raw("GET", deployment_path(deployment, f"/variables{query}"))


def list_stored_variables(client: ApiClient, deployment: str, environment: str = "") -> list[VariableView] | None:
    """Return the variables of `zlayer env set`; None: the server has no such route or deployment for this caller."""
    views = list_variables(client, deployment, environment)
    return None if views is None else [view for view in views if view.source == "stored"]


def list_variables(client: ApiClient, deployment: str, environment: str = "") -> list[VariableView] | None:
    """Like `list_stored_variables`, for the variables of all sources."""
    try:
        raw = read_variables(client, deployment, environment)
    except ApiError as exc:
        if exc.status in (HTTPStatus.NOT_FOUND, HTTPStatus.FORBIDDEN, HTTPStatus.CONFLICT):
            return None
        raise
    return decode_response(raw, list[VariableView], client.transport.where)


def send_variables(client: ApiClient, deployment: str, request: VariablesRequest) -> VariablesResult:
    """Change variables, and print the server's warnings. Raises ApiError."""
    path = deployment_path(deployment, "/variables")
    result = send_guarded(path, lambda to: client.send("POST", to, request, VariablesResult))
    for warning in result.warnings:
        click.echo(f"warning: {printable(warning)}", err=True)
    return result
