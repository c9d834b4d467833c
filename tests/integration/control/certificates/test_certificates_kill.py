"""SIGKILL during ACME orders, and two servers that could both issue certificates."""

import os
import random
import select
import subprocess
import sys
import time
from pathlib import Path

import msgspec
import pytest
from rig.control.certificate_node import CertificateNode, config_for
from rig.control.pebble import Pebble
from rig.seeds import choose_seed

pytestmark = pytest.mark.timeout(180)

ROOT = Path(__file__).parents[4]
HOSTS = ("a.shop.test", "b.shop.test", "c.shop.test")


class Server:
    """A certificate server in a separate process."""

    def __init__(self, folder: Path, pebble: Pebble) -> None:
        config = folder / "config.json"
        config.write_bytes(msgspec.json.encode(config_for(pebble)))
        argv = [sys.executable, "-m", "rig.control.certificate_server", str(folder), str(config)]
        self._log = (folder / "server.log").open("ab")
        self._child = subprocess.Popen(
            [*argv, str(pebble.http), str(pebble.tls), *HOSTS],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=self._log,
            cwd=ROOT / "tests",
            env={**os.environ, "PYTHONPATH": str(ROOT / "tests")},
        )

    def has_printed(self, word: str, within_s: float) -> bool:
        """Return whether the server prints the word in time."""
        assert self._child.stdout is not None
        deadline = time.monotonic() + within_s
        while (left_s := deadline - time.monotonic()) > 0:
            if not select.select([self._child.stdout], [], [], left_s)[0]:
                return False
            line = self._child.stdout.readline().decode().strip()
            if line == word:
                return True
            assert line, "the server ended by itself"
        return False

    def kill(self) -> None:
        self._child.kill()
        self._child.wait()
        assert self._child.stdout is not None
        self._child.stdout.close()
        self._log.close()


@pytest.mark.long
def test_kills_during_orders_lose_no_certificate_and_repeat_few_orders(tmp_path: Path) -> None:
    chance = random.Random(choose_seed())
    kills = 0
    with Pebble() as pebble:
        is_done = False
        for _ in range(6):
            server = Server(tmp_path, pebble)
            try:
                assert server.has_printed("serving", 30)
                is_done = server.has_printed("issued", chance.uniform(0.2, 6.0))
            finally:
                server.kill()
            kills += 1
            if is_done:
                break
        if not is_done:
            server = Server(tmp_path, pebble)
            try:
                assert server.has_printed("issued", 90), (tmp_path / "server.log").read_text()[-3000:]
            finally:
                server.kill()
        print(f"{kills} kills, {pebble.orders()} orders, {pebble.issued()} certificates")
        # A kill may repeat one order for each host whose order URL was not stored yet. It never repeats a certificate:
        # the next process fetches a finalized one.
        assert pebble.issued() == len(HOSTS), pebble.issued()
        assert len(HOSTS) <= pebble.orders() <= len(HOSTS) * (kills + 1)


@pytest.mark.long
async def test_only_one_of_two_servers_issues(tmp_path: Path) -> None:
    with Pebble() as pebble:
        config = config_for(pebble)
        first = CertificateNode(tmp_path, config, "node-1")
        async with first.running(pebble):
            second = CertificateNode(tmp_path, config, "node-2", first.store)
            async with second.running():
                await first.declare(*HOSTS)
                for host in HOSTS:
                    await second.until(lambda host=host: second.is_issued(host), host)
                assert pebble.orders() == len(HOSTS)
                assert first.certificates.is_issuer != second.certificates.is_issuer
                for host in HOSTS:  # every node serves the certificates, whichever issued them
                    await first.until(lambda host=host: _source(first, host) == "acme", host)
                    await second.until(lambda host=host: bool(second.shown(f"host/{host}")), host)


@pytest.mark.long
async def test_another_server_takes_over_from_a_stopped_issuer(tmp_path: Path) -> None:
    with Pebble() as pebble:
        config = config_for(pebble)
        first = CertificateNode(tmp_path, config, "node-1")
        await first.store.open()
        first.owns_store = False
        try:
            async with first.running():
                await first.until(lambda: first.certificates.is_issuer, "the lease")
            second = CertificateNode(tmp_path, config, "node-2", first.store)
            async with second.running(pebble):
                await second.declare("a.shop.test")
                await second.until(lambda: second.certificates.is_issuer, "the lease")
                await second.until(lambda: second.is_issued("a.shop.test"), "the certificate")
        finally:
            await first.store.close()


@pytest.mark.long
async def test_a_challenge_is_started_when_every_live_node_can_answer_it(tmp_path: Path) -> None:
    """The authority may connect to any of the nodes."""
    with Pebble() as pebble:
        config = config_for(pebble)
        issuer = CertificateNode(tmp_path, config, "node-1")
        async with issuer.running():
            await issuer.until(lambda: issuer.certificates.is_issuer, "the lease")
            other = CertificateNode(tmp_path, config, "node-2", issuer.store)
            async with other.running(pebble):  # only this node is reachable from outside
                await issuer.declare("a.shop.test")
                await issuer.until(lambda: issuer.is_issued("a.shop.test"), "the certificate")
                assert issuer.certificates.is_issuer
                assert pebble.orders() == 1


def _source(node: CertificateNode, host: str) -> str:
    view = node.view(host)
    return view.source if view is not None else ""
