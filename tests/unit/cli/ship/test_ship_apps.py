"""What `zlayer ship` finds in an app without a Dockerfile, and the files that it writes."""

import json
import random
import subprocess
from collections.abc import Mapping
from pathlib import Path

import pytest
from rig.cli.git import commit_all, git
from rig.cli.source_apps import CANARY, DJANGO, EXPRESS, GO, HELLO, NEXT, PRIVATE, VITE, package, write_app

from zlayer.cli.ship.build_core import is_legacy_builder
from zlayer.cli.ship.deployment_file import Source
from zlayer.cli.ship.dialog import Dialog
from zlayer.cli.ship.ignore_core import IgnoreRules
from zlayer.cli.ship.kinds.kind import Reading
from zlayer.cli.ship.reading import find_file, read_project
from zlayer.convert.apps.versions import choose_version
from zlayer.errors import ZlayerError

REMOTE = f"postgres://shop:{CANARY}@db.provider.invalid/shop"
FLASK = {
    "requirements.txt": "flask\n",
    "app.py": "app = Flask(__name__)\nif __name__ == '__main__':\n  app.run(debug=True)\n",
}
RENDER = """\
projects:
  - environments:
      - databases: [{name: main}]
        services:
          - type: web
            startCommand: node server.js
            buildCommand: ./migrate.sh
            disk: {mountPath: /var/data, sizeGB: 1}
            envVars: [{key: STORE, fromDatabase: {name: main, property: connectionString}},
                      {key: SALT, generateValue: true}]
          - {type: web, name: flower, startCommand: node flower.js}
          - {type: cron, name: report, schedule: 0 3 * * *, startCommand: node report.js}
"""


@pytest.fixture
def shop(tmp_path: Path) -> Path:
    return tmp_path / "shop"


def read(folder: Path, files: Mapping[str, str], *, yes: bool = False, environment: str = "") -> Source:
    file, hosts = find_file(write_app(folder, files)), ["shop.example.com"]
    source = read_project(Reading(file=file, dialog=Dialog(yes), find_hosts=lambda _: hosts, environment=environment))
    source.parse()
    return source


def texts(source: Source) -> dict[str, str]:
    return {path.name: text for path, text in source.files.items()}


def everything(source: Source) -> str:
    return "\n".join([*source.remarks, *source.files.values()])


def node(*dependencies: str, **scripts: str) -> dict[str, str]:
    return {"package.json": package(*dependencies, scripts=scripts)}


