"""Small apps without a Dockerfile, as texts by path. Each page has VERSION, and each private file has CANARY."""

import json
from collections.abc import Mapping
from pathlib import Path

VERSION, CANARY = "version-one", "canary-7f3a9"
PRIVATE = {
    ".gitignore": "node_modules/\n*.log\n/notes\n.env*\n",
    "notes/plan.txt": CANARY,
    "deep/er/debug.log": CANARY,
    "deploy.key": CANARY,
    "local.sqlite3": CANARY,
}


def package(*dependencies: str, scripts: Mapping[str, str] | None = None, **fields: object) -> str:
    """Return a package.json. A dependency is NAME or NAME=VERSION."""
    versions = {name: version or "*" for name, _, version in (one.partition("=") for one in dependencies)}
    return json.dumps({"name": "app", "scripts": scripts or {}, "dependencies": versions, **fields}, indent=2)


def write_app(folder: Path, files: Mapping[str, str]) -> Path:
    """Write the files, and return the folder."""
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return folder


def under(folder: str, files: Mapping[str, str]) -> dict[str, str]:
    """Return the files of an app in a folder of a project; an empty one is the project's own."""
    return {f"{folder}/{name}".lstrip("/"): text for name, text in files.items()}


def edit(file: Path, old: str, new: str) -> None:
    """Replace a text that the file must have."""
    assert old in file.read_text(), file.read_text()
    file.write_text(file.read_text().replace(old, new))


