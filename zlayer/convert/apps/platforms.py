"""Reads what a project declares for other platforms. The first declaration of a process counts."""

import re
import shlex
from collections.abc import Iterable
from typing import Any

import msgspec

from zlayer.convert.apps.findings import OWN_HOST, OWN_URL, RELEASE, WEB, Declared, Process, with_process
from zlayer.convert.apps.platform_files import (
    Fly,
    Heroku,
    Nixpacks,
    Railway,
    Reference,
    Render,
    Replit,
    Scalar,
    Service,
    Variable,
)
from zlayer.convert.apps.project import Project, check_plain, generate_secret
from zlayer.convert.apps.storage import Storage, refer_to_database
from zlayer.convert.apps.system_packages import FROM_NIX
from zlayer.convert.apps.variables import NAME, NEVER_COPIED, REFERENCE, is_remote_database
from zlayer.convert.service_draft import service_name
from zlayer.errors import InvalidError

_ADDONS = {"postgres": "postgres", "redis": "redis", "key-value": "redis", "jawsdb": "mysql", "cleardb": "mysql"}
_KEY_VALUE = ("redis", "keyvalue")
_NIX_LANGUAGE = re.compile(r"\.\.\.|nodejs|python|npm|pnpm|yarn|bun|gcc|go\b")
_REPLIT_MODULE = re.compile(r"'(nodejs|python)-(?:base-)?((?<=nodejs-)[1-9]\d|3\.(?:[89]|\d\d))[':]")
_HEROKU_GRACE = "30s"  # a worker's tasks may rely on it
_MAX_COMMAND_CHARS = 4000
_RENDER_HOME = "/opt/render/project/src"


def read_platforms(project: Project) -> Declared:
    """Return the declarations, with a warning for those without effect. Raises InvalidError, SpecInvalidError."""
    reader = _Reader(project)
    reader.read_procfile()
    reader.read_heroku()
    reader.read_render()
    reader.read_railway()
    reader.read_fly()
    for file, read in (
        ("nixpacks.toml", reader.read_nixpacks),
        (".replit", reader.read_replit),
        ("vercel.json", reader.read_vercel),
    ):
        try:
            read(file)
        except InvalidError as exc:  # earlier releases shipped the app without that file
            reader.name_unused(file, [f"all, as it cannot be read ({exc.why or exc.what})"])
    return reader.result()


