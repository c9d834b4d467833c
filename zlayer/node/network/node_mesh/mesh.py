"""The encrypted network between the nodes: a WireGuard link, this node's address, and a route to each other node.

The list of nodes is stored, so that a restarted process can repair the mesh before a server sends the list again. A
missing list removes nothing.
"""

import asyncio
import logging
import socket
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor

import msgspec

from zlayer.base.aio import Wakeup, in_thread
from zlayer.base.clock import SteadyClock
from zlayer.base.files import make_folder, write_atomically
from zlayer.base.formats import FileFormat
from zlayer.base.paths import Paths
from zlayer.config import NetworkConfig
from zlayer.errors import FormatTooNewError, ZlayerError
from zlayer.model.cluster import MESH_PORT, MeshPeer, MeshState
from zlayer.model.ids import NodeId
from zlayer.node.network.linux.change_monitor import ChangeMonitor
from zlayer.node.network.node_mesh import mesh_core, path_mtu
from zlayer.node.network.node_mesh.distances_core import Distance, update_distances
from zlayer.node.network.node_mesh.mesh_core import MeshPlan, RepairResult
from zlayer.node.network.wireguard import (
    Daemon,
    Handshakes,
    derive_public_key,
    has_live_session,
    load_private_key,
    plan_device_change,
)

log = logging.getLogger(__name__)

SLOW = "this build of wireguard-go handles one packet at a time: about 0.4 Gbit/s; builds from 2025 on reach 3 Gbit/s"
FASTER = "install a wireguard-go from 2025 or later in /usr/local/bin, or use a kernel with WireGuard"
_FIRST_PAUSE_S = 1.0  # before the next address of a node that does not answer is tried; doubles each time
_ANSWER_GRACE_S = 15.0  # time for newly added nodes to answer before they count as unreachable
_PING_BYTES = 64
MESH = FileFormat(MeshState)


def mesh_public_key(paths: Paths) -> str:
    """Return this node's public key in the mesh; the first call creates the key pair. Raises RecordUnreadableError."""
    return derive_public_key(load_private_key(paths.mesh_key))


