"""Jobs from the command line to their containers; a job runs exactly once, however often the control process is
killed."""

import http.client
import json
import random
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from rig.instance import ROOT, Instance
from rig.node.image_rig import build, image, layer
from rig.specs import deployment, service

pytestmark = pytest.mark.root


def job(script: str, **more: object) -> dict[str, object]:
    """Return a job that runs a shell script with a volume at /data."""
    base = service("web:v1", command={"entrypoint": ["sh", "-c", script]}, rtype="job")
    for name in ("scale", "endpoints", "health", "update"):
        del base[name]
    return base | {"volumes": [{"name": "data", "target": "/data"}]} | more


METRICS = ("zlayer_job_runs_started_total", "zlayer_job_runs_ended_total", "zlayer_job_run_seconds_count")


def lines(node: Instance, name: str) -> list[str]:
    """Return the lines that jobs appended to a file in a volume. Volumes survive their deployment, so each test uses
    its own file."""
    found = list((node.data / "volumes").rglob(name))
    return found[0].read_text().split() if found else []


@pytest.mark.smoke
def test_a_deploy_runs_a_job_and_the_command_line_runs_it_again(shared: Instance) -> None:
    done = shared.deploy(deployment("shop", migrate=job("echo hello; echo run >> /data/deployed")))
    assert "shop revision 1 is ready" in done.stdout
    again = shared.zlayer("job", "run", "shop/migrate", "--wait")
    assert (again.stdout, again.stderr) == ("hello\n", "shop.migrate.2\n")
    assert [one["status"] for one in shared.json("job", "ls", "shop/migrate")] == ["succeeded", "succeeded"]
    assert lines(shared, "deployed") == ["run", "run"]
    shared.zlayer("restart", "shop/migrate", check=False)
    assert (
        "unchanged" in shared.deploy(deployment("shop", migrate=job("echo hello; echo run >> /data/deployed"))).stderr
    )
    assert len(shared.json("job", "ls", "shop/migrate")) == 2


def test_a_deploy_prints_the_end_of_a_failed_init_steps_output(shared: Instance) -> None:
    step = {"id": "migrate", "uses": "init.run", "with": {"command": "echo no such table; echo '}'; exit 1"}}
    done = shared.deploy(deployment("shop", web=service("web:v1", init={"steps": [step]})), check=False)
    assert (done.returncode, done.stderr.count("  | no such table\n  | }\n")) == (1, 1), done.stderr


def test_metrics_count_the_runs(shared: Instance) -> None:
    before = [shared.metric(name) for name in METRICS]
    register = {"job": {"on_deploy": "register"}}
    shared.deploy(deployment("shop", good=job("true", **register), bad=job("exit 1", **register)))
    for name in ("good", "bad"):
        shared.zlayer("job", "run", f"shop/{name}", "--wait", check=False)
    assert [shared.metric(name) - one for name, one in zip(METRICS, before, strict=True)] == [2, 2, 2]
    text = shared.api("GET", "/metrics").body.decode()
    assert 'zlayer_job_runs_ended_total{deployment="shop",service="bad",state="failed"} 1.0' in text


def test_a_failing_job_fails_the_deploy_and_gives_its_exit_code(shared: Instance) -> None:
    done = shared.deploy(deployment("shop", migrate=job("echo broken; exit 7")), check=False)
    assert done.returncode == 1
    assert "why: migrate: run 1 failed: exited with code 7" in done.stderr
    assert shared.zlayer("job", "run", "shop/migrate", "--wait", check=False).returncode == 7
    assert shared.zlayer("job", "logs", "shop/migrate/1").stdout == "broken\n"
    assert shared.zlayer("why", "shop").stdout.endswith(" broken\n")


def test_deploying_a_file_again_repeats_its_failed_jobs(shared: Instance) -> None:
    spec = deployment("shop", migrate=job("test -e /data/again || { touch /data/again; exit 1; }"))
    assert shared.deploy(spec, check=False).returncode == 1
    assert "unchanged at revision 1" in shared.deploy(spec).stderr
    shared.deploy(spec)
    assert [one["status"] for one in shared.json("job", "ls", "shop/migrate")] == ["succeeded", "failed"]


