"""The JSON result of a benchmark run, and the pages and charts made from it."""

import json
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pytest

from benchmarks.chart import chart_of
from benchmarks.curve import curve_of
from benchmarks.glance import Row, glance_of
from benchmarks.goals import GOALS, LIMITS, NOT_SERVED
from benchmarks.machine import Machine
from benchmarks.page import PAGE, page, renew_cases
from benchmarks.plan import Sample
from benchmarks.results import Result, case_result, encode_result, result_of, write_result
from benchmarks.table import table_of

MACHINE = Machine("a processor", 2, 24_000, "6.18", "3.11", "bbr", 0.5, {"nginx": "1.22.1"})


def rounds(zlayer: list[float], **peers: list[float]) -> list[dict[str, Sample]]:
    found = []
    for index, own in enumerate(zlayer):
        one = {"zlayer": Sample(own, {"wall requests/s": 50_000.0, "p99 ms": 3.0})}
        found.append(one | {name: Sample(costs[index], {"wall requests/s": 40_000.0}) for name, costs in peers.items()})
    return found


def run_of(*cases: Any, not_measured: dict[str, str] | None = None) -> Result:
    return result_of("proxy", MACHINE, "abc123", "2026-01-01T00:00:00+00:00", cases, not_measured or {}, {"control": 1})


SMALL = case_result(
    "proxy",
    "h1-128-c64",
    "cpu_us/request",
    rounds([10.0, 12.0, 11.0], nginx=[15.0, 15.0, 16.5], haproxy=[20.0, 24.0, 22.0], caddy=[100.0, 90.0, 110.0]),
)


def test_the_result_has_the_documented_fields() -> None:
    written = json.loads(encode_result(run_of(SMALL)))
    assert {"machine", "rounds", "cases"} <= written.keys()
    case = written["cases"][0]
    assert (case["case"], case["unit"]) == ("h1-128-c64", "cpu_us/request")
    assert case["zlayer"] == {"median": 11.0, "q1": 10.5, "q3": 11.5}
    assert case["peers"].keys() == case["ratio"].keys() == case["ratio_q3"].keys() == {"nginx", "haproxy", "caddy"}
    assert case["ratio"]["nginx"] == 1.5
    assert case["must"] == {"nginx": 1.15, "haproxy": 1.35}
    assert case["wall"]["unit"] == "requests/s"
    assert case["wall"]["zlayer"]["median"] == 50_000.0


def test_the_ratio_is_the_median_of_the_rounds_ratios_and_not_of_the_medians() -> None:
    uneven = case_result("proxy", "h1-1m", "u", rounds([1.0, 10.0, 100.0], nginx=[3.0, 10.0, 100.0]))
    assert uneven.ratio["nginx"] == 1.0
    assert uneven.ratio_q3["nginx"] == 2.0


def test_a_fixed_limit_is_a_peer() -> None:
    idle = case_result("proxy", "idle-plain", "bytes/connection", rounds([200.0, 160.0, 250.0]))
    assert idle.peers["limit-400b"].median == 400.0
    assert idle.ratio["limit-400b"] == 2.0
    assert idle.verdict == {"limit-400b": "stretch"}


