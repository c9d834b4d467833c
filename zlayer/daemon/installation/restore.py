"""`zlayer backup restore`: makes this machine the node of a backup, while no `zlayer serve` uses its folders."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path

from zlayer.base.clock import WallClock
from zlayer.base.decoding import prepare_decoders
from zlayer.base.files import remove_tree
from zlayer.base.mounts import check_fstab_disk, read_mounts
from zlayer.base.paths import Paths
from zlayer.config import Config
from zlayer.control.members import leave_replaced_store
from zlayer.daemon.installation.instance import InstanceLock
from zlayer.daemon.installation.uninstall import remove_node
from zlayer.data import Restored, StateSource, is_rehearsing, open_for_reading, restore
from zlayer.errors import ConflictError
from zlayer.model.ids import AllocationId
from zlayer.model.image import Upload
from zlayer.node.agent import StateFolder, TargetImages
from zlayer.node.images import Images
from zlayer.security.keys import SealingKey, read_enrolment
from zlayer.store import SqliteStore, Tables


async def restore_node(
    config: Config,
    file: Path,
    keys: Sequence[SealingKey],
    *,
    source: StateSource | None,
    is_rehearsal: bool,
) -> Restored:
    """Restore the backup. Raises as `zlayer.data.state.restore`, AlreadyRunningError while the node runs,
    ConflictError on a worker, and for a rehearsal on a machine with deployments."""
    prepare_decoders()
    paths = Paths.of(config)
    if was_rehearsal := is_rehearsing(paths):  # its containers must not get a way out
        await remove_node(config, keep_data=True)
        if (paths.agent / "allocations").exists():
            remove_tree(paths.agent / "allocations")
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
        if is_rehearsal and not was_rehearsal:
            await _check_spare(config, paths)
        release_state = partial(leave_replaced_store, paths, config.store)
        return await restore(
            file,
            paths,
            keys,
            WallClock(),
            _known_allocations(paths),
            release_state=release_state,
            source=source,
            is_rehearsal=is_rehearsal,
        )
    finally:
        lock.release()


async def restore_images(config: Config, source: StateSource, key: SealingKey) -> dict[Upload, str]:
    """Store the uploaded images of a fetched state. Returns and raises as `TargetImages.restore`."""
    paths = Paths.of(config)
    images = Images(paths, config.images, WallClock())
    try:
        await images.open()
        return await TargetImages(images, paths).restore(
            open_for_reading(source.address, source.credentials, key), source.snapshot
        )
    finally:
        await images.close()


async def _check_spare(config: Config, paths: Paths) -> None:
    """Raise ConflictError if a rehearsal would replace real deployments."""
    is_used = bool(_known_allocations(paths)) or paths.member.exists()
    if not is_used and paths.store.exists():
        async with SqliteStore(paths.store, WallClock(), config.store) as store:
            is_used = bool(await Tables(store).deployments.all())
    if is_used:
        raise ConflictError(
            "this machine has deployments or belongs to a cluster, so it cannot rehearse a recovery",
            where=str(paths.data),
            fix="use a spare machine; if this one is spare: zlayer uninstall",
        )


def _known_allocations(paths: Paths) -> frozenset[AllocationId]:
    """Return the allocations in this machine's state files."""
    folder = paths.agent / "allocations"
    return frozenset(StateFolder(folder, paths.logs).load()) if folder.exists() else frozenset()
