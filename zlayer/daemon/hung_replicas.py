"""Watches for single replicas that no longer answer this node's requests; `hung_core` decides."""

import asyncio
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import msgspec

from zlayer.base.clock import Clock, round_to_second
from zlayer.config import NoticeLimits
from zlayer.daemon.request_results import ANSWER_S
from zlayer.model.allocation import Assignment
from zlayer.model.edge.results import HungReplica
from zlayer.model.edge.routing import Backend, Listener, Route
from zlayer.model.ids import AllocationId
from zlayer.node.agent.health.first_request import request_once
from zlayer.node.agent.health.first_request_core import is_unintended_error, request_for_route
from zlayer.node.dataplane import DataPlane
from zlayer.node.dataplane.hung_core import (
    LEAST_OWN_FAILURES,
    Reading,
    ReplicaResults,
    add_own_results,
    add_samples,
    find_witness,
    is_hung,
    must_ask,
)


class _GroupKey(NamedTuple):
    deployment: str
    service: str
    port: int
    workload: str  # a rollout judges the differences between two versions


class _Group(msgspec.Struct):
    """The backends that get the same kind of requests."""

    route: Route  # of those that lead to the backends, the one with the shortest path
    backends: dict[AllocationId, Backend] = {}
    has_affinity: bool = False


class HungReplicas:
    """Samples the proxy's counters of each backend, and remembers the replicas that hang."""

    def __init__(self, dataplane: DataPlane, clock: Clock, limits: NoticeLimits) -> None:
        self._dataplane = dataplane
        self._clock = clock
        self._limits = limits
        self._readings: Mapping[tuple[AllocationId, int], Reading] = {}  # by allocation and port
        self._results: dict[_GroupKey, dict[AllocationId, ReplicaResults]] = {}
        self.assignments: Sequence[Assignment] = ()  # of this node
        self.found: tuple[HungReplica, ...] = ()

    async def turn(self) -> None:
        """Wait, take a sample, and send the own requests that are due."""
        await self._clock.sleep(round_to_second(self._limits.check_s))
        groups, now = _group_backends(self._dataplane.listeners), self._clock.now()
        after_s = self._limits.requests_after_s
        before, self._readings = self._readings, self._read_counters(groups)
        samples = {key: reading.since(before.get(key, reading)) for key, reading in self._readings.items()}
        results = {}
        for key, group in groups.items():
            own = {one: samples[one, key.port] for one in group.backends if (one, key.port) in samples}
            results[key] = add_samples(self._results.get(key, {}), own, now, after_s)
        self._results = results
        await asyncio.gather(
            *(
                self._compare(groups[key], replicas, allocation, now)
                for key, replicas in results.items()
                for allocation, replica in replicas.items()
                if replica.silence is not None and must_ask(replica.silence, now, after_s)
            )
        )
        self.found = tuple(
            HungReplica(
                allocation=allocation,
                port=key.port,
                since=silence.since,
                errors=silence.total.errors,
                unanswered=silence.total.unanswered,
                failed_path=(
                    request_for_route(groups[key].route, groups[key].backends[allocation]).target
                    if silence.own_failures >= LEAST_OWN_FAILURES
                    else ""
                ),
            )
            for key, replicas in results.items()
            for allocation, replica in replicas.items()
            if (silence := replica.silence) is not None
            and is_hung(silence, after_s, has_affinity=groups[key].has_affinity)
        )

    def _read_counters(self, groups: Mapping[_GroupKey, _Group]) -> dict[tuple[AllocationId, int], Reading]:
        if (counters := self._dataplane.counters) is None:
            return {}
        watched = {(allocation, key.port) for key, group in groups.items() for allocation in group.backends}
        return {
            (backend.allocation, backend.port): Reading(*counters.backend_results(slot, key))
            for key, (backend, slot) in self._dataplane.backend_slots.items()
            if (backend.allocation, backend.port) in watched
        }

    async def _compare(
        self, group: _Group, replicas: dict[AllocationId, ReplicaResults], suspect: AllocationId, now: float
    ) -> None:
        """Request the route's path from a silent replica and from one that works, and note the results."""
        witness, silence = find_witness(replicas, suspect), replicas[suspect].silence
        declined = {one.allocation.id for one in self.assignments if one.service.health.first_request is False}
        can_ask = group.route.upstream != "h2c" and declined.isdisjoint(group.backends)
        if witness is None or silence is None or not can_ask:
            return
        has_answered, has_witness_answered = await asyncio.gather(
            _is_answering(group.route, group.backends[suspect]), _is_answering(group.route, group.backends[witness])
        )
        silence = add_own_results(silence, now, has_answered=has_answered, has_witness_answered=has_witness_answered)
        replicas[suspect] = msgspec.structs.replace(replicas[suspect], silence=silence)


def _group_backends(listeners: Sequence[Listener]) -> dict[_GroupKey, _Group]:
    """Return the healthy HTTP backends that have others to be compared with."""
    groups: dict[_GroupKey, _Group] = {}
    routes = (route for listener in listeners if listener.kind == "http" for route in listener.routes)
    for route in sorted((route for route in routes if not route.passthrough), key=lambda route: len(route.path)):
        for backend in route.backends:
            if backend.draining or backend.asleep or backend.is_failing:
                continue
            key = _GroupKey(route.deployment, route.service, backend.port, backend.workload)
            group = groups.setdefault(key, _Group(route))
            group.backends[backend.allocation] = backend
            group.has_affinity |= route.sticky or route.lb == "hash"
    return {key: group for key, group in groups.items() if len(group.backends) > 1}


async def _is_answering(route: Route, backend: Backend) -> bool:
    response = await request_once(request_for_route(route, backend), ANSWER_S)
    return response is not None and not is_unintended_error(response.status, response.headers)
