"""Reading and writing control group files, laid out as in the kernel's cgroup-v2.rst."""

import contextlib

import pytest

from zlayer.errors import ConflictError
from zlayer.node.runtime.cgroups.cgroup_limits import shares_of, writes_v1, writes_v2
from zlayer.node.runtime.cgroups.cgroups import Cgroups, Hierarchies
from zlayer.node.runtime.cgroups.statistics import CgroupStatistics
from zlayer.node.runtime.protocol import ResourceLimits, Usage

CONTAINER = "zl-0123456789abcdef"
MIB = 1 << 20
V2 = {
    "cgroup.controllers": "cpu io memory pids\n",
    "cgroup.freeze": "0\n",
    "cpu.stat": "usage_usec 2500000\nuser_usec 2000000\nsystem_usec 500000\nnr_periods 0\nnr_throttled 0\n",
    "cpu.max": "max 100000\n",
    "cpu.weight": "100\n",
    "memory.current": f"{48 * MIB}\n",
    "memory.max": f"{64 * MIB}\n",
    "memory.swap.max": "0\n",
    "memory.stat": f"anon {30 * MIB}\nfile {18 * MIB}\ninactive_file {8 * MIB}\nactive_file {10 * MIB}\n",
    "memory.events": "low 0\nhigh 0\nmax 12\noom 2\noom_kill 1\noom_group_kill 0\n",
    "pids.current": "5\n",
    "pids.max": "100\n",
    "pids.events": "max 3\n",
    "cpu.pressure": "some avg10=12.50 avg60=3.00 avg300=0.10 total=9\nfull avg10=0.00 avg60=0.00 avg300=0.00 total=0\n",
    "io.pressure": "some avg10=0.00 avg60=0.00 avg300=0.00 total=0\nfull avg10=0.00 avg60=0.00 avg300=0.00 total=0\n",
}


@pytest.fixture
def v2(tmp_path):
    """A machine with cgroup v2 alone, with the folder of one container."""
    folder = tmp_path / "zt" / CONTAINER
    folder.mkdir(parents=True)
    for name, text in V2.items():
        (folder / name).write_text(text)
    return Cgroups(Hierarchies({}, tmp_path), "zt"), folder


def test_usage_of_v2(v2):
    cgroups, folder = v2
    cgroups.measure(CONTAINER)
    assert cgroups.usage(CONTAINER, 64 * MIB) == Usage(2_500_000_000, 30 * MIB, 64 * MIB, 5, 3, 12.5, None, 0.0)
    (folder / "pids.current").write_text("6\n")
    assert cgroups.usage(CONTAINER, None).pids == 6  # read by the same open file
    cgroups.close()
    assert cgroups.oom_kills(CONTAINER) == 1
    assert not cgroups.is_frozen(CONTAINER)


@pytest.mark.parametrize("active_mib", [0, 300, 600])
@pytest.mark.parametrize("is_v1", [False, True])
def test_the_file_cache_is_no_usage_on_either_of_the_kernels_lists(tmp_path, is_v1, active_mib):
    prefix = "total_" if is_v1 else ""
    stat = f"{prefix}inactive_file {(600 - active_mib) * MIB}\n{prefix}active_file {active_mib * MIB}\n"
    used = str(610 * MIB)
    files = {"memory.stat": stat, "memory.current": used, "memory.usage_in_bytes": used, "cpuacct.usage": "1"}
    for name, text in (V2 | files).items():
        (tmp_path / name).write_text(text)
    folders = dict.fromkeys(("cpu", "cpuacct", "memory", "pids"), tmp_path)
    with contextlib.closing(CgroupStatistics(is_v1, folders, None)) as statistics:
        assert statistics.read(None).memory_bytes == 10 * MIB


def test_limits_of_v2(v2):
    cgroups, folder = v2
    written = {"memory.max": str(41 * MIB), "memory.swap.max": "0", "cpu.max": "25000 100000", "cpu.weight": "50"}
    for name in (*written, "pids.max"):
        (folder / name).write_text("")
    cgroups.set_limits(
        CONTAINER, ResourceLimits(cpu_millicores=250, cpu_weight=50, memory_bytes=41 * MIB, pids=9), 40 * MIB
    )
    assert {name: (folder / name).read_text() for name in written} == written
    assert (folder / "pids.max").read_text() == "9"


def test_reserved_memory_is_also_reserved_for_the_instance(v2):
    cgroups, folder = v2
    other = folder.with_name("zl-other")
    other.mkdir()
    for group, text in ((folder, "0"), (other, "7"), (folder.parent, "7")):
        (group / "memory.low").write_text(text)
    cgroups.set_limits(CONTAINER, ResourceLimits(reserved_bytes=3, pids=9), 0)
    assert [(group / "memory.low").read_text() for group in (folder, folder.parent)] == ["3", "10"]


def test_a_memory_limit_below_the_usage_is_refused(v2):
    cgroups, folder = v2
    with pytest.raises(ConflictError, match="cannot be limited"):
        cgroups.set_limits(CONTAINER, ResourceLimits(memory_bytes=39 * MIB, pids=9), 40 * MIB)
    assert (folder / "memory.max").read_text() == V2["memory.max"]


def test_each_version_has_its_own_value_for_unlimited():
    free = ResourceLimits(pids=9)
    assert ("memory", "memory.max", "max") in writes_v2(free)
    assert ("cpu", "cpu.max", "max 100000") in writes_v2(free)
    assert ("cpu", "cpu.cfs_quota_us", "-1") in writes_v1(free, MIB, limits_swap=True)


@pytest.mark.parametrize(("wanted", "first"), [(2 * MIB, "memory.memsw"), (None, "memory.memsw"), (1, "memory.limit")])
def test_on_v1_the_limit_with_swap_is_never_below_the_memory_limit(wanted, first):
    writes = writes_v1(ResourceLimits(memory_bytes=wanted, pids=9), MIB, limits_swap=True)
    assert writes[0][1].startswith(first)


def test_a_weight_of_100_equals_the_default_shares():
    assert (shares_of(1), shares_of(100), shares_of(10_000)) == (10, 1024, 102_400)
