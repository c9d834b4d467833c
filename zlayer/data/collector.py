"""Prometheus metrics of backups: time of the last good one, and whether a newer one is missing."""

import time
from collections.abc import Iterable

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from zlayer.data.backups.data_schedule import DataSchedule
from zlayer.data.standby.standbys import Standbys
from zlayer.data.state.backups import Backups
from zlayer.errors import StoreError


class BackupsCollector(Collector):
    """Reads the state of the backups at each scrape."""

    def __init__(self, backups: Backups) -> None:
        self._backups = backups

    def collect(self) -> Iterable[Metric]:
        """Yield nothing while the state is unknown: a gap is correct, a zero is not."""
        try:
            last, overdue_s, problem = self._backups.last, self._backups.overdue_s(), self._backups.problem()
        except StoreError:
            return
        if last.name:
            yield GaugeMetricFamily(
                "zlayer_backup_last_success_seconds", "Unix time of the last good backup", value=last.made_at
            )
        yield GaugeMetricFamily(
            "zlayer_backup_overdue_seconds", "Seconds for which a newer backup has been missing", value=overdue_s
        )
        yield GaugeMetricFamily("zlayer_backup_problem", "1 while something is wrong with backups", value=bool(problem))


class DataBackupsCollector(Collector):
    """Reads the state of the scheduled backups of services' data at each scrape."""

    def __init__(self, schedule: DataSchedule) -> None:
        self._schedule = schedule

    def collect(self) -> Iterable[Metric]:
        """Yield nothing while the state is unknown."""
        try:
            plans, problems = self._schedule.plans(), self._schedule.summary().problems
            behind = self._schedule.find_behind()
        except StoreError:
            return
        labels = ["deployment", "service"]
        ages = GaugeMetricFamily(
            "zlayer_data_backup_age_seconds", "Age of the last good backup of a service's data", labels=labels
        )
        states = GaugeMetricFamily(
            "zlayer_data_backup_problem",
            "1 while backups of a service's data fail, are late or cannot be restored",
            labels=labels,
        )
        proofs = GaugeMetricFamily(
            "zlayer_data_backup_proof_age_seconds",
            "Time since a backup of a service's data was last restored as a test",
            labels=labels,
        )
        bad = behind | {(problem.deployment, problem.service) for problem in problems}
        for key, plan in sorted(plans.items()):
            if plan.good_at:
                ages.add_metric(key, max(0.0, time.time() - plan.good_at))
            if plan.proven_at:
                proofs.add_metric(key, max(0.0, time.time() - plan.proven_at))
        for key in sorted(plans.keys() | behind):
            states.add_metric(key, float(key in bad))
        yield from (ages, proofs, states)


class StandbysCollector(Collector):
    """Reads the state of the PostgreSQL standbys at each scrape."""

    def __init__(self, standbys: Standbys) -> None:
        self._standbys = standbys

    def collect(self) -> Iterable[Metric]:
        """Yield nothing while the state is unknown."""
        labels = ["deployment", "service"]
        streaming = GaugeMetricFamily(
            "zlayer_standby_streaming", "1 while a service's PostgreSQL standby receives all changes", labels=labels
        )
        delays = GaugeMetricFamily(
            "zlayer_standby_delay_seconds", "How far a PostgreSQL standby was behind at its last check", labels=labels
        )
        try:
            views = self._standbys.list()
        except StoreError:
            return
        for view in views:
            key = view.service.split("/")
            streaming.add_metric(key, float(view.state == "streaming"))
            if view.delay_s is not None:
                delays.add_metric(key, view.delay_s)
        yield from (streaming, delays)
