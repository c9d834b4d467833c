"""Each kind of condition has the same fix in `status`, `why` and a failed deploy."""

from typing import Any

import pytest
from msgspec.structs import replace
from rig.control.diagnosed import NODE, NOW, STATS, Shop, ended, failing, replica, service

from zlayer.cli.status.overview import findings_of
from zlayer.client.deploy import _failure, verdict_of
from zlayer.control.diagnosis.observed_core import Inspection
from zlayer.control.diagnosis.reasons_core import find_failure
from zlayer.control.status.state_core import JOB_STATES, SERVICE_STATES
from zlayer.control.status.why_core import explain_deployment, explain_service
from zlayer.model.allocation import Answer
from zlayer.model.api import CertificateView
from zlayer.model.deployment import AdaptiveScale, ImageSpec, PerNodeScale, Placement, Rate, Resources, Service, Volume
from zlayer.model.diagnosis.advice_core import KINDS
from zlayer.model.diagnosis.conditions import Reason
from zlayer.model.edge.http_rules import Maintenance
from zlayer.model.edge.results import FailingPath, HungReplica, TurnedAway
from zlayer.model.edge.routing import LeftOut
from zlayer.model.edge.traffic import AllocationTraffic, Traffic
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.jobs import JobRecord, RunRecord
from zlayer.model.records import CanaryRecord, Decision, PauseRecord, RolloutRecord, ScaleRecord
from zlayer.model.storage.missing_data_core import waiting_scale
from zlayer.model.why import Listening

WEB = service()
WEB_1 = AllocationId("web-1")
ROLLING = RolloutRecord(revision=2, state="rolling", started_at=5.0, progress_at=30.0)
CANARY = CanaryRecord(workload="w", weight_percent=10, replicas=1, began_at=9.0)
UNHEALTHY = {"health": "unhealthy", "message": "port 80: Connection refused"}
OTHER_NODE = replace(NODE, id=NodeId("n2"), name="two")
CRON = Service(name="web", rtype="cron", image=ImageSpec(name="c"), schedule="0 3 * * *")
JOB = JobRecord(revision=2, schedule_since=NOW)


def with_replica(status: dict[str, Any] | None = None, spec: Service = WEB, **fields: Any) -> Shop:
    return Shop(spec).change(views={"web": [replica(spec, status, **fields)]})


def unplaced(kind: str, **fields: Any) -> Shop:
    return with_replica(node=None, unplaced="one does not take it", unplaced_reason=Reason(kind=kind, **fields))


def never_started(kind: str = "", fix: str = "", cause: str = "never-started") -> Shop:
    message = f"it failed. Try: {fix}" if fix else "it failed"
    return with_replica(ended(message, cause=cause, code=None, meaning=Reason(kind=kind, fix=fix)))


def on_silent_node(**fields: Any) -> Shop:
    spec = service(**fields)
    view = replace(replica(spec), silent_since=NOW - 20)
    return Shop(spec).change(views={"web": [view]}, stats=())


def without_replicas(scale: ScaleRecord) -> Shop:
    return Shop(WEB).change(scales={"web": scale}, views={"web": []})


def with_record(**fields: Any) -> Shop:
    shop = Shop(WEB)
    return shop.change(record=replace(shop.observed.record, **fields))


def inspected(shop: Shop, **fields: Any) -> Shop:
    shop.inspection = Inspection(**fields)
    return shop


def with_certificate(**fields: Any) -> Shop:
    shop = Shop(WEB)
    shop.certificates = [CertificateView(name="www.test", endpoints=("shop/web/http",), **fields)]
    return shop


def run(state: Any, service: str = "web") -> RunRecord:
    times = {"created_at": NOW - 80, "begun_at": NOW - 75}
    return RunRecord(deployment="shop", service=service, run=4, revision=2, trigger="operator", state=state, **times)


def cron(*runs: RunRecord, job: JobRecord = JOB, **fields: Any) -> Shop:
    return Shop(replace(CRON, **fields)).change(jobs={"web": job}, runs={"web": runs})


