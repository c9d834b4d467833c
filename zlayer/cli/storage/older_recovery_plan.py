"""`zlayer restore --all` with older servers. One before 0.6.0 has no route for the plan, and one before 0.7.0 names the
outcome of a restore only in its messages."""

from collections.abc import Iterator, Mapping, Sequence
from http import HTTPStatus
from urllib.parse import quote

from zlayer.cli.connection import read_response
from zlayer.cli.status.standbys import read_standbys
from zlayer.cli.storage.waiting_services import find_waiting
from zlayer.client.api_client import ApiClient, ApiError, deployment_path
from zlayer.config import SpecLimits
from zlayer.model.previews import PREVIEW
from zlayer.model.storage.data import (
    NOT_RUNNING,
    NOT_RUNNING_YET,
    PRESENT_FILES,
    UNSAVED_VOLUMES,
    DataRestored,
    Outcome,
)
from zlayer.model.storage.host_folders import saved_volume_names
from zlayer.model.storage.missing_data_core import select_waiting
from zlayer.model.storage.recovery_plans import RecoveryPlan, RecoveryStep, order_services, refuse_silent
from zlayer.model.storage.volumes import NODE_REMOVED, VolumeView
from zlayer.spec import parse

SILENT_STATES = ("unknown", "lost", "gone")


def plan_for_older_server(client: ApiClient) -> RecoveryPlan:
    """Return the steps without their sources, which such a server chooses during each restore."""
    silent = {node.name for node in client.nodes() if node.state in SILENT_STATES}
    standbys = {one.runs_as for one in read_standbys(client)}
    views = client.get("/api/v1/volumes", list[VolumeView])
    lost = {
        name: view
        for view in views
        if view.problem == NODE_REMOVED or view.node in silent
        for name in view.services
        if name not in standbys
    }
    steps: list[RecoveryStep] = []
    warnings = []
    for listed in client.deployments():
        try:
            waiting = find_waiting(client, listed.name)
        except ApiError as exc:
            if exc.status != HTTPStatus.NOT_FOUND:
                raise
            continue  # removed meanwhile, such as the standby of a removed node
        own = {name.partition("/")[2]: view for name, view in lost.items() if name.startswith(f"{listed.name}/")}
        if listed.environment == PREVIEW:
            steps += [RecoveryStep(deployment=listed.name, service=name, action="skip") for name in waiting]
        elif waiting or own:
            searched = client.raw("POST", f"/api/v1/data-backups/{quote(listed.name)}/refresh", timeout_s=None)
            if read_response(searched, dict[str, int]).get("unread"):
                warnings.append(f"a target may have newer backups of {listed.name}: it cannot be read")
            steps += _plan_deployment(client, listed.name, waiting, own)
    return RecoveryPlan(steps=tuple(steps), warnings=tuple(warnings))


def read_outcome(restored: DataRestored) -> Outcome:
    """Return the outcome of a restore whose answer names none."""
    if restored.found == PRESENT_FILES:
        return "kept"
    return "unsaved" if restored.found == UNSAVED_VOLUMES else "restored"


def read_error_outcome(error: ApiError) -> str:
    """Return the outcome of an error that names none."""
    return NOT_RUNNING if NOT_RUNNING_YET in str(error) else ""


def _plan_deployment(
    client: ApiClient, deployment: str, waiting: Sequence[str], lost: Mapping[str, VolumeView]
) -> Iterator[RecoveryStep]:
    """`lost`: a volume on a silent or removed node, by service."""
    text = client.raw("GET", deployment_path(deployment, "/spec")).decode()
    spec = parse(text, source=deployment, limits=SpecLimits()).require()
    users = select_waiting(spec, [tuple(view.name.split("/")) for view in lost.values()])
    filled: set[str] = set()
    for service in order_services(spec, {*waiting, *(user.name for user in users)}):
        view, written = lost.get(service.name), saved_volume_names(service)
        if view is not None and view.problem != NODE_REMOVED:
            yield refuse_silent(deployment, service.name, view.node)
            continue
        is_filled = not written and {volume.name for volume in service.volumes if volume.name} <= filled
        yield RecoveryStep(
            deployment=deployment,
            service=service.name,
            action="start" if is_filled else "restore",
            lost_volume=view.name if view is not None else "",
            has_standby=service.standby is not None,
        )
        filled |= written
