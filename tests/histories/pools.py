"""The processes among which a search divides its histories."""

import multiprocessing
from concurrent.futures import ProcessPoolExecutor


def make_forked_pool(jobs: int) -> ProcessPoolExecutor:
    """Return a pool of forks. The workers of Python's default method lack the functions of a package's `__main__`."""
    return ProcessPoolExecutor(jobs, multiprocessing.get_context("fork"))