def test_unsupported_cases_are_listed_without_figures(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(NOT_SERVED, "proxy", {"h3-128": "not served by this build: it has no HTTP/3"})
    written = json.loads(encode_result(run_of(SMALL)))
    missing = {one["case"] for one in written["not_served"]}
    assert {"h3-128"} == missing
    assert missing.isdisjoint({case["case"] for case in written["cases"]})


def test_failed_cases_are_in_the_result_and_in_the_table() -> None:
    result = run_of(SMALL, not_measured={"tunnel": "caddy does not start"})
    assert json.loads(encode_result(result))["not_measured"] == {"tunnel": "caddy does not start"}
    assert "tunnel: COULD NOT BE MEASURED: caddy does not start" in table_of(result)


def test_commit_and_machine_are_in_the_result(tmp_path: Path) -> None:
    path = write_result(tmp_path / "results", run_of(SMALL))
    written = json.loads(path.read_bytes())
    assert path.name == "proxy.json"
    assert (written["commit"], written["machine"]["versions"]) == ("abc123", {"nginx": "1.22.1"})


def test_the_rounds_of_a_run_are_those_of_its_shortest_case() -> None:
    short = case_result("proxy", "tunnel", "u", rounds([1.0, 1.0], nginx=[2.0, 2.0]))
    assert run_of(SMALL, short).rounds == 2


def test_numbers_are_written_with_four_digits() -> None:
    odd = case_result("proxy", "tunnel", "u", rounds([1.0 / 3], nginx=[12345.678]))
    case = json.loads(encode_result(run_of(odd)))["cases"][0]
    assert (case["zlayer"]["median"], case["peers"]["nginx"]["median"]) == (0.3333, 12350.0)


def test_the_table_has_a_verdict_for_each_goal() -> None:
    text = table_of(run_of(SMALL))
    assert [line.split()[-1] for line in text.splitlines()[1:4]] == ["11.5", "stretch", "stretch"]
    assert "MISSED" not in text


def test_the_chart_is_well_formed_and_draws_each_ratio() -> None:
    picture = ElementTree.fromstring(chart_of(run_of(SMALL)))  # noqa: S314  (our own picture)
    assert sum("fill-opacity" in node.attrib for node in picture.iter()) == len(SMALL.ratio)


def test_a_run_without_peers_and_goals_has_a_chart_without_bars() -> None:
    alone = case_result("scheduler", "deploy-1000-services", "cpu_ms/service", rounds([10.0]))
    picture = ElementTree.fromstring(chart_of(run_of(alone)))  # noqa: S314  (our own picture)
    assert not any("fill-opacity" in node.attrib for node in picture.iter())


@pytest.mark.parametrize(("benchmark", "case"), [(name, case) for name, cases in GOALS.items() for case in cases])
def test_every_goal_takes_part_in_its_cases_result(benchmark: str, case: str) -> None:
    found = case_result(
        benchmark,
        case,
        "u",
        rounds([1.0, 1.0], **{name: [3.0, 3.0] for name in GOALS[benchmark][case] if name not in LIMITS}),
    )
    assert found.verdict.keys() == found.must.keys() == GOALS[benchmark][case].keys()


def test_a_curve_has_a_line_for_each_contestant_and_a_label_for_each_point() -> None:
    cases = [
        case_result("proxy-connections", name, "cpu_us/request", rounds([10.0, 12.0], nginx=[15.0, 15.0]))
        for name in ("c1", "c64", "c4000")
    ]
    drawn = ElementTree.fromstring(curve_of(run_of(*cases)))  # noqa: S314  (our own text)
    words = {element.text for element in drawn.iter() if element.text}
    assert {"zlayer", "nginx", "1", "64", "4000"} <= words
    assert len([element for element in drawn.iter() if element.tag.endswith("polyline")]) == 2


def test_a_curve_shows_an_earlier_build() -> None:
    cases = [
        case_result("proxy-connections", name, "cpu_us/request", rounds([10.0, 12.0], earlier=[15.0, 15.0]))
        for name in ("c1", "c64")
    ]
    assert ">earlier<" in curve_of(run_of(*cases))


def test_the_page_has_the_committed_figures() -> None:
    assert page() == PAGE.read_text(), "run make docs"


@pytest.mark.parametrize(
    ("nginx", "cells"),
    [
        ([8.0, 8.0, 9.0], "2.0 µs | nginx: 8.0 µs | wins: needs 75 % less"),
        ([1.6, 1.6, 1.8], "2.0 µs | nginx: 1.6 µs | **loses**: needs 25 % more"),
        ([1.0, 2.2, 2.4], "2.0 µs | nginx: 2.2 µs | no clear difference"),
        ([1.6, 1.8, 3.0], "2.0 µs | nginx: 1.8 µs | no clear difference"),
    ],
)
def test_the_verdict_at_a_glance_follows_the_quartiles(nginx: list[float], cells: str) -> None:
    result = run_of(case_result("proxy", "hit-1m", "cpu_us/request", rounds([2.0, 2.0, 2.0], nginx=nginx)))
    table = glance_of([result], [Row("A hit", "proxy", "hit-1m", "nginx", "µs")])
    assert table.splitlines()[2:] == [f"| A hit | {cells} | [hit-1m](#proxy) |"]


@pytest.mark.parametrize(("case", "peer"), [("hit-1m", "nginx"), ("h1-128-c64", "varnish")])
def test_a_row_without_a_result_has_no_figure(case: str, peer: str) -> None:
    table = glance_of([run_of(SMALL)], [Row("A hit", "proxy", case, peer, "µs")])
    assert f"| A hit |  | {peer} | not measured |" in table


def test_the_page_begins_with_ten_measured_rows() -> None:
    title, *lines = page().split("\n## ")[1].splitlines()
    rows = [line for line in lines if line.startswith("|")][2:]
    assert (title, len(rows)) == ("At a glance", 10)
    assert [row for row in rows if "not measured" in row] == []


def test_a_renewed_case_keeps_the_others_and_names_its_run():
    def case(name, cost):
        return case_result("proxy", name, "cpu_us/request", rounds([cost] * 3, nginx=[2.0] * 3))

    result = renew_cases(run_of(case("hit-1m", 4.0), case("hit-128", 3.0)), run_of(case("hit-1m", 1.0)))
    assert [(one.case, one.zlayer.median) for one in result.cases] == [("hit-1m", 1.0), ("hit-128", 3.0)]
    assert "commit" in result.beside["hit-1m, from a later run"]
