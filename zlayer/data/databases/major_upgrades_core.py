"""Decides whether a service's PostgreSQL data fits its image, and defines the two servers of an upgrade. Pure.

The official images, and those built on them, state their version in PG_MAJOR and their data folder in PGDATA. Up to 17
that is /var/lib/postgresql/data; from 18 on it is /var/lib/postgresql/MAJOR/docker, with the volume two levels above.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from pathlib import PurePosixPath

import msgspec

from zlayer.data.backups.copies_core import restored_deployment
from zlayer.errors import ConflictError
from zlayer.model.deployment import CommandCheck, Deployment, Health, Service, Stop, Update, Volume
from zlayer.model.image import ImageConfig
from zlayer.model.plan import Loss
from zlayer.model.storage.database_logins import POSTGRES_LOGIN
from zlayer.model.storage.major_upgrades import DataFolder
from zlayer.model.storage.volumes import VolumeUse
from zlayer.model.storage.written_data import find_database

POSTGRES = "PostgreSQL"
MIB = 1 << 20
SPARE_BYTES = 64 * MIB  # disk space for the system catalogs of the new PostgreSQL
MAX_LOG_BYTES = 200 * MIB  # the new server's write-ahead log: its max_wal_size is a soft limit
FULL = 0.75  # of a disk image: its file system needs a part, and the server writes its log in files of 16 MiB
START_S = 600.0  # time for a server to create its files, or to recover
READER = "-old"  # ends the name of the deployment whose server is dumped

# The variables that decide where and how the new data is made: a later revision could not make up for them
_DATA_VARIABLES = ("PGDATA", "POSTGRES_INITDB_WALDIR", "POSTGRES_INITDB_ARGS", "MARIADB_AUTO_UPGRADE")
_MAJOR = re.compile(r"\d{1,3}(\.\d)?")
_STARTS_SERVER = re.compile(r"docker-entrypoint\.sh|(^|[;&\n]|\bexec)\s*postgres\b")
# Only commands in its container reach a temporary server, even if it gets the address that the service had
_TEMPORARY = ("listen_addresses=127.0.0.1", "archive_mode=off", "autovacuum=off", "synchronous_standby_names=")
_READING = ("default_transaction_read_only=on",)  # for background workers, such as that of pg_cron
# The node flushes the file system before the service gets the files
_LOADING = ("fsync=off", "full_page_writes=off", "synchronous_commit=off", "max_wal_size=96MB", "min_wal_size=80MB")
_IS_READY = ("sh", "-c", f"{POSTGRES_LOGIN}exec pg_isready -q -h 127.0.0.1")
SHOW_LIBRARIES = (
    *("sh", "-c"),
    f"{POSTGRES_LOGIN}exec psql --no-psqlrc -qAtwd postgres -c 'show shared_preload_libraries'",
)


class Server(msgspec.Struct, frozen=True, kw_only=True):
    """A service that runs a database server."""

    spec: Service
    major: str
    folder: str  # PGDATA
    args: tuple[str, ...] | None  # the arguments after `postgres`; None: a script starts the server

    @property
    def mount(self) -> Volume | None:
        """The innermost mount that contains the data folder."""
        return _find_mount(self.spec, self.folder)

    @property
    def path(self) -> tuple[str, ...]:
        """The data folder's path in `mount`."""
        return PurePosixPath(self.folder).relative_to(self.mount.target).parts if self.mount is not None else ()

    def uses(self, folder: DataFolder) -> bool:
        """Return whether this is the server's data folder."""
        return self.mount is not None and (self.mount.name, self.path) == (folder.volume[1], folder.path)


