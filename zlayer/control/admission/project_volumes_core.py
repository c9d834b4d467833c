"""Decides which volume has each path of a project: the mounts with `source`. Pure.

A path keeps the volume that it has in a stored revision. Otherwise each outermost writable path gets a volume that is
named after the whole path, and the paths below it are subpaths. A path that is only read gets none. Where a mounted
folder contains a path with another volume, that volume is mounted inside it, so all services see the same files.
"""

import hashlib
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import PurePosixPath
from typing import NamedTuple

import msgspec

from zlayer.errors import ConflictError
from zlayer.model.databases.recognition import find_place
from zlayer.model.deployment import ANONYMOUS, Deployment, Service, Volume
from zlayer.model.storage.written_data import find_database_mount

_PLAIN_PART = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.]*(?:-[A-Za-z0-9_.]+)*")
_NOT_IN_NAMES = re.compile(r"[^A-Za-z0-9_.-]+")
_MAX_NAME_CHARS = 63


class _Place(NamedTuple):
    """The fields of a mount that say where its data is."""

    name: str | None
    subpath: str | None = None
    size_bytes: int | None = None


_Path = tuple[str, str]  # project path, and the service name for a per-replica volume


def place_project_paths(spec: Deployment, earlier: Sequence[Deployment], stored: Collection[str]) -> Deployment:
    """Return the deployment with a volume for each `source` that needs one.

    `earlier`: its revisions, the newest first. `stored`: the names of its existing volumes. Raises ConflictError.
    """
    if not any(volume.source or _is_anonymous(volume) for _, volume in _mounts(spec)):
        return spec
    running = {(service.name, one.target): one for service, one in _mounts(earlier[0])} if earlier else {}
    spec = _keep_unnamed_mounts(spec, running)
    known = _find_known(spec, earlier) if earlier else _find_left(spec, stored)
    known |= {_path_of(service, one): _place_of(one) for service, one in _mounts(spec) if one.source and one.name}
    taken = {one.name for revision in (spec, *earlier) for _, one in _mounts(revision)} | {*(() if earlier else stored)}
    places, images = _find_places(spec, known, taken), {one.source: one.image for _, one in _mounts(spec)}
    services = {
        name: _with_volumes(service, [*_place_mounts(service, places, known, images, running)])
        for name, service in spec.services.items()
    }
    return msgspec.structs.replace(spec, services=services)


def keep_host_folders(spec: Deployment, deleted: Deployment) -> Deployment:
    """Return the deployment with the host folders that its paths had before `zlayer down`."""
    if spec.branch or (spec.base.lower(), spec.environment) != (deleted.base.lower(), deleted.environment):
        return spec
    folders = {(service.name, volume.target): volume for service, volume in _mounts(deleted) if volume.host}
    return _keep_unnamed_mounts(spec, folders)


def only_sources(spec: Deployment) -> Deployment:
    """Return the deployment without its other mounts, which no other deployment may take over."""
    services = {
        name: _with_volumes(service, [volume for volume in service.volumes if volume.source])
        for name, service in spec.services.items()
    }
    return msgspec.structs.replace(spec, services=services)


def volume_name_of(source: str, service: str = "", *, is_taken: bool = False) -> str:
    """Return the name of a path's new volume, such as `db--data`. Different paths get different names. `is_taken`: this
    name belongs to something else."""
    parts = PurePosixPath(source).parts
    name = "--".join(parts)
    if parts and len(name) <= _MAX_NAME_CHARS and all(map(_PLAIN_PART.fullmatch, parts)) and not (service or is_taken):
        return name
    digest = hashlib.sha256(f"{service}:{source}".encode()).hexdigest()[:6]
    return f"{_NOT_IN_NAMES.sub('-', name).strip('-._')[:50] or 'project'}---{digest}"


def find_former_names(spec: Deployment, stored: Collection[str]) -> dict[str, list[str]]:
    """Return for each unused volume the paths without one that may have had it. Earlier releases named a volume after
    the last parts of its path."""
    unused = set(stored) - {one.name for _, one in _mounts(spec)}
    claims: dict[str, list[str]] = {}
    for source in dict.fromkeys(one.source for _, one in _mounts(spec) if one.source):
        parts = PurePosixPath(source).parts
        ends = (_NOT_IN_NAMES.sub("-", "-".join(parts[start:])).strip("-._") for start in range(len(parts)))
        names = (volume_name_of(source, is_taken=True), volume_name_of(source), *ends)
        if not any(one.source == source and one.name in stored for _, one in _mounts(spec)):
            for name in [name for name in names if name in unused][:1]:
                claims.setdefault(name, []).append(source)
    return claims


def _mounts(spec: Deployment) -> Iterator[tuple[Service, Volume]]:
    return ((service, volume) for service in spec.services.values() for volume in service.volumes)


def _with_volumes(service: Service, volumes: Sequence[Volume]) -> Service:
    return msgspec.structs.replace(service, volumes=tuple(volumes))


def _is_anonymous(volume: Volume) -> bool:
    return (volume.name or "").startswith(ANONYMOUS)


def _path_of(service: Service, volume: Volume) -> _Path:
    return volume.source or "", service.name if volume.per_replica else ""


def _place_of(volume: Volume) -> _Place:
    return _Place(volume.name, volume.subpath, volume.size_bytes)


def _keep_unnamed_mounts(spec: Deployment, former: Mapping[tuple[str, str], Volume]) -> Deployment:
    """`former`: mounts by service and target."""
    services = {
        name: _with_volumes(service, [_keep_unnamed(one, former.get((name, one.target))) for one in service.volumes])
        for name, service in spec.services.items()
    }
    return msgspec.structs.replace(spec, services=services)


