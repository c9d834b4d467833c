"""What servers may do with the replicas and volumes of a node: logs, commands, files, ports, volumes."""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from functools import partial

from litestar.types import ASGIApp

from zlayer.daemon.node import Node
from zlayer.errors import UnreachableError
from zlayer.link import LinkUpstream, LocalNode, LogRequest, Nodes
from zlayer.link.wire_core import ImageName
from zlayer.link.work import ContainerRef, Measure
from zlayer.link.work_runner import WorkRunner
from zlayer.model.allocation import AllocationStatus
from zlayer.model.image import ServerImage
from zlayer.model.why import Listening
from zlayer.node.agent import NodeRoom, NodeUpgrades, NodeVolumes, StateFolder, VolumeCopies
from zlayer.node.runtime import LogLine, read_listening_ports

ANSWER_S = 2.0  # timeout for the answer of another node; `zlayer why` then omits it


def workplace_of(node: Node, api: ASGIApp | None = None, upstream: LinkUpstream | None = None) -> WorkRunner:
    """`api` handles requests that other nodes forward. `upstream`: of a worker; None: the node is a server."""

    async def has_applied_restore() -> bool:
        return not node.paths.restored.exists()

    return WorkRunner(
        node=node.record.id,
        runtime=node.runtime,
        wake_and_wait=node.agent.wake_replica_and_wait,
        count_offline=node.network.count_offline_packets,
        log_path=_states(node).log_path,
        read_log_range=node.agent.logs.read,
        read_history=node.history.read,
        volumes=NodeVolumes(node.paths, node.agent.held, node.agent.find_image_volume, node.guard),
        copies=VolumeCopies(node.paths, node.agent.find_image_volume, node.guard),
        images=node.images,
        image_use=node.agent.image_use,
        builds=node.builds,
        data=node.data,
        upgrades=NodeUpgrades(node.paths, node.runtime, node.guard),
        room=NodeRoom(node.paths, node.config.instance, node.runtime, node.guard, node.agent.count_oom_kills),
        find_uploads=node.agent.find_uploads,
        find_data_files=node.agent.find_data_files,
        running_command=node.agent.running_command,
        api=api,
        is_following=has_applied_restore if upstream is None else upstream.is_following,
    )


def read_logs(node: Node, request: LogRequest) -> AsyncGenerator[LogLine, None]:
    """Yield log lines for `zlayer logs` on a server."""
    path = _states(node).log_path(request.allocation, request.attempt)
    return node.runtime.logs(path, lines=request.lines, follow=request.follow, since=request.since)


async def listening(nodes: Nodes, status: AllocationStatus) -> Listening | None:
    """Return the TCP ports that a replica's programs listen on, whichever node it runs on."""
    if status.node == nodes.own:  # spares the measuring
        return await asyncio.to_thread(read_listening_ports, status.pid)
    try:
        async with asyncio.timeout(ANSWER_S):
            measured = await nodes.ask(status.node, Measure(place=ContainerRef.of(status), pid=status.pid))
    except (UnreachableError, TimeoutError):
        return None
    return measured.listening


def here_of(node: Node, api: ASGIApp, api_addresses: Callable[[], Awaitable[tuple[str, ...]]]) -> LocalNode:
    """Return what the other servers may do with this server's own node."""
    return LocalNode(
        node=node.record.id,
        read_logs=partial(read_logs, node),
        do=workplace_of(node, api).do,
        wake_replica=node.agent.wake_replica,
        share=partial(_share, node),
        api_addresses=api_addresses,
    )


async def _share(node: Node, image: ImageName) -> ServerImage | None:
    """Return an image only if it was sent to this machine: otherwise servers would ask each other in circles."""
    is_ours = await node.images.is_only_on_this_machine(image.reference)
    return await node.mesh.share(image.reference, image.policy) if is_ours else None


def _states(node: Node) -> StateFolder:
    return StateFolder(node.paths.agent / "allocations", node.paths.logs)
