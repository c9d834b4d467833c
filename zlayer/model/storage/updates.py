"""What the API says about the backup before an update, and about the way back. Times are Unix seconds."""

import msgspec

KEEP_S = 7 * 86400.0  # how long such a backup stays at least, and for how long `why` shows a way back


class BackupProgress(msgspec.Struct, frozen=True, kw_only=True):
    """The backup for which a deploy or restart waits."""

    service: str
    number: int  # of the service among those that are backed up, from 1
    count: int
    running_s: float = 0.0
    last_took_s: float = 0.0  # of the service's previous backup; 0: it has none
    last_read_bytes: int = 0


class EarlierData(msgspec.Struct, frozen=True, kw_only=True):
    """A service's data from before an update."""

    service: str
    at: float
    backup: str = ""  # its ID; empty: this moment of the continuous backup


class WayBack(msgspec.Struct, frozen=True, kw_only=True):
    """The commands that return to the data from before a failed update. zlayer never runs them."""

    summary: str  # what has run and may have changed data; one sentence without a full stop
    data: tuple[EarlierData, ...] = ()
    look_first: str = ""  # the command that restores a copy, and changes nothing
    commands: tuple[str, ...] = ()  # in their order. They discard what was written after `data`
    notes: tuple[str, ...] = ()  # sentences without a full stop, such as about data that has no backup
