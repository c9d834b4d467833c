"""Keeps the volumes that a deployment file has added to a compose project, for a checkout that lacks that file.

The volumes of the compose files follow those files. `Origins.own_mounts` records which ones are the others.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import NamedTuple

from zlayer.cli.ship.deployed import Deployed
from zlayer.cli.ship.deployment_file import FILE
from zlayer.cli.ship.volumes.kept_volumes import format_volume, read_mounted, refuse_left
from zlayer.client.api_client import ApiClient
from zlayer.model.deployment import Deployment, Volume
from zlayer.model.storage.mounted_volumes import MountedVolume, ServiceMount
from zlayer.model.storage.own_files import is_mounted
from zlayer.model.storage.written_data import find_database
from zlayer.spec.flow import quote_text


class KeptVolumes(NamedTuple):
    """`section`: the field `services` of the new deployment file; empty: the file needs none."""

    section: str = ""
    remarks: Sequence[str] = ()


def keep_own_volumes(
    client: ApiClient,
    deployed: Deployed,
    parse_with: Callable[[str], Deployment | None],
    leave: Collection[str] | None,
) -> KeptVolumes:
    """Return the mounts that the lost deployment file had, except those of the volumes in `leave`.

    `parse_with` returns the project with a section, or None if that is invalid. `leave` None: the command has no such
    option, so it never stops. Raises ConflictError if a volume with files would stay unused, and ApiError.
    """
    recorded = deployed.origins.own_mounts if deployed.origins is not None else None
    if not deployed.view.spec or recorded == {} or (guess := parse_with("")) is None:
        return KeptVolumes()
    mounts: dict[str, list[Volume]] = {}
    remarks, needed = [], []
    for volume in read_mounted(client, guess.name).volumes:
        lacking = [one for one in volume.mounts if _is_own(one, volume, recorded, guess) and not _has(guess, one)]
        if lacking and {volume.name, f"{guess.name}/{volume.name}"}.intersection(leave or ()):
            remarks.append(f"left      the volume {guess.name}/{volume.name}: its files stay on the server, unused")
        elif lacking:
            needed.append(volume)
            for mount in (one for one in lacking if one.service in guess.services):
                mounts.setdefault(mount.service, []).append(mount.volume)
                place = f"at {mount.volume.target} in {mount.service}"
                remarks.append(f"kept      the volume {volume.name} of {guess.name}, {place}")
    kept = KeptVolumes(_write_section(mounts), remarks)
    if (spec := parse_with(kept.section) if mounts else guess) is None:  # such as one volume for several replicas
        kept, spec = KeptVolumes(), guess
    left = [volume for volume in needed if volume.has_files and not _uses(spec, volume.name)]
    if left and leave is not None:
        raise refuse_left(guess.name, left, FILE)
    return kept


def _is_own(
    mount: ServiceMount, volume: MountedVolume, recorded: Mapping[str, Sequence[str]] | None, guess: Deployment
) -> bool:
    """Return whether the mount came from the deployment file. Without a record, as from release 0.6.0, the compose
    files may have removed it, so only a database keeps a folder that would be in no volume."""
    if recorded is not None:
        return mount.volume.target in recorded.get(mount.service, ())
    service = guess.services.get(mount.service)
    if service is None or mount.volume.source is not None or _uses(guess, volume.name):
        return False
    return find_database(service) is not None and not is_mounted(service, mount.volume.target)


def _has(spec: Deployment, mount: ServiceMount) -> bool:
    """Return whether the service sees the same files at the mount's target."""

    def locate(volume: Volume) -> tuple[object, ...]:
        return volume.name, volume.target, volume.subpath, volume.per_replica

    service = spec.services.get(mount.service)
    return service is not None and locate(mount.volume) in map(locate, service.volumes)


def _uses(spec: Deployment, name: str) -> bool:
    return any(one.name == name for service in spec.services.values() for one in service.volumes)


def _write_section(mounts: Mapping[str, Sequence[Volume]]) -> str:
    services = (
        f"  {quote_text(name)}:\n    volumes: [{', '.join(map(format_volume, volumes))}]\n"
        for name, volumes in mounts.items()
    )
    return f"services:\n{''.join(services)}" if mounts else ""
