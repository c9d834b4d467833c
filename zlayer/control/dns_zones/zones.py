"""Opens the DNS zones that operators added, and checks that records can be written there."""

import asyncio
import secrets
from collections.abc import Mapping, Sequence
from typing import Literal, Protocol

import msgspec

from zlayer.control.dns_zones.errors import DnsError
from zlayer.control.dns_zones.records_core import wildcards_above
from zlayer.errors import ConflictError, InvalidError, NotFoundError, SealError
from zlayer.model.cluster import ClusterIdentity
from zlayer.model.deployment import Deployment
from zlayer.model.edge.dns_zones import (
    SECRET_PREFIX,
    DnsHostRecord,
    DnsZone,
    HostedZone,
    ProviderView,
    RecordChange,
    ZoneCheck,
    find_zone,
    zones_of,
)
from zlayer.model.security.sealed import Sealed
from zlayer.store import CLUSTER, Tables, read_sealed_secret

CHECK_S = 60.0  # how long the name servers may take to have a test record, while a user waits
_PAUSE_S = 1.0
_MAX_CNAMES = 8


class Unseals(Protocol):
    """Decrypts secrets of the store."""

    def unseal(self, sealed: Sealed, place: str) -> bytes:
        """Decrypt one secret. Raises SealError."""


class Zone(Protocol):
    """A zone whose records can be changed. Every call may raise DnsError."""

    spread_s: float
    address_problem: str  # why `dns: auto` cannot work in the zone; empty: it can

    async def change(self, changes: Sequence[RecordChange]) -> Mapping[str, str]:
        """Change records, and read them back. Return the names for which that failed, with the reason.

        A host keeps its former records if a new one cannot be added.
        """

    async def addresses(self, hosts: Sequence[str]) -> Mapping[str, frozenset[str]]:
        """Return the A, AAAA and CNAME records of each host, as DnsHostRecord lists them. Those of a wildcard above a
        host are not included."""

    async def explain_delegation(self, name: str) -> str:
        """Return which zone below this one contains a name, as a message; empty: none does."""

    async def read_ttl(self, name: str, kind: str) -> int:
        """Return the TTL of a name's records in seconds; 0: not known."""

    async def read_cname(self, name: str) -> str:
        """Return the target of a name's CNAME record; empty: it has none."""

    async def read(self, name: str) -> Mapping[str, frozenset[str]]:
        """Return the TXT records that each name server of the zone has for `name`."""


