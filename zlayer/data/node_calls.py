"""Calls to nodes that several operations need, and that take more than sending one message."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import TypeAlias

import msgspec

from zlayer.errors import HostError, NotServedError, UnreachableError, ZlayerError
from zlayer.link import Nodes
from zlayer.link.work import CheckOrders, ContainerRef, MeasureVolumes, PullImage, RunCommand
from zlayer.model.allocation import AllocationStatus
from zlayer.model.databases.recognition import find_place
from zlayer.model.deployment import ImageSpec, Service
from zlayer.model.ids import NodeId
from zlayer.model.image import ImageConfig
from zlayer.model.storage.data import ExchangedVolume, TableRestored
from zlayer.model.storage.database_logins import ADMIN
from zlayer.model.storage.replication_slots import psql_command
from zlayer.model.storage.volumes import VolumeKey, VolumeUse
from zlayer.node.agent import describe_table, save_command
from zlayer.node.images import Credential, Images

ANSWER_S = 5.0  # for the way to the node and back
CHECKPOINT_S = 120.0
CHECKPOINT = psql_command("checkpoint;\n")

Pull: TypeAlias = Callable[[NodeId, ImageSpec], Awaitable[object]]


async def measure_volume(nodes: Nodes, node: NodeId, volume: VolumeKey) -> VolumeUse:
    """Return the disk usage of one volume."""
    return (await nodes.ask(node, MeasureVolumes(volumes=(volume,))))[0]


async def check_orders(nodes: Nodes, asked: Iterable[NodeId]) -> None:
    """Raise ConflictError if one of the nodes waits for `zlayer node confirm`: it starts and stops no replica."""
    for node in set(asked):
        with contextlib.suppress(NotServedError, UnreachableError):  # it is older, or the step that needs it fails
            await nodes.ask(node, CheckOrders())


async def run_command(
    nodes: Nodes, replica: AllocationStatus, argv: Sequence[str], env: Mapping[str, str], timeout_s: float
) -> str:
    """Run a command in a database's container and return its output. Raises HostError when it fails, TimeoutError."""
    call = RunCommand(place=ContainerRef.of(replica), argv=tuple(argv), env=dict(env), timeout_s=timeout_s)
    async with asyncio.timeout(timeout_s + ANSWER_S):
        result = await nodes.ask(replica.node, call)
    if result.code != 0:
        lines = result.stderr.decode(errors="replace").strip().splitlines() or ["no output"]
        errors = [line for line in lines if "error" in line.lower() or "fatal" in line.lower()]
        raise HostError("a command of PostgreSQL failed", why=(errors or lines)[-1][:300])
    return result.stdout.decode(errors="replace")


async def with_columns(nodes: Nodes, replica: AllocationStatus, restored: TableRestored) -> TableRestored:
    """Return a table that was restored into this server, with its names as SQL needs them."""
    output = await run_command(nodes, replica, describe_table(restored.database, restored.table), {}, CHECKPOINT_S)
    name, columns, user, *_ = (*output.removesuffix("\n").split("\0"), "", "")
    return msgspec.structs.replace(restored, sql_name=name, columns=columns, has_owner_role=user == ADMIN)


async def with_present_sizes(nodes: Nodes, spec: Service, exchanges: Iterable[ExchangedVolume]) -> Service:
    """Return the service with at least the present sizes of these volumes. The file may omit that of a volume with a
    disk image, but a kill cannot interrupt an exchange only if both volumes have such an image, or none."""
    sizes: dict[str | None, int] = {}
    for one in exchanges:
        use = await measure_volume(nodes, one.node, one.volume)
        sizes[one.volume[1]] = max(use.size_bytes or 0, sizes.get(one.volume[1], 0))
    volumes = tuple(
        msgspec.structs.replace(volume, size_bytes=max(sizes.get(volume.name, 0), volume.size_bytes or 0) or None)
        for volume in spec.volumes
    )
    return msgspec.structs.replace(spec, volumes=volumes)


async def write_checkpoints(nodes: Nodes, replicas: Iterable[AllocationStatus]) -> None:
    """Let PostgreSQL write its changes to its files before it is stopped: otherwise it is killed after the grace
    period, and recovers when it starts."""
    for replica in replicas:
        with contextlib.suppress(ZlayerError):  # the replica may be stopped, or have no PostgreSQL
            call = RunCommand(place=ContainerRef.of(replica), argv=CHECKPOINT, timeout_s=CHECKPOINT_S)
            await nodes.ask(replica.node, call)


async def save_memory(nodes: Nodes, replicas: Iterable[tuple[AllocationStatus, Service]]) -> None:
    """Let each Redis among these running replicas write its keys to its volume."""
    for replica, service in replicas:
        method = service.backup.method if service.backup is not None else "auto"
        if "redis" in (method, find_place(service).engine):
            argv = save_command("redis", service.command.words)
            with contextlib.suppress(ZlayerError):  # it is frozen, or has no client. The volume has its last snapshot
                call = RunCommand(place=ContainerRef.of(replica), argv=argv, timeout_s=CHECKPOINT_S)
                await nodes.ask(replica.node, call)


class NodeImages:
    """Brings images to nodes before their replicas need them."""

    def __init__(
        self, nodes: Nodes, images: Images, find_credential: Callable[[str, str], Awaitable[Credential]]
    ) -> None:
        """`images`: those of this server. `find_credential` returns the login of a pull secret for an image."""
        self._nodes = nodes
        self.own = images
        self._find_credential = find_credential

    async def pull(self, node: NodeId, image: ImageSpec) -> ImageConfig | None:
        """Let the node pull an image. Return its configuration; None: the node is older."""
        return await self._nodes.ask(node, PullImage(image=image, credential=await self.credential_of(image)))

    async def pull_config(self, node: NodeId, image: ImageSpec) -> ImageConfig:
        """Like `pull`. Raises NotServedError if the node is older."""
        config = await self.pull(node, image)
        if config is None:
            raise NotServedError("the node cannot do this yet", why="its zlayer is older", fix="zlayer upgrade")
        return config

    async def read_config(self, node: NodeId, image: ImageSpec) -> ImageConfig:
        """Return an image's configuration. The node pulls the image only if this server cannot read that."""
        return await self.find_config(image) or await self.pull_config(node, image)

    async def find_config(self, image: ImageSpec) -> ImageConfig | None:
        """Return an image's configuration, if this server can read it without a pull."""
        with contextlib.suppress(ZlayerError, OSError):  # for example, it was sent to another server
            if image.digest:
                return await self.own.read_config(image.name, image.digest, await self.credential_of(image))
        return None

    async def credential_of(self, image: ImageSpec) -> Credential | None:
        """Return the login of the image's pull secret, if it has one. Raises ZlayerError."""
        return await self._find_credential(image.pull_secret, image.name) if image.pull_secret else None
