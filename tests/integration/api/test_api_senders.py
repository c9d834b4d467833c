"""Source comes from the sender; data and secrets belong to the server."""

import itertools
import json
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import msgspec
import pytest
from rig.cli.git import commit_all, git
from rig.cli.team import DOTENV, IMAGE, PASSWORDS, SUBMIT, Sender, Server, compose, start, state

from zlayer.cli.ship import compose_source, deployment_file, image_builds, orders
from zlayer.client import ApiError, Client
from zlayer.model.security.secrets import SecretRequest

pytestmark = pytest.mark.root

_numbers = itertools.count()


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with Server(tmp_path_factory.mktemp("node")) as started:
        yield started


@pytest.fixture
def laptop(server: Server, tmp_path: Path) -> Sender:
    sender = Sender(server, tmp_path / "laptop", f"shop{next(_numbers)}")
    sender.write({".gitignore": "*.env*\n*.local\ndist/\n"})
    return sender


def read_origins(sender: Sender) -> str:
    return sender.server.call(sender.server.plane.get(f"/api/v1/deployments/{sender.name}/origins")).body.decode()


def forget_origins(sender: Sender) -> None:
    """Make the only revision one of release 0.3.0."""
    server, plane, table = sender.server, sender.server.plane, sender.server.plane.tables.revisions
    server.call(plane.until(lambda: plane.deployments.get(sender.name).is_settled))
    [record] = server.read(lambda: [one for one in plane.cache.snapshot(table).values() if one.key[0] == sender.name])
    older = table.op_put(record.key, msgspec.structs.replace(record.value, origins=None, sender=None))
    server.call(plane.cache.write(plane.tables, (), (older,)))


def add_environments(laptop: Sender) -> None:
    text = (laptop.path / "zlayer.yaml").read_text()
    laptop.write({"zlayer.yaml": text + "environments: {staging: {}, preview: {}}"})
    commit_all(laptop.path)
    laptop.ship()


@pytest.mark.parametrize(
    ("keys", "dotenv", "rest"),
    [
        (
            "env_file: .env",
            "URL=postgres://a:hidden-1@db/a\nA_KEY='hidden $2'\nTEXT='$S:x ${S:y}'\nHOME=/app\nBARE",
            "",
        ),
        ("environment: ['DSN=${USER}:${PW}@${HOST}', PW]", "USER=ann\nPW=hidden\nHOST=db", ""),
        ("environment: {URL: 'pg://${U}:${X}@db', PASSWORD: $X, U: $U}", "U=ann\nX=hidden%40a", ""),
        ("environment: {URL: 'postgres://postgres:${PASSWORD}@db'}", "PASSWORD=postgres", ""),
        ("environment: {URL: '${BASE:?}/shop'}", "PW=hidden\nBASE=pg://a:${PW}@db\nUNUSED=hidden-2", ""),
        ("command: [sh, -c, 'serve --password ${PW} --url ${URL}']", "PW=hidden\nURL=pg://a:hidden-3@db", ""),
        ("labels: {a: $TOKEN}, environment: {TOKEN: $TOKEN}, mem_limit: $MEM", "TOKEN=shown-4711\nMEM=512mb", ""),
        ("configs: [c]", "TOKEN=hidden-4711", "configs: {c: {content: 'token = ${TOKEN}'}}"),
        ("secrets: [s, f]", "X=hidden", "secrets: {s: {environment: X}, f: {file: a.local}}"),
        ("configs: [c], volumes: ['./a.local:/a:ro']", "A=1", "configs: {c: {file: a.local}}"),
        ("profiles: [live]", "COMPOSE_PROFILES=live", ""),
    ],
)
def test_a_fresh_clone_changes_nothing_and_gets_no_secret(laptop: Sender, keys: str, dotenv: str, rest: str) -> None:
    start(laptop, keys, {".env": dotenv, "a.local": "text"}, rest)
    before, ci = state(laptop), laptop.clone("ci", is_deployer=True)
    assert "hidden" not in read_origins(laptop)
    for sender in (ci, ci, laptop):
        said = sender.ship()
        assert state(laptop) == before, said


def test_ci_uses_a_kept_secret_in_a_new_place_or_says_why_it_cannot(laptop: Sender, server: Server) -> None:
    start(laptop)
    ci = laptop.clone("ci", is_deployer=True)
    ci.write(compose(PASSWORDS, f"  worker: {{image: '{IMAGE}', environment: {{Q: 'amqp://b:${{PASSWORD}}@mq'}}}}"))
    assert "changes   variables LEVEL (shell)" in ci.ship(exported={"LEVEL": "own"})
    assert server.env(ci.name, "worker") == {"Q": "amqp://b:moss-7120@mq"}
    ci.write(compose(f"{PASSWORDS}, labels: {{a: $TOKEN}}"))
    assert "the value of TOKEN is needed here" in ci.ship(code=1)
    ci.write(compose("environment: {A: $NEW_PASSWORD}"))
    assert "NEW_PASSWORD would be empty" in ci.ship(code=1)


