"""Waits until the services run with changed variables, or says why they do not, and what to type."""

import contextlib
import time
from collections.abc import Sequence
from typing import NamedTuple

from zlayer.cli.app.deploy import wait_for_revision
from zlayer.cli.app.progress import continues_after_interrupt
from zlayer.cli.output import slashed_name
from zlayer.cli.secrets.stored_variables import list_stored_variables
from zlayer.client.api_client import ApiClient, deployment_path
from zlayer.client.deploy import wait_for_verdict
from zlayer.client.watch import watch_deployment
from zlayer.errors import DeployFailedError, TimedOutError, ZlayerError
from zlayer.model.api import DeploymentProgress
from zlayer.model.diagnosis.room_advice_core import advise_room_after_roll_back
from zlayer.model.security.secrets import SecretView
from zlayer.model.security.variables import VariablesRequest, VariablesResult, VariablesRevision
from zlayer.model.storage.missing_data_core import waits_for_data
from zlayer.model.verdict_core import is_held_job

PAUSE_S = 10.0  # until the server shows the pause in the new revision; usually some milliseconds
MAX_OVERTAKES = 10


class VariableChange(NamedTuple):
    """A change that the server has stored. `words`: the deployment as the user has named it, with `--env`."""

    words: str
    request: VariablesRequest
    result: VariablesResult
    started_at: float  # monotonic

    @property
    def names(self) -> str:
        """The changed variables, for a message."""
        return join_names(self.result.changed)

    @property
    def command(self) -> str:
        """The command that makes the change again, without values."""
        if self.request.dotenv:
            return f"zlayer env set {self.words} --from-file FILE"
        services = [f"--service {name}" for name in self.request.services]
        return " ".join(
            ("zlayer env", "rm" if self.request.remove else "set", self.words, *self.result.changed, *services)
        )


def follow_change(client: ApiClient, change: VariableChange, revision: VariablesRevision) -> str:
    """Return the line that says which services run with the change. Raises DeployFailedError, TimedOutError."""
    name = revision.deployment
    with client.restarts.tolerate(None), continues_after_interrupt(name, f"zlayer status {name}"):
        state = _wait_beside_pause(client, change, revision) if revision.paused else _wait(client, change, revision)
    if state.deployment.revision != revision.revision and not _is_current(client, change, name):
        raise _refuse_overtaken(change, revision, state)
    return f"{name} revision {state.deployment.revision}: {_describe_end(change, revision, state)}"


def join_names(names: Sequence[str]) -> str:
    """Return the names as in a sentence."""
    return " and ".join(filter(None, (", ".join(names[:-1]), *names[-1:])))


def _wait(client: ApiClient, change: VariableChange, revision: VariablesRevision) -> DeploymentProgress:
    """Return the state when this revision is ready, or the last one that has overtaken it."""
    name, number = revision.deployment, revision.revision
    for _ in range(MAX_OVERTAKES):
        try:
            state = wait_for_revision(client, name, number, timeout_s=None, is_erased=True, is_deploy=True)
            wait_for_verdict(client, state, timeout_s=None)
        except DeployFailedError as exc:
            state = client.get(deployment_path(name, "/status"), DeploymentProgress)
            if state.deployment.revision == number or state.deployment.rolled_back_from is not None:
                return _explain_failure(client, change, revision, state, exc)
            number = state.deployment.revision
        else:
            return state
    raise DeployFailedError(f"{name} is deployed again and again", fix=f"zlayer env ls {change.words}")


def _explain_failure(
    client: ApiClient, change: VariableChange, revision: VariablesRevision, state: DeploymentProgress, exc: ZlayerError
) -> DeploymentProgress:
    """Raise the error for a failed revision. Return the state if a later one has failed, and the change has stayed."""
    name, failed = revision.deployment, state.deployment.rolled_back_from
    if failed is None:
        if any(service.awaits_decision or is_held_job(service) for service in state.services):
            raise exc
        fix = f"with a working value: {change.command}; or: zlayer rollout undo {name}; for more: zlayer why {name}"
        lacks_room = any(condition.kind == "no-room" for service in state.services for condition in service.conditions)
        if lacks_room or any(waits_for_data(service.scale) for service in state.services):
            fix = exc.fix  # another value would not help
        raise DeployFailedError(f"{exc.what}. The change of {change.names} stays stored", why=exc.why, fix=fix) from exc
    if failed == revision.revision:
        advice = f"with a working value: {change.command}"
        if (stops := state.deployment.stops_for_room) is not None:
            advice = advise_room_after_roll_back(name, stops, change.command)
        fix = f"{advice}; for more: zlayer why {name}"
        raise DeployFailedError(f"{exc.what}. The change of {change.names} is undone", why=exc.why, fix=fix) from exc
    if not _is_current(client, change, name):
        raise _refuse_overtaken(change, revision, state) from exc
    return state


