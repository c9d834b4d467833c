"""Restores a service: collects the facts, and executes what `restore_actions_core.plan_restore` makes of them."""

import contextlib
import logging
from collections.abc import Iterable, Sequence, Set

import msgspec

from zlayer.data.backups.branches_core import describe_branch
from zlayer.data.backups.data_core import find_later_releases
from zlayer.data.backups.in_place_restores import InPlaceRestore
from zlayer.data.backups.recovery_core import find_earlier_data, find_emptied_at
from zlayer.data.backups.recovery_plan_core import Offer, list_written, name_mount
from zlayer.data.backups.restore_actions_core import (
    DataFacts,
    Fill,
    RestoreActions,
    describe_choice,
    is_open,
    plan_restore,
    select_intact,
)
from zlayer.data.backups.restore_choice_core import advise_earlier_data
from zlayer.data.backups.target_listings import TargetListings
from zlayer.data.continuous.moment_copies import MomentCopies
from zlayer.data.continuous.moment_restores import MomentRestores
from zlayer.data.volumes.lost_data import find_lost, is_waiting
from zlayer.errors import ConflictError, DataBackupError
from zlayer.model.storage.data import (
    PRESENT_FILES,
    UNSAVED_VOLUMES,
    DataBackup,
    DataRestored,
    DataRestoreRequest,
    Outcome,
)
from zlayer.model.storage.host_folders import saved_volume_names
from zlayer.model.storage.missing_data_core import describe_mount, select_mounted
from zlayer.model.storage.moments_core import Covering
from zlayer.model.storage.recovery_plans import RestoreChoice

log = logging.getLogger(__name__)

_FOUND = {"restored": "", "kept": PRESENT_FILES, "unsaved": UNSAVED_VOLUMES}  # clients before 0.7.0 read these texts


