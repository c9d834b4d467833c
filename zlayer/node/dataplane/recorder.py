"""Reads the data plane's flight recorder (csrc/include/zl/recorder.h): each data thread's last requests, with
phases.
"""

import os
from collections.abc import Sequence
from itertools import zip_longest

import msgspec

from zlayer.errors import DataPlaneError, FormatTooNewError
from zlayer.node.dataplane import layout
from zlayer.node.dataplane.counters import CACHE_RESULTS, PROTOCOLS, REASONS, TLS_VERSIONS

METHODS = ("?", "GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH")
PHASES = ("routed", "chosen", "connected", "sent", "first_byte", "end")  # in order; each entry names the end of a phase
_FIELD_AT = {name: index for index, name in enumerate(layout.RECORD_FIELDS)}
_BACKEND_KEY = slice(8 * _FIELD_AT["backend_key"], 8 * _FIELD_AT["backend_key"] + 8)  # the fields before it are u64


class Request(msgspec.Struct, frozen=True):
    """One request, TCP connection or UDP session from the flight recorder.

    Times are in µs since the request's head was complete; None: the request did not reach this phase.
    """

    start_ns: int  # CLOCK_MONOTONIC
    endpoint_key: int
    backend_key: int
    bytes_in: int
    bytes_out: int
    trace_id: str  # hex; also the request's id if the client sent none; empty for a UDP session or TCP connection
    span_id: str
    parent_id: str  # empty: none
    request_hash: int
    head_us: int
    routed_us: int | None
    chosen_us: int | None
    connected_us: int | None
    sent_us: int | None
    first_byte_us: int | None
    end_us: int | None
    status: int
    method: str
    protocol: str
    tls: str
    reason: str  # empty: no failure
    attempts: int
    is_sampled: bool
    is_pooled: bool
    is_cut: bool
    client: str
    host: str
    target: str
    target_bytes: int  # of the whole target, of which `target` may be the beginning
    cache: str = ""  # what the cache did; empty: it took no part