def migration(state: Any, *later: RunRecord, outcome: Any = "waiting") -> Shop:
    first = replace(run(state), trigger="deploy")
    return cron(first, *later, job=replace(JOB, outcome=outcome), rtype="job", schedule=None)


def undone_by_run() -> Shop:
    shop = cron(replace(run("failed"), trigger="deploy", revision=1), rtype="job", schedule=None)
    fields = {"rolled_back_from": 1, "restores": 0, "rolled_back_because": "shop.api did not start"}
    return shop.change(record=replace(shop.observed.record, **fields))


def waiting_for_db() -> Shop:
    web, db = service(needs=["db"]), service("db")
    prepared = replica(web, {"phase": "pulling", "prepared": True}, desired="prepared", waits_for="waits until db runs")
    return Shop(web, db).change(
        views={"web": [prepared], "db": []},
        scales={"db": ScaleRecord(wanted=0, by="demand", reason="", at=2.0, wakes_to=1)},
    )


def turning_away(kind: str, name: str = "") -> Shop:
    (endpoint,) = WEB.endpoints
    limited = replace(endpoint, limits=replace(endpoint.limits, rate=Rate(requests=1)))
    report = TurnedAway(kind=kind, service="shop/web", name=name, count=12, total=14, wait_s=3.0)
    return Shop(service(endpoints=(limited,))).report(turned_away=(report,))


def blocked_by_run() -> Shop:
    report = replace(CRON, name="report", depends=service(needs=["db"]).depends)
    shop = Shop(service(needs=["db"]), service("db"), report).report(failing=(failing("web"),))
    return shop.change(jobs={"report": JOB}, runs={"report": [run("running", "report")]})


REPLACED = replica(WEB, id="web-0", workload="earlier", revision=1, draining_since=9.0)
ANSWER = Answer(status=500, text="GET / answered 500", is_failure=True)
UNLOGGED = Decision(at=20.0, kind="log-end", deployment="shop", message="its output is not recorded")
RUSH = Traffic(at=NOW, generation=1, allocations=(AllocationTraffic(WEB_1, rps=80, refused_rps=40),))

