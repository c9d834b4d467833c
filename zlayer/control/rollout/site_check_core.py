"""Judges a deploy by the public URLs in front of its changed services, such as that of a project's own nginx. Pure.

The rules are those of `health.first_request`, which only a changed service itself has to answer.
"""

from collections.abc import Mapping, Sequence
from http import HTTPStatus

from zlayer.control.rollout.deployment_core import FINISHED
from zlayer.control.rollout.startup_core import may_convert_data
from zlayer.model.allocation import AllocationView, Answer, find_ports
from zlayer.model.deployment import Deployment, Service
from zlayer.model.jobs import has_runs
from zlayer.model.records import RevisionRecord, RolloutRecord, SiteCheck
from zlayer.model.storage.written_data import find_database
from zlayer.model.workload import fingerprint

Views = Mapping[str, Sequence[AllocationView]]  # replicas by service

_STARTING = (HTTPStatus.BAD_GATEWAY, HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.GATEWAY_TIMEOUT)
_LEAST_S = 3.0  # one failed request is no verdict


def list_changed(spec: Deployment, good: Deployment) -> list[Service]:
    """Return the services whose replicas differ from those of the last good revision."""
    known = {name: fingerprint(service) for name, service in good.services.items()}
    return [one for one in spec.services.values() if not has_runs(one) and known.get(one.name) != fingerprint(one)]


def list_fronts(spec: Deployment, changed: Sequence[Service], views: Views) -> list[Service]:
    """Return the services whose URLs judge a change of other servers."""
    judged = {one.name for one in _list_servers(changed, views) if one.health.first_request is not False}
    return [
        service
        for service in spec.services.values()
        if service.like_docker and service.health.first_request and judged - {service.name}
        if any(endpoint.is_public and endpoint.is_http for endpoint in service.endpoints)
    ]


def _list_servers(services: Sequence[Service], views: Views) -> list[Service]:
    return [one for one in services if one.endpoints or find_ports(views.get(one.name, ()))]


def find_address(service: Service, views: Views) -> str:
    """Return the address of a replica of this definition that can answer; empty: there is none."""
    own = (view for view in views.get(service.name, ()) if view.allocation.workload == fingerprint(service))
    awake = (view.status for view in own if _has_started(view) and view.allocation.desired == "running")
    return next((status.address4 for status in awake if status is not None and not status.asleep), "")


def has_settled(revision: RevisionRecord, rollouts: Mapping[str, RolloutRecord], views: Views) -> bool:
    """Return whether only the checks of sites are left of a revision's rollout."""

    def is_done(service: Service) -> bool:
        rollout = rollouts.get(service.name)
        if rollout is None or rollout.revision != revision.revision:
            return False
        if service.name not in revision.sites:
            return rollout.state in FINISHED
        live = (view for view in views.get(service.name, ()) if view.allocation.desired == "running")
        return all(view.allocation.workload == fingerprint(service) and _has_started(view) for view in live)

    return all(map(is_done, revision.spec.services.values()))


def _has_started(view: AllocationView) -> bool:
    """An unhealthy replica counts: its health check may fail because of the service behind it."""
    status = view.status if view.silent_since is None else None
    return status is not None and status.phase == "running" and status.health in ("healthy", "unhealthy")


def is_worse(answer: Answer, check: SiteCheck) -> bool:
    """Apps answer 400 to a host that they lack."""
    return answer.is_failure or check.before < answer.status == HTTPStatus.BAD_REQUEST


def tolerated_s(answer: Answer, front: Service, changed: Sequence[Service]) -> float:
    """Return how long a site may give a worse answer: an app may still load, or connect to its new database."""
    health = front.health
    if answer.is_missing:
        return front.update.start_wait_s
    if answer.status not in _STARTING and not any(map(find_database, changed)):
        return _LEAST_S
    checks_s = max(_LEAST_S, health.start_grace_s + health.interval_s * health.retries)
    return max(checks_s, front.update.start_wait_s) if _may_be_loading(answer) else checks_s


def _may_be_loading(answer: Answer) -> bool:
    return answer.is_missing or answer.status == HTTPStatus.SERVICE_UNAVAILABLE


def describe_failure(
    check: SiteCheck, answer: Answer, deployment: str, front: str, changed: Sequence[Service], views: Views
) -> SiteCheck:
    """Return the failed check. A rollback keeps each service with data, so it does not help if a server has some."""
    names = [service.name for service in changed]
    servers = _list_servers(changed, views)
    writers = ", ".join(one.name for one in servers if may_convert_data(one, views.get(one.name, ())))
    text = f"{deployment}/{front}: {answer.text}, but {check.before} before the update of {', '.join(names)}"
    text += f". Nothing is rolled back, because {writers} may have changed data in a volume" * bool(writers)
    may_roll_back = not writers and all(service.update.auto_rollback for service in changed)
    undo = "" if may_roll_back else f"to go back: zlayer rollout undo {deployment}; "
    fix = f"zlayer logs {deployment}; {undo}if that answer is intended, give {front} `health: {{first_request: false}}`"
    if _may_be_loading(answer):
        fix += f"; if the app needs longer to start, raise `update.healthy_deadline` of {front}"
    return SiteCheck(before=check.before, failure=f"{text}. Try: {fix}", may_roll_back=may_roll_back, fix=fix)
