"""Certificate authorities that refuse requests, validate strictly, or ask for delays."""

import asyncio
import json
import math
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from aiohttp import web
from cryptography.hazmat.primitives.asymmetric import ec
from rig.control.certificate_node import QUICK, CertificateNode, config_for
from rig.control.pebble import Pebble, free_ports

from zlayer.config import CertificateLimits
from zlayer.control.certificates.acme_messages import BeginOrder, Login
from zlayer.control.certificates.acme_process import AcmeProcess
from zlayer.control.certificates.host_checks import TOKEN
from zlayer.control.certificates.orders import _create_csr
from zlayer.security.keys.ca import private_pem

HOST = "www.shop.test"


@pytest.mark.long
async def test_an_authority_that_refuses_most_nonces_still_issues(tmp_path: Path) -> None:
    with Pebble(nonce_reject=80) as pebble:
        node = CertificateNode(tmp_path, config_for(pebble))
        async with node.running(pebble):
            await node.declare(HOST)
            await node.until(lambda: node.is_issued(HOST), "the issued certificate")
            assert pebble.log.read_text().count("badNonce") > 0 or pebble.orders() >= 1


@pytest.mark.long
async def test_a_host_that_cannot_be_validated_reports_the_reason_and_is_retried(tmp_path: Path) -> None:
    with Pebble() as pebble:
        node = CertificateNode(tmp_path, config_for(pebble, challenges=("http-01",)))
        async with node.running():  # nothing answers at the host's port
            await node.declare(HOST)
            await node.until(lambda: node.state(HOST) == "failing", "the failure")
            view = node.view(HOST)
            assert view is not None
            assert HOST in view.message
            assert "http-01" in view.message
            assert "connection refused" in view.message.lower()
            assert node.shown(f"host/{HOST}")  # the certificate of the cluster's own CA
            await node.until(lambda: (node.view(HOST) or view).failures >= 2, "another try")
            await node.until(
                lambda: [one.token for one in node.served.http_challenges] == [TOKEN],
                "the order's challenge to be taken away",
            )
            await node.until(lambda: (node.view(HOST) or view).failures >= 3, "more tries")
            event_count = (await node.events()).count("certificate-failed")
            # events are written for failures 1, 2, 4, 8 …
            assert 2 <= event_count <= 1 + math.log2((node.view(HOST) or view).failures)
        async with CertificateNode(tmp_path, config_for(pebble)).running(pebble) as again:
            await again.until(lambda: again.is_issued(HOST), "the issued certificate")
            await again.until(lambda: not again.served.http_challenges, "the check's challenge to be taken away")
            assert pebble.issued() == 1


@pytest.mark.long
async def test_after_a_failure_the_other_challenge_is_tried(tmp_path: Path) -> None:
    """A proxy in front of the node answers port 80 itself."""
    with Pebble() as pebble:
        node = CertificateNode(tmp_path, config_for(pebble))
        node.responder.is_silent = True  # over plain HTTP
        async with node.running(pebble):
            await node.declare(HOST)
            await node.until(lambda: node.is_issued(HOST), "the issued certificate")
            assert pebble.orders() == 2
            log = pebble.log.read_text()
            assert log.count("Attempting to validate w/ HTTP") >= 1
            assert log.count("Attempting to validate w/ HTTP") < log.count("Starting 3 validations") * 3


@pytest.mark.long
async def test_one_renew_is_enough_if_only_one_kind_of_challenge_passes(tmp_path: Path) -> None:
    """Behind a CDN, the order after a failure would use TLS-ALPN-01, which no CDN passes."""
    with Pebble(tls=9) as pebble:
        node = CertificateNode(tmp_path, config_for(pebble, CertificateLimits()))
        node.responder.is_silent = True
        async with node.running(SimpleNamespace(http=pebble.http, tls=0)):  # type: ignore[arg-type]
            await node.declare(HOST)
            await node.until(lambda: node.state(HOST) == "failing", "the failure")
            node.responder.is_silent = False
            await node.certificates.renew(HOST)
            await node.until(lambda: node.is_issued(HOST), "the issued certificate")
            assert pebble.orders() == 3


@pytest.mark.long
async def test_one_refused_host_delays_no_other(tmp_path: Path) -> None:
    with Pebble() as pebble:
        node = CertificateNode(tmp_path, config_for(pebble))
        node.responder.ignored.add("other.shop.test")
        async with node.running(pebble):
            await node.declare("other.shop.test", *(f"w{number}.shop.test" for number in range(4)))
            for number in range(4):
                name = f"w{number}.shop.test"
                await node.until(lambda name=name: node.is_issued(name), name)
            assert node.state("other.shop.test") == "failing"


@pytest.mark.long
async def test_an_external_account_is_bound(tmp_path: Path) -> None:
    key = "zWNDZM6eQGHWpSRTPal5eIUYFTu7EajVIoguysqZ9wG44nMEtx3MUAsUDkMTQ12W"
    file = tmp_path / "eab"
    with Pebble(external={"kid-1": key}) as pebble:
        node = CertificateNode(tmp_path, config_for(pebble))
        async with node.running(pebble):
            await node.declare(HOST)
            await node.until(lambda: node.state(HOST) == "failing", "the refusal")
            assert "externalAccountRequired" in (node.view(HOST) or pytest.fail("no view")).message
        file.write_text(f"kid-1\n{key}\n")
        async with CertificateNode(tmp_path, config_for(pebble, eab_file=str(file))).running(pebble) as again:
            await again.until(lambda: again.is_issued(HOST), "the issued certificate")


