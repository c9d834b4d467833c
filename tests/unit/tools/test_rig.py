"""The seeds, deadlines and comparisons of growth that all tests share."""

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from rig import waiting
from rig.growth import assert_linear
from rig.seeds import VARIABLE, choose_seed

TESTS = Path(__file__).parents[2]


@pytest.mark.parametrize(("given", "seed"), [("", 5), ("0", 0), ("77", 77)])
def test_the_seed_is_fixed_unless_one_is_given(
    given: str, seed: int, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv(VARIABLE, given)
    assert choose_seed(default=5) == seed
    assert capsys.readouterr().out == f"{VARIABLE}={seed}\n"


def test_a_wrong_seed_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(VARIABLE, "random")
    with pytest.raises(ValueError, match="a whole number, or `new`"):
        choose_seed()


def test_a_new_seed_differs_between_runs_but_not_between_workers() -> None:
    def draw(run: str) -> str:
        env = {**os.environ, VARIABLE: "new", "PYTEST_XDIST_TESTRUNUID": run}
        argv = [sys.executable, "-c", "from rig.seeds import choose_seed; choose_seed()"]
        return subprocess.run(argv, cwd=TESTS, env=env, capture_output=True, text=True, check=True).stdout

    assert draw("one") == draw("one") != draw("two")
    assert draw("") != draw("")


def test_a_wait_ends_before_pytest_ends_its_test(pytestconfig: pytest.Config) -> None:
    assert waiting.PROXY_DEADLINE_S < waiting.DEADLINE_S < float(pytestconfig.getini("timeout"))


async def test_a_caller_can_extend_the_deadline_but_not_shorten_it() -> None:
    answers = iter([None] * 9 + ["done"])
    assert await waiting.until(lambda: next(answers), within_s=0.001) == "done"
    with pytest.raises(AssertionError, match=r"waited 0\.02 s for the end"):
        waiting.wait_until(lambda: False, "the end", within_s=0.02, deadline_s=0.01)


def test_quadratic_work_is_distinguished_from_linear_work() -> None:
    def prepare_search(kind: type) -> Callable[[int], Callable[[], object]]:
        def prepare(size: int) -> Callable[[], object]:
            numbers = kind(range(size))
            return lambda: [number in numbers for number in range(size)]

        return prepare

    assert_linear(prepare_search(set), 5000)
    with pytest.raises(AssertionError, match="grows faster than its input"):
        assert_linear(prepare_search(list), 15000)
