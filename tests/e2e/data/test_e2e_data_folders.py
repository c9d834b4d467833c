"""Backups of host folders, of stopped services, and of files that change meanwhile."""

import contextlib
import http.client
import json
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import quote

import pytest
from apps.images.publish import write_layout
from rig.instance import Instance
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(900)]


def start(node: Instance) -> Path:
    """Start a node that allows the returned folder."""
    allowed = node.base / "srv"
    allowed.mkdir()
    node.extra += ["--allow-host-path", str(allowed)]
    node.start()
    return allowed


def test_a_database_in_a_host_folder_comes_back_also_on_a_new_machine(instance: Instance, tmp_path: Path) -> None:
    node, folder = instance, start(instance) / "postgres"
    folder.mkdir()
    write_layout(tmp_path / "image", ["postgres:17"])
    db = {
        "image": {"name": f"oci:{tmp_path}/image"},
        "env": {"POSTGRES_PASSWORD": "$S:password"},
        "volumes": [{"host": str(folder), "target": "/var/lib/postgresql/data"}],
        "health": {"interval": "1s", "check": {"type": "command", "command": ["pg_isready", "-h", "127.0.0.1"]}},
        "update": {"min_healthy_time": "0s"},
    }

    def run(*words: str) -> str:
        return node.zlayer(*words, timeout_s=400).stdout.strip()

    def sql(text: str) -> str:
        return run("exec", "shop/db", "--", "psql", "-U", "postgres", "-qAtc", text)

    node.zlayer("secret", "set", "password", "--grant", "*", piped="leaf")
    deployed = node.zlayer("deploy", str(node.spec_file(deployment("shop", db=db))), timeout_s=400)
    assert "the data of service db is in no backup" in deployed.stderr
    assert "not backed up: shop/db" in run("status")
    assert "inside the database" in node.zlayer("secret", "set", "password", piped="other", check=False).stderr
    sql("create table orders as select 7 as n")
    (folder / "server.crt").write_text("mine")
    target, key = node.base / "nas", tmp_path / "key"
    run("backup", "target", "add", "nas", str(target), "--all")
    node.wait(lambda: "1 of 1 good, 1 proven" in run("status"), "the proof", 300)

    sql("update orders set n = 8")
    (folder / "server.crt").unlink()
    inode = folder.stat().st_ino
    assert f"{folder}/.zlayer-former-" in run("restore", "shop/db", "--yes")
    assert (sql("select n from orders"), (folder / "server.crt").read_text()) == ("7", "mine")
    assert sql("select count(*) from pg_stats where tablename = 'orders'") == "1"
    assert (folder.stat().st_ino, node.json("volume", "ls")) == (inode, [])
    assert list(folder.glob(".zlayer-former-*/PG_VERSION"))

    key.write_text(run("backup", "key").split()[-1])
    node.stop_server()
    node.uninstall()
    shutil.rmtree(folder)
    folders = [*node.folders(), "--config-dir", str(node.config), "--instance", node.tag]
    run("backup", "restore", "--from", str(target), "--key-file", str(key), *folders)
    node.start()
    assert "shop/db runs with the data" in run("restore", "--all")
    assert (sql("select n from orders"), (folder / "server.crt").read_text()) == ("7", "mine")


def test_a_stopped_service_is_backed_up_from_its_files(instance: Instance) -> None:
    node, folder = instance, start(instance)
    own = service(replicas=2, volumes=[{"name": "files", "target": "/files", "per_replica": True}])
    node.deploy(
        deployment("lab", echo=own, host=service(endpoints=[], volumes=[{"host": str(folder), "target": "/a"}]))
    )
    notes = [folder / "note", *(node.data / f"volumes/lab/files/{replica}/note" for replica in "12")]
    for note in notes:
        note.write_text(str(note))
    node.zlayer("stop", "lab")
    node.add_target("nas", str(node.base / "nas"), "--all")
    node.wait(lambda: "2 of 2 good, 2 proven" in node.zlayer("status", check=False).stdout, "the proofs", 200)
    assert node.try_get("/") != 200
    node.zlayer("restore", "lab/host", "--file", "/a/note", "--to", str(node.base))
    assert (node.base / "note").read_text() == str(notes[0])
    for note in notes:
        note.unlink()
    for name in ("lab/echo", "lab/host"):
        node.zlayer("restore", name, "--yes", timeout_s=200)
    assert [note.read_text() for note in notes] == list(map(str, notes))


