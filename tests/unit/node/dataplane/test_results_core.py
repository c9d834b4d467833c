"""When the requests of an endpoint count as failing. Samples are 5 s apart."""

import pytest

from zlayer.node.dataplane.results_core import (
    Counts,
    Streak,
    add_own_result,
    add_sample,
    is_outage,
    may_be_long_polling,
    must_ask,
)

GOOD, BAD, QUIET, ONE = [Counts(answered=50)], [Counts(answered=2, errors=50)], [Counts()], [Counts(errors=1)]


def after(samples: list[Counts]) -> Streak | None:
    streak = None
    for number, counts in enumerate(samples):
        streak = add_sample(streak, counts, 5.0 * number, 5.0 * (number + 1), 60.0)
    return streak


@pytest.mark.parametrize(
    ("samples", "expected"),
    [
        pytest.param(GOOD * 99 + BAD * 12, True, id="a minute of errors"),
        pytest.param(BAD * 11, False, id="less than a minute"),
        pytest.param(BAD * 11 + GOOD * 2, False, id="repaired just in time"),
        pytest.param(BAD * 5 + GOOD + BAD * 6, True, id="one good sample in between"),
        pytest.param(BAD * 999 + GOOD * 3, False, id="a long outage ends soon after its repair"),
        pytest.param([Counts(answered=60, errors=40)] * 99, False, id="a minority"),
        pytest.param(ONE + QUIET * 99, False, id="one error on a quiet site"),
        pytest.param(BAD + QUIET * 20 + ONE, False, id="a burst, and one more"),
        pytest.param((ONE + QUIET * 11) * 2 + ONE, True, id="a monitor each minute"),
        pytest.param((ONE + QUIET * 200) * 9, False, id="a crawler at one broken page"),
        pytest.param(BAD * 12 + QUIET * 500, True, id="visitors stay away"),
        pytest.param(BAD * 12 + QUIET * 500 + [Counts(answered=1)], False, id="the next visitor is served"),
        pytest.param([Counts(unanswered=3)] * 12, True, id="visitors give up"),
    ],
)
def test_an_outage(samples: list[Counts], expected: bool) -> None:
    streak = after(samples)
    assert (streak is not None and is_outage(streak, 60.0)) == expected


@pytest.mark.parametrize(
    ("samples", "own", "expected"),
    [
        pytest.param(ONE + QUIET * 12, "error", True, id="one visitor of a broken site"),
        pytest.param([Counts(unanswered=1)] + QUIET * 12, "unanswered", True, id="one visitor of a hanging site"),
        pytest.param((ONE + QUIET * 3) * 99, "answered", False, id="a crawler at one broken page"),
        pytest.param(BAD * 12, "answered", True, id="only the start page works"),
        pytest.param([Counts(unanswered=3)] * 99, "answered", False, id="long polling"),
        pytest.param([Counts(unanswered=3)] * 99, "unknown", False, id="long polling by HTTP/2"),
        pytest.param((ONE + QUIET * 11) * 2 + ONE, "unknown", True, id="a monitor behind a failing sign-in"),
    ],
)
def test_the_own_request_decides_when_visitors_are_few(samples, own, expected) -> None:
    streak, is_reported = None, False
    for number, counts in enumerate(samples, 1):
        now = 5.0 * number
        streak = add_sample(streak, counts, now - 5.0, now, 60.0)
        if streak is not None and must_ask(streak, now, 60.0):
            streak = add_own_result(streak, own, now, 60.0)
        is_reported |= streak is not None and is_outage(streak, 60.0)
    assert is_reported == expected


def test_only_unanswered_requests_may_be_long_polling() -> None:
    streaks = after([Counts(unanswered=3)] * 12), after(BAD * 12)
    assert [streak and may_be_long_polling(streak) for streak in streaks] == [True, False]


def test_an_open_request_that_is_answered_is_no_failure() -> None:
    assert Counts(answered=8, unanswered=2).since(Counts(answered=7, unanswered=3)) == Counts(answered=1)
