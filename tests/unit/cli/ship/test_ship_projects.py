"""Projects with several apps, bots, schemas without migrations, and apps with their own Dockerfile."""

import json
import random
import re
from collections.abc import Mapping
from pathlib import Path

import pytest
from rig.cli.git import commit_all
from rig.cli.source_apps import API, BOT, DJANGO, DRIZZLE, HELLO, LARAVEL, RAILS, SITE, package, under, write_app

from zlayer.cli.ship.apps import first_ship
from zlayer.cli.ship.build_core import advise_on_database, advise_on_machine
from zlayer.cli.ship.builders import print_last_lines
from zlayer.cli.ship.deployed import Deployed
from zlayer.cli.ship.deployment_file import Source
from zlayer.cli.ship.dialog import Dialog
from zlayer.cli.ship.ignore_core import IgnoreRules
from zlayer.cli.ship.kinds.kind import Reading
from zlayer.cli.ship.reading import find_file, read_project
from zlayer.errors import ZlayerError
from zlayer.model.origins import OriginsView

TWO = under("frontend", SITE) | under("backend", API)
EXPRESS_API = {
    "package.json": package("express=5", scripts={"start": "node server.js"}),
    "server.js": 'app.get("/api/trucks", list); app.listen(process.env.PORT);',
}


@pytest.fixture
def shop(tmp_path: Path) -> Path:
    return tmp_path / "shop"


@pytest.fixture
def terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Dialog, "has_terminal", True)
    monkeypatch.setattr("click.confirm", lambda *_, **__: True)
    monkeypatch.setattr("click.prompt", lambda _, **options: options["type"].choices[-1])


def read(folder: Path, files: Mapping[str, str], *, yes: bool = False) -> Source:
    reading = Reading(
        file=find_file(write_app(folder, files)), dialog=Dialog(yes), find_hosts=lambda _: ["shop.example.com"]
    )
    source = read_project(reading)
    source.parse()
    return source


def everything(source: Source) -> str:
    return "\n".join([*source.remarks, *source.files.values()])


def public_paths(source: Source) -> dict[str, set[str]]:
    services = source.parse().services.items()
    paths = {
        name: {one.path or "/" for one in service.endpoints if one.expose == "public"} for name, service in services
    }
    return {name: found for name, found in paths.items() if found}


def calling(line: str) -> dict[str, str]:
    return TWO | {"frontend/src/main.js": line}


@pytest.mark.parametrize("seed", range(25))
def test_only_the_front_end_and_its_api_are_public_and_each_app_has_only_its_variables(shop: Path, seed: int) -> None:
    chance = random.Random(seed)
    front, back = chance.choice([("", "backend"), ("client", ""), ("web", "server"), ("apps/site", "services/api")])
    server = chance.choice([API, EXPRESS_API]) | {".env": "PAYMENT_KEY=of-the-api\n"}
    others = {
        "examples/basic": HELLO,
        "docs": SITE,
        "e2e": HELLO,
        "phone": {"package.json": package("expo", "react-native", scripts={"start": "expo start"})},
        "scraper": {"requirements.txt": "requests\n", "main.py": "print(1)\n"},
        "chat": BOT | {".env": "BOT_TOKEN=of-the-bot\n"},
    }
    drawn = chance.sample(sorted(others), chance.randrange(len(others)))
    files = under(front, SITE) | under(back, server)
    for folder in drawn:
        files |= under(folder, others[folder])
    source = read(shop, files, yes=True)
    services = source.parse().services
    assert public_paths(source) == {"web": {"/"}, "api": {"/api"}}
    assert services["web"].image.build.args == {"VITE_API_URL": "/api"}
    assert [name for name, one in services.items() if "PAYMENT_KEY" in one.env] == ["api"]
    assert [name for name, one in services.items() if "BOT_TOKEN" in one.env] == (["worker"] if "chat" in drawn else [])
    left_out = " ".join(line for line in source.remarks if line.startswith("left out"))
    assert all(folder in left_out for folder in drawn if folder != "chat")
    if root_rules := source.files.get(shop / "zlayer.Dockerfile.dockerignore"):
        assert IgnoreRules(root_rules).excludes(f"{front or back}/package.json")
    for path, text in source.files.items():
        path.write_text(text)
    assert [line for line in read(shop, {}).remarks if "BOT_TOKEN" not in line and "PAYMENT_KEY" not in line] == []


