"""Checks this server's etcd member, and updates its address when the machine gets another one, for example by DHCP.

etcd stores the URL with which each member joined. The member itself listens on all addresses, so only the other members
need the new URL, and this member needs a certificate for it.
"""

import asyncio
import contextlib
import logging
from typing import TYPE_CHECKING

from zlayer.base.disk_space import describe_full_disk
from zlayer.control.members.command_core import member_url
from zlayer.control.members.local_member import Place, report_move, write_member
from zlayer.control.members.process import describe_lost_changes
from zlayer.control.members.reach import find_closed_peers
from zlayer.errors import HostError, StoreUnavailableError
from zlayer.store import SqliteStore, Store

if TYPE_CHECKING:
    from zlayer.control.members.store import MemberStore  # imports gRPC, which a single server does not need

log = logging.getLogger(__name__)

CHECK_S = 5.0  # interval for checking etcd and the address
STATUS_S = 3.0
CLOSED_S = 20.0  # an etcd whose port is closed for so long hangs in its shutdown; it opens the port first at its start


class MemberAddress:
    """Follows this server's address while the store is open, and reports changes to the other members."""

    def __init__(self, store: "MemberStore", place: Place) -> None:
        self._store = store
        self._place = place
        self._known = ""  # the peer URL that etcd has for this member
        self.problem = ""  # why this server's etcd does not answer; empty: it does
        self.lost_changes = ""  # see `describe_lost_changes`
        self._closed_since: float | None = None  # monotonic seconds

    async def turn(self) -> None:
        """Check etcd, and report a changed address. Called in a loop. Raises the errors of `move`."""
        await self.check()
        await self.move()
        await asyncio.sleep(CHECK_S)

    async def check(self) -> None:
        """Check whether this server's own etcd answers. Nothing else would show a failure, because calls go to other
        members then."""
        from zlayer.store.etcd import messages_pb2 as pb  # imported here because gRPC takes 10 MB of memory
        from zlayer.store.etcd.calls import STATUS  # imported here because gRPC takes 10 MB of memory

        store = self._store
        try:
            await store.client.call(STATUS, pb.Empty(), at=f"127.0.0.1:{store.record.store_port}", timeout_s=STATUS_S)
        except StoreUnavailableError as exc:
            why = describe_full_disk(store.files.folder) or await self._describe_closed_peers() or exc.why
            self.problem = f"etcd does not answer here, only on the other servers: {why}; its log: {store.files.log}"
            await self._end_hanging_member()
        else:
            self.problem, self._closed_since = "", None
            self.lost_changes = await asyncio.to_thread(describe_lost_changes, store.files)

    async def _describe_closed_peers(self) -> str:
        with contextlib.suppress(StoreUnavailableError):
            if closed := await find_closed_peers(await self._store.members()):
                return f"it does not reach {', '.join(closed)}, so open that TCP port between the servers"
        return ""

    async def _end_hanging_member(self) -> None:
        """End an etcd that was told to stop, closed its port, and does not exit. The store then starts another one."""
        now = asyncio.get_running_loop().time()
        if not await _is_refused(self._store.record.store_port):
            self._closed_since = None
        elif self._closed_since is None:
            self._closed_since = now
        elif now - self._closed_since >= CLOSED_S:
            self._closed_since = None
            await self._store.end_member()

    async def move(self) -> None:
        """Report a changed address to the other members. Raises StoreError, OSError, ProcessFailedError."""
        store, before = self._store, self._store.record
        try:
            placed = await asyncio.to_thread(self._place, before)
        except HostError as exc:
            self.problem = self.problem or str(exc)
            return
        if placed != before:
            await asyncio.to_thread(write_member, store.files.record, placed)
            store.record = placed
        if placed.host != before.host:
            report_move(before, placed)
            await store.renew_certificate()
            await self._publish_url()
            await store.restart_member()  # at its start, etcd publishes its client URL
        await self._publish_url()

    async def _publish_url(self) -> None:
        from zlayer.store.etcd import messages_pb2 as pb  # imported here because gRPC takes 10 MB of memory
        from zlayer.store.etcd.calls import MEMBERS, UPDATE_MEMBER  # imported here because gRPC takes 10 MB of memory

        record = self._store.record
        own = member_url(record.host, record.peer_port)
        if own == self._known or not record.id:
            return
        client = self._store.client
        for member in (await client.call(MEMBERS, pb.MemberListRequest())).members:
            if f"{member.id:x}" == record.id and list(member.peer_urls) != [own]:
                await client.call(UPDATE_MEMBER, pb.MemberUpdateRequest(id=member.id, peer_urls=[own]))
                log.info("peer URL updated", extra={"url": own})
        self._known = own


async def _is_refused(port: int) -> bool:
    try:
        async with asyncio.timeout(STATUS_S):
            transport, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, "127.0.0.1", port)
    except OSError as exc:  # includes TimeoutError
        return isinstance(exc, ConnectionRefusedError)
    transport.close()
    return False


def follow_address(store: Store, place: Place) -> MemberAddress | None:
    """Return the object that checks this server's member and follows its address. None: the server has no member."""
    if isinstance(store, SqliteStore):
        return None
    from zlayer.control.members.store import MemberStore  # imported here because gRPC takes 10 MB of memory

    assert isinstance(store, MemberStore)  # noqa: S101  # the only other implementation
    return MemberAddress(store, place)
