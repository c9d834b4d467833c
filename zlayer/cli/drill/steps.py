"""The steps of a drill: what each does to the cluster, how it is undone, and whether it is possible here."""

import contextlib
import http
import json
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from urllib.parse import urlsplit

import click
import msgspec

from zlayer import __version__
from zlayer.base.paths import Paths
from zlayer.cli.app.deploy import wait_for_revision
from zlayer.cli.app.wait import wait_until_removed
from zlayer.cli.drill.drill_core import can_be_drained, interrupted_services
from zlayer.cli.drill.image import PORT, describe_service, read_program, remove_image, send_test_image
from zlayer.cli.drill.process import control_process, kill_and_wait
from zlayer.cli.node.unit import Unit
from zlayer.client.api_client import ApiClient, ApiError, deployment_path, node_path, service_path
from zlayer.errors import ConflictError, HostError, TimedOutError, UnreachableError, ZlayerError
from zlayer.model.api import DeploymentDetails, DeployRequest, NodeView, ServiceDetails
from zlayer.model.cluster_api import LeaderMove, NodeDetails, NodeSummary
from zlayer.model.edge.proxy import ProxyStatus, ProxyUpgradeRequest
from zlayer.model.name_lists import first_names

DEPLOYMENT, SERVICE, HOST = "zlayer-drill", "answer", "zlayer-drill.internal"
IMAGE = f"zlayer-drill:{__version__}"
READY_TIMEOUT_S = 120.0
DRAIN_TIMEOUT_S = 120.0
POLL_S = 0.2
UPGRADE_TIMEOUT_S = 60.0


class Step(msgspec.Struct, frozen=True, kw_only=True):
    """One step. `skipped`: why it is not possible here."""

    name: str
    about: str
    run: Callable[[], str]  # returns what was done
    skipped: str = ""


def plan_steps(client: ApiClient, paths: Paths, unit: Unit | None, chosen: Sequence[str]) -> Sequence[Step]:
    """Return the chosen steps in order; all of them when none is chosen."""
    nodes = client.get("/api/v1/nodes", list[NodeSummary])
    node = client.get("/api/v1/node", NodeView).node
    steps = {
        "control": _control_step(paths, unit, node),
        "proxy": Step(
            name="proxy",
            about=f"replaces the proxy's worker process on {node}, as an upgrade does",
            run=partial(_upgrade_proxy, client),
        ),
        "drain": _drain_step(client, nodes),
        "leader": _leader_step(client, nodes),
    }
    return [step for name, step in steps.items() if not chosen or name in chosen]


STEPS = ("control", "proxy", "drain", "leader")


@contextlib.contextmanager
def deployed_test_service(client: ApiClient) -> Iterator[int]:
    """Deploy the test service while the block runs. Yields the port where the proxy serves it.

    Raises ConflictError when the deployment exists already, and leaves it unchanged.
    """
    conflict = ConflictError(
        f"there is a deployment {DEPLOYMENT} already",
        why="another drill is running, or one was killed",
        fix=f"wait until it ends, or type: zlayer down {DEPLOYMENT}",
    )
    if _exists(client):
        raise conflict
    is_own = True
    try:
        send_test_image(client, IMAGE, read_program())
        try:
            body = DeployRequest(spec=json.dumps(SPEC))
            accepted = client.send("POST", "/api/v1/deployments", body, DeploymentDetails, if_match=0)
        except ApiError as exc:
            is_own = exc.status != http.HTTPStatus.PRECONDITION_FAILED
            raise exc if is_own else conflict from exc
        wait_for_revision(client, DEPLOYMENT, accepted.revision, timeout_s=READY_TIMEOUT_S)
        (endpoint,) = _service(client).endpoints
        yield urlsplit(endpoint.url or "").port or 80
    finally:
        if is_own:
            _remove(client)


def _remove(client: ApiClient) -> None:
    """Remove the test service and its image. Prints what could not be removed."""
    try:
        if _exists(client):
            client.raw("DELETE", deployment_path(DEPLOYMENT))
            wait_until_removed(client, DEPLOYMENT, timeout_s=READY_TIMEOUT_S)
        remove_image(client, IMAGE)
    except ZlayerError as exc:
        click.echo(
            f"the drill could not remove its test service: {exc}. Type later: zlayer down {DEPLOYMENT}", err=True
        )


def _exists(client: ApiClient) -> bool:
    return any(deployment.name == DEPLOYMENT for deployment in client.deployments())


def wait_until_recovered(client: ApiClient) -> None:
    """Return when the node and all replicas of the test service are ready again. Raises TimedOutError."""
    deadline, why = time.monotonic() + READY_TIMEOUT_S, ""
    while time.monotonic() < deadline:
        try:
            service, node = _service(client), client.get("/api/v1/node", NodeView)
            if node.is_ready and service.replicas == service.desired_replicas:
                return
            why = service.message or f"{service.replicas} of {service.desired_replicas} replicas are ready"
        except (ApiError, UnreachableError) as exc:  # the control process restarts
            why = str(exc)
        time.sleep(POLL_S)
    raise TimedOutError(f"the node has not recovered after {READY_TIMEOUT_S:g} s", why=why, fix="zlayer status")


