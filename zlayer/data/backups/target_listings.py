"""Lists a target, and makes the records say what it has: which backups, which histories, and which other branches."""

import contextlib
import logging
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from functools import partial

import msgspec

from zlayer.base.clock import Clock
from zlayer.control.problems.kinds_core import Problem
from zlayer.data.backups.branches_core import describe_branch, find_branches, find_watched, select_witnesses
from zlayer.data.backups.data_backups import DataBackups
from zlayer.data.backups.data_core import DAY_S
from zlayer.errors import DataBackupError, NotServedError, UnreachableError, ZlayerError
from zlayer.link import Nodes
from zlayer.link.work import CheckOrders, FindEmptyStart, ListSnapshots, UpdatePasswords
from zlayer.model.ids import NodeId
from zlayer.model.storage.continuous import ContinuousRecord
from zlayer.model.storage.data import CLUSTER_REPOSITORY, NO_REPOSITORY, TargetRecord
from zlayer.model.storage.histories_core import read_bases
from zlayer.model.storage.lineage_core import Branch
from zlayer.model.storage.volumes import VolumeKey
from zlayer.node.agent import WRONG_PASSWORD, Snapshot, select_visible
from zlayer.store import BACKUP_KEY, CLUSTER, Tables, WatchCache

log = logging.getLogger(__name__)

WATCHED_S = 4 * 3600.0  # a server that runs for so long after it was superseded has noticed that, and copied its state


async def read_witnesses(
    watched: Mapping[str, float], list_repository: Callable[[str], Awaitable[Sequence[Snapshot]]]
) -> Sequence[Snapshot]:
    """Return the `select_witnesses` of all repositories. Raises DataBackupError."""
    found = []
    for name in sorted({name.partition("/")[0] for name in watched}):
        try:
            found += select_witnesses(watched, name, await list_repository(name))
        except DataBackupError as exc:
            if NO_REPOSITORY not in exc.why and WRONG_PASSWORD not in exc.why:  # unused since the key was replaced
                raise
    return found


