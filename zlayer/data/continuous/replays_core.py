"""Defines the containers in which changes are replayed, and describes a moment as a backup. Pure."""

from collections.abc import Container, Iterable, Iterator, Sequence
from pathlib import PurePosixPath

import msgspec

from zlayer.data.backups.data_core import PROOF_EVERY_S
from zlayer.data.databases.major_upgrades_core import Server
from zlayer.errors import ConflictError
from zlayer.model.deployment import Command, Deployment, Health, Service, Stop, Update
from zlayer.model.storage.continuous import ContinuousRecord, TargetChanges
from zlayer.model.storage.data import FILE_METHODS, DataBackup, DataPart
from zlayer.model.storage.histories_core import BaseContent, TableFile
from zlayer.model.storage.moments_core import Covering, format_utc
from zlayer.model.storage.written_data import find_database_mount

FAILED_PROOF_S = 86400.0  # until it is repeated
_TOOL_VARIABLES = ("PATH", "LD_LIBRARY_PATH")


def define_replayer(copy: Deployment, *, has_volumes: bool = True) -> Deployment:
    """Return the deployment of a restored copy with a container that only waits for commands. It has the copy's image,
    user and own volumes, and no secret."""
    (spec,) = copy.services.values()
    env = {name: value for name, value in spec.env.items() if name in _TOOL_VARIABLES and "$" not in value}
    service = msgspec.structs.replace(
        spec,
        command=Command(entrypoint=("sleep", "2147483647"), args=()),
        env=env,
        files=(),
        filled=(),
        volumes=tuple(one for one in spec.volumes if has_volumes and one.name and not one.read_only),
        read_only=False,
        health=Health(image_check=False),
        update=Update(auto_rollback=False, min_healthy_time_s=0.0),
        stop=Stop(signal="SIGKILL", grace_s=0.0, drain_s=0.0),
    )
    return Deployment(name=copy.name, services={spec.name: service})


def find_data_folder(name: str, content: BaseContent, spec: Service, server: Server | None) -> str | None:
    """Return the folder in which the present service `spec` reads the files of a base; None: it has a later major
    version, and needs a dump. `server`: what its image states; None: nothing. Raises ConflictError."""
    major, folder = content.server_version // 10000, content.data_folder
    beside = f"zlayer restore {name} --beside, with the same --at"
    if server is not None and float(server.major) != major:
        if float(server.major) > major:
            return None
        why = f"it had version {major} then, and has {server.major} now"
        raise ConflictError(f"{name} cannot read its data of that moment", why=why, fix=f"upgrade it, or type {beside}")
    if server is not None and spec.env.get("PGDATA") != content.spec.env.get("PGDATA"):
        folder = server.folder
    mounts = [volume for volume in spec.volumes if PurePosixPath(folder).is_relative_to(volume.target)]
    mount = max(mounts, key=lambda volume: len(volume.target), default=None)
    if mount is None or not mount.name or mount.read_only:
        why = f"its data folder {folder} is in no named volume now"
        raise ConflictError(f"the data of {name} cannot be replaced by that of a moment", why=why, fix=beside)
    return folder


def describe_moment(
    deployment: str, spec: Service, covering: Covering, newest_first: Sequence[DataBackup], targets: Container[str]
) -> DataBackup:
    """Return a moment as a dump without parts to load. Its other files are those of the last backup before it; that
    backup's target replaces the moment's. `targets`: those that exist."""
    at = covering.span.until if covering.at is None else covering.at
    mount = find_database_mount(spec)
    volume = mount.name or "" if mount is not None else ""
    last = next((backup for backup in newest_first if backup.made_at <= at), None)
    files: tuple[DataPart, ...] = ()
    if last is not None:
        files = tuple(part for part in last.parts if part.name != volume) if last.method in FILE_METHODS else last.files
        if last.target not in targets:  # the base has the settings, too
            files = tuple(part for part in files if not part.is_settings)
    return DataBackup(
        id=format_utc(at),
        deployment=deployment,
        service=spec.name,
        method="postgres",
        made_at=at,
        target=last.target if last is not None and files else covering.target,
        image=spec.image.name,
        parts=(DataPart(name=volume, file=""),),
        files=files,
        stamp=covering.span.stamp,
    )


def name_unlogged(tables: Iterable[TableFile]) -> tuple[str, ...]:
    """Return the tables that are empty after a replay."""
    return tuple(sorted(f"{table.database}/{table.name}" for table in tables if table.is_unlogged and table.name))


def find_due_proofs(record: ContinuousRecord, now: float) -> Iterator[TargetChanges]:
    """Yield the targets whose newest moment is to be restored as a test: at once for a new history, then weekly."""
    for known in (one for one in record.targets if one.is_active and one.spans and not one.waiting_since):
        proof = known.proof if known.tested_history == known.spans[-1].history else None
        if proof is None or abs(now - proof.at) >= (FAILED_PROOF_S if proof.problem else PROOF_EVERY_S):
            yield known
