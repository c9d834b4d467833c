"""Projects with several files and folders, with the same values as in docker compose."""

from typing import Any

import pytest

from zlayer.config import SpecLimits
from zlayer.convert import Converted, Disk, convert, named_files, usual_files
from zlayer.errors import SpecError
from zlayer.model.deployment import Service
from zlayer.spec import parse

BASE = 'services:\n  web:\n    image: "ghost:5"\n'


def project(
    *names: str, profiles: tuple[str, ...] = (), variables: dict[str, str] | None = None, **there: str
) -> Converted:
    """Convert files of /srv/shop. A key's `__` is a dot, `_of_` a folder: `env_of_db` is db/env."""
    disk = {f"/srv/shop/{name}": text for name, text in there.items()}
    read = Disk(lambda path: disk[path].encode() if path in disk else None, lambda _: None)
    files = tuple(f"/srv/shop/{name}" for name in names or ("compose.yaml",))
    return convert(files, read, {"HOME": "/root", **(variables or {})}, frozenset(profiles))


def service(found: Converted, name: str = "web") -> Service:
    return parse(found.text, source="file", limits=SpecLimits()).require().services[name]


def test_a_project_without_latin_letters_gets_a_valid_name() -> None:
    found = project(**{"compose.yaml": "name: магазин\nservices: {web: {build: .}}"})
    assert service(found).image.name == "app-web"


def said(found: Converted) -> str:
    return "\n".join(map(str, found.remarks))


@pytest.mark.parametrize(
    ("files", "env"),
    [
        ({".env": "PW=s3cret", "a.env": "URL=postgres://u:${PW}@db/x"}, {"URL": "postgres://u:s3cret@db/x"}),
        ({"a.env": "HOST=a", "b.env": "URL=http://${HOST}"}, {"HOST": "a", "URL": "http://a"}),
        ({"a.env": "HOST=a", "b.env": "HOST=b\nURL=http://${HOST}"}, {"HOST": "b", "URL": "http://b"}),
        ({"a.env": "X=1\nDEBUG=1"}, {"X": "1"}),
        ({"a.env": "A: 1"}, {"A": "1"}),
    ],
)
def test_env_files_are_parsed_like_in_compose(files: dict[str, str], env: dict[str, str]) -> None:
    listed = [name for name in files if name != ".env"]
    text = f"{BASE}    env_file: {listed}\n    environment: [DEBUG]\n"
    assert service(project(**{"compose.yaml": text, **files})).env == env


def test_values_of_a_raw_env_file_are_unchanged() -> None:
    text = f"{BASE}    env_file: [{{path: a.env, format: raw}}]\n"
    assert service(project(**{"compose.yaml": text, "a.env": 'A="$B"'})).env == {"A": '"$B"'}


def test_an_override_extends_lists_and_an_empty_key_changes_nothing() -> None:
    base = f"{BASE}    env_file: a.env\n    environment: {{X: 1}}\n    tmpfs: /a\n    ports: ['80:80']\n"
    over = "services:\n  web:\n    env_file: b.env\n    environment:\n    tmpfs: /b\n    ports:\n"
    there = {"compose.yaml": base, "more.yaml": over, "a.env": "A=1", "b.env": "B=2"}
    found = service(project("compose.yaml", "more.yaml", **there))
    assert found.env == {"A": "1", "B": "2", "X": "1"}
    assert [one.target for one in found.volumes] == ["/a", "/b"]
    assert len(found.endpoints) == 1


def test_an_override_of_a_build_keeps_its_folder() -> None:
    there = {
        "compose.yaml": "services: {web: {build: ./web}}",
        "more.yaml": "services: {web: {build: {target: dev}}}",
        "web/Dockerfile": "FROM a AS dev\nEXPOSE 3000\n",
    }
    assert [one.port for one in service(project("compose.yaml", "more.yaml", **there)).endpoints] == [3000]


def test_an_override_may_have_a_service_without_keys() -> None:
    there = {"compose.yaml": BASE, "more.yaml": "services:\n  web:\n"}
    assert service(project("compose.yaml", "more.yaml", **there)).image.name == "ghost:5"
    with pytest.raises(SpecError, match="no keys"):
        project(**{"compose.yaml": "services:\n  web:\n"})


def test_an_included_project_has_its_own_folder_and_variables() -> None:
    there = {
        "compose.yaml": f"include: [db/compose.yaml]\n{BASE}",
        "db/.env": "PG=16",
        "db/compose.yaml": 'services: {db: {image: "postgres:${PG}", env_file: db.env}}',
        "db/db.env": "A=1",
    }
    found = service(project(**there), "db")
    assert (found.image.name, found.env) == ("postgres:16", {"A": "1"})
    long = "include: [{path: [db/compose.yaml], env_file: pg.env, project_directory: .}]\n"
    there |= {"compose.yaml": f"{long}{BASE}", "pg.env": "PG=17", "db.env": "A=2"}
    found = service(project(**there), "db")
    assert (found.image.name, found.env) == ("postgres:17", {"A": "2"})


def test_a_tilde_is_the_users_home_folder() -> None:
    there = {"compose.yaml": f"{BASE}    env_file: ~/a.env\n    volumes: ['~/media:/media']\n", "../../root/a.env": ""}
    found = project(**there)
    assert [one.host for one in service(found).volumes] == ["/root/media"]


def test_a_required_variable_stops_the_conversion() -> None:
    text = f"{BASE}    environment: {{PW: '${{PW:?say one}}'}}\n"
    with pytest.raises(SpecError, match=r"compose.yaml:4.*PW has no value: say one"):
        project(**{"compose.yaml": text})
    assert service(project(variables={"PW": "x"}, **{"compose.yaml": text})).env == {"PW": "x"}