def test_an_empty_password_inside_the_dotenv_is_kept(laptop: Sender) -> None:
    start(laptop, "env_file: .env", {".env": "PW=moss-7120\nURL=pg://a:${PW}@db"})
    before = state(laptop)
    laptop.write({".env": "PW=\nURL=pg://a:${PW}@db"})
    assert "the server's PW: no value here. To remove one" in laptop.ship()
    assert state(laptop) == before


def test_a_new_value_does_not_reach_a_kept_variable_with_the_same_secret(laptop: Sender) -> None:
    start(laptop, files={".env": "TOKEN=same-4711\nPASSWORD=same-4711"})
    before, ci = state(laptop), laptop.clone("ci")
    ci.ship(exported={"TOKEN": "same-4711"})
    assert "value of PASSWORD" in ci.ship(exported={"TOKEN": "other-4711"}, code=1)
    assert state(laptop) == before


def test_files_of_git_always_apply(laptop: Sender, server: Server) -> None:
    files = {"vars": "A=1\nKEY=k-4711", "www/a/b": "1", "www/c": "1", "www/dist/d": "1", "www/e.local": "1"}
    start(laptop, "env_file: vars, volumes: ['./www:/www:ro']", files)
    ci = laptop.clone("ci", is_deployer=True)
    git(ci.path, "rm", "-r", "www/a")
    for text in "234":
        ci.write({"vars": "", "www/c": text, ".zlayerignore": "www/e.local"})
        ci.ship()
    assert (server.env(ci.name), server.files(ci.name, "/www")) == ({}, {"c": "4", "dist/d": "1"})
    assert len(server.call(server.plane.images.inspect(server.service(ci.name).volumes[0].image))[2]) == 3


def test_a_revision_without_origins_refuses_a_sender_who_lacks_a_source(laptop: Sender, server: Server) -> None:
    start(laptop, f"{PASSWORDS}, env_file: web.env, volumes: ['./dist:/www:ro']", {"web.env": "A=1", "dist/a": "1"})
    forget_origins(laptop)
    before, ci = state(laptop), laptop.clone("ci")
    assert "passwords would be empty" in ci.ship("--yes", code=1)
    for files in ({".env": "", "web.env": "A=1"}, {".env": DOTENV, "web.env": ""}):
        ci.write(files)
        assert "web would lose the value of" in ci.ship("--yes", code=1)
    ci.write({"web.env": "A=1"})
    ci.ship()
    laptop.clone("next").ship()
    assert state(laptop) == before


def test_an_environment_keeps_its_own_values_and_inherits_none(laptop: Sender, server: Server) -> None:
    start(laptop)
    laptop.write(
        {"zlayer.yaml": (laptop.path / "zlayer.yaml").read_text() + "environments: {staging: {}, preview: {}}"}
    )
    commit_all(laptop.path)
    ci = laptop.clone("ci")
    ci.ship()
    for name, words in (("staging", ("--env", "staging")), ("preview-try", ("--preview", "try"))):
        own = f".env.{name.removesuffix('-try')}"
        assert own in ci.ship(*words, code=1)
        laptop.write({own: "TOKEN=own-1\nPASSWORD=own-2"})
        laptop.ship(*words)
        laptop.write({own: None})
        for sender in (ci, laptop):
            sender.ship(*words)
            assert server.env(f"{ci.name}-{name}") == {
                "API_TOKEN": "own-1",
                "URL": "postgres://a:own-2@db/a",
                "LEVEL": "low",
            }


def test_a_terminal_is_asked_before_a_secret_is_replaced(laptop: Sender, server: Server) -> None:
    start(laptop)
    before = state(laptop)
    said = laptop.ship(exported={"TOKEN": "personal-1"}, answers="n\n", code=1)
    assert f"Replace the server's value of {laptop.name}-api-token (shell)?" in said
    assert state(laptop) == before
    laptop.ship(exported={"TOKEN": "personal-1"}, answers="y\n")
    assert server.env(laptop.name)["API_TOKEN"] == "personal-1"
    assert f"zlayer env set {laptop.name} TOKEN" in laptop.ship(code=1)
    assert laptop.type("env", "set", laptop.name, "TOKEN=birch-5521").code == 0
    laptop.ship()
    assert server.env(laptop.name)["API_TOKEN"] == "birch-5521"


def test_a_setting_with_the_name_of_a_key_can_be_changed_back(laptop: Sender, server: Server) -> None:
    first = {"AUTH_MODE": "password", "TOKEN_TTL_KEY": "3600", "NEXTAUTH_URL": "https://a.test/auth"}
    second = {"AUTH_MODE": "oidc", "TOKEN_TTL_KEY": "7200", "NEXTAUTH_URL": "https://b.test/auth"}
    for values in (first, second, first):
        laptop.write(compose("env_file: .env") | {".env": "".join(f"{key}={one}\n" for key, one in values.items())})
        laptop.ship("--yes")
        assert server.env(laptop.name) == values


