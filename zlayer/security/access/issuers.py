"""Keys of the issuers of ID tokens. Every server reads them from the store; only the leader fetches them.

A server that needs a key sets `is_requested` in the issuer's record, and waits until the leader has cleared it.
"""

import asyncio
import logging
from typing import Any, TypeVar

import aiohttp
import msgspec

from zlayer import __version__
from zlayer.base.ca_bundles import create_tls_context
from zlayer.base.clock import Clock
from zlayer.base.http_bodies import read_whole
from zlayer.errors import UnreachableError
from zlayer.model.security.access import IssuerKey, IssuerKeysRecord
from zlayer.security.access.oidc_core import MAX_KEYS, has_fresh_keys, has_same_origin, is_fetch_due, may_fetch
from zlayer.store import Found, Record, Tables, WatchCache

log = logging.getLogger(__name__)

FETCH_TIMEOUT_S = 10.0  # for both documents of an issuer
_WAIT_S = 15.0  # how long a login waits for the leader
_MAX_DOCUMENT_BYTES = 256 << 10

T = TypeVar("T")


class _Discovery(msgspec.Struct, frozen=True):
    """OpenID Connect Discovery 1.0 §3, as far as it is used."""

    issuer: str
    jwks_uri: str


class TokenRefusedError(ValueError):
    """A server answered 401 to an access token, which has expired or was revoked."""


class _KeySet(msgspec.Struct, frozen=True):
    keys: tuple[dict[str, Any], ...]


class IssuerKeys:
    """Finds the keys of an issuer, on any server. `clock` must be the wall clock."""

    def __init__(self, tables: Tables, cache: WatchCache, clock: Clock) -> None:
        self._tables = tables
        self._cache = cache
        self._clock = clock

    async def find(self, issuer: str, key_id: str) -> tuple[IssuerKey, ...]:
        """Return the issuer's keys. Has them fetched if they are old, or if none has this ID.

        Raises UnreachableError while there are no current keys, StoreError.
        """
        changed = self._cache.changed(self._tables.access_issuers)
        found = self._record(issuer)
        if is_fetch_due(found.value or IssuerKeysRecord(), key_id, self._clock.now()):
            await self._request(issuer, found)
        try:
            async with asyncio.timeout(_WAIT_S):
                while (record := self._record(issuer).value or IssuerKeysRecord()).is_requested:
                    await changed.wait()
        except TimeoutError:
            record = msgspec.structs.replace(record, problem="the leader did not fetch them: is its release older?")
        if not has_fresh_keys(record, self._clock.now()):
            raise UnreachableError(
                "the CI's ID token cannot be checked now",
                where=issuer,
                why=f"the issuer's keys are not known: {record.problem or 'they were not fetched yet'}",
                fix="try again in a minute; the servers must reach the issuer by HTTPS",
            )
        return record.keys

    async def _request(self, issuer: str, found: Found[IssuerKeysRecord]) -> None:
        """Ask the leader to fetch the keys, unless another login has done that."""
        if found.value is None or not found.value.is_requested:
            table = self._tables.access_issuers
            wanted = msgspec.structs.replace(found.value or IssuerKeysRecord(), is_requested=True)
            await self._cache.write(self._tables, (table.compare(found),), (table.op_put(issuer, wanted),))

    def _record(self, issuer: str) -> Found[IssuerKeysRecord]:
        return self._cache.find(self._tables.access_issuers, issuer)


