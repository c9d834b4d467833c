"""What is a problem, and how bad it is."""

from typing import Any, get_args

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from rig.api.api_views import replica

from zlayer.control.problems.cluster_core import ClusterStatus
from zlayer.control.problems.finder_core import find_problems
from zlayer.control.problems.kinds_core import Observation, Problem, without_output
from zlayer.control.status.status_core import ObservedDeployment
from zlayer.model.allocation import Allocation, AllocationStatus, AllocationView, ExitRecord
from zlayer.model.api import (
    CertificateView,
    DeploymentDetails,
    DeploymentProgress,
    DeploymentState,
    ReplicaView,
    ScaleView,
    ServiceDetails,
)
from zlayer.model.deployment import Deployment, Health, ImageSpec, Service
from zlayer.model.edge.results import FailingEndpoint
from zlayer.model.edge.traffic import AllocationTraffic, Traffic
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.jobs import RunRecord
from zlayer.model.machine import MachineUsage
from zlayer.model.node import NodeCheck, NodeRecord, NodeStats, OutageRecord
from zlayer.model.records import DeploymentRecord, RolloutRecord
from zlayer.model.storage.data import WITHOUT_DATA, DataPlan, TargetRecord
from zlayer.model.storage.data_summary import DataProblem
from zlayer.model.storage.former_data import REJOINED, STRAY, STRAY_FORMER, FormerRecord
from zlayer.model.storage.standbys import StandbyView
from zlayer.model.storage.volume_copies import CopyRecord

NOW = 1_800_000_000.0
DAY_S = 86400.0
WEB = ServiceDetails(name="web", deployment="shop", status="ready", replicas=1, desired_replicas=1)
SHOP = DeploymentDetails(
    name="shop", status="ready", services=("web",), created_at=0.0, updated_at=0.0, revision=3, is_settled=True
)
NODE = NodeRecord(id=NodeId("n1"), name="db1", version="1", cpu_millicores=1000, memory_bytes=2**30)
PLAN = DataPlan(line="0 3 * * *", since=0.0, interval_s=DAY_S)
FAILING = FailingEndpoint(deployment="shop", service="web", endpoint="http", since=NOW - 60, answered=2, errors=40)
SERVING = msgspec.structs.replace(WEB, instances=(replica(is_ready=True, node="db1"),))


def find(service: ServiceDetails = WEB, deployment: DeploymentDetails = SHOP, **status: Any) -> Observation:
    progress = DeploymentProgress(deployment=deployment, services=(service,))
    return find_problems(ClusterStatus(deployments=[progress], served={"shop/web"}, **status), NOW)


def changed(record: Any, /, **fields: Any) -> Any:
    return msgspec.structs.replace(record, **fields)


def severities(observation: Observation) -> dict[str, str]:
    return {key: problem.severity for key, problem in observation.problems.items()}


def reported(**fields: Any) -> dict[str, Any]:
    """Return the facts about a node with this report."""
    return {"nodes": [NODE], "stats": {"n1": NodeStats(node=NODE.id, at=NOW, name=NODE.name, **fields)}}


def records(*views: AllocationView, **spec: Any) -> dict[str, ObservedDeployment]:
    services = {"web": Service(name="web", image=ImageSpec(name="web:1"), **spec)}
    record = DeploymentRecord(spec=Deployment(name="shop", services=services), revision=3, created_at=0, updated_at=0)
    return {"shop": ObservedDeployment(record=record, views={"web": views})}


@pytest.mark.parametrize(("state", "since"), [("rolling", NOW - 150), ("done", None)])
def test_a_stop_after_a_finished_deploy_does_not_count_from_that_deploy(state: Any, since: float | None) -> None:
    rollout = RolloutRecord(revision=3, state=state, started_at=NOW - 150, progress_at=NOW - 140)
    observed = {"shop": changed(records()["shop"], rollouts={"web": rollout})}
    found = find(changed(WEB, replicas=0, status="deploying"), changed(SHOP, updated_at=NOW - 150), records=observed)
    assert found.problems["service/shop/web"].since == since