def test_a_replaced_key_stays_replaced_after_its_line_was_removed(laptop: Sender, server: Server) -> None:
    laptop.write(compose("env_file: .env") | {".env": "SLACK_WEBHOOK=https://hooks.test/leaked-1182\n"})
    laptop.ship("--yes")
    for dotenv in ("SLACK_WEBHOOK=https://hooks.test/fresh-7731\n", "LEVEL=1\n"):
        laptop.write({".env": dotenv})
        laptop.ship("--yes")
    assert "SLACK_WEBHOOK" not in server.env(laptop.name)
    laptop.write({".env": "SLACK_WEBHOOK=https://hooks.test/leaked-1182\n"})
    assert "has a former value" in laptop.ship("--yes", code=1)
    secret = f"{laptop.name}-slack-webhook"
    server.call(server.plane.secrets.put(secret, SecretRequest(text="https://hooks.test/leaked-1182")))
    laptop.ship("--yes")
    assert server.env(laptop.name)["SLACK_WEBHOOK"].endswith("leaked-1182")


def test_a_site_keeps_its_login_when_a_checkout_lacks_the_deployment_file(laptop: Sender) -> None:
    endpoint = {"name": "web", "protocol": "http", "host": "club.test", "expose": "public", "allow": ["192.0.2.7"]}
    file = {"version": "v1", "deployment": laptop.name, "services": {"web": {"static": ".", "endpoints": [endpoint]}}}
    laptop.write({"index.html": "members", "zlayer.yaml": json.dumps(file)})
    laptop.ship("--yes")
    laptop.write({"zlayer.yaml": None})
    assert "has a login or another access rule" in laptop.ship("--yes", code=1)


def test_a_replaced_key_in_a_command_returns_only_by_the_undo_of_its_revision(laptop: Sender, server: Server) -> None:
    def ship(key: str, version: int, code: int = 0) -> str:
        keys = f"command: [run, '${{HOOK_KEY}}', '{version}']"
        laptop.write(compose(keys) | {".env": f"HOOK_KEY={key}\n"})
        said = laptop.ship("--yes", code=code)
        server.call(server.plane.until(lambda: server.plane.deployments.get(laptop.name).is_settled))
        return said

    def undo(*words: str) -> tuple[int, str]:
        code = laptop.type("rollout", "undo", laptop.name, *words).code
        return code, server.service(laptop.name).command.args[1]

    ship("leaked-1182", 1)
    ship("fresh-7731", 1)
    assert undo() == (0, "leaked-1182")
    ship("fresh-7731", 1)
    ship("fresh-7731", 2)
    assert "`command` of web would get it back" in ship("leaked-1182", 3, code=1)
    assert undo("--to", "1") == (2, "fresh-7731")
    assert undo("--to", "1", "--yes") == (0, "leaked-1182")


def test_a_rotated_secret_stays_after_many_rotations(laptop: Sender, server: Server) -> None:
    start(laptop)
    for number in range(25):
        server.call(server.plane.secrets.put(f"{laptop.name}-api-token", SecretRequest(text=f"rotated-{number}")))
    assert "has replaced your value" in laptop.ship()
    assert server.env(laptop.name)["API_TOKEN"] == "rotated-24"


def test_a_deployer_cannot_compare_a_secret_or_read_other_origins(laptop: Sender, server: Server) -> None:
    start(laptop)
    ci = laptop.clone("ci", is_deployer=True)
    assert len({ci.type("plan", "zlayer.yaml", exported={"TOKEN": one}) for one in ("birch-5521", "wrong-5521")}) == 1
    body = {"spec": "", "secrets": {f"{ci.name}-api-token": "birch-5521"}}
    assert server.call(server.remote.request("POST", "/api/v1/plan", body, token=ci.token)).status == 403
    for rights, route in itertools.product(
        (("reader",), ("deployer", "other")), ("origins", "sent-files", "mounted-volumes")
    ):
        token = server.call(server.remote.token(*rights))
        assert server.call(server.remote.get(f"/api/v1/deployments/{ci.name}/{route}", token)).status == 403


def test_all_commands_plan_the_same_changes(laptop: Sender) -> None:
    start(laptop, f"{PASSWORDS}, volumes: ['./a:/a:ro']", {"a": "1"})
    laptop.write({".env": "TOKEN=new-1\nPASSWORD=moss-7120\nLEVEL=new", "a": "2"})
    wanted = ["files ./a", "variables LEVEL (.env)", f"secrets {laptop.name}-api-token (.env)"]
    for words in ("plan", "ship --dry-run", "deploy --dry-run", "deploy --detach", "ship --detach"):
        said = laptop.type(*words.split(), "zlayer.yaml").said
        assert re.findall("^changes +(.*)", said, re.MULTILINE) == wanted, said
        assert re.search(rf"target +{laptop.name} on https://127.0.0.1:\d+, commit \w+\+changes", said)
        assert "new-1" not in said
        laptop.server.call(laptop.server.plane.admission.undo(laptop.name, to=1))


