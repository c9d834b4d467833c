"""Signs and verifies access tokens (JWT, RFC 7519). Pure.

The key alone determines the algorithm. If the token could choose it, an attacker would choose `none`, or sign by HS256
with the public part of an EdDSA key.
"""

import functools
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Literal

import msgspec

from zlayer.base.units import format_rounded_duration
from zlayer.errors import ConfigError, UnauthorizedError
from zlayer.model.security.access import TokenBasis

if TYPE_CHECKING:
    from jwt import PyJWS

Algorithm = Literal["HS256", "EdDSA"]
ISSUER = AUDIENCE = "zlayer"
SHARED_KEY = ""  # key id of ZLAYER_JWT_SECRET: its tokens have no `kid` header
SECRET_BYTES = 32  # size of an HS256 key (RFC 7518 §3.2)
MAX_TOKEN_CHARS = 8192
SIGN_IN_AGAIN = "sign in again (zlayer ctx sign-in)"

_MAX_CLOCK_LEAD_S = 60.0  # how far the signer's clock may be ahead
_FEWEST_CHARACTERS = 10  # different characters in a secret; `aaaa…` and `12341234…` have fewer
_KNOWN_SECRETS = ("change_me", "changeme", "change-me", "your-secret", "secret-key")
_FIX = "create another one on a server: zlayer access token create"


class TokenKey(msgspec.Struct, frozen=True):
    """A key that verifies tokens: an HS256 secret or an EdDSA public key."""

    algorithm: Algorithm
    key: Any

    def __repr__(self) -> str:
        return f"TokenKey({self.algorithm})"


class Claims(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The claims of a token. Times are Unix seconds."""

    sub: str
    exp: float
    iss: str = ""
    aud: str | list[str] = ""
    iat: float = 0.0
    nbf: float = 0.0
    jti: str = ""
    roles: tuple[str, ...] = ()
    deployments: tuple[str, ...] = ()
    previews: tuple[str, ...] = ()
    key: str = ""  # id of the API key that the token was issued for; removing it invalidates the token
    trust: str = ""  # id of the rule for the CI job that has the token; removing it invalidates the token
    grants: tuple[str, ...] = ()  # ids of the grants of the person who signed in; removing one invalidates the token
    person: str = ""  # has these grants, and created the token; empty: the token is that of the subject's session

    @property
    def is_session(self) -> bool:
        """Whether a person got the token by signing in."""
        return bool(self.grants) and not self.person

    @property
    def basis(self) -> TokenBasis:
        """The source of the token's rights."""
        person = self.sub if self.is_session else self.person
        return TokenBasis(key=self.key, trust=self.trust, grants=self.grants, person=person)


@functools.cache
def signatures(*algorithms: str) -> "PyJWS":
    """Return a signer and verifier that knows only these algorithms."""
    from jwt import PyJWS  # PyJWT needs 0.4 MB, so it is imported at the first token

    return PyJWS(algorithms)


def sign_token(claims: Claims, key_id: str, algorithm: Algorithm, key: Any) -> str:
    """Return the signed token. `key` is the HS256 secret or the EdDSA private key."""
    from jwt import Key

    headers = {"kid": key_id} if key_id != SHARED_KEY else None
    return signatures("HS256", "EdDSA").encode(
        msgspec.json.encode(claims), Key.load(key, algorithm), algorithm, headers
    )


def verify_token(token: str, key_of: Callable[[str], TokenKey | None], now: float) -> Claims:
    """Verify a token and return its claims. Raises UnauthorizedError.

    `key_of` returns the key with an id, or None.
    """
    from jwt import InvalidAlgorithmError, InvalidSignatureError, Key, PyJWTError

    jws = signatures("HS256", "EdDSA")
    if len(token) > MAX_TOKEN_CHARS:
        raise _refused_token(f"it has more than {MAX_TOKEN_CHARS} characters")
    try:
        key_id = jws.get_unverified_header(token).get("kid", SHARED_KEY)
    except PyJWTError as exc:
        raise _refused_token("it is neither a JWT nor an API key, or is incomplete") from exc
    key = key_of(key_id)
    if key is None:
        raise _refused_token("this cluster does not have the key that signed it (any more)")
    try:
        payload = jws.decode_complete(token, Key.load(key.key, key.algorithm), [key.algorithm])["payload"]
    except InvalidAlgorithmError as exc:
        raise _refused_token(f"its key signs by {key.algorithm}, but it names another algorithm") from exc
    except InvalidSignatureError as exc:
        raise _refused_token("its signature is wrong") from exc
    except PyJWTError as exc:
        raise _refused_token("it is not a complete JWT") from exc
    try:
        claims = msgspec.json.decode(payload, type=Claims)
    except (msgspec.MsgspecError, ValueError) as exc:
        raise _refused_token(f"its claims cannot be read: {exc}") from exc
    _check(claims, now, is_shared=key_id == SHARED_KEY)
    return claims


def _check(claims: Claims, now: float, *, is_shared: bool) -> None:
    """Check issuer, audience and times. Raises UnauthorizedError.

    Programs that sign with ZLAYER_JWT_SECRET may leave out the audience.
    """
    if claims.iss != ISSUER:
        raise _refused_token(f"its issuer is {claims.iss[:40]!r} and not {ISSUER!r}")
    audience = [claims.aud] if isinstance(claims.aud, str) else claims.aud
    if AUDIENCE not in audience and not (is_shared and audience == [""]):
        raise _refused_token("it is meant for another service than zlayer")
    if not claims.exp > now:
        fix = SIGN_IN_AGAIN if claims.is_session else _FIX
        raise UnauthorizedError(
            "the token has expired", why=f"{format_rounded_duration(now - claims.exp)} ago", fix=fix
        )
    if max(claims.nbf, claims.iat) > now + _MAX_CLOCK_LEAD_S:
        raise UnauthorizedError(
            "the token is not valid yet",
            why=f"for another {format_rounded_duration(max(claims.nbf, claims.iat) - now)}",
            fix="compare the clocks of both machines",
        )


def checked_secret(text: str) -> bytes:
    """Return ZLAYER_JWT_SECRET as bytes. Raises ConfigError for a secret that can be guessed."""
    secret, normalize_deployments = text.encode(errors="surrogateescape"), text.lower()
    why = ""
    if any(default in normalize_deployments for default in _KNOWN_SECRETS):
        why = "it is a well-known default"
    elif len(secret) < SECRET_BYTES:
        why = f"it has {len(secret)} bytes, and HS256 needs {SECRET_BYTES}"
    elif len(set(secret)) < _FEWEST_CHARACTERS:
        why = f"it consists of {len(set(secret))} different characters"
    if why:
        raise ConfigError(
            "this secret cannot sign tokens",
            where="ZLAYER_JWT_SECRET",
            why=why,
            fix="leave the variable out, or set it to what `openssl rand -base64 48` prints",
        )
    return secret


def _refused_token(why: str) -> UnauthorizedError:
    return UnauthorizedError("the token is refused", why=why, fix=_FIX)
