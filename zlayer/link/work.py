"""The messages by which a server has a node work in a replica or volume, such as running a command or copying files.

A new operation needs a message here, and a `case` in `work_runner` that calls the work. `nodes.Nodes` sends it. Nodes
of different releases work together, so the name of a message and its fields never change.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Callable
from typing import TYPE_CHECKING, Any, Generic, Self, TypeAlias, TypeVar, Union

import msgspec

from zlayer.model.allocation import AllocationStatus
from zlayer.model.api import LogUse
from zlayer.model.deployment import BackupMethod, ImageSpec, Volume
from zlayer.model.ids import AllocationId
from zlayer.model.image import ImageConfig
from zlayer.model.past_logs import LogRange, PastLine
from zlayer.model.storage.continuous import ChangeReport, ChangeTarget, Span
from zlayer.model.storage.data import (
    DataBackup,
    DataPart,
    DumpLoaded,
    Repository,
    RestoreRequest,
    SaveRequest,
    SourceLogin,
)
from zlayer.model.storage.data_files import DataFiles
from zlayer.model.storage.former_data import FormerStep, NodeSurvey
from zlayer.model.storage.histories_core import BaseContent, TableFile
from zlayer.model.storage.major_upgrades import DataFolders, Transferred
from zlayer.model.storage.moments_core import Covering, FileChange, ReplayRequest
from zlayer.model.storage.volume_moves import FolderSummary
from zlayer.model.storage.volumes import CopyStep, VolumeKey, VolumeUse
from zlayer.model.storage.written_data import Engine
from zlayer.model.why import Listening, PortSurvey
from zlayer.node.agent import Snapshot
from zlayer.node.history import HistoryQuery, NodeHistory
from zlayer.node.images import Credential
from zlayer.node.runtime import ExecResult, Usage
from zlayer.security.access import Principal

Answer = TypeVar("Answer")


class Call(msgspec.Struct, Generic[Answer], frozen=True, kw_only=True, tag=True):
    """A request to a node. Its `Answer` is sent as JSON, unless it is `bytes` or None."""


class ContainerRef(msgspec.Struct, frozen=True, kw_only=True):
    """Identifies a container and its allocation."""

    container: str
    allocation: AllocationId
    attempt: int = 1

    @classmethod
    def of(cls, replica: AllocationStatus) -> Self:
        """Return the reference to a replica's present container."""
        return cls(container=replica.container, allocation=replica.id, attempt=replica.attempt)


class OpenCommand(Call[bytes], frozen=True, kw_only=True):
    """Run a command with streams. Answered like `POST …/sessions`."""

    place: ContainerRef
    argv: tuple[str, ...]
    terminal: tuple[int, int] | None = None  # columns, rows
    has_input: bool = False
    env: dict[str, str] = {}
    user: str = ""
    cwd: str = ""


class OpenPort(Call[bytes], frozen=True, kw_only=True):
    """Connect to a TCP port inside the container. Answered like `POST …/sessions`."""

    place: ContainerRef
    port: int


class Attach(Call[bytes], frozen=True, kw_only=True):
    """Follow the container's output from now on. Answered like `POST …/sessions`."""

    place: ContainerRef


class RunCommand(Call[ExecResult], frozen=True, kw_only=True):
    """Run a command without streams."""

    place: ContainerRef
    argv: tuple[str, ...]
    timeout_s: float
    env: dict[str, str] = {}
    user: str = ""
    cwd: str = ""


class ReadFiles(Call[bytes], frozen=True, kw_only=True):
    """Read a file or folder. Answered by a tar archive."""

    place: ContainerRef
    path: str


class WriteFiles(Call[None], frozen=True, kw_only=True):
    """Unpack the archive that follows as input."""

    place: ContainerRef
    path: str


class WriteInput(Call[None], frozen=True, kw_only=True):
    """Write to the input of a session that `OpenCommand` or `OpenPort` opened."""

    session: str
    data: bytes
    is_last: bool


class Resize(Call[None], frozen=True, kw_only=True):
    """Resize a session's terminal."""

    session: str
    columns: int
    rows: int


class ReplicaUsage(msgspec.Struct, frozen=True, kw_only=True):
    """Resource usage of a replica. `usage` is None when the replica does not run."""

    usage: Usage | None
    log_bytes: int
    is_log_cut: bool
    listening: Listening | None = None  # only if requested

    def log(self, max_bytes: int) -> LogUse:
        """Return the log's size as the API shows it."""
        return LogUse(size_bytes=self.log_bytes, max_bytes=max_bytes, is_cut=self.is_log_cut)