def test_two_passwords_make_one_revision_or_none(laptop: Sender, server: Server) -> None:
    start(laptop)
    before = state(laptop)
    laptop.write({".env": "TOKEN=new-1\nPASSWORD=new-2"})

    def grant(request: str, **change: tuple[str]) -> None:
        if request == SUBMIT:
            server.call(server.plane.secrets.put(f"{laptop.name}-url-password", SecretRequest(**change)))

    assert "could read the password" in laptop.ship(before=lambda request: grant(request, grant=("other",)), code=1)
    assert state(laptop) == before
    grant(SUBMIT, revoke=("other",))
    laptop.ship()
    assert (server.revision(laptop.name), [*server.secrets(laptop.name).values()]) == (2, [2, 2])


def test_a_slow_ship_names_the_later_one_and_an_older_commit_only_warns(laptop: Sender) -> None:
    start(laptop)
    colleague = laptop.clone("colleague")
    colleague.write(compose(f"{PASSWORDS}, hostname: fixed"))
    commit_all(colleague.path)
    said = laptop.ship(before=lambda request: request == SUBMIT and colleague.ship(), code=1)
    assert re.search(rf"colleague.* has deployed {laptop.name} revision 2 \(\w+\) meanwhile", said)
    assert "which yours does not contain" in laptop.ship()
    assert "warning" not in colleague.ship()


@pytest.mark.parametrize(("dotenv", "code"), [(DOTENV, 0), (DOTENV.replace("high", "new"), 1)])
def test_a_ship_replaces_one_that_began_earlier_unless_its_kept_values_are_outdated(
    laptop: Sender, dotenv, code
) -> None:
    start(laptop)
    ci, plane = laptop.clone("ci"), laptop.server.plane
    laptop.write({".env": dotenv, **compose(f"{PASSWORDS}, hostname: early")})
    laptop.type("plan", "zlayer.yaml")
    early = json.loads(laptop.bodies[-1])
    ci.ship(before=lambda one: one == SUBMIT and ci.server.call(plane.request(*SUBMIT.split(), early)), code=code)
    assert ci.server.revision(ci.name) == 3 - code


def test_a_program_deploys_a_project_without_output(laptop: Sender, capsys: pytest.CaptureFixture[str]) -> None:
    laptop.write({**compose(f"{PASSWORDS}, dns: 192.0.2.9, volumes: ['./a:/a:ro']"), ".env": DOTENV, "a/b": "1"})
    with laptop.at_home({}), Client(laptop.transport()) as client:
        client.deploy("compose.yaml")
        with pytest.raises(ApiError) as refusal:
            client.deploy(b"version: v1\ndeployment: shop\nservices: {web: {source: 1}}")
    assert refusal.value.details
    assert (laptop.server.files(laptop.name, "/a"), laptop.server.env(laptop.name)["API_TOKEN"]) == (
        {"b": "1"},
        "birch-5521",
    )
    assert capsys.readouterr() == ("", "")


def test_a_remark_is_printed_once(laptop: Sender) -> None:
    said = start(laptop, "dns: 192.0.2.9, volumes: ['./nginx.conf:/etc/nginx.conf']", {"nginx.conf": "a"})
    assert all(text in said for text in ("left out", "add `:ro`", "In zlayer.yaml: `services: {web: {backup"))
    laptop.write({"compose.override.yml": "services: {}"})
    assert "compose.override.yml is not in `compose`" in laptop.ship()
    assert [line.split()[0] for line in laptop.ship().splitlines()] == ["target", laptop.name]


def test_errors_about_a_second_file_name_compose_file(laptop: Sender) -> None:
    override = "services: {web: {hostname: %s}}"
    laptop.write({"compose.prod.yaml": override % "prod", "compose.override.yaml": override % "dev"})
    assert "COMPOSE_FILE=" in laptop.ship("compose.prod.yaml", code=1)
    assert "COMPOSE_FILE=" in laptop.ship("-f", "compose.prod.yaml", code=2)


@pytest.mark.parametrize(
    ("choice", "hostname"),
    [
        ({"answers": "\n\ny\n"}, "override"),
        ({"answers": "\nn\n"}, "base"),
        ({"exported": {"COMPOSE_FILE": "compose.yaml:compose.override.yaml"}}, "override"),
        ({"exported": {"COMPOSE_FILE": "compose.yaml"}}, "base"),
    ],
)
def test_the_user_chooses_once_whether_an_ignored_override_applies(laptop: Sender, choice, hostname: str) -> None:
    override = {"compose.override.yaml": "services: {web: {hostname: override}}", ".gitignore": "*override*"}
    laptop.write(compose("hostname: base") | override)
    commit_all(laptop.path)
    assert laptop.ship("--yes", code=1).count("COMPOSE_FILE=compose.yaml") == 2
    assert (laptop.server.revision(laptop.name), (laptop.path / "zlayer.yaml").exists()) == (0, False)
    laptop.ship(**choice)
    laptop.ship()
    assert (laptop.server.revision(laptop.name), laptop.server.service(laptop.name).hostname) == (1, hostname)


