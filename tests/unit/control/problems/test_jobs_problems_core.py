"""When a job or cron has a problem. The cron runs every hour, and `NOW` is half past."""

from typing import Any

import pytest

from zlayer.control.problems.cluster_core import ClusterStatus
from zlayer.control.problems.finder_core import find_problems
from zlayer.control.problems.kinds_core import Problem
from zlayer.control.status.status_core import ObservedDeployment
from zlayer.model.deployment import Deployment, ImageSpec, Service
from zlayer.model.jobs import JobRecord, RunRecord
from zlayer.model.records import DeploymentRecord

HOUR_S = 3600.0
NOW = 500_000.5 * HOUR_S


def judge(*kept: tuple[Any, ...], timezone: str = "UTC", is_rehearsal: bool = False, **job: Any) -> Problem | None:
    """`kept`: for each run, how many scheduled times ago it started, its state, and optionally its hours."""
    service = Service(name="bills", image=ImageSpec(name="b"), rtype="cron", schedule="0 * * * *", timezone=timezone)
    record = DeploymentRecord(
        spec=Deployment(name="shop", services={"bills": service}), revision=1, created_at=0, updated_at=0
    )
    records = []
    for number, (ago, state, *hours) in enumerate(kept, 1):
        at = NOW - (ago - 0.5) * HOUR_S
        ended_at = None if state == "running" else at + sum(hours) * HOUR_S + 5
        names = {"deployment": "shop", "service": "bills", "run": number, "revision": 1, "trigger": "schedule"}
        records.append(RunRecord(**names, state=state, created_at=at + 0.1, scheduled_at=at, ended_at=ended_at))
    job = {"runs": len(kept), "schedule_since": NOW - 100 * HOUR_S} | job
    observed = ObservedDeployment(record=record, jobs={"bills": JobRecord(**job)}, runs={"bills": records})
    return find_problems(ClusterStatus(records={"shop": observed}, is_rehearsal=is_rehearsal), NOW).problems.get(
        "job/shop/bills"
    )


@pytest.mark.parametrize(
    ("runs", "severity"),
    [
        pytest.param([(1, "succeeded")], None, id="good"),
        pytest.param([(2, "succeeded"), (1, "failed")], "warning", id="failed once"),
        pytest.param([(3, "succeeded"), (2, "failed"), (1, "running")], "warning", id="the next run hides nothing"),
        pytest.param([(4, "succeeded"), (3, "failed"), (2, "failed"), (1, "failed")], "error", id="failed thrice"),
        pytest.param([(3, "succeeded"), (2, "running")], None, id="one time skipped"),
        pytest.param([(4, "succeeded"), (3, "running")], "error", id="hangs"),
        pytest.param([(9, "succeeded", 4.5), (4, "running")], None, id="always takes that long"),
        pytest.param([(5, "running"), (1, "succeeded")], None, id="a later run succeeded"),
        pytest.param([(3, "succeeded")], None, id="two missed"),
        pytest.param([(4, "succeeded")], "error", id="three missed"),
        pytest.param([(4, "succeeded"), (1, "running")], None, id="the third has no result yet"),
        pytest.param([], "error", id="never ran"),
    ],
)
def test_a_cron_is_an_error_after_three_scheduled_times_without_a_success(
    runs: list[Any], severity: str | None
) -> None:
    problem = judge(*runs)
    assert (problem and problem.severity) == severity


def test_times_before_a_schedule_was_enabled_do_not_count() -> None:
    assert judge((50, "succeeded"), is_enabled=False) is None
    assert judge((50, "succeeded"), schedule_since=NOW - HOUR_S) is None


def test_a_cron_that_keeps_no_runs_is_not_judged() -> None:
    assert judge(runs=70) is None


def test_each_cause_has_its_command() -> None:
    commands = [problem and problem.command for problem in (judge((3, "running")), judge((1, "failed")))]
    assert commands == ["zlayer job cancel shop/bills/1", "zlayer job logs shop/bills/1"]


def test_a_schedule_in_an_unknown_time_zone_is_an_error() -> None:
    problem = judge(timezone="Mars/Olympus")
    assert problem is not None
    assert (problem.severity, "unknown time zone" in problem.cause) == ("error", True)


def test_a_cron_that_a_rehearsal_has_turned_off_is_no_problem() -> None:
    assert [judge((9, "succeeded"), is_rehearsal=is_rehearsal) is None for is_rehearsal in (False, True)] == [
        False,
        True,
    ]
