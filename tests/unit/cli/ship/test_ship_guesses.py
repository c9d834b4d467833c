"""The guesses that 0.7.0 has changed: what a new deployment gets, and what one of 0.6.0 keeps."""

import base64
import json
import subprocess
from collections.abc import Callable, Mapping
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from rig.cli.source_apps import API, DJANGO, DRIZZLE, HELLO, LARAVEL, NEXT, RAILS, SITE, VITE, package, under, write_app

from zlayer.cli.ship.apps import first_ship, own_dockerfile
from zlayer.cli.ship.apps.kept_guesses import GUESSES
from zlayer.cli.ship.build_core import advise_on_lock
from zlayer.cli.ship.builders import print_last_lines
from zlayer.cli.ship.deployed import Deployed
from zlayer.cli.ship.deployment_file import Source
from zlayer.cli.ship.dialog import Dialog
from zlayer.cli.ship.kinds.kind import Reading
from zlayer.cli.ship.reading import find_file, read_project
from zlayer.errors import InvalidError
from zlayer.model.origins import Origins, OriginsView

Ship = Callable[..., Source]
OF_0_6 = OriginsView(spec=json.dumps({"services": {"web": {"disposable": []}}}), origins=Origins(), edition=GUESSES)
MIGRATIONS = {"drizzle/20260101_tasks/migration.sql": "", "drizzle/20260101_tasks/snapshot.json": "{}"}
NATIVE_LOCK = {"package-lock.json": '{"packages": {"node_modules/node-sass": {}}}'}
UNPINNED = HELLO | {".nvmrc": ""}
SERVER = under("server", UNPINNED)
ADMIN = {"gallery/urls.py": 'urlpatterns = [path("admin/", admin.site.urls), path("api/", include("api"))]'}
ON_POSTGRES = {
    "requirements.txt": "django\npsycopg\n",
    "gallery/more.py": 'os.getenv("DATABASE_URL"), os.getenv("LOCAL_DB")  # sqlite',
    ".env.example": "LOCAL_DB=sqlite:///db.sqlite3\n",
}
ONE_IMAGE = (
    SERVER
    | under("client", SITE)
    | {
        "Procfile": "web: npm start",
        "package.json": package(scripts={"start": "cd server && npm start", "build": "cd client && npm run build"}),
    }
)


