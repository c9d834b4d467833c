"""`zlayer restore --all`: restores and starts the services whose data was on a lost server or a removed node."""

import contextlib
import time
from collections.abc import Collection, Iterator, Sequence
from http import HTTPStatus
from typing import NamedTuple

import click

from zlayer.cli.app.job import print_run, start_run
from zlayer.cli.connection import read_response
from zlayer.cli.deleted_files import send_guarded
from zlayer.cli.output import format_local_time, printable
from zlayer.cli.status.standbys import read_standbys
from zlayer.cli.storage.lacking_room import advise_room
from zlayer.cli.storage.older_recovery_plan import (
    SILENT_STATES,
    plan_for_older_server,
    read_error_outcome,
    read_outcome,
)
from zlayer.cli.storage.restore_choice import print_emptied, print_later_jobs
from zlayer.cli.storage.waiting_services import find_waiting
from zlayer.client.api_client import ApiClient, ApiError, deployment_path, service_path
from zlayer.client.target import Target
from zlayer.client.watch import watch_deployment
from zlayer.errors import ConflictError, TimedOutError
from zlayer.model.api import DeploymentProgress, ServiceDetails
from zlayer.model.diagnosis.former_messages_core import without_advice
from zlayer.model.storage.data import NOT_RUNNING, PRESENT_FILES, UNSAVED_VOLUMES, DataRestored, DataRestoreRequest
from zlayer.model.storage.former_data import MAY_BE_NEWER, rank_stray
from zlayer.model.storage.missing_data_core import waits_for_data
from zlayer.model.storage.recovery_plans import RecoveryPlan, RecoveryStep
from zlayer.model.storage.standbys import TAKING_OVER
from zlayer.model.storage.volumes import NODE_REMOVED, UNCONFIRMED, VolumeView
from zlayer.model.verdict_core import is_held_job, judge_service

TAKEOVER_S = 120.0  # time for a standby to take over
CONFIRMED_S = 15.0  # time for the leader to notice that a node was confirmed
ROOM_S = 30.0  # time for the replicas of other deployments to free their room
CONFIRM = "zlayer node confirm"
STANDBY_DATA = "the data of its standby"


class _Obstacle(NamedTuple):
    """Why a service is not ready."""

    cause: str
    room_advice: str = ""  # empty: the service does not lack room
    is_final: bool = False  # waiting does not help

    def describe(self, name: str) -> str:
        return printable(self.cause) + f"\n  try: {printable(self.room_advice) or f'zlayer why {name}'}"


def restore_all(client: ApiClient) -> bool:
    """Print the server's plan, and follow it. Return whether all its services are ready."""
    plan = _read_plan(client)
    steps = [step for step in plan.steps if step.action != "skip"]
    _print_plan(plan)
    if not steps:
        click.echo("no service waits for its data")
    started: dict[str, str] = {}  # by service: a description of its data
    failed: list[RecoveryStep] = []
    releases: set[str] = set()  # DEPLOYMENT/JOB of the migrations that the restored data lacks
    for number, step in enumerate(steps, start=1):
        name = f"{step.deployment}/{step.service}"
        try:
            started[name] = _do_step(
                client, step, f"{number} of {len(steps)}", failed, releases, is_announced=bool(plan.kept)
            )
        except (ApiError, ConflictError) as exc:
            failed.append(step)
            click.echo(f"{name}: {exc}", err=True)
    started |= dict.fromkeys(_list_unplanned(client, plan), PRESENT_FILES)
    unready, started_at = {step.deployment for step in failed}, time.monotonic()
    for job in sorted(releases):
        if (deployment := job.partition("/")[0]) not in unready and not _migrate(client, job):
            unready.add(deployment)
    for name, data in started.items():  # only now: a service may need one that was restored after it
        if obstacle := _wait_until_ready(client, name, started_at):
            unready.add(name.partition("/")[0])
            click.echo(f"{name} has {data}\n  but is not ready: {obstacle.describe(name)}", err=True)
        else:
            click.echo(f"{name} runs with {data}")
    for deployment in sorted({name.partition("/")[0] for name in started} - unready):
        _wait_for_others(client, deployment, started, started_at)
    _print_other_data(client)
    _print_kept(plan)
    return not unready


def _migrate(client: ApiClient, job: str) -> bool:
    """Run a `release`, and return whether it has succeeded. The recovered revision expects its changes."""
    click.echo(f"running {job}, because the backup is from before its last run", err=True)
    deployment, _, name = job.partition("/")
    if print_run(client, start_run(client, Target(deployment, name)), None) == 0:
        return True
    click.echo(f"{deployment} may lack a migration. Correct the cause, and type: zlayer job run {job} --wait", err=True)
    return False


def _read_plan(client: ApiClient) -> RecoveryPlan:
    try:
        return read_response(client.raw("POST", "/api/v1/recovery-plan", body={}, timeout_s=None), RecoveryPlan)
    except ApiError as exc:
        if exc.status != HTTPStatus.NOT_FOUND:
            raise
        return plan_for_older_server(client)


