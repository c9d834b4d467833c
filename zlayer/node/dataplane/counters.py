"""Reads the data plane's counters in shared memory (csrc/include/zl/counters.h). Never writes there.

Reads with pread(2), not through a mapping: most pages were never written, and only a mapping would allocate them.
"""

import operator
import os
import struct
from collections.abc import Iterator, Mapping
from pathlib import Path

import msgspec

from zlayer.errors import DataPlaneError, FormatTooNewError
from zlayer.model.edge.histogram import Histogram
from zlayer.node.dataplane import layout

_U64 = struct.Struct("<Q")
_ZEROS = bytes(64 * 1024)
REASONS = {
    value: name.removeprefix("REASON_").lower().replace("_", "-")
    for name, value in sorted(vars(layout).items())
    if name.startswith("REASON_")
}
PROTOCOLS = {
    layout.PROTOCOL_HTTP10: "http/1.0",
    layout.PROTOCOL_HTTP11: "http/1.1",
    layout.PROTOCOL_HTTP2: "h2",
    layout.PROTOCOL_WEBSOCKET: "websocket",
    layout.PROTOCOL_GRPC: "grpc",
    layout.PROTOCOL_TCP: "tcp",
    layout.PROTOCOL_UDP: "udp",
    layout.PROTOCOL_HTTP3: "h3",
}
_TIMEOUTS = f"failures{layout.REASON_BACKEND_TIMEOUT}"
_ABANDONED = f"failures{layout.REASON_CLIENT_GONE}"
_ABANDONED_END = layout.COUNTERS_UPSTREAM_FIELDS.index(_ABANDONED) + 1
_RESULTS_END = layout.COUNTERS_ENDPOINT_FIELDS.index(_TIMEOUTS) + 1
_HOLD_FULL = f"failures{layout.REASON_HOLD_FULL}"
_STATUS_END = layout.COUNTERS_ENDPOINT_FIELDS.index("status5") + 1
_FIRST_BYTES_END = layout.COUNTERS_UPSTREAM_FIELDS.index("first_byte_count") + 1
_HELD_END = layout.COUNTERS_ENDPOINT_FIELDS.index("held_open") + 1
_CACHE_END = layout.COUNTERS_ENDPOINT_FIELDS.index("latency0")
_KEY, _STATUS = map(layout.COUNTERS_ENDPOINT_FIELDS.index, ("key", "status0"))
_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
_BUCKETS = {  # of each histogram: the names of its fields
    name: tuple(f"{name}{index}" for index in range(layout.LATENCY_BUCKETS))
    for name in ("connect", "first_byte", "latency")
}
CACHE_RESULTS = {  # by index in the endpoint's counters
    value - 1: name.removeprefix("CACHE_").lower().replace("_", "-")
    for name, value in vars(layout).items()
    if name.startswith("CACHE_") and name not in ("CACHE_NONE", "CACHE_RESULTS", "CACHE_VERSION")
}
TLS_VERSIONS = {layout.TLS_NONE: "none", layout.TLS_12: "1.2", layout.TLS_13: "1.3"}


class EndpointCounts(msgspec.Struct, frozen=True):
    """One endpoint's counters, summed over the threads."""

    open: int
    status: tuple[int, ...]  # by class; [0]: the client disconnected before a response
    bytes_in: int
    bytes_out: int
    retries: int
    connect_errors: int
    timeouts: int
    own_errors: int
    cut_responses: int
    latency_sum_us: int
    latency_count: int
    latency: tuple[int, ...]  # per bucket
    failures: dict[str, int]  # by reason; this dict and the next two omit zeros
    protocols: dict[str, int]
    tls: dict[str, int]
    retries_denied: int
    ejections: int
    tunnels: int
    open_tunnels: int
    held: int
    held_open: int
    latency_us: Histogram
    first_byte_us: Histogram
    cache: dict[str, int] = {}  # requests by what the cache did
    cache_bytes: int = 0


