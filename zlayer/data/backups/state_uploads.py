"""Copies the cluster's state to every target for services' data, so that a new machine needs only one target and the
recovery key.

The leader runs `turn` in a loop, which follows the daily backups of the state, each deploy of an uploaded image, each
finished rollout of an app, each change of who has access, and the volumes on other nodes, which outlast this server.
Each backup of data calls `copy`, so that its target has the secrets and deployments of that time. The uploaded images
are copied before the state that needs them.
"""

import asyncio
import contextlib
import logging
import socket
from collections.abc import Sequence
from typing import Any
from urllib.parse import quote

import msgspec

from zlayer.base.clock import Clock
from zlayer.data.backups.branches_core import state_tags
from zlayer.data.backups.data_core import next_attempt, note_result
from zlayer.data.backups.repositories import DataTargets
from zlayer.data.images.server_uploads import ServerUploads
from zlayer.data.state.backups import Backups
from zlayer.errors import DataBackupError, ImageNotFoundError, StoreError, ZlayerError
from zlayer.link import Nodes
from zlayer.link.work import ListSnapshots, SaveState
from zlayer.model.ids import NodeId
from zlayer.model.image import Upload
from zlayer.model.storage.data import CLUSTER_REPOSITORY, STATE, DataPlan, Repository, StateDelay
from zlayer.model.storage.roles import role_of, treatment_of
from zlayer.model.storage.volumes import is_image_volume
from zlayer.node.agent import TargetImages
from zlayer.store import CLUSTER, Records, Tables, WatchCache

log = logging.getLogger(__name__)

KEY = (CLUSTER_REPOSITORY, STATE)
NEVER_LATE_S = 1e9  # each backup is copied at once, so only a failure is a problem
MAX_WAIT_S = 3600.0
MARK_S = 60.0  # a former address is often unreachable
SETTLE_S = 5.0  # a deploy changes the needed images in several steps, which cause one copy


