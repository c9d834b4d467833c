"""Decides by volume what the restore of one service takes, and which backups its messages name. Pure.

Backups are listed by service, but several services may write one volume, and a service may have had another name.
Every choice here is that of `choose_offers`, which `zlayer restore --all` follows, among the sources that qualify.
"""

from collections.abc import Callable, Collection, Mapping, Sequence

import msgspec

from zlayer.data.backups.recovery_core import (
    Holdings,
    Source,
    choose_restore,
    find_emptied_at,
    rank_source,
    stored_part,
)
from zlayer.data.backups.recovery_plan_core import (
    Offer,
    choose_offers,
    choose_own_source,
    describe_offer,
    inherit_backups,
    list_parts,
    list_written,
)
from zlayer.model.storage.data import DataBackup
from zlayer.model.storage.deletion_core import KEPT_S
from zlayer.model.storage.generations import UNSTAMPED
from zlayer.model.storage.host_folders import FORMER_FILES, is_host_folder
from zlayer.model.storage.missing_data_core import RESTORE_ALL, describe_mount
from zlayer.model.storage.moments_core import format_utc
from zlayer.model.storage.recovery_plans import RestoreChoice, VolumeSource
from zlayer.model.storage.volumes import VolumeKey
from zlayer.model.storage.written_data import find_database


def choose_by_volume(deployment: str, own: Holdings, others: Sequence[Holdings], *, is_waiting: bool) -> RestoreChoice:
    """Return what a restore takes if it names no backup. `others`: of the deployment's other services."""
    if own.spec is None:
        return RestoreChoice()
    emptied_at = 0.0 if is_waiting else _find_emptied_at(own, others)
    lacks_data = is_waiting or emptied_at > 0

    def qualifies(source: Source) -> bool:
        if lacks_data:
            return is_waiting or _began_at(source) < emptied_at
        return isinstance(source, DataBackup) and not source.is_initial  # see `choose_restore`

    offers = _choose_offers(own, others, qualifies)
    default = choose_own_source(own) if is_waiting else choose_restore(own)
    floor = rank_source(own, default) if default is not None and qualifies(default) else None
    newer = {
        mount: offer
        for mount, offer in offers.items()
        if offer.maker != own.spec.name
        and (floor is None or offer.rank > floor or (lacks_data and not _has_mount(own, default, mount)))
    }
    named = offers if lacks_data else newer
    sources = tuple(_describe(deployment, own, mount, offers) for mount in sorted(named))
    if not newer:
        return RestoreChoice(sources=sources)
    mount, offer = min(newer.items())
    if _is_whole(own, offers, default) and isinstance(offer.source, DataBackup):
        return RestoreChoice(sources=sources, backup=offer.source)
    if not lacks_data:
        return RestoreChoice(sources=sources)
    fix = RESTORE_ALL if is_waiting else ", and then: ".join(_list_commands(deployment, own, offers))
    if default is not None:
        fix += f"; to take only its own backup: zlayer restore {deployment}/{own.spec.name} --at {_format_at(default)}"
    problem = f"the newest data of {describe_mount((deployment, mount))} is in {describe_offer(deployment, offer)}"
    return RestoreChoice(sources=sources, problem=problem, fix=fix)


def choose_default(own: Holdings, readable: Collection[str], *, is_waiting: bool) -> Source | None:
    """Return which of its own sources a service gets if a restore names none. `readable`: the targets that work."""
    if not is_waiting:
        return choose_restore(own)
    # A target counts as unreadable until its next listing, although a restore may reach it again
    return choose_own_source(own.at_targets(readable)) or choose_own_source(own)


def advise_earlier_data(own: Holdings, others: Sequence[Holdings], restored: DataBackup) -> tuple[str, ...]:
    """Return the commands that restore the last data from before the `restored` data began on an empty volume."""
    if own.spec is None:
        return ()
    origin = (restored.stamp or UNSTAMPED).origin
    # The origin of a service is that of its newest volume, so only backups with all these volumes are comparable
    comparable = (*own.sources, *_list_peers(own, others))
    earlier = [one for one in comparable if (stored_part(one).stamp or UNSTAMPED).origin < origin]
    if not earlier:
        return ()
    offers = _choose_offers(own, others, lambda one: one in earlier or _began_at(one) < origin / 1000)
    return _list_commands(restored.deployment, own, offers)


def advise_offer(deployment: str, offer: Offer) -> str:
    """Return the command that restores an offer through the service that it is for."""
    return _format_command(deployment, offer.spec.name, offer)


def advise_replacing(deployment: str, key: VolumeKey, offer: Offer) -> str:
    """Return the command that restores an offer into a volume or bind mount that has files."""
    command = advise_offer(deployment, offer)
    return f"{command} --overwrite-folders" if is_host_folder(key) else command


