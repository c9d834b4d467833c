"""Features of the SQLite backend alone: its file, its lock, a full disk, corruption."""

import asyncio
import os
import resource
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import apsw
import pytest
from rig.waiting import DEADLINE_S

from zlayer.base.clock import ManualClock
from zlayer.config import StoreLimits
from zlayer.errors import AlreadyRunningError, FormatTooNewError, StoreCorruptError, StoreUnavailableError
from zlayer.store import Put, SqliteStore


def store_in(folder: Path, limits: StoreLimits | None = None) -> SqliteStore:
    return SqliteStore(folder / "data" / "store.sqlite", ManualClock(), limits or StoreLimits())


async def filled(folder: Path, count: int = 200) -> Path:
    async with store_in(folder) as store:
        await asyncio.gather(*(store.put(f"k/{number:04}", b"x" * 1000) for number in range(count)))
    return folder / "data" / "store.sqlite"


async def opens(folder: Path) -> None:
    async with store_in(folder):
        pass


# -- the file ----------------------------------------------------------------------------------------------------------


async def test_every_file_is_for_the_owner_only(tmp_path: Path) -> None:
    async with store_in(tmp_path) as store:
        await store.put("a", b"secret")
        modes = {path.name: path.stat().st_mode & 0o777 for path in (tmp_path / "data").iterdir()}
    assert set(modes) == {"store.sqlite", "store.sqlite-wal", "store.sqlite-shm", "store.sqlite.lock"}
    assert set(modes.values()) == {0o600}


async def test_a_clean_end_leaves_no_log(tmp_path: Path) -> None:
    async with store_in(tmp_path) as store:
        await store.put("a", b"1")
        await store.get("a")
    assert {path.name for path in (tmp_path / "data").iterdir()} == {"store.sqlite", "store.sqlite.lock"}


class RecordedFile(apsw.VFSFile):
    """Forwards all calls and records writes and syncs of the write-ahead log."""

    def __init__(self, name: str | apsw.URIFilename | None, flags: list[int], notes: list[str]) -> None:
        self._notes = (
            notes if str(name and (name if isinstance(name, str) else name.filename())).endswith("-wal") else []
        )
        super().__init__("unix", name, flags)

    def xWrite(self, data: Any, offset: int) -> None:  # noqa: N802 (SQLite's name)
        self._notes.append("write")
        super().xWrite(data, offset)

    def xSync(self, flags: int) -> None:  # noqa: N802 (SQLite's name)
        self._notes.append("sync")
        super().xSync(flags)


class RecordedDisk(apsw.VFS):
    """The default file system of SQLite while it is registered."""

    def __init__(self, notes: list[str]) -> None:
        self._notes = notes
        super().__init__("zt-recorded", "unix", makedefault=True)

    def xOpen(self, name: str | apsw.URIFilename | None, flags: list[int]) -> apsw.VFSFile:  # noqa: N802
        return RecordedFile(name, flags, self._notes)


async def test_a_write_is_acknowledged_only_when_the_disk_has_confirmed_it(tmp_path: Path) -> None:
    notes: list[str] = []
    disk = RecordedDisk(notes)
    try:
        async with store_in(tmp_path) as store:
            notes.clear()
            for number in range(20):
                await store.put(f"k/{number}", b"x" * 3000)
                notes.append("acknowledged")
    finally:
        disk.unregister()
    before = [notes[at - 1] for at, note in enumerate(notes) if note == "acknowledged"]
    assert before == ["sync"] * 20
    assert notes.count("write") >= 40


async def test_one_sync_confirms_many_waiting_writes(tmp_path: Path) -> None:
    notes: list[str] = []
    disk = RecordedDisk(notes)
    try:
        async with store_in(tmp_path) as store:
            notes.clear()
            await asyncio.gather(*(store.put(f"k/{number}", b"x") for number in range(100)))
            syncs = notes.count("sync")
    finally:
        disk.unregister()
    assert 1 <= syncs <= 20


async def test_a_second_store_in_this_process_is_refused(tmp_path: Path) -> None:
    async with store_in(tmp_path):
        with pytest.raises(AlreadyRunningError, match=f"process {os.getpid()} has it open"):
            await opens(tmp_path)
    await opens(tmp_path)


