"""Only files are data."""

import os
from pathlib import Path

import pytest

from zlayer.node.agent import has_files


def create(folder: Path, names: str) -> Path:
    for name in names.split():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        if name.endswith("/"):
            (folder / name).mkdir()
        else:
            (folder / name).touch()
    return folder


@pytest.mark.parametrize(
    "names", ["", "lost+found/#12", "a/b/c/ disk/lost+found/", ".gitkeep a/.gitignore README.md", ".zlayer-former-1/a"]
)
def test_what_a_new_server_has_is_no_data(tmp_path: Path, names: str) -> None:
    assert not has_files(create(tmp_path, names))


@pytest.mark.parametrize("names", ["a", ".env", "lost+found/ a/ b/c/d.jpg", ".gitkeep/a"])
def test_one_file_at_any_depth_is_data(tmp_path: Path, names: str) -> None:
    assert has_files(create(tmp_path, names))


def test_a_missing_folder_has_no_data_unless_it_has_a_disk_image(tmp_path: Path) -> None:
    create(tmp_path, ".sized.ext4")
    assert (has_files(tmp_path / "plain"), has_files(tmp_path / "sized")) == (False, True)


def test_a_link_is_data_and_a_pipe_is_not(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    assert not has_files(tmp_path)
    (tmp_path / "link").symlink_to("nowhere")
    assert has_files(tmp_path)


def test_a_folder_that_cannot_be_read_is_not_empty(tmp_path: Path) -> None:
    (tmp_path / "loop").symlink_to("loop")
    assert has_files(tmp_path / "loop")
    assert has_files(create(tmp_path, "file") / "file")
