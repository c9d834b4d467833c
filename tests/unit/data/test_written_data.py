"""What wrote a volume's data, and which new definitions are adapted, asked about or refused."""

import msgspec
import pytest

from zlayer.config import SpecLimits
from zlayer.control.admission.admission_core import carry_over
from zlayer.control.replicas.dependencies_core import gate_of_passwords
from zlayer.control.secrets.secrets_core import with_versions
from zlayer.data.databases.logins_core import (
    check_clients,
    check_redis_clients,
    find_new_names,
    read_answer,
    refuse_names,
)
from zlayer.data.databases.major_upgrades_core import check_upgrade, describe_upgrade
from zlayer.data.databases.other_versions_core import Series, find_image_series, find_series, find_series_change
from zlayer.data.databases.written import read_description
from zlayer.errors import ConflictError
from zlayer.model.image import ImageConfig
from zlayer.model.records import DeploymentRecord
from zlayer.model.security.secrets import SecretRecord
from zlayer.model.storage.written_data import WrittenRecord, find_databases, plan_unset_logins
from zlayer.spec import parse

VOLUME = "volumes: [{name: db, target: /var/lib/postgresql/data}]"


def parsed(database="postgres: 17", name="db", web=None):
    web = web or f'env: {{URL: "${{URL:{name}}}"}}'
    services = f"  web: {{image: {{name: web}}, {web}}}\n  docs: {{image: {{name: docs}}}}\n  {name}: {{{database}}}\n"
    return parse(f"version: v1\ndeployment: shop\nservices:\n{services}", source="f", limits=SpecLimits()).require()


def deployed(spec, **fields):
    names = {name for service in spec.services.values() for name in service.secret_places}
    secrets = {
        name: SecretRecord(name=name, version=1, rolled=1, may_use=("shop",), made_at=1.0, changed_at=1.0)
        for name in names
    }
    return DeploymentRecord(spec=with_versions(spec, secrets), revision=1, created_at=1.0, updated_at=1.0, **fields)


def database(spec):
    return find_databases(spec)["db"]


@pytest.mark.parametrize(
    ("after", "unset"),
    [
        (parsed(), []),
        (parsed("postgres: 17-alpine"), []),
        (parsed("postgres: 17, env: {POSTGRES_PASSWORD: $S:other}"), ["db"]),
        (parsed("postgres: 17, env: {POSTGRES_PASSWORD: moss-71}"), ["db"]),
        (parsed(f"postgres: 17, {VOLUME}", "database"), ["database"]),
        (parsed(name="database"), []),  # its volume is new
    ],
)
def test_the_login_belongs_to_the_volume(after, unset):
    assert list(plan_unset_logins(after, deployed(parsed()), {"db": None})) == unset


def test_a_login_stays_unset_in_the_next_revision():
    assert plan_unset_logins(parsed(), deployed(parsed(), unset_logins={"db": "refused"}), {}) == {"db": ""}


def test_data_without_a_deployment_gets_only_a_password_that_clients_use_or_that_has_changed():
    spec = parsed(f"image: {{name: postgres}}, env: {{POSTGRES_PASSWORD: outdated}}, {VOLUME}", web="env: {}")
    same, other = (WrittenRecord(engine="postgres", login=database(one).login) for one in (spec, parsed()))
    assert [bool(plan_unset_logins(spec, None, {"db": one})) for one in (None, same, other)] == [False, False, True]
    assert "outdated" not in repr(same)
    assert (plan_unset_logins(parsed(), None, {"db": None}), plan_unset_logins(parsed(), None, {})) == ({"db": ""}, {})


@pytest.mark.parametrize(("why", "state"), [("", "waiting"), ("db refuses", "failed")])
def test_only_clients_wait_for_a_login(why, state):
    record = deployed(parsed(), unset_logins={"db": why})
    states = {name: gate_of_passwords(record, one).state for name, one in record.spec.services.items()}
    assert states == {"web": state, "docs": "open", "db": "open"}


def test_another_user_is_refused_with_the_line_to_write():
    before, after = database(parsed("mariadb: 11.4")), database(parsed("mariadb: 11.4, env: {MARIADB_USER: ann}"))
    error = refuse_names("shop", after, before.login, find_new_names(after.login, before.login))
    assert error.what == "the data of shop/db has no user ann"
    assert "`env: {MARIADB_USER: shop, MARIADB_DATABASE: shop}`" in error.fix


def test_a_client_that_keeps_the_former_password_is_refused():
    other, former = "postgres: 17, env: {POSTGRES_PASSWORD: $S:other}", database(parsed()).passwords
    check_clients(parsed(other), database(parsed(other)), former)
    asked = parsed(other, web="env: {HOST: db, PASSWORD: $R:db}")
    with pytest.raises(ConflictError, match="shop/web would be locked out of db"):
        check_clients(asked, database(asked), former)


@pytest.mark.parametrize(
    ("error", "answer"),
    [
        ('psql: error: FATAL:  password authentication failed for user "shop"', "refused"),
        ("ERROR 1044 (42000): Access denied for user 'shop'@'%' to database 'other'", "refused"),
        ("ERROR 1524 (HY000): Plugin 'mysql_native_password' is not loaded", "refused"),
        ("ERROR 2003 (HY000): Can't connect to MySQL server on '127.0.0.1:3306' (111)", "absent"),
        ("psql: error: FATAL:  the database system is starting up", "absent"),
        ('psql: error: FATAL:  no pg_hba.conf entry for host "10.0.0.2"', "unknown"),
    ],
)
def test_only_a_wrong_login_counts_as_refused(error, answer):
    assert read_answer(error) == answer


