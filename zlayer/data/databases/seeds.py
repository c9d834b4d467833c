"""Gives new previews a copy of the seeds: volumes with the prepared data of a backup.

seeds_core.py decides what is copied, seed_making.py makes a seed, and seed_volumes.py keeps the records.
"""

import asyncio
import contextlib
import logging
import time
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence

import msgspec

from zlayer.base.redact import without_controls
from zlayer.control.admission.senders import Submission
from zlayer.data.databases.major_upgrades_core import Server, find_server
from zlayer.data.databases.major_versions import IMAGE_S
from zlayer.data.databases.seed_making import SeedMaking
from zlayer.data.databases.seed_volumes import SeedParts, SeedVolumes
from zlayer.data.databases.seeds_core import (
    Copy,
    Recipe,
    check_server,
    find_recipes,
    find_source,
    plan_copies,
    warn_of_earlier_data,
)
from zlayer.errors import ConflictError, NotFoundError, ZlayerError
from zlayer.link.work import CopyVolume
from zlayer.model.deployment import Deployment, Service
from zlayer.model.previews import is_postgres
from zlayer.model.records import Decision
from zlayer.model.storage.data import DataBackup
from zlayer.model.storage.volumes import SeedMark, VolumeKey

log = logging.getLogger(__name__)

_CHECK_S = 60.0


class Copied(msgspec.Struct, frozen=True, kw_only=True):
    """What a new preview gets, in lines for users."""

    reports: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    waits_for: tuple[str, ...] = ()  # the seeds that have to be made first


