"""The steps of a volume's move on the two nodes, each with its own folders."""

import contextlib
import os
import shutil
import subprocess
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import msgspec
import pytest
from rig.data.small_disk import small_disk

from zlayer.base.files import find_mounts_below
from zlayer.base.paths import Paths
from zlayer.errors import ConflictError, DiskMissingError, InvalidError, NotFoundError
from zlayer.model.storage.former_data import NodeSurvey
from zlayer.model.storage.volume_moves import PassStart
from zlayer.node.agent import VolumeCopies, doubt_departures
from zlayer.node.agent.volumes.volume_content import open_volume
from zlayer.node.agent.volumes.volume_mounts import make_volumes
from zlayer.node.runtime import ContainerSpec, Mount

pytestmark = pytest.mark.root
MIB = 1 << 20
KEY = ("shop", "data")


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[tuple[Paths, Paths]]:
    yield (
        Paths(tmp_path / "1", tmp_path / "1/run", tmp_path / "1/etc"),
        Paths(tmp_path / "2", tmp_path / "2/run", tmp_path / "2/etc"),
    )
    for place in find_mounts_below(tmp_path):
        subprocess.run(["umount", place], check=True)
    deadline = time.monotonic() + 20
    while str(tmp_path) in subprocess.run(["losetup", "-a"], capture_output=True, text=True, check=True).stdout:
        assert time.monotonic() < deadline, "a loop device is left"
        time.sleep(0.05)


def make(paths: Paths, size_bytes: int | None) -> Path:
    """Create and mount the volume as for a container."""
    folder = paths.volumes.joinpath(*KEY)
    mount = Mount("/data", folder, size_bytes=size_bytes, is_own=True)
    make_volumes(ContainerSpec(id="zl-1", layers=(), argv=(), log_path=paths.data, mounts=(mount,)), paths)
    return folder


def lose_volumes(paths: Paths) -> None:
    for place in find_mounts_below(paths.volumes):
        subprocess.run(["umount", place], check=True)
    shutil.rmtree(paths.volumes / KEY[0])


async def copy(source: VolumeCopies, target: VolumeCopies, since: float, *, is_last: bool = False) -> float:
    async def listed() -> AsyncIterator[bytes]:
        yield await target.list_files(KEY)

    async with contextlib.aclosing(source.read(KEY, listed(), since, is_last=is_last)) as pieces:
        start = msgspec.json.decode(await anext(pieces), type=PassStart)
        await target.write(KEY, pieces)
    return start.started_at


@pytest.mark.parametrize("size_bytes", [None, 16 * MIB])
async def test_a_volume_takes_its_place_and_comes_back(nodes: tuple[Paths, Paths], size_bytes: int | None) -> None:
    here, there = map(VolumeCopies, nodes)
    folder, moved = make(nodes[0], size_bytes), nodes[1].volumes.joinpath(*KEY)
    (folder / "note").write_text("first")
    (folder / "big").write_bytes(bytes(range(256)) * 8192)
    await there.prepare(KEY, 3 * MIB, size_bytes)
    since = await copy(here, there, 0.0)
    (folder / "note").write_text("second")
    with (folder / "big").open("r+b") as file:
        file.write(b"changed")
    await copy(here, there, since, is_last=True)
    assert await here.summarize(KEY, is_copy=False) == await there.summarize(KEY, is_copy=True)

    for step in ("adopt", "disown", "adopt", "adopt"):  # a killed server repeats steps
        await there.finish(KEY, step)
    for _ in range(2):
        await here.finish(KEY, "retire")
    make(nodes[1], size_bytes)
    assert moved.is_mount() == (size_bytes is not None)
    assert (moved / "note").read_text() == "second"
    assert (moved / "big").read_bytes()[:9] == b"changed\7\10"
    assert not folder.exists()

    (moved / "note").write_text("third")
    await here.prepare(KEY, 3 * MIB, size_bytes)
    await copy(there, here, 0.0, is_last=True)
    await here.finish(KEY, "adopt")
    assert (make(nodes[0], size_bytes) / "note").read_text() == "third"
    await here.finish(KEY, "drop former")
    await there.finish(KEY, "retire")
    await there.finish(KEY, "drop former")
    assert [path for path in nodes[1].volumes.rglob("*") if path != moved.parent] == []