async def test_a_second_process_is_refused(tmp_path: Path) -> None:
    code = (
        "import asyncio, sys, pathlib, zlayer.store as s, zlayer.base.clock as c, zlayer.config as g\n"
        "asyncio.run(s.SqliteStore(pathlib.Path(sys.argv[1]), c.SteadyClock(), g.StoreLimits()).open())\n"
    )
    async with store_in(tmp_path):
        second = await asyncio.to_thread(
            subprocess.run,
            [sys.executable, "-c", code, str(tmp_path / "data" / "store.sqlite")],
            capture_output=True,
            text=True,
            timeout=20,
            check=False,
        )
    assert "AlreadyRunningError" in second.stderr


async def test_the_cluster_epoch_only_grows(tmp_path: Path) -> None:
    async with store_in(tmp_path) as store:
        before = store.cluster_epoch
        assert await store.raise_cluster_epoch() == before + 1
    async with store_in(tmp_path) as store:
        assert store.cluster_epoch == before + 1


async def test_compaction_frees_space_for_new_writes(tmp_path: Path) -> None:
    async with store_in(tmp_path, StoreLimits(keep_revisions=50)) as store:
        for number in range(400):
            await store.put(f"k/{number % 3}", b"x" * 4000)
        await store.compact(await store.revision())
    assert (tmp_path / "data" / "store.sqlite").stat().st_size < 150 * 4096


async def test_compaction_removes_deleted_keys_completely(tmp_path: Path) -> None:
    async with store_in(tmp_path) as store:
        for _ in range(3):
            await store.put("secret", b"word")
            await store.delete("secret")
        await store.compact(await store.revision())
    connection = apsw.Connection(str(tmp_path / "data" / "store.sqlite"))
    assert connection.execute("SELECT count(*) FROM changes").get == 0
    connection.close()


# -- refused files -----------------------------------------------------------------------------------------------------


async def test_a_newer_layout_is_refused_and_left_alone(tmp_path: Path) -> None:
    path = await filled(tmp_path)
    connection = apsw.Connection(str(path))
    connection.execute("UPDATE meta SET value = 99 WHERE name = 'layout'")
    connection.close()
    before = path.read_bytes()
    with pytest.raises(FormatTooNewError, match="has version 99"):
        await opens(tmp_path)
    assert path.read_bytes() == before


async def test_a_foreign_database_is_refused_and_left_alone(tmp_path: Path) -> None:
    path = tmp_path / "data" / "store.sqlite"
    path.parent.mkdir()
    connection = apsw.Connection(str(path))
    connection.execute("CREATE TABLE meta(name, value)")
    connection.close()
    before = path.read_bytes()
    with pytest.raises(StoreCorruptError, match="not a zlayer store"):
        await opens(tmp_path)
    assert path.read_bytes() == before


async def test_an_invalid_file_is_refused_with_advice(tmp_path: Path) -> None:
    path = await filled(tmp_path)
    path.write_bytes(b"garbage " * 1000)
    with pytest.raises(StoreCorruptError) as caught:
        await opens(tmp_path)
    assert "backup" in caught.value.fix
    assert str(path) in caught.value.where


