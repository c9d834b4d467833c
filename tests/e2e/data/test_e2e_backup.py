"""Backup and restore on a real node: while its containers run, and on an empty machine."""

import json

import pytest
from rig.instance import Instance
from rig.specs import deployment, endpoint, service

pytestmark = [pytest.mark.root, pytest.mark.timeout(180)]


def restore(node: Instance, *words: str) -> str:
    """Restore a backup on a stopped node."""
    folders = [*node.folders(), "--config-dir", str(node.config), "--instance", node.tag, "--yes"]
    return node.zlayer("backup", "restore", *words, *folders).stdout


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
    checks = node.wait(lambda: node.api_checks().get("restored"), "the node to say what it does not know", 20)
    assert "does not contain late.web.1: all keeps running until `zlayer node confirm`" in checks
    assert node.get("/")[0] == 200
    assert node.get("/late")[0] == 200

    assert "does not contain late.web.1" in node.zlayer("node", "confirm").stdout
    node.wait(lambda: node.json("get", "node")["containers"] == 1, "the end of what it does not know", 20)
    (after,) = node.wait(lambda: node.replicas("shop/web"), "the replica", 10)
    assert after["pid"] == before["pid"]
    assert "last backup" in node.zlayer("status", check=False).stdout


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
    node.wait(lambda: node.try_get("/") == 200, "the service", 30)
    (replica,) = node.replicas("shop/web")
    shown = node.zlayer("exec", "shop/web", "--", "env").stdout
    assert "A=hidden" in shown
    assert "B=green" in shown
    assert replica["health"] == "healthy"
    assert node.deploy(text).returncode == 0  # the restored node accepts deployments


def test_backups_of_data_that_are_newer_than_a_restored_state_are_found(node: Instance) -> None:
    node.zlayer("backup", "target", "add", "nas", str(node.base / "nas"))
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
    (found,) = node.wait(lambda: node.json("backup", "ls", "shop/web"), "the later backup", 30)
    assert found["id"] == later["id"]
    node.zlayer("restore", "shop/web", "--at", later["id"], "--file", "order", "--to", str(node.base))
    assert (node.base / "order").read_text() == "7"


def save_state_and_stop(node: Instance, *later: tuple[str, ...]) -> str:
    """Back up the state and the data of a service, run the commands `later`, and stop. Return the state's file."""
    node.zlayer("backup", "target", "add", "nas", str(node.base / "nas"))
    web = service("web:v1", volumes=[{"name": "data", "target": "/data"}], backup={"schedule": "never"})
    node.deploy(deployment("shop", web=web))
    (node.data / "volumes/shop/data/order").write_text("7")
    node.zlayer("backup", "create", "-o", str(node.base / "node.zlbackup"))
    for words in later:
        node.zlayer(*words)
    node.stop_server()
    return str(node.base / "node.zlbackup")


def test_a_recovery_key_that_is_newer_than_a_restored_state_stays(node: Instance) -> None:
    restore(node, save_state_and_stop(node, ("backup", "key", "--new"), ("backup", "create", "shop/web")))
    node.start()
    node.wait(lambda: node.json("backup", "ls", "shop/web"), "the later backup", 30)
    node.zlayer("restore", "shop/web", "--file", "order", "--to", str(node.base))
    assert (node.base / "order").read_text() == "7"


def test_a_folder_that_is_not_mounted_after_a_restore_is_reported_and_read_later(node: Instance) -> None:
    restore(node, save_state_and_stop(node, ("backup", "create", "shop/web")))
    (node.base / "nas").rename(node.base / "away")
    (node.base / "nas").mkdir()
    node.start()
    node.wait(lambda: "later backups not listed" in node.log.read_text(), "a warning", 30)
    assert json.loads(node.api("POST", "/api/v1/data-backups/shop/refresh").body) == {"added": 0, "unread": 1}

    (node.base / "nas").rmdir()
    (node.base / "away").rename(node.base / "nas")
    node.zlayer("restore", "shop/web", "--file", "order", "--to", str(node.base))
    assert (node.base / "order").read_text() == "7"


def test_a_listed_backup_that_its_target_has_lost_is_named_as_removed(node: Instance) -> None:
    save_state_and_stop(node, ("backup", "create", "shop/web"))
    for snapshot in (node.base / "nas/shop/snapshots").iterdir():
        snapshot.unlink()
    node.start()
    refused = node.zlayer("restore", "shop/web", "--yes", check=False)
    assert refused.returncode == 1
    assert "this backup was removed from its target" in refused.stderr
    assert (node.data / "volumes/shop/data/order").read_text() == "7"
