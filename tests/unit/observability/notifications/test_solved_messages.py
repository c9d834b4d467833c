"""What the message about a solved problem says of it."""

from zlayer.config import NoticeLimits
from zlayer.control.problems.kinds_core import Observation, Problem
from zlayer.model.diagnosis.problem_kinds import BROKEN
from zlayer.observability.notifications.message import create_message
from zlayer.observability.notifications.notices_core import News, update_problems

START = 1_800_000_000.0


def describe_end(problem: Problem, spans_s: list[tuple[int, int]]) -> str:
    """Return the message about a problem that existed in these times, and of which no target got a message."""
    problems = {}
    for second in range(0, spans_s[-1][1] + 600, 5):
        is_present = any(start <= second < end for start, end in spans_s)
        observation = Observation({problem.id: problem} if is_present else {}, good={problem.id})
        problems = update_problems(problems, observation, START + second, NoticeLimits())
    return create_message("one", [News(problem.id, "resolved", START)], problems, START + second).text


def test_a_broken_disk_works_again() -> None:
    broken = Problem(kind="disk", subject="box", summary="the disk of box does not work", occurrence=BROKEN)
    assert describe_end(broken, [(0, 60)]).startswith("the disk of box works again")


def test_several_outages_are_counted_and_added_up() -> None:
    down = Problem(kind="requests", subject="shop/web", summary="requests fail", is_due=True)
    text = describe_end(down, [(0, 120), (130, 190), (600, 720)])
    assert "requests 3 times from 2027-01-15 08:00:00 to 08:12:00 UTC, for 5 min in all" in text
    assert "requests from 2027-01-15 08:00:00 to 08:02:00 UTC" in describe_end(down, [(0, 120)])
