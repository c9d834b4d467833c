"""Maintains the members of the store: adds and removes members, chooses voters, and frees space.

Every server runs this, but only the one whose etcd is the leader acts.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Sequence
from urllib.parse import urlsplit

import msgspec

from zlayer.control.members.command_core import QUOTA_BYTES
from zlayer.control.members.voters_core import (
    Member,
    Step,
    choose_defragmentation,
    choose_leader,
    find_unclaimed,
    next_step,
)
from zlayer.errors import ConflictError, InvalidError, StoreError, StoreUnavailableError
from zlayer.model.etcd_versions_core import check_joining_version
from zlayer.store import LEADER, Tables
from zlayer.store.etcd import EtcdClient, EtcdStore
from zlayer.store.etcd import messages_pb2 as pb
from zlayer.store.etcd.calls import (
    ADD_MEMBER,
    ALARM,
    DEFRAGMENT,
    MEMBERS,
    MOVE_LEADER,
    PROMOTE_MEMBER,
    RANGE,
    REMOVE_MEMBER,
    STATUS,
)

log = logging.getLogger(__name__)

STATUS_S = 2.0
DEFRAGMENT_S = 120.0
_WRITABLE_SHARE = 0.9  # share of the quota below which writes are allowed again
ADD_S = 20.0  # etcd refuses a membership change for some seconds after the previous one
# a joining server's member exists shortly before its node; the next joining server waits for ADD_S
UNCLAIMED_S = ADD_S / 2


async def list_members(client: EtcdClient) -> Sequence[Member]:
    """Return all members, after asking each for its status. Raises StoreUnavailableError."""
    listed = (await client.call(MEMBERS, pb.MemberListRequest())).members
    is_full = bool(await _full_alarms(client))
    return await asyncio.gather(*(_query_member(client, member, is_full=is_full) for member in listed))


async def _full_alarms(client: EtcdClient) -> list[pb.Alarm]:
    """Return the alarms of members without space. While there is one, no member accepts writes, even if the member that
    raised it was removed."""
    return [alarm for alarm in (await client.call(ALARM, pb.AlarmRequest())).alarms if alarm.alarm == pb.Alarm.NOSPACE]


async def _query_member(client: EtcdClient, member: pb.Member, *, is_full: bool) -> Member:
    unanswered = Member(
        id=member.id,
        node=member.name,
        place=urlsplit(member.client_urls[0]).netloc if member.client_urls else "",
        peer=urlsplit(member.peer_urls[0]).netloc if member.peer_urls else "",
        is_learner=member.is_learner,
        is_full=is_full,
        answers=False,
    )
    if not unanswered.place:
        return unanswered
    try:
        status = await client.call(STATUS, pb.Empty(), at=unanswered.place, timeout_s=STATUS_S)
    except StoreUnavailableError:
        return unanswered
    return msgspec.structs.replace(
        unanswered,
        answers=member.is_learner or await _is_current(client, unanswered.place),
        size_bytes=status.db_size,
        used_bytes=status.db_size_in_use,
        version=status.version,
        is_leader=status.leader == member.id,
    )


async def _is_current(client: EtcdClient, place: str) -> bool:
    """Return whether a voter has stored all changes. With a hung disk or without a quorum, it still reports its status,
    but serves no linearizable read."""
    try:
        await client.call(RANGE, pb.RangeRequest(key=b"health"), at=place, timeout_s=STATUS_S)
    except StoreUnavailableError:
        return False
    return True


class Upkeep:
    """Performs at most one change per `turn`. Keep the instance for as long as the store is open."""

    def __init__(self, store: EtcdStore, own: int) -> None:
        """`own` is the ID of this server's member."""
        self._store = store
        self._own = own
        self._unclaimed: tuple[int, float] | None = None  # a member that was never started, and when it was first seen
        self._defragmented: dict[int, int] = {}  # file size of each member before it was last defragmented

    async def turn(self) -> bool:
        """Perform the next change. Return True if another one should follow soon. Raises StoreError."""
        client = self._store.client
        status = await client.call(STATUS, pb.Empty(), at=client.endpoints[0], timeout_s=STATUS_S)
        if status.leader != self._own:
            return False
        members = await list_members(client)
        nodes = {
            record.value.id
            for record in (await Tables(self._store).nodes.list()).items
            if record.value.role == "server"
        }
        step = next_step(members, nodes) or self._find_orphan(members, nodes)
        if step is not None:
            log.info(
                "changing members of the store", extra={"do": step.do, "member": f"{step.member:x}", "why": step.why}
            )
            method = PROMOTE_MEMBER if step.do == "promote" else REMOVE_MEMBER
            try:
                await client.call(method, pb.MemberRequest(id=step.member))
            # the learner has not caught up yet, or another change was just made
            except (InvalidError, StoreUnavailableError) as exc:
                log.debug("change refused for now", extra={"why": str(exc)})
            return True
        if any(member.is_full for member in members):
            await self._delete_history()
            members = await list_members(client)
        oversized = choose_defragmentation(members) or self._find_full_member(members)
        if oversized is not None:
            self._defragmented[oversized.id] = oversized.size_bytes
            log.info("defragmenting a member", extra={"node": oversized.node, "size_bytes": oversized.size_bytes})
            await client.call(DEFRAGMENT, pb.Empty(), at=oversized.place, timeout_s=DEFRAGMENT_S)
            return True
        await self._allow_writes(client, members)
        leader_record = (await Tables(self._store).leader.get(LEADER)).value
        successor = choose_leader(members, leader_record.holder if leader_record is not None else "")
        if successor is not None:
            log.info("moving the store's leadership", extra={"node": successor.node})
            await client.call(MOVE_LEADER, pb.MemberRequest(id=successor.id), at=client.endpoints[0])
        return False

    def _find_orphan(self, members: Sequence[Member], nodes: Collection[str]) -> Step | None:
        """Return a step that removes a member which was added but never started. While it exists, no other server can
        join."""
        orphan, now = find_unclaimed(members, nodes), asyncio.get_running_loop().time()
        if orphan is None:
            self._unclaimed = None
        elif self._unclaimed is None or self._unclaimed[0] != orphan.id:
            self._unclaimed = orphan.id, now
        elif now >= self._unclaimed[1] + UNCLAIMED_S:
            return Step(do="remove", member=orphan.id, why="it never started, and belongs to no server")
        return None

    def _find_full_member(self, members: Sequence[Member]) -> Member | None:
        """Return a member to defragment because it is full.

        etcd reports deleted data as free only after further writes, but refuses writes while it is full. So the
        reported free space is ignored, and a member is defragmented once for each size.
        """
        if not any(member.is_full for member in members):
            return None
        full = (
            member
            for member in _voters(members)
            if member.answers and member.size_bytes >= QUOTA_BYTES * _WRITABLE_SHARE
        )
        candidates = [member for member in full if self._defragmented.get(member.id) != member.size_bytes]
        return min(candidates, key=lambda member: (member.is_leader, member.id), default=None)

    async def _delete_history(self) -> None:
        """Delete the whole history. It takes most of the space in a full store, and watchers can list the records
        again."""
        await self._store.compact(await self._store.revision())

    async def _allow_writes(self, client: EtcdClient, members: Sequence[Member]) -> None:
        """Clear the alarms when all voters have space again. etcd leaves that to its operator."""
        if not any(member.is_full for member in members):
            return
        if any(member.size_bytes >= QUOTA_BYTES * _WRITABLE_SHARE for member in _voters(members)):
            return
        for alarm in await _full_alarms(client):
            request = pb.AlarmRequest(
                action=pb.AlarmRequest.DEACTIVATE, member_id=alarm.member_id, alarm=pb.Alarm.NOSPACE
            )
            await client.call(ALARM, request)
        log.warning("the store accepts writes again")


