"""restic as zlayer runs it: an interrupted backup leaves no snapshot, and a silent target does not block."""

import asyncio
import json
import os
import signal
import socket
import subprocess
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import msgspec
import pytest
from rig.data.rest_target import PASSWORD, USER, rest_server
from rig.data.small_disk import small_disk

from zlayer.base.paths import Paths
from zlayer.errors import DataBackupError
from zlayer.model.storage.data import Repository
from zlayer.node.agent import NodeData
from zlayer.node.agent.data import restic as restic_module
from zlayer.node.agent.data.restic import Restic

LOGIN = {"REST_USER": USER, "REST_PASSWORD": PASSWORD}


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with rest_server(tmp_path_factory.mktemp("target")) as address:
        yield address


def repository(address: str, **credentials: str) -> Repository:
    return Repository(address=address, password="x", credentials=credentials)


async def snapshots(restic: Restic) -> list[str]:
    return [found["short_id"] for found in json.loads(await restic.run("snapshots", "--json"))]


async def test_what_was_saved_can_be_read(server: str, tmp_path: Path) -> None:
    restic, content = Restic(repository(f"{server}read", **LOGIN), tmp_path), os.urandom(3 << 20)
    await restic.prepare(may_create=True)
    async with restic.save("a.dump", ("service:db",)) as saving:
        await saving.write(content)
        stored = await saving.finish_saving()
    assert await snapshots(restic) == [stored.snapshot]
    assert stored.stored_bytes == pytest.approx(len(content), rel=0.01)
    async with restic.read(stored.snapshot, "a.dump") as reading:
        assert b"".join([piece async for piece in reading.read()]) == content
        await reading.finish()


@pytest.mark.parametrize("signal_", [None, signal.SIGINT, signal.SIGKILL])
@pytest.mark.long
async def test_an_interrupted_backup_leaves_no_snapshot(
    server: str, tmp_path: Path, signal_: signal.Signals | None
) -> None:
    restic = Restic(repository(f"{server}interrupted-{signal_}", **LOGIN), tmp_path)
    await restic.prepare(may_create=True)
    with pytest.raises((DataBackupError, EOFError)):
        async with restic.save("a.dump", ()) as saving:
            await saving.write(os.urandom(1 << 20))
            if signal_ is None:
                raise EOFError("the dump has failed")
            os.kill(saving.pid, signal_)
            while True:
                await saving.write(bytes(1 << 20))
    await restic.prepare()
    assert await snapshots(restic) == []
    await restic.run("forget", "--prune", "--keep-last", "1")  # fails if a lock is left


async def test_restic_waits_while_another_one_has_locked_the_repository(tmp_path: Path) -> None:
    restic = Restic(repository(str(tmp_path / "shop")), tmp_path / "cache")
    await restic.prepare(may_create=True)
    first = await save(restic, b"hello")
    with locked(tmp_path / "shop") as unlock:
        working = [asyncio.create_task(save(restic, bytes(3 << 20))), asyncio.create_task(read(restic, first))]
        with pytest.raises(DataBackupError, match="already locked exclusively"):
            await restic.run("snapshots", locked_s=0.0)
        assert not any(task.done() for task in working)
        unlock()
        second, content = await asyncio.gather(*working)
    assert content == b"hello"
    assert await read(restic, str(second)) == bytes(3 << 20)


async def save(restic: Restic, content: bytes) -> str:
    async with restic.save("a.dump", ()) as saving:
        for at in range(0, len(content), 1 << 18):
            await saving.write(content[at : at + (1 << 18)])
        return (await saving.finish_saving()).snapshot


async def read(restic: Restic, snapshot: str) -> bytes:
    async with restic.read(snapshot, "a.dump") as reading:
        content = b"".join([piece async for piece in reading.read()])
        await reading.finish()
    return content


@contextmanager
def locked(folder: Path) -> Iterator[Callable[[], None]]:
    """Pause a restic that has locked the repository; yield what lets it continue."""
    environment = {**os.environ, "RESTIC_REPOSITORY": str(folder), "RESTIC_PASSWORD": "x"}

    def is_locked() -> bool:
        return any("-tmp-" not in path.name for path in (folder / "locks").iterdir())

    deadline = time.monotonic() + 60
    while True:
        assert time.monotonic() < deadline, "restic never had the lock when it was paused"
        process = subprocess.Popen(["restic", "check", "--no-cache"], env=environment, stdout=subprocess.DEVNULL)
        while process.poll() is None and not is_locked():
            with suppress(subprocess.TimeoutExpired):
                process.wait(0.001)
        process.send_signal(signal.SIGSTOP)
        if process.poll() is None and is_locked():  # else it was faster
            break
    try:
        yield lambda: process.send_signal(signal.SIGCONT)
    finally:
        process.send_signal(signal.SIGCONT)
        process.wait(30)


async def test_a_notice_of_the_target_is_not_in_the_result(tmp_path: Path) -> None:
    # restic passes on what rclone prints, as it does a login banner of ssh
    settings = {"RCLONE_CONFIG": str(tmp_path / "missing.conf"), "RCLONE_LOG_LEVEL": "DEBUG"}
    restic = Restic(repository(f"rclone::local:{tmp_path}/nas", **settings), tmp_path / "cache")
    await restic.run("init")
    assert await snapshots(restic) == []


async def test_a_wrong_login_is_reported(server: str, tmp_path: Path) -> None:
    restic = Restic(repository(f"{server}x", **{**LOGIN, "REST_PASSWORD": "hidden"}), tmp_path)
    with pytest.raises(DataBackupError, match="check the credentials") as refused:
        await restic.prepare()
    assert "hidden" not in str(refused.value)


