"""`zlayer ui` and `zlayer top` against a real server."""

import asyncio
import contextlib
import os
import pty
import re
import sys
import termios
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from aiohttp import ClientSession
from rig.api.tls_front import tls_front
from rig.control.control_plane import ROOT, ControlPlane, serving, shop
from rig.node.dataplane.tls import Authority
from rig.waiting import DEADLINE_S


@contextlib.asynccontextmanager
async def linked(api: ControlPlane, **env: str) -> AsyncIterator[tuple[ClientSession, str, dict[str, str]]]:
    """Run `zlayer ui`. Yields an HTTP client, the relay's URL, and the headers that the page sends."""
    child = await api.spawn("ui", **env)
    assert child.stdout is not None
    try:
        link = (await asyncio.wait_for(child.stdout.readline(), DEADLINE_S)).decode().strip()
        found = re.fullmatch(r"(http://127\.0\.0\.1:\d+)/ui/#token=([\w-]{32})", link)
        assert found, link
        async with ClientSession() as session:
            yield session, found[1], {"Authorization": f"Bearer {found[2]}"}
    finally:
        child.kill()
        await child.communicate()


async def test_the_link_opens_the_page_and_its_token_the_api(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api, linked(api) as (session, place, allowed):
        async with session.get(f"{place}/ui/") as answer:
            assert (answer.status, "<!doctype html>" in await answer.text()) == (200, True)
        async with session.get(f"{place}/api/v1/node", headers=allowed) as answer:
            assert (answer.status, (await answer.json())["node"]) == (200, "node-1")


async def test_requests_without_the_token_or_from_another_host_are_refused(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api, linked(api) as (session, place, allowed):
        for headers in ({}, {"Authorization": "Bearer none"}, {"Authorization": "Bearer "}):
            async with session.get(f"{place}/api/v1/node", headers=headers) as answer:
                assert (answer.status, (await answer.json(content_type=None))["fix"] != "") == (401, True)
        async with session.get(f"{place}/api/v1/node", headers={**allowed, "Host": "zlayer.example.com"}) as answer:
            assert answer.status == 421
        async with session.post(f"{place}/ui/", data=b"{}") as answer:
            assert answer.status == 401


async def test_bytes_after_a_request_are_not_forwarded(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api, linked(api) as (_, place, _):
        host, port = place.removeprefix("http://").split(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        hosted = f"HTTP/1.1\r\nHost: {host}:{port}\r\n\r\n"
        writer.write(f"GET /ui/ {hosted}GET /api/v1/node {hosted}".encode())
        answered = await asyncio.wait_for(reader.read(), DEADLINE_S)
        writer.close()
        assert answered.count(b"HTTP/1.1 ") == 1
        assert b"store_revision" not in answered


@pytest.mark.parametrize("way", ["/ui/../api/v1/node", "/ui/%2e%2e/api/v1/node", "//api/v1/node", "http://zlayer/ui/"])
async def test_the_api_cannot_be_reached_through_paths_of_the_page(tmp_path: Path, way: str) -> None:
    async with serving(tmp_path, controllers=False) as api, linked(api) as (_, place, _):
        host, port = place.removeprefix("http://").split(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        writer.write(f"GET {way} HTTP/1.1\r\nHost: {host}:{port}\r\n\r\n".encode())
        answered = await asyncio.wait_for(reader.read(), DEADLINE_S)
        writer.close()
        assert answered.startswith(b"HTTP/1.1 401 ")


async def test_bodies_and_streams_are_forwarded(tmp_path: Path) -> None:
    async with serving(tmp_path) as api, linked(api) as (session, place, allowed):
        body = {"spec": shop() + "# " + "x" * 300_000}
        async with session.post(f"{place}/api/v1/deployments", json=body, headers=allowed) as answer:
            assert answer.status == 201
        async with session.get(f"{place}/api/v1/deployments/shop/watch", headers=allowed) as answer:
            async with asyncio.timeout(DEADLINE_S):
                async for line in answer.content:
                    if b'"status":"ready"' in line:
                        break
            assert api.app.streams.count == 1
        async with asyncio.timeout(DEADLINE_S):  # a disconnected client ends the stream at the server too
            while api.app.streams.count:  # noqa: ASYNC110 - nothing tells of it
                await asyncio.sleep(0.01)


async def test_the_relay_also_connects_to_a_remote_node(tmp_path: Path) -> None:
    """The browser needs neither the cluster's CA nor the token for the remote API."""
    authority = Authority()
    async with serving(tmp_path) as api, tls_front(api.socket, authority, tmp_path) as front:
        await api.deployed(shop())
        there = {"ZLAYER_HOST": front.url, "ZLAYER_CA": authority.pem.decode(), "ZLAYER_TOKEN": "zlk_x"}
        async with linked(api, ZLAYER_SOCKET="", **there) as (session, place, allowed):
            async with session.get(f"{place}/swagger-ui") as answer:
                assert answer.status == 200
            async with session.get(f"{place}/api/v1/deployments/shop/watch", headers=allowed) as answer:
                first = await asyncio.wait_for(answer.content.readline(), DEADLINE_S)
                assert b'"status":"ready"' in first


async def test_top_without_a_terminal_prints_one_table(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        ended = await api.zlayer("top")
        assert (ended.code, ended.err) == (0, "")
        assert ended.out.startswith("node-1: no problems, 1 warning; 1 deployment, 2 replicas ready\n")
        assert re.search(r"^shop/web +ready +2/2 ", ended.out, re.MULTILINE)


@pytest.mark.parametrize("code", [0, 143])
@pytest.mark.long
async def test_top_restores_the_terminal(tmp_path: Path, code: int) -> None:
    """`zlayer top` ends after pressing q, and after SIGTERM."""
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        ours, theirs = pty.openpty()
        termios.tcsetwinsize(theirs, (24, 80))
        before = termios.tcgetattr(theirs)
        child = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "zlayer", "top"),
            stdin=theirs,
            stdout=theirs,
            stderr=theirs,
            cwd=ROOT,
            env={**os.environ, "ZLAYER_SOCKET": str(api.socket), "TERM": "xterm"},
        )
        try:
            drawn = b""
            async with asyncio.timeout(DEADLINE_S):
                while b"q ends" not in drawn:
                    drawn += await asyncio.to_thread(os.read, ours, 4096)
                if code:
                    child.terminate()
                else:
                    os.write(ours, b"q")
                assert await child.wait() == code
            drawn += await asyncio.to_thread(os.read, ours, 4096)
            assert b"shop/web" in drawn
            assert drawn.count(b"\x1b[?1049h") == drawn.count(b"\x1b[?1049l") == 1
            assert termios.tcgetattr(theirs) == before
        finally:
            if child.returncode is None:
                child.kill()
                await child.wait()
            os.close(ours)
            os.close(theirs)
