"""Encodes the round trip to a backend's node as the distance in the backend's flags (zl/snapshot.h)."""

import ipaddress
import math
from collections.abc import Mapping

from zlayer.node.dataplane import layout

# Of a step. Distances are mostly rounded down: the balancer subtracts them from a far backend's latency, and too little
# would remain as the room of a near one
_ROUNDED_UP = 0.15


class Distances:
    """Finds the distance by a backend's address. `far_nodes`: see Routing."""

    def __init__(self, far_nodes: Mapping[str, float]) -> None:
        self._by_mask: dict[int, dict[int, int]] = {}  # netmask → network address → distance
        for subnet, round_trip_s in far_nodes.items():
            network = ipaddress.IPv4Network(subnet)
            self._by_mask.setdefault(int(network.netmask), {})[int(network.network_address)] = _distance(round_trip_s)

    def flags_of(self, address4: str) -> int:
        """Return the bits of ZL_BACKEND_DISTANCE; 0 for a backend at this site."""
        if not self._by_mask or not address4:
            return 0
        address = int(ipaddress.IPv4Address(address4))
        distance = max(distances.get(address & mask, 0) for mask, distances in self._by_mask.items())
        return distance << layout.BACKEND_DISTANCE_SHIFT


def _distance(round_trip_s: float) -> int:
    ratio = round_trip_s * 1e6 / layout.BACKEND_DISTANCE_FIRST_US
    steps = math.floor(math.log(ratio, layout.BACKEND_DISTANCE_STEP_PERCENT / 100) + _ROUNDED_UP)
    return max(1, min(1 + steps, layout.BACKEND_DISTANCE >> layout.BACKEND_DISTANCE_SHIFT))
