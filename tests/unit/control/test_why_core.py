"""Every cause that `zlayer why` finds in the records of a service or replica."""

import msgspec
import pytest

from zlayer.base.units import format_duration
from zlayer.config import Config
from zlayer.control.diagnosis.observed_core import Inspection, ObservedDeployment, Survey
from zlayer.control.status.status_core import describe_service
from zlayer.control.status.why_core import Evidence, explain_deployment, explain_replica, explain_service
from zlayer.control.status.why_replica_core import newest_of
from zlayer.model.allocation import Allocation, AllocationStatus, AllocationView, ExitRecord
from zlayer.model.deployment import (
    Dependency,
    Deployment,
    Endpoint,
    FixedScale,
    Health,
    ImageSpec,
    Placement,
    Resources,
    Service,
    TcpCheck,
)
from zlayer.model.edge.http_rules import Maintenance
from zlayer.model.edge.traffic import AllocationTraffic, Traffic
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.node import NodeRecord, NodeStats
from zlayer.model.records import CanaryRecord, Decision, DeploymentRecord, PauseRecord, RolloutRecord, ScaleRecord
from zlayer.model.why import Listening, WhyView
from zlayer.model.workload import fingerprint

NOW = 1000.0
NODE = NodeId("n1")
WEB = Service(
    name="web",
    image=ImageSpec(name="web:1"),
    endpoints=(Endpoint(name="http", protocol="http", port=80, expose="public"),),
    scale=FixedScale(replicas=2),
    health=Health(check=TcpCheck(port=80)),
)
RECORD = DeploymentRecord(
    spec=Deployment(name="shop", services={"web": WEB}), revision=2, created_at=1.0, updated_at=2.0
)
MACHINE = NodeRecord(id=NODE, name="n1", version="1", cpu_millicores=1000, memory_bytes=1 << 30)


def replica(number: int = 1, status: dict[str, object] | None = None, **more: object) -> AllocationView:
    key = AllocationId(f"a{number}")
    allocation = Allocation(
        id=key, deployment="shop", service="web", replica=number, revision=2, workload=fingerprint(WEB), node=NODE
    )
    seen = AllocationStatus(id=key, node=NODE, attempt=1, phase="running", health="healthy", started_at=10.0)
    return AllocationView(
        allocation=msgspec.structs.replace(allocation, **more),
        status=msgspec.structs.replace(seen, **(status or {})),
        mod_revision=5,
        status_revision=6,
    )


def known(*views: AllocationView, wanted: int = 2, by: str = "spec", **more: object) -> Evidence:
    record = more.pop("record", RECORD)
    rollout = more.pop("rollout", RolloutRecord(revision=2, state="done", started_at=5.0, progress_at=30.0))
    inspection = Inspection(
        newest=newest_of(more.pop("decisions", ())),  # type: ignore[arg-type]
        listening=more.pop("listening", {}),  # type: ignore[arg-type]
    )
    observed = ObservedDeployment(
        record=record,  # type: ignore[arg-type]
        scales={"web": ScaleRecord(wanted=wanted, by=by, reason="zlayer stop", at=900.0)},  # type: ignore[arg-type]
        rollouts={"web": rollout},  # type: ignore[dict-item]
        views={"web": views},
        stats=(NodeStats(node=NODE, at=NOW, routing_revision=9),),
        nodes={NODE: more.pop("machine", MACHINE)},  # type: ignore[dict-item]
        pauses=more.pop("pauses", {}),  # type: ignore[arg-type]
    )
    return Evidence(survey=Survey(observed=observed, now=NOW, config=Config(http_port=8080), inspection=inspection))


def with_records(evidence: Evidence, **fields: object) -> Evidence:
    observed = msgspec.structs.replace(evidence.observed, **fields)
    return Evidence(survey=msgspec.structs.replace(evidence.survey, observed=observed))


def ended(reason: str, cause: str = "ended", **more: object) -> dict[str, object]:
    record = ExitRecord(reason=reason, at=990.0, cause=cause, **more)  # type: ignore[arg-type]
    return {"phase": "stopped", "health": "unknown", "exit": record}


