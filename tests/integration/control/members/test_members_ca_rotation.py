"""The certificate authority of the store's members, with short lifetimes: it is replaced while the members serve."""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from rig.control.member_stores import CLOCK, Server, note_node, servers
from rig.waiting import until

from zlayer.base.aio import supervise
from zlayer.config import StoreLimits
from zlayer.control.members.credentials import read_signer
from zlayer.errors import ConflictError, StoreUnavailableError
from zlayer.model.cluster import EtcdTls
from zlayer.security.keys import valid_between
from zlayer.store import Tables
from zlayer.store.etcd import EtcdClient
from zlayer.store.etcd import messages_pb2 as pb
from zlayer.store.etcd.calls import STATUS

pytestmark = pytest.mark.long


@contextlib.asynccontextmanager
async def upkeep_running(made: list[Server]) -> AsyncIterator[None]:
    """Run the upkeep loops of these servers."""
    turns = [
        asyncio.create_task(supervise(one.record.node, one.authority.turn, CLOCK, one.config.loop)) for one in made
    ]
    try:
        yield
    finally:
        for turn in turns:
            turn.cancel()
        await asyncio.gather(*turns, return_exceptions=True)


async def answers(one: Server, tls: EtcdTls) -> bool:
    """Return whether a member accepts a new connection with these certificates."""
    line = EtcdClient((one.place,), tls, one.config.store)
    try:
        await line.call(STATUS, pb.Empty(), timeout_s=2)
    except StoreUnavailableError:
        return False
    finally:
        await line.close()
    return True


async def test_certificates_are_renewed_while_the_store_is_open(tmp_path: Path) -> None:
    limits = StoreLimits(certificate_life_s=6.0)
    async with servers(tmp_path, 1, limits, limits) as (server,), upkeep_running([server]):
        begun, before = time.time(), server.tls()
        first = valid_between(server.files.chain.read_text())[1]
        assert first <= begun + 6
        await until(lambda: time.time() > first + 1)
        assert valid_between(server.files.chain.read_text())[1] > time.time()
        assert not await answers(server, before)
        assert await answers(server, server.tls())
        server.store.client.use_tls(server.tls())
        await server.store.put("k", b"1")


async def test_certificates_are_renewed_while_a_new_authority_waits_for_a_server(tmp_path: Path) -> None:
    limits = StoreLimits(certificate_life_s=6.0)
    async with servers(tmp_path, 1, limits, limits) as (server,):
        await note_node(server.store, "n9")
        async with upkeep_running([server]):
            await server.authority.start_replacement()
            await until(lambda: "waits for n9" in server.authority.waits)
            first = valid_between(server.files.chain.read_text())[1]
            await until(lambda: time.time() > first + 1)
            assert valid_between(server.files.chain.read_text())[1] > time.time()
            assert await answers(server, server.tls())


async def test_an_expiring_authority_that_cannot_be_replaced_is_reported(tmp_path: Path) -> None:
    limits = StoreLimits(authority_life_s=3600.0)
    async with servers(tmp_path, 1, limits, StoreLimits(authority_life_s=200.0)) as (server,):
        await note_node(server.store, "n9")
        async with upkeep_running([server]):
            await until(lambda: "waits for n9" in server.authority.problem)
            assert "it ends on 20" in server.authority.problem
            with pytest.raises(ConflictError, match="already being replaced"):
                await server.authority.start_replacement()
            await Tables(server.store).nodes.delete("n9")  # like `zlayer node rm`
            await until(lambda: server.authority.problem == "")
            assert server.authority.until > time.time() + 3000


async def test_a_new_authority_takes_over_while_three_servers_serve(tmp_path: Path) -> None:
    limits = StoreLimits(try_timeout_s=1.0)
    async with servers(tmp_path, 3, limits, limits) as made:
        first = made[0]
        before, signer = first.tls(), read_signer(first.files)
        written: list[int] = []
        unconfirmed = 0

        async def write() -> None:
            nonlocal unconfirmed
            for number in range(10**9):
                try:
                    await first.store.put(f"k/{number:06}", b"%d" % number)
                    written.append(number)
                except StoreUnavailableError:
                    unconfirmed += 1

        writing = asyncio.create_task(write())
        async with upkeep_running(made):
            await first.authority.start_replacement()
            await until(lambda: all(signer not in one.files.authority.read_text() for one in made))
            await until(lambda: all(not one.authority.waits for one in made))
        writing.cancel()
        await asyncio.gather(writing, return_exceptions=True)
        assert len({read_signer(one.files) for one in made}) == 1
        for one in made:
            assert await answers(one, made[1].tls())
            assert not await answers(one, before)
        page = await made[2].store.range("k/")
        assert {int(kv.value) for kv in page.items} >= set(written)
        print(f"{len(written)} writes confirmed, {unconfirmed} not")
        assert len(written) > 100
