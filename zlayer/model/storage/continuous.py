"""Continuous backups of PostgreSQL: what the leader tells the database's node, and what it records of the answers.

`histories_core` has the format at the target.
"""

import msgspec

from zlayer.model.deployment import ContinuousPolicy, Service
from zlayer.model.storage.data import UNPROVEN_S, Proof, Repository
from zlayer.model.storage.generations import Stamp

LATE_S = 300.0
LAST_UPLOAD_S = 20.0  # how long a stop or a sleep waits for the targets


class Span(msgspec.Struct, frozen=True, kw_only=True):
    """The moments of one history that a target can restore. Times are Unix seconds."""

    history: str
    number: int  # of the history, counted from 1
    since: float
    until: float  # later than the last piece if the database was found unchanged since
    end: int  # the LSN that the history's last piece reaches
    stamp: Stamp | None = None
    service: str = ""  # not stored: the name that the service had then; empty: its present one

    @property
    def at(self) -> float:
        """`until`, as other stored data names it."""
        return self.until


class ChangeTarget(msgspec.Struct, frozen=True, kw_only=True):
    """The two repositories that a service's continuous backup has at one target."""

    name: str
    bases: Repository
    pieces: Repository
    is_created: bool = True  # False: the leader has not created them yet
    changed_at: float = 0.0  # of the target; after a change, the node reads its lists again


class ChangeReport(msgspec.Struct, frozen=True, kw_only=True):
    """The state of the uploads to one target, as the database's node sees it."""

    target: str
    spans: tuple[Span, ...] | None = None  # the newest last; None: the node has not read the target yet
    waiting_s: float = 0.0  # age of the oldest change that cannot be restored
    has_uploaded: bool = False  # False: changes may have waited since before the container or the node started
    problem: str = ""  # why the last attempt failed
    lost_at: float = 0.0  # when the target's slot was last found given up


class TargetChanges(msgspec.Struct, frozen=True, kw_only=True):
    """A service's continuous backup at one target. Times are Unix seconds; 0: never."""

    target: str  # empty: the cluster has no target
    policy: ContinuousPolicy = ContinuousPolicy()
    is_active: bool = True  # False: the service, its field `continuous` or this entry of `to` was removed
    spans: tuple[Span, ...] = ()  # the newest last
    waiting_since: float = 0.0  # of the oldest change that should be restorable by now, and is not
    problem: str = ""  # why the last attempt failed
    lost_at: float = 0.0  # when the slot was last found given up, which ends a history
    proof: Proof | None = None  # of the last test of the newest moment that could run
    tested_history: str = ""  # which that test has restored
    put_off: str = ""  # why the test after it could not run

    def is_late(self, now: float) -> bool:
        """Return whether changes have waited for so long that an operator must act."""
        return self.is_active and 0 < self.waiting_since <= now - max(LATE_S, 2 * self.policy.every_s)

    def find_unproven(self, now: float) -> str:
        """Return why the newest history cannot be trusted: its test has failed, or was put off for two weeks."""
        if not (self.is_active and self.spans):
            return ""
        if self.proof is not None and self.proof.problem and self.tested_history == self.spans[-1].history:
            return self.proof.problem
        return self.put_off if now > (self.proof.at if self.proof else self.spans[0].since) + UNPROVEN_S else ""

    @property
    def gap(self) -> tuple[float, float | None] | None:
        """The last moment before the slot was given up, and the first one after that, if there is one yet."""
        before = [span.until for span in self.spans if span.since < self.lost_at]
        after = [span.since for span in self.spans if span.since >= self.lost_at]
        return (max(before), min(after, default=None)) if before else None


class ContinuousRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`data/continuous/D/S`: the last reports of the database's node. The targets may have later pieces."""

    targets: tuple[TargetChanges, ...] = ()
    emptied_at: float = 0.0  # not stored: since then the service runs without the data of its earlier histories
    volume: str = ""  # of the database, by which a renamed service finds this record
    default: str = ""  # not stored: the ID of the backup that a restore takes if it names none, or `now`

    def is_behind(self, now: float) -> bool:
        """Return whether a target lacks changes that it should have by now, or may be unable to restore them."""
        gaps = (one.gap for one in self.targets if one.is_active)
        is_bad = any(one.is_late(now) or one.find_unproven(now) for one in self.targets)
        return is_bad or any(gap and gap[1] is None for gap in gaps)


def continuous_policy(service: Service) -> ContinuousPolicy | None:
    """Return how the service's changes are uploaded; None: not at all. Copies and standbys never upload."""
    is_original = not (service.copy_of or service.follows)
    return service.backup.continuous if service.backup is not None and is_original else None
