"""Runs tar, zstd and find as child processes, with a pipe to the event loop."""

import asyncio
import contextlib
import fcntl
import os
import shutil
import tempfile
from collections.abc import Sequence

from zlayer.base import system_calls
from zlayer.base.process import Child, stop_process_group
from zlayer.errors import MissingToolError

PIECE_BYTES = 256 * 1024
PIPE_BYTES = 1 << 20  # the default of /proc/sys/fs/pipe-max-size
ERROR_BYTES = 2000
NICENESS = 10  # lower priority than services
ENV = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL": "C"}
COMMON = ("--numeric-owner", "--acls", "--xattrs", "--xattrs-include=*", "--file=-")
PACK = ("tar", "--create", "--format=posix", "--pax-option=delete=atime,delete=ctime", "--sparse", *COMMON)


def open_scratch_file(name: str) -> int:
    """Return the descriptor of a file without a path."""
    with contextlib.suppress(OSError):  # `import docker` may run on a C library without this call
        return system_calls.memfd_create(name)
    with tempfile.TemporaryFile(prefix=name) as file:
        return os.dup(file.fileno())


class Pipeline:
    """Runs one or two programs as a pipeline, with one end open to this process. Leaving the context kills them."""

    def __init__(self, niceness: int = NICENESS) -> None:
        self._niceness = niceness
        self._children: list[Child] = []
        self._errors = open_scratch_file("errors")
        self._open_end = -1

    async def __aenter__(self) -> "Pipeline":
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close_pipe()
        try:
            await asyncio.shield(asyncio.gather(*(stop_process_group(child) for child in self._children)))
        finally:
            os.close(self._errors)

    def start(self, commands: Sequence[Sequence[str]], *, is_read: bool, far_end: int = -1) -> int:
        """Start the programs. Return this process's end of the pipe: the output of the last program, or the input of
        the first. `far_end`: descriptor for the other end; -1: /dev/null. Raises MissingToolError."""
        for command in commands:
            if shutil.which(command[0], path=ENV["PATH"]) is None:
                raise MissingToolError(
                    f"{command[0]} is not installed on the volume's machine",
                    fix=f"on a node: zlayer setup; elsewhere: apt install {command[0]}",
                )
        pipes = [os.pipe2(os.O_CLOEXEC) for _ in commands]
        with contextlib.ExitStack() as stack:
            inputs, outputs = tuple(reads for reads, _ in pipes), tuple(writes for _, writes in pipes)
            if is_read:
                self._open_end, inputs = inputs[-1], (-1, *inputs[:-1])
            else:
                self._open_end, outputs = outputs[0], (*outputs[1:], -1)
            os.set_blocking(self._open_end, False)
            with contextlib.suppress(OSError):  # the pipe keeps its default size, which is only slower
                fcntl.fcntl(self._open_end, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
            for descriptor in (*inputs, *outputs):
                if descriptor >= 0:
                    stack.callback(os.close, descriptor)
            if far_end < 0:
                far_end = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
                stack.callback(os.close, far_end)
            for command, reads, writes in zip(commands, inputs, outputs, strict=True):
                child = Child(
                    command,
                    stdin=reads if reads >= 0 else far_end,
                    stdout=writes if writes >= 0 else far_end,
                    stderr=self._errors,
                    env=ENV,
                )
                self._children.append(child)
                with contextlib.suppress(ProcessLookupError, PermissionError):
                    os.setpriority(os.PRIO_PROCESS, child.pid, self._niceness)
        return self._open_end

    async def wait(self) -> list[int]:
        """Return the programs' exit codes."""
        return [await child.wait() for child in self._children]

    def errors(self) -> str:
        """Return the last part of the programs' error output."""
        size = os.fstat(self._errors).st_size
        text = os.pread(self._errors, ERROR_BYTES, max(0, size - ERROR_BYTES)).decode(errors="replace")
        return "; ".join(line for line in text.splitlines() if line) or "no error message"

    def close_pipe(self) -> None:
        """Close this process's end of the pipe. Idempotent."""
        if self._open_end >= 0:
            os.close(self._open_end)
            self._open_end = -1
