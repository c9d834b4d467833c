"""Runs restic, which stores backups encrypted and deduplicated.

Address, password and credentials are in its environment, because arguments can be read by every user of the machine.
"""

import asyncio
import contextlib
import fcntl
import hashlib
import logging
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import Any, Self
from urllib.parse import quote
from weakref import WeakValueDictionary

import msgspec

from zlayer.base import system_calls
from zlayer.base.aio import cancel_and_wait, read_pipe, write_pipe
from zlayer.base.process import Child, run
from zlayer.errors import BackupTargetError, ConflictError, DataBackupError, MissingToolError, ProcessFailedError
from zlayer.model.storage.data import NO_REPOSITORY, Repository
from zlayer.model.storage.lineage_core import Stamped
from zlayer.node.agent.data.restic_core import (
    DAILY_CAP,
    LOCKED,
    WRONG_PASSWORD,
    advise,
    describe_exit,
    find_lost_file,
    find_reason,
    name_failure,
)
from zlayer.node.agent.data.snapshots_core import Snapshot
from zlayer.node.agent.data.storage_core import escape

log = logging.getLogger(__name__)

STALL_S = 300.0  # restic waits without limit for a target that accepts connections and does not answer
CHECK_EVERY_S = 5.0
MIN_PROGRESS_BYTES = 64 << 10  # attempts to reconnect transfer less
# restic 0.14 sometimes waits forever after a folder became full: no thread is left that takes the last pack
SILENT_S = 10.0
PACK_BYTES = 24 << 20  # largest file of restic: 16 MiB and one more part of up to 8 MiB
KILL_AFTER_S = 10.0
LOCKED_S = 600.0  # longest wait for another restic that removes data from the repository
LOCKED_RETRY_S = 0.5  # first pause; doubles, because each start costs 0.3 s of CPU for the password
LOCKED_RETRY_MAX_S = 10.0
PIECE_BYTES = 256 << 10
PIPE_BYTES = 1 << 20  # the default of /proc/sys/fs/pipe-max-size
OUTPUT_BYTES = 1 << 20  # only the end of longer output is read
RESULT_BYTES = 256 << 20  # a list of snapshots has about 500 bytes for each
INCOMPLETE = 3  # exit code of `restic backup` when some files could not be read
HOST = "zlayer"  # one host name for all nodes, so that restic finds the previous backup
# Low priority, and the end of zlayer interrupts restic: otherwise restic would store half a dump as a snapshot
PREFIX = ("setpriv", "--pdeathsig", "INT", "nice", "-n", "10", "ionice", "-c", "2", "-n", "7")
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
DIG_S = 3600.0
_READING = ("snapshots", "dump", "restore", "stats", "cat")
_NO_SPARSE = "unknown flag: --sparse"  # before restic 0.15
# Arguments of find(1). A new hole changes a file's time, and would remove the privileges of a program.
_DIG_HOLES = (
    *("-type", "f", "-size", "+16M", "!", "-perm", "/6111", "-exec", "sh", "-c"),
    'for file; do at=$(stat -c %y "$file"); fallocate --dig-holes "$file"; touch -m -d "$at" "$file"; done',
    *("sh", "{}", "+"),
)
_READ = re.compile(r"^processed \d+ files, ([\d.]+) ([KMGT]?i?B) in", re.MULTILINE)
_REFUSED = re.compile(rf"signature we calculated|Access Key Id|{DAILY_CAP}")
_NO_BUCKET = re.compile(r"specified bucket does not exist")
# restic repeats a failed upload for 15 minutes, even when the target is full
_RETRIED = re.compile(r"returned error, retrying after [^:]+: (.+)")
_TEMPORARY = "restic-temp-"  # name of the files that restic writes before it uploads them
_CACHE = "/backup-cache/"  # Paths.backup_cache
_FULL = re.compile(
    r"no space left|(bucket|disk) quota|QuotaExceeded|storage.cap|minimum free drive|\b507\b|insufficient storage",
    re.IGNORECASE,
)
_UNITS = {"B": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30, "TiB": 1 << 40}
_SAVED = re.compile(r"^snapshot ([0-9a-f]+) saved$", re.MULTILINE)
_STORED = re.compile(r"\(([\d.]+) ([KMGT]?i?B) +stored\)")  # missing before restic 0.14

