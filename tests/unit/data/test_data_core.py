"""Decisions about backups of services' data."""

import time

import msgspec
import pytest

from zlayer.config import SpecLimits
from zlayer.data.backups.copies_core import restored_deployment
from zlayer.data.backups.data_core import (
    backup_policies,
    cron_line,
    expired_backups,
    find_data_problems,
    find_failed_dump,
    id_at,
    new_plan,
    next_attempt,
    note_result,
    present_volumes,
    restored_volumes,
    sort_backups,
    unprotected_services,
)
from zlayer.data.backups.recovery_core import Holdings, is_due
from zlayer.data.backups.repositories import repository_password
from zlayer.errors import InvalidError
from zlayer.model.deployment import BackupKeep, BackupMethod, BackupPolicy, Command, StandbyPolicy
from zlayer.model.storage.data import (
    NO_TARGET,
    DataBackup,
    DataPart,
    Proof,
    TargetRequest,
    check_target,
    is_proof,
    repository_address,
    restored_name,
)
from zlayer.model.storage.generations import Generation
from zlayer.model.storage.lineage_core import Lineage
from zlayer.security.keys import SealingKey
from zlayer.spec import parse

SPEC = """
version: v1
deployment: shop
services:
  db:
    rtype: service
    image: {name: postgres}
    env: {POSTGRES_PASSWORD: "$S:db-password", POSTGRES_USER: shop, URL: "db://${S:db-password}@db"}
    files: [{target: /run/key, secret: key}]
    endpoints: [{name: sql, protocol: tcp, port: 5432, expose: public, listen: 5432}]
    volumes: [{name: data, target: /data}, {host: /srv/out, target: /out}]
    depends: [{service: other}]
  other:
    rtype: service
    image: {name: web}
"""


def test_ids_sort_by_time() -> None:
    ids = [id_at(at) for at in (1_798_000_000, 1_798_000_001, 1_900_000_000.9)]
    assert ids == sorted(ids)
    assert {len(id_) for id_ in ids} == {6}


def test_a_restored_copy_cannot_touch_anything_of_the_original() -> None:
    original = parse(SPEC, source="shop.yaml", limits=SpecLimits()).deployment
    assert original is not None
    spec = msgspec.structs.replace(original.services["db"], standby=StandbyPolicy())
    copy = restored_deployment(restored_name("shop"), spec, "random")
    (service,) = copy.services.values()
    assert copy.name == "shop-restored"
    assert service.env == {"POSTGRES_PASSWORD": "random", "POSTGRES_USER": "shop", "URL": "db://random@db"}
    assert [(file.secret, file.content) for file in service.files] == [(None, "random")]
    assert (service.secret_places, service.endpoints, service.depends, service.standby) == ({}, (), (), None)
    assert [volume.name for volume in service.volumes] == ["data", "host-out"]
    assert not any(volume.host for volume in service.volumes)


def test_a_temporary_copy_gets_the_secrets_of_its_database_and_no_others() -> None:
    spec = parse(SPEC, source="shop.yaml", limits=SpecLimits()).require().services["db"]
    copy = restored_deployment("copy", spec, "random", source="shop", usable={"db-password", "key"}, is_temporary=True)
    service = copy.services["db"]
    assert service.env == {"POSTGRES_PASSWORD": "$S:db-password", "POSTGRES_USER": "shop", "URL": "db://random@db"}
    assert (service.files, service.copy_of) == (spec.files, "shop")


def test_a_copy_of_a_member_of_a_replica_set_is_a_single_server() -> None:
    spec = parse(SPEC, source="shop.yaml", limits=SpecLimits()).require().services["db"]
    for args, single in (
        (("mongod", "--replSet", "rs0", "--quiet"), ("mongod", "--quiet")),
        (("--replSet=rs0",), ()),
        (("sh", "-c", "exec mongod --replSet $NAME --quiet"), ("sh", "-c", "exec mongod  --quiet")),
    ):
        member = msgspec.structs.replace(spec, command=Command(args=args))
        assert restored_deployment("copy", member, "random").services["db"].command.args == single


def test_a_label_in_a_file_makes_no_deployment_a_proof() -> None:
    labelled = parse(f"{SPEC}    labels: {{zlayer.proof: x}}\n", source="shop.yaml", limits=SpecLimits()).require()
    assert not is_proof(labelled)
    assert is_proof(restored_deployment("copy", labelled.services["db"], "random", proven_by="n1", source="shop"))


def made(at: float, **fields: object) -> DataBackup:
    backup = DataBackup(id=id_at(at), deployment="shop", service="db", method="postgres", made_at=at)
    return msgspec.structs.replace(backup, **fields)


def due_targets(line: str, targets: list[str], backups: list[DataBackup], now: float) -> list[str]:
    holdings = Holdings(lineage=Lineage(), generation=Generation(), backups=backups, now=now)
    return [name for name in targets if is_due(holdings.at_targets([name]), line)]