def test_data_that_was_found_on_another_node_is_a_problem_until_it_is_used_or_deleted() -> None:
    stray = FormerRecord(volume=("shop", "data"), node=NODE.id, id="x1", at=NOW, why=STRAY)
    (problem,) = find(formers=[stray], **reported()).problems.values()
    assert "zlayer volume move shop/data db1 --former x1" in problem.command
    for fields in ({"why": "a move"}, {"is_ordered": True}, {"is_returning": True}):
        assert not find(formers=[changed(stray, **fields)], **reported()).problems
    older, later = (changed(stray, id=f"x{at}", at=NOW + at, why=STRAY_FORMER) for at in (2, 3))
    for formers, newest in (([older, later], later), ([later, stray, older], stray)):
        (problem,) = find(formers=formers, **reported()).problems.values()
        assert f"--former {newest.id}" in problem.command


def test_the_data_of_a_node_that_joined_again_is_not_offered_in_place_of_the_volume() -> None:
    former = FormerRecord(volume=("shop", "data"), node=NODE.id, id="x1", at=NOW, why=REJOINED, is_only_copy=True)
    (problem,) = find(formers=[former], **reported()).problems.values()
    assert ("volume move" in problem.command, "volume rm shop/data --former x1" in problem.command) == (False, True)


def test_a_service_without_a_ready_replica_is_a_problem() -> None:
    down = changed(WEB, replicas=0, status="degraded", message="shop.web.1: exit code 1")
    problem = find(down).problems["service/shop/web"]
    assert (problem.cause, problem.command) == ("shop.web.1: exit code 1", "zlayer why shop/web")


@pytest.mark.parametrize(
    "fields",
    [{"desired_replicas": 0}, {"is_asleep": True}, {"in_maintenance": True}, {"status": "stopped"}],
    ids=lambda fields: next(iter(fields)),
)
def test_a_service_that_should_not_run_is_no_problem(fields: dict[str, Any]) -> None:
    assert find(changed(WEB, replicas=0, **fields)).problems == {}


def test_a_service_that_never_served_is_part_of_its_deploy() -> None:
    progress = DeploymentProgress(deployment=SHOP, services=(changed(WEB, replicas=0),))
    assert find_problems(ClusterStatus(deployments=[progress]), NOW).problems == {}


def test_a_rolled_back_deploy_is_a_problem_until_the_next_one_is_ready() -> None:
    failed = changed(SHOP, revision=4, status="rolled-back", rolled_back_from=3, rolled_back_because="shop.web.1: oom")
    problem = find(deployment=failed).problems["deploy/shop"]
    assert (problem.summary, problem.cause) == ("revision 3 of shop failed and was rolled back", "shop.web.1: oom")
    assert "deploy/shop" in find(deployment=changed(SHOP, status="deploying", is_settled=False)).undecided
    ready = find()
    assert ("deploy/shop" in ready.good, "deploy/shop" in ready.undecided) == (True, False)


def test_a_lost_node_has_its_services() -> None:
    replica = ReplicaView(
        name="shop.web.1",
        replica=1,
        allocation="a",
        revision=1,
        node="db1",
        desired="running",
        phase="running",
        health="unknown",
    )
    lost = {"nodes": [NODE], "outages": {"n1": OutageRecord(state="unknown", since=NOW - 5)}}
    problems = find(changed(WEB, replicas=0, instances=(replica,)), **lost).problems
    assert (problems["node/db1"].services, problems["service/shop/web"].part_of) == (("shop/web",), "node/db1")


def test_a_node_that_returns_is_good_even_before_its_proxy_has_the_newest_routing() -> None:
    assert "node/db1" in find(nodes=[NODE], outages={"n1": OutageRecord(state="behind", since=NOW - 5)}).good