class Measure(Call[ReplicaUsage], frozen=True, kw_only=True):
    """Measure what a replica uses."""

    place: ContainerRef
    pid: int = 0  # of its first process; if set, the answer lists the TCP ports that it listens on


class ReadLogRange(Call[tuple[PastLine, ...]], frozen=True, kw_only=True):
    """Read a service's log lines of a time range, also those of replicas that no longer exist."""

    wanted: LogRange


class SearchLogs(Call[tuple[PastLine, ...]], frozen=True, kw_only=True):
    """Like ReadLogRange, with `contains`, which nodes of earlier releases would ignore."""

    wanted: LogRange


class ReadHistory(Call[NodeHistory], frozen=True, kw_only=True):
    """Read the node's sums of requests, paths and resource use."""

    query: HistoryQuery


class CallApi(Call[bytes], frozen=True, kw_only=True):
    """Send a request to the node's own API. Answered by an ApiAnswer, followed by the body."""

    method: str
    path: str
    query: str = ""  # without the question mark
    body: bytes = b""
    caller: Principal | None = None  # who sent the request; None: a worker node relies on the server's check


class ApiAnswer(msgspec.Struct, frozen=True, kw_only=True):
    """Status and media type of a response."""

    status: int
    media_type: str


class MeasureVolumes(Call[tuple[VolumeUse, ...]], frozen=True, kw_only=True):
    """Measure the disk space of named volumes."""

    volumes: tuple[VolumeKey, ...]


class ListVolumeFiles(Call[tuple[str, ...]], frozen=True, kw_only=True):
    """List the printable names of the first regular files at the top of a named volume."""

    volume: VolumeKey


class FindEmptyStart(Call[str], frozen=True, kw_only=True):
    """Answered by a random ID for the last time that the volume was empty on this node, if there was one. Once that is
    `known` and the volume has files, the next time gets another ID."""

    volume: VolumeKey
    known: str = ""


class ReadVolume(Call[bytes], frozen=True, kw_only=True):
    """Read a volume as a compressed archive. The allocations in `still` are paused meanwhile."""

    volume: VolumeKey
    still: tuple[AllocationId, ...] = ()


class WriteVolume(Call[None], frozen=True, kw_only=True):
    """Replace a volume's content by the archive that follows as input."""

    volume: VolumeKey
    is_replaced: bool = False
    size_bytes: int | None = None


class CopyVolume(Call[None], frozen=True, kw_only=True):
    """Copy a volume that nothing uses to a new volume of the same node."""

    source: VolumeKey
    volume: VolumeKey
    size_bytes: int | None = None


class RemoveVolume(Call[None], frozen=True, kw_only=True):
    """Delete a volume's data."""

    volume: VolumeKey


class EndWaiting(Call[None], frozen=True, kw_only=True):
    """Remove the setting by which PostgreSQL's commits wait for a standby, if it is that of this period."""

    volume: VolumeKey
    period: str


class PrepareCopy(Call[None], frozen=True, kw_only=True):
    """Create the copy of a volume that moves to this node, if the disk has the space. `size_bytes`: its limit."""

    volume: VolumeKey
    needed_bytes: int = 0
    size_bytes: int | None = None


class ListCopy(Call[bytes], frozen=True, kw_only=True):
    """List the files of a volume's copy, for ReadChanges with digests of large files (`has_blocks`)."""

    volume: VolumeKey
    has_blocks: bool = False


class ReadChanges(Call[bytes], frozen=True, kw_only=True):
    """Read what differs between a volume and its copy on another node. The input is the answer to ListCopy.

    Answered by a PassStart, then the input for WriteChanges.
    """

    volume: VolumeKey
    since: float = 0.0
    is_last: bool = False


class WriteChanges(Call[None], frozen=True, kw_only=True):
    """Apply the changes that follow as input to a volume's copy. `has_blocks`: ReadChanges has made them."""

    volume: VolumeKey
    has_blocks: bool = False


class SummarizeVolume(Call[FolderSummary], frozen=True, kw_only=True):
    """Summarize a volume that nothing uses, or its copy."""

    volume: VolumeKey
    is_copy: bool = False


