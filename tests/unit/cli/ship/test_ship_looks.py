"""What a first ship concludes from ports, and how `ship` edits its deployment file."""

from pathlib import Path

import pytest
from rig.cli.source_apps import EXPRESS, HELLO, package, write_app

from zlayer.cli.ship.apps.first_ship import may_guard_files
from zlayer.cli.ship.deployed import Deployed
from zlayer.cli.ship.deployment_file import Source
from zlayer.cli.ship.kinds.kind import Reading
from zlayer.cli.ship.looks.corrections import plan_keeping
from zlayer.cli.ship.looks.edits_core import change_port, remove_endpoints
from zlayer.cli.ship.looks.ports_core import Finding, judge_ports
from zlayer.cli.ship.reading import find_file, read_project
from zlayer.model.origins import OriginsView
from zlayer.model.storage.data_files import DataPath, FilesAtRisk, plan_remedies
from zlayer.model.storage.own_files import describe_risk
from zlayer.model.why import PortSurvey
from zlayer.model.workload import fingerprint
from zlayer.spec import differences
from zlayer.spec.dump import dump
from zlayer.spec.short_form import dump_short

PLAIN = {"package.json": package(scripts={"start": "node main.js"})}


@pytest.mark.parametrize(
    ("survey", "after_s", "finding"),
    [
        (PortSurvey(ports=(3000,), loopback=(9229,)), 99, None),
        (PortSurvey(loopback=(3000,)), 1, None),
        (PortSurvey(loopback=(3000,)), 3, Finding("loopback", 3000)),
        (PortSurvey(loopback=(5000,)), 5, None),
        (PortSurvey(loopback=(5000,)), 11, Finding("other-loopback", 5000)),
        (PortSurvey(ports=(8080,), http=(8080,)), 29, None),
        (PortSurvey(ports=(6379, 8080), http=(8080,)), 31, Finding("other-port", 8080)),
        (PortSurvey(ports=(6379,)), 61, None),
        (PortSurvey(ports=(40000,), http=(40000,)), 61, None),
        (PortSurvey(), 59, None),
        (PortSurvey(), 61, Finding("no-port")),
    ],
)
def test_a_closed_port_is_judged_after_its_time(survey: PortSurvey, after_s: int, finding: Finding | None) -> None:
    assert judge_ports(3000, survey, after_s, after_s) == finding


def read(folder: Path, files: dict[str, str]) -> Source:
    return read_project(Reading(file=find_file(write_app(folder, files)), find_hosts=lambda _: ["shop.example.com"]))


def read_written(folder: Path, files: dict[str, str]) -> Source:
    return read(folder, {path.name: text for path, text in read(folder, files).files.items()})


def find_risk(source: Source, service: str, *paths: DataPath) -> FilesAtRisk:
    remedies = plan_remedies(paths, ["uploads"], [], per_replica=False)
    return describe_risk("shop", source.parse().services[service], remedies)


@pytest.mark.parametrize(
    ("files", "may_be_worker"), [(PLAIN, True), (HELLO, False), (PLAIN | {"Procfile": "web: node main.js"}, False)]
)
def test_only_an_app_without_a_sign_of_a_server_may_be_a_worker(tmp_path: Path, files, may_be_worker: bool) -> None:
    assert read(tmp_path / "shop", files).may_be_worker == may_be_worker


def test_the_field_is_written_and_replaces_no_replica(tmp_path: Path) -> None:
    source = read(tmp_path / "shop", HELLO)
    without = source.parse_text(source.text.replace("disposable: []", "")).require().services["web"]
    assert (source.parse().services["web"].disposable, without.disposable) == ((), None)
    assert fingerprint(source.parse().services["web"]) == fingerprint(without)


def test_the_empty_field_is_in_plans_and_dumps_and_an_unset_one_is_in_neither(tmp_path: Path) -> None:
    source = read(tmp_path / "shop", HELLO)
    guarded, without = source.parse(), source.parse_text(source.text.replace("disposable: []", "")).require()
    assert [(one.field, one.kind) for one in differences(guarded, without)] == [("services.web.disposable", "remove")]
    for write in (dump, dump_short):
        assert ("disposable: []" in write(guarded), "disposable" in write(without)) == (True, False)


@pytest.mark.parametrize("service", ["web", "worker"])
@pytest.mark.parametrize("files", [EXPRESS, HELLO | {"Procfile": "worker: node w.js"}], ids=["volumes", "none"])
@pytest.mark.parametrize("name", ["guests.json", "a: {b}, 'c\" #$d\\1.json"])
def test_only_the_service_with_the_files_gets_the_volume(tmp_path: Path, files, service: str, name: str) -> None:
    source = read_written(tmp_path / "shop", files)
    risk = find_risk(
        source, service, DataPath(path=f"/app/{name}/a", kind="file"), DataPath(path="/srv/7", kind="folder")
    )
    texts = plan_keeping(source, [risk])
    before, after = source.parse().services, source.parse_text(texts[source.path]).require().services
    added = {one: {new.target for new in after[one].volumes if new not in before[one].volumes} for one in before}
    assert added == {one: {f"/app/{name}/zlayer-data", "/srv/7"} if one == service else set() for one in before}
    assert all(set(before[one].volumes) <= set(after[one].volumes) for one in before)
    assert texts[source.folder / "zlayer.Dockerfile"].endswith(f"{risk.remedies[0].build_step}\n")
    disposing = source.text.replace("disposable: []", risk.describe_disposal()[1])
    assert source.parse_text(disposing).require().services[service].disposable == (f"/app/{name}/a", "/srv/7")


def test_no_change_is_offered_where_the_code_or_an_unknown_layout_is_in_the_way(tmp_path: Path) -> None:
    source = read_written(tmp_path / "shop", HELLO)
    assert plan_keeping(source, [find_risk(source, "web", DataPath(path="/app/a", kind="replaced-link"))]) == {}
    inline = "{version: v1, deployment: shop, services: {web: {image: {build: {file: zlayer.Dockerfile}}}}}"
    source = read(source.folder, {"zlayer.yaml": inline})
    assert plan_keeping(source, [find_risk(source, "web", DataPath(path="/app/a", kind="folder"))]) == {}


@pytest.mark.parametrize("files", [PLAIN, {"Dockerfile": "FROM scratch\nEXPOSE 3000"}], ids=["app", "dockerfile"])
def test_each_correction_fits_the_files_that_ship_writes(tmp_path: Path, files: dict[str, str]) -> None:
    source = read(tmp_path / "shop", files)
    moved = source.parse_text(change_port(source.text, "web", 3000, 4200)).require().services["web"]
    worker = source.parse_text(remove_endpoints(source.text, "web")).require().services["web"]
    assert ([endpoint.port for endpoint in moved.endpoints], worker.endpoints) == ([4200], ())
    assert list(plan_keeping(source, [find_risk(source, "web", DataPath(path="/app/a", kind="folder"))])) == [
        source.path
    ]


@pytest.mark.parametrize(
    ("edition", "running", "is_written"),
    [(6, "", True), (5, "", False), (6, "services: {web: {}}", False), (6, "services: {web: {disposable: []}}", True)],
)
def test_neither_an_older_cluster_nor_an_existing_deployment_gets_the_field(
    edition: int, running: str, is_written: bool
) -> None:
    assert may_guard_files(Deployed(OriginsView(edition=edition, spec=running), keeps_origins=True)) == is_written
