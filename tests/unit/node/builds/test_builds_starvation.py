"""When a build counts as starved."""

import os
import time
from pathlib import Path

import pytest

from zlayer.node.builds.starvation import WINDOW_S, CpuSample, Starvation, sample_cpu


@pytest.mark.parametrize(
    ("share", "is_runnable", "expected"), [(0.01, True, 0.01), (0.5, True, None), (0, False, None)]
)
def test_only_a_build_that_waits_for_the_cpu_is_starved(share: float, is_runnable: bool, expected: float) -> None:
    starvation = Starvation()
    for second in range(int(WINDOW_S) + 1):
        assert starvation.share is None
        starvation.add(CpuSample(second, second * share, is_runnable))
    assert starvation.share == pytest.approx(expected)


def test_a_sample_has_the_time_of_the_processes_that_still_exist(tmp_path: Path) -> None:
    (tmp_path / "cgroup.procs").write_text(f"{os.getpid()}\n{2**22 + 1}\n")
    sample = sample_cpu(tmp_path / "cgroup.procs", 1.0)
    assert sample.is_runnable
    assert time.process_time() - 0.5 < sample.used_s <= sum(os.times()[:4]) + 0.05


def test_a_few_samples_decide_a_window() -> None:
    starvation, sampled = Starvation(), []
    for second in range(int(WINDOW_S) + 1):
        if starvation.is_due(second):
            sampled.append(second)
            starvation.add(CpuSample(second, 0.0, is_runnable=True))
    assert (sampled, starvation.share) == ([0, 4, 8, 12, 16, 20], 0.0)