class BackendCounts(msgspec.Struct, frozen=True):
    """One backend's counters, summed over the threads."""

    requests: int
    status: tuple[int, ...]
    bytes_in: int
    bytes_out: int
    connects: int
    connections: int
    reuses: int
    retries: int
    ejections: int
    connect_sum_us: int
    failures: dict[str, int]
    first_byte_us: Histogram


class Counters:
    """A read-only view of one counters memfd."""

    _descriptor = -1  # set before __init__ can raise, so that __del__ works

    def __init__(self, descriptor: int) -> None:
        """Duplicates the descriptor; the caller still owns it. Raises FormatTooNewError, DataPlaneError."""
        raw = os.pread(descriptor, layout.COUNTERS_HEADER.size, 0).ljust(layout.COUNTERS_HEADER.size, b"\0")
        head = dict(zip(layout.COUNTERS_HEADER_FIELDS, layout.COUNTERS_HEADER.unpack(raw), strict=True))
        if head["magic"] != layout.COUNTERS_MAGIC or head["size_bytes"] > os.fstat(descriptor).st_size:
            raise DataPlaneError("the data plane's counters are not readable", why="wrong magic or size")
        if head["version"] > layout.COUNTERS_VERSION:
            raise FormatTooNewError(
                f"the data plane's counters have version {head['version']}",
                why=f"this build reads up to {layout.COUNTERS_VERSION}",
                fix="upgrade zlayer as well as zlayer-dataplane",
            )
        self._head = head
        self.backend_slots: int = head["backend_slots"]
        self.endpoint_slots: int = head["endpoint_slots"]
        self._descriptor = os.dup(descriptor)

    def close(self) -> None:
        """Close the descriptor."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1

    def __del__(self) -> None:
        self.close()

    @property
    def worker_pid(self) -> int:
        """Return the pid of the serving worker; 0: none."""
        raw = os.pread(self._descriptor, layout.COUNTERS_HEADER.size, 0)
        pid: int = layout.COUNTERS_HEADER.unpack(raw)[layout.COUNTERS_HEADER_FIELDS.index("worker_pid")]
        return pid

    def identity(self) -> str:
        """Return a text that is equal for two views only if they show the same memory."""
        return f"{_BOOT_ID.read_text().strip()}/{os.fstat(self._descriptor).st_ino}"

    # -- keys and slots --------------------------------------------------------------------------------------------

    def backend_keys(self) -> dict[int, int]:
        """Return the slot of every backend in the table, by key."""
        keys: dict[int, int] = {}
        stride = self._head["backend_stride"]
        step = len(_ZEROS) // stride
        for first in range(0, self.backend_slots, step):  # comparing unused parts is twenty times faster than decoding
            size = min(step, self.backend_slots - first) * stride
            raw = os.pread(self._descriptor, size, self._head["backends_offset"] + first * stride)
            if raw != _ZEROS[:size]:
                words = memoryview(raw).cast("Q")[:: stride // 8]  # native order: both processes are local
                keys |= {key: slot for slot, key in enumerate(words.tolist(), first) if key}
        return keys

    def endpoint_keys(self) -> dict[int, int]:
        """Return the slot of every endpoint in the table, by key."""
        raw = os.pread(self._descriptor, self.endpoint_slots * 8, self._head["endpoint_keys_offset"])
        return {key: slot for slot, (key,) in enumerate(_U64.iter_unpack(raw)) if key}

    # -- counters --------------------------------------------------------------------------------------------------

    def open_requests(self, slot: int) -> int:
        """Return the number of open requests at the backend in this slot."""
        return self.backend(slot)["open"]

    def event_streams(self, slot: int, begun_before_ns: int) -> int:
        """Return the open event streams of the backend in this slot, in the threads that have begun no later one."""
        offset = self._head["upstreams_offset"] + slot * self._head["upstream_stride"]
        offset += 8 * layout.COUNTERS_UPSTREAM_FIELDS.index("event_streams")
        threads = (self._words(base + offset, 2) for base in self._thread_bases())
        return sum(count for count, last_ns in threads if last_ns < begun_before_ns)

    def pages(self, slot: int) -> int:
        """Return how many pages browsers asked the backend in this slot for while two versions served."""
        offset = self._head["upstreams_offset"] + slot * self._head["upstream_stride"]
        return self._sum(layout.COUNTERS_UPSTREAM_FIELDS, offset, self.backend(slot)["key"])["pages"]

    def backend(self, slot: int) -> Mapping[str, int]:
        """Return the record that all data threads share about the backend in this slot."""
        offset = self._head["backends_offset"] + slot * self._head["backend_stride"]
        return dict(
            zip(layout.COUNTERS_BACKEND_FIELDS, self._words(offset, len(layout.COUNTERS_BACKEND_FIELDS)), strict=True)
        )

    def upstream(self, slot: int) -> BackendCounts:
        """Return the counters of the backend in this slot, summed over the data threads."""
        key = self.backend(slot)["key"]
        offset = self._head["upstreams_offset"] + slot * self._head["upstream_stride"]
        fields = self._sum(layout.COUNTERS_UPSTREAM_FIELDS, offset, key)
        return BackendCounts(
            requests=fields["requests"],
            status=tuple(fields[f"status{index}"] for index in range(6)),
            bytes_in=fields["bytes_in"],
            bytes_out=fields["bytes_out"],
            connects=fields["connects"],
            connections=fields["connections"],
            reuses=fields["reuses"],
            retries=fields["retries"],
            ejections=fields["ejections"],
            connect_sum_us=fields["connect_sum_us"],
            failures=_by_name(fields, "failures", REASONS),
            first_byte_us=_histogram(fields, "first_byte"),
        )

    def backend_errors(self, slot: int, key: int) -> tuple[int, int, int, int, int]:
        """Return how often the backend `key` in this slot answered 5xx, how many of its requests came from monitors,
        how often its response did not begin in time, its part of the requests that were refused in a rush, and how many
        requests it left unanswered.
        """
        offset = self._head["upstreams_offset"] + slot * self._head["upstream_stride"]
        fields = self._sum(layout.COUNTERS_UPSTREAM_FIELDS[:_ABANDONED_END], offset, key)
        # A retry that repairs a closed connection costs the client nothing, but one after a timeout does
        failed = max(fields["status0"] - fields["retries"], fields[_TIMEOUTS])
        return fields["status5"], fields["monitored"], fields[_TIMEOUTS], fields["refused"], failed + fields[_ABANDONED]

    def backend_results(self, slot: int, key: int) -> tuple[int, int, int, int]:
        """Return how many requests to the backend `key` in this slot have ended, how many of its responses have begun,
        and how many have ended with a status below 500 and with a 5xx."""
        shared = self.backend(slot)
        if shared["key"] != key or not shared["requests"]:
            return 0, 0, 0, 0
        offset = self._head["upstreams_offset"] + slot * self._head["upstream_stride"]
        fields = self._sum(layout.COUNTERS_UPSTREAM_FIELDS[:_FIRST_BYTES_END], offset, key)
        good = sum(fields[f"status{index}"] for index in range(1, 5))
        return shared["requests"] - shared["open"], fields["first_byte_count"], good, fields["status5"]

    def held_requests(self, slot: int) -> tuple[int, int, int]:
        """Return how many requests of the endpoint in this slot have ever waited for a backend, how many wait now, and
        how many were refused because too many waited.
        """
        key = self._words(self._head["endpoint_keys_offset"] + slot * 8, 1)[0]
        offset = self._head["endpoints_offset"] + slot * self._head["endpoint_stride"]
        fields = self._sum(layout.COUNTERS_ENDPOINT_FIELDS[:_HELD_END], offset, key)
        return fields["held"], fields["held_open"], fields[_HOLD_FULL]

    def arrivals(self, slot: int) -> tuple[int, int]:
        """Return how many requests the endpoint in this slot has got, and how many of them are open. The node asks
        every second, so the slot's key is not checked: a new endpoint may show the counts of the one before."""
        offset = self._head["endpoints_offset"] + slot * self._head["endpoint_stride"]
        fields = self._sum(layout.COUNTERS_ENDPOINT_FIELDS[:_STATUS_END], offset, None)
        return sum(fields.values()) % 2**64, fields["open"] % 2**64

    def results(self, slot: int) -> tuple[int, int, int]:
        """Return how many requests of the endpoint in this slot got a status below 500, got a 5xx other than for the
        proxy's timeout, and got no complete answer so far."""
        key = self._words(self._head["endpoint_keys_offset"] + slot * 8, 1)[0]
        offset = self._head["endpoints_offset"] + slot * self._head["endpoint_stride"]
        fields = self._sum(layout.COUNTERS_ENDPOINT_FIELDS[:_RESULTS_END], offset, key)
        answered, timeouts = sum(fields[f"status{index}"] for index in range(1, 5)), fields[_TIMEOUTS]
        return answered, fields["status5"] - timeouts, fields["status0"] + timeouts + fields["open"] % 2**64

    def requests(self, slot: int) -> tuple[int, ...]:
        """Return the key of the endpoint in this slot, its requests, those with a 5xx, and the buckets of their
        latency. Cheaper than `endpoint`."""
        key = self._words(self._head["endpoint_keys_offset"] + slot * 8, 1)[0]
        offset = self._head["endpoints_offset"] + slot * self._head["endpoint_stride"]
        blocks = (self._words(base + offset, _CACHE_END + layout.LATENCY_BUCKETS) for base in self._thread_bases())
        own = [
            (sum(words[_STATUS : _STATUS + 6]), words[_STATUS + 5], *words[_CACHE_END:])
            for words in blocks
            if words[_KEY] == key
        ]
        return (key, *map(sum, zip(*own, strict=True))) if own else (key, 0, 0)

    def cache(self, slot: int) -> tuple[int, dict[str, int]]:
        """Return the stored bytes of the endpoint in this slot, and its requests by what the cache did."""
        key = self._words(self._head["endpoint_keys_offset"] + slot * 8, 1)[0]
        offset = self._head["endpoints_offset"] + slot * self._head["endpoint_stride"]
        fields = self._sum(layout.COUNTERS_ENDPOINT_FIELDS[:_CACHE_END], offset, key)
        return fields["cache_bytes"], _by_name(fields, "cache", CACHE_RESULTS)

    def thread_totals(self) -> dict[str, int]:
        """Return the data threads' own counters, summed. Omits histograms; array elements are name0, name1 …"""
        totals = self._sum(layout.COUNTERS_THREAD_FIELDS, 0, None)
        return {name: value for name, value in totals.items() if not name.startswith("connect")}

    def held_open(self) -> int:
        """Return how many requests wait for a backend now. Cheaper than `thread_totals`: the node asks every second."""
        offset = 8 * layout.COUNTERS_THREAD_FIELDS.index("held_open")
        return sum(self._words(base + offset, 1)[0] for base in self._thread_bases())

    def serving_turns(self) -> tuple[int, int, tuple[int, ...]]:
        """Return the serving worker's pid and start ticks, and the turns of each of its threads; pid 0: none serves."""
        head, offset = self._head, 8 * layout.COUNTERS_THREAD_FIELDS.index("loop_turns")
        for index in range(head["lanes"]):
            words = self._words(head["lanes_offset"] + index * head["lane_stride"], len(layout.COUNTERS_LANE_FIELDS))
            lane = dict(zip(layout.COUNTERS_LANE_FIELDS, words, strict=True))
            if lane["state"] == layout.LANE_SERVING:
                blocks = range(lane["first_block"], lane["first_block"] + lane["blocks"])
                bases = (head["threads_offset"] + block * head["thread_stride"] for block in blocks)
                return lane["pid"], lane["start_ticks"], tuple(self._words(base + offset, 1)[0] for base in bases)
        return 0, 0, ()

    def connect_times(self) -> Histogram:
        """Return how long connecting to backends took, over all backends."""
        return _histogram(self._sum(layout.COUNTERS_THREAD_FIELDS, 0, None), "connect")

    def endpoint(self, slot: int) -> EndpointCounts:
        """Return the counters of the endpoint in this slot, summed over the data threads."""
        key = self._words(self._head["endpoint_keys_offset"] + slot * 8, 1)[0]
        offset = self._head["endpoints_offset"] + slot * self._head["endpoint_stride"]
        fields = self._sum(layout.COUNTERS_ENDPOINT_FIELDS, offset, key)
        latency = _histogram(fields, "latency")
        return EndpointCounts(
            open=fields["open"],
            status=tuple(fields[f"status{index}"] for index in range(6)),
            bytes_in=fields["bytes_in"],
            bytes_out=fields["bytes_out"],
            retries=fields["retries"],
            connect_errors=fields["connect_errors"],
            timeouts=fields["timeouts"],
            own_errors=fields["own_errors"],
            cut_responses=fields["cut_responses"],
            latency_sum_us=fields["latency_sum_us"],
            latency_count=fields["latency_count"],
            latency=latency.counts,
            failures=_by_name(fields, "failures", REASONS),
            protocols=_by_name(fields, "protocols", PROTOCOLS),
            tls=_by_name(fields, "tls", TLS_VERSIONS),
            retries_denied=fields["retries_denied"],
            ejections=fields["ejections"],
            tunnels=fields["tunnels"],
            open_tunnels=fields["open_tunnels"],
            held=fields["held"],
            held_open=fields["held_open"],
            latency_us=latency,
            first_byte_us=_histogram(fields, "first_byte"),
            cache=_by_name(fields, "cache", CACHE_RESULTS),
            cache_bytes=fields["cache_bytes"],
        )

    # -- reading ---------------------------------------------------------------------------------------------------

    def _sum(self, names: tuple[str, ...], offset: int, key: int | None) -> dict[str, int]:
        """Sum the record at `offset` over the blocks of all data threads. `key`: skip blocks whose record has another
        key.
        """
        totals: list[int] = [0] * len(names)
        for base in self._thread_bases():
            words = self._words(base + offset, len(names))
            if key is None or words[names.index("key")] == key:
                totals = list(map(operator.add, totals, words))
        return dict(zip(names, totals, strict=True))

    def _thread_bases(self) -> Iterator[int]:
        return (
            self._head["threads_offset"] + index * self._head["thread_stride"] for index in range(self._count_blocks())
        )

    def _count_blocks(self) -> int:
        """Return how many blocks were ever used: one per data thread of each worker."""
        raw = os.pread(self._descriptor, layout.COUNTERS_HEADER.size, 0)
        used: int = layout.COUNTERS_HEADER.unpack(raw)[layout.COUNTERS_HEADER_FIELDS.index("blocks_used")]
        return used

    def _words(self, offset: int, count: int) -> tuple[int, ...]:
        raw = os.pread(self._descriptor, 8 * count, offset)
        return struct.unpack(f"<{count}Q", raw)


def _histogram(fields: Mapping[str, int], name: str) -> Histogram:
    counts = tuple(map(fields.__getitem__, _BUCKETS[name]))
    return Histogram(counts, fields[f"{name}_sum_us"], layout.LATENCY_STEPS)


def _by_name(fields: Mapping[str, int], field: str, names: Mapping[int, str]) -> dict[str, int]:
    return {text: value for index, text in names.items() if (value := fields[f"{field}{index}"])}
