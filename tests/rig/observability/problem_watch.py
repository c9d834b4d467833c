"""Follows problems through all outputs of a real node: the list, `status`, a webhook and Prometheus."""

import contextlib
import json
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import yaml

from rig.instance import Instance
from rig.observability.prometheus import Prometheus
from rig.observability.receivers import WebReceiver, with_limits

HOOK_PORT = 9876
METRICS = "127.0.0.1:9100"
QUICK = with_limits(
    check_s=0.5,
    recheck_s=1.0,
    group_s=0.5,
    service_after_s=6.0,
    service_absent_s=2.0,
    requests_after_s=6.0,
    degraded_after_s=6.0,
    node_after_s=2.0,
    node_absent_s=2.0,
    backup_after_s=3.0,
    target_check_s=36.0,
    max_messages=1000,
)


class ProblemWatch:
    """Problems are named by their IDs, such as `requests/shop/web`."""

    def __init__(self, node: Instance, hook: WebReceiver, prometheus: Prometheus) -> None:
        self.node = node
        self.hook = hook
        self.prometheus = prometheus

    def listed(self, part: str = "problems") -> dict[str, dict[str, Any]]:
        """Return a part of the route's answer by ID."""
        return list_of(self.node, part)

    def sent(self) -> dict[str, str]:
        """Return the state of each problem in the last message that has it."""
        return {one["id"]: one["state"] for message in self.hook.messages for one in message["problems"]}

    def alerts(self) -> set[str]:
        """Return the problems for which an alert fires."""
        samples = self.prometheus.query('ALERTS{alertname=~"ZlayerProblem|ZlayerWarning", alertstate="firing"}')
        return {f"{one['metric']['kind']}/{one['metric']['subject']}" for one in samples}

    def expect(self, severities: Mapping[str, str], timeout_s: float = 40) -> None:
        """Wait until each problem is in all outputs."""
        for key, severity in severities.items():
            self._wait(
                lambda key=key, wanted=severity: self.listed().get(key, {}).get("severity") == wanted, key, timeout_s
            )
            self._wait(lambda key=key: self.sent().get(key) == "new", f"a message about {key}", timeout_s)
            self._wait(lambda key=key: key in self.alerts(), f"an alert about {key}", timeout_s)
        status = self.node.zlayer("status", "-o", "json", check=False)
        shown = json.loads(status.stdout)
        has_error = any(one["severity"] == "error" for one in (*shown["problems"], *shown["changes"]))
        assert status.returncode == has_error
        assert has_error or "error" not in severities.values()

    def expect_solved(self, *keys: str, timeout_s: float = 40) -> None:
        """Wait until each problem has left all outputs, and is in the history."""
        for key in keys:
            self._wait(lambda key=key: key not in self.listed(), f"the end of {key}", timeout_s)
            self._wait(lambda key=key: self.sent()[key] == "resolved", f"a message that {key} is solved", timeout_s)
            self._wait(lambda key=key: key not in self.alerts(), f"the end of the alert about {key}", timeout_s)
            assert key in self.listed("solved")

    def cut_power(self, *, keeps: Path | None = None) -> None:
        """Do what a power cut does to the node, and start Prometheus again, which runs on its machine."""
        self.node.kill_server()
        self.prometheus.__exit__(None)
        self.node.simulate_reboot(keeps=keeps)
        self.prometheus.__enter__()

    def _wait(self, condition: Any, what: str, timeout_s: float) -> None:
        try:
            self.node.wait(condition, what, timeout_s)
        except AssertionError:
            print(f"listed: {self.listed()}\nsent: {self.sent()}\nalerts: {self.alerts()}")
            raise


def list_of(node: Instance, part: str = "problems") -> dict[str, dict[str, Any]]:
    """Return a part of a server's list by ID."""
    answer = node.api("GET", "/api/v1/problems?since=0")
    assert answer.status == 200, answer.body
    return {f"{one['kind']}/{one['subject']}": one for one in json.loads(answer.body)[part]}


def prepare(node: Instance, preparation: str = QUICK) -> None:
    """Set the options of a node that is to be watched, before its start."""
    node.preparation = preparation
    node.extra += ["--metrics-listen", METRICS]


@contextlib.contextmanager
def watching(node: Instance) -> Iterator[ProblemWatch]:
    """Connect a webhook and a Prometheus with zlayer's alert rules to a node that runs."""
    rules = yaml.safe_load(node.zlayer("generate", "alerts").stdout)
    for rule in rules["groups"][0]["rules"]:
        rule.pop("for", None)  # `promtool test rules` tests the durations
    channel = node.space.socket()
    channel.bind(("127.0.0.1", HOOK_PORT))
    with WebReceiver(channel) as hook, Prometheus(node, METRICS, yaml.safe_dump(rules)) as prometheus:
        node.zlayer("notify", "add", "hook", f"http://127.0.0.1:{HOOK_PORT}/")
        yield ProblemWatch(node, hook, prometheus)
