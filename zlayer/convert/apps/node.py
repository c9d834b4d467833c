"""How an app for Node.js is installed, built and started."""

import re
from typing import Any, NamedTuple

import msgspec

from zlayer.convert.apps.project import COPY, OWN_URL, RELEASE, WEB, App, Project, check_plain, find, generate_secret
from zlayer.convert.apps.versions import choose_version
from zlayer.errors import InvalidError

FILE = "package.json"


class _Framework(NamedTuple):
    package: str
    title: str
    server: str = ""
    site: str = ""  # the output folder, if there is no server
    is_single_page: bool = False


# The first row whose package the app has counts
_FRAMEWORKS = (
    _Framework("next", "Next.js", "next start"),
    _Framework("nuxt", "Nuxt", "node .output/server/index.mjs"),
    _Framework("@sveltejs/adapter-node", "SvelteKit", "node build"),
    _Framework("@sveltejs/adapter-static", "SvelteKit", site="build"),
    _Framework("@astrojs/node", "Astro", "node dist/server/entry.mjs"),
    _Framework("astro", "Astro", site="dist"),
    _Framework("@react-router/serve", "React Router", "react-router-serve build/server/index.js"),
    _Framework("@react-router/dev", "React Router", site="build/client", is_single_page=True),
    _Framework("@remix-run/serve", "Remix", "remix-serve build/server/index.js"),
    _Framework("@nestjs/core", "Nest", "node dist/main"),
    _Framework("@docusaurus/core", "Docusaurus", site="build"),
    _Framework("@11ty/eleventy", "Eleventy", site="_site"),
    _Framework("gatsby", "Gatsby", site="public"),
    _Framework("react-scripts", "Create React App", site="build", is_single_page=True),
    _Framework("@angular/core", "Angular", site="dist", is_single_page=True),
    _Framework("@vue/cli-service", "Vue", site="dist", is_single_page=True),
    *(_Framework(name, name.title(), site="dist", is_single_page=True) for name in ("vite", "parcel")),
    *(_Framework(name, name.title()) for name in ("express", "fastify", "hono", "koa")),
    _Framework("webpack-dev-server", "webpack", site="dist", is_single_page=True),
)
_VARIABLES = {
    "@sveltejs/adapter-node": {"ORIGIN": OWN_URL},
    "next-auth": {
        **{name: generate_secret("AUTH_SECRET") for name in ("AUTH_SECRET", "NEXTAUTH_SECRET")},
        "NEXTAUTH_URL": OWN_URL,
        "AUTH_TRUST_HOST": "true",
    },
    "better-auth": {"BETTER_AUTH_SECRET": generate_secret("AUTH_SECRET"), "BETTER_AUTH_URL": OWN_URL},
    "fastify-cli": {"FASTIFY_ADDRESS": "0.0.0.0"},  # noqa: S104 - in the container
}
_MIGRATIONS = (  # package, its files, command
    ("prisma", r"migrations/.*\.sql$", "prisma migrate deploy"),
    ("drizzle-kit", r"meta/_journal\.json$", "drizzle-kit migrate"),
    ("knex", r"migrations/", "knex migrate:latest"),
    ("sequelize-cli", r"migrations/", "sequelize-cli db:migrate"),
)
_LOCKS = {
    "pnpm-lock.yaml": "pnpm",
    "package-lock.json": "npm",
    "yarn.lock": "yarn",
    "bun.lock": "bun",
    "bun.lockb": "bun",
}
_MAJORS = ("24", "22", "20", "18", "16", "14", "12", "10", "26")
_LTS_NAMES = {"gallium": "16", "hydrogen": "18", "iron": "20", "jod": "22"}
_MIGRATES = re.compile(r"prisma (migrate|db push)|drizzle-kit (migrate|push)|db:migrate|migrate:latest|migration:run")
_DEVELOPMENT = re.compile(
    r"\b((next|astro|nux[ti]|remix|react-router|wrangler|gatsby|strapi) dev|(ng|webpack|vue-cli-service) serve"
    r"|(react-scripts|craco|react-app-rewired|docusaurus|expo) start|webpack-dev-server|live-server|astro preview"
    r"|eleventy.* --serve|NODE_ENV=dev|parcel(?! build)(?!\S)"
    r"|(?<![./-])(vite|next|nuxt)( +(dev|serve|preview|-)| *($|[&\"])))",
    re.MULTILINE,
)
_LISTENS = r"\.listen\(|\bserve\("


