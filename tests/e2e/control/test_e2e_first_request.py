"""Without a written health check, a version takes over when it answers, not when its port is open."""

import json

import pytest
from rig.instance import Instance
from rig.node.dataplane.tls import Authority
from rig.specs import deployment, endpoint, service

from zlayer.client import connect
from zlayer.errors import DeployFailedError

pytestmark = pytest.mark.root

# Opens its port before it has loaded the app, as gunicorn does
PROGRAM = """\
import os, signal, socket, time
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
port = socket.create_server(("", 8080))
time.sleep({load_s})
while True:
    with port.accept()[0] as client:
        try:
            if client.recv(4096):
                client.sendall(b"HTTP/1.1 {status} A\\r\\nContent-Length: 0\\r\\nConnection: close\\r\\n\\r\\n")
        except OSError:
            pass
"""
LATER_PROGRAM = """\
import http.server, itertools, os, signal, time
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
numbers = itertools.count()
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        status = 201
        if next(numbers):
            {statement}
        self.send_response(status)
        self.end_headers()
http.server.ThreadingHTTPServer(("", 8080), Handler).serve_forever()
"""
TLS_PROGRAM = """\
import http.server, ssl
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("/key.pem")
server = http.server.HTTPServer(("", 8080), http.server.BaseHTTPRequestHandler)
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
"""


def app(status: int = 200, load_s: float = 0, deadline: str = "60s", **more: object) -> str:
    command = {"entrypoint": ["python3", "-c", PROGRAM.format(status=status, load_s=load_s)], "args": []}
    update = {"min_healthy_time": "0s", "healthy_deadline": deadline}
    return deployment("shop", web=service(command=command, health={"timeout": "1s"}, update=update) | more)


def later(statement: str, deadline: str = "8s") -> str:
    """Return a deployment whose app answers 201, and runs the statement before each answer after the first one."""
    command = {"entrypoint": ["python3", "-c", LATER_PROGRAM.format(statement=statement)], "args": []}
    return app(command=command, update={"min_healthy_time": "1s", "healthy_deadline": deadline})


def test_a_version_that_only_opens_its_port_is_rolled_back(shared: Instance) -> None:
    shared.deploy(app(404))
    failed = shared.deploy(app(load_s=600, deadline="4s"), check=False)
    assert failed.returncode == 1, failed
    assert "GET / on port 8080: the port is open, but there is no answer yet" in failed.stderr
    assert shared.get("/")[0] == 404


@pytest.mark.long
def test_a_first_deploy_that_never_answers_fails(shared: Instance) -> None:
    assert shared.deploy(app(load_s=600, deadline="4s"), check=False).returncode == 1


@pytest.mark.long
@pytest.mark.parametrize("failure", ["status = 500", "time.sleep(600)"])
def test_a_version_that_answers_only_at_first_is_rolled_back(shared: Instance, failure: str) -> None:
    shared.deploy(app(200))
    failed = shared.deploy(later(failure), check=False)
    assert (failed.returncode, "revision 1 serves again" in failed.stderr) == (1, True), failed
    assert "after it had answered its first request" in shared.zlayer("events", "shop").stdout
    assert shared.get("/")[0] == 200


@pytest.mark.long
def test_a_version_that_answers_slowly_replaces_the_old_one(shared: Instance) -> None:
    shared.deploy(app(200))
    shared.deploy(later("time.sleep(1.2)", deadline="60s"))
    assert shared.get("/")[0] == 201


@pytest.mark.long
def test_a_first_deploy_fails_until_its_server_error_is_fixed_or_intended(shared: Instance) -> None:
    health = {"interval": "1s", "retries": 1}
    for status in (500, 502):
        failed = shared.deploy(app(status, health=health), check=False)
        assert (failed.returncode, "write `health: {first_request: false}`" in failed.stderr) == (1, True), failed
        assert shared.get("/")[0] == status
    shared.deploy(app(502, health={"first_request": False}))