def test_a_drained_node_may_be_switched_off() -> None:
    drained = changed(NODE, is_drained=True)
    seen = find(nodes=[drained], outages={"n1": OutageRecord(state="lost", since=NOW - 50)})
    assert ("node/db1" in seen.problems, "node/db1" in seen.good) == (False, False)


@pytest.mark.parametrize(("percent", "state"), [(95, "problem"), (87, "undecided"), (50, "good")])
def test_a_disk_is_a_problem_from_90_percent_until_it_is_below_85(percent: int, state: str) -> None:
    machine = MachineUsage(memory_bytes=0, disk_bytes=percent, disk_total_bytes=100)
    stats = {"n1": NodeStats(node=NODE.id, at=NOW, machine=machine)}
    seen = find(nodes=[NODE], stats=stats)
    assert ("disk/db1" in seen.problems, "disk/db1" in seen.undecided) == (state == "problem", state == "undecided")


@pytest.mark.parametrize(
    ("life_days", "left_days", "summary"),
    [
        (90, 9, "the certificate www.test expires in 9 days"),
        (90, 11, ""),
        (6, 2, ""),
        (90, -1, "the certificate www.test has expired"),
    ],
)
def test_a_certificate_that_was_not_renewed_in_time(life_days: float, left_days: float, summary: str) -> None:
    end = NOW + left_days * DAY_S
    certificate = CertificateView(
        name="www.test", source="acme", state="ok", not_before=end - life_days * DAY_S, not_after=end
    )
    assert [one.summary for one in find(certificates=[certificate]).problems.values()] == [summary] * bool(summary)


@pytest.mark.parametrize(
    ("state", "source", "severity", "is_silent"),
    [("failing", "self-signed", "error", False), ("failing", "acme", "warning", True), ("missing", "", "error", False)],
    ids=["never issued", "not renewed yet", "not added"],
)
def test_a_certificate_that_clients_refuse_is_an_error(state: Any, source: str, severity: str, is_silent: bool) -> None:
    times = {"not_before": NOW - DAY_S, "not_after": NOW + 30 * DAY_S}
    certificate = CertificateView(name="www.test", source=source, state=state, endpoints=("shop/web/https",), **times)
    (problem,) = find(certificates=[certificate]).problems.values()
    assert (problem.severity, problem.is_silent, problem.services) == (severity, is_silent, ("shop/web",))


def test_a_late_backup_of_data_is_due_at_once() -> None:
    late = DataProblem(deployment="shop", service="db", kind="late", since=NOW - DAY_S, message="403", fix="zlayer …")
    problem = find(data_plans={"shop/db": PLAN}, data_problems=[late]).problems["backup/shop/db"]
    assert (problem.summary, problem.is_due) == ("the last good backup of shop/db is too old", True)
    assert "backup/shop/db" in find(data_plans={"shop/db": PLAN}).good


def test_a_standby_that_receives_nothing_is_a_problem_until_it_does() -> None:
    view = StandbyView(service="shop/db", state="interrupted", since=5.0, problem="it is not connected")
    problem = find(standbys=[view]).problems["backup/standby of shop/db"]
    assert (problem.summary, problem.since) == ("shop/db has no current standby", 5.0)
    found = find(standbys=[changed(view, state="streaming")])
    assert (found.problems, "backup/standby of shop/db" in found.good) == ({}, True)


def test_operators_hear_of_volumes_that_are_not_copied_for_the_third_time() -> None:
    copy = CopyRecord(volumes=(("shop", "data"),), source=NodeId("n1"), every_s=900.0, failures=2, problem="disk full")
    assert find(copies={"shop/data": copy}).problems == {}
    failed = find(copies={"shop/data": msgspec.structs.replace(copy, failures=3)}).problems
    assert failed["backup/copy of shop/data"].summary == "copies of volume shop/data to another node fail"


def test_messages_have_no_output_of_containers_and_no_passwords() -> None:
    text = "shop.db.1: pg_isready exited with code 2: password=hunter2\nno response"
    assert without_output(text) == "shop.db.1: pg_isready exited with code 2"
    assert "hunter2" not in without_output("cannot reach postgres://shop:hunter2@db/shop")


