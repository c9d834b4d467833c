"""Reads what a project declares for Heroku, Render, Railway and Fly.io. The first declaration of a process counts."""

import re
import shlex
from collections.abc import Iterable
from typing import Any, Literal

import msgspec

from zlayer.convert.apps.findings import OWN_HOST, OWN_URL, RELEASE, WEB, Declared, Process, with_process
from zlayer.convert.apps.project import Project, check_plain, generate_secret
from zlayer.convert.apps.storage import Storage, refer_to_database
from zlayer.convert.apps.variables import NAME, NEVER_COPIED, REFERENCE, is_remote_database
from zlayer.convert.service_draft import service_name
from zlayer.errors import InvalidError

_Scalar = str | bool | int | float
_ADDONS = {"postgres": "postgres", "redis": "redis", "key-value": "redis", "jawsdb": "mysql", "cleardb": "mysql"}
_MAX_COMMAND_CHARS = 4000
_RENDER_HOME = "/opt/render/project/src"


class _Reference(msgspec.Struct, rename="camel"):
    name: str = ""
    type: str = ""
    property: str = ""
    env_var_key: str = ""


class _Variable(msgspec.Struct, rename="camel"):
    key: str = ""
    value: _Scalar | None = None
    generator: str = ""
    generate_value: bool = False
    from_database: _Reference | None = None
    from_service: _Reference | None = None


class _Heroku(msgspec.Struct):
    env: dict[str, _Variable | _Scalar] = {}
    addons: list[str | dict[str, Any]] = []
    scripts: dict[str, Any] = {}
    formation: Any = None
    buildpacks: Any = None


class _Service(msgspec.Struct, rename="camel"):
    """A service or group of variables of Render, or `deploy` of Railway."""

    name: str = ""
    type: Literal["web", "worker", "pserv", "cron", "redis", "keyvalue", "workflow"] = "web"
    root_dir: str = "."
    start_command: str = ""
    pre_deploy_command: str | list[str] = ""
    schedule: str = ""
    cron_schedule: str = ""
    static_publish_path: str = ""
    required_mount_path: str = ""
    env_vars: list[_Variable] = []
    disk: dict[str, _Scalar] = {}


class _Render(msgspec.Struct, rename="camel"):
    services: list[dict[str, Any]] = []
    databases: list[_Reference] = []
    env_var_groups: list[_Service] = []
    projects: "list[_Render]" = []
    environments: "list[_Render]" = []


class _Railway(msgspec.Struct):
    build: dict[str, Any] = {}
    deploy: dict[str, Any] = {}


class _Mount(msgspec.Struct):
    destination: str


class _Fly(msgspec.Struct):
    env: dict[str, _Scalar] = {}
    processes: dict[str, str] = {}
    deploy: dict[str, Any] = {}
    mounts: _Mount | list[_Mount] = []
    http_service: dict[str, Any] = {}
    build: Any = None
    statics: Any = None
    services: Any = None


def read_platforms(project: Project) -> Declared:
    """Return the declarations, with a warning for those without effect. Raises InvalidError, SpecInvalidError."""
    reader = _Reader(project)
    reader.read_procfile()
    reader.read_heroku()
    reader.read_render()
    reader.read_railway()
    reader.read_fly()
    return reader.result()


