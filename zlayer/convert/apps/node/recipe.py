"""How the packages of an app for Node.js are installed, and how it is built."""

import posixpath
import re
from collections.abc import Iterator

from zlayer.convert.apps.findings import COPY, Processes, Recipe
from zlayer.convert.apps.node.folders import list_folder_installs
from zlayer.convert.apps.node.package_json import FILE, Package, is_workspace, list_local_packages
from zlayer.convert.apps.node.tables import list_generators
from zlayer.convert.apps.node.tools import Manager, name_images
from zlayer.convert.apps.project import Project, check_plain, find
from zlayer.errors import InvalidError

_CACHE = "/var/cache/packages"  # the builder keeps this folder between builds
_CACHE_VARIABLES = {
    "npm": f"npm_config_cache={_CACHE}/npm",
    "pnpm": f"npm_config_store_dir={_CACHE}/pnpm pnpm_config_store_dir={_CACHE}/pnpm",  # pnpm 11 renamed it
    "yarn": f"YARN_CACHE_FOLDER={_CACHE}/yarn YARN_GLOBAL_FOLDER={_CACHE}/berry",
    "bun": f"BUN_INSTALL_CACHE_DIR={_CACHE}/bun",
}
_IMAGE_VARIABLES = {
    "next": "NEXT_TELEMETRY_DISABLED=1",
    "puppeteer": "PUPPETEER_SKIP_DOWNLOAD=1 PUPPETEER_EXECUTABLE_PATH=/usr/bin/chromium",
}
_SETTINGS_FILES = (".npmrc", ".yarnrc", ".yarnrc.yml", "pnpm-workspace.yaml", "bunfig.toml")
_SKIPPED_HOOKS = {"husky": "HUSKY=0", "cypress": "CYPRESS_INSTALL_BINARY=0"}  # what only a laptop needs, by package
_FOR_GIT = re.compile(r"[^&;]*(husky|git-hooks|lefthook|git config)[^&;]*")
_INSTALLS = re.compile(r"\bnpm (.* )?(ci|i|install)\b|\byarn (install|&&)")
_MIGRATES = re.compile(r"prisma (migrate|db push)|drizzle-kit (migrate|push)|db:migrate|migrate:latest|migration:run")
_SERVER_BUILD = re.compile(r"build[:-](server|backend)|(server|backend)[:-]build")
_COMPILES_SERVER = re.compile(rf"\b(esbuild|tsup|{_SERVER_BUILD.pattern})\b")
_COMPILES = re.compile(r"\b(rebuild|build-from-source|node-gyp|node-pre-gyp|cmake-js)\b")
_COMPILERS = frozenset({"g++", "make", "python3"})
# Next.js' other caches can change a page: `fetch-cache` has old answers, and webpack's knows a package by its version
_NEXT_CACHE = ".next/cache/turbopack"
_WITH_WEBPACK = ("react-scripts", "webpack", "@vue/cli-service")  # before 5, each hashes by MD4, which OpenSSL 3 lacks


def write_recipe(project: Project, package: Package, manager: Manager, major: int, processes: Processes) -> Recipe:
    """Return how the image is built. Raises InvalidError."""
    top = project.root if project.is_member else project  # the folder in which the packages are installed
    installed = top.decode(FILE, Package)
    needs_source = is_workspace(top) or _needs_source(installed, major)
    later_hooks = [] if needs_source else installed.install_hooks  # these run after the source is copied
    files, secrets = top.select(FILE, manager.lock, *_SETTINGS_FILES), {}
    mounts = [f"--mount=type=cache,target={_CACHE},uid=1000,gid=1000"]
    if re.search(r"_(auth\w*|password) *=", top.read(".npmrc")):
        secrets["npmrc"], files = posixpath.join(top.folder, ".npmrc"), [name for name in files if name != ".npmrc"]
        mounts.append("--mount=type=secret,id=npmrc,target=/home/node/.npmrc,uid=1000")
    folders = [f"{COPY} {name} {name}" for name in (".yarn", "patches") if top.match(f"^{re.escape(name)}/")]
    command = f"export {_CACHE_VARIABLES[manager.name]} && {_write_command(top, installed, manager, later_hooks)}"
    tool = "@yarnpkg/cli-dist" if _is_new_yarn(manager) else manager.name
    base, full_base = name_images(major)
    build = _write_build(project, package, manager, major, later_hooks)
    build = (*list_folder_installs(project, package, build, processes), *build)
    if installed.dev_engines or package.dev_engines:  # npm refuses to run where that field names another manager
        drops = (
            f"(cd {folder} && npm pkg delete --force devEngines)" for folder in dict.fromkeys(("/app", project.home))
        )
        build = (*drops, *build)
    return Recipe(
        base=base,
        full_base=full_base,
        libraries=_COMPILERS if _may_compile(top, installed, later_hooks) else frozenset(),
        setup=() if tool == "npm" else (f"RUN npm install --global --force {tool}@{manager.version} && rm -rf ~/.npm",),
        env=(
            "# bash passes the stop signal on to the server, which sh does not",
            f"ENV {' '.join(_list_variables(project, package, manager))}",
        ),
        install=(
            "# Also the packages for development, which builds and migrations need",
            *([f"{COPY} . ./"] if needs_source else [f"{COPY} {' '.join(files)} ./", *folders]),
            f"RUN {' '.join(mounts)} \\\n    {command}",
        ),
        installed="/app",
        after_install=("ENV NODE_ENV=production",),
        build=build,
        build_cache=f"{project.home}/{_NEXT_CACHE}" if "next" in package.versions and package.build_script else "",
        user_home="/home/node",
        secrets=secrets,
    )


