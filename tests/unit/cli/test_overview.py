"""The overview of `zlayer top`."""

from typing import Any

from rig.api.api_views import UNPROVEN, deployment, member, node, observed_top, replica, service

from zlayer.cli.status.overview import ClusterState, Finding, find_problems, render_overview
from zlayer.cli.status.summary import render_summary
from zlayer.model.api import DeploymentProgress
from zlayer.model.edge.proxy import ProxyTop
from zlayer.model.edge.service_traffic import measure_traffic
from zlayer.model.storage.data_summary import DataSummary


def cluster_state(*deployments: DeploymentProgress, traffic: ProxyTop | None = None, **more: Any) -> ClusterState:
    return ClusterState(
        node=node(**more), nodes=[member()], deployments=deployments, certificates=[], jobs=[], traffic=traffic
    )


def test_ready_and_stopped_deployments_are_no_problems() -> None:
    assert list(find_problems(cluster_state(deployment(), deployment("stopped")), {})) == []


def test_a_change_is_in_progress_until_its_replicas_restart() -> None:
    starting = service("deploying", instances=(replica(),), replicas=0)
    failing = service("deploying", instances=(replica(restarts=3),), message="exited with code 3")
    assert list(find_problems(cluster_state(deployment("deploying", starting)), {})) == [
        Finding("deploying", "shop/web", "0 of 2 ready", is_in_progress=True)
    ]
    assert list(find_problems(cluster_state(deployment("deploying", failing)), {})) == [
        Finding("restarting", "shop/web", "exited with code 3", command="zlayer why shop/web")
    ]


def test_a_failed_check_of_the_node_is_a_problem() -> None:
    assert list(find_problems(cluster_state(checks={"store": "ok", "agent": "no answer"}), {})) == [
        Finding("not ready", "node-1 agent", "no answer")
    ]


def test_backups_that_are_neither_good_nor_a_problem_are_explained() -> None:
    now = cluster_state(deployment())._replace(data=DataSummary(good=1, total=4))
    assert "1 of 4 good; the others have no checked backup" in render_summary(now, [], 0, [], lambda _: "")


def test_a_failed_proof_of_a_backup_is_a_problem() -> None:
    now = cluster_state(deployment())._replace(data=DataSummary(good=0, total=1, problems=(UNPROVEN,)))
    assert render_overview(now, now).startswith("node-1: 1 problem;")
    page = render_summary(now, [], 0, [], lambda _: "")
    assert page.startswith("node-1: 1 problem;")
    assert "shop/db backup unproven: no rows\n  try: zlayer backup verify shop/db\n" in page
    assert "data backups: 0 of 1 good; shop/db unproven" in page


def test_rates_are_computed_from_two_readings() -> None:
    traffic = measure_traffic(observed_top(100.0, 10, 1), observed_top(102.0, 30, 3))
    assert (traffic["shop/web"].rate, traffic["shop/web"].errors, traffic["shop/web"].latency.total) == (10.0, 1.0, 20)


def test_after_a_restart_of_the_data_plane_there_are_no_rates() -> None:
    assert measure_traffic(observed_top(100.0, 10), observed_top(102.0, 30, generation=2)) == {}


def test_problems_are_listed_first() -> None:
    text = render_overview(
        cluster_state(), cluster_state(deployment("failed", service("failed", message="no such image")))
    )
    lines = text.splitlines()
    assert lines[0] == "node-1: 1 problem; 1 deployment, 2 replicas ready"
    assert lines[3].split(maxsplit=2) == ["failed", "shop/web", "no such image"]


def test_control_characters_in_messages_are_replaced() -> None:
    text = render_overview(
        cluster_state(), cluster_state(deployment("failed", service("failed", message="bad\x1b[2Jline\nnext")))
    )
    assert "\x1b" not in text
    assert "bad [2Jline next" in text


def test_only_the_first_problems_are_listed() -> None:
    failed = [deployment("failed", service("failed", name=f"web-{number}")) for number in range(20)]
    lines = render_overview(cluster_state(), cluster_state(*failed, checks={"agent": "no answer"})).splitlines()
    assert lines[3].startswith("not ready")
    assert lines[11] == "and 13 more"
