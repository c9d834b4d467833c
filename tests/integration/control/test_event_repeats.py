"""Repeated events become one record with a count, and events follow a corrected wall clock."""

from functools import partial
from pathlib import Path

import pytest

from zlayer.base.clock import ManualClock, SteadyClock, wall_step_s
from zlayer.config import RolloutLimits, StoreLimits
from zlayer.control import Decisions
from zlayer.model.decision import Decision
from zlayer.node.agent import NodeEvents
from zlayer.store import SqliteStore, Tables

NIGHT = 480  # turns of a crash loop, one each minute
event = partial(Decision, deployment="shop", service="web", replica=1, allocation="abc", revision=1)


def crash(attempt: int, at: float) -> list[Decision]:
    return [
        event(at=at, kind="started", message=f"attempt {attempt} in container zl-{attempt * 7919:016x}"),
        event(at=at + 1, kind="exited", level="warning", message=f"exited with code {137 if attempt == 1 else 1}"),
        event(at=at + 2, kind="restarted", message=f"attempt {attempt + 1} in {min(attempt, 60)} s: it exited"),
    ]


@pytest.mark.parametrize("trim_every", [5, NIGHT])
async def test_a_crash_loop_does_not_erase_the_night(tmp_path: Path, trim_every: int) -> None:
    clock = ManualClock()
    async with SqliteStore(tmp_path / "store", SteadyClock(), StoreLimits()) as store:
        decisions = Decisions(store, Tables(store), clock, RolloutLimits(), StoreLimits())
        scaled = [event(at=clock.now() - 9 + n, kind="scaled", message=f"{n} → {n + 1}") for n in range(3)]
        await decisions.append(*scaled)
        for attempt in range(1, NIGHT + 1):
            await decisions.append(*crash(attempt, clock.now()))
            clock.advance(60)
            if attempt % trim_every == 0:
                assert await decisions.trim() == 0
        events = await decisions.list()
    assert events[:6] == [*scaled, *crash(1, scaled[0].at + 9)]
    assert len(events) <= 40
    assert sum(event.count for event in events) == 3 + 3 * NIGHT
    folded = next(event for event in events if event.count > 1)
    assert (folded.kind, folded.first_at) == ("started", scaled[0].at + 9 + 60)


async def test_events_of_different_nights_stay_separate(tmp_path: Path) -> None:
    clock = ManualClock()
    async with SqliteStore(tmp_path / "store", SteadyClock(), StoreLimits()) as store:
        decisions = Decisions(store, Tables(store), clock, RolloutLimits(), StoreLimits())
        await decisions.append(*(event(at=clock.now() - days * 86400, kind="backed-up") for days in range(1, 6)))
        await decisions.trim()
        assert [event.count for event in await decisions.list()] == [1] * 5


async def test_a_corrected_wall_clock_reaches_the_events_of_server_and_node(tmp_path: Path) -> None:
    wall = [1000.0]
    clock, recorded = SteadyClock(lambda: wall[0], lambda: 5.0), list[Decision]()
    wall[0] += 3 * 3600

    class Recorder:
        async def record(self, batch: list[Decision]) -> None:
            recorded.extend(batch)
            raise TimeoutError  # ends the turn

    events = NodeEvents("node-1", Recorder(), clock)  # type: ignore[arg-type]
    events.note_node("repaired", "the network")
    with pytest.raises(TimeoutError):
        await events.turn()
    async with SqliteStore(tmp_path / "store", SteadyClock(), StoreLimits()) as store:
        tables = Tables(store)
        tables.wall_step_s = partial(wall_step_s, clock)
        decisions = Decisions(store, tables, clock, RolloutLimits(), StoreLimits())
        await decisions.append(event(at=clock.now(), kind="placed"))
        assert [event.at for event in (*recorded, *await decisions.list())] == wall * 2
        assert [event.at for event in await decisions.list_steady()] == [1000.0]
