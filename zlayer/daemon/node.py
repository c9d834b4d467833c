"""The parts that every node has, with or without a store: network, images, runtime, data plane, agent, traces."""

import asyncio
import logging
import os
from collections.abc import Callable
from pathlib import Path

import msgspec

from zlayer.base.aio import supervise
from zlayer.base.clock import Clock
from zlayer.base.disk_guard import DiskGuard
from zlayer.base.disk_space import limit_log_bytes
from zlayer.base.metrics import REGISTRY
from zlayer.base.paths import Paths
from zlayer.base.settings import Settings
from zlayer.base.spare_space import SpareSpace
from zlayer.config import Config
from zlayer.daemon.cluster.mesh import NodeMesh
from zlayer.daemon.heap import tidy_memory
from zlayer.daemon.hung_replicas import HungReplicas
from zlayer.daemon.log_export import LogExport
from zlayer.daemon.public_host import PublicHost
from zlayer.daemon.request_results import RequestResults
from zlayer.daemon.settings_reload import Effects, SettingsReloader
from zlayer.daemon.shutdown import Shutdown, feed_watchdog
from zlayer.errors import ConfigError, ZlayerError
from zlayer.model.edge.cache import AskedPurge
from zlayer.model.ids import AllocationId
from zlayer.model.node import NodeRecord
from zlayer.model.orders import NodeOrders, Upstream
from zlayer.model.security.certificates import NodeCertificates, SealedCertificates
from zlayer.model.security.registry_secrets import SealedCredential
from zlayer.model.security.secrets import SealedSecret
from zlayer.node.agent import Agent, NodeData, NodeEvents, discard_leftovers, lock_as
from zlayer.node.builds import NodeBuilds
from zlayer.node.dataplane import DataPlane, DataPlaneCollector, Event, WorkerChecks
from zlayer.node.history import HistoryRecorder
from zlayer.node.images import Credential, ImageLookup, Images
from zlayer.node.network import Mesh, NodeNetwork
from zlayer.node.runtime import Runtime, WorkloadEnvFile, create_runtime
from zlayer.observability import SpanExporter, change_logging, has_traces, register_process

log = logging.getLogger(__name__)

LAST_RESPONSES_S = 2.0  # time for clients to finish reading a response when the machine shuts down
CLOSE_S = 10.0
RETRY_LISTEN_S = 5.0
SPARE_EVERY_S = 60.0
ACCESS_LOG_SHARE = 1 / 200  # of the disk, for each of six files


class Unsealing(msgspec.Struct, frozen=True, kw_only=True):
    """How this node decrypts the sealed parts of its orders. All but the first raise SealError."""

    certificates: Callable[[SealedCertificates], NodeCertificates]
    credential: Callable[[SealedCredential], Credential]
    secret: Callable[[SealedSecret], bytes]


class Node(msgspec.Struct, frozen=True, kw_only=True):
    """All parts of a node, before they are started."""

    config: Config
    paths: Paths
    clock: Clock
    record: NodeRecord
    upstream: Upstream
    runtime: Runtime
    images: Images
    network: NodeNetwork
    mesh: NodeMesh
    dataplane: DataPlane
    agent: Agent
    guard: DiskGuard
    builds: NodeBuilds
    data: NodeData
    traces: SpanExporter | None
    log_export: LogExport
    reloading: SettingsReloader
    public_host: PublicHost
    results: RequestResults
    hung: HungReplicas
    history: HistoryRecorder


