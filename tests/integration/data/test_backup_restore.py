"""Restoring a backup of a running server turns any machine into that server, or changes nothing."""

import asyncio
import json
import random
from pathlib import Path

import msgspec
import pytest
from rig.data.backup_server import BackupServer

from zlayer.base.clock import SteadyClock
from zlayer.base.paths import Paths
from zlayer.data import Restored, finish_restore, open_backup, read_key, restore
from zlayer.errors import BackupBrokenError, ConflictError, SealingKeyMissingError, ZlayerError
from zlayer.model.allocation import Allocation, AllocationStatus
from zlayer.model.deployment import Deployment, ImageSpec, Service, Volume
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.records import DeploymentRecord, ScaleRecord
from zlayer.model.security.certificate_records import place_of
from zlayer.model.security.sealed import Sealed
from zlayer.model.storage.data import PROOF_LABEL, RestoreRecord
from zlayer.model.storage.volumes import VolumeRecord
from zlayer.security.keys import KeyringFile, SealingKey, new_key
from zlayer.store import Put, SqliteStore, Tables, read_position

NODE = NodeId("n0123456789ab")


async def fill_server(server: BackupServer) -> Sealed:
    """Fill a server with records of every kind. Return one of its sealed secrets."""
    server.paths.node_id.parent.mkdir(parents=True, exist_ok=True)
    server.paths.node_id.write_text(f"{NODE}\n")
    server.paths.config.mkdir(exist_ok=True)
    server.paths.workload_env.write_text("TOKEN=abc\n")
    server.paths.workload_env.chmod(0o600)
    for number in range(3):
        id_ = AllocationId(f"a{number}")
        allocation = Allocation(
            id=id_, deployment="shop", service="web", replica=number, revision=1, workload="w", node=NODE
        )
        status = AllocationStatus(id=id_, node=NODE, attempt=1, phase="running", health="healthy", address4="10.0.0.1")
        await server.tables.allocations.put(id_, allocation)
        await server.tables.status.put(id_, status)
    return server.sealer.seal(b"opens", "somewhere")


async def make_backup(folder: Path) -> tuple[Path, SealingKey, Sealed]:
    """Return a backup of a server that no longer exists, its recovery key, and a sealed secret."""
    async with BackupServer(folder).running() as server:
        secret = await fill_server(server)
        view = await server.backups.create()
        return Path(view.path), read_key((await server.backups.show_key()).word), secret


def machine_paths(folder: Path) -> Paths:
    return Paths(folder / "data", folder / "run", folder / "config")


async def restore_backup(file: Path, paths: Paths, key: SealingKey, *known: str) -> Restored:
    return await restore(file, paths, (key,), SteadyClock(), [AllocationId(one) for one in known])


@pytest.mark.parametrize("is_typed", [True, False])
async def test_a_recovery_key_that_has_opened_the_backup_counts_as_known(tmp_path: Path, is_typed: bool) -> None:
    file, key, _ = await make_backup(tmp_path / "old")  # from before the key was shown
    own_key = KeyringFile(machine_paths(tmp_path / "old").sealing_keys).load().keys[0]
    await restore_backup(file, machine_paths(tmp_path / "new"), key if is_typed else own_key)
    async with BackupServer(tmp_path / "new").running() as server:
        assert server.backups.is_key_known == is_typed


async def test_an_empty_machine_continues_as_the_server(tmp_path: Path) -> None:
    file, key, secret = await make_backup(tmp_path / "old")
    before = BackupServer(tmp_path / "old")
    async with before.store:
        old = {kv.key: kv.value for kv in (await before.store.range("")).items if not kv.lease}
        old_revision = await before.store.revision()
    paths = machine_paths(tmp_path / "new")
    done = await restore_backup(file, paths, key)
    assert (done.kept, done.settings_left, done.doubt) == (None, (), "")
    assert paths.node_id.read_text() == f"{NODE}\n"
    assert paths.workload_env.read_text() == "TOKEN=abc\n"
    assert paths.workload_env.stat().st_mode & 0o777 == 0o600
    assert KeyringFile(paths.sealing_keys).load().unseal(secret, "somewhere") == b"opens"
    async with BackupServer(tmp_path / "new").running() as server:
        new = {kv.key: kv.value for kv in (await server.store.range("")).items if not kv.lease}
        assert await server.store.revision() > old_revision + 10**8
        assert server.store.cluster_epoch > before.config.backups.keep  # epochs are derived from the clock
        statuses = [status.value for status in (await server.tables.status.list()).items]
    assert {status.phase for status in statuses} == {"stopped"}  # containers are not part of the backup
    assert {status.exit.cause for status in statuses if status.exit is not None} == {"shut-down"}
    late = (
        "cluster/lineage",
        "backups/",
        "status/",
        "keys/backup/",
    )  # written after the backup, or changed by the restore
    assert {k: v for k, v in new.items() if not k.startswith(late)} == {
        k: v for k, v in old.items() if not k.startswith(late)
    }


