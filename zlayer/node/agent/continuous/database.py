"""The running PostgreSQL server of a continuous backup, as the uploads to all its targets share it."""

import asyncio
import contextlib
import math
import os
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from pathlib import Path

from zlayer.base.volume_paths import open_folder, open_path
from zlayer.errors import DataBackupError, ZlayerError
from zlayer.model.deployment import ContinuousPolicy
from zlayer.model.storage.continuous import continuous_policy
from zlayer.model.storage.histories_core import Base, BaseContent, TableFile
from zlayer.node.agent.continuous.server_core import Server, check_command, read_server
from zlayer.node.agent.continuous.table_names import TableNames, list_tables
from zlayer.node.agent.data.container_command import CommandFailedError, ContainerCommand, run_command
from zlayer.node.agent.replica.replica_record import ReplicaRecord
from zlayer.node.agent.services import NodeServices

UNKNOWN_POLICY = ContinuousPolicy(keep_s=math.inf)  # nothing expires
COMMAND_S = 120.0  # includes the checkpoint after a slot was dropped


class Database:
    """One container. Methods raise ZlayerError."""

    def __init__(self, record: ReplicaRecord, services: NodeServices, on_check: Callable[[], None]) -> None:
        """`on_check` is called after each check, also after one that has failed."""
        self._record = record
        self._container = record.container_id
        self._on_check = on_check
        self._policy = UNKNOWN_POLICY
        self._checking = asyncio.Lock()
        self.services = services
        self.service = record.state.assignment.service.name
        self.targets: Collection[str] | None = None  # whose slots stay; None: not known, so all do
        self.server: Server | None = None  # PostgreSQL's state at the last check; None: that failed, or none ran
        self.checked_at = 0.0  # by the node's steady clock
        self.problem = ""  # why the last check has failed
        deployment = record.state.assignment.allocation.deployment
        self._names = TableNames(services.paths.backup_cache, deployment, self.service)

    @property
    def policy(self) -> ContinuousPolicy:
        """The last policy that the service had."""
        self._policy = continuous_policy(self._record.state.assignment.service) or self._policy
        return self._policy

    @property
    def is_paused(self) -> bool:
        """Whether the container runs no commands now. Uploads never wake it."""
        return bool(self._record.pause_reason)

    async def read_free_bytes(self) -> int | None:
        """Return the free space of the disk with the WAL, without a command in the container; None: not known."""
        server, pid = self.server, self._record.status().pid
        return await asyncio.to_thread(_read_free_bytes, pid, server.folder) if server is not None else None

    async def check(self, change: str = "") -> Server:
        """Run the script `change`, guard the disk, and return the server's state."""
        async with self._checking:
            started_at = self.services.clock.now()
            try:
                server = await self._ask(change)
            except ZlayerError as exc:
                self.server, self.problem = None, "" if self.is_paused else exc.summary
                raise
            else:
                self.server, self.problem = server, ""
            finally:
                self.checked_at = started_at
                self._on_check()
        return server

    async def _ask(self, change: str) -> Server:
        output = await self._run(check_command(self.targets, change), "PostgreSQL cannot be asked for its changes")
        try:
            server = read_server(output)
        except ValueError as exc:
            raise CommandFailedError("PostgreSQL's answer cannot be read", why=str(exc)) from exc
        if server.obstacle:
            raise DataBackupError("this database cannot have a continuous backup", why=server.obstacle)
        return server

    @contextlib.asynccontextmanager
    async def reading(self, argv: tuple[str, ...], within_s: float) -> AsyncIterator[ContainerCommand]:
        """Run a command whose output is a stream."""
        if self.is_paused:
            raise CommandFailedError("the database is paused")
        try:
            async with asyncio.timeout(within_s), ContainerCommand(self.services.runtime, self._container, argv) as one:
                yield one
        except TimeoutError as exc:
            raise CommandFailedError(f"the upload was not complete after {within_s:g} s") from exc
        except OSError as exc:
            raise CommandFailedError("the upload has failed on the node", why=str(exc)) from exc

    async def note_tables(self) -> Sequence[TableFile]:
        """Return the present tables, and remember their names."""
        if self.is_paused:
            raise CommandFailedError("the tables cannot be listed", why="the database is paused")
        present = await list_tables(self.services.runtime, self._container)
        if (server := self.server) is not None:
            await asyncio.to_thread(self._names.add, self._container, server.at, present)
        return present

    async def describe_base(self, base: Base, server: Server) -> BaseContent:
        """Return the content of a base that was just made."""
        state, tables = self._record.state, await self.note_tables()
        return BaseContent(
            base=base,
            spec=state.assignment.service,
            image_digest=state.image_digest,
            server_version=server.version,
            data_folder=server.folder,
            tables=tuple(tables),
        )

    async def _run(self, argv: tuple[str, ...], failure: str) -> str:
        if self.is_paused:
            raise CommandFailedError(failure, why="it is paused")
        try:
            async with asyncio.timeout(COMMAND_S):
                return await run_command(self.services.runtime, self._container, argv, failure)
        except OSError as exc:  # includes TimeoutError
            raise CommandFailedError(failure, why=str(exc) or f"no answer within {COMMAND_S:g} s") from exc


def _read_free_bytes(pid: int, folder: str) -> int | None:
    names = (*filter(None, folder.split("/")), "pg_wal")
    try:
        with open_folder(Path(f"/proc/{pid}/root")) as root, open_path(root, names) as wal:
            status = os.fstatvfs(wal)
    except (OSError, ValueError):  # for example, pg_wal is a link
        return None
    return status.f_bavail * status.f_frsize
