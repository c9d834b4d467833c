"""Settings for all tests. Random tests are limited by the number of their examples, never by time."""

import gc
import os
import signal
import sys
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from zlayer.base.decoding import prepare_decoders

pytest_plugins = ["rig.again_alone", "rig.shared_setup", "rig.tiers"]

# Some shells disable the cache of compiled Python files: then every process of a run would compile everything again.
sys.dont_write_bytecode = False
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)

# A script's `make test &` ignores SIGINT, and children inherit that: a command that waits for SIGINT would never end.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)
os.umask(0o022)  # tests share files with programs of other users, even if root's umask is 077

settings.register_profile(
    "zlayer",
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
    derandomize=not os.environ.get("ZLAYER_TEST_SEED"),  # else Hypothesis draws a seed, and prints a failed example
    print_blob=True,
)
settings.load_profile("zlayer")


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the options that write pages from the results."""
    parser.addoption("--faults-page", type=Path, help="write tests/FAULTS.md from the results of the faults under load")


def pytest_collection() -> None:
    """Pause the garbage collector, which would take a quarter of the time of the imports."""
    gc.disable()


def pytest_collection_finish() -> None:
    """Prepare the decoders before the tests, because parts of a node run threads in this process."""
    prepare_decoders()
    gc.enable()


def pytest_configure(config: pytest.Config) -> None:
    """Register the plugins for these options."""
    if hasattr(config, "workerinput"):
        return
    if (path := config.getoption("--faults-page")) is not None:
        from rig.faults_page import FaultsPage

        config.pluginmanager.register(FaultsPage(path))
