"""Folders of a node in which services keep data. They belong to the machine, so a restore never renames one.

In a backup and in a restored copy, such a folder has the name of a volume (`folder_name`). In calls to its node, it has
a key that contains its path (`folder_key`). A record with that key exists while the folder's data is missing, while a
restore has locked it, after the recovery of a removed node's folder in a cluster, and after a restore by zlayer 0.2.0.
"""

import re
from pathlib import PurePosixPath
from urllib.parse import unquote

import msgspec

from zlayer.model.deployment import PerNodeScale, Service, Volume

SLASH = ":"  # stands for a slash in a key; deployment files cannot use it in a volume's name
FORMER_FILES = ".zlayer-former-"  # starts the name of the subfolder with the files that a restore has replaced
FOLDER_PREFIX = "host"  # starts the name of a host folder in backups
_KERNEL = ("/dev", "/proc", "/sys", "/var/run")
_RUN = ("/run", "/var/run")


def is_system_folder(volume: Volume) -> bool:
    """Return whether the mount is a host folder with sockets, devices or temporary files."""
    if volume.host is None:
        return False
    host, target = PurePosixPath(volume.host), PurePosixPath(volume.target)
    has_sockets = host.is_relative_to("/run") and any(map(target.is_relative_to, _RUN))
    return has_sockets or str(host) in ("/", "/run", "/tmp", "/var") or any(map(host.is_relative_to, _KERNEL))  # noqa: S108


def data_folders(service: Service) -> tuple[Volume, ...]:
    """Return the host folders that count as the service's data. Those of a service on each node belong to the nodes."""
    if isinstance(service.scale, PerNodeScale):
        return ()
    return tuple(
        volume
        for volume in service.volumes
        if volume.host is not None and not volume.read_only and not is_system_folder(volume)
    )


def saved_folders(service: Service) -> tuple[Volume, ...]:
    """Return the host folders that backups contain."""
    return tuple(volume for volume in data_folders(service) if volume.backup)


def folder_name(volume: Volume) -> str:
    """Return the name of a host folder in backups. It follows from the path in the container, which stays the same
    when the folder is moved."""
    escaped = re.sub(r"[^A-Za-z0-9_./]", lambda found: f"-{ord(found[0]):x}", volume.target)
    return FOLDER_PREFIX + escaped.replace("/", "-")


def folder_key(deployment: str, volume: Volume, replica: int) -> tuple[str, ...]:
    """Return the key of a host folder among those of volumes."""
    name = (volume.host or "").replace("%", "%25").replace(SLASH, "%3A").replace("/", SLASH)
    return (deployment.lower(), name, *((str(replica),) if volume.per_replica else ()))


def folder_keys(service: Service, deployment: str, replica: int) -> tuple[tuple[str, ...], ...]:
    """Return the keys of the host folders in which a replica keeps data."""
    return tuple(folder_key(deployment, volume, replica) for volume in data_folders(service)) if service.volumes else ()


def is_host_folder(key: tuple[str, ...]) -> bool:
    """Return whether the key was made by `folder_key`."""
    return key[1].startswith(SLASH)


def folder_path(key: tuple[str, ...]) -> str:
    """Return the path of the host folder with this key."""
    return "/".join((unquote(key[1].replace(SLASH, "/")), *key[2:]))


def with_named_folders(service: Service) -> Service:
    """Return the service with named volumes in place of its data folders."""
    folders = data_folders(service)
    volumes = tuple(
        msgspec.structs.replace(volume, name=folder_name(volume), host=None) if volume in folders else volume
        for volume in service.volumes
    )
    return msgspec.structs.replace(service, volumes=volumes)


def data_volume_names(service: Service) -> frozenset[str]:
    """Return the names, as in backups, of the volumes and host folders that the service writes data to."""
    volumes = with_named_folders(service).volumes
    return frozenset(volume.name for volume in volumes if volume.name is not None and not volume.read_only)


def saved_volume_names(service: Service) -> frozenset[str]:
    """Return those of the `data_volume_names` that backups contain."""
    return data_volume_names(service) - {folder_name(volume) for volume in data_folders(service) if not volume.backup}