class _Package(msgspec.Struct, rename="camel"):
    main: Any = ""
    homepage: str = ""
    scripts: dict[str, Any] = {}
    dependencies: dict[str, str] = {}
    dev_dependencies: dict[str, str] = {}
    engines: dict[str, str] | list[str] = {}
    package_manager: str = ""
    workspaces: Any = None

    def find_engine(self, name: str) -> str:
        """Return the range of a program's versions, or nothing."""
        return self.engines.get(name, "") if isinstance(self.engines, dict) else ""

    def expand(self, command: str) -> str:
        """Return a command and the scripts that it runs, each on a line."""
        lines, left = [command], dict(self.scripts)
        for line in lines:  # the loop appends
            names = re.findall(r"\b(?:npm|yarn|pnpm|bun)[ :](?:run )?([\w:.-]+)", line)
            names += re.findall(r"[\w:.-]+", find(r"(?:run-[sp]|npm-run-all) (.*)", line))
            called = (hook + name for name in names for hook in ("pre", "", "post"))
            lines += [str(left.pop(name))[:4000] for name in called if name in left]
        return "\n".join(lines)


def read_node(project: Project, app: App) -> None:
    """Fill the app. Raises InvalidError."""
    package = project.decode(FILE, _Package)
    project.load_code(r"\.([cm]?[jt]sx?|prisma|svelte|vue|astro)$|^bin/www$|^config/\w+\.json$", app)
    app.packages = {*package.dependencies, *package.dev_dependencies}
    app.packages |= {f"prisma:{match[1]}" for _, match in project.search(r'provider *= *"(\w+)"', r"\.prisma$")}
    framework = next((row for row in _FRAMEWORKS if row.package in app.packages), _Framework("", "an app"))
    major, origin = _find_major(project, app, package)
    app.base, app.title = f"node:{major}-slim", f"{framework.title} on Node.js {major} ({origin})"
    app.has_web_framework = bool(framework.package)
    has_members = re.search(r"(?m)^packages:", project.read("pnpm-workspace.yaml")) or package.workspaces
    members = [name.removesuffix(f"/{FILE}") for name in project.match(r"/package\.json$")] if has_members else []
    run = _install(project, app, package, needs_source=bool(members), major=int(major))
    app.build += ["prisma generate"] * ("prisma" in app.packages)
    if script := next((name for name in ("heroku-postbuild", "build") if name in package.scripts), ""):
        versions = package.dependencies | package.dev_dependencies
        # webpack 4 hashes by MD4, which OpenSSL 3 has turned off
        tools = ("react-scripts", "webpack", "@vue/cli-service")
        is_old = int(major) > 16 and any(re.match(r"\D?[1-4]\.", versions.get(name, "")) for name in tools)
        prefix = "NODE_OPTIONS=--openssl-legacy-provider " * is_old
        prefix += "PUBLIC_URL=/ " * ("react-scripts" in app.packages and bool(package.homepage))
        app.build += [
            f"{prefix}{run} {script}",
            f"rm -rf node_modules/.cache{' .next/cache' * ('next' in app.packages)}",
        ]
        app.is_bundled = True
    if re.search(r"\bnpm (.* )?(ci|i|install)\b|\byarn (install|&&)", package.expand("\n".join(app.build))):
        # With NODE_ENV=production, the script's own installation would leave out the bundler
        app.build.insert(0, "export npm_config_include=dev YARN_PRODUCTION=false")
    if step := _MIGRATES.search(package.expand("\n".join(app.build))):
        raise InvalidError(
            f"the build script in {FILE} migrates the database: {step[0]}",
            why="a build cannot reach the database",
            fix="move that step into a file called Procfile, as `release: COMMAND`",
        )
    _find_start(project, app, package, framework, run)
    if members and not app.site and not app.processes:
        fix = "write the command of one app in a file called Procfile, such as `web: cd FOLDER && npm start`"
        raise InvalidError(f"the workspace has no `start` script, and several packages: {', '.join(members)}", fix=fix)
    if app.site:
        _describe_site(project, app, framework)
    else:
        _describe_server(project, app, package)


