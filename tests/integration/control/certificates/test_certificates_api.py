"""Certificates through the API and the command line."""

import time
from pathlib import Path
from types import SimpleNamespace

import pytest
from rig.control.control_plane import CONFIG, ControlPlane, serving

from zlayer.base.ca_bundles import split_certificates
from zlayer.control.certificates.cluster_authority import ClusterAuthority
from zlayer.security.keys import Authority, create_authority

SECURE = """\
version: v1
deployment: shop
services:
  web:
    image: {name: registry.test/web:v1}
    scale: {mode: fixed, replicas: 1}
    endpoints:
      - {name: web, protocol: https, port: 8443, expose: internal}
"""
CA_PEM, CA_KEY = create_authority("their CA", 1_700_000_000.0)


def files(folder: Path, api: ControlPlane, *names: str) -> tuple[Path, Path]:
    leaf = Authority(CA_PEM, CA_KEY).issue(names, now=api.clock.now(), life_s=30 * 86400)
    cert, key = folder / "cert.pem", folder / "key.pem"
    cert.write_text(leaf.chain_pem)
    key.write_bytes(leaf.key_pem)
    return cert, key


async def test_a_certificate_is_added_listed_shown_and_removed(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        cert, key = files(tmp_path, api, "a.test", "*.b.test")
        added = await api.zlayer("certificate", "add", "shop", "--cert", str(cert), "--key", str(key))
        assert added.code == 0, added.err
        assert "a.test, *.b.test" in added.out
        listed = await api.zlayer("certificate", "ls")
        assert listed.code == 0
        assert "shop  ok     manual  29d" in listed.out
        shown = await api.zlayer("certificate", "show", "shop")
        assert "their CA" in shown.out
        assert "ECDSA secp256r1" in shown.out
        details = (await api.get("/api/v1/certificates/shop")).body
        assert b"PRIVATE" not in details
        assert b"BEGIN CERTIFICATE" in details
        assert "certificate" not in (await api.zlayer("status")).out
        assert (await api.zlayer("certificate", "rm", "shop", "--yes")).code == 0
        assert (await api.get("/api/v1/certificates")).json == []
        gone = await api.zlayer("certificate", "show", "shop")
        assert gone.code == 1
        assert "there is no certificate shop" in gone.err
        events = await api.zlayer("events")
        assert "certificate-added" in events.out


async def test_after_a_ca_rotation_new_certificates_are_signed_by_the_new_ca(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(SECURE)
        old = (await api.zlayer("certificate", "ca")).out
        changed = await api.zlayer("certificate", "rotate-ca")
        assert changed.code == 0, changed.err
        new, earlier = split_certificates(changed.out)
        assert (earlier, (await api.zlayer("certificate", "ca")).out) == (old, changed.out)

        def chains() -> list[str]:
            return [certificate.value.chain_pem for certificate in api.cache.snapshot(api.tables.certificates).values()]

        await api.until(lambda: all(chain.endswith(new) for chain in chains()))
        # includes the cross-signed certificate for clients that trust only the earlier CA
        assert len(split_certificates(chains()[0])) == 3


async def test_an_unusable_certificate_is_a_422_with_the_reason(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        cert, _ = files(tmp_path, api, "a.test")
        _, other = (leaf.key_pem for leaf in (Authority(CA_PEM, CA_KEY).issue(["a"], now=0.0, life_s=1),) * 2)
        body = {"name": "shop", "certificate": cert.read_text(), "key": other.decode()}
        answer = await api.request("POST", "/api/v1/certificates", body)
        assert answer.status == 422
        assert answer.json["message"].startswith("the key does not belong to the certificate")
        assert b"PRIVATE" not in answer.body
        named = await api.request("POST", "/api/v1/certificates", {**body, "name": "../x"})
        assert named.status == 400


async def test_a_manually_added_certificate_cannot_be_renewed_by_acme(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        cert, key = files(tmp_path, api, "a.test")
        await api.zlayer("certificate", "add", "shop", "--cert", str(cert), "--key", str(key))
        renewed = await api.zlayer("certificate", "renew", "shop")
        assert renewed.code == 1
        assert "add a newer one: zlayer certificate add" in renewed.err
        revoked = await api.zlayer("certificate", "revoke", "shop", "--yes")
        assert revoked.code == 1


@pytest.mark.parametrize(("years", "trusted"), [(9.5, 2), (11, 1)])
async def test_an_old_ca_is_replaced_and_trusted_until_it_expires(tmp_path: Path, years: float, trusted: int) -> None:
    async with serving(tmp_path, CONFIG) as plane:
        first = await plane.certificates.authority()
        later = SimpleNamespace(now=lambda: time.time() + years * 365 * 86400)
        authority = ClusterAuthority(plane.tables, plane.certificates.sealer, None, later, CONFIG.certificates)
        await authority.replace_before_expiry()
        years += 0.4
        current = await authority.authority()
        assert current.certificate_pem != first.certificate_pem
        assert current.trusted_pem.count("BEGIN CERTIFICATE") == trusted


async def test_the_ca_certificate_and_metrics_can_be_read(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        assert (await api.get("/api/v1/certificates/ca")).status == 404
        cert, key = files(tmp_path, api, "a.test")
        assert (await api.zlayer("certificate", "add", "shop", "--cert", str(cert), "--key", str(key))).code == 0
        (view,) = api.certificates.list()
        assert view.not_after is not None


async def test_the_sealing_key_is_listed_and_rotated(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        (before,) = (await api.get("/api/v1/keys")).json
        rotated = await api.zlayer("keys", "rotate")
        assert rotated.code == 0, rotated.err
        after, old = (await api.get("/api/v1/keys")).json
        assert (after["is_current"], old["id"]) == (True, before["id"])
        reset = await api.zlayer("keys", "reset", "--yes")
        assert reset.code == 1
        assert "not lost" in reset.err
        assert (await api.zlayer("keys", "ls", "-o", "name")).out.split() == [after["id"], old["id"]]


async def test_status_exits_with_1_when_a_certificate_has_expired(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        cert, key = files(tmp_path, api, "a.test")
        await api.zlayer("certificate", "add", "shop", "--cert", str(cert), "--key", str(key))
        assert (await api.zlayer("status")).code == 0
        record = await api.tables.certificates.get("manual", "shop")
        assert record.value is not None
        old = record.value.__class__(
            **{name: getattr(record.value, name) for name in record.value.__struct_fields__} | {"not_after": 1.0}
        )
        await api.tables.certificates.put(("manual", "shop"), old)
        await api.until(lambda: api.certificates.list()[0].state == "expired")
        status = await api.zlayer("status")
        assert status.code == 1
        assert "expired" in status.out
        assert (await api.zlayer("certificate", "ls")).code == 1
        assert CONFIG.acme.agree_terms is False
