"""Backups of services' data: targets, backups, and what a node needs to make and restore one.

restic writes the backups. Each deployment has its own restic repository at a target, so a node gets the password only
for what it runs.
"""

import re
from collections.abc import Mapping
from types import MappingProxyType
from typing import Literal

import msgspec

from zlayer.errors import InvalidError
from zlayer.model.deployment import BackupMethod, Deployment, Service
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.security.sealed import Sealed
from zlayer.model.storage.generations import Stamp
from zlayer.model.storage.lineage_core import Branch, Lineage
from zlayer.model.storage.row_security_core import RowSecurity
from zlayer.model.storage.volumes import VolumeKey

CLUSTER_REPOSITORY = "@cluster"  # no deployment can have this name
STATE = "state"  # the cluster's state has a plan with the key (CLUSTER_REPOSITORY, STATE)
Moment = float | Literal["newest"]  # of a continuous backup: Unix seconds, or its last commit
Outcome = Literal["restored", "kept", "unsaved"]
FILE_METHODS = ("files", "redis")  # their backups have the files of volumes
DATABASE_FACTOR = 1.5  # a database with its indexes and log is larger than its dump
UNPROVEN_S = 14 * 86400.0  # without a successful proof for so long, there is a problem
PROOF_LABEL = "zlayer.proof"  # of the services of deployments that test a backup
GLOBALS = "globals.sql"  # the part of a dump of PostgreSQL that has the roles; each other part is a database
SEED_LABEL = "zlayer.seed"  # of the services of deployments that prepare the data of previews
TEMPORARY_LABEL = "zlayer.temporary"  # of the servers that load a dump for a restore, or take part in an upgrade
NOT_TESTED = "the test could not run"  # how a proof ends whose failure reveals nothing about the backup
NO_TARGET = "there is no target for backups of data yet"
NO_REPOSITORY = "Is there a repository at the following location?"  # a message of restic
# How a proof ends whose restore has worked
QUERY_FAILED, QUERY_NOT_TRUE = "the query failed", "the query is not true"
WITHOUT_DATA = "restored without the data of its volumes"  # why a service is stopped after a restore of the state
PRESENT_FILES = "the files that its volumes had already"  # `DataRestored.found` of a recovery that changed nothing
UNSAVED_VOLUMES = "its volumes as they were"  # the same, if no backup has these volumes
NOT_RUNNING_YET = "but does not run yet"  # ends the error of a restore that is complete otherwise
NOT_RUNNING = "not-running"  # the `outcome` of that error

# scheme of an address → the variables that restic reads, and how to ask for them
CREDENTIALS: Mapping[str, tuple[tuple[str, str], ...]] = MappingProxyType(
    {
        "s3": (("AWS_ACCESS_KEY_ID", "Access key"), ("AWS_SECRET_ACCESS_KEY", "Secret key")),
        "b2": (("B2_ACCOUNT_ID", "Key ID"), ("B2_ACCOUNT_KEY", "Application key")),
        "azure": (("AZURE_ACCOUNT_NAME", "Account name"), ("AZURE_ACCOUNT_KEY", "Account key")),
        "rest": (("REST_USER", "User name"), ("REST_PASSWORD", "Password")),  # become a part of the address
        "sftp": (),
        "rclone": (),
        "": (),  # a folder
    }
)
_TARGET_NAME = re.compile(r"[a-z0-9][a-z0-9-]{0,39}")
_EXAMPLES = "write s3:https://HOST/BUCKET, sftp:USER@HOST:/FOLDER, rest:https://HOST/ or /FOLDER"
_HAS_NO_FOLDER = re.compile(r"(b2|azure):[^:]+")  # a bucket without a folder in it


class TargetRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`data/targets/NAME`: a place for backups of services' data."""

    address: str  # as restic writes it; contains no password
    credentials: Sealed | None = None  # JSON: variables by name
    added_at: float  # Unix seconds
    changed_at: float = 0.0
    has_all: bool = False  # also gets the data of services whose deployment file does not mention backups
    has_images: bool | None = None  # gets uploaded images; None: no, but added by an earlier release and never asked
    problem: str = ""  # why it could not be read at the last check
    # by DEPLOYMENT/SERVICE: when a backup that a user asked for failed, and why, until a later one is good
    failed_backups: dict[str, tuple[float, str]] = {}
    listed_at: float = 0.0  # when the records of backups were last compared with its snapshots
    is_unlisted: bool = False  # it was changed or the state was restored since, so it may lack those backups
    state_due_at: float = 0.0  # when a listing last showed that a recovery would miss this cluster's branch
    rivals: tuple[Branch, ...] = ()  # the other branches there
    keys: str = ""  # `DataTargets.describe_keys` when all its repositories last got their passwords


class RepositoryRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`data/repositories/TARGET/D`: restic's repository exists, or a server is creating it.

    Two processes that create one repository at the same time damage it.
    """

    made_at: float = 0.0  # Unix seconds; 0: not yet
    busy_until: float = 0.0


class StateDelay(msgspec.Struct, frozen=True, kw_only=True):
    """`data/state-delays/TARGET`: the cluster's state has changed, and its upload to the target has not ended yet."""

    since: float  # Unix seconds: the start of the first attempt
    problem: str = ""  # why the last attempt failed


class TargetRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Add a target, or change its address and credentials."""

    address: str  # empty: keep the address and credentials of the existing target
    credentials: dict[str, str] = {}
    has_all: bool | None = None  # None: as before, at first False
    has_images: bool | None = None  # None: as before, at first True

    def __repr__(self) -> str:
        return f"TargetRequest({self.address!r})"


class BackupTarget(msgspec.Struct, frozen=True, kw_only=True):
    """A target without its credentials."""

    name: str
    address: str
    added_at: float = 0.0
    took_s: float = 0.0  # time for writing, reading and removing a test file; 0: not tested by this request
    has_all: bool = False  # also gets the data of services whose deployment file does not mention backups
    has_images: bool = False  # gets the uploaded images that services need
    only_backups: tuple[
        str, ...
    ] = ()  # DEPLOYMENT/SERVICE of those with a backup here and at no other target; in lists


class Repository(msgspec.Struct, frozen=True, kw_only=True):
    """Access to the restic repository of one deployment at one target."""

    address: str
    password: str
    former_passwords: tuple[str, ...] = ()  # of earlier recovery keys; replaced when the repository is next used
    kept_passwords: tuple[str, ...] = ()  # the same while another server may need them: `password` is only added
    ancestor_password: str = ""  # the kept password that a new repository gets, too
    credentials: dict[str, str] = {}
    tags: tuple[str, ...] = ()  # of each new snapshot; they include its stamp
    lineage: Lineage = Lineage()
    is_read_only: bool = False  # not even a lock is written

    def __repr__(self) -> str:
        return "Repository(…)"


class DataPart(msgspec.Struct, frozen=True, kw_only=True):
    """One file in a backup, such as the dump of one database. The repository has one snapshot for each file."""

    name: str  # of the database or volume
    file: str  # name of the file or folder in the snapshot
    snapshot: str = ""
    tables: int | None = None  # number of tables in the dumped database; None: not counted
    read_bytes: int = 0
    stored_bytes: int | None = None  # new data at the target after compression; None: restic did not report it
    replica: int | None = None  # number of the replica whose own volume this is; None: a dump or a shared volume
    is_settings: bool = False  # beside a dump: the volume has no files outside of the server's own folders

    @property
    def volume(self) -> tuple[str, ...]:
        """The end of the volume's key: its name, and the replica's number if each replica has its own."""
        return (self.name,) if self.replica is None else (self.name, str(self.replica))


class Proof(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a restore as a test."""

    at: float  # Unix seconds
    found: str = ""  # what the restored data consists of
    problem: str = ""  # why the backup could not be restored; empty: it could
    is_healthy: bool = False  # the service has started on the restored data, and was healthy
    definition: str = ""  # `DataBackup.definition` of the service with which the backup was tested

    @property
    def is_put_off(self) -> bool:
        """Whether the test could not run, which reveals nothing about the backup."""
        return self.problem.startswith(NOT_TESTED)


