"""Services that wait for their data after a restore of the state: which volumes are lost, and when the wait ends."""

from collections.abc import Collection, Iterable

from zlayer.control.admission.operator_actions import START
from zlayer.data.node_calls import measure_volume
from zlayer.errors import ZlayerError
from zlayer.link import Nodes
from zlayer.model.deployment import Service
from zlayer.model.records import ScaleRecord
from zlayer.model.storage.data import WITHOUT_DATA
from zlayer.model.storage.host_folders import saved_folders
from zlayer.model.storage.volumes import VolumeKey
from zlayer.store import Operation, Tables, WatchCache, service_key


def is_waiting(cache: WatchCache, tables: Tables, deployment: str, service: str) -> bool:
    """Return whether the service stays stopped until it has its data."""
    scale = cache.find(tables.scale, *service_key(deployment, service)).value
    return scale is not None and scale.reason == WITHOUT_DATA


def find_users(cache: WatchCache, tables: Tables, volume: VolumeKey) -> list[Service]:
    """Return the deployed services that mount the volume, without jobs."""
    deployed = cache.find(tables.deployments, volume[0]).value
    services = deployed.spec.services.values() if deployed is not None and not deployed.deleting else ()
    return [one for one in services if one.rtype == "service" and any(own.name == volume[1] for own in one.volumes)]


async def find_lost(cache: WatchCache, tables: Tables, nodes: Nodes, volumes: Iterable[VolumeKey]) -> set[VolumeKey]:
    """Return the volumes that have no files, or no node. Raises UnreachableError."""
    lost = set()
    for key in volumes:
        record = cache.find(tables.volumes, *key).value
        node = cache.find(tables.nodes, record.node or "").value if record is not None else None
        if node is None or (await measure_volume(nodes, node.id, key)).is_empty:
            lost.add(key)
    return lost


async def end_waits(
    cache: WatchCache, tables: Tables, nodes: Nodes, filled: Collection[VolumeKey], now: float
) -> list[Operation]:
    """Return the writes that start the waiting services which lack nothing once these volumes of one deployment have
    data. They belong in the transaction that binds the volumes: else `restore --all` could replace that data."""
    writes: list[Operation] = []
    users = {(key[0], one.name): one for key in filled for one in find_users(cache, tables, key)}
    for (deployment, name), service in users.items():
        if not is_waiting(cache, tables, deployment, name) or saved_folders(service):
            continue
        own = {(deployment, volume.name) for volume in service.volumes}
        others = [key for key in cache.snapshot(tables.volumes) if key[:2] in own and key not in filled]
        try:
            if await find_lost(cache, tables, nodes, others):
                continue
        except ZlayerError:
            continue
        scale = cache.find(tables.scale, *service_key(deployment, name))
        if scale.value is not None and scale.value.reason == WITHOUT_DATA:
            wanted = scale.value.stopped or service.initial_replicas or 1
            writes.append(
                tables.scale.op_put(scale.key, ScaleRecord(wanted=wanted, by="operator", reason=START, at=now))
            )
    return writes
