"""The verdict on a revision, and how a client waits for it."""

import json
from types import SimpleNamespace

import msgspec
import pytest

from zlayer.client.deploy import verdict_of, wait_for_verdict
from zlayer.errors import DeployFailedError, TimedOutError
from zlayer.model.api import DeploymentDetails, DeploymentProgress, ReplicaView, ScaleView, ServiceDetails, Verdict
from zlayer.model.storage.data import WITHOUT_DATA

READY = {"phase": "running", "health": "healthy", "is_ready": True, "revision": 2, "desired": "running"}
EXITED = {"phase": "stopped", "is_ready": False, "exit_reason": "exit code 3"}
WITHOUT = ScaleView(mode="fixed", by="operator", reason=WITHOUT_DATA, at=0.0)


def service_with(name="web", status="ready", scale=None, **replica) -> ServiceDetails:
    view = ReplicaView(name=f"shop.{name}.1", replica=1, allocation="a", node="n", **(READY | replica))
    counts = {"replicas": int(view.is_ready), "desired_replicas": 1}
    return ServiceDetails(
        name=name, deployment="shop", status=status, revision=2, instances=(view,), scale=scale, **counts
    )


def state_of(*services: ServiceDetails, status="ready", verdict=None) -> DeploymentProgress:
    times = {"created_at": 0.0, "updated_at": 0.0}
    details = DeploymentDetails(name="shop", status=status, services=(), revision=2, verdict=verdict, **times)
    return DeploymentProgress(deployment=details, services=services)


def client_that_sends(*states: DeploymentProgress):
    def lines(*_, **__):
        yield from (json.dumps(msgspec.to_builtins(state)).encode() for state in states)
        raise TimedOutError("no further state")

    return SimpleNamespace(lines=lines, transport=SimpleNamespace(where="test"))


@pytest.mark.parametrize(
    ("service", "expected", "words"),
    [
        (service_with(), "good", ""),
        (service_with(status="deploying", is_ready=False), "waiting", "is deploying"),
        (service_with(status="deploying", **EXITED), "waiting", "is deploying"),
        (service_with(status="failed", **EXITED), "failed", "revision 2 failed"),
        (service_with(is_unconfirmed=True), "waiting", "second request"),
        (service_with(is_unconfirmed=True, is_asleep=True), "good", ""),
        (service_with(answer_error="GET / answered 500"), "failed", "answers with an error"),
        (service_with(answer_error="GET / answered 500", is_draining=True), "good", ""),
        (service_with(status="degraded", **EXITED), "failed", "exited"),
        (service_with(status="degraded", restarts=1, is_ready=False), "failed", "exited"),
        (service_with(restarts=2), "good", ""),
        (service_with(status="stopped", scale=WITHOUT), "failed", "stays stopped"),
    ],
)
def test_a_service_is_judged_by_the_table(service, expected, words):
    verdict = verdict_of(state_of(service_with("db"), service))
    assert verdict.state == expected
    assert words in verdict.summary


def test_a_roll_back_is_a_failure_although_all_services_work():
    assert verdict_of(state_of(service_with(), status="rolled-back")).state == "failed"


def test_the_verdict_of_the_server_counts():
    state = state_of(service_with(), verdict=Verdict(state="failed", summary="by a later rule"))
    with pytest.raises(DeployFailedError, match="by a later rule"):
        wait_for_verdict(client_that_sends(), state)


def test_the_wait_fails_if_the_second_answer_is_an_error():
    unconfirmed = state_of(service_with(is_unconfirmed=True))
    client = client_that_sends(unconfirmed, state_of(service_with(answer_error="GET / answered 500")))
    with pytest.raises(DeployFailedError, match="answered 500"):
        wait_for_verdict(client, unconfirmed)


def test_the_wait_for_one_service_ignores_the_others():
    state = state_of(service_with(), service_with("admin", answer_error="GET / answered 500"))
    assert wait_for_verdict(client_that_sends(), state, service="web") == state


def test_an_overdue_answer_ends_the_wait_with_a_timeout():
    state = state_of(service_with("db", is_unconfirmed=True), service_with(is_unconfirmed=True, is_answer_overdue=True))
    with pytest.raises(TimedOutError, match="web has not answered"):
        wait_for_verdict(client_that_sends(), state, timeout_s=1.0)
