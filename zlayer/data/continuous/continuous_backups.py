"""Tells the node of each database with `backup.continuous` where its changes go, and records what that node reports.

The node uploads without the servers. For a service that does not run, the leader reads the targets itself.
"""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from functools import partial

import msgspec

from zlayer.base.clock import Clock
from zlayer.data.backups.data_backups import DataBackups
from zlayer.data.backups.recovery_core import find_emptied_at
from zlayer.data.backups.restore_choice_core import choose_default
from zlayer.data.continuous.records_core import (
    note_proof,
    note_report,
    note_spans,
    with_targets,
)
from zlayer.data.databases.running import find_running
from zlayer.data.node_calls import run_command
from zlayer.data.volumes.lost_data import is_waiting
from zlayer.errors import DataBackupError, NotFoundError, UnreachableError, ZlayerError
from zlayer.link import Nodes
from zlayer.link.work import HoldChanges, SurveyChanges, UploadChanges
from zlayer.model.allocation import AllocationStatus
from zlayer.model.deployment import Deployment, Service
from zlayer.model.records import Decision
from zlayer.model.storage.continuous import (
    ChangeReport,
    ChangeTarget,
    ContinuousRecord,
    TargetChanges,
    continuous_policy,
)
from zlayer.model.storage.data import NO_REPOSITORY, NO_TARGET, Proof
from zlayer.model.storage.histories_core import pieces_repository
from zlayer.model.storage.moments_core import Covering
from zlayer.model.storage.replication_slots import OWN_SLOTS, find_obstacle, psql_command
from zlayer.model.storage.written_data import find_database
from zlayer.store import Tables, WatchCache, replica_views, service_key

log = logging.getLogger(__name__)

ASK_S = 5.0  # between two calls to a node, and the time for its answer
RETRY_S = 60.0  # after a target has failed
SURVEY_RETRY_S = 3600.0
EXPIRE_S = 86400.0  # for the changes of services that no longer upload
FIRST_EXPIRE_S = 3600.0  # after a restore of the state, an operator may deploy the missing services first
HOLD_S = 86400.0
ServiceKey = tuple[str, ...]
_SETTINGS = f"""\
select current_setting('server_version_num'), current_setting('wal_level'), (select count(*) - 2 from pg_tablespace),
    (select string_agg(slot_name, ', ' order by slot_name) from pg_replication_slots
    where not {OWN_SLOTS} and not temporary and current_setting('max_slot_wal_keep_size', true) = '-1');
"""  # noqa: S608 - constants


