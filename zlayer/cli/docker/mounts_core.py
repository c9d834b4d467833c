"""Finds where the data of Docker's mounts is on the machine, and which containers share it."""

import posixpath
import re
from collections.abc import Collection, Mapping, Sequence

import msgspec

from zlayer.cli.docker.inspected import Container, Mount, Volume

_ANONYMOUS = re.compile(r"[0-9a-f]{64}")


def locate_mounts(containers: Sequence[Container], volumes: Mapping[str, Volume]) -> tuple[Container, ...]:
    """Return the containers with mounts whose `source` has their data, also after the containers have stopped.

    Docker reports a volume's `_data` folder. But it mounts a volume with a `device` there only while a container uses
    it (moby/moby, daemon/volume/local/local.go), and it reports the whole volume for a `subpath`.
    """
    located = []
    for container in containers:
        subpaths = _find_subpaths(container, containers)
        mounts = [
            _locate(mount, volumes.get(mount.name, Volume(mount.name)), subpaths.get(mount.destination, ""))
            for mount in sorted(container.mounts, key=lambda mount: mount.destination)  # Docker's order is random
        ]
        located.append(msgspec.structs.replace(container, mounts=mounts))
    return tuple(located)


def is_anonymous(mount: Mount) -> bool:
    """Return whether Docker created the volume for one container, with a random name."""
    return _ANONYMOUS.fullmatch(mount.name) is not None


def is_inside(path: str, folder: str) -> bool:
    """Return whether a path is the folder, or below it."""
    return f"{path}/".startswith(f"{folder.rstrip('/')}/")


def list_users(folder: str, owners: Sequence[Container], others: Sequence[Container]) -> list[Container]:
    """Return the `others` that share a folder with its `owners`, unless all of them only read it.

    A container that mounts a folder of the machine above it does not count: monitoring agents mount `/`.
    """
    is_written = any(mount.rw for owner in owners for mount in owner.mounts if mount.source == folder)

    def is_shared(mount: Mount) -> bool:
        overlaps = is_inside(mount.source, folder) or (mount.type == "volume" and is_inside(folder, mount.source))
        return overlaps and (is_written or mount.rw)

    return [other for other in others if any(map(is_shared, other.mounts))]


def find_nested(folders: Collection[str], containers: Sequence[Container]) -> list[tuple[str, str]]:
    """Return the pairs of an outer and an inner folder through which containers exchange files.

    Two copies would end that exchange. A container that mounts both folders is expected to use the inner one.
    """
    mounted = [{mount.source for mount in container.mounts} for container in containers]
    written = {mount.source for container in containers for mount in container.mounts if mount.rw}
    distinct = sorted({*folders})
    return [
        (outer, inner)
        for outer in distinct
        for inner in distinct
        if outer != inner and is_inside(inner, outer) and not written.isdisjoint((outer, inner))
        if any(outer in sources and inner not in sources for sources in mounted)
    ]


def _find_subpaths(container: Container, containers: Sequence[Container]) -> dict[str, str]:
    """Return the subpath of each target, including those that `volumes_from` inherits."""
    chain = [container]
    for heir in chain:  # the loop appends the containers that it inherits from
        references = [entry.partition(":")[0] for entry in heir.host_config.volumes_from]
        chain += [one for name in references for one in containers if one.is_called(name) and one not in chain]
    own = {(mount.destination, mount.name) for mount in container.mounts}
    subpaths = {}
    for heir in reversed(chain):
        names = {mount.destination: mount.name for mount in heir.mounts}
        for request in heir.host_config.mounts:
            target = posixpath.normpath(request.target)
            if (target, names.get(target)) in own:
                subpaths[target] = request.volume_options.subpath
    return subpaths


def _locate(mount: Mount, volume: Volume, subpath: str) -> Mount:
    if mount.type != "volume":
        return msgspec.structs.replace(mount, source=posixpath.normpath(mount.source)) if mount.source else mount
    driver, device = volume.driver or mount.driver or "local", volume.options.get("device", "")
    flags = volume.options.get("o", "").split(",")
    folder, storage = mount.source or volume.mountpoint, ""
    if driver != "local":
        storage = f"the driver {driver}"
    elif "bind" in flags or "rbind" in flags:
        folder = device
    elif volume.options.get("type") == "tmpfs":
        storage = "tmpfs"
    elif device or volume.options.get("type"):
        storage = f"{volume.options.get('type', 'the device')} {device.rpartition('@')[2]}".strip()  # without a login
    subpath = posixpath.normpath(subpath or ".").removeprefix("/")
    source = posixpath.normpath(posixpath.join(folder or f"/{mount.name}", subpath))  # a plugin may report no folder
    is_writable = mount.rw and "ro" not in flags
    return msgspec.structs.replace(
        mount, source=source, subpath="" if subpath == "." else subpath, storage=storage, rw=is_writable
    )
