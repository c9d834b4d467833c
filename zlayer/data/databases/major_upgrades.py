"""Upgrades a database's data to the version of a new image, and undoes that.

Other servers than PostgreSQL convert a copy of their files themselves. For PostgreSQL:

1. The new image starts beside the service, on new volumes, and loads the definitions without rows. Most failures, such
   as a missing extension, show here.
2. The service stops. Its old image starts on its data in a separate deployment, which no client can reach.
3. The node pipes the dumps from one server to the other, compares the rows, and copies the other files.
4. upgrade_switches.py exchanges the volumes and stores the revision.
"""

import asyncio
import logging
import secrets
from collections.abc import Collection, Coroutine, Sequence
from typing import Any, TypeVar

import msgspec

from zlayer.data.backups.data_backups import DataBackups
from zlayer.data.backups.data_core import present_volumes
from zlayer.data.backups.data_exchanges import DataExchanges
from zlayer.data.databases.major_upgrades_core import (
    POSTGRES,
    SHOW_LIBRARIES,
    VersionChange,
    advise_earlier_deploy,
    check_upgrade,
    compare_versions,
    define_loader,
    define_reader,
    define_return,
    find_full_disk,
    narrow_change,
)
from zlayer.data.databases.major_versions import MajorVersions
from zlayer.data.databases.upgrade_switches import Author, UpgradeParts, UpgradeSwitch
from zlayer.data.node_calls import measure_volume, run_command, with_present_sizes
from zlayer.data.volumes.running_services import Expected
from zlayer.errors import ConflictError, UpgradeFailedError, ZlayerError
from zlayer.link.work import (
    CarryFiles,
    ContainerRef,
    FindDatabases,
    FindDataFolders,
    TransferDatabases,
)
from zlayer.model.allocation import AllocationStatus
from zlayer.model.deployment import Deployment, Service
from zlayer.model.ids import NodeId
from zlayer.model.storage.data import ExchangedVolume, RestoreRecord
from zlayer.model.storage.deletion_core import KEPT_S
from zlayer.model.storage.major_upgrades import UPGRADING, Transferred, UpgradeRecord
from zlayer.model.storage.volumes import volume_keys, volume_name
from zlayer.store import replica_views, service_key

log = logging.getLogger(__name__)
Result = TypeVar("Result")

RETRY_S = 5.0  # pause between two attempts to end an interrupted upgrade
SHOW_S = 30.0
READY_S = 30.0  # how long a failed upgrade waits for the old server
KEPT = f"{KEPT_S / 86400:g} days"


