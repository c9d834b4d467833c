"""Logs of a service's replicas as one text stream: merged by time, with the replica's name, across restarts."""

import asyncio
import contextlib
import heapq
import logging
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from datetime import UTC, datetime

import msgspec

from zlayer.api.deps import ServerDeps
from zlayer.api.streams.past_logs import read_log_range, search_logs
from zlayer.base.aio import cancel_and_wait
from zlayer.config import ApiLimits
from zlayer.errors import InvalidError, NotFoundError, StoreUnavailableError, UnreachableError
from zlayer.link import LogRequest
from zlayer.model.allocation import Allocation, AllocationView
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.jobs import has_runs
from zlayer.model.past_logs import NOT_READ, LogRange, PastLine
from zlayer.node.runtime import LogLine

log = logging.getLogger(__name__)


class LogQuery(msgspec.Struct, frozen=True, kw_only=True):
    """Selects log lines. Empty or 0 in `service`, `replica` and `allocation` means all."""

    deployment: str
    service: str
    lines: int  # last lines of all replicas together
    follow: bool
    replica: int
    allocation: str
    since: float | None  # Unix seconds
    previous: bool
    timestamps: bool
    run: int = 0  # run of a job; 0: replicas of a service
    until: float | None = None  # Unix seconds
    has_all_runs: bool = False  # a time range includes the other runs of the job
    contains: str = ""  # only lines with this text, in any letter case

    @property
    def is_range(self) -> bool:
        """Whether the lines are selected by time, so that earlier attempts and replaced replicas count, too."""
        is_one_log = self.previous or self.allocation or (self.run and not self.has_all_runs)
        return (self.since is not None or self.until is not None or bool(self.contains)) and not is_one_log


class _LogSource(msgspec.Struct, frozen=True):
    """The log of one attempt of a replica."""

    allocation: AllocationId
    attempt: int
    name: str  # service.replica or service.run
    node: NodeId | None = None


class _Position(msgspec.Struct, frozen=True):
    """How far a log was read: the time of its last line, and the number of lines with that time."""

    at: float | None = None
    count: int = 0
    is_unread: bool = False  # a line in the stream already says that the node does not answer


Entry = tuple[_LogSource, LogLine]


def check_lines(lines: int, limits: ApiLimits) -> None:
    """Raise InvalidError when more lines are requested than allowed."""
    if lines > limits.log_lines:
        raise InvalidError(f"{lines} lines are too many at once", fix=f"ask for {limits.log_lines} at most")


async def log_text(query: LogQuery, deps: ServerDeps, limits: ApiLimits) -> AsyncGenerator[bytes, None]:
    """Return the merged log as a stream of text.

    Reads existing lines before it returns. Raises NotFoundError when the service or its log does not exist, and
    UnreachableError when none of its nodes answers.
    """
    name = query.deployment
    if query.follow and query.until is not None:
        raise InvalidError("a log that ends at a given time cannot be followed", fix="leave out follow or until_s")
    if query.service:
        deps.deployments.service(query.deployment, query.service)
        name = f"{query.deployment}/{query.service}"
    sources = _log_sources(_allocations(query, deps), query)
    if not sources and query.previous:
        raise NotFoundError(
            f"{name} has no attempt before the current one",
            why="its replicas have not restarted, or the log was removed",
            fix="leave out --previous",
        )
    if query.contains:
        return await _search(sources, query, deps, limits)
    past, unread = await _read_past(sources, query, deps) if query.is_range else ([], sources)
    if not sources and not past and not (query.run and query.follow):
        if not query.service and _has_only_jobs(query.deployment, deps):
            raise NotFoundError(f"no job of {name} has run yet", fix=f"zlayer job ls {name}")
        raise NotFoundError(f"{name} has no replica with a log", fix=f"zlayer status {query.deployment}")
    can_start_later = query.follow and query.replica == 0 and not query.run
    names = {source.name for source in sources} | {source.name for source, _ in past}
    is_named = len(names) > 1 or can_start_later or not query.service
    existing, positions = await _read_existing(unread, past, query, deps)
    return _stream_lines(existing, positions, query, deps, limits, is_named=is_named)


