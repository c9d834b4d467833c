"""Files that a container writes outside its volumes are not lost by surprise."""

import json
import shlex
from functools import partial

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
    assert "target: /srv/storage" in "".join(node.json("plan", str(node.spec_file(spec)))["warnings"])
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


def run_as_root(node: Instance, script: str, replica: str = "lab/echo") -> str:
    return node.zlayer("exec", "--user", "0", replica, "--", "python3", "-c", script).stdout


def test_a_new_volume_gets_the_files_also_if_an_init_step_mounts_it_first(shared: Instance) -> None:
    init = {
        "steps": [
            {"id": "a", "uses": "init.run", "with": {"command": ["python3", "-c", "open('/srv/storage/a', 'w')"]}}
        ]
    }
    shared.deploy(deployment("lab", echo=service(user="0")))
    assert add_row(shared) == 1
    shared.deploy(deployment("lab", echo=service(user="0", volumes=[STORAGE[0] | {"name": "first"}], init=init)))
    assert add_row(shared) == 2


def test_deleting_data_is_a_warning_and_with_the_field_a_refusal(node: Instance) -> None:
    def lab(version: int, **fields: object) -> str:
        return deployment("lab", echo=service(env={"VERSION": str(version), "KEY": "$S:key"}, **fields))

    write = "open('/guests.json', 'w').write('ann')"
    node.zlayer("secret", "set", "key", "--grant", "lab", piped="first")
    node.deploy(lab(1))
    run_as_root(node, write)
    assert "outside of volumes: /guests.json" in node.deploy(lab(2)).stderr
    run_as_root(node, write)
    node.deploy(lab(2, disposable=[]))  # replaces no replica
    node.wait(lambda: "/guests.json is in no volume" in node.zlayer("status").stdout, "the warning", 90)
    removal = deployment("lab", other=service())
    for text in (lab(3, disposable=[]), lab(3, disposable=["/guests"]), removal):
        refused = node.zlayer("deploy", str(node.spec_file(text)), "--yes", check=False)
        assert (refused.returncode, "/guests.json]" in refused.stderr) == (1, True), refused
    assert "/guests.json" in node.zlayer("secret", "set", "key", piped="second", check=False).stderr
    request = json.dumps({"spec": lab(3, disposable=[]), "accepts_losses": True})
    assert b"files-not-kept" in node.api("POST", "/api/v1/deployments", request).body
    assert run_as_root(node, "print(open('/guests.json').read())") == "ann\n"
    assert "/guests.json" in node.zlayer("rollout", "undo", "lab", "--to", "1").stderr
    run_as_root(node, write)
    assert "guests" not in node.deploy(lab(4, disposable=["/*.json"])).stderr


def test_a_volume_that_would_not_get_the_files_is_refused_with_the_missing_step(node: Instance) -> None:
    def lab(volume: dict[str, object] | None, replicas: int = 1, **other: object) -> str:
        volumes = [] if volume is None else [STORAGE[0] | volume]
        services = {"echo": service(replicas=replicas, disposable=[], volumes=volumes)}
        return deployment("lab", **services, other=service(endpoints=[], **other))

    used = [{"name": "used", "target": "/srv/used"}]
    node.deploy(lab(None, volumes=used))
    run_as_root(node, "open('/srv/used/a', 'w').write('a')", "lab/other")
    assert add_row(node) == 1
    for text, step in (
        (lab({"shared": True}), "without `shared` first"),
        (lab({"shared": True}, replicas=2), "per_replica: true"),
        (lab({"name": "used"}), "a new name"),
        (lab({}, volumes=STORAGE), "depends: [{service: echo}]"),
    ):
        refused = node.zlayer("deploy", str(node.spec_file(text)), "--yes", check=False)
        assert (refused.returncode, step in refused.stderr) == (1, True), refused
    node.deploy(lab({}, volumes=used + STORAGE, depends=[{"service": "echo"}]))
    assert add_row(node) == 2


