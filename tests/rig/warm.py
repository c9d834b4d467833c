"""Runs nodes and commands as forks of a process that has already imported everything: imports are most of a start's CPU
time.

Each process of a test run has one such parent. It only imports modules, in one thread, before it forks. A fork then
behaves like `python -m zlayer …` or `python -c TEXT …`: same arguments and entry point, with its own namespaces,
session and folder. It exits like the interpreter, but without tearing down its modules, which would copy most memory
pages of the parent and take longer than a short command. Run as a program, this file is the parent.
"""

import asyncio
import atexit
import contextlib
import ctypes
import functools
import gc
import importlib
import json
import os
import runpy
import select
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Mapping, Sequence
from pathlib import Path
from typing import IO

IMPORTED = ("zlayer.daemon.lifecycle", "zlayer.daemon.installation.uninstall", "uvloop")  # besides all commands
NAMESPACES = ("net", "mnt")


class WarmProcess:
    """`python -m zlayer …` or `-c TEXT …` in the namespaces of a process, with the subset of subprocess.Popen that
    tests use."""

    def __init__(
        self,
        argv: Sequence[str],
        *,
        output: IO[bytes],
        errors: IO[bytes] | None = None,  # None: to `output`
        piped: IO[bytes] | None = None,  # standard input; None: empty
        inside: int | None = None,  # pid whose namespaces to enter; None: those of the tests
        folder: str | Path = "/",
        env: Mapping[str, str] | None = None,  # added to our environment; no variables that are read during imports
    ) -> None:
        self.returncode: int | None = None
        self._ending, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs, Path(os.devnull).open("rb") as nothing:
            request = json.dumps({"argv": argv, "inside": inside, "folder": str(folder), "env": env or {}}).encode()
            streams = [one.fileno() for one in (piped or nothing, output, errors or output)]
            socket.send_fds(parent(), [request], [*streams, theirs.fileno()])
        self.pid = self._number()

    def poll(self) -> int | None:
        """Return the exit status, or None while the process runs."""
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.wait(timeout=0)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        """Wait until the process has exited."""
        if self.returncode is None:
            if not select.select([self._ending], [], [], timeout)[0]:
                raise subprocess.TimeoutExpired("zlayer", timeout or 0)
            self.returncode = self._number()
            self._ending.close()
        return self.returncode

    def send_signal(self, number: int) -> None:
        """Send a signal, unless the process has exited."""
        if self.poll() is None:
            os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    def _number(self) -> int:
        return int(self._ending.recv(16))


def run_warm(
    argv: Sequence[str],
    *,
    folder: str | Path,
    timeout_s: float,
    piped: str | None = None,
    inside: int | None = None,
    env: Mapping[str, str] | None = None,
) -> subprocess.CompletedProcess[str]:
    """Run `python -m zlayer …` and return its output, like subprocess.run(); kill it after `timeout_s`."""
    with tempfile.TemporaryFile() as output, tempfile.TemporaryFile() as errors:
        begin = functools.partial(
            WarmProcess, argv, output=output, errors=errors, folder=folder, inside=inside, env=env
        )
        if piped is None:
            process = begin()
        else:
            reading, writing = (os.fdopen(one, mode) for one, mode in zip(os.pipe(), ("rb", "wb"), strict=True))
            with contextlib.suppress(BrokenPipeError), writing:
                with reading:
                    process = begin(piped=reading)
                writing.write(piped.encode())
        try:
            status = process.wait(timeout_s)
        except BaseException:
            process.kill()
            process.wait()
            raise
        texts = []
        for one in (output, errors):
            one.seek(0)
            texts.append(one.read().decode())
    return subprocess.CompletedProcess(argv, status, *texts)


def can_be_warm() -> bool:
    """Return whether the environment is unchanged since the start: some variables are read during imports."""
    return _environment(os.environ) == _at_first


def _environment(given: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in given.items() if not name.startswith("PYTEST_")}


_at_first = _environment(os.environ)


