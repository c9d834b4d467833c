"""When commits wait for a standby, and when it takes over."""

import pytest
from msgspec.structs import replace

from zlayer.config import NodeLimits
from zlayer.data.standby import commits_core, steps_core
from zlayer.data.standby.commits_core import Commits, Stall, follow_stall, names_of
from zlayer.model.node import OutageRecord
from zlayer.model.storage.standbys import LogMark, StandbyRecord

PLAIN = StandbyRecord(state="streaming", since=0.0, copy="copy", build="b", current_at=100.0)
BEGUN = replace(PLAIN, period="p")
SYNCHRONOUS = replace(BEGUN, is_synchronous=True)
WAITING = Commits(names=names_of("p"), saved_names=names_of("p"), position=50, flushed=40, is_awaited=True)
UNSET = {"names": "", "saved_names": ""}
SILENT = {"outage": OutageRecord(state="unknown", since=110.0)}
GONE = {"outage": OutageRecord(state="gone", since=110.0), "stopped": "unless replicating", "quiet_s": 110}
FULL = {"machine_fault": "the disk is full", "faulty_s": 30}


@pytest.mark.parametrize(
    ("record", "seen", "barrier", "step"),
    [
        (PLAIN, UNSET, None, "begin"),
        (PLAIN, UNSET | {"position": 2**30}, None, "wait"),
        (PLAIN, UNSET | {"flushed": None}, None, "wait"),
        (PLAIN, UNSET | {"is_fixed": True}, None, "wait"),
        (PLAIN, {"names": "*", "saved_names": "*"}, None, "wait"),
        (PLAIN, {}, None, "end"),
        (BEGUN, {"is_awaited": False}, None, "wait"),
        (BEGUN, {}, None, "note barrier"),
        (BEGUN, {}, 41, "wait"),
        (BEGUN, {}, 40, "confirm"),
        (BEGUN, {"names": names_of("q"), "saved_names": names_of("q")}, 40, "end"),
        (SYNCHRONOUS, {"flushed": None}, 40, "wait"),
        (SYNCHRONOUS, {"saved_names": ""}, 40, "end"),
        (SYNCHRONOUS, {"names": ""}, 40, "end"),
        *((SYNCHRONOUS, {"level": level}, 40, "end") for level in ("off", "local", "remote_write")),
    ],
)
def test_when_commits_wait(record, seen, barrier, step) -> None:
    assert (
        commits_core.next_step(record, replace(WAITING, **seen), obstacle="", stalled_s=4, barrier=barrier)[0] == step
    )


@pytest.mark.parametrize(("flushed", "since"), [(40, 1.0), (None, 1.0), (41, 9.0), (50, None)])
def test_only_progress_ends_a_stall(flushed, since) -> None:
    stall = follow_stall(Stall(40, 1.0), replace(WAITING, flushed=flushed), 9.0)
    assert (stall and stall.since) == since


@pytest.mark.parametrize(
    ("record", "facts", "action"),
    [
        (SYNCHRONOUS, SILENT | {"unreached_s": 3}, "take over"),
        (SYNCHRONOUS, GONE | {"unreached_s": 2}, "wait"),
        (SYNCHRONOUS, SILENT | {"unreached_s": 3, "is_outdated": True}, "build again"),
        (SYNCHRONOUS, {"unreached_s": 60}, "watch"),
        (SYNCHRONOUS, {"unanswered_s": 60}, "watch"),
        (SYNCHRONOUS, {"unanswered_s": 20, "unreached_s": 3}, "take over"),
        (SYNCHRONOUS, FULL, "take over"),
        (SYNCHRONOUS, FULL | {"faulty_s": 29}, "watch"),
        (SYNCHRONOUS, FULL | {"operation": "it is being restored"}, "watch"),
        (SYNCHRONOUS, {"is_home_empty": True}, "take over"),
        (BEGUN, {"is_home_empty": True}, "build again"),
        (BEGUN, FULL | {"unanswered_s": 20, "unreached_s": 3}, "watch"),
        (BEGUN, GONE | {"must_lose_nothing": True, "unreached_s": 60}, "wait"),
        (BEGUN, {"must_lose_nothing": True, "outage": replace(GONE["outage"], is_confirmed=True)}, "take over"),
        (StandbyRecord(since=0.0), {"operation": "it is being restored"}, "wait"),
        (PLAIN, GONE, "take over"),
        (PLAIN, GONE | {"stopped": "yes", "quiet_s": 0}, "take over"),
        (replace(PLAIN, current_at=49.0), GONE, "wait"),
        *((PLAIN, GONE | change, "wait") for change in ({"quiet_s": 109}, {"stopped": "later"}, {"stopped": "never"})),
        *((PLAIN, GONE | change, "wait") for change in ({"copy": "stopped"}, {"is_scaled_to_zero": True})),
    ],
)
def test_when_the_standby_takes_over(record, facts, action) -> None:
    step = steps_core.next_step(record, steps_core.Facts(**facts), NodeLimits())
    assert (step.action, "node rm" in step.fix) == (action, False)


@pytest.mark.parametrize("facts", [{}, SILENT], ids=["reports", "silent"])
def test_a_forgotten_takeover_holds_the_database_and_builds_no_standby(facts) -> None:
    mark = LogMark(system_id="1", replaced_at=0.0, restored_at=0.0)
    found = steps_core.Facts(is_copy_empty=True, has_taken_over=True, **facts)
    recorded = replace(found, way_back="zlayer volume move")

    def decide(known, **changes):
        return steps_core.next_step(replace(SYNCHRONOUS, mark=replace(mark, **changes)), known, NodeLimits())

    assert decide(found).action == "wait"
    assert decide(recorded).action == "hold"
    assert decide(recorded, is_behind=True).fix.startswith("to use that data: zlayer volume move;")
    assert decide(replace(recorded, is_outdated=True), is_behind=True).action == "build again"
    assert decide(replace(found, has_taken_over=False)).action == "build again"
