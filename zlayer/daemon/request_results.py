"""Watches what visitors get at this node's HTTP endpoints, for the list of problems; `results_core` decides."""

import asyncio
from collections.abc import Mapping, Sequence
from typing import TypeAlias

from zlayer.base.clock import Clock, round_to_second
from zlayer.config import NoticeLimits
from zlayer.model.allocation import Assignment
from zlayer.model.edge.results import FailingEndpoint
from zlayer.model.edge.routing import Route
from zlayer.node.agent.health.first_request import request_once
from zlayer.node.agent.health.first_request_core import is_unintended_error, request_for_route
from zlayer.node.dataplane import DataPlane
from zlayer.node.dataplane.results_core import (
    Counts,
    OwnResult,
    Streak,
    add_own_result,
    add_sample,
    is_failing_now,
    is_outage,
    must_ask,
)

_Endpoint: TypeAlias = tuple[str, str, str]  # deployment, service, endpoint
ANSWER_S = 5.0
ASKED_REPLICAS = 3


class RequestResults:
    """Samples the proxy's counters, and remembers the endpoints whose requests fail."""

    def __init__(self, dataplane: DataPlane, clock: Clock, limits: NoticeLimits) -> None:
        self._dataplane = dataplane
        self._clock = clock
        self._limits = limits
        self._started_at = self._read_at = clock.now()
        self._counts: Mapping[_Endpoint, Counts] = {}
        self._streaks: Mapping[_Endpoint, Streak] = {}
        self._served_by: Mapping[_Endpoint, frozenset[str]] = {}  # the replicas of the endpoints with a streak
        self.assignments: Sequence[Assignment] = ()  # of this node

    def failing(self) -> tuple[FailingEndpoint, ...] | None:
        """Return the endpoints with an outage; None: there is none, but this process is too young to know."""
        after_s = self._limits.requests_after_s
        failing = tuple(
            FailingEndpoint(
                deployment=key[0], service=key[1], endpoint=key[2], since=streak.since, **streak.total._asdict()
            )
            for key, streak in sorted(self._streaks.items())
            if is_outage(streak, after_s)
        )
        return failing if failing or self._clock.now() > self._started_at + 2 * after_s else None

    def list_failing_now(self) -> set[tuple[str, str]]:
        """Return the deployment's key and the service of each outage whose latest requests have failed."""
        return {
            (deployment.lower(), service)
            for (deployment, service, _), streak in self._streaks.items()
            if is_outage(streak, self._limits.requests_after_s) and is_failing_now(streak)
        }

    async def turn(self) -> None:
        """Wait, and take a sample."""
        await self._clock.sleep(round_to_second(self._limits.check_s))
        counters, slots = self._dataplane.counters, self._dataplane.endpoint_slots
        if counters is None:
            return
        routes, now, after_s = self._judged_routes(), self._clock.now(), self._limits.requests_after_s
        before, self._counts = (
            self._counts,
            {key: Counts(*counters.results(slots[key])) for key in routes if key in slots},
        )
        streaks, served_by = {}, {}
        for key, counts in self._counts.items():
            if key not in self._streaks and counts == before.get(key, counts):
                continue
            replicas = frozenset(backend.allocation for backend in routes[key].backends)
            # The failures of replicas that were all replaced, by a deploy or a restart, say nothing about the new ones
            is_replaced = bool(replicas) and key in self._served_by and not replicas & self._served_by[key]
            streak = None if is_replaced else self._streaks.get(key)
            streak = add_sample(streak, counts.since(before.get(key, counts)), self._read_at, now, after_s)
            if streak is not None:
                streaks[key], served_by[key] = streak, replicas or self._served_by.get(key, replicas)
        self._read_at = now
        due = [key for key, streak in streaks.items() if must_ask(streak, now, after_s)]
        for key, result in zip(due, await asyncio.gather(*(self._ask(routes[key]) for key in due)), strict=True):
            if (streak := add_own_result(streaks.pop(key), result, now, after_s)) is not None:
                streaks[key] = streak
        self._streaks, self._served_by = streaks, served_by

    def _judged_routes(self) -> Mapping[_Endpoint, Route]:
        """Return the routes of HTTP endpoints, except those whose requests wait or fail on purpose."""
        return {
            _key_of(route): route
            for listener in self._dataplane.listeners
            for route in (listener.routes if listener.kind == "http" else ())
            if not (route.passthrough or route.paused or route.awaits_successor or route.maintenance is not None)
        }

    async def _ask(self, route: Route) -> OwnResult:
        """Request the endpoint's path from some replicas, and return the worst result."""
        backends = [backend for backend in route.backends if not (backend.draining or backend.asleep)]
        declined = {one.allocation.id for one in self.assignments if one.service.health.first_request is False}
        if not backends or route.upstream == "h2c" or any(backend.allocation in declined for backend in backends):
            return "unknown"
        requests = (request_for_route(route, backend) for backend in backends[:ASKED_REPLICAS])
        responses = await asyncio.gather(*(request_once(request, ANSWER_S) for request in requests))
        if None in responses:
            return "unanswered"
        if any(
            response is not None and is_unintended_error(response.status, response.headers) for response in responses
        ):
            # The path of a private endpoint may never have worked
            listeners = (listener for listener in self._dataplane.listeners if not listener.internal)
            is_public = any(_key_of(other) == _key_of(route) for listener in listeners for other in listener.routes)
            return "error" if is_public else "unknown"
        return "answered" if route.rules.auth is None else "unknown"  # visitors also depend on the sign-in


def _key_of(route: Route) -> _Endpoint:
    return route.deployment, route.service, route.endpoint
