"""The searches of `make test-histories` run as programs."""

import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.parametrize("words", ["histories 0 1", "histories.failover 0 1", "histories.recovery --seeds 0 1"])
def test_a_search_runs_a_history_in_its_pool(words):
    argv = [sys.executable, "-m", *words.split()]
    done = subprocess.run(argv, cwd=Path(__file__).parents[1], capture_output=True, text=True, timeout=110)
    assert (done.returncode, "1 histories, 0 with a violation" in done.stdout) == (0, True), done.stdout + done.stderr
