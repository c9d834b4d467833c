"""A cache changes no page, and the guesses of a first ship fit what real tools write and do."""

import json
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.cli.app_server import ADDRESS, AppServer, app_server
from rig.cli.generators import generate
from rig.cli.source_apps import DRIZZLE, HELLO, NEXT, SITE, edit, package, under, write_app

pytestmark = [pytest.mark.root, pytest.mark.timeout(1500)]

PRICE_PAGE = f"""\
export default async function Page() {{
  return <h1>{{`Tea: ${{await (await fetch("http://{ADDRESS}:9000/price")).text()}}`}}</h1>;
}}
"""
DRIZZLE_1 = """
npm install --no-audit --no-fund --omit-lockfile-registry-resolved drizzle-orm@1.0.0-rc.6 drizzle-kit@1.0.0-rc.6
export DATABASE_URL=postgres://unused
npx drizzle-kit generate --name tasks
sleep 1  # the names of migrations have the second
npx drizzle-kit generate --custom --name first_task
echo "insert into tasks values ('welcome', '');" >"$(echo drizzle/*_first_task/migration.sql)"
rm -r node_modules
"""
SHOWS_TRUCKS = SITE["src/main.js"].replace(";", ".then(async (one) => document.body.append(await one.text()));")
# Browsers send `Origin` for a script that is a module
SERVER = """\
const express = require("express"), app = express(), allowed = [undefined, process.env.FRONTEND_URL];
app.use((req, res, next) => allowed.includes(req.headers.origin) ? next() : res.sendStatus(403));
app.use(express.static(`${__dirname}/../frontend/dist`)).get("/api/trucks", (_, res) => res.send("three trucks"));
app.listen(process.env.PORT);
process.on("SIGTERM", () => process.exit());
"""


@pytest.fixture(scope="module")
def server() -> Iterator[AppServer]:
    with app_server() as made:
        made.add_images("node:22-slim", "postgres:17")
        yield made


def test_a_build_with_caches_gives_the_pages_of_a_clean_one(server: AppServer, tmp_path: Path) -> None:
    folder, cms = write_app(tmp_path / "prices", NEXT | {"app/page.js": PRICE_PAGE}), tmp_path / "cms"

    def ship_at(price: str, *options: str) -> str:
        write_app(cms, {"price": price})
        write_app(folder, {"README.md": price})
        server.type(folder, "ship", *options)
        return str(re.findall("<h1>(.*?)</h1>", server.curl("https://prices.example.com"))[0])

    argv = server.node.space.enter([sys.executable, "-m", "http.server", "-b", ADDRESS, "-d", str(cms), "9000"])
    with subprocess.Popen(argv, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as listening:
        try:
            assert ship_at("4 euros", "--host", "prices.example.com") == "Tea: 4 euros"
            assert ship_at("5 euros") == "Tea: 5 euros"
        finally:
            listening.kill()
    server.type(folder, "down", "prices")


@pytest.mark.long
def test_the_printed_line_repairs_a_dockerfile_that_keeps_all_caches(server: AppServer, tmp_path: Path) -> None:
    folder, cms = write_app(tmp_path / "former", NEXT | {"app/page.js": PRICE_PAGE}), tmp_path / "cms"
    argv = server.node.space.enter([sys.executable, "-m", "http.server", "-b", ADDRESS, "-d", str(cms), "9000"])
    with subprocess.Popen(argv, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as listening:
        try:
            write_app(cms, {"price": "4 euros"})
            server.type(folder, "ship", "--host", "former.example.com")
            edit(folder / "zlayer.Dockerfile", "/.next/cache/turbopack,", "/.next/cache,")  # as 0.6.0 wrote it
            [(number, line)] = re.findall(r"below its line (\d+):  (.*)", server.type(folder, "ship"))
            lines = (folder / "zlayer.Dockerfile").read_text().split("\n")
            write_app(folder, {"zlayer.Dockerfile": "\n".join([*lines[: int(number)], line, *lines[int(number) :]])})
            write_app(cms, {"price": "5 euros"})
            assert "old content" not in server.type(folder, "ship")
        finally:
            listening.kill()
    assert "Tea: 5 euros" in server.curl("https://former.example.com")
    server.type(folder, "down", "former")


@pytest.mark.long
def test_the_migrations_that_drizzle_1_generates_run_also_from_a_fresh_checkout(
    server: AppServer, tmp_path: Path
) -> None:
    files = DRIZZLE | {"package.json": package("pg=8", scripts={"start": "node server.js"}, type="module")}
    folder = generate(write_app(tmp_path / "tasks", files), DRIZZLE_1)
    fresh = shutil.copytree(folder, tmp_path / "job/tasks")
    server.type(folder, "ship", "--host", "tasks.example.com")
    assert json.loads(server.curl("https://tasks.example.com/api/tasks")) == [{"title": "welcome", "note": ""}]
    server.type(folder, "ship")  # with the written files
    server.type(folder, "env", "set", "tasks", "THEME=dark")
    assert "release: [drizzle-kit, migrate]" in server.type(fresh, "ship", "--dry-run", "--host", "tasks.example.com")
    server.type(folder, "down", "tasks")


@pytest.mark.long
@pytest.mark.parametrize("name", ["one-image", "two-images"])
def test_the_pages_show_the_answer_of_a_server_that_the_root_starts(
    server: AppServer, tmp_path: Path, name: str
) -> None:
    site = SITE | {"src/main.js": SHOWS_TRUCKS}
    files = under("backend", HELLO | {"server.js": SERVER}) | {"Procfile": "web: npm --prefix backend start\n"}
    if name == "one-image":
        root = {".nvmrc": "22\n", "package.json": package(scripts={"build": "cd frontend && npm run build"})}
        files |= under("frontend", site) | root
    else:
        files |= site | {"backend/server.js": SERVER.replace("/../frontend/dist", "/pictures")}
    folder = write_app(tmp_path / name, files)
    output = server.type(folder, "ship", "--host", f"{name}.example.com")
    assert ("in backend/" in output) == (name == "two-images")
    assert "three trucks" in server.render(f"https://{name}.example.com")
    server.type(folder, "down", name)


@pytest.mark.long
def test_an_outdated_lock_file_of_pnpm_is_named_with_its_remedy(server: AppServer, tmp_path: Path) -> None:
    lock = "lockfileVersion: '9.0'\n\nimporters:\n\n  .: {}\n"
    output = server.type(write_app(tmp_path / "locked", HELLO | {"pnpm-lock.yaml": lock}), "ship", code=1)
    assert ("ERR_PNPM_OUTDATED_LOCKFILE" in output, "type `pnpm install`" in output) == (True, True)