@given(
    state=st.sampled_from(get_args(DeploymentState)),
    ready=st.integers(0, 2),
    age_s=st.sampled_from([5.0, 200.0, 9000.0]),
    flags=st.fixed_dictionaries({"awaits_decision": st.booleans(), "in_maintenance": st.booleans()}),
    instance=st.builds(replica, restarts=st.integers(0, 1), is_frozen=st.booleans()),
)
def test_every_deployment_that_is_neither_ready_nor_stopped_makes_status_fail(
    state: DeploymentState, ready: int, age_s: float, flags: dict[str, bool], instance: ReplicaView
) -> None:
    service = changed(WEB, status=state, replicas=ready, desired_replicas=2, instances=(instance,), **flags)
    found = find(service, changed(SHOP, status=state, updated_at=NOW - age_s))
    assert state in ("ready", "stopped") or found.changes or "error" in severities(found).values()


@pytest.mark.parametrize(("age_s", "listed"), [(100, {}), (130, {"service/shop/web": "error"})])
def test_a_deploy_may_stop_the_only_replica_for_two_minutes(age_s: float, listed: dict[str, str]) -> None:
    found = find(
        changed(WEB, status="deploying", replicas=0), changed(SHOP, status="deploying", updated_at=NOW - age_s)
    )
    assert (severities(found), len(found.changes)) == (listed, not listed)


def test_a_service_that_wakes_up_or_is_paused_for_a_backup_is_a_change() -> None:
    woken = ScaleView(mode="adaptive", by="demand", reason="", at=NOW - 3)
    for fields in (
        {"status": "deploying", "scale": woken},
        {"status": "degraded", "instances": (replica(is_frozen=True),)},
        {"status": "degraded", "instances": (replica(),)},  # thawed, and not in the routing yet
    ):
        found = find(changed(WEB, replicas=0, **fields), **reported(failing=(FAILING,)))
        assert (found.problems, len(found.changes)) == ({}, 1)


@pytest.mark.parametrize(
    ("fields", "listed"),
    [
        ({"status": "degraded", "desired_replicas": 2}, {"replicas/shop/web": "error"}),
        ({"status": "deploying", "desired_replicas": 9}, {"replicas/shop/web": "error"}),
        ({"status": "degraded", "message": "cannot listen"}, {"service/shop/web": "error"}),
        ({"status": "deploying", "awaits_decision": True}, {"rollout/shop/web": "error"}),
        ({"dns_problems": ("www.test: 403",)}, {"dns/shop/web": "warning"}),
        ({"instances": (replica(is_ready=True, answer_error="500"),)}, {"requests/shop/web": "error"}),
        (
            {"status": "stopped", "scale": ScaleView(mode="fixed", by="operator", reason=WITHOUT_DATA, at=0.0)},
            {"service/shop/web": "error"},
        ),
    ],
    ids=["one of two", "never placed", "port in use", "canary", "dns", "first request", "not restored"],
)
def test_states_of_a_service(fields: dict[str, Any], listed: dict[str, str]) -> None:
    assert severities(find(changed(WEB, **fields))) == listed


def test_an_outage_does_not_solve_a_lesser_problem() -> None:
    assert "replicas/shop/web" in find(changed(WEB, status="degraded", replicas=0)).undecided


def test_failing_requests_are_an_error_except_in_maintenance() -> None:
    problem = find(SERVING, **reported(failing=(FAILING,))).problems["requests/shop/web"]
    assert (problem.severity, problem.cause) == ("error", "of 42 requests at its endpoint http, 40 got a status 5xx")
    assert find(changed(SERVING, in_maintenance=True), **reported(failing=(FAILING,))).problems == {}
    assert "requests/shop/web" in find(SERVING, **reported(failing=None)).undecided


