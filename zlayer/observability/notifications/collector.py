"""Prometheus metrics of problems, and of messages to operators."""

from collections.abc import Iterable

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from zlayer.control.problems.problems import Problems
from zlayer.errors import StoreError
from zlayer.observability.notifications.targets import NoticeTargets


class ProblemsCollector(Collector):
    """Finds the problems at each scrape."""

    def __init__(self, problems: Problems) -> None:
        self._problems = problems

    def collect(self) -> Iterable[Metric]:
        """Yield nothing while the state is unknown. Notices, and problems that cause no message, are left out."""
        try:
            problems = self._problems.observe().problems.values()
        except StoreError:
            return
        family = GaugeMetricFamily(
            "zlayer_problem", "1 for each problem that `zlayer status` lists", labels=["kind", "subject", "severity"]
        )
        for problem in problems:
            if problem.severity != "notice" and not problem.is_silent:
                family.add_metric([problem.kind, problem.subject, problem.severity], 1)
        yield family


class NoticesCollector(Collector):
    """Reads the state of the targets at each scrape."""

    def __init__(self, targets: NoticeTargets) -> None:
        self._targets = targets

    def collect(self) -> Iterable[Metric]:
        """Yield nothing while the state is unknown."""
        try:
            targets = self._targets.list()
        except StoreError:
            return
        failures = GaugeMetricFamily(
            "zlayer_notify_failures", "Consecutive failed attempts to send a message to the target", labels=["target"]
        )
        for target in targets:
            failures.add_metric([target.name], target.failures)
        yield failures
        yield GaugeMetricFamily(
            "zlayer_notify_problems", "Problems that are open or not reported yet", value=self._targets.problem_count()
        )
