"""`zlayer why` on a real node: names the cause of each failure first, and the command that fixes it."""

import functools
import json
import signal
import subprocess
import sys

import pytest
from rig.instance import Instance
from rig.specs import deployment, service, web

pytestmark = [pytest.mark.root, pytest.mark.timeout(180)]

BROKEN = """\
version: v1
deployment: broken
services:
  tag:
    image: {name: "127.0.0.1:3675/zlayer/web:v9"}
    endpoints: [{name: http, protocol: http, port: 8080, expose: public, host: tag.test, path: /api}]
    scale: {mode: fixed, replicas: 1}
  crash:
    image: {name: "127.0.0.1:3675/zlayer/web:v1"}
    env: {DB_PASSWORD: hunter2-planted}
    command: {entrypoint: [sh, -c, "echo --password=$DB_PASSWORD; echo shop $DB_PASSWORD; echo no database; exit 3"]}
    scale: {mode: fixed, replicas: 1}
  port:
    image: {name: "127.0.0.1:3675/zlayer/web:v1"}
    endpoints: [{name: http, protocol: http, port: 9999}]
    scale: {mode: fixed, replicas: 1}
  check:
    image: {name: "127.0.0.1:3675/zlayer/web:v1"}
    endpoints: [{name: http, protocol: http, port: 8080}]
    health: {interval: 200ms, retries: 1, check: {type: http, url: "http://localhost:8080/nothing"}}
    scale: {mode: fixed, replicas: 1}
  taken:
    image: {name: "127.0.0.1:3675/zlayer/web:v1"}
    endpoints: [{name: http, protocol: http, port: 8080, listen: 7070, expose: public}]
    scale: {mode: fixed, replicas: 1}
"""
CAUSES = {
    "broken/tag": "the registry has no such image",
    "broken/crash": "exited with code 3",
    "broken/port": "nothing listens on port 9999; its program listens on 8080",
    "broken/check": "GET /nothing on port 8080 answered 404, expected 200",
    "broken/taken": "cannot listen on 0.0.0.0 port 7070: Address already in use",
    "http://tag.test:8080/api/x": "the registry has no such image",
    "http://tag.test:8080/apple": "the most similar URL is http://tag.test:8080/api of broken/tag",
}
HOLD = "import socket; s = socket.create_server(('0.0.0.0', 7070)); print('held', flush=True); input()"


def cause(node: Instance, target: str) -> str:
    found = node.json("why", target)
    return f"{found['cause']} [{found['fix']}]"


def says(node: Instance, target: str, text: str) -> bool:
    return text in cause(node, target)


@pytest.mark.long
def test_after_a_rollback_the_failed_service_is_first_with_its_last_lines(shared: Instance) -> None:
    good = {name: service(endpoints=[], health={}) for name in ("cache", "db", "web")}
    shared.deploy(deployment("trio", **good))
    script = "echo no database; exit 3"
    update = {"healthy_deadline": "3s", "min_healthy_time": "0s"}
    broken = service(endpoints=[], health={}, command={"entrypoint": ["sh", "-c", script]}, update=update)
    assert shared.deploy(deployment("trio", **{**good, "web": broken}), check=False).returncode == 1
    text = "trio/web runs the spec of revision 1 again, because revision 2 failed: "
    shared.wait(functools.partial(says, shared, "trio", text), "the end of the roll-back")
    page = shared.zlayer("why", "trio").stdout
    assert page.startswith(text)
    assert "no database" in page.partition("last lines of trio/web/1 before the roll-back")[2]
    states = lambda: {one["name"]: one["status"] for one in shared.json("get", "services", "trio")}  # noqa: E731
    shared.wait(lambda: states() == {"cache": "ready", "db": "ready", "web": "rolled-back"}, "the states")


def test_each_failure_names_its_own_cause(shared: Instance) -> None:
    holder = subprocess.Popen(
        shared.space.enter([sys.executable, "-c", HOLD]), stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    try:
        assert holder.stdout is not None
        assert holder.stdout.readline() == b"held\n"
        shared.deploy(BROKEN, check=False, timeout="1s")
        for target, text in CAUSES.items():
            shared.wait(functools.partial(says, shared, target, text), f"{target}: {text}")
        page = shared.zlayer("why", "broken/crash").stdout
        assert page.startswith("broken/crash/1 crashed")
        assert "no database" in page
        assert "hunter2" not in page
        assert len(page.splitlines()) <= 40
        assert len(json.loads(shared.zlayer("why", "broken", "-o", "json").stdout)["facts"]) == 5
    finally:
        holder.communicate(b"\n", timeout=10)


def test_the_named_command_enables_what_an_operator_disabled(shared: Instance) -> None:
    shared.deploy(web(replicas=1))
    url = "http://localhost:8080/"
    assert cause(shared, url).startswith(f"{url} is served by 1 replica of shop/web")
    for words in (["proxy", "pause", "shop/web"], ["freeze", "shop/web"], ["node", "drain"]):
        shared.zlayer(*words)
        found = shared.json("why", "shop/web")
        assert found["state"] in ("off", "wrong"), found
        assert found["fix"].startswith("zlayer "), found
        shared.zlayer(*found["fix"].split()[1:])
        shared.wait(lambda: shared.json("why", url)["state"] == "ok", f"{found['fix']} to mend it")
    for target, text in (
        ("nothing", "no deployment"),
        ("shop/db", "its services: web"),
        ("shop/web/7", "no replica 7"),
    ):
        refused = shared.zlayer("why", target, check=False)
        assert refused.returncode != 0
        assert text in refused.stderr


def test_a_first_deploy_reports_a_crash_at_once_and_continues_after_ctrl_c(shared: Instance) -> None:
    script = "echo 'TypeError: PORT is no number'; seq 30; exit 3"
    file = shared.spec_file(deployment("first", web=service("web:v1", command={"entrypoint": ["sh", "-c", script]})))
    with shared.spawn("deploy", str(file), "--timeout", "60s", stderr=subprocess.PIPE) as deploy:
        assert deploy.stderr is not None
        lines = []
        while (line := deploy.stderr.readline().decode()) and "Ctrl-C" not in line:
            lines.append(line.strip())
        deploy.send_signal(signal.SIGINT)
        assert deploy.wait(20) == 130
    assert (lines[-1], "leaves the deploy running" in line) == ("error: TypeError: PORT is no number", True)
    assert shared.json("get", "services", "first")[0]["status"] == "deploying"


def test_the_last_lines_of_a_healthy_replica_are_not_those_of_its_predecessor(shared: Instance) -> None:
    def worker(script: str) -> str:
        return deployment(
            "lab", worker=service("web:v1", endpoints=[], health={}, command={"entrypoint": ["sh", "-c", script]})
        )

    shared.deploy(worker("trap 'echo FATAL: told to stop; exit 0' TERM; sleep 999 & wait"))
    shared.deploy(worker("echo working; exec sleep 999"))
    view = shared.json("why", "lab/worker")
    assert ([line.partition(" ")[2] for line in view["log"]], view["error_line"]) == (["working"], "")
