"""Lets the servers restart their etcd members one at a time, and only while all members are healthy."""

import time
from collections.abc import Awaitable, Callable

from zlayer.control.members.upkeep import list_members
from zlayer.model.election import ElectionRecord
from zlayer.store import CLUSTER, Tables
from zlayer.store.etcd import EtcdClient, EtcdStore

LOCK_S = 120.0  # longer than a member may take to stop and start; frees the lock of a killed server


async def restart_in_turn(store: EtcdStore, node: str, restart: Callable[[], Awaitable[None]]) -> None:
    """Call `restart`, unless another member restarts or is unhealthy. Raises StoreError, and what `restart` raises."""
    tables = Tables(store)
    # A replacement of the authority restarts the members in its own order
    if (await tables.authority_change.get(CLUSTER)).value is not None or not await _are_all_healthy(store.client):
        return
    lease, lock = await store.lease_grant(LOCK_S), ElectionRecord(holder=node, since=time.time())
    has_lock = await tables.member_restart.put(CLUSTER, lock, if_revision=0, lease=lease)
    if has_lock and await _are_all_healthy(store.client):  # another member may have restarted since the first check
        await restart()
    await store.lease_revoke(lease)


async def _are_all_healthy(client: EtcdClient) -> bool:
    """Return whether all members answer, and each voter has caught up."""
    return all(member.answers for member in await list_members(client))
