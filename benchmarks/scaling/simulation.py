"""A service in virtual time: replicas with a few threads, proxies, and clients that leave. A scaler sets the number of
replicas. Pure.

A request goes to the serving replica with the fewest open requests. The app works on a request even if its client has
left. While no replica serves, requests are held, and then released a few at a time.
"""

import heapq
import itertools
from collections import deque
from collections.abc import Sequence
from typing import Protocol

from benchmarks.scaling.loads import PATIENCE_S, THREADS, Load, Request
from benchmarks.scaling.outcome import Count, Outcome, judge

TICK_S = 0.1
RELEASE_LIMIT = 10


class Replica:
    """One replica, with what each node's proxy has counted for it."""

    def __init__(self, number: int, ready_at: float, nodes: int) -> None:
        self.number = number
        self.ready_at = ready_at
        self.sent = [0] * nodes
        self.open: list[tuple[float, int]] = []  # a heap of the end and the node of each open request
        self._free_at = [0.0] * THREADS  # a heap

    def take(self, request: Request, node: int, now: float) -> bool:
        """Queue the request for the next free thread; return whether its client gets the answer."""
        done_at, leaves_at = max(now, self._free_at[0]) + request.work_s, request.at + PATIENCE_S
        heapq.heapreplace(self._free_at, done_at)
        heapq.heappush(self.open, (min(done_at, leaves_at), node))
        self.sent[node] += 1
        return done_at <= leaves_at


class Service:
    """The state that scalers may measure."""

    def __init__(self, load: Load, start_s: float, nodes: int) -> None:
        self.load = load
        self.nodes = nodes
        self.now = 0.0
        self._start_s = start_s
        self._numbers = itertools.count(1)
        self.replicas = [Replica(next(self._numbers), -1000.0, nodes) for _ in range(load.replicas)]
        self.arrived = [0] * nodes
        self.ever_held = [0] * nodes
        self.held: deque[tuple[int, Request]] = deque()  # with its index, from which its node follows

    @property
    def serving(self) -> list[Replica]:
        """The replicas that have started."""
        return [replica for replica in self.replicas if replica.ready_at <= self.now]

    @property
    def open_requests(self) -> int:
        """The requests at replicas, and the held ones."""
        return sum(len(replica.open) for replica in self.replicas) + len(self.held)

    def scale_to(self, wanted: int) -> None:
        """Start or remove replicas. A removed replica finishes its requests."""
        del self.replicas[wanted:]
        while len(self.replicas) < wanted:
            self.replicas.append(Replica(next(self._numbers), self.now + self._start_s, self.nodes))

    def advance(self, now: float, arriving: Sequence[tuple[int, Request]], answered: list[bool]) -> None:
        """End the requests that are over by `now`, and send or hold the arriving ones."""
        self.now = now
        serving = self.serving
        for replica in serving:
            while replica.open and replica.open[0][0] <= now:
                heapq.heappop(replica.open)
        while self.held and self.held[0][1].at + PATIENCE_S <= now:
            self.held.popleft()
        while self.held and serving and len((idle := _least_busy(serving)).open) < RELEASE_LIMIT:
            index, request = self.held.popleft()
            answered[index] = idle.take(request, index % self.nodes, now)
        for index, request in arriving:
            node = index % self.nodes
            self.arrived[node] += 1
            if serving and not self.held:
                answered[index] = _least_busy(serving).take(request, node, request.at)
            else:
                self.ever_held[node] += 1
                self.held.append((index, request))


class Scaler(Protocol):
    """Decides the number of replicas."""

    def decide(self, service: Service) -> int:
        """Return the desired number of replicas; called at every tick."""


def simulate(load: Load, scaler: Scaler, *, seed: int, start_s: float, nodes: int = 1) -> Outcome:
    """Run the load. `start_s`: from the scaler's decision until a replica serves."""
    requests = load.draw_requests(seed)
    service, answered, counts = Service(load, start_s, nodes), [False] * len(requests), []
    coming = deque(enumerate(requests))
    for tick in range(round(load.length_s / TICK_S) + 1):
        now, arriving = tick * TICK_S, []
        while coming and coming[0][1].at <= now:
            arriving.append(coming.popleft())
        service.advance(now, arriving, answered)
        counts.append(Count(now, len(service.replicas), len(service.serving)))
        service.scale_to(scaler.decide(service))
    while service.held:
        service.advance(service.now + TICK_S, (), answered)
    return judge(load, counts, requests, answered)


def _least_busy(replicas: Sequence[Replica]) -> Replica:
    return min(replicas, key=lambda replica: len(replica.open))
