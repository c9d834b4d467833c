"""help: the start of the command line."""

import contextlib
import os
import resource
import subprocess
import sys
from collections.abc import Callable, Iterator

from benchmarks.plan import Plan


@contextlib.contextmanager
def open_help(plan: Plan) -> Iterator[Callable[[], float]]:
    """CPU ms of `zlayer --help`, after a first run that compiles its modules."""

    def perform() -> float:
        env = {**os.environ, "PYTHONDONTWRITEBYTECODE": ""}
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        subprocess.run([sys.executable, "-m", "zlayer", "--help"], check=True, stdout=subprocess.DEVNULL, env=env)
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        return 1e3 * (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)

    perform()
    yield perform