def test_a_rush_is_an_error_that_suggests_more_replicas() -> None:
    allocation = Allocation(id=AllocationId("a"), deployment="shop", service="web", replica=1, revision=1, workload="w")
    traffic = Traffic(at=NOW, generation=1, allocations=(AllocationTraffic(allocation.id, rps=80, refused_rps=40),))
    facts = reported(failing=(FAILING,), traffic=traffic)
    view = AllocationView(allocation=allocation, status=None)
    problem = find(SERVING, records=records(view), **facts).problems["requests/shop/web"]
    assert problem.cause == "the proxy refuses 40 of 80 requests a second"
    assert problem.command.startswith("zlayer scale shop/web ")


def test_unanswered_requests_do_not_count_without_a_first_request() -> None:
    facts = reported(failing=(changed(FAILING, errors=0, unanswered=40),))
    assert find(SERVING, records=records(), **facts).problems["requests/shop/web"].summary.endswith("get no answer")
    assert find(SERVING, records=records(health=Health(first_request=False)), **facts).problems == {}


@pytest.mark.parametrize(
    ("ages_s", "replicas", "severity"),
    [((3000, 200, 100), 1, "error"), ((3000, 200, 100), 2, "warning"), ((3700, 200, 100), 1, None)],
)
def test_three_kills_in_an_hour(ages_s: tuple[float, ...], replicas: int, severity: str | None) -> None:
    allocation = Allocation(id=AllocationId("a"), deployment="shop", service="web", replica=1, revision=1, workload="w")
    view = AllocationView(allocation=changed(allocation, killed_at=tuple(NOW - age for age in ages_s)), status=None)
    found = find(changed(WEB, replicas=replicas, desired_replicas=replicas), records=records(view))
    assert severities(found).get("restarts/shop/web") == severity
    deployed = changed(records(view)["shop"], record=changed(records()["shop"].record, updated_at=NOW - 50))
    assert find(records={"shop": deployed}).problems == {}


@pytest.mark.parametrize(("failures", "running_s", "severity"), [(3, 5, "warning"), (2, 5, None), (3, 31, None)])
def test_a_replica_that_is_ready_between_its_crashes(failures: int, running_s: int, severity: str | None) -> None:
    allocation = Allocation(id=AllocationId("a"), deployment="shop", service="web", replica=1, revision=1, workload="w")
    status = AllocationStatus(
        id=allocation.id,
        node=NodeId("n1"),
        attempt=failures + 1,
        phase="running",
        started_at=NOW - running_s,
        last_exit=ExitRecord(code=1, reason="exit code 1", at=NOW - running_s - 4),
    )
    view = AllocationView(allocation=changed(allocation, attempt=failures + 1, failures=failures), status=status)
    assert severities(find(WEB, records=records(view))).get("restarts/shop/web") == severity


@pytest.mark.parametrize(
    ("crashed_ago_s", "killed_ago_s", "severity"),
    [
        ((620, 610, 600), (), "warning"),
        ((3000, 600), (1500,), "warning"),  # not in a row
        ((610, 600), (), None),
        ((3700, 610, 600), (), None),
    ],
)
def test_every_crash_of_the_last_hour_counts(
    crashed_ago_s: tuple[int, ...], killed_ago_s: tuple[int, ...], severity: str | None
) -> None:
    allocation = Allocation(id=AllocationId("a"), deployment="shop", service="web", replica=1, revision=1, workload="w")
    ended = ExitRecord(code=1, reason="exit code 1", at=NOW - 600)
    status = AllocationStatus(
        id=allocation.id, node=NodeId("n1"), attempt=4, phase="running", started_at=ended.at + 4, last_exit=ended
    )
    crashed_at, killed_at = (tuple(NOW - age for age in ages_s) for ages_s in (crashed_ago_s, killed_ago_s))
    view = AllocationView(
        allocation=changed(allocation, attempt=4, crashed_at=crashed_at, killed_at=killed_at), status=status
    )
    assert severities(find(WEB, records=records(view))).get("restarts/shop/web") == severity