# By address. Two tasks that replace a password at the same time would remove each other's keys
_replacing: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
_as_node: list[str] = []  # precedes restic's command, see `lock_as`
# Not every distribution has hostname(1). Python ignores SIGPIPE, and restic would inherit that.
_SET_HOST = (
    "import _signal, _socket, os, sys; _socket.sethostname(sys.argv[1]); "
    "_signal.signal(_signal.SIGPIPE, _signal.SIG_DFL); os.execvp(sys.argv[2], sys.argv[2:])"
)


def lock_as(node: str) -> None:
    """Let each restic of this process run in a UTS namespace, with the node's ID in its host name.

    restic removes a lock with its own host name if the PID does not exist, so two machines of one name would prune each
    other's running backups. The machine's ID distinguishes a restored server from its original.
    """
    machine = socket.gethostname().encode()
    with contextlib.suppress(OSError):
        machine += Path("/etc/machine-id").read_bytes()
    name = f"{node[:50]}-{hashlib.sha256(machine).hexdigest()[:8]}"
    _as_node[:] = ("unshare", "--uts", sys.executable, "-I", "-S", "-c", _SET_HOST, name)


class Stored(msgspec.Struct, frozen=True):
    """A snapshot that restic has written."""

    snapshot: str
    stored_bytes: int | None
    read_bytes: int  # rounded to four digits


class _Key(msgspec.Struct, frozen=True):
    """A password of a repository."""

    id: str
    current: bool = False  # it has opened the repository for this listing


