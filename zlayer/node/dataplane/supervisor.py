"""Finds or starts the data plane's supervisor as a detached process: it and its worker outlive the control process."""

import asyncio
import contextlib
import logging
import os
import signal
import subprocess
from pathlib import Path

from zlayer.base import system_calls
from zlayer.base.files import make_folder
from zlayer.base.paths import PROGRAMS_FOLDER
from zlayer.base.pids import open_pid
from zlayer.config import MIB, ProxyLimits
from zlayer.errors import DataPlaneError, MissingToolError
from zlayer.node.dataplane import control, layout
from zlayer.node.dataplane.control import Reply

log = logging.getLogger(__name__)

BINARY = PROGRAMS_FOLDER / "zlayer-dataplane"
HELLO_TIMEOUT_S = 2.0
MIN_MEMORY_MIB = 16  # a worker without clients uses half of this


def binary_path() -> Path:
    """Return the path of zlayer-dataplane: `ZLAYER_DATAPLANE`, else the one in the package. Raises MissingToolError."""
    path = Path(os.environ.get("ZLAYER_DATAPLANE") or BINARY)
    if not os.access(path, os.X_OK):
        raise MissingToolError(
            "zlayer-dataplane is missing or not executable",
            where=str(path),
            fix="install the wheel, or `make run` in a checkout, or set ZLAYER_DATAPLANE",
        )
    return path


async def find_or_start(folder: Path, limits: ProxyLimits) -> tuple[Reply, int]:
    """Return the supervisor's report and the counters memfd, which the caller owns.

    Raises DataPlaneError, MissingToolError.
    """
    try:
        return await asyncio.to_thread(control.hello, folder, timeout_s=HELLO_TIMEOUT_S)
    except DataPlaneError:
        log.info("no keeper answers, starting one", extra={"folder": str(folder)})
    make_folder(folder, mode=0o711)
    child = _start(folder, limits)
    deadline = asyncio.get_running_loop().time() + limits.ready_timeout_s
    pause_s = 0.002  # polls: there is no event for a socket that does not exist yet
    while True:
        try:
            answer = await asyncio.to_thread(control.hello, folder, timeout_s=HELLO_TIMEOUT_S)
        except DataPlaneError as exc:
            code = child.poll()
            if code is not None or asyncio.get_running_loop().time() > deadline:
                why = (
                    f"it exited with status {code}: {_log_end(folder)}"
                    if code is not None
                    else _log_end(folder) or str(exc)
                )
                raise DataPlaneError("zlayer-dataplane does not start", where=str(folder), why=why) from exc
            await asyncio.sleep(pause_s)
            pause_s = min(pause_s * 2, 0.1)
        else:
            log.info("keeper started", extra={"pid": answer[0].supervisor_pid, "threads": answer[0].threads})
            return answer


def is_listening(folder: Path) -> bool:
    """Return whether a supervisor answers in this folder. Blocks."""
    try:
        os.close(control.hello(folder, timeout_s=HELLO_TIMEOUT_S)[1])
    except DataPlaneError:
        return False
    return True


def _start(folder: Path, limits: ProxyLimits) -> subprocess.Popen[bytes]:
    argv = [str(binary_path()), "keeper", "--run", str(folder), "--log", str(folder / "keeper.log")]
    argv += ["--max-connections", str(limits.max_connections)]
    argv += ["--max-memory", str(limits.max_memory_mib or default_memory_mib())]
    if limits.tls_records != "own":
        argv += ["--tls-records", limits.tls_records]
    if limits.threads:
        argv += ["--threads", str(limits.threads)]
    if limits.access_log:
        argv += ["--access-log", limits.access_log, "--access-log-bytes", str(limits.access_log_bytes)]
    with (folder / "keeper.err").open("wb") as errors:
        return subprocess.Popen(  # not asyncio's, which kills the process when its transport is closed
            argv,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=errors,
            start_new_session=True,
            cwd="/",
        )


def default_threads() -> int:
    """Return one thread per CPU that this process, and therefore the supervisor, may use."""
    return min(len(os.sched_getaffinity(0)), layout.COUNTERS_MAX_THREADS)


def default_memory_mib() -> int:
    """Return a quarter of the machine's memory, or half of the smallest cgroup limit of this process if that is
    less.
    """
    machine = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    return max(min([machine // 4, *(limit // 2 for limit in _cgroup_limits())]) // MIB, MIN_MEMORY_MIB)


def _cgroup_limits() -> list[int]:
    """Return the memory limits from our cgroup up to the root, for cgroup versions 1 and 2; ignore unreadable ones."""
    limits = []
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if controllers == "":
            root, name = Path("/sys/fs/cgroup"), "memory.max"
        elif controllers == "memory":
            root, name = Path("/sys/fs/cgroup/memory"), "memory.limit_in_bytes"
        else:
            continue
        folder = root / path.lstrip("/")
        for directory in (folder, *folder.parents):
            with contextlib.suppress(OSError, ValueError):  # "max" is not a number; root cgroups lack the file
                limits.append(int((directory / name).read_text()))
            if directory == root:
                break
    return limits


def open_pidfd(pid: int, start_ticks: int) -> int | None:
    """Return a pidfd of exactly this process; None when it has exited, also if another process has its pid now."""
    if pid <= 0:
        return None
    try:
        pidfd = open_pid(pid)
    except ProcessLookupError:
        return None
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
        ticks = int(stat.rpartition(")")[2].split()[19])  # field 22 of proc(5), counted after the command name
    except (OSError, ValueError, IndexError):
        ticks = -1
    if ticks != start_ticks:
        os.close(pidfd)
        return None
    return pidfd


def kill(pid: int, start_ticks: int) -> None:
    """Kill exactly this process, unless it has exited."""
    pidfd = open_pidfd(pid, start_ticks)
    if pidfd is not None:
        with contextlib.suppress(ProcessLookupError):
            system_calls.pidfd_send_signal(pidfd, signal.SIGKILL)
        os.close(pidfd)


def _log_end(folder: Path) -> str:
    texts = [
        path.read_text(errors="replace") for name in ("keeper.err", "keeper.log") if (path := folder / name).exists()
    ]
    return "".join(texts).strip()[-500:]