@pytest.mark.parametrize("size_bytes", [None, 16 * MIB])
async def test_a_moved_volume_that_is_lost_before_its_first_use_does_not_start_empty(
    nodes: tuple[Paths, Paths], size_bytes: int | None
) -> None:
    here, there = map(VolumeCopies, nodes)
    (make(nodes[0], size_bytes) / "note").write_text("first")
    await there.prepare(KEY, MIB, size_bytes)
    await copy(here, there, 0.0, is_last=True)
    await there.finish(KEY, "adopt")
    for paths in nodes:
        lose_volumes(paths)
        with pytest.raises(DiskMissingError, match="its folder is missing"):
            make(paths, size_bytes)


@pytest.mark.parametrize("size_bytes", [None, 16 * MIB])
async def test_a_volume_that_has_left_does_not_start_empty_for_a_restored_state(
    nodes: tuple[Paths, Paths], size_bytes: int | None
) -> None:
    paths, here = nodes[0], VolumeCopies(nodes[0])
    (make(paths, size_bytes) / "note").write_text("first")
    await here.shift_former(KEY, "a1", "keep volume", None)
    assert await here.survey([KEY], [KEY]) == NodeSurvey(formers=((KEY, "a1"),))
    await here.shift_former(KEY, "a1", "drop", None)
    doubt_departures(paths.disks)
    assert await here.survey([KEY], [KEY]) == NodeSurvey(left=(KEY,))
    with pytest.raises(DiskMissingError, match="its folder is missing"):
        make(paths, size_bytes)
    assert await here.survey([KEY], []) == NodeSurvey()  # a state that knows the move
    make(paths, size_bytes)


async def test_a_standby_starts_again_after_its_incomplete_copy_was_given_up(nodes: tuple[Paths, Paths]) -> None:
    (make(nodes[0], None) / "half").write_text("")
    assert not await VolumeCopies(nodes[0]).shift_former(("other", "data"), "a1", "keep volume", KEY)
    doubt_departures(nodes[0].disks)
    make(nodes[0], None)


async def test_a_copy_needs_free_space_and_a_free_place(nodes: tuple[Paths, Paths]) -> None:
    here, there = map(VolumeCopies, nodes)
    with pytest.raises(ConflictError, match="too full for the volume"):
        await there.prepare(KEY, 1 << 60, None)
    assert not list(nodes[1].volumes.glob("*/*"))
    (make(nodes[1], None) / "old").write_text("released")
    with pytest.raises(ConflictError, match="has other data of this volume"):
        await there.prepare(KEY, 0, None)
    with pytest.raises(NotFoundError, match="has no data yet"):
        await here.summarize(KEY, is_copy=False)
    with pytest.raises(InvalidError, match="not the name of a volume"):
        await here.prepare(("shop", "../data"), 0, None)


@pytest.mark.parametrize("size_bytes", [None, 100 * MIB])
async def test_a_copy_stops_before_its_disk_is_full(nodes: tuple[Paths, Paths], size_bytes: int | None) -> None:
    with small_disk(24) as disk:
        here, there = VolumeCopies(nodes[0]), VolumeCopies(Paths(disk / "2", disk / "run", disk / "etc"))
        (make(nodes[0], size_bytes) / "first").write_bytes(os.urandom(MIB))
        await there.prepare(KEY, 2 * MIB, size_bytes)
        since = await copy(here, there, 0.0)
        (nodes[0].volumes.joinpath(*KEY) / "more").write_bytes(os.urandom(32 * MIB))
        try:
            with pytest.raises(ConflictError, match="the disk is too full for the copy of volume shop/data"):
                await copy(here, there, since, is_last=True)
                await there.summarize(KEY, is_copy=True)  # the file system of a volume with a size writes later
        finally:
            await there.finish(KEY, "drop copy")
        assert [path for path in disk.rglob("*") if path.name != "volumes"] == [disk / "2"]


@pytest.mark.parametrize("size_bytes", [None, 16 * MIB])
async def test_a_standbys_data_takes_the_place_of_the_volume(
    nodes: tuple[Paths, Paths], size_bytes: int | None
) -> None:
    paths, standby = nodes[0], ("shop-db-standby", "data")
    copies, folder = VolumeCopies(paths), make(paths, size_bytes)
    (folder / "old").touch()
    new = paths.volumes.joinpath(*standby)
    mount = Mount("/data", new, size_bytes=size_bytes, is_own=True)
    make_volumes(ContainerSpec(id="zl-2", layers=(), argv=(), log_path=paths.data, mounts=(mount,)), paths)
    (new / "new").touch()
    for _ in range(2):  # the next leader may repeat it
        await copies.take_over(KEY, standby)
        assert open_volume(folder)
        assert [path.name for path in folder.iterdir()] == ["new"]
    await copies.finish(KEY, "drop former")
    with pytest.raises(NotFoundError):
        await copies.take_over(("shop", "other"), standby)
