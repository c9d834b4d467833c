"""Collects the facts for `recovery_plan_core`, and names what an operator gives up by a start or a release."""

import asyncio
import contextlib
import shlex
from collections.abc import Callable, Iterator, Mapping, Sequence

import msgspec

from zlayer.control.admission.missing_data import index_missing, list_missing
from zlayer.control.problems.kinds_core import Problem
from zlayer.data.backups.data_backups import DataBackups
from zlayer.data.backups.data_restores import DataRestores
from zlayer.data.backups.later_backups import LaterBackups
from zlayer.data.backups.recoveries import Recoveries
from zlayer.data.backups.recovery_core import list_moments
from zlayer.data.backups.recovery_plan_core import (
    LostVolume,
    Offer,
    choose_source,
    describe_offer,
    locate_unmounted,
    plan_recovery,
)
from zlayer.data.backups.recovery_steps_core import (
    explain_steps,
    list_kept,
    list_restored_folders,
    separate_shared,
    without_occupied,
)
from zlayer.data.backups.restore_actions_core import DataFacts, advise_choice
from zlayer.data.backups.restore_choice_core import advise_offer
from zlayer.data.continuous.continuous_backups import ContinuousBackups
from zlayer.data.volumes.lost_data import is_waiting
from zlayer.errors import LossNotConfirmedError, StoreError, ZlayerError
from zlayer.model.deployment import Deployment, Service
from zlayer.model.ids import NodeId
from zlayer.model.storage.former_data import MAY_BE_NEWER, rank_stray
from zlayer.model.storage.host_folders import is_host_folder
from zlayer.model.storage.missing_data_core import RESTORE_ALL, describe_mount, select_mounted
from zlayer.model.storage.moments_core import Covering
from zlayer.model.storage.recovery_plans import KeptVolume, PlannedVolume, RecoveryPlan, RecoveryStep
from zlayer.model.storage.roles import role_of, treatment_of
from zlayer.model.storage.standbys import TAKING_OVER, StandbyRecord
from zlayer.model.storage.volumes import VolumeKey, VolumeRecord, volume_name
from zlayer.store import Tables, WatchCache

LISTING_S = 30.0  # of the targets during a release, within the time for which a client waits
UNREAD = "a target that cannot be read may have a backup"