def site_with(**scripts: str) -> dict[str, str]:
    return {"frontend/package.json": package("vite", scripts={"build": "vite build", **scripts})}


def workspace_with(server: Mapping[str, str], **fields: object) -> dict[str, str]:
    return {"package.json": package(workspaces=["*"], **fields)} | under("client", SITE) | under("server", server)


HONO = {"package.json": package("hono"), "src/index.ts": "const app = new Hono()\nexport default app"}
WRITES_ADDRESS = calling('get(settings.API_URL || "http://localhost:8000")') | {
    "frontend/scripts/set-env.js": "write(process.env.API_URL)"
}
FINDINGS = [
    (
        calling('fetch(`${import.meta.env.VITE_API_URL || "http://localhost:8000"}/trucks`)'),
        "UVICORN_ROOT_PATH: /backend",
    ),
    (calling('fetch("/api/trucks")'), "path: /api}"),
    (calling('fetch("/api/trucks")\nfetch("http://localhost:9000/maps")'), "frontend/src/main.js may call localhost"),
    (TWO | {"backend/cors.py": 'os.getenv("CORS_ORIGINS")'}, 'CORS_ORIGINS: "${URL:web}"'),
    (calling('fetch("/api/trucks")\nfetch("https://shop.onrender.com/maps")'), "may call shop.onrender.com"),
    (WRITES_ADDRESS | site_with(prebuild="node scripts/set-env.js"), "API_URL: /backend"),
    (SITE, "src/main.js may call localhost"),
    (SITE | {"src/login.js": 'fetch("http://localhost:5000/login")'}, "src/login.js, src/main.js may call localhost"),
    (
        under("frontend", SITE | {"src/main.js": "fetch(`${import.meta.env.VITE_API_URL}/pictures`)"})
        | under("backend", DJANGO),
        "ZLAYER_PATH: /backend",
    ),
    ({"index.html": "", "app.js": "fetch('http://localhost:3000/a')"}, "app.js may call localhost"),
    ({"index.html": "", "vercel.json": "{}"}, "vercel.json has no effect"),
    (under("backend", API) | {"frontend/index.html": "<script>fetch('/api/trucks')</script>"}, "public    at /api of"),
    (TWO | {"index.html": "a page from before"}, "in frontend/: Vite"),
    (under("api", API), "context: api"),
    (
        under("backend", API)
        | {
            "package.json": package("next=15", scripts={"build": "next build"}),
            "app/page.js": "process.env.BACKEND_URL",
        },
        "http://api:8000",
    ),
    (
        SITE
        | under("backend", API)
        | {"render.yaml": "services: [{type: web, rootDir: backend, startCommand: uvicorn main:app --port 81}]"},
        "port: 81",
    ),
    (
        under("client", SITE)
        | EXPRESS_API
        | {
            "package.json": package(
                "express", scripts={"start": "node server.js", "build": "cd client && npm run build"}
            )
        },
        "found     Express",
    ),
    (
        under("apps/web", SITE | {"package.json": package("vite", "ui", scripts={"build": "vite build"})})
        | {
            "packages/ui/package.json": package(name="ui", scripts={"build": "tsc"}),
            "package.json": package(workspaces=["*/*"]),
        },
        "(cd /app/packages/ui && ",
    ),
    (
        {"package.json": package("vite", scripts={"build": "vite build", "build:server": "tsc", "start": "node o/a"})},
        "npm run build \\\n && npm run build:server",
    ),
    (workspace_with(HONO, packageManager="bun@1.2.4"), "api       bun src/index.ts"),
    (workspace_with({"package.json": package("hono", "tsx"), "src/app.ts": "serve(app)"}), "api       tsx src/app.ts"),
    (BOT, "worker    node bot.js"),
    (BOT | {"Procfile": "web: node bot.js"}, "worker    node bot.js"),
    (BOT | {"alive.js": "http.createServer().listen(3000)"}, "two bots would answer"),
    (
        {
            "requirements.txt": "discord.py\nflask\n",
            "main.py": "client.run(token)",
            "alive.py": "app = Flask(__name__)",
        },
        "worker    python main.py",
    ),
    ({"requirements.txt": "python-telegram-bot\nflask\n", "app.py": "app = Flask(__name__)"}, "web       gunicorn"),
    (DRIZZLE, "release   drizzle-kit push (no migrations)"),
    (
        DRIZZLE | {"package.json": package("drizzle-kit", "connect-pg-simple", scripts={"start": "node a"})},
        "new PostgreSQL",
    ),
    (
        {
            "Procfile": "web: npm start",
            "package.json": package(workspaces=["server"], scripts={"start": "npm start -w server"}),
            "server/package.json": package("express", "knex", "pg", scripts={"start": "node index.js"}),
            "server/index.js": "knex({client: 'pg', connection: process.env.DATABASE_URL})",
        },
        "new PostgreSQL",
    ),
    ({"package.json": package("prisma=8", scripts={"start": "node a"})}, "prisma contract emit"),
    (HELLO | {"package.json": package("next=99", scripts={"build": "next build"})}, "but the app has 99"),
    (
        HELLO | {"package.json": package(devEngines={"packageManager": {"name": "pnpm", "version": "^12.1.0"}})},
        "pnpm@12.1.0",
    ),
    (HELLO | {".nvmrc": "16"}, "FROM docker.io/library/node:16\n"),
    (HELLO | {"a.js": "require('puppeteer')"}, " chromium "),
    (
        HELLO | {"nixpacks.toml": '[phases.setup]\naptPkgs = ["...", "libvips42"]\nnixPkgs = ["ffmpeg"]'},
        "ffmpeg libvips42",
    ),
    (HELLO | {".replit": "run = ["}, "no effect in .replit: all"),
    (HELLO | {"render.yaml": "services: [{type: web, envVars: [{key: A_KEY, value: '${B}'}]}]"}, "not set   A_KEY"),
    (HELLO | {"Procfile": "worker: node w.js"}, "stop: {grace: 30s}"),
    (HELLO | {"fly.toml": 'kill_timeout = 90\n[processes]\nworker = "node w.js"'}, "stop: {grace: 90s}"),
    (API | {"requirements.txt": "fastapi\npydantic==2.4.2\n"}, "Python 3.12 (the pin of pydantic"),
    (
        API | {"poetry.lock": 'name = "numpy"\nversion = "2.2.0"\n'},
        "poetry.lock lacks fastapi, so requirements.txt counts",
    ),
    (API | {"requirements.txt": "fastapi\npython-ldap\n"}, "libldap-dev"),
    (
        DJANGO | {"Procfile": "web: sh start.sh", "start.sh": "export DJANGO_SETTINGS_MODULE=a\ngunicorn a.wsgi"},
        "web       gunicorn --threads 4 gallery.wsgi",
    ),
    (RAILS, "not deployed: the command release (Rails), the process worker (sidekiq), PostgreSQL (pg), Redis"),
    (HELLO | {"Dockerfile": "FROM a\nEXPOSE 80", "Procfile": "nonsense"}, "only Dockerfile is used"),
]


