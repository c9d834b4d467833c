"""What `zlayer ship` finds in a folder, and what it writes about it."""

import os
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from zlayer.cli.ship import reading
from zlayer.cli.ship.context_secrets import list_secret_files, secrets_warning
from zlayer.cli.ship.context_size import LARGE_BYTES, context_warning
from zlayer.cli.ship.deployment_file import Source
from zlayer.cli.ship.git_note import git_note
from zlayer.cli.ship.image_builds import _sent_text
from zlayer.cli.ship.kinds.kind import NewProject, Reading
from zlayer.cli.ship.orders import make_order
from zlayer.cli.ship.reading import find_file, read_project
from zlayer.errors import InvalidError, NotFoundError

COMPOSE = "services:\n  web: {build: ., ports: ['8080:80']}\n"


def read(file: Path, host: str = "") -> Source:
    return read_project(Reading(file=file, find_hosts=lambda _: [host] * bool(host)))


def test_a_new_kind_needs_one_module_and_one_row(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    services, files = {"web": {"image": {"build": "."}}}, {tmp_path / "Dockerfile": "FROM a"}
    project = NewProject(folder=tmp_path, services=services, files=files)
    monkeypatch.setitem(
        sys.modules, "zlayer.cli.ship.kinds.go", Mock(find_file=lambda *_: "go.mod", read=lambda _: project)
    )
    monkeypatch.setattr(reading, "KINDS", (*reading.KINDS, reading.KindRow("go", "go.mod", needs_ship=True)))
    source = read(find_file(tmp_path))
    assert ([*source.parse().services], source.files) == (["web"], {tmp_path / "zlayer.yaml": source.text, **files})


def test_the_deployment_file_comes_before_compose_file_and_dockerfile(tmp_path: Path) -> None:
    with pytest.raises(NotFoundError, match="nothing to ship"):
        find_file(tmp_path)
    for name in ("Containerfile", "Dockerfile", "docker-compose.yml", "compose.yaml", "zlayer.yaml"):
        (tmp_path / name).touch()
        assert find_file(tmp_path).name == name
    assert find_file(tmp_path / "Dockerfile").name == "Dockerfile"


def test_a_dockerfile_becomes_a_service(tmp_path: Path) -> None:
    (tmp_path / "Dockerfile.prod").write_text("FROM a\nEXPOSE 3000")
    source = read(tmp_path / "Dockerfile.prod", "shop.example.com")
    [service] = source.parse().services.values()
    assert service.image.build is not None
    assert (service.image.build.file, service.endpoints[0].port) == ("Dockerfile.prod", 3000)
    assert (service.endpoints[0].hosts, service.endpoints[0].protocol) == (("shop.example.com",), "https")
    source.path.touch()
    with pytest.raises(InvalidError, match=r"zlayer\.yaml exists already"):
        read(tmp_path / "Dockerfile.prod")


def test_compose_files_are_converted_whatever_their_name(tmp_path: Path) -> None:
    (tmp_path / "stack.yml").write_text(COMPOSE)
    source = read(tmp_path / "stack.yml")
    assert source.compose_files
    assert source.parse().services["web"].endpoints[0].listen == 8080
    (tmp_path / "own.yaml").write_text(f"version: v1\n{COMPOSE}")  # `deployment` is missing
    assert read(tmp_path / "own.yaml").made_from is None


def test_a_note_names_the_commit_and_leaves_the_index_alone(tmp_path: Path) -> None:
    def git(*words: str) -> str:
        identity = ["-c", "user.name=a", "-c", "user.email=a@example.com"]
        command = ["git", *identity, "-C", str(tmp_path), *words]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()

    assert git_note(tmp_path) == ""
    (tmp_path / "a").write_text("a")
    git("init", "-q")
    git("add", ".")
    git("commit", "-qm", "a")
    os.utime(tmp_path / "a", (1, 1))  # `git status` would store the new time
    index = (tmp_path / ".git" / "index").read_bytes()
    assert git_note(tmp_path) == git("rev-parse", "--short", "HEAD")
    assert (tmp_path / ".git" / "index").read_bytes() == index
    (tmp_path / "b").touch()
    assert git_note(tmp_path).endswith("+changes")
    assert git_note(tmp_path, [tmp_path / "b"]) == git("rev-parse", "--short", "HEAD")
    (tmp_path / "a").write_text("changed")
    assert git_note(tmp_path, [tmp_path / "a", tmp_path / "b"]).endswith("+changes")


def test_a_large_context_is_reported_unless_it_has_an_ignore_file(tmp_path: Path) -> None:
    (tmp_path / "node_modules").mkdir()
    with (tmp_path / "node_modules" / "x").open("wb") as file:
        file.truncate(LARGE_BYTES)
    assert "such as node_modules (200 MiB)" in context_warning(tmp_path)
    (tmp_path / ".dockerignore").touch()
    assert context_warning(tmp_path) == ""


def test_passwords_of_a_compose_project_are_not_in_its_file(tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").write_text("name: shop\nservices:\n  web: {image: a, env_file: .env}\n")
    (tmp_path / ".env").write_text("SECRET_KEY=hunter2\nDATABASE_URL=postgres://a:swordfish@db/a\n")
    source = read(tmp_path / "compose.yaml")
    assert sorted(source.secrets.values()) == ["hunter2", "swordfish"]
    assert source.parse().services["web"].env == {
        "SECRET_KEY": "$S:shop-secret-key",
        "DATABASE_URL": "postgres://a:${S:shop-database-url-password}@db/a",
    }
    assert "hunter2" in source.with_passwords().text


def test_a_password_in_a_build_argument_comes_from_dotenv(tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").write_text("services:\n  web: {build: {args: {NPM_TOKEN: '${SHOP_TOKEN}'}}}\n")
    (tmp_path / ".env").write_text("SHOP_TOKEN=hunter2\n")
    (tmp_path / "Dockerfile").touch()
    source = read(tmp_path / "compose.yaml")
    assert "hunter2" not in source.text
    order = make_order("web", source.parse().services["web"].image.build, tmp_path, (), tmp_path)
    assert order.args == {"NPM_TOKEN": "hunter2"}


def write_project(folder: Path) -> None:
    """Write a compose project with passwords in four files."""
    web = "{build: ., env_file: settings, secrets: [db-password], environment: {DB_PASSWORD: other}}"
    secrets = "{db-password: {file: db/password.txt}}"
    (folder / "compose.yaml").write_text(f"name: shop\nservices:\n  web: {web}\nsecrets: {secrets}\n")
    (folder / "db").mkdir()
    for name in (".env", ".env.example", "db/.env.prod", "settings", "db/password.txt"):
        (folder / name).write_text("A=b\n")


@pytest.mark.parametrize(
    ("copy", "ignored", "exposed"),
    [
        ("COPY . .", "", [".env", "db/.env.prod", "db/password.txt", "settings"]),
        ("COPY ./ /a\nFROM b\nCOPY --from=0 /a /a", ".env*\r\nsettings", ["db/.env.prod", "db/password.txt"]),
        ('COPY --chown=1 ["db/", "set*", "/a/"]', "**/.env*", ["db/password.txt", "settings"]),
        ("COPY src package.json ./", "", []),
        ("COPY . .", "*\n!src", []),
    ],
)
def test_files_with_passwords_that_a_build_copies_are_reported(tmp_path: Path, copy, ignored, exposed) -> None:
    write_project(tmp_path)
    (tmp_path / "Dockerfile").write_text(f"FROM a\n{copy}\n")
    (tmp_path / ".dockerignore").write_text(ignored)
    source = read(tmp_path / "compose.yaml")
    order = make_order("web", source.parse().services["web"].image.build, tmp_path, (), tmp_path)
    warning = secrets_warning(order, list_secret_files(source.path, source.parse()))
    assert [line.strip() for line in warning.splitlines()[1:]] == exposed


def test_the_file_of_a_compose_secret_is_stored_without_a_command(tmp_path: Path) -> None:
    write_project(tmp_path)
    source = read(tmp_path / "compose.yaml")
    assert source.secrets == {"shop-db-password": "A=b\n", "shop-db-password-2": "other"}
    assert (source.needs.commands, len(source.with_passwords().needs.commands)) == ((), 1)


def test_only_a_database_file_outside_of_the_project_stops_the_first_deploy(tmp_path: Path) -> None:
    (project := tmp_path / "shop").mkdir()
    (project / "compose.yaml").write_text("services:\n  web: {image: a, volumes: ['./a.db:/a.db', '../b.db:/b.db']}\n")
    for path in (project / "a.db", tmp_path / "b.db"):
        path.write_bytes(b"SQLite format 3\0")
    source = read(project / "compose.yaml")
    assert [volume.source for volume in source.parse().services["web"].volumes] == ["./a.db"]
    assert "each deploy would lose /b.db" in source.remarks[0]
    assert "keep b.db in a folder" in source.needs.commands[0]


def test_a_dockerfile_gives_its_volumes_but_not_the_variables_of_dotenv(tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_text('FROM a\nEXPOSE 80\nVOLUME ["/app/storage/"]\n')
    (tmp_path / ".env").write_text("A=b\n")
    source = read(tmp_path / "Dockerfile")
    assert [(one.name, one.target) for one in source.parse().services["web"].volumes] == [("storage", "/app/storage")]
    assert ".env does not set variables" in source.remarks[0]


def test_an_override_file_and_public_ports_are_named(tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").write_text("services:\n  web: {image: a}\n  css: {image: b, profiles: [assets]}\n")
    (tmp_path / "compose.override.yaml").write_text("services:\n  web: {ports: ['5678:5678', '127.0.0.1:81:81']}\n")
    remarks = "\n".join(read(tmp_path / "compose.yaml").remarks)
    assert "compose.override.yaml is merged" in remarks
    assert "COMPOSE_PROFILES=assets" in remarks
    assert remarks.endswith("become public: 5678 (web)")


def test_one_existing_layer_is_named_in_the_singular() -> None:
    assert _sent_text([Mock(sent_bytes=0, new_layers=0, layers=1)]) == "no new layers; 1 was there"