class ContinuousBackups:
    """Continuous backups of all services. Methods may raise StoreError."""

    def __init__(self, tables: Tables, cache: WatchCache, backups: DataBackups, clock: Clock, nodes: Nodes) -> None:
        """`clock`: the wall clock."""
        self._tables = tables
        self._cache = cache
        self._backups = backups
        self._clock = clock
        self._nodes = nodes
        self._created: set[tuple[ServiceKey, str]] = set()  # services and targets
        self._creation_problems: dict[tuple[ServiceKey, str], str] = {}

    def find(self, deployment: str, service: str) -> ContinuousRecord:
        """Return what the service's targets can restore, as last reported."""
        holdings = self._backups.holdings(deployment, service)
        lacks_data = is_waiting(self._cache, self._tables, deployment, service)
        readable = [
            name for (name,), one in self._cache.snapshot(self._tables.data_targets).items() if not one.value.problem
        ]
        chosen = choose_default(holdings, readable, is_waiting=lacks_data)
        return msgspec.structs.replace(
            self._backups.find_changes(deployment, service),
            emptied_at=0.0 if lacks_data else find_emptied_at(holdings),
            default="now" if isinstance(chosen, Covering) else chosen.id if chosen else "",
        )

    async def open(self, target: str, deployment: str, service: str) -> ChangeTarget:
        """Return the service's repositories at a target. Raises NotFoundError, SealError."""
        generation = self._backups.generations.of_service(deployment, service)
        name, bases = await self._backups.targets.open(target, deployment, generation)
        _, pieces = await self._backups.targets.open(target, pieces_repository(deployment, service), generation)
        record = self._cache.find(self._tables.data_targets, name).value
        return ChangeTarget(name=name, bases=bases, pieces=pieces, changed_at=record.changed_at if record else 0.0)

    @contextlib.asynccontextmanager
    async def held(self, deployment: str, service: str) -> AsyncIterator[None]:
        """Let a running database upload its last changes, and update its record. Inside the `async with`, its node
        removes no snapshot. A node or target that does not answer is no error: the record shows what was uploaded."""
        key = service_key(deployment, service)
        async with contextlib.AsyncExitStack() as stack:
            if (replica := self._find_replica(key)) is not None:
                with contextlib.suppress(ZlayerError, TimeoutError, StopAsyncIteration):
                    stream = self._nodes.stream(replica.node, HoldChanges(allocation=replica.id, most_s=HOLD_S))
                    await stack.enter_async_context(contextlib.aclosing(stream))
                    async with asyncio.timeout(RETRY_S):
                        answer = await anext(stream)
                    await self._note_reports(key, msgspec.json.decode(answer, type=tuple[ChangeReport, ...]))
            yield

    async def survey(self, deployment: str, service: str, target: str, *, keep_s: float | None = None) -> None:
        """Read a target, and update its entry in the service's record. With `keep_s`, first remove what has expired.
        Raises NotFoundError, DataBackupError, MissingToolError."""
        call = SurveyChanges(target=await self.open(target, deployment, service), service=service, keep_s=keep_s)
        spans = await self._nodes.ask(self._nodes.own, call)

        def change(known: TargetChanges) -> TargetChanges | None:
            return note_spans(known, spans) if spans or known.is_active else None

        await self._change_targets(service_key(deployment, service), {target: change})

    async def refresh(self, deployment: str, service: str = "", target: str = "") -> Sequence[ZlayerError]:
        """Read the targets of which no running database reports; empty `service`: for all of the deployment. Return an
        error for each that was not read. `target`: only this one."""
        keys = {*self._services(), *self._cache.snapshot(self._tables.data_continuous)}
        existing, errors = [view.name for view in self._backups.targets.list()], []
        names = {service, *(one.span.service for one in self._backups.holdings(deployment, service).moments)}
        is_rehearsal = self._backups.targets.lineage.is_rehearsal  # its databases upload nothing
        for key in sorted(key for key in keys if key[0] == deployment.lower() and (not service or key[1] in names)):
            spec, is_running = self._services().get(key), not is_rehearsal and self._find_replica(key) is not None
            if spec is not None and not is_running:  # a restored state may be older than the service's first upload
                wanted, policy = self._backups.targets_of(*key), continuous_policy(spec)
                await self._change(key, partial(with_targets, wanted=wanted, existing=existing, policy=policy))
                if (database := find_database(spec)) is not None:  # finds the histories from before a rename
                    await self._change(key, partial(msgspec.structs.replace, volume=database.volume))
            for known in self._backups.find_changes(*key).targets:
                if known.target in existing and target in ("", known.target) and not (known.is_active and is_running):
                    try:
                        await self.survey(key[0], key[1], known.target)
                    except ZlayerError as exc:
                        # The histories of a former name are in that name's repository
                        has_uploaded = any(not span.service for span in known.spans)
                        errors += [exc] if has_uploaded or NO_REPOSITORY not in exc.why else []
        return errors

    async def note_proof(self, deployment: str, service: str, covering: Covering, proof: Proof) -> None:
        """Store the result of a test of a target's newest moment."""
        change = partial(note_proof, history=covering.span.history, proof=proof)
        await self._change_targets(service_key(deployment, service), {covering.target: change})

    async def remove_all(self, deployment: str, service: str) -> int:
        """Remove the histories of a service that is not deployed, and return their number. Raises DataBackupError."""
        count = 0
        for known in self.find(deployment, service).targets:
            with contextlib.suppress(NotFoundError):  # the target was removed
                target = await self.open(known.target, deployment, service)
                await self._nodes.ask(self._nodes.own, SurveyChanges(target=target, service=service, removes_all=True))
                count += len(known.spans)
            await self._change_targets(service_key(deployment, service), {known.target: lambda _: None})
        return count

    async def warnings(self, asked: Deployment) -> tuple[str, ...]:
        """Return the warnings of a deploy that switches the function on for a running database."""
        warnings = []
        for name, service in asked.services.items():
            key = service_key(asked.name, name)
            if continuous_policy(service) is None or key in self._services():
                continue
            if not self._backups.targets.list():
                warnings.append(f"the changes of {name} are uploaded nowhere: zlayer backup target add NAME ADDRESS")
            if (replica := self._find_replica(key)) is None or replica.asleep or replica.frozen:
                continue
            with contextlib.suppress(ZlayerError, TimeoutError, ValueError):  # `status` reports what is wrong
                output = await run_command(self._nodes, replica, psql_command(_SETTINGS), {}, ASK_S)
                version, wal_level, tablespaces, slots = output.strip().split("|")
                if obstacle := find_obstacle(int(version), wal_level, int(tablespaces)):
                    warnings.append(f"{name} cannot have a continuous backup as it runs now: {obstacle}")
                if slots:
                    warnings.append(
                        f"the replication slots {slots} of {name} are given up when they hold more than a quarter of "
                        "the free disk; for another limit, set max_slot_wal_keep_size"
                    )
        return tuple(warnings)

    # -- the leader's loop ---------------------------------------------------------------------------------------------

    async def watch(self) -> None:
        """The leader's loop. Each call to a node or target has its own task, so that none waits for another."""
        await self._cache.reached(1)
        tables, cache, loop = self._tables, self._cache, asyncio.get_running_loop()
        deployed = cache.changed(tables.deployments, tables.data_continuous)
        changed = cache.changed(
            tables.deployments, tables.data_continuous, tables.status, tables.allocations, tables.data_targets
        )
        jobs: dict[tuple[object, ...], asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as group:
            while True:
                wanted = {} if cache.is_stale else self._find_jobs()
                for name in () if cache.is_stale else jobs.keys() - wanted.keys():
                    jobs.pop(name).cancel()
                for name in wanted.keys() - jobs.keys():
                    jobs[name] = group.create_task(self._repeat(wanted[name]), name=f"changes: {name[:2]}")
                woken_at = loop.time()
                await (changed if jobs else deployed).wait()
                await asyncio.sleep(max(0.0, woken_at + 0.2 - loop.time()))  # statuses of large clusters change often

    def _find_jobs(self) -> Mapping[tuple[object, ...], Callable[[], Awaitable[float | None]]]:
        """Return the work by what it depends on: a job starts again when its name changes."""
        services, records = self._services(), self._cache.snapshot(self._tables.data_continuous)
        jobs: dict[tuple[object, ...], Callable[[], Awaitable[float | None]]] = {}
        for key in services.keys() | records.keys():
            service, version = services.get(key), self._backups.targets.changed_at
            wanted = tuple(self._backups.targets_of(*key)) if service is not None else ()
            existing = tuple(view.name for view in self._backups.targets.list())
            policy, replica = service and continuous_policy(service), self._find_replica(key)
            state = (wanted, existing, policy, version, replica and (replica.container, replica.health))
            jobs["ask", key, state] = partial(self._ask, key, wanted, existing)
            views = replica_views(self._cache, self._tables).get((key[0], key[1]), ())
            is_stopped = all(one.allocation.desired == "stopped" and not _is_alive(one.status) for one in views)
            for known in self._backups.find_changes(*key).targets:
                if known.target not in existing:
                    continue
                if known.is_active:
                    jobs["create", key, known.target, version] = partial(self._create, key, known.target)
                if known.is_active and known.spans:  # a new machine needs the deployment that belongs to the rows
                    revision = self._cache.find(self._tables.deployments, key[0]).mod_revision
                    jobs["state", key, known.target, revision] = partial(self._backups.copy_state, known.target)
                if is_stopped or (not known.is_active and key in self._all_services()):
                    jobs["survey", key, known.target, known.is_active] = partial(self._survey_once, key, known)
                if not known.is_active:
                    jobs["expire", key, known.target] = partial(self._expire, key, known)
        return jobs

    async def _repeat(self, job: Callable[[], Awaitable[float | None]]) -> None:
        """Run a job until it returns no pause."""
        while True:
            try:
                pause_s = await job()
            except ZlayerError as exc:
                log.warning("continuous backup not followed", extra={"why": str(exc)})
                pause_s = RETRY_S
            if pause_s is None:
                return
            await asyncio.sleep(pause_s)

    async def _ask(self, key: ServiceKey, wanted: Sequence[str], existing: Sequence[str]) -> float | None:
        service = self._services().get(key)
        policy = continuous_policy(service) if service is not None else None
        if service is None and (former := self._find_replica(key)) is not None:
            try:  # before the record changes, which may remove the reason for this job
                async with asyncio.timeout(ASK_S):
                    await self._nodes.ask(former.node, UploadChanges(allocation=former.id, targets=()))
            except (UnreachableError, TimeoutError):
                return ASK_S
        await self._change(key, lambda record: with_targets(record, wanted, existing, policy))
        if service is None:
            return None
        if (database := find_database(service)) is not None:
            await self._change(key, partial(msgspec.structs.replace, volume=database.volume))
        if (replica := self._find_replica(key)) is None:
            scale = self._cache.find(self._tables.scale, *key).value
            if scale is not None and scale.wanted == 0:  # its regular backup has the files
                rest = partial(msgspec.structs.replace, waiting_since=0.0, problem="")
                await self._change_targets(key, dict.fromkeys(wanted, rest))
            return ASK_S
        try:
            if not await self._backups.generations.follow(key[0], key[1]):
                return 1.0
        except UnreachableError:
            return ASK_S
        generation = self._backups.generations.of_service(*key)
        targets, problems = [], {}
        for name in wanted:
            try:
                target = await self.open(name, *key)
            except NotFoundError as exc:
                problems[name] = exc.summary if name else NO_TARGET
                continue
            is_created = await self._is_created(key, name)
            targets.append(msgspec.structs.replace(target, is_created=is_created))
            if not is_created and (problem := self._creation_problems.get((key, name))):
                problems[name] = problem
        if generation != self._backups.generations.of_service(*key):  # the replica has the data that is being replaced
            return 1.0
        try:
            async with asyncio.timeout(ASK_S):
                reports = await self._nodes.ask(replica.node, UploadChanges(allocation=replica.id, targets=(*targets,)))
        except (UnreachableError, TimeoutError):  # the node has its own problem, and may still upload
            return ASK_S
        failed = [ChangeReport(target=name, problem=problem) for name, problem in problems.items()]
        await self._note_reports(key, [*reports, *failed])
        is_new = not reports or any(not report.spans and not report.problem for report in reports)
        return 1.0 if is_new and not problems else ASK_S

    async def _is_created(self, key: ServiceKey, target: str) -> bool:
        """Return whether the repositories were ever created, also under an earlier leader. That of pieces is last."""
        if (key, target) not in self._created:
            record = (await self._tables.data_repositories.get(target, pieces_repository(*key))).value
            self._created |= {(key, target)} if record is not None and record.made_at else set()
        return (key, target) in self._created

    async def _create(self, key: ServiceKey, name: str) -> None:
        target, place = await self.open(name, *key), (key, name)
        try:
            await self._backups.create_repository(name, key[0], target.bases)
            await self._backups.create_repository(name, pieces_repository(*key), target.pieces)
        except ZlayerError as exc:
            self._creation_problems[place] = exc.summary
            raise
        self._creation_problems.pop(place, None)

    async def _survey_once(self, key: ServiceKey, known: TargetChanges) -> float | None:
        with contextlib.suppress(DataBackupError):  # the checks of targets report that
            await self.survey(key[0], key[1], known.target)
            return None
        return SURVEY_RETRY_S

    async def _expire(self, key: ServiceKey, known: TargetChanges) -> float:
        await asyncio.sleep(FIRST_EXPIRE_S)
        await self.survey(key[0], key[1], known.target, keep_s=known.policy.keep_s)
        return EXPIRE_S - FIRST_EXPIRE_S

    # -- records -------------------------------------------------------------------------------------------------------

    async def _note_reports(self, key: ServiceKey, reports: Sequence[ChangeReport]) -> None:
        now = self._clock.now()
        await self._change_targets(key, {one.target: partial(note_report, report=one, now=now) for one in reports})

    async def _change_targets(
        self, key: ServiceKey, changes: Mapping[str, Callable[[TargetChanges], TargetChanges | None]]
    ) -> None:
        """Change the entries of these targets. None removes an entry."""

        def change(record: ContinuousRecord) -> ContinuousRecord:
            changed = (changes[one.target](one) if one.target in changes else one for one in record.targets)
            return msgspec.structs.replace(record, targets=tuple(filter(None, changed)))

        await self._change(key, change)

    async def _change(self, key: ServiceKey, change: Callable[[ContinuousRecord], ContinuousRecord]) -> None:
        records = self._tables.data_continuous
        stored = self._cache.find(records, *key)
        while (record := change(before := stored.value or ContinuousRecord())) != before:
            writes = [records.op_put(key, record) if record.targets else records.op_delete(key)]
            lost_at = {one.target: one.lost_at for one in before.targets}
            for lost in (one for one in record.targets if one.lost_at != lost_at.get(one.target, 0.0)):
                message = f"changes that {lost.target} lacked were given up, before they could fill the database's disk"
                event = Decision(
                    at=self._clock.now(),
                    kind="backup",
                    deployment=key[0],
                    service=key[1],
                    message=message,
                    level="warning",
                )
                writes.append(self._tables.op_put_decision(event))
            if await self._cache.write(self._tables, (records.compare(stored),), writes):
                return
            stored = await records.get(*key)

    def _all_services(self) -> Mapping[ServiceKey, Service]:
        def find(_: object) -> Mapping[ServiceKey, Service]:
            records = (record.value for record in self._cache.snapshot(self._tables.deployments).values())
            specs = (record.spec for record in records if not record.deleting)
            return {(spec.key, name): one for spec in specs for name, one in spec.services.items() if one.volumes}

        return self._cache.memoize("services with volumes", (self._tables.deployments,), find)

    def _services(self) -> Mapping[ServiceKey, Service]:
        return {key: service for key, service in self._all_services().items() if continuous_policy(service)}

    def _find_replica(self, key: ServiceKey) -> AllocationStatus | None:
        service = self._all_services().get(key)
        running = find_running(self._tables, self._cache, key[0], service, is_current=False) if service else ()
        return next(iter(running), None)


def _is_alive(status: AllocationStatus | None) -> bool:
    return status is not None and status.phase != "stopped"