async def _search(
    sources: Sequence[_LogSource], query: LogQuery, deps: ServerDeps, limits: ApiLimits
) -> AsyncGenerator[bytes, None]:
    """Return the matches as a stream. The nodes search up to now, and this server filters the lines that follow."""
    positions: dict[_LogSource, _Position] = {}
    if query.follow:
        _, positions = await _read_existing(sources, (), msgspec.structs.replace(query, lines=0), deps)
    searched_until = time.time() if query.follow else query.until
    wanted = LogRange(
        deployment=query.deployment,
        created_at=deps.deployments.record(query.deployment).created_at,
        service=query.service,
        replica=query.replica,
        since=query.since or 0.0,
        until=searched_until,
        lines=query.lines,
        contains=query.contains,
        only=None if query.is_range else tuple((source.allocation, source.attempt) for source in sources),
    )
    matches = _as_entries(await search_logs(wanted, deps))

    def is_new_match(line: LogLine) -> bool:
        is_match = query.contains.lower() in line.text.lower() or line.text.startswith(NOT_READ)
        return is_match and line.at > (searched_until or 0.0)

    return _stream_lines(matches, positions, query, deps, limits, is_named=True, is_followed=is_new_match)


def _as_entries(lines: Sequence[PastLine]) -> list[Entry]:
    named = {name: _LogSource(AllocationId(""), 0, name) for name in {line.source for line in lines}}
    return [(named[line.source], LogLine(line.at, "stdout", line.text)) for line in lines]


async def _read_past(
    sources: Sequence[_LogSource], query: LogQuery, deps: ServerDeps
) -> tuple[list[Entry], Sequence[_LogSource]]:
    """Return the lines of the query's time range that the nodes keep by service, and the sources that are left to
    read. Only a node can find the last lines before `until`, so it then reads the sources, too."""
    wanted = LogRange(
        deployment=query.deployment,
        created_at=deps.deployments.record(query.deployment).created_at,
        service=query.service,
        replica=query.replica,
        of_runs=query.has_all_runs or (not query.service and _has_only_jobs(query.deployment, deps)),
        since=query.since or 0.0,
        until=query.until,
        lines=query.lines,
        skipped=tuple((source.allocation, source.attempt) for source in sources if query.until is None),
    )
    lines, answered = await read_log_range(wanted, deps)
    return _as_entries(lines), [source for source in sources if query.until is None or source.node not in answered]


def _allocations(query: LogQuery, deps: ServerDeps) -> Sequence[AllocationView]:
    """Return the allocations whose logs are read. In a deployment that has only jobs, these are their newest runs."""
    name = query.deployment
    if query.service or not _has_only_jobs(name, deps):
        return deps.deployments.allocations(name, query.service, str(query.run or ""))
    newest = ((job, deps.jobs.newest(name, job)) for job in deps.deployments.record(name).spec.services)
    return [view for job, run in newest if run for view in deps.deployments.allocations(name, job, str(run))]


def _has_only_jobs(deployment: str, deps: ServerDeps) -> bool:
    return all(map(has_runs, deps.deployments.record(deployment).spec.services.values()))


def _log_sources(views: Sequence[AllocationView], query: LogQuery) -> list[_LogSource]:
    if query.previous:  # only of current replicas: those of another revision are not earlier attempts
        # Stopped replicas first, and those that never ran: in a failed rollout they are newer than the current ones.
        ended_first = sorted(views, key=lambda view: (view.allocation.desired != "stopped", _has_tried(view)))
        newest = {
            (view.allocation.service, view.allocation.replica): view
            for view in ended_first
            if query.allocation in ("", view.allocation.id)
        }
        views = [view for view in newest.values() if _newest_attempt(view) > 1]
    return [
        _LogSource(
            view.allocation.id,
            _attempt(view, query),
            _source_name(view.allocation, query),
            view.allocation.node,
        )
        for view in views
        if query.replica in (0, view.allocation.replica)
        and query.allocation in ("", view.allocation.id)
        and _has_tried(view)
    ]


def _source_name(allocation: Allocation, query: LogQuery) -> str:
    """Return what precedes the lines: `service.replica`, or `service.run` in a deployment that has only jobs."""
    has_only_jobs = allocation.run and (not query.run or (query.is_range and query.has_all_runs))
    return allocation.name.partition(".")[2] if has_only_jobs else f"{allocation.service}.{allocation.replica}"


def _is_started(view: AllocationView) -> bool:
    """Return whether the attempt has a log: that of its process, or of an init step that has failed."""
    if (status := view.status) is None:
        return False
    return status.started_at is not None or (status.exit is not None and status.exit.cause == "init")


def _has_tried(view: AllocationView) -> bool:
    return _is_started(view) or view.allocation.attempt > 1


def _newest_attempt(view: AllocationView) -> int:
    return view.status.attempt if view.status is not None else view.allocation.attempt


