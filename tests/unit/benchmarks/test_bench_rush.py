"""The figures of a rush, and the rounds of cases whose time a link decides."""

from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from benchmarks.plan import Plan, Sample
from benchmarks.rounds import run_case
from benchmarks.visitors.rush import judge_rush


def figures(visits: list[tuple[float, float | None]]) -> list[float]:
    return [sample.figure for sample in judge_rush(visits, 45.0).values()]


def test_only_answers_in_the_last_part_of_a_rush_count() -> None:
    early, late, refused = [(29.0, 0.5)] * 50, [(44.9, 0.5)] * 50, [(35.0, None)] * 50
    assert figures([*early, *[(35.0, 0.25)] * 300, *refused, *late, (51.0, 0.1), (52.0, None)]) == [2.0, 250.0, 2.0]


def test_a_rush_in_which_nobody_is_served_has_finite_costs() -> None:
    assert figures([(35.0, None), *[(51.0, None)] * 40]) == [600.0, 5000.0, 40.0]


def test_a_paced_case_limits_its_rounds_and_zlayer_can_run_alone(tmp_path: Path) -> None:
    both = [SimpleNamespace(name=name, measure=lambda: Sample(1.0)) for name in ("zlayer", "nginx")]
    case: Any = SimpleNamespace(
        name="a", unit="s", limit_s=60.0, most_rounds=2, is_together=True, contestants=lambda _: nullcontext(both)
    )
    assert run_case(case, Plan(("a",), 9, False, tmp_path, print, is_alone=True)) == [{"zlayer": Sample(1.0)}] * 2
