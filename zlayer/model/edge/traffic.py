"""Counters of a node's data plane by allocation: the part of `stats/N` that scaling, sleep and canaries use.

Counters only grow while `generation` is the same, so the difference of two records is the traffic in between
(`traffic_between`). Records are encoded as arrays, because a node may send hundreds of them every few seconds.
"""

from collections.abc import Mapping

import msgspec

from zlayer.model.edge.cache import CacheTraffic
from zlayer.model.ids import AllocationId


class AllocationTraffic(msgspec.Struct, frozen=True, array_like=True):
    """Traffic of one allocation over all of its ports. TCP connections and UDP sessions count as requests. Allocations
    without any requests are left out.

    New fields must come last and have a default: older versions read and write the record without them.
    """

    id: AllocationId
    requests: int = 0  # requests sent to the allocation, including retries
    errors: int = 0  # requests answered with a 5xx status
    ejections: int = 0  # how often the proxy stopped using the allocation after failures
    open: int = 0  # currently open requests
    rps: float = 0.0  # requests per second, also refused ones, averaged over the last `Traffic.over_s`
    monitored: int = 0  # the part of `requests` sent by monitors, which do not keep a service awake
    timeouts: int = 0  # requests whose response did not begin within `timeouts.request`
    refused: int = 0  # the allocation's part of its service's requests that were refused in a rush; not in `requests`
    refused_rps: float = 0.0  # the part of `rps` that was refused
    unanswered: int = 0  # requests that ended before a response began: the client left, or the replica failed


class FirstRequest(msgspec.Struct, frozen=True, kw_only=True):
    """The result of the first request that a replica received."""

    at: float  # when the request ended, in Unix seconds
    took_s: float
    text: str  # description for users


class RecentLatency(msgspec.Struct, frozen=True, kw_only=True):
    """How long a replica has lately taken to start its responses."""

    mean_s: float
    age_s: float  # of the last response


class AllocationLatency(msgspec.Struct, frozen=True, array_like=True):
    """Histogram of an allocation's time to first byte, over all of its ports. Buckets as in `Histogram`."""

    id: AllocationId
    steps: int
    counts: tuple[int, ...] = ()  # without empty buckets at the end


class HeldTraffic(msgspec.Struct, frozen=True, array_like=True):
    """Requests of one service that had to wait for a backend. They belong to no allocation.

    New fields must come last and have a default, as in `AllocationTraffic`.
    """

    deployment: str
    service: str
    held: int = 0
    open: int = 0  # requests that are currently waiting
    refused: int = 0  # requests that were refused because too many waited; not in `held`
    rps: float = 0.0  # requests per second that were held or refused, averaged over the last `Traffic.over_s`
    released_rps: float = 0.0  # requests per second whose wait ended: those that were sent count for their allocation


class Arrivals(msgspec.Struct, frozen=True):
    """The requests of one endpoint at one data plane, whatever became of them."""

    total: int
    open: int


class Traffic(msgspec.Struct, frozen=True, kw_only=True):
    """All counters of one data plane at the time `at` (Unix seconds)."""

    at: float
    generation: int  # generation of the supervisor: a new supervisor starts counting at zero
    over_s: float = 0.0  # the period over which `rps` is averaged; 0: not known yet
    allocations: tuple[AllocationTraffic, ...] = ()
    held: tuple[HeldTraffic, ...] = ()
    # histograms of services with a canary; not of others, because they are large
    latencies: tuple[AllocationLatency, ...] = ()
    caches: tuple[CacheTraffic, ...] = ()  # endpoints with a cache


def traffic_between(before: Traffic, now: Traffic) -> Mapping[AllocationId, AllocationTraffic]:
    """Return the traffic between two records, for each allocation of `now`. `open` is the current value.

    The result is empty when the records cannot be compared, because another supervisor counted. That does not mean that
    there were no requests.
    """
    if before.generation != now.generation or before.at >= now.at:
        return {}
    earlier = {allocation.id: allocation for allocation in before.allocations}
    return {allocation.id: _since(earlier.get(allocation.id), allocation) for allocation in now.allocations}


def with_request_rates(before: Traffic | None, now: Traffic) -> Traffic:
    """Return `now` with request rates since `before`, if the two can be compared."""
    if before is None or before.generation != now.generation or before.at >= now.at:
        return now
    over_s = now.at - before.at
    fresh = traffic_between(before, now)
    held_before = {(held.deployment, held.service): held for held in before.held}
    return msgspec.structs.replace(
        now,
        over_s=round(over_s, 3),
        allocations=tuple(_with_rates(allocation, fresh[allocation.id], over_s) for allocation in now.allocations),
        held=tuple(_with_held_rates(held_before.get((one.deployment, one.service)), one, over_s) for one in now.held),
    )


def _with_held_rates(before: HeldTraffic | None, now: HeldTraffic, over_s: float) -> HeldTraffic:
    if before is None or now.held < before.held:
        before = HeldTraffic(now.deployment, now.service)
    held, refused = now.held - before.held, max(0, now.refused - before.refused)
    released = max(0, held + before.open - now.open)
    rps, released_rps = (held + refused) / over_s, released / over_s
    return msgspec.structs.replace(now, rps=round(rps, 1), released_rps=round(released_rps, 1))


def _with_rates(total: AllocationTraffic, fresh: AllocationTraffic, over_s: float) -> AllocationTraffic:
    rps, refused_rps = (fresh.requests + fresh.refused) / over_s, fresh.refused / over_s
    return msgspec.structs.replace(total, rps=round(rps, 1), refused_rps=round(refused_rps, 1))


def _since(before: AllocationTraffic | None, now: AllocationTraffic) -> AllocationTraffic:
    # the allocation was removed from the routing and added again: its counters restarted at 0
    if before is None or now.requests < before.requests:
        return now
    return AllocationTraffic(
        now.id,
        now.requests - before.requests,
        max(0, now.errors - before.errors),
        max(0, now.ejections - before.ejections),
        now.open,
        unanswered=max(0, now.unanswered - before.unanswered),
        monitored=max(0, now.monitored - before.monitored),
        timeouts=max(0, now.timeouts - before.timeouts),
        refused=max(0, now.refused - before.refused),
    )
