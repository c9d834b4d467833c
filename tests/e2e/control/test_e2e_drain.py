"""A removed replica finishes its open requests, for at most `stop.drain`."""

import http.client
import time
from concurrent.futures import Future, ThreadPoolExecutor

import pytest
from rig.instance import Instance
from rig.page_monitor import PageMonitor
from rig.specs import deployment, service
from rig.waiting import DEADLINE_S

pytestmark = pytest.mark.root


def slow(node: Instance, count: int, seconds: float) -> list["Future[tuple[int | None, float]]"]:
    """Open requests and return a future for each: the status (None if it was cut) and the duration."""

    def ask() -> tuple[int | None, float]:
        began = time.monotonic()
        try:
            return node.ask(f"/sleep?s={seconds}", timeout_s=seconds + DEADLINE_S).status, time.monotonic() - began
        except (OSError, http.client.HTTPException):
            return None, time.monotonic() - began

    pool = ThreadPoolExecutor(count)
    requests = [pool.submit(ask) for _ in range(count)]
    pool.shutdown(wait=False)
    node.wait(lambda: node.metric("zlayer_proxy_open_requests") >= count, "the requests to be open")
    return requests


def test_a_slow_request_finishes_during_an_update(shared: Instance) -> None:
    shared.deploy(deployment("lab", echo=service(env={"ROLL": "1"})))
    requests = slow(shared, 1, 3)
    shared.deploy(deployment("lab", echo=service(env={"ROLL": "2"})))
    assert [one.result()[0] for one in requests] == [200]
    assert shared.get("/env?name=ROLL")[1] == b"2\n"


def test_the_last_page_of_a_version_gets_its_script(shared: Instance) -> None:
    def site(number: int) -> str:
        files = [
            {"target": f"/www/{name}", "content": f"/app-{number}.js"} for name in ("page.html", f"app-{number}.js")
        ]
        return deployment("lab", web=service("web:v1", files=files, update={"min_healthy_time": "2s"}))

    def open_page() -> str:
        connection = http.client.HTTPConnection("localhost", 8080)
        with shared.space.connect("127.0.0.1", 8080) as connection.sock:
            connection.request("GET", "/page.html", headers={"Accept": "text/html"})
            return connection.getresponse().read().decode()

    shared.deploy(site(1))
    with ThreadPoolExecutor(1) as pool:
        update = pool.submit(shared.deploy, site(2))
        shared.wait(lambda: all(open_page() == "/app-2.js" for _ in range(6)), "only new pages", 60)
        assert shared.get("/app-1.js") == (200, b"/app-1.js")
        update.result()
    shared.wait(lambda: shared.get("/app-1.js")[0] == 404, "the old version to stop")


VOLUME = [{"name": "data", "target": "/data"}]  # writable, so the old replica stops before the new one starts


@pytest.mark.long
def test_an_open_request_does_not_interrupt_a_web_app_with_a_volume(shared: Instance) -> None:
    def app(number: int) -> str:
        stop = {"grace": "1s", "drain": "7s"}
        return deployment("lab", echo=service(env={"ROLL": str(number)}, volumes=VOLUME, stop=stop))

    shared.deploy(app(1))
    # like a WebSocket, the second request does not end by itself
    brief, endless = (slow(shared, 1, seconds)[0] for seconds in (2, 60))
    begun = time.monotonic()
    with PageMonitor(shared, "/env?name=ROLL") as page:
        shared.deploy(app(2))
    assert brief.result()[0] == 200
    assert endless.result()[0] != 200
    assert page.served_at[b"1\n"] > begun + 4  # the old replica still serves while it waits 7 s for the open request
    assert shared.get("/env?name=ROLL")[1] == b"2\n"


def test_an_open_connection_does_not_delay_a_databases_update(shared: Instance) -> None:
    def database(number: int) -> str:
        endpoints = [{"name": "sql", "protocol": "tcp", "port": 8080, "expose": "public", "listen": 7011}]
        stop = {"grace": "1s", "drain": "1h"}  # a deploy that waits for the drain times out
        return deployment("lab", db=service(env={"ROLL": str(number)}, volumes=VOLUME, endpoints=endpoints, stop=stop))

    shared.deploy(database(1))
    with shared.space.connect("127.0.0.1", 7011):
        shared.deploy(database(2))
    assert shared.get("/env?name=ROLL", port=7011)[1] == b"2\n"


def test_slow_requests_finish_during_a_scale_down(shared: Instance) -> None:
    shared.deploy(deployment("lab", echo=service(replicas=2)))
    requests = slow(shared, 4, 3)
    shared.zlayer("scale", "lab/echo", "1")
    assert [one.result()[0] for one in requests] == [200] * 4
    shared.wait(lambda: len(shared.replicas("lab/echo")) == 1, "one replica")


