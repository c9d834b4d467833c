"""Deploys a file and waits until every replica is ready. Prints nothing: callers get each state by a callback."""

import contextlib
import time
from collections.abc import Callable, Iterator, Sequence

from zlayer.client.api_client import ApiClient, ApiError, add_query, with_deleted_files
from zlayer.client.watch import watch_deployment
from zlayer.errors import (
    DeployFailedError,
    LossNotConfirmedError,
    TimedOutError,
    UnreachableError,
    UpgradeNotConfirmedError,
    ZlayerError,
)
from zlayer.model.api import (
    DeploymentDetails,
    DeploymentProgress,
    DeployRequest,
    ReplicaView,
    ServiceDetails,
    Verdict,
)
from zlayer.model.diagnosis.former_messages_core import without_advice
from zlayer.model.verdict_core import awaits_missing_data, judge_revision, judge_service

ROLL_BACK_S = 30.0  # how long a failed deploy waits until the earlier revision serves
FREE_PORT_S = 15.0  # how long a deploy with a timeout waits for a port that is in use

SUBMIT_S = 3600.0  # the node may copy a database's files for an upgrade before it answers
BACKUP_S = 86400.0  # for a request that may wait for backups


def submit(
    client: ApiClient,
    request: DeployRequest,
    *,
    if_revision: int | None = None,
    strict_upgrades: bool = False,
    delete_files: Sequence[str] = (),
    no_backup: bool = False,
) -> DeploymentDetails:
    """Send the file. Returns when the node has accepted it; raises ApiError with all mistakes in `details`.

    `if_revision`: refuse the file unless the deployment is at this revision. `strict_upgrades`: the node refuses
    each upgrade of data that the request does not confirm, instead of deciding it. `delete_files`: paths
    outside of volumes that the revision may delete. `no_backup`: make none for `update: {backup: true}`.
    """
    path = with_backup_choice(with_deleted_files("/api/v1/deployments", delete_files), is_skipped=no_backup)
    # The answer comes after an upgrade of the data, and after the seed of a first preview
    if request.branch or request.upgrades_data or request.accepts_losses:
        return client.send("POST", path, request, DeploymentDetails, if_match=if_revision, timeout_s=None)
    if strict_upgrades:  # a query parameter, because earlier servers refuse unknown fields of the body
        path = add_query(path, "strict_upgrades=true")
    timeout_s = BACKUP_S if may_back_up(request) else SUBMIT_S
    return client.send("POST", path, request, DeploymentDetails, if_match=if_revision, timeout_s=timeout_s)


def may_back_up(request: DeployRequest) -> bool:
    """Return whether the file can have `update: {backup: true}`. Only the server parses it."""
    return "update" in request.spec and "backup" in request.spec


def with_backup_choice(path: str, *, is_skipped: bool) -> str:
    """Return the path of a deploy or restart that makes its backups, or not."""
    return add_query(path, "no_backup=true") if is_skipped else path


def find_missing_confirmation(refusal: ApiError) -> str:
    """Return the field of the request for which the server has refused it; empty: it has another reason. Clients set
    such a field only on demand, because servers of earlier releases refuse those that they do not know."""
    fields = {UpgradeNotConfirmedError.code: "upgrades_data", LossNotConfirmedError.code: "accepts_losses"}
    return fields.get(refusal.problem_type.rpartition(":")[2], "")


def wait_until_ready(
    client: ApiClient,
    name: str,
    revision: int,
    *,
    timeout_s: float | None = None,
    on_change: Callable[[DeploymentProgress], None] = lambda _: None,
) -> DeploymentProgress:
    """Return the deployment's state when all replicas of the revision are ready, and the verdict on it is good.

    Raises DeployFailedError, TimedOutError.
    """
    started_at = time.monotonic()
    with client.restarts.tolerate(timeout_s):
        ready = wait_for_replicas(client, name, revision, timeout_s=timeout_s, on_change=on_change, is_deploy=True)
        left_s = None if timeout_s is None else started_at + timeout_s - time.monotonic()
        return wait_for_verdict(client, ready, timeout_s=left_s)


