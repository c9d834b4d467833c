"""A server is lost with its disk. A new machine gets everything back from the target and the recovery key."""

import subprocess
import sys
from pathlib import Path

import pytest
from rig.data.postgres import write_postgres_image
from rig.earlier_release import unpack_source
from rig.instance import Instance
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.timeout(300)]


def sql(node: Instance, text: str) -> str:
    return node.zlayer("exec", "shop/db", "--", "psql", "-qtAc", text, check=False).stdout.strip()


def lose_server_with_files(node: Instance) -> dict[str, object]:
    """Back up a volume and a bind mount, and restore only the state on an empty machine. Return the service."""
    target, key, uploads = node.base / "offsite", node.base / "key", node.base / "uploads"
    node.stop_server()
    node.config.mkdir(exist_ok=True)
    with (node.config / "config.yaml").open("a") as settings:
        settings.write(f"\nallow_host_path: [{uploads}]\n")
    uploads.mkdir()
    node.start()
    node.add_target("offsite", str(target))
    volumes = [{"name": "data", "target": "/data"}, {"host": str(uploads), "target": "/uploads"}]
    web = service("web:v1", volumes=volumes, update={"min_healthy_time": "0s"}, backup={"schedule": "never"})
    node.deploy(deployment("shop", web=web))
    for note in list_notes(node):
        note.write_text("paid")
    key.write_text(node.zlayer("backup", "key").stdout)
    node.zlayer("backup", "create", "shop/web")
    node.stop_server()
    node.uninstall()
    (uploads / "note").unlink()
    folders = [*node.folders(), "--config-dir", str(node.config), "--instance", node.tag, "--yes"]
    node.zlayer("backup", "restore", "--from", str(target), "--key-file", str(key), *folders)
    node.start()
    return web


def list_notes(node: Instance) -> list[Path]:
    return [node.data / "volumes/shop/data/note", node.base / "uploads/note"]


def test_no_command_starts_a_service_without_the_data_of_its_backup(node: Instance) -> None:
    web = lose_server_with_files(node)
    assert "try: zlayer restore --all" in node.zlayer("why", "shop/web", check=False).stdout
    for command in (("scale", "shop/web", "1"), ("start", "shop")):
        refused = node.zlayer(*command, check=False)
        assert (refused.returncode, "zlayer restore --all" in refused.stderr) == (1, True), refused.stderr
    assert "zlayer start shop/web --yes" in refused.stderr
    node.zlayer("down", "shop", "--yes")
    renamed = node.zlayer("deploy", str(node.spec_file(deployment("shop", site=web))), check=False)
    assert (renamed.returncode, "zlayer restore --all" in renamed.stderr) == (1, True), renamed.stderr

    restored = node.zlayer("restore", "--all", timeout_s=200)
    print(restored.stderr, restored.stdout)
    assert "plan: volume shop/data from backup" in restored.stderr
    assert ([note.read_text() for note in list_notes(node)], node.try_get("/")) == (["paid"] * 2, 200)
    assert [volume["name"] for volume in node.json("volume", "ls") if volume["missing"]] == []


def test_a_recovery_repeats_the_migration_that_the_backup_lacks(node: Instance) -> None:
    def deploy(version: int) -> None:
        web = service("web:v1", user="0", volumes=[{"name": "data", "target": "/data"}], backup={"schedule": "never"})
        worker = web | {"endpoints": []}
        web |= {"env": {"VERSION": str(version)}, "release": ["sh", "-c", "echo $VERSION >>/data/schema"]}
        node.deploy(deployment("shop", web=web, worker=worker))

    target, key = node.base / "offsite", node.base / "key"
    node.add_target("offsite", str(target))
    key.write_text(node.zlayer("backup", "key").stdout)
    deploy(1)
    node.zlayer("backup", "create", "shop/worker")
    node.zlayer("backup", "create", "shop/web")
    deploy(2)
    files = service("web:v1", endpoints=[], volumes=[{"name": "data", "target": "/data"}], backup={"schedule": "never"})
    node.deploy(deployment("other", web=files))
    node.zlayer("backup", "create", "other/web")  # also sends the present state
    node.stop_server()
    node.uninstall()
    folders = [*node.folders(), "--config-dir", str(node.config), "--instance", node.tag, "--yes"]
    node.zlayer("backup", "restore", "--from", str(target), "--key-file", str(key), *folders)
    node.start()
    node.zlayer("restore", "--all", timeout_s=200)
    assert (node.data / "volumes/shop/data/schema").read_text().split() == ["1", "2"]


