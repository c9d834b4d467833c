"""Plans a recovery by volume: the source of each one that is missing, and the order of the services. Pure."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

import msgspec

from zlayer.data.backups.recovery_core import Holdings, Source, choose_recovery, rank_source
from zlayer.model.deployment import Deployment, Service, Volume
from zlayer.model.storage.data import FILE_METHODS, DataBackup, DataPart
from zlayer.model.storage.generations import UNSTAMPED
from zlayer.model.storage.host_folders import FOLDER_PREFIX, folder_key, folder_name, is_host_folder, saved_folders
from zlayer.model.storage.missing_data_core import describe_mount, select_mounted, select_waiting
from zlayer.model.storage.moments_core import format_utc
from zlayer.model.storage.recovery_plans import CONTINUOUS, PlannedVolume, RecoveryStep, order_services, refuse_silent
from zlayer.model.storage.roles import treatment_of
from zlayer.model.storage.volumes import VolumeKey, has_replica, volume_name
from zlayer.model.storage.written_data import find_database


class Offer(NamedTuple):
    """What a recovery would take of one service's backups. `spec`: the service that restores it."""

    spec: Service
    source: Source
    rank: tuple[int, bool, float]
    is_latest: bool = True  # False: the service has later backups, which lack the volume

    @property
    def is_database(self) -> bool:
        """Whether the volumes only fit together with those of the same backup."""
        has_files = isinstance(self.source, DataBackup) and self.source.method == "files"
        return not has_files or find_database(self.spec) is not None

    @property
    def id(self) -> str:
        """What identifies the source in a plan."""
        return self.source.id if isinstance(self.source, DataBackup) else CONTINUOUS

    @property
    def maker(self) -> str:
        """The service whose backups list the source."""
        return self.source.service if isinstance(self.source, DataBackup) else self.spec.name

    @property
    def is_inherited(self) -> bool:
        """Whether a service that is no longer deployed has made the backup, as before a rename."""
        return self.maker != self.spec.name

    def names(self, key: VolumeKey) -> bool:
        """Return whether the backup lists this volume or bind mount among its parts."""
        name = list_written(self.spec).get(key[1])
        parts = list_parts(self.source)
        return any(part.name == name and part.volume[1:] in ((), key[2:]) for part in parts)

    def may_have(self, key: VolumeKey) -> bool:
        """Return whether the backup may have data of a volume that it is offered for; it may lack a replica's."""
        return not has_replica(key) or not list_parts(self.source) or self.names(key)


class LostVolume(msgspec.Struct, frozen=True, kw_only=True):
    """A volume or bind mount that is marked as missing, or whose node is silent or removed. Nodes are names."""

    key: VolumeKey
    has_node: bool = True  # a bind mount needs none before its restore
    silent_node: str = ""  # has the volume, and may still serve
    standby_node: str = ""  # has PostgreSQL's standby, with data
    is_standby_current: bool = False  # it may take over
    copy_node: str = ""  # has a complete regular copy
    stray_node: str = ""  # has a former copy that the restored state did not know
    stray_command: str = ""


def plan_recovery(
    spec: Deployment, waiting: Collection[str], lost: Sequence[LostVolume], offers: Mapping[str, Offer]
) -> list[RecoveryStep]:
    """Return a deployment's steps in their order. `waiting`: its services that are stopped for their data."""
    by_key = {volume.key: volume for volume in lost}
    names = {*waiting, *(service.name for service in select_waiting(spec, by_key))}
    steps: list[RecoveryStep] = []
    filled: set[VolumeKey] = set()
    for service in (one for one in order_services(spec, names) if not one.follows):
        own = [by_key[key] for key in select_mounted(service, by_key)]
        step = _plan_service(spec, service, own, offers, filled)
        if step.action == "restore":
            filled |= {volume.key for volume in own if choose_source(spec.name, volume, offers).source != "none"}
        if step.action != "skip" or service.name in waiting:
            steps.append(step)
    return steps


