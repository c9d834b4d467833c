"""The addresses in the records of `dns: auto` hosts, in a simulated hour with three nodes."""

import random
from collections import defaultdict
from collections.abc import Callable

import pytest

from zlayer.control.dns_zones.records_core import (
    Answers,
    RecordPlan,
    ServedAddresses,
    choose_addresses,
    follow_health,
    is_answering,
    merge_answers,
    normalize_address,
    plan_records,
)

NODES = {"192.0.2.1": "a", "192.0.2.2": "b", "192.0.2.3": "c"}
CHECK_EVERY_S = 5


def simulate_hour(reaches: Callable[[str, str, int], bool], lost: float = 0.0, seed: int = 1) -> tuple[int, int, int]:
    """Return how often the records changed, the fewest that there were, and for how long they had dead nodes.

    `reaches(observer, node, now)`: whether a request arrives. A node that does not reach itself is dead. `lost`: share
    of answers that are lost."""
    chance = random.Random(seed)
    state, changes, fewest, dead_s = ServedAddresses(served=frozenset(NODES)), 0, len(NODES), 0
    checks: dict[tuple[str, str], list[bool]] = defaultdict(list)
    for now in range(0, 3600, CHECK_EVERY_S):
        alive = [node for node in NODES.values() if reaches(node, node, now)]
        for observer in alive:
            for address, node in NODES.items():
                checks[observer, address].append(reaches(observer, node, now) and chance.random() >= lost)
        reports = {
            observer: {address: is_answering(checks[observer, address]) for address in NODES} for observer in alive
        }
        before, state = state, follow_health(state, merge_answers(reports, NODES), now)
        changes += state.served != before.served
        fewest = min(fewest, len(state.served))
        dead_s += CHECK_EVERY_S * sum(NODES[address] not in alive for address in state.served)
    return changes, fewest, dead_s


@pytest.mark.parametrize("seed", range(5))
def test_lost_answers_change_nothing(seed: int) -> None:
    assert simulate_hour(lambda *_: True, lost=0.05, seed=seed) == (0, 3, 0)


def test_a_dead_node_is_removed_after_four_checks() -> None:
    assert simulate_hour(lambda _, node, now: node != "a" or now < 600) == (1, 2, 15)


def test_a_node_that_is_up_and_down_is_removed_once() -> None:
    changes, fewest, _ = simulate_hour(lambda _, node, now: node != "a" or now % 30 < 15)
    assert (changes, fewest) == (1, 2)


def test_a_node_that_fails_again_and_again_returns_less_and_less_often() -> None:
    changes, fewest, _ = simulate_hour(lambda _, node, now: node != "a" or now % 400 < 340)
    assert fewest == 2
    assert changes < 3600 / 400 * 2


def test_all_records_stay_while_every_node_is_down() -> None:
    changes, fewest, _ = simulate_hour(lambda *reach: not 600 <= reach[2] < 1200)
    assert (changes, fewest) == (0, 3)


def test_two_dead_nodes_are_removed_a_minute_apart() -> None:
    changes, fewest, dead_s = simulate_hour(lambda _, node, now: node == "a" or now < 600)
    assert (changes, fewest) == (2, 1)
    assert dead_s == 15 + 75


def test_records_stay_if_the_checks_do_not_work() -> None:
    """Such as when a load balancer's PROXY protocol is expected."""
    state = ServedAddresses(served=frozenset(NODES))
    for now in range(0, 3600, 5):
        state = follow_health(state, dict.fromkeys(NODES, False), now)
    assert state.served == frozenset(NODES)


def test_the_address_of_a_removed_node_goes_at_once_and_that_of_a_new_one_comes_later() -> None:
    state = ServedAddresses(served=frozenset(NODES))
    answers: Answers = {"192.0.2.1": True, "192.0.2.4": True}
    assert follow_health(state, answers, 0.0).served == {"192.0.2.1"}
    for now in range(0, 80, 5):
        state = follow_health(state, answers, now)
    assert state.served == answers.keys()


def test_a_server_alone_has_a_record_without_any_check() -> None:
    assert follow_health(ServedAddresses(), {"192.0.2.1": None}, 0.0).served == {"192.0.2.1"}


def test_a_worker_is_removed_in_a_cluster_with_one_server() -> None:
    reports = {"a": {"192.0.2.1": True, "192.0.2.2": False}}
    answers = merge_answers(reports, {"192.0.2.1": "a", "192.0.2.2": "b"})
    assert answers == {"192.0.2.1": True, "192.0.2.2": False}


def test_a_node_that_cannot_reach_itself_is_not_failing() -> None:
    assert merge_answers({"a": {"192.0.2.1": False}}, {"192.0.2.1": "a"}) == {"192.0.2.1": None}


def test_addresses_are_equal_in_every_notation() -> None:
    assert normalize_address("fd00::1:0:0:0:5") == normalize_address("FD00:0:0:1::5") == "fd00:0:0:1::5"


def test_private_addresses_are_for_clusters_without_public_ones() -> None:
    nodes = {
        "a": ("10.0.0.1", "203.0.113.1", "203.0.113.2", "2001:db8::1"),
        "b": ("10.0.0.2",),
        "c": ("c.example.com",),
    }
    assert choose_addresses(nodes) == {"203.0.113.1": "a", "2001:db8::1": "a"}
    assert choose_addresses({"a": ("10.0.0.1",), "b": ("10.0.0.2",)}) == {"10.0.0.1": "a", "10.0.0.2": "b"}


@pytest.mark.parametrize(
    ("wanted", "found", "written", "plan"),
    [
        ("ab", "", "", RecordPlan(add=("a", "b"))),
        ("ab", "ac", "ac", RecordPlan(add=("b",), remove=("c",))),
        ("ab", "ab", "ab", RecordPlan()),
        ("ab", "ax", "a", RecordPlan(others=("x",))),
        ("a", "a", "", RecordPlan(others=("a",))),
        ("", "a", "a", RecordPlan()),
    ],
)
def test_only_own_records_are_changed(wanted: str, found: str, written: str, plan: RecordPlan) -> None:
    assert plan_records(wanted, found, written) == plan


def test_a_drained_address_leaves_at_once_and_returns_at_once() -> None:
    state, up = ServedAddresses(served=frozenset("ab")), {"a": True, "b": True}
    for now in range(0, 40, 10):  # planned absences do not prolong the wait
        state = follow_health(state, up, now, drained={"a"})
        assert state.served == {"b"}
        state = follow_health(state, up | {"a": False}, now + 1)
        state = follow_health(state, up, now + 2, unready={"a"})
        assert state.served == {"b"}
        state = follow_health(state, up, now + 3)
        assert state.served == {"a", "b"}


def test_the_last_good_address_stays_although_it_is_drained() -> None:
    state = ServedAddresses(served=frozenset("ab"))
    assert follow_health(state, {"a": True, "b": False}, 0.0, drained={"a"}).served == {"a"}
    assert "a" in follow_health(state, {"a": True, "b": True}, 0.0, drained={"a"}, unready={"b"}).served
    assert follow_health(state, {"a": True, "b": True}, 0.0, drained={"a", "b"}).served == {"a", "b"}


def test_a_waiting_address_returns_at_once_if_no_listed_one_serves() -> None:
    state = ServedAddresses(served=frozenset("a"))
    assert follow_health(state, {"a": False, "b": True}, 0.0).served == {"b"}
    assert follow_health(state, {"a": True, "b": True}, 0.0, drained={"a"}).served == {"b"}
    assert follow_health(state, {"a": False, "b": True}, 0.0, drained={"b"}).served == {"b"}
