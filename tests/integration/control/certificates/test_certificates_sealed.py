"""Private keys in the store are sealed under a sealing key, which can be rotated, lost and restored."""

import asyncio
import base64
from pathlib import Path

import msgspec
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from rig.control.certificate_node import CertificateNode, config_for
from rig.control.pebble import Pebble
from rig.waiting import DEADLINE_S

from zlayer.control import Secrets
from zlayer.errors import ConflictError, SealingKeyMissingError
from zlayer.model.security.certificate_records import place_of
from zlayer.model.security.sealed import Sealed
from zlayer.model.security.secrets import SecretRequest
from zlayer.security.keys import Authority, create_authority
from zlayer.store import Records

HOST = "www.shop.test"
ID = f"host/{HOST}"
OWN = "service/web.shop.zlayer.internal"  # the certificate for containers, independent of the hosts in the file


def traces_of(key_pem: bytes) -> list[bytes]:
    """Return the private key in every encoding in which it could appear."""
    key = serialization.load_pem_private_key(key_pem, None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    number = key.private_numbers().private_value.to_bytes(32, "big")
    body = b"".join(key_pem.splitlines()[1:-1])
    return [number, number.hex().encode(), base64.b64encode(number)[:-2], body[:48], body[48:96], b"PRIVATE KEY"]


def everything_in(folder: Path) -> bytes:
    return b"".join(path.read_bytes() for path in folder.glob("store.sqlite*"))


async def test_the_store_contains_no_unsealed_private_key(tmp_path: Path) -> None:
    with Pebble() as pebble:
        node = CertificateNode(tmp_path, config_for(pebble, challenges=("tls-alpn-01",)))
        keys: list[bytes] = []
        async with node.running(pebble):
            await node.declare(HOST)
            await node.until(lambda: node.served.alpn_challenges, "the challenge")
            keys += [one.key_pem for one in (*node.served.alpn_challenges, *node.served.certificates)]
            await node.until(lambda: node.is_issued(HOST), "the certificate")
            await node.until(lambda: not node.served.alpn_challenges, "it to be served")
            await node.declare("in.shop.test", name="inside", expose="internal")
            await node.until(lambda: node.shown("host/in.shop.test"), "the leaf")
            keys += [certificate.key_pem for certificate in node.served.certificates]
            authority = (await node.tables.authority.get("cluster")).value
            assert authority is not None
            keys.append(node.certificates.sealer.unseal(authority.key, "keys/authority/cluster#key"))
            (account,) = (await node.tables.accounts.list()).items
            place = place_of(node.tables.accounts.store_key(account.key), "key")
            keys.append(node.certificates.sealer.unseal(account.value.key, place))
            assert node.served.tickets is not None
            tickets = node.served.tickets
        assert len(set(keys)) >= 6
        raw = everything_in(tmp_path)
        assert HOST.encode() in raw
        for key in set(keys):
            for trace in traces_of(key):
                assert trace not in raw
        for one in (tickets.current, tickets.next):
            assert one is not None
            for secret in (one.aes, one.hmac):
                assert secret not in raw
                assert base64.b64encode(secret)[:-2] not in raw
        sealing = node.keys.load().current.secret
        assert sealing not in raw


async def test_rotating_the_sealing_key_changes_no_certificate(tmp_path: Path) -> None:
    node = CertificateNode(tmp_path, config_for(None))
    async with node.running():
        await node.declare(HOST)
        await node.until(lambda: node.shown(ID) and node.shown(OWN), "the leaves")
        before, shown = node.keys.load(), node.served
        done = await node.certificates.rotate_keys()
        assert done.records >= 4  # certificate, CA, ticket keys, check record
        assert node.keys.load().current.id != before.current.id
        await node.until(lambda: node.served is not shown, "new orders")
        assert node.served == shown
        for records in (node.tables.certificates, node.tables.authority, node.tables.tickets, node.tables.seal_check):
            for record in (await records.list()).items:
                sealed = getattr(record.value, "key", None) or getattr(record.value, "keys", None) or record.value.check
                assert sealed.key == node.keys.load().current.id
    async with CertificateNode(tmp_path, config_for(None)).running() as again:
        await again.until(lambda: again.shown(ID) and again.shown(OWN), "the leaves")
        assert again.served == shown


async def test_an_interrupted_rotation_is_finished(tmp_path: Path) -> None:
    node = CertificateNode(tmp_path, config_for(None))
    async with node.running():
        await node.declare(HOST)
        await node.until(lambda: node.shown(ID) and node.shown(OWN), "the leaves")
        shown = node.served
    node.keys.rotate(node.keys.load(), node.clock.now() - 7200)  # killed directly after the key file was written
    async with CertificateNode(tmp_path, config_for(None)).running() as again:
        await again.until(lambda: again.shown(ID) and again.shown(OWN), "the leaves")
        assert again.served == shown
        while len(again.keys.load().keys) > 1:
            await again.certificates.sealer.reseal()  # as the loop does once a minute
        current = again.keys.load().current.id
        assert {certificate.value.key.key for certificate in (await again.tables.certificates.list()).items} == {
            current
        }


async def test_rotations_during_writes_leave_no_record_with_an_old_key(tmp_path: Path) -> None:
    node = CertificateNode(tmp_path, config_for(None))
    async with node.running():
        for turn in range(5):
            await asyncio.gather(
                node.declare(HOST, f"h{turn}.shop.test"),
                node.certificates.rotate_keys(),
            )
        await node.until(lambda: node.shown("host/h4.shop.test"), "the last leaf")
        assert not node.certificates.problem()
        await node.certificates.sealer.reseal()
        assert len(node.keys.load().keys) == 6  # old keys are kept for writes that are still in progress
        node.clock.shift_s = 3700.0
        while len(node.keys.load().keys) > 1:
            await node.certificates.sealer.reseal()
        current = node.keys.load().current.id
        assert {certificate.value.key.key for certificate in (await node.tables.certificates.list()).items} == {current}
        assert not node.certificates.problem()


async def test_a_services_secret_opens_after_its_sealing_key_was_retired(tmp_path: Path) -> None:
    node = CertificateNode(tmp_path, config_for(None))
    async with node.running():
        sealer = node.certificates.sealer
        secrets = Secrets(node.tables, node.cache, sealer, node.clock)
        for value in ("old", "new"):
            await secrets.put("shop/db", SecretRequest(text=value))
        first = node.keys.load().current.id
        await node.certificates.rotate_keys()
        node.clock.shift_s = 3700.0
        await sealer.reseal()
        assert first not in {key.id for key in node.keys.load().keys}
        for version, value in ((1, b"old"), (2, b"new")):
            sealed = await node.upstream.secret("shop/db", version)
            assert sealed is not None
            assert secrets.open(sealed) == value


def test_every_table_with_sealed_fields_is_resealed(tmp_path: Path) -> None:
    node = CertificateNode(tmp_path, config_for(None))
    tables = [record for record in vars(node.tables).values() if isinstance(record, Records)]
    sealed = {record.prefix for record in tables if holds_sealed(msgspec.inspect.type_info(record.kind))}
    assert len(sealed) >= 8
    assert {table.prefix for table in node.certificates.sealer._sealed_tables()} == sealed


def holds_sealed(node: object, outer: tuple[type, ...] = ()) -> bool:
    """Return whether a record of this type can contain a `Sealed` at any depth."""
    kind = getattr(node, "cls", None)
    if kind is Sealed:
        return True
    if kind in outer:  # a record that contains itself
        return False
    outer = outer if kind is None else (*outer, kind)
    parts = [getattr(node, name) for name in node.__struct_fields__] if isinstance(node, msgspec.Struct) else []
    below = [one for part in parts for one in (part if isinstance(part, tuple) else (part,))]
    return any(holds_sealed(one, outer) for one in below)


async def test_a_missing_key_file_is_reported_and_never_replaced_automatically(tmp_path: Path) -> None:
    node = CertificateNode(tmp_path, config_for(None))
    async with node.running():
        await node.declare(HOST)
        await node.until(lambda: node.shown(ID), "the leaf")
        shown = node.served
    kept = node.keys.path.rename(tmp_path / "backup")
    node = CertificateNode(tmp_path, config_for(None))
    async with node.running():
        await node.until(
            lambda: "sealing keys of this machine are missing" in node.certificates.problem(), "the reason"
        )
        assert str(node.keys.path) in node.certificates.problem()
        assert not node.keys.exists()
        with pytest.raises(SealingKeyMissingError):
            node.certificates.keys()
        view = node.view(HOST)
        assert view is not None
        kept.rename(node.keys.path)
        await node.certificates.sealer.open()  # as the loop does every ten seconds
        await node.declare(HOST, "another.shop.test")
        await node.until(lambda: node.shown("host/another.shop.test"), "the next leaf")
        assert node.shown(ID) in {certificate.chain_pem.decode() for certificate in shown.certificates}
        assert not node.certificates.problem()


async def test_a_key_file_of_another_store_is_reported(tmp_path: Path) -> None:
    node = CertificateNode(tmp_path, config_for(None))
    async with node.running():
        pass
    node.keys.path.unlink()
    node.keys.create(1.0)
    node = CertificateNode(tmp_path, config_for(None))
    async with node.running():
        assert "it was sealed with key" in node.certificates.problem()
        assert "restore the file" in node.certificates.problem()


async def test_after_a_reset_keys_and_certificates_are_created_again(tmp_path: Path) -> None:
    node = CertificateNode(tmp_path, config_for(None))
    async with node.running():
        await node.declare(HOST)
        await node.until(lambda: node.shown(ID), "the leaf")
        before = node.shown(ID)
        with pytest.raises(ConflictError, match="not lost"):
            await node.certificates.reset_keys()
    node.keys.path.unlink()
    node = CertificateNode(tmp_path, config_for(None))
    async with node.running():
        assert node.certificates.problem()
        await node.certificates.reset_keys()
        await node.until(lambda: node.shown(ID) not in ("", before), "another leaf")
        assert not node.certificates.problem()


async def test_a_certificate_that_cannot_be_unsealed_does_not_affect_others(tmp_path: Path) -> None:
    node = CertificateNode(tmp_path, config_for(None))
    async with node.running():
        await node.declare(HOST, "b.shop.test")
        await node.until(lambda: node.shown(ID) and node.shown("host/b.shop.test"), "the leaves")
        one = await node.tables.certificates.get("self-signed", HOST)
        other = await node.tables.certificates.get("self-signed", "b.shop.test")
        assert one.value is not None
        assert other.value is not None
        moved = one.value.__class__(**{**_fields(one.value), "key": other.value.key})
        await node.tables.certificates.put(("self-signed", HOST), moved)
        await node.until(lambda: not node.shown(ID), "it to be left out")
        assert node.shown("host/b.shop.test")
        assert "another place" in node.certificates.problem()


def _fields(value: object) -> dict[str, object]:
    return {name: getattr(value, name) for name in value.__struct_fields__}


async def test_ticket_keys_are_rotated_and_the_former_one_is_kept(tmp_path: Path) -> None:
    node = CertificateNode(tmp_path, config_for(None))
    async with node.running():
        await node.declare(HOST)
        await node.until(lambda: node.served.tickets is not None, "ticket keys")
        first = node.served.tickets
        assert first is not None
        assert first.previous is None
        node.clock.shift_s = 13 * 3600.0
        await node.until(lambda: node.served.tickets != first, "the next ones")
        second = node.served.tickets
        assert second is not None
        assert (second.current, second.previous) == (first.next, first.current)
        assert second.next not in (first.current, first.next)


async def test_a_manual_certificate_is_served_under_its_name(tmp_path: Path) -> None:
    pem, key = create_authority("their CA", 1_700_000_000.0)
    node = CertificateNode(tmp_path, config_for(None))
    async with node.running():
        leaf = Authority(pem, key).issue(["a.shop.test"], now=node.clock.now(), life_s=86400)
        await node.declare("a.shop.test", tls="manual", tls_secret="shop")
        await node.until(lambda: node.state("shop") == "missing", "it to be missed")
        details = await node.certificates.add("shop", leaf.chain_pem, leaf.key_pem.decode())
        assert (details.certificate.state, details.certificate.source) == ("ok", "manual")
        await node.until(lambda: node.shown("manual/shop"), "it to be served")
        (served,) = [certificate for certificate in node.served.certificates if certificate.id == "manual/shop"]
        assert served.key_pem == leaf.key_pem
        await node.certificates.remove("shop")
        await node.until(lambda: not node.shown("manual/shop"), "it to go")
        assert [kind for kind in await node.events() if "added" in kind or "removed" in kind] == [
            "certificate-added",
            "certificate-removed",
        ]


async def test_a_removed_certificate_is_no_longer_listed_despite_a_stale_cache(tmp_path: Path) -> None:
    pem, key = create_authority("their CA", 1_700_000_000.0)
    node = CertificateNode(tmp_path, config_for(None))
    leaf = Authority(pem, key).issue(["a.shop.test"], now=node.clock.now(), life_s=86400)
    async with node.store, asyncio.timeout(DEADLINE_S):
        await node.certificates.open()
        async with node.following():
            await node.certificates.add("shop", leaf.chain_pem, leaf.key_pem.decode())
        removing = asyncio.create_task(node.certificates.remove("shop"))
        async with node.store.watch(node.tables.certificates.prefix, from_revision=node.cache.revision + 1) as removed:
            await anext(removed)
        async with node.following():
            await removing
            assert node.view("shop") is None


async def test_a_new_ca_is_shown_at_once_despite_a_stale_cache(tmp_path: Path) -> None:
    node = CertificateNode(tmp_path, config_for(None))
    async with node.store, asyncio.timeout(DEADLINE_S):
        await node.certificates.open()
        await node.certificates.authority()
        async with node.following():
            before = node.certificates.authority_pem()
        following = asyncio.create_task(node.certificates.replace_authority())
        async with node.store.watch(node.tables.authority.prefix, from_revision=node.cache.revision + 1) as followed:
            await anext(followed)
        async with node.following():
            assert await following == node.certificates.authority_pem() != before
