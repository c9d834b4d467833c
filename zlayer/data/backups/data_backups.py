"""Backs up the data of services on request, and restores it. The node that has the data does the work."""

import asyncio
import contextlib
import itertools
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from weakref import WeakValueDictionary

import msgspec

from zlayer.base.clock import Clock
from zlayer.data.backups.data_core import (
    definition_of,
    find_failed_dump,
    id_at,
    note_proof,
    note_result,
    sort_backups,
    why_files,
)
from zlayer.data.backups.data_places import DataPlaces, Place
from zlayer.data.backups.proof_core import describe_put_off
from zlayer.data.backups.recovery_core import (
    Holdings,
    is_due,
    is_initial,
    list_moments,
)
from zlayer.data.backups.repositories import DataTargets
from zlayer.data.continuous.records_core import with_former_names
from zlayer.data.databases.passwords import ReadValues, restore_passwords
from zlayer.data.volumes.generations import Generations
from zlayer.data.volumes.lost_data import is_waiting
from zlayer.errors import ConflictError, DataBackupError, NotFoundError, StoreError, ZlayerError
from zlayer.link import Nodes, is_own_removal
from zlayer.link.work import (
    CleanRepository,
    ContainerRef,
    CreateRepository,
    ListBackups,
    OpenRepository,
    SaveData,
)
from zlayer.model.allocation import Allocation, AllocationStatus
from zlayer.model.deployment import Service
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.records import Decision
from zlayer.model.storage.continuous import ContinuousRecord
from zlayer.model.storage.data import (
    CLUSTER_REPOSITORY,
    DataBackup,
    DataPlan,
    Proof,
    Repository,
    RepositoryRecord,
    SaveRequest,
    TargetRecord,
)
from zlayer.model.storage.generations import Stamp
from zlayer.model.storage.own_files import POSTGRES_LOCK, describe_unmounted
from zlayer.model.storage.written_data import runs_postgres
from zlayer.store import Found, Record, Tables, WatchCache, replica_views, service_key

log = logging.getLogger(__name__)


CREATE_S = 60.0  # a server that creates a repository for longer was killed; restic takes seconds
CREATE_TRIES = 60
NO_CONTAINER = ContainerRef(container="", allocation=AllocationId(""))