class FinishCopy(Call[None], frozen=True, kw_only=True):
    """Do one of the last steps of a volume's move."""

    volume: VolumeKey
    step: CopyStep
    standby: VolumeKey | None = None  # for `take over`: the volume that becomes this one


class ShiftFormer(Call[bool], frozen=True, kw_only=True):
    """Do a step with a former copy of a volume. Answered by whether that has data."""

    volume: VolumeKey
    former: str  # ID
    step: FormerStep
    standby: VolumeKey | None = None  # for `keep volume`: the volume of a PostgreSQL standby, in place of `volume`


class SurveyVolumes(Call[NodeSurvey], frozen=True, kw_only=True):
    """Find what a restored state may not know of `volumes`. `own`: those that the state has on this node; the others
    may start there without data from now on."""

    volumes: tuple[VolumeKey, ...]
    own: tuple[VolumeKey, ...]


class HoldReplicas(Call[bytes], frozen=True, kw_only=True):
    """Pause replicas until the caller closes the call, at most for `most_s`. A first chunk reports the pause."""

    replicas: tuple[AllocationId, ...]
    most_s: float


class PullImage(Call[ImageConfig | None], frozen=True, kw_only=True):
    """Pull an image that a replica will need on this node. Older nodes answer None."""

    image: ImageSpec
    credential: Credential | None = None  # of its `pull_secret`


class RemoveImages(Call[None], frozen=True, kw_only=True):
    """Remove the images that were built for a deployment, and the layers that nothing else needs."""

    deployment: str


class BuildImage(Call[bytes], frozen=True, kw_only=True):
    """Build an image. Input and answer are frames; see zlayer.node.builds."""


class SaveData(Call[DataBackup], frozen=True, kw_only=True):
    """Back up the data of a replica."""

    place: ContainerRef
    request: SaveRequest


class RestoreData(Call[str], frozen=True, kw_only=True):
    """Load a backup into a replica. Answered by a text about the restored data."""

    place: ContainerRef
    request: RestoreRequest


class RestoreOtherData(Call[str], frozen=True, kw_only=True):
    """Like RestoreData, for the dump of another service: the server keeps the login of its own variables."""

    place: ContainerRef
    request: RestoreRequest
    source: SourceLogin


class LoadDump(Call[DumpLoaded], frozen=True, kw_only=True):
    """Load a user's dump (the input) into a new server, with the accounts and other databases of the present one."""

    present: ContainerRef
    new: ContainerRef
    engine: Engine
    command: tuple[str, ...] = ()  # the service's command line, which may contain the password
    hold_s: float = 0.0  # after the answer, the other databases take no writes until the call is closed, or so long


class RestoreTable(Call[int], frozen=True, kw_only=True):
    """Load one table of a backup into a separate database of the replica. Answered by its number of rows."""

    place: ContainerRef
    repository: Repository
    part: DataPart
    table: str


class ReadBackupFile(Call[bytes], frozen=True, kw_only=True):
    """Read a file of a backup, or a folder as a tar archive."""

    repository: Repository
    snapshot: str
    path: str


class RestoreVolume(Call[None], frozen=True, kw_only=True):
    """Restore files into a new volume."""

    repository: Repository
    part: DataPart
    volume: VolumeKey
    size_bytes: int | None = None


class AddFiles(Call[None], frozen=True, kw_only=True):
    """Add the files of a backup to a volume into which its dump was loaded."""

    repository: Repository
    part: DataPart
    volume: VolumeKey
    method: BackupMethod


class CopyFiles(Call[None], frozen=True, kw_only=True):
    """Add all files of `source` except its database to a volume into which a dump was loaded."""

    source: VolumeKey
    volume: VolumeKey
    method: BackupMethod


class ExchangeVolumes(Call[None], frozen=True, kw_only=True):
    """Exchange the data of two volumes. `keeps_settings`: see NodeData.exchange."""

    one: VolumeKey
    other: VolumeKey
    keeps_settings: bool = False


class IdentifyVolume(Call[str], frozen=True, kw_only=True):
    """Identify a volume's files on the node's disk, also after an exchange."""

    volume: VolumeKey


class FindDatabases(Call[tuple[VolumeKey, ...]], frozen=True, kw_only=True):
    """Find the volumes that have files of a database server."""

    volumes: tuple[VolumeKey, ...]
    marker: str = ""  # only those with a file of this name; nodes of zlayer 0.3.0 ignore it