class Seeds:
    """Copies seeds, and starts their making and removal."""

    def __init__(self, parts: SeedParts) -> None:
        self._parts = parts
        self._tables = parts.tables
        self._cache = parts.cache
        self._volumes = SeedVolumes(parts)
        self._making: dict[str, asyncio.Task[None]] = {}  # by recipe
        self._failed: set[str] = set()  # recipes whose last seed was not made
        self._changed = parts.cache.changed(parts.tables.deployments)

    async def watch(self) -> None:
        """One turn of the leader's loop: remove what is interrupted, replaced, or needed by no policy."""
        await self._cache.reached(1)
        await self._volumes.tidy_up()
        await self._changed.wait(_CHECK_S)

    async def describe(self, preview: Deployment, unbuilt: Collection[str]) -> Copied:
        """Return what `copied` would do. `unbuilt`: services whose images do not exist yet. Raises ConflictError."""
        if not preview.data_from or self._is_deployed(preview):
            return Copied()
        copies, empty = await self._plan(preview, unbuilt)
        reports, waits_for = list[str](), list[str]()
        for copy in copies:
            if seed := self._find_seed(copy):
                marks = {key: mark for key in copy.volumes for source, mark in seed.items() if source[1:] == key[1:]}
                reports += _report_given(copy, marks, empty)
            else:
                reports.append(_report(copy, copy.backup.made_at))
                how = f"restored, and masked by {copy.recipe.job.name}" if copy.recipe.job else "restored"
                waits_for.append(f"a seed of {copy.recipe.name}: its backup is {how}. Later previews only copy it")
        return Copied(
            reports=tuple(reports), warnings=_warn(preview, copies, reports, empty), waits_for=tuple(waits_for)
        )

    @contextlib.asynccontextmanager
    async def copied(
        self, preview: Deployment, may_read: Callable[[str], bool], submission: Submission | None = None
    ) -> AsyncIterator[Copied]:
        """Copy the seeds for a new preview. The caller deploys it within the context, else the copies are removed.
        Other deployments get at most a warning.

        `may_read`: whether the caller may read a deployment. Raises ConflictError, and as a restore does.
        """
        if preview.branch and preview.key not in self._volumes.list_specs():
            await self._volumes.end(preview.key)  # of an interrupted deploy
            await self._parts.admission.preview(preview, submission=submission)  # a refusal should not wait for a seed
        if not preview.data_from or self._is_deployed(preview):
            yield Copied(warnings=warn_of_earlier_data(preview, self._volumes.list_specs()) if preview.previews else ())
            return
        copies, empty = await self._plan(preview, ())
        await asyncio.gather(*(self._ensure(copy, may_read) for copy in copies))
        if self._is_deployed(preview):  # another request has deployed the preview during the wait
            yield Copied()
            return
        try:
            async with self._volumes.claim("is being copied from a seed", preview.key):
                yield await self._copy_all(preview, copies, empty, may_read)
        finally:
            await asyncio.shield(self._volumes.tidy_up([preview.key]))

    def _is_deployed(self, preview: Deployment) -> bool:
        return (preview.key,) in self._cache.snapshot(self._tables.deployments)

    async def _plan(self, preview: Deployment, unbuilt: Collection[str]) -> tuple[Sequence[Copy], dict[VolumeKey, str]]:
        specs = self._volumes.list_specs()
        source, recipes = find_source(preview.base, preview.data_from, specs), find_recipes(preview.base, specs)
        backups = {one.service.name: self._parts.backups.list(one.source, one.service.name) for one in recipes}
        for recipe in recipes:
            asked = preview.services.get(recipe.service.name)
            if asked is not None and asked.name not in unbuilt and _may_differ(recipe.service, asked):
                seed, server = await self._find_server(recipe.service), await self._find_server(asked)
                if seed is not None and server is not None:
                    check_server(recipe, seed, server)
        return plan_copies(preview, source, recipes, backups)

    async def _find_server(self, spec: Service) -> Server | None:
        """Return None also if the image cannot be read: its pull then fails with a better message."""
        with contextlib.suppress(ZlayerError, TimeoutError):
            async with asyncio.timeout(IMAGE_S):
                return find_server(spec, await self._parts.images.read_config(self._parts.nodes.own, spec.image))
        return None

    def _find_seed(self, copy: Copy) -> Mapping[VolumeKey, SeedMark]:
        """Return the current seed, if it has all volumes of the copy."""
        seed = self._volumes.find_seed(copy.recipe.id)
        return seed if {key[1:] for key in copy.volumes} <= {key[1:] for key in seed} else {}

    async def _ensure(self, copy: Copy, may_read: Callable[[str], bool]) -> None:
        """Start a seed of the newest backup, unless there is one. Wait for it only if there is no older seed."""
        recipe, seed = copy.recipe, self._find_seed(copy)
        latest = max(copy.backup.made_at, self._parts.clock.now())
        if any(copy.backup.made_at <= mark.made_at <= latest for mark in seed.values()):
            return
        if recipe.id not in self._making:
            task = self._making[recipe.id] = asyncio.create_task(self._make(recipe, copy.backup), name="seed")
            task.add_done_callback(lambda done: self._note_end(recipe, done))
        try:
            if not seed:
                await asyncio.shield(self._making[recipe.id])
        except ZlayerError:
            if recipe.job is None or may_read(recipe.source):
                raise
            raise ConflictError(
                f"the data of {recipe.name} was not prepared for previews",
                why=f"the cause may quote unmasked data, so only those who may read {recipe.source} see it",
                fix=f"zlayer events {recipe.source}",
            ) from None

    async def _make(self, recipe: Recipe, backup: DataBackup) -> None:
        try:
            await SeedMaking(self._parts, self._volumes, recipe, backup).run()
        except ZlayerError as exc:
            self._failed.add(recipe.id)
            event = Decision(
                at=self._parts.clock.now(),
                kind="volume",
                deployment=recipe.source,
                service=recipe.service.name,
                message=f"no seed for previews was made: {exc.summary}",
                level="warning",
            )
            await self._cache.write(self._tables, (), (self._tables.op_put_decision(event),))
            raise
        self._failed.discard(recipe.id)
        self._changed.notify()  # the former seed can be removed

    def _note_end(self, recipe: Recipe, task: asyncio.Task[None]) -> None:
        del self._making[recipe.id]
        error = None if task.cancelled() else task.exception()
        if error is not None and not isinstance(error, ZlayerError):
            log.error("seed not made", extra={"service": recipe.name}, exc_info=error)

    async def _copy_all(
        self, preview: Deployment, copies: Sequence[Copy], empty: dict[VolumeKey, str], may_read: Callable[[str], bool]
    ) -> Copied:
        reports, outdated = list[str](), list[str]()
        for copy in copies:
            recipe, started_at = copy.recipe, self._parts.clock.now()
            try:
                marks = await self._copy(copy, preview)
            except NotFoundError:  # the seed has lost its files, for example with its disk
                await self._ensure(copy, may_read)
                marks = await self._copy(copy, preview)
            took_s = self._parts.clock.now() - started_at
            reports += [f"{report}, {took_s:.0f} s" for report in _report_given(copy, marks, empty)]
            if recipe.id in self._failed:
                outdated.append(f"the seed of {recipe.name} could not be renewed: see zlayer events {recipe.source}")
        if not all(self._volumes.is_needed(copy.recipe.base, copy.recipe.id) for copy in copies):
            raise ConflictError(f"the rules for the data of {preview.name} have changed meanwhile", fix="try again")
        return Copied(reports=tuple(reports), warnings=(*_warn(preview, copies, reports, empty), *outdated))

    async def _copy(self, copy: Copy, preview: Deployment) -> Mapping[VolumeKey, SeedMark]:
        """Return the seed's marks by the preview's volumes. Raises NotFoundError if there is no seed with files."""
        mounts = (volume for service in preview.services.values() for volume in service.volumes)
        sizes = {volume.name: volume.size_bytes for volume in mounts if volume.size_bytes}
        async with self._volumes.reading(copy.recipe.base, copy.recipe.id) as seed:
            sources = {(preview.key, *source[1:]): source for source in seed}
            if not sources.keys() >= set(copy.volumes):
                raise NotFoundError(f"the seed of {copy.recipe.name} was removed meanwhile", fix="try again")
            for key in (key for key in copy.volumes if not seed[sources[key]].withheld):
                node = self._parts.volumes.node_of(sources[key])
                await self._volumes.create((key,), node, msgspec.structs.replace(seed[sources[key]], state="copy"))
                call = CopyVolume(source=sources[key], volume=key, size_bytes=sizes.get(key[1]))
                try:
                    await self._parts.nodes.ask(node, call)
                except NotFoundError:
                    await self._volumes.discard(seed)
                    await self._volumes.remove(copy.volumes)
                    raise
            return {key: seed[sources[key]] for key in copy.volumes}


