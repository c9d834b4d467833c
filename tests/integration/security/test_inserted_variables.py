"""`zlayer env` in compose projects, and variables across changes of images and names, against the real API."""

import contextlib
import itertools
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest
from msgspec.structs import replace
from rig.cli.git import commit_all
from rig.cli.team import IMAGE, Sender, Server

from zlayer.cli.app import deploy as deploy_command
from zlayer.cli.secrets import variable_rollout
from zlayer.cli.ship import image_builds, image_facts
from zlayer.convert import value_origins
from zlayer.model.security.secrets import SecretRequest
from zlayer.spec.reference import built_image_name

pytestmark = pytest.mark.root

QUICK = "{update: {min_healthy_time: 0s}, stop: {grace: 0s, drain: 0s}}"
MAIL = "MAIL_URL: 'smtp://shop:${SMTP_PASSWORD}@${MAIL_HOST:-mail}'"
LEAKED = "SMTP_PASSWORD=leaked-1182\n"
_numbers = itertools.count()


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with Server(tmp_path_factory.mktemp("node")) as started:
        yield started


@pytest.fixture
def laptop(server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Sender:
    def name_images(_, source):
        spec = source.parse()
        built = (name for name, service in spec.services.items() if service.image.build)
        return {name: built_image_name(spec.name, name, "sha256:" + "0" * 64) for name in built}

    monkeypatch.setattr(image_builds.ImageBuilds, "build_and_send", name_images)
    return Sender(server, tmp_path / "laptop", f"shop{next(_numbers)}")


def ship(sender: Sender, dotenv: str | None, *, code: int = 0, **services: str) -> str:
    """Ship a compose file with these keys by service. Without `image` or `build`, a service gets the usual image."""
    keys = {
        name: text if text.startswith(("image", "build")) else f"image: {IMAGE}, {text}"
        for name, text in services.items()
    }
    quick = ", ".join(f"{name}: {QUICK}" for name in services)
    files = {
        "compose.yaml": "services:\n" + "".join(f"  {name}: {{{text}}}\n" for name, text in keys.items()),
        "zlayer.yaml": f"version: v1\ndeployment: {sender.name}\ncompose: [compose.yaml]\nservices: {{{quick}}}\n",
        "Dockerfile": "FROM scratch\n",
        ".gitignore": "*.env\n",
        "README": str(next(_numbers)),  # each ship has a commit
    }
    sender.write(files | {".env": dotenv})
    commit_all(sender.path)
    said = sender.ship("--yes", code=code)
    plane = sender.server.plane
    sender.server.call(plane.until(lambda: plane.deployments.get(sender.name).is_settled))
    return said


def env(sender: Sender, verb: str, *words: str, code: int = 0, **options: object) -> str:
    result = sender.type("env", verb, sender.name, *words, **options)
    assert result.code == code, result.said
    return result.said


def seen(sender: Sender, service: str = "web") -> dict[str, str]:
    return sender.server.env(sender.name, service)


@contextlib.contextmanager
def overtaken(module: object, sender: Sender, *words: str) -> Iterator[None]:
    """Let a colleague type `env set` just before a command of this module starts to wait."""
    wait = module.wait_for_revision

    def wait_later(*arguments, **options):
        patch.undo()
        env(sender.clone(f"colleague-{sender.name}"), "set", *words)
        return wait(*arguments, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(module, "wait_for_revision", wait_later)
        yield


def record_no_places(patch: pytest.MonkeyPatch) -> None:
    """Let ships record only what release 0.6.0 did."""
    patch.setattr(value_origins, "trace_insertions", lambda *_: None)


def test_a_service_limits_the_change_or_the_others_are_named(laptop: Sender) -> None:
    keys = f"environment: {{{MAIL}, TOKEN: $TOKEN}}"
    ship(laptop, f"{LEAKED}TOKEN=birch-5521\n", web=keys, worker=keys)
    assert "does not change in MAIL_URL of worker" in env(laptop, "set", "SMTP_PASSWORD=fresh-7", "--service", "web")
    assert [seen(laptop, name)["MAIL_URL"] for name in ("web", "worker")] == [
        "smtp://shop:fresh-7@mail",
        "smtp://shop:leaked-1182@mail",
    ]
    assert "changes for worker, too" in env(laptop, "set", "TOKEN=fresh-8", "--service", "web")
    assert seen(laptop, "worker")["TOKEN"] == "fresh-8"


@pytest.mark.parametrize(
    ("keys", "place"),
    [
        ("image: 'registry.test/web:${N}'", "`image` of web"),
        ("ports: ['127.0.0.1:${N}:80']", "`ports` of web"),
        ("build: {context: ., args: [N]}", "`build` of web"),
        ("command: [serve, $INDIRECT]", "`command` of web"),
    ],
)
def test_a_place_that_would_keep_the_old_value_refuses_all(laptop: Sender, keys: str, place: str) -> None:
    ship(laptop, "N=8711\nINDIRECT=x$N\n", web=f"{keys}, environment: [A=$N, 'B=${{B:-1}}']")
    assert f"{place} would keep the old value" in env(laptop, "set", "B=2", "N=2", code=1)
    assert (laptop.server.revision(laptop.name), seen(laptop)) == (1, {"A": "8711", "B": "1"})


def test_a_database_password_changes_its_secret_and_each_text_that_has_it(laptop: Sender) -> None:
    database = "image: registry.test/postgres:17, environment: {POSTGRES_PASSWORD: $PW, POSTGRES_USER: $LOGIN}"
    web = "environment: {DB_DSN: 'postgres://${LOGIN}:${PW}@db/shop'}"
    ship(laptop, "PW=moss-7120\nLOGIN=shop\n", web=web, db=database)
    assert "POSTGRES_USER of the database db must be in the file" in env(laptop, "set", "LOGIN=other", code=1)
    env(laptop, "set", "PW=fern@3310")  # the simulated database has no data yet, and so refuses nothing
    ship(laptop, "PW=moss-7120\nLOGIN=shop\n", web=web, db=database)
    assert seen(laptop, "db")["POSTGRES_PASSWORD"] == "fern@3310"
    assert seen(laptop) == {"DB_DSN": "postgres://shop:fern%403310@db/shop"}


def test_a_stored_value_fills_only_the_variables_of_its_services(laptop: Sender) -> None:
    ship(laptop, "A=1\n", web="environment: [A]", search="environment: [A]")
    env(laptop, "set", "KEY=elm-5512", "--service", "web")
    said = ship(laptop, "A=1\n", web="environment: ['K=${KEY:?}']", search="environment: ['K=${KEY:-none}']")
    assert (seen(laptop)["K"], seen(laptop, "search")) == ("elm-5512", {"K": "none"})
    assert "K of search does not get the stored value of KEY" in said
    assert "also if that is the replaced one" in said
    for web, search in (
        ("command: ['${KEY:?}']", "environment: [A]"),
        ("environment: [A]", "environment: ['K=${KEY:?}']"),
    ):
        assert "a variable is required" in ship(laptop, "A=1\n", code=1, web=web, search=search)


def test_only_a_new_value_of_a_sender_replaces_a_stored_one(laptop: Sender) -> None:
    def ship_level(level: str) -> str:
        return ship(laptop, f"LEVEL={level}\n", web="environment: ['L=$LEVEL']")

    ship_level("first")
    ship_level("second")
    env(laptop, "set", "LEVEL=stored")
    for former in ("second", "first"):
        ship_level(former)
        assert seen(laptop) == {"L": "stored"}
    assert "LEVEL of web comes from the file" in ship_level("third")
    assert seen(laptop) == {"L": "third"}
    env(laptop, "set", "LEVEL=stored")
    ship_level("third")
    assert seen(laptop) == {"L": "stored"}
    assert "value of the last deploy again in L of web" in env(laptop, "rm", "LEVEL")
    assert seen(laptop) == {"L": "third"}


def test_a_leaked_value_does_not_return_when_its_variable_is_renamed(laptop: Sender) -> None:
    ship(laptop, LEAKED, web="environment: {MAIL_KEY: $SMTP_PASSWORD}")
    for value in ("fresh-7731", "fresh-7732"):
        env(laptop, "set", f"SMTP_PASSWORD={value}")
    assert "zlayer env" not in env(laptop, "ls")
    said = ship(laptop, LEAKED, web="environment: {MAIL_KEY: $SMTP_PASSWORD}")
    assert [line.split()[0] for line in said.splitlines() if "zlayer env" in line] == ["kept"]
    ship(laptop, LEAKED, web="environment: {RELAY_SECRET: 'Bearer $SMTP_PASSWORD'}")
    assert seen(laptop) == {"RELAY_SECRET": "Bearer fresh-7732"}


def test_a_built_service_that_does_not_insert_the_name_is_named(laptop: Sender) -> None:
    ship(laptop, LEAKED, web="build: .", relay=f"environment: {{{MAIL}}}")
    assert "does not give MAIL_HOST to web" in env(laptop, "set", "MAIL_HOST=relay")
    assert seen(laptop) == {}


def test_a_rotated_secret_wins_over_an_earlier_stored_value(laptop: Sender, server: Server) -> None:
    ship(laptop, LEAKED, web=f"environment: {{{MAIL}}}")
    env(laptop, "set", "SMTP_PASSWORD=p%40ss", "MAIL_HOST=relay")
    assert seen(laptop) == {"MAIL_URL": "smtp://shop:p%40ss@relay"}
    server.call(server.plane.secrets.put(f"{laptop.name}-mail-url-password", SecretRequest(text="rotated-3")))
    server.call(server.plane.until(lambda: server.plane.deployments.record(laptop.name).revision == 3))
    assert seen(laptop) == {"MAIL_URL": "smtp://shop:rotated-3@relay"}


def test_a_key_that_cannot_store_secrets_keeps_the_slices_of_the_servers_value(laptop: Sender) -> None:
    ship(laptop, LEAKED, web="environment: {MAILER_DSN: 'smtp://shop:${SMTP_PASSWORD}@${MAIL_HOST:-mail}/x'}")
    env(laptop, "set", "MAIL_HOST=relay")
    ci = laptop.clone(f"ci-{laptop.name}", is_deployer=True)
    ci.write({".env": "SMTP_PASSWORD=a-much-longer-value-of-ci-9\n"})
    ci.ship()
    assert seen(laptop) == {"MAILER_DSN": "smtp://shop:leaked-1182@relay/x"}


def test_a_revision_of_an_earlier_client_changes_an_own_secret_or_asks_for_a_ship(laptop: Sender) -> None:
    keys, dotenv = f"environment: {{{MAIL}}}", f"{LEAKED}MAIL_HOST=first\n"
    with pytest.MonkeyPatch.context() as patch:
        record_no_places(patch)
        ship(laptop, dotenv, web=keys)
    env(laptop, "set", "SMTP_PASSWORD=fresh-7731")
    assert "type zlayer ship once" in env(laptop, "set", "MAIL_HOST=relay", "--service", "web", code=1)
    ship(laptop, dotenv, web=keys)
    env(laptop, "set", "MAIL_HOST=relay")
    with pytest.MonkeyPatch.context() as patch:
        record_no_places(patch)
        ship(laptop, dotenv, web=f"{keys}, hostname: other")
    assert seen(laptop) == {"MAIL_URL": "smtp://shop:fresh-7731@relay"}


def test_a_file_is_read_as_by_ship_and_its_unchanged_lines_stay_the_projects(laptop: Sender) -> None:
    dotenv = "ADMIN_TOKEN=$$argon2id$$v=19\nDOMAIN=shop.test\nTAG=1\n"
    ship(laptop, dotenv, web="image: 'registry.test/web:$TAG', env_file: .env")
    laptop.write({"more.env": f"{dotenv}CALLBACK=https://$DOMAIN/cb\n"})
    assert "skipped TAG" in env(laptop, "set", "--from-file", "more.env", "--service", "web")
    assert (seen(laptop)["ADMIN_TOKEN"], seen(laptop)["CALLBACK"]) == ("$argon2id$v=19", "https://shop.test/cb")
    assert list(laptop.server.service(laptop.name).stored_variables) == ["CALLBACK"]


def test_the_list_names_where_a_stored_value_is_inserted(laptop: Sender) -> None:
    ship(laptop, LEAKED, web=f"environment: {{{MAIL}}}")
    env(laptop, "set", "MAIL_HOST=relay")
    listed = env(laptop, "ls")
    assert f"@${{S:{laptop.name}/env/MAIL_HOST}}" in listed
    assert "relay" not in listed
    assert "makes it of SMTP_PASSWORD, MAIL_HOST" in env(laptop, "set", "MAIL_URL=x", code=1)


def test_a_service_keeps_its_variables_with_another_image_until_it_is_a_database(laptop: Sender) -> None:
    ship(laptop, None, web="build: .")
    env(laptop, "set", "FIRST=1")
    assert "web keeps the stored variables FIRST" in ship(laptop, None, web=f"image: {IMAGE}")
    env(laptop, "set", "SECOND=2")
    laptop.server.down(laptop.name)
    assert "keeps the stored" not in ship(laptop, None, web="image: registry.test/web:2")
    assert seen(laptop) == {"FIRST": "1", "SECOND": "2"}
    assert "web loses the stored variables FIRST, SECOND" in ship(laptop, None, web="image: registry.test/redis:7")
    assert seen(laptop) == {}


def test_a_stored_value_that_outlasts_its_line_is_named(laptop: Sender) -> None:
    ship(laptop, "LEVEL=info\n", web="build: ., environment: {LEVEL: '${LEVEL}'}")
    env(laptop, "set", "LEVEL=debug")
    assert f"stays in web. To remove that too: zlayer env rm {laptop.name} LEVEL" in ship(laptop, None, web="build: .")
    assert seen(laptop) == {"LEVEL": "debug"}
    env(laptop, "rm", "LEVEL")
    assert seen(laptop) == {}


def test_a_renamed_deployment_is_told_what_it_would_leave_behind(laptop: Sender) -> None:
    endpoint = f"{{name: web, protocol: http, host: {laptop.name}.test, port: 80, expose: public}}"
    web = f"{QUICK[:-1]}, image: {{name: {IMAGE}}}, env: {{S: $R:key}}, endpoints: [{endpoint}]"
    text = f"version: v1\nexpand: true\nservices:\n  web: {web}, volumes: [{{name: data, target: /data}}]}}\n"
    laptop.write({"old.yaml": f"{text}deployment: {laptop.name}\n", "new.yaml": f"{text}deployment: wiki\n"})
    assert laptop.type("deploy", "old.yaml").code == 0
    env(laptop, "set", "QUEUE=1", "--service", "web")
    assert (
        f"Try: if you have renamed {laptop.name}, keep `deployment: {laptop.name}`: wiki would start without its "
        f"volumes {laptop.name}/data and its variables QUEUE and its generated secrets {laptop.name}/key"
    ) in laptop.type("deploy", "new.yaml").said


def test_a_variable_with_a_former_host_is_named(laptop: Sender, server: Server) -> None:
    def deploy(host: str) -> str:
        endpoint = f"{{name: web, protocol: http, host: {host}, port: 80, expose: public}}"
        web = f"{QUICK[:-1]}, image: {{name: {IMAGE}}}, env: {{BASE_URL: 'http://a.test/'}}, endpoints: [{endpoint}]}}"
        laptop.write({"a.yaml": f"version: v1\ndeployment: {laptop.name}\nservices:\n  web: {web}\n"})
        return laptop.type("deploy", "a.yaml").said

    deploy("a.test")
    env(laptop, "set", "ORIGIN=https://a.test", "OTHER=https://beta.test", "--service", "web")
    warned = [line.split()[1] for line in deploy("b.test").splitlines() if "no longer serves" in line]
    assert warned == ["BASE_URL", "ORIGIN"]


@pytest.mark.parametrize(
    ("later", "code", "said"), [("B=2", 0, "your change of revision 2 is live"), ("A=2", 1, "revision 2 is not live")]
)
def test_an_overtaken_change_says_whether_it_is_live(laptop: Sender, later: str, code: int, said: str) -> None:
    ship(laptop, None, web="build: .")
    with overtaken(variable_rollout, laptop, later):
        assert said in env(laptop, "set", "A=1", code=code)


def test_a_deploy_follows_a_change_of_variables_that_overtakes_it(laptop: Sender, server: Server) -> None:
    ship(laptop, None, web="environment: [A=1]")
    laptop.write({"compose.yaml": f"services: {{web: {{image: {IMAGE}, environment: [A=2]}}}}"})
    with overtaken(deploy_command, laptop, "B=1", "--service", "web"):
        result = laptop.type("deploy", "zlayer.yaml")
    assert (result.code, seen(laptop)) == (0, {"A": "2", "B": "1"}), result.said


def test_a_rotation_keeps_a_pause_and_another_service_still_gets_its_change(laptop: Sender, server: Server) -> None:
    ship(laptop, "TOKEN=birch-5521\n", web="environment: [TOKEN]", worker="environment: [A=1]")
    spec = server.read(lambda: server.plane.deployments.record(laptop.name).spec)
    stuck = replace(spec.services["web"], image=replace(spec.services["web"].image, name="registry.test/stuck:1"))
    server.call(server.plane.admission.admit(replace(spec, services=spec.services | {"web": stuck})))

    def has_rollout(revision: int) -> bool:
        return server.plane.cache.find(server.plane.tables.rollouts, laptop.name, "web").value.revision == revision

    server.call(server.plane.until(lambda: has_rollout(2)))
    assert laptop.type("rollout", "pause", f"{laptop.name}/web").code == 0
    server.call(server.plane.secrets.put(f"{laptop.name}-token", SecretRequest(text="rotated-1")))
    server.call(server.plane.until(lambda: has_rollout(3)))
    assert "worker is ready" in env(laptop, "set", "QUEUE=slow", "--service", "worker")
    assert server.call(server.plane.admission.resume_rollout(laptop.name)) == ("web",)


def test_mistakes_are_named_without_their_value(laptop: Sender) -> None:
    ship(laptop, None, web="build: .")
    assert "stored as text" in env(laptop, "set", "DB=${URL:db}", "MAIL_KEY=1")
    assert "has a dot" in env(laptop, "set", "spring.profiles.active=prod", code=2)
    unnamed = laptop.type("env", "set", "KEY=marmot/1", "B=1")
    assert ("name is missing" in unnamed.said, "marmot" in unnamed.said) == (True, False)
    assert f"zlayer secret rotate {laptop.name}/env/MAIL_KEY" in laptop.type("secret", "rotate", "MAIL_KEY").said


def test_a_production_file_keeps_its_settings_and_quoted_text(laptop: Sender, server: Server) -> None:
    web = f"{QUICK[:-1]}, image: {{name: {IMAGE}}}}}"
    laptop.write({"a.yaml": f"version: v1\ndeployment: {laptop.name}\nservices:\n  web: {web}"})
    assert laptop.type("deploy", "a.yaml").code == 0
    lines = ["DEBUG=False", "ALLOWED_HOSTS=shop.example.com,localhost", r"K='a\$b'", r'L="a\$b"', "API=localhost:80"]
    laptop.write({"prod.env": "\n".join(lines)})
    env(laptop, "set", "--from-file", "prod.env", "--service", "web")
    assert seen(laptop) == {"DEBUG": "False", "ALLOWED_HOSTS": "shop.example.com,localhost", "K": r"a\$b", "L": "a$b"}


NESTED = "SMTP_PASSWORD=first-0071\nMAIL_URL=smtp://shop:${SMTP_PASSWORD}@mail\n"


@pytest.mark.parametrize("is_pasted", [True, False])
def test_a_name_changes_inside_a_stored_value_that_was_made_of_it(laptop: Sender, is_pasted: bool) -> None:
    ship(laptop, NESTED, web="environment: [MAIL_URL]")
    laptop.write({"new.env": NESTED.replace("first-0071", "leaked-1182").replace("@mail", "@relay")})
    env(laptop, "set", *(("--from-file", "new.env") if is_pasted else ("MAIL_URL=smtp://shop:first-0071@relay",)))
    for value in ("fresh-7731", "fresh-7732"):
        env(laptop, "set", f"SMTP_PASSWORD={value}")
        assert seen(laptop) == {"MAIL_URL": f"smtp://shop:{value}@relay"}
        ship(laptop, NESTED, web="environment: [MAIL_URL]")
        assert seen(laptop) == {"MAIL_URL": f"smtp://shop:{value}@relay"}


def test_a_stored_address_follows_the_password_of_its_database(laptop: Sender) -> None:
    database = "image: registry.test/postgres:17, environment: [POSTGRES_PASSWORD]"
    dotenv = "POSTGRES_PASSWORD=moss-7120\nSOURCE=postgres://shop:${POSTGRES_PASSWORD}@db/shop\n"
    ship(laptop, dotenv, web="environment: [SOURCE]", db=database)
    env(laptop, "set", "SOURCE=postgres://shop:moss-7120@db/shop?connect_timeout=5")
    env(laptop, "set", "POSTGRES_PASSWORD=fern@3310")
    assert seen(laptop) == {"SOURCE": "postgres://shop:fern%403310@db/shop?connect_timeout=5"}


def test_a_stored_value_without_the_inner_one_is_named_and_can_be_set_with_it(laptop: Sender) -> None:
    ship(laptop, NESTED, web="environment: [MAIL_URL]")
    env(laptop, "set", "MAIL_URL=smtp://shop:leaked-1182@relay/first-0071")
    said = env(laptop, "set", "SMTP_PASSWORD=fresh-7731", code=1)
    assert f"zlayer env set {laptop.name} SMTP_PASSWORD MAIL_URL" in said
    assert laptop.server.revision(laptop.name) == 2
    env(laptop, "set", "SMTP_PASSWORD=fresh-7731", "MAIL_URL=smtp://shop:fresh-7731@relay")
    assert seen(laptop) == {"MAIL_URL": "smtp://shop:fresh-7731@relay"}


@pytest.mark.parametrize("how", ["variable", "name", "both", "rotate"])
@pytest.mark.parametrize("service", ["web", "renamed"])
def test_a_replaced_value_follows_its_name_to_another_secret(laptop: Sender, how: str, service: str) -> None:
    server, dotenv = laptop.server, "APP_KEY=leaked-3304\n"
    ship(laptop, dotenv, web="environment: {SECRET_KEY_BASE: $APP_KEY}")
    if how == "both":
        env(laptop, "set", "APP_KEY=leaked-3305")
    if how == "rotate":
        server.call(server.plane.secrets.put(f"{laptop.name}-secret-key-base", SecretRequest(text="fresh-9953")))
        server.call(server.plane.until(lambda: server.plane.deployments.record(laptop.name).revision == 2))
    else:
        env(laptop, "set", f"{'APP_KEY' if how == 'name' else 'SECRET_KEY_BASE'}=fresh-9953")
    renamed = {service: "environment: {RAILS_SECRET: $APP_KEY, HEADER_TOKEN: 'Bearer $APP_KEY'}"}
    for _ in range(2):
        ship(laptop, dotenv, **renamed)
        assert seen(laptop, service) == {"RAILS_SECRET": "fresh-9953", "HEADER_TOKEN": "Bearer fresh-9953"}
    for _ in range(2):
        ship(laptop, "APP_KEY=newer-1064\n", **renamed)
        assert seen(laptop, service) == {"RAILS_SECRET": "newer-1064", "HEADER_TOKEN": "Bearer newer-1064"}


REDIS = "image: 'registry.test/redis:7', command: '--requirepass ${REDIS_AUTH:-myredissecret}'"


def test_a_copy_of_an_official_image_gets_its_password_from_a_secret(
    laptop: Sender, monkeypatch: pytest.MonkeyPatch
) -> None:
    services = {"web": "environment: [REDIS_AUTH]", "redis": REDIS}
    with monkeypatch.context() as patch:
        patch.setattr(image_facts, "_inspect", lambda *_: mock.Mock(entrypoint=["docker-entrypoint.sh"], ports=[]))
        ship(laptop, "REDIS_AUTH=leaked-2293\n", **services)
    env(laptop, "set", "REDIS_AUTH=fresh-8842")
    ship(laptop, "REDIS_AUTH=leaked-2293\n", **services)  # by a sender who cannot inspect the image
    redis = laptop.server.service(laptop.name, "redis")
    assert redis.command.words == ("sh", "-c", 'exec docker-entrypoint.sh --requirepass "$ARG_PASSWORD"')
    assert (seen(laptop), seen(laptop, "redis")) == ({"REDIS_AUTH": "fresh-8842"}, {"ARG_PASSWORD": "fresh-8842"})


def test_a_password_that_stays_in_a_command_is_named_and_its_change_is_protected(laptop: Sender) -> None:
    services = {"web": "environment: [REDIS_AUTH]", "redis": REDIS}
    assert "every reader sees a password in `command`" in ship(laptop, "REDIS_AUTH=leaked-2293\n", **services)
    assert "then repeat this command" in env(laptop, "set", "REDIS_AUTH=fresh-8842", code=1)
    ship(laptop, "REDIS_AUTH=fresh-8842\n", **services)
    env(laptop, "set", "REDIS_AUTH=fresh-8842")
    assert "stored value" not in ship(laptop, "REDIS_AUTH=fresh-8842\n", **services)
    said = ship(laptop, "REDIS_AUTH=leaked-2293\n", code=1, **services)
    assert f"zlayer secret rm {laptop.name}/env/REDIS_AUTH" in said
    assert seen(laptop) == {"REDIS_AUTH": "fresh-8842"}
    laptop.server.call(laptop.server.plane.secrets.remove(f"{laptop.name}/env/REDIS_AUTH"))
    assert f"zlayer rollout undo {laptop.name} --to" in ship(laptop, "REDIS_AUTH=leaked-2293\n", code=1, **services)
    assert laptop.type("rollout", "undo", laptop.name, "--to", "1", "--yes").code == 0
    ship(laptop, "REDIS_AUTH=leaked-2293\n", **services)
    assert seen(laptop) == {"REDIS_AUTH": "leaked-2293"}


@pytest.mark.parametrize(("image", "code"), [("build: .", 0), (f"image: {IMAGE}", 1)])
def test_a_mistyped_name_gets_the_similar_one(laptop: Sender, image: str, code: int) -> None:
    ship(laptop, LEAKED, web=f"{image}, environment: {{{MAIL}}}")
    assert "you mean SMTP_PASSWORD?" in env(laptop, "set", "SMTP_PASWORD=fresh-7731", code=code)


def test_a_stored_value_also_follows_a_change_by_the_name_of_a_variable(laptop: Sender) -> None:
    ship(laptop, NESTED, web="environment: [MAIL_URL, RELAY_SECRET=$SMTP_PASSWORD]")
    env(laptop, "set", "MAIL_URL=smtp://shop:first-0071@relay")
    env(laptop, "set", "RELAY_SECRET=fresh-7731")
    assert seen(laptop) == {"MAIL_URL": "smtp://shop:fresh-7731@relay", "RELAY_SECRET": "fresh-7731"}


@pytest.mark.parametrize(
    ("first", "dotenv", "keys", "place"),
    [
        ("[APP_KEY]", "NEW_KEY=leaked-9003", "environment: [NEW_KEY]", "NEW_KEY of web"),
        ("[APP_KEY]", "N=leaked-9003", "environment: ['U=https://a:${N}@b']", "U of web"),
        ("[APP_KEY]", "APP_KEY=leaked-9003", "environment: [APP_KEY], command: 'run --key $APP_KEY'", "`command`"),
        ("[APP_KEY]", "APP_KEY=leaked-9003", "command: 'run --key=$APP_KEY'", "`command` of web"),
        ("[APP_KEY]", "", "environment: [NOTE=leaked-9003]", "NOTE of web"),
        ("['A_TOKEN=Bearer $APP_KEY']", "N=leaked-9003", "environment: ['A_TOKEN=Bearer $N']", "A_TOKEN of web"),
    ],
)
def test_a_replaced_value_is_refused_under_any_name_and_in_any_place(
    laptop: Sender, first: str, dotenv: str, keys: str, place: str
) -> None:
    ship(laptop, "APP_KEY=leaked-9003\n", web=f"environment: {first}")
    env(laptop, "set", "APP_KEY=fresh-9003")
    said = ship(laptop, f"{dotenv}\n", code=1, web=keys)
    assert ("former value" in said, place in said, "leaked" in said) == (True, True, False), said
    assert laptop.server.revision(laptop.name) == 2
    ship(laptop, f"{dotenv}\n".replace("leaked", "fresh"), web=keys.replace("leaked", "fresh"))


def test_an_operator_can_return_to_a_replaced_value(laptop: Sender) -> None:
    ship(laptop, "APP_KEY=leaked-9003\n", web="environment: [APP_KEY]")
    env(laptop, "set", "APP_KEY=fresh-9003")
    keys = "environment: [APP_KEY], command: 'run --key $APP_KEY'"
    assert f"zlayer env set {laptop.name} APP_KEY" in ship(laptop, "APP_KEY=leaked-9003\n", code=1, web=keys)
    env(laptop, "set", "APP_KEY=leaked-9003")
    ship(laptop, "APP_KEY=leaked-9003\n", web=keys)


def test_a_replaced_value_is_refused_after_down(laptop: Sender) -> None:
    ship(laptop, "APP_KEY=leaked-9003\n", web="environment: [APP_KEY]")
    env(laptop, "set", "APP_KEY=fresh-9003")
    laptop.server.down(laptop.name)
    compose = f"services: {{web: {{image: {IMAGE}, environment: [NEW_KEY]}}}}"
    laptop.write({".env": "NEW_KEY=leaked-9003\n", "compose.yaml": compose})
    commit_all(laptop.path)
    assert "former value" in laptop.ship("--yes", code=1)


SHARING = {
    "web": "environment: [REDIS_URI]",
    "redis": "image: 'registry.test/redis:7', command: 'redis-server --requirepass $REDIS_PASSWORD'",
}
SHARED = "REDIS_URI=redis://default:leaked-3981@redis:6379\nREDIS_PASSWORD=leaked-3981\n"


@pytest.fixture
def official_redis(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(image_facts, "_inspect", lambda *_: mock.Mock(entrypoint=["docker-entrypoint.sh"], ports=[]))


@pytest.mark.usefixtures("official_redis")
def test_a_shared_password_is_protected_after_the_advised_ship(laptop: Sender) -> None:
    ship(laptop, SHARED, **SHARING)
    assert "then repeat this command" in env(laptop, "set", "REDIS_PASSWORD=fresh-4444", code=1)
    ship(laptop, SHARED.replace("leaked-3981", "fresh-4444"), **SHARING)
    assert "no ship brings a former one back" in env(laptop, "set", "REDIS_PASSWORD=fresh-4444")
    ship(laptop, SHARED, **SHARING)
    assert seen(laptop) == {"REDIS_URI": "redis://default:fresh-4444@redis:6379"}
    assert list(seen(laptop, "redis").values()) == ["fresh-4444"]


@pytest.mark.usefixtures("official_redis")
def test_a_file_with_a_changed_password_that_is_skipped_fails(laptop: Sender) -> None:
    ship(laptop, SHARED, **SHARING)
    laptop.write({"same.env": SHARED, "new.env": SHARED.replace("leaked-3981", "fresh-4444")})
    env(laptop, "set", "--from-file", "same.env")
    said = env(laptop, "set", "--from-file", "new.env", code=1)
    assert f"zlayer env set {laptop.name} REDIS_PASSWORD" in said
    assert ("nothing has changed" in said, "fresh-4444" in said) == (False, False)
