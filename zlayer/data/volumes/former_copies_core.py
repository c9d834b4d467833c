"""Decides the next step for a former copy of a volume: when it is put aside, and when it is deleted. Pure."""

from collections.abc import Sequence
from typing import Literal

import msgspec

from zlayer.model.storage.deletion_core import DataCopy, Original, decide_deletion
from zlayer.model.storage.former_data import TAKEOVER_LEFT, FormerRecord
from zlayer.model.storage.volumes import VolumeRecord

Step = Literal[
    "wait",
    "keep",  # it may have commits that the database lacks, so it no longer expires
    "put aside",  # its node renames the folder
    "follow standby",  # its node puts aside what the removal of a standby has left
    "count",  # the leader's running time is added to its age
    "measure",  # the volume's node is asked for `Surroundings.original`; then the step is decided again
    "order",  # its deletion is stored first, so that no operator can bring back what is being deleted
    "drop",  # its node deletes the folder, and the record is deleted
    "drop plain",  # the same for the folder that an earlier release has named
    "forget",  # only the record is deleted
]


class Surroundings(msgspec.Struct, frozen=True, kw_only=True):
    """What is known about a former copy's node and volume."""

    node: Literal["reports", "silent", "removed"] = "reports"
    home: VolumeRecord | None  # None: the volume was removed
    others: Sequence[FormerRecord] = ()  # the other former copies of the volume on that node
    has_standby: bool = False  # the volume `FormerRecord.standby` is still on that node
    original: Original | None = None  # None: the volume's node was not asked
    is_outvoted: bool = False  # that node is a server, and had changes of the store that the majority lacks


def is_presumed_complete(former: FormerRecord) -> bool:
    """Return whether the copy expires, because the records said that a synchronous standby had all its commits."""
    return former.why == TAKEOVER_LEFT and not (former.is_only_copy or former.is_ordered)


def next_step(former: FormerRecord, seen: Surroundings) -> Step:
    """Return what the leader does next."""
    if former.is_returning or seen.node == "silent":
        return "wait"
    if seen.node == "removed":
        return "forget"
    if seen.is_outvoted and is_presumed_complete(former):
        return "keep"
    if not former.pending:
        return _deleting_step(former, seen)
    # The next replica of a released volume may be placed on this node, and then continues with the data
    is_released = seen.home is not None and seen.home.node is None
    if is_released and former.pending == "keep volume" and not former.is_ordered:
        return "wait"
    return clearing_step(former, seen)


def clearing_step(former: FormerRecord, seen: Surroundings) -> Step:
    """Return the step that frees the folder of a `pending` copy."""
    if former.standby is not None:  # the removal of the standby does it, unless an operator has removed its volume
        return "wait" if seen.has_standby else "follow standby"
    is_at_home = seen.home is not None and seen.home.node == former.node
    if former.pending == "keep volume" and is_at_home and not former.is_replaced:
        return "forget"  # it is the volume again
    return "put aside"


def _deleting_step(former: FormerRecord, seen: Surroundings) -> Step:
    is_superseded = former.contained_in is not None and any(
        other.contained_in == former.contained_in
        and other.id > former.id
        and not (other.pending or other.is_ordered or other.is_returning)
        for other in seen.others
    )
    copy = DataCopy(
        kind="former",
        original=seen.original or "has data",  # a copy that is kept even then needs no question to a node
        is_ordered=former.is_ordered,
        is_only_copy=former.is_only_copy,
        is_superseded=is_superseded,
        kept_s=former.kept_s,
    )
    if decide_deletion(copy) != "delete":
        return "count"
    if seen.original is None:
        return "measure"
    if not former.is_ordered:
        return "order"
    if not former.has_plain_name:
        return "drop"
    return "forget" if any(other.has_plain_name for other in seen.others) else "drop plain"  # they share the folder
