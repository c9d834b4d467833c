"""Loads a user's dump into a new database server, which then replaces the present one.

The dump has only the application's data. The accounts and all other databases come from the present server.
"""

import asyncio
import contextlib
import re
from collections.abc import AsyncGenerator, AsyncIterator, Collection, Sequence

import msgspec

from zlayer.base.aio import cancel_and_wait
from zlayer.errors import DataBackupError, InvalidError
from zlayer.model.databases.owner_role import LIFT_OWNERS, hand_over, restrict_owners
from zlayer.model.storage.data import DumpLoaded
from zlayer.model.storage.dump_formats_core import (
    GZIP,
    HEAD_BYTES,
    TAIL_BYTES,
    DumpFormat,
    Gunzip,
    check_complete,
    find_format,
)
from zlayer.model.storage.row_security_core import RowSecurity
from zlayer.model.storage.written_data import Engine
from zlayer.node.agent.data import foreign_load_core as commands
from zlayer.node.agent.data import foreign_roles_core as roles
from zlayer.node.agent.data.client_commands_core import print_login
from zlayer.node.agent.data.container_command import CommandFailedError, ContainerCommand, run_command
from zlayer.node.agent.data.dump_load import READY_S, wait_for_server
from zlayer.node.agent.data.dumps_core import (
    Dump,
    Load,
    count_keys,
    count_tables,
    describe_size,
    list_databases,
    update_statistics,
)
from zlayer.node.agent.data.foreign_sql_core import Lines, MysqlDump, PostgresDump
from zlayer.node.agent.data.psql_errors_core import PsqlErrors
from zlayer.node.runtime import Runtime

NOT_LOADED = "the dump was not loaded"
EXTENSIONS_BYTES = 1 << 20  # a dump creates its extensions first, so one refusal can name all missing ones


