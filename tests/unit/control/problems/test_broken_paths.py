"""When the nodes' reports of failing paths become a problem."""

from types import SimpleNamespace

import pytest

from zlayer.control.problems.cluster_core import ClusterStatus
from zlayer.control.problems.kinds_core import Problem, Undecided
from zlayer.control.problems.paths_core import find_broken_paths, find_originals
from zlayer.model.deployment import Dependency, Deployment, ImageSpec, Service
from zlayer.model.edge.results import FailingPath
from zlayer.model.node import NodeStats
from zlayer.model.problems import ProblemView
from zlayer.model.records import DEPLOYED, RevisionRecord
from zlayer.node.history.breaks_core import Trial


@pytest.mark.parametrize(
    ("reports", "in_maintenance", "is_problem"),  # of each node: revision, where it worked, requests, errors
    [
        ([(2, 1, 10, 6)], False, True),
        ([(2, 1, 5, 5), (2, 0, 5, 5)], False, True),
        ([(2, 1, 9, 9)], False, False),
        ([(2, 1, 10, 5)], False, False),
        ([(2, 0, 99, 99)], False, False),
        ([(3, 2, 99, 99)], False, False),  # it was rolled back
        ([(2, 1, 99, 99)], True, False),
    ],
)
def test_most_of_ten_requests_at_all_nodes_must_fail(reports, in_maintenance, is_problem):
    replica = SimpleNamespace(revision=2, desired="running")
    service = SimpleNamespace(
        deployment="Shop", name="web", revision=2, instances=[replica], in_maintenance=in_maintenance
    )
    stats = {
        str(node): NodeStats(node=str(node), at=0.0, failing_paths=(FailingPath("shop/web", "GET /", *report),))
        for node, report in enumerate(reports)
    }
    (finding,) = find_broken_paths(ClusterStatus(deployments=[SimpleNamespace(services=[service])], stats=stats), 0.0)
    assert (finding.subject, isinstance(finding, Problem)) == ("revision 2 of Shop", is_problem)


def test_scaling_to_zero_does_not_end_the_problem_so_no_second_message_follows():
    service = SimpleNamespace(deployment="shop", name="web", revision=2, instances=[], in_maintenance=False)
    status = ClusterStatus(deployments=[SimpleNamespace(services=[service])])
    assert list(find_broken_paths(status, 0.0)) == [Undecided("path", "revision 2 of shop")]


@pytest.mark.parametrize(
    ("db_node", "db_replicas", "failover_at", "is_problem"),
    [("silent", 1, 0.0, False), ("n", 0, 0.0, False), ("n", 1, 995.0, False), ("n", 1, 900.0, True)],
)
def test_the_errors_of_a_failover_are_not_blamed_on_a_deploy(db_node, db_replicas, failover_at, is_problem):
    def service(name, node, replicas):
        instances = [SimpleNamespace(revision=2, desired="running", node=node)]
        state = {"in_maintenance": False, "is_asleep": False, "status": "ready", "desired_replicas": 1}
        return SimpleNamespace(
            deployment="shop", name=name, revision=2, instances=instances, replicas=replicas, **state
        )

    report = FailingPath("shop/web", "GET /orders", 2, 1, 14, 14, failed_at=1000.0)
    status = ClusterStatus(
        deployments=[SimpleNamespace(services=[service("web", "n", 1), service("db", db_node, db_replicas)])],
        nodes=[SimpleNamespace(id=name, name=name) for name in ("n", "silent")],
        stats={"n": NodeStats(node="n", at=0.0, failing_paths=(report,))},
        standbys=[SimpleNamespace(service="shop/db", failover_at=failover_at)],
    )
    assert [isinstance(finding, Problem) for finding in find_broken_paths(status, 0.0)] == [is_problem]


@pytest.mark.parametrize(
    ("kind", "subject", "solved_at", "is_problem"),
    [
        ("service", "shop/db", 1005.0, False),
        ("service", "shop/db", 980.0, False),  # the app had not yet replaced its connections
        ("service", "shop/db", None, False),  # the leader has not yet recorded its end
        ("service", "shop/db", 900.0, True),  # the path still fails
        ("service", "shop/mail", 1005.0, True),
        ("requests", "shop/web", 1005.0, True),
        ("requests", "shop/db", None, True),  # the same deploy may have broken both
    ],
)
def test_the_errors_of_an_outage_that_has_ended_are_not_blamed_on_a_deploy(kind, subject, solved_at, is_problem):
    needs = {"web": (Dependency(service="db"),), "db": (), "mail": ()}
    services = {name: Service(name=name, image=ImageSpec(name="a"), depends=one) for name, one in needs.items()}
    spec = Deployment(name="shop", services=services)
    web = SimpleNamespace(deployment="shop", name="web", revision=2, instances=[], in_maintenance=False)
    outage = ProblemView(
        kind=kind, subject=subject, severity="error", summary="", services=(subject,), since=800.0, solved_at=solved_at
    )
    report = FailingPath("shop/web", "GET /orders", 2, 1, 40, 37, failed_at=1000.0)
    status = ClusterStatus(
        deployments=[SimpleNamespace(services=[web])],
        records={"shop": SimpleNamespace(record=SimpleNamespace(spec=spec))},
        stats={"n": NodeStats(node="n", at=0.0, failing_paths=(report,))},
        history=[outage],
    )
    assert [isinstance(finding, Problem) for finding in find_broken_paths(status, 1010.0)] == [is_problem]


@pytest.mark.parametrize("requests_since", [0, 1])
def test_a_rotated_secret_does_not_clear_the_warning(requests_since):
    def revision(number, why, version):
        web = Service(name="web", image=ImageSpec(name="web:2"), secrets={"key": version})
        return RevisionRecord(
            spec=Deployment(name="shop", services={"web": web}), revision=number, created_at=0, why=why
        )

    trial = Trial()
    for status, number in [(200, 1)] * 10 + [(500, 2)] * 12 + [(500, 3)] * requests_since:
        trial.count(status, 1, number, number, is_clean=True, at=1.0)
    counts = (trial.revision, trial.worked_in, trial.requests, trial.errors)
    report = FailingPath("shop/web", "GET /", *counts, failed_before=trial.failed_before)
    instances = [SimpleNamespace(revision=3, desired="running")]
    service = SimpleNamespace(deployment="shop", name="web", revision=3, instances=instances, in_maintenance=False)
    status = ClusterStatus(
        deployments=[SimpleNamespace(services=[service])],
        stats={"n": NodeStats(node="n", at=0.0, failing_paths=(report,))},
        originals=find_originals([revision(2, DEPLOYED, 1), revision(3, "new value of key", 2)]),
    )
    (problem,) = [finding for finding in find_broken_paths(status, 0.0) if isinstance(finding, Problem)]
    assert (problem.subject, problem.command) == ("revision 2 of shop", "zlayer rollout undo shop --to 1")