def build_node(
    config: Config,
    record: NodeRecord,
    clock: Clock,
    upstream: Upstream,
    unsealing: Unsealing,
    note_missing: Callable[[str], object],
    wake_replica: Callable[[AllocationId], object],
    find_on_server: ImageLookup | None = None,
    find_on_other_servers: ImageLookup | None = None,
    reloading: SettingsReloader | None = None,
) -> Node:
    """Create all parts; starts nothing. `note_missing` is called when a client requests a host without a certificate,
    `wake_replica` when a request waits for a replica that sleeps on another node. For the lookups, see Images."""
    paths = Paths.of(config)
    runtime = create_runtime(config, paths, clock)
    plain = config.loopback_registries_plain

    async def make_room(need_bytes: int) -> None:
        await agent.image_collector.make_room(need_bytes)

    lock_as(record.id)
    guard = DiskGuard(paths.data, make_room)
    images = Images(
        paths,
        config.images,
        clock,
        loopback_plain=plain,
        find_on_server=find_on_server,
        find_on_other_servers=find_on_other_servers,
        guard=guard,
    )
    network = NodeNetwork(config.network, config.instance, paths, clock)
    wireguard = Mesh(config.network, paths)
    mesh = NodeMesh(wireguard, images, config.network, paths, is_server=record.role == "server")
    events = NodeEvents(record.name, upstream, clock)
    proxy = config.proxy
    if not proxy.access_log:
        proxy = msgspec.structs.replace(proxy, access_log=str(paths.logs / "access.log"))
    log_bytes = limit_log_bytes(Path(proxy.access_log), proxy.access_log_bytes, ACCESS_LOG_SHARE)
    proxy = msgspec.structs.replace(proxy, access_log_bytes=log_bytes)
    dataplane = DataPlane(paths.dataplane, proxy, clock, events.note_node, config.network.container_prefix4, paths.data)
    reloading = reloading or SettingsReloader(Settings(config=config))

    log_export = LogExport(config.traces, paths, record.name, clock)

    results = RequestResults(dataplane, clock, config.notices)
    hung = HungReplicas(dataplane, clock, config.notices)

    def note_orders(orders: NodeOrders) -> None:
        results.assignments = hung.assignments = orders.assignments
        log_export.assignments = orders.assignments
        history.note_orders(orders)
        mesh.note(orders)
        if orders.settings is not None:
            reloading.follow(config, orders.settings)

    agent = Agent(
        node=record,
        upstream=upstream,
        runtime=runtime,
        images=images,
        network=network,
        proxy=dataplane,
        clock=clock,
        config=config,
        paths=paths,
        workload_env=WorkloadEnvFile(paths.workload_env, config.pass_env, os.environ).read,
        events=events,
        unseal=unsealing.certificates,
        unseal_credential=unsealing.credential,
        unseal_secret=unsealing.secret,
        note_orders=note_orders,
        unreached_nodes=mesh.unreached,
    )
    wireguard.on_far_nodes = agent.note_far_nodes
    agent.isolation.reaches_any_node = mesh.reaches_any
    agent.stats.is_arriving = lambda: mesh.is_arriving
    history = HistoryRecorder(
        paths.history, dataplane, clock, agent.stats.latest_usage, agent.machine.read_average, agent.take_oom_kills
    )
    dataplane.watcher.subscribe(lambda event: _handle_event(event, agent, dataplane, note_missing, wake_replica))
    traces = None
    if has_traces(config.traces):
        traces = SpanExporter(config.traces, trace_resource("zlayer-proxy", config, record), clock)
        dataplane.watcher.subscribe_to_spans(traces.offer)
    return Node(
        config=config,
        paths=paths,
        clock=clock,
        record=record,
        upstream=upstream,
        runtime=runtime,
        images=images,
        network=network,
        mesh=mesh,
        dataplane=dataplane,
        agent=agent,
        guard=guard,
        builds=NodeBuilds(
            paths.builds,
            config.instance,
            record.cpu_millicores,
            record.memory_bytes,
            lambda: agent.containers > 0,
            guard,
            network.refuse_metadata,
        ),
        data=NodeData(
            paths,
            runtime,
            agent.held,
            agent.read_policy,
            guard,
            is_rehearsal=config.is_rehearsal,
            find_image_volume=agent.find_image_volume,
        ),
        traces=traces,
        log_export=log_export,
        reloading=reloading,
        public_host=PublicHost(config),
        results=results,
        hung=hung,
        history=history,
    )


def trace_resource(service: str, config: Config, record: NodeRecord) -> dict[str, str]:
    """Return OpenTelemetry's resource attributes of the sender; the operator's own attributes override them."""
    attributes = {"service.name": service, "service.namespace": config.instance, "host.name": record.name}
    return {**attributes, "service.version": record.version, **dict(config.traces.resource)}


def _handle_event(
    event: Event,
    agent: Agent,
    dataplane: DataPlane,
    note_missing: Callable[[str], object],
    wake_replica: Callable[[AllocationId], object],
) -> None:
    """Handle an event of the data plane: a missing certificate, a request for a sleeping replica, a request that
    waits because no replica runs, or an app's purge of its cache."""
    if event.code == "certificate-missing":
        note_missing(event.text)
    elif event.code == "wake" and event.backend_key:
        allocation = AllocationId(dataplane.watcher.backend_name(event.backend_key))
        if not agent.wake_replica(allocation):
            wake_replica(allocation)
    elif event.code == "wake":
        agent.note_held()
    elif event.code in ("cache-purge", "events-lost"):  # without the endpoint's name, all services are purged
        deployment, service, *_ = (*dataplane.watcher.endpoint_name(event.endpoint_key).split("/"), "")
        agent.note_purge(AskedPurge(deployment, service, event.text if deployment and event.text.isascii() else ""))


