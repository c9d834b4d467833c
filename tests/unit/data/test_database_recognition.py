"""Backups, `zlayer db`, guards, previews and rotation agree on what a database is."""

from types import SimpleNamespace

import msgspec
import pytest

from zlayer.config import SpecLimits
from zlayer.control.admission.misplaced_data_core import find_second_servers
from zlayer.data import require_database
from zlayer.data.databases.client_logins_core import find_client_logins
from zlayer.data.databases.discovery import discover_databases
from zlayer.data.databases.folder_losses import FolderLosses
from zlayer.data.databases.other_versions_core import Series, find_series_change
from zlayer.data.databases.passwords_core import advise_recognition
from zlayer.errors import InvalidError
from zlayer.model.databases.recognition import find_engine
from zlayer.model.image import ImageConfig
from zlayer.model.previews import is_postgres
from zlayer.model.records import DeploymentRecord
from zlayer.model.storage.dump_formats_core import find_format
from zlayer.model.storage.stored_passwords import live_passwords, stored_passwords
from zlayer.model.storage.written_data import find_databases, plan_unset_logins
from zlayer.model.workload import fingerprint
from zlayer.spec import parse

PASSWORDS = {"postgres": "POSTGRES_PASSWORD", "mysql": "MYSQL_ROOT_PASSWORD", "mongodb": "MONGO_INITDB_ROOT_PASSWORD"}
FILES = {"postgres": ["PG_VERSION"], "mysql": ["ibdata1"], "mongodb": ["WiredTiger"], "redis": ["dump.rdb"], None: []}


def parsed(image, target, env):
    service = f"{{image: {{name: '{image}'}}, env: {{{env}}}, volumes: [{{name: data, target: {target}}}]}}"
    return parse(
        f"version: v1\ndeployment: shop\nexpand: true\nservices: {{db: {service}}}", source="f", limits=SpecLimits()
    ).require()


async def discover(spec, config, files=(), before=None):
    """Return the deployment as a server stores it, whose image has this configuration and whose volume these files."""

    async def find_config(_):
        return ImageConfig(architecture="amd64", os="linux", **config)

    async def ask(_, call):
        return call.volumes if call.marker in files else ()

    tables = SimpleNamespace(deployments=before, volumes=SimpleNamespace(node="node-1"))
    cache = SimpleNamespace(find=lambda value, *_: SimpleNamespace(value=value))
    others = SimpleNamespace(ask=ask, find_config=find_config)
    return await discover_databases(tables, cache, others, others, spec)


@pytest.mark.parametrize(
    ("image", "target", "env", "config", "engine"),
    [
        ("postgres:17", "/var/lib/postgresql/data", "", {}, "postgres"),
        ("postgres:18", "/var/lib/postgresql", "", {"env": {"PGDATA": "/var/lib/postgresql/18/docker"}}, "postgres"),
        ("mysql:9", "/var/lib/mysql", "", {}, "mysql"),
        ("mariadb:11", "/var/lib/mysql", "", {}, "mysql"),
        ("mongo:8", "/data/db", "", {}, "mongodb"),
        ("redis:7", "/data", "", {}, "redis"),
        ("valkey/valkey:9", "/data", "", {}, "redis"),
        ("lscr.io/linuxserver/mariadb", "/config", "", {}, "mysql"),
        ("timescale/timescaledb-ha:pg17", "/home/postgres/pgdata", "", {}, "postgres"),
        ("postgres:17", "/data", "PGDATA: /data/pg", {}, "postgres"),
        ("ours:1", "/data/db", "", {"cmd": ("node", "app.js")}, None),
        ("ours:1", "/data/db", "", {"cmd": ("mongod",)}, "mongodb"),
        ("ours:1", "/data", "", {"cmd": ("valkey-server",)}, "redis"),
        ("ours:1", "/data", "", {"cmd": ("sh", "-c", "exec /usr/bin/redis-server --save 1 1")}, "redis"),
        ("ours:1", "/data", "", {"cmd": ("worker", "--host", "redis-server")}, None),
        ("ours:1", "/data/db", "", {"cmd": ("worker", "mongodb://db")}, None),
        ("ours:1", "/srv", "", {"env": {"PGDATA": "/srv/pg"}}, "postgres"),
        ("ours:1", "/backups", "", {"env": {"PGDATA": "/var/lib/postgresql/data"}}, None),
    ],
)
async def test_all_features_find_the_same_engine(image, target, env, config, engine):
    plain = parsed(image, target, f"{PASSWORDS.get(engine, 'POSTGRES_PASSWORD')}: $R:db, {env}")
    spec = await discover(plain, config)
    service = spec.services["db"]
    assert find_engine(service, FILES[engine]) == engine
    if engine:
        database = require_database("shop", service)
        assert (database.engine, database.volume) == (engine, "data")
    else:
        with pytest.raises(InvalidError):
            require_database("shop", service)
    twice = msgspec.structs.replace(spec, services={"db": service, "b": msgspec.structs.replace(service, name="b")})
    assert any(find_second_servers(spec, twice)) == bool(engine)
    assert is_postgres(service) == (engine == "postgres")
    assert stored_passwords(spec, service) == ({PASSWORDS[engine]: "shop/db"} if engine in PASSWORDS else {})
    # Both decide whether containers of zlayer 0.3.0 stay
    assert fingerprint(service) == fingerprint(plain.services["db"])
    assert bool(live_passwords(spec, service)) == target.startswith("/var/lib/postgresql")


