"""A rush: more visitors come than the app can serve. One run gives the figures of three cases."""

import contextlib
import json
import statistics
import sys
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import msgspec

from benchmarks.children import output_of, raise_descriptors
from benchmarks.plan import Case, Contestant, Notes, Plan, Sample
from benchmarks.proxy.peers import version_of, versions
from benchmarks.visitors.app import WORK_S
from benchmarks.visitors.link_case import Measured
from benchmarks.visitors.sites import HOST, PLAIN_PORT, App, Site, running_sites

APP = App("--workers=2", replicas=2, has_tls=False)
CAPACITY = 4 / WORK_S  # requests per second
PATIENCE_S = 5.0
BEFORE_S = 12.0  # at a quarter of the capacity
WINDOW_S = 15.0  # the last part of the rush, which is judged
RECOVERY_S = 5.0
AFTER_S = 5.0  # the judged part after the recovery, at a quarter of the capacity
UNITS = {"": "capacity/served", "-wait": "median_ms", "-after": "visitors/served"}  # by the end of the case's name
_CROWD = Path(__file__).with_name("crowd.py")

Visits = Sequence[tuple[float, float | None]]  # see crowd.py


def judge_rush(visits: Visits, end_s: float) -> dict[str, Sample]:
    """Return the figures of a rush that ended at `end_s`, by the keys of UNITS.

    Costs must be finite: if nobody was served, the figures are those of one visitor who was served at the last moment.
    """
    waits = [wait_s for at_s, wait_s in visits if wait_s is not None and end_s - WINDOW_S <= at_s + wait_s < end_s]
    arrived = sum(end_s - WINDOW_S <= at_s < end_s for at_s, _ in visits)
    later = [wait_s is not None for at_s, wait_s in visits if at_s >= end_s + RECOVERY_S]
    return {
        "": Sample(CAPACITY * WINDOW_S / max(len(waits), 1), {"served": len(waits), "arrived": arrived}),
        "-wait": Sample(1000 * statistics.median(waits or [PATIENCE_S])),
        "-after": Sample(len(later) / max(sum(later), 1), {"served": sum(later)}),
    }


class Rush:
    """`times` as many visitors as the app can serve. The judged window starts at second `from_s`."""

    def __init__(self, times: int, from_s: float, *, is_cold: bool = False) -> None:
        """`is_cold`: the rush starts directly after the deploy."""
        self._before_s = 0.0 if is_cold else BEFORE_S
        name = f"rush-{times}x{'-cold' if is_cold else ''}"
        self._times, self._rush_s = times, from_s + WINDOW_S
        self._figures: dict[str, dict[str, Sample]] = {}
        self.cases = tuple(_RushCase(name + part, unit, self, part) for part, unit in UNITS.items())

    def run_once(self, plan: Plan) -> dict[str, dict[str, Sample]]:
        """Return the figures by contestant. The apps sleep, so all contestants can run at the same time."""
        if not self._figures:
            with running_sites(plan, APP, ("haproxy-maxconn",)) as sites, ThreadPoolExecutor(len(sites)) as threads:
                self._figures = dict(zip((site.name for site in sites), threads.map(self._run, sites), strict=True))
        return self._figures

    def _run(self, site: Site) -> dict[str, Sample]:
        calm, end_s = CAPACITY / 4, self._before_s + self._rush_s
        phases = (
            f"{calm}:{self._before_s}",
            f"{self._times * CAPACITY}:{self._rush_s}",
            f"{calm}:{RECOVERY_S + AFTER_S}",
        )
        argv = [sys.executable, "-P", str(_CROWD), HOST, str(PLAIN_PORT), str(PATIENCE_S), *phases]
        return judge_rush(json.loads(output_of(site.space.enter(argv), timeout_s=end_s + 60)), end_s)


class _RushCase(msgspec.Struct, frozen=True):
    name: str
    unit: str
    rush: Rush
    part: str
    most_rounds: int = 1
    is_together: bool = False
    limit_s: float = 300.0

    @contextlib.contextmanager
    def contestants(self, plan: Plan) -> Iterator[Sequence[Contestant]]:
        runs = self.rush.run_once(plan)
        yield [Measured(name, partial(figures.__getitem__, self.part)) for name, figures in runs.items()]


class RushBench:
    """Each rush starts its own node and peer."""

    cases: tuple[Case, ...] = (
        *Rush(2, from_s=30).cases,
        *Rush(10, from_s=60).cases,
        Rush(10, from_s=60, is_cold=True).cases[0],
    )

    @contextlib.contextmanager
    def opened(self, plan: Plan, notes: Notes) -> Iterator[None]:
        """Find the programs. Raises MeasureError."""
        raise_descriptors(2000)  # visitors who wait in the larger rush
        for name in ("gunicorn", *(() if plan.is_alone else ("haproxy",))):
            notes.versions[name] = version_of(name, name, "-v")
        notes.versions |= versions(())
        yield


BENCH = RushBench()
