"""Which nodes count as far away, by their measured round trips, and how the proxy learns that."""

import pytest

from zlayer.node.dataplane.snapshot_distances import Distances
from zlayer.node.network.node_mesh.distances_core import Distance, update_distances


def after(*round_trips_ms: float | None) -> Distance:
    distances = {"n": Distance()}
    for sample in round_trips_ms:
        distances = dict(update_distances(distances, {"n": None if sample is None else sample / 1000}))
    return distances["n"]


def test_a_node_is_far_only_after_a_second_measurement() -> None:
    assert (after(160).far_s, after(160).is_in_doubt) == (0, True)
    assert (after(160, 80).far_s, after(160, 80).is_in_doubt) == (0.08, False)


def test_late_answers_of_a_busy_neighbour_do_not_make_it_far() -> None:
    assert after(0.3, 40, 55, 90, 0.4, 70).far_s == 0


def test_a_similar_round_trip_or_silence_changes_nothing() -> None:
    assert after(80, 80, 78, 95, 95, 95, 95, None, None).far_s == 0.08


def test_a_distance_from_a_busy_moment_is_corrected() -> None:
    assert after(98, 96, 80).far_s == 0.08


def test_the_proxy_never_gets_a_much_longer_distance_than_was_measured() -> None:
    for round_trip_ms in range(10, 700):
        distance = Distances({"10.200.2.0/24": round_trip_ms / 1000}).flags_of("10.200.2.7") >> 4
        assert 0.75 <= 10 * 1.35 ** (distance - 1) / round_trip_ms <= 1.05


def test_a_node_that_has_moved_gets_its_new_distance() -> None:
    assert after(80, 80, 1).far_s == 0
    assert after(1, 1, 150, 150, 150, 150).far_s == 0.15


def test_a_node_that_has_left_is_forgotten() -> None:
    assert update_distances({"n": after(80, 80)}, {}) == {}


@pytest.mark.parametrize(("address", "distance"), [("10.200.1.7", 0), ("10.200.2.7", 8), ("10.200.3.7", 15), ("", 0)])
def test_a_backend_has_the_distance_of_its_node(address: str, distance: int) -> None:
    assert Distances({"10.200.2.0/24": 0.08, "10.200.3.0/24": 5.0}).flags_of(address) == distance << 4
