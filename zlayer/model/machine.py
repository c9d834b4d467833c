"""What all programs together use on a node's machine."""

import msgspec

OTHER_FILES = "other files"  # in `disk_users`: all that zlayer has not written


class MachineUsage(msgspec.Struct, frozen=True, kw_only=True):
    """The use of one machine by all its programs, replicas included."""

    cpu_millicores: int | None = None  # average since the previous sample; None: there is only one sample
    memory_bytes: int
    disk_bytes: int  # used space of the disk with the node's data
    disk_total_bytes: int
    reboot_needed_since: float = 0.0  # Unix time since which installed updates wait for a reboot; 0: none do
    inode_percent: int = 0  # used share of that disk's inodes; 0: its file system has no fixed number
    # The three largest users of that disk, as a name such as shop/web and bytes. Empty unless the disk is nearly full.
    disk_users: tuple[tuple[str, int], ...] = ()
    # The volumes that have run out of bytes or inodes of their own: deployment, service, and a sentence that says so.
    full_volumes: tuple[tuple[str, str, str], ...] = ()
    disk_files: tuple[int, ...] = ()  # the number of files of each of `disk_users`, if inodes are scarcer than bytes
    # Memory that further containers can get, also within a limit for all of them; None: not measured
    available_bytes: int | None = None

    @property
    def disk_percent(self) -> int:
        """The used share of the disk in percent, as df(1) shows it."""
        return round(100 * self.disk_bytes / self.disk_total_bytes) if self.disk_total_bytes else 0


class MachineHistory(msgspec.Struct, frozen=True, kw_only=True):
    """A machine's use over time, the oldest value first. null: not measured."""

    at: float = 0.0  # time of the newest value, in Unix seconds; 0: there are none
    every_s: float = 60.0  # time between two values
    usage: tuple[MachineUsage | None, ...] = ()