@pytest.mark.root
async def test_a_full_target_is_reported_at_once(tmp_path: Path) -> None:
    with small_disk(8) as disk:
        restic = Restic(repository(str(disk / "shop")), tmp_path, stall_s=20.0)
        await restic.prepare(may_create=True)
        with pytest.raises(DataBackupError, match=r"the target is full: .*no space left"):
            await save(restic, os.urandom(20 << 20))


@pytest.mark.root
async def test_a_full_folder_is_reported_although_restic_reports_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with small_disk(8) as disk:
        restic = Restic(repository(str(disk / "shop")), tmp_path)
        await restic.prepare(may_create=True)
        for name in ("SILENT_S", "CHECK_EVERY_S", "KILL_AFTER_S"):
            monkeypatch.setattr(restic_module, name, 0.2)
        async with restic.save("a.dump", ()) as saving:
            os.kill(saving.pid, signal.SIGSTOP)  # as restic 0.14, which may wait forever after an error
            with pytest.raises(DataBackupError, match="the target is full: no space left"):
                await saving.finish()


async def test_a_target_that_does_not_answer_is_given_up(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        port = silent.getsockname()[1]
        restic = Restic(repository(f"rest:http://127.0.0.1:{port}/"), tmp_path, stall_s=1.0)
        with pytest.raises(DataBackupError, match="made no progress for 1 s"):
            await restic.prepare()


async def test_a_new_recovery_key_replaces_the_password(server: str, tmp_path: Path) -> None:
    before = repository(f"{server}key", **LOGIN)
    await Restic(before, tmp_path).prepare(may_create=True)
    after = msgspec.structs.replace(before, password="y", former_passwords=("z", "x"))
    await Restic(after, tmp_path).prepare()
    assert await snapshots(Restic(msgspec.structs.replace(after, former_passwords=()), tmp_path)) == []
    with pytest.raises(DataBackupError, match="made with another recovery key"):
        await Restic(before, tmp_path).prepare()


async def test_a_kept_password_opens_the_repository_until_it_is_a_former_one(tmp_path: Path) -> None:
    before = repository(str(tmp_path / "shop"))
    await Restic(before, tmp_path).run("init")
    await Restic(msgspec.structs.replace(before, password="y", kept_passwords=("x",)), tmp_path).prepare()
    assert await snapshots(Restic(before, tmp_path)) == []
    after = Restic(msgspec.structs.replace(before, password="y", former_passwords=("x",)), tmp_path)
    await after.update_passwords()
    assert len(json.loads(await after.run("key", "list", "--json"))) == 1


async def test_a_sparse_file_is_restored_with_its_holes(tmp_path: Path) -> None:
    restic, file = Restic(repository(str(tmp_path / "shop")), tmp_path / "cache"), tmp_path / "disk image"
    with file.open("wb") as opened:
        opened.seek(20 << 20)
        opened.write(b"end")
    await restic.run("init")
    await restic.run("backup", str(file))
    await restic.restore("latest", tmp_path / "restored")
    restored = tmp_path / "restored" / file.relative_to("/")
    assert restored.stat().st_blocks * 512 < 9 << 20  # restic's last part of a file has up to 8 MiB
    assert restored.stat().st_mtime_ns == file.stat().st_mtime_ns
    assert hash(restored.read_bytes()) == hash(file.read_bytes())


@pytest.mark.root
async def test_only_its_own_node_takes_a_lock_for_stale(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(restic_module, "_as_node", [])
    restic, locks = Restic(repository(str(tmp_path / "shop")), tmp_path / "cache"), tmp_path / "shop" / "locks"
    restic_module.lock_as("first")
    await restic.prepare(may_create=True)
    async with restic.save("a.dump", ()) as saving:
        await saving.write(bytes(4 << 20))  # more than the pipe takes, so restic has its lock
        os.kill(saving._child.pid, signal.SIGKILL)  # on another machine, its PID would not exist either
        await saving._child.wait()
    for node, left in (("second", 1), ("first", 0)):
        restic_module.lock_as(node)
        await restic.prepare()
        assert len(list(locks.iterdir())) == left


async def test_the_lock_of_a_killed_leader_delays_no_upload_of_the_state(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def upload(content: bytes) -> None:
        async def chunks() -> AsyncIterator[bytes]:
            yield content

        async with asyncio.timeout(restic_module.LOCKED_S / 4):
            await data.save_state(place, chunks())

    monkeypatch.setattr(restic_module, "_as_node", [])
    monkeypatch.setattr("zlayer.node.agent.data.node_data.expired_states", lambda states, *_: states[:-1])
    place, locks = repository(str(tmp_path / "cluster")), tmp_path / "cluster" / "locks"
    restic, data = Restic(place, tmp_path / "cache"), NodeData(Paths(tmp_path, tmp_path, tmp_path), None, None)
    restic_module.lock_as("former")
    await restic.prepare(may_create=True)
    await upload(b"first")
    async with restic.save("a.dump", ()) as saving:
        await saving.write(bytes(4 << 20))  # more than the pipe takes, so restic has its lock
        os.kill(saving.pid, signal.SIGKILL)
        await saving._child.wait()
    restic_module.lock_as("leader")
    await upload(b"second")
    assert (len(await restic.list()), len(list(locks.iterdir()))) == (2, 1)
    restic_module.lock_as("former")  # for which the lock is stale
    await upload(b"third")
    assert not list(locks.iterdir())
    await upload(b"fourth")
    assert len(await restic.list()) == 1
