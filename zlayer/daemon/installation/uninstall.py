"""`zlayer uninstall`: stops and removes everything that this instance created on the machine, dependents first."""

import asyncio
import contextlib
import shutil
from collections.abc import Sequence
from pathlib import Path

import msgspec

from zlayer.base.clock import SteadyClock
from zlayer.base.decoding import prepare_decoders
from zlayer.base.files import find_mounts_below, remove_tree
from zlayer.base.paths import Paths
from zlayer.base.process import run
from zlayer.config import Config
from zlayer.control.members import stop_member
from zlayer.daemon.installation.address_ranges import with_known_ranges
from zlayer.daemon.installation.instance import InstanceLock
from zlayer.daemon.installation.owner import check_installation
from zlayer.daemon.installation.runtime_choice import SEARCH_PATH, RuntimeChoice, read_choice
from zlayer.errors import AlreadyRunningError, HostError
from zlayer.node.agent import disk_image_path
from zlayer.node.builds import NodeBuilds
from zlayer.node.dataplane import DataPlane
from zlayer.node.network import NodeNetwork
from zlayer.node.runtime import ContainerState, Phase, Runtime, create_runtime
from zlayer.security.keys import read_enrolment
from zlayer.store import lock_file

STOP_GRACE_S = 5.0
DRAIN_GRACE_S = 2.0
UNMOUNT_TIMEOUT_S = 120.0  # unmounting writes cached data to the disk


async def remove_node(config: Config, *, keep_data: bool) -> list[str]:
    """Remove the node; return one line per kind of removed thing. Can be repeated after an error.

    Changes nothing when it raises AlreadyRunningError (`zlayer serve` runs on these folders or under this name),
    HostError (a folder does not belong to zlayer) or ConflictError (it belongs to another instance).
    """
    prepare_decoders()
    paths, clock = Paths.of(config), SteadyClock()
    if not paths.run.exists() and not paths.data.exists():
        return ["nothing is installed there"]
    marks = {paths.run: paths.lock} if keep_data else {paths.run: paths.lock, paths.data: paths.agent}
    for folder, mark in marks.items():
        _check_own(folder, mark)
    with contextlib.ExitStack() as locks:
        try:
            locks.callback(InstanceLock(paths, config.instance).release)
        except AlreadyRunningError as exc:
            if not paths.lock.exists():  # another node has the instance's name
                raise
            fix = "stop it first, and repeat this. Under systemd: systemctl disable --now zlayer"
            raise AlreadyRunningError(exc.what, where=exc.where, why=exc.why, fix=fix) from exc
        if paths.store.exists():  # an instance with another name may use this data
            locks.callback(lock_file(paths.store).release)
        runtime = create_runtime(_as_chosen(config, paths), paths, clock)
        containers = await runtime.list()
        check_installation(
            config, paths, frozenset(state.labels.get("zlayer.instance", config.instance) for state in containers)
        )
        removed = []
        dataplane = DataPlane(paths.dataplane, config.proxy, clock)
        await dataplane.shutdown(DRAIN_GRACE_S)
        removed.append("data plane stopped")
        if await stop_member(paths, config.store):
            removed.append("etcd stopped")
        await NodeBuilds(paths.builds, config.instance, 0, 0, lambda: False).remove_leftovers()
        count = await _remove_containers(runtime, containers)
        await runtime.close()
        removed.append(f"{count} containers removed")
        network = NodeNetwork(with_known_ranges(config, paths).network, config.instance, paths, clock)
        await network.remove_all()
        network.close()
        removed.append("links, addresses, routes and rules removed")
        for place in find_mounts_below(paths.volumes):
            # An operator's disk stays with the data: else a node would write below it, and the next boot hide that
            if not keep_data or disk_image_path(place).exists():
                await run(["umount", str(place)], timeout_s=UNMOUNT_TIMEOUT_S)
        enrolment = None if keep_data else read_enrolment(paths.enrolment)
        for folder, mark in marks.items():
            removed.append(await asyncio.to_thread(_remove_folder, folder, mark))
        if enrolment is not None:
            if enrolment.role == "server":
                removed.append(f"if {enrolment.name} was restored on another machine, do not remove it. Otherwise:")
            removed.append(f"the cluster still lists this node; on a server: zlayer node rm {enrolment.name} --force")
    return removed


def _as_chosen(config: Config, paths: Paths) -> Config:
    """Return the configuration with the node's runtime. If the node never served, it has no containers, so any runtime
    will do."""
    choice = read_choice(paths) or RuntimeChoice("oci", "runc" if shutil.which("runc", path=SEARCH_PATH) else "crun")
    return msgspec.structs.replace(config, runtime=choice.runtime, oci_binary=choice.oci_binary)


def _check_own(folder: Path, mark: Path) -> None:
    """Raise HostError for a folder with files that no instance ever used, so that a mistyped path is not emptied."""
    if folder.exists() and not mark.exists() and any(folder.iterdir()):
        raise HostError(
            f"{folder} is not a folder of zlayer",
            why=f"it has other files, and no {mark.name}",
            fix="pass the folders that zlayer serve used, by --data-dir and --run-dir",
        )


def _remove_folder(folder: Path, mark: Path) -> str:
    """Remove the folder, the mark file last. A folder that is a mount point is only emptied. Raises HostError."""
    if not folder.exists():
        return f"{folder} did not exist"
    try:
        for entry in sorted(folder.iterdir(), key=mark.__eq__):
            if entry.is_dir() and not entry.is_symlink():
                remove_tree(entry)
            else:
                entry.unlink()
        if folder.is_mount():
            return f"{folder} emptied; it is a mount point"
        folder.rmdir()
    except OSError as exc:
        raise HostError(
            f"cannot remove {folder}",
            where=str(exc.filename or folder),
            why=exc.strerror or str(exc),
            fix="stop the programs that use it (fuser -vm lists them), then run zlayer uninstall again",
        ) from exc
    return f"{folder} removed"


async def _remove_containers(runtime: Runtime, containers: Sequence[ContainerState]) -> int:
    async def remove(container: str, phase: Phase) -> None:
        if phase == Phase.RUNNING:
            await runtime.stop(container, None, STOP_GRACE_S)
        await runtime.delete(container)

    async with asyncio.TaskGroup() as group:
        for state in containers:
            group.create_task(remove(state.id, state.phase), name=f"remove {state.id}")
    await runtime.uninstall()
    return len(containers)