@pytest.mark.long
def test_a_confirmed_start_gives_the_data_up_and_names_its_backup(node: Instance) -> None:
    lose_server_with_files(node)
    started = node.zlayer("start", "shop/web", "--yes")
    assert "starts without the data of volume shop/data: its data is in backup" in started.stderr
    assert node.try_get("/") == 200
    assert not any(note.exists() for note in list_notes(node))


@pytest.mark.long
@pytest.mark.parametrize(("release", "commit"), [("0.5.0", "b7a8672b"), ("0.6.0", "a04b4e246")])
def test_an_earlier_client_recovers_a_new_server(node: Instance, tmp_path: Path, release: str, commit: str) -> None:
    lose_server_with_files(node)
    unpack_source(tmp_path, commit)
    client = [sys.executable, "-m", "zlayer", "--socket", str(node.socket)]

    def run(*words: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([*client, *words], cwd=tmp_path, capture_output=True, text=True, timeout=200, check=False)

    assert release in run("--version").stdout
    assert run("start", "shop/web").returncode == 1
    restored = run("restore", "--all")
    assert (restored.returncode, "shop/web runs with the data of" in restored.stdout) == (0, True), restored.stderr
    assert [note.read_text() for note in list_notes(node)] == ["paid"] * 2


@pytest.mark.long
def test_a_lost_server_comes_back_with_its_data(node: Instance) -> None:
    image = write_postgres_image(node.base / "image")
    target = node.base / "offsite"
    node.add_target("offsite", str(target))
    db = {"image": {"name": image}, "volumes": [{"name": "data", "target": "/data"}], "backup": {"schedule": "never"}}
    node.deploy(deployment("shop", db=db))
    node.wait(lambda: sql(node, "create table if not exists orders (n int); select 1") == "1", "the database")
    key = node.base / "key"
    key.write_text(node.zlayer("backup", "key").stdout)
    node.zlayer("backup", "create")
    node.wait(lambda: any((target / "@cluster/snapshots").iterdir()), "the copy of the state")
    sql(node, "insert into orders values (7)")
    node.zlayer("backup", "create", "shop/db")  # later than the backup of the state, which does not know it
    node.stop_server()
    node.uninstall()
    assert not node.data.exists()

    folders = [*node.folders(), "--config-dir", str(node.config), "--instance", node.tag, "--yes"]
    restored = node.zlayer("backup", "restore", "--from", str(target), "--key-file", str(key), *folders).stdout
    assert "zlayer restore --all" in restored
    node.start()
    assert "shop/db runs with the data of" in node.zlayer("restore", "--all").stdout
    node.wait(lambda: sql(node, "select n from orders") == "7", "the database")
    assert "no service waits" in node.zlayer("restore", "--all").stdout


@pytest.mark.long
def test_no_command_succeeds_while_a_service_lacks_its_data_or_is_not_ready(node: Instance) -> None:
    target, key = node.base / "offsite", node.base / "key"
    node.add_target("offsite", str(target))
    check = {"type": "command", "command": ["test", "!", "-e", "/data/broken"]}
    update = {"min_healthy_time": "0s", "healthy_deadline": "30s"}
    web = service(
        "web:v1",
        volumes=[{"name": "data", "target": "/data"}],
        health={"interval": "1s", "check": check},
        update=update,
        backup={"schedule": "never"},
    )
    read_only = {"name": "data", "target": "/data", "read_only": True}
    reader = service("web:v1", endpoints=[], volumes=[read_only], update=update)
    file = str(node.spec_file(deployment("shop", web=web, reader=reader)))
    node.zlayer("deploy", file)
    (node.data / "volumes/shop/data/broken").touch()
    key.write_text(node.zlayer("backup", "key").stdout)
    node.zlayer("backup", "create", "shop/web")
    node.stop_server()
    node.uninstall()
    folders = [*node.folders(), "--config-dir", str(node.config), "--instance", node.tag, "--yes"]
    node.zlayer("backup", "restore", "--from", str(target), "--key-file", str(key), *folders)
    node.start()

    deployed = node.zlayer("deploy", file, check=False)
    assert (deployed.returncode, "zlayer restore --all" in deployed.stderr) == (1, True), deployed.stderr
    restored = node.zlayer("restore", "--all", check=False, timeout_s=200)
    assert restored.returncode == 1
    assert restored.stdout == "shop/reader runs with the restored volumes of other services\n", restored.stderr
    assert "shop/web has the data of" in restored.stderr
    assert "but is not ready" in restored.stderr


@pytest.mark.long
def test_restoring_everything_warns_of_a_target_that_cannot_be_read(node: Instance) -> None:
    target, disk, key = node.base / "offsite", node.base / "disk", node.base / "key"
    node.add_target("offsite", str(target))
    node.add_target("disk", str(disk))
    web = service("web:v1", volumes=[{"name": "data", "target": "/data"}], backup={"schedule": "never"})
    node.deploy(deployment("shop", web=web))
    (node.data / "volumes/shop/data/orders").write_text("7")
    key.write_text(node.zlayer("backup", "key").stdout)
    node.zlayer("backup", "create", "shop/web")
    node.stop_server()
    node.uninstall()
    disk.rename(node.base / "unplugged")
    folders = [*node.folders(), "--config-dir", str(node.config), "--instance", node.tag, "--yes"]
    node.zlayer("backup", "restore", "--from", str(target), "--key-file", str(key), *folders)
    node.start()

    restored = node.zlayer("restore", "--all", timeout_s=200)
    assert "warning: a target may have newer backups of shop: it cannot be read" in restored.stderr
    assert (node.data / "volumes/shop/data/orders").read_text() == "7"


@pytest.mark.long
@pytest.mark.release
def test_each_volume_of_an_app_is_filled_once_with_its_newest_backup(node: Instance) -> None:
    def mount(*names: str, **more: object) -> list[dict[str, object]]:
        return [{"name": name, "target": f"/{name}", **more} for name in names]

    def writer(volumes: list[dict[str, object]]) -> dict[str, object]:
        return service(volumes=volumes, endpoints=[], backup={"schedule": "never"})

    def job(name: str) -> dict[str, object]:
        command = {"entrypoint": ["sh", "-c", f"echo made >/{name}/file"]}
        return {"rtype": "job", "image": service()["image"], "command": command, "volumes": mount(name)}

    def write(text: str, *names: str) -> None:
        for name in names:
            (node.data / "volumes/shop" / name / "file").write_text(text)

    app = writer([*mount("media"), *mount("static", read_only=True)])
    app["depends"] = [{"service": "collect", "condition": "completed"}]
    report = job("reports") | {"rtype": "cron", "schedule": "0 0 29 2 *"}
    services = {"app": app, "web": writer(mount("media")), "worker": writer(mount("media", "queue"))}
    node.deploy(deployment("shop", **services, collect=job("static"), report=report))
    node.zlayer("job", "run", "shop/report")
    assert "0 of 2 good" in node.zlayer("status", check=False).stdout
    target, key = node.base / "offsite", node.base / "key"
    node.add_target("offsite", str(target), "--all")
    node.wait(lambda: "2 of 2 good" in node.zlayer("status", check=False).stdout, "the backups of the jobs", 200)
    for name, text in (("worker", "old"), ("web", "new")):
        write(text, "media", "queue")
        node.zlayer("backup", "create", f"shop/{name}")
    key.write_text(node.zlayer("backup", "key").stdout)
    node.stop_server()
    node.uninstall()

    folders = [*node.folders(), "--config-dir", str(node.config), "--instance", node.tag, "--yes"]
    node.zlayer("backup", "restore", "--from", str(target), "--key-file", str(key), *folders)
    node.start()
    node.zlayer("restore", "--all", timeout_s=200)
    found = {path.parent.name: path.read_text().strip() for path in node.data.glob("volumes/shop/*/file")}
    assert found == {"media": "new", "queue": "old", "static": "made", "reports": "made"}
    assert node.zlayer("events", "shop").stdout.count("got other data") == len(found)
    assert "no service waits" in node.zlayer("restore", "--all").stdout
    write("damaged", "reports")
    node.zlayer("restore", "shop/report", "--yes", timeout_s=200)
    assert (node.data / "volumes/shop/reports/file").read_text() == "made\n"
