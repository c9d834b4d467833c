"""Several servers over one store, of which one leads. Servers that are stopped, disconnected or killed never repeat a
decision."""

import asyncio
import contextlib
import random
from collections import Counter
from pathlib import Path

import msgspec
import pytest
from rig.control.fake_nodes import CONFIG, Cluster, running, shop
from rig.control.servers import ServerProcess
from rig.seeds import choose_seed

from zlayer.config import LeaderLimits
from zlayer.errors import CompactedError
from zlayer.model.allocation import Allocation
from zlayer.model.deployment import ManualScale

LEASE_S = 0.25
SHORT = msgspec.structs.replace(CONFIG, leader=LeaderLimits(lease_s=LEASE_S))


class Watcher:
    """Checks the allocations in every revision of the store for duplicates."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._found: dict[str, Allocation] = {}
        self.doubled: list[str] = []
        self.revision = 0

    async def run(self) -> None:
        records, store = self._cluster.tables.allocations, self._cluster.store
        with contextlib.suppress(CompactedError):
            async with store.watch(records.prefix, from_revision=1) as batches:
                async for batch in batches:
                    for event in batch.events:
                        self._found.pop(event.kv.key, None)
                        if event.kind == "put":
                            self._found[event.kv.key] = records.decode(event.kv)
                    running = Counter(one.name for one in self._found.values() if _keeps_place(one))
                    self.doubled += [f"{name} at {batch.revision}" for name, count in running.items() if count > 1]
                    self.revision = batch.revision


@pytest.mark.parametrize("rounds", [8, pytest.param(60, marks=pytest.mark.long)])
async def test_no_decision_is_repeated_whatever_happens_to_the_leader(tmp_path: Path, rounds: int) -> None:
    chance = random.Random(choose_seed())
    async with running(tmp_path, SHORT) as cluster, contextlib.AsyncExitStack() as stack:
        await cluster.kill_controllers()  # stop the controllers that run without an election
        watcher = Watcher(cluster)
        watching = asyncio.create_task(watcher.run())
        stack.callback(watching.cancel)
        servers = [ServerProcess(f"n{number}", cluster.store, SHORT, chance) for number in (1, 2, 3)]
        for server in servers:
            await stack.enter_async_context(server.running())
        await cluster.admission.admit(shop(scale=ManualScale()))
        leaders = set()
        for _ in range(rounds):
            leader = next((server for server in servers if server.election.is_held), chance.choice(servers))
            leaders.add(leader)
            leader.line.breaks = chance.choice((0.0, 0.0, 0.3))
            leader.line.hangs_at_write = chance.random() < 0.7
            leader.line.has_stopped.clear()
            wanted = chance.randint(0, 6)
            await cluster.admission.scale("shop", "web", wanted)
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(leader.line.has_stopped.wait(), 0.1)
            if chance.random() < 0.3:
                await cluster.admission.scale("shop", "web", wanted := chance.randint(0, 6))
            await cluster.until(lambda wanted=wanted: replicas(cluster) == wanted)
            leader.line.hangs_at_write = False
            leader.line.may_continue.set()
            await leader.line.settled()  # its remaining writes
            found = await cluster.store.range(cluster.tables.allocations.prefix)
            written = max((one.mod_revision for one in found.items), default=0)
            await cluster.until(lambda written=written: watcher.revision >= written)
            assert watcher.doubled == []
        for server in servers:
            server.line.breaks = 0.0
        await cluster.admission.scale("shop", "web", 3)
        await cluster.until(lambda: replicas(cluster) == 3)
        assert len(leaders) > 1
        assert watcher.revision > 0
        assert watcher.doubled == []


def _keeps_place(allocation: Allocation) -> bool:
    """Whether the replica keeps its place; another one may take the place of a replica that is stopping."""
    is_ending = allocation.draining_since is not None or allocation.yielding_since is not None
    return allocation.desired == "running" and not is_ending


def replicas(cluster: Cluster) -> int:
    """Return the number of replicas that should run."""
    return len(cluster.places("shop"))
