"""Chromium as a client of the proxy: a page over HTTP/2 and HTTP/3 with a working WebSocket and EventSource."""

import asyncio
import base64
import contextlib
import hashlib
import os
import signal
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest
from aiohttp import WSMsgType, web
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from rig.namespaces import need
from rig.node.dataplane.h3_client import serve_h3, with_http3
from rig.node.dataplane.proxy import Message, Plane, backend, http_backend, ok, route, running_plane, until
from rig.node.dataplane.tls import Authority, serve_tls
from rig.waiting import PROXY_DEADLINE_S

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(150)]
EVENTS = 5
MESSAGES = 100
PAGE = f"""<!doctype html><title>page</title><link rel="stylesheet" href="/style.css">
<script>
const found = {{events: [], socket: 0, large: 0, failed: []}};
const failed = what => error => found.failed.push(what + ": " + error);
const events = new Promise(done => {{
    const source = new EventSource("/events");
    source.onmessage = event => {{
        found.events.push(event.data);
        fetch("/seen", {{method: "POST", body: event.data}}).catch(failed("seen"));  // the next one is sent after this
        if (found.events.length === {EVENTS}) {{ source.close(); done(); }}
    }};
    source.onerror = failed("event source");
}});
const socket = new Promise(done => {{
    const one = new WebSocket("wss://" + location.host + "/socket");
    one.onopen = () => one.send("0");
    one.onmessage = message => {{
        found.socket = Number(message.data);
        if (found.socket === {MESSAGES}) one.close(4000, "enough");
        else one.send(String(found.socket));
    }};
    one.onerror = failed("socket");
    one.onclose = closed => {{ found.closed = [closed.code, closed.reason, closed.wasClean]; done(); }};
}});
const large = fetch("/large").then(answer => answer.arrayBuffer()).then(body => found.large = body.byteLength);
Promise.all([events, socket, large]).catch(failed("all")).then(() => {{
    const navigation = performance.getEntriesByType("navigation")[0];
    found.protocol = navigation.nextHopProtocol;
    found.resources = performance.getEntriesByType("resource").map(one => one.nextHopProtocol);
    fetch("/result", {{method: "POST", body: JSON.stringify(found)}});
}});
</script>"""


class Result(msgspec.Struct):
    """What the page observed."""

    events: list[str]
    socket: int
    large: int
    failed: list[str]
    protocol: str
    resources: list[str]
    closed: tuple[int, str, bool]


class Site:
    """The page's server: HTTP/1.1 behind the proxy."""

    def __init__(self) -> None:
        self.seen: asyncio.Queue[str] = asyncio.Queue()
        self.result: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
        self.socket_closed: asyncio.Future[int | None] = asyncio.get_running_loop().create_future()
        self.upgrades: list[str] = []

    async def events(self, request: web.Request) -> web.StreamResponse:
        """Send each event after the page has received the one before: a buffering proxy would block this."""
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        await response.prepare(request)
        for number in range(EVENTS):
            await response.write(f"data: event {number}\n\n".encode())
            assert await asyncio.wait_for(self.seen.get(), 60) == f"event {number}"
        return response

    async def socket(self, request: web.Request) -> web.WebSocketResponse:
        """Answer each number with the next one."""
        self.upgrades.append(request.headers.get("X-Forwarded-Proto", ""))
        response = web.WebSocketResponse()
        await response.prepare(request)
        async for message in response:
            if message.type is WSMsgType.TEXT:
                await response.send_str(str(int(message.data) + 1))
        self.socket_closed.set_result(response.close_code)
        return response

    async def note_event(self, request: web.Request) -> web.Response:
        """The page has received an event."""
        self.seen.put_nowait(await request.text())
        return web.Response()

    async def note_result(self, request: web.Request) -> web.Response:
        """The page has finished."""
        self.result.set_result(msgspec.json.decode(await request.read(), type=Result))
        return web.Response()


async def page(_: web.Request) -> web.Response:
    return web.Response(text=PAGE, content_type="text/html")


async def style(_: web.Request) -> web.Response:
    return web.Response(text="body { color: black }", content_type="text/css")


async def large(_: web.Request) -> web.Response:
    return web.Response(body=bytes(3_000_000))


@contextlib.asynccontextmanager
async def running_site() -> AsyncIterator[tuple[Site, int]]:
    site = Site()
    app = web.Application()
    app.add_routes([web.get("/", page), web.get("/style.css", style), web.get("/large", large)])
    app.add_routes([web.get("/events", site.events), web.get("/socket", site.socket)])
    app.add_routes([web.post("/seen", site.note_event), web.post("/result", site.note_result)])
    runner = web.AppRunner(app, access_log=None)
    await runner.setup()
    try:
        server = web.TCPSite(runner, "127.0.0.1", 0)
        await server.start()
        yield site, runner.addresses[0][1]
    finally:
        await runner.cleanup()


def public_key_digest(chain_pem: bytes) -> str:
    """Return the key's digest as --ignore-certificate-errors-spki-list expects it."""
    key = x509.load_pem_x509_certificate(chain_pem).public_key()
    return base64.b64encode(
        hashlib.sha256(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).digest()
    ).decode()