def test_mariadb_upgrades_its_tables_but_is_not_restarted_for_that():
    asked, name = parsed("mariadb: 11.4"), "MARIADB_AUTO_UPGRADE"
    env = {key: value for key, value in asked.services["db"].env.items() if key != name}
    services = {**asked.services, "db": msgspec.structs.replace(asked.services["db"], env=env)}
    earlier = deployed(msgspec.structs.replace(asked, services=services)).spec
    assert deployed(carry_over(asked, earlier)).spec == earlier
    for changed in ("mariadb: 11.8", f"mariadb: 11.4, env: {{{name}: 1}}"):
        assert name in carry_over(parsed(changed), earlier).services["db"].env


@pytest.mark.parametrize(
    ("engine", "output", "series"),
    [
        ("postgres", "postgres (PostgreSQL) 17.2 (Debian 17.2-1)\nen_US.utf8 2.36\n", Series("PostgreSQL", "17.2")),
        ("mysql", "/usr/sbin/mysqld  Ver 8.4.2 for Linux on x86_64 (MySQL Community Server)", Series("MySQL", "8.4")),
        ("mysql", "mariadbd  Ver 10.11.6-MariaDB-0+deb12u1 for debian-linux-gnu", Series("MariaDB", "10.11")),
        ("mongodb", "db version v8.0.4\nBuild Info: {", Series("MongoDB", "8.0")),
        ("redis", "Redis server v=7.0.15 sha=00000000:0 malloc=jemalloc-5.3.0", Series("Redis", "7.0")),
        ("redis", "", None),
    ],
)
def test_a_server_reports_its_series(engine, output, series):
    record = read_description(engine, output)
    assert find_series(record.product, record.version) == series


def test_an_image_s_variable_is_more_exact_than_its_tag():
    service = parsed("mariadb: 11").services["db"]
    image = ImageConfig(architecture="amd64", os="linux", env={"MARIADB_VERSION": "1:11.8.2+maria~ubu2404"})
    assert [find_image_series(service, one).number for one in (image, msgspec.structs.replace(image, env={}))] == [
        "11.8",
        "11",
    ]


def change(data, image, product="MariaDB"):
    one = database(parsed("mariadb: 11"))
    return find_series_change("shop", one, one, Series(product, data), Series("MariaDB", image))


def test_a_new_series_is_an_upgrade_and_an_earlier_one_is_refused():
    assert change("11.4", "11.4") is change("11.4", "11") is None
    check_upgrade(change("10.6", "10.11"))
    assert describe_upgrade(change("10.6", "10.11")).startswith("shop/db: MariaDB 10.6 → 10.11 converts its files")
    with pytest.raises(ConflictError, match=r"data of MariaDB 10\.11, which MariaDB 10\.6 cannot read"):
        check_upgrade(change("10.11", "10.6"))
    with pytest.raises(ConflictError, match="data of MySQL, which MariaDB cannot read"):
        change("8.4", "11.4", "MySQL")


def test_redis_gets_no_password_that_a_client_lacks():
    before = parsed("image: {name: redis}, volumes: [{name: db, target: /data}]", web="env: {U: redis://db/0}")

    def check(web):
        asked = parsed("redis: 7", web=web)
        check_redis_clients(asked, database(asked), before.services["db"])

    for web in (None, "env: {U: redis://db/0, PASSWORD: $R:db}", "env: {U: redis://db-2/0}"):
        check(web)
    with pytest.raises(ConflictError, match=r"shop/web would be locked out of db") as refused:
        check("env: {U: 'redis://db:6379/0'}")
    assert "${URL:db}" in refused.value.fix


def without_volume(image, env, more=""):
    return parsed(f"image: {{name: '{image}'}}, env: {{{env}}}, {more}", web="env: {}")


@pytest.mark.parametrize(
    ("image", "variable", "more", "unset"),
    [
        ("postgres:17", "POSTGRES_PASSWORD", "", ["db"]),
        ("postgres:17", "POSTGRES_PASSWORD", "volumes: [{name: db, target: /var/lib/postgres}]", ["db"]),
        ("postgres:17", "POSTGRES_PASSWORD", "command: {args: [postgres, -c, fsync=off]}", ["db"]),
        ("postgres:17", "POSTGRES_PASSWORD", "command: {args: [sh, dump-each-night.sh]}", []),
        ("mysql:8.4", "MYSQL_ROOT_PASSWORD", "command: {args: [--skip-log-bin]}", ["db"]),
        ("mongo:8", "MONGO_INITDB_ROOT_PASSWORD", "", ["db"]),
    ],
)
def test_data_in_the_volume_of_its_image_gets_a_new_password(image, variable, more, unset):
    before, after = (without_volume(image, f"{variable}: {value}", more) for value in ("moss", "pine"))
    assert list(plan_unset_logins(after, deployed(before), {})) == unset
    assert plan_unset_logins(before, deployed(before), {}) == plan_unset_logins(after, None, {}) == {}
