"""How the packages of an app for Node.js are installed, and how it is built."""

import re

from zlayer.convert.apps.findings import COPY, Recipe
from zlayer.convert.apps.node.package_json import FILE, Package
from zlayer.convert.apps.node.tools import Manager
from zlayer.convert.apps.project import Project
from zlayer.errors import InvalidError

_SETTINGS_FILES = (".npmrc", ".yarnrc", ".yarnrc.yml", "pnpm-workspace.yaml", "bunfig.toml")
_SKIPPED_HOOKS = {"husky": "HUSKY=0", "cypress": "CYPRESS_INSTALL_BINARY=0"}  # what only a laptop needs, by package
_FOR_GIT = re.compile(r"[^&;]*(husky|git-hooks|lefthook|git config)[^&;]*")
_INSTALLS = re.compile(r"\bnpm (.* )?(ci|i|install)\b|\byarn (install|&&)")
_MIGRATES = re.compile(r"prisma (migrate|db push)|drizzle-kit (migrate|push)|db:migrate|migrate:latest|migration:run")
_WITH_WEBPACK = ("react-scripts", "webpack", "@vue/cli-service")  # before 5, each hashes by MD4, which OpenSSL 3 lacks


def write_recipe(project: Project, package: Package, manager: Manager, major: int, *, is_workspace: bool) -> Recipe:
    """Return how the image is built. Raises InvalidError."""
    needs_source = is_workspace or _needs_source(package, major)
    later_hooks = [] if needs_source else package.install_hooks  # these run after the source is copied
    command, secrets = _write_command(project, package, manager, later_hooks), {}
    files = project.select(FILE, manager.lock, *_SETTINGS_FILES)
    if re.search(r"_(auth\w*|password) *=", project.read(".npmrc")):
        secrets["npmrc"], files = ".npmrc", [name for name in files if name != ".npmrc"]
        command = f"--mount=type=secret,id=npmrc,target=/home/node/.npmrc,uid=1000 {command}"
    folders = [f"{COPY} {name} {name}" for name in (".yarn", "patches") if project.match(f"^{re.escape(name)}/")]
    variables = "PATH=/app/node_modules/.bin:$PATH npm_config_script_shell=/bin/bash npm_config_update_notifier=false"
    if "next" in package.versions:
        variables += " NEXT_TELEMETRY_DISABLED=1"
    if _is_new_yarn(manager):
        variables += " YARN_NODE_LINKER=node-modules"
    caches = "~/.npm ~/.cache" if manager.name == "npm" else f"~/.npm ~/.cache ~/.local ~/.{manager.name}"
    tool = "@yarnpkg/cli-dist" if _is_new_yarn(manager) else manager.name
    return Recipe(
        base=f"node:{major}-slim",
        setup=() if tool == "npm" else (f"RUN npm install --global --force {tool}@{manager.version} && rm -rf ~/.npm",),
        install=(
            "# bash passes the stop signal on to the server, which sh does not",
            f"ENV {variables}",
            "",
            "# Also the packages for development, which builds and migrations need",
            *([f"{COPY} . ./"] if needs_source else [f"{COPY} {' '.join(files)} ./", *folders]),
            f"RUN {command} && rm -rf {caches}",
            "ENV NODE_ENV=production",
        ),
        build=_write_build(package, manager, major, later_hooks),
        secrets=secrets,
    )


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
        words.insert(0, f"npm pkg delete {' '.join(f'scripts.{name}' for name in later_hooks)} &&")
    return " ".join(words)


def _write_build(package: Package, manager: Manager, major: int, hooks: list[str]) -> tuple[str, ...]:
    versions = package.versions
    steps = [
        f"HUSKY=0 {manager.run} {name}" for name in hooks if not _FOR_GIT.fullmatch(str(package.scripts[name])[:500])
    ]
    if "prisma" in versions:
        steps.append("prisma generate")
    if package.build_script:
        words = [manager.run, package.build_script]
        if "react-scripts" in versions and package.homepage:
            words.insert(0, "PUBLIC_URL=/")
        if major > 16 and any(re.match(r"\D?[1-4]\.", versions.get(name, "")) for name in _WITH_WEBPACK):
            words.insert(0, "NODE_OPTIONS=--openssl-legacy-provider")
        steps += [" ".join(words), f"rm -rf node_modules/.cache{' .next/cache' if 'next' in versions else ''}"]
    commands = package.expand("\n".join(steps))
    if step := _MIGRATES.search(commands):
        raise InvalidError(
            f"the build script in {FILE} migrates the database: {step[0]}",
            why="a build cannot reach the database",
            fix="move that step into a file called Procfile, as `release: COMMAND`",
        )
    if _INSTALLS.search(commands):  # with NODE_ENV=production, that installation would leave out the bundler
        steps.insert(0, "export npm_config_include=dev YARN_PRODUCTION=false")
    return tuple(steps)
