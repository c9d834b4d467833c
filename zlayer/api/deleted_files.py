"""Finds the data outside of volumes that a new revision deletes, by asking the nodes of the running replicas.

The invariant: such a file of a replaced replica is carried into a new volume, is `disposable`, was given up by the
request, or is reported here. If a node cannot tell, that is reported instead.
"""

import asyncio
import contextlib
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

import msgspec

from zlayer.api.deps import ServerDeps
from zlayer.control.admission.senders import Submission
from zlayer.data.node_calls import measure_volume
from zlayer.errors import ZlayerError
from zlayer.link.work import FindDataFiles
from zlayer.model.allocation import AllocationView
from zlayer.model.deployment import Deployment, Service, Volume
from zlayer.model.ids import replica_name
from zlayer.model.plan import Loss
from zlayer.model.storage.data_files import DataFiles, DataPath, FilesAtRisk, Remedy, plan_remedies
from zlayer.model.storage.data_files_core import PathPatterns, is_carried_by_link
from zlayer.model.storage.own_files import added_volumes, asks_for_several, describe_risk, describe_unkept
from zlayer.node.images import look_up
from zlayer.spec.reference import BUILT_REGISTRY

ASK_S = 5.0  # a lost node must not hold up a deploy
UNPACK_S = 300.0  # for the new image, if its links decide

Answers = Mapping[int, DataFiles | None]  # by replica number; None: its node has not answered


class DeletedFiles(Loss, frozen=True, kw_only=True):
    """No confirmation applies to this loss: the revision is refused if `risk` says so, and else it is a warning.
    `risk` None: only a warning, such as that the files could not be checked."""

    risk: FilesAtRisk | None = None


class _Change(NamedTuple):
    """What a revision does to a running service."""

    old: Service
    new: Service | None  # None: it is removed
    replicas: Sequence[AllocationView]  # those that are replaced or removed
    kinds: Mapping[int, str]  # "add", "change" or "remove", by replica number

    @property
    def added(self) -> tuple[Volume, ...]:
        """The volumes that may start with a replica's files."""
        return () if self.new is None else added_volumes(self.old, self.new)

    @property
    def disposable(self) -> tuple[str, ...] | None:
        """The field that decides."""
        return (self.new or self.old).disposable


