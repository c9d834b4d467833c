"""`zlayer repo` with Gitea: each kind of project with PostgreSQL, by ssh, by a token, and from a public repository."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.cli.app_server import AppServer, app_server
from rig.cli.git_hosts import QUICK_POLLS, Gitea, find_deploy_key, gitea, read_repo, type_at_terminal, wait_for_run
from rig.cli.source_apps import DJANGO, VERSION

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(1800)]

TRUSTED = "/run/gitea.pem"  # in the node's own /run
SERVER = """\
import http.server, os, pg8000.native as pg, urllib.parse

url = urllib.parse.urlsplit(os.environ["DATABASE_URL"])

class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        with pg.Connection(url.username, password=url.password, host=url.hostname, database=url.path[1:]) as db:
            db.run("create table if not exists notes (text text)")
            if self.path.startswith("/add/"):
                db.run("insert into notes values (:text)", text=self.path[5:])
            rows = [row[0] for row in db.run("select text from notes")]
        self.send_response(200)
        self.end_headers()
        self.wfile.write(" ".join([open("version").read(), *rows]).encode())

http.server.ThreadingHTTPServer(("", 8000), Page).serve_forever()
"""
WITH_DOCKERFILE = {
    "Dockerfile": "FROM python:3.13-slim\nRUN pip install pg8000\nWORKDIR /app\nCOPY . .\nEXPOSE 8000\n"
    'CMD ["python", "server.py"]\n',
    "server.py": SERVER,
    "version": "one",
}
DEPLOYMENT = """\
version: v1
deployment: notes
services:
  db: {postgres: 17}
  web:
    image: {build: .}
    env: {DATABASE_URL: "${URL:db}"}
    endpoints: [{name: web, protocol: https, port: 8000, expose: public, host: notes.example.com}]
environments:
  staging:
    services: {web: {endpoints: [{name: web, protocol: https, port: 8000, expose: public, host: staging.example.com}]}}
"""
COMPOSE = """\
services:
  web:
    build: .
    ports: ["80:8000"]
    environment: {DATABASE_URL: "postgres://postgres:${DB_PASSWORD}@db/postgres"}
    depends_on: [db]
  db:
    image: postgres:17
    environment: {POSTGRES_PASSWORD: "${DB_PASSWORD}"}
    volumes: ["data:/var/lib/postgresql/data"]
