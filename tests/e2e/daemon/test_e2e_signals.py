"""Effects of signals to `zlayer serve`; SIGTERM is tested in test_e2e_availability.py."""

import signal

import pytest
from rig.instance import Instance

pytestmark = pytest.mark.root

DATABASE = """\
version: v1
deployment: shop
services:
  database:
    image: {name: 127.0.0.1:3675/zlayer/web:v1}
    command:
      entrypoint:
        - sh
        - -c
        - >-
          echo began >>/data/log; trap 'echo asked >>/data/log; sleep 1; echo ended >>/data/log; exit' INT;
          trap 'echo wrong >>/data/log' TERM; while :; do sleep 0.1; done
    volumes: [{name: data, target: /data}]
    stop: {signal: SIGINT, grace: 10s}
    update: {min_healthy_time: 0s}
"""


def test_signals_that_other_daemons_handle_do_not_end_the_process(node: Instance) -> None:
    assert node.server is not None
    for number in (signal.SIGUSR1, signal.SIGUSR2):
        node.server.send_signal(number)
        node.wait(lambda name=number.name: f"signal ignored signal={name}" in node.log.read_text(), number.name)
    assert node.api("GET", "/readyz").status == 200


def test_a_shutdown_stops_containers_by_their_own_stop_rules(node: Instance) -> None:
    node.deploy(DATABASE)
    assert node.server is not None
    node.server.send_signal(signal.SIGPWR)
    assert node.server.wait(timeout=15) == 0
    node.server = None
    assert not {*node.space.processes()} - node._registry_pids()
    node.start()
    node.wait(lambda: node.json("get", "deployments")[0]["status"] == "ready", "readiness after it")
    log = node.zlayer("exec", "shop/database", "--", "cat", "/data/log").stdout.split()
    assert log == ["began", "asked", "ended", "began"]
    assert [one["restarts"] for one in node.replicas("shop/database")] == [0]
