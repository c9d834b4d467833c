"""`zlayer status [DEPLOYMENT]`: shows problems and all services, or one deployment with its replicas."""

import time
from collections.abc import Iterator, Sequence
from functools import partial
from http import HTTPStatus
from typing import TYPE_CHECKING

import click
import msgspec

from zlayer.cli.connection import connect, read_response
from zlayer.cli.output import format_age, format_table, join_responses, output_option, print_for_programs, printable
from zlayer.cli.parameters import DEPLOYMENT
from zlayer.cli.public_address import public_address
from zlayer.cli.status.environments import describe_origin, environments_table
from zlayer.cli.status.overview import ClusterState, findings_of
from zlayer.cli.status.problems import has_error, read_problems
from zlayer.cli.status.standbys import read_standbys
from zlayer.cli.status.summary import render_findings, render_summary
from zlayer.cli.tables import certificate_table, node_table, replica_table
from zlayer.client.api_client import ApiClient, ApiError, deployment_path
from zlayer.errors import ZlayerError
from zlayer.model.api import (
    CertificateView,
    DeploymentDetails,
    DeploymentProgress,
    DeploymentSummary,
    KnownNames,
    NodeView,
    ServiceDetails,
    TargetView,
)
from zlayer.model.problems import ERROR_CHECKS
from zlayer.model.storage.data_summary import DataSummary

if TYPE_CHECKING:  # slow to import, and not needed in most clusters
    from zlayer.model.job_api import JobDetails
    from zlayer.model.problems import ProblemView
    from zlayer.model.storage.volume_moves import MoveView

GOOD_STATES = ("ready", "stopped")
UNUSABLE_CERTIFICATES = ("expired", "missing")
EMPTY, NULL = b"[]", b"null"
LOGS_S = 3.0  # for the log lines of all problems together: nodes may be the problem, and not answer
_ALWAYS_READ = ("/api/v1/certificates", "/api/v1/problems")
_READ_FOR_OVERVIEW = ("/api/v1/jobs", "/api/v1/data-backups", "/api/v1/volumes/moves", "/api/v1/standbys")


@click.command()
@click.argument("deployment", type=DEPLOYMENT, required=False)
@output_option
def status(deployment: str | None, output: str) -> int:
    """Show problems and all services, or one DEPLOYMENT with every replica.

    Exits 1 when it lists an error, or a change that has not ended: visitors get no answer, a job does not run, a volume
    cannot be written, or a deployment is neither ready nor stopped. Warnings do not count. A worker node shows only
    itself; a key that is limited to deployments shows only them. With `-o json`: `{"problems": […], "changes": […],
    "node": …, "deployments": [{"deployment": …, "services": […]}], "certificates": […]}`.

    \b
    Examples:
      zlayer status
      zlayer status my-app
      zlayer status -o json
    """
    client = connect()
    paths = ["/api/v1/node", deployment_path(deployment, "/status") if deployment else "/api/v1/status", *_ALWAYS_READ]
    if output == "table":
        paths += ["/api/v1/nodes", *(() if deployment else _READ_FOR_OVERVIEW)]
    with client.read_ahead("GET", paths):
        raw_node = _raw_if_allowed(client, "/api/v1/node", NULL)
        node = None if raw_node == NULL else read_response(raw_node, NodeView)
        if node is not None and node.role == "worker" and not deployment:
            return _print_worker(raw_node, node, output)
        return _print_status(client, deployment, raw_node, node, output)


