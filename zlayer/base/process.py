"""Runs child processes with an argv list, their own session, no stdin, limited output and a deadline. They are stopped
by SIGTERM, a grace period, then SIGKILL.

The subprocess module starts them, not the event loop: subprocess uses vfork(2). libuv copies this process's page tables
instead, which takes 30 ms at 150 MB and blocks everything else. A pidfd reports the exit.
"""

import asyncio
import contextlib
import os
import signal
import subprocess
import threading
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import BinaryIO

import msgspec

from zlayer.base import oom_scores, system_calls
from zlayer.base.files import write_small_file
from zlayer.errors import MissingToolError, ProcessFailedError

OUTPUT_CAP_BYTES = 1 << 20  # further output is discarded; a tool that prints more is broken
KILL_GRACE_S = 2.0
READ_BYTES = 65536
_NETWORK_VARIABLES = (
    *("PATH", "LANG", "LC_ALL", "SSL_CERT_FILE", "SSL_CERT_DIR"),
    *("HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "http_proxy", "https_proxy", "no_proxy"),
)
Stream = int | BinaryIO  # a descriptor or file that the caller keeps and closes


class Finished(msgspec.Struct, frozen=True):
    """Exit code and output of a child process. The code is negative for a signal."""

    code: int
    stdout: bytes
    stderr: bytes


class Child:
    """A running child process. It is reaped when it exits, even if no task waits for it. Bound to one event loop."""

    def __init__(
        self,
        argv: Sequence[str],
        *,
        stdin: Stream = subprocess.DEVNULL,
        stdout: Stream = subprocess.DEVNULL,
        stderr: Stream = subprocess.DEVNULL,
        env: Mapping[str, str] | None = None,
        cwd: Path | None = None,
        pass_fds: Sequence[int] = (),
        start_new_session: bool = True,
        is_vital: bool = False,
    ) -> None:
        """Start the process. Raises OSError, for example FileNotFoundError when the program does not exist.

        When memory runs out, the kernel kills it before any service, unless it `is_vital`: services or alarms depend on
        it or on its children.
        """
        self._popen = subprocess.Popen(
            list(argv),
            stdin=stdin,
            stdout=stdout,
            stderr=stderr,
            env=None if env is None else dict(env),
            cwd=cwd,
            pass_fds=tuple(pass_fds),
            start_new_session=start_new_session,
        )
        self.pid = self._popen.pid
        if not is_vital:
            with contextlib.suppress(OSError):  # it has exited
                write_small_file(f"/proc/{self.pid}/oom_score_adj", b"%d" % oom_scores.YIELDING)
        self._over = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._descriptor = _watch_exit(self.pid)
        self._loop.add_reader(self._descriptor, self._ended)

    @property
    def returncode(self) -> int | None:
        """The exit code, negative for a signal; None while the process runs."""
        return self._popen.returncode

    async def wait(self) -> int:
        """Wait for the exit, and return the exit code."""
        await self._over.wait()
        return int(self._popen.returncode)

    def _ended(self) -> None:
        self._loop.remove_reader(self._descriptor)
        os.close(self._descriptor)
        self._popen.wait()  # returns at once: the pidfd reported the exit
        self._over.set()


def _watch_exit(pid: int) -> int:
    """Return a descriptor that becomes readable when a child exits. It is not reaped yet, so the PID is still its."""
    with contextlib.suppress(OSError):  # `import docker` may run on a kernel before 5.3
        return system_calls.pidfd_open(pid)
    reads, writes = os.pipe()

    def wait() -> None:
        with contextlib.suppress(ChildProcessError):
            os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
        os.close(writes)

    threading.Thread(target=wait, name=f"exit of {pid}", daemon=True).start()
    return reads


def network_environment() -> dict[str, str]:
    """Return the environment of a child process that uses the internet: proxies and CAs, but no secrets."""
    return {name: os.environ[name] for name in _NETWORK_VARIABLES if name in os.environ}


async def run(
    argv: Sequence[str],
    *,
    timeout_s: float,
    env: Mapping[str, str] | None = None,
    check: bool = True,
    stdin: bytes = b"",
    pass_fds: Sequence[int] = (),
    fix: str = "",
    is_vital: bool = False,
    cwd: Path | None = None,
) -> Finished:
    """Run a short-lived tool, and return its exit code and output (each stream is cut at 1 MiB).

    Do not use it for a command whose children keep stdout open, such as `runc create`: it waits for the end of the
    stream. Raises MissingToolError, and ProcessFailedError after a timeout or, with `check`, for a non-zero exit code.
    """
    with contextlib.ExitStack() as stack:
        out, err = _Output(), _Output()
        stack.callback(out.close)
        stack.callback(err.close)
        try:
            input_descriptor = _create_input(stdin, stack)
            child = Child(
                argv,
                stdin=input_descriptor,
                stdout=out.writer,
                stderr=err.writer,
                env=env,
                cwd=cwd,
                pass_fds=pass_fds,
                is_vital=is_vital,
            )
        except FileNotFoundError as exc:
            raise MissingToolError(f"{argv[0]} is not installed", fix="zlayer setup") from exc
        try:
            async with asyncio.timeout(timeout_s):
                stdout, stderr = await out.read(), await err.read()
                code = await child.wait()
        except TimeoutError as exc:
            await stop_process_group(child)
            where = " ".join(argv)
            raise ProcessFailedError(f"{argv[0]} did not end in {timeout_s:g} s", where=where, fix=fix) from exc
        except BaseException:
            await stop_process_group(child)
            raise
    if check and code != 0:
        why = stderr.decode(errors="replace").strip()[-2000:] or f"exit code {code}"
        raise ProcessFailedError(f"{argv[0]} failed with code {code}", where=" ".join(argv), why=why, fix=fix)
    return Finished(code, stdout, stderr)


async def stop_process_group(child: Child) -> None:
    """Send SIGTERM to the child's process group, SIGKILL after a grace period, and reap the child."""
    if child.returncode is not None:
        return
    with contextlib.suppress(ProcessLookupError):
        os.killpg(child.pid, signal.SIGTERM)
    try:
        async with asyncio.timeout(KILL_GRACE_S):
            await child.wait()
    except TimeoutError:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(child.pid, signal.SIGKILL)
        await child.wait()


class _Output:
    """A pipe for a child's output. It is read to the end even beyond the size limit, so that the child never blocks."""

    def __init__(self) -> None:
        self._reader, self.writer = os.pipe2(os.O_CLOEXEC)
        os.set_blocking(self._reader, False)  # the flag applies only to our end of the pipe
        self._loop = asyncio.get_running_loop()
        self._kept = bytearray()
        self._is_over = asyncio.Event()
        self._loop.add_reader(self._reader, self._take)

    async def read(self) -> bytes:
        """Return the output after the child, and every other process that has the pipe, has closed it."""
        self._close_writer()
        await self._is_over.wait()
        return bytes(self._kept)

    def close(self) -> None:
        self._close_writer()
        if self._reader >= 0:
            self._loop.remove_reader(self._reader)
            os.close(self._reader)
            self._reader = -1

    def _take(self) -> None:
        with contextlib.suppress(BlockingIOError):
            data = os.read(self._reader, READ_BYTES)
            self._kept += data[: max(0, OUTPUT_CAP_BYTES - len(self._kept))]
            if not data:
                self._loop.remove_reader(self._reader)
                self._is_over.set()

    def _close_writer(self) -> None:
        if self.writer >= 0:
            os.close(self.writer)
            self.writer = -1


def _create_input(data: bytes, stack: contextlib.ExitStack) -> int:
    """Return a descriptor from which the child reads `data`. A memfd, so that no task has to write to a pipe."""
    if not data:
        return subprocess.DEVNULL
    descriptor = system_calls.memfd_create("input")
    stack.callback(os.close, descriptor)
    with open(descriptor, "wb", closefd=False) as file:
        file.write(data)
    os.lseek(descriptor, 0, os.SEEK_SET)
    return descriptor
