"""Client of the supervisor's control socket (csrc/include/zl/control.h). Each call opens a connection and sends one
packet.
"""

import array
import contextlib
import errno
import fcntl
import itertools
import math
import os
import signal
import socket
from collections.abc import Iterator
from pathlib import Path

import msgspec

from zlayer.base import system_calls
from zlayer.config import MIB
from zlayer.errors import (
    DataPlaneBusyError,
    DataPlaneError,
    DataPlaneTooOldError,
    FormatTooNewError,
    RoutingRefusedError,
    RoutingSetAsideError,
)
from zlayer.node.dataplane import layout

SEALS = system_calls.F_SEAL_SEAL | system_calls.F_SEAL_SHRINK | system_calls.F_SEAL_GROW | system_calls.F_SEAL_WRITE
_ids = itertools.count(1)
_CODES = {
    value: name for name, value in vars(layout).items() if name.startswith("CONTROL_E") and isinstance(value, int)
}
_FAULTS = {
    value: name.removeprefix("SNAPSHOT_").replace("_", " ").lower()
    for name, value in vars(layout).items()
    if name.startswith("SNAPSHOT_BAD_")
}


class Reply(msgspec.Struct, frozen=True):
    """The supervisor's report about itself and its worker. `failed`: (index of the listener in the snapshot, errno)."""

    revision: int
    generation: int
    snapshot_bytes: int
    snapshot_crc32: int
    threads: int
    supervisor_pid: int
    worker_pid: int
    supervisor_start_ticks: int
    worker_start_ticks: int
    state: int
    listeners: int
    software: str
    failed: tuple[tuple[int, int], ...]
    supervisor_generation: int = 0  # how often the supervisor has replaced its own executable
    draining: int = 0  # old workers that still finish their requests
    set_aside_revision: int = 0  # of the last quarantined snapshot, which crashed workers or was refused by one
    worker_flags: int = 0
    max_connections: int = 0
    max_memory_mib: int = 0  # of the worker; 0: no limit
    tls_records: int = 0  # a CONTROL_TLS_RECORDS_…, as set at the worker's start; 0: the supervisor is older

    @property
    def is_confined(self) -> bool:
        """Whether the worker's system calls are filtered."""
        return bool(self.worker_flags & layout.CONTROL_WORKER_CONFINED)

    @property
    def takes_switches(self) -> bool:
        """Whether supervisor and worker read snapshots that turn buffering or load shedding off."""
        return bool(self.worker_flags & layout.CONTROL_WORKER_SWITCHES)

    @property
    def reads_unready(self) -> bool:
        """Whether supervisor and worker read snapshots that let `/.zlayer/ready` fail."""
        return bool(self.worker_flags & layout.CONTROL_WORKER_READS_UNREADY)

    @property
    def reads_congestion(self) -> bool:
        """Whether supervisor and worker read snapshots that keep the machine's congestion control."""
        return bool(self.worker_flags & layout.CONTROL_WORKER_READS_CONGESTION)

    @property
    def serves_http3(self) -> bool:
        """Whether supervisor and worker serve HTTP/3."""
        return bool(self.worker_flags & layout.CONTROL_WORKER_HTTP3)

    @property
    def has_own_records(self) -> bool:
        """Whether the worker itself encrypts TLS 1.3 records; otherwise libssl does."""
        is_refused = bool(self.worker_flags & layout.CONTROL_WORKER_TLS_REFUSED)
        return self.tls_records != layout.CONTROL_TLS_RECORDS_LIBSSL and not is_refused


def hello(folder: Path, *, timeout_s: float) -> tuple[Reply, int]:
    """Return the supervisor's report and the descriptor of the counters memfd, which the caller owns. Raises
    DataPlaneError.
    """
    reply, descriptors = _call(folder, layout.CONTROL_HELLO, 0, None, timeout_s)
    if len(descriptors) != 1:
        _close_all(descriptors)
        raise DataPlaneError("the data plane's supervisor sent no counters", where=str(folder))
    return reply, descriptors[0]


def send_snapshot(folder: Path, block: bytes, *, timeout_s: float) -> Reply:
    """Send the snapshot; return when every data thread routes by it. Raises DataPlaneError."""
    return _send_block(folder, layout.CONTROL_SNAPSHOT, block, timeout_s)


def check_snapshot(folder: Path, block: bytes, *, timeout_s: float) -> None:
    """Raise RoutingRefusedError if `send_snapshot` would refuse this snapshot; change nothing. Raises
    DataPlaneError.
    """
    _send_block(folder, layout.CONTROL_CHECK, block, timeout_s)


