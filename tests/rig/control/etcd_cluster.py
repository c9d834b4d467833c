"""Several members of one store as real processes, and the code that maintains them."""

import asyncio
import contextlib
from collections.abc import Callable
from pathlib import Path

from rig.etcd import Etcd
from rig.waiting import DEADLINE_S
from zlayer.config import StoreLimits
from zlayer.control.members.upkeep import Upkeep, add_member, list_members
from zlayer.control.members.voters_core import Member
from zlayer.errors import StoreUnavailableError
from zlayer.model.ids import NodeId
from zlayer.model.node import NodeRecord
from zlayer.store import Tables
from zlayer.store.etcd import EtcdStore
from zlayer.store.etcd import messages_pb2 as pb
from zlayer.store.etcd.calls import RANGE, STATUS

QUICK = StoreLimits(try_timeout_s=1.0)


class Servers:
    """The members, and a store client that knows all of them."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.running: list[Etcd] = []
        self.store: EtcdStore

    async def add(self) -> Etcd:
        """Add a member as `zlayer join --server` does."""
        number = len(self.running) + 1
        one = Etcd(self._folder / f"n{number}", self.running[0] if self.running else None)
        self.running.append(one)
        if number == 1:
            one.start()
            await one.empty()
            self.store = one.store(QUICK)
            await self.store.open()
        else:
            one.set_initial_members(await add_member(self.store.client, one.peer_url))
            one.start()
        name = f"n{number}"
        record = NodeRecord(id=NodeId(name), name=name, version="", cpu_millicores=0, memory_bytes=0)
        await Tables(self.store).nodes.put(name, record)
        self.store.client.set_endpoints([each.place for each in self.running])
        return one

    async def wait_until_caught_up(self, member: Etcd) -> int:
        """Wait until a member has applied all writes so far; return its id."""
        line = self.store.client
        revision = (await line.call(RANGE, pb.RangeRequest(key=b"k"))).header.revision
        async with asyncio.timeout(DEADLINE_S):
            while True:
                found = (await line.call(STATUS, pb.Empty(), at=member.place)).header
                if found.revision >= revision:
                    return found.member_id

    def remove_member(self, place: str) -> None:
        """Kill the member at this address, and stop sending requests to it."""
        for one in self.running:
            if one.place == place:
                one.kill()
        self.running = [one for one in self.running if one.place != place]
        self.store.client.set_endpoints([one.place for one in self.running])

    async def until(self, condition: Callable[[list[Member]], bool]) -> list[Member]:
        """Run the upkeep of every server until the condition holds for the list of members."""
        async with asyncio.timeout(DEADLINE_S):
            while True:
                found = list(await list_members(self.store.client))
                if condition(found):
                    return found
                for one in found:
                    if one.answers:
                        self.store.client.set_endpoints([one.place, *(each.place for each in self.running)])
                        await Upkeep(self.store, one.id).turn()
                await asyncio.sleep(0.05)


def voters(found: list[Member]) -> int:
    return sum(not one.is_learner for one in found)


async def fill(store: EtcdStore, count: int) -> None:
    """Overwrite one key until the data file is large: only old revisions use its space."""
    for _ in range(count):
        await store.put("large", b"x" * StoreLimits().max_value_bytes)


async def write_on(store: EtcdStore) -> None:
    while True:
        with contextlib.suppress(StoreUnavailableError):  # a member does not answer while it is defragmented
            await store.put("small", b"")
        await asyncio.sleep(0.05)


async def three(servers: Servers) -> None:
    for count in (2, 3):
        await servers.add()
        await servers.until(lambda found, count=count: len(found) == count and all(one.answers for one in found))
    await servers.until(lambda found: voters(found) == 3)


async def two(servers: Servers) -> None:
    """Add a second server, which remains a learner."""
    await servers.add()
    await servers.until(lambda found: len(found) == 2 and all(one.answers for one in found))
