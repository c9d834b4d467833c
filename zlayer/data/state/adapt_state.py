"""Adapts a restored state to a machine that lacks some of what the state describes.

The restored server is the only one: the other servers join it again. Its replicas count as stopped, as after a power
failure, so the next start creates them again. A service whose volumes were not restored stays stopped, so that it does
not start with empty volumes.
"""

from collections.abc import Collection, Mapping, Sequence
from pathlib import Path

import msgspec

from zlayer.base.clock import Clock
from zlayer.base.paths import Paths
from zlayer.config import Config
from zlayer.control.repos.follow_core import after_recovery
from zlayer.data.backups.data_core import unprotected_services
from zlayer.data.backups.recovery_plan_core import list_written
from zlayer.data.state.folders_core import FolderFacts, find_saved_bytes, lacks_data
from zlayer.data.state.machine_folders import are_local, inspect_folder
from zlayer.data.state.rehearsal import leave_production
from zlayer.data.state.succession import Succession
from zlayer.model.allocation import Allocation, AllocationStatus, ExitRecord
from zlayer.model.deployment import Deployment, Service
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.node import NodeRecord
from zlayer.model.storage.backups import BackupRecord
from zlayer.model.storage.continuous import continuous_policy
from zlayer.model.storage.data import DataBackup
from zlayer.model.storage.former_data import OTHER_BRANCH, FormerRecord, former_id
from zlayer.model.storage.host_folders import is_host_folder
from zlayer.model.storage.missing_data_core import describe_mount, list_folder_keys, select_mounted, waiting_scale
from zlayer.model.storage.roles import treatment_of
from zlayer.model.storage.volumes import (
    STATE_RESTORED,
    FoundRecord,
    MissingMark,
    VolumeKey,
    VolumeRecord,
    is_image_volume,
)
from zlayer.node.agent import has_files, list_formers
from zlayer.store import CLUSTER, LAST_BACKUP, Operation, SqliteStore, Store, Tables, service_key

GONE = "the state was restored on a machine where it did not run"

Services = Mapping[tuple[str, str], Service]
BindMounts = Mapping[tuple[str, str], Sequence[VolumeKey]]  # by service


class MissingParts(msgspec.Struct, frozen=True, kw_only=True):
    """What an operator has to look after when the state was restored."""

    services_without_data: tuple[str, ...]  # DEPLOYMENT/SERVICE of each service with missing volumes
    servers: tuple[str, ...]  # names of the cluster's other servers
    workers: tuple[str, ...]
    has_foreign_folders: bool = False  # the machine has the data of another branch, which is put aside
    moved_target: str = ""  # got the address from which the state was fetched
    with_other_files: tuple[str, ...] = ()  # volumes and bind mounts with files that no replica here has written


async def read_servers(store_path: Path, clock: Clock) -> Collection[NodeId]:
    """Return the ids of the servers in the store file."""
    async with SqliteStore(store_path, clock, Config().store) as store:
        return {record.value.id for record in await Tables(store).nodes.all() if record.value.role == "server"}


