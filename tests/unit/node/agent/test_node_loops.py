"""The agent's loops for events, orphans and stats."""

import asyncio

import pytest
from rig.node.agent_rig import FakeNetwork, FakeProxy, FakeUpstream
from rig.waiting import DEADLINE_S

from zlayer.base.clock import ManualClock
from zlayer.errors import RuntimeFailedError, StoreUnavailableError
from zlayer.model.edge.traffic import Traffic
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.node import NodeRecord
from zlayer.node.agent.events import MAX_QUEUED, TEXT_CAP, NodeEvents
from zlayer.node.agent.orphans import Orphans
from zlayer.node.agent.reports import STATS_BURST, STATS_PAUSE_S, StatsReporter
from zlayer.node.runtime import MockRuntime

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


class PauseClock(ManualClock):
    """Records each sleep, and advances the time instead of waiting."""

    def __init__(self) -> None:
        super().__init__()
        self.pauses: list[float] = []

    async def sleep(self, seconds_s: float) -> None:
        self.pauses.append(round(max(0.0, seconds_s), 3))
        self.advance(max(0.0, seconds_s))


def stats_reporter(clock: ManualClock, proxy: FakeProxy) -> StatsReporter:
    node = NodeRecord(id=NODE, name="n", version="1", cpu_millicores=1000, memory_bytes=1 << 30)
    return StatsReporter(node, FakeUpstream(), MockRuntime(clock), proxy, clock)


async def report_routings(reporter: StatsReporter, revisions: range) -> None:
    async with asyncio.timeout(DEADLINE_S):
        for revision in revisions:
            reporter.note_routing(revision)
            await reporter.turn()


async def test_a_few_routings_are_reported_at_once_and_a_long_series_with_pauses() -> None:
    clock = PauseClock()
    await report_routings(stats_reporter(clock, FakeProxy()), range(1, STATS_BURST + 3))
    assert clock.pauses == [0.0] * STATS_BURST + [STATS_PAUSE_S] * 2


async def test_a_waiting_request_is_reported_before_the_next_record_is_due() -> None:
    clock, upstream = PauseClock(), FakeUpstream()
    node = NodeRecord(id=NODE, name="n", version="1", cpu_millicores=1000, memory_bytes=1 << 30)
    reporter = StatsReporter(node, upstream, MockRuntime(clock), FakeProxy(), clock)
    await report_routings(reporter, range(1, 2))
    first = upstream.stats
    reporter.send_now()
    async with asyncio.timeout(DEADLINE_S):
        await reporter.turn()
    assert upstream.stats is not first
    assert clock.pauses == [0.0, 0.0]


async def test_the_findings_for_the_own_server_have_the_last_traffic(monkeypatch: pytest.MonkeyPatch) -> None:
    clock, proxy = PauseClock(), FakeProxy()
    monkeypatch.setattr(proxy, "traffic", lambda: Traffic(at=clock.now(), generation=7))
    reporter = stats_reporter(clock, proxy)
    await report_routings(reporter, range(1, 2))
    traffic = reporter.read_findings().traffic
    assert traffic is not None
    assert traffic.generation == 7


async def test_many_reports_during_a_drain_do_not_delay_the_next_one() -> None:
    clock, proxy = PauseClock(), FakeProxy()
    reporter = stats_reporter(clock, proxy)
    reporter.draining = frozenset({AllocationId("a")})
    proxy.open = {AllocationId("a"): 1}
    await report_routings(reporter, range(1, 301))
    proxy.open = {}
    await report_routings(reporter, range(301, 302))
    assert clock.pauses == [STATS_PAUSE_S]
