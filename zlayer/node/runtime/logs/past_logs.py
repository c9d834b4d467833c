"""The logs of a node by service: keeps those of ended attempts, reads a time range, and applies the disk budget.

A log stays in its allocation's folder while the servers can ask for it by attempt. Then its files are renamed to
`past/DEPLOYMENT@CREATED/SERVICE/REPLICA_RUN_ALLOCATION_ATTEMPT_PART.log`, with `.first.log` for the end of the first
failure of a series. The names are the only index, so a kill at any moment leaves nothing to repair. All is blocking.
"""

import contextlib
import heapq
import logging
import math
import os
import re
import shutil
import time
from collections import deque
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path

import msgspec

from zlayer.base.files import make_folder, remove_tree, write_atomically
from zlayer.model.ids import AllocationId
from zlayer.model.past_logs import NOT_READ, LogRange, PastLine
from zlayer.node.runtime.logs.log_budget_core import DISK_SHARE, END_BYTES, KEEP_S, KeptFile, Role, plan_trim
from zlayer.node.runtime.logs.log_files import log_files, remove_log
from zlayer.node.runtime.logs.log_records import LineJoiner, parse_record
from zlayer.node.runtime.logs.log_search import search_log

log = logging.getLogger(__name__)

_LINE_BYTES = 64 * 1024  # a longer line is returned in parts
_MTIME_SLACK_S = 1.0  # the kernel stamps files with a coarser clock than conmon stamps lines
_PAST_NAME = re.compile(r"(\d+)_(\d*)_(\w+)_(\d+)_\d+(\.first)?\.log")


class AttemptLog(msgspec.Struct, frozen=True, kw_only=True):
    """The log of one attempt that is still in its allocation's folder."""

    path: Path
    deployment: str
    created_at: float  # of the deployment; 0: an older server sent the allocation
    service: str
    replica: int
    run: str
    allocation: AllocationId
    attempt: int
    is_open: bool = False  # a container may still write to it
    is_reserved: bool = False  # the deployment file asks for more than the default size
    is_first_failure: bool = False


