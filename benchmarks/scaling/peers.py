"""Models of other autoscalers with their documented defaults, and the floor. These programs are not run. Pure.

The models get zlayer's target as their own, and measure without any delay.
"""

import math
import random
from collections import deque

from benchmarks.scaling.loads import Load
from benchmarks.scaling.simulation import TICK_S, Service


class _Meter:
    """The need for replicas at each tick of the last minute, by the load's target."""

    def __init__(self, load: Load) -> None:
        self._targets = load.scale.targets
        self._arrived = 0
        self._needs: deque[float] = deque(maxlen=round(60 / TICK_S))

    def measure(self, service: Service) -> None:
        fresh, self._arrived = sum(service.arrived) - self._arrived, sum(service.arrived)
        if self._arrived == 0:
            return  # a window starts with the first request
        if self._targets.concurrency is not None:
            self._needs.append(service.open_requests / self._targets.concurrency)
        elif self._targets.rps is not None:
            self._needs.append(fresh / TICK_S / self._targets.rps)

    def mean(self, window_s: float) -> float:
        """Return the mean need in the window; of at least one second, which is the resolution of both programs."""
        needs = list(self._needs)[-round(window_s / TICK_S) :]
        return sum(needs) / max(len(needs), round(1 / TICK_S))


class Knative:
    """Knative's KPA (knative.dev/docs/serving/autoscaling/kpa-specific). It decides every 2 s by the mean of 60 s, and
    at most halves the replicas. If the mean of 6 s needs twice the ready replicas, it panics: for the next 60 s, that
    mean counts too, and no replica is removed. A request to a service without replicas causes a decision at once.

    It aims at `utilization` of the target, by default at 70 % (container-concurrency-target-percentage; the same for
    requests per second)."""

    def __init__(self, load: Load, seed: int, utilization: float = 0.7) -> None:
        self._utilization = utilization
        self._scale = load.scale
        self._meter = _Meter(load)
        self._due_at = random.Random(seed).uniform(0, 2)
        self._panic_at = -math.inf

    def decide(self, service: Service) -> int:
        self._meter.measure(service)
        count, now = len(service.replicas), service.now
        if now < self._due_at and not (count == 0 and service.held):
            return count
        self._due_at = now + 2
        ready = max(1, len(service.serving))
        stable = math.ceil(self._meter.mean(60) / self._utilization)
        panic = math.ceil(self._meter.mean(6) / self._utilization)
        if panic >= 2 * ready:
            self._panic_at = now
        wanted = max(stable, panic, count) if now <= self._panic_at + 60 else max(stable, len(service.serving) // 2)
        return max(self._scale.min, min(wanted, self._scale.max))


class Hpa:
    """Kubernetes' HorizontalPodAutoscaler (kubernetes.io/docs/tasks/run-application/horizontal-pod-autoscale). It
    decides every 15 s, here by the mean of those 15 s, and tolerates a deviation of a tenth. It adds at most four
    replicas or doubles them, and keeps the highest recommendation of 300 s. It does not scale to zero."""

    def __init__(self, load: Load, seed: int) -> None:
        self._scale = load.scale
        self._meter = _Meter(load)
        self._due_at = random.Random(seed).uniform(0, 15)
        self._recommended: deque[int] = deque([load.replicas], maxlen=300 // 15)

    def decide(self, service: Service) -> int:
        self._meter.measure(service)
        count = len(service.replicas)
        if service.now < self._due_at:
            return count
        self._due_at += 15
        need = self._meter.mean(15)
        recommended = count if abs(need - count) <= 0.1 * count else math.ceil(need)
        self._recommended.append(recommended)
        most = max(count + 4, 2 * count)
        wanted = min(recommended, most) if recommended > count else min(count, max(self._recommended))
        return max(1, self._scale.min, min(wanted, self._scale.max))


class Floor:
    """A scaler that knows the load at once, but not in advance: it loses only the start of its replicas."""

    def __init__(self, load: Load) -> None:
        self._load = load

    def decide(self, service: Service) -> int:
        (phase,), scale = self._load.phases_at([service.now]), self._load.scale
        by_rate = phase.rps / scale.targets.rps if scale.targets.rps else 0.0
        by_open = phase.rps * phase.work_s / scale.targets.concurrency if scale.targets.concurrency else 0.0
        return max(scale.min, min(math.ceil(max(by_rate, by_open)), scale.max))