def test_retries_timeout_parallelism_and_cancel(shared: Instance) -> None:
    flaky = "test -e /data/tried && exit 0; touch /data/tried; exit 1"
    slow = {"job": {"timeout": "1s", "on_deploy": "register"}}
    spec = deployment(
        "lab",
        flaky=job(flaky, job={"retries": 1}),
        wide=job("echo $HOSTNAME", job={"parallelism": 3, "on_deploy": "register"}),
        slow=job("sleep 100", **slow),
        long=job("sleep 100", job={"on_deploy": "register"}),
    )
    shared.deploy(spec)  # waits for the second attempt
    assert shared.zlayer("job", "run", "lab/wide", "--wait").stdout.count("\n") == 3
    late = shared.zlayer("job", "run", "lab/slow", "--wait", check=False)
    assert late.returncode == 1
    assert "it did not finish within 1 s" in late.stderr
    argv = [*shared.command(), "job", "run", "lab/long", "--wait"]
    with subprocess.Popen(argv, stderr=subprocess.PIPE, text=True, cwd=ROOT) as left:
        assert left.stderr is not None
        assert left.stderr.readline() == "lab.long.1\n"
        left.send_signal(signal.SIGINT)
        assert "lab.long.1 continues anyway: zlayer job cancel lab/long/1" in left.stderr.read()
    assert shared.zlayer("job", "cancel", "lab/long").stdout == "lab.long.1: cancelled\n"


@pytest.mark.parametrize("kills", [3, pytest.param(20, marks=pytest.mark.long)])
def test_a_job_runs_exactly_once_whenever_serve_is_killed(node: Instance, kills: int) -> None:
    kills_and_runs(node, kills)


def kills_and_runs(node: Instance, kills: int) -> None:
    """Run a job `kills` times, with a SIGKILL to the control process at a random moment each time."""
    moment = random.Random(kills)
    node.deploy(deployment("shop", append=job("echo run >> /data/once; sleep 0.1", job={"on_deploy": "register"})))
    with ThreadPoolExecutor(1) as callers:
        for number in range(1, kills + 1):
            first = callers.submit(trigger, node, f"wish-{number}")
            time.sleep(moment.uniform(0.0, 0.7))
            node.kill_server()
            first.result()
            node.start()
            # a client without a response repeats its request and gets the same run
            run = trigger(node, f"wish-{number}")
            assert run is not None
            assert run["id"] == f"shop.append.{number}"
            ended = json.loads(node.api("GET", f"/api/v1/jobs/{run['id']}/status?wait=15s").body)
            assert (ended["status"], len(lines(node, "once"))) == ("succeeded", number), ended


@pytest.mark.long
@pytest.mark.usefixtures("daemon")
def test_a_job_runs_once_on_containerd_too(instance: Instance) -> None:
    instance.extra += ["--runtime", "containerd"]
    instance.start()
    kills_and_runs(instance, 3)


def test_a_run_interrupted_by_a_reboot_is_retried_if_retries_allow_it(node: Instance) -> None:
    """A job without `retries` fails instead, because it may have done its work already."""
    register = {"on_deploy": "register"}
    cut = "echo run >> /data/{0}; sync; test $(wc -l < /data/{0}) -gt 1 || sleep 100"
    once, again = job(cut.format("cut"), job=register), job(cut.format("tried"), job={**register, "retries": 1})
    node.deploy(deployment("shop", once=once, again=again))
    for name in ("once", "again"):
        node.zlayer("job", "run", f"shop/{name}")
    node.wait(lambda: (len(lines(node, "cut")), len(lines(node, "tried"))) == (1, 1), "both to write")
    node.stop_server()
    node.simulate_reboot()
    node.start()
    node.wait(lambda: [runs(node, name) for name in ("once", "again")] == [["failed"], ["succeeded"]], "the ends", 40)
    assert (len(lines(node, "cut")), len(lines(node, "tried"))) == (1, 2)
    assert "restarted" in node.zlayer("job", "ls", "shop/once").stdout


