"""`zlayer ship` checks its guesses against the running app, and deletes no data unasked."""

import json
import random
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.cli.app_server import AppServer, app_server
from rig.cli.source_apps import VERSION, edit, package, under, write_app
from rig.cli.writing_apps import CODE, Store, draw_stores, follow_advice, make_files
from rig.seeds import choose_seed

pytestmark = [pytest.mark.root, pytest.mark.timeout(1500)]

MAX_ROUNDS = 3  # a link that the app replaces takes a second remedy


@pytest.fixture(scope="module")
def server() -> Iterator[AppServer]:
    with app_server() as made:
        made.add_images("node:22-slim")
        yield made


class ShippedApp:
    """A drawn app, and what it must answer."""

    def __init__(self, server: AppServer, folder: Path, stores: list[Store], files: dict[str, str] | None = None):
        print(stores)
        self.server, self.folder = server, write_app(folder, make_files(stores) | (files or {}))
        self.url, self.stores = f"https://{folder.name}.example.com", stores
        self.version = self.written_version = VERSION
        self.records: list[str] = []
        self.first_output = server.type(folder, "ship", "--host", f"{folder.name}.example.com")

    def add_record(self) -> None:
        self.records.append(f"record{len(self.records)}")
        self.server.curl(f"{self.url}/{self.records[-1]}", "-XPOST")
        self.check()

    def change_code(self) -> None:
        for name in CODE:
            edit(self.folder / name, self.written_version, f"{self.written_version}-next")
        self.written_version += "-next"

    def ship(self) -> str:
        """Return the output if the command has stopped. Either way, all records are there."""
        output = self.server.type(self.folder, "ship", "--yes", code=None)
        has_stopped = "nothing was deployed" in output
        assert has_stopped != ("\ndeployed " in output)
        assert "hides" not in output
        self.version = self.version if has_stopped else self.written_version
        self.check()
        return output if has_stopped else ""

    def check(self) -> None:
        expected = {"versions": [self.version] * len(CODE), "records": [self.records] * len(self.stores)}
        assert json.loads(self.server.curl(self.url)) == expected


@pytest.mark.long
@pytest.mark.parametrize("number", [pytest.param(0, marks=pytest.mark.release), *range(1, 12)])
def test_each_file_survives_or_ship_stops_and_its_advice_works(server: AppServer, tmp_path: Path, number: int) -> None:
    stores = draw_stores(random.Random(f"{choose_seed()}-{number}"), 4 if number == 0 else 1 + number % 3)
    app = ShippedApp(server, tmp_path / f"drawn{number}", stores)
    for _ in range(MAX_ROUNDS):
        app.add_record()
        app.change_code()
        if not (refusal := app.ship()):
            break
        assert not re.search(r"(?m)^built |server\.(log|pid)|\.cache|/tmp", refusal)
        app.add_record()  # the volume must also keep a record that is written after `ship` has refused
        follow_advice(app.folder, refusal)
        assert app.ship() == ""
    else:
        pytest.fail("the advice does not end")
    server.type(app.folder, "restart", app.folder.name)
    app.check()
    server.type(app.folder, "down", app.folder.name)


def test_a_first_ship_keeps_a_database_and_a_terminal_is_offered_the_rest(server: AppServer, tmp_path: Path) -> None:
    stores = [Store("wal", "notes.db"), Store("json", "guests.json", is_seeded=True), Store("uploads", "received")]
    others = {"Procfile": "worker: node idle.js\n", "idle.js": "setInterval(() => {}, 1000);"}
    app = ShippedApp(server, tmp_path / "offered", stores, others)
    assert "keeps /app/notes.db in the volume" in app.first_output
    edit(
        app.folder / "zlayer.yaml",
        "  web:\n",
        "  web:\n    init: {steps: [{id: a, uses: init.run, with: {command: [id]}}]}\n",
    )
    app.add_record()
    app.change_code()
    written = (app.folder / "zlayer.yaml").read_text()
    assert "! replacing offered/web deletes" in server.type(app.folder, "ship", "--dry-run", code=1)
    assert "/app/guests.json" in server.type(app.folder, "restart", "offered", code=1)
    server.type_at_terminal(app.folder, "ship", answers="n\nn\n", code=1)
    assert (app.folder / "zlayer.yaml").read_text() == written
    server.type_at_terminal(app.folder, "ship", answers="y\n")
    app.version = app.written_version
    app.add_record()
    app.change_code()
    assert app.ship() == ""
    server.type(app.folder, "down", "offered")


@pytest.mark.long
def test_a_terminal_is_asked_before_files_are_deleted(server: AppServer, tmp_path: Path) -> None:
    app = ShippedApp(server, tmp_path / "asked", [Store("json", "guests.json")])
    app.add_record()
    server.type_at_terminal(app.folder, "restart", "asked", answers="n\n", code=1)
    app.change_code()
    server.type_at_terminal(app.folder, "ship", "--yes", answers="y\ny\n", code=1)
    app.check()
    server.type_at_terminal(app.folder, "ship", answers="n\ny\n")
    app.version, app.records = app.written_version, []
    app.add_record()
    assert "asked/web is stopped" in server.type_at_terminal(app.folder, "stop", "asked", answers="y\n")
    server.type(app.folder, "down", "asked")


