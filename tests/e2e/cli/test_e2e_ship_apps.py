"""Apps without a Dockerfile, through Docker or buildah to a node. The base images are stand-ins."""

import json
import re
import shlex
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.cli.app_server import ADDRESS, AppServer, app_server
from rig.cli.builder_node import set_memory
from rig.cli.git import clone, commit_all
from rig.cli.source_apps import (
    API,
    BOT,
    CANARY,
    DJANGO,
    DRIZZLE,
    EXPRESS,
    GO,
    HELLO,
    PRIVATE,
    SITE,
    VERSION,
    VITE,
    edit,
    package,
    under,
    write_app,
)
from rig.instance import ROOT

pytestmark = [pytest.mark.root, pytest.mark.timeout(1500)]

DOTENV = f"STRIPE_KEY={CANARY}\nDEBUG=1\nDATABASE_URL=postgres://shop:old@production.example.net/shop\n"
# As django-cloudinary-storage does if the static files are not at Cloudinary
COLLECTS_NOTHING = """\
from django.contrib.staticfiles.management.commands import collectstatic
class Command(collectstatic.Command):
    def copy_file(self, *paths): pass
"""


@pytest.fixture(scope="module")
def server() -> Iterator[AppServer]:
    with app_server() as made:
        made.add_images("node:22-slim", "python:3.13-slim", "postgres:17")
        yield made


def assert_no_private_file(server: AppServer) -> None:
    """Search each unpacked layer on the node, and those of its builds."""
    script = f'find {server.node.data} -name usr -prune -o -type d -name app -print0 | xargs -0 grep -rls "$0"; true'
    assert server.node.inside("sh", "-c", script, VERSION)
    assert server.node.inside("sh", "-c", script, CANARY) == ""


@pytest.mark.long
def test_express_with_a_worker_keeps_data_and_secrets_when_a_fresh_clone_ships(
    server: AppServer, tmp_path: Path
) -> None:
    laptop, job = write_app(tmp_path / "shop", EXPRESS | PRIVATE | {".env": DOTENV}), tmp_path / "checkout"
    commit_all(laptop)
    url = "https://shop.example.com"
    output = server.type(laptop, "ship", "--yes", "--host", "shop.example.com")
    assert "worker    node worker.js (Procfile)" in output
    assert "does not get the existing database in DATABASE_URL" in output
    before = json.loads(server.curl(url))
    assert (before["STRIPE_KEY"], before["APP_URL"], len(before["SESSION_SECRET"])) == (CANARY, url, 50)
    server.curl(f"{url}/orders/tea", "-XPOST")
    server.node.wait(lambda: '"bills":1' in server.curl(f"{url}/orders"), "the worker to bill the order")
    installed = ("exec", "shop/web", "--", "stat", "-c%y", "node_modules/pg/package.json")
    installed_at = server.type(laptop, *installed)

    edit(laptop / "server.js", VERSION, "version-two")
    commit_all(laptop)
    clone(laptop, job)
    server.type(job, "ship")
    assert json.loads(server.curl(url)) == before | {"version": "version-two"}
    assert ('"tea"' in server.curl(f"{url}/orders"), server.curl(f"{url}/receipts/tea")) == (True, "billed")
    assert server.type(laptop, *installed) == installed_at
    assert_no_private_file(server)
    server.type(laptop, "down", "shop")


def test_django_keeps_sqlite_and_uploads_when_it_gets_a_domain(server: AppServer, tmp_path: Path) -> None:
    folder, url = write_app(tmp_path / "gallery", DJANGO | PRIVATE), f"http://{ADDRESS}"
    server.type(write_app(tmp_path / "first", {"index.html": VERSION}), "ship")
    assert "is in use by first/web" in server.type(folder, "ship", code=1)
    server.type(folder, "down", "first")
    assert f"{url}/" in server.type(folder, "ship")
    assert "is in use by gallery/web" in server.type(write_app(tmp_path / "second", HELLO), "ship", code=1)
    assert server.curl(f"{url}/pictures", "-F", "cat.txt=meow;filename=cat.txt") == "cat.txt"
    assert server.curl(f"{url}/static/site.css") == "body {}"
    assert "Server Error (500)" in server.curl(f"{url}/bug", "--no-fail")

    edit(folder / "gallery/urls.py", VERSION, "version-two")
    write_app(folder, {"cloud/management/commands/collectstatic.py": COLLECTS_NOTHING})
    edit(folder / "gallery/settings.py", "INSTALLED_APPS = [", 'INSTALLED_APPS = ["cloud", ')
    edit(folder / "zlayer.yaml", "protocol: http,", "protocol: https,")
    edit(folder / "zlayer.yaml", ADDRESS, "gallery.example.com")
    server.type(folder, "ship")
    paths = ("", "pictures", "media/cat.txt", "static/site.css")
    pages = [server.curl(f"https://gallery.example.com/{path}") for path in paths]
    assert pages == ["version-two", "cat.txt", "meow", "body {}"]
    assert_no_private_file(server)
    server.type(folder, "down", "gallery")


