"""Backup and restore on a real node: while its containers run, and on an empty machine."""

import json

import pytest
from rig.connections import program
from rig.instance import Instance
from rig.specs import deployment, endpoint, service

pytestmark = [pytest.mark.root, pytest.mark.timeout(180)]


def restore(node: Instance, *words: str) -> str:
    """Restore a backup on a stopped node."""
    folders = [*node.folders(), "--config-dir", str(node.config), "--instance", node.tag, "--yes"]
    return node.zlayer("backup", "restore", *words, *folders).stdout


@pytest.mark.long
def test_replicas_unknown_to_a_restored_state_keep_running_until_confirmed(node: Instance) -> None:
    node.deploy(deployment("shop", web=service("web:v1")))
    (before,) = node.replicas("shop/web")
    created = node.zlayer("backup", "create")
    assert "no volumes. For those: zlayer backup create DEPLOYMENT/SERVICE" in created.stderr
    assert len(created.stdout.splitlines()) == 1  # programs read the path from there
    (listed,) = node.json("backup", "ls")
    node.deploy(deployment("late", web=service("echo:v1", endpoints=endpoint(path="/late"))))
    assert node.get("/late")[0] == 200
    node.stop_server()
    store = node.data / "store.sqlite"
    store.write_bytes(b"\0" * store.stat().st_size)
    refused = node.run_serve()
    assert "zlayer backup restore FILE" in refused.stderr

    output = restore(node, listed["path"])  # the backup is encrypted with this machine's keys
    assert "deployments: shop" in output
    assert "before-restore-" in output
    node.start(ready=False)
    checks = node.wait(lambda: node.api_checks().get("restored"), "the node to say what it does not know")
    assert "does not contain late.web.1: all keeps running until `zlayer node confirm`" in checks
    assert node.get("/")[0] == 200
    assert node.get("/late")[0] == 200

    assert "does not contain late.web.1" in node.zlayer("node", "confirm").stdout
    node.wait(lambda: node.json("get", "node")["containers"] == 1, "the end of what it does not know")
    (after,) = node.wait(lambda: node.replicas("shop/web"), "the replica")
    assert after["pid"] == before["pid"]
    assert "last backup" in node.zlayer("status", check=False).stdout


@pytest.mark.smoke
def test_a_backup_restores_the_node_on_an_empty_machine(node: Instance) -> None:
    (node.config / "workload.env").write_text("COLOUR=green\n")
    node.zlayer("secret", "set", "db", "--grant", "shop", piped="hidden")
    text = deployment("shop", web=service("web:v1", env={"A": "$S:db", "B": "$E:COLOUR"}))
    node.deploy(text)
    key = node.base / "key"
    key.write_text(node.zlayer("backup", "key").stdout)
    file = node.base / "node.zlbackup"
    assert "nobody has" not in node.zlayer("backup", "create", "-o", str(file)).stderr.lower()
    node.stop_server()
    node.uninstall()
    (node.config / "workload.env").unlink()

    assert "needs the recovery key" in node.zlayer("backup", "verify", str(file), check=False).stderr
    assert "is complete" in node.zlayer("backup", "verify", str(file), "--key-file", str(key)).stdout
    restore(node, str(file), "--key-file", str(key))
    node.start()
    node.wait(lambda: node.try_get("/") == 200, "the service")
    (replica,) = node.replicas("shop/web")
    shown = node.zlayer("exec", "shop/web", "--", "env").stdout
    assert "A=hidden" in shown
    assert "B=green" in shown
    assert replica["health"] == "healthy"
    assert node.deploy(text).returncode == 0  # the restored node accepts deployments


@pytest.mark.long
def test_backups_of_data_that_are_newer_than_a_restored_state_are_found(node: Instance) -> None:
    node.add_target("nas", str(node.base / "nas"))
    web = service("web:v1", volumes=[{"name": "data", "target": "/data"}], backup={"schedule": "never"})
    node.deploy(deployment("shop", web=web))
    (node.data / "volumes/shop/data/order").write_text("7")
    file = node.base / "node.zlbackup"
    node.zlayer("backup", "create", "-o", str(file))
    node.zlayer("backup", "create", "shop/web")
    (later,) = node.json("backup", "ls", "shop/web")
    node.stop_server()

    restore(node, str(file))
    node.start()
    (found,) = node.wait(lambda: node.json("backup", "ls", "shop/web"), "the later backup")
    assert found["id"] == later["id"]
    node.zlayer("restore", "shop/web", "--at", later["id"], "--file", "order", "--to", str(node.base))
    assert (node.base / "order").read_text() == "7"


