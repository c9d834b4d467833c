import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from zlayer.config import RestartLimits, SpecLimits
from zlayer.control.replicas.restart_core import Restart, next_attempt
from zlayer.model.allocation import Allocation, AllocationStatus, AllocationView, ExitRecord
from zlayer.model.deployment import ErrorPolicy, Health, ImageSpec, OnInitFailure, OnPanic, Service
from zlayer.model.ids import AllocationId, NodeId
from zlayer.spec import dump, parse

LIMITS = RestartLimits()
SERVICE = Service(name="web", image=ImageSpec(name="web:1"))
ALLOCATION = Allocation(
    id=AllocationId("a"), deployment="shop", service="web", replica=1, revision=1, workload="w", node=NodeId("n1")
)
EXITED = AllocationStatus(
    id=AllocationId("a"),
    node=NodeId("n1"),
    attempt=1,
    phase="stopped",
    started_at=90.0,
    exit=ExitRecord(code=1, at=100.0, reason="exited with 1"),
)


def after(
    allocation: Allocation = ALLOCATION,
    status: AllocationStatus | None = EXITED,
    now: float = 100.0,
    spec: Service = SERVICE,
) -> Restart | None:
    return next_attempt(AllocationView(allocation=allocation, status=status), spec, now, LIMITS)


def test_the_first_restart_of_a_replica_that_has_run_is_at_once() -> None:
    due = after(now=100.2)
    assert due is not None
    assert (due.allocation.attempt, due.allocation.start_at, due.allocation.failures, due.delay_s) == (2, 0.0, 1, 0.0)


@pytest.mark.parametrize(
    ("ended", "started_at", "is_counted"),
    [
        (ExitRecord(code=137, oom_killed=True, at=100.0), 99.0, True),
        (ExitRecord(code=1, at=100.0), 10.0, True),
        (ExitRecord(code=1, at=100.0), 95.0, False),  # its database may not be up yet
        (ExitRecord(code=0, at=100.0), 10.0, False),  # a worker that exits after some jobs
        (ExitRecord(at=100.0, cause="gone"), 10.0, False),
    ],
)
def test_the_last_three_kills_are_remembered(ended: ExitRecord, started_at: float, is_counted: bool) -> None:
    before = msgspec.structs.replace(ALLOCATION, killed_at=(1.0, 2.0, 3.0))
    due = after(before, msgspec.structs.replace(EXITED, exit=ended, started_at=started_at))
    assert due is not None
    assert due.allocation.killed_at == ((2.0, 3.0, 100.0) if is_counted else before.killed_at)


@pytest.mark.parametrize(
    ("ended", "is_counted"),
    [
        (ExitRecord(code=1, at=100.0, cause="ended"), True),
        (ExitRecord(code=0, at=100.0, cause="ended"), False),
        (ExitRecord(code=137, oom_killed=True, at=100.0, cause="ended"), False),  # it is in `killed_at`
        (ExitRecord(at=100.0, cause="never-started"), False),
    ],
)
def test_a_crash_soon_after_the_start_is_remembered(ended: ExitRecord, is_counted: bool) -> None:
    due = after(ALLOCATION, msgspec.structs.replace(EXITED, exit=ended, started_at=95.0))
    assert due is not None
    assert due.allocation.crashed_at == ((100.0,) if is_counted else ())


@pytest.mark.parametrize(("code", "crashed_at"), [(1, (90.0,)), (139, (90.0, 100.0))])
def test_failed_starts_in_a_row_are_one_crash(code: int, crashed_at: tuple[float, ...]) -> None:
    before = msgspec.structs.replace(ALLOCATION, failures=1, crashed_at=(90.0,))
    ended = ExitRecord(code=code, at=100.0, cause="ended")
    due = after(before, msgspec.structs.replace(EXITED, exit=ended, started_at=95.0))
    assert due is not None
    assert due.allocation.crashed_at == crashed_at


def test_the_second_restart_waits() -> None:
    due = after(msgspec.structs.replace(ALLOCATION, failures=1))
    assert due is not None
    assert due.allocation.start_at == 102.0


def test_a_crash_at_the_start_is_restarted_a_second_after_the_exit() -> None:
    due = after(status=msgspec.structs.replace(EXITED, started_at=99.5), now=100.2)
    assert due is not None
    assert (due.allocation.attempt, due.allocation.start_at, due.allocation.failures) == (2, 101.0, 1)
    assert due.why == "exited with 1"


def test_the_delay_doubles() -> None:
    due = after(msgspec.structs.replace(ALLOCATION, failures=3))
    assert due is not None
    assert due.allocation.start_at == 108.0


@given(failures=st.integers(0, 10**9))
def test_no_delay_exceeds_the_cap(failures: int) -> None:
    due = after(msgspec.structs.replace(ALLOCATION, failures=failures))
    assert due is not None
    assert due.allocation.start_at <= 100.0 + LIMITS.cap_s