# By kind: records that have it, and a part of its advice
CASES: dict[str, tuple[Shop, str]] = {
    "deleting": (with_record(deleting=True), ""),
    "rolled-back": (
        with_record(rolled_back_from=1, restores=0, rolled_back_because="shop.web.1 crashed"),
        "zlayer ship",
    ),
    "rollout-failed": (Shop(WEB).change(rollouts={"web": replace(ROLLING, state="failed", message="late")}), "ship"),
    "rollout-paused": (Shop(WEB).change(rollouts={"web": replace(ROLLING, paused_at=9.0)}), "rollout resume shop"),
    "canary": (Shop(WEB).change(rollouts={"web": replace(ROLLING, canary=CANARY)}), ""),
    "canary-undecided": (
        Shop(WEB).change(rollouts={"web": replace(ROLLING, canary=replace(CANARY, is_waiting=True))}),
        "rollout promote shop",
    ),
    "login-refused": (with_record(unset_logins={"web": "the password is wrong"}), "zlayer ship"),
    "pending": (cron(job=replace(JOB, revision=1)), ""),
    "rolling-out": (Shop(WEB).change(rollouts={"web": ROLLING}), ""),
    "rollout-blocked": (
        unplaced("no-room", stops=("web",)).change(rollouts={"web": ROLLING}),
        "zlayer stop shop/web; zlayer start shop/web",
    ),
    "scaling": (Shop(WEB).change(scales={"web": ScaleRecord(wanted=2, by="operator", reason="", at=NOW)}), ""),
    "replicas-leaving": (Shop(WEB).change(views={"web": [replica(WEB), REPLACED]}), ""),
    "replicas-starting": (with_replica({"health": "starting"}, created_at=NOW), ""),
    "replicas-unready": (with_replica({"health": "starting"}), ""),
    "login-pending": (with_record(unset_logins={"web": ""}), ""),
    "roll-back-ended": (Shop(WEB).change(rollouts={"web": replace(ROLLING, state="rolled-back")}), ""),
    "completed": (with_replica(ended("exited with code 0", code=0) | {"is_completed": True}), ""),
    "not-rolled-out": (Shop(WEB).change(record=Shop(service("api"), WEB).observed.record), ""),
    "missing-data": (without_replicas(waiting_scale(None, 9.0)), "zlayer restore --all"),
    "lost-copy": (
        Shop(replace(WEB, copy_of="blog")).change(scales={"web": waiting_scale(None, 9.0)}, views={"web": []}),
        "zlayer down shop",
    ),
    "stopped": (without_replicas(ScaleRecord(wanted=0, by="operator", reason="", at=9.0)), "scale shop/web 1"),
    "no-replicas": (without_replicas(ScaleRecord(wanted=0, by="spec", reason="", at=9.0)), "scale shop/web 1"),
    "asleep-stopped": (without_replicas(ScaleRecord(wanted=0, by="demand", reason="", at=9.0, wakes_to=1)), ""),
    "maintenance": (
        Shop(WEB).change(pauses={"web": PauseRecord(at=9.0, hold_s=0.0, maintenance=Maintenance(message="back soon"))}),
        "maintenance off shop/web",
    ),
    "paused": (Shop(WEB).change(pauses={"web": PauseRecord(at=9.0, hold_s=60.0)}), "proxy resume shop/web"),
    "not-created": (Shop(WEB).change(views={"web": []}), ""),
    "leaving": (with_replica(draining_since=NOW), ""),
    "not-placed": (with_replica(node=None), ""),
    "no-room": (unplaced(""), "change `resources` of web"),
    "too-large": (with_replica(node=None, unplaced="too little memory", is_too_large=True), "add a larger node"),
    "node-drained": (unplaced("node-drained", node="one"), "zlayer node undrain one"),
    "volume-locked": (unplaced("volume-locked"), "zlayer volume ls"),
    "volume-lock-stuck": (unplaced("volume-locked").change(nodes={OTHER_NODE.id: OTHER_NODE}), "node rm two --force"),
    "volume-missing": (unplaced("volume-missing"), "zlayer restore --all"),
    "volume-node-away": (unplaced("volume-node-away", volume="data"), "bring that node back"),
    "volume-node-unfit": (unplaced("volume-node-unfit", volume="data", node="one"), "volume move shop/data"),
    "volume-node-removed": (unplaced("volume-node-removed", volume="data"), "volume release shop/data"),
    "volumes-apart": (unplaced("volumes-apart", volume="data", other_volume="more"), "volume move shop/data"),
    "node-silent": (on_silent_node(), "zlayer doctor"),
    "node-silent-with-volume": (on_silent_node(volumes=(Volume(name="data", target="/d"),)), "node rm one --force"),
    "node-silent-with-folder": (on_silent_node(volumes=(Volume(host="/srv", target="/d"),)), "node lost one"),
    "starting": (with_replica({"phase": "pulling", "health": "unknown"}), ""),
    "waits-for-need": (waiting_for_db(), "zlayer why shop/db"),
    "cannot-start": (never_started(fix="check name and tag"), "check name and tag"),
    "init-failed": (never_started(cause="init"), "zlayer logs shop/web/1"),
    "uninitialized": (never_started("uninitialized", "zlayer stop shop/web"), "zlayer stop shop/web"),
    "disk-missing": (never_started("disk-missing", "mount /srv"), "mount /srv"),
    "state-unwritten": (
        with_replica({"phase": "pulling", "health": "unknown", "reason": Reason(kind="state-unwritten")}),
        "the disk of one",
    ),
    "crashed": (with_replica(ended("exited with code 1")), "zlayer logs shop/web/1"),
    "exited": (with_replica(ended("exited with code 0", code=0)), "`rtype: job`"),
    "given-up": (with_replica(ended("exited with code 1"), service(restart="no")), "zlayer restart shop/web"),
    "out-of-memory": (
        with_replica(ended("out of memory", oom_killed=True), service(resources=Resources(memory_bytes=2**26))),
        "raise `resources.memory` of web, then: zlayer ship",
    ),
    "machine-out-of-memory": (with_replica(ended("out of memory", oom_killed=True)), "add memory to one"),
    "frozen": (with_replica({"frozen": True}, desired="frozen"), "zlayer thaw shop/web"),
    "stopping": (with_replica({"phase": "stopping", "health": "unknown"}), ""),
    "asleep": (with_replica({"asleep": True}), ""),
    "unlogged": (inspected(Shop(WEB), newest={(WEB_1, "log-end"): UNLOGGED}), "zlayer restart shop/web"),
    "restarted": (with_replica({"attempt": 2, "last_exit": ended("exited with code 1")["exit"]}, attempt=2), ""),
    "check-pending": (with_replica({"health": "starting"}), ""),
    "not-listening": (inspected(with_replica(UNHEALTHY), listening={WEB_1: Listening()}), "zlayer logs"),
    "check-fails": (with_replica(UNHEALTHY), "correct `health` of web"),
    "overloaded": (with_replica(UNHEALTHY | {"is_overloaded": True}), "zlayer scale shop/web 2"),
    "wrong-port": (inspected(with_replica(UNHEALTHY), listening={WEB_1: Listening(ports=(3000,))}), "`port: 3000`"),
    "loopback-only": (inspected(with_replica(UNHEALTHY), listening={WEB_1: Listening(loopback=(80,))}), "0.0.0.0"),
    "answers-error": (with_replica({"error": ANSWER}), "zlayer rollout undo shop"),
    "unanswered": (with_replica({"error": replace(ANSWER, status=0), "is_unconfirmed": True}), "to wait longer"),
    "server-error": (with_replica({"error": replace(ANSWER, is_failure=False)}), "zlayer logs shop/web/1"),
    "log-uncompared": (with_replica({"hold": "uncompared"}), ""),
    "old-data": (with_replica({"hold": "behind"}), "start the standby's machine"),
    "not-routed": (Shop(WEB).report(routing_revision=1), ""),
    "unreached": (inspected(Shop(WEB).change(stats=(STATS, replace(STATS, node="n2", unreached=(NODE.id,))))), "51420"),
    "port-in-use": (Shop(WEB).report(unbound=(("0.0.0.0", 8080, "in use"),)), "free the port"),
    "endpoint-refused": (
        Shop(WEB).report(left_out=(LeftOut(deployment="shop", service="web", endpoint="http", why="too long"),)),
        "zlayer ship",
    ),
    "certificate-not-issued": (with_certificate(source="acme", state="expired"), "certificate renew www.test"),
    "certificate-not-added": (with_certificate(source="", state="missing"), "certificate add www.test"),
    "schedule-disabled": (cron(job=replace(JOB, is_enabled=False)), "cron enable shop/web"),
    "schedule-invalid": (cron(timezone="Mars/Olympus"), "zlayer job run shop/web"),
    "schedule-held": (
        Shop(CRON, service("db")).change(jobs={"web": JOB}, scales={"db": waiting_scale(None, 9.0)}, views={"db": []}),
        "zlayer restore --all",
    ),
    "run-open": (cron(run("running")), ""),
    "run-failed": (cron(run("failed")), "zlayer job logs shop/web/4"),
    "run-undid-deploy": (undone_by_run(), "zlayer job logs shop/web/4; correct the mistake, then: zlayer ship"),
    "deploy-run-held": (migration("waiting").change(held_runs={"web": {4}}), ""),
    "deploy-run-open": (migration("running"), ""),
    "deploy-run-failed": (migration("cancelled", outcome="failed"), "job run shop/web; for corrected code: zlayer"),
    "deploy-run-repeated": (migration("cancelled", replace(run("running"), run=5), outcome="failed"), ""),
    "requests-fail": (Shop(WEB).report(failing=(failing("web"),)), "zlayer logs shop/web"),
    "too-many-requests": (Shop(WEB).report(traffic=RUSH), "zlayer scale shop/web 2"),
    "blocked-by-run": (blocked_by_run(), "zlayer job cancel shop/report/4"),
    "path-broken": (
        Shop(WEB).report(failing_paths=(FailingPath("shop/web", "GET /a", 2, 1, 20, 20),)),
        "zlayer rollout undo shop --to 1",
    ),
    "hung-replica": (
        Shop(WEB).report(hung=(HungReplica(allocation=AllocationId("web-1"), port=80, since=NOW - 70, errors=12),)),
        "zlayer restart shop/web",
    ),
    "slow-path": (turning_away("slow-path", "GET /a"), "zlayer proxy slow"),
    "rate-limit": (turning_away("rate-limit"), "raise `limits.rate` of web, then: zlayer ship"),
    "removed-host": (turning_away("removed-host", "www.test"), "add www.test to `host` of web"),
}
# Only `why` looks into the container or reads events. `status` has the advice of the failing check, or no problem
INSPECTED = {"not-listening", "wrong-port", "loopback-only", "unlogged", "unreached"}
# These always follow the condition of a replica or run
SUMMARIES = {"replicas-starting", "replicas-unready", "deploy-run-held", "deploy-run-open", "deploy-run-repeated"}
SUMMARIES |= {"rollout-blocked"}
# Found in the reports of all nodes, which do not decide a deploy
OF_THE_CLUSTER = {"requests-fail", "too-many-requests", "blocked-by-run", "path-broken", "hung-replica"}
OF_THE_CLUSTER |= {"slow-path", "rate-limit", "removed-host", "certificate-not-issued", "certificate-not-added"}


