"""Runs commands inside a running container by `runc exec`, each in its own control group, so that no process of them is
left afterwards."""

import asyncio
import contextlib
import fcntl
import os
import secrets
import stat
import struct
import subprocess
import termios
from collections.abc import Mapping

from zlayer.base.files import write_atomically
from zlayer.base.oom_scores import with_score
from zlayer.base.pids import open_pid
from zlayer.base.process import Child, stop_process_group
from zlayer.errors import RuntimeFailedError
from zlayer.node.runtime.bundle.apparmor import AppArmor
from zlayer.node.runtime.bundle.bundle import Bundle
from zlayer.node.runtime.cgroups.cgroups import Cgroups
from zlayer.node.runtime.cgroups.exec_groups import ExecGroups
from zlayer.node.runtime.command import Command, CommandSpec, Size
from zlayer.node.runtime.linux import pidfd
from zlayer.node.runtime.linux.inotify import Inotify
from zlayer.node.runtime.oci.command_line import OciCommand, is_crun
from zlayer.node.runtime.oci.conmon import SEARCH_PATH, read_runtime_error
from zlayer.node.runtime.oci.console import Console
from zlayer.node.runtime.oci.exec_process import RefusalPipe, process_document, read_oom_score

PTY_MAJORS = range(136, 144)  # UNIX98_PTY_SLAVE_MAJOR (linux/major.h)


class OciExec:
    """Runs commands, and remembers which are running, so that groups of an earlier control process can be
    recognized."""

    def __init__(
        self, command: OciCommand, cgroups: Cgroups, inotify: Inotify, apparmor: AppArmor, kill_timeout_s: float
    ) -> None:
        self.inotify = inotify
        self.cgroups = cgroups
        self.groups = ExecGroups(cgroups)
        self.kill_timeout_s = kill_timeout_s
        self.live: set[str] = set()
        self._command = command
        self._apparmor = apparmor

    async def open(self, bundle: Bundle, spec: CommandSpec) -> Command:
        """Start a command. Raises RuntimeFailedError."""
        name = secrets.token_hex(4)
        console = Console(bundle.folder, name) if spec.terminal is not None and is_crun(self._command.binary) else None
        streams = _Streams(spec, console)
        self.live.add(name)
        command = _OciCommand(self, bundle, name, spec, streams)
        try:
            self.groups.make(bundle.id, name)
            document = await process_document(bundle, spec, self._apparmor)
            write_atomically(command.process_file, document, is_durable=False)
            words = [
                *self._command.arguments(command.log),
                *("exec", "--process", str(command.process_file), "--pid-file", str(command.pid_file)),
                *(["--tty"] if spec.terminal is not None else []),
                *(["--console-socket", console.path] if console is not None else []),
                bundle.id,
            ]
            words = with_score(read_oom_score(document), *words)
            # Without a console socket, runc copies data between this terminal and the container's, and follows its
            # size. For that, this terminal must be runc's controlling terminal.
            is_relayed = spec.terminal is not None and console is None
            command.child = Child(
                ["setsid", "--ctty", *words] if is_relayed else words,
                stdin=streams.stdin,
                stdout=streams.stdout,
                stderr=streams.stderr,
                env={"PATH": SEARCH_PATH, "TERM": "xterm"},
                start_new_session=not is_relayed,
                is_vital=True,
            )
            if console is not None:
                command.take_terminal(await console.terminal(command.child))
        except BaseException as exc:
            streams.close()
            await asyncio.shield(command.end())
            if isinstance(exc, FileNotFoundError):
                raise RuntimeFailedError(
                    f"cannot run {spec.argv[0]}", where=f"in container {bundle.id}", why=str(exc)
                ) from exc
            raise
        finally:
            if console is not None:
                console.close()
        streams.close_childs()
        return command

    async def end_stale(self, container_id: str) -> None:
        """KILL what commands of an earlier control process left in the container."""
        for name in self.groups.names(container_id):
            if name not in self.live:
                await self.groups.end(container_id, name, self.kill_timeout_s)


