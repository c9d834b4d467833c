"""The server side of the node link, with a real store and real certificates, and nodes that connect to it."""

import asyncio
import contextlib
import random
import time
from collections.abc import AsyncIterator, Callable, Collection
from pathlib import Path

import msgspec

from zlayer.base.clock import SteadyClock
from zlayer.config import Config, LinkLimits
from zlayer.control.dispatch import StoreUpstream
from zlayer.link import Credentials, FollowedState, LinkServer, LinkUpstream
from zlayer.model.allocation import Allocation
from zlayer.model.cluster import ClusterIdentity
from zlayer.model.deployment import Deployment, PullPolicy, Service
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.image import ServerImage
from zlayer.model.node import NodeRecord
from zlayer.model.orders import NodeOrders
from zlayer.model.records import DeploymentRecord, RevisionRecord
from zlayer.model.security.sealed import Sealed
from zlayer.model.workload import fingerprint
from zlayer.security.keys import Authority, Keyring, create_authority, new_key, request_certificate
from zlayer.store import CLUSTER, SqliteStore, Tables, WatchCache, revision_key

LIMITS = LinkLimits(
    connect_s=1.0, call_s=2.0, redial_first_s=0.02, redial_cap_s=0.2, ping_every_s=1.0, ping_timeout_s=1.0
)
CLOCK = SteadyClock()
SERVER = NodeId("server")


class Member:
    """The key and certificate that a node receives when it joins."""

    def __init__(self, hub: "Hub", name: str, number: int) -> None:
        self.record = NodeRecord(
            id=NodeId(name), name=name, version="1", cpu_millicores=1, memory_bytes=1, role="worker", slice=number
        )
        self.ring = Keyring(keys=(new_key(0.0),))
        self.credentials = hub.credentials(self.record.id)


class Hub:
    """One server. `open` starts its link."""

    def __init__(self, store: SqliteStore, cluster: str, beside: "Hub | None" = None) -> None:
        """`beside`: an existing server of the same cluster."""
        self.store, self.tables = store, Tables(store)
        self.node = SERVER if beside is None else NodeId(f"{SERVER}-2")
        config = Config()
        self.cache = WatchCache(store, self.tables.watched, CLOCK, config.store, config.loop)
        self.upstream = StoreUpstream(store, self.tables, self.cache, config)
        self.cluster = cluster
        self.authority = beside.authority if beside else Authority(*create_authority("test", time.time()))
        self.ring = Keyring(keys=(new_key(0.0),))
        self.members: dict[NodeId, Member] = {}
        self.missing: list[str] = []
        self.images: list[tuple[str, str]] = []  # images that nodes requested, with their pull secrets
        self.port = 0
        self.earlier: list[str] = []
        self.bridges = ""
        self.shown = self.credentials(self.node, is_server=True)
        self.link = LinkServer(self.upstream, self, lambda: self.shown, LIMITS, CLOCK)

    def credentials(self, node: NodeId, *, is_server: bool = False) -> Credentials:
        request, key = request_certificate(node)
        about = {"cluster": self.cluster, "node": node, "is_server": is_server, "now": time.time(), "life_s": 60.0}
        chain = self.authority.issue_node(request, **about)  # type: ignore[arg-type]
        return Credentials(authority=self.authority.trusted_pem.encode(), chain=chain.encode(), key=key.encode())

    def follow_authority(self) -> None:
        """Replace the CA that signs certificates."""
        pem, key = create_authority("test", time.time())
        self.earlier.insert(0, self.authority.certificate_pem)
        self.bridges = self.authority.sign_successor(pem, now=time.time()) + self.bridges
        self.authority = Authority(pem, key, self.earlier, self.bridges)
        self.shown = self.credentials(SERVER, is_server=True)

    async def open(self) -> None:
        self.port = await self.link.open(f"127.0.0.1:{self.port}")

    async def join(self, name: str) -> Member:
        """Add a node to the store, as the enrolment does."""
        member = self.members[NodeId(name)] = Member(self, name, len(self.members) + 2)
        await self.tables.nodes.put(member.record.id, member.record)
        await self.known()
        return member

    async def known(self) -> None:
        await self.cache.reached(await self.store.revision())

    async def deploy(self, service: Service, node: str, name: str = "shop") -> None:
        """Write a deployment with one replica on that node."""
        spec = Deployment(name=name, services={service.name: service})
        allocation = Allocation(
            id=AllocationId(f"{name}-{service.name}"),
            deployment=name,
            service=service.name,
            replica=1,
            revision=1,
            workload=fingerprint(service),
            node=NodeId(node),
        )
        tables = self.tables
        writes = [
            tables.revisions.op_put(revision_key(name, 1), RevisionRecord(spec=spec, revision=1, created_at=0.0)),
            tables.deployments.op_put(name, DeploymentRecord(spec=spec, revision=1, created_at=0.0, updated_at=0.0)),
            tables.allocations.op_put(allocation.id, allocation),
        ]
        await self.store.txn((), writes)
        await self.known()

    # -- Members -------------------------------------------------------------------------------------------------------

    def find(self, node: NodeId) -> NodeRecord | None:
        found = self.cache.snapshot(self.tables.nodes).get((node,))
        return found.value if found is not None else None

    async def rewrap(self, node: NodeId) -> Callable[[Sealed, str], Sealed]:
        key = self.members[node].ring.current
        return lambda sealed, place: self.ring.rewrap(sealed, place, key)

    async def certify(self, node: NodeId, request_pem: str) -> str:
        return self.authority.issue_node(
            request_pem, cluster=self.cluster, node=node, is_server=False, now=time.time(), life_s=60.0
        )

    async def given_image(self, reference: str, policy: PullPolicy, secret: str) -> ServerImage | None:
        del policy
        self.images.append((reference, secret))
        return None

    def wake_replica(self, allocation: AllocationId) -> None:
        self.missing.append(allocation)

    def note_missing(self, host: str) -> None:
        self.missing.append(host)