async def adapt_state(
    store_path: Path,
    clock: Clock,
    node: NodeId,
    known: Collection[AllocationId],
    succession: Succession,
    backup: BackupRecord,
) -> MissingParts:
    """Adapt the store file to this machine.

    `known`: allocations that this machine has or had. `backup`: the record of the backup.
    """
    limits = Config().store
    async with SqliteStore(store_path, clock, limits) as store:
        tables, now = Tables(store), clock.now()
        volumes, (lineage, is_foreign) = succession.present.volumes, await succession.start_writer(tables, now)
        moved_target = await succession.adapt_targets(tables, now)
        if succession.is_rehearsal:
            await _write(store, await leave_production(tables, node), 1)  # a deployment may fill a transaction
        services = await _read_services(tables)
        binds = await _list_bind_mounts(tables, services)
        foreign = sorted(key for key in services if is_foreign and are_local(binds[key]))
        folders = await _inspect_folders(tables, node, succession.present, binds)
        missing = await _select_lacking(tables, folders)
        if is_foreign:
            missing.update(key for key in folders if not is_host_folder(key))
            missing.update(key for service in foreign for key in binds[service])
        found = await _select_found(tables, node, binds, folders.keys() - missing)
        prepared = await _select_prepared(tables, {key: folders[key] for key in found})
        missing.update(prepared)
        affected = await _services_without_volumes(tables, services, node, missing)
        apart = await _name_apart(tables, services, node, affected)
        foreign_names = tuple("/".join(key) for key in foreign if key in affected)
        await tables.lineage.put(
            CLUSTER, msgspec.structs.replace(lineage, node=node, apart=apart, foreign_folders=foreign_names)
        )
        status_changes = [
            tables.status.op_put(record.key, _stopped_status(record.value, now))
            for record in await tables.status.all()
            if record.value.node == node and record.value.id not in known and record.value.phase != "stopped"
        ]
        await _write(store, status_changes, limits.batch_operations)
        await _write(
            store, await _delete_missing_copies(tables, node, volumes, is_foreign=is_foreign), limits.batch_operations
        )
        if is_foreign:
            await _write(store, await _put_aside(tables, node, volumes, now), limits.batch_operations)
        await _write(
            store, await _note_found(tables, {key: folders[key] for key in found}, now), limits.batch_operations
        )
        await _write(store, await mark_survivors(tables), limits.batch_operations)
        await _write(store, await _skip_past_runs(tables, now), limits.batch_operations)
        repos = [tables.repos.op_put(one.key, after_recovery(one.value, now)) for one in await tables.repos.all()]
        await _write(store, repos, 1)  # their kept files may fill a transaction
        await _write(store, await _mark_recovered(tables), 1)  # a spec may fill a transaction
        nodes = [record.value for record in await tables.nodes.all()]
        await _write(store, await _delete_server_keys(tables, nodes), limits.batch_operations)
        await tables.backups.put(LAST_BACKUP, backup)
        stopped = [
            tables.allocations.op_put(record.key, _stopped_allocation(record.value, now))
            for record in await tables.allocations.all()
            if (record.value.deployment.lower(), record.value.service) in affected and record.value.desired != "stopped"
        ]
        await _write(store, stopped, limits.batch_operations)
        waiting = {key: services[key] for key in affected}
        marks = await _mark_missing(tables, waiting, missing, now)
        await _write(store, marks, limits.batch_operations)
        await _write(
            store, [await _scale_to_zero(tables, key, now) for key in sorted(affected)], limits.batch_operations
        )
    other_nodes = sorted((record.role, record.name) for record in nodes if record.id != node)
    return MissingParts(
        services_without_data=tuple("/".join(key) for key in sorted(affected)),
        servers=tuple(name for role, name in other_nodes if role == "server"),
        workers=tuple(name for role, name in other_nodes if role == "worker"),
        has_foreign_folders=is_foreign,
        moved_target=moved_target,
        with_other_files=tuple(map(describe_mount, prepared)),
    )


async def _mark_recovered(tables: Tables) -> list[Operation]:
    """Mark the current revisions: the state may be from the middle of a rollout that has finished since."""
    current = {(record.key[0], record.value.revision) for record in await tables.deployments.all()}
    return [
        tables.revisions.op_put(record.key, msgspec.structs.replace(record.value, is_recovered=True))
        for record in await tables.revisions.all()
        if (record.key[0], record.value.revision) in current
    ]


async def _skip_past_runs(tables: Tables, now: float) -> list[Operation]:
    """Leave the scheduled times before the restore to the former server, except for crons that catch up."""
    crons = {
        (record.key[0], name)
        for record in await tables.deployments.all()
        for name, service in record.value.spec.services.items()
        if service.catch_up != "once"
    }
    return [
        tables.jobs.op_put(job.key, msgspec.structs.replace(job.value, scheduled_at=now))
        for job in await tables.jobs.all()
        if job.key in crons and 0 < job.value.scheduled_at < now
    ]


async def _delete_server_keys(tables: Tables, nodes: Sequence[NodeRecord]) -> list[Operation]:
    """Delete the keys by which the servers know each other: they create new ones when they join again."""
    servers = {record.id for record in nodes if record.role == "server"}
    return [
        tables.authority_change.op_delete(CLUSTER),
        *(tables.authority_steps.op_delete(record.key) for record in await tables.authority_steps.all()),
        *(tables.server_keys.op_delete(record.key) for record in await tables.server_keys.all()),
        *(
            tables.node_keys.op_delete(record.key)
            for record in await tables.node_keys.all()
            if record.key[0] in servers
        ),
    ]


async def _delete_missing_copies(tables: Tables, node: NodeId, volumes: Path, *, is_foreign: bool) -> list[Operation]:
    """Delete the records of the node's former copies whose deployments have no files on this machine."""
    writes: list[Operation] = [
        tables.volume_formers.op_delete(record.key)
        for record in await tables.volume_formers.all()
        if record.value.node == node and (is_foreign or not has_files(volumes / record.value.volume[0]))
    ]
    for record in await tables.data_restores.all():
        exchanges = record.value.exchanges
        if record.value.is_loading:  # the leader removes its temporary deployment, too
            continue
        if all(one.node == node for one in exchanges) and not (volumes / record.value.kept[0]).exists():
            writes += [tables.data_restores.op_delete(record.key)]
            writes += [tables.volumes.op_delete(one.kept) for one in exchanges]
    return writes


