"""Finds visitors who are turned away without a server error, in the sample of a service's requests. Pure.

Three causes have no status 5xx: a rate limit, a host that is no longer routed, and a path for which nobody waits. Each
has a healthy twin: an abusive client, a scanner, and long polling. All counts are bounded, and stay in memory.
"""

import math
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from http import HTTPStatus
from typing import Literal, NamedTuple, TypeAlias

import msgspec

from zlayer.model.edge.results import TurnedAway
from zlayer.model.edge.routing import Listener
from zlayer.model.security.certificates import ANY_HOST

LEAST_REQUESTS = 10
MAX_CLIENTS = 200  # of a service, as the next two
MAX_HOSTS = 20
MAX_SLOW_PATHS = 20

LEAST_CLIENTS = 3
LIMITED_SHARE = 0.1  # of a client's requests: a page that lacks so many of its files is broken
CLIENT_MEMORY_S = 60.0  # a request counts 1/e after this time
CLIENT_STAYS_S = 300.0
FLOOD_REQUESTS = 1000  # refused in about a minute: no browser sends so many
FLOOD_SHARE = 0.9

HOST_MEMORY_S = 300.0
HOST_SHOWN_S = 86400.0  # after that, the removal counts as intended
TLS_HOST_SHOWN_S = 3600.0

LEAST_WAIT_S = 1.0  # browsers cancel requests sooner for other reasons, such as the next key in a search field
RECENT_REQUESTS = 40  # of a slow path: earlier ones count less
HEALING_ANSWERS = 5
SLOW_SHOWN_S = 120.0
SLOW_STAYS_S = 600.0

# Matches a host name with an optional port, but no IP address: mostly scanners request those
_match_host = re.compile(rb"((?:[a-z0-9_-]+\.)*[a-z][a-z0-9-]*)\.?(?::\d+)?").fullmatch

Refusal: TypeAlias = Literal["", "limited", "abandoned"]  # by the proxy's rate limit; by the client, before any answer


class Visit(NamedTuple):
    """One request of the sample."""

    series: str  # empty: no endpoint serves its host and path
    path: str
    status: int
    took_us: int | None
    weight: int  # the number of requests that it stands for
    revision: int  # of the replica that answered; 0: no replica did, or its revision is unknown
    is_evidence: bool
    is_maintenance: bool = False
    client: bytes = b""  # what a rate limit counts as one client
    host: bytes = b""  # as the client wrote it; empty: too long for the record
    is_tls: bool = False
    refusal: Refusal = ""

    @property
    def is_error(self) -> bool:
        """Whether the request failed."""
        return self.status >= HTTPStatus.INTERNAL_SERVER_ERROR and not self.is_maintenance

    @property
    def is_served(self) -> bool:
        """Whether the client got what it asked for."""
        return 0 < self.status < HTTPStatus.BAD_REQUEST

    @property
    def host_name(self) -> str:
        """The host in lower case and without a port; empty: an IP address, or not valid."""
        match = _match_host(self.host.lower())
        return match[1].decode() if match else ""


class Audience:
    """The visitors of all services at one node. Times are Unix seconds."""

    def __init__(self, has_worked: Callable[[str, str], bool]) -> None:
        """`has_worked`: whether a series has ever answered a path well."""
        self._has_worked = has_worked
        self._revisions: Mapping[str, int] = {}
        self._deployed: set[str] = set()  # the series whose revision has changed since the last sample
        self._listeners: Sequence[Listener] = ()
        self._public = _PublicHosts(())
        self._services: dict[str, _Visitors] = {}

    def set_revisions(self, revisions: Mapping[str, int], gone: Iterable[str]) -> None:
        """Set the revision of each series. `gone`: those that were removed, or now belong to a namesake."""
        for series in gone:
            self._services.pop(series, None)
        self._deployed |= {series for series in self._services if revisions.get(series) != self._revisions.get(series)}
        self._revisions = revisions

    def set_listeners(self, listeners: Sequence[Listener], now: float) -> None:
        """Set what the proxy serves."""
        if listeners is not self._listeners:
            self._listeners, self._public = listeners, _PublicHosts(listeners)
            for visitors in self._services.values():
                visitors.check_hosts(self._public, now)

    def add(self, visits: Iterable[Visit], unrouted: Sequence[Visit], now: float) -> None:
        """Count one sample. `unrouted`: its requests that no endpoint serves."""
        for visit in (visit for visit in visits if visit.series in self._revisions):
            if visit.series not in self._services:
                self._services[visit.series] = _Visitors(visit.series, partial(self._has_worked, visit.series))
            self._services[visit.series].add(visit, self._public, now)
        for series in self._deployed & self._services.keys():  # this sample began with the former rate limit
            self._services[series].forget_clients()
        self._deployed.clear()
        for visitors in self._services.values() if unrouted else ():
            visitors.add_unrouted(unrouted, now)

    def report(self, now: float) -> Iterator[TurnedAway]:
        """Yield at most one finding for each service and cause."""
        for visitors in self._services.values():
            yield from visitors.report(now)


