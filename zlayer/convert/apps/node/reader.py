"""How an app for Node.js is installed, built and started."""

import re

from msgspec.structs import replace

from zlayer.convert.apps.findings import WEB, Declared, Runtime
from zlayer.convert.apps.node.frameworks import VARIABLES, find_framework
from zlayer.convert.apps.node.package_json import FILE, Package
from zlayer.convert.apps.node.recipe import write_recipe
from zlayer.convert.apps.node.start import check_site, describe_site, find_port, find_start
from zlayer.convert.apps.node.tables import find_release
from zlayer.convert.apps.node.tools import choose_manager, find_major
from zlayer.convert.apps.project import Project
from zlayer.errors import InvalidError

_VERSION = "NODE_VERSION"


def read(project: Project, declared: Declared) -> Runtime:
    """Return how the app is built and started. Raises InvalidError."""
    package = project.decode(FILE, Package)
    providers = project.search(r'provider *= *"(\w+)"', r"\.prisma$")
    packages = {*package.versions, *(f"prisma:{match[1]}" for _, match in providers)}
    framework, members = find_framework(packages), _list_members(project, package)
    major, origin = find_major(project, package, declared.env)
    manager = choose_manager(project, package)
    recipe = write_recipe(project, package, manager, major, is_workspace=bool(members))
    start = find_start(project, declared, package, framework, manager.run)
    if members and not start.site and not start.processes:
        fix = "write the command of one app in a file called Procfile, such as `web: cd FOLDER && npm start`"
        raise InvalidError(f"the workspace has no `start` script, and several packages: {', '.join(members)}", fix=fix)
    runtime = Runtime(
        title=f"{framework.title} on Node.js {major} ({origin})",
        packages=packages,
        recipe=recipe,
        port=find_port(project, package, start.processes),
        processes=start.processes,
        env={name: value for name, value in declared.env.items() if name != _VERSION},
        wanted=declared.wanted - {_VERSION},
        storage=declared.storage,
        is_bundled=bool(package.build_script),
        has_web_framework=bool(framework.package),
        warnings=(*manager.warnings, *start.warnings),
    )
    if not start.site:
        return _complete_server(project, package, runtime)
    site = describe_site(project, start, framework)
    return replace(runtime, site=site, warnings=(*runtime.warnings, *check_site(project)))


def _list_members(project: Project, package: Package) -> list[str]:
    if not (re.search(r"(?m)^packages:", project.read("pnpm-workspace.yaml")) or package.workspaces):
        return []
    return [name.removesuffix(f"/{FILE}") for name in project.match(r"/package\.json$")]


def _complete_server(project: Project, package: Package, runtime: Runtime) -> Runtime:
    recipe, env = runtime.recipe, dict(runtime.env)
    commands = package.expand("\n".join(process.command for process in runtime.processes.values()))
    if re.search(r"--env-file[= ]\.env\b|env-cmd", commands) or project.locate(r"loadEnvFile\("):
        recipe = replace(recipe, build=(*recipe.build, "touch .env"))  # these readers fail without the file
    for name, variables in VARIABLES.items():
        if name in runtime.packages and WEB in runtime.processes:
            env |= variables
    processes, warnings = find_release(project, runtime.packages, runtime.processes)
    return replace(runtime, recipe=recipe, env=env, processes=processes, warnings=(*runtime.warnings, *warnings))
