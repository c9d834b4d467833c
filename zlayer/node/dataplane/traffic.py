"""Reads request counts, held requests and latencies from the data plane's counters, for the node's stats record."""

import time
from collections.abc import Collection, Iterable, Mapping

from zlayer.model.edge.cache import CacheTraffic
from zlayer.model.edge.histogram import add_counts
from zlayer.model.edge.routing import Backend
from zlayer.model.edge.traffic import AllocationLatency, AllocationTraffic, HeldTraffic, RecentLatency
from zlayer.model.ids import AllocationId
from zlayer.node.dataplane.counters import Counters

_Endpoint = tuple[str, str, str]  # deployment, service, endpoint


class TrafficReader:
    """Reads request counts per allocation. Caches the error counts of idle backends, whose sums touch every thread's
    memory.
    """

    def __init__(self) -> None:
        self._idle: dict[int, tuple[int, ...]] = {}  # idle backends by key: requests, then `backend_errors`
        self._settled: set[int] = set()  # idle in two reads: results are counted just after a request closes

    def allocations(
        self, counters: Counters, backends: Mapping[int, tuple[Backend, int]]
    ) -> tuple[AllocationTraffic, ...]:
        """Return the traffic of each allocation that ever had a request. `backends`: served backend and slot by key."""
        traffic: dict[AllocationId, AllocationTraffic] = {}
        idle: dict[int, tuple[int, ...]] = {}
        settled = set()
        for key, (backend, slot) in backends.items():
            shared = counters.backend(slot)
            if shared["requests"] == 0 or shared["key"] != key:
                continue
            counts = self._idle.get(key)
            is_same = counts is not None and counts[0] == shared["requests"]
            if counts is None or not is_same or key not in self._settled:
                counts = (shared["requests"], *counters.backend_errors(slot, key))
            if shared["open"] == 0:
                idle[key] = counts
                if is_same:
                    settled.add(key)
            previous = traffic.get(backend.allocation, AllocationTraffic(backend.allocation))
            traffic[backend.allocation] = AllocationTraffic(
                backend.allocation,
                previous.requests + shared["requests"],
                previous.errors + counts[1],
                previous.ejections + shared["ejections"],
                previous.open + shared["open"],
                monitored=previous.monitored + counts[2],
                timeouts=previous.timeouts + counts[3],
                refused=previous.refused + counts[4],
                unanswered=previous.unanswered + counts[5],
            )
        self._idle, self._settled = idle, settled
        return tuple(traffic[key] for key in sorted(traffic))


def read_recent_latency(counters: Counters, slots: Iterable[int]) -> RecentLatency | None:
    """Return the latency of that backend in these slots which has answered last; None: none has answered."""
    last = max(map(counters.backend, slots), key=lambda backend: backend["ewma_at_ns"], default=None)
    if last is None or last["ewma_at_ns"] == 0:
        return None
    return RecentLatency(mean_s=last["ewma_us"] / 1e6, age_s=(time.monotonic_ns() - last["ewma_at_ns"]) / 1e9)


def read_held_requests(
    counters: Counters, endpoints: Mapping[_Endpoint, int], holding: Collection[_Endpoint]
) -> tuple[HeldTraffic, ...]:
    """Return the held requests of each service that ever had one. `endpoints`: slots; `holding`: endpoints whose
    requests may wait.
    """
    held_by_service: dict[tuple[str, str], HeldTraffic] = {}
    for endpoint in sorted(holding):
        held, open_now, refused = counters.held_requests(endpoints[endpoint]) if endpoint in endpoints else (0, 0, 0)
        if held:
            previous = held_by_service.get(endpoint[:2], HeldTraffic(*endpoint[:2]))
            held_by_service[endpoint[:2]] = HeldTraffic(
                *endpoint[:2], previous.held + held, previous.open + open_now, previous.refused + refused
            )
    return tuple(held_by_service.values())


def read_caches(
    counters: Counters, endpoints: Mapping[_Endpoint, int], cached: Collection[_Endpoint]
) -> tuple[CacheTraffic, ...]:
    """Return what the cache has done for each endpoint of `cached`. `endpoints`: slots."""
    counts = ((endpoint, counters.cache(endpoints[endpoint])) for endpoint in sorted(cached) if endpoint in endpoints)
    return tuple(CacheTraffic(*endpoint, stored_bytes, results) for endpoint, (stored_bytes, results) in counts)


def read_latencies(counters: Counters, backends: Mapping[int, tuple[Backend, int]]) -> tuple[AllocationLatency, ...]:
    """Return the latency histogram of each compared allocation. `backends`: backend and slot by key."""
    latencies_by_allocation: dict[AllocationId, AllocationLatency] = {}
    for key, (backend, slot) in backends.items():
        if not backend.is_compared or counters.backend(slot)["key"] != key:
            continue
        histogram = counters.upstream(slot).first_byte_us
        previous = latencies_by_allocation.get(
            backend.allocation, AllocationLatency(backend.allocation, histogram.steps)
        )
        latencies_by_allocation[backend.allocation] = AllocationLatency(
            backend.allocation, histogram.steps, _short(add_counts(previous.counts, histogram.counts))
        )
    return tuple(latencies_by_allocation[key] for key in sorted(latencies_by_allocation))


def _short(counts: tuple[int, ...]) -> tuple[int, ...]:
    last = max((index for index, count in enumerate(counts) if count), default=-1)
    return counts[: last + 1]
