"""Distributes the sealing keys: each server of a cluster gets a copy, encrypted for that server, through the store.

The servers' records in the store are authoritative, and the key file on each machine follows them. All records change
in one transaction. A server that was down during any number of rotations therefore finds the current keys in its own
record. A single server has only the key file, and no record.
"""

import asyncio
import logging
from collections.abc import Iterable, Mapping

import msgspec

from zlayer.errors import SealError
from zlayer.model.cluster import NodeKeyRecord, ServerKeyRecord
from zlayer.model.ids import NodeId
from zlayer.model.node import NodeRecord
from zlayer.model.security.certificate_records import place_of
from zlayer.security.keys import (
    Keyring,
    KeyringFile,
    SealingKey,
    ServerKey,
    load_server_key,
    new_key,
    open_keyring_copy,
    seal_keyring_copy,
)
from zlayer.store import Compare, Operation, Record, Tables, WatchCache

log = logging.getLogger(__name__)
REPLACE_ATTEMPTS = 10  # each server that confirms its keys can make one fail


class KeyDistribution:
    """Reads and writes the copies, as one server. `changed` is notified when a record changes."""

    def __init__(self, node: NodeId, tables: Tables, cache: WatchCache, file: KeyringFile) -> None:
        self._node = node
        self._tables = tables
        self._cache = cache
        self._server_key = file.path.with_name("server.key")
        self._node_key = KeyringFile(file.path.with_name("node.keys"))
        self._keys: tuple[ServerKey, SealingKey] | None = None
        self._opened: tuple[bytes, Keyring] | None = None  # an encrypted copy, and the keyring in it
        self.changed = cache.changed(tables.server_keys, tables.node_keys)

    # -- this server's copy --------------------------------------------------------------------------------------------

    async def read_copy(self) -> Keyring | None:
        """Return this server's copy from the store; None: there is none that this server can decrypt."""
        record = await self._tables.server_keys.get(self._node)
        if record.value is None or not record.value.copy or not await self._read_keys():
            return None
        return self._open(record.value.copy)

    def cached_copy(self) -> Keyring | None:
        """Return this server's copy from the cache, without waiting. It has the keys of all secrets in the cache,
        because keys are distributed before they are used."""
        record = self._servers().get(self._node)
        return self._open(record.value.copy) if record is not None and record.value.copy else None

    def _open(self, copy: bytes) -> Keyring | None:
        if self._opened is not None and self._opened[0] == copy:
            return self._opened[1]
        if self._keys is None:
            return None
        try:
            ring = open_keyring_copy(copy, *self._keys, self._place(self._node))
        except (SealError, ValueError) as exc:
            log.error("sealing keys in the store cannot be decrypted", extra={"why": str(exc)})
            return None
        self._opened = copy, ring
        return ring

    async def _read_keys(self) -> bool:
        """Read the keys that decrypt copies for this server. Return False if this machine has no node key yet."""
        if self._keys is None and await asyncio.to_thread(self._node_key.exists):
            server = await asyncio.to_thread(load_server_key, self._server_key)
            self._keys = server, (await asyncio.to_thread(self._node_key.load)).current
        return self._keys is not None

    # -- the other servers ---------------------------------------------------------------------------------------------

    @property
    def has_others(self) -> bool:
        """Whether the cluster has another server."""
        nodes = self._cache.snapshot(self._tables.nodes).values() if self._cache.revision else ()
        return any(self._is_other_server(node.value) for node in nodes)

    async def read_has_others(self) -> bool:
        """Return `has_others` from the store, because the cache is empty while a server starts."""
        return any(self._is_other_server(node.value) for node in await self._tables.nodes.all())

    def _is_other_server(self, node: NodeRecord) -> bool:
        return node.role == "server" and node.id != self._node

    def is_distributed(self, ring: Keyring) -> bool:
        """Whether every server has these keys, including servers that are down."""
        return all(record.value.taken == ring.id for record in self._servers().values())

    def servers_with_keys(self) -> list[NodeId]:
        """Return the other servers that have the sealing keys."""
        return [node for node, record in self._servers().items() if node != self._node and record.value.taken]

    async def wait_until_distributed(self, ring: Keyring, within_s: float) -> None:
        """Wait until every server has these keys, for at most `within_s`."""
        changed = self._cache.changed(self._tables.server_keys)
        try:
            async with asyncio.timeout(within_s):
                while not self.is_distributed(ring):
                    await changed.wait()
        except TimeoutError:
            log.warning("not every server has the new sealing key yet", extra={"waited_s": within_s})

    def is_registered(self, ring: Keyring) -> bool:
        """Whether this server's record is complete and names these keys. A single server needs no record."""
        record = self._servers().get(self._node)
        if record is None:
            return not self.has_others
        is_own_key = self._keys is not None and record.value.public_key == self._keys[0].public
        return is_own_key and bool(record.value.copy) and record.value.taken == ring.id

    async def register(self, ring: Keyring | None) -> None:
        """Write this server's record: the public key with which its copies are encrypted, and which sealing keys it
        has.

        `ring`: the server's keyring; None: it has none, and needs a copy from another server.
        """
        if ring is not None and not await self._read_keys():
            await asyncio.to_thread(self._node_key.take, new_key(0.0))
        if not await self._read_keys() or self._keys is None:
            return
        server, node_key = self._keys
        records, stored = self._tables.server_keys, await self._tables.server_keys.get(self._node)
        previous = stored.value if stored.value is not None else ServerKeyRecord(public_key=server.public)
        if ring is None or previous.public_key != server.public:
            previous = ServerKeyRecord(public_key=server.public)
        record = msgspec.structs.replace(previous, taken=ring.id if ring is not None else "")
        writes: list[Operation] = []
        guards: list[Compare] = [records.compare(stored)]
        if ring is not None:
            if not record.copy:
                record = self._with_copy(self._node, record, ring, node_key)
            stored_node_key = await self._tables.node_keys.get(self._node)
            if stored_node_key.value is None:
                sealed = ring.seal(node_key.secret, self._node_key_place(self._node))
                guards.append(self._tables.node_keys.compare(stored_node_key))
                writes.append(self._tables.node_keys.op_put(self._node, NodeKeyRecord(key=sealed, made_at=0.0)))
        if record != stored.value:
            writes.append(records.op_put(self._node, record))
        if writes:
            await self._tables.store.txn(guards, writes)  # if another server wrote first, the next turn tries again

    async def replace(self, ring: Keyring, *, before: Keyring) -> bool:
        """Replace the keyring `before` on every server, in one transaction. Return False if another server has
        changed the keys first. Does nothing if there are no records."""
        for _ in range(REPLACE_ATTEMPTS):
            servers = (await self._tables.server_keys.list()).items
            own_record = next((record.value for record in servers if record.key == (self._node,)), None)
            if own_record is not None and own_record.copy and own_record.ring != before.id:
                return False
            if await self._write_copies(servers, ring, before):
                return True
        return False

    async def _write_copies(self, servers: Iterable[Record[ServerKeyRecord]], ring: Keyring, before: Keyring) -> bool:
        """Give each of these servers a copy of `ring`. Return False if a record has changed."""
        guards: list[Compare] = []
        writes: list[Operation] = []
        for record in servers:
            node = NodeId(record.key[0])
            guards.append(self._tables.server_keys.compare(record))
            key = await self._node_key_of(node, before)
            if key is not None and record.value.ring != ring.id:
                writes.append(self._tables.server_keys.op_put(node, self._with_copy(node, record.value, ring, key)))
            elif key is None and not self._is_member(node):
                writes.append(self._tables.server_keys.op_delete(node))
        if not writes:
            return True
        return await self._cache.write(self._tables, guards, writes) > 0

    def has_outdated_servers(self, ring: Keyring) -> bool:
        """Whether another server still lacks these keys, while this server's record has them."""
        servers = self._servers()
        own_record = servers.get(self._node)
        is_current = own_record is not None and own_record.value.ring == ring.id
        return is_current and any(record.value.ring != ring.id for record in servers.values())

    async def _node_key_of(self, node: NodeId, ring: Keyring) -> SealingKey | None:
        """Return the node's own key. None: the node is not a server of the cluster, or has not stored its key yet."""
        if not self._is_member(node):
            return None
        record = (await self._tables.node_keys.get(node)).value
        return SealingKey(secret=ring.unseal(record.key, self._node_key_place(node))) if record is not None else None

    def _is_member(self, node: NodeId) -> bool:
        record = self._cache.snapshot(self._tables.nodes).get((node,))
        return node == self._node or (record is not None and record.value.role == "server")

    def _with_copy(self, node: NodeId, record: ServerKeyRecord, ring: Keyring, key: SealingKey) -> ServerKeyRecord:
        copy = seal_keyring_copy(ring, record.public_key, key, self._place(node))
        return msgspec.structs.replace(record, copy=copy, ring=ring.id)

    def _servers(self) -> Mapping[NodeId, Record[ServerKeyRecord]]:
        if self._cache.revision == 0:
            return {}
        records = self._cache.snapshot(self._tables.server_keys).items()
        return {NodeId(key[0]): record for key, record in records if self._is_member(NodeId(key[0]))}

    def _place(self, node: NodeId) -> str:
        return place_of(self._tables.server_keys.store_key(node), "copy")

    def _node_key_place(self, node: NodeId) -> str:
        return place_of(self._tables.node_keys.store_key(node), "key")
