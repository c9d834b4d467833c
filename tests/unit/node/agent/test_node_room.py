"""How much memory is free for a proof, and who uses a disk."""

from pathlib import Path

import pytest

from zlayer.base.disk_space import DiskSpace
from zlayer.node.agent.disk_survey import measure_largest_users
from zlayer.node.agent.machine_meter import find_free_memory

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
