"""Reads what the proxy has served since the last reading: exact counts, and a bounded sample of the requests."""

import random
import socket
import struct
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from http import HTTPStatus
from itertools import compress
from operator import attrgetter, sub
from typing import NamedTuple

import msgspec

from zlayer.model.edge.routing import Listener
from zlayer.node.dataplane import layout
from zlayer.node.dataplane.counters import Counters
from zlayer.node.dataplane.recorder import METHODS, Recorder
from zlayer.node.history.breaks_core import is_evidence
from zlayer.node.history.paths_core import NOT_FOUND, name_path
from zlayer.node.history.sums_core import Sums
from zlayer.node.history.visitors_core import Refusal, Visit

SCANNED_RECORDS = 4096  # in one reading; sorting a record by endpoint and result costs a tenth of decoding it
DECODED_RECORDS = 1000
UNROUTED_RECORDS = 100
_HOST_BYTES = 40  # a record cuts a longer host (ZL_EXCHANGE_HOST_BYTES)
# Of struct zl_record: endpoint_key, backend_key, status, protocol, reason
_GROUP = struct.Struct("<16xQQ84xH3xBxB132x")
# backend_key, end_us, status, target_bytes, method, protocol, tls, reason, the three lengths, text
_FIELDS = struct.Struct("<24xQ80xIHHBBBB2x3B3x124s")
_NOT_HTTP = (layout.PROTOCOL_TCP, layout.PROTOCOL_UDP)
_OF_THE_APP = (layout.REASON_NONE, layout.REASON_BAD_STATUS, layout.REASON_BAD_RESPONSE)
_OF_APP_OR_OVERLOAD = (*_OF_THE_APP, layout.REASON_BACKEND_CLOSED, layout.REASON_BACKEND_TIMEOUT)


class Cursor(msgspec.Struct, frozen=True):
    """How far the proxy's memory was read. It is stored with the sums, so that a restart counts each request once."""

    memory: str = ""  # identifies the counters
    at: float = 0.0
    records: Sequence[int] = ()  # by thread
    counts: Mapping[int, tuple[int, ...]] = {}  # `Counters.requests` by slot, which may outlast its endpoint
    slots: frozenset[int] = frozenset()  # those in use


class Source(NamedTuple):
    """The proxy at one moment."""

    counters: Counters
    recorder: Recorder | None
    series: Mapping[int, str]  # by the slot of each endpoint
    revision_of: Callable[[int], int]  # gets the key of a backend
    listeners: Sequence[Listener] = ()


class Reading(NamedTuple):
    """The requests between two cursors."""

    cursor: Cursor
    sums: list[tuple[str, Sums]]  # of each endpoint, with its series
    visits: list[Visit]  # by revision
    unread: list[tuple[str, int, bool]]  # requests for which no visit stands: series, number, whether they failed
    unrouted: Sequence[Visit] = ()  # a sample of the requests that no endpoint serves


class _Group(NamedTuple):
    """The good or the failed requests of an endpoint."""

    series: str
    records: list[bytes]
    total: int  # includes those without a record
    is_error: bool
    is_shedding: bool


def read_proxy(source: Source, before: Cursor, now: float) -> Reading:
    """Return the requests since `before`. Raises OSError and struct.error if the source was closed meanwhile."""
    if before.memory != (memory := source.counters.identity()):
        before = Cursor(memory, before.at)
    counted_s = max(0.0, now - before.at)
    records = source.recorder.counts() if source.recorder is not None else []
    slots = frozenset(source.series)
    if records and (records, slots) == (before.records, before.slots):
        idle = [(series, Sums(counted_s=counted_s)) for series in source.series.values()]
        return Reading(msgspec.structs.replace(before, at=now), idle, [], [])
    present = {slot: source.counters.requests(slot) for slot in slots}
    raws, is_complete = (
        source.recorder.read_between(before.records, records, SCANNED_RECORDS) if source.recorder else ([], False)
    )
    by_result, shedding, in_maintenance = _sort_records(raws)
    sums, groups = [], []
    for slot, series in source.series.items():
        key, requests, errors, *buckets = _subtract(present[slot], before.counts.get(slot))
        good, bad = by_result[key, False], by_result[key, True]
        if pages := in_maintenance[key]:  # the counters do not distinguish these pages from errors
            errors = round(errors * len(bad) / (len(bad) + pages))
        if is_complete and slot not in before.slots and requests > len(good) + len(bad):
            requests, errors, buckets = len(good) + len(bad), len(bad), []  # the rest is a removed namesake's
        latency = dict(compress(enumerate(buckets), buckets))
        sums.append((series, Sums(counted_s=counted_s, requests=requests, errors=errors, latency=latency)))
        for members, counted, is_error in ((good, requests - errors, False), (bad, errors, True)):
            if (total := len(members) if is_complete else counted) > 0:
                groups.append(_Group(series, members, total, is_error, key in shedding))
    counts = {**before.counts, **{slot: counts for slot, counts in present.items() if counts[1]}}
    unread = [(group.series, group.total, group.is_error) for group in groups if not group.records]
    cursor, visits = Cursor(memory, now, records, counts, slots), _sample(groups, source.revision_of)
    return Reading(cursor, sums, visits, unread, _sample_unrouted(by_result[0, False]))