class VersionChange(msgspec.Struct, frozen=True, kw_only=True):
    """A service whose image has another major version than its data."""

    deployment: str
    product: str = POSTGRES  # any other converts its files itself
    data: DataFolder
    before: Server | None  # as it is deployed; None: it is not, or that cannot read the data either
    after: Server
    used_bytes: int = 0
    free_bytes: int = 0  # only for PostgreSQL

    @property
    def name(self) -> str:
        """DEPLOYMENT/SERVICE."""
        return f"{self.deployment}/{self.after.spec.name}"

    @property
    def needs_dump(self) -> bool:
        """Whether the data is dumped and restored. Otherwise the new server converts a copy of the files."""
        return self.product == POSTGRES

    @property
    def is_downgrade(self) -> bool:
        """Whether the image is older than the data."""
        return compare_versions(self.after.major, self.data.major) < 0


def compare_versions(one: str, other: str) -> int:
    """Return the sign of the difference of two versions, by common parts: 10.11 is after 10.6, and 7 equals 7.2."""
    pairs = zip(one.split("."), other.split("."), strict=False)
    return next((1 if int(a) > int(b) else -1 for a, b in pairs if int(a) != int(b)), 0)


def may_change_version(after: Service, before: Service | None) -> bool:
    """Return whether the service could get another version, or other data."""
    if after.rtype != "service" or before is None:
        return after.rtype == "service"
    has_new_image = after.image.name != before.image.name or after.image.digest not in ("", before.image.digest)
    return has_new_image or after.volumes != before.volumes or after.env.get("PGDATA") != before.env.get("PGDATA")


def read_major(env: Mapping[str, str]) -> str:
    """Return PostgreSQL's major version by an image's variables; empty: not known. timescale/timescaledb-ha, which sets
    PGROOT, has the version only at the start of its PATH."""
    in_path = re.match(r"/usr/lib/postgresql/(\d+)/bin:", env.get("PATH", "")) if "PGROOT" in env else None
    return env.get("PG_MAJOR") or (in_path[1] if in_path else "")


def find_server(spec: Service, image: ImageConfig) -> Server | None:
    """Return the server that the service runs; None: it only uses the image's tools, or the image is not one of
    PostgreSQL, or upgrades the data itself (pgautoupgrade, which sets PGTARGET)."""
    major, folder = read_major(image.env), spec.env.get("PGDATA") or image.env.get("PGDATA", "")
    if not _MAJOR.fullmatch(major) or not folder.startswith("/") or "PGTARGET" in image.env:
        return None
    command, args = spec.command, None
    entrypoint = image.entrypoint if command.entrypoint is None else command.entrypoint
    words = command.args if command.args is not None else image.cmd if command.entrypoint is None else ()
    if words[:1] == ("postgres",):
        args = words[1:]
    elif words and words[0].startswith("-") and "".join(entrypoint[-1:]).endswith(("entrypoint.sh", "postgres")):
        args = words
    elif not _STARTS_SERVER.search("\n".join((*(command.entrypoint or ()), *words))):
        return None
    return Server(spec=spec, major=major, folder=folder, args=args)


def find_change(
    deployment: str, before: Server | None, after: Server, folders: Sequence[DataFolder]
) -> VersionChange | None:
    """Return what keeps `after` from reading the data; None: nothing. `folders`: those in the volumes of `after`."""
    own = [folder for folder in folders if after.uses(folder)]
    if own and all(folder.major == after.major for folder in own):
        return None
    used = [folder for folder in folders if before is not None and before.uses(folder)]
    candidates = own or used or sorted(folders, key=lambda folder: float(folder.major))[-1:]
    data = next((folder for folder in candidates if folder.major != after.major), None)
    if data is None or (after.mount is not None and after.mount.name != data.volume[1]):  # or it gets a new volume
        return None
    can_read = before is not None and before.uses(data) and before.major == data.major
    return VersionChange(deployment=deployment, data=data, before=before if can_read else None, after=after)