def save_state_and_stop(node: Instance, *later: tuple[str, ...]) -> str:
    """Back up the state and the data of a service, run the commands `later`, and stop. Return the state's file."""
    node.add_target("nas", str(node.base / "nas"))
    web = service("web:v1", volumes=[{"name": "data", "target": "/data"}], backup={"schedule": "never"})
    node.deploy(deployment("shop", web=web))
    (node.data / "volumes/shop/data/order").write_text("7")
    node.zlayer("backup", "create", "-o", str(node.base / "node.zlbackup"))
    for words in later:
        node.zlayer(*words)
    node.stop_server()
    return str(node.base / "node.zlbackup")


@pytest.mark.long  # test_backup_restore.py checks the keys without a node
def test_a_recovery_key_that_is_newer_than_a_restored_state_stays(node: Instance) -> None:
    restore(node, save_state_and_stop(node, ("backup", "key", "--new"), ("backup", "create", "shop/web")))
    node.start()
    node.wait(lambda: node.json("backup", "ls", "shop/web"), "the later backup")
    node.zlayer("restore", "shop/web", "--file", "order", "--to", str(node.base))
    assert (node.base / "order").read_text() == "7"


@pytest.mark.long  # test_later_backups.py checks the search without a node
def test_a_folder_that_is_not_mounted_after_a_restore_is_reported_and_read_later(node: Instance) -> None:
    restore(node, save_state_and_stop(node, ("backup", "create", "shop/web")))
    (node.base / "nas").rename(node.base / "away")
    (node.base / "nas").mkdir()
    node.start()
    node.wait(lambda: "later backups not listed" in node.log.read_text(), "a warning")
    assert json.loads(node.api("POST", "/api/v1/data-backups/shop/refresh").body) == {"added": 0, "unread": 1}

    (node.base / "nas").rmdir()
    (node.base / "away").rename(node.base / "nas")
    node.zlayer("restore", "shop/web", "--file", "order", "--to", str(node.base))
    assert (node.base / "order").read_text() == "7"


@pytest.mark.long  # the test with the only target checks the same message
def test_the_backup_of_a_removed_target_names_the_command_that_adds_it_again(node: Instance) -> None:
    node.add_target("first", str(node.base / "first"))
    save_state_and_stop(node, ("backup", "create", "shop/web", "--to", "nas"), ("backup", "target", "rm", "nas", "-y"))
    node.start()
    assert "zlayer backup target add nas ADDRESS" in node.zlayer("restore", "shop/web", "--yes", check=False).stderr


@pytest.mark.long
def test_a_listed_backup_that_its_target_has_lost_is_named_as_removed(node: Instance) -> None:
    save_state_and_stop(node, ("backup", "create", "shop/web"))
    for snapshot in (node.base / "nas/shop/snapshots").iterdir():
        snapshot.unlink()
    node.start()
    refused = node.zlayer("restore", "shop/web", "--yes", check=False)
    assert refused.returncode == 1
    assert "this backup was removed from its target" in refused.stderr
    assert (node.data / "volumes/shop/data/order").read_text() == "7"


@pytest.mark.long
def test_no_volume_changes_under_a_replica_that_waits_for_node_confirm(node: Instance) -> None:
    file = save_state_and_stop(node, ("backup", "create", "shop/web"), ("restart", "shop/web"))
    order = node.data / "volumes/shop/data/order"
    order.write_text("8")
    restore(node, file)
    node.start(ready=False)
    node.wait(lambda: node.api_checks().get("restored"), "the node to ask for a confirmation")

    refused = node.zlayer("restore", "shop/web", "--yes", check=False)
    assert (refused.returncode, order.read_text()) == (1, "8")
    assert "zlayer node confirm" in refused.stderr

    node.zlayer("node", "confirm")
    node.wait(lambda: node.api_checks().get("agent") == "ok", "the restored orders")
    node.zlayer("restore", "shop/web", "--yes")
    assert order.read_text() == "7"


@pytest.mark.long  # test_later_backups.py checks the search without a node
def test_an_unfinished_search_for_later_backups_is_reported_and_outlasts_a_restart(node: Instance) -> None:
    save_state_and_stop(node, ("backup", "create", "shop/web"))
    node.start()
    node.zlayer("backup", "create", "-o", str(node.base / "later.zlbackup"))
    (node.data / "volumes/shop/data/order").write_text("8")
    node.zlayer("backup", "create", "shop/web")
    node.stop_server()
    restore(node, str(node.base / "later.zlbackup"))
    (node.base / "nas").rename(node.base / "away")
    node.start()
    node.stop_server()
    node.start()
    node.wait(lambda: "backups of shop may be missing" in node.zlayer("status", check=False).stdout, "a warning")
    read = ("restore", "shop/web", "--file", "order", "--to", str(node.base))
    assert "may have newer backups" in node.zlayer(*read, check=False).stderr

    (node.base / "away").rename(node.base / "nas")
    assert "may have newer backups" not in node.zlayer(*read).stderr
    assert (node.base / "order").read_text() == "8"
    assert "may be missing" not in node.zlayer("status", check=False).stdout


