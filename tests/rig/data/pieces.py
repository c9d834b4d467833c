"""Pieces and bases of continuous backups for tests of decisions. Positions are in MiB."""

from zlayer.model.storage.histories_core import Base, Piece

MIB = 1 << 20


def piece(start: int, end: int, at: float, *, number: int = 1) -> Piece:
    history = chr(ord("a") + number - 1)
    return Piece(
        history=history,
        number=number,
        timeline=1,
        segment_bytes=16 * MIB,
        start=start * MIB,
        end=end * MIB,
        at=at,
        snapshot=f"{history}{start}-{end}",
    )


def base(start: int, end: int, at: float, *, number: int = 1, size: int = 1) -> Base:
    history = chr(ord("a") + number - 1)
    return Base(
        id=f"b{at:g}", history=history, number=number, start=start * MIB, end=end * MIB, at=at, size_bytes=size * MIB
    )
