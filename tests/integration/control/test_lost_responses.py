"""Invariant: a user's change succeeds, and takes effect exactly once, whichever of its writes get no response."""

import asyncio
import random

import msgspec
import pytest
from rig.control.control_plane import CONFIG, serving, shop

from zlayer.config import StoreLimits
from zlayer.errors import LeaseExpiredError
from zlayer.model.security.secrets import SecretRequest
from zlayer.store import Put
from zlayer.store.protocol import UnconfirmedWriteError, absent


class LossyNetwork:
    """Loses or delays a store's transactions, or loses their responses."""

    def __init__(self, store, seed):
        self._txn, store.txn = store.txn, self.txn
        self._random = random.Random(seed)
        self._delayed = []
        self.failures = 0

    async def txn(self, *request):
        if self._random.random() < 0.5:
            await self.deliver_delayed()
        match self._random.choice(("answered", "answered", "request lost", "response lost", "delayed")):
            case "answered":
                return await self._txn(*request)
            case "response lost":
                await self._txn(*request)
            case "delayed":
                self._delayed.append(request)
        self.failures += 1
        raise UnconfirmedWriteError("no response")

    async def deliver_delayed(self):
        while self._delayed:
            await self._txn(*self._delayed.pop())


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.long) for seed in (2, 3, 4))])
async def test_each_deploy_and_restart_creates_one_revision(tmp_path, seed):
    async with serving(tmp_path, controllers=False) as plane:
        network = LossyNetwork(plane.store, seed)
        for revision in range(1, 16, 3):
            answer = await plane.deploy(shop(tag=f"v{revision}"))
            assert (answer.status, answer.json.get("revision")) == (201, revision), answer.json
            restarted = await asyncio.gather(*(plane.admission.restart_all("shop") for _ in range(2)))
            assert [record.revision for record in restarted] == [revision + 1, revision + 2]
        await network.deliver_delayed()
        assert (await plane.tables.deployments.get("shop")).value.revision == 15
        assert network.failures > 0


@pytest.mark.parametrize("seed", range(5))
async def test_each_value_of_a_secret_creates_one_version(tmp_path, seed):
    async with serving(tmp_path, controllers=False) as plane:
        network = LossyNetwork(plane.store, seed)
        for version in range(1, 9):
            view, is_changed = await plane.secrets.put("key", SecretRequest(text=f"value {version}"))
            assert (view.version, is_changed) == (version, True)
        await network.deliver_delayed()
        assert (await plane.tables.secrets.get("key")).value.version == 8
        assert network.failures > 0


@pytest.mark.parametrize("seed", range(5))
async def test_only_the_winner_of_a_conflict_is_told_that_it_has_written(tmp_path, seed):
    async with serving(tmp_path, controllers=False) as plane:
        LossyNetwork(plane.store, seed)
        for key in "abcd":
            puts = [Put(key, b"%d" % writer) for writer in range(3)]
            writes = (plane.cache.write(plane.tables, [absent(key)], [put], receipt=put) for put in puts)
            winners = [put.value for put, won in zip(puts, await asyncio.gather(*writes), strict=True) if won]
            assert winners == [(await plane.store.get(key)).value]


@pytest.mark.parametrize("later", [UnconfirmedWriteError("no response"), LeaseExpiredError("nothing was written")])
async def test_a_write_stays_unconfirmed_if_its_repetitions_fail(tmp_path, later):
    errors = iter([UnconfirmedWriteError("it may still be written")])

    async def fail(*_):
        raise next(errors, later)

    config = msgspec.structs.replace(CONFIG, store=StoreLimits(call_timeout_s=2.0))
    async with serving(tmp_path, config, controllers=False) as plane:
        plane.store.txn = fail
        answer = await plane.deploy(shop())
        assert (answer.status, answer.json["message"]) == (503, "it may still be written")
