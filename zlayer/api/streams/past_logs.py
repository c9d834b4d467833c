"""Asks all nodes for the log lines of a time range: a replaced replica may have run on any of them."""

import asyncio
import time

from zlayer.api.deps import ServerDeps
from zlayer.errors import NotServedError, UnreachableError
from zlayer.link.work import ReadLogRange
from zlayer.model.ids import NodeId
from zlayer.model.past_logs import LogRange, PastLine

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
