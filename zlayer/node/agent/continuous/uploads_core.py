"""Decides which piece and which base a target gets next, and which ones it no longer needs. Pure.

A history continues only if its slot exists, the timeline is the same, and the server still has the bytes of the last
piece's hash. This one rule covers restores, takeovers, upgrades and snapshots of the machine.
"""

import hashlib
import itertools
import math
from collections.abc import Sequence

import msgspec

from zlayer.model.deployment import ContinuousPolicy
from zlayer.model.storage.deletion_core import DataCopy, decide_deletion
from zlayer.model.storage.histories_core import Base, Piece, Run, find_runs, segment_start
from zlayer.node.agent.continuous.server_core import Server

CHECK_S = 10.0
QUIET_CHECK_S = 60.0  # while the disk's free space hardly changes
SMALL_DISK_BYTES = 8 << 30  # on less free space, reused segments alone can reach the limit for slots
PIECE_BYTES = 32 << 20  # a longer piece is closed, so that a restore starts restic once for so much WAL
BACKLOG_BYTES = 256 << 20  # the most in one piece
FREE_SEGMENTS = 6  # a base ends two segments, and a slot may hold half of what is free
BASE_EVERY_S = 7 * 86400.0
BASE_AFTER_BYTES = 1 << 30
DAY_S = 86400.0
COMPACT_PIECES = 60


def check_interval_s(policy: ContinuousPolicy) -> float:
    """Return the time between two checks of the disk, of which `every` is a multiple."""
    return policy.every_s / math.ceil(policy.every_s / CHECK_S)


def is_check_due(server: Server | None, free_bytes: int | None, since_s: float) -> bool:
    """Return whether the disk needs a check of the server, which costs a session. `server`: the result of the last one,
    `since_s` ago. `free_bytes`: as the node sees the disk now; None: it cannot."""
    if server is None or free_bytes is None or free_bytes < SMALL_DISK_BYTES:
        return True
    return abs(free_bytes - server.free_bytes) > BACKLOG_BYTES or since_s > QUIET_CHECK_S - CHECK_S / 2


