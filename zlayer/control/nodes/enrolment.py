"""Admits machines to the cluster: in one transaction, the join token is marked as used, the node gets its name and
addresses, and its sealing key is stored."""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence

import msgspec

from zlayer import __version__
from zlayer.base.clock import Clock
from zlayer.config import CertificateLimits, Config
from zlayer.control.changes import Change, ChangeWriter, StoredState
from zlayer.control.nodes.enrolment_core import (
    ClusterView,
    check_machine,
    check_role,
    check_routes,
    check_token,
    new_node,
    rejoined_node,
)
from zlayer.control.nodes.join_tokens import JoinTokens
from zlayer.errors import InvalidError, JoinRefusedError, StoreError
from zlayer.model.cluster import (
    ClusterSettings,
    Enrolment,
    JoinRequest,
    JoinsRecord,
    MemberInvitation,
    NodeKeyRecord,
    ReturnRequest,
)
from zlayer.model.editions import FIRST_EDITION
from zlayer.model.ids import NodeId
from zlayer.model.node import NodeRecord
from zlayer.model.records import Decision
from zlayer.model.security.certificate_records import place_of
from zlayer.model.security.sealed import Sealer
from zlayer.security.keys import (
    KEY_BYTES,
    Authority,
    JoinToken,
    find_former_node,
    new_node_id,
    read_token,
    requested_fingerprint,
)
from zlayer.store import CLUSTER, Tables, WatchCache

log = logging.getLogger(__name__)

CACHE_S = 15.0


