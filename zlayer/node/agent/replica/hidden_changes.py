"""Warns when a replica starts with a new image whose changes one of its volumes hides."""

from collections.abc import Sequence
from pathlib import Path

from zlayer.errors import ZlayerError
from zlayer.model.storage.own_files import is_mounted
from zlayer.node.agent.container.host_access import volume_folder
from zlayer.node.agent.replica.replica_record import ReplicaRecord
from zlayer.node.agent.replica.state import ReplicaState
from zlayer.node.agent.services import NodeServices
from zlayer.node.agent.volumes.hidden_files import describe_hidden_changes, find_hidden_changes
from zlayer.node.agent.volumes.volume_mounts import run_in_volume_thread


class HiddenChanges:
    """The check of one allocation."""

    def __init__(self, record: ReplicaRecord, services: NodeServices) -> None:
        self._record = record
        self._services = services
        self._former: ReplicaState | None = None
        self._is_checked = False

    def note_former(self) -> None:
        """Remember the replica that this one replaces. Call it early: the node forgets a replica that has stopped."""
        assignment = self._record.state.assignment
        if any(volume.name for volume in assignment.service.volumes):
            self._former = self._former or self._services.replicas.find_former(assignment.allocation)

    async def check(self, layers: Sequence[Path]) -> None:
        """Record a warning for each volume that hides changes. The volumes exist. Only the first call checks."""
        state, former = self._record.state, self._former
        allocation, service = state.assignment.allocation, state.assignment.service
        is_new_image = former is None or former.image_digest != state.image_digest
        if self._is_checked or allocation.run or not is_new_image:
            return
        self._is_checked = True
        former_layers = None if former is None else await load_layers(former, self._services)
        for volume in service.volumes:
            # A volume that the former replica lacked starts with the new image's files
            is_added = former is not None and not is_mounted(former.assignment.service, volume.target)
            if volume.name is None or volume.source or volume.subpath or is_added:
                continue
            folder = volume_folder(volume, self._services.paths, allocation.deployment, allocation.replica)
            if hidden := await run_in_volume_thread(find_hidden_changes, folder, volume.target, layers, former_layers):
                self._record.note_event(
                    "volume", describe_hidden_changes(volume.name, volume.target, hidden), "warning"
                )


async def load_layers(state: ReplicaState, services: NodeServices) -> Sequence[Path] | None:
    """Return the layers of a replica's image, without a pull; None: the node no longer has them."""
    image = state.assignment.service.image
    try:
        return (await services.images.ensure(image.name, "never", digest=image.digest or state.image_digest)).layers
    except (ZlayerError, OSError):
        return None