def is_upload_due(last: Piece | None, server: Server, policy: ContinuousPolicy, waited_s: float) -> bool:
    """Return whether to upload now. `waited_s`: the time since the check whose result was last uploaded."""
    is_pressing = last is not None and server.end - last.end > min(BACKLOG_BYTES, server.free_bytes // 8)
    return is_pressing or waited_s > policy.every_s - check_interval_s(policy) / 2


def next_piece(last: Piece | None, server: Server, target: str) -> Piece | None:
    """Return the piece that continues the last one, if the server has the bytes of its hash; None: a new history must
    start. A piece with the same end needs no upload."""
    kept_from = server.kept_from(target)
    if last is None or kept_from is None or server.end < last.end:
        return None
    oldest = segment_start(kept_from, server.segment_bytes)
    if (server.timeline, server.segment_bytes) != (last.timeline, last.segment_bytes) or oldest > last.last_segment:
        return None
    start = needed_from(last, server) if oldest <= last.start else last.last_segment
    end = min(server.end, max(start + BACKLOG_BYTES, last.last_segment + 2 * last.segment_bytes))
    at = server.at if end == server.end else last.at
    return msgspec.structs.replace(last, start=start, end=end, at=at, hash="", snapshot="")


def needed_from(last: Piece, server: Server) -> int:
    """Return where the piece after this one starts. On a small disk, pieces are shorter: the slot holds them."""
    return last.last_segment if last.end - last.start > min(PIECE_BYTES, server.free_bytes // 16) else last.start


def find_refusal(server: Server) -> str:
    """Return why no history can start now; empty: one can."""
    if server.free_bytes < FREE_SEGMENTS * server.segment_bytes:
        least = FREE_SEGMENTS * server.segment_bytes >> 20
        return f"the database's disk has {server.free_bytes >> 20} MiB free, and a new history needs {least} MiB"
    return ""


def first_piece(last: Piece | None, server: Server, history: str) -> Piece:
    """Return the start of a new history. The target's slot must have existed at the server's moment."""
    return Piece(
        history=history,
        number=last.number + 1 if last is not None else 1,
        timeline=server.timeline,
        segment_bytes=server.segment_bytes,
        start=segment_start(server.end - 1, server.segment_bytes),
        end=server.end,
        at=server.at,
    )


class RangeHash:
    """The hash of a piece's last segment, from a stream of WAL that starts at or before it."""

    def __init__(self, piece: Piece, stream_start: int) -> None:
        self._skipped, self._wanted = piece.last_segment - stream_start, piece.end - piece.last_segment
        self._hash = hashlib.sha256()

    def update(self, chunk: bytes) -> None:
        """Pass the next bytes of the stream."""
        part = memoryview(chunk)[self._skipped : self._skipped + self._wanted]
        self._hash.update(part)
        self._skipped, self._wanted = max(0, self._skipped - len(chunk)), self._wanted - len(part)

    @property
    def result(self) -> str:
        """The hash; empty while bytes are missing."""
        return "" if self._wanted else self._hash.hexdigest()


def is_base_due(run: Run, bases: Sequence[Base], policy: ContinuousPolicy, now: float, libraries: str) -> bool:
    """Return whether the newest run needs a base. One that still waits for its last piece counts.

    `libraries`: those that the server preloads now. A replay has only the libraries and the image of its base.
    """
    first, last = run.pieces[0], run.pieces[-1]
    own = (base for base in bases if base.history == first.history and base.start >= first.start)
    if (newest := max(own, key=lambda base: base.end, default=None)) is None or newest.libraries != libraries:
        return True
    is_old = abs(now - newest.at) >= min(BASE_EVERY_S, max(policy.keep_s, DAY_S))  # later: the clock was set back
    return is_old or last.end - newest.end > max(newest.size_bytes, BASE_AFTER_BYTES)


def expired_bases(runs: Sequence[Run], bases: Sequence[Base], keep_s: float, now: float) -> list[Base]:
    """Return the bases before the last usable one that is older than `keep_s`.

    So a history stays for `keep_s` after the next one has got its base, however long it was idle before.
    """
    usable = [base for run in runs for base in run.bases]
    old = list(itertools.takewhile(lambda base: base.at <= now - keep_s, usable))
    if not old:
        return []
    kept = {base.id for base in usable[len(old) - 1 :]}

    def describe(base: Base) -> DataCopy:
        is_earlier = (base.number, base.end) <= (old[-1].number, old[-1].end) and base.id not in kept
        return DataCopy(kind="backup", is_only_copy=base == usable[-1], is_superseded=is_earlier)

    return [base for base in bases if decide_deletion(describe(base)) == "delete"]


def spare_pieces(pieces: Sequence[Piece], bases: Sequence[Base], keep_s: float, now: float) -> list[Piece]:
    """Return the pieces that were replaced, or that no base needs. The last one stays: the next continues it."""
    runs, needed = find_runs(pieces, bases), set[str]()
    for run in runs:
        if run.bases:
            first = max(at for at, piece in enumerate(run.pieces) if piece.start <= run.bases[0].start)
            needed |= {piece.snapshot for piece in run.pieces[first:]}
        else:  # the run's first base may still be uploading
            needed |= {piece.snapshot for piece in run.pieces if piece.at > now - max(keep_s, DAY_S)}
    needed |= {run.pieces[-1].snapshot for run in runs[-1:]}
    return [piece for piece in pieces if piece.snapshot not in needed]


def is_compaction_due(spare: Sequence[Piece], keep_s: float, now: float) -> bool:
    """Return whether to remove the spare pieces now. That locks the repository, and rewrites its index."""
    return len(spare) >= COMPACT_PIECES or any(piece.at <= now - keep_s for piece in spare)
