"""From a deployment file to responses through the proxy, and back to an empty node, with all real components."""

import os
import platform
import re
import time
from pathlib import Path

import pytest
from rig.instance import Instance
from rig.node.cgroups import cgroups_of
from rig.node.image_rig import build, file, image, layer
from rig.specs import deployment, echo, service, web

pytestmark = pytest.mark.root


@pytest.mark.smoke
def test_a_deployed_service_answers_and_down_removes_everything(instance: Instance) -> None:
    before = {name: instance.inside(*argv) for name, argv in LOOKS.items()}
    instance.start()
    done = instance.deploy(web())
    assert "http://192.0.2.2:8080/" in done.stdout
    status, body = instance.get("/")
    assert status == 200
    assert b"v1" in body
    assert {replica["health"] for replica in instance.replicas("shop/web")} == {"healthy"}
    instance.zlayer("down", "shop")
    assert instance.zlayer("get", "deployments", "-o", "name").stdout == ""
    instance.wait(lambda: instance.try_get("/") is None, "nobody to listen any more")
    instance.stop_server()
    instance.uninstall()
    assert {name: instance.inside(*argv) for name, argv in LOOKS.items()} == before
    assert not instance.run.exists()


LOOKS = {
    "links": ("ip", "-o", "link"),
    "routes": ("ip", "route", "show", "table", "all"),
    "routes6": ("ip", "-6", "route", "show", "table", "all"),
    "tables": ("nft", "--stateless", "list", "ruleset"),
    "forwarding": ("cat", "/proc/sys/net/ipv4/ip_forward", "/proc/sys/net/ipv6/conf/all/forwarding"),
    "mounts": ("sh", "-c", "cut -d' ' -f5 /proc/self/mountinfo | sort"),
}


def test_an_unchanged_file_makes_no_new_revision(shared: Instance) -> None:
    shared.deploy(web())
    pids = {replica["pid"] for replica in shared.replicas("shop/web")}
    assert "unchanged at revision 1" in shared.deploy(web()).stderr
    assert {replica["pid"] for replica in shared.replicas("shop/web")} == pids


@pytest.mark.smoke
def test_a_bad_image_fails_the_deploy_with_the_reason(shared: Instance) -> None:
    done = shared.zlayer("deploy", str(shared.spec_file(web(tag="nope", deadline="300s"))), check=False)
    assert done.returncode == 1  # long before the deadline: waiting does not help a missing image
    assert "127.0.0.1:3675/zlayer/web:nope" in done.stderr
    assert "log" not in done.stderr.partition("\n  try: ")[0]  # there is no log, because nothing ever ran