def test_each_kind_has_a_case() -> None:
    assert CASES.keys() == KINDS.keys()


@pytest.mark.parametrize("kind", CASES)
def test_status_why_and_a_failed_deploy_give_the_same_fix(kind: str) -> None:
    shop, part = CASES[kind]
    name = "api" if kind == "not-rolled-out" else "web"
    evidence, state = shop.evidence(), shop.progress()
    fix = explain_service(evidence, name).fix
    assert part in fix if part else not fix
    if kind not in OF_THE_CLUSTER:
        assert evidence.services[name].conditions[kind in SUMMARIES].kind == kind
    if kind in INSPECTED:
        return
    listed = [one for one in shop.problems().problems if f"shop/{name}" in one.services or one.kind == "deploy"]
    own = [problem.advice for problem in listed if problem.kind != "node"]
    is_error = KINDS[kind].severity == "wrong" and kind != "unanswered"  # a deploy still waits for that answer
    assert own or not is_error, "status lists each condition that does not resolve itself"
    assert not fix or set(own) <= {fix}
    if kind in OF_THE_CLUSTER or not fix or KINDS[kind].severity == "note" or kind == "schedule-held":
        return
    assert explain_deployment(evidence).fix == state.deployment.fix == fix
    assert _failure("shop", 2, state, 1.0, has_timeout=False).fix.startswith(fix) or state.services[0].awaits_decision
    assert verdict_of(state).state == "good" or verdict_of(state).fix == fix