class Mesh:
    """The mesh of one node. Create only one per process, and use it from one event loop."""

    def __init__(self, config: NetworkConfig, paths: Paths, port: int = MESH_PORT) -> None:
        """Does no I/O. `config.mesh_link` names the link; the container prefixes are this node's subnets."""
        self._config = config
        self._link = config.mesh_link
        self._port = port
        self._key_path = paths.mesh_key
        self._state_path = paths.mesh_state
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="mesh")
        self._daemon = Daemon(self._link, paths.mesh_log, config.answer_timeout_s)
        self._plan: MeshPlan | None = None  # None: no server has sent the nodes yet
        self._peers: tuple[MeshPeer, ...] = ()  # the nodes that `_plan` was made for
        self._planned_at = 0.0
        self._mtu = 0  # of the link; 0: unknown
        self._path_mtus: dict[str, int] | None = None  # path MTUs below the link's, by public key; None: not measured
        self._distances: Mapping[str, Distance] = {}  # by the IPv4 range of the node's containers
        # Called with the round trip in seconds to each node at another site, by that range, when it has changed
        self.on_far_nodes: Callable[[Mapping[str, float]], None] = lambda _: None
        self._measure_now = Wakeup()
        self._measure_pause_s = 0.0
        self._endpoints_changed = Wakeup()  # other nodes are reached at new endpoints
        self._observed_endpoints: dict[NodeId, str] = {}
        self.unreached: tuple[NodeId, ...] = ()  # other nodes that do not answer
        self._turn = asyncio.Lock()
        self._woken = Wakeup()
        self._pause_s = 0.0
        self._daemon_connection: socket.socket | None = None  # closed by wireguard-go when it exits
        self._is_daemon_lost = False
        self._monitor: ChangeMonitor | None = None
        self._is_warned = False
        self._clock = SteadyClock()
        self._handshakes = Handshakes(self._clock)

    def public_key(self) -> str:
        """Return this node's public key, like `mesh_public_key`."""
        return derive_public_key(load_private_key(self._key_path))

    async def apply(self, peers: Sequence[MeshPeer]) -> tuple[str, ...]:
        """Connect the mesh to these nodes and no others; return what was changed.

        The nodes are stored for the next start. A node with impossible data, such as another node's subnet, is left
        out. Raises NetworkError, MissingToolError; the next `turn` tries again.
        """
        plan = mesh_core.plan_mesh(self._config, peers)
        async with self._turn:
            if plan != self._plan:
                for why in plan.refused:
                    log.warning("a node is left out of the mesh, or an address of it", extra={"why": why})
                await in_thread(self._save_peers, tuple(peers), executor=self._thread)
                self._set_plan(plan, tuple(peers))
                self._pause_s = 0.0
            return await self._repair(plan)

    async def turn(self) -> None:
        """Wait until a repair may be needed, then repair the mesh.

        That is after a change of the link, after wireguard-go exited, when a node does not answer, and periodically.
        Raises like `apply`.
        """
        if self._monitor is None:
            self._monitor = ChangeMonitor(lambda name: name == self._link, self._woken.notify)
        await self._woken.wait(0.0 if self._is_daemon_lost else self._pause_s)
        async with self._turn:
            if self._plan is None:
                state = await in_thread(self._load_peers, executor=self._thread)
                if state is not None:
                    self._set_plan(mesh_core.plan_mesh(self._config, state.peers), state.peers)
            if self._plan is not None:
                await self._repair(self._plan)
            else:
                self._pause_s = self._config.repair_every_s

    async def measure(self) -> None:
        """Wait until the next measurement is due, then measure the path MTU to each node and have the routes set to it.

        The same echoes show which nodes are far away. Raises OSError.
        """
        await self._measure_now.wait(self._measure_pause_s or None)
        addresses, link_mtu = mesh_core.mesh_addresses(self._plan) if self._plan is not None else {}, self._mtu
        if not addresses or not link_mtu:
            self._measure_pause_s = 0.0  # waits until `_measure_now` is set
            return
        ranges = mesh_core.container_ranges(self._plan) if self._plan is not None else {}
        echoes = await in_thread(path_mtu.send_echoes, tuple(addresses.values()), link_mtu, self._config.mesh_echo_s)
        measured = {address: echo.size for address, echo in echoes.items()}
        round_trips_s = {address: echo.round_trip_s for address, echo in echoes.items()}
        self._note_round_trips({ranges[key]: round_trips_s.get(address) for key, address in addresses.items()})
        previous = self._path_mtus or {}
        current = {key: measured.get(address, previous.get(key, link_mtu)) for key, address in addresses.items()}
        sizes = {key: size for key, size in current.items() if size < link_mtu}
        longest = self._config.repair_every_s
        is_whole = len(measured) == len(addresses) and not any(one.is_in_doubt for one in self._distances.values())
        self._measure_pause_s = longest if is_whole else min(max(_FIRST_PAUSE_S, 2 * self._measure_pause_s), longest)
        if sizes != self._path_mtus and (measured or self._path_mtus is not None):
            for key in sizes.keys() ^ previous.keys() | {
                key for key, size in sizes.items() if previous.get(key) != size
            }:
                log.info(
                    "path MTU to a node changed",
                    extra={"address": addresses.get(key), "bytes": sizes.get(key, link_mtu)},
                )
            self._path_mtus = sizes
            self._woken.notify()

    def _note_round_trips(self, round_trips_s: Mapping[str, float | None]) -> None:
        before = {subnet: one.far_s for subnet, one in self._distances.items() if one.far_s}
        self._distances = update_distances(self._distances, round_trips_s)
        far = {subnet: one.far_s for subnet, one in self._distances.items() if one.far_s}
        if far != before:
            shown = ", ".join(f"{subnet} {1000 * far_s:.0f} ms" for subnet, far_s in sorted(far.items())[:10])
            log.info("far nodes changed", extra={"count": len(far), "round_trips": shown})
            self.on_far_nodes(far)

    @property
    def has_link(self) -> bool:
        """Whether the mesh's link exists. It outlives this process, but not a reboot."""
        return any(name == self._link for _, name in socket.if_nameindex())

    async def reaches(self, peers: Sequence[MeshPeer]) -> bool:
        """Return whether all these nodes answer a ping through the mesh. Raises OSError."""
        return all(await self.ping(peers))

    async def ping(self, peers: Sequence[MeshPeer]) -> list[bool]:
        """Return for each usable peer whether it answers a ping through the mesh. Raises OSError."""
        addresses = tuple(mesh_core.mesh_addresses(mesh_core.plan_mesh(self._config, peers)).values())
        answers = await in_thread(path_mtu.measure, addresses, _PING_BYTES, self._config.mesh_echo_s)
        return [address in answers for address in addresses]

    async def wait_for_endpoints(self) -> dict[NodeId, str]:
        """Wait until other nodes may be reached at new endpoints; return the endpoint by node.

        The endpoint is empty for a node that announces it itself.
        """
        await self._endpoints_changed.wait(self._config.repair_every_s if self._observed_endpoints else None)
        return self._observed_endpoints

    def close(self) -> None:
        """Stop watching. The mesh itself keeps working."""
        self._thread.shutdown(wait=True)
        if self._monitor is not None:
            self._monitor.close()
            self._monitor = None
        self._leave_daemon()

    async def _repair(self, plan: MeshPlan) -> tuple[str, ...]:
        try:
            result = await in_thread(self._repair_now, plan, executor=self._thread)
        except (ZlayerError, OSError):
            self._pause_s = 0.0  # the caller pauses after a failure; a broken mesh must not wait for the regular check
            raise
        if result.done:
            log.info("mesh repaired", extra={"done": result.done, "nodes": len(plan.peers)})
        if result.is_slow and not self._is_warned:
            self._is_warned = True
            log.warning("the mesh is slow", extra={"why": SLOW, "fix": FASTER})
        now = self._clock.now()
        self._update_status(result, now)
        is_whole = all(has_live_session(peer, now) for peer in result.device.peers.values()) and not result.done
        longest = self._config.repair_every_s
        self._pause_s = longest if is_whole else min(max(_FIRST_PAUSE_S, 2 * self._pause_s), longest)
        if result.kind == "wireguard-go" and self._daemon_connection is None:
            self._follow_daemon()
        return result.done

    def _set_plan(self, plan: MeshPlan, peers: tuple[MeshPeer, ...]) -> None:
        self._plan, self._peers, self._planned_at = plan, peers, self._clock.now()
        self._measure_pause_s = 0.0
        self._measure_now.notify()

    def _update_status(self, result: RepairResult, now: float) -> None:
        """Update link MTU, unreachable nodes and observed endpoints from the device's state."""
        if result.mtu != self._mtu:
            self._mtu = result.mtu
            self._measure_now.notify()
        self.unreached = (
            mesh_core.unreachable_nodes(self._peers, result.device, now)
            if now > self._planned_at + _ANSWER_GRACE_S
            else ()
        )
        endpoints = mesh_core.observed_endpoints(self._peers, result.device, now)
        if endpoints != self._observed_endpoints:
            self._observed_endpoints = endpoints
            self._endpoints_changed.notify()

    def _repair_now(self, plan: MeshPlan) -> RepairResult:
        from zlayer.node.network.node_mesh.repair import repair

        key = load_private_key(self._key_path)
        make_folder(self._state_path.parent)
        if self._is_daemon_lost and self.has_link:
            # Link and routes exist: restart the packet flow before checking the rest.
            self._daemon.start()
            device = self._daemon.device
            state = self._handshakes.read(device)
            device.apply(plan_device_change(key, self._port, plan.peers, state, self._clock.now()))
        now = self._clock.now()
        result = repair(self._link, plan, self._path_mtus, key, self._port, self._daemon, self._handshakes, now)
        self._is_daemon_lost = False  # only now: an exiting process still accepts connections
        return result

    def _save_peers(self, peers: tuple[MeshPeer, ...]) -> None:
        """Store the nodes. Not synced to disk: a power failure also ends the mesh, and a server sends the nodes
        again.
        """
        addresses = mesh_core.list_addresses(self._config, peers)
        state = MeshState(link=self._link, port=self._port, peers=peers, addresses=addresses)
        make_folder(self._state_path.parent)
        write_atomically(self._state_path, msgspec.json.encode(state), is_durable=False)

    def _load_peers(self) -> MeshState | None:
        try:
            return MESH.decode_file(self._state_path.read_bytes(), self._state_path)
        except FileNotFoundError:
            return None
        except (ValueError, FormatTooNewError) as exc:  # a server sends the nodes again
            log.warning("cannot read the nodes of the mesh", extra={"where": str(self._state_path), "why": str(exc)})
            return None

    def _follow_daemon(self) -> None:
        """Watch for the exit of wireguard-go."""
        try:
            self._daemon_connection = self._daemon.device.connect()
        except OSError:  # it exited after its last answer
            self._lose_daemon()
            return
        self._daemon_connection.setblocking(False)
        asyncio.get_running_loop().add_reader(self._daemon_connection, self._lose_daemon)

    def _lose_daemon(self) -> None:
        self._is_daemon_lost = True
        self._pause_s = 0.0  # the sessions ended with the process, so the pauses start short again
        self._leave_daemon()
        self._woken.notify()

    def _leave_daemon(self) -> None:
        if self._daemon_connection is not None:
            asyncio.get_running_loop().remove_reader(self._daemon_connection)
            self._daemon_connection.close()
            self._daemon_connection = None