def wait_for_verdict(
    client: ApiClient, ready: DeploymentProgress, *, timeout_s: float | None = None, service: str = ""
) -> DeploymentProgress:
    """Return the last state of a revision whose replicas are `ready`, once the verdict on it or its `service` is good.

    Raises DeployFailedError if it has failed; TimedOutError if, after a `timeout_s` other than 0, an answer is overdue
    or a replica is missing.
    """
    name, state = ready.deployment.name, ready
    wait_s = ready.deployment.healthy_deadline_s + ReadinessDeadline.margin_s if timeout_s is None else timeout_s
    if verdict_of(state, service).state == "waiting":
        with contextlib.suppress(TimedOutError):
            for newer in watch_deployment(client, name, timeout_s=wait_s, timeout_message=f"{name} is not confirmed"):
                if newer.deployment.revision != ready.deployment.revision:
                    return state
                state = newer
                if verdict_of(state, service).state != "waiting":
                    break
    verdict = verdict_of(state, service)
    if verdict.state == "failed":
        raise DeployFailedError(verdict.summary, why=verdict.cause, fix=verdict.fix)
    if verdict.state == "waiting" and timeout_s != 0 and (verdict.is_overdue or state.deployment.status == "degraded"):
        raise TimedOutError(verdict.summary, why=verdict.cause, fix=verdict.fix)
    return state


def verdict_of(state: DeploymentProgress, service: str = "") -> Verdict:
    """Return the server's verdict on the revision, or on one of its services. Derives it for an earlier release."""
    verdicts = [one.verdict or judge_service(one) for one in state.services if service in ("", one.name)]
    return (None if service else state.deployment.verdict) or judge_revision(state.deployment, verdicts)


def wait_for_replicas(
    client: ApiClient,
    name: str,
    revision: int,
    *,
    timeout_s: float | None = None,
    on_change: Callable[[DeploymentProgress], None] = lambda _: None,
    is_deploy: bool = False,
) -> DeploymentProgress:
    """Return the deployment's state when all replicas of the revision are ready, or it has no replicas.

    A later revision that changes only variables or secrets takes its place.

    Without `timeout_s`, waits until the node has decided that the revision failed. After a roll-back, also waits up to
    `ROLL_BACK_S` until the earlier revision serves. `is_deploy`: the caller has made the revision, so it fails at once
    if its replicas wait for a job or service that lacks its data. Raises DeployFailedError, TimedOutError.
    """
    state: DeploymentProgress | None = None
    started_at, deadline = time.monotonic(), ReadinessDeadline(revision)
    for state in _states(client, name, deadline, timeout_s):
        on_change(state)
        now = time.monotonic()
        if 0 < state.deployment.continues <= revision < state.deployment.revision:  # only variables have changed since
            revision = state.deployment.revision
            deadline.follow(revision)
        if is_decided(state, revision):
            break
        if is_deploy and state.deployment.revision == revision and awaits_missing_data(state.services):
            verdict = verdict_of(state)
            raise DeployFailedError(verdict.summary, why=verdict.cause, fix=verdict.fix)
        # With `timeout_s`, the caller may still free a port that is in use, but not for the whole of a long timeout
        if deadline.is_unserved(state, now, None if timeout_s is None else FREE_PORT_S):
            break
        if timeout_s is None and deadline.has_passed(state, now):
            break
    if state is not None and state.deployment.revision == revision and state.deployment.status in ("ready", "stopped"):
        return state
    took_s = time.monotonic() - started_at
    if state is not None and state.deployment.rolled_back_from == revision and is_rolling_back(state):
        wait_s = ROLL_BACK_S if timeout_s is None else min(ROLL_BACK_S, timeout_s - took_s)
        state = _wait_for_roll_back(client, state, wait_s, on_change)
    raise _failure(name, revision, state, took_s, has_timeout=timeout_s is not None)


