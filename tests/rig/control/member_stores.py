"""The store's members on several servers, each with its own folders and ports, maintained as by `zlayer serve`."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec

from rig.control.pebble import free_ports
from rig.waiting import DEADLINE_S, until
from zlayer.base.clock import SteadyClock
from zlayer.base.paths import Paths
from zlayer.config import Config, StoreLimits
from zlayer.control.members import MemberAuthority, finish_store_change, follow_authority, select_store, stop_member
from zlayer.control.members.command_core import MemberFiles, initial_member
from zlayer.control.members.conversion import convert_to_etcd
from zlayer.control.members.credentials import client_tls, write_authority
from zlayer.control.members.local_member import write_member
from zlayer.control.members.store import MemberStore
from zlayer.control.members.upkeep import add_member
from zlayer.model.cluster import EtcdTls, MemberRecord
from zlayer.model.ids import NodeId
from zlayer.model.node import NodeRecord
from zlayer.security.keys import Keyring, new_key
from zlayer.store import SqliteStore, Tables

CLOCK = SteadyClock()
RING = Keyring(keys=(new_key(1.0),))


class Server:
    """One server's member of the store, with the loop that renews its certificates."""

    def __init__(self, folder: Path, name: str, limits: StoreLimits) -> None:
        self.config = Config(data_dir=str(folder / name), run_dir=str(folder / name / "run"), store=limits)
        self.paths = Paths.of(self.config)
        self.files = MemberFiles(self.paths.member)
        store_port, peer_port = free_ports(2)
        self.record = MemberRecord(
            node=NodeId(name),
            cluster="c1",
            host="127.0.0.1",
            began_with=(),
            store_port=store_port,
            peer_port=peer_port,
        )
        self.place = f"127.0.0.1:{store_port}"
        self.store: MemberStore
        self.authority: MemberAuthority

    async def begin(self, limits: StoreLimits) -> None:
        """Create the store like `zlayer cluster init`, with an authority that has these limits."""
        async with SqliteStore(self.paths.store, CLOCK, limits) as old:
            await convert_to_etcd(self.paths, old, self.record, limits)
        await finish_store_change(self.paths, limits)
        await self.open()
        await note_node(self.store, self.record.node)

    async def join(self, first: "Server") -> None:
        """Join like `zlayer join --server`."""
        # otherwise the first server removes the member as one of a removed node
        await note_node(first.store, self.record.node)
        others = await add_member(first.store.client, initial_member(self.record).partition("=")[2])
        write_authority(self.files, first.files.authority.read_text(), first.files.authority_key.read_bytes())
        began_with = (*others, initial_member(self.record))
        write_member(
            self.files.record, msgspec.structs.replace(self.record, began_with=began_with, others=(first.place,))
        )
        await self.open()

    async def open(self) -> None:
        store = select_store(self.paths, CLOCK, self.config)
        await store.open()
        assert isinstance(store, MemberStore)
        self.store = store
        authority = follow_authority(store, Tables(store), RING, CLOCK, self.config.store)
        assert authority is not None
        self.authority = authority

    def tls(self) -> EtcdTls:
        return client_tls(self.files, self.record, self.config.store)


async def note_node(store: MemberStore, name: str) -> None:
    record = NodeRecord(id=NodeId(name), name=name, version="", cpu_millicores=0, memory_bytes=0)
    await Tables(store).nodes.put(name, record)


@contextlib.asynccontextmanager
async def servers(folder: Path, count: int, limits: StoreLimits, first: StoreLimits) -> AsyncIterator[list[Server]]:
    made = [Server(folder, f"n{number}", limits) for number in range(1, count + 1)]
    try:
        await made[0].begin(first)
        for number, one in enumerate(made[1:], 2):
            await one.join(made[0])
            await until(lambda number=number: len(made[0].store.record.others) == number - 1)
        async with asyncio.timeout(DEADLINE_S):
            while True:
                if count % 2 == 0 or not any(one.is_learner for one in await made[0].store.members()):
                    break
                await asyncio.sleep(0.1)
        yield made
    finally:
        for one in made:
            with contextlib.suppress(AttributeError):
                await one.store.close()
            await stop_member(one.paths, limits)
