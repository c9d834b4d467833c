"""The stored format of continuous backups of PostgreSQL, and which moments they can restore. Pure.

A *history* is an unbroken stream of the write-ahead log (WAL) of one server. Timelines cannot identify it: a takeover,
a restore and its undo can all have timeline 2, with overlapping positions. A *piece* is a range of a history's WAL, and
a *base* a copy of the server's files, from which that WAL can be replayed. Each is a restic snapshot whose tags
describe it, so a target alone shows what it can restore. Positions are PostgreSQL's LSNs; times are Unix seconds by the
database's clock.
"""

import itertools
from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime
from typing import Protocol
from urllib.parse import quote, unquote

import msgspec

from zlayer.base.formats import FileFormat
from zlayer.model.deployment import Service
from zlayer.model.storage.continuous import Span
from zlayer.model.storage.generations import Stamp

PIECE_FILE = "wal"  # the bytes from `Piece.start` to `Piece.end`
BASE_FILE = "base.tar"  # the output of pg_basebackup, with backup_manifest and without WAL
CONTENT_FILE = "base.json"  # a BaseContent; stored last, so an interrupted base is never listed
_FILES, _CONTENT = "base-files", "base-content"  # values of the tag `part`


class Tagged(Protocol):
    """An entry of `restic snapshots --json`."""

    @property
    def id(self) -> str: ...

    @property
    def time(self) -> datetime: ...

    @property
    def tags(self) -> tuple[str, ...]: ...


class Piece(msgspec.Struct, frozen=True, kw_only=True):
    """A range of WAL. A longer piece with the same start replaces it. The next piece starts in its last segment."""

    history: str  # random
    number: int  # of the history, counted from 1
    timeline: int
    segment_bytes: int
    start: int  # the start of a segment
    end: int  # may be inside a record
    at: float  # the piece and those before it have all commits up to this time
    hash: str = ""  # SHA-256 of the bytes from `last_segment` to `end`
    snapshot: str = ""
    stamp: Stamp | None = None

    @property
    def last_segment(self) -> int:
        """The position at which the piece's last segment starts."""
        return segment_start(self.end - 1, self.segment_bytes)

    def segments(self) -> Iterator[tuple[str, int]]:
        """Yield the name in pg_wal of each segment, and how many of its bytes the piece has."""
        for start in range(self.start, self.end, self.segment_bytes):
            number = (start & 0xFFFFFFFF) // self.segment_bytes
            yield f"{self.timeline:08X}{start >> 32:08X}{number:08X}", min(self.segment_bytes, self.end - start)


class Base(msgspec.Struct, frozen=True, kw_only=True):
    """A complete copy of the server's files. It can be restored once the pieces reach from `start` to `end`."""

    id: str  # random
    history: str
    number: int  # of the history
    start: int  # at or before the Start-LSN in its manifest
    end: int  # at or after the End-LSN
    at: float  # when it was complete: the earliest moment that it restores
    size_bytes: int  # of BASE_FILE
    snapshot: str = ""  # with BASE_FILE
    content: str = ""  # the snapshot with CONTENT_FILE
    stamp: Stamp | None = None
    libraries: str = ""  # the server's shared_preload_libraries


class TableFile(msgspec.Struct, frozen=True, kw_only=True):
    """The name of a table or materialized view, which the WAL knows only by numbers."""

    database: str
    name: str  # SCHEMA.TABLE, quoted as SQL needs it; empty: an index, a sequence, or a table's large values
    database_oid: int
    file: int  # pg_relation_filenode
    is_unlogged: bool = False  # it is empty after a restore


class BaseContent(msgspec.Struct, frozen=True, kw_only=True):
    """CONTENT_FILE: what a restore needs besides files and WAL."""

    base: Base  # without `content`
    spec: Service
    image_digest: str  # of `spec.image` on the node; only the same major version reads the files and the WAL
    server_version: int  # such as 170004
    data_folder: str  # in the container
    tables: tuple[TableFile, ...] = ()
    version: int = 1


BASE_CONTENT = FileFormat(BaseContent)


class Run(msgspec.Struct, frozen=True):
    """Pieces of one history without a hole, and the bases from which they can be replayed. Both are in order. A history
    has several runs only if its target has lost a piece."""

    pieces: tuple[Piece, ...]
    bases: tuple[Base, ...]

    @property
    def span(self) -> Span | None:
        """The run's restorable time range; None: the run has no base."""
        if not self.bases:
            return None
        last, since = self.pieces[-1], self.bases[0].at
        return Span(
            history=last.history,
            number=last.number,
            since=since,
            until=max(since, last.at),
            end=last.end,
            stamp=last.stamp,
        )


def pieces_repository(deployment: str, service: str) -> str:
    """Return the name of the repository with a service's pieces. Bases are in the deployment's repository."""
    return f"{deployment}@{service}".lower()


def segment_start(position: int, segment_bytes: int) -> int:
    """Return the start of the segment that has the byte at this position."""
    return position - position % segment_bytes


def format_lsn(position: int) -> str:
    """Return a position as PostgreSQL writes it."""
    return f"{position >> 32:X}/{position & 0xFFFFFFFF:X}"


def parse_lsn(text: str) -> int:
    """Return the position that PostgreSQL has written. Raises ValueError."""
    high, low = text.split("/")
    return int(high, 16) << 32 | int(low, 16)


def piece_tags(piece: Piece) -> tuple[str, ...]:
    """Return the tags of a piece's snapshot."""
    own = (f"timeline:{piece.timeline}", f"segment:{piece.segment_bytes}", f"hash:{piece.hash}")
    return (*_range_tags(piece), *own)