@pytest.mark.parametrize(("files", "expected"), FINDINGS, ids=[row[1] for row in FINDINGS])
def test_a_finding_is_printed_or_written(shop: Path, files: dict[str, str], expected: str) -> None:
    assert expected in everything(read(shop, files))


REFUSALS = [
    (calling('fetch("http://localhost:8000/trucks")'), "frontend/src/main.js calls its API at localhost"),
    (calling('fetch("https://shop.up.railway.app/trucks")'), "calls its API at shop.up.railway.app"),
    (calling("") | {"frontend/src/config.js": 'const API = "http://localhost:8000"'}, "config.js calls its API at"),
    (WRITES_ADDRESS, "main.js calls its API at localhost"),
    (workspace_with(HONO), "in a file called server/Procfile"),
    (
        workspace_with({"package.json": package("vite", "@tanstack/react-start", scripts={"start": "node a"})}),
        "several folders may have the front end: client, server",
    ),
    (TWO | under("admin", SITE), "several folders may have the front end: admin, frontend"),
    (SITE | {"backend/pom.xml": ""}, "backend is written in Java"),
    (SITE | {"vercel.json": "{}", "api/pay.js": ""}, "api/pay.js is a function for Vercel"),
    (TWO | under("chat", BOT) | {"backend/.env": "KEY=a", "chat/.env": "KEY=b"}, "KEY has different values"),
    (
        DRIZZLE | {"server.js": 'import {neon} from "@neondatabase/serverless"; process.env.DATABASE_URL'},
        "the driver pg",
    ),
]


@pytest.mark.parametrize(("files", "expected"), REFUSALS, ids=[row[1] for row in REFUSALS])
def test_a_project_that_would_be_broken_stops_with_the_remedy(shop: Path, files: dict[str, str], expected: str) -> None:
    with pytest.raises(ZlayerError) as refused:
        read(shop, files, yes=True)
    assert expected in f"{refused.value} {refused.value.fix}"


