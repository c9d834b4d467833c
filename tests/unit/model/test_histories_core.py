"""The stored format of continuous backups, and the moments that it restores."""

from datetime import UTC, datetime

import msgspec
from rig.data.pieces import MIB, base, piece

from zlayer.model.storage.histories_core import (
    base_content_tags,
    base_file_tags,
    find_gaps,
    find_runs,
    find_spans,
    incomplete_bases,
    piece_tags,
    pieces_repository,
    read_bases,
    read_pieces,
)
from zlayer.node.agent.data.snapshots_core import Snapshot, incomplete_snapshots

# As written by edition 4. Every later release must read them.
PIECE = ("history:1-a", "wal:0/1000000-0/1400000", "at:100.000000", "timeline:1", "segment:16777216", "hash:ff")
FILES = ("service:db", "base:b110", "part:base-files")
CONTENT = ("service:db", "base:b110", "part:base-content", "size:1048576", "history:1-a")
CONTENT_RANGE = ("wal:0/1400000-0/3000000", "at:110.000000")


def snapshot(name: str, tags: tuple[str, ...], at: float = 0.0) -> Snapshot:
    return Snapshot(id=name, time=datetime.fromtimestamp(at, UTC), tags=tags)


def test_a_piece_is_read_from_its_tags() -> None:
    stored = msgspec.structs.replace(piece(16, 20, 100), hash="ff", snapshot="s")
    assert piece_tags(stored) == PIECE
    assert read_pieces([snapshot("s", PIECE)]) == [stored]


def test_a_base_is_read_from_its_two_snapshots() -> None:
    stored = msgspec.structs.replace(base(20, 48, 110), snapshot="f", content="c")
    assert (base_file_tags("db", stored.id), base_content_tags("db", stored)) == (FILES, CONTENT + CONTENT_RANGE)
    both = [snapshot("f", FILES), snapshot("c", CONTENT + CONTENT_RANGE)]
    assert (read_bases(both, "db"), read_bases(both, "other"), read_bases(both[1:], "db")) == ([stored], [], [])


def test_snapshots_with_other_tags_are_ignored() -> None:
    broken = [PIECE[:3], ("history:x", *PIECE[1:]), (*PIECE, "segment:0"), (*PIECE, "wal:0/2-0/1"), ()]
    assert read_pieces([snapshot("s", tags) for tags in broken]) == []


def test_only_an_old_half_of_a_base_is_incomplete() -> None:
    files, content = snapshot("f", FILES, 10), snapshot("c", CONTENT, 30)
    assert [incomplete_bases([files], "db", before) for before in (5, 20)] == [[], ["f"]]
    assert incomplete_bases([files, content], "db", 20) == []


def test_the_cleaning_of_dumps_leaves_bases_alone() -> None:
    assert not incomplete_snapshots([snapshot("f", FILES), snapshot("c", CONTENT)], 1e12)


def test_no_deployment_has_the_name_of_a_repository_of_pieces() -> None:
    assert pieces_repository("Shop", "db") == "shop@db"


def test_segments_are_named_as_in_pg_wal() -> None:
    assert list(piece(4096 - 16, 4096 + 1, 0).segments()) == [
        ("0000000100000000000000FF", 16 * MIB),
        ("000000010000000100000000", MIB),
    ]


def test_a_base_counts_once_the_pieces_reach_its_end() -> None:
    bases = [base(20, 48, 110)]
    assert find_spans(find_runs([piece(16, 20, 100)], bases)) == ()
    (span,) = find_spans(find_runs([piece(16, 20, 100), piece(16, 50, 160), piece(48, 60, 220)], bases))
    assert (span.since, span.until, span.end) == (110, 220, 60 * MIB)


def test_a_missing_piece_ends_a_span_until_the_next_base() -> None:
    pieces = [piece(16, 50, 160), piece(96, 140, 400), piece(128, 200, 500)]
    spans = find_spans(find_runs(pieces, [base(20, 48, 110), base(90, 112, 300), base(150, 176, 450)]))
    assert [(span.since, span.until) for span in spans] == [(110, 160), (450, 500)]
    assert find_gaps(spans) == [(160, 450)]


def test_histories_with_the_same_positions_do_not_mix() -> None:
    pieces = [piece(16, 50, 160), piece(48, 90, 300, number=2)]
    runs = find_runs(pieces, [base(20, 48, 110)])
    assert [(len(run.pieces), len(run.bases)) for run in runs] == [(1, 1), (1, 0)]


def test_a_clock_that_steps_back_does_not_change_the_order() -> None:
    runs = find_runs([piece(16, 50, 900), piece(16, 60, 200), piece(16, 20, 100, number=2)], [])
    assert [run.pieces[-1].end // MIB for run in runs] == [60, 20]