def choose_source(deployment: str, volume: LostVolume, offers: Mapping[str, Offer]) -> PlannedVolume:
    """Return where a volume gets its data. A standby or copy that was current when the volume was lost comes before a
    backup. One of unknown age comes after it, and stays a former copy for the operator to compare."""
    name, offer = describe_mount(volume.key), offers.get(volume.key[1])
    standby = PlannedVolume(name=name, source="standby", origin=f"its standby on {volume.standby_node}")
    copy = PlannedVolume(name=name, source="regular copy", origin=f"its copy on {volume.copy_node}")
    if volume.standby_node and (volume.is_standby_current or not volume.has_node):
        return standby
    if volume.copy_node and not volume.has_node:
        command = f"zlayer volume move {volume_name(volume.key)} {volume.copy_node} --from-standby"
        return msgspec.structs.replace(copy, command=command)
    if offer is not None and offer.may_have(volume.key):
        return PlannedVolume(name=name, source="backup", origin=describe_offer(deployment, offer), backup=offer.id)
    if volume.stray_node:
        origin = f"a copy that was found on {volume.stray_node}"
        return PlannedVolume(name=name, source="stray copy", origin=origin, command=volume.stray_command)
    if volume.standby_node:
        return standby
    return copy if volume.copy_node else PlannedVolume(name=name, source="none")


def describe_offer(deployment: str, offer: Offer) -> str:
    """Return, for example, "backup tqh4g2 of shop/db"."""
    if isinstance(source := offer.source, DataBackup):
        return f"backup {source.id} of {deployment}/{source.service}"
    return f"the continuous backup of {deployment}/{offer.spec.name}, up to {format_utc(source.span.until)}"


def locate_unmounted(volume: LostVolume, holdings: Holdings, services: Iterable[Service]) -> str:
    """Return the backup or copy with the data of a volume that none of the deployed `services` mounts; empty: there is
    none. `holdings` has the backups of the whole deployment, and the moments of this volume with their services."""
    written = {name for service in services for name in list_written(service).values()}

    def is_match(part: DataPart) -> bool:
        if is_host_folder(volume.key):  # backups know only its path in the container, which the former file had
            return part.name.startswith(f"{FOLDER_PREFIX}-") and part.name not in written
        return part.name == volume.key[1] and part.volume[1:] in ((), volume.key[2:])

    backups = (backup for backup in holdings.backups if any(map(is_match, list_parts(backup))))
    source = choose_recovery(holdings.only((*backups, *holdings.moments)))
    if isinstance(source, DataBackup):
        return f"backup {source.id} of {source.deployment}/{source.service}"
    if source is not None:
        service = f"{volume.key[0]}/{source.span.service}"
        return f"the continuous backup of {service}, up to {format_utc(source.span.until)}"
    return choose_source(volume.key[0], volume, {}).origin


def _plan_service(
    spec: Deployment,
    service: Service,
    own: Sequence[LostVolume],
    offers: Mapping[str, Offer],
    filled: Collection[VolumeKey],
) -> RecoveryStep:
    """`own`: the service's lost volumes. `filled`: those that earlier steps fill."""
    if not treatment_of(spec).is_recovered:
        return RecoveryStep(deployment=spec.name, service=service.name, action="skip")
    if silent := next((volume.silent_node for volume in own if volume.silent_node), ""):
        return refuse_silent(spec.name, service.name, silent)
    planned = tuple(choose_source(spec.name, volume, offers) for volume in own)
    step = RecoveryStep(deployment=spec.name, service=service.name, action="restore", volumes=planned)
    if copy := next((volume for volume in planned if volume.command), None):
        problem = f"{copy.origin} may have newer data than any backup"
        return msgspec.structs.replace(step, action="refuse", problem=problem, fix=copy.command)
    is_reader = bool(own) and not list_written(service)
    return msgspec.structs.replace(
        step,
        action="start" if is_reader and all(volume.key in filled for volume in own) else "restore",
        lost_volume=next((volume_name(volume.key) for volume in own if not volume.has_node), ""),
        has_standby=service.standby is not None,
    )


