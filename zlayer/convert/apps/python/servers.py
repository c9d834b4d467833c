"""Finds the web server of an app for Python, and the command that creates its tables."""

import re
import shlex
from collections.abc import Collection
from typing import NamedTuple

from zlayer.convert.apps.findings import RELEASE, WEB, Processes, with_process
from zlayer.convert.apps.project import Project, check_plain, find

_UVICORN, _GUNICORN = "uvicorn {} --host 0.0.0.0 --port $PORT", "gunicorn --threads 4 {}"
_SERVERS = {  # by the class of the app
    **dict.fromkeys(("FastAPI", "Litestar", "Starlette", "Quart"), _UVICORN),
    **dict.fromkeys(("Flask", "Bottle"), _GUNICORN),
}
_SCRIPTS = ("main.py", "bot.py")
_STREAMLIT = "--server.port $PORT --server.headless true --client.showErrorDetails false"
_DEVELOPMENT = re.compile(r"manage\.py runserver|\bflask\b[^&;\n]* run\b|fastapi dev")


class Server(NamedTuple):
    """A framework. `root`: the folder at which the app's imports start."""

    title: str
    root: str
    processes: Processes


def is_development_server(project: Project, packages: Collection[str], command: str) -> bool:
    """Return whether a command starts the server of Django, Flask or FastAPI that is meant for a laptop."""
    lines = project.with_scripts(command)
    module = find(r"python[\d.]* (?:-[um] )*(?:\./)?(\S+)", lines).removesuffix(".py").replace(".", "/")
    script = project.code.get(f"{module}.py") or project.code.get(f"{module}/__main__.py", "")
    has_werkzeug = any(name.startswith(("flask", "dash", "werkzeug")) for name in packages)
    runs_werkzeug = has_werkzeug and re.search(r"(?<!uvicorn)(?<!asyncio)\.run(_server)?\(", script)
    return bool(_DEVELOPMENT.search(lines) or runs_werkzeug)


def find_server(project: Project, packages: Collection[str], processes: Processes) -> Server:
    """Return the framework, with WEB and RELEASE among the processes. Its title is empty if there is none."""
    for title, command in _SERVERS.items():
        if not project.locate(rf"\b{title}\("):
            continue
        made = rf"^(\w+)(?: *: *\w+)? *= *(?:\w+\.)?(?:{title}|(?:create|make|get|init|build)_app\w*)\("
        factory = r"^def ((?:create|make)_app)\((?:\)|[^,)]*=)"
        for file, match in (*project.search(made), *project.search(factory)):
            root, module = _find_module(project, file)
            target = named = f"{module}:{match[1]}"
            if is_factory := match[0].startswith("def "):
                target = f"--factory {named}" if command == _UVICORN else f"'{named}()'"
            processes = with_process(processes, WEB, command.format(target), file)
            if "flask-migrate" in packages and project.match(r"^migrations/versions/"):
                processes = with_process(processes, RELEASE, f"env FLASK_APP={named} flask db upgrade", "flask-migrate")
            elif code := _create_tables(project, file):
                if title == "Flask":
                    code = f"m.{match[1]}{'()' if is_factory else ''}.app_context().push(); {code}"
                processes = with_process(processes, RELEASE, f"python -c 'import {module} as m; {code}'", file)
            return Server(title, root, processes)
    if pages := [file for file, _ in project.search(r"^import streamlit")]:
        page = min(pages, key=lambda file: not re.search(r"(?i)(app|main|home|hello)\.py", file))
        command = f"streamlit run {shlex.quote(page)} {_STREAMLIT}"
        return Server("Streamlit", "", with_process(processes, WEB, command, page))
    return Server("", "", processes)


def find_script(project: Project, bot: str) -> str:
    """Return the file that starts a program without a web framework, or nothing. `bot`: see `find_bot`."""
    return next(iter(project.select(*_SCRIPTS, bot)), "")


def _create_tables(project: Project, main: str) -> str:
    """Return code that adds the missing tables of an app without migrations, whose module is `m`; or nothing."""
    # gunicorn does not run the block below `if __name__ == "__main__"`
    if project.locate(r"\bFlask\(") and (
        call := find(r"__main__[\s\S]*?\b(\w+\.create_all|init_db)\(\)", project.code[main])
    ):
        is_safe = call.endswith("create_all") or not project.locate("(?i)drop[ _](table|all)|executescript")
        return f"m.{call}()" if is_safe else ""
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