def runs(node: Instance, name: str) -> list[str]:
    return [one["status"] for one in node.json("job", "ls", f"shop/{name}")]


def trigger(node: Instance, wish: str) -> dict[str, Any] | None:
    """Trigger a job and return its run; None when the API was killed meanwhile."""
    try:
        answer = node.api("POST", "/api/v1/jobs/shop.append/trigger", json.dumps({"request": wish}))
    except (OSError, http.client.HTTPException):
        return None
    assert answer.status in (200, 202), answer.body  # 200: the run has already finished
    found: dict[str, Any] = json.loads(answer.body)
    return found


def test_a_cron_runs_on_its_schedule_until_it_is_disabled(shared: Instance) -> None:
    shared.deploy(deployment("shop", tick=job("echo run >> /data/ticks", rtype="cron", schedule="*/2 * * * * *")))
    shared.wait(lambda: len(lines(shared, "ticks")) >= 2, "two runs")
    (shown,) = shared.json("cron", "ls")
    assert (shown["name"], shown["schedule"], shown["enabled"]) == ("shop.tick", "*/2 * * * * *", True)
    shared.zlayer("cron", "disable", "shop/tick")
    shared.wait(lambda: not shared.json("job", "ls", "shop")[0]["open_runs"], "the last run to end")
    before = shared.json("job", "ls", "shop/tick")
    assert {one["trigger"] for one in before} == {"schedule"}
    assert len({one["scheduled_at"] for one in before}) == len(before)
    number = before[0]["run"] + 1  # the number of the next run, whether scheduled or triggered
    assert shared.zlayer("cron", "trigger", "shop/tick").stdout == f"shop.tick.{number}\n"
    shared.wait(lambda: len(lines(shared, "ticks")) == number, "the run that was asked for")


def test_a_failing_cron_does_not_fail_the_deploys_after_it(shared: Instance) -> None:
    spec = deployment("shop", tick=job("exit 3", rtype="cron", schedule="* * * * * *"))
    shared.deploy(spec)
    ended = lambda: [one["status"] for one in shared.json("job", "ls", "shop/tick")]  # noqa: E731
    shared.wait(lambda: "failed" in ended(), "a failed run")
    assert "unchanged at revision 1" in shared.deploy(spec).stderr
    assert shared.zlayer("status", "shop").returncode == 0


@pytest.mark.parametrize("kills", [2, pytest.param(20, marks=pytest.mark.long)])
@pytest.mark.release
def test_each_moment_of_a_schedule_starts_one_run_whenever_serve_is_killed(node: Instance, kills: int) -> None:
    moment = random.Random(kills)
    script = job("echo run >> /data/moments", rtype="cron", schedule="* * * * * *", job={"keep": 1000})
    node.deploy(deployment("shop", tick=script | {"concurrency": "allow"}))
    for _ in range(kills):
        time.sleep(moment.uniform(0.0, 1.5))
        node.kill_server()
        node.start()
    node.zlayer("cron", "disable", "shop/tick")
    node.wait(lambda: not node.json("job", "ls", "shop")[0]["open_runs"], "the last run to end")
    runs = node.json("job", "ls", "shop/tick")
    assert len({one["scheduled_at"] for one in runs}) == len(runs) == len(lines(node, "moments")) > 0
    assert {one["status"] for one in runs} == {"succeeded"}