@pytest.mark.long
def test_each_replica_keeps_its_files_by_the_advised_volume(node: Instance) -> None:
    node.deploy(deployment("lab", echo=service(replicas=2, disposable=[])))
    for number in (1, 2):
        run_as_root(
            node, f"import os; os.makedirs('/srv/up'); open('/srv/up/a', 'w').write('{number}')", f"lab/echo/{number}"
        )
    refused = node.zlayer("restart", "lab", check=False)
    assert "volumes: [{name: up, target: /srv/up, per_replica: true}]" in refused.stderr
    volumes = [{"name": "up", "target": "/srv/up", "per_replica": True}]
    node.deploy(deployment("lab", echo=service(replicas=2, disposable=[], volumes=volumes)))
    assert [run_as_root(node, "print(open('/srv/up/a').read())", f"lab/echo/{number}") for number in (1, 2)] == [
        "1\n",
        "2\n",
    ]


def test_a_deploy_warns_if_a_volume_hides_the_changes_of_its_image(node: Instance) -> None:
    def web(tag: str, **fields: object) -> str:
        return deployment("lab", web=service(f"web:{tag}", volumes=[{"name": "pages", "target": "/www"}], **fields))

    assert "hides" not in node.deploy(web("v1")).stderr
    assert "the volume pages at /www hides the new image's changes of /www/index.html" in node.deploy(web("v2")).stderr
    assert "hides" not in node.deploy(web("v2", env={"A": "1"})).stderr


def test_each_refusal_prints_the_command_that_deletes_the_files_once(node: Instance) -> None:
    fields = {"disposable": [], "env": {"KEY": "$S:key"}}
    node.zlayer("secret", "set", "key", "--grant", "lab", piped="first")
    node.deploy(deployment("lab", early=service(endpoints=[], disposable=[]), echo=service(**fields)))
    changed = node.spec_file(deployment("lab", early=service(endpoints=[]), echo=service(**fields, user="0")))
    for words in (
        ["restart", "lab/echo"],
        ["rollout", "restart", "lab"],
        ["env", "set", "lab", "MODE=leaked", "--service", "echo"],
        ["secret", "rotate", "key"],
        ["deploy", str(changed), "--yes"],
        ["stop", "lab"],
    ):
        run_as_root(node, "open('/my guests.json', 'w').write('ann')")
        refused = node.zlayer(*words, piped="second", check=False)
        assert (refused.returncode, "leaked" in refused.stderr) == (1, False), refused
        assert ("zlayer freeze lab/echo" in refused.stderr) == (words[0] == "stop")
        assert [one["desired"] for one in node.replicas("lab/early") if one["is_ready"]] == ["running"]
        before = {one["allocation"] for one in node.replicas("lab/echo") if one["is_ready"]}
        advised = shlex.split(refused.stderr.partition("this once: `zlayer ")[2].partition("`")[0])
        assert advised[:2] == ["--socket", str(node.socket)]
        node.zlayer(*advised[2:], piped="second")
        node.wait(partial(has_replaced, node, before), "the replacement")


def has_replaced(node: Instance, allocations: set[str]) -> bool:
    running = [one for one in node.replicas("lab/echo") if one["phase"] != "stopped"]
    return all(one["is_ready"] and one["allocation"] not in allocations for one in running)


def test_a_worker_that_crashes_after_its_start_shows_its_error(shared: Instance) -> None:
    command = {"entrypoint": ["python3", "-c", "import time; time.sleep(4); {}['QUEUE']"], "args": []}
    worker = {"image": service()["image"], "command": command, "update": {"min_healthy_time": "0s"}}
    web = service(health={}, update={"min_healthy_time": "20s"})  # the deploy waits for its second answer
    failed = shared.deploy(deployment("lab", web=web, worker=worker), check=False)
    assert (failed.returncode, "KeyError: 'QUEUE'" in failed.stderr) == (1, True), failed
    assert "worker exited soon after its start" in failed.stderr
    shared.wait(lambda: "times in a row" in shared.zlayer("status", check=False).stdout, "the warning", 60)