async def test_a_deployment_that_tests_a_backup_is_not_listed(tmp_path: Path) -> None:
    own = Service(name="db", image=ImageSpec(name="db"))
    copy = msgspec.structs.replace(own, copy_of="shop/db", labels={PROOF_LABEL: "yes"})
    async with BackupServer(tmp_path / "old").running() as server:
        for name, service in (("shop", own), ("shop-proof", copy)):
            spec = Deployment(name=name, services={"db": service})
            await server.tables.deployments.put(
                name, DeploymentRecord(spec=spec, revision=1, created_at=0.0, updated_at=0.0)
            )
        file, key = Path((await server.backups.create()).path), read_key((await server.backups.show_key()).word)
    assert (await restore_backup(file, machine_paths(tmp_path / "new"), key)).deployments == ("shop",)


async def test_on_the_same_machine_running_replicas_stay_and_the_former_state_is_kept(tmp_path: Path) -> None:
    file, key, _ = await make_backup(tmp_path)
    paths = machine_paths(tmp_path)
    async with BackupServer(tmp_path).running() as server:
        await server.tables.allocations.delete("a0")
        paths.workload_env.write_text("TOKEN=changed since\n")
        revision = await server.store.revision()
    done = await restore_backup(file, paths, key, "a0", "a1")
    assert done.settings_left == ("workload.env",)
    assert done.kept is not None
    assert read_position(done.kept / "store.sqlite")[0] == revision
    async with BackupServer(tmp_path).running() as server:
        assert (await server.tables.allocations.get("a0")).value is not None
        phases = {status.value.id: status.value.phase for status in (await server.tables.status.list()).items}
        assert phases == {"a0": "running", "a1": "running", "a2": "stopped"}
        assert await server.store.revision() > revision


async def test_a_second_restore_has_another_epoch(tmp_path: Path) -> None:
    file, key, _ = await make_backup(tmp_path / "old")
    epochs = []
    for _ in range(2):
        await restore_backup(file, machine_paths(tmp_path / "new"), key)
        epochs.append(read_position(machine_paths(tmp_path / "new").store)[1])
    assert epochs[1] > epochs[0]


async def test_a_backup_is_consistent_during_concurrent_writes(tmp_path: Path) -> None:
    async with BackupServer(tmp_path).running() as server:

        async def write() -> None:
            number = 0
            while True:
                number += 1
                await server.store.txn((), [Put(f"zz/{at}", b"%d" % number) for at in (1, 2)])

        await fill_server(server)
        await server.store.txn((), [Put(f"y/{at:05d}", bytes(100)) for at in range(3000)])
        writing = asyncio.create_task(write())
        view = await server.backups.create()
        writing.cancel()
        key = read_key((await server.backups.show_key()).word)
    opened = await open_backup(Path(view.path), tmp_path / "sandbox", (key,))
    assert opened.records > 3000
    async with SqliteStore(tmp_path / "sandbox" / "data" / "store.sqlite", SteadyClock(), server.config.store) as store:
        one, two = await store.get("zz/1"), await store.get("zz/2")
        assert one is not None
        assert two is not None
        assert one.value == two.value


