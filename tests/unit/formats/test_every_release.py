"""Tests that this version reads everything that earlier releases wrote.

`version-N.json` contains records and files of a real node, written by the release that introduced a version N. The node
has services, volumes, certificates from ACME, from an operator and from the cluster's CA, a pull secret, a frozen
replica and a restarted one. These files are never changed. A release that introduces a new version of any format adds
another file.

`records-edition-3.json` has records of every table with all their fields, as 4e13353f (0.2.0) encodes the values of
tests/rig/samples.py. `records-edition-4.json` has those of 53ff6525 (0.3.0), `records-0.4.0.json` those of
811053a3, `records-0.5.0.json` those of b7a8672b, `records-0.6.0.json` those of a04b4e246, and
`records-0.7.0.json` those of e970a0269.

`node-0.7.0.json` is of a real node of e970a0269. It has a followed repository, a pasted compose file with stored values
of inserted variables, a generated secret, and a backup before an update.
"""

import json
import sqlite3
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
from rig.data.backup_server import BackupServer

from zlayer.base.clock import SteadyClock
from zlayer.base.paths import Paths
from zlayer.config import Config
from zlayer.daemon.installation.address_ranges import with_known_ranges
from zlayer.daemon.installation.instance import open_folders
from zlayer.daemon.installation.runtime_choice import read_choice
from zlayer.data import open_backup, read_key, read_key_file, restore
from zlayer.node.agent import StateFolder
from zlayer.node.images.pull_secrets import place_of
from zlayer.node.images.storage.layers import LAYER
from zlayer.node.images.storage.references import REFERENCE
from zlayer.node.network.addressing import address_file
from zlayer.node.network.linux import forwarding
from zlayer.node.runtime.bundle.bundle import Bundle
from zlayer.node.runtime.workload.process_spec import resolve_env
from zlayer.security.keys import KeyringFile
from zlayer.store import SqliteStore, Tables, read_sealed_secret
from zlayer.store.records import Records

BACKUPS = sorted(Path(__file__).parent.glob("backup-*.zlbackup"))  # each made by the build that introduced its format
SAMPLES = sorted(path for name in ("version-*.json", "node-*.json") for path in Path(__file__).parent.glob(name))
RECORDS = sorted(Path(__file__).parent.glob("records-*.json"))  # of tables that are newer than the samples
# The records that a recovery changes on a node with backups: its services wait for their data, and its pushes are held
ADAPTED = ("backups/last", "repos/", "volumes/", "scale/", "allocations/", "jobs/", "data/", "keys/backup/")


class Sample:
    """Data of one release, written to a folder and an SQLite file."""

    def __init__(self, source: Path, folder: Path) -> None:
        self.data: dict[str, Any] = json.loads(source.read_text())
        self.paths = Paths(folder / "data", folder / "run", folder / "config")
        for name, text in self.data["files"].items():
            path = folder / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
            path.chmod(0o600)
        store = self.data["store"]
        with sqlite3.connect(self.paths.store) as connection:
            connection.execute(f"PRAGMA application_id = {store['application_id']}")
            for statement in store["schema"]:
                connection.execute(statement)
            connection.executemany("INSERT INTO meta VALUES (?, ?)", store["meta"].items())
            connection.executemany("INSERT INTO leases VALUES (?, ?)", store["leases"])
            connection.executemany("INSERT INTO live VALUES (?, ?, ?)", store["live"])
            rows = [(at, key, value.encode(), *more) for at, key, value, *more in store["changes"]]
            connection.executemany("INSERT INTO changes VALUES (?, ?, ?, ?, ?, ?, ?)", rows)
        connection.close()

    def files(self, pattern: str) -> Iterator[tuple[Path, Any]]:
        for path in (self.paths.data.parent).glob(pattern):
            yield path, json.loads(path.read_text())


@pytest.fixture(params=SAMPLES, ids=lambda path: path.stem)
def sample(request: pytest.FixtureRequest, tmp_path: Path) -> Sample:
    return Sample(request.param, tmp_path)


def keeps(new: Any, old: Any) -> bool:
    """Return whether the new value contains everything that the old one does."""
    if isinstance(old, dict):
        return all(keeps(new.get(name, None), value) for name, value in old.items())
    if isinstance(old, list):  # a record that is stored as an array may have gained fields, which are then zero
        return len(new) >= len(old) and all(item == 0 for item in new[len(old) :]) and all(map(keeps, new, old))
    return bool(new == old)


def plain(value: object) -> Any:
    return json.loads(msgspec.json.encode(value))


async def test_every_record_is_read_completely(sample: Sample) -> None:
    async with SqliteStore(sample.paths.store, SteadyClock(), Config().store, Config().loop) as store:
        tables = [table for table in vars(Tables(store)).values() if isinstance(table, Records)]
        read = {}
        for table in tables:
            for record in (await table.list()).items:
                read[table.store_key(record.key)] = plain(record.value)
    written = {key: json.loads(value)["d"] for _, key, value, *_ in sample.data["store"]["changes"]}
    assert read.keys() == written.keys()
    assert [key for key in written if not keeps(read[key], written[key])] == []


@pytest.mark.parametrize("file", RECORDS, ids=lambda path: path.stem)
async def test_records_of_newer_tables_are_read_completely(file: Path, tmp_path: Path) -> None:
    records = json.loads(file.read_text())  # noqa: ASYNC240 - a small file
    async with SqliteStore(tmp_path / "store", SteadyClock(), Config().store, Config().loop) as store:
        tables = [table for table in vars(Tables(store)).values() if isinstance(table, Records)]
        for key, written in records.items():
            await store.put(key, json.dumps(written).encode())
            (table,) = [table for table in tables if key.startswith(table.prefix)]
            assert keeps(plain((await table.get(*table.parts(key))).value), written["d"])


