"""Decides from the results of test writes whether a disk works. Pure.

Times are sums of the caller's own waits, so a machine that was paused does not take that pause for a hung disk.
"""

import msgspec

DEADLINE_S = 10.0  # a flush that takes longer has failed; a snapshot of a cloud's disk may freeze it for seconds
FAILED_AFTER_S = 30.0
GOOD_WRITES = 3  # in a row, until a failed disk counts as working again


class DiskHealth(msgspec.Struct, frozen=True):
    """What the last test writes have shown."""

    failing_s: float = 0.0  # since the start of the first failed write, without a good one in between
    why: str = ""
    good_writes: int = 0  # in a row, of a failed disk

    @property
    def has_failed(self) -> bool:
        """Whether the disk counts as broken."""
        return self.failing_s >= FAILED_AFTER_S

    @property
    def is_suspect(self) -> bool:
        """Whether the last write has failed, or the disk is broken."""
        return self.failing_s > 0

    @property
    def is_recovering(self) -> bool:
        """Whether the disk still counts as broken, although the last write has succeeded."""
        return self.good_writes > 0


def note_failure(health: DiskHealth, passed_s: float, why: str) -> DiskHealth:
    """Return the state after the disk has failed for `passed_s` more."""
    return DiskHealth(health.failing_s + passed_s, why)


def note_success(health: DiskHealth) -> DiskHealth:
    """Return the state after a write that was flushed in time."""
    if health.has_failed and health.good_writes + 1 < GOOD_WRITES:
        return msgspec.structs.replace(health, good_writes=health.good_writes + 1)
    return DiskHealth()
