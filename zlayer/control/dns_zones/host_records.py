"""Lets the A and AAAA records of `dns: auto` hosts follow the nodes that answer. See records_core.py for the rules."""

import asyncio
import contextlib
import logging
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence

import msgspec

from zlayer.base.aio import Wakeup
from zlayer.base.clock import Clock
from zlayer.control.dns_zones.address_checks import MAX_REPORT_AGE_S, auto_hosts
from zlayer.control.dns_zones.errors import DnsError
from zlayer.control.dns_zones.records_core import (
    ServedAddresses,
    choose_addresses,
    follow_health,
    list_changes,
    merge_answers,
    plan_records,
    wildcards_above,
)
from zlayer.control.dns_zones.zones import Zone, Zones, current_epoch
from zlayer.errors import ZlayerError
from zlayer.model.edge.dns_zones import UNUSED, DnsHostRecord, RecordChange, find_zone, zones_of
from zlayer.model.ids import NodeId
from zlayer.model.records import Decision
from zlayer.store import CLUSTER, Tables, WatchCache

log = logging.getLogger(__name__)

STEP_S = 5.0
RETRY_S = 30.0
RECHECK_S = 600.0  # finds records that others have changed or removed
CHANGE_TIMEOUT_S = 120.0
DELEGATION_TIMEOUT_S = 5.0  # name servers that do not answer must not delay changes through a provider's API


