"""Files that a container writes outside its volumes are not lost by surprise."""

import pytest
from rig.instance import Instance
from rig.specs import deployment, service

pytestmark = pytest.mark.root

STORAGE = [{"name": "storage", "target": "/srv/storage"}]
ADD_ROW = """import os, sqlite3
os.makedirs("/srv/storage", exist_ok=True)
db = sqlite3.connect("/srv/storage/app.sqlite3", isolation_level=None)
db.execute("create table if not exists posts (n)")
db.execute("insert into posts values (1)")
print(db.execute("select count(*) from posts").fetchone()[0])"""


def add_row(node: Instance) -> int:
    """Add a row, and return the number of rows."""
    return int(node.zlayer("exec", "--user", "0", "lab/echo", "--", "python3", "-c", ADD_ROW).stdout)


def wait_for_attempt(node: Instance, attempt: int) -> None:
    def is_ready() -> bool:
        return [(one["attempt"], one["is_ready"]) for one in node.replicas("lab/echo")] == [(attempt, True)]

    node.wait(is_ready, f"attempt {attempt}")


def test_a_new_volume_starts_with_the_files_of_the_replica_also_after_a_failed_update(shared: Instance) -> None:
    shared.deploy(deployment("lab", echo=service()))
    assert add_row(shared) == 1
    broken = service(volumes=STORAGE, command={"entrypoint": ["python3", "-c", "exit(3)"], "args": []})
    assert shared.deploy(deployment("lab", echo=broken), check=False).returncode == 1
    assert add_row(shared) == 2
    shared.deploy(deployment("lab", echo=service(volumes=STORAGE)))
    assert add_row(shared) == 3
    shared.zlayer("restart", "lab/echo")
    assert add_row(shared) == 4
    shared.wait(lambda: not list(shared.data.glob("agent/**/*.files")), "the removal of the left files")


@pytest.mark.long
def test_a_roll_back_for_another_service_keeps_the_new_volume(node: Instance) -> None:
    node.deploy(deployment("lab", echo=service()))
    assert add_row(node) == 1
    broken = service(endpoints=[], command={"entrypoint": ["python3", "-c", "exit(3)"], "args": []})
    broken |= {"depends": [{"service": "echo", "condition": "ready"}]}
    failed = node.deploy(deployment("lab", echo=service(volumes=STORAGE), broken=broken), check=False)
    assert (failed.returncode, "echo keeps its new volume" in failed.stderr) == (1, True), failed
    assert add_row(node) == 2


@pytest.mark.long
def test_kept_files_outlast_a_crash_and_a_reboot_and_a_database_among_them_is_a_warning(node: Instance) -> None:
    spec = deployment("lab", echo=service(keep_files=True))
    node.deploy(spec)
    assert add_row(node) == 1
    node.inside("kill", "-KILL", str(node.replicas("lab/echo")[0]["pid"]))
    wait_for_attempt(node, 2)
    assert add_row(node) == 2
    node.kill_server()
    node.simulate_reboot()
    node.start()
    wait_for_attempt(node, 3)
    assert add_row(node) == 3
    node.wait(lambda: "/srv/storage/app.sqlite3 is in no volume" in node.zlayer("status").stdout, "the warning")
    assert "target: '/srv/storage'" in "".join(node.json("plan", str(node.spec_file(spec)))["warnings"])
    assert "SQLite" not in node.deploy(deployment("lab", echo=service(keep_files=True, volumes=STORAGE))).stderr
    assert add_row(node) == 4
    assert "SQLite" not in node.zlayer("status").stdout


@pytest.mark.long
def test_an_undo_and_a_second_deploy_of_a_volume_name_the_database_that_they_hide(node: Instance) -> None:
    with_volume = deployment("lab", echo=service(volumes=STORAGE))
    node.deploy(deployment("lab", echo=service()))
    node.deploy(with_volume)
    assert (add_row(node), add_row(node)) == (1, 2)
    assert "would start empty" in node.zlayer("rollout", "undo", "lab", check=False).stderr
    node.zlayer("rollout", "undo", "lab", "--yes")
    assert add_row(node) == 1
    node.wait(lambda: "app.sqlite3 is in no volume" in node.zlayer("status").stdout, "the warning", 300)
    assert "would lose its SQLite database /srv/storage/app.sqlite3" in node.deploy(with_volume, check=False).stderr
    node.deploy(with_volume.replace('"storage"', '"storage-2"').replace("name: storage", "name: storage-2"))
    assert add_row(node) == 2
