"""The files that a container writes outside its volumes. Pure."""

from pathlib import PurePosixPath

from zlayer.model.deployment import Service, Volume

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
