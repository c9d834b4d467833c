"""Draws projects with a front end, an API and a database, together with the facts that their deployment must fit."""

import json
import random
from collections.abc import Mapping
from typing import NamedTuple

from rig.cli.source_apps import package, under

PORT = 8080
_ROUTES = ("/orders", "/notifications", "/notifications-sent", "/notification_rules", "/a-b", "/a_b", "/appointments")
_DRIVERS = {"postgres": "pg", "mysql": "mysql2", "sqlite": "better-sqlite3"}
_DIALECTS = {"postgres": "postgresql", "mysql": "mysql", "sqlite": "sqlite"}
_STARTS = ("cd {0} && npm start", "npm --prefix {0} start", "npm start --prefix {0}", "node {0}/index.js")
SHAPES = ("two folders", "pages at the root", "root starts the server", "one image", "root only starts the server")


class Drawn(NamedTuple):
    """A project. `calls`: the server's route for each path that the pages call, after `variable` if there is one."""

    files: Mapping[str, str]
    shape: str
    server: str  # its folder
    variable: str
    calls: Mapping[str, str]
    engine: str  # the database that the server's code opens, or nothing
    dialect: str  # the database in the settings of Drizzle, or nothing


def draw_project(chance: random.Random) -> Drawn:
    """Return a project that works on its owner's laptop."""
    shape, server = chance.choice(SHAPES), chance.choice(["server", "backend", "services/api"])
    is_next = shape == "root starts the server" and chance.random() < 0.5
    variable = "NEXT_PUBLIC_API_URL" if is_next else chance.choice(["VITE_API_URL", "VITE_BACKEND_URL", ""])
    prefix = chance.choice(["", "/api", "/api/v1", "/a-rather-long-prefix"])
    routes = chance.sample(_ROUTES, chance.randint(1, 4))
    calls = {(route if variable else prefix + route): prefix + route for route in routes}
    engine = chance.choice(["", *_DRIVERS])
    dialect = chance.choice(["", engine, *_DIALECTS]) if engine else ""
    front = "" if shape in ("pages at the root", "root starts the server") else chance.choice(["frontend", "client"])
    files = under(front, _draw_pages(chance, variable, prefix, calls, is_next=is_next))
    files |= under(server, _draw_server(chance, calls, engine, dialect, front if shape == "one image" else ""))
    start = chance.choice(_STARTS).format(server)
    if shape == "one image":
        installs = [f"npm --prefix {folder} install" for folder in (server, front) if chance.random() < 0.6]
        scripts = {"start": start, "build": " && ".join([*installs, f"npm --prefix {front} run build"])}
        files |= {"package.json": package(scripts=scripts), "Procfile": "web: npm start\n"}
    elif shape.startswith("root"):
        files.setdefault("package.json", package("prettier"))
        railway = json.dumps({"deploy": {"startCommand": start}})
        files |= chance.choice([{"Procfile": f"web: {start}\n"}, {"railway.json": railway}])
    return Drawn(files, shape, server, variable, calls, engine, dialect)


def _draw_pages(
    chance: random.Random, variable: str, prefix: str, calls: Mapping[str, str], *, is_next: bool
) -> dict[str, str]:
    files, laptop = {}, f"http://localhost:{PORT}{prefix}"
    default = chance.choice([laptop, "/only-for-the-development-proxy", None])
    if variable and (default != laptop or chance.random() < 0.5):
        files[chance.choice([".env", ".env.example"])] = f"{variable}={laptop}\n"
    base = f"{'process' if is_next else 'import.meta'}.env.{variable}" + (f' || "{default}"' if default else "")
    code = "\n".join(f"fetch(`${{{base}}}{call}`);" if variable else f'fetch("{call}");' for call in calls)
    if is_next:
        scripts = {"build": "next build", "start": "next start"}
        return files | {"package.json": package("next=16", scripts=scripts), "app/page.js": code}
    return files | {
        "package.json": package("vite=7", scripts={"build": "vite build"}),
        "index.html": '<script type="module" src="/src/main.js"></script>',
        "src/main.js": code,
    }


def _draw_server(
    chance: random.Random, calls: Mapping[str, str], engine: str, dialect: str, served: str
) -> dict[str, str]:
    lines = [
        "app.use(cors({origin: process.env.FRONTEND_URL}));",
        *(f'app.get("{one}", list);' for one in calls.values()),
    ]
    if served:
        lines.append(f'app.use(express.static(path.join(root, "{served}/dist")));')
    packages, files = ["express=5", "cors"], {}
    if engine:
        packages.append(_DRIVERS[engine])
        lines.append('open("data/shop.db"); // sqlite' if engine == "sqlite" else "connect(process.env.DATABASE_URL);")
    if engine not in ("", "sqlite") and chance.random() < 0.5:
        files[".env.example"] = "LOCAL_DATABASE=sqlite:///laptop.db\n"
        lines.append("const onLaptop = process.env.LOCAL_DATABASE; // sqlite")
    if dialect:
        packages.append("drizzle-kit=0.31")
        url = '"data/shop.db"' if dialect == "sqlite" else "process.env.DATABASE_URL"
        files["drizzle.config.js"] = (
            f'export default {{dialect: "{_DIALECTS[dialect]}", dbCredentials: {{url: {url}}}}};'
        )
    return files | {
        "package.json": package(*packages, scripts={"start": "node index.js"}),
        "index.js": "\n".join([*lines, "app.listen(process.env.PORT);"]),
    }
