"""The page of `zlayer why --since`: the paths of a range of time, and what else happened in it."""

import math
import time
from collections.abc import Iterator

from zlayer.base.units import format_size
from zlayer.cli.output import format_local_time, format_table, printable
from zlayer.model.history import HistoryView, PathFigures, PathHistory, ServiceUsage

SHOWN_PATHS = 20
SHOWN_USERS = 3
SHOWN_MARKS = 8  # of deploys, and of runs and backups
NOTABLE_MILLICORES = 100
NOTABLE_PRESSURE = 10  # percent


def render_history(target: str, view: HistoryView) -> str:
    """Return the page. `target`: DEPLOYMENT or DEPLOYMENT/SERVICE."""
    total = view.total
    counts = f"{total.requests} requests, {total.errors or 'none'} with a status 5xx"
    result = counts if total.requests else "no requests" if view.points else "nothing was recorded"
    head = [f"{target} {_describe_range(view.since, view.until)}: {result}"]
    head += [f"not included: {node}, which {why}" for node, why in sorted(view.missing.items())]
    if total.errors:
        head.append(f"  try: zlayer logs {target} {_range_options(view)} --grep error")
    blocks = ["\n".join(map(printable, head)), _path_table(target, view)]
    blocks.append("\n".join(map(printable, _describe_context(target, view))))
    return "\n\n".join(filter(None, blocks))


def _range_options(view: HistoryView) -> str:
    since, until = math.ceil((time.time() - view.since) / 60), int((time.time() - view.until) / 60)
    return f"--since {since}m" + (f" --until {until}m" if until > 0 else "")


def _path_table(target: str, view: HistoryView) -> str:
    if not (shown := view.paths[:SHOWN_PATHS]):
        return ""
    first = 1 if "/" in target else 0
    headings = ("SERVICE", "PATH", "REQUESTS", "5xx", "P95", "FAILED IN", "DAY BEFORE")
    lines = [format_table(headings[first:], [_path_row(path)[first:] for path in shown]).rstrip("\n")]
    if len(view.paths) > len(shown):
        lines.append(f"{len(view.paths) - len(shown)} more paths: add -o json")
    if any(path.is_estimate for path in shown):
        lines.append("~ estimated from a sample of the requests")
    is_other_range = (view.paths_since, view.paths_until) != (view.since, view.until)
    if is_other_range and sum(path.requests for path in view.paths) != view.total.requests:
        lines.append(f"paths are counted {_describe_range(view.paths_since, view.paths_until)}")
    return "\n".join(lines)


def _path_row(path: PathHistory) -> tuple[str, ...]:
    before = path.day_before
    return (
        path.service.partition("/")[2],
        path.path,
        _count(path.requests, path),
        _count(path.errors, path),
        _latency(path.p95_us),
        f"revision {', '.join(map(str, path.failed_revisions))}" if path.failed_revisions else "-",
        f"{_latency(before.p95_us)}, {_count(before.errors, before)} of {before.requests} failed" if before else "-",
    )


def _count(count: int, figures: PathFigures) -> str:
    return f"~{count}" if count and figures.is_estimate else str(count)


def _latency(value_us: int | None) -> str:
    if value_us is None:
        return "-"
    return f"{value_us / 1e6:.1f} s" if value_us >= 1e6 else f"{value_us / 1e3:.{int(value_us < 1e4)}f} ms"


def _describe_context(target: str, view: HistoryView) -> Iterator[str]:
    deploys = [mark for mark in view.marks if mark.kind == "deploy"]
    first_failures = {path.failed_revisions[0] for path in view.paths[:SHOWN_PATHS] if path.failed_revisions}
    for mark in deploys:
        if mark in deploys[-SHOWN_MARKS:] or mark.number in first_failures:
            yield f"revision {mark.number}{f' ({mark.note})' if mark.note else ''}: since {format_local_time(mark.at)}"
    busiest = sorted(view.usage, key=lambda used: -used.peak_millicores)[:SHOWN_USERS]
    for used in view.usage:
        is_own = f"{used.service}/".lower().startswith(f"{target}/".lower())
        if is_own or (used in busiest and used.peak_millicores >= NOTABLE_MILLICORES):
            yield ("" if is_own else "meanwhile: ") + _describe_usage(used)
    tasks = sorted((mark for mark in view.marks if mark.kind != "deploy"), key=lambda mark: mark.at - (mark.until or 0))
    for mark in sorted(tasks[:SHOWN_MARKS], key=lambda mark: mark.at):
        verb = "ran" if mark.kind == "run" else "was backed up"
        yield f"meanwhile: {mark.subject} {verb} {_describe_range(mark.at, mark.until or mark.at)}"
    if len(tasks) > SHOWN_MARKS:
        yield f"meanwhile: {len(tasks) - SHOWN_MARKS} shorter runs and backups"


def _describe_usage(used: ServiceUsage) -> str:
    cores = f"{used.peak_millicores / 1000:.2f} of {used.node_millicores / 1000:g} cores"
    percent, resource = max(
        (used.cpu_pressure, "CPU"), (used.memory_pressure, "memory"), (used.io_pressure, "the disk")
    )
    waited = f", and waited for {resource} up to {percent} % of the time" if percent >= NOTABLE_PRESSURE else ""
    return f"{used.service} used up to {cores} and {format_size(used.memory_bytes)} on {used.node}{waited}"


def _describe_range(since: float, until: float) -> str:
    start, end = format_local_time(since), format_local_time(until)
    return f"from {start} to {end.removeprefix(start.partition(' ')[0]).strip()}"
