"""Takes the pictures of the dashboard for README.md and docs/monitor.md from a real node: `make pictures`."""

import asyncio
import contextlib
import subprocess
import tempfile
from pathlib import Path

import yaml
from apps.images.publish import write_layout
from e2e.api.test_e2e_dashboard import linked, open_page
from rig.api.browser import browsing
from rig.api.forms import press
from rig.data.continuous import Shop
from rig.instance import ROOT, Instance
from rig.observability.receivers import WebReceiver
from rig.specs import deployment, endpoint, service

FOLDER = ROOT / "docs" / "pictures"
VIEWS = {"overview": "#/", "service": "#/service/shop/web"}
SIZE = (1400, 500)
TRAFFIC_S = 240  # the charts begin when the node starts
HOOK_PORT = 9876
PAGES = "https://shop.example.com/{,,version,index.html,favicon.ico}"
VISITORS = ("curl", "-sk", "--rate", "17/s", "--connect-to", "::127.0.0.1:443", *[PAGES] * 2000)
MEMORY_KIB = 1 << 20


def write_memory(node: Instance) -> None:
    """Write the node's /proc/meminfo, as lxcfs does for a container: 1 GiB, less what its own processes use now."""
    used_kib = 0
    for pid in {*node.space.processes(), *node.container_pids()}:
        with contextlib.suppress(OSError, IndexError):
            used_kib += int(Path(f"/proc/{pid}/smaps_rollup").read_text().split("Pss:")[1].split()[0])
    with (node.base / "meminfo").open("r+") as file:
        file.write(f"MemTotal: {MEMORY_KIB} kB\nMemAvailable: {MEMORY_KIB - used_kib:9} kB\n")


def deploy_shop(node: Instance) -> None:
    """Deploy two revisions of an app with HTTPS, and a PostgreSQL with backups."""
    shop = Shop(node, node.base / "images")
    shop.add_target()
    write_layout(node.base / "postgres", ["postgres:17"])
    node.zlayer("push", f"{node.base}/postgres", "zlayer.local/postgres:17")
    database = yaml.safe_load(shop.file())["services"]["db"] | {
        "image": {"name": "zlayer.local/postgres:17"},
        "endpoints": [{"name": "sql", "protocol": "tcp", "port": 5432}],
    }
    for version in "12":
        web = service(f"web:v{version}", 2, endpoints=endpoint(host="shop.example.com", protocol="https"))
        node.deploy(deployment("shop", web=web, db=database))


async def take(node: Instance, link: str) -> None:
    """Write each view in light and dark."""
    with tempfile.TemporaryDirectory(prefix="zlayer-pictures-") as folder:
        async with browsing(Path(folder)) as browser:
            await browser.resize(*SIZE)
            await open_page(browser, link, "#/")
            await press(browser, "Charts")
            for _ in range(TRAFFIC_S // 5):
                write_memory(node)
                await asyncio.sleep(5)
            for name, place in VIEWS.items():
                await browser.run(f"location.hash = {place!r}")
                await browser.until(
                    "document.querySelector('main h1') && !document.body.innerText.includes('Loading…')"
                )
                for dark in (False, True):
                    await browser.resize(*SIZE, dark=dark)
                    await browser.picture(FOLDER / f"{name}{'-dark' if dark else ''}.png")


def main() -> None:
    """Start a node, deploy, send requests, and take the pictures."""
    FOLDER.mkdir(exist_ok=True)
    with Instance() as node:
        node.port_words = []
        (node.base / "meminfo").touch()
        write_memory(node)
        node.inside("mount", "--bind", str(node.base / "meminfo"), "/proc/meminfo")
        node.start(warm=False)
        channel = node.space.socket()
        channel.bind(("127.0.0.1", HOOK_PORT))
        with WebReceiver(channel), linked(node) as link:
            node.zlayer("notify", "add", "hook", f"http://127.0.0.1:{HOOK_PORT}/")
            deploy_shop(node)
            with subprocess.Popen(node.space.enter(VISITORS), stdout=subprocess.DEVNULL) as visitors:
                try:
                    asyncio.run(take(node, link))
                finally:
                    visitors.kill()


if __name__ == "__main__":
    main()
