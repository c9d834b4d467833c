"""Makes a seed: the data of a backup, prepared and without its source's passwords, in volumes that nothing uses."""

import asyncio
import contextlib
import secrets
from collections.abc import Coroutine, Mapping
from typing import Any, TypeVar

import msgspec

from zlayer.base.redact import hide_values, without_controls
from zlayer.data.backups.copy_room import yielding
from zlayer.data.databases.seed_volumes import SeedParts, SeedVolumes
from zlayer.data.databases.seeds_core import (
    BEGIN,
    FINISH,
    START_S,
    STRIP,
    Recipe,
    choose_node,
    define_server,
    estimate_bytes,
    list_secrets,
    with_job,
)
from zlayer.data.node_calls import run_command
from zlayer.errors import ConflictError, UnreachableError, ZlayerError
from zlayer.link import LogRequest
from zlayer.link.work import ContainerRef, FindSecret, RemoveVolume, TransferDatabases
from zlayer.model.allocation import AllocationStatus
from zlayer.model.databases.owner_role import LIFT_OWNERS, restrict_owners
from zlayer.model.deployment import Deployment, Service
from zlayer.model.ids import NodeId
from zlayer.model.jobs import RunRecord
from zlayer.model.previews import PREVIEW, is_postgres
from zlayer.model.storage.data import DataBackup
from zlayer.model.storage.volumes import SeedMark, VolumeKey, volume_keys
from zlayer.store import replica_views, run_views, service_key

Result = TypeVar("Result")

_CHECK_S = 60.0
_OUTPUT_S = 10.0
_OUTPUT_LINES = 5
_OUTPUT_CHARS = 600
_MAX_BASE_CHARS = 40
_MIN_SECRET_BYTES = 8  # shorter values, such as the names of users, are in many files by chance


