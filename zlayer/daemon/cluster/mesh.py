"""Keeps the mesh as the node's orders require, and shares images with other nodes through it. A node that is alone has
no mesh."""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable

from zlayer.base.aio import Wakeup
from zlayer.base.paths import Paths
from zlayer.config import NetworkConfig
from zlayer.daemon.cluster.peer_addresses import has_host_names, resolve_endpoints
from zlayer.errors import ConfigError
from zlayer.model.cluster import IMAGES_PORT, MeshPeer
from zlayer.model.deployment import PullPolicy
from zlayer.model.ids import NodeId
from zlayer.model.image import ServerImage
from zlayer.model.orders import NodeOrders
from zlayer.node.images import Credential, Images
from zlayer.node.network import Mesh, mesh_address, next_addresses

log = logging.getLogger(__name__)

MAX_IMAGE_PEERS = 8
ARRIVAL_S = 20.0  # longest wait for the other nodes; WireGuard repeats a handshake every 5 s
PING_PAUSE_S = 0.2
RESOLVE_EVERY_S = 60.0  # the host behind a name may get a new address every day


class NodeMesh:
    """Keeps this node's mesh up to date with the orders. Call `follow` and `repair` in separate loops."""

    def __init__(self, mesh: Mesh, images: Images, config: NetworkConfig, paths: Paths, *, is_server: bool) -> None:
        self._is_server = is_server  # servers also share images that users sent to them
        self._mesh = mesh
        self._images = images
        self._config = config
        self._state_file = paths.mesh_state
        self._peers: tuple[MeshPeer, ...] = ()
        self._servers: frozenset[str] = frozenset()  # hosts of the servers
        self._applied: tuple[MeshPeer, ...] = ()
        self._changed = Wakeup()
        self._is_applied = asyncio.Event()
        self._awaited: tuple[MeshPeer, ...] = ()  # the peers that report
        self._has_orders = asyncio.Event()
        # Only files that survive a reboot count. The first server has no enrolment, but a key since it opened its link
        self.is_arriving = (paths.enrolment.exists() or paths.mesh_key.exists()) and not mesh.has_link
        self.close = mesh.close
        self.measure = mesh.measure
        self.wait_for_endpoints = mesh.wait_for_endpoints

    async def public_key(self) -> str:
        """Return the key by which other nodes know this node; created at the first call."""
        return await asyncio.to_thread(self._mesh.public_key)

    def unreached(self) -> tuple[NodeId, ...]:
        """Return the other nodes that do not answer in the mesh."""
        return self._mesh.unreached

    async def reaches_any(self) -> bool:
        """Return whether any other node answers in the mesh now."""
        try:
            return any(await self._mesh.ping(self._peers))
        except OSError:  # the link or its routes are missing
            return False

    def note(self, orders: NodeOrders) -> None:
        """Read the mesh's peers and the servers from new orders."""
        self._awaited = tuple(peer for peer in orders.peers if peer.node not in orders.silent)
        self._has_orders.set()
        servers = frozenset(place.rpartition(":")[0] for place in orders.servers)
        if (orders.peers, servers) != (self._peers, self._servers):
            self._peers, self._servers = orders.peers, servers
            self._changed.notify()

    async def arrive(self, on_arrival: Callable[[], None]) -> None:
        """End `is_arriving` when all nodes that report answer in the mesh, or after a bounded wait. Runs until it is
        cancelled."""
        if self.is_arriving:
            with contextlib.suppress(OSError):  # includes TimeoutError
                await asyncio.wait_for(self._has_orders.wait(), ARRIVAL_S)
                async with asyncio.timeout(ARRIVAL_S):
                    while self._awaited:
                        await self._is_applied.wait()
                        if await self._mesh.reaches(self._awaited):
                            break
                        await asyncio.sleep(PING_PAUSE_S)
            self.is_arriving = False
            on_arrival()
        await asyncio.Event().wait()

    async def follow(self) -> None:
        """Wait for changed peers, then update the mesh. Raises as `Mesh.apply`."""
        await self._changed.wait(RESOLVE_EVERY_S if has_host_names(self._peers) else None)
        peers = await resolve_endpoints(self._peers)
        if self._is_server:
            servers = [
                one for one in self._peers if self._servers & {place.rpartition(":")[0] for place in one.endpoints}
            ]
            found = next_addresses(self._config, servers, len(servers))
            self._images.set_servers([f"{one}:{IMAGES_PORT}" for one in found])
        if peers != self._applied:
            try:
                await self._mesh.apply(peers)
            except BaseException:  # also on cancellation: the update is still needed
                self._changed.notify()
                raise
            self._applied = peers
            self._is_applied.set()
            await self._share_images(peers)

    async def share(
        self, reference: str, policy: PullPolicy, credential: Callable[[], Awaitable[Credential]] | None = None
    ) -> ServerImage | None:
        """As `Images.share`, with the address at which this node serves its images."""
        address = f"{mesh_address(self._config)}:{IMAGES_PORT}"
        return await self._images.find_for_node(reference, policy, address, credential)

    async def _share_images(self, peers: tuple[MeshPeer, ...]) -> None:
        """Use these nodes' images, and let them use this node's. A few of many nodes are enough: an image that none of
        them has comes from its registry."""
        if peers:
            try:
                address = f"{mesh_address(self._config)}:{IMAGES_PORT}"
                await self._images.serve_peers(address, serves_uploads=self._is_server)
            except ConfigError as exc:  # the other nodes can still use each other and the registries
                log.warning("other nodes get no images from this one", extra={"why": str(exc)})
        self._images.set_peers([f"{one}:{IMAGES_PORT}" for one in next_addresses(self._config, peers, MAX_IMAGE_PEERS)])

    async def repair(self) -> None:
        """Repair the mesh if other programs changed it. After a restart this works even before a server has sent
        orders."""
        if not self._is_applied.is_set() and not self._state_file.exists():
            await self._is_applied.wait()
        await self._mesh.turn()
