"""Gives new previews a copy of a seed: a stopped PostgreSQL server with the prepared data of a backup.

Each volume that is made here has a `SeedMark` in its record before it has data, and only volumes with a mark are
removed. The operation claims them while it works, so the leader removes what a killed one has left.
"""

import asyncio
import contextlib
import logging
import secrets
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Mapping, Sequence

import msgspec

from zlayer.base.clock import Clock
from zlayer.control import Admission
from zlayer.data.backups.data_backups import DataBackups
from zlayer.data.backups.data_restores import DataRestores
from zlayer.data.databases.seeds_core import FINISH, START_S, STRIP, Recipe, define_server, find_recipes, with_job
from zlayer.data.node_calls import run_command
from zlayer.data.volumes.volumes import Volumes
from zlayer.errors import ConflictError, NotFoundError, ZlayerError
from zlayer.link import Nodes
from zlayer.link.work import ContainerRef, CopyVolume, RemoveVolume, TransferDatabases
from zlayer.model.allocation import AllocationStatus
from zlayer.model.deployment import Deployment, Service
from zlayer.model.ids import NodeId
from zlayer.model.jobs import RunRecord
from zlayer.model.previews import is_postgres
from zlayer.model.storage.data import DataBackup
from zlayer.model.storage.volumes import SeedMark, VolumeKey, VolumeRecord, volume_keys
from zlayer.store import Tables, WatchCache, replica_views, service_key

log = logging.getLogger(__name__)

_CHECK_S = 60.0
_MAX_BASE_CHARS = 40