def test_an_image_for_another_processor_fails_the_deploy_and_names_both(
    shared: Instance, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    other, own = ("x86_64", "arm64") if platform.machine() == "aarch64" else ("aarch64", "amd64")
    with monkeypatch.context() as patch:
        patch.setattr(platform, "machine", lambda: other)  # the image's config gets this processor
        build.write_layout(tmp_path / "image", [image(layer(file("name", "x")))])
    foreign = deployment("foreign", web=service() | {"image": {"name": f"oci:{tmp_path}/image"}})
    done = shared.zlayer("deploy", str(shared.spec_file(foreign)), check=False)
    assert done.returncode == 1
    assert f"has no image for linux/{own}" in done.stderr
    assert f"it is for linux/{build.ARCHITECTURES[other]}" in done.stderr
    assert "exec format error" not in done.stderr.lower()


@pytest.mark.long
def test_a_container_that_ends_fails_the_deploy_with_the_end_of_its_log(shared: Instance) -> None:
    script = "for i in $(seq 30); do echo line $i; done; echo no database >&2; exit 3"
    update = {"min_healthy_time": "0s", "healthy_deadline": "6s"}
    end = service("web:v1", command={"entrypoint": ["sh", "-c", script]}, update=update)
    done = shared.zlayer("deploy", str(shared.spec_file(deployment("shop", web=end))), check=False)
    assert done.returncode == 1  # the node reports the failure without a --timeout
    assert "exited with code 3" in done.stderr
    shown = [line.split("| ")[1] for line in done.stderr.splitlines() if line.startswith("  | ")]
    assert [*shown[:1], *shown[-2:], len(shown)] == ["line 12", "line 30", "no database", 20]


@pytest.mark.smoke
def test_a_failed_update_is_rolled_back_while_the_service_answers(shared: Instance) -> None:
    shared.deploy(web("v1"))
    done = shared.deploy(web("nope", deadline="300s"), check=False)
    assert done.returncode == 1
    assert "shop revision 2 is not deployed; revision 1 serves again" in done.stderr
    shared.wait(
        lambda: shared.json("get", "deployments")[0]["status"] in ("rolled-back", "ready"),
        "the roll-back to settle",
    )
    assert b"v1" in shared.get("/")[1]


def replaced_then_failed(node: Instance, min_healthy_time: str) -> str:
    """Deploy revision 1. Return a revision that replaces its replica, and then fails in another service."""
    node.deploy(deployment("shop", echo=service(env={"N": "1"}, update={"min_healthy_time": min_healthy_time})))
    update = {"min_healthy_time": "0s", "healthy_deadline": "4s"}
    ill = service("web:v1", endpoints=[], health={"check": {"type": "tcp", "port": 9}}, update=update)
    return deployment("shop", echo=service(env={"N": "2"}, update={"min_healthy_time": "0s"}), ill=ill)


@pytest.mark.long
def test_a_failed_deploy_returns_when_the_earlier_revision_serves(shared: Instance) -> None:
    done = shared.deploy(replaced_then_failed(shared, "2s"), check=False)
    assert "revision 1 serves again" in done.stderr
    assert {shared.get("/env?name=N")[1] for _ in range(20)} == {b"1\n"}


@pytest.mark.long
def test_a_timeout_during_a_roll_back_says_that_it_continues(shared: Instance) -> None:
    file = shared.spec_file(replaced_then_failed(shared, "1m"))
    done = shared.zlayer("deploy", str(file), "--timeout", "10s", check=False)
    assert done.returncode == 1
    assert "revision 2 is not deployed; revision 1 is being restored" in done.stderr
    assert "revision 1 is being restored" in shared.zlayer("rollout", "status", "shop", "--no-wait").stdout


def test_a_failed_deploy_names_the_service_that_failed_and_no_other(shared: Instance) -> None:
    shared.deploy(deployment("shop", first=service("web:v1")))
    slow = service("web:v1", env={"CHANGED": "1"}, command={"entrypoint": ["sleep", "1000"]})
    done = shared.deploy(deployment("shop", first=slow, second=service("web:nope", endpoints=[])), check=False)
    reason = done.stderr[done.stderr.index("revision 1 serves again") :]
    assert "why: shop.second.1 cannot start: cannot pull 127.0.0.1:3675/zlayer/web:nope" in reason
    assert "\nshop.first.1: " not in done.stderr
    message = "rolled-back (shop.second.1 cannot start"
    shared.wait(lambda: message in shared.zlayer("status", "shop", check=False).stdout, "the status to say why")


def test_a_container_over_its_memory_is_reported_with_its_limit(shared: Instance) -> None:
    shared.deploy(echo(resources="{memory: 64Mi}"))
    assert shared.try_get("/alloc?mb=200") in (None, 502)  # the response is lost with the process
    shared.wait(lambda: any(one["oom_killed"] for one in shared.replicas("lab/echo")), "the OOM report")
    assert "64Mi" in shared.zlayer("events", "lab").stdout
    shared.wait(lambda: shared.replicas("lab/echo")[0]["restarts"] >= 1, "the restart to be counted")
    shared.wait(lambda: shared.replicas("lab/echo")[0]["is_ready"], "the next attempt")
    assert "before: out of memory: limit 64Mi" in shared.zlayer("status", "lab").stdout


def test_a_cpu_limit_of_half_a_core_is_enforced(node: Instance) -> None:
    node.deploy(echo(resources="{cpu: 0.5}"))
    pid = node.replicas("lab/echo")[0]["pid"]
    for folder in cgroups_of(node.tag):  # highest weight: other load on the machine must not affect the result
        for weight, most in (("cpu.shares", "262144"), ("cpu.weight", "10000")):
            if (folder / weight).exists():
                (folder / weight).write_text(most)
    began, before = time.monotonic(), cpu_s(pid)
    assert node.get("/burn?s=3")[0] == 200
    share = (cpu_s(pid) - before) / (time.monotonic() - began)
    assert share <= 0.6
    group = find_cpu_group(pid)
    stat = (group / "cpu.stat").read_text().split()
    assert int(stat[stat.index("nr_throttled") + 1]) > 0  # the limit was reached
    names = ["cpu.max"] if (group / "cpu.max").exists() else ["cpu.cfs_quota_us", "cpu.cfs_period_us"]
    quota_us, period_us = (int(word) for name in names for word in (group / name).read_text().split())
    assert quota_us / period_us == 0.5


def find_cpu_group(pid: int) -> Path:
    """Return the folder of the control group that limits the process's CPU time (cgroups(7))."""
    for line in Path(f"/proc/{pid}/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if controllers == "" or "cpu" in controllers.split(","):
            group = Path("/sys/fs/cgroup") / ("cpu" if controllers else ".") / path.lstrip("/")
            if "nr_throttled" in (group / "cpu.stat").read_text():
                return group
    raise AssertionError(f"process {pid} has no cpu controller")


def cpu_s(pid: int) -> float:
    """Return the user and system time of a process and its exited children, proc(5) stat fields 14 to 17."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return sum(int(field) for field in fields[11:15]) / os.sysconf("SC_CLK_TCK")


def test_exit_codes_and_reasons_are_in_status_and_events(shared: Instance) -> None:
    shared.deploy(echo())
    shared.zlayer("exec", "lab/echo", "--", "sh", "-c", "echo first life > /proc/1/fd/1")
    shared.wait(lambda: "first life" in shared.zlayer("logs", "lab/echo").stdout, "the log line")
    shared.try_get("/exit?code=7")
    shared.wait(lambda: shared.replicas("lab/echo")[0]["exit_code"] == 7, "the exit code")
    shared.wait(lambda: shared.replicas("lab/echo")[0]["is_ready"], "the next attempt")
    assert re.search(r" 1 +10[.0-9]+ .*before: exited with code 7, \d+s ago", shared.zlayer("status", "lab").stdout)
    assert "exited with code 7" in shared.zlayer("events", "lab").stdout
    assert "first life" in shared.zlayer("logs", "lab/echo/1", "--previous").stdout
    shared.deploy(echo().replace("echo:v1", "echo:nope"), check=False)  # this attempt is newer, but never ran
    assert "first life" in shared.zlayer("logs", "lab/echo/1", "--previous").stdout


def test_env_from_the_node_reaches_the_container_and_a_missing_one_names_itself(shared: Instance) -> None:
    (shared.config / "workload.env").write_text("GREETING=hello there\n")
    shared.deploy(echo(env='{SAY: "$E:GREETING"}'))
    assert shared.get("/env?name=SAY")[1] == b"hello there\n"
    done = shared.deploy(echo(env='{SAY: "$E:ABSENT"}'), check=False)
    assert done.returncode == 1
    assert "ABSENT" in done.stderr


@pytest.mark.smoke
def test_exec_and_logs_reach_the_replica(shared: Instance) -> None:
    shared.deploy(web(replicas=1))
    done = shared.zlayer("exec", "shop/web", "--", "sh", "-c", "echo out; echo err >&2; exit 5", check=False)
    assert (done.returncode, done.stdout, done.stderr) == (5, "out\n", "err\n")
    shared.zlayer("exec", "shop/web", "--", "sh", "-c", "echo from-exec > /proc/1/fd/1")
    shared.wait(lambda: "from-exec" in shared.zlayer("logs", "shop/web").stdout, "the log line")


@pytest.mark.smoke
def test_internal_endpoints_are_reachable_only_in_their_deployment(shared: Instance) -> None:
    shared.deploy(web(replicas=1))
    shared.deploy(echo().replace("expose: public", "expose: public, host: lab.test"))
    own = shared.zlayer("exec", "shop/web", "--", "wget", "-q", "-O", "-", "http://web:8080/").stdout
    assert "v1" in own
    address = shared.json("get", "replicas", "shop/web")["endpoints"][0]["address"]
    script = f"import urllib.request; urllib.request.urlopen('http://{address}/', timeout=2)"
    other = shared.zlayer("exec", "lab/echo", "--", "python3", "-c", script, check=False)
    assert other.returncode != 0


@pytest.mark.long
def test_a_port_in_use_is_named_and_served_once_it_is_free(node: Instance) -> None:
    with node.space.socket() as taken:
        taken.bind(("0.0.0.0", 8080))
        taken.listen()
        done = node.zlayer("deploy", str(node.spec_file(web())), check=False)
        assert done.returncode == 1  # fails immediately: the port stays in use until somebody stops the other program
        assert "cannot listen on 0.0.0.0 port 8080: Address already in use" in done.stderr
        timed = node.deploy(web(), check=False, timeout="5s")  # an explicit --timeout keeps waiting
        assert timed.returncode == 124
        assert "Address already in use" in timed.stderr
    node.wait(lambda: node.try_get("/") == 200, "the port to be served")
    node.wait(lambda: node.json("get", "deployments")[0]["status"] == "ready", "readiness")


@pytest.mark.long
def test_a_port_in_use_ends_a_deploy_before_its_timeout(node: Instance) -> None:
    with node.space.socket() as taken:
        taken.bind(("0.0.0.0", 8080))
        taken.listen()
        done = node.deploy(web(), check=False, timeout="1h")
    assert (done.returncode, "Address already in use" in done.stderr) == (124, True), done
