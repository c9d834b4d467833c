"""Formats the first table of benchmarks/FIGURES.md: ten figures that users ask about, won or lost. Pure."""

from collections.abc import Sequence

import msgspec

from benchmarks.results import CaseResult, Result


class Row(msgspec.Struct, frozen=True):
    """One question, and the case and peer that answer it."""

    question: str
    benchmark: str
    case: str
    peer: str
    unit: str  # the case's unit, as the table prints it


ROWS = (
    Row("Deploy the same Compose file with 20 services", "lifecycle-compose", "stack-deploy", "compose", "s"),
    Row("Update under load, with `min_healthy_time: 0s`", "lifecycle-docker", "stack-update", "compose", "s"),
    Row("Replace a crashed replica", "lifecycle-docker", "stack-recovery", "compose", "s"),
    Row("Memory for 20 idle services, without the apps", "lifecycle-docker", "stack-idle-memory", "compose", "MB"),
    Row("One request to an app with PostgreSQL", "lifecycle-docker", "stack-request-1", "compose", "µs"),
    Row("A changed line is live, with Docker's own image store", "lifecycle-ship", "ship-classic", "compose", "s"),
    Row("Pull an image of 512 MiB", "images", "pull-8x64m", "podman", "s"),
    Row("Proxy's CPU time for a small HTTPS request", "proxy", "tls13-128", "nginx-1.26", "µs"),
    Row("Proxy's CPU time for a new TLS connection", "proxy", "tls13-handshake", "nginx-1.26", "µs"),
    Row("Proxy's CPU time for 1 MiB from its cache, without TLS", "proxy", "hit-1m", "nginx-1.26", "µs"),
)


def glance_of(results: Sequence[Result], rows: Sequence[Row] = ROWS) -> str:
    """Return a Markdown table with one line for each row. A case or peer without a result is shown as not measured."""
    cases = {(result.benchmark, case.case): case for result in results for case in result.cases}
    lines = ["| what | zlayer | peer | verdict for zlayer | case |", "| --- | ---: | --- | --- | --- |"]
    for row in rows:
        figures = _figures(row, cases.get((row.benchmark, row.case)))
        lines.append(f"| {row.question} | {' | '.join(figures)} | [{row.case}](#{row.benchmark}) |")
    return "\n".join([*lines, ""])


def _figures(row: Row, case: CaseResult | None) -> tuple[str, str, str]:
    if case is None or row.peer not in case.peers:
        return "", row.peer, "not measured"
    own, peer = (f"{_rounded(spread.median)} {row.unit}" for spread in (case.zlayer, case.peers[row.peer]))
    return own, f"{row.peer}: {peer}", _verdict(case, row.peer)


def _verdict(case: CaseResult, peer: str) -> str:
    if case.ratio_q1[peer] > 1:
        return f"wins: needs {100 - 100 / case.ratio[peer]:.0f} % less"
    if case.ratio_q3[peer] < 1:
        return f"**loses**: needs {100 / case.ratio[peer] - 100:.0f} % more"
    return "no clear difference"


def _rounded(value: float) -> str:
    """Return whole numbers from 10 on, and two digits below."""
    return f"{value:,.0f}" if value >= 9.95 else f"{value:#.2g}"