def _sort_records(raws: Sequence[bytes]) -> tuple[Mapping[tuple[int, bool], list[bytes]], set[int], Counter[int]]:
    """Return the HTTP requests by endpoint and by whether they failed, the endpoints that have failed with 503, and
    each endpoint's number of maintenance pages."""
    by_result, shedding, in_maintenance = defaultdict(list), set(), Counter[int]()
    for raw in raws:
        key, backend, status, protocol, reason = _GROUP.unpack(raw)
        if protocol in _NOT_HTTP:
            continue
        is_error = status >= 500
        if is_error and _is_maintenance(status, backend, reason):
            in_maintenance[key] += 1
            is_error = False
        elif status == 503:
            shedding.add(key)
        by_result[key, is_error].append(raw)
    return by_result, shedding, in_maintenance


def _is_maintenance(status: int, backend: int, reason: int) -> bool:
    """Return whether the proxy sent its maintenance page: its only 503 that has no reason."""
    return (status, backend, reason) == (HTTPStatus.SERVICE_UNAVAILABLE, 0, layout.REASON_NONE)


def _sample(groups: Sequence[_Group], revision_of: Callable[[int], int]) -> list[Visit]:
    """Give each group an equal share, so that a busy service hides neither a quiet one nor its own few errors."""
    visits: list[Visit] = []
    for index, group in enumerate(sorted(groups, key=lambda group: len(group.records))):
        raws, size = group.records, min(group.total, max(1, (DECODED_RECORDS - len(visits)) // (len(groups) - index)))
        chosen = raws if size >= len(raws) else random.Random(group.total).sample(raws, size)  # noqa: S311
        reasons = _OF_THE_APP if group.is_shedding else _OF_APP_OR_OVERLOAD
        visits += _decode(chosen, group.total, group.series, revision_of, reasons)
    return sorted(visits, key=attrgetter("revision"))


def _sample_unrouted(raws: Sequence[bytes]) -> list[Visit]:
    """`raws`: the requests without an endpoint. Among them are the redirects to HTTPS."""
    unrouted = [raw for raw in raws if _GROUP.unpack(raw)[-1] == layout.REASON_NO_ROUTE]
    chosen = random.Random(len(unrouted)).sample(unrouted, min(len(unrouted), UNROUTED_RECORDS))  # noqa: S311
    return list(_decode(chosen, len(unrouted), "", lambda _: 0, ()))


def _subtract(present: tuple[int, ...], before: tuple[int, ...] | None) -> tuple[int, ...]:
    """Return the key, and the counts since `before`. A slot starts at 0 again when it gets another endpoint."""
    if present == before or not present[1]:
        return present[0], 0, 0
    if before is None or before[0] != present[0]:
        return present
    _, *counts = map(sub, present, before)
    return (present[0], *counts) if min(counts) >= 0 else present


def _decode(
    raws: Sequence[bytes], total: int, series: str, revision_of: Callable[[int], int], reasons: Sequence[int]
) -> Iterator[Visit]:
    """Yield visits whose weights add up to `total`. `reasons`: the failures that count against a revision."""
    weight, heavier = divmod(total, len(raws) or 1)
    for index, raw in enumerate(raws):
        backend, took_us, status, length, method, protocol, tls, reason, client, host, kept, text = _FIELDS.unpack(raw)
        target = text[client + host : client + host + kept]
        verb = METHODS[method] if 0 < method < len(METHODS) else "OTHER"
        path = NOT_FOUND if series and status == HTTPStatus.NOT_FOUND else name_path(verb, target, is_cut=length > kept)
        is_timed = protocol != layout.PROTOCOL_WEBSOCKET and took_us != layout.RECORD_NEVER
        revision = revision_of(backend)
        is_judged = revision > 0 and reason in reasons and is_evidence(status, target)
        yield Visit(
            series=series,
            path=path,
            status=status,
            took_us=took_us if is_timed else None,
            weight=weight + (index < heavier),
            revision=revision,
            is_evidence=is_judged,
            is_maintenance=_is_maintenance(status, backend, reason),
            client=_identify_client(text[:client]),
            host=text[client : client + host] if host < _HOST_BYTES else b"",
            is_tls=bool(tls),
            refusal=_find_refusal(status, backend, reason),
        )


def _identify_client(address: bytes) -> bytes:
    """Return an IPv4 address, or the /64 network of an IPv6 address: the proxy's rate limit counts those."""
    if b":" not in address or b"." in address:
        return address
    try:
        return socket.inet_pton(socket.AF_INET6, address.decode())[:8]
    except (OSError, ValueError):
        return address


def _find_refusal(status: int, backend: int, reason: int) -> Refusal:
    if reason == layout.REASON_RATE_LIMITED:
        return "limited"
    return "abandoned" if reason == layout.REASON_CLIENT_GONE and backend and not status else ""