def _voters(members: Sequence[Member]) -> list[Member]:
    return [member for member in members if not member.is_learner]


async def add_member(
    client: EtcdClient, own: str, etcd: str = "", name_of: Callable[[str], str] = str
) -> tuple[str, ...]:
    """Add a new server's member, and return the existing ones as NAME=URL.

    `own` is the URL of the new member. `etcd` is its version; earlier releases do not send it. `name_of` returns a
    node's name from its ID. A repeated call for the same URL replaces the member that was added before, because a
    member never returns under its old ID. Raises JoinRefusedError when the versions of etcd are incompatible,
    ConflictError while another server joins or a voter is absent, StoreError.
    """
    deadline = asyncio.get_running_loop().time() + ADD_S
    check_joining_version([member.version for member in await list_members(client)], etcd)
    while True:
        members: Sequence[Member] = ()
        try:
            for member in (await client.call(MEMBERS, pb.MemberListRequest())).members:
                if own in member.peer_urls:
                    await client.call(REMOVE_MEMBER, pb.MemberRequest(id=member.id))
            members = await list_members(client)
            step = next_step(members, {member.node for member in members}, is_asked=True)
            if step is not None:
                await client.call(PROMOTE_MEMBER, pb.MemberRequest(id=step.member))
            added = await client.call(ADD_MEMBER, pb.MemberAddRequest(peer_urls=[own], is_learner=True))
            others = [member for member in added.members if member.id != added.member.id]
            return tuple(f"{member.name or f'{member.id:x}'}={peer}" for member in others for peer in member.peer_urls)
        except (InvalidError, StoreError) as exc:
            if asyncio.get_running_loop().time() > deadline:
                raise _join_refused_error(
                    exc, [name_of(member.node) for member in _voters(members) if not member.answers]
                ) from exc
            await asyncio.sleep(0.5)


def _join_refused_error(exc: InvalidError | StoreError, silent: Sequence[str]) -> ConflictError:
    """Return the error when no member can be added. etcd may refuse that while any voter is absent, even if the others
    have a majority."""
    if silent:
        why = f"{', '.join(silent)}: no answer"
        fix = f"start zlayer serve there, or remove it: zlayer node rm {silent[0]} --force"
    else:
        why = exc.why or str(exc)
        fix = "zlayer cluster status: wait until the last server that joined has caught up, or remove it"
    return ConflictError("no other server can join now", why=why, fix=f"{fix}; then run the command again")
