"""A process that starts the containers of a Docker host again if `zlayer import docker --switch` is killed.

Its parent writes `arm` before it stops containers, and `done` when it needs no help any more. When the pipe closes
while the guard is armed, the parent has died.
"""

import hashlib
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from types import TracebackType
from typing import Self

from zlayer.errors import ConflictError

ARM, DONE = b"a", b"d"
MARGIN_S = 20.0  # how much longer than the grace periods the guard starts containers
LOCK_WAIT_S = 90.0
RETRY_S = 0.2
_OWN_SIGNALS = (signal.SIGINT, signal.SIGHUP, signal.SIGTERM)


def lock_host(path: str, on_wait: Callable[[], None]) -> socket.socket:
    """Return the lock of the Docker host with this socket; closing it releases the lock. Raises ConflictError.

    The guard inherits the lock. Otherwise the guard of a killed switch would start the containers that the next switch
    has stopped. The lock is an abstract socket (unix(7)), so no crash leaves it behind.
    """
    name = f"\0zlayer-import-{hashlib.sha256(os.fsencode(os.path.realpath(path))).hexdigest()}"
    lock, deadline, is_reported = socket.socket(socket.AF_UNIX), time.monotonic() + LOCK_WAIT_S, False
    while time.monotonic() < deadline:
        try:
            lock.bind(name)
        except OSError:
            if not is_reported:
                on_wait()
            is_reported = True
            time.sleep(RETRY_S)
        else:
            return lock
    lock.close()
    raise ConflictError(
        "another switch of this Docker host is running", where=path, fix="repeat this when it has ended"
    )


class Guard:
    """Use as a context manager around the time in which containers may be stopped."""

    def __init__(self, host: str, targets: Sequence[str], *, grace_s: float, lock: socket.socket) -> None:
        """`host`: the address of Docker's socket. `targets`: what it starts, see `Engine.start`. `grace_s`: the longest
        grace period of their containers. `lock`: from `lock_host`."""
        command = [sys.executable, "-m", "zlayer.cli.docker.guard", host, str(grace_s + MARGIN_S), *targets]
        self._process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
            pass_fds=[lock.fileno()],
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._send(DONE)
        assert self._process.stdin is not None  # noqa: S101 - narrowing
        self._process.stdin.close()
        self._process.wait()

    def arm(self) -> None:
        """From now on, start the containers if this process dies."""
        self._send(ARM)

    def disarm(self) -> None:
        """From now on, do nothing if this process dies."""
        self._send(DONE)

    def _send(self, word: bytes) -> None:
        assert self._process.stdin is not None  # noqa: S101 - narrowing
        os.write(self._process.stdin.fileno(), word)


def main(host: str, for_s: float, targets: Sequence[str]) -> None:
    """Wait until the parent is done or dead."""
    for number in _OWN_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    last = DONE
    while word := os.read(0, 1):
        last = word
    if last == ARM:
        from zlayer.cli.docker.engine import Engine

        Engine(host).keep_running(targets, for_s=for_s)


if __name__ == "__main__":
    main(sys.argv[1], float(sys.argv[2]), sys.argv[3:])
