"""The store of a server among several. Its etcd member runs on the same machine; if that does not answer, other members
do."""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Mapping, Sequence
from functools import partial
from urllib.parse import urlsplit

import msgspec

from zlayer.base.aio import supervise
from zlayer.base.clock import Clock
from zlayer.config import Config
from zlayer.control.members.address import MemberAddress
from zlayer.control.members.command_core import MemberFiles, initial_member, member_url, quota_option, snapshot_option
from zlayer.control.members.credentials import client_tls, renew_certificate
from zlayer.control.members.divergence import DivergenceCheck
from zlayer.control.members.divergence_core import Fault
from zlayer.control.members.local_member import with_host, write_member
from zlayer.control.members.process import (
    MemberProcess,
    check_filled,
    find_program,
    last_version,
    must_rejoin,
    remove_outdated_data,
    set_data_aside,
)
from zlayer.control.members.reach import choose_own_host
from zlayer.control.members.restarts import restart_in_turn
from zlayer.control.members.upkeep import Upkeep, add_member, list_members
from zlayer.control.members.voters_core import Member, can_leave
from zlayer.errors import ConflictError, ForbiddenError, HostError, StoreError, StoreUnavailableError
from zlayer.model.cluster import PEER_PORT, MemberInvitation, MemberRecord
from zlayer.model.etcd_versions_core import check_joining_version
from zlayer.model.fencing_core import can_be_outvoted
from zlayer.model.ids import NodeId
from zlayer.model.node import NodeRecord
from zlayer.store import Tables
from zlayer.store.etcd import EtcdStore, check_not_replaced
from zlayer.store.etcd import messages_pb2 as pb
from zlayer.store.etcd.calls import MEMBERS, REMOVE_MEMBER, STATUS

log = logging.getLogger(__name__)

CHECK_INTERVAL_S = 5.0  # interval for checking the list of members
BUSY_INTERVAL_S = 0.5  # interval while members are being added or removed
RESTART_S = 60.0
REMOVAL_S = 25.0
SETTLED_S = 3.0  # if etcd exits sooner than this after a start, the pauses between restarts increase


