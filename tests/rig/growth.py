"""Finds quadratic work by comparing two sizes of an input. The ratio does not depend on the machine's speed."""

import gc
import time
from collections.abc import Callable

MAX_GROWTH = 30  # for ten times the input: linear work grows 10 times, quadratic work 100 times
NOISE_S = 0.001  # shorter times mostly show the state of the CPU's caches
ATTEMPTS = 3


def assert_linear(prepare: Callable[[int], Callable[[], object]], size: int, max_growth: float = MAX_GROWTH) -> None:
    """Compare the CPU time of the work for `size` and for a tenth of it. `prepare` builds an input, and returns the
    work to measure. Other load can disturb one attempt, whereas quadratic work fails all."""
    small, large = prepare(size // 10), prepare(size)
    small()  # imports modules and fills caches
    attempts = []
    for _ in range(ATTEMPTS):
        small_s, large_s = _measure_cpu_s(small), _measure_cpu_s(large)
        if large_s <= max_growth * max(small_s, NOISE_S):
            return
        attempts.append(f"{small_s:.4f} s and {large_s:.4f} s")
    raise AssertionError(f"the work grows faster than its input; for {size // 10} and {size}: {', '.join(attempts)}")


def _measure_cpu_s(work: Callable[[], object]) -> float:
    """Measure without the garbage collector, whose cost depends on the objects that earlier tests left."""
    gc.disable()
    try:
        begun_s = time.thread_time()
        work()
        return time.thread_time() - begun_s
    finally:
        gc.enable()
