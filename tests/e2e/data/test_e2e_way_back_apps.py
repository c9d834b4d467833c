"""The printed way back repairs real apps: Wagtail after its own migration from 2.16 to 4.1, and an app on MariaDB."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.cli.app_server import AppServer, app_server
from rig.cli.source_apps import edit, write_app
from rig.data.way_back import confirmed, list_way_back

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(1800)]

WAGTAIL = {
    "Dockerfile": """\
FROM python:3.10-slim
RUN pip install wagtail==2.16.3 'Django<4.1' dj-database-url==1.3.0 psycopg2-binary gunicorn
WORKDIR /app
COPY *.py ./
ENV DJANGO_SETTINGS_MODULE=settings PYTHONPATH=/app
""",
    "settings.py": """\
import dj_database_url
SECRET_KEY, ALLOWED_HOSTS, ROOT_URLCONF, STATIC_URL, USE_TZ = "test", ["*"], "urls", "/static/", True
WAGTAIL_SITE_NAME, WAGTAILADMIN_BASE_URL, SECURE_PROXY_SSL_HEADER = "cms", "", ("HTTP_X_FORWARDED_PROTO", "https")
DATABASES = {"default": dj_database_url.config()}
import wagtail
INSTALLED_APPS = [f"wagtail.{name}" for name in "contrib.forms users documents images search admin".split()]
INSTALLED_APPS += ["wagtail.core" if wagtail.VERSION[0] < 3 else "wagtail", "taggit"]
INSTALLED_APPS += [f"django.contrib.{name}" for name in "auth contenttypes sessions messages staticfiles".split()]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
processors = ["django.template.context_processors.request", "django.contrib.auth.context_processors.auth"]
backend = "django.template.backends.django.DjangoTemplates"
TEMPLATES = [{"BACKEND": backend, "APP_DIRS": True, "OPTIONS": {"context_processors": processors}}]
""",
    "urls.py": 'from django.urls import include, path\nurlpatterns = [path("admin/", include("wagtail.admin.urls"))]\n',
    "wsgi.py": "from django.core.wsgi import get_wsgi_application\napplication = get_wsgi_application()\n",
}
CMS = """\
version: v1
deployment: {name}
services:
  web:
    image: {{build: .}}
    endpoints: [{{name: web, protocol: https, port: 8000, expose: public, host: {name}.example.com}}]
    update: {{backup: true, healthy_deadline: 2m}}
    disposable: []
"""
SERVE = "gunicorn -b 0.0.0.0:8000 wsgi"
ON_POSTGRES = f"""\
    command: {{args: [sh, -c, exec {SERVE}]}}
    release: [django-admin, migrate]
    env: {{DATABASE_URL: "${{URL:db}}"}}
  db: {{postgres: 17}}
"""
ON_SQLITE = f"""\
    command: {{args: [sh, -c, django-admin migrate && exec {SERVE}]}}
    env: {{DATABASE_URL: "sqlite:////data/cms.db"}}
    volumes: [{{name: data, target: /data}}]
"""
# The migration makes this text a JSON column. PostgreSQL refuses the character 0, and SQLite a text that was cut off
FILL = """\
from django.contrib.auth.models import User
from wagtail.contrib.forms.models import FormSubmission
User.objects.create_superuser("ada", password="secret")
User.objects.bulk_create(User(username=f"editor-{{number}}") for number in range(200))
FormSubmission.objects.create(page_id=1, form_data={text!r})
"""
COUNT = "from django.contrib.auth.models import User; print(User.objects.count())"
NOTES = {
    "Dockerfile": "FROM python:3.10-slim\nRUN pip install pymysql\nCOPY server.py /\nCMD python /server.py\n",
    "server.py": """\
import http.server, os, pymysql

def run(statement):
    with pymysql.connect(host="db", user="notes", password=os.environ["PASSWORD"], database="notes") as db:
        db.autocommit(True)
        (cursor := db.cursor()).execute(statement)
        return cursor.fetchall()

class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path == "/add":
            run("insert into notes select seq % 100 from seq_1_to_200")
        count = run("select count(n) from notes")[0][0]
        self.send_response(200)
        self.end_headers()
        self.wfile.write(str(count).encode())

