"""Compares how an app answers in Docker and on zlayer, where it may lack a file or another project's container."""

import contextlib
import http.client
import itertools
import time
from collections.abc import Collection, Iterator
from urllib.parse import quote

from zlayer.cli.app.deploy import MAX_EVENTS, SERVER_ERRORS
from zlayer.cli.docker.projects_core import Project
from zlayer.client.api_client import ApiClient
from zlayer.convert import service_name
from zlayer.errors import DeployFailedError
from zlayer.model.api import DeploymentProgress
from zlayer.model.decision import Decision
from zlayer.model.deployment import Deployment, Endpoint
from zlayer.spec.translate import WEB_PORTS

ANSWER_S = 5.0
START_S = 30.0  # for an app whose database is still starting


def find_working(project: Project, deployment: Deployment) -> set[str]:
    """Return the services whose container in Docker answers at each HTTP endpoint without a server error."""
    working = set()
    for member in project.members:
        name = service_name(member.name)
        address = next((one.ip_address for one in member.container.networks.values() if one.ip_address), "")
        service = deployment.services.get(name)
        endpoints = [one for one in service.endpoints if _may_be_http(one.protocol, one.port)] if service else []
        if address and endpoints and all(_answers_well(address, endpoint) for endpoint in endpoints):
            working.add(name)
    return working


def check_answers(client: ApiClient, ready: DeploymentProgress, working: Collection[str]) -> None:
    """Raise DeployFailedError if the node's first request got a server error from one of the `working` services."""
    for service, why in (*_find_server_errors(client, ready), *_find_bad_ports(ready, working)):
        if service in working:
            raise DeployFailedError(f"{service} answers with an error, unlike its container in Docker", why=why)


def _may_be_http(protocol: str, port: int) -> bool:
    return protocol in ("http", "https") or (protocol == "tcp" and port in WEB_PORTS)


def _find_bad_ports(ready: DeploymentProgress, working: Collection[str]) -> Iterator[tuple[str, str]]:
    """Yield the services that answer badly at a tcp endpoint, where the node sends no first request."""
    deadline = time.monotonic() + START_S
    for service in (service for service in ready.services if service.name in working):
        addresses = [replica.address4 for replica in service.instances if replica.is_ready][:1]
        ports = {one.port for one in service.endpoints if one.protocol == "tcp" and one.port in WEB_PORTS}
        for address, port in itertools.product(addresses, sorted(ports)):
            while not _answers_well(address, Endpoint(name="", protocol="http", port=port)):
                if time.monotonic() > deadline:
                    yield service.name, f"GET / on port {port} gets a server error, or no answer"
                    return
                time.sleep(0.5)


def _find_server_errors(client: ApiClient, ready: DeploymentProgress) -> list[tuple[str, str]]:
    """Return each service that answers with a server error, and the answer."""
    deployment = ready.deployment
    if deployment.verdict is not None:
        return [
            (s.name, replica.server_error) for s in ready.services for replica in s.instances if replica.server_error
        ]
    # A server of an earlier release reports them only as events. An earlier attempt has left its own.
    events = client.get("/api/v1/events", list[Decision], deployment=deployment.name, limit=MAX_EVENTS)
    errors = (event for event in events if event.kind in SERVER_ERRORS and event.steady_at > deployment.created_at)
    return [(event.service, event.message.partition(". Try:")[0]) for event in errors]


def _answers_well(address: str, endpoint: Endpoint) -> bool:
    headers = {"User-Agent": "zlayer-health", "X-Forwarded-Proto": "https" if endpoint.ends_tls else "http"}
    headers |= {"Host": endpoint.hosts[0].replace("*", "www")} if endpoint.hosts else {}
    with contextlib.closing(http.client.HTTPConnection(address, endpoint.port, timeout=ANSWER_S)) as connection:
        try:
            connection.request("GET", quote(endpoint.path, safe="/%"), headers=headers)
            with connection.getresponse() as response:
                return response.status < http.client.INTERNAL_SERVER_ERROR
        except (OSError, http.client.HTTPException):
            return False
