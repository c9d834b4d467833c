"""From one container to another: CPU time by a service's address, and over a bridge of Docker."""

import contextlib
from collections.abc import Iterator, Sequence

from benchmarks.connections.loads import Bulk, Load, Pgbench, RedisGet
from benchmarks.connections.pairs import Pair, running_pairs
from benchmarks.plan import Case, Contestant, Notes, Plan, Sample


class Measured:
    """One load on one pair of containers."""

    def __init__(self, pair: Pair, load: Load, operations: int) -> None:
        self.name = pair.name
        self._pair, self._load, self._operations = pair, load, operations

    def measure(self) -> Sample:
        """Return the CPU time of client, servers and proxy for one operation."""
        before_s = self._pair.cpu_s()
        wall_s = self._load.run(self._pair, self._operations)
        per_operation = 1e6 / self._operations
        return Sample((self._pair.cpu_s() - before_s) * per_operation, {"wall µs": wall_s * per_operation})


class ConnectionCase:
    """One load, with zlayer and with Docker."""

    unit = "cpu_us"
    limit_s = 120.0

    def __init__(self, name: str, load: Load, operations: int, pairs: Sequence[Pair]) -> None:
        """`pairs` is filled when the benchmark is opened."""
        self.name = name
        self._load, self._operations, self._pairs = load, operations, pairs

    @contextlib.contextmanager
    def contestants(self, plan: Plan) -> Iterator[Sequence[Contestant]]:
        """Yield both pairs, after a short run that warms their caches."""
        for pair in self._pairs:
            self._load.run(pair, self._operations // 10)
        yield [Measured(pair, self._load, self._operations // (5 if plan.is_quick else 1)) for pair in self._pairs]


class ConnectionsBench:
    """A complete node and a Docker Engine, each in its own namespaces."""

    def __init__(self) -> None:
        self._pairs: list[Pair] = []
        loads: dict[str, tuple[Load, int]] = {
            "pgbench-1": (Pgbench(clients=1), 24_000),
            "pgbench-16": (Pgbench(clients=16), 24_000),
            "redis-1": (RedisGet(clients=1), 50_000),
            "redis-16": (RedisGet(clients=16), 100_000),
            "new-connection": (RedisGet(clients=1, keeps_connection=False), 5_000),
            "bulk-1m": (Bulk(), 3_000),
        }
        self.cases: tuple[Case, ...] = tuple(ConnectionCase(name, *load, self._pairs) for name, load in loads.items())

    @contextlib.contextmanager
    def opened(self, plan: Plan, notes: Notes) -> Iterator[None]:
        """Start the containers and their servers."""
        with running_pairs(plan.folder, notes.versions) as pairs:
            self._pairs[:] = pairs
            yield


BENCH = ConnectionsBench()
