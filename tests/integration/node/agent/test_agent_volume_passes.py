"""Copies of a folder that programs change meanwhile."""

import asyncio
import contextlib
import os
import random
import shutil
import threading
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest

from zlayer.base import system_calls
from zlayer.base.changed_blocks import DigestCache
from zlayer.cli.docker.folder_passes import FolderPasses
from zlayer.errors import InvalidError
from zlayer.model.storage.volume_moves import PassStart
from zlayer.node.agent.volumes.volume_passes import list_copy, read_changes, summarize_files, write_changes

MIB = 1 << 20

pytestmark = pytest.mark.root


async def copy_changes(source: Path, target: Path, since: float, *, is_last: bool = False) -> PassStart:
    async with contextlib.aclosing(
        read_changes(source, await list_copy(target, DigestCache()), since, is_last=is_last)
    ) as pieces:
        start = msgspec.json.decode(await anext(pieces), type=PassStart)
        await write_changes(target, pieces)
    return start


def change_something(folder: Path, chance: random.Random) -> None:
    """Create, change, rename or remove a random file or folder, as programs do."""
    entries = sorted(folder.rglob("*"))
    folders = [folder, *(path for path in entries if path.is_dir() and not path.is_symlink())]
    files = [path for path in entries if path.is_file() and not path.is_symlink()]
    new = chance.choice(folders) / chance.choice(["a", "b c", "d\ne", "f ", "g", "-h", "[i]*", "\\j", "é"])
    old = chance.choice(entries or [folder])
    match chance.randrange(15):
        case 0 | 1 if not new.exists() and not new.is_symlink():
            new.mkdir()
        case 2 | 3 if not new.is_dir():
            new.write_bytes(chance.randbytes(chance.randrange(9000)))
        case 4 if files:
            with chance.choice(files).open("r+b") as file:  # the size stays
                file.write(b"x")
        case 5 if files and not new.exists() and not new.is_symlink():
            os.link(chance.choice(files), new)
        case 6 if not new.exists() and not new.is_symlink():
            new.symlink_to(chance.choice(["a", "/etc", "../a", "nothing"]))
        case 7 if old != folder and old not in new.parents and not new.is_dir() and not old.is_dir():
            old.rename(new)
        case 8 if old != folder and old not in new.parents and not new.exists():
            old.rename(new)
        case 9 if old != folder:
            shutil.rmtree(old) if old.is_dir() and not old.is_symlink() else old.unlink()
        case 10 if files:
            os.chown(chance.choice(files), chance.randrange(9), 5)
        case 11 if files:
            os.truncate(chance.choice(files), chance.randrange(100_000))
        case 12 if not new.is_dir():
            new.write_bytes(chance.randbytes(64) * chance.randrange(16_000, 40_000))
        case 13 | 14 if large := [path for path in files if path.stat().st_size > MIB]:
            with chance.choice(large).open("r+b") as file:
                file.seek(chance.randrange(3 * MIB))
                file.write(chance.randbytes(99_999))


async def copy_from_outside(passes: FolderPasses, target: Path, cache: DigestCache, *, is_last: bool = False) -> None:
    """Copy as `zlayer import docker` does."""
    copied = await list_copy(target, cache)
    pieces = await asyncio.to_thread(lambda: [*passes.read(copied, is_last=is_last)])

    async def sent() -> AsyncIterator[bytes]:
        for piece in pieces:
            yield piece

    await write_changes(target, sent())
    passes.accept()


@pytest.mark.parametrize("seed", [1, pytest.param(range(2, 30), marks=pytest.mark.long)])
@pytest.mark.parametrize("is_outside", [False, True])
async def test_the_last_pass_makes_the_copy_equal(tmp_path: Path, seed: int | range, *, is_outside: bool) -> None:
    for one in [seed] if isinstance(seed, int) else seed:
        chance = random.Random(one)
        source, target = tmp_path / f"source{one}", tmp_path / f"target{one}"
        source.mkdir()
        target.mkdir()
        for _ in range(60):
            with contextlib.suppress(OSError):
                change_something(source, chance)
        since, is_over = 0.0, threading.Event()

        def change_until_over(folder: Path = source, chance: random.Random = chance, ended=is_over) -> None:
            while not ended.wait(0.002):
                with contextlib.suppress(OSError):
                    change_something(folder, chance)

        passes, cache = FolderPasses(source, is_compressed=one % 2 == 0), DigestCache()
        writing = asyncio.create_task(asyncio.to_thread(change_until_over))
        try:
            for _ in range(3):
                with contextlib.suppress(InvalidError):  # a folder became a file; the next pass repairs that
                    if is_outside:
                        await copy_from_outside(passes, target, cache)
                    else:
                        since = (await copy_changes(source, target, since)).started_at
        finally:
            is_over.set()
            await writing
        if is_outside:
            await copy_from_outside(passes, target, cache, is_last=True)
        else:
            await copy_changes(source, target, since, is_last=True)
        assert await summarize_files(target) == await summarize_files(source)
        difference = await asyncio.create_subprocess_exec("diff", "-r", "--no-dereference", source, target)
        assert await difference.wait() == 0


async def test_a_machine_without_pidfd_sends_its_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(system_calls, "_libc", object())
    for name in ("source", "target"):
        (tmp_path / name).mkdir()
    (tmp_path / "source" / "a").write_text("1")
    passes = FolderPasses(tmp_path / "source", is_compressed=True)
    await copy_from_outside(passes, tmp_path / "target", DigestCache(), is_last=True)
    assert (tmp_path / "target" / "a").read_text() == "1"