class _PublicHosts:
    """The hosts that a node's public HTTP listeners serve."""

    def __init__(self, listeners: Iterable[Listener]) -> None:
        self._paths: dict[str, dict[str, str]] = defaultdict(dict)  # by host and series
        for listener in listeners:
            for route in listener.routes if listener.kind == "http" and not listener.internal else ():
                for host in route.hosts or (ANY_HOST,):
                    self._paths[host][f"{route.deployment.lower()}/{route.service}"] = route.path

    def find(self, host: str) -> dict[str, str]:
        """Return the services that get requests for a host, by series, each with the path of its endpoint."""
        labels = host.split(".")
        wildcards = (".".join(("*", *labels[start:])) for start in range(1, len(labels)))
        return {
            series: path for name in (ANY_HOST, *wildcards, host) for series, path in self._paths.get(name, {}).items()
        }


class _Fading(msgspec.Struct):
    """A number of requests, in which each counts less as it gets older."""

    memory_s: float
    count: float = 0.0
    at: float = 0.0

    def read(self, now: float) -> float:
        return self.count * math.exp(-max(0.0, now - self.at) / self.memory_s)

    def add(self, weight: int, now: float) -> None:
        self.count, self.at = self.read(now) + weight, now


class _Client:
    def __init__(self) -> None:
        self.served, self.limited, self.denied = (_Fading(CLIENT_MEMORY_S) for _ in range(3))
        self.seen_at = 0.0

    def is_visitor(self, now: float) -> bool:
        """Return whether it is neither a scanner nor a flood. Password guessers count as scanners."""
        is_flood = self.limited.read(now) > FLOOD_REQUESTS and self.limited_share(now) > FLOOD_SHARE
        return now < self.seen_at + CLIENT_STAYS_S and self.denied.read(now) <= self.served.read(now) and not is_flood

    def limited_share(self, now: float) -> float:
        limited = self.limited.read(now)
        return limited and limited / (limited + self.served.read(now))


class _Host:
    def __init__(self, path: str) -> None:
        self.path = path  # of the endpoint that served it
        self.served, self.unrouted = _Fading(HOST_MEMORY_S), _Fading(HOST_MEMORY_S)
        self.is_tls = False
        self.removed_at: float | None = None


class _SlowPath(msgspec.Struct):
    abandoned: float = 0.0
    answered: float = 0.0
    answered_in_row: int = 0
    abandoned_at: float = 0.0
    wait_s: float = 0.0  # of the last visitor who gave up


