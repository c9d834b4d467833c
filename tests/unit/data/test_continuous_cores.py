"""The decisions of continuous backups: the next piece, bases, expiry, the record, its problems and its lines."""

import hashlib
import time
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace
from rig.data.pieces import MIB, base, piece

from zlayer.cli.storage.continuous import span_lines
from zlayer.config import SpecLimits
from zlayer.control.problems.cluster_core import ClusterStatus
from zlayer.control.problems.finder_core import find_problems
from zlayer.data.backups.copies_core import restored_deployment, started_deployment
from zlayer.data.continuous.records_core import note_report, with_targets
from zlayer.data.standby.standby_core import standby_deployment
from zlayer.model.deployment import ContinuousPolicy
from zlayer.model.editions import newer_fields
from zlayer.model.storage.continuous import ChangeReport, ContinuousRecord, Span, TargetChanges, continuous_policy
from zlayer.model.storage.histories_core import find_runs, find_spans
from zlayer.model.workload import fingerprint
from zlayer.node.agent.continuous import uploads_core as core
from zlayer.node.agent.continuous.server_core import Server
from zlayer.spec.parse import Parsed, parse

DAY_S, NOW = 86400.0, 1_800_000_000.0
POLICY = ContinuousPolicy()
SPAN = Span(history="a", number=1, since=NOW - DAY_S, until=NOW - 900, end=1)
KNOWN = TargetChanges(target="offsite", spans=(SPAN,))


def server(end: int, slot: int | None = 16, **fields: Any) -> Server:
    slots = {"zlayer_backup_off_site": slot and slot * MIB}
    usual = {"at": 500.0, "timeline": 1, "segment_bytes": 16 * MIB, "version": 170000, "free_bytes": 1 << 40}
    return Server(end=end * MIB, folder="/data", slots=slots, **(usual | fields))


