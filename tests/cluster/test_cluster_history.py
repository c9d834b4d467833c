"""The history of two nodes, judged by the clients' own counts."""

import asyncio
import contextlib
import os
import random
import re
import subprocess
import sys
from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from rig.api.browser import browsing
from rig.cluster import cluster_of
from rig.instance import ROOT, Instance
from rig.node.history import history_of, shop, visit
from rig.seeds import choose_seed
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

TARGETS = {"GET /": "/?page={}", "GET /products/*": "/products/{}", "GET /never": "/never", "(not found)": "/{}.php"}


def test_the_sums_equal_the_clients_counts_across_restarts() -> None:
    chance, paths, statuses = random.Random(choose_seed()), Counter[str](), Counter[int]()
    with cluster_of(2) as cluster:
        cluster.start()
        server, (worker,) = cluster.server, cluster.workers
        server.deploy(shop())

        def send() -> None:
            for node in cluster.machines:
                names = [name for name in TARGETS for _ in range(chance.randint(10, 25))]
                paths.update(names)
                statuses.update(visit(node, (TARGETS[name].format(chance.randrange(10**6)) for name in names)))

        def counted() -> tuple[int, int, dict[str, int]]:
            history = history_of(server)
            by_path = {path["path"]: path["requests"] for path in history["paths"]}
            return history["total"]["requests"], history["total"]["errors"], by_path

        faults = [(node, end) for node in cluster.machines for end in (node.kill_server, node.stop_server)]
        for node, end in chance.sample(faults, len(faults)):
            send()
            if chance.random() < 0.5:
                node.zlayer("proxy", "upgrade")
            end()
            send()  # the proxy serves without its control process
            node.start()
            server.wait(lambda: counted()[:2] == (statuses.total(), statuses[500]), f"the clients' counts, {statuses}")
            assert counted()[2] == paths
        worker.stop_server()
        assert "not included: node-2, which does not answer" in server.zlayer("why", "shop", "--since", "1h").stdout
        assert "the logs on node-2, which does not answer" in server.zlayer("logs", "shop", "--grep", "x").stderr


@pytest.mark.long
@pytest.mark.release
async def test_a_limited_token_finds_last_nights_failure(tmp_path: Path) -> None:
    with cluster_of(2) as cluster:
        server, (worker,) = cluster.server, cluster.workers
        server.extra += ["--api-listen", "127.0.0.1"]
        cluster.start()
        server.deploy(deployment("bank", web=service("web:v1", endpoints=[])))
        server.deploy(shop())
        visit(worker, ["/checkout"] * 5)
        server.deploy(shop(broken="/checkout"))
        for _ in range(120):
            assert visit(worker, ["/checkout", "/", "/"]) == {500: 1, 200: 2}
            await asyncio.sleep(1)  # the visitors' pace
        assert visit(worker, (f"/products/{number}" for number in range(20_000))) == {200: 20_000}
        for node in cluster.machines:
            node.stop_server()
            node.simulate_reboot()
        for node in cluster.machines:
            node.start()
        server.wait(lambda: history_of(server)["total"]["requests"] == 20_365, "both nodes' history")
        token = server.zlayer("access", "token", "create", "--role", "reader", "--deployment", "shop").stdout.strip()
        place = {"ZLAYER_HOST": "https://127.0.0.1:3669", "ZLAYER_CA": server.zlayer("certificate", "ca").stdout}

        def as_reader(*words: str) -> str:
            argv, env = server.space.enter([sys.executable, "-m", "zlayer", *words]), os.environ | place
            env |= {"ZLAYER_TOKEN": token, "ZLAYER_SOCKET": ""}
            done = subprocess.run(argv, env=env, cwd=ROOT, capture_output=True, text=True, timeout=60)
            return done.stdout + done.stderr

        print(page := as_reader("why", "shop/web", "--since", "1h"))
        assert re.search(r"GET /checkout +~?125 +~?120 .* revision 2", page)
        assert as_reader("logs", "shop", "--grep", "PaymentError") == "web.1 | PaymentError /checkout\n" * 120
        assert "bank/web" in str(history_of(server))
        assert "bank" not in as_reader("why", "shop", "--since", "1h", "-o", "json")
        assert "may not" in as_reader("why", "bank", "--since", "1h")
        assert "may not" in as_reader("logs", "bank", "--grep", "a")

        async with forwarding(server, 3669) as port, browsing(tmp_path, "--ignore-certificate-errors") as browser:
            await browser.resize(1400, 900)
            await browser.open(f"https://127.0.0.1:{port}/ui/#token={token}")
            await browser.until("document.querySelector('tbody th a') !== null")
            await browser.run("document.querySelector('tbody th a').click()")
            row = "document.querySelector('[aria-label=Paths] tbody tr')?.innerText"
            await browser.until(rf"/GET .checkout\s+~?125\s+~?120\s.*revision 2/s.test({row})")
            await browser.until("document.body.innerText.includes('zlayer rollout undo shop --to 1')")
            box = await browser.run("document.querySelector('.plot').getBoundingClientRect().toJSON()")
            for kind, x in (
                ("mousePressed", box["x"] + 1),
                ("mouseMoved", box["right"]),
                ("mouseReleased", box["right"]),
            ):
                await browser.call("Input.dispatchMouseEvent", type=kind, x=x, y=box["y"] + 30, button="left")
            await browser.until(f"document.querySelector('.axis a') !== null && {row}?.includes('checkout')")
            assert await browser.faults() == []
            await browser.run("document.querySelector('.axis a').click()")
            await browser.until("document.querySelector('#search') !== null")
            await browser.run("document.querySelector('#search').focus()")
            await browser.call("Input.insertText", text="PaymentError")
            await browser.until("document.querySelector('.log').innerText.includes('120 matching lines')")


@contextlib.asynccontextmanager
async def forwarding(node: Instance, port: int) -> AsyncIterator[int]:
    """Yield a port of this machine that leads to a port in the node's network."""

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            while data := await reader.read(1 << 16):
                writer.write(data)

    async def connect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        inner_reader, inner_writer = await asyncio.open_connection(sock=node.space.connect("127.0.0.1", port))
        await asyncio.gather(copy(reader, inner_writer), copy(inner_reader, writer))

    async with await asyncio.start_server(connect, "127.0.0.1", 0) as listener:
        yield listener.sockets[0].getsockname()[1]