def test_a_project_gets_its_pages_api_tables_and_bot_and_no_ship_drops_a_column(
    server: AppServer, tmp_path: Path
) -> None:
    pages = {"frontend/index.html": '<script>fetch("/api/tasks")</script>'}
    folder = write_app(tmp_path / "tasks", pages | under("backend", DRIZZLE) | under("bot", BOT))
    url, row = "https://tasks.example.com", [{"title": "tea", "note": "green"}]
    server.type(folder, "ship", "--host", "tasks.example.com")
    assert json.loads(server.curl(url + re.findall(r'fetch\("(.*?)"', server.curl(url))[0], "-XPOST")) == row
    assert VERSION in server.type(folder, "logs", "tasks/worker")

    edit(folder / "backend/schema.js", ", note: text()", "")
    assert "A change that drops data needs a migration" in server.type(folder, "ship", "--yes", code=1)
    assert json.loads(server.curl(f"{url}/api/tasks")) == row
    server.type(folder, "down", "tasks")


def read_script(server: AppServer, host: str) -> str:
    [path] = re.findall(r'src="(.+?)"', server.curl(f"https://{host}/any/route", "-H", "Accept: text/html"))
    return server.curl(f"https://{host}{path}")


@pytest.mark.long
def test_a_node_builds_a_vite_site_with_its_public_variable(server: AppServer, tmp_path: Path) -> None:
    folder = write_app(tmp_path / "site", VITE | PRIVATE | {".env": f"{DOTENV}VITE_API=https://api.example.com\n"})
    server.type(folder, "node", "label", server.node.name, "builder=yes")
    server.type(folder, "ship", "--yes", "--host", "site.example.com", "--builder", server.node.name)
    assert "https://api.example.com" in read_script(server, "site.example.com")
    assert_no_private_file(server)


def add_environments(folder: Path, staging: str = "", preview: str = "") -> None:
    file = folder / "zlayer.yaml"
    entries = f"  staging:\n    host: {folder.name}-staging.example.com\n    {staging}\n"
    entries += f'  preview:\n    host: "*.{folder.name}.example.net"\n    {preview}\n'
    file.write_text(f"{file.read_text().partition('environments:')[0]}environments:\n{entries}")


def advised_lines(output: str) -> str:
    return str(re.findall(r"services: \{.*\}", " ".join(output.split()))[0])


@pytest.mark.long
def test_variables_follow_the_printed_advice_in_each_environment(server: AppServer, tmp_path: Path) -> None:
    folder = write_app(tmp_path / "store", EXPRESS | PRIVATE | {".env": DOTENV, "db.js": EXPRESS["db.js"] + "}"})
    assert "which you can edit" in server.type(folder, "ship", "--yes", "--host", "store.example.com", code=1)
    write_app(folder, EXPRESS | {".env": f"{DOTENV}MAIL_KEY=for-the-laptop\n"})
    output = server.type(folder, "ship", "--yes")
    [command], [line] = re.findall(r"zlayer (secret set .*)", output), re.findall(r"below env:  (.*)", output)
    server.type(folder, *command.split(), piped="first")
    edit(folder / "zlayer.yaml", "env: &env\n", f"env: &env\n      {line}\n")
    add_environments(folder)
    server.type(folder, "ship", "--yes")
    assert '"MAIL_KEY":"first"' in server.curl("https://store.example.com")
    server.type(folder, *command.split(), piped="second")
    server.node.wait(lambda: '"second"' in server.curl("https://store.example.com"), "the changed variable")

    targets = {"staging": ("--env", "staging"), "preview": ("--preview", "cart")}
    add_environments(
        folder, *(advised_lines(server.type(folder, "ship", *words, code=1)) for words in targets.values())
    )
    for name, words in targets.items():
        write_app(folder, {f".env.{name}": f"STRIPE_KEY={name}\nMAIL_KEY={name}\n"})
        server.type(folder, "ship", "--yes", *words)
    urls = ["https://store.example.com", "https://store-staging.example.com", "https://cart.store.example.net"]
    pages = [json.loads(server.curl(url)) for url in urls]
    assert [(page["APP_URL"], page["STRIPE_KEY"]) for page in pages] == [*zip(urls, (CANARY, *targets), strict=True)]
    assert len({page["SESSION_SECRET"] for page in pages}) == 3


