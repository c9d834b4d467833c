"""A compose project stays the source: the short zlayer.yaml, its hosts, and what is merged over the services."""

import os
from pathlib import Path

import pytest
from click.testing import CliRunner

from zlayer.cli.main import cli
from zlayer.cli.ship.compose_source import read_compose_source, warn_if_stale
from zlayer.cli.ship.deployment_file import Source
from zlayer.cli.ship.mounts.local_files import find_sent_text
from zlayer.cli.spec.files import list_names, read_if_exists
from zlayer.config import SpecLimits
from zlayer.convert import Direct, Disk, convert
from zlayer.errors import InvalidError, NotFoundError, SpecError
from zlayer.spec import SpecInvalidError, parse, use_built_images

COMPOSE = """\
services:
  web: {image: "web:${TAG:-1}", expose: [3000], environment: {API_TOKEN: "${TOKEN}", LEVEL: "${LEVEL}"}}
  dns: {image: dns, ports: ["53:53", "853:853"]}
"""


@pytest.fixture(autouse=True)
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "shop").mkdir()
    monkeypatch.chdir(tmp_path / "shop")
    Path("compose.yaml").write_text(COMPOSE)
    Path(".env").write_text("TOKEN=hunter2\n")


def read(name: str, *hosts: str, environment: str = "") -> Source:
    source = read_compose_source(Path(name), Path(name).read_text(), None, (environment, ""), lambda _: hosts)
    assert source is not None
    return source


def test_the_new_file_is_short_and_later_edits_of_the_project_count() -> None:
    own = read("compose.yaml", "web=www.example.com").own_text
    assert own == (
        'version: v1\ndeployment: shop\ncompose:\n  files: [compose.yaml]\n  hosts: ["web:3000=www.example.com"]\n'
        '  requires: [".env"]\n'
    )
    Path("zlayer.yaml").write_text(own)
    Path(".env").write_text("TOKEN=swordfish\nTAG=2\n")
    for name in ("zlayer.yaml", "compose.yaml"):
        source = read(name)
        web = source.parse().services["web"]
        assert (web.image.name, web.endpoints[0].hosts, web.env["LEVEL"]) == ("web:2", ("www.example.com",), "")
        assert (source.made_from, source.secrets) == (None, {"shop-api-token": "swordfish"})


def test_a_checkout_without_the_env_file_deploys_nothing() -> None:
    Path("zlayer.yaml").write_text(read("compose.yaml").own_text)
    Path(".env").unlink()
    with pytest.raises(NotFoundError, match="passwords would be empty"):
        read("zlayer.yaml")


def test_services_and_environments_are_merged_over_the_converted_ones() -> None:
    Path("zlayer.yaml").write_text(
        "deployment: store\ncompose: compose.yaml\nservices:\n  dns: null\n"
        "  web: {env: {V: 1.10}, files: [{target: /a, content: 'a: b', mode: 0440}]}\n"
        "environments: {staging: {services: {web: {env: {LEVEL: debug}}}}}\n"
    )
    Path(".env.staging").write_text("TOKEN=swordfish\n")
    staging = read("zlayer.yaml", environment="staging").parse()
    [web] = staging.services.values()
    assert (staging.name, web.files[0].mode, web.files[0].content) == ("store-staging", 0o440, "a: b")
    assert web.env == {"API_TOKEN": "$S:store-staging-api-token", "LEVEL": "debug", "V": "1.10"}


def test_a_mount_replaces_only_that_at_its_target() -> None:
    Path("compose.yaml").write_text("services: {web: {image: a, volumes: ['./www:/www', './rules.conf:/rules:ro']}}")
    Path("zlayer.yaml").write_text(
        "compose: compose.yaml\nservices: {web: {volumes: [{source: ./www, name: data, target: /www/}]}}\n"
    )
    volumes = read("zlayer.yaml").parse().services["web"].volumes
    assert [(one.target, one.name) for one in volumes] == [("/rules", None), ("/www", "data")]


