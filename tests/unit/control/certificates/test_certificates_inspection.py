"""Which manual certificates are accepted."""

import datetime
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import dsa, ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import pkcs7
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from zlayer.control.certificates.inspection import covers_host, inspect_chain, renewal_id, validate_key_pair
from zlayer.errors import CertificateRefusedError
from zlayer.security.keys import Authority, create_authority

NOW = 1_764_000_000.0
DAY_S = 86400.0
CA_PEM, CA_KEY = create_authority("test CA", NOW)
CA = Authority(CA_PEM, CA_KEY)
LEAF = CA.issue(["a.test", "*.b.test"], now=NOW, life_s=30 * DAY_S)


def check(chain: str, key: bytes, now: float = NOW) -> tuple[str, bytes]:
    return validate_key_pair(chain, key, now, min_rsa_bits=2048)


def made(key: Any, *, names: tuple[str, ...] = ("a.test",), usage: Any = None, ca: bool = False) -> tuple[str, bytes]:
    """Create a self-signed certificate that differs from those of the cluster CA."""
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "a.test")])
    moment = datetime.datetime.fromtimestamp(NOW, datetime.UTC)
    builder = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(moment - datetime.timedelta(days=1))
        .not_valid_after(moment + datetime.timedelta(days=1))
    )
    if names:
        builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(one) for one in names]), False)
    if usage is not None:
        builder = builder.add_extension(x509.ExtendedKeyUsage([usage]), False)
    if ca:
        builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=None), True)
    signed = builder.sign(key, None if isinstance(key, ed25519.Ed25519PrivateKey) else hashes.SHA256())
    pem = signed.public_bytes(serialization.Encoding.PEM).decode()
    raw = key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return pem, raw


def refused(chain: str, key: bytes, now: float = NOW) -> str:
    with pytest.raises(CertificateRefusedError) as caught:
        check(chain, key, now)
    assert caught.value.fix
    assert b"PRIVATE" not in str(caught.value).encode()
    return str(caught.value)


def test_a_good_chain_is_stored_leaf_first_without_the_root() -> None:
    chain, key = check(LEAF.chain_pem, LEAF.key_pem)
    (leaf,) = x509.load_pem_x509_certificates(chain.encode())
    assert leaf == x509.load_pem_x509_certificate(LEAF.chain_pem.encode())
    assert key == LEAF.key_pem


def test_the_properties_are_those_of_the_leaf() -> None:
    info = inspect_chain(LEAF.chain_pem)
    assert info.names == ("a.test", "*.b.test")
    assert (info.issuer, info.key_kind) == ("test CA", "ECDSA secp256r1")
    assert info.not_after == NOW + 30 * DAY_S


@pytest.mark.parametrize(
    "key",
    [
        rsa.generate_private_key(65537, 2048),
        ed25519.Ed25519PrivateKey.generate(),
        ec.generate_private_key(ec.SECP384R1()),
    ],
    ids=["rsa", "ed25519", "p384"],
)
def test_common_keys_are_accepted(key: Any) -> None:
    check(*made(key))


def _as_pkcs7(text: str) -> str:
    chain = x509.load_pem_x509_certificates(text.encode())
    return pkcs7.serialize_certificates(chain, serialization.Encoding.PEM).decode()


@pytest.mark.parametrize(
    "form",
    [
        lambda chain, key: (chain.replace("\n", "\r\n"), key.replace("\n", "\r\n")),
        lambda chain, key: (f"Bag Attributes\n    friendlyName: caf\xe9\nsubject=CN = a.test\n{chain}", f"Key:\n{key}"),
        lambda chain, key: (chain.replace("\n", "\n      "), key),
        lambda chain, key: (key + chain, key + chain),
        lambda chain, key: (key, chain),
        lambda chain, key: (_as_pkcs7(chain), key),
        lambda chain, key: (
            chain,
            "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n" + key,
        ),
    ],
    ids=["windows", "text around", "indented", "one file", "swapped", "pkcs7", "parameters"],
)
def test_common_file_formats_are_accepted(form: Any) -> None:
    chain, key = form(LEAF.chain_pem, LEAF.key_pem.decode())
    assert check(chain, key.encode()) == check(LEAF.chain_pem, LEAF.key_pem)


def test_the_error_names_what_the_file_has_instead() -> None:
    request = "-----BEGIN CERTIFICATE REQUEST-----\nMAA=\n-----END CERTIFICATE REQUEST-----\n"
    assert "a certificate request" in refused(request, LEAF.key_pem)
    assert "a certificate is damaged" in refused(LEAF.chain_pem.replace("\nM", "\nB"), LEAF.key_pem)
    ssh = "-----BEGIN OPENSSH PRIVATE KEY-----\nMAA=\n-----END OPENSSH PRIVATE KEY-----\n"
    assert "an SSH key" in refused(LEAF.chain_pem, ssh.encode())


def test_a_foreign_key_is_refused() -> None:
    assert "the key does not belong to the certificate" in refused(
        LEAF.chain_pem, CA.issue(["x"], now=NOW, life_s=9).key_pem
    )


