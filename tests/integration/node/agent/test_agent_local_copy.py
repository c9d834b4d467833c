"""The local copy of a volume, from which a backup is uploaded."""

import os
import random
import shutil
import subprocess
import time
from pathlib import Path

import pytest

from zlayer.base.disk_guard import DiskGuard
from zlayer.errors import ConflictError
from zlayer.node.agent.data.local_copy import CLOCK_NS, LocalCopy, copy_to_new_volume, find_secret, survey_volume


def describe(folder: Path) -> dict[str, tuple[object, ...]]:
    found = {}
    for path in (folder, *folder.rglob("*")):
        status = path.lstat()
        content = path.readlink() if path.is_symlink() else path.read_bytes() if path.is_file() else None
        found[str(path.relative_to(folder))] = (status.st_mode, status.st_mtime_ns, status.st_nlink, content)
    return found


def change(volume: Path, outside: Path, chance: random.Random) -> None:
    """Replace a random entry by one of a random kind."""
    entries = sorted(path for path in volume.rglob("*") if not path.is_symlink())
    path = chance.choice([volume, *filter(Path.is_dir, entries)]) / chance.choice(["a", "b", "c\n\udcff"])
    kind = chance.choice(["file", "file", "folder", "folder", "link", "hard link", "pipe", "append", "none"])
    if kind == "append" and not path.is_symlink() and path.is_file():
        with path.open("ab") as file:
            file.write(b"more")
        return
    shutil.rmtree(path) if path.is_dir() and not path.is_symlink() else path.unlink(missing_ok=True)
    files = list(filter(Path.is_file, entries))
    if kind == "file":
        path.write_bytes(chance.randbytes(4))
    elif kind == "folder":
        path.mkdir(0o750)
    elif kind == "link":
        path.symlink_to(outside)
    elif kind == "pipe":
        os.mkfifo(path)
    elif kind == "hard link" and files:
        path.hardlink_to(chance.choice(files))


@pytest.fixture
def folders(tmp_path: Path) -> list[Path]:
    made = [tmp_path / name for name in ("volume", "copy", "outside")]
    for folder in made:
        folder.mkdir()
    return made


def test_a_copy_equals_its_volume_after_any_changes_and_follows_no_link(folders: list[Path]) -> None:
    (volume, target, outside), chance = folders, random.Random(4)
    (outside / "a").write_text("of the machine")
    untouched, copy = describe(outside), LocalCopy(volume, target, ())
    for _ in range(60):
        for _ in range(4):
            change(volume, outside, chance)
        copy.update(since_ns=time.time_ns())
        assert describe(target) == describe(volume)
    assert describe(outside) == untouched


def test_the_second_pass_copies_only_what_has_changed(folders: list[Path]) -> None:
    volume, target, _ = folders
    for name in ("same", "changed", "left-out.wt"):
        (volume / name).write_text("first")
    with (volume / "holes").open("wb") as file:
        file.seek(1 << 30)
        file.write(b"end")
    copy, before = LocalCopy(volume, target, ("*.wt",)), survey_volume(volume, ())
    copy.update(since_ns=time.time_ns() + 2 * CLOCK_NS)
    (target / "same").write_text("not copied again")
    while survey_volume(volume, ()) == before:  # the kernel's clock for files ticks every few milliseconds
        (volume / "changed").write_text("later")
    copy.update(since_ns=0)
    assert [(target / name).read_text() for name in ("same", "changed")] == ["not copied again", "later"]
    assert not (target / "left-out.wt").exists()
    assert ((target / "holes").stat().st_size, (target / "holes").stat().st_blocks < 100) == ((1 << 30) + 3, True)
    with pytest.raises(TimeoutError):
        copy.update(since_ns=0, deadline=0.0)


@pytest.mark.root
def test_a_copy_to_a_new_volume_leaves_the_reserve_free(tmp_path: Path) -> None:
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=10m", "zt-disk", tmp_path], check=True)
    try:
        (tmp_path / "seed").mkdir()
        (tmp_path / "seed/rows").write_bytes(b"x" * 3300 * 1024)
        copy_to_new_volume(tmp_path / "seed", tmp_path / "first", None, DiskGuard(tmp_path))
        with pytest.raises(ConflictError, match="the copy was not done: it needs about 4 MiB"):
            copy_to_new_volume(tmp_path / "seed", tmp_path / "second", None, DiskGuard(tmp_path))
        assert describe(tmp_path / "first") == describe(tmp_path / "seed")
        assert sorted(path.name for path in tmp_path.iterdir()) == ["first", "seed"]
    finally:
        subprocess.run(["umount", tmp_path], check=True)


def test_secrets_and_databases_are_found_in_a_volume_but_not_behind_its_links(tmp_path: Path) -> None:
    volume, values = tmp_path / "volume", [("key", b"another value"), ("db", b"the password")]
    (volume / "deep").mkdir(parents=True)
    (tmp_path / "outside").write_bytes(b"the password")
    (volume / "link").symlink_to(tmp_path / "outside")
    os.mkfifo(volume / "pipe")
    assert find_secret(volume, values) == ""
    (volume / "deep/a\nb").write_bytes(bytes(2**20 - 4) + b"the password")  # in two reads
    assert find_secret(volume, values) == "its file 'deep/a\\nb' has the secret db"
    (volume / "deep/ibdata1").touch()
    assert "'deep/ibdata1' belongs to a database" in find_secret(volume, [])
