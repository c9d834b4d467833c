"""Generated passwords of databases: what a new value restarts, and which replicas wait for it."""

import msgspec
import pytest

from zlayer.config import SpecLimits
from zlayer.control.admission.upgraded_services import with_service
from zlayer.control.replicas.dependencies_core import gate_of_passwords
from zlayer.control.secrets.secrets_core import plan_generated, with_version, with_versions
from zlayer.data.databases.passwords_core import why_not_changed
from zlayer.model.records import DeploymentRecord
from zlayer.model.storage.stored_passwords import plan_unset_passwords
from zlayer.model.workload import fingerprint
from zlayer.spec import parse


def with_database(database="postgres: 17", name="db"):
    web = f"{{image: {{name: web}}, env: {{PASSWORD: $R:{name}}}}}"
    text = f"version: v1\ndeployment: shop\nexpand: true\nservices:\n  web: {web}\n  db: {{{database}}}\n"
    asked = parse(text, source="f", limits=SpecLimits()).require()
    return with_versions(asked, {one.name: one for one in plan_generated(asked, (), (), 1.0)})


@pytest.mark.parametrize(
    ("database", "secret", "is_stored", "restarts"),
    [
        ("postgres: 17", "db", True, False),
        ("postgres: 17, env: {POSTGRES_INITDB_ARGS: --auth=scram-sha-256}", "db", True, True),
        ("postgres: 17, env: {PGPASSWORD: $R:db}", "db", True, True),
        ("mysql: 8.4", "db", True, False),
        ("mariadb: 11.4", "db.root", True, True),
        ("image: {name: postgres:17}, env: {POSTGRES_PASSWORD: $R:db}", "db", True, True),
        ("image: {name: postgres:17}, env: {POSTGRES_PASSWORD: $R:db}, command: {args: [psql]}", "db", False, True),
        ("redis: 7", "db", False, True),
    ],
)
def test_users_of_a_new_password_wait_until_the_database_has_it(database, secret, is_stored, restarts):
    spec, name = with_database(database, secret), f"shop/{secret}"
    first = DeploymentRecord(spec=spec, revision=1, created_at=1.0, updated_at=1.0)
    rotated = with_version(spec, name, 2)
    second = msgspec.structs.replace(first, spec=rotated, unset_passwords=plan_unset_passwords(rotated, first))
    assert (fingerprint(rotated.services["db"]) != fingerprint(spec.services["db"])) == restarts
    assert [gate_of_passwords(second, rotated.services[one]).is_open for one in ("web", "db")] == [not is_stored, True]
    done = msgspec.structs.replace(second, unset_passwords=())
    next_deploy, roll_back = plan_unset_passwords(rotated, second), plan_unset_passwords(spec, done)
    assert next_deploy == roll_back == ((name,) if is_stored else ())
    assert plan_unset_passwords(rotated, done) == ()


def test_the_undo_of_an_upgrade_keeps_the_password_that_the_clients_have():
    spec = with_database()
    rotated = with_version(spec, "shop/db", 2)
    assert with_service(rotated, spec.services["db"]) == rotated


def test_a_password_that_another_deployment_uses_is_not_changed():
    spec = with_database()
    db, reports = spec.services["db"], msgspec.structs.replace(spec, name="reports", generated=())
    standby = msgspec.structs.replace(reports, services={"db": msgspec.structs.replace(db, follows="shop/db")})
    assert why_not_changed(spec, db, "shop/db", b"new", [spec, standby]) == ""
    assert "reports uses it, too" in why_not_changed(spec, db, "shop/db", b"new", [spec, reports])
    assert "keeps the password" in why_not_changed(reports, db, "shop/db", b"new", [reports])
