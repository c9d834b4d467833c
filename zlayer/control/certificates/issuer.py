"""The loop that issues certificates for deployments, and renews them before they expire.

Each turn checks all certificates and starts the work that is due. Several ACME orders run at the same time. The next
turn starts when an order ends, a deployment changes, or something is due. The decisions are in renewal_core.py.
"""

import asyncio
import logging
from functools import partial

import msgspec

from zlayer.base.aio import Wakeup, supervise
from zlayer.base.clock import Clock
from zlayer.base.metrics import counter
from zlayer.config import Config
from zlayer.control.certificates.cluster_authority import SELF_SIGNED, ClusterAuthority
from zlayer.control.certificates.desired_core import DesiredCertificate, desired_certificates
from zlayer.control.certificates.host_checks import TOKEN, HostChecks
from zlayer.control.certificates.on_demand import Approvals
from zlayer.control.certificates.orders import WAITS_FOR_RECORDS, OrderFailed, Orders
from zlayer.control.certificates.renewal_core import (
    Due,
    Failure,
    Later,
    after_failure,
    authority_answered,
    authority_failed,
    next_step,
    paused_until,
    take_order,
)
from zlayer.control.certificates.renewal_info import RenewalInfo
from zlayer.control.certificates.secret_sealer import ACME, SecretSealer
from zlayer.control.certificates.staples import Staples
from zlayer.errors import ZlayerError
from zlayer.model.edge.dns_zones import SECRET_PREFIX, find_zone, zones_of
from zlayer.model.records import Decision, Level
from zlayer.model.security.certificate_records import HostRecord, IssuerRecord, IssuerState
from zlayer.model.security.sign_in import api_hosts
from zlayer.store import Election, ElectionLost, Record, Tables, WatchCache, decision_key

log = logging.getLogger(__name__)

ORDERS = counter("zlayer_certificate_orders", "Certificate orders by result", ("result",))
STATE = "acme"  # key of the IssuerState record in the store


