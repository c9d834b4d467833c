"""Effects of sick and crashing replicas on their service, and none on others."""

import json
import subprocess
import time

import pytest
from rig.instance import Instance
from rig.specs import deployment, endpoint, service

pytestmark = pytest.mark.root

CHECK = {"type": "http", "url": "http://echo:8080/health"}
# The grace period is long, because on a busy machine the program may need more than two intervals to start.
HEALTH = {"interval": "200ms", "timeout": "1s", "retries": 2, "start_grace": "20s", "check": CHECK}


def make_sick(node: Instance, address: str, status: int) -> None:
    """Set the response of a replica's health check; bypasses the proxy, which may no longer route to it."""
    assert node.ask(f"/health?status={status}", method="POST", address=address).status == 200


def hostnames(node: Instance) -> set[str]:
    """Return the host names that answer 20 requests."""
    return {json.loads(node.get("/")[1])["hostname"] for _ in range(20)}


@pytest.mark.smoke
def test_a_sick_replica_leaves_the_routing_and_comes_back(shared: Instance) -> None:
    shared.deploy(deployment("lab", echo=service(replicas=2, health=HEALTH)))
    first, second = shared.replicas("lab/echo")
    make_sick(shared, first["address4"], 503)
    # The status is checked first, because all 20 requests may go to the faster replica.
    shared.wait(lambda: shared.json("get", "deployments")[0]["status"] == "degraded", "the sick replica in the status")
    shared.wait(lambda: hostnames(shared) == {f"echo-{second['replica']}"}, "the sick one to be left out")
    make_sick(shared, first["address4"], 200)
    shared.wait(lambda: hostnames(shared) == {"echo-1", "echo-2"}, "the recovered one to be routed to")
    after = shared.replicas("lab/echo")
    assert [one["pid"] for one in after] == [first["pid"], second["pid"]]
    events = shared.zlayer("events", "lab").stdout
    assert "expected 200" in next(line for line in events.splitlines() if " unhealthy " in line)
    assert sum(" healthy " in line for line in events.splitlines()) == 3


def test_on_unhealthy_restart_restarts_the_replica(shared: Instance) -> None:
    shared.deploy(deployment("lab", echo=service(health=HEALTH | {"on_unhealthy": "restart"})))
    (before,) = shared.replicas("lab/echo")
    make_sick(shared, before["address4"], 503)

    def is_back() -> bool:
        (now,) = shared.replicas("lab/echo")
        return bool(now["is_ready"] and now["pid"] != before["pid"] and now["restarts"] == 1)

    shared.wait(is_back, "another container")
    assert shared.get("/health")[0] == 200
    assert "unhealthy: GET /health on port 8080 answered 503" in shared.zlayer("events", "lab").stdout


SHORT_WAIT = """
from zlayer.control.replicas import restart
from zlayer.config import Config, RestartLimits
import msgspec
original = restart.RestartController.__init__
def init(self, store, tables, cache, clock, config):
    original(self, store, tables, cache, clock, msgspec.structs.replace(config, restart=RestartLimits(unhealthy_s=2.0)))
restart.RestartController.__init__ = init
"""


def test_a_replica_that_stays_unhealthy_is_restarted_unless_the_file_forbids_it(node: Instance) -> None:
    node.stop_server()
    node.preparation = SHORT_WAIT
    node.start()
    kept = service(health=HEALTH | {"on_unhealthy": "eject"}, endpoints=[])
    node.deploy(deployment("lab", echo=service(health=HEALTH), kept=kept))
    for name in ("lab/kept", "lab/echo"):
        make_sick(node, node.replicas(name)[0]["address4"], 503)
        node.wait(lambda name=name: not node.replicas(name)[0]["is_ready"], "the failed check")
    node.wait(
        lambda: [(one["restarts"], one["is_ready"]) for one in node.replicas("lab/echo")] == [(1, True)], "a restart"
    )
    assert [(one["restarts"], one["health"]) for one in node.replicas("lab/kept")] == [(0, "unhealthy")]
    assert "unhealthy for " in node.zlayer("events", "lab").stdout


MODES_APP = """
import asyncio
mode = b"up"
async def serve(reader, writer):
    global mode
    path = (await reader.readuntil(b"\\r\\n\\r\\n")).split()[1]
    status = b"200 OK"
    if path.startswith(b"/admin/"):
        mode = path[7:]
    elif mode == b"down":
        status = b"503 Maintenance\\r\\nRetry-After: 60"
    elif mode == b"busy" and path == b"/health":
        await reader.read()
    writer.write(b"HTTP/1.0 %b\\r\\n\\r\\n%b" % (status, mode))
    writer.close()
async def main():
    await (await asyncio.start_server(serve, "0.0.0.0", 8080)).serve_forever()
asyncio.run(main())
"""


def test_maintenance_and_commands_keep_the_only_replica_reachable_and_running(node: Instance) -> None:
    def wait_for_problem(cause: str) -> None:
        node.wait(lambda: cause in node.zlayer("status", "-o", "json", check=False).stdout, f"a problem with '{cause}'")
        time.sleep(3)  # no event marks a restart that does not happen, so wait until after its due time
        assert [(one["restarts"], one["is_ready"]) for one in node.replicas("lab/echo")] == [(0, False)]

    node.stop_server()
    node.preparation = SHORT_WAIT
    node.start()
    node.deploy(deployment("lab", echo=service(health=HEALTH, command={"entrypoint": ["python3", "-c", MODES_APP]})))
    assert node.get("/admin/down")[0] == 200
    wait_for_problem("gets a maintenance page")
    node.stop_server()
    node.start()
    wait_for_problem("gets a maintenance page")
    assert node.get("/") == (503, b"down")
    assert "is postponed" in node.zlayer("why", "lab/echo", check=False).stdout
    with node.spawn(
        "exec", "lab/echo", "--", "sh", "-c", "echo started >&2; sleep 300", stderr=subprocess.PIPE
    ) as command:
        try:
            assert command.stderr is not None
            assert command.stderr.readline() == b"started\n"
            assert node.get("/admin/busy")[0] == 200
            wait_for_problem("`zlayer exec` runs in it")
            assert node.get("/") == (200, b"busy")
        finally:
            command.terminate()
    node.wait(lambda: node.replicas("lab/echo")[0]["restarts"] == 1, "the restart after the command")


def test_a_crash_loop_backs_off_and_disturbs_no_other_service(shared: Instance) -> None:
    shared.deploy(deployment("shop", web=service("web:v1")))
    before = shared.replicas("shop/web")
    crash = service(
        "web:v1",
        command={"entrypoint": ["/bin/sh", "-c", "echo last words; exit 3"]},
        endpoints=endpoint(host="crash.test"),
        health={},
    )
    file = shared.spec_file(deployment("lab", crash=crash))
    shared.zlayer("deploy", str(file), "--detach")
    began = time.monotonic()
    shared.wait(lambda: "attempt 4 in 4 s" in shared.zlayer("events", "lab").stdout, "three restarts")
    assert time.monotonic() - began >= 3  # after delays of 1 s and 2 s
    events = shared.zlayer("events", "lab").stdout
    for text in ("attempt 2 in 1 s: exited with code 3", "attempt 3 in 2 s", "attempt 4 in 4 s"):
        assert text in events
    assert "last words" in shared.zlayer("logs", "lab/crash").stdout
    after = shared.replicas("shop/web")
    assert [(one["pid"], one["restarts"]) for one in after] == [(before[0]["pid"], 0)]
    assert shared.get("/")[0] == 200
