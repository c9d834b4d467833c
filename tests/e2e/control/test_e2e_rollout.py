"""Revisions, scalings and removals that follow quickly, fail or overlap: the last request determines the result."""

import time

import pytest
from rig.instance import Instance
from rig.machine_state import wait_for_containers
from rig.page_monitor import PageMonitor
from rig.specs import deployment, endpoint, service

from zlayer.config import ImageLimits

pytestmark = pytest.mark.root

UPDATE = {"min_healthy_time": "0s"}
BRIEF = UPDATE | {"healthy_deadline": "2s"}  # for revisions that fail: on a busy machine, good ones need longer
SHORT = UPDATE | {"healthy_deadline": "6s"}  # for revisions that run for a while before they fail


def echo(number: int, **more: object) -> str:
    return deployment("lab", echo=service(env={"N": str(number)}, **more))


def test_recreate_never_runs_two_replicas_at_the_same_time(shared: Instance) -> None:
    update = {"strategy": "recreate", "min_healthy_time": "0s"}
    shared.deploy(echo(1, update=update))
    shared.deploy(echo(2, update=update))
    assert shared.get("/env?name=N")[1] == b"2\n"
    events = shared.json("events", "lab/echo")
    ended = [one["at"] for one in events if one["kind"] == "stopped" and one["revision"] == 1]
    begun = [one["at"] for one in events if one["kind"] == "started" and one["revision"] == 2]
    assert len(ended) == len(begun) == 1
    assert ended[0] <= begun[0]


DATABASE = {"volumes": [{"name": "data", "target": "/data"}]}


def test_a_wrong_update_never_interrupts_a_database(shared: Instance) -> None:
    shared.deploy(echo(1, update=UPDATE, **DATABASE))
    mistakes = {
        "nope": {"image": "echo:nope"},
        "ABSENT": {"env": {"N": "$E:ABSENT"}},
    }
    pid = shared.replicas("lab/echo")[0]["pid"]
    for told, mistake in mistakes.items():
        with PageMonitor(shared) as page:
            file = deployment("lab", echo=service(**{"update": UPDATE, **DATABASE} | mistake))
            done = shared.zlayer("deploy", str(shared.spec_file(file)), check=False)
            assert (done.returncode, told in done.stderr) == (1, True), done.stderr
            shared.wait(lambda: shared.json("get", "deployments")[0]["status"] == "rolled-back", "the way back")
        assert page.failed == 0, shared.zlayer("events", "lab").stdout
        assert pid in [replica["pid"] for replica in shared.replicas("lab/echo")]
    wait_for_containers(shared, 1)


def test_a_revision_that_never_becomes_healthy_is_rolled_back(shared: Instance) -> None:
    shared.deploy(echo(1, update=UPDATE))
    check = {"type": "http", "url": "http://echo:8080/status?code=500"}
    done = shared.deploy(echo(2, update=BRIEF, health={"interval": "200ms", "check": check}), check=False)
    assert done.returncode == 1
    assert "answered 500" in done.stderr
    shared.wait(lambda: shared.json("get", "deployments")[0]["status"] == "rolled-back", "the way back")
    assert shared.get("/env?name=N")[1] == b"1\n"
    wait_for_containers(shared, 1)
    assert "answered 500" in shared.zlayer("events", "lab").stdout


@pytest.mark.long
def test_an_impossible_rollback_explains_why(shared: Instance) -> None:
    def at(host: str, **more: object) -> dict[str, object]:
        return service(endpoints=endpoint(host=host), **{"update": UPDATE} | more)

    shared.deploy(deployment("lab", echo=at("one.test")))
    wrong = at("two.test", update=SHORT, health={"interval": "200ms", "check": {"type": "tcp", "port": 1}})
    shared.zlayer("deploy", str(shared.spec_file(deployment("lab", echo=wrong))), "--detach")
    shared.deploy(deployment("other", web=at("one.test")))

    def is_failed() -> bool:
        return "failed" in {one["status"] for one in shared.json("get", "deployments") if one["name"] == "lab"}

    shared.wait(is_failed, "the roll to fail")
    for output in (shared.zlayer("status", "lab", check=False).stdout, shared.zlayer("events", "lab").stdout):
        assert "roll-back to the earlier revision is not possible: " in output
        assert "one.test" in output


