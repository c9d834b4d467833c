"""Extensions of certificate authorities beyond RFC 8555: very long Retry-After times, profiles, renewal information."""

import asyncio
import contextlib
import datetime
from pathlib import Path

import msgspec
import pytest
from cryptography import x509
from rig.control.acme_front import AcmeFront
from rig.control.certificate_node import CertificateNode, config_for
from rig.control.pebble import Pebble
from rig.waiting import DEADLINE_S

HOST = "www.shop.test"


def node_for(folder: Path, pebble: Pebble, acme: AcmeFront, profile: str = "") -> CertificateNode:
    config = config_for(pebble, directory=acme.directory, profile=profile)
    # short, because setting the test clock wakes no loop
    often = msgspec.structs.replace(config.certificates, resync_s=1.0)
    config = msgspec.structs.replace(config, certificates=often)
    return CertificateNode(folder, config)


def days_from_now(start: int, end: int) -> tuple[str, str]:
    now = datetime.datetime.now(datetime.UTC)
    first, last = (now + datetime.timedelta(days=days) for days in (start, end))
    return first.isoformat(), last.isoformat()


@pytest.mark.long
async def test_a_retry_after_of_a_day_during_validation_is_shortened(tmp_path: Path) -> None:
    with Pebble() as pebble:
        async with AcmeFront(pebble) as acme:
            acme.pause = "86400"
            node = node_for(tmp_path, pebble, acme)
            async with node.running(pebble):
                await node.declare(HOST)
                await node.until(lambda: node.is_issued(HOST), "the certificate")
                assert pebble.orders() == 1


@pytest.mark.long
async def test_the_configured_profile_is_requested_and_an_unknown_one_is_named(tmp_path: Path) -> None:
    with Pebble() as pebble:
        async with AcmeFront(pebble) as acme:
            acme.profiles = {"classic": "as ever", "shortlived": "six days"}
            node = node_for(tmp_path / "one", pebble, acme, "shortlived")
            async with node.running(pebble):
                await node.declare(HOST)
                await node.until(lambda: node.is_issued(HOST), "the certificate")
            assert {order.get("profile") for order in acme.orders} == {
                "shortlived"
            }  # Pebble refuses some orders, which are then repeated
            node = node_for(tmp_path / "two", pebble, acme, "short")
            async with node.running(pebble):
                await node.declare(HOST)
                await node.until(lambda: node.state(HOST) == "failing", "the failure")
                view = node.view(HOST)
                assert view is not None
                assert "no profile short: the authority has classic, shortlived" in view.message


@pytest.mark.long
async def test_an_address_is_ordered_as_lets_encrypt_requires_and_renewed(tmp_path: Path) -> None:
    """Let's Encrypt refuses other profiles, and an address as the common name."""
    address = "2001:db8::7"
    with Pebble(always_valid=True) as pebble:  # pebble does not connect to the address
        async with AcmeFront(pebble) as acme:
            acme.profiles = {"classic": "as ever", "shortlived": "six days"}
            node = node_for(tmp_path, pebble, acme, "classic")
            async with node.running(pebble):
                await node.declare(f"[{address}]")
                await node.until(lambda: node.is_issued(address), "the certificate")
                first = node.view(address)
                assert first.names == (address,)
                node.clock.shift_s = first.next_at - node.clock.now() + 1
                await node.until(lambda: node.view(address).serial != first.serial, "the renewal")
    assert {order["profile"] for order in acme.orders} == {"shortlived"}
    assert all(order["identifiers"] == [{"type": "ip", "value": address}] for order in acme.orders)
    assert {x509.load_der_x509_csr(request).subject for request in acme.requests} == {x509.Name([])}


@pytest.mark.long
@pytest.mark.parametrize(
    "refusal",
    [None, (403, "unauthorized"), (404, "malformed"), (400, "malformed")],
    ids=lambda one: str(one and one[0]),
)
async def test_a_certificate_is_renewed_when_the_authority_says(
    tmp_path: Path, refusal: tuple[int, str] | None
) -> None:
    """An authority that is going to revoke a certificate announces a renewal window in the past. Some refuse the
    `replaces` field of an order."""
    with Pebble() as pebble:
        async with AcmeFront(pebble) as acme:
            acme.refusal = refusal
            acme.window = days_from_now(900, 901)
            node = node_for(tmp_path, pebble, acme)
            async with node.running(pebble):
                await node.declare(HOST)
                await node.until(lambda: node.is_issued(HOST) and acme.asked, "the certificate, and the question")
                acme.window = days_from_now(-2, -1)
                async with asyncio.timeout(DEADLINE_S):
                    while pebble.issued() < 2:
                        node.clock.shift_s += 61.0  # the next request for renewal information is due
                        with contextlib.suppress(TimeoutError):
                            async with asyncio.timeout(10):  # the node may need time to renew its lease
                                await node.until(lambda: pebble.issued() == 2, "another one")
            named = [order["replaces"] for order in acme.orders if "replaces" in order]
            assert named[0] == acme.asked[0]
            assert ("replaces" in acme.orders[-1]) is (refusal is None)
            assert all(agent.startswith("zlayer/") for agent in acme.agents), acme.agents