def _send_block(folder: Path, kind: int, block: bytes, timeout_s: float) -> Reply:
    descriptor = system_calls.memfd_create("zlayer-snapshot", allows_sealing=True)
    try:
        view = memoryview(block)
        while view:
            view = view[os.write(descriptor, view) :]
        fcntl.fcntl(descriptor, system_calls.F_ADD_SEALS, SEALS)
        reply, extra = _call(folder, kind, 0, descriptor, timeout_s)
    finally:
        os.close(descriptor)
    _close_all(extra)
    return reply


def observe(folder: Path, *, timeout_s: float) -> tuple[int, int, int]:
    """Return descriptors of the ring, of its eventfd and of the flight recorder; the caller owns them.

    Raises DataPlaneError, also for a supervisor that is too old to have them.
    """
    _, descriptors = _call(folder, layout.CONTROL_OBSERVE, 0, None, timeout_s)
    if len(descriptors) != 3:
        _close_all(descriptors)
        raise DataPlaneError("the data plane's supervisor sent no event ring", where=str(folder))
    ring, event, recorder = descriptors
    return ring, event, recorder


def reopen_log(folder: Path, *, timeout_s: float) -> None:
    """Reopen the access log after its file was renamed (log rotation). Raises DataPlaneError, also when no log is
    written.
    """
    _, extra = _call(folder, layout.CONTROL_REOPEN_LOG, 0, None, timeout_s)
    _close_all(extra)


def set_buffer(folder: Path, files: Path, *, max_bytes: int, reserve_bytes: int, timeout_s: float) -> None:
    """Let workers buffer bodies in unlinked files of the folder `files`: `max_bytes` together, and only while
    `reserve_bytes` of its disk stay free. Raises DataPlaneError, OSError."""
    mib = math.ceil(reserve_bytes / MIB) << 32 | max_bytes // MIB
    with _opened(files) as descriptor:
        _, extra = _call(folder, layout.CONTROL_BUFFER, mib, descriptor, timeout_s)
    _close_all(extra)


def shutdown(folder: Path, *, grace_s: float, timeout_s: float) -> Reply:
    """Ask supervisor and worker to exit after at most `grace_s`. Raises DataPlaneError."""
    reply, extra = _call(folder, layout.CONTROL_SHUTDOWN, round(grace_s * 1000), None, timeout_s)
    _close_all(extra)
    return reply


class WorkerLimits(msgspec.Struct, frozen=True):
    """Limits for a new worker; 0: the same as the current worker's."""

    threads: int = 0
    max_connections: int = 0
    max_memory_mib: int = 0
    tls_records: int = 0  # a CONTROL_TLS_RECORDS_…


UNCHANGED = WorkerLimits()


def upgrade(folder: Path, *, executable: Path | None, limits: WorkerLimits, grace_s: float, timeout_s: float) -> Reply:
    """Hand over to a new worker; return when it serves and the old one accepts no more connections.

    `executable` None: the supervisor's own. After any error the old worker keeps serving. Raises DataPlaneError.
    """
    arg = round(grace_s * 1000)
    with _opened(executable) as descriptor:
        reply, extra = _call(folder, layout.CONTROL_UPGRADE, arg, descriptor, timeout_s, limits)
    _close_all(extra)
    return reply


def upgrade_supervisor(folder: Path, *, executable: Path | None, timeout_s: float) -> Reply:
    """Replace the supervisor's program in place by `executable` (None: its own, restarted).

    Returns just before the replacement; the new program answers the next call. Raises DataPlaneError.
    """
    with _opened(executable) as descriptor:
        reply, extra = _call(folder, layout.CONTROL_UPGRADE_KEEPER, 0, descriptor, timeout_s)
    _close_all(extra)
    return reply