def _attempt(view: AllocationView, query: LogQuery) -> int:
    """Return the attempt to read: the newest one that ran, or the one before with `previous`."""
    current = _newest_attempt(view)
    return max(1, current - 1 if query.previous or not _is_started(view) else current)


async def _stream_lines(
    existing: Sequence[Entry],
    positions: dict[_LogSource, _Position],
    query: LogQuery,
    deps: ServerDeps,
    limits: ApiLimits,
    *,
    is_named: bool,
    is_followed: Callable[[LogLine], bool] = lambda _: True,
) -> AsyncGenerator[bytes, None]:
    for at in range(0, len(existing), _LINES_AT_ONCE):
        yield b"".join(_format_entry(entry, query, is_named=is_named) for entry in existing[at : at + _LINES_AT_ONCE])
    if query.follow:
        async with contextlib.aclosing(_stream_new_entries(positions, query, deps, limits)) as batches:
            async for batch in batches:
                yield b"".join(
                    _format_entry(entry, query, is_named=is_named) for entry in batch if is_followed(entry[1])
                )


_LINES_AT_ONCE = 256  # maximum number of lines in one chunk of the response
_OVERLAP_LINES = 10_000  # read again when following starts; more than the lines of one write, which share a time
_RETRY_S = 2.0  # pause before a node that did not answer is called again


async def _read_existing(
    sources: Sequence[_LogSource], past: Sequence[Entry], query: LogQuery, deps: ServerDeps
) -> tuple[list[Entry], dict[_LogSource, _Position]]:
    """Return the existing lines, merged by time with `past`, and how far each log was read.

    If a node does not answer, a line says so. Raises UnreachableError if none answers.
    """
    entries = [(entry[1].at, index, entry) for index, entry in enumerate(past)]
    positions: dict[_LogSource, _Position] = {}
    missing: list[Entry] = []
    answers = await asyncio.gather(
        *(_read_last_lines(source, query, deps) for source in sources), return_exceptions=True
    )
    has_no_answer = not past and all(isinstance(answer, UnreachableError) for answer in answers)
    for source, lines in zip(sources, answers, strict=True):
        if isinstance(lines, UnreachableError) and not has_no_answer:
            missing.append(_missing_log_entry(source, lines))
            positions[source] = _Position(missing[-1][1].at, 1, is_unread=True)
            continue
        if isinstance(lines, BaseException):
            raise lines
        if query.follow and lines and lines[-1].partial:
            lines.pop()  # drop an incomplete last line: following the log returns it completely
        entries += [(line.at, index, (source, line)) for index, line in enumerate(lines, len(entries))]
        last = lines[-1].at if lines else None
        positions[source] = _Position(last, sum(line.at == last for line in lines))
    return [entry for _, _, entry in heapq.nlargest(query.lines, entries)[::-1]] + missing, positions


async def _read_last_lines(source: _LogSource, query: LogQuery, deps: ServerDeps) -> list[LogLine]:
    count = max(1, query.lines)
    lines = [line async for line in _open_log(source, deps, lines=count, since=query.since)]
    if query.until is not None:
        return [line for line in lines if line.at <= query.until]
    if query.follow and count == len(lines) < _OVERLAP_LINES and lines[0].at == lines[-1 - _has_open_end(lines)].at:
        # Following starts after the last complete line, and needs the number of all lines with its time.
        return [line async for line in _open_log(source, deps, lines=_OVERLAP_LINES, since=query.since)]
    return lines


def _has_open_end(lines: Sequence[LogLine]) -> bool:
    return len(lines) > 1 and lines[-1].partial


def _missing_log_entry(source: _LogSource, error: UnreachableError) -> Entry:
    """Return a line that says why a log is missing."""
    return source, LogLine(time.time(), "stderr", f"(not read: {': '.join(filter(None, (error.what, error.why)))})")


async def _stream_new_entries(
    positions: dict[_LogSource, _Position], query: LogQuery, deps: ServerDeps, limits: ApiLimits
) -> AsyncGenerator[list[Entry], None]:
    """Yield new lines of current and future replicas until there are none left."""
    queue: asyncio.Queue[Entry | None] = asyncio.Queue(limits.log_queue_lines)

    def wake_reader(_: object) -> None:
        if queue.empty():
            queue.put_nowait(None)

    # A plain task, because a generator must not yield inside a TaskGroup.
    following = asyncio.create_task(_follow_all(positions, query, deps, queue), name="logs of a service")
    following.add_done_callback(wake_reader)
    try:
        while not (following.done() and queue.empty()):
            batch = [await queue.get()]
            while not queue.empty() and len(batch) < _LINES_AT_ONCE:
                batch.append(queue.get_nowait())
            yield [entry for entry in batch if entry is not None]
        await following
    finally:
        await cancel_and_wait(following)