@contextlib.asynccontextmanager
async def chromium(
    folder: Path, url: str, trusted: str, quic: str = "--disable-quic"
) -> AsyncIterator[asyncio.subprocess.Process]:
    """Run Chromium headless with an empty profile and without requests of its own."""
    argv = [
        need("chromium", "chromium"),
        "--headless",
        "--no-sandbox",
        "--disable-gpu",
        quic,
        "--no-first-run",
    ]
    argv += [
        "--disable-background-networking",
        "--disable-component-update",
        "--disable-sync",
        "--disable-dev-shm-usage",
    ]
    argv += [f"--user-data-dir={folder}", f"--ignore-certificate-errors-spki-list={trusted}"]
    argv += ["--host-resolver-rules=MAP www.test 127.0.0.1, EXCLUDE 127.0.0.1", "--remote-debugging-port=0", url]
    with (folder / "log").open("wb") as log:
        child = await asyncio.create_subprocess_exec(
            *argv,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
            env={**os.environ, "HOME": str(folder), "XDG_RUNTIME_DIR": str(folder)},
        )
        try:
            yield child
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(child.pid, signal.SIGKILL)
            await child.wait()


async def test_page_websocket_and_events_arrive_over_http_2(plane: Plane, tmp_path: Path) -> None:
    authority = Authority()
    material = authority.issue("www.test")
    async with running_site() as (site, port):
        serve_tls(plane, route(backend(port), hosts=("www.test",)), materials=(material,))
        url = f"https://www.test:{plane.port}/"
        async with chromium(tmp_path, url, public_key_digest(material.chain_pem)) as browser:
            note_result = asyncio.create_task(browser.wait())
            await asyncio.wait({site.result, note_result}, timeout=120, return_when=asyncio.FIRST_COMPLETED)
            note_result.cancel()
            assert site.result.done(), (tmp_path / "log").read_text()[-3000:]
        result = site.result.result()
        assert result.failed == []
        assert result.protocol == "h2"
        assert len(result.resources) >= 2
        assert set(result.resources) <= {"h2", ""}  # a resource that is still open has no protocol yet
        assert result.events == [f"event {number}" for number in range(EVENTS)]
        assert (result.socket, result.large) == (MESSAGES, 3_000_000)
        assert result.closed == (1000, "", True)  # the server's response
        assert await asyncio.wait_for(site.socket_closed, PROXY_DEADLINE_S) == 4000
        assert site.upgrades == ["https"]
    protocols = plane.endpoint().protocols
    assert protocols["h2"] > 0, protocols


async def test_page_and_events_arrive_over_http_3_and_the_websocket_over_tcp(plane: Plane, tmp_path: Path) -> None:
    async with running_site() as (site, port):
        trusted = public_key_digest(serve_h3(plane, with_http3(route(backend(port)))).chain_pem)
        forced = f"--origin-to-force-quic-on=www.test:{plane.port}"
        async with chromium(tmp_path, f"https://www.test:{plane.port}/", trusted, forced):
            result = await asyncio.wait_for(site.result, 120)
    assert (result.failed, result.protocol) == ([], "h3")
    assert result.events == [f"event {number}" for number in range(EVENTS)]
    assert (result.socket, result.large) == (MESSAGES, 3_000_000)
    assert "websocket" in plane.endpoint().protocols


# Each round uploads and downloads beside three short requests, and reports the failures so far.
BUSY_PAGE = """<!doctype html><link rel=icon href=data:,><script>
let failures = [];
async function ask(path, options, status, bytes) {
  try {
    const response = await fetch(path, options);
    const size = (await response.blob()).size;
    if (response.status != status || (bytes && size != bytes)) failures.push(`${path}: ${response.status}, ${size}`);
  } catch (error) { failures.push(`${path}: ${error}`); }
}
(async () => { for (;;) {
  await Promise.all([
    ask("/echo", {method: "POST", body: new Uint8Array(100000)}, 200, 100000),
    ask("/echo", {method: "POST", body: new Uint8Array(2000000)}, 413, 0),
    ...[1, 2, 3].map((n) => ask("/echo", {method: "POST", body: "x".repeat(n)}, 200, n)),
  ]);
  await ask("/round", {method: "POST", body: failures.join("; ")}, 200, 0);
} })();
</script>"""


async def test_chromium_finds_http_3_and_loses_no_request_in_20_upgrades(tmp_path: Path) -> None:
    rounds: list[bytes] = []

    async def answer(request: Message, writer: asyncio.StreamWriter) -> None:
        if request.target == "/round":
            rounds.append(request.body)
        writer.write(ok(BUSY_PAGE.encode(), "Content-Type: text/html") if request.target == "/" else ok(request.body))

    async def await_requests_over_h3(plane: Plane) -> None:
        before, rounds_before = plane.endpoint().protocols.get("h3", 0), len(rounds)
        await until(
            lambda: plane.endpoint().protocols.get("h3", 0) > before and len(rounds) > rounds_before, deadline_s=60
        )

    async with http_backend(answer) as up:
        with running_plane(threads=2) as plane:
            served = with_http3(route(backend(up.port), max_body_bytes=1_000_000))
            trusted = public_key_digest(serve_h3(plane, served).chain_pem)
            # With another port, the option only permits the test's certificate for QUIC: Alt-Svc must do the rest.
            async with chromium(
                tmp_path, f"https://www.test:{plane.port}/", trusted, "--origin-to-force-quic-on=www.test:1"
            ):
                await await_requests_over_h3(plane)
                for number in range(20):
                    # The grace of a node. With a short one, GOAWAY meets busy requests, and Chromium fails some itself.
                    await asyncio.to_thread(plane.upgrade, threads=1 + number % 3, grace_s=3600)
                    await await_requests_over_h3(plane)
            assert rounds[-1] == b""