@contextlib.contextmanager
def _opened(path: Path | None) -> Iterator[int | None]:
    if path is None:
        yield None
        return
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _call(
    folder: Path, kind: int, arg: int, descriptor: int | None, timeout_s: float, limits: WorkerLimits = UNCHANGED
) -> tuple[Reply, list[int]]:
    """Send one request; return the reply and the descriptors that came with it."""
    path = folder / layout.CONTROL_SOCKET
    request_id = next(_ids)
    head = (layout.CONTROL_MAGIC, layout.CONTROL_VERSION, kind, request_id)
    packet = layout.CONTROL_REQUEST.pack(*head, arg, *msgspec.structs.astuple(limits))
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as channel:
        channel.settimeout(timeout_s)
        try:
            channel.connect(str(path))
            ancillary = (
                [] if descriptor is None else [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", [descriptor]))]
            )
            channel.sendmsg([packet], ancillary)
            raw, extra = _receive(channel)
        except TimeoutError as exc:
            raise DataPlaneError(
                f"the data plane's supervisor did not answer within {timeout_s:g} s", where=str(path)
            ) from exc
        except OSError as exc:
            raise DataPlaneError(
                "the data plane's supervisor does not answer", where=str(path), why=exc.strerror or str(exc)
            ) from exc
    try:
        return _decode(raw, request_id, path), extra
    except BaseException:
        _close_all(extra)
        raise


def _receive(channel: socket.socket) -> tuple[bytes, list[int]]:
    raw, ancillary, _, _ = channel.recvmsg(
        layout.CONTROL_REPLY.size, socket.CMSG_SPACE(4 * array.array("i").itemsize), socket.MSG_CMSG_CLOEXEC
    )
    descriptors = array.array("i")
    for level, kind, data in ancillary:
        if level == socket.SOL_SOCKET and kind == socket.SCM_RIGHTS:
            descriptors.frombytes(data[: len(data) - len(data) % descriptors.itemsize])
    return raw, list(descriptors)


def _decode(raw: bytes, request_id: int, path: Path) -> Reply:
    if len(raw) != layout.CONTROL_REPLY.size:
        raise DataPlaneError(
            "the data plane's supervisor sent a truncated answer", where=str(path), why=f"{len(raw)} bytes"
        )
    fields = dict(zip(layout.CONTROL_REPLY_FIELDS, layout.CONTROL_REPLY.unpack(raw), strict=True))
    if fields["head_magic"] != layout.CONTROL_MAGIC or fields["head_request_id"] != request_id:
        raise DataPlaneError("the data plane's supervisor answered another request", where=str(path))
    code, detail = fields["code"], fields["detail"]
    if code == layout.CONTROL_ENEWER:
        raise FormatTooNewError(
            f"zlayer-dataplane speaks version {fields['head_version']}, this build {layout.CONTROL_VERSION}",
            where=str(path),
            fix="upgrade zlayer-dataplane first",
        )
    if code != layout.CONTROL_OK:
        why = _CODES.get(code, str(code)).removeprefix("CONTROL_E").lower()
        if code == layout.CONTROL_ESNAPSHOT:
            why = f"snapshot refused: {_FAULTS.get(detail, str(detail))}"
        elif code == layout.CONTROL_EUPGRADE:
            why = f"the new worker did not start ({_exit_text(detail)}); the old one keeps serving"
        elif code == layout.CONTROL_EASIDE:
            why = "this snapshot is quarantined: it crashed or was refused by the worker; the previous one stays in use"
        elif code in (layout.CONTROL_ESYSTEM, layout.CONTROL_EFD):
            why += f": {os.strerror(detail)}"
        is_refused = code == layout.CONTROL_EASIDE and detail == errno.EPROTO  # otherwise workers crashed
        kind = RoutingSetAsideError if is_refused else _ERRORS.get(code, DataPlaneError)
        raise kind("the data plane refused the request", where=str(path), why=why, fix=_FIXES.get(code, ""))
    failed = tuple(
        (fields[f"failed{index}_listener"], fields[f"failed{index}_error"])
        for index in range(min(fields["failed_count"], layout.CONTROL_MAX_FAILED))
    )
    software = fields["software"].rstrip(b"\0").decode(errors="replace")
    plain = {name: fields[name] for name in Reply.__struct_fields__ if name not in ("failed", "software")}
    return Reply(**plain, software=software, failed=failed)


def _exit_text(detail: int) -> str:
    """Describe how a worker exited: `detail` is its exit status, or the negated signal, or 0 for a timeout."""
    if detail == 0:
        return "it was not ready in time"
    return f"exit status {detail}" if detail > 0 else f"killed by {signal.Signals(-detail).name}"


_ERRORS: dict[int, type[DataPlaneError]] = {
    layout.CONTROL_EBUSY: DataPlaneBusyError,
    layout.CONTROL_ETYPE: DataPlaneTooOldError,
    layout.CONTROL_ESNAPSHOT: RoutingRefusedError,
}
_FIXES = {
    layout.CONTROL_EBUSY: "an upgrade is in progress, or old workers still finish their connections: try again later",
    layout.CONTROL_EASIDE: "read keeper.log beside the socket and report the bug; the next routing change is tried",
    layout.CONTROL_EUPGRADE: "read keeper.log beside the socket",
    layout.CONTROL_EFORMAT: "this zlayer-dataplane is older than the running one: stop the data plane, then start it",
    layout.CONTROL_ETYPE: "upgrade zlayer-dataplane: the running one does not know this request",
}


def _close_all(descriptors: list[int]) -> None:
    for descriptor in descriptors:
        os.close(descriptor)
