"""Reads and changes the records of one zone by a module of dns-lexicon, and corrects what the modules get wrong.

Only the child process imports this (provider_child.py). dns-lexicon's `Client` class is not used: it guesses the zone
from a list of domain suffixes, and takes `internal` for the zone of `corp.internal`.
"""

import contextlib
from collections.abc import Collection
from typing import Any, NamedTuple

from lexicon._private.discovery import load_provider_module
from lexicon.config import ConfigResolver

from zlayer.control.dns_zones.records_core import HOST_KINDS, normalize_value
from zlayer.model.edge.dns_zones import TTL_S, HostedZone, RecordChange, RecordKind

_GANDI_MIN_TTL_S = 300
# Providers that call the zone's own name @ while dns-lexicon sends an empty name.
_WITH_AT_SIGN = {"azure", "digitalocean", "gandi", "godaddy", "hetzner", "namecheap", "netcup", "transip"}
# Providers whose API selects records by name. Most others send the whole zone for each query, so it is read once.
_SELECTS_BY_NAME = {"cloudflare", "desec", "hetzner"}
_DEFAULT_FIELDS = {"gandi": {"api_protocol": "rest"}}  # dns-lexicon's default is an API that Gandi has closed


class ListedRecord(NamedTuple):
    """A record, as the provider lists it."""

    name: str
    kind: RecordKind
    value: str  # see `normalize_value`
    content: str  # the value in the provider's own notation
    ttl_s: int | None


class ProviderSession:
    """Signs in at a provider. The methods raise what the provider's module raises."""

    def __init__(self, domain: str, zone: HostedZone) -> None:
        self._domain = domain
        self._name = zone.provider
        fields = {**_DEFAULT_FIELDS.get(zone.provider, {}), **zone.fields}
        # The modules read the TTL from this dictionary at each call.
        self._settings: dict[str, Any] = {"provider_name": self._name, "domain": domain, "ttl": TTL_S}
        self._settings[self._name] = fields
        self._provider = load_provider_module(self._name).Provider(ConfigResolver().with_dict(self._settings))
        self._proxied: set[str] = set()  # hosts whose requests pass through Cloudflare
        self._correct_module()
        self._provider.authenticate()

    def list_texts(self, name: str) -> list[ListedRecord]:
        """Return the TXT records of a name."""
        return self._parse(self._provider.list_records("TXT", self._name_of(name)), {name}, ("TXT",))

    def list_hosts(self, hosts: Collection[str]) -> list[ListedRecord]:
        """Return the A, AAAA and CNAME records of hosts."""
        if self._name in _SELECTS_BY_NAME:
            listed = [record for host in hosts for record in self._provider.list_records(None, self._name_of(host))]
        else:
            listed = self._provider.list_records() if hosts else []
        return self._parse(listed, set(hosts), HOST_KINDS)

    def add(self, change: RecordChange) -> None:
        """Add a record. Some providers refuse a low TTL, and some every TTL but that of the present records."""
        try:
            self._create(change.name, change.kind, change.value, TTL_S)
        except Exception as error:  # each module has its own errors
            ttls_s: list[int] = []
            with contextlib.suppress(Exception):
                listed = self.list_texts(change.name) if change.kind == "TXT" else self.list_hosts([change.name])
                ttls_s = [record.ttl_s for record in listed if record.kind == change.kind and record.ttl_s][:1]
            for ttl_s in (*ttls_s, None):  # None: the module or the provider chooses
                with contextlib.suppress(Exception):
                    return self._create(change.name, change.kind, change.value, ttl_s)
            raise error from None

    def remove(self, record: ListedRecord) -> None:
        """Remove a record. Route 53 and deSEC refuse that with another TTL than its own."""
        self._settings["ttl"] = record.ttl_s or TTL_S
        content = None if record.kind == "CNAME" else record.content  # a name has only one CNAME
        _check(self._provider.delete_record(None, record.kind, self._name_of(record.name), content))

    def restore(self, record: ListedRecord) -> None:
        """Add a removed record again."""
        content = f"{self._domain}." if record.content == "@" else record.content
        self._create(record.name, record.kind, content, record.ttl_s)

    def keep_proxied(self, host: str) -> None:
        """Let Cloudflare proxy new records of a host if it proxies the present ones. dns-lexicon cannot do that."""
        if self._name == "cloudflare":
            url, query = f"/zones/{self._provider.domain_id}/dns_records", {"name": host, "per_page": 100}
            if any(record.get("proxied") for record in self._provider._get(url, query)["result"]):
                self._proxied.add(host)

    def _create(self, name: str, kind: RecordKind, content: str, ttl_s: int | None) -> None:
        self._settings["ttl"] = ttl_s
        _check(self._provider.create_record(kind, self._name_of(name), content))

    def _parse(self, listed: list[dict[str, Any]], names: set[str], kinds: Collection[str]) -> list[ListedRecord]:
        records = []
        for entry in listed:
            name, kind = entry["name"].lower().rstrip(".").removeprefix("@").removeprefix("."), entry["type"]
            if kind in kinds and name in names:
                content, ttl = str(entry["content"]), str(entry.get("ttl"))
                value = normalize_value(kind, self._domain if (kind, content) == ("CNAME", "@") else content)
                records.append(ListedRecord(name, kind, value, content, int(ttl) if ttl.isdecimal() else None))
        return records

    def _name_of(self, host: str) -> str:
        return "@" if host == self._domain and self._name in _WITH_AT_SIGN else host

    def _correct_module(self) -> None:
        provider = self._provider
        post, put, patch = provider._post, provider._put, provider._patch
        match self._name:
            case "cloudflare":  # a TTL of 1 means automatic, the only one for proxied hosts
                provider._post = lambda url, data: post(
                    url, data | ({"proxied": True, "ttl": 1} if data["name"] in self._proxied else {})
                )
            case "desec":  # the module leaves out the zone's own name, which must be @ in a URL
                provider._patch = lambda url, data: patch(f"@{url}" if url.startswith("/") else url, data)
            case "gandi":  # the module removes a value without the set's TTL, which resets the TTL
                provider._put = lambda url, data: put(
                    url, {"rrset_ttl": max(self._settings["ttl"] or 0, _GANDI_MIN_TTL_S), **data}
                )
            case "powerdns":  # the module appends the zone to the target of a CNAME in another zone
                provider._clean_content = lambda kind, text: f'"{text}"' if kind == "TXT" else text
                provider._unclean_content = lambda kind, text: text.strip('"') if kind == "TXT" else text
            case "route53":
                events = provider.r53_client.meta.events
                events.register("after-call.route53.ListResourceRecordSets", _unescape_wildcards)


def _unescape_wildcards(parsed: dict[str, Any], **_: object) -> None:
    """Replace the escaped * in Route 53's answers, which dns-lexicon compares with names from its caller."""
    for record in parsed.get("ResourceRecordSets", ()):
        record["Name"] = record["Name"].replace("\\052", "*")


def _check(is_done: bool) -> None:
    if not is_done:
        raise RuntimeError("the provider refused the change")