def test_five_minutes_of_running_reset_the_delay() -> None:
    due = after(msgspec.structs.replace(ALLOCATION, failures=9), msgspec.structs.replace(EXITED, started_at=-200.0))
    assert due is not None
    assert (due.allocation.failures, due.delay_s) == (1, 0.0)


def test_a_clean_exit_of_a_service_is_restarted_too() -> None:
    assert after(status=msgspec.structs.replace(EXITED, exit=ExitRecord(code=0, at=100.0))) is not None


def test_an_attempt_that_never_started_is_restarted_too() -> None:
    never = msgspec.structs.replace(EXITED, started_at=None, exit=None, message="image not found")
    due = after(status=never)
    assert due is not None
    assert (due.why, due.allocation.start_at) == ("image not found", 101.0)


def test_an_exit_in_the_future_counts_as_now() -> None:
    status = msgspec.structs.replace(EXITED, exit=ExitRecord(code=1, at=10_000.0))
    due = after(msgspec.structs.replace(ALLOCATION, failures=1), status)
    assert due is not None
    assert due.allocation.start_at == 102.0


def test_an_exit_before_the_start_counts_as_now() -> None:
    """The kernel recorded the exit by a clock that was set back after this process started."""
    status = msgspec.structs.replace(EXITED, exit=ExitRecord(code=1, at=100.0 - 7200.0))
    due = after(msgspec.structs.replace(ALLOCATION, failures=1), status)
    assert due is not None
    assert due.allocation.start_at == 102.0


def test_an_exit_is_answered_once() -> None:
    due = after()
    assert due is not None
    assert after(due.allocation) is None


def test_what_drains_or_stops_is_not_restarted() -> None:
    assert after(msgspec.structs.replace(ALLOCATION, draining_since=1.0)) is None
    assert after(msgspec.structs.replace(ALLOCATION, desired="stopped")) is None


def test_nothing_is_known_nothing_is_restarted() -> None:
    assert after(status=None) is None


def test_an_unhealthy_replica_is_restarted_only_when_the_spec_says_so() -> None:
    unhealthy = msgspec.structs.replace(EXITED, phase="running", health="unhealthy", exit=None, message="503")
    assert after(status=unhealthy) is None
    spec = msgspec.structs.replace(SERVICE, health=Health(on_unhealthy="restart"))
    due = after(status=unhealthy, spec=spec)
    assert due is not None
    assert due.why == "unhealthy: 503"


def ended(cause: str, at: float = 100.0) -> AllocationStatus:
    return msgspec.structs.replace(EXITED, exit=ExitRecord(code=1, at=at, cause=cause))  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("cause", "on_panic", "on_init_failure", "is_restarted"),
    [
        ("ended", "shutdown", "fail", False),
        ("ended", "isolate", "fail", True),
        ("ended", "restart", "fail", True),
        ("init", "restart", "fail", False),
        ("init", "shutdown", "restart", True),
        ("init", "shutdown", "backoff", True),
        ("gone", "shutdown", "fail", True),
        ("cut-off", "shutdown", "fail", True),
        ("never-started", "shutdown", "fail", True),
        ("", "shutdown", "fail", True),
    ],
)
def test_on_panic_applies_only_to_processes_that_exited(
    cause: str, on_panic: str, on_init_failure: str, is_restarted: bool
) -> None:
    errors = ErrorPolicy(
        on_panic=OnPanic(action=on_panic),  # type: ignore[arg-type]
        on_init_failure=OnInitFailure(action=on_init_failure),  # type: ignore[arg-type]
    )
    due = after(status=ended(cause), spec=msgspec.structs.replace(SERVICE, errors=errors))
    assert (due is not None) == is_restarted


def test_a_new_deploy_restarts_a_replica_that_on_panic_stopped() -> None:
    spec = msgspec.structs.replace(SERVICE, errors=ErrorPolicy(on_panic=OnPanic(action="shutdown")))
    view = AllocationView(allocation=ALLOCATION, status=ended("ended", at=90.0))
    assert next_attempt(view, spec, 100.0, LIMITS, deployed_at=80.0) is None
    assert next_attempt(view, spec, 100.0, LIMITS, deployed_at=95.0) is not None


def test_replicas_that_the_machine_ended_restart_at_once() -> None:
    rebooted = msgspec.structs.replace(EXITED, started_at=50.0, exit=ExitRecord(at=100.0, cause="gone"))
    allocation = ALLOCATION
    for number in range(1, 7):
        status = msgspec.structs.replace(rebooted, attempt=allocation.attempt)
        due = next_attempt(AllocationView(allocation=allocation, status=status), SERVICE, 100.0, LIMITS)
        assert due is not None
        allocation = due.allocation
        assert (due.delay_s, allocation.failures, allocation.interruptions) == (0.0, ALLOCATION.failures, number)


