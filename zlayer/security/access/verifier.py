"""Verifies tokens and API keys from memory: the watch cache has all keys and revocations.

Results are cached until a key or revocation changes.
"""

import functools
import hashlib
from collections.abc import Awaitable, Callable, Mapping

import msgspec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from zlayer.base.clock import Clock
from zlayer.errors import StoreUnavailableError, UnauthorizedError
from zlayer.model.security.access import AccessSigningRecord, AccessTokenRecord, ApiKeyRecord, TokenBasis
from zlayer.model.security.certificate_records import place_of
from zlayer.model.security.sealed import Sealer
from zlayer.model.security.sign_in import GrantRecord
from zlayer.security.access.roles_core import Principal, is_valid_name, normalize_deployments
from zlayer.security.access.tokens_core import SHARED_KEY, SIGN_IN_AGAIN, Claims, TokenKey, verify_token
from zlayer.store import Record, Tables, WatchCache

API_KEY_PREFIX = "zlk_"
_MAX_CACHED = 4096
RENEWED_STREAM_S = 8 * 3600.0  # streams of a token that its client renews last this long from the token's creation
_CLOCK_CHECK_S = 60.0  # an open stream notices a jump of the wall clock after this time


class _VerifiedToken(msgspec.Struct, frozen=True):
    principal: Principal
    ends_at: float


class _Keys:
    """The keys and revocations at one revision, with the results of earlier checks."""

    def __init__(
        self,
        api_keys: Mapping[tuple[str, ...], Record[ApiKeyRecord]],
        signing: Mapping[tuple[str, ...], Record[AccessSigningRecord]],
        revoked: frozenset[str],
        trust_ids: frozenset[str],
        grants: Mapping[tuple[str, ...], Record[GrantRecord]],
    ) -> None:
        self.api_keys = {key.value.sha256: key.value for key in api_keys.values() if key.value.id not in revoked}
        self.api_key_ids = frozenset(key.id for key in self.api_keys.values())
        self.signing = {record.value.id: record.value for record in signing.values()}
        self.revoked = revoked
        self.trust_ids = trust_ids
        self.grants = {record.value.id: record.value for record in grants.values()}
        self.grant_ids = {(grant.provider, grant.who): grant.id for grant in self.grants.values()}
        self.opened: dict[str, TokenKey] = {}
        self.checked: dict[bytes, _VerifiedToken] = {}

    def find_refusal(self, token_id: str, basis: TokenBasis, *, is_session: bool) -> UnauthorizedError | None:
        """Return the error for a token that was revoked, or has lost its basis."""
        fix = SIGN_IN_AGAIN if is_session else "zlayer access token create"
        if token_id in self.revoked:
            return UnauthorizedError("the token was revoked", fix=fix)
        if basis.key and basis.key not in self.api_key_ids:
            return UnauthorizedError("the token's API key was removed", fix="zlayer access key create NAME")
        if basis.trust and basis.trust not in self.trust_ids:
            return UnauthorizedError("the rule for this CI job was removed", fix="zlayer access trust add")
        if self._has_current_grants(basis):
            return None
        if is_session:
            return UnauthorizedError("your rights have changed since you signed in", fix=fix)
        return UnauthorizedError("the rights of the token's creator have changed", fix=fix)

    def _has_current_grants(self, basis: TokenBasis) -> bool:
        """Return whether a person's grants still exist, and no grant for the person's own address replaces them."""
        if not all(grant_id in self.grants for grant_id in basis.grants):
            return False
        own = self.grant_ids.get((self.grants[basis.grants[0]].provider, basis.person)) if basis.grants else None
        return own is None or own in basis.grants


