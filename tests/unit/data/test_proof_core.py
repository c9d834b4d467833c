"""What the start of a copy proves, and when the files of a database are backed up."""

import msgspec
import pytest

from zlayer.config import SpecLimits
from zlayer.control.problems.cluster_core import ClusterStatus
from zlayer.control.problems.finder_core import find_problems
from zlayer.data.backups.copies_core import started_deployment
from zlayer.data.backups.data_core import find_data_problems, is_proof_due, note_proof, why_files
from zlayer.data.backups.proof_core import find_start_obstacle, judge_start
from zlayer.model.allocation import AllocationStatus
from zlayer.model.deployment import BackupPolicy
from zlayer.model.exits import ExitRecord
from zlayer.model.storage.data import NOT_TESTED, DataBackup, DataPlan, Proof
from zlayer.model.storage.host_folders import data_folders, folder_key, folder_path
from zlayer.spec import parse

SPEC = """
version: v1
deployment: shop
services:
  web:
    image: {name: web}
    scale: {mode: fixed, replicas: 1}
    env: {SMTP_PASSWORD: "$S:smtp"}
    endpoints: [{name: http, protocol: http, port: 80, expose: public}]
    health: {check: {type: tcp, port: 80}}
    volumes:
      - {host: /srv/100%, target: /data}
      - {host: /srv/settings, target: /settings, read_only: true}
      - {host: /run/postgresql, target: /run/postgresql, read_only: true}
      - {host: /run/mysqld, target: /run/mysqld}
"""
WEB = parse(SPEC, source="shop.yaml", limits=SpecLimits()).require().services["web"]


def test_a_started_copy_has_the_secrets_and_the_check_and_reaches_nothing() -> None:
    copy = started_deployment("copy", WEB, proven_by="n1", source="shop").services["web"]
    assert (copy.env, copy.health.check, copy.endpoints) == (WEB.env, WEB.health.check, ())
    assert (copy.is_offline, WEB.is_offline) == (True, False)
    assert [volume.name or volume.host for volume in copy.volumes] == ["host-data", "/srv/settings"]
    assert find_start_obstacle(msgspec.structs.replace(WEB, privileged=True))


def test_a_proof_that_could_not_run_keeps_the_last_result_and_is_a_problem_after_two_weeks() -> None:
    now, day_s = 1.8e9, 86400.0
    fresh = DataPlan(line="0 1 * * *", since=now, interval_s=100 * day_s, good_at=now)
    put_off = Proof(at=now + 1, problem=f"{NOT_TESTED}: it needs 9 MiB")
    proven = note_proof(fresh, Proof(at=now, is_healthy=True))
    plan = note_proof(proven, put_off)
    assert plan == msgspec.structs.replace(proven, put_off=put_off.problem)
    assert is_proof_due(plan, BackupPolicy(), now + 2)
    assert not find_data_problems({("shop", "db"): plan}, now + 13 * day_s)
    assert find_data_problems({("shop", "db"): plan}, now + 15 * day_s)[0].message == put_off.problem
    assert find_data_problems({("shop", "db"): note_proof(fresh, put_off)}, now + 2)[0].kind == "unproven"


def test_the_key_of_a_host_folder_contains_its_path() -> None:
    assert [folder_path(folder_key("shop", volume, 1)) for volume in data_folders(WEB)] == ["/srv/100%"]


@pytest.mark.parametrize(
    ("fields", "waited_s", "needs_others", "expected"),
    [
        ({"health": "healthy"}, 10, True, "healthy"),
        ({"health": "unhealthy"}, 40, False, "wait"),  # a database may still recover
        ({"health": "unhealthy"}, 301, False, "faulty"),
        ({"health": "unhealthy"}, 40, True, "unknown"),
        ({"phase": "stopped", "exit": ExitRecord(code=1)}, 5, False, "wait"),
        ({"phase": "stopped", "exit": ExitRecord(code=1), "attempt": 3}, 9, False, "faulty"),
        ({"phase": "stopped", "exit": ExitRecord(code=1)}, 5, True, "wait"),  # Postfix renames its files, and exits
        ({"last_exit": ExitRecord(code=1), "attempt": 2}, 5, True, "wait"),
        ({"phase": "stopped", "exit": ExitRecord(code=1)}, 61, True, "unknown"),
        ({"phase": "stopped", "exit": ExitRecord(code=1), "attempt": 3}, 9, True, "unknown"),
        ({"phase": "stopped", "exit": ExitRecord(oom_killed=True)}, 5, False, "unknown"),
    ],
)
def test_only_a_copy_that_needs_nothing_can_fail(
    fields: dict, waited_s: int, needs_others: bool, expected: str
) -> None:
    status = AllocationStatus(**{"id": "a", "node": "n1", "attempt": 1, "phase": "running", **fields})
    verdict = judge_start(WEB, status, waited_s=waited_s, healthy_s=5, needs_others=needs_others)
    found = (
        "wait" if verdict is None else "healthy" if verdict.is_healthy else "faulty" if verdict.is_faulty else "unknown"
    )
    assert found == expected


def test_files_follow_a_failed_dump_until_the_service_changes() -> None:
    files = DataBackup(
        id="1", deployment="shop", service="db", method="files", made_at=1, definition="a", note="denied"
    )
    assert (why_files([files], "a"), why_files([files], "b")) == ("denied", "")
    untested = msgspec.structs.replace(files, method="mysql", note="", proof=Proof(at=1, problem=f"{NOT_TESTED}: full"))
    assert why_files([untested], "a") == ""


def test_the_change_to_files_is_a_message_without_the_output_of_tools() -> None:
    note = "shop was not restored: exit code 1: row (7, secret)"
    status = ClusterStatus(data_plans={"shop/db": DataPlan(line="0 1 * * *", since=0.0, interval_s=1.0, note=note)})
    (problem,) = find_problems(status, 0.0).problems.values()
    assert (problem.summary.startswith("shop/db is backed up as files"), problem.cause) == (
        True,
        "shop was not restored",
    )
