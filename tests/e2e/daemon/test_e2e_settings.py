"""Settings in files are reloaded on SIGHUP without an effect on running services."""

import contextlib
import http.client
import json
import signal
import subprocess
import threading
from collections.abc import Callable

import pytest
from rig.instance import ROOT, Instance
from rig.load import Load
from rig.specs import deployment, service, web

pytestmark = [pytest.mark.root, pytest.mark.timeout(180)]

BEFORE = "http_port: 8080\nthreads: 1\ntls_records: libssl\nlog_level: info\n"


@pytest.fixture
def from_files(instance: Instance) -> Instance:
    """A node whose port is set in config.yaml."""
    instance.port_words = []
    (instance.config / "config.yaml").write_text(BEFORE)
    instance.start()
    return instance


def reload(node: Instance, text: str, said: str = "settings read again") -> str:
    """Write config.yaml, send SIGHUP, and return the resulting line of the log."""
    (node.config / "config.yaml").write_text(text)
    before = node.log.read_text().count(said)
    assert node.server is not None
    node.server.send_signal(signal.SIGHUP)
    node.wait(lambda: node.log.read_text().count(said) > before, said)
    return next(line for line in reversed(node.log.read_text().splitlines()) if said in line)


def setting(node: Instance, name: str) -> dict[str, object]:
    found: dict[str, object] = next(one for one in node.json("config", "show") if one["name"] == name)
    return found


def tls_records(node: Instance) -> str:
    return str(json.loads(node.zlayer("proxy", "status", "--json").stdout)["tls_records"])


@pytest.mark.long
def test_a_reload_loses_no_request_or_stream(from_files: Instance) -> None:
    node = from_files
    node.deploy(web())
    followed = subprocess.Popen(
        [*node.command(), "logs", "-f", "shop/web"], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, cwd=ROOT
    )
    try:
        pids = {one["allocation"] for one in node.replicas("shop/web")}
        assert tls_records(node) == "libssl"
        load = Load(node)
        line = reload(
            node,
            "http_port: 8080\nthreads: 2\nlog_level: debug\nallow_capability: [net_admin]\n"
            "trusted_proxy: [10.0.0.0/8]\nuserns: auto\n",
        )
        assert (
            "taken_over=trusted_proxy, threads, tls_records, allow_capability, log_level needs_a_restart=userns" in line
        )
        node.wait(lambda: node.json("get", "node")["dataplane"]["threads"] == "2", "another thread")
        assert tls_records(node) == "own"
        node.deploy(deployment("lab", admin=service(capabilities={"add": ["NET_ADMIN"]}, endpoints=[])))
        result = load.end()
        assert result.failed == 0, result.text
        assert {one["allocation"] for one in node.replicas("shop/web")} == pids
        assert followed.poll() is None
    finally:
        followed.kill()
        followed.communicate()
    assert setting(node, "userns") == {
        "name": "userns",
        "value": "off",
        "origin": "",
        "after_restart": "auto",
        "after_restart_origin": f"{node.config}/config.yaml:6",
    }
    assert "needs a restart for userns" in node.zlayer("status").stdout
    node.stop_server()
    node.start()
    assert setting(node, "userns")["value"] == "auto"


@pytest.mark.long
def test_a_public_port_changes_and_open_requests_finish_on_the_old_one(from_files: Instance) -> None:
    node = from_files
    node.deploy(deployment("lab", echo=service()))
    answers: list[int] = []
    slow = http.client.HTTPConnection("localhost", 8080)
    slow.sock = node.space.connect("127.0.0.1", 8080)
    slow.request("GET", "/sleep?s=2")
    waiting = threading.Thread(target=lambda: answers.append(slow.getresponse().status))
    waiting.start()
    reload(node, "http_port: 8090\n")
    node.wait(_answers(node, 8090), "the new port")
    node.wait(lambda: not _answers(node, 8080)(), "the end of the old port")
    waiting.join()
    slow.close()
    assert answers == [200]
    assert ":8090" in node.zlayer("status", "lab").stdout


def _answers(node: Instance, port: int) -> Callable[[], bool]:
    def answers() -> bool:
        try:
            return node.get(port=port)[0] == 200
        except (TimeoutError, OSError):
            return False

    return answers


def test_balancers_are_trusted_after_the_reload(from_files: Instance) -> None:
    node = from_files
    node.deploy(deployment("lab", echo=service()))
    assert "203.0.113.9" not in _forwarded_for(node)
    reload(node, f"{BEFORE}trusted_proxy: [127.0.0.0/8]\n")
    node.wait(lambda: "203.0.113.9" in _forwarded_for(node), "the client that the balancer names")


def _forwarded_for(node: Instance) -> str:
    """Return the client address that the replica sees in a request with X-Forwarded-For."""
    connection = http.client.HTTPConnection("localhost", 8080)
    connection.sock = node.space.connect("127.0.0.1", 8080)
    with contextlib.closing(connection):
        connection.request("GET", "/", headers={"X-Forwarded-For": "203.0.113.9"})
        return connection.getresponse().read().decode()


def test_an_invalid_file_changes_nothing_and_is_reported(from_files: Instance) -> None:
    node = from_files
    line = reload(node, "http_port: 8090\nlog_levle: debug\n", "settings not reloaded")
    assert "config.yaml:2" in line
    assert "did you mean log_level?" in line
    assert setting(node, "http_port")["value"] == 8080
    assert "log_levle" in node.zlayer("status").stdout
    assert node.metric("zlayer_settings_last_reload_successful") == 0
    assert "taken_over=nothing needs_a_restart=nothing" in reload(node, BEFORE)
    assert "settings" not in node.json("get", "node")["checks"]
    assert node.metric("zlayer_settings_last_reload_successful") == 1


def test_a_node_that_cannot_start_names_the_line(instance: Instance) -> None:
    (instance.config / "config.yaml").write_text("\ninstance: Shop!\n")
    done = instance.run_serve("--no-such-flag")
    assert done.returncode == 2
    (instance.config / "config.yaml").write_text("\nadvertise: ['a b']\n")
    done = instance.run_serve()
    assert (done.returncode, "config.yaml:2" in done.stderr) == (1, True), done.stderr


def test_a_reload_moves_listeners_unless_the_new_port_is_in_use(from_files: Instance) -> None:
    node = from_files

    def listens(port: int) -> bool:
        try:
            node.space.connect("127.0.0.1", port).close()
        except ConnectionRefusedError:
            return False
        return True

    line = reload(node, f"{BEFORE}api_listen: 127.0.0.1\nmetrics_listen: 127.0.0.1:9100\n")
    assert "taken_over=api_listen, metrics_listen needs_a_restart=nothing" in line
    node.wait(lambda: listens(3669) and listens(9100), "both")
    assert node.get("/livez", port=9100)[0] == 200

    reload(node, f"{BEFORE}api_listen: 127.0.0.1\nmetrics_listen: 127.0.0.1:3669\n")
    node.wait(lambda: "metrics_listen is not in effect yet" in node.zlayer("status").stdout, "the reason")
    assert node.get("/livez", port=9100)[0] == 200

    reload(node, f"{BEFORE}metrics_listen: 127.0.0.1:9101\n")
    node.wait(lambda: listens(9101) and not listens(9100) and not listens(3669), "the moves")
    assert "followed" not in node.zlayer("status").stdout
