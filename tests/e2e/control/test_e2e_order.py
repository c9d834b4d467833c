"""Services start in the order given by `depends` and `init`: after a deploy, an update and a reboot."""

import random
import time
from collections.abc import Iterator
from typing import Any

import pytest
from rig.instance import Instance
from rig.page_monitor import PageMonitor
from rig.specs import deployment, service

pytestmark = pytest.mark.root

INNER = [{"name": "http", "protocol": "http", "port": 8080}]


def database(late_s: int = 0, **more: object) -> dict[str, object]:
    """Return a service that starts to listen after `late_s`."""
    start = {"entrypoint": ["sh", "-c"], "args": [f"sleep {late_s}; exec httpd -f -p 8080 -h /www"]}
    return service("web:v1", endpoints=INNER, command=start, **more)


def events(node: Instance, name: str, kind: str) -> list[dict[str, Any]]:
    """Return the events of a service, without those of earlier deployments with the same name."""
    every = node.json("events", "shop")
    begun_at = max(one["at"] for one in every if one["kind"] == "deployed" and one["revision"] == 1)
    return [one for one in every if one["service"] == name and one["kind"] == kind and one["at"] >= begun_at]


def started_at(node: Instance, name: str) -> list[float]:
    """Return the start times of all attempts of a service."""
    return [one["at"] for one in events(node, name, "started")]


def healthy_at(node: Instance, name: str) -> list[float]:
    return [one["at"] for one in events(node, name, "healthy")]


@pytest.mark.long
def test_only_dependent_services_wait_for_a_slow_database(shared: Instance) -> None:
    web = service(depends=[{"service": "db"}], update={"min_healthy_time": "0s", "healthy_deadline": "4s"})
    file = shared.spec_file(deployment("shop", web=web, db=database(6), other=service("web:v1", endpoints=INNER)))
    shared.zlayer("deploy", str(file), "--detach")
    shared.wait(
        lambda: "waits until db is healthy" in shared.zlayer("status", "shop", check=False).stdout,
        "the reason in the status",
    )
    # unchanged: the command only waits; its deadline of 4 s starts when the replica starts
    shared.deploy(file.read_text())
    assert started_at(shared, "web")[0] >= healthy_at(shared, "db")[0]
    assert started_at(shared, "other")[0] < healthy_at(shared, "db")[0]
    assert "db is healthy" in shared.zlayer("events", "shop/web").stdout


def test_an_init_step_waits_for_a_page_over_https(shared: Instance) -> None:
    safe = [{"name": "safe", "protocol": "https", "port": 8443}]
    start = {"entrypoint": ["sh", "-c"], "args": ["sleep 2; exec httpd -f -p 8443 -h /www"]}
    check = {"interval": "200ms", "check": {"type": "tcp", "port": 8443}}
    page = step("page", "wait_http", url="https://db.service:8443/")
    db = service("web:v1", endpoints=safe, command=start, health=check)
    shared.deploy(deployment("shop", web=service(init={"steps": [page]}), db=db))
    assert started_at(shared, "web")[0] >= started_at(shared, "db")[0] + 1.5  # the page answers before a check sees it
    assert any("answered 200" in one["message"] for one in events(shared, "web", "init"))


@pytest.mark.usefixtures("daemon")
@pytest.mark.long
def test_services_start_in_order_on_containerd(instance: Instance) -> None:
    instance.extra += ["--runtime", "containerd"]
    instance.start()
    print_step = step("said", "run", command=["sh", "-c", "wget -qO- http://db:8080/ | head -1"])
    web = service(depends=[{"service": "db"}], init={"steps": [print_step]})
    instance.deploy(deployment("shop", web=web, db=database(2)))
    assert started_at(instance, "web")[0] >= healthy_at(instance, "db")[0]
    assert [one["message"] for one in events(instance, "web", "init")] == ["init step said: exited with code 0"]


