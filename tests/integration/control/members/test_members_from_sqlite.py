"""A server's state moves from SQLite into its own etcd: completely, or not at all."""

import asyncio
import os
import signal
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import msgspec
import pytest
from rig.control.pebble import free_ports

from zlayer.base.clock import SteadyClock
from zlayer.base.paths import Paths
from zlayer.config import Config, StoreLimits
from zlayer.control.members import finish_store_change, process, read_member, select_store, stop_member
from zlayer.control.members.command_core import MemberFiles
from zlayer.control.members.conversion import convert_to_etcd
from zlayer.control.members.local_member import write_member
from zlayer.errors import HostError, MissingToolError
from zlayer.model.cluster import MemberRecord
from zlayer.model.ids import NodeId
from zlayer.store import OwnStore, SqliteStore

CLOCK = SteadyClock()
COUNT = 50


def member_record(store_port: int, peer_port: int) -> MemberRecord:
    return MemberRecord(
        node=NodeId("n1"),
        cluster="c1",
        host="127.0.0.1",
        began_with=(),
        store_port=store_port,
        peer_port=peer_port,
    )


def config_in(folder: Path) -> Config:
    return Config(data_dir=str(folder / "data"), run_dir=str(folder / "run"))


async def move(folder: Path, record: MemberRecord) -> None:
    config = config_in(folder)
    paths = Paths.of(config)
    async with SqliteStore(paths.store, CLOCK, config.store) as old:
        await convert_to_etcd(paths, old, record, config.store)
    await finish_store_change(paths, config.store)


async def values(store: OwnStore) -> list[bytes]:
    return [kv.value for kv in (await store.range("k/")).items]


@pytest.fixture
async def place(tmp_path: Path) -> AsyncIterator[Path]:
    """A folder with a store of some records. An etcd that still runs there at the end is stopped."""
    config = config_in(tmp_path)
    async with SqliteStore(Paths.of(config).store, CLOCK, config.store) as old:
        for number in range(COUNT):
            await old.put(f"k/{number:02}", b"%d" % number)
    yield tmp_path
    await stop_member(Paths.of(config), config.store)


async def test_the_records_move_and_etcd_outlives_the_control_process(place: Path) -> None:
    config = config_in(place)
    paths = Paths.of(config)
    await move(place, member_record(*free_ports(2)))
    pid = MemberFiles(paths.member).pid.read_text()
    assert (paths.store.exists(), paths.store.with_name("store.sqlite.before-cluster").exists()) == (False, True)
    for turn in range(2):
        store = select_store(paths, CLOCK, config)
        await store.open()
        assert await values(store) == [b"%d" % number for number in range(COUNT)]
        assert await store.revision() > COUNT + turn
        await store.put("last", b"")
        await store.close()
        os.kill(int(pid), 0)
    assert MemberFiles(paths.member).pid.read_text() == pid


async def test_a_killed_etcd_is_restarted(place: Path) -> None:
    config = config_in(place)
    paths = Paths.of(config)
    await move(place, member_record(*free_ports(2)))
    store = select_store(paths, CLOCK, config)
    await store.open()
    try:
        os.kill(int(MemberFiles(paths.member).pid.read_text()), signal.SIGKILL)
        assert len(await values(store)) == COUNT
    finally:
        await store.close()


async def test_a_member_whose_disk_was_emptied_never_starts(place: Path) -> None:
    config = config_in(place)
    paths = Paths.of(config)
    files = MemberFiles(paths.member)
    files.data.mkdir(parents=True)
    write_member(files.record, msgspec.structs.replace(member_record(*free_ports(2)), id="8e9e05c52164694d"))
    files.authority.write_text("")
    with pytest.raises(HostError, match="copy of the store is missing"):
        await select_store(paths, CLOCK, config).open()
    assert not files.pid.exists()


async def test_without_an_etcd_program_nothing_is_changed(place: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(place))
    monkeypatch.setattr(process, "_FOLDERS", str(place))
    with pytest.raises(MissingToolError, match="etcd is not installed"):
        await move(place, member_record(1, 2))
    assert not Paths.of(config_in(place)).member.exists()


async def test_a_port_in_use_leaves_the_old_store(place: Path) -> None:
    port, peer_port = free_ports(2)
    taken = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", port)
    config = msgspec.structs.replace(config_in(place), store=StoreLimits(call_timeout_s=1.0))
    paths = Paths.of(config)
    async with taken, SqliteStore(paths.store, CLOCK, config.store) as old:
        with pytest.raises(HostError, match=r"etcd does not start.*address already in use"):
            await convert_to_etcd(paths, old, member_record(port, peer_port), config.store)
        assert len(await values(old)) == COUNT
    assert not paths.member.exists()


# -- interrupted moves -------------------------------------------------------------------------------------------------

MOMENTS: dict[str, Callable[[MemberFiles], Path]] = {
    "authority": lambda files: files.authority,
    "process": lambda files: files.pid,
    "data": lambda files: files.data / "member" / "wal",
    "record": lambda files: files.record,
}


def kill_when(there: Path, words: list[str]) -> None:
    """Run this file as a program, and kill it as soon as the path `there` exists."""
    env = {**os.environ, "PYTHONPATH": str(Path(__file__).parents[3])}
    child = subprocess.Popen([sys.executable, __file__, *words], start_new_session=True, env=env)
    try:
        deadline = time.monotonic() + 60
        while not there.exists():
            assert child.poll() is None, "it ended before the moment came"
            assert time.monotonic() < deadline
            time.sleep(0.001)
    finally:
        child.kill()
        child.wait()


@pytest.mark.parametrize("moment", MOMENTS)
@pytest.mark.long
async def test_a_move_killed_at_any_moment_leaves_one_complete_store(place: Path, moment: str) -> None:
    config = config_in(place)
    paths = Paths.of(config)
    awaited = MOMENTS[moment](MemberFiles(paths.member))
    await asyncio.to_thread(kill_when, awaited, [str(place), *map(str, free_ports(2))])
    await finish_store_change(paths, config.store)
    assert (read_member(paths) is not None) is (moment == "record")
    store = select_store(paths, CLOCK, config)
    await store.open()
    try:
        assert len(await values(store)) == COUNT
    finally:
        await store.close()
    assert paths.store.exists() is not paths.member.exists()


if __name__ == "__main__":
    asyncio.run(move(Path(sys.argv[1]), member_record(int(sys.argv[2]), int(sys.argv[3]))))
