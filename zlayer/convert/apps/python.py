"""How an app for Python is installed and started."""

import posixpath
import re
import shlex
from typing import Any

import msgspec

from zlayer.convert.apps.django import read_django
from zlayer.convert.apps.project import COPY, RELEASE, WEB, App, Project, check_plain, find
from zlayer.convert.apps.versions import choose_version
from zlayer.errors import InvalidError

# Each version with the first year whose pinned packages have wheels for it
_YEARS = {"3.13": 2025, "3.12": 2024, "3.11": 2023, "3.10": 2022, "3.9": 2021, "3.8": 0}
_POETRY = "uvx poetry install --only main --no-root --no-cache --compile"
_INSTALLS = {  # by the first file that exists
    "uv.lock": "UV_PROJECT_ENVIRONMENT=/venv uv sync --frozen --no-dev --no-install-project",
    "poetry.lock": _POETRY,
    "requirements.txt": "uv pip install -r requirements.txt",
    "Pipfile.lock": "uvx pipenv requirements >/tmp/pins && uv pip install -r /tmp/pins",
    "pyproject.toml": "uv pip install -r pyproject.toml",
    "Pipfile": "uvx pipenv install --skip-lock",
}
_UVICORN, _GUNICORN = "uvicorn {} --host 0.0.0.0 --port $PORT", "gunicorn --threads 4 {}"
_SERVERS = {  # by the class of the app
    **dict.fromkeys(("FastAPI", "Litestar", "Starlette", "Quart"), _UVICORN),
    **dict.fromkeys(("Flask", "Bottle"), _GUNICORN),
}
_STREAMLIT = "--server.port $PORT --server.headless true --client.showErrorDetails false"
_DEVELOPMENT = re.compile(r"manage\.py runserver|\bflask\b[^&;\n]* run\b|fastapi dev")


class _Table(msgspec.Struct, rename="kebab"):
    """`project` or `tool.poetry`."""

    dependencies: list[str] | dict[str, Any] = []
    requires_python: str = ""
    scripts: dict[str, Any] = {}


class _Tools(msgspec.Struct):
    poetry: _Table = msgspec.field(default_factory=_Table)


class _Pyproject(msgspec.Struct):
    project: _Table = msgspec.field(default_factory=_Table)
    tool: _Tools = msgspec.field(default_factory=_Tools)
    packages: dict[str, Any] = {}  # of a Pipfile


