"""A script that ships fresh checkouts of an app without a Dockerfile gets what it got from 0.5.0."""

import json
import subprocess
from collections.abc import Callable, Mapping
from pathlib import Path

import pytest
from rig.cli.source_apps import BOT, DRIZZLE, HELLO, package, write_app

from zlayer.cli.ship.apps import first_ship
from zlayer.cli.ship.deployed import Deployed
from zlayer.cli.ship.deployment_file import Source
from zlayer.cli.ship.dialog import Dialog
from zlayer.cli.ship.kinds.kind import Reading
from zlayer.cli.ship.reading import find_file, read_project
from zlayer.model.origins import OriginsView

Ship = Callable[..., Source]
FLASK = {"requirements.txt": "flask\n", "app.py": "app = Flask(__name__)\n"}
LOCKED = {"pyproject.toml": '[project]\ndependencies = ["flask"]\n', "uv.lock": 'name = "flask"\nversion = "3.1.0"\n'}
API_WITH_PRISMA = {
    "package.json": package("express", "prisma=latest", scripts={"start": "node server.js"}),
    "prisma/schema.prisma": 'datasource db { provider = "postgresql"\n url = env("DATABASE_URL") }',
    "prisma/migrations/0_init/migration.sql": "",
}


@pytest.fixture
def ship(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Ship:
    """Return a function that reads a checkout. Its further arguments are the services that 0.5.0 has deployed."""

    def read(files: Mapping[str, str], *services: str) -> Source:
        spec = json.dumps({"services": {name: {} for name in services}}) if services else ""
        monkeypatch.setattr(first_ship, "Deployed", lambda: Deployed(OriginsView(spec=spec)))
        file = find_file(write_app(tmp_path / "shop", files))
        return read_project(Reading(file=file, dialog=Dialog(False), find_hosts=lambda _: ["shop.example.com"]))

    return read


def written(source: Source) -> str:
    return "\n".join(source.files.values())


def test_a_site_whose_entry_exports_an_app_is_no_server_for_bun(ship: Ship) -> None:
    svelte = {
        "package.json": package("vite", "svelte", scripts={"build": "vite build"}),
        "bun.lock": "{}",
        "src/main.ts": "const app = mount(App, {target: document.body})\n\nexport default app\n",
    }
    assert ship(svelte).parse().services["web"].static is not None


@pytest.mark.parametrize(
    "lock",
    [
        {"package-lock.json": '{"packages": {"node_modules/prisma": {\n  "version": "6.19.0"}}}'},
        {"pnpm-lock.yaml": "lockfileVersion: '9.0'\npackages:\n  '@other/prisma@9.0.0': {}\n  prisma@6.19.0: {}\n"},
        {"yarn.lock": 'prisma@latest:\n  version "6.19.0"\n'},
        {"yarn.lock": '__metadata:\n  version: 8\n\n"prisma@npm:latest":\n  version: 6.19.0\n'},
        {"bun.lock": '{"packages": {"prisma": ["prisma@6.19.0", ""]}}'},
    ],
)
def test_the_lock_file_decides_which_prisma_is_the_latest(ship: Ship, lock: dict[str, str]) -> None:
    text = written(ship(API_WITH_PRISMA | lock))
    assert "prisma generate" in text
    assert "release: [prisma, migrate, deploy]" in text


def test_prisma_of_an_unknown_version_keeps_its_commands(ship: Ship) -> None:
    assert "prisma contract emit" in written(ship(API_WITH_PRISMA))
    assert "prisma generate" in written(ship(API_WITH_PRISMA, "web", "web-release", "db"))


@pytest.mark.parametrize(
    ("files", "kept", "new"),
    [
        (FLASK | {"requirements.txt": "flask\nsqlalchemy==1.4.54\n"}, "python:3.13-", "python:3.12-"),
        (FLASK | LOCKED | {"requirements.txt": "mkdocs\n"}, "uv sync --frozen", "-r requirements.txt"),
    ],
)
def test_a_deployment_keeps_its_python_and_its_lock_file(
    ship: Ship, files: dict[str, str], kept: str, new: str
) -> None:
    assert new in written(ship(files))
    assert kept in written(ship(files, "web"))


def test_a_deployment_installs_no_packages_of_nixpacks(ship: Ship) -> None:
    files = HELLO | {"nixpacks.toml": '[phases.setup]\naptPkgs = ["libgl1-mesa-glx"]\n'}  # Debian 13 lacks it
    assert "libgl1-mesa-glx" in written(ship(files))
    source = ship(files, "web")
    assert "libgl1-mesa-glx" not in written(source)
    assert "warning: no effect in nixpacks.toml: libgl1-mesa-glx" in source.remarks


@pytest.mark.parametrize(
    "files",
    [
        {"package.json": package("tsx"), "src/index.ts": "admin.listen(9000)"},
        {"package.json": package("hono"), "bun.lock": "{}", "src/index.ts": "export default app"},
    ],
)
def test_a_worker_gets_no_public_service(ship: Ship, files: dict[str, str]) -> None:
    assert [*ship(files | {"Procfile": "worker: node jobs.js"}, "worker").parse().services] == ["worker"]


@pytest.mark.parametrize(
    ("files", "services"),
    [
        (DRIZZLE | {".nvmrc": "", "Procfile": "release: node tables.js"}, ["web", "web-release", "db"]),
        (
            {"package.json": package("discord.js"), "Procfile": "worker: node bot.js", "bot.js": "client.login(key)"},
            ["worker"],
        ),
    ],
)
def test_a_declared_release_or_worker_is_no_sign_of_the_newer_rules(
    ship: Ship, monkeypatch: pytest.MonkeyPatch, files: dict[str, str], services: list[str]
) -> None:
    monkeypatch.setattr("zlayer.cli.ship.apps.folder.AppFolder._find_year", lambda *_: 2023)
    locked = files | {"package-lock.json": '{"packages": {"node_modules/nan": {}}}'}
    assert "node:18-" in written(ship(locked))
    assert "node:24-" in written(ship(locked, *services))


def test_a_bot_that_the_newer_rules_have_made_a_worker_stays_one(ship: Ship) -> None:
    assert [*ship(BOT, "worker").parse().services] == ["worker"]


def test_a_site_keeps_the_database_of_its_render_yaml(ship: Ship) -> None:
    files = {
        "package.json": package("vite", scripts={"build": "vite build"}),
        "render.yaml": "services: [{type: web, name: a, staticPublishPath: dist}]\ndatabases: [{name: b}]\n",
    }
    assert [*ship(files).parse().services] == ["web"]
    assert [*ship(files, "web", "db").parse().services] == ["web", "db"]


@pytest.mark.parametrize(("made", "runs"), [("out/server.js", False), ("out/index.html", True)])
def test_a_deployment_builds_its_server_again_only_if_the_build_has_not(
    ship: Ship, tmp_path: Path, made: str, runs: bool
) -> None:
    scripts = {"build": "tsc && vite build", "build:server": "exit 1", "start": "node out/server"}
    text = written(ship({"package.json": package("vite", scripts=scripts)}, "web"))
    [step] = [line.strip(" &\\") for line in text.splitlines() if "build:server" in line]
    folder = write_app(tmp_path / "built", {made: ""})
    script = f"npm() {{ echo $*; }}; {step}"
    done = subprocess.run(["sh", "-c", script], cwd=folder, capture_output=True, text=True, timeout=30, check=True)
    assert done.stdout == ("run build:server\n" if runs else "")
