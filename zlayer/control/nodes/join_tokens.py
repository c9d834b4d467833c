"""Creates, lists and revokes join tokens. The key that signs them is sealed in the store."""

import secrets
from collections.abc import Awaitable, Callable, Sequence

from zlayer.base.clock import Clock
from zlayer.errors import ConflictError, InvalidError, JoinRefusedError, NotFoundError
from zlayer.model.cluster import SigningKeyRecord, TokenRecord
from zlayer.model.cluster_api import NewToken, TokenRequest, TokenView
from zlayer.model.security.certificate_records import place_of
from zlayer.model.security.sealed import Sealer
from zlayer.security.keys import SIGNING_KEY_BYTES, Authority, JoinToken, ReadToken, fingerprint_of, sign_token
from zlayer.store import CLUSTER, JOIN_KEY, Record, SqliteStore, Tables, WatchCache

MAX_LIFE_S = 365 * 86400.0
_ID_BYTES = 8
_MAX_DELETED = 64  # expired tokens in one transaction


class JoinTokens:
    """The join tokens of the cluster. Every call may raise StoreError; calls that sign or check may raise SealError."""

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        sealer: Sealer,
        clock: Clock,
        *,
        authority: Callable[[], Awaitable[Authority]],
        servers: Callable[[], Awaitable[Sequence[str]]],
    ) -> None:
        """`authority`: the cluster's CA. `servers`: address:port of the join listeners, in order of preference."""
        self._tables = tables
        self._cache = cache
        self._sealer = sealer
        self._clock = clock
        self._authority = authority
        self._servers = servers

    async def create(self, asked: TokenRequest, by: str = "") -> NewToken:
        """Create a token. Its text is only in the answer: it is not stored. Raises InvalidError."""
        if not 0 < asked.ttl_s <= MAX_LIFE_S:
            raise InvalidError(
                f"a token cannot be valid for {asked.ttl_s:g} s", fix="choose between a second and a year"
            )
        deployment, _, service = asked.service.partition("/")
        if asked.service and (not deployment or not service or "/" in service):
            raise InvalidError(f"{asked.service!r} is not a service", fix="write DEPLOYMENT/SERVICE")
        if asked.service and asked.is_server:
            raise InvalidError(
                "a token for a server cannot be limited to one service", fix="leave out --server or --service"
            )
        if asked.is_server and isinstance(self._tables.store, SqliteStore):
            raise ConflictError(
                "no other server can join yet",
                why="this server keeps the cluster's state in a local file",
                fix="run `zlayer cluster init` once, then create the token",
            )
        servers = tuple(await self._servers())
        if not servers:
            raise InvalidError(
                "other machines cannot reach this server",
                why="it only has the addresses of its own containers",
                fix="start `zlayer serve` with --advertise ADDRESS",
            )
        now = self._clock.now()
        cluster = await self._tables.identity.get(CLUSTER)
        assert cluster.value is not None  # noqa: S101  # written at each start, before the API accepts requests
        claims = JoinToken(
            id=secrets.token_hex(_ID_BYTES),
            cluster=cluster.value.id,
            servers=servers,
            ca_fingerprint=fingerprint_of((await self._authority()).certificate_pem),
            expires_at=float(int(now + asked.ttl_s)),
            service=f"{deployment.lower()}/{service}" if service else "",
        )
        text = sign_token(claims, await self._signing_key())
        record = TokenRecord(
            id=claims.id,
            made_at=now,
            expires_at=claims.expires_at,
            by=by,
            service=claims.service,
            is_server=asked.is_server,
        )
        expired = [record.value.id for record in await self._token_records() if record.value.expires_at <= now]
        deletions = map(self._tables.tokens.op_delete, expired[:_MAX_DELETED])
        put = self._tables.tokens.op_put(claims.id, record)
        # Return the token even if the cache does not show it yet: it cannot be shown again
        await self._cache.write(self._tables, (), (put, *deletions), must_show=False, receipt=put)
        return NewToken(token=text, id=claims.id, expires_at=claims.expires_at, servers=servers, service=claims.service)

    async def list(self) -> Sequence[TokenView]:
        """Return the stored tokens, the oldest first. Expired tokens are deleted by later calls of `create`."""
        nodes = {record.value.id: record.value.name for record in self._cache.snapshot(self._tables.nodes).values()}
        records = sorted(
            (record.value for record in await self._token_records()), key=lambda record: (record.made_at, record.id)
        )
        return [
            TokenView(
                id=record.id,
                state="used" if record.used_by else "expired" if record.expires_at <= self._clock.now() else "unused",
                made_at=record.made_at,
                expires_at=record.expires_at,
                by=record.by,
                service=record.service,
                used_at=record.used_at,
                used_by=nodes.get(record.used_by, record.used_by) if record.used_by else "",
                is_server=record.is_server,
            )
            for record in records
        ]

    async def revoke(self, token: str) -> None:
        """Delete a token, so that no machine can join with it. Nodes that have joined stay. Raises NotFoundError."""
        if not await self._tables.tokens.delete(token):
            raise NotFoundError(f"there is no token {token}", fix="zlayer token ls")

    async def check(self, read: ReadToken) -> JoinToken:
        """Return what the token says if this cluster created it. Raises JoinRefusedError."""
        stored = await self._tables.signing_keys.get(JOIN_KEY)
        if stored.value is None or not read.is_genuine(self._unseal_key(stored.value)):
            raise JoinRefusedError(
                "the join token was not created by this cluster",
                why="it is forged, or older than a reset of the keys",
                fix="create a new token on a server: zlayer token create",
            )
        return read.token

    async def _token_records(self) -> Sequence[Record[TokenRecord]]:
        return (await self._tables.tokens.list()).items

    async def _signing_key(self) -> bytes:
        """Return the signing key; create it at the first call."""
        while True:
            stored = await self._tables.signing_keys.get(JOIN_KEY)
            if stored.value is not None:
                return self._unseal_key(stored.value)
            key = self._sealer.seal(secrets.token_bytes(SIGNING_KEY_BYTES), self._sealed_place)
            await self._tables.signing_keys.put(
                JOIN_KEY, SigningKeyRecord(key=key, made_at=self._clock.now()), if_revision=0
            )

    def _unseal_key(self, record: SigningKeyRecord) -> bytes:
        return self._sealer.unseal(record.key, self._sealed_place)

    @property
    def _sealed_place(self) -> str:
        return place_of(self._tables.signing_keys.store_key(JOIN_KEY), "key")