class DataBackups:
    """Backups of the data of services."""

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        targets: DataTargets,
        clock: Clock,
        nodes: Nodes,
        copy_state: Callable[[str], Awaitable[None]] | None = None,
    ) -> None:
        """`copy_state` brings the cluster's state at a target up to date: a backup needs its secrets."""
        self._copy_state = copy_state
        self._tables = tables
        self._cache = cache
        self.targets = targets
        self._clock = clock
        self._nodes = nodes
        self.places = DataPlaces(tables, cache)
        self.generations = Generations(tables, cache, clock, nodes)
        self._turns: WeakValueDictionary[tuple[str, ...], asyncio.Lock] = WeakValueDictionary()  # by service
        self._running: set[asyncio.Task[DataBackup]] = set()

    def list(self, deployment: str, service: str) -> Sequence[DataBackup]:
        """Return the backups of a service, the newest first. Raises NotFoundError when it never existed."""
        backups = self._stored(deployment, service)
        if not backups and service_key(deployment, service) not in self._cache.snapshot(self._tables.data_continuous):
            self._check_service(deployment, service)
        return backups

    def _stored(self, deployment: str, service: str) -> Sequence[DataBackup]:
        return sort_backups(self._by_service().get(service_key(deployment, service), ()), self._clock.now())

    def _by_service(self) -> Mapping[tuple[str, ...], Sequence[DataBackup]]:
        return self._cache.memoize("backups by service", (self._tables.data_backups,), self._index_backups)

    def _index_backups(self, _: object) -> Mapping[tuple[str, ...], Sequence[DataBackup]]:
        by_service: dict[tuple[str, ...], list[DataBackup]] = {}
        for key, record in self._cache.snapshot(self._tables.data_backups).items():
            if not record.value.is_expired:
                by_service.setdefault(key[:2], []).append(record.value)
        return by_service

    def _index_leftovers(self, _: object) -> Mapping[str, Sequence[DataBackup]]:
        by_deployment: dict[str, list[DataBackup]] = {}
        for (deployment, service), backups in self._by_service().items():
            if self.places.find_service(deployment, service) is None:
                by_deployment.setdefault(deployment, []).extend(backups)
        return by_deployment

    def find_changes(self, deployment: str, service: str) -> ContinuousRecord:
        """Return the record of a service's continuous backup, with the histories that it had under other names."""
        key, records = service_key(deployment, service), self._cache.snapshot(self._tables.data_continuous)
        record = records[key].value if key in records else ContinuousRecord()
        if not record.volume or self.places.find_service(*key) is None:
            return record
        same = {
            other[1]: one.value
            for other, one in records.items()
            if (other[0], one.value.volume) == (key[0], record.volume)
        }
        return with_former_names(record, {name: one for name, one in same.items() if name != service})

    def holdings(self, deployment: str, service: str) -> Holdings:
        """Return what the targets have of a service. Asks no target."""
        volumes = (stored.value for stored in self.generations.list_volumes(deployment, service))
        tables = self._tables.deployments, self._tables.data_backups
        leftovers = self._cache.memoize("leftovers by deployment", tables, self._index_leftovers)
        return Holdings(
            is_released=any(0 < one.released_at == one.replaced_at for one in volumes),
            lineage=self.targets.lineage,
            generation=self.generations.of_service(deployment, service),
            backups=self._stored(deployment, service),
            moments=list_moments(self.find_changes(deployment, service)),
            spec=self.places.find_service(deployment, service),
            leftovers=leftovers.get(deployment.lower(), ()),
            now=self._clock.now(),
        )

    async def refresh(self, deployment: str) -> int:
        """Like `search_targets`, but return only the number of added backups."""
        added, _ = await self.search_targets(deployment)
        return added

    async def search_targets(self, deployment: str) -> tuple[int, Sequence[ZlayerError]]:
        """Add the backups at all targets that this cluster does not know, for example after a restore of its state.
        Return their number, and an error for each target that was not read. Raises DataBackupError, MissingToolError,
        if all targets fail."""
        count = 0
        errors: list[ZlayerError] = []
        absent: list[ZlayerError] = []
        for view in self.targets.list():
            try:
                added = await self.search_target(view.name, deployment)
            except ZlayerError as exc:  # for example a folder of a lost server
                log.warning("backups not listed", extra={"target": view.name, "why": str(exc)})
                errors.append(exc)
                continue
            if added is None and (absence := await self.find_absence(view.name)) is not None:
                absent.append(absence)
            count += added or 0
        if errors and len(errors) == len(self.targets.list()):
            raise errors[0]
        return count, (*errors, *absent)

    async def search_target(self, target: str, deployment: str) -> int | None:
        """Like `search_targets`, for one target. Return None if it has listed nothing."""
        records, count = self._tables.data_backups, 0
        stored, orphans = self._cache.snapshot(records), self._find_orphans()
        known = tuple(key[2] for key in stored if key[0] == deployment.lower() and key not in orphans)
        _, repository = await self.targets.open(target, deployment)
        listed = await self._nodes.ask(self._nodes.own, ListBackups(repository=repository, known=known))
        for backup in listed:
            key = (*service_key(deployment, backup.service), backup.id)
            orphan = orphans.get(key)
            found = msgspec.structs.replace(orphan.value if orphan else backup, target=target)
            # A record that was written meanwhile stays: it may have a proof
            is_same = records.compare(orphan or Found(key, None, 0))
            count += bool(await self._cache.write(self._tables, (is_same,), (records.op_put(key, found),)))
        return count if listed else None

    async def search_orphans(self) -> None:
        """Look for the backups of removed targets at the present ones, which may be the same under another name.
        Problems are only logged."""
        for deployment in sorted({key[0] for key in self._find_orphans()}):
            with contextlib.suppress(ZlayerError):
                await self.search_targets(deployment)

    def _find_orphans(self) -> Mapping[tuple[str, ...], Record[DataBackup]]:
        """Return the backups whose target was removed."""
        names, records = {view.name for view in self.targets.list()}, self._cache.snapshot(self._tables.data_backups)
        return {key: record for key, record in records.items() if record.value.target not in names}

    async def find_absence(self, target: str) -> ZlayerError | None:
        """Return an error if a target lacks the repository that it got when it was added. A folder that is not mounted
        would otherwise look like a target without backups."""
        _, repository = await self.targets.open(target, CLUSTER_REPOSITORY)
        try:
            await self._nodes.ask(self._nodes.own, OpenRepository(repository=repository))
        except ZlayerError as exc:
            log.warning("backups not listed", extra={"target": target, "why": str(exc)})
            return exc
        return None

    async def create(self, deployment: str, service: str, target: str = "", *, keep_s: float = 0.0) -> DataBackup:
        """Back up a service now. Continues when the caller is cancelled, because its client may have disconnected.

        `keep_s`: how long it stays at least. Raises NotFoundError, ConflictError, DataBackupError, UnreachableError.
        """
        task = asyncio.create_task(
            self.make(deployment, service, target, is_scheduled=False, keep_s=keep_s),
            name=f"backup {deployment}/{service}",
        )
        self._running.add(task)
        task.add_done_callback(self._running.discard)
        return await asyncio.shield(task)

    async def make(
        self, deployment: str, service: str, target: str = "", *, is_scheduled: bool = True, keep_s: float = 0.0
    ) -> DataBackup:
        """Like `create`, but a cancellation stops the backup. A failure counts for the schedule only if
        `is_scheduled`."""
        started_at, (first, *others) = self._clock.now(), self.targets_of(deployment, service)
        try:
            backup = await self._make_in_turn(
                deployment, service, target or first, is_scheduled=is_scheduled, keep_s=keep_s
            )
        except ZlayerError as exc:
            if is_own_removal(exc):
                raise
            if is_scheduled:
                await self._note_result(deployment, service, started_at, exc.summary)
            elif isinstance(exc, DataBackupError):
                await self._note_asked(target or first, deployment, service, exc.summary)
            if isinstance(exc, DataBackupError) and others and not target:
                other = f"to use another target: zlayer backup create {deployment}/{service} --to {others[0]}"
                exc.fix = f"{exc.fix}; {other}" if exc.fix else other
            raise
        if not self.find_due(deployment, service):
            await self._note_result(deployment, service, started_at, "")
        return backup

    async def make_due(self, deployment: str, service: str) -> Sequence[DataBackup]:
        """Back up a service to each target whose scheduled backup is missing, and return the new backups. A target that
        fails stops no other; the plan then has its error."""
        started_at, has_several = self._clock.now(), len(self.targets_of(deployment, service)) > 1
        made, problems = [], []
        for target in self.find_due(deployment, service):
            try:
                made.append(await self._make_in_turn(deployment, service, target, is_scheduled=True))
            except ZlayerError as exc:
                if self.find_switch(deployment, service) or is_own_removal(exc):  # the backup stays due
                    return made
                problems.append(f"target {target}: {exc.summary}" if has_several else exc.summary)
        await self._note_result(deployment, service, started_at, "; ".join(problems))
        return made

    def find_switch(self, deployment: str, service: str) -> str:
        """Like `DataPlaces.find_switch`. A volume has its next generation from the lock on, and its next data later."""
        records = (stored.value for stored in self.generations.list_volumes(deployment, service))
        locked = (one.busy for one in records if one.is_busy(self._clock.now()))
        return self.places.find_switch(deployment, service) or next(locked, "")

    def targets_of(self, deployment: str, service: str) -> Sequence[str]:
        """Return the names of the service's targets; the only name is empty if there is no target."""
        record = self._cache.snapshot(self._tables.deployments).get((deployment.lower(),))
        spec = record.value.spec.services.get(service) if record is not None else None
        policy, default = spec.backup if spec is not None else None, self.targets.default_policy
        first, with_all = [view.name for view in self.targets.list()[:1]], default.to if default is not None else ()
        if policy is None:
            return with_all or first or [""]
        return policy.to or list(dict.fromkeys((*first, *with_all))) or [""]

    def find_due(self, deployment: str, service: str) -> Sequence[str]:
        """Return the targets that lack the service's last scheduled backup, or a backup of its present data."""
        plan = self._cache.find(self._tables.data_plans, *service_key(deployment, service)).value
        if plan is None:
            return ()
        holdings = self.holdings(deployment, service).without_moments()
        return [name for name in self.targets_of(deployment, service) if is_due(holdings.at_targets([name]), plan.line)]

    async def _make_in_turn(
        self, deployment: str, service: str, target: str, *, is_scheduled: bool, keep_s: float = 0.0
    ) -> DataBackup:
        """Make a backup when the service's previous one has ended, and copy the cluster's state to its target."""
        try:
            async with self._turns.setdefault(service_key(deployment, service), asyncio.Lock()):
                backup = await self._make(deployment, service, target, is_scheduled=is_scheduled, keep_s=keep_s)
            await self.copy_state(backup.target)
        except ZlayerError as exc:
            log.error("data not backed up", extra={"service": f"{deployment}/{service}", "why": str(exc)})
            raise
        await self._note_asked(backup.target, deployment, service, "")
        log.info("data backed up", extra={"service": f"{deployment}/{service}", "backup": backup.id})
        return backup

    async def copy_state(self, target: str) -> None:
        """Bring the cluster's state at a target up to date."""
        if self._copy_state is not None:
            await self._copy_state(target)

    def find_failed_dump(self, backup: DataBackup) -> DataBackup | None:
        """Return the dump whose failed proof makes zlayer copy the files of this backup's service instead."""
        return find_failed_dump(self._stored(backup.deployment, backup.service), backup.definition)

    async def _make(
        self, deployment: str, service: str, target: str, *, is_scheduled: bool, keep_s: float
    ) -> DataBackup:
        self._check_service(deployment, service)
        if is_waiting(self._cache, self._tables, deployment, service):
            raise ConflictError(f"{deployment}/{service} waits for its data", fix="zlayer restore --all")
        places = self.places.find(deployment, service)
        await self.generations.follow(deployment, service, asks_again=True)  # now it knows of these replicas' starts
        if activity := self.find_switch(deployment, service):
            raise ConflictError(f"{deployment}/{service} {activity}", fix="wait until this has finished")
        spec, is_running = places[0].spec, places[0].status is not None
        _check_data_folder(spec, places[0].status)
        holdings, plan = (
            self.holdings(deployment, service),
            self._cache.find(self._tables.data_plans, *service_key(deployment, service)).value,
        )
        now, used = holdings.now, {one.id for one in holdings.backups}
        target_name, repository = await self.targets.open(target, deployment, holdings.generation)
        await self.create_repository(target_name, deployment, repository)
        method = spec.backup.method if spec.backup is not None else "auto"
        note = why_files(self._stored(deployment, service), definition_of(spec)) if method == "auto" else ""
        done = begun = DataBackup(
            id=next(name for at in itertools.count(now) if (name := id_at(at)) not in used),
            deployment=places[0].deployment,
            service=service,
            method=method if is_running and not note else "files",
            made_at=now,
            target=target_name,
            image=spec.image.name,
            note=note,
            definition=definition_of(spec),
            node=places[0].node,
            stamp=Stamp.read(repository.tags),
            is_initial=is_scheduled and plan is not None and is_initial(holdings, plan.line),
            kept_until=now + keep_s if keep_s else 0.0,
        )
        for place in places:
            done = await self._save(place, repository, done, has_more=place is not places[-1])
            if done.content:  # a dump has the data of all replicas
                break
        done = msgspec.structs.replace(done, stamp=begun.stamp, is_initial=begun.is_initial)  # an older node drops them
        record_key = (*service_key(deployment, service), done.id)
        writes = [self._tables.data_backups.op_put(record_key, done)]
        if done.note and not any(earlier.note for earlier in self._stored(deployment, service)[:1]):
            message = f"its files are backed up instead of a dump: {done.note}"
            event = Decision(
                at=now, kind="backup", deployment=done.deployment, service=service, message=message, level="warning"
            )
            writes.append(self._tables.op_put_decision(event))
        await self._cache.write(self._tables, (), writes)
        await self._change_plan(record_key[:2], lambda plan: msgspec.structs.replace(plan, note=done.note))
        return done

    async def _save(self, place: Place, repository: Repository, backup: DataBackup, *, has_more: bool) -> DataBackup:
        """Add the data of one replica to a backup."""
        request = SaveRequest(
            repository=repository,
            backup=msgspec.structs.replace(backup, parts=()),
            spec=place.spec,
            replica=place.replica,
            held=self.places.find_writers(place),
            has_more=has_more,
            earlier=backup.parts,
        )
        if place.status is not None:
            return await self._nodes.ask(
                place.status.node, SaveData(place=ContainerRef.of(place.status), request=request)
            )
        stopped = msgspec.structs.replace(request, backup=msgspec.structs.replace(request.backup, method="files"))
        return await self._nodes.ask(place.node, SaveData(place=NO_CONTAINER, request=stopped))

    async def create_repository(self, target: str, name: str, repository: Repository) -> None:
        """Create the repository of this name before its first backup. Waits while another server does. Raises
        ConflictError, DataBackupError."""
        records, key = self._tables.data_repositories, (target, name.lower())
        for _ in range(CREATE_TRIES):
            stored, now = await records.get(*key), self._clock.now()
            known = stored.value or RepositoryRecord()
            if known.made_at >= self.targets.changed_at:  # a changed target may have another repository
                return
            if known.busy_until <= now:
                busy = RepositoryRecord(busy_until=now + CREATE_S)
                if await records.put(key, busy, if_revision=stored.mod_revision):
                    try:
                        await self._nodes.ask(self._nodes.own, CreateRepository(repository=repository))
                    except BaseException:
                        await asyncio.shield(records.delete(key))
                        raise
                    await records.put(key, RepositoryRecord(made_at=self._clock.now()))
                    return
            await asyncio.sleep(CREATE_S / CREATE_TRIES)
        raise ConflictError(f"the repository of {name} at {target} is being created", fix="try again")

    async def _note_result(self, deployment: str, service: str, started_at: float, problem: str) -> None:
        now = self._clock.now()
        key = service_key(deployment, service)
        await self._change_plan(key, lambda plan: note_result(plan, started_at, problem, now))

    async def _note_asked(self, target: str, deployment: str, service: str, problem: str) -> None:
        """Store why a backup that a user asked for failed. Empty `problem`: a backup is good, which ends that."""
        name = "/".join(service_key(deployment, service))

        def change(record: TargetRecord) -> TargetRecord | None:
            failed = {key: value for key, value in record.failed_backups.items() if key != name}
            if problem:
                failed[name] = (self._clock.now(), problem)
            return msgspec.structs.replace(record, failed_backups=failed) if failed != record.failed_backups else None

        try:
            await self._cache.update(self._tables, self._tables.data_targets, (target,), change)
        except StoreError as exc:  # the caller needs the result of the backup
            log.warning("result of a backup not stored", extra={"service": name, "why": str(exc)})

    async def note_proof(self, backup: DataBackup, proof: Proof) -> DataBackup:
        """Store the result of a restore as a test, and return the backup with it."""
        key = service_key(backup.deployment, backup.service)
        proven = msgspec.structs.replace(backup, proof=proof)
        write = self._tables.data_backups.op_put((*key, backup.id), proven)
        if proof.is_put_off:  # the backup keeps its last result
            write = self._tables.op_put_decision(describe_put_off(backup, proof))
        await self._cache.write(self._tables, (), (write,))
        # Otherwise the schedule makes a new backup
        if not proof.problem or proof.is_put_off or proof.definition == backup.definition:
            await self._change_plan(key, lambda plan: note_proof(plan, proof))
        return proven

    async def _change_plan(self, key: tuple[str, ...], change: Callable[[DataPlan], DataPlan]) -> None:
        """Change the plan of a service, if it has a schedule."""
        await self._cache.update(self._tables, self._tables.data_plans, key, change)

    async def remove(self, backups: Sequence[DataBackup], *, waits: bool = True) -> None:
        """Remove backups of one service from their target. They are no longer listed even if that fails.

        `waits`: while the repository is locked. Raises ConflictError when no node has the service's data,
        DataBackupError, UnreachableError.
        """
        records = self._tables.data_backups
        keys = {backup.id: (*service_key(backup.deployment, backup.service), backup.id) for backup in backups}
        marks = [
            records.op_put(keys[backup.id], msgspec.structs.replace(backup, is_expired=True))
            for backup in backups
            if not backup.is_expired
        ]
        if marks:
            await self._cache.write(self._tables, (), marks)
        for target in {backup.target for backup in backups}:
            there = [backup for backup in backups if backup.target == target]
            _, repository = await self.targets.open(target, there[0].deployment)
            node = self._node_for_removal(there[0])
            snapshots = [part.snapshot for backup in there for part in (*backup.parts, *backup.files)]
            snapshots += [backup.content for backup in there]
            await self._nodes.ask(node, CleanRepository(repository=repository, snapshots=tuple(snapshots), waits=waits))
            await self._cache.write(self._tables, (), [records.op_delete(keys[backup.id]) for backup in there])

    def _node_for_removal(self, backup: DataBackup) -> NodeId:
        """Return the node that has the service's data, or had it before the service was removed."""
        if self.places.find_service(backup.deployment, backup.service) is not None:
            return self.places.find(backup.deployment, backup.service)[0].node
        return backup.node if (backup.node,) in self._cache.snapshot(self._tables.nodes) else self._nodes.own

    async def restore_passwords(self, deployment: str, service: str, read_values: ReadValues) -> Sequence[str]:
        """Give a database with older data its present passwords. Return the secrets that it still refuses."""
        return await restore_passwords(self._tables, self._cache, self._nodes, deployment, service, read_values)

    def is_running(self, deployment: str, service: str) -> bool:
        """Return whether the service has a running replica."""
        with contextlib.suppress(ConflictError):
            return bool(self.find_replica(deployment, service))
        return False

    def find_replica(self, deployment: str, service: str) -> tuple[AllocationStatus, Allocation]:
        """Return a running replica of the service. Raises ConflictError when there is none."""
        views = replica_views(self._cache, self._tables).get(service_key(deployment, service), ())
        running = [view for view in views if view.status is not None and view.status.phase == "running"]
        view = min(running, key=lambda view: (view.silent_since is not None, view.allocation.replica), default=None)
        if view is None or view.status is None:
            raise ConflictError(
                f"{deployment}/{service} does not run",
                why="this needs the running service",
                fix=f"zlayer start {deployment}/{service}",
            )
        return view.status, view.allocation

    def _check_service(self, deployment: str, service: str) -> None:
        """Raise NotFoundError when no such service is deployed."""
        record = self._cache.snapshot(self._tables.deployments).get((deployment.lower(),))
        if record is None:
            raise NotFoundError(f"there is no deployment {deployment}")
        if service not in record.value.spec.services:
            names = ", ".join(record.value.spec.services)
            raise NotFoundError(f"there is no service {deployment}/{service}", why=f"there are: {names}")


def _check_data_folder(spec: Service, status: AllocationStatus | None) -> None:
    """Raise ConflictError if the only volume of a database lacks its data. Further volumes still need their backup."""
    for path in status.unmounted_databases if status is not None else ():
        if path.endswith(POSTGRES_LOCK) and runs_postgres(spec) and sum(not one.read_only for one in spec.volumes) == 1:
            what, fix = describe_unmounted(path)
            raise ConflictError(what, fix=fix)