def follow(last: tuple[int, int], now: Server) -> tuple[int, int, float] | None:
    found = core.next_piece(piece(*last, 100), now, "off-site")
    return found and (found.start // MIB, found.end // MIB, found.at)


def read(service: str) -> Parsed:
    return parse(f"version: v1\ndeployment: shop\nservices:\n  db: {service}\n", source="f", limits=SpecLimits())


# -- the field ---------------------------------------------------------------------------------------------------------


def test_the_field_restarts_nothing_and_needs_edition_4() -> None:
    off, on = (read(f"{{postgres: 17, backup: {one}}}").require().services["db"] for one in ("{}", "{continuous: {}}"))
    assert (continuous_policy(off), continuous_policy(on)) == (None, ContinuousPolicy(keep_s=7 * DAY_S, every_s=60))
    assert fingerprint(off) == fingerprint(on)
    assert newer_fields(on, 3) == ("BackupPolicy.continuous",)


@pytest.mark.parametrize(
    ("service", "words"),
    [
        ("{mysql: 8.4, backup: {continuous: {}}}", "only for PostgreSQL"),
        ("{image: {name: postgres}, backup: {continuous: {}}}", "only for PostgreSQL"),
        ("{postgres: 17, volumes: [{host: /db, target: /var/lib/postgresql}], backup: {continuous: {}}}", "named vol"),
        ("{postgres: 17, backup: {continuous: {every: 9s}}}", "from 10s to 1h"),
        ("{postgres: 17, backup: {continuous: {keep: 7}}}", "7d"),
    ],
)
def test_what_cannot_work_is_refused(service: str, words: str) -> None:
    (error,) = read(service).errors
    assert words in str(error)


def test_proofs_restored_copies_and_standbys_upload_nothing() -> None:
    spec = read("{postgres: 17, backup: {continuous: {}}}").require().services["db"]
    copies = (
        restored_deployment("copy", spec, "x", source="shop"),
        started_deployment("copy", spec, proven_by="claimed", source="shop"),
        standby_deployment("copy", "shop/db", spec, nodes=(), secret="s", copy_args=()),
    )
    assert [continuous_policy(copy.services["db"]) for copy in copies] == [None] * 3


# -- pieces ------------------------------------------------------------------------------------------------------------


def test_a_piece_keeps_its_start_until_it_is_long() -> None:
    assert follow((16, 48), server(50)) == (16, 50, 500)
    assert follow((16, 50), server(52)) == (48, 52, 500)


def test_pieces_are_short_on_a_small_disk() -> None:
    assert follow((16, 34), server(36, free_bytes=200 * MIB)) == (32, 36, 500)


def test_a_piece_starts_where_the_slot_still_has_the_log() -> None:
    assert follow((16, 34), server(36, slot=33)) == (32, 36, 500)


def test_a_part_of_a_backlog_claims_no_later_moment() -> None:
    assert follow((16, 20), server(1000)) == (16, 272, 100)


@pytest.mark.parametrize(
    "now", [server(50, slot=None), server(50, slot=48), server(50, timeline=2), server(30)], ids=range(4)
)
def test_a_history_ends_without_its_slot_timeline_or_position(now: Server) -> None:
    assert follow((16, 40), now) is None


def test_no_history_starts_on_a_nearly_full_disk() -> None:
    assert "needs 96 MiB" in core.find_refusal(server(50, free_bytes=95 * MIB))
    assert not core.find_refusal(server(50, free_bytes=96 * MIB))


def test_the_server_is_asked_early_only_if_its_disk_is_small_unknown_or_filling() -> None:
    known, small = server(20), server(20, free_bytes=1 << 30)
    assert [core.is_check_due(known, known.free_bytes - MIB, since_s) for since_s in (50, 60)] == [False, True]
    assert core.is_check_due(known, known.free_bytes - 300 * MIB, 10)
    assert core.is_check_due(known, None, 10)
    assert core.is_check_due(small, small.free_bytes, 10)


def test_uploads_are_due_by_time_or_by_size() -> None:
    last = piece(16, 20, 0)
    assert [core.is_upload_due(last, server(21), POLICY, waited) for waited in (50.1, 59.9)] == [False, True]
    assert core.is_upload_due(last, server(300), POLICY, 10)
    assert core.is_upload_due(last, server(50, free_bytes=200 * MIB), POLICY, 10)


@given(cuts=st.lists(st.integers(0, 100), max_size=6), end=st.integers(33, 100))
def test_the_hash_does_not_depend_on_the_chunks(cuts: list[int], end: int) -> None:
    last, stream = replace(piece(0, 0, 0), segment_bytes=16, start=16, end=end), bytes(range(100))
    hashing, edges = core.RangeHash(last, 0), [0, *sorted(cuts), 100]
    for start, stop in zip(edges, edges[1:], strict=False):  # noqa: RUF007
        hashing.update(stream[start:stop])
    assert hashing.result == hashlib.sha256(stream[last.last_segment : end]).hexdigest()


# -- bases and expiry --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("end", "bases", "now", "is_due"),
    [
        (50, [], 0, True),
        (50, [base(20, 48, 0, number=2)], 0, True),
        (30, [base(20, 48, 0)], 0, False),
        (50, [base(20, 48, 0)], 7 * DAY_S - 1, False),
        (50, [base(20, 48, 0)], 7 * DAY_S, True),
        (50, [base(20, 48, 400 * DAY_S)], 0, True),
        (1100, [base(20, 48, 0)], 0, True),
        (1100, [base(20, 48, 0, size=2000)], 0, False),
    ],
)
def test_when_a_base_is_due(end: int, bases: list, now: float, is_due: bool) -> None:
    (run,) = find_runs([piece(16, end, 0)], bases)
    assert core.is_base_due(run, bases, POLICY, now, "") == is_due
    assert core.is_base_due(run, bases, POLICY, now, "pg_search")


def test_a_history_that_was_idle_stays_for_keep_after_the_next_one_began() -> None:
    pieces, bases = [piece(16, 50, 20), piece(16, 50, 920, number=2)], [base(20, 48, 10), base(20, 48, 900, number=2)]
    runs = find_runs(pieces, bases)
    assert [core.expired_bases(runs, bases, 100, now) for now in (999, 1000)] == [[], bases[:1]]


def test_a_history_without_a_base_replaces_none() -> None:
    pieces, bases = [piece(16, 50, 20), piece(16, 20, 900, number=2)], [base(20, 48, 10), base(20, 48, 910, number=2)]
    assert core.expired_bases(find_runs(pieces, bases), bases, 100, NOW) == []
    assert core.spare_pieces(pieces, bases, 100, NOW) == []


