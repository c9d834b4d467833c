"""Decides from whose backup a recovery fills each volume, since several services may back up the same one. Pure."""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from zlayer.data.backups.recovery_core import Holdings, Source, choose_recovery, rank_source
from zlayer.model.deployment import Service, Volume
from zlayer.model.records import ScaleRecord
from zlayer.model.storage.data import FILE_METHODS, WITHOUT_DATA, DataBackup
from zlayer.model.storage.host_folders import folder_key, folder_name, saved_folders
from zlayer.model.storage.written_data import find_database


class Offer(NamedTuple):
    """What a recovery would take of one service's backups."""

    spec: Service
    source: Source
    rank: tuple[int, bool, float]

    @property
    def is_database(self) -> bool:
        """Whether the volumes only fit together with those of the same backup."""
        has_files = isinstance(self.source, DataBackup) and self.source.method == "files"
        return not has_files or find_database(self.spec) is not None


def name_mount(volume: Volume) -> str:
    """Return what identifies a named volume or host folder within its deployment: the second part of its key."""
    return volume.name or folder_key("", volume, 0)[1]


def list_written(service: Service) -> Mapping[str, str]:
    """Return the names in backups of the data that a service writes, by `name_mount`."""
    named = {volume.name: volume.name for volume in service.volumes if volume.name and not volume.read_only}
    return named | {name_mount(volume): folder_name(volume) for volume in saved_folders(service)}


def choose_offers(all_holdings: Iterable[Holdings]) -> Mapping[str, Offer]:
    """Return the backup for each volume, by `name_mount`: that of its database, else the newest one."""
    offers = [
        Offer(holdings.spec, source, rank_source(holdings, source))
        for holdings in all_holdings
        if holdings.spec is not None and (source := choose_recovery(holdings)) is not None
    ]
    return {
        mount: offer
        for offer in sorted(offers, key=lambda offer: (offer.is_database, offer.rank))
        for mount, name in list_written(offer.spec).items()
        if _contains(offer.source, name)
    }


def is_filled(writers: Sequence[ScaleRecord], since: float, *, is_replaced: bool, has_files: bool) -> bool:
    """Return whether a recovery leaves a volume as it is.

    `writers`: the scales of the services that write it, and of such jobs that wait. `since`: when the wait for data
    began. `is_replaced`: a restore has locked the volume since; it may have been interrupted.
    """
    others = [scale for scale in writers if scale.reason != WITHOUT_DATA]
    if len(others) == len(writers):
        return True
    if is_replaced:
        return has_files or bool(others)
    # A writer that never had to wait proves that the volume has survived. One that was started since does not
    return any(scale.at < since for scale in others)


def _contains(source: Source, name: str) -> bool:
    if not isinstance(source, DataBackup):
        return True  # a moment gets the other files from the last backup
    parts = source.parts if source.method in FILE_METHODS else source.files
    return not parts or any(part.name == name for part in parts)  # a dump of zlayer 0.1.0 names no volume
