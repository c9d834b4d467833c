"""ACME Renewal Information (RFC 9773): when an authority wants its certificates renewed.

An authority also announces a revocation this way, by a renewal window in the past. For certificates of Let's Encrypt,
which no longer supports OCSP, there is no other announcement. A changed window is stored with the certificate; the time
of the next query is only kept in memory.
"""

import datetime
import logging
import time
from typing import Annotated, TypeVar

import aiohttp
import msgspec

from zlayer import __version__
from zlayer.base.ca_bundles import create_tls_context
from zlayer.base.clock import Clock
from zlayer.base.http_bodies import read_whole
from zlayer.base.retry_after import retry_after_s
from zlayer.config import AcmeConfig, CertificateLimits
from zlayer.control.certificates.inspection import renewal_id
from zlayer.control.certificates.secret_sealer import ACME
from zlayer.errors import AcmeError
from zlayer.model.security.certificate_records import CertificateRecord, IssuerRecord
from zlayer.store import Election, Record, Tables, WatchCache

log = logging.getLogger(__name__)

DEFAULT_INTERVAL_S = 6 * 3600.0  # interval if the response has no Retry-After (RFC 9773 §4.3.3)
MIN_INTERVAL_S, MAX_INTERVAL_S = 60.0, 86400.0  # limits of Retry-After (RFC 9773 §4.3.2)
RETRY_S = 3600.0
MAX_ANSWER_BYTES = 64 * 1024

T = TypeVar("T")
Moment = Annotated[datetime.datetime, msgspec.Meta(tz=True)]


class _Window(msgspec.Struct, frozen=True):
    start: Moment
    end: Moment


class _RenewalInfo(msgspec.Struct, frozen=True, rename="camel"):
    suggested_window: _Window


class _Directory(msgspec.Struct, frozen=True, rename="camel"):
    renewal_info: str = ""


class RenewalInfo:
    """Queries the renewal windows of the stored certificates; runs on the issuer."""

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        election: Election[IssuerRecord],
        clock: Clock,
        config: AcmeConfig,
        limits: CertificateLimits,
    ) -> None:
        self._tables = tables
        self._cache = cache
        self._election = election
        self._clock = clock
        self._config = config
        self._limits = limits
        self._changed = cache.changed(tables.certificates)
        self._next_query_at: dict[str, float] = {}  # serial number → Unix time of the next query

    async def turn(self) -> None:
        """Run one turn of a loop: query the renewal windows that are due, then wait for the next one."""
        wait_s = self._limits.resync_s
        if self._config.agree_terms and self._cache.revision > 0:
            now = self._clock.now()
            records = [
                record
                for record in self._cache.snapshot(self._tables.certificates).values()
                if record.value.source == ACME
                and record.value.directory == self._config.url
                and record.value.not_after > now
            ]
            self._next_query_at = {
                record.value.serial: self._next_query_at.get(record.value.serial, 0.0) for record in records
            }
            due = [
                record
                for record in records
                if not now < self._next_query_at[record.value.serial] <= now + MAX_INTERVAL_S
            ]
            if due:
                await self._query_windows(due)
            wait_s = min([wait_s, *(at - self._clock.now() for at in self._next_query_at.values())])
        await self._changed.wait(max(1.0, wait_s))

    async def _query_windows(self, due: list[Record[CertificateRecord]]) -> None:
        timeout = aiohttp.ClientTimeout(total=self._limits.ocsp_timeout_s)
        context = create_tls_context(self._config.ca_bundle)
        connector = aiohttp.TCPConnector(ssl=context)
        headers = {"User-Agent": f"zlayer/{__version__}"}  # RFC 8555 §6.1 requires a User-Agent
        async with aiohttp.ClientSession(
            timeout=timeout, connector=connector, headers=headers, trust_env=True
        ) as session:
            for record in due:
                try:
                    after_s = await self._query_window(session, record)
                except AcmeError as exc:
                    log.warning("no renewal information", extra={"certificate": record.value.name, "why": str(exc)})
                    after_s = RETRY_S
                self._next_query_at[record.value.serial] = self._clock.now() + after_s

    async def _query_window(self, session: aiohttp.ClientSession, record: Record[CertificateRecord]) -> float:
        """Query and store the renewal window of a certificate. Return the seconds until the next query. Raises
        AcmeError."""
        directory, _ = await _get_json(session, self._config.url, _Directory)
        name = renewal_id(record.value.chain_pem)
        if not directory.renewal_info or not name:
            return MAX_INTERVAL_S
        response, after_s = await _get_json(session, f"{directory.renewal_info.rstrip('/')}/{name}", _RenewalInfo)
        await self._store_window(record, response.suggested_window)
        return after_s

    async def _store_window(self, record: Record[CertificateRecord], window: _Window) -> None:
        """Store the renewal window if it changed: the issuer renews by the stored one."""
        start, end = window.start.timestamp(), window.end.timestamp()
        if end < start or (start, end) == (record.value.renewal_from, record.value.renewal_until):
            return
        log.info("renewal window changed", extra={"certificate": record.value.name, "from": start, "until": end})
        value = msgspec.structs.replace(record.value, renewal_from=start, renewal_until=end)
        put = self._tables.certificates.op_put(record.key, value)
        guards = (self._election.guard(), self._tables.certificates.compare(record))
        await self._cache.write(self._tables, guards, (put,))


async def _get_json(session: aiohttp.ClientSession, url: str, kind: type[T]) -> tuple[T, float]:
    """Return the JSON document at `url`, and the seconds after which to read it again. Raises AcmeError."""
    try:
        async with session.get(url) as response:
            if response.status != 200:
                raise AcmeError(f"{url} answered {response.status}")
            body = await read_whole(response, MAX_ANSWER_BYTES)
            retry_after = response.headers.get("Retry-After", "")
        after_s = retry_after_s(retry_after, time.time())
        return msgspec.json.decode(body, type=kind), min(
            max(after_s or DEFAULT_INTERVAL_S, MIN_INTERVAL_S), MAX_INTERVAL_S
        )
    except (aiohttp.ClientError, TimeoutError, ValueError) as exc:
        raise AcmeError(f"{url} gave no valid response: {str(exc) or type(exc).__name__}") from exc
