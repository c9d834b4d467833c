"""`--earlier CHECKOUT`: real workers run the benchmarks of two small checkouts."""

import shutil

import pytest

from benchmarks import checkouts
from benchmarks.plan import ROOT, MeasureError, Notes, Plan
from benchmarks.rounds import run_case

BENCH = """\
import contextlib, pathlib, types
from benchmarks.plan import MeasureError, Sample

def measure():
    {measure}

@contextlib.contextmanager
def opened(plan, notes):
    try:
        yield
    finally:
        pathlib.Path("cleaned").touch()

def contestants(plan):
    return contextlib.nullcontext([types.SimpleNamespace(measure=measure)])

cases = [types.SimpleNamespace(name=name, unit="s", limit_s=60, contestants=contestants) for name in {cases}]
BENCH = types.SimpleNamespace(cases=cases, opened=opened)
"""


def checkout(folder, measure, cases):
    (folder / "benchmarks").mkdir(parents=True)
    (folder / "benchmarks/__init__.py").touch()
    shutil.copy(ROOT / "benchmarks/plan.py", folder / "benchmarks")
    (folder / "benchmarks/small.py").write_text(BENCH.format(measure=measure, cases=cases))
    return folder


@pytest.fixture
def compare(tmp_path, monkeypatch):
    def run(earlier_measure, said):
        monkeypatch.setattr(checkouts, "ROOT", checkout(tmp_path / "a", "return Sample(1.0)", ["both", "new"]))
        earlier = checkout(tmp_path / "b", earlier_measure, ["both"])
        plan = Plan(("both", "new"), 2, False, tmp_path, said.append, str(earlier))
        bench = checkouts.Checkouts("small")
        with bench.opened(plan, Notes()):
            return {case.name: run_case(case, plan) for case in bench.cases}

    return run


def test_each_checkout_measures_with_its_own_code(compare):
    said = []
    rounds = compare("return Sample(2.0)", said)
    assert list(rounds) == ["both"]
    assert [(one["zlayer"].figure, one["earlier"].figure) for one in rounds["both"]] == [(1.0, 2.0)] * 2
    assert said[0].startswith("new: not compared")


@pytest.mark.parametrize(
    ("measure", "message"),
    [("raise MeasureError('wrong answer')", "earlier: wrong answer"), ("1 / 0", "earlier: the worker does not answer")],
)
def test_both_workers_clean_up_after_a_failure(compare, tmp_path, measure, message):
    with pytest.raises(MeasureError, match=message):
        compare(measure, [])
    assert (tmp_path / "a/cleaned").exists()
    assert (tmp_path / "b/cleaned").exists()


def test_another_folder_is_refused(tmp_path):
    plan = Plan((), 1, False, tmp_path, print, str(tmp_path))
    with pytest.raises(MeasureError, match="is not a checkout"), checkouts.Checkouts("small").opened(plan, Notes()):
        pass