FINDINGS = [
    (NEXT | node("next", start="next dev", build="next build"), "web       next start (next)"),
    (NEXT | {"next.config.js": "export default {output: 'export'}"}, "/app/out /site"),
    (node("nuxt", build="nuxt build"), "node .output/server/index.mjs"),
    (node("astro", start="npm run dev", dev="astro dev", build="astro build"), "static: {path: /site, immutable"),
    (VITE, "fallback: /index.html"),
    (VITE | {"vite.config.js": "export default {base: '/shop/'}"}, "`base` in vite.config.js"),
    (node("react-scripts=4.0.3", start="react-scripts start", build="react-scripts build"), "openssl-legacy"),
    (node(start="nodemon src/app.js"), "web       node src/app.js"),
    (node() | {"index.js": "const port = 5000\napp.listen(port)"}, "port: 5000"),
    (HELLO | {"pnpm-lock.yaml": "lockfileVersion: '6.0'"}, "pnpm@8"),
    (HELLO | {"yarn.lock": "__metadata:\n  version: 8"}, "cli-dist@4"),
    (HELLO | {"yarn.lock": "__metadata:\n  version: 6"}, "YARN_HTTPS_PROXY=$https_proxy"),
    (HELLO | {"bun.lock": "{}"}, "bun install --frozen-lockfile"),
    (HELLO | {"railway.json": '{"deploy": {"preDeployCommand": ["node m.js"]}}'}, "release: [node, m.js]"),
    (HELLO | {"fly.toml": '[mounts]\ndestination = "/store"'}, "a volume for /store (fly.toml)"),
    (HELLO | {"app.json": '{"addons": ["heroku-redis", "papertrail"]}'}, "no effect in app.json: papertrail"),
    (HELLO | {"a.js": "multer({dest: 'files/'})"}, "a volume for /app/files"),
    (HELLO | {"src/a.js": "multer; path.join(__dirname, '..', 'public', 'uploads')"}, "for /app/public/uploads"),
    (HELLO | {"a.js": "new sqlite.Database('./var/a.db')\nstore({db: 'b.db', dir: './state'})"}, "for /app/state"),
    (HELLO | {"a.js": "process.env.OTHER_SECRET || 'abc'"}, "not set   OTHER_SECRET"),
    (FLASK | {"Procfile": "web: python app.py"}, "web       gunicorn --threads 4 app:app"),
    (FLASK | {"db.py": "URI = 'sqlite:///notes.db'"}, "ln -sf /data/notes.db /app/instance/notes.db"),
    (FLASK | {"requirements.txt": "-r deps/base.txt", "deps/base.txt": "psycopg2"}, "libpq5"),
    (DJANGO | {"Procfile": "web: python manage.py runserver"}, "gunicorn --threads 4 gallery.wsgi:application"),
    (DJANGO | VITE, "found     Django on Python 3.13 (.python-version)"),
    (
        {"pyproject.toml": "", "uv.lock": "", "src/api/main.py": "from api import x\napp = FastAPI()"},
        "uvicorn api.main:app",
    ),
    (
        FLASK | {"requirements.txt": "flask-login", "Procfile": "web: python -m app"},
        "`python -m app` (Procfile) is not",
    ),
    (HELLO | {"a.js": "sqlite('data/a.db')", "data/prices.csv": ""}, "ln -sf /data/a.db /app/data/a.db"),
    (DJANGO | {"media/default.png": ""}, "later ships do not update them"),
    (DJANGO, " && mkdir -p /app/media"),
    (GO | {"a.go": 'r.ParseMultipartForm(1)\nos.MkdirAll("./uploads", 0o755)'}, "a volume for /app/uploads"),
    (node("pg", start="node a") | {"a.js": "new pg.Pool()"}, 'PGPASSWORD: "${URL:db.password}"'),
    (HELLO | {"a.js": "env.RAILWAY_STATIC_URL"}, 'RAILWAY_STATIC_URL: "${HOST:web}"'),
    (HELLO | {"a.js": "envsafe({\n  REGION: str(),\n  SIZE: num({\n default: 1}),\n})"}, "not set   REGION:"),
    (FLASK | {"models.py": "db = SQLAlchemy()"}, "d.db.create_all()"),
    (
        FLASK | {"app.py": "app = FastAPI()", "a.py": "class A(SQLModel, table=True)\ne = create_engine(u)"},
        "create_all(d.e)",
    ),
    (FLASK | {"runtime.txt": "python-3.6.4"}, "python:3.8-bookworm AS packages"),
    (
        {"requirements.txt": "", "src/pyproject.toml": "project.dependencies = ['a']", "src/a.py": "app = FastAPI()"},
        "install -r src/pyproject.toml",
    ),
    (HELLO, "a later ship stops before it deletes data"),
    (FLASK | {"a.py": "request.files\np = join(app.root_path, 'static/pics', f.filename)"}, "for /app/static/pics"),
    (GO | {"a.go": 'c.FormFile("f")\nc.SaveUploadedFile(f, "./inbox/"+f.Filename)'}, "for /app/inbox"),
    (HELLO | {"a.js": "multer({destination: (q, f, cb) => cb(null, 'img'), filename})"}, "for /app/img"),
    (
        HELLO | {"a.js": "global.__basedir = __dirname", "src/b.js": "multer\ncb(null, __basedir + '/up/')"},
        "for /app/up ",
    ),
    (VITE | {"api/a.js": "express().listen(3001)"}, "the server in api/a.js is not started"),
    (GO, "PORT=9000"),
    (GO | {"go.mod": "module a\nrequire github.com/joho/godotenv v1.5.1"}, "RUN touch .env"),
    (HELLO | {"Procfile": "worker: node --env-file=.env w.js"}, "touch .env"),
    (HELLO | {"yarn.lock": ""}, "--ignore-engines"),
    (HELLO | {"package-lock.json": '{"lockfileVersion": 1}'}, "--legacy-peer-deps"),
    (HELLO | {"package.json": package(engines={"pnpm": "^9"}), "pnpm-lock.yaml": "lockfileVersion: '9.0'"}, "pnpm@9"),
    (node(start="node a", build="cd client && npm ci && npm run build"), "npm_config_include=dev"),
    (DJANGO | {"more.py": "SIMPLE_JWT = {'SIGNING_KEY': SECRET_KEY}"}, '["SIGNING_KEY"] = SECRET_KEY'),
]