@pytest.mark.parametrize("command", ["ship", "deploy"])
def test_a_compose_file_in_a_subfolder_mounts_the_repositorys_files(laptop: Sender, command: str) -> None:
    text = compose("volumes: ['../public:/www:ro']", f"name: {laptop.name}")["compose.yaml"]
    laptop.write({"docker/compose.yaml": text})
    commit_all(laptop.path)
    for picture in ("\0", "\0\0"):
        laptop.write({"public/at 9.41\u202fAM.png": picture})
        assert laptop.type(command, "docker/compose.yaml", "--detach").code == 0
        assert laptop.server.files(laptop.name, "/www") == {"at 9.41\u202fAM.png": picture}
    assert (laptop.path / "zlayer.yaml").exists() == (command == "ship")


@pytest.mark.parametrize("keys", ["", "volumes: ['data:/data']"])
def test_a_script_does_not_replace_another_project_that_has_data(laptop: Sender, server: Server, keys: str) -> None:
    words = ("deploy", "compose.yaml", "--detach")
    laptop.write(compose(keys, f"  worker: {{image: '{IMAGE}'}}"))
    commit_all(laptop.path)
    assert laptop.type(*words).code == 0
    other, ci = Sender(server, laptop.home.with_name("other"), laptop.name), laptop.clone("ci")
    for sender in (other, ci):
        sender.write(compose(keys))
    result = other.type(*words)
    assert (result.code, "from another folder" in result.said) == (2 if keys else 0, True)
    assert ci.type(*words).code == 0


def test_an_image_that_cannot_be_built_causes_a_question_or_a_warning(laptop: Sender) -> None:
    laptop.write(compose("build: {context: ., network: host}"))
    assert f"Pull {IMAGE} from its registry instead?" in laptop.ship(answers="\nn\n", code=1)
    assert "only if you have built and pushed it" in laptop.ship()


def test_a_service_without_an_image_runs_one_that_was_pushed(laptop: Sender, server: Server) -> None:
    start(laptop, "volumes: ['./a:/a:ro']", {"a": "1"})
    other = Sender(server, laptop.home, f"{laptop.name}b")
    other.write({"compose.yaml": "services: {web: {hostname: a}}"})
    server.call(server.plane.images.name(f"{other.name}-web", server.service(laptop.name).volumes[0].digest))
    assert "warning: the service web has neither" in other.ship()


def test_build_arguments_follow_compose_and_none_is_lost(laptop: Sender, monkeypatch: pytest.MonkeyPatch) -> None:
    built = []

    def build(_, source):
        [(spec, services)] = orders.shared_builds(source.parse())
        built.append(orders.make_order("web", spec, source.folder, (), laptop.home, source.values.variables).args)
        return dict.fromkeys(services, IMAGE)

    monkeypatch.setattr(image_builds.ImageBuilds, "build_and_send", build)
    keys = "build: {context: ., args: [UNSET, EMPTY=$NONE, LEVEL, TOKEN, VERSION]}"
    start(laptop, keys, {"Dockerfile": "FROM scratch"}, f"  worker: {{image: '{IMAGE}'}}", exported={"VERSION": "1"})
    ci = laptop.clone("ci")
    assert "TOKEN is not set" in ci.ship(exported={"VERSION": "1", "TOKEN": ""}, code=1)
    assert "VERSION is not set" in ci.ship(exported={"TOKEN": "birch-5521"}, code=1)
    ci.ship(exported={"TOKEN": "birch-5521", "VERSION": "1"})
    assert built == [{"EMPTY": "", "LEVEL": "high", "TOKEN": "birch-5521", "VERSION": "1"}] * 2
    assert "would build web, worker" in laptop.type("ship", "--dry-run").said
    assert "birch" not in read_origins(laptop)


def test_a_ship_converts_the_project_once(laptop: Sender, monkeypatch: pytest.MonkeyPatch) -> None:
    convert = Mock(wraps=compose_source.convert)
    monkeypatch.setattr(compose_source, "convert", convert)
    monkeypatch.setattr(deployment_file, "parse", parse := Mock(wraps=deployment_file.parse))
    monkeypatch.setattr("zlayer.convert.compose.parse", parse)
    start(laptop)
    assert (convert.call_count, parse.call_count) == (1, 1)


@pytest.mark.parametrize("mount", ["./.env", "."])
def test_an_empty_dotenv_does_not_replace_a_mounted_one(laptop: Sender, mount: str) -> None:
    start(laptop, f"volumes: ['{mount}:/app:ro']", {".zlayerignore": ".git"})
    ci = laptop.clone("ci")
    ci.write({".env": "", "new": "1"})
    ci.ship()
    assert DOTENV in ci.server.files(ci.name, "/app").values()


