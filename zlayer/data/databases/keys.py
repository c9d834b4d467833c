"""Compares the keys of a restored Redis with those of its backup: an empty server is healthy, too."""

import contextlib

from zlayer.data.databases.running import find_running
from zlayer.data.node_calls import run_command
from zlayer.errors import DataBackupError, HostError
from zlayer.link import Nodes
from zlayer.model.deployment import Service
from zlayer.model.storage.data import DataBackup
from zlayer.node.agent import count_keys
from zlayer.store import Tables, WatchCache

COUNT_S = 300.0  # includes the time in which the server loads its files


async def check_keys(
    tables: Tables,
    cache: WatchCache,
    nodes: Nodes,
    deployment: str,
    service: Service,
    backup: DataBackup,
    fix: str = "",
) -> None:
    """Raise DataBackupError if the running service has no keys, but the backup has some that never expire."""
    command, counts = service.command.words, []
    for replica in find_running(tables, cache, deployment, service, is_current=False) if backup.keys else ():
        with contextlib.suppress(HostError, TimeoutError):  # it has another password now, or no client
            counts.append(int((await run_command(nodes, replica, count_keys(command), {}, COUNT_S)).split()[0]))
    if counts and not any(counts):
        raise DataBackupError(
            f"{backup.deployment}/{backup.service} has no keys with the data of {backup.id}, which had {backup.keys}",
            why="the server does not read the restored files: compare its `dir`, `dbfilename` and volume with those of "
            "that time",
            fix=fix,
        )
