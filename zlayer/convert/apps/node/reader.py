"""How an app for Node.js is installed, built and started."""

import posixpath
import re
from collections.abc import Iterator, Set

from msgspec.structs import replace

from zlayer.convert.apps.bots import find_bot, run_as_bot
from zlayer.convert.apps.findings import WEB, Declared, Runtime
from zlayer.convert.apps.languages import BY_MARKER, why_not_deployed
from zlayer.convert.apps.node.frameworks import VARIABLES, check_version, find_framework
from zlayer.convert.apps.node.package_json import FILE, Package, list_local_packages
from zlayer.convert.apps.node.recipe import write_recipe
from zlayer.convert.apps.node.start import LISTENS, check_site, describe_site, find_port, find_start
from zlayer.convert.apps.node.tables import find_tables, with_locked_prisma
from zlayer.convert.apps.node.tools import choose_manager, find_major
from zlayer.convert.apps.project import Project

_VERSION = "NODE_VERSION"
_ON_VITE = frozenset({"@tanstack/react-start", "@solidjs/start"})  # their servers render pages, and have no row
# An app may import these although only another package, or the package.json of a folder, names them
_DRIVERS = "pg|postgres|mysql2|ioredis|redis|mongoose|mongodb"
_IMPORTED = rf"""(?:from|require\() *["']({_DRIVERS}|puppeteer)(?:/promise)?["']"""


def read(project: Project, declared: Declared) -> Runtime:
    """Return how the app is built and started. Raises InvalidError."""
    package, top = project.decode(FILE, Package), project.root if project.is_member else project
    framework, top_package = find_framework(package.versions), top.decode(FILE, Package)
    local = list_local_packages(project, package)
    _load_local_code(project, local.keys())
    packages = {
        *package.versions,
        *(name for one in local.values() for name in one.versions),
        *_search_packages(project),
    }
    manager, bot = choose_manager(top, top_package), find_bot(project, packages)
    package = with_locked_prisma(top, package, manager.lock)
    major, origin = find_major(top, top_package, declared, manager.lock)
    start = find_start(project, declared, package, framework, manager.run, bot)
    recipe = write_recipe(project, package, manager, major, start.processes)
    listens = bool(project.locate(LISTENS))
    processes = run_as_bot(start.processes, has_port=listens or bool(framework.server)) if bot else start.processes
    renders_pages = (framework.renders_pages and bool(framework.server)) or not _ON_VITE.isdisjoint(package.versions)
    runtime = Runtime(
        title=f"{framework.title} on Node.js {major} ({origin})",
        packages=packages,
        recipe=recipe,
        port=find_port(project, package, processes),
        processes=processes,
        env={name: value for name, value in declared.env.items() if name != _VERSION},
        wanted=declared.wanted - {_VERSION},
        storage=declared.storage,
        is_bundled=bool(package.build_script),
        has_web_framework=bool(framework.package),
        is_front_end=bool(start.site) or renders_pages,
        is_bot=bool(bot),
        listens=listens,
        commands=package.expand("\n".join([*(one.command for one in processes.values()), *recipe.build])),
        warnings=(*manager.warnings, *start.warnings, *check_version(framework, package.find_major(framework.package))),
    )
    if not start.site:
        return _complete_server(project, package, runtime)
    site = describe_site(project, start, framework)
    return replace(runtime, site=site, warnings=(*runtime.warnings, *check_site(project)))


def _load_local_code(project: Project, folders: Set[str]) -> None:
    """Let searches include the packages of the workspace that the app imports: they may read its variables."""
    for folder in folders:
        member = project.root.within(folder, is_member=True)
        member.load_code(BY_MARKER[FILE].code)
        prefix = posixpath.relpath(folder, project.folder)
        project.code |= {f"{prefix}/{name}": text for name, text in member.code.items()}


def _search_packages(project: Project) -> Iterator[str]:
    yield from (f"prisma:{match[1]}" for _, match in project.search(r'provider *= *"(\w+)"', r"\.prisma$"))
    if not project.is_established:
        yield from (match[1] for _, match in project.search(_IMPORTED))
        for file in project.match(rf"/{FILE}$"):  # Knex and Sequelize import their driver themselves
            if not why_not_deployed(posixpath.dirname(file)):
                yield from re.findall(rf'"({_DRIVERS})" *:', project.read_start(file))


def _complete_server(project: Project, package: Package, runtime: Runtime) -> Runtime:
    recipe, env = runtime.recipe, dict(runtime.env)
    commands = package.expand("\n".join(process.command for process in runtime.processes.values()))
    if re.search(r"--env-file[= ]\.env\b|env-cmd", commands) or project.locate(r"loadEnvFile\("):
        recipe = replace(recipe, build=(*recipe.build, "touch .env"))  # these readers fail without the file
    for name, variables in VARIABLES.items():
        if name in package.versions and WEB in runtime.processes:
            env |= variables
    tables = find_tables(project, package, runtime.processes)
    warnings = [*runtime.warnings, *tables.warnings]
    if tool := min(({"prisma", "drizzle-kit"} & runtime.packages) - package.versions.keys(), default=""):
        warnings.append(f"{tool} is in another package of the workspace, so nothing creates tables. Try: add `release`")
    if "playwright" in package.dependencies:
        warnings.append(
            "Playwright gets no browser. Try: install Debian's chromium in zlayer.Dockerfile, and name its path"
        )
    runtime = replace(runtime, processes=tables.processes, push=tables.push, schema=tables.schema)
    return replace(runtime, recipe=recipe, env=env, warnings=tuple(warnings))
