"""Changes a DNS zone by updates to its primary name server (RFC 2136), signed by TSIG (RFC 8945)."""

import asyncio
import hmac
import secrets
import struct
import time
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence

from dnslib import AAAA, CLASS, CNAME, OPCODE, QTYPE, RCODE, RD, RR, TXT, A, DNSHeader, DNSLabel, DNSQuestion, DNSRecord

from zlayer.control.dns_zones import records_core
from zlayer.control.dns_zones.errors import DnsError
from zlayer.control.dns_zones.queries import exchange, explain_delegation, query, read_texts, read_values
from zlayer.control.dns_zones.records_core import HOST_KINDS, explain_missed_change, format_host_record, wildcards_above
from zlayer.model.edge.dns_zones import TTL_S, DnsZone, RecordChange

_FUDGE_S = 300  # how far the clocks may differ (RFC 8945 §10)
_TSIG, _NONE, _ANY = 250, 254, 255
_DATA = {"TXT": TXT, "A": A, "AAAA": AAAA, "CNAME": CNAME}


class Rfc2136:
    """One zone. Every call may raise DnsError. Adds and removes single values, so records of others stay."""

    spread_s = 120.0  # how long the name servers of the zone may take to have a new record
    address_problem = ""

    def __init__(self, domain: str, zone: DnsZone) -> None:
        self._domain = domain
        self._zone = zone

    async def change(self, changes: Sequence[RecordChange]) -> Mapping[str, str]:
        """Change records, and read them back. Return the names for which that failed, with the reason."""
        by_name, failures = defaultdict(list), {}
        for change in changes:
            by_name[change.name].append(change)
        for name, own in by_name.items():
            try:
                # One update is atomic. Removals come first: a server ignores an address beside a CNAME (§3.4.2.2).
                await self._update([_record_of(change) for change in sorted(own, key=lambda one: one.action == "add")])
                await self._read_back(name, own)
            except DnsError as exc:
                failures[name] = str(exc)
        return failures

    async def _read_back(self, name: str, changes: Sequence[RecordChange]) -> None:
        """Raise DnsError unless the server shows the changes of a name."""
        problem = ""
        for pause_s in records_core.READ_BACK_PAUSES_S:
            await asyncio.sleep(pause_s)
            records = await self._records_of(name, {"CNAME", *(change.kind for change in changes)})
            # `wait_for_record` confirms a new TXT record: the key may select another view than unsigned queries get
            has_cname = any(kind == "CNAME" for kind, _ in records)
            checked = (change for change in changes if has_cname or (change.action, change.kind) != ("add", "TXT"))
            problem = next(filter(None, (explain_missed_change(change, records) for change in checked)), "")
            if not problem:
                return
        raise DnsError(f"name server {self._zone.server} ignored a change: {problem}")

    async def addresses(self, hosts: Sequence[str]) -> Mapping[str, frozenset[str]]:
        """Return the A, AAAA and CNAME records of each host, without answers that come from a wildcard."""
        wildcards = {host: wildcards_above(host, self._domain) for host in hosts}
        answers = {
            name: frozenset(format_host_record(*record) for record in await self._records_of(name, HOST_KINDS))
            for name in {*hosts, *(name for names in wildcards.values() for name in names)}
        }
        records = {}
        for host in hosts:
            is_ambiguous = answers[host] and any(answers[host] <= answers[name] for name in wildcards[host])
            records[host] = answers[host] if not is_ambiguous or await self._is_in_use(host) else frozenset()
        return records

    async def read_ttl(self, name: str, kind: str) -> int:
        """Return the TTL of a name's records in seconds; 0: it has none."""
        return max((record.ttl for record in await query(self._zone.server, self._zone.port, name, kind)), default=0)

    async def _is_in_use(self, name: str) -> bool:
        """Return whether a name has records. Unlike a query, a prerequisite matches no wildcard (§1.1.3, §2.4.4)."""
        code = await self._send_update(prerequisites=[RR(name, _ANY, _ANY, 0, RD())])
        if code not in (RCODE.NOERROR, RCODE.NXDOMAIN):
            raise DnsError(
                f"name server {self._zone.server} refused to check {name} in the zone {self._domain}: "
                f"{RCODE.get(code)}; check the zone and the key {self._zone.key_name}"
            )
        return not code

    async def explain_delegation(self, name: str) -> str:
        """Return which zone below this one contains a name, as a message; empty: none does."""
        return await explain_delegation(self._zone.server, self._zone.port, name, self._domain)

    async def read_cname(self, name: str) -> str:
        """Return the target of a name's CNAME record; empty: it has none."""
        return min(await read_values(self._zone.server, self._zone.port, name, "CNAME"), default="")

    async def _records_of(self, name: str, kinds: Iterable[str]) -> set[tuple[str, str]]:
        """Return kinds and values of records at the primary name server."""
        zone = self._zone
        return {(kind, value) for kind in kinds for value in await read_values(zone.server, zone.port, name, kind)}

    async def read(self, name: str) -> Mapping[str, frozenset[str]]:
        """Return the TXT records that each name server of the zone has for `name`; none if it does not answer."""
        zone = self._zone
        servers = [str(record.rdata) for record in await query(zone.server, zone.port, self._domain, "NS")]
        if not servers:
            raise DnsError(f"{zone.server} has no zone {self._domain}")
        values = await asyncio.gather(*(self._read_from(server, name) for server in servers))
        return dict(zip(servers, values, strict=True))

    async def _read_from(self, server: str, name: str) -> frozenset[str]:
        zone = self._zone
        records = [record for kind in ("A", "AAAA") for record in await query(zone.server, zone.port, server, kind)]
        # without addresses in this zone, the system resolves the server's name
        return await read_texts([str(record.rdata) for record in records] or [server.rstrip(".")], name)

    async def _send_update(self, *, prerequisites: Sequence[RR] = (), records: Sequence[RR] = ()) -> int:
        """Send a signed update, and return the response code."""
        header = DNSHeader(id=secrets.randbits(16), bitmap=0, opcode=OPCODE.UPDATE)
        update = DNSRecord(header, q=DNSQuestion(self._domain, QTYPE.SOA), rr=list(prerequisites), auth=list(records))
        reply = await exchange(
            sign_message(update.pack(), self._zone, int(time.time())), self._zone.server, self._zone.port
        )
        return reply[3] & 15

    async def _update(self, records: list[RR]) -> None:
        if code := await self._send_update(records=records):
            raise DnsError(
                f"name server {self._zone.server} refused to change {records[0].rname} in the zone {self._domain}: "
                f"{RCODE.get(code)}; check the zone, the key {self._zone.key_name} and its right to change "
                f"{' and '.join(sorted({QTYPE[record.rtype] for record in records}))} records"
            )