def test_a_clone_does_not_drop_the_values_of_a_renamed_env_file(laptop: Sender, server: Server) -> None:
    optional = "{path: own.env, required: false}"
    start(laptop, f"env_file: [web.env, {optional}]", {"web.env": "A=1"})
    ci = laptop.clone("ci")
    ci.write(compose(f"env_file: [app.env, {optional}]"))
    assert "web would lose the value of A" in ci.ship(code=1)
    ci.write(compose(f"env_file: [{optional}]"))
    ci.ship()
    ci.ship()
    assert server.env(ci.name) == {}


def test_a_deploy_of_the_stored_file_does_not_let_a_clone_empty_values(laptop: Sender, server: Server) -> None:
    start(laptop, "env_file: .env, volumes: ['./a:/a:ro']", {"a": "1"})
    stored = server.call(server.plane.get(f"/api/v1/deployments/{laptop.name}/spec")).body.decode()
    laptop.write({"stored.yaml": stored.replace("high", "edited")})
    assert laptop.type("deploy", "stored.yaml", "--detach").code == 0
    ci = laptop.clone("ci")
    ci.write({".env": ""})
    assert "would lose the value" in ci.ship(code=1)


def test_a_colleagues_database_replaces_a_seeded_one_only_after_a_yes(laptop: Sender, server: Server) -> None:
    seed, newer, own = ("SQLite format 3\0".ljust(512, one) for one in "123")
    start(laptop, "volumes: ['./data:/data']", {"data/db.local": seed})
    colleague = laptop.clone("colleague")
    colleague.write({"data/page": "1"})
    colleague.ship()
    laptop.write({"data/db.local": newer})
    laptop.ship()
    colleague.write({"data/db.local": own})
    assert "data/db.local from another checkout" in colleague.ship(code=2)
    assert server.files(laptop.name, "/data")["db.local"] == newer
    colleague.ship("--yes")
    assert server.files(laptop.name, "/data")["db.local"] == own


def test_only_the_checkout_that_gave_a_build_is_warned_when_it_lacks_it(laptop: Sender, server: Server) -> None:
    start(laptop, "volumes: ['./www:/www:ro']", {"www/a": "1", "www/dist/index.html": "1"})
    ci = laptop.clone("ci")
    assert "you have deleted" not in ci.ship()
    laptop.write({"www/dist/index.html": None})
    assert "warning: you have deleted www/dist/index.html" in laptop.ship("--yes")
    laptop.write({".zlayerignore": "www/dist"})
    assert "you have deleted" not in laptop.ship()
    assert server.files(laptop.name, "/www") == {"a": "1"}


@pytest.mark.parametrize("stray", ["build.log", "notes"])
def test_a_stray_file_removes_nothing_and_a_new_build_replaces_the_old(laptop: Sender, server: Server, stray) -> None:
    start(laptop, "volumes: ['./dist:/www:ro']", {"dist/app.3f2a91c0.js": "1", "dist/old": "1"})
    ci = laptop.clone("ci")
    for text in "122":
        ci.write({f"dist/{stray}": text})
        ci.ship()
        assert server.files(ci.name, "/www") == {"app.3f2a91c0.js": "1", "old": "1", stray: text}
    assert server.revision(ci.name) == 3
    for old, new in ((stray, "app.77b0e1d4.js"), ("app.77b0e1d4.js", "renamed")):
        ci.write({f"dist/{old}": None, f"dist/{new}": "2"})
        ci.ship()
        assert server.files(ci.name, "/www") == {new: "2"}


@pytest.mark.parametrize("example", ["TOKEN=\nPASSWORD=\nLEVEL=high", "LEVEL=high"])
@pytest.mark.parametrize("mount", ["./.env", "."])
def test_a_dotenv_without_its_secrets_does_not_replace_a_mounted_one(laptop: Sender, mount: str, example: str) -> None:
    start(laptop, f"{PASSWORDS}, volumes: ['{mount}:/app:ro']", {".zlayerignore": ".git", "dist/a": "1"})
    colleague = laptop.clone("colleague")
    for text in "23":
        colleague.write({".env": example, "dist/a": text})
        colleague.ship()
        assert DOTENV in laptop.server.files(laptop.name, "/app").values()
    laptop.write({".env": f"{DOTENV}A=1"})
    laptop.ship()
    assert f"{DOTENV}A=1" in laptop.server.files(laptop.name, "/app").values()


def test_a_default_in_git_does_not_replace_the_secret_of_a_later_env_file(laptop: Sender, server: Server) -> None:
    start(laptop, "env_file: [base, web.env]", {"base": "PASSWORD=changeme\nA=0", "web.env": "PASSWORD=moss-7120\nA=1"})
    laptop.write({"web.env": "B=2"})
    for sender in (laptop, laptop, laptop.clone("ci")):
        sender.ship()
        assert server.env(laptop.name) == {"PASSWORD": "moss-7120", "A": "0", "B": "2"}


