"""Decides what the restore of one service does. The plan of a recovery shows the result, and the route executes it.

Pure. `recovery_plan_core.choose_offers` has chosen the best backup of each volume. That may be another service's, so a
service that waits for its data can need several restores before it starts.
"""

from collections.abc import Mapping, Sequence, Set
from functools import cached_property
from typing import NamedTuple

import msgspec

from zlayer.data.backups.recovery_core import Holdings, Source, choose_restore, find_emptied_at
from zlayer.data.backups.recovery_plan_core import (
    Offer,
    choose_offers,
    choose_own_source,
    describe_offer,
    list_written,
    name_mount,
)
from zlayer.data.backups.restore_choice_core import advise_replacing, choose_by_volume, describe_replaced
from zlayer.errors import ConflictError, NotFoundError, ZlayerError
from zlayer.model.deployment import Service
from zlayer.model.storage.data import DataBackup, DataRestoreRequest
from zlayer.model.storage.host_folders import SLASH, is_host_folder
from zlayer.model.storage.missing_data_core import describe_mount, select_mounted
from zlayer.model.storage.recovery_plans import RestoreChoice
from zlayer.model.storage.volumes import FoundRecord, VolumeKey, has_replica
from zlayer.model.storage.written_data import find_database_mount

RECOVER = DataRestoreRequest(is_beside=False)  # what `zlayer restore --all` asks for each service


