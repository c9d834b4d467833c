"""Starts and stops this server's etcd.

etcd runs independently of the control process, whose successor finds it again.
"""

import asyncio
import contextlib
import logging
import os
import secrets
import shutil
import signal
from pathlib import Path

from zlayer.base import system_calls
from zlayer.base.files import make_folder, remove_tree, sync_folder, write_atomically
from zlayer.base.pids import open_pid
from zlayer.base.process import run
from zlayer.config import StoreLimits
from zlayer.control.members.command_core import MemberFiles, build_command
from zlayer.control.members.divergence_core import Fault
from zlayer.errors import HostError, MissingToolError, ProcessFailedError, StoreCorruptError
from zlayer.model.cluster import MemberRecord
from zlayer.model.etcd_versions_core import (
    EtcdProgram,
    Version,
    check_data,
    find_version_problem,
    parse_version,
    read_version,
)
from zlayer.model.platform import this_platform

log = logging.getLogger(__name__)

PROGRAM = "etcd"
_FOLDERS = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"  # searched even if they are not in the PATH
VERSION_S = START_S = 20.0
END_S = 10.0  # time from SIGTERM to SIGKILL; etcd loses no data either way
LOG_CAP_BYTES = 4 << 20
# etcd exits with these errors if its data differs from a peer's, or lacks entries that it has acknowledged
_DATA_ERRORS: dict[bytes, Fault] = {
    b"found data inconsistency with peers": "diverged",
    b"Was the raft log corrupted, truncated, or lost?": "outdated",
}
_NOT_PUBLISHED = b"failed to publish local member"  # logged every 7 s; etcd serves no client until that has worked
# Starts etcd in the background, not as a child of the control process, and writes its PID to a file. Its log is opened
# for appending, so that it can be truncated while etcd runs.
_START_IN_BACKGROUND = 'cd / && pid=$1 && shift && { "$@" >>"$0" 2>&1 & } && echo $! >"$pid"'


async def find_program(before: Version | None = None) -> EtcdProgram:
    """Return the first etcd in the PATH that may be used. `before` is the version that wrote the data.

    Raises MissingToolError, or HostError when all installed versions are unsuitable.
    """
    folders = dict.fromkeys([*os.get_exec_path(), *_FOLDERS.split(":")])
    # error of the first program, which is the one that the operator expects to be used
    refused: HostError | None = None
    for path in filter(None, (shutil.which(PROGRAM, path=folder) for folder in folders)):
        output = (await run([path, "--version"], timeout_s=VERSION_S, env=_environment())).stdout
        try:
            version = read_version(output.decode(errors="replace"))
            program = EtcdProgram(path, version, find_version_problem(version, path))
            if before is not None:
                check_data(before, program)
        except HostError as exc:
            refused = refused or exc
            continue
        return program if refused is None else program._replace(doubt=f"not the first in the PATH: {refused}")
    raise refused or MissingToolError(
        "etcd is not installed on this machine",
        why="several servers keep their state in it",
        fix="apt-get install etcd-server, or copy a newer etcd to /usr/local/bin; its systemd service is not needed",
    )


def _environment() -> dict[str, str]:
    """Return a minimal environment. etcd reads ETCD_… variables, and those of this process may be meant for another
    etcd."""
    environment = {"PATH": os.defpath, "HOME": "/"}
    architecture = this_platform().architecture
    if architecture != "amd64":  # etcd 3.4 refuses to run on other architectures without this variable
        environment["ETCD_UNSUPPORTED_ARCH"] = architecture
    return environment