async def test_its_backup_can_be_restored_on_a_new_machine(sample: Sample, tmp_path: Path) -> None:
    async with BackupServer(tmp_path).running() as server:
        view = await server.backups.create()
        key = read_key((await server.backups.show_key()).word)
    new = Paths(tmp_path / "new" / "data", tmp_path / "new" / "run", tmp_path / "new" / "config")
    done = await restore(Path(view.path), new, (key,), SteadyClock(), [])
    assert done.doubt == ""
    assert new.sealing_keys.read_bytes() == sample.paths.sealing_keys.read_bytes()
    async with SqliteStore(new.store, SteadyClock(), Config().store) as store:
        restored = {one.key: one.value for one in (await store.range("")).items}
    rows = sample.data["store"]["changes"]
    written = {key: value.encode() for _, key, value, _, _, lease, _ in rows if not lease}
    assert len(written) > 40
    adapted = ADAPTED if "backups/last" in written else ()
    for key, value in written.items():
        if key.startswith("revisions/"):  # the current ones get `is_recovered`
            revision = json.loads(value)
            revision["d"].pop("is_recovered", None)
            assert keeps(json.loads(restored[key]), revision)
        elif key.startswith(adapted):
            assert key in restored
        elif not key.startswith("status/"):  # it describes replicas of the old machine, which do not run here
            assert restored[key] == value, key


@pytest.mark.parametrize("file", BACKUPS, ids=lambda path: path.stem)
async def test_backups_of_every_format_can_be_opened(file: Path, tmp_path: Path) -> None:
    opened = await open_backup(file, tmp_path / "node", (read_key_file(file.with_suffix(".key").read_bytes()),))
    assert (opened.doubt, opened.header.node) == ("", "node-1")
    assert {"shop", "store", "private"} <= set(opened.deployments)
    assert (tmp_path / "node" / "config" / "workload.env").read_text() == "COLOUR=green\n"


async def test_the_values_of_a_project_and_a_repository_can_be_unsealed(tmp_path: Path) -> None:
    sample = Sample(Path(__file__).with_name("node-0.7.0.json"), tmp_path)
    ring = KeyringFile(sample.paths.sealing_keys).load()
    async with SqliteStore(sample.paths.store, SteadyClock(), Config().store, Config().loop) as store:
        tables = Tables(store)
        repos = {record.value.name: record.value for record in (await tables.repos.list()).items}
        assert "${SMTP_PASSWORD}" in repos["blog"].files["compose.yaml"]
        assert b"PRIVATE KEY" in ring.unseal(
            repos["docs"].key, place_of(tables.repos.store_key(repos["docs"].id), "key")
        )
        web = (await tables.deployments.get("blog")).value.spec.services["web"]
        sealed = {name: await read_sealed_secret(tables, name, version) for name, version in web.secrets.items()}
        values = {name: ring.unseal(secret.value, secret.place) for name, secret in sealed.items()}
        assert resolve_env(web.container_env, {}, values, filled=web.filled, replaced=web.replaced) == {
            "DB_PASSWORD": "moss-7120",
            "MAIL_URL": "smtp://blog:pine-3307@mail.example.com",
            "LEVEL": "debug",
        }
        assert any(record.value.backups for record in (await tables.revisions.list()).items)


async def test_certificates_and_pull_secrets_can_be_unsealed(tmp_path: Path) -> None:
    sample = Sample(Path(__file__).with_name("version-1.json"), tmp_path)
    ring = KeyringFile(sample.paths.sealing_keys).load()
    async with SqliteStore(sample.paths.store, SteadyClock(), Config().store, Config().loop) as store:
        tables = Tables(store)
        (secret,) = (await tables.registry_secrets.list()).items
        place = place_of(tables.registry_secrets.store_key(secret.key), "credential")
        assert json.loads(ring.unseal(secret.value.credential, place))["username"] == "user"
        for record in (await tables.certificates.list()).items:
            place = place_of(tables.certificates.store_key(record.key), "key")
            assert b"PRIVATE KEY" in ring.unseal(record.value.key, place)


def test_every_file_of_the_node_is_read_completely(sample: Sample) -> None:
    paths = sample.paths
    open_folders(paths)
    states = StateFolder(paths.agent / "allocations", paths.logs).load()
    for path, old in sample.files("data/agent/allocations/*.json"):
        assert keeps(plain(states[path.stem]), old)  # type: ignore[index]
    ranges = json.loads((paths.agent / "ranges.json").read_text())
    assert with_known_ranges(Config(), paths).network.service_prefix4 == ranges["service_range"]
    read = {
        paths.runtime_choice: read_choice(paths),
        paths.agent / "addresses.json": address_file.load(paths.agent / "addresses.json"),
        paths.network / "sysctls.json": forwarding.FORMER.decode_file(
            (paths.network / "sysctls.json").read_bytes(), ""
        ),
    }
    for pattern, form in (("data/content/references/*.json", REFERENCE), ("data/layers/*.json", LAYER)):
        read |= {path: form.decode_file(path.read_bytes(), path) for path, _ in sample.files(pattern)}
    for path, _ in sample.files("run/containers/*/container.json"):
        read |= {path: Bundle(path.parent).record(), path.with_name("process.json"): Bundle(path.parent).processes()}
    for path, value in read.items():
        assert keeps(plain(value), json.loads(path.read_text())), path
