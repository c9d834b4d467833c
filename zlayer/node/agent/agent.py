"""Runs what the servers assign to this node: receives orders, runs one task per allocation, reports status and stats.

An allocation that is missing from the orders is stopped. While no orders arrive, all replicas keep running: unknown is
not empty.
"""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from functools import partial
from pathlib import Path

import msgspec

from zlayer.base.aio import Wakeup, supervise
from zlayer.base.clock import Clock, round_to_second
from zlayer.base.paths import Paths
from zlayer.base.spare_space import SpareSpace
from zlayer.config import Config, NodePolicy
from zlayer.errors import HostError, SealError, ZlayerError
from zlayer.model.allocation import Allocation, AllocationStatus, Assignment, Phase
from zlayer.model.deployment import Service
from zlayer.model.edge.cache import AskedPurge
from zlayer.model.edge.routing import RoutingApplied
from zlayer.model.editions import KNOWN
from zlayer.model.fencing_core import has_fence, has_streaming_standby
from zlayer.model.ids import AllocationId, ContainerId, NodeId, container_id
from zlayer.model.image import NeededImage, services_by_image
from zlayer.model.machine_grants import with_grants
from zlayer.model.network import Attachment
from zlayer.model.node import NodeRecord
from zlayer.model.orders import NodeOrders, Upstream
from zlayer.model.security.certificates import NodeCertificates, SealedCertificates
from zlayer.model.security.registry_secrets import SealedCredential
from zlayer.model.security.secrets import SealedSecret
from zlayer.model.storage.continuous import LAST_UPLOAD_S
from zlayer.model.storage.data_files import DataFiles
from zlayer.model.storage.volumes import IMAGE_VOLUMES, VolumeKey
from zlayer.node.agent.container.secret_values import secret_values
from zlayer.node.agent.container.service_secrets import ServiceSecrets
from zlayer.node.agent.continuous.replica_uploads import ReplicaUploads
from zlayer.node.agent.data_plane import Proxy
from zlayer.node.agent.disk_probe import DiskProbe
from zlayer.node.agent.disk_survey import DiskSurvey
from zlayer.node.agent.events import NodeEvents
from zlayer.node.agent.fence import Fence
from zlayer.node.agent.health.first_request import recall_answers
from zlayer.node.agent.image_collector import ImageCollector
from zlayer.node.agent.machine_meter import MachineMeter, list_memory_groups
from zlayer.node.agent.network.dns import NodeDns
from zlayer.node.agent.network.endpoint_logins import EndpointLogins
from zlayer.node.agent.network.isolation import Isolation
from zlayer.node.agent.network.node_routing import NodeRouting
from zlayer.node.agent.network.repair import NetworkRepair
from zlayer.node.agent.network.sign_in_gate import SignInGate
from zlayer.node.agent.node_fence import NodeFence, Running
from zlayer.node.agent.orphans import Orphans
from zlayer.node.agent.replica.init_steps import step_container
from zlayer.node.agent.replica.isolated_container import isolated_container, without_lost_container
from zlayer.node.agent.replica.replica import Replica
from zlayer.node.agent.replica.replica_record import reason_of
from zlayer.node.agent.replica.service_logs import ServiceLogs
from zlayer.node.agent.replica.state import ReplicaState, StateFolder
from zlayer.node.agent.reports import StatsReporter, StatusReporter
from zlayer.node.agent.services import NodeServices
from zlayer.node.agent.volumes.node_volumes import volume_folder
from zlayer.node.images import Credential, Images, ImageUse
from zlayer.node.network import NodeNetwork
from zlayer.node.runtime import Runtime, Usage

log = logging.getLogger(__name__)

IN_USE: frozenset[Phase] = frozenset({"creating", "running", "stopping"})  # phases in which a replica has its devices

WAKE_CHECK_S = 1.0
VOTERS_CHECK_S = 1.0
ASK_S = 15.0  # limit for asking a database about its standby


def _unseal_nothing(sealed: SealedCertificates) -> NodeCertificates:
    """Return the certificates of a node without TLS: only the CAs and the ACME challenges, which are not sealed."""
    return NodeCertificates(authorities=sealed.authorities, http_challenges=sealed.http_challenges)


def _unseal_no_credential(sealed: SealedCredential) -> Credential:
    raise SealError(f"pull secret {sealed.name} cannot be opened", why="this node was given no sealing keys")