def read_python(project: Project, app: App) -> None:
    """Fill the app. Raises InvalidError."""
    project.load_code(r"\.py$", app)
    meta, app.lock = project.decode("pyproject.toml", _Pyproject), project.select(*_INSTALLS)[0]
    files, lines = _read_requirements(project, app, meta)
    for line in lines:  # extras count, too: celery[redis]
        app.packages |= {*re.findall(r"[\w.-]+", find(r"^\s*(\w[\w.-]*(?:\[.*?\])?)", line).lower().replace("_", "-"))}
    app.packages |= {"git"} if "git+" in "".join(lines) else set()
    for name, command in app.processes.items():
        app.processes[name] = re.sub(r"\b(?:poetry|pipenv|uv) run (?!-)| --reload(?!\S)", "", command)
    declared = project.with_scripts(app.processes.get(WEB, ""))
    module = find(r"python[\d.]* (?:-[um] )*(?:\./)?(\S+)", declared).removesuffix(".py").replace(".", "/")
    script = project.code.get(f"{module}.py") or project.code.get(f"{module}/__main__.py", "")
    has_werkzeug = any(name.startswith(("flask", "dash", "werkzeug")) for name in app.packages)
    if _DEVELOPMENT.search(declared) or (
        has_werkzeug and re.search(r"(?<!uvicorn)(?<!asyncio)\.run(_server)?\(", script)
    ):
        app.drop_development_server()
    title, root = ("Django", root) if (root := read_django(project, app)) is not None else _find_server(project, app)
    if project.select("alembic.ini") and project.match(r"versions/.*\.py$"):
        app.add_process(RELEASE, "alembic upgrade head", "alembic.ini")
    if file := project.locate(r"^\S.*(DebuggedApplication\(|(FastAPI|Starlette|Litestar)\([^)]{0,500}debug=True)"):
        raise InvalidError(f"{file} would show a debugger to visitors", fix="turn it on only by a variable")
    version, origin = _find_version(project, app, meta, is_pinned="lock" in app.lock or "==" in "".join(lines))
    app.base, app.title = f"python:{version}-slim", f"{title} on Python {version} ({origin})"
    app.has_web_framework = title != "an app"
    web = project.with_scripts(app.processes.get(WEB, ""))
    app.port = int(find(r"(?:port[ =]|(?:-b|--bind)[ =]\S*:)(\d{2,5})\b", web) or 8000)
    commands = " ".join([web, *app.processes.values()])
    extra = {*re.findall(r"\b(?:gunicorn|uvicorn)\b", commands), *["whitenoise"] * bool(app.settings)} - app.packages
    if "setuptools" not in app.packages and (int(version[2:]) < 12 or re.search(r"gunicorn==(19|20)", "".join(lines))):
        extra.add("setuptools<80")  # old packages import its pkg_resources, and do not declare that
    if {*meta.project.scripts, *meta.tool.poetry.scripts} & {*commands.split()}:
        app.build.insert(0, "uv pip install --no-deps -e .")
    if {"celery", "rq", "dramatiq"} & app.packages and not app.processes.keys() - {WEB, RELEASE}:
        app.warnings.append("the app has a task queue, but no worker. Try: write `worker: COMMAND` in a Procfile")
    if '"build"' in project.read("package.json"):
        app.warnings.append("the build script of package.json is not run. Try: add a stage for it to zlayer.Dockerfile")
    install = _POETRY if app.lock == "pyproject.toml" and meta.tool.poetry.dependencies else _INSTALLS[app.lock]
    inner = f"{root}/pyproject.toml"
    if files and app.lock == "requirements.txt" and project.decode(inner, _Pyproject).project.dependencies:
        files, install = [*files, inner], f"uv pip install -r {inner} && {install}"  # the pins come last, and win
    roots = dict.fromkeys(["", root, "src" * bool(project.match(r"^src/\w+/__init__\.py"))])
    path = ":".join(check_plain(f"/app/{folder}".rstrip("/"), "the app's folder") for folder in roots)
    copies = [f"{COPY} {name} {name}" for name in files if "/" in name]
    app.setup = ["RUN pip install --no-cache-dir uv && useradd -m -u 1000 app && install -d -o app /venv"]
    app.install = [
        "ENV VIRTUAL_ENV=/venv PATH=/venv/bin:$PATH UV_NO_CACHE=1 UV_COMPILE_BYTECODE=1 UV_PYTHON_DOWNLOADS=never",
        "",
        "# Packages come before the source, so that a changed line installs nothing",
        *([f"{COPY} {' '.join(name for name in files if '/' not in name)} ./", *copies] if files else [f"{COPY} . ./"]),
        f"RUN python -m venv --without-pip /venv && {install}"
        + f" && uv pip install {shlex.join(sorted(extra))}" * bool(extra),
        "# Only the proxy reaches the server, which can therefore trust X-Forwarded-For",
        f"ENV FORWARDED_ALLOW_IPS=* PYTHONUNBUFFERED=1 PYTHONPATH={path}"
        + " DJANGO_SETTINGS_MODULE=zlayer_settings" * bool(app.settings)
        + " UV_PROJECT_ENVIRONMENT=/venv UV_NO_SYNC=1" * ("uv run" in commands),
    ]


def _read_requirements(project: Project, app: App, meta: _Pyproject) -> tuple[list[str], list[str]]:
    """Return the files that the installation reads (none: the whole source), and a line for each package."""
    declared = [*meta.project.dependencies, *meta.tool.poetry.dependencies]
    if app.lock.startswith("Pipfile"):
        return project.select("Pipfile", "Pipfile.lock"), [*project.decode("Pipfile", _Pyproject).packages]
    if app.lock != "requirements.txt":
        is_local = bool(re.search(r"[{,] *(path|workspace) *=|dynamic *=", project.read("pyproject.toml")))
        return [] if is_local else sorted({"pyproject.toml", app.lock}), declared
    files, lines = [app.lock], list[str]()
    for file in files:  # the loop appends
        lines += (text := project.read(file)).split("\n")
        for name in re.findall(r"(?m)^(?:-[rc]|--requirement|--constraint)[ =]*(\S+)", text):
            path = check_plain(posixpath.normpath(posixpath.join(posixpath.dirname(file), name)), file)
            files += [path] * (path not in files and path in project.names)
    is_local = any(re.match(r"(-e +)?(\.|file:)", line) for line in lines)
    return ([], lines + declared) if is_local else (files, lines)


