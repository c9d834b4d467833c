"""Issues, lists and revokes tokens and API keys. The signing keys are sealed in the store."""

import contextlib
import hashlib
import logging
import re
import secrets
from collections.abc import Sequence
from itertools import pairwise
from typing import Any

import msgspec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from zlayer.base.clock import Clock
from zlayer.errors import InvalidError, NotFoundError, StoreError, UnauthorizedError
from zlayer.model.previews import preview_deployment, preview_name
from zlayer.model.security.access import (
    MAX_TOKEN_LIFE_S,
    AccessSigningRecord,
    AccessToken,
    AccessTokenRecord,
    AccessTokenRequest,
    AccessTokenView,
    ApiKeyRecord,
    ApiKeyRequest,
    ApiKeyView,
    BearerToken,
    KeyLogin,
    NewApiKey,
    RevokedRecord,
    RevokedToken,
    RotateRequest,
    SigningKeyView,
    TokenBasis,
    TrustRecord,
)
from zlayer.model.security.certificate_records import place_of
from zlayer.model.security.sealed import Sealer
from zlayer.model.security.sign_in import SessionRecord
from zlayer.security.access.providers import Providers
from zlayer.security.access.roles_core import MAX_NAME_CHARS, Principal, check_deployments, is_valid_name
from zlayer.security.access.sessions import Sessions
from zlayer.security.access.token_records import record_token
from zlayer.security.access.tokens_core import AUDIENCE, ISSUER, SECRET_BYTES, Algorithm, Claims, sign_token
from zlayer.security.access.trust import TrustRules
from zlayer.security.access.verifier import API_KEY_PREFIX, TokenVerifier, revocation_id
from zlayer.store import Delete, Put, Tables, WatchCache

log = logging.getLogger(__name__)

LOGIN_S = 3600  # lifetime of a token that an API key is exchanged for
CI_LOGIN_S = 900  # lifetime of a token that a CI job's ID token is exchanged for
MAX_API_KEYS = 1000
_ID_BYTES = 8
_OWN_ID = re.compile(r"[0-9a-f]{16}")
_SHARED_ID = re.compile(r"[0-9A-Za-z]{1,64}")  # programs that sign with ZLAYER_JWT_SECRET choose their IDs
_MAX_ANCESTORS = 32  # a program may replace its key by the next one for years
_CHECK_S = 3600.0
_MAX_DELETIONS = 64  # bounds the size of a transaction


