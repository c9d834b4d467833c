"""What a node does for an upgrade of PostgreSQL: it finds data folders, and copies databases and files."""

import asyncio
import contextlib
from collections.abc import Sequence
from typing import TypeVar

import msgspec

from zlayer.base.aio import cancel_and_wait
from zlayer.base.disk_guard import Demand, DiskGuard
from zlayer.base.disk_space import read_disk_space
from zlayer.base.paths import Paths
from zlayer.errors import ConflictError, DataBackupError
from zlayer.model.databases.owner_role import LIFT_OWNERS, add_admin, restrict_owners
from zlayer.model.storage.database_logins import ADMIN
from zlayer.model.storage.major_upgrades import DataFolder, DataFolders, Transferred
from zlayer.model.storage.volumes import VolumeKey
from zlayer.node.agent.data import upgrade_core as commands
from zlayer.node.agent.data.container_command import CommandFailedError, ContainerCommand, run_command
from zlayer.node.agent.data.replica_save import NOT_SAVED
from zlayer.node.agent.data.storage_core import path_patterns, select_storage
from zlayer.node.agent.data.upgrade_files import MOVED, find_versions, move_data_folder
from zlayer.node.agent.data.volume_files import create_staging_folder, merge_staged, read_layout
from zlayer.node.agent.volumes.node_volumes import disk_errors, volume_folder
from zlayer.node.agent.volumes.volume_archive import pack, unpack
from zlayer.node.agent.volumes.volume_content import open_volume
from zlayer.node.agent.volumes.volume_mounts import run_in_volume_thread
from zlayer.node.agent.volumes.volume_passes import sync_content
from zlayer.node.runtime import Runtime

_NO_ROLES = "the roles were not loaded"

Answer = TypeVar("Answer")