@pytest.mark.parametrize("mistake", ["check", "port"])
def test_a_wrong_check_or_port_does_not_affect_running_replicas(shared: Instance, mistake: str) -> None:
    health = {"interval": "200ms", "retries": 1, "check": {"type": "tcp"}}
    shared.deploy(deployment("lab", echo=service(update=UPDATE, health=health, replicas=2)))
    before = {one["allocation"] for one in shared.replicas("lab/echo")}
    if mistake == "check":
        wrong = service(update=BRIEF, health=health | {"check": {"type": "tcp", "port": 8081}}, replicas=2)
    else:
        wrong = service(update=BRIEF, health=health, replicas=2, endpoints=endpoint(port=8081))
    shared.zlayer("deploy", str(shared.spec_file(deployment("lab", echo=wrong))), "--detach")

    def is_taken_back() -> bool:
        assert shared.get("/")[0] == 200
        return bool(shared.json("get", "deployments")[0]["status"] == "rolled-back")

    shared.wait(is_taken_back, "the way back")
    assert before <= {one["allocation"] for one in shared.replicas("lab/echo") if one["is_ready"]}


def test_the_last_of_three_quick_revisions_runs(shared: Instance) -> None:
    for number in (1, 2, 3):
        shared.zlayer("deploy", str(shared.spec_file(echo(number, replicas=2))), "--detach")
    shared.deploy(echo(3, replicas=2))
    replicas = [one for one in shared.replicas("lab/echo") if one["is_ready"]]
    assert len(replicas) == 2
    for one in replicas:
        assert shared.ask("/env?name=N", address=one["address4"]).body == b"3\n"
    wait_for_containers(shared, 2)


def test_down_during_a_rollout_leaves_nothing(shared: Instance) -> None:
    shared.deploy(echo(1, replicas=2))
    shared.zlayer("deploy", str(shared.spec_file(echo(2, replicas=2))), "--detach")
    shared.zlayer("down", "lab")
    wait_for_containers(shared, 0)


def test_down_right_after_a_deploy_leaves_nothing(shared: Instance) -> None:
    shared.zlayer("deploy", str(shared.spec_file(echo(1, replicas=2))), "--detach")
    shared.zlayer("down", "lab")
    wait_for_containers(shared, 0)


@pytest.mark.long
def test_down_cancels_a_hanging_pull(shared: Instance) -> None:
    with shared.space.socket() as silent:  # accepts connections and never answers
        silent.bind(("127.0.0.1", 3699))
        silent.listen()
        file = deployment("lab", echo=service() | {"image": {"name": "127.0.0.1:3699/never/comes:v1"}})
        shared.zlayer("deploy", str(shared.spec_file(file)), "--detach")
        shared.wait(lambda: shared.replicas("lab/echo")[0]["phase"] == "pulling", "the pull")
        began = time.monotonic()
        shared.zlayer("down", "lab")
        assert time.monotonic() - began < ImageLimits().stall_timeout_s  # the pull did not end by its timeout


def test_the_same_name_can_be_deployed_again(shared: Instance) -> None:
    for number in (1, 2):
        shared.deploy(echo(number))
        assert shared.get("/env?name=N")[1] == f"{number}\n".encode()
        shared.zlayer("down", "lab")
    wait_for_containers(shared, 0)


def test_a_service_without_replicas_answers_503(shared: Instance) -> None:
    shared.deploy(echo(1))
    shared.zlayer("scale", "lab/echo", "0")
    answer = shared.ask("/")
    assert answer.status == 503
    assert int(answer.headers["retry-after"]) >= 1
    shared.zlayer("scale", "lab/echo", "1")
    assert shared.ask("/").status == 200
    shared.zlayer("stop", "lab/echo")
    assert shared.ask("/").status == 503
    assert shared.json("get", "deployments")[0]["status"] == "stopped"
    wait_for_containers(shared, 0)


