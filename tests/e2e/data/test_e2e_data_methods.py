"""Backup and restore of MariaDB, MongoDB, Redis and plain files, with the real servers."""

import subprocess
from pathlib import Path

import pytest
from rig.convert.fake_images import write_fake_images
from rig.data.mongodb import mongodb_service
from rig.instance import Instance
from rig.specs import deployment

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def mix(module_node: Instance, tmp_path_factory: pytest.TempPathFactory) -> Instance:
    """A node with the three services, and a target."""
    folder = tmp_path_factory.mktemp("images")
    tags = write_fake_images(folder, ["mariadb", "redis"])

    def service(kind: str, target: str, **others: object) -> dict[str, object]:
        image = {"name": f"oci:{folder}:{tags[kind]}"}
        return {"image": image, "volumes": [{"name": f"{kind}-data", "target": target}], "backup": {}, **others}

    sql = service("mariadb", "/var/lib/mysql", env={"MARIADB_ROOT_PASSWORD": "hid den$1"})
    files = service("redis", "/data", backup={"method": "files"}, command={"args": ["--save", ""]})
    files["volumes"] = [{"name": "uploads", "target": "/srv/uploads"}]
    # Without a target, the schedule cannot make a backup, which would collide with those of the tests
    module_node.deploy(
        deployment("mix", sql=sql, cache=service("redis", "/data", backup={"method": "redis"}), files=files)
    )
    module_node.wait(lambda: "yes" in query(module_node, "mix/sql", "select 'yes'"), "MariaDB")
    return module_node


def query(node: Instance, service: str, text: str) -> str:
    """Run SQL as root and return the result."""
    script = 'MYSQL_PWD="$0" exec mariadb -uroot -N -e "$1"'
    words = ("exec", service, "--", "sh", "-c", script, "hid den$1", text)
    return node.zlayer(*words, check=False).stdout.strip()


def redis(node: Instance, *words: str) -> str:
    return node.zlayer("exec", "mix/cache", "--", "redis-cli", *words, check=False).stdout.strip()


def test_the_archive_of_redis_has_the_keys_that_were_only_in_memory(mix: Instance) -> None:
    mix.wait(lambda: redis(mix, "set", "fresh", "just-written") == "OK", "Redis")
    mix.zlayer("volume", "backup", "mix/redis-data", "-o", archive := str(mix.base / "redis.tar.zst"))
    assert b"just-written" in subprocess.run(["zstd", "-dc", archive], capture_output=True, check=True).stdout


def test_each_method_restores_the_data_of_the_backup(mix: Instance) -> None:
    query(mix, "mix/sql", "create database shop; create table shop.orders (n int); insert into shop.orders values (7)")
    redis(mix, "set", "colour", "green")
    mix.zlayer(
        "exec", "mix/files", "--", "sh", "-c", "cd /srv/uploads && mkdir -p a && echo hello >a/b && chmod 640 a/b"
    )
    mix.zlayer("exec", "mix/files", "--", "chown", "-R", "33:44", "/srv/uploads")
    mix.add_target("nas", str(mix.base / "nas"))
    mix.wait(lambda: "3 of 3 good" in mix.zlayer("status", check=False).stdout, "the scheduled backups", 60)
    methods = {name: mix.json("backup", "ls", f"mix/{name}")[0]["method"] for name in ("sql", "cache", "files")}
    assert methods == {"sql": "mysql", "cache": "redis", "files": "files"}

    query(mix, "mix/sql", "drop database shop")
    mix.zlayer("restore", "mix/sql", "--yes")
    mix.wait(lambda: query(mix, "mix/sql", "select n from shop.orders") == "7", "the restored table", 60)

    redis(mix, "set", "colour", "red")
    mix.zlayer("restore", "mix/cache", "--yes")
    mix.wait(lambda: redis(mix, "get", "colour") == "green", "the restored key")

    for name, saved in (("a/b", "b"), ("uploads/a", "a.tar")):
        mix.zlayer("restore", "mix/files", "--file", name, "--to", str(mix.base))
        assert b"hello\n" in (mix.base / saved).read_bytes()
    mix.zlayer("restore", "mix/files", "--beside")
    restored = mix.data / "volumes/mix-restored/uploads"
    original = mix.data / "volumes/mix/uploads"
    assert (restored / "a/b").read_text() == "hello\n"
    assert describe(restored) == describe(original)


def describe(folder: Path) -> list[tuple[str, int, int, int, int]]:
    """Return name, mode, owner, group and time of the folder and everything in it."""
    paths = sorted([folder, *folder.rglob("*")])
    found = [(str(path.relative_to(folder)), path.stat()) for path in paths]
    return [(name, status.st_mode, status.st_uid, status.st_gid, status.st_mtime_ns) for name, status in found]


def test_mongodb_is_restored_with_its_documents(instance: Instance, tmp_path: Path) -> None:
    node, password = instance, "it's $1: #x"
    node.extra += ["--allow-host-path", "/"]
    node.start()
    tag = write_fake_images(tmp_path / "images", ["mongo"])["mongo"]
    (tmp_path / "programs").mkdir()
    service = mongodb_service(tmp_path / "programs", f"oci:{tmp_path}/images:{tag}", password)
    node.deploy(deployment("docs", db={**service, "backup": {"schedule": "never"}}))

    def run(script: str) -> str:
        words = ("exec", "docs/db", "--", "sh", "-c", script, password)
        return node.zlayer(*words, check=False).stdout.strip()

    login = '-u root -p "$0" --authenticationDatabase admin --quiet -d shop -c orders'
    node.wait(lambda: run("mongod --version") and run(f"mongoexport {login} && echo ready"), "MongoDB", 60)
    run(f"echo '{{\"n\": 7}}' | mongoimport {login}")
    assert '"n":7' in run(f"mongoexport {login}")

    node.add_target("docs", str(node.base / "docs"))
    assert "docs/db: mongodb" in node.zlayer("backup", "create", "docs/db", "--to", "docs").stdout
    run(f"echo '{{\"n\": 8}}' | mongoimport --drop {login}")
    node.zlayer("restore", "docs/db", "--yes")
    node.wait(lambda: '"n":7' in run(f"mongoexport {login}"), "the restored document", 60)
