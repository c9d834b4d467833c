"""Asks all nodes for the log lines of a time range: a replaced replica may have run on any of them."""

import asyncio
import contextlib
import time

import msgspec

from zlayer.api.deps import ServerDeps
from zlayer.errors import HostError, NotServedError, UnreachableError
from zlayer.link.work import ReadLogRange, SearchLogs
from zlayer.model.ids import NodeId
from zlayer.model.past_logs import NOT_READ, LogRange, PastLine

ANSWER_S = 15.0


async def read_log_range(wanted: LogRange, deps: ServerDeps) -> tuple[list[PastLine], set[NodeId]]:
    """Return the lines of all nodes that report, unsorted, and the nodes that have answered.

    A line names each node that does not answer. Nodes of earlier releases keep no such logs.
    """
    names = {node.id: node.name for node, stats in deps.deployments.nodes() if stats or node.id == deps.nodes.own}
    lines: list[PastLine] = []
    answered: set[NodeId] = set()

    async def ask(node: NodeId) -> None:
        try:
            async with asyncio.timeout(ANSWER_S):
                answer = await deps.nodes.ask(node, ReadLogRange(wanted=wanted))
            lines.extend(answer)
            answered.add(node)
        except NotServedError:
            pass
        except (UnreachableError, TimeoutError):
            text = f"(not read: earlier logs on {names[node]}, which does not answer)"
            lines.append(PastLine(wanted.until or time.time(), wanted.service or wanted.deployment, text))

    await asyncio.gather(*map(ask, names))
    return lines, answered


async def search_logs(wanted: LogRange, deps: ServerDeps) -> list[PastLine]:
    """Return the last matches of all nodes, the oldest first, and then a line for each part that was not searched."""
    call = SearchLogs(wanted=msgspec.structs.replace(wanted, lines=wanted.lines + 1))

    async def ask(node: NodeId, name: str, *, is_reporting: bool) -> tuple[PastLine, ...]:
        why = "does not answer"
        try:
            if is_reporting or node == deps.nodes.own:
                with contextlib.suppress(UnreachableError, TimeoutError):
                    return await asyncio.wait_for(deps.nodes.ask(node, call), ANSWER_S)
        except NotServedError:
            why = "runs an older zlayer"
        except HostError as exc:
            why = f"cannot read them: {exc.why}"
        return (PastLine(0.0, "", f"{NOT_READ}the logs on {name}, which {why})"),)

    asks = (ask(node.id, node.name, is_reporting=stats is not None) for node, stats in deps.deployments.nodes())
    lines = [line for answer in await asyncio.gather(*asks) for line in answer]
    matches = sorted((line for line in lines if line.source), key=lambda line: line.at)
    notes = [line.text for line in lines if not line.source]
    if len(matches) > wanted.lines > 0:
        notes.append(f"{NOT_READ}matches before the last {wanted.lines}; ask for more lines or an earlier range)")
    ended_at = wanted.until or time.time()
    return [*matches[max(0, len(matches) - wanted.lines) :], *(PastLine(ended_at, "", text) for text in notes)]