class Recorder:
    """A read-only view of the flight recorder."""

    def __init__(self, descriptor: int) -> None:
        """Takes ownership of the descriptor. Raises FormatTooNewError, DataPlaneError."""
        self._descriptor = descriptor
        raw = os.pread(descriptor, layout.RECORDER_HEADER.size, 0).ljust(layout.RECORDER_HEADER.size, b"\0")
        head = dict(zip(layout.RECORDER_HEADER_FIELDS, layout.RECORDER_HEADER.unpack(raw), strict=True))
        if head["magic"] == layout.RECORDER_MAGIC and head["version"] > layout.RECORDER_VERSION:
            raise FormatTooNewError(
                f"the data plane's flight recorder has version {head['version']}",
                why=f"this build reads up to {layout.RECORDER_VERSION}",
                fix="upgrade zlayer as well as zlayer-dataplane",
            )
        is_sound = head["magic"] == layout.RECORDER_MAGIC and head["slot_bytes"] == layout.RECORD.size
        if not is_sound or head["size_bytes"] > os.fstat(descriptor).st_size:
            raise DataPlaneError("the data plane's flight recorder is not readable", why="wrong magic or size")
        self._slots: int = head["slots"]
        self._stride: int = head["lane_stride"]
        self._lanes: int = head["lanes"]
        self._first: int = head["size_bytes"] - self._lanes * self._stride

    def close(self) -> None:
        """Close the descriptor."""
        os.close(self._descriptor)

    def requests(self, backends: frozenset[int] | None = None) -> list[Request]:
        """Return all recorded requests, unordered. `backends`: only those sent to backends with these keys."""
        raws = (raw for lane in range(self._lanes) for raw in self._read(lane))
        if backends is None:
            return [decode_request(raw) for raw in raws]
        keys = {key.to_bytes(8, "little") for key in backends}
        return [decode_request(raw) for raw in raws if raw[_BACKEND_KEY] in keys]

    def counts(self) -> list[int]:
        """Return how many requests each data thread has recorded since its start."""
        offsets = (self._first + lane * self._stride for lane in range(self._lanes))
        return [int.from_bytes(os.pread(self._descriptor, 8, offset), "little") for offset in offsets]

    def read_between(self, before: Sequence[int], after: Sequence[int], limit: int) -> tuple[list[bytes], bool]:
        """Return the records between two results of `counts`, and whether these are all. Of more than about `limit`,
        return each thread's newest."""
        new = [max(0, now - then) for now, then in zip_longest(after, before, fillvalue=0)]
        size, total, records = layout.RECORD.size, sum(new), []
        for lane, end in enumerate(after):
            number = end - min(new[lane], self._slots, 1 + new[lane] * limit // max(1, total))
            start = self._first + lane * self._stride
            while number < end:
                count = min(end - number, self._slots - number % self._slots)
                offset = start + layout.RECORDER_LANE.size + number % self._slots * size
                copy = os.pread(self._descriptor, count * size, offset)
                writing = int.from_bytes(os.pread(self._descriptor, 8, start), "little")
                overwritten = max(0, writing + 1 - self._slots - number)
                records += [copy[at : at + size] for at in range(overwritten * size, len(copy), size)]
                number += count
        return records, len(records) == total

    def _read(self, lane: int) -> list[bytes]:
        """Return one thread's complete records: their sequence number is even and equal in two copies."""
        start = self._first + lane * self._stride
        count = int.from_bytes(os.pread(self._descriptor, 8, start), "little")
        size = layout.RECORD.size
        length = min(count + 1, self._slots) * size  # includes the record that may be half written
        if count == 0:
            return []
        copy = os.pread(self._descriptor, length, start + layout.RECORDER_LANE.size)
        again = os.pread(self._descriptor, length, start + layout.RECORDER_LANE.size)
        records = []
        for offset in range(0, length, size):
            sequence = copy[offset : offset + 8]
            if sequence == again[offset : offset + 8] and sequence[0] % 2 == 0 and any(sequence):
                records.append(copy[offset : offset + size])
        return records


def decode_request(raw: bytes) -> Request:
    """Decode one record. Does not trust the lengths in it."""
    values = layout.RECORD.unpack(raw)

    def of(name: str) -> int:
        value: int = values[_FIELD_AT[name]]
        return value

    def step(name: str) -> int | None:
        value = of(name)
        return None if value == layout.RECORD_NEVER else value

    text: bytes = values[_FIELD_AT["text"]]
    host_at = of("client_bytes")
    target_at = host_at + of("host_bytes")
    trace: bytes = values[_FIELD_AT["trace_id"]]
    parent: bytes = values[_FIELD_AT["parent_id"]]
    return Request(
        start_ns=of("start_ns"),
        endpoint_key=of("endpoint_key"),
        backend_key=of("backend_key"),
        bytes_in=of("bytes_in"),
        bytes_out=of("bytes_out"),
        trace_id=trace.hex() if any(trace) else "",
        span_id=values[_FIELD_AT["span_id"]].hex(),
        parent_id=parent.hex() if any(parent) else "",
        request_hash=of("request_hash"),
        head_us=of("head_us"),
        routed_us=step("routed_us"),
        chosen_us=step("chosen_us"),
        connected_us=step("connected_us"),
        sent_us=step("sent_us"),
        first_byte_us=step("first_byte_us"),
        end_us=step("end_us"),
        status=of("status"),
        method=METHODS[of("method")] if of("method") < len(METHODS) else "?",
        protocol=PROTOCOLS.get(of("protocol"), "?"),
        tls=TLS_VERSIONS.get(of("tls"), "?"),
        reason="" if of("reason") == 0 else REASONS.get(of("reason"), str(of("reason"))),
        attempts=of("attempts"),
        cache=CACHE_RESULTS.get(of("cache") - 1, ""),
        is_sampled=bool(of("flags") & layout.RECORD_SAMPLED),
        is_pooled=bool(of("flags") & layout.RECORD_POOLED),
        is_cut=bool(of("flags") & layout.RECORD_CUT),
        client=text[:host_at].decode("latin-1"),
        host=text[host_at:target_at].decode("latin-1"),
        target=text[target_at : target_at + of("kept_bytes")].decode("latin-1"),
        target_bytes=of("target_bytes"),
    )


def request_hash(request_id: str) -> int:
    """Return the hash by which the flight recorder stores a client's request id: 64-bit FNV-1a."""
    value = 0xCBF29CE484222325
    for byte in request_id.encode():
        value = (value ^ byte) * 0x100000001B3 % 2**64
    return value
