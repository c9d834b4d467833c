"""Creates a container under its own conmon, which records its log and exit code even while no control process runs
(conmon(8)).

conmon forks, runs `runc create`, and reports the pid or the error as one line of JSON on the pipe in `_OCI_SYNCPIPE`.
Its own output goes to a file: a pipe would be inherited by the container and never close.
"""

import asyncio
import contextlib
import os
from pathlib import Path

import msgspec

from zlayer.base.process import Child
from zlayer.errors import ContainerStartError, MissingToolError
from zlayer.node.runtime.bundle.bundle import Bundle
from zlayer.node.runtime.linux import pidfd
from zlayer.node.runtime.protocol import ContainerSpec

REPLY_CAP_BYTES = 64 * 1024
SEARCH_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


class _Reply(msgspec.Struct):
    data: int
    message: str = ""


class Conmon:
    """Starts one conmon per container."""

    def __init__(self, runtime_binary: str, state_root: Path) -> None:
        self._runtime_binary = runtime_binary
        self._state_root = state_root

    async def create(self, bundle: Bundle, spec: ContainerSpec, log_file_bytes: int, timeout_s: float) -> int:
        """Create the container of a prepared bundle and return its pid on the host.

        Raises ContainerStartError with the OCI runtime's error message. The caller must delete what is left then.
        """
        argv = [
            "conmon",
            *("--api-version", "1", "-c", bundle.id, "-u", bundle.id, "-n", spec.journal_name or bundle.id),
            *("-r", self._runtime_binary, "-b", str(bundle.folder)),
            *("-p", str(bundle.pid_file), "--conmon-pidfile", str(bundle.monitor_pid_file)),
            *("--exit-dir", str(bundle.exit_folder), "--socket-dir-path", str(bundle.folder)),
            *("-l", f"k8s-file:{spec.log_path}", "--log-size-max", str(log_file_bytes), "--no-sync-log"),
            *(("-l", "journald") if spec.journal_name else ()),
            *{"open": ("--stdin", "--leave-stdin-open"), "tty": ("--terminal",)}.get(spec.stdin, ()),
            *(f"--runtime-arg={word}" for word in self._runtime_args(bundle)),
        ]
        reader, writer = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
        try:
            os.set_blocking(writer, True)
            await self._spawn(argv, bundle, writer)
        except BaseException:
            os.close(reader)
            raise
        finally:
            os.close(writer)
        try:
            async with asyncio.timeout(timeout_s):
                line = await _read_line(reader)
        except TimeoutError as exc:
            raise ContainerStartError(
                f"container {bundle.id} was not created in {timeout_s:g} s",
                where=str(bundle.folder),
                why=self._error_text(bundle),
            ) from exc
        finally:
            os.close(reader)
        return self._pid_of(line, bundle)

    def _runtime_args(self, bundle: Bundle) -> tuple[str, ...]:
        return ("--root", str(self._state_root), "--log", str(bundle.runtime_log), "--log-format", "json")

    async def _spawn(self, argv: list[str], bundle: Bundle, writer: int) -> None:
        env = {"PATH": SEARCH_PATH, "_OCI_SYNCPIPE": str(writer), "TZ": "UTC"}  # TZ determines the time zone in the log
        with bundle.monitor_log.open("ab") as log:
            try:
                # Cwd: conmon writes its `oom` file to its working folder
                child = Child(
                    argv, stdout=log, stderr=log, cwd=bundle.folder, env=env, pass_fds=(writer,), is_vital=True
                )
            except FileNotFoundError as exc:
                raise MissingToolError("conmon is not installed", fix="zlayer setup") from exc
        try:
            await child.wait()  # the first process exits as soon as it has forked the one that stays
        except asyncio.CancelledError:
            await child.wait()  # waits for the pid file, which is needed to find and end the remaining process
            raise

    def _pid_of(self, line: bytes, bundle: Bundle) -> int:
        where = str(bundle.folder)
        try:
            reply = msgspec.json.decode(line, type=_Reply)
        except msgspec.DecodeError as exc:
            why = self._error_text(bundle) or "conmon exited without an answer"
            raise ContainerStartError(f"container {bundle.id} could not be created", where=where, why=why) from exc
        if reply.data <= 0:
            why = reply.message.strip() or self._error_text(bundle) or f"conmon answered {reply.data}"
            raise ContainerStartError(f"container {bundle.id} could not be created", where=where, why=why)
        return reply.data

    def _error_text(self, bundle: Bundle) -> str:
        """Return the OCI runtime's error, else the end of conmon's output."""
        return read_runtime_error(bundle.runtime_log) or _tail(bundle.monitor_log)


def read_runtime_error(log: Path) -> str:
    """Return the last error in a JSON log of runc or crun; "" if there is none."""
    message = ""
    for line in _tail(log).splitlines():
        with contextlib.suppress(msgspec.DecodeError):
            entry = msgspec.json.decode(line, type=dict[str, object])
            if entry.get("level") in ("error", "fatal") and isinstance(entry.get("msg"), str):
                message = str(entry["msg"])
    return message


def _tail(file: Path) -> str:
    try:
        return file.read_bytes()[-REPLY_CAP_BYTES:].decode(errors="replace").strip()
    except FileNotFoundError:
        return ""


async def _read_line(descriptor: int) -> bytes:
    """Read up to the first newline or the end of the file. Only conmon has the other end open, so the end always
    arrives."""
    loop = asyncio.get_running_loop()
    readable = asyncio.Event()
    loop.add_reader(descriptor, readable.set)
    line = bytearray()
    try:
        while len(line) < REPLY_CAP_BYTES and not line.endswith(b"\n"):
            await readable.wait()
            readable.clear()
            with contextlib.suppress(BlockingIOError):
                data = os.read(descriptor, 4096)
                if not data:
                    break
                line += data
    finally:
        loop.remove_reader(descriptor)
    return bytes(line)


async def abort_creation(monitor: pidfd.ProcessRef, timeout_s: float) -> None:
    """End a conmon that is still creating a container, and the OCI runtime below it, which is in no control group yet.

    conmon is a subreaper: orphaned descendants become its children, so the loop ends when no child is left.
    """
    async with asyncio.timeout(timeout_s):
        while pidfd.is_alive(monitor):
            children = [ref for ref in map(pidfd.find_process, _children(monitor.pid)) if ref is not None]
            if not pidfd.is_alive(monitor):
                return  # conmon's pid may have been reused, and the listed children may belong to the new process
            for child in children or [monitor]:
                await pidfd.kill(child, timeout_s)


def _children(pid: int) -> list[int]:
    try:
        return [int(word) for word in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
    except (FileNotFoundError, ProcessLookupError):
        return []
