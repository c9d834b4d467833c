"""start-to-200 and start-50: start one container, or many."""

import contextlib
from collections.abc import Callable, Iterator, Sequence

from benchmarks.plan import Contestant, Plan, Sample
from benchmarks.runtime.floor import start_crun
from benchmarks.runtime.peers import start_ctr, start_podman
from benchmarks.runtime.stage import Stage
from benchmarks.runtime.zlayer import start_zlayer

Start_ = Callable[[Stage, int], tuple[float, dict[str, float]]]
QUICK_COUNT = 10  # containers of start-50 with --quick


class Start:
    """Wall seconds from the call until every container has answered."""

    unit = "wall_s"

    def __init__(self, name: str, stage: Stage, *, count: int, limit_s: float) -> None:
        self.name = name
        self.limit_s = limit_s
        self._stage = stage
        self._count = count

    @contextlib.contextmanager
    def contestants(self, plan: Plan) -> Iterator[Sequence[Contestant]]:
        """Yield all contestants after one unmeasured start each, which loads their programs into the page cache."""
        count = min(self._count, QUICK_COUNT) if plan.is_quick else self._count
        starts: tuple[tuple[str, Start_], ...] = (
            ("zlayer", start_zlayer),
            ("podman", start_podman),
            ("ctr", start_ctr),
            ("floor", start_crun),
        )
        for _, start in starts:
            start(self._stage, 1)
        self._stage.phases.clear()
        yield [Measured(name, start, self._stage, count) for name, start in starts]
        if self._stage.phases:
            self._stage.keep_phases(self.name)


class Measured:
    """One way to start containers."""

    def __init__(self, name: str, start: Start_, stage: Stage, count: int) -> None:
        self.name = name
        self._start = start
        self._stage = stage
        self._count = count

    def measure(self) -> Sample:
        """Start the containers and wait for their answers; removing them is not measured."""
        took_s, beside = self._start(self._stage, self._count)
        return Sample(took_s, beside)
