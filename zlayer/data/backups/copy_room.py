"""Makes a proof or a seed yield to the services of its nodes, in disk and in memory."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Collection, Mapping

from zlayer.base.disk_guard import stopped_by
from zlayer.errors import BackupTargetError, ConflictError, InvalidError, NotServedError, ZlayerError
from zlayer.link import Nodes
from zlayer.link.work import CheckRoom, WatchRoom
from zlayer.model.ids import NodeId

RECONNECT_S = 1.0


@contextlib.asynccontextmanager
async def yielding(
    nodes: Nodes, work: str, deployments: Collection[str], sizes: Mapping[NodeId, int], memory_bytes: int
) -> AsyncIterator[None]:
    """Run the block only while there is room for the temporary `deployments`, which the caller removes. `sizes`: the
    bytes that they will probably write on each node.

    Raises ConflictError without room, also in place of a failure that the lack of it may have caused.
    """
    own = tuple(name.lower() for name in deployments)
    async with contextlib.AsyncExitStack() as stack:
        for node, size_bytes in sizes.items():
            need = CheckRoom(work=work, disk_bytes=size_bytes, memory_bytes=memory_bytes, deployments=own)
            await stack.enter_async_context(_yielding_on(nodes, node, need))
        yield


@contextlib.asynccontextmanager
async def _yielding_on(nodes: Nodes, node: NodeId, need: CheckRoom) -> AsyncIterator[None]:
    try:
        kills = await nodes.ask(node, need)
    except NotServedError:  # the node is older, and checks the disk once in each step
        kills = None
    if kills is None:
        yield
        return
    watch = WatchRoom(work=need.work, deployments=need.deployments)
    async with stopped_by(_watch(nodes, node, watch)):
        try:
            yield
        except (ConflictError, BackupTargetError, InvalidError):
            raise
        except ZlayerError as exc:
            if await nodes.ask(node, CheckRoom(work=need.work, deployments=need.deployments)) <= kills:
                raise
            raise ConflictError(
                f"{need.work} was not done: it needs more memory",
                why=f"the kernel killed a process of the copy for lack of memory, and then {exc.summary}",
                fix="stop a service or a preview for that time, or add memory",
            ) from exc


async def _watch(nodes: Nodes, node: NodeId, call: WatchRoom) -> ZlayerError:
    while True:
        try:
            await nodes.ask(node, call)
        except ConflictError as exc:
            return exc
        except ZlayerError:  # the connection was lost; the work may continue on a new one
            pass
        await asyncio.sleep(RECONNECT_S)
