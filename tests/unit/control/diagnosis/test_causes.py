"""The cause comes before its effects."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace
from rig.control.diagnosed import NOW, Shop, ended, failing, replica, service

from zlayer.cli.status.overview import findings_of
from zlayer.control.diagnosis.needs_core import Needs
from zlayer.control.problems.cluster_core import ClusterStatus
from zlayer.control.problems.finder_core import find_problems
from zlayer.control.problems.history_core import list_problems
from zlayer.control.status.why_core import explain_deployment, explain_service
from zlayer.model.deployment import Deployment, Endpoint, FileSpec, ImageSpec
from zlayer.model.node import NodeCheck
from zlayer.model.records import ScaleRecord
from zlayer.model.storage.data import NO_TARGET, DataPlan
from zlayer.model.storage.standbys import StandbyView

DB = service("db", endpoints=(Endpoint(name="sql", protocol="tcp", port=5432),))
WEB = service(needs=["db"])
CRASHED = ended("exited with code 1")
STOPPED = ScaleRecord(wanted=0, by="operator", reason="zlayer stop", at=NOW - 60)
NAMES = ("a", "b", "c", "d", "e")


def with_crashed_db(*services: Any) -> Shop:
    return Shop(DB, *services).change(views={"db": [replica(DB, CRASHED)]})


def test_why_names_the_database_before_the_failing_requests() -> None:
    view = explain_service(with_crashed_db(WEB).report(failing=(failing("web"),)).evidence(), "web")
    assert view.cause.startswith("shop/db/1 crashed: exited with code 1; at the same time, most requests to shop/web")
    assert (view.state, view.facts[0].name, view.log_of) == ("wrong", "needs", "shop/db/1")


def test_a_service_that_works_without_its_database_is_not_called_wrong() -> None:
    view = explain_service(with_crashed_db(WEB).evidence(), "web")
    assert (view.state, view.cause) == ("note", "shop/db/1 crashed: exited with code 1; shop/web needs db")


def test_a_wrong_image_is_not_blamed_on_the_database() -> None:
    missing = replica(WEB, ended("cannot pull web:1", cause="never-started"))
    shop = with_crashed_db(WEB).change(views={"web": [missing]})
    assert explain_service(shop.evidence(), "web").cause.startswith("shop/web/1 cannot start")
    assert len(findings_of(shop.problems())) == 2


def test_a_stopped_database_is_named_although_it_is_no_problem() -> None:
    shop = Shop(DB, WEB).change(scales={"db": STOPPED}, views={"db": []}).report(failing=(failing("web"),))
    (finding,) = findings_of(shop.problems())
    assert finding.text.startswith("shop/db was stopped by an operator; at the same time, most requests to shop/web")
    assert finding.fix == explain_service(shop.evidence(), "web").fix == "zlayer scale shop/db 1"


@pytest.mark.parametrize(
    ("fields", "needs"),
    [
        ({"env": {"API": "http://api:8080/v1"}}, {"api"}),
        ({"env": {"DATABASE_URL": "postgres://shop:${S:shop/db}@db:5432/shop"}}, {"db"}),
        ({"env": {"DB_HOST": "db", "BROKER": "api:9092"}}, {"api", "db"}),
        ({"env": {"SITE": "https://api.example.com/"}}, {"api"}),
        ({"files": (FileSpec(target="/conf", content="proxy_pass http://api;"),)}, {"api"}),
        ({"env": {"ROLE": "api", "NAME": "db", "DOCS": "https://api.other.org/db:80", "OWN": "http://web"}}, set()),
    ],
)
def test_a_service_needs_those_whose_addresses_it_has(fields: dict[str, Any], needs: set[str]) -> None:
    api = service("api", endpoints=(Endpoint(name="h", protocol="http", port=80, hosts=("api.example.com",)),))
    spec = Deployment(name="shop", services={"web": service(**fields), "api": api, "db": DB})
    assert Needs(spec).direct("web") == needs


def test_the_app_behind_the_projects_own_nginx_is_named() -> None:
    front, app = service("front", image=ImageSpec(name="nginx:1")), service("app", endpoints=(), like_docker=True)
    shop = Shop(front, app).report(failing=(failing("front"),))
    (finding,) = findings_of(shop.problems())
    assert ("or at shop/app behind it" in finding.text, finding.fix) == (True, "zlayer logs shop/app")
    assert explain_service(shop.evidence(), "front").log_of == "shop/app/1"
    (finding,) = findings_of(shop.change(views={"app": [replica(app, CRASHED)]}).problems())
    assert finding.text.startswith("shop/app has no ready replica")


@given(
    depends=st.sets(st.tuples(st.sampled_from(NAMES), st.sampled_from(NAMES)).filter(lambda edge: edge[0] < edge[1])),
    urls=st.sets(st.tuples(st.sampled_from(NAMES), st.sampled_from(NAMES)), max_size=4),
    states=st.lists(st.sampled_from(("ready", "crashed", "stopped", "failing")), min_size=5, max_size=5),
    is_disk_full=st.booleans(),
)
def test_invariants_of_any_app_in_any_state(
    depends: set[tuple[str, str]], urls: set[tuple[str, str]], states: list[str], is_disk_full: bool
) -> None:
    specs = {
        name: service(
            name,
            [other for own, other in depends if own == name],
            env={other.upper(): f"http://{other}:80" for own, other in urls if own == name},
        )
        for name in NAMES
    }
    state = dict(zip(NAMES, states, strict=True))
    shop = Shop(*specs.values()).report(
        failing=tuple(failing(name) for name in NAMES if state[name] == "failing"), full_disk="full" * is_disk_full
    )
    shop.change(views={name: [replica(specs[name], CRASHED)] for name in NAMES if state[name] == "crashed"})
    stopped = [name for name in NAMES if state[name] == "stopped"]
    shop.change(scales=dict.fromkeys(stopped, STOPPED), views={name: [] for name in stopped})
    listed, evidence = shop.problems(), shop.evidence()
    problems = {problem.id: problem for problem in listed.problems}
    troubled = {f"shop/{name}" for name in NAMES if state[name] in ("crashed", "failing")}
    assert troubled <= {problem.subject for problem in listed.problems}, "JSON keeps an entry for each service"
    assert all(not problems[one.part_of].part_of for one in listed.problems if one.part_of), "a cause has no cause"
    findings = findings_of(listed)
    assert bool(findings) == bool(troubled or is_disk_full), "no problem is hidden"
    assert len(findings) == 1 or not is_disk_full
    for problem in (one for one in listed.problems if one.subject in troubled):
        view = explain_service(evidence, problem.subject.removeprefix("shop/"))
        assert (view.state, view.fix) == ("wrong", problem.advice)
        assert ("at the same time" in view.cause) == bool(problem.concurrent)
    for own, other in depends:
        if state[own] in ("crashed", "failing") and state[other] != "ready":
            assert not explain_service(evidence, own).cause.startswith(f"shop/{own}"), "an effect is not named first"
    if troubled and not (stopped or is_disk_full):
        assert explain_deployment(evidence).facts[0].name in {one.name.removeprefix("shop/") for one in findings}


def test_the_services_that_wait_for_one_drained_node_are_one_line() -> None:
    waiting = {"node": None, "unplaced": "one is drained; to undo: zlayer node undrain one"}
    shop = Shop(DB, WEB).change(views={"db": [replica(DB, **waiting)], "web": [replica(WEB, **waiting)]})
    (finding,) = findings_of(shop.problems())
    assert (finding.fix, finding.effects) == ("zlayer node undrain one", "also: shop/web has no ready replica")


def test_no_backup_target_is_one_line_with_an_entry_for_each_service() -> None:
    plan = DataPlan(line="0 3 * * *", since=0.0, interval_s=86400.0, failures=1, problem=NO_TARGET)
    status = ClusterStatus(data_plans={f"shop/{name}": plan for name in NAMES})
    listed = list_problems({}, find_problems(status, NOW), NOW)
    (finding,) = findings_of(listed)
    assert finding.text == "there is no backup target"
    assert [problem.command for problem in listed.problems] == ["zlayer backup target add NAME ADDRESS"] * 6


def test_the_standby_of_a_database_that_fails_its_check_is_not_said_to_receive_nothing() -> None:
    standby = StandbyView(service="shop/db", state="interrupted", since=5.0, is_unchecked=True)
    shop = Shop(DB).change(views={"db": [replica(DB, {"health": "unhealthy"})]})
    status = ClusterStatus(
        deployments=[shop.progress()], records={"shop": shop.observed}, served={"shop/db"}, standbys=[standby]
    )
    (finding,) = findings_of(list_problems({}, find_problems(status, NOW), NOW))
    assert finding.effects == "at the same time: the standby of shop/db cannot be checked"


def test_the_check_of_a_restored_state_has_a_readable_summary() -> None:
    (finding,) = findings_of(Shop(WEB, DB).report(checks=(NodeCheck("restored", "2 replicas"),)).problems())
    assert finding.text == "one has not applied the restored state yet: 2 replicas"


def test_why_reads_the_log_of_the_replica_that_serves_and_not_that_of_its_predecessor() -> None:
    old = replica(DB, CRASHED, id="old", desired="stopped", revision=1)
    view = explain_service(Shop(DB).change(views={"db": [old, replica(DB)]}).evidence(), "db")
    assert (view.state, view.log_of, view.allocation, view.log_allocation) == ("ok", "shop/db/1", "db-1", "")


def test_in_a_crash_loop_why_reads_the_log_of_the_attempt_that_has_crashed() -> None:
    started = {"attempt": 3, "health": "starting", "started_at": NOW - 1, "last_exit": CRASHED["exit"]}
    shop = Shop(DB).change(views={"db": [replica(DB, started, attempt=3, failures=2)]})
    assert explain_service(shop.evidence(), "db").attempt == 2


def test_a_failed_rollout_is_never_called_ready() -> None:
    shop = Shop(DB)
    shop.change(rollouts={"db": replace(shop.observed.rollouts["db"], state="failed", message="GET / answered 500")})
    assert explain_service(shop.evidence(), "db").state == "wrong"
