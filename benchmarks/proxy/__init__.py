"""The HTTP proxy compared with nginx, haproxy, caddy and Varnish."""

import contextlib
from collections.abc import Iterator
from functools import partial

from benchmarks.children import load_tools, tool
from benchmarks.plan import Case, Notes, Plan
from benchmarks.proxy.control_cost import control_cost
from benchmarks.proxy.h2load import run_h2load
from benchmarks.proxy.half_load import HalfLoad
from benchmarks.proxy.handshakes import Handshakes
from benchmarks.proxy.idle import Idle
from benchmarks.proxy.peers import LOGIN_FIELD, PEERS, VARNISH, versions
from benchmarks.proxy.recorder_cost import recorder_cost
from benchmarks.proxy.syscalls import Syscalls
from benchmarks.proxy.tunnel import Tunnel
from benchmarks.proxy.wrk import ClosedLoop, run_gzip, run_session, run_wrk


def prepare(plan: Plan, notes: Notes) -> None:
    """Build the load generators and find the programs of all contestants. Raises MeasureError."""
    load_tools()
    peers = () if plan.earlier else (*PEERS, VARNISH)
    for program, package in (
        ("wrk", "wrk"),
        ("h2load", "nghttp2-client"),
        *((peer.program, peer.package) for peer in peers),
    ):
        tool(program, package)
    notes.versions |= versions(peers)


class ProxyBench:
    """Each proxy has one worker on one CPU; backend and load generator share the other CPU."""

    cases: tuple[Case, ...] = (
        ClosedLoop("h1-128-c64", "small", body_bytes=128, connections=64),
        Syscalls(),
        ClosedLoop("h1-128-c512", "small", body_bytes=128, connections=512),
        ClosedLoop("h1-post", "small", body_bytes=128, connections=64, run=partial(run_wrk, is_post=True)),
        ClosedLoop("h1-16k", "16k", body_bytes=16 << 10, connections=64),
        ClosedLoop("h1-1m", "1m", body_bytes=1 << 20, connections=16),
        Tunnel(),
        HalfLoad(),
        ClosedLoop("tls13-128", "tls", body_bytes=128, connections=64),
        Handshakes("tls13-handshake", "tls"),
        ClosedLoop("h2-tls-128", "h2", body_bytes=128, connections=8, run=run_h2load),
        ClosedLoop("rules-none", "small", body_bytes=128, connections=64),
        ClosedLoop("rules-headers", "headers", body_bytes=128, connections=64),
        ClosedLoop("auth-basic", "auth", body_bytes=128, connections=64, run=partial(run_wrk, field=LOGIN_FIELD)),
        ClosedLoop("auth-session", "session", body_bytes=128, connections=64, run=run_session),
        ClosedLoop("auth-forward", "ask", body_bytes=128, connections=64),
        *(
            ClosedLoop(name, "gzip", body_bytes=size, connections=64, run=run_gzip, folder="/json")
            for name, size in (("gzip-2k", 2 << 10), ("gzip-20k", 20 << 10), ("gzip-200k", 200 << 10))
        ),
        ClosedLoop("hit-128", "hit", body_bytes=128, connections=64, folder="/fresh"),
        ClosedLoop("hit-16k", "hit-16k", body_bytes=16 << 10, connections=64, folder="/fresh"),
        ClosedLoop("hit-1m", "hit-1m", body_bytes=1 << 20, connections=16, folder="/fresh"),
        *(
            ClosedLoop(
                f"hit-h2-tls-{name}", "hit-h2", body_bytes=size, connections=count, run=run_h2load, folder="/fresh"
            )
            for name, size, count in (("128", 128, 8), ("16k", 16 << 10, 8), ("1m", 1 << 20, 1))
        ),
        ClosedLoop("cache-miss", "miss", body_bytes=128, connections=64),
        ClosedLoop("site-128", "site", body_bytes=128, connections=64, folder="/site"),
        ClosedLoop("site-h2-tls-16k", "site-h2", body_bytes=16 << 10, connections=8, run=run_h2load, folder="/site"),
        Idle("idle-plain", "idle"),
        Idle("idle-tls", "tls"),
    )

    @contextlib.contextmanager
    def opened(self, plan: Plan, notes: Notes) -> Iterator[None]:
        """Also measure the CPU usage of the control process and of the flight recorder."""
        prepare(plan, notes)
        if not plan.earlier and set(plan.cases) == {case.name for case in self.cases}:
            notes.beside["control_process"] = dict(control_cost(plan))
            notes.beside["flight_recorder"] = dict(recorder_cost(plan))
        yield


BENCH = ProxyBench()