def describe_replaced(key: VolumeKey) -> str:
    """Return what the command of `advise_replacing` does with the present files."""
    if is_host_folder(key):
        return f"The restore moves the files that it replaces to {FORMER_FILES}ID in that folder"
    return f"The restore moves all present files to a former copy, which is deleted after {KEPT_S / 86400:g} days"


def _choose_offers(
    own: Holdings, others: Sequence[Holdings], qualifies: Callable[[Source], bool]
) -> Mapping[str, Offer]:
    """Return the source of each volume of the service, by `name_mount`."""

    def select(holdings: Holdings) -> Holdings:
        inherited = [backup for one in inherit_backups(holdings) for backup in one.backups if qualifies(backup)]
        return msgspec.structs.replace(holdings.only(filter(qualifies, holdings.sources)), leftovers=inherited)

    offers = choose_offers(map(select, (*others, own)))  # among equal offers, the last one counts
    mounts = list_written(own.spec) if own.spec is not None else {}
    if own.spec is not None and find_database(own.spec) is not None:  # never another program's copy of its files
        return {mount: offers[mount] for mount in mounts if mount in offers and offers[mount].is_database}
    return {mount: offers[mount] for mount in mounts if mount in offers}


def _list_peers(own: Holdings, others: Sequence[Holdings]) -> Sequence[DataBackup]:
    """Return the backups of other services, also of removed ones, that have all the service's named volumes."""
    names = {volume.name for volume in own.spec.volumes if volume.name and not volume.read_only} if own.spec else set()
    backups = (backup for one in (*others, *inherit_backups(own)) for backup in one.backups)
    return [backup for backup in backups if names and names <= {part.name for part in list_parts(backup)}]


def _find_emptied_at(own: Holdings, others: Sequence[Holdings]) -> float:
    """Return `find_emptied_at`, also if only another service has a backup of the earlier data."""
    earlier = (backup for backup in _list_peers(own, others) if backup.made_at < own.generation.at)
    return find_emptied_at(own.only((*own.sources, *earlier)))


def _began_at(source: Source) -> float:
    return source.made_at if isinstance(source, DataBackup) else source.span.since


def _has_mount(own: Holdings, source: Source | None, mount: str) -> bool:
    if source is None or own.spec is None:
        return False
    parts = list_parts(source)
    return not parts or any(part.name == list_written(own.spec)[mount] for part in parts)


def _is_whole(own: Holdings, offers: Mapping[str, Offer], default: Source | None) -> bool:
    """Return whether one backup is the source of all the service's volumes, and can be restored into that service."""
    first = next(iter(offers.values()))
    if own.spec is None or any(offer.source != first.source for offer in offers.values()):
        return False
    if find_database(own.spec) is not None:
        return first.is_inherited or offers.keys() == list_written(own.spec).keys()
    # `--from` fills any other volume from the one at the same path, and a backup may lack a replica's volume
    replicas = {part.volume for part in list_parts(default) if part.volume[1:]} if default is not None else set()
    has_replicas = replicas <= {part.volume for part in list_parts(first.source)}
    return not first.is_database and offers.keys() == list_written(own.spec).keys() and has_replicas


def _describe(deployment: str, own: Holdings, mount: str, offers: Mapping[str, Offer]) -> VolumeSource:
    offer = offers[mount]
    return VolumeSource(
        name=describe_mount((deployment, mount)),
        origin=describe_offer(deployment, offer),
        at=stored_part(offer.source).at,
        command=_format_command(deployment, _choose_receiver(own, offer, offers), offer),
    )


def _list_commands(deployment: str, own: Holdings, offers: Mapping[str, Offer]) -> tuple[str, ...]:
    """Return the oldest source first, because each command restores a whole backup."""
    ordered = sorted(offers.values(), key=lambda offer: offer.rank)
    return tuple(dict.fromkeys(_format_command(deployment, _choose_receiver(own, one, offers), one) for one in ordered))


def _choose_receiver(own: Holdings, offer: Offer, offers: Mapping[str, Offer]) -> str:
    """Prefer the service itself, which leaves the other volumes of the backup's service alone."""
    is_own = own.spec is not None and isinstance(offer.source, DataBackup) and _is_whole(own, offers, None)
    return own.spec.name if own.spec is not None and is_own else offer.spec.name


def _format_command(deployment: str, receiver: str, offer: Offer) -> str:
    source = f" --from {deployment}/{offer.maker}" if offer.maker != receiver else ""
    return f"zlayer restore {deployment}/{receiver}{source} --at {_format_at(offer.source)}"


def _format_at(source: Source) -> str:
    return source.id if isinstance(source, DataBackup) else format_utc(source.span.until)
