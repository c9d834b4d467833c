"""How a switch of data ends, and which operation works on a volume."""

import pytest

from zlayer.data.volumes.switch_core import SwitchState, next_step
from zlayer.model.storage.data import RestoreRecord
from zlayer.model.storage.operations_core import VolumeFacts, operation_on
from zlayer.model.storage.volumes import MOVE, TAKEN_OVER, ClaimRecord, VolumeRecord


@pytest.mark.parametrize(
    ("fields", "of_restore", "of_upgrade"),
    [
        ({"step": "closed"}, "abandon", "abandon"),
        ({"step": "switching", "given": (False, False)}, "abandon", "abandon"),
        ({"step": "switching", "given": (True, False)}, "take back", "take back"),
        ({"step": "switching", "given": (True, True)}, "commit", "take back"),
        ({"step": "switching", "given": ()}, "commit", "abandon"),  # the kept volumes may have the only former data
        ({"step": "switched"}, "let start", "let start"),
        ({"step": "starting", "may_reverse": True}, "wait", "wait"),
        ({"step": "starting", "verdict": "good", "may_reverse": True}, "finish", "finish"),
        ({"step": "starting", "verdict": "failed", "may_reverse": True}, "reverse", "reverse"),
        ({"step": "starting", "verdict": "failed"}, "finish", "finish"),
        ({"step": "failed"}, "discard", "discard"),
    ],
)
def test_the_next_step(fields: dict, of_restore: str, of_upgrade: str) -> None:
    assert [next_step(SwitchState(changes_image=one, **fields)) for one in (False, True)] == [of_restore, of_upgrade]


def test_a_claim_refuses_others_until_it_ends_and_keeps_no_replica_away() -> None:
    facts = VolumeFacts(claim=ClaimRecord(id="a", activity="is being copied", until=60.0))
    found = operation_on(facts, 0.0)
    assert (found.refuses_others, found.closed_by) == (True, "")
    assert operation_on(facts, 0.0, own="a") is operation_on(facts, 61.0) is None


def test_half_a_restore_keeps_replicas_away_also_behind_a_claim() -> None:
    mixed = RestoreRecord(volume=("a", "b"), kept=("c", "b"), node="n", backup="", at=0.0, is_mixed=True)
    facts = VolumeFacts(claim=ClaimRecord(id="a", activity="is being released", until=60.0), restore=mixed)
    assert operation_on(facts, 0.0).closed_by == "is being restored"
    assert not operation_on(facts, 61.0).refuses_others


def test_only_a_lock_without_a_claim_is_recognized_by_its_text() -> None:
    assert VolumeRecord(node="n", busy="is being moved to b").holder == MOVE
    assert VolumeRecord(node="n", busy="is being moved to b", claim="a").holder == "a"
    assert operation_on(VolumeFacts(record=VolumeRecord(node="n", busy=TAKEN_OVER)), 0.0).refuses_others
