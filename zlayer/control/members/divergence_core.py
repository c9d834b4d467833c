"""Decides whether a member of etcd has other data than the majority. Pure."""

from collections import Counter
from collections.abc import Sequence
from typing import Literal, NamedTuple

Verdict = Literal["same", "diverged", "unknown"]
# Why a member must be replaced. diverged: it may have changes that the majority lacks. outdated: it only lacks changes
Fault = Literal["diverged", "outdated"]


class Checksum(NamedTuple):
    """A member's hash of all changes after `compacted_at`, up to a revision that is the same for all members."""

    compacted_at: int
    value: int


def compare_checksums(own: Checksum, others: Sequence[Checksum], voters: int) -> Verdict:
    """Compare a voter's checksum with those of the other voters that have answered."""
    if others.count(own) + 1 > voters // 2:
        return "same"
    agreed = find_majority(others, voters)
    # Members compact at different moments, and then hash different ranges
    return "diverged" if agreed is not None and agreed.compacted_at == own.compacted_at else "unknown"


def find_majority(checksums: Sequence[Checksum], voters: int) -> Checksum | None:
    """Return the checksum of a majority of the voters, or None if no majority agrees."""
    return next((checksum for checksum, count in Counter(checksums).items() if count > voters // 2), None)
