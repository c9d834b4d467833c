"""The next step of a run, and random runs with failures, crashes and partly written steps, each from a seed."""

import random

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from zlayer.config import Config, JobLimits, RestartLimits
from zlayer.control.jobs.jobs_core import (
    RunStep,
    RunView,
    check_other_runs,
    expired_runs,
    new_run,
    next_run_step,
    with_result,
)
from zlayer.control.status.status_core import ObservedDeployment, describe_service
from zlayer.model.allocation import Allocation, AllocationStatus, AllocationView, EndCause, ExitRecord
from zlayer.model.deployment import Deployment, ImageSpec, Job, Placement, Service
from zlayer.model.ids import AllocationId, NodeId, run_allocation_id
from zlayer.model.jobs import JobRecord, RunRecord, Trigger
from zlayer.model.records import DeploymentRecord

NODE = NodeId("n1")
RESTART, LIMITS = RestartLimits(), JobLimits(start_tries=3)


def service(**more: object) -> Service:
    job = Job(**{name: value for name, value in more.items() if name in Job.__struct_fields__})  # type: ignore[arg-type]
    return Service(name="migrate", rtype="job", image=ImageSpec(name="a"), job=job)


def a_run(number: int = 1, **more: object) -> RunRecord:
    run = new_run(JobRecord(runs=number - 1), "shop", "migrate", 1, "operator", 100.0)[1]
    return msgspec.structs.replace(run, **more)


class World:
    """One run on one node. Does what the controller's loop and the agent do."""

    def __init__(self, spec: Service, seed: int = 0) -> None:
        self.spec = spec
        self.run = a_run()
        self.now = 100.0
        self.random = random.Random(seed)
        self.allocations: dict[AllocationId, Allocation] = {}
        self.statuses: dict[AllocationId, AllocationStatus] = {}
        self.begun: dict[AllocationId, int] = {}  # attempts whose process has run
        self.is_cancelled = False

    def view(self) -> RunView:
        views = [AllocationView(allocation=one, status=self.statuses.get(key)) for key, one in self.allocations.items()]
        return RunView(
            run=self.run, spec=self.spec, views=tuple(views), why_unwanted="over" if self.is_cancelled else ""
        )

    def turn(self, room: int = 1000) -> RunStep:
        """Decide the next step, and write as many of its parts as `room` allows."""
        due = next_run_step(self.view(), self.now, RESTART, LIMITS)
        was = self.run
        left = len(due.create) + len(due.retry) + len(due.stop) > room
        if due.run is not None:
            self.run = msgspec.structs.replace(due.run, state="running", ended_at=None) if left else due.run
        parts = [("create", number) for number in due.create]
        parts += [("retry", one[1]) for one in due.retry] + [("halt", one.allocation) for one in due.stop]  # type: ignore[misc]
        for kind, what in parts[:room]:
            if isinstance(what, int):
                key = run_allocation_id(self.run.name, self.run.created_at, what)
                assert key not in self.allocations
                self.allocations[key] = Allocation(
                    id=key, deployment="shop", service="migrate", replica=what, revision=1, workload="w", node=NODE
                )
            elif kind == "retry":
                assert what.desired == "running"
                self.allocations[what.id] = what
            else:
                self.allocations[what.id] = msgspec.structs.replace(what, desired="stopped", stopped_at=self.now)
        assert not was.is_over or self.run == was
        return due

    def end(self, code: int | None, cause: EndCause = "ended", replica: int = 1, *, temporary: bool = True) -> None:
        """End the current attempt of a container."""
        found = next(one for one in self.allocations.values() if one.replica == replica)
        if cause != "never-started":
            self.begun[found.id] = self.begun.get(found.id, 0) + 1
        ended = ExitRecord(code=code, cause=cause, at=self.now, reason=f"code {code}", temporary=temporary)
        self.statuses[found.id] = AllocationStatus(
            id=found.id, node=NODE, attempt=found.attempt, phase="stopped", exit=ended
        )

    def act(self) -> None:
        """Let one random event happen on the node."""
        for one in self.allocations.values():
            status = self.statuses.get(one.id)
            is_over = status is not None and status.phase == "stopped" and status.attempt == one.attempt
            if is_over or self.random.random() < 0.5:
                continue
            if one.desired == "stopped":
                self.end(143, "stopped", one.replica)
            elif one.start_at <= self.now:
                code, cause = self.random.choice(
                    [(0, "ended"), (0, "ended"), (1, "ended"), (None, "gone"), (None, "never-started"), (0, "cut-off")]
                )
                self.end(code, cause, one.replica)  # type: ignore[arg-type]


