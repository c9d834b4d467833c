"""The agent's loops for events, orphans and stats."""

import asyncio
import contextlib

import pytest
from rig.agent_rig import FakeNetwork, FakeProxy, FakeUpstream

from zlayer.agent.events import MAX_QUEUED, TEXT_CAP, NodeEvents
from zlayer.agent.orphans import Orphans
from zlayer.agent.reports import STATS_BURST, STATS_PAUSE_S, StatsReporter
from zlayer.aio import cancel_and_wait
from zlayer.clock import ManualClock
from zlayer.errors import RuntimeFailedError, StoreUnavailableError
from zlayer.model.ids import NodeId
from zlayer.model.node import NodeRecord
from zlayer.runtime import MockRuntime

NODE = NodeId("n")


async def one_turn(events: NodeEvents) -> None:
    turn = asyncio.create_task(events.turn())
    await asyncio.sleep(0)
    turn.cancel()
    await asyncio.gather(turn, return_exceptions=True)


async def test_an_event_that_cannot_be_written_is_written_later() -> None:
    upstream = FakeUpstream()
    events = NodeEvents(NODE, upstream, ManualClock())
    events.note_node("repaired", "a link")
    upstream.failures = [StoreUnavailableError("away")]
    with pytest.raises(StoreUnavailableError):
        await events.turn()
    await one_turn(events)
    assert [one.message for one in upstream.decisions] == ["n: a link"]


async def test_events_are_bounded_in_number_and_length() -> None:
    upstream = FakeUpstream()
    events = NodeEvents(NODE, upstream, ManualClock())
    for number in range(MAX_QUEUED + 5):
        events.note_node("x", f"{number} " + "y" * 10_000)
    await one_turn(events)
    assert (len(upstream.decisions), events.dropped) == (MAX_QUEUED, 5)
    assert upstream.decisions[0].message.startswith("n: 5 ")
    assert max(len(one.message) for one in upstream.decisions) == TEXT_CAP + 1


class StubbornRuntime:
    """Deletes all containers except those in `held`, which have a process stuck in the kernel."""

    def __init__(self) -> None:
        self.held = {"zl-b"}
        self.deleted: list[str] = []

    async def delete(self, container: str) -> None:
        if container in self.held:
            raise RuntimeFailedError(f"{container} does not end")
        self.deleted.append(container)


async def test_an_orphan_that_cannot_be_removed_is_retried_and_delays_no_other() -> None:
    runtime, network = StubbornRuntime(), FakeNetwork()
    orphans = Orphans(runtime, network, lambda name: name == "zl-mine")  # type: ignore[arg-type]
    await orphans.remove(["zl-a", "zl-b", "zl-c", "zl-mine"])
    assert runtime.deleted == ["zl-a", "zl-c"]
    with pytest.raises(RuntimeFailedError):
        await orphans.turn()
    runtime.held.clear()
    await orphans.turn()
    assert runtime.deleted == ["zl-a", "zl-c", "zl-b"]


async def test_a_few_routings_are_reported_at_once_and_a_long_series_with_pauses() -> None:
    clock, upstream = ManualClock(), FakeUpstream()
    node = NodeRecord(id=NODE, name="n", version="1", cpu_millicores=1000, memory_bytes=1 << 30)
    reporter = StatsReporter(node, upstream, MockRuntime(clock), FakeProxy(), clock)

    async def report_all() -> None:
        while True:
            await reporter.turn()

    async def is_reported(revision: int, within_s: float) -> bool:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(within_s):
                while upstream.stats is None or upstream.stats.routing_revision != revision:  # noqa: ASYNC110
                    await asyncio.sleep(0.001)
                return True
        return False

    task = asyncio.create_task(report_all())
    try:
        for revision in range(1, STATS_BURST + 2):
            reporter.note_routing(revision)
            assert await is_reported(revision, 10)
        reporter.note_routing(100)
        assert not await is_reported(100, 0.05)
        clock.advance(2 * STATS_PAUSE_S)
        assert await is_reported(100, 10)
    finally:
        await cancel_and_wait(task)
