"""Tests the difference between two records of traffic counters."""

import msgspec

from zlayer.model.edge.traffic import AllocationTraffic, Traffic, traffic_between, with_request_rates
from zlayer.model.ids import AllocationId

A, B = AllocationId("a"), AllocationId("b")


def counted(at: float, *allocations: AllocationTraffic, generation: int = 1) -> Traffic:
    return Traffic(at=at, generation=generation, allocations=allocations)


def test_traffic_between_two_records_is_their_difference() -> None:
    before = counted(1.0, AllocationTraffic(A, 10, 2, 1, 5))
    now = counted(4.0, AllocationTraffic(A, 30, 3, 1, 2), AllocationTraffic(B, 7))
    assert traffic_between(before, now) == {A: AllocationTraffic(A, 20, 1, 0, 2), B: AllocationTraffic(B, 7)}


def test_counters_restart_at_0_after_a_backend_was_removed() -> None:
    before, now = counted(1.0, AllocationTraffic(A, 10, 2)), counted(4.0, AllocationTraffic(A, 3, 1))
    assert traffic_between(before, now) == {A: AllocationTraffic(A, 3, 1)}


def test_records_of_two_supervisors_or_one_moment_cannot_be_compared() -> None:
    before = counted(1.0, AllocationTraffic(A, 10))
    assert traffic_between(before, counted(4.0, AllocationTraffic(A, 30), generation=2)) == {}
    assert traffic_between(before, before) == {}


def test_records_with_fewer_or_more_fields_can_be_read() -> None:
    assert msgspec.json.decode('["a", 3]', type=AllocationTraffic) == AllocationTraffic(A, 3)
    longer = '["a", 3, 0, 0, 1, 0.5, 1, 0, 0, 0.0, 0, "later"]'
    assert msgspec.json.decode(longer, type=AllocationTraffic) == AllocationTraffic(A, 3, 0, 0, 1, 0.5, 1)


def test_refused_requests_count_in_the_rate_that_scaling_uses() -> None:
    before, now = counted(1.0, AllocationTraffic(A, 10, refused=5)), counted(3.0, AllocationTraffic(A, 50, refused=65))
    (found,) = with_request_rates(before, now).allocations
    assert (found.rps, found.refused_rps) == (50, 30)
