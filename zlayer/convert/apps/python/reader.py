"""How an app for Python is installed and started."""

import re
import shlex
from collections.abc import Iterator, Set

from zlayer.convert.apps.bots import find_bot, run_as_bot
from zlayer.convert.apps.findings import (
    COPY,
    RELEASE,
    WEB,
    Declared,
    Processes,
    Recipe,
    Runtime,
    command_of,
    describe_development_server,
    with_process,
    without_web,
)
from zlayer.convert.apps.project import Project, check_plain, find
from zlayer.convert.apps.python.breaking_releases import breaks_with_root_path, list_limits
from zlayer.convert.apps.python.django import Django, read_django
from zlayer.convert.apps.python.packages import (
    Pyproject,
    Requirements,
    find_version,
    list_indirect,
    name_images,
    read_requirements,
)
from zlayer.convert.apps.python.servers import Server, find_script, find_server, is_development_server
from zlayer.convert.apps.system_packages import OF_OLD_PYTHON, list_headers, list_libraries
from zlayer.errors import InvalidError

_VERSION = "PYTHON_VERSION"
_CACHE = "/var/cache/packages"  # the builder keeps this folder between builds
_INSTALL_UV = "RUN /usr/local/bin/python -m pip install --no-cache-dir --user uv"
_FOR_LAPTOPS = re.compile(r"\b(?:poetry|pipenv|uv) run (?!-)| --reload(?!\S)")
_DEBUGGER = r"^\S.*(DebuggedApplication\(|(FastAPI|Starlette|Litestar)\([^)]{0,500}debug=True)"


def read(project: Project, declared: Declared) -> Runtime:
    """Return how the app is built and started. Raises InvalidError."""
    requirements = read_requirements(project)
    packages, warnings = requirements.packages, [*requirements.warnings]
    bot = find_bot(project, packages)
    processes: Processes = {
        name: process._replace(command=_FOR_LAPTOPS.sub("", process.command))
        for name, process in declared.processes.items()
    }
    # A bot often starts Flask in a thread, only to keep a free host awake
    if not bot and is_development_server(project, packages, command_of(processes, WEB)):
        warnings.append(describe_development_server(processes[WEB]))
        processes = without_web(processes)
    django = read_django(project, requirements, declared, processes)
    server = _find_program(project, packages, processes, bot) if django is None else django.server
    if project.select("alembic.ini") and project.match(r"versions/.*\.py$"):
        server = server._replace(
            processes=with_process(server.processes, RELEASE, "alembic upgrade head", "alembic.ini")
        )
    if file := project.locate(_DEBUGGER):
        raise InvalidError(f"{file} would show a debugger to visitors", fix="turn it on only by a variable")
    version, origin = find_version(project, requirements, declared)
    web, env = project.with_scripts(command_of(server.processes, WEB)), declared.env if django is None else django.env
    return Runtime(
        title=f"{server.title or 'an app'} on Python {version} ({origin})",
        packages=packages,
        recipe=_write_recipe(project, requirements, version, server, django),
        port=int(find(r"(?:port[ =]|(?:-b|--bind)[ =]\S*:)(\d{2,5})\b", web) or 8000),
        processes=server.processes,
        env={name: value for name, value in env.items() if name != _VERSION},
        wanted=declared.wanted - {_VERSION},
        storage=declared.storage if django is None else django.storage,
        has_web_framework=bool(server.title),
        is_bot=bool(bot),
        breaks_with_root_path=breaks_with_root_path(project, requirements),
        commands=project.with_scripts("\n".join(process.command for process in server.processes.values())),
        settings="" if django is None else django.settings,
        warnings=(
            *warnings,
            *(django.warnings if django is not None else ()),
            *_warn(project, packages, server.processes),
        ),
    )


def _find_program(project: Project, packages: Set[str], processes: Processes, bot: str) -> Server:
    server, script = find_server(project, packages, processes), find_script(project, bot)
    is_declared = bool(processes.keys() - {RELEASE})
    if bot and server.title in ("", "Flask", "Bottle"):
        if not is_declared:
            processes = with_process(processes, WEB, f"python {check_plain(script, script)}", script)
        has_port = is_declared and bool(server.title or project.locate(r"\bPORT\b"))
        return Server("", server.root, run_as_bot(processes, has_port=has_port))
    if bot:
        return server._replace(processes=run_as_bot(server.processes, has_port=True))
    if script and not (server.title or is_declared):  # its first start shows whether it listens on a port
        return server._replace(processes=with_process(processes, WEB, f"python {script}", script))
    return server