SPEC: Mapping[str, object] = {
    "version": "v1",
    "deployment": DEPLOYMENT,
    "services": {
        SERVICE: {
            **describe_service(IMAGE),
            "scale": {"mode": "fixed", "replicas": 2},
            "resources": {"memory": "16Mi"},
            "endpoints": [{"name": "http", "protocol": "http", "port": PORT, "expose": "public", "host": HOST}],
        }
    },
}


def _service(client: ApiClient) -> ServiceDetails:
    return client.get(service_path(DEPLOYMENT, SERVICE), ServiceDetails)


def _control_step(paths: Paths, unit: Unit | None, node: str) -> Step:
    skipped = ""
    try:
        control_process(paths)
    except HostError as exc:
        skipped = str(exc)
    about = f"kills the control process of {node}, which then restarts"
    return Step(name="control", about=about, run=partial(kill_and_wait, paths, unit), skipped=skipped)


def _upgrade_proxy(client: ApiClient) -> str:
    status = client.send(
        "POST", "/api/v1/proxy/upgrade", ProxyUpgradeRequest(), ProxyStatus, timeout_s=UPGRADE_TIMEOUT_S
    )
    return f"proxy worker {status.worker.pid} serves now"


def _drain_step(client: ApiClient, nodes: Sequence[NodeSummary]) -> Step:
    """Choose the node with the fewest replicas among those whose drain interrupts no service."""
    refused: list[str] = []
    for node in sorted(filter(can_be_drained, nodes), key=lambda node: (node.replicas, node.is_leader, node.name)):
        if len(nodes) < 2:
            break
        interrupted = interrupted_services(node.name, _services_on(client, node.name))
        if not interrupted:
            about = f"drains {node.name}, with {node.replicas} replicas of other services, and undrains it"
            return Step(name="drain", about=about, run=partial(_drain_and_undrain, client, node.name))
        refused.append(f"{node.name} has the last replica of {first_names(interrupted)}")
    why = "; ".join(refused[:3]) or ("there is one node" if len(nodes) < 2 else "no other node could take its replicas")
    return Step(name="drain", about="drains a node, and undrains it", run=str, skipped=why)


def _services_on(client: ApiClient, node: str) -> Sequence[ServiceDetails]:
    replicas = client.get(node_path(node), NodeDetails).replicas
    names = {replica.rpartition("/")[0] for replica in replicas if not replica.startswith(DEPLOYMENT)}
    return [client.get(service_path(*name.split("/", 1)), ServiceDetails) for name in sorted(names)]


def _drain_and_undrain(client: ApiClient, node: str) -> str:
    """Drain a node, and undrain it even if the drain fails. Raises ConflictError, TimedOutError."""
    if not can_be_drained(client.get(node_path(node), NodeDetails).node):
        why = "it was drained or cordoned after the drill started, or does not report"
        raise ConflictError(f"{node} is not drained", why=why, fix="zlayer node ls")
    services = _services_on(client, node)
    if interrupted := interrupted_services(node, services):  # changed since the steps were planned
        raise ConflictError(f"{node} has the last replica of {first_names(interrupted)} now", fix="nothing was changed")
    deadline = time.monotonic() + DRAIN_TIMEOUT_S
    try:
        details = client.send("POST", node_path(node, "/drain"), {}, NodeDetails)
        count = len(details.replicas)
        while details.replicas:
            if time.monotonic() > deadline:
                raise TimedOutError(f"{len(details.replicas)} replicas are left on {node} after {DRAIN_TIMEOUT_S:g} s")
            time.sleep(POLL_S)
            details = client.get(node_path(node), NodeDetails)
    except BaseException:
        with contextlib.suppress(ZlayerError):  # _undrain has printed it; the first error counts
            _undrain(client, node)
        raise
    _undrain(client, node)
    return f"{node}: {count} replicas moved"


def _undrain(client: ApiClient, node: str) -> None:
    """Undrain the node, with retries for READY_TIMEOUT_S. If that fails or is interrupted, prints what to type."""
    deadline, is_undrained = time.monotonic() + READY_TIMEOUT_S, False
    try:
        while not is_undrained:
            try:
                client.send("POST", node_path(node, "/undrain"), {}, NodeDetails)
                is_undrained = True
            except ZlayerError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(POLL_S)
    finally:
        if not is_undrained:
            click.echo(f"{node} is still drained. Type: zlayer node undrain {node}", err=True)


def _leader_step(client: ApiClient, nodes: Sequence[NodeSummary]) -> Step:
    servers = [node for node in nodes if node.role == "server"]
    skipped = "" if len(servers) > 1 else "there is one server"
    if len(servers) > 1 and sum(server.state in ("ready", "behind") for server in servers) < 2:
        skipped = "no other server reports"
    about = "moves the leader to another server"
    return Step(name="leader", about=about, run=partial(_move_leader, client), skipped=skipped)


def _move_leader(client: ApiClient) -> str:
    moved = client.send("POST", "/api/v1/cluster/move-leader", {}, LeaderMove)
    return f"{moved.now} is the leader now; before it was {moved.before}"