@pytest.mark.long
def test_a_server_error_is_a_warning_unless_it_replaces_a_version_that_works(shared: Instance) -> None:
    assert "answered 501. Try" in shared.deploy(app(501)).stderr
    warning = "warning: services.web: GET / on port 8080 answered 500. Try: zlayer logs shop/web\n"
    assert warning in shared.deploy(app(500)).stderr
    assert "warning" not in shared.deploy(app(200)).stderr
    assert "answered 404, unlike the revision before" in shared.deploy(app(404)).stderr
    shared.deploy(app(200))
    failed = shared.deploy(app(500, deadline="4s"), check=False)
    assert (failed.returncode, "answered 500, unlike the replicas that serve" in failed.stderr) == (1, True), failed
    assert shared.get("/")[0] == 200


@pytest.mark.long
def test_a_new_server_error_fails_the_deploy_although_the_old_version_had_to_stop_first(shared: Instance) -> None:
    volumes = [{"name": "media", "target": "/media"}]
    shared.deploy(app(200, volumes=volumes))
    failed = shared.deploy(app(500, volumes=volumes), check=False)
    assert (failed.returncode, "answered 500" in failed.stderr) == (1, True), failed
    assert "answered 500, unlike revision 1" in shared.zlayer("events", "shop/web").stdout
    shared.zlayer("rollout", "undo", "shop")
    shared.wait(lambda: shared.try_get("/") == 200, "the earlier version")


@pytest.mark.long
def test_an_undo_skips_the_versions_that_only_answered_with_errors(shared: Instance) -> None:
    volumes = [{"name": "media", "target": "/media"}]
    shared.deploy(app(200, volumes=volumes))
    for status in (500, 507):
        assert shared.deploy(app(status, volumes=volumes), check=False).returncode == 1
    assert "goes back to revision 1" in shared.zlayer("rollout", "undo", "shop").stderr
    assert shared.get("/")[0] == 200
    assert shared.zlayer("rollout", "history", "shop").stdout.count("with errors") == 2
    refused = shared.zlayer("rollout", "undo", "shop", check=False)
    assert (refused.returncode, "answered with errors" in refused.stderr) == (1, True), refused


@pytest.mark.long
def test_a_sleeping_version_is_woken_to_compare_the_answers(shared: Instance) -> None:
    scale = {"mode": "adaptive", "min": 0, "max": 1, "idle": "1s"}
    for before, status in enumerate((501, 500)):
        shared.deploy(app(status, scale=scale))
        shared.wait(lambda: shared.zlayer("events", "shop").stdout.count("paused until") > before, "sleep", 40)  # noqa: B023
    assert shared.get("/")[0] == 500


@pytest.mark.long
def test_a_slow_start_is_awaited_across_a_restart_of_the_node(node: Instance) -> None:
    node.deploy(app(404))
    node.zlayer("deploy", str(node.spec_file(app(load_s=15))), "--detach")
    node.wait(lambda: any("no answer yet" in one["message"] for one in node.replicas("shop/web")), "the request")
    node.kill_server()
    node.start()
    assert node.get("/")[0] == 404
    node.zlayer("rollout", "status", "shop")
    assert node.get("/")[0] == 200
    assert [one["restarts"] for one in node.replicas("shop/web")] == [0]


@pytest.mark.long
def test_a_server_with_tls_is_asked_by_tls(shared: Instance) -> None:
    leaf = Authority().issue("web.test")
    spec = json.loads(app(endpoints=endpoint(upstream="tls")))
    web = spec["services"]["web"]
    web["files"] = [{"target": "/key.pem", "content": (leaf.chain_pem + leaf.key_pem).decode(), "mode": "0444"}]
    web["command"]["entrypoint"][-1] = TLS_PROGRAM
    shared.deploy(json.dumps(spec))
    assert "GET / on port 8080 answered 501" in shared.zlayer("events", "shop").stdout


