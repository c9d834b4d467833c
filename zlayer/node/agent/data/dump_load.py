"""Loads the dump of a backup into a database server, and checks the result."""

import asyncio
import contextlib
import re
import secrets
import time
from collections.abc import AsyncGenerator, Callable, Sequence

from zlayer.errors import DataBackupError, InvalidError
from zlayer.model.databases.owner_role import LIFT_OWNERS, hand_over, restrict_owners
from zlayer.model.deployment import BackupMethod
from zlayer.model.storage.data import GLOBALS, QUERY_FAILED, QUERY_NOT_TRUE, DataPart, RestoreRequest, SourceLogin
from zlayer.node.agent.data.container_command import (
    CommandFailedError,
    CommandMissingError,
    ContainerCommand,
    last_text,
    run_command,
)
from zlayer.node.agent.data.dumps_core import (
    Load,
    check_files,
    count_rows,
    describe_size,
    last_commands,
    load_commands,
    load_table,
    load_types,
    ready_command,
    update_statistics,
    user_query,
)
from zlayer.node.agent.data.own_login_core import own_login_commands
from zlayer.node.runtime import Runtime

READY_S = 300.0  # a new database server creates its first files in this time
READY_EVERY_S = 0.5
COMMAND_S = 60.0
REFUSED = "the new database server refused a command"


class DumpLoad:
    """One restore into the server of a container."""

    def __init__(
        self, runtime: Runtime, read: Callable[[DataPart], AsyncGenerator[bytes, None]], container: str
    ) -> None:
        """`read` yields a part of the dump, and raises DataBackupError if that is incomplete."""
        self._runtime = runtime
        self._read = read
        self._container = container
        self._password = f"Aa1-{secrets.token_hex(16)}"  # passes the password rules of MySQL and MariaDB

    async def restore(self, request: RestoreRequest, source: SourceLogin | None = None) -> str:
        """Load a backup into a new server, check it, and return what it consists of. Raises DataBackupError, also when
        tables are missing. `source`: the backup is of another service, which had this login."""
        backup = request.backup
        if problem := await wait_for_server(self._runtime, self._container, backup.method, READY_S):
            raise DataBackupError("the new database server did not start in time", why=problem)
        lifted = ""
        for load in load_commands(backup.method, backup.parts, self._password):
            await self._load(load)
            if load.part is not None and load.part.file == GLOBALS:
                lifted = await self._run(LIFT_OWNERS, REFUSED)
        if lifted:
            await self._run(restrict_owners(lifted), REFUSED)
        found = await self.check(backup.method, backup.parts, request.query, is_proof=request.is_proof)
        if not request.is_proof and (command := update_statistics(backup.method)):
            with contextlib.suppress(CommandFailedError):  # autovacuum does it later
                await self._run(command, "the tables were not analyzed")
        last: Sequence[Load] = last_commands(backup.method, backup.parts, self._password)
        if source is not None:
            last = own_login_commands(backup.method, backup.parts, source, self._password)
        for load in last:
            await self._load(load)
        return found

    async def restore_table(self, part: DataPart, table: str) -> int:
        """Load one table of a dump into the database `NAME_restored`, and return its rows. Raises DataBackupError."""
        create, load, count = load_table(part.name, table)
        await self._run(create, f"the database {part.name}_restored cannot be created")
        failure = f"table {table} was not restored"
        try:
            await self._feed(load.argv, part, failure)
        except CommandFailedError:  # the table may need a user-defined type, such as an enum
            await self._feed(load_types(part.name), part, failure, may_fail=True)
            await self._feed(load.argv, part, failure)
        # pg_restore reports no error for a table that the dump does not have
        hint = ', or its name has a dot and needs "quotes"' if "." in table and '"' not in table else ""
        kind, _, rows = (await self._run(count, f"the backup has no table {table}{hint}")).partition("|")
        if kind == "p":
            why, fix = "its rows are in its partitions", "name a partition, or write --beside in place of --table"
            raise InvalidError(f"the table {table} cannot be restored alone", why=why, fix=fix)
        await self._run(hand_over(f"{part.name}_restored"), failure)
        return int(rows)

    async def _load(self, load: Load) -> None:
        if load.part is None:
            await self._run(load.argv, REFUSED)
            return
        failure = f"{load.part.name} was not restored"
        try:
            await self._feed(load.argv, load.part, failure, may_fail=load.may_fail)
        except CommandFailedError as first:
            if not load.fallback:
                raise
            try:
                await self._feed(load.fallback, load.part, failure)
            except CommandFailedError as second:
                raise first from second  # it lists all errors

    async def _feed(self, argv: tuple[str, ...], part: DataPart, failure: str, *, may_fail: bool = False) -> None:
        """Run a command with a part of the backup as its input."""
        async with (
            ContainerCommand(self._runtime, self._container, argv, has_input=True) as command,
            contextlib.aclosing(self._read(part)) as pieces,
        ):
            async for piece in pieces:  # fails before the command's input ends: half a dump must not look complete
                await command.write(piece)
            await command.finish(failure, may_fail=may_fail)

    async def check(self, method: BackupMethod, parts: Sequence[DataPart], query: str, *, is_proof: bool) -> str:
        """Return what was restored. Raises DataBackupError for missing tables and failed checks."""
        tables, rows = 0, 0
        for part in parts:
            if command := count_rows(method, part, self._password):
                counts = re.findall(r"\d+", await self._run(command, f"{part.name} cannot be read"))
                if part.tables is not None and int(counts[0]) < part.tables:
                    why = f"the database had {part.tables} tables when it was dumped"
                    raise DataBackupError(f"{part.name} has only {counts[0]} tables", why=why)
                tables, rows = tables + int(counts[0]), rows + int(counts[1])
        checks = [describe_size(tables, rows)] if tables else []
        if is_proof and (command := check_files(method)):
            with contextlib.suppress(CommandMissingError):  # before PostgreSQL 14
                await self._run(command, "tables or indexes are damaged")
                checks.append("structure checked")
        if query:
            answer = (await self._run(user_query(method, query, self._password), QUERY_FAILED)).strip()
            if answer not in ("t", "true", "1"):
                raise DataBackupError(QUERY_NOT_TRUE, why=f"it returned {answer[:200] or 'nothing'}")
            checks.append("query true")
        return ", ".join(checks) or "loaded without errors"

    async def _run(self, argv: tuple[str, ...], failure: str) -> str:
        return await run_command(self._runtime, self._container, argv, failure)


async def wait_for_server(runtime: Runtime, container: str, method: BackupMethod, timeout_s: float) -> str:
    """Wait until the database server accepts connections. Return why it does not; empty: it does."""
    deadline = time.monotonic() + timeout_s
    while (done := await runtime.exec(container, ready_command(method), timeout_s=COMMAND_S)).code != 0:
        if time.monotonic() > deadline:
            return last_text(done.stderr)
        await asyncio.sleep(READY_EVERY_S)
    return ""
