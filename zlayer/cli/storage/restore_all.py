"""`zlayer restore --all`: restores and starts the services whose data was on a lost server or a removed node."""

import contextlib
import itertools
import time
from collections.abc import Container, Iterable, Iterator
from graphlib import TopologicalSorter
from http import HTTPStatus
from urllib.parse import quote

import click

from zlayer.cli.connection import read_response
from zlayer.cli.output import format_local_time, printable
from zlayer.cli.status.standbys import read_standbys
from zlayer.cli.storage.data_backup import find_waiting, print_emptied, print_later_releases
from zlayer.client.api_client import ApiClient, ApiError, deployment_path, service_path
from zlayer.client.watch import watch_deployment
from zlayer.config import SpecLimits
from zlayer.errors import ConflictError, TimedOutError
from zlayer.model.api import DeploymentProgress, ServiceDetails
from zlayer.model.deployment import Service
from zlayer.model.previews import PREVIEW
from zlayer.model.storage.data import NOT_RUNNING_YET, DataRestored, DataRestoreRequest
from zlayer.model.storage.former_data import MAY_BE_NEWER, rank_stray
from zlayer.model.storage.host_folders import saved_volume_names
from zlayer.model.storage.standbys import TAKING_OVER
from zlayer.model.storage.volumes import NODE_REMOVED, UNCONFIRMED, VolumeView
from zlayer.model.storage.written_data import find_database
from zlayer.model.verdict_core import judge_service
from zlayer.spec import parse

TAKEOVER_S = 120.0  # time for a standby to take over
CONFIRMED_S = 15.0  # time for the leader to notice that a node was confirmed
CONFIRM = "zlayer node confirm"
SILENT_STATES = ("unknown", "lost", "gone")


def restore_all(client: ApiClient) -> bool:
    """Restore the newest backup or moment of each service that waits for its data. Return whether all are ready."""
    previews = {listed.name for listed in client.deployments() if listed.environment == PREVIEW}
    inherited, refused = _prepare_lost(client, previews)
    waiting = {}
    for listed in client.deployments():
        try:
            names = [name for name in find_waiting(client, listed.name) if f"{listed.name}/{name}" not in refused]
        except ApiError as exc:
            if exc.status != HTTPStatus.NOT_FOUND:
                raise
            continue  # removed meanwhile, such as the standby of a removed node
        if names and listed.name not in previews:
            waiting[listed.name] = names
        elif names:
            fix = f"zlayer down {listed.name}, and then: zlayer ship --preview"
            click.echo(f"{listed.name} is a preview, and has no backups. To make it again: {fix}", err=True)
    known = {f"{deployment}/{name}" for deployment, names in waiting.items() for name in names}
    failed = len(refused)
    if not (waiting or inherited or failed):
        click.echo("no service waits for its data")
    started = {
        f"{deployment}/{name}": data
        for deployment, names in waiting.items()
        for name, data in _restore_deployment(client, deployment, names)
    }
    failed += len(known) - len(started)
    started |= {name: "the data of its standby" for name in inherited if name not in known}
    started_at = time.monotonic()
    for name, data in started.items():  # only now: a service may need one that was restored after it
        if problem := _wait_until_ready(client, name, started_at):
            failed += 1
            click.echo(
                f"{name} has {data}\n  but is not ready: {printable(problem)}\n  try: zlayer why {name}", err=True
            )
        else:
            click.echo(f"{name} runs with {data}")
    _print_other_data(client)
    return not failed