@pytest.mark.parametrize(
    ("fields", "wanted", "fix"),
    [
        ({"scale": AdaptiveScale(max=10)}, 2, "zlayer scale shop/web 4"),
        ({"scale": AdaptiveScale(max=3)}, 2, "zlayer scale shop/web 3"),
        ({"scale": AdaptiveScale(max=2)}, 2, "raise `scale.max` of web, then: zlayer ship"),
        ({"scale": PerNodeScale()}, 1, "give web more workers or `resources`, then: zlayer ship"),
        ({"placement": Placement(singleton=True)}, 1, "give web more workers or `resources`, then: zlayer ship"),
    ],
)
def test_an_overloaded_service_is_advised_only_a_number_of_replicas_that_it_may_have(
    fields: dict[str, Any], wanted: int, fix: str
) -> None:
    spec, scales = service(**fields), {"web": ScaleRecord(wanted=wanted, by="spec", reason="", at=2.0)}
    for shop in (with_replica(UNHEALTHY | {"is_overloaded": True}, spec), Shop(spec).report(traffic=RUSH)):
        assert explain_service(shop.change(scales=scales).evidence(), "web").fix == fix


STATES = {
    "deleting": "deleting",
    "pending": "pending",
    "rollout-failed": "failed",
    "rolling-out": "deploying",
    "scaling": "deploying",
    "replicas-leaving": "deploying",
    "asleep-stopped": "ready",
    "stopped": "stopped",
    "no-replicas": "stopped",
    "missing-data": "stopped",
    "lost-copy": "stopped",
    "replicas-starting": "deploying",
    "replicas-unready": "degraded",
    "completed": "ready",
    "login-refused": "failed",
    "login-pending": "deploying",
    "roll-back-ended": "rolled-back",
    "port-in-use": "degraded",
    "endpoint-refused": "degraded",
    "crashed": "degraded",
    "frozen": "ready",
    "maintenance": "ready",
    "schedule-invalid": "ready",
    "run-failed": "ready",
    "deploy-run-held": "stopped",
    "deploy-run-open": "deploying",
    "deploy-run-failed": "failed",
    "deploy-run-repeated": "failed",
}