@pytest.mark.parametrize(("files", "expected"), FINDINGS, ids=[row[1] for row in FINDINGS])
def test_a_finding_is_printed_or_written(shop: Path, files: dict[str, str], expected: str) -> None:
    assert expected in everything(read(shop, files))


WITH_REDIS = node("express", "pg", "ioredis", start="node b.js") | {"b.js": "new Redis(process.env.REDIS_URL)"}
REFUSALS = [
    (node(), "web: COMMAND"),
    (VITE | {"composer.json": "{}"}, "dockerfile-laravel"),
    (HELLO | {"render.yaml": "services: [{type: Web, startCommand: a}]"}, "render.yaml cannot be read"),
    (HELLO | {"Procfile": "web: node\xa0a.js"}, "has the character"),
    (HELLO | {"fly.toml": "[mounts]"}, "destination"),
    (DJANGO | {"more.py": "DATABASE_ROUTERS = []\nOTHER = {'HOST': 'db.invalid'}"}, "more.py has the address"),
    (node(start="live-server") | {"index.html": ""}, "zlayer ship public"),
    ({"Gemfile": ""}, "dockerfile-rails"),
    ({"docs/go.mod": ""}, "name the folder of an app"),
    ({"package.json": package(workspaces=["*"]), "a/package.json": "{}", "b/package.json": "{}"}, "`worker: COMMAND`"),
    (VITE | {"svelte.config.js": "import a from '@sveltejs/adapter-vercel'"}, "adapter-node"),
    (node(build="npm run db", db="prisma migrate deploy"), "migrates the database"),
    (node("mongoose", start="node a") | {"a.js": "process.env.MONGODB_URI"}, "secret set shop.MONGODB_URI"),
    (HELLO | {"a.js": f"connect('{REMOTE}')"}, "a.js has the address of an existing database"),
    (FLASK | {"alembic.ini": f"sqlalchemy.url = {REMOTE}"}, "alembic.ini has the address"),
    (HELLO | {"Procfile": f"release: DATABASE_URL={REMOTE} node m.js"}, "Procfile has the address"),
    (HELLO | {"config/config.json": '{"database": "a", "host": "db.invalid"}'}, "config.json has the address"),
    (node("redis", start="node b") | {"b.js": f"process.env.REDIS_URL; connect('{REMOTE}')"}, "b.js has the address"),
    (HELLO | {"fly.toml": '[mounts]\ndestination = "/app"'}, "among its code"),
    (VITE | {".env": "VITE_API=x"}, "add --yes"),
    (FLASK | {"app.py": "app = FastAPI(debug=True)"}, "debugger"),
    (GO | {"cmd/other/main.go": "func main() {}"}, "2 main packages"),
]


@pytest.mark.parametrize(("files", "expected"), REFUSALS, ids=[row[1] for row in REFUSALS])
def test_an_unsure_guess_stops_with_the_remedy(shop: Path, files: dict[str, str], expected: str) -> None:
    with pytest.raises(ZlayerError) as refused:
        read(shop, files)
    assert expected in f"{refused.value} {refused.value.fix}"


@pytest.mark.parametrize("text", ["{[", "[" * 100_000, "#" * (2 << 20), "\0", "[1, 2]"], ids=len)
@pytest.mark.parametrize(
    "name",
    [
        "package.json",
        "pyproject.toml",
        "go.mod",
        "Procfile",
        "app.json",
        "render.yaml",
        "railway.json",
        "fly.toml",
        ".env",
    ],
)
def test_a_broken_or_huge_file_is_named(shop: Path, name: str, text: str) -> None:
    with pytest.raises(ZlayerError) as refused:
        read(shop, HELLO | {name: text})
    assert name in f"{refused.value} {refused.value.where}"


@pytest.mark.parametrize("other", ["requirements.txt", "go.mod", "pyproject.toml", "Cargo.toml"])
def test_a_site_stays_a_site_beside_the_files_of_its_tools(shop: Path, other: str) -> None:
    assert [*texts(read(shop, {"index.html": "", other: ""}))] == ["zlayer.yaml"]


def test_an_app_with_a_dockerfile_gets_no_guess(shop: Path) -> None:
    assert [*read(shop, EXPRESS | {"Dockerfile": "FROM a\nEXPOSE 80"}).parse().services] == ["web"]