class DataBackup(msgspec.Struct, frozen=True, kw_only=True):
    """`data/backups/D/S/ID`: a complete backup of a service's data.

    The repository contains the same record as its last part, so a backup without this record is incomplete.
    """

    id: str  # sorts by time
    deployment: str
    service: str
    method: BackupMethod
    made_at: float  # Unix seconds: when the backup started
    took_s: float = 0.0
    target: str = ""
    image: str = ""
    note: str = ""  # why another method than expected was used
    parts: tuple[DataPart, ...] = ()
    proof: Proof | None = None  # None: not tested yet
    is_expired: bool = False  # being removed from the target, and no longer listed
    content: str = ""  # snapshot with the BackupContent; empty in the BackupContent itself
    files: tuple[DataPart, ...] = ()  # beside a dump: the volumes without the server's storage; none before 0.2.0
    definition: str = ""  # identifies the image, command, variables and secrets that the service had
    node: NodeId = NodeId("")  # which had the data; empty before 0.2.0
    keys: int = 0  # of Redis, without those that expire; 0: none, or not counted
    stamp: Stamp | None = None
    is_initial: bool = False  # made only because the service had got other data, before its schedule asked for one
    kept_until: float = 0.0  # Unix seconds: no `keep` removes it earlier
    filled_at: float = 0.0  # when its restore has last filled host folders, which leaves no RestoreRecord

    @property
    def at(self) -> float:
        """`made_at`, as other stored data names it."""
        return self.made_at

    def is_kept(self, now: float) -> bool:
        """Return whether the backup must stay. A day is added, since its update follows it, and may take hours."""
        return self.kept_until > 0 and now < self.kept_until + 86400.0

    @property
    def read_bytes(self) -> int:
        """Size of the data before deduplication and compression."""
        return sum(part.read_bytes for part in (*self.parts, *self.files))

    @property
    def loaded_bytes(self) -> int:
        """Estimated size of a database into which the dump was loaded."""
        return round(DATABASE_FACTOR * self.read_bytes)

    @property
    def stored_bytes(self) -> int | None:
        """New data at the target; None: unknown."""
        sizes = [part.stored_bytes for part in (*self.parts, *self.files)]
        return None if None in sizes else sum(filter(None, sizes))


class DataPlan(msgspec.Struct, frozen=True, kw_only=True):
    """`data/plans/D/S`: the state of a service's scheduled backups. Times are Unix seconds; 0: never."""

    line: str  # the schedule as a cron line in UTC
    since: float  # start of the schedule
    interval_s: float  # longest time between two scheduled backups
    started_at: float = 0.0  # start of the last attempt
    good_at: float = 0.0  # start of the last good backup
    failures: int = 0  # attempts since then
    failed_since: float = 0.0
    problem: str = ""  # why the last attempt failed
    proven_at: float = 0.0  # last restore as a test that succeeded
    tested_at: float = 0.0
    proof_problem: str = ""  # why the last test failed
    put_off: str = ""  # why the test after it could not run; it is tried again after the next backup
    tested_definition: str = ""  # `Proof.definition` of the last test
    is_healthy: bool = False  # `Proof.is_healthy` of the last test
    note: str = ""  # why the files of a database are backed up instead of a dump


class BackupContent(msgspec.Struct, frozen=True, kw_only=True):
    """The last part of each backup, as JSON: what a new cluster needs to restore the service."""

    backup: DataBackup
    spec: Service
    version: int = 1


class SaveRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Back up the data of one replica."""

    repository: Repository
    backup: DataBackup  # without parts
    spec: Service
    replica: int = 1
    held: tuple[AllocationId, ...] = ()  # replicas on the node that use the same volumes
    earlier: tuple[DataPart, ...] = ()  # files of other replicas' own volumes, which belong to the same backup
    has_more: bool = False  # files of other replicas follow, so the backup is not complete yet; a dump is complete


class RestoreRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Restore a backup into a replica that runs and has no data of its own."""

    repository: Repository
    backup: DataBackup
    is_proof: bool = False  # check the files of the new database, too
    query: str = ""  # must return true


class SourceLogin(msgspec.Struct, frozen=True, kw_only=True):
    """The application's login in the dump of another service. Empty: not known."""

    user: str = ""
    database: str = ""


class BackupRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Back up a service now."""

    target: str = ""  # empty: the first target in `backup.to`, else the default target


class ProofRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Restore a backup as a test."""

    backup: str = ""  # ID; empty: the newest one
    at: Literal["newest"] | None = None  # in place of a backup: the last moment of the continuous backup


class DataRestoreRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Restore a service's data."""

    backup: str = ""  # ID; empty: the newest one
    is_beside: bool = True  # False: replace the service's data
    replica: int = 0  # replace only the volumes of the replica with this number; 0: those of all
    overwrites_folders: bool = False  # also restore files into host folders that have some
    source: str = ""  # DEPLOYMENT/SERVICE whose backup replaces the data; empty: the service itself
    at: Moment | None = None  # in place of a backup
    # `PlannedVolume.backup` by `PlannedVolume.name`. The restore is refused if one of these would get other data
    planned: dict[str, str] = {}


