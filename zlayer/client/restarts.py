"""Decides whether a failed read is repeated because the server may be restarting."""

import contextlib
import threading
import time
from collections.abc import Iterator

MAX_RESTART_S = 30.0  # a server that is away for longer needs an operator
RETRY_PAUSE_S = 0.2  # while the server restarts, its socket does not exist, so there is nothing to wait on


class Restarts(threading.local):
    """One thread's retries with one client. Outside of `tolerate`, there are none."""

    def __init__(self) -> None:
        self._deadline: float | None = None

    @property
    def are_tolerated(self) -> bool:
        """Whether this thread is in a block of `tolerate`."""
        return self._deadline is not None

    @contextlib.contextmanager
    def tolerate(self, timeout_s: float | None) -> Iterator[None]:
        """Repeat the failed reads of a block that follows an accepted change, but not after `timeout_s`."""
        outer = self._deadline
        self._deadline = float("inf") if timeout_s is None else time.monotonic() + timeout_s
        try:
            yield
        finally:
            self._deadline = outer

    def wait_for_retry(self, first_sent_at: float) -> bool:
        """Pause before the next attempt of a read. Return False at once if there is none."""
        if self._deadline is None or time.monotonic() >= min(self._deadline, first_sent_at + MAX_RESTART_S):
            return False
        time.sleep(RETRY_PAUSE_S)
        return True