@pytest.mark.parametrize("name", [".env", "web.env", "optional.env", "key.txt"])
def test_an_environment_gets_no_value_of_production(name: str) -> None:
    Path("compose.yaml").write_text(
        "services: {web: {image: a, environment: {B: $A}, secrets: [key],\n"
        "  env_file: [web.env, {path: optional.env, required: false}]}}\nsecrets: {key: {file: key.txt}}\n"
    )
    Path("zlayer.yaml").write_text("compose: compose.yaml\nenvironments: {staging: {}}\n")
    for file in (".env", "web.env", "optional.env", "key.txt"):
        Path(file).write_text("A=of-production\n" if file == name else "\n")
    with pytest.raises(NotFoundError, match=f"cp {name} {name}.staging"):
        read("zlayer.yaml", environment="staging")
    Path(f"{name}.staging").write_text("A=its-own\n")
    source = read("zlayer.yaml", environment="staging")
    assert "its-own" in f"{source.text}{source.secrets}"
    assert "of-production" not in repr(source)


def read_preview(mounts: str = "") -> Source:
    variables = "{API_TOKEN: $TOKEN, PASSWORD: in-git-4711}"
    Path("compose.yaml").write_text(f"services: {{web: {{image: a, environment: {variables}, volumes: [{mounts}]}}}}")
    Path(".env").write_text("TOKEN=production-4711\n")
    text = "compose: compose.yaml\nenvironments: {preview: {}}\n"
    source = read_compose_source(Path("zlayer.yaml"), text, None, ("preview", "try"))
    assert source is not None
    return source


def test_a_preview_gets_productions_password_neither_from_a_copy_nor_from_the_shell(monkeypatch) -> None:
    Path(".env.preview").write_text("TOKEN=production-4711\n")
    with pytest.raises(InvalidError, match="would get production's password shop-api-token"):
        read_preview()
    Path(".env.preview").write_text("TOKEN=preview-4711\n")
    monkeypatch.setenv("TOKEN", "production-4711")
    assert set(read_preview().secrets.values()) == {"preview-4711", "in-git-4711"}


@pytest.mark.parametrize("mounts", ["'./.env:/app/.env', './app.ini:/app.ini'", "'.:/app'"])
def test_a_preview_mounts_its_own_version_of_a_file_with_productions_password(mounts: str) -> None:
    Path(".env.preview").write_text("TOKEN=preview-4711\n")
    Path("app.ini").write_text("token = production-4711\n")
    with pytest.raises(InvalidError, match=r"write app\.ini\.preview without it"):
        read_preview(mounts)
    Path("app.ini.preview").write_text("token = own-4711\n")
    Path(".env.staging").write_text("TOKEN=staging-4711\n")
    preview = read_preview(mounts).parse()
    texts = ("own-4711", "preview-4711", "staging-4711")
    assert [find_sent_text(preview, Path.cwd(), [text]) is not None for text in texts] == [True, True, False]


def test_a_link_as_an_environments_file_does_not_lead_to_productions_file() -> None:
    Path("own.env").write_text("TOKEN=preview-4711\n")
    Path(".env.preview").symlink_to("own.env")
    with pytest.raises(InvalidError, match=r"\.env\.preview cannot be sent"):
        read_preview("'./.env:/app/.env'")


def test_a_mistake_has_the_line_of_the_users_file() -> None:
    Path("zlayer.yaml").write_text("compose: [compose.yaml]\nservices:\n  web:\n    bakup: {}\n")
    with pytest.raises(SpecInvalidError, match=r"zlayer\.yaml:4:5: .*backup"):
        read("zlayer.yaml")


def test_a_new_host_changes_only_the_field_compose() -> None:
    rest = "\n# daily\nservices:\n  web: {backup: {}}  # of uploads\n"
    Path("zlayer.yaml").write_text(f"# shop\ncompose:\n- compose.yaml\n{rest}")
    section = 'compose:\n  files: [compose.yaml]\n  hosts: ["dns:3000=a.example.com"]\n'
    assert read("zlayer.yaml", "dns:3000=a.example.com").own_text == f"# shop\n{section}{rest}"


@pytest.mark.parametrize(("host", "said"), [("dns=a.test", "the ports 53, 853"), ("dns:x=a.test", "is not a port")])
def test_a_port_is_not_guessed(host: str, said: str) -> None:
    with pytest.raises(InvalidError, match=said):
        read("compose.yaml", host)


def test_the_images_port_counts_if_the_file_has_none() -> None:
    Path("compose.yaml").write_text("services: {web: {image: web}}")
    files, disk = (os.path.abspath("compose.yaml"),), Disk(read_if_exists, list_names)  # noqa: PTH100
    converted = convert(files, disk, {}, hosts=("web=a.test",), direct=Direct(exposed_ports=lambda _: [81]))
    assert converted.hosts == ("web:81=a.test",)


