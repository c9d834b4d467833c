"""One ACME order, from its creation to the stored certificate (RFC 8555 §7.4).

Each step is stored before the next one starts: the certificate's private key before the order is created, the order's
URL before a challenge is answered. After a crash, the next process therefore resumes the order, and requests no second
certificate.
"""

import asyncio
import base64
import contextlib
import hashlib
import logging
from collections.abc import AsyncIterator

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from zlayer.base.clock import Clock
from zlayer.config import AcmeConfig, CertificateLimits
from zlayer.control.certificates.acme_account import AcmeAccount
from zlayer.control.certificates.acme_messages import BeginOrder, FinishOrder, OfferedChallenge, OfferedKind, Reply
from zlayer.control.certificates.acme_process import Acme
from zlayer.control.certificates.alpn import challenge_certificate
from zlayer.control.certificates.inspection import inspect_chain, renewal_id
from zlayer.control.certificates.renewal_core import Failure, after_success, is_fresh
from zlayer.control.certificates.secret_sealer import ACME, SecretSealer, acme_key_place
from zlayer.control.dns_zones import Zone, Zones, auto_hosts, change_text, wait_for_record
from zlayer.control.dns_zones.errors import DnsError
from zlayer.errors import CertificateRefusedError, NotFoundError
from zlayer.model.edge.address_hosts import address_of
from zlayer.model.edge.dns_zones import DnsHostRecord, find_zone, zones_of
from zlayer.model.security.certificate_records import (
    CertificateRecord,
    ChallengeKind,
    ChallengeRecord,
    HostRecord,
    IssuerRecord,
    OrderRecord,
    place_of,
)
from zlayer.security.keys.ca import general_name, private_pem
from zlayer.store import (
    Delete,
    Election,
    ElectionLost,
    Operation,
    Record,
    Revision,
    Tables,
    WatchCache,
)

log = logging.getLogger(__name__)

_COMMON_NAME_CAP = 64  # maximum length of a common name (RFC 5280 A.1)
WAITS_FOR_RECORDS = "it is ordered when the host has its own DNS records"  # starts a host's `error`
_RECORDS_S = 15.0  # how long the leader may take to write the first records of a host


class OrderFailed(Exception):  # noqa: N818  # the Failure inside says how serious the error is
    """A step of an order failed. `host`: the host's current record."""

    def __init__(self, failure: Failure, host: Record[HostRecord]) -> None:
        super().__init__(failure.message)
        self.failure = failure
        self.host = host


