"""How much memory is free for a proof, which kills count against its copy, and who uses a disk."""

from collections import Counter
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from zlayer.base.disk_space import DiskSpace
from zlayer.node.agent import NodeRoom, node_room
from zlayer.node.agent.disk_survey import measure_largest_users
from zlayer.node.agent.machine_meter import find_free_memory
from zlayer.node.runtime import ContainerState, Phase
from zlayer.node.runtime.cgroups.cgroups import Cgroups

COPY = "shop-proof-1"
V1 = {
    "memory.limit_in_bytes": "700",
    "memory.usage_in_bytes": "690",
    "memory.stat": "active_file 0\ntotal_inactive_file 40\ntotal_active_file 20\n",
}
V2 = {"memory.max": "700", "memory.current": "690", "memory.stat": "anon 630\ninactive_file 40\nactive_file 20\n"}


@pytest.mark.parametrize(("files", "free"), [(V1, 70), (V2, 70), (V2 | {"memory.max": "max"}, 5000), ({}, 5000)])
def test_a_control_group_limits_the_free_memory(tmp_path: Path, files: dict[str, str], free: int) -> None:
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    assert find_free_memory(5000, [tmp_path]) == free


@pytest.mark.parametrize(("free_inodes", "first"), [(90, "shop/db"), (0, "shop/web")])
def test_the_largest_user_has_most_of_what_is_scarce(tmp_path: Path, free_inodes: int, first: str) -> None:
    (tmp_path / "db").write_bytes(b"x" * 900_000)
    (tmp_path / "web").mkdir()
    for number in range(80):
        (tmp_path / "web" / str(number)).touch()
    owners = {tmp_path / "db": "shop/db", tmp_path / "web": "shop/web", tmp_path / "missing": "images"}
    space = DiskSpace(total_bytes=1_100_000, free_bytes=100_000, total_inodes=100, free_inodes=free_inodes)
    users = measure_largest_users(owners, tmp_path.stat().st_dev, space)
    assert (users[0][0], {user.name for user in users}) == (first, {"shop/db", "shop/web", "other files"})


@pytest.mark.parametrize(
    ("victim", "has_exited", "is_counted"),
    [(COPY, True, True), (COPY, False, True), ("blog", True, False), ("blog", False, False), ("host", False, False)],
)
async def test_only_a_killed_process_of_the_copy_counts(
    monkeypatch: pytest.MonkeyPatch, victim: str, has_exited: bool, is_counted: bool
) -> None:
    exited, running = Counter({"blog": 2}), Counter[str]()
    monkeypatch.setattr(node_room, "read_small_file", lambda _: f"oom_kill {(exited + running).total()}\n".encode())
    monkeypatch.setattr(NodeRoom, "_read_free_memory", lambda _: 1 << 30)
    monkeypatch.setattr(Cgroups, "oom_kills", lambda _, container_id: running[container_id])
    containers = [ContainerState(name, Phase.RUNNING, {"zlayer.deployment": name}) for name in (COPY, "blog")]
    runtime = Mock(list=AsyncMock(return_value=containers))
    room = NodeRoom(Mock(), "test", runtime, Mock(at=lambda _: AsyncMock()), lambda: exited)
    before = await room.admit("the test", 0, 0, [COPY])
    (exited if has_exited else running)[victim] += 1
    assert (await room.admit("the test", 0, 0, [COPY]) > before) == is_counted
