"""The plan of `zlayer restore --all`: where each missing volume gets its data, and in which order services start."""

from collections.abc import Iterable
from graphlib import TopologicalSorter
from typing import Literal

import msgspec

from zlayer.errors import ConflictError
from zlayer.model.deployment import Deployment, Service
from zlayer.model.storage.data import DataBackup
from zlayer.model.storage.host_folders import saved_volume_names
from zlayer.model.storage.written_data import find_database

SourceKind = Literal["standby", "regular copy", "stray copy", "backup", "none"]
CONTINUOUS = "continuous"  # stands for the ID of a continuous backup's last moment


class PlannedVolume(msgspec.Struct, frozen=True, kw_only=True):
    """A volume or bind mount whose data is missing, and its source."""

    name: str  # "volume shop/data", or "bind mount /srv/media"
    source: SourceKind
    origin: str = ""  # such as "backup tqh4g2 of shop/db"; empty: there is no source
    command: str = ""  # takes a copy, which only an operator may decide; empty: `zlayer restore --all` needs none
    backup: str = ""  # with the source "backup": its ID, or CONTINUOUS; empty before 0.7.0


class KeptVolume(msgspec.Struct, frozen=True, kw_only=True):
    """A volume or bind mount that the recovery leaves alone, although it has a backup."""

    name: str  # as in `PlannedVolume`
    state: str  # completes the name, such as "keeps its files"
    origin: str  # the unused backup, as in `PlannedVolume`
    command: str  # restores that backup
    note: str = ""  # what the command does with the present files
    services: tuple[str, ...] = ()  # DEPLOYMENT/SERVICE of those that mount it, except jobs


class RecoveryStep(msgspec.Struct, frozen=True, kw_only=True):
    """What one service needs."""

    deployment: str
    service: str
    # start: its volumes have data after the earlier steps. refuse: see `problem`. skip: a preview has no backups
    action: Literal["restore", "start", "refuse", "skip"]
    volumes: tuple[PlannedVolume, ...] = ()  # the missing ones that it mounts
    lost_volume: str = ""  # the name of a volume without a node; `restore/prepare` chooses another node
    has_standby: bool = False  # which may take over, so that no restore is needed
    problem: str = ""  # with the action "restore": why that will be refused, after it has filled shared volumes
    fix: str = ""


class RecoveryPlan(msgspec.Struct, frozen=True, kw_only=True):
    """The answer of `POST /api/v1/recovery-plan`."""

    steps: tuple[RecoveryStep, ...] = ()  # in their order
    warnings: tuple[str, ...] = ()
    kept: tuple[KeptVolume, ...] = ()


class VolumeSource(msgspec.Struct, frozen=True, kw_only=True):
    """The backup or moment with the newest data of a volume or bind mount."""

    name: str  # as in `PlannedVolume`
    origin: str  # as in `PlannedVolume`
    at: float  # the time of its data, in Unix seconds
    command: str  # restores it


class RestoreChoice(msgspec.Struct, frozen=True, kw_only=True):
    """What the restore of one service takes if it names no backup. All defaults: the service's own newest backup."""

    # If the service lacks its data, the source of each volume; else only the newer backups of other services
    sources: tuple[VolumeSource, ...] = ()
    backup: DataBackup | None = None  # of another service, or of a former name, which is restored instead
    problem: str = ""  # why the restore is refused: it would hide the newest data of a volume that lacks it
    fix: str = ""

    def check(self, service: str) -> None:
        """Raise ConflictError if the restore of DEPLOYMENT/SERVICE is refused."""
        if self.problem:
            raise ConflictError(f"{service} was not restored", why=self.problem, fix=self.fix)


def order_services(spec: Deployment, names: Iterable[str]) -> list[Service]:
    """Return the services in the order of their recovery: databases whose volumes others mount, then each service after
    its dependencies, and last those that only read."""
    needs = {name: [one.service for one in service.depends] for name, service in spec.services.items()}
    places = {name: at for at, name in enumerate(TopologicalSorter(needs).static_order())}

    def rank(service: Service) -> tuple[bool, bool, int]:
        return not _is_shared_database(service, spec), not saved_volume_names(service), places[service.name]

    return sorted((spec.services[name] for name in names), key=rank)


def refuse_silent(deployment: str, service: str, node: str) -> RecoveryStep:
    """Return the step of a service whose volume is on a node that does not report."""
    return RecoveryStep(
        deployment=deployment,
        service=service,
        action="refuse",
        problem=f"its volume is on {node}, which does not report, but may still serve",
        fix="start the machine, and type there if it asks for that: zlayer node confirm; if it is lost for good: "
        f"zlayer node rm {node} --force. Then repeat this",
    )


def _is_shared_database(service: Service, spec: Deployment) -> bool:
    """Return whether other services mount a volume that must come from this service's backup."""
    others = (other for other in spec.services.values() if other is not service)
    mounted = {volume.name or volume.host for other in others for volume in other.volumes}
    written = {volume.name or volume.host for volume in service.volumes if not volume.read_only} - {None}
    return find_database(service) is not None and bool(written & mounted)