def test_only_targets_without_the_last_scheduled_backup_are_due() -> None:
    backups = [made(START - 10, target="near"), made(START - 2 * DAY, target="far")]
    assert due_targets("0 3 * * *", ["near", "far", "new"], backups, START) == ["far", "new"]


def test_a_backup_with_a_date_in_the_future_is_not_the_newest() -> None:
    future, newest = made(START + 20 * DAY, target="nas"), made(START - 2 * DAY, target="nas")
    assert sort_backups([future, newest], START) == [newest, future]
    assert due_targets("0 3 * * *", ["nas"], [future, newest], START) == ["nas"]


def test_only_a_dump_of_the_present_service_that_failed_to_load_counts_as_failed() -> None:
    failed = made(START, definition="a", proof=Proof(at=START, problem="shop was not restored"))
    assert find_failed_dump([made(START + 1, method="files", definition="a"), failed], "a") == failed
    assert find_failed_dump([failed], "b") is None
    for problem in ("", "the query is not true: it returned f"):
        assert (
            find_failed_dump([made(START + 1, definition="a", proof=Proof(at=0, problem=problem)), failed], "a") is None
        )


def test_each_repository_has_its_own_password_of_the_recovery_key() -> None:
    key = SealingKey(secret=bytes(32))
    # Never change: a released version has made repositories with it
    assert repository_password(key, "shop") == "93df0b28066f2396d7cc8f2615e8746a2245520d3ec0366d9f3b85599b60c0ed"
    assert repository_password(key, "shop2") != repository_password(key, "shop")


@pytest.mark.parametrize(
    ("target", "address"),
    [
        ("s3:https://s3.example.com/backups/", "s3:https://s3.example.com/backups/shop"),
        ("b2:bucket", "b2:bucket:shop"),
        ("b2:bucket:folder", "b2:bucket:folder/shop"),
        ("sftp:root@nas:/srv/", "sftp:root@nas:/srv/shop"),
        ("/mnt/nas", "/mnt/nas/shop"),
    ],
)
def test_a_repository_is_below_its_target(target: str, address: str) -> None:
    check_target("offsite", TargetRequest(address=target))
    assert repository_address(target, "shop") == address


@pytest.mark.parametrize(
    "address",
    [
        "",
        "/",
        "backups",
        "ftp:host",
        "s3:",
        "s3:https://a b",
        "s3://bucket",
        "s3:https://host/",
        "rest:https://user:hidden@host/",
        "sftp:-oProxyCommand=x:/",
    ],
)
def test_an_unusable_address_is_refused_without_its_password(address: str) -> None:
    with pytest.raises(InvalidError) as refused:
        check_target("offsite", TargetRequest(address=address))
    assert "hidden" not in str(refused.value)


def test_variables_that_the_target_does_not_need_are_refused() -> None:
    with pytest.raises(InvalidError, match="LD_PRELOAD"):
        check_target("offsite", TargetRequest(address="s3:https://host/bucket", credentials={"LD_PRELOAD": "x"}))


DAY = 86400.0
START = 1_798_000_000.0  # 2026-12-23


def test_a_schedule_retries_quickly_and_then_once_an_hour() -> None:
    plan = new_plan(cron_line(BackupPolicy(), "shop", "db"), START)
    at, waits = START, []
    for _ in range(5):
        plan = note_result(plan, at, "refused", at)
        following = next_attempt(plan, target_changed_at=0.0, now=at)
        waits.append(following - at)
        at = following
    assert waits == [300, 300, 3600, 3600, 3600]
    assert next_attempt(plan, target_changed_at=at, now=at) == at  # a corrected target is tried at once


def test_a_backup_does_not_wait_an_hour_for_a_node_that_did_not_answer() -> None:
    plan = new_plan("0 2 * * *", START)
    for _ in range(5):
        plan = note_result(plan, START, "node web-2 does not answer: it does not report", START)
    assert next_attempt(plan, target_changed_at=0.0, now=START) == START + 300


def test_the_next_backup_follows_the_schedule_after_the_last_good_one() -> None:
    plan = note_result(new_plan("30 2 * * *", START), START, "", START + 60)
    following = next_attempt(plan, target_changed_at=0.0, now=START + 60)
    assert time.strftime("%H:%M", time.gmtime(following)) == "02:30"
    assert START < following <= START + DAY


@pytest.mark.parametrize(("line", "days"), [("0 2 * * *", 1), ("0 2 * * 1-5", 3), ("0 2 * * 0", 7)])
def test_a_backup_is_late_after_one_and_a_half_schedules(line: str, days: int) -> None:
    plans = {("shop", "db"): note_result(new_plan(line, START), START, "", START)}
    assert find_data_problems(plans, START + 1.49 * days * DAY) == ()
    (problem,) = find_data_problems(plans, START + 1.51 * days * DAY)
    assert (problem.kind, problem.fix) == ("late", "zlayer backup create shop/db")