class HostRecords:
    """Two loops of the leader: `follow` decides which addresses are served, `write` changes the records."""

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        zones: Zones,
        clock: Clock,
        own: NodeId,
        own_addresses: Callable[[], Sequence[str]],
    ) -> None:
        """`tables`: with the leader's guarded writes. `own_addresses` returns this machine's addresses, best first; it
        blocks."""
        self._tables = tables
        self._cache = cache
        self._zones = zones
        self._clock = clock
        self._own = own
        self._find_own_addresses = own_addresses
        self._own_addresses: Sequence[str] = ()
        self._own_until = float("-inf")
        self._states: dict[int, ServedAddresses] = {}  # by IP version
        self._is_due = Wakeup()
        self._written: object = None  # what the records follow from, besides the served addresses
        self._changed = cache.changed(tables.deployments)
        self._reported = cache.changed(
            tables.dns_reports, tables.dns_hosts, tables.deployments, tables.secrets, tables.nodes
        )

    async def follow(self) -> None:
        """Decide which addresses are served, every 5 s and after a new report, host or zone."""
        if self._cache.is_stale or not auto_hosts(self._cache, self._tables):
            self._states = {}
            self._is_due.notify()
            await self._changed.wait()
            return
        now = self._clock.now()
        owners = await self._owners()
        answers = merge_answers(self._reports(now), owners)
        drained = {address for address, node in owners.items() if self._is_drained(node)}
        unready = {address for address, node in owners.items() if self._is_unready(node)}
        is_first = not self._states
        for version, separator in ((4, "."), (6, ":")):
            of_version = {address: answer for address, answer in answers.items() if separator in address}
            before = self._states.get(version) or self._stored_state(separator)
            state = self._states[version] = follow_health(before, of_version, now, drained, unready)
            if state.served != before.served and not is_first:
                self._is_due.notify()
                await self._record_changes(before.served, state.served, owners)
        records = self._cache.snapshot(self._tables.dns_hosts).values()
        if is_first or self._written != self._inputs() or any(record.value.is_due for record in records):
            self._is_due.notify()
        await self._reported.wait(STEP_S)

    def _is_drained(self, node: str) -> bool:
        record = self._cache.find(self._tables.nodes, node).value
        return record is not None and (record.is_drained or bool(record.broken_disk))

    def _is_unready(self, node: str) -> bool:
        stats = self._cache.find(self._tables.stats, node).value
        return (node,) in self._cache.snapshot(self._tables.outages) if stats is None else stats.is_arriving

    def _inputs(self) -> tuple[frozenset[str], tuple[str, ...]]:
        """Return the hosts with `dns: auto`, and the known zones."""
        return (
            frozenset(auto_hosts(self._cache, self._tables)),
            zones_of(key[0] for key in self._cache.snapshot(self._tables.secrets)),
        )

    async def _owners(self) -> Mapping[str, str]:
        """Return the nodes' addresses for DNS records, with the node of each."""
        nodes: dict[str, Sequence[str]] = {
            record.value.id: record.value.mesh_hosts for record in self._cache.snapshot(self._tables.nodes).values()
        }
        if not nodes.get(self._own):  # a server that no machine has joined does not announce its addresses
            if self._clock.now() >= self._own_until:
                self._own_addresses = await asyncio.to_thread(self._find_own_addresses)
                self._own_until = self._clock.now() + RECHECK_S
            nodes[self._own] = tuple(self._own_addresses)
        return choose_addresses(nodes)

    def _reports(self, now: float) -> Mapping[str, Mapping[str, bool]]:
        """Return the newest reports of the servers that are alive."""
        stats = self._cache.snapshot(self._tables.stats)
        return {
            key[0]: record.value.answers
            for key, record in self._cache.snapshot(self._tables.dns_reports).items()
            if key in stats and now - record.value.at < MAX_REPORT_AGE_S
        }

    def _stored_state(self, separator: str) -> ServedAddresses:
        """Return the addresses that the previous leader has written."""
        records = self._cache.snapshot(self._tables.dns_hosts).values()
        return ServedAddresses(
            served=frozenset(
                address for record in records for address in record.value.addresses if separator in address
            )
        )

    # -- records ---------------------------------------------------------------------------------------------------

    async def write(self) -> None:
        """Change the records after the served addresses, the hosts or the zones have changed, and check them from time
        to time."""
        wanted = frozenset(address for state in self._states.values() for address in state.served)
        is_good = True
        if not self._cache.is_stale:
            await self._mark_unused()
        if wanted and not self._cache.is_stale:
            self._written = hosts, zones = self._inputs()
            by_zone = defaultdict(list)
            for host in sorted(hosts):
                by_zone[find_zone(host, zones)].append(host)
            async with asyncio.TaskGroup() as group:
                tasks = [group.create_task(self._write_zone(zone, own, wanted)) for zone, own in by_zone.items()]
            is_good = all(task.result() for task in tasks)
        await self._is_due.wait(RECHECK_S if is_good else RETRY_S)

    async def _mark_unused(self) -> None:
        hosts = auto_hosts(self._cache, self._tables)
        for key, record in self._cache.snapshot(self._tables.dns_hosts).items():
            if record.value.host not in hosts and (record.value.error != UNUSED or record.value.is_due):
                unused = msgspec.structs.replace(record.value, error=UNUSED, is_due=False)
                await self._tables.dns_hosts.put(key, unused)

    async def _write_zone(self, domain: str | None, hosts: Sequence[str], wanted: frozenset[str]) -> bool:
        """Change the records of all hosts in one zone. Return False if that has to be repeated soon."""
        if domain is None:
            return all(
                [await self._store(host, error="its DNS zone is not known: zlayer dns add DOMAIN") for host in hosts]
            )
        try:
            async with asyncio.timeout(CHANGE_TIMEOUT_S):
                zone = await self._zones.open(domain)
                changes, delegations = await self._plan_changes(zone, domain, hosts, wanted)
                failures = await zone.change(changes) if changes else {}
                left = await _read_after_failure(zone, sorted(failures))
                ttls_s = await _read_ttls(zone, changes)
        except (ZlayerError, DnsError, TimeoutError) as exc:
            text = str(exc) or f"{domain} could not be changed within {CHANGE_TIMEOUT_S:.0f} s"
            return all([await self._store(host, error=text) for host in hosts])
        changed = {change.name for change in changes}
        for host in sorted(changed - failures.keys()):
            await self._store(host, addresses=tuple(sorted(wanted)), found=wanted, ttl_s=ttls_s.get(host))
            log.info("DNS records changed", extra={"host": host, "addresses": sorted(wanted)})
        for host, text in failures.items():
            await self._store(host, found=left.get(host), error=text)
        return not failures and not delegations

    async def _plan_changes(
        self, zone: Zone, domain: str, hosts: Sequence[str], wanted: frozenset[str]
    ) -> tuple[list[RecordChange], Mapping[str, str]]:
        """Read the zone, and store the state of each host. Return the changes, and the hosts in delegated zones."""
        wildcards = {host: wildcards_above(host, domain) for host in hosts}
        found = await zone.addresses(sorted({*hosts, *(name for names in wildcards.values() for name in names)}))
        delegations = await _find_delegations(zone, [host for host in hosts if not found[host]])
        changes = []
        for host in hosts:
            if host in delegations:
                await self._store(host, addresses=(), error=delegations[host])
                continue
            nearest = next((name for name in wildcards[host] if found[name]), None)
            inherited = found[nearest].difference(self._stored(nearest).addresses) if nearest else ()
            plan = plan_records(wanted, found[host], self._stored(host).addresses, inherited)
            if plan.others:
                await self._store(host, found=found[host], others=plan.others)
                continue
            own_changes = list_changes(host, plan)
            # stored first: after a crash, the new records are known to be zlayer's
            addresses = tuple(sorted({*wanted, *found[host]}))
            await self._store(host, addresses=addresses, found=found[host], is_finished=not own_changes)
            changes += own_changes
        return changes, delegations

    def _stored(self, host: str) -> DnsHostRecord:
        """Return the state of a host. A restored cluster may be a copy for tests, so it owns no records at first."""
        stored = self._cache.find(self._tables.dns_hosts, host).value or DnsHostRecord(host=host)
        epoch = current_epoch(self._cache.find(self._tables.identity, CLUSTER).value)
        return stored if stored.epoch == epoch else DnsHostRecord(host=host, epoch=epoch)

    async def _store(
        self,
        host: str,
        *,
        addresses: tuple[str, ...] | None = None,
        found: frozenset[str] | None = None,
        others: tuple[str, ...] = (),
        error: str = "",
        is_finished: bool = True,
        ttl_s: float | None = None,
    ) -> bool:
        """Store the state of a host. Return whether it is good.

        `found`: the host's records in the zone, if they were read. `is_finished` False: changes follow, so the last
        error and an operator's request stay. `ttl_s`: of the records, if it was read.
        """
        before = self._stored(host)
        addresses = before.addresses if addresses is None else addresses
        present = before.present if found is None else found
        now = self._clock.now()
        of_nodes = (one for one in before.present if any(one in state.histories for state in self._states.values()))
        cached = {**before.cached_until, **dict.fromkeys(of_nodes, now + max(ttl_s or 0.0, before.ttl_s))}
        record = DnsHostRecord(
            host=host,
            addresses=addresses,
            missing=tuple(address for address in addresses if address not in present),
            others=others,
            error=error if is_finished else before.error,
            is_due=before.is_due and not is_finished,
            epoch=before.epoch,
            ttl_s=ttl_s or before.ttl_s,
            cached_until={address: at for address, at in cached.items() if address not in present and at > now},
        )
        if record != before:
            await self._cache.write(self._tables, (), (self._tables.dns_hosts.op_put(host, record),))
            if others and others != before.others:
                await self._record_event("dns-records-of-others", record.problem, host)
            if error and error != before.error:
                await self._record_event("dns-failed", record.problem, host)
        return not error

    async def _record_changes(self, before: frozenset[str], served: frozenset[str], owners: Mapping[str, str]) -> None:
        for address in sorted(before ^ served):
            kind, text = ("dns-added", "answers") if address in served else ("dns-removed", "does not answer")
            if address not in served and self._is_drained(owners.get(address, "")):
                text = "is drained"
            await self._record_event(kind, f"{address} ({self._name(owners.get(address))}) {text}")

    def _name(self, node: str | None) -> str:
        record = self._cache.snapshot(self._tables.nodes).get((node,)) if node is not None else None
        return record.value.name if record is not None else "a removed node"

    async def _record_event(self, kind: str, message: str, host: str = "") -> None:
        """Record an event about the nodes, or a warning about a host."""
        user = auto_hosts(self._cache, self._tables).get(host)
        decision = Decision(
            at=self._clock.now(),
            kind=kind,
            deployment=user.deployment if user is not None else "",
            service=user.service if user is not None else "",
            revision=user.revision if user is not None else 0,
            message=message,
            level="warning" if host else "info",
        )
        await self._tables.store.txn((), [self._tables.op_put_decision(decision)])