def test_a_service_waits_for_its_migration(shared: Instance) -> None:
    waits = {"depends": [{"service": "migrate", "condition": "completed"}]}
    last = job("test -e /data/log", depends=[{"service": "api", "condition": "ready"}])

    def shop(script: str, version: str) -> str:
        api = service("echo:v1", env={"VERSION": version}, **waits)
        return deployment("shop", migrate=job(script), api=api, worker=last)

    shared.deploy(shop("sleep 1; echo run >> /data/log", "1"))
    runs = {one["service"]: one["last_run"] for one in shared.json("job", "ls", "shop")}
    (api,) = shared.replicas("shop/api")
    assert runs["migrate"]["completed_at"] <= api["started_at"] <= runs["worker"]["started_at"]

    broken = shared.deploy(shop("exit 3", "2"), check=False)
    assert broken.returncode == 1
    assert "migrate has failed: run 2 failed: exited with code 3" in broken.stderr
    assert shared.get("/")[0] == 200
    shared.wait(lambda: shared.json("get", "deployments")[0]["status"] == "rolled-back", "the way back")
    assert [one["pid"] for one in shared.replicas("shop/api")] == [api["pid"]]  # the replica was not restarted
    assert len(shared.json("job", "ls", "shop/migrate")) == 2  # a rollback does not run the migration


def test_a_single_command_runs_in_a_new_container_of_a_service(shared: Instance) -> None:
    web = service("web:v1", env={"COLOUR": "blue"}) | {"volumes": [{"name": "data", "target": "/data"}]}
    shared.deploy(deployment("shop", web=web | {"scale": {"mode": "fixed", "replicas": 1}}))
    script = 'echo "$COLOUR $SIZE $(id -u) $(pwd)"; exit 3'
    options = ("-e", "SIZE=$S:none", "-u", "7", "-w", "/data")
    ended = shared.zlayer("run", *options, "shop/web", "--", "sh", "-c", script, check=False)
    assert (ended.returncode, ended.stdout) == (3, "blue $S:none 7 /data\n"), ended
    name = shared.zlayer(
        "run", "-d", "shop/web", "--", "sh", "-c", "echo run >> /data/single; echo later"
    ).stdout.strip()
    assert name == "shop.web.2"
    shared.wait(lambda: shared.zlayer("job", "logs", "shop/web/2", check=False).stdout == "later\n", "its log")
    assert lines(shared, "single") == ["run"]
    shared.wait(lambda: shared.json("job", "ls", "shop/web")[0]["status"] != "running", "its end")
    assert [run["status"] for run in shared.json("job", "ls", "shop/web")] == ["succeeded", "failed"]
    assert [one["replicas"] for one in shared.json("get", "services", "shop")] == [1]
    refused = shared.zlayer("job", "run", "shop/web", check=False)
    assert (refused.returncode, "zlayer run shop/web -- COMMAND" in refused.stderr) == (1, True), refused


def test_a_run_of_a_job_can_have_its_own_arguments(shared: Instance) -> None:
    wanted = {"command": {"entrypoint": ["echo", "to"], "args": ["41"]}}
    shared.deploy(deployment("shop", migrate=job("") | wanted))
    ended = shared.zlayer("job", "run", "shop/migrate", "--wait", "--", "42", "--dry-run")
    assert ended.stdout == "to 42 --dry-run\n"


DATA = [{"name": "data", "target": "/data"}]
WAITS_THEN_PRINTS = "rm -f /data/go; echo first; until test -e /data/go; do sleep 0.1; done; seq 30000"


def start_command(node: Instance, script: str, *options: str) -> subprocess.Popen[bytes]:
    argv = [*node.command(), "run", *options, "shop/web", "--", "sh", "-c", script]
    return subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, cwd=ROOT)


def test_the_output_of_a_single_command_arrives_byte_for_byte(shared: Instance) -> None:
    """More than the log keeps. The process in the background keeps both streams open."""
    shared.deploy(deployment("shop", web=service("web:v1", volumes=DATA, logs={"max_size": "100K"})))
    script = "sleep 100 & head -c 1000000 /dev/urandom >/data/bytes; seq 50000; echo warning >/dev/stderr; "
    output, errors = start_command(shared, script + "cat /data/bytes /data/bytes").communicate(timeout=60)
    (file,) = (shared.data / "volumes").rglob("bytes")
    assert errors.splitlines()[-1:] == [b"warning"]
    is_same = output == b"".join(b"%d\n" % number for number in range(1, 50001)) + file.read_bytes() * 2
    assert is_same, len(output)


