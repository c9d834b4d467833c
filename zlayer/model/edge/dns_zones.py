"""DNS zones in which zlayer writes records, to prove to a certificate authority that a host belongs to the cluster.

A zone is stored as the secret `zlayer/dns/DOMAIN`, so it is sealed, and older servers know its format. Its value is a
DnsZone or a HostedZone as JSON; `provider` distinguishes them.
"""

import base64
import re
from collections.abc import Iterable, Mapping
from typing import Literal, TypeAlias

import msgspec

SECRET_PREFIX = "zlayer/dns/"  # noqa: S105  # a name, not a value
TTL_S = 60  # of the records that zlayer writes
ALGORITHMS = ("hmac-sha256", "hmac-sha384", "hmac-sha512")
UNUSED = "no endpoint with `dns: auto` has this host any more, so its records stay as they are"  # a host's `error`
RecordKind: TypeAlias = Literal["TXT", "A", "AAAA", "CNAME"]
_LABEL = re.compile(r"[a-z0-9_](?:[a-z0-9_-]{0,61}[a-z0-9_])?", re.ASCII)
_KEY_FILE = re.compile(r'key\s+"?([^\s"{]+)"?\s*\{([^}]*)\}')
_FIELD = re.compile(r'(algorithm|secret)\s+"?([^\s";]+)"?\s*;')


class DnsZone(msgspec.Struct, frozen=True, kw_only=True):
    """How to change a zone: signed updates (RFC 2136) to its primary name server."""

    provider: Literal["rfc2136"]
    server: str  # name or address of the primary name server
    port: int = 53
    key_name: str
    key: bytes  # TSIG key
    algorithm: Literal["hmac-sha256", "hmac-sha384", "hmac-sha512"] = "hmac-sha256"

    def __repr__(self) -> str:
        return f"DnsZone(server={self.server!r})"  # never the key


class HostedZone(msgspec.Struct, frozen=True, kw_only=True):
    """How to change a zone: through the API of a DNS provider."""

    provider: str  # as dns-lexicon calls it
    fields: Mapping[str, str]  # the provider's credentials by name

    def __repr__(self) -> str:
        return f"HostedZone(provider={self.provider!r})"  # never the credentials


class ProviderField(msgspec.Struct, frozen=True, kw_only=True):
    """One of the credentials or settings of a DNS provider."""

    name: str
    text: str = ""  # what it is
    is_needed: bool = True  # False: only for special kinds of accounts


class ProviderView(msgspec.Struct, frozen=True, kw_only=True):
    """What a DNS provider needs to know before it changes records."""

    name: str
    fields: tuple[ProviderField, ...]


class RecordChange(msgspec.Struct, frozen=True, kw_only=True):
    """Add or remove one record. Nothing happens if it exists already, or does not exist."""

    action: Literal["add", "remove"]
    name: str
    value: str
    kind: RecordKind = "TXT"


class DnsHostRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`dns/hosts/HOST`: the A and AAAA records of a host with `dns: auto`. Written by the leader."""

    host: str
    addresses: tuple[str, ...] = ()  # records that zlayer has written, or is about to write
    others: tuple[str, ...] = ()  # other records: an address, or `CNAME TARGET`. They prevent all changes
    error: str = ""  # why the last change failed
    is_due: bool = False  # an operator has let zlayer change `others`, and that is not finished
    epoch: int = 0  # of the cluster; after a restore, `addresses` may belong to the cluster that was backed up
    missing: tuple[str, ...] = ()  # the addresses that the zone does not have yet
    ttl_s: float = TTL_S  # as the name servers reported it at the last change
    cached_until: dict[str, float] = {}  # removed addresses, with the end of their TTL in Unix seconds

    @property
    def present(self) -> tuple[str, ...]:
        """The `addresses` that the zone had when it was read last."""
        return tuple(address for address in self.addresses if address not in self.missing)

    @property
    def is_following(self) -> bool:
        """Whether the host has its own records, and they follow the nodes."""
        return bool(self.present) and not self.problem and not self.is_due

    @property
    def problem(self) -> str:
        """Why the host's records do not follow the nodes, as a sentence; empty: they do, or it is not known yet."""
        if self.others:
            others = ", ".join(self.others)
            return f"{self.host} has DNS records that zlayer did not write ({others}): zlayer dns adopt {self.host}"
        return f"{self.host}: {self.error}" if self.error else ""


class AddressReport(msgspec.Struct, frozen=True, kw_only=True):
    """`dns/reports/NODE`: which public addresses of the nodes answer this server. Written when that changes, and every
    minute."""

    at: float
    answers: Mapping[str, bool]


class ZoneCheckRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Settings of a zone that are not stored yet."""

    settings: str  # DnsZone or HostedZone as JSON


class ZoneCheck(msgspec.Struct, frozen=True, kw_only=True):
    """Whether a test record could be written in a zone."""

    servers: tuple[str, ...] = ()  # the name servers that had the record
    error: str = ""  # empty: the zone works


def zones_of(secrets: Iterable[str]) -> tuple[str, ...]:
    """Return the domains of the zones among the names of all secrets."""
    return tuple(name.removeprefix(SECRET_PREFIX) for name in secrets if name.startswith(SECRET_PREFIX))


def find_zone(host: str, zones: Iterable[str]) -> str | None:
    """Return the zone that a host or wildcard belongs to: the longest one that matches whole labels."""
    name = "." + host.removeprefix("*.")
    return max((zone for zone in zones if name.endswith("." + zone)), key=len, default=None)


def parse_key(text: str) -> tuple[str, str, bytes] | None:
    """Return algorithm, name and value of a TSIG key. None: the text is neither the output of `tsig-keygen` nor
    `[ALGORITHM:]NAME:BASE64`."""
    match = _KEY_FILE.search(text)
    if match is not None:
        name, body = match.groups()
        fields = dict(_FIELD.findall(body))
        algorithm, value = fields.get("algorithm", ""), fields.get("secret", "")
    else:
        algorithm, name, value = (["hmac-sha256", *text.strip().split(":")])[-3:] if ":" in text else ("", "", "")
    algorithm = algorithm.lower().rstrip(".")
    if algorithm not in ALGORITHMS or not is_name(name.rstrip(".").lower()):
        return None
    try:
        return algorithm, name, base64.b64decode(value, validate=True)
    except ValueError:
        return None


def parse_credentials(text: str, fields: Iterable[ProviderField]) -> dict[str, str]:
    """Return a provider's credentials from lines `NAME=VALUE`, or from the value alone if only one is needed. Empty:
    the text is neither."""
    names = {field.name: field.is_needed for field in fields}
    lines = [line.strip() for line in text.splitlines() if line.strip() and not line.lstrip().startswith("#")]
    pairs = {name.strip().lower(): value.strip() for name, _, value in (line.partition("=") for line in lines)}
    if pairs.keys() <= names.keys():
        return {name: value for name, value in pairs.items() if value}
    needed = [name for name, is_needed in names.items() if is_needed]
    return {needed[0]: lines[0]} if len(needed) == len(lines) == 1 else {}


def is_name(text: str) -> bool:
    """Whether this is a DNS name in lower case without a dot at the end."""
    return len(text) < 250 and all(_LABEL.fullmatch(label) for label in text.split("."))