async def _follow_all(
    positions: dict[_LogSource, _Position], query: LogQuery, deps: ServerDeps, queue: asyncio.Queue[Entry | None]
) -> None:
    """Put new lines of all replicas into `queue`."""
    followed = set(positions)
    changed = deps.deployments.changed()
    async with asyncio.TaskGroup() as group:
        for source, position in positions.items():
            group.create_task(_follow_one(source, position, query, deps, queue))
        while True:
            try:
                views = _allocations(query, deps)
            except NotFoundError:
                break  # the group waits for replicas that are still stopping
            except StoreUnavailableError:
                log.info("logs wait for the store", extra={"deployment": query.deployment})
                views = ()
            for source in _log_sources(views, query):
                if source not in followed:
                    followed.add(source)
                    group.create_task(_follow_one(source, _Position(), query, deps, queue))
            if query.run and deps.jobs.is_over(query.deployment, query.service, query.run):
                break
            await changed.wait()


async def _follow_one(
    source: _LogSource, position: _Position, query: LogQuery, deps: ServerDeps, queue: asyncio.Queue[Entry | None]
) -> None:
    """Put new lines of one log into `queue` until the container ends. Retries while the node does not answer."""
    while True:
        already_sent = position.count  # lines at exactly that time that were already sent
        is_repeated = position.at is not None
        lines = _open_log_before(position.at, source, query, deps)
        try:
            async with _closed_at_exit(lines):
                async for line in lines:
                    if is_repeated and position.at is not None and line.at <= position.at:
                        already_sent -= line.at == position.at
                        is_repeated = already_sent > 0
                        continue
                    # All later lines are new, even with an earlier time: the wall clock may have been set back
                    is_repeated = False
                    await queue.put((source, line))
                    position = _Position(line.at, position.count + 1 if line.at == position.at else 1)
            return
        except UnreachableError as exc:
            if not position.is_unread:
                await queue.put(_missing_log_entry(source, exc))
                position = msgspec.structs.replace(position, is_unread=True)
        await deps.node.clock.sleep(_RETRY_S)
        if not _still_exists(source, query, deps):
            return


async def _open_log_before(
    at: float | None, source: _LogSource, query: LogQuery, deps: ServerDeps
) -> AsyncGenerator[LogLine, None]:
    """Follow a log from a line before the time `at`; from its beginning if the last lines do not reach back so far."""
    if at is not None:
        recent = _open_log(source, deps, lines=_OVERLAP_LINES, follow=True, since=query.since)
        async with _closed_at_exit(recent):
            first = await anext(recent, None)
            if first is None:
                return
            if first.at < at:
                yield first
                async for line in recent:
                    yield line
                return
    lines = _open_log(source, deps, lines=None, follow=True, since=query.since)
    async with _closed_at_exit(lines):
        async for line in lines:
            yield line


def _still_exists(source: _LogSource, query: LogQuery, deps: ServerDeps) -> bool:
    """Return whether the allocation still exists."""
    try:
        return any(view.allocation.id == source.allocation for view in _allocations(query, deps))
    except NotFoundError:
        return False
    except StoreUnavailableError:
        return True


def _open_log(
    source: _LogSource, deps: ServerDeps, *, lines: int | None, since: float | None, follow: bool = False
) -> AsyncGenerator[LogLine, None]:
    """Read a replica's log, from this node or over the node link."""
    request = LogRequest(allocation=source.allocation, attempt=source.attempt, lines=lines, follow=follow, since=since)
    return deps.nodes.logs(source.node or deps.nodes.own, request)


@contextlib.asynccontextmanager
async def _closed_at_exit(lines: AsyncIterator[LogLine]) -> AsyncIterator[None]:
    """Close the reader, which otherwise keeps inotify watches open."""
    try:
        yield
    finally:
        if isinstance(lines, AsyncGenerator):
            await lines.aclose()


def _format_entry(entry: Entry, query: LogQuery, *, is_named: bool) -> bytes:
    source, line = entry
    text = line.text if line.partial else line.text + "\n"
    if query.timestamps:
        at = datetime.fromtimestamp(line.at, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        text = f"{at} {text}"
    return (f"{source.name} | {text}" if is_named and source.name else text).encode()