class Orders:
    """Runs ACME orders. Every write is guarded by the issuer's lease; ElectionLost is raised after that has expired."""

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        sealer: SecretSealer,
        zones: Zones,
        election: Election[IssuerRecord],
        account: AcmeAccount,
        acme: Acme,
        clock: Clock,
        config: AcmeConfig,
        limits: CertificateLimits,
    ) -> None:
        self._tables = tables
        self._cache = cache
        self._sealer = sealer
        self._zones = zones
        self._election = election
        self._account = account
        self._acme = acme
        self._clock = clock
        self._config = config
        self._limits = limits

    async def run(self, host: Record[HostRecord], *, prefers_dns: bool = False) -> CertificateRecord:
        """Order a certificate for one host, or resume its open order. `prefers_dns`: a new order uses DNS-01. Raises
        OrderFailed, ElectionLost, StoreError, SealError."""
        order = host.value.order
        if order is not None and is_fresh(order, self._config.url, self._clock.now(), self._limits):
            host, reply = await self._resume_order(host, order)
        else:
            await self._wait_for_own_records(host)
            host, reply = await self._create_order(host, "dns-01" if prefers_dns else self._challenge_kind(host.value))
        order = host.value.order
        assert order is not None  # noqa: S101  # _create_order and _resume_order return a host with an order
        await self._publish_challenges(reply.challenges)
        async with self._dns_records(host, [offer for offer in reply.challenges if offer.kind == "dns-01"]):
            chain_pem = await self._finish_order(host, order)
        return await self._store_certificate(host, order, chain_pem)

    # -- the steps -------------------------------------------------------------------------------------------------

    async def _wait_for_own_records(self, host: Record[HostRecord]) -> None:
        """Raise OrderFailed while a new host with `dns: auto` gets its address from a wildcard. A TXT record below the
        host would leave it without any address (RFC 4592 §2.2.2), and other challenges would reach the former site."""
        name, tables, cache = host.value.host, self._tables, self._cache
        domain = self._find_zone(name)

        def state() -> DnsHostRecord:
            return cache.find(tables.dns_hosts, name).value or DnsHostRecord(host=name)

        if domain is None or name not in auto_hosts(cache, tables) or state().is_following:
            return
        if cache.find(tables.certificates, ACME, name).value is not None:  # an expired certificate would be worse
            return
        try:
            wildcard = await self._zones.find_wildcard(name, domain)
        except (DnsError, NotFoundError):
            return  # the challenge reports that
        changed = cache.changed(tables.dns_hosts)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_RECORDS_S):
                while wildcard and not state().is_following and not state().others:
                    await changed.wait()
        if wildcard and not state().is_following:
            text = f"{WAITS_FOR_RECORDS}, because a challenge would hide {wildcard} from it: see `zlayer dns ls`"
            raise OrderFailed(Failure(kind="local", message=text), host)

    async def _create_order(self, host: Record[HostRecord], kind: OfferedKind) -> tuple[Record[HostRecord], Reply]:
        name = host.value.host
        key = ec.generate_private_key(ec.SECP256R1())
        csr_pem = _create_csr(name, key)
        sealed = self._sealer.seal(private_pem(key), acme_key_place(self._tables, name))
        del key
        replaces = await self._renewed_certificate_id(name)
        reply = await self._account.ask(
            lambda login: BeginOrder(
                login=login, csr_pem=csr_pem, challenge=kind, profile=self._config.profile, replaces=replaces
            ),
            self._acme,
        )
        if reply.failure is not None:
            raise OrderFailed(reply.failure, host)
        order = OrderRecord(
            url=reply.order_url,
            directory=self._config.url,
            csr_pem=csr_pem,
            key=sealed,
            challenge="http-01" if kind == "dns-01" else kind,
            begun_at=self._clock.now(),
            is_dns=kind == "dns-01",
        )
        log.info("certificate ordered", extra={"host": name, "order": order.url, "challenge": kind})
        return await self._write(host, msgspec.structs.replace(host.value, order=order)), reply

    async def _renewed_certificate_id(self, name: str) -> str:
        """Return the identifier of the certificate that the order renews, if its authority publishes renewal
        windows: such a renewal does not count against the authority's rate limits. Else return an empty string."""
        certificate = (await self._tables.certificates.get(ACME, name)).value
        is_known = (
            certificate is not None and certificate.directory == self._config.url and certificate.renewal_until > 0
        )
        return renewal_id(certificate.chain_pem) if certificate is not None and is_known else ""

    async def _resume_order(self, host: Record[HostRecord], order: OrderRecord) -> tuple[Record[HostRecord], Reply]:
        log.info("order resumed", extra={"host": host.value.host, "order": order.url})
        reply = await self._account.ask(
            lambda login: BeginOrder(
                login=login, csr_pem=order.csr_pem, challenge=_preferred_kind(order), order_url=order.url
            ),
            self._acme,
        )
        if reply.failure is not None:
            raise OrderFailed(reply.failure, host)
        return host, reply

    async def _publish_challenges(self, offered: tuple[OfferedChallenge, ...]) -> None:
        """Store the challenges, and wait until every live node serves them."""
        now = self._clock.now()
        puts = []
        for challenge in offered:
            if challenge.kind == "dns-01":
                continue
            key = (challenge.host, challenge.token)
            record = ChallengeRecord(
                host=challenge.host,
                token=challenge.token,
                kind=challenge.kind,
                key_authorization=challenge.key_authorization,
                made_at=now,
            )
            if challenge.kind == "tls-alpn-01":
                leaf = await asyncio.to_thread(challenge_certificate, challenge.host, challenge.key_authorization, now)
                place = place_of(self._tables.challenges.store_key(key), "key")
                record = msgspec.structs.replace(
                    record, chain_pem=leaf.chain_pem, key=self._sealer.seal(leaf.key_pem, place)
                )
            puts.append(self._tables.challenges.op_put(key, record))
        if not puts:
            return
        result = await self._tables.store.txn((self._election.guard(),), puts)
        if not result.succeeded:
            raise ElectionLost
        await wait_until_served(self._tables, self._cache, result.revision, self._limits.spread_timeout_s)

    @contextlib.asynccontextmanager
    async def _dns_records(self, host: Record[HostRecord], offered: list[OfferedChallenge]) -> AsyncIterator[None]:
        """Write the TXT records of DNS-01 challenges (RFC 8555 §8.4), wait until every name server of the zone has
        them, and remove them at the end. Raises OrderFailed."""
        if not offered:
            yield
            return
        records: list[tuple[Zone, str, str]] = []  # zone, name and text
        try:
            try:
                for offer in offered:
                    zone, name = await self._zones.follow_cnames(f"_acme-challenge.{offer.host}", self._domains())
                    text = _dns_text(offer.key_authorization)
                    records.append((zone, name, text))
                    await change_text(zone, "add", name, text)
                    await wait_for_record(zone, name, text)
            except NotFoundError as exc:
                raise OrderFailed(Failure(kind="refused", message=str(exc)), host) from exc
            except DnsError as exc:
                if not host.value.host.startswith("*"):  # without the order, the next attempt uses another challenge
                    host = Record(host.key, msgspec.structs.replace(host.value, order=None), host.mod_revision)
                raise OrderFailed(Failure(kind="local", message=str(exc)), host) from exc
            yield
        finally:
            for zone, name, text in records:
                try:
                    await change_text(zone, "remove", name, text)
                except DnsError as exc:
                    log.warning("DNS record not removed", extra={"record": name, "why": str(exc)})

    def _find_zone(self, host: str) -> str | None:
        return find_zone(host, self._domains())

    def _domains(self) -> tuple[str, ...]:
        return zones_of(key[0] for key in self._cache.snapshot(self._tables.secrets))

    async def _finish_order(self, host: Record[HostRecord], order: OrderRecord) -> str:
        reply = await self._account.ask(
            lambda login: FinishOrder(
                login=login,
                csr_pem=order.csr_pem,
                challenge=_preferred_kind(order),
                order_url=order.url,
                timeout_s=self._limits.order_timeout_s,
            ),
            self._acme,
        )
        if reply.failure is not None:
            raise OrderFailed(reply.failure, host)
        return reply.chain_pem

    async def _store_certificate(
        self, host: Record[HostRecord], order: OrderRecord, chain_pem: str
    ) -> CertificateRecord:
        """Store the certificate, remove the order from the host's record, and delete the challenges, in one
        transaction."""
        name, tables = host.value.host, self._tables
        try:
            info = inspect_chain(chain_pem)
        except CertificateRefusedError as exc:
            raise OrderFailed(
                Failure(kind="refused", message=f"the authority sent no certificate: {exc}"), host
            ) from exc
        record = CertificateRecord(
            source=ACME,
            name=name,
            names=info.names,
            chain_pem=chain_pem,
            key=order.key,  # the order's key was already sealed for this record
            not_before=info.not_before,
            not_after=info.not_after,
            serial=info.serial,
            issuer=info.issuer,
            issued_at=self._clock.now(),
            directory=order.directory,
            ocsp_url=info.ocsp_url,
        )
        put = tables.certificates.op_put((ACME, name), record)
        await self._write(host, after_success(host.value), put, self.delete_challenges(name))
        return record

    # -- writing ---------------------------------------------------------------------------------------------------

    async def _write(self, host: Record[HostRecord], value: HostRecord, *operations: Operation) -> Record[HostRecord]:
        """Write the host's record, guarded by the issuer's lease alone. Besides the issuer, only an operator's
        `renew` writes it, and the running order is already doing what that requests."""
        put = self._tables.hosts.op_put(host.key, value)
        revision = await self._cache.write(self._tables, (self._election.guard(),), (put, *operations))
        if not revision:
            raise ElectionLost
        return Record(host.key, value, revision)

    async def store_failure(self, host: Record[HostRecord], value: HostRecord) -> None:
        """Store the host's record after a failure, and delete its challenges."""
        await self._write(host, value, self.delete_challenges(host.value.host))

    def delete_challenges(self, name: str) -> Delete:
        return Delete(self._tables.challenges.store_key(name) + "/", prefix=True)

    def _challenge_kind(self, host: HostRecord) -> OfferedKind:
        """Return the challenge type for the next order. It changes after each failure, because a firewall or proxy
        in front of the nodes may let only one type through. DNS-01 is the last, and the only one for wildcards. For
        hosts with `dns: auto` it is the first: the authority may not know their new addresses yet."""
        if host.host.startswith("*"):
            return "dns-01"
        kinds: tuple[ChallengeKind, ...] = ("http-01", "tls-alpn-01")
        chosen = [kind for kind in kinds if kind in self._config.challenges] or list(kinds)
        chosen.sort(key=lambda kind: self._config.challenges.index(kind) if kind in self._config.challenges else 9)
        offered: list[OfferedKind] = [*chosen]
        if self._find_zone(host.host):
            offered.insert(0 if host.host in auto_hosts(self._cache, self._tables) else len(offered), "dns-01")
        return offered[(host.failures - host.first_challenge_after) % len(offered)]


