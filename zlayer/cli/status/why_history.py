"""The page of `zlayer why --since`: the paths of a range of time, and what else happened in it."""

import math
import time
from collections.abc import Callable, Iterator, Mapping

import msgspec

from zlayer.base.units import format_size
from zlayer.cli.output import format_local_time, format_table, printable
from zlayer.model.diagnosis.problem_kinds import row_of
from zlayer.model.history import HistoryView, Outage, PathFigures, PathHistory, ServiceUsage

SHOWN_PATHS = 20
SHOWN_USERS = 3
SHOWN_MARKS = 8  # of deploys, and of runs and backups
SHOWN_OUTAGES = 8
NOTABLE_MILLICORES = 100
NOTABLE_PRESSURE = 10  # percent
_COLUMNS: Mapping[str, Callable[[PathHistory], str]] = {
    "SERVICE": lambda path: path.service.partition("/")[2],
    "PATH": lambda path: path.path,
    "REQUESTS": lambda path: _count(path.requests, path),
    "5xx": lambda path: _count(path.errors, path),
    "P95": lambda path: _latency(path.p95_us),
    "FAILED IN": lambda path: f"revision {', '.join(map(str, path.broken_by))}" if path.broken_by else "-",
    "DAY BEFORE": lambda path: _describe_day_before(path),  # noqa: PLW0108 - the function is defined below
}
_REFUSAL_COLUMNS: Mapping[str, Callable[[PathHistory], str]] = {
    "401/403": lambda path: _count(path.denied, path),
    "429": lambda path: _count(path.limited, path),
}


def render_history(target: str, view: HistoryView) -> str:
    """Return the page. `target`: DEPLOYMENT or DEPLOYMENT/SERVICE."""
    view = _widen_to_paths(view)
    total = view.total
    counts = f"{total.requests} requests, {total.errors or 'none'} with a status 5xx"
    if limited := sum(path.limited for path in view.paths):
        counts += f", {limited} refused with 429"
    result = counts if total.requests else "no requests" if view.points else "nothing was recorded"
    head = [f"{target} {_describe_range(view.since, view.until)}: {result}"]
    head += [f"not included: {node}, which {why}" for node, why in sorted(view.missing.items())]
    if total.errors:
        head.append(f"  try: zlayer logs {target} {_range_options(view)} --grep error")
    blocks = [
        "\n".join(map(printable, head)),
        "\n".join(map(printable, _describe_outages(target, view))),
        _path_table(target, view),
        "\n".join(map(printable, _describe_context(target, view))),
    ]
    return "\n\n".join(filter(None, blocks))


def _widen_to_paths(view: HistoryView) -> HistoryView:
    """Return the view with the range and the totals of its table. Paths are stored in longer periods."""
    if not view.paths or (view.paths_since, view.paths_until) == (view.since, view.until):
        return view
    requests, errors = sum(path.requests for path in view.paths), sum(path.errors for path in view.paths)
    total = msgspec.structs.replace(view.total, requests=requests, errors=errors)
    return msgspec.structs.replace(view, since=view.paths_since, until=view.paths_until, total=total)


def _range_options(view: HistoryView) -> str:
    since, until = math.ceil((time.time() - view.since) / 60), int((time.time() - view.until) / 60)
    return f"--since {since}m" + (f" --until {until}m" if until > 0 else "")


def _describe_outages(target: str, view: HistoryView) -> Iterator[str]:
    """Yield the longest outages, those of other services and of nodes first, and then the kills."""
    longest = sorted(view.outages, key=lambda outage: outage.at - (outage.until or view.until))[:SHOWN_OUTAGES]
    for outage in sorted(
        longest,
        key=lambda outage: (not row_of(outage.kind).explains_others, _is_own(outage.subject, target), outage.at),
    ):
        yield ("" if _is_own(outage.subject, target) else "meanwhile: ") + _describe_outage(outage)
    if len(view.outages) > SHOWN_OUTAGES:
        yield f"{len(view.outages) - SHOWN_OUTAGES} shorter outages: add -o json"
    for used in view.usage:
        if used.oom_kills:
            times = "once" if used.oom_kills == 1 else f"{used.oom_kills} times"
            prefix = "" if _is_own(used.service, target) else "meanwhile: "
            yield f"{prefix}{used.service} was killed {times} for lack of memory on {used.node}"


def _describe_outage(outage: Outage) -> str:
    cause = f": {outage.cause}" if outage.cause else ""
    start = format_local_time(outage.at)
    if outage.until == outage.at:
        return f"at {start}, {outage.summary}{cause}"
    if row_of(outage.kind).is_down and outage.until is None:
        return f"{outage.subject} has been down since {start}{cause}"
    if row_of(outage.kind).is_down and outage.until is not None:
        return f"{outage.subject} was down {_describe_range(outage.at, outage.until)}{cause}"
    when = f"since {start}" if outage.until is None else _describe_range(outage.at, outage.until)
    return f"{when}, {outage.summary}{cause}"


def _is_own(subject: str, target: str) -> bool:
    return f"{subject}/".lower().startswith(f"{target}/".lower())


def _path_table(target: str, view: HistoryView) -> str:
    if not (shown := view.paths[:SHOWN_PATHS]):
        return ""
    columns = dict(_COLUMNS)
    if "/" in target:
        del columns["SERVICE"]
    if any(path.denied or path.limited for path in shown):
        columns |= _REFUSAL_COLUMNS
    rows = [tuple(cell(path) for cell in columns.values()) for path in shown]
    lines = [format_table(tuple(columns), rows).rstrip("\n")]
    if len(view.paths) > len(shown):
        lines.append(f"{len(view.paths) - len(shown)} more paths: add -o json")
    if any(path.is_estimate for path in shown):
        lines.append("~ estimated from a sample of the requests")
    return "\n".join(lines)


def _describe_day_before(path: PathHistory) -> str:
    if (before := path.day_before) is None:
        return "-"
    return f"{_latency(before.p95_us)}, {_count(before.errors, before)} of {before.requests} failed"


def _count(count: int, figures: PathFigures) -> str:
    return f"~{count}" if count and figures.is_estimate else str(count)


def _latency(value_us: int | None) -> str:
    if value_us is None:
        return "-"
    return f"{value_us / 1e6:.1f} s" if value_us >= 1e6 else f"{value_us / 1e3:.{int(value_us < 1e4)}f} ms"


def _describe_context(target: str, view: HistoryView) -> Iterator[str]:
    deploys = [mark for mark in view.marks if mark.kind == "deploy"]
    first_failures = {revision for path in view.paths[:SHOWN_PATHS] for revision in path.broken_by}
    for mark in deploys:
        if mark in deploys[-SHOWN_MARKS:] or mark.number in first_failures:
            yield f"revision {mark.number}{f' ({mark.note})' if mark.note else ''}: since {format_local_time(mark.at)}"
    busiest = sorted(view.usage, key=lambda used: -used.peak_millicores)[:SHOWN_USERS]
    for used in view.usage:
        is_own = _is_own(used.service, target)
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