class FindSqlite(Call[tuple[str, ...]], frozen=True, kw_only=True):
    """Answered by the paths of some SQLite databases in a volume."""

    volume: VolumeKey


class FindDataFiles(Call[DataFiles], frozen=True, kw_only=True):
    """Find the data that a replica has written outside its volumes."""

    allocation: AllocationId
    disposable: tuple[str, ...] = ()  # paths to leave out
    volumes: tuple[str, ...] = ()  # folders that are to become volumes, and are reported as a whole


class SurveyPorts(Call[PortSurvey], frozen=True, kw_only=True):
    """Find the ports on which the programs of a replica listen."""

    pid: int
    address: str
    asks_http: bool = False  # also send a request to each


class FindConflicts(Call[tuple[str, ...]], frozen=True, kw_only=True):
    """Find the files of a `source` that have changed both in its volume and in the mount's image."""

    volume: VolumeKey
    mount: Volume


class FindSecret(Call[str], frozen=True, kw_only=True):
    """Search the files of a volume for secrets and databases. The answer names the first file with one; empty: none."""

    volume: VolumeKey
    values: tuple[tuple[str, bytes], ...]  # pairs of a secret's name and one of its values

    def __repr__(self) -> str:
        return f"FindSecret({self.volume!r})"


class CheckFolder(Call[None], frozen=True, kw_only=True):
    """Check that containers may write to a host folder. Only servers of zlayer 0.2.0 send it."""

    volume: VolumeKey


class FindFillable(Call[tuple[VolumeKey, ...]], frozen=True, kw_only=True):
    """Find the host folders that a restore may fill. `overwrites`: also those that have files."""

    volumes: tuple[VolumeKey, ...]
    overwrites: bool = False


class StageFolder(Call[None], frozen=True, kw_only=True):
    """Restore files of a backup into a hidden subfolder of a host folder."""

    volume: VolumeKey
    repository: Repository
    part: DataPart


class StageLoaded(Call[None], frozen=True, kw_only=True):
    """Copy a volume into which a dump was loaded to a hidden subfolder of a host folder."""

    volume: VolumeKey
    source: VolumeKey


class FinishFolder(Call[bool], frozen=True, kw_only=True):
    """Move the staged files of a host folder to their places. Answered by whether they have replaced any."""

    volume: VolumeKey
    former: str = ""  # the subfolder that gets the replaced files; empty: remove the staged files instead
    is_exact: bool = False  # files that the backup lacks move to `former`, too


class CheckOrders(Call[None], frozen=True, kw_only=True):
    """Fail if the node does not apply its orders, as after a restore of the state until an operator confirms it."""


class FindMissingPrograms(Call[tuple[str, ...]], frozen=True, kw_only=True):
    """Answered by those of the programs that the machine lacks."""

    names: tuple[str, ...]


class CountOffline(Call[int], frozen=True, kw_only=True):
    """Count the refused packets of offline containers. Answered by their number."""


class CheckRoom(Call[int], frozen=True, kw_only=True):
    """Check that the services leave so much disk and memory. Answered by the kernel's count of kills for lack of
    memory."""

    work: str  # for messages
    disk_bytes: int = 0
    memory_bytes: int = 0
    deployments: tuple[str, ...] = ()  # in lower case. If given, only the kills in their containers count


class WatchRoom(Call[None], frozen=True, kw_only=True):
    """Kill the containers of temporary deployments when the disk reaches its reserve. Answered only by that error."""

    work: str
    deployments: tuple[str, ...]  # in lower case


class FindDataFolders(Call[DataFolders], frozen=True, kw_only=True):
    """Find PostgreSQL's data folders in volumes."""

    volumes: tuple[VolumeKey, ...]


class TransferDatabases(Call[Transferred], frozen=True, kw_only=True):
    """Copy all roles and databases from one PostgreSQL server to another."""

    source: ContainerRef
    target: ContainerRef
    is_trial: bool  # without the rows


class CarryFiles(Call[None], frozen=True, kw_only=True):
    """Like CopyFiles, for a new major version of PostgreSQL: its data folder is `after` instead of `before`."""

    source: VolumeKey
    volume: VolumeKey
    before: tuple[str, ...]
    after: tuple[str, ...]