@pytest.mark.long
def test_nothing_waits_for_a_replica_that_an_earlier_scale_down_left_draining(shared: Instance) -> None:
    def app(number: int) -> str:
        stop = {"grace": "1s", "drain": "1h"}  # a command that waits for the drain times out
        return deployment("lab", echo=service(replicas=2, env={"ROLL": str(number)}, stop=stop))

    def count_draining() -> int:
        return sum(replica["is_draining"] for replica in shared.replicas("lab/echo"))

    shared.deploy(app(1))
    with shared.space.connect("127.0.0.1", 8080) as first, shared.space.connect("127.0.0.1", 8080) as second:
        for count, channel in enumerate((first, second), 1):  # the balancer gives each replica one
            channel.sendall(b"GET /sleep?s=300 HTTP/1.1\r\nHost: localhost\r\n\r\n")
            shared.wait(lambda count=count: shared.metric("zlayer_proxy_open_requests") == count, "an open request")
        assert shared.zlayer("scale", "lab/echo", "1", "--timeout", "2s", check=False).returncode == 124
        assert count_draining() == 1
        assert shared.zlayer("status", check=False).returncode == 0
        shared.zlayer("scale", "lab/echo", "3", "--timeout", "40s")
        shared.deploy(app(1))
        assert (count_draining(), len(shared.replicas("lab/echo"))) == (1, 3)


def test_a_request_beyond_the_drain_time_is_cut(shared: Instance) -> None:
    shared.deploy(deployment("lab", echo=service(stop={"grace": "1s", "drain": "1s"})))
    (asked,) = slow(shared, 1, 30)
    shared.zlayer("stop", "lab/echo")
    status, took_s = asked.result()
    assert status in (None, 502)
    assert took_s >= 1
    assert "open requests did not finish within 1 s" in shared.zlayer("events", "lab").stdout


def test_a_drain_continues_after_a_kill_of_the_control_process(shared: Instance) -> None:
    shared.deploy(deployment("lab", echo=service(env={"ROLL": "1"})))
    (asked,) = slow(shared, 1, 5)
    shared.zlayer("deploy", str(shared.spec_file(deployment("lab", echo=service(env={"ROLL": "2"})))), "--detach")
    shared.wait(lambda: "draining" in shared.zlayer("events", "lab").stdout, "the drain")
    shared.kill_server()
    shared.start()
    assert asked.result()[0] == 200
    shared.wait(lambda: len(shared.replicas("lab/echo")) == 1, "the old replica's end")
    assert shared.get("/env?name=ROLL")[1] == b"2\n"


def test_a_name_can_be_deployed_again_once_its_deletion_has_finished(shared: Instance) -> None:
    shared.deploy(deployment("lab", echo=service(env={"ROLL": "1"})))
    (asked,) = slow(shared, 1, 8)  # three commands must fit into this time, also on busy CPUs
    going = shared.spawn("down", "lab")
    shared.wait(lambda: shared.json("get", "deployments")[0]["status"] == "deleting", "the deletion to begin")
    again = deployment("lab", echo=service(env={"ROLL": "2"}))
    done = shared.deploy(again, check=False)
    assert done.returncode == 1
    assert "being deleted" in done.stderr
    assert asked.result()[0] == 200
    assert going.wait(timeout=20) == 0
    shared.deploy(again)
    assert shared.get("/env?name=ROLL")[1] == b"2\n"


def test_freezing_a_replica_fails_no_request(shared: Instance) -> None:
    shared.deploy(deployment("lab", echo=service(replicas=2)))
    requests = slow(shared, 4, 2)
    shared.zlayer("freeze", "lab/echo/1")
    assert [one.result()[0] for one in requests] == [200] * 4
    first, second = sorted(shared.replicas("lab/echo"), key=lambda one: one["replica"])
    assert (first["is_frozen"], second["is_ready"]) == (True, True)
    assert [shared.ask("/").status for _ in range(20)] == [200] * 20
    shared.zlayer("thaw", "lab/echo")
    assert [one["pid"] for one in shared.replicas("lab/echo") if one["replica"] == 1] == [first["pid"]]


@pytest.mark.long
def test_a_deploy_succeeds_with_a_replica_that_was_frozen_before_a_reboot(node: Instance) -> None:
    spec = deployment("lab", echo=service(replicas=2))
    node.deploy(spec)
    node.zlayer("freeze", "lab/echo/1")
    node.stop_server()
    node.simulate_reboot()
    node.start()
    assert "unchanged at revision 1" in node.deploy(spec).stderr
    assert "1 of 2 replicas are frozen (1 exited)" in node.zlayer("status", "lab").stdout
    node.zlayer("thaw", "lab/echo")
    assert [one["is_ready"] for one in node.replicas("lab/echo")] == [True, True]


def test_a_deploy_that_only_changes_limits_restarts_nothing(shared: Instance) -> None:
    shared.deploy(deployment("lab", echo=service(resources={"memory": "100Mi"})))
    (before,) = shared.replicas("lab/echo")
    shared.deploy(deployment("lab", echo=service(resources={"memory": "200Mi", "pids": 50, "cpu": 0.5})))
    shared.wait(lambda: "without a restart" in shared.zlayer("events", "lab").stdout, "the new limits")
    (after,) = shared.replicas("lab/echo")
    assert (after["pid"], after["allocation"]) == (before["pid"], before["allocation"])
    shared.wait(lambda: shared.replicas("lab/echo")[0]["memory_limit_bytes"] == 200 << 20, "the usage to say so")