def _may_differ(seed: Service, asked: Service) -> bool:
    """Return whether both are PostgreSQL servers on the same volume, and might disagree about its files."""
    is_shared = bool({one.name for one in seed.volumes if one.name} & {one.name for one in asked.volumes})
    forms = [(one.image.name, one.image.digest, one.env.get("PGDATA"), one.volumes) for one in (seed, asked)]
    return is_postgres(seed) and is_postgres(asked) and is_shared and forms[0] != forms[1]


def _report(copy: Copy, made_at: float) -> str:
    return f"{copy.title}  from {copy.recipe.source} as of {time.strftime('%Y-%m-%d %H:%M UTC', time.gmtime(made_at))}"


def _report_given(copy: Copy, marks: Mapping[VolumeKey, SeedMark], empty: dict[VolumeKey, str]) -> list[str]:
    """Return the report of the volumes that the seed does not withhold, if there are any. Add the others to `empty`."""
    empty |= {key: mark.withheld for key, mark in marks.items() if mark.withheld}
    given = tuple(key for key in marks if key not in empty)
    return [_report(msgspec.structs.replace(copy, volumes=given), marks[given[0]].made_at)] if given else []


def _warn(
    preview: Deployment, copies: Sequence[Copy], reports: Sequence[str], empty: Mapping[VolumeKey, str]
) -> tuple[str, ...]:
    nothing = () if reports else (f"`data: {preview.data_from}` gives this preview no data",)
    left_out = (
        f"the database {without_controls(name)} of {copy.title} is left out: the job {copy.recipe.job.name} has no URL "
        "for it, so it would not be masked"
        for copy in copies
        if copy.recipe.job is not None
        for name in copy.left_out
    )
    sent = {volume.name for service in preview.services.values() for volume in service.volumes if volume.image}
    without_data = (
        f"volume {key[1]} starts {'with only the sent files' if key[1] in sent else 'empty'}: {why}"
        for key, why in sorted(empty.items())
    )
    return (*left_out, *without_data, *nothing)