def test_a_run_that_is_too_large_for_every_node_fails_at_once() -> None:
    world = World(service())
    world.turn()
    (key,) = world.allocations
    waiting = msgspec.structs.replace(world.allocations[key], node=None, unplaced="n1: memory")
    world.allocations[key] = waiting
    assert world.turn().run is None
    world.allocations[key] = msgspec.structs.replace(waiting, is_too_large=True)
    ended = world.turn().run
    assert ended is not None
    assert ended.message == "no node: n1: memory. Try: reduce `resources`, or add a larger node"


@given(
    seed=st.integers(0, 2**32),
    retries=st.integers(0, 3),
    parallelism=st.integers(1, 4),
    timeout=st.sampled_from([None, 9.0]),
)
def test_a_run_ends_once_and_never_exceeds_its_retries(
    seed: int, retries: int, parallelism: int, timeout: float | None
) -> None:
    world = World(service(retries=retries, parallelism=parallelism, timeout_s=timeout), seed)
    for _ in range(2000):
        world.turn(room=world.random.randint(0, 3))
        world.act()
        world.now += world.random.choice([0.0, 0.5, 5.0])
        world.is_cancelled = world.is_cancelled or world.random.random() < 0.002
        if world.run.is_over:
            break
    assert world.run.is_over
    assert all(count <= retries + 1 for count in world.begun.values())
    assert all(one.desired == "stopped" for one in world.allocations.values())
    succeeded = [
        one.exit is not None and (one.exit.code, one.exit.cause) == (0, "ended") for one in world.statuses.values()
    ]
    have_all = len(succeeded) == parallelism and all(succeeded)
    assert have_all or world.run.state != "succeeded"
    # otherwise a container may exit with code 0 while it is being stopped
    if not world.is_cancelled and timeout is None:
        assert have_all == (world.run.state == "succeeded")


def test_a_run_succeeds_with_its_containers() -> None:
    world = World(service(parallelism=2))
    world.turn()
    world.end(0, replica=1)
    world.turn()
    assert world.run.state == "running"
    world.end(0, replica=2)
    world.turn()
    assert (world.run.state, world.run.code, world.run.ended_at) == ("succeeded", 0, 100.0)


@pytest.mark.parametrize(
    ("cause", "code", "temporary", "state"),
    [
        ("ended", 3, True, "failed"),
        ("gone", None, True, "failed"),  # the container may have run: start another one only if `retries` allows it
        ("shut-down", 0, True, "failed"),
        ("never-started", None, True, "running"),  # the registry was unreachable for a moment
        ("never-started", None, False, "failed"),  # the image has no such program
    ],
)
def test_an_attempt_that_may_have_run_is_repeated_only_if_retries_allow_it(
    cause: EndCause, code: int | None, temporary: bool, state: str
) -> None:
    world = World(service())
    world.turn()
    world.end(code, cause, temporary=temporary)
    world.turn()
    assert (world.run.state, world.run.code) == (state, code)


def test_a_run_whose_image_cannot_be_pulled_fails() -> None:
    world = World(service())
    for _ in range(LIMITS.start_tries):
        world.turn()
        assert not world.run.is_over
        world.end(None, "never-started")
        world.now += 100.0
    world.turn()
    assert world.run.state == "failed"


def test_a_run_that_exceeds_its_timeout_is_stopped_and_fails() -> None:
    world = World(service(timeout_s=60.0))
    assert world.turn().wake_at == 160.0
    world.now = 160.0
    world.turn()
    assert (world.run.state, world.run.ending) == ("running", "failed")
    world.end(143, "stopped")
    world.turn()
    assert (world.run.state, world.run.message) == ("failed", "it did not finish within 60 s (job.timeout)")


def test_the_newest_failed_run_is_kept_for_a_week() -> None:
    runs = [a_run(number, state="failed" if number < 3 else "succeeded", ended_at=100.0) for number in range(1, 6)]
    assert [one.run for one in expired_runs(runs, 2, 200.0, LIMITS)] == [3, 1]
    assert [one.run for one in expired_runs(runs, 2, 8 * 86400.0, LIMITS)] == [3, 2, 1]


