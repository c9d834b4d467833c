"""The loop that checks where hosts point while their orders fail and they have no valid certificate.

All nodes serve a challenge with a random answer for each such host. Only this cluster can give that answer, so the
check also recognizes the cluster behind a load balancer or a CDN. The decisions are in host_checks_core.py.
"""

import asyncio
import logging
import secrets
from collections.abc import Callable, Collection, Sequence

from zlayer.base.aio import Wakeup
from zlayer.base.clock import Clock
from zlayer.config import CertificateLimits
from zlayer.control.certificates.host_checks_core import after_check, make_check
from zlayer.control.certificates.host_probe import HostProbe
from zlayer.control.certificates.orders import wait_until_served
from zlayer.control.certificates.secret_sealer import ACME
from zlayer.model.edge.address_hosts import address_of
from zlayer.model.security.certificate_records import ChallengeRecord, HostCheck, IssuerRecord
from zlayer.store import Election, ElectionLost, Operation, Tables, WatchCache

log = logging.getLogger(__name__)

TOKEN = "zlayer-check"  # noqa: S105  # the end of the challenge's path
_FOLDER = "_checks"  # in place of the host in a challenge's key, because each order deletes the challenges of its host
_WRITES_PER_TRANSACTION = 32  # etcd accepts 128 operations


class HostChecks:
    """Runs on the server that holds the issuer's lease."""

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        election: Election[IssuerRecord],
        probe: HostProbe,
        clock: Clock,
        limits: CertificateLimits,
    ) -> None:
        self._tables = tables
        self._cache = cache
        self._election = election
        self._probe = probe
        self._clock = clock
        self._limits = limits
        self._changed: Wakeup = cache.changed(tables.hosts, tables.certificates)
        self._checked_at: dict[str, float] = {}

    async def turn(self, ordered_hosts: Callable[[], Collection[str]], running: Collection[str]) -> None:
        """Check the hosts that are due, and wait until more are. `ordered_hosts` returns all hosts for which the issuer
        orders certificates; `running` always has those whose orders run now."""
        wait_s = self._limits.resync_s
        if not self._cache.is_stale:
            hosts = self._select_hosts(ordered_hosts)
            await self._publish_challenges(hosts)
            self._checked_at = {host: self._checked_at.get(host, 0.0) for host in hosts}
            slots = asyncio.Semaphore(self._limits.parallel_checks)
            async with asyncio.TaskGroup() as group:
                for host in hosts:
                    if self._seconds_until_due(host) <= 0:
                        group.create_task(self._check(host, slots, running), name=f"check {host}")
            wait_s = min([wait_s, *map(self._seconds_until_due, hosts)])
        await self._changed.wait(max(0.05, wait_s))

    def _seconds_until_due(self, host: str) -> float:
        wait_s = self._checked_at[host] + self._limits.check_every_s - self._clock.now()
        return wait_s if wait_s <= self._limits.check_every_s else 0.0  # a longer time: the clock was set back

    def _select_hosts(self, ordered_hosts: Callable[[], Collection[str]]) -> list[str]:
        """Return the hosts to check. If there are too many, those of deployment files and those with few failures."""
        records = (record.value for record in self._cache.snapshot(self._tables.hosts).values())
        failed = [host for host in records if host.failures and not self._has_valid_certificate(host.host)]
        if not failed:
            return []
        ordered = set(ordered_hosts())
        failed.sort(key=lambda host: (host.is_on_demand, host.failures, host.host))
        names = [host.host for host in failed if host.host in ordered and not host.host.startswith("*")]
        return names[: self._limits.max_checked_hosts]

    def _has_valid_certificate(self, host: str) -> bool:
        certificate = self._cache.find(self._tables.certificates, ACME, host).value
        return certificate is not None and certificate.revoked_at is None and certificate.not_after > self._clock.now()

    async def _publish_challenges(self, hosts: Sequence[str]) -> None:
        """Let the nodes serve a challenge for exactly these hosts. Raises ElectionLost."""
        challenges = self._tables.challenges
        published = {key[1] for key in self._cache.snapshot(challenges) if key[0] == _FOLDER}
        added = [host for host in hosts if host not in published]
        operations: list[Operation] = [challenges.op_delete((_FOLDER, host)) for host in published - set(hosts)]
        operations += [challenges.op_put((_FOLDER, host), self._create_challenge(host)) for host in added]
        revision = 0
        for start in range(0, len(operations), _WRITES_PER_TRANSACTION):
            batch = operations[start : start + _WRITES_PER_TRANSACTION]
            revision = await self._cache.write(self._tables, (self._election.guard(),), batch)
            if not revision:
                raise ElectionLost
        if added:
            await wait_until_served(self._tables, self._cache, revision, self._limits.spread_timeout_s)

    def _create_challenge(self, host: str) -> ChallengeRecord:
        answer = secrets.token_urlsafe(24)
        return ChallengeRecord(
            host=host, token=TOKEN, kind="http-01", key_authorization=answer, made_at=self._clock.now()
        )

    async def _check(self, host: str, slots: asyncio.Semaphore, running: Collection[str]) -> None:
        async with slots:
            challenge = self._cache.find(self._tables.challenges, _FOLDER, host).value
            answers = await self._probe.probe(challenge) if challenge is not None else None
        self._checked_at[host] = self._clock.now()
        if answers is not None and host not in running:  # an order writes the host's record without comparing it
            await self._store_check(host, make_check(answers, self._node_addresses()))

    def _node_addresses(self) -> set[str]:
        nodes = (record.value for record in self._cache.snapshot(self._tables.nodes).values())
        addresses = (address_of(text) for node in nodes for text in (*node.mesh_hosts, *node.public_addresses))
        return {str(address) for address in addresses if address is not None}

    async def _store_check(self, host: str, check: HostCheck) -> None:
        """Write the check, if it changes the host's record. After a conflict, the next check repeats the write."""
        hosts = self._tables.hosts
        stored = self._cache.find(hosts, host)
        if stored.value is None or not stored.value.failures:
            return
        record = after_check(stored.value, check, self._clock.now(), self._limits)
        if record == stored.value:
            return
        guards = (self._election.guard(), hosts.compare(stored))
        is_written = await self._cache.write(self._tables, guards, (hosts.op_put(host, record),))
        if is_written and record.next_at < stored.value.next_at:
            log.info("order brought forward", extra={"host": host, "addresses": ", ".join(check.addresses)})
