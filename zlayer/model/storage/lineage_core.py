"""Which snapshots at a target belong to a cluster, and which of them it may remove. Pure.

Each restore of the state starts a new *writer*. The writer of the restored state is its ancestor, and may still run: a
server cannot know whether it replaces a lost one, or is a copy.
"""

from collections.abc import Iterable, Sequence
from typing import Protocol, TypeVar

import msgspec

from zlayer.model.ids import NodeId
from zlayer.model.storage.deletion_core import KEPT_S
from zlayer.model.storage.generations import FIRST_WRITER, UNSTAMPED, Stamp

KEPT_ORIGINS = 10  # so often can a volume be emptied before the last backup of its earlier data may expire


class Stamped(Protocol):
    """A snapshot, or what consists of snapshots."""

    @property
    def stamp(self) -> Stamp | None: ...

    @property
    def at(self) -> float: ...


_Item = TypeVar("_Item", bound=Stamped)


class Writer(msgspec.Struct, frozen=True, kw_only=True):
    """The servers of a cluster from one restore of the state to the next."""

    id: str = FIRST_WRITER
    since: float = 0.0  # Unix seconds
    has_older_nodes: bool = False  # their snapshots have no stamp


class Branch(msgspec.Struct, frozen=True, kw_only=True):
    """A writer whose last snapshot no other writer has superseded. A target with several has a *fork*."""

    writer: str
    host: str  # the name of its machine; empty: not known
    since: float  # when it was restored; 0: never
    wrote_at: float


class Lineage(msgspec.Struct, frozen=True, kw_only=True):
    """`cluster/lineage`: the cluster's writer and its ancestors. Missing if the state was never restored."""

    writers: tuple[Writer, ...] = (Writer(),)  # the present one last
    node: NodeId = NodeId("")  # on which the state was restored
    # By writer: until when its snapshots are known and no fork. Ancestors, and the branches that an operator gave up
    supersedes: dict[str, float] = {}
    # DEPLOYMENT/SERVICE of the services whose earlier folders this writer does not have, and DEPLOYMENT@SERVICE if they
    # have a continuous backup. Only their data shows a fork: a surviving worker uploads for the ancestor for a while
    apart: tuple[str, ...] = ()
    foreign_folders: tuple[str, ...] = ()  # DEPLOYMENT/SERVICE of those whose host folders had another branch's files
    is_rehearsal: bool = False
    is_forked: bool = False  # not stored: a target has shown another branch
    is_unlisted: bool = False  # not stored: no target was listed since `heir_at`, so a fork may be unnoticed

    @property
    def heir_at(self) -> float:
        """Until when the ancestors have time to show that they still run."""
        return self.writers[-1].since + KEPT_S if len(self.writers) > 1 else 0.0

    @property
    def writer(self) -> str:
        """The ID of the present writer."""
        return self.writers[-1].id

    def depth_of(self, item: Stamped) -> int:
        """Return the index of an item's writer in `writers`; -1: it is of another branch."""
        if item.stamp is None:
            older = (at for at, one in enumerate(self.writers) if one.has_older_nodes and one.since <= item.at)
            return max(older, default=0)
        return next((at for at, one in enumerate(self.writers) if one.id == item.stamp.writer), -1)

    def is_own(self, item: Stamped) -> bool:
        """Return whether the present writer has written an item."""
        return self.depth_of(item) == len(self.writers) - 1

    def is_inherited(self, item: Stamped) -> bool:
        """Return whether an ancestor wrote an item before its state was restored."""
        depth = self.depth_of(item)
        return 0 <= depth < len(self.writers) - 1 and item.at <= self.writers[depth + 1].since

    def is_heir(self, now: float) -> bool:
        """Return whether the ancestors count as ended: they had a week to show that they still run."""
        return not (self.is_forked or self.is_unlisted) and now >= self.heir_at

    def may_remove(self, item: Stamped, now: float) -> bool:
        """Return whether the present writer may remove an item. Every removal at a target passes this check."""
        return self.is_own(item) or (self.is_heir(now) and self.is_inherited(item))

    def select_removable(self, expired: Iterable[_Item], stored: Sequence[_Item], now: float) -> list[_Item]:
        """Return the `expired` items that may be removed automatically. `stored`: all of their kind and service. The
        newest of each ancestor stays, and the newest from before each time that the volume was emptied."""
        ordered = sorted(stored, key=lambda item: (self.depth_of(item), item.at))
        of_ancestors = {self.depth_of(item): item for item in ordered if not self.is_own(item)}
        of_origins: dict[int, _Item] = {}
        for item in reversed(ordered):
            of_origins.setdefault((item.stamp or UNSTAMPED).origin, item)
        kept = [*of_ancestors.values(), *list(of_origins.values())[1 : KEPT_ORIGINS + 1]]
        return [item for item in expired if self.may_remove(item, now) and item not in kept]