@pytest.mark.long  # restic asks for a missing file for up to a minute
@pytest.mark.timeout(400)
def test_a_proof_fails_if_the_target_has_lost_a_file_that_the_node_has_cached(node: Instance) -> None:
    save_state_and_stop(node, ("backup", "create", "shop/web"))
    node.start()
    node.zlayer("backup", "verify", "shop/web")
    cached = {path.name for path in (node.data / "backup-cache").glob("*/data/*/*")}  # the packs with folders
    lost = [path for path in (node.base / "nas/shop/data").glob("*/*") if path.name in cached]
    assert lost
    for path in lost:
        path.unlink()

    refused = node.zlayer("backup", "verify", "shop/web", check=False, timeout_s=300)
    assert refused.returncode == 1
    assert "the target has lost files of the repository" in refused.stderr
    assert not list((node.data / "backup-staging").iterdir())


@pytest.mark.long
def test_a_proof_fails_if_the_target_has_lost_the_description_of_the_backup(node: Instance) -> None:
    save_state_and_stop(node, ("backup", "create", "shop/web"))
    node.start()
    node.zlayer("backup", "verify", "shop/web")
    (backup,) = node.json("backup", "ls", "shop/web")
    (description,) = (node.base / "nas/shop/snapshots").glob(f"{backup['content']}*")
    description.unlink()

    refused = node.zlayer("backup", "verify", "shop/web", check=False)
    assert refused.returncode == 1
    assert "the target no longer has this backup" in refused.stderr


@pytest.mark.long
def test_the_backup_of_the_only_target_names_the_command_that_adds_it_again(node: Instance) -> None:
    save_state_and_stop(node, ("backup", "create", "shop/web"), ("backup", "target", "rm", "nas", "-y"))
    node.start()
    assert "zlayer backup target add nas ADDRESS" in node.zlayer("restore", "shop/web", "--yes", check=False).stderr


@pytest.mark.long
def test_a_service_that_waits_for_its_data_and_has_no_backup_can_be_started(node: Instance) -> None:
    key = node.base / "key"
    key.write_text(node.zlayer("backup", "key").stdout)
    file = save_state_and_stop(node)
    node.uninstall()
    restore(node, file, "--key-file", str(key))
    node.start()

    refused = node.zlayer("restore", "--all", check=False)
    assert refused.returncode == 1
    assert "start it without data: zlayer start shop/web" in refused.stderr
    node.zlayer("start", "shop/web")
    node.wait(lambda: node.try_get("/") == 200, "the service")


# Needs 4 s to stop, as a database may, and leaves a mark if another process uses the volume
LOCKS_ITS_VOLUME = """
import fcntl, os, signal, time
signal.signal(signal.SIGTERM, lambda *_: (time.sleep(4), os._exit(0)))
lock = open("/data/lock", "w")
try:
    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
except OSError:
    open("/data/shared", "w").close()
print("started", file=open("/data/starts", "a"), flush=True)
time.sleep(600)
"""


@pytest.mark.long
def test_a_replica_of_a_restored_state_starts_only_after_the_unknown_one_has_stopped(node: Instance) -> None:
    volumes, folder = [{"name": "data", "target": "/data"}], node.data / "volumes/shop/data"
    db = service(command=program(LOCKS_ITS_VOLUME), volumes=volumes, endpoints=[], health={}, stop={"grace": "10s"})
    node.deploy(deployment("shop", db=db))
    node.wait((folder / "starts").exists, "the first start")
    node.zlayer("backup", "create", "-o", str(node.base / "node.zlbackup"))
    node.zlayer("restart", "shop/db")
    node.wait(lambda: (folder / "starts").read_text().count("started") == 2, "the second start")
    node.stop_server()
    restore(node, str(node.base / "node.zlbackup"))
    node.start(ready=False)
    node.wait(lambda: node.zlayer("node", "confirm", check=False).returncode == 0, "the confirmation")

    node.wait(lambda: (folder / "starts").read_text().count("started") == 3, "the third start", 60)
    assert not (folder / "shared").exists()
