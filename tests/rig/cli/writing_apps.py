"""Draws apps for Node.js that store records in many ways, and follows the advice of `zlayer ship` as a user would.

No pattern of `zlayer/convert/apps` finds these paths, so only the observation of the replica can keep their files.
"""

import json
import random
import re
from pathlib import Path
from typing import NamedTuple

from rig.cli.source_apps import VERSION, edit, package


class Way(NamedTuple):
    """JavaScript that uses `file`, the store's path: `add` stores `record`, and `list` evaluates to all records."""

    names: tuple[str, ...]
    add: str
    list: str
    start: str = "fs.mkdirSync(path.dirname(file), {recursive: true})"


_READ_JSON = "(fs.existsSync(file) ? JSON.parse(fs.readFileSync(file)) : [])"
_OPEN = (
    'fs.mkdirSync(path.dirname(file), {recursive: true}); db = new (require("node:sqlite").DatabaseSync)(file); '
    'db.exec("pragma journal_mode=MODE; create table if not exists records (name)")'
)
_INSERT = 'db.prepare("insert into records values (?)").run(record)'
_SELECT = 'db.prepare("select name from records").all().map((row) => row.name)'
WAYS = {
    "json": Way(
        ("guests.json", "guest's list.json", "$HOME;#.json"),
        f"fs.writeFileSync(file, JSON.stringify([...{_READ_JSON}, record]))",
        _READ_JSON,
    ),
    "rename": Way(
        ("state.json", "Zähler.json"),
        f'fs.writeFileSync(file + ".new", JSON.stringify([...{_READ_JSON}, record])); '
        'fs.renameSync(file + ".new", file)',
        _READ_JSON,
    ),
    "append": Way(
        ("orders.csv", "ledger"),
        'fs.appendFileSync(file, record + "\\n")',
        '(fs.existsSync(file) ? fs.readFileSync(file, "utf8").split("\\n").filter(Boolean) : [])',
    ),
    "wal": Way(("notes.db", "main.store"), _INSERT, _SELECT, _OPEN.replace("MODE", "wal")),
    "sqlite": Way(("app.sqlite3",), _INSERT, _SELECT, _OPEN.replace("MODE", "delete")),
    "uploads": Way(
        ("received", "my pictures"),
        "fs.mkdirSync(path.join(file, record), {recursive: true}); "
        'fs.writeFileSync(path.join(file, record, "a.png"), record)',
        "(fs.existsSync(file) ? fs.readdirSync(file) : [])"
        '.map((name) => fs.readFileSync(path.join(file, name, "a.png"), "utf8"))',
        start="",
    ),
}
FOLDERS = (".", ".", "lib", "var", "var/deep/er", "public", "kept")  # `lib` and `public` have code, `kept` a .gitkeep
_BASES = ('"."', "process.cwd()", "__dirname")
_SERVER = """\
const fs = require("node:fs"), path = require("node:path"), places = require("./lib/places.js"), stores = [];
STORES
require("node:http").createServer((request, response) => {
  if (request.method === "POST") {
    stores.forEach((store) => store.add(request.url.slice(1)));
    fs.mkdirSync(".cache", {recursive: true});
    for (const name of [".cache/page", "server.log", "server.pid", "/tmp/part"]) fs.writeFileSync(name, "1");
  }
  const versions = [VERSION, require("./lib/version.js"), fs.readFileSync("public/page.html", "utf8")];
  response.end(JSON.stringify({versions, records: stores.map((store) => store.list().sort())}));
}).listen(process.env.PORT);
process.on("SIGTERM", () => process.exit());
"""
CODE = ("server.js", "lib/version.js", "public/page.html")  # each has the version


class Store(NamedTuple):
    """`path`: relative to the app's folder. `is_seeded`: the project has a first version of the file."""

    way: str
    path: str
    base: str = '"."'
    is_seeded: bool = False


def draw_stores(draw: random.Random, count: int) -> list[Store]:
    """Return stores of different ways."""
    stores = []
    for way in draw.sample(sorted(WAYS), count):
        path = f"{draw.choice(FOLDERS)}/{draw.choice(WAYS[way].names)}".removeprefix("./")
        stores.append(Store(way, path, draw.choice(_BASES), way in ("json", "rename") and draw.random() < 0.5))
    return stores


def make_files(stores: list[Store]) -> dict[str, str]:
    """Return the app. POST /NAME adds a record to each store; each request returns the versions and all records."""
    blocks = []
    for number, store in enumerate(stores):
        way = WAYS[store.way]
        blocks.append(
            f"{{ const file = path.resolve({store.base}, places[{number}].join('')); let db; {way.start};\n"
            f"  stores.push({{add(record) {{ {way.add} }}, list: () => {way.list}}}); }}"
        )
    return {
        ".nvmrc": "22\n",
        "package.json": package(scripts={"start": "node server.js"}),
        "server.js": _SERVER.replace("VERSION", f'"{VERSION}"').replace("STORES", "\n".join(blocks)),
        "lib/places.js": _write_places([store.path for store in stores]),
        "lib/version.js": f'module.exports = "{VERSION}";\n',
        "public/page.html": VERSION,
        "kept/.gitkeep": "",
        **{store.path: "[]" for store in stores if store.is_seeded},
    }


def _write_places(paths: list[str]) -> str:
    return f"module.exports = {json.dumps([list(path) for path in paths])};\n"


def follow_advice(folder: Path, output: str, build_file: str = "zlayer.Dockerfile") -> None:
    """Paste the lines that keep the files of `web`, and change the app's paths where the output says so."""
    advice = output.partition("To keep them")[2].partition("If each deploy")[0]
    lines, file = re.findall(r"(?m)^    (\S.*)", advice), folder / "zlayer.yaml"
    assert lines, output
    for line in lines:
        if line.startswith("RUN "):
            with (folder / build_file).open("a") as dockerfile:
                dockerfile.write(f"{line}\n")
        elif line.startswith("- "):
            text = file.read_text()
            if inline := re.search(r"(?m)^    volumes: \[(.*)\]$", text):
                text = text.replace(inline[0], "    volumes:\n      - " + inline[1].replace("}, {", "}\n      - {"))
            file.write_text(text.replace("    volumes:\n", f"    volumes:\n      {line}\n", 1))
        else:
            edit(file, "  web:\n", f"  web:\n    {line}\n")
    for new, old in re.findall(r"change the app to use /app/(.*): it replaces the link /app/(.*), so", advice):
        edit(folder / "lib/places.js", json.dumps(list(old)), json.dumps(list(new)))
