"""One operation at a time for a volume: restore, undo, upgrade, move, takeover, release, removal and `zlayer down`.

An operation claims its volumes from its start to its end. Replicas keep running meanwhile; `VolumeRecord.busy` is what
keeps them away, for the seconds in which files are exchanged. A move and a takeover outlive the process that began
them, so their own records continue the claim. The holder of any other lock or record is dead when its claim has ended.
"""

import asyncio
import contextlib
import logging
import secrets
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Container, Iterable, Mapping, Sequence
from contextvars import ContextVar

import msgspec

from zlayer.base.clock import Clock
from zlayer.errors import ConflictError, StoreError
from zlayer.model.ids import NodeId
from zlayer.model.storage.operations_core import VolumeFacts, VolumeOperation, operation_on
from zlayer.model.storage.volumes import CLAIM_S, ClaimRecord, VolumeKey, volume_name
from zlayer.store.cache import WatchCache
from zlayer.store.tables import Tables

log = logging.getLogger(__name__)

_MAX_TRIES = 5
_WATCH_S = 600.0
_current: ContextVar[str] = ContextVar("claim", default="")


def current_claim() -> str:
    """Return the ID of the innermost claim that this task holds; empty: none."""
    return _current.get()


def find_operation(cache: WatchCache, tables: Tables, key: VolumeKey, now: float) -> VolumeOperation | None:
    """Return the operation that works on a volume."""
    return operation_on(_read_facts(cache, tables, key), now)


def check_unclaimed(cache: WatchCache, tables: Tables, keys: Iterable[VolumeKey], now: float, own: str = "") -> None:
    """Raise ConflictError, which names the operation, if one works on any of the volumes. `own`: the caller's claim."""
    for key in keys:
        operation = operation_on(_read_facts(cache, tables, key), now, own)
        if operation is not None and operation.refuses_others:
            raise ConflictError(f"volume {volume_name(key)} {operation.activity}", fix=operation.fix)


def check_ended(
    cache: WatchCache, tables: Tables, keys: Iterable[VolumeKey], now: float, kinds: Container[str]
) -> None:
    """For a task that has claimed the volumes: raise ConflictError while an operation of these kinds has not ended."""
    for key in keys:
        operation = operation_on(_read_facts(cache, tables, key), now, current_claim())
        if operation is not None and operation.kind in kinds:
            raise ConflictError(f"volume {volume_name(key)} {operation.activity}", fix=operation.fix)


def _read_facts(cache: WatchCache, tables: Tables, key: VolumeKey) -> VolumeFacts:
    lasting = (tables.volume_moves, tables.data_restores, tables.data_upgrades, tables.volume_formers)
    facts = cache.memoize("operations on volumes", lasting, lambda _: _index_records(cache, tables)).get(key)
    facts = facts or VolumeFacts()
    target = facts.move and cache.find(tables.nodes, facts.move.target).value
    return msgspec.structs.replace(
        facts,
        record=cache.find(tables.volumes, *key).value,
        claim=cache.find(tables.volume_claims, *key).value,
        target=target.name if target else facts.move.target if facts.move else "",
        is_upgrade_reached=(facts.upgraded_on,) in cache.snapshot(tables.stats),
    )


def _index_records(cache: WatchCache, tables: Tables) -> Mapping[VolumeKey, VolumeFacts]:
    """Return the moves, restores and upgrades that have not ended, by volume."""
    found: defaultdict[VolumeKey, VolumeFacts] = defaultdict(VolumeFacts)
    for move in cache.snapshot(tables.volume_moves).values():
        for key in () if move.value.has_ended else move.value.volumes:
            if found[key].move is None or move.value.state != "starting":
                found[key] = VolumeFacts(move=move.value)
    for restore in cache.snapshot(tables.data_restores).values():
        for one in restore.value.exchanges if restore.value.is_switching else ():
            if found[one.volume].restore is None or restore.value.is_mixed:
                found[one.volume] = msgspec.structs.replace(found[one.volume], restore=restore.value)
    for upgrade in cache.snapshot(tables.data_upgrades).values():
        for one in upgrade.value.exchanges:
            found[one.volume] = msgspec.structs.replace(found[one.volume], upgrade=upgrade.value, upgraded_on=one.node)
    for former in (stored.value for stored in cache.snapshot(tables.volume_formers).values()):
        if former.is_foreign_folder:
            found[former.volume] = msgspec.structs.replace(found[former.volume], is_foreign=True)
    return dict(found)


