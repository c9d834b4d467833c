"""Fills in the dashboard's forms in a browser, as a user does: by the visible texts of labels and buttons."""

import asyncio
import contextlib
import json
import os
from collections.abc import AsyncIterator
from pathlib import Path

from rig.api.browser import Browser
from rig.instance import Instance

PICTURES = os.environ.get("DASHBOARD_PICTURES")  # a folder for pictures of the pages
LISTEN = ("--api-listen", "127.0.0.1")
TRUST = "--ignore-certificate-errors"  # the browser does not know the cluster's CA
MARKUP = "<img src=x onerror=alert(1)>"


async def fill(browser: Browser, form: str, values: dict[str, str]) -> None:
    """Type into the fields of the form with this ID. `values`: by label."""
    for label, value in values.items():
        labels = f"[...document.querySelectorAll('#{form} label')]"
        field = f"{labels}.find(one => one.innerText === {json.dumps(label)})?.control"
        await browser.until(f"!!{field}")
        if await browser.run(f"{field}.tagName === 'SELECT'"):
            await browser.run(f"({field}).value = {json.dumps(value)}; {field}.dispatchEvent(new Event('input'))")
        else:
            await browser.run(f"{field}.focus(); {field}.select()")
            await browser.call("Input.insertText", text=value)
        await browser.run("new Promise(requestAnimationFrame)")


async def press(browser: Browser, text: str, within: str = "main", within_s: float = 0.0) -> None:
    """Click the first visible button, link or summary with this text."""
    shown = f"[...document.querySelectorAll('{within} :is(button, a, summary)')].filter(one => one.checkVisibility())"
    found = f"{shown}.find(one => one.innerText.trim() === {json.dumps(text)} && one.ariaDisabled === null)"
    await browser.until(f"(one => (one?.click(), !!one))({found})", within_s)


async def unfold_warnings(browser: Browser) -> None:
    """Open the folded warnings of the first page."""
    await browser.until("(one => (one?.click(), !!one))(document.querySelector('.troubles .fold > summary'))")


async def see(browser: Browser, *texts: str, within_s: float = 0.0) -> None:
    """Wait until the page shows all texts."""
    await browser.until(f"{json.dumps(texts)}.every(one => document.body.innerText.includes(one))", within_s)


@contextlib.asynccontextmanager
async def signed_in(browser: Browser, node: Instance, role: str, *limits: str) -> AsyncIterator[None]:
    """Show the dashboard with a real token of this role. The node needs LISTEN, and the browser TRUST."""

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                writer.write(data)

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        inner_reader, inner_writer = await asyncio.open_connection(sock=node.space.connect("127.0.0.1", 3669))
        await asyncio.gather(copy(reader, inner_writer), copy(inner_reader, writer))

    token = node.zlayer("access", "token", "create", "--role", role, *limits).stdout.strip()
    async with await asyncio.start_server(relay, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        await browser.open(f"https://127.0.0.1:{port}/ui/#token={token}")
        await browser.until(f"location.port === '{port}' && !!document.querySelector('main .verdict')")
        yield
        await browser.open("about:blank")


async def look(browser: Browser, name: str) -> None:
    """Check that the page fits a phone, has no markup of users, and is accessible. With PICTURES, save four views."""
    for width in (390, 1440):
        for dark in (False, True) if PICTURES else (False,):
            await browser.resize(width, 844, dark=dark)
            await browser.run("new Promise(requestAnimationFrame)")
            assert await browser.run(f"document.documentElement.scrollWidth <= {width}"), (name, width)
            if PICTURES:
                await browser.picture(Path(PICTURES, f"{name}-{width}{'-dark' if dark else ''}.png"))
    await browser.resize(1440, 900)
    assert await browser.run("document.querySelector('body img') === null")
    assert await browser.faults() == []


def list_faults(browser: Browser) -> list[str]:
    """Return the console's errors, except the refusals of the API, which the forms show."""
    return [line for line in browser.complaints if "the server responded with a status of" not in line]
