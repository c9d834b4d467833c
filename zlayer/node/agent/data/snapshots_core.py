"""The snapshots of a restic repository, and how their tags form backups. Pure."""

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime

import msgspec

from zlayer.model.deployment import BackupMethod
from zlayer.model.storage.data import STATE, DataBackup
from zlayer.model.storage.generations import UNSTAMPED, Stamp
from zlayer.model.storage.lineage_core import Lineage

CONTENT_TAG = "part:content"  # of the last part of a backup, which describes it
LIVE_TAG = "pass:live"  # of copies of files that changed meanwhile, which only speed up the next pass
IMAGES_TAG = "images"  # of the uploaded images, beside the backups of the state
_BACKUP = "backup:"
_STATES_KEPT = ((7, "%Y-%j"), (4, "%G-%V"), (6, "%Y-%m"))  # so many days, weeks and months keep their last state


class Snapshot(msgspec.Struct, frozen=True, kw_only=True):
    """An entry of `restic snapshots --json`."""

    id: str
    time: datetime
    tags: tuple[str, ...] = ()

    @property
    def at(self) -> float:
        """When it was begun, in Unix seconds."""
        return self.time.timestamp()

    @property
    def stamp(self) -> Stamp | None:
        """Its writer, and the generation of its data."""
        stamp = Stamp.read(self.tags)
        return stamp or (UNSTAMPED if {STATE, IMAGES_TAG} & {*self.tags} else None)  # no worker writes these

    @property
    def writer(self) -> str:
        """The ID of its writer."""
        return (self.stamp or UNSTAMPED).writer

    def values(self, name: str) -> list[str]:
        """Return the values of its tags NAME:VALUE."""
        return [tag.removeprefix(f"{name}:") for tag in self.tags if tag.startswith(f"{name}:")]

    @property
    def backup(self) -> str:
        """The ID of the backup that it belongs to; empty: none of zlayer's."""
        return next((tag.removeprefix(_BACKUP) for tag in self.tags if tag.startswith(_BACKUP)), "")

    @property
    def owner(self) -> frozenset[str]:
        """The tags that identify its backup: backups of two services may have the same ID."""
        return frozenset(tag for tag in self.tags if tag.startswith((_BACKUP, "service:", "writer:")))


def backup_tags(backup: DataBackup, method: BackupMethod) -> tuple[str, ...]:
    """Return the tags of all parts of a backup."""
    return (f"service:{backup.service}", f"{_BACKUP}{backup.id}", f"method:{method}")


def incomplete_snapshots(snapshots: Iterable[Snapshot], before: float) -> Sequence[str]:
    """Return the IDs of snapshots from before this time (Unix seconds) whose backup lacks its last part, and of
    live passes."""
    snapshots = list(snapshots)
    complete = {snapshot.backup for snapshot in snapshots if CONTENT_TAG in snapshot.tags}
    return [
        snapshot.id
        for snapshot in snapshots
        if snapshot.backup
        and (snapshot.backup not in complete or LIVE_TAG in snapshot.tags)
        and snapshot.time.timestamp() < before
    ]


def select_visible(snapshots: Sequence[Snapshot], lineage: Lineage) -> Sequence[Snapshot]:
    """Return the last parts of a lineage's backups. Those that an ancestor made after its state was restored count
    only until a later writer has backed up that service."""
    contents = [one for one in snapshots if CONTENT_TAG in one.tags]
    depths = {(*one.values("service"),): lineage.depth_of(one) for one in sorted(contents, key=lineage.depth_of)}
    return [
        one
        for one in contents
        if lineage.is_inherited(one) or 0 <= lineage.depth_of(one) == depths[*one.values("service")]
    ]


def expired_states(snapshots: Iterable[Snapshot], lineage: Lineage, now: float) -> Sequence[Snapshot]:
    """Return the backups of the state to remove."""
    states = [one for one in snapshots if STATE in one.tags and lineage.depth_of(one) >= 0]
    states.sort(key=lambda one: (lineage.depth_of(one), one.at), reverse=True)
    kept: set[Snapshot] = set()
    for count, period in _STATES_KEPT:
        last: dict[str, Snapshot] = {}
        for one in states:
            last.setdefault(one.time.astimezone(UTC).strftime(period), one)
        kept.update(list(last.values())[:count])
    return lineage.select_removable((one for one in states if one not in kept), states, now)


def images_of_state(snapshots: Sequence[Snapshot], state: Snapshot | None = None) -> Snapshot | None:
    """Return the snapshot with the images that a backup of the state needs, by default the newest backup."""
    state = state or _newest(one for one in snapshots if STATE in one.tags)
    if state is None:
        return None
    earlier = [one for one in snapshots if IMAGES_TAG in one.tags and one.time <= state.time]
    return _newest(one for one in earlier if one.writer == state.writer) or _newest(earlier)


def expired_images(snapshots: Sequence[Snapshot]) -> Sequence[str]:
    """Return the IDs of the snapshots of images that no backup of the state needs. The newest stays for the next."""
    images = [one for one in snapshots if IMAGES_TAG in one.tags]
    last = {one.writer: one for one in sorted(images, key=lambda one: one.time)}
    needed = {*last.values(), *(images_of_state(snapshots, one) for one in snapshots if STATE in one.tags)}
    return [one.id for one in images if one not in needed]


def _newest(snapshots: Iterable[Snapshot]) -> Snapshot | None:
    return max(snapshots, key=lambda snapshot: snapshot.time, default=None)