class Zones:
    """The DNS zones in the store."""

    def __init__(self, tables: Tables, sealer: Unseals) -> None:
        self._tables = tables
        self._sealer = sealer

    async def open(self, domain: str) -> Zone:
        """Return access to a zone. Raises NotFoundError, InvalidError, SealError."""
        stored = (await self._tables.secrets.get(f"{SECRET_PREFIX}{domain}")).value
        sealed = await read_sealed_secret(self._tables, stored.name, stored.version) if stored is not None else None
        if sealed is None:
            raise NotFoundError(f"there is no DNS zone {domain}", fix="zlayer dns add DOMAIN")
        return _open(domain, self._sealer.unseal(sealed.value, sealed.place))

    async def check(self, domain: str, settings: str = "") -> ZoneCheck:
        """Write a test record, read it from every name server, and remove it. `settings`: those to use in place of the
        stored ones. Raises what `open` raises."""
        await self._refuse_rehearsal()
        zone = _open(domain, settings.encode()) if settings else await self.open(domain)
        name, text = f"_acme-challenge.{domain}", f"zlayer-test-{secrets.token_hex(8)}"
        try:
            if await _read_own_cname(zone, name):  # a name with a CNAME can have no TXT record
                name = f"_acme-challenge.zlayer-test.{domain}"
            await change_text(zone, "add", name, text)
            try:
                servers = await wait_for_record(zone, name, text, CHECK_S)
            finally:
                await change_text(zone, "remove", name, text)
        except DnsError as exc:
            return ZoneCheck(error=str(exc))
        return ZoneCheck(servers=servers)

    async def _refuse_rehearsal(self) -> None:
        if (lineage := (await self._tables.lineage.get(CLUSTER)).value) is not None and lineage.is_rehearsal:
            raise ConflictError("a rehearsal changes no DNS record", fix="do this on production")

    async def follow_cnames(self, name: str, domains: Sequence[str]) -> tuple[Zone, str]:
        """Return the zone and the name at which resolvers look for the records of `name`. `domains`: the known zones.

        Raises DnsError, and what `open` raises.
        """
        zone, current = await self.open(find_zone(name, domains) or name.partition(".")[2]), name
        for _ in range(_MAX_CNAMES):
            if delegation := await zone.explain_delegation(current):
                raise DnsError(delegation)
            target = await _read_own_cname(zone, current)
            if not target:
                return zone, current
            domain = find_zone(target, domains)
            if domain is None:
                raise DnsError(
                    f"{current} is a CNAME of {target}, whose DNS zone is not known: "
                    "add that zone with `zlayer dns add`, or remove the CNAME record"
                )
            zone, current = await self.open(domain), target
        raise DnsError(f"the CNAME records from {name} are a loop, or more than {_MAX_CNAMES - 1}")

    async def find_wildcard(self, host: str, domain: str) -> str:
        """Return the wildcard that gives a host its address; empty: there is none, or the host has its own records.

        Raises DnsError, and what `open` raises.
        """
        wildcards = wildcards_above(host, domain)
        found = await (await self.open(domain)).addresses([host, *wildcards])
        return "" if found[host] else next((name for name in wildcards if found[name]), "")

    async def check_auto_hosts(self, spec: Deployment) -> None:
        """Raise InvalidError if a host with `dns: auto` is in a zone whose provider cannot follow the nodes."""
        endpoints = [endpoint for service in spec.services.values() for endpoint in service.endpoints]
        hosts = [host.lower() for endpoint in endpoints if endpoint.dns == "auto" for host in endpoint.hosts]
        domains = zones_of(record.value.name for record in await self._tables.secrets.all()) if hosts else ()
        for domain, host in {find_zone(host, domains): host for host in hosts}.items():
            try:
                problem = (await self.open(domain)).address_problem if domain else ""
            except (InvalidError, NotFoundError, SealError):
                continue  # `zlayer dns ls` reports unusable settings, which must not prevent a deploy
            if problem:
                raise InvalidError(problem, where=host, fix="remove dns: auto and write the records yourself")

    async def hosts(self) -> Sequence[DnsHostRecord]:
        """Return the state of the DNS records that follow the nodes."""
        return [record.value for record in await self._tables.dns_hosts.all()]

    async def adopt(self, host: str) -> DnsHostRecord:
        """Let zlayer replace the records of a host that others have written. Raises NotFoundError, ConflictError."""
        stored = await self._tables.dns_hosts.get(host)
        if stored.value is None or not stored.value.others:
            raise NotFoundError(f"{host} has no DNS records of others that dns: auto needs", fix="zlayer dns ls")
        await self._refuse_rehearsal()
        addresses = tuple(sorted({*stored.value.addresses, *stored.value.others}))
        epoch = current_epoch((await self._tables.identity.get(CLUSTER)).value)
        record = DnsHostRecord(host=host, addresses=addresses, is_due=True, epoch=epoch)
        if not await self._tables.dns_hosts.put(host, record, if_revision=stored.mod_revision):
            raise ConflictError(f"the DNS records of {host} have changed meanwhile", fix="zlayer dns ls")
        return record

    async def describe_provider(self, provider: str) -> ProviderView:
        """Return the credentials that a DNS provider needs. Raises NotFoundError, InvalidError."""
        from zlayer.control.dns_zones.provider import describe_provider  # see _open

        try:
            return await describe_provider(provider)
        except DnsError as exc:
            raise InvalidError(f"the DNS provider {provider} cannot be used", why=str(exc)) from exc


def current_epoch(identity: ClusterIdentity | None) -> int:
    """Return the cluster's epoch, which changes with each restore of its state."""
    return identity.epoch if identity is not None else 0


def _open(domain: str, settings: bytes) -> Zone:
    """Decode the settings of a zone. Raises InvalidError."""
    # these modules take 30 ms to import, and most servers never need them
    try:
        if msgspec.json.decode(settings, type=dict[str, object]).get("provider") == "rfc2136":
            from zlayer.control.dns_zones.rfc2136 import Rfc2136

            return Rfc2136(domain, msgspec.json.decode(settings, type=DnsZone))
        from zlayer.control.dns_zones.provider import ProviderZone

        return ProviderZone(domain, msgspec.json.decode(settings, type=HostedZone))
    except msgspec.DecodeError as exc:
        raise InvalidError(f"the settings of the DNS zone {domain} are invalid", fix="zlayer dns add DOMAIN") from exc


async def _read_own_cname(zone: Zone, name: str) -> str:
    """Return the target of a name's CNAME record, unless it comes from a wildcard: a new record would hide that."""
    target = await zone.read_cname(name)
    sibling = f"zlayer-{secrets.token_hex(4)}.{name.partition('.')[2]}"
    return target if target and target != await zone.read_cname(sibling) else ""


async def change_text(zone: Zone, action: Literal["add", "remove"], name: str, text: str) -> None:
    """Add or remove one TXT record. Raises DnsError."""
    if failures := await zone.change([RecordChange(action=action, name=name, value=text)]):
        raise DnsError(failures[name])


async def wait_for_record(zone: Zone, name: str, text: str, timeout_s: float = 0.0) -> tuple[str, ...]:
    """Wait until every name server of the zone has the TXT record, and return their names. `timeout_s` 0: as long as
    the zone may take. Raises DnsError."""
    missing: list[str] = []
    timeout_s = timeout_s or zone.spread_s
    try:
        async with asyncio.timeout(timeout_s):
            while True:
                found = await zone.read(name)
                missing = [server for server, texts in found.items() if text not in texts]
                if found and not missing:
                    return tuple(found)
                await asyncio.sleep(_PAUSE_S)
    except TimeoutError as exc:
        servers = ", ".join(missing) or "a name server"
        raise DnsError(f"{servers} did not have the new record {name} within {timeout_s:.0f} s") from exc