@pytest.mark.parametrize(
    "module",
    [
        'const key = import.meta.env.VITE_KEY;\nif (!url || !key) {\n  throw new Error("missing");\n}',
        "export const supabase = createClient(url, import.meta.env.VITE_KEY)",
        "const config = {\n  apiKey: import.meta.env.VITE_KEY,\n};\nconst auth = getAuth(initializeApp(config));",
    ],
)
def test_pages_that_would_stay_blank_without_a_variable_stop_until_it_has_a_value(shop: Path, module: str) -> None:
    assert "not set   VITE_API_URL, VITE_KEY" in everything(read(shop, SITE | {"src/client.js": module}))
    with pytest.raises(ZlayerError, match="VITE_KEY is not set") as refused:
        read(shop, {"src/main.js": 'import {client} from "./client"'})
    assert ".env.production" in refused.value.fix
    assert "VITE_KEY: abc" in everything(read(shop, {".env.production": "VITE_KEY=abc"}, yes=True))


def test_yes_gives_the_pages_of_a_server_their_supabase_but_no_access_beyond_that_of_visitors(shop: Path) -> None:
    values = {
        "VITE_SUPABASE_URL": "https://shop.supabase.invalid",
        "VITE_SUPABASE_ANON_KEY": "for-visitors",
        "SUPABASE_SERVICE_ROLE_KEY": "sb_secret_all-rows",
        "VITE_DATABASE_URL": "postgres://shop:password@db.provider.invalid/shop",
    }
    files = EXPRESS_API | {
        "package.json": package("express=5", "vite", scripts={"build": "vite build", "start": "node server.js"}),
        ".env.production": "".join(f"{name}={value}\n" for name, value in values.items()),
    }
    source = read(shop, files, yes=True)
    assert [*source.parse().services["web"].image.build.args] == ["VITE_SUPABASE_URL", "VITE_SUPABASE_ANON_KEY"]
    assert source.secrets == {}
    assert "existing database in VITE_DATABASE_URL, SUPABASE_SERVICE_ROLE_KEY" in everything(source)


def test_a_test_script_beside_finished_pages_may_call_localhost(shop: Path) -> None:
    assert "localhost" not in everything(read(shop, {"index.html": "", "test-pages.mjs": "go('http://localhost:80')"}))


@pytest.mark.usefixtures("terminal")
def test_a_terminal_chooses_the_public_server_and_the_other_stays_private(shop: Path) -> None:
    source = read(shop, TWO | under("auth", EXPRESS_API))
    assert public_paths(source) == {"web": {"/"}, "api": {"/api"}}
    assert [source.parse().services[name].image.build.context for name in ("api", "auth")] == ["backend", "auth"]


@pytest.mark.usefixtures("terminal")
def test_no_schema_is_pushed_to_an_existing_database(shop: Path) -> None:
    source = read(shop, DRIZZLE | {".env": "DATABASE_URL=postgres://a:b@db.provider.invalid/shop"})
    assert ([*source.parse().services], "nothing creates tables" in everything(source)) == (["web"], True)


