"""Counters, gauges and histograms of this process, in one registry that `/metrics` shows (Prometheus text format)."""

from collections.abc import Callable, Iterator, Sequence
from typing import TypeVar

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, disable_created_metrics
from prometheus_client.core import Metric
from prometheus_client.exposition import choose_encoder
from prometheus_client.metrics import MetricWrapperBase
from prometheus_client.registry import Collector

from zlayer.base.aio import in_thread

# They would double the series of counters, and are not needed. The library has no type for this function.
disable_created_metrics()  # type: ignore[no-untyped-call]
REGISTRY = CollectorRegistry(auto_describe=True)

__all__ = ["REGISTRY", "Counter", "Gauge", "Histogram", "counter", "encode_metrics", "gauge", "histogram"]

_Metric = TypeVar("_Metric", bound=MetricWrapperBase)
_OF_SERVICES: list[tuple[MetricWrapperBase, tuple[str, ...]]] = []  # metrics with a label `deployment`, and all labels


def counter(name: str, text: str, labels: tuple[str, ...] = ()) -> Counter:
    """Create a counter. `name` excludes the suffix `_total`, which the text format adds."""
    return _track(Counter(name, text, labels, registry=REGISTRY), labels)


def gauge(name: str, text: str, labels: tuple[str, ...] = ()) -> Gauge:
    """Create a gauge. `name` ends with its unit."""
    return _track(Gauge(name, text, labels, registry=REGISTRY), labels)


def histogram(name: str, text: str, buckets: tuple[float, ...], labels: tuple[str, ...] = ()) -> Histogram:
    """Create a histogram. `name` ends with its unit, and `buckets` are in that unit."""
    return _track(Histogram(name, text, labels, registry=REGISTRY, buckets=buckets), labels)


def remove_series_of_old_services(exists: Callable[[str, str], bool]) -> None:
    """Remove the series of deployments and services that no longer exist from all metrics. `exists` gets the labels
    `deployment` and `service`; the latter is empty if the metric has none."""
    for metric, names in _OF_SERVICES:
        samples = (sample for family in metric.collect() for sample in family.samples)
        for values in {tuple(sample.labels[name] for name in names) for sample in samples}:
            labels = dict(zip(names, values, strict=True))
            if not exists(labels["deployment"], labels.get("service", "")):
                metric.remove(*values)


def _track(metric: _Metric, labels: tuple[str, ...]) -> _Metric:
    if "deployment" in labels:
        _OF_SERVICES.append((metric, labels))
    return metric


async def encode_metrics(accept: str) -> tuple[bytes, str]:
    """Return all metrics, and their media type: the text or the OpenMetrics format, as the header Accept asks.

    The event loop reads the values; a thread writes the text, which takes ten milliseconds for each ten endpoints.
    """
    encode, media_type = choose_encoder(accept)
    return await in_thread(encode, _Collected(tuple(REGISTRY.collect()))), media_type


class _Collected(Collector):
    """Metrics that were read before."""

    def __init__(self, metrics: Sequence[Metric]) -> None:
        self._metrics = metrics

    def collect(self) -> Iterator[Metric]:
        yield from self._metrics
