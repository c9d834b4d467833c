"""Takes the pictures of the dashboard for README.md and docs/monitor.md from a real node: `make pictures`."""

import asyncio
import subprocess
import tempfile
from pathlib import Path

from e2e.api.test_e2e_dashboard import linked, open_page
from rig.api.browser import browsing
from rig.instance import ROOT, Instance
from rig.specs import deployment, endpoint, service

FOLDER = ROOT / "docs" / "pictures"
VIEWS = {"overview": "#/", "service": "#/service/shop/web", "logs": "#/logs/blog"}
TRAFFIC_S = 240  # the charts begin when the node starts
REQUESTS = {"shop.example.com/?product=[1-9999]": 17, "blog.example.com/?post=[1-9999]": 5}  # per second


def shop(version: str) -> str:
    """Return a shop with two services."""
    site = service("web:v1", 2, endpoints=endpoint(host="shop.example.com"), env={"VERSION": version})
    orders = service("echo:v1", endpoints=endpoint(expose="internal"))
    return deployment("shop", web=site, orders=orders)


def blog() -> str:
    """Return a blog whose mailer lacks a variable."""
    script = 'echo "connecting to smtp.example.com:587"; echo "ERROR SMTP_PASSWORD is not set"; sleep 1; exit 1'
    mailer = service("web:v1", endpoints=[], command={"args": ["sh", "-c", script]})
    del mailer["health"]
    return deployment("blog", site=service("echo:v1", endpoints=endpoint(host="blog.example.com")), mailer=mailer)


async def take(link: str) -> None:
    """Write each view in light and dark."""
    with tempfile.TemporaryDirectory(prefix="zlayer-pictures-") as folder:
        async with browsing(Path(folder)) as browser:
            await browser.resize(1200, 700)
            await open_page(browser, link, "#/")
            await asyncio.sleep(TRAFFIC_S)
            for name, place in VIEWS.items():
                await browser.run(f"location.hash = {place!r}")
                await browser.until(
                    "document.querySelector('main h1') && !document.body.innerText.includes('Loading…')"
                )
                for dark in (False, True):
                    await browser.resize(1200, 700, dark=dark)
                    await browser.picture(FOLDER / f"{name}{'-dark' if dark else ''}.png")


def main() -> None:
    """Start a node, deploy, send requests, and take the pictures."""
    FOLDER.mkdir(exist_ok=True)
    with Instance() as node:
        node.port_words = []
        node.start()
        node.deploy(shop("1"))
        node.deploy(shop("2"))
        node.deploy(blog(), check=False, timeout="10s")
        clients = [
            subprocess.Popen(
                node.space.enter(
                    [
                        "curl",
                        "-s",
                        "-o",
                        "/dev/null",
                        "--rate",
                        f"{rate}/s",
                        "--connect-to",
                        "::127.0.0.1:80",
                        f"http://{url}",
                    ]
                ),
                stdout=subprocess.DEVNULL,
            )
            for url, rate in REQUESTS.items()
        ]
        try:
            with linked(node) as link:
                asyncio.run(take(link))
        finally:
            for client in clients:
                client.kill()
                client.wait()


if __name__ == "__main__":
    main()