@pytest.mark.parametrize(("kind", "state"), STATES.items())
def test_the_state_of_a_service_with_a_condition(kind: str, state: str) -> None:
    assert CASES[kind][0].progress().services[0].status == state


@pytest.mark.parametrize(("refusal", "state"), [("", "ready"), ("the password is wrong", "failed")])
def test_a_sleeping_database_waits_for_no_login_but_keeps_its_refusal(refusal: str, state: str) -> None:
    shop = with_record(unset_logins={"web": refusal}).change(views={"web": [replica(WEB, {"asleep": True})]})
    assert shop.progress().services[0].status == state


def test_only_kinds_of_the_table_decide_a_state() -> None:
    assert SERVICE_STATES.keys() | JOB_STATES.keys() <= KINDS.keys()


@pytest.mark.parametrize("kind", CASES)
def test_why_calls_no_service_ok_that_status_waits_for_or_calls_failed(kind: str) -> None:
    evidence = CASES[kind][0].evidence()
    unready = [name for name, one in evidence.services.items() if one.status not in ("ready", "rolled-back")]
    assert [name for name in unready if explain_service(evidence, name).state in ("ok", "note")] == []


@pytest.mark.parametrize("kind", ["cannot-start", "out-of-memory", "too-large", "node-drained", "crashed"])
def test_the_fix_after_a_roll_back_needs_no_replica(kind: str) -> None:
    before = CASES[kind][0].observed
    reason = find_failure(before.views["web"][0], before.record.spec.services["web"])
    fields = {"rolled_back_from": 1, "restores": 0, "rolled_back_because": "it failed", "rolled_back_reason": reason}
    shop = with_record(**fields).change(rollouts={"web": replace(ROLLING, state="rolled-back")})
    (finding,), state = findings_of(shop.problems()), shop.progress()
    assert finding.fix == explain_service(shop.evidence(), "web").fix == verdict_of(state).fix
    assert _failure("shop", 1, state, 1.0, has_timeout=False).fix.startswith(finding.fix)
    assert (CASES["rolled-back" if kind == "crashed" else kind][1]) in finding.fix