class StateUploads:
    """The copies of one server's backups of the state."""

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        backups: Backups,
        targets: DataTargets,
        nodes: Nodes,
        clock: Clock,
        node: NodeId,
        images: tuple[ServerUploads, TargetImages] | None = None,
    ) -> None:
        """`node`: this server. `images`: None: targets get none."""
        self._images = images
        self._tables = tables
        self._cache = cache
        self._backups = backups
        self._targets = targets
        self._nodes = nodes
        self._clock = clock
        self._node = node
        self._access: tuple[Records[Any], ...] = (
            *(tables.access_keys, tables.access_revoked, tables.access_signing),
            *(tables.access_trust, tables.access_grants, tables.tokens),
        )
        self._changed = cache.changed(
            tables.repos,
            *self._access,
            tables.backups,
            tables.data_targets,
            tables.image_uploads,
            tables.deployments,
            tables.revisions,
            tables.volumes,
            tables.lineage,
            tables.state_delays,
        )
        self._locks: dict[str, asyncio.Lock] = {}  # by target, like the next four
        self._occasions: dict[str, object] = {}  # `_occasion` at the last copy that this process made
        self._contents: dict[str, object] = {}  # `_content` then
        self._uploads: dict[str, Sequence[Upload]] = {}  # the images then
        self._urgent: dict[str, object] = {}  # `_list_urgent` then
        self._repositories: dict[str, Repository] = {}  # by target: where its last copy went
        self._moved: dict[str, Repository] = {}  # the same before a change of its address

    async def turn(self) -> None:
        """One turn of the leader's loop: wait until the state is to be copied, then copy it."""
        await self._cache.reached(1)
        await self._mark_former_addresses()
        plans, now = self._tables.data_plans, self._clock.now()
        stored = await plans.get(*KEY)
        plan = stored.value or DataPlan(line="", since=now, interval_s=NEVER_LATE_S)
        targets = [view.name for view in self._targets.list()]
        due = [target for target in targets if self._occasions.get(target) != self._occasion()]
        pending = [one for one in targets if one in due or await self._is_behind(one)]
        due_at = next_attempt(plan, target_changed_at=self._targets.changed_at, now=now) if plan.failures else now
        if not (pending or plan.failures) or due_at > now:
            await self._changed.wait(timeout_s=min(due_at - now, MAX_WAIT_S) if plan.failures else MAX_WAIT_S)
            return
        if pending and not due and not plan.failures:
            await self._clock.sleep(SETTLE_S)
        problems = []
        for target in pending:
            try:
                if image_error := await self._copy(target):
                    raise image_error
            except ZlayerError as exc:
                problems.append(exc.summary)
                log.error("backup of the state not copied", extra={"target": target, "why": str(exc)})
        result = note_result(plan, now, "; ".join(problems), self._clock.now())
        await self._cache.write(self._tables, (plans.compare(stored),), (plans.op_put(KEY, result),))

    async def _is_behind(self, target: str) -> bool:
        has_changed = self._urgent.get(target) != self._list_urgent() or self._is_delayed(target)
        return has_changed or self._uploads.get(target) != await self._list_uploads(target)

    def _is_delayed(self, target: str) -> bool:
        """Return whether an upload has not ended; it may be that of another server, which has failed."""
        return self._cache.find(self._tables.state_delays, target).value is not None

    async def copy(self, target: str) -> None:
        """Copy the state to a target, unless that has the present deployments, secrets and targets. Raises
        DataBackupError, but not for images: `turn` repeats their copy, and reports its failure."""
        await self._copy(target)

    async def _copy(self, target: str) -> DataBackupError | None:
        """Like `copy`. Return why the images were not copied: the state is copied all the same."""
        async with self._locks.setdefault(target, asyncio.Lock()):
            occasion, content, urgent = self._occasion(), self._content(), self._list_urgent()
            if (self._occasions.get(target), self._contents.get(target)) != (occasion, content):
                await self._note_delay(target)  # before the images, which may take long
            image_error, is_outdated = None, False
            try:
                is_outdated = await self._copy_images(target, is_due=self._occasions.get(target) != occasion)
            except ZlayerError as exc:
                what = f"uploaded images were not copied to {target}"
                image_error = DataBackupError(what, why=exc.summary, fix=exc.fix)
            is_outdated |= self._urgent.get(target) != urgent or self._is_delayed(target)
            if is_outdated or (self._occasions.get(target), self._contents.get(target)) != (occasion, content):
                self._occasions.pop(target, None)
                await self._note_delay(target)
                try:
                    _, repository = await self._targets.open(target, CLUSTER_REPOSITORY)
                    tags = state_tags(self._targets.lineage, target, socket.gethostname())
                    repository = msgspec.structs.replace(repository, tags=(*repository.tags, *tags))
                    await self._save(repository)
                except ZlayerError as exc:
                    await self._note_delay(target, exc.summary)
                    what = f"the cluster's state was not copied to {target}"
                    raise DataBackupError(what, why=exc.summary, fix=exc.fix) from exc
                self._occasions[target], self._contents[target], self._urgent[target] = occasion, content, urgent
                await self._end_delay(target)
                if (former := self._repositories.get(target, repository)).address != repository.address:
                    self._moved[target] = former
                self._repositories[target] = repository
            return image_error

    async def _note_delay(self, target: str, problem: str = "") -> None:
        """Store since when the target lacks the state, so that `status` on each server knows it, also after a kill."""
        delays = self._tables.state_delays
        with contextlib.suppress(StoreError):  # the upload matters more
            stored = self._cache.find(delays, target).value
            delay = stored or StateDelay(since=self._clock.now())
            delay = msgspec.structs.replace(delay, problem=problem or delay.problem)
            if delay != stored:
                await self._cache.write(self._tables, (), (delays.op_put((target,), delay),))

    async def _end_delay(self, target: str) -> None:
        with contextlib.suppress(StoreError):  # `_is_behind` repeats the upload
            await self._cache.write(self._tables, (), (self._tables.state_delays.op_delete((target,)),))

    async def _save(self, repository: Repository) -> None:
        async with contextlib.aclosing(self._backups.read_current()) as chunks:
            await self._nodes.ask(self._nodes.own, SaveState(repository=repository), chunks)

    async def _mark_former_addresses(self) -> None:
        """Leave a last state that names the target's new address: a runbook may still have the former one."""
        for view in (view for view in self._targets.list() if view.name in self._moved):
            former = self._moved.pop(view.name)
            try:
                async with asyncio.timeout(MARK_S):
                    await self._nodes.ask(self._nodes.own, ListSnapshots(repository=former))  # fails if it was deleted
                    await self._save(
                        msgspec.structs.replace(former, tags=(*former.tags, f"moved:{quote(view.address)}"))
                    )
            except (ZlayerError, TimeoutError) as exc:
                log.info("former address not marked", extra={"target": view.name, "why": str(exc)})

    async def _copy_images(self, target: str, *, is_due: bool) -> bool:
        """Copy the images if they have changed; with `is_due`, check the target in any case. Return whether they have
        changed: a restore finds them only through a later copy of the state."""
        uploads = await self._list_uploads(target)
        has_changed = self._uploads.get(target) != uploads
        if self._images is not None and self._targets.images_choice(target) is not None and (has_changed or is_due):
            self._uploads.pop(target, None)
            _, repository = await self._targets.open(target, CLUSTER_REPOSITORY)
            try:
                await self._images[1].save(repository, uploads)
            except ImageNotFoundError:
                if uploads == await self._list_uploads(target):
                    raise
                return await self._copy_images(target, is_due=True)  # an image was removed since it was listed
        self._uploads[target] = uploads
        return has_changed

    async def _list_uploads(self, target: str) -> Sequence[Upload]:
        if self._images is None or not self._targets.images_choice(target):
            return ()
        return await self._images[0].list_stored_needed()

    def _list_urgent(self) -> object:
        """Return what must reach the targets at once. A recovery must not bring back a revoked credential or a
        replaced secret."""
        access = [set(self._cache.snapshot(table, partial=True)) for table in self._access]
        return self._list_homes(), access, self._list_rolled_out()

    def _list_rolled_out(self) -> object:
        """Return the newest revision of each app whose rollout has finished."""
        newest: dict[str, int] = {}
        for key, stored in self._cache.snapshot(self._tables.revisions).items():
            if stored.value.good and role_of(stored.value.spec) == "app":
                newest[key[0]] = max(newest.get(key[0], 0), stored.value.revision)
        return newest

    def _list_homes(self) -> object:
        """Return the nodes of the volumes that are not on this server. A recovery needs no others."""
        cache, tables = self._cache, self._tables
        specs = (record.value.spec for record in cache.snapshot(tables.deployments).values())
        lasting = {spec.key for spec in specs if role_of(spec) in ("app", "standby")}
        homes = {key: record.value.node for key, record in cache.snapshot(tables.volumes).items()}
        return {
            key: node
            for key, node in homes.items()
            if node != self._node and key[0] in lasting and not is_image_volume(key)
        }

    def _occasion(self) -> object:
        """Return what changes with each backup of the state, and with each change of a target or of the lineage."""
        targets = self._cache.snapshot(self._tables.data_targets).values()
        due_at = {one.key: one.value.state_due_at for one in targets}
        lineage = self._cache.find(self._tables.lineage, CLUSTER).mod_revision
        return self._backups.last.name, self._targets.changed_at, due_at, lineage

    def _content(self) -> object:
        """Return what changes when a restore of data would need a newer state."""
        cache, tables = self._cache, self._tables
        deployments = cache.snapshot(tables.deployments).values()
        saved = {key[0] for key in cache.snapshot(tables.data_plans)}
        repos = (record.value for record in cache.snapshot(tables.repos).values())
        # A restored server would repeat the last run of these crons if its state lacked that run
        catching_up = {
            (record.key[0], name)
            for record in deployments
            for name, service in record.value.spec.services.items()
            if service.catch_up == "once"
        }
        return {
            *((key, job.value.scheduled_at) for key, job in cache.snapshot(tables.jobs).items() if key in catching_up),
            *(record.mod_revision for record in deployments if treatment_of(record.value.spec).is_lasting),
            *((key, one.value.generation.id) for key, one in cache.snapshot(tables.volumes).items() if key[0] in saved),
            *(record.mod_revision for record in cache.snapshot(tables.secrets).values()),
            *(record.mod_revision for record in cache.snapshot(tables.backup_keys).values()),
            *((repo.id, repo.url, repo.branch, repo.token, *repo.files.items()) for repo in repos if repo.is_deployed),
        }
