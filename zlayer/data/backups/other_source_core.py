"""Fits the backup of one service to another one, for `zlayer restore NEW --from OLD`. Pure."""

import re
from collections.abc import Mapping, Sequence

import msgspec

from zlayer.data.backups.recovery_plan_core import list_written
from zlayer.errors import ForbiddenError, InvalidError
from zlayer.model.deployment import BackupMethod, Deployment, Service, Volume, env_source
from zlayer.model.storage.data import FILE_METHODS, GLOBALS, DataBackup, DataPart, SourceLogin
from zlayer.model.storage.host_folders import with_named_folders
from zlayer.model.storage.roles import role_of

_PREFIXES: Mapping[BackupMethod, tuple[str, ...]] = {
    "postgres": ("POSTGRES_", "PG"),
    "mysql": ("MYSQL_", "MARIADB_"),
    "mongodb": ("MONGO_",),
}
_LOGIN_VARIABLE = re.compile(r"(POSTGRES|MYSQL|MARIADB|MONGO)_\w*(USER|USERNAME|DB|DATABASE|PASSWORD)(_FILE)?")


def check_receiver(receiver: Deployment) -> None:
    """Raise ForbiddenError if the deployment may not get the data of another service."""
    if role_of(receiver) != "app":
        raise ForbiddenError(
            f"{receiver.name} cannot get the data of another service",
            why="a preview gets only the data that `environments.preview` allows, after its `prepare` job"
            if receiver.branch
            else "zlayer has made it as a copy",
            fix="restore into a deployment or an environment of the file",
        )


def match_shared(source: Service, spec: Service) -> Mapping[str | None, str | None]:
    """Pair the names in backups of the volumes and bind mounts that two services of one deployment both write."""
    written = list_written(spec)
    return {name: written[mount] for mount, name in list_written(source).items() if mount in written}


def fit_backup(backup: DataBackup, source: Service, spec: Service, *, is_same_deployment: bool = False) -> DataBackup:
    """Return the backup with the names that `spec` has for the volumes of `source`, and without those that it lacks.
    Raises InvalidError if a dump is of another kind of database."""
    prefixes = _PREFIXES.get(backup.method, ())
    if _has_variable(source, prefixes) and not _has_variable(spec, prefixes):
        raise InvalidError(
            f"backup {backup.id} is a dump by {backup.method}, and {spec.name} is no such server",
            why=f"it has no variable {prefixes[0]}…",
        )
    shared = match_shared(source, spec) if is_same_deployment else {}
    sources = [volume for volume in _list_data(source) if volume.name not in shared]
    mounts = [volume for volume in _list_data(spec) if volume.name not in shared.values()]
    names = {**_match_volumes(sources, mounts, pairs_single=not shared), **shared}

    def rename(parts: Sequence[DataPart]) -> tuple[DataPart, ...]:
        return tuple(msgspec.structs.replace(part, name=names[part.name]) for part in parts if part.name in names)

    if backup.method not in FILE_METHODS:
        return msgspec.structs.replace(backup, files=rename(backup.files))
    if not rename(backup.parts):
        raise InvalidError(
            f"{spec.name} has no volume for the files of backup {backup.id}",
            fix=f"mount one at {' or '.join(volume.target for volume in _list_data(source))}",
        )
    return msgspec.structs.replace(backup, parts=rename(backup.parts))


def _has_variable(spec: Service, prefixes: tuple[str, ...]) -> bool:
    return any(name.startswith(prefixes) for name in spec.env)


def _list_data(spec: Service) -> Sequence[Volume]:
    return [volume for volume in with_named_folders(spec).volumes if volume.name and not volume.read_only]


def _match_volumes(
    sources: Sequence[Volume], mounts: Sequence[Volume], *, pairs_single: bool
) -> Mapping[str | None, str | None]:
    """Pair volumes by their path in the container, else by name. `pairs_single`: two single ones always."""
    if pairs_single and len(sources) == len(mounts) == 1:
        return {sources[0].name: mounts[0].name}
    names = {old.name: new.name for old in sources for new in mounts if old.target == new.target}
    free = {new.name for new in mounts} - {*names.values()}
    return {old.name: old.name for old in sources if old.name in free} | names


def find_source_login(backup: DataBackup, source: Service) -> SourceLogin:
    """Return the user and the database of the application that had the dumped data, as the official images read them.
    What comes from a secret is not known; a single database of PostgreSQL with tables is then the application's."""

    def read(*names: str, default: str = "") -> str:
        name = next((name for name in names if name in source.env or f"{name}_FILE" in source.env), "")
        kind, text = env_source(source.env.get(name, ""))
        return (text if kind == "text" and f"env.{name}" not in source.filled else "") if name else default

    if backup.method != "postgres":
        return SourceLogin(user=read("MARIADB_USER", "MYSQL_USER"), database=read("MARIADB_DATABASE", "MYSQL_DATABASE"))
    user = read("POSTGRES_USER", default="postgres")
    database = read("POSTGRES_DB", default=user)
    dumped = [part for part in backup.parts if part.file != GLOBALS]
    if database not in {part.name for part in dumped}:
        used = [part.name for part in dumped if part.tables]
        database = used[0] if len(used) == 1 else ""
    return SourceLogin(user=user, database=database)


def has_same_login(source: Service, spec: Service) -> bool:
    """Return whether both services set the same users, databases and passwords."""
    logins = [{name: one.env[name] for name in one.env if _LOGIN_VARIABLE.fullmatch(name)} for one in (source, spec)]
    return logins[0] == logins[1]