def test_a_password_keeps_its_secret_when_a_service_is_added_above() -> None:
    Path("compose.yaml").write_text(
        "services: {new: {image: a, environment: {PASSWORD: one}}, db: {image: a, environment: {PASSWORD: two}}}"
    )
    direct = Direct(running_env={"db": {"PASSWORD": "$S:shop-password"}, "new": {"PASSWORD": "$S:of-the-user"}})
    files = (str(Path("compose.yaml").absolute()),)
    converted = convert(files, Disk(read_if_exists, list_names), {}, moves_passwords=True, direct=direct)
    assert converted.secrets == {"shop-password": "two", "shop-password-2": "one"}


def test_a_secret_from_a_variable_needs_no_command() -> None:
    Path("compose.yaml").write_text("services: {web: {image: a, secrets: [t]}}\nsecrets: {t: {environment: TOKEN}}\n")
    source = read("compose.yaml")
    assert (source.secrets, source.needs.commands) == ({"shop-t": "hunter2"}, ())


def test_validate_takes_a_compose_file_and_the_api_does_not() -> None:
    result = CliRunner().invoke(cli, ["spec", "validate", "compose.yaml"], obj={})
    assert (result.exit_code, result.stdout) == (0, "compose.yaml: valid\n")
    [mistake] = parse("compose: [compose.yaml]", source="zlayer.yaml", limits=SpecLimits()).errors
    assert "zlayer deploy zlayer.yaml" in str(mistake)


def test_a_file_of_an_earlier_release_gets_a_warning_after_an_edit(capsys: pytest.CaptureFixture[str]) -> None:
    (file := Path("zlayer.yaml")).write_text("version: v1\ndeployment: shop\n")
    warn_if_stale(file)
    assert capsys.readouterr().err == ""
    os.utime(file, (1, 1))
    warn_if_stale(file)
    assert "compose.yaml has changed, but zlayer.yaml does not read it" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("direct", "sources"),
    [
        (Direct(), [None, None, "~/missing", None]),
        (Direct(is_remote=True), ["../beside", "~/beside", "~/missing", None]),
        (Direct(running_volumes={("web", "/a")}), ["../beside", None, "~/missing", None]),
    ],
)
def test_a_folder_outside_of_the_project_is_the_nodes_or_a_volume(tmp_path: Path, direct: Direct, sources) -> None:
    (tmp_path / "beside").mkdir()
    (tmp_path / "beside" / "file").touch()
    mounts = "'../beside:/a', '~/beside:/b', '~/missing:/c', '/mnt/media:/d'"
    Path("compose.yaml").write_text(f"services: {{web: {{image: a, volumes: [{mounts}]}}}}")
    files, disk = (str(Path("compose.yaml").absolute()),), Disk(read_if_exists, list_names)
    text = convert(files, disk, {"HOME": str(tmp_path)}, direct=direct).text
    volumes = parse(text, source="", limits=SpecLimits()).require().services["web"].volumes
    assert [volume.source for volume in volumes] == sources


def test_the_advice_to_ship_is_a_command() -> None:
    Path("zlayer.yaml").write_text("compose: [compose.yaml]\nservices: {worker: {image: {build: .}}}\n")
    request = read("compose.yaml").request(is_remote=True)
    with pytest.raises(SpecInvalidError, match=r"type: zlayer ship zlayer\.yaml$"):
        use_built_images(parse(request.spec, source=request.source, limits=SpecLimits()), {})


def test_the_remark_on_an_unset_variable_names_that_of_the_node() -> None:
    Path(".env").unlink()
    assert "write `API_TOKEN: $E:TOKEN`" in str(read("compose.yaml").remarks)


def test_a_private_key_in_configs_is_a_secret() -> None:
    Path("compose.yaml").write_text("services: {web: {image: a, configs: [tls]}}\nconfigs: {tls: {file: key.pem}}\n")
    Path("key.pem").write_text("-----BEGIN PRIVATE KEY-----\nmade-up\n")
    source = read("compose.yaml")
    assert "made-up" not in source.text
    assert "made-up" in source.secrets["shop-config-tls"]


def test_a_project_beyond_the_limits_is_refused() -> None:
    Path("compose.yaml").write_text("services:\n" + "".join(f"  s{number}: {{image: a}}\n" for number in range(501)))
    with pytest.raises(SpecError, match="501 services, at most 500"):
        read("compose.yaml")
    Path("compose.yaml").write_text(f"{COMPOSE}# {'x' * (4 << 20)}")
    with pytest.raises(SpecError, match="more than 4 MiB"):
        read("compose.yaml")