async def start_node(node: Node) -> None:
    """Start the parts that the agent needs."""
    if node.traces is not None:
        node.traces.open()
    await node.log_export.open()
    await node.network.prepare()
    SpareSpace(node.paths.data).prepare_start()
    await node.images.open()
    if node.config.images.peer_listen:
        await _serve_peers(node)
    await node.dataplane.start()
    await node.builds.remove_leftovers()
    await discard_leftovers(node.paths)
    register_process(REGISTRY)
    REGISTRY.register(DataPlaneCollector(node.dataplane))


async def _serve_peers(node: Node) -> None:
    """Listen at `peer_listen`. An address that the machine lacks, or a port in use, is only reported. Raises
    ConfigError for a malformed address."""
    try:
        await node.images.serve_peers(node.config.images.peer_listen)
    except ConfigError as exc:
        if not isinstance(exc.__cause__, OSError):
            raise
        why = exc.why
        node.reloading.followers["peer_listen"] = lambda: why
    else:
        node.reloading.followers.pop("peer_listen", None)


async def _retry_serving_peers(node: Node) -> None:
    while "peer_listen" in node.reloading.followers:
        await node.clock.sleep(RETRY_LISTEN_S)
        await _serve_peers(node)


async def _take_spare_space(node: Node) -> None:
    await asyncio.to_thread(SpareSpace(node.paths.data).take)
    await node.clock.sleep(SPARE_EVERY_S)


def run_node(node: Node, group: asyncio.TaskGroup, shutdown: Shutdown) -> None:
    """Start the node's tasks in the caller's group; they return only by cancellation."""
    group.create_task(node.agent.run(), name="agent")
    group.create_task(tidy_memory(node.clock), name="settle")
    group.create_task(shutdown.run(node.agent.shut_down), name="end")
    group.create_task(feed_watchdog(), name="watchdog")
    group.create_task(_retry_serving_peers(node), name="peer listener")
    loops = {
        "keeper": node.dataplane.watch,
        "proxy worker": WorkerChecks(node.dataplane, node.clock).turn,
        "listeners": node.dataplane.retry_bind,
        "ring": node.dataplane.watcher.turn,
        **node.log_export.loops(),
        "history": node.history.turn,
        "results of requests": node.results.turn,
        "hung replicas": node.hung.turn,
        "neighbours": node.mesh.follow,
        "spare space": lambda: _take_spare_space(node),
        "mesh": node.mesh.repair,
        "arrival": lambda: node.mesh.arrive(node.agent.note_arrival),
        "mesh sizes": node.mesh.measure,
    }
    if node.traces is not None:
        loops["traces"] = node.traces.turn
    for name, turn in loops.items():
        group.create_task(supervise(name, turn, node.clock, node.config.loop), name=name)


def setting_effects(node: Node) -> Effects:
    """Return the actions for changed settings that take effect at once; all other settings are read when they are
    needed."""
    config = node.config

    async def update_logging() -> None:
        change_logging(config.log_level, config.log_format)

    async def update_dataplane() -> None:
        await node.dataplane.adapt(config.proxy)

    return {
        "log_level": update_logging,
        "log_format": update_logging,
        "proxy.threads": update_dataplane,
        "proxy.tls_records": update_dataplane,
        "proxy.congestion_control": update_dataplane,
    }


async def close_node(node: Node, shutdown: Shutdown) -> None:
    """Close everything. Containers and the data plane keep running. Only if the machine shuts down, the data plane is
    stopped: otherwise systemd would wait for it as long as a client keeps a connection open."""
    if shutdown.is_machine_shutting_down:
        try:
            await node.dataplane.shutdown(LAST_RESPONSES_S)
        except (ZlayerError, TimeoutError) as exc:
            log.warning("the data plane was not stopped", extra={"why": str(exc)})
    await node.history.close()
    async with asyncio.timeout(CLOSE_S):
        if node.traces is not None:
            await node.traces.close()
        await node.log_export.close()
        node.dataplane.close()
        node.mesh.close()
        node.network.close()
        await node.images.close()
        await node.runtime.close()
