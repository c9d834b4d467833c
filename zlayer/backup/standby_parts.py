"""What standbys need of the rest of the server, and the removal of a standby."""

from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Protocol

import msgspec

from zlayer.clock import Clock
from zlayer.config import NodeLimits
from zlayer.errors import ConflictError, ZlayerError
from zlayer.model.allocation import AllocationStatus
from zlayer.model.deployment import Deployment
from zlayer.model.ids import NodeId
from zlayer.model.secrets import SecretRequest
from zlayer.model.standbys import StandbyRecord
from zlayer.model.volumes import VolumeKey, VolumeUse
from zlayer.store import Tables, WatchCache


class LockedVolume(Protocol):
    """A volume that no replica may use meanwhile."""

    is_removed: bool


class VolumeLocks(Protocol):
    """Locks volumes, as zlayer.scheduler does."""

    def lock(self, key: VolumeKey, activity: str) -> AbstractAsyncContextManager[LockedVolume]:
        """Let no replica use the volume."""


class Services(Protocol):
    """Changes deployments, as zlayer.controllers does."""

    async def admit(self, asked: Deployment) -> object:
        """Deploy."""

    async def delete(self, deployment: str) -> object:
        """Delete a deployment; its volumes stay."""


class SecretValues(Protocol):
    """Changes secrets, as zlayer.controllers does."""

    async def put(self, name: str, asked: SecretRequest) -> object:
        """Create or change a secret."""

    async def remove(self, name: str) -> None:
        """Delete a secret. Raises NotFoundError, and ConflictError while services use it."""


class StandbyNodes(Protocol):
    """The nodes of the cluster."""

    async def run(
        self, replica: AllocationStatus, argv: Sequence[str], env: Mapping[str, str], timeout_s: float
    ) -> str:
        """Run a command in a container and return its output. Raises HostError when it fails."""

    async def take_over(self, node: NodeId, volume: VolumeKey, standby: VolumeKey) -> None:
        """Make the volume `standby` of a node the volume `volume`. Can be repeated."""

    async def measure_volume(self, node: NodeId, volume: VolumeKey) -> VolumeUse:
        """Return the size of a volume."""

    async def remove_volume(self, node: NodeId, volume: VolumeKey) -> None:
        """Delete a volume's data."""


class StandbyParts(msgspec.Struct, frozen=True, kw_only=True):
    """What standbys need of the rest of the server. On the leader, `tables`, `services` and `volumes` have the store
    with the leader's guarded writes."""

    tables: Tables
    cache: WatchCache
    clock: Clock
    services: Services
    secrets: SecretValues
    volumes: VolumeLocks
    nodes: StandbyNodes
    limits: NodeLimits


async def remove_copy(parts: StandbyParts, record: StandbyRecord, deployment: str) -> bool:
    """Remove a standby of `deployment` with its volumes. Return False while it still stops.

    Raises ConflictError while it may have the last copy of the database.
    """
    if not record.copy:
        return True
    if record.has_data:
        await _check_original(parts, record, deployment)
    deployed = parts.cache.snapshot(parts.tables.deployments).get((record.copy.lower(),))
    if deployed is not None:
        if not deployed.value.deleting:
            await parts.services.delete(record.copy)
        return False
    volumes = parts.cache.snapshot(parts.tables.volumes)
    for volume in [volume for volume in volumes if volume[0] == record.copy.lower()]:
        node = volumes[volume].value.node
        async with parts.volumes.lock(volume, "is being removed") as lock:
            if node is not None and (node,) in parts.cache.snapshot(parts.tables.nodes):
                await parts.nodes.remove_volume(node, volume)
            lock.is_removed = True
    return True


async def _check_original(parts: StandbyParts, record: StandbyRecord, deployment: str) -> None:
    """Raise ConflictError unless the database's node confirms that it has data. The records of a node that lost its
    power a moment ago still look good."""
    volumes, nodes = parts.cache.snapshot(parts.tables.volumes), parts.cache.snapshot(parts.tables.nodes)
    for copy, stored in volumes.items():
        key = (deployment.lower(), *copy[1:])
        if copy[0] != record.copy.lower() or (stored.value.node,) not in nodes or key not in volumes:
            continue  # an operator has removed the standby's node, or the database's volume
        name, node = "/".join(key), volumes[key].value.node
        why = f"volume {name} has no data"
        try:
            if node is not None and not (await parts.nodes.measure_volume(node, key)).is_empty:
                continue
        except ZlayerError:
            why = f"the node of volume {name} does not answer"
        raise ConflictError(
            "the standby is kept, because it may have the last copy of the database",
            why=why,
            fix="start that node again, or deploy the service with `standby: {}` to let the standby take over",
        )