class ReadBackup(Call[bytes], frozen=True, kw_only=True):
    """Read the description of a backup. Answered by the file of a BackupContent."""

    repository: Repository
    snapshot: str


class CreateRepository(Call[None], frozen=True, kw_only=True):
    """Create a repository if it does not exist. Only one server may ask for it at a time."""

    repository: Repository


class SaveState(Call[None], frozen=True, kw_only=True):
    """Store the backup of the cluster's state that follows as input."""

    repository: Repository


class OpenRepository(Call[None], frozen=True, kw_only=True):
    """Check that a repository exists, and that its password opens it."""

    repository: Repository


class UpdatePasswords(Call[None], frozen=True, kw_only=True):
    """Give a repository its present password, and remove the former ones."""

    repository: Repository


class CheckSnapshots(Call[None], frozen=True, kw_only=True):
    """Read the folders of a backup's snapshots from the target, and not from the node's cache. The first snapshot is
    the backup's description, which is read whole."""

    repository: Repository
    snapshots: tuple[str, ...]


class ListBackups(Call[tuple[DataBackup, ...]], frozen=True, kw_only=True):
    """List the backups in a repository."""

    repository: Repository
    known: tuple[str, ...] = ()  # IDs to leave out


class ListSnapshots(Call[tuple[Snapshot, ...]], frozen=True, kw_only=True):
    """List the snapshots of all writers in a repository, and change nothing there."""

    repository: Repository


class CleanRepository(Call[None], frozen=True, kw_only=True):
    """Remove snapshots, and those of interrupted backups."""

    repository: Repository
    snapshots: tuple[str, ...]
    waits: bool = True  # while the repository is locked


class CheckTarget(Call[float], frozen=True, kw_only=True):
    """Write, read and remove a test file. Answered by the seconds that this took."""

    repository: Repository


class UploadChanges(Call[tuple[ChangeReport, ...]], frozen=True, kw_only=True):
    """From now on, upload a database's changes to these targets, and drop the slots of all others."""

    allocation: AllocationId
    targets: tuple[ChangeTarget, ...]


class HoldChanges(Call[bytes], frozen=True, kw_only=True):
    """Upload a database's last changes, and remove none of its snapshots until the caller closes the call, at most for
    `most_s`. A first chunk has a list of ChangeReport."""

    allocation: AllocationId
    most_s: float


class SurveyChanges(Call[tuple[Span, ...]], frozen=True, kw_only=True):
    """Read which moments a target can restore. Only for a service that uploads nothing may anything be removed."""

    target: ChangeTarget
    service: str
    keep_s: float | None = None  # first remove what is older; None: nothing
    removes_all: bool = False


class ReadBase(Call[BaseContent], frozen=True, kw_only=True):
    """Read the description of the base from which a moment is replayed."""

    target: ChangeTarget
    service: str
    covering: Covering


class ReplayChanges(Call[float], frozen=True, kw_only=True):
    """Write PostgreSQL's files as of a moment. Answered by the time of their last commit; 0: it preceded the base."""

    place: ContainerRef
    request: ReplayRequest


class FindChanges(Call[tuple[FileChange, ...]], frozen=True, kw_only=True):
    """Search a history from a moment on for large changes, in a container with the tools of its version."""

    place: ContainerRef
    target: ChangeTarget
    covering: Covering


class ListTables(Call[tuple[TableFile, ...]], frozen=True, kw_only=True):
    """List the tables of a running PostgreSQL."""

    place: ContainerRef


class RecallTables(Call[tuple[TableFile, ...]], frozen=True, kw_only=True):
    """List the tables that a service's continuous backup has seen on this node during a span, also dropped ones."""

    deployment: str
    service: str
    span: Span


class CheckDatabases(Call[str], frozen=True, kw_only=True):
    """Check a restored PostgreSQL for a proof. Answered by a text about its data."""

    place: ContainerRef
    query: str  # must return true


class CopyTable(Call[int], frozen=True, kw_only=True):
    """Like RestoreTable, from a running server on the same node."""

    source: ContainerRef
    place: ContainerRef
    database: str
    table: str


if TYPE_CHECKING:
    Work: TypeAlias = Call[Any]
else:  # the decoder chooses among the messages by their tags
    Work = Union[tuple(Call.__subclasses__())]  # noqa: UP007
DoWork: TypeAlias = Callable[[Work, AsyncIterator[bytes]], AsyncGenerator[bytes, None]]
