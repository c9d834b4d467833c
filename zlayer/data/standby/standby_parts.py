"""What standbys need of the rest of the server, and the removal of a standby."""

import msgspec

from zlayer.base.clock import Clock
from zlayer.config import NodeLimits, SchedulerLimits
from zlayer.control import Admission, Secrets
from zlayer.data.volumes.former_copies import read_original
from zlayer.data.volumes.volumes import Volumes
from zlayer.errors import ConflictError, NotServedError, UnreachableError, ZlayerError
from zlayer.link import Nodes
from zlayer.link.work import RemoveVolume, ShiftFormer
from zlayer.model.storage.deletion_core import DataCopy, decide_deletion
from zlayer.model.storage.former_data import STRAY_STANDBY, FormerRecord, former_id
from zlayer.model.storage.standbys import StandbyRecord
from zlayer.model.storage.volumes import VolumeKey, VolumeRecord, is_image_volume, volume_name
from zlayer.store import Tables, WatchCache, replica_views, unchanged, with_hold

RETRY_S = 2.0  # pause after a failed removal


class StandbyParts(msgspec.Struct, frozen=True, kw_only=True):
    """What standbys need of the rest of the server. On the leader, `tables`, `services` and `volumes` have the store
    with the leader's guarded writes."""

    tables: Tables
    cache: WatchCache
    clock: Clock
    services: Admission
    secrets: Secrets
    volumes: Volumes
    nodes: Nodes
    limits: NodeLimits
    scheduler: SchedulerLimits = SchedulerLimits()


async def update_holds(parts: StandbyParts, key: tuple[str, str]) -> None:
    """Give the replicas of a service the `hold` that follows from its records now. A node's report does the same."""
    cache, statuses = parts.cache, parts.tables.status
    for view in replica_views(cache, parts.tables).get(key, ()):
        if (
            view.status is not None
            and (held := with_hold(cache, parts.tables, view.allocation, view.status)) != view.status
        ):
            put = statuses.op_put(held.id, held)
            await cache.write(parts.tables, (unchanged(put.key, view.status_revision),), (put,))


async def remove_copy(
    parts: StandbyParts, record: StandbyRecord, deployment: str, *, leaves_silent: bool = False
) -> bool:
    """Remove a standby of `deployment`; its data becomes a former copy. Return False while it still stops.
    `leaves_silent`: a node that does not report puts the data aside when it is back.

    Raises ConflictError while it could take over, and may have the last copy of the database; UnreachableError.
    """
    if not record.copy:
        return True
    volumes, nodes = parts.cache.snapshot(parts.tables.volumes), parts.cache.snapshot(parts.tables.nodes)
    copies = {key: (deployment.lower(), *key[1:]) for key in volumes if key[0] == record.copy.lower()}
    deployed = parts.cache.snapshot(parts.tables.deployments).get((record.copy.lower(),))
    if deployed is not None:
        if not deployed.value.deleting:
            for key, volume in copies.items():
                is_usable = record.has_data and bool(record.build) and (volumes[key].value.node,) in nodes
                await _check_original(parts, volume, is_usable=is_usable)
            await parts.services.delete(record.copy)
        return False
    for key, volume in copies.items():
        stored = volumes[key].value
        home = nodes.get((stored.node or "",))
        if home is not None and home.key not in parts.cache.snapshot(parts.tables.stats) and not leaves_silent:
            # Before the lock, which would cost two writes in each turn
            raise UnreachableError(
                f"the former standby's node {home.value.name} does not report",
                fix=f"start that node again, or: zlayer node rm {home.value.name} --force",
            )
        try:
            async with parts.volumes.lock(key, "is being removed") as lock:
                if home is not None:
                    await _put_aside(parts, record, stored, key, volume)
                lock.is_removed = True
        except ZlayerError:
            await parts.clock.sleep(RETRY_S)  # the lock's own writes wake the caller's loop at once
            raise
    return True


async def _check_original(parts: StandbyParts, volume: VolumeKey, *, is_usable: bool) -> None:
    original = await read_original(parts.cache, parts.tables, parts.nodes, volume)
    if decide_deletion(DataCopy(kind="standby", original=original, is_usable=is_usable)) == "keep":
        name = volume_name(volume)
        raise ConflictError(
            "the standby is kept, because it may have the last copy of the database",
            why=f"volume {name} has no data" if original == "empty" else f"the node of volume {name} does not answer",
            fix="start that node again, or deploy the service with `standby: {}` to let the standby take over",
        )


async def _put_aside(
    parts: StandbyParts, record: StandbyRecord, copy: VolumeRecord, key: VolumeKey, volume: VolumeKey
) -> None:
    """Make the standby's volume `key` a former copy of the service's `volume`."""
    assert copy.node is not None  # noqa: S101 - checked by the caller
    former = FormerRecord(
        volume=volume,
        node=copy.node,
        id=former_id(copy.at),
        at=parts.clock.now(),
        why=STRAY_STANDBY if record.may_have_more else "the end of its standby",
        contained_in=None if record.is_only_copy or record.may_have_more else record.replaced_at,
        is_only_copy=record.may_have_more,
    )
    is_silent = (copy.node,) not in parts.cache.snapshot(parts.tables.stats)
    if is_image_volume(key):  # the database is in the named volume
        if not is_silent:
            await parts.nodes.ask(copy.node, RemoveVolume(volume=key))
        return
    formers = parts.tables.volume_formers
    # Recorded before the node renames the folder, so that the data is listed at every moment
    announced = msgspec.structs.replace(former, pending="keep volume", standby=key)
    await parts.cache.write(parts.tables, (), (formers.op_put(former.key, announced),))
    if is_silent:
        return
    try:
        call = ShiftFormer(volume=volume, former=former.id, step="keep volume", standby=key)
        has_data = await parts.nodes.ask(copy.node, call)
    except NotServedError:  # an older node keeps no former copy of a standby
        await parts.cache.write(parts.tables, (), (formers.op_delete(former.key),))
        await _check_original(parts, volume, is_usable=record.has_data)
        await parts.nodes.ask(copy.node, RemoveVolume(volume=key))
        return
    is_removed = volume not in parts.cache.snapshot(parts.tables.volumes)
    former = msgspec.structs.replace(former, is_ordered=is_removed or not has_data)
    await parts.cache.write(parts.tables, (), (formers.op_put(former.key, former),))
