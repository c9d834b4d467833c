"""A server's link for nodes: opened once another node may join, so that nodes can follow this server."""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable

import msgspec

from zlayer.base.aio import Wakeup
from zlayer.base.clock import WallClock, round_to_second
from zlayer.config import Config
from zlayer.control.certificates import Certificates
from zlayer.daemon.addresses import advertised, local_addresses, with_port
from zlayer.daemon.cluster.enrolment import EnrolmentService
from zlayer.daemon.cluster.forwarder import Forwarder
from zlayer.daemon.node import Node
from zlayer.errors import SealingKeyMissingError, UnreachableError
from zlayer.link import Credentials, LinkServer, LocalNode, Relay
from zlayer.link.sealing_core import Rewrap
from zlayer.model.cluster import LINK_PORT, MESH_PORT
from zlayer.model.deployment import PullPolicy
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.image import ServerImage
from zlayer.model.node import NodeRecord
from zlayer.model.security.certificate_records import place_of
from zlayer.model.security.sealed import Sealed
from zlayer.node.images import Credential, check_secret, open_credential
from zlayer.security.keys import SealingKey, request_certificate
from zlayer.store import CLUSTER, Tables, WatchCache, node_name, pull_secret

log = logging.getLogger(__name__)

RENEW_S = 86400.0  # interval for renewing the link's certificate, which is valid for weeks
ADDRESSES_S = 5.0  # pause between two checks of this machine's addresses
ALONE_S = 60.0  # pause between address checks while the cluster has only this node


class ClusterMembers:
    """Implements `nodelink.Members` with the store."""

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        certificates: Certificates,
        enrolling: EnrolmentService,
        share: Callable[[str, PullPolicy, Callable[[], Awaitable[Credential]] | None], Awaitable[ServerImage | None]],
        wake_replica: Callable[[AllocationId], object],
    ) -> None:
        self._tables = tables
        self._cache = cache
        self._certificates = certificates
        self._enrolments = enrolling.enrolments
        self._share = share
        self.wake_replica = wake_replica

    @property
    def cluster(self) -> str:
        found = self._cache.find(self._tables.identity, CLUSTER).value
        return found.id if found is not None else ""

    def find(self, node: NodeId) -> NodeRecord | None:
        return self._cache.find(self._tables.nodes, node).value

    async def rewrap(self, node: NodeId) -> Rewrap:
        records, sealer = self._tables.node_keys, self._certificates.sealer
        record = (await records.get(node)).value
        if record is None:
            raise SealingKeyMissingError(
                f"the sealing key of node {node} is missing", fix="zlayer node rm on a server, then join again"
            )
        key = SealingKey(secret=sealer.unseal(record.key, place_of(records.store_key(node), "key")))

        def rewrap(sealed: Sealed, place: str) -> Sealed:
            return sealer.rewrap(sealed, place, key)

        return rewrap

    async def certify(self, node: NodeId, request_pem: str) -> str:
        return await self._enrolments.renew(node, request_pem)

    async def given_image(self, reference: str, policy: PullPolicy, secret: str) -> ServerImage | None:
        async def login() -> Credential:
            found = check_secret(secret, await pull_secret(self._tables, secret), reference)
            return open_credential(found, self._certificates.sealer)

        return await self._share(reference, policy, login if secret else None)

    def note_missing(self, host: str) -> object:
        return self._certificates.note_missing(host)


class NodeDirectory:
    """Implements `nodelink.NodeDirectory`: reads the nodes from the store."""

    def __init__(self, tables: Tables, cache: WatchCache) -> None:
        self._tables = tables
        self._cache = cache

    def name_of(self, node: NodeId) -> str:
        return node_name(self._cache, self._tables, node)

    def server_of(self, node: NodeId) -> NodeId | None:
        node_record, stats = self._find(node), self._cache.find(self._tables.stats, node).value
        if node_record is not None and node_record.role == "server":
            return node
        return stats.server if stats is not None else None

    def link_addresses(self, server: NodeId) -> tuple[str, ...]:
        found = self._find(server)
        return tuple(with_port(host, LINK_PORT) for host in found.mesh_hosts) if found is not None else ()

    def servers(self) -> tuple[NodeId, ...]:
        nodes = self._cache.snapshot(self._tables.nodes).values()
        return tuple(node.value.id for node in nodes if node.value.role == "server")

    def changed(self) -> Wakeup:
        return self._cache.changed(self._tables.stats)

    def _find(self, node: NodeId) -> NodeRecord | None:
        return self._cache.find(self._tables.nodes, node).value


