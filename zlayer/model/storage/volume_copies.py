"""Regular copies of volumes on another node, for services with `standby: {every: …}`: the stored record."""

import msgspec

from zlayer.model.ids import NodeId
from zlayer.model.storage.volumes import VolumeKey

QUIET_FAILURES = 2  # operators get a message after one more


class CopyRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`data/copies/D/NAME[/REPLICA]`: the copy of a volume, with the other volumes that its services need.

    Written by the leader. The node alternates between two folders, so that one is always complete.
    """

    volumes: tuple[VolumeKey, ...]
    services: tuple[str, ...] = ()  # that use them, as DEPLOYMENT/SERVICE
    source: NodeId
    target: NodeId | None = None  # None: no node could take it yet
    every_s: float
    copied_at: float = 0.0  # Unix seconds: the complete copy has the data of this moment; 0: there is none yet
    next_at: float = 0.0  # the moment of the next copy, once that is complete
    since: tuple[
        float, ...
    ] = ()  # for each volume: `PassStart.started_at` of the last pass into the next copy; empty: copy all
    standby_since: tuple[float, ...] = ()  # the same for the complete copy
    held_s: float = 0.0  # how long the services were paused for it
    tried_at: float = 0.0
    failures: int = 0  # since `copied_at`
    failed_since: float = 0.0
    problem: str = ""
    fix: str = ""  # what to type next
    is_complete: bool = False  # the next copy is complete, and has to become the standby
    is_taken: bool = False  # the standby may have become the volume, for `zlayer volume move --from-standby`
    leftovers: tuple[NodeId, ...] = ()  # nodes with earlier copies, which have to be removed
    replaced_at: float = 0.0  # of the first volume, when it was copied
    had_data: bool = True  # False: the volumes were empty then
    is_survivor: bool = False  # the state was restored since the last copy, which may be newer than the volume

    @property
    def has_problem(self) -> bool:
        """Whether an operator must act, because the last copies failed."""
        return self.failures > QUIET_FAILURES