class VolumeClaims:
    """Claims volumes for the operations of one process."""

    def __init__(self, tables: Tables, cache: WatchCache, clock: Clock, server: NodeId = NodeId("")) -> None:
        """`server`: this server, if it ends its claims after a restart by `watch` or `drop_abandoned`."""
        self._tables = tables
        self._cache = cache
        self._clock = clock
        self._server = server
        self._held: set[str] = set()

    def share(self, clock: Clock, server: NodeId) -> "VolumeClaims":
        """Return another object for this process. Neither takes the other's claims for abandoned."""
        shared = VolumeClaims(self._tables, self._cache, clock, server)
        shared._held = self._held
        return shared

    @contextlib.asynccontextmanager
    async def hold(self, keys: Sequence[VolumeKey], activity: str) -> AsyncIterator[None]:
        """Refuse all other operations on the volumes until the context ends. `activity`: "is being restored". Raises
        ConflictError while another one works on any of them."""
        claim = ClaimRecord(id=secrets.token_hex(8), activity=activity, server=self._server, until=0.0)
        self._held.add(claim.id)
        renewing: asyncio.Task[None] | None = None
        outer = current_claim()
        try:
            await self._take(keys, claim)
            _current.set(claim.id)
            renewing = asyncio.create_task(self._keep_renewing(keys, claim), name="claim of volumes")
            yield
        finally:
            _current.set(outer)
            self._held.discard(claim.id)
            if renewing is not None:
                renewing.cancel()
                await asyncio.gather(renewing, return_exceptions=True)
            await asyncio.shield(self._drop(keys, claim.id))

    def hold_copy(self, name: str, activity: str) -> contextlib.AbstractAsyncContextManager[None]:
        """Like `hold`, for a temporary deployment. The key is that of no volume, so the deployment can be deleted."""
        return self.hold([(name.lower(), "*")], activity)

    def is_held(self, copy: str, keys: Iterable[VolumeKey] = ()) -> bool:
        """Return whether an operation works on the temporary deployment `copy`, or on any of these volumes."""
        claims = (self._cache.find(self._tables.volume_claims, *key).value for key in ((copy.lower(), "*"), *keys))
        return any(claim and (claim.id in self._held or claim.is_alive(self._clock.now())) for claim in claims)

    async def drop_abandoned(self) -> None:
        """End the claims of an earlier process of this server, and delete those that are void."""
        await self._drop_unheld(lambda claim: self._is_own(claim) or claim.until < self._clock.now())

    async def watch(self) -> None:
        """One turn of a loop on each server: end the claims of its earlier process, then wait for a change."""
        await self._cache.reached(1)
        changed = self._cache.changed(self._tables.volume_claims)
        await self._drop_unheld(self._is_own)
        await changed.wait(timeout_s=_WATCH_S)

    def _is_own(self, claim: ClaimRecord) -> bool:
        return bool(self._server) and claim.server == self._server

    async def _drop_unheld(self, is_ended: Callable[[ClaimRecord], bool]) -> None:
        claims = self._tables.volume_claims
        for key, stored in self._cache.snapshot(claims).items():
            if stored.value.id not in self._held and is_ended(stored.value):
                await self._cache.write(self._tables, (claims.compare(stored),), (claims.op_delete(key),))

    async def _take(self, keys: Sequence[VolumeKey], claim: ClaimRecord) -> None:
        for _ in range(_MAX_TRIES):
            check_unclaimed(self._cache, self._tables, keys, self._clock.now())
            if await self._put(keys, claim):
                # Again: a move or a takeover may have begun before the write, and the cache shows it only now
                check_unclaimed(self._cache, self._tables, keys, self._clock.now(), claim.id)
                return
        raise ConflictError(f"volume {volume_name(keys[0])} was changed by others at the same time", fix="try again")

    async def _keep_renewing(self, keys: Sequence[VolumeKey], claim: ClaimRecord) -> None:
        while True:
            await self._clock.sleep(CLAIM_S / 3)
            try:
                check_unclaimed(self._cache, self._tables, keys, self._clock.now(), claim.id)
                await self._put(keys, claim)
            except (StoreError, ConflictError) as exc:
                log.warning("claim of a volume not renewed", extra={"volume": volume_name(keys[0]), "why": str(exc)})

    async def _put(self, keys: Sequence[VolumeKey], claim: ClaimRecord) -> bool:
        claims, renewed = self._tables.volume_claims, msgspec.structs.replace(claim, until=self._clock.now() + CLAIM_S)
        guards = [claims.compare(self._cache.find(claims, *key)) for key in keys]
        writes = [claims.op_put(key, renewed) for key in keys]
        return not keys or bool(await self._cache.write(self._tables, guards, writes))

    async def _drop(self, keys: Sequence[VolumeKey], claim_id: str) -> None:
        claims = self._tables.volume_claims
        try:
            for key in keys:
                while (stored := await claims.get(*key)).value is not None and stored.value.id == claim_id:
                    await self._cache.write(self._tables, (claims.compare(stored),), (claims.op_delete(key),))
        except StoreError as exc:  # it becomes void by itself
            log.warning("claim of a volume not ended", extra={"volume": volume_name(keys[0]), "why": str(exc)})
