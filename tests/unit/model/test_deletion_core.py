"""When a copy of users' data may be deleted, and the next step for a former copy as a table of cases."""

import itertools

import pytest

from zlayer.base.clock import ManualClock
from zlayer.data.volumes.former_copies import COUNT_S, RunningTime
from zlayer.data.volumes.former_copies_core import Surroundings, clearing_step, next_step
from zlayer.model.storage.deletion_core import KEPT_S, DataCopy, decide_deletion
from zlayer.model.storage.former_data import FormerRecord
from zlayer.model.storage.volumes import VolumeRecord


def test_only_an_operator_deletes_what_may_be_the_last_copy() -> None:
    for kind, original, flag in itertools.product(("standby", "former"), ("empty", "unknown"), (False, True)):
        facts = {"kind": kind, "original": original, "is_usable": flag, "is_superseded": flag, "kept_s": 9 * KEPT_S}
        assert decide_deletion(DataCopy(**facts)) != "delete"
        assert decide_deletion(DataCopy(**facts, is_ordered=True)) == "delete"


def test_a_former_copy_stays_for_seven_days_unless_it_is_the_only_one() -> None:
    def decide(kept_s: float, **more: bool) -> str:
        return decide_deletion(DataCopy(kind="former", original="has data", kept_s=kept_s, **more))

    assert (decide(KEPT_S - 1), decide(KEPT_S), decide(KEPT_S, is_only_copy=True)) == ("keep", "delete", "keep")


def test_a_jump_of_the_clock_is_no_running_time() -> None:
    clock = ManualClock()
    running = RunningTime(clock)
    counted = [running.take()]
    for step_s in (COUNT_S / 2, COUNT_S / 2, 20 * 86400.0, -20 * 86400.0):
        clock.advance(step_s)
        counted.append(running.take())
    assert counted == [0.0, 0.0, COUNT_S, 2 * COUNT_S, 0.0]


def former(**fields: object) -> FormerRecord:
    return FormerRecord(**{"volume": ("shop", "data"), "node": "n1", "id": "b", "at": 1.0, "why": "a move"} | fields)


def seen(**fields: object) -> Surroundings:
    return Surroundings(**{"home": VolumeRecord(node="n2")} | fields)


OLD, ORDERED, PENDING = {"kept_s": KEPT_S}, {"is_ordered": True}, {"pending": "keep volume"}
PLAIN, CONTAINED, OF_STANDBY = {"has_plain_name": True}, {"contained_in": 0.0}, PENDING | {"standby": ("copy", "data")}
HAS_DATA, AT_HOME, RELEASED = (
    {"original": "has data"},
    {"home": VolumeRecord(node="n1")},
    {"home": VolumeRecord(node=None)},
)
TAKEN_OVER, OUTVOTED = {"why": "a takeover"}, {"is_outvoted": True}
CASES = {
    "servers with an old state have taken over": (PENDING | TAKEN_OVER, OUTVOTED, "keep"),
    "the copy of such a takeover is old": (OLD | TAKEN_OVER, OUTVOTED | HAS_DATA, "keep"),
    "an operator removes that copy": (ORDERED | TAKEN_OVER, OUTVOTED | HAS_DATA, "drop"),
    "a move has left a copy on that server": (OLD, OUTVOTED | HAS_DATA, "order"),
    "its node was removed": (PENDING, {"node": "removed"}, "forget"),
    "its node is silent": (ORDERED, {"node": "silent"}, "wait"),
    "it becomes the volume": (OLD | {"is_returning": True}, {"node": "removed"}, "wait"),
    "the volume has moved": (PENDING, {}, "put aside"),
    "the volume was removed": (PENDING, {"home": None}, "put aside"),
    "the volume is back on its node": (PENDING, AT_HOME, "forget"),
    "another copy returns there": (PENDING | {"is_replaced": True}, AT_HOME, "put aside"),
    "a regular copy beside the volume": ({"pending": "keep copy"}, AT_HOME, "put aside"),
    "a released volume may continue with it": (PENDING, RELEASED, "wait"),
    "an operator removes it after a release": (PENDING | ORDERED, RELEASED, "put aside"),
    "the regular copy of a released volume": ({"pending": "keep copy"}, RELEASED, "put aside"),
    "its standby is being removed": (OF_STANDBY, {"has_standby": True}, "wait"),
    "an operator has removed its standby": (OF_STANDBY, {}, "follow standby"),
    "it is young": ({"kept_s": KEPT_S - 1}, {}, "count"),
    "it is old": (OLD, {}, "measure"),
    "it is old, and the volume has data": (OLD, HAS_DATA, "order"),
    "it is old, and the volume was removed": (OLD, {"original": "removed"}, "order"),
    "it is old, and the volume is empty": (OLD, {"original": "empty"}, "count"),
    "it is old, and the volume's node is silent": (OLD, {"original": "unknown"}, "count"),
    "it is the only copy": (OLD | {"is_only_copy": True}, HAS_DATA, "count"),
    "a newer copy has its data": (CONTAINED, HAS_DATA | {"others": [former(id="c", **CONTAINED)]}, "order"),
    "only an older copy has": (CONTAINED, {"others": [former(id="a", **CONTAINED)]}, "count"),
    "the newer copy has other data": (CONTAINED, {"others": [former(id="c", contained_in=7.0)]}, "count"),
    "both may have unique changes": ({}, {"others": [former(id="c")]}, "count"),
    "the newer copy is not complete": (CONTAINED, {"others": [former(id="c", **CONTAINED, **PENDING)]}, "count"),
    "the newer copy is being deleted": (CONTAINED, {"others": [former(id="c", **CONTAINED, **ORDERED)]}, "count"),
    "the newer copy returns": (CONTAINED, {"others": [former(id="c", is_returning=True, **CONTAINED)]}, "count"),
    "its deletion is stored": (ORDERED, {"original": "unknown"}, "drop"),
    "an earlier release has named it": (ORDERED | PLAIN, HAS_DATA, "drop plain"),
    "another record has that folder": (ORDERED | PLAIN, HAS_DATA | {"others": [former(id="c", **PLAIN)]}, "forget"),
}


@pytest.mark.parametrize("case", CASES)
def test_the_next_step(case: str) -> None:
    fields, facts, step = CASES[case]
    assert next_step(former(**fields), seen(**facts)) == step


def test_no_folder_is_deleted_before_that_is_stored() -> None:
    for (fields, _, _), (_, facts, _) in itertools.product(CASES.values(), repeat=2):
        if next_step(former(**fields), seen(**facts)) in ("drop", "drop plain"):
            assert fields["is_ordered"]


def test_the_folder_of_a_released_volume_is_cleared_for_other_data() -> None:
    assert clearing_step(former(**PENDING), seen(**RELEASED)) == "put aside"