def _prepare_lost(client: ApiClient, previews: Container[str]) -> tuple[list[str], list[str]]:
    """Let the services of removed nodes' volumes wait for their data. Return those whose standby has taken over,
    and those that cannot be restored now; print why."""
    silent = {node.name for node in client.nodes() if node.state in SILENT_STATES}
    copies = {one.runs_as for one in read_standbys(client)}
    volumes = {
        name: view
        for view in client.get("/api/v1/volumes", list[VolumeView])
        if view.problem == NODE_REMOVED or view.node in silent
        for name in view.services
        if name not in copies and name.partition("/")[0] not in previews
    }
    inherited, refused = [], []
    for name, view in sorted(volumes.items()):
        try:
            if view.node in silent:
                raise ConflictError(
                    f"it is not restored: its volume is on {view.node}, which does not report, but may still serve",
                    fix=f"start the machine, and type there if it asks for that: {CONFIRM}; if it is lost "
                    f"for good: zlayer node rm {view.node} --force. Then repeat this",
                )
            if _await_takeover(client, name, view.name, silent):
                inherited.append(name)
            else:
                deployment, _, service = name.partition("/")
                client.raw("POST", service_path(deployment, service, "/restore/prepare"), body={})
        except (ApiError, ConflictError) as exc:
            refused.append(name)
            if isinstance(exc, ApiError) and exc.status == HTTPStatus.NOT_FOUND:  # the server has an earlier release
                fix = f"zlayer volume release {view.name}, and when the service runs: zlayer restore {name}"
                click.echo(f"{name} is not restored: the node of its volume was removed. Type: {fix}", err=True)
            else:
                click.echo(f"{name}: {exc}", err=True)
    return inherited, refused


def _await_takeover(client: ApiClient, name: str, volume: str, silent: Container[str]) -> bool:
    """Wait while a standby may replace a volume of a removed node, and return whether it has."""
    deadline = time.monotonic() + TAKEOVER_S
    while standby := next((one for one in read_standbys(client) if one.service == name and not one.volumes), None):
        if any(
            one.name == volume and one.problem != NODE_REMOVED
            for one in client.get("/api/v1/volumes", list[VolumeView])
        ):
            return True
        if standby.state in ("waiting", "building") or standby.node in silent or time.monotonic() > deadline:
            break
        time.sleep(1.0)
    return False


def _print_other_data(client: ApiClient) -> None:
    """Warn of former copies that may be newer than the backups, and of nodes whose volumes were not checked."""
    views = client.get("/api/v1/volumes?usage=true", list[VolumeView])
    for view in views:
        if strays := [one for one in view.formers if one.why in MAY_BE_NEWER]:
            newest = min(strays, key=lambda one: rank_stray(one.why, one.at))
            text = f"{newest.node} has other data of volume {view.name}, which may be newer"
            click.echo(f"warning: {text}. To use it: {newest.command}", err=True)
    unchecked = {view.node for view in views if view.problem == UNCONFIRMED}
    for name in sorted(unchecked | {node.name for node in client.nodes() if node.state in SILENT_STATES}):
        click.echo(
            f"warning: the volumes on {name} were not checked. Type there: {CONFIRM}; then repeat this", err=True
        )
    for name in sorted({node.name for node in client.nodes() if node.state == "behind"} - unchecked):
        text = f"{name} does not follow this state yet, so requests may hang. If `zlayer status` there asks for it"
        click.echo(f"warning: {text}, type there: {CONFIRM}", err=True)


def _await_standby(client: ApiClient, deployment: str, service: str) -> bool:
    """Wait while the service's standby may take over, and return whether it has. Raises ConflictError."""
    name, started_at = f"{deployment}/{service}", time.monotonic()
    while standby := next((one for one in read_standbys(client) if one.service == name), None):
        if not standby.is_heir and standby.state not in TAKING_OVER:
            return service not in find_waiting(client, deployment)
        if time.monotonic() - started_at >= (CONFIRMED_S if CONFIRM in standby.fix else TAKEOVER_S):
            raise ConflictError(
                f"it is not restored: its standby on {standby.node} may have newer data than the backup",
                fix=f"{standby.fix or 'zlayer status'}; to use the backup instead: zlayer restore {name}",
            )
        time.sleep(1.0)
    return False


