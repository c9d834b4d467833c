"""New keys and tokens can be read at once, although the server's watch cache gets no updates."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from rig.data.backup_server import BackupServer
from rig.waiting import DEADLINE_S

from zlayer.config import LoopLimits, StoreLimits
from zlayer.control.nodes.join_tokens import JoinTokens
from zlayer.data import Backups
from zlayer.model.cluster_api import TokenRequest
from zlayer.model.ids import NodeId
from zlayer.model.security.access import ApiKeyRequest
from zlayer.security.access import Access
from zlayer.security.keys import Authority, create_authority, read_token
from zlayer.store import WatchCache


@pytest.fixture
async def server(tmp_path: Path) -> AsyncIterator[BackupServer]:
    async with BackupServer(tmp_path).running() as server:
        yield server


async def stale_cache(server: BackupServer) -> WatchCache:
    """Return a cache with the current state that gets no updates. Waiting for one fails after 0.2 s."""
    limits = StoreLimits(call_timeout_s=0.2)
    cache = WatchCache(server.store, server.tables.watched, server.clock, limits, LoopLimits())
    changed, following = cache.changed(), asyncio.create_task(cache.run())
    async with asyncio.timeout(DEADLINE_S):
        while cache.revision == 0:
            await changed.wait()
    following.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await following
    return cache


async def test_a_new_recovery_key_is_shown_despite_a_stale_cache(server: BackupServer) -> None:
    cache = await stale_cache(server)
    backups = Backups(server.tables, cache, server.sealer, server.clock, server.config, NodeId("n1"), "web-1")
    first = await server.backups.show_key()
    shown = await backups.show_key(is_new=True)
    assert shown.id != first.id
    assert shown == await server.backups.show_key()


async def test_a_new_api_key_is_shown_despite_a_stale_cache(server: BackupServer) -> None:
    access = Access(server.tables, await stale_cache(server), server.sealer, server.clock)
    made = await access.create_key(ApiKeyRequest(name="ci"), "ops")
    await server.cache.reached(await server.store.revision())
    elsewhere = Access(server.tables, server.cache, server.sealer, server.clock)
    assert elsewhere.verifier.principal(made.key).name == "ci"


async def test_a_new_join_token_is_shown_despite_a_stale_cache(server: BackupServer) -> None:
    async def authority() -> Authority:
        return Authority(*create_authority("the cluster's CA", server.clock.now()))

    async def servers() -> tuple[str, ...]:
        return ("127.0.0.1:1",)

    cache = await stale_cache(server)
    tokens = JoinTokens(server.tables, cache, server.sealer, server.clock, authority=authority, servers=servers)
    made = await tokens.create(TokenRequest())
    assert (await tokens.check(read_token(made.token))).id == made.id
    assert [token.id for token in await tokens.list()] == [made.id]