class MemberStore(EtcdStore):
    """An EtcdStore that also manages this server's member. `open` starts etcd if necessary. `close` leaves it running,
    because the other servers need it."""

    def __init__(self, files: MemberFiles, record: MemberRecord, clock: Clock, config: Config) -> None:
        self._own_place = f"127.0.0.1:{record.store_port}"
        super().__init__(
            (self._own_place, *record.others), partial(client_tls, files, record, config.store), config.store
        )
        self.record = record
        self.files = files
        self._store_limits = config.store
        self._clock = clock
        self._loop_limits = config.loop
        self._process = MemberProcess(files, config.store)
        self._tasks: list[asyncio.Task[None]] = []
        self._refused = ""
        self._voters = 0  # 0: not known yet
        self._upkeep: Upkeep | None = None  # None until this member's ID is known
        self._divergence: DivergenceCheck | None = None  # likewise
        self._has_discarded = False
        self._has_rejoined = False
        self._member_ids: frozenset[int] = frozenset()
        self._start_lock = asyncio.Lock()  # keeps etcd from starting while its data is set aside

    @property
    def problem(self) -> str:
        return self._refused

    async def open(self) -> None:
        """Start and open the store. In addition to the errors of EtcdStore, raises HostError when this server's data is
        missing, MissingToolError, and ForbiddenError when this server was removed from the cluster."""
        if is_rejoining := must_rejoin(self.files):  # `_restart_when_exited` continues with that
            self.record = msgspec.structs.replace(self.record, id="")
        check_filled(self.files, self.record)
        await asyncio.to_thread(renew_certificate, self.files, (self.record.host,), self._store_limits)
        if not is_rejoining:
            await self._process.start(self.record)
        try:
            await super().open()
            if self.record.id:  # a new member without an ID answers only after it has caught up with the others
                await self._check_membership()
        except StoreUnavailableError as exc:
            exc.why = "; etcd reports: ".join(filter(None, (exc.why, self._process.last_words())))
            await self.close()
            raise
        except BaseException:
            await self.close()
            raise
        turns = {
            "etcd": self._restart_when_exited,
            "members": self._maintain_members,
            "etcd options": self._follow_options,
        }
        self._tasks = [
            asyncio.create_task(supervise(name, turn, self._clock, self._loop_limits), name=name)
            for name, turn in turns.items()
        ]

    async def close(self) -> None:
        tasks, self._tasks = self._tasks, []
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await super().close()

    def can_be_outvoted(self) -> bool:
        """Return whether the store has a majority without this server; True while that is not known."""
        return not self._voters or can_be_outvoted(is_voter=self.record.is_voter, voters=self._voters)

    async def members(self) -> Sequence[Member]:
        """Return all members of the store, with their state."""
        return await list_members(self.client)

    async def renew_certificate(self) -> None:
        """Renew the certificates of etcd and of this process, with the current authorities. Raises OSError,
        HostError."""
        await asyncio.to_thread(renew_certificate, self.files, (self.record.host,), self._store_limits)
        self.client.use_tls(await asyncio.to_thread(client_tls, self.files, self.record, self._store_limits))

    async def end_member(self) -> None:
        """Stop etcd if it runs; it is started again at once. Raises ProcessFailedError."""
        await self._process.end()

    async def restart_member(self) -> None:
        """Restart etcd, so that it reads again which authorities it trusts. It first hands over leadership. Return when
        it answers.

        Raises StoreUnavailableError when it does not, ProcessFailedError.
        """
        await self._process.end()  # `_restart` then starts etcd again
        deadline = asyncio.get_running_loop().time() + RESTART_S
        while True:
            try:
                await self.client.call(STATUS, pb.Empty(), at=self._own_place, timeout_s=BUSY_INTERVAL_S)
            except StoreUnavailableError:
                if asyncio.get_running_loop().time() > deadline:
                    raise
                await asyncio.sleep(0.1)
            else:
                return

    async def invite_server(
        self, host: str, etcd: str = "", reached: Mapping[str, bool] | None = None
    ) -> MemberInvitation:
        """Prepare the store for another server's member. `etcd` is its version; `reached`: see `JoinRequest`. Raises
        JoinRefusedError, ConflictError, StoreError."""
        if reached:
            members = await self.members()
            check_joining_version([member.version for member in members], etcd)
            own = await choose_own_host(members, self.record.host, host, reached)
            if own != self.record.host:  # the move must end, also if the machine stops waiting
                await asyncio.shield(MemberAddress(self, partial(with_host, host=own)).move())
        names = {record.value.id: record.value.name for record in (await Tables(self).nodes.list()).items}
        peer_url = member_url(host, PEER_PORT)
        began_with = await add_member(self.client, peer_url, etcd, lambda node: names.get(NodeId(node), node))
        return MemberInvitation(
            began_with=began_with,
            others=(f"{_in_brackets(self.record.host)}:{self.record.store_port}", *self.record.others),
            authority_pem=self.files.authority.read_text(),
            authority_key_pem=self.files.authority_key.read_text(),
        )

    @contextlib.asynccontextmanager
    async def removing(self, node: NodeRecord, *, is_forced: bool) -> AsyncIterator[None]:
        """Wait after the block, which deletes a server's node, until `Upkeep` has removed its member. Raises
        ConflictError before the block if the other servers would have no majority, and after it if the member stays."""
        is_possible = can_leave(await self.members(), node.id)
        if not (is_possible or is_forced):
            raise ConflictError(
                f"node {node.name} cannot be removed now",
                why="too few other servers answer",
                fix="start or remove the silent servers first: zlayer cluster status",
            )
        yield
        deadline = self._clock.now() + REMOVAL_S
        while is_possible and not self._refused:  # refused: this server was the removed one
            with contextlib.suppress(StoreError):
                listed = (await self.client.call(MEMBERS, pb.MemberListRequest())).members
                if all(member.name != node.id for member in listed):
                    return
            if self._clock.now() > deadline:
                raise ConflictError(
                    f"node {node.name} is removed, but still has its vote",
                    fix="keep the machine running until `zlayer cluster status` no longer lists it",
                )
            await self._clock.sleep(BUSY_INTERVAL_S)

    async def _restart_when_exited(self) -> None:
        await self._process.ended()
        async with self._start_lock:
            if must_rejoin(self.files) and not self._has_rejoined:
                await self._rejoin()
            else:
                log.warning("etcd exited, restarting it", extra={"why": self._process.last_words()})
            await self._process.start(self.record)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(SETTLED_S):
                await self._process.ended()
            raise HostError("etcd exits right after its start", why=self._process.last_words())

    async def _discard_member(self, fault: Fault) -> None:
        """Stop etcd, and set its data aside. `_restart_when_exited` then creates a new member."""
        if self._has_discarded:  # the cause is still there, such as a disk that changes data
            raise HostError(
                "this server's copy of the store differs from the others again",
                where=str(self.files.data),
                fix=f"check its disk and memory; or on another server: zlayer node rm {self.record.node} --force",
            )
        if fault == "diverged":
            kept = {"kept": str(self.files.diverged)}
            log.warning("this server's copy of the store differs from the others, replacing it", extra=kept)
        else:
            log.warning("this server's copy of the store is from a snapshot, replacing it")
        async with self._start_lock:
            await self._process.end()
            await asyncio.to_thread(set_data_aside, self.files, fault)
            self.record = msgspec.structs.replace(self.record, id="")
            self._has_rejoined = False
        self._has_discarded = True
        self._upkeep = self._divergence = None
        self.client.removals += 1

    async def _rejoin(self) -> None:
        """Replace this server's member by a learner without data, which `Upkeep` promotes. Raises ConflictError,
        StoreError."""
        for member in (await self.client.call(MEMBERS, pb.MemberListRequest())).members:
            if member.name == self.record.node:  # `add_member` would miss one with a former address
                await self.client.call(REMOVE_MEMBER, pb.MemberRequest(id=member.id))
        others = await add_member(self.client, member_url(self.record.host, self.record.peer_port))
        began_with = (*others, initial_member(self.record))
        self.record = msgspec.structs.replace(self.record, id="", is_voter=False, began_with=began_with)
        await asyncio.to_thread(write_member, self.files.record, self.record)
        self._has_rejoined = True

    async def _follow_options(self) -> None:
        """Restart an etcd that an earlier release has started without a limit for its log."""
        await self._clock.sleep(CHECK_INTERVAL_S)
        if not self._process.has_option(snapshot_option()):
            await find_program(
                await asyncio.to_thread(last_version, self.files)
            )  # raises if etcd could not start again
            await restart_in_turn(self, self.record.node, self._restart_outdated)

    async def _restart_outdated(self) -> None:
        if not self._process.has_option(snapshot_option()):  # etcd may only have been starting
            log.info("restarting etcd with the options of this release")
            await self.restart_member()

    async def _maintain_members(self) -> None:
        await self._check_membership()
        if not self.record.id:  # the member was discarded
            return
        await asyncio.to_thread(remove_outdated_data, self.files)
        own = int(self.record.id, 16)
        self._divergence = self._divergence or DivergenceCheck(self.client, self._process, own)
        if fault := await self._divergence.find_fault(is_voter=self.record.is_voter):
            await self._discard_member(fault)
            return
        is_running_learner = not self.record.is_voter and self._process.is_running()
        if is_running_learner and not self._process.has_option(quota_option(self.record)):
            # An earlier release of zlayer started etcd with other options; restarting a learner delays no requests
            await self.restart_member()
        self._upkeep = self._upkeep or Upkeep(self, own)
        is_busy = await self._upkeep.turn()
        await self._clock.sleep(BUSY_INTERVAL_S if is_busy else CHECK_INTERVAL_S)

    async def _check_membership(self) -> None:
        """Update the list of members.

        Raises ForbiddenError when this server was removed, or its state was replaced. It then stops using the store,
        which it could otherwise still reach through the other members.
        """
        try:
            await check_not_replaced(self.client)
            await self._update_record()
        except ForbiddenError as exc:
            self._refused = str(exc)
            await self.client.close()
            raise

    async def _update_record(self) -> None:
        """Save this member's ID when it first has one, and the addresses of the other members."""
        record = self.record
        if not record.id:
            status = await self.client.call(STATUS, pb.Empty(), at=self._own_place)
            record = msgspec.structs.replace(record, id=f"{status.header.member_id:x}")
        listed = (await self.client.call(MEMBERS, pb.MemberListRequest())).members
        if record.id not in {f"{member.id:x}" for member in listed}:
            if self._has_successor(listed):
                await self._discard_member("outdated")
                return
            raise ForbiddenError(
                "this server was removed from the cluster",
                where=record.node,
                fix="stop zlayer serve here, then: zlayer uninstall, or join again with a new token",
            )
        others = tuple(
            urlsplit(member.client_urls[0]).netloc
            for member in listed
            if f"{member.id:x}" != record.id and member.client_urls
        )
        member_ids = frozenset(member.id for member in listed)
        if self._member_ids - member_ids:
            self.client.removals += 1
        self._member_ids = member_ids
        self._voters = sum(not member.is_learner for member in listed)
        is_voter = not next(member.is_learner for member in listed if f"{member.id:x}" == record.id)
        record = msgspec.structs.replace(self.record, id=record.id, others=others, is_voter=is_voter)
        if record != self.record:
            await asyncio.to_thread(write_member, self.files.record, record)
            self.record = record
            self.client.set_endpoints((self._own_place, *others))

    def _has_successor(self, listed: Sequence[pb.Member]) -> bool:
        """Whether this server has replaced its member after the snapshot from which it has booted. A clone of the
        machine has another address."""
        own_url = member_url(self.record.host, self.record.peer_port)
        return any(member.name == self.record.node and own_url in member.peer_urls for member in listed)


def _in_brackets(host: str) -> str:
    return f"[{host}]" if ":" in host else host
