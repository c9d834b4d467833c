"""One measurement of one platform, for each case. All raise MeasureError."""

import collections
import contextlib
import os
import re
import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec

from benchmarks.children import output_of, own_pss_bytes, tool, wait_until
from benchmarks.lifecycle.docker.client import ADDRESS, ANSWER_S, Load, wait_for_replicas
from benchmarks.lifecycle.docker.meter import commands_cpu_s
from benchmarks.lifecycle.docker.platforms import Platform
from benchmarks.lifecycle.docker.projects import HEALTH_INTERVAL_S, PORT, REPLICAS, Project
from benchmarks.plan import MeasureError, Sample

AFTER_S = 1.0  # the load continues after a change: a proxy may still use the addresses of removed replicas
BEFORE_KILL_S = 2.0  # a replica has served for a while when it is killed; a crash at the start is another case
WRK_S = 3
MB = 1e6
CPU, FAILED = "cpu s", "failed requests"


def provide(platform: Platform, project: Project) -> None:
    """Replace what the platform runs by the project, unless it runs already, and wait until it answers."""
    if platform.project != project:
        platform.remove()
        platform.deploy(project)
        wait_for_replicas(platform.space, project)


def deploy(platform: Platform, project: Project) -> Sample:
    """Return the seconds from the command's start until each replica has answered through the proxy."""
    platform.remove()
    before_s, begun = _cpu_s(platform), time.monotonic()
    with ThreadPoolExecutor(1) as threads:
        answered_at = threads.submit(_answered_at, platform, project)
        platform.deploy(project)
    sample = Sample(answered_at.result() - begun, {CPU: _cpu_s(platform) - before_s})
    platform.remove()  # its health checks would slow down the next platform
    return sample


def update(platform: Platform, project: Project) -> Sample:
    """Return the seconds from the command's start until the new replicas have answered and the old ones have exited."""
    assert platform.project is not None
    changed = msgspec.structs.replace(project, version=platform.project.version + 1)
    old_pids = platform.app_pids()
    with _under_load(platform, project) as (load, beside), ThreadPoolExecutor(1) as threads:
        begun = time.monotonic()
        exited_at = threads.submit(_exited_at, old_pids)
        platform.update(changed)
        wait_until(lambda: len(load.first_at) == 2 * REPLICAS, "the new replicas", timeout_s=ANSWER_S)
        took_s = max(exited_at.result(), *load.first_at.values()) - begun
    if platform.name == "zlayer" and load.failures:
        raise MeasureError(f"zlayer: {len(load.failures)} requests failed, the first with {load.failures[0]}")
    return Sample(took_s, beside)


def recover(platform: Platform, project: Project) -> Sample:
    """Return the seconds from SIGKILL for one replica until its successor has answered through the proxy."""
    platform.remove()  # all platforms wait longer after a replica's second crash
    provide(platform, project)
    time.sleep(BEFORE_KILL_S)
    with _under_load(platform, project) as (load, beside):
        pid = platform.app_pids()[0]
        begun = time.monotonic()
        os.kill(pid, signal.SIGKILL)
        wait_until(lambda: len(load.first_at) > REPLICAS, "the new replica", timeout_s=ANSWER_S)
    return Sample(max(load.first_at.values()) - begun, beside)


def idle_memory(platform: Platform, _: Project) -> Sample:
    """Return the proportional MB of all processes except the app's."""
    by_program: dict[str, float] = collections.defaultdict(float)
    for pid, program in platform.meter.processes().items():
        if program != "app" and not program.startswith(("runc", "wget")):  # a health check of this moment
            by_program[f"MB of {program}"] += own_pss_bytes(pid) / MB
    return Sample(sum(by_program.values()), by_program)


def idle_cpu(platform: Platform, _: Project) -> Sample:
    """Return the percent of one CPU, in a time with one health check of each replica."""
    before_s, begun = platform.meter.cpu_s(), time.monotonic()
    time.sleep(HEALTH_INTERVAL_S)
    return Sample(100 * (platform.meter.cpu_s() - before_s) / (time.monotonic() - begun))


def request(platform: Platform, project: Project, connections: int) -> Sample:
    """Return the wall µs for each request to the database, and the CPU time of proxy, app and database."""
    url = f"http://{ADDRESS}:{PORT}/{project.names[0]}/row"
    argv = platform.space.enter([tool("wrk", "wrk"), "-t1", f"-c{connections}", f"-d{WRK_S}s", url])
    before_s = platform.meter.cpu_s()
    report = output_of(argv, timeout_s=ANSWER_S)
    used_s = platform.meter.cpu_s() - before_s
    totals = re.search(r"([1-9]\d*) requests in .*Requests/sec: *([\d.]+)", report, re.DOTALL)
    if totals is None or "Non-2xx" in report or "Socket errors" in report:
        raise MeasureError(f"{platform.name}: requests failed: {report}")
    return Sample(1e6 / float(totals[2]), {"cpu µs": 1e6 * used_s / int(totals[1])})


@contextlib.contextmanager
def _under_load(platform: Platform, project: Project) -> Iterator[tuple[Load, dict[str, float]]]:
    """Yield the load once it has reached all replicas, and quantities that are filled in when the context ends."""
    load = Load(platform.space, f"/{project.names[0]}")
    beside: dict[str, float] = {}
    with load.running():
        wait_until(lambda: len(load.first_at) == REPLICAS, f"the replicas of {platform.name}")
        before_s = _cpu_s(platform)
        yield load, beside
        beside[CPU] = _cpu_s(platform) - before_s
        time.sleep(AFTER_S)
    beside |= {FAILED: len(load.failures), "slowest request ms": 1e3 * max(load.durations_s)}


def _cpu_s(platform: Platform) -> float:
    return platform.meter.cpu_s() + commands_cpu_s()


def _answered_at(platform: Platform, project: Project) -> float:
    wait_for_replicas(platform.space, project)
    return time.monotonic()


def _exited_at(pids: list[int]) -> float:
    wait_until(lambda: not any(Path(f"/proc/{pid}").exists() for pid in pids), "the old replicas to exit", None, 60)
    return time.monotonic()
