"""The order of a deploy with `release`, and the warning for a `release` beside a volume."""

from graphlib import TopologicalSorter

import pytest

from zlayer.config import SpecLimits
from zlayer.control.jobs.jobs_core import with_result
from zlayer.control.replicas.deploy_order_core import (
    find_changed_with_data,
    list_database_waits,
    plan_order,
    with_order,
)
from zlayer.data.updates.backups_core import plan_restart
from zlayer.model.jobs import JobRecord, RunRecord
from zlayer.spec import parse

APP = "image: {name: app}"
WEB = f"web: {{{APP}, release: [migrate]}}"
VOLUME = "volumes: [{name: data, target: /data}]"


def read(services: str):
    return parse(f"{{version: v1, deployment: shop, services: {{{services}}}}}", source="", limits=SpecLimits())


def order_of(text: str, *changed: str) -> dict[str, list[str]]:
    services = read(text).require().services
    order = plan_order(services, changed)
    graph = {name: [one.service for one in with_order(service, order).depends] for name, service in services.items()}
    TopologicalSorter(graph).prepare()  # raises for a cycle
    return {name: [dependency.service for dependency in waits] for name, waits in order.items()}


def test_services_and_crons_with_the_image_of_a_release_wait_for_it() -> None:
    others = (
        f"worker: {{{APP}}}, mail: {{{APP}, rtype: cron, schedule: '0 3 * * *'}}, proxy: {{image: {{name: nginx}}}}"
    )
    assert order_of(f"{WEB}, {others}") == {"worker": ["web-release"], "mail": ["web-release"]}


def test_a_release_waits_for_changed_data_that_does_not_use_its_image() -> None:
    text = f"{WEB}, db: {{mysql: 9}}, files: {{{APP}, {VOLUME}}}"
    assert order_of(text, "db", "files") == {"web-release": ["db"], "files": ["web-release"]}


def test_without_a_release_nothing_waits() -> None:
    assert order_of(f"web: {{{APP}}}, worker: {{{APP}}}, db: {{mysql: 9}}", "db") == {}


def test_the_order_yields_to_the_files_own_dependencies() -> None:
    assert order_of(f"web: {{{APP}, release: [migrate], depends: [{{service: api}}]}}, api: {{{APP}}}") == {}
    assert order_of(f"{WEB}, db: {{mysql: 9, depends: [{{service: web}}]}}", "db") == {}
    second = "b: {image: {name: other}, release: [migrate], depends: [{service: a2}]}, b2: {image: {name: other}}"
    first = f"a: {{{APP}, release: [migrate], depends: [{{service: b2}}]}}, a2: {{{APP}}}"
    assert order_of(f"{first}, {second}") == {"a2": ["a-release"]}


def databases_of(text: str, job: str = "web-release") -> list[str]:
    return [wait.service for wait in list_database_waits(read(text).require().services, job)]


@pytest.mark.parametrize(
    ("other", "is_awaited"),
    [
        ("postgres: 17", True),
        ("image: {name: postgres}", True),
        ("image: {name: postgres}, command: {args: [backup.sh]}", False),
        ("postgres: 17, depends: [{service: web}]", False),
        (f"image: {{name: clickhouse}}, {VOLUME}", False),
    ],
)
def test_a_release_waits_for_databases_that_it_does_not_name(other: str, is_awaited: bool) -> None:
    assert databases_of(f"{WEB}, db: {{{other}}}") == (["db"] if is_awaited else [])


def test_a_release_waits_for_an_unknown_server_with_data_that_it_depends_on() -> None:
    web = f"web: {{{APP}, release: [migrate], depends: [{{service: db, condition: started}}]}}"
    assert databases_of(f"{web}, db: {{image: {{name: clickhouse}}, {VOLUME}}}") == ["db"]
    assert databases_of(f"{web}, db: {{image: {{name: nginx}}}}") == []


def test_two_releases_do_not_wait_for_each_other_through_their_databases() -> None:
    apps = f"{WEB}, api: {{image: {{name: other}}, release: [migrate]}}"
    text = f"{apps}, a: {{mysql: 9, depends: [{{service: web}}]}}, b: {{mysql: 9, depends: [{{service: api}}]}}"
    assert (databases_of(text, "api-release"), databases_of(text)) == (["a"], [])


def test_only_replaced_services_with_data_come_first() -> None:
    before = read(f"{WEB}, db: {{mysql: 8.4}}, cache: {{redis: 7}}").require().services
    after = read(f"{WEB}, db: {{mysql: 9}}, cache: {{redis: 7}}, new: {{postgres: 17}}").require().services
    assert find_changed_with_data(after, before, ()) == ["db"]


@pytest.mark.parametrize(
    ("value", "has_volumes"), [("a", True), ("${URL:cache}", True), ("${URL:db}", False), ("db:3306", False)]
)
def test_a_release_gets_the_volumes_unless_its_service_uses_a_database_service(value: str, has_volumes: bool) -> None:
    web = f"web: {{{APP}, release: [python, migrate], {VOLUME}, env: {{A: '{value}'}}}}"
    parsed = read(f"{web}, cache: {{redis: 7}}, db: {{mysql: 9}}")
    services = parsed.require().services
    assert services["web-release"].volumes == (services["web"].volumes if has_volumes else ())
    assert not parsed.warnings


def test_the_volume_of_each_replica_needs_a_step() -> None:
    parsed = read(f"web: {{{APP}, release: [python, migrate], volumes: [{{name: a, target: /a, per_replica: true}}]}}")
    assert parsed.require().services["web-release"].volumes == ()
    [warning] = parsed.warnings
    (step,) = read(f"web: {{{APP}, {warning.fix.partition('write: ')[2]}}}").require().services["web"].init.steps
    assert step.action.argv == ("python", "migrate")


@pytest.mark.parametrize(("digest", "releases"), [("sha256:new", ("web-release",)), ("", ())])
def test_a_restart_that_takes_a_new_image_runs_its_release(digest: str, releases: tuple[str, ...]) -> None:
    spec = read(f"{WEB}, worker: {{{APP}}}").require()
    plan = plan_restart(spec, ["web"], {"web": digest})
    assert plan.releases == releases
    assert plan.digests == dict.fromkeys(spec.services if releases else ["web"], digest)


def test_the_success_of_an_overtaken_release_does_not_stand_for_the_next_one() -> None:
    first = RunRecord(deployment="shop", service="web-release", run=1, revision=1, trigger="deploy", state="succeeded")
    second = RunRecord(deployment="shop", service="web-release", run=2, revision=2, trigger="deploy")
    assert with_result(JobRecord(outcome="waiting"), first, [first, second]).outcome == "waiting"