def name_mount(volume: Volume) -> str:
    """Return what identifies a named volume or host folder within its deployment: the second part of its key."""
    return volume.name or folder_key("", volume, 0)[1]


def list_written(service: Service) -> Mapping[str, str]:
    """Return the names in backups of the data that a service writes, by `name_mount`."""
    named = {volume.name: volume.name for volume in service.volumes if volume.name and not volume.read_only}
    return named | {name_mount(volume): folder_name(volume) for volume in saved_folders(service)}


def choose_offers(all_holdings: Iterable[Holdings]) -> Mapping[str, Offer]:
    """Return the backup for each volume, by `name_mount`: that of its database, else the newest one."""
    offers = [pair for own in all_holdings for one in (own, *inherit_backups(own)) for pair in _list_offers(one)]
    return dict(sorted(offers, key=lambda pair: (pair[1].is_database, pair[1].rank)))


def choose_own_source(holdings: Holdings) -> Source | None:
    """Return what a service that waits for its data takes of its own backups: the newest source that has its database's
    volume, else any of its volumes. Later sources may be of other volumes, as after a rename that was taken back."""
    if (spec := holdings.spec) is None:
        return choose_recovery(holdings)
    database = find_database(spec)
    names = [database.volume] if database is not None and database.volume else list_written(spec).values()
    return choose_recovery(_select_containing(holdings, names)) or choose_recovery(holdings)


def _list_offers(holdings: Holdings) -> Iterator[tuple[str, Offer]]:
    """Yield what these backups have for each volume of their service. A database's volumes get the same source."""
    if (spec := holdings.spec) is None or (own := choose_own_source(holdings)) is None:
        return
    latest = choose_recovery(holdings)
    main = Offer(spec, own, rank_source(holdings, own), is_latest=own == latest)
    for mount, name in list_written(spec).items():
        if _contains(own, name):
            yield mount, main
        elif not main.is_database and (earlier := choose_recovery(_select_containing(holdings, (name,)))) is not None:
            offer = Offer(spec, earlier, rank_source(holdings, earlier), is_latest=False)
            if not offer.is_database:
                yield mount, offer


def _select_containing(holdings: Holdings, names: Collection[str]) -> Holdings:
    """Return the sources that have one of these volumes. A moment lists none, so it counts like the backups of its
    generation."""
    having = [backup for backup in holdings.backups if any(_contains(backup, name) for name in names)]
    others = {backup.stamp.generation for backup in holdings.backups if backup.stamp is not None}
    others -= {(backup.stamp or UNSTAMPED).generation for backup in having}
    moments = (one for one in holdings.moments if one.span.stamp is None or one.span.stamp.generation not in others)
    return holdings.only((*having, *moments))


def inherit_backups(holdings: Holdings) -> Iterator[Holdings]:
    """Yield, for each service that is no longer deployed, its backups of the volumes that this service writes now."""
    if (spec := holdings.spec) is None:
        return
    names, is_database = set(list_written(spec).values()), find_database(spec) is not None
    fitting = [
        backup
        for backup in holdings.leftovers
        if any(part.name in names for part in list_parts(backup))
        # Another program's copy of a database's files may be inconsistent, and only a database loads a dump
        if (backup.method != "files" or not holdings.sources if is_database else backup.method == "files")
    ]
    for former in sorted({backup.service for backup in fitting}):
        yield holdings.only(backup for backup in fitting if backup.service == former)


def list_parts(source: Source) -> Sequence[DataPart]:
    """Return the parts that stand for volumes."""
    if not isinstance(source, DataBackup):
        return ()
    return source.parts if source.method in FILE_METHODS else source.files


def _contains(source: Source, name: str) -> bool:
    # A moment gets the other files from the last backup, and a dump of zlayer 0.1.0 names no volume
    parts = list_parts(source)
    return not parts or any(part.name == name for part in parts)
