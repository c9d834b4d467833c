"""`zlayer backup restore`: makes this machine the node of a backup, while no `zlayer serve` uses its folders."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path

from zlayer.base.clock import WallClock
from zlayer.base.decoding import prepare_decoders
from zlayer.base.mounts import check_fstab_disk, read_mounts
from zlayer.base.paths import Paths
from zlayer.config import Config
from zlayer.control.members import leave_replaced_store
from zlayer.daemon.installation.instance import InstanceLock
from zlayer.data import Restored, repository_password, restore
from zlayer.errors import ConflictError
from zlayer.model.ids import AllocationId
from zlayer.model.image import Upload
from zlayer.model.storage.data import CLUSTER_REPOSITORY, Repository, repository_address
from zlayer.node.agent import StateFolder, TargetImages, fetch_state
from zlayer.node.images import Images
from zlayer.security.keys import SealingKey, read_enrolment


async def restore_node(config: Config, file: Path, keys: Sequence[SealingKey], *, is_stopped: bool) -> Restored:
    """Restore the backup. Raises as `zlayer.data.state.restore`, AlreadyRunningError while the node runs,
    ConflictError on a worker."""
    prepare_decoders()
    paths = Paths.of(config)
    lock = InstanceLock(paths, config.instance)
    try:
        check_fstab_disk(paths.data, read_mounts())
        enrolment = read_enrolment(paths.enrolment)
        if enrolment is not None and enrolment.role != "server":
            raise ConflictError(
                f"this machine has joined a cluster as {enrolment.name}",
                why="it follows the state of its servers",
                fix="restore on a server; to make this machine a server: zlayer uninstall here, and zlayer node "
                f"rm {enrolment.name} on a server",
            )
        release_state = partial(leave_replaced_store, paths, config.store)
        return await restore(
            file,
            paths,
            keys,
            WallClock(),
            _known_allocations(paths),
            is_stopped=is_stopped,
            release_state=release_state,
        )
    finally:
        lock.release()


async def fetch_backup(address: str, credentials: dict[str, str], key: SealingKey, folder: Path) -> Path:
    """Write the newest backup of a cluster's state at a target to the folder, and return its path.

    Raises DataBackupError, MissingToolError.
    """
    prepare_decoders()
    return await fetch_state(_state_repository(address, credentials, key), folder)


async def restore_images(
    config: Config, address: str, credentials: dict[str, str], key: SealingKey
) -> dict[Upload, str]:
    """Store the uploaded images of the newest state at a target. Returns and raises as `TargetImages.restore`."""
    paths = Paths.of(config)
    images = Images(paths, config.images, WallClock())
    try:
        await images.open()
        return await TargetImages(images, paths).restore(_state_repository(address, credentials, key))
    finally:
        await images.close()


def _state_repository(address: str, credentials: dict[str, str], key: SealingKey) -> Repository:
    return Repository(
        address=repository_address(address, CLUSTER_REPOSITORY),
        password=repository_password(key, CLUSTER_REPOSITORY),
        credentials=credentials,
    )


def _known_allocations(paths: Paths) -> frozenset[AllocationId]:
    """Return the allocations in this machine's state files."""
    folder = paths.agent / "allocations"
    return frozenset(StateFolder(folder, paths.logs).load()) if folder.exists() else frozenset()
