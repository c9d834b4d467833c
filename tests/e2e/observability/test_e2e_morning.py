"""In the morning, logs and metrics of a real node explain the night."""

import pytest
from rig.cluster import cluster_of
from rig.instance import Instance
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(240)]

CRASH = "if [ -e /data/lock ]; then echo a lock file exists; else touch /data/lock; echo the real cause; fi; exit 1"


def printing(script: str, **more: object) -> dict[str, object]:
    """Return a service that runs a script."""
    spec = service("web:v1", endpoints=[], command={"args": ["sh", "-c", script]}, **more)
    del spec["health"]
    return spec


def test_the_first_failure_outlasts_a_crash_loop_and_a_restart_but_not_its_deployment(node: Instance) -> None:
    def since(*more: str) -> str:
        return node.zlayer("logs", "shop/web", "--since", "1h", *more, check=False).stdout

    crashing = printing(CRASH, volumes=[{"name": "data", "target": "/data"}])
    node.zlayer("deploy", "--detach", str(node.spec_file(deployment("shop", web=crashing))))
    node.wait(lambda: since().count("a lock file exists") >= 4, "five attempts", 90)
    assert since().startswith("the real cause\n")
    assert len(list((node.data / "logs" / "past").rglob("*.first.log"))) == 1
    node.deploy(deployment("shop", web=printing("echo repaired; exec sleep 999")))
    node.kill_server()
    node.simulate_reboot()
    node.start()
    node.wait(lambda: since().count("repaired") == 2, "the output before and after the reboot")
    assert since().count("the real cause") == 1
    assert since("--until", "1s").startswith("the real cause\n")
    assert since("--until", "30m") == ""
    assert "the real cause" in node.zlayer("logs", "shop", "--since", "1h").stdout

    node.zlayer("down", "shop", "--yes")
    node.deploy(deployment("shop", web=printing("echo of another owner; exec sleep 999")))
    assert node.wait(since, "the new output") == "of another owner\n"
    node.wait(lambda: not list((node.data / "logs" / "past").rglob("*.log")), "the removal of the old logs")


def test_runs_that_expired_keep_their_logs_and_a_deleted_job_leaves_no_metrics(node: Instance) -> None:
    job = {"rtype": "job", "image": {"name": "127.0.0.1:3675/zlayer/web:v1"}, "command": {"args": ["echo", "done"]}}
    node.deploy(deployment("tasks", report={**job, "job": {"keep": 1}}))
    for _ in range(2):
        node.zlayer("job", "run", "tasks/report")
    node.wait(lambda: list((node.data / "logs" / "past").rglob("*.log")), "the removal of a run")
    expected = "".join(f"report.{run} | done\n" for run in (1, 2, 3))
    node.wait(lambda: node.zlayer("logs", "tasks/report", "--since", "1h").stdout == expected, "the output of all runs")
    assert b'deployment="tasks"' in node.api("GET", "/metrics").body
    node.zlayer("down", "tasks", "--yes")
    node.wait(lambda: b'deployment="tasks"' not in node.api("GET", "/metrics").body, "the removal of the series")


def test_a_worker_keeps_the_logs_and_the_memory_of_its_replicas() -> None:
    with cluster_of(2) as cluster:
        cluster.start()
        server, placement = cluster.server, {"nodes": ["node-2"]}
        script = "echo attempt; exit 1"
        spec = deployment("shop", web=printing(script, placement=placement), db=service(placement=placement))
        server.zlayer("deploy", "--detach", str(server.spec_file(spec)))
        server.wait(lambda: list((cluster.workers[0].data / "logs").glob("past/*/web/*.first.log")), "a past log", 90)
        assert server.zlayer("logs", "shop/web", "--since", "1h").stdout.count("attempt") >= 3
        history = "/api/v1/proxy/history?service=shop/db&node=node-2&since_s=604800"
        server.wait(lambda: b'"memory_bytes":[]' not in server.api("GET", history).body, "the first minute", 130)
        assert b'"every_s":300' in server.api("GET", history).body