class DataRestored(msgspec.Struct, frozen=True, kw_only=True):
    """A restored service."""

    backup: DataBackup
    deployment: str  # into which the data was restored
    service: str
    took_s: float
    found: str = ""  # what the restored data consists of
    volumes: tuple[str, ...] = ()  # DEPLOYMENT/NAME of restored volumes that no service uses
    used_volumes: tuple[str, ...] = ()  # DEPLOYMENT/NAME of those that a restored database uses
    stopped_s: float = 0.0  # how long the service was stopped for the exchange of its data
    unchanged_volumes: tuple[str, ...] = ()  # DEPLOYMENT/NAME of the service's volumes that the backup does not contain
    filled_folders: tuple[str, ...] = ()  # paths of the host folders that got files
    unchanged_folders: tuple[str, ...] = ()  # unfilled host folders; with --beside, the folders that did not fit
    spared: tuple[str, ...] = ()  # such as "volume shop/data": left alone, because a recovery had skipped only others
    former_files: tuple[str, ...] = ()  # paths of the subfolders that have the replaced files of host folders
    can_undo: bool = True  # False: no named volume was replaced
    later_releases: tuple[str, ...] = ()  # DEPLOYMENT/JOB of each `release` that has run since the backup
    later_jobs: tuple[str, ...] = ()  # the same of the jobs of deploys that write to a restored volume or folder
    committed_at: float = 0.0  # after a restore to a moment: the time of the last commit; 0: it preceded the base
    emptied_tables: tuple[str, ...] = ()  # after a restore to a moment: the unlogged tables
    earlier_data: str = ""  # a value for `--at`: the last data from before the restored data began on an empty volume
    earlier_commands: tuple[str, ...] = ()  # restore that data in this order, also from the backups of other services
    # Of a service that waited for its data and was only started: "kept": its volumes had files; "unsaved": no backup
    # has them. None: the server is older than 0.7.0
    outcome: Outcome | None = None


class DatabaseCommands(msgspec.Struct, frozen=True, kw_only=True):
    """Commands for a session in a database's replica. They log in by the container's variables."""

    engine: Literal["postgres", "mysql", "mongodb", "redis"]  # MariaDB counts as `mysql`
    shell: tuple[str, ...]  # starts the engine's client; further words are its arguments
    dump: tuple[str, ...]  # prints the application's data


class DatabaseLogin(msgspec.Struct, frozen=True, kw_only=True):
    """How the application logs in to its database. Empty: not needed."""

    user: str
    password: str
    database: str
    port: int  # in the container

    def __repr__(self) -> str:
        return f"DatabaseLogin({self.user!r})"


class DumpLoaded(msgspec.Struct, frozen=True, kw_only=True):
    """A database that has got the data of a user's dump."""

    found: str  # what that data consists of
    kept: tuple[str, ...] = ()  # other databases of the server, which were copied
    lasting_keys: int = 0  # of Redis, without those that expire
    stopped_s: float = 0.0  # how long the service was stopped for the exchange of its data
    releases: tuple[str, ...] = ()  # DEPLOYMENT/JOB of each `release` that may have to migrate the data
    row_security: RowSecurity | None = None  # of PostgreSQL, if the dump has policies


class TableRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Restore one table."""

    table: str  # [DATABASE/][SCHEMA.]TABLE
    backup: str = ""  # ID; empty: the newest one
    at: Moment | None = None  # in place of a backup


class TableRestored(msgspec.Struct, frozen=True, kw_only=True):
    """A table that was restored into the database `DATABASE_restored`."""

    backup: DataBackup
    database: str
    table: str
    rows: int
    sql_name: str = ""  # SCHEMA.TABLE, quoted as SQL needs it
    columns: str = ""  # the same for the list of its columns, except generated ones
    has_owner_role: bool = False  # the app's user is no superuser, so row security may hide rows from it


class ExchangedVolume(msgspec.Struct, frozen=True, kw_only=True):
    """A volume of a service, and the volume that has its other data: the former or the restored one."""

    volume: VolumeKey
    kept: VolumeKey
    node: NodeId
    restored_id: str = ""  # identifies the files of the backup on the node's disk; empty: restored by an older release


class KeptVersion(msgspec.Struct, frozen=True, kw_only=True):
    """Of an exchange that changed a database's version: which service can read the kept data, and which the given
    one."""

    major: str
    kept_revision: int  # the last revision with `spec`
    given_major: str
    revision: int  # the first revision with `given_spec`
    services: str = ""  # both definitions as JSON, which is no part of the API: its answers leave this empty
    engine: str = "PostgreSQL"

    @property
    def spec(self) -> Service:
        """The service that reads the kept data."""
        return msgspec.json.decode(self.services, type=list[Service])[0]

    @property
    def given_spec(self) -> Service:
        """The service that reads the given data."""
        return msgspec.json.decode(self.services, type=list[Service])[1]


class RestoreRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`data/restores/D/S/KEPT`: a restore replaced the service's data. The former data is kept for a while.

    The first four fields describe the first volume, as in `ExchangedVolume`.
    """

    volume: VolumeKey
    kept: VolumeKey
    node: NodeId
    restored_id: str = ""
    backup: str  # ID
    at: float  # Unix seconds
    is_switching: bool = False  # the data is being exchanged
    server: NodeId = NodeId("")  # which restores or exchanges the data
    is_former: bool = False  # whether the service has the former data again; while switching, whether it should get it
    others: tuple[ExchangedVolume, ...] = ()  # further volumes, which always have data of the same time
    is_loading: bool = False  # the backup is still being restored into the kept volumes
    is_mixed: bool = False  # some volumes may have the former data, and some that of the backup: no replica may start
    version: KeptVersion | None = None  # None: the same image reads both
    kept_s: float = 0.0  # the leaders' running time since the last exchange
    has_served: bool = False  # the service has run on the data of the backup, which may thus have later changes
    is_starting: bool = False  # the service has the data, but does not run with its present passwords yet
    is_claimed: bool = False  # False: by an earlier release, which may work on it without a claim
    keeps_stopped: bool = False  # the volumes are filled for another service; this one may still lack others

    @property
    def id(self) -> str:
        """Identifies the kept data among that of the service."""
        return self.kept[0].rpartition("-")[2]

    def command(self, service: str) -> str:
        """Return the command that brings the kept data back. `service`: DEPLOYMENT/SERVICE."""
        return f"zlayer restore {service} --undo --at {self.id}"

    @property
    def exchanges(self) -> tuple[ExchangedVolume, ...]:
        """All volumes of the restore."""
        first = ExchangedVolume(volume=self.volume, kept=self.kept, node=self.node, restored_id=self.restored_id)
        return (first, *self.others)


def is_proof(deployment: Deployment) -> bool:
    """Return whether a deployment only tests a backup."""
    return any(service.copy_of and PROOF_LABEL in service.labels for service in deployment.services.values())


def is_temporary(deployment: Deployment) -> bool:
    """Return whether zlayer runs a deployment only during a proof, a seed, a restore or an upgrade. See `role_of`."""
    copies = (service for service in deployment.services.values() if service.copy_of)
    return any(label in service.labels for service in copies for label in (PROOF_LABEL, SEED_LABEL, TEMPORARY_LABEL))


def restored_name(deployment: str) -> str:
    """Return the name of the deployment with restored data. Names have at most 63 characters."""
    return f"{deployment[:40]}-restored"


def check_target(name: str, request: TargetRequest) -> None:
    """Raise InvalidError for a name, address or credentials that cannot work."""
    if not _TARGET_NAME.fullmatch(name):
        raise InvalidError(
            f"{name!r} is not a name of a target", fix="use up to 40 lower-case letters, digits and hyphens"
        )
    needed = {variable for variable, _ in CREDENTIALS[scheme_of(request.address)]}
    if unknown := sorted(request.credentials.keys() - needed):
        raise InvalidError(f"a target at {request.address} has no {', '.join(unknown)}")


def scheme_of(address: str) -> str:
    """Return the scheme of a target's address; empty for a folder. Raises InvalidError."""
    scheme, colon, place = address.partition(":")
    if not address.isprintable() or " " in address:
        raise InvalidError("the address of a target contains a blank or a control character", fix=_EXAMPLES)
    if address.startswith("/") and address.strip("/"):
        return ""
    if not colon or not place or scheme not in CREDENTIALS:
        raise InvalidError(f"{address!r} is not the address of a target", fix=_EXAMPLES)
    if re.search(r"//[^/@]*:[^/@]*@", place):
        raise InvalidError("the address of a target contains a password", fix="leave it out: you are asked for it")
    if scheme == "s3" and not re.match(r"(https?://)?[^/]+/[^/]", place):
        raise InvalidError(
            f"{address!r} needs a host and a bucket",
            fix="write s3:https://HOST/BUCKET; with AWS, HOST is s3.REGION.amazonaws.com",
        )
    if scheme == "sftp" and place.removeprefix("//").startswith("-"):
        raise InvalidError(f"{address!r} names no host", fix="write sftp:USER@HOST:/FOLDER")  # ssh would see an option
    return scheme


def repository_address(target: str, name: str) -> str:
    """Return the address of one repository at a target."""
    separator = ":" if _HAS_NO_FOLDER.fullmatch(target) else "/"
    return f"{target.rstrip('/')}{separator}{name}"