class Restic:
    """One repository."""

    def __init__(self, repository: Repository, cache: Path, *, stall_s: float = STALL_S) -> None:
        """`cache`: a folder for copies of the repository's index. `stall_s`: time without progress until restic is
        stopped."""
        self._repository = repository
        self._cache = cache
        self._earlier_passwords = (*repository.former_passwords, *repository.kept_passwords)
        self._environment = _environment(repository, cache)
        self._stall_s = stall_s

    async def prepare(self, *, may_create: bool = False) -> None:
        """Replace the password of an earlier recovery key, and remove locks that killed processes of this machine left.

        `may_create`: create the repository if it does not exist. Nothing else may create it at the same time, which
        would damage it. Raises DataBackupError, MissingToolError.
        """
        if self._repository.is_read_only and not may_create:
            return
        try:
            await self.run("unlock")
        except DataBackupError as exc:
            if NO_REPOSITORY in exc.why and may_create:
                await self.run("init")
                if self._repository.ancestor_password:
                    await self._add_password(self._repository.ancestor_password)
            elif WRONG_PASSWORD not in exc.why or not self._earlier_passwords:
                raise
            else:
                await self.update_passwords()

    async def update_passwords(self) -> None:
        """Let the present password open the repository. If a former one still does, remove all others. Raises
        DataBackupError, MissingToolError."""
        async with _replacing.setdefault(self._repository.address, asyncio.Lock()):
            for password in self._earlier_passwords:
                earlier = Restic(msgspec.structs.replace(self._repository, password=password), self._cache)
                if keys := await earlier._list_keys():
                    own = {key.id for key in await self._list_keys() if key.current}
                    if not own:
                        await earlier._add_password(self._repository.password)
                    if password in self._repository.former_passwords:
                        # The former password goes last, so that an interrupted removal is repeated
                        for key in sorted((key for key in keys if key.id not in own), key=lambda key: key.current):
                            await self.run("key", "remove", key.id)
                    return
            await self.run("unlock")  # another task or node may have replaced the password meanwhile

    async def _list_keys(self) -> Sequence[_Key]:
        """Return the repository's keys; none if the password is wrong."""
        try:
            return msgspec.json.decode(await self.run("key", "list", "--json"), type=list[_Key])
        except DataBackupError as exc:
            if WRONG_PASSWORD in exc.why:
                return ()
            raise

    async def _add_password(self, password: str) -> None:
        async with self._process(("key", "add", "--new-password-file", "/dev/stdin"), has_input=True) as adding:
            await adding.write(password.encode())
            await adding.finish()

    async def run(self, *argv: str, locked_s: float = LOCKED_S) -> str:
        """Run a command and return its output. Waits at most `locked_s` while the repository is locked. Raises
        DataBackupError, MissingToolError."""
        async with self._process(argv, locked_s=locked_s) as process:
            return await process.finish()

    def _process(self, argv: Sequence[str], env: Mapping[str, str] | None = None, **options: Any) -> "ResticProcess":
        """Raises ConflictError for a command that would change a read-only repository."""
        if self._repository.is_read_only:
            if argv[0] not in _READING:
                raise ConflictError("a rehearsal changes nothing at a backup target", fix="do this on production")
            argv, options["former_passwords"] = (*argv, "--no-lock"), self._earlier_passwords
        return ResticProcess(argv, {**self._environment, **(env or {})}, self._stall_s, **options)

    async def list(self, *options: str) -> Sequence[Snapshot]:
        """Return the snapshots of all writers. Raises DataBackupError, MissingToolError."""
        argv = ("snapshots", "--json", "--no-lock", *options)  # a machine that died during `prune` has left its lock
        try:
            listed = await self.run(*argv)
        except DataBackupError as exc:
            if WRONG_PASSWORD not in exc.why or self._repository.is_read_only:
                raise
            await self.prepare()  # the recovery key was replaced
            listed = await self.run(*argv)
        try:
            return msgspec.json.decode(listed, type=list[Snapshot] | None) or []
        except ValueError as exc:  # restic 0.14 prints its retries among the list
            raise DataBackupError("restic's list of snapshots cannot be read", why=listed[:300]) from exc

    async def forget(self, listed: Mapping[str, Stamped], *, locked_s: float = LOCKED_S) -> None:
        """Remove the snapshots with these IDs as far as the lineage allows, and the data that only they use."""
        lineage, now = self._repository.lineage, time.time()
        if allowed := sorted(name for name, one in listed.items() if lineage.may_remove(one, now)):
            await self.run("forget", "--prune", *allowed, locked_s=locked_s)

    @contextlib.asynccontextmanager
    async def unless_locked(self) -> AsyncIterator[None]:
        """Give up a removal with `locked_s=0` if the repository is locked, as by a killed server. `unlock` removes only
        the locks that restic calls stale, so a later removal succeeds."""
        try:
            yield
        except DataBackupError as exc:
            if LOCKED not in exc.why:
                raise
            log.info("nothing removed from a locked repository", extra={"why": exc.why})
            await self.run("unlock", locked_s=0.0)

    async def restore(self, snapshot: str, folder: Path) -> None:
        """Write a snapshot's files to a folder that nothing else uses, with holes in place of zeros. Raises
        DataBackupError, MissingToolError."""
        try:
            await self.run("restore", snapshot, "--target", str(folder), "--sparse")
        except DataBackupError as exc:
            if _NO_SPARSE not in exc.why:
                raise
            await self.run("restore", snapshot, "--target", str(folder))
            with contextlib.suppress(ProcessFailedError):  # the files are correct, with or without holes
                await run(("find", str(folder), *_DIG_HOLES), timeout_s=DIG_S, env={"PATH": PATH})

    def save(self, file: str, tags: Sequence[str]) -> "ResticProcess":
        """Return a process that stores what is written to it as a snapshot with one file."""
        tag_words = [word for tag in (*tags, *self._repository.tags) for word in ("--tag", tag)]
        argv = ("backup", "--stdin", "--stdin-filename", file, "--host", HOST, *tag_words)
        # One dump is hardly faster with several threads, which cost 5 to 11 % more CPU, and more memory
        return self._process(argv, {"GOMAXPROCS": "1"}, has_input=True)

    async def save_folder(
        self, folder: Path, tags: Sequence[str], *, leave_out: Sequence[str], is_live: bool
    ) -> Stored:
        """Store a folder under its name. `is_live`: files that disappear or cannot be read meanwhile are left out.

        Raises DataBackupError.
        """
        async with self.folder_process(folder, tags, leave_out=leave_out) as process:
            return await process.finish_saving(is_incomplete_allowed=is_live)

    def folder_process(self, folder: Path, tags: Sequence[str], *, leave_out: Sequence[str]) -> "ResticProcess":
        """Return a process that stores a folder under its name. `leave_out`: patterns of paths in the folder."""
        words = [word for tag in (*tags, *self._repository.tags) for word in ("--tag", tag)]
        words += [word for name in leave_out for word in ("--exclude", f"{escape(str(folder))}/{name}")]
        argv = ("backup", "--host", HOST, *words, folder.name)
        return self._process(argv, folder=folder.parent)

    def read(self, snapshot: str, file: str) -> "ResticProcess":
        """Return a process from which the file in a snapshot can be read."""
        return self._process(("dump", snapshot, f"/{file}"), has_output=True)

    async def stream(self, snapshot: str, file: str, *, locks: bool = True) -> AsyncGenerator[bytes, None]:
        """Yield the file in a snapshot. Raises DataBackupError, also after the last piece, MissingToolError."""
        argv = ("dump", *(() if locks else ("--no-lock",)), snapshot, f"/{file}")
        async with self._process(argv, has_output=True) as reading:
            async for piece in reading.read():
                yield piece
            await reading.finish()


