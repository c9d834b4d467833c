"""Backup and restore of volumes on a real disk: the copy is identical, and an incomplete archive changes nothing."""

import contextlib
import os
import random
import subprocess
import threading
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from pathlib import Path

import pytest
from rig.waiting import until

from zlayer.base.files import find_mounts_below, remove_tree
from zlayer.base.paths import Paths
from zlayer.errors import ConflictError, InvalidError, NotFoundError
from zlayer.model.ids import AllocationId
from zlayer.node.agent import NodeVolumes
from zlayer.node.agent.data import moment_copy
from zlayer.node.agent.volumes import leftovers
from zlayer.node.agent.volumes.volume_content import VolumeReplacement, open_volume
from zlayer.node.agent.volumes.volume_mounts import make_volumes
from zlayer.node.runtime import ContainerSpec, Mount

pytestmark = pytest.mark.root
MIB = 1 << 20
KEY, OTHER = ("shop", "data"), ("shop", "copy")


@contextlib.asynccontextmanager
async def no_lock(allocations: Sequence[AllocationId]) -> AsyncIterator[None]:
    yield


@pytest.fixture
def paths(tmp_path: Path) -> Iterator[Paths]:
    found = Paths(tmp_path, tmp_path / "run", tmp_path / "etc")
    yield found
    for place in find_mounts_below(tmp_path):
        subprocess.run(["umount", place], check=True)
    deadline = time.monotonic() + 20
    while str(tmp_path) in subprocess.run(["losetup", "-a"], capture_output=True, text=True, check=True).stdout:
        assert time.monotonic() < deadline, "a loop device is left"
        time.sleep(0.05)


def make(paths: Paths, size_bytes: int | None = None) -> Path:
    folder = paths.volumes.joinpath(*KEY)
    mount = Mount("/data", folder, size_bytes=size_bytes, is_own=True)
    make_volumes(ContainerSpec(id="zl-1", layers=(), argv=(), log_path=paths.data, mounts=(mount,)), paths)
    return folder


def fill(folder: Path) -> None:
    """Create one file of each kind."""
    (folder / "sub").mkdir()
    os.chown(folder / "sub", 70, 71)
    (folder / "sub").chmod(0o2750)
    note = folder / "sub" / "note with a blank\nand a line"
    note.write_text("kept")
    note.chmod(0o640)
    os.chown(note, 70, 0)
    os.utime(note, ns=(10**18, 10**18 + 123456789))
    os.link(note, folder / "again")
    (folder / "link").symlink_to("/etc/passwd")
    os.lchown(folder / "link", 5, 6)
    os.mkfifo(folder / "pipe", 0o622)
    with (folder / "sparse").open("wb") as sparse:
        sparse.seek(8 * MIB)
        sparse.write(b"end")
    os.setxattr(folder / "sparse", "user.color", b"blue\0green")
    os.chown(folder, 999, 998)
    folder.chmod(0o700)


def snapshot_folder(folder: Path) -> dict[str, object]:
    """Return everything by which a program could distinguish two folders."""
    found: dict[str, object] = {}
    for path in [folder, *sorted(folder.rglob("*"))]:
        status = path.lstat()
        content = path.read_bytes() if path.is_file() and not path.is_symlink() else b""
        attributes = {name: os.getxattr(path, name) for name in os.listxattr(path, follow_symlinks=False)}
        kept = (status.st_mode, status.st_uid, status.st_gid, status.st_nlink, status.st_mtime_ns, attributes)
        found[str(path.relative_to(folder))] = (*kept, hash(content), path.readlink() if path.is_symlink() else "")
    return found


def run_script(script: str) -> bytes:
    return subprocess.run(["sh", "-c", script], capture_output=True, check=True).stdout


def names(folder: Path) -> list[str]:
    return sorted(path.name for path in folder.iterdir())


async def pieces(*data: bytes) -> AsyncIterator[bytes]:
    for one in data:
        yield one


async def archive(volumes: NodeVolumes) -> bytes:
    return b"".join([piece async for piece in volumes.read(KEY, ())])