def test_only_the_first_web_service_is_public_and_all_get_the_volumes(shop: Path) -> None:
    source = read(shop, HELLO | {"render.yaml": RENDER})
    web, flower, report = (source.parse().services[name] for name in ("web", "flower", "report"))
    assert (len(web.endpoints), flower.endpoints, report.rtype) == (1, (), "cron")
    assert [volume.target for one in (web, flower, report) for volume in one.volumes] == ["/var/data"] * 3
    assert None not in (web.backup, flower.backup)  # or each deploy would warn
    assert (report.env["SALT"], report.env["STORE"][:13]) == ("$S:shop/salt", "postgresql://")
    assert "warning: no effect in render.yaml: buildCommand" in source.remarks


def test_the_output_folder_of_a_build_tool_gets_no_volume(shop: Path) -> None:
    files = {"next.config.js": "pwa({dest: 'public'})", "form.js": "multipart"}
    assert read(shop, NEXT | files).parse().services["web"].volumes == ()


def test_without_consent_the_app_gets_no_local_value(shop: Path) -> None:
    source = read(shop, EXPRESS | {".env": f"STRIPE_KEY={CANARY}\nDATABASE_URL={REMOTE}"})
    assert (source.secrets, CANARY in everything(source)) == ({}, False)


def test_yes_gives_neither_existing_databases_nor_switches_for_development(shop: Path) -> None:
    dotenv = (
        f"KEY=a$b\nDATABASE_URL={REMOTE}\nOTHER={REMOTE}\nLEGACY_DB_HOST=10.0.0.9\nFLASK_DEBUG=1\nNODE_ENV=development"
    )
    source = read(shop, EXPRESS | {".env": dotenv, "fly.toml": f'env.QUEUE = "{REMOTE}"'}, yes=True)
    assert (source.secrets, CANARY in everything(source)) == ({"shop.KEY": "a$b"}, False)


def test_a_user_can_choose_the_existing_database(shop: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Dialog, "has_terminal", True)
    monkeypatch.setattr("click.confirm", lambda question, **_: "existing database" in question)
    source = read(shop, EXPRESS | {".env": f"KEY=a\nDATABASE_URL={REMOTE}"})
    assert (source.secrets, "db" in source.parse().services) == ({"shop.DATABASE_URL": REMOTE}, False)


@pytest.mark.parametrize("seed", range(20))
def test_text_of_the_project_stays_text(shop: Path, seed: int) -> None:
    pieces = ["\nRUN evil", "'", '"', "\\", "$(evil)", " #", ": ", "<<EOF", "*env", "\u2028", "é", "$E:HOME", "${S:a}"]
    text = "".join(random.Random(seed).choices(pieces, k=4)) + "z"
    declared = {
        "app.json": {"env": {"A": text, "NEXT_PUBLIC_A": text, text: "x"}},
        "railway.json": {"deploy": {"startCommand": f"a {text}"}},
    }
    source = read(shop, NEXT | {name: json.dumps(value) for name, value in declared.items()})
    web, expected = source.parse().services["web"], None if "$E:" in text or "${S:" in text else text
    *lines, command = texts(source)["zlayer.Dockerfile"].splitlines()
    assert (web.env.get("A"), web.image.build.args.get("NEXT_PUBLIC_A")) == (expected, expected)
    assert ("evil" in "".join(lines), json.loads(command[4:])) == (False, ["bash", "-c", f"a {text}"])


@pytest.mark.parametrize("seed", range(20))
def test_the_image_gets_exactly_the_files_that_git_lists(shop: Path, seed: int) -> None:
    chance = random.Random(seed)
    names = [
        "/".join([*chance.choices("ab", k=chance.randrange(3)), chance.choice(["x.log", "y", "[id].js"])])
        for _ in range(15)
    ]
    patterns = ["a", "/b", "b/", "y/", "*.log", "!*.log", "!y", "a/*", "!a/b", "a/**/y", "[xy]*", "[", "!a/y"]
    rules = {name: "\n".join(chance.sample(patterns, 3)) for name in (".gitignore", "a/.gitignore")}
    git(write_app(shop, HELLO | dict.fromkeys(names, "") | rules), "init")
    git(shop, "add", "--force", f":(literal){names[0]}")
    listed = subprocess.check_output(["git", "ls-files", "-co", "--exclude-standard"], cwd=shop, text=True).split()
    ignored = IgnoreRules(texts(read(shop, {}))["zlayer.Dockerfile.dockerignore"])
    assert {name for name in names if not ignored.excludes(name)} == {*names} & {*listed}


