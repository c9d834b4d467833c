"""Compares how an app answers in Docker and on zlayer, where it may lack a file or another project's container."""

import contextlib
import http.client
from collections.abc import Collection
from urllib.parse import quote

from zlayer.cli.app.deploy import MAX_EVENTS, SERVER_ERRORS
from zlayer.cli.docker.projects_core import Project
from zlayer.client.api_client import ApiClient
from zlayer.convert import service_name
from zlayer.errors import DeployFailedError
from zlayer.model.api import DeploymentDetails
from zlayer.model.decision import Decision
from zlayer.model.deployment import Deployment, Endpoint

ANSWER_S = 5.0


def find_working(project: Project, deployment: Deployment) -> set[str]:
    """Return the services whose container in Docker answers at each HTTP endpoint without a server error."""
    working = set()
    for member in project.members:
        name = service_name(member.name)
        address = next((one.ip_address for one in member.container.networks.values() if one.ip_address), "")
        service = deployment.services.get(name)
        endpoints = [one for one in service.endpoints if one.protocol in ("http", "https")] if service else []
        if address and endpoints and all(_answers_well(address, endpoint) for endpoint in endpoints):
            working.add(name)
    return working


def check_answers(client: ApiClient, accepted: DeploymentDetails, working: Collection[str]) -> None:
    """Raise DeployFailedError if the node's first request got a server error from one of the `working` services."""
    for event in client.get("/api/v1/events", list[Decision], deployment=accepted.name, limit=MAX_EVENTS):
        # An earlier attempt has left its events
        if event.kind in SERVER_ERRORS and event.at > accepted.created_at and event.service in working:
            why = event.message.partition(". Try:")[0]
            raise DeployFailedError(f"{event.service} answers with an error, unlike its container in Docker", why=why)


def _answers_well(address: str, endpoint: Endpoint) -> bool:
    headers = {"User-Agent": "zlayer-health", "X-Forwarded-Proto": endpoint.protocol}
    headers |= {"Host": endpoint.hosts[0].replace("*", "www")} if endpoint.hosts else {}
    with contextlib.closing(http.client.HTTPConnection(address, endpoint.port, timeout=ANSWER_S)) as connection:
        try:
            connection.request("GET", quote(endpoint.path, safe="/%"), headers=headers)
            with connection.getresponse() as response:
                return response.status < http.client.INTERNAL_SERVER_ERROR
        except (OSError, http.client.HTTPException):
            return False