async def _find_delegations(zone: Zone, hosts: Sequence[str]) -> Mapping[str, str]:
    """Return the hosts that belong to a zone below this one, with a message, as far as the name servers answer."""
    delegations = {}
    with contextlib.suppress(DnsError, TimeoutError):
        async with asyncio.timeout(DELEGATION_TIMEOUT_S):
            for host in hosts:
                if text := await zone.explain_delegation(host):
                    delegations[host] = text
    return delegations


async def _read_ttls(zone: Zone, changes: Sequence[RecordChange]) -> Mapping[str, float]:
    """Return the TTL of the changed hosts, as far as the name servers answer. A provider may have raised it."""
    ttls_s: dict[str, float] = {}
    with contextlib.suppress(DnsError, TimeoutError):
        async with asyncio.timeout(DELEGATION_TIMEOUT_S):
            for host, kind in sorted({(change.name, change.kind) for change in changes}):
                ttls_s[host] = max(await zone.read_ttl(host, kind), ttls_s.get(host, 0.0))
    return ttls_s


async def _read_after_failure(zone: Zone, hosts: Sequence[str]) -> Mapping[str, frozenset[str]]:
    """Return the records of hosts whose changes may be half done; none if they cannot be read."""
    try:
        return await zone.addresses(hosts) if hosts else {}
    except DnsError:
        return {}