class ForeignLoad:
    """One load. `present` and `new`: the containers of both servers. `command`: that of the service. `locks`: the other
    databases of the present server take no writes from their copy until the caller closes this stack."""

    def __init__(
        self,
        runtime: Runtime,
        engine: Engine,
        present: str,
        new: str,
        command: Sequence[str],
        locks: contextlib.AsyncExitStack,
    ) -> None:
        self._locks = locks
        self._runtime = runtime
        self._engine = engine
        self._present = present
        self._new = new
        self._command = command
        self._archive_head = bytearray()
        self._lifted = ""  # the output of LIFT_OWNERS

    async def run(self, chunks: AsyncIterator[bytes]) -> DumpLoaded:
        """Load the dump, and return what the server has then. Raises InvalidError, DataBackupError."""
        head, chunks = await _peek(chunks)
        kind = find_format(self._engine, head)
        async with contextlib.aclosing(_unpack(chunks, is_gzip=head.startswith(GZIP))) as pieces:
            if self._engine == "redis":
                return await self._load_keys(pieces)
            if problem := await wait_for_server(self._runtime, self._new, self._engine, READY_S):
                raise DataBackupError("the new database server did not start in time", why=problem)
            if self._engine == "mongodb":
                return await self._load_collections(pieces)
            await self._copy_accounts()
            if self._engine == "postgres":
                self._lifted = await self._run(LIFT_OWNERS, NOT_LOADED)
            await self._run(commands.empty_database(self._engine), "the new database server refused a command")
            templates = (
                await self._with_tables(self._new, await self._list_postgres(self._new))
                if self._engine == "postgres"
                else []
            )
            await self._load_sql(kind, pieces)
        return await (self._finish_postgres(templates) if self._engine == "postgres" else self._finish_mysql())

    async def _load_keys(self, pieces: AsyncIterator[bytes]) -> DumpLoaded:
        await self._run(count_keys(self._command), "the new database server did not start")
        report = await self._feed(commands.read_dump("redis", "rdb", self._command), pieces)
        keys, expiring = (int(next(iter(re.findall(rf"(\d+) {word}", report)), 0)) for word in ("keys read", "expires"))
        if not keys:
            raise InvalidError("the dump has no keys")
        return DumpLoaded(found=f"{keys} keys" if keys != 1 else "1 key", lasting_keys=keys - expiring)

    async def _load_collections(self, pieces: AsyncIterator[bytes]) -> DumpLoaded:
        initial = await self._list_others(self._new)
        for name in initial:  # the image's scripts have created them
            await self._run(commands.drop_mongodb(name), "the new database server refused a command")
        await self._feed(commands.read_dump("mongodb", "mongorestore", ()), pieces)
        if not (loaded := await self._list_others(self._new)):
            raise InvalidError("the dump has no collections")
        kept = await self._copy_databases(
            [name for name in await self._list_others(self._present) if name not in loaded]
        )
        await self._copy_accounts()  # last, because that ends the login of the tool
        return DumpLoaded(found=", ".join(loaded), kept=kept)

    async def _load_sql(self, kind: DumpFormat, pieces: AsyncIterator[bytes]) -> None:
        argv, errors = commands.read_dump(self._engine, kind, ()), PsqlErrors(has_lines=kind == "sql")
        dump = PostgresDump() if self._engine == "postgres" else MysqlDump((await self._read_login())[0])
        text = self._read_archive(pieces) if kind == "pg_restore" else _check_ends(pieces)
        async with (
            ContainerCommand(self._runtime, self._new, argv, has_input=True, on_errors=errors.feed) as client,
            contextlib.aclosing(text),
            contextlib.aclosing(_cut_at_lines(text)) as blocks,
        ):
            sent_bytes = 0
            async for block in blocks:
                statements, named = dump.read(block)
                if isinstance(dump, PostgresDump):
                    await self._create_roles(named, dump.defined_roles)
                await client.write(statements)
                sent_bytes += len(statements)
                may_find_more = errors.missing_extensions and sent_bytes < EXTENSIONS_BYTES
                if client.has_failed or (errors.problem and not may_find_more):
                    break
            try:
                await client.finish(NOT_LOADED)
            except CommandFailedError as exc:
                exc.fix = commands.advise_collation(client.messages) or exc.fix
                if not errors.problem:
                    raise
        if errors.problem and isinstance(dump, PostgresDump):
            raise DataBackupError(NOT_LOADED, why=errors.problem, fix=errors.advise(dump.extensions))

    async def _create_roles(self, named: Sequence[str], defined: Collection[str]) -> None:
        for is_defined in (True, False):
            if group := [role for role in named if (role in defined) == is_defined]:
                await self._run(roles.create_roles(group, is_defined=is_defined), NOT_LOADED)

    async def _read_archive(self, pieces: AsyncIterator[bytes]) -> AsyncGenerator[bytes, None]:
        """Yield an archive of pg_dump as SQL."""
        argv = commands.ARCHIVE_AS_SQL
        async with ContainerCommand(self._runtime, self._new, argv, has_input=True, has_output=True) as converter:

            async def write() -> None:
                try:
                    async for piece in pieces:
                        self._archive_head += piece[: commands.ARCHIVE_HEAD_BYTES - len(self._archive_head)]
                        await converter.write(piece)
                        if converter.has_failed:
                            break
                finally:
                    await converter.close_input()

            writing = asyncio.create_task(write(), name="input of pg_restore")
            try:
                async for piece in converter.read():
                    yield piece
                await writing
            finally:
                await cancel_and_wait(writing)
            try:
                await converter.finish("the archive cannot be read")
            except CommandFailedError as exc:
                if "unsupported version" in exc.why:
                    exc.fix = (
                        "it is of a later PostgreSQL: export it by `pg_dump --format=plain`, or deploy that version"
                    )
                raise

    async def _finish_postgres(self, templates: Collection[str]) -> DumpLoaded:
        """`templates`: the databases that the image had filled before the load."""
        own, databases = (await self._read_login())[2], await self._list_postgres(self._new)
        for name in databases:
            await self._run(roles.hand_over_objects(name), NOT_LOADED)
        await self._run(roles.demote_placeholders(), NOT_LOADED)
        sizes = {name: await self._count(name) for name in databases if name not in templates}
        loaded = [name for name, (tables, _) in sizes.items() if tables]
        if not loaded:
            raise InvalidError("the dump has no tables", fix="export the application's database: pg_dump DATABASE")
        if own not in loaded:  # the dump has created its own database
            if len(loaded) > 1:
                why = f"it has {', '.join(loaded)}, and the application uses {own}"
                raise InvalidError("the dump has several databases", why=why, fix="export only one: pg_dump DATABASE")
            await self._run(commands.rename_to_application(loaded[0]), NOT_LOADED)
            sizes[own], loaded = sizes[loaded[0]], [own]
        await self._run(hand_over(own), NOT_LOADED)
        await self._analyze(update_statistics("postgres"))
        others = [name for name in await self._list_postgres(self._present) if name not in (*loaded, *templates)]
        await self._block_writes(in_use := await self._with_tables(self._present, others))
        kept = await self._copy_databases(others)
        for name in in_use:
            await self._analyze(commands.run_in_database(name, "analyze"))
        await self._copy(*commands.copy_settings())
        if self._archive_head:
            await self._run(commands.apply_settings(await self._read_definitions()), NOT_LOADED)
        if self._lifted:
            await self._run(restrict_owners(self._lifted), NOT_LOADED)
        await self._run(roles.drop_unused_placeholders(), NOT_LOADED)
        security = await self._run(roles.print_row_security(own), NOT_LOADED)
        await self._copy_accounts(is_last=True)
        tables, rows = (sum(sizes[name][place] for name in loaded) for place in (0, 1))
        return DumpLoaded(
            found=describe_size(tables, rows),
            kept=tuple(name for name in kept if name != "postgres"),
            row_security=msgspec.json.decode(security, type=RowSecurity) if security else None,
        )

    async def _analyze(self, argv: tuple[str, ...]) -> None:
        with contextlib.suppress(CommandFailedError):  # autovacuum does it later
            await self._run(argv, "the tables were not analyzed")

    async def _with_tables(self, container: str, databases: Sequence[str]) -> list[str]:
        return [
            name
            for name in databases
            if int(await run_command(self._runtime, container, count_tables(name), NOT_LOADED))
        ]

    async def _block_writes(self, databases: Sequence[str]) -> None:
        """Make writers of the present server wait: a commit after the copy would stay behind in the former data."""
        for name in databases:
            argv, statements = commands.block_writes(self._engine, name)
            client = ContainerCommand(self._runtime, self._present, argv, has_input=True, has_output=True)
            await self._locks.enter_async_context(client)
            await client.write(statements)
            printed, output = b"", client.read()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(2 * commands.LOCK_WAIT_S):
                    while commands.LOCKED.encode() not in printed and (piece := await anext(output, b"")):
                        printed += piece
            if commands.LOCKED.encode() not in printed:
                why = f"the writes to {name} cannot be paused for its copy: {client.messages}"
                raise DataBackupError(NOT_LOADED, why=why, fix="stop the services that use it, and repeat this")

    async def _read_definitions(self) -> str:
        """Return the archive's definitions as SQL; nothing if they exceed the head that was kept."""
        argv = commands.ARCHIVE_DEFINITIONS
        async with ContainerCommand(self._runtime, self._new, argv, has_input=True, has_output=True) as converter:

            async def write() -> None:
                await converter.write(bytes(self._archive_head))
                await converter.close_input()

            async def read() -> bytes:
                return b"".join([piece async for piece in converter.read()])

            _, printed = await asyncio.gather(write(), read())
        return printed.decode(errors="replace")

    async def _finish_mysql(self) -> DumpLoaded:
        tables, rows = map(int, re.findall(r"\d+", await self._run(commands.count_mysql_rows(), NOT_LOADED)))
        if not tables:
            raise InvalidError("the dump has no tables")
        others = await self._list_others(self._present)
        await self._block_writes(others[:1])
        kept = await self._copy_databases(others)
        return DumpLoaded(found=describe_size(tables, rows), kept=kept)

    async def _read_login(self) -> list[str]:
        return (await self._run(print_login(self._engine, ()), NOT_LOADED)).split("\0")

    async def _count(self, database: str) -> tuple[int, int]:
        printed = await self._run(commands.count_own_rows(database), NOT_LOADED)
        tables, rows = map(int, re.findall(r"\d+", printed))
        return tables, rows

    async def _list_postgres(self, container: str) -> list[str]:
        listed = await run_command(self._runtime, container, list_databases(), "the databases cannot be listed")
        return [name for name in listed.split("\0") if name]

    async def _list_others(self, container: str) -> list[str]:
        argv = commands.list_other_databases(self._engine)
        listed = await run_command(self._runtime, container, argv, "the databases cannot be listed")
        return [name for name in listed.splitlines() if name]

    async def _copy_accounts(self, *, is_last: bool = False) -> None:
        await self._copy(*commands.copy_accounts(self._engine, is_last=is_last))

    async def _copy_databases(self, names: Sequence[str]) -> tuple[str, ...]:
        for name in names:
            await self._copy(*commands.copy_database(self._engine, name))
        return tuple(names)

    async def _copy(self, dump: Dump, load: Load) -> None:
        failure = f"{dump.part.name} of the present server cannot be copied"
        async with (
            ContainerCommand(self._runtime, self._present, dump.argv) as source,
            ContainerCommand(self._runtime, self._new, load.argv, has_input=True) as target,
        ):
            async for piece in source.read():
                await target.write(piece)
            await source.finish(failure)
            await target.finish(failure, may_fail=load.may_fail)

    async def _feed(self, argv: tuple[str, ...], pieces: AsyncIterator[bytes]) -> str:
        """Run a command with the dump as its input, and return the end of its messages."""
        async with ContainerCommand(self._runtime, self._new, argv, has_input=True) as command:
            async for piece in pieces:
                await command.write(piece)
                if command.has_failed:
                    break
            await command.finish(NOT_LOADED)
            return command.messages

    async def _run(self, argv: tuple[str, ...], failure: str) -> str:
        return await run_command(self._runtime, self._new, argv, failure)