@pytest.mark.long
def test_staging_and_previews_have_their_own_build_arguments(server: AppServer, tmp_path: Path) -> None:
    folder = write_app(tmp_path / "front", VITE | {".env": "VITE_API=https://api.example.com\n"})
    server.type(folder, "ship", "--yes", "--host", "front.example.com")
    add_environments(folder)
    output = server.type(folder, "ship", "--env", "staging")
    assert "staging inherits VITE_API=https://api.example.com" in output
    add_environments(folder, *(advised_lines(output).replace("URL", f'"https://{name}.invalid"') for name in "sp"))
    for words in ((), ("--env", "staging"), ("--preview", "cart")):
        assert "inherits" not in server.type(folder, "ship", *words)
    assert "https://s.invalid" in read_script(server, "front-staging.example.com")
    assert "https://p.invalid" in read_script(server, "cart.front.example.net")
    assert "https://api.example.com" in read_script(server, "front.example.com")


@pytest.mark.long
def test_a_preview_of_a_front_end_calls_the_preview_of_its_api(server: AppServer, tmp_path: Path) -> None:
    folder = write_app(tmp_path / "fleet", SITE | under("backend", API))
    server.type(folder, "ship", "--host", "fleet.example.com")
    add_environments(folder)
    server.type(folder, "ship")
    edit(folder / "backend/main.py", VERSION, "version-two")
    server.type(folder, "ship", "--preview", "cart")
    for host, version in (("fleet.example.com", VERSION), ("cart.fleet.example.net", "version-two")):
        script = read_script(server, host)
        assert ("/api/trucks" in script, "localhost" in script) == (True, False)
        assert json.loads(server.curl(f"https://{host}/api/trucks")) == version


@pytest.mark.long
def test_the_redirects_and_static_files_of_django_stay_below_its_path(server: AppServer, tmp_path: Path) -> None:
    site = SITE | {"src/main.js": "fetch(`${import.meta.env.VITE_API_URL}/pictures`)"}
    view = "lambda request: HttpResponse(settings.STATIC_URL)"
    urls = f'{DJANGO["gallery/urls.py"]}\nurlpatterns += [path("styles/", {view})]\n'
    folder = write_app(tmp_path / "garage", site | under("backend", DJANGO | {"gallery/urls.py": urls}))
    server.type(folder, "ship", "--host", "garage.example.com")
    static_url = server.curl("https://garage.example.com/backend/styles", "--location")
    assert server.curl(f"https://garage.example.com{static_url}site.css") == "body {}"


@pytest.mark.long
def test_a_package_without_a_wheel_is_compiled_and_the_image_has_no_compiler(server: AppServer, tmp_path: Path) -> None:
    server.add_images("python:3.13-slim", has_compilers=True)
    files = {"requirements.txt": "fastapi\npsycopg2\n", "main.py": f"import psycopg2\n{API['main.py']}"}
    folder = write_app(tmp_path / "native", files)
    server.type(folder, "ship", "--host", "native.example.com")
    assert json.loads(server.curl("https://native.example.com/api/trucks")) == VERSION
    server.type(folder, "exec", "native/web", "--", "sh", "-c", "! command -v gcc")