def test_containers_that_are_removed_right_after_their_start_restart_with_delay() -> None:
    due = after(status=msgspec.structs.replace(EXITED, started_at=99.9, exit=ExitRecord(at=100.0, cause="gone")))
    assert due is not None
    assert (due.delay_s, due.allocation.failures) == (LIMITS.first_s, 1)


def test_a_reboot_right_after_the_start_is_no_crash() -> None:
    allocation = msgspec.structs.replace(ALLOCATION, failures=2, interruptions=5)
    rebooted = msgspec.structs.replace(EXITED, started_at=99.9, exit=ExitRecord(at=100.0, cause="shut-down"))
    due = after(allocation, rebooted)
    assert due is not None
    assert (due.delay_s, due.allocation.failures, due.allocation.start_at) == (0.0, 2, 0.0)


HANGS = msgspec.structs.replace(EXITED, phase="running", health="unhealthy", exit=None, unhealthy_since=100.0)
HTTP = "endpoints: [{name: web, protocol: http, port: 80}]"
TCP = "endpoints: [{name: db, protocol: tcp, port: 5432}]"
VOLUME = "volumes: [{name: data, target: /data}]"


def read(*fields: str) -> Service:
    text = f"version: v1\ndeployment: shop\nservices:\n  web: {{image: {{name: 'web:1'}}, {', '.join(fields)}}}\n"
    deployment = parse(text, source="shop.yaml", limits=SpecLimits()).require()
    for form in ("yaml", "json"):
        assert parse(dump(deployment, form), source="dump", limits=SpecLimits()).require() == deployment
    return deployment.services["web"]


@pytest.mark.parametrize(
    ("fields", "is_restarted"),
    [
        ((HTTP,), True),
        ((HTTP, "health: {interval: 1s}"), True),
        ((HTTP, "health: {check: {type: http, url: 'http://localhost/'}}"), True),
        ((HTTP, "health: {on_unhealthy: null}"), True),
        ((HTTP, VOLUME), True),
        ((TCP,), True),
        ((TCP, VOLUME), False),
        ((HTTP, "health: {on_unhealthy: eject}"), False),
    ],
)
def test_a_replica_that_stays_unhealthy_is_restarted_after_five_minutes(fields, is_restarted) -> None:
    spec = read(*fields)
    assert after(status=HANGS, now=399.0, spec=spec) is None
    assert (after(status=HANGS, now=400.0, spec=spec) is not None) == is_restarted


def test_a_replica_that_was_never_healthy_or_of_an_earlier_release_is_not_restarted() -> None:
    spec = read(HTTP)
    assert after(status=msgspec.structs.replace(HANGS, unhealthy_since=None), now=1e6, spec=spec) is None
    earlier = msgspec.structs.replace(spec, health=msgspec.structs.replace(spec.health, restarts_late=None))
    assert after(status=HANGS, now=1e6, spec=earlier) is None


@pytest.mark.parametrize(("count", "worked_s", "wait_s"), [(1, 10.0, 600.0), (99, 10.0, 3600.0), (99, 3600.0, 300.0)])
def test_the_wait_doubles_until_an_attempt_has_worked_for_an_hour(count, worked_s, wait_s) -> None:
    allocation = msgspec.structs.replace(ALLOCATION, late_restarts=count)
    status = msgspec.structs.replace(HANGS, started_at=10_000.0 - worked_s, unhealthy_since=10_000.0)
    assert after(allocation, status, 10_000.0 + wait_s - 1, read(HTTP)) is None
    assert after(allocation, status, 10_000.0 + wait_s, read(HTTP)) is not None


@pytest.mark.parametrize("health", ["health: {interval: 1s}", "health: {on_unhealthy: restart}"])
def test_an_overloaded_replica_is_not_restarted(health: str) -> None:
    assert after(status=msgspec.structs.replace(HANGS, is_overloaded=True), now=1e6, spec=read(HTTP, health)) is None


@pytest.mark.parametrize(
    ("fields", "due_at"),
    [
        ({"check_failure": "timeout"}, 400.0),
        ({"check_failure": "maintenance"}, 400.0 + 6 * 3600),
        ({"check_failure": "timeout", "runs_command": True}, 400.0 + 6 * 3600),
        ({"check_failure": "timeout", "maintenance_until": 5000.0}, 5300.0),
        ({"check_failure": "timeout", "maintenance_until": 300.0 + 6 * 3600}, 400.0 + 6 * 3600),
    ],
)
def test_a_maintenance_page_or_a_command_postpones_the_restart_by_at_most_six_hours(fields, due_at: float) -> None:
    status = msgspec.structs.replace(HANGS, **fields)
    assert after(status=status, now=due_at - 1, spec=read(HTTP)) is None
    assert after(status=status, now=due_at, spec=read(HTTP)) is not None
    assert after(status=status, now=101.0, spec=read(HTTP, "health: {on_unhealthy: restart}")) is not None