def test_private_files_stay_out_although_git_tracks_them(shop: Path) -> None:
    private = {
        ".env": "",
        "a/.env.prod": "",
        "state": "SQLite format 3\0",
        "account.json": '{"private_key": "-----BEGIN PRIVATE KEY',
        ".npmrc": "_authToken=a",
    }
    commit_all(write_app(shop, HELLO | private | {"ca.pem": "-----BEGIN CERTIFICATE"}))
    ignored = IgnoreRules(texts(read(shop, {}))["zlayer.Dockerfile.dockerignore"])
    assert [name for name in (*private, "ca.pem") if not ignored.excludes(name)] == ["ca.pem"]


def test_docker_without_buildkit_is_recognized() -> None:
    cases = ((b"unknown command", ""), (b"Driver: docker", "0"), (b"Driver: docker", ""))
    assert [is_legacy_builder(*case) for case in cases] == [True, True, False]


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({}, ""),
        ({"Procfile": "web: other"}, "Procfile has changed"),
        ({"yarn.lock": ""}, "other lock files"),
        ({".nvmrc": "24"}, "other versions"),
        ({".gitignore": "dump", "dump": ""}, "dockerignore: dump"),
        ({".env": "DECLINED=1\nNEW=1"}, "zlayer env set shop NEW"),
        (WITH_REDIS, "below services:  redis: {redis: 7}"),
        (WITH_REDIS | {".env": "REDIS_URL=redis://localhost:6379"}, "below env:  REDIS_URL: ${URL:redis}"),
        (WITH_REDIS | {".env": "REDIS_URL=rediss://a:b@eu.upstash.io"}, "zlayer env set shop REDIS_URL"),
        ({".env": "VITE_NEW=1"}, "ARG VITE_NEW"),
    ],
)
def test_a_later_ship_names_what_has_changed(shop: Path, change: dict[str, str], expected: str) -> None:
    source = read(shop, texts(read(shop, EXPRESS | PRIVATE | {".env": "DECLINED=1"})) | change)
    assert (expected in everything(source), bool(source.remarks), source.files) == (True, bool(expected), {})


def test_no_ship_advises_a_volume_for_the_folder_of_the_code(shop: Path) -> None:
    source = read(shop, HELLO | {"a.js": "writeFileSync(name, text)"})
    assert "warning" not in everything(source)
    earlier = "# warning: a.js writes files, which each ship deletes. Try: add their folder to `volumes`\n"
    assert read(shop, texts(source) | {"zlayer.yaml": earlier + source.text}).remarks == ()


@pytest.mark.parametrize("line", ["account.json", "!account.json"])
def test_a_later_key_stops_the_ship_until_the_ignore_file_names_it(shop: Path, line: str) -> None:
    written = texts(read(shop, HELLO))
    with pytest.raises(ZlayerError, match=r"account\.json"):
        read(shop, written | {"account.json": '{"private_key": "-----BEGIN PRIVATE KEY'}, yes=True)
    written["zlayer.Dockerfile.dockerignore"] += line
    assert read(shop, written).remarks == ()


@pytest.mark.parametrize("files", [EXPRESS, DJANGO, VITE | {".env": "VITE_API=a"}, GO])
def test_a_deleted_dockerfile_is_written_again(shop: Path, files: dict[str, str]) -> None:
    written = texts(read(shop, files, yes=True))
    deleted = {"zlayer.Dockerfile": written.pop("zlayer.Dockerfile")}
    assert texts(read(shop, written)) == deleted


@pytest.mark.parametrize(
    ("wish", "tag"), [("", "24"), (">=18 <23", "22"), ("^20.9 || ^22", "22"), ("v21.1.0", "21"), ("18 - 20", "20")]
)
def test_the_newest_version_within_a_range_is_chosen(wish: str, tag: str) -> None:
    assert choose_version(wish, ("24", "22", "20"), "engines") == tag


@pytest.mark.parametrize(("processes", "variables"), [(2, 3), (22, 210), (30, 210)])
def test_many_processes_get_all_of_many_variables(shop: Path, processes: int, variables: int) -> None:
    files = {
        "Procfile": "".join(f"worker{number}: node worker.js\n" for number in range(processes)),
        ".env": "".join(f"SETTING_{number}=on\n" for number in range(variables)),
    }
    services = read(shop, HELLO | files, yes=True).parse().services
    assert len(services) == processes + 1
    assert len(services["web"].env) > variables
    assert all(service.env == services["web"].env for service in services.values())
