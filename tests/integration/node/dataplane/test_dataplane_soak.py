"""Half an hour at half of the maximum load, with constant changes: memory stays constant, and nothing is lost or left
open.

ZLAYER_SOAK_S: seconds (1800). ZLAYER_SOAK_JSON: file for the samples. `make soak` runs it.
"""

import asyncio
import json
import os
import random
import statistics
import subprocess
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import msgspec
import pytest
from rig.namespaces import need
from rig.node.dataplane.proxy import (
    Plane,
    backend,
    connected,
    get,
    read_head,
    read_response,
    route,
    routing,
    running_plane,
    until,
)
from rig.seeds import choose_seed

from benchmarks.children import load_tool, load_tools
from benchmarks.plan import SCRATCH
from benchmarks.proxy.origin import running_origin

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.quiet]

SOAK_S = float(os.environ.get("ZLAYER_SOAK_S", "1800"))
SLICE_S = 20.0  # duration of one run of the open-loop client; all have the same rate
SAMPLE_S = 1.0
FLAT = 0.02
CONNECTIONS = 64
MIB = 1 << 20
REST_S = 90.0  # idle connections to backends are closed after 60 s (IDLE_NS in csrc/proxy/exchange/response.c)


class Churn:
    """Actions beside the load. Counts their repetitions, and their failures with the first message."""

    def __init__(self, plane: Plane, origins: list[int], chosen: random.Random) -> None:
        self.plane = plane
        self.origins = origins
        self.chosen = chosen
        self.turns: dict[str, int] = {}
        self.failures: list[str] = []

    async def repeat(self, turn: Callable[[], Awaitable[None]], every_s: float) -> None:
        name = turn.__name__
        while True:
            await asyncio.sleep(self.chosen.uniform(0.5, 1.5) * every_s)
            try:
                async with asyncio.timeout(20):
                    await turn()
            except Exception as exc:
                self.failures.append(f"{name}: {type(exc).__name__}: {exc}")
            self.turns[name] = self.turns.get(name, 0) + 1

    async def swap(self) -> None:
        """Change the backends and the number of routes. One backend always stays."""
        ports = [self.origins[0], *(port for port in self.origins[1:] if self.chosen.random() < 0.5)]
        members = tuple(backend(port) for port in ports)
        extra = [route(*members, service=f"s{n}", path=f"/extra{n}") for n in range(self.chosen.randrange(40))]
        await asyncio.to_thread(self.plane.apply, routing(self.plane.port, route(*members), *extra))

    async def short_connection(self) -> None:
        answer = await get(self.plane.port, "/128")
        assert answer.status == 200, answer.first

    async def pipelined(self) -> None:
        async with connected(self.plane.port) as (reader, writer):
            writer.write(b"GET /128 HTTP/1.1\r\nHost: t\r\n\r\n" * 20)
            for _ in range(20):
                assert (await read_response(reader)).status == 200

    async def large_answer(self) -> None:
        answer = await get(self.plane.port, f"/{MIB}")
        assert len(answer.body) == MIB

    async def leaver(self) -> None:
        """Disconnect in the middle of a large response."""
        async with connected(self.plane.port) as (reader, writer):
            writer.write(f"GET /{MIB} HTTP/1.1\r\nHost: t\r\n\r\n".encode())
            await read_head(reader)
            writer.transport.abort()

    async def half_a_head(self) -> None:
        async with connected(self.plane.port) as (_, writer):
            writer.write(b"GET / HTTP/1.1\r\nHost: t\r\nX: ")
            await writer.drain()
            await asyncio.sleep(self.chosen.uniform(0, 2))

    async def refused(self) -> None:
        async with connected(self.plane.port) as (reader, writer):
            writer.write(b"GET / HTTP/1.1\r\nHost: t\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n")
            assert (await read_response(reader)).status == 400

    async def h2_burst(self) -> None:
        target = f"http://127.0.0.1:{self.plane.port}/128"
        _, text = await output_of(need("h2load", "nghttp2-client"), "-n", "500", "-c", "4", "-m", "16", target)
        assert "500 succeeded, 0 failed" in text, text[-400:]


async def output_of(*argv: str) -> tuple[int, str]:
    """Return exit code and combined output."""
    child = await asyncio.create_subprocess_exec(
        *argv, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT
    )
    text, _ = await child.communicate()
    assert child.returncode is not None
    return child.returncode, text.decode()