async def test_an_invalid_backup_changes_nothing(tmp_path: Path) -> None:
    file, key, _ = await make_backup(tmp_path)
    paths = machine_paths(tmp_path)
    whole = file.read_bytes()
    cut = tmp_path / "cut.zlbackup"
    cut.write_bytes(whole[:-5])

    def seen() -> dict[str, bytes]:
        return {
            str(path): path.read_bytes() for path in tmp_path.rglob("*") if path.is_file() and path.suffix != ".lock"
        }

    before = seen()
    with pytest.raises(BackupBrokenError, match="cut"):
        await restore_backup(cut, paths, key)
    with pytest.raises(SealingKeyMissingError):
        await restore_backup(file, paths, new_key(1.0))
    paths.node_id.write_text("n-another\n")
    with pytest.raises(ConflictError, match="not a node of the backup"):
        await restore_backup(file, paths, key, "a0")
    paths.node_id.write_text(f"{NODE}\n")
    assert seen() == before


async def test_an_interrupted_restore_is_finished(tmp_path: Path) -> None:
    file, key, _ = await make_backup(tmp_path)
    paths = machine_paths(tmp_path)
    await restore_backup(file, paths, key)
    ended = []

    async def release_state() -> None:
        ended.append("whoever had the former state open")

    for moved in (("data/store.sqlite",), ("data/store.sqlite", "data/identity/sealing.keys"), ()):
        ready = paths.data / ".restored-20270101T000000Z"
        kept = paths.data / "before-restore-20270101T000000Z"
        for name in ("store.sqlite", "identity/sealing.keys", "agent/node_id"):
            (ready / "data" / name).parent.mkdir(parents=True, exist_ok=True)
            (ready / "data" / name).write_text(f"new {name}")
            (paths.data / name).write_text(f"old {name}")
        for name in moved:  # the steps that were finished before the interruption
            own = name.removeprefix("data/")
            (kept / own).parent.mkdir(parents=True, exist_ok=True)
            (paths.data / own).replace(kept / own)
        await finish_restore(paths, release_state)
        await finish_restore(paths, release_state)
        for name in ("store.sqlite", "identity/sealing.keys", "agent/node_id"):
            assert (paths.data / name).read_text() == f"new {name}"
            assert (kept / name).read_text() == f"old {name}"
        assert not ready.exists()
    assert len(ended) == 3


async def test_records_of_a_newer_release_are_refused(tmp_path: Path) -> None:
    async with BackupServer(tmp_path).running() as server:
        await server.store.put("deployments/shop", json.dumps({"v": 99, "d": {}}).encode())
        with pytest.raises(ZlayerError, match="version 99"):
            await server.backups.create()
        assert "version 99" in server.backups.problem()


async def test_an_unreadable_record_is_reported_and_kept(tmp_path: Path) -> None:
    async with BackupServer(tmp_path).running() as server:
        await server.store.put("scale/shop/web", b'{"v": 1, "d": 7}')
        view = await server.backups.create()
        assert (await server.backups.list())[0].name == view.name
        assert "cannot read the record scale/shop/web" in server.backups.problem()


async def test_records_with_a_lease_are_left_out(tmp_path: Path) -> None:
    async with BackupServer(tmp_path).running() as server:
        lease = await server.store.lease_grant(60)
        await server.store.put("passing", b"1", lease=lease)
        view = await server.backups.create()
        key = read_key((await server.backups.show_key()).word)
    await open_backup(Path(view.path), tmp_path / "sandbox", (key,))
    async with SqliteStore(tmp_path / "sandbox" / "data" / "store.sqlite", SteadyClock(), server.config.store) as store:
        assert await store.get("passing") is None
        assert (await Tables(store).identity.list()).items


