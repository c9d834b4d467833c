"""Lists a server's tables, and remembers their names on the node: the WAL has only numbers, and a dropped table has no
name any more. The numbers belong to one container's data, since a restore may give them to other tables."""

import asyncio
import contextlib
from collections.abc import Sequence
from pathlib import Path

import msgspec

from zlayer.base.files import make_folder, write_atomically
from zlayer.model.storage.database_logins import connection_of
from zlayer.model.storage.histories_core import TableFile, pieces_repository
from zlayer.node.agent.continuous.server_core import tables_command
from zlayer.node.agent.data.container_command import CommandFailedError, run_command
from zlayer.node.agent.data.dumps_core import list_databases
from zlayer.node.runtime import Runtime

LIST_S = 120.0  # for each database
FORMER_TABLES = 10_000
CONTAINERS = 10


class _Seen(msgspec.Struct, frozen=True):
    container: str
    since: float  # Unix seconds
    tables: tuple[TableFile, ...]  # the present ones last


class TableNames:
    """The tables that a service's last containers on this node have had. Methods block, and raise nothing: without the
    file, only names are missing."""

    def __init__(self, cache: Path, deployment: str, service: str) -> None:
        self._file = cache / "table-names" / f"{pieces_repository(deployment, service)}.json"

    def add(self, container: str, at: float, present: Sequence[TableFile]) -> None:
        """Remember the tables that a container has at this time."""
        seen = self._load()
        last = seen.pop() if seen and seen[-1].container == container else _Seen(container, at, ())
        numbers = {(table.database_oid, table.file) for table in present}
        former = [table for table in last.tables if (table.database_oid, table.file) not in numbers]
        if not {*present} <= {*last.tables}:
            changed = _Seen(container, last.since, (*former[-FORMER_TABLES:], *present))
            with contextlib.suppress(OSError):
                make_folder(self._file.parent)
                write_atomically(self._file, msgspec.json.encode([*seen, changed][-CONTAINERS:]), is_durable=False)

    def find(self, since: float, until: float) -> Sequence[TableFile]:
        """Return the tables of the containers that ran in this time, the later ones last."""
        begun = [one for one in self._load() if one.since <= until]
        first = max((at for at, one in enumerate(begun) if one.since <= since), default=0)
        return [table for one in begun[first:] for table in one.tables]

    def _load(self) -> list[_Seen]:
        try:
            return msgspec.json.decode(self._file.read_bytes(), type=list[_Seen])
        except (OSError, ValueError):
            return []


async def list_tables(runtime: Runtime, container: str) -> Sequence[TableFile]:
    """Return the files of all databases, except those that cannot be read now. Raises ZlayerError."""

    async def run(argv: tuple[str, ...]) -> str:
        failure = "the tables cannot be listed"
        try:
            async with asyncio.timeout(LIST_S):
                return await run_command(runtime, container, argv, failure)
        except OSError as exc:  # includes TimeoutError
            raise CommandFailedError(failure, why=str(exc) or f"no answer within {LIST_S:g} s") from exc

    tables: list[TableFile] = []
    for name in filter(None, (await run(list_databases())).split("\0")):
        with contextlib.suppress(CommandFailedError, ValueError):  # it was dropped
            tables += msgspec.json.decode(await run(tables_command(connection_of(name))), type=list[TableFile])
    return tables