class ReadinessDeadline:
    """When to stop waiting for the node's own decision about a revision.

    The node gives each replica `healthy_deadline` to get ready, and restarts that time whenever a replica gets ready.
    So does this class, plus a margin, so that the node's decision arrives first.
    """

    initial_s = 30.0  # timeout for the first state
    margin_s = 30.0
    unserved_s = 3.0  # wait for a port that is in use: the other program may be about to release it

    def __init__(self, revision: int) -> None:
        self._revision = revision
        self._ready_count, self._ready_since = 0, 0.0
        self._unserved_since = 0.0

    def follow(self, revision: int) -> None:
        """Wait for a later revision instead, whose replicas get the whole time."""
        self._revision = revision
        self._ready_count = 0
        self._ready_since = 0.0

    def has_passed(self, state: DeploymentProgress, now: float) -> bool:
        """Return whether no further replica of the revision got ready in time; `now` is monotonic."""
        return self.left_s(state, now) < 0

    def left_s(self, state: DeploymentProgress, now: float) -> float:
        """Return how long the next replica may still take."""
        ready_count = sum(
            replica.is_ready and replica.revision == self._revision
            for service in state.services
            for replica in service.instances
        )
        if ready_count > self._ready_count or not self._ready_since:
            self._ready_count, self._ready_since = ready_count, now
        return self._ready_since + state.deployment.healthy_deadline_s + self.margin_s - now

    def is_unserved(self, state: DeploymentProgress, now: float, wait_s: float | None = None) -> bool:
        """Return whether every replica is ready, but for `wait_s` the proxy could not serve an endpoint, such as for a
        port in use."""
        if not (_is_unserved(state) and state.deployment.revision == self._revision):
            self._unserved_since = 0.0
            return False
        self._unserved_since = self._unserved_since or now
        return now - self._unserved_since >= (wait_s or self.unserved_s)


def is_decided(state: DeploymentProgress, revision: int) -> bool:
    """Return whether the revision is ready, failed or replaced, or waits for an operator's decision."""
    deployment = state.deployment
    if deployment.status == "deleting" or deployment.revision > revision:
        return True
    return deployment.is_settled and not any(_awaits_earlier_decision(service, revision) for service in state.services)


def is_rolling_back(state: DeploymentProgress) -> bool:
    """Return whether a roll-back is decided, but a replica of the failed revision may still get requests, or a service
    has no ready replica."""
    failed = state.deployment.rolled_back_from
    return failed is not None and any(
        service.replicas == 0 < service.desired_replicas
        or any(replica.revision == failed and replica.phase == "running" for replica in service.instances)
        for service in state.services
        if service.status in ("pending", "deploying")
    )


def describe_restored(state: DeploymentProgress) -> str:
    """Return the state of the revision that a roll-back restores, as the words after the revision's name."""
    newer = state.deployment.newer_services
    if not newer:
        return "is being restored" if is_rolling_back(state) else "serves again"
    restored = "is being restored" if is_rolling_back(state) else "is restored"
    services = (service for service in state.services if service.name in newer)
    public = [service.name for service in services if any(endpoint.url for endpoint in service.endpoints)]
    if public:
        return f"{restored} only in part: visitors get the newer version of {', '.join(public)}"
    restored = restored if is_rolling_back(state) else "serves again"
    return f"{restored}, but with the newer version of {', '.join(newer)}"


def replica_to_check(state: DeploymentProgress) -> ReplicaView | None:
    """Return the replica whose log most likely explains a failure: the one that the node's reason names, else the
    replica with the most restarts that is not ready."""
    reason = state.deployment.rolled_back_because
    failing = [
        replica
        for service in state.services
        for replica in service.instances
        if not replica.is_ready and not (replica.is_draining or replica.is_completed) and replica.desired == "running"
        if not reason or reason.startswith(f"{replica.name} ")
    ]
    return max(failing, key=lambda replica: (replica.revision, replica.restarts, replica.message != ""), default=None)


def service_of(replica: ReplicaView) -> str:
    """Return the name of the replica's service."""
    return replica.name.split(".")[1]


def _states(
    client: ApiClient, name: str, deadline: ReadinessDeadline, timeout_s: float | None
) -> Iterator[DeploymentProgress]:
    """Yield every state of a deployment for `timeout_s`; None: until the deadline, also when nothing changes."""
    state: DeploymentProgress | None = None
    left_s = ReadinessDeadline.initial_s if timeout_s is None else timeout_s
    while left_s > 0:
        with contextlib.suppress(TimedOutError):  # wait_for_replicas raises an error that says more
            for state in watch_deployment(client, name, timeout_s=left_s, timeout_message=f"{name} is not ready"):
                yield state
            return
        left_s = 0.0 if timeout_s is not None or state is None else deadline.left_s(state, time.monotonic())