class ClusterLink:
    """The server's link for nodes. `turn` opens the link once another node may join; `close` closes it."""

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        certificates: Certificates,
        enrolling: EnrolmentService,
        node: Node,
    ) -> None:
        self._tables = tables
        self._certificates = certificates
        self._enrolling = enrolling
        self._node = node
        self._clock = WallClock()
        self._changed = cache.changed(tables.tokens, tables.nodes)
        self._signer_changed = cache.changed(tables.authority)
        self._credentials: Credentials | None = None
        self._cache = cache
        members = ClusterMembers(tables, cache, certificates, enrolling, node.mesh.share, self.wake_replica)
        self._host = LinkServer(node.upstream, members, self._shown, node.config.link, node.clock)
        self.relay = Relay(
            node.record.id,
            self._host.reverse_calls,
            NodeDirectory(tables, cache),
            lambda: self._credentials,
            node.config.link,
        )
        self.sleepers = Forwarder(self._wake_by_relay)  # wakes replicas on nodes that follow other servers
        self._is_open = False
        self._addresses: frozenset[str] = frozenset()  # this machine's addresses, as last published

    def serve_others(self, local_node: LocalNode) -> None:
        """Let the other servers use this server's own node from now on."""
        self._host.local_node = local_node

    async def turn(self) -> None:
        """Open the link once other nodes may join, and renew its certificate. Called in a loop. Raises ConflictError
        when the port is in use, SealError."""
        if not self._is_open and not self._enrolling.is_needed():
            await self._changed.wait()
            return
        self._credentials = await self._new_credentials()
        if not self._is_open:
            await self._host.open(f"[::]:{LINK_PORT}")
            self._is_open = True
            await self._announce()
        await self._signer_changed.wait(RENEW_S)

    async def follow_addresses(self) -> None:
        """One turn of a loop: publish this machine's addresses when they have changed, for example after a new DHCP
        lease."""
        await self._clock.sleep(round_to_second(ADDRESSES_S if self._is_open else ALONE_S))
        if self._is_open and await asyncio.to_thread(local_addresses, self._node.config) != self._addresses:
            await self._announce()

    async def introduce(self, tables: Tables) -> None:
        """One turn of a loop: save the addresses from which nodes behind address translation are heard, so that other
        nodes can find them there."""
        heard = await self._node.mesh.wait_for_endpoints()
        known = self._cache.snapshot(self._tables.nodes)
        for node, place in heard.items():
            stored = known.get((node,))
            if stored is not None and stored.value.mesh_heard_at != place:
                record = msgspec.structs.replace(stored.value, mesh_heard_at=place)
                # If the write conflicts, the next turn retries
                if await tables.nodes.put(node, record, if_revision=stored.mod_revision):
                    log.info("node heard", extra={"node": record.name, "at": place or "where it says"})

    def wake_replica(self, allocation: AllocationId) -> None:
        """Wake a sleeping replica, on whichever node it is: a request waits for it."""
        stored = self._cache.snapshot(self._tables.allocations).get((allocation,))
        if stored is None or self._node.agent.wake_replica(allocation) or stored.value.node is None:
            return
        if self._host.reverse_calls.has(stored.value.node):
            self._host.reverse_calls.wake_replica(stored.value.node, allocation)
        else:
            self.sleepers.note(allocation)

    async def _wake_by_relay(self, name: str) -> None:
        """Wake a replica through the server of its node. If that server is unreachable, nothing can be done."""
        allocation = AllocationId(name)
        stored = self._cache.snapshot(self._tables.allocations).get((allocation,))
        if stored is not None and stored.value.node is not None:
            with contextlib.suppress(UnreachableError):
                await self.relay.wake_replica(stored.value.node, allocation)

    async def close(self) -> None:
        """Close the link; nodes keep trying to reconnect."""
        self._is_open = False
        await self.relay.close()
        await self._host.close()

    async def _new_credentials(self) -> Credentials:
        request_pem, key_pem = await asyncio.to_thread(request_certificate, self._node.record.id)
        chain_pem = await self._enrolling.certify(request_pem)
        authority = await self._certificates.authority()
        return Credentials(authority=authority.trusted_pem.encode(), chain=chain_pem.encode(), key=key_pem.encode())

    def _shown(self) -> Credentials:
        assert self._credentials is not None  # noqa: S101  # created before the link opens
        return self._credentials

    async def _announce(self) -> None:
        """Publish where the other nodes can find this one."""
        addresses = await asyncio.to_thread(local_addresses, self._node.config)
        key, endpoints = await self._node.mesh.public_key(), await mesh_endpoints(self._node.config)
        while True:
            stored = await self._tables.nodes.get(self._node.record.id)
            if stored.value is None:  # the agent has not registered this node yet
                await self._changed.wait()
                continue
            # Without an address, as between two DHCP leases, the previous endpoints stay.
            record = msgspec.structs.replace(
                stored.value, mesh_key=key, mesh_endpoints=endpoints or stored.value.mesh_endpoints
            )
            if record == stored.value:
                self._addresses = addresses
                return
            await self._tables.nodes.put(record.id, record, if_revision=stored.mod_revision)


async def mesh_endpoints(config: Config) -> tuple[str, ...]:
    """Return where this node's mesh can be reached."""
    return tuple(with_port(host, MESH_PORT) for host in await asyncio.to_thread(advertised, config))