def test_profiles_of_the_command_replace_those_of_the_environment() -> None:
    more = "  a: {image: a, profiles: [one]}\n  b: {image: b, profiles: [two]}\n"
    set_ones = {"COMPOSE_PROFILES": "one, two"}
    whole = parse(
        project(variables=set_ones, **{"compose.yaml": BASE + more}).text, source="f", limits=SpecLimits()
    ).require()
    assert {*whole.services} == {"web", "a", "b"}
    found = project(variables=set_ones, profiles=("two",), **{"compose.yaml": BASE + more})
    assert {*parse(found.text, source="f", limits=SpecLimits()).require().services} == {"web", "b"}


@pytest.mark.parametrize(
    ("names", "chosen"),
    [
        (["docker-compose.yaml", "docker-compose.yml"], ("docker-compose.yml",)),
        (["compose.yaml", "compose.override.yaml", "compose.override.yml"], ("compose.yaml", "compose.override.yml")),
        (["compose.yaml", "docker-compose.override.yml"], ("compose.yaml", "docker-compose.override.yml")),
        (["compose.override.yml"], ()),
    ],
)
def test_the_default_files_are_those_of_compose(names: list[str], chosen: tuple[str, ...]) -> None:
    assert usual_files(names) == chosen


def test_compose_file_selects_the_files() -> None:
    env = {"/srv/.env": b"COMPOSE_FILE=a.yaml:b.yaml"}
    assert named_files("/srv", env.get, {}) == ("a.yaml", "b.yaml")
    assert named_files("/srv", env.get, {"COMPOSE_FILE": "c.yaml"}) == ("c.yaml",)


@pytest.mark.parametrize(
    ("keys", "entrypoint", "args"),
    [
        ("entrypoint: /backup.sh", ("/backup.sh",), ()),
        ("entrypoint: ''", (), None),
        (r"""command: sh -c "a \$$B \"c\"" '\d' e\ f "" """, None, ("sh", "-c", 'a $B "c"', r"\d", "e f", "")),
        ("entrypoint: [a]\n    command: b c", ("a",), ("b", "c")),
        ("command: --url=http://x/?a=1&b=2 <none> '*.a|*.b'", None, ("--url=http://x/?a=1&b=2", "<none>", "*.a|*.b")),
    ],
)
def test_commands_are_split_like_in_compose(keys: str, entrypoint: Any, args: Any) -> None:
    command = service(project(**{"compose.yaml": f"{BASE}    {keys}\n"})).command
    assert (command.entrypoint, command.args) == (entrypoint, args)


@pytest.mark.parametrize(
    ("keys", "told"),
    [
        ("volumes: [{type: image, source: a, target: /a}]", "mounts of type image are not supported"),
        ("healthcheck: {interval: 5s}", "the image's own health check"),
        ("external_links: [shared_pg:pg]", "shared-pg.DEPLOYMENT.zlayer.internal"),
    ],
)
def test_a_key_that_is_left_out_has_a_remark(keys: str, told: str) -> None:
    found = project(**{"compose.yaml": f"{BASE}    {keys}\n"})
    assert told in said(found)
    assert service(found).volumes == ()


@pytest.mark.parametrize(
    ("network", "told"),
    [
        ("{internal: true}", "web can reach the internet"),
        ("{external: true}", "SERVICE.DEPLOYMENT.zlayer.internal"),
    ],
)
def test_options_of_networks_have_a_remark(network: str, told: str) -> None:
    assert told in said(project(**{"compose.yaml": f"{BASE}    networks: [inner]\nnetworks: {{inner: {network}}}\n"}))


def test_a_health_check_has_dockers_defaults() -> None:
    check = "{test: [CMD, 'true'], interval: 0s, retries: 0}"
    health = service(project(**{"compose.yaml": f"{BASE}    healthcheck: {check}\n"})).health
    assert (health.interval_s, health.timeout_s, health.retries) == (30.0, 30.0, 3)


def test_a_config_can_come_from_a_variable() -> None:
    text = f"{BASE}    configs: [a]\nconfigs: {{a: {{environment: X}}}}\n"
    (file,) = service(project(variables={"X": "words"}, **{"compose.yaml": text})).files
    assert (file.target, file.content) == ("/a", "words")


def test_a_service_with_a_provider_is_left_out() -> None:
    found = project(**{"compose.yaml": f"{BASE}  ai: {{provider: {{type: model}}}}\n"})
    assert "services.ai.provider: left out" in said(found)
    assert "ai:" not in found.text


def test_a_folder_with_configuration_is_copied_with_its_subfolders() -> None:
    text = f"{BASE}    volumes: ['./provisioning:/etc/grafana/provisioning']\n"
    disk = {"/srv/shop/compose.yaml": text, "/srv/shop/provisioning/datasources/main.yaml": "apiVersion: 1\n"}

    def names(path: str) -> list[str] | None:
        below = [one.removeprefix(f"{path}/").split("/")[0] for one in disk if one.startswith(f"{path}/")]
        return below or None

    found = convert(
        ("/srv/shop/compose.yaml",), Disk(lambda path: disk[path].encode() if path in disk else None, names), {}
    )
    (file,) = service(found).files
    assert (file.target, file.content) == ("/etc/grafana/provisioning/datasources/main.yaml", "apiVersion: 1\n")


def test_merge_keys_may_have_the_tag_that_yq_writes() -> None:
    text = "x-a: &a {image: 'ghost:5'}\nservices: {web: {!!merge <<: *a}}"
    assert service(project(**{"compose.yaml": text})).image.name == "ghost:5"
