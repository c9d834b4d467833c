"""`zlayer describe [OBJECT]`: shows the configuration, state and latest events of one object."""

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import click
import msgspec

from zlayer.base.redact import HIDDEN, hide_fields, hide_options, is_secret_name
from zlayer.base.units import format_size
from zlayer.cli.connection import connect, read_response
from zlayer.cli.output import (
    format_age,
    format_table,
    join_responses,
    output_option,
    print_for_programs,
    printable,
    slashed_name,
)
from zlayer.cli.public_address import public_address
from zlayer.cli.status.standbys import describe_standby, read_standbys
from zlayer.cli.tables import event_table, node_table
from zlayer.client.api_client import ApiClient, deployment_path, service_path
from zlayer.errors import NotFoundError
from zlayer.model.api import (
    DeploymentDetails,
    DeploymentProgress,
    LogUse,
    NodeView,
    ReplicaDetails,
    ReplicaView,
    ServiceDetails,
)
from zlayer.model.decision import Decision
from zlayer.model.exits import ExitRecord
from zlayer.model.storage.standbys import StandbyView

MAX_EVENTS = 10
NOT_LISTED = frozenset({"image", "endpoints", "network", "rtype"})  # keys that the page shows elsewhere or not at all


@click.command()
@click.argument("target", required=False, metavar="[DEPLOYMENT[/SERVICE[/REPLICA]]]")
@output_option
def describe(target: str | None, output: str) -> None:
    """Show everything about a deployment, a service, a replica, or (without an argument) this node.

    Shows the configuration, the endpoints, and for each replica its state, its resource use, the limits that slowed it
    down and its last exit; then the latest events. Passwords and the content of `files` are left out; `-o yaml` has
    them.

    \b
    Examples:
      zlayer describe my-app
      zlayer describe my-app/web
      zlayer describe my-app/web/2 -o yaml
      zlayer describe node
    """
    client = connect()
    if target == "node" and not any(deployment.name == target for deployment in client.deployments()):
        target = None  # like `zlayer get node`
    if target is None:
        _describe_node(client, output)
        return
    description = _read_description(client, *_parse_target(target))
    if output != "table":
        print_for_programs(json.dumps(_document(description), ensure_ascii=False).encode(), output, lambda: [target])
        return
    click.echo("\n".join(printable(line) for line in _page(description)))
    _print_events(description.events)


def _describe_node(client: ApiClient, output: str) -> None:
    node, events = client.raw("GET", "/api/v1/node"), _read_events(client, "", "")[-MAX_EVENTS:]
    if output != "table":
        print_for_programs(
            join_responses(node=node, events=events), output, lambda: [read_response(node, NodeView).node]
        )
        return
    click.echo(format_table(*node_table(read_response(node, NodeView))), nl=False)
    _print_events(events)


def _print_events(events: Sequence[bytes]) -> None:
    if events:
        click.echo(
            f"\nlast events\n{format_table(*event_table([read_response(event, Decision) for event in events]))}",
            nl=False,
        )


def _parse_target(target: str) -> tuple[str, str, int]:
    deployment, service, replica = [*target.split("/"), "", ""][:3]
    is_number = not replica or (replica.isascii() and replica.isdigit() and int(replica) > 0)
    if target.count("/") > 2 or "" in target.split("/") or not is_number:
        raise click.UsageError(f"{target!r} is not DEPLOYMENT, DEPLOYMENT/SERVICE or DEPLOYMENT/SERVICE/REPLICA")
    return deployment, service, int(replica or 0)


class _ServiceDescription(msgspec.Struct, frozen=True):
    """A service, with the selected replicas."""

    state: ServiceDetails
    instances: Sequence[ReplicaView]
    details: Mapping[str, bytes]  # JSON of ReplicaDetails by allocation; missing when its node does not answer
    declared: dict[str, Any]  # the service's fields in the deployment file
    standby: StandbyView | None


class _Description(msgspec.Struct, frozen=True):
    """All parts of the page."""

    status: bytes  # JSON of DeploymentProgress
    deployment: DeploymentDetails
    services: Sequence[_ServiceDescription]
    events: Sequence[bytes]  # JSON of Decision