class Seeds:
    """Makes, copies and removes seeds."""

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        clock: Clock,
        nodes: Nodes,
        admission: Admission,
        volumes: Volumes,
        backups: DataBackups,
        restores: DataRestores,
    ) -> None:
        self._tables = tables
        self._cache = cache
        self._clock = clock
        self._nodes = nodes
        self._admission = admission
        self._volumes = volumes
        self._backups = backups
        self._restores = restores
        self._copies = restores.copies
        self._making: dict[str, asyncio.Task[None]] = {}  # by recipe
        self._copying: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)  # by production's key
        self._changed = cache.changed(tables.deployments)

    @contextlib.asynccontextmanager
    async def copied(self, preview: Deployment) -> AsyncIterator[tuple[str, ...]]:
        """Copy the seeds for a new preview, and yield a report of each. The caller deploys it within the context, else
        the copies are removed. Does nothing for other deployments. Raises ConflictError, and as a restore does."""
        if not preview.branch or self._is_deployed(preview.key):
            yield ()
            return
        await self._end(preview.key)  # of an interrupted deploy
        services = {name for name, service in preview.services.items() if is_postgres(service)}
        recipes = [one for one in find_recipes(preview.base, self._list_specs()) if one.service.name in services]
        if not recipes:
            yield ()
            return
        await self._admission.preview(preview)  # a refusal should not wait for a seed
        for recipe in recipes:
            await self._ensure(recipe)
        try:
            async with self._claim("is being copied from a seed", preview.key):
                async with self._copying[preview.base.lower()]:
                    reports = [await self._copy(recipe, preview) for recipe in recipes]
                yield tuple(reports)
        finally:
            await asyncio.shield(self._end_quietly(preview.key))

    async def _ensure(self, recipe: Recipe) -> None:
        """Begin a seed of the newest backup, unless there is one. Wait for it only if there is no older seed."""
        name = f"{recipe.source}/{recipe.service.name}"
        backup = next((one for one in self._backups.list(*name.split("/")) if one.method == "postgres"), None)
        seed = next(iter(self._find_seed(recipe.id).values()), None)
        if backup is None and seed is None:
            raise ConflictError(
                f"previews take their data from a backup of {name}, and there is none",
                fix=f"zlayer backup target add NAME ADDRESS, if there is no target yet; zlayer backup create {name}",
            )
        if backup is None or (seed is not None and seed.made_at >= backup.made_at):
            return
        task = self._making.get(recipe.id)
        if task is None:
            task = self._making[recipe.id] = asyncio.create_task(self._make(recipe, backup), name="seed")
            task.add_done_callback(lambda done: self._note_end(recipe, done))
        if seed is None:
            await asyncio.shield(task)

    def _note_end(self, recipe: Recipe, task: asyncio.Task[None]) -> None:
        del self._making[recipe.id]
        if not task.cancelled() and (error := task.exception()):
            log.error("seed not made", extra={"deployment": recipe.source, "why": str(error)})

    async def _make(self, recipe: Recipe, backup: DataBackup) -> None:
        """Load and prepare the backup in one server, and dump that into another: the first one's dead rows, log and
        statistics still have what was removed."""
        name, password = f"{recipe.base[:_MAX_BASE_CHARS]}-seed-{secrets.token_hex(4)}", secrets.token_hex(18)
        known = self._cache.snapshot(self._tables.secrets).values()
        usable = {secret.value.name for secret in known if secret.value.lets(recipe.source.lower())}
        raw, seed = (define_server(one, recipe, password, usable) for one in (f"{name}-raw", name))
        service = recipe.service.name
        raw_keys, keys = (volume_keys(one.services[service], one.key, 1) for one in (raw, seed))
        mark = SeedMark(base=recipe.base, recipe=recipe.id, made_at=backup.made_at)
        try:
            async with self._claim("becomes a seed", raw.key, seed.key):
                await self._create((*raw_keys, *keys), self._choose_node(backup), mark)
                await self._copies.place(seed, service)
                await self._restores.load_dump(backup, raw)
                if recipe.job is not None:
                    await self._prepare(with_job(raw, recipe, recipe.job, password, usable), recipe.job)
                source, target = [await self._wait_until_ready(one.name, service) for one in (raw, seed)]
                await run_command(self._nodes, source, STRIP, {}, START_S)
                call = TransferDatabases(source=ContainerRef.of(source), target=ContainerRef.of(target), is_trial=False)
                await self._nodes.ask(target.node, call)
                await run_command(self._nodes, target, FINISH, {}, START_S)
                await asyncio.gather(self._copies.stop(seed.name), self._copies.stop(raw.name))
                await self._set_marks(keys, msgspec.structs.replace(mark, state="seed"))
        finally:
            await self._end_all()

    def _claim(self, activity: str, *deployments: str) -> contextlib.AbstractAsyncContextManager[None]:
        """Claim all marked volumes of the deployments. The key is that of no volume, since a claim of a real one would
        keep its deployment from being deleted."""
        return self._volumes.claims.hold([(name, "*") for name in deployments], activity)

    def _choose_node(self, backup: DataBackup) -> NodeId:
        return backup.node if (backup.node,) in self._cache.snapshot(self._tables.stats) else self._nodes.own

    async def _prepare(self, deployment: Deployment, job: Service) -> None:
        key = service_key(deployment.name, job.name)

        def find_end() -> RunRecord | None:
            runs = (one.value for at, one in self._cache.snapshot(self._tables.runs).items() if at[:2] == key)
            return next((run for run in runs if run.state not in ("waiting", "running")), None)

        changed = self._cache.changed(self._tables.runs)
        await self._admission.admit(deployment)
        deadline = self._clock.now() + START_S + (deployment.services[job.name].job.timeout_s or 0.0)
        while (run := find_end()) is None and self._clock.now() < deadline:
            await changed.wait(timeout_s=_CHECK_S)
        if run is None or run.state != "succeeded":
            raise ConflictError(
                f"the job {job.name} has not prepared the data of previews",
                why=run.message if run is not None else "it did not end in time",
                fix="correct the job, and deploy it; it reaches only its database, and gets no other secrets",
            )

    async def _wait_until_ready(self, deployment: str, service: str) -> AllocationStatus:
        def find_ready() -> list[AllocationStatus]:
            views = replica_views(self._cache, self._tables).get(service_key(deployment, service), ())
            return [view.status for view in views if view.status is not None and view.status.is_ready]

        await self._copies.wait(lambda: bool(find_ready()), f"{deployment}/{service}")
        return find_ready()[0]

    async def _copy(self, recipe: Recipe, preview: Deployment) -> str:
        seed, service = self._find_seed(recipe.id), preview.services[recipe.service.name]
        sizes = {volume.name: volume.size_bytes for volume in service.volumes}
        pairs = {source: (preview.key, *source[1:]) for source in seed}
        if not pairs or not set(pairs.values()) <= set(volume_keys(service, preview.key, 1)):
            raise ConflictError(
                f"{service.name} cannot get the data of {recipe.source}",
                why="its volumes have other names there" if pairs else "the seed was removed meanwhile",
                fix=f"give it the volumes of {recipe.source}/{service.name}" if pairs else "try again",
            )
        mark, started_at = next(iter(seed.values())), self._clock.now()
        for source, key in pairs.items():
            async with self._volumes.lock(source, "is being copied") as lock:
                await self._create((key,), lock.node, msgspec.structs.replace(mark, state="copy"))
                await self._nodes.ask(lock.node, CopyVolume(source=source, volume=key, size_bytes=sizes[key[1]]))
        as_of = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(mark.made_at))
        return f"{service.name}  from {recipe.source} as of {as_of}, {self._clock.now() - started_at:.0f} s"

    async def _create(self, keys: Sequence[VolumeKey], node: NodeId, mark: SeedMark) -> None:
        """Write the records of new volumes. Raises ConflictError if one exists."""
        volumes, record = self._tables.volumes, VolumeRecord(node=node, at=self._clock.now(), seed=mark)
        found = [self._cache.find(volumes, *key) for key in keys]
        guards, puts = [volumes.compare(one) for one in found], [volumes.op_put(key, record) for key in keys]
        if any(one.value is not None for one in found) or not await self._cache.write(self._tables, guards, puts):
            raise ConflictError(f"{keys[0][0]} has volumes already", fix="try again")

    async def _set_marks(self, keys: Sequence[VolumeKey], mark: SeedMark | None) -> None:
        volumes, records = self._tables.volumes, self._cache.snapshot(self._tables.volumes)
        found = [records[key] for key in keys if key in records and records[key].value.seed is not None]
        guards = [volumes.compare(one) for one in found]
        puts = [volumes.op_put(one.key, msgspec.structs.replace(one.value, seed=mark)) for one in found]
        if len(found) != len(keys) or not await self._cache.write(self._tables, guards, puts):
            raise ConflictError(f"the volumes of {keys[0][0]} were changed by others", fix="try again")

    async def watch(self) -> None:
        """One turn of the leader's loop: remove what is interrupted, replaced, or needed by no policy."""
        await self._cache.reached(1)
        await self._end_all()
        await self._changed.wait(_CHECK_S)

    async def _end_all(self) -> None:
        for name in sorted({key[0] for key in self._list_marks()}):
            await self._end_quietly(name)

    async def _end_quietly(self, name: str) -> None:
        try:
            await self._end(name)
        except ZlayerError as exc:
            log.info("seed or copy not removed yet", extra={"deployment": name, "why": str(exc)})

    async def _end(self, name: str) -> None:
        """Remove the marked volumes of a deployment, unless they are the current seed. A copy belongs to its preview
        once that exists. Raises ConflictError while an operation has them."""
        marks = {key: mark for key, mark in self._list_marks().items() if key[0] == name}
        if not marks or any(self._is_current(key, mark) for key, mark in marks.items()):
            return
        async with self._claim("is being removed", name), self._copying[next(iter(marks.values())).base]:
            if any(self._list_marks().get(key) != mark for key, mark in marks.items()):
                return
            if any(mark.state == "copy" for mark in marks.values()) and self._is_deployed(name):
                await self._set_marks(list(marks), None)
                return
            record = self._cache.find(self._tables.deployments, name).value
            if record is not None and all(service.copy_of for service in record.spec.services.values()):
                with contextlib.suppress(NotFoundError):
                    await self._copies.stop(name)
            for key in marks:
                async with self._volumes.lock(key, "is being removed", self._nodes.own) as lock:
                    if (lock.node,) in self._cache.snapshot(self._tables.nodes):  # the data of a removed node is gone
                        await self._nodes.ask(lock.node, RemoveVolume(volume=key))
                    lock.is_removed = True

    def _is_current(self, key: VolumeKey, mark: SeedMark) -> bool:
        with contextlib.suppress(ConflictError):  # the policy has no source
            needed = {recipe.id for recipe in find_recipes(mark.base, self._list_specs())}
            return mark.recipe in needed and key in self._find_seed(mark.recipe)
        return False

    def _find_seed(self, recipe: str) -> Mapping[VolumeKey, SeedMark]:
        """Return the volumes of the newest complete seed."""
        marks = {key: one for key, one in self._list_marks().items() if one.state == "seed" and one.recipe == recipe}
        newest = max(((mark.made_at, key[0]) for key, mark in marks.items()), default=None)
        return {key: mark for key, mark in marks.items() if (mark.made_at, key[0]) == newest}

    def _list_marks(self) -> Mapping[VolumeKey, SeedMark]:
        records = {} if self._cache.is_stale else self._cache.snapshot(self._tables.volumes)
        return {key: record.value.seed for key, record in records.items() if record.value.seed is not None}

    def _list_specs(self) -> Mapping[str, Deployment]:
        records = self._cache.snapshot(self._tables.deployments).values()
        return {record.value.spec.key: record.value.spec for record in records if not record.value.deleting}

    def _is_deployed(self, key: str) -> bool:
        return (key,) in self._cache.snapshot(self._tables.deployments)