async def _put_aside(tables: Tables, node: NodeId, volumes: Path, now: float) -> list[Operation]:
    """Make former copies that never expire of the machine's folders. Earlier former copies are of that branch, too."""
    formers = []
    kept = {one.kept for stored in await tables.data_restores.all() for one in stored.value.exchanges}
    for key in (one.key for one in await tables.volumes.all() if one.value.node == node and one.key not in kept):
        if not (is_image_volume(key) or is_host_folder(key)):
            former = FormerRecord(volume=key, node=node, id=former_id(now), at=now, why=OTHER_BRANCH, is_only_copy=True)
            formers += [msgspec.structs.replace(former, id=name) for name in list_formers(volumes.joinpath(*key))]
            if has_files(volumes.joinpath(*key)):
                formers.append(msgspec.structs.replace(former, pending="keep volume", is_replaced=True))
    return [tables.volume_formers.op_put(one.key, one) for one in formers]


async def _read_services(tables: Tables) -> Services:
    """Return the services that may need data. The leader removes the temporary ones of interrupted operations."""
    return {
        (record.key[0], name): service
        for record in await tables.deployments.all()
        if treatment_of(record.value.spec).is_lasting and not record.value.deleting
        for name, service in record.value.spec.services.items()
        if service.rtype == "service" or _has_backups(record.value.spec, service)
    }


def _has_backups(deployment: Deployment, job: Service) -> bool:
    """Return whether a job's volumes are in its own backups, or should have been."""
    return not deployment.branch and (job.backup is not None or job.name in unprotected_services(deployment))


async def _name_apart(
    tables: Tables, services: Services, node: NodeId, lost: Collection[tuple[str, str]]
) -> tuple[str, ...]:
    """Return `Lineage.apart`. `lost`: the services without their data."""
    elsewhere = {one.key[:2] for one in await tables.volumes.all() if one.value.node != node}
    return tuple(
        separator.join(key)
        for key, service in sorted(services.items())
        if key in lost or any((key[0], volume.name) in elsewhere for volume in service.volumes)
        for separator in ("/@" if continuous_policy(service) else "/")
    )


async def _list_bind_mounts(tables: Tables, services: Services) -> BindMounts:
    """Return the bind mounts that the backups of each service contain."""
    scales = {record.key: record.value for record in await tables.scale.all()}
    return {key: list_folder_keys(service, key[0], scales.get(service_key(*key))) for key, service in services.items()}


async def _inspect_folders(
    tables: Tables, node: NodeId, paths: Paths, binds: BindMounts
) -> Mapping[VolumeKey, FolderFacts]:
    """Return what this machine has of the node's named volumes, and of the bind mounts."""
    keys = {key for own in binds.values() for key in own}
    for record in await tables.volumes.all():
        if record.value.node == node and not (is_image_volume(record.key) or is_host_folder(record.key)):
            keys.add(record.key)
    return {key: inspect_folder(key, paths) for key in keys}


async def _select_lacking(tables: Tables, folders: Mapping[VolumeKey, FolderFacts]) -> set[VolumeKey]:
    services = {one.key[0]: list(one.value.spec.services.values()) for one in await tables.deployments.all()}
    backups: dict[str, list[DataBackup]] = {}
    for record in await tables.data_backups.all():
        backups.setdefault(record.key[0], []).append(record.value)
    return {
        key
        for key, folder in folders.items()
        if lacks_data(folder, find_saved_bytes(key, services.get(key[0], ()), backups.get(key[0], ())))
    }


async def _select_found(
    tables: Tables, node: NodeId, binds: BindMounts, present: Collection[VolumeKey]
) -> Sequence[VolumeKey]:
    """Return those of the `present` folders whose services run here, if a target may have a backup of them."""
    if not await tables.data_targets.all():
        return ()
    elsewhere = await _list_services_elsewhere(tables, node)
    local = {key for service, own in binds.items() if service not in elsewhere for key in own}
    deployments = {service[0] for service in binds}
    return sorted(key for key in present if key in local or (key[0] in deployments and not is_host_folder(key)))


async def _select_prepared(tables: Tables, found: Mapping[VolumeKey, FolderFacts]) -> Sequence[VolumeKey]:
    """Return the folders with files of unknown origin, for which a backup may have other data."""
    recovered = {one.key[0] for one in await tables.deployments.all() if treatment_of(one.value.spec).is_recovered}
    return [key for key, folder in found.items() if folder.is_prepared and key[0] in recovered]