class NodeUpgrades:
    """Works in the containers and volumes of this node."""

    def __init__(self, paths: Paths, runtime: Runtime, guard: DiskGuard | None = None) -> None:
        self._guard = guard or DiskGuard(paths.data)
        self._paths = paths
        self._runtime = runtime

    async def find_data_folders(self, volumes: Sequence[VolumeKey]) -> DataFolders:
        """Return PostgreSQL's data folders in the volumes. Raises HostError."""

        def find() -> DataFolders:
            found: list[DataFolder] = []
            for key in volumes:
                folder = volume_folder(self._paths, key)
                with disk_errors(key):
                    versions = find_versions(folder) if open_volume(folder) else {}
                found += [DataFolder(key, path, major) for path, major in versions.items()]
            if not found:
                return DataFolders()
            return DataFolders(tuple(found), max(0, read_disk_space(self._paths.volumes).usable_bytes))

        return await run_in_volume_thread(find)

    async def transfer(self, source: str, target: str, *, is_trial: bool) -> Transferred:
        """Replace all roles and databases of the server in the container `target` by those in `source`, and compare the
        rows of each table. `is_trial`: copy only the definitions. Raises ConflictError, DataBackupError."""
        old = await self._ask(source, commands.describe_server(), commands.ServerFacts, "the old server")
        if old.login == ADMIN:
            await run_command(self._runtime, target, add_admin(), _NO_ROLES)
        new = await self._ask(target, commands.describe_server(), commands.ServerFacts, "the new server")
        if obstacle := commands.find_obstacle(old, new, is_trial=is_trial):
            raise ConflictError(obstacle[0], fix=obstacle[1])
        async with ContainerCommand(self._runtime, source, commands.dump_roles()) as dump:
            roles = b"".join([piece async for piece in dump.read()])
            await dump.finish("the roles were not dumped")
        await self._run_script(target, commands.EMPTY_SERVER.encode(), "the new server was not emptied")
        await self._run_script(target, commands.adapt_roles(roles, old), _NO_ROLES)
        lifted = await run_command(self._runtime, target, LIFT_OWNERS, _NO_ROLES)
        rows: list[int] = []
        async with self._guard.at(self._paths.volumes).guarding(Demand("the copy of the databases")):
            for database in old.databases:
                if is_trial:
                    await self._copy_database(source, target, database, is_trial=True)
                else:
                    rows += await self._copy_and_compare(source, target, database)
        if lifted:
            restricting = restrict_owners(lifted, is_from_before_16=old.major < 16)
            await run_command(self._runtime, target, restricting, _NO_ROLES)
        return Transferred(tables=len(rows), rows=sum(rows))

    async def _copy_and_compare(self, source: str, target: str, database: str) -> Sequence[int]:
        """Return the number of rows of each table."""
        count, name = commands.count_rows(database), f"the database {database}"
        counting = asyncio.create_task(self._ask(source, count, dict[str, int], name), name="count of rows")
        try:
            await self._copy_database(source, target, database, is_trial=False)
            after = await self._ask(target, count, dict[str, int], name)
            before = await counting
        finally:
            await cancel_and_wait(counting)
        if difference := commands.find_difference(before, after):
            raise DataBackupError(f"{name} differs after its restore", why=difference)
        rows = commands.without_large_objects(before)
        if rows:
            await run_command(self._runtime, target, commands.analyze(database), f"{name} was not analyzed")
        return rows

    async def _copy_database(self, source: str, target: str, database: str, *, is_trial: bool) -> None:
        dump = commands.dump_database(database, is_trial=is_trial)
        try:
            await self._pipe(source, dump, target, commands.load_database(database, has_search_path=False), database)
        except CommandFailedError as first:
            if "does not exist" not in first.why:
                raise
            try:
                await self._pipe(source, dump, target, commands.load_database(database, has_search_path=True), database)
            except CommandFailedError as second:
                raise first from second

    async def _pipe(self, source: str, dump: tuple[str, ...], target: str, load: tuple[str, ...], name: str) -> None:
        """Feed the output of `dump` to `load`. An error of `load` ends the dump at once."""
        failure = f"the database {name} was not loaded"
        async with (
            ContainerCommand(self._runtime, source, dump) as dumping,
            ContainerCommand(self._runtime, target, load, has_input=True) as loading,
        ):
            async for piece in dumping.read():
                await loading.write(piece)
                if loading.has_failed:
                    await loading.finish(failure)
            await dumping.finish(f"the database {name} was not dumped")  # half a dump must not look complete
            await loading.finish(failure)

    async def _run_script(self, container: str, script: bytes, failure: str) -> None:
        async with ContainerCommand(self._runtime, container, commands.run_script(), has_input=True) as command:
            await command.write(script)
            await command.finish(failure)

    async def _ask(self, container: str, argv: tuple[str, ...], kind: type[Answer], subject: str) -> Answer:
        printed = await run_command(self._runtime, container, argv, f"{subject} cannot be read")
        try:
            return msgspec.json.decode(printed, type=kind)
        except msgspec.DecodeError as exc:
            raise DataBackupError(f"{subject} cannot be read", why=f"its answer is not as expected: {exc}") from exc

    async def carry_files(
        self, source: VolumeKey, volume: VolumeKey, before: tuple[str, ...], after: tuple[str, ...]
    ) -> None:
        """Add all files of `source` except its database to the volume of the new server, and flush that to the disk.

        Nothing may use either. The files in the data folder `before`, such as the settings, go to the data folder
        `after`; all others keep their paths. Raises ConflictError without space, HostError.
        """
        old, new = volume_folder(self._paths, source), volume_folder(self._paths, volume)
        with disk_errors(volume):
            for folder in (old, new):
                await run_in_volume_thread(open_volume, folder)
            found = await run_in_volume_thread(read_layout, old, "postgres")
            replaced = select_storage(found.storage, lambda storage: storage.path == before)
            layout = await run_in_volume_thread(read_layout, new, "postgres")
            staging = await run_in_volume_thread(create_staging_folder, new)
            await run_in_volume_thread((staging / MOVED).mkdir)
            async with (
                self._guard.at(self._paths.volumes).guarding(Demand("the copy of the files")),
                contextlib.aclosing(pack(old, leave_out=(*NOT_SAVED, *path_patterns(replaced)))) as pieces,
            ):
                await unpack(staging / MOVED, pieces)
            await run_in_volume_thread(move_data_folder, staging, before, after)
            await run_in_volume_thread(merge_staged, new, MOVED, layout.storage)
            await run_in_volume_thread(sync_content, new)
