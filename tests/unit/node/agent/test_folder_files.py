"""How restored files move into a host folder that has others."""

import os
from pathlib import Path

import pytest

from zlayer.base.volume_paths import mount_without_links, open_folder
from zlayer.node.agent import has_files
from zlayer.node.agent.data.folder_files import place_staged

STAGED, FORMER = ".zlayer-new/files", ".zlayer-former-1"


def write(folder: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def read(folder: Path) -> dict[str, str]:
    return {str(file.relative_to(folder)): file.read_text() for file in folder.rglob("*") if file.is_file()}


def test_empty_subfolders_and_staged_files_do_not_count(tmp_path: Path) -> None:
    (tmp_path / "a/b").mkdir(parents=True)
    write(tmp_path / STAGED, {"half": ""})
    assert not has_files(tmp_path)
    assert not has_files(tmp_path / "missing")
    write(tmp_path, {"a/b/c": ""})
    assert has_files(tmp_path)


def test_newer_files_stay_except_those_of_a_database(tmp_path: Path) -> None:
    newer = {"app.db-wal": "2", "pg/base/2": "2"}
    write(tmp_path, {"photo": "2", "same": "1", "app.db": "2", "pg/PG_VERSION": "17", **newer})
    restored = {"same": "1", "app.db": "1", "pg/PG_VERSION": "17", "pg/base/1": "1"}
    write(tmp_path / STAGED, restored)
    assert place_staged(tmp_path, FORMER)
    replaced = {"app.db": "2", "pg/PG_VERSION": "17", **newer}
    assert read(tmp_path) == {"photo": "2", **restored, **{f"{FORMER}/{name}": replaced[name] for name in replaced}}


def test_a_link_in_the_folder_is_not_followed(tmp_path: Path) -> None:
    folder, outside = tmp_path / "folder", tmp_path / "outside"
    write(outside, {"note": "outside"})
    write(folder / STAGED, {"inner/note": "restored"})
    (folder / "inner").symlink_to(outside)
    place_staged(folder, FORMER)
    assert (read(outside), (folder / "inner/note").read_text()) == ({"note": "outside"}, "restored")


@pytest.mark.root
def test_a_program_that_writes_by_path_follows_no_link(tmp_path: Path) -> None:
    write(tmp_path, {"folder/note": "", "outside/note": ""})
    (tmp_path / "folder/link").symlink_to(tmp_path / "outside")
    with open_folder(tmp_path / "folder") as folder:
        mount = mount_without_links(folder)
    if mount is None:
        pytest.skip("a mount that ignores symbolic links needs Linux 5.14")
    try:
        Path(f"/proc/self/fd/{mount}/note").write_text("restored")
        with pytest.raises(OSError, match="symbolic links"):
            Path(f"/proc/self/fd/{mount}/link/note").write_text("restored")
    finally:
        os.close(mount)
