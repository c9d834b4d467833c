"""An in-memory runtime for unit tests of the agent: containers are entries of a dict and exit when a test says so.

Used only when configured (`runtime = "mock"`), never as a fallback for a runtime that does not work.
"""

import asyncio
import os
from collections.abc import AsyncGenerator, AsyncIterable, Callable, Mapping
from pathlib import Path

import msgspec

from zlayer.base import system_calls
from zlayer.base.clock import Clock
from zlayer.errors import ConflictError, ContainerStartError, NotFoundError, RuntimeFailedError
from zlayer.node.runtime.command import Command, CommandSpec, Size
from zlayer.node.runtime.linux.signals import signal_name as name_of
from zlayer.node.runtime.linux.signals import signal_number
from zlayer.node.runtime.protocol import (
    ContainerSpec,
    ContainerState,
    ExecResult,
    Exit,
    LogLine,
    Phase,
    ResourceLimits,
    Usage,
)

SIGKILL = 9


class _Container:
    def __init__(self, spec: ContainerSpec) -> None:
        self.spec = spec
        self.phase = Phase.CREATED
        self.pid: int | None = None
        self.started_at: float | None = None
        self.exit: Exit | None = None
        self.changed = asyncio.Event()
        self.lines: list[LogLine] = []
        self.ignored: set[int] = set()
        self.is_paused = False
        self.memory_bytes = 0


class _Ended(Command):
    """The result of `on_exec` as a command that has printed its output and exited."""

    def __init__(self, result: ExecResult) -> None:
        super().__init__(None, {"stdout": _descriptor_with(result.stdout), "stderr": _descriptor_with(result.stderr)})
        self._code = result.code

    async def wait(self) -> int:
        return self._code

    async def resize(self, size: Size) -> None:
        del size

    async def close_input(self) -> None:
        pass

    async def end(self) -> None:
        pass


def _descriptor_with(data: bytes) -> int:
    """Return a descriptor from which `data` can be read."""
    descriptor = system_calls.memfd_create("output")
    os.pwrite(descriptor, data, 0)
    return descriptor