class TokenVerifier:
    """Verifies the token or API key of each request."""

    def __init__(
        self, tables: Tables, cache: WatchCache, sealer: Sealer, clock: Clock, shared_secret: bytes = b""
    ) -> None:
        """`clock` must be the wall clock, because other machines issue tokens, too. `shared_secret`: ZLAYER_JWT_SECRET
        or empty."""
        self._tables = tables
        self._sources = (
            tables.access_keys,
            tables.access_revoked,
            tables.access_signing,
            tables.access_trust,
            tables.access_grants,
        )
        self._cache = cache
        self._sealer = sealer
        self._clock = clock
        self._shared = TokenKey("HS256", shared_secret) if shared_secret else None
        self._cached_keys: tuple[int, _Keys] | None = None  # store revision at which the keys were read, and the keys

    def principal(self, token: str) -> Principal:
        """Return the owner of a token or API key. Raises UnauthorizedError, StoreUnavailableError, SealError."""
        keys, now = self._current_keys(), self._clock.now()
        digest = hashlib.sha256(token.encode(errors="surrogateescape"))
        verified = keys.checked.get(digest.digest())
        if verified is None or verified.ends_at <= now:
            if token.startswith(API_KEY_PREFIX):
                verified = _verify_api_key(keys.api_keys.get(digest.hexdigest()), now)
            else:
                verified = self._verify_token(token, keys, now)
            if len(keys.checked) >= _MAX_CACHED:
                keys.checked.clear()
            keys.checked[digest.digest()] = verified
        return verified.principal

    def watch(self, token: str) -> Callable[[], Awaitable[UnauthorizedError]]:
        """Return a function for a request whose token is valid now. It waits until the request's stream must end, and
        returns why."""
        return functools.partial(self._wait_until_refused, token, self._clock.now())

    async def _wait_until_refused(self, token: str, opened_at: float) -> UnauthorizedError:
        changed = self._cache.changed(*self._sources)
        while True:
            try:
                left_s = self._stream_ends_at(token, opened_at) - self._clock.now()
            except UnauthorizedError as exc:
                return exc
            except StoreUnavailableError:  # no token can be revoked meanwhile
                left_s = _CLOCK_CHECK_S
            if left_s <= 0:
                return UnauthorizedError("the token has expired", fix="repeat the command with a new token")
            await changed.wait(min(left_s, _CLOCK_CHECK_S))

    def _stream_ends_at(self, token: str, opened_at: float) -> float:
        """Return when a stream of the token expires. Raises UnauthorizedError if the token was revoked."""
        keys, now = self._current_keys(), self._clock.now()
        if token.startswith(API_KEY_PREFIX):
            digest = hashlib.sha256(token.encode(errors="surrogateescape")).hexdigest()
            return _verify_api_key(keys.api_keys.get(digest), now).ends_at
        self._verify_token(token, keys, opened_at)
        claims = verify_token(token, lambda key_id: self._find_key(key_id, keys), opened_at)
        # The short life of a CI job's or a person's token would end builds and shells, which cannot be resumed
        return max(claims.exp, claims.iat + RENEWED_STREAM_S) if claims.trust or claims.is_session else claims.exp

    def claims(self, token: str) -> Claims:
        """Verify a token and return its claims. Raises as `principal`."""
        keys = self._current_keys()
        return verify_token(token, lambda key_id: self._find_key(key_id, keys), self._clock.now())

    def is_valid(self, record: AccessTokenRecord) -> bool:
        """Return whether the token of this record is accepted now. Raises StoreUnavailableError."""
        keys, view = self._current_keys(), record.view
        is_current = view.expires_at > self._clock.now() and record.signed_by in keys.signing
        return is_current and keys.find_refusal(view.id, view.ends_with, is_session=False) is None

    def _verify_token(self, token: str, keys: _Keys, now: float) -> _VerifiedToken:
        claims = verify_token(token, lambda key_id: self._find_key(key_id, keys), now)
        if refusal := keys.find_refusal(revocation_id(claims, token), claims.basis, is_session=claims.is_session):
            raise refusal
        if not is_valid_name(claims.sub):
            raise UnauthorizedError(
                "the token is refused", why="its subject is not a valid name", fix="create another token"
            )
        principal = Principal(
            "token",
            claims.sub,
            claims.roles,
            normalize_deployments(claims.deployments),
            revocation_id(claims, token),
            is_person=claims.is_session,
            previews=claims.previews,
            basis=claims.basis,
        )
        return _VerifiedToken(principal, claims.exp)

    def _find_key(self, key_id: str, keys: _Keys) -> TokenKey | None:
        if key_id == SHARED_KEY:
            return self._shared
        record = keys.signing.get(key_id)
        if record is None or key_id in keys.opened:
            return keys.opened.get(key_id)
        if record.algorithm == "EdDSA":
            key = TokenKey("EdDSA", Ed25519PublicKey.from_public_bytes(record.public))
        else:
            seal_place = place_of(self._tables.access_signing.store_key(key_id), "key")
            key = TokenKey("HS256", self._sealer.unseal(record.key, seal_place))
        keys.opened[key_id] = key
        return key

    def _current_keys(self) -> _Keys:
        tables, cache = self._tables, self._cache
        if self._cached_keys is not None and self._cached_keys[0] == cache.revision:
            return self._cached_keys[1]
        if cache.revision == 0:  # an unread store is not an empty one: revoked tokens would be accepted
            raise StoreUnavailableError("callers cannot be authenticated yet", why="the store was not read yet")

        def read_keys(_: _Keys | None) -> _Keys:
            revoked = {*cache.snapshot(tables.access_revoked, partial=True), *cache.unreadable(tables.access_revoked)}
            return _Keys(
                cache.snapshot(tables.access_keys, partial=True),
                cache.snapshot(tables.access_signing, partial=True),
                frozenset(key[0] for key in revoked),
                frozenset(key[0] for key in cache.snapshot(tables.access_trust, partial=True)),
                cache.snapshot(tables.access_grants, partial=True),
            )

        keys = cache.memoize("access", self._sources, read_keys)
        self._cached_keys = cache.revision, keys
        return keys


def revocation_id(claims: Claims, token: str) -> str:
    """Return the id by which a token is revoked: its own, or one derived from its text."""
    return claims.jti or hashlib.sha256(token.encode()).hexdigest()[:16]


def _verify_api_key(record: ApiKeyRecord | None, now: float) -> _VerifiedToken:
    if record is None:
        raise UnauthorizedError(
            "this API key is refused", why="it was removed, or never existed", fix="zlayer access key create NAME"
        )
    if record.expires_at and record.expires_at <= now:
        raise UnauthorizedError("the API key has expired", where=record.name, fix="zlayer access key create NAME")
    previews = record.deployments if record.previews else ()
    basis = TokenBasis(key=record.id)
    principal = Principal(
        "key", record.name, record.roles, record.deployments, record.id, previews=previews, basis=basis
    )
    return _VerifiedToken(principal, record.expires_at or float("inf"))
