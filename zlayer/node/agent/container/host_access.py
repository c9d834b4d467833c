"""Checks a service's access to the host against the node's policy: privileges, capabilities, devices and folders.

zlayer's own folders can never be mounted, whatever the policy allows: they control the node and contain secrets. A
folder that contains one can be mounted read-only; an empty tmpfs hides the own folder there.
"""

from collections.abc import Iterator
from pathlib import Path

from zlayer.base.mounts import find_mount, read_mounts
from zlayer.base.paths import Paths
from zlayer.config import Config, NodePolicy
from zlayer.errors import ForbiddenError
from zlayer.model.deployment import Service, Volume
from zlayer.model.machine_grants import with_grants
from zlayer.node.runtime import DEFAULT_CAPABILITIES, DeviceNode, Mount, is_cdi_name


def check_policy(service: Service, policy: NodePolicy, paths: Paths, *, where: str, replica: int = 1) -> None:
    """Raise ForbiddenError for the first thing that this node does not allow; the error names the flag that allows
    it."""
    policy = with_grants(policy, [service])
    if service.privileged and not policy.privileged:
        raise _forbidden("privileged containers", where, "allow_privileged: true")
    if service.network.host and not policy.host_network:
        raise _forbidden("containers in its own network", where, "allow_host_network: true")
    for name in service.capabilities.add:
        if name not in DEFAULT_CAPABILITIES and not {name, "ALL"} & set(policy.capabilities):
            raise _forbidden(f"the capability {name}", where, f"allow_capability: [{name}]")
    for device in service.devices:
        kind = device.path.partition("=")[0]  # with CDI, the node allows a kind, such as nvidia.com/gpu, or one device
        folders = map(str, Path(device.path).parents)  # an allowed folder, such as /dev/dri, stands for all in it
        if not {device.path, kind, *folders} & set(policy.devices):
            raise _forbidden(f"the device {device.path}", where, f"allow_device: [{kind}]")
    for port in service.network.host_ports:
        if port not in policy.host_ports:
            raise _forbidden(f"port {port} of the machine", where, f"allow_host_port: [{port}]")
    for volume in service.volumes:
        if volume.host is not None and (folder := volume_folder(volume, paths, "", replica)) is not None:
            check_host_path(folder, policy, paths, where, read_only=volume.read_only)


def build_devices(service: Service) -> tuple[DeviceNode, ...]:
    """Return the service's devices in the runtime's format."""
    return tuple(
        DeviceNode(
            device.path, f"{'r' if device.read else ''}{'w' if device.write else ''}{'m' if device.mknod else ''}"
        )
        for device in service.devices
        if not is_cdi_name(device.path)
    )


def build_mounts(service: Service, paths: Paths, deployment: str, replica: int) -> tuple[Mount, ...]:
    """Return the service's volumes as mounts; named volumes are in the node's data folder."""
    mounts = tuple(
        Mount(
            target=volume.target,
            source=volume_folder(
                volume, paths, service.copy_of if volume.name in service.borrowed else deployment, replica
            ),
            read_only=volume.read_only,
            size_bytes=volume.size_bytes,
            mode=volume.mode,
            owner=volume.owner,
            is_own=volume.name is not None,
            is_filled=not (volume.source or volume.subpath),
        )
        for volume in service.volumes
    )
    return (*mounts, *(hidden for volume in service.volumes for hidden in _hide_own_folders(volume, paths, replica)))


def _hide_own_folders(volume: Volume, paths: Paths, replica: int) -> Iterator[Mount]:
    """Yield empty mounts over zlayer's own folders in a folder of the node."""
    if volume.host is None or (folder := volume_folder(volume, paths, "", replica)) is None:
        return
    real = folder.resolve()
    for own_folder in (paths.data, paths.run, paths.config):
        own = own_folder.resolve()
        if own.is_relative_to(real) and own.is_dir():
            yield Mount(target=str(Path(volume.target) / own.relative_to(real)), read_only=True)


def volume_folder(volume: Volume, paths: Paths, deployment: str, replica: int) -> Path | None:
    """Return the volume's folder on this node; None for a tmpfs."""
    subfolder = str(replica) if volume.per_replica else ""
    if volume.host is not None:
        return Path(volume.host) / subfolder
    if volume.name is not None:
        return paths.volumes / deployment.lower() / volume.name / subfolder
    return None


def check_rehearsal(service: Service, where: str) -> None:
    """Raise ForbiddenError for a service that the firewall cannot keep away from production."""
    if service.network.host:
        raise ForbiddenError("a rehearsal starts no service in the host's network", where=where)
    for volume in service.volumes:
        if volume.host is not None and not volume.read_only:
            check_local_folder(Path(volume.host), where)


def has_network_mount(path: Path) -> bool:
    """Return whether a folder is on a file server, or contains such a mount."""
    real, mounts = path.resolve(), read_mounts()
    inner = (mount for mount in mounts if real in mount.place.parents)
    return any(mount.is_remote for mount in (find_mount(real, mounts), *inner))


def check_local_folder(path: Path, where: str) -> None:
    """In a rehearsal, raise ForbiddenError for a folder with a network mount."""
    if has_network_mount(path):
        why = "production may use the same files"
        raise ForbiddenError(f"a rehearsal writes to no network mount, such as {path}", where=where, why=why)


def check_host_path(path: Path, policy: NodePolicy, paths: Paths, where: str, *, read_only: bool) -> None:
    """Raise ForbiddenError unless containers may mount the folder."""
    real = path.resolve()
    for own_folder in (paths.data, paths.run, paths.config):
        is_inside = real.is_relative_to(own_folder.resolve())
        if is_inside or (own_folder.resolve().is_relative_to(real) and not read_only):
            raise ForbiddenError(
                f"{path} cannot be mounted" + " with write access" * (not is_inside),
                where=where,
                why=f"it {'is inside' if is_inside else 'contains'} zlayer's own {own_folder}",
                fix="mount another folder; for data of a service use a named volume",
            )
    if not any(real.is_relative_to(Path(allowed).resolve()) for allowed in policy.host_paths):
        raise _forbidden(f"the folder {path}", where, f"allow_host_path: [{path}]")


def _forbidden(subject: str, where: str, setting: str) -> ForbiddenError:
    return ForbiddenError(
        f"this node does not allow {subject}",
        where=where,
        fix=f"to allow it, write `{setting}` into /etc/zlayer/config.yaml there, then type `systemctl reload zlayer`"
        "; for this deployment alone, deploy it with --allow-machine",
    )


def first_user_id(service: Service, config: Config) -> int | None:
    """Return the host's user id for the container's root; None: the container's root is root on the host.

    Devices and the host's network belong to users of the host, and a privileged container needs the rights of the
    host's root. A shared network belongs to the users of another container.
    """
    needs_host = service.privileged or service.devices or service.resources.gpus or not service.network.has_own
    is_possible = config.runtime == "oci" and not needs_host
    return config.oci.first_user_id if config.userns == "auto" and is_possible else None