def _list_variables(project: Project, package: Package, manager: Manager) -> Iterator[str]:
    programs = (f"{folder}/node_modules/.bin" for folder in dict.fromkeys((project.home, "/app")))
    yield f"PATH={':'.join(programs)}:$PATH npm_config_script_shell=/bin/bash npm_config_update_notifier=false"
    yield from (variables for name, variables in _IMAGE_VARIABLES.items() if name in package.versions)
    if _is_new_yarn(manager):
        yield "YARN_NODE_LINKER=node-modules"


def _is_new_yarn(manager: Manager) -> bool:
    return manager.name == "yarn" and manager.version.split(".")[0] != "1"


def _needs_source(package: Package, major: int) -> bool:
    """Return whether the installation reads more than package.json and the lock file."""
    has_local_packages = any(text.startswith(("file:", "link:", ".")) for text in package.versions.values())
    has_own_steps = "install" in package.scripts or "only-allow" not in str(
        package.scripts.get("preinstall", "only-allow")
    )
    cannot_delay_hooks = bool(package.install_hooks) and major < 16  # its npm has no `pkg`
    return has_local_packages or has_own_steps or cannot_delay_hooks


def _may_compile(project: Project, package: Package, hooks: list[str]) -> bool:
    """Return whether a hook needs compilers in the app's image, where it runs after the source is copied."""
    lines = package.expand("\n".join(f"npm run {name}" for name in hooks))
    scripts = project.select(
        *(word.removeprefix("./") for word in lines.split() if re.search(r"\.(sh|[cm]?js)$", word))
    )
    if _COMPILES.search("\n".join([lines, *map(project.read_start, scripts)])):
        return True
    has_sqlite = not package.versions.keys().isdisjoint(("sqlite3", "better-sqlite3"))
    return bool(hooks) and has_sqlite and project.is_established  # 0.5.0 gave these packages compilers


def _write_command(project: Project, package: Package, manager: Manager, later_hooks: list[str]) -> str:
    words = [variable for name, variable in _SKIPPED_HOOKS.items() if name in package.versions]
    if manager.name == "npm":
        words += ["npm", "ci" if manager.lock else "install", "--no-audit --no-fund"]
        if '"lockfileVersion": 1' in project.read_start(manager.lock)[:1000]:
            words.append("--legacy-peer-deps")  # the lock files of npm 6 lack peer dependencies
    elif _is_new_yarn(manager):
        words.append("env ${https_proxy:+YARN_HTTPS_PROXY=$https_proxy} yarn install")  # it reads only its own variable
        words += ["--immutable"] if manager.lock else []
    else:
        words.append(f"{manager.name} install")
        words += ["--frozen-lockfile"] if manager.lock else []
        if manager.name == "yarn":
            words.append("--ignore-engines")  # the image has the newest release of its major version
    if later_hooks:
        force = "--force " if package.dev_engines else ""
        words.insert(0, f"npm pkg delete {force}{' '.join(f'scripts.{name}' for name in later_hooks)} &&")
    return " ".join(words)


def _write_build(project: Project, package: Package, manager: Manager, major: int, hooks: list[str]) -> tuple[str, ...]:
    versions = package.versions
    steps = [
        f"HUSKY=0 {manager.run} {name}" for name in hooks if not _FOR_GIT.fullmatch(str(package.scripts[name])[:500])
    ]
    for folder, member in list_local_packages(project, package).items():
        commands = [
            *list_generators(member),
            *([f"{manager.run} {member.build_script}"] if member.build_script else []),
        ]
        if commands:
            path = check_plain(f"/app/{folder}", folder)
            steps.append(f"(cd {path} && PATH=$PWD/node_modules/.bin:$PATH && {' && '.join(commands)})")
    steps += list_generators(package)
    if package.build_script:
        words = [manager.run, package.build_script]
        if "react-scripts" in versions and package.homepage:
            words.insert(0, "PUBLIC_URL=/")
        if major > 16 and any(re.match(r"\D?[1-4]\.", versions.get(name, "")) for name in _WITH_WEBPACK):
            words.insert(0, "NODE_OPTIONS=--openssl-legacy-provider")
        steps.append(" ".join(words))
        if step := _find_server_build(project, package, manager.run):
            steps.append(step)
        steps.append("rm -rf node_modules/.cache" + (" .next/cache/webpack" if "next" in versions else ""))
    lines = package.expand("\n".join(step for step in steps if not step.startswith("(cd ")))
    if migration := _MIGRATES.search(lines):
        raise InvalidError(
            f"the build script in {FILE} migrates the database: {migration[0]}",
            why="a build cannot reach the database",
            fix="move that step into a file called Procfile, as `release: COMMAND`",
        )
    if _INSTALLS.search(lines):  # with NODE_ENV=production, that installation would leave out the bundler
        steps.insert(0, "export npm_config_include=dev YARN_PRODUCTION=false")
    return tuple(steps)


def _find_server_build(project: Project, package: Package, run: str) -> str:
    """Return the command that makes the file that `start` runs, if the build script makes only the pages."""
    started = find(r"\bnode (?:-\S+ )*(?:\./)?([\w./-]+)", package.expand("npm start"))
    is_missing = started and not project.match(f"^{re.escape(started)}")
    if not is_missing or _COMPILES_SERVER.search(package.expand(f"npm run {package.build_script}")):
        return ""
    script = next(filter(_SERVER_BUILD.fullmatch, package.scripts), "")
    if script and project.is_established:  # the app may have worked without this script, which may fail
        is_built = " || ".join(f"[ -f {started}{suffix} ]" for suffix in ("", ".js", "/index.js"))
        return f"({is_built} || {run} {script})"
    return script and f"{run} {script}"
