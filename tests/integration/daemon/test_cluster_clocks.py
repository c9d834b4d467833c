"""Servers whose clocks differ, as seen in their reports."""

import asyncio
from pathlib import Path

from rig.control.control_plane import CONFIG, NODE, serving
from rig.waiting import DEADLINE_S

from zlayer.daemon.cluster.clocks import ServerClocks
from zlayer.model.ids import NodeId
from zlayer.model.node import NodeRecord, NodeStats


async def test_a_server_whose_clock_is_ahead_is_named_until_it_is_correct(tmp_path: Path) -> None:
    async with serving(tmp_path, CONFIG) as plane:
        clocks = ServerClocks(plane.tables, plane.cache, plane.clock, NODE)
        for node, role in (("other", "server"), ("worker", "worker")):
            record = NodeRecord(id=NodeId(node), name=node, version="1", cpu_millicores=1, memory_bytes=1, role=role)
            await plane.tables.nodes.put(node, record)

        async def report(ahead_s: float) -> None:
            for _ in range(3):
                for node in ("other", "worker"):
                    await plane.tables.stats.put(node, NodeStats(node=NodeId(node), at=plane.clock.now() + ahead_s))
                await plane.cache.reached(await plane.store.revision())
                async with asyncio.timeout(DEADLINE_S):
                    await clocks.turn()

        await report(0.0)
        assert clocks.problem == ""
        await report(600.0)
        assert "that of other is 600 s ahead" in clocks.problem
        assert "worker" not in clocks.problem
        await report(0.0)
        assert clocks.problem == ""