async def wait_until_served(tables: Tables, cache: WatchCache, revision: Revision, timeout_s: float) -> None:
    """Wait until the data plane of every live node has applied `revision`. Gives up after `timeout_s`, because a
    request for a challenge may reach a node that has."""
    changed = cache.changed(tables.stats)
    try:
        async with asyncio.timeout(timeout_s):
            await cache.reached(revision)
            while any(record.value.routing_revision < revision for record in cache.snapshot(tables.stats).values()):
                await changed.wait()
    except TimeoutError:
        log.warning("not every node serves the challenge yet", extra={"revision": revision})


def _preferred_kind(order: OrderRecord) -> OfferedKind:
    return "dns-01" if order.is_dns else order.challenge


def _dns_text(key_authorization: str) -> str:
    digest = hashlib.sha256(key_authorization.encode()).digest()
    return base64.urlsafe_b64encode(digest).decode().rstrip("=")


def _create_csr(host: str, key: ec.EllipticCurvePrivateKey) -> str:
    """Create a CSR for one host. The subject is empty if the host name is too long for it, and for an address, which
    Let's Encrypt refuses there. Clients check only the subject alternative name."""
    has_subject = len(host) <= _COMMON_NAME_CAP and address_of(host) is None
    subject = [x509.NameAttribute(NameOID.COMMON_NAME, host)] if has_subject else []
    request = (
        x509.CertificateSigningRequestBuilder()
        .subject_name(x509.Name(subject))
        .add_extension(x509.SubjectAlternativeName([general_name(host)]), critical=not subject)
        .sign(key, hashes.SHA256())
    )
    return request.public_bytes(serialization.Encoding.PEM).decode()
