"""How long operators and visitors wait: for the command line, after a failure, for a backup and a restore."""

import contextlib
from collections.abc import Callable, Iterator, Sequence
from functools import partial

from benchmarks.operations.continuous import open_reading, open_requests, open_uploads, open_week
from benchmarks.operations.data import open_backup, open_restore
from benchmarks.operations.failures import open_control, open_dns, open_leader, open_proxy
from benchmarks.operations.history import open_cpu, open_day, open_disk, open_growth, open_search
from benchmarks.operations.start import open_help
from benchmarks.plan import Case, Contestant, MeasureError, Notes, Plan, Sample, nothing_shared

Opener = Callable[[Plan], contextlib.AbstractContextManager[Callable[[], float | Sample]]]


class Operation:
    """Only zlayer, compared with a fixed limit."""

    limit_s = 300.0

    def __init__(self, name: str, unit: str, opener: Opener) -> None:
        """`opener` sets the case up, and yields a function that performs the operation and returns its figure."""
        self.name, self.unit, self._opener = name, unit, opener

    @contextlib.contextmanager
    def contestants(self, plan: Plan) -> Iterator[Sequence[Contestant]]:
        """Raises MeasureError when a command or a wait of the tests' rigs fails."""
        try:
            with self._opener(plan) as perform:
                yield [_Zlayer(perform)]
        except AssertionError as exc:
            raise MeasureError(str(exc)) from exc


class _Zlayer:
    name = "zlayer"

    def __init__(self, perform: Callable[[], float | Sample]) -> None:
        self._perform = perform

    def measure(self) -> Sample:
        result = self._perform()
        return result if isinstance(result, Sample) else Sample(result)


class OperationsBench:
    """Each case starts its own nodes."""

    cases: tuple[Case, ...] = (
        Operation("help", "cpu_ms", open_help),
        Operation("worker-killed", "wall_ms", partial(open_proxy, "worker")),
        Operation("supervisor-killed", "wall_ms", partial(open_proxy, "keeper")),
        Operation("control-killed", "wall_s", open_control),
        Operation("leader-killed", "wall_s", open_leader),
        Operation("dns-node-lost", "wall_s", open_dns),
        Operation("backup-1gb", "wall_s", open_backup),
        Operation("restore-1gb", "wall_s", open_restore),
        Operation("history-cpu", "cpu_percent", open_cpu),
        Operation("history-disk", "disk_mb", open_disk),
        Operation("history-day", "wall_ms", open_day),
        Operation("history-growth", "factor", open_growth),
        Operation("log-search", "wall_s", open_search),
        Operation("continuous-idle", "cpu_percent", partial(open_uploads, 0)),
        Operation("continuous-1tps", "cpu_percent", partial(open_uploads, 1)),
        Operation("continuous-100tps", "cpu_percent", partial(open_uploads, 100)),
        Operation("continuous-week", "cpu_ms", open_week),
        Operation("continuous-requests", "lists_per_day", open_requests),
        Operation("continuous-changes", "wall_s", partial(open_reading, ("backup", "ls", "shop/db", "--changes"))),
        Operation("continuous-restore", "wall_s", partial(open_reading, ("restore", "shop/db", "-y", "--at", "{at}"))),
    )

    def opened(self, plan: Plan, notes: Notes) -> contextlib.AbstractContextManager[None]:
        """The cases share nothing."""
        return nothing_shared()


BENCH = OperationsBench()
