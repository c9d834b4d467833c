"""Decides whose data the folders of a machine have when a state is restored on it, and starts the next writer. Pure."""

import itertools
from collections.abc import Mapping

import msgspec

from zlayer.data.state.envelope import Header
from zlayer.model.storage.lineage_core import Lineage, Writer

_FIRST_RESTORED_EPOCH = 10**9  # a restore sets the epoch to its Unix time


class MachineLineage(msgspec.Struct, frozen=True, kw_only=True):
    """`agent/lineage.json`: the writers that have used this server's folders. No backup contains it, and it can be
    read when the store is damaged."""

    cluster: str
    lineage: Lineage
    writers: tuple[str, ...]  # IDs; each writer has continued with the previous writer's volumes
    version: int = 1


class StateSource(msgspec.Struct, frozen=True, kw_only=True):
    """The target from which a state was fetched."""

    address: str
    credentials: dict[str, str]
    target: str  # its name in that state; empty: zlayer 0.3.0 did not store it
    snapshot: str
    wrote_at: Mapping[str, float]  # by writer: its last snapshot there
    branch: str = ""  # describes the writer of the state, if the target has several
    alternatives: tuple[str, ...] = ()  # lines that name other states which the operator may have meant

    def __repr__(self) -> str:
        return f"StateSource({self.address!r})"


def has_foreign_folders(
    machine: MachineLineage | None, epoch: int, restored: Lineage, header: Header, *, is_from_target: bool
) -> bool:
    """Return whether the machine's folders are of another branch than the restored state. `epoch`: that of its present
    store. Folders that an operator has brought to a new machine are not."""
    if machine is not None and machine.lineage.is_rehearsal:
        return True
    if (
        machine is None
        or machine.cluster != header.cluster
        or len(machine.lineage.writers) == len(restored.writers) == 1
    ):
        # zlayer 0.3.0 may have restored this machine, after which the original server has made this backup
        return header.epoch < epoch and _FIRST_RESTORED_EPOCH < epoch < header.made_at
    if restored.writer in machine.writers:
        return False
    # A file from before the machine's own restore takes its own branch back. A target gives a branch's last state
    writers = machine.lineage.writers
    is_past = any(
        one.id == restored.writer and header.made_at <= heir.since for one, heir in itertools.pairwise(writers)
    )
    return is_from_target or not is_past


def next_lineage(ancestors: Lineage, writer: Writer, wrote_at: Mapping[str, float]) -> Lineage:
    """Return a new writer's lineage. It supersedes its parent, and all in `wrote_at`, whose clocks may be ahead."""
    ended = {name: max(writer.since, wrote_at.get(name, 0.0)) for name in (ancestors.writer, *wrote_at)}
    return Lineage(writers=(*ancestors.writers, writer), supersedes=ancestors.supersedes | ended)
