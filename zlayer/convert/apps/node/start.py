"""Finds the commands that start an app for Node.js, or else the folder of its static site."""

import re
from collections.abc import Iterator
from typing import NamedTuple

from zlayer.convert.apps.findings import (
    RELEASE,
    WEB,
    Declared,
    Processes,
    Site,
    command_of,
    describe_development_server,
    with_process,
    without_web,
)
from zlayer.convert.apps.node.frameworks import Framework
from zlayer.convert.apps.node.package_json import FILE, Package
from zlayer.convert.apps.project import Project, check_plain, find
from zlayer.errors import InvalidError

_DEVELOPMENT = re.compile(
    r"\b((next|astro|nux[ti]|remix|react-router|wrangler|gatsby|strapi) dev|(ng|webpack|vue-cli-service) serve"
    r"|(react-scripts|craco|react-app-rewired|docusaurus|expo) start|webpack-dev-server|live-server|astro preview"
    r"|eleventy.* --serve|NODE_ENV=dev|parcel(?! build)(?!\S)"
    r"|(?<![./-])(vite|next|nuxt)( +(dev|serve|preview|-)| *($|[&\"])))",
    re.MULTILINE,
)
LISTENS = r"\.listen\(|\bserve\("
_SERVED_BY_BUN = r"^export default (app\b|\{[^}]*\bfetch\b)"
_OTHER_ADAPTER = r"""["'](@sveltejs/adapter-(?!node|static)\w+|@astrojs/(?:vercel|netlify|cloudflare))"""
_STARTS_SERVER = r"\b(app|server)\.listen\(|\.listen\([ {]*(\d|port|PORT|process)|\bexpress\(\)"
_HASHED_FOLDERS = {"vite": "assets", "astro": "_astro", "next": "_next/static"}  # by framework


class Start(NamedTuple):
    """How an app serves. `site`: the output folder of a static site."""

    processes: Processes
    site: str
    warnings: tuple[str, ...]


def find_start(
    project: Project, declared: Declared, package: Package, framework: Framework, run: str, bot: str
) -> Start:
    """Return the processes or the site. `run`: the command that runs scripts. `bot`: see `find_bot`.

    Raises InvalidError.
    """
    processes, site, warnings = _run_by(run, declared.processes, package), declared.site, []
    if _is_for_development(project, package, command_of(processes, WEB)):
        warnings.append(describe_development_server(processes[WEB]))
        processes = without_web(processes)
    _check_adapter(project, framework)
    if framework.package == "next" and project.locate(r"""output: *["']export""", r"^next\.config"):
        site = project.find(r"""distDir: *["']([^"']+)""", r"^next\.config") or "out"
    if not site and WEB not in processes and not _is_only_worker(processes, package):
        stays_private = project.is_established and bool(processes.keys() - {RELEASE})
        for command, origin in _list_commands(project, package, framework, run, stays_private=stays_private):
            processes = with_process(processes, WEB, command, origin)
        if WEB not in processes and package.build_script and framework.site:
            site = _find_output(project, framework)
        elif not processes.keys() - {RELEASE} and not framework.package and (file := _find_main(project, package, bot)):
            processes = with_process(processes, WEB, _run_file(file, run), file)
    return Start(processes, site, tuple(warnings))


def describe_site(project: Project, start: Start, framework: Framework) -> Site:
    """Return the site with its fields. Raises InvalidError."""
    folder = check_plain(start.site.removeprefix("../").removeprefix("./"), "the build's output folder")
    if not folder.strip("./") or start.processes:
        raise InvalidError("the site needs its own output folder, and no processes", fix="write a Dockerfile")
    fields: dict[str, object] = {}
    fallback = project.find(r"""fallback: *["']([\w.]+)""", r"^svelte\.config")
    if framework.is_single_page or fallback:
        fields["fallback"] = f"/{fallback or 'index.html'}"
    hashed = _HASHED_FOLDERS.get(framework.package)
    if hashed and not project.match(f"^public/{hashed}/") and not project.locate("FileNames|assetsDir", "config"):
        fields["immutable"] = [f"/{hashed}"]
    return Site(folder, fields)


def check_site(project: Project) -> Iterator[str]:
    """Yield warnings about a static site."""
    if file := project.locate(r"""\bbase(?:Path|Url)?:.*["'](/\w|http)""", r"^\w+\.config"):
        yield f"`base` in {file} makes pages load their scripts from another address. Try: remove it"
    if file := project.locate(_STARTS_SERVER):
        yield f"the server in {file} is not started. Try: write `web: COMMAND` in a file called Procfile"