def state_and_fix(view: WhyView) -> tuple[str, str]:
    return view.state, view.fix


def test_timeouts_of_a_ready_service_are_named_with_their_field() -> None:
    counted = tuple(AllocationTraffic(id=AllocationId(name), requests=9, timeouts=2) for name in ("a1", "a2", "other"))
    stats = NodeStats(node=NODE, at=NOW, routing_revision=9, traffic=Traffic(at=NOW, generation=1, allocations=counted))
    evidence = known(replica(1), replica(2))
    evidence = with_records(evidence, stats=(stats,))
    [text] = [one.text for one in explain_service(evidence, "web").facts if one.name == "timeouts"]
    assert text.endswith("in time: 4. If they need longer, raise `timeouts.request`")


def test_a_ready_service_has_no_fix() -> None:
    view = explain_service(known(replica(1), replica(2)), "web")
    assert (view.state, view.cause, view.fix) == ("ok", "shop/web is ready: 2 of 2 replicas get requests", "")
    assert [one.name for one in view.facts][:4] == ["declared", "wanted", "replicas", "node"]


def test_nodes_that_cannot_reach_a_replica_are_named_with_the_port_to_open() -> None:
    away = NodeStats(node=NodeId("n2"), name="home-2", at=NOW, routing_revision=9, unreached=(NODE,))
    found = known(replica(1), replica(2))
    view = explain_service(with_records(found, stats=(*found.observed.stats, away)), "web")
    assert view.state == "note"
    assert view.cause == "shop/web/1 gets no requests from home-2"
    assert "51420" in view.fix


def test_a_failed_start_differs_from_a_program_that_crashed() -> None:
    text = "cannot pull web:9: the registry has no such image (404). Try: check name and tag"
    view = explain_service(known(replica(1, ended(text, "never-started")), replica(2)), "web")
    assert view.cause == "shop/web/1 cannot start: cannot pull web:9: the registry has no such image (404)"
    assert state_and_fix(view) == ("wrong", "check name and tag")
    crashed = explain_service(known(replica(2, ended("exited with code 3", code=3)), replica(1)), "web")
    assert crashed.cause == "shop/web/2 crashed: exited with code 3"
    assert state_and_fix(crashed) == ("wrong", "its last log lines may say more: zlayer logs shop/web/2")


def test_a_crash_loop_is_reported_while_the_next_attempt_has_just_started() -> None:
    last = ExitRecord(code=137, oom_killed=True, reason="out of memory: limit 16Mi", at=990.0, cause="ended")
    again = replica(1, {"attempt": 4, "started_at": 998.0, "last_exit": last}, attempt=4, failures=3)
    limited = msgspec.structs.replace(WEB, resources=Resources(memory_bytes=16 << 20))
    record = msgspec.structs.replace(RECORD, spec=Deployment(name="shop", services={"web": limited}))
    view = explain_service(known(again, record=record), "web")
    assert view.cause == "shop/web/1 crashed 3 times: out of memory: limit 16Mi"
    assert "raise `resources.memory`" in view.fix
    settled = replica(1, {"attempt": 4, "started_at": 900.0, "last_exit": last}, attempt=4, failures=3)
    assert explain_service(known(settled, wanted=1), "web").state == "note"


def test_a_failed_pull_is_no_problem_once_the_replica_runs() -> None:
    last = ExitRecord(reason="the registry does not answer", at=990.0, cause="never-started")
    now_runs = replica(1, {"attempt": 2, "started_at": 998.0, "last_exit": last}, attempt=2, failures=1)
    view = explain_service(known(now_runs, wanted=1), "web")
    assert (view.state, view.fix) == ("note", "")