class ResticProcess:
    """A running restic. Leaving the context before `finish` interrupts it: then it stores no snapshot.

    `forget` locks the repository, and then every other restic exits before it reads its input or writes output. It is
    started again until the lock is removed, as `--retry-lock` does since restic 0.16.
    """

    def __init__(
        self,
        argv: Sequence[str],
        environment: Mapping[str, str],
        stall_s: float,
        *,
        has_input: bool = False,
        has_output: bool = False,
        folder: Path | None = None,
        locked_s: float = LOCKED_S,
        former_passwords: Sequence[str] = (),
    ) -> None:
        """`former_passwords` are tried in turn if the password is wrong; only for a command without input."""
        self._passwords = list(former_passwords)
        self._argv = ("restic", *argv)
        self._environment = environment
        self._stall_s = stall_s
        self._has_input, self._has_output = has_input, has_output
        self._folder = folder
        self._input = self._output = -1
        self._is_waiting = False  # for the caller, who has nothing to write yet or does not read
        self._is_stalled = self._is_full = False
        self._refusal = ""  # an error of the target that restic would repeat for 15 minutes
        self._locked_until = time.monotonic() + locked_s
        self._retry_s = LOCKED_RETRY_S
        self._unread: bytearray | None = bytearray()  # input for another start; None: restic has begun to read

    async def __aenter__(self) -> Self:
        if shutil.which("restic", path=PATH) is None:
            raise MissingToolError(
                "restic is not installed on the node that has the data",
                why="it makes the backups of databases and volumes",
                fix="type there: zlayer setup, or apt-get install restic",
            )
        self._text = system_calls.memfd_create("restic")
        self._result = system_calls.memfd_create("restic-result")  # apart from warnings, also of ssh and rclone
        self._start()
        self._watchdog = asyncio.create_task(self._watch(), name="restic watchdog")
        return self

    def _start(self) -> None:
        with contextlib.ExitStack() as stack:
            stdin, stdout = subprocess.DEVNULL, self._result
            if self._has_input:
                stdin, self._input = _create_pipe(stack)
            if self._has_output:
                self._output, stdout = _create_pipe(stack, is_read=True)
            self._child = Child(
                (*PREFIX, *_as_node, *self._argv),
                stdin=stdin,
                stdout=stdout,
                stderr=self._text,
                env=self._environment,
                cwd=self._folder,
            )

    def _restart(self) -> None:
        self._close_pipes()
        for printed in (self._text, self._result):
            os.ftruncate(printed, 0)
            os.lseek(printed, 0, os.SEEK_SET)
        self._start()

    async def _start_again(self) -> bool:
        """Wait for the exit. If the repository was locked, start restic again with the same input, and return True."""
        if self._passwords and await self._child.wait() != 0 and WRONG_PASSWORD in self._printed():
            self._environment = {**self._environment, "RESTIC_PASSWORD": self._passwords.pop(0)}
            self._restart()
            return True
        while (
            await self._child.wait() != 0
            and LOCKED in self._printed()
            and self._unread is not None
            and not (self._is_stalled or self._is_full)
            and time.monotonic() < self._locked_until
        ):
            await asyncio.sleep(self._retry_s)
            self._retry_s = min(2 * self._retry_s, LOCKED_RETRY_MAX_S)
            with contextlib.suppress(DataBackupError):  # a killed process may have left the lock
                async with ResticProcess(("unlock",), self._environment, self._stall_s) as unlocking:
                    await unlocking.finish()
            self._restart()
            with contextlib.suppress(BrokenPipeError):
                if self._unread:
                    await write_pipe(self._input, bytes(self._unread))
                return True
        return False

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            await cancel_and_wait(self._watchdog)
            await asyncio.shield(self._stop())
        finally:
            # Not before restic has exited: the end of its input would complete the snapshot
            self._close_pipes()
            os.close(self._text)
            os.close(self._result)

    @property
    def pid(self) -> int:
        """restic's PID."""
        return self._child.pid

    @property
    def is_complete(self) -> bool:
        """Whether restic has exited, and could read all files."""
        return self._child.returncode == 0

    @property
    def local_work_s(self) -> float:
        """How long restic has computed, or waited for a CPU, in all of its threads (proc(5)); 0 after its exit."""
        total_ns = 0
        for thread in Path(f"/proc/{self.pid}/task").glob("*/schedstat"):
            with contextlib.suppress(OSError):  # the thread has exited
                total_ns += sum(map(int, thread.read_text().split()[:2]))
        return total_ns / 1e9

    async def write(self, data: bytes) -> None:
        """Write to restic's input. Raises DataBackupError when restic has exited."""
        self._is_waiting = False
        if self._unread is not None:
            self._unread += data
        try:
            await write_pipe(self._input, data)
        except BrokenPipeError:
            if not await self._start_again():
                raise self._error() from None
        finally:
            self._is_waiting = True
        if self._unread is not None and len(self._unread) > PIPE_BYTES:  # more than fits into the pipe
            self._unread = None

    async def read(self) -> AsyncIterator[bytes]:
        """Yield restic's output. Call `finish` after the last piece: it may be incomplete."""
        is_first = True
        while (piece := await read_pipe(self._output, PIECE_BYTES)) or (is_first and await self._start_again()):
            if piece:
                is_first, self._is_waiting = False, True
                yield piece
                self._is_waiting = False

    async def finish(self, *, is_incomplete_allowed: bool = False) -> str:
        """Close the input, wait for the exit, and return the output. Raises DataBackupError."""
        self._is_waiting = False
        self._close_input()
        while await self._start_again():
            self._close_input()
        code = await self._child.wait()
        if code != 0 and not (is_incomplete_allowed and code == INCOMPLETE):
            raise self._error()
        return _read_end(self._result, RESULT_BYTES)

    async def finish_saving(self, *, is_incomplete_allowed: bool = False) -> Stored:
        """Finish, and return the new snapshot. Raises as `finish`."""
        printed = await self.finish(is_incomplete_allowed=is_incomplete_allowed)
        snapshot, stored, read = _SAVED.search(printed), _STORED.search(printed), _READ.search(printed)
        if snapshot is None:
            raise DataBackupError("restic has reported no snapshot", why=printed[-500:])
        return Stored(snapshot[1], _size(stored), _size(read) or 0)

    def _error(self) -> DataBackupError:
        printed = self._printed()
        failed = _RETRIED.findall(printed)
        if full := next((line for line in (*reversed(failed), find_reason(printed)) if _FULL.search(line)), ""):
            place = "the node's disk" if _TEMPORARY in full or _CACHE in full else "the target"
            return BackupTargetError(f"{place} is full", why=full, fix="free space there; the next backup tries again")
        if self._is_full:
            why = f"no space left for a file of {PACK_BYTES >> 20} MiB"
            return BackupTargetError("the target is full", why=why, fix="free space there; the next backup tries again")
        if _NO_BUCKET.search(self._refusal):
            return DataBackupError(f"restic {self._argv[1]} failed", why=f"{self._refusal} {NO_REPOSITORY}")
        if self._refusal:
            what = name_failure(self._argv[1], self._refusal)
            return BackupTargetError(what, why=self._refusal, fix=advise(self._refusal))
        if self._is_stalled and not find_lost_file(printed):  # restic repeats the request for a missing file
            return BackupTargetError(
                f"restic made no progress for {self._stall_s:g} s and was stopped",
                why=failed[-1] if failed else "the target does not answer",
                fix="check that it is reachable; the next backup tries again",
            )
        if (
            (code := self._child.returncode) is not None and code < 0 and not self._is_stalled
        ):  # reveals nothing about the stored data
            return BackupTargetError(
                f"restic {self._argv[1]} was killed by signal {-code}",
                fix="try again; if the node lacked memory, `dmesg` says so",
            )
        return describe_exit(self._argv[1], printed)

    def _printed(self) -> str:
        """Return the end of restic's messages, among which some versions write retries to the standard output."""
        return "\n".join(filter(None, (_read_end(printed, OUTPUT_BYTES) for printed in (self._result, self._text))))

    async def _watch(self) -> None:
        """Stop restic when the target is full, or when it transfers nothing for `stall_s`, although it could."""
        before, pid, progress_at = 0, 0, time.monotonic()
        while True:
            await asyncio.sleep(min(CHECK_EVERY_S, self._stall_s / 4))
            retried = _RETRIED.findall(self._printed())
            self._is_full = any(map(_FULL.search, retried))
            self._refusal = next((line for line in retried if _REFUSED.search(line) or _NO_BUCKET.search(line)), "")
            if self._is_full or self._refusal:
                await self._stop()
                return
            transferred = _transferred_bytes(self._child.pid)
            if self._is_waiting or transferred >= before + MIN_PROGRESS_BYTES or self._child.pid != pid:
                before, pid, progress_at = transferred, self._child.pid, time.monotonic()
            elif time.monotonic() - progress_at > SILENT_S and await self._lacks_space():
                self._is_full = True
                await self._stop()
                return
            elif time.monotonic() - progress_at > self._stall_s:
                self._is_stalled = True
                await self._stop()
                return

    async def _lacks_space(self) -> bool:
        """Return whether the target is a folder without space for another pack."""
        folder = self._environment["RESTIC_REPOSITORY"]
        if not folder.startswith("/"):
            return False
        try:  # in a process: a shared folder whose server does not answer would block this one
            free = (
                await run(("stat", "--file-system", "--format=%a %S", folder), timeout_s=CHECK_EVERY_S)
            ).stdout.split()
        except (ProcessFailedError, MissingToolError):
            return False
        return int(free[0]) * int(free[1]) < PACK_BYTES

    async def _stop(self) -> None:
        """Interrupt restic, which then removes its lock, and kill it if that takes too long."""
        for signal_ in (signal.SIGINT, signal.SIGKILL):
            if self._child.returncode is not None:
                return
            with contextlib.suppress(ProcessLookupError):
                os.kill(self._child.pid, signal_)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(KILL_AFTER_S):
                    await self._child.wait()

    def _close_input(self) -> None:
        if self._input >= 0:
            os.close(self._input)
            self._input = -1

    def _close_pipes(self) -> None:
        self._close_input()
        if self._output >= 0:
            os.close(self._output)
            self._output = -1


