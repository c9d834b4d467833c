"""When one replica counts as hung, and the healthy apps that resemble that."""

import pytest
from msgspec.structs import replace

from zlayer.model.ids import AllocationId
from zlayer.node.dataplane.hung_core import (
    Reading,
    ReplicaResults,
    add_own_results,
    add_samples,
    find_witness,
    is_hung,
    must_ask,
)
from zlayer.node.dataplane.results_core import Counts

AFTER_S = 60.0
IDLE, BUSY, LOST = Counts(), Counts(answered=6), Counts(unanswered=1)


class Node:
    """A node that samples its replicas a, b, c … every 5 s."""

    def __init__(self, *, has_affinity: bool = False) -> None:
        self.has_affinity = has_affinity
        self.now = 1000.0
        self.replicas: dict[AllocationId, ReplicaResults] = {}
        self.own_requests = 0

    def run(self, duration_s: int, *counts: Counts, deaf: str = "") -> set[str]:
        """Return the replicas that were hung at some time. `deaf`: those that fail the node's own requests."""
        hung: set[str] = set()
        samples = {AllocationId(name): one for name, one in zip("abc", counts, strict=False)}
        for _ in range(duration_s // 5):
            self.now += 5
            self.replicas = add_samples(self.replicas, samples, self.now, AFTER_S)
            for key, results in self.replicas.items():
                if (silence := results.silence) is None:
                    continue
                if must_ask(silence, self.now, AFTER_S) and (witness := find_witness(self.replicas, key)):
                    self.own_requests += 1
                    silence = add_own_results(
                        silence, self.now, has_answered=key not in deaf, has_witness_answered=witness not in deaf
                    )
                    self.replicas[key] = replace(results, silence=silence)
                if is_hung(silence, AFTER_S, has_affinity=self.has_affinity):
                    hung.add(key)
        return hung


def test_a_replica_that_answers_nothing_is_hung_after_a_minute_until_it_answers() -> None:
    node = Node()
    assert node.run(60, LOST, BUSY, deaf="a") == set()
    assert node.run(5, LOST, BUSY, deaf="a") == {"a"}
    assert node.run(5, Counts(answered=1, unanswered=3), BUSY) == set()


def test_one_lost_request_is_enough_if_own_requests_fail_too() -> None:
    node = Node(has_affinity=True)
    node.run(5, LOST, IDLE, deaf="a")
    assert node.run(60, IDLE, IDLE, deaf="a") == {"a"}


@pytest.mark.parametrize("failure", [LOST, Counts(errors=1)])
def test_a_replica_that_answers_only_the_endpoints_own_path_is_hung(failure: Counts) -> None:
    assert Node().run(70, failure, BUSY) == {"a"}


def test_two_hung_replicas_do_not_excuse_each_other() -> None:
    assert Node().run(70, Counts(unanswered=6), Counts(unanswered=6), BUSY, deaf="ab") == {"a", "b"}


def test_open_requests_and_idle_replicas_are_not_even_asked() -> None:
    node = Node()
    assert (node.run(600, IDLE, BUSY, deaf="a"), node.own_requests) == (set(), 0)


def test_an_idle_replica_is_asked_once_after_a_visitor_has_left() -> None:
    node = Node()
    node.run(5, LOST, BUSY)
    assert (node.run(900, IDLE, BUSY), node.own_requests) == (set(), 1)


def test_long_polls_that_clients_abandon_at_all_replicas_are_no_hang() -> None:
    assert Node().run(600, LOST, Counts(answered=2, unanswered=1)) == set()


def test_a_sticky_client_that_abandons_its_long_polls_is_no_hang() -> None:
    assert Node(has_affinity=True).run(600, LOST, BUSY) == set()


def test_an_overload_of_all_replicas_is_no_hang() -> None:
    assert Node().run(600, Counts(unanswered=50), Counts(answered=5, unanswered=45), deaf="a") == set()


def test_the_replica_that_recovers_last_from_a_common_outage_is_not_hung() -> None:
    node = Node()
    assert node.run(300, LOST, LOST, deaf="ab") | node.run(20, LOST, BUSY, deaf="a") == set()


@pytest.mark.parametrize(
    ("reading", "counts"),
    [
        (Reading(ended=0, started=1, good=0, errors=0), Counts(answered=1)),  # an event stream or a WebSocket
        (Reading(ended=1, started=0, good=0, errors=0), Counts(unanswered=1)),
        (Reading(ended=1, started=1, good=0, errors=1), Counts(errors=1)),
        (Reading(ended=1, started=0, good=1, errors=0), Counts(answered=1)),  # the end of a stream
    ],
)
def test_a_response_counts_when_it_begins(reading: Reading, counts: Counts) -> None:
    assert reading.since(Reading(0, 0, 0, 0)) == counts
