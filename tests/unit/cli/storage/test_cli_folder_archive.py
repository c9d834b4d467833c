"""The archive that `zlayer volume restore` makes of a folder."""

import os
import subprocess
from pathlib import Path

import pytest

from zlayer.cli.storage.folder_archive import pack_folder
from zlayer.errors import InvalidError


def test_tar_finds_no_difference_to_the_folder(tmp_path: Path) -> None:
    deep = tmp_path / ("é" * 80) / ("b" * 90)
    deep.mkdir(parents=True)
    (deep / "a.yaml").write_bytes(b"a" * 700_001)
    (tmp_path / ".empty").touch(0o600)
    (tmp_path / "link").symlink_to("/nowhere")
    os.link(deep / "a.yaml", tmp_path / "same")
    for path in (tmp_path, *tmp_path.rglob("*")):
        os.utime(path, (1000, 1000), follow_symlinks=False)
    archive = b"".join(pack_folder(tmp_path))
    listed = subprocess.run(["tar", "-dv"], input=archive, cwd=tmp_path, capture_output=True, check=True, timeout=20)
    assert (len(listed.stdout.splitlines()), len(archive) < 800_000) == (7, True)


def test_a_file_that_shrinks_ends_the_archive_with_an_error(tmp_path: Path) -> None:
    (tmp_path / "log").write_text("text")
    pieces = pack_folder(tmp_path)
    next(pieces), next(pieces)  # the headers of the folder and the file
    (tmp_path / "log").write_text("")
    with pytest.raises(InvalidError, match="has changed"):
        list(pieces)
