"""Asks a host's own name servers for its addresses, as a certificate authority does.

A resolver remembers for up to hours that a name does not exist (RFC 2308), and a local one also answers from
/etc/hosts. So the machine's resolver only finds the name servers, and is not asked for the host.
"""

import asyncio
from collections.abc import Callable, Sequence

import dns.asyncquery
import dns.asyncresolver
import dns.exception
import dns.flags
import dns.message
import dns.name
import dns.rcode
import dns.rdatatype
import dns.resolver

MAX_STEPS = 8  # referrals and aliases; whoever controls a host's DNS chooses their number
MAX_SERVERS = 4  # of one zone
_DOMAIN_LABELS = 3  # example.com, with the root label


class NoZoneAnswerError(dns.exception.DNSException):
    """No name server of the zone gives an answer."""


class ZoneLookup:
    """`may_ask` decides by its address whether a name server gets queries. Raises dns.exception.DNSException."""

    def __init__(self, may_ask: Callable[[str], bool], timeout_s: float) -> None:
        """`timeout_s`: for each server."""
        self._may_ask = may_ask
        self._timeout_s = timeout_s
        self._resolver = dns.asyncresolver.Resolver()
        self._resolver.timeout = timeout_s

    async def read_records(self, host: str, kind: str) -> list[str]:
        """Return the host's records of one kind, also behind a CNAME. Raises dns.exception.DNSException."""
        name = dns.name.from_text(host)
        servers = await self._find_servers(name)
        for _ in range(MAX_STEPS):
            reply = await self._ask(servers, name, kind)
            if not reply.flags & dns.flags.AA:
                servers = _list_referred(reply)
                continue
            chain = reply.resolve_chaining()
            if chain.answer is not None:
                return [record.to_text() for record in chain.answer]
            if chain.canonical_name == name:
                return []
            name = chain.canonical_name  # an alias, which may lead into another zone
            servers = await self._find_servers(name)
        raise NoZoneAnswerError

    async def _find_servers(self, name: dns.name.Name) -> list[dns.name.Name]:
        """Return the name servers of the nearest zone above the name, or of a registered domain itself."""
        zone = name.parent() if len(name) > _DOMAIN_LABELS else name
        while zone != dns.name.root:
            try:
                answer = await self._resolver.resolve(zone, "NS")
            except (dns.resolver.NXDOMAIN, dns.resolver.NoAnswer):
                zone = zone.parent()
                continue
            if answer.canonical_name == zone:  # else the name is an alias of another zone
                return [record.target for record in answer]
            zone = zone.parent()
        raise NoZoneAnswerError

    async def _ask(self, servers: Sequence[dns.name.Name], name: dns.name.Name, kind: str) -> dns.message.QueryMessage:
        """Return the first reply that is authoritative, or refers to a zone below."""
        query = dns.message.make_query(name, kind, use_edns=True, flags=0)  # without recursion
        for server in servers[:MAX_SERVERS]:
            for address in await self._resolve_server(server):
                try:
                    reply, _ = await dns.asyncquery.udp_with_fallback(query, address, self._timeout_s)
                except (dns.exception.DNSException, OSError, EOFError):
                    continue
                is_answer = reply.rcode() in (dns.rcode.NOERROR, dns.rcode.NXDOMAIN)
                is_useful = reply.flags & dns.flags.AA or _list_referred(reply)
                if isinstance(reply, dns.message.QueryMessage) and is_answer and is_useful:
                    return reply
        raise NoZoneAnswerError

    async def _resolve_server(self, server: dns.name.Name) -> list[str]:
        """Return one address of each IP version: the machine may have only one of the two."""
        found = await asyncio.gather(*(self._resolve_first(server, kind) for kind in ("A", "AAAA")))
        return [address for address in found if address and self._may_ask(address)]

    async def _resolve_first(self, name: dns.name.Name, kind: str) -> str:
        try:
            answer = await self._resolver.resolve(name, kind, lifetime=self._timeout_s)
        except dns.exception.DNSException:
            return ""
        return str(answer[0].to_text())


def _list_referred(reply: dns.message.Message) -> list[dns.name.Name]:
    """Return the name servers of a referral (RFC 1034 §4.3.2). A lame server refers to the root."""
    sets = (records for records in reply.authority if records.rdtype == dns.rdatatype.NS)
    return [record.target for records in sets if records.name != dns.name.root for record in records]
