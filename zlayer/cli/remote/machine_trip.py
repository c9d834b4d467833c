"""The end of `zlayer machine add`: starts a container on the machine through the context, and requests it from here.

Checks on the machine each know one cause of failure. This trip takes the way of the first deploy and its visitors.
"""

import contextlib
import hashlib
import http.client
import json
import socket
import ssl
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus

import click

from zlayer.cli.drill.image import ANSWER, PORT, describe_service, remove_image, send_test_image
from zlayer.cli.remote.machine_core import Visit
from zlayer.cli.ship.site_check import ANSWER_S, CONNECT_S, start_tls
from zlayer.client.api_client import ApiClient, ApiError, deployment_path
from zlayer.client.deploy import submit, wait_for_replicas
from zlayer.client.watch import watch_deployment
from zlayer.errors import ZlayerError
from zlayer.model.api import DeployRequest
from zlayer.model.cluster_api import NodeSummary
from zlayer.spec.reference import BUILT_REGISTRY

TIMEOUT_S = 180.0  # for the container's start, and again for its removal
RETRY_S = 0.2


@contextlib.contextmanager
def running_test_site(cluster: ApiClient, node: NodeSummary, program: bytes) -> Iterator[str]:
    """Run a public site on the node while the block runs, and yield its host. Replaces the site of a killed run.

    Raises ApiError, DeployFailedError, TimedOutError, UnreachableError.
    """
    name = f"zlayer-trip-{hashlib.sha256(node.id.encode()).hexdigest()[:8]}"
    # No registry is asked for such an image, and no authority for such a host.
    image, host = f"{BUILT_REGISTRY}/{name}/answer:{hashlib.sha256(program).hexdigest()[:12]}", f"{name}.internal"
    common = {"port": PORT, "expose": "public", "host": host}
    endpoints = [
        {"name": "http", "protocol": "http", **common},
        {"name": "https", "protocol": "https", "redirect_https": False, **common},
    ]
    service = {**describe_service(image), "placement": {"nodes": [node.name]}, "endpoints": endpoints}
    spec = {"version": "v1", "deployment": name, "services": {"answer": service}}
    try:
        send_test_image(cluster, image, program)
        accepted = submit(cluster, DeployRequest(spec=json.dumps(spec)))
        wait_for_replicas(cluster, name, accepted.revision, timeout_s=TIMEOUT_S)
        yield host
    finally:
        _remove(cluster, name, image)


def visit_ports(server: str, ports: Mapping[str, int], host: str) -> list[Visit]:
    """Request the test site at each address of `server`. `ports`: by scheme."""
    try:
        found = socket.getaddrinfo(server.strip("[]"), None, type=socket.SOCK_STREAM)
    except OSError as exc:
        return [Visit(server, port, exc.strerror or str(exc)) for port in ports.values()]
    addresses = dict.fromkeys(str(entry[4][0]) for entry in found)
    places = [(address, port, scheme) for address in addresses for scheme, port in ports.items()]
    with ThreadPoolExecutor(len(places)) as threads:  # a firewall lets each request wait for its timeout
        return list(threads.map(lambda place: _visit(host, *place), places))


def _visit(host: str, address: str, port: int, scheme: str) -> Visit:
    deadline = time.monotonic() + ANSWER_S
    while True:
        try:
            return Visit(address, port, _request(address, port, scheme, host))
        except (OSError, http.client.HTTPException) as exc:
            # The proxy may get the certificate later than the route.
            if not isinstance(exc, ssl.SSLError) or time.monotonic() > deadline:
                return Visit(address, port, getattr(exc, "strerror", None) or str(exc))
        time.sleep(RETRY_S)


def _request(address: str, port: int, scheme: str, host: str) -> str:
    """Return what is wrong with the answer; empty: nothing. Raises OSError, http.client.HTTPException."""
    with (
        socket.create_connection((address, port), CONNECT_S) as channel,
        contextlib.closing(http.client.HTTPConnection(host)) as connection,
    ):
        channel.settimeout(ANSWER_S)
        connection.sock = start_tls(channel, host) if scheme == "https" else channel
        connection.request("GET", "/", headers={"Host": host})
        with connection.getresponse() as response:
            is_own = response.status == HTTPStatus.OK and response.read(len(ANSWER) + 1) == ANSWER
            return "" if is_own else f"another server answers there, with status {response.status}"


def _remove(cluster: ApiClient, name: str, image: str) -> None:
    """Remove the test site and its image. Prints what could not be removed."""
    try:
        with _unless_missing():
            cluster.raw("DELETE", deployment_path(name))
            for _ in watch_deployment(cluster, name, timeout_s=TIMEOUT_S, timeout_message=f"{name} is not removed"):
                pass
        with _unless_missing():
            remove_image(cluster, image)
    except ZlayerError as exc:
        click.echo(f"warning: the test site may be left: {exc}. Try: zlayer down {name}", err=True)


@contextlib.contextmanager
def _unless_missing() -> Iterator[None]:
    try:
        yield
    except ApiError as exc:
        if exc.status != HTTPStatus.NOT_FOUND:
            raise