@contextlib.asynccontextmanager
async def warm_lines(*argv: str) -> AsyncIterator[tuple[WarmProcess, asyncio.StreamReader]]:
    """Yield a process and a reader of its output. The process is killed at the end."""
    reading, writing = os.pipe()
    reader = asyncio.StreamReader()
    with os.fdopen(reading, "rb") as output:
        with os.fdopen(writing, "wb") as theirs:
            process = WarmProcess(argv, output=theirs)
        try:
            loop = asyncio.get_running_loop()
            transport, _ = await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), output)
            yield process, reader
            transport.close()
        finally:
            process.kill()
            process.wait()


@functools.cache
def parent() -> socket.socket:
    """Start the parent on the first call. Processes that fork must call this before."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with theirs:
        argv = [sys.executable, __file__, str(theirs.fileno())]
        child = subprocess.Popen(argv, pass_fds=[theirs.fileno()], stdin=subprocess.DEVNULL, cwd="/", env=_at_first)

    def end() -> None:
        ours.close()  # the parent exits with our end of the socket, also when we are killed
        child.wait()

    atexit.register(end)
    return ours


# -- the program -------------------------------------------------------------------------------------------------------


def fork_for(channel: socket.socket) -> list[str]:
    """Serve requests for forks. Returns only in the forked processes, with their arguments; the parent exits."""
    while True:
        request, descriptors, _, _ = socket.recv_fds(channel, 1 << 16, 4)
        if not request:
            os._exit(0)
        if os.fork() == 0:
            channel.close()
            options = json.loads(request)
            *streams, ending = descriptors
            child = os.fork()
            if child == 0:
                settle(options["inside"], options["folder"], streams)
                os.environ.update(options["env"])
                return options["argv"]
            os.write(ending, b"%d" % child)
            _, status = os.waitpid(child, 0)
            with contextlib.suppress(BrokenPipeError):  # the test process was killed
                os.write(ending, b"%d" % os.waitstatus_to_exitcode(status))
            os._exit(0)
        for one in descriptors:
            os.close(one)
        with contextlib.suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass


def settle(inside: int | None, folder: str, streams: Sequence[int]) -> None:
    """Do what Popen and nsenter(1) do before a program starts."""
    os.setsid()
    if inside is not None:
        libc = ctypes.CDLL(None, use_errno=True)
        for namespace in [os.open(f"/proc/{inside}/ns/{kind}", os.O_RDONLY) for kind in NAMESPACES]:
            if libc.setns(namespace, 0) != 0:
                raise OSError(ctypes.get_errno(), "setns")
    os.chdir(folder)
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
    os.closerange(3, os.sysconf("SC_OPEN_MAX"))
    # The inherited object remembers that its former file was seekable
    sys.stdin = os.fdopen(0, encoding=sys.stdin.encoding, errors=sys.stdin.errors, closefd=False)


class End:
    """Registered first, so the interpreter calls this last, directly before it would tear down its modules."""

    status = 1  # the exit status after an uncaught exception

    def now(self) -> None:
        """Flush the output and exit: the rest of an ordinary exit."""
        for stream in (sys.stdout, sys.stderr):
            stream.flush()
        os._exit(self.status)


if __name__ == "__main__":
    end = End()
    atexit.register(end.now)
    sys.path[0] = "/"  # as with `-m`: the current folder
    from zlayer.cli.main import COMMANDS
    from zlayer.config import ApiLimits

    for name in (*IMPORTED, *(place.split(":")[0] for place, _ in COMMANDS.values())):
        importlib.import_module(name)
    importlib.import_module("zlayer.api.app").create_router(ApiLimits().max_body_bytes, swagger=True).register_all()
    gc.freeze()
    assert len(list(Path("/proc/self/task").iterdir())) == 1, "an import has started a thread"
    sys.argv[1:] = fork_for(socket.socket(fileno=int(sys.argv[1])))
    try:
        if sys.argv[1] == "-c":
            text = sys.argv.pop(2)
            del sys.argv[0]
            exec(compile(text, "<string>", "exec"), {"__name__": "__main__"})  # noqa: S102 - text of the tests
        else:
            runpy.run_module("zlayer", run_name="__main__", alter_sys=True)
    except SystemExit as exc:
        end.status = exc.code if isinstance(exc.code, int) else 0 if exc.code is None else 1
        raise
    end.status = 0
