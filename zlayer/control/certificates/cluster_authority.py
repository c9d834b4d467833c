"""The cluster's own CA, the certificates that it issues, and the keys of TLS session tickets.

The certificates are short-lived and renewed automatically when a third of their lifetime is left. Only the issuer
writes certificates and ticket keys.
"""

import asyncio
import logging
import os
from typing import Final

import msgspec

from zlayer.base.clock import Clock
from zlayer.config import CertificateLimits
from zlayer.control.certificates.desired_core import DesiredCertificate
from zlayer.control.certificates.inspection import inspect_chain
from zlayer.control.certificates.renewal_core import renew_at
from zlayer.control.certificates.secret_sealer import SecretSealer
from zlayer.model.security.certificate_records import (
    AuthorityRecord,
    CertificateRecord,
    EarlierAuthority,
    IssuerRecord,
    TicketRecord,
    place_of,
)
from zlayer.model.security.certificates import (
    TICKET_AES_BYTES,
    TICKET_HMAC_BYTES,
    TICKET_NAME_BYTES,
    TicketKey,
    TicketKeys,
)
from zlayer.security.keys import CA_LIFE_S, Authority, create_authority
from zlayer.store import AUTHORITY, TICKETS, Election, Tables

log = logging.getLogger(__name__)

CA_NAME = "zlayer cluster CA"
REPLACED_CA_TRUST_S = 90 * 86400.0  # a CA that an operator has replaced stays trusted so long
REPLACE_CA_AFTER_S = CA_LIFE_S - 365 * 86400.0  # the CA is replaced a year before it expires
SELF_SIGNED: Final = "self-signed"