async def _note_found(tables: Tables, folders: Mapping[VolumeKey, FolderFacts], now: float) -> list[Operation]:
    """Replace the records of an earlier recovery."""
    earlier = {record.key for record in await tables.volume_found.all()}
    writes: list[Operation] = [tables.volume_found.op_delete(key) for key in sorted(earlier - folders.keys())]
    for key, folder in folders.items():
        record = FoundRecord(at=now, has_files=folder.has_files, placeholder_bytes=folder.placeholder_bytes)
        writes.append(tables.volume_found.op_put(key, record))
    return writes


async def _mark_missing(
    tables: Tables, waiting: Services, missing: Collection[VolumeKey], now: float
) -> list[Operation]:
    """Mark the missing volumes and bind mounts of the `waiting` services. Volumes that no service mounts are marked if
    their deployment has backups: a deploy may use them again."""
    specs = {record.key[0]: record.value.spec for record in await tables.deployments.all() if not record.value.deleting}
    backed_up = {record.key[0] for record in await tables.data_backups.all()}
    marked = {
        key
        for key in missing
        if key[0] in backed_up
        if key[0] not in specs or not any(select_mounted(one, [key]) for one in specs[key[0]].services.values())
    }
    for (deployment, _), service in waiting.items():
        marked.update(select_mounted(service, (key for key in missing if key[0] == deployment)))
    records = {record.key: record.value for record in await tables.volumes.all()}
    mark, unbound = MissingMark(at=now, cause=STATE_RESTORED), VolumeRecord(node=None, at=now)
    return [
        tables.volumes.op_put(key, msgspec.structs.replace(records.get(key, unbound), missing=mark))
        for key in sorted(marked)
    ]


async def _services_without_volumes(
    tables: Tables, services: Services, node: NodeId, missing: Collection[VolumeKey]
) -> set[tuple[str, str]]:
    """Return the services that mount a `missing` volume, or that ran here and have a `missing` bind mount."""
    mounts = {key[:2] for key in missing}
    # The state may be older than the first backup of a host folder, which has no record either
    has_target = bool(await tables.data_targets.all())
    elsewhere = await _list_services_elsewhere(tables, node)
    affected = set()
    for key, service in services.items():
        needed = {volume.name for volume in service.volumes if volume.name}
        if has_target and key not in elsewhere:
            needed.update(list_written(service))
        if any((key[0], name) in mounts for name in needed):
            affected.add(key)
    return affected


async def _list_services_elsewhere(tables: Tables, node: NodeId) -> set[tuple[str, str]]:
    allocations = (record.value for record in await tables.allocations.all())
    return {(one.deployment.lower(), one.service) for one in allocations if one.node not in (None, node)}


async def _write(store: Store, writes: Sequence[Operation], size: int) -> None:
    for at in range(0, len(writes), size):
        await store.txn((), writes[at : at + size])


async def _scale_to_zero(tables: Tables, key: tuple[str, str], now: float) -> Operation:
    store_key = service_key(*key)
    return tables.scale.op_put(store_key, waiting_scale((await tables.scale.get(*store_key)).value, now))


async def mark_survivors(tables: Tables) -> list[Operation]:
    """Mark the standbys and regular copies: their data may be newer than what the volumes get from backups. Forget
    the failovers of the former cluster."""
    writes: list[Operation] = [
        tables.volume_copies.op_put(record.key, msgspec.structs.replace(record.value, is_survivor=True))
        for record in await tables.volume_copies.all()
        if record.value.copied_at
    ]
    for record in await tables.standbys.all():
        marked = msgspec.structs.replace(record.value, failover="")
        if marked.has_data:
            is_current = marked.state == "streaming" or marked.is_heir
            marked = msgspec.structs.replace(marked, survivor="current" if is_current else "behind")
            marked = msgspec.structs.replace(marked, period="", is_synchronous=False)  # it may have ended since
        if marked != record.value:
            writes.append(tables.standbys.op_put(record.key, marked))
    return writes


def _stopped_allocation(allocation: Allocation, now: float) -> Allocation:
    return msgspec.structs.replace(allocation, desired="stopped", stopped_at=now)


def _stopped_status(status: AllocationStatus, now: float) -> AllocationStatus:
    return msgspec.structs.replace(
        status,
        phase="stopped",
        health="unknown",
        address4="",
        address6="",
        container="",
        pid=0,
        healthy_since=None,
        exit=ExitRecord(reason=GONE, cause="shut-down", at=now),
        asleep=False,
        frozen=False,
        at=now,
    )
