"""Upgrades the running data plane to another executable or other limits without losing a request.

First the supervisor replaces its own program in place; then its new worker takes over from the serving one. A
supervisor that is too old for this is killed instead: its worker keeps serving until the next supervisor takes over.
"""

import asyncio
import hashlib
import logging
import os
import re
from pathlib import Path

from zlayer.config import ProxyLimits
from zlayer.errors import DataPlaneBusyError, DataPlaneError, DataPlaneTooOldError
from zlayer.node.dataplane import control, layout, supervisor
from zlayer.node.dataplane.control import Reply, WorkerLimits

log = logging.getLogger(__name__)

HELLO_TIMEOUT_S = 2.0
WORKER_START_TIMEOUT_S = 15.0  # above the 10 s that the supervisor waits for a new worker
BUSY_RETRY_S = 0.2
CHUNK_BYTES = 1 << 16
_DELETED_LIBRARY = re.compile(r" (\d+) +/(?:.*/)?([^/\n]+\.so[^/\n]*) \(deleted\)$", re.MULTILINE)


def is_other_executable(pid: int, executable: Path) -> bool:
    """Whether `pid` runs another program than `executable` holds now. False for a process that has exited."""
    running = Path(f"/proc/{pid}/exe")  # the program that was started, even if its file was replaced since
    try:
        ours, theirs = executable.stat(), running.stat()
        if (ours.st_dev, ours.st_ino) == (theirs.st_dev, theirs.st_ino):
            return False
        return ours.st_size != theirs.st_size or _digest(executable) != _digest(running)
    except FileNotFoundError:
        return False


def replaced_libraries(pid: int) -> frozenset[tuple[str, str]]:
    """Return name and inode of the shared libraries that `pid` maps although their files were deleted, as an update of
    a package does (proc_pid_maps(5)). Empty for a process that has exited."""
    try:
        maps = Path(f"/proc/{pid}/maps").read_text(errors="replace")
    except (FileNotFoundError, ProcessLookupError):
        return frozenset()
    return frozenset((name, inode) for inode, name in _DELETED_LIBRARY.findall(maps))


def _needs_restart(pid: int, executable: Path) -> bool:
    return is_other_executable(pid, executable) or bool(replaced_libraries(pid))


def _digest(path: Path) -> bytes:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").digest()


def worker_limits(limits: ProxyLimits) -> WorkerLimits:
    """Return the limits for a worker with these settings."""
    is_own = limits.tls_records == "own"
    return WorkerLimits(
        threads=limits.threads or supervisor.default_threads(),
        max_connections=limits.max_connections,
        max_memory_mib=limits.max_memory_mib or supervisor.default_memory_mib(),
        tls_records=layout.CONTROL_TLS_RECORDS_OWN if is_own else layout.CONTROL_TLS_RECORDS_LIBSSL,
    )


async def upgrade_reason(reply: Reply, executable: Path, limits: ProxyLimits) -> str:
    """Return the reason for an upgrade, or an empty string when executable and limits are current."""
    for name, pid in (("supervisor", reply.supervisor_pid), ("worker", reply.worker_pid)):
        if pid and await asyncio.to_thread(is_other_executable, pid, executable):
            return f"the {name} runs another executable"
    desired = worker_limits(limits)
    for field in WorkerLimits.__struct_fields__:
        current, target = getattr(reply, field), getattr(desired, field)
        if field == "tls_records" and current and current != target:
            return f"tls_records was set to {limits.tls_records}"
        if current and target and current != target:
            return f"{field.replace('_', ' ')} was changed from {current} to {target}"
    return ""


async def upgrade(
    folder: Path, executable: Path, settings: ProxyLimits, limits: WorkerLimits, *, grace_s: float
) -> Reply:
    """Hand over to `executable` with these limits (0: unchanged); return the new report.

    The old worker gets `grace_s` to finish its requests. Raises DataPlaneError; the old worker then keeps serving.
    """
    reply = await _hello(folder)
    if await asyncio.to_thread(_needs_restart, reply.supervisor_pid, executable):
        await _replace_supervisor(folder, reply, executable, settings)
    deadline = asyncio.get_running_loop().time() + WORKER_START_TIMEOUT_S
    while True:
        try:
            return await asyncio.to_thread(
                control.upgrade,
                folder,
                executable=None,
                limits=limits,
                grace_s=grace_s,
                timeout_s=WORKER_START_TIMEOUT_S,
            )
        except DataPlaneBusyError:  # a worker that was taken over just now may still be handing over itself
            if asyncio.get_running_loop().time() > deadline:
                raise
            await asyncio.sleep(BUSY_RETRY_S)  # polls, because the supervisor cannot notify callers


async def _replace_supervisor(folder: Path, old_reply: Reply, executable: Path, settings: ProxyLimits) -> None:
    try:
        await asyncio.to_thread(
            control.upgrade_supervisor,
            folder,
            executable=executable,
            timeout_s=HELLO_TIMEOUT_S + WORKER_START_TIMEOUT_S,
        )
    except DataPlaneTooOldError:
        log.warning("the keeper cannot be replaced in place, ending it", extra={"pid": old_reply.supervisor_pid})
        supervisor.kill(old_reply.supervisor_pid, old_reply.supervisor_start_ticks)  # its worker keeps serving
        _, descriptor = await supervisor.find_or_start(folder, settings)
        os.close(descriptor)
        return
    new_reply = await _hello(folder)
    if new_reply.supervisor_generation == old_reply.supervisor_generation:
        raise DataPlaneError(
            "the data plane's supervisor did not start the new executable", fix="read keeper.log beside its socket"
        )


async def _hello(folder: Path) -> Reply:
    reply, descriptor = await asyncio.to_thread(
        control.hello, folder, timeout_s=HELLO_TIMEOUT_S + WORKER_START_TIMEOUT_S
    )
    os.close(descriptor)
    return reply
