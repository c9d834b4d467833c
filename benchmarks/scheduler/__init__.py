"""The scheduler on a simulated cluster that uses all placement rules, many deploys, and the store of three servers."""

import contextlib
from collections.abc import Iterator

from benchmarks.plan import Case, Notes, Plan
from benchmarks.scheduler.placing import Placing
from benchmarks.scheduler.services import ManyServices
from benchmarks.scheduler.writes import StoreWrites


class SchedulerBench:
    """Needs no root."""

    cases: tuple[Case, ...] = (
        Placing("place-5000-nodes", nodes=5000, replicas=4000),
        Placing("turn-5000-nodes", nodes=5000, replicas=4000, is_whole=True),
        StoreWrites("write-3-servers"),
        ManyServices("deploy-100-services", services=100, nodes=500),
        ManyServices("deploy-1000-services", services=1000, nodes=500),
    )

    @contextlib.contextmanager
    def opened(self, plan: Plan, notes: Notes) -> Iterator[None]:
        """Each case creates its own cluster."""
        yield


BENCH = SchedulerBench()