class Recoveries:
    """The restores of services from the backups of their volumes."""

    def __init__(self, copies: MomentCopies, moments: MomentRestores, listings: TargetListings) -> None:
        self._copies = copies
        self._backups = copies.backups
        self._moments = moments
        self._listings = listings
        self._restores = copies.restores
        self._cache, self._tables = copies.restores.parts.cache, copies.restores.parts.tables
        self._facts = copies.restores.facts

    def choose(self, deployment: str, service: str) -> RestoreChoice:
        """Return what a restore takes if it names no backup. Asks no target."""
        stored = self._cache.snapshot(self._tables.data_targets)
        facts = self._facts.read(deployment, [name for (name,) in stored], service)
        choice = describe_choice(facts, service)
        if service not in facts.waiting:
            return choice
        # One target is enough for a recovery. A failed one may answer again, so its backups are still named
        working = [name for (name,), one in stored.items() if not one.value.problem]
        readable = describe_choice(self._facts.read(deployment, working, service), service)
        return msgspec.structs.replace(readable, sources=choice.sources) if readable.sources else choice

    async def restore(self, deployment: str, service: str, request: DataRestoreRequest) -> DataRestored:
        """Raises as `MomentRestores`, and ConflictError if the data may be that of another branch. A `source` in
        the request is a service of the same deployment."""
        facts = await self._collect_facts(deployment, service, request)
        actions = plan_restore(facts, service, request)
        for fill in actions.fills:
            await self._fill(deployment, fill)
        if actions.refusal is not None:
            raise actions.refusal
        if actions.only_starts:
            return await self._start(facts, service, actions.spared)
        restored = await self._restore_source(deployment, service, request, actions)
        spared = sorted(describe_mount((deployment, mount)) for mount in actions.unskipped)
        restored = msgspec.structs.replace(restored, outcome="restored", spared=tuple(spared))
        return self._with_earlier_data(restored, service)

    async def _collect_facts(self, deployment: str, service: str, request: DataRestoreRequest) -> DataFacts:
        """For a service without its data, ask the nodes and the targets first."""
        lacks_data = is_waiting(self._cache, self._tables, deployment, service)
        if lacks_data and not request.is_beside:
            await self._refuse_strangers(f"{deployment}/{service}")
            unknown = await self._restores.parts.missing.update(deployment)
            if is_open(request) and (own := select_mounted(self._restores.find_service(deployment, service), unknown)):
                raise ConflictError(
                    f"{deployment}/{service} was not restored: {describe_mount(own[0])} may have files",
                    why="its node does not answer, or another operation works on it",
                    fix="repeat this when `zlayer volume ls` shows neither",
                )
        targets: Sequence[str] = [view.name for view in self._backups.targets.list()]
        if is_open(request) and (lacks_data or find_emptied_at(self._backups.holdings(deployment, service))):
            targets = await self._read_targets(deployment, service)
        facts = self._facts.read(deployment, targets, service)
        return await self.with_emptied(facts, [service]) if lacks_data and is_open(request) else facts

    async def with_emptied(self, facts: DataFacts, services: Iterable[str]) -> DataFacts:
        """Ask the nodes for `DataFacts.emptied`. Raises UnreachableError."""
        intact = {key for service in services for key in select_intact(facts, service)}
        emptied = await find_lost(self._cache, self._tables, self._restores.parts.nodes, intact)
        return msgspec.structs.replace(facts, emptied=emptied)

    async def _fill(self, deployment: str, fill: Fill) -> None:
        spec, parts = fill.offer.spec, self._restores.parts
        spared = list_written(spec).keys() - fill.mounts
        restore = InPlaceRestore(parts, deployment, spec, fill.backup, 0, spared=spared, starts=False)
        await restore.spare_intact_replicas()
        await self._restores.complete(restore.run(overwrites_folders=False))

    async def _restore_source(
        self, deployment: str, service: str, request: DataRestoreRequest, actions: RestoreActions
    ) -> DataRestored:
        source = actions.source
        if isinstance(source, DataBackup) and source.service != service:
            request = msgspec.structs.replace(request, source=f"{source.deployment}/{source.service}", backup=source.id)
        if request.source:
            return await self._restores.restore_from(deployment, service, request, actions.unskipped)
        if at := (source if isinstance(source, Covering) else request.at):
            return await self._moments.restore(deployment, service, at, request)
        return await self._restores.restore(
            deployment,
            service,
            source.id if isinstance(source, DataBackup) else request.backup,
            is_beside=request.is_beside,
            replica=request.replica,
            overwrites_folders=request.overwrites_folders,
            is_chosen=is_open(request),
            spared={*actions.spared, *actions.unskipped},
        )

    async def _start(self, facts: DataFacts, service: str, spared: Set[str]) -> DataRestored:
        """Start a service whose own backup has nothing to add."""
        backup, outcome = self._describe_data(facts, service, spared)
        took_s = await self._restores.exchanges.restart(facts.deployment, service, backup.id)
        started = DataRestored(
            backup=backup,
            deployment=facts.deployment,
            service=service,
            took_s=took_s,
            found=_FOUND[outcome],
            can_undo=False,
            outcome=outcome,
            later_releases=self._list_later_releases(facts.deployment, service, backup),
        )
        # The restore of another deployed service reports the earlier data of that service's backup
        is_reported = backup.service != service and backup.service in facts.holdings
        return started if is_reported else self._with_earlier_data(started, service)

    def _list_later_releases(self, deployment: str, service: str, backup: DataBackup) -> tuple[str, ...]:
        deployed = self._cache.find(self._tables.deployments, deployment.lower()).value
        runs = (stored.value for stored in self._cache.snapshot(self._tables.runs).values())
        return find_later_releases(deployed.spec, service, backup, runs) if deployed is not None else ()

    def _describe_data(self, facts: DataFacts, service: str, spared: Set[str]) -> tuple[DataBackup, Outcome]:
        """Return the oldest backup among those that have filled the volumes, and what has happened."""
        deployment = facts.deployment
        volumes = self._cache.snapshot(self._tables.volumes).items()
        since = self._cache.snapshot(self._tables.scale)[deployment.lower(), service].value.at
        unchanged = {key[1] for key, one in volumes if key[0] == deployment.lower() and one.value.replaced_at < since}
        unchanged.update(key[1] for key in facts.found)
        offers = {mount: facts.offers[mount] for mount in spared - unchanged if mount in facts.offers}
        oldest = min(offers.values(), key=lambda offer: offer.rank, default=None)
        if oldest is None or any(self._has_other_backup(deployment, *pair) for pair in offers.items()):
            now = self._restores.parts.clock.now()
            none = DataBackup(id="", deployment=deployment, service=service, method="files", made_at=now)
            mounts = map(name_mount, self._restores.find_service(deployment, service).volumes)
            return none, "unsaved" if facts.offers.keys().isdisjoint(mounts) else "kept"
        if isinstance(oldest.source, DataBackup):
            return oldest.source, "restored"
        at = oldest.source.span.until
        moment = DataBackup(id="", deployment=deployment, service=oldest.spec.name, method="postgres", made_at=at)
        return moment, "restored"

    def _has_other_backup(self, deployment: str, mount: str, offer: Offer) -> bool:
        """Return whether an operator has restored another backup into a volume than the offered one."""
        key = deployment.lower(), mount
        records = (stored.value for stored in self._cache.snapshot(self._tables.data_restores).values())
        restores = (one for one in records if any(exchange.volume[:2] == key for exchange in one.exchanges))
        last = max((one for one in restores if not one.is_loading), key=lambda one: one.at, default=None)
        return last is not None and isinstance(offer.source, DataBackup) and last.backup != offer.source.id

    def _with_earlier_data(self, restored: DataRestored, service: str) -> DataRestored:
        holdings = dict(self._facts.read(restored.backup.deployment, service=service).holdings)
        own = holdings.pop(service)
        return msgspec.structs.replace(
            restored,
            earlier_data=find_earlier_data(own, restored.backup) if restored.backup.service == service else "",
            earlier_commands=advise_earlier_data(own, list(holdings.values()), restored.backup),
        )

    async def _refuse_strangers(self, name: str) -> None:
        """A state from a file may be older than a recovery, whose server has the newer data."""
        targets = self._backups.targets
        for view in targets.list():
            with contextlib.suppress(DataBackupError):  # another target may be enough
                if strangers := await self._listings.find_strangers(view.name):
                    raise ConflictError(
                        f"{name} was not restored: {view.name} has another branch of this cluster",
                        why=f"{' and '.join(map(describe_branch, strangers))} may have newer data",
                        fix=f"to take that branch: zlayer backup restore --from {view.address} --at "
                        f"{strangers[-1].writer}; to keep this one: "
                        f"zlayer node confirm --branch {targets.lineage.writer}",
                    )

    async def list_readable(self, deployment: str, service: str = "") -> tuple[list[str], list[DataBackupError]]:
        """Bring the records up to date. Return the targets that could be read, and the errors of the others."""
        readable, errors = [], []
        for view in self._backups.targets.list():
            try:
                await self._listings.compare(view.name, deployment.lower())
                for error in await self._copies.continuous.refresh(deployment, service, view.name):
                    raise error
                readable.append(view.name)
            except DataBackupError as exc:
                log.warning("backups not listed", extra={"target": view.name, "why": str(exc)})
                errors.append(exc)
        return readable, errors

    async def _read_targets(self, deployment: str, service: str) -> Sequence[str]:
        """Return the targets that could be read: one of them is enough."""
        readable, errors = await self.list_readable(deployment, service)
        holdings = self._backups.holdings(deployment, service)
        is_reader = holdings.spec is not None and not saved_volume_names(holdings.spec)
        if errors and not (is_reader or holdings.at_targets(readable).sources):
            raise errors[0]
        return readable