def _warn(project: Project, packages: Set[str], processes: Processes) -> Iterator[str]:
    if {"celery", "rq", "dramatiq"} & packages and not processes.keys() - {WEB, RELEASE}:
        yield "the app has a task queue, but no worker. Try: write `worker: COMMAND` in a Procfile"
    if '"build"' in project.read("package.json"):
        yield "the build script of package.json is not run. Try: add a stage for it to zlayer.Dockerfile"


def _write_recipe(
    project: Project, requirements: Requirements, version: str, server: Server, django: Django | None
) -> Recipe:
    web = project.with_scripts(command_of(server.processes, WEB))
    commands = " ".join([web, *(process.command for process in server.processes.values())])
    files, install, meta = requirements.files, requirements.command, requirements.meta
    inner = f"{server.root}/pyproject.toml"
    if files and requirements.lock == "requirements.txt" and project.decode(inner, Pyproject).project.dependencies:
        files, install = [*files, inner], f"uv pip install -r {inner} && {install}"  # the pins come last, and win
    undeclared = _list_undeclared(requirements, commands, version, is_django=django is not None)
    if extra := [*undeclared, *list_limits(requirements)]:
        install += f" && uv pip install {shlex.join(extra)}"
    copies = [f"{COPY} {' '.join(name for name in files if '/' not in name) or '.'} ./"]
    copies += [f"{COPY} {name} {name}" for name in files if "/" in name]
    build = () if django is None else django.build
    if {*meta.project.scripts, *meta.tool.poetry.scripts} & {*commands.split()}:
        build = ("uv pip install --no-cache --no-deps -e .", *build)
    variables = f"FORWARDED_ALLOW_IPS=* PYTHONUNBUFFERED=1 PYTHONPATH={_list_import_folders(project, server.root)}"
    if django is not None:
        variables += " DJANGO_SETTINGS_MODULE=zlayer_settings"
    if "uv run" in commands:
        variables += " UV_PROJECT_ENVIRONMENT=/venv UV_NO_SYNC=1"
    base, full_base = name_images(version)
    needs_uv = any(step.startswith("uv ") for step in build) or "uv run" in commands
    indirect = list_indirect(project, requirements) | requirements.packages
    return Recipe(
        base=base,
        full_base=full_base,
        libraries=list_libraries(indirect, frozenset()) | set(OF_OLD_PYTHON if version == "3.8" else ()),
        headers=list_headers(indirect),
        setup=("RUN useradd -m -u 1000 app && install -d -o app /venv",),
        env=(
            "ENV VIRTUAL_ENV=/venv PATH=/venv/bin:/home/app/.local/bin:$PATH UV_COMPILE_BYTECODE=1 "
            "UV_PYTHON_DOWNLOADS=never",
        ),
        install=(
            _INSTALL_UV,
            "# Packages come before the source, so that a changed line installs nothing",
            *copies,
            f"RUN --mount=type=cache,target={_CACHE},uid=1000,gid=1000 \\\n    "
            f"export UV_CACHE_DIR={_CACHE}/uv POETRY_CACHE_DIR={_CACHE}/poetry UV_LINK_MODE=copy \\\n"
            f" && python -m venv --without-pip /venv && {install}",
        ),
        installed="/venv",
        after_install=(
            *([_INSTALL_UV] if needs_uv else []),
            "# Only the proxy reaches the server, which can therefore trust X-Forwarded-For",
            f"ENV {variables}",
        ),
        build=build,
        user_home="/home/app",
    )


def _list_undeclared(requirements: Requirements, commands: str, version: str, *, is_django: bool) -> list[str]:
    """Return the packages that the app needs in production, but does not name."""
    needed = {*re.findall(r"\b(?:gunicorn|uvicorn)\b", commands)}
    if is_django:
        needed.add("whitenoise")
    is_old = int(version[2:]) < 12 or re.search(r"gunicorn==(19|20)", "".join(requirements.lines))
    if is_old and "setuptools" not in requirements.packages:
        needed.add("setuptools<80")  # old packages import its pkg_resources, and do not declare that
    return sorted(needed - requirements.packages)


def _list_import_folders(project: Project, root: str) -> str:
    folders = ["", root, "src"] if project.match(r"^src/\w+/__init__\.py") else ["", root]
    paths = (f"{project.home}/{folder}".rstrip("/") for folder in dict.fromkeys(folders))
    return ":".join(check_plain(path, "the app's folder") for path in paths)