def test_a_dependency_that_never_becomes_ready_rolls_back_the_revision(shared: Instance) -> None:
    shared.deploy(deployment("shop", web=service(env={"N": "1"}), db=database()))
    depends = [{"service": "db", "timeout": "2s"}]
    broken = deployment("shop", web=service(env={"N": "2"}, depends=depends), db=database(30))
    done = shared.deploy(broken, check=False)
    assert (done.returncode, "db was not healthy within 2 s" in done.stderr) == (1, True), done.stderr
    assert shared.get("/env?name=N")[1] == b"1\n"


def test_a_first_deploy_fails_with_the_init_step_for_which_a_chain_waits(shared: Instance) -> None:
    waiting = {name: database(depends=[{"service": on}]) for name, on in (("worker", "web"), ("clock", "worker"))}
    web = service(init={"steps": [step("migrate", "run", command=["false"])]})
    done = shared.deploy(deployment("shop", web=web, **waiting), check=False)
    assert (done.returncode, "init step migrate" in done.stderr.partition("why:")[2]) == (1, True), done.stderr
    shared.deploy(deployment("shop", web=service(), **waiting))


def test_a_stopped_dependency_is_named_immediately(shared: Instance) -> None:
    shared.deploy(deployment("shop", web=service(env={"N": "1"}), db=database()))
    shared.zlayer("stop", "shop/db")
    file = deployment(
        "shop", web=service(env={"N": "2"}, depends=[{"service": "db"}]), db=database(scale={"mode": "manual"})
    )
    done = shared.deploy(file, check=False)
    assert (done.returncode, "zlayer scale shop/db 1" in done.stderr) == (1, True), done.stderr
    assert shared.get("/env?name=N")[1] == b"1\n"


@pytest.mark.long
def test_services_start_in_order_after_a_reboot(node: Instance) -> None:
    node.deploy(deployment("shop", web=service(depends=[{"service": "db"}]), db=database(2)))
    node.stop_server()
    node.simulate_reboot()
    node.start()
    node.wait(lambda: len(started_at(node, "web")) == 2, "the web service after the reboot")
    assert started_at(node, "web")[1] >= healthy_at(node, "db")[1]
    node.wait(lambda: node.json("get", "deployments")[0]["status"] == "ready", "readiness after the reboot")


def test_a_missing_image_leaves_all_services_unchanged(shared: Instance) -> None:
    shared.deploy(deployment("shop", alpha=service(env={"N": "1"}), zeta=database()))
    broken = deployment("shop", alpha=service(env={"N": "2"}), zeta=service("web:nope", endpoints=INNER))
    done = shared.deploy(broken, check=False)
    assert (done.returncode, "nope" in done.stderr) == (1, True), done.stderr
    assert [one["revision"] for one in events(shared, "alpha", "started")] == [1]


def step(name: str, uses: str, **more: object) -> dict[str, object]:
    """Return an init step; `more` contains its parameters."""
    fields = {key: more.pop(key) for key in ("retry", "timeout", "on_failure") if key in more}
    return {"id": name, "uses": f"init.{uses}", "with": more, **fields}


@pytest.mark.long
def test_init_steps_see_the_network_environment_and_volumes_of_the_service(shared: Instance) -> None:
    say = ["sh", "-c", "echo as $N; wget -qO- http://db:8080/ | head -1; echo kept > /data/it; echo lost > /it"]
    steps = [
        step("db", "wait_tcp", host="db", port=8080),
        step("page", "wait_http", url="http://db.service:8080/"),
        step("odd", "run", command=["false"], on_failure="warn", retry=1),
        step("say", "run", command=say),
    ]
    web = service("web:v1", env={"N": "me"}, init={"steps": steps}, volumes=[{"name": "data", "target": "/data"}])
    web["user"] = "0"
    web["update"] = {"min_healthy_time": "0s", "healthy_deadline": "5s"}  # shorter than the init steps take
    shared.deploy(deployment("shop", web=web, db=database(6)))
    assert shared.zlayer("logs", "shop/web").stdout.splitlines()[:2] == ["as me", "<!doctype html>"]
    assert shared.zlayer("exec", "shop/web", "--", "cat", "/data/it").stdout == "kept\n"
    assert shared.zlayer("exec", "shop/web", "--", "ls", "/it", check=False).returncode != 0
    levels = [one["level"] for one in events(shared, "web", "init")]
    assert levels == ["info", "info", "warning", "warning", "info"]
    assert started_at(shared, "web")[0] >= healthy_at(shared, "db")[0]