def _print_status(
    client: ApiClient, deployment: str | None, raw_node: bytes, node: NodeView | None, output: str
) -> int:
    """Print the status as a server knows it, and return the exit code."""
    if deployment:
        raw_states = [client.raw("GET", deployment_path(deployment, "/status"))]
    else:
        raw_states = list(client.raw_states())
    states = [read_response(raw, DeploymentProgress) for raw in raw_states]
    name = states[0].deployment.name if deployment else ""
    raw_certificates = {
        bytes(raw): certificate
        for raw in read_response(_raw_if_allowed(client, "/api/v1/certificates", EMPTY), list[msgspec.Raw])
        if _is_used_by(certificate := read_response(bytes(raw), CertificateView), name)
    }
    certificates = list(raw_certificates.values())
    listed = read_problems(client, name)
    if output != "table":
        lists = {"problems": listed.problems, "changes": listed.changes} if listed is not None else {}
        raw_lists = {key: msgspec.json.encode(views) for key, views in lists.items()}
        raw = join_responses(**raw_lists, node=raw_node, deployments=raw_states, certificates=list(raw_certificates))
        print_for_programs(raw, output, lambda: [state.deployment.name for state in states])
    else:
        nodes = client.nodes()
        if deployment:
            _print_deployment(states[0], with_node=len(nodes) > 1)
            if listed is not None and (findings := findings_of(listed)):
                click.echo("\n" + render_findings(findings, lambda _: ""), nl=False)
            _print_environments(client, states[0].deployment)
            if certificates:
                click.echo("\n" + format_table(*certificate_table(certificates)), nl=False)
        else:
            now = ClusterState(node, nodes, states, certificates, _jobs(client), None, _data_summary(client), listed)
            _print_overview(client, now)
        _print_ways_back(client, listed.problems if listed is not None else ())
    if listed is not None:
        return int(has_error(listed))
    is_node_good = node is None or (node.is_ready and "firewalls" not in node.checks)
    is_good = is_node_good and all(state.deployment.status in GOOD_STATES for state in states)
    return 0 if is_good and all(entry.state not in UNUSABLE_CERTIFICATES for entry in certificates) else 1


def _print_ways_back(client: ApiClient, problems: "Sequence[ProblemView]") -> None:
    """Print to standard error, as `zlayer why` does, how to get the data from before each failed update."""
    deadline = time.monotonic() + LOGS_S
    for name in (problem.subject for problem in problems if problem.kind == "deploy"):
        from zlayer.cli.app.way_back import print_named_way_back  # slow to import, and rarely needed

        if (left_s := deadline - time.monotonic()) > 0:
            print_named_way_back(client, name, left_s)


def _print_worker(raw_node: bytes, node: NodeView, output: str) -> int:
    """Print a worker node, and return the exit code: 1 also when its servers do not answer."""
    if output != "table":
        print_for_programs(join_responses(node=raw_node, deployments=[], certificates=[]), output, list)
    else:
        click.echo(format_table(*node_table(node)))
        servers = ", ".join(server.rpartition(":")[0] for server in node.servers)
        click.echo(f"this is a worker node; to see deployments, run the same command on a server: {servers}")
    # A ready node has the check `routing` only for an endpoint that it refuses, which the servers report
    is_good = all(node.checks.get(name, "ok") == "ok" for name in ERROR_CHECKS - {"routing"} | {"disk"})
    return 0 if is_good and node.is_ready else 1


def _is_used_by(certificate: CertificateView, deployment: str) -> bool:
    """Return whether an endpoint of the deployment uses the certificate; with an empty name, always True."""
    return not deployment or any(endpoint.partition("/")[0] == deployment for endpoint in certificate.endpoints)


def _raw_if_allowed(client: ApiClient, path: str, instead: bytes) -> bytes:
    """Return a response as JSON; `instead` when the caller is limited to deployments and may not read it."""
    try:
        return client.raw("GET", path)
    except ApiError as exc:
        if exc.status != HTTPStatus.FORBIDDEN:
            raise
        return instead


def _raw_list(client: ApiClient, path: str) -> bytes:
    """Return a list of the API as JSON; an empty one when an older server does not have it."""
    try:
        return client.raw("GET", path)
    except ApiError:
        return EMPTY


def _jobs(client: ApiClient) -> "list[JobDetails]":
    """Return all jobs and crons."""
    if (raw := _raw_list(client, "/api/v1/jobs")) == EMPTY:
        return []
    from zlayer.model.job_api import JobDetails

    return read_response(raw, list[JobDetails])


def _count_volumes(client: ApiClient) -> int:
    """Return the number of volumes; 0 when an older server does not list them."""
    try:
        return len(client.get("/api/v1/names", KnownNames).volumes)
    except ApiError:
        return 0


def _data_summary(client: ApiClient) -> DataSummary | None:
    """Return the state of the backups of services' data; None when an older server does not know it."""
    try:
        return client.get("/api/v1/data-backups", DataSummary)
    except ApiError:
        return None


def _moves(client: ApiClient) -> "list[MoveView]":
    """Return the moves of volumes that have not ended."""
    if (raw := _raw_list(client, "/api/v1/volumes/moves")) == EMPTY:
        return []
    from zlayer.model.storage.volume_moves import ENDED, MoveView

    return [move for move in read_response(raw, list[MoveView]) if move.state not in ENDED]