class RecoveryPlans:
    """Plans recoveries. Methods may raise StoreError."""

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        backups: DataBackups,
        later_backups: LaterBackups,
        continuous: ContinuousBackups,
        restores: DataRestores,
        recoveries: Recoveries,
    ) -> None:
        self._tables, self._cache, self._missing = tables, cache, restores.missing
        self._backups, self._later_backups, self._continuous = backups, later_backups, continuous
        self._facts = restores.facts
        self._recoveries = recoveries

    async def plan(self, is_visible: Callable[[str], bool]) -> RecoveryPlan:
        """Return the plan for the visible deployments. Reads the targets of those that lack data."""
        steps: list[RecoveryStep] = []
        warnings: list[str] = []
        kept: list[KeptVolume] = []
        filled: dict[VolumeKey, str] = {}  # the bind mounts of the steps so far, each with its service
        for spec in self._list_affected(is_visible):
            await self._missing.update(spec.name)
            if not treatment_of(spec).is_recovered:
                if role_of(spec) == "preview":
                    steps += self._plan_steps(spec, {})
                elif role_of(spec) == "copy" and self._plan_steps(spec, {}):
                    warnings.append(
                        f"{spec.name} is a restored copy, and has no backups\n  try: zlayer down {spec.name}"
                    )
                continue
            is_read = await self._read_targets(spec.name)
            if not is_read:
                warnings.append(f"a target may have newer backups of {spec.name}: it cannot be read")
            facts, own_steps = await self._plan_deployment(spec, is_read=is_read)
            kept += list_kept(facts)
            for own_step in own_steps:
                step, shared = separate_shared(without_occupied(own_step, facts), facts, filled)
                steps.append(step)
                kept += shared
                for key in list_restored_folders(step, facts):
                    filled.setdefault(key, f"{step.deployment}/{step.service}")
        for name in sorted(filter(is_visible, index_missing(self._cache, self._tables))):
            if not self._list_unmounted(name):
                continue
            if all(step.deployment.lower() != name for step in steps):
                await self._missing.update(name)
                await self._read_targets(name)
            warnings += (f"{one.summary}: {one.cause}\n  try: {one.command}" for one in self._report_unmounted(name))
        return RecoveryPlan(steps=tuple(steps), warnings=tuple(warnings), kept=tuple(dict.fromkeys(kept)))

    def find_unmounted(self) -> Iterator[Problem]:
        """Yield a problem for each volume that no service waits for, although a backup or copy has its missing data."""
        for name in sorted(index_missing(self._cache, self._tables)):
            yield from self._report_unmounted(name)

    async def check_start(self, deployment: str, service: str, *, accepts_losses: bool) -> tuple[str, ...]:
        """Return a warning for each volume whose missing data a start of the service gives up. Unless
        `accepts_losses`, raise LossNotConfirmedError if a backup or a copy has such data, or may have it."""
        cache, tables = self._cache, self._tables
        deployed = cache.find(tables.deployments, deployment.lower()).value
        if deployed is None or (spec := deployed.spec.services.get(service)) is None:
            return ()
        if not (is_waiting(cache, tables, deployment, service) or list_missing(cache, tables, deployment)):
            return ()
        unknown = await self._missing.update(deployment)
        if not (keys := select_mounted(spec, {*list_missing(cache, tables, deployment), *unknown})):
            return ()
        is_read = not treatment_of(deployed.spec).is_recovered or await self._read_targets(deployment)
        name, facts = f"{deployed.spec.name}/{service}", self._facts.read(deployed.spec.name)
        volumes = {key: choose_source(deployed.spec.name, self._describe_volume(key), facts.offers) for key in keys}
        if is_read:  # files of which there is no other version are the data
            volumes = {key: one for key, one in volumes.items() if one.origin or key not in facts.occupied}
        places = {key: _describe_place(one, is_read=is_read) for key, one in volumes.items()}
        if not accepts_losses and (not is_read or any(volume.origin for volume in volumes.values())):
            command = next((volume.command for volume in volumes.values() if volume.command), RESTORE_ALL)
            choices = (advise_choice(facts, service, key) for key in keys if key in facts.undecided)
            states = {key: "has other files" if key in facts.occupied else "is empty" for key in places}
            raise LossNotConfirmedError(
                f"{name} would start without its data",
                why="; ".join(f"{describe_mount(key)} {states[key]}, and {place}" for key, place in places.items()),
                fix=next(choices, f"{command}; to start without that data: zlayer start {name} --yes"),
            )
        return tuple(f"{name} starts without the data of {volumes[key].name}: {place}" for key, place in places.items())

    async def name_backup(self, key: VolumeKey) -> str:
        """Return the backup that has a volume's data, and the command that restores it; empty: there is none. During a
        recovery, the targets are read first: the restored state lacks the latest backups."""
        deployed = self._cache.find(self._tables.deployments, key[0]).value
        if deployed is None:
            return ""
        name, is_read = deployed.spec.name, True
        is_recovery = self._later_backups.is_unread(name) or list_missing(self._cache, self._tables, name)
        if is_recovery and treatment_of(deployed.spec).is_recovered:
            is_read = False
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(LISTING_S):
                    is_read = await self._read_targets(name)
        if not is_read:
            return "its newest backup is not known, because a target cannot be read: zlayer status"
        if (offer := self._read_offers(deployed.spec).get(key[1])) is None:
            return ""
        command = advise_offer(name, offer)
        return f"its data is in {describe_offer(name, offer)}. When the service runs, restore it: {command}"

    def _report_unmounted(self, deployment: str) -> Iterator[Problem]:
        if not (keys := self._list_unmounted(deployment)):
            return
        stored = self._cache.snapshot(self._tables.data_backups).items()
        backups = [one.value for key, one in stored if key[0] == deployment and not one.value.is_expired]
        for key in keys:
            holdings = self._backups.holdings(deployment, "").only((*backups, *self._list_moments(key)))
            if origin := locate_unmounted(self._describe_volume(key), holdings, self._list_services(deployment)):
                cause = f"its data {'may be' if is_host_folder(key) else 'is'} in {origin}"
                if self._later_backups.is_unread(deployment):
                    cause = f"{origin} has data of it, and a target that was not read yet may have newer data"
                yield Problem(
                    kind="missing-data",
                    subject=volume_name(key),
                    summary=f"{describe_mount(key)} lacks its data, and no service mounts it",
                    cause=cause,
                    command=f"deploy a file that mounts it, and then: {RESTORE_ALL}; to give that data up: "
                    f"zlayer volume release {shlex.quote(volume_name(key))}",
                    deployment=deployment,
                )

    def _list_moments(self, volume: VolumeKey) -> Iterator[Covering]:
        """Yield the continuous backups of a volume. Their spans name the services that have uploaded them."""
        replace = msgspec.structs.replace
        for (deployment, service), stored in self._cache.snapshot(self._tables.data_continuous).items():
            if (deployment, stored.value.volume) == volume:
                for moment in list_moments(stored.value):
                    yield replace(moment, span=replace(moment.span, service=moment.span.service or service))

    def _list_unmounted(self, deployment: str) -> Sequence[VolumeKey]:
        missing = list_missing(self._cache, self._tables, deployment)
        mounted = {key for service in self._list_services(deployment) for key in select_mounted(service, missing)}
        return sorted(missing.keys() - mounted)

    def _list_services(self, deployment: str) -> Sequence[Service]:
        deployed = self._cache.find(self._tables.deployments, deployment).value
        return [] if deployed is None or deployed.deleting else list(deployed.spec.services.values())

    def _list_affected(self, is_visible: Callable[[str], bool]) -> Iterator[Deployment]:
        """Yield the deployments that lack data, or in whose folders a recovery has found files."""
        with_found = {key[0] for key in self._cache.snapshot(self._tables.volume_found)}
        for _, stored in sorted(self._cache.snapshot(self._tables.deployments).items()):
            spec = stored.value.spec
            if stored.value.deleting or not treatment_of(spec).is_lasting or not is_visible(spec.name):
                continue
            if self._plan_steps(spec, {}) or (spec.key in with_found and self._facts.read(spec.name).found):
                yield spec

    async def _plan_deployment(self, spec: Deployment, *, is_read: bool) -> tuple[DataFacts, Sequence[RecoveryStep]]:
        """Return the facts as the first restore will find them, and the steps. `is_read`: all targets were."""
        targets, _ = await self._recoveries.list_readable(spec.name)  # drops the backups that the targets have lost
        spec = self._find_spec(spec)
        facts = self._facts.read(spec.name, targets)
        # A restore takes what the readable targets have. If they lack a volume, it names the other target
        steps = self._plan_steps(spec, {**self._read_offers(spec), **facts.offers})
        facts = msgspec.structs.replace(
            facts,
            waiting={step.service for step in steps},
            missing={*self._index_lost().get(spec.key, ())},
        )
        if not is_read:
            return facts, steps
        try:
            return facts, list(explain_steps(steps, await self._recoveries.with_emptied(facts, facts.waiting)))
        except StoreError:
            raise
        except ZlayerError:  # a node does not answer, which the restore reports
            return facts, steps

    def _find_spec(self, spec: Deployment) -> Deployment:
        """Return the present spec: a deploy may have come while the targets were read."""
        deployed = self._cache.find(self._tables.deployments, spec.key).value
        return deployed.spec if deployed is not None else msgspec.structs.replace(spec, services={})

    def _plan_steps(self, spec: Deployment, offers: Mapping[str, Offer]) -> Sequence[RecoveryStep]:
        cache, tables = self._cache, self._tables
        waiting = [name for name in spec.services if is_waiting(cache, tables, spec.key, name)]
        lost = [self._describe_volume(key) for key in self._index_lost().get(spec.key, ())]
        return plan_recovery(spec, waiting, lost, offers) if waiting or lost else ()

    def _index_lost(self) -> Mapping[str, Sequence[VolumeKey]]:
        """Return, by deployment, the marked volumes, and those whose node does not report."""
        cache, tables = self._cache, self._tables

        def index(_: object) -> Mapping[str, Sequence[VolumeKey]]:
            lost: dict[str, list[VolumeKey]] = {}
            for key, stored in sorted(cache.snapshot(tables.volumes).items()):
                node = stored.value.node
                if stored.value.missing or (node is not None and (node,) not in cache.snapshot(tables.stats)):
                    lost.setdefault(key[0], []).append(key)
            return lost

        return cache.memoize("lost volumes", (tables.volumes, tables.stats), index)

    def _read_offers(self, spec: Deployment) -> Mapping[str, Offer]:
        return self._facts.read(spec.name).offers

    async def _read_targets(self, deployment: str) -> bool:
        """Add the backups that the restored state does not know. Return whether all targets were read."""
        try:
            _, unread = await self._later_backups.search(deployment)
            return not await self._continuous.refresh(deployment) and not unread
        except StoreError:
            raise
        except ZlayerError:  # the restore reports the cause
            return False

    def _describe_volume(self, key: VolumeKey) -> LostVolume:
        cache, tables = self._cache, self._tables
        home = (cache.find(tables.volumes, *key).value or VolumeRecord(node=None)).node
        standby = self._find_standby(key)
        copies = (stored.value for stored in cache.snapshot(tables.volume_copies).values())
        formers = (stored.value for stored in cache.snapshot(tables.volume_formers).values())
        strays = [one for one in formers if one.volume == key and one.why in MAY_BE_NEWER and not one.is_ordered]
        stray = min(strays, key=lambda one: rank_stray(one.why, one.at), default=None)
        return LostVolume(
            key=key,
            has_node=bool(self._name_node(home)) or (home is None and is_host_folder(key)),
            silent_node="" if (home,) in cache.snapshot(tables.stats) else self._name_node(home),
            standby_node=self._name_node(standby.node) if standby is not None else "",
            is_standby_current=standby is not None and (standby.is_heir or standby.state in TAKING_OVER),
            copy_node=next((self._name_node(one.target) for one in copies if one.copied_at and key in one.volumes), ""),
            stray_node=self._name_node(stray.node) if stray is not None else "",
            stray_command=stray.command(self._name_node(stray.node)) if stray is not None else "",
        )

    def _find_standby(self, key: VolumeKey) -> StandbyRecord | None:
        volumes = self._cache.snapshot(self._tables.volumes)
        for (deployment, _), stored in self._cache.snapshot(self._tables.standbys).items():
            standby = stored.value
            has_data = bool(standby.build) and (standby.has_data or standby.state in TAKING_OVER)
            if deployment == key[0] and has_data and (standby.copy.lower(), *key[1:]) in volumes:
                return standby
        return None

    def _name_node(self, node: NodeId | None) -> str:
        """Return a node's name; empty: it was removed."""
        record = self._cache.find(self._tables.nodes, node or "").value
        return record.name if record is not None else ""


def _describe_place(volume: PlannedVolume, *, is_read: bool) -> str:
    """Return where a missing volume's data is. Unless all targets were read, a known backup may be outdated."""
    if not volume.origin:
        return "it has no backup or copy" if is_read else UNREAD
    if volume.source == "backup" and not is_read:
        return f"{UNREAD} that is newer than {volume.origin}"
    return f"its data is in {volume.origin}"
