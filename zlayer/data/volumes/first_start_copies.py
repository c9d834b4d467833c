"""Records the former copies that nodes have made of failed first starts, so that they are listed and expire."""

import logging

from zlayer.base.clock import Clock
from zlayer.errors import ZlayerError
from zlayer.link import Nodes
from zlayer.link.work import ShiftFormer
from zlayer.model.storage.former_data import FormerRecord, first_start_copy
from zlayer.store import Tables, WatchCache, absent

log = logging.getLogger(__name__)

PAUSE_S = 1.0  # statuses of large clusters change often


class FirstStartCopies:
    """Follows `AllocationStatus.set_aside`."""

    def __init__(self, tables: Tables, cache: WatchCache, clock: Clock, nodes: Nodes) -> None:
        self._tables = tables
        self._cache = cache
        self._clock = clock
        self._nodes = nodes
        self._changed = cache.changed(tables.status)

    async def run(self) -> None:
        """On the leader: record copies until cancelled. Raises StoreError."""
        done: set[object] = set()  # the reports whose copy is recorded, or was removed
        while True:
            reports = {
                (status.id, status.order): first_start_copy(status.set_aside, status.node, self._clock.now())
                for status in (stored.value for stored in self._cache.snapshot(self._tables.status).values())
                if status.set_aside is not None
            }
            done = {key for key, former in reports.items() if key in done or await self._record(former)}
            await self._clock.sleep(PAUSE_S)
            await self._changed.wait()

    async def _record(self, former: FormerRecord) -> bool:
        """Return False if that has to be tried again."""
        formers = self._tables.volume_formers
        if former.key in self._cache.snapshot(formers):
            return True
        try:
            if await self._nodes.ask(former.node, ShiftFormer(volume=former.volume, former=former.id, step="check")):
                unknown = absent(formers.store_key(former.key))
                await self._cache.write(self._tables, (unknown,), (formers.op_put(former.key, former),))
        except ZlayerError as exc:
            log.warning("former copy not recorded", extra={"former": "/".join(former.key), "why": str(exc)})
            return False
        return True
