"""When a database counts as behind its standby."""

import pytest
from msgspec.structs import replace

from zlayer.data.standby.commits_core import Commits
from zlayer.data.standby.positions_core import PAGE_BYTES, StandbyLog, Start, advance, judge
from zlayer.data.standby.standby_core import read_unreplicated
from zlayer.model.storage.standbys import LogMark

MARK = LogMark(system_id="1", replaced_at=0.0, restored_at=0.0, timeline=2, position=1000)
BOOT = Start(is_new_boot=True, expects_standby=True)


def primary(started_at: int, **more: object) -> Commits:
    return replace(Commits(timeline=2, started_at=started_at, position=started_at + 500), **more)


def standby(replayed: int, received: int = 0, timeline: int = 2) -> StandbyLog:
    return StandbyLog(timeline=timeline, replayed=replayed, received=received or replayed)


@pytest.mark.parametrize(
    ("database", "other", "start", "verdict"),
    [
        (primary(1200), standby(1200), BOOT, "serve"),
        (primary(1200), standby(1200, 8192), BOOT, "serve"),  # the crash has left half a record
        (primary(1200), standby(1100, 8192), BOOT, "wait"),  # it still replays
        (primary(1200), standby(1240), BOOT, "replace"),  # although the start has written more than that
        (primary(1200, flushed=1700), standby(1700), BOOT, "serve"),
        (primary(900), standby(1000), BOOT, "replace"),
        (primary(900), standby(950), BOOT, "keep both"),
        (primary(900), None, BOOT, "keep both"),
        (primary(5000, timeline=1), standby(1000), BOOT, "keep both"),
        (primary(1200), None, BOOT, "wait"),
        (primary(1200), None, BOOT._replace(waited_s=60.0), "serve uncompared"),
        (primary(1200), None, BOOT._replace(expects_standby=False), "serve"),
        (primary(100), standby(1000), BOOT._replace(is_new_boot=False), "keep both"),  # a snapshot with memory
        (primary(900), None, BOOT._replace(is_new_boot=False), "serve"),
    ],
)
def test_the_verdict_follows_from_the_end_of_the_log_at_the_start(database, other, start, verdict) -> None:
    assert judge(MARK, database, other, start) == verdict


def test_a_flush_within_a_record_is_not_recorded() -> None:
    assert advance(MARK, Commits(timeline=2, position=3 * PAGE_BYTES), 100.0, is_synchronous=True) == MARK


def test_an_idle_database_causes_no_write() -> None:
    assert advance(MARK, Commits(timeline=2, position=1000), 100.0, is_synchronous=True) is MARK


def test_many_unlogged_tables_make_a_short_list() -> None:
    names = read_unreplicated("".join(f"unlogged table shop/t{number}\n" for number in range(500)))
    assert (len(names), names[-1]) == (11, "and more")
