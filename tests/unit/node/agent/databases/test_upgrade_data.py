"""What a node checks and moves in an upgrade of PostgreSQL."""

import os
from pathlib import Path

import msgspec
import pytest

from zlayer.node.agent.data.upgrade_core import ServerFacts, adapt_roles, find_difference, find_obstacle
from zlayer.node.agent.data.upgrade_files import MOVED, find_versions, move_data_folder

OLD = ServerFacts(16, "shop", ("shop",), (), (), (), ("work_mem",), frozenset({"work_mem", "removed"}))
NEW = msgspec.structs.replace(OLD, major=17, known=frozenset({"work_mem"}))


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"closed": ("archive",)}, "archive allows no connections"),
        ({"tablespaces": ("fast",)}, "the tablespace fast"),
        ({"prepared": ("order-1",)}, "order-1 is open"),
        ({"written": ("work_mem", "removed")}, "no longer has the setting removed"),
        ({"login": "postgres"}, "changes from postgres to shop"),
    ],
)
def test_what_a_dump_would_lose_is_an_obstacle(fields, text) -> None:
    assert find_obstacle(OLD, NEW, is_trial=False) is None
    assert text in find_obstacle(msgspec.structs.replace(OLD, **fields), NEW, is_trial=False)[0]


def test_the_roles_are_adapted_to_the_new_server() -> None:
    dump = b"--\n\\restrict a1\nCREATE ROLE shop;\nCREATE ROLE shop2;\nGRANT a TO b GRANTED BY c;\n\\unrestrict a1\n"
    assert adapt_roles(dump, OLD) == b"--\nCREATE ROLE shop2;\nGRANT a TO b GRANTED BY c;\n"
    assert adapt_roles(dump, msgspec.structs.replace(OLD, major=15)).endswith(b"GRANT a TO b;\n")


def test_each_table_must_have_all_its_rows() -> None:
    assert find_difference({"a": 1, "b": 2}, {"a": 1, "b": 2}) == ""
    assert find_difference({"a": 1, "b": 2}, {"a": 2, "b": 1}) == "a has 2 rows instead of 1"
    assert find_difference({"a": 0}, {}) == "a has no rows instead of 0"


def test_data_folders_are_found_without_following_links(tmp_path: Path) -> None:
    volume = tmp_path / "volume"
    for folder in ("volume/18/docker", "volume/linked", "volume/pipe", "volume/odd", "outside"):
        (tmp_path / folder / "global").mkdir(parents=True)
    (volume / "18/docker/PG_VERSION").write_text("18\n")
    (tmp_path / "outside/PG_VERSION").write_text("16\n")
    (volume / "odd/PG_VERSION").write_bytes(b"\xff17")
    (volume / "link").symlink_to(tmp_path / "outside")
    (volume / "linked/PG_VERSION").symlink_to(tmp_path / "outside/PG_VERSION")
    os.mkfifo(volume / "pipe/PG_VERSION")
    assert find_versions(volume) == {("18", "docker"): "18"}


@pytest.mark.parametrize(
    ("before", "after"),
    [("", "18/docker"), ("data", "18/docker"), ("18/docker", "19/docker"), ("data", ""), ("a", "a")],
)
def test_the_files_of_the_data_folder_move_with_it(tmp_path: Path, before: str, after: str) -> None:
    top = tmp_path / MOVED
    (top / before / "data").mkdir(parents=True)
    (top / before / "data/key").write_text("mine")
    if before:
        (top / "upload").write_text("beside")
    move_data_folder(tmp_path, Path(before).parts, Path(after).parts)
    files = {path.relative_to(top) for path in top.rglob("*") if path.is_file()}
    assert files == {Path(after, "data/key"), *([Path("upload")] if before else [])}
