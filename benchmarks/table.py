"""Formats a result as text, for the terminal and for benchmarks/FIGURES.md. Pure."""

from collections.abc import Sequence

from benchmarks.figures import Quartiles
from benchmarks.results import CaseResult, Result

HEAD = ("case", "unit", "who", "median", "q1", "q3", "ratio", "q1", "q3", "must", "stretch", "verdict")


def table_of(result: Result) -> str:
    """Return one line for each case and contestant, followed by the cases that were not measured."""
    rows = _table(result)
    widths = [max(len(row[column]) for row in rows) for column in range(len(HEAD))]
    lines = ["  ".join(_aligned(cell, widths[i], i) for i, cell in enumerate(row)).rstrip() for row in rows]
    return "\n".join([*lines, *_missing(result)])


def markdown_of(result: Result) -> str:
    """Return the result as a Markdown table."""
    rows = _table(result)
    rows.insert(1, ["---" if column < 3 or column == len(HEAD) - 1 else "---:" for column in range(len(HEAD))])
    lines = [f"| {' | '.join(row)} |" for row in rows]
    return "\n".join([*lines, *(f"\n{line}" for line in _missing(result)), ""])


def _table(result: Result) -> list[Sequence[str]]:
    rows: list[Sequence[str]] = [HEAD]
    for case in result.cases:
        rows += _rows(case)
    return rows


def _missing(result: Result) -> list[str]:
    return [
        *(f"{one.case}: {one.why}" for one in result.not_served),
        *(f"{case}: COULD NOT BE MEASURED: {why}" for case, why in result.not_measured.items()),
    ]


def _rows(case: CaseResult) -> list[Sequence[str]]:
    rows: list[Sequence[str]] = [(case.case, case.unit, *_spread("zlayer", case.zlayer), *[""] * 6)]
    for name, spread in case.peers.items():
        ratio = [f"{by[name]:.2f}" for by in (case.ratio, case.ratio_q1, case.ratio_q3)]
        must = f"{case.must[name]:.2f}" if case.must.get(name) else ""
        stretch = f"{case.stretch[name]:.2f}" if name in case.stretch else ""
        rows.append(("", "", *_spread(name, spread), *ratio, must, stretch, case.verdict.get(name, "")))
    return rows


def _spread(name: str, spread: Quartiles) -> Sequence[str]:
    return (name, *(f"{value:.4g}" for value in (spread.median, spread.q1, spread.q3)))


def _aligned(cell: str, width: int, column: int) -> str:
    return cell.ljust(width) if column < 3 or column == len(HEAD) - 1 else cell.rjust(width)