class SeedMaking:
    """Makes one seed."""

    def __init__(self, parts: SeedParts, volumes: SeedVolumes, recipe: Recipe, backup: DataBackup) -> None:
        self._parts = parts
        self._tables = parts.tables
        self._cache = parts.cache
        self._copies = parts.restores.copies
        self._volumes = volumes
        self._recipe = recipe
        self._backup = backup
        self._name = f"{recipe.base[:_MAX_BASE_CHARS]}-seed-{secrets.token_hex(4)}"
        self._password = secrets.token_hex(18)
        self._mark = SeedMark(base=recipe.base, recipe=recipe.id, made_at=backup.made_at)

    async def run(self) -> None:
        """Make the seed, or leave nothing of it. Raises ConflictError, and as a restore does."""
        names, node = (self._name, f"{self._name}-raw"), self._choose_node()
        recipe, sizes = self._recipe, {node: estimate_bytes(self._recipe, self._backup)}
        memory_bytes = (
            self._copies.estimate_memory(recipe.source, recipe.service.name) if is_postgres(recipe.service) else 0
        )
        try:
            async with self._volumes.claim("becomes a seed", *names):
                load = self._load_dump if is_postgres(self._recipe.service) else self._load_files
                async with yielding(self._parts.nodes, f"the seed of {recipe.name}", names, sizes, memory_bytes):
                    withheld = await self._unless_lost(node, load(node))
                done = msgspec.structs.replace(self._mark, state="seed")
                marks = {key: msgspec.structs.replace(done, withheld=why) for key, why in withheld.items()}
                await self._volumes.set_marks(marks)
        finally:
            await self._volumes.tidy_up(names)

    async def _unless_lost(self, node: NodeId, work: Coroutine[Any, Any, Result]) -> Result:
        """Raise UnreachableError as soon as the node stops reporting: the waits of `work` take up to an hour."""
        task, changed = asyncio.create_task(work, name="seed"), self._cache.changed(self._tables.stats)
        task.add_done_callback(lambda _: changed.notify())
        try:
            while not task.done():
                if (node,) not in self._cache.snapshot(self._tables.stats):
                    raise UnreachableError(f"the node with the seed of {self._recipe.name} is lost", fix="try again")
                await changed.wait(timeout_s=_CHECK_S)
            return task.result()
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    def _choose_node(self) -> NodeId:
        recipe, stats = self._recipe, self._cache.snapshot(self._tables.stats)
        nodes = [record.value for key, record in self._cache.snapshot(self._tables.nodes).items() if key in stats]
        home = self._cache.find(self._tables.volumes, *volume_keys(recipe.service, recipe.source, 1)[0]).value
        return choose_node(recipe.service, nodes, (home.node if home else None, self._parts.nodes.own))

    async def _load_files(self, node: NodeId) -> Mapping[VolumeKey, str]:
        """Return the seed's volumes, each with the reason to withhold it from previews; empty: there is none."""
        parts = {(self._name, *part.volume): part for part in self._backup.parts if part.replica in (None, 1)}
        await self._volumes.create(list(parts), node, self._mark)
        withheld = {}
        for key, part in parts.items():
            await self._parts.restores.load_files(self._backup, part, key, node)
            search = FindSecret(volume=key, values=await self._read_secrets(part.name))
            withheld[key] = await self._parts.nodes.ask(node, search)
            if withheld[key]:
                await self._parts.nodes.ask(node, RemoveVolume(volume=key))
        return withheld

    async def _read_secrets(self, volume: str) -> tuple[tuple[str, bytes], ...]:
        """Return all kept values of the secrets that the volume's services have, and previews do not."""
        source, values = self._volumes.list_specs().get(self._recipe.source.lower()), list[tuple[str, bytes]]()
        if source is None:
            raise ConflictError(f"{self._recipe.source} was deleted meanwhile")
        for name in sorted(list_secrets(source, volume)):
            record = self._cache.find(self._tables.secrets, name).value
            if record is not None and f"{self._recipe.base}-{PREVIEW}" not in record.may_use:
                values += [(name, value.strip()) for value in (await self._parts.secrets.read_values(name)).values()]
        return tuple(pair for pair in values if len(pair[1]) >= _MIN_SECRET_BYTES)

    async def _load_dump(self, node: NodeId) -> Mapping[VolumeKey, str]:
        """Load and prepare the backup in one server, and dump that into another: the first one's dead rows, log and
        statistics still have what was removed. Returns as `_load_files`."""
        recipe, nodes, service = self._recipe, self._parts.nodes, self._recipe.service.name
        known = self._cache.snapshot(self._tables.secrets).values()
        usable = {secret.value.name for secret in known if secret.value.lets(recipe.source.lower())}
        raw, seed = (define_server(one, recipe, self._password, usable) for one in (f"{self._name}-raw", self._name))
        raw_keys, keys = (volume_keys(one.services[service], one.key, 1) for one in (raw, seed))
        await self._volumes.create((*raw_keys, *keys), node, self._mark)
        await self._copies.place(seed, service)
        await self._parts.restores.load_dump(self._backup, raw)
        if recipe.job is not None:
            server = await self._wait_until_ready(raw.name, service)
            lifted = await run_command(nodes, server, LIFT_OWNERS, {}, START_S)  # no policy may hide rows from the job
            await self._prepare(with_job(raw, recipe, recipe.job, self._password, usable), recipe.job)
            if lifted:
                server = await self._wait_until_ready(raw.name, service)
                await run_command(nodes, server, restrict_owners(lifted), {}, START_S)
        source, target = [await self._wait_until_ready(one.name, service) for one in (raw, seed)]
        await run_command(nodes, source, STRIP, {}, START_S)
        await run_command(nodes, target, BEGIN, {}, START_S)
        call = TransferDatabases(source=ContainerRef.of(source), target=ContainerRef.of(target), is_trial=False)
        await nodes.ask(target.node, call)
        await run_command(nodes, target, FINISH, {}, START_S)
        await asyncio.gather(self._copies.stop(seed.name), self._copies.stop(raw.name))
        return dict.fromkeys(keys, "")

    async def _prepare(self, deployment: Deployment, job: Service) -> None:
        key, clock = service_key(deployment.name, job.name), self._parts.clock

        def find_end() -> RunRecord | None:
            runs = (one.value for at, one in self._cache.snapshot(self._tables.runs).items() if at[:2] == key)
            return next((run for run in runs if run.is_over), None)

        changed = self._cache.changed(self._tables.runs)
        await self._parts.admission.admit(deployment)
        deadline = clock.now() + START_S + (deployment.services[job.name].job.timeout_s or 0.0)
        while (run := find_end()) is None and clock.now() < deadline:
            await changed.wait(timeout_s=_CHECK_S)
        if run is None or run.state != "succeeded":
            why, output = run.message if run is not None else "it did not end in time", await self._read_output(key)
            raise ConflictError(
                f"the job {job.name} has not prepared the data of previews",
                why=f"{why}; its last output: {output}" if output else why,
                fix=f"correct the job, and deploy {self._recipe.source}; it reaches only the databases that its URLs "
                "or PGDATABASE name, and gets random values for its other secrets",
            )

    async def _read_output(self, job: tuple[str, str]) -> str:
        """Return the end of the job's log, which is removed with its deployment."""
        lines: list[str] = []
        with contextlib.suppress(ZlayerError, TimeoutError):
            for view in run_views(self._cache, self._tables).get(job, ()):
                if view.status is not None:
                    request = LogRequest(allocation=view.status.id, attempt=view.status.attempt, lines=_OUTPUT_LINES)
                    async with asyncio.timeout(_OUTPUT_S):
                        lines += [line.text async for line in self._parts.nodes.logs(view.status.node, request)]
        text = " | ".join(" ".join(line.split()) for line in lines if line.strip())
        return without_controls(hide_values(text, [self._password]))[-_OUTPUT_CHARS:]

    async def _wait_until_ready(self, deployment: str, service: str) -> AllocationStatus:
        def find_ready() -> list[AllocationStatus]:
            views = replica_views(self._cache, self._tables).get(service_key(deployment, service), ())
            return [view.status for view in views if view.status is not None and view.status.is_ready]

        await self._copies.wait(lambda: bool(find_ready()), f"{deployment}/{service}")
        return find_ready()[0]