def test_a_sender_with_one_ignored_file_keeps_the_others_and_a_removal_is_named(laptop: Sender, server: Server) -> None:
    files = dict.fromkeys(("w/a.local", "w/b.local", "w/c.local", "w/old.local", "w/dist/a", "w/dist/old"), "0")
    start(laptop, "volumes: ['./w:/w:ro']", files)
    laptop.write({"w/old.local": None})
    said, ann, bob = laptop.ship(), laptop.clone("ann"), laptop.clone("bob")
    for text in "123":
        ann.write({"w/a.local": text})
        bob.write({"w/b.local": text, "w/dist/a": text})
        said += ann.ship() + bob.ship()
        assert server.files(ann.name, "/w") == {"a.local": text, "b.local": text, "c.local": "0", "dist/a": text}
    assert re.findall("removes +the server's (.*)", said) == ["w/old.local", "w/dist/old"]
    assert len(server.call(server.plane.images.inspect(server.service(ann.name).volumes[0].image))[2]) == 4


@pytest.mark.parametrize("use", ["configs: [c]", "volumes: ['./c:/c:ro']", "volumes: ['./c/a.local:/c:ro']"])
def test_an_environment_gets_productions_file_neither_at_first_nor_later(laptop: Sender, server: Server, use) -> None:
    files = {"c/a.local": "of-production", ".env.staging": DOTENV, ".gitignore": ".env*\n*.local*"}
    start(laptop, f"{PASSWORDS}, {use}", files, "configs: {c: {file: c/a.local}}")
    add_environments(laptop)
    assert "create c/a.local.staging" in laptop.ship("--env", "staging", code=1)
    laptop.write({"c/a.local.staging": "own"})
    assert ".env.staging has production's value" in laptop.ship("--env", "staging")
    assert "values of .env.staging" in laptop.clone("ci").ship("--env", "staging")
    laptop.write({"c/a.local.staging": None, ".env.staging": "TOKEN=own-1\nPASSWORD=own-2"})
    assert "api-token (.env.staging)" in laptop.ship("--env", "staging", "--yes")
    service = server.service(staging := f"{laptop.name}-staging")
    assert ({file.content for file in service.files} or {*server.files(staging, "/c").values()}) == {"own"}


def test_an_environment_gets_builds_and_what_it_shares_but_no_data(laptop: Sender, server: Server) -> None:
    files = {"w/dist/a": "1", "w/users.local": "1", "a.local": "1", ".env.staging": "A=1"}
    start(laptop, "volumes: ['./w:/w', './a.local:/a:ro']", files)
    add_environments(laptop)
    for yes in (["--yes"], []):
        assert "staging gets a.local" in laptop.ship("--env", "staging", *yes)
    staging = f"{laptop.name}-staging"
    assert server.files(staging, "/w") == {"dist/a": "1"}
    path = f"/api/v1/deployments/{staging}/sent-files?image={server.service(staging).volumes[0].image}"
    assert [name for one in server.call(server.plane.get(path)).json for name in one["replaced"]] == []


@pytest.mark.parametrize(
    ("keys", "token"),
    [
        ("env_file: .env", f"sk_live_{'a' * 20}"),
        ("environment: {X: $X, Y: 'to ${X}'}", "https://hooks.slack.com/services/T0/B0/a"),
        ("env_file: .env", "Xy7" * 12),
    ],
)
def test_a_token_with_a_harmless_name_reaches_no_reader_and_no_preview(laptop: Sender, keys: str, token: str) -> None:
    dotenv = f"X={token}\nCLIENT_ID={'Ab1' * 12}"
    start(laptop, keys, {".env": dotenv, ".env.preview": dotenv})
    add_environments(laptop)
    before, ci = state(laptop), laptop.clone("ci", is_deployer=True)
    assert (len(laptop.server.secrets(ci.name)), laptop.server.env(ci.name)["X"]) == (1, token)
    for own in (None, dotenv, dotenv.replace(token, "")):
        ci.write({".env": own})
        ci.ship()
        assert (state(laptop), token in read_origins(laptop)) == (before, False)
    assert "would get production's password" in laptop.ship("--preview", "try", code=1)


def test_a_deployer_goes_on_with_a_token_that_it_may_not_store(laptop: Sender, server: Server) -> None:
    files = {"c.local": "password: fern-3301"}
    said = start(laptop, "env_file: .env, configs: [c]", files, "configs: {c: {file: c.local}}")
    ci = laptop.clone("ci", is_deployer=True)
    ci.write({".env": f"{DOTENV}PAY=sk_live_{'a' * 20}"})
    assert re.findall("every reader sees (.*) of web", said + ci.ship()) == ["the file /c", "PAY"]
    laptop.clone("operator").ship()
    assert "sk_live" not in read_origins(ci)
    assert "sk_live" in server.env(ci.name)["PAY"]


