"""A node's fences at its start, when its record changes, and while only the standby answers."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from zlayer.config import NodeLimits
from zlayer.errors import StoreUnavailableError
from zlayer.model.deployment import ImageSpec, Placement, Service, StandbyPolicy
from zlayer.model.editions import KNOWN
from zlayer.model.node import NodeRecord
from zlayer.node.agent.fence import Fence
from zlayer.node.agent.node_fence import NodeFence, Running

SERVER = NodeRecord(id="n", name="n", version="0", cpu_millicores=1, memory_bytes=1, editions=KNOWN, is_fenced=True)
DB = Service(name="db", image=ImageSpec(name="db:1"), placement=Placement(singleton=True), standby=StandbyPolicy())
NO_PID = 2**30


def start(folder: Path, now: list[float], node: NodeRecord = SERVER) -> NodeFence:
    limits, running = NodeLimits(), [Running("a", DB, NO_PID)]
    fence = NodeFence(node, folder, limits, lambda path: Fence(path, limits, now=lambda: now[0]), lambda: running)
    fence.adopt()
    return fence


def test_only_a_server_that_starts_to_fence_gets_new_time(tmp_path: Path) -> None:
    assert not start(tmp_path, [1000.0]).is_closed(DB, "a")
    assert start(tmp_path, [1000.0], replace(SERVER, role="worker")).is_closed(DB, "a")
    (tmp_path / "fence.json").write_text(f'{{"heard_at": 905, "kill_at": 1005, "processes": [[{NO_PID}, 1]]}}')
    assert start(tmp_path, [1000.0]).is_closed(DB, "a")


@pytest.mark.parametrize("was_fenced", [True, False])
async def test_a_node_fences_while_its_record_may_say_so(tmp_path: Path, was_fenced: bool) -> None:
    async def lose_answer(_: NodeRecord) -> None:
        raise StoreUnavailableError("no answer")

    fence = start(tmp_path, now := [1000.0], replace(SERVER, is_fenced=was_fenced))
    with pytest.raises(StoreUnavailableError):
        await fence.register(lose_answer, is_fenced=not was_fenced)
    now[0] += 90
    assert fence.is_closed(DB, "a")


@pytest.mark.parametrize(("edition", "flushed", "stops_at"), [(5, 101, 1130), (5, 100, 1090), (4, 101, 1090)])
async def test_only_newly_confirmed_log_is_contact(tmp_path: Path, edition: int, flushed: int, stops_at: int) -> None:
    async def run(*_: object) -> str:
        return answers.pop(0)

    fence, answers = start(tmp_path, now := [1000.0]), ["100|100|1", f"200|{flushed}|2"]
    fence.note_edition(edition)
    for now[0] in (1050.0, 1080.0):
        await fence.ask_standbys(run)
    now[0] = stops_at - 1
    assert not fence.is_closed(DB, "a")
    assert fence.is_closed(DB, "another") == (stops_at > 1090)
    now[0] = stops_at
    assert fence.is_closed(DB, "a")