run("create table if not exists notes (n int)")
http.server.ThreadingHTTPServer(("", 8000), Page).serve_forever()
""",
    "compose.yaml": """\
services:
  web:
    build: .
    restart: always
    ports: ["8000:8000"]
    environment: {PASSWORD: "${PASSWORD}"}
    depends_on: [db]
  db:
    image: mariadb:10.11
    environment:
      MARIADB_ROOT_PASSWORD: root-${PASSWORD}
      MARIADB_USER: notes
      MARIADB_PASSWORD: ${PASSWORD}
      MARIADB_DATABASE: notes
    volumes: ["data:/var/lib/mysql"]
volumes: {data: {}}
""",
    ".env": "PASSWORD=7f3a9c1e55\n",
}
# MariaDB commits each change of a table, so the first one stays
HALF_A_MIGRATION = """\
run("alter table notes rename column if exists n to number")
run("alter table notes add unique (number)")
http.server.Threading"""


@pytest.fixture(scope="module")
def server() -> Iterator[AppServer]:
    with app_server() as made:
        made.add_images("python:3.10-slim", "postgres:17")
        made.node.zlayer("backup", "target", "add", "offsite", str(made.node.base / "offsite"))
        yield made


def type_way_back(server: AppServer, folder: Path, output: str) -> None:
    for words in list_way_back(output):
        server.type(folder, *confirmed(words))


def read_admin(server: AppServer, url: str, cookies: Path) -> str:
    """Sign in, and return the status of the admin's first page."""
    cookies.unlink(missing_ok=True)
    options = ("-b", str(cookies), "-c", str(cookies), "-e", f"{url}/admin/login/", "--no-fail")
    token = re.search(r'csrfmiddlewaretoken" value="(\w+)"', server.curl(f"{url}/admin/login/", *options))
    if token is None:
        return "no form"
    server.curl(f"{url}/admin/login/", *options, "-d", f"username=ada&password=secret&csrfmiddlewaretoken={token[1]}")
    return server.curl(f"{url}/admin/", *options, "-o", "/dev/null", "-w", "%{http_code}")


@pytest.mark.parametrize(
    ("name", "storage", "text"),
    [("cms", ON_POSTGRES, '{"name": "\\u0000"}'), ("blog", ON_SQLITE, '{"name": "Ad')],
    ids=("postgres", "sqlite"),
)
def test_wagtails_admin_works_again_with_every_earlier_row(
    server: AppServer, tmp_path: Path, name: str, storage: str, text: str
) -> None:
    folder = write_app(tmp_path / name, WAGTAIL | {"zlayer.yaml": CMS.format(name=name) + storage})
    url, shell = f"https://{name}.example.com", ("exec", f"{name}/web", "--", "django-admin", "shell", "-c")
    server.type(folder, "ship")
    server.type(folder, *shell, FILL.format(text=text))
    assert read_admin(server, url, tmp_path / "cookies") == "200"

    edit(folder / "Dockerfile", "wagtail==2.16.3", "wagtail==4.1.9")
    failed = server.type(folder, "ship", code=1)
    assert read_admin(server, url, tmp_path / "cookies") != "200"
    type_way_back(server, folder, failed)
    assert read_admin(server, url, tmp_path / "cookies") == "200"
    assert server.type(folder, *shell, COUNT).split() == ["201"]
    server.type(folder, "down", name, "--yes")


def test_a_compose_project_on_mariadb_gets_its_table_back(server: AppServer, tmp_path: Path) -> None:
    server.add_images("mariadb:10.11")
    folder, url = write_app(tmp_path / "notes", NOTES), "https://notes.example.com"
    server.type(folder, "ship", "--host", "notes.example.com")
    assert server.curl(f"{url}/add") == "200"
    with (folder / "zlayer.yaml").open("a") as file:
        file.write("services: {web: {update: {backup: true, healthy_deadline: 1m}}}\n")

    edit(folder / "server.py", "http.server.Threading", HALF_A_MIGRATION)
    failed = server.type(folder, "ship", code=1)
    assert server.curl(url, "--no-fail") != "200"
    type_way_back(server, folder, failed)
    server.node.wait(lambda: server.curl(url, "--no-fail") == "200", "every row")
