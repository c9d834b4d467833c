"""OCSP responses (RFC 6960) for certificates that name a responder. They are fetched in advance and stapled to TLS
handshakes.

A response is refreshed after half of its validity period, and deleted when it has expired: clients refuse a connection
with an expired response, but accept one without any (unless the certificate requires stapling).
"""

import asyncio
import datetime
import logging

import aiohttp
import msgspec
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.x509 import ocsp
from cryptography.x509.oid import ExtendedKeyUsageOID

from zlayer.base.ca_bundles import shared_tls_context
from zlayer.base.clock import Clock
from zlayer.base.http_bodies import read_whole
from zlayer.config import CertificateLimits
from zlayer.control.certificates.secret_sealer import ACME
from zlayer.errors import AcmeError
from zlayer.model.security.certificate_records import CertificateRecord, IssuerRecord
from zlayer.store import Compare, Election, Operation, Record, Tables, WatchCache

log = logging.getLogger(__name__)

MAX_RESPONSE_BYTES = 64 * 1024
DEFAULT_LIFE_S = 86400.0  # validity of an OCSP response that names no end


class Response(msgspec.Struct, frozen=True):
    """A verified OCSP response."""

    der: bytes
    until: float  # Unix seconds
    next_at: float
    is_revoked: bool


class Staples:
    """Keeps the OCSP responses of stored certificates current; runs on the issuer."""

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        election: Election[IssuerRecord],
        clock: Clock,
        limits: CertificateLimits,
    ) -> None:
        self._tables = tables
        self._cache = cache
        self._election = election
        self._clock = clock
        self._limits = limits
        self._changed = cache.changed(tables.certificates)

    async def turn(self) -> None:
        """Run one turn of a loop: refresh the responses that are due, then wait for the next one."""
        wait_s = self._limits.resync_s
        if self._cache.revision == 0:  # the cache is not loaded yet
            await self._changed.wait(wait_s)
            return
        for record in list(self._cache.snapshot(self._tables.certificates).values()):
            if record.value.ocsp_url and record.value.revoked_at is None:
                now = self._clock.now()
                due_s = record.value.ocsp_next_at - now
                if due_s <= 0 or due_s > self._limits.retry_after_cap_s:
                    await self._refresh(record)
                else:
                    wait_s = min(wait_s, due_s)
        await self._changed.wait(max(1.0, wait_s))

    async def _refresh(self, record: Record[CertificateRecord]) -> None:
        now = self._clock.now()
        guards: list[Compare] = [self._election.guard(), self._tables.certificates.compare(record)]
        writes: list[Operation] = []
        try:
            response = await fetch_response(record.value, now, self._limits.ocsp_timeout_s)
        except AcmeError as exc:
            value = self._with_failure(record.value, str(exc), now)
        else:
            value = msgspec.structs.replace(
                record.value,
                ocsp_der=response.der,
                ocsp_until=response.until,
                ocsp_next_at=response.next_at,
                ocsp_error="the certificate was revoked" if response.is_revoked else "",
            )
            if response.is_revoked:
                more_guards, writes = await self._replace_revoked(record.value)
                guards += more_guards
        writes.append(self._tables.certificates.op_put(record.key, value))
        await self._cache.write(self._tables, guards, writes)  # if another write was first, the next turn tries again

    def _with_failure(self, record: CertificateRecord, why: str, now: float) -> CertificateRecord:
        log.warning("no OCSP response", extra={"certificate": record.name, "url": record.ocsp_url, "why": why})
        left_s = record.ocsp_until - now
        wait_s = max(self._limits.ocsp_retry_s, min(left_s / 4, self._limits.ocsp_retry_cap_s))
        is_over = left_s <= 0
        return msgspec.structs.replace(
            record,
            ocsp_error=why,
            ocsp_next_at=now + (wait_s if is_over else min(wait_s, max(1.0, left_s))),
            ocsp_der=b"" if is_over else record.ocsp_der,
        )

    async def _replace_revoked(self, record: CertificateRecord) -> tuple[list[Compare], list[Operation]]:
        """Request a new certificate, because the authority revoked this one. The revoked certificate is served until
        then."""
        log.error("certificate was revoked by its authority", extra={"certificate": record.name})
        if record.source != ACME:
            return [], []
        hosts = self._tables.hosts
        stored = await hosts.get(record.name)
        if stored.value is None or stored.value.renew_asked:
            return [], []
        requested = msgspec.structs.replace(stored.value, renew_asked=True)
        # compare the record, because an order may write it at the same time
        return [hosts.compare(stored)], [hosts.op_put(stored.key, requested)]