class ClusterAuthority:
    """Creates and replaces the cluster's CA, and issues certificates with it."""

    def __init__(
        self,
        tables: Tables,
        sealer: SecretSealer,
        election: Election[IssuerRecord],
        clock: Clock,
        limits: CertificateLimits,
    ) -> None:
        self._tables = tables
        self._sealer = sealer
        self._election = election
        self._clock = clock
        self._limits = limits
        self._loaded: tuple[tuple[object, ...], Authority] | None = None

    async def authority(self) -> Authority:
        """Return the cluster's CA. Creates it if there is none yet. Raises SealError."""
        while True:
            # always read from the store, because a reset of the sealing keys deletes the CA
            stored = await self._tables.authority.get(AUTHORITY)
            place = place_of(self._tables.authority.store_key(AUTHORITY), "key")
            if stored.value is not None:
                earlier = tuple(authority for authority in stored.value.earlier if authority.until > self._clock.now())
                source = (stored.value.certificate_pem, *earlier)
                if self._loaded is None or self._loaded[0] != source:
                    key = self._sealer.unseal(stored.value.key, place)
                    certificates = [authority.certificate_pem for authority in earlier]
                    bridges = "".join(authority.bridge_pem for authority in earlier)
                    self._loaded = source, Authority(stored.value.certificate_pem, key, certificates, bridges)
                return self._loaded[1]
            now = self._clock.now()
            certificate_pem, key = create_authority(CA_NAME, now)
            record = AuthorityRecord(certificate_pem=certificate_pem, key=self._sealer.seal(key, place), made_at=now)
            if await self._tables.authority.put(AUTHORITY, record, if_revision=0):
                log.info("cluster CA created", extra={"fingerprint": inspect_chain(certificate_pem).fingerprint})

    async def replace_before_expiry(self) -> None:
        """Replace the CA a year before it expires, so that its clients have a year to learn of the new one."""
        stored = await self._tables.authority.get(AUTHORITY)
        if stored.value is not None and self._clock.now() - stored.value.made_at >= REPLACE_CA_AFTER_S:
            await self.replace(trust_s=CA_LIFE_S)

    async def replace(self, trust_s: float = REPLACED_CA_TRUST_S) -> Authority:
        """Replace the CA that signs new certificates. The old CA stays trusted for `trust_s` or until it expires, and a
        cross-signed certificate (`bridge_pem`) makes the new CA valid for clients that trust only the old one.
        Raises SealError."""
        while True:
            old, stored = await self.authority(), await self._tables.authority.get(AUTHORITY)
            if stored.value is None or stored.value.certificate_pem != old.certificate_pem:
                continue
            now = self._clock.now()
            certificate_pem, key = create_authority(CA_NAME, now)
            earlier = tuple(authority for authority in stored.value.earlier if authority.until > now)
            until = min(now + trust_s, inspect_chain(old.certificate_pem).not_after)
            if until > now:  # an expired CA cannot sign its successor
                bridge_pem = old.sign_successor(certificate_pem, now=now)
                earlier = (
                    EarlierAuthority(certificate_pem=old.certificate_pem, bridge_pem=bridge_pem, until=until),
                    *earlier,
                )
            record = AuthorityRecord(
                certificate_pem=certificate_pem,
                key=self._sealer.seal(key, place_of(self._tables.authority.store_key(AUTHORITY), "key")),
                made_at=now,
                earlier=earlier,
            )
            if await self._tables.authority.put(AUTHORITY, record, if_revision=stored.mod_revision):
                log.warning("cluster CA replaced", extra={"fingerprint": inspect_chain(certificate_pem).fingerprint})
                return await self.authority()

    async def issue(self, desired: DesiredCertificate, known: CertificateRecord | None) -> CertificateRecord | None:
        """Issue or renew the cluster's certificate for a name. Return None if the stored certificate is still good,
        or if another server wrote it at the same time."""
        authority = await self.authority()
        if known is not None and not self._is_due(known, desired, authority):
            return None
        key = (SELF_SIGNED, desired.name)
        stored = await self._tables.certificates.get(*key)
        if stored.value is not None and not self._is_due(stored.value, desired, authority):
            return None
        now = self._clock.now()
        leaf = await asyncio.to_thread(authority.issue, desired.names, now=now, life_s=self._limits.leaf_life_s)
        info = inspect_chain(leaf.chain_pem)
        store_key = self._tables.certificates.store_key(key)
        record = CertificateRecord(
            source=SELF_SIGNED,
            name=desired.name,
            names=info.names,
            chain_pem=leaf.chain_pem,
            key=self._sealer.seal(leaf.key_pem, place_of(store_key, "key")),
            not_before=info.not_before,
            not_after=info.not_after,
            serial=info.serial,
            issuer=info.issuer,
            issued_at=now,
        )
        result = await self._tables.store.txn(
            (self._election.guard(), self._tables.certificates.compare(stored)),
            (self._tables.certificates.op_put(key, record),),
        )
        return record if result.succeeded else None

    def _is_due(self, record: CertificateRecord, desired: DesiredCertificate, authority: Authority) -> bool:
        is_ours = record.chain_pem.endswith(authority.certificate_pem)
        is_complete = set(desired.names) <= set(record.names)
        is_good_until = renew_at(record, self._limits, "")
        return not (is_ours and is_complete and record.not_before <= self._clock.now() < is_good_until)

    async def delete_certificate(self, name: str) -> None:
        """Delete the certificate of a name that no endpoint uses any more."""
        await self._tables.certificates.delete((SELF_SIGNED, name))

    # -- session tickets -------------------------------------------------------------------------------------------

    async def rotate_tickets(self) -> float:
        """Create the keys of session tickets, or rotate them if that is due. Return the seconds until the next
        rotation.

        Every node gets the `next` key one interval before it encrypts tickets with it, and keeps the `previous` key for
        one interval. A ticket can therefore be decrypted on every node, in whatever order the nodes learn of a
        rotation.
        """
        stored = await self._tables.tickets.get(TICKETS)
        now, every_s = self._clock.now(), self._limits.ticket_rotation_s
        if stored.value is not None and now - every_s < stored.value.rotated_at <= now:
            return stored.value.rotated_at + every_s - now
        place = place_of(self._tables.tickets.store_key(TICKETS), "keys")
        keys = TicketKeys(current=_ticket_key(), next=_ticket_key())
        if stored.value is not None:
            old = msgspec.json.decode(self._sealer.unseal(stored.value.keys, place), type=TicketKeys)
            keys = TicketKeys(current=old.next or _ticket_key(), previous=old.current, next=_ticket_key())
        record = TicketRecord(keys=self._sealer.seal(msgspec.json.encode(keys), place), rotated_at=now)
        await self._tables.store.txn(
            (self._election.guard(), self._tables.tickets.compare(stored)),
            (self._tables.tickets.op_put(TICKETS, record),),
        )
        return every_s


def _ticket_key() -> TicketKey:
    return TicketKey(
        name=os.urandom(TICKET_NAME_BYTES), aes=os.urandom(TICKET_AES_BYTES), hmac=os.urandom(TICKET_HMAC_BYTES)
    )
