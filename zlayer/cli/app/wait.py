"""Waits until a service has the desired replicas, or until a deployment is removed."""

from collections.abc import Collection
from http import HTTPStatus

from zlayer.cli.app.progress import continues_after_interrupt, show_progress
from zlayer.client.api_client import ApiClient, ApiError
from zlayer.client.target import Target
from zlayer.client.watch import watch_deployment
from zlayer.errors import DeployFailedError
from zlayer.model.api import ServiceDetails
from zlayer.model.diagnosis.former_messages_core import read_message

_SETTLED = ("ready", "rolled-back", "stopped")  # no change in progress, and no problem


def wait_for_service(
    client: ApiClient, target: Target, *, timeout_s: float, ignored: Collection[str] = ()
) -> ServiceDetails:
    """Return the service when exactly the desired replicas are ready, and all others have stopped. `ignored`: the
    allocations that an earlier change has left draining. Raises TimedOutError, DeployFailedError."""
    name = f"{target.deployment}/{target.service}"
    waiting = continues_after_interrupt(f"the change of {name}", f"zlayer status {target.deployment}")
    message = f"{name} does not have the desired replicas"
    with client.restarts.tolerate(timeout_s), waiting, show_progress() as progress:
        for state in watch_deployment(client, target.deployment, timeout_s=timeout_s, timeout_message=message):
            progress.show(state)
            service = next((entry for entry in state.services if entry.name == target.service), None)
            if service is not None:
                _check_disks(name, service)
            if service is None or state.deployment.status == "deleting":
                break
            if service.status in _SETTLED and _has_only_desired(service, ignored):
                return service
    raise DeployFailedError(f"{name} was removed meanwhile", fix=f"zlayer events {target.deployment}")


def _has_only_desired(service: ServiceDetails, ignored: Collection[str]) -> bool:
    leaving = [replica for replica in service.instances if replica.is_leaving]
    staying = service.running_replicas - sum(replica.phase == "running" for replica in leaving)
    return staying == service.desired_replicas and all(replica.allocation in ignored for replica in leaving)


def _check_disks(name: str, service: ServiceDetails) -> None:
    """Raise DeployFailedError when a replica waits for a disk, which only an operator can mount."""
    for replica in service.instances:
        if replica.desired == "running" and read_message(replica.message)[1].kind == "disk-missing":
            raise DeployFailedError(f"{name} is not ready", why=replica.message)


def wait_until_removed(client: ApiClient, deployment: str, *, timeout_s: float) -> None:
    """Return when the deployment is removed. Raises TimedOutError."""
    try:
        with client.restarts.tolerate(timeout_s), show_progress() as progress:
            message = f"{deployment} is not removed"
            for state in watch_deployment(client, deployment, timeout_s=timeout_s, timeout_message=message):
                progress.show(state)
    except ApiError as exc:
        if exc.status != HTTPStatus.NOT_FOUND:  # 404: the deployment was removed before the first request
            raise