def check_upgrade(change: VersionChange, *, has_former: bool = False) -> None:
    """Raise ConflictError if the data cannot be upgraded. `has_former`: data of the image's version is still kept."""
    name, after, had, volume = change.name, change.after, change.data.major, change.data.volume[1]
    what = f"{name} cannot be upgraded from {change.product} {had} to {after.major}"
    if change.is_downgrade:
        raise ConflictError(
            f"{name} has data of {change.product} {had}, which {change.product} {after.major} cannot read",
            why="there is no downgrade",
            fix=f"go back to the image and the data from before the upgrade: zlayer restore {name} --undo"
            if has_former
            else f"keep an image of version {had}; or give the volume {volume} another name, and load a dump into it",
        )
    if after.mount is None:
        folder = PurePosixPath(after.folder)
        target = folder.parents[1] if folder.parts[-2:] == (after.major, "docker") else folder
        raise ConflictError(
            what,
            why=f"the new image keeps its data in {folder}, which is not in the volume {volume}",
            fix=f"write `target: {target}` for this volume, and deploy again",
        )
    if change.before is None:
        raise ConflictError(
            what,
            why=f"the service is not deployed with an image of version {had}, which has to "
            + ("dump the data" if change.product == POSTGRES else "take over if the upgrade fails"),
            fix=f"deploy it with version {had} first, and then with {after.major}",
        )
    if after.mount.per_replica:
        raise ConflictError(
            what, why="each replica has its own volume", fix="give the volume another name, and load a dump into it"
        )
    for server in (change.before, after):
        log = server.spec.env.get("POSTGRES_INITDB_WALDIR", "")
        mount = _find_mount(server.spec, log) if log else server.mount
        if mount is None or mount.name is None:
            raise ConflictError(
                what, why=f"its write-ahead log {log} is in no named volume", fix="move the log into a named volume"
            )
    needed = change.used_bytes + min(change.used_bytes, MAX_LOG_BYTES) + SPARE_BYTES
    if change.product == POSTGRES and change.free_bytes < needed:
        raise ConflictError(
            what,
            why=f"the disk has {change.free_bytes // MIB} MiB, and the new data needs about {needed // MIB} MiB",
            fix="free space on the volume's node",
        )


def narrow_change(change: VersionChange) -> VersionChange:
    """Return the change with only what the upgrade needs of the new definition: the image, the place of the data, and
    the time for the start. The login and all else stay, because a roll-back ends on the upgrade's revision, where the
    clients are still the former ones. A server that they reach as before gets its whole new definition: the new
    version may refuse a former option."""
    assert change.before is not None  # noqa: S101 - `check_upgrade` has passed
    before, after = change.before.spec, change.after.spec
    if _find_access(before) == _find_access(after):
        return change
    places = {f"env.{name}" for name in _DATA_VARIABLES}
    env = {name: value for name, value in before.env.items() if name not in _DATA_VARIABLES}
    filled = {*before.filled} - places | {*after.filled} & places
    deadline_s = max(before.update.healthy_deadline_s, after.update.healthy_deadline_s)
    spec = msgspec.structs.replace(
        before,
        image=after.image,
        env=env | {name: value for name, value in after.env.items() if name in _DATA_VARIABLES},
        filled=after.filled if filled == {*after.filled} else tuple(sorted(filled)),
        volumes=_move_data_mounts(before, change.after) if change.product == POSTGRES else before.volumes,
        update=msgspec.structs.replace(before.update, healthy_deadline_s=deadline_s),
    )
    args = change.after.args if after.command == before.command else change.before.args
    return msgspec.structs.replace(change, after=msgspec.structs.replace(change.after, spec=spec, args=args))


def define_return(name: str, kept: Service, present: Service) -> Service:
    """Return the service that runs on kept data while its clients stay as they are: with the image of that data, and
    with the present name and login. Raises ConflictError if the data lacks the present user or database."""
    if (kept.name, _find_access(kept)) == (present.name, _find_access(present)):
        return kept
    old, new = find_database(kept), find_database(present)
    if (
        old is not None
        and new is not None
        and (old.login.user, old.login.database) != (new.login.user, new.login.database)
    ):
        raise ConflictError(
            f"the clients of {name} could not log in to its former data",
            why="they have another user or database by now",
            fix=f"go back with them: zlayer rollout history {name.partition('/')[0]}, and `rollout undo --to`",
        )
    places = {f"env.{variable}" for variable in _DATA_VARIABLES}
    env = {variable: value for variable, value in present.env.items() if variable not in _DATA_VARIABLES}
    return msgspec.structs.replace(
        present,
        image=kept.image,
        command=present.command if new is not None and new.engine == "redis" else kept.command,
        env=env | {variable: value for variable, value in kept.env.items() if variable in _DATA_VARIABLES},
        filled=tuple(sorted({*present.filled} - places | {*kept.filled} & places)),
        volumes=kept.volumes,
    )


