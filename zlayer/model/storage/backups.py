"""Backups of a cluster's state: records in the store and on a restored node, and bodies of the API."""

import msgspec

from zlayer.model.ids import NodeId
from zlayer.model.security.sealed import Sealed


class BackupRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`backups/last`: the result of the last backup. Times are Unix seconds of the wall clock."""

    name: str = ""  # name of the last successful backup; empty: there is none
    made_at: float = 0.0
    doubt: str = ""  # which records in the backup cannot be read
    tried_at: float = 0.0
    problem: str = ""  # why the last attempt failed; empty: the last attempt succeeded
    copy_problem: str = ""  # why the operator's `--backup-command` failed
    version: str = ""  # version of zlayer that made the last successful backup
    node: NodeId = NodeId("")  # whose disk has the last successful backup; empty: unknown
    path: str = ""  # path of the backup on that node
    looked_at: float = 0.0  # when the backup was last read and verified
    damage: str = ""  # what that verification found damaged


class BackupKeyRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`keys/backup/recovery`: the recovery key, which opens backups on any machine. Operators keep a copy on paper."""

    key: Sealed
    made_at: float
    shown_at: float = 0.0  # 0: no operator has seen it, so backups cannot be opened if this node is lost


class RestoredMark(msgspec.Struct, frozen=True, kw_only=True):
    """`agent/restored.json`: the state was restored from a backup, and this node has not applied its orders yet."""

    made_at: float  # when the backup was made
    restored_at: float
    version: int = 1


class BackupView(msgspec.Struct, frozen=True, kw_only=True):
    """A backup in the node's backup folder."""

    name: str
    path: str
    size_bytes: int
    made_at: float = 0.0
    node: str = ""
    revision: int = 0  # revision of the store
    version: str = ""  # version of zlayer that made the backup
    key: str = ""  # ID of the recovery key that opens the backup
    problem: str = ""  # why the backup cannot be used


class BackupKey(msgspec.Struct, frozen=True, kw_only=True):
    """The recovery key, to be written down by an operator."""

    id: str
    word: str
    made_at: float
    keeps_former: bool = False  # of a new key: the former one still opens the targets, as another server may need it

    def __repr__(self) -> str:
        return f"BackupKey({self.id!r})"


class BackupKeyRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Request the recovery key."""

    is_new: bool = False  # create a new recovery key for all future backups
