"""The files that a container writes outside its volumes. Pure."""

from collections.abc import Iterable, Sequence
from pathlib import PurePosixPath

from zlayer.model.deployment import AdaptiveScale, FixedScale, Service, Volume
from zlayer.model.storage.data_files import (
    LINKED_FOLDER,
    DataPath,
    FilesAtRisk,
    Remedy,
    join_advice,
    name_paths,
    plan_remedies,
    write_link_step,
)
from zlayer.model.storage.data_files_core import PathPatterns

POSTGRES_LOCK = "postmaster.pid"  # in the data folder of a running server


def added_volumes(before: Service, after: Service) -> tuple[Volume, ...]:
    """Return the writable named volumes of `after` at paths where `before` keeps files in its container."""
    return tuple(
        volume
        for volume in after.volumes
        if volume.name is not None and not (volume.read_only or volume.image or volume.subpath)
        if not is_mounted(before, volume.target)
    )


def is_mounted(service: Service, path: str) -> bool:
    """Return whether the path is in one of the service's mounts."""
    return any(PurePosixPath(path).is_relative_to(volume.target) for volume in service.volumes)


def describe_unmounted(path: str) -> tuple[str, str]:
    """Return the warning about a database outside the volumes, and the line that keeps it."""
    folder = PurePosixPath(path).parent
    if path.endswith(POSTGRES_LOCK):
        return (
            f"PostgreSQL's data folder {folder} is in no volume, so backups lack it and a new container starts empty",
            f"add a volume with a new name, which gets this data: `volumes: [{{name: pg-data, target: {folder}}}]`",
        )
    return (
        f"the SQLite database {path} is in no volume, so each new container starts without it",
        f"if {folder} has only data, add `volumes: [{{name: data, target: {str(folder)!r}}}]`, which starts with these "
        "files; else let the app keep the database in a folder of its own",
    )


def describe_unkept(deployment: str, service: Service, reported: Iterable[DataPath]) -> tuple[str, str]:
    """Return the warning about the data that a service's replicas have last reported, and its remedies. Empty: the
    service's present definition covers all of it."""
    disposable = PathPatterns.at_root(service.disposable or ())
    unique = {one.path: one for one in reported if one.has_database or service.disposable is not None}
    paths = [one for path, one in sorted(unique.items()) if not (is_mounted(service, path) or disposable.covers(path))]
    if not paths:
        return "", ""
    names, targets = [one.name or "" for one in service.volumes], [one.target for one in service.volumes]
    remedies = plan_remedies(paths, names, targets, per_replica=asks_for_several(service))
    fix = describe_risk(deployment, service, remedies).fix
    if lost_link := _advise_lost_link(deployment, service, paths):
        fix = join_advice([lost_link, f"otherwise, {fix}"])
    if database := next((one.example or one.path for one in paths if one.has_database), ""):
        return f"the SQLite database {database} is in no volume, so each new container starts without it", fix
    return f"the data in {name_paths(paths)} is in no volume, so a restart or a move deletes it", fix


def _advise_lost_link(deployment: str, service: Service, paths: Sequence[DataPath]) -> str:
    """Return the way back for a database beside a volume that was made for links; empty: there is none. A further
    volume would keep only the rows since the link was lost."""
    volumes = {one.target: one.name for one in service.volumes if one.name}
    for path in (PurePosixPath(one.path) for one in paths if one.has_database and one.kind == "file"):
        if name := volumes.get(target := str(path.with_name(LINKED_FOLDER))):
            return (
                f"if the volume {name} has an earlier {path.name}, the image has lost its link to it. To return to "
                f"that database, which deletes the present {path}: `zlayer rollout undo {deployment}`; or append to "
                f"the Dockerfile `{write_link_step(str(path), target)}`, and ship with --delete-files {path}"
            )
    return ""


def describe_risk(deployment: str, service: Service, remedies: Sequence[Remedy]) -> FilesAtRisk:
    """Return the remedies with what their texts need to know of the service."""
    return FilesAtRisk(
        deployment=deployment,
        service=service.name,
        remedies=tuple(remedies),
        disposable=service.disposable or (),
        has_volumes=bool(service.volumes),
    )


def asks_for_several(service: Service) -> bool:
    """Return whether the file's `scale` rules out a volume with one writer. The default scale yields to that."""
    match service.scale:
        case FixedScale(replicas=replicas):
            return replicas > 1
        case AdaptiveScale(max=most):
            return most > 1 and service.scale != AdaptiveScale()
        case _:
            return False