def _read_description(client: ApiClient, deployment: str, service: str, replica: int) -> _Description:
    """Read all parts from the API. An empty `service` and `replica` 0 mean all of them. Raises NotFoundError,
    ApiError."""
    import yaml

    if service:
        client.raw("GET", service_path(deployment, service))  # raises ApiError that lists the deployment's services
    status = client.raw("GET", deployment_path(deployment, "/status"))
    state = read_response(status, DeploymentProgress)
    text = client.raw("GET", deployment_path(deployment, "/spec"))
    loader = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
    declared = yaml.load(text, Loader=loader)["services"]  # noqa: S506  # both are safe
    services = []
    for entry in state.services:
        if service in ("", entry.name):
            raw_details = client.get(service_path(deployment, entry.name, "/replicas"), list[msgspec.Raw])
            details = {read_response(bytes(raw), ReplicaDetails).allocation: bytes(raw) for raw in raw_details}
            instances = [view for view in entry.instances if replica in (0, view.replica)]
            if replica and not instances:
                raise NotFoundError(
                    f"{deployment}/{service} has no replica {replica}", fix=f"zlayer status {deployment}"
                )
            fields = declared.get(entry.name, {})
            name = f"{state.deployment.name}/{entry.name}"
            standbys = read_standbys(client) if "standby" in fields else ()
            standby = next((standby for standby in standbys if standby.service == name), None)
            services.append(_ServiceDescription(entry, instances, details, fields, standby))
    events = [
        raw for raw in _read_events(client, deployment, service) if replica in (0, read_response(raw, Decision).replica)
    ]
    return _Description(status, state.deployment, services, events[-MAX_EVENTS:])


def _read_events(client: ApiClient, deployment: str, service: str) -> list[bytes]:
    """Return the latest events as JSON."""
    query = {"deployment": deployment, "service": service, "limit": 200}
    return [bytes(raw) for raw in client.get("/api/v1/events", list[msgspec.Raw], **query)]


def _document(description: _Description) -> dict[str, Any]:
    """Return the description for JSON and YAML, with all fields of the API, also those that this release does not
    know."""
    from zlayer.spec.dump import add_null_keys  # slow; the page does not need it

    status = json.loads(description.status)
    service_fields = {service["name"]: service for service in status["services"]}
    services = []
    for service in description.services:
        fields = service_fields[service.state.name]
        selected = {replica.allocation for replica in service.instances}
        instances = [
            {**replica, **json.loads(service.details.get(replica["allocation"], b"{}"))}
            for replica in fields["instances"]
            if replica["allocation"] in selected
        ]
        standby = {"standby": msgspec.to_builtins(service.standby)} if service.standby is not None else {}
        add_null_keys(service.declared)
        services.append({**fields, "instances": instances, "declared": service.declared, **standby})
    return {"deployment": status["deployment"], "services": services, "events": [*map(json.loads, description.events)]}


# -- the page ----------------------------------------------------------------------------------------------------------


def _page(description: _Description) -> Iterator[str]:
    deployment = description.deployment
    yield f"deployment {deployment.name}: {_with_message(deployment.status, deployment.message)}"
    yield f"  revision {deployment.revision}, changed {format_age(deployment.updated_at)} ago"
    for service in description.services:
        yield ""
        yield from _service_lines(service)


def _service_lines(description: _ServiceDescription) -> Iterator[str]:
    service = description.state
    yield f"service {service.name}: {_with_message(service.status, service.message)}"
    yield f"  {service.replicas} of {service.desired_replicas} replicas are ready"
    yield from _rows({"image": service.image, **_declared_fields(description.declared)})
    if description.standby is not None:
        yield f"  {describe_standby(description.standby)}"
    for endpoint in service.endpoints:
        addresses = [one for one in (public_address(endpoint), endpoint.address, endpoint.cluster_address) if one]
        text = f"{endpoint.protocol} port {endpoint.port}, {endpoint.expose}, at {' and '.join(addresses) or '-'}"
        yield f"  endpoint {endpoint.name}: {text}"
        if endpoint.connection:
            yield f"    connection from containers: {endpoint.connection}"
    if not service.endpoints:
        yield "  endpoints: none, so connections to its name are refused"
    for replica in description.instances:
        yield ""
        raw = description.details.get(replica.allocation)
        yield from _replica_lines(replica, None if raw is None else read_response(raw, ReplicaDetails))


def _declared_fields(declared: dict[str, Any]) -> dict[str, str]:
    """Return the fields of the deployment file that are not empty, as text without secrets."""
    texts = {}
    for key, value in declared.items():
        if key not in NOT_LISTED and (text := _format_value(value)):
            shown = hide_options(
                _format_value(_hide_env(value) if key == "env" else _hide_files(value) if key == "files" else value)
            )
            shown = hide_fields(shown) if key in ("env", "command") else shown
            texts[key] = shown if shown == text else f"{shown} ({HIDDEN}: see -o yaml)"
    return texts


