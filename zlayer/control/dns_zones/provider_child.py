"""A child process: carries out one request to a DNS provider by dns-lexicon, and exits.

This is a separate process, because dns-lexicon is synchronous, slow to import, and parses untrusted input.
"""

import contextlib
import logging
import os
import ssl
import sys
import time
from argparse import ArgumentParser
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path
from urllib.parse import quote

import dns.resolver
import msgspec
import requests
from lexicon._private.discovery import find_missing_extras, find_providers, load_provider_module

from zlayer.base import system_calls
from zlayer.base.ca_bundles import relax_urllib3_checks, split_certificates
from zlayer.control.dns_zones import records_core
from zlayer.control.dns_zones.provider_messages import (
    ChangeRecords,
    DescribeProvider,
    FindNameServers,
    ListAddresses,
    Reply,
    Request,
)
from zlayer.control.dns_zones.provider_session import ListedRecord, ProviderSession
from zlayer.control.dns_zones.records_core import explain_missed_change, format_host_record
from zlayer.model.edge.dns_zones import HostedZone, ProviderField, RecordChange

RESOLVE_TIMEOUT_S = 15.0
MAX_ERROR_LENGTH = 500
_UNUSABLE = {
    "auto",  # guesses the provider from the zone's name servers
    "ddns",  # RFC 2136: reports success when the server refused; see rfc2136.py
    "linode4",  # old names of other providers
    "zeit",
}
# Only these credentials are requested. The rest is for other kinds of accounts.
_NEEDED = {
    "cloudflare": {"auth_token"},
    "desec": {"auth_token"},
    "gandi": {"auth_token"},
    "ovh": {"auth_entrypoint", "auth_application_key", "auth_application_secret", "auth_consumer_key"},
    "powerdns": {"auth_token", "pdns_server"},
    "route53": {"auth_access_key", "auth_access_secret"},
}


class LastError(logging.Handler):
    """Keeps the last error that a provider's module logged: some return False, and log the reason."""

    message = ""

    def emit(self, record: logging.LogRecord) -> None:
        cause = record.exc_info[1] if record.exc_info else None
        self.message = f"{record.getMessage()}: {cause}" if cause else record.getMessage()


def describe_provider(name: str) -> Reply:
    """Return the credentials that the provider needs; for an unknown name the names of all providers."""
    providers = [name for name in find_providers() if name not in _UNUSABLE and not find_missing_extras(name)]
    if name not in providers:
        return Reply(providers=tuple(providers))
    parser = ArgumentParser(add_help=False)
    load_provider_module(name).Provider.configure_parser(parser)
    needed = _NEEDED.get(name)
    return Reply(
        fields=tuple(
            ProviderField(
                name=action.dest,
                text=" ".join((action.help or "").split()),
                is_needed=needed is None or action.dest in needed,
            )
            for action in parser._actions  # argparse has no other way to list them
        )
    )


def find_name_servers(domain: str) -> Reply:
    """Return the addresses of each name server of the zone. Raises DNSException."""
    resolver = dns.resolver.Resolver()
    resolver.lifetime = RESOLVE_TIMEOUT_S
    found: dict[str, tuple[str, ...]] = {}
    for record in resolver.resolve(domain, "NS"):
        name = record.target.to_text()
        with contextlib.suppress(dns.resolver.NXDOMAIN, dns.resolver.NoAnswer):
            found[name] = tuple(resolver.resolve_name(name).addresses())
    return Reply(name_servers=found)


class _Changes:
    """Makes changes in an order that leaves no host without records, and reads them back.

    After a failure, the other changes of that name are left out.
    """

    def __init__(self, request: ChangeRecords, log: LastError) -> None:
        self._session = ProviderSession(request.domain, request.zone)
        self._zone = request.zone
        self._log = log
        self._records: dict[str, list[ListedRecord]] = {}  # by name, as read last
        self._reasons: dict[str, str] = {}  # by name: what a module raised or logged during a removal
        self.failures: dict[str, str] = {}

    def make(self, changes: Sequence[RecordChange]) -> None:
        """Make all changes. Raises what the provider's module raises if the records cannot be read."""
        additions = [change for change in changes if change.action == "add"]
        removals = [change for change in changes if change.action == "remove"]
        self._read(removals)
        cnames = {change.name: self._find(change) for change in removals if change.kind == "CNAME"}
        by_name = defaultdict(list)
        for change in additions:
            by_name[change.name].append(change)
        for name, own in by_name.items():
            self._add(name, own, cnames.get(name))
        # Name servers confirm new TXT records (`wait_for_record`), whatever notation the provider lists them in.
        self._read_back([change for change in additions if change.kind != "TXT"])
        removals = [change for change in removals if change.name not in self.failures]
        for change in removals:
            if change.kind != "CNAME" or change.name not in by_name:
                self._remove(self._find(change))
        if self._zone.provider == "duckdns":  # its module lists records from the resolver's cache
            self.failures |= self._reasons
        else:
            self._read_back(removals)
        for name, cname in cnames.items():
            if name in self.failures and not self._records[name]:
                self._restore(cname)

    def _add(self, name: str, changes: Sequence[RecordChange], cname: ListedRecord | None) -> None:
        """Add records in place of a CNAME, beside which providers accept none."""
        self._log.message = ""
        try:
            if any(change.kind != "TXT" for change in changes):
                self._session.keep_proxied(name)
            if cname is not None:
                self._session.remove(cname)
            for change in changes:
                self._session.add(change)
        except Exception as error:  # noqa: BLE001  # each module has its own errors
            self.failures[name] = error_text(error, self._log.message, self._zone)

    def _remove(self, record: ListedRecord) -> None:
        """Remove a record. Only reading it back shows the result: some modules report success for a refusal, and
        some raise an error for a record that does not exist."""
        self._log.message = ""
        try:
            self._session.remove(record)
        except Exception as error:  # noqa: BLE001
            self._reasons[record.name] = error_text(error, self._log.message, self._zone)
        else:
            if self._log.message:
                self._reasons[record.name] = error_text(RuntimeError(self._log.message), "", self._zone)

    def _restore(self, cname: ListedRecord) -> None:
        try:
            self._session.restore(cname)
        except Exception as error:  # noqa: BLE001
            why = error_text(error, "", self._zone)
            self.failures[cname.name] += f"; its record CNAME {cname.value} could not be added again: {why}"

    def _find(self, change: RecordChange) -> ListedRecord:
        """Return the record that a change removes, if possible with the provider's notation and TTL."""
        records = (one for one in self._records[change.name] if (one.kind, one.value) == (change.kind, change.value))
        return next(records, ListedRecord(change.name, change.kind, change.value, change.value, None))

    def _read(self, changes: Sequence[RecordChange]) -> None:
        records = self._session.list_hosts({change.name for change in changes if change.kind != "TXT"})
        for name in {change.name for change in changes if change.kind == "TXT"}:
            records += self._session.list_texts(name)
        self._records |= {change.name: [] for change in changes}
        for record in records:
            self._records[record.name].append(record)

    def _read_back(self, changes: Sequence[RecordChange]) -> None:
        """Note a failure for each change that the provider does not show."""
        problems: dict[str, str] = {}
        for pause_s in records_core.READ_BACK_PAUSES_S:
            time.sleep(pause_s)
            self._read(changes)
            problems = {}
            for change in (change for change in changes if change.name not in self.failures):
                records = [(record.kind, record.value) for record in self._records[change.name]]
                if problem := explain_missed_change(change, records):
                    problems[change.name] = problem
            if not problems:
                return
        for name, problem in problems.items():
            self.failures[name] = f"{problem}: {self._reasons.get(name) or f'{self._zone.provider} reported no error'}"


