"""Runs the tools of a database server in its container, with streams as input and output."""

import asyncio
import contextlib
import os
import re
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from types import TracebackType
from typing import Literal, Self

from zlayer.base.aio import cancel_and_wait, read_pipe, write_pipe
from zlayer.errors import DataBackupError
from zlayer.node.agent.data.dumps_core import TOOL_MISSING
from zlayer.node.agent.data.restic import PIECE_BYTES
from zlayer.node.runtime import Command, CommandSpec, Runtime

ERROR_BYTES = 2000
_LONG_WORD = re.compile(r"(\S{100})\S+")  # clients repeat a failed statement with its values


class CommandFailedError(DataBackupError):
    """A tool in the service's container failed. The target is not the cause."""


class CommandMissingError(CommandFailedError):
    """The service's image does not contain the tools for a dump that can be restored."""


class ContainerCommand:
    """A command in a container whose output or input is a stream. Leaving the context kills it."""

    def __init__(
        self,
        runtime: Runtime,
        container: str,
        argv: tuple[str, ...],
        *,
        has_input: bool = False,
        has_output: bool = False,
        on_errors: Callable[[bytes], None] = lambda _: None,
        user: str = "",
    ) -> None:
        """`has_output`: the caller reads the output of a command with input. `on_errors` gets its standard error."""
        self._has_output = has_output or not has_input
        self._on_errors = on_errors
        self._runtime = runtime
        self._container = container
        self._spec = CommandSpec(argv, has_input=has_input, user=user)
        self._errors = bytearray()
        self._command: Command

    async def __aenter__(self) -> Self:
        self._command = await self._runtime.open_command(self._container, self._spec)
        self._exit = asyncio.create_task(self._command.wait(), name="exit of a dump")
        ignored: tuple[Literal["stdout", "stderr"], ...] = ("stderr",) if self._has_output else ("stderr", "stdout")
        self._readers = [asyncio.create_task(self._keep_end(stream)) for stream in ignored]
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await cancel_and_wait(self._exit, *self._readers)
        await asyncio.shield(self._command.end())
        for descriptor in (*self._command.outputs.values(), self._command.input):
            if descriptor is not None:
                os.close(descriptor)

    @property
    def has_failed(self) -> bool:
        """Whether the command has exited with another code than 0."""
        return self._exit.done() and self._exit.result() != 0

    @property
    def messages(self) -> str:
        """The end of the output that the caller does not read, as one line."""
        return last_text(bytes(self._errors))

    async def read(self) -> AsyncIterator[bytes]:
        """Yield the command's output. Call `finish` after the last piece: it may be incomplete."""
        while piece := await read_pipe(self._command.outputs["stdout"], PIECE_BYTES):
            yield piece

    async def write(self, data: bytes) -> None:
        """Write to the command's input. Data after the command's exit is ignored: `finish` reports the reason."""
        assert self._command.input is not None  # noqa: S101 - the caller asked for an input
        with contextlib.suppress(BrokenPipeError):
            await write_pipe(self._command.input, data)

    async def close_input(self) -> None:
        """Let the command read the end of its input."""
        await self._command.close_input()

    async def finish(self, failure: str, *, may_fail: bool = False) -> None:
        """Close the input and wait for the exit. Raises CommandFailedError for another exit code than 0."""
        if self._spec.has_input:
            await self.close_input()
        code = await self._exit
        await asyncio.gather(*self._readers)
        if code != 0 and not may_fail:
            why = self._command.refusal or self.messages
            error = CommandMissingError if code == TOOL_MISSING else CommandFailedError
            raise error(failure, why=f"exit code {code}: {why}")

    async def _keep_end(self, stream: Literal["stdout", "stderr"]) -> None:
        while piece := await read_pipe(self._command.outputs[stream], PIECE_BYTES):
            if stream == "stderr":
                self._on_errors(piece)
            self._errors += piece
            del self._errors[:-ERROR_BYTES]


async def run_command(runtime: Runtime, container: str, argv: tuple[str, ...], failure: str, *, user: str = "") -> str:
    """Run a command in the container and return its output. Raises CommandFailedError with the text `failure`."""
    async with ContainerCommand(runtime, container, argv, user=user) as command:
        printed = b"".join([piece async for piece in command.read()])
        await command.finish(failure)
    return printed.decode(errors="replace")


async def stream_command(
    runtime: Runtime, container: str, argv: tuple[str, ...], failure: str
) -> AsyncGenerator[bytes, None]:
    """Like `run_command`, but yield the output as it comes."""
    async with ContainerCommand(runtime, container, argv) as command:
        async for piece in command.read():
            yield piece
        await command.finish(failure)


def last_text(output: bytes) -> str:
    """Return the end of a command's output as one line."""
    text = _LONG_WORD.sub(r"\1…", output[-ERROR_BYTES:].decode(errors="replace"))
    return " ".join(text.split()) or "it printed nothing"
