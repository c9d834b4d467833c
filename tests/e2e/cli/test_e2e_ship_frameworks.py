"""Rails and Laravel move by the guide, and what the newest scaffolders write is shipped."""

import base64
import re
import shlex
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest
from apps.images.bases import write_frameworks
from rig.cli.app_server import AppServer, app_server
from rig.cli.generators import generate
from rig.cli.heroku_apps import write_laravel, write_new_rails, write_rails
from rig.cli.source_apps import edit, write_app
from rig.instance import ROOT

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(1800)]

OLD_KEY = "base64:" + base64.b64encode(b"k" * 32).decode()
# The command that writes the folder `app`, and a text that a browser shows. Others fetch their templates from GitHub
SCAFFOLDERS = {
    "vite": ("npm create -y vite@latest app -- --template react --no-interactive", "</button>"),
    "next": ("npm create -y next-app@latest app -- --yes --empty --skip-install --disable-git --no-tailwind", "Hello"),
    "nest": ("npx -y @nestjs/cli@latest new app --skip-install --skip-git --package-manager npm", "Hello World"),
    "vue": ("npm create -y vue@latest app -- --router", "You did it"),
    "svelte": (
        "npx -y sv@latest create app --template minimal --no-types --no-install --add sveltekit-adapter=adapter:node",
        "Welcome to SvelteKit",
    ),
    "angular": ("npx -y @angular/cli@latest new app --defaults --skip-install --skip-git", "Hello, app"),
    "express": ("npx -y express-generator@latest --view=ejs app", "Welcome to Express"),
    "fastify": ("npx -y fastify-cli@latest generate app", '{"root":true}'),
}
DJANGO_NEW = """
"$PYTHON" -m pip install -q --target "$TOOLS/python" 'django==5.2.*'
mkdir backend
PYTHONPATH=$TOOLS/python "$PYTHON" -m django startproject shop backend
echo 'django==5.2.*' >backend/requirements.txt
"""
# Debian has Rails 7.2. Rails 8 writes these databases for production, and with --skip-kamal no paths for SQLite
FOUR_DATABASES = "production:\n" + "".join(
    f"  {name}:\n    adapter: ADAPTER\n    migrations_paths: db/{name}_migrate\n"
    for name in ("primary", "cache", "queue", "cable")
)
REPORT_OF_RAILS = """\
Rails.application.routes.draw do
  root to: ->(_) do
    app = Rails.application
    tables = %i[primary cache queue cable].map do |name|
      ActiveRecord::Base.establish_connection(name).with_connection { |one| one.tables.grep(/^of_/) }
    end
    [200, {}, ["#{tables.join(" ")} #{app.secret_key_base == app.credentials.secret_key_base}"]]
  end
end
"""


@pytest.fixture(scope="module")
def server() -> Iterator[AppServer]:
    with app_server() as made:
        yield made


@pytest.mark.parametrize(
    ("name", "write", "key", "uploads"),
    [
        ("rails", write_rails, "SECRET_KEY_BASE", "/rails/storage"),
        ("laravel", write_laravel, "APP_KEY", "/var/www/html/storage/app"),
    ],
)
def test_the_guide_moves_an_app_with_its_own_dockerfile(
    server: AppServer, tmp_path: Path, name: str, write, key: str, uploads: str
) -> None:
    write_frameworks(server.node.base / "hub")
    server.add_images("postgres:17", "redis:7")
    folder, url = write(tmp_path / name), f"https://{name}.example.com"
    dump = "create table bills (name text);\ninsert into bills values ('old');\n"
    write_app(tmp_path, {"old.secrets": f"{name}.{key}={OLD_KEY}\n", "old.dump": dump, "old-uploads/old": "billed"})
    guide = (ROOT / "docs/from-heroku.md").read_text().replace("shop", name).replace("/app/uploads", uploads)
    lines = "".join(map(textwrap.dedent, re.findall(r"(?s)```sh\n(.*?) *```", guide))).splitlines()
    for line in lines:
        if "invoices" not in line or name == "laravel":  # the Rails app has no cron
            server.type_at_terminal(folder, *shlex.split(line.replace("invoices", "scheduler"))[1:], answers="y\ny\n")
    assert server.curl(url) == OLD_KEY
    server.curl(f"{url}/orders/tea", "-XPOST")
    server.node.wait(lambda: "tea" in server.curl(f"{url}/bills"), "the worker to bill the order", 60)

    (folder / "README.md").write_text("a change")
    server.type(folder, "ship")
    assert [server.curl(f"{url}/{path}") for path in ("bills", "receipts")] == ["old,tea"] * 2
    (folder / "zlayer.yaml").unlink()  # as in a fresh checkout
    server.type(folder, "ship", "--yes", "--host", f"{name}.example.com")
    assert [server.curl(f"{url}/{path}") for path in ("", "bills", "receipts")] == [OLD_KEY, "old,tea", "old,tea"]
    if name == "laravel":
        listing = ("exec", "laravel/web", "--", "ls", "-A", uploads)
        server.node.wait(lambda: ".scheduled" in server.type(folder, *listing), "a scheduled task", 130)
    server.type(folder, "down", name, "--yes")


