"""Reads what wrote the data in a volume."""

from zlayer.model.storage.volumes import VolumeKey
from zlayer.model.storage.written_data import WrittenRecord
from zlayer.store.cache import WatchCache
from zlayer.store.tables import Tables


def find_written(tables: Tables, cache: WatchCache, volume: VolumeKey) -> WrittenRecord | None:
    """Return the record of the volume's present data; None: there is none."""
    record = cache.find(tables.data_written, *volume).value
    return record if record is not None and record.describes(cache.find(tables.volumes, *volume).value) else None