def _wait_for_roll_back(
    client: ApiClient, state: DeploymentProgress, wait_s: float, on_change: Callable[[DeploymentProgress], None]
) -> DeploymentProgress:
    """Return the last known state of the deployment: when the roll-back has ended, or after `wait_s`."""
    name, revision = state.deployment.name, state.deployment.revision
    with contextlib.suppress(TimedOutError, UnreachableError, ApiError):  # the caller reports the failed deploy
        for newer in watch_deployment(client, name, timeout_s=wait_s, timeout_message=f"{name} is rolling back"):
            if newer.deployment.revision != revision or newer.deployment.status == "deleting":
                break
            state = newer
            on_change(state)
            if not is_rolling_back(state):
                break
    return state


def _is_unserved(state: DeploymentProgress) -> bool:
    other_statuses = {service.status for service in state.services} - {"ready", "stopped"}
    return other_statuses == {"degraded"} and all(
        service.replicas >= service.desired_replicas for service in state.services
    )


def _awaits_earlier_decision(service: ServiceDetails, revision: int) -> bool:
    """Return whether the canary that waits for a decision belongs to the revision before. For a moment after a deploy
    or an undo, the node still reports that canary, and the new revision has no replica yet."""
    return service.awaits_decision and all(replica.revision != revision for replica in service.instances)


def _name_job(message: str, state: DeploymentProgress) -> str:
    """Return the deployment's message with the name of the job that it is about: it only has the run's number."""
    jobs = (service.name for service in state.services if service.rtype != "service" and service.message == message)
    job = next(jobs, "") if message else ""
    return f"{job}: {message}" if job else message


def _failure(
    name: str, revision: int, state: DeploymentProgress | None, took_s: float, *, has_timeout: bool
) -> ZlayerError:
    """Return the error that explains why the revision is not ready."""
    fix = f"zlayer why {name}"
    if state is None:
        return TimedOutError(f"{name} is not ready after {took_s:.0f} s", why="the node reported no state", fix=fix)
    deployment = state.deployment
    why = without_advice(deployment.rolled_back_because or _name_job(deployment.message, state), deployment.fix)
    if deployment.fix and revision in (deployment.revision, deployment.rolled_back_from):
        fix = f"{deployment.fix}; for more: {fix}"
    if deployment.revision > revision:
        if deployment.rolled_back_from is not None:
            why = why or f"rolled back to what ran before revision {revision}"
        else:
            why = f"revision {deployment.revision} was deployed meanwhile"
        restored = f"; revision {deployment.restores} {describe_restored(state)}"
        what = f"{name} revision {revision} is not deployed"
        return DeployFailedError(what if deployment.restores is None else what + restored, why=why, fix=fix)
    if deployment.status == "deleting":
        return DeployFailedError(f"{name} was deleted meanwhile", fix=f"zlayer why {name}")
    if _is_unserved(state) and not has_timeout:
        return DeployFailedError(f"{name} revision {revision} runs, but is not served", why=why, fix=fix)
    waiting = next((service for service in state.services if service.awaits_decision), None)
    if waiting is not None and deployment.is_settled:
        return DeployFailedError(
            f"{name} revision {revision} waits for an operator's decision",
            why=f"{waiting.name}: {waiting.held}",
            fix=f"zlayer rollout undo {name} takes it back",
        )
    if deployment.is_settled:
        return DeployFailedError(f"{name} revision {revision} failed", why=why, fix=fix)
    replica = replica_to_check(state)
    if replica is not None:
        # Long after an automatic rollback, an undo would go back one more version
        undo = (
            f"; to go back, unless it has been rolled back by then: zlayer rollout undo {name}" if revision > 1 else ""
        )
        fix = f"{deployment.fix or f'zlayer logs {name}/{service_of(replica)}'}{undo}"
    return TimedOutError(f"{name} is not ready after {took_s:.0f} s", why=why, fix=fix)
