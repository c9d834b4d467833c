"""`${URL:db}` for the databases of a compose project, and the masking job of previews in such a project."""

import re
from pathlib import Path

import pytest

from zlayer.cli.ship.compose_source import read_compose_source
from zlayer.cli.ship.deployment_file import Source
from zlayer.config import SpecLimits
from zlayer.data.databases.seeds_core import find_recipes
from zlayer.errors import ConflictError, InvalidError
from zlayer.spec import SpecInvalidError, parse

GUIDE = (Path(__file__).parents[4] / "docs/previews.md").read_text()
MASK = "services:\n" + re.findall(r"(?s)  db: \{postgres: 17\}\n(.*?)```", GUIDE)[0]
DATA = "volumes: ['data:/var/lib/postgresql/data']"
POSTGRES = f"image: postgres:17, environment: {{POSTGRES_USER: shop, POSTGRES_PASSWORD: $PASSWORD}}, {DATA}"


@pytest.fixture(autouse=True)
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("Dockerfile").write_text("FROM scratch\n")
    Path(".env").write_text("PASSWORD=production-4711\n")
    Path(".env.preview").write_text("PASSWORD=preview-4711\n")


def read(db: str, own: str = MASK, more: str = "", target: tuple[str, str] = ("", ""), **options: bool) -> Source:
    Path("compose.yaml").write_text(f"volumes: {{data: }}\nservices:\n  db: {{{db}}}\n{more}")
    text = f"deployment: shop\ncompose: compose.yaml\n{own}"
    source = read_compose_source(Path("zlayer.yaml"), text, None, target, **options)
    assert source is not None
    return source


def expand(db: str, text: str = "${URL:db}") -> str:
    own = f"expand: true\nservices: {{app: {{image: {{name: app}}, env: {{A: '{text}'}}}}}}"
    source = read(db, own)
    value = source.parse().services["app"].env["A"]
    return re.sub(r"\$\{S:(.*?)\}", lambda match: f"<{source.secrets[match[1]]}>", value)


@pytest.mark.parametrize(
    ("target", "owner", "password"),
    [(("", ""), "shop", "production-4711"), (("preview", "fix"), "shop-preview", "preview-4711")],
)
def test_the_guides_masking_job_gets_the_url_with_the_environments_own_password(target, owner, password) -> None:
    source = read(POSTGRES, target=target)
    mask = source.parse().services["mask"]
    assert mask.env == {"DATABASE_URL": f"postgres://shop:${{S:{owner}-postgres-password}}@db:5432/shop"}
    assert source.secrets == {f"{owner}-postgres-password": password}
    assert [(one.service, one.condition) for one in mask.depends] == [("db", "ready")]


@pytest.mark.parametrize(
    ("db", "url"),
    [
        ("image: postgis/postgis, environment: {POSTGRES_PASSWORD: pw}", "postgres://postgres:<pw>@db:5432/postgres"),
        (
            f"build: ., environment: {{POSTGRES_PASSWORD: pw, POSTGRES_DB: a b, PGPORT: 5433}}, {DATA}",
            "postgres://postgres:<pw>@db:5433/a%20b",
        ),
        (
            "image: postgres, command: -p 5434, environment: {POSTGRES_HOST_AUTH_METHOD: trust}",
            "postgres://postgres:@db:5434/postgres",
        ),
        (
            "image: mariadb, environment: {MARIADB_USER: u, MYSQL_PASSWORD: pw, MYSQL_DATABASE: d}",
            "mysql://u:<pw>@db:3306/d",
        ),
        ("image: mysql, environment: {MYSQL_ROOT_PASSWORD: pw, MYSQL_DATABASE: d}", "mysql://root:<pw>@db:3306/d"),
        ("image: redis:7", "redis://db:6379/0"),
        (
            "image: redis, command: redis-server --requirepass $PASSWORD",
            "redis://default:<production-4711>@db:6379/0",
        ),
        (
            "image: mongo, environment: {MONGO_INITDB_ROOT_USERNAME: u, MONGO_INITDB_ROOT_PASSWORD: pw}",
            "mongodb://u:<pw>@db:27017/",
        ),
        ("image: memcached", "tcp://db:11211"),
        ("image: app, expose: [9000], environment: {POSTGRES_PASSWORD: pw}", "tcp://db:9000"),
    ],
)
def test_the_url_has_the_login_that_the_image_creates(db: str, url: str) -> None:
    assert expand(db) == url


def test_parts_and_other_schemes_are_those_of_a_database_line() -> None:
    text = "${URL:db.user} ${URL:db.password} ${URL:db.port} ${URL:db:jdbc:postgresql}"
    assert expand(POSTGRES, text) == "shop <production-4711> 5432 jdbc:postgresql://db:5432/shop"


def test_a_password_from_a_file_has_no_line_break_in_the_url() -> None:
    Path("pw.txt").write_text("from-a-file\n")
    db = "image: postgres, environment: {POSTGRES_PASSWORD_FILE: /run/secrets/pw}, secrets: [pw]"
    source = read(db, more="secrets: {pw: {file: pw.txt}}")
    assert source.parse().services["mask"].env["DATABASE_URL"] == "postgres://postgres:${S:shop-pw}@db:5432/postgres"
    assert source.secrets == {"shop-pw": "from-a-file"}


@pytest.mark.parametrize(
    "db",
    ["image: bitnami/postgresql, environment: {POSTGRESQL_PASSWORD: pw}", "image: redis, command: /etc/redis.conf"],
)
def test_an_unknown_password_is_not_guessed(db: str) -> None:
    with pytest.raises(SpecInvalidError, match="the password of db is in none"):
        expand(db)


def test_a_login_that_contains_itself_is_refused() -> None:
    db = "{postgres: 17, env: {POSTGRES_PASSWORD: '${URL:db.password}'}}"
    text = f"version: v1\ndeployment: shop\nservices: {{db: {db}}}"
    assert "the login of this database" in parse(text, source="a", limits=SpecLimits()).errors[0].text


def test_an_older_cluster_gets_no_url_without_a_login() -> None:
    with pytest.raises(InvalidError, match="would be no URL of a database"):
        read(POSTGRES, copies_files=True)


def test_a_file_of_an_earlier_release_keeps_its_url_and_is_told_what_the_job_lacks() -> None:
    db = (
        "  db: {image: {name: 'postgres:17'}, env: {POSTGRES_PASSWORD: $S:pw}, endpoints: [{name: sql, protocol: tcp, "
        "port: 5432}], volumes: [{name: data, target: /var/lib/postgresql/data}]}\n"
    )
    text = "version: v1\ndeployment: shop\n" + MASK.replace("  mask:", f"{db}  mask:")
    spec = parse(text, source="a", limits=SpecLimits(), folder="/").require()
    assert (spec.services["mask"].env, spec.services["mask"].depends) == ({"DATABASE_URL": "tcp://db:5432"}, ())
    with pytest.raises(ConflictError) as caught:
        find_recipes("shop", {"shop": spec})
    assert "`depends: [{service: db}]`" in caught.value.fix


@pytest.mark.parametrize(
    "keys", ["", ", profiles: [tools]", ", restart: 'no', expose: [80], scale: 1, healthcheck: {test: 'true'}"]
)
def test_a_service_of_the_compose_file_becomes_the_job(keys: str) -> None:
    own = re.sub(r"    (image|command): .*\n", "", MASK)
    spec = read(POSTGRES, own, f"  mask: {{build: ., command: mask{keys}}}").parse()
    [recipe] = find_recipes("shop", {"shop": spec})
    assert (recipe.job.command.args, recipe.job.job.on_deploy) == (("mask",), "register")