class Issuer:
    """Issues and renews certificates. Runs on one server at a time: the one that holds the issuer's lease."""

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        sealer: SecretSealer,
        election: Election[IssuerRecord],
        authority: ClusterAuthority,
        orders: Orders,
        staples: Staples,
        renewal_info: RenewalInfo,
        approvals: Approvals,
        host_checks: HostChecks,
        clock: Clock,
        config: Config,
    ) -> None:
        self._tables = tables
        self._cache = cache
        self._sealer = sealer
        self._election = election
        self._authority = authority
        self._orders = orders
        self._staples = staples
        self._renewal_info = renewal_info
        self._approvals = approvals
        self._host_checks = host_checks
        self._clock = clock
        self._config = config
        self._limits = config.certificates
        self._wakeup: Wakeup = cache.changed(
            tables.deployments,
            tables.vips,
            tables.hosts,
            tables.certificates,
            tables.authority,
            tables.secrets,
            tables.access_providers,
            tables.dns_hosts,
        )
        self._running: dict[str, asyncio.Task[None]] = {}
        self._seed = ""

    async def run(self) -> None:
        """Run one turn of a loop: wait for the issuer's lease, and issue certificates while it is held. A server
        without sealing keys does not compete for the lease."""
        await self._sealer.opened.wait()
        await self._election.hold(lambda _: self._run_loops())

    def apply_settings(self) -> None:
        """Start a turn now, because the settings have changed."""
        self._wakeup.notify()

    async def _run_loops(self) -> None:
        async with asyncio.TaskGroup() as group:
            self._group, self._running = group, {}
            await self._delete_old_challenges()
            for name, turn in (
                ("certificates", self._turn),
                ("OCSP", self._staples.turn),
                ("renewal information", self._renewal_info.turn),
                ("host checks", partial(self._host_checks.turn, self._ordered_hosts, self._running)),
            ):
                group.create_task(supervise(name, turn, self._clock, self._config.loop), name=name)

    async def _delete_old_challenges(self) -> None:
        """Delete the challenges of interrupted orders. A resumed order publishes its challenges again."""
        for record in (await self._tables.challenges.list()).items:
            if record.value.token != TOKEN:  # HostChecks keeps or deletes its own
                await self._tables.challenges.delete(record.key)

    # -- one turn --------------------------------------------------------------------------------------------------

    async def _turn(self) -> None:
        wait_s = self._limits.resync_s
        if self._sealer.is_open and not self._cache.is_stale:
            wait_s = min(wait_s, await self._turn_once())
        await self._wakeup.wait(max(0.05, wait_s))

    async def _turn_once(self) -> float:
        """Do or start everything that is due. Return the seconds until more is due."""
        await self._authority.replace_before_expiry()
        desired = self.needed_certificates()
        wait_s = await self._authority.rotate_tickets() if desired else self._limits.resync_s
        await self._issue_cluster_certificates(desired)
        await self._delete_unneeded(desired)
        if hosts := self._ordered_hosts(desired):
            wait_s = min(wait_s, await self._start_orders(hosts))
        return wait_s

    def _ordered_hosts(self, desired: dict[str, DesiredCertificate] | None = None) -> list[str]:
        """Return the hosts whose certificates are ordered from the authority; none while ACME is off."""
        if not self._config.acme.agree_terms or self._config.is_rehearsal:
            return []
        desired = self.needed_certificates() if desired is None else desired
        return sorted(certificate.name for certificate in desired.values() if certificate.by == "acme")

    def needed_certificates(self) -> dict[str, DesiredCertificate]:
        """Return the certificates that the deployments need now, by id."""
        tables, cache = self._tables, self._cache
        return desired_certificates(
            {key[0]: record.value for key, record in cache.snapshot(tables.deployments).items()},
            {(key[0], key[1]): record.value for key, record in cache.snapshot(tables.vips).items()},
            [key[0] for key, record in cache.snapshot(tables.hosts).items() if record.value.is_on_demand],
            zones_of(key[0] for key in cache.snapshot(tables.secrets)),
            api_hosts(record.value for record in cache.snapshot(tables.access_providers, partial=True).values()),
        )

    async def _issue_cluster_certificates(self, desired: dict[str, DesiredCertificate]) -> None:
        """Issue a certificate of the cluster CA for each name that has no ACME certificate yet, so that every
        endpoint can serve TLS from the start."""
        stored = self._cache.snapshot(self._tables.certificates)
        for certificate in desired.values():
            if certificate.by != "manual" and not self._has_issued(certificate.name):
                previous = stored.get((SELF_SIGNED, certificate.name))
                record = await self._authority.issue(certificate, previous.value if previous is not None else None)
                if record is not None:
                    await self._record_event(
                        "certificate-issued", certificate.name, f"by {record.issuer}, until ACME issues one"
                    )

    def _has_issued(self, name: str) -> bool:
        """Whether the name has an ACME certificate that is not revoked."""
        record = self._cache.snapshot(self._tables.certificates).get((ACME, name))
        return record is not None and record.value.revoked_at is None

    async def _delete_unneeded(self, desired: dict[str, DesiredCertificate]) -> None:
        """Delete certificates that no endpoint needs: those of the cluster CA at once, ACME certificates after they
        have expired, because the deployment or the DNS zone may come back before."""
        names = {certificate.name for certificate in desired.values()}
        renewed = {certificate.name for certificate in desired.values() if certificate.by == "acme"}
        now = self._clock.now()
        for key, record in self._cache.snapshot(self._tables.certificates).items():
            source, name = key
            if source == SELF_SIGNED and (name not in names or self._has_issued(name)):
                await self._authority.delete_certificate(name)
            elif source == ACME and name not in renewed and record.value.not_after <= now:
                await self._tables.certificates.delete(key)
        for key, host in self._cache.snapshot(self._tables.hosts).items():
            if key[0] not in names and key[0] not in self._running:
                await self._tables.hosts.delete(key, if_revision=host.mod_revision)

    # -- orders ----------------------------------------------------------------------------------------------------

    async def _start_orders(self, names: list[str]) -> float:
        """Start the orders that are due, within the rate limits. Return the seconds until the next one is due."""
        self._seed = self._seed or (await self._authority.authority()).certificate_pem
        state = await self._state()
        now = self._clock.now()
        wait_s = self._limits.resync_s
        paused_s = paused_until(state, now, self._limits) - now
        if paused_s > 0:
            return min(wait_s, paused_s)
        hosts = self._cache.snapshot(self._tables.hosts)
        certificates = self._cache.snapshot(self._tables.certificates)
        secrets = self._cache.snapshot(self._tables.secrets)
        zones = zones_of(key[0] for key in secrets)
        zones_revision = max((secrets[(SECRET_PREFIX + zone,)].mod_revision for zone in zones), default=0)
        for name in names:
            if name in self._running:
                continue
            host = hosts.get((name,)) or Record((name,), HostRecord(host=name), 0)
            issued = certificates.get((ACME, name))
            certificate = issued.value if issued is not None else None
            # `zlayer dns add` may have removed the cause of a failure, also in another zone that a CNAME leads to
            is_dns_retry = bool(host.value.error and host.mod_revision < zones_revision and find_zone(name, zones))
            if host.value.error.startswith(WAITS_FOR_RECORDS):
                records = self._cache.find(self._tables.dns_hosts, name)
                is_dns_retry |= records.mod_revision > host.mod_revision
            current = host.value
            if is_dns_retry:
                current = msgspec.structs.replace(current, next_at=current.retry_after_at)
            step = next_step(current, certificate, self._config.acme.url, now, self._limits, self._seed)
            if isinstance(step, Later):
                wait_s = min(wait_s, step.at - now)
                continue
            if len(self._running) >= self._limits.parallel_orders:
                break  # the next turn starts when an order ends
            if step.action != "resume":
                rate_wait_s = await self._take_order()
                if rate_wait_s > 0:
                    return min(wait_s, rate_wait_s)
            order = self._run_order(host, step, prefers_dns=is_dns_retry)
            try:
                self._running[name] = self._group.create_task(order, name=f"order {name}")
            except RuntimeError:  # the group is stopping, because the lease was lost or the server stops
                order.close()
                break
        return wait_s

    async def _run_order(self, host: Record[HostRecord], step: Due, *, prefers_dns: bool) -> None:
        """Run one order to its end. Failures are recorded, and do not end the loop."""
        name = host.value.host
        log.info("certificate due", extra={"host": name, "action": step.action, "why": step.reason})
        try:
            approved = await self._approvals.still_approved(host)
            if approved is None:
                await self._record_event("certificate-dropped", name, "the ask URL does not approve it any more")
                return
            record = await self._orders.run(approved, prefers_dns=prefers_dns)
            ORDERS.labels("issued").inc()
            days = (record.not_after - self._clock.now()) / 86400
            kind = "certificate-renewed" if step.action == "renew" else "certificate-issued"
            await self._record_event(kind, name, f"by {record.issuer}, valid for {days:.1f} days: {step.reason}")
            await self._record_response()
        except OrderFailed as exc:
            ORDERS.labels(exc.failure.kind).inc()
            await self._record_failure(exc.host, exc.failure)
        except ElectionLost:
            log.info("order left to another issuer", extra={"host": name})
        except ZlayerError as exc:
            ORDERS.labels("local").inc()
            log.warning("order failed", extra={"host": name, "why": str(exc)})
            stored = await self._tables.hosts.get(name)
            current = Record((name,), stored.value or host.value, stored.mod_revision)
            await self._record_failure(current, Failure(kind="local", message=str(exc)))
        finally:
            self._running.pop(name, None)
            self._wakeup.notify()

    async def _record_failure(self, host: Record[HostRecord], failure: Failure) -> None:
        now = self._clock.now()
        if failure.kind == "unreachable":
            state = authority_failed(await self._state(), failure, now, self._limits, self._seed)
            await self._tables.issuer_state.put(STATE, state)
        else:
            await self._record_response()
        value = after_failure(host.value, failure, now, self._limits, self._seed)
        try:
            await self._orders.store_failure(host, value)
        except ElectionLost:
            return
        text = f"{failure.message}; next attempt in {max(0.0, value.next_at - now):.0f} s"
        # only report the 1st, 2nd, 4th, 8th … failure, because the reason rarely changes
        if value.failures.bit_count() == 1:
            await self._record_event("certificate-failed", host.value.host, text, "warning")
        log.warning("certificate not issued", extra={"host": host.value.host, "kind": failure.kind, "why": text})

    async def _state(self) -> IssuerState:
        stored = await self._tables.issuer_state.get(STATE)
        if stored.value is None or stored.value.directory != self._config.acme.url:
            return IssuerState(directory=self._config.acme.url)
        return stored.value

    async def _record_response(self) -> None:
        state = await self._state()
        new_state = authority_answered(state)
        if new_state != state:
            await self._tables.issuer_state.put(STATE, new_state)

    async def _take_order(self) -> float:
        state, wait_s = take_order(await self._state(), self._clock.now(), self._limits)
        if wait_s <= 0:
            await self._tables.issuer_state.put(STATE, state)
        return wait_s

    async def _record_event(self, kind: str, name: str, message: str, level: Level = "info") -> None:
        """Write a decision record for each deployment that has an endpoint with this certificate."""
        now = self._clock.now()
        desired = next(
            (certificate for certificate in self.needed_certificates().values() if certificate.name == name), None
        )
        services = (
            {tuple(endpoint.split("/")[:2]) for endpoint in desired.endpoints if "/" in endpoint} if desired else set()
        )
        for service in services or {("", "")}:
            decision = Decision(
                at=now,
                kind=kind,
                deployment=service[0],
                service=service[1],
                message=f"{name}: {message}",
                level=level,
            )
            await self._tables.decisions.put(decision_key(decision), decision)


def with_renewal_requested(host: HostRecord) -> HostRecord:
    """Return the host's record after an operator's `renew`: due at once, despite earlier failures. If the authority
    refuses that order, one with the next kind of challenge follows without a pause; a wildcard has only one kind."""
    short_pauses_s = () if host.host.startswith("*") else (0.0,)
    return msgspec.structs.replace(
        host, renew_asked=True, next_at=0.0, retry_after_at=0.0, short_pauses_s=short_pauses_s
    )