def test_a_full_disk_is_an_error_that_names_its_largest_users() -> None:
    machine = MachineUsage(memory_bytes=0, disk_bytes=100, disk_total_bytes=100, disk_users=(("shop/web", 2**30),))
    problem = find(SERVING, **reported(machine=machine, full_disk="0 MiB are free")).problems["disk/db1"]
    assert (problem.severity, problem.services) == ("error", ("shop/web",))
    assert "the largest users: shop/web 1" in problem.cause


@pytest.mark.parametrize(("size", "advice"), [(125, "zlayer restart shop/web"), (3, "zlayer images prune")])
def test_a_service_that_uses_nearly_as_much_as_the_images_is_named_in_the_advice(size: int, advice: str) -> None:
    users = (("images", 214), ("shop/web", size))
    machine = MachineUsage(memory_bytes=0, disk_bytes=100, disk_total_bytes=100, disk_users=users)
    assert advice in find(SERVING, **reported(machine=machine, full_disk="full")).problems["disk/db1"].command


@pytest.mark.parametrize(
    ("fields", "listed"),
    [
        ({"inode_percent": 92}, {"disk/db1": "warning"}),
        ({"inode_percent": 99}, {"disk/db1": "error"}),
        ({"full_volumes": (("shop", "web", "the volume data is full"),)}, {"volume/shop/web": "error"}),
    ],
)
def test_inodes_and_volumes_that_run_out(fields: dict[str, Any], listed: dict[str, str]) -> None:
    machine = MachineUsage(memory_bytes=0, disk_bytes=38, disk_total_bytes=100, **fields)
    assert severities(find(**reported(machine=machine))) == listed


def test_the_checks_of_a_node_are_listed_with_their_commands() -> None:
    checks = (NodeCheck("public ports", "closed; try: ufw allow 80,443/tcp"), NodeCheck("settings", "line 3"))
    found = find(**reported(checks=checks, clock_behind_s=40.0))
    assert list(severities(found).values()) == ["error", "warning", "warning"]
    assert found.problems["check/db1/public ports"].command == "ufw allow 80,443/tcp"


def test_a_port_in_use_is_listed_once() -> None:
    facts = reported(unbound=(("0.0.0.0", 80, "in use"),))
    assert severities(find(**facts)) == {"check/db1/listeners": "warning"}  # only redirects to HTTPS are lost
    unserved = changed(
        WEB, status="degraded", message="db1 cannot listen on 0.0.0.0 port 80: in use", unbound="0.0.0.0:80"
    )
    assert severities(find(unserved, **facts)) == {"service/shop/web": "error"}


def test_failed_backups_lost_targets_and_data_without_a_backup_are_warnings() -> None:
    failed = {"shop/web": (NOW - 9, "no repository"), "deleted/db": (NOW - 9, "no repository")}
    target = TargetRecord(address="/mnt", added_at=0.0, problem="not mounted", failed_backups=failed)
    plans = {"shop/db": changed(PLAN, failures=1, problem="no target")}
    found = find(targets={"nas": target}, data_plans=plans, unprotected=["shop/web"])
    keys = ("backup/shop/db", "backup/shop/web", "target/nas", "no-backup/shop/web")
    assert severities(found) == dict.fromkeys(keys, "warning")


def test_no_address_for_messages_is_a_warning_once_something_is_deployed() -> None:
    assert severities(find(has_receiver=False)) == {"messages/address": "warning"}
    assert find_problems(ClusterStatus(has_receiver=False), NOW).problems == {}


def test_problems_of_previews_are_silent_whoever_finds_them() -> None:
    preview = DeploymentProgress(deployment=changed(SHOP, branch="cart"), services=(WEB,))
    further = [Problem(kind="image", subject="shop/web", summary="", deployment="SHOP")]
    (problem,) = find_problems(
        ClusterStatus(deployments=[preview], unprotected=["shop/web"]), NOW, further
    ).problems.values()
    assert (problem.is_silent, problem.deployment) == (True, "shop")