@asynccontextmanager
async def churning(churn: Churn) -> AsyncIterator[None]:
    turns = [
        (churn.swap, 0.5),
        (churn.short_connection, 0.05),
        (churn.pipelined, 0.5),
        (churn.large_answer, 1.0),
        (churn.leaver, 0.5),
        (churn.half_a_head, 0.5),
        (churn.refused, 0.5),
        (churn.h2_burst, 5.0),
    ]
    tasks = [asyncio.create_task(churn.repeat(turn, every_s)) for turn, every_s in turns]
    try:
        yield
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def full_load(port: int) -> float:
    """Return the requests per second that the data plane can serve now."""
    argv = [need("wrk", "wrk"), "-t1", f"-c{CONNECTIONS}", "-d3s", f"http://127.0.0.1:{port}/128"]
    text = subprocess.run(argv, check=True, capture_output=True, text=True, timeout=20).stdout
    return float(next(line for line in text.splitlines() if "Requests/sec" in line).split()[1])


async def half_load(port: int, rate: float, until: float, found: dict[str, float]) -> None:
    """Run the open-loop client repeatedly until the time is over. Any failure fails the test."""
    place = ["127.0.0.1", str(port), "/128", str(CONNECTIONS), f"{rate:.0f}"]
    while (left_s := until - time.monotonic()) > 1:
        code, text = await output_of(load_tool("open_loop"), *place, f"{min(SLICE_S, left_s):.1f}", "7")
        assert code == 0, text
        found["requests"] += json.loads(text)["requests"]


def memory_kib(pid: int) -> int:
    """Return the private resident memory (proc(5), smaps_rollup)."""
    lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    return sum(int(line.split()[1]) for line in lines if line.startswith(("Private_Clean", "Private_Dirty")))


def descriptors(pid: int) -> int:
    return sum(1 for _ in Path(f"/proc/{pid}/fd").iterdir())


class Sample(msgspec.Struct, array_like=True):
    at_s: float
    memory_kib: int
    descriptors: int


async def sample(pid: int, samples: list[Sample]) -> None:
    begun = time.monotonic()
    while True:
        await asyncio.sleep(SAMPLE_S)
        samples.append(Sample(time.monotonic() - begun, memory_kib(pid), descriptors(pid)))


async def left_open(pid: int, unused: int) -> int:
    """Return how many more descriptors are open than before the load, after idle connections were closed.

    The number under load says little, because it depends on the machine's speed how many backend connections are kept.
    """
    with suppress(AssertionError):  # the caller reports the result
        await until(lambda: descriptors(pid) <= unused, within_s=REST_S)
    return descriptors(pid) - unused


def write_result(result: dict[str, object]) -> None:
    """Write the result to the file ZLAYER_SOAK_JSON."""
    if path := os.environ.get("ZLAYER_SOAK_JSON"):
        Path(path).write_text(json.dumps(result) + "\n")


@pytest.mark.timeout(SOAK_S + REST_S + 120)
async def test_half_an_hour_of_load_leaves_no_memory_or_descriptors_behind() -> None:
    seed = choose_seed()
    load_tools()
    with running_origin(SCRATCH) as one, running_origin(SCRATCH) as two, running_plane() as plane:
        plane.serve(route(backend(one), backend(two)))
        pid = plane.hello().worker_pid
        unused = descriptors(pid)
        rate = await asyncio.to_thread(full_load, plane.port) / 2
        churn = Churn(plane, [one, two], random.Random(seed))
        samples: list[Sample] = []
        found = {"requests": 0.0}
        sampler = asyncio.create_task(sample(pid, samples))
        async with churning(churn):
            await half_load(plane.port, rate, time.monotonic() + SOAK_S, found)
        sampler.cancel()
        left = await left_open(pid, unused)
        assert plane.hello().worker_pid == pid
    tenth = max(2, len(samples) // 10)
    early, late = samples[tenth : 2 * tenth], samples[-tenth:]
    grown = statistics.median(one.memory_kib for one in late) / statistics.median(one.memory_kib for one in early) - 1
    fds = [statistics.median(one.descriptors for one in part) for part in (early, late)]
    result = {
        "seconds": SOAK_S,
        "seed": seed,
        "rate": round(rate),
        "requests": int(found["requests"]),
        "turns": churn.turns,
        "failures": churn.failures[:20],
        "memory_growth": round(grown, 4),
        "descriptors": fds,
        "left_open": left,
        "samples": msgspec.to_builtins(samples),
    }
    print(json.dumps({**result, "samples": len(samples)}))
    write_result(result)
    assert churn.failures == []
    assert abs(grown) <= FLAT, grown
    assert left == 0, left