def _read_last_line(client: ApiClient, deadline: float, target: str) -> str:
    """Return the error at the end of the log that `zlayer why` shows, else its last line; empty if there is none."""
    left_s = deadline - time.monotonic()
    if left_s <= 0:
        return ""
    try:
        raw = client.raw("GET", "/api/v1/why", query={"target": target}, timeout_s=left_s)
    except ZlayerError:
        return ""
    from zlayer.model.why import WhyView

    view = read_response(raw, WhyView)
    return view.error_line or (view.log[-1].partition(" ")[2] if view.log else "")


def _print_overview(client: ApiClient, now: ClusterState) -> None:
    crons = []
    if any(job.rtype == "cron" for job in now.jobs):
        from zlayer.model.job_api import CronDetails

        crons = client.get("/api/v1/cron", list[CronDetails])
    volumes = 0 if now.node is None or now.node.backup_at is None or now.data is not None else _count_volumes(client)
    read_last_line = partial(_read_last_line, client, time.monotonic() + LOGS_S)
    page = render_summary(now, crons, volumes, _moves(client), read_last_line, read_standbys(client))
    click.echo(page, nl=False)


def _print_deployment(state: DeploymentProgress, *, with_node: bool) -> None:
    deployment = state.deployment
    app = f" ({describe_origin(deployment)})" if deployment.base else ""
    line = f"{deployment.name}{app} revision {deployment.revision}: {deployment.status}"
    click.echo(printable(f"{line} ({deployment.message})" if deployment.message else line))
    for service in state.services:
        is_service = service.rtype == "service"
        count = f"{service.replicas} of {service.desired_replicas} ready" if is_service else service.rtype
        why = f" ({service.message})" if service.message else ""
        text = f"{service.name}: {service.status}, {count}, image {service.image}{why}"
        click.echo(f"\n{printable(text)}")
        for endpoint in service.endpoints:
            address = public_address(endpoint) or endpoint.cluster_address or endpoint.address
            click.echo(f"  {endpoint.name}: {address}")
            if endpoint.other_urls:  # scripts read one URL for each endpoint
                click.echo(f"    also at {' '.join(endpoint.other_urls)}", err=True)
        for line in (*(f"DNS failing: {problem}" for problem in service.dns_problems), *_scale_lines(service)):
            click.echo(printable(f"  {line}"))
        if service.instances:
            click.echo(format_table(*replica_table(service.instances, with_node=with_node)), nl=False)


def _print_environments(client: ApiClient, app: DeploymentDetails) -> None:
    """Print a row for each environment and preview of the deployment."""
    # The list is sorted by name, and the names of environments start with that of their app
    following = () if app.base else client.get("/api/v1/deployments", list[DeploymentSummary], after=f"{app.name}-")
    states = []
    for name in (one.name for one in following if one.base.lower() == app.name.lower()):
        try:
            states.append(client.get(deployment_path(name, "/status"), DeploymentProgress))
        except ApiError as exc:
            if exc.status not in (HTTPStatus.NOT_FOUND, HTTPStatus.FORBIDDEN):  # either, if it was removed meanwhile
                raise
    if states:
        click.echo("\n" + environments_table(states), nl=False)


def _scale_lines(service: ServiceDetails) -> Iterator[str]:
    """Yield lines about the number of replicas; none if it is fixed in the deployment file."""
    scale = service.scale  # None from an older server
    if scale is None or (scale.by == "spec" and not scale.targets):
        return
    bounds = f" of {scale.min} to {scale.max}" if scale.max is not None else ""
    cause = {"spec": "file", "demand": "requests"}.get(scale.by, scale.by)
    held = f", held for {scale.held_until - scale.at:g} s" if scale.held_until is not None else ""
    yield f"scale: {service.desired_replicas}{bounds}, by {cause} {format_age(scale.at)} ago{held}: {scale.reason}"
    if scale.targets:
        yield "load per replica: " + ", ".join(map(_format_target, scale.targets))


def _format_target(target: TargetView) -> str:
    counted = {"rps": "requests/s", "concurrency": "open requests"}
    name, unit = (counted[target.name], "") if target.name in counted else (target.name, "%")
    measured = "not known yet" if target.measured is None else f"{target.measured:g}{unit}"
    return f"{name} {measured} (target {target.target}{unit})"