class _Reader:
    """Collects the declarations of several files."""

    def __init__(self, project: Project) -> None:
        self._project = project
        self._processes: dict[str, Process] = {}
        self._env: dict[str, str] = {}
        self._wanted: set[str] = set()
        self._site = self._functions = ""
        self._system_packages: set[str] = set()
        self._versions: dict[str, str] = {}
        self._storage = Storage()
        self._warnings: list[str] = []

    def result(self) -> Declared:
        return Declared(
            processes=self._processes,
            env=self._env,
            wanted=self._wanted,
            site=self._site,
            system_packages=self._system_packages,
            versions=self._versions,
            functions=self._functions,
            storage=self._storage,
            warnings=tuple(self._warnings),
        )

    def read_procfile(self, file: str = "Procfile") -> None:
        for number, line in enumerate(self._project.read(file).split("\n"), 1):
            if match := re.fullmatch(r"([\w-]+)(?:\s*:|(?<=^web)\s)(.+)", line.strip()):
                self._declare(match[1], match[2], file)
            elif line.strip() and not line.lstrip().startswith(("#", "//")):
                raise InvalidError(f"{file} cannot be read", where=f"{file}:{number}", fix="write NAME: COMMAND there")
        self._set_stop(self._processes.keys() - {WEB, RELEASE}, {"grace": _HEROKU_GRACE})

    def read_heroku(self, file: str = "app.json") -> None:
        heroku = self._project.decode(file, Heroku)
        unused = [*heroku.scripts, *(key for key in ("formation", "buildpacks") if getattr(heroku, key))]
        for name, variable in heroku.env.items():
            self._add_variable(name, variable, file)
        for addon in heroku.addons:
            plan = addon if isinstance(addon, str) else str(addon.get("plan"))
            if engine := next((engine for word, engine in _ADDONS.items() if word in plan), ""):
                self._storage = self._storage.with_database(engine, file)
                self._env["REDIS_URL" if engine == "redis" else "DATABASE_URL"] = refer_to_database(engine)
            else:
                unused.append(plan)
        self.name_unused(file, unused)

    def read_render(self, file: str = "render.yaml") -> None:
        # The file of the whole project names the folder of each service
        source = self._project if file in self._project.names else self._project.root
        folder = "" if source is self._project else self._project.folder
        whole, has_web = source.decode(file, Render), False
        environments = [environment for group in whole.projects for environment in group.environments]
        self.name_unused(file, ["all environments but the first"] if environments[1:] else [])
        for part in (whole, *environments[:1]):
            plains = [plain for plain in part.services if not self._is_of_other_app(plain, folder)]
            if folder and all(plain.get("type") in _KEY_VALUE for plain in plains):
                continue
            is_site = any("staticPublishPath" in plain for plain in plains)
            if part.databases and (self._project.is_established or not is_site):
                self._storage = self._storage.with_database("postgres", file)
                self.name_unused(file, [f"the further database {other.name}" for other in part.databases[1:]])
            for group in part.env_var_groups:
                self._add_service("", group, file)
            for service in [self._convert_service(plain, file) for plain in plains]:
                is_first_web = service.type == WEB and not has_web
                if service.type in _KEY_VALUE:
                    self._storage = self._storage.with_database("redis", file)
                elif service.root_dir.strip("./") != folder or not (service.start_command or is_first_web):
                    self.name_unused(file, [f"the service {service.name}, which has another folder or no startCommand"])
                elif is_first_web:
                    has_web = True
                    self._add_service(WEB, service, file)
                else:
                    self._add_further_service(service, file)

    def read_railway(self) -> None:
        for file in self._project.select("railway.json", "railway.toml"):
            railway = self._project.decode(file, Railway)
            service = self._convert_service(railway.deploy, file)
            self._add_service("cron" if service.cron_schedule else WEB, service, file)
            self.name_unused(file, railway.build.keys() - {"builder"})

    def read_fly(self, file: str = "fly.toml") -> None:
        fly = self._project.decode(file, Fly)
        public = fly.http_service.get("processes")
        for name, command in fly.processes.items():
            self._declare(WEB if [name] == (public or ["app"]) else name, command, file)
        release = fly.deploy.get("release_command", "")
        self._declare(RELEASE, shlex.join(map(str, release)) if isinstance(release, list) else str(release), file)
        for name, value in fly.env.items():
            self._add_variable(name, value, file)
        for mount in fly.mounts if isinstance(fly.mounts, list) else [fly.mounts]:
            self._storage = self._storage.with_volume(self._project, mount.destination, file)
        self.name_unused(file, (key for key in ("build", "statics", "services") if getattr(fly, key)))
        stop = {"signal": fly.kill_signal} if re.fullmatch("SIG[A-Z12]+", fly.kill_signal) else {}
        if timeout := re.fullmatch(r"(\d{1,4})([sm]?)", str(fly.kill_timeout)):
            stop["grace"] = timeout[1] + (timeout[2] or "s")
        self._set_stop([name for name, process in self._processes.items() if process.origin == file], stop)
        if stop and not fly.processes:
            self.name_unused(file, ["kill_signal and kill_timeout, which `stop` in zlayer.yaml replaces"])

    def read_nixpacks(self, file: str) -> None:
        nixpacks = self._project.decode(file, Nixpacks)
        unused = [f"the commands of {name}" for name, phase in nixpacks.phases.items() if phase.cmds]
        for phase in nixpacks.phases.values():
            packages = {check_plain(name, file) for name in phase.apt_pkgs if name != "..."}
            if self._project.is_established:  # the names are Ubuntu's; one that Debian lacks would fail the build
                unused += packages
            else:
                self._system_packages |= packages
            unused += self._add_nix_packages(phase.nix_pkgs)
        self._declare_start(str(nixpacks.start.get("cmd", "")), file)
        self.name_unused(file, [*unused, *(f"the variable {name}" for name in nixpacks.variables)])

    def read_replit(self, file: str) -> None:
        replit = self._project.decode(file, Replit)
        self.name_unused(file, self._add_nix_packages(replit.nix.packages))
        if not self._project.keeps_guesses:
            self._versions = dict(_REPLIT_MODULE.findall(str(replit.modules)))
        run = replit.deployment.get("run", "")
        if isinstance(run, list):
            run = run[-1] if run[:-1] in (["sh", "-c"], ["bash", "-c"]) else shlex.join(map(str, run))
        self._declare_start(str(run), file)

    def read_vercel(self, file: str) -> None:
        if file in self._project.names:
            self.name_unused(file, self._project.decode(file, dict[str, Any]).keys() - {"$schema", "version"})
            if not self._project.is_established:
                self._functions = next(iter(self._project.match(r"^api/(.*/)?[^_/][^/]*\.([cm]?[jt]s|py)$")), "")

    def _is_of_other_app(self, plain: dict[str, Any], folder: str) -> bool:
        """Return whether a service of Render belongs to another app of the project."""
        other = str(plain.get("rootDir", "")).strip("./")
        if plain.get("type") in _KEY_VALUE:
            return False
        return other != folder if folder else other in self._project.excluded

    def _declare_start(self, command: str, file: str) -> None:
        """Take the command of a file that ranks below all others."""
        if not (self._processes.keys() - {RELEASE} or self._project.is_established):
            self._declare(WEB, command, file)

    def _add_nix_packages(self, names: list[str]) -> list[str]:
        """Return those that have no known counterpart, except the languages themselves."""
        self._system_packages |= {FROM_NIX[name] for name in names if name in FROM_NIX}
        return [name for name in names if name not in FROM_NIX and not _NIX_LANGUAGE.match(name)]

    def _set_stop(self, names: Iterable[str], stop: dict[str, str]) -> None:
        for name in names if stop else ():
            self._processes[name] = self._processes[name]._replace(fields={"stop": stop})

    def _declare(self, name: str, command: str, file: str) -> None:
        name = service_name(name)
        if len(command) > _MAX_COMMAND_CHARS:
            raise InvalidError(f"the command of {name} in {file} is too long", fix="move it into a script")
        if hidden := re.search(r"[\0\x1b\xa0]", command):
            raise InvalidError(f"the command of {name} in {file} has the character {hidden[0]!r}", fix="type it again")
        if command and (first := self._processes.get(name)) is not None and first.command != command.strip():
            self.name_unused(file, [f"the command of {name}, which {first.origin} has already"])
        self._processes = dict(with_process(self._processes, name, command, file))

    def name_unused(self, file: str, keys: Iterable[str]) -> None:
        if names := ", ".join(sorted(keys)):
            self._warnings.append(f"no effect in {file}: {names}")

    def _add_variable(self, name: str, variable: Variable | Scalar, file: str) -> None:
        variable = variable if isinstance(variable, Variable) else Variable(value=variable)
        value = "" if variable.value is None else str(variable.value)
        value = value.lower() if isinstance(variable.value, bool) else value
        is_mode = NEVER_COPIED.fullmatch(name) and not re.fullmatch(r"(?i)prod\w*|false|0", value)
        if not NAME.fullmatch(name) or (is_mode and name != "DJANGO_SETTINGS_MODULE"):
            self.name_unused(file, [f"the variable {name[:100]}"])
            return
        self._wanted.add(name)
        if is_remote_database(name, value) or REFERENCE.search(value) or re.search(r"\$\{\w+\}", value):
            self.name_unused(file, [f"the value of {name}, which refers to something outside of the app"])
        elif value and self._env.setdefault(name, value) != value:
            self.name_unused(file, [f"the second value of {name}; all processes share their variables"])
        other = variable.from_database or variable.from_service or Reference()
        if variable.generator or variable.generate_value:
            self._env[name] = generate_secret(name)
        elif variable.from_database or other.type in _KEY_VALUE:
            engine = "postgres" if variable.from_database else "redis"
            self._storage = self._storage.with_database(engine, file)
            self._env[name] = refer_to_database(engine, other.property)
        elif other.env_var_key.startswith("RENDER_EXTERNAL_"):
            self._env[name] = OWN_URL if other.env_var_key.endswith("URL") else OWN_HOST

    def _convert_service(self, plain: dict[str, Any], file: str) -> Service:
        self.name_unused(file, plain.keys() - {*Service.__struct_encode_fields__, "env", "runtime", "plan", "region"})
        try:
            return msgspec.convert(plain, Service, strict=False)
        except msgspec.ValidationError as exc:
            raise InvalidError(f"{file} cannot be read", why=str(exc), fix="correct the file") from exc

    def _add_further_service(self, service: Service, file: str) -> None:
        # Under a second name, a worker of the Procfile would run twice
        same = (name for name, process in self._processes.items() if process.command == service.start_command)
        name = service_name(service.name) if service.schedule else next(same, service_name(service.name))
        self._add_service(name, service, file)
        if service.type == WEB:
            self._warnings.append(f"{name} ({file}) is not public: it may lack a login. Try: add its `endpoints`")

    def _add_service(self, name: str, service: Service, file: str) -> None:
        before, home = service.pre_deploy_command, self._project.home
        self._declare(name, service.start_command, file)
        self._declare(RELEASE, before if isinstance(before, str) else " && ".join(before), file)
        if schedule := service.schedule or service.cron_schedule:
            if name not in self._processes:
                raise InvalidError(f"the schedule in {file} has no command", fix="write its startCommand there")
            self._processes[name] = self._processes[name]._replace(schedule=schedule)
        if service.static_publish_path.strip("./"):
            self._site = check_plain(service.static_publish_path.removeprefix("./"), file)
        if path := str(service.disk.get("mountPath", service.required_mount_path)):
            self._storage = self._storage.with_volume(self._project, path.replace(_RENDER_HOME, home), file)
        for variable in (variable for variable in service.env_vars if variable.key):
            if isinstance(variable.value, str):
                variable.value = variable.value.replace(_RENDER_HOME, home)
            self._add_variable(variable.key, variable, file)
