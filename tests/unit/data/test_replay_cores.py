"""The decisions of a restore to a moment. The lines are in the formats of pg_waldump 15 and 17."""

from datetime import datetime
from pathlib import Path

import msgspec
import pytest
from rig.data.pieces import MIB, base, piece

from zlayer.data.backups.data_core import choose_database
from zlayer.data.backups.recovery_core import Holdings, find_emptied_at, list_moments
from zlayer.data.continuous.records_core import note_proof
from zlayer.data.continuous.replays_core import find_due_proofs
from zlayer.errors import DataBackupError
from zlayer.model.storage.continuous import ContinuousRecord, Span, TargetChanges
from zlayer.model.storage.data import NOT_TESTED, DataBackup, Proof
from zlayer.model.storage.generations import Generation
from zlayer.model.storage.histories_core import TableFile, find_runs
from zlayer.model.storage.lineage_core import Lineage
from zlayer.model.storage.moments_core import Covering, FileChange, find_covering, format_utc, name_changes
from zlayer.node.agent.continuous.replay_core import select_before, select_run, without_overlaps
from zlayer.node.agent.continuous.table_names import TableNames
from zlayer.node.agent.continuous.waldump_core import LargeChanges, LastCommit

DAY_S = 86400.0
PIECES = [piece(0, 40, 100), piece(32, 70, 200), piece(64, 100, 300), piece(96, 110, 400)]
BASES = [base(1, 2, 10), base(72, 73, 250)]
SPAN = Span(history="a", number=1, since=10, until=900, end=110 * MIB)
DELETE = ("Heap", "DELETE off 1 flags 0x00 KEYS_UPDATED , blkref #0: rel 1663/5/16384 blk 0")
UPDATE = ("Heap", "HOT_UPDATE old_xmax: 7, old_off: 1, old_infobits: [], blkref #0: rel 1663/5/16384 blk 0")


def lines(*records: tuple[int, str, str], first: int = 1) -> str:
    return "\n".join(
        f"rmgr: {manager:11} len (rec/tot):     34/    34, tx: {xid:10}, lsn: 0/{at:08X}, prev 0/00000000, desc: {text}"
        for at, (xid, manager, text) in enumerate(records, start=first)
    )


def end(xid: int, second: float, more: str = "", action: str = "COMMIT") -> tuple[int, str, str]:
    return (xid, "Transaction", f"{action} 1970-01-01 00:00:{second:09.6f} UTC{more}")