async def test_without_accepted_terms_no_request_is_sent(tmp_path: Path) -> None:
    with Pebble() as pebble:
        node = CertificateNode(tmp_path, config_for(pebble, agree_terms=False))
        async with node.running(pebble):
            await node.declare(HOST)
            await node.until(lambda: node.shown(f"host/{HOST}"), "the cluster's own")
            await asyncio.sleep(0)  # no request is pending
            view = node.view(HOST)
            assert view is not None
            assert view.state == "self-signed"
            assert "acme_agree_terms: true" in view.message
            assert "GET /dir" not in pebble.log.read_text()


# -- a fake authority, for responses that Pebble never sends -----------------------------------------------------------


class FakeAuthority:
    """Answers the first calls as an ACME server does, and orders with a response chosen by the test."""

    def __init__(self, port: int, status: int, problem: dict[str, Any], retry_after: str) -> None:
        self.url = f"http://127.0.0.1:{port}"
        self._port = port
        self._answer = (status, problem, retry_after)
        self.orders = 0

    async def __aenter__(self) -> "FakeAuthority":
        app = web.Application()
        app.router.add_get("/dir", self._directory)
        app.router.add_head("/nonce", self._nonce)
        app.router.add_post("/account", self._account)
        app.router.add_post("/order", self._order)
        self._runner = web.AppRunner(app)
        await self._runner.setup()
        await web.TCPSite(self._runner, "127.0.0.1", self._port).start()
        return self

    async def __aexit__(self, *error: object) -> None:
        await self._runner.cleanup()

    async def _directory(self, request: web.Request) -> web.Response:
        names = {"newNonce": "nonce", "newAccount": "account", "newOrder": "order", "revokeCert": "revoke"}
        return web.json_response({name: f"{self.url}/{path}" for name, path in names.items()})

    async def _nonce(self, request: web.Request) -> web.Response:
        return web.Response(headers={"Replay-Nonce": "bm9uY2U"})

    async def _account(self, request: web.Request) -> web.Response:
        headers = {"Replay-Nonce": "bm9uY2U", "Location": f"{self.url}/account/1"}
        return web.json_response({"status": "valid"}, status=201, headers=headers)

    async def _order(self, request: web.Request) -> web.Response:
        self.orders += 1
        status, problem, retry_after = self._answer
        headers = {"Replay-Nonce": "bm9uY2U", "Retry-After": retry_after}
        if not problem:
            return web.Response(status=status, headers=headers, text="busy")
        return web.Response(
            status=status, headers=headers, text=json.dumps(problem), content_type="application/problem+json"
        )


LIMITED = {"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many certificates already issued"}


@pytest.mark.parametrize(
    ("status", "problem", "retry_after", "kind", "wait_s"),
    [
        (429, LIMITED, "3600", "rate-limited", 3600.0),
        (503, {}, "120", "unreachable", 120.0),
        (500, {"type": "urn:ietf:params:acme:error:serverInternal", "detail": "oops"}, "", "unreachable", None),
        (403, {"type": "urn:ietf:params:acme:error:rejectedIdentifier", "detail": "no"}, "", "refused", None),
        (400, {"type": "urn:ietf:params:acme:error:accountDoesNotExist", "detail": "who"}, "", "account", None),
    ],
)
@pytest.mark.long
async def test_each_error_of_an_authority_is_classified(
    status: int, problem: dict[str, Any], retry_after: str, kind: str, wait_s: float | None
) -> None:
    (port,) = free_ports(1)
    key = ec.generate_private_key(ec.SECP256R1())
    async with FakeAuthority(port, status, problem, retry_after) as server:
        login = Login(directory=f"{server.url}/dir", key_pem=private_pem(key).decode())
        request = BeginOrder(login=login, csr_pem=_create_csr(HOST, key), challenge="http-01")
        reply = await AcmeProcess(QUICK).ask(request)
    assert reply.failure is not None
    assert (reply.failure.kind, reply.failure.retry_after_s) == (kind, wait_s)
    assert reply.account_url == f"{server.url}/account/1"
    assert "PRIVATE" not in reply.failure.message


@pytest.mark.long
async def test_retry_after_is_obeyed(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    async with FakeAuthority(port, 429, LIMITED, "3600") as server:
        node = CertificateNode(tmp_path, config_for(None, agree_terms=True, directory=f"{server.url}/dir"))
        async with node.running():
            await node.declare(HOST)
            await node.until(lambda: node.state(HOST) == "failing", "the refusal")
            view = node.view(HOST)
            assert view is not None
            assert "too many certificates" in view.message
            assert view.next_at is not None
            assert 3500 < view.next_at - node.clock.now() < 3700
            node.clock.shift_s = 3000.0
            await node.declare(HOST)  # triggers a turn of the issuer
            await node.until(lambda: node.shown(f"host/{HOST}"), "a turn")
            assert server.orders == 1
            node.clock.shift_s = 3700.0
            await node.until(lambda: server.orders >= 2, "another try")