def test_the_fix_for_a_new_database_names_no_service_that_the_roll_back_has_removed() -> None:
    reason = Reason(kind="uninitialized", fix="zlayer stop shop/db", service="db", replica=1)
    because = f"it failed. Try: {reason.fix}"
    fields = {"rolled_back_from": 1, "restores": 0, "rolled_back_because": because, "rolled_back_reason": reason}
    db = service("db", volumes=(Volume(name="rows", target="/var/lib/postgresql/data"),))
    shop = with_record(**fields).change(rollouts={"web": replace(ROLLING, state="rolled-back")})
    shop = shop.change(failed={"web": WEB, "db": db})
    (finding,) = findings_of(shop.problems())
    assert "`zlayer volume rm shop/rows`" in finding.fix
    assert "shop/db" not in repr(finding)
    assert explain_deployment(shop.evidence()).fix == finding.fix


def test_a_replica_on_a_removed_node_only_waits_for_its_successor() -> None:
    left = replace(replica(WEB), silent_since=0.0, node_name="", is_lost=True)
    shop = Shop(WEB).change(views={"web": [left]}, stats=())
    assert "on that node" not in explain_service(shop.evidence(), "web").fix
    assert shop.progress().services[0].status != "ready"


@pytest.mark.parametrize(("broken_disk", "state"), [("", "deploying"), ("writes do not finish", "ready")])
def test_a_stop_that_hangs_on_a_broken_disk_does_not_delay_the_end_of_a_deploy(broken_disk: str, state: str) -> None:
    stuck = replica(WEB, desired="stopped", stopped_at=NOW - 600, node=OTHER_NODE.id)
    shop = Shop(WEB)
    nodes = {**shop.observed.nodes, OTHER_NODE.id: replace(OTHER_NODE, broken_disk=broken_disk)}
    assert shop.change(views={"web": [replica(WEB), stuck]}, nodes=nodes).progress().services[0].status == state


@pytest.mark.parametrize(
    ("image", "fix"), [(WEB.image, "zlayer env set shop KEY"), (ImageSpec(name="b"), "zlayer ship")]
)
def test_a_roll_back_of_only_variables_advises_to_set_them_again(image: ImageSpec, fix: str) -> None:
    failed = replace(WEB, image=image, variables={"KEY": "shop/env/KEY"}, secrets={"shop/env/KEY": 1})
    shop = CASES["rolled-back"][0].change(failed={"web": failed})
    assert explain_service(shop.evidence(), "web").fix.endswith(fix)


@pytest.mark.parametrize(
    ("failed", "restored", "command"),
    [
        ({"restarts": 1}, {}, "zlayer restart shop/web --same-image"),
        ({"restarts": 1, "image": ImageSpec(name="b")}, {}, "zlayer restart shop/web"),
        ({}, {"variables": {"KEY": "shop/env/KEY"}, "secrets": {"shop/env/KEY": 1}}, "zlayer env rm shop KEY"),
        ({"secrets": {"pem": 2}}, {"secrets": {"pem": 1}}, "zlayer secret set pem"),
        ({"image": ImageSpec(name="b")}, {}, "zlayer ship"),
    ],
)
def test_a_roll_back_for_lack_of_room_advises_the_same_change_between_a_stop_and_a_start(
    failed: dict[str, Any], restored: dict[str, Any], command: str
) -> None:
    shop = Shop(replace(WEB, **restored))
    reason = Reason(kind="no-room", service="web", stops=("web",))
    record = replace(shop.observed.record, rolled_back_from=1, restores=0, rolled_back_reason=reason)
    shop = shop.change(record=record, failed={"web": replace(WEB, **failed)})
    assert shop.progress().deployment.fix.endswith(f": zlayer stop shop/web; {command}; zlayer start shop/web")


def test_a_deploy_with_a_job_is_repeated_before_the_stop_so_that_the_job_gets_room() -> None:
    reason = Reason(kind="no-room", service="web", stops=("web",))
    release = replace(CRON, name="release", rtype="job", schedule=None)
    shop = with_record(rolled_back_from=1, restores=0, rolled_back_reason=reason)
    fix = shop.change(failed={"web": WEB, "release": release}).progress().deployment.fix
    assert fix.startswith("zlayer ship; then, while it waits, ")
    assert fix.endswith(": zlayer stop shop/web; zlayer start shop/web")