class FileCheck:
    """The check of one request. `unbuilt`: services whose images do not exist yet. `only_warns`: nothing is refused.
    `given_up`: paths that count as `disposable` in this request."""

    def __init__(
        self,
        deps: ServerDeps,
        before: Deployment,
        after: Deployment,
        unbuilt: Collection[str],
        *,
        only_warns: bool,
        given_up: Sequence[str] = (),
    ) -> None:
        self._given_up = given_up
        self._deps, self._before, self._after = deps, before, after
        self._unbuilt, self._only_warns = unbuilt, only_warns
        self._advised: set[str] = set()  # names of volumes

    async def find(self, submission: Submission | None) -> list[DeletedFiles]:
        """Return the losses of a deploy. Asks only the nodes of replicas that it replaces or removes."""
        running = self._list_running()
        if not running:
            return []
        try:
            plan = await self._deps.admission.preview(self._after, submission=submission)
        except ZlayerError:  # admission reports this itself; if it does not, no file may be lost
            return await self._find(running, {_name(view): "change" for views in running.values() for view in views})
        return await self._find(running, {change.name: change.kind for change in plan.replicas})

    async def find_in_restart(self, services: Collection[str]) -> list[DeletedFiles]:
        """Return the losses if all replicas of these services are replaced. Of a service without `disposable`, only
        databases count, because its other files are usually sessions and caches."""
        running = {name: views for name, views in self._list_running().items() if name in services}
        changes = [
            _Change(self._find_definition(views[0]), self._after.services[name], views, _as_changed(views))
            for name, views in running.items()
        ]
        losses: list[DeletedFiles] = []
        for change, answers in zip(changes, await asyncio.gather(*map(self._ask_replicas, changes)), strict=True):
            if change.disposable is None:
                losses += await self._find_losses(change, self._select_databases(change, answers))
            else:
                losses += await self._find_losses(change, answers)
        return losses

    def _select_databases(self, change: _Change, answers: Answers) -> Answers:
        """If a node has not answered, the last report of its replica counts."""
        given_up, selected = PathPatterns.at_root(self._given_up), {}
        for view in change.replicas:
            answer, reported = answers[view.allocation.replica], view.status.unmounted_data if view.status else ()
            paths = (one for one in (reported if answer is None else answer.paths) if not given_up.covers(one.path))
            selected[view.allocation.replica] = DataFiles(paths=tuple(one for one in paths if one.has_database))
        return selected

    async def _find(
        self, running: Mapping[str, Sequence[AllocationView]], predicted: Mapping[str, str]
    ) -> list[DeletedFiles]:
        """`predicted`: the kind of change, by the name of each replica that the revision concerns."""
        changes = []
        for name, views in running.items():
            start = replica_name(self._before.name, name, 1).removesuffix("1")
            kinds = {int(one.removeprefix(start)): kind for one, kind in predicted.items() if one.startswith(start)}
            if replaced := [view for view in views if kinds.get(view.allocation.replica, "add") != "add"]:
                changes.append(
                    _Change(self._find_definition(replaced[0]), self._after.services.get(name), replaced, kinds)
                )
        replaced_names = {change.old.name for change in changes}
        losses = [loss for name in running if name not in replaced_names for loss in self._recall(name, running[name])]
        for change, answers in zip(changes, await asyncio.gather(*map(self._ask_replicas, changes)), strict=True):
            losses += await self._find_losses(change, answers)
        return losses

    async def _find_losses(self, change: _Change, answers: Answers) -> list[DeletedFiles]:
        name, risks = change.old.name, await self._find_risks(change, answers)
        losses = (DeletedFiles(kind="service", name=name, what=risk.what, fix=risk.fix, risk=risk) for risk in risks)
        return [*losses, *self._describe_unchecked(name, answers.values())]

    def _list_running(self) -> dict[str, list[AllocationView]]:
        running: dict[str, list[AllocationView]] = {}
        for view in self._deps.deployments.allocations(self._before.name):
            service = self._before.services.get(view.allocation.service)
            has_container = view.status is not None and view.status.started_at is not None
            if service is not None and service.static is None and has_container and _is_staying(view):
                running.setdefault(service.name, []).append(view)
        return running

    def _find_definition(self, view: AllocationView) -> Service:
        """Return the service with the volumes that the replica has: a later revision may have failed to start."""
        current = self._before.services[view.allocation.service]
        revisions = self._deps.deployments.history(self._before.name)
        own = next((one.spec for one in revisions if one.revision == view.allocation.revision), self._before)
        return msgspec.structs.replace(current, volumes=own.services.get(current.name, current).volumes)

    async def _ask_replicas(self, change: _Change) -> Answers:
        async def ask(view: AllocationView) -> DataFiles | None:
            targets, node = tuple(volume.target for volume in change.added), view.allocation.node
            disposable = (*(change.disposable or ()), *self._given_up)
            call = FindDataFiles(allocation=view.allocation.id, disposable=disposable, volumes=targets)
            if node is not None and not (view.is_lost or view.is_node_lost):
                with contextlib.suppress(ZlayerError, TimeoutError):
                    async with asyncio.timeout(ASK_S):
                        return await self._deps.data.parts.nodes.ask(node, call)
            return None

        answers: dict[int, DataFiles | None] = {}
        for view, answer in zip(change.replicas, await asyncio.gather(*map(ask, change.replicas)), strict=True):
            number = view.allocation.replica
            answers[number] = _combine(answers[number], answer) if number in answers else answer  # during an update
        return answers

    async def _find_risks(self, change: _Change, answers: Answers) -> list[FilesAtRisk]:
        """Return the loss that is refused, and the one that gets a warning, as far as they exist."""
        name = change.old.name
        holders: dict[DataPath, set[int]] = {}
        for number, answer in answers.items():
            for files in answer.paths if answer is not None else ():
                holders.setdefault(next((one for one in holders if one.path == files.path), files), set()).add(number)
        volumes = {volume.target: volume for volume in change.added}
        outside = [files.path for files in holders if files.path not in volumes and files.kind != "pattern"]
        if name in self._unbuilt and volumes.keys() - {files.path for files in holders}:
            # A volume without files may be the target of links, which only the built image shows
            holders = {files: numbers for files, numbers in holders.items() if files.path not in outside}
        elif outside and volumes and change.new is not None and name not in self._unbuilt:
            volumes |= await self._follow_links(change.new, outside, change.added)
        lost, obstacles = [], []
        for files, numbers in holders.items():
            if (volume := volumes.get(files.path)) is None:
                lost.append(files)
            elif step := await self._find_obstacle(change, volume, numbers):
                obstacles.append(Remedy(files=files, manual_step=step))
        if not lost and not obstacles:
            return []
        remedies, risks = (*self._plan_remedies(change, lost), *obstacles), []
        for is_refused in (True, False):
            if chosen := [one for one in remedies if self._is_guarded(change, one.files) == is_refused]:
                risk = describe_risk(self._after.name, change.new or change.old, chosen)
                risks.append(msgspec.structs.replace(risk, is_refused=is_refused, is_removed=change.new is None))
        return risks

    def _is_guarded(self, change: _Change, files: DataPath) -> bool:
        if self._only_warns or change.disposable is not None:
            return not self._only_warns
        if not (files.has_database and change.old.image.name.startswith(BUILT_REGISTRY)):
            return False
        origins = self._deps.admission.describe_origins(self._before)[0].origins
        return origins is not None and origins.guards_databases

    def _plan_remedies(self, change: _Change, lost: Sequence[DataPath]) -> Sequence[Remedy]:
        service = change.new or change.old
        mounted = (volume.name or "" for one in self._after.services.values() for volume in one.volumes)
        existing = (key[1] for key in self._deps.admission.locate_volumes(self._after.key))
        names = {*mounted, *existing, *self._advised}
        targets = {volume.target for volume in service.volumes}
        per_replica = len(change.replicas) > 1 or asks_for_several(service)
        remedies = plan_remedies(lost, names, targets, per_replica=per_replica)
        self._advised |= {remedy.volume for remedy in remedies}
        return remedies

    async def _follow_links(self, service: Service, paths: Sequence[str], added: Sequence[Volume]) -> dict[str, Volume]:
        """Return the new volume for each of the paths that the service's new image links into one."""
        images, image = self._deps.data.parts.images, service.image
        is_worth_a_pull = service.disposable is not None or image.name.startswith(BUILT_REGISTRY)
        with contextlib.suppress(ZlayerError, OSError, TimeoutError):
            async with asyncio.timeout(UNPACK_S if is_worth_a_pull else ASK_S):
                credential = await images.credential_of(image)
                stored = await images.own.ensure(
                    image.name, "if_not_present" if is_worth_a_pull else "never", None, credential, digest=image.digest
                )
                resolved = await asyncio.to_thread(lambda: {path: look_up(stored.layers, path)[0] for path in paths})
            linked = {path: end for path, end in resolved.items() if end != path}
            return {path: one for path, end in linked.items() for one in added if is_carried_by_link(end, one.target)}
        return {}

    async def _find_obstacle(self, change: _Change, volume: Volume, holders: Collection[int]) -> str:
        """Return what the user must change so that the new volume gets the files of these replicas; empty: nothing."""
        assert change.new is not None  # noqa: S101 - it adds the volume
        name, staying = change.old.name, {number for number, kind in change.kinds.items() if kind != "remove"}
        if not staying.issuperset(holders) or (len(staying) > 1 and not volume.per_replica):
            return f"write `per_replica: true` in the volume {volume.name}, and keep the number of replicas of {name}"
        if change.new.update.strategy != "recreate" and not change.new.replaces_in_place:
            return (
                f"add the volume {volume.name} without `shared` first, so that the replica stops before the next starts"
            )
        if await self._has_data(volume):
            return (
                f"give the volume {volume.name} a new name: it has earlier data, which the service then does not see. "
                "To continue with that earlier data, declare the present files disposable for one deploy"
            )
        for other in self._after.services.values():
            is_sharing = other.name != name and any(one.name == volume.name for one in other.volumes)
            if is_sharing and all(dependency.service != name for dependency in other.depends):
                return (
                    f"write `depends: [{{service: {name}}}]` in the service {other.name}, which would otherwise fill "
                    f"the volume {volume.name} first; or give each service a volume of its own"
                )
        return ""

    async def _has_data(self, volume: Volume) -> bool:
        existing = self._deps.admission.locate_volumes(self._after.key).items()
        for key, node in ((key, node) for key, node in existing if key[1] == volume.name):
            with contextlib.suppress(ZlayerError, TimeoutError):
                async with asyncio.timeout(ASK_S):
                    if not (await measure_volume(self._deps.data.parts.nodes, node, key)).is_empty:
                        return True
        return False

    def _recall(self, name: str, replicas: Sequence[AllocationView]) -> Iterator[DeletedFiles]:
        """Yield a warning about a database that replicas have reported earlier, and that this revision leaves alone."""
        reported = (one for view in replicas if view.status for one in view.status.unmounted_data if one.has_database)
        if (service := self._after.services.get(name)) is not None:
            warning, fix = describe_unkept(self._after.name, service, reported)
            if warning:
                yield DeletedFiles(kind="service", name=name, what=f"services.{name}: {warning}", fix=fix)

    def _describe_unchecked(self, service: str, answers: Collection[DataFiles | None]) -> Iterator[DeletedFiles]:
        name = f"{self._after.name}/{service}"
        if None in answers:
            what = f"{name} may lose files outside of its volumes: its node has not answered which it has"
            yield DeletedFiles(kind="service", name=service, what=what)
        elif not all(answer.is_complete for answer in answers if answer is not None):
            what = f"{name} may lose further files outside of its volumes: it has too many to check them all"
            yield DeletedFiles(kind="service", name=service, what=what, fix="list its caches in `disposable`")


def _is_staying(view: AllocationView) -> bool:
    return view.allocation.desired != "stopped" and view.allocation.draining_since is None


def _as_changed(replicas: Sequence[AllocationView]) -> dict[int, str]:
    return {view.allocation.replica: "change" for view in replicas}


def _name(view: AllocationView) -> str:
    return replica_name(view.allocation.deployment, view.allocation.service, view.allocation.replica)


def _combine(one: DataFiles | None, other: DataFiles | None) -> DataFiles | None:
    if one is None or other is None:
        return None if (known := one or other) is None else msgspec.structs.replace(known, is_complete=False)
    return DataFiles(paths=(*one.paths, *other.paths), is_complete=one.is_complete and other.is_complete)