async def fetch_response(record: CertificateRecord, now: float, timeout_s: float) -> Response:
    """Request a response from the certificate's OCSP responder. Raises AcmeError with the reason if there is none."""
    chain = x509.load_pem_x509_certificates(record.chain_pem.encode())
    if len(chain) < 2:
        raise AcmeError("the chain lacks the issuer, which signs the response")
    leaf, issuer = chain[0], chain[1]
    request = ocsp.OCSPRequestBuilder().add_certificate(leaf, issuer, hashes.SHA1()).build()  # noqa: S303  (RFC 5019 §2.1.1)
    body = request.public_bytes(serialization.Encoding.DER)
    timeout = aiohttp.ClientTimeout(total=timeout_s)
    headers = {"Content-Type": "application/ocsp-request", "Accept": "application/ocsp-response"}
    tls = shared_tls_context() if record.ocsp_url.startswith("https:") else True
    try:
        async with (
            aiohttp.ClientSession(timeout=timeout, trust_env=True) as session,
            session.post(record.ocsp_url, data=body, headers=headers, ssl=tls) as http_response,
        ):
            if http_response.status != 200:
                raise AcmeError(f"{record.ocsp_url} answered {http_response.status}")
            der = await read_whole(http_response, MAX_RESPONSE_BYTES)
    except (aiohttp.ClientError, TimeoutError, ValueError) as exc:
        raise AcmeError(f"{record.ocsp_url} does not answer: {str(exc) or type(exc).__name__}") from exc
    return await asyncio.to_thread(check_response, der, leaf, issuer, now)


def check_response(der: bytes, leaf: x509.Certificate, issuer: x509.Certificate, now: float) -> Response:
    """Parse a response. Raises AcmeError unless it is for `leaf`, is current, and is signed by an authorized
    responder (RFC 6960 §4.2.2.2)."""
    try:
        response = ocsp.load_der_ocsp_response(der)
        if response.response_status != ocsp.OCSPResponseStatus.SUCCESSFUL:
            raise AcmeError(f"the responder returned {response.response_status.name.lower()}")
        if response.serial_number != leaf.serial_number:
            raise AcmeError("the response is for another certificate")
        _check_signature(response, issuer)
    except (ValueError, InvalidSignature, x509.ExtensionNotFound) as exc:
        raise AcmeError(f"the response cannot be trusted: {str(exc) or 'its signature is wrong'}") from exc
    begin = response.this_update_utc.timestamp()
    end = response.next_update_utc.timestamp() if response.next_update_utc else begin + DEFAULT_LIFE_S
    if end <= now:
        at = datetime.datetime.fromtimestamp(end, datetime.UTC)
        raise AcmeError(f"the response expired at {at:%Y-%m-%d %H:%M} UTC")
    if response.certificate_status == ocsp.OCSPCertStatus.UNKNOWN:
        raise AcmeError("the responder does not know the certificate")
    is_revoked = response.certificate_status == ocsp.OCSPCertStatus.REVOKED
    return Response(der, end, max(now + 1.0, begin + (end - begin) / 2), is_revoked)


def _check_signature(response: ocsp.OCSPResponse, issuer: x509.Certificate) -> None:
    """Verify the signature of the issuer, or of a responder to which the issuer has delegated OCSP signing."""
    signer = issuer
    for delegate in response.certificates:
        if delegate.public_bytes(serialization.Encoding.DER) == issuer.public_bytes(serialization.Encoding.DER):
            continue
        delegate.verify_directly_issued_by(issuer)
        usages = delegate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
        if ExtendedKeyUsageOID.OCSP_SIGNING in usages:
            signer = delegate
            break
    key, algorithm = signer.public_key(), response.signature_hash_algorithm
    if isinstance(key, ec.EllipticCurvePublicKey) and algorithm is not None:
        key.verify(response.signature, response.tbs_response_bytes, ec.ECDSA(algorithm))
    elif isinstance(key, rsa.RSAPublicKey) and algorithm is not None:
        key.verify(response.signature, response.tbs_response_bytes, padding.PKCS1v15(), algorithm)
    else:
        raise ValueError(f"it is signed with an unsupported type of key ({type(key).__name__})")
