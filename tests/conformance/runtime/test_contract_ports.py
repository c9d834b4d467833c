"""Connections to ports in a container, opened inside its network namespace."""

import asyncio
import contextlib
import os

import pytest
from rig.waiting import DEADLINE_S

from zlayer.errors import RuntimeFailedError

pytestmark = pytest.mark.root
DATA = bytes(range(256)) * 2048


@contextlib.asynccontextmanager
async def connected(runtime, container_id, port):
    """Open a connection and yield it as asyncio streams."""
    connection = await runtime.open_port(container_id, port)
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader()
    transport, _ = await loop.connect_read_pipe(
        lambda: asyncio.StreamReaderProtocol(reader), os.fdopen(connection.outputs["stdout"], "rb", 0)
    )
    try:
        yield connection, reader
    finally:
        transport.close()
        await connection.end()
        if connection.input is not None:
            os.close(connection.input)


async def started(machine, runtime, script):
    """Start a container and wait for its first line of output; return its id."""
    spec = machine.sh(script)
    await runtime.create(spec)
    await runtime.start(spec.id)
    async with asyncio.timeout(DEADLINE_S), contextlib.aclosing(runtime.logs(spec.log_path, follow=True)) as lines:
        await anext(lines)
    return spec.id


async def until_connected(runtime, container_id, port):
    """Connect repeatedly: a server does not report that it listens."""
    async with asyncio.timeout(DEADLINE_S):
        while True:
            try:
                return await runtime.open_port(container_id, port)
            except RuntimeFailedError:
                await asyncio.sleep(0.02)


async def test_a_port_of_the_containers_loopback_answers(machine, runtime):
    container_id = await started(machine, runtime, "nc -ll -p 7007 -e cat & echo up; wait")
    first = await until_connected(runtime, container_id, 7007)
    for descriptor in (first.input, first.outputs["stdout"]):
        os.close(descriptor)
    await first.end()
    async with connected(runtime, container_id, 7007) as (connection, reader), asyncio.timeout(DEADLINE_S):
        rest = memoryview(DATA)
        found = bytearray()
        while len(found) < len(DATA):
            with contextlib.suppress(BlockingIOError):
                rest = rest[os.write(connection.input, rest[:65536]) :] if rest else rest
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(0.05):
                    found += await reader.read(65536)
        assert bytes(found) == DATA
        await connection.close_input()
        assert await reader.read() == b""  # cat received the end of its input and exited


async def test_a_port_where_nobody_listens_is_told(machine, runtime):
    container_id = await started(machine, runtime, "echo up; sleep 1000")
    with pytest.raises(RuntimeFailedError, match="no connection to port 7008"):
        await runtime.open_port(container_id, 7008)
    assert await runtime.usage(container_id)  # the container is not affected


async def test_a_container_that_does_not_run_has_no_ports(machine, runtime):
    spec = machine.spec("/bin/sleep", "1000")
    await runtime.create(spec)
    with pytest.raises(RuntimeFailedError, match="it was never started"):
        await runtime.open_port(spec.id, 80)