def _print_plan(plan: RecoveryPlan) -> None:
    for warning in plan.warnings:
        click.echo(f"warning: {warning}", err=True)
    for preview in dict.fromkeys(step.deployment for step in plan.steps if step.action == "skip"):
        fix = f"zlayer down {preview}, and then: zlayer ship --preview"
        click.echo(f"{preview} is a preview, and has no backups. To make it again: {fix}", err=True)
    for volume in dict.fromkeys(volume for step in plan.steps for volume in step.volumes):
        source = f"from {volume.origin}" if volume.origin else "has no backup or copy"
        click.echo(printable(f"plan: {volume.name} {source}"), err=True)
    for kept in plan.kept:
        text = f"{kept.name} {kept.state}, and does not get {kept.origin}. To restore that: {kept.command}"
        click.echo(printable(f"plan: {text}"), err=True)
    for step in plan.steps:
        if step.action == "restore" and step.problem:
            click.echo(printable(f"plan: {step.problem}. The service stays stopped"), err=True)


def _list_unplanned(client: ApiClient, plan: RecoveryPlan) -> Iterator[str]:
    """Yield the services that need no step, and should run with the files that the recovery has found."""
    planned = {f"{step.deployment}/{step.service}" for step in plan.steps}
    for name in sorted({name for kept in plan.kept for name in kept.services} - planned):
        deployment, _, service = name.partition("/")
        state = client.get(deployment_path(deployment, "/status"), DeploymentProgress)
        if any(one.name == service and one.desired_replicas for one in state.services):
            yield name


def _print_kept(plan: RecoveryPlan) -> None:
    """Print each command once: a second run would restore the whole backup."""
    for command in dict.fromkeys(kept.command for kept in plan.kept):
        for kept in (one for one in plan.kept if one.command == command):
            text = f"{kept.name} {kept.state}, so {kept.origin} was not restored into it. {kept.note}"
            click.echo(f"warning: {printable(text)}", err=True)
        click.echo(f"  to restore it: {printable(command)}", err=True)


def _do_step(
    client: ApiClient,
    step: RecoveryStep,
    progress: str,
    failed: Sequence[RecoveryStep],
    releases: set[str],
    *,
    is_announced: bool,
) -> str:
    """Give a service its data, and return a description of that data. Raises ApiError, ConflictError.

    `failed`: earlier steps. `releases`: gets the jobs that have run since the backup. `is_announced`: the plan names
    the volumes that keep their files.
    """
    deployment, service = step.deployment, step.service
    if step.action == "refuse":
        raise ConflictError(f"it is not restored: {step.problem}", fix=step.fix)
    if step.lost_volume and _await_takeover(client, step):
        return STANDBY_DATA
    if step.lost_volume:
        _prepare_restore(client, step)
    if step.has_standby and _await_standby(client, deployment, service):
        return STANDBY_DATA
    if service not in find_waiting(client, deployment):  # a restore would replace what it has got since the plan
        return "the data that it has got meanwhile"
    if step.action == "start" and all(earlier.deployment != deployment for earlier in failed):
        client.raw("POST", service_path(deployment, service, "/start"), body={})
        return "the restored volumes of other services"
    click.echo(f"restoring {deployment}/{service} ({progress})", err=True)
    return _restore_service(client, step, releases, is_announced=is_announced)


def _prepare_restore(client: ApiClient, step: RecoveryStep) -> None:
    """Let the server choose a node for the volumes of a removed one. Raises ApiError, ConflictError."""
    try:
        client.raw("POST", service_path(step.deployment, step.service, "/restore/prepare"), body={})
    except ApiError as exc:
        if exc.status != HTTPStatus.NOT_FOUND or exc.is_unknown_name:
            raise
        raise ConflictError(  # the server has a release before 0.5.0
            "it is not restored: the node of its volume was removed",
            fix=f"zlayer volume release {step.lost_volume}, and when the service runs: "
            f"zlayer restore {step.deployment}/{step.service}",
        ) from exc


def _await_takeover(client: ApiClient, step: RecoveryStep) -> bool:
    """Wait while a standby may replace a volume of a removed node, and return whether it has."""
    name, deadline = f"{step.deployment}/{step.service}", time.monotonic() + TAKEOVER_S
    silent = {node.name for node in client.nodes() if node.state in SILENT_STATES}
    while standby := next((one for one in read_standbys(client) if one.service == name and not one.volumes), None):
        views = client.get("/api/v1/volumes", list[VolumeView])
        if any(one.name == step.lost_volume and one.problem != NODE_REMOVED and not one.missing for one in views):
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
        waited_s = time.monotonic() - started_at
        if waited_s >= TAKEOVER_S or (waited_s >= CONFIRMED_S and _needs_operator(client, standby.node)):
            raise ConflictError(
                f"it is not restored: its standby on {standby.node} may have newer data than the backup",
                fix=f"{standby.fix or 'zlayer status'}; to use the backup instead: zlayer restore {name}",
            )
        time.sleep(1.0)
    return False