def _unseal_no_secret(sealed: SealedSecret) -> bytes:
    raise SealError(f"secret {sealed.name} cannot be opened", why="this node was given no sealing keys")


class Agent:
    """One node's agent. `run` returns only by cancellation; containers outlive it."""

    def __init__(
        self,
        *,
        node: NodeRecord,
        upstream: Upstream,
        runtime: Runtime,
        images: Images,
        network: NodeNetwork,
        proxy: Proxy,
        clock: Clock,
        config: Config,
        paths: Paths,
        workload_env: Callable[[], Mapping[str, str]],
        events: NodeEvents,
        unseal: Callable[[SealedCertificates], NodeCertificates] = _unseal_nothing,
        unseal_credential: Callable[[SealedCredential], Credential] = _unseal_no_credential,
        unseal_secret: Callable[[SealedSecret], bytes] = _unseal_no_secret,
        note_orders: Callable[[NodeOrders], None] = lambda _: None,
        unreached_nodes: Callable[[], tuple[NodeId, ...]] = tuple,
    ) -> None:
        """`note_orders` is called with all orders, for the parts of them that do not concern replicas.
        `unreached_nodes` returns the nodes that do not answer this node in the mesh."""
        self._node = node
        self._upstream = upstream
        self._proxy = proxy
        self._clock = clock
        self._config = config
        open_fence = partial(Fence, limits=config.nodes, on_change=self._recheck_replicas)
        self._fence = NodeFence(node, paths.run, config.nodes, open_fence, self._list_running)
        # Whether the store has a majority without this server; None: this node has no member of etcd
        self.can_be_outvoted: Callable[[], bool] | None = None
        self._singleton_changed = Wakeup()
        self._replicas: dict[AllocationId, Replica] = {}
        self._strays: dict[AllocationId, str] = {}  # deployments of replicas that still ran when the orders lacked them
        self.machine = MachineMeter(paths.data, clock, groups=list_memory_groups(config.instance))
        self._stats = StatsReporter(
            node,
            upstream,
            runtime,
            proxy,
            clock,
            self._note_usage,
            self._fence.servers,
            config.nodes.lease_s,
            unreached_nodes,
            paths.data,
            self.machine,
        )
        self.disk = self._stats.disk = DiskProbe((paths.data, paths.volumes), clock, self._stats.send_now)
        self.isolation = Isolation(
            self._replicas, clock, self._fence.servers, self._stats, is_server=node.role == "server"
        )
        self._dns = NodeDns(config.network, network, proxy, clock, events)
        on_applied = self._stats.note_routing
        logins = EndpointLogins(upstream, unseal_secret)
        self._routing = NodeRouting(
            node.id,
            self._replicas,
            network,
            proxy,
            self._dns,
            clock,
            unseal,
            on_applied,
            config.advertise,
            logins,
            SignInGate(paths.run / "sign-in.msgpack", paths.sign_ins),
            config.policy,
        )
        self._routing.is_rehearsal = config.is_rehearsal
        self._routing.can_serve = self._can_serve
        self._stats.read_metadata_refused = lambda: self._routing.metadata_attempts.services
        self._stats.has_direct = self._routing.connections.has_open
        self._repair = NetworkRepair(network, self._replicas, events, clock, config.network)
        self._edition = KNOWN.newest  # until the first orders
        self._services = NodeServices(
            node=node.id,
            node_name=node.name,
            config=config,
            paths=paths,
            clock=clock,
            runtime=runtime,
            images=images,
            network=network,
            states=StateFolder(paths.agent / "allocations", paths.logs, SpareSpace(paths.data)),
            events=events,
            workload_env=workload_env,
            secrets=ServiceSecrets(upstream, unseal_secret, unseal_credential, paths.run),
            dns=self._dns,
            routing=self._routing,
            replicas=self,
            edition=lambda: self._edition,
        )
        self.logs = ServiceLogs(
            self._services.states, lambda: (replica.state for replica in self._replicas.values()), clock
        )
        # False until the state files are read: only then is it known which images replicas need
        self._is_adopted = False
        self._needed_images: tuple[NeededImage, ...] | None = None  # None until the first orders
        self._orphans = Orphans(runtime, network, self._owns)
        self._is_shutting_down = False
        self._has_orders = asyncio.Event()
        self._note_orders = note_orders
        self._declared_services: frozenset[tuple[str, str]] = frozenset()  # (deployment, service) of the whole cluster
        self._cleaned_for: frozenset[tuple[str, str]] | None = None
        self._services_changed = Wakeup()
        self._statuses = StatusReporter(upstream, clock, config.loop)
        self.image_collector = ImageCollector(images, self.image_use, events, clock, config.images)
        self._survey = DiskSurvey(
            paths, self._services.states, lambda: [one.state for one in self._replicas.values()], self.machine, clock
        )

    async def run(self) -> None:
        """Adopt the containers that run, then follow the orders."""
        try:
            # Frees addresses after a reboot, and removes links of containers that no longer exist
            await self._repair.run_once()
        except ZlayerError as exc:
            log.warning("network not repaired at the start", extra={"why": str(exc)})
        await self._adopt()
        await self._dns.refresh(())  # before the first routing is applied: running containers keep sending DNS queries
        loop = self._config.loop
        async with asyncio.TaskGroup() as group:
            self._group = group
            for allocation, replica in self._replicas.items():
                self._start_task(allocation, replica)
            for name, turn in self._loops():
                group.create_task(supervise(name, turn, self._clock, loop), name=name)

    async def wait_until_reported(self) -> None:
        """Return when the servers have this process's status of each replica. Raises ZlayerError."""
        await self._has_orders.wait()
        await self._statuses.flush()

    async def shut_down(self) -> None:
        """Stop all replicas at once, each by its stop signal and grace period, without draining: the machine shuts
        down.

        Needs `run` to be running. Afterwards this process starts no container; the desired state is unchanged, so the
        next boot starts all replicas again. Raises TimeoutError when a replica exceeds its grace period by more than
        `stop_margin_s` and the time for its last upload.
        """
        self._is_shutting_down = True
        replicas = tuple(self._replicas.values())
        log.info("stopping every replica: the machine shuts down", extra={"replicas": len(replicas)})
        grace_s = max((replica.state.assignment.service.stop.grace_s for replica in replicas), default=0.0)
        async with asyncio.timeout(LAST_UPLOAD_S + grace_s + self._config.rollout.stop_margin_s):
            await asyncio.gather(*(replica.shut_down() for replica in replicas))

    def _loops(self) -> tuple[tuple[str, Callable[[], Awaitable[None]]], ...]:
        return (
            ("orders", self._follow_orders),
            ("routing", self._routing.turn),
            ("status reports", self._statuses.turn),
            ("stats reports", self._stats.turn),
            ("network repair", self._repair.turn),
            ("orphans", self._orphans.turn),
            ("runtime", self._services.runtime.watch),
            ("events", self._services.events.turn),
            ("logs", self.logs.turn),
            ("sleepers", self._wake_missed_replicas),
            ("images", self.image_collector.turn),
            ("disk", self._survey.turn),
            ("disk probe", self.disk.turn),
            ("isolation", self.isolation.turn),
            *([("fence", self._maintain_fence), ("standby contact", self._ask_standbys)] * has_fence(self._node)),
            *([("voters", self._follow_voters)] * (self.can_be_outvoted is not None)),
            ("names", self._routing.follow_names),
            ("connections", self._routing.connections.turn),
            ("data", self._remove_volumes_of_old_services),
        )

    def read_policy(self) -> NodePolicy:
        """Return the node's policy with the grants of its replicas. Threads may call it."""
        services = (replica.state.assignment.service for replica in tuple(self._replicas.values()))
        return with_grants(self._config.policy, (service for service in services if service.writes_to_host))

    def is_fenced(self, service: Service, allocation: AllocationId | None = None) -> bool:
        """Whether the service must not run here now, because another node may start it soon."""
        return self._fence.is_closed(service, allocation)

    def _can_serve(self) -> bool:
        return not (self._stats.is_arriving() or self.why_avoided)

    @property
    def why_avoided(self) -> str:
        """Why the node itself turns visitors away by `/.zlayer/ready`; empty: it does not. After it has fenced a
        database, its apps may not reach the successor."""
        for assignment in (replica.state.assignment for replica in self._replicas.values()):
            service, allocation = assignment.service, assignment.allocation
            is_database = has_streaming_standby(service) and allocation.desired == "running"
            if is_database and self.is_fenced(service, allocation.id):
                return f"it has stopped {allocation.deployment}/{service.name}, because no server answers"
        return self.isolation.why_useless

    def note_arrival(self) -> None:
        """Tell the servers and load balancers at once that the node reaches the other nodes."""
        self._stats.send_now()
        self._routing.update_policy_soon()

    def note_far_nodes(self, round_trips_s: Mapping[str, float]) -> None:
        """Let the proxy prefer near replicas. `round_trips_s`: as `Routing.far_nodes`."""
        self._routing.set_far_nodes(round_trips_s)

    def awaits_orders(self, service: Service) -> bool:
        """Whether the service must not start before the first orders: its standby may have taken over meanwhile. That
        matters on servers without a fence."""
        return not self._has_orders.is_set() and service.standby is not None

    def awaits_stray(self, allocation: Allocation) -> bool:
        """Whether another replica of the deployment, which the servers do not know, may still use its volumes."""
        return allocation.deployment in self._strays.values()

    def ended_before(self, allocation: Allocation) -> tuple[AllocationId, ...]:
        """Return the stopped allocations of the same replica number on this node, the newest first."""
        replica_number = (allocation.deployment, allocation.service, allocation.replica, "")
        stopped = []
        for replica in self._replicas.values():
            other = replica.state.assignment.allocation
            is_same = (other.deployment, other.service, other.replica, other.run) == replica_number
            if is_same and other.id != allocation.id and replica.has_ended:
                stopped.append((other.created_at, other.id))
        return tuple(id_ for _, id_ in sorted(stopped, reverse=True))

    def find_successor(self, allocation: Allocation) -> Assignment | None:
        """Return the later allocation of the same replica number that is to run on this node."""
        number = (allocation.deployment, allocation.service, allocation.replica, "")
        for replica in self._replicas.values():
            other = replica.state.assignment.allocation
            is_later = other.revision > allocation.revision and other.desired != "stopped"
            if is_later and (other.deployment, other.service, other.replica, other.run) == number:
                return replica.state.assignment
        return None

    def count_oom_kills(self) -> Mapping[str, int]:
        """Return how many exited containers had lost a process for lack of memory, by deployment in lower case."""
        return self._services.oom_counts

    def take_oom_kills(self) -> list[Allocation]:
        """Return an allocation for each time that a container was killed for lack of memory since the last call."""
        kills = list(self._services.oom_kills)
        self._services.oom_kills.clear()
        return kills

    def find_former(self, allocation: Allocation) -> ReplicaState | None:
        """Return the newest replica on this node that has run an earlier revision of the allocation's service."""
        service, earlier = (allocation.deployment, allocation.service, ""), {}
        for replica in self._replicas.values():
            other = replica.state.assignment.allocation
            is_same = (other.deployment, other.service, other.run) == service
            if is_same and other.revision < allocation.revision and replica.state.started_at is not None:
                earlier[other.revision] = replica.state
        return earlier[max(earlier)] if earlier else None

    def other_services(self, allocation: Allocation) -> tuple[Assignment, ...]:
        """Return the allocations of the deployment's other services on this node."""
        assignments = (replica.state.assignment for replica in self._replicas.values() if not replica.has_ended)
        own = (one for one in assignments if one.allocation.deployment == allocation.deployment)
        return tuple(one for one in own if one.allocation.service != allocation.service)

    def running_beside(self, allocation: Allocation) -> tuple[Assignment, ...]:
        """Return the deployment's other allocations that may have a container on this node, also runs."""
        states = (replica.state for replica in self._replicas.values())
        running = (state.assignment for state in states if state.phase in ("creating", "running", "stopping"))
        own = (one for one in running if one.allocation.deployment == allocation.deployment)
        return tuple(one for one in own if one.allocation.id != allocation.id)

    async def find_image_volume(self, volume: VolumeKey) -> Path:
        """Return the folder with a replica's data in volumes that only its image declares. Raises HostError."""
        if not self._is_adopted:
            raise HostError("the agent has just started", fix="try again")
        states, key = self._services.states, (volume[0], volume[1].removeprefix(IMAGE_VOLUMES), int(volume[2]), "")
        allocations = [(replica.state.assignment.allocation, replica.has_ended) for replica in self._replicas.values()]
        users = [
            (own, has_ended)
            for own, has_ended in allocations
            if (own.deployment.lower(), own.service, own.replica, own.run) == key
        ]
        for own, has_ended in users:
            if not has_ended and (folder := states.volumes_of(own.id)).exists():
                return folder
        for own, has_ended in users:
            if has_ended:
                await states.keep_volumes_for_successor(own)
        return volume_folder(self._services.paths, volume)

    def network_of(self, allocation: Allocation, service: str) -> Attachment | None:
        """Return the network of the running replica of `service` with the allocation's number; None: none runs."""
        owners = [
            (replica.state.assignment.allocation.created_at, replica.attachment)
            for replica in self._replicas.values()
            if (own := replica.state.assignment.allocation).deployment == allocation.deployment
            if (own.service, own.replica, own.run) == (service, allocation.replica, "")
            if replica.attachment is not None and replica.state.phase == "running" and not replica.has_ended
        ]
        return max(owners, key=lambda owner: owner[0])[1] if owners else None

    def gpus_in_use(self, allocation: Allocation) -> frozenset[str]:
        """Return the graphics cards of the node's other replicas."""
        states = (replica.state for id_, replica in self._replicas.items() if id_ != allocation.id)
        return frozenset(gpu for state in states if state.phase in IN_USE for gpu in state.gpus)

    def note_detached(self, container: ContainerId) -> None:
        """Restart the replicas that used the container's network."""
        for replica in self._replicas.values():
            if replica.attachment is not None and replica.attachment.id == container != replica.container:
                replica.lose_network()

    def _recheck_replicas(self) -> None:
        """Let every replica check again whether it may run: the fence opened or closed."""
        for replica in self._replicas.values():
            replica.recheck()

    async def _maintain_fence(self) -> None:
        """Update the fence, and name the processes that the fence's watcher kills when this process cannot stop
        them."""
        await self._fence.guard()
        await self._singleton_changed.wait(self._fence.servers.check_interval_s)

    async def _ask_standbys(self) -> None:
        async def run(allocation: AllocationId, argv: tuple[str, ...]) -> str:
            if (replica := self._replicas.get(allocation)) is None:
                return ""
            return (await self._services.runtime.exec(replica.container, argv, timeout_s=ASK_S)).stdout.decode()

        await self._fence.ask_standbys(run)
        await self._clock.sleep(self._fence.ask_interval_s)

    async def _follow_voters(self) -> None:
        """Start or end a server's fencing when the number of voters changes."""
        await self._has_orders.wait()
        if self._needs_fence() != self._fence.is_recorded_as:
            await self._fence.register(self._upstream.register, is_fenced=self._needs_fence())
            self._recheck_replicas()
        await self._clock.sleep(VOTERS_CHECK_S)

    def _needs_fence(self) -> bool:
        return self._node.is_fenced if self.can_be_outvoted is None else self.can_be_outvoted()

    def _list_running(self) -> list[Running]:
        services = ((key, one, one.state.assignment.service) for key, one in self._replicas.items())
        singletons = (Running(key, spec, one.status().pid) for key, one, spec in services if spec.placement.singleton)
        return [replica for replica in singletons if replica.pid]

    # -- adoption --------------------------------------------------------------------------------------------------

    async def _adopt(self) -> None:
        """Match the state files with the containers and networks on this machine; remove those without a state file."""
        services = self._services
        states = services.states.load()
        containers = {state.id: state for state in await services.runtime.list()}
        attachments = {attachment.id: attachment for attachment in await services.network.attachments()}
        owned: set[str] = set()
        for allocation, saved in states.items():
            state = without_lost_container(saved, containers)
            name = container_id(allocation, state.attempt)
            owned |= {name, step_container(state) or name, isolated_container(state) or name}
            replica = Replica(state, services, self._note_status)
            attachment = attachments.get(name)
            if state.assignment.service.network.share:
                attachment = next((one for one in attachments.values() if one.address4 == state.address4), None)
            replica.adopt(containers.get(name), attachment)
            self._replicas[allocation] = replica
        recall_answers(states.values(), services)
        self._fence.adopt()
        self._is_adopted = True
        await self._orphans.remove((containers.keys() | attachments.keys()) - owned)
        log.info("adopted", extra={"allocations": len(states), "containers": len(containers)})

    def _owns(self, container: str) -> bool:
        return any(
            container in (replica.container, step_container(replica.state), isolated_container(replica.state))
            for replica in self._replicas.values()
        )

    # -- orders ----------------------------------------------------------------------------------------------------

    async def _follow_orders(self) -> None:
        await self._fence.register(self._upstream.register, is_fenced=self._needs_fence())
        async for orders in self._upstream.orders(self._node.id):
            self._edition = orders.edition.edition
            self._apply_orders(orders)
            self._fence.note_edition(orders.edition.edition)
            # An older server sends no service names, which does not mean that there are no services
            if orders.names or not orders.services:
                self._declared_services = frozenset((name.deployment.lower(), name.service) for name in orders.names)
                self._services_changed.notify()
            declared = self._declared_services if orders.declared is None else orders.declared
            self.logs.set_deployments({deployment for deployment, _ in declared})

    async def _remove_volumes_of_old_services(self) -> None:
        """Remove the volumes that only images declare once no deployment has their service any more."""
        await self._services_changed.wait()
        if self._declared_services != self._cleaned_for:
            declared = self._declared_services
            await self._services.states.remove_undeclared_volumes(declared)
            self._cleaned_for = declared

    def _apply_orders(self, orders: NodeOrders) -> None:
        self._note_orders(orders)
        self._routing.set_orders(orders)
        self.isolation.orders = orders
        if orders.images != self._needed_images:
            self.image_collector.note_rollout()
        self._needed_images = orders.images
        listed = {assignment.allocation.id: assignment for assignment in orders.assignments}
        self._stats.draining = frozenset(
            key
            for key, assignment in listed.items()
            if (assignment.allocation.draining_since or assignment.allocation.yielding_since) is not None
        )
        self._stats.yielding = {
            key: one.service.stop.drain_s for key, one in listed.items() if one.allocation.yielding_since is not None
        }
        for allocation, assignment in listed.items():
            replica = self._replicas.get(allocation)
            if replica is None and self._is_shutting_down:
                continue
            if replica is None:
                self._start_replica(allocation, assignment)
            else:
                replica.set_assignment(assignment)
                self._drop_stray(allocation)
        for allocation in self._replicas.keys() - listed.keys():
            replica = self._replicas[allocation]
            replica.set_assignment(None)
            if not replica.has_ended:  # a restored state may lack a replica that still runs
                self._strays[allocation] = replica.state.assignment.allocation.deployment
        if not self._has_orders.is_set():
            self._has_orders.set()
            self._recheck_replicas()

    def _start_replica(self, allocation: AllocationId, assignment: Assignment) -> None:
        replica = Replica(ReplicaState(assignment=assignment), self._services, self._note_status)
        self._replicas[allocation] = replica
        self._start_task(allocation, replica)

    def _start_task(self, allocation: AllocationId, replica: Replica) -> None:
        self._group.create_task(self._run_replica(allocation, replica), name=f"replica {allocation}")

    async def _run_replica(self, allocation: AllocationId, replica: Replica) -> None:
        """Run one replica's task. An error (a full disk, a bug) is reported and the task retried; other replicas are
        unaffected."""
        self._note_status(replica.status())

        async def turn() -> None:
            try:
                await replica.run()
            except (ZlayerError, OSError) as exc:
                # The state file may not be writable, so the status report carries the reason
                self._note_status(msgspec.structs.replace(replica.status(), message=str(exc), reason=reason_of(exc)))
                raise
            raise _ForgottenError

        try:
            await supervise(f"replica {allocation}", turn, self._clock, self._config.loop)
        except _ForgottenError:
            self._replicas.pop(allocation, None)
            self._drop_stray(allocation)
            self._routing.update_policy_soon()

    def _drop_stray(self, allocation: AllocationId) -> None:
        if self._strays.pop(allocation, None) is not None:
            self._recheck_replicas()

    def report_replicas(self) -> None:
        """Report the status of each replica again: a restored state lacks the reports since its backup."""
        for replica in self._replicas.values():
            self._note_status(replica.status())

    def _note_status(self, status: AllocationStatus) -> None:
        self._statuses.note(msgspec.structs.replace(status, boot=self._node.boot_id[:8]))
        self._stats.note(status)
        replica = self._replicas.get(status.id)
        if status.pid and replica is not None and replica.state.assignment.service.placement.singleton:
            self._singleton_changed.notify()  # the fence's watcher must know the process before this one can die

    def wake_replica(self, allocation: AllocationId) -> bool:
        """Wake a sleeping replica: a data plane has a request for it. Return False when it is not a replica of this
        node."""
        replica = self._replicas.get(allocation)
        if replica is not None:
            replica.wake()
        return replica is not None

    async def wake_replica_and_wait(self, allocation: AllocationId) -> None:
        """Return when the replica is awake, for a caller that works inside it. Raises TimeoutError."""
        replica = self._replicas.get(allocation)
        if replica is not None:
            await replica.wake_and_wait()

    @contextlib.asynccontextmanager
    async def held(self, allocations: Sequence[AllocationId]) -> AsyncIterator[None]:
        """Pause these replicas of this node inside the `async with`, while their data is copied. Raises
        TimedOutError."""
        async with contextlib.AsyncExitStack() as stack:
            for replica in filter(None, map(self._replicas.get, allocations)):
                await stack.enter_async_context(replica.held())
            yield

    def running_command(self, allocation: AllocationId) -> contextlib.AbstractContextManager[None]:
        """Report inside the `with` that a command runs in a replica of this node."""
        replica = self._replicas.get(allocation)
        return contextlib.nullcontext() if replica is None else replica.running_command()

    async def find_data_files(
        self, allocation: AllocationId, disposable: Collection[str], volumes: Collection[str]
    ) -> DataFiles:
        """Return the data that a replica has outside its volumes. Raises HostError."""
        if (replica := self._replicas.get(allocation)) is None:
            raise HostError("this node does not run the replica now", where=allocation)
        return await replica.files.find_data(disposable, volumes)

    def find_uploads(self, allocation: AllocationId) -> ReplicaUploads | None:
        """Return the continuous backup of a replica of this node."""
        return replica.uploads if (replica := self._replicas.get(allocation)) is not None else None

    def note_held(self) -> None:
        """Report to the servers at once, not with the next stats record, that a request waits for a replica."""
        self._stats.send_now()

    def note_purge(self, purge: AskedPurge) -> None:
        """Ask the servers for a purge that an app has requested."""
        self._stats.note_purge(purge)

    async def _wake_missed_replicas(self) -> None:
        """Poll for requests that wait for a sleeping replica, in case the data plane's event was lost, and for surges
        of requests."""
        while True:
            await self._clock.sleep(round_to_second(WAKE_CHECK_S))
            if self._proxy.held_requests() > 0:
                self.note_held()
            self._stats.report_surges()
            for allocation, replica in self._replicas.items():
                if replica.awaits_request and (first := self._proxy.first_request(allocation)) is not None:
                    replica.note_request(first)
            if any(replica.state.assignment.allocation.asleep_since is not None for replica in self._replicas.values()):
                for allocation, count in self._proxy.open_requests().items():
                    if count > 0:
                        self.wake_replica(allocation)

    def _note_usage(self, allocation: AllocationId, usage: Usage) -> None:
        replica = self._replicas.get(allocation)
        if replica is not None:
            replica.note_usage(usage)

    @property
    def applied(self) -> RoutingApplied | None:
        """The routing that the data plane serves; None before the first one."""
        return self._routing.applied

    @property
    def stats(self) -> StatsReporter:
        """The source of the node's regular reports."""
        return self._stats

    @property
    def routing_problem(self) -> str:
        """Why the newest routing is not applied; empty when it is."""
        return self._routing.problem

    @property
    def containers(self) -> int:
        """How many replicas have a container on this machine, running or not."""
        return sum(replica.has_container for replica in self._replicas.values())

    async def secret_values(self, service: Service) -> frozenset[str]:
        """Return the texts to hide in the output of the service's programs."""
        return await secret_values(service, self._services.workload_env, self._services.secrets.open)

    def image_use(self) -> ImageUse:
        """Return which images the replicas of this node and the cluster's services need. Images that this process has
        just pulled are held separately."""
        replicas_by_digest: dict[str, list[str]] = {}
        for replica in self._replicas.values():
            allocation = replica.state.assignment.allocation
            if replica.state.image_digest and (replica.has_container or allocation.desired != "stopped"):
                for digest in (replica.state.image_digest, *replica.state.former_digests):
                    replicas_by_digest.setdefault(digest, []).append(allocation.name)
        needed = None if self._needed_images is None else services_by_image(self._needed_images)
        return ImageUse(replicas_by_digest, is_known=self._is_adopted, needed=needed)


class _ForgottenError(BaseException):
    """Ends `supervise` for a removed replica. Not an Exception, which `supervise` would retry."""
