"""Finds the replicas that keep their room on a node while they do not run there.

A replica with data can run only on the node of that data. During a takeover, a restore or a move, it stops for some
seconds, in which any replica that waits for a node would take its room.
"""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from zlayer.model.deployment import Deployment, Service
from zlayer.model.ids import NodeId
from zlayer.model.storage.data import TEMPORARY_LABEL
from zlayer.model.storage.standbys import TAKING_OVER
from zlayer.model.storage.volumes import VolumeKey, volume_keys
from zlayer.store import Tables, WatchCache


class KeptRoom(NamedTuple):
    """A replica that should run, and a node on which its data is or will be."""

    node: NodeId
    deployment: str
    service: Service
    replica: int
    heir_of: str = ""  # the deployment of a standby whose place on that node the replica takes


def list_kept_room(cache: WatchCache, tables: Tables) -> Iterator[KeptRoom]:
    """Yield the room of each replica with named volumes, also of those that run. Previews and copies keep none,
    but the server that loads the data of a restore or an upgrade does."""
    moves = (record.value for record in cache.snapshot(tables.volume_moves).values())
    targets = {key: move.target for move in moves if move.state in ("copying", "switching") for key in move.volumes}
    for spec, service in cache.memoize("keepers of room", (tables.deployments,), lambda _: _list(cache, tables)):
        scale = cache.find(tables.scale, spec.key, service.name).value
        if scale is None or not scale.wanted:
            continue
        standby = cache.find(tables.standbys, spec.key, service.name).value
        if standby is not None and standby.state in TAKING_OVER and standby.node is not None:
            yield KeptRoom(standby.node, spec.name, service, 1, heir_of=standby.copy)
        for replica in range(1, scale.wanted + 1):
            for node in _find_nodes(cache, tables, volume_keys(service, spec.name, replica), targets):
                yield KeptRoom(node, spec.name, service, replica)


def _list(cache: WatchCache, tables: Tables) -> list[tuple[Deployment, Service]]:
    records = (record.value for _, record in sorted(cache.snapshot(tables.deployments).items()))
    return [
        (record.spec, service)
        for record in records
        if not (record.deleting or record.spec.branch)
        for service in record.spec.services.values()
        if service.rtype == "service" and any(volume.name for volume in service.volumes)
        if not service.copy_of or TEMPORARY_LABEL in service.labels
    ]


def _find_nodes(
    cache: WatchCache, tables: Tables, volumes: tuple[VolumeKey, ...], targets: Mapping[VolumeKey, NodeId]
) -> list[NodeId]:
    """Return the node of the volumes, and that of their move. A move that fails returns to the first one."""
    records = (cache.find(tables.volumes, *key).value for key in volumes)
    homes = {record.node for record in records if record is not None and record.node is not None}
    if len(homes) != 1:
        return []
    return sorted({*homes, *(targets[key] for key in volumes if key in targets)})
