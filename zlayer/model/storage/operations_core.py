"""Decides which operation works on a volume, whether it refuses others, and whether replicas may start. Pure."""

from collections.abc import Iterator
from typing import Literal

import msgspec

from zlayer.model.storage.data import RestoreRecord
from zlayer.model.storage.major_upgrades import UPGRADING, UpgradeRecord
from zlayer.model.storage.missing_data_core import RESTORE_ALL
from zlayer.model.storage.volume_moves import MoveRecord
from zlayer.model.storage.volumes import DATA_MISSING, LASTING, ClaimRecord, VolumeRecord, volume_name

RESTORING = "is being restored"  # what claimed and locked volumes are reported to do
_WAIT = "wait until this has finished"


class VolumeFacts(msgspec.Struct, frozen=True, kw_only=True):
    """The records that concern one volume."""

    record: VolumeRecord | None = None
    claim: ClaimRecord | None = None
    move: MoveRecord | None = None  # that has not ended
    target: str = ""  # the name of that move's node
    restore: RestoreRecord | None = None  # that exchanges the data, or was interrupted at that
    upgrade: UpgradeRecord | None = None
    upgraded_on: str = ""  # the node on which that upgrade has the volume
    is_upgrade_reached: bool = False  # that node reports
    is_foreign: bool = False  # its folder has the data of another branch, and is not put aside yet


class VolumeOperation(msgspec.Struct, frozen=True, kw_only=True):
    """What works on a volume."""

    kind: Literal["claim", "move", "upgrade", "restore", "lock", "missing"]
    activity: str  # completes "volume shop/data …"
    fix: str = _WAIT
    # False: an operator may still undo a restore, or give up the data of a lost node
    refuses_others: bool = False
    closed_by: str = ""  # the activity that keeps replicas from being placed; empty: they may be


def operation_on(volume: VolumeFacts, now: float, own: str = "") -> VolumeOperation | None:
    """Return the operation on a volume; of several, one that refuses others. `own`: the caller's claim."""
    found = list(_find_operations(volume, now, own))
    first = max(found, key=lambda one: one.refuses_others, default=None)
    closed_by = next((one.closed_by for one in found if one.closed_by), "")
    return first and msgspec.structs.replace(first, closed_by=closed_by)


def _find_operations(volume: VolumeFacts, now: float, own: str) -> Iterator[VolumeOperation]:
    record, claim, move, upgrade = volume.record, volume.claim, volume.move, volume.upgrade
    if claim is not None and claim.id != own and claim.is_alive(now):
        yield VolumeOperation(kind="claim", activity=claim.activity, refuses_others=True)
    if move is not None:
        yield VolumeOperation(
            kind="move",
            activity=f"is being moved to {volume.target}",
            fix=f"wait, or cancel it: zlayer volume move --cancel {volume_name(move.volumes[0])}",
            refuses_others=move.state in ("copying", "switching"),
        )
    if upgrade is not None:
        is_at_home = record is not None and record.node == volume.upgraded_on  # else a standby has taken over
        yield VolumeOperation(
            kind="upgrade",
            activity=UPGRADING,
            refuses_others=volume.is_upgrade_reached and not own,  # the leader ends it, except while its node is lost
            closed_by=UPGRADING if upgrade.is_closed and is_at_home else "",
        )
    if volume.restore is not None:
        yield VolumeOperation(
            kind="restore", activity=RESTORING, closed_by=RESTORING if volume.restore.is_mixed else ""
        )
    if volume.is_foreign:
        activity = "has the data of another branch, which is being put aside"
        fix = f"{_WAIT}; its node may wait for: zlayer node confirm"
        yield VolumeOperation(kind="lock", activity=activity, fix=fix, refuses_others=True, closed_by=activity)
    if record is not None and record.is_busy(now):
        yield VolumeOperation(
            kind="lock",
            activity=record.busy,
            fix=f"{_WAIT}; zlayer status names what it waits for",
            refuses_others=record.holder in LASTING,
            closed_by=record.busy,
        )
    if record is not None and record.missing is not None:  # the last, so that it hides no real operation
        yield VolumeOperation(kind="missing", activity=DATA_MISSING, fix=RESTORE_ALL, closed_by=DATA_MISSING)