async def test_a_cut_file_is_refused(tmp_path: Path) -> None:
    path = await filled(tmp_path)
    os.truncate(path, path.stat().st_size // 2)
    with pytest.raises(StoreCorruptError):
        await opens(tmp_path)


async def test_a_damaged_page_is_refused(tmp_path: Path) -> None:
    path = await filled(tmp_path)
    content = bytearray(path.read_bytes())
    middle = len(content) // 2 // 4096 * 4096
    content[middle : middle + 4096] = os.urandom(4096)
    path.write_bytes(content)
    with pytest.raises(StoreCorruptError):
        await opens(tmp_path)


async def test_a_log_without_its_database_is_not_deleted(tmp_path: Path) -> None:
    path = await filled(tmp_path)
    log_path = path.with_name(path.name + "-wal")
    log_path.write_bytes(b"the last writes")
    path.unlink()
    with pytest.raises(StoreCorruptError, match="missing or empty"):
        await opens(tmp_path)
    assert log_path.read_bytes() == b"the last writes"


async def test_a_folder_instead_of_the_file_is_refused(tmp_path: Path) -> None:
    (tmp_path / "data" / "store.sqlite").mkdir(parents=True)
    with pytest.raises(StoreUnavailableError, match="cannot open the store"):
        await opens(tmp_path)


async def test_a_refused_file_is_not_left_locked(tmp_path: Path) -> None:
    path = await filled(tmp_path)
    good = path.read_bytes()
    path.write_bytes(b"garbage " * 1000)
    with pytest.raises(StoreCorruptError):
        await opens(tmp_path)
    path.write_bytes(good)
    async with store_in(tmp_path) as store:
        assert len((await store.range("")).items) == 200


# -- a full disk -------------------------------------------------------------------------------------------------------


@contextmanager
def no_file_may_grow_beyond(size_bytes: int) -> Iterator[None]:
    """Limit the size of files with setrlimit(2): writes beyond it fail with EFBIG, a real I/O error without root.
    Python ignores SIGXFSZ."""
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size_bytes, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


async def fill_until_refused(store: SqliteStore) -> set[str]:
    """Run concurrent transactions with two keys each until one is refused; return the acknowledged ones."""
    done: set[str] = set()
    for turn in range(1000):
        names = [f"{turn:04}-{number}" for number in range(8)]
        results = await asyncio.gather(
            *(store.txn((), (Put(f"a/{n}", b"x" * 5000), Put(f"b/{n}", b"x" * 5000))) for n in names),
            return_exceptions=True,
        )
        done |= {name for name, result in zip(names, results, strict=True) if not isinstance(result, BaseException)}
        refused = [result for result in results if isinstance(result, BaseException)]
        if refused:
            assert all(isinstance(error, StoreUnavailableError) for error in refused), refused
            return done
    raise AssertionError("the disk never filled up")


async def check_whole(store: SqliteStore, done: set[str]) -> None:
    """Check that exactly the acknowledged transactions exist, with both keys, and that the history agrees."""
    items = (await store.range("")).items
    assert {kv.key for kv in items} == {f"{half}/{name}" for name in done for half in "ab"}
    start = 2
    async with asyncio.timeout(DEADLINE_S), store.watch("", from_revision=start) as batches:
        received = [await anext(batches) for _ in done]
    assert [batch.revision for batch in received] == list(range(start, start + len(done)))
    assert all(len(batch.events) == 2 for batch in received)


async def test_an_io_error_leaves_no_partial_write_and_recovers(tmp_path: Path) -> None:
    async with store_in(tmp_path) as store:
        with no_file_may_grow_beyond(1 << 20):
            done = await fill_until_refused(store)
            assert len(done) > 20
            await check_whole(store, done)
        await store.txn((), (Put("a/after", b"1"), Put("b/after", b"1")))
        await check_whole(store, done | {"after"})
    async with store_in(tmp_path) as store:
        await check_whole(store, done | {"after"})


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system of 4 MiB."""
    mount = tmp_path / "small"
    mount.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=4m,mode=0700", "zt-store-full", str(mount)], check=True)
    try:
        yield mount
    finally:
        subprocess.run(["umount", str(mount)], check=True)


@pytest.mark.root
async def test_a_full_disk_leaves_no_partial_write_and_recovers(small_disk: Path) -> None:
    ballast = small_disk / "ballast"
    ballast.write_bytes(b"\0" * (2 << 20))
    async with store_in(small_disk) as store:
        done = await fill_until_refused(store)
        with pytest.raises(StoreUnavailableError, match="disk is full"):
            await store.txn((), [Put(f"big/{number}", os.urandom(200_000)) for number in range(5)])
        await check_whole(store, done)
        ballast.unlink()
        await store.txn((), (Put("a/after", b"1"), Put("b/after", b"1")))
        await check_whole(store, done | {"after"})
    async with store_in(small_disk) as store:
        await check_whole(store, done | {"after"})


async def test_a_full_disk_at_the_start_is_reported(tmp_path: Path) -> None:
    with no_file_may_grow_beyond(512), pytest.raises(StoreUnavailableError, match="cannot open the store"):
        await opens(tmp_path)
    await opens(tmp_path)


async def test_a_lock_of_another_tool_is_reported_and_writes_recover(tmp_path: Path) -> None:
    """The other tool holds the file's lock for longer than a caller waits."""
    async with store_in(tmp_path, StoreLimits(call_timeout_s=0.2)) as store:
        await store.put("a", b"1")
        other = apsw.Connection(str(tmp_path / "data" / "store.sqlite"))
        other.execute("BEGIN IMMEDIATE")
        with pytest.raises(StoreUnavailableError, match=r"no answer within 0\.2 s"):
            await store.put("a", b"2")
        other.execute("ROLLBACK")
        other.close()
        async with asyncio.timeout(DEADLINE_S):
            while True:
                try:
                    await store.put("b", b"1")
                    break
                except StoreUnavailableError:
                    continue
