"""One fence: whether this node has had contact recently enough to run singletons (model/fencing_core.py).

When the fence closes, this process stops them in order. Later fence_watch.py kills them, also when this process is
dead or hangs. Times are seconds since boot (CLOCK_BOOTTIME), which
also count while the machine is suspended. A reboot ends all containers anyway.
"""

import contextlib
import fcntl
import logging
import math
import os
import signal
import sys
import time
from collections.abc import Callable, Iterable
from pathlib import Path

import msgspec

from zlayer.base import system_calls
from zlayer.base.files import write_atomically
from zlayer.config import NodeLimits
from zlayer.model.fencing_core import find_deadlines
from zlayer.node.agent import fence_watch
from zlayer.node.runtime import start_ticks

log = logging.getLogger(__name__)


def _since_boot() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class _WatchList(msgspec.Struct, frozen=True, kw_only=True):
    """Content of `run/fence.json`, which fence_watch.py reads."""

    heard_at: float  # seconds since boot: the last answer of a server
    kill_at: float
    processes: tuple[tuple[int, int], ...] = ()  # pid, start time in clock ticks


class Fence:
    """The fence of a node. After a start it is closed until a server answers, unless one answered the previous
    process less than `fence_s` ago."""

    def __init__(
        self,
        path: Path,
        limits: NodeLimits,
        on_change: Callable[[], None] = lambda: None,
        now: Callable[[], float] = _since_boot,
    ) -> None:
        self.path = path
        self._deadlines = find_deadlines(limits)
        self._on_change = on_change
        self.now = now
        self.check_interval_s = min(1.0, self._deadlines.stop_s / 10)
        self._written: _WatchList | None = None
        self._watcher_pid = 0
        with contextlib.suppress(FileNotFoundError, msgspec.MsgspecError):
            self._written = msgspec.json.decode(path.read_bytes(), type=_WatchList)
        self._heard_at = self._written.heard_at if self._written is not None else None
        self._was_closed = self.is_closed

    @property
    def is_closed(self) -> bool:
        """Whether singletons must not run now."""
        return self.silent_s >= self._deadlines.stop_s

    @property
    def silent_s(self) -> float:
        """The time since the last contact; infinite if there was none."""
        return math.inf if self._heard_at is None else self.now() - self._heard_at

    @property
    def has_processes(self) -> bool:
        """Whether the watcher's list has processes."""
        return self._written is not None and bool(self._written.processes)

    def remove(self) -> None:
        """Delete the fence's files, which ends its watcher. Raises OSError."""
        for path in (self.path, self.path.with_suffix(".lock")):
            path.unlink(missing_ok=True)
        if self._watcher_pid:
            os.kill(self._watcher_pid, signal.SIGKILL)
            os.waitpid(self._watcher_pid, 0)
            self._watcher_pid = 0

    def record_answer(self, asked_at: float) -> None:
        """Record that a server answered a call that was sent at `asked_at` (a time of `now`)."""
        self._heard_at = max(asked_at, self._heard_at or 0.0)
        self.report_change()

    def report_change(self) -> None:
        """Call `on_change` if the fence has opened or closed since the last call."""
        if self.is_closed != self._was_closed:
            self._was_closed = not self._was_closed
            log.warning("fence changed", extra={"closed": self._was_closed})
            self._on_change()

    def guard(self, pids: Iterable[int]) -> None:
        """Write down the first processes of singleton containers, which fence_watch.py kills when no server answers for
        too long. Call it every `check_interval_s`. Raises OSError."""
        if self._heard_at is None:
            return
        started = ((pid, start_ticks(pid)) for pid in pids)
        processes = tuple(sorted((pid, ticks) for pid, ticks in started if ticks is not None))
        kill_at = self._heard_at + self._deadlines.kill_s
        watch_list = _WatchList(heard_at=self._heard_at, kill_at=kill_at, processes=processes)
        if watch_list != self._written and (processes or self.has_processes):
            write_atomically(self.path, msgspec.json.encode(watch_list), is_durable=False)
            self._written = watch_list
        if processes and not self.is_watched:
            self._watcher_pid = _start_watcher(self.path)

    @property
    def is_watched(self) -> bool:
        """Whether a watcher process runs, also one that an earlier control process started."""
        if self._watcher_pid:
            if os.waitpid(self._watcher_pid, os.WNOHANG) == (0, 0):
                return True
            self._watcher_pid = 0
        with self.path.with_suffix(".lock").open("w") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return True
        return False


def _start_watcher(path: Path) -> int:
    """Start fence_watch.py as a process that outlives this one. Return its pid."""
    to_devnull = [(os.POSIX_SPAWN_OPEN, fd, os.devnull, os.O_RDWR, 0) for fd in (0, 1, 2)]
    argv = [sys.executable, "-I", "-S", fence_watch.__file__, str(path)]
    return system_calls.spawn_in_new_session(argv, {}, to_devnull)
