"""Requests on open connections, answered from the cache where possible: responses come in order, and callers do not
affect each other."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest
from rig.api.remote import Remote, reached
from rig.control.control_plane import CONFIG, serving, shop
from rig.waiting import DEADLINE_S

from zlayer.api.listeners.connection_limits import LimitedProtocol

LIST = "/api/v1/deployments"


@pytest.fixture
async def remote(tmp_path: Path) -> AsyncIterator[Remote]:
    async with serving(tmp_path) as plane, reached(plane) as remote:
        yield remote


def asked(token: str, *more: str, path: str = LIST, method: str = "GET") -> bytes:
    lines = (f"{method} {path} HTTP/1.1", "Host: x", f"Authorization: Bearer {token}", *more, "", "")
    return "\r\n".join(lines).encode()


async def read_one(reader: asyncio.StreamReader) -> tuple[int, dict[str, str], bytes]:
    """Read the next response."""
    async with asyncio.timeout(DEADLINE_S):
        first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().split("\r\n")
        headers = dict(line.split(": ", 1) for line in lines if line)
        return int(first.split()[1]), headers, await reader.readexactly(int(headers["content-length"]))


async def test_pipelined_requests_are_answered_in_order(remote: Remote) -> None:
    await remote.plane.deployed(shop("shop"))
    token = await remote.token("reader")
    once = (await remote.get(LIST, token)).body
    paths = [LIST, f"{LIST}/shop", LIST, "/livez", LIST, LIST, "/api/v1/nothing", LIST]
    async with remote.connected(b"".join(asked(token, path=path) for path in paths)) as (reader, writer):
        answers = [await read_one(reader) for _ in paths]
        assert [status for status, _, _ in answers] == [200, 200, 200, 200, 200, 200, 404, 200]
        assert [body for path, (_, _, body) in zip(paths, answers, strict=True) if path == LIST] == [once] * 5
        assert len({headers["x-request-id"] for _, headers, _ in answers}) == len(paths)
        writer.write(asked(token, "X-Request-Id: mine", "Connection: close"))
        status, headers, body = await read_one(reader)
        assert (status, headers["x-request-id"], headers["connection"], body) == (200, "mine", "close", once)
        assert await asyncio.wait_for(reader.read(), DEADLINE_S) == b""


async def test_a_pipelined_request_has_the_full_time_for_its_body(remote: Remote) -> None:
    """The keep-alive timeout of the preceding response does not end a request whose body is still arriving."""
    token, body = await remote.token(), msgspec.json.encode({"spec": shop("shop")})
    late = asked(token, "Content-Type: application/json", f"Content-Length: {len(body)}", method="POST")
    await remote.get(LIST, token)  # later responses come from the cache, without routing
    async with remote.connected(b"") as (reader, writer):
        assert remote.listening.listener._bound_socket is not None
        (protocol,) = remote.listening.listener._bound_socket.protocols
        assert isinstance(protocol, LimitedProtocol)
        protocol.timeout_keep_alive = 0
        writer.write(asked(token) + late)
        assert (await read_one(reader))[0] == 200
        writer.write(body)
        assert (await read_one(reader))[0] == 201


async def test_a_refused_request_gets_its_reason_and_ends_the_connection(remote: Remote) -> None:
    token = await remote.token("reader")
    async with remote.connected(asked(token) * 2 + asked("nonsense") + asked(token)) as (reader, _):
        assert [(await read_one(reader))[0] for _ in range(3)] == [200, 200, 401]
        assert await asyncio.wait_for(reader.read(), DEADLINE_S) == b""


async def test_a_revoked_token_is_refused_on_an_open_connection(remote: Remote) -> None:
    token = await remote.token("reader")
    async with remote.connected(asked(token)) as (reader, writer):
        assert (await read_one(reader))[0] == 200
        for _ in range(3):
            writer.write(asked(token))
            assert (await read_one(reader))[0] == 200
        await remote.plane.access.revoke(token, "root")
        writer.write(asked(token))
        assert (await read_one(reader))[0] == 401


async def test_a_repeated_request_gets_the_current_state(remote: Remote) -> None:
    token, names = await remote.token("reader"), []
    async with remote.connected(b"") as (reader, writer):

        async def ask(request: bytes) -> bytes:
            writer.write(request)
            status, headers, body = await read_one(reader)
            assert status == 200
            ids.add(headers["x-request-id"])
            return body

        ids: set[str] = set()
        for count, name in enumerate(("shop", "blog", "wiki"), 1):
            await remote.plane.deployed(shop(name))
            names.append(name)
            for _ in range(4):
                listed = [one["name"] for one in msgspec.json.decode(await ask(asked(token)))]
                assert listed == sorted(names)
            assert await ask(asked(token, path="/livez"))  # another request in between
            halves = asked(token)
            writer.write(halves[:20])
            await asyncio.sleep(0)
            assert len(msgspec.json.decode(await ask(halves[20:]))) == count
        assert len(ids) == 3 * 6


async def test_cached_responses_count_towards_the_rate_limit(tmp_path: Path) -> None:
    slow = msgspec.structs.replace(CONFIG.api, requests_per_s=2)
    async with serving(tmp_path, msgspec.structs.replace(CONFIG, api=slow)) as plane, reached(plane) as remote:
        assert plane.app._authenticator is not None
        for at, is_together in ((1000.0, True), (2000.0, False)):
            token = await remote.token()
            plane.app._authenticator._now = lambda at=at: at
            async with remote.connected(asked(token) * (5 if is_together else 0)) as (reader, writer):
                answers = []
                for _ in range(5):
                    writer.write(b"" if is_together else asked(token))
                    answers.append(await read_one(reader))
            assert [status for status, _, _ in answers] == [200, 200, 200, 200, 429]
            assert answers[-1][1]["retry-after"] == "1"


async def test_an_idle_connection_stays_open_longer_than_an_incomplete_request(remote: Remote) -> None:
    token = await remote.token("reader")
    async with remote.connected(asked(token)) as (reader, writer):
        await read_one(reader)
        writer.write(asked(token))
        await read_one(reader)
        assert remote.listening.listener._bound_socket is not None
        (protocol,) = remote.listening.listener._bound_socket.protocols
        assert isinstance(protocol, LimitedProtocol)
        writer.write(asked(token))
        await read_one(reader)
        # the timeout of the first response fires although other requests followed
        protocol.timeout_keep_alive_handler()
        assert not protocol.transport.is_closing()
        assert (protocol._timer, protocol.timeout_keep_alive_task is None) == (None, False)
        protocol._limits = msgspec.structs.replace(protocol._limits, head_s=0.05)
        writer.write(b"\r\n")  # an empty line is no request and does not extend the time
        assert b"408 Request Timeout" in await asyncio.wait_for(reader.read(), DEADLINE_S)
