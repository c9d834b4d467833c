"""Finds the backups that recoveries have left unused, because a folder had other files. Pure."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import NamedTuple

import msgspec

from zlayer.data.backups.recovery_core import Holdings, Source, stored_part
from zlayer.data.backups.recovery_plan_core import Offer, choose_offers
from zlayer.model.storage.data import DataBackup
from zlayer.model.storage.unused_backups import Skip, UnusedRecord
from zlayer.model.storage.volumes import VolumeKey


class UnusedBackup(NamedTuple):
    """What a recovery would have restored into a volume or bind mount."""

    key: VolumeKey
    skip: Skip
    offer: Offer


def find_unused(records: Mapping[VolumeKey, UnusedRecord], holdings: Collection[Holdings]) -> Iterator[UnusedBackup]:
    """Yield the unused backups of one deployment; for each mount the oldest first."""
    for key, record in sorted(records.items()):
        for skip in record.skips:
            if (offer := choose_earlier(key, skip, holdings)) is not None:
                yield UnusedBackup(key, skip, offer)


def choose_earlier(key: VolumeKey, skip: Skip, holdings: Iterable[Holdings]) -> Offer | None:
    """Return the last backup of a mount from before a recovery. Later ones have the files that the recovery found."""
    offer = choose_offers(_select_before(one, skip) for one in holdings).get(key[1])
    return offer if offer is not None and offer.may_have(key) else None


def _select_before(holdings: Holdings, skip: Skip) -> Holdings:
    def is_earlier(source: Source) -> bool:
        began_at = source.made_at if isinstance(source, DataBackup) else source.span.since
        return skip.follows(stored_part(source), began_at, holdings.lineage)

    leftovers = [backup for backup in holdings.leftovers if is_earlier(backup)]
    return msgspec.structs.replace(holdings.only(filter(is_earlier, holdings.sources)), leftovers=leftovers)