def test_ci_ships_after_down_until_a_secret_is_removed(laptop: Sender, server: Server) -> None:
    files = {"w/a.local": "1", "w/b": "1", "c.local": "1"}
    start(laptop, f"{PASSWORDS}, configs: [c], volumes: ['./w:/w:ro']", files, "configs: {c: {file: c.local}}")
    before, ci = state(laptop), laptop.clone("ci", is_deployer=True)
    for text in "12":
        server.down(ci.name)
        ci.write({"w/b": text})
        assert "values of .env" in ci.ship()
        assert (state(ci), server.service(ci.name).files[0].content) == (before, "1")
        assert server.files(ci.name, "/w") == {"a.local": "1", "b": text}
    [mount] = server.service(ci.name).volumes
    server.down(ci.name)
    assert mount.digest in server.read(server.plane.admission.images).kept
    server.call(server.plane.images.remove(mount.image))
    for text in "23":
        ci.write({"w/b": text})
        assert "no server has the files of ./w" in ci.ship(code=1)
    laptop.ship()
    server.down(ci.name)
    server.call(server.plane.secrets.remove(f"{ci.name}-api-token"))
    assert "keeps no values" in ci.ship(code=1)


def test_a_script_needs_no_yes_for_outside_values_that_the_server_has(laptop: Sender) -> None:
    files = {"../prod.env": f"{DOTENV}URL=pg://a:fern-3301@db/a\nDEBUG=0\nB=1", "../key": "key-4711\n"}
    keys, rest = "env_file: ../prod.env, secrets: [s]", "secrets: {s: {file: ../key}}"
    start(laptop, keys, files, rest, exported={"ZLAYER_AUTO_CONFIRM": "1"})
    forget_origins(laptop)
    before, ci = state(laptop), laptop.clone("ci")
    changes = (("high", "own"), ("birch", "own"), ("fern", "own"), ("@db", "@own"), ("key-", "own"), ("G=0", "G=1"))
    for old, new in (("", ""), *changes, ("B=1", "NEW_KEY=own-1"), ("", "")):
        ci.write({".env": DOTENV} | {name: text.replace(old, new) for name, text in files.items()})
        assert ("without your consent" in ci.ship(code=int(old != new))) == (old != new)
        assert state(ci) == before
    assert not re.search(rb"birch|fern|4711|[@\"]own\b", b"".join(ci.bodies))


def test_a_new_build_of_an_outside_folder_needs_a_yes_or_its_own_dockerfile(laptop: Sender, monkeypatch) -> None:
    monkeypatch.setattr(image_builds.ImageBuilds, "build_and_send", lambda *_: {"web": IMAGE})
    assert "which is outside of the project" in start(laptop, "build: ../api", {"../api/Dockerfile": "FROM scratch"})
    laptop.write({**compose(f"build: {{context: .., dockerfile: {laptop.name}/Dockerfile}}"), "Dockerfile": "FROM a"})
    commit_all(laptop.path)
    assert "without your consent" in laptop.ship(code=1)
    laptop.ship("--yes")
    laptop.clone("ci").ship()


@pytest.mark.parametrize("command", ["chown -R 1001 .", "rm -rf .git"])
def test_gitignore_applies_where_git_cannot_read_the_checkout(laptop: Sender, server: Server, command: str) -> None:
    files = {"c/app": "1", "c/old": "1", "c/a.local": "of-production", ".env.staging": "A=1", ".env.preview": "A=1"}
    start(laptop, "volumes: ['./c:/c:ro']", files)
    add_environments(laptop)
    (ci := laptop.clone("ci")).write({"c/app": "2", "c/old": None})
    for sender in (laptop, ci):
        subprocess.run(command.split(), cwd=sender.path, check=True)
    ci.ship()
    assert server.files(ci.name, "/c") == {"app": "2", "a.local": "of-production"}
    assert "create c/a.local.staging" in laptop.ship("--env", "staging", code=1)
    laptop.ship("--preview", "x")
    assert server.files(f"{ci.name}-preview-x", "/c") == {"app": "1", "old": "1"}


def test_ignored_files_follow_a_renamed_folder_and_are_named_when_its_mount_goes(
    laptop: Sender, server: Server
) -> None:
    start(laptop, "volumes: ['./a:/c:ro']", {"a/app": "1", "a/a.local": "0"})
    ci = laptop.clone("ci")
    for old, new, text in ("ab1", "bc2"):
        git(ci.path, "mv", old, new)
        ci.write({**compose(f"volumes: ['./{new}:/c:ro']"), f"{new}/app": text})
        ci.ship()
        assert server.files(ci.name, "/c") == {"app": text, "a.local": "0"}
    ci.write(compose("init: true"))
    assert "removes   the server's files in ./c that git ignores" in ci.ship()


def test_a_colleagues_ignored_file_is_named_and_an_empty_one_replaces_nothing(laptop: Sender, server: Server) -> None:
    start(laptop, "volumes: ['./c:/c:ro']", {"c/app": "1", "c/a.local": "0"})
    (ann := laptop.clone("ann")).write({"c/a.local": "", "c/app": "2"})
    assert "replaces" not in ann.ship() + ann.ship()
    ann.write({"c/a.local": "own"})
    assert "replaces  the server's c/a.local" in ann.type("plan", "zlayer.yaml").said
    assert ann.type("ship", "--detach", answers="n\n").code != 0
    assert server.files(ann.name, "/c") == {"app": "2", "a.local": "0"}
    ann.ship()
    assert server.files(ann.name, "/c")["a.local"] == "own"