class _Reader:
    """Collects the declarations of several files."""

    def __init__(self, project: Project) -> None:
        self._project = project
        self._processes: dict[str, Process] = {}
        self._env: dict[str, str] = {}
        self._wanted: set[str] = set()
        self._site = ""
        self._storage = Storage()
        self._warnings: list[str] = []

    def result(self) -> Declared:
        return Declared(
            processes=self._processes,
            env=self._env,
            wanted=self._wanted,
            site=self._site,
            storage=self._storage,
            warnings=tuple(self._warnings),
        )

    def read_procfile(self, file: str = "Procfile") -> None:
        for number, line in enumerate(self._project.read(file).split("\n"), 1):
            if match := re.fullmatch(r"([\w-]+)(?:\s*:|(?<=^web)\s)(.+)", line.strip()):
                self._declare(match[1], match[2], file)
            elif line.strip() and not line.lstrip().startswith(("#", "//")):
                raise InvalidError(f"{file} cannot be read", where=f"{file}:{number}", fix="write NAME: COMMAND there")

    def read_heroku(self, file: str = "app.json") -> None:
        heroku = self._project.decode(file, _Heroku)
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
        self._name_unused(file, unused)

    def read_render(self, file: str = "render.yaml") -> None:
        whole, has_web = self._project.decode(file, _Render), False
        environments = [environment for group in whole.projects for environment in group.environments]
        self._name_unused(file, ["all environments but the first"] if environments[1:] else [])
        for part in (whole, *environments[:1]):
            if part.databases:
                self._storage = self._storage.with_database("postgres", file)
                self._name_unused(file, [f"the further database {other.name}" for other in part.databases[1:]])
            for group in part.env_var_groups:
                self._add_service("", group, file)
            for service in [self._convert_service(plain, file) for plain in part.services]:
                is_first_web = service.type == WEB and not has_web
                if service.type in ("redis", "keyvalue"):
                    self._storage = self._storage.with_database("redis", file)
                elif service.root_dir.strip("./") or not (service.start_command or is_first_web):
                    self._name_unused(
                        file, [f"the service {service.name}, which has another folder or no startCommand"]
                    )
                elif is_first_web:
                    has_web = True
                    self._add_service(WEB, service, file)
                else:
                    self._add_further_service(service, file)

    def read_railway(self) -> None:
        for file in self._project.select("railway.json", "railway.toml"):
            railway = self._project.decode(file, _Railway)
            service = self._convert_service(railway.deploy, file)
            self._add_service("cron" if service.cron_schedule else WEB, service, file)
            self._name_unused(file, railway.build.keys() - {"builder"})

    def read_fly(self, file: str = "fly.toml") -> None:
        fly = self._project.decode(file, _Fly)
        public = fly.http_service.get("processes")
        for name, command in fly.processes.items():
            self._declare(WEB if [name] == (public or ["app"]) else name, command, file)
        release = fly.deploy.get("release_command", "")
        self._declare(RELEASE, shlex.join(map(str, release)) if isinstance(release, list) else str(release), file)
        for name, value in fly.env.items():
            self._add_variable(name, value, file)
        for mount in fly.mounts if isinstance(fly.mounts, list) else [fly.mounts]:
            self._storage = self._storage.with_volume(self._project, mount.destination, file)
        self._name_unused(file, (key for key in ("build", "statics", "services") if getattr(fly, key)))

    def _declare(self, name: str, command: str, file: str) -> None:
        name = service_name(name)
        if len(command) > _MAX_COMMAND_CHARS:
            raise InvalidError(f"the command of {name} in {file} is too long", fix="move it into a script")
        if hidden := re.search(r"[\0\x1b\xa0]", command):
            raise InvalidError(f"the command of {name} in {file} has the character {hidden[0]!r}", fix="type it again")
        if command and (first := self._processes.get(name)) is not None and first.command != command.strip():
            self._name_unused(file, [f"the command of {name}, which {first.origin} has already"])
        self._processes = dict(with_process(self._processes, name, command, file))

    def _name_unused(self, file: str, keys: Iterable[str]) -> None:
        if names := ", ".join(sorted(keys)):
            self._warnings.append(f"no effect in {file}: {names}")

    def _add_variable(self, name: str, variable: _Variable | _Scalar, file: str) -> None:
        variable = variable if isinstance(variable, _Variable) else _Variable(value=variable)
        value = "" if variable.value is None else str(variable.value)
        value = value.lower() if isinstance(variable.value, bool) else value
        is_mode = NEVER_COPIED.fullmatch(name) and not re.fullmatch(r"(?i)prod\w*|false|0", value)
        if not NAME.fullmatch(name) or (is_mode and name != "DJANGO_SETTINGS_MODULE"):
            self._name_unused(file, [f"the variable {name[:100]}"])
            return
        self._wanted.add(name)
        if is_remote_database(name, value) or REFERENCE.search(value):
            self._name_unused(file, [f"the value of {name}, which refers to something outside of the app"])
        elif value and self._env.setdefault(name, value) != value:
            self._name_unused(file, [f"the second value of {name}; all processes share their variables"])
        other = variable.from_database or variable.from_service or _Reference()
        if variable.generator or variable.generate_value:
            self._env[name] = generate_secret(name)
        elif variable.from_database or other.type in ("redis", "keyvalue"):
            engine = "postgres" if variable.from_database else "redis"
            self._storage = self._storage.with_database(engine, file)
            self._env[name] = refer_to_database(engine, other.property)
        elif other.env_var_key.startswith("RENDER_EXTERNAL_"):
            self._env[name] = OWN_URL if other.env_var_key.endswith("URL") else OWN_HOST

    def _convert_service(self, plain: dict[str, Any], file: str) -> _Service:
        self._name_unused(file, plain.keys() - {*_Service.__struct_encode_fields__, "env", "runtime", "plan", "region"})
        try:
            return msgspec.convert(plain, _Service, strict=False)
        except msgspec.ValidationError as exc:
            raise InvalidError(f"{file} cannot be read", why=str(exc), fix="correct the file") from exc

    def _add_further_service(self, service: _Service, file: str) -> None:
        # Under a second name, a worker of the Procfile would run twice
        same = (name for name, process in self._processes.items() if process.command == service.start_command)
        name = service_name(service.name) if service.schedule else next(same, service_name(service.name))
        self._add_service(name, service, file)
        if service.type == WEB:
            self._warnings.append(f"{name} ({file}) is not public: it may lack a login. Try: add its `endpoints`")

    def _add_service(self, name: str, service: _Service, file: str) -> None:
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