@pytest.mark.parametrize(
    ("at", "base_at", "ends"),
    [(50, 10, [40]), (95, 10, [40, 70]), (250, 250, [100]), (800, 250, [100, 110]), (None, 250, [100, 110])],
)
def test_a_moment_needs_the_last_base_before_it_and_only_the_pieces_up_to_it(at, base_at, ends) -> None:
    found, pieces = select_run(find_runs(PIECES, BASES), Covering("offsite", SPAN, at))
    assert (found.at, [one.end // MIB for one in pieces]) == (base_at, ends)


def test_a_missing_piece_is_refused_with_the_last_good_moment() -> None:
    runs = find_runs([PIECES[0], *PIECES[2:]], BASES)
    with pytest.raises(DataBackupError, match="only up to 1970-01-01T00:01:40Z"):
        select_run(runs, Covering("offsite", SPAN, 150))
    assert select_run(runs, Covering("offsite", SPAN, 100))[1] == PIECES[:1]
    with pytest.raises(DataBackupError, match="only up to 1970-01-01T00:05:00Z"):
        select_run(find_runs(PIECES[:3], BASES), Covering("offsite", SPAN, None))


def test_a_piece_that_cannot_be_read_matters_only_to_later_moments() -> None:
    assert select_before(PIECES, PIECES[2], BASES[0], 200, "") == PIECES[:2]
    with pytest.raises(DataBackupError, match="only up to 1970-01-01T00:03:20Z"):
        select_before(PIECES, PIECES[2], BASES[0], 201, "")


def test_each_segment_is_written_once() -> None:
    assert [one.end // MIB for one in without_overlaps(PIECES)] == [32, 64, 96, 110]


@pytest.mark.parametrize(
    ("at", "position", "time"), [(1.5, None, 1), (2, 2, 2), (3.999999, 2, 2), (4, 5, 3), (None, 6, 9)]
)
def test_the_replay_stops_before_the_first_later_commit(at, position, time) -> None:
    """The first commit belongs to the base, and the clock steps back before the fourth."""
    commit = LastCommit(at, base_end=2)
    commit.read(lines(end(1, 1), end(2, 2), end(3, 2.5, action="ABORT")))
    commit.read(lines(end(4, 4), end(0, 3, action="COMMIT_PREPARED 5:"), end(6, 9), first=4))
    assert (commit.position, commit.at) == (position, time)


def test_only_committed_large_changes_are_found_and_each_once() -> None:
    changes = LargeChanges(since=2)
    text = lines(
        *(*[(1, *DELETE)] * 1000, end(1, 1)),
        *(*[(2, *DELETE)] * 1000, end(2, 3, action="ABORT")),
        *(*[(3, *UPDATE)] * 999, end(3, 4)),
        *(*[(4, *UPDATE), (5, *UPDATE)] * 500, end(4, 5, "; subxacts: 5; inval msgs: catcache 7")),
        end(6, 6, "; rels: base/5/16384 base/5/1259 pg_tblspc/1; dropped stats: 2/5/16384"),
    )
    changes.read(text)
    changes.read(text)
    assert list(changes.found) == [
        FileChange(4.999999, "updated", 5, 16384, 1000),
        FileChange(5.999999, "removed", 5, 16384),
    ]


def test_the_moment_before_a_dropped_database_precedes_commits_during_the_drop() -> None:
    changes = LargeChanges(since=0)
    marking = (0, "Heap", "INPLACE off: 4, blkref #0: rel 1664/0/1262 blk 0")
    changes.read(lines(end(1, 1), marking, end(2, 2), (3, "Database", "DROP dir 1663/16400"), end(4, 3), end(3, 4)))
    assert list(changes.found) == [FileChange(1.0, "database", 16400)]


def test_marks_have_names_where_one_is_known_and_leave_indexes_out() -> None:
    tables = [
        TableFile(database="shop", name=name, database_oid=5, file=file) for name, file in (("public.a", 1), ("", 2))
    ]
    changes = [FileChange(at, "removed", 5, file) for at, file in ((1, 1), (1, 2), (1, 3), (2, 2), (3, 4), (3, 5))]
    assert [mark.text for mark in name_changes([*changes, FileChange(4, "deleted", 5, 6, 1000)], tables)] == [
        "a: dropped, emptied or rewritten",
        "a table or index without a known name: dropped, emptied or rewritten",
        "the table in file 6: 1000 rows deleted",
    ]


@pytest.mark.parametrize("end", ["since", "until"])
def test_an_end_of_a_history_can_be_restored_as_it_is_printed(end: str) -> None:
    span = msgspec.structs.replace(SPAN, since=1_800_000_000.0000002, until=1_800_000_900.0000007)
    record = ContinuousRecord(targets=(TargetChanges(target="a", spans=(span,)),))
    typed = datetime.fromisoformat(format_utc(getattr(span, end))).timestamp()
    assert typed != getattr(span, end)
    assert find_covering(record, typed) == Covering("a", span, getattr(span, end))


def test_the_newest_moment_is_that_of_the_target_which_reaches_furthest() -> None:
    later = msgspec.structs.replace(SPAN, since=800, until=950)
    record = ContinuousRecord(
        targets=(TargetChanges(target="a", spans=(SPAN,)), TargetChanges(target="b", spans=(later,)))
    )
    assert [(found := find_covering(record, at)) and found.target for at in (None, 850, 920, 5)] == [
        "b",
        "a",
        "b",
        None,
    ]


@pytest.mark.parametrize(
    ("reason", "is_released", "regular", "number"),
    [
        ("empty", False, 0, 1),
        ("empty", False, 1, 2),
        ("empty", True, 1, 1),
        ("empty", True, 2, 2),
        ("bound", True, 0, 2),
        ("restore", False, 0, 2),
    ],
)
def test_the_history_of_an_emptied_volume_is_not_the_newest_until_a_restore_or_a_regular_backup(
    reason, is_released, regular, number
) -> None:
    empty = Span(history="b", number=2, since=1000, until=2000, end=0)
    record = ContinuousRecord(targets=(TargetChanges(target="a", spans=(SPAN, empty)),))
    holdings = Holdings(
        lineage=Lineage(),
        generation=Generation().next(reason, 960),
        is_released=is_released,
        backups=[DataBackup(id="a", deployment="shop", service="db", method="postgres", made_at=1500)] * regular,
        moments=list_moments(record),
        now=2000 + 30 * DAY_S,
    )
    assert (
        find_covering(msgspec.structs.replace(record, emptied_at=find_emptied_at(holdings)), None).span.number == number
    )


def test_an_earlier_restore_of_a_table_does_not_make_the_next_one_ambiguous() -> None:
    assert choose_database("shop/db", ["shop", "shop_restored"], "orders") == ("shop", "orders")
    assert choose_database("shop/db", ["shop", "shop_restored"], "shop_restored/a") == ("shop_restored", "a")


def test_a_new_history_is_proven_at_once_and_then_weekly() -> None:
    def is_due(known: TargetChanges, days: float) -> bool:
        return bool(list(find_due_proofs(ContinuousRecord(targets=(known,)), days * DAY_S)))

    new = TargetChanges(target="a", spans=(SPAN,))
    proven, failed = (note_proof(new, "a", Proof(at=0, problem=problem)) for problem in ("", "damaged"))
    put_off = note_proof(proven, "a", Proof(at=8 * DAY_S, problem=f"{NOT_TESTED}: no room"))
    assert [is_due(*case) for case in ((new, 0), (proven, 6), (proven, 7), (failed, 1))] == [True, False, True, True]
    assert is_due(note_proof(new, "earlier", Proof(at=0)), 0)
    assert [bool(one.find_unproven(days * DAY_S)) for one, days in ((failed, 0), (put_off, 13), (put_off, 15))] == [
        True,
        False,
        True,
    ]


def test_a_node_remembers_dropped_tables_for_the_history_that_had_them(tmp_path: Path) -> None:
    def table(name: str, file: int) -> TableFile:
        return TableFile(database="shop", name=name, database_oid=5, file=file)

    names = TableNames(tmp_path, "Shop", "db")
    names.add("first", 10, [table("a", 1)])
    names.add("first", 20, [table("b", 2)])
    names.add("restored", 50, [table("c", 1)])
    found = ([one.name for one in TableNames(tmp_path, "shop", "db").find(*span)] for span in ((12, 40), (55, 90)))
    assert list(found) == [["a", "b"], ["c"]]