def test_a_failed_migration_is_reported_and_the_old_version_keeps_serving(shared: Instance) -> None:
    shared.deploy(deployment("shop", web=service(env={"N": "1"})))
    migrate = step("migrate", "run", command=["python3", "-c", "raise SystemExit('no such table')"])
    pid = shared.replicas("shop/web")[0]["pid"]
    with PageMonitor(shared) as page:
        done = shared.deploy(deployment("shop", web=service(env={"N": "2"}, init={"steps": [migrate]})), check=False)
    assert (done.returncode, "no such table" in done.stderr) == (1, True), done.stderr
    assert page.failed == 0
    assert pid in [replica["pid"] for replica in shared.replicas("shop/web")]
    assert shared.get("/env?name=N")[1] == b"1\n"


def test_on_panic_shutdown_keeps_a_crashed_service_stopped_until_restarted(shared: Instance) -> None:
    brief = {
        "entrypoint": ["sh", "-c"],
        "args": ["test -e /data/stay || { touch /data/stay; sleep 3; exit 7; }; sleep 999"],
    }
    web = service("web:v1", endpoints=[], health={}, command=brief, errors={"on_panic": {"action": "shutdown"}})
    web["volumes"] = [{"name": "data", "target": "/data"}]
    shared.deploy(deployment("shop", web=web))
    shared.wait(lambda: "zlayer restart shop/web" in shared.zlayer("status", "shop", check=False).stdout, "a word")
    assert len(started_at(shared, "web")) == 1
    shared.zlayer("restart", "shop/web")
    shared.wait(lambda: shared.json("get", "deployments")[0]["status"] == "ready", "the restart")


def kills(count: int) -> Iterator[float]:
    """Return random delays after a deploy, the same in each run."""
    draw = random.Random(13)
    return (draw.uniform(0.2, 3.5) for _ in range(count))


@pytest.mark.parametrize("count", [2, pytest.param(20, marks=[pytest.mark.long, pytest.mark.timeout(600)])])
@pytest.mark.long
def test_an_init_step_survives_the_control_process_and_runs_once(node: Instance, count: int) -> None:
    for number, moment_s in enumerate(kills(count), start=1):
        migrate = step(
            "migrate", "run", command=["sh", "-c", f"echo {number} >> /data/runs; sleep 2; echo {number} >> /data/ends"]
        )
        web = service("web:v1", init={"steps": [migrate]}, volumes=[{"name": "data", "target": "/data"}])
        file = deployment("shop", web=web)
        node.zlayer("deploy", str(node.spec_file(file)), "--detach")
        time.sleep(moment_s)
        node.kill_server()
        node.start()
        node.deploy(file)
        for name in ("runs", "ends"):
            found = node.zlayer("exec", "shop/web", "--", "cat", f"/data/{name}").stdout.split()
            assert found == [str(one) for one in range(1, number + 1)]


@pytest.mark.parametrize("is_update", [True, pytest.param(False, marks=pytest.mark.long)])
def test_the_output_of_a_failed_job_is_printed(shared: Instance, is_update: bool) -> None:
    def shop(script: str) -> str:
        migrate = {"rtype": "job", "image": service("web:v1")["image"], "command": {"args": ["sh", "-c", script]}}
        web = service("web:v1", env={"A": script}, depends=[{"service": "migrate", "condition": "completed"}])
        return deployment("shop", migrate=migrate, web=web)

    if is_update:
        shared.deploy(shop("true"))
    done = shared.deploy(shop("echo no such table; exit 1"), check=False)
    assert (done.returncode, done.stderr.count("  | no such table\n")) == (1, 1), done