class IssuerKeyFetcher:
    """Fetches requested keys, on the leader. `tables` must write with the leader's guard."""

    def __init__(self, tables: Tables, cache: WatchCache, clock: Clock) -> None:
        self._tables = tables
        self._cache = cache
        self._clock = clock
        self._changed = cache.changed(tables.access_issuers)

    async def turn(self) -> None:
        """One turn of a loop: fetch what is requested, then wait for the next request."""
        records = self._cache.snapshot(self._tables.access_issuers, partial=True).values()
        requested = [record for record in records if record.value.is_requested]
        await asyncio.gather(*map(self._serve, requested))
        if not requested:
            await self._changed.wait()

    async def _serve(self, record: Record[IssuerKeysRecord]) -> None:
        table, (issuer,), value = self._tables.access_issuers, record.key, record.value
        if may_fetch(value, self._clock.now()):  # the other server's clock may be wrong
            value = await self._fetch(issuer, value)
        answered = msgspec.structs.replace(value, is_requested=False)
        await self._cache.write(self._tables, (table.compare(record),), (table.op_put(issuer, answered),))

    async def _fetch(self, issuer: str, record: IssuerKeysRecord) -> IssuerKeysRecord:
        """Return the record with the issuer's current keys, or with the reason why they cannot be fetched."""
        now = self._clock.now()
        trusted = self._cache.snapshot(self._tables.access_trust, partial=True).values()
        rules = sorted((one.value for one in trusted if one.value.issuer == issuer), key=lambda rule: rule.made_at)
        if not rules:
            return msgspec.structs.replace(record, tried_at=now, problem="no rule names the issuer")
        issuer_ca = next((rule.issuer_ca for rule in reversed(rules) if rule.issuer_ca), "")
        try:
            keys = await fetch_keys(issuer, issuer_ca)
        except (aiohttp.ClientError, TimeoutError, OSError, ValueError) as exc:
            problem = str(exc) or type(exc).__name__
            log.warning("keys of an issuer not fetched", extra={"issuer": issuer, "why": problem})
            return msgspec.structs.replace(record, tried_at=now, problem=problem[:300])
        log.info("keys of an issuer fetched", extra={"issuer": issuer, "keys": len(keys)})
        return IssuerKeysRecord(keys=keys, fetched_at=now, tried_at=now)


async def fetch_keys(issuer: str, issuer_ca: str) -> tuple[IssuerKey, ...]:
    """Return the issuer's current keys. `issuer_ca`: PEM; empty: the machine's CAs.

    Raises aiohttp.ClientError, TimeoutError, OSError, and ValueError for an unusable response.
    """
    async with open_session(issuer_ca) as session:
        discovery = await get_json(session, f"{issuer}/.well-known/openid-configuration", _Discovery)
        if discovery.issuer != issuer:
            raise ValueError(f"{issuer} calls itself {discovery.issuer[:100]!r}")
        if not has_same_origin(discovery.jwks_uri, issuer):
            raise ValueError(f"its keys are on another server: {discovery.jwks_uri[:100]!r}")
        return await get_keys(session, discovery.jwks_uri)


def open_session(issuer_ca: str) -> aiohttp.ClientSession:
    """Return a client for the documents of an issuer, which the caller closes. `issuer_ca`: see `fetch_keys`."""
    return aiohttp.ClientSession(
        timeout=aiohttp.ClientTimeout(total=FETCH_TIMEOUT_S),
        connector=aiohttp.TCPConnector(ssl=create_tls_context(ca_pem=issuer_ca)),
        headers={"User-Agent": f"zlayer/{__version__}", "Accept": "application/json"},
        trust_env=True,
    )


async def get_keys(session: aiohttp.ClientSession, url: str) -> tuple[IssuerKey, ...]:
    """Return the keys for signatures in a JWK set (RFC 7517 §5). Raises as `fetch_keys`."""
    fetched = (await get_json(session, url, _KeySet)).keys
    usable = [key for key in fetched if key.get("kty") in ("RSA", "EC") and key.get("use", "sig") == "sig"]
    if not usable or len(usable) > MAX_KEYS:
        raise ValueError(f"it has {len(usable)} keys for signatures, and from 1 to {MAX_KEYS} are expected")
    return tuple(msgspec.convert(key, IssuerKey) for key in usable)


async def get_json(session: aiohttp.ClientSession, url: str, kind: type[T], bearer: str = "") -> T:
    """Return the JSON document at `url`. Raises as `fetch_keys`."""
    headers = {"Authorization": f"Bearer {bearer}"} if bearer else None
    async with session.get(url, allow_redirects=False, headers=headers) as response:
        if bearer and response.status == 401:
            raise TokenRefusedError("it no longer accepts the token of this sign-in")
        if response.status != 200:
            raise ValueError(f"{url} answered {response.status}, and 200 is expected")
        return msgspec.json.decode(await read_body(response), type=kind)


async def read_body(response: aiohttp.ClientResponse) -> bytes:
    """Return the body of a document. Raises ValueError if it is too large."""
    return await read_whole(response, _MAX_DOCUMENT_BYTES)