def test_an_old_lock_file_gets_the_node_js_of_its_year(shop: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("zlayer.cli.ship.apps.folder.AppFolder._find_year", lambda *_: 2023)
    commit_all(write_app(shop, EXPRESS_API | {"package-lock.json": '{"packages": {"node_modules/nan": {}}}'}))
    assert "Node.js 18 (package-lock.json is from 2023)" in everything(read(shop, {}))


@pytest.mark.parametrize(
    ("requirements", "limit"),
    [
        ("passlib[bcrypt]==1.7.4", "bcrypt<5"),
        ("passlib\nbcrypt>=4.0", "bcrypt<5"),
        ("passlib\nbcrypt==4.0.1", ""),
        ("passlib\nbcrypt>=5.0.0", ""),
        ("passlib[argon2]", ""),
        ("bcrypt", ""),
        ("SQLAlchemy>=2.0.36\npsycopg2-binary", "sqlalchemy<2.1"),
        ("Flask-SQLAlchemy==3.1.1\npsycopg2", "sqlalchemy<2.1"),
        ("sqlalchemy[asyncio] ~= 1.4\npsycopg2", ""),
        ("sqlalchemy>=2.1\npsycopg2", ""),
        ("sqlalchemy\npsycopg2\npsycopg", ""),
        ("sqlalchemy", ""),
    ],
)
def test_an_unpinned_package_gets_no_release_that_breaks_another(shop: Path, requirements: str, limit: str) -> None:
    text = everything(read(shop, API | {"requirements.txt": f"fastapi\n{requirements}\n"}))
    assert re.findall(r"(?:bcrypt|sqlalchemy)<[\d.]+", text) == ([limit] if limit else [])


@pytest.mark.parametrize(
    ("requirements", "has_root_path"),
    [
        ("fastapi==0.104.1\nuvicorn[standard]==0.31.1", False),
        ("fastapi==0.104.1", False),
        ("fastapi\nstarlette==0.27.0\nuvicorn", False),
        ("fastapi==0.104.1\nuvicorn==0.24.0", True),
        ("fastapi==0.109\nuvicorn", True),
    ],
)
def test_uvicorn_gets_no_root_path_that_would_hide_all_routes(
    shop: Path, requirements: str, has_root_path: bool
) -> None:
    files = calling("fetch(`${import.meta.env.VITE_API_URL}/trucks`)") | {"backend/requirements.txt": requirements}
    source = read(shop, files)
    assert ("UVICORN_ROOT_PATH" in source.parse().services["api"].env) == has_root_path
    assert ("out of its redirects" in everything(source)) != has_root_path


@pytest.mark.parametrize(
    ("more", "is_warned"),
    [
        ({}, True),
        ({"backend/setup.js": 'db.query(read("../database/schema.sql"))'}, False),
        ({"backend/setup.js": "sequelize.sync()"}, False),
        ({"backend/Procfile": "release: node migrate.js"}, False),
        ({"database/schema.sql": "select 1;"}, False),
    ],
)
def test_an_sql_file_with_the_tables_is_named_if_nothing_runs_it(shop: Path, more: dict, is_warned: bool) -> None:
    api = EXPRESS_API | {
        "package.json": package("express=5", "mysql2", scripts={"start": "node server.js"}),
        "db.js": "mysql.createPool({host: process.env.DB_HOST})",
    }
    files = calling('fetch("/api/trucks")') | {"database/schema.sql": "CREATE TABLE trucks (id int);"}
    files = {name: text for name, text in files.items() if not name.startswith("backend/")} | under("backend", api)
    assert ("zlayer db load shop/db database/schema.sql" in everything(read(shop, files | more))) == is_warned


def test_an_app_that_reads_a_file_outside_of_its_folder_gets_a_warning(shop: Path) -> None:
    paths = '["../.env", "../ml/missing.csv", "../frontend/index.html", "../ml/prices.csv"]'
    files = TWO | {"backend/core/prices.py": f"PATHS = {paths}", ".env": ""}
    assert "outside of backend/" not in everything(read(shop, files))
    warning = "backend/core/prices.py names ml/prices.csv, which is outside of backend/"
    assert warning in everything(read(shop, {"ml/prices.csv": ""}))


def test_a_deleted_dockerfile_of_one_app_is_written_again(shop: Path) -> None:
    written = dict(read(shop, TWO).files)
    deleted = {path: written.pop(path) for path in [shop / "frontend/zlayer.Dockerfile"]}
    for path, text in written.items():
        path.write_text(text)
    assert read(shop, {}).files == deleted


@pytest.mark.parametrize(
    ("files", "services"),
    [
        (SITE | under("backend", API), ["web"]),
        (BOT | {"package.json": package("grammy", scripts={"start": "node bot.js"})}, ["web"]),
        (DRIZZLE, ["web", "db"]),
    ],
    ids=["two apps", "bot", "schema"],
)
def test_a_fresh_checkout_keeps_the_services_of_its_deployment(
    shop: Path, monkeypatch: pytest.MonkeyPatch, files: dict[str, str], services: list[str]
) -> None:
    def ship_onto(names: list[str]) -> list[str]:
        deployed = Deployed(OriginsView(spec=json.dumps({"services": {name: {} for name in names}})))
        monkeypatch.setattr(first_ship, "Deployed", lambda: deployed)
        return [*read(shop, files).parse().services]

    of_today = [*read(shop, files).parse().services]
    assert sorted(of_today) != sorted(services)
    assert (ship_onto(services), ship_onto(of_today)) == (services, of_today)


@pytest.mark.usefixtures("terminal")
def test_rails_gets_its_worker_data_and_keys(shop: Path) -> None:
    source = read(shop, RAILS | {"config/master.key": "0123abcd\n"})
    web, worker = (source.parse().services[name] for name in ("web", "worker"))
    assert (web.command.args, worker.command.entrypoint, worker.command.args) == (
        None,
        None,
        ("bundle", "exec", "sidekiq"),
    )
    assert [volume.target for one in (web, worker) for volume in one.volumes] == ["/rails/storage"] * 2
    assert (web.env["SECRET_KEY_BASE"][:3], web.env["REDIS_URL"][:6]) == ("$S:", "redis:")
    assert source.secrets == {"shop.RAILS_MASTER_KEY": "0123abcd"}


@pytest.mark.usefixtures("terminal")
@pytest.mark.parametrize("entrypoint", ['["/rails/start.sh"]', "bin/rails server", '["bin/rails", "server"]'])
def test_no_worker_or_release_runs_the_web_command_through_the_entrypoint(shop: Path, entrypoint: str) -> None:
    files = {"Dockerfile": f"{RAILS['Dockerfile']}ENTRYPOINT {entrypoint}\n", "start.sh": "exec bin/rails server\n"}
    services = read(shop, RAILS | files).parse().services
    assert services["worker"].command.entrypoint == ("bundle", "exec", "sidekiq")
    assert services["web-release"].command.entrypoint == ("bin/rails", "db:prepare")  # the guide for moving runs it
    waits = {name: {one.service for one in services[name].depends} for name in ("web", "web-release")}
    assert ("web-release" in waits["web"], "db" in waits["web-release"]) == (True, True)


@pytest.mark.usefixtures("terminal")
def test_laravel_gets_its_queue_scheduler_and_key(shop: Path) -> None:
    source = read(shop, LARAVEL | {".env": "APP_KEY=base64:laptop\nDB_PASSWORD=a\nCACHE_STORE=array\n"})
    services = source.parse().services
    assert services.keys() == {"web", "worker", "scheduler", "db", "web-release"}
    assert (services["scheduler"].concurrency, services["worker"].env["QUEUE_CONNECTION"]) == ("allow", "database")
    assert [(name, len(value)) for name, value in source.secrets.items()] == [("shop.APP_KEY", 51)]


def test_a_build_that_needs_the_database_or_crashes_in_qemu_gets_its_remedy() -> None:
    line = b"RUN export DATABASE_URL=postgresql://unset-during-build.invalid/0\nError occurred prerendering page\n"
    assert advise_on_database(line) == ""
    assert "force-dynamic" in advise_on_database(line + b"Error: getaddrinfo ENOTFOUND unset-during-build.invalid")
    crash = b"qemu: uncaught target signal 11 (Segmentation fault)"
    assert "Rosetta" in advise_on_machine(None, crash, ("linux/amd64", "linux/arm64"), is_mac=True)


@pytest.mark.parametrize("file", [".env.example", ".env"])
def test_no_stand_in_replaces_the_default_of_a_setting(shop: Path, file: str) -> None:
    code = 'LEVEL = os.getenv("LOG_LEVEL", "INFO")\nSENDER = os.getenv("SENDER", "")\n'
    source = read(shop, DJANGO | {"gallery/extra.py": code, file: "LOG_LEVEL=INFO\nSENDER=shop\n"}, yes=True)
    dockerfile = source.files[shop / "zlayer.Dockerfile"]
    assert ("LOG_LEVEL" in dockerfile, "SENDER=unset-during-build" in dockerfile) == (False, True)


def test_the_error_of_a_build_is_shown_although_docker_quotes_a_long_step(capsys: pytest.CaptureFixture[str]) -> None:
    step = "".join(f"  {number} | >>>     A{number}=1 \\\n" for number in range(30, 70))
    print_last_lines("docker", f"8.1 ValueError: Unknown level\n------\n{step}ERROR: failed to solve\n".encode())
    assert "Unknown level" in capsys.readouterr().err


def test_a_new_key_of_one_app_is_only_for_the_services_of_its_build(shop: Path) -> None:
    pages = {"package.json": package("next=15", "react=19", scripts={"build": "next build", "start": "next start"})}
    first = read(
        shop, under("frontend", pages | {"app/page.js": "fetch('/api/trucks')"}) | under("backend", EXPRESS_API)
    )
    written = {str(path.relative_to(shop)): text for path, text in first.files.items()}
    later = read(shop, written | {"backend/.env": "PAYMENT_KEY=of-the-api\n"})
    assert "zlayer env set shop PAYMENT_KEY --service api\n" in everything(later) + "\n"