@pytest.mark.parametrize(
    ("listening", "said", "fix"),
    [
        (Listening(ports=(8080,)), "nothing listens on port 80; its program listens on 8080", "set `port: 8080`"),
        (Listening(loopback=(80,)), "listens on port 80 only at 127.0.0.1", "listen on 0.0.0.0"),
        (Listening(), "does not listen on port 80 yet", "zlayer logs shop/web/1"),
    ],
)
def test_a_check_of_a_closed_port_names_the_open_port(listening: Listening, said: str, fix: str) -> None:
    deaf = replica(1, {"health": "unhealthy", "message": "port 80: Connection refused"})
    view = explain_service(known(deaf, listening={AllocationId("a1"): listening}), "web")
    assert said in view.cause
    assert fix in view.fix


def test_a_failing_check_is_the_cause_while_the_port_answers() -> None:
    message = "GET / on port 80 answered 500, expected 200"
    view = explain_service(
        known(
            replica(1, {"health": "unhealthy", "message": message}),
            listening={AllocationId("a1"): Listening(ports=(80,))},
        ),
        "web",
    )
    assert view.cause == f"shop/web/1 gets no requests, since its check fails: {message}"


def test_a_stopped_paused_or_frozen_service_names_the_command_to_undo_it() -> None:
    stopped = explain_service(known(wanted=0, by="operator"), "web")
    assert state_and_fix(stopped) == ("off", "zlayer scale shop/web 2")
    assert "by an operator" in stopped.cause
    paused = explain_service(known(replica(1), replica(2), pauses={"web": PauseRecord(at=990.0, hold_s=60.0)}), "web")
    assert state_and_fix(paused) == ("off", "zlayer proxy resume shop/web")
    record = PauseRecord(at=990.0, hold_s=0.0, maintenance=Maintenance(message="Back at 21:00", allow=("10.0.0.0/8",)))
    maintained = explain_service(known(replica(1), replica(2), pauses={"web": record}), "web")
    assert state_and_fix(maintained) == ("off", "zlayer maintenance off shop/web")
    assert "except for 10.0.0.0/8: Back at 21:00" in maintained.cause
    frozen = explain_service(known(replica(1, {"frozen": True}, desired="frozen"), replica(2)), "web")
    assert state_and_fix(frozen) == ("off", "zlayer thaw shop/web")
    machine = msgspec.structs.replace(MACHINE, is_drained=True)
    waiting = replica(1, node=None, unplaced="n1: is drained, until: zlayer node undrain")
    drained = explain_service(known(waiting, machine=machine), "web")
    assert state_and_fix(drained) == ("wrong", "zlayer node undrain n1")
    assert drained.cause == "shop/web/1 has no node: n1: is drained"


def test_a_replica_without_a_log_is_named_with_the_command_that_starts_another() -> None:
    text = "its output is not recorded. Try: zlayer restart shop/web"
    event = Decision(at=900.0, kind="log-end", deployment="shop", service="web", allocation="a1", message=text)
    view = explain_service(known(replica(1), replica(2), decisions=[event]), "web")
    assert state_and_fix(view) == ("note", "zlayer restart shop/web")
    assert view.cause == "shop/web/1 runs, but its output is not recorded"
    restarted = replica(1, {"started_at": 950.0})
    assert explain_service(known(restarted, replica(2), decisions=[event]), "web").state == "ok"


RELEASE = "zlayer volume release shop/data (the next replica starts without its data)"
RESTORE = f"zlayer restore --all; without a backup: {RELEASE}"
BRING_BACK = "bring that node back; if it is lost for good, remove it, and then: zlayer restore --all"


@pytest.mark.parametrize(
    ("unplaced", "cause", "fix"),
    [
        ("n1: has not reported for long", "n1: has not reported for long", BRING_BACK),
        ("n1: is drained, until: zlayer node undrain", "n1: is drained", "zlayer node undrain n1"),
        ("n1: is cordoned; to end that: zlayer node undrain n1", "n1: is cordoned", "zlayer node undrain n1"),
        ("n1, which is drained; to undo: zlayer node undrain n1", "n1, which is drained", "zlayer node undrain n1"),
        ("n13304beb3ea7: there is no such node (zlayer volume release)", "a node that was removed", RESTORE),
        ("a node that was removed", "a node that was removed", RESTORE),
    ],
)
def test_a_replica_waits_for_the_node_that_has_its_data(unplaced: str, cause: str, fix: str) -> None:
    waiting = replica(1, node=None, unplaced=f"waits for volume data on {unplaced}")
    view = explain_service(known(waiting), "web")
    assert state_and_fix(view) == ("wrong", fix)
    assert view.cause == f"shop/web/1 waits for volume data on {cause}"


