"""`tools/import_circles.py`, which `make lint` runs."""

import runpy
from pathlib import Path

find_circle = runpy.run_path(str(Path(__file__).parents[3] / "tools/import_circles.py"))["find_circle"]


def test_a_circle_is_named_in_the_order_of_its_imports() -> None:
    assert find_circle({"a": ["b"], "b": ["c"], "c": ["a"], "d": ["a"]}) in (list("abca"), list("bcab"), list("cabc"))


def test_two_paths_to_one_module_are_no_circle() -> None:
    assert find_circle({"a": ["b", "c"], "b": ["d"], "c": ["d"]}) == []