@given(
    steps=st.lists(st.sampled_from(["write", "write", "bulk", "base", "restore", "wait"]), max_size=40),
    keep_s=st.sampled_from([1, 300, 3 * DAY_S]),
)
def test_expiry_takes_no_moment_within_keep_and_never_the_newest(steps: list[str], keep_s: float) -> None:
    pieces, bases, now = [piece(16, 20, 0)], [], 0.0
    for step in steps:
        now += DAY_S if step == "wait" else 60
        last = pieces[-1]
        end = last.end // MIB + (40 if step in ("bulk", "base") else 1)
        if step == "base":
            bases.append(base(last.end // MIB, end, now, number=last.number))
        start = core.needed_from(last, server(end)) // MIB
        pieces.append(
            piece(16, 20, now, number=last.number + 1)
            if step == "restore"
            else piece(start, end, now, number=last.number)
        )
    before = find_spans(find_runs(pieces, bases))
    expired = core.expired_bases(find_runs(pieces, bases), bases, keep_s, now)
    bases = [one for one in bases if one not in expired]
    spare = core.spare_pieces(pieces, bases, keep_s, now)
    after = {one.history: one for one in find_spans(find_runs([one for one in pieces if one not in spare], bases))}
    assert pieces[-1] not in spare
    for span in before:
        if span.until > now - keep_s or span is before[-1]:
            assert after[span.history].until == span.until
            assert after[span.history].since <= max(span.since, now - keep_s)
    assert sum(one.at <= now - keep_s for one in bases) <= 1


def test_replaced_pieces_are_removed_when_there_are_60() -> None:
    pieces = [replace(piece(16, 20, NOW), end=20 * MIB + number, snapshot=str(number)) for number in range(61)]
    spares = [core.spare_pieces(some, [], DAY_S, NOW) for some in (pieces[1:], pieces)]
    assert [core.is_compaction_due(spare, DAY_S, NOW) for spare in spares] == [False, True]


# -- the record --------------------------------------------------------------------------------------------------------


def report(**fields: Any) -> ChangeReport:
    return ChangeReport(**({"target": "offsite", "spans": (SPAN,), "has_uploaded": True} | fields))


def test_an_ordinary_wait_changes_no_record() -> None:
    assert note_report(KNOWN, report(waiting_s=61), NOW) == KNOWN


def test_a_restart_does_not_end_the_wait_but_an_upload_does() -> None:
    waiting = note_report(KNOWN, report(waiting_s=200, problem="full"), NOW)
    assert note_report(waiting, report(spans=None, has_uploaded=False), NOW + 100) == waiting
    assert note_report(waiting, report(), NOW + 100) == KNOWN


def test_idle_time_at_the_end_of_a_history_is_remembered() -> None:
    assert note_report(KNOWN, report(spans=(replace(SPAN, until=SPAN.since),)), NOW) == KNOWN


def test_an_entry_stays_while_its_target_exists() -> None:
    record = ContinuousRecord(targets=(KNOWN,))
    assert with_targets(record, (), ["offsite"], None).targets == (replace(KNOWN, is_active=False),)
    assert with_targets(record, (), [], None).targets == ()


def summaries(known: TargetChanges, now: float = NOW) -> list[str]:
    status = ClusterStatus(continuous={"shop/db": ContinuousRecord(targets=(known,))})
    return [problem.summary for problem in find_problems(status, now).problems.values()]


def test_changes_that_have_waited_for_five_minutes_are_a_problem() -> None:
    assert summaries(replace(KNOWN, waiting_since=NOW - 299)) == []
    assert summaries(replace(KNOWN, waiting_since=NOW - 300)) == [
        "changes of shop/db since 2027-01-15 07:55:00 UTC have not reached offsite"
    ]


def test_a_gap_is_named_with_both_edges_for_a_day() -> None:
    lost = replace(KNOWN, lost_at=NOW - 600)
    closed = replace(lost, spans=(SPAN, Span(history="b", number=2, since=NOW - 60, until=NOW, end=1)))
    start = "offsite lacks the changes of shop/db from 2027-01-15 07:45:00 UTC"
    assert summaries(lost, NOW + 9 * DAY_S) == [f"{start} until a new base is complete"]
    assert (summaries(closed), summaries(closed, NOW + DAY_S)) == ([f"{start} to 2027-01-15 07:59:00 UTC"], [])


def test_the_list_has_a_line_for_each_history() -> None:
    now = time.time()
    known = replace(KNOWN, spans=(SPAN, replace(SPAN, until=now - 600)), waiting_since=now - 600, problem="it is full")
    waiting, newest, older = span_lines(ContinuousRecord(targets=(known,)))
    assert waiting == "offsite: changes have waited for 10m: it is full"
    assert (newest[:29], newest[-11:], older[-3:]) == ("offsite: any moment from 2027", " to 10m ago", ":00")
