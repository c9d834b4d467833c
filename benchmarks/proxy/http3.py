"""HTTP/3 beside nginx 1.26, haproxy 3.0 and Caddy."""

import contextlib
import json
from collections.abc import Iterator
from functools import partial

from benchmarks.children import LOAD_CPU, load_tool, load_tools, output_of
from benchmarks.plan import Case, MeasureError, Notes, Plan
from benchmarks.proxy import prepare
from benchmarks.proxy.handshakes import Handshakes
from benchmarks.proxy.idle import Idle
from benchmarks.proxy.peers import Proxy
from benchmarks.proxy.wrk import ClosedLoop, LoadRun


def run_requests(proxy: Proxy, path: str, connections: int, seconds: int, *, streams: int) -> LoadRun:
    """Keep so many streams of each connection busy. Raises MeasureError."""
    argv = ["taskset", "-c", str(LOAD_CPU), load_tool("h3_clients"), "requests", "127.0.0.1", str(proxy.port), path]
    found = json.loads(output_of([*argv, str(connections), str(streams), str(seconds)], timeout_s=seconds + 40))
    requests, took_s = found["requests"], found["seconds"]
    if found["body_bytes"] != requests * int(path.removeprefix("/")):
        raise MeasureError(f"{requests} responses of {path} had {found['body_bytes']} bytes")
    return LoadRun(requests, took_s, ("mean ms", 1000 * took_s * connections * streams / requests))


class Http3Bench:
    """Each proxy has one worker on one CPU; backend and load generator share the other CPU."""

    cases: tuple[Case, ...] = (
        ClosedLoop("h3-128", "h3", body_bytes=128, connections=8, run=partial(run_requests, streams=32)),
        ClosedLoop("h3-16k", "h3-16k", body_bytes=16 << 10, connections=8, run=partial(run_requests, streams=8)),
        ClosedLoop("h3-1m", "h3-1m", body_bytes=1 << 20, connections=4, run=partial(run_requests, streams=1)),
        Handshakes("h3-handshake", "h3"),
        Idle("h3-idle", "h3"),
    )

    @contextlib.contextmanager
    def opened(self, plan: Plan, notes: Notes) -> Iterator[None]:
        """Build the origin and the load generator, and find the programs. Raises MeasureError."""
        prepare(plan, notes)
        load_tools("h3_clients")
        yield


BENCH = Http3Bench()
