"""Decides which services wait because a volume's data is missing. Pure.

`VolumeRecord.missing` is the fact, and keeps replicas from being placed. The services that mount such a volume also
get a scale of 0 with a fixed reason: `status` shows it, and clients and servers before 0.6.0 know nothing else.
"""

from collections.abc import Collection, Iterable
from typing import Protocol

from zlayer.model.deployment import Deployment, Service
from zlayer.model.records import ScaleRecord
from zlayer.model.storage.data import WITHOUT_DATA
from zlayer.model.storage.host_folders import data_folders, folder_key, folder_path, is_host_folder, saved_folders
from zlayer.model.storage.volumes import VolumeKey, image_volume_key, volume_name

RESTORE_ALL = "zlayer restore --all"


class _Scale(Protocol):
    @property
    def reason(self) -> str: ...


def waits_for_data(scale: _Scale | None) -> bool:
    """Return whether the service with this scale stays stopped until a restore or an operator starts it."""
    return scale is not None and scale.reason == WITHOUT_DATA


def is_unconverted(scale: ScaleRecord | None) -> bool:
    """Return whether an earlier release has stored this wait, so that the service's volumes may lack their marks."""
    return scale is not None and waits_for_data(scale) and not scale.has_marks


def waiting_scale(former: ScaleRecord | None, now: float) -> ScaleRecord:
    """Scale a service to 0 like `zlayer stop`, so that `zlayer start` restores its number of replicas."""
    count = (former.wanted or former.stopped) if former is not None else 0
    return ScaleRecord(wanted=0, by="operator", reason=WITHOUT_DATA, at=now, stopped=count, has_marks=True)


def select_mounted(service: Service, keys: Iterable[VolumeKey]) -> list[VolumeKey]:
    """Return those of its deployment's volumes and bind mounts that the service needs. A standby needs none: it is
    built again from its database."""
    names = {volume.name for volume in service.volumes if volume.name is not None}
    names |= {folder_key("", volume, 0)[1] for volume in data_folders(service)}
    names.add(image_volume_key("", service.name, 1)[1])
    return [] if service.follows else sorted(key for key in keys if key[1] in names)


def list_folder_keys(service: Service, deployment: str, scale: ScaleRecord | None) -> list[VolumeKey]:
    """Return the keys of the bind mounts that the service's backups contain, for all its replicas."""
    count = max(1, scale.wanted or scale.stopped) if scale is not None else 1
    numbers = range(1, count + 1)
    return sorted({folder_key(deployment, volume, number) for volume in saved_folders(service) for number in numbers})


def select_waiting(spec: Deployment, missing: Collection[VolumeKey]) -> list[Service]:
    """Return the services that wait while these volumes lack their data. A job is among them if it has backups, or if
    no service mounts one of its missing volumes; the runs of other jobs only get no node."""
    mounts = {name: select_mounted(service, missing) for name, service in spec.services.items()} if missing else {}
    shared = {key for name, keys in mounts.items() if spec.services[name].rtype == "service" for key in keys}
    users = ((spec.services[name], keys) for name, keys in mounts.items() if keys)
    return [one for one, keys in users if one.rtype == "service" or one.backup is not None or not shared >= {*keys}]


def has_more_than(saved_bytes: float, placeholder_bytes: int) -> bool:
    """Return whether a backup of this size has more than a folder's placeholders. restic rounds to four digits."""
    return saved_bytes > placeholder_bytes * 1.001


def describe_mount(key: VolumeKey) -> str:
    """Return "volume shop/data", or "bind mount /srv/media"."""
    return f"bind mount {folder_path(key)}" if is_host_folder(key) else f"volume {volume_name(key)}"


def advise_restore(service: str) -> str:
    """Return what to type for a DEPLOYMENT/SERVICE that waits for its data."""
    return f"{RESTORE_ALL}; to start it without a restore: zlayer start {service}"