@pytest.mark.parametrize("has_space", [True, False])
async def test_an_archive_has_the_files_of_the_pause_and_a_slow_reader_prolongs_that_only_without_space(
    paths: Paths, monkeypatch: pytest.MonkeyPatch, has_space: bool
) -> None:
    folder = make(paths)
    fill(folder)
    pauses: list[dict[str, object]] = []

    @contextlib.asynccontextmanager
    async def held(_: Sequence[AllocationId]) -> AsyncIterator[None]:
        (folder / "rows").write_text("before the pause")
        pauses.append(snapshot_folder(folder))
        yield
        (folder / "rows").write_text("after the pause")

    if not has_space:
        monkeypatch.setattr(moment_copy, "COPY_BYTES", 0)
    volumes = NodeVolumes(paths, held)
    reading = volumes.read(KEY, (AllocationId("web"),))
    first = await anext(reading)
    assert (folder / "rows").read_text() == ("after the pause" if has_space else "before the pause")
    await volumes.write(OTHER, pieces(first, *[piece async for piece in reading]), is_replaced=False, size_bytes=None)
    assert [snapshot_folder(paths.volumes.joinpath(*OTHER))] == pauses
    assert not list(paths.backup_staging.glob("*"))


async def test_a_restored_copy_is_identical_to_the_volume(paths: Paths) -> None:
    volumes = NodeVolumes(paths, no_lock)
    folder = make(paths)
    fill(folder)
    data = await archive(volumes)
    assert len(data) < MIB  # holes are not transferred
    await volumes.write(OTHER, pieces(data), is_replaced=False, size_bytes=None)
    copy = paths.volumes.joinpath(*OTHER)
    assert snapshot_folder(copy) == snapshot_folder(folder)
    assert (copy / "sparse").stat().st_blocks * 512 < MIB
    assert names(copy.parent) == ["copy", "data"]


