"""Which backups the way back names after several attempts, with two services that have data."""

from zlayer.control.rollout.attempts_core import Attempt
from zlayer.data.updates.way_back_core import Stored, Trouble, plan_way_back
from zlayer.model.deployment import Deployment, ImageSpec, Service, Update, Volume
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
