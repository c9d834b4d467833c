"""A client that has waited and then leaves has cancelled its request: the app learns it, and it is no attack."""

import asyncio

import pytest
from rig.node.dataplane.h2_client import h2_client
from rig.node.dataplane.proxy import Plane, backend, connected, ok, raw_backend, read_head, read_response, route, until

pytestmark = pytest.mark.root
WAITED_S = 0.6  # above ZL_RUSH_LEFT_NS


class App:
    """Answers `/wait` never, and other requests after WAITED_S unless they are cancelled."""

    def __init__(self) -> None:
        self.started = self.cancelled = 0

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = await read_head(reader)
        await reader.readexactly(int(head.header("content-length") or 0))
        self.started += 1
        try:
            await asyncio.wait_for(reader.read(), None if head.target == "/wait" else WAITED_S)
            self.cancelled += 1
        except TimeoutError:
            writer.write(ok(b"ok", "Connection: close"))


@pytest.mark.parametrize("version", ["HTTP/1.0", "HTTP/1.1\r\nConnection: close"])
async def test_the_app_learns_that_a_client_without_keep_alive_has_left(plane: Plane, version: str) -> None:
    app = App()
    async with raw_backend(app.serve) as port:
        plane.serve(route(backend(port)))
        async with connected(plane.port) as (_, writer):
            writer.write(f"GET /wait {version}\r\nHost: test\r\n\r\n".encode())
            await until(lambda: app.started == 1, "the app has the request")
            await asyncio.sleep(WAITED_S)
            writer.write_eof()
            await until(lambda: app.cancelled == 1, "the app sees the end of the connection")


async def test_a_client_that_ends_its_half_with_a_slow_upload_gets_its_response(plane: Plane) -> None:
    app = App()
    async with raw_backend(app.serve) as port:
        plane.serve(route(backend(port)))
        async with connected(plane.port) as (reader, writer):
            writer.write(b"POST / HTTP/1.0\r\nHost: test\r\nContent-Length: 2\r\n\r\na")
            await asyncio.sleep(WAITED_S)
            writer.write(b"b")
            await until(lambda: app.started == 1, "the app has the request")
            writer.write_eof()
            assert (await read_response(reader)).status == 200


async def test_zooming_through_a_map_is_no_flood(plane: Plane) -> None:
    app = App()
    async with raw_backend(app.serve) as port:
        plane.serve(route(backend(port)))
        async with h2_client(plane.port) as client:
            for _ in range(15):  # also beyond the 1,000 resets that nghttp2 allows by default
                app.started = 0
                tiles = [await client.begin(client.fields("GET", "/wait"), end=True) for _ in range(90)]
                await until(lambda: app.started == 90, "the app has the requests")
                await asyncio.sleep(0.11)  # above ZL_H2_CANCEL_NS
                for tile in tiles:
                    client.h2.reset_stream(tile)
            assert (await client.ask()).status == 200
