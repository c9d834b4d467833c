"""The state of all backups, as `zlayer status` reads it. Imports no other records, because those take time."""

from typing import Literal

import msgspec

REHEARSAL = "rehearsal: no backups, crons or messages; containers cannot connect to the outside"


class DataProblem(msgspec.Struct, frozen=True, kw_only=True):
    """A problem with a service's backups that an operator must solve."""

    deployment: str
    service: str
    kind: Literal["failed", "late", "unproven"]
    since: float  # Unix seconds
    message: str  # the cause
    fix: str  # the next command


class DataSummary(msgspec.Struct, frozen=True, kw_only=True):
    """The state of all backups of services' data, for `zlayer status`."""

    good: int  # services whose last backup is good and recent
    total: int  # services with a schedule, or with a volume that is not backed up
    problems: tuple[DataProblem, ...] = ()
    message: str = ""  # why the last backup of a service failed, even if it will be tried again soon
    unprotected: tuple[str, ...] = ()  # DEPLOYMENT/SERVICE with a volume and without `backup`
    proven: int | None = None  # good ones whose service was healthy on a restored backup; None: an older server
    has_backups: bool = False  # of any service, also without a schedule; their targets have the cluster's state
    leftovers: tuple[str, ...] = ()  # DEPLOYMENT/SERVICE of services that are not deployed, and still have backups
    is_key_missing: bool = False  # there is a target, and no operator has the recovery key: no backup is good