def test_running_services_resolve_the_name_of_a_new_service(shared: Instance) -> None:
    shared.deploy(deployment("lab", echo=service()))
    later = service("web:v1", endpoints=[{"name": "http", "protocol": "http", "port": 8080}])
    shared.deploy(deployment("lab", echo=service(), later=later))
    script = "import urllib.request as u; print(u.urlopen('http://later:8080/version', timeout=5).read())"
    seen = shared.wait(
        lambda: shared.zlayer("exec", "lab/echo", "--", "python3", "-c", script, check=False).stdout, "the name"
    )
    assert "v1" in seen


def test_a_missing_program_is_named_and_leaves_nothing(shared: Instance) -> None:
    done = shared.deploy(echo(1, command={"entrypoint": ["/no/such/program"]}, update=UPDATE), check=False)
    assert done.returncode == 1
    assert "/no/such/program" in done.stderr
    events = shared.json("events", "lab/echo")
    assert any(one["kind"] == "failed" and "/no/such/program" in one["message"] for one in events)
    shared.zlayer("down", "lab")
    wait_for_containers(shared, 0)


def test_a_revision_without_replicas_is_checked_when_its_first_replica_starts(shared: Instance) -> None:
    manual = {"scale": {"mode": "manual"}, "update": UPDATE}
    shared.deploy(deployment("lab", echo=service(**manual)))
    shared.zlayer("scale", "lab/echo", "1")
    shared.wait(lambda: shared.try_get("/") == 200, "the first replica")
    shared.zlayer("scale", "lab/echo", "0")
    shared.deploy(deployment("lab", echo=service(**manual, command={"entrypoint": ["/no/such/program"]})))
    shared.zlayer("scale", "lab/echo", "1", check=False)
    shared.wait(lambda: shared.json("get", "deployments")[0]["status"] == "rolled-back", "the way back")
    assert shared.get("/")[0] == 200


def late_web(late_s: float, command: str = "") -> dict[str, object]:
    """Return a web server that listens after `late_s`, like a program that starts slowly or migrates its data first."""
    start = {"entrypoint": ["sh", "-c"], "args": [f"{command} sleep {late_s}; exec httpd -f -p 8080 -h /www"]}
    return service("web:v1", command=start, update=SHORT)


def test_a_crashing_update_is_rolled_back_after_three_crashes(shared: Instance) -> None:
    shared.deploy(echo(1, update=UPDATE))
    crashing = {"entrypoint": ["sh", "-c"], "args": ["echo no such table; exit 3"]}
    done = shared.deploy(deployment("lab", echo=service("web:v1", command=crashing, update=UPDATE)), check=False)
    assert done.returncode == 1  # waiting for the deadline of 300 s would give 124
    assert "lab.echo.1 crashed 3 times: exited with code 3" in done.stderr
    assert done.stderr.count("| no such table") == 1
    assert done.stderr.index("| no such table") < done.stderr.index("is not deployed")  # shown before the deploy ends
    assert shared.get("/env?name=N")[1] == b"1\n"


@pytest.mark.long
def test_an_update_may_crash_until_its_database_is_ready(shared: Instance) -> None:
    """The file declares no dependency between the two services."""
    shared.deploy(deployment("lab", web=late_web(0)))
    inner = [{"name": "sql", "protocol": "tcp", "port": 8080}]
    database = late_web(12) | {"endpoints": inner, "update": UPDATE}
    web = late_web(0, "wget -qO /dev/null http://db:8080/ || exit 1;") | {"update": UPDATE}
    shared.deploy(deployment("lab", web=web, db=database))
    assert len([one for one in shared.json("events", "lab/web") if one["kind"] == "exited"]) > 2


@pytest.mark.long
def test_a_replica_with_a_long_migration_is_not_killed(shared: Instance) -> None:
    shared.deploy(deployment("lab", web=late_web(0) | DATABASE))
    done = shared.deploy(deployment("lab", web=late_web(9, "echo migrates;") | DATABASE))
    assert done.returncode == 0
    (late,) = [one for one in shared.json("events", "lab/web") if one["kind"] == "late"]
    assert "was not ready within 6 s" in late["message"]
    assert shared.json("get", "deployments")[0]["revision"] == 2
