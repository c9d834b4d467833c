"""The snapshots of a restic repository, and how their tags form backups. Pure."""

from collections.abc import Iterable, Sequence
from datetime import datetime

import msgspec

from zlayer.model.deployment import BackupMethod
from zlayer.model.storage.data import STATE, DataBackup

CONTENT_TAG = "part:content"  # of the last part of a backup, which describes it
LIVE_TAG = "pass:live"  # of copies of files that changed meanwhile, which only speed up the next pass
IMAGES_TAG = "images"  # of the uploaded images, beside the backups of the state
_BACKUP = "backup:"


class Snapshot(msgspec.Struct, frozen=True, kw_only=True):
    """An entry of `restic snapshots --json`."""

    id: str
    time: datetime
    tags: tuple[str, ...] = ()

    @property
    def backup(self) -> str:
        """The ID of the backup that it belongs to; empty: none of zlayer's."""
        return next((tag.removeprefix(_BACKUP) for tag in self.tags if tag.startswith(_BACKUP)), "")

    @property
    def owner(self) -> frozenset[str]:
        """The tags that identify its backup: backups of two services may have the same ID."""
        return frozenset(tag for tag in self.tags if tag.startswith((_BACKUP, "service:")))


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


def images_of_state(snapshots: Sequence[Snapshot], state: Snapshot | None = None) -> Snapshot | None:
    """Return the snapshot with the images that a backup of the state needs, by default the newest backup."""
    state = state or _newest(one for one in snapshots if STATE in one.tags)
    return _newest(one for one in snapshots if IMAGES_TAG in one.tags and state is not None and one.time <= state.time)


def expired_images(snapshots: Sequence[Snapshot]) -> Sequence[str]:
    """Return the IDs of the snapshots of images that no backup of the state needs. The newest stays for the next."""
    images = [one for one in snapshots if IMAGES_TAG in one.tags]
    needed = {_newest(images), *(images_of_state(snapshots, one) for one in snapshots if STATE in one.tags)}
    return [one.id for one in images if one not in needed]


def _newest(snapshots: Iterable[Snapshot]) -> Snapshot | None:
    return max(snapshots, key=lambda snapshot: snapshot.time, default=None)