@pytest.fixture
def ship(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Ship:
    """Return a function that reads a checkout at a terminal, for a server with this view. Lock files are from 2022."""
    monkeypatch.setattr("zlayer.cli.ship.apps.folder.AppFolder._find_year", lambda *_: 2022)
    monkeypatch.setattr(Dialog, "has_terminal", True)
    monkeypatch.setattr("click.confirm", lambda *_, **__: True)

    def read(files: Mapping[str, str], view: OriginsView | None = None) -> Source:
        for module in (first_ship, own_dockerfile):
            monkeypatch.setattr(module, "Deployed", lambda: Deployed(view))
        file = find_file(write_app(tmp_path / "shop", files))
        source = read_project(Reading(file=file, dialog=Dialog(), find_hosts=lambda _: ["shop.example.com"]))
        source.parse()
        return source

    return read


def written(source: Source) -> str:
    return "\n".join(source.files.values())


def said(source: Source) -> str:
    return "\n".join(source.remarks)


# The files, a text that only a new deployment gets, one that only an older one gets, and how `ship` names the change
CHANGED = {
    "migrations": (DRIZZLE | MIGRATIONS, "[drizzle-kit, migrate]", "drizzle-kit push", "get: drizzle-kit migrate"),
    "push": (
        DRIZZLE | {"package.json": package("drizzle-kit", scripts={"start": "node a"}), "server.js": 'sqlite("a.db")'},
        "",
        "drizzle-kit push",
        "the release step: drizzle-kit push. A new deployment would get: none",
    ),
    "old lock": (UNPINNED | {"package-lock.json": "{}"}, "node:24-", "node:16", "get: node:24-"),
    "fetch": (UNPINNED | NATIVE_LOCK | {"a.js": "await fetch(url)"}, "node:18-", "node:16", "get: node:18-"),
    "node of replit": (
        UNPINNED | {".replit": 'modules = ["web", "nodejs-20"]'},
        "node:20-",
        "node:24-",
        "get: node:20",
    ),
    "python of replit": (
        API | {".replit": 'modules = ["python-3.11:v1"]'},
        "python:3.11",
        "python:3.13",
        "python:3.11",
    ),
    "folder's command": (
        NEXT | SERVER | {"Procfile": "web: npm --prefix server start"},
        "context: server",
        '"--prefix"',
        "the services: web. A new deployment would get: web, api",
    ),
    "example": (DJANGO | ON_POSTGRES, "", "target: /data", "the volumes: /app/media, /data. A new"),
    "admin": (SITE | under("backend", DJANGO | ADMIN), "path: /static/admin", "", "get: /api, /admin, /static/admin"),
    "one image": (ONE_IMAGE, "VITE_API_URL: /api", "# VITE_API_URL", "get: VITE_API_URL=/api"),
}


@pytest.mark.parametrize(("files", "new", "kept", "named"), CHANGED.values(), ids=CHANGED)
def test_only_a_new_deployment_gets_a_changed_guess(
    ship: Ship, files: dict[str, str], new: str, kept: str, named: str
) -> None:
    first, of_0_6 = ship(files), ship(files, OF_0_6)
    assert new in written(first)
    assert kept in written(of_0_6)
    assert not new or new not in written(of_0_6)
    assert not kept or kept not in written(first)
    assert named in said(of_0_6)
    assert "would get" not in said(first)
    assert (first.guesses, of_0_6.guesses) == (GUESSES, 0)


@pytest.mark.parametrize("files", [VITE | {".nvmrc": ""} | NATIVE_LOCK, *(row[0] for row in CHANGED.values())])
def test_the_second_fresh_checkout_gets_the_files_of_the_first(ship: Ship, files: dict[str, str]) -> None:
    first = ship(files)
    view = OriginsView(spec=first.text, origins=Origins(guesses=first.guesses), edition=GUESSES)
    assert ship(files, view).files == first.files


def test_a_cluster_that_cannot_record_the_guesses_keeps_the_former_ones(ship: Ship) -> None:
    assert "node:16" in written(ship(CHANGED["old lock"][0], OriginsView(edition=GUESSES - 1)))


@pytest.mark.parametrize(
    ("lock", "major"),
    [
        (NATIVE_LOCK, 16),
        ({"yarn.lock": 'nan@^2.14.0:\n  version "2.15.0"\n'}, 16),
        ({"yarn.lock": 'fsevents@^1.2.7:\n  version "1.2.13"\nnan@^2.12.1:\n'}, 24),
        ({"yarn.lock": 'nanoid@^3:\nis-nan@^1:\n"node-gyp@npm:latest":\n'}, 24),
        ({"pnpm-lock.yaml": "lockfileVersion: 5.4\npackages:\n  /@mapbox/node-pre-gyp/1.0.9:\n"}, 16),
    ],
)
def test_an_old_lock_file_gets_an_older_node_js_only_with_a_native_module(ship: Ship, lock: dict, major: int) -> None:
    assert f"on Node.js {major} " in said(ship(UNPINNED | lock))


def test_a_version_that_the_project_demands_wins_over_that_of_replit(ship: Ship) -> None:
    assert "Node.js 22 (.nvmrc)" in said(ship(HELLO | {".replit": 'modules = ["nodejs-20"]'}))


@pytest.mark.parametrize(
    ("hook", "has_compilers"),
    [("npm rebuild sqlite3 --build-from-source", True), ("sh native.sh", True), ("prisma generate", False)],
)
def test_a_hook_that_compiles_has_compilers(ship: Ship, hook: str, has_compilers: bool) -> None:
    scripts = {"start": "node server.js", "postinstall": hook}
    files = HELLO | {"package.json": package("sqlite3", scripts=scripts), "native.sh": "node-gyp configure build"}
    last_stage = written(ship(files, OF_0_6)).rpartition("\nFROM ")[2]
    assert "npm run postinstall" in last_stage
    assert ("g++ make python3" in last_stage) == has_compilers


def test_a_site_that_calls_no_api_is_shipped_without_its_crate(ship: Ship) -> None:
    source = ship(VITE | {"main.js": "import './pkg/game.js'", "game/Cargo.toml": ""})
    assert "left out  game: an app in Rust needs a Dockerfile" in source.remarks


@pytest.mark.parametrize(
    ("files", "path"),
    [
        ({"requirements.txt": "streamlit", "app.py": "import streamlit"}, "/home/app/.streamlit"),
        (HELLO | {"pdf.js": "require('puppeteer')"}, "/home/node/.config/chromium"),
    ],
)
def test_the_settings_of_a_chosen_program_are_disposable(ship: Ship, files: dict[str, str], path: str) -> None:
    assert path in ship(files, OF_0_6).parse().services["web"].disposable


def test_a_dockerfile_that_keeps_fetched_answers_gets_a_warning_until_it_has_the_line(ship: Ship) -> None:
    files = {path.name: text for path, text in ship(NEXT).files.items()}
    assert "warning" not in said(ship(files))
    former = files["zlayer.Dockerfile"].replace("/.next/cache/turbopack,", "/.next/cache,")
    [warning] = ship({"zlayer.Dockerfile": former}).remarks
    number, _, line = warning.partition("below its line ")[2].partition(":  ")
    lines = former.split("\n")
    lines.insert(int(number), line)
    assert lines[int(number) - 1].startswith("RUN --mount=type=cache,id=")
    assert ship({"zlayer.Dockerfile": "\n".join(lines)}).remarks == ()


def test_a_committed_push_beside_migrations_gets_a_warning(ship: Ship) -> None:
    files = {path.name: text for path, text in ship(DRIZZLE).files.items()}
    assert "never run" not in said(ship(files))
    assert "the migrations of Drizzle never run" in said(ship(MIGRATIONS))


@pytest.mark.parametrize(("output", "is_loss"), [("Found data-loss statements", True), ("ECONNREFUSED", False)])
def test_a_failed_push_names_a_loss_of_data_only_if_the_tool_does(
    ship: Ship, tmp_path: Path, output: str, is_loss: bool
) -> None:
    script = ship(DRIZZLE).parse().services["web-release"].command.args[-1].replace("/tmp/", f"{tmp_path}/")
    argv = ["bash", "-c", f"timeout() {{ echo {output}; }}; {script}"]
    done = subprocess.run(argv, capture_output=True, text=True, timeout=30, check=False)
    assert (done.returncode, "drops data" in done.stdout) == (1, is_loss)


@pytest.mark.parametrize(
    ("more", "expected"),
    [
        ({"src/admin.js": '<Route path="/admin">'}, "the front end answers /admin and /static/admin"),
        ({"src/main.js": "fetch(`${import.meta.env.VITE_API_URL}/a`)"}, "admin is at /backend/admin/"),
    ],
)
def test_an_admin_that_cannot_have_its_path_gets_a_warning(ship: Ship, more: dict[str, str], expected: str) -> None:
    source = ship(SITE | under("backend", DJANGO | ADMIN) | more)
    assert expected in said(source)
    assert "path: /admin" not in source.text


def test_pages_in_the_image_of_their_server_keep_another_api_and_get_warnings(ship: Ship) -> None:
    more = {".env": "VITE_API_URL=https://api.weather.invalid\n", "client/src/a.js": 'fetch("http://localhost:1/a")'}
    source = ship(ONE_IMAGE | more)
    assert source.parse().services["web"].image.build.args == {"VITE_API_URL": "https://api.weather.invalid"}
    assert "client/src/a.js may call localhost" in said(source)


def test_a_server_that_the_root_runs_too_stays_one_app_and_gets_its_packages(ship: Ship) -> None:
    root = {
        "package.json": package("koa", scripts={"start": "node server/server.js"}),
        "Procfile": "web: node server/a.js",
    }
    source = ship(SERVER | root)
    assert [*source.parse().services] == ["web"]
    assert "(cd server && npm install " in written(source)


def test_an_unreadable_file_in_a_folder_of_the_one_image_stops_no_ship(ship: Ship) -> None:
    assert "VITE_API_URL: /api" in ship(ONE_IMAGE | {"client/.env": "A='\0", "starter/package.json": "{"}).text


def test_ignored_migrations_are_named(ship: Ship) -> None:
    files = DJANGO | {"gallery/models.py": "class A(models.Model): pass", ".gitignore": "migrations/__pycache__\n"}
    for ignored, is_named in (({}, False), ({".gitignore": "*.pyc\r\n**/migrations/\r\n"}, True)):
        with pytest.raises(InvalidError) as refused:
            ship(files | ignored)
        assert (".gitignore" in refused.value.fix) == is_named


def test_an_outdated_lock_file_is_shown_with_its_remedy(capsys: pytest.CaptureFixture[str]) -> None:
    output = b'1.2  ERR_PNPM_OUTDATED_LOCKFILE  Cannot install with "frozen-lockfile"\n' + b"1.2 - a@1\n" * 40
    print_last_lines("docker", output)
    assert "ERR_PNPM_OUTDATED_LOCKFILE" in capsys.readouterr().err
    assert advise_on_lock(output).endswith("type `pnpm install`, and commit the lock file")
    assert advise_on_lock(b"RUN pnpm install --frozen-lockfile") == ""


def encrypt(text: bytes) -> dict[str, str]:
    key, nonce = bytes(range(16)), bytes(12)
    sealed = AESGCM(key).encrypt(nonce, text, b"")
    content = b"--".join(map(base64.b64encode, (sealed[:-16], nonce, sealed[-16:])))
    return {"config/master.key": key.hex(), "config/credentials.yml.enc": content.decode()}


@pytest.mark.parametrize(
    ("files", "stored", "is_generated"),
    [
        (encrypt(b"# Signs cookies\nsecret_key_base: abc\n"), (), False),
        (encrypt(b"secret_key_base: abc\n"), ("shop/secret-key-base",), True),
        (encrypt(b"# secret_key_base: abc\nstripe: a\n"), (), True),
        (encrypt(b"secret_key_base: abc\n") | {"config/master.key": ""}, (), True),
        (encrypt(b"secret_key_base: abc\n") | {"config/master.key": ""}, ("shop.RAILS_MASTER_KEY",), False),
    ],
)
def test_rails_gets_no_new_key_in_place_of_that_in_its_credentials(
    ship: Ship, files: dict[str, str], stored: tuple[str, ...], is_generated: bool
) -> None:
    source = ship(RAILS | files, OriginsView(secrets=stored))
    assert ("SECRET_KEY_BASE" in source.parse().services["web"].env) == is_generated


def with_databases(driver: str, cache: str) -> dict[str, str]:
    return RAILS | {
        "Gemfile.lock": RAILS["Gemfile.lock"].replace("pg ", f"{driver} "),
        "config/database.yml": f"production:\n  primary:\n    a: 1\n  cache:\n    {cache}\n  queue:\n    # database: a",
    }


def test_each_sqlite_database_of_rails_without_a_path_gets_one_in_the_volume(ship: Ship) -> None:
    env = ship(with_databases("sqlite3", "database: storage/own.sqlite3")).parse().services["web"].env
    assert env["QUEUE_DATABASE_URL"] == "sqlite3:/rails/storage/production_queue.sqlite3"
    assert "CACHE_DATABASE_URL" not in env


def test_rails_may_create_its_further_databases_in_mysql(ship: Ship) -> None:
    [file] = ship(with_databases("trilogy", "a: 1")).parse().services["db"].files
    assert file.content == r"GRANT ALL ON `shop\_%`.* TO 'shop'@'%';"
    assert not ship(with_databases("trilogy", "a: 1"), OF_0_6).parse().services["db"].files  # it would only restart


@pytest.mark.parametrize(
    ("more", "advice"),
    [
        ({}, "trustProxies(at: '*')"),
        ({"app/Http/Middleware/TrustProxies.php": "protected $proxies;"}, "protected $proxies = '*';"),
        ({"app/Http/Middleware/TrustProxies.php": "protected $proxies = '*';"}, ""),
        ({"bootstrap/app.php": "$middleware->trustProxies(at: '*');"}, ""),
    ],
)
def test_laravel_that_trusts_no_proxy_gets_the_line_and_its_assets(ship: Ship, more: dict, advice: str) -> None:
    source = ship(LARAVEL | more)
    assert advice in said(source)
    assert ("trusts no proxy" in said(source)) == ("ASSET_URL" in source.text) == bool(advice)