def test_a_folder_that_the_node_does_not_allow_is_not_backed_up(node: Instance) -> None:
    folder = node.base / "private"
    folder.mkdir()
    node.add_target("nas", str(node.base / "nas"))
    node.deploy(deployment("lab", echo=service(volumes=[{"host": str(folder), "target": "/data"}])), check=False)
    assert "does not allow the folder" in node.zlayer("backup", "create", "lab/echo", check=False).stderr


def test_a_restore_overwrites_the_only_folder_unless_another_deployment_mounts_it(instance: Instance) -> None:
    node, folder = instance, start(instance)
    app = service(endpoints=[], volumes=[{"host": str(folder), "target": "/data"}])
    node.deploy(deployment("notes", app=app))
    (folder / "note").write_text("old")
    node.add_target("nas", str(node.base / "nas"))
    node.zlayer("backup", "create", "notes/app")
    (folder / "note").write_text("new")
    node.zlayer("restore", "notes/app", "--yes")
    assert [file.read_text() for file in (folder / "note", *folder.glob(".zlayer-former-*/note"))] == ["old", "new"]
    node.deploy(deployment("reader", app=app))
    assert "--overwrite-folders" in node.zlayer("restore", "notes/app", "--yes", check=False).stderr


def test_a_restore_takes_no_folder_away_from_another_deployment(instance: Instance) -> None:
    node, allowed = instance, start(instance)
    shared, scratch = allowed / "shared", allowed / "scratch"
    shared.mkdir()
    scratch.mkdir()
    mounts = [{"host": str(shared), "target": "/media"}, {"host": str(scratch), "target": "/big", "backup": False}]
    node.deploy(deployment("index", app=service(volumes=[{"name": "config", "target": "/config"}, *mounts])))
    node.deploy(deployment("scanner", app=service(endpoints=[], volumes=mounts[:1])))
    config, (scanner,) = node.data / "volumes/index/config/note", node.replicas("scanner/app")
    for file in (config, shared / "1", shared / "same", scratch / "film"):
        file.write_text("old")
    node.add_target("nas", str(node.base / "nas"))
    node.zlayer("backup", "create", "index/app")
    assert [part["name"] for part in node.json("backup", "ls", "index/app")[0]["parts"]] == ["config", "host-media"]
    for file in (config, shared / "1", shared / "2"):
        file.write_text("new")

    def read_as_scanner() -> dict[str, str]:
        files = Path(f"/proc/{scanner['pid']}/root/media").iterdir()
        return {file.name: file.read_text() for file in files if file.is_file()}

    assert f"unchanged host folders: {shared}, {scratch}" in node.zlayer("restore", "index/app", "--yes").stdout
    assert (config.read_text(), read_as_scanner()) == ("old", {"1": "new", "2": "new", "same": "old"})
    node.zlayer("restore", "index/app", "--yes", "--overwrite-folders")
    assert read_as_scanner() == {"1": "old", "2": "new", "same": "old"}
    assert [(file.name, file.read_text()) for file in shared.glob(".zlayer-*/*")] == [("1", "new")]
    assert not [view for view in node.json("volume", "ls") if "shared" in view["name"]]