def test_text_without_a_certificate_or_key_is_refused() -> None:
    assert "no certificate to read" in refused("hello", LEAF.key_pem)
    assert "no private key to read" in refused(LEAF.chain_pem, b"hello")
    assert "no private key to read" in refused(LEAF.chain_pem, LEAF.chain_pem.encode())


def test_an_encrypted_key_is_refused_with_the_way_to_open_it() -> None:
    key = serialization.load_pem_private_key(LEAF.key_pem, None)
    locked = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.BestAvailableEncryption(b"x")
    )
    assert "openssl pkey" in refused(LEAF.chain_pem, locked)


def test_dates_are_checked() -> None:
    assert "has expired" in refused(LEAF.chain_pem, LEAF.key_pem, NOW + 31 * DAY_S)
    assert "is not valid yet" in refused(LEAF.chain_pem, LEAF.key_pem, NOW - DAY_S)


def test_a_broken_chain_is_refused() -> None:
    leaf = LEAF.chain_pem.removesuffix(CA_PEM)
    other, _ = create_authority("another CA", NOW)
    assert "the chain is broken" in refused(leaf + other, LEAF.key_pem)
    same_name, _ = create_authority("test CA", NOW)
    assert "did not sign it" in refused(leaf + same_name, LEAF.key_pem)


def test_an_intermediate_is_sorted_behind_its_leaf() -> None:
    root_key, middle_key, leaf_key = (ec.generate_private_key(ec.SECP256R1()) for _ in range(3))
    root = _issued("root", root_key, "root", root_key, ca=True)
    middle = _issued("middle", middle_key, "root", root_key, ca=True)
    leaf = _issued("leaf", leaf_key, "middle", middle_key, ca=False)
    raw = leaf_key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    chain, _ = check(leaf + root + middle, raw)
    assert chain == leaf + middle
    # the private key determines which certificate is the server's
    for text in (root + middle + leaf, middle + leaf, leaf + middle + middle):
        assert check(text, raw)[0] == leaf + middle
    assert "the key belongs to the certificate of a CA" in refused(middle + root, _pem(middle_key))


def test_a_cross_signed_ca_does_not_break_the_chain() -> None:
    old_key, root_key, leaf_key = (ec.generate_private_key(ec.SECP256R1()) for _ in range(3))
    crossed = _issued("root", root_key, "old", old_key, ca=True)
    own = _issued("root", root_key, "root", root_key, ca=True)
    leaf = _issued("leaf", leaf_key, "root", root_key, ca=False)
    assert check(leaf + crossed + own, _pem(leaf_key))[0] == leaf + crossed


@pytest.mark.filterwarnings("ignore:DSA is deprecated")
def test_weak_keys_are_refused() -> None:
    assert "RSA key of 1024 bits" in refused(*made(rsa.generate_private_key(65537, 1024)))  # noqa: S505
    assert "secp256k1" in refused(*made(ec.generate_private_key(ec.SECP256K1())))
    assert "a type of key that TLS does not support" in refused(*made(dsa.generate_private_key(2048)))


def test_a_certificate_must_be_for_servers_and_host_names() -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    assert "lacks serverAuth" in refused(*made(key, usage=ExtendedKeyUsageOID.CLIENT_AUTH))
    assert "the certificate names no host" in refused(*made(key, names=()))
    check(*made(key, ca=True))  # `openssl req -x509` makes such certificates


def test_the_renewal_id_matches_the_specification() -> None:
    """The example in RFC 9773 §4.1."""
    key = ec.generate_private_key(ec.SECP256R1())
    name, moment = x509.Name([]), datetime.datetime.fromtimestamp(NOW, datetime.UTC)
    issuer = bytes.fromhex("69885b6b87464041e1b37b847ba0ae2cde01c8d4")
    builder = x509.CertificateBuilder(name, name, key.public_key(), 0x87654321, moment, moment)
    builder = builder.add_extension(x509.AuthorityKeyIdentifier(issuer, None, None), False)
    pem = builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM).decode()
    assert renewal_id(pem) == "aYhba4dGQEHhs3uEe6CuLN4ByNQ.AIdlQyE"
    assert renewal_id(made(key)[0]) == ""


def test_a_wildcard_stands_for_one_label() -> None:
    names = ("a.test", "*.b.test")
    assert [covers_host(names, host) for host in ("a.test", "x.b.test", "b.test", "x.y.b.test", "c.test")] == [
        True,
        True,
        False,
        False,
        False,
    ]


def _issued(name: str, key: Any, issuer: str, issuer_key: Any, *, ca: bool) -> str:
    moment = datetime.datetime.fromtimestamp(NOW, datetime.UTC)
    subject, above = (x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, one)]) for one in (name, issuer))
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(above)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(moment - datetime.timedelta(days=1))
        .not_valid_after(moment + datetime.timedelta(days=1))
        .add_extension(x509.BasicConstraints(ca=ca, path_length=None), True)
    )
    if not ca:
        builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName("a.test")]), False)
    return builder.sign(issuer_key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM).decode()


def _pem(key: Any) -> bytes:
    return key.private_bytes(  # type: ignore[no-any-return]
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
