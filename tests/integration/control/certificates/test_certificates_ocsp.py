"""OCSP responses: fetched, verified, refreshed, and removed when they expire."""

import asyncio
import datetime
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509 import ocsp
from rig.control.certificate_node import CertificateNode, config_for
from rig.control.pebble import Pebble, free_ports
from rig.waiting import DEADLINE_S

from zlayer.control.certificates.staples import Response, Staples
from zlayer.model.security.certificate_records import CertificateRecord, HostRecord
from zlayer.store import ISSUER, Election, Found, Store

HOST = "www.shop.test"
DAY_S = 86400.0


class OcspResponder:
    """An OCSP responder for Pebble's issuing CA."""

    def __init__(self, port: int, clock: Any) -> None:
        self.port = port
        self.clock = clock
        self.asked = 0
        self.status = ocsp.OCSPCertStatus.GOOD
        self.is_down = False
        self.serial: int | None = None  # if set, responses are for this other certificate
        self.key: Any = None  # if set, responses are signed by this unauthorized key

    async def __aenter__(self) -> "OcspResponder":
        app = web.Application()
        app.router.add_post("/", self._answer)
        self._runner = web.AppRunner(app)
        await self._runner.setup()
        await web.TCPSite(self._runner, "127.0.0.1", self.port).start()
        return self

    async def __aexit__(self, *error: object) -> None:
        await self._runner.cleanup()

    def issue_for(self, pebble: Pebble) -> None:
        self.issuer = x509.load_pem_x509_certificate(pebble.intermediate_pem().encode())
        self.issuer_key: Any = serialization.load_pem_private_key(pebble.intermediate_key_pem().encode(), None)

    async def _answer(self, request: web.Request) -> web.Response:
        self.asked += 1
        if self.is_down:
            return web.Response(status=503)
        asked = ocsp.load_der_ocsp_request(await request.read())
        now = datetime.datetime.fromtimestamp(self.clock.now(), datetime.UTC).replace(microsecond=0)
        is_revoked = self.status == ocsp.OCSPCertStatus.REVOKED
        builder = (
            ocsp.OCSPResponseBuilder()
            .add_response_by_hash(
                issuer_name_hash=asked.issuer_name_hash,
                issuer_key_hash=asked.issuer_key_hash,
                serial_number=self.serial or asked.serial_number,
                algorithm=asked.hash_algorithm,
                cert_status=self.status,
                this_update=now,
                next_update=now + datetime.timedelta(days=4),
                revocation_time=now if is_revoked else None,
                revocation_reason=None,
            )
            .responder_id(ocsp.OCSPResponderEncoding.HASH, self.issuer)
        )
        response = builder.sign(self.key or self.issuer_key, hashes.SHA256())
        body = response.public_bytes(serialization.Encoding.DER)
        return web.Response(body=body, content_type="application/ocsp-response")


def stapled_response(node: CertificateNode) -> bytes:
    found = [certificate.ocsp_der for certificate in node.served.certificates if certificate.id == f"host/{HOST}"]
    return found[0] if found else b""


