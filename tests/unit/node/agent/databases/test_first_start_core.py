"""When the files of a database that has not listened are set aside."""

import msgspec
import pytest

from zlayer.model.exits import ExitRecord
from zlayer.node.agent.replica.first_start_core import (
    UNSEEN_S,
    WATCH_S,
    FirstStartFacts,
    is_watch_over,
    judge_first_start,
)

NOW = 100.0
WATCHED = FirstStartFacts(is_known_image=True, runs_server=True, is_movable=True, inspected_at=NOW)
FAILED = ExitRecord(code=1, cause="ended")
STOPPED = ExitRecord(code=137, signal=9, cause="stopped")


@pytest.mark.parametrize(
    ("facts", "end", "verdict"),
    [
        ({}, FAILED, "set aside"),
        ({}, STOPPED, "set aside"),
        ({"runs_server": False}, FAILED, "set aside"),
        ({"runs_server": False}, STOPPED, "keep"),
        ({}, ExitRecord(code=0, cause="ended"), "keep"),
        ({"inspected_at": None}, FAILED, "keep"),
        ({"inspected_at": NOW - 2 * UNSEEN_S}, FAILED, "refuse"),
        ({"is_doubted": True}, FAILED, "refuse"),
        ({"is_movable": False}, FAILED, "refuse"),
    ],
)
def test_only_files_that_no_client_can_have_written_are_set_aside(facts, end: ExitRecord, verdict: str) -> None:
    assert judge_first_start(msgspec.structs.replace(WATCHED, **facts), end, NOW) == verdict


@pytest.mark.parametrize("facts", [{"is_known_image": False}, {"runs_server": False}, {"is_doubted": True}])
def test_a_container_that_may_work_without_a_port_counts_as_started_after_a_while(facts) -> None:
    other = msgspec.structs.replace(WATCHED, **facts)
    assert (is_watch_over(other, WATCH_S), is_watch_over(other, WATCH_S + 1)) == (False, True)
    assert not is_watch_over(WATCHED, 100 * WATCH_S)