def change_records(request: ChangeRecords, log: LastError) -> Reply:
    """Make the changes of all names, also after those of one name have failed."""
    changes = _Changes(request, log)
    changes.make(request.changes)
    return Reply(failures=changes.failures)


def list_addresses(request: ListAddresses) -> Reply:
    """Return the A, AAAA and CNAME records of each host."""
    addresses: dict[str, frozenset[str]] = dict.fromkeys(request.hosts, frozenset())
    for record in ProviderSession(request.domain, request.zone).list_hosts(request.hosts):
        addresses[record.name] |= {format_host_record(record.kind, record.value)}
    return Reply(addresses=addresses)


def handle_request(request: Request) -> Reply:
    """Carry out the request. Every failure becomes part of the reply."""
    log = LastError(logging.ERROR)
    logging.basicConfig(handlers=[log])
    try:
        match request:
            case DescribeProvider():
                return describe_provider(request.provider)
            case FindNameServers():
                return find_name_servers(request.domain)
            case ChangeRecords():
                return change_records(request, log)
            case ListAddresses():
                return list_addresses(request)
    # every failure must reach the control process, which is another process
    except Exception as error:  # noqa: BLE001
        match request:
            case DescribeProvider():
                return Reply(error=str(error) or type(error).__name__)
            case FindNameServers():
                text = f"this node's resolver does not find the name servers of {request.domain}: {error}"
                return Reply(error=text)
            case ChangeRecords() | ListAddresses():
                return Reply(error=error_text(error, log.message, request.zone))


def error_text(error: Exception, logged: str, zone: HostedZone) -> str:
    """Describe a failure without credentials, which some providers expect in the URL."""
    parts = [str(error) or type(error).__name__, logged]
    if isinstance(error, requests.HTTPError) and error.response is not None:
        parts.append(error.response.text)
    text = " ".join(": ".join(part for part in parts if part).split())
    for value in filter(None, zone.fields.values()):
        text = text.replace(value, "…").replace(quote(value, safe=""), "…")
    return f"{zone.provider}: {text}"[:MAX_ERROR_LENGTH]


def trust_machine_cas() -> None:
    """Let requests and boto3 trust the CAs in OpenSSL's file and folder, in place of those that they contain."""
    paths = ssl.get_default_verify_paths()
    files = [Path(paths.cafile)] if paths.cafile else []
    files += Path(paths.capath).glob("????????.[0-9]") if paths.capath else ()  # as `openssl rehash` names them
    certificates: set[str] = set()
    for file in files:
        with contextlib.suppress(OSError):
            certificates.update(pem.strip() for pem in split_certificates(file.read_text(errors="replace")))
    if certificates:
        # Both libraries take only one path. The file stays open until the process exits.
        bundle = system_calls.memfd_create("authorities")
        os.write(bundle, "\n".join(sorted(certificates)).encode(errors="replace"))
        os.environ["REQUESTS_CA_BUNDLE"] = os.environ["AWS_CA_BUNDLE"] = f"/proc/self/fd/{bundle}"


def main() -> None:
    """Read one request from stdin, and write the reply to stdout."""
    trust_machine_cas()
    relax_urllib3_checks()
    request = msgspec.json.decode(sys.stdin.buffer.read(), type=Request)
    with contextlib.redirect_stdout(sys.stderr):  # some modules print
        reply = handle_request(request)
    sys.stdout.buffer.write(msgspec.json.encode(reply))


if __name__ == "__main__":
    main()
