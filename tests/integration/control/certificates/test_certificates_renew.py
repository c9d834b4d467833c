"""Existing certificates: renewed, revoked, replaced, and kept while the authority is unreachable."""

from pathlib import Path

import pytest
from cryptography import x509
from rig.control.certificate_node import CertificateNode, config_for
from rig.control.pebble import Pebble

HOST = "www.shop.test"
ID = f"host/{HOST}"
YEAR_S = 365 * 86400.0


def serial_of(chain: str) -> str:
    return f"{x509.load_pem_x509_certificate(chain.encode()).serial_number:x}"


async def issue_certificate(node: CertificateNode) -> str:
    """Declare the host, wait for its certificate and return the serial number."""
    await node.declare(HOST)
    await node.until(lambda: node.is_issued(HOST), "the issued certificate")
    view = node.view(HOST)
    assert view is not None
    await node.until(lambda: node.shown(ID) and serial_of(node.shown(ID)) == view.serial, "it to be served")
    return view.serial


def is_another(node: CertificateNode, serial: str) -> bool:
    view = node.view(HOST)
    return view is not None and view.state == "ok" and view.source == "acme" and view.serial != serial


@pytest.mark.long
async def test_a_certificate_is_renewed_before_it_expires(tmp_path: Path) -> None:
    with Pebble() as pebble:
        node = CertificateNode(tmp_path, config_for(pebble))
        async with node.running(pebble):
            serial = await issue_certificate(node)
            # Pebble's certificates are valid for five years; the last third has not started
            node.clock.shift_s = 3.1 * YEAR_S
            await node.until(lambda: node.state(HOST) == "ok", "a turn")
            assert pebble.issued() == 1
            node.clock.shift_s = 3.4 * YEAR_S
            await node.until(lambda: is_another(node, serial), "the renewed one")
            await node.until(lambda: serial_of(node.shown(ID)) != serial, "it to be served")
            assert pebble.issued() == 2
            await node.until_told("certificate-renewed")


@pytest.mark.long
async def test_an_operator_can_renew_a_certificate_at_once(tmp_path: Path) -> None:
    with Pebble() as pebble:
        node = CertificateNode(tmp_path, config_for(pebble))
        async with node.running(pebble):
            serial = await issue_certificate(node)
            await node.certificates.renew(HOST)
            await node.until(lambda: is_another(node, serial), "the renewed one")
            assert pebble.orders() == 2


@pytest.mark.long
async def test_a_revoked_certificate_is_replaced(tmp_path: Path) -> None:
    with Pebble() as pebble:
        node = CertificateNode(tmp_path, config_for(pebble))
        async with node.running(pebble):
            serial = await issue_certificate(node)
            view = await node.certificates.revoke(HOST, "key-compromise")
            assert view.state == "issuing"
            assert pebble.status_of(serial) == "Revoked"
            await node.until(lambda: is_another(node, serial), "another one")
            await node.until(lambda: serial_of(node.shown(ID)) != serial, "it to be served")
            events = await node.events()
            assert events.count("certificate-revoked") == 1


@pytest.mark.long
async def test_while_the_authority_is_unreachable_the_served_certificate_stays(tmp_path: Path) -> None:
    with Pebble() as pebble:
        node = CertificateNode(tmp_path, config_for(pebble))
        async with node.running(pebble):
            serial = await issue_certificate(node)
            pebble.kill()
            await node.certificates.renew(HOST)
            await node.until(lambda: node.state(HOST) == "failing", "the failure to be told")
            view = node.view(HOST)
            assert view is not None
            assert "Connection refused" in view.message
            assert view.source == "acme"
            assert view.next_at is not None
            await node.until(lambda: (node.view(HOST) or view).failures >= 3, "it to be tried again and again")
            assert serial_of(node.shown(ID)) == serial
            await node.until_told("certificate-failed")
            pebble.start()  # Pebble has lost the account and has a new CA
            await node.until(lambda: is_another(node, serial), "the renewed one")
            assert (node.view(HOST) or view).failures == 0


@pytest.mark.long
async def test_a_host_that_waits_for_an_unreachable_authority_is_self_signed(tmp_path: Path) -> None:
    with Pebble() as pebble:
        pebble.kill()
        node = CertificateNode(tmp_path, config_for(pebble))
        async with node.running(pebble):
            await node.declare(HOST)
            await node.until(lambda: node.state(HOST) == "failing", "the failure to be told")
            assert "zlayer cluster CA" in (node.view(HOST) or pytest.fail("no view")).issuer
            assert node.shown(ID).endswith(node.certificates.authority_pem())
            pebble.start()
            await node.until(lambda: node.is_issued(HOST), "the issued certificate")


@pytest.mark.long
async def test_a_self_signed_certificate_from_a_fast_clock_is_replaced(tmp_path: Path) -> None:
    node = CertificateNode(tmp_path, config_for(None))
    node.clock.shift_s = YEAR_S
    async with node.running():
        await node.declare(HOST)
        await node.until(lambda: node.shown(ID), "a certificate")
        serial = serial_of(node.shown(ID))
        node.clock.shift_s = 0.0
        await node.until(lambda: serial_of(node.shown(ID)) != serial, "one that is good now")


@pytest.mark.long
async def test_an_unused_certificate_is_not_renewed(tmp_path: Path) -> None:
    with Pebble() as pebble:
        node = CertificateNode(tmp_path, config_for(pebble))
        async with node.running(pebble):
            await issue_certificate(node)
            await node.tables.deployments.delete("shop")
            await node.until(lambda: not node.served.certificates, "it to go")
            node.clock.shift_s = 3.4 * YEAR_S
            await node.declare("other.shop.test")
            await node.until(lambda: node.is_issued("other.shop.test"), "the other one")
            assert pebble.issued() == 2
            stored = node.cache.snapshot(node.tables.certificates)
            assert ("acme", HOST) in stored  # kept, because the deployment may return
            node.clock.shift_s = 5.1 * YEAR_S
            await node.until(
                lambda: ("acme", HOST) not in node.cache.snapshot(node.tables.certificates), "the expired one to go"
            )


@pytest.mark.long
async def test_a_deployment_that_returns_gets_its_former_certificate(tmp_path: Path) -> None:
    with Pebble() as pebble:
        node = CertificateNode(tmp_path, config_for(pebble))
        async with node.running(pebble):
            serial = await issue_certificate(node)
            await node.tables.deployments.delete("shop")
            await node.until(lambda: not node.served.certificates, "it to go")
            assert await issue_certificate(node) == serial
            assert pebble.orders() == 1