def test_the_newest_runs_are_kept() -> None:
    runs = [a_run(number, state="succeeded", ended_at=100.0) for number in range(1, 6)]
    runs.append(a_run(6, state="running"))
    assert [one.run for one in expired_runs(runs, 2, 100.0, LIMITS)] == [3, 2, 1]
    assert [one.run for one in expired_runs(runs, 0, 100.0, LIMITS)] == [4, 3, 2, 1]  # a client may wait for the fifth
    assert [one.run for one in expired_runs(runs, 0, 200.0, LIMITS)] == [5, 4, 3, 2, 1]


def test_the_run_of_a_deploy_waits_for_earlier_runs_and_is_replaced_by_later_ones() -> None:
    first, second, third = (a_run(number, trigger="deploy") for number in (1, 2, 3))
    going = msgspec.structs.replace(first, state="running")
    assert check_other_runs(second, [going], service()) == ("", "run 1 has not finished")
    assert check_other_runs(second, [going, third], service()) == ("run 3 replaces it", "")
    assert check_other_runs(going, [second, third], service()) == ("", "")
    asked = a_run(2)
    assert check_other_runs(asked, [going], service()) == ("", "")
    alone = msgspec.structs.replace(service(), placement=Placement(singleton=True))
    assert check_other_runs(asked, [going], alone) == ("", "run 1 has not finished")


def test_a_successful_run_clears_the_failure_of_a_deploys_run() -> None:
    head, run = new_run(JobRecord(), "shop", "migrate", 1, "deploy", 1.0)
    assert head.outcome == "waiting"
    head = with_result(head, msgspec.structs.replace(run, state="failed"))
    assert head.outcome == "failed"
    head, run = new_run(head, "shop", "migrate", 1, "operator", 2.0)
    head = with_result(head, msgspec.structs.replace(run, state="succeeded"))
    assert head.outcome == "succeeded"
    head, run = new_run(head, "shop", "migrate", 1, "operator", 3.0)
    assert with_result(head, msgspec.structs.replace(run, state="failed")).outcome == "succeeded"


def job_state(record: DeploymentRecord, service: Service, job: JobRecord, runs: list[RunRecord]) -> tuple[str, str]:
    observed = ObservedDeployment(record=record, jobs={service.name: job}, runs={service.name: runs})
    details = describe_service(observed, service.name, 10.0, Config())
    return details.status, details.message


@pytest.mark.parametrize("trigger", ["schedule", "operator"])
def test_a_failed_run_that_no_deploy_started_leaves_the_deployment_ready(trigger: Trigger) -> None:
    cron = Service(name="nightly", rtype="cron", schedule="* * * * *", image=ImageSpec(name="a"))
    record = DeploymentRecord(
        spec=Deployment(name="shop", services={"nightly": cron}), revision=1, created_at=1.0, updated_at=1.0
    )
    head, run = new_run(JobRecord(revision=1), "shop", "nightly", 1, trigger, 2.0)
    assert head.outcome == "none"
    run = msgspec.structs.replace(run, state="failed", message="exited with code 1")
    state = job_state(record, cron, with_result(head, run, [run]), [run])
    assert state == ("ready", "run 1 failed: exited with code 1")
    of_older_release = msgspec.structs.replace(head, outcome="failed")
    assert job_state(record, cron, of_older_release, [run])[0] == "ready"


def test_a_failed_run_of_a_deploy_is_shown_after_its_roll_back_and_not_after_the_next_deploy() -> None:
    job = Service(name="migrate", rtype="job", image=ImageSpec(name="a"))
    spec = Deployment(name="shop", services={"migrate": job})
    run = msgspec.structs.replace(new_run(JobRecord(), "shop", "migrate", 2, "deploy", 2.0)[1], state="failed")
    for revision, rolled_back_from, message in ((3, 2, "run 1 failed: "), (4, None, ""), (6, 5, "")):
        record = DeploymentRecord(
            spec=spec, revision=revision, created_at=1.0, updated_at=3.0, rolled_back_from=rolled_back_from
        )
        assert job_state(record, job, JobRecord(revision=revision, outcome="succeeded"), [run]) == ("ready", message)


def test_the_failure_of_a_deploys_run_counts_despite_later_manual_runs() -> None:
    head, run = new_run(JobRecord(), "shop", "migrate", 1, "deploy", 1.0)
    failed = msgspec.structs.replace(run, state="failed")
    head, of_operator = new_run(head, "shop", "migrate", 1, "operator", 2.0)
    assert with_result(head, failed, [failed, of_operator]).outcome == "failed"
    head, of_deploy = new_run(head, "shop", "migrate", 2, "deploy", 3.0)
    assert with_result(head, failed, [failed, of_operator, of_deploy]).outcome == "waiting"