def _find_access(spec: Service) -> tuple[object, ...]:
    """Return the parts of a definition that the clients of its database depend on."""
    database = find_database(spec)
    is_in_command = database is not None and database.engine == "redis"  # as with --requirepass
    login = (database.login, database.passwords) if database is not None else None
    return login, set(spec.secret_places), spec.endpoints, spec.command if is_in_command else None


def _move_data_mounts(before: Service, after: Server) -> tuple[Volume, ...]:
    """Return the mounts of `before` with those that `after` has for its data folder and its write-ahead log."""
    volumes = list(before.volumes)
    for folder in (after.folder, after.spec.env.get("POSTGRES_INITDB_WALDIR", "")):
        new = _find_mount(after.spec, folder)
        if new is None:
            continue
        own = [old for old in volumes if old.name == new.name]
        moved = next((old for old in own if old.target == new.target), own[0] if own else None)
        hiding = [old for old in volumes if PurePosixPath(folder).is_relative_to(old.target)]
        hiding = [old for old in hiding if old is not moved and len(old.target) >= len(new.target)]
        volumes = [new if old is moved else old for old in volumes if old not in hiding] + ([] if own else [new])
    return tuple(volumes)


def advise_earlier_deploy(change: VersionChange) -> str:
    """Return advice for a failed upgrade if the file changes settings that the new version has not got; else ""."""
    used, asked = narrow_change(change).after.spec, change.after.spec
    fields = ("command", "env", "files", "health", "resources", "user", "volumes")
    later = ", ".join(f"`{field}`" for field in fields if getattr(used, field) != getattr(asked, field))
    advice = f"if version {change.after.major} needs the change of {later}, deploy that with {change.data.major} first"
    return advice if later else ""


def find_full_disk(use: VolumeUse, free_bytes: int) -> ConflictError | None:
    """Return the error for a new volume without space. A server that cannot write its log stops, and its client learns
    no reason."""
    if use.size_bytes is not None and (use.used_bytes or 0) > FULL * use.size_bytes:
        return ConflictError(
            f"the new data does not fit into the volume's {use.size_bytes // MIB} MiB", fix="give it a larger `size`"
        )
    if free_bytes < SPARE_BYTES:
        return ConflictError("the disk is full", where=use.folder, fix="free space on the volume's node")
    return None


def describe_upgrade(change: VersionChange) -> str:
    """Return what the user is asked to confirm."""
    size = change.used_bytes / MIB
    minutes = max(1, round(size / 1024))
    how = "needs a dump and a restore" if change.product == POSTGRES else "converts its files, of which a copy is kept"
    return (
        f"{change.name}: {change.product} {change.data.major} → {change.after.major} {how}. Its "
        f"{f'{size / 1024:.1f}Gi' if size >= 1000 else f'{size:.0f}Mi'} are unavailable for "
        f"{'less than' if size < 500 else 'about'} {minutes} minute{'s' if minutes > 1 else ''}"
    )


def find_undo_losses(change: VersionChange, *, is_rolled_back: bool = False) -> list[Loss]:
    """Return what the user confirms to go back to the data from before an upgrade. The command line confirms
    `upgrades_data` for scripts, as release 0.2.0 did for PostgreSQL. Any other product needs `accepts_losses`.
    So does an undo after a roll-back: a script that undoes each failed deploy expects no other data."""
    volume, version = change.data.volume[1], f"{change.product} {change.after.major}"
    what = f"{change.name} goes back to {version}, and to its data from before the upgrade"
    losses = [Loss(kind="volume", name=volume, what=what, confirmed_by="upgrades_data")]
    if change.product != POSTGRES or is_rolled_back:
        what = f"{change.name} keeps the newer data only as a former copy"
        losses.append(Loss(kind="volume", name=volume, what=what, confirmed_by="accepts_losses"))
    return losses