@pytest.mark.parametrize("name", SCAFFOLDERS)
def test_a_new_project_of_the_newest_scaffolder_is_shipped(server: AppServer, tmp_path: Path, name: str) -> None:
    command, text = SCAFFOLDERS[name]
    server.add_images("node:24-slim")
    folder = (generate(tmp_path, command) / "app").rename(tmp_path / name)
    assert "warning: the rules are for" not in server.type(folder, "ship", "--host", f"{name}.example.com")
    assert text in server.render(f"https://{name}.example.com")
    server.type(folder, "down", name)


def test_the_admin_of_a_new_django_project_works_beside_a_site(server: AppServer, tmp_path: Path) -> None:
    server.add_images("python:3.13-slim")
    folder = write_app(generate(tmp_path / "staff", DJANGO_NEW), {"frontend/index.html": "the site"})
    server.type(folder, "ship", "--host", "staff.example.com")
    login = server.render("https://staff.example.com/admin/")
    assert ("Django administration" in login, 'data-theme="auto"' in login) == (True, True)  # a script sets the theme
    assert server.curl("https://staff.example.com") == "the site"
    server.type(folder, "down", "staff")


@pytest.mark.parametrize(("database", "adapter"), [("mysql", "mysql2"), ("sqlite3", "sqlite3")])
def test_a_new_rails_app_has_its_four_databases_and_the_key_of_its_credentials(
    server: AppServer, tmp_path: Path, database: str, adapter: str
) -> None:
    write_frameworks(server.node.base / "hub")
    server.add_images("mysql:8.4")
    folder, names = (
        write_new_rails(tmp_path / f"on-{database}", database, adapter),
        ("primary", "cache", "queue", "cable"),
    )
    files = {"config/database.yml": FOUR_DATABASES.replace("ADAPTER", adapter), "config/routes.rb": REPORT_OF_RAILS}
    for name in names:
        files[f"db/{name}_migrate/20240101000000_add_{name}.rb"] = (
            f"class Add{name.title()} < ActiveRecord::Migration[7.2]\n  def change = create_table(:of_{name})\nend\n"
        )
    host = f"{database}.example.com"
    server.type_at_terminal(write_app(folder, files), "ship", "--host", host, answers="y\ny\n")
    assert server.curl(f"https://{host}") == "of_primary of_cache of_queue of_cable true"
    server.type(folder, "down", folder.name, "--yes")


def test_a_browser_runs_the_scripts_of_laravel_or_the_first_ship_warns(server: AppServer, tmp_path: Path) -> None:
    write_frameworks(server.node.base / "hub")
    server.add_images("postgres:17")
    folder = write_laravel(tmp_path / "crm")
    output = server.type_at_terminal(folder, "ship", "--host", "crm.example.com", answers="y\ny\n")
    assert "trustProxies" in output
    assert "ran" in server.curl("https://crm.example.com/script")
    assert "<title>ran</title>" in server.render("https://crm.example.com/page")
    server.type(folder, "down", "crm", "--yes")

    folder = write_laravel(tmp_path / "blank")  # its settings ignore ASSET_URL
    edit(folder / "config/app.php", 'env("ASSET_URL")', "null")
    edit(folder / "app/Shop.php", '"/page"', '"/"')
    output = server.type_at_terminal(folder, "ship", "--host", "blank.example.com", answers="y\ny\n")
    assert "loads http://blank.example.com/script, which browsers block" in output
    assert "<title>ran</title>" not in server.render("https://blank.example.com")
    server.type(folder, "down", "blank", "--yes")
