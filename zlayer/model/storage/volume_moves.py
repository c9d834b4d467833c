"""Moves of volumes to another node: the stored record, what the API shows, and what the nodes answer."""

from typing import Literal

import msgspec

from zlayer.model.ids import NodeId
from zlayer.model.storage.volumes import VolumeKey

MoveState = Literal["copying", "switching", "starting", "done", "failed", "cancelled"]
ENDED: frozenset[MoveState] = frozenset({"done", "failed", "cancelled"})


class CopyPass(msgspec.Struct, frozen=True, kw_only=True):
    """A complete pass over all volumes of a move."""

    sent_bytes: int  # compressed
    took_s: float
    is_last: bool = False  # the services were stopped


class MoveRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`data/moves/D/NAME[/REPLICA]`: a move of a volume, with the other volumes that its services need.

    The leader carries it out. Until `state` is `starting`, the volumes belong to `source`.
    """

    volumes: tuple[VolumeKey, ...]
    services: tuple[str, ...] = ()  # those that are stopped, as DEPLOYMENT/SERVICE
    source: NodeId
    target: NodeId
    started_at: float  # Unix seconds
    state: MoveState = "copying"
    is_cancelled: bool = False  # an operator asked for it
    since: tuple[float, ...] = ()  # for each volume: `PassStart.started_at` of its last complete pass
    passes: tuple[CopyPass, ...] = ()
    sent_bytes: int = 0  # in the current pass
    stopped_at: float = 0.0  # when the services got the order to stop; 0: not yet
    stopped_s: float = 0.0  # how long they were stopped
    ended_at: float = 0.0
    problem: str = ""
    fix: str = ""  # what to type next
    has_copy: bool = False  # the copy on `target` has to be removed
    has_original: bool = False  # the data on `source` has to be put aside
    retired_at: float = 0.0  # when that was done: later than `ended_at` if the node was down
    formers: tuple[NodeId, ...] = ()  # nodes with a former copy that an earlier release has put aside

    @property
    def has_ended(self) -> bool:
        """Whether nothing of it runs."""
        return self.state in ENDED


class MoveRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Move a volume to another node."""

    node: str  # name or ID
    from_standby: bool = False  # its present node is lost: use the copy that `standby: {every: …}` has made there
    former: str = ""  # use the former copy with this ID there; the present data becomes a former copy


class MoveView(msgspec.Struct, frozen=True, kw_only=True):
    """A move of a volume."""

    volumes: tuple[str, ...]  # DEPLOYMENT/NAME[/REPLICA]
    services: tuple[str, ...]  # services that are stopped meanwhile, as DEPLOYMENT/SERVICE
    source: str  # names of the nodes
    target: str
    started_at: float  # Unix seconds
    state: MoveState
    passes: tuple[CopyPass, ...] = ()
    sent_bytes: int = 0  # in the current pass, compressed
    stopped_s: float = 0.0  # how long the services were stopped
    problem: str = ""
    fix: str = ""
    kept_until: float = 0.0  # Unix seconds; until then, `source` keeps the former copy
    is_former_kept: bool = False  # the former copy stays after `kept_until`, until it is deleted


class PassStart(msgspec.Struct, frozen=True, kw_only=True):
    """The first piece of a pass over one volume, as JSON."""

    started_at: float  # Unix seconds by the source's clock; the next pass needs it
    files: int  # number of files that differ
    has_postgres: bool = False


class FolderSummary(msgspec.Struct, frozen=True, kw_only=True):
    """Equal for equal folders: names, types, owners, modes, sizes and modification times."""

    files: int
    size_bytes: int
    digest: str
