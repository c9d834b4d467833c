"""Certificates from a real ACME server."""

from pathlib import Path

import msgspec
import pytest
from cryptography import x509
from rig.control.certificate_node import QUICK, CertificateNode, config_for
from rig.control.pebble import Pebble

from zlayer.base.aio import Wakeup
from zlayer.base.settings import Settings
from zlayer.config import Config
from zlayer.daemon.settings_reload import SettingsReloader, copy_config
from zlayer.model.security.sign_in import ProviderRecord


def issuer_of(chain: str) -> str:
    return x509.load_pem_x509_certificate(chain.encode()).issuer.rfc4514_string()


@pytest.mark.long
async def test_terms_accepted_in_reloaded_settings_are_sufficient(tmp_path: Path) -> None:
    with Pebble() as pebble:
        accepted = config_for(pebble, msgspec.structs.replace(QUICK, resync_s=60.0))
        refused = msgspec.structs.replace(accepted, acme=Config().acme)
        node = CertificateNode(tmp_path, copy_config(refused))
        asked = Wakeup()
        reloading = SettingsReloader(Settings(config=refused), lambda: Settings(config=accepted), asked)
        async with node.running(pebble):
            await node.declare("www.shop.test")
            await node.until(lambda: node.shown("host/www.shop.test"), "the cluster CA's own certificate")
            asked.notify()
            await reloading.turn(node.config, {"acme.agree_terms": node.certificates.recheck})
            await node.until(lambda: node.is_issued("www.shop.test"), "the issued certificate")


@pytest.mark.parametrize("kind", ["http-01", "tls-alpn-01"])
async def test_a_host_gets_its_certificate(tmp_path: Path, kind: str) -> None:
    with Pebble() as pebble:
        node = CertificateNode(tmp_path, config_for(pebble, challenges=(kind,)))
        async with node.running(pebble):
            await node.declare("www.shop.test")
            await node.until(lambda: node.shown("host/www.shop.test"), "the cluster CA's own certificate")
            await node.until(lambda: node.is_issued("www.shop.test"), "the issued certificate")
            await node.until(lambda: "Pebble" in issuer_of(node.shown("host/www.shop.test")), "it to be served")
            assert pebble.orders() == 1
            assert not (await node.tables.challenges.list()).items
            own = ("self-signed", "www.shop.test")
            await node.until(lambda: own not in node.cache.snapshot(node.tables.certificates), "its own to go")
            assert (await node.events())[-1] == "certificate-issued"
            leaf = x509.load_pem_x509_certificate(node.shown("host/www.shop.test").encode())
            material = next(
                certificate for certificate in node.served.certificates if certificate.id == "host/www.shop.test"
            )
            assert material.names == ("www.shop.test",)
            assert material.not_after == leaf.not_valid_after_utc.timestamp()


@pytest.mark.long
async def test_the_host_where_people_sign_in_gets_a_certificate(tmp_path: Path) -> None:
    with Pebble() as pebble:
        node = CertificateNode(tmp_path, config_for(pebble))
        async with node.running(pebble):
            url = "https://zlayer.shop.test:3669"
            provider = ProviderRecord(
                name="google", kind="oidc", issuer="https://sso.test", client_id="zlayer", url=url
            )
            await node.tables.access_providers.put(provider.name, provider)
            await node.until(lambda: node.is_issued("zlayer.shop.test"), "the issued certificate")
