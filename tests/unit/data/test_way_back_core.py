"""Which backups an update makes, and which the way back names, with two services that have data."""

from msgspec.structs import replace

from zlayer.control.rollout.attempts_core import Attempt, find_base, list_attempts
from zlayer.data.updates.backups_core import plan_backups
from zlayer.data.updates.way_back_core import Stored, Trouble, plan_way_back
from zlayer.model.deployment import BackupPolicy, Deployment, ImageSpec, Service, Update, Volume
from zlayer.model.records import RevisionRecord
from zlayer.model.storage.data import DataBackup

DB = Service(
    name="db", image=ImageSpec(name="postgres:17"), volumes=(Volume(name="db", target="/var/lib/postgresql/data"),)
)
ATTEMPTS = (2, 4, 6)


def revision(number: int) -> RevisionRecord:
    uploads = Volume(name="uploads", target="/uploads")
    web = Service(name="web", image=ImageSpec(name=f"web:{number}"), volumes=(uploads,), update=Update(backup=True))
    spec = Deployment(name="shop", services={"db": DB, "web": web})
    backups = {"db": f"db{number}", "web": f"web{number}"}
    return RevisionRecord(spec=spec, revision=number, created_at=number * 100.0, backups=backups)


def stored(service: str, restores: dict[float, str]) -> Stored:
    backups = [
        DataBackup(
            id=f"{service}{number}", deployment="shop", service=service, method="files", made_at=number * 100.0 - 9
        )
        for number in reversed(ATTEMPTS)
    ]
    return Stored(backups=backups, restores=restores)


def plan(db_restores: dict[float, str]):
    attempts = [
        Attempt(revision=one, services=(one.spec.services["web"],), at=one.created_at)
        for one in map(revision, ATTEMPTS)
    ]
    trouble = Trouble(spec=revision(1).spec, base=revision(1), attempts=attempts)
    return plan_way_back(trouble, {"db": stored("db", db_restores), "web": stored("web", {})}, {})


def test_the_commands_take_the_first_backups_and_the_notes_offer_each_later_pair() -> None:
    way = plan({})
    assert [data.backup for data in way.data] == ["db2", "web2"]
    assert [note.partition(" with ")[2] for note in way.notes] == [
        "--at db4 for db and --at web4 for web",
        "--at db6 for db and --at web6 for web",
    ]


def test_a_way_back_that_was_begun_with_a_later_backup_continues_with_its_partner() -> None:
    assert [data.backup for data in plan({700.0: "db4"}).data] == ["web4"]


def test_after_the_restore_of_one_service_the_next_attempt_has_backups_of_one_time() -> None:
    assert [data.backup for data in plan({300.0: "db2"}).data] == ["db4", "web4"]


def test_after_an_undo_that_was_rolled_back_the_commands_return_the_code_with_its_data() -> None:
    started = {"web": 200.0}
    revisions = {
        1: replace(revision(1), good=True, backups={}),
        2: replace(revision(2), good=True),
        3: replace(revision(1), revision=3, restores=1, backups={}, started_before=started),
        4: replace(revision(2), revision=4, restores=2, rolled_back_from=3, backups={}, started_before=started),
    }
    base = find_base(revisions, 4, has_failed=True)
    trouble = Trouble(spec=revisions[4].spec, base=base, attempts=list_attempts(revisions, base, {}))
    assert plan_way_back(trouble, {"db": stored("db", {}), "web": stored("web", {})}, {}).commands == (
        "zlayer stop shop/web",
        "zlayer rollout undo shop --to 1 --yes",
        "zlayer restore shop/db --at db2",
        "zlayer restore shop/web --at web2",
    )


def test_neither_a_first_deploy_nor_a_preview_makes_a_backup() -> None:
    before, after = revision(1).spec, revision(2).spec
    assert plan_backups(before, after).services == ("db", "web")
    assert plan_backups(None, after).services == ()
    assert plan_backups(replace(before, branch="fix"), replace(after, branch="fix")).services == ()


def test_a_service_that_is_never_backed_up_is_left_out_and_named() -> None:
    after = revision(2).spec
    after = replace(after, services=after.services | {"db": replace(DB, backup=BackupPolicy(schedule="never"))})
    planned = plan_backups(revision(1).spec, after)
    assert (planned.services, [warning.split()[0] for warning in planned.warnings]) == (("web",), ["db"])