def _wait_beside_pause(client: ApiClient, change: VariableChange, revision: VariablesRevision) -> DeploymentProgress:
    """Return the state when the changed services are ready. Raises at once if their rollout is paused."""
    name = revision.deployment
    state = client.get(deployment_path(name, "/status"), DeploymentProgress)
    is_held = not set(revision.paused).isdisjoint(revision.services)
    wait_s = PAUSE_S if is_held else state.deployment.healthy_deadline_s + PAUSE_S
    with contextlib.suppress(TimedOutError):
        for state in watch_deployment(client, name, timeout_s=wait_s, timeout_message=f"{name} is not ready"):
            if state.deployment.revision != revision.revision:
                return _wait(client, change, revision)
            held = {service.name for service in state.services if service.held}
            if is_held and held >= set(revision.paused):
                break
            if not is_held and _are_ready(state, revision):
                return state
    old = _list_old_replicas(state, revision)
    keep = f"{join_names(old)} {'keep' if len(old) > 1 else 'keeps'} the old value" if old else "no replica has started"
    raise DeployFailedError(
        f"the change of {change.names} is stored, but {keep}",
        why=f"the rollout of {join_names(revision.paused)} is paused, and stays so",
        fix=f"to continue it: zlayer rollout resume {name}; to give it up: zlayer rollout undo {name}, and then "
        f"again: {change.command}",
    )


def _are_ready(state: DeploymentProgress, revision: VariablesRevision) -> bool:
    changed = (one for one in state.services if one.name in revision.services and one.rtype == "service")
    return all(one.status in ("ready", "stopped") for one in changed) and not _list_old_replicas(state, revision)


def _list_old_replicas(state: DeploymentProgress, revision: VariablesRevision) -> list[str]:
    changed = (one for one in state.services if one.name in revision.services and one.rtype == "service")
    replicas = (replica for service in changed for replica in service.instances if not replica.is_leaving)
    return list(dict.fromkeys(slashed_name(one.name) for one in replicas if one.revision < revision.revision))


def _is_current(client: ApiClient, change: VariableChange, deployment: str) -> bool:
    """Return whether the server still has this very change. Each revision has the current variables."""
    versions = {view.name: view.version for view in client.get("/api/v1/secrets", list[SecretView])}
    stored = list_stored_variables(client, deployment) or ()
    is_set = {view.secret for view in stored if view.services}
    own = [secret for secret in change.result.versions if secret.rpartition("/env/")[2] in change.result.changed]
    return (
        all(versions.get(secret) == version for secret, version in change.result.versions.items())
        and is_set.issuperset(own)
        and not any(view.name in change.request.remove for view in stored)
    )


def _refuse_overtaken(change: VariableChange, revision: VariablesRevision, state: DeploymentProgress) -> ZlayerError:
    details = state.deployment
    why = f"revision {details.revision} has replaced it meanwhile"
    if details.rolled_back_from is not None:
        why = f"revision {details.rolled_back_from} has overtaken it, has failed, and was rolled back together with it"
    return DeployFailedError(
        f"the change of {change.names} in {revision.deployment} revision {revision.revision} is not live",
        why=why,
        fix=f"zlayer rollout history {revision.deployment}; to make it again: {change.command}",
    )


def _describe_end(change: VariableChange, revision: VariablesRevision, state: DeploymentProgress) -> str:
    """Return which services run with the change now. Jobs and stopped services get it at their next start."""
    changed = [service for service in state.services if service.name in revision.services]
    ready = [service.name for service in changed if service.rtype == "service" and service.replicas]
    later = [service.name for service in changed if service.name not in ready]
    parts = []
    if ready:
        took_s = time.monotonic() - change.started_at
        parts.append(f"{join_names(ready)} {'are' if len(ready) > 1 else 'is'} ready in {took_s:.0f} s")
    if later:
        parts.append(f"{join_names(later)} will have the change at the next start")
    if state.deployment.revision != revision.revision:
        parts.append(f"your change of revision {revision.revision} is live in it")
    return "; ".join(parts) or "no service has changed"