@pytest.mark.long
@pytest.mark.release
def test_a_fresh_checkout_keeps_the_database_of_the_first_ship_or_stops(server: AppServer, tmp_path: Path) -> None:
    stores = [Store("wal", "notes.db")]
    app = ShippedApp(server, tmp_path / "first/fresh", stores)
    ship = ("ship", "--yes", "--host", "fresh.example.com")
    app.add_record()
    server.type(write_app(tmp_path / "second/fresh", make_files(stores)), *ship)
    app.add_record()
    server.type(tmp_path, "down", "fresh")
    site = write_app(tmp_path / "site/fresh", {"index.html": "closed"})
    assert "add --leave-volume zlayer-data" in server.type(site, *ship, code=1)
    server.type(write_app(tmp_path / "third/fresh", make_files(stores)), *ship)
    app.check()
    server.type(site, *ship, "--leave-volume", "zlayer-data")
    assert server.curl(app.url) == "closed"
    server.type(app.folder, "ship", "--yes")
    app.check()
    server.type(tmp_path, "down", "fresh")


def test_an_own_dockerfile_loses_its_database_only_on_purpose(server: AppServer, tmp_path: Path) -> None:
    stores = [Store("wal", "notes.db")]
    files = {
        "Dockerfile": "FROM node:22-slim\nWORKDIR /app\nCOPY . .\nENV PORT=80\nEXPOSE 80\nCMD exec node server.js\n"
    }
    app = ShippedApp(server, tmp_path / "first/own", stores, files)
    assert "are refused" in app.first_output
    app.add_record()
    for words in (("env", "set", "own", "LEVEL=debug"), ("restart", "own"), ("stop", "own")):
        assert "--delete-files /app/notes.db" in server.type(app.folder, *words, code=1)
    fresh = write_app(tmp_path / "second/own", make_files(stores) | files | {"later.txt": "new"})
    ship = ("ship", "--yes", "--host", "own.example.com")
    assert "nothing was deployed" in server.type(fresh, *ship, code=1)
    app.check()
    server.type(fresh, *ship, "--delete-files", "/app/notes.db")
    app.records.clear()
    (fresh / "later.txt").write_text("newer")
    app.add_record()
    follow_advice(fresh, server.type(fresh, "ship", code=1), "Dockerfile")
    server.type(fresh, "ship")
    server.type(fresh, "restart", "own")
    app.check()
    (fresh / "Dockerfile").write_text(files["Dockerfile"])
    refusal = server.type(fresh, "ship", code=2)
    assert re.search(r"would start without its data.* ln -s /app/zlayer-data/notes.db /app/notes.db", refusal)
    app.check()
    assert "would start without its data" in server.type(fresh, "ship", "--yes")
    server.type(fresh, "rollout", "undo", "own")
    app.check()
    server.type(fresh, "down", "own")


def test_a_fresh_checkout_of_a_compose_project_keeps_the_volume_of_its_own_file(
    server: AppServer, tmp_path: Path
) -> None:
    files = {
        "compose.yaml": "services: {web: {image: 'node:22-slim', command: [sleep, '1000'], stop_grace_period: 1s}}"
    }
    first = write_app(tmp_path / "first/composed", files)
    server.type(first, "ship", "--yes")
    with (first / "zlayer.yaml").open("a") as file:
        file.write("services: {web: {volumes: [{name: rows, target: /rows}]}}\n")
    server.type(first, "ship", "--yes")
    server.type(first, "exec", "composed/web", "--", "touch", "/rows/third")
    fresh = write_app(tmp_path / "second/composed", files)
    server.type(fresh, "ship", "--yes")
    assert "third" in server.type(fresh, "exec", "composed/web", "--", "ls", "/rows")
    renamed = write_app(tmp_path / "third/composed", {"compose.yaml": files["compose.yaml"].replace("web", "app")})
    assert "add --leave-volume rows" in server.type(renamed, "ship", "--yes", code=1)
    server.type(renamed, "ship", "--yes", "--leave-volume", "rows")
    server.type(renamed, "down", "composed")


def write_server(folder: Path, code: str) -> Path:
    files = {".nvmrc": "22\n", "package.json": package(scripts={"start": "node main.js"}), "main.js": code}
    return write_app(folder, files)


SERVE = 'require("node:http").createServer((_, response) => response.end("hello"))'


@pytest.mark.long
def test_an_app_on_loopback_stops_the_first_ship_at_a_terminal(server: AppServer, tmp_path: Path) -> None:
    folder = write_server(tmp_path / "local", f'{SERVE}.listen(process.env.PORT, "127.0.0.1");')
    assert "listen on 0.0.0.0" in server.type_at_terminal(
        folder, "ship", "--host", "local.example.com", answers="", code=1
    )
    edit(folder / "main.js", "127.0.0.1", "0.0.0.0")
    server.type(folder, "ship")
    assert server.curl("https://local.example.com") == "hello"
    server.type(folder, "down", "local")