class _OciCommand(Command):
    def __init__(self, owner: OciExec, bundle: Bundle, name: str, spec: CommandSpec, streams: "_Streams") -> None:
        super().__init__(streams.input, streams.outputs)
        self._owner = owner
        self._bundle = bundle
        self._name = name
        self._program = spec.argv[0]
        self._terminal = os.dup(streams.outputs["stdout"]) if spec.terminal is not None and streams.outputs else None
        self._is_relayed = self._terminal is not None
        self.child: Child | None = None
        self.log = bundle.folder / f"exec-{name}.log"
        self.process_file = bundle.folder / f"exec-{name}.json"
        self.pid_file = bundle.folder / f"{name}.pid"  # zlayer-oci takes the command's name from this path
        self._refusal = RefusalPipe(bundle, name)

    async def wait(self) -> int:
        assert self.child is not None  # noqa: S101 - set by `open`
        try:
            async with asyncio.TaskGroup() as tasks:
                ending = tasks.create_task(self._kill_after_first_process(), name=f"exec {self._name}")
                code = await self.child.wait()
                ending.cancel()
        except ExceptionGroup as errors:  # the group has only one task
            raise errors.exceptions[0] from None
        await self._owner.groups.end(self._bundle.id, self._name, self._owner.kill_timeout_s)
        error = read_runtime_error(self.log)  # the log has errors only when the runtime could not run the command
        if error:
            raise RuntimeFailedError(f"cannot run {self._program}", where=f"in container {self._bundle.id}", why=error)
        self.refusal = self._refusal.read()
        return code

    def take_terminal(self, descriptor: int | None) -> None:
        """Take over the command's terminal; None: there is none, because the command was not run."""
        if descriptor is None:
            reader, writer = os.pipe2(os.O_CLOEXEC)
            os.close(writer)
            self.input, self.outputs = os.open(os.devnull, os.O_WRONLY | os.O_CLOEXEC), {"stdout": reader}
        else:
            os.set_blocking(descriptor, False)
            self.input, self.outputs, self._terminal = os.dup(descriptor), {"stdout": descriptor}, os.dup(descriptor)

    async def resize(self, size: Size) -> None:
        if self._terminal is None:
            return
        set_size(self._terminal, size)
        if not self._is_relayed:
            return
        # runc passes the size on, but perhaps later than the caller's next action
        pid = self._bundle.pid(self.pid_file)
        if pid is not None and self._owner.cgroups.contains(self._bundle.id, pid):
            _set_size_inside(pid, size)

    async def close_input(self) -> None:
        if self.input is not None and self._terminal is None:
            os.close(self.input)
            self.input = None

    async def end(self) -> None:
        """KILL the command's group, then the runtime that was still starting the command, then what that has started
        meanwhile."""
        owner, container = self._owner, self._bundle.id
        try:
            with contextlib.suppress(RuntimeFailedError):  # reported by `wait`, or retried by the next `end_stale`
                await owner.groups.kill(container, self._name, owner.kill_timeout_s)
            if self.child is not None:
                await stop_process_group(self.child)
            with contextlib.suppress(RuntimeFailedError):
                await owner.groups.end(container, self._name, owner.kill_timeout_s)
        finally:
            for file in (self.log, self.process_file, self.pid_file):
                file.unlink(missing_ok=True)
            self._refusal.close()
            if self._terminal is not None:
                os.close(self._terminal)
                self._terminal = None
            owner.live.discard(self._name)

    async def _kill_after_first_process(self) -> None:
        """When the command's first process has exited, KILL the others.

        runc copies the output itself, and would wait for the last process that has it open.
        """
        owner, bundle = self._owner, self._bundle
        changed = asyncio.Event()
        with contextlib.closing(owner.inotify.watch_folder(bundle.folder, changed.set)):
            while (pid := bundle.pid(self.pid_file)) is None:
                await changed.wait()
                changed.clear()
        try:
            descriptor = open_pid(pid)
        except ProcessLookupError:
            descriptor = -1
        if descriptor >= 0:
            try:
                if owner.cgroups.contains(bundle.id, pid):  # otherwise the process has exited and its pid was reused
                    await pidfd.wait_for_end(descriptor)
            finally:
                os.close(descriptor)
        await owner.groups.kill(bundle.id, self._name, owner.kill_timeout_s)


class _Streams:
    """Both ends of a command's streams. This process's ends are non-blocking; the child's ends are closed after the
    start."""

    def __init__(self, spec: CommandSpec, console: Console | None) -> None:
        """With a `console` there are no streams yet: the terminal arrives through the console socket."""
        self.input: int | None = None
        self.outputs: Mapping[str, int] = {}
        self._childs: tuple[int, ...] = ()
        if console is not None:
            self.stdin = self.stdout = self.stderr = subprocess.DEVNULL
        elif spec.terminal is not None:
            try:
                ours, childs = os.openpty()
            except OSError as exc:
                raise RuntimeFailedError(
                    "no terminal can be created",
                    why=exc.strerror or str(exc),
                    fix="check /dev/ptmx and /proc/sys/kernel/pty/max on its node, or omit -t",
                ) from exc
            set_size(ours, spec.terminal)
            self.stdin = self.stdout = self.stderr = childs
            self.input, self.outputs = os.dup(ours), {"stdout": ours}
            self._childs = (childs,)
        else:
            ours, self.stdout = os.pipe2(os.O_CLOEXEC)
            errors, self.stderr = os.pipe2(os.O_CLOEXEC)
            self.outputs = {"stdout": ours, "stderr": errors}
            self.stdin = subprocess.DEVNULL
            self._childs = (self.stdout, self.stderr)
            if spec.has_input:
                self.stdin, self.input = os.pipe2(os.O_CLOEXEC)
                self._childs += (self.stdin,)
        for descriptor in (*self.outputs.values(), *([self.input] if self.input is not None else [])):
            os.set_blocking(descriptor, False)  # only this process's ends: the flag applies to one end of a pipe

    def close_childs(self) -> None:
        for descriptor in self._childs:
            os.close(descriptor)
        self._childs = ()

    def close(self) -> None:
        self.close_childs()
        for descriptor in (*self.outputs.values(), *([self.input] if self.input is not None else [])):
            os.close(descriptor)


def _set_size_inside(pid: int, size: Size) -> None:
    """Set the size of the container's own terminal, if that is still the command's input."""
    path = f"/proc/{pid}/fd/0"
    with contextlib.suppress(OSError):  # the command has exited, or has closed or replaced its input
        status = os.stat(path)  # noqa: PTH116  # a magic link to a descriptor, not a normal path
        if stat.S_ISCHR(status.st_mode) and os.major(status.st_rdev) in PTY_MAJORS:
            descriptor = os.open(path, os.O_RDWR | os.O_NOCTTY | os.O_NONBLOCK | os.O_CLOEXEC)
            try:
                set_size(descriptor, size)
            finally:
                os.close(descriptor)


def set_size(terminal: int, size: Size) -> None:
    """Set the terminal's size by TIOCSWINSZ (tty_ioctl(4)); its processes receive SIGWINCH."""
    fcntl.ioctl(terminal, termios.TIOCSWINSZ, struct.pack("HHHH", size.rows, size.columns, 0, 0))