@pytest.mark.long
def test_turning_the_request_off_frees_a_replica_that_waits(shared: Instance) -> None:
    assert shared.deploy(app(load_s=600), check=False, timeout="4s").returncode == 124
    [before] = shared.replicas("shop/web")
    shared.deploy(app(load_s=600, health={"first_request": False}))
    assert [one["pid"] for one in shared.replicas("shop/web")] == [before["pid"]]


@pytest.mark.long
def test_a_server_error_fails_each_deploy_until_the_app_recovers(shared: Instance) -> None:
    program = LATER_PROGRAM.replace("if next(numbers):", "if not os.path.exists('/tmp/well'):")
    command = {"entrypoint": ["python3", "-c", program.format(statement="status = 500")], "args": []}
    spec = app(command=command, health={"interval": "1s", "retries": 1})
    for _ in range(2):
        failed = shared.deploy(spec, check=False)
        assert (failed.returncode, "web answers with an error" in failed.stderr) == (1, True), failed
    assert shared.zlayer("rollout", "status", "shop", check=False).returncode == 1
    assert shared.zlayer("restart", "shop/web", check=False).returncode == 1
    with (
        connect(socket=str(shared.socket)) as client,
        pytest.raises(DeployFailedError, match="web answers with an error"),
    ):
        client.deploy(spec.encode())
    assert "but answers with an error" in shared.zlayer("why", "shop", check=False).stdout
    shared.zlayer("exec", "shop/web", "--", "python3", "-c", "open('/tmp/well', 'w')")
    shared.wait(lambda: not shared.replicas("shop/web")[0]["answer_error"], "the recovery")
    shared.deploy(spec)
    assert "500" not in shared.zlayer("why", "shop").stdout.partition("health")[2].splitlines()[0]


@pytest.mark.long
def test_answers_are_remembered_across_a_restart_of_the_node(node: Instance) -> None:
    volumes = [{"name": "media", "target": "/media"}]
    node.deploy(app(200, volumes=volumes))
    for _ in range(2):
        node.kill_server()
        node.start()
        failed = node.deploy(app(500, volumes=volumes), check=False)
        assert (failed.returncode, "answered 500" in failed.stderr) == (1, True), failed
    assert "answered 500, unlike revision 1" in node.zlayer("events", "shop/web").stdout


@pytest.mark.long
@pytest.mark.parametrize("failure", ["status = 500", "os._exit(3)"])
def test_a_first_deploy_that_answers_only_at_first_fails(shared: Instance, failure: str) -> None:
    failed = shared.deploy(later(failure), check=False)
    assert (failed.returncode, "but web " in failed.stderr) == (1, True), failed


@pytest.mark.long
@pytest.mark.timeout(240)
def test_a_first_deploy_whose_second_request_hangs_fails(shared: Instance) -> None:
    spec = later("time.sleep(600)", deadline="5m")
    waiting = shared.deploy(spec, check=False, timeout="15s")
    assert (waiting.returncode, "has not answered its second request yet" in waiting.stderr) == (124, True), waiting
    failed = shared.deploy(spec, check=False, timeout="100s")
    assert (failed.returncode, "no answer in 60 s" in failed.stderr) == (1, True), failed


@pytest.mark.long
def test_a_first_deploy_waits_for_a_slow_second_answer(shared: Instance) -> None:
    shared.deploy(later("time.sleep(3)", deadline="60s"))
    [replica] = shared.replicas("shop/web")
    assert (replica["is_unconfirmed"], replica["is_answer_overdue"], replica["answer_error"]) == (False, False, "")


@pytest.mark.long
def test_an_update_with_a_volume_that_answers_only_at_first_fails(shared: Instance) -> None:
    volumes = [{"name": "media", "target": "/media"}]
    shared.deploy(app(200, volumes=volumes))
    spec = json.loads(later("status = 500", deadline="60s"))
    spec["services"]["web"]["volumes"] = volumes
    failed = shared.deploy(json.dumps(spec), check=False)
    assert (failed.returncode, "web answers with an error" in failed.stderr) == (1, True), failed
