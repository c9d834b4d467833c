"""Orders reach the nodes that a change affects at once, and the other nodes together after a pause. None misses the
latest."""

import asyncio
import contextlib
import itertools
import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from rig.link import Hub, serving
from rig.waiting import until

from zlayer.control.dispatch import publisher
from zlayer.errors import RecordUnreadableError
from zlayer.model.deployment import ImageSpec, Service
from zlayer.model.ids import NodeId
from zlayer.model.orders import NodeOrders

WEB = Service(name="web", image=ImageSpec(name="web:1"))


@contextlib.asynccontextmanager
async def received_orders(hub: Hub, node: str) -> AsyncIterator[list[NodeOrders]]:
    """Collect the orders that a node receives, the latest last."""
    orders_log: list[NodeOrders] = []

    async def follow() -> None:
        async for orders in hub.upstream.orders(NodeId(node)):
            orders_log.append(orders)

    task = asyncio.create_task(follow())
    try:
        await until(lambda: orders_log)
        yield orders_log
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


def assigned_allocations(orders_log: list[NodeOrders]) -> list[str]:
    return [assignment.allocation.id for assignment in orders_log[-1].assignments]


async def test_unaffected_nodes_get_orders_after_the_pause(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with serving(tmp_path / "store") as hub:
        monkeypatch.setattr(publisher, "PAUSE_S", 3600.0)
        async with received_orders(hub, "n2") as two, received_orders(hub, "n3") as three:
            for name in ("one", "two"):
                await hub.deploy(WEB, "n2", name)
                await until(lambda name=name: f"{name}-web" in assigned_allocations(two))
            assert len(three) == 1
            await hub.deploy(WEB, "n3", "three")
            await until(lambda: assigned_allocations(three) == ["three-web"])
            assert three[-1].revision > two[-1].revision
        monkeypatch.setattr(publisher, "PAUSE_S", 0.01)
        async with received_orders(hub, "n2") as two, received_orders(hub, "n3") as three:
            await hub.deploy(WEB, "n2", "four")
            await until(lambda: two[-1].revision == three[-1].revision == hub.cache.revision)
            assert two[-1].routing is three[-1].routing


async def test_the_pause_is_as_long_as_the_last_round(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """So that slow rounds, with thousands of services, leave time for requests."""
    async with serving(tmp_path / "store") as hub:
        build, rounds = hub.upstream._build_orders, []

        async def slow_build(*args: object) -> object:
            rounds.append(time.monotonic())
            await asyncio.sleep(0.1)
            return await build(*args)

        monkeypatch.setattr(hub.upstream._publisher, "_build_orders", slow_build)
        async with received_orders(hub, "n2") as two:
            await hub.deploy(WEB, "n3")
            await until(lambda: two[-1].revision == hub.cache.revision)
        assert all(later - earlier >= 0.2 for earlier, later in itertools.pairwise(rounds))
        assert len(rounds) > 1


async def test_an_unreadable_record_is_an_error_for_the_caller_until_it_is_removed(tmp_path: Path) -> None:
    async with serving(tmp_path / "store") as hub:
        await hub.deploy(WEB, "n2")
        await hub.store.put("allocations/feed", b"no record")
        await hub.known()
        for node in ("n2", "n3", "n2"):
            with pytest.raises(RecordUnreadableError):
                await anext(hub.upstream.orders(NodeId(node)))
        await hub.store.delete("allocations/feed")
        async with received_orders(hub, "n2") as two:
            assert assigned_allocations(two) == ["shop-web"]