class PastLogs:
    """The folder with the logs that no allocation refers to any more."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def keep(self, attempt: AttemptLog) -> None:
        """Move the files of an ended attempt here. On a full disk they may stay, for the caller to remove."""
        if not attempt.created_at:
            return
        folder = self._folder / _owner(attempt.deployment, attempt.created_at) / attempt.service
        name = f"{attempt.replica}_{attempt.run}_{attempt.allocation}_{attempt.attempt}"
        try:
            files = [file for file in log_files(attempt.path) if file.stat().st_size]
            for file in files:
                mark = ".first" if attempt.is_first_failure and file == files[-1] else ""
                part = file.suffix[1:] if file != attempt.path else "0"
                file.rename(make_folder(folder) / f"{name}_{part}{mark}.log")
            remove_log(attempt.path)
        except OSError as exc:
            log.warning("log not kept", extra={"log": str(attempt.path), "why": str(exc)})

    def read(self, wanted: LogRange, attempts: Iterable[AttemptLog], deadline: float = math.inf) -> list[PastLine]:
        """Return the wanted lines of this folder and of `attempts`, the oldest first. A search reads the newest files
        first, and ends at the monotonic `deadline` with a line that says so."""
        files = sorted(self._files_in(wanted, attempts), reverse=True)
        newest: list[tuple[float, int, int, PastLine]] = []  # a heap
        for rank, (written_at, path, source) in enumerate(files):
            if len(newest) >= wanted.lines and (not newest or written_at + _MTIME_SLACK_S < newest[0][0]):
                break
            try:
                lines = (
                    _search(path, source, wanted, deadline) if wanted.contains else _read_range(path, source, wanted)
                )
            except TimeoutError:
                before = time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(written_at + _MTIME_SLACK_S))
                text = f"{NOT_READ}some lines before {before} UTC, as the search took too long; choose a shorter range)"
                return [PastLine(written_at, "", text), *(entry[-1] for entry in sorted(newest))]
            for index, line in enumerate(lines):
                push = heapq.heappush if len(newest) < wanted.lines else heapq.heappushpop
                push(newest, (line.at, -rank, index, line))
        return [entry[-1] for entry in sorted(newest)]

    def trim(self, attempts: Collection[AttemptLog], deployments: Collection[str], now: float) -> None:
        """Remove the logs of deleted deployments, and what exceeds the budget. `deployments`: the keys of those that
        exist. Raises OSError."""
        files = [file for attempt in attempts for file in _describe_attempt(attempt)]
        created = {attempt.deployment.lower(): _owner(attempt.deployment, attempt.created_at) for attempt in attempts}
        for owner in _entries(self._folder):
            deployment = owner.name.partition("@")[0]
            if deployment not in deployments or _is_replaced(owner.name, created.get(deployment, "")):
                remove_tree(Path(owner.path))
                continue
            for service in _entries(owner.path):
                own = list(_describe_past(service.path, f"{deployment}/{service.name}"))
                if not own and service.stat().st_mtime < now - KEEP_S:
                    remove_tree(Path(service.path))
                files += own
        if not files:
            return
        trim = plan_trim(files, int(shutil.disk_usage(self._folder.parent).total * DISK_SHARE), now)
        for file in trim.removed:
            Path(file.path).unlink(missing_ok=True)
        for file in trim.cut:
            try:
                _cut_to_end(file)
            except OSError as exc:  # the copy needs some space; the next trim tries again
                log.warning("log not cut", extra={"log": file.path, "why": str(exc)})

    def _files_in(self, wanted: LogRange, attempts: Iterable[AttemptLog]) -> Iterator[tuple[float, str, str]]:
        """Yield the time of the last write, the path and the source of each file that may have wanted lines."""
        owner, skipped = _owner(wanted.deployment, wanted.created_at), set(wanted.skipped)
        logs: list[tuple[Iterable[Path | str], str, int, str, tuple[str, int]]] = [
            (log_files(own.path), own.service, own.replica, own.run, (own.allocation, own.attempt))
            for own in attempts
            if _owner(own.deployment, own.created_at) == owner and wanted.service in ("", own.service)
        ]
        logs += [
            ((entry.path,), service.name, int(match[1]), match[2], (match[3], int(match[4])))
            for service in _entries(self._folder / owner)
            if wanted.service in ("", service.name)
            for entry in _entries(service.path)
            if (match := _PAST_NAME.fullmatch(entry.name))
        ]
        for paths, service, replica, run, attempt in logs:
            is_of_kind = bool(run) == wanted.of_runs or (wanted.contains and not wanted.replica)
            is_chosen = attempt not in skipped and (wanted.only is None or attempt in wanted.only)
            if not (is_of_kind and is_chosen and wanted.replica in (0, replica)):
                continue
            number = f"{run}-{replica}" if run and replica > 1 else run or replica
            for path in paths:
                stat = _stat(path)
                if stat is not None and stat.st_mtime + _MTIME_SLACK_S >= wanted.since:
                    yield stat.st_mtime, str(path), f"{service}.{number}"


def _owner(deployment: str, created_at: float) -> str:
    return f"{deployment.lower()}@{int(created_at * 1e6):017d}"


def _is_replaced(owner: str, present_owner: str) -> bool:
    """Whether a later deployment has taken the name while this node was away."""
    return owner < present_owner


def _entries(folder: Path | str) -> "list[os.DirEntry[str]]":
    try:
        with os.scandir(folder) as entries:
            return list(entries)
    except FileNotFoundError:
        return []


def _stat(path: Path | str) -> os.stat_result | None:
    try:
        return os.stat(path)  # noqa: PTH116 - a Path for each of thousands of files is slow
    except FileNotFoundError:  # rotated or moved since it was listed
        return None


def _describe_attempt(attempt: AttemptLog) -> Iterator[KeptFile]:
    files = log_files(attempt.path)
    for file in files:
        role: Role = "plain"
        # During a rotation, the current file of a container may be the second to last
        if attempt.is_open and (attempt.is_reserved or file in files[-2:]):
            role = "open"
        elif file == files[-1]:
            role = "recent"
        if (stat := _stat(file)) is not None:
            service = f"{attempt.deployment.lower()}/{attempt.service}"
            yield KeptFile(str(file), service, stat.st_size, stat.st_mtime, role)


def _describe_past(folder: str, service: str) -> Iterator[KeptFile]:
    for entry in _entries(folder):
        if (stat := _stat(entry.path)) is not None:
            role: Role = "first-failure" if entry.name.endswith(".first.log") else "plain"
            yield KeptFile(entry.path, service, stat.st_size, stat.st_mtime, role, is_past=True)


def _cut_to_end(file: KeptFile) -> None:
    """Replace the file by its last complete records. An attempt's file loses its second name (see log_files)."""
    path = Path(file.path)
    target = path if path.suffix == ".log" else path.with_suffix("")
    with contextlib.suppress(FileNotFoundError):
        with path.open("rb") as opened:
            opened.seek(file.size_bytes - END_BYTES)
            end = opened.read(END_BYTES).partition(b"\n")[2]
        write_atomically(target, end, is_durable=False)
        os.utime(target, (file.written_at, file.written_at))
        if target != path:
            path.unlink()


def _read_range(path: str, source: str, wanted: LogRange) -> Iterable[PastLine]:
    """Return the last wanted lines of one file."""
    lines: deque[PastLine] = deque(maxlen=wanted.lines)
    joiner = LineJoiner(_LINE_BYTES)
    with contextlib.suppress(FileNotFoundError), Path(path).open("rb") as file:
        for raw in file:
            record = parse_record(raw[:-1]) if raw.endswith(b"\n") else None
            if record is None:
                continue
            if wanted.until is not None and record.at > wanted.until:
                break
            if (line := joiner.add(record)) is not None and line.at >= wanted.since:
                lines.append(PastLine(line.at, source, line.text))
    lines.extend(PastLine(line.at, source, line.text) for line in joiner.unfinished() if line.at >= wanted.since)
    return lines


def _search(path: str, source: str, wanted: LogRange, deadline: float) -> Iterable[PastLine]:
    """Return the last matches in one file. Raises TimeoutError."""
    until = math.inf if wanted.until is None else wanted.until
    with contextlib.suppress(FileNotFoundError), Path(path).open("rb") as file:
        first = parse_record(file.peek())
        if first is None or first.at <= until:
            found = search_log(file, wanted.contains, LineJoiner(_LINE_BYTES), deadline)
            lines = (PastLine(line.at, source, line.text) for line in found if wanted.since <= line.at <= until)
            return deque(lines, wanted.lines)
    return ()