def _read_end(descriptor: int, most_bytes: int) -> str:
    size = os.fstat(descriptor).st_size
    return os.pread(descriptor, min(size, most_bytes), max(0, size - most_bytes)).decode(errors="replace").strip()


def _create_pipe(stack: contextlib.ExitStack, *, is_read: bool = False) -> tuple[int, int]:
    """Return a pipe's reading and writing end. This process keeps one, `is_read` says which; the other is closed with
    `stack`."""
    reader, writer = os.pipe2(os.O_CLOEXEC)
    own, other = (reader, writer) if is_read else (writer, reader)
    stack.callback(os.close, other)
    os.set_blocking(own, False)
    with contextlib.suppress(OSError):  # the pipe keeps its default size, which is only slower
        fcntl.fcntl(own, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
    return reader, writer


def _transferred_bytes(pid: int) -> int:
    """Return how many bytes a process has read and written, to files as well as connections (proc(5))."""
    try:
        fields = dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    except OSError:  # the process has exited
        return 0
    return int(fields["rchar"]) + int(fields["wchar"])


def _size(found: re.Match[str] | None) -> int | None:
    """Return a size that restic has printed, in bytes."""
    return round(float(found[1]) * _UNITS[found[2]]) if found is not None else None


def _environment(repository: Repository, cache: Path) -> dict[str, str]:
    credentials = dict(repository.credentials)
    address, user = repository.address, credentials.pop("REST_USER", "")
    password = credentials.pop("REST_PASSWORD", "")
    if user:  # restic reads the login of a REST server only from the address, before 0.16
        scheme, _, place = address.partition("://")
        address = f"{scheme}://{quote(user, safe='')}:{quote(password, safe='')}@{place}"
    return {
        "PATH": PATH,
        "HOME": os.environ.get("HOME", "/root"),  # the settings of ssh and rclone
        "LC_ALL": "C",
        "RESTIC_REPOSITORY": address,
        "RESTIC_PASSWORD": repository.password,
        "RESTIC_CACHE_DIR": str(cache),
        **credentials,
    }
