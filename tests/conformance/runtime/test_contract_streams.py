"""Commands with streams: input, output while the command runs, and a terminal."""

import asyncio
import contextlib
import os

import pytest
from rig.waiting import DEADLINE_S

from zlayer.node.runtime import CommandSpec, Size

pytestmark = pytest.mark.root


@pytest.fixture
async def container(machine, runtime):
    """A container whose first process reaps orphans."""
    spec = machine.sh("trap 'exit 0' TERM; echo up; while :; do sleep 0.1; done", env=(("PATH", "/bin"), ("A", "b")))
    await runtime.create(spec)
    await runtime.start(spec.id)
    async with contextlib.aclosing(runtime.logs(spec.log_path, follow=True)) as lines:
        await anext(lines)
    return spec.id


class Session:
    """A command with its streams, used like a terminal session."""

    def __init__(self, command):
        self.command = command
        self._seen = dict.fromkeys(command.outputs, b"")

    async def say(self, text):
        os.write(self.command.input, text.encode())

    async def see(self, text, stream="stdout"):
        """Read until the text arrives."""
        async with asyncio.timeout(DEADLINE_S):
            while text.encode() not in self._seen[stream]:
                data = await read(self.command.outputs[stream])
                assert data, f"ended with {self._seen[stream]!r}"
                self._seen[stream] += data
        return self._seen[stream].decode()

    async def rest(self, stream="stdout"):
        """Read until the end."""
        async with asyncio.timeout(DEADLINE_S):
            while data := await read(self.command.outputs[stream]):
                self._seen[stream] += data
        return self._seen[stream].decode()


async def read(descriptor):
    """Wait for output and return it. Returns nothing at the end, which a terminal reports as EIO."""
    loop = asyncio.get_running_loop()
    ready = asyncio.Event()
    loop.add_reader(descriptor, ready.set)
    try:
        while True:
            try:
                return os.read(descriptor, 65536)
            except BlockingIOError:
                await ready.wait()
                ready.clear()
            except OSError:
                return b""
    finally:
        loop.remove_reader(descriptor)


@contextlib.asynccontextmanager
async def opened(runtime, container, *argv, **fields):
    command = await runtime.open_command(container, CommandSpec(argv, **fields))
    try:
        yield Session(command)
    finally:
        await command.end()
        for descriptor in (*command.outputs.values(), *([command.input] if command.input is not None else [])):
            os.close(descriptor)


async def test_input_is_read_and_its_end_is_seen(runtime, container):
    async with opened(runtime, container, "sh", "-c", "wc -l; echo end; exit 3", has_input=True) as session:
        await session.say("a\nb\n")
        await session.say("c\n")
        await session.command.close_input()
        assert await session.command.wait() == 3
        assert (await session.rest()).split() == ["3", "end"]


async def test_output_comes_while_the_command_runs(runtime, container):
    script = "echo one; read x; echo two $x; echo oops >&2; exit 0"
    async with opened(runtime, container, "sh", "-c", script, has_input=True) as session:
        assert await session.see("one") == "one\n"
        await session.say("and\n")
        await session.see("two and")
        await session.see("oops", "stderr")
        assert await session.command.wait() == 0


async def test_without_input_there_is_none(runtime, container):
    async with opened(runtime, container, "sh", "-c", "read x; echo $? [$x]") as session:
        assert session.command.input is None
        assert await session.command.wait() == 0
        assert await session.rest() == "1 []\n"


async def test_a_terminal_is_of_the_callers_kind(runtime, container):
    fields = {"terminal": Size(80, 24), "env": {"TERM": "screen-256color"}, "user": "1234", "cwd": "/bin"}
    async with opened(runtime, container, "sh", "-c", "echo $TERM $(id -u) $PWD; tty >/dev/null && echo on",
                      **fields) as session:  # fmt: skip
        assert (await session.rest()).split() == ["screen-256color", "1234", "/bin", "on"]


async def test_a_terminal_is_one(runtime, container):
    async with opened(runtime, container, "sh", "-c", "tty; test -t 0 && echo in; test -t 2 && echo err; echo $TERM",
                      terminal=Size(80, 24)) as session:  # fmt: skip
        assert list(session.command.outputs) == ["stdout"]
        assert await session.command.wait() == 0
        text = await session.rest()
        assert text.split("\r\n") == ["/dev/pts/0", "in", "err", "xterm", ""]


async def test_a_terminal_has_the_size_and_follows_it(runtime, container):
    script = "trap 'stty size' WINCH; stty size; echo ready; while :; do sleep 0.05; done"
    async with opened(runtime, container, "sh", "-c", script, terminal=Size(97, 31)) as session:
        await session.see("ready")
        await session.command.resize(Size(120, 40))
        text = await session.see("40 120")
        assert "31 97" in text


async def test_keys_of_a_terminal_are_signals_for_the_command_alone(runtime, container):
    async with opened(runtime, container, "sh", "-c", "echo up; sleep 1000", terminal=Size(80, 24)) as session:
        await session.see("up")
        await session.say("\x03")
        assert await session.command.wait() == 130
    assert (await runtime.exec(container, ("echo", "lives"), timeout_s=20)).stdout == b"lives\n"


async def test_a_shell_at_a_terminal(runtime, container):
    async with opened(runtime, container, "sh", terminal=Size(80, 24)) as session:
        await session.say("echo $((40+2)) $A\n")
        await session.see("42 b")
        await session.say("exit 7\n")
        assert await session.command.wait() == 7


async def test_ending_a_command_kills_it_with_its_children(runtime, container):
    async with opened(runtime, container, "sh", "-c", "sleep 987 & echo up; sleep 988", has_input=True) as session:
        await session.see("up")
    listed = (await runtime.exec(container, ("ps",), timeout_s=20)).stdout
    assert b"98" not in b"".join(line for line in listed.splitlines() if b"sleep" in line)


async def test_a_program_that_is_not_there_is_127_with_the_runtimes_words(runtime, container):
    for size in (None, Size(80, 24)):
        async with opened(runtime, container, "no-such-program", terminal=size) as session:
            assert await session.command.wait() == 127
            assert "no-such-program" in session.command.refusal


async def test_a_megabyte_goes_in_and_comes_back(runtime, container):
    data = bytes(range(256)) * 4096
    async with opened(runtime, container, "cat", has_input=True) as session:
        found = bytearray()

        async def take():
            while piece := await read(session.command.outputs["stdout"]):
                found.extend(piece)

        async with asyncio.timeout(DEADLINE_S), asyncio.TaskGroup() as group:
            group.create_task(take())
            sent = 0
            while sent < len(data):
                try:
                    sent += os.write(session.command.input, data[sent : sent + 65536])
                except BlockingIOError:
                    await asyncio.sleep(0.002)
            await session.command.close_input()
            assert await session.command.wait() == 0
        assert bytes(found) == data