class _Visitors:
    """What the visitors of one service get at one node."""

    def __init__(self, series: str, has_worked: Callable[[str], bool]) -> None:
        """`has_worked`: whether the service has ever answered a path well."""
        self._series = series
        self._has_worked = has_worked
        self._clients: dict[bytes, _Client] = {}  # the most recent last
        self._limited_at = -math.inf
        self._hosts: dict[str, _Host] = {}
        self._slow: dict[str, _SlowPath] = {}

    def add(self, visit: Visit, public: _PublicHosts, now: float) -> None:
        """Count a request that the proxy has routed to the service."""
        self._count_client(visit, now)
        self._count_wait(visit, now)
        if visit.is_served and (name := visit.host_name):
            self._count_host(name, visit, public, now)

    def add_unrouted(self, visits: Iterable[Visit], now: float) -> None:
        """Count the requests that were meant for the service, but have no route. Scanners ask for other paths."""
        removed = {name: host for name, host in self._hosts.items() if host.removed_at is not None}
        for visit in visits if removed else ():
            if visit.host_name in removed and self._has_worked(visit.path):
                removed[visit.host_name].unrouted.add(visit.weight, now)

    def forget_clients(self) -> None:
        """Start to judge the rate limit again, since a deploy may have changed it."""
        self._clients.clear()

    def check_hosts(self, public: _PublicHosts, now: float) -> None:
        """Note which hosts a new routing has removed or brought back. Another service may take a host over."""
        for name, host in self._hosts.items():
            paths = public.find(name)
            if self._series in paths or any(host.path.startswith(path) for path in paths.values()):
                host.removed_at, host.unrouted = None, _Fading(HOST_MEMORY_S)
            elif host.removed_at is None:
                host.removed_at = now

    def report(self, now: float) -> Iterator[TurnedAway]:
        """Yield at most one finding for each cause."""
        yield from self._report_limit(now)
        for found in (self._report_hosts(now), self._report_slow_paths(now)):
            yield from sorted(found, key=lambda report: -report.count)[:1]

    def _count_client(self, visit: Visit, now: float) -> None:
        client = self._clients.pop(visit.client) if visit.client in self._clients else _Client()
        self._clients[visit.client] = client
        client.seen_at = now
        if visit.refusal == "limited":
            client.limited.add(visit.weight, now)
            self._limited_at = now
        elif visit.status:
            is_denied = HTTPStatus.BAD_REQUEST <= visit.status < HTTPStatus.INTERNAL_SERVER_ERROR
            (client.denied if is_denied else client.served).add(visit.weight, now)
        if len(self._clients) > MAX_CLIENTS:
            del self._clients[next(iter(self._clients))]

    def _report_limit(self, now: float) -> Iterator[TurnedAway]:
        if now > self._limited_at + CLIENT_STAYS_S:
            return
        visitors = [client for client in self._clients.values() if client.is_visitor(now)]
        limited = [client for client in visitors if client.limited_share(now) >= LIMITED_SHARE]
        is_most = len(limited) >= LEAST_CLIENTS and 2 * len(limited) > len(visitors)
        if is_most and sum(client.limited.read(now) for client in limited) >= LEAST_REQUESTS:
            yield TurnedAway(kind="rate-limit", service=self._series, count=len(limited), total=len(visitors))

    def _count_host(self, name: str, visit: Visit, public: _PublicHosts, now: float) -> None:
        if name not in self._hosts:
            if (path := public.find(name).get(self._series)) is None:  # a name inside the cluster
                return
            if len(self._hosts) >= MAX_HOSTS:
                del self._hosts[min(self._hosts, key=lambda other: self._rate_host(other, now))]
            self._hosts[name] = _Host(path)
        self._hosts[name].served.add(visit.weight, now)
        self._hosts[name].is_tls = visit.is_tls

    def _rate_host(self, name: str, now: float) -> float:
        return self._hosts[name].served.read(now) + self._hosts[name].unrouted.read(now)

    def _report_hosts(self, now: float) -> Iterator[TurnedAway]:
        for name, host in self._hosts.items():
            if host.removed_at is None or now > host.removed_at + HOST_SHOWN_S:
                continue
            unrouted, served = round(host.unrouted.read(now)), round(host.served.read(host.removed_at))
            # Without a certificate for the host, a browser sends no request. So only its former use shows the need
            was_in_use = host.is_tls and served >= LEAST_REQUESTS and now < host.removed_at + TLS_HOST_SHOWN_S
            if unrouted >= LEAST_REQUESTS or was_in_use:
                count = unrouted if unrouted >= LEAST_REQUESTS else 0
                yield TurnedAway(kind="removed-host", service=self._series, name=name, count=count, total=served)

    def _count_wait(self, visit: Visit, now: float) -> None:
        slow, wait_s = self._slow.get(visit.path), (visit.took_us or 0) / 1e6
        if visit.refusal == "abandoned" and wait_s >= LEAST_WAIT_S and self._has_worked(visit.path):
            if slow is None or now > slow.abandoned_at + SLOW_STAYS_S:
                slow = self._slow[visit.path] = _SlowPath()
            slow.abandoned += visit.weight
            slow.answered_in_row, slow.abandoned_at, slow.wait_s = 0, now, wait_s
            if len(self._slow) > MAX_SLOW_PATHS:
                del self._slow[min(self._slow, key=lambda path: self._slow[path].abandoned_at)]
        elif slow is not None and visit.is_served:
            slow.answered += visit.weight
            slow.answered_in_row += 1
        if slow is not None and slow.answered_in_row >= HEALING_ANSWERS:
            del self._slow[visit.path]
        elif slow is not None and (total := slow.abandoned + slow.answered) > (most := RECENT_REQUESTS * visit.weight):
            slow.abandoned, slow.answered = slow.abandoned * most / total, slow.answered * most / total

    def _report_slow_paths(self, now: float) -> Iterator[TurnedAway]:
        for path, slow in self._slow.items():
            is_most = slow.abandoned >= LEAST_REQUESTS and slow.abandoned > slow.answered
            if is_most and now < slow.abandoned_at + SLOW_SHOWN_S:
                count, total = round(slow.abandoned), round(slow.abandoned + slow.answered)
                yield TurnedAway(
                    kind="slow-path", service=self._series, name=path, count=count, total=total, wait_s=slow.wait_s
                )