def _keep_unnamed(volume: Volume, running: Volume | None) -> Volume:
    """Return a mount without a name of the user's choice, with the host folder or the anonymous volume that runs."""
    if running is None or running.source:
        return volume
    if _is_anonymous(volume) and running.name:
        return msgspec.structs.replace(volume, name=running.name)
    if volume.source and not volume.name and running.host:
        parts = tuple(part for part in PurePosixPath(volume.source).parts if part not in ("..", "~"))
        if not parts or PurePosixPath(running.host).parts[-len(parts) :] == parts:
            return msgspec.structs.replace(running, read_only=volume.read_only, shared=volume.shared)
    return volume


def _find_known(spec: Deployment, earlier: Sequence[Deployment]) -> dict[_Path, _Place]:
    """Return the places of paths in stored revisions. Earlier releases stored no path, so service and target count."""
    mounts = [(service, one) for revision in reversed(earlier) for service, one in _mounts(revision)]
    known = {_path_of(service, one): _place_of(one) for service, one in mounts if one.source and one.name}
    last = {(service.name, one.target): one for service, one in mounts}
    declared = {one.name for _, one in _mounts(spec) if not one.source}
    for service, volume in _mounts(spec):
        before, path = last.get((service.name, volume.target)), _path_of(service, volume)
        if not volume.source or volume.name:
            continue
        if path in known and known[path].name in declared:
            raise ConflictError(
                f"the volume {known[path].name} has the data of {volume.source}",
                why="the file also declares a volume of that name, so both would share their files",
                fix="give the declared volume another name",
            )
        is_unnamed = before is not None and before.name and not before.source and before.name not in declared
        if before is not None and is_unnamed and before.per_replica == volume.per_replica:
            known.setdefault(path, _place_of(before))
    return known


def _find_left(spec: Deployment, stored: Collection[str]) -> dict[_Path, _Place]:
    """Return the places of paths whose volumes a deleted deployment has left. A name that fits several paths is a
    loss, see `misplaced_data_core`."""
    claims = find_former_names(spec, stored)
    return {(paths[0], ""): _Place(name) for name, paths in claims.items() if len(paths) == 1}


def _find_places(spec: Deployment, known: Mapping[_Path, _Place], taken: Collection[str | None]) -> dict[_Path, _Place]:
    """Return the place of each mounted path that is in a volume. `taken`: names with other data."""
    mounts = [(service, one) for service, one in _mounts(spec) if one.source]
    written = {_path_of(service, one) for service, one in mounts if not one.read_only}
    # Restores and upgrades replace a database's whole volume. Other images keep the layout that their data may have
    official = [(service, one) for service, one in mounts if find_place(service).by == "file"]
    databases = {_path_of(service, one) for service, one in official if one is find_database_mount(service)}
    roots, places = dict(known), {}
    for path in sorted({_path_of(service, one) for service, one in mounts}, key=lambda path: _depth(path[0])):
        around = [root for root in roots if root[1] == path[1] and _find_inside(path[0], root[0]) is not None]
        root = max(around, key=lambda root: _depth(root[0]), default=None)
        if root is not None and (root == path or path not in databases):
            subpath = PurePosixPath(roots[root].subpath or "", _find_inside(path[0], root[0]) or "")
            places[path] = roots[root]._replace(subpath=str(subpath) if subpath.parts else None)
        elif path in written:
            places[path] = roots[path] = _Place(volume_name_of(*path, is_taken=volume_name_of(*path) in taken))
    return places


def _place_mounts(
    service: Service,
    places: Mapping[_Path, _Place],
    known: Collection[_Path],
    images: Mapping[str | None, str | None],
    running: Mapping[tuple[str, str], Volume],
) -> Iterator[Volume]:
    """Yield the service's mounts with their places, and the volumes that appear inside them."""
    targets = {*(one.target for one in service.volumes), *(file.target for file in service.files)}
    for volume in service.volumes:
        path = _path_of(service, volume)
        yield _at(volume, places[path]) if path in places else volume
        for inner, place in places.items() if volume.source else ():
            rest = _find_inside(inner[0], path[0])
            target = f"{volume.target}/{rest}"
            if not rest or inner[1] or place.subpath or target in targets:
                continue
            # An earlier release gave both paths separate volumes, and the outer one may have data at this place
            is_split = path in known and inner in known and (service.name, volume.target) in running
            if not is_split or (service.name, target) in running:
                targets.add(target)
                nested = Volume(source=inner[0], target=target, read_only=volume.read_only, shared=volume.shared)
                yield _at(msgspec.structs.replace(nested, image=images.get(inner[0])), place)


def _at(volume: Volume, place: _Place) -> Volume:
    size_bytes = volume.size_bytes or place.size_bytes
    return msgspec.structs.replace(volume, name=place.name, subpath=place.subpath, size_bytes=size_bytes)


def _depth(source: str) -> int:
    return sum(-1 if part == ".." else 1 for part in PurePosixPath(source).parts)


def _find_inside(source: str, folder: str) -> str | None:
    """Return the path of `source` in `folder`: empty for the folder itself, None if it is outside."""
    parts, outer = PurePosixPath(source).parts, PurePosixPath(folder).parts
    rest = parts[len(outer) :]
    return "/".join(rest) if parts[: len(outer)] == outer and rest[:1] not in (("..",), ("~",)) else None