def _record_of(change: RecordChange) -> RR:
    class_, ttl_s = (CLASS.IN, TTL_S) if change.action == "add" else (_NONE, 0)  # RFC 2136 §2.5.4
    return RR(change.name, getattr(QTYPE, change.kind), class_, ttl_s, _DATA[change.kind](change.value))


def sign_message(message: bytes, zone: DnsZone, now: int) -> bytes:
    """Append a TSIG record to a message without additional records (RFC 8945 §4.2 and §4.3.3)."""
    name, algorithm = _pack_name(zone.key_name), _pack_name(zone.algorithm)
    signed_at = struct.pack("!HIH", now >> 32, now & 0xFFFFFFFF, _FUDGE_S)
    variables = name + struct.pack("!HI", _ANY, 0) + algorithm + signed_at + bytes(4)
    mac = hmac.digest(zone.key, message + variables, zone.algorithm.removeprefix("hmac-"))
    data = algorithm + signed_at + struct.pack("!H", len(mac)) + mac + message[:2] + bytes(4)
    record = name + struct.pack("!HHIH", _TSIG, _ANY, 0, len(data)) + data
    return message[:10] + struct.pack("!H", 1) + message[12:] + record


def _pack_name(name: str) -> bytes:
    return b"".join(bytes([len(label)]) + label.lower() for label in DNSLabel(name).label) + b"\0"