def test_a_replica_that_waits_for_a_dependency_points_to_it() -> None:
    needing = msgspec.structs.replace(WEB, depends=(Dependency(service="db"),))
    record = msgspec.structs.replace(RECORD, spec=Deployment(name="shop", services={"web": needing}))
    waiting = replica(1, {"phase": "pulling", "message": "waits until db is healthy"}, desired="prepared")
    view = explain_service(known(waiting, record=record), "web")
    assert (view.cause, view.fix) == ("shop/web/1 waits until db is healthy", "zlayer why shop/db")
    prepared = {"phase": "waiting", "prepared": True, "message": "prepared: starts later"}
    waiting = replica(1, prepared, desired="prepared", waits_for="db has failed")
    view = explain_service(known(waiting, record=record), "web")
    assert (view.cause, view.fix) == ("shop/web/1 waits: db has failed", "zlayer why shop/db")


def test_a_paused_rollout_and_a_waiting_canary_name_the_command_to_continue() -> None:
    rolling = RolloutRecord(revision=2, state="rolling", started_at=5.0, progress_at=30.0)
    paused = msgspec.structs.replace(rolling, paused_at=990.0)
    view = explain_service(known(replica(1), replica(2), rollout=paused), "web")
    assert state_and_fix(view) == ("off", "zlayer rollout resume shop")
    canary = CanaryRecord(workload="x", weight_percent=10, replicas=1, began_at=900.0, is_waiting=True)
    view = explain_service(
        known(replica(1), replica(2), rollout=msgspec.structs.replace(rolling, canary=canary)), "web"
    )
    assert state_and_fix(view) == ("waits", "zlayer rollout promote shop, or: zlayer rollout undo shop")


def test_a_sleeping_service_is_no_problem() -> None:
    asleep = explain_service(known(replica(1, {"asleep": True}, asleep_since=940.0), wanted=1), "web")
    assert (asleep.state, asleep.cause) == ("note", "shop/web/1 is asleep for 60 s; a request wakes it")
    stopped = known(wanted=0, by="demand")
    scale = msgspec.structs.replace(stopped.observed.scales["web"], wakes_to=1)
    view = explain_service(with_records(stopped, scales={"web": scale}), "web")
    assert state_and_fix(view) == ("note", "")
    assert view.cause.endswith("a request starts it")


def test_a_missing_label_points_at_the_placement() -> None:
    picky = msgspec.structs.replace(WEB, placement=Placement(node_selector={"disk": "ssd"}))
    record = msgspec.structs.replace(RECORD, spec=Deployment(name="shop", services={"web": picky}))
    view = explain_service(known(replica(1, node=None, unplaced="n1 lacks label disk=ssd"), record=record), "web")
    assert "n1 lacks label disk=ssd" in view.cause
    assert "`placement`" in view.fix


def test_a_deployment_in_deletion_shows_how_many_replicas_are_left() -> None:
    record = msgspec.structs.replace(RECORD, deleting=True)
    view = explain_deployment(known(replica(1, desired="stopped"), record=record))
    assert view.state == "off"
    assert view.cause.startswith("shop is being deleted: 1 replica left after ")


def test_a_roll_back_names_the_failed_revision_and_the_reason() -> None:
    record = msgspec.structs.replace(
        RECORD, rolled_back_from=1, restores=0, rolled_back_because="shop.web.1 cannot start: no image. Try: push it"
    )
    view = explain_service(known(replica(1), replica(2), record=record), "web")
    assert state_and_fix(view) == ("note", "push it")
    assert "because revision 1 failed: shop.web.1 cannot start: no image" in view.cause