class MockRuntime:
    """`Runtime` in memory. Tests also use `end`, `print_line`, `ignore_signal`, `fail_start` and `on_exec`."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._containers: dict[str, _Container] = {}
        self._next_pid = 100_000
        self.fail_start: str = ""  # if not empty, every start fails with this reason
        self.on_exec: Callable[[str, tuple[str, ...]], ExecResult] = lambda _id, _argv: ExecResult(0, b"", b"")

    # -- for tests -----------------------------------------------------------------------------------------------------

    def end(self, container_id: str, code: int, *, reason: str = "", oom_killed: bool = False) -> None:
        """Let a container exit."""
        container = self._get(container_id)
        if container.exit is None:
            container.phase = Phase.STOPPED
            number = code - 128 if code > 128 else None
            text = reason or f"exited with code {code}"
            container.exit = Exit(code, text, self._clock.now(), number, oom_killed)
            container.changed.set()

    def print_line(self, container_id: str, text: str, stream: str = "stdout") -> None:
        """Let a container print a line."""
        container = self._get(container_id)
        container.lines.append(LogLine(self._clock.now(), stream, text))
        container.changed.set()

    def use_memory(self, container_id: str, size_bytes: int) -> None:
        """Set how much memory a container uses from now on."""
        self._get(container_id).memory_bytes = size_bytes

    def ignore_signal(self, container_id: str, signal_name: str) -> None:
        """Let a container ignore a signal from now on."""
        self._get(container_id).ignored.add(signal_number(signal_name))

    # -- Runtime -------------------------------------------------------------------------------------------------------

    async def create(self, spec: ContainerSpec) -> None:
        if spec.id in self._containers:
            raise ConflictError(f"container {spec.id} exists", fix="delete it first, or take another id")
        self._containers[spec.id] = _Container(spec)

    async def start(self, container_id: str) -> int:
        container = self._get(container_id)
        if self.fail_start:
            raise ContainerStartError(f"container {container_id} could not be started", why=self.fail_start)
        if container.phase is not Phase.CREATED:
            raise ContainerStartError(f"container {container_id} could not be started", why=f"it is {container.phase}")
        self._next_pid += 1
        container.phase, container.pid, container.started_at = Phase.RUNNING, self._next_pid, self._clock.now()
        return self._next_pid

    async def signal(self, container_id: str, signal_name: str) -> None:
        container = self._get(container_id)
        number = signal_number(signal_name)
        if number not in container.ignored or number == SIGKILL:
            self.end(container_id, 128 + number, reason=f"ended by {name_of(number)}")

    async def stop(self, container_id: str, signal_name: str | None, grace_s: float) -> Exit:
        container = self._get(container_id)
        await self.signal(container_id, signal_name or container.spec.stop_signal)
        if container.exit is None:
            await self._clock.sleep(grace_s)
            self.end(container_id, 128 + SIGKILL, reason=f"killed: it did not exit within {grace_s:g} s")
        return await self.wait(container_id)

    async def pause(self, container_id: str) -> None:
        self._running(container_id, "pause").is_paused = True

    async def resume(self, container_id: str) -> None:
        self._running(container_id, "resume").is_paused = False

    def thaw(self, container_id: str) -> None:
        if container_id in self._containers:
            self._containers[container_id].is_paused = False

    async def update(self, container_id: str, limits: ResourceLimits) -> None:
        container = self._get(container_id)
        if limits.memory_bytes is not None and container.memory_bytes > limits.memory_bytes:
            raise ConflictError(f"container {container_id} cannot be limited", why=f"it uses {container.memory_bytes}")
        container.spec = msgspec.structs.replace(container.spec, **msgspec.structs.asdict(limits))

    async def wait(self, container_id: str) -> Exit:
        container = self._get(container_id)
        while container.exit is None:
            container.changed.clear()
            await container.changed.wait()
            if container_id not in self._containers:
                self._get(container_id)
        return container.exit

    def take_warning(self, container_id: str) -> str:
        del container_id
        return ""

    async def delete(self, container_id: str) -> None:
        container = self._containers.pop(container_id, None)
        if container is not None:
            container.changed.set()

    async def list(self) -> tuple[ContainerState, ...]:
        return tuple(
            ContainerState(
                container.spec.id,
                container.phase,
                container.spec.labels,
                container.pid,
                container.started_at,
                container.exit,
                container.spec.log_path,
                is_paused=container.is_paused and container.exit is None,
            )
            for container in self._containers.values()
        )

    async def exec(
        self,
        container_id: str,
        argv: tuple[str, ...],
        *,
        timeout_s: float,
        env: Mapping[str, str] | None = None,
        max_output_bytes: int | None = None,
        user: str = "",
        cwd: str = "",
    ) -> ExecResult:
        if self._running(container_id, f"exec {argv[0]}").is_paused:
            raise RuntimeFailedError(f"container {container_id} is paused", where=f"exec {argv[0]}")
        return self.on_exec(container_id, argv)

    async def open_command(self, container_id: str, spec: CommandSpec) -> Command:
        if spec.has_input or spec.terminal is not None:
            raise RuntimeFailedError("the mock runtime has no input", where=f"{spec.argv[0]} in {container_id}")
        return _Ended(await self.exec(container_id, spec.argv, timeout_s=0.0))

    async def open_port(self, container_id: str, port: int) -> Command:
        raise RuntimeFailedError("the mock runtime has no network", where=f"port {port} of {container_id}")

    async def read_files(self, container_id: str, path: str) -> AsyncGenerator[bytes, None]:
        raise RuntimeFailedError("the mock runtime has no files", where=f"{path} in {container_id}")

    async def write_files(self, container_id: str, path: str, archive: AsyncIterable[bytes]) -> None:
        del archive
        raise RuntimeFailedError("the mock runtime has no files", where=f"{path} in {container_id}")

    async def watch(self) -> None:
        await asyncio.Event().wait()

    async def logs(
        self,
        log_path: Path,
        *,
        lines: int | None = None,
        follow: bool = False,
        since: float | None = None,
    ) -> AsyncGenerator[LogLine, None]:
        container = next(
            (candidate for candidate in self._containers.values() if candidate.spec.log_path == log_path), None
        )
        if container is None:
            return
        kept = [line for line in container.lines if since is None or line.at >= since]
        line_count = len(container.lines)
        for line in kept if lines is None else kept[max(0, len(kept) - lines) :]:
            yield line
        while follow and (line_count < len(container.lines) or container.exit is None):
            if line_count == len(container.lines):
                container.changed.clear()
                await container.changed.wait()
            for line in container.lines[line_count:]:
                line_count += 1
                yield line

    async def usage(self, container_id: str) -> Usage:
        container = self._get(container_id)
        return Usage(0, container.memory_bytes, container.spec.memory_bytes, 1)

    async def uninstall(self) -> None:
        if self._containers:
            raise RuntimeFailedError(f"{len(self._containers)} containers are left", fix="delete the containers first")

    async def close(self) -> None:
        self._containers.clear()

    def _running(self, container_id: str, action: str) -> _Container:
        container = self._get(container_id)
        if container.phase is not Phase.RUNNING:
            raise RuntimeFailedError(f"container {container_id} does not run", where=action)
        return container

    def _get(self, container_id: str) -> _Container:
        if container_id not in self._containers:
            raise NotFoundError(f"there is no container {container_id} on this node")
        return self._containers[container_id]
