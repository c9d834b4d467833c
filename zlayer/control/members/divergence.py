"""Notices that this server's etcd has another history than the majority of the members.

Raft assumes that no member forgets a vote or an entry. A server that boots from a snapshot of its disk has forgotten
both. If the former leader still runs, that server's etcd exits at its first heartbeat. Otherwise it can elect a leader
that lacks committed entries. A member that has these entries then stops following, or applies the new ones to other
data: the same transaction succeeds on one member and fails on the others.

etcd compares its data only at its start, only after its first snapshot, and only with members that have reached its
revision.
"""

import asyncio
from collections.abc import Sequence
from typing import NamedTuple

from zlayer.control.members.divergence_core import Checksum, Fault, compare_checksums, find_majority
from zlayer.control.members.process import MemberProcess
from zlayer.control.members.reach import find_closed_peers
from zlayer.control.members.upkeep import STATUS_S, list_members
from zlayer.control.members.voters_core import Member
from zlayer.errors import CompactedError, InvalidError, StoreUnavailableError
from zlayer.store.etcd import EtcdClient
from zlayer.store.etcd import messages_pb2 as pb
from zlayer.store.etcd.calls import HASH, RANGE, STATUS

HASH_S = 30.0  # a member reads its whole file
STUCK_PUBLICATIONS = 3  # failed ones, 7 s each, while the other members work


class _Leadership(NamedTuple):
    """The term alone does not identify a leader: a member that has forgotten its vote can elect a second one."""

    term: int
    leader: int


class _Stall(NamedTuple):
    """The start of a time in which a member reaches a working majority, but writes nothing."""

    failures: int  # failed publications until then
    last_write: int


class DivergenceCheck:
    """Compares the data once under each leader of etcd. Keep the instance for as long as the member exists."""

    def __init__(self, client: EtcdClient, process: MemberProcess, own: int) -> None:
        """`own` is the ID of this server's member."""
        self._client = client
        self._process = process
        self._own = own
        self._leadership: _Leadership | None = None
        self._revision: int | None = None  # etcd's revision that is still to be compared
        self._stall: _Stall | None = None

    async def find_fault(self, *, is_voter: bool) -> Fault | None:
        """Return why this member cannot follow the history of a working majority; None: it can, or that is not known.
        Raises StoreUnavailableError."""
        if fault := await asyncio.to_thread(self._process.read_data_fault):
            return fault if await self._do_others_agree() else None
        return "diverged" if is_voter and await self._has_diverged() else None

    async def _has_diverged(self) -> bool:
        try:
            status = await self._client.call(STATUS, pb.Empty(), at=self._client.endpoints[0], timeout_s=STATUS_S)
        except StoreUnavailableError:
            return await self._is_stuck()
        self._stall = None
        if (leadership := _Leadership(status.raft_term, status.leader)) != self._leadership:
            self._leadership, self._revision = leadership, status.header.revision
        return self._revision is not None and await self._differs_at(self._revision)

    async def _differs_at(self, revision: int) -> bool:
        if (own := await self._read_checksum(self._client.endpoints[0], revision)) is None:
            self._leadership = None  # the revision may be compacted, so the next call takes a newer one
            return False
        voters = await self._list_voters()
        verdict = compare_checksums(own, await self._read_other_checksums(voters, revision), len(voters))
        if verdict == "same":
            self._revision = None
        return verdict == "diverged"

    async def _is_stuck(self) -> bool:
        """A member that has not followed since its start serves no clients, so it returns no checksum. Nor does one
        that still catches up, but that one writes."""
        stall, self._stall = self._stall, None
        failures = await asyncio.to_thread(self._process.count_failed_publications)
        if not failures or not await self._do_others_agree():
            return False
        last_write = await asyncio.to_thread(self._process.read_last_write)
        if stall is None or last_write != stall.last_write or failures < stall.failures:  # a restart resets the count
            stall = _Stall(failures, last_write)
        self._stall = stall
        return failures >= stall.failures + STUCK_PUBLICATIONS

    async def _do_others_agree(self) -> bool:
        """Whether this server reaches the leader, and a majority with the same data. etcd also refuses correct data if
        a running member has diverged. Behind a firewall, a correct member stalls, and a new one could not start."""
        revision = (await self._client.call(RANGE, pb.RangeRequest(key=b"health"))).header.revision
        voters = await self._list_voters()
        if not any(member.is_leader and member.answers for member in voters) or await find_closed_peers(voters):
            return False
        return find_majority(await self._read_other_checksums(voters, revision), len(voters)) is not None

    async def _list_voters(self) -> list[Member]:
        return [member for member in await list_members(self._client) if not member.is_learner]

    async def _read_other_checksums(self, voters: Sequence[Member], revision: int) -> list[Checksum]:
        places = (member.place for member in voters if member.answers and member.id != self._own)
        checksums = await asyncio.gather(*(self._read_checksum(place, revision) for place in places))
        return [checksum for checksum in checksums if checksum is not None]

    async def _read_checksum(self, place: str, revision: int) -> Checksum | None:
        """None: the member does not answer, has not reached the revision yet, or has compacted it."""
        try:
            answer = await self._client.call(HASH, pb.HashRequest(revision=revision), at=place, timeout_s=HASH_S)
        except (CompactedError, InvalidError, StoreUnavailableError):
            return None
        return Checksum(answer.compact_revision, answer.hash)
