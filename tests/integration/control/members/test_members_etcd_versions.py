"""Which of a machine's etcd programs is started on a server's data, and which may join a cluster."""

import asyncio
import platform as machine
from pathlib import Path

import pytest
from rig.control.etcd_cluster import QUICK
from rig.etcd import Etcd
from rig.waiting import DEADLINE_S

from zlayer.control.members import process
from zlayer.control.members.process import find_program
from zlayer.control.members.upkeep import add_member, list_members
from zlayer.errors import HostError, JoinRefusedError

DEBIAN13 = Path(__file__).parents[4] / "build" / "debian13" / "bin" / "etcd-server"


@pytest.fixture
def newer() -> str:
    """An etcd 3.5; the machine's own is 3.4."""
    if not DEBIAN13.exists():
        pytest.fail("etcd of Debian 13 is missing: packaging/debian13.sh openssl etcd-server")
    return str(DEBIAN13)


def program_in(folder: Path, version: str, before: str = "") -> str:
    """Write a program that only reports a version. `before`: a line of shell that runs first."""
    folder.mkdir()
    program = folder / "etcd"
    program.write_text(f"#!/bin/sh\n{before}\necho 'etcd Version: {version}'\n")
    program.chmod(0o755)
    return str(program)


async def test_the_first_etcd_in_the_path_that_can_read_the_data_is_started(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    new, own = program_in(tmp_path / "new", "3.6.14"), program_in(tmp_path / "own", "3.5.33")
    monkeypatch.setenv("PATH", f"{tmp_path / 'new'}:{tmp_path / 'own'}")
    monkeypatch.setattr(process, "_FOLDERS", "")
    assert (await find_program()).path == new
    assert (await find_program((3, 5, 32))).path == new
    assert (await find_program((3, 5, 16))).path == own
    monkeypatch.setenv("PATH", str(tmp_path / "new"))
    with pytest.raises(HostError, match=r"3.6.14 cannot read.*3.4.23 wrote it.*install etcd 3.5.32 or a later 3.5 on"):
        await find_program((3, 4, 23))


async def test_an_etcd_without_official_arm64_support_is_started_on_arm64(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = program_in(tmp_path / "own", "3.4.23", '[ "$ETCD_UNSUPPORTED_ARCH" = arm64 ] || exit 1')
    monkeypatch.setenv("PATH", str(tmp_path / "own"))
    monkeypatch.setattr(machine, "machine", lambda: "aarch64")
    assert (await find_program()).path == path


async def test_the_data_tells_which_etcd_version_wrote_it(tmp_path: Path, newer: str) -> None:
    """The version is also found by a release that starts an etcd on this data for the first time."""
    first = Etcd(tmp_path / "n1", program=newer)
    first.start()
    try:
        await first.empty()
        async with asyncio.timeout(DEADLINE_S):
            while True:
                if await asyncio.to_thread(process.last_version, first.files) == (3, 5, 0):
                    break
                await asyncio.sleep(0.1)
    finally:
        first.kill()


async def test_an_older_etcd_does_not_join_a_newer_one(tmp_path: Path, newer: str) -> None:
    first = Etcd(tmp_path / "n1", program=newer)
    first.start()
    try:
        await first.empty()
        async with first.store(QUICK) as store:
            with pytest.raises(JoinRefusedError, match=r"run etcd 3.5.16, this machine has 3.4.23.*install etcd 3.5"):
                await add_member(store.client, "https://127.0.0.1:1", "3.4.23")
            await add_member(store.client, "https://127.0.0.1:1", "3.5.30")
    finally:
        first.kill()


async def test_servers_with_two_etcd_versions_work_together(tmp_path: Path, newer: str) -> None:
    """Two versions run together during an upgrade of etcd."""
    first = Etcd(tmp_path / "n1")
    second = Etcd(tmp_path / "n2", first, newer)
    first.start()
    try:
        await first.empty()
        async with first.store(QUICK) as store:
            second.set_initial_members(await add_member(store.client, second.peer_url, "3.5.16"))
            second.start()
            async with asyncio.timeout(DEADLINE_S):
                while True:
                    if all(member.answers for member in await list_members(store.client)):
                        break
                    await asyncio.sleep(0.1)
    finally:
        first.kill()
        second.kill()
