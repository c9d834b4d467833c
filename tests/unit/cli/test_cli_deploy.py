"""How long a deploy waits for the node's own decision, and which decision it accepts."""

from types import SimpleNamespace

import msgspec
import pytest

from zlayer.cli.app import deploy as command
from zlayer.cli.app.dns_warnings import warn_of_dns_records
from zlayer.client.deploy import ReadinessDeadline, is_decided, is_rolling_back
from zlayer.errors import DeployFailedError
from zlayer.model.api import DeploymentDetails, DeploymentProgress, ReplicaView, ServiceDetails, ServiceMetrics, Verdict


def state_with(ready: int, *, old: int = 0) -> DeploymentProgress:
    """Return a deployment at revision 2 with `ready` ready replicas, and `old` replicas of revision 1."""
    replicas = [_replica(2)] * ready + [_replica(1)] * old
    service = ServiceDetails(
        name="web",
        deployment="shop",
        status="deploying",
        replicas=ready + old,
        desired_replicas=3,
        running_replicas=3,
        revision=2,
        image="web:v2",
        endpoints=(),
        metrics=ServiceMetrics(),
        instances=tuple(replicas),
    )
    details = DeploymentDetails(
        name="shop", status="deploying", services=("web",), created_at=0.0, updated_at=0.0, revision=2
    )
    return DeploymentProgress(deployment=details, services=(service,))


def _replica(revision: int) -> ReplicaView:
    return ReplicaView(
        name="shop.web.1",
        replica=1,
        allocation="a",
        revision=revision,
        node="n",
        desired="running",
        phase="running",
        health="healthy",
        is_ready=True,
    )


def test_the_deadline_is_later_than_the_node_s_own() -> None:
    deadline = ReadinessDeadline(2)
    assert not deadline.has_passed(state_with(0, old=2), 1000.0)
    assert not deadline.has_passed(state_with(0, old=2), 1300.0 + 20.0)
    assert deadline.has_passed(state_with(0, old=2), 1300.0 + 40.0)


def test_each_replica_that_gets_ready_restarts_the_deadline() -> None:
    deadline = ReadinessDeadline(2)
    deadline.has_passed(state_with(0, old=2), 1000.0)
    deadline.has_passed(state_with(1, old=1), 1290.0)
    assert not deadline.has_passed(state_with(1, old=1), 1500.0)
    # a replica that becomes ready again does not restart the deadline
    deadline.has_passed(state_with(0, old=1), 1510.0)
    assert deadline.has_passed(state_with(1, old=1), 1640.0)


def test_a_canary_of_the_previous_revision_does_not_decide_this_one() -> None:
    def waiting(replicas: int) -> DeploymentProgress:
        state = state_with(replicas, old=2)
        (service,) = (msgspec.structs.replace(entry, awaits_decision=True) for entry in state.services)
        return DeploymentProgress(
            deployment=msgspec.structs.replace(state.deployment, is_settled=True), services=(service,)
        )

    assert not is_decided(waiting(0), 2)
    assert is_decided(waiting(1), 2)


@pytest.mark.parametrize(
    ("failed", "restored", "expected"),
    [(1, 3, True), (0, 0, True), (0, 1, False)],
    ids=["the failed revision runs", "no replica is ready", "scaled up after the roll-back"],
)
def test_a_roll_back_lasts_until_only_the_earlier_revision_serves(failed: int, restored: int, expected: bool) -> None:
    state = state_with(failed, old=restored)
    deployment = msgspec.structs.replace(state.deployment, revision=3, rolled_back_from=2, restores=1)
    assert is_rolling_back(DeploymentProgress(deployment=deployment, services=state.services)) == expected


def test_the_replica_that_failed_is_named_after_the_roll_back_has_removed_it(monkeypatch, capsys) -> None:
    restored = state_with(0, old=3)
    deployment = msgspec.structs.replace(restored.deployment, revision=3, rolled_back_from=2, restores=1)
    failing = msgspec.structs.replace(_replica(2), is_ready=False, message="connection refused")
    service = msgspec.structs.replace(restored.services[0], instances=(failing,))

    def roll_back(*_, on_change, **__):
        on_change(state_with(0, old=3))
        on_change(DeploymentProgress(deployment=deployment, services=(service,)))
        on_change(DeploymentProgress(deployment=deployment, services=restored.services))
        raise DeployFailedError("rolled back")

    monkeypatch.setattr(command, "wait_for_replicas", roll_back)
    with pytest.raises(DeployFailedError):
        command.wait_for_revision(None, "shop", 2, timeout_s=None)
    assert "shop/web/1: connection refused" in capsys.readouterr().err


def test_a_deploy_does_not_wait_for_replicas_behind_a_job_that_waits_for_data(monkeypatch) -> None:
    state, replace = state_with(0, old=3), msgspec.structs.replace
    release = replace(state.services[0], name="release", rtype="job", status="stopped", instances=())
    verdict = Verdict(state="failed", summary="db stays stopped", fix="zlayer restore --all")
    held = DeploymentProgress(
        deployment=replace(state.deployment, verdict=verdict), services=(release, *state.services)
    )
    monkeypatch.setattr("zlayer.client.deploy._states", lambda *_: [held])
    with pytest.raises(DeployFailedError, match="zlayer restore --all"):
        command.wait_for_replicas(None, "shop", 2, is_deploy=True)


def test_a_deploy_waits_until_its_dns_records_are_checked(capsys: pytest.CaptureFixture[str]) -> None:
    def state(**dns: tuple[str, ...]) -> DeploymentProgress:
        ready = state_with(3)
        return msgspec.structs.replace(ready, services=(msgspec.structs.replace(ready.services[0], **dns),))

    client = SimpleNamespace(get=lambda *_: state(dns_problems=("a.example: refused",)))
    warn_of_dns_records(client, state(dns_pending=("a.example",)))  # type: ignore[arg-type]
    assert capsys.readouterr().err == "warning: services.web: a.example: refused\n"
    warn_of_dns_records(client, state(dns_pending=("a.example",)), timeout_s=0.0)  # type: ignore[arg-type]
    assert "a.example are not written yet" in capsys.readouterr().err
