"""Refuses to start a PostgreSQL whose first initialization has failed. Only reads the volume.

The entrypoint of the official image runs initdb, starts a temporary server, creates POSTGRES_DB, runs the scripts in
/docker-entrypoint-initdb.d and stops that server. Once PG_VERSION exists, it skips all of this. Each start of a server
rewrites postmaster.opts, so data that has ever been served is never refused, whatever databases it has. For the same
reason, the check cannot wait until the server runs.
"""

import contextlib
import os
import re
import shlex
from pathlib import PurePosixPath
from typing import Literal

from zlayer.base.volume_paths import open_entry, open_folder, open_path
from zlayer.errors import UninitializedError
from zlayer.model.allocation import Assignment
from zlayer.model.databases.recognition import find_mount
from zlayer.model.storage.written_data import find_database, find_host_data
from zlayer.node.images import look_up, read_text
from zlayer.node.runtime import ContainerSpec

Failure = Literal["before-server", "in-server"]

INITDB_S = 600.0  # a temporary server that starts later than this after initdb belongs to another program
_FIRST_USER_OID = 16384  # FirstNormalObjectId: initdb creates only files with lower numbers
_FIRST_SEGMENT = "000000010000000000000001"  # a base backup always switches to a later one
_RECOVERY_FILES = frozenset({"standby.signal", "recovery.signal", "recovery.conf", "backup_label", "backup_label.old"})
_NO_ADDRESS = "listen_addresses="
_TEMPORARY_OPTIONS = re.compile(rf'"-c" "{_NO_ADDRESS}" "-p" "\d+"\s*\Z')
_TEMPORARY_START = re.compile(r'^\s*docker_temp_server_start "\$@"$', re.MULTILINE)
_MOST_BYTES = 1 << 16


def check_initialization(spec: ContainerSpec, assignment: Assignment) -> None:
    """Raise UninitializedError if the container would skip the rest of a failed initialization. Blocks."""
    database, folder = find_database(assignment.service), dict(spec.env).get("PGDATA", "")
    if database is None or database.engine != "postgres" or assignment.allocation.run:
        return
    try:
        failure = _inspect(spec, PurePosixPath(folder))
        if failure is None or not _has_official_start(spec):
            return
    except (OSError, ValueError):  # PostgreSQL reports what is wrong with its folder
        return
    if failure == "before-server" and database.login.database == "postgres":
        return  # no database is missing, and the operator may have run initdb
    lack = "its database was not created" if failure == "before-server" else "its database or tables may be missing"
    raise UninitializedError(
        "the first initialization of PostgreSQL did not finish",
        why=f"{lack}, and the image does not repeat it",
        fix=_advise(assignment, folder, failure),
    )


def _find_failure(folder: int) -> Failure | None:
    """Return where the initialization of an open data folder has stopped; None: nothing shows that. Raises OSError."""
    names = set(_list(folder))
    if "PG_VERSION" not in names or names & _RECOVERY_FILES:
        return None
    version = os.lstat("PG_VERSION", dir_fd=folder)
    if not version.st_size:
        return None
    if "postmaster.opts" not in names:
        return "before-server" if _is_unused(folder) else None
    with open_entry("postmaster.opts", os.O_RDONLY, folder) as file:
        is_first = 0 <= os.fstat(file).st_mtime - version.st_mtime <= INITDB_S
        is_temporary = _TEMPORARY_OPTIONS.search(os.read(file, _MOST_BYTES).decode(errors="replace"))
    return "in-server" if is_first and is_temporary and "postmaster.pid" in names else None


def _inspect(spec: ContainerSpec, data: PurePosixPath) -> Failure | None:
    mounts = [mount for mount in spec.mounts if data.is_relative_to(mount.target)]
    mount = max(mounts, key=lambda mount: len(mount.target), default=None)
    if mount is None or mount.source is None:
        return None
    parts = (mount.subpath / data.relative_to(mount.target)).parts
    with open_folder(mount.source) as root, open_path(root, parts) as folder:
        return _find_failure(folder)


def _is_unused(folder: int) -> bool:
    """Return whether the folder has only what initdb writes. Backups lack postmaster.opts, too."""
    if set(_list(folder, "pg_wal")) - {_FIRST_SEGMENT, "archive_status", "summaries"}:
        return False
    databases = _list(folder, "base")
    files = (name for database in databases for name in _list(folder, "base", database))
    has_user_objects = any(name.isdigit() and int(name) >= _FIRST_USER_OID for name in (*databases, *files))
    return not has_user_objects and not _list(folder, "pg_tblspc")


def _list(folder: int, *path: str) -> list[str]:
    with contextlib.suppress(FileNotFoundError), open_path(folder, path) as inner:
        return os.listdir(inner)  # noqa: PTH208 - a descriptor
    return []


def _has_official_start(spec: ContainerSpec) -> bool:
    """Return whether the container runs the server by an entrypoint that starts a temporary one only to initialize.
    Others also start it on existing data, as pgautoupgrade does after an upgrade."""
    program, *arguments = spec.argv
    is_server = bool(arguments) and (arguments[0] == "postgres" or arguments[0].startswith("-"))
    if not is_server or any(argument.endswith(_NO_ADDRESS) for argument in arguments):
        return False
    folders = dict(spec.env).get("PATH", "").split(":")
    paths = [program] if "/" in program else [f"{folder}/{program}" for folder in folders]
    path = next((path for path in paths if look_up(spec.layers, path)[1] is not None), None)
    return path is not None and len(_TEMPORARY_START.findall(read_text(spec.layers, path, _MOST_BYTES))) == 1


def _advise(assignment: Assignment, folder: str, failure: Failure) -> str:
    allocation, volume = assignment.allocation, find_mount(assignment.service, folder)
    service = f"{allocation.deployment}/{allocation.service}"
    cause = f"correct the cause, which `zlayer logs {service}` shows"
    if volume is None:
        return f"{cause}, declare a named volume for {folder}, and deploy again to get the command that empties it"
    if volume.name is None:
        removal = f"empty {find_host_data(volume, folder, allocation.replica)} on its node"
    else:
        replica = f"/{allocation.replica}" if volume.per_replica else ""
        removal = f"`zlayer volume rm --force {allocation.deployment}/{volume.name}{replica}`"
    advice = f"{cause}. To start with an empty database: `zlayer stop {service}`, {removal}, and deploy again"
    if failure == "in-server":
        lock = shlex.quote(f"{folder}/postmaster.pid")
        advice += f". To use the data as it is: `zlayer run {service} -- rm {lock}`, and deploy again"
    return advice