class Access:
    """Issues and revokes tokens and API keys. Changes are in effect when a call returns.

    All calls may raise StoreError; those that sign or verify, SealError.
    """

    def __init__(
        self, tables: Tables, cache: WatchCache, sealer: Sealer, clock: Clock, shared_secret: bytes = b""
    ) -> None:
        """See `TokenVerifier`."""
        self.verifier = TokenVerifier(tables, cache, sealer, clock, shared_secret)
        self.trust = TrustRules(tables, cache, clock)
        self.providers = Providers(tables, cache, sealer, clock)
        self.sessions = Sessions(tables, sealer, clock, self.providers, self._issue_session_token)
        self._tables = tables
        self._cache = cache
        self._sealer = sealer
        self._clock = clock
        self._token_id = _SHARED_ID if shared_secret else _OWN_ID

    # -- tokens --------------------------------------------------------------------------------------------------------

    async def create_token(self, request: AccessTokenRequest, by: str, maker: Principal | None = None) -> AccessToken:
        """Issue a token that ends with the basis of `maker`. Its text is only in this response. Raises InvalidError."""
        name = request.name or by
        _check_name(name)
        if not 1 <= request.ttl_s <= MAX_TOKEN_LIFE_S:
            raise InvalidError(
                f"a token cannot be valid for {request.ttl_s:g} s", fix="use a time from 1 second to 1 year"
            )
        deployments = check_deployments(request.deployments)
        basis, now = maker.basis if maker is not None else TokenBasis(), self._clock.now()
        key = self._cache.find(self._tables.access_keys, basis.key).value if basis.key else None
        life_s = min(request.ttl_s, key.expires_at - now) if key is not None and key.expires_at else request.ttl_s
        token = await self._issue_token(name, (request.role,), deployments, life_s, **msgspec.structs.asdict(basis))
        signed_by = (await self._signing_key()).id
        view = AccessTokenView(
            id=token.id,
            name=name,
            roles=token.roles,
            deployments=deployments,
            made_at=now,
            expires_at=token.expires_at,
            by=by,
            ends_with=basis,
            made_with=await self._list_ancestors(maker),
        )
        await record_token(self._tables, AccessTokenRecord(view=view, signed_by=signed_by))
        return msgspec.structs.replace(token, is_shortened=life_s < request.ttl_s)

    async def list_tokens(self) -> Sequence[AccessTokenView]:
        """List the valid tokens of `create_token` by name."""
        records = (stored.value for stored in await self._tables.access_tokens.all())
        views = (record.view for record in records if self.verifier.is_valid(record))
        return sorted(views, key=lambda view: (view.name, view.made_at))

    async def login(self, credentials: KeyLogin) -> BearerToken:
        """Exchange an API key for a token with the same permissions.

        It is valid for an hour, or until the key is removed. Raises UnauthorizedError.
        """
        secret = credentials.api_secret
        principal = self.verifier.principal(secret if secret.startswith(API_KEY_PREFIX) else API_KEY_PREFIX)
        if credentials.api_key not in (principal.id, principal.name):
            raise UnauthorizedError("this API key has another id", fix="zlayer access key ls")
        token = await self._issue_token(
            principal.name,
            principal.roles,
            principal.deployments,
            LOGIN_S,
            key=principal.id,
            previews=principal.previews,
        )
        return BearerToken(access_token=token.token, expires_in=LOGIN_S)

    async def login_job(self, credentials: KeyLogin) -> tuple[BearerToken, TrustRecord]:
        """Exchange the ID token of a CI job for a token that is valid for one deployment. Return it with the rule.

        Raises UnauthorizedError, UnreachableError.
        """
        rule, _, branch, is_clean_up = await self.trust.find(credentials.id_token, credentials.deployment)
        name = f"{rule.provider}:{rule.repository}"[:MAX_NAME_CHARS]
        if branch:
            own, previews = preview_deployment(rule.deployment, branch), (f"{rule.deployment}/{preview_name(branch)}",)
            token = await self._issue_token(name, ("reader",), (own,), CI_LOGIN_S, trust=rule.id, previews=previews)
        elif is_clean_up:
            app = (rule.deployment,)
            token = await self._issue_token(name, ("reader",), app, CI_LOGIN_S, trust=rule.id, previews=app)
        else:
            token = await self._issue_token(name, ("deployer",), (rule.deployment,), CI_LOGIN_S, trust=rule.id)
        return BearerToken(access_token=token.token, expires_in=CI_LOGIN_S), rule

    async def sign_out(self, token: str) -> bool:
        """Revoke the token of a person who has signed in, and return True. Other tokens stay valid."""
        if token.startswith(API_KEY_PREFIX) or not (claims := self.verifier.claims(token)).is_session:
            return False
        await self.revoke(token, claims.sub)
        return True

    async def revoke(self, token: str, by: str) -> RevokedToken:
        """Revoke a token or remove an API key, given by its ID or its text. Raises InvalidError, UnauthorizedError."""
        token, now = token.strip(), self._clock.now()
        if token.startswith(API_KEY_PREFIX):
            token = self.verifier.principal(token).id
        if _OWN_ID.fullmatch(token) and (await self._tables.access_keys.get(token)).value is not None:
            await self.remove_key(token)
            return RevokedToken(id=token, is_known=True)
        token_id, expires_at = token, now + MAX_TOKEN_LIFE_S
        if is_text := "." in token:
            claims = self.verifier.claims(token)
            token_id, expires_at = revocation_id(claims, token), claims.exp
        if not _SHARED_ID.fullmatch(token_id):
            raise InvalidError("this is not a token", fix="give its id or its complete text")
        is_known = is_text or await self._check_token_id(token_id)
        table = self._tables.access_revoked
        revocations = self._cache.snapshot(table, partial=True).values()
        expired = [revocation.key for revocation in revocations if revocation.value.expires_at <= now]
        record = RevokedRecord(expires_at=expires_at, at=now, by=by)
        await self._apply(
            table.op_put(token_id, record),
            self._tables.access_sessions.op_delete(token_id),  # so that the token of a person cannot be renewed
            *map(table.op_delete, expired[:_MAX_DELETIONS]),
        )
        return RevokedToken(id=token_id, is_known=is_known)

    async def _check_token_id(self, text: str) -> bool:
        """Return whether a record has a token with this ID. Raises InvalidError if no token can have it."""
        tables = self._tables
        for table, kind, fix in (
            (tables.access_trust, "a rule for CI jobs", f"zlayer access trust rm {text}"),
            (tables.access_grants, "a grant", "zlayer sign-in grant WHO --revoke"),
            (tables.access_signing, "a signing key", "zlayer access rotate --revoke-all"),
            (tables.tokens, "a join token", f"zlayer token rm {text}"),
        ):
            if (await table.get(text)).value is not None:
                raise InvalidError(f"nothing was revoked: {text} is {kind}", fix=fix)
        tokens = [stored.value.view for stored in await tables.access_tokens.all()]
        names = {*(view.name for view in tokens), *(view.name for view in self.list_keys())}
        if text in names or not self._token_id.fullmatch(text):
            raise InvalidError(
                "nothing was revoked: this is not a token, a key or the ID of one",
                fix="find the ID: zlayer access token ls, or zlayer access key ls",
            )
        return any(view.id == text for view in tokens) or (await tables.access_sessions.get(text)).value is not None

    async def rotate(self, request: RotateRequest) -> SigningKeyView:
        """Sign with a new key from now on. Old keys are deleted once their last tokens have expired."""
        table, now = self._tables.access_signing, self._clock.now()
        old = sorted((await table.list()).items, key=lambda record: record.value.made_at)
        expired = [record for record, next_ in pairwise(old) if next_.value.made_at + MAX_TOKEN_LIFE_S <= now]
        if request.is_forced:
            expired = old
        new = self._create_signing_key(request.algorithm)
        deletions = [table.op_delete(record.key) for record in expired[:_MAX_DELETIONS]]
        await self._apply(table.op_put(new.id, new), *deletions)
        return SigningKeyView(id=new.id, algorithm=new.algorithm, older=len(old) - len(deletions))

    # -- API keys ------------------------------------------------------------------------------------------------------

    async def create_key(self, request: ApiKeyRequest, by: str, maker: Principal | None = None) -> NewApiKey:
        """Issue an API key. Its text is only in this response. Raises InvalidError."""
        _check_name(request.name)
        if request.ttl_s < 0 or request.ttl_s == float("inf"):
            raise InvalidError(
                f"a key cannot be valid for {request.ttl_s:g} s", fix="leave it out: then it never expires"
            )
        if request.previews and (request.role != "reader" or not request.deployments):
            raise InvalidError(
                "a key for previews is a reader of named deployments", fix="--deployment NAME, no --role"
            )
        if len(self.list_keys()) >= MAX_API_KEYS:
            raise InvalidError(f"there are {MAX_API_KEYS} API keys", fix="remove unused ones: zlayer access key ls")
        secret_text, now = API_KEY_PREFIX + secrets.token_urlsafe(32), self._clock.now()
        record = ApiKeyRecord(
            id=secrets.token_hex(_ID_BYTES),
            name=request.name,
            sha256=hashlib.sha256(secret_text.encode()).hexdigest(),
            roles=(request.role,),
            deployments=check_deployments(request.deployments),
            made_at=now,
            expires_at=now + request.ttl_s if request.ttl_s else 0.0,
            by=by,
            previews=request.previews is True,
            made_with=await self._list_ancestors(maker),
        )
        put = self._tables.access_keys.op_put(record.id, record)
        # Return the key even if the cache is late, because its text cannot be requested again.
        await self._cache.write(self._tables, (), (put,), must_show=False, receipt=put)
        return NewApiKey(key=secret_text, view=_key_view(record))

    def list_keys(self) -> Sequence[ApiKeyView]:
        """List the API keys by name."""
        records = [record.value for record in self._cache.snapshot(self._tables.access_keys).values()]
        return [_key_view(record) for record in sorted(records, key=lambda record: (record.name, record.made_at))]

    async def remove_key(self, key_id: str) -> None:
        """Delete an API key, which also invalidates the tokens that were issued for it. Raises NotFoundError."""
        if (await self._tables.access_keys.get(key_id)).value is None:
            raise NotFoundError(f"there is no API key {key_id}", fix="zlayer access key ls")
        await self._apply(self._tables.access_keys.op_delete(key_id))

    async def remove_revoked_keys(self) -> None:
        """One turn of a loop: delete the API keys whose IDs a release before 0.5.0 has revoked as those of tokens."""
        await self._cache.reached(1)
        keys, revoked = self._tables.access_keys, self._tables.access_revoked
        changed = self._cache.changed(revoked)
        for key in self._cache.snapshot(keys, partial=True).keys() & self._cache.snapshot(revoked, partial=True).keys():
            await self._apply(keys.op_delete(key))
            log.warning("revoked API key removed", extra={"key": key[0]})
        await changed.wait(_CHECK_S)

    # -- helpers -------------------------------------------------------------------------------------------------------

    async def _list_ancestors(self, maker: Principal | None) -> tuple[str, ...]:
        """Return `made_with` for a key or token that this caller creates."""
        direct = [text for text in (maker.basis.key, maker.id) if text] if maker is not None else []
        views: list[ApiKeyView | AccessTokenView] = [*self.list_keys()]
        if maker is not None and maker.kind == "token":
            with contextlib.suppress(StoreError):  # see `record_token`
                views += await self.list_tokens()
        earlier = [text for view in views if view.id in direct for text in view.made_with or ()]
        return tuple(dict.fromkeys((*earlier[:_MAX_ANCESTORS], *direct)))

    async def _issue_session_token(self, session_id: str, session: SessionRecord, life_s: float) -> str:
        roles, deployments = (session.role,), session.deployments
        token = await self._issue_token(
            session.name, roles, deployments, life_s, session=session_id, grants=session.grants
        )
        return token.token

    async def _issue_token(
        self,
        name: str,
        roles: tuple[str, ...],
        deployments: tuple[str, ...],
        life_s: float,
        *,
        key: str = "",
        trust: str = "",
        session: str = "",
        grants: tuple[str, ...] = (),
        person: str = "",
        previews: tuple[str, ...] = (),
    ) -> AccessToken:
        """`session`: the ID of the token; empty: a new one. For the others see `Claims`."""
        record, now = await self._signing_key(), self._clock.now()
        claims = Claims(
            sub=name,
            iss=ISSUER,
            aud=AUDIENCE,
            iat=int(now),
            nbf=int(now),
            exp=int(now + life_s),
            jti=session or secrets.token_hex(_ID_BYTES),
            roles=roles,
            deployments=deployments,
            key=key,
            trust=trust,
            grants=grants,
            person=person,
            previews=previews,
        )
        secret = self._sealer.unseal(record.key, self._seal_place(record.id))
        algorithm: Algorithm = "EdDSA" if record.algorithm == "EdDSA" else "HS256"
        private: Any = Ed25519PrivateKey.from_private_bytes(secret) if algorithm == "EdDSA" else secret
        return AccessToken(
            token=sign_token(claims, record.id, algorithm, private),
            id=claims.jti,
            name=name,
            roles=roles,
            deployments=deployments,
            expires_at=claims.exp,
        )

    async def _signing_key(self) -> AccessSigningRecord:
        """Return the newest signing key, or create the first one."""
        records = [record.value for record in self._cache.snapshot(self._tables.access_signing).values()]
        if not records:
            new_record = self._create_signing_key("EdDSA")
            await self._apply(self._tables.access_signing.op_put(new_record.id, new_record))
            return new_record
        return max(records, key=lambda record: (record.made_at, record.id))

    def _create_signing_key(self, algorithm: Algorithm) -> AccessSigningRecord:
        key_id, secret, public = secrets.token_hex(_ID_BYTES), secrets.token_bytes(SECRET_BYTES), b""
        if algorithm == "EdDSA":
            public = Ed25519PrivateKey.from_private_bytes(secret).public_key().public_bytes_raw()
        sealed = self._sealer.seal(secret, self._seal_place(key_id))
        return AccessSigningRecord(id=key_id, algorithm=algorithm, key=sealed, public=public, made_at=self._clock.now())

    def _seal_place(self, key_id: str) -> str:
        return place_of(self._tables.access_signing.store_key(key_id), "key")

    async def _apply(self, *operations: Put | Delete) -> None:
        """Write, and return once the verifier uses the change."""
        await self._cache.write(self._tables, (), operations)


def _check_name(name: str) -> None:
    if not is_valid_name(name):
        raise InvalidError(
            "the owner needs a name", why=f"{name[:40]!r} is not a valid one", fix="use one line of text"
        )


def _key_view(record: ApiKeyRecord) -> ApiKeyView:
    return ApiKeyView(**{name: getattr(record, name) for name in ApiKeyView.__struct_fields__})