class MajorUpgrades:
    """Plans, carries out and undoes upgrades. On the leader, it also ends the interrupted ones."""

    def __init__(self, parts: UpgradeParts, backups: DataBackups, exchanges: DataExchanges) -> None:
        self._parts = parts
        self._tables = parts.tables
        self._cache = parts.cache
        self._nodes = parts.nodes
        self._exchanges = exchanges
        self._versions = MajorVersions(parts.tables, parts.cache, backups, parts.nodes, parts.images)
        self._running: dict[tuple[str, ...], asyncio.Task[Any]] = {}  # by service
        self._changed = parts.cache.changed(parts.tables.data_upgrades, parts.tables.volume_claims)

    async def plan(self, asked: Deployment, unbuilt: Collection[str] = ()) -> Sequence[VersionChange]:
        """Return the upgrades that a deploy needs. `unbuilt`: services whose images do not exist yet. Raises
        ConflictError if one is not possible, or is a downgrade."""
        changes = await self._versions.find_changes(asked, unbuilt)
        for change in changes:
            check_upgrade(change, has_former=self._find_kept(change) is not None)
        return changes

    async def keep_versions(self, asked: Deployment) -> tuple[Deployment, tuple[str, ...]]:
        """Return the spec with the running image of each database whose tag has moved to a version that would convert
        its files, and a warning for each."""
        services, warnings = dict(asked.services), []
        for change in await self._versions.find_moved_tags(asked):
            assert change.before is not None  # noqa: S101 - only deployed services have moved tags
            service, running = change.after.spec, change.before.spec.image
            image = msgspec.structs.replace(service.image, digest=running.digest, architectures=running.architectures)
            services[service.name] = msgspec.structs.replace(service, image=image)
            warnings.append(
                f"{change.name} keeps {change.product} {change.data.major}, although {image.name} is version "
                f"{change.after.major} now. To upgrade its data, write that version into the tag"
                + (", or deploy with --yes" if image.pull_policy == "always" else "")
            )
        return msgspec.structs.replace(asked, services=services), tuple(warnings)

    async def plan_undo(self, earlier: Deployment) -> Sequence[tuple[VersionChange, RestoreRecord]]:
        """Return the services that need their former data to run an earlier revision. Raises ConflictError if that is
        no longer kept, or the revision has a newer version."""
        undone = []
        for change in await self._versions.find_changes(earlier):
            kept = self._find_kept(change)
            if not change.is_downgrade:
                raise ConflictError(
                    f"{change.name} has data of {change.product} {change.data.major}, and that revision has version "
                    f"{change.after.major}",
                    fix="to upgrade the data, deploy its file"
                    + (f"; to use the kept data of that version: {kept.command(change.name)}" if kept else ""),
                )
            if kept is None:
                check_upgrade(change)
            else:
                undone.append((change, kept))
        return undone

    async def upgrade(self, change: VersionChange, author: Author) -> str:
        """Upgrade the data, store a revision with the new image, and wait until that runs. Return a report for users.

        Continues when the caller is cancelled. Raises ConflictError while another operation has the volumes, and
        UpgradeFailedError; the service then runs as before.
        """
        needed = narrow_change(change)
        try:
            if change.product == POSTGRES:
                return await self._complete(change.deployment, needed.after.spec.name, self._upgrade(needed, author))
            versions = change.data.major, change.after.major
            return await self.upgrade_on_copy(change.deployment, needed.after.spec, change.product, versions, author)
        except UpgradeFailedError as exc:
            exc.fix = "; ".join(filter(None, (exc.fix, advise_earlier_deploy(change))))
            raise

    async def upgrade_on_copy(
        self, deployment: str, after: Service, engine: str, versions: tuple[str, str], author: Author
    ) -> str:
        """Like `upgrade`, for an image that converts its files itself: the service gets a copy of its stopped volumes.
        `engine`: for messages, such as MySQL. `versions`: that of the data, and that of `after`."""
        return await self._complete(deployment, after.name, self._copy(deployment, after, engine, versions, author))

    async def undo(
        self, deployment: str, service: str, kept: RestoreRecord, author: Author, spec: Service | None
    ) -> str:
        """Give the service the kept data of an upgrade, and the definition `spec`; None: the one that it had with that
        data. Returns and raises as `upgrade`."""
        return await self._complete(deployment, service, self._undo(deployment, service, kept, author, spec))

    def find_last(self, deployment: str, service: str) -> RestoreRecord | None:
        """Return the record of the service's last exchange of data, if that changed the major version."""
        records = self._list_kept(deployment, service)
        return records[0] if records and records[0].version is not None else None

    async def find_former(self, deployment: str, service: str, former: str) -> RestoreRecord | None:
        """Return the record with this ID, if its exchange changed the major version. Raises ConflictError for the data
        of a restore that the present version cannot read."""
        kept = next((record for record in self._list_kept(deployment, service) if record.id == former), None)
        if kept is None or kept.version is not None:
            return kept
        if any(record.version is not None for record in self._list_kept(deployment, service)):
            keys = tuple(key for one in kept.exchanges for key in (one.volume, one.kept))
            found = await self._nodes.ask(kept.node, FindDataFolders(volumes=keys))
            majors = {folder.major for folder in found.folders}
            if len(majors) > 1:
                raise ConflictError(
                    f"the former data {former} is of another version of PostgreSQL than {deployment}/{service}",
                    fix="first bring back the copy from before the upgrade or its undo: zlayer volume ls",
                )
        return None

    async def _complete(self, deployment: str, service: str, work: Coroutine[Any, Any, Result]) -> Result:
        key = service_key(deployment, service)
        if key in self._running:
            work.close()
            raise ConflictError(f"{deployment}/{service} {UPGRADING}", fix="wait until this has finished")
        return await asyncio.shield(self._start(key, work))

    def _start(self, key: tuple[str, ...], work: Coroutine[Any, Any, Result]) -> asyncio.Task[Result]:
        async def run() -> Result:
            try:
                return await work
            finally:
                del self._running[key]

        task = self._running[key] = asyncio.create_task(run(), name=f"upgrade of {'/'.join(key)}")
        task.add_done_callback(lambda done: done.cancelled() or done.exception())  # the caller may have left
        return task

    async def _upgrade(self, change: VersionChange, author: Author) -> str:
        assert change.before is not None  # noqa: S101 - `plan` has checked it
        deployment, before, after = change.deployment, change.before.spec, change.after.spec
        node, now = self._parts.volumes.node_of(change.data.volume), self._parts.clock.now()
        writable = {volume.name for volume in before.volumes if not volume.read_only}
        shared = {*volume_keys(before, deployment, 1)} & {*volume_keys(after, deployment, 1)}
        keys = sorted((key for key in shared if key[1] in writable), key=lambda key: key != change.data.volume)
        async with self._exchanges.reserved(deployment, after.name, keys, UPGRADING):
            copy = self._exchanges.name_copy(deployment, now).lower()
            stored = await self._nodes.ask(node, FindDatabases(volumes=tuple(keys)))
            record = UpgradeRecord(
                at=now,
                deployment=deployment,
                exchanges=tuple(
                    ExchangedVolume(volume=key, kept=(copy, *key[1:]), node=node) for key in keys if key in stored
                ),
                before=before,
                before_major=change.data.major,
                after=after,
                after_major=change.after.major,
                revision=self._find_deployed(deployment, before.name)[0],
            )
            switch = UpgradeSwitch(self._parts, record)
            counted = await self._carry_out(switch, self._transfer(change, switch, author))
        return (
            f"{change.name} runs PostgreSQL {change.after.major}; checked: {counted.tables} tables, {counted.rows} "
            f"rows. The data of version {change.data.major} is kept for {KEPT}: zlayer restore {change.name} --undo"
        )

    async def _copy(
        self, deployment: str, after: Service, engine: str, versions: tuple[str, str], author: Author
    ) -> str:
        revision, before = self._find_deployed(deployment, after.name)
        known, now = self._cache.snapshot(self._tables.volumes), self._parts.clock.now()
        keys = present_volumes(deployment, before, known, 0)
        if not keys:
            raise ConflictError(f"{deployment}/{after.name} has no named volume that could be copied")
        async with self._exchanges.reserved(deployment, after.name, keys, UPGRADING):
            copy, node_of = self._exchanges.name_copy(deployment, now).lower(), self._parts.volumes.node_of
            record = UpgradeRecord(
                at=now,
                deployment=deployment,
                exchanges=tuple(ExchangedVolume(volume=key, kept=(copy, *key[1:]), node=node_of(key)) for key in keys),
                before=before,
                before_major=versions[0],
                after=after,
                after_major=versions[1],
                revision=revision,
                engine=engine,
            )
            for node in {one.node for one in record.exchanges}:
                await self._parts.images.pull_config(node, after.image)
            switch = UpgradeSwitch(self._parts, record)
            await self._carry_out(switch, switch.give_copy(author))
        return (
            f"{switch.name} runs {switch.title}. The data of version {versions[0]} is kept for {KEPT}: "
            f"zlayer restore {switch.name} --undo"
        )

    async def _transfer(self, change: VersionChange, switch: UpgradeSwitch, author: Author) -> Transferred:
        assert change.before is not None  # noqa: S101 - `plan` has checked it
        record, copies = switch.record, self._parts.copies
        node, password = record.exchanges[0].node, secrets.token_urlsafe(18)
        known = self._cache.snapshot(self._tables.secrets).values()
        usable = {secret.value.name for secret in known if secret.value.lets(change.deployment.lower())}
        await switch.advance("preparing", f"PostgreSQL {record.after_major} starts beside it")
        for service in (record.after, record.before):
            await self._parts.images.pull_config(node, service.image)
        running = self._find_ready(change.deployment, record.before.name)
        shown = await run_command(self._nodes, running, SHOW_LIBRARIES, {}, SHOW_S) if running is not None else ""
        libraries = shown.strip()
        (service,) = define_loader(change, switch.copy, password, usable, libraries).services.values()
        sized = await with_present_sizes(self._nodes, service, record.exchanges)
        defined = Deployment(name=switch.copy, services={sized.name: sized})
        loader = await self._start_server(defined, node, f"PostgreSQL {record.after_major}")
        if running is not None:
            await self._pipe_dumps(running, loader, is_trial=True)
        async with switch.closed(author):
            reading = define_reader(change, switch.copy, password, usable)
            reader = await self._start_server(reading, node, f"PostgreSQL {record.before_major}")
            await switch.advance("closed", "its databases are copied")
            counted = await self._copy_rows(reader, loader, record.exchanges[0])
            await asyncio.gather(copies.stop(reading.name), copies.stop(switch.copy))
            await switch.advance("closed", f"checked: {counted.tables} tables, {counted.rows} rows")
            for one in record.exchanges:
                old, new = (change.data.path, change.after.path) if one.volume == change.data.volume else ((), ())
                await self._nodes.ask(node, CarryFiles(source=one.volume, volume=one.kept, before=old, after=new))
            if not await copies.remove(reading.name):
                raise ConflictError(f"the deployment {reading.name} was not removed")
        return counted

    async def _pipe_dumps(self, source: AllocationStatus, target: AllocationStatus, *, is_trial: bool) -> Transferred:
        call = TransferDatabases(source=ContainerRef.of(source), target=ContainerRef.of(target), is_trial=is_trial)
        return await self._nodes.ask(target.node, call)

    async def _copy_rows(self, reader: AllocationStatus, loader: AllocationStatus, one: ExchangedVolume) -> Transferred:
        try:
            return await self._pipe_dumps(reader, loader, is_trial=False)
        except ZlayerError as exc:
            use = await measure_volume(self._nodes, one.node, one.kept)
            found = await self._nodes.ask(one.node, FindDataFolders(volumes=(one.volume,)))
            if (full := find_full_disk(use, found.free_bytes)) is None:
                raise
            raise ConflictError(full.what, why=exc.summary, fix=full.fix) from exc

    async def _undo(
        self, deployment: str, service: str, kept: RestoreRecord, author: Author, spec: Service | None
    ) -> str:
        assert kept.version is not None  # noqa: S101 - callers pass records of upgrades
        version, name = kept.version, f"{deployment}/{service}"
        async with self._exchanges.reserved(deployment, service, [one.volume for one in kept.exchanges], UPGRADING):
            revision, current = self._find_deployed(deployment, service)
            for one in kept.exchanges:
                if self._parts.volumes.node_of(one.volume) != self._parts.volumes.node_of(one.kept):
                    raise ConflictError(
                        f"the data of {version.engine} {version.major} is on another node",
                        why=f"volume {volume_name(one.volume)} was moved after the upgrade",
                        fix="move it back first: zlayer volume ls, zlayer volume move",
                    )
            newest = next(record.version for record in self._list_kept(deployment, service) if record.version)
            record = UpgradeRecord(
                at=self._parts.clock.now(),
                deployment=deployment,
                exchanges=kept.exchanges,
                before=current,
                before_major=newest.given_major,
                after=spec or define_return(name, version.spec, current),
                after_major=version.major,
                is_undo=True,
                revision=revision,
                engine=version.engine,
            )
            await self._parts.images.pull_config(kept.node, record.after.image)
            switch = UpgradeSwitch(self._parts, record)
            restores = author.restores or version.kept_revision
            await self._carry_out(switch, switch.undo(msgspec.structs.replace(author, restores=restores)))
        return (
            f"{name} runs {switch.title} again, with the data that it last had in that version. The data "
            f"of version {record.before_major}, with all later changes, is kept for {KEPT}: "
            f"zlayer restore {name} --undo"
        )

    async def _carry_out(self, switch: UpgradeSwitch, steps: Coroutine[Any, Any, Result]) -> Result:
        """Run the steps up to the exchange, and wait until the service runs. Raises UpgradeFailedError."""
        record, title = switch.record, switch.title
        what = f"{switch.name} was not changed to {title}, and keeps version {record.before_major} with its data"
        try:
            result = await steps
        except ZlayerError as exc:
            switch.reload()
            if switch.step in ("switched", "starting"):
                raise  # the leader continues
            await switch.settle(exc.summary)
            expected = Expected(deployment=record.deployment, service=record.before.name, is_confirmed=False)
            await self._parts.volumes.running.wait(expected, READY_S)  # so that the command reports a finished state
            raise UpgradeFailedError(what, why=exc.summary, fix=exc.fix) from exc
        await switch.settle()
        if switch.problem:
            what = f"{switch.name} has the data of {title}, but does not run" if record.is_undo else what
            raise UpgradeFailedError(what, why=switch.problem, fix=f"zlayer events {record.deployment}")
        return result

    async def _start_server(self, copy: Deployment, node: NodeId, title: str) -> AllocationStatus:
        """Deploy a temporary server on the node, and wait until it accepts logins. Raises ConflictError."""
        (service,) = copy.services.values()
        key = service_key(copy.name, service.name)
        for volume in volume_keys(service, copy.name, 1):
            async with self._parts.volumes.lock(volume, "is being created", node):
                pass  # binds the server to the node

        def find_problem() -> str:
            views = replica_views(self._cache, self._tables).get(key, ())
            failed = [view.status for view in views if view.status is not None and view.status.last_exit is not None]
            rollout = self._cache.find(self._tables.rollouts, *key).value
            if rollout is not None and rollout.state == "failed":
                return rollout.message
            return failed[0].message or "it has exited" if failed else ""

        await self._parts.copies.place(copy, service.name)
        await self._parts.copies.wait(lambda: bool(find_problem() or self._find_ready(*key)), "/".join(key))
        ready = self._find_ready(*key)
        if ready is None:
            raise ConflictError(f"{title} does not start", why=find_problem())
        return ready

    def _find_ready(self, deployment: str, service: str) -> AllocationStatus | None:
        views = replica_views(self._cache, self._tables).get(service_key(deployment, service), ())
        statuses = (view.status for view in views if view.allocation.desired != "stopped")
        return next((status for status in statuses if status is not None and status.is_ready), None)

    def _find_deployed(self, deployment: str, service: str) -> tuple[int, Service]:
        """Return the deployment's revision and the service. Raises ConflictError."""
        record = self._cache.find(self._tables.deployments, deployment.lower()).value
        if record is None or record.deleting or service not in record.spec.services:
            raise ConflictError(f"{deployment}/{service} is not deployed", fix="deploy it, and repeat this")
        return record.revision, record.spec.services[service]

    def _list_kept(self, deployment: str, service: str) -> Sequence[RestoreRecord]:
        """Return the service's exchanges of data, the newest first."""
        key, records = service_key(deployment, service), self._cache.snapshot(self._tables.data_restores).items()
        own = [record.value for stored, record in records if stored[:2] == key and not record.value.is_loading]
        return sorted(own, key=lambda record: record.at, reverse=True)

    def _find_kept(self, change: VersionChange) -> RestoreRecord | None:
        """Return the newest kept data that the service's new image can read."""
        records = self._list_kept(change.deployment, change.after.spec.name)
        wanted = change.after.major
        return next((one for one in records if one.version and not compare_versions(one.version.major, wanted)), None)

    # -- on the leader -------------------------------------------------------------------------------------------------

    async def watch(self) -> None:
        """One turn of the leader's loop: begin to end interrupted upgrades, then wait."""
        await self._cache.reached(1)
        self.resume()
        await self._changed.wait(timeout_s=RETRY_S if self._cache.snapshot(self._tables.data_upgrades) else None)

    def resume(self) -> Sequence[asyncio.Task[None]]:
        """Start a task for each upgrade whose process was killed, which its missing claim shows."""
        tasks = []
        for key, stored in self._cache.snapshot(self._tables.data_upgrades).items():
            switch, first = UpgradeSwitch(self._parts, stored.value, is_stored=True), stored.value.exchanges[0]
            is_waiting = switch.present() and (first.node,) not in self._cache.snapshot(self._tables.stats)
            if not (key in self._running or self._exchanges.claims.is_held(switch.copy, [first.volume]) or is_waiting):
                tasks.append(self._start(key, self._resume(switch)))
        return tasks

    async def _resume(self, switch: UpgradeSwitch) -> None:
        log.warning("interrupted upgrade", extra={"service": switch.name, "step": switch.record.step})
        try:
            async with self._exchanges.claims.hold_copy(switch.copy, UPGRADING):
                await switch.unlock()
                await switch.settle("the upgrade was interrupted; deploy again")
        except ZlayerError as exc:
            log.warning("upgrade not ended", extra={"service": switch.name, "why": str(exc)})
            await self._parts.clock.sleep(RETRY_S)  # the end of the claim wakes the loop
