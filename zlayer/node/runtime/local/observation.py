"""Determines a container's state from its bundle, the process table and the control groups, without calling any
program.

Processes are checked before the exit file: conmon writes that file before it exits, so "conmon has exited and there is
no file" is final.
"""

from pathlib import Path

import msgspec

from zlayer.base.units import format_exact_size
from zlayer.node.runtime.bundle.bundle import LOST_CODE, Bundle, Processes, Record
from zlayer.node.runtime.cgroups.cgroups import Cgroups
from zlayer.node.runtime.linux import pidfd
from zlayer.node.runtime.linux.pidfd import ProcessRef
from zlayer.node.runtime.linux.signals import signal_name
from zlayer.node.runtime.protocol import ContainerState, Exit, Phase

SIGKILL_CODE = 128 + 9


class ObservationContext(msgspec.Struct, frozen=True):
    """What an observation needs besides the container's own files."""

    cgroups: Cgroups
    state_root: Path  # `--root` of the OCI runtime
    boot_id: str
    now: float


def observe(
    bundle: Bundle,
    record: Record | None,
    container_exit: Exit | None,
    processes: Processes | None,
    context: ObservationContext,
) -> ContainerState:
    """Return the container's state. Leftovers without a record count as a stopped container without labels."""
    if record is None:
        unknown_exit = Exit(LOST_CODE, "lost: only leftovers of the container were found", context.now)
        return ContainerState(bundle.id, Phase.STOPPED, {}, exit=unknown_exit)
    log_path = Path(record.log_path)
    started_at = bundle.started_at()
    if container_exit is not None:
        return ContainerState(
            bundle.id, Phase.STOPPED, record.labels, started_at=started_at, exit=container_exit, log_path=log_path
        )
    phase = Phase.CREATED if processes is None or is_waiting_for_start(bundle.id, context.state_root) else Phase.RUNNING
    pid = None if processes is None else processes.init.pid
    return ContainerState(
        bundle.id,
        phase,
        record.labels,
        pid=pid,
        started_at=started_at,
        log_path=log_path,
        is_paused=context.cgroups.is_frozen(bundle.id),
    )


def read_exit(bundle: Bundle, record: Record, context: ObservationContext) -> Exit | None:
    """Return the exit that the exit file reports, or that follows from a reboot of the machine; None if there is
    none."""
    if record.boot_id != context.boot_id:
        return Exit(LOST_CODE, "lost: the machine was restarted", context.now)
    written = bundle.exit_code()
    if written is None:
        return None
    has_oom_kills = bundle.oom_file.exists() or context.cgroups.oom_kills(bundle.id) > 0
    explained = _explain(written[0], written[1], bundle, record, has_oom_kills=has_oom_kills)
    return msgspec.structs.replace(explained, has_oom_kills=has_oom_kills)


def find_exit(bundle: Bundle, record: Record, context: ObservationContext) -> Exit | None:
    """Return how the container exited; None while it has not, or while conmon is about to write the exit file."""
    processes = find_processes(bundle, context.cgroups)
    monitor = processes.monitor if processes is not None else _conmon_by_pid_file(bundle)
    has_ended = not (monitor is not None and pidfd.is_alive(monitor)) and not (
        processes is not None and pidfd.is_alive(processes.init)
    )
    written = read_exit(bundle, record, context)
    if written is not None:
        return written
    if not has_ended:
        return None
    if processes is None and bundle.started_at() is None:
        return Exit(LOST_CODE, "lost: its creation did not finish", context.now)
    return Exit(LOST_CODE, "lost: conmon ended before the container, and the exit code with it", context.now)


def find_processes(bundle: Bundle, cgroups: Cgroups) -> Processes | None:
    """Return the container's first process and its conmon. After a crash before zlayer's own note they come from the
    pid file."""
    noted = bundle.processes()
    if noted is not None:
        return noted
    pid = bundle.pid(bundle.pid_file)
    if pid is None or not cgroups.contains(bundle.id, pid):
        return None
    init = pidfd.find_process(pid)
    return None if init is None else Processes(init, _conmon_by_pid_file(bundle))


def is_waiting_for_start(container_id: str, state_root: Path) -> bool:
    """Whether a created container still waits for its start: runc and crun remove the FIFO when they start it."""
    return (state_root / container_id / "exec.fifo").exists()


def find_conmon(bundle: Bundle) -> ProcessRef | None:
    """Return the container's conmon if it runs."""
    noted = bundle.processes()
    return noted.monitor if noted is not None else _conmon_by_pid_file(bundle)


def _conmon_by_pid_file(bundle: Bundle) -> ProcessRef | None:
    """Find conmon by its pid file; accepted only if its command line names this bundle."""
    pid = bundle.pid(bundle.monitor_pid_file)
    ref = None if pid is None else pidfd.find_process(pid)
    if ref is None:
        return None
    try:
        arguments = Path(f"/proc/{ref.pid}/cmdline").read_bytes().split(b"\0")
    except (FileNotFoundError, ProcessLookupError):
        return None
    return ref if str(bundle.folder).encode() in arguments and pidfd.start_ticks(ref.pid) == ref.start_ticks else None


def _explain(code: int, at: float, bundle: Bundle, record: Record, *, has_oom_kills: bool) -> Exit:
    lost_because = bundle.lost_because() if code == LOST_CODE else None
    if lost_because is not None:
        return Exit(code, f"lost: {lost_because}", at)
    if code == 0:
        return Exit(0, "exited with code 0", at)
    number = code - 128 if 128 < code <= 128 + 64 else None
    killed_because = bundle.killed_because()
    if code == SIGKILL_CODE and killed_because is not None:
        return Exit(code, f"killed: {killed_because}", at, number)
    # One of its processes may have run out of memory long ago. Only an exit by KILL (or a shell's code for it) counts
    # as out of memory.
    if code == SIGKILL_CODE and has_oom_kills:
        limit = (
            "the machine's memory" if record.memory_bytes is None else f"limit {format_exact_size(record.memory_bytes)}"
        )
        return Exit(code, f"out of memory: {limit}", at, number, oom_killed=True)
    if number is not None:
        return Exit(code, f"ended by {signal_name(number)}", at, number)
    return Exit(code, f"exited with code {code}", at)