class TargetListings:
    """Methods raise NotFoundError for a removed target, DataBackupError, MissingToolError and StoreError."""

    def __init__(self, tables: Tables, cache: WatchCache, backups: DataBackups, clock: Clock, nodes: Nodes) -> None:
        """`clock`: the wall clock."""
        self._tables = tables
        self._cache = cache
        self._backups = backups
        self._targets = backups.targets
        self._clock = clock
        self._nodes = nodes

    async def check(self, target: str, before: TargetRecord) -> None:
        """Look for other branches. Once a day, and after a change of the target, also compare the backups."""
        now, lineage = self._clock.now(), self._targets.lineage
        is_full = (
            before.is_unlisted or abs(now - before.listed_at) >= DAY_S or before.listed_at < lineage.heir_at <= now
        )
        with contextlib.suppress(DataBackupError):  # its own loop reports that
            if before.is_unlisted:
                await self._backups.copy_state(target)
        listed = await self._list(target, CLUSTER_REPOSITORY)
        superseded_at = max(lineage.supersedes.values(), default=0.0)
        watched, witnesses = find_watched(listed), list[Snapshot]()
        is_deep = (before.listed_at if is_full else now) < superseded_at + WATCHED_S or (is_full and before.rivals)
        if is_deep:
            own = {name: since for name, since in watched.items() if not self._find_workers(name)}
            witnesses += await read_witnesses(own, partial(self._list, target))
        rivals = {one.writer: one for one in (*(() if is_deep else before.rivals), *find_branches(listed, witnesses))}
        changes: dict[str, object] = {"problem": ""}
        if all(one.writer != lineage.writer for one in find_branches(listed)):
            changes["state_due_at"] = now  # a recovery would not find this branch
        if is_full:
            changes |= {"listed_at": now, "is_unlisted": False}
            used = (await self._tables.data_repositories.list(target)).items if before.is_unlisted else ()
            names = {*self._list_deployments(target), *(one.key[1].partition("@")[0] for one in used)}
            lost = [await self.compare(target, name) for name in sorted(names)]
            if any(lost) and not before.is_unlisted:  # repositories are created again, and nodes read their lists
                changes["changed_at"] = self._clock.now()
        await self.note(target, before, rivals=self._select_rivals(rivals.values()), **changes)

    async def update_passwords(self, target: str, before: TargetRecord) -> None:
        """After a listing, give all repositories the passwords that they need now. A backup only adds a missing one,
        and nodes of zlayer 0.3.0 cannot do that without removing the others."""
        if (keys := await self._targets.describe_keys()) in ("", before.keys):
            return
        used = (one.key[1] for one in (await self._tables.data_repositories.list(target)).items)
        for name in sorted({CLUSTER_REPOSITORY, *used, *self._list_deployments(target)}):
            _, repository = await self._targets.open(target, name)
            try:
                await self._nodes.ask(self._nodes.own, UpdatePasswords(repository=repository))
            except DataBackupError as exc:
                if NO_REPOSITORY not in exc.why and WRONG_PASSWORD not in exc.why:  # the next listing tries again
                    log.warning("password not replaced", extra={"target": target, "why": str(exc)})
                    keys = before.keys
        await self.note(target, before, keys=keys)

    def list_kept_keys(self) -> Collection[tuple[str, ...]]:
        """Return the names of the earlier recovery keys while they stay valid."""
        names = self._cache.snapshot(self._tables.backup_keys).keys() - {(BACKUP_KEY,)}
        return names if self._targets.keeps_former_keys else ()

    async def note(self, target: str, before: TargetRecord, **changes: object) -> None:
        """Change a target's record, unless an operator has changed the target meanwhile."""

        def change(record: TargetRecord) -> TargetRecord | None:
            changed = msgspec.structs.replace(record, **changes)
            return changed if changed != record and record.changed_at == before.changed_at else None

        await self._cache.update(self._tables, self._tables.data_targets, (target,), change)

    async def find_strangers(self, target: str) -> Sequence[Branch]:
        """Return the other branches whose writer is no ancestor. A restore does not see their data."""
        before = self._cache.find(self._tables.data_targets, target).value
        rivals = self._select_rivals(find_branches(await self._list(target, CLUSTER_REPOSITORY)))
        strangers = [one for one in rivals if all(one.writer != own.id for own in self._targets.lineage.writers)]
        if strangers and before is not None:
            await self.note(target, before, rivals=rivals)
        return strangers

    def _select_rivals(self, branches: Collection[Branch]) -> tuple[Branch, ...]:
        lineage = self._targets.lineage
        others = (one for one in branches if one.writer != lineage.writer)
        return tuple(one for one in others if one.wrote_at > lineage.supersedes.get(one.writer, 0.0))

    def find_forks(self) -> Iterator[Problem]:
        """Yield a problem while another branch is known."""
        if rivals := self._targets.rivals:
            own = self._targets.lineage.writer
            yield Problem(
                kind="fork",
                subject="backups",
                summary="another server has written to the backups of this cluster, so a recovery has to choose",
                cause=f"this is the branch {own}; the other is {' and '.join(map(describe_branch, rivals))}",
                command=f"switch off the one that is not production; to keep this one: "
                f"zlayer node confirm --branch {own}",
            )

    # -- backups -------------------------------------------------------------------------------------------------------

    async def compare(self, target: str, deployment: str) -> bool:
        """Record which backups a target has of a deployment. Return whether it has lost the repository, or a present
        history."""
        cache, tables = self._cache, self._tables
        # Before the listing, which lacks what is uploaded meanwhile
        backups = [one for one in cache.snapshot(tables.data_backups).values() if one.key[0] == deployment]
        backups = [one for one in backups if one.value.target == target]
        changes = [one for one in cache.snapshot(tables.data_continuous).values() if one.key[0] == deployment]
        try:
            listed = await self._list(target, deployment)
        except DataBackupError as exc:
            if NO_REPOSITORY not in exc.why:
                raise
            await self._list(target, CLUSTER_REPOSITORY)  # fails if the target's disk is only unmounted
            listed = ()
        is_lost, present = bool(backups) and not listed, {one.id[:8] for one in listed}
        for stored in (one for one in backups if one.value.content[:8] not in present):
            log.warning("backup lost at its target", extra={"target": target, "backup": "/".join(stored.key)})
            await cache.write(
                tables, (tables.data_backups.compare(stored),), (tables.data_backups.op_delete(stored.key),)
            )
            if stored.value.proof is not None and not stored.value.is_expired:
                untested = partial(msgspec.structs.replace, tested_definition="")
                await cache.update(tables, tables.data_plans, stored.key[:2], untested)
        for record in changes:
            spans = [span for known in record.value.targets if known.target == target for span in known.spans]
            if lost := {one.history for one in spans} - {one.history for one in read_bases(listed, record.key[1])}:
                is_lost |= spans[-1].history in lost
                await cache.update(tables, tables.data_continuous, record.key, partial(_without, target, lost))
        known = {key[2] for key in cache.snapshot(tables.data_backups) if key[0] == deployment}
        if any(one.backup not in known for one in select_visible(listed, self._targets.lineage)):
            await self._backups.search_target(target, deployment)
        return is_lost

    def _list_deployments(self, target: str) -> Sequence[str]:
        backups, changes = (
            self._cache.snapshot(self._tables.data_backups),
            self._cache.snapshot(self._tables.data_continuous),
        )
        names = {key[0] for key, stored in backups.items() if stored.value.target == target}
        names |= {
            key[0]
            for key, stored in changes.items()
            for one in stored.value.targets
            if one.target == target and one.spans
        }
        return sorted(names)

    async def _list(self, target: str, name: str) -> Sequence[Snapshot]:
        _, repository = await self._targets.open(target, name)
        return await self._nodes.ask(self._nodes.own, ListSnapshots(repository=repository))

    # -- the other nodes -----------------------------------------------------------------------------------------------

    async def follow_workers(self) -> bool:
        """After a restore, record which volumes are on other nodes that follow this writer. Return whether a node with
        such a volume does not follow it yet."""
        stored, is_waiting = self._cache.find(self._tables.lineage, CLUSTER), False
        if (lineage := stored.value) is None:
            return False
        apart, writer = list(lineage.apart), lineage.writers[-1]
        for name in lineage.apart:
            try:
                for key, node in (workers := self._find_workers(name)).items():
                    if (node,) not in self._cache.snapshot(self._tables.stats):
                        raise UnreachableError("the node does not report")
                    try:
                        await self._nodes.ask(node, CheckOrders())
                        await self._nodes.ask(node, FindEmptyStart(volume=key))
                    except NotServedError:
                        writer = msgspec.structs.replace(writer, has_older_nodes=True)
                if workers:
                    apart.remove(name)
            except ZlayerError:
                is_waiting = True
        followed = msgspec.structs.replace(lineage, apart=tuple(apart), writers=(*lineage.writers[:-1], writer))
        if followed != lineage:
            records = self._tables.lineage
            is_waiting |= not await self._cache.write(
                self._tables, (records.compare(stored),), (records.op_put(CLUSTER, followed),)
            )
        return is_waiting

    def _find_workers(self, name: str) -> Mapping[VolumeKey, NodeId]:
        """Return the volumes of an entry of `Lineage.apart` that are on another node than the restored one."""
        deployment, _, service = name.replace("@", "/").partition("/")
        nodes, own = self._cache.snapshot(self._tables.nodes), self._targets.lineage.node
        homes = {one.key: one.value.node for one in self._backups.generations.list_volumes(deployment, service)}
        return {key: node for key, node in homes.items() if node and node != own and (node,) in nodes}


def _without(target: str, histories: Collection[str], record: ContinuousRecord) -> ContinuousRecord:
    targets = tuple(
        msgspec.structs.replace(one, spans=tuple(span for span in one.spans if span.history not in histories))
        if one.target == target
        else one
        for one in record.targets
    )
    return msgspec.structs.replace(record, targets=targets)