def find_port(project: Project, package: Package, processes: Processes) -> int:
    """Return the port that the command or the code names, or the usual one."""
    commands = package.expand(command_of(processes, WEB))
    listening = project.code.get(project.locate(LISTENS), "")
    literal = find(r"(?:\.listen\(\s*(?:\{\s*port: *)?|\b(?:port|PORT)(?:: number)? *= *)(\d{2,5})\b", listening)
    return int(find(r"(?:--port[ =]|-[pl] |\bPORT=)(\d{2,5})\b", commands) or literal or 3000)


def _run_by(run: str, processes: Processes, package: Package) -> Processes:
    """Yarn 1 and pnpm do not pass signals on, and may not be installed."""
    changed = dict(processes)
    for name, process in processes.items():
        if (script := find(r"^(?:yarn|pnpm) (?:run )?([\w:-]+)$", process.command)) in package.scripts:
            changed[name] = process._replace(command=f"{run} {script}")
    return changed


def _is_for_development(project: Project, package: Package, command: str) -> bool:
    return _DEVELOPMENT.search(project.with_scripts(package.expand(command))) is not None


def _check_adapter(project: Project, framework: Framework) -> None:
    adapter = project.find(_OTHER_ADAPTER, "config")
    if adapter and not framework.server and (adapter.startswith("@svelte") or project.locate("adapter:", "config")):
        wanted = "@sveltejs/adapter-node" if "svelte" in adapter else "@astrojs/node"
        raise InvalidError(f"{adapter} builds for another host", fix=f"install {wanted}, and import that in its place")


def _is_only_worker(processes: Processes, package: Package) -> bool:
    """Return whether a declared process runs the app's start script."""
    declared = [package.expand(process.command).split("\n")[-1] for process in processes.values()]
    return any(script in declared for script in package.start_scripts.values())


def _list_commands(
    project: Project, package: Package, framework: Framework, run: str, *, stays_private: bool
) -> Iterator[tuple[str, str]]:
    """Yield the commands that may start the server, each with its origin, the best first. `stays_private`: the app's
    workers are deployed already, so only the commands that 0.5.0 knew may add a public service."""
    for name, script in package.start_scripts.items():
        watched = find(r"^nodemon\b[^&|;]*? ([\w./-]+(?<!\.ts))$", script.strip())
        if watched and "--exec" not in script:
            yield f"node {watched}", f"{FILE}, without nodemon"
        elif script != "nodemon" and not _is_for_development(project, package, script):
            yield f"{run} {name}", FILE
    if package.build_script:
        yield framework.server, framework.package
    is_bun = run == "bun run"
    files = rf"^({re.escape(str(package.main))}|(src/)?(server|index|app|main)\.[cm]?[jt]s)$"
    # The entry of a site may export its `app`, too, as in Svelte's template
    may_be_server = not (framework.site or stays_private)
    main = project.locate(f"{LISTENS}|{_SERVED_BY_BUN}" if is_bun and may_be_server else LISTENS, files)
    if main and (is_bun or not main.endswith("ts")):
        yield _run_file(main, run), main
    elif main and "tsx" in package.versions and may_be_server:
        yield f"tsx {check_plain(main, FILE)}", main


def _find_main(project: Project, package: Package, bot: str) -> str:
    """Return the script of a program that shows no server. Its first start shows whether it listens on a port."""
    scripts = (name for name in (str(package.main).removeprefix("./"), bot) if re.search(r"\.[cm]?js$", name))
    return next((name for name in scripts if name in project.code), "")


def _run_file(file: str, run: str) -> str:
    return f"{'bun' if run == 'bun run' else 'node'} {check_plain(file, FILE)}"


def _find_output(project: Project, framework: Framework) -> str:
    if angular := project.read("angular.json"):
        output = find(r'"(?:outputPath|base)": *"([^"]+)', angular)
        output = output or "dist/" + find(r'"projects":\s*\{\s*"([^"]+)', angular)
        return f"{output}/browser" if ':application"' in angular else output
    named = r"""\b(?:outDir|output): *["'](?!static|server)([^"']+)"""
    return project.find(named, r"^(vite|astro|eleventy)\.config") or framework.site
