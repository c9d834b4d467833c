"""A body that arrives in parts is read whole, by one function."""

import asyncio
import contextlib
from pathlib import Path

import aiohttp
import pytest

import zlayer
from zlayer.base.http_bodies import read_start, read_whole
from zlayer.control.certificates.renewal_info import _get_json

PARTS = (b'{"a":', b" 1}")


@contextlib.asynccontextmanager
async def serving_in_parts():
    async def answer(reader, writer):
        with contextlib.closing(writer):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 8\r\nConnection: close\r\n\r\n" + PARTS[0])
            await asyncio.sleep(0.02)  # the delay of a network
            writer.write(PARTS[1])

    async with await asyncio.start_server(answer, "127.0.0.1") as server, aiohttp.ClientSession() as session:
        yield session, f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"


async def test_renewal_information_in_two_parts_is_read_whole():
    async with serving_in_parts() as (session, url):
        assert (await _get_json(session, url, dict))[0] == {"a": 1}


async def test_a_limit_counts_all_parts():
    async with serving_in_parts() as (session, url):
        assert await read_whole(await session.get(url), 8) == b"".join(PARTS)
        assert await read_start(await session.get(url), 7) == b'{"a": 1'
        with pytest.raises(ValueError, match="more than 7 bytes"):
            await read_whole(await session.get(url), 7)


def test_no_other_module_takes_one_read_for_the_body():
    modules = Path(zlayer.__file__).parent.rglob("*.py")
    assert [path.name for path in modules if b"response.content.read(" in path.read_bytes()] == ["http_bodies.py"]