def _restore_deployment(client: ApiClient, deployment: str, names: list[str]) -> Iterator[tuple[str, str]]:
    """Restore these services, each after its dependencies. Yield those that were started, each with a description of
    its data; print why the others were not."""
    searched = client.raw("POST", f"/api/v1/data-backups/{quote(deployment)}/refresh", timeout_s=None)
    if read_response(searched, dict[str, int]).get("unread"):
        click.echo(f"warning: a target may have newer backups of {deployment}: it cannot be read", err=True)
    text = client.raw("GET", deployment_path(deployment, "/spec")).decode()
    spec = parse(text, source=deployment, limits=SpecLimits()).deployment  # None: the node is newer than this client
    services = spec.services if spec is not None else {}
    needs = {name: [one.service for one in service.depends] for name, service in services.items()}
    order = {name: at for at, name in enumerate(TopologicalSorter(needs).static_order())}
    readers = [name for name in names if name in services and not saved_volume_names(services[name])]
    restored_volumes: set[str] = set()
    first = [name for name, service in services.items() if _is_shared_database(service, services.values())]
    for name in sorted(names, key=lambda name: (name not in first, name in readers, order.get(name, 0))):
        try:
            if name in readers and _read_volumes(services[name]) <= restored_volumes:
                client.raw("POST", service_path(deployment, name, "/start"), body={})
                yield name, "the restored volumes of other services"
            elif name in services and services[name].standby and _await_standby(client, deployment, name):
                yield name, "the data of its standby"
                restored_volumes |= saved_volume_names(services[name])
            else:
                yield name, _restore_service(client, deployment, name)
                restored_volumes |= saved_volume_names(services[name]) if name in services else set()
        except (ApiError, ConflictError) as exc:
            click.echo(f"{deployment}/{name}: {exc}", err=True)


def _is_shared_database(service: Service, services: Iterable[Service]) -> bool:
    """Return whether other services mount a volume that must come from this service's backup."""
    others = {volume.name or volume.host for other in services if other is not service for volume in other.volumes}
    written = {volume.name or volume.host for volume in service.volumes if not volume.read_only} - {None}
    return find_database(service) is not None and bool(written & others)


def _read_volumes(service: Service) -> set[str]:
    return {volume.name for volume in service.volumes if volume.name is not None}


def _restore_service(client: ApiClient, deployment: str, name: str) -> str:
    """Restore the newest backup, and return a description of its data. Raises ApiError."""
    click.echo(f"restoring {deployment}/{name}", err=True)
    path, request = service_path(deployment, name, "/restore"), DataRestoreRequest(is_beside=False)
    try:
        restored = read_response(client.raw("POST", path, body=request, timeout_s=None), DataRestored)
    except ApiError as exc:
        if NOT_RUNNING_YET not in str(exc):
            raise
        return "the data of its backup"  # it may need a service that is restored later
    print_later_releases(restored)
    print_emptied(restored)
    if restored.unchanged_folders:
        click.echo(f"{deployment}/{name}: unchanged host folders: {', '.join(restored.unchanged_folders)}", err=True)
    return f"the data of {format_local_time(restored.backup.made_at)}: {restored.found or restored.backup.method}"


def _wait_until_ready(client: ApiClient, name: str, since: float) -> str:
    """Wait for a service until its deployment's `healthy_deadline` has passed after the monotonic time `since`. Return
    why the service is not ready; empty if it is."""
    deployment, _, service = name.partition("/")
    state = client.get(deployment_path(deployment, "/status"), DeploymentProgress)
    left_s = since + state.deployment.healthy_deadline_s - time.monotonic()
    later = watch_deployment(client, deployment, timeout_s=left_s, timeout_message=f"{name} is not ready")
    problem = ""
    with contextlib.suppress(TimedOutError):
        for progress in itertools.chain((state,), later):
            details = next((one for one in progress.services if one.name == service), None)
            problem = "it is not deployed any more" if details is None else _why_not_ready(details)
            if not problem:
                break
            if progress is state:
                click.echo(f"waiting for {name}: {printable(problem)}", err=True)
    return problem


def _why_not_ready(service: ServiceDetails) -> str:
    """Return why the service does not serve with all its replicas; empty if it does."""
    if service.status != "ready" and not 0 < service.desired_replicas <= service.replicas:
        return service.message or f"{service.replicas} of {service.desired_replicas} replicas are ready"
    verdict = service.verdict or judge_service(service)
    return verdict.cause if verdict.state == "failed" else ""