@pytest.mark.parametrize("moves", [pytest.param(True, marks=pytest.mark.long), False])
def test_a_script_is_warned_of_loopback_and_waits_for_the_deadline(
    server: AppServer, tmp_path: Path, moves: bool
) -> None:
    code = f'const setup = {SERVE}.listen(process.env.PORT, "127.0.0.1");'
    if moves:
        code += f"setTimeout(() => setup.close(() => {SERVE}.listen(process.env.PORT)), 8000);"
    folder = write_server(tmp_path / f"slow{moves:d}", code)
    web = {
        "image": {"build": {"file": "zlayer.Dockerfile"}},
        "endpoints": [
            {"name": "web", "protocol": "http", "port": 3000, "expose": "public", "host": "slow.example.com"}
        ],
        "update": {"healthy_deadline": "60s" if moves else "12s"},
    }
    write_app(
        folder, {"zlayer.yaml": json.dumps({"version": "v1", "deployment": folder.name, "services": {"web": web}})}
    )
    output = server.type(folder, "ship", code=0 if moves else 1)
    assert re.search(r"warning: .* only on localhost", output)
    assert bool(re.search(r"try: .* listen on 0\.0\.0\.0", output)) != moves
    server.type(folder, "down", folder.name)


@pytest.mark.parametrize("has_terminal", [True, pytest.param(False, marks=pytest.mark.long)])
def test_another_port_is_offered(server: AppServer, tmp_path: Path, has_terminal: bool) -> None:
    folder = write_server(tmp_path / f"port{has_terminal:d}", f"{SERVE}.listen(2 * 2100);")
    ship = ("ship", "--host", f"{folder.name}.example.com")
    if has_terminal:
        server.type_at_terminal(folder, *ship, answers="y\n")
    else:
        assert "`port: 4200`" in server.type(folder, *ship, "--yes", code=1)
        edit(folder / "zlayer.yaml", "port: 3000", "port: 4200")
        server.type(folder, "ship")
    assert server.curl(f"https://{folder.name}.example.com") == "hello"
    server.type(folder, "down", folder.name)


@pytest.mark.parametrize("has_terminal", [True, pytest.param(False, marks=pytest.mark.long)])
def test_an_app_without_a_port_becomes_a_worker(server: AppServer, tmp_path: Path, has_terminal: bool) -> None:
    folder = write_server(tmp_path / f"bot{has_terminal:d}", "setInterval(() => {}, 1000);")
    if has_terminal:
        server.type_at_terminal(folder, "ship", answers="\ny\n")  # the first question is for the host
    else:
        assert "if it is a worker, delete `endpoints`" in server.type(folder, "ship", "--yes", code=1)
        file = folder / "zlayer.yaml"
        file.write_text(re.sub(r" +endpoints:.*\n.*\n", "", file.read_text()))
        server.type(folder, "ship")
    assert [replica["is_ready"] for replica in server.node.replicas(f"{folder.name}/web")] == [True]
    server.type(folder, "down", folder.name)


def test_the_bundle_of_a_server_is_not_published_as_a_site(server: AppServer, tmp_path: Path) -> None:
    build = "mkdir -p dist/server && echo page >dist/index.html && echo code >dist/server/server.js"
    files = {".nvmrc": "22\n", "package.json": package("vite=file:bundler", scripts={"build": build})}
    files["bundler/package.json"] = '{"name": "vite", "version": "6.0.0"}'  # the script writes the output itself
    folder = write_app(tmp_path / "bundle", files)
    output = server.type(folder, "ship", "--yes", "--host", "bundle.example.com", code=1)
    assert ("built     web" in output, "such as server/server.js" in output) == (True, True)
    assert server.node.api("GET", "/api/v1/deployments/bundle").status == 404
    assert not (folder / "zlayer.yaml").exists()


@pytest.mark.long
def test_a_script_of_a_server_is_published_only_on_purpose(server: AppServer, tmp_path: Path) -> None:
    build = "mkdir -p dist && cp -r pages/* dist"
    files = {".nvmrc": "22\n", "package.json": package("vite=file:bundler", scripts={"build": build})}
    files["bundler/package.json"] = '{"name": "vite", "version": "6.0.0"}'
    output = {"index.html": "page", "api/index.js": 'import {Hono} from "hono";'}
    ship = ("ship", "--yes", "--host", "script.example.com")
    folder = write_app(tmp_path / "script", files | under("pages", output))
    assert "api/index.js, which imports hono" in server.type(folder, *ship, code=1)
    server.type(write_app(folder, under("dist", output)), *ship, "dist")
    assert "Hono" in server.curl("https://script.example.com/api/index.js")
    (folder / "zlayer.yaml").unlink()
    assert "api/index.js, which imports hono" in server.type(folder, *ship, code=1)
    server.type(folder, "down", "script")
