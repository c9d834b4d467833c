"""Former copies: data that a volume has left behind on a node, and that is kept before it is deleted."""

from typing import Literal

import msgspec

from zlayer.model.ids import NodeId
from zlayer.model.storage.volumes import VolumeKey, volume_name

# Steps of a node. keep volume, keep copy: the volume's folder, or its regular copy, becomes the former copy. use: the
# former copy becomes the volume. check: nothing changes
FormerStep = Literal["keep volume", "keep copy", "check", "use", "drop"]
# `FormerRecord.why` of data that a restored state did not know: a volume, a standby, a former copy
STRAY = "it was found on this node"
STRAY_STANDBY = "a recovery, as a standby"
STRAY_FORMER = "a change that the restored state lacks"
MAY_BE_NEWER = (STRAY, STRAY_STANDBY, STRAY_FORMER)  # of several copies, the one with the first reason is the newest
REJOINED = "its node joined again"  # this state has given the data up, and forgot it when the node was removed
TAKEOVER_LEFT = "a takeover"  # with `is_only_copy`, it may have acknowledged commits that the standby lacked
OUTVOTED = "a takeover by servers with an old state"  # which could not know that the standby lacked commits
OLD_DATABASE = "the return of newer data"  # it lacked commits, but may have some of its own
OTHER_BRANCH = "a restore of another branch"  # the same of a folder that a rehearsal or a replaced server has left
FIRST_START_ID = "firststart"  # of the files that a database's failed first start has left; the next ones replace them
_DIGITS = "0123456789abcdefghijklmnopqrstuvwxyz"


class FormerRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`data/formers/D/NODE/ID/NAME[/REPLICA]`: a former copy of a volume, in the folder `.NAME.former-ID`.

    Written in the transaction that gives the data up; the leader does the rest.
    """

    volume: VolumeKey
    node: NodeId
    id: str  # equal for volumes whose data is of the same moment
    at: float  # Unix seconds: when the data was given up
    why: str  # completes "from before …"
    pending: Literal["keep volume", "keep copy", ""] = ""  # the next step of the node
    standby: VolumeKey | None = None  # while `pending`: the volume that has the data, and whose removal renames it
    has_plain_name: bool = False  # the folder is `.NAME.former`: an earlier release has named it
    # `VolumeRecord.replaced_at` of the volume that contains this data; None: the copy may have unique changes
    contained_in: float | None = None
    is_only_copy: bool = False  # the volume continues without this data, or a part of it: the copy does not expire
    is_ordered: bool = False  # an operator has asked for its deletion
    is_returning: bool = False  # it is about to become the volume
    is_replaced: bool = False  # while `pending`: another former copy on this node is about to become the volume
    kept_s: float = 0.0  # the leaders' running time since the node has put it aside

    @property
    def key(self) -> tuple[str, ...]:
        """The record's key."""
        return (self.volume[0], self.node, self.id, *self.volume[1:])

    @property
    def is_foreign_folder(self) -> bool:
        """Whether the volume's folder still has this data of another branch."""
        return bool(self.pending) and self.why == OTHER_BRANCH

    def command(self, node: str) -> str:
        """Return the command that brings it back. `node`: the name of its node."""
        return f"zlayer volume move {volume_name(self.volume)} {node} --former {self.id}"


class NodeSurvey(msgspec.Struct, frozen=True, kw_only=True):
    """What a node has of the cluster's volumes, besides their folders."""

    formers: tuple[tuple[VolumeKey, str], ...] = ()  # volume and ID of each former copy with data
    left: tuple[VolumeKey, ...] = ()  # volumes that the restored state has on the node, and that have left it since


def first_start_copy(volume: VolumeKey, node: NodeId, at: float) -> FormerRecord:
    """Return the record of the copy FIRST_START_ID, which the node has made already."""
    return FormerRecord(volume=volume, node=node, id=FIRST_START_ID, at=at, why="a repeated first start")


def rank_stray(why: str, at: float) -> tuple[int, float]:
    """Return the sort key of a former copy whose reason is in MAY_BE_NEWER; a volume's newest copy comes first."""
    # Only for STRAY_FORMER is `at` the age of the data. For a stray volume or standby, it is the time of the discovery
    return MAY_BE_NEWER.index(why), -at if why == STRAY_FORMER else 0.0


def former_time(former: str) -> float:
    """Return the time of a `former_id`. Raises ValueError."""
    return int(former, len(_DIGITS)) / 36


def former_id(at: float) -> str:
    """Return the ID of a former copy that begins at this time: it sorts by time."""
    number, text = int(at * 36), ""
    while number:
        number, digit = divmod(number, len(_DIGITS))
        text = _DIGITS[digit] + text
    return text or "0"
