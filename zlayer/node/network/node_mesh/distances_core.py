"""Decides from measured round trips which nodes are at another site, and how far away. Pure.

A busy node answers late, but never early: the shortest of the last round trips counts. A result is kept while the
round trip stays similar, because each change is a new routing for the proxy.
"""

from collections.abc import Mapping

import msgspec

FAR_S = 0.010  # zones of one region are up to about 2 ms apart
_SAMPLES = 4
# A result is kept between these factors. Too long a distance leaves a near replica no room, so it is corrected sooner
_SHORTER, _LONGER = 0.95, 1.25


class Distance(msgspec.Struct, frozen=True):
    """What is known of the way to one node."""

    samples_s: tuple[float, ...] = ()  # the newest last
    far_s: float = 0.0  # the round trip if the node is at another site; else 0

    @property
    def is_in_doubt(self) -> bool:
        """Whether the node seems to be far away by its only measurement, which may have waited for a handshake."""
        return len(self.samples_s) == 1 and self.samples_s[0] >= FAR_S


def update_distances(
    before: Mapping[str, Distance], round_trips_s: Mapping[str, float | None]
) -> Mapping[str, Distance]:
    """Return the distance of each node in `round_trips_s`. None: the node has not answered, and keeps its distance."""
    return {node: _add_sample(before.get(node, Distance()), sample_s) for node, sample_s in round_trips_s.items()}


def _add_sample(before: Distance, sample_s: float | None) -> Distance:
    if sample_s is None:
        return before
    samples_s = (*before.samples_s, sample_s)[-_SAMPLES:]
    shortest_s = min(samples_s)
    if before.far_s * _SHORTER <= shortest_s <= before.far_s * _LONGER:
        return Distance(samples_s, before.far_s)
    return Distance(samples_s, shortest_s if shortest_s >= FAR_S and len(samples_s) > 1 else 0.0)
