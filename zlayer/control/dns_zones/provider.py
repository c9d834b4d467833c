"""Changes a DNS zone through the API of a provider, in a child process."""

import asyncio
import contextlib
import sys
from collections.abc import Mapping, Sequence

import msgspec

from zlayer.base import process
from zlayer.control.dns_zones.errors import DnsError
from zlayer.control.dns_zones.provider_messages import (
    ChangeRecords,
    DescribeProvider,
    FindNameServers,
    ListAddresses,
    Reply,
    Request,
)
from zlayer.control.dns_zones.queries import PORT, explain_delegation, query, read_first_answer, read_texts
from zlayer.errors import NotFoundError, ProcessFailedError
from zlayer.model.edge.dns_zones import HostedZone, ProviderView, RecordChange

CHILD = "zlayer.control.dns_zones.provider_child"
CHILD_TIMEOUT_S = 45.0
_DUCKDNS = "dns: auto does not work with duckdns, which has one address for all names of a domain"


class ProviderZone:
    """One zone. Every call may raise DnsError. Adds and removes single values, so records of others stay."""

    spread_s = 600.0  # some providers publish changes only every 10 minutes

    def __init__(self, domain: str, zone: HostedZone) -> None:
        self._domain = domain
        self._zone = zone
        self.address_problem = _DUCKDNS if zone.provider == "duckdns" else ""
        self._name_servers: Mapping[str, tuple[str, ...]] = {}

    async def change(self, changes: Sequence[RecordChange]) -> Mapping[str, str]:
        """Change records, and read them back. Return the names for which that failed, with the reason."""
        return (await _ask(ChangeRecords(domain=self._domain, zone=self._zone, changes=tuple(changes)))).failures

    async def addresses(self, hosts: Sequence[str]) -> Mapping[str, frozenset[str]]:
        """Return the A, AAAA and CNAME records of each host from the provider: a proxied host is served with others."""
        if self.address_problem:
            raise DnsError(self.address_problem)
        return (await _ask(ListAddresses(domain=self._domain, zone=self._zone, hosts=tuple(hosts)))).addresses

    async def read(self, name: str) -> Mapping[str, frozenset[str]]:
        """Return the TXT records that each name server of the zone has for `name`; none if it does not answer."""
        servers = await self._find_name_servers()
        values = await asyncio.gather(*(read_texts(addresses, name) for addresses in servers.values()))
        return dict(zip(servers, values, strict=True))

    async def read_ttl(self, name: str, kind: str) -> int:
        """Return the TTL of a name's records in seconds, from the first name server that answers; 0: not known."""
        for address in (address for own in (await self._find_name_servers()).values() for address in own):
            with contextlib.suppress(DnsError):
                return max((record.ttl for record in await query(address, PORT, name, kind)), default=0)
        return 0

    async def read_cname(self, name: str) -> str:
        """Return the target of a name's CNAME record, from the first name server that answers; empty: it has none."""
        addresses = [address for own in (await self._find_name_servers()).values() for address in own]
        return min(await read_first_answer(addresses, name, "CNAME"), default="")

    async def explain_delegation(self, name: str) -> str:
        """Return which zone below this one contains a name, from the first name server that answers; empty: none."""
        for address in (address for own in (await self._find_name_servers()).values() for address in own):
            with contextlib.suppress(DnsError):
                return await explain_delegation(address, PORT, name, self._domain)
        return ""

    async def _find_name_servers(self) -> Mapping[str, tuple[str, ...]]:
        if not self._name_servers:
            self._name_servers = (await _ask(FindNameServers(domain=self._domain))).name_servers
        return self._name_servers


async def describe_provider(provider: str) -> ProviderView:
    """Return the credentials that a provider needs. Raises NotFoundError, DnsError."""
    reply = await _ask(DescribeProvider(provider=provider))
    if reply.providers:
        raise NotFoundError(
            f"there is no DNS provider {provider!r}", why=f"there are rfc2136, {', '.join(reply.providers)}"
        )
    return ProviderView(name=provider, fields=reply.fields)


async def _ask(request: Request) -> Reply:
    env = process.network_environment() | {
        "TLDEXTRACT_PUBLIC_SUFFIX_LIST_URLS": "",  # else some providers' modules download a list of domain suffixes
        "AWS_EC2_METADATA_DISABLED": "true",  # only the credentials that the operator gave
    }
    argv = [sys.executable, "-I", "-m", CHILD]
    try:
        result = await process.run(argv, timeout_s=CHILD_TIMEOUT_S, env=env, stdin=msgspec.json.encode(request))
        reply = msgspec.json.decode(result.stdout, type=Reply)
    except (ProcessFailedError, msgspec.DecodeError) as exc:
        raise DnsError(f"the process for DNS providers failed: {exc}") from exc
    if reply.error:
        raise DnsError(reply.error)
    return reply
