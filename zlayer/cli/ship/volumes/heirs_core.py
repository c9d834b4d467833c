"""Gives the volumes of a deployment to the services of a deployment file that `zlayer ship` has guessed again. Pure.

The invariant: each volume is mounted under its name by the services that run the code which had it, and no new volume
hides a part of it; or it is listed as left behind.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from zlayer.model.deployment import Deployment, Service, Volume
from zlayer.model.storage.data_files_core import is_inside
from zlayer.model.storage.mounted_volumes import MountedVolume, MountedVolumes, ServiceMount

WEB, API = "web", "api"  # the public services of a guessed file


class Kept(NamedTuple):
    """A mount that the guess lacked. `is_added`: the guess had no volume for that data under another name either."""

    volume: MountedVolume
    former_service: str
    service: str
    target: str
    is_added: bool


class Assignment(NamedTuple):
    """`volumes`: all mounts, by service."""

    volumes: Mapping[str, Sequence[Volume]]
    kept: Sequence[Kept]
    left: Sequence[MountedVolume]


def assign_volumes(before: MountedVolumes, guess: Deployment) -> Assignment:
    """Return the mounts with which the guess keeps the volumes."""
    assigner = _Assigner(before, guess)
    left = [volume for volume in before.volumes if not assigner.place(volume)]
    return Assignment(assigner.volumes, assigner.kept, left)


class _Assigner:
    def __init__(self, before: MountedVolumes, guess: Deployment) -> None:
        self._before = before
        self._names = {volume.name for volume in before.volumes}
        self._servers = {name: one for name, one in guess.services.items() if _runs_code(one)}
        self.volumes = {name: [*service.volumes] for name, service in guess.services.items()}
        self.kept: list[Kept] = []

    def place(self, volume: MountedVolume) -> bool:
        """Mount a volume, and return whether a service has it."""
        for mount in volume.mounts:
            if mount.is_built and (heir := self._find_heir(mount)):
                self._mount(volume, mount, heir)
        return any(one.name == volume.name for mounts in self.volumes.values() for one in mounts)

    def _find_heir(self, mount: ServiceMount) -> str:
        """Return the service that runs the code of a former one, or nothing. A server is `web` while it is alone, and
        `api` beside a front end."""
        former, servers, before = mount.service, self._servers, self._before
        if former == WEB and API in servers and API not in before.services:
            return self._choose_former_server(mount)
        if former == API and API not in servers and WEB in servers:
            return WEB if WEB in before.sites or self._find_guessed(mount, WEB) else ""
        if former in servers:
            return former
        is_renamed = len(servers) == 1 and servers.keys().isdisjoint(before.services)  # as a bot that became a worker
        return next(iter(servers)) if is_renamed else ""

    def _choose_former_server(self, mount: ServiceMount) -> str:
        """Return which of a front end and an API was the only app. That of the project's root is the likelier one."""
        candidates = [name for name in (WEB, API) if name in self._servers]
        candidates = [name for name in candidates if self._find_guessed(mount, name)] or candidates
        if len(candidates) > 1:
            candidates = [name for name in candidates if _is_at_root(self._servers[name])]
        return candidates[0] if len(candidates) == 1 else ""

    def _find_guessed(self, mount: ServiceMount, service: str) -> Volume | None:
        """Return the service's volume for the same data: at the same path, or with the same name but for a prefix."""
        former = mount.volume
        free = [one for one in self.volumes[service] if one.name == former.name or one.name not in self._names]
        name = _without_prefix(former, mount.service)
        same_path = (one for one in free if one.target == former.target)
        same_name = (one for one in free if one.name == former.name or _without_prefix(one, service) == name)
        return next(same_path, None) or next(same_name, None)

    def _mount(self, volume: MountedVolume, mount: ServiceMount, heir: str) -> None:
        former, guessed = mount.volume, self._find_guessed(mount, heir)
        if guessed is None and any(one.target == former.target for one in self.volumes[heir]):
            return  # another volume of the deployment is there
        # These fields decide which files the service sees
        own = {"name": former.name, "per_replica": former.per_replica, "subpath": former.subpath}
        if guessed is None:
            kept = Volume(target=former.target, read_only=former.read_only, shared=former.shared)
            self.volumes[heir].append(kept := replace(kept, **own, size_bytes=former.size_bytes))
        else:
            kept = replace(guessed, **own, size_bytes=former.size_bytes)
            self._replace(guessed, kept)
        for inner in [*self.volumes[heir]]:
            if inner.name not in self._names and is_inside(inner.target, kept.target):
                self._replace(inner, kept)
        if kept != guessed:
            self.kept.append(Kept(volume, mount.service, heir, kept.target, is_added=guessed is None))

    def _replace(self, guessed: Volume, kept: Volume) -> None:
        """Replace a volume in all services that share it."""
        for service, mounts in self.volumes.items():
            changed = (replace(kept, read_only=one.read_only) if one.name == guessed.name else one for one in mounts)
            self.volumes[service] = list({one.target: one for one in changed}.values())


def _runs_code(service: Service) -> bool:
    return service.image.build is not None and service.static is None and service.rtype != "job"


def _is_at_root(service: Service) -> bool:
    build = service.image.build
    return build is not None and build.context in ("", ".") and "/" not in (build.file or "")


def _without_prefix(volume: Volume, service: str) -> str:
    """In a project with several apps, the name of a guessed volume starts with that of its service."""
    return (volume.name or "").removeprefix(f"{service}-")