class Enrolments:
    """Admits machines. After a crash between two steps, a machine that asks again gets its answer."""

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        sealer: Sealer,
        clock: Clock,
        config: Config,
        *,
        tokens: JoinTokens,
        authority: Callable[[], Awaitable[Authority]],
        servers: Callable[[], Awaitable[Sequence[str]]],
        subnet_numbers: Callable[[ClusterSettings], Sequence[int]],
        invite: Callable[[str, str, Mapping[str, bool]], Awaitable[MemberInvitation]],
    ) -> None:
        """`servers`: address:port of the node links, in order of preference. `subnet_numbers`: those that
        nodes may have. `invite`: adds a server at that address as a member of the store."""
        self._changes = ChangeWriter(tables, cache, clock, config)
        self._tables = tables
        self._cache = cache
        self._sealer = sealer
        self._clock = clock
        self._limits: CertificateLimits = config.certificates
        self._tokens = tokens
        self._authority = authority
        self._servers = servers
        self._slices = subnet_numbers
        self._invite = invite

    async def join(self, request: JoinRequest) -> Enrolment:
        """Make the machine a node and return what it needs.

        Raises TokenInvalidError, JoinRefusedError, InvalidError, SealError, StoreError.
        """
        claims = await self._tokens.check(read_token(request.token))
        if len(request.sealing_key) != KEY_BYTES:
            raise InvalidError(f"a sealing key has {KEY_BYTES} bytes, not {len(request.sealing_key)}")
        machine_key = requested_fingerprint(request.certificate_request_pem)
        new_id, authority = new_node_id(), await self._authority()
        former_id = find_former_node(
            authority.trusted_pem, request.former_pem, request.certificate_request_pem, claims.cluster
        )

        def decide(stored: StoredState) -> Change[NodeRecord]:
            return self._admit_machine(stored, claims, request, machine_key, new_id, former_id)

        # Check first: the store refuses another member while one is starting. A node record written before that would
        # remain without a member, and keep the store from removing a dead member.
        decide(self._changes.read())
        member = await self._invite(request.host, request.etcd, request.reached) if request.is_server else None
        if member is not None:  # a sole member restarts when it gets another address
            await asyncio.wait_for(self._await_cache(), CACHE_S)
        node = await self._changes.change(f"node {request.name}", decide)
        stored = self._changes.read()
        cluster = stored.find(self._tables.identity, CLUSTER).value
        settings = stored.find(self._tables.settings, CLUSTER).value
        assert cluster is not None and settings is not None  # noqa: S101, PT018  # written at each start
        chain_pem = await self.certify(node.id, request.certificate_request_pem)
        log.info("node joined", extra={"node": node.name, "id": node.id, "slice": node.slice, "token": claims.id})
        return Enrolment(
            cluster=cluster.id,
            epoch=cluster.epoch,
            node=node.id,
            name=node.name,
            slice=node.slice,
            servers=tuple(await self._servers()),
            authority_pem=authority.trusted_pem,
            certificate_pem=chain_pem,
            key_pem="",  # the machine keeps its key
            settings=settings,
            role=node.role,
            member=member,
        )

    async def _await_cache(self) -> None:
        changed = self._cache.changed()
        while self._cache.is_stale:
            await changed.wait(1.0)

    async def renew(self, node: NodeId, request_pem: str) -> str:
        """Return a new certificate for a worker, and note its key for `readmit`. Raises InvalidError, SealError."""
        chain_pem, key = await self.certify(node, request_pem), requested_fingerprint(request_pem)
        with contextlib.suppress(StoreError):  # a full disk must not let the certificate expire
            stored = await self._tables.node_keys.get(node)
            if stored.value is not None:
                keys = tuple(dict.fromkeys((key, *stored.value.certified_keys)))[:2]  # the answer may be lost
                record = msgspec.structs.replace(stored.value, certified_keys=keys)
                await self._tables.node_keys.put(node, record, if_revision=stored.mod_revision)
        return chain_pem

    async def readmit(self, request: ReturnRequest) -> str:
        """Return a new certificate for a worker that was not removed, and that still has the key of its last one.

        Raises JoinRefusedError, InvalidError, SealError.
        """
        stored, request_pem = self._changes.read(), request.certificate_request_pem
        cluster = stored.find(self._tables.identity, CLUSTER).value
        assert cluster is not None  # noqa: S101  # written at each start
        former_id = find_former_node((await self._authority()).trusted_pem, request.former_pem, request_pem, cluster.id)
        node = stored.find(self._tables.nodes, former_id).value if former_id is not None else None
        keys = stored.find(self._tables.node_keys, node.id).value if node is not None else None
        if node is None or node.role != "worker" or keys is None:
            why = "it was removed, or the cluster's CA was replaced meanwhile"
        elif keys.certified_keys and requested_fingerprint(request_pem) not in keys.certified_keys:
            why = "the node has got newer certificates since"
        else:
            log.info("node returns with an expired certificate", extra={"node": node.name, "id": node.id})
            return await self.renew(node.id, request_pem)
        fix = "`zlayer token create` on a server, then `zlayer join TOKEN` on this machine"
        raise JoinRefusedError(f"the node's expired certificate is not renewed: {why}", fix=fix)

    async def certify(self, node: NodeId, request_pem: str, *, is_server: bool = False) -> str:
        """Return a new certificate for a node, followed by that of the CA. Raises InvalidError, SealError."""
        cluster = self._changes.read().find(self._tables.identity, CLUSTER).value
        assert cluster is not None  # noqa: S101  # written at each start
        authority = await self._authority()
        return await asyncio.to_thread(
            authority.issue_node,
            request_pem,
            cluster=cluster.id,
            node=node,
            is_server=is_server,
            now=self._clock.now(),
            life_s=self._limits.node_life_s,
        )

    def _admit_machine(
        self,
        stored: StoredState,
        claims: JoinToken,
        request: JoinRequest,
        machine_key: str,
        new_id: NodeId,
        former_id: NodeId | None,
    ) -> Change[NodeRecord]:
        """`former_id`: the node that the machine has proved to be."""
        tables = self._tables
        joins, token = stored.find(tables.joins, CLUSTER), stored.find(tables.tokens, claims.id)
        cluster, settings = stored.find(tables.identity, CLUSTER).value, stored.find(tables.settings, CLUSTER).value
        assert cluster is not None and settings is not None  # noqa: S101, PT018  # written at each start
        nodes = [record.value for record in stored.cache.snapshot(tables.nodes).values()]
        cluster_state = ClusterView(
            cluster=cluster,
            nodes=nodes,
            subnet_numbers=self._slices(settings),
            token=token.value,
            now=stored.now,
            version=__version__,
            edition=stored.find(tables.edition, CLUSTER).value or FIRST_EDITION,
            reporting={key[0] for key in stored.cache.snapshot(tables.stats)},
        )
        node = check_token(claims, cluster_state, machine_key)
        if claims.service and request.service not in ("", claims.service):
            raise JoinRefusedError(
                f"the join token is not for {request.service}",
                why=f"it is for {claims.service}",
                fix="leave --service out",
            )
        assert token.value is not None  # noqa: S101  # else check_token raises
        check_role(request, token.value)
        check_machine(request, cluster_state)
        before = next((node for node in nodes if node.id == former_id), None)
        if before is None:  # a node may keep running although a route overlaps
            check_routes(request, settings)
        if node is None and before is not None:
            node = rejoined_node(before, request)
        elif node is None:
            own_id = _find_unfinished(stored, nodes, machine_key) or new_id
            others = msgspec.structs.replace(cluster_state, nodes=[other for other in nodes if other.id != own_id])
            node = new_node(request, others, own_id, claims.service)
        node = msgspec.structs.replace(node, mesh_key=request.mesh_key, mesh_endpoints=request.mesh_endpoints)
        used = msgspec.structs.replace(token.value, used_at=stored.now, used_by=node.id, used_key=machine_key)
        place = place_of(tables.node_keys.store_key(node.id), "key")
        key = NodeKeyRecord(
            key=self._sealer.seal(request.sealing_key, place), made_at=stored.now, certified_keys=(machine_key,)
        )
        why = f"{node.name}: joined by a token of {used.by or 'an operator'}"
        return Change(
            answer=node,
            guards=[
                tables.joins.compare(joins),
                tables.tokens.compare(token),
                tables.nodes.compare(stored.find(tables.nodes, node.id)),
            ],
            writes=[
                tables.joins.op_put(CLUSTER, JoinsRecord(last=node.id)),
                # A new server starts with the files of the server that admits it
                tables.authority_steps.op_delete(node.id),
                tables.tokens.op_put(claims.id, used),
                tables.nodes.op_put(node.id, node),
                tables.node_keys.op_put(node.id, key),
            ],
            decisions=[Decision(at=stored.now, kind="node-joined", deployment="", message=why)],
        )


def _find_unfinished(stored: StoredState, nodes: Sequence[NodeRecord], machine_key: str) -> NodeId | None:
    """Return the node that an interrupted join of this machine has left; the next join replaces its record."""
    for node in nodes:
        keys = None if node.started_at else stored.find(stored.tables.node_keys, node.id).value
        if keys is not None and machine_key in keys.certified_keys:
            return node.id
    return None