class Follower:
    """A node that follows its orders."""

    def __init__(
        self, hub: Hub, member: Member, followed: FollowedState | None = None, others: Collection[Hub] = ()
    ) -> None:
        """`others`: more servers that the node knows."""
        self.record = member.record
        self.saved: list[FollowedState] = []
        followed = followed or FollowedState(cluster=hub.cluster, epoch=1)
        self.upstream = LinkUpstream(
            followed,
            tuple(f"127.0.0.1:{one.port}" for one in (hub, *others)),
            lambda: member.credentials,
            self.saved.append,
            CLOCK,
            LIMITS,
            random.Random(1),
        )
        self.seen: list[NodeOrders] = []

    async def follow(self) -> None:
        await self.upstream.register(self.record)
        async for orders in self.upstream.orders(self.record.id):
            self.seen.append(orders)

    @property
    def newest(self) -> NodeOrders | None:
        return self.seen[-1] if self.seen else None

    def has(self, allocation: str) -> bool:
        return self.newest is not None and allocation in [one.allocation.id for one in self.newest.assignments]


@contextlib.asynccontextmanager
async def serving(path: Path, cluster: str = "c1", epoch: int = 1) -> AsyncIterator[Hub]:
    """Run a server with an open link."""
    async with SqliteStore(path, CLOCK, Config().store) as store, asyncio.TaskGroup() as group:
        hub = Hub(store, cluster)
        await hub.tables.identity.put(CLUSTER, ClusterIdentity(id=cluster, epoch=epoch))
        reading = group.create_task(hub.cache.run())
        await hub.known()
        await hub.open()
        try:
            yield hub
        finally:
            await hub.link.close()
            reading.cancel()


@contextlib.asynccontextmanager
async def following(
    hub: Hub, member: Member, followed: FollowedState | None = None, others: Collection[Hub] = ()
) -> AsyncIterator[Follower]:
    """Run a node that is connected to `hub`, or to one of `others`."""
    follower = Follower(hub, member, followed, others)
    task = asyncio.create_task(follower.follow())
    try:
        yield follower
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        await follower.upstream.close()


def replaced(record: NodeRecord, **changes: object) -> NodeRecord:
    return msgspec.structs.replace(record, **changes)
