"""What operators do with certificates: add and remove their own, renew and revoke issued ones."""

import asyncio
import logging
import re
from collections.abc import Iterable, Sequence

import msgspec

from zlayer.base.clock import Clock
from zlayer.config import CertificateLimits
from zlayer.control.certificates.acme_account import AcmeAccount
from zlayer.control.certificates.acme_messages import Revoke
from zlayer.control.certificates.acme_process import Acme
from zlayer.control.certificates.inspection import inspect_chain, validate_key_pair
from zlayer.control.certificates.issuer import with_renewal_requested
from zlayer.control.certificates.renewal_core import after_deploy
from zlayer.control.certificates.secret_sealer import ACME, SecretSealer
from zlayer.errors import AcmeError, AcmeRefusedError, ConflictError, InvalidError, NotFoundError
from zlayer.model.records import Decision
from zlayer.model.security.certificate_records import CertificateRecord, CertificateSource, HostRecord, place_of
from zlayer.store import Compare, Found, Operation, Tables, WatchCache, exists

log = logging.getLogger(__name__)

MANUAL: CertificateSource = "manual"
REASONS = {  # revocation reasons that a subscriber may give (RFC 5280 §5.3.1)
    "unspecified": 0,
    "key-compromise": 1,
    "affiliation-changed": 3,
    "superseded": 4,
    "cessation-of-operation": 5,
}
_NAME = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?", re.ASCII)


class ManualCertificates:
    """Changes certificates on behalf of operators. Every method may raise SealError, StoreError."""

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        sealer: SecretSealer,
        account: AcmeAccount,
        acme: Acme,
        clock: Clock,
        limits: CertificateLimits,
    ) -> None:
        self._tables = tables
        self._cache = cache
        self._sealer = sealer
        self._account = account
        self._acme = acme
        self._clock = clock
        self._limits = limits

    async def add(self, name: str, chain_pem: str, key_pem: str) -> CertificateRecord:
        """Store or replace a certificate under `name`, which deployment files refer to as `tls_secret`.

        Raises InvalidError for an invalid name, CertificateRefusedError for a certificate that cannot be served.
        """
        if not _NAME.fullmatch(name):
            raise InvalidError(
                f"{name!r} cannot be a certificate's name",
                fix="use 1 to 63 lower-case letters, digits and -, e.g. shop-wildcard",
            )
        now = self._clock.now()
        chain, key = await asyncio.to_thread(
            validate_key_pair, chain_pem, key_pem.encode(), now, min_rsa_bits=self._limits.min_rsa_bits
        )
        info = inspect_chain(chain)
        place = place_of(self._tables.certificates.store_key((MANUAL, name)), "key")
        record = CertificateRecord(
            source=MANUAL,
            name=name,
            names=info.names,
            chain_pem=chain,
            key=self._sealer.seal(key, place),
            not_before=info.not_before,
            not_after=info.not_after,
            serial=info.serial,
            issuer=info.issuer,
            issued_at=now,
            ocsp_url=info.ocsp_url,
        )
        put = self._tables.certificates.op_put((MANUAL, name), record)
        await self._write((), put, "certificate-added", f"{name}: for {', '.join(info.names)}, by {info.issuer}")
        return record

    async def remove(self, name: str) -> None:
        """Delete a manual certificate. Raises NotFoundError; ConflictError for a certificate that zlayer issued."""
        delete = self._tables.certificates.op_delete((MANUAL, name))
        if await self._write((exists(delete.key),), delete, "certificate-removed", name):
            return
        if await self._issued_any(name):
            raise ConflictError(
                f"the certificate of {name} cannot be removed",
                why="an endpoint's `tls: auto` needs it",
                fix="remove the endpoint from its file, or `zlayer certificate revoke`",
            )
        raise _unknown(name)

    async def renew(self, host: str) -> None:
        """Request the renewal of the host's ACME certificate, regardless of earlier failures. Raises NotFoundError,
        ConflictError."""
        stored = await self._host(host)
        assert stored.value is not None  # noqa: S101  # _host returns no empty record
        guards, put = (
            (self._tables.hosts.compare(stored),),
            self._tables.hosts.op_put(host, with_renewal_requested(stored.value)),
        )
        if not await self._write(guards, put, "certificate-renewal-asked", f"{host}: by an operator"):
            raise ConflictError(f"{host} was changed at the same time", fix="try again")

    async def repeat_failed_orders(self, hosts: Iterable[str]) -> None:
        """End the pauses after the hosts' failed orders. A record that the issuer changes meanwhile stays."""
        now = self._clock.now()
        for host in hosts:
            stored = self._cache.find(self._tables.hosts, host)
            if stored.value is not None and (record := after_deploy(stored.value, now)) != stored.value:
                guards, put = (self._tables.hosts.compare(stored),), self._tables.hosts.op_put(host, record)
                await self._write(guards, put, "certificate-renewal-asked", f"{host}: by a deploy")

    async def revoke(self, host: str, reason: str) -> None:
        """Revoke the host's ACME certificate at its authority. A new one is issued immediately if an endpoint still
        needs it.

        Raises NotFoundError, ConflictError, AcmeError.
        """
        if reason not in REASONS:
            raise InvalidError(f"{reason!r} is not a revocation reason", fix=f"give one of {', '.join(REASONS)}")
        stored = await self._tables.certificates.get(ACME, host)
        if stored.value is None or stored.value.revoked_at is not None:
            raise _unknown(host) if stored.value is None else ConflictError(f"{host} is revoked already")
        chain_pem = stored.value.chain_pem
        reply = await self._account.ask(
            lambda login: Revoke(login=login, certificate_pem=chain_pem, reason=REASONS[reason]), self._acme
        )
        if reply.failure is not None and "alreadyRevoked" not in reply.failure.message:
            kind = AcmeRefusedError if reply.failure.kind == "refused" else AcmeError
            raise kind(f"the certificate of {host} could not be revoked", why=reply.failure.message, fix="try again")
        record = msgspec.structs.replace(stored.value, revoked_at=self._clock.now(), ocsp_der=b"")
        guards, put = (self._tables.certificates.compare(stored),), self._tables.certificates.op_put(stored.key, record)
        if not await self._write(guards, put, "certificate-revoked", f"{host}: {reason}"):
            raise ConflictError(
                f"{host} got a new certificate at the same time", fix="check the new certificate, then revoke it, too"
            )

    async def _host(self, host: str) -> Found[HostRecord]:
        stored = await self._tables.hosts.get(host)
        if stored.value is None:
            # an endpoint uses the host's certificate, but no ACME order was started yet
            if await self._issued_any(host):
                return Found(stored.key, HostRecord(host=host), 0)
            if (await self._tables.certificates.get(MANUAL, host)).value is not None:
                raise ConflictError(f"{host} is a manual certificate", fix="add a newer one: zlayer certificate add")
            raise _unknown(host)
        return stored

    async def _issued_any(self, name: str) -> bool:
        for source in (ACME, "self-signed"):
            if (await self._tables.certificates.get(source, name)).value is not None:
                return True
        return False

    async def _write(self, guards: Sequence[Compare], operation: Operation, kind: str, message: str) -> bool:
        """Write together with a decision record. Return when this server's cache shows the change; False: a guard
        did not hold."""
        decision = Decision(at=self._clock.now(), kind=kind, deployment="", message=message)
        return await self._cache.write(self._tables, guards, (operation, self._tables.op_put_decision(decision))) > 0


def _unknown(name: str) -> NotFoundError:
    return NotFoundError(f"there is no certificate {name}", fix="see `zlayer certificate ls`")
