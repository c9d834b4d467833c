"""Records with each volume which database server runs on it, also for volumes of earlier releases.

When a volume has got other data, by whatever operation, that data gets the present passwords before it is recorded.
"""

import logging
import re
from collections.abc import Mapping

import msgspec

from zlayer.base.clock import Clock
from zlayer.data.databases.passwords import LISTEN_S, ReadValues, restore_passwords
from zlayer.data.databases.running import find_running
from zlayer.data.node_calls import run_command
from zlayer.errors import HostError, ZlayerError
from zlayer.link import Nodes
from zlayer.model.allocation import AllocationStatus
from zlayer.model.databases import ENGINES
from zlayer.model.records import DeploymentRecord
from zlayer.model.storage.written_data import PRODUCTS, Database, Engine, WrittenRecord, find_databases
from zlayer.store import Tables, WatchCache

log = logging.getLogger(__name__)

READ_S = 10.0
RETRY_S = 60.0  # while a database without a current record does not run
REFUSED_RETRY_S = 5.0
MAX_FORMER_LOGINS = 10
_VERSION = re.compile(r"(?:Ver |v=|version v|\) )(\d+(?:\.\d+)*)")


class WrittenData:
    """The leader's loop that keeps `data/written` current."""

    def __init__(self, tables: Tables, cache: WatchCache, clock: Clock, nodes: Nodes, read: ReadValues) -> None:
        self._tables = tables
        self._cache = cache
        self._clock = clock
        self._nodes = nodes
        self._read_values = read
        self._changed = cache.changed(tables.deployments, tables.rollouts, tables.volumes)
        self._started = cache.changed(tables.deployments, tables.rollouts, tables.volumes, tables.status)
        self._password_wait_s: float | None = None  # not None: replaced data may still have an earlier password
        self._databases: dict[tuple[str, ...], tuple[int, Mapping[str, Database]]] = {}  # with the store's revision

    async def watch(self) -> None:
        """One turn: write the records that are missing or outdated, then wait."""
        await self._cache.reached(1)
        is_complete = self._cache.is_stale or await self._update()
        if self._password_wait_s is not None:
            await self._started.wait(self._password_wait_s)
        else:
            await self._changed.wait(None if is_complete else RETRY_S)

    async def _update(self) -> bool:
        tables, cache, known = self._tables, self._cache, self._databases
        for key, stored in list(cache.snapshot(tables.data_written).items()):
            if key not in cache.snapshot(tables.volumes):
                await cache.write(tables, (tables.data_written.compare(stored),), (tables.data_written.op_delete(key),))
        self._databases, self._password_wait_s, is_complete = {}, None, True
        for key, record in list(cache.snapshot(tables.deployments).items()):
            is_known = key in known and known[key][0] == record.mod_revision
            databases = known[key][1] if is_known else find_databases(record.value.spec)
            self._databases[key] = record.mod_revision, databases
            for database in () if record.value.deleting else databases.values():
                try:
                    is_complete &= await self._record(record.value, database)
                except (ZlayerError, TimeoutError) as exc:
                    log.warning("database not recorded", extra={"deployment": key[0], "why": str(exc)})
                    is_complete = False
        return is_complete

    async def _record(self, deployed: DeploymentRecord, database: Database) -> bool:
        """Return whether the volume's record is current."""
        tables, service, key = self._tables, database.service, (deployed.spec.key, database.volume)
        stored, volume = self._cache.find(tables.data_written, *key), self._cache.find(tables.volumes, *key)
        if volume.value is None:
            return True
        former = stored.value if stored.value is not None and stored.value.describes(volume.value) else None
        image, server = service.image.digest or service.image.name, database.layout
        if former is not None and (former.image, former.login, former.server) == (image, database.login, server):
            return True
        replica = next((one for one in find_running(tables, self._cache, key[0], service) if one.is_ready), None)
        is_replaced = stored.value is not None and former is None and bool(database.passwords)
        if is_replaced and not await self._set_passwords(key[0], service.name, replica):
            return False
        if replica is None or service.name in deployed.unset_logins:
            return False
        logins = (stored.value.login, *stored.value.former_logins) if stored.value is not None else ()
        others = tuple(login for login in logins if login != database.login)[:MAX_FORMER_LOGINS]
        facts = former if former is not None and former.image == image else None
        facts = facts or await read_server(self._nodes, replica, database.engine)
        record = msgspec.structs.replace(
            facts,
            login=database.login,
            former_logins=others,
            image=image,
            replaced_at=volume.value.replaced_at,
            server=server,
        )
        guards = (tables.data_written.compare(stored), tables.volumes.compare(volume))
        return bool(await self._cache.write(tables, guards, (tables.data_written.op_put(key, record),)))

    async def _set_passwords(self, deployment: str, service: str, replica: AllocationStatus | None) -> bool:
        """Give replaced data the present passwords. Return False if that must be tried again."""
        wait_s = RETRY_S if replica is None else REFUSED_RETRY_S
        before, self._password_wait_s = self._password_wait_s, min(wait_s, self._password_wait_s or RETRY_S)
        if replica is None:
            return False
        refused = await restore_passwords(
            self._tables, self._cache, self._nodes, deployment, service, self._read_values
        )
        if refused and self._clock.now() < (replica.healthy_since or 0.0) + LISTEN_S:
            return False
        if refused:
            log.warning("replaced data refuses its password", extra={"deployment": deployment, "service": service})
        self._password_wait_s = before
        return True


async def read_server(nodes: Nodes, replica: AllocationStatus, engine: Engine) -> WrittenRecord:
    """Return what a running server reports about itself. Raises ZlayerError, TimeoutError."""
    try:
        output = await run_command(nodes, replica, ("sh", "-c", ENGINES[engine].describe), {}, READ_S)
    except HostError:  # the image has other programs
        output = ""
    return read_description(engine, output)


def read_description(engine: Engine, output: str) -> WrittenRecord:
    """Return the facts in what a server has printed about itself."""
    first, _, rest = output.partition("\n")
    if (version := _VERSION.search(first)) is None:
        return WrittenRecord(engine=engine)
    product = next((name for name in ("MariaDB", "Valkey") if name in first), PRODUCTS[engine])
    sort_order = rest.strip() if engine == "postgres" else ""
    return WrittenRecord(engine=engine, product=product, version=version[1], sort_order=sort_order)