async def test_services_whose_volumes_are_missing_can_stay_stopped(tmp_path: Path) -> None:
    volume = Volume(target="/data", name="data")
    services = {
        name: Service(name=name, image=ImageSpec(name="img"), volumes=volumes)
        for name, volumes in (("db", (volume,)), ("web", ()))
    }
    spec = Deployment(name="shop", services=services)
    async with BackupServer(tmp_path / "old").running() as server:
        await fill_server(server)
        tables = server.tables
        record = DeploymentRecord(spec=spec, revision=1, created_at=0.0, updated_at=0.0)
        await tables.deployments.put("shop", record)
        await tables.volumes.put(("shop", "data"), VolumeRecord(node=NODE))
        kept = RestoreRecord(volume=("shop", "data"), kept=("shop-restored-a", "data"), node=NODE, backup="b", at=1.0)
        await tables.data_restores.put(("shop", "db", "shop-restored-a"), kept)
        await tables.volumes.put(kept.kept, VolumeRecord(node=NODE))
        await tables.scale.put(("shop", "db"), ScaleRecord(wanted=2, by="spec", reason="", at=1.0))
        allocation = (await tables.allocations.get("a0")).value
        assert allocation is not None
        await tables.allocations.put("a0", msgspec.structs.replace(allocation, service="db"))
        view = await server.backups.create()
        key = read_key((await server.backups.show_key()).word)
    new = machine_paths(tmp_path / "empty")
    done = await restore(Path(view.path), new, (key,), SteadyClock(), ())
    assert done.services_without_data == ("shop/db",)
    async with SqliteStore(new.store, SteadyClock(), server.config.store) as store:
        tables = Tables(store)
        desired = {allocation.value.id: allocation.value.desired for allocation in await tables.allocations.all()}
        scale = (await tables.scale.get("shop", "db")).value
        assert [record.key for record in await tables.volumes.all()] == [("shop", "data")]
        assert not await tables.data_restores.all()
    assert desired == {"a0": "stopped", "a1": "running", "a2": "running"}
    assert scale is not None
    assert (scale.wanted, scale.stopped) == (0, 2)
    copied = machine_paths(tmp_path / "new").volumes / "shop" / "data"
    copied.mkdir(parents=True)
    (copied / "rows").touch()
    done = await restore(Path(view.path), machine_paths(tmp_path / "new"), (key,), SteadyClock(), ())
    assert done.services_without_data == ()


async def test_a_new_recovery_key_opens_the_newest_backup(tmp_path: Path) -> None:
    await make_backup(tmp_path)
    async with BackupServer(tmp_path).running() as server:
        key = read_key((await server.backups.show_key(is_new=True)).word)
        newest = Path(server.backups.last.path)
    await restore_backup(newest, machine_paths(tmp_path / "new"), key)


async def test_later_recovery_keys_stay_also_if_the_sealing_key_has_changed(tmp_path: Path) -> None:
    file, key, _ = await make_backup(tmp_path)
    async with BackupServer(tmp_path).running() as server:
        ring = KeyringFile(server.paths.sealing_keys)
        await server.backups.show_key(is_new=True)
        await server.backups.show_key(is_new=True)
        keys = [one.secret for one in await server.backups.recovery_keys()]
        present, later = ring.load(), new_key(0.0)
        records = server.tables.backup_keys
        for record in await records.all():
            sealed = present.rewrap(record.value.key, place_of(records.store_key(record.key), "key"), later)
            await records.put(record.key, msgspec.structs.replace(record.value, key=sealed))
        ring.keep(msgspec.structs.replace(present, keys=(later,)))
    await restore_backup(file, machine_paths(tmp_path), key)
    async with BackupServer(tmp_path).running() as server:
        restored = [one.secret for one in await server.backups.recovery_keys()]
    assert (restored[0], set(restored), len(keys)) == (keys[0], set(keys), 3)


async def test_the_recovery_key_of_another_cluster_is_replaced(tmp_path: Path) -> None:
    file, key, _ = await make_backup(tmp_path / "old")
    await make_backup(tmp_path / "new")
    await restore_backup(file, machine_paths(tmp_path / "new"), key)
    async with BackupServer(tmp_path / "new").running() as server:
        assert [one.secret for one in await server.backups.recovery_keys()] == [key.secret]


async def test_no_damage_of_the_present_store_stops_a_restore(tmp_path: Path) -> None:
    file, key, _ = await make_backup(tmp_path)
    paths, rng = machine_paths(tmp_path), random.Random(53)
    whole, ring = paths.store.read_bytes(), paths.sealing_keys.read_bytes()
    for number in range(40):
        damaged = bytearray(whole)
        for _ in range(rng.choice((3, 30, 300))):
            damaged[rng.randrange(len(damaged))] = rng.randrange(256)
        machine = machine_paths(tmp_path / f"machine-{number}")
        machine.sealing_keys.parent.mkdir(parents=True, mode=0o700)
        machine.sealing_keys.touch(0o600)
        machine.sealing_keys.write_bytes(ring)
        machine.store.write_bytes(damaged[: rng.choice((len(whole), len(whole), len(whole) // 2))])
        await restore_backup(file, machine, key)