def _find_version(project: Project, app: App, meta: _Pyproject, *, is_pinned: bool) -> tuple[str, str]:
    files = (".python-version", "runtime.txt", "Pipfile", ".venv/pyvenv.cfg", "venv/pyvenv.cfg")
    wishes = {"PYTHON_VERSION": app.env.pop("PYTHON_VERSION", "")} | {name: project.read(name) for name in files}
    app.wanted.discard("PYTHON_VERSION")
    for origin, text in wishes.items():
        if version := find(r'(?i)^[ \t]*(?:c?python-|(?:python_)?version\w* = "?)?(3\.\d\d?)', text):
            return (version, origin) if int(version[2:]) >= 8 else ("3.8", f"the oldest for uv; {origin} has {version}")
    year, poetry = project.find_year(app.lock) if is_pinned else 0, meta.tool.poetry.dependencies
    wish = meta.project.requires_python or (str(poetry.get("python", "")) if isinstance(poetry, dict) else "")
    tags = [*(tag for tag, first in _YEARS.items() if not year or first <= year), *reversed(_YEARS), "3.14"]
    origin = f"{app.lock} is from {year}" if year else "pyproject.toml" if wish else "the default"
    return choose_version(wish, tags, "pyproject.toml"), origin


def _find_server(project: Project, app: App) -> tuple[str, str]:
    """Add the web process, and return the framework and the folder at which the app's imports start."""
    for title, command in _SERVERS.items():
        if not project.locate(rf"\b{title}\("):
            continue
        made = rf"^(\w+)(?: *: *\w+)? *= *(?:\w+\.)?(?:{title}|(?:create|make|get|init|build)_app\w*)\("
        factory = r"^def ((?:create|make)_app)\((?:\)|[^,)]*=)"
        for file, match in (*project.search(made), *project.search(factory)):
            root, module = _find_module(project, file)
            target = named = f"{module}:{match[1]}"
            if match[0].startswith("def "):
                target = f"--factory {named}" if command == _UVICORN else f"'{named}()'"
            app.add_process(WEB, command.format(target), file)
            if "flask-migrate" in app.packages and project.match(r"^migrations/versions/"):
                app.add_process(RELEASE, f"env FLASK_APP={named} flask db upgrade", "flask-migrate")
            elif code := _create_tables(project, file):
                context = f"m.{target.strip(chr(39)).partition(':')[2]}.app_context().push(); " * (title == "Flask")
                app.add_process(RELEASE, f"python -c 'import {module} as m; {context}{code}'", file)
            return title, root
    pages = [file for file, _ in project.search(r"^import streamlit")]
    for page in sorted(pages, key=lambda file: not re.search(r"(?i)(app|main|home|hello)\.py", file))[:1]:
        app.add_process(WEB, f"streamlit run {shlex.quote(page)} {_STREAMLIT}", page)
    return "Streamlit" if pages else "an app", ""


def _create_tables(project: Project, main: str) -> str:
    """Return code that adds the missing tables of an app without migrations, whose module is `m`; or nothing."""
    # gunicorn does not run the block below `if __name__ == "__main__"`
    if project.locate(r"\bFlask\(") and (
        call := find(r"__main__[\s\S]*?\b(\w+\.create_all|init_db)\(\)", project.code[main])
    ):
        is_safe = call.endswith("create_all") or not project.locate("(?i)drop[ _](table|all)|executescript")
        return f"m.{call}()" * is_safe
    if project.match(r"versions/.*\.py$") or project.locate(r"\.create_all\((app.*)?\)|lifespan *=|on_event"):
        return ""  # the app may create them, and add its first rows only then
    for file, match in project.search(r"^(\w+) *= *SQLAlchemy\("):
        return f"import {_find_module(project, file)[1]} as d; d.{match[1]}.create_all()"
    for file, match in project.search(r"^(\w+) *= *create_engine\(") if project.locate(r"\btable=True") else ():
        module = _find_module(project, file)[1]
        return f"import sqlmodel, {module} as d; sqlmodel.SQLModel.metadata.create_all(d.{match[1]})"
    return ""


def _find_module(project: Project, file: str) -> tuple[str, str]:
    """Return the folder from which the code imports its own modules, and the file's name from there."""
    parts = check_plain(file, file).removesuffix(".py").removesuffix("/__init__").split("/")
    imported = (at for at, part in enumerate(parts) if project.locate(rf"^ *(from|import) {re.escape(part)}\b"))
    start = next(imported, 0 if re.search(r"(?m)^from \.", project.code[file]) else len(parts) - 1)
    return "/".join(parts[:start]), ".".join(parts[start:])