class DataFacts(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """The volumes and backups of one deployment. A mount is the second part of a volume's key; see `name_mount`."""

    deployment: str
    holdings: Mapping[str, Holdings]  # by service: what the targets that can be read have
    listed: Mapping[str, Sequence[Source]]  # by service: the sources at all targets, also at removed ones
    waiting: Set[str]  # the services that are stopped until they have their data
    recorded: Set[VolumeKey]  # the volumes that exist
    missing: Set[VolumeKey]  # those that are marked
    found: Mapping[VolumeKey, FoundRecord] = {}  # those without a mark that the recovery has left as they were
    occupied: Set[VolumeKey] = frozenset()  # those with a mark that have other files
    emptied: Set[VolumeKey] = frozenset()  # those of `select_intact` that have no files

    @cached_property
    def offers(self) -> Mapping[str, Offer]:
        """The best backup of each mount."""
        return choose_offers(self.holdings.values())

    @cached_property
    def undecided(self) -> Mapping[VolumeKey, Offer]:
        """The volumes whose files an operator must keep or replace, each with its backup."""
        offers = ((key, self.offers.get(key[1])) for key in sorted(self.occupied & self.missing))
        return {key: offer for key, offer in offers if offer is not None and offer.may_have(key)}

    @cached_property
    def missing_mounts(self) -> Set[str]:
        """The mounts that lack their data, or that of one replica."""
        return {key[1] for key in self.missing}


class Fill(NamedTuple):
    """Restore a backup of files into some mounts of the offer's service, and leave that service stopped."""

    offer: Offer
    backup: DataBackup
    mounts: Set[str]


class RestoreActions(NamedTuple):
    """First the `fills`. Then the service is refused, or only started, or gets its `source` and starts."""

    fills: Sequence[Fill] = ()
    refusal: ZlayerError | None = None
    only_starts: bool = False
    source: Source | None = None  # None: what the request names
    spared: Set[str] = frozenset()  # the mounts that `source` must leave alone
    unskipped: Set[str] = frozenset()  # the same for the backup of `undecided` volumes, which fills only missing ones


def is_open(request: DataRestoreRequest) -> bool:
    """Return whether the request leaves the choice of the backup to zlayer."""
    return request.at is None and not (request.backup or request.source)


def plan_restore(facts: DataFacts, service: str, request: DataRestoreRequest) -> RestoreActions:
    """Return the actions for a request. `facts.holdings` must have the service."""
    own = facts.holdings[service]
    if service not in facts.waiting or own.spec is None:
        return _plan_for_running(facts, service, request) if is_open(request) else RestoreActions()
    if request.is_beside or request.replica:
        return RestoreActions(source=choose_own_source(own) if is_open(request) else None)
    if refusal := _find_deviation(facts, own.spec, request.planned):
        return RestoreActions(refusal=refusal)
    if kept := _find_obstacle(facts, own.spec, request):
        return RestoreActions(refusal=_refuse_undecided(facts, own.spec, kept))
    unsaved = facts.occupied - facts.undecided.keys()  # no backup has other data of them
    facts = msgspec.structs.replace(facts, missing=facts.missing - unsaved)
    actions = _plan_for_waiting(facts, own.spec, is_chosen=is_open(request))
    return actions._replace(unskipped=_select_unskipped(facts, service, request))


def describe_choice(facts: DataFacts, service: str) -> RestoreChoice:
    """Return what a restore of this service alone takes if it names no backup. The own backups of a service with data
    count also at a removed target, because its restore names that target."""
    own, is_waiting = facts.holdings[service], service in facts.waiting
    if not is_waiting:
        own = own.only(facts.listed[service])
    others = [holdings for name, holdings in facts.holdings.items() if name != service]
    return choose_by_volume(facts.deployment, own, others, is_waiting=is_waiting)


def select_intact(facts: DataFacts, service: str) -> Set[VolumeKey]:
    """Return the volumes without a mark that the recovery of a database would replace, together with a missing one."""
    own = choose_offers([facts.holdings[service]])
    if not any(offer.is_database for offer in own.values()) or facts.missing_mounts.isdisjoint(own):
        return set()
    named = {mount for mount in own.keys() - facts.missing_mounts if not mount.startswith(SLASH)}
    return {key for key in facts.recorded if key[1] in named and not has_replica(key)}


def list_unfilled(facts: DataFacts, spec: Service) -> Sequence[VolumeKey]:
    """Return the missing volumes that a further restore would fill. They keep a restored service from starting."""
    return [
        key
        for key in select_mounted(spec, facts.missing)
        if (offer := facts.offers.get(key[1])) is not None
        # A moment or an old dump lists no volumes. The service's own restore has taken all that it has
        if offer.names(key) or (offer.spec.name != spec.name and offer.may_have(key)) or key in facts.undecided
    ]


def advise_choice(facts: DataFacts, service: str, key: VolumeKey) -> str:
    """Return the commands that replace and that keep the files of an `undecided` volume."""
    replace = advise_replacing(facts.deployment, key, facts.undecided[key])
    return f"to replace the files: {replace}; to keep them: zlayer start {facts.deployment}/{service} --yes"


def describe_undecided(facts: DataFacts, key: VolumeKey) -> str:
    """Return why the services of an `undecided` volume wait."""
    return f"{describe_mount(key)} has other files than {describe_offer(facts.deployment, facts.undecided[key])}"


def _refuse_undecided(facts: DataFacts, spec: Service, key: VolumeKey) -> ConflictError:
    return ConflictError(
        f"{facts.deployment}/{spec.name} was not restored: {describe_undecided(facts, key)}",
        why=f"they may be newer, or only a part of the data. {describe_replaced(key)}",
        fix=advise_choice(facts, spec.name, key),
    )


def _find_obstacle(facts: DataFacts, spec: Service, request: DataRestoreRequest) -> VolumeKey | None:
    """Return an `undecided` volume that the request leaves alone, and without which it can restore nothing. The volumes
    of a database only fit together."""
    keys = select_mounted(spec, facts.undecided)
    if not is_open(request):  # the operator has chosen the backup, but bind mounts need their own consent
        keys = [key for key in keys if is_host_folder(key) and not request.overwrites_folders]
        if keys and {key[1] for key in keys} >= list_written(spec).keys():
            return keys[0]
    mount = find_database_mount(spec)
    storage = name_mount(mount) if mount is not None else ""
    own = (key for key in keys if facts.undecided[key].is_database and facts.undecided[key].spec.name == spec.name)
    return next((key for key in own if key[1] == storage or not storage or not is_host_folder(key)), None)


def _select_unskipped(facts: DataFacts, service: str, request: DataRestoreRequest) -> Set[str]:
    """If the request is the advice for an `undecided` volume, return the service's other mounts with
    data. They may have got a newer backup, or new files. A database's backup is only restored whole."""
    spec = facts.holdings[service].spec
    offers = (offer for offer in facts.undecided.values() if not offer.is_database)
    is_advised = any((offer.id, offer.spec.name) == (request.backup, service) for offer in offers)
    return list_written(spec).keys() - facts.missing_mounts if spec is not None and is_advised else set()


def _plan_for_running(facts: DataFacts, service: str, request: DataRestoreRequest) -> RestoreActions:
    if not request.is_beside:
        choice = describe_choice(facts, service)
        if choice.problem:
            return _refuse(f"{facts.deployment}/{service} was not restored", choice.problem, choice.fix)
        if choice.backup is not None:
            return RestoreActions(source=choice.backup)
    readable = facts.holdings[service]
    listed = readable.only(facts.listed[service])
    return RestoreActions(source=choose_restore(readable if find_emptied_at(listed) else listed))


def _plan_for_waiting(facts: DataFacts, spec: Service, *, is_chosen: bool) -> RestoreActions:
    """`is_chosen`: by zlayer. A backup that the user has named is restored whole, and so is that of a database."""
    name, own = f"{facts.deployment}/{spec.name}", choose_offers([facts.holdings[spec.name]])
    is_database = any(offer.is_database for offer in own.values())
    whole: Set[str] = set()
    if is_database and not (is_chosen and facts.missing_mounts.isdisjoint(own)):
        whole = own.keys()
    elif not is_chosen:
        whole = list_written(spec).keys()
    if is_chosen and (with_files := select_intact(facts, spec.name) - facts.emptied):
        return _refuse(
            f"{name} was not restored: {describe_mount(min(with_files))} has files, which may be newer",
            "the volumes of a database only fit together with those of the same backup",
            f"to replace all of them: zlayer restore {name}; to keep them: zlayer start {name}",
        )

    undecided = select_mounted(spec, facts.undecided)
    # Of a mount for each replica, a restore fills the empty volumes alone
    left = {key[1] for key in facts.undecided} - {key[1] for key in facts.missing - facts.occupied}
    fills: list[Fill] = []
    spared = left.intersection(_list_mounts(spec)) - (set() if is_chosen else whole)
    for mount in (mount for mount in _list_mounts(spec) if mount not in whole and mount not in left):
        offer, is_missing = facts.offers.get(mount), mount in facts.missing_mounts
        is_own = offer is not None and _is_own(offer, spec)
        if is_own and mount.startswith(SLASH):
            continue  # the restore leaves the files of a bind mount alone, and reports that
        if is_missing and (offer is None or is_own):
            continue
        spared.add(mount)
        if offer is None or not is_missing:
            continue
        if isinstance(offer.source, DataBackup) and not offer.is_database:
            if all(fill.offer != offer for fill in fills):
                same = {one for one in facts.missing_mounts - whole - left if facts.offers.get(one) == offer}
                fills.append(Fill(offer, offer.source, same))
        elif not is_database and offer.spec.name in facts.waiting:
            database = f"{facts.deployment}/{offer.spec.name}"
            why = f"it shares a volume with the database {database}, which still waits for its data"
            return _refuse(f"{name} was not restored", why, f"zlayer restore {database}, and then repeat this")

    if not is_chosen:
        return RestoreActions(fills=fills, spared=spared)
    kept = {key[1] for key in (*facts.found, *facts.occupied)} - facts.missing_mounts - whole
    if _is_complete(facts, spec, own.keys(), spared | kept):
        if undecided:
            return RestoreActions(fills=fills, refusal=_refuse_undecided(facts, spec, undecided[0]))
        return RestoreActions(fills=fills, spared=spared, only_starts=True)
    source = _find_inherited(own) or choose_own_source(facts.holdings[spec.name])
    if source is None and not facts.listed[spec.name]:
        refusal = _refuse_undecided(facts, spec, undecided[0]) if undecided else _describe_unsaved(name, spec)
        return RestoreActions(fills=fills, refusal=refusal)
    return RestoreActions(fills=fills, spared=spared, source=source)


def _find_deviation(facts: DataFacts, spec: Service, planned: Mapping[str, str]) -> ConflictError | None:
    """Return the refusal of a restore that would not do what the printed plan says. See `DataRestoreRequest`."""
    what = f"{facts.deployment}/{spec.name} was not restored"
    for key in select_mounted(spec, {*facts.missing, *facts.found}):
        volume, offer = describe_mount(key), facts.offers.get(key[1])
        if volume not in planned or offer is None:
            continue
        if key in facts.found:
            command = advise_replacing(facts.deployment, key, offer)
            fix = f"to keep them, repeat this; to restore the backup: {command}"
            why = f"{volume} has got files since the plan was made. {describe_replaced(key)}"
            return ConflictError(what, why=why, fix=fix)
        if offer.id != planned[volume]:
            why = f"{volume} would get {describe_offer(facts.deployment, offer)}, which the plan does not name"
            return ConflictError(what, why=why, fix="repeat this")
    return None


def _describe_unsaved(name: str, spec: Service) -> NotFoundError:
    start = f"start it without data: zlayer start {name}"
    if spec.backup is not None and spec.backup.schedule == "never":
        return NotFoundError(
            f"{name} has no backup", why="it has `schedule: never`, and was never backed up", fix=start
        )
    why = "it was never backed up to any of this cluster's targets"
    return NotFoundError(f"{name} has no backup", why=why, fix=f"add the target with its backups, or {start}")


def _is_complete(facts: DataFacts, spec: Service, saved: Set[str], spared: Set[str]) -> bool:
    """Return whether the service's own backups, which have the `saved` mounts, add nothing to the `spared` ones."""
    recorded = {key[1] for key in facts.recorded}
    if any(volume.name in saved - recorded for volume in spec.volumes):
        return False  # the volume was removed, and would start empty
    # A service that only reads would be useless without any of its volumes
    needed = saved or recorded.intersection(list_written(spec) or _list_mounts(spec))
    if not needed:
        return all(key[1] in spared for key in select_mounted(spec, facts.missing))
    return needed <= spared


def _find_inherited(own: Mapping[str, Offer]) -> DataBackup | None:
    """Return a database's backup if it was made under another name of the service."""
    offer = max(own.values(), key=lambda one: one.rank, default=None)
    if offer is not None and offer.is_database and offer.is_inherited and isinstance(offer.source, DataBackup):
        return offer.source
    return None


def _is_own(offer: Offer, spec: Service) -> bool:
    """Return whether the service's own restore takes this source."""
    is_maker = offer.spec.name == spec.name and not offer.is_inherited
    return is_maker and (offer.is_latest or offer.is_database)


def _list_mounts(spec: Service) -> Sequence[str]:
    return [name_mount(volume) for volume in spec.volumes if volume.name or volume.host]


def _refuse(what: str, why: str, fix: str) -> RestoreActions:
    return RestoreActions(refusal=ConflictError(what, why=why, fix=fix))