def _hide_env(env: dict[str, Any]) -> dict[str, Any]:
    """Hide the values of secret variables. References such as `$S:NAME` are not secret."""
    return {
        name: HIDDEN if is_secret_name(name) and value and not str(value).startswith(("$E:", "$S:")) else value
        for name, value in env.items()
    }


def _hide_files(files: list[Any]) -> list[Any]:
    return [{**file, "content": HIDDEN} if file.get("content") else file for file in files]


def _format_value(value: Any) -> str:
    """Format `{a: 1, b: {c: 2}}` as `a 1, b (c 2)`. Empty values and false are left out."""
    if isinstance(value, dict):
        parts = ((key, entry, _format_value(entry)) for key, entry in value.items())
        return ", ".join(
            f"{key} ({text})" if isinstance(entry, dict) else f"{key} {text}" for key, entry, text in parts if text
        )
    if isinstance(value, list):
        separator = "; " if any(isinstance(entry, dict) for entry in value) else " "
        return separator.join(filter(None, map(_format_value, value)))
    return "" if value in (None, False, "") else "yes" if value is True else str(value)


def _replica_lines(replica: ReplicaView, details: ReplicaDetails | None) -> Iterator[str]:
    state = [replica.phase]
    if replica.phase == "running":
        ready = (
            "frozen"
            if replica.is_frozen
            else "draining"
            if replica.is_draining
            else "asleep"
            if replica.is_asleep
            else "ready"
            if replica.is_ready
            else "not ready"
        )
        state = [f"running for {format_age(replica.started_at)}", replica.health, ready]
    yield f"replica {slashed_name(replica.name)}: {_with_message(', '.join(state), replica.message)}"
    addresses = ", ".join(filter(None, (replica.address4, replica.address6)))
    container = f"{replica.container}, process {replica.pid}" if replica.pid else replica.container
    rows = {
        "node": replica.node,
        "address": addresses,
        "image": details.image_digest if details is not None else "",
        "container": container,
        "revision": str(replica.revision),
        "restarts": str(replica.restarts),
        "uses": _format_resource_use(replica, details),
        "waits for": _format_pressure(replica),
        **(_details_rows(details) if details is not None else {}),
        "isolated": replica.isolated,
    }
    yield from _rows({key: text for key, text in rows.items() if text})


def _details_rows(details: ReplicaDetails) -> dict[str, str]:
    """Return the rows with data that only the replica's node has."""
    refused = f"{details.forks_refused} forks: reached pids limit {details.max_processes}"
    return {
        "refused": refused if details.forks_refused else "",
        "log": _format_log_use(details.log),
        "exited": _format_exit(details.exit),
        "last exit": _format_exit(details.last_exit),
    }


def _format_resource_use(replica: ReplicaView, details: ReplicaDetails | None) -> str:
    parts = []
    if replica.cpu_millicores is not None:
        parts.append(f"{replica.cpu_millicores}m cpu")
    if replica.memory_bytes is not None:
        limit = replica.memory_limit_bytes
        parts.append(f"{format_size(replica.memory_bytes)}{f' of {format_size(limit)}' if limit else ''} memory")
    if details is not None and details.processes is not None:
        parts.append(f"{details.processes} of {details.max_processes} processes")
    return ", ".join(parts)


def _format_pressure(replica: ReplicaView) -> str:
    """Return how long the replica waited for CPU, memory or I/O in the last ten seconds."""
    parts = (("cpu", replica.cpu_pressure), ("memory", replica.memory_pressure), ("io", replica.io_pressure))
    return ", ".join(f"{name} {share:g} % of the time" for name, share in parts if share)


def _format_log_use(log: LogUse) -> str:
    cut = "; older lines were deleted to stay below the limit" if log.is_cut else ""
    return f"{format_size(log.size_bytes)} of at most {format_size(log.max_bytes)}{cut}"


def _format_exit(exit_record: ExitRecord | None) -> str:
    if exit_record is None:
        return ""
    code = "" if exit_record.code is None else f"code {exit_record.code}, "
    return f"{code}{format_age(exit_record.at)} ago: {exit_record.reason}"


def _with_message(text: str, message: str) -> str:
    return f"{text} ({message})" if message else text


def _rows(values: dict[str, str]) -> Iterator[str]:
    width = max(map(len, values), default=0)
    for key, text in values.items():
        yield f"  {key:<{width}}  {text}"