async def test_a_restore_replaces_data_only_on_request_and_only_completely(paths: Paths) -> None:
    volumes = NodeVolumes(paths, no_lock)
    folder = make(paths)
    (folder / "old").write_text("x" * 100_000)
    data = await archive(volumes)
    (folder / "old").rename(folder / "newer")
    with pytest.raises(ConflictError, match=r"already has data.*--replace"):
        await volumes.write(KEY, pieces(data), is_replaced=False, size_bytes=None)
    for broken in (data[:-9], data[: len(data) // 2], b"", b"no archive" * 100, data[:50] + b"\0" * 50 + data[100:]):
        with pytest.raises(InvalidError, match="archive"):
            await volumes.write(KEY, pieces(broken), is_replaced=True, size_bytes=None)
    assert names(folder) == ["newer"]
    await volumes.write(KEY, pieces(data[:7], data[7:]), is_replaced=True, size_bytes=None)
    assert names(folder) == ["old"]
    assert names(folder.parent) == ["data"]


async def test_a_volume_with_a_size_keeps_it_and_can_be_restored_in_place(paths: Paths) -> None:
    volumes = NodeVolumes(paths, no_lock)
    folder = make(paths, 16 * MIB)
    (folder / "big").write_bytes(os.urandom(9 * MIB))  # there is no space for a second copy
    data = await archive(volumes)
    (use,) = await volumes.measure([KEY])
    assert use.size_bytes == 16 * MIB
    assert 9 * MIB < (use.used_bytes or 0) < 12 * MIB
    await volumes.write(KEY, pieces(data), is_replaced=True, size_bytes=None)
    make(paths, 16 * MIB)
    assert folder.is_mount()
    assert (folder / "big").stat().st_size == 9 * MIB
    with pytest.raises(ConflictError, match="does not fit"):
        await volumes.write(KEY, pieces(data), is_replaced=True, size_bytes=4 * MIB)
    assert (folder / "big").stat().st_size == 9 * MIB


@pytest.mark.parametrize("packer", ["cat", "gzip -c", "xz -c"])
async def test_archives_of_other_tools_are_accepted(paths: Paths, packer: str) -> None:
    theirs = paths.data / "theirs"
    theirs.mkdir()
    (theirs / "note").write_text("kept")
    data = run_script(f"tar c -C {theirs} note | {packer}")
    await NodeVolumes(paths, no_lock).write(KEY, pieces(data), is_replaced=False, size_bytes=None)
    assert (paths.volumes.joinpath(*KEY) / "note").read_text() == "kept"


async def test_an_archive_cannot_write_outside_of_the_volume(paths: Paths) -> None:
    victim = paths.data / "victim"
    victim.mkdir()
    first = f"cd {paths.data} && mkdir t && ln -s {victim} t/way && tar cf a.tar -C t way && rm t/way"
    more = "mkdir t/way && echo x > t/way/in && tar rf a.tar -C t way/in && tar rPf a.tar ../../../escaped 2>/dev/null"
    run_script(f"{first} && {more}; true")
    data = (paths.data / "a.tar").read_bytes()
    with contextlib.suppress(InvalidError):
        await NodeVolumes(paths, no_lock).write(KEY, pieces(data), is_replaced=False, size_bytes=None)
    assert names(victim) == []


async def test_a_removed_volume_leaves_no_files(paths: Paths) -> None:
    volumes = NodeVolumes(paths, no_lock)
    for size_bytes in (None, 8 * MIB):
        folder = make(paths, size_bytes)
        (folder / "note").write_text("gone")
        await volumes.remove(KEY)
        assert list(paths.volumes.iterdir()) == []
        assert list(paths.disks.glob("data-*")) == []
    with pytest.raises(NotFoundError, match="has no data yet"):
        await archive(volumes)
    await volumes.remove(KEY)
    assert (await volumes.measure([KEY]))[0].used_bytes == 0


@pytest.mark.parametrize("seed", range(4))
async def test_work_on_other_volumes_never_changes_a_running_restore(paths: Paths, seed: int) -> None:
    chance, running = random.Random(seed), {}
    make(paths)
    data = await archive(NodeVolumes(paths, no_lock))
    for step in range(12):
        key = (chance.choice(("shop", "blog")), f"v{step}")
        match chance.choice(("begin", "remove", "write")) if running else "begin":
            case "begin":
                folder = paths.volumes.joinpath(*key)
                running[folder] = VolumeReplacement(folder, chance.choice((None, 8 * MIB)), is_replaced=False), []
            case "remove":
                await NodeVolumes(paths, no_lock).remove(key)
            case "write":
                await NodeVolumes(paths, no_lock).write(key, pieces(data), is_replaced=False, size_bytes=None)
        for replacement, written in running.values():
            written.append(f"part-{step:02}")
            (replacement.folder / written[-1]).mkdir(parents=True)
    for folder, (replacement, written) in running.items():
        replacement.keep()
        assert open_volume(folder)
        assert names(folder) == written


@pytest.mark.parametrize("size_bytes", [None, 8 * MIB])
async def test_leftovers_are_deleted_while_new_work_uses_their_names(paths: Paths, size_bytes, monkeypatch) -> None:
    folder, other, may_delete = make(paths), paths.volumes.joinpath(*OTHER), threading.Event()
    (folder / ".mine.restored").mkdir()  # created by a program in the volume
    (VolumeReplacement(other, size_bytes, is_replaced=False).folder / "half").touch()
    for leftover in (paths.volumes / "gone/.old.removed", paths.backup_staging / "db-1"):
        (leftover / "half").mkdir(parents=True)
    monkeypatch.setattr(leftovers, "remove_tree", lambda path: may_delete.wait(20) and remove_tree(path))
    await leftovers.discard_leftovers(paths)
    replacement = VolumeReplacement(other, None, is_replaced=False)
    (replacement.folder / "whole").touch()
    (paths.backup_staging / "db-2").mkdir()
    may_delete.set()
    await until(lambda: all(thread.name != "leftovers" for thread in threading.enumerate()))
    replacement.keep()
    assert (names(paths.volumes), names(folder.parent)) == (["shop"], ["copy", "data"])
    assert (names(folder), names(other), names(paths.backup_staging)) == ([".mine.restored"], ["whole"], ["db-2"])
