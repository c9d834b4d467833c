"""Real app servers serve behind the proxy what they serve behind nginx, and get no POST twice."""

import asyncio
import contextlib
import random
import subprocess
from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path

import aiohttp
import pytest
from rig.node.dataplane.app_servers import APPS, ENV, SERVERS, running_nginx, running_server
from rig.node.dataplane.proxy import backend, route, running_plane

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(600)]
CLIENTS, POSTS = 4, 2000
FORM = {"Content-Type": "application/x-www-form-urlencoded"}
PART = b"a" * 20_000


class Clients:
    """Sends all kinds of requests to one proxy, and counts those that fail."""

    def __init__(self, session: aiohttp.ClientSession) -> None:
        self._session = session
        self.failures: Counter[str] = Counter()

    async def _judge(self, kind: str, response: aiohttp.ClientResponse, size: int) -> None:
        if (await response.read(), response.status) != (b"%d" % size, 200):
            self.failures[kind] += 1

    async def get_page(self) -> None:
        await self._judge("get", await self._session.get("/?page"), 0)

    async def browse(self, client: int) -> None:
        chance = random.Random(client)
        for number in range(POSTS // CLIENTS):
            body = PART[: chance.choice((3, 3, len(PART)))]
            await self._judge(
                "post", await self._session.post(f"/?post-{client}-{number}", data=body, headers=FORM), len(body)
            )
            if chance.random() < 0.25:
                await self.get_page()
            await asyncio.sleep(chance.choice((0, 0, 0.02)))

    async def upload_slowly(self, kind: str) -> None:
        async def parts() -> AsyncIterator[bytes]:
            for _ in range(10):
                yield PART[:3000]  # an upload that seems to end within a second would be streamed
                await asyncio.sleep(0.2)
                await asyncio.wait_for(self.get_page(), 20)  # hangs if the upload occupies the only worker

        size = 30_000
        headers = FORM if kind == "chunked" else FORM | {"Content-Length": str(size)}
        response = await self._session.post(f"/?post-{kind}", data=parts(), headers=headers, expect100=kind == "expect")
        await self._judge("upload", response, size)

    async def cancel(self) -> None:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._session.get("/?slow"), 0.7)
        await self.get_page()


async def count_failures(port: int, folder: Path) -> Counter[str]:
    async with aiohttp.ClientSession(f"http://127.0.0.1:{port}") as session:
        clients = Clients(session)
        await clients.get_page()
        await asyncio.gather(clients.cancel(), *map(clients.upload_slowly, ("length", "expect", "chunked")))
        await asyncio.gather(*map(clients.browse, range(CLIENTS)))
    posts = [line for line in (folder / "requests.log").read_text().split() if line.startswith("post")]
    assert len(posts) == len(set(posts)) > 0.9 * POSTS, (folder / "server.log").read_text()[-2000:]
    return clients.failures


@pytest.mark.parametrize("server", SERVERS)
async def test_a_server_loses_no_more_requests_than_behind_nginx(server: str) -> None:
    with (
        running_server(SERVERS[server]) as (port, folder),
        running_server(SERVERS[server]) as (peer_port, peer_folder),
        running_nginx(peer_port) as (nginx_port, _),
        running_plane(threads=2) as plane,
    ):
        plane.serve(route(backend(port)))
        own, nginx = await asyncio.gather(count_failures(plane.port, folder), count_failures(nginx_port, peer_folder))
        on_new_connections = plane.backend_state(backend(port))["failures"]
    print(f"{server}: failures behind zlayer {dict(own)}, behind nginx {dict(nginx)}")
    if server == "uvicorn-recycled":
        # A worker that exits also closes connections that it has just accepted: up to 10 in a run, behind either proxy
        assert own.total() <= min(on_new_connections + 1, POSTS / 100)
    else:
        assert own <= (nginx + Counter(post=1) if server.endswith("-recycled") else Counter())


@pytest.mark.parametrize("transports", ["polling", "websocket", "polling websocket"])
def test_socket_io_delivers_every_message(transports: str) -> None:
    with (
        running_server(SERVERS["node"]) as (port, _),
        running_nginx(port) as (nginx_port, _),
        running_plane(threads=2) as plane,
    ):
        plane.serve(route(backend(port)))
        for proxy_port in (nginx_port, plane.port):
            argv = ["node", str(APPS / "chat.cjs"), str(proxy_port), *transports.split()]
            output = subprocess.run(argv, env=ENV, check=True, stdout=subprocess.PIPE, text=True, timeout=200).stdout
            assert output.splitlines() == [f"200 {transports.split()[-1]}"] * 10
