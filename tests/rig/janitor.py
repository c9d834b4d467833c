"""Removes the nodes and namespaces of a test process that exits without its cleanup, as after SIGTERM or SIGKILL.

Nodes and containers have their own sessions, so no signal to the test's process group reaches them. Each test process
therefore starts one janitor, and reports its resources through a pipe, which the kernel closes when that process exits.
Run as a program, this file is the janitor.
"""

import atexit
import contextlib
import functools
import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Literal

Kind = Literal["namespaces", "instance"]


def register(kind: Kind, *names: str) -> None:
    """Have a resource removed if this process exits before it calls `unregister` with the same arguments."""
    _send(True, kind, *names)


def unregister(kind: Kind, *names: str) -> None:
    """Report that a resource was removed."""
    _send(False, kind, *names)


def _send(*message: object) -> None:
    os.write(_start_janitor(), json.dumps(message).encode() + b"\n")  # atomic below PIPE_BUF, also among threads


@functools.cache
def _start_janitor() -> int:
    """Return the pipe to this process's janitor. Forks share it."""
    theirs, ours = os.pipe()
    janitor = subprocess.Popen(
        [sys.executable, "-m", "rig.janitor"],
        stdin=theirs,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,  # a reader of the test's output must not wait for the janitor
        cwd=Path(__file__).parents[1],
        start_new_session=True,
    )
    os.close(theirs)

    def end() -> None:
        os.close(ours)
        with contextlib.suppress(subprocess.TimeoutExpired):  # a fork still has the pipe
            janitor.wait(timeout=10)

    atexit.register(end)
    return ours


def _main() -> None:
    left: set[tuple[str, ...]] = set()
    for line in sys.stdin:
        exists, *resource = json.loads(line)
        (left.add if exists else left.discard)(tuple(resource))
    if not left:
        return
    # Imported late: these modules import this one, and most janitors never need them
    from rig.instance import remove_instance_remains
    from rig.namespaces import kill_abandoned

    # Nodes come first, because they would restart their containers
    for _, holder, identity in (resource for resource in left if resource[0] == "namespaces"):
        kill_abandoned(int(holder), identity)
    for _, tag, base in (resource for resource in left if resource[0] == "instance"):
        remove_instance_remains(tag, Path(base))


if __name__ == "__main__":
    _main()
