"""Upgrades of PostgreSQL's data to another major version: the stored record, and what servers and nodes exchange."""

from typing import Literal

import msgspec

from zlayer.model.deployment import Service
from zlayer.model.storage.data import ExchangedVolume
from zlayer.model.storage.volumes import VolumeKey

UPGRADING = "is being upgraded"  # what claimed and locked volumes are reported to do

# preparing: the service still runs. closed: it is stopped, and its data is copied. switching: the volumes are being
# exchanged. switched: the revision that fits the data is stored. starting: the service may run with that revision.
# failed: the service may run as before, and the copy is being removed
UpgradeStep = Literal["preparing", "closed", "switching", "switched", "starting", "failed"]


class UpgradeRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`data/upgrades/D/S`: a service is getting the data and the image of another major version.

    The record exists until that has ended, so the leader can end what a killed process began.
    """

    step: UpgradeStep = "preparing"
    at: float  # Unix seconds: when the step began
    deployment: str
    exchanges: tuple[ExchangedVolume, ...]  # `restored_id`, from `switching` on: the files that the service gets
    before: Service
    before_major: str
    after: Service
    after_major: str
    is_undo: bool = False  # the kept volumes have their data already, and stay if the exchange fails
    revision: int = 0  # the deployment's revision; from the step `switched`, the revision that contains `after`
    engine: str = "PostgreSQL"  # for messages

    @property
    def is_closed(self) -> bool:
        """Whether no replica may use the volumes: another server has them, or they may not fit the image."""
        return self.step in ("closed", "switching", "switched")


class DataFolder(msgspec.Struct, frozen=True):
    """A data folder of PostgreSQL."""

    volume: VolumeKey
    path: tuple[str, ...]  # in the volume
    major: str  # as in PG_VERSION: `17` or `9.6`


class DataFolders(msgspec.Struct, frozen=True):
    """The data folders in some volumes of a node, and the free space of the disk with its volumes."""

    folders: tuple[DataFolder, ...] = ()
    free_bytes: int = 0


class Transferred(msgspec.Struct, frozen=True):
    """What two servers both have after all databases were copied."""

    tables: int = 0
    rows: int = 0