def base_file_tags(service: str, base_id: str) -> tuple[str, ...]:
    """Return the tags of the snapshot with BASE_FILE."""
    return (f"service:{service}", f"base:{base_id}", f"part:{_FILES}")


def base_content_tags(service: str, base: Base) -> tuple[str, ...]:
    """Return the tags of the snapshot with CONTENT_FILE."""
    tags = (f"service:{service}", f"base:{base.id}", f"part:{_CONTENT}", f"size:{base.size_bytes}", *_range_tags(base))
    return (*tags, f"libraries:{quote(base.libraries)}") if base.libraries else tags  # restic splits tags at commas


def _range_tags(stored: Piece | Base) -> tuple[str, ...]:
    wal = f"{format_lsn(stored.start)}-{format_lsn(stored.end)}"
    return (f"history:{stored.number}-{stored.history}", f"wal:{wal}", f"at:{stored.at:.6f}")


def read_pieces(snapshots: Iterable[Tagged]) -> list[Piece]:
    """Return the pieces among the snapshots of a service's repository. Snapshots with other tags are ignored."""
    pieces = []
    for snapshot in snapshots:
        tags = _read_tags(snapshot)
        try:
            (number, history), (start, end) = tags["history"].split("-"), map(parse_lsn, tags["wal"].split("-"))
            piece = Piece(
                history=history,
                number=int(number),
                timeline=int(tags["timeline"]),
                segment_bytes=int(tags["segment"]),
                start=start,
                end=end,
                at=float(tags["at"]),
                hash=tags["hash"],
                snapshot=snapshot.id,
                stamp=Stamp.read(snapshot.tags),
            )
        except (KeyError, ValueError):
            continue
        if piece.segment_bytes > 0 and 0 <= start < end:
            pieces.append(piece)
    return pieces


def read_bases(snapshots: Iterable[Tagged], service: str) -> list[Base]:
    """Return a service's complete bases among the snapshots of its deployment's repository."""
    own = [(one.id, tags) for one in snapshots if (tags := _read_tags(one)).get("service") == service]
    files = {tags.get("base"): snapshot for snapshot, tags in own if tags.get("part") == _FILES}
    bases = []
    for snapshot, tags in own:
        if tags.get("part") != _CONTENT:
            continue
        try:
            (number, history), (start, end) = tags["history"].split("-"), map(parse_lsn, tags["wal"].split("-"))
            base = Base(
                id=tags["base"],
                history=history,
                number=int(number),
                start=start,
                end=end,
                at=float(tags["at"]),
                size_bytes=int(tags["size"]),
                snapshot=files[tags["base"]],
                content=snapshot,
                stamp=Stamp.read(map(":".join, tags.items())),
                libraries=unquote(tags.get("libraries", "")),
            )
        except (KeyError, ValueError):
            continue
        bases.append(base)
    return bases


def incomplete_bases(snapshots: Sequence[Tagged], service: str, before: float) -> list[str]:
    """Return the IDs of a service's snapshots from before this time that are only one half of a base."""
    halves = [(one, _read_tags(one)) for one in snapshots if one.time.timestamp() < before]
    own = [(one, tags) for one, tags in halves if tags.get("service") == service and "base" in tags]
    parts = {(tags.get("base"), tags.get("part")) for tags in map(_read_tags, snapshots)}
    return [one.id for one, tags in own if not {(tags["base"], _FILES), (tags["base"], _CONTENT)} <= parts]


def _read_tags(snapshot: Tagged) -> dict[str, str]:
    return {name: value for name, _, value in (tag.partition(":") for tag in snapshot.tags)}


def longest_pieces(pieces: Iterable[Piece]) -> list[Piece]:
    """Return the pieces that no other one replaces, by history and position. The last one is the newest."""
    ordered = sorted(pieces, key=lambda piece: (piece.end, piece.at))
    longest = {(piece.history, piece.start): piece for piece in ordered}
    # Two servers that were cut off from each other can have given their histories the same number
    last_at = {piece.history: piece.at for piece in ordered}
    return sorted(longest.values(), key=lambda one: (one.number, last_at[one.history], one.history, one.start))


def find_runs(pieces: Iterable[Piece], bases: Iterable[Base]) -> list[Run]:
    """Return all runs, the newest last."""
    chains: list[list[Piece]] = []
    for piece in longest_pieces(pieces):
        last = chains[-1][-1] if chains else None
        if last is None or last.history != piece.history or piece.start > last.end:
            chains.append([piece])
        elif piece.end > last.end:
            chains[-1].append(piece)
    ordered = sorted(bases, key=lambda base: base.end)
    return [Run(tuple(chain), tuple(base for base in ordered if _is_covered(base, chain))) for chain in chains]


def _is_covered(base: Base, chain: Sequence[Piece]) -> bool:
    return base.history == chain[0].history and chain[0].start <= base.start and base.end <= chain[-1].end


def find_spans(runs: Iterable[Run]) -> tuple[Span, ...]:
    """Return the moments that can be restored, the newest last."""
    return tuple(span for run in runs if (span := run.span) is not None)


def find_gaps(spans: Iterable[Span]) -> list[tuple[float, float]]:
    """Return both edges of each time between the spans that none of them covers."""
    ordered = sorted(spans, key=lambda span: span.since)
    reached = itertools.accumulate((span.until for span in ordered), max)
    return [(until, span.since) for until, span in zip(reached, ordered[1:], strict=False) if until < span.since]