def _find_major(project: Project, app: App, package: _Package) -> tuple[str, str]:
    wishes = {name: find(r"^[ \t]*([^#\s]+)", project.read(name)) for name in (".nvmrc", ".node-version")}
    wishes["NODE_VERSION"] = app.env.pop("NODE_VERSION", "")
    wishes[f"engines of {FILE}"] = package.find_engine("node")
    app.wanted.discard("NODE_VERSION")
    origin = next((name for name, wish in wishes.items() if wish), "the default")
    wish = wishes.get(origin, "")
    return choose_version(_LTS_NAMES.get(wish.lower().removeprefix("lts/"), wish), _MAJORS, origin), origin


def _choose_tool(project: Project, app: App, package: _Package) -> tuple[str, str]:
    """Set the lock file, and return the package manager with its version."""
    manager, _, version = package.package_manager.partition("+")[0].partition("@")
    if manager and manager not in _LOCKS.values():
        raise InvalidError(f"{FILE} has an unknown packageManager", fix="write npm, pnpm, yarn or bun, and @VERSION")
    locks = [name for name in project.select(*_LOCKS) if manager in ("", _LOCKS[name])]
    app.lock = max(locks, key=project.find_year, default="")
    if len(locks) > 1:
        app.warnings.append(f"there are {' and '.join(locks)}; {app.lock} counts")
    manager, start = manager or _LOCKS.get(app.lock, "npm"), project.read_start(app.lock)[:1000]
    # pnpm 9 and 10 share a format, but 10 (of 2025) does not compile native modules unasked
    majors = ("9", "10") if manager == "pnpm" and app.lock and 0 < project.find_year(app.lock) < 2025 else ("10", "9")
    pnpm = choose_version(package.find_engine("pnpm"), majors, f"engines of {FILE}")
    by_format = {
        "pnpm": {"5": "7", "6": "8"}.get(find(r"lockfileVersion: ['\"]?(\d)", start), pnpm),
        "yarn": {"": "1", "4": "2", "5": "3", "6": "3"}.get(find(r"^__metadata:\s+version: (\d+)", start), "4"),
    }
    return manager, check_plain(version.lstrip("^~") or by_format.get(manager, "1"), FILE)


