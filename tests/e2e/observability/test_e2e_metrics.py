"""A node's metrics: valid names, all documented, none removed since earlier releases; and Prometheus with the alert
rules."""

import json
import re
import subprocess
from urllib.parse import quote

import pytest
import yaml
from rig.instance import ROOT, Instance
from rig.observability.metrics_page import described, exposed, rows
from rig.observability.prometheus import Prometheus
from rig.specs import web
from rig.surface import breaks, metrics

pytestmark = pytest.mark.root

PLACE = "127.0.0.1:9100"
EMPTY_PANELS = {  # panels without data on a healthy node without certificates and jobs
    "Next certificate expires in",
    "Failures by reason",
    "Missing replicas",
    "Restarts",
    "Pressure",
    "Runs of jobs",
    "Replicas changed by the autoscaler",
    "Clients refused",
}
CRON = """\
version: v1
deployment: chores
services:
  once:
    rtype: job
    image: {name: 127.0.0.1:3675/zlayer/web:v1}
    command: {entrypoint: [/bin/true]}
"""


@pytest.fixture
def used(shared: Instance) -> str:
    """The metrics of a node that answered and refused requests, ran a job, and backed up its state."""
    shared.deploy(web(replicas=1))
    shared.deploy(CRON)
    shared.zlayer("backup", "create")
    assert shared.get("/")[0] == 200
    assert shared.get("/", host="nobody.example")[0] in (200, 404)
    return shared.api("GET", "/metrics").body.decode()


@pytest.mark.smoke
def test_no_metric_or_label_was_removed(used: str) -> None:
    """Dashboards and alerts written for the last release find every metric with its labels."""
    found = metrics(used)
    recorded = json.loads((ROOT / "tests/unit/promise/release-0.7.0.json").read_text())["metrics"]
    # metrics without a sample show no labels, such as those of certificates here
    unused = {name for name in found if not found[name]}
    assert breaks({name: "" if name in unused else recorded[name] for name in recorded}, found) == []


def test_promtool_accepts_the_metrics(used: str) -> None:
    done = subprocess.run(["promtool", "check", "metrics"], input=used, capture_output=True, text=True, timeout=20)
    assert (done.returncode, done.stdout + done.stderr) == (0, "")


def test_the_docs_describe_exactly_the_exposed_metrics(used: str) -> None:
    found, page = exposed(used), described((ROOT / "docs/metrics.md").read_text())
    missing = {name: one for name, one in found.items() if page.get(name, ("", (), ""))[::2] != one[::2]}
    assert not missing, f"docs/metrics.md lacks:\n{rows(missing)}"
    assert sorted(page.keys() - found.keys()) == []
    assert not {name for name, (_, labels, _) in found.items() if labels and labels != page[name][1]}


@pytest.mark.long
@pytest.mark.release
def test_prometheus_alerts_when_a_service_is_down(instance: Instance) -> None:
    rules = yaml.safe_load(instance.zlayer("generate", "alerts").stdout)
    for rule in rules["groups"][0]["rules"]:
        rule.pop("for", None)  # `promtool test rules` tests the durations
    instance.extra += ["--metrics-listen", PLACE]
    instance.start()
    instance.deploy(web(replicas=1))
    with Prometheus(instance, PLACE, yaml.safe_dump(rules)) as prometheus:
        instance.wait(lambda: prometheus.query("zlayer_service_replicas == 1"), "the first scrape")
        assert prometheus.firing() == set()

        broken = web("v2", replicas=1).replace("http://web:8080/", "http://web:8080/nowhere")
        instance.zlayer("down", "shop")
        instance.zlayer("deploy", "--detach", str(instance.spec_file(broken)))
        instance.wait(lambda: "ZlayerServiceDown" in prometheus.firing(), "the alert")


@pytest.mark.long
def test_every_dashboard_panel_shows_data(instance: Instance) -> None:
    board = json.loads(instance.zlayer("generate", "dashboard").stdout)
    instance.extra += ["--metrics-listen", PLACE]
    instance.start()
    instance.deploy(web(replicas=1))
    with Prometheus(instance, PLACE, "groups: []") as prometheus:

        def silent() -> set[str]:
            """Return the panels with a query that finds nothing. Raises for an invalid query."""
            queries = (
                (panel["title"], target["expr"]) for panel in board["panels"] for target in panel.get("targets", ())
            )
            return {title for title, expression in queries if not prometheus.query(_filled_in(expression))}

        def are_all_shown() -> bool:
            assert instance.get("/")[0] == 200
            return silent() <= EMPTY_PANELS

        instance.wait(are_all_shown, f"samples for all panels but {EMPTY_PANELS}", 40)
        variables = [one["query"]["query"] for one in board["templating"]["list"] if one["type"] == "query"]
        names = [re.fullmatch(r"label_values\((.+), (\w+)\)", one) for one in variables]
        found = [prometheus.ask(f"label/{one[2]}/values?match[]={quote(_filled_in(one[1]))}") for one in names if one]
        assert found == [["shop"], ["web"]]


def _filled_in(expression: str) -> str:
    """Replace Grafana's variables by values."""
    for name, value in (("$__rate_interval", "1m"), ("$deployment", ".*"), ("$service", ".*")):
        expression = expression.replace(name, value)
    return expression