def refuse_unnamed(deployment: str, had: str, before: Server, after: Server) -> ConflictError:
    """Return the error for data that is in a folder of the node, or in a volume that only the image declares."""
    name = f"{deployment}/{after.spec.name}"
    return ConflictError(
        f"{name} has data of PostgreSQL {had}, which PostgreSQL {after.major} cannot read",
        why=f"{before.folder} is in no named volume, so zlayer cannot upgrade it",
        fix=f"zlayer exec {name} -- pg_dumpall -U USER >all.sql; deploy with a named volume; load all.sql with psql",
    )


def define_reader(change: VersionChange, copy: str, password: str, usable: Collection[str]) -> Deployment:
    """Return the deployment that runs the old image on the service's own data, where no client can reach it."""
    assert change.before is not None  # noqa: S101 - `check_upgrade` has passed
    spec = change.before.spec
    log = _find_mount(spec, spec.env.get("POSTGRES_INITDB_WALDIR", ""))
    borrowed = {change.data.volume[1], *((log.name,) if log is not None and log.name else ())}
    return _define(change, change.before, f"{copy}{READER}", password, usable, after=_READING, borrowed=borrowed)


def define_loader(
    change: VersionChange, copy: str, password: str, usable: Collection[str], libraries: str
) -> Deployment:
    """Return the deployment that runs the new image on new volumes. `libraries`: the old server's
    shared_preload_libraries, which some extensions need."""
    preload = (f"shared_preload_libraries={libraries}",) if libraries else ()
    return _define(change, change.after, copy, password, usable, before=preload, after=_LOADING)


def _define(
    change: VersionChange,
    server: Server,
    name: str,
    password: str,
    usable: Collection[str],
    *,
    before: Sequence[str] = (),
    after: Sequence[str] = (),
    borrowed: Collection[str] = (),
) -> Deployment:
    """`before` and `after`: settings that the service's arguments override, and that override them."""
    spec = server.spec
    args = ("postgres", *_options(before), *(server.args or ()), *_options((*_TEMPORARY, *after)))
    entrypoint = None if server.args is None or spec.command.entrypoint == ("postgres",) else spec.command.entrypoint
    has_password = any(variable.startswith("POSTGRES_PASSWORD") for variable in spec.env)
    (copy,) = restored_deployment(
        name, spec, password, source=change.deployment, usable=usable, is_temporary=True
    ).services.values()
    read_only = {volume.name for volume in spec.volumes if volume.name and volume.read_only and not volume.per_replica}
    service = msgspec.structs.replace(
        copy,
        command=msgspec.structs.replace(spec.command, entrypoint=entrypoint, args=args),
        # The variable is needed only for the first start, so users remove it. The service's pg_hba.conf is kept.
        env=copy.env if has_password else {"POSTGRES_HOST_AUTH_METHOD": "trust", **copy.env},
        health=Health(check=CommandCheck(argv=_IS_READY), start_grace_s=START_S),
        update=Update(auto_rollback=False, min_healthy_time_s=0.0, healthy_deadline_s=START_S),
        stop=Stop(signal="SIGINT", grace_s=START_S / 2, drain_s=0.0),
        borrowed=tuple(sorted({*borrowed, *read_only})),
    )
    return Deployment(name=name, services={spec.name: service})


def _options(settings: Sequence[str]) -> tuple[str, ...]:
    return tuple(word for setting in settings for word in ("-c", setting))


def _find_mount(spec: Service, folder: str) -> Volume | None:
    mounts = [volume for volume in spec.volumes if PurePosixPath(folder).is_relative_to(volume.target)]
    return max(mounts, key=lambda volume: len(volume.target), default=None)