def _install(project: Project, app: App, package: _Package, *, needs_source: bool, major: int) -> str:
    """Write the lines that install packages, and return the command that runs scripts."""
    manager, version = _choose_tool(project, app, package)
    tool, command = manager, f"{manager} install{' --frozen-lockfile' * bool(app.lock)}"
    variables = " NEXT_TELEMETRY_DISABLED=1" * ("next" in app.packages)
    if manager == "npm":
        command = f"npm {'ci' if app.lock else 'install'} --no-audit --no-fund"
        # The lock files of npm 6 lack peer dependencies, which `npm ci` now demands
        command += " --legacy-peer-deps" * ('"lockfileVersion": 1' in project.read_start(app.lock)[:1000])
    elif manager == "yarn" and version.split(".")[0] == "1":
        command += " --ignore-engines"  # the image has the newest release of its major version
    elif manager == "yarn":
        tool, command = "@yarnpkg/cli-dist", command.replace("frozen-lockfile", "immutable")
        command = f"env ${{https_proxy:+YARN_HTTPS_PROXY=$https_proxy}} {command}"  # Yarn reads only its own variable
        variables += " YARN_NODE_LINKER=node-modules"
    app.setup += [f"RUN npm install --global --force {tool}@{version} && rm -rf ~/.npm"] * (manager != "npm")
    skipped = {"husky": "HUSKY=0 ", "cypress": "CYPRESS_INSTALL_BINARY=0 "}
    command = "".join(text for name, text in skipped.items() if name in app.packages) + command
    run = "bun run" if manager == "bun" else "npm run"
    hooks = [name for name in ("postinstall", "prepare") if name in package.scripts]
    versions = (package.dependencies | package.dev_dependencies).values()
    needs_source |= any(text.startswith(("file:", "link:", ".")) for text in versions)
    needs_source |= "install" in package.scripts or "only-allow" not in str(
        package.scripts.get("preinstall", "only-allow")
    )
    needs_source |= bool(hooks) and major < 16  # its npm has no `pkg`
    if hooks and not needs_source:  # the install hooks run later, after the source is copied
        command = f"npm pkg delete {' '.join(f'scripts.{name}' for name in hooks)} && {command}"
        for_git = re.compile(r"[^&;]*(husky|git-hooks|lefthook|git config)[^&;]*")
        app.build += [
            f"HUSKY=0 {run} {name}" for name in hooks if not for_git.fullmatch(str(package.scripts[name])[:500])
        ]
    files = project.select(FILE, app.lock, ".npmrc", ".yarnrc", ".yarnrc.yml", "pnpm-workspace.yaml", "bunfig.toml")
    if re.search(r"_(auth\w*|password) *=", project.read(".npmrc")):
        app.build_secrets["npmrc"], files = ".npmrc", [name for name in files if name != ".npmrc"]
        command = f"--mount=type=secret,id=npmrc,target=/home/node/.npmrc,uid=1000 {command}"
    folders = [f"{COPY} {name} {name}" for name in (".yarn", "patches") if project.match(f"^{re.escape(name)}/")]
    app.install = [
        "# bash passes the stop signal on to the server, which sh does not",
        f"ENV PATH=/app/node_modules/.bin:$PATH npm_config_script_shell=/bin/bash "
        f"npm_config_update_notifier=false{variables}",
        "",
        "# Also the packages for development, which builds and migrations need",
        *([f"{COPY} . ./"] if needs_source else [f"{COPY} {' '.join(files)} ./", *folders]),
        f"RUN {command} && rm -rf ~/.npm ~/.cache{'' if manager == 'npm' else f' ~/.local ~/.{manager}'}",
        "ENV NODE_ENV=production",
    ]
    return run