def test_after_a_roll_back_the_service_that_failed_comes_first_with_its_output() -> None:
    cache = msgspec.structs.replace(WEB, name="cache", endpoints=())
    declared = {"cache": cache, "web": WEB}
    record = msgspec.structs.replace(
        RECORD,
        spec=Deployment(name="shop", services=declared),
        rolled_back_from=1,
        restores=0,
        rolled_back_because="shop.web.1 was not ready within 300 s: exited with code 1",
    )
    crashed = replica(3, ended("exited with code 1", code=1), replica=1, revision=1, desired="stopped")
    found = known(replica(1), replica(2), crashed, record=record)
    broken = msgspec.structs.replace(WEB, image=ImageSpec(name="web:2"))
    back = msgspec.structs.replace(found.observed.rollouts["web"], state="rolled-back")
    found = with_records(
        found,
        failed={"cache": cache, "web": broken},
        rollouts={"web": back, "cache": back},
        scales=dict.fromkeys(declared, found.observed.scales["web"]),
        views={"web": (replica(1), replica(2), crashed), "cache": (replica(4, replica=1), replica(5, replica=2))},
    )
    view = explain_deployment(found)
    assert [(one.name, one.state) for one in view.facts] == [("web", "note"), ("cache", "ok")]
    assert view.cause.endswith("because revision 1 failed: shop.web.1 was not ready within 300 s: exited with code 1")
    assert (view.log_of, view.log_allocation) == ("shop/web/1", "a3")
    states = [describe_service(found.observed, name, NOW, found.survey.config).status for name in ("web", "cache")]
    assert states == ["rolled-back", "ready"]


def test_a_service_without_endpoints_has_the_ports_that_its_programs_listen_on() -> None:
    closed = msgspec.structs.replace(WEB, endpoints=())
    record = msgspec.structs.replace(RECORD, spec=Deployment(name="shop", services={"web": closed}))
    listening = {AllocationId("a1"): Listening(ports=(3003,), loopback=(9000,))}
    view = explain_service(known(replica(1), replica(2), record=record, listening=listening), "web")
    (endpoint,) = [one for one in view.facts if one.name == "endpoint"]
    assert endpoint.text == "none: its name leads to one replica, whose program listens on port 3003"
    assert view.state == "ok"


def test_a_deployment_shows_its_worst_service_first_and_a_line_for_each() -> None:
    other = msgspec.structs.replace(WEB, name="db")
    record = msgspec.structs.replace(RECORD, spec=Deployment(name="shop", services={"db": other, "web": WEB}))
    view = explain_deployment(known(replica(1, ended("exited with code 1", code=1)), record=record))
    assert view.cause.startswith("shop/web/1 crashed")
    assert [one.name for one in view.facts] == ["web", "db"]


def test_a_replica_shows_how_long_each_step_of_its_start_took() -> None:
    def decision(kind: str, at: float) -> Decision:
        return Decision(at=at, kind=kind, deployment="shop", service="web", replica=1, allocation="a1", message="")

    steps = [
        decision("placed", 900.1),
        decision("pulled", 905.1),
        decision("started", 905.4),
        decision("healthy", 906.4),
    ]
    view = explain_replica(known(replica(1, created_at=900.0), decisions=steps), "web", 1)
    assert view is not None
    assert view.facts[-1].text == "6.4 s: a node 0.1 s, image 5.0 s, container 0.3 s, first check 1.0 s"


def test_an_unknown_replica_has_no_explanation() -> None:
    assert explain_replica(known(replica(1)), "web", 7) is None


def test_no_password_of_an_error_or_a_command_line_is_shown() -> None:
    reason = "cannot reach postgres://shop:hunter2@db/shop with --password=hunter2"
    view = explain_service(known(replica(1, ended(reason, code=1))), "web")
    assert "hunter2" not in str(msgspec.json.encode(view))


@pytest.mark.parametrize(("seconds", "text"), [(0.42, "0.4 s"), (61, "61 s"), (600, "10 min"), (90_000, "25 h")])
def test_durations_have_a_suitable_unit(seconds: float, text: str) -> None:
    assert format_duration(seconds) == text