@pytest.mark.long
@pytest.mark.parametrize("options", [["-i"], []], ids=["input", "plain"])
def test_a_single_command_starts_after_the_init_steps(shared: Instance, options: list[str]) -> None:
    step = {"id": "note", "uses": "init.run", "with": {"command": "echo step >> /data/steps"}}
    shared.deploy(deployment("shop", web=service("web:v1", volumes=DATA, init={"steps": [step]})))
    before = len(lines(shared, "steps"))
    assert start_command(shared, "wc -l </data/steps", *options).communicate(timeout=30)[0] == b"%d\n" % (before + 1)


@pytest.mark.long
def test_a_single_command_continues_after_ctrl_c(shared: Instance) -> None:
    shared.deploy(deployment("shop", web=service("web:v1", volumes=DATA)))
    with start_command(shared, WAITS_THEN_PRINTS) as client:
        assert client.stdout.readline() == b"first\n"
        client.send_signal(signal.SIGINT)
        assert b"continues anyway" in client.stderr.read()
    shared.zlayer("exec", "shop/web", "--", "touch", "/data/go")
    shared.wait(lambda: runs(shared, "web") == ["succeeded"], "the end of the run")
    assert shared.zlayer("job", "logs", "-n", "1", "shop/web").stdout == "30000\n"


@pytest.mark.long
def test_a_single_command_with_retries_prints_its_log_and_a_note(shared: Instance) -> None:
    wanted = {"command": {"entrypoint": ["env"]}, "job": {"on_deploy": "register", "retries": 1}}
    shared.deploy(deployment("shop", web=job("") | wanted))
    output, errors = start_command(shared, "seq 50000").communicate(timeout=60)
    assert (output.count(b"\n"), b"the run's log" in errors) == (50000, True)


@pytest.mark.long
def test_the_entrypoint_of_s6_overlay_stays_process_1(shared: Instance, tmp_path) -> None:
    """Its container has no reader, like one on a node of an earlier release."""
    init = layer(build.Entry("init", b'#!/bin/sh\necho "process $$"; sleep 2; exec "$@"\n', 0o755))
    build.write_layout(tmp_path, [image(build.base_layer(), init, Entrypoint=["/init"])])
    web = {"image": {"name": f"oci:{tmp_path}:v1"}, "rtype": "job", "job": {"on_deploy": "register"}}
    shared.deploy(deployment("shop", web=web))
    output, errors = start_command(shared, "echo done").communicate(timeout=60)
    assert (output, errors.count(b"\n"), b"the run's log" in errors) == (b"process 1\ndone\n", 1, True), errors


@pytest.mark.long
@pytest.mark.usefixtures("daemon")
@pytest.mark.parametrize("runtime", [[], ["--runtime", "containerd"]], ids=["conmon", "containerd"])
def test_output_that_a_restart_of_the_server_cuts_off_is_a_failure(instance: Instance, runtime: list[str]) -> None:
    instance.extra += runtime
    instance.start()
    instance.deploy(deployment("shop", web=service("web:v1", volumes=DATA)))
    whole = start_command(instance, "head -c 20000000 /dev/zero")
    assert (len(whole.communicate(timeout=60)[0]), whole.returncode) == (20_000_000, 0)
    with start_command(instance, WAITS_THEN_PRINTS + "; head -c 2000000 /dev/zero") as client:
        assert client.stdout.readline() == b"first\n"
        instance.kill_server()
        instance.start()
        instance.zlayer("exec", "shop/web", "--", "touch", "/data/go")
        try:
            errors = client.communicate(timeout=40)[1]
        finally:
            client.kill()
    assert (client.returncode, b"the output of shop.web.2 is incomplete" in errors) == (1, True), errors


@pytest.mark.long
def test_a_single_command_that_cannot_start_prints_what_it_waits_for(shared: Instance) -> None:
    web = service("web:v1", network={"share": "vpn"})
    shared.deploy(deployment("shop", vpn=service("missing:v1", endpoints=[]), web=web), check=False, timeout="1s")
    ended = shared.zlayer("run", "--timeout", "13s", "shop/web", "--", "true", check=False)
    assert (ended.returncode, "vpn" in ended.stderr) == (124, True), ended
