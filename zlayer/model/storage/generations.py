"""Identifies the data in a volume, and the data in a snapshot."""

from collections.abc import Iterable
from typing import Literal, Self

import msgspec

FIRST_WRITER = "original"  # the servers of a cluster whose state was never restored

# bound: the volume got a node, which may have its files. empty: a replica has started without any
GenerationReason = Literal["", "bound", "empty", "restore", "undo", "upgrade", "takeover", "return"]


class Generation(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The data of a volume from one replacement to the next. A move keeps it. The default stands for the data that a
    volume had with zlayer 0.3.0."""

    id: int = 0  # its start in Unix milliseconds; always above that of its parent
    reason: GenerationReason = ""
    origin: int = 0  # the ID of the last empty generation from which the data descends
    parent_origin: int = 0  # which an undo brings back
    empty_start: str = ""  # the last answer to `FindEmptyStart`

    @property
    def at(self) -> float:
        """When it began, in Unix seconds."""
        return self.id / 1000

    def next(self, reason: GenerationReason, now: float, origin: int | None = None) -> "Generation":
        """Return the generation that replaces this one. `origin`: that of a restored backup."""
        number = max(self.id + 1, int(now * 1000))
        if origin is None:
            origin = {"empty": number, "undo": self.parent_origin}.get(reason, self.origin)
        return Generation(
            id=number, reason=reason, origin=origin, parent_origin=self.origin, empty_start=self.empty_start
        )


class Stamp(msgspec.Struct, frozen=True):
    """The writer of a snapshot, and the generation of its data. Snapshots of zlayer 0.3.0 have none."""

    writer: str = FIRST_WRITER
    generation: int = 0
    origin: int = 0

    @property
    def tags(self) -> tuple[str, ...]:
        """The stamp as restic's tags."""
        return (f"writer:{self.writer}", f"generation:{self.generation}", f"origin:{self.origin}")

    @classmethod
    def read(cls, tags: Iterable[str]) -> Self | None:
        """Return the stamp among a snapshot's tags."""
        values = dict(tag.partition(":")[::2] for tag in tags)
        try:
            return cls(values["writer"], int(values["generation"]), int(values["origin"]))
        except (KeyError, ValueError):
            return None


UNSTAMPED = Stamp()