@pytest.mark.parametrize("engine", PASSWORDS)
async def test_a_database_that_only_its_files_show_gets_its_new_password(engine):
    old, new = (parsed("ours:1", "/srv", f"{PASSWORDS[engine]}: $S:{secret}") for secret in "ab")
    before = DeploymentRecord(spec=old, revision=1, created_at=1.0, updated_at=1.0)
    assert await discover(old, {}, FILES[engine], before) == old
    assert await discover(new, {}, ["photo.jpg"], before) == new
    spec = await discover(new, {}, FILES[engine], before)
    assert (find_databases(spec)["data"].engine, plan_unset_logins(spec, before, {})) == (engine, {"db": ""})


async def test_a_second_server_is_found_beside_one_that_an_earlier_release_did_not_recognize():
    old = parsed("ours:1", "/srv", "")
    before = DeploymentRecord(spec=old, revision=1, created_at=1.0, updated_at=1.0)
    new = msgspec.structs.replace(
        old, services=old.services | {"b": msgspec.structs.replace(old.services["db"], name="b")}
    )
    assert any(find_second_servers(old, await discover(new, {"env": {"PGDATA": "/srv/pg"}}, (), before)))


@pytest.mark.parametrize(
    ("data", "image", "is_change"),
    [
        ("Redis 7.2", "Valkey 8.1", False),
        ("Valkey 8.1", "Valkey 7.2", False),
        ("Valkey 9.1", "Valkey 9.0", False),
        ("Valkey 8.1", "Valkey 9.0", True),
        ("Valkey 9.0", "Valkey 8.1", True),
    ],
)
def test_only_another_format_of_valkey_is_a_change(data, image, is_change):
    database = find_databases(parsed("valkey/valkey", "/data", ""))["data"]
    assert bool(find_series_change("shop", None, database, Series(*data.split()), Series(*image.split()))) == is_change
    assert find_format("redis", b"VALKEY080") == "rdb"


USUAL = "/var/lib/postgresql/data"


@pytest.mark.parametrize(
    ("is_deployed", "image", "target", "env", "loss"),
    [
        (False, "other", USUAL, "", "outside its volume"),
        (False, "usual", USUAL, "PGDATA: /pg", "outside its volume"),
        (False, "other", "/pg", "", ""),
        (True, "other", USUAL, "", "without its data"),
        (True, "other", "/pg", "", "without its data"),
        (True, "other", "/pg/main", "", ""),
        (True, "other", USUAL, f"PGDATA: {USUAL}", ""),
        (True, "newer", "/pg", "", ""),
    ],
)
async def test_pgdata_must_be_in_the_volume_and_point_to_the_data(monkeypatch, is_deployed, image, target, env, loss):
    async def find_config(asked):
        folder, major = {"usual": (USUAL, "15"), "other": ("/pg/main", "15"), "newer": ("/pg/18", "18")}[asked.name]
        return ImageConfig(architecture="amd64", os="linux", env={"PGDATA": folder, "PG_MAJOR": major})

    monkeypatch.setattr("zlayer.data.databases.folder_losses.find_running", lambda *_, **__: [])
    volumes = {("shop", "data"): SimpleNamespace(value=SimpleNamespace(node="node-1"))}
    parts = SimpleNamespace(volumes=volumes, snapshot=dict, find_config=find_config)
    before = parsed("usual", USUAL, "") if is_deployed else None
    written = before and SimpleNamespace(server=find_databases(before)["data"].layout)
    monkeypatch.setattr("zlayer.data.databases.folder_losses.find_written", lambda *_: written)
    found = await FolderLosses(parts, parts, parts).find(before, parsed(image, target, env))
    assert [loss in one.what for one in found] == [True] * bool(loss)
    if before is not None:
        renamed = {"former": msgspec.structs.replace(before.services["db"], name="former")}
        before = msgspec.structs.replace(before, services=renamed)
        assert await FolderLosses(parts, parts, parts).find(before, parsed(image, target, env)) == found
        assert await FolderLosses(parts, parts, parts).find(None, parsed(image, target, env)) == found, "after down"


async def test_the_advice_for_an_unrecognized_database_lets_it_rotate():
    old, new = (parsed("ours:1", "/srv", f"POSTGRES_PASSWORD: $R:db, {more}") for more in ("", "A: b"))
    assert "add any variable" in advise_recognition(old, old.services["db"], "shop/db")
    before = DeploymentRecord(spec=old, revision=1, created_at=1.0, updated_at=1.0)
    spec = await discover(new, {"env": {"PGDATA": "/srv/pg"}}, (), before)
    assert stored_passwords(spec, spec.services["db"])
    assert not advise_recognition(spec, spec.services["db"], "shop/db")


@pytest.mark.parametrize(
    ("env", "is_found"),
    [
        ("URL: $S:url", True),
        ("URL: 'postgresql+asyncpg://app:${S:word}@db/shop'", True),
        ("PGHOST: db, PGUSER: app, PGPASSWORD: $S:word", True),
        ("URL: 'postgres://app:${E:WORD}@db/shop'", False),
        ("URL: 'postgres://app:x@db.example.com/shop'", False),
    ],
)
def test_the_logins_of_a_client_are_found(env, is_found):
    secrets = {"url": "postgres://app:a%2Fb@db:5432/shop", "word": "a/b"}
    found = find_client_logins(parsed("app", "/srv", env).services["db"], secrets, ["db"])
    assert list(found) == [("app", "a/b")] * is_found
