"""history-*, log-search: what the history costs, and how fast it answers."""

import asyncio
import contextlib
import random
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec
from rig.node.dataplane.proxy import backend, route, routing
from rig.samples import samples

from benchmarks.children import child, free_port, listens, tool, wait_until
from benchmarks.plan import MeasureError, Plan, Sample
from zlayer.base.clock import SteadyClock
from zlayer.config import ProxyLimits
from zlayer.model.ids import AllocationId
from zlayer.model.node import NodeRecord
from zlayer.model.orders import DeploymentVersion, NodeOrders
from zlayer.model.past_logs import LogRange
from zlayer.model.security.certificates import NodeCertificates
from zlayer.node.agent.machine_meter import MachineMeter
from zlayer.node.dataplane import DataPlane
from zlayer.node.history import HistoryRecorder, add_answers, plan_query
from zlayer.node.history.file import open_history
from zlayer.node.history.ledger import Ledger
from zlayer.node.history.paths_core import Paths, PathSums, sum_paths
from zlayer.node.history.sums_core import (
    ALL,
    DAY_S,
    MACHINE,
    MINUTE_S,
    PATHS_KEPT_S,
    SUMS_KEPT_S,
    Sums,
    start_of,
    sum_minute,
    sum_period,
)
from zlayer.node.runtime import AttemptLog, PastLogs
from zlayer.node.runtime.logs.log_records import format_record

SERVICES = 20
RATE = 200  # requests per second of each service in the generated month
NEW_PATHS = """
function request()
  local word = ("......"):gsub(".", function() return string.char(math.random(97, 122)) end)
  return wrk.format("GET", "/" .. word .. "/128", {Host = "s" .. math.random(0, SERVICES - 1) .. ".test"})
end
"""
NGINX = "daemon off; pid {0}/pid; events {{}} http {{ access_log off; server {{ listen 127.0.0.1:{1}; return 200; }} }}"


@contextlib.contextmanager
def open_cpu(plan: Plan) -> Iterator[Callable[[], Sample]]:
    """Percent of a CPU that the recorder takes beside a saturated proxy."""
    yield lambda: _measure_recorder(plan, SERVICES)


@contextlib.contextmanager
def open_disk(plan: Plan) -> Iterator[Callable[[], float]]:
    """MB for 30 days."""
    folder = _write_month(plan, SERVICES)
    yield lambda: _size_mb(folder)


@contextlib.contextmanager
def open_day(plan: Plan) -> Iterator[Callable[[], Sample]]:
    """Wall ms for a day of a whole deployment."""
    folder = _write_month(plan, SERVICES)
    yield lambda: _with_cpu(lambda: _read_day_ms(folder, SERVICES, ""))


@contextlib.contextmanager
def open_growth(plan: Plan) -> Iterator[Callable[[], Sample]]:
    """The largest factor by which a cost grows with ten times the services."""
    folders = {count: _write_month(plan, count) for count in (SERVICES, 10 * SERVICES)}

    def perform() -> Sample:
        small, large = (
            (_measure_recorder(plan, count).figure, _size_mb(folder), _read_day_ms(folder, count, "s0"))
            for count, folder in folders.items()
        )
        factors = {name: large[index] / small[index] for index, name in enumerate(("cpu", "disk", "day"))}
        return Sample(max(factors.values()), factors)

    yield perform


