"""Since when a problem exists, and how long a solved one is kept."""

from typing import Any

from zlayer.control.problems.history_core import KEEP_S, MAX_SOLVED, Records, list_problems, update_history
from zlayer.control.problems.kinds_core import Observation, Problem

NOTHING = Observation({})


def down(**fields: Any) -> Observation:
    problem = Problem(**{"kind": "service", "subject": "shop/web", "summary": "down"} | fields)
    return Observation({problem.id: problem})


def after(*observations: tuple[float, Observation]) -> Records:
    records: Records = {}
    for now, observation in observations:
        records = update_history(records, observation, now, 10.0)
    return records


def test_a_problem_has_its_first_time_and_its_newest_texts() -> None:
    (view,) = list_problems(after((100, down(cause="oom"))), down(cause="lock file"), 500).problems
    assert (view.since, view.cause) == (100, "lock file")


def test_a_solved_problem_keeps_its_first_cause_for_a_week() -> None:
    steps = (100, down(cause="sh exited with code 1: s3cret")), (150, down(cause="lock file")), (200, NOTHING)
    records = after(*steps, (KEEP_S, NOTHING))
    (view,) = list_problems(records, NOTHING, KEEP_S, since=0).solved
    assert (view.since, view.solved_at, view.cause) == (100, 200, "sh exited with code 1")
    assert list_problems(records, NOTHING, KEEP_S, since=300).solved == ()
    assert list_problems(records, NOTHING, KEEP_S).solved == ()
    assert after(*steps, (KEEP_S + 300, NOTHING)) == {}


def test_a_problem_that_returns_soon_is_one_entry() -> None:
    assert len(after((100, down()), (200, NOTHING), (250, down()))) == 1
    assert len(after((100, down()), (200, NOTHING), (900, down()))) == 2
    assert len(after((100, down(occurrence="1")), (200, down(occurrence="2")))) == 2


def test_brief_problems_and_notices_leave_no_entry() -> None:
    assert after((100, down()), (105, NOTHING)) == {}
    assert after((100, down(severity="notice"))) == {}


def test_the_number_of_solved_problems_is_limited() -> None:
    many = {f"job/{number}": Problem(kind="job", subject=str(number), summary="") for number in range(MAX_SOLVED + 9)}
    assert len(after((100, Observation(many)), (200, NOTHING))) == MAX_SOLVED


def test_errors_come_first() -> None:
    problems = [Problem(kind="a", subject=name, summary="", severity=name) for name in ("notice", "warning", "error")]
    listed = list_problems({}, Observation({problem.id: problem for problem in problems}), 0)
    assert [view.severity for view in listed.problems] == ["error", "warning", "notice"]
