"""The pieces and bases that one target has of one service: reads their lists, and removes those that have expired."""

import time
from pathlib import Path

from zlayer.errors import DataBackupError
from zlayer.model.storage.continuous import ChangeTarget, Span
from zlayer.model.storage.data import NO_REPOSITORY
from zlayer.model.storage.histories_core import (
    Base,
    Piece,
    Run,
    find_runs,
    find_spans,
    incomplete_bases,
    read_bases,
    read_pieces,
)
from zlayer.model.storage.lineage_core import Stamped
from zlayer.node.agent.continuous.uploads_core import DAY_S, expired_bases, spare_pieces
from zlayer.node.agent.data.restic import LOCKED_S, Restic
from zlayer.node.agent.data.snapshots_core import Snapshot

PIECE_STALL_S = 60.0  # another attempt costs little, and may get a connection that works


class StoredChanges:
    """What a target has, as far as this process knows. Methods raise DataBackupError and MissingToolError."""

    def __init__(self, target: ChangeTarget, service: str, cache: Path) -> None:
        self._service = service
        self._lineage = target.pieces.lineage
        self.base_restic = Restic(target.bases, cache)
        self.piece_restic = Restic(target.pieces, cache, stall_s=PIECE_STALL_S)
        self._pruning_restic = Restic(target.pieces, cache)
        self.pieces: list[Piece] = []
        self.bases: list[Base] = []
        self.runs: list[Run] = []
        self._halves: dict[str, Stamped] = {}

    @property
    def last(self) -> Piece | None:
        """The newest piece."""
        return self.runs[-1].pieces[-1] if self.runs else None

    def add(self, stored: Piece | Base) -> None:
        """Remember what was just uploaded."""
        if isinstance(stored, Piece):
            self.pieces.append(stored)
        else:
            self.bases.append(stored)
        self._find_runs()

    async def read_pieces(self) -> None:
        """Read the list of pieces from the target."""
        self.pieces = read_pieces(await self._list(self.piece_restic))
        self._find_runs()

    async def read_bases(self) -> None:
        """Read the list of bases from the target."""
        snapshots = await self._list(self.base_restic, "--tag", f"service:{self._service}")
        self.bases = read_bases(snapshots, self._service)
        halves = incomplete_bases(snapshots, self._service, time.time() - DAY_S)
        self._halves = {one.id: one for one in snapshots if one.id in halves}
        self._find_runs()

    async def _list(self, restic: Restic, *options: str) -> list[Snapshot]:
        return [one for one in await restic.list(*options) if self._lineage.depth_of(one) >= 0]

    def _find_runs(self) -> None:
        # An ancestor that still runs counts its own histories
        self.runs = sorted(find_runs(self.pieces, self.bases), key=lambda run: self._lineage.depth_of(run.pieces[-1]))

    def find_expired(self, keep_s: float, now: float) -> list[Base]:
        """Return the bases to remove."""
        usable = [base for run in self.runs for base in run.bases]
        return self._lineage.select_removable(expired_bases(self.runs, self.bases, keep_s, now), usable, now)

    def find_spare(self, keep_s: float, now: float) -> list[Piece]:
        """Return the pieces to remove. Those of a base that stays are needed."""
        spare = spare_pieces(self.pieces, self.bases, keep_s, now)
        return [piece for piece in spare if piece != self.last and self._lineage.may_remove(piece, now)]

    async def expire_bases(self, keep_s: float, now: float) -> None:
        """Remove the bases that are no longer needed. No base of the service may be in the making."""
        await self.read_bases()
        # The next base waits meanwhile; see `_remove_pieces`
        await self._remove_bases(self.find_expired(keep_s, now), locked_s=1.0)

    async def compact(self, keep_s: float, now: float) -> None:
        """Remove the pieces that are no longer needed. No piece may be in the making."""
        await self.read_pieces()
        await self._remove_pieces(self.find_spare(keep_s, now))

    async def remove_all(self) -> None:
        """Remove all listed bases and pieces."""
        await self._remove_bases(self.bases)
        await self._remove_pieces(self.pieces)

    async def _remove_bases(self, bases: list[Base], *, locked_s: float = LOCKED_S) -> None:
        if snapshots := self._halves | {one: base for base in bases for one in (base.content, base.snapshot)}:
            self.bases, self._halves = [base for base in self.bases if base not in bases], {}
            self._find_runs()
            await self.base_restic.forget(snapshots, locked_s=locked_s)

    async def _remove_pieces(self, pieces: list[Piece]) -> None:
        if snapshots := {piece.snapshot: piece for piece in pieces}:
            # Uploads wait meanwhile, so a reader's lock is waited for only until a dead process's lock is removed
            await self._pruning_restic.forget(snapshots, locked_s=1.0)
            self.pieces = [piece for piece in self.pieces if piece.snapshot not in snapshots]
            self._find_runs()


async def survey_changes(
    target: ChangeTarget, service: str, cache: Path, *, keep_s: float | None, removes_all: bool
) -> tuple[Span, ...]:
    """See `SurveyChanges`. Raises DataBackupError, MissingToolError."""
    stored = StoredChanges(target, service, cache)
    try:
        await stored.read_pieces()
    except DataBackupError as exc:
        if NO_REPOSITORY in exc.why and removes_all:
            return ()
        raise
    await stored.read_bases()
    if removes_all:
        await stored.remove_all()
    elif keep_s is not None:
        await stored.expire_bases(keep_s, time.time())
        await stored.compact(keep_s, time.time())
    return find_spans(stored.runs)
