"""Records whether a page stays available during a test."""

import http.client
import threading
import time

from rig.instance import Instance
from rig.waiting import DEADLINE_S


class PageMonitor:
    """Requests the page repeatedly in the background, and counts the requests that get no 200."""

    def __init__(self, node: Instance, path: str = "/") -> None:
        self._node, self._path, self._is_over = node, path, threading.Event()
        self.failed = 0
        self.served_at: dict[bytes, float] = {}  # when each body was last served, by time.monotonic
        self._thread = threading.Thread(target=self._ask, daemon=True)

    def __enter__(self) -> "PageMonitor":
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        self._thread.join()

    def _ask(self) -> None:
        while not self._is_over.wait(0.02):
            try:
                status, _, body = self._node.ask(self._path, timeout_s=DEADLINE_S)
            except (OSError, http.client.HTTPException):
                status, body = None, b""
            if status == 200:
                self.served_at[body] = time.monotonic()
            else:
                self.failed += 1
