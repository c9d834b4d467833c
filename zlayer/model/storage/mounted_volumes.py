"""The named volumes that a deployment mounts, for a sender who writes its deployment file again."""

from collections.abc import Iterator

import msgspec

from zlayer.model.deployment import Deployment, Volume


class ServiceMount(msgspec.Struct, frozen=True, kw_only=True):
    """A service's entry for a volume."""

    service: str
    is_built: bool  # `zlayer ship` has built the service's image
    volume: Volume


class MountedVolume(msgspec.Struct, frozen=True, kw_only=True):
    """A named volume, with those of all replicas."""

    name: str
    mounts: tuple[ServiceMount, ...]
    has_files: bool = True  # also if its node cannot tell
    files: tuple[str, ...] | None = None  # the names of the files at its top; None: unknown


class MountedVolumes(msgspec.Struct, frozen=True, kw_only=True):
    """The volumes of a deployment that runs, or that it had before `zlayer down`."""

    services: tuple[str, ...] = ()  # all, also those without volumes
    sites: tuple[str, ...] = ()  # those that are known to be static sites
    volumes: tuple[MountedVolume, ...] = ()


def describe_mounts(spec: Deployment, built_registry: str) -> MountedVolumes:
    """Return what a spec shows of its volumes. `built_registry`: how the names of built images start."""
    mounts: dict[str, list[ServiceMount]] = {}
    for mount in _list_mounts(spec, built_registry):
        if mount.volume.name is not None:
            mounts.setdefault(mount.volume.name, []).append(mount)
    return MountedVolumes(
        services=tuple(spec.services),
        sites=tuple(name for name, service in spec.services.items() if service.static is not None),
        volumes=tuple(MountedVolume(name=name, mounts=tuple(found)) for name, found in mounts.items()),
    )


def _list_mounts(spec: Deployment, built_registry: str) -> Iterator[ServiceMount]:
    for name, service in spec.services.items():
        is_built = service.image.build is not None or service.image.name.startswith(built_registry)
        yield from (ServiceMount(service=name, is_built=is_built, volume=volume) for volume in service.volumes)
