"""Remembers that a recovery has not restored a folder, because that had other files. Pure.

The cluster soon backs up those files, so the newest backup hides the unused one. The record lasts, also through later
recoveries, until a restore brings back data from before, or an operator gives that data up.
"""

import msgspec

from zlayer.model.storage.lineage_core import Lineage, Stamped


class Skip(msgspec.Struct, frozen=True, kw_only=True):
    """One recovery that has passed over a folder."""

    at: float  # Unix seconds
    writer: str  # the one that the recovery has started

    def follows(self, item: Stamped, began_at: float, lineage: Lineage) -> bool:
        """Return whether a backup or history has data from before this recovery."""
        writers = [writer.id for writer in lineage.writers]
        is_of_ancestor = self.writer in writers and lineage.depth_of(item) < writers.index(self.writer)
        return began_at < self.at or (item.stamp is not None and is_of_ancestor)


class UnusedRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`data/unused/D/NAME[/REPLICA]`: the recoveries that have passed over a volume or bind mount, the oldest first."""

    skips: tuple[Skip, ...] = ()


def add_skip(record: UnusedRecord | None, lineage: Lineage, now: float) -> UnusedRecord:
    """Return the record after the present writer has passed over the folder."""
    earlier = record.skips if record is not None else ()
    return UnusedRecord(skips=(*earlier, Skip(at=now, writer=lineage.writer)))
