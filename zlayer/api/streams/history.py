"""Asks all nodes for their history of traffic, paths and resource use, and adds up their sums."""

import asyncio
import contextlib
import time
from collections.abc import Callable, Iterator, Sequence

import msgspec

from zlayer.api.deps import ServerDeps
from zlayer.api.visible_problems import select_visible
from zlayer.control.problems.outages_core import find_breaking_revisions, select_outages
from zlayer.errors import HostError, InvalidError, NotFoundError, NotServedError, UnreachableError
from zlayer.link.work import ReadHistory
from zlayer.model.history import HistoryMark, HistoryView
from zlayer.model.node import NodeRecord
from zlayer.model.problems import ProblemList
from zlayer.node.history import HistoryQuery, NodeHistory, add_answers, plan_query

ANSWER_S = 10.0
MAX_MARKS = 200  # runs and backups


async def read_deployment_history(
    name: str,
    service: str,
    since_s: float,
    until_s: float,
    deps: ServerDeps,
    *,
    has_all_usage: bool,
    is_visible: Callable[[str], bool],
) -> HistoryView:
    """Return the history between two ages. `is_visible`: whether the caller may see a deployment. Raises
    NotFoundError, InvalidError."""
    record = deps.deployments.record(name)
    if service:
        deps.deployments.service(name, service)
    query = msgspec.structs.replace(
        _plan(since_s, until_s, has_paths=True),
        deployment=record.spec.key,
        created_at=record.created_at,
        service=service,
        has_all_usage=has_all_usage,
    )
    view, answers = await _ask_nodes(query, deps)
    since, until = view.paths_since, view.paths_until  # includes the range of the other values
    tasks = (mark for mark in _runs_and_backups(name, deps) if mark.at <= until and (mark.until or 0) >= since)
    marks = (*_deploys(name, view, answers, deps), *sorted(tasks, key=lambda mark: mark.at)[-MAX_MARKS:])
    problems = select_visible(deps.problems.list(0.0), is_visible) if deps.problems is not None else ProblemList()
    known = (*problems.solved, *problems.problems)
    past = select_outages(known, record.spec, "", 0.0, until)  # a path's first error may precede the range
    paths = tuple(
        msgspec.structs.replace(path, broken_by=find_breaking_revisions(path, record.spec, past)) for path in view.paths
    )
    outages = select_outages(known, record.spec, service, since, until)
    return msgspec.structs.replace(view, marks=marks, paths=paths, outages=outages)


async def read_cluster_history(node: str, since_s: float, until_s: float, deps: ServerDeps) -> HistoryView:
    """Return the history of all services on one node; empty: on all. Raises NotFoundError, InvalidError."""
    query = _plan(since_s, until_s, has_paths=False)
    query = msgspec.structs.replace(query, has_machine=bool(node), has_all_usage=bool(node))
    view, _ = await _ask_nodes(query, deps, deps.cluster_nodes.find(node).id if node else "")
    return view


def _plan(since_s: float, until_s: float, *, has_paths: bool) -> HistoryQuery:
    if not until_s < since_s:
        raise InvalidError("the range ends before it starts", fix="both are ages: make until_s smaller than since_s")
    now = time.time()
    return plan_query(now - since_s, now - until_s, now, has_paths=has_paths)


async def _ask_nodes(query: HistoryQuery, deps: ServerDeps, only: str = "") -> tuple[HistoryView, list[NodeHistory]]:
    answers: list[tuple[NodeRecord, NodeHistory]] = []
    nodes = [(node, stats) for node, stats in deps.deployments.nodes() if only in ("", node.id)]
    missing = {node.name: "does not answer" for node, _ in nodes}

    async def ask(node: NodeRecord) -> None:
        try:
            async with asyncio.timeout(ANSWER_S):
                answers.append((node, await deps.nodes.ask(node.id, ReadHistory(query=query))))
            del missing[node.name]
        except NotServedError:
            missing[node.name] = "runs an older zlayer"
        except HostError as exc:
            missing[node.name] = f"cannot read its history: {exc.why}"
        except (UnreachableError, TimeoutError):
            pass

    now = time.time()
    await asyncio.gather(*(ask(node) for node, stats in nodes if stats or node.id == deps.nodes.own))
    view = await asyncio.to_thread(add_answers, query, answers, now)
    return msgspec.structs.replace(view, missing=missing), [answer for _, answer in answers]


def _deploys(name: str, view: HistoryView, answers: Sequence[NodeHistory], deps: ServerDeps) -> Iterator[HistoryMark]:
    """Yield the revisions that ran or were made in the range. The rows remember those that the store has dropped."""
    rows = ((at, row.revision, row.note) for answer in answers for at, row in answer.points.items() if row.revision)
    starts = {revision: (float(at), note) for at, revision, note in sorted(rows, reverse=True)}
    ran = {*starts, *(revision for path in view.paths for revision in path.failed_revisions)}
    for stored in deps.deployments.history(name):
        if stored.revision in ran or view.paths_since <= stored.created_at <= view.paths_until:
            starts[stored.revision] = (stored.created_at, stored.note)
    subject = deps.deployments.record(name).spec.name
    for revision, (at, note) in sorted(starts.items()):
        yield HistoryMark(kind="deploy", subject=subject, at=at, number=revision, note=note)


def _runs_and_backups(name: str, deps: ServerDeps) -> Iterator[HistoryMark]:
    observed = deps.deployments.observed(name)
    for service in observed.record.spec.services:
        subject = f"{observed.record.spec.name}/{service}"
        for run in observed.runs.get(service, ()):
            if run.begun_at is not None:
                until = run.ended_at or time.time()
                yield HistoryMark(kind="run", subject=subject, at=run.begun_at, until=until, number=run.run)
        with contextlib.suppress(NotFoundError):
            for backup in deps.data.backups.list(name, service):
                yield HistoryMark(kind="backup", subject=subject, at=backup.at, until=backup.at + backup.took_s)
