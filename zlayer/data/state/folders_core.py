"""Decides which folders of a machine lack their data when a state is restored on it. Pure."""

import math
from collections.abc import Iterable, Mapping

import msgspec

from zlayer.data.backups.recovery_plan_core import list_parts, list_written
from zlayer.model.deployment import Service
from zlayer.model.storage.data import DataBackup
from zlayer.model.storage.host_folders import with_named_folders
from zlayer.model.storage.missing_data_core import has_more_than
from zlayer.model.storage.volumes import VolumeKey
from zlayer.model.storage.written_data import find_database


class FolderFacts(msgspec.Struct, frozen=True, kw_only=True):
    """The folder of a volume or bind mount on this machine."""

    has_files: bool = False
    was_used: bool = False  # the folder exists, and a replica on this machine has mounted it
    placeholder_bytes: int = 0  # of a folder without files

    @property
    def is_prepared(self) -> bool:
        """Whether an operator has brought the files to this machine."""
        return self.has_files and not self.was_used


def lacks_data(folder: FolderFacts, saved_bytes: float) -> bool:
    """Return whether the folder's services must wait. They do not if this machine has used the folder, and the last
    backup has no more than the folder: then it was always empty."""
    if folder.has_files:
        return False
    return not folder.was_used or has_more_than(saved_bytes, folder.placeholder_bytes)


def find_saved_bytes(key: VolumeKey, services: Iterable[Service], backups: Iterable[DataBackup]) -> float:
    """Return the size of a folder in its last backup. `services`, `backups`: those of its deployment. The size of a
    database's folder is infinite, because a database always has files."""
    names = {key[1]}
    for service in services:
        if (name := list_written(service).get(key[1])) is not None:
            names.add(name)
            database = find_database(with_named_folders(service))
            if database is not None and database.volume == name:
                return math.inf
    sizes: Mapping[float, int] = {
        backup.made_at: part.read_bytes
        for backup in backups
        for part in list_parts(backup)
        if part.name in names and part.volume[1:] == key[2:]
    }
    return sizes[max(sizes)] if sizes else 0