@contextlib.contextmanager
def open_search(plan: Plan) -> Iterator[Callable[[], Sample]]:
    """Wall seconds for 20 files of 10 MB."""
    past, path, now = PastLogs(plan.folder / "past"), plan.folder / "1.log", time.time()
    line = format_record(now, "stdout", "INFO GET /products/4711 HTTP/1.1 200 3 ms, from a browser with a long name")
    chunk = line * 69 + line.replace(b" F ", b" P ")  # conmon splits a line at each 8 KiB of buffered output
    for attempt in range(20):
        path.write_bytes(chunk * (10**7 // len(chunk) + 1) + format_record(now, "stderr", "PaymentError"))
        names = {"deployment": "shop", "service": "web", "run": "", "allocation": AllocationId("a")}
        past.keep(AttemptLog(path=path, created_at=1.0, replica=1, attempt=attempt, **names))

    def perform() -> float:
        begun = time.monotonic()
        found = past.read(LogRange(deployment="shop", created_at=1.0, lines=10_000, contains="paymenterror"), ())
        if len(found) != 20:
            raise MeasureError(f"the search found {len(found)} of 20 lines")
        return time.monotonic() - begun

    yield lambda: _with_cpu(perform)


def _with_cpu(perform: Callable[[], float]) -> Sample:
    begun_s = time.process_time()
    return Sample(perform(), {"cpu ms": 1e3 * (time.process_time() - begun_s)})


def _measure_recorder(plan: Plan, count: int) -> Sample:
    folder, port = Path(tempfile.mkdtemp(dir=plan.folder)), free_port()
    (folder / "nginx.conf").write_text(NGINX.format(folder, port))
    (folder / "paths.lua").write_text(NEW_PATHS.replace("SERVICES", str(count)))
    with child([tool("nginx", "nginx-light"), "-e", "stderr", "-c", f"{folder}/nginx.conf"], folder / "nginx.log"):
        wait_until(lambda: listens(port), "nginx to listen", folder / "nginx.log")
        return asyncio.run(_record_minute(folder, port, count))


async def _record_minute(folder: Path, origin: int, count: int) -> Sample:
    clock, port, names = SteadyClock(), free_port(), [f"s{number}" for number in range(count)]
    plane = DataPlane(folder / "proxy", ProxyLimits(), clock)
    recorder = HistoryRecorder(folder / "history", plane, clock, tuple, MachineMeter(folder, clock).read_average)
    replica = msgspec.structs.replace(backend(origin), revision=1)
    routes = routing(port, *(route(replica, service=name, hosts=(f"{name}.test",)) for name in names))
    declared = tuple(("test", name) for name in names)
    recorder.note_orders(NodeOrders(revision=1, assignments=(), routing=routes, services=(), declared=declared))
    await plane.start()
    try:
        await plane.apply(routes, NodeCertificates())
        load = [tool("wrk", "wrk"), "-t1", "-c8", "-d80", "-s", f"{folder}/paths.lua", f"http://127.0.0.1:{port}"]
        with child(load, folder / "wrk.log"):
            await recorder.turn()
            begun, begun_cpu_s = clock.now(), time.process_time()
            for _ in range(12):
                await recorder.turn()
            percent = 100 * (time.process_time() - begun_cpu_s) / (clock.now() - begun)
        rows = (await recorder.read(plan_query(begun - 60, clock.now(), clock.now(), has_paths=False))).points.values()
        rate = sum(row.requests - row.errors for row in rows) / (clock.now() - begun)
        if rate < 1000:
            raise MeasureError(f"{rate:.0f} requests per second do not fill the recorder's sample")
        return Sample(percent, {"requests/s": rate})
    finally:
        await recorder.close()
        await plane.shutdown(0.0)
        plane.close()


def _write_month(plan: Plan, count: int) -> Path:
    folder, chance, now = Path(tempfile.mkdtemp(dir=plan.folder)), random.Random(1), int(time.time())
    services = [f"shop/s{number}" for number in range(count)]
    names = [f"GET /api/{''.join(chance.choices('abcdefghilmnoprstu', k=9))}/*" for _ in range(25)]

    def sums(every_s: int) -> Sums:
        latency = {bucket: chance.randint(1, every_s * RATE // 50) for bucket in range(50, 150)}
        usage = Sums(cpu_s=chance.random(), memory_bytes=10**8, pressure=(1, 2, 3), revision=7, note="4be1f07")
        row = sum_minute([usage, Sums(counted_s=every_s, requests=sum(latency.values()), errors=5, latency=latency)])
        return row if every_s == MINUTE_S else sum_period([row])

    def paths(every_s: int) -> Paths:
        table = {name: PathSums() for name in names}
        for index, row in enumerate(table.values()):
            # Each third of the paths leads by another measure, so that all are stored
            share, median_us, error_share = ((2.0, 3000, 0.0), (0.5, 30_000, 0.05), (0.5, 300_000, 0.0))[index % 3]
            for _ in range(int(every_s * RATE / len(table) * share * chance.uniform(0.5, 1.5))):
                took_us = int(median_us * chance.lognormvariate(0, 0.7))
                row.count(1, took_us, is_error=chance.random() < error_share, revision=7)
        return sum_paths([table])

    with open_history(folder) as file:
        kinds = ((file.sums, SUMS_KEPT_S, sums, (*services, ALL, MACHINE)), (file.paths, PATHS_KEPT_S, paths, services))
        for rows, lengths, generate, all_series in kinds:
            for every_s, kept_s in lengths.items():
                row = generate(every_s)  # rows are compressed one by one, so equal ones save nothing
                for at in range(start_of(now - kept_s, every_s), now, every_s):
                    for series in all_series:
                        rows.write(series, every_s, {at: row})
    return folder


def _size_mb(folder: Path) -> float:
    return sum(path.stat().st_size for path in folder.iterdir()) / 1e6


def _read_day_ms(folder: Path, count: int, service: str) -> float:
    ledger, now, node = Ledger(folder), time.time(), samples(NodeRecord, is_full=False, given={})[0]
    ledger.set_services({f"shop/s{number}": DeploymentVersion("shop") for number in range(count)})
    query = msgspec.structs.replace(
        plan_query(now - DAY_S, now, now, has_paths=True), deployment="shop", service=service
    )
    begun = time.monotonic()
    answer = ledger.read(query)
    view = add_answers(query, [(node, msgspec.json.decode(msgspec.json.encode(answer), type=type(answer)))], now)
    if len(view.points) < 280 or b"GET /api" not in msgspec.json.encode(view):
        raise MeasureError("the day is incomplete")
    return 1e3 * (time.monotonic() - begun)