volumes: {data: {}}
"""


@pytest.fixture(scope="module")
def server() -> Iterator[AppServer]:
    with app_server(preparation=f"{QUICK_POLLS}\nos.environ['SSL_CERT_FILE'] = {TRUSTED!r}") as made:
        made.add_images("python:3.13-slim", "postgres:17")
        made.node.zlayer("node", "label", "node-1", "builder=yes")
        yield made


@pytest.fixture(scope="module")
def host(server: AppServer) -> Iterator[Gitea]:
    with gitea(server.node.space) as made:
        server.node.inside("sh", "-c", f"cat /etc/ssl/certs/ca-certificates.crt {made.certificate} > {TRUSTED}")
        yield made


def test_django_without_a_dockerfile_keeps_its_rows_and_written_files(server: AppServer, host: Gitea) -> None:
    node, url, project = server.node, "https://gallery.example.com", host.create("gallery", by_ssh=True)
    settings = (
        DJANGO["gallery/settings.py"] + 'import dj_database_url\nDATABASES = {"default": dj_database_url.config()}\n'
    )
    packages = "Django==5.2.*\ndj-database-url\npsycopg[binary]\n"
    project.push(DJANGO | {"gallery/settings.py": settings, "requirements.txt": packages})
    answers = [
        ("Trust it?", "y"),
        ("Press Enter", lambda shown: host.allow("gallery", find_deploy_key(shown)) or ""),
        ("each push to main?", "y"),
    ]
    shown = type_at_terminal(node, "repo", "add", project.url, "--host", "gallery.example.com", answers=answers)
    assert "a push of this commit would change nothing" in shown
    assert server.curl(f"{url}/pictures", "-F", "cat.txt=meow;filename=cat.txt") == "cat.txt"

    second = project.push({"gallery/urls.py": DJANGO["gallery/urls.py"].replace(VERSION, "version-two")})
    assert wait_for_run(node, "gallery", second, 300)["state"] == "up-to-date"
    pages = [server.curl(f"{url}{path}") for path in ("/", "/pictures", "/static/site.css")]
    assert pages == ["version-two", "cat.txt", "body {}"]
    assert "zlayer_settings.py" in read_repo(node, "gallery")["files"]
    node.zlayer("down", "gallery", "--yes")


def test_a_dockerfile_with_a_submodule_and_lfs_follows_two_branches_by_a_token(server: AppServer, host: Gitea) -> None:
    node, url, project, library = server.node, "https://notes.example.com", host.create("notes"), host.create("library")
    library.push({"greeting": "hello"})
    project.run("lfs", "install", "--local")
    project.run("update-index", "--add", "--cacheinfo", f"160000,{library.run('rev-parse', 'HEAD')},library")
    (project.folder / "library").mkdir()
    parts = {
        ".gitmodules": '[submodule "library"]\npath = library\nurl = ../library.git\n',
        ".gitattributes": "version filter=lfs diff=lfs merge=lfs -text\n",
    }
    project.push(WITH_DOCKERFILE | parts | {"zlayer.yaml": DEPLOYMENT})
    assert "--token" in server.type(project.folder, "repo", "add", project.url, code=1)
    token = host.create_token("first")
    server.type(project.folder, "repo", "add", project.url, "--token", piped=token)
    assert server.curl(f"{url}/add/milk") == "one milk"
    search = f"cat library/greeting; grep -rl {token} /app; true"
    assert node.zlayer("exec", "notes/web", "--", "sh", "-c", search).stdout == "hello"

    project.push({"version": "next"}, branch="develop")
    server.type(project.folder, "repo", "add", project.url, "--token", "--env=staging", "--branch=develop", piped=token)
    wait_for_run(node, "notes-staging", project.push({"version": "later"}, branch="develop"), 300)
    assert [server.curl(one) for one in (url, "https://staging.example.com")] == ["one milk", "later"]

    server.type(project.folder, "repo", "add", project.url, "--token", piped="mistyped", code=1)
    server.type(project.folder, "repo", "deploy", "notes")
    host.revoke_token("first")
    node.wait(lambda: "refuses the token" in read_repo(node, "notes")["message"], "the warning")
    server.type(project.folder, "repo", "add", project.url, "--token", piped=host.create_token("second"))
    wait_for_run(node, "notes", project.push({"version": "two"}), 300)
    assert server.curl(url) == "two milk"
    assert token not in node.log.read_text()
    for name in ("notes-staging", "notes"):
        node.zlayer("down", name, "--yes")


def test_a_public_compose_project_waits_before_it_publishes_its_database(
    server: AppServer, host: Gitea, tmp_path: Path
) -> None:
    node, url, project = server.node, "https://wiki.example.com", host.create("wiki", is_private=False)
    project.push(WITH_DOCKERFILE | {"compose.yaml": COMPOSE, ".gitignore": ".env\n"})
    project.run("remote", "add", "origin", project.url)
    (tmp_path / "values").write_text("DB_PASSWORD=e5c1a9d07b\n")
    shutil.copy(tmp_path / "values", project.folder / ".env")
    server.type(project.folder, "repo", "add", "--host", "wiki.example.com", "--env-file", ".env")
    assert server.curl(f"{url}/add/page") == "one page"
    assert node.zlayer("exec", "wiki/web", "--", "test", "-e", "/app/.env", check=False).returncode == 1

    assert wait_for_run(node, "wiki", project.push({"version": "two"}), 300)["state"] == "up-to-date"
    assert server.curl(url) == "two page"
    public = project.push({"compose.yaml": COMPOSE.replace("    image: p", '    ports: ["5432:5432"]\n    image: p')})
    repo = wait_for_run(node, "wiki", public, 300)
    assert (repo["state"], "5432" in repo["message"]) == ("waiting", True)