@pytest.mark.long
async def test_a_response_is_stapled_and_refreshed_at_half_its_lifetime(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    with Pebble(ocsp_url=f"http://127.0.0.1:{port}/") as pebble:
        node = CertificateNode(tmp_path, config_for(pebble))
        async with OcspResponder(port, node.clock) as responder, node.running(pebble):
            responder.issue_for(pebble)
            await node.declare(HOST)
            await node.until(lambda: stapled_response(node), "the response")
            first = stapled_response(node)
            leaf = x509.load_pem_x509_certificate(node.shown(f"host/{HOST}").encode())
            assert ocsp.load_der_ocsp_response(first).serial_number == leaf.serial_number
            view = node.view(HOST)
            assert view is not None
            assert view.ocsp_until is not None
            node.clock.shift_s = 1.5 * DAY_S
            await node.declare(HOST)
            assert stapled_response(node) == first
            node.clock.shift_s = 2.1 * DAY_S
            await node.until(lambda: stapled_response(node) != first, "the next response")
            assert pebble.issued() == 1


@pytest.mark.long
async def test_an_expired_response_is_removed_while_the_responder_is_down(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    with Pebble(ocsp_url=f"http://127.0.0.1:{port}/") as pebble:
        node = CertificateNode(tmp_path, config_for(pebble))
        async with OcspResponder(port, node.clock) as responder, node.running(pebble):
            responder.issue_for(pebble)
            await node.declare(HOST)
            await node.until(lambda: stapled_response(node), "the response")
            responder.is_down = True
            node.clock.shift_s = 3 * DAY_S
            await node.until(
                lambda: "answered 503" in (node.view(HOST) or pytest.fail("no view")).message, "the reason"
            )
            assert stapled_response(node)  # the response is still valid
            node.clock.shift_s = 5 * DAY_S
            await node.until(lambda: not stapled_response(node), "it to be taken away")
            assert node.is_issued(HOST)
            responder.is_down = False
            node.clock.shift_s = 6 * DAY_S
            await node.until(lambda: stapled_response(node), "the response")


@pytest.mark.long
@pytest.mark.parametrize("forgery", ["serial", "signer", "unknown"])
async def test_an_untrusted_response_is_not_stapled(tmp_path: Path, forgery: str) -> None:
    (port,) = free_ports(1)
    with Pebble(ocsp_url=f"http://127.0.0.1:{port}/") as pebble:
        node = CertificateNode(tmp_path, config_for(pebble))
        async with OcspResponder(port, node.clock) as responder, node.running(pebble):
            responder.issue_for(pebble)
            match forgery:
                case "serial":
                    responder.serial = 4711
                case "signer":
                    responder.key = ec.generate_private_key(ec.SECP256R1())
                case _:
                    responder.status = ocsp.OCSPCertStatus.UNKNOWN
            await node.declare(HOST)
            await node.until(lambda: "OCSP" in (node.view(HOST) or pytest.fail("no view")).message, "the reason")
            assert not stapled_response(node)
            assert node.state(HOST) == "ok"


@pytest.mark.long
async def test_a_revoked_certificate_is_replaced(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    with Pebble(ocsp_url=f"http://127.0.0.1:{port}/") as pebble:
        node = CertificateNode(tmp_path, config_for(pebble))
        async with OcspResponder(port, node.clock) as responder, node.running(pebble):
            responder.issue_for(pebble)
            responder.status = ocsp.OCSPCertStatus.REVOKED
            await node.declare(HOST)
            await node.until(lambda: responder.asked >= 1, "the question")
            responder.status = ocsp.OCSPCertStatus.GOOD
            await node.until(lambda: pebble.issued() == 2, "another one")
            await node.until(lambda: stapled_response(node) and node.is_issued(HOST), "its response")


async def test_a_reported_revocation_does_not_overwrite_a_concurrent_order(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = CertificateNode(tmp_path, config_for(None))
    tables, limits, now = node.tables, node.config.certificates, node.clock.now()
    read = tables.hosts.get

    async def revoked(*_: object) -> Response:
        return Response(b"", now + DAY_S, now + DAY_S, is_revoked=True)

    async def read_just_before_a_failure(*key: str) -> Found[HostRecord]:
        found = await read(*key)
        await tables.hosts.put(HOST, HostRecord(host=HOST, failures=1))
        return found

    async def look(_: Store) -> None:
        staples = Staples(tables, node.cache, election, node.clock, limits)
        with monkeypatch.context() as meanwhile:
            meanwhile.setattr(tables.hosts, "get", read_just_before_a_failure)
            await staples.turn()
        await staples.turn()

    monkeypatch.setattr("zlayer.control.certificates.staples.fetch_response", revoked)
    async with node.store, asyncio.timeout(DEADLINE_S):
        await node.certificates.open()
        await tables.hosts.put(HOST, HostRecord(host=HOST))
        await tables.certificates.put(("acme", HOST), issued(node))
        async with node.following():
            election = Election("n1", tables.issuer, ISSUER, node.store, node.cache, node.clock, 10.0, is_alone=True)
            await election.hold(look)
        assert (await read(HOST)).value == HostRecord(host=HOST, failures=1, renew_asked=True)


def issued(node: CertificateNode) -> CertificateRecord:
    return CertificateRecord(
        source="acme",
        name=HOST,
        names=(HOST,),
        chain_pem="",
        key=node.certificates.sealer.seal(b"", "here"),
        not_before=0.0,
        not_after=node.clock.now() + DAY_S,
        serial="1",
        issuer="an authority",
        issued_at=0.0,
        ocsp_url="http://ocsp.test/",
    )