class MemberProcess:
    """The etcd process for one data folder."""

    def __init__(self, files: MemberFiles, limits: StoreLimits) -> None:
        self._files = files
        self._limits = limits
        self._log_offset = 0  # size of etcd's log at the last call of `start`

    async def start(self, record: MemberRecord, *, is_forced: bool = False) -> bool:
        """Start etcd unless it is running. Return whether it was started. Raises MissingToolError, HostError,
        OSError."""
        if self.is_running():
            self._log_offset = self._measure_log()
            return False
        program = await find_program(await asyncio.to_thread(last_version, self._files))
        if program.doubt:
            log.info("etcd should be upgraded", extra={"program": program.path, "why": program.doubt})
        make_folder(self._files.data)  # etcd refuses a folder that other users may read
        self._cut_log()
        self._log_offset = self._measure_log()
        await asyncio.to_thread(write_atomically, self._files.version, f"{program.version_text}\n".encode())
        # Members that begin together derive the cluster's ID from the same token.
        token = secrets.token_hex(8) if len(record.began_with) <= 1 else ""
        argv = build_command(program, self._files, record, self._limits, token=token, is_forced=is_forced)
        shell_command = ["sh", "-c", _START_IN_BACKGROUND, str(self._files.log), str(self._files.pid), *argv]
        await run(shell_command, timeout_s=START_S, env=_environment(), is_vital=True)
        log.info("etcd started", extra={"pid": self._pid(), "program": program.path})
        return True

    def is_running(self) -> bool:
        """Whether etcd runs."""
        if (running := self._open_pidfd()) is not None:
            os.close(running)
        return running is not None

    def has_option(self, option: str) -> bool:
        """Whether the running etcd was started with this `--name=value`."""
        return option.encode() in self._read_argv(self._pid())

    async def ended(self) -> None:
        """Wait until etcd is not running."""
        running = self._open_pidfd()
        if running is not None:
            try:
                await _wait_readable(running)
            finally:
                os.close(running)

    async def end(self) -> None:
        """Stop etcd, with SIGKILL if it takes too long. Raises ProcessFailedError."""
        running = self._open_pidfd()
        if running is None:
            return
        try:
            for number in (signal.SIGTERM, signal.SIGKILL):
                with contextlib.suppress(ProcessLookupError):
                    system_calls.pidfd_send_signal(running, number)
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(END_S):
                        await _wait_readable(running)
                    return
        finally:
            os.close(running)
        raise ProcessFailedError("etcd does not stop", where=str(self._files.folder), fix="check the kernel log: dmesg")

    def last_words(self) -> str:
        """Return the last line of etcd's log, or the panic before its last stack trace, for error messages."""
        if not self._files.log.exists():
            return ""
        logged = self._files.log.read_text(errors="replace").strip()
        last = logged.rpartition("\n")[2]
        if last.startswith("\t") and (start := logged.rfind("\npanic: ")) >= 0:  # Go indents the frames of a stack
            last = logged[start + 1 :].partition("\n")[0]
        return last[-500:]

    def read_data_fault(self) -> Fault | None:
        """Return why etcd has exited, if its data does not fit that of another member. Blocks."""
        if self.is_running():
            return None
        logged = self._read_log_since_start()
        return next((fault for error, fault in _DATA_ERRORS.items() if error in logged), None)

    def read_last_write(self) -> int:
        """Return when etcd last wrote to its data, in nanoseconds. Blocks."""
        times = [0]
        for path in self._files.data.glob("member/*/*"):
            with contextlib.suppress(FileNotFoundError):  # etcd renames and deletes files
                times.append(path.stat().st_mtime_ns)
        return max(times)

    def count_failed_publications(self) -> int:
        """Return how often etcd has failed to announce its start through Raft. Blocks."""
        return self._read_log_since_start().count(_NOT_PUBLISHED)

    def _read_log_since_start(self) -> bytes:
        if not self._files.log.exists():
            return b""
        with self._files.log.open("rb") as file:
            file.seek(max(self._log_offset, self._measure_log() - LOG_CAP_BYTES))
            return file.read()

    def _pid(self) -> int:
        try:
            return int(self._files.pid.read_text())
        except (FileNotFoundError, ValueError):
            return 0

    def _open_pidfd(self) -> int | None:
        """Return a pidfd of etcd. None: it is not running.

        The PID may have been reused, so the command line is checked, too.
        """
        pid = self._pid()
        if pid <= 0:
            return None
        try:
            descriptor = open_pid(pid)
        except ProcessLookupError:
            return None
        if f"--data-dir={self._files.data}".encode() in self._read_argv(pid):
            return descriptor
        os.close(descriptor)
        return None

    def _read_argv(self, pid: int) -> list[bytes]:
        try:
            return Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
        except OSError:
            return []

    def _cut_log(self) -> None:
        if self._measure_log() > LOG_CAP_BYTES:
            os.truncate(self._files.log, 0)

    def _measure_log(self) -> int:
        return self._files.log.stat().st_size if self._files.log.exists() else 0


async def _wait_readable(descriptor: int) -> None:
    loop, over = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(descriptor, over.set)
    try:
        await over.wait()
    finally:
        loop.remove_reader(descriptor)


def last_version(files: MemberFiles) -> Version | None:
    """Return the version of etcd that wrote a member's data. None: there is no data, or its version is unknown."""
    with contextlib.suppress(OSError):
        return parse_version(files.version.read_text())
    from zlayer.store.etcd import DataFile  # imported here because gRPC takes 10 MB of memory

    with contextlib.suppress(OSError, StoreCorruptError):  # etcd itself reports damaged data
        return parse_version(DataFile(files.records).cluster_version())
    return None


def set_data_aside(files: MemberFiles, fault: Fault) -> None:
    """Rename the data of a stopped etcd that must be replaced. Raises OSError."""
    kept = files.diverged if fault == "diverged" else files.outdated
    if kept.exists():
        remove_tree(kept)
    files.data.rename(kept)
    sync_folder(files.folder)


def remove_outdated_data(files: MemberFiles) -> None:
    """Delete outdated data once a new member has started. Raises OSError."""
    if files.outdated.exists() and _has_log(files):
        remove_tree(files.outdated)


def describe_lost_changes(files: MemberFiles) -> str:
    """Return the warning that lasts until an operator deletes the diverged data; empty: there is none. Blocks."""
    if not files.diverged.exists():
        return ""
    return (
        "its copy differed from that of the other servers, and was replaced. If one of those has booted from a "
        "snapshot, the deploys, variables, secrets and revoked tokens since that snapshot may be undone; "
        f"try: repeat such changes, then on that server: rm -r {files.diverged}"
    )


def must_rejoin(files: MemberFiles) -> bool:
    """Whether the data was set aside, and no new member has started since."""
    return (files.diverged.exists() or files.outdated.exists()) and not files.former.exists() and not _has_log(files)


def _has_log(files: MemberFiles) -> bool:
    return (files.data / "member" / "wal").exists()


def check_filled(files: MemberFiles, record: MemberRecord) -> None:
    """Raise HostError for a member whose data is missing. It has forgotten its votes, so it must never start again
    under its old ID."""
    if files.former.exists():
        raise HostError(
            "this server's state is incomplete",
            where=str(files.former),
            why="zlayer cluster force-leader was interrupted",
            fix="run it again: zlayer cluster force-leader",
        )
    if record.id and not _has_log(files):
        raise HostError(
            "this server's copy of the store is missing",
            where=str(files.data),
            why="its disk was replaced or emptied; the other servers have the state",
            fix=f"on another server: zlayer node rm {record.node} --force; here: remove {files.folder}, and join again",
        )
