"""Tests when a member counts as diverged. That verdict replaces its data, so it needs a majority."""

import pytest

from zlayer.control.members.divergence_core import Checksum, compare_checksums

OWN, OTHER, THIRD = Checksum(10, 1), Checksum(10, 2), Checksum(10, 3)
COMPACTED = Checksum(20, 2)


@pytest.mark.parametrize(
    ("others", "voters", "verdict"),
    [
        ([], 1, "same"),
        ([OWN], 3, "same"),
        ([OWN, OTHER], 3, "same"),
        ([OTHER, OTHER], 3, "diverged"),
        ([OWN, OTHER, OTHER, OTHER], 5, "diverged"),
        ([], 3, "unknown"),
        ([OTHER], 2, "unknown"),
        ([OTHER], 3, "unknown"),
        ([OTHER, THIRD], 3, "unknown"),
        ([OWN, OTHER, OTHER], 5, "unknown"),
        ([COMPACTED, COMPACTED], 3, "unknown"),
    ],
)
def test_only_a_majority_with_the_same_compaction_decides(others, voters, verdict):
    assert compare_checksums(OWN, others, voters) == verdict
