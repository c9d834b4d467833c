"""The files of a build's control group, in folders that stand for the cgroup file systems."""

from pathlib import Path

import pytest

from zlayer.errors import RuntimeFailedError
from zlayer.node.builds.control_group import BuildGroup
from zlayer.node.builds.limits_core import BuildLimits
from zlayer.node.runtime.cgroups.cgroups import Hierarchies

LIMITS = BuildLimits(cpu_millicores=2000, memory_bytes=1 << 30)
V1 = ("cpu.cfs_quota_us", "cpu.shares", "cpu.idle", "memory.limit_in_bytes", "pids.max", "blkio.bfq.weight")
V2 = (
    "cpu.max",
    "cpu.weight",
    "cpu.idle",
    "memory.max",
    "memory.low",
    "memory.swap.max",
    "memory.oom.group",
    "pids.max",
    "io.weight",
)


def make_files(folder: Path, names: tuple[str, ...]) -> dict[str, Path]:
    folder.mkdir(parents=True, exist_ok=True)
    for name in names:
        (folder / name).touch()
    return {name: folder / name for name in names}


def test_a_group_of_v2_has_all_limits(tmp_path: Path) -> None:
    files = make_files(tmp_path / "zl-build", V2)
    members = BuildGroup("zl", Hierarchies({}, tmp_path)).create(LIMITS)
    assert members == (tmp_path / "zl-build" / "cgroup.procs",)
    values = ["200000 100000", "1", "1", str(1 << 30), "0", "0", "1", "4096", "default 1"]
    assert [files[name].read_text() for name in V2] == values


def test_groups_of_v1_have_all_limits_also_beside_v2(tmp_path: Path) -> None:
    mounts = {name: tmp_path / name for name in ("cpu", "memory", "pids", "blkio")}
    files: dict[str, Path] = {}
    for controller, mount in mounts.items():
        files |= make_files(mount / "zl-build", tuple(name for name in V1 if name.startswith(controller)))
    (unified := tmp_path / "unified").mkdir()
    members = BuildGroup("zl", Hierarchies(mounts, unified)).create(LIMITS)
    assert members == tuple(mount / "zl-build" / "cgroup.procs" for mount in (*mounts.values(), unified))
    assert [files[name].read_text() for name in V1] == ["200000", "10", "1", str(1 << 30), "4096", "1"]


@pytest.mark.parametrize("is_v1", [False, True])
def test_a_build_uses_half_of_the_cpus_and_leaves_the_kernel_threads_alone(tmp_path: Path, is_v1: bool) -> None:
    for cpu in range(4):  # two physical cores with two CPUs each
        topology = tmp_path / f"system/cpu/cpu{cpu}/topology"
        topology.mkdir(parents=True)
        (topology / "thread_siblings_list").write_text(f"{cpu % 2},{cpu % 2 + 2}\n")
    (tmp_path / "system/cpu/possible").write_text("0-39\n")
    unbound = make_files(tmp_path / "virtual/workqueue", ("cpumask",))["cpumask"]
    unbound.write_text("ff,ffffffff\n")
    mount = tmp_path / "cpuset"
    (mount / "zl-build").mkdir(parents=True)
    (mount / "cpuset.mems").write_text("0\n")
    (mount / "cpuset.cpus").write_text("0-3\n")
    files = make_files(mount / "zl-build", (*V1, *V2, "cpuset.cpus", "cpuset.mems"))
    controllers = dict.fromkeys(("cpu", "memory", "pids", "blkio", "cpuset"), mount) if is_v1 else {}
    group = BuildGroup("zl", Hierarchies(controllers, mount), tmp_path / "system/cpu")

    group.create(LIMITS)
    assert files["cpuset.cpus"].read_text().strip() == "1,3"
    assert files["cpuset.mems"].read_text().strip() == ("0" if is_v1 else "")
    assert files["cpu.cfs_quota_us" if is_v1 else "cpu.max"].read_text() == ("-1" if is_v1 else "max 100000")
    assert files["cpu.idle"].read_text() == ""
    assert unbound.read_text() == "ff,ffffffff\n"


@pytest.mark.parametrize(
    ("name", "limited", "lifted"),
    [("io.max", "8:0 wbps=33554432", "8:0 wbps=max"), ("blkio.throttle.write_bps_device", "8:0 33554432", "8:0 0")],
)
async def test_writes_to_disks_are_limited_on_request(tmp_path: Path, name: str, limited: str, lifted: str) -> None:
    for disk, device, sectors in (("sda", "8:0", "4096"), ("loop0", "7:0", "0")):
        files = make_files(tmp_path / "block" / disk, ("dev", "size"))
        files["dev"].write_text(f"{device}\n")
        files["size"].write_text(f"{sectors}\n")
    file = make_files(tmp_path / "zl-build", (name,))[name]
    controllers = {} if name == "io.max" else dict.fromkeys(("pids", "blkio"), tmp_path)
    group = BuildGroup("zl", Hierarchies(controllers, tmp_path), disks=tmp_path / "block")
    for is_limited, expected in ((False, ""), (True, limited), (True, ""), (False, lifted)):
        file.write_text("")
        await group.limit_writes(is_limited=is_limited)
        assert file.read_text() == expected


def test_a_node_that_cannot_limit_memory_builds_nothing(tmp_path: Path) -> None:
    make_files(tmp_path / "zl-build", ("cpu.max", "cpu.weight", "pids.max"))
    with pytest.raises(RuntimeFailedError, match="cannot be limited"):
        BuildGroup("zl", Hierarchies({}, tmp_path)).create(LIMITS)


def test_a_killed_process_is_noticed(tmp_path: Path) -> None:
    group = BuildGroup("zl", Hierarchies({}, tmp_path))
    events = make_files(tmp_path / "zl-build", ("memory.events",))["memory.events"]
    assert not group.has_exceeded_memory()
    events.write_text("max 7\noom 1\noom_kill 0\n")
    assert not group.has_exceeded_memory()
    events.write_text("max 7\noom 1\noom_kill 2\noom_group_kill 1\n")
    assert group.has_exceeded_memory()
