"""Lets only a few apps work at the same time: the checks and timeouts of compose files assume a usable machine."""

import fcntl
import os
import time
from pathlib import Path
from typing import IO

WAIT_LIMIT_S = 3000  # longer than a whole run, and shorter than a step's timeout


class Turns:
    """One process's access to the turns, which are locked files in a folder that all processes of the run share."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._count = 2 * len(os.sched_getaffinity(0))  # steps wait about as long as they compute
        self._turn: IO[str] | None = None
        self._step: IO[str] | None = None

    def take(self, rank: int) -> None:
        """Wait until a turn is free and no process of a lower rank waits, unless this process has a turn."""
        deadline = time.monotonic() + WAIT_LIMIT_S
        with (self._folder / f"waiting-{rank}").open("w") as waiting:
            fcntl.flock(waiting, fcntl.LOCK_EX)
            while self._turn is None:
                assert time.monotonic() < deadline, f"no turn was free for {WAIT_LIMIT_S} s: another app hangs"
                time.sleep(0.2)
                if not any(map(self._is_waiting, range(rank))):
                    turns = (self._try_lock(f"turn-{number}", fcntl.LOCK_EX) for number in range(self._count))
                    self._turn = next(filter(None, turns), None)

    def begin_step(self, *, is_alone: bool) -> None:
        """Wait while another app has a step that must be alone; for such a step, until all others have ended."""
        deadline = time.monotonic() + WAIT_LIMIT_S

        def lock(name: str, kind: int) -> IO[str]:
            while (file := self._try_lock(name, kind)) is None:
                assert time.monotonic() < deadline, f"no step could begin for {WAIT_LIMIT_S} s: another app hangs"
                time.sleep(0.2)
            return file

        with lock("next-step", fcntl.LOCK_EX):  # no further step begins while this one waits
            self._step = lock("steps", fcntl.LOCK_EX if is_alone else fcntl.LOCK_SH)

    def end_step(self) -> None:
        """Let a step begin that must be alone."""
        if self._step is not None:
            self._step.close()
            self._step = None

    def release(self) -> None:
        """Let another app work."""
        self.end_step()
        if self._turn is not None:
            self._turn.close()
            self._turn = None

    def _is_waiting(self, rank: int) -> bool:
        file = self._try_lock(f"waiting-{rank}", fcntl.LOCK_SH)
        if file is not None:
            file.close()
        return file is None

    def _try_lock(self, name: str, kind: int) -> IO[str] | None:
        file = (self._folder / name).open("w")
        try:
            fcntl.flock(file, kind | fcntl.LOCK_NB)
        except BlockingIOError:
            file.close()
            return None
        return file
