"""Records that 0.7.0 has written when a recovery passed over a folder with files. Nothing reads them any more."""

import msgspec


class Skip(msgspec.Struct, frozen=True, kw_only=True):
    """One recovery that has passed over a folder."""

    at: float  # Unix seconds
    writer: str  # the one that the recovery has started


class UnusedRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`data/unused/D/NAME[/REPLICA]`: the recoveries that have passed over a volume or bind mount, the oldest first."""

    skips: tuple[Skip, ...] = ()