def _needs_operator(client: ApiClient, node: str) -> bool:
    """Return whether a node is silent, or waits for its confirmation."""
    if any(one.name == node and one.state in (*SILENT_STATES, "behind") for one in client.nodes()):
        return True
    views = client.get("/api/v1/volumes?usage=true", list[VolumeView])
    return any(view.node == node and view.problem == UNCONFIRMED for view in views)


def _restore_service(client: ApiClient, step: RecoveryStep, releases: set[str], *, is_announced: bool) -> str:
    """Restore what the plan names, and return a description of that data. Raises ApiError."""
    deployment, name = step.deployment, step.service
    planned = {volume.name: volume.backup for volume in step.volumes if volume.backup}
    path, request = service_path(deployment, name, "/restore"), DataRestoreRequest(is_beside=False, planned=planned)
    try:
        answer = send_guarded(path, lambda to: client.raw("POST", to, body=request, timeout_s=None))
        restored = read_response(answer, DataRestored)
    except ApiError as exc:
        if (exc.outcome or read_error_outcome(exc)) != NOT_RUNNING:
            raise
        return "the data of its backup"  # it may need a service that is restored later
    outcome = restored.outcome or read_outcome(restored)
    if outcome == "kept":
        text = f"{deployment}/{name} was not restored, because its volumes have files"
        if not is_announced:  # else the last lines name the backup, and a newer one may have these files by then
            text += f"; to replace them by a backup: zlayer restore {deployment}/{name}"
        click.echo(f"warning: {text}", err=True)
        return PRESENT_FILES
    if outcome == "unsaved":
        click.echo(f"warning: {deployment}/{name} was not restored, because no backup has its volumes", err=True)
        return UNSAVED_VOLUMES
    if restored.former_files:
        folders = printable(", ".join(restored.former_files))
        click.echo(f"{deployment}/{name}: the entries that were in the way have moved to {folders}", err=True)
    releases.update(restored.later_releases)
    print_later_jobs(restored)
    print_emptied(restored)
    if restored.unchanged_folders:
        click.echo(f"{deployment}/{name}: unchanged host folders: {', '.join(restored.unchanged_folders)}", err=True)
    return f"the data of {format_local_time(restored.backup.made_at)}: {restored.found or restored.backup.method}"


def _wait_until_ready(client: ApiClient, name: str, since: float) -> _Obstacle | None:
    """Wait for a service until its deployment's `healthy_deadline_s` has passed after the monotonic time `since`, or
    only `ROOM_S` while it lacks room. Return why the service is not ready; None if it is."""
    deployment, _, service = name.partition("/")
    state = client.get(deployment_path(deployment, "/status"), DeploymentProgress)
    obstacle, deadline_s = _find_obstacle(state, service), state.deployment.healthy_deadline_s
    if obstacle is not None and not obstacle.is_final:
        click.echo(f"waiting for {name}: {printable(obstacle.cause)}", err=True)
    with contextlib.suppress(TimedOutError):
        while obstacle is not None and not obstacle.is_final:
            lacks_room = bool(obstacle.room_advice)
            left_s = since + (min(ROOM_S, deadline_s) if lacks_room else deadline_s) - time.monotonic()
            for state in watch_deployment(client, deployment, timeout_s=left_s, timeout_message=f"{name} is not ready"):
                obstacle = _find_obstacle(state, service)
                if obstacle is None or obstacle.is_final or bool(obstacle.room_advice) != lacks_room:
                    break
            else:
                break  # the deployment was removed
    return obstacle


def _wait_for_others(client: ApiClient, deployment: str, restored: Collection[str], since: float) -> None:
    """Wait for the services without data, which the site needs as well. Their failure is no failure of the restore."""
    state = client.get(deployment_path(deployment, "/status"), DeploymentProgress)
    for name in (f"{deployment}/{one.name}" for one in state.services if one.desired_replicas):
        if name not in restored and (obstacle := _wait_until_ready(client, name, since)):
            click.echo(f"warning: {name} is not ready: {obstacle.describe(name)}", err=True)


def _find_obstacle(progress: DeploymentProgress, service: str) -> _Obstacle | None:
    details = next((one for one in progress.services if one.name == service), None)
    if details is None:
        return _Obstacle("it is not deployed any more")
    if not (cause := _why_not_ready(details)):
        return None
    advice = advise_room(progress.services, service)
    for condition in details.conditions if advice else ():
        cause = without_advice(cause, condition.fix)
    return _Obstacle(cause, advice, is_final=is_held_job(details) or waits_for_data(details.scale))


def _why_not_ready(service: ServiceDetails) -> str:
    """Return why the service does not serve with all its replicas; empty if it does."""
    if waits_for_data(service.scale):
        return "one of its volumes still lacks its data"
    if service.status != "ready" and not 0 < service.desired_replicas <= service.replicas:
        return service.message or f"{service.replicas} of {service.desired_replicas} replicas are ready"
    verdict = service.verdict or judge_service(service)
    return verdict.cause if verdict.state == "failed" else ""