async def _peek(chunks: AsyncIterator[bytes]) -> tuple[bytes, AsyncIterator[bytes]]:
    """Return the first bytes of a stream, and the whole stream."""
    head = b""
    while len(head) < HEAD_BYTES and (chunk := await anext(chunks, b"")):
        head += chunk

    async def read_all() -> AsyncIterator[bytes]:
        yield head
        async for chunk in chunks:
            yield chunk

    return head, read_all()


async def _unpack(chunks: AsyncIterator[bytes], *, is_gzip: bool) -> AsyncGenerator[bytes, None]:
    gunzip = Gunzip()
    async for chunk in chunks:
        for piece in gunzip.feed(chunk) if is_gzip else (chunk,):
            yield piece
    if is_gzip:
        gunzip.finish()


async def _check_ends(pieces: AsyncIterator[bytes]) -> AsyncGenerator[bytes, None]:
    """Yield SQL without a byte order mark. Raises InvalidError at the end if it is incomplete."""
    head = tail = b""
    async for piece in pieces:
        yield piece if head else piece.removeprefix(b"\xef\xbb\xbf")
        head, tail = (head + piece[:TAIL_BYTES])[:TAIL_BYTES], (tail + piece[-TAIL_BYTES:])[-TAIL_BYTES:]
    check_complete(head, tail)


async def _cut_at_lines(pieces: AsyncIterator[bytes]) -> AsyncGenerator[bytes, None]:
    lines = Lines()
    async for piece in pieces:
        yield lines.feed(piece)
    yield lines.finish()