def _find_start(project: Project, app: App, package: _Package, framework: _Framework, run: str) -> None:
    for name, command in app.processes.items():  # Yarn 1 and pnpm do not pass signals on, and may not be installed
        if (script := find(r"^(?:yarn|pnpm) (?:run )?([\w:-]+)$", command)) in package.scripts:
            app.processes[name] = f"{run} {script}"
    if _DEVELOPMENT.search(project.with_scripts(package.expand(app.processes.get(WEB, "")))):
        app.drop_development_server()
    adapter = project.find(
        r"""["'](@sveltejs/adapter-(?!node|static)\w+|@astrojs/(?:vercel|netlify|cloudflare))""", "config"
    )
    if adapter and not framework.server and (adapter.startswith("@svelte") or project.locate("adapter:", "config")):
        wanted = "@sveltejs/adapter-node" if "svelte" in adapter else "@astrojs/node"
        raise InvalidError(f"{adapter} builds for another host", fix=f"install {wanted}, and import that in its place")
    if framework.package == "next" and project.locate(r"""output: *["']export""", r"^next\.config"):
        app.site = project.find(r"""distDir: *["']([^"']+)""", r"^next\.config") or "out"
    if app.site or WEB in app.processes:
        return
    declared = [package.expand(command).split("\n")[-1] for command in app.processes.values()]
    for name in (name for name in ("start:prod", "start") if name in package.scripts):
        script = str(package.scripts[name])
        if script in declared:  # the app is only a worker
            return
        if watched := find(r"^nodemon\b[^&|;]*? ([\w./-]+(?<!\.ts))$", script.strip()) * ("--exec" not in script):
            app.add_process(WEB, f"node {watched}", f"{FILE}, without nodemon")
        elif script != "nodemon" and not _DEVELOPMENT.search(project.with_scripts(package.expand(script))):
            app.add_process(WEB, f"{run} {name}", FILE)
    app.add_process(WEB, framework.server * app.is_bundled, framework.package)
    main = project.locate(_LISTENS, rf"^({re.escape(str(package.main))}|(src/)?(server|index|app|main)\.[cm]?[jt]s)$")
    if main and (run == "bun run" or not main.endswith("ts")):
        app.add_process(WEB, f"{'bun' if run == 'bun run' else 'node'} {check_plain(main, FILE)}", main)
    if WEB not in app.processes and app.is_bundled and framework.site:
        output = project.find(
            r"""\b(?:outDir|output): *["'](?!static|server)([^"']+)""", r"^(vite|astro|eleventy)\.config"
        )
        app.site = output or framework.site
        if angular := project.read("angular.json"):
            output = find(r'"(?:outputPath|base)": *"([^"]+)', angular)
            app.site = output or "dist/" + find(r'"projects":\s*\{\s*"([^"]+)', angular)
            app.site += "/browser" * (':application"' in angular)


def _describe_site(project: Project, app: App, framework: _Framework) -> None:
    app.site = check_plain(app.site.removeprefix("../").removeprefix("./"), "the build's output folder")
    if not app.site.strip("./") or app.processes:
        raise InvalidError("the site needs its own output folder, and no processes", fix="write a Dockerfile")
    fallback = project.find(r"""fallback: *["']([\w.]+)""", r"^svelte\.config")
    if framework.is_single_page or fallback:
        app.static["fallback"] = f"/{fallback or 'index.html'}"
    hashed = {"vite": "assets", "astro": "_astro", "next": "_next/static"}.get(framework.package)
    if hashed and not project.match(f"^public/{hashed}/") and not project.locate("FileNames|assetsDir", "config"):
        app.static["immutable"] = [f"/{hashed}"]
    if file := project.locate(r"""\bbase(?:Path|Url)?:.*["'](/\w|http)""", r"^\w+\.config"):
        app.warnings.append(f"`base` in {file} makes pages load their scripts from another address. Try: remove it")
    if file := project.locate(r"\b(app|server)\.listen\(|\.listen\([ {]*(\d|port|PORT|process)|\bexpress\(\)"):
        app.warnings.append(f"the server in {file} is not started. Try: write `web: COMMAND` in a file called Procfile")


def _describe_server(project: Project, app: App, package: _Package) -> None:
    commands = package.expand(app.processes.get(WEB, ""))
    listening = project.code.get(project.locate(_LISTENS), "")
    literal = find(r"(?:\.listen\(\s*(?:\{\s*port: *)?|\b(?:port|PORT)(?:: number)? *= *)(\d{2,5})\b", listening)
    app.port = int(find(r"(?:--port[ =]|-[pl] |\bPORT=)(\d{2,5})\b", commands) or literal or 3000)
    every = package.expand("\n".join(app.processes.values()))
    if re.search(r"--env-file[= ]\.env\b|env-cmd", every) or project.locate(r"loadEnvFile\("):
        app.build.append("touch .env")  # these readers fail without the file
    for name in (name for name in _VARIABLES if name in app.packages and WEB in app.processes):
        app.env |= _VARIABLES[name]
    for name, files, command in _MIGRATIONS:
        if name in app.packages and project.match(files) and (name != "knex" or project.match(r"^knexfile\.")):
            app.add_process(RELEASE, command, name)
        elif name in app.packages and RELEASE not in app.processes:
            app.warnings.append(f"no migrations of {name} were found, so nothing creates tables. Try: add `release`")
