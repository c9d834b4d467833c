"""The benchmark tools on the real data plane: each kind of load runs and reports a plausible figure."""

import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
from rig.node.image_rig import build

from benchmarks.children import load_tool, load_tools, output_of, raise_descriptors
from benchmarks.plan import ROOT, Contestant, MeasureError, Plan, Sample
from benchmarks.proxy import half_load, tunnel, wrk
from benchmarks.proxy.origin import running_origin
from benchmarks.proxy.peers import Proxy, zlayer
from benchmarks.results import Result
from benchmarks.rounds import run_case
from zlayer.node.dataplane.supervisor import binary_path

pytestmark = pytest.mark.root


@contextmanager
def running_proxy() -> Iterator[Proxy]:
    load_tools()
    with tempfile.TemporaryDirectory(prefix="zt-bench-") as name:
        folder = Path(name) / "zlayer"
        folder.mkdir()
        with running_origin(Path(name)) as port, zlayer(folder, port, "small") as proxy:
            yield proxy


def contestants(proxy: Proxy) -> list[tuple[Contestant, float]]:
    """Return each kind of load with a lower bound of its cost: the system calls alone take more."""
    return [
        (wrk.Measured(proxy, wrk.run_wrk, "/128", 16, 1), 1.0),
        (tunnel.Measured(proxy, 0.5), 1.0),
        (half_load.Measured(proxy, 1000.0, 0.5), 10.0),
    ]


def test_each_kind_of_load_measures_the_data_plane() -> None:
    with running_proxy() as proxy:
        for contestant, least in contestants(proxy):
            sample = contestant.measure()
            assert contestant.name == "zlayer"
            assert sample.figure > least
            assert all(value > 0 for value in sample.beside.values())


def test_two_thousand_concurrent_clients_all_get_a_response() -> None:
    raise_descriptors(2000)
    with running_proxy() as proxy:
        wrk.Measured(proxy, wrk.run_wrk, "/128", 2000, 1).measure()  # raises if any response is not a 200


def test_responses_other_than_200_are_not_measured() -> None:
    with running_proxy() as proxy, pytest.raises(MeasureError, match="zlayer: requests failed"):
        wrk.Measured(proxy, wrk.run_wrk, "/nothing-there", 4, 1).measure()


def test_benchmarks_that_add_routes_run_in_a_separate_namespace(tmp_path: Path) -> None:
    words = ["netlink", "--quick", "--rounds", "1", "--case", "routes-10000", "--out", str(tmp_path)]
    done = subprocess.run(
        [sys.executable, "-m", "benchmarks", *words], cwd=ROOT, capture_output=True, text=True, timeout=25
    )
    assert done.returncode == 0, done.stderr
    [case] = msgspec.json.decode((tmp_path / "netlink.json").read_bytes(), type=Result).cases
    assert case.zlayer.median > 0
    assert set(case.peers) == {"ip-batch", "pyroute2"}
    assert "zb0" not in Path("/proc/net/dev").read_text()


def test_two_builds_can_be_loaded_at_the_same_time(tmp_path: Path) -> None:
    both_started = threading.Barrier(2, timeout=10)  # BrokenBarrierError unless `run_case` measures concurrently

    def contestant(name: str, figure: float) -> Any:
        return SimpleNamespace(name=name, measure=lambda: (both_started.wait(), Sample(figure))[1])

    builds = [contestant("zlayer", 1.0), contestant("earlier", 2.0)]
    case: Any = SimpleNamespace(name="a", unit="s", limit_s=60.0, contestants=lambda _: nullcontext(builds))
    plan = Plan(("a",), 3, False, tmp_path, print, "program", is_together=True)
    assert run_case(case, plan) == [{"zlayer": Sample(1.0), "earlier": Sample(2.0)}] * 3


@pytest.mark.long
def test_an_earlier_build_can_replace_nginx_as_the_reference(tmp_path: Path) -> None:
    words = ["proxy", "--quick", "--rounds", "1", "--case", "p99-half-load", "--earlier", str(binary_path())]
    done = subprocess.run(
        [sys.executable, "-m", "benchmarks", *words, "--out", str(tmp_path)],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=25,
    )
    assert done.returncode == 0, done.stderr
    [case] = msgspec.json.decode((tmp_path / "proxy.json").read_bytes(), type=Result).cases
    assert set(case.peers) == {"earlier"}


@pytest.mark.long
def test_the_floor_of_a_pull_writes_every_blob_and_file(tmp_path: Path) -> None:
    load_tools("pull_floor")
    files = {"app/large": bytes(range(256)) * 5000, "app/empty": b"", "etc/small": b"text"}
    layer = build.make_layer([build.Entry(name, data) for name, data in files.items()])
    (tmp_path / "blob").write_bytes(layer.data)
    (tmp_path / "out").mkdir()
    output = output_of([load_tool("pull_floor"), str(tmp_path / "out"), str(tmp_path / "blob")], timeout_s=20)
    written = [path.read_bytes() for path in (tmp_path / "out").rglob("*") if path.is_file()]
    assert sorted(written) == sorted([layer.data, *files.values()])
    assert set(msgspec.json.decode(output)["cpu_s"]) == {"inflate", "hash", "write"}


@pytest.mark.long
@pytest.mark.timeout(600)
def test_an_update_is_measured_beside_compose_and_swarm(tmp_path: Path) -> None:
    words = ["lifecycle-docker", "--quick", "--rounds", "1", "--case", "stack-update", "--out", str(tmp_path)]
    done = subprocess.run([sys.executable, "-m", "benchmarks", *words], cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    [case] = msgspec.json.decode((tmp_path / "lifecycle-docker.json").read_bytes(), type=Result).cases
    assert set(case.peers) == {"compose", "swarm"}
    assert all(used.median > 0 for used in case.beside["cpu s"].values())


@pytest.mark.long
@pytest.mark.timeout(300)
def test_a_download_takes_at_least_as_long_as_its_link_needs(tmp_path: Path) -> None:
    words = ["visitors", "--rounds", "1", "--case", "fast-download", "--alone", "--out", str(tmp_path)]
    done = subprocess.run([sys.executable, "-m", "benchmarks", *words], cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    [case] = msgspec.json.decode((tmp_path / "visitors.json").read_bytes(), type=Result).cases
    assert case.zlayer.median > 20e6 * 8 / 100e6
    assert not case.peers