@pytest.mark.long
def test_the_guide_for_moving_bills_no_order_before_its_last_step(server: AppServer, tmp_path: Path) -> None:
    cron = "services: [{type: cron, name: invoices, schedule: '* * * * *', startCommand: timeout 2 node worker.js}]"
    folder, url = write_app(tmp_path / "moved", EXPRESS | {"render.yaml": cron}), "https://moved.example.com"
    old = {
        "old.secrets": "moved.SESSION_SECRET=old-key\nmoved.STRIPE_KEY=live\n",
        "old.dump": "create table orders (name text, bills int);\ninsert into orders values ('open', 0);\n",
        "old-uploads/paid": "billed",
    }
    write_app(tmp_path, old)
    guide = (ROOT / "docs/from-heroku.md").read_text().replace("shop", "moved")
    *steps, last = map(textwrap.dedent, re.findall(r"(?s)```sh\n(.*?) *```", guide))
    for line in "".join(steps).splitlines():
        server.type(folder, *shlex.split(line)[1:], *["--yes"] * ("db load" in line))
    page = json.loads(server.curl(url))
    assert (page["SESSION_SECRET"], page["STRIPE_KEY"], server.curl(f"{url}/receipts/paid")) == (
        "old-key",
        "live",
        "billed",
    )
    assert not any(replica["is_ready"] for replica in server.node.replicas("moved/worker"))
    assert "disabled" in server.type(folder, "cron", "ls")
    assert json.loads(server.curl(f"{url}/orders")) == [{"name": "open", "bills": 0, "note": None}]
    for line in last.splitlines():
        server.type(folder, *shlex.split(line)[1:])
    server.node.wait(lambda: '"bills":1' in server.curl(f"{url}/orders"), "the worker to bill the order")


@pytest.mark.long
@pytest.mark.parametrize("tool", ["pnpm@10.15.0", "yarn@1.22.22", "yarn@4.9.2", "bun@1.2.20", "go"])
def test_other_tools_build(server: AppServer, tmp_path: Path, tool: str) -> None:
    scripts, name = {"start": "node server.js", "postinstall": "node -c server.js"}, re.sub(r"\W", "-", tool)
    files = HELLO | {"package.json": package("express=5", scripts=scripts, packageManager=tool)}
    if tool == "go":
        server.add_images("golang:1.25", "debian:13-slim")
    server.type(write_app(tmp_path / name, GO if tool == "go" else files), "ship", "--host", f"{name}.example.com")
    assert server.curl(f"https://{name}.example.com") == VERSION


@pytest.mark.long
def test_sqlite_among_the_code_is_shared_with_a_worker_and_survives(server: AppServer, tmp_path: Path) -> None:
    rows = 'require("./db").prepare("select * from starts").all().length'
    files = {
        "Procfile": "release: node migrate.js\nworker: node worker.js\n",
        ".npmrc": f"//registry.example.com/:_authToken={CANARY}\n",
        "db.js": 'module.exports = new (require("node:sqlite").DatabaseSync)("visits.db", {timeout: 5000});',
        "migrate.js": 'throw Object.assign(new Error("the cause"), {code: 1});',
        "worker.js": 'require("./db").exec("insert into starts values (1)"); setInterval(() => {}, 1000);',
        "server.js": HELLO["server.js"].replace(f'"{VERSION}"', f'"{VERSION}" + {rows}'),
    }
    folder = write_app(tmp_path / "visits", HELLO | files)
    assert "Error: the cause" in server.type(folder, "ship", "--host", "visits.example.com", code=1)
    for count in (1, 2):
        write_app(folder, {"migrate.js": f'require("./db").exec("create table if not exists starts (n)") // {count}'})
        server.type(folder, "ship")
        server.node.wait(
            lambda n=count: server.curl("https://visits.example.com") == f"{VERSION}{n}", "the worker's row"
        )
    assert_no_private_file(server)


@pytest.mark.long
def test_a_build_that_compiles_a_stand_in_secret_fails(server: AppServer, tmp_path: Path) -> None:
    files = {
        "package.json": package(scripts={"build": "node build.js >out.js", "start": "node out.js"}),
        "build.js": "console.log(JSON.stringify(process.env.JWT_SECRET))",
    }
    assert "./out.js" in server.type(write_app(tmp_path / "inlined", HELLO | files), "ship", code=1)


@pytest.mark.long
def test_a_small_node_gives_a_build_only_what_is_available(tmp_path: Path) -> None:
    with app_server((960, 700)) as small:
        small.add_images("node:22-slim")
        folder, ship = write_app(tmp_path / "hello", HELLO), ("ship", "--builder", small.node.name)
        small.type(folder, "node", "label", small.node.name, "builder=yes")
        small.type(folder, *ship)
        edit(folder / "zlayer.Dockerfile", "ENV HOST", "RUN node -e 'Buffer.alloc(600e6, 1)'\nENV HOST")
        output = small.type(folder, *ship, code=1)
        assert ("here 444 MiB" in output, "install Docker" in output) == (True, True)
        set_memory(small.node, 960, 400)
        assert "400 MiB of its memory are available" in small.type(folder, *ship, code=1)
        assert small.curl(f"http://{ADDRESS}") == VERSION
