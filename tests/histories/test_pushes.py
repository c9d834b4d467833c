"""Histories of pushes: a sample, and the proof that their rules find faults."""

import pytest
from msgspec.structs import replace
from rig.seeds import choose_seed

from histories.pushes import simulate
from zlayer.control.repos import follow_core, state_core
from zlayer.control.repos.run_session import RunSession

SAMPLE, SEARCHED = 12, 80
FAULTS = {
    "1:": (state_core, "_judge_attempt", lambda *_: state_core.Verdict("up-to-date")),
    "3: a push deploys while": (RunSession, "_check_not_held", lambda _: None),
    "3: a push deploys before": (follow_core, "replace", lambda one, **new: replace(one, **without_end(new))),
}


def without_end(fields: dict) -> dict:
    return {name: value for name, value in fields.items() if (name, value) != ("follows", None)}


def test_random_histories_of_pushes_break_no_rule() -> None:
    results = [simulate(choose_seed() + number) for number in range(SAMPLE)]
    assert [violation for violation, _ in results if violation] == []
    assert sum(deployed for _, deployed in results) > 0


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("rule", FAULTS)
def test_a_planted_fault_is_found(rule: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(*FAULTS[rule])
    assert any(simulate(seed)[0].startswith(rule) for seed in range(SEARCHED))
