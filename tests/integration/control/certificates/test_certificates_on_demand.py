"""Certificates for hosts that no deployment file names, approved by the operator's ask URL."""

import asyncio
from pathlib import Path

import msgspec
import pytest
from aiohttp import web
from rig.control.certificate_node import QUICK, CertificateNode, config_for
from rig.control.pebble import Pebble, free_ports
from rig.waiting import DEADLINE_S

from zlayer.base.metrics import REGISTRY
from zlayer.control.certificates.on_demand import Approvals, OnDemand

YEAR_S = 365 * 86400.0


class AskServer:
    """An ask URL that approves the hosts of known customers."""

    def __init__(self, port: int, *customers: str) -> None:
        self.url = f"http://127.0.0.1:{port}/ask"
        self._port = port
        self.customers = set(customers)
        self.asked: list[str] = []
        self.status = 0

    async def __aenter__(self) -> "AskServer":
        app = web.Application()
        app.router.add_get("/ask", self._answer)
        self._runner = web.AppRunner(app)
        await self._runner.setup()
        await web.TCPSite(self._runner, "127.0.0.1", self._port).start()
        return self

    async def __aexit__(self, *error: object) -> None:
        await self._runner.cleanup()

    async def _answer(self, request: web.Request) -> web.Response:
        host = request.query["domain"]
        self.asked.append(host)
        return web.Response(status=self.status or (200 if host in self.customers else 404))


async def test_an_approved_host_gets_a_certificate_and_a_refused_one_does_not(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    with Pebble() as pebble:
        async with AskServer(port, "shop.customer.test") as ask:
            node = CertificateNode(tmp_path, config_for(pebble, ask_url=ask.url))
            async with node.running(pebble):
                assert node.certificates.note_missing("Shop.Customer.Test.")
                assert node.certificates.note_missing("stranger.test")
                assert not node.certificates.note_missing("shop.customer.test")  # a request for it is already running
                await node.until(lambda: node.is_issued("shop.customer.test"), "the certificate")
                await node.until(lambda: node.shown("host/shop.customer.test"), "it to be served")
                assert ask.asked == ["shop.customer.test", "stranger.test"]
                assert not node.certificates.note_missing("stranger.test")  # the refusal is cached
                assert not node.certificates.note_missing("shop.customer.test")  # the approval is cached
                view = node.view("shop.customer.test")
                assert view is not None
                assert view.is_on_demand
                assert node.view("stranger.test") is None
                assert pebble.orders() == 1
                node.clock.shift_s = 301.0
                assert node.certificates.note_missing("stranger.test")  # the cached refusal has expired


async def test_names_that_cannot_have_a_certificate_are_dropped_at_once(tmp_path: Path) -> None:
    node = CertificateNode(tmp_path, config_for(None, agree_terms=True, ask_url="http://127.0.0.1:9/"))
    async with node.running():
        for name in (
            "",
            "localhost",
            "10.0.0.1",
            "a b.test",
            "a..test",
            "-a.test",
            "*.a.test",
            "a" * 300 + ".test",
            "x.internal",
            "ü.test",
            "a.test\n",
        ):
            assert not node.certificates.note_missing(name), name


async def test_without_an_ask_url_no_certificate_is_issued_on_demand(tmp_path: Path) -> None:
    node = CertificateNode(tmp_path, config_for(None, agree_terms=True))
    async with node.running():
        assert not node.certificates.note_missing("a.test")


async def test_requests_to_the_ask_url_are_rate_limited(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    limits = msgspec.structs.replace(QUICK, ask_every_s=3600.0, ask_burst=3, ask_pending=5)
    async with AskServer(port) as ask:
        node = CertificateNode(tmp_path, config_for(None, limits, agree_terms=True, ask_url=ask.url))
        async with node.running():
            taken = [node.certificates.note_missing(f"h{number}.test") for number in range(20)]
            assert taken.count(True) == 5
            await node.until(lambda: len(ask.asked) == 3, "the burst")
            node.certificates.note_missing("another.test")
            assert len(ask.asked) == 3


async def test_a_host_is_asked_about_once_despite_a_stale_cache(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    host = "shop.customer.test"
    async with AskServer(port, host) as ask:
        node = CertificateNode(tmp_path, config_for(None, agree_terms=True, ask_url=ask.url))
        settings, limits = node.config.acme, node.config.certificates
        approvals = Approvals(node.tables, node.clock, settings, limits)
        on_demand = OnDemand(node.tables, node.cache, approvals, node.clock, settings, limits)  # no issuer is running
        async with node.store, asyncio.timeout(DEADLINE_S):
            async with node.following():
                assert on_demand.note_missing(host)
            asking = asyncio.create_task(on_demand.turn())
            async with node.store.watch(node.tables.hosts.prefix, from_revision=1) as approved:
                await anext(approved)
            async with node.following():
                await asking
                assert not on_demand.note_missing(host)
        assert ask.asked == [host]


def unanswered() -> float:
    return REGISTRY.get_sample_value("zlayer_certificate_asks_total", {"result": "unknown"}) or 0.0


async def test_an_ask_url_that_fails_neither_approves_nor_refuses(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    async with AskServer(port, "a.test") as ask:
        ask.status = 500
        node = CertificateNode(
            tmp_path, config_for(None, agree_terms=True, ask_url=ask.url, directory="https://127.0.0.1:9/dir")
        )
        async with node.running():
            assert node.certificates.note_missing("a.test")
            before = unanswered()
            await node.until(lambda: unanswered() > before, "the question")
            assert not node.certificates.note_missing("a.test")
            ask.status = 0
            node.clock.shift_s = 31.0
            assert node.certificates.note_missing("a.test")
            await node.until(lambda: node.view("a.test") is not None, "the approval")


@pytest.mark.long
async def test_the_certificate_of_a_former_customer_is_not_renewed(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    with Pebble() as pebble:
        async with AskServer(port, "shop.customer.test") as ask:
            node = CertificateNode(tmp_path, config_for(pebble, ask_url=ask.url))
            async with node.running(pebble):
                node.certificates.note_missing("shop.customer.test")
                await node.until(lambda: node.is_issued("shop.customer.test"), "the certificate")
                ask.customers.clear()
                node.clock.shift_s = 3.5 * YEAR_S
                await node.until(lambda: node.view("shop.customer.test") is None, "it to be forgotten")
                await node.until(lambda: not node.served.certificates, "it to go")
                assert pebble.orders() == 1
