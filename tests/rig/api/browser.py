"""Controls Chromium through its DevTools protocol: reads the page, its console messages and its requests."""

import asyncio
import base64
import contextlib
import gzip
import json
import os
import signal
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

from aiohttp import ClientSession, ClientWebSocketResponse, WSMsgType

from rig.namespaces import need
from rig.waiting import DEADLINE_S

WITHIN_S = DEADLINE_S
AXE = Path(__file__).parent / "axe" / "axe.min.js.gz"
ARGV = (
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-dev-shm-usage",
    "--hide-scrollbars",
    "--remote-debugging-port=0",
)


class Browser:
    """One tab of the browser."""

    def __init__(self, channel: ClientWebSocketResponse) -> None:
        self._channel = channel
        self._answers: dict[int, asyncio.Future[Any]] = {}
        self._count = 0
        self.complaints: list[str] = []  # errors and warnings of the console, and uncaught exceptions
        self.asked: list[str] = []  # all requested URLs

    async def listen(self) -> None:
        """Receive messages of the browser until cancelled."""
        async for message in self._channel:
            if message.type is WSMsgType.TEXT:
                self._take(json.loads(message.data))

    def _take(self, message: dict[str, Any]) -> None:
        if "id" in message:
            answer = self._answers.pop(message["id"])
            if not answer.done():
                answer.set_result(message)
            return
        about = message["params"]
        match message["method"]:
            case "Network.requestWillBeSent":
                self.asked.append(about["request"]["url"])
            case "Runtime.exceptionThrown":
                thrown = about["exceptionDetails"]
                self.complaints.append(thrown.get("exception", {}).get("description") or thrown["text"])
            case "Runtime.consoleAPICalled" if about["type"] in ("error", "warning", "assert"):
                self.complaints.append(" ".join(str(one.get("value")) for one in about["args"]))
            case "Log.entryAdded" if about["entry"]["level"] in ("error", "warning"):
                self.complaints.append(f"{about['entry']['text']} {about['entry'].get('url', '')}")

    async def call(self, method: str, **params: Any) -> Any:
        """Call a method of the protocol and return its result."""
        self._count += 1
        answer = self._answers[self._count] = asyncio.get_running_loop().create_future()
        await self._channel.send_json({"id": self._count, "method": method, "params": params})
        response = await asyncio.wait_for(answer, WITHIN_S)
        assert "error" not in response, (method, response)
        return response["result"]

    async def open(self, url: str) -> None:
        """Navigate to the URL without waiting for the page; see `until`."""
        await self.call("Page.navigate", url=url)

    async def run(self, script: str) -> Any:
        """Evaluate an expression and return its value; awaits promises."""
        response = await self.call("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        assert "exceptionDetails" not in response, response["exceptionDetails"]
        return response["result"].get("value")

    async def until(self, script: str, within_s: float = 0.0) -> Any:
        """Poll until an expression is true."""
        deadline = time.monotonic() + max(WITHIN_S, within_s)  # suites with slow pages raise WITHIN_S
        while not (found := await self.run(script)):
            if time.monotonic() > deadline:
                text = await self.run("document.body.innerText")
                raise AssertionError(f"never came true: {script}\n{text}\n{self.complaints}")
            await asyncio.sleep(0.05)
        return found

    async def text(self) -> str:
        """Return the visible text."""
        return str(await self.run("document.body.innerText"))

    async def press(self, key: str) -> None:
        """Press Tab or Enter."""
        about = {"key": key, "code": key, "windowsVirtualKeyCode": {"Tab": 9, "Enter": 13}[key]}
        text = {"text": "\r"} if key == "Enter" else {}
        await self.call("Input.dispatchKeyEvent", type="keyDown", **about, **text)
        await self.call("Input.dispatchKeyEvent", type="keyUp", **about)

    async def resize(self, width: int, height: int, *, dark: bool = False) -> None:
        """Set the size of the window and the preferred colour scheme."""
        await self.call(
            "Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=width < 600
        )
        features = [
            {"name": "prefers-color-scheme", "value": "dark" if dark else "light"},
            {"name": "prefers-reduced-motion", "value": "reduce"},
        ]
        await self.call("Emulation.setEmulatedMedia", features=features)

    async def picture(self, path: Path) -> None:
        """Write a screenshot of the whole page as PNG."""
        shot = await self.call("Page.captureScreenshot", format="png", captureBeyondViewport=True)
        await asyncio.to_thread(path.write_bytes, base64.b64decode(shot["data"]))

    async def faults(self) -> list[str]:
        """Return the problems that axe-core rates serious or critical, with their elements."""
        world = await self.call(
            "Page.createIsolatedWorld", frameId=(await self.call("Page.getFrameTree"))["frameTree"]["frame"]["id"]
        )
        # an isolated world, because the page's Content-Security-Policy forbids foreign scripts
        context = world["executionContextId"]
        source = gzip.decompress(AXE.read_bytes()).decode()
        await self.call("Runtime.evaluate", expression=source + ";0", contextId=context)
        script = """axe.run(document, {resultTypes: ["violations"]}).then(({violations}) => violations
            .filter(({impact}) => ["serious", "critical"].includes(impact))
            .flatMap(({id, nodes}) => nodes.map(({html, any}) => `${id}: ${html} ${any[0]?.message ?? ""}`)))"""
        response = await self.call(
            "Runtime.evaluate", expression=script, contextId=context, awaitPromise=True, returnByValue=True
        )
        assert "exceptionDetails" not in response, response["exceptionDetails"]
        found: list[str] = response["result"]["value"]
        return found


@contextlib.asynccontextmanager
async def browsing(folder: Path, *more: str) -> AsyncIterator[Browser]:
    """Run a browser with an empty profile below `folder`; it contacts only the tested pages. `more`: its options."""
    profile = folder / "chromium"
    profile.mkdir()
    argv = [need("chromium", "chromium"), *ARGV, *more, *(["--no-sandbox"] if os.geteuid() == 0 else [])]
    with (profile / "log").open("wb") as log:
        child = await asyncio.create_subprocess_exec(
            *argv,
            f"--user-data-dir={profile}",
            "about:blank",
            stdin=asyncio.subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
            env={**os.environ, "HOME": str(profile), "XDG_RUNTIME_DIR": str(profile)},
        )
    try:
        port = await _port(profile, child)
        async with ClientSession() as session:
            async with session.get(f"http://127.0.0.1:{port}/json/list") as answer:
                tab = next(one for one in await answer.json() if one["type"] == "page")
            async with session.ws_connect(tab["webSocketDebuggerUrl"], max_msg_size=0) as channel:
                browser = Browser(channel)
                listening = asyncio.create_task(browser.listen())
                try:
                    for domain in ("Page", "Runtime", "Log", "Network"):
                        await browser.call(f"{domain}.enable")
                    yield browser
                finally:
                    listening.cancel()
                    await asyncio.gather(listening, return_exceptions=True)
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(child.pid, signal.SIGKILL)
        await child.wait()


async def _port(profile: Path, child: asyncio.subprocess.Process) -> int:
    """Return the port of the DevTools, which chromium writes to a file once it listens."""
    port_file = profile / "DevToolsActivePort"
    deadline = time.monotonic() + 60
    while not (port_file.exists() and "\n" in port_file.read_text()):
        if child.returncode is not None or time.monotonic() > deadline:
            raise AssertionError(f"chromium does not answer: {(profile / 'log').read_text()[-2000:]}")
        await asyncio.sleep(0.05)
    return int(port_file.read_text().split()[0])
