"""Node-RED and Next.js, used in Chromium."""

import asyncio
import contextlib
import tempfile
import threading
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

from rig.api import browser as browser_rig
from rig.api.browser import Browser, browsing

from apps.app import QUIET_CONNECTION_S, App

PAGE_LIMIT_S = 400  # these pages have megabytes of scripts, and other apps use the CPU, too
browser_rig.WITHIN_S = PAGE_LIMIT_S

COUNT_SOCKETS = """
window.sockets = [];
window.WebSocket = class extends WebSocket { constructor(...words) { super(...words); sockets.push(this); } };
"""


@contextlib.asynccontextmanager
async def visiting(app: App) -> AsyncIterator[Browser]:
    """Open the app's first page. The page's array `sockets` has all WebSockets that it has created."""
    with tempfile.TemporaryDirectory(dir=app.server.base, ignore_cleanup_errors=True) as folder:
        async with browsing(Path(folder), "--ignore-certificate-errors", "--no-proxy-server") as browser:
            await browser.call("Page.addScriptToEvaluateOnNewDocument", source=COUNT_SOCKETS)
            await browser.open(app.url)
            yield browser


class NodeRed(App):
    """A record is a flow that answers at its own path."""

    name = "node-red"
    updated = with_data = ("node-red",)
    folder_in_home = "node-red/data"
    folder_owner = 1000
    restic = "newest"
    is_website = True

    def write(self, record: str) -> None:
        request = {"id": f"{record}in", "type": "http in", "url": f"/{record}", "method": "get", "wires": [[record]]}
        text = {"id": record, "type": "template", "field": "payload", "template": record, "wires": [[f"{record}out"]]}
        nodes = [request, text, {"id": f"{record}out", "type": "http response", "wires": []}]
        placed = [{**node, "x": 100 + 200 * number, "y": 100} for number, node in enumerate(nodes)]
        self.http.post("/flow", json={"label": record, "nodes": placed}).raise_for_status()

    def read(self) -> set[str]:
        labels = {node["label"] for node in self.http.get("/flows").raise_for_status().json() if node["type"] == "tab"}
        for label in labels:  # flows start a moment after the editor's API answers
            self.server.wait(lambda path=label: self.http.get(f"/{path}").text == path, f"the flow {label}")
        return labels

    def damage(self) -> None:
        self.http.post("/flows", json=[]).raise_for_status()

    def try_features(self) -> None:
        is_over = threading.Event()
        is_over.set()
        asyncio.run(self._edit(threading.Event(), is_over))

    @contextlib.contextmanager
    def quiet_connection(self) -> Iterator[None]:
        is_open, is_over = threading.Event(), threading.Event()
        with self.in_background(lambda: asyncio.run(self._edit(is_open, is_over))):
            try:
                is_open.wait(PAGE_LIMIT_S)
                yield
            finally:
                is_over.set()

    async def _edit(self, is_open: threading.Event, is_over: threading.Event) -> None:
        """Show the flows in the editor until `is_over`. The editor's first WebSocket must stay open."""
        async with visiting(self) as browser:
            await browser.until("window.sockets?.[0]?.readyState === 1")
            await browser.until("document.querySelector('#red-ui-workspace-tabs')?.textContent.includes('record')")
            is_open.set()
            await asyncio.to_thread(is_over.wait)
            assert await browser.run("sockets.map(socket => socket.readyState)") == [1]


class NextJs(App):
    """Has no data."""

    name = "nextjs"
    steps = ("deploy", "use", "quiet", "restart", "update", "example", "cache")
    updated = ("next-app",)
    is_website = True

    def write(self, record: str) -> None:
        raise AssertionError(f"the site cannot store {record}")

    def read(self) -> set[str]:
        return set()

    def damage(self) -> None:
        raise AssertionError("the site has no data to delete")

    def check_records(self) -> None:
        assert "Hello, stranger" in self.http.get("/").raise_for_status().text

    def try_features(self) -> None:
        assert self.run("next-app", "printenv", "NEXT_PUBLIC_SITE_NAME") == "Shop\n"  # an argument of the build
        asyncio.run(self._send_form())
        text, arrivals = "", {}
        with self.http.stream("GET", "/slow") as page:
            for piece in page.iter_text():
                text += piece
                arrivals |= {part: time.monotonic() for part in ("first", "last") if f"{part} part" in text} | arrivals
        assert page.headers["content-encoding"] == "gzip"
        assert arrivals["last"] - arrivals["first"] > 0.5  # the page waits 3 s between them

    def cache(self) -> None:
        """Next.js sends `s-maxage` of a year with each prerendered page, also behind its login."""
        with self.edited() as services:
            services["next-app"]["endpoints"][0] |= {"cache": True, "compress": True}
        self.deploy_file()
        member = {"Cookie": "session=ann"}
        for _ in range(2):
            page = self.http.get("/members", headers=member)
            assert "for members" in page.text
            assert "s-maxage=31536000" in page.headers["cache-control"]
            assert self.http.get("/members", follow_redirects=False).status_code == 307
        self.http.get("/price")
        for headers in ({}, member):
            page = self.http.get("/price", headers=headers)
            assert ("price 1" in page.text, page.headers["cache-status"]) == (True, "zlayer; hit")
        self.http.post("/edit", content="2").raise_for_status()
        self.release_turn()
        self.server.wait(lambda: "price 2" in self.http.get("/price").text, "the page after revalidatePath", 90)

    async def _send_form(self) -> None:
        async with visiting(self) as browser:
            await browser.until("Object.keys(document.forms[0] ?? {}).some(key => key.startsWith('__react'))")
            await browser.run("window.isSamePage = true; document.forms[0].name.value = 'Ann'")
            await browser.run("document.querySelector('button').click()")
            await browser.until("document.querySelector('h1')?.innerText === 'Hello, Ann'")
            assert await browser.run("window.isSamePage")

    @contextlib.contextmanager
    def quiet_connection(self) -> Iterator[None]:
        def listen() -> None:
            assert self.http.get(f"/events?quiet={QUIET_CONNECTION_S}").text == "data: first\n\ndata: last\n\n"

        with self.in_background(listen):
            yield