def test_three_failures_are_a_problem_until_the_next_good_backup() -> None:
    plan = new_plan("0 2 * * *", START)
    found = []
    for problem in ("refused", "refused", "refused", ""):
        plan = note_result(plan, START, problem, START)
        found.append([problem.message for problem in find_data_problems({("shop", "db"): plan}, START)])
    assert found == [[], [], ["refused"], []]


def test_backups_that_fail_without_a_target_advise_adding_one() -> None:
    plan = new_plan("0 2 * * *", START)
    for _ in range(3):
        plan = note_result(plan, START, NO_TARGET, START)
    assert "backup target add" in find_data_problems({("shop", "db"): plan}, START)[0].fix


def test_expired_backups_are_those_that_no_period_keeps() -> None:
    backups = [
        DataBackup(id=str(age), deployment="shop", service="db", method="postgres", made_at=START - age * DAY / 2)
        for age in range(800)
    ]
    kept = {backup.id for backup in backups} - {backup.id for backup in expired_backups(backups, BackupKeep(), START)}
    assert {"0", "1"} <= kept  # the last 24 hours
    assert 7 + 3 + 4 <= len(kept) <= 2 + 7 + 4 + 6
    assert len(expired_backups(backups, BackupKeep(daily=0, weekly=0, monthly=0), START)) == 798
    assert expired_backups(backups[700:701], BackupKeep(daily=0, weekly=0, monthly=0), START) == []


@pytest.mark.parametrize("method", ["files", "postgres"])
def test_the_last_backup_of_a_volume_stays_for_the_longest_period(method: BackupMethod) -> None:
    def make_backup(age_days: float, *volumes: str) -> DataBackup:
        parts = tuple(DataPart(name=name, file=name) for name in volumes)
        made = DataBackup(id=str(age_days), deployment="a", service="b", method=method, made_at=START - age_days * DAY)
        return msgspec.structs.replace(made, **{"parts" if method == "files" else "files": parts})

    backups = [make_backup(0, "data"), make_backup(3, "data", "uploads"), make_backup(4, "data", "uploads")]
    assert expired_backups(backups, BackupKeep(daily=0, weekly=1, monthly=0), START) == backups[2:]
    assert expired_backups(backups, BackupKeep(daily=0, weekly=1, monthly=0), START + 5 * DAY) == backups[1:]


def test_only_services_with_data_and_without_a_word_about_backups_are_unprotected() -> None:
    text = SPEC.replace("    depends: [{service: other}]\n", "")
    deployment = parse(text, source="shop.yaml", limits=SpecLimits()).deployment
    assert deployment is not None
    assert unprotected_services(deployment) == ["db"]
    assert backup_policies(deployment, None) == {}
    everything = BackupPolicy(to=("nas",))
    assert backup_policies(deployment, everything) == {"db": everything}
    never = parse(
        text.replace("    env:", "    backup: {schedule: never}\n    env:"), source="shop.yaml", limits=SpecLimits()
    ).deployment
    assert never is not None
    assert unprotected_services(never) == []
    assert backup_policies(never, everything)["db"].schedule == "never"


VOLUMES = """
version: v1
deployment: Shop
services:
  db:
    rtype: service
    image: {name: postgres}
    volumes:
      - {name: own, target: /1, per_replica: true}
      - {name: all, target: /2}
      - {name: in, target: /3, read_only: true}
"""
KNOWN = [("shop", "all"), ("shop", "in"), ("shop", "own", "1"), ("shop", "own", "2"), ("shop", "own"), ("other", "all")]


def test_a_restore_in_place_replaces_all_writable_volumes() -> None:
    db = parse(VOLUMES, source="shop.yaml", limits=SpecLimits()).deployment.services["db"]
    files = DataBackup(id="a", deployment="Shop", service="db", method="files", made_at=1.0)
    files = msgspec.structs.replace(
        files, parts=(DataPart(name="own", file="2", replica=2), DataPart(name="all", file="all"))
    )
    dump = msgspec.structs.replace(files, method="postgres")
    present = present_volumes("Shop", db, KNOWN, 0)
    assert present == (("shop", "all"), ("shop", "own", "1"), ("shop", "own", "2"))
    assert restored_volumes(files, present) == {("shop", "all"): ("all",), ("shop", "own", "2"): ("own", "2")}
    with pytest.raises(InvalidError, match="zlayer restore Shop/db/1"):  # it would replace the data of both replicas
        restored_volumes(dump, present)
    second = present_volumes("Shop", db, KNOWN, 2)
    assert restored_volumes(dump, second) == {("shop", "own", "2"): ("own", "1")}
    with pytest.raises(InvalidError, match="no files of shop/own/1"):
        restored_volumes(files, present_volumes("Shop", db, KNOWN, 1))
    with pytest.raises(InvalidError, match="Shop/db/3 cannot be replaced"):
        present_volumes("Shop", db, KNOWN, 3)