def test_a_folder_that_is_larger_than_the_disk_of_the_volumes_stops_no_proof_or_restore(instance: Instance) -> None:
    node, folder = instance, start(instance)
    (node.data / "volumes").mkdir(exist_ok=True)
    node.inside("mount", "-t", "tmpfs", "-o", "size=64m", "tmpfs", str(node.data / "volumes"))
    node.inside("mount", "-t", "tmpfs", "-o", "size=200m", "tmpfs", str(folder))
    mounts = [{"name": "config", "target": "/config"}, {"host": str(folder), "target": "/media"}]
    node.deploy(deployment("lab", echo=service(volumes=mounts)))
    config = node.data / "volumes/lab/config/note"
    node.inside("sh", "-c", f"echo old >{config}; cd {folder}; yes | head -c 80M >film; ln -s film link; chmod 751 .")
    node.add_target("nas", str(node.base / "nas"))
    node.zlayer("backup", "create", "lab/echo")
    assert f"config, without the host folder {folder}" in node.zlayer("backup", "verify", "lab/echo").stdout
    assert f"node's disk: {folder}" in node.zlayer("restore", "lab/echo", "--beside").stdout
    node.inside("sh", "-c", f"echo new >{config}; cd {folder}; rm film link; chmod 755 .")
    assert f"got its files: {folder}" in node.zlayer("restore", "lab/echo", "--yes").stdout
    checks = f"[ $(cat {config}) = old ]; cd {folder}; [ $(stat -Lc %s link) = 83886080 ]; [ $(stat -c %a .) = 751 ]"
    node.inside("sh", "-ec", f"{checks}; [ $(ls -A | wc -l) = 2 ]")


def test_an_unknown_database_that_is_written_to_during_its_backup_comes_back(node: Instance, tmp_path: Path) -> None:
    write_layout(tmp_path / "image", ["influxdb:1.6"])
    db = {
        "image": {"name": f"oci:{tmp_path}/image"},
        # A small cache makes the server create, merge and delete files all the time
        "env": {"INFLUXDB_REPORTING_DISABLED": "true", "INFLUXDB_DATA_CACHE_SNAPSHOT_MEMORY_SIZE": "10k"},
        "endpoints": [{"name": "http", "protocol": "http", "port": 8086, "expose": "public"}],
        "volumes": [{"name": "data", "target": "/var/lib/influxdb"}],
        "health": {"interval": "1s", "check": {"type": "http", "url": "http://db:8086/ping", "expect_status": 204}},
        "update": {"min_healthy_time": "0s"},
        "backup": {"schedule": "never"},
    }
    node.zlayer("deploy", str(node.spec_file(deployment("series", db=db))), timeout_s=400)
    node.add_target("nas", str(node.base / "nas"))

    def post(path: str, body: str = "") -> bytes:
        connection = http.client.HTTPConnection("localhost")
        connection.sock = node.space.connect("127.0.0.1", 8080, timeout_s=60)
        with contextlib.closing(connection):
            connection.request("POST", path, body)
            answer = connection.getresponse()
            assert answer.status in (200, 204)
            return answer.read()

    acknowledged, is_over = [0], threading.Event()

    def write() -> None:
        while not is_over.wait(0.01):
            numbers = range(acknowledged[-1] + 1, acknowledged[-1] + 101)
            post("/write?db=shop", "\n".join(f"orders n={number}i {number}" for number in numbers))
            acknowledged.append(numbers[-1])

    post(f"/query?q={quote('create database shop')}")
    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        try:
            node.wait(lambda: acknowledged[-1] >= 5000, "the first points", 120)
            before = acknowledged[-1]
            assert "series/db: files" in node.zlayer("backup", "create", "series/db").stdout
            assert acknowledged[-1] > before
        finally:
            is_over.set()
        writing.result()  # no write has failed
    assert "health check passed" in node.zlayer("backup", "verify", "series/db", timeout_s=400).stdout
    post(f"/query?q={quote('drop database shop')}")
    node.zlayer("restore", "series/db", "--yes", timeout_s=400)
    found = json.loads(post("/query?db=shop&q=" + quote("select count(n), sum(n) from orders")))  # noqa: S608
    _, count, total = found["results"][0]["series"][0]["values"][0]
    print(f"{before} points before the backup, {count} restored, {acknowledged[-1]} at its end")
    assert count >= before
    assert total == count * (count + 1) // 2  # no gap
