"""The seed of random tests: the same in every run, unless ZLAYER_TEST_SEED is a number or `new`."""

import functools
import os
import secrets
import zlib

VARIABLE = "ZLAYER_TEST_SEED"


def choose_seed(default: int = 0) -> int:
    """Return the seed and print it, so that the report of a failed test shows it. Raises ValueError.

    Call this in the test or in a fixture: output during the collection is in no report, and a seed in a test's ID would
    rename the test.
    """
    given = os.environ.get(VARIABLE, "")
    if given and given != "new" and not given.isdecimal():
        raise ValueError(f"{VARIABLE}={given} is no seed: give a whole number, or `new` for a random one")
    seed = _draw_seed() if given == "new" else int(given or default)
    print(f"{VARIABLE}={seed}")
    return seed


@functools.cache
def _draw_seed() -> int:
    """Return one seed for the whole run. xdist gives all its workers the same random ID."""
    run = os.environ.get("PYTEST_XDIST_TESTRUNUID") or secrets.token_hex()
    return zlib.crc32(run.encode())