def test_a_downtime_is_reported_if_no_other_server_has_seen_it() -> None:
    facts = reported(checks=(NodeCheck("downtime", "from 03:10 to 03:14"),))
    assert find(**facts).problems[f"downtime/{NODE.name}"].summary == f"{NODE.name} was down from 03:10 to 03:14"
    other = changed(NODE, id="n2", name="other")
    stats = facts["stats"] | {"n2": NodeStats(node=other.id, at=NOW)}
    assert not [key for key in find(nodes=[NODE, other], stats=stats).problems if "downtime" in key]


@pytest.mark.parametrize(("restores", "is_listed"), [(1, True), (None, False)])
def test_a_run_of_a_revision_that_was_taken_back_is_named(restores, is_listed) -> None:
    observed = records(rtype="job")["shop"]
    run = RunRecord(deployment="shop", service="web", run=4, revision=2, trigger="deploy", state="running")
    observed = changed(observed, record=changed(observed.record, restores=restores), runs={"web": [run]})
    assert ("run/shop/web/4" in find(records={"shop": observed}).problems) == is_listed


def database_records() -> dict[str, ObservedDeployment]:
    (observed,) = records().values()
    database = Service(name="db", image=ImageSpec(name="postgres:17"))
    spec = changed(observed.record.spec, services={**observed.record.spec.services, "db": database})
    return {"shop": changed(observed, record=changed(observed.record, spec=spec))}


def test_a_disk_that_ran_full_since_its_measurement_is_not_blamed_on_inodes() -> None:
    machine = MachineUsage(memory_bytes=0, disk_bytes=5, disk_total_bytes=100, inode_percent=10)
    problem = find(SERVING, **reported(machine=machine, full_disk="no space left")).problems["disk/db1"]
    assert problem.summary == "the disk of db1 is full"


def test_exhausted_inodes_are_explained_by_numbers_of_files() -> None:
    users = {"disk_users": (("other files", 2**20), ("shop/db", 2**30)), "disk_files": (950_000, 1_200)}
    machine = MachineUsage(memory_bytes=0, disk_bytes=10, disk_total_bytes=100, inode_percent=100, **users)
    problem = find(SERVING, **reported(machine=machine), records=database_records()).problems["disk/db1"]
    assert problem.cause == "the largest users: other files 950,000 files, shop/db 1,200 files"
    assert "du --inodes" in problem.command


@pytest.mark.parametrize("inode_percent", [0, 100])
def test_no_advice_suggests_deleting_the_files_of_a_database(inode_percent: int) -> None:
    found = {"disk_users": (("shop/db", 2**30),), "full_volumes": (("shop", "db", "the volume data is full"),)}
    machine = MachineUsage(memory_bytes=0, disk_bytes=95, disk_total_bytes=100, inode_percent=inode_percent, **found)
    problems = find(SERVING, **reported(machine=machine), records=database_records()).problems
    assert [key for key in ("disk/db1", "volume/shop/db") if "delete" in problems[key].command] == []


def test_a_node_that_turns_visitors_away_is_named_with_its_reason() -> None:
    check = NodeCheck("visitors", "it reaches no other node; try: zlayer node ls")
    problem = find(SERVING, **reported(checks=(check,))).problems["check/db1/visitors"]
    assert (problem.summary.partition(",")[0], problem.cause) == (
        "db1 answers /.zlayer/ready with 503",
        "it reaches no other node",
    )


def test_hosts_without_acme_are_one_warning_that_is_only_listed() -> None:
    states = {"a.test": "self-signed", "b.test": "self-signed", "db.internal": "ok"}
    views = [CertificateView(name=name, source="self-signed", state=state) for name, state in states.items()]
    (problem,) = find(certificates=views).problems.values()
    assert problem.summary == "browsers refuse the self-signed certificate of a.test and of 1 other host"
    assert (problem.severity, problem.is_silent, problem.services) == ("warning", True, ())
