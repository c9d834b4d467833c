"""Which tokens are valid, and why others are refused."""

import string
from collections.abc import Callable

import jwt
import msgspec
import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from zlayer.errors import ConfigError, UnauthorizedError
from zlayer.security.access.tokens_core import (
    SHARED_KEY,
    Algorithm,
    Claims,
    TokenKey,
    checked_secret,
    sign_token,
    verify_token,
)

NOW = 1_800_000_000.0
SECRET = bytes(range(32))
PRIVATE = Ed25519PrivateKey.from_private_bytes(SECRET)
KEYS = {
    SHARED_KEY: TokenKey("HS256", SECRET),
    "hs": TokenKey("HS256", SECRET[::-1]),
    "ed": TokenKey("EdDSA", PRIVATE.public_key()),
}
CLAIMS = Claims(sub="ada", exp=NOW + 60, iss="zlayer", aud="zlayer", jti="1", roles=("reader",))


@pytest.mark.parametrize(("key_id", "algorithm", "key"), [("hs", "HS256", SECRET[::-1]), ("ed", "EdDSA", PRIVATE)])
def test_a_signed_token_is_valid(key_id: str, algorithm: Algorithm, key: object) -> None:
    assert verify_token(sign_token(CLAIMS, key_id, algorithm, key), KEYS.get, NOW) == CLAIMS


def test_tokens_signed_with_the_shared_secret_need_no_audience() -> None:
    """A token with the claims that older tools send: sub, exp, iat, iss and roles."""
    claims = {"sub": "dev", "exp": int(NOW) + 60, "iat": int(NOW), "iss": "zlayer", "roles": ["admin"]}
    assert verify_token(jwt.encode(claims, jwt.Key.load(SECRET, "HS256")), KEYS.get, NOW).roles == ("admin",)


@pytest.mark.parametrize(
    ("changed", "reason"),
    [
        ({"exp": NOW}, "expired: 0 s ago"),
        ({"exp": NOW - 7200}, "expired: 2 hours ago"),
        ({"nbf": NOW + 600}, "not valid yet: for another 10 minutes"),
        ({"nbf": 1e300}, "not valid yet"),
        ({"iat": NOW + 61}, "not valid yet"),
        ({"iss": "other"}, "its issuer is 'other'"),
        ({"aud": "other"}, "another service"),
        ({"aud": ""}, "another service"),
        ({"aud": ["other", "more"]}, "another service"),
    ],
)
def test_the_error_names_the_claim_that_is_not_accepted(changed: dict[str, object], reason: str) -> None:
    token = sign_token(msgspec.structs.replace(CLAIMS, **changed), "ed", "EdDSA", PRIVATE)
    with pytest.raises(UnauthorizedError) as raised:
        verify_token(token, KEYS.get, NOW)
    assert reason in str(raised.value)


def _truncated(token: str) -> str:
    return token[:-9]


def _with_other_claims(token: str) -> str:
    head, _, signature = token.split(".")
    return f"{head}.{sign_token(CLAIMS, 'hs', 'HS256', SECRET).split('.')[1]}x.{signature}"


@pytest.mark.parametrize(
    "change", [_truncated, _with_other_claims, lambda token: token + ".", lambda _: "none", lambda _: "é.ü.ö"]
)
def test_a_changed_token_is_refused(change: Callable[[str], str]) -> None:
    with pytest.raises(UnauthorizedError, match="the token is refused"):
        verify_token(change(sign_token(CLAIMS, "ed", "EdDSA", PRIVATE)), KEYS.get, NOW)


def test_the_key_determines_the_algorithm() -> None:
    """A token signed by HS256, with the public key as the secret, must not be valid."""
    public = PRIVATE.public_key().public_bytes_raw()
    with pytest.raises(UnauthorizedError, match="its key signs by EdDSA"):
        verify_token(sign_token(CLAIMS, "ed", "HS256", public), KEYS.get, NOW)
    with pytest.raises(UnauthorizedError, match="its key signs by HS256"):
        verify_token(sign_token(CLAIMS, "hs", "EdDSA", PRIVATE), KEYS.get, NOW)


def test_a_token_of_an_unknown_key_is_refused() -> None:
    with pytest.raises(UnauthorizedError, match="does not have the key"):
        verify_token(sign_token(CLAIMS, "old", "HS256", SECRET), KEYS.get, NOW)


def test_a_token_without_expiry_is_refused() -> None:
    with pytest.raises(UnauthorizedError, match="claims cannot be read"):
        verify_token(jwt.encode({"sub": "dev", "iss": "zlayer"}, jwt.Key.load(SECRET, "HS256")), KEYS.get, NOW)


@pytest.mark.parametrize(
    ("secret", "reason"),
    [
        ("CHANGE_ME_IN_PRODUCTION", "a well-known default"),
        ("CHANGE_ME_IN_PRODUCTION_0123456789abcdef", "a well-known default"),
        ("short", "it has 5 bytes"),
        ("12341234" * 8, "4 different characters"),
    ],
)
def test_a_weak_secret_is_refused(secret: str, reason: str) -> None:
    with pytest.raises(ConfigError, match=reason):
        checked_secret(secret)


def test_a_strong_secret_is_accepted() -> None:
    assert checked_secret(string.ascii_letters) == string.ascii_letters.encode()