HELLO = {
    ".nvmrc": "22\n",
    "package.json": package("express=5", scripts={"start": "node server.js"}),
    "server.js": f"""\
require("express")().get("/", (_, res) => res.send("{VERSION}")).listen(process.env.PORT);
process.on("SIGTERM", () => process.exit());
""",
}
# The worker bills each order, and writes its receipt among the uploads
EXPRESS = {
    ".nvmrc": "22\n",
    "package.json": package("express=5", "pg=8", scripts={"start": "node server.js", "postinstall": "node -c db.js"}),
    "Procfile": "web: npm start\nworker: node worker.js\nrelease: node migrate.js\n",
    "db.js": """\
const pool = new (require("pg").Pool)({connectionString: process.env.DATABASE_URL, ssl: {rejectUnauthorized: false}});
module.exports = pool.on("error", console.error);
""",
    "migrate.js": """\
const db = require("./db");
db.query(`create table if not exists orders (name text, bills int default 0);
          alter table orders add if not exists note text`).then(() => db.end());
""",
    "worker.js": """\
setInterval(async () => {
  const {rows} = await require("./db").query("update orders set bills = bills + 1 where bills = 0 returning name");
  for (const {name} of rows) require("fs").writeFileSync(`uploads/${name}`, "billed");
}, 200);
""",
    "server.js": f"""\
const express = require("express"), db = require("./db"), app = express();
const {{SESSION_SECRET, STRIPE_KEY, MAIL_KEY, APP_URL}} = process.env;
app.get("/", (_, res) => res.json({{version: "{VERSION}", SESSION_SECRET, STRIPE_KEY, MAIL_KEY, APP_URL}}));
app.get("/orders", async (_, res) => res.json((await db.query("select name, bills, note from orders")).rows));
app.post("/orders/:name", async (req, res) =>
  res.json(!!await db.query("insert into orders values ($1)", [req.params.name])));
app.use("/receipts", express.static("uploads"));
app.listen(process.env.PORT);
""",  # noqa: S608 - the app's source
}
_SETTINGS = 'import os\nos.environ.setdefault("DJANGO_SETTINGS_MODULE", "gallery.settings")\n'
DJANGO = {
    ".python-version": "3.13\n",
    "requirements.txt": "Django==5.2.*\n",
    "manage.py": f"{_SETTINGS}from django.core.management import execute_from_command_line\n"
    "execute_from_command_line()\n",
    "gallery/__init__.py": "",
    "gallery/wsgi.py": f"{_SETTINGS}from django.core.wsgi import get_wsgi_application\n"
    "application = get_wsgi_application()\n",
    "gallery/static/site.css": "body {}",
    "gallery/settings.py": """\
from pathlib import Path
BASE_DIR = Path(__file__).parent.parent
SECRET_KEY = "django-insecure-1"
DEBUG = True
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "django.contrib.staticfiles", "gallery"]
MIDDLEWARE = ["django.middleware.common.CommonMiddleware"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": BASE_DIR / "db.sqlite3"}}
ROOT_URLCONF = "gallery.urls"
STATIC_URL = "static/"
MEDIA_URL = "/media/"
MEDIA_ROOT = BASE_DIR / "media"
""",
    "gallery/urls.py": f"""\
from django.conf import settings
from django.conf.urls.static import static
from django.contrib.auth.models import Group
from django.core.files.storage import default_storage
from django.http import HttpResponse
from django.urls import path

def pictures(request):
    for name, file in request.FILES.items():
        Group.objects.create(name=default_storage.save(name, file))
    return HttpResponse(" ".join(Group.objects.values_list("name", flat=True)))

urlpatterns = [path("", lambda _: HttpResponse("{VERSION}")), path("pictures", pictures), path("bug", lambda _: 1 / 0)]
urlpatterns += static(settings.MEDIA_URL, document_root=settings.MEDIA_ROOT)
""",
}
VITE = {
    ".nvmrc": "22\n",
    "package.json": package("vite=7", scripts={"start": "vite", "build": "vite build"}),
    "index.html": f'<title>{VERSION}</title><script type="module" src="/main.js"></script>',
    "main.js": "fetch(import.meta.env.VITE_API);\n",
}
NEXT = {
    ".nvmrc": "22\n",
    "package.json": package(
        "next=16", "react=19", "react-dom=19", scripts={"start": "next start", "build": "next build"}
    ),
    "app/layout.js": "export default function Layout({children}) { return <html><body>{children}</body></html> }\n",
    "app/page.js": f"export default function Page() {{ return <h1>{VERSION}</h1> }}\n",
}
GO = {
    "go.mod": "module example.com/hello\n\ngo 1.22\n",
    "pages/index.html": VERSION,
    "main.go": 'package main\nimport "net/http"\n'
    'func main() { http.ListenAndServe(":9000", http.FileServer(http.Dir("pages"))) }\n',
}
FASTAPI = {
    "pyproject.toml": '[project]\ndependencies = ["fastapi", "sqlalchemy", "psycopg", "alembic", "celery[redis]"]\n',
    "uv.lock": "",
    "alembic.ini": "",
    "migrations/versions/first.py": "",
    "Procfile": "worker: celery -A api.tasks worker\nbeat: celery -A api.tasks beat\n",
    "src/api/__init__.py": "",
    "src/api/main.py": 'from api import tasks\napp = FastAPI()\nos.environ["DATABASE_URL"], os.environ["REDIS_URL"]\n',
}
FLASK_SQLITE = {
    "requirements.txt": "flask\nflask-sqlalchemy\n",
    "app.py": "app = Flask(__name__)\napp.config['SQLALCHEMY_DATABASE_URI'] = 'sqlite:///notes.db'\n",
    "models.py": "db = SQLAlchemy()\n",
}
NEXT_PRISMA = {
    "package.json": package("next=15", "prisma=6", "next-auth=4", scripts={"build": "next build"}),
    "pnpm-lock.yaml": "lockfileVersion: '9.0'\n",
    "prisma/schema.prisma": 'datasource db {\n  provider = "postgresql"\n  url = env("DATABASE_URL")\n}\n',
    "prisma/migrations/1/migration.sql": "",
    "app/page.js": "process.env.NEXT_PUBLIC_THEME; process.env.STRIPE_KEY\n",
    ".env": "NEXT_PUBLIC_THEME=dark\n",
}
SITE = {
    ".nvmrc": "22\n",
    "package.json": package("vite=7", scripts={"build": "vite build"}),
    "index.html": '<script type="module" src="/src/main.js"></script>\n',
    "src/main.js": 'fetch(`${import.meta.env.VITE_API_URL || "http://localhost:8000/api"}/trucks`);\n',
}
API = {
    "requirements.txt": "fastapi\n",
    "main.py": f'from fastapi import FastAPI\n\napp = FastAPI()\napp.get("/api/trucks")(lambda: "{VERSION}")\n',
}
# It polls a port of its own container, where nothing listens
BOT = {
    ".nvmrc": "22\n",
    "package.json": package("grammy=1"),
    "bot.js": f"""\
const bot = new (require("grammy").Bot)("1:a", {{client: {{apiRoot: "http://127.0.0.1:9"}}}});
bot.start();
console.log("{VERSION}");
process.on("SIGTERM", () => process.exit());
""",
}
DRIZZLE = {
    ".nvmrc": "22\n",
    "package.json": package(
        "drizzle-orm=0.44", "drizzle-kit=0.31", "pg=8", scripts={"start": "node server.js"}, type="module"
    ),
    "drizzle.config.js": """\
export default {dialect: "postgresql", schema: "./schema.js", dbCredentials: {url: process.env.DATABASE_URL}};
""",
    "schema.js": """\
import {pgTable, text} from "drizzle-orm/pg-core";
export const tasks = pgTable("tasks", {title: text(), note: text()});
""",
    "server.js": """\
import {createServer} from "node:http";
import pg from "pg";

const pool = new pg.Pool({connectionString: process.env.DATABASE_URL});
createServer(async (request, response) => {
  if (request.method === "POST") await pool.query("insert into tasks values ('tea', 'green')");
  response.end(request.url === "/api/tasks" ? JSON.stringify((await pool.query("select * from tasks")).rows) : "");
}).listen(process.env.PORT);
process.on("SIGTERM", () => process.exit());
""",
}
RAILS = {
    "Dockerfile": 'FROM ruby:3.4\nWORKDIR /rails\nCOPY . .\nUSER 1000:1000\nEXPOSE 80\nCMD ["bin/rails", "server"]\n',
    "Gemfile": "",
    "Gemfile.lock": "GEM\n  specs:\n    pg (1.5.9)\n    railties (8.0.2)\n    sidekiq (8.0.4)\n",
    "config/storage.yml": "local:\n  service: Disk\n",
    "storage/.keep": "",
}
LARAVEL = {
    "Dockerfile": "FROM php:8.4-apache\nCOPY . /var/www/html\nEXPOSE 80\n",
    "composer.json": '{"require": {"laravel/framework": "^12.0"}}',
    ".env.example": "APP_KEY=\nDB_CONNECTION=pgsql\n",
    "app/Jobs/Bill.php": "<?php\nclass Bill implements ShouldQueue {}\n",
    "routes/console.php": "<?php\nSchedule::command('inspire')->hourly();\n",
}
# The written files of each are in tests/unit/cli/ship/snapshots
SAMPLES = {
    "hello": HELLO,
    "express": EXPRESS,
    "next": NEXT,
    "next-prisma": NEXT_PRISMA,
    "vite": VITE,
    "django": DJANGO,
    "fastapi": FASTAPI,
    "flask-sqlite": FLASK_SQLITE,
    "go": GO,
    "two-apps": under("frontend", SITE) | under("backend", API),
    "bot": BOT,
    "drizzle": DRIZZLE,
}
