"""The names of a running server's tables. The WAL has only their numbers, and a dropped table has no name any more."""

import asyncio
import contextlib
from collections.abc import Sequence

import msgspec

from zlayer.model.storage.histories_core import TableFile
from zlayer.node.agent.continuous.server_core import tables_command
from zlayer.node.agent.data.container_command import CommandFailedError, run_command
from zlayer.node.agent.data.dumps_core import connection_of, list_databases
from zlayer.node.runtime import Runtime

LIST_S = 120.0  # for each database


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
